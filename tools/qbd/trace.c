/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd trace shows where writes spend their time, and which replica slows them down.
 *
 * Front ends and replicas time one write in 64. They select it by its slot, so they all time the
 * same writes. A daemon's status contains the sums of these times and the newest few samples. The
 * difference between two statuses describes the interval between them.
 *
 * Invariants:
 * - Timestamps from different machines are never compared, only durations. The two directions of
 *   the transit are therefore shown separately only for a local cluster.
 * - A value that a daemon did not report is shown as "-" and is never guessed. */
#include "base/util/json.h"
#include "tools/admin/cluster.h"
#include "tools/common/outcome.h"
#include "tools/common/table.h"

#include <argp.h>
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define ASK_TIMEOUT_MS 1500u
#define INTERVAL_DEFAULT_MS 1000u
#define COLUMNS 10u
#define PARTS 4u

/* The array indices of the fields in a front end's sample (nbdserver/volume/status.c) and in a
 * replica's sample (replica/status.c). */
enum {
    SAMPLE_SLOT = 0,
    FRONT_QUORUM = 3,
    FRONT_ACKS = 5,
    FRONT_PLACED_AT = 6,
    REPLICA_RECEIVED_AT = 5,
    REPLICA_ANSWERED_AT = 6
};

static const char *const part_key[PARTS] = {"receive_us", "wait_us", "disk_us", "answer_us"};

struct trace_args {
    struct cluster_option which;
    const char *volume;
    uint32_t interval_ms, count;
    bool json;
};

struct tracing {
    struct trace_args *args;
    struct cluster_handle cluster;
    uint64_t group; /* 0 selects the volumes that the front ends list. */
    /* The daemons' states at the start and the end of an interval. A round maps the name of a front
     * end to its volumes. Each replica of a volume has its own trace under the key "trace". */
    json_t *round[2];
    bool tty;
};

/* ---- collecting statuses ---- */

/* Returns a new reference to the first element of `list` in a daemon's status of a group, or NULL.
 * `silent` has the names of the daemons that did not answer, which are not asked again. */
static json_t *ask_about(struct tracing *t, const char *name, uint64_t group, const char *list,
                         json_t *silent)
{
    struct node daemon;
    struct why why;
    if (json_object_get(silent, name) || !book_find_name(t->cluster.book, name, &daemon))
        return NULL;
    json_t *status = cluster_node_status(&t->cluster, &daemon, group, ASK_TIMEOUT_MS, &why);
    if (!status)
        json_object_set_new(silent, name, json_true());
    json_t *first = json_incref(json_array_get(json_object_get(status, list), 0));
    json_decref(status);
    return first;
}

static void complete_volume(struct tracing *t, const char *frontend, json_t *volume, json_t *silent)
{
    uint64_t group = (uint64_t)json_number_or(volume, "group", 0);
    size_t i;
    json_t *replica;
    if (!json_object_get(volume, "trace")) /* The list of all volumes had no room for it. */
        json_object_update_new(volume, ask_about(t, frontend, group, "volumes", silent));
    json_array_foreach(json_object_get(volume, "replicas"), i, replica) {
        json_t *member = ask_about(t, json_text_or(replica, "name", ""), group, "groups", silent);
        json_object_set(replica, "trace", json_object_get(member, "trace"));
        json_decref(member);
    }
}

static json_t *round_take(struct tracing *t)
{
    json_t *round = json_object(), *silent = json_object(), *volume;
    struct node frontend;
    for (uint32_t cursor = 0; book_next(t->cluster.book, ROLE_FRONTEND, &cursor, &frontend);) {
        struct why why;
        size_t i;
        json_t *status =
            cluster_node_status(&t->cluster, &frontend, t->group, ASK_TIMEOUT_MS, &why);
        json_t *volumes = json_object_get(status, "volumes");
        if (!status)
            fprintf(stderr, "qbd trace: %s: %s\n", frontend.name, why.text);
        json_array_foreach(volumes, i, volume)
            complete_volume(t, frontend.name, volume, silent);
        json_object_set(round, frontend.name, volumes);
        json_decref(status);
    }
    json_decref(silent);
    return round;
}

static json_t *named(json_t *array, const char *name)
{
    size_t i;
    json_t *o;
    json_array_foreach(array, i, o)
        if (strcmp(json_text_or(o, "name", ""), name) == 0)
            return o;
    return NULL;
}

/* ---- differences ---- */

/* Returns the increase of the counter `key` from `before` to `now`. Returns -1 if the counter is
 * missing, or if it decreased because the daemon restarted. */
static int64_t more(json_t *before, json_t *now, const char *key)
{
    int64_t a = json_number_or(before, key, -1), b = json_number_or(now, key, -1);
    return a < 0 || b < a ? -1 : b - a;
}

static double mean(json_t *before, json_t *now, const char *sum, const char *n)
{
    int64_t of = more(before, now, n), s = more(before, now, sum);
    return of > 0 && s >= 0 ? (double)s / (double)of : -1;
}

struct part_report {
    const char *name;
    int64_t acks, decided;
    double ack_us, part_us[PARTS], transit_us;
    double fan_out_us, way_back_us; /* computed from the newest samples only */
};

struct volume_report {
    const char *volume, *frontend;
    bool left_out; /* the front end's status had no room for the trace */
    int64_t writes, waiting;
    double receive_us, checksum_us, quorum_us, reply_us;
    uint32_t n_parts;
    struct part_report part[MEMBERS_MAX * 2];
    json_t *samples; /* borrowed from the front end's status */
};

/* Returns field `i` of a sample, or -1 if it is missing. */
static int64_t field(json_t *sample, size_t i)
{
    json_t *v = json_array_get(sample, i);
    return json_is_integer(v) ? json_integer_value(v) : -1;
}

static json_t *sample_of(json_t *samples, int64_t slot)
{
    size_t i;
    json_t *s;
    json_array_foreach(samples, i, s)
        if (field(s, SAMPLE_SLOT) == slot)
            return s;
    return NULL;
}

/* Computes the mean transit time in each direction from the samples that both the front end and the
 * replica report completely. Both daemons must use the same clock. */
static void report_transit(struct part_report *p, json_t *front_samples, json_t *replica_samples)
{
    int64_t n = 0, there = 0, back = 0;
    size_t i;
    json_t *front;
    json_array_foreach(front_samples, i, front) {
        json_t *replica = sample_of(replica_samples, field(front, SAMPLE_SLOT));
        int64_t placed = field(front, FRONT_PLACED_AT),
                ack = json_number_or(json_array_get(front, FRONT_ACKS), p->name, -1);
        int64_t received = field(replica, REPLICA_RECEIVED_AT),
                answered = field(replica, REPLICA_ANSWERED_AT);
        if (placed < 0 || ack < 0 || answered < 0)
            continue;
        n++;
        /* The replica's iteration may have begun before the write was placed. */
        there += received > placed ? received - placed : 0;
        back += placed + ack > answered ? placed + ack - answered : 0;
    }
    if (n == 0)
        return;
    p->fan_out_us = (double)there / (double)n;
    p->way_back_us = (double)back / (double)n;
}

static void report_part(struct tracing *t, struct part_report *p, json_t *samples, json_t *before,
                        json_t *now)
{
    p->name = json_text_or(now, "name", "?");
    p->acks = more(before, now, "traced_acks");
    p->decided = more(before, now, "traced_decided");
    p->ack_us = mean(before, now, "traced_ack_us", "traced_acks");
    json_t *was = json_object_get(before, "trace"), *is = json_object_get(now, "trace");
    double own = 0;
    for (unsigned k = 0; k < PARTS; k++) {
        p->part_us[k] = mean(was, is, part_key[k], "writes");
        own = p->part_us[k] < 0 ? -1 : own + p->part_us[k];
    }
    p->transit_us = p->ack_us < 0 || p->part_us[PARTS - 1] < 0 ? -1
                    : p->ack_us > own                          ? p->ack_us - own
                                                               : 0;
    p->fan_out_us = p->way_back_us = -1;
    if (t->args->which.local && p->acks > 0)
        report_transit(p, samples, json_object_get(is, "samples"));
}

static void report_volume(struct tracing *t, struct volume_report *v, const char *frontend,
                          json_t *before, json_t *now)
{
    json_t *was = json_object_get(before, "trace"), *is = json_object_get(now, "trace"), *replica;
    size_t i;
    *v = (struct volume_report){.frontend = frontend,
                                .volume = json_text_or(now, "name", "?"),
                                .samples = json_object_get(is, "samples")};
    v->left_out = !is;
    v->writes = more(was, is, "writes");
    v->waiting = json_number_or(now, "in_flight", 0);
    double prepare_us = mean(was, is, "prepare_us", "writes");
    v->checksum_us = mean(was, is, "checksum_us", "writes");
    v->receive_us = prepare_us < 0 || v->checksum_us < 0 ? prepare_us
                    : prepare_us > v->checksum_us        ? prepare_us - v->checksum_us
                                                         : 0;
    v->quorum_us = mean(was, is, "quorum_us", "writes");
    v->reply_us = mean(was, is, "reply_us", "writes");
    json_array_foreach(json_object_get(now, "replicas"), i, replica) {
        if (v->n_parts == ARRAY_LEN(v->part))
            break;
        report_part(t, &v->part[v->n_parts++], v->samples,
                    named(json_object_get(before, "replicas"), json_text_or(replica, "name", "")),
                    replica);
    }
}

/* ---- text output ---- */

static char *cell(double us)
{
    char *s;
    if ((us < 0 ? asprintf(&s, "-") : asprintf(&s, us < 100 ? "%.1f" : "%.0f", us)) < 0)
        abort();
    return s;
}

static void print_parts(const struct volume_report *v)
{
    static const char *const headings[COLUMNS] = {"REPLICA",   "ACKS",   "DECIDED", "ACK AFTER",
                                                  "= RECEIVE", "+ WAIT", "+ DISK",  "+ ANSWER",
                                                  "+ TRANSIT", ""};
    char *cells[ARRAY_LEN(v->part) * COLUMNS];
    double slowest = 0;
    for (uint32_t i = 0; i < v->n_parts; i++)
        slowest = v->part[i].ack_us > slowest ? v->part[i].ack_us : slowest;
    for (uint32_t i = 0; i < v->n_parts; i++) {
        const struct part_report *p = &v->part[i];
        char **c = &cells[i * COLUMNS];
        bool bad = asprintf(&c[0], "%s", p->name) < 0;
        bad |= (p->acks < 0 ? asprintf(&c[1], "-") : asprintf(&c[1], "%" PRId64, p->acks)) < 0;
        bad |= (p->decided < 0 || v->writes <= 0
                    ? asprintf(&c[2], "-")
                    : asprintf(&c[2], "%" PRId64 " %%", p->decided * 100 / v->writes)) < 0;
        c[3] = cell(p->ack_us);
        for (unsigned k = 0; k < PARTS; k++)
            c[4 + k] = cell(p->part_us[k]);
        c[8] = cell(p->transit_us);
        if (p->acks == 0)
            bad |= asprintf(&c[9], "no acknowledgements") < 0;
        else
            bad |= asprintf(&c[9], "%.*s",
                            slowest > 0 && p->ack_us > 0 ? (int)(p->ack_us * 20 / slowest) : 0,
                            "####################") < 0;
        if (bad)
            abort();
    }
    print_table(headings, COLUMNS, cells, v->n_parts);
    for (uint32_t i = 0; i < v->n_parts * COLUMNS; i++)
        free(cells[i]);
}

static void print_transit(const struct volume_report *v)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < v->n_parts; i++) {
        const struct part_report *p = &v->part[i];
        if (p->fan_out_us >= 0)
            printf("%s %s %.0f + %.0f",
                   n++ ? "," : "transit of the newest samples, fan-out + acknowledgement:", p->name,
                   p->fan_out_us, p->way_back_us);
    }
    if (n > 0)
        printf("\n");
}

/* Prints the slowest of the newest samples, with each replica's acknowledgement time. */
static void print_slowest(const struct volume_report *v)
{
    size_t i;
    json_t *s, *slowest = NULL;
    const char *name;
    json_t *us;
    json_array_foreach(v->samples, i, s)
        if (field(s, FRONT_QUORUM) > field(slowest, FRONT_QUORUM))
            slowest = s;
    if (!slowest)
        return;
    printf("slowest of the newest %zu samples: slot %" PRId64 ", %" PRId64 " us to a majority;",
           json_array_size(v->samples), field(slowest, SAMPLE_SLOT), field(slowest, FRONT_QUORUM));
    json_object_foreach(json_array_get(slowest, FRONT_ACKS), name, us)
        printf(" %s %" JSON_INTEGER_FORMAT, name, json_integer_value(us));
    printf("\n");
}

static void print_why_not(const struct volume_report *v)
{
    if (v->left_out)
        printf("no trace: the front end did not report it\n");
    else if (v->writes < 0)
        printf("no trace yet: the front end has just opened the volume\n");
    else if (v->waiting > 0)
        printf("no sampled write has completed, and %" PRId64
               " wait for a majority; if this continues, run qbd status to find the missing "
               "replicas\n",
               v->waiting);
    else
        printf("no sampled writes (one write in 64 is sampled)\n");
}

static void print_volume(const struct volume_report *v)
{
    printf("volume %s at %s: ", v->volume, v->frontend);
    if (v->writes <= 0) {
        print_why_not(v);
        return;
    }
    char *checksum = cell(v->checksum_us);
    printf("%" PRId64
           " sampled writes; means in us: receive %.1f, checksum %s, quorum %.1f, reply %.1f\n",
           v->writes, v->receive_us, checksum, v->quorum_us, v->reply_us);
    free(checksum);
    print_parts(v);
    print_transit(v);
    print_slowest(v);
}

/* ---- JSON output ---- */

static void set_real(json_t *o, const char *key, double us)
{
    json_object_set_new(o, key, us < 0 ? json_null() : json_real(us));
}

static json_t *volume_json(const struct volume_report *v)
{
    json_t *replicas = json_array();
    json_t *o =
        json_pack("{s:s, s:s, s:I, s:o}", "name", v->volume, "frontend", v->frontend, "writes",
                  (json_int_t)(v->writes < 0 ? 0 : v->writes), "replicas", replicas);
    json_object_set_new(o, "left_out", json_boolean(v->left_out));
    json_object_set_new(o, "waiting", json_integer(v->waiting));
    set_real(o, "receive_us", v->receive_us);
    set_real(o, "checksum_us", v->checksum_us);
    set_real(o, "quorum_us", v->quorum_us);
    set_real(o, "reply_us", v->reply_us);
    for (uint32_t i = 0; i < v->n_parts; i++) {
        const struct part_report *p = &v->part[i];
        json_t *r = json_pack("{s:s, s:I, s:I}", "name", p->name, "acks",
                              (json_int_t)(p->acks < 0 ? 0 : p->acks), "decided",
                              (json_int_t)(p->decided < 0 ? 0 : p->decided));
        set_real(r, "ack_us", p->ack_us);
        for (unsigned k = 0; k < PARTS; k++)
            set_real(r, part_key[k], p->part_us[k]);
        set_real(r, "transit_us", p->transit_us);
        set_real(r, "fan_out_us", p->fan_out_us);
        set_real(r, "way_back_us", p->way_back_us);
        json_array_append_new(replicas, r);
    }
    if (v->samples)
        json_object_set(o, "samples", v->samples);
    return o;
}

/* ---- the command ---- */

static uint32_t report(struct tracing *t)
{
    struct trace_args *a = t->args;
    json_t *volumes = json_array();
    uint32_t n = 0;
    if (t->tty && !a->json)
        printf("\033[H\033[J");
    const char *frontend;
    json_t *listed;
    json_object_foreach(t->round[1], frontend, listed) {
        size_t k;
        json_t *volume, *before = json_object_get(t->round[0], frontend);
        json_array_foreach(listed, k, volume) {
            struct volume_report v;
            report_volume(t, &v, frontend, named(before, json_text_or(volume, "name", "?")),
                          volume);
            n++;
            if (a->json)
                json_array_append_new(volumes, volume_json(&v));
            else
                print_volume(&v);
        }
    }
    if (a->json) {
        json_t *o = json_pack("{s:i, s:O}", "interval_ms", (int)a->interval_ms, "volumes", volumes);
        json_dumpf(o, stdout, JSON_COMPACT);
        putchar('\n');
        json_decref(o);
    }
    json_decref(volumes);
    outcome_flush_stdout();
    return n;
}

static uint32_t parse_count(const struct argp_state *state, const char *what, const char *arg,
                            uint32_t max)
{
    char *end;
    errno = 0;
    unsigned long n = strtoul(arg, &end, 10);
    if (errno || *end || end == arg || arg[0] == '-' || n < 1 || n > max)
        usage_error(state, "%s must be a number from 1 to %" PRIu32 ", not \"%s\"", what, max, arg);
    return (uint32_t)n;
}

enum { OPTION_JSON = 256, OPTION_INTERVAL, OPTION_COUNT };

static const struct argp_option options[] = {
    {"interval", OPTION_INTERVAL, "MS", 0, "Print a report every MS milliseconds (default: 1000)",
     1},
    {"count", OPTION_COUNT, "N", 0, "Stop after N reports (default: no limit, or 1 with --json)",
     1},
    {"json", OPTION_JSON, NULL, 0, "Print each report as a JSON object", 1},
    {0},
};

static error_t parse(int key, char *arg, struct argp_state *state)
{
    struct trace_args *a = state->input;
    switch (key) {
    case OPTION_JSON:
        a->json = true;
        return 0;
    case OPTION_INTERVAL:
        a->interval_ms = parse_count(state, "--interval", arg, 3600000);
        return 0;
    case OPTION_COUNT:
        a->count = parse_count(state, "--count", arg, 1000000);
        return 0;
    case ARGP_KEY_ARG:
        if (a->volume)
            usage_error(state, "specify at most one volume");
        a->volume = arg;
        return 0;
    default:
        return cluster_option_parse(key, arg, state, &a->which);
    }
}

static int trace(struct tracing *t, struct why *why)
{
    const struct trace_args *a = t->args;
    struct found_group v = {0};
    cluster_refresh(&t->cluster);
    if (a->volume && cluster_find_volume(&t->cluster, a->volume, &v, why) < 0)
        return -1;
    t->group = v.group;
    t->round[0] = round_take(t);
    uint32_t shown = 0;
    for (uint32_t i = 0; (a->count == 0 || i < a->count) && !ferror(stdout); i++) {
        sleep_ms(a->interval_ms);
        t->round[1] = round_take(t);
        uint32_t n = report(t);
        if (n == 0 && a->count == 0)
            fprintf(stderr, "qbd trace: waiting for a client to connect\n");
        shown += n;
        json_decref(t->round[0]);
        t->round[0] = t->round[1];
    }
    json_decref(t->round[0]);
    if (shown > 0)
        return 0;
    return because(why,
                   "no reachable front end serves %s; a volume is open only while it has clients",
                   a->volume ? a->volume : "a volume");
}

int command_trace(int argc, char **argv)
{
    static const struct argp argp = {
        .options = options,
        .parser = parse,
        .args_doc = "[VOLUME]",
        .doc = "Show where writes spent their time during each interval, in microseconds. One "
               "write in 64 is sampled. The \"newest\" samples may be older than the "
               "interval. Without VOLUME, each front end reports up to 16 open volumes."
               "\n\nIn the front end, `receive` lasts until a write has its slot and "
               "excludes `checksum`. `quorum` lasts until a majority of the replicas has the "
               "write. `reply` is the time to answer the client.\n\nFor each replica, ACK AFTER "
               "and the bar show the time until its acknowledgement arrived. This is the sum of "
               "receiving the write (RECEIVE), waiting for the write-ahead log (WAIT), writing to "
               "it (DISK), sending the acknowledgement (ANSWER) and the transit in both directions "
               "(TRANSIT). A local cluster also shows each direction separately. DECIDED shows how "
               "often this replica's acknowledgement completed the majority.",
        .children = cluster_option_children,
    };
    struct trace_args a = {.interval_ms = INTERVAL_DEFAULT_MS};
    struct tracing t = {.args = &a, .tty = isatty(STDOUT_FILENO)};
    struct why why;
    parse_arguments(&argp, argc, argv, &a);
    if (a.json && a.count == 0)
        a.count = 1;
    int err = cluster_open(&t.cluster, &a.which, &why);
    if (!err)
        err = trace(&t, &why);
    cluster_close(&t.cluster);
    return command_end("qbd trace", err, &why);
}
