/* SPDX-License-Identifier: Apache-2.0 */
/* Compares a volume's reports with its record, and finishes the work of any earlier leader.
 *
 * The label is the truth, and the record follows it. reconcile() runs when the volume or a disk has
 * changed. It sets the volume's timer only while work remains, so a healthy volume costs nothing.
 */
#include <inttypes.h>
#include <stdio.h>

#include "manager/control/rules.h"

/* A front end keeps a volume open for 10 s after a command. */
#define KEEP_OPEN_NS (4 * NS_PER_S)

static void check_again(struct managed_volume *v)
{
    managed_wake(v, manager_backoff_ns(v->manager, v->first.settled_ns));
}

/* Checks again until every disk that answers has listed its members since the last change. */
static void await_listings(struct managed_volume *v)
{
    const struct inventory_nodes *disks = &v->manager->inventory->disks;
    for (uint32_t i = 0; i < disks->n; i++) {
        const struct inventory_node *disk = disks->at[i];
        if (disk->up && !inventory_is_removed(disk) &&
            inventory_listed_ns(disk) <= v->first.settled_ns) {
            managed_wake(v, v->manager->timing.poll_ns);
            return;
        }
    }
}

static void update_record(struct managed_volume *v, json_t *changes)
{
    struct manager *m = v->manager;
    if (managed_update_record(v, changes) == 0)
        return;
    if (error_filter_admits(&m->errors, manager_now(m), "catalog full"))
        log_warning("the catalog has no room for volume %s; delete unused volumes",
                    managed_name(v));
    managed_wake(v, m->timing.command_ns);
}

/* ---- names ---- */

static void rename_duplicate(struct managed_volume *v)
{
    struct membership wanted = v->first.membership;
    char name[NAME_MAX_BYTES];
    snprintf(name, sizeof name, "%.40s-%" PRIu64, wanted.label.name, v->id);
    MARK("manager: two volumes have one name");
    log_warning("two volumes are named %s; renaming one to %s", wanted.label.name, name);
    TEXT_SET(wanted.label.name, name);
    change_in_background(&v->first, &wanted);
}

/* Returns true if the name in the label is free for this volume. Otherwise it works towards that. A
 * stale catalog may give the name to a volume that has since been renamed or deleted. */
static bool settle_name(struct managed_volume *v)
{
    const char *name = managed_label(v)->name;
    struct managed_volume *owner = name_owner(v->manager, name);
    if (!owner || owner == v)
        return true;
    const struct label *other = managed_label(owner);
    bool waited = manager_now(v->manager) - v->first.settled_ns > v->manager->timing.command_ns;
    if (!group_is_busy(&owner->first) && rule_volume_has_vanished(owner))
        managed_delete_record(owner);
    else if (!group_is_busy(&owner->first) && rule_has_majority(&owner->first, 0) &&
             strcmp(other->name, name) != 0)
        update_record(owner, json_pack("{ss sn}", "name", other->name, "new_name"));
    else if (waited || (other->state == LABEL_LIVE && strcmp(other->name, name) == 0))
        rename_duplicate(v);
    check_again(v);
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
static void follow_live_label(struct managed_volume *v, const struct inventory_group *reports)
{
    const char *name = managed_label(v)->name;
    if (!settle_name(v))
        return;
    if (!managed_record(v)) {
        MARK("manager: a volume is adopted");
        log_info("volume %s is not in the catalog; adopting it", name);
    }
    if (v->record_state != RECORD_LIVE || name_owner(v->manager, name) != v ||
        strcmp(field_text(managed_record(v), "name"), name) != 0)
        update_record(v, json_pack("{ss ss sn}", "name", name, "state", "live", "members"));
    if (json_object_get(managed_record(v), "new_name") && !is_changing(reports))
        update_record(v, json_pack("{sn}", "new_name"));

    struct requested_move move = group_move(&v->first);
    const struct inventory_node *target = inventory_find_node(v->manager->inventory, &move.to);
    if (move.exists &&
        (!group_votes_on(&v->first, &move.from) || (target && inventory_is_removed(target))))
        update_record(v, json_pack("{sn}", "move"));
}

/* M12: the compare-and-swap fails if the volume has become live after all. */
static void delete_unfinished(struct managed_volume *v)
{
    struct membership wanted = v->first.membership;
    MARK("manager: an unfinished volume is deleted");
    wanted.label.state = LABEL_DELETED;
    change_in_background(&v->first, &wanted);
}

/* A clone's record may be the only explanation of a pin, so it first loses only its name. A disk
 * that is away may have a later label, so the tombstone waits until no disk can have a member. */
static void give_up_creation(struct managed_volume *v)
{
    if (!managed_recorded_origin(v)) {
        MARK("manager: the record of a failed creation is removed");
        managed_delete_record(v);
    } else if (rule_volume_has_vanished(v)) {
        MARK("manager: a clone that was never finished gets a tombstone");
        if (managed_write_tombstone(v) < 0)
            check_again(v);
    } else {
        if (json_object_get(managed_record(v), "name"))
            update_record(v, json_pack("{sn}", "name"));
        await_listings(v);
    }
}

static void reconcile_record(struct managed_volume *v, const struct inventory_group *reports)
{
    enum record_state record = v->record_state;
    uint8_t state = managed_label(v)->state;
    bool majority = rule_has_majority(&v->first, 0);
    bool unfinished = record == RECORD_CREATING && state == LABEL_CREATING;
    v->orphan =
        reports && (record == RECORD_NONE || unfinished) && !majority && state != LABEL_DELETED;

    if (record == RECORD_DELETED) {
        if (rule_volume_has_vanished(v) && !managed_recorded_origin(v))
            managed_delete_record(v);
        else if (!catalog_is_durable(v->manager->term.catalog, "volume", group_key(v->id).text))
            check_again(v);
        else
            await_listings(v);
    } else if (state == LABEL_DELETED) {
        if (managed_write_tombstone(v) < 0)
            check_again(v);
    } else if (reports && state == LABEL_LIVE) {
        if (majority || record == RECORD_CREATING)
            follow_live_label(v, reports);
    } else if (majority) {
        delete_unfinished(v);
    } else if (record == RECORD_CREATING &&
               (rule_creation_has_failed(&v->first) || rule_creation_has_no_data(&v->first))) {
        give_up_creation(v);
    } else {
        await_listings(v);
    }
}

/* ---- the members of a group ---- */

/* A small volume is copied in much less time than the collector's interval. */
static void watch_learners(struct managed_group *g)
{
    struct manager *m = g->manager;
    if (g->membership.n_learners == 0 || manager_backoff_ns(m, g->settled_ns) == m->timing.poll_ns)
        return;
    for (unsigned i = 0; i < g->membership.n_learners; i++)
        collector_poll(m->collector, &g->membership.learner[i]);
    check_again(g->volume);
}

static void remove_members(struct managed_group *g, const struct inventory_group *reports)
{
    struct manager *m = g->manager;
    if (g->n_member_commands > 0)
        return;
    for (const struct inventory_member *member = reports->members; member; member = member->next) {
        bool obeys = member->shard->up && !inventory_disk_hangs(member->disk);
        unsigned verb = obeys ? rule_member_verdict(g, member) : 0;
        bool current = member->shard->listed_ns >= g->ordered_ns;
        if (verb && current && m->term.n_member_commands < MEMBER_COMMANDS_MAX)
            member_command(g, member, verb);
        else if (verb)
            managed_wake(g->volume, 1 + manager_random(m) % m->timing.poll_ns);
    }
}

/* Members learn that they are behind only from a holder's beats. */
static bool needs_holder(const struct managed_group *g, const struct inventory_group *reports)
{
    uint64_t commit = 0, last = UINT64_MAX;
    for (const struct inventory_member *m = reports->members; m; m = m->next) {
        const struct member_row *row = &m->row;
        if (!inventory_member_works(m) || !membership_lists(&g->membership, &row->identity))
            continue;
        if ((row->flags & (MEMBER_COMPLETE | MEMBER_BEHIND | MEMBER_CHANGING)) != MEMBER_COMPLETE ||
            row->membership.slot < g->membership.slot ||
            ((m->shard->summary.flags & SHARD_LOG_ABANDONED) && row->last > row->commit))
            return true;
        commit = max_u64(commit, row->commit);
        last = min_u64(last, row->last);
    }
    /* The positions of an open volume differ, because the disks report at different times. */
    return g->membership.n_learners ||
           (g->volume->holder.unleased_ns && (last < commit || !rule_is_durable(g)));
}

/* ---- the holder of the volume ---- */

static void keep_open(struct managed_volume *v)
{
    struct manager *m = v->manager;
    managed_wake(v, m->timing.poll_ns);
    if (group_is_busy(&v->first) ||
        (v->holder.opened_ns && manager_now(m) - v->holder.opened_ns < KEEP_OPEN_NS))
        return;
    if (v->holder.unleased_ns && m->term.n_opens++ >= BACKGROUND_OPENS_PER_POLL)
        return;
    MARK_IF(v->holder.unleased_ns, "manager: a closed volume is opened");
    change_in_background(&v->first, NULL);
}

/* A removed host can never detach its volumes itself. */
static void release_from_removed_host(struct managed_volume *v)
{
    const char *host = managed_label(v)->attached_to;
    if (!*host || !book_host_is_removed(v->manager->book, host) || group_is_busy(&v->first))
        return;
    struct membership wanted = v->first.membership;
    TEXT_SET(wanted.label.attached_to, "");
    wanted.label.flags &= ~LABEL_ADMITS_ATTACHED;
    wanted.label.token = draw_token(v->manager);
    change_in_background(&v->first, &wanted);
}

static void watch_lease(struct managed_volume *v, const struct inventory_group *reports)
{
    bool leased = true;
    if (rule_has_majority(&v->first, 0))
        inventory_holder(reports, &leased);
    if (leased)
        v->holder.unleased_ns = 0;
    else if (!v->holder.unleased_ns)
        v->holder.unleased_ns = manager_now(v->manager);
}

void reconcile(struct managed_volume *v)
{
    struct manager *m = v->manager;
    const struct inventory_group *reports = group_reports(&v->first);
    const struct label *label = managed_label(v);
    uint64_t now = manager_now(m);
    watch_lease(v, reports);
    trash_notice(v);
    if (group_is_busy(&v->first) || label->level > LEVEL_MAX || v->record_state == RECORD_UNKNOWN)
        return;
    if (!manager_leads(m) || now < v->first.retry_ns) {
        managed_wake(v, now < v->first.retry_ns ? v->first.retry_ns - now : m->timing.poll_ns);
        return;
    }
    if (v->first.retry_ns)
        moves_wake(m);
    v->first.retry_ns = 0;
    if (!reports && !managed_record(v)) {
        managed_forget(v);
        return;
    }
    if (!(label->flags & LABEL_CATALOG))
        reconcile_record(v, reports);
    clones_reconcile(v);
    if (!reports)
        return;
    remove_members(&v->first, reports);
    if (!managed_is_wanted(v) || label->state != LABEL_LIVE || !rule_has_majority(&v->first, 0))
        return;
    watch_learners(&v->first);
    release_from_removed_host(v);
    if (v->id != m->term.group && (label->job || needs_holder(&v->first, reports)))
        keep_open(v);
}
