/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd status prints the status that tools/admin/view.c collects from the daemons, as
 * tables or as JSON. */
#include "tools/admin/health.h"
#include "tools/qbd/scrub.h"
#include "tools/common/table.h"
#include "tools/admin/view.h"
#include "tools/admin/cluster_args.h"

#include "base/util/json.h"
#include "base/util/log.h"

#include <argp.h>
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#define STATUS_COLUMNS 5

enum status_form { STATUS_TABLES, STATUS_JSON, STATUS_CHECK };

struct status_args {
    struct which_cluster which;
    enum status_form form;
};

struct status_report {
    struct cluster_dir dir; /* dir.conf is valid with both --dir and --cluster */
    const char *cluster;    /* the configuration file, or NULL for a local cluster */
    struct replica_view replicas[CONFIG_REPLICAS_MAX];
    struct health health; /* the result of the latest call to judge() */
};

static const struct health *judge(struct status_report *s, const struct volume_config *config,
                                  struct volume_view *ret)
{
    volume_view_take(ret, config, s->replicas);
    health_of_volume(&s->dir.conf, ret, s->replicas, &s->health);
    return &s->health;
}

static void print_replicas(const struct status_report *s, const struct volume_config *config,
                           const struct volume_view *v)
{
    static const char *const headings[STATUS_COLUMNS] = {"REPLICA", "STATE", "POSITION",
                                                         "BEHIND BY", "ADDRESS"};
    char *cells[MEMBERS_MAX * STATUS_COLUMNS];
    for (uint32_t i = 0; i < config->n_replicas; i++) {
        const struct replica_view *r = &s->replicas[config->replica[i]];
        int64_t position = replica_view_position(r), behind = replica_view_behind(r, v->commit);
        char **c = &cells[i * STATUS_COLUMNS];
        char state[256];
        replica_view_describe(r, volume_view_state(v, r), state, sizeof state);
        int bad = asprintf(&c[0], "%s", r->config->name) < 0;
        bad |= (*r->why.text ? asprintf(&c[1], "%s: %s", state, r->why.text)
                             : asprintf(&c[1], "%s", state)) < 0;
        bad |= (position < 0 ? asprintf(&c[2], "-") : asprintf(&c[2], "%" PRId64, position)) < 0;
        bad |= (behind < 0 ? asprintf(&c[3], "-") : asprintf(&c[3], "%" PRId64, behind)) < 0;
        bad |= asprintf(&c[4], "%s", r->config->address) < 0;
        if (bad)
            abort();
    }
    print_table(headings, STATUS_COLUMNS, cells, config->n_replicas);
    for (uint32_t i = 0; i < config->n_replicas * STATUS_COLUMNS; i++)
        free(cells[i]);
}

static void print_holder(const struct volume_view *v)
{
    const char *idle =
        !v->streams && v->n_up_to_date > v->n_voters / 2 ? "no front end is connected" : NULL;
    if (v->n_answering == 0)
        printf("holder: unknown, because no replica answers\n");
    else if (*v->holder)
        printf("holder: %s (lease %.1f s)%s%s\n", v->holder, (double)v->lease_ms / 1000,
               idle ? "; " : "", idle ? idle : "");
    else if (v->unnamed_lease_ms > 0)
        /* A replica that was away when the lease was promised lacks the holder's name. */
        printf("holder: a front end whose name is unknown (lease %.1f s)\n",
               (double)v->unnamed_lease_ms / 1000);
    else
        printf("%s\n", idle ? idle : "holder: none");
}

static void print_warnings(const struct volume_view *v)
{
    char has[32], says[32];
    size_describe(v->size_bytes, has, sizeof has);
    size_describe(v->config->size_bytes, says, sizeof says);
    if (v->size_bytes != v->config->size_bytes)
        printf("warning: the volume has %s (%" PRIu64
               " bytes), but the configuration says %s (%" PRIu64 " bytes)\n",
               has, v->size_bytes, says, v->config->size_bytes);
    if (v->n_voters != v->config->n_replicas)
        printf("warning: the volume has %" PRIu32 " voters, but the configuration says %" PRIu32
               "\n",
               v->n_voters, v->config->n_replicas);
}

static void print_problems(const struct health *h)
{
    for (unsigned i = 0; i < h->n_problems; i++) {
        const struct health_problem *p = &h->problem[i];
        printf("%s%s: %s\n", i ? "" : "\n", health_level_name(p->level), p->message);
        printf("  %s\n", p->advice);
    }
}

static void print_report(struct status_report *s)
{
    for (uint32_t i = 0; i < s->dir.conf.n_volumes; i++) {
        const struct volume_config *config = &s->dir.conf.volumes[i];
        struct volume_view v;
        char size[32];
        const struct health *h = judge(s, config, &v);
        printf("%s", i ? "\n" : "");
        if (v.not_created) {
            if (s->cluster)
                printf("%s: not created (qbd volume create --cluster %s %s)\n", config->name,
                       s->cluster, config->name);
            else
                printf("%s: not created (qbd local start --dir %s)\n", config->name, s->dir.dir);
            continue;
        }
        size_describe(v.size_bytes, size, sizeof size);
        printf("%s: %s, ", config->name, size);
        print_holder(&v);
        printf("%s\n", h->summary);
        print_warnings(&v);
        printf("\n");
        print_replicas(s, config, &v);
        scrub_print_last(config, s->replicas);
        print_problems(h);
    }
}

static void append_problems(json_t *problems, const char *volume, const struct health *h)
{
    for (unsigned i = 0; i < h->n_problems; i++) {
        const struct health_problem *p = &h->problem[i];
        json_array_append_new(problems, json_pack("{s:s, s:s, s:s, s:s, s:o, s:o}", "level",
                                                  health_level_name(p->level), "code", p->code,
                                                  "volume", volume, "subject", p->subject,
                                                  "message", json_lossy_string(p->message),
                                                  "advice", json_lossy_string(p->advice)));
    }
}

static json_t *report_volume(struct status_report *s, const struct volume_config *config)
{
    static const char *const volume_health[] = {
        [HEALTH_OK] = "healthy", [HEALTH_WARNING] = "degraded", [HEALTH_ERROR] = "unavailable"};
    struct volume_view v;
    const struct health *h = judge(s, config, &v);
    json_t *replicas = json_array();
    for (uint32_t i = 0; i < config->n_replicas; i++) {
        const struct replica_view *r = &s->replicas[config->replica[i]];
        int64_t position = replica_view_position(r), behind = replica_view_behind(r, v.commit);
        json_t *o = json_pack("{s:s, s:s, s:s}", "name", r->config->name, "state",
                              volume_view_state(&v, r), "address", r->config->address);
        if (*r->why.text)
            json_object_set_new(o, "error", json_string(r->why.text));
        if (position >= 0)
            json_object_set_new(o, "position", json_integer(position));
        if (behind >= 0)
            json_object_set_new(o, "behind", json_integer(behind));
        if (r->group)
            json_object_set(o, "group", r->group);
        if (json_object_get(r->status, "scrub"))
            json_object_set(o, "scrub", json_object_get(r->status, "scrub"));
        json_array_append_new(replicas, o);
    }
    return json_pack(
        "{s:s, s:s, s:i, s:I, s:I, s:b, s:i, s:i, s:i, s:i, s:s, s:s, s:I, s:b, s:I, s:o}", "name",
        config->name, "health", volume_health[h->level], "may_fail", h->may_fail, "group",
        (json_int_t)config->group, "size_bytes", (json_int_t)v.size_bytes, "created",
        !v.not_created, "up_to_date", (int)v.n_up_to_date, "of", (int)v.n_voters, "answering",
        (int)v.n_answering, "lost", (int)v.n_lost, "redundancy", h->summary, "holder", v.holder,
        "lease_ms", (json_int_t)v.lease_ms, "in_use", v.streams, "commit", (json_int_t)v.commit,
        "replicas", replicas);
}

static void print_report_json(struct status_report *s)
{
    json_t *volumes = json_array(), *problems = json_array();
    enum health_level worst = HEALTH_OK;
    for (uint32_t i = 0; i < s->dir.conf.n_volumes; i++) {
        json_array_append_new(volumes, report_volume(s, &s->dir.conf.volumes[i]));
        append_problems(problems, s->dir.conf.volumes[i].name, &s->health);
        worst = s->health.level > worst ? s->health.level : worst;
    }
    json_t *o = json_pack("{s:s, s:o, s:o}", "health", health_level_name(worst), "problems",
                          problems, "volumes", volumes);
    json_dumpf(o, stdout, JSON_INDENT(2));
    putchar('\n');
    json_decref(o);
}

/* Prints a line for each volume. Returns the exit status for the worst of them. */
static int check_volumes(struct status_report *s)
{
    static const int exit_status[] = {[HEALTH_OK] = 0, [HEALTH_WARNING] = 2, [HEALTH_ERROR] = 1};
    enum health_level worst = HEALTH_OK;
    for (uint32_t i = 0; i < s->dir.conf.n_volumes; i++) {
        struct volume_view v;
        const struct health *h = judge(s, &s->dir.conf.volumes[i], &v);
        printf("%s: %s", v.config->name, h->summary);
        for (unsigned k = 0; k < h->n_problems; k++)
            if (!strstr(h->summary, h->problem[k].message))
                printf("; %s", h->problem[k].message);
        printf("\n");
        worst = h->level > worst ? h->level : worst;
    }
    return exit_status[worst];
}

enum { OPTION_JSON = 256, OPTION_CHECK };

static const struct argp_option status_options[] = {
    {"json", OPTION_JSON, NULL, 0, "Print the status as JSON", 0},
    {"check", OPTION_CHECK, NULL, 0,
     "Print one line for each volume. Exit with 1 if requests wait or fail, and with 2 if there is "
     "any other problem",
     0},
    {0},
};

static error_t parse_status(int key, char *arg, struct argp_state *state)
{
    struct status_args *a = state->input;
    switch (key) {
    case OPTION_JSON:
        a->form = STATUS_JSON;
        return 0;
    case OPTION_CHECK:
        a->form = STATUS_CHECK;
        return 0;
    default:
        return which_cluster_parse(key, arg, state, &a->which);
    }
}

/* Looks for --check or an abbreviation of it, because argp stops at the first wrong argument. */
static bool asks_for_check(int argc, char **argv)
{
    for (int i = 1; i < argc; i++)
        if (strlen(argv[i]) >= strlen("--ch") && strncmp(argv[i], "--check", strlen(argv[i])) == 0)
            return true;
    return false;
}

int command_status(int argc, char **argv)
{
    static const struct argp argp = {
        .options = status_options,
        .parser = parse_status,
        .doc =
            "Show each volume's redundancy and holder, and each replica's state and log position.",
        .children = which_cluster_children,
    };
    static struct status_report s;
    struct status_args a = {0};
    struct why why;
    if (asks_for_check(argc, argv))
        usage_exit_status = 1; /* A monitoring system would take 2 for a mere warning. */
    parse_arguments(&argp, argc, argv, &a);
    s.cluster = a.which.file;
    int err = which_cluster_load(&a.which, &s.dir, &why);
    if (err)
        return command_end("qbd", err, &why);
    for (uint32_t i = 0; i < s.dir.conf.n_replicas; i++)
        replica_view_take(&s.replicas[i], &s.dir.conf, &s.dir.conf.replicas[i],
                          s.cluster ? NULL : &s.dir, 0);
    int status = 0;
    if (a.form == STATUS_CHECK)
        status = check_volumes(&s);
    else if (a.form == STATUS_JSON)
        print_report_json(&s);
    else
        print_report(&s);
    for (uint32_t i = 0; i < s.dir.conf.n_replicas; i++)
        replica_view_drop(&s.replicas[i]);
    return status;
}
