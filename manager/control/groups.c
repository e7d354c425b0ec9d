/* SPDX-License-Identifier: Apache-2.0 */
/* The leader's table of groups, their records in the catalog, and the owners of volumes' names. */
#include <stdlib.h>

#include "manager/control/rules.h"

#define JOB_SILENT_NS (60 * NS_PER_S)

static const char *const name_fields[] = {"name", "new_name"};

struct inventory_group *group_reports(const struct tracked *t)
{
    return inventory_find_group(t->manager->inventory, t->id);
}

void group_wake(struct tracked *t, uint64_t delay_ns)
{
    t->surveyed_until_ns = 0;
    manager_wake(t->manager, &t->timer, manager_now(t->manager) + delay_ns);
}

void group_learn(struct tracked *t, const struct membership *committed)
{
    if (committed->n_voters == 0 ||
        (t->membership.n_voters && !membership_is_later(committed, &t->membership)))
        return;
    const struct label *was = &t->membership.label, *is = &committed->label;
    if (was->job != is->job || was->rollback_from != is->rollback_from) {
        memset(&t->progress, 0, sizeof t->progress);
        t->progress.moved_ns = manager_now(t->manager);
    }
    t->membership = *committed;
    t->confirmed = false;
    t->surveyed_until_ns = 0;
    t->settled_ns = manager_now(t->manager);
}

/* The inventory withdraws a membership if its only source turns out to have diverged. A reply from
 * a holder therefore overrides the reports only until they have had time to catch up. */
static void follow_reports(struct tracked *t, const struct inventory_group *g)
{
    const struct manager *m = t->manager;
    if (memcmp(&t->membership, &g->membership, sizeof g->membership) == 0)
        return;
    if (!t->confirmed && manager_now(m) - t->settled_ns > m->timing.order_ns)
        t->membership.n_voters = 0;
    group_learn(t, &g->membership);
}

/* Only this file changes the records of volumes, and it calls this function after each change. */
static void read_record_state(struct tracked *t)
{
    json_t *record = group_record(t);
    const char *state = field_text(record, "state");
    t->record_state = !record                          ? RECORD_NONE
                      : strcmp(state, "live") == 0     ? RECORD_LIVE
                      : strcmp(state, "creating") == 0 ? RECORD_CREATING
                      : strcmp(state, "deleted") == 0  ? RECORD_DELETED
                                                       : RECORD_UNKNOWN;
}

static void on_timer(struct timer *timer)
{
    struct tracked *t = container_of(timer, struct tracked, timer);
    reconcile(group_track(t->manager, t->id));
}

struct tracked *group_track(struct manager *m, uint64_t id)
{
    struct tracked *t = hash_get(&m->term.groups, id);
    if (!t) {
        t = calloc_must(1, sizeof *t);
        t->manager = m;
        t->id = id;
        t->timer.fn = on_timer;
        t->settled_ns = manager_now(m);
        list_init(&t->changes);
        read_record_state(t);
        hash_put(&m->term.groups, id, t);
        group_wake(t, 0);
    }
    const struct inventory_group *g = group_reports(t);
    if (g)
        follow_reports(t, g);
    return t;
}

struct tracked *group_find(struct manager *m, uint64_t id)
{
    return hash_get(&m->term.groups, id) ? group_track(m, id) : NULL;
}

static void destroy(struct tracked *t)
{
    while (!list_empty(&t->changes)) {
        struct change *c = container_of(t->changes.next, struct change, link);
        change_cancel(c);
        c->done(c, -ECANCELED);
    }
    if (t->n_creates || t->n_member_orders)
        rpc_cancel(t->manager->rpc, t);
    timer_cancel(t->manager->reactor, &t->timer);
    table_query_cancel(&t->fetch);
    free(t->table);
    free(t);
}

void group_forget(struct tracked *t)
{
    hash_remove(&t->manager->term.groups, t->id);
    destroy(t);
}

struct tracked *groups_next(const struct manager *m, uint32_t *cursor)
{
    struct tracked *t = NULL;
    while (!t && *cursor < m->term.groups.cap)
        t = m->term.groups.slot[(*cursor)++].value;
    return t;
}

void groups_wake_all(struct manager *m)
{
    struct tracked *t;
    for (uint32_t i = 0; (t = groups_next(m, &i));)
        group_wake(t, 0);
}

void tracked_groups_free(struct manager *m)
{
    struct tracked *t;
    for (uint32_t i = 0; (t = groups_next(m, &i));)
        destroy(t);
    hash_free(&m->term.groups);
    json_decref(m->term.names);
    m->term.names = NULL;
}

bool group_is_busy(const struct tracked *t)
{
    return t->n_jobs || t->n_creates || t->n_member_orders || !list_empty(&t->changes);
}

bool group_is_wanted(const struct tracked *t)
{
    if (t->membership.label.flags & LABEL_CATALOG)
        return t->id == t->manager->term.group;
    return t->membership.n_voters && !t->orphan && t->membership.label.state != LABEL_DELETED &&
           group_record_state(t) != RECORD_DELETED;
}

bool group_is_missing(const struct tracked *t)
{
    return !group_reports(t) && group_record_state(t) == RECORD_LIVE;
}

bool group_is_hidden(const struct tracked *t)
{
    return t->membership.label.flags & LABEL_HIDDEN;
}

bool group_votes_on(const struct tracked *t, const struct uuid *disk)
{
    for (unsigned i = 0; i < t->membership.n_voters; i++)
        if (uuid_same_disk(&t->membership.voter[i], disk))
            return true;
    return false;
}

bool group_lists_disk(const struct tracked *t, const struct uuid *disk)
{
    for (unsigned i = 0; i < t->membership.n_learners; i++)
        if (uuid_same_disk(&t->membership.learner[i], disk))
            return true;
    return group_votes_on(t, disk);
}

const char *group_job_obstacle(const struct tracked *t)
{
    if (!rule_has_majority(t, 0))
        return "a majority of its replicas does not answer";
    if (!t->opened_ns)
        return "no front end holds the volume";
    switch (t->progress.error) {
    case 0:
        return manager_now(t->manager) - t->progress.moved_ns >= JOB_SILENT_NS
                   ? "its reads or writes get no answer"
                   : NULL;
    case ENOSPC:
        return "its disks are full; delete snapshots or volumes, or add a disk";
    case EDQUOT:
        return "its disks lack room; free space, and order the rollback again";
    case ENOTCONN:
        return "no replica answers with the snapshot from which it copies";
    case ENOENT:
        return "the snapshot from which it copies no longer exists";
    default:
        return "no replica can read a block that it needs";
    }
}

const char *group_name(const struct tracked *t)
{
    return t->membership.n_voters ? t->membership.label.name : field_text(group_record(t), "name");
}

/* ---- records and names ---- */

json_t *group_record(const struct tracked *t)
{
    return catalog_get(t->manager->term.catalog, "volume", group_key(t->id).text);
}

enum record_state group_record_state(const struct tracked *t)
{
    return t->record_state;
}

uint64_t group_recorded_origin(const struct tracked *t)
{
    return group_key_parse(field_text(group_record(t), "base"));
}

static void claim_names(const struct tracked *t)
{
    json_t *names = t->manager->term.names;
    if (group_record_state(t) == RECORD_DELETED)
        return;
    for (size_t i = 0; i < ARRAY_LEN(name_fields); i++) {
        const char *name = field_text(group_record(t), name_fields[i]);
        if (*name && !json_object_get(names, name))
            json_object_set_new(names, name, json_integer((json_int_t)t->id));
    }
}

static void release_names(const struct tracked *t)
{
    json_t *names = t->manager->term.names;
    for (size_t i = 0; i < ARRAY_LEN(name_fields); i++) {
        const char *name = field_text(group_record(t), name_fields[i]);
        if (field_number(names, name) == t->id)
            json_object_del(names, name);
    }
}

int group_update_record(struct tracked *t, json_t *changes)
{
    t->surveyed_until_ns = 0;
    release_names(t);
    int err = catalog_update(t->manager->term.catalog, "volume", group_key(t->id).text, changes);
    read_record_state(t);
    claim_names(t);
    return err;
}

int group_write_tombstone(struct tracked *t)
{
    uint64_t origin = t->membership.label.base.group;
    json_t *changes = json_pack("{ss ss sn sn sn}", "state", "deleted", "name", group_name(t),
                                "new_name", "members", "move");
    if (origin && group_record_state(t) != RECORD_DELETED)
        json_object_set_new(changes, "base", json_string(group_key(origin).text));
    int err = group_update_record(t, changes);
    if (err == 0) {
        t->settled_ns = manager_now(t->manager);
        t->orphan = false;
        group_wake(t, 0);
    }
    return err;
}

void group_delete_record(struct tracked *t)
{
    release_names(t);
    catalog_delete(t->manager->term.catalog, "volume", group_key(t->id).text);
    read_record_state(t);
    group_wake(t, 0);
}

struct tracked *name_owner(struct manager *m, const char *name)
{
    uint64_t id = field_number(m->term.names, name);
    return id ? group_track(m, id) : NULL;
}

struct tracked *name_user(struct manager *m, const char *name)
{
    struct tracked *t = name_owner(m, name);
    const struct inventory_group *g = NULL;
    while (!t && (g = inventory_find_name(m->inventory, name, g))) {
        struct tracked *labeled = group_track(m, g->id);
        const struct label *label = &labeled->membership.label;
        if (label->state == LABEL_LIVE && !(label->flags & LABEL_CATALOG) &&
            strcmp(label->name, name) == 0 && group_record_state(labeled) != RECORD_DELETED)
            t = labeled;
    }
    return t;
}

void tracked_groups_load(struct manager *m)
{
    json_t *records = catalog_all(m->term.catalog, "volume"), *record;
    const char *key;
    m->term.names = json_object();
    json_object_foreach(records, key, record) {
        uint64_t id = group_key_parse(key);
        if (id)
            claim_names(group_track(m, id));
    }
    for (uint32_t i = 0; i < m->inventory->n_groups; i++)
        group_track(m, m->inventory->groups[i]->id);
}
