/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd backup restore --all (docs/internals/backup-format.md#the-restore-of-a-cluster).
 *
 * It pauses the backups, applies the settings, the templates and the users, and then restores one
 * volume after the other. The cluster holds all progress, so any host can repeat the command:
 *
 * - The pause names the restore, and tells its volumes from those of a cluster in use. It also
 *   says whether the restore is unfinished.
 * - A volume gets `restored_from` with its final name, and is never written again.
 * - It gets `last_backup` when it also has its schedules. Its properties then stay as they are. */
#include "base/proto/client_list.h"
#include "base/proto/draft.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/backup/properties.h"
#include "tools/lib/transfer/task.h"
#include "tools/qbd/backup/command_internal.h"
#include "tools/qbd/manage/output.h"

struct cluster_restore {
    struct invocation *in;
    struct cluster_plan plan;
    json_t *pause;                 /* The reply of the manager. The invocation owns it. */
    json_t *needs;                 /* See cluster_needs_list(). Likewise. */
    json_t *base;                  /* The configuration without its volumes. Likewise. */
    char identity[NAME_MAX_BYTES]; /* CLUSTER, or CLUSTER@TIME with --before. */
    char wanted[NAME_MAX_BYTES];   /* For plan.wanted_cluster. */
    const char *finished_volume;   /* The name of one that is no draft, or NULL. */
    bool widens_access;
    size_t n_printed_warnings;
};

static void print_warnings(struct cluster_restore *r)
{
    for (; r->n_printed_warnings < json_array_size(r->plan.warnings); r->n_printed_warnings++)
        fprintf(stderr, "%s: warning: %s\n", r->in->name,
                json_text_at(r->plan.warnings, r->n_printed_warnings));
}

/* ---- the plan ---- */

static int inspect_cluster(struct cluster_restore *r)
{
    struct invocation *in = r->in;
    r->pause = verb_call(in, "GET", NULL, "/v1/backup-pause");
    r->plan.present = r->pause ? verb_call(in, "GET", NULL, "/v1/volumes") : NULL;
    if (!r->plan.present)
        return -1;

    json_t *volume;
    size_t i;
    json_array_foreach(r->plan.present, i, volume)
        if (!draft_has_name(json_text(volume, "name")))
            r->finished_volume = json_text(volume, "name");

    /* A repetition continues with the cluster of the first run. */
    const char *begun = r->finished_volume ? json_text(r->pause, "restore") : "";
    const char *given = in->option[VERB_CLUSTER];
    snprintf(r->wanted, sizeof r->wanted, "%.*s", (int)strcspn(given ? given : begun, "@"),
             given ? given : begun);
    r->plan.wanted_cluster = r->wanted;
    return 0;
}

static int check_empty(struct cluster_restore *r)
{
    const char *begun = json_text(r->pause, "restore");
    if (!r->finished_volume || strcmp(begun, r->identity) == 0)
        return 0;

    if (*begun)
        return why_set(
            &r->in->why,
            "this cluster has volumes from the restore of %s, and not of %s; repeat that "
            "with the same --cluster and --before, or delete all volumes",
            begun, r->identity);
    return why_set(&r->in->why,
                   "--all needs an empty cluster, and this one has volumes, such as %s; use a new "
                   "cluster, or restore single volumes with --latest",
                   r->finished_volume);
}

/* The options replace the properties of all volumes, so that a test fits on smaller hardware. */
static void apply_options(struct cluster_restore *r)
{
    json_t *options = r->in->properties;
    bool has_layout = json_object_get(options, "replicas") || json_object_get(options, "erasure");
    for (struct planned_volume *v = r->plan.volume; v < r->plan.volume + r->plan.n; v++) {
        if (has_layout) {
            json_object_del(v->properties, "replicas");
            json_object_del(v->properties, "erasure");
        }
        json_object_update(v->properties, options);
    }

    json_t *config = json_object_get(r->plan.state, "config");
    r->base = invocation_keep(r->in, json_deep_copy(config));
    json_object_del(r->base, "volumes");
    if (json_object_get(options, "class"))
        json_object_del(json_object_get(r->base, "settings"), "default-class");
}

static int make_plan(struct cluster_restore *r)
{
    if (inspect_cluster(r) < 0 || cluster_choice_load(&r->plan, &r->in->why) < 0)
        return -1;

    bool has_time = r->in->option[VERB_BEFORE];
    snprintf(r->identity, sizeof r->identity, "%.36s%s%.20s", json_text(r->plan.state, "cluster"),
             has_time ? "@" : "", has_time ? units_time((uint64_t)r->plan.before_s).s : "");
    if (check_empty(r) < 0)
        return -1;

    cluster_plan_choose_backups(&r->plan);
    apply_options(r);
    r->needs = invocation_keep(r->in, cluster_needs_list(&r->plan));
    return 0;
}

/* ---- the checks ---- */

/* The owner of a target without a key could have opened the cluster to its own network. */
static int find_wider_access(struct cluster_restore *r)
{
    json_t *present = verb_call(r->in, "GET", NULL, "/v1/settings");
    json_t *saved = json_object_get(r->base, "settings");
    if (!present)
        return -1;

    json_auto_t *clients = json_pack("[s]", json_text(saved, "default-clients"));
    for (const struct planned_volume *v = r->plan.volume; v < r->plan.volume + r->plan.n; v++)
        if (v->state == PLANNED_PENDING && !json_object_get(r->in->properties, "clients"))
            json_array_extend(clients, json_object_get(v->properties, "clients"));

    size_t n_before = json_array_size(r->plan.warnings);
    json_auto_t *plain =
        properties_find_plain_clients(clients, json_text(present, "default-clients"));
    for (size_t i = 0; i < json_array_size(plain); i++)
        json_array_append_new(r->plan.warnings,
                              json_sprintf("the configuration admits %s without credentials",
                                           json_text_at(plain, i)));

    static const char *const guards[] = {"require-tls", "encrypt-data"};
    for (size_t i = 0; i < ARRAY_LEN(guards); i++)
        if (json_text_is(present, guards[i], "on") && json_text_is(saved, guards[i], "off"))
            json_array_append_new(r->plan.warnings,
                                  json_sprintf("the configuration turns %s off", guards[i]));

    r->widens_access = json_array_size(r->plan.warnings) > n_before;
    return 0;
}

static int check_cluster(struct cluster_restore *r)
{
    struct invocation *in = r->in;
    json_t *disks = verb_call(in, "GET", NULL, "/v1/disks");

    /* The disks already hold a part of an unfinished volume, which would count twice. */
    enum space_check check = in->option[VERB_FORCE] ? SPACE_ALL_FREE : SPACE_BELOW_LIMIT;
    if (json_array_size(r->plan.present) > 0)
        check = SPACE_UNCHECKED;
    if (!disks || cluster_needs_check(r->needs, disks, check, &in->why) < 0)
        return -1;
    if (!r->plan.repo->keys.is_keyed && find_wider_access(r) < 0)
        return -1;
    if (r->finished_volume)
        return 0;

    struct why cause;
    json_auto_t *changes =
        cluster_call(&in->cluster, "POST", json_incref(r->base), &cause, "/v1/config?dry_run=true");
    if (!changes)
        return why_set(&in->why, "this cluster cannot take the saved configuration: %s",
                       cause.text);
    return 0;
}

/* ---- the restore ---- */

static int pause_backups(struct cluster_restore *r, bool unfinished)
{
    json_t *body = json_pack("{ss sb}", "restore", r->identity, "unfinished", unfinished);
    return verb_call(r->in, "PUT", body, "/v1/backup-pause") ? 0 : -1;
}

/* The pause is durable before the first template or schedule exists. Once a volume is restored, the
 * user may have changed the settings, so a repetition leaves them alone. */
static int prepare_cluster(struct cluster_restore *r)
{
    struct invocation *in = r->in;
    if (pause_backups(r, true) < 0)
        return -1;
    if (r->finished_volume)
        return 0;

    json_t *reply;
    do {
        reply = verb_call(in, "POST", json_incref(r->base), "/v1/config");
        json_t *failed = json_array_get(json_object_get(reply, "failed"), 0);
        if (failed)
            return why_set(&in->why, "cannot %s: %s", json_text(failed, "message"),
                           json_text(failed, "error"));
    } while (reply && !json_flag(reply, "complete") && task_check(&in->why) == 0);
    return json_flag(reply, "complete") ? 0 : -1;
}

/* The volume has the contents of this backup, so it counts as protected. */
static void report_backup(struct cluster_restore *r, const struct planned_volume *v)
{
    backup_report(r->in, json_text(v->restored, "id"), v->backup, &(struct why){0});
}

/* `flaws` has a text for each property or schedule that the volume has not got. */
static void note_flaws(struct cluster_restore *r, struct planned_volume *v, json_t *flaws)
{
    json_array_extend(r->plan.warnings, flaws);
    if (!v->error && json_array_size(flaws) > 0)
        v->error = json_string("it has its data, but lacks a property or a schedule");
}

static void note_losses(struct cluster_restore *r, struct planned_volume *v, struct ranges *lost)
{
    json_decref(v->error);
    v->error = json_sprintf("it has zeroes in %s that could not be read, so check its contents",
                            units_size(ranges_bytes(lost)).s);
    for (size_t i = 0; i < lost->n; i++)
        json_array_append_new(r->plan.warnings,
                              json_sprintf("%s has lost %llu bytes at offset %llu", v->name,
                                           (unsigned long long)lost->range[i].length,
                                           (unsigned long long)lost->range[i].offset));
    ranges_clear(lost);
}

static void restore_volume(struct cluster_restore *r, struct planned_volume *v)
{
    struct invocation *in = r->in;
    struct backup_reference origin = backup_reference_of(v->backup);
    json_t *clients = json_object_get(v->properties, "clients");
    char list[LABEL_CLIENTS_BYTES];
    client_list_join(list, clients);

    struct restore_request rq = {.repo = r->plan.repo,
                                 .backup = v->backup,
                                 .name = v->name,
                                 .n_replicas =
                                     (int)min_u64(json_count(v->properties, "replicas"), INT_MAX),
                                 .erasure = json_text_or(v->properties, "erasure", NULL),
                                 .disk_class = json_text_or(v->properties, "class", NULL),
                                 .clients = clients ? list : NULL,
                                 .salvage = in->option[VERB_SALVAGE],
                                 .force = in->option[VERB_FORCE],
                                 .configured = v->properties,
                                 .origin = origin.s};

    struct ranges lost;
    struct why why;
    if (backup_restore(&in->cluster, &rq, &v->restored, &lost, &why) < 0) {
        v->state = PLANNED_FAILED;
        v->error = json_lossy_string(why.text);
        return;
    }

    v->state = PLANNED_RESTORED;
    note_flaws(r, v, json_object_get(v->restored, "warnings"));
    if (lost.n > 0)
        note_losses(r, v, &lost);
    if (!v->error)
        report_backup(r, v);

    /* The list is that of the saved configuration, so it may have a client that was removed later.
     */
    client_list_join(list, json_object_get(v->restored, "clients"));
    if (!in->option[VERB_JSON])
        printf("restored %s from %s, with %s of data%s%s\n", v->name,
               v->backup->manifest.created_at, units_size(v->backup->manifest.data_bytes).s,
               *list ? "; its clients are " : "", list);
    fflush(stdout);
}

/* An earlier run has ended just after the rename. */
static void finish_volume(struct cluster_restore *r, struct planned_volume *v)
{
    if (json_is_object(json_object_get(v->restored, "last_backup")))
        return;

    /* read-only must not stop an application that has begun to write meanwhile. */
    bool is_in_use = json_count(v->restored, "connections") > 0 ||
                     json_array_size(json_object_get(v->restored, "attached_hosts")) > 0;
    if (is_in_use)
        json_object_del(v->properties, "read_only");

    json_auto_t *flaws = json_array();
    properties_give_to_volume(&r->in->cluster, json_text(v->restored, "id"), v->name, v->properties,
                              flaws);
    note_flaws(r, v, flaws);

    bool is_whole = v->backup && !v->backup->damage && !r->in->option[VERB_SALVAGE];
    if (is_whole && !v->error)
        report_backup(r, v);
}

/* The schedule of a list waits for a repetition if one of its volumes has failed. */
static void add_list_schedule(struct cluster_restore *r, struct planned_volume *first,
                              const char *name, const json_t *schedule)
{
    json_t *names = json_object_get(schedule, "volumes");
    json_auto_t *ids = json_array();
    for (size_t i = 0; i < json_array_size(names); i++) {
        const struct planned_volume *v = cluster_plan_find(&r->plan, json_text_at(names, i));
        if (v && v->state == PLANNED_FAILED)
            return;
        if (v && v->restored)
            json_array_append(ids, json_object_get(v->restored, "id"));
    }

    struct why why;
    if (json_array_size(ids) == 0 ||
        properties_add_schedule(&r->in->cluster, ids, name, schedule, &why) == 0)
        return;
    why_append(&why, "the list of %s therefore lacks its schedule %s; repeat the restore",
               first->name, name);
    json_auto_t *flaws = json_pack("[o]", json_lossy_string(why.text));
    note_flaws(r, first, flaws);
}

/* A volume that fails does not hold the others back. */
static int restore_volumes(struct cluster_restore *r)
{
    struct planned_volume *first = r->plan.volume, *end = first + r->plan.n;
    for (struct planned_volume *v = first; v < end; v++) {
        task_ignore_signal(false);
        if (task_check(&r->in->why) < 0)
            return -1;

        if (v->state == PLANNED_PENDING)
            restore_volume(r, v);
        else if (v->state == PLANNED_RESTORED)
            finish_volume(r, v);
        print_warnings(r);

        /* Each further volume would wait for a manager in vain. */
        if (v->state == PLANNED_FAILED && api_code_is_temporary(r->in->cluster.api.code))
            return why_set(&r->in->why, "cannot restore %s: %s", v->name,
                           json_string_value(v->error));
    }

    const char *name;
    json_t *schedule;
    for (struct planned_volume *v = first; v < end; v++)
        json_object_foreach(json_object_get(v->properties, "schedules"), name, schedule)
            add_list_schedule(r, v, name, schedule);
    print_warnings(r);
    return 0;
}

/* ---- the outcome ---- */

static void warn_of_missing_volumes(struct cluster_restore *r)
{
    for (const struct planned_volume *v = r->plan.volume; v < r->plan.volume + r->plan.n; v++)
        if (v->state == PLANNED_NO_BACKUP)
            json_array_append_new(
                r->plan.warnings,
                json_sprintf("%s has no backup in this target, so it is not created%s%s", v->name,
                             v->other_target ? "; repeat the restore with its target " : "",
                             v->other_target ?: ""));
}

/* Returns true if a repetition, with this target or with another, may bring back more. */
static bool is_unfinished(const struct cluster_plan *p)
{
    for (const struct planned_volume *v = p->volume; v < p->volume + p->n; v++)
        if (v->state == PLANNED_FAILED || (v->state == PLANNED_NO_BACKUP && v->other_target))
            return true;
    return false;
}

static size_t count(const struct cluster_plan *p, enum planned_state state)
{
    size_t n = 0;
    for (size_t i = 0; i < p->n; i++)
        n += p->volume[i].state == state;
    return n;
}

static int conclude(struct cluster_restore *r)
{
    struct invocation *in = r->in;
    const struct cluster_plan *p = &r->plan;
    json_t *report = cluster_report_make(in, p, r->needs);

    const struct planned_volume *bad = NULL;
    size_t n_bad = 0;
    for (const struct planned_volume *v = p->volume; v < p->volume + p->n; v++) {
        if (!v->error)
            continue;
        fprintf(stderr, "%s: warning: %s: %s\n", in->name, v->name, json_string_value(v->error));
        bad = n_bad++ ? bad : v;
    }

    if (in->option[VERB_JSON]) {
        output_json(report);
    } else if (in->option[VERB_DRY_RUN]) {
        puts("this cluster has the hosts and the space for the restore; nothing was changed");
    } else {
        printf("restored %zu of %zu volume%s, and the configuration\n", count(p, PLANNED_RESTORED),
               p->n, backup_plural(p->n));
        if (json_array_size(json_object_get(report, "users")) > 0)
            printf("the users have no passwords; set them with %s\n",
                   cluster_command(&in->cluster, "qbd user password NAME").s);
        if (is_unfinished(p))
            puts("all backups are paused, and the restore is unfinished");
        else
            printf("all backups are paused; unless the original cluster still runs, resume them "
                   "with %s\n",
                   cluster_command(&in->cluster, "qbd schedule resume --all").s);
    }
    fflush(stdout);

    if (!bad)
        return 0;
    return why_set(&in->why, "%zu of %zu volumes cannot be restored completely, such as %s: %s",
                   n_bad, p->n, bad->name, json_string_value(bad->error));
}

static int plan_and_restore(struct cluster_restore *r)
{
    struct invocation *in = r->in;
    if (backup_open_cluster(in) < 0 || make_plan(r) < 0)
        return why_append(&in->why, "nothing was changed");

    if (!in->option[VERB_JSON])
        cluster_report_print_plan(cluster_report_make(in, &r->plan, r->needs));
    warn_of_missing_volumes(r);
    int err = check_cluster(r);
    print_warnings(r);
    if (err)
        return why_append(&in->why, "nothing was changed");
    if (in->option[VERB_DRY_RUN])
        return conclude(r);

    if (r->widens_access &&
        verb_confirm(in, "trusts a target without a key to widen the access to the volumes") < 0)
        return -1;
    if (prepare_cluster(r) < 0 || restore_volumes(r) < 0 ||
        (!is_unfinished(&r->plan) && pause_backups(r, false) < 0))
        return why_append(&in->why, "the restore is incomplete; repeat it to continue");
    return conclude(r);
}

static int restore_cluster(struct invocation *in, struct choice *c)
{
    struct cluster_restore r = {.in = in,
                                .plan = {.repo = &c->repo,
                                         .backups = &c->list,
                                         .before_s = backup_before_option(in),
                                         .salvages = in->option[VERB_SALVAGE],
                                         .warnings = invocation_keep(in, json_array())}};
    c->repo.is_paused = true;
    int err = plan_and_restore(&r);
    cluster_plan_clear(&r.plan);
    return err;
}

int verb_restore_cluster(struct invocation *in)
{
    if (in->argument[1])
        options_fail("--all takes only a target; expected %s TARGET --all", in->name);
    if (in->option[VERB_LATEST] || verb_property_text(in, "schedule"))
        options_fail("--all excludes --latest and --schedule");
    if (verb_property_text(in, "replicas") && verb_property_text(in, "erasure"))
        options_fail("--replicas and --erasure exclude each other");
    return choice_run(in, restore_cluster);
}
