/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd trace shows where writes spend their time, and which replica slows them down.
 * It asks the daemons itself, and manager/metrics/trace.h computes the report. */
#include "base/util/json.h"
#include "base/util/units.h"
#include "manager/metrics/trace.h"
#include "tools/lib/admin/cluster.h"
#include "tools/lib/common/outcome.h"
#include "tools/lib/common/text_table.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define ASK_TIMEOUT_MS 1500u
#define INTERVAL_DEFAULT_MS 1000u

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
    /* The daemons' states at the start and the end of an interval. Each maps the name of a front
     * end to its volumes. Each replica of a volume has its own trace under the key "trace". */
    json_t *states[2];
    bool tty;
};

/* ---- collecting statuses ---- */

/* Asks each front end for its volumes, and then the replicas of those volumes for their traces. */
static json_t *collect_states(struct tracing *t)
{
    json_t *states = json_object(), *silent = json_object();
    struct node frontend;
    for (uint32_t cursor = 0; book_next(t->cluster.book, ROLE_FRONTEND, &cursor, &frontend);) {
        struct trace_collector c = {
            .book = t->cluster.book, .frontend = frontend, .volume = t->group, .silent = silent};
        while (trace_next_question(&c)) {
            struct why why;
            json_t *status =
                cluster_node_status(&t->cluster, &c.daemon, c.group, ASK_TIMEOUT_MS, &why);
            if (!status && !c.volumes)
                fprintf(stderr, "qbd trace: %s: %s\n", frontend.name, why.text);
            trace_take_answer(&c, status);
        }
        json_object_set_new(states, frontend.name, c.volumes);
    }

    json_decref(silent);
    return states;
}

/* ---- text output ---- */

static struct unit_text cell(double us)
{
    struct unit_text text = {"-"};
    if (us >= 0)
        snprintf(text.s, sizeof text.s, us < 100 ? "%.1f" : "%.0f", us);
    return text;
}

static void print_replicas(const struct trace_report *v)
{
    static const struct column columns[] = {{"REPLICA", NULL, COLUMN_ALWAYS},
                                            {"ACKS", NULL, COLUMN_LOW},
                                            {"DECIDED", NULL, COLUMN_MEDIUM},
                                            {"ACK AFTER", NULL, COLUMN_ALWAYS},
                                            {"= RECEIVE", NULL, COLUMN_HIGH},
                                            {"+ WAIT", NULL, COLUMN_HIGH},
                                            {"+ DISK", NULL, COLUMN_HIGH},
                                            {"+ ANSWER", NULL, COLUMN_HIGH},
                                            {"+ TRANSIT", NULL, COLUMN_HIGH},
                                            {"", NULL, COLUMN_LOW},
                                            {0}};
    struct text_table t = text_table_new(columns);

    double slowest = 0;
    for (uint32_t i = 0; i < v->n_replicas; i++)
        if (!v->replica[i].is_witness && v->replica[i].ack_us > slowest)
            slowest = v->replica[i].ack_us;

    for (uint32_t i = 0; i < v->n_replicas; i++) {
        const struct trace_replica *p = &v->replica[i];
        text_table_add(&t, "%s", p->name);
        text_table_add(&t, p->acks < 0 ? "-" : "%" PRId64, p->acks);
        if (p->decided < 0 || v->writes <= 0)
            text_table_add(&t, "-");
        else
            text_table_add(&t, "%" PRId64 " %%", p->decided * 100 / v->writes);

        text_table_add(&t, "%s", cell(p->ack_us).s);
        for (unsigned k = 0; k < TRACE_STAGES; k++)
            text_table_add(&t, "%s", cell(p->stage_us[k]).s);
        text_table_add(&t, "%s", cell(p->transit_us).s);

        /* The last column has a remark, or a bar that is longest for the slowest copy. */
        if (p->is_witness || p->acks == 0)
            text_table_add(&t, p->is_witness ? "witness" : "no acknowledgements");
        else
            text_table_add(&t, "%.*s",
                           slowest > 0 && p->ack_us > 0 ? (int)(p->ack_us * 20 / slowest) : 0,
                           "####################");
    }
    text_table_print(&t);
}

static void print_transit(const struct trace_report *v)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < v->n_replicas; i++) {
        const struct trace_replica *p = &v->replica[i];
        if (p->fan_out_us >= 0)
            printf("%s %s %.0f + %.0f",
                   n++ ? "," : "transit of the newest samples, fan-out + acknowledgement:", p->name,
                   p->fan_out_us, p->way_back_us);
    }
    if (n > 0)
        printf("\n");
}

/* Prints the slowest of the newest samples, with each replica's acknowledgement time. */
static void print_slowest(const struct trace_report *v)
{
    size_t i;
    json_t *s, *slowest = NULL;
    const char *name;
    json_t *us;

    json_array_foreach(v->samples, i, s)
        if (trace_field(s, FRONT_QUORUM) > trace_field(slowest, FRONT_QUORUM))
            slowest = s;
    if (!slowest)
        return;

    printf("slowest of the newest %zu samples: slot %" PRId64 ", %" PRId64 " us to a majority;",
           json_array_size(v->samples), trace_field(slowest, SAMPLE_SLOT),
           trace_field(slowest, FRONT_QUORUM));
    json_object_foreach(json_array_get(slowest, FRONT_ACKS), name, us)
        printf(" %s %" JSON_INTEGER_FORMAT, name, json_integer_value(us));
    printf("\n");
}

static void print_why_not(const struct trace_report *v)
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

static void print_volume(const struct trace_report *v)
{
    size_t at = (size_t)printf("volume %s at %s: ", v->volume, v->frontend);
    if (v->writes <= 0) {
        print_why_not(v);
        return;
    }

    terminal_wrap(
        stdout, at, 2,
        "%" PRId64
        " sampled writes; means in us: receive %.1f, checksum %s, quorum %.1f, reply %.1f\n",
        v->writes, v->receive_us, cell(v->checksum_us).s, v->quorum_us, v->reply_us);
    print_replicas(v);
    print_transit(v);
    print_slowest(v);
}

/* ---- the command ---- */

/* Prints the difference between the two states, and returns the number of volumes in it. */
static uint32_t report(struct tracing *t)
{
    struct trace_args *a = t->args;
    json_t *volumes = json_array();
    uint32_t n = 0;
    if (t->tty && !a->json)
        printf("\033[H\033[J");

    const char *frontend;
    json_t *listed;
    json_object_foreach(t->states[1], frontend, listed) {
        size_t k;
        json_t *volume, *before = json_object_get(t->states[0], frontend);
        json_array_foreach(listed, k, volume) {
            struct trace_report v;
            trace_compare(&v, frontend, trace_find(before, json_text_or(volume, "name", "?")),
                          volume, a->which.local);
            n++;
            if (a->json)
                json_array_append_new(volumes, trace_to_json(&v));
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

static int trace(struct tracing *t, struct why *why)
{
    const struct trace_args *a = t->args;
    struct found_group v = {0};

    cluster_refresh(&t->cluster);
    if (a->volume && cluster_find_volume(&t->cluster, a->volume, &v, why) < 0)
        return -1;
    t->group = v.group;
    t->states[0] = collect_states(t);
    uint32_t shown = 0;

    for (uint32_t i = 0; (a->count == 0 || i < a->count) && !ferror(stdout); i++) {
        clock_sleep_ms(a->interval_ms);
        t->states[1] = collect_states(t);
        uint32_t n = report(t);
        if (n == 0 && a->count == 0)
            fprintf(stderr, "qbd trace: waiting for a client to connect\n");
        shown += n;

        json_decref(t->states[0]);
        t->states[0] = t->states[1];
    }

    json_decref(t->states[0]);
    if (shown > 0)
        return 0;
    return why_set(why,
                   "no reachable front end serves %s; a volume is open only while it has clients",
                   a->volume ? a->volume : "a volume");
}

int command_trace(int argc, char **argv)
{
    struct trace_args a = {.interval_ms = INTERVAL_DEFAULT_MS};
    struct tracing t = {.args = &a, .tty = isatty(STDOUT_FILENO)};
    struct why why;
    const struct option_row options[] = {
        {"interval", "MS", "Print a report every MS milliseconds (default: 1000)",
         .u32 = &a.interval_ms, .min = 1, .max = 3600000, .group = 1},
        {"count", "N", "Stop after N reports (default: no limit, or 1 with --json)",
         .u32 = &a.count, .min = 1, .max = 1000000},
        {"json", NULL, "Print each report as a JSON object", .flag = &a.json},
        {TERMINAL_WIDE_OPTION},
        {0},
    };
    struct command_line line = {
        .options = options,
        .arguments = "[VOLUME]",
        .arguments_max = 1,
        .help =
            "Show where writes spent their time during each interval, in microseconds. One write "
            "in 64 is sampled. The \"newest\" samples may be older than the interval. Without "
            "VOLUME, each front end reports up to 16 open volumes. Each part of a large volume has "
            "its own table.\n\nIn the front end, `receive` lasts until a write has its slot and "
            "excludes `checksum`. `quorum` lasts until a majority of the replicas has the write. "
            "`reply` is the time to answer the client.\n\nFor each replica, ACK AFTER and the bar "
            "show the time until its acknowledgement arrived. This is the sum of receiving the "
            "write (RECEIVE), waiting for the write-ahead log (WAIT), writing to it (DISK), "
            "sending the acknowledgement (ANSWER) and the transit in both directions (TRANSIT). A "
            "local cluster also shows each direction separately. DECIDED shows how often this "
            "replica's acknowledgement completed the majority."};

    a.volume = *cluster_parse_options(line, argc, argv, &a.which);
    if (a.json && a.count == 0)
        a.count = 1;

    int err = cluster_open(&t.cluster, &a.which, &why);
    if (!err)
        err = trace(&t, &why);
    cluster_close(&t.cluster);
    return command_end("qbd trace", err, &why);
}
