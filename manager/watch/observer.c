/* SPDX-License-Identifier: Apache-2.0 */
/* The leader watches the cluster, and passes its observations to manager/history/. The routes of
 * the events and of the charts read from there.
 *
 * Events about the cluster follow the status, which gives a cause that affects many volumes as one
 * problem. Their number therefore does not depend on the number of volumes. */
#include <inttypes.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/units.h"
#include "base/util/uuid.h"
#include "base/util/why.h"
#include "manager/history/capacity.h"
#include "manager/history/conditions.h"
#include "manager/history/load.h"
#include "manager/inventory/reach.h"
#include "manager/watch/watch.h"

/* Some problems, such as a failed schedule, do not change the inventory's version. */
#define CHECK_INTERVAL_NS (10 * NS_PER_S)
#define HEALTH_EVENTS_PER_CHECK 32u

/* It exists during one term of leadership. */
struct cluster_observer {
    struct manager *manager;
    struct conditions conditions;
    struct load_history load;
    uint64_t checked_ns, checked_version; /* Of the inventory. */
    uint64_t n_learners_created;          /* At the last check. */
    bool is_checking, must_check_again;
    bool all_healthy; /* According to the last check and to the records. */
};

/* ---- conditions ---- */

static void note_silence(struct cluster_observer *o, const char *subject, const char *name,
                         const struct inventory_node *n, const char *down_code, const char *up_code)
{
    struct why down, up;
    /* The text of this error guesses at causes. An event would keep a wrong guess for good. */
    const char *reason = n->error == -ECONNREFUSED ? "connection refused" : n->why.text;
    why_set(&down, "%s is unreachable: %s", name, reason);
    why_set(&up, "%s answers again", name);

    conditions_note(&o->conditions,
                    &(struct condition){
                        .subject = subject,
                        .begin = {.severity = "warning", .code = down_code, .message = down.text},
                        .end_code = up_code,
                        .end_message = up.text});
}

/* Notes the daemons that do not answer. If their whole host is down, one condition of the host
 * replaces those of its daemons. */
static void note_daemons(struct cluster_observer *o, const struct health_input *in,
                         const struct inventory_nodes *nodes, const char *noun,
                         const char *down_code, const char *up_code)
{
    struct catalog *catalog = o->manager->term.catalog;
    for (uint32_t i = 0; i < nodes->n; i++) {
        const struct inventory_node *n = nodes->at[i];
        const char *host = n->node.host;
        struct why name;
        char id[37];
        if (n->up || !n->polled)
            continue;

        uuid_format(&n->node.identity, id);
        bool is_silent =
            !inventory_is_removed(n) && !reach_is_cut_off(in->inventory, n, in->now_ns);
        if (is_silent && !health_host_is_down(in, host)) {
            why_set(&name, "%s %s on host %s", noun, n->node.name, host);
            note_silence(o, id, name.text, n, down_code, up_code);
            continue;
        }

        conditions_drop(catalog, down_code, id);
        why_set(&name, "host %s", host);
        if (is_silent)
            note_silence(o, host, name.text, n, "host_down", "host_up");
        else if (!inventory_is_removed(n) || book_host_is_removed(o->manager->book, host))
            conditions_drop(catalog, "host_down", host);
    }
}

/* A host reports the fault of a drive some seconds after its disk has become unreachable, so the
 * cause gets an event of its own. The event disk_up also ends this condition. */
static void note_drive(struct cluster_observer *o, const struct health_input *in,
                       const struct inventory_node *disk)
{
    struct catalog *catalog = o->manager->term.catalog;
    char id[37];
    uuid_format(&disk->node.identity, id);
    if (disk->up || inventory_is_removed(disk)) {
        conditions_drop(catalog, "drive_unusable", id);
        return;
    }

    /* The condition lasts even if the host's reports stop. */
    const char *fault = health_drive_fault(in, disk);
    if (!fault && !conditions_have(catalog, "drive_unusable", id))
        return;

    struct why begin, end;
    why_set(&begin, "disk %s on host %s cannot run: %s", disk->node.name, disk->node.host,
            fault ? fault : "");
    why_set(&end, "this problem is over: %s", begin.text);
    conditions_note(&o->conditions, &(struct condition){.subject = id,
                                                        .urgent = true,
                                                        .begin = {.severity = "warning",
                                                                  .code = "drive_unusable",
                                                                  .message = begin.text},
                                                        .end_code = "problem_ended",
                                                        .end_message = end.text});
}

static void note_problem(struct cluster_observer *o, const json_t *problem)
{
    /* The events of the daemons and of the volumes' health say the same. */
    static const char *const repeated[] = {"host_down", "disk_down", "manager_down",
                                           "frontend_silent", "replica_not_up_to_date"};
    const char *code = json_text(problem, "code"), *message = json_text(problem, "message");
    const json_t *volumes = json_object_get(problem, "volumes");
    const struct managed_volume *v =
        json_array_size(volumes) == 1
            ? managed_name_owner(o->manager, json_string_value(json_array_get(volumes, 0)))
            : NULL;
    struct why end;

    for (size_t i = 0; i < ARRAY_LEN(repeated); i++)
        if (strcmp(code, repeated[i]) == 0)
            return;

    why_set(&end, "this problem is over: %s", message);
    conditions_note(&o->conditions,
                    &(struct condition){.subject = json_text(problem, "subject"),
                                        .begin = {.severity = json_text(problem, "level"),
                                                  .code = code,
                                                  .message = message,
                                                  .volume_id = v ? v->id : 0},
                                        .end_code = "problem_ended",
                                        .end_message = end.text});
}

static void note_volumes(struct cluster_observer *o, const json_t *volumes)
{
    uint64_t total = json_count(volumes, "total"), n = total - json_count(volumes, "healthy");
    struct why text;
    if (n == 0)
        return;

    why_set(&text, "%" PRIu64 " of %" PRIu64 " %s not healthy", n, total,
            total == 1 ? "volume is"
            : n == 1   ? "volumes is"
                       : "volumes are");
    conditions_note(
        &o->conditions,
        &(struct condition){
            .subject = "",
            .begin = {.severity = "warning", .code = "volumes_degraded", .message = text.text},
            .end_code = "volumes_healthy",
            .end_message = "all volumes are healthy again"});
}

/* Records each change of a volume's health as an event. A health counts when two checks in a row
 * have seen it. Returns true if another check is needed. */
static bool note_each_volume(struct cluster_observer *o, const struct health_input *in,
                             const json_t *counts)
{
    struct manager *m = o->manager;
    struct managed_volume *v;
    bool is_unsettled = false,
         is_healthy = json_count(counts, "healthy") == json_count(counts, "total");
    if (o->all_healthy && is_healthy)
        return false;

    for (uint32_t i = 0, n = 0; (v = managed_next(m, &i));) {
        const struct inventory_group *g = group_reports(&v->first);
        if (v->record.state != RECORD_LIVE || !label_is_visible(managed_label(v)))
            continue;

        enum health_level before = v->health;
        v->health = g ? health_volume_level(in, g) : HEALTH_ERROR;
        if (v->health == v->record.health)
            continue;

        is_unsettled = true;
        struct volume_record record = v->record;
        record.health = v->health;
        if (v->health != before || n++ >= HEALTH_EVENTS_PER_CHECK ||
            managed_update_record(v, &record) < 0)
            continue;

        struct why text;
        why_set(&text, "volume %s is %s%s", managed_name(v), health_volume_level_name(v->health),
                v->health ? "" : " again");
        events_add(m->reactor, m->term.catalog,
                   &(struct event){.severity = v->health ? health_level_name(v->health) : "info",
                                   .code = "volume_health",
                                   .message = text.text,
                                   .volume_id = v->id,
                                   .is_health = true});
    }

    o->all_healthy = is_healthy && !is_unsettled;
    return is_unsettled;
}

/* A small replica may be created and complete between two checks. Returns true if any is noted. */
static bool note_healing(struct cluster_observer *o, const json_t *resync)
{
    uint64_t n_created = o->manager->term.n_learners_created - o->n_learners_created;
    uint64_t n = max_u64(json_count(resync, "replicas"), n_created);
    struct why text;
    o->n_learners_created += n_created;
    if (n == 0)
        return false;

    why_set(&text, "began to copy data to %" PRIu64 " new or outdated replica%s", n,
            n == 1 ? "" : "s");
    conditions_note(
        &o->conditions,
        &(struct condition){
            .subject = "",
            .urgent = true,
            .begin = {.severity = "info", .code = "healing_began", .message = text.text},
            .end_code = "healing_ended",
            .end_message = "no replica is copying data any more"});
    return true;
}

/* Computes the status from fresh reports, and turns its changes into events. */
static void check_cluster(void *user)
{
    struct cluster_observer *o = user;
    struct manager *m = o->manager;
    const struct inventory *inv = m->inventory;
    struct overview v;
    json_t *problem;
    size_t i;
    o->is_checking = false;
    if (!manager_leads(m))
        return;

    overview_take(m, &v);
    json_t *status = overview_status(m, &v);

    note_daemons(o, &v.in, &inv->disks, "disk", "disk_down", "disk_up");
    for (uint32_t k = 0; k < inv->disks.n; k++)
        note_drive(o, &v.in, inv->disks.at[k]);
    note_daemons(o, &v.in, &inv->frontends, "front end", "frontend_down", "frontend_up");
    note_daemons(o, &v.in, &inv->managers, "manager", "manager_down", "manager_up");

    bool is_unsettled = note_each_volume(o, &v.in, json_object_get(status, "volumes"));
    overview_free(&v);

    json_array_foreach(json_object_get(status, "problems"), i, problem)
        note_problem(o, problem);
    note_volumes(o, json_object_get(status, "volumes"));
    bool heals = note_healing(o, json_object_get(status, "resync"));
    json_decref(status);

    o->must_check_again =
        conditions_update(&o->conditions, m->reactor, m->term.catalog) || heals || is_unsettled;
    o->checked_ns = manager_now(m);
    o->checked_version = inv->version;
}

/* ---- capacity ---- */

/* A disk that is away for a short time counts with its last report. The capacity is unknown while
 * there is none, because a sample without that disk would look like freed space. */
static struct capacity_sample measure_capacity(const struct manager *m)
{
    struct capacity_sample sample = {.time_s = record_now_s(m->reactor)};
    for (uint32_t i = 0; i < m->inventory->disks.n; i++) {
        const struct inventory_node *disk = m->inventory->disks.at[i];
        if (inventory_is_removed(disk))
            continue;
        struct health_disk facts = disk_facts(m, disk);
        if (facts.lost || facts.gone || class_is_witness(facts.disk_class))
            continue;

        if (disk->n_shards == 0)
            return (struct capacity_sample){.time_s = sample.time_s};
        struct shard_summary sum = inventory_disk_summary(disk);
        sample.used_bytes += sum.used_bytes;
        sample.capacity_bytes += sum.capacity_bytes;
    }
    return sample;
}

/* ---- the term ---- */

/* A stopped renewer never reports to the new leader, which would then not miss it. */
static void inherit_failed_renewals(struct manager *m)
{
    for (uint32_t i = 0; i < m->inventory->frontends.n; i++) {
        const char *host = m->inventory->frontends.at[i]->node.host;
        if (conditions_have(m->term.catalog, "renewal_fails", host))
            host_reports_put(&m->host_reports, host, NULL, 0)->is_missing = true;
    }
}

void observer_begin(struct manager *m)
{
    struct why text;
    m->observer = must_calloc(1, sizeof *m->observer);
    m->observer->manager = m;
    m->observer->checked_ns = manager_now(m);
    inherit_failed_renewals(m);

    why_set(&text, "manager %s on host %s leads the cluster", m->self.name, m->self.host);
    events_add(m->reactor, m->term.catalog,
               &(struct event){.severity = "info", .code = "leader_changed", .message = text.text});
}

void observer_tick(struct manager *m)
{
    struct cluster_observer *o = m->observer;
    struct capacity_sample capacity = measure_capacity(m);
    bool is_wanted = o->must_check_again || o->checked_version != m->inventory->version;

    load_take(&o->load, m->inventory, manager_now(m), capacity.time_s);
    if (capacity.capacity_bytes)
        capacity_store(m->term.catalog, &capacity);

    /* The next check comes sooner if something has changed, or if a condition is waiting. */
    if (o->is_checking ||
        manager_now(m) < o->checked_ns + (is_wanted ? CONDITION_DELAY_NS : CHECK_INTERVAL_NS))
        return;

    o->is_checking = true;
    collector_refresh(m->collector, COLLECT_PROBLEMS, check_cluster, o);
}

void observer_end(struct manager *m)
{
    if (!m->observer)
        return;
    collector_cancel(m->collector, m->observer);
    conditions_clear(&m->observer->conditions);
    free(m->observer);
    m->observer = NULL;
}

json_t *observer_describe_history(const struct manager *m)
{
    struct capacity_sample now = measure_capacity(m);
    return json_pack("{si so so}", "interval_seconds", LOAD_INTERVAL_S, "samples",
                     load_describe(&m->observer->load), "capacity",
                     capacity_describe(m->term.catalog, &now));
}
