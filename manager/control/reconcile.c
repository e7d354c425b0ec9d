/* SPDX-License-Identifier: Apache-2.0 */
/* Compares a group's reports with its record, and finishes the work of any earlier leader.
 *
 * The label is the truth, and the record follows it. reconcile() runs when the group or a disk has
 * changed. It sets the group's timer only while work remains, so a healthy group costs nothing. */
#include <inttypes.h>
#include <stdio.h>

#include "manager/control/rules.h"

/* A front end keeps a volume open for 10 s after an order. */
#define KEEP_OPEN_NS (4 * NS_PER_S)

static void check_again(struct tracked *t)
{
    group_wake(t, manager_backoff_ns(t->manager, t->settled_ns));
}

/* Checks again until every disk that answers has listed its members since the last change. */
static void await_listings(struct tracked *t)
{
    const struct inventory_nodes *disks = &t->manager->inventory->disks;
    for (uint32_t i = 0; i < disks->n; i++) {
        const struct inventory_node *disk = disks->at[i];
        if (disk->up && !inventory_is_removed(disk) && inventory_listed_ns(disk) <= t->settled_ns) {
            group_wake(t, t->manager->timing.poll_ns);
            return;
        }
    }
}

static void update_record(struct tracked *t, json_t *changes)
{
    struct manager *m = t->manager;
    if (group_update_record(t, changes) == 0)
        return;
    if (error_filter_admits(&m->errors, manager_now(m), "catalog full"))
        log_warning("the catalog has no room for volume %s; delete unused volumes", group_name(t));
    group_wake(t, m->timing.order_ns);
}

/* ---- names ---- */

static void rename_duplicate(struct tracked *t)
{
    struct membership wanted = t->membership;
    char name[NAME_MAX_BYTES];
    snprintf(name, sizeof name, "%.40s-%" PRIu64, wanted.label.name, t->id);
    MARK("manager: two volumes have one name");
    log_warning("two volumes are named %s; renaming one to %s", wanted.label.name, name);
    TEXT_SET(wanted.label.name, name);
    change_in_background(t, &wanted);
}

/* Returns true if the name in the label is free for this group. Otherwise it works towards that. A
 * stale catalog may give the name to a volume that has since been renamed or deleted. */
static bool settle_name(struct tracked *t)
{
    const char *name = t->membership.label.name;
    struct tracked *owner = name_owner(t->manager, name);
    if (!owner || owner == t)
        return true;
    const struct label *other = &owner->membership.label;
    bool waited = manager_now(t->manager) - t->settled_ns > t->manager->timing.order_ns;
    if (!group_is_busy(owner) && rule_group_has_vanished(owner))
        group_delete_record(owner);
    else if (!group_is_busy(owner) && rule_has_majority(owner, 0) && strcmp(other->name, name) != 0)
        update_record(owner, json_pack("{ss sn}", "name", other->name, "new_name"));
    else if (waited || (other->state == LABEL_LIVE && strcmp(other->name, name) == 0))
        rename_duplicate(t);
    check_again(t);
    return false;
}

/* ---- records ---- */

static bool is_changing(const struct inventory_group *g)
{
    for (const struct inventory_member *m = g->members; m; m = m->next)
        if (inventory_member_works(m) && (m->row.flags & MEMBER_CHANGING))
            return true;
    return false;
}

/* M13: a live volume that the catalog lacks is adopted. */
static void follow_live_label(struct tracked *t, const struct inventory_group *g)
{
    const char *name = t->membership.label.name;
    if (!settle_name(t))
        return;
    if (!group_record(t)) {
        MARK("manager: a volume is adopted");
        log_info("volume %s is not in the catalog; adopting it", name);
    }
    if (group_record_state(t) != RECORD_LIVE || name_owner(t->manager, name) != t ||
        strcmp(field_text(group_record(t), "name"), name) != 0)
        update_record(t, json_pack("{ss ss sn}", "name", name, "state", "live", "members"));
    if (json_object_get(group_record(t), "new_name") && !is_changing(g))
        update_record(t, json_pack("{sn}", "new_name"));

    json_t *move = json_object_get(group_record(t), "move");
    struct uuid from = identity_from_json(json_object_get(move, "from"));
    struct uuid to = identity_from_json(json_object_get(move, "to"));
    const struct inventory_node *target = inventory_find_node(t->manager->inventory, &to);
    if (move && (!group_votes_on(t, &from) || (target && inventory_is_removed(target))))
        update_record(t, json_pack("{sn}", "move"));
}

/* M12: the compare-and-swap fails if the volume has become live after all. */
static void delete_unfinished(struct tracked *t)
{
    struct membership wanted = t->membership;
    MARK("manager: an unfinished volume is deleted");
    wanted.label.state = LABEL_DELETED;
    change_in_background(t, &wanted);
}

/* A clone's record may be the only explanation of a pin, so it first loses only its name. A disk
 * that is away may have a later label, so the tombstone waits until no disk can have a member. */
static void give_up_creation(struct tracked *t)
{
    if (!group_recorded_origin(t)) {
        MARK("manager: the record of a failed creation is removed");
        group_delete_record(t);
    } else if (rule_group_has_vanished(t)) {
        MARK("manager: a clone that was never finished gets a tombstone");
        if (group_write_tombstone(t) < 0)
            check_again(t);
    } else {
        if (json_object_get(group_record(t), "name"))
            update_record(t, json_pack("{sn}", "name"));
        await_listings(t);
    }
}

static void reconcile_record(struct tracked *t, const struct inventory_group *g)
{
    enum record_state record = group_record_state(t);
    uint8_t state = t->membership.label.state;
    bool majority = rule_has_majority(t, 0);
    bool unfinished = record == RECORD_CREATING && state == LABEL_CREATING;
    t->orphan = g && (record == RECORD_NONE || unfinished) && !majority && state != LABEL_DELETED;

    if (record == RECORD_DELETED) {
        if (rule_group_has_vanished(t) && !group_recorded_origin(t))
            group_delete_record(t);
        else if (!catalog_is_durable(t->manager->term.catalog, "volume", group_key(t->id).text))
            check_again(t);
        else
            await_listings(t);
    } else if (state == LABEL_DELETED) {
        if (group_write_tombstone(t) < 0)
            check_again(t);
    } else if (g && state == LABEL_LIVE) {
        if (majority || record == RECORD_CREATING)
            follow_live_label(t, g);
    } else if (majority) {
        delete_unfinished(t);
    } else if (record == RECORD_CREATING &&
               (rule_creation_has_failed(t) || rule_creation_has_no_data(t))) {
        give_up_creation(t);
    } else {
        await_listings(t);
    }
}

/* ---- members ---- */

static void remove_members(struct tracked *t, const struct inventory_group *g)
{
    struct manager *m = t->manager;
    for (const struct inventory_member *member = g->members; member; member = member->next) {
        unsigned verb = member->shard->up ? rule_member_verdict(t, member) : 0;
        bool current = member->shard->listed_ns >= t->ordered_ns;
        if (verb && current && m->term.n_member_orders < MEMBER_ORDERS_MAX)
            member_order(t, member, verb);
        else if (verb)
            group_wake(t, 1 + manager_random(m) % m->timing.poll_ns);
    }
}

/* Members learn that they are behind only from a holder's beats. */
static bool needs_holder(const struct tracked *t, const struct inventory_group *g)
{
    uint64_t commit = 0, last = UINT64_MAX;
    for (const struct inventory_member *m = g->members; m; m = m->next) {
        const struct member_row *row = &m->row;
        if (!inventory_member_works(m) || !membership_lists(&t->membership, &row->identity))
            continue;
        if ((row->flags & (MEMBER_COMPLETE | MEMBER_BEHIND | MEMBER_CHANGING)) != MEMBER_COMPLETE ||
            row->membership.slot < t->membership.slot ||
            ((m->shard->summary.flags & SHARD_LOG_ABANDONED) && row->last > row->commit))
            return true;
        commit = max_u64(commit, row->commit);
        last = min_u64(last, row->last);
    }
    /* The positions of an open volume differ, because the disks report at different times. */
    return t->membership.n_learners || (t->unleased_ns && (last < commit || !rule_is_durable(t)));
}

static void keep_open(struct tracked *t)
{
    struct manager *m = t->manager;
    group_wake(t, m->timing.poll_ns);
    if (group_is_busy(t) || (t->opened_ns && manager_now(m) - t->opened_ns < KEEP_OPEN_NS))
        return;
    if (t->unleased_ns && m->term.n_opens++ >= BACKGROUND_OPENS_PER_POLL)
        return;
    MARK_IF(t->unleased_ns, "manager: a closed volume is opened");
    change_in_background(t, NULL);
}

static void watch_lease(struct tracked *t, const struct inventory_group *g)
{
    bool leased = true;
    if (rule_has_majority(t, 0))
        inventory_holder(g, &leased);
    if (leased)
        t->unleased_ns = 0;
    else if (!t->unleased_ns)
        t->unleased_ns = manager_now(t->manager);
}

/* A small volume is copied in much less time than the collector's interval. */
static void watch_learners(struct tracked *t)
{
    struct manager *m = t->manager;
    if (t->membership.n_learners == 0 || manager_backoff_ns(m, t->settled_ns) == m->timing.poll_ns)
        return;
    for (unsigned i = 0; i < t->membership.n_learners; i++)
        collector_poll(m->collector, &t->membership.learner[i]);
    check_again(t);
}

void reconcile(struct tracked *t)
{
    struct manager *m = t->manager;
    const struct inventory_group *g = group_reports(t);
    const struct label *label = &t->membership.label;
    uint64_t now = manager_now(m);
    watch_lease(t, g);
    if (group_is_busy(t) || label->level > LEVEL_MAX || group_record_state(t) == RECORD_UNKNOWN)
        return;
    if (!manager_leads(m) || now < t->retry_ns) {
        group_wake(t, now < t->retry_ns ? t->retry_ns - now : m->timing.poll_ns);
        return;
    }
    if (t->retry_ns)
        moves_wake(m);
    t->retry_ns = 0;
    if (!g && !group_record(t)) {
        group_forget(t);
        return;
    }
    if (!(label->flags & LABEL_CATALOG))
        reconcile_record(t, g);
    clones_reconcile(t);
    if (!g)
        return;
    remove_members(t, g);
    if (!group_is_wanted(t) || label->state != LABEL_LIVE || !rule_has_majority(t, 0))
        return;
    watch_learners(t);
    if (t->id != m->term.group && (label->job || needs_holder(t, g)))
        keep_open(t);
}
