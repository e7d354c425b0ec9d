/* SPDX-License-Identifier: Apache-2.0 */
/* Compares a volume's reports with its record, and finishes the work of any earlier leader.
 *
 * The label is the truth, and the record follows it. reconcile_volume() runs when the volume or a
 * disk has changed. It sets the volume's timer only while work remains, so a healthy volume costs
 * nothing. A change of a further group runs only reconcile_further(), which does not visit the
 * other groups. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "manager/control/rules.h"
#include "base/proto/client_list.h"
#include "base/util/units.h"

/* A front end keeps a volume open for 10 s after a command. */
#define KEEP_OPEN_NS (4 * NS_PER_S)

static void check_again(struct managed_volume *v)
{
    managed_wake(v, manager_backoff_ns(v->manager, v->first.settled_ns));
}

/* Checks again until every disk that answers has listed its members since the last change. */
static void await_listings(struct managed_group *g)
{
    const struct inventory_nodes *disks = &g->manager->inventory->disks;
    for (uint32_t i = 0; i < disks->n; i++) {
        const struct inventory_node *disk = disks->at[i];
        if (disk->up && !inventory_is_removed(disk) &&
            (inventory_listed_ns(disk) <= g->settled_ns || rule_disk_may_hide_members(disk))) {
            group_wake(g, g->manager->timing.poll_ns);
            return;
        }
    }
}

static void update_record(struct managed_volume *v, const struct volume_record *record)
{
    struct manager *m = v->manager;
    if (managed_update_record(v, record) == 0)
        return;

    if (error_filter_admits(&m->errors, manager_now(m), "catalog full"))
        log_warning("the catalog has no room for volume %s; delete unused volumes",
                    managed_name(v));
    managed_wake(v, m->timing.command_ns);
}

/* The record then owns only this name, or none if it is "". */
static void record_name(struct managed_volume *v, const char *name)
{
    struct volume_record record = v->record;
    record.name = name;
    record.new_name = "";
    update_record(v, &record);
}

/* ---- forgetting ---- */

static void cancel_commands(struct managed_group *g)
{
    while (!list_empty(&g->changes)) {
        struct change *c = container_of(g->changes.next, struct change, link);
        change_cancel(c);
        c->done(c, -ECANCELED);
    }

    evidence_forget(g);
    given_up_forget(g);
    if (g->n_creates || g->n_member_commands)
        rpc_cancel(g->manager->rpc, g);
    g->manager->term.n_member_commands -= g->n_member_commands;
    g->n_member_commands = 0;
}

static void forget_further(struct managed_group *further)
{
    assert(further != &further->volume->first);
    struct managed_group **p = &further->volume->first.next;
    cancel_commands(further);

    while (*p != further)
        p = &(*p)->next;
    *p = further->next;

    hash_remove(&further->manager->term.further_groups, further->id);
    timer_cancel(further->manager->reactor, &further->timer);
    free(further);
}

static void free_volume(struct managed_volume *v)
{
    assert(v->n_operations == 0);
    cancel_commands(&v->first);
    while (v->first.next)
        forget_further(v->first.next);

    timer_cancel(v->manager->reactor, &v->first.timer);
    snapshots_query_cancel(&v->fetch);
    free(v->snapshots);
    free(v->snapshot_space);
    free(v->undo.ages);
    free(v);
}

void reconcile_forget_all(struct manager *m)
{
    assert(!m->term.leading);
    struct managed_volume *v;

    for (uint32_t i = 0; (v = managed_next(m, &i));)
        free_volume(v);
    assert(m->term.further_groups.n == 0 && m->term.n_member_commands == 0);

    hash_free(&m->term.volumes);
    hash_free(&m->term.further_groups);
    json_decref(m->term.names);
    m->term.names = NULL;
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
    struct managed_volume *owner = managed_name_owner(v->manager, name);
    if (!owner || owner == v)
        return true;

    const struct label *other = managed_label(owner);
    bool waited = manager_now(v->manager) - v->first.settled_ns > v->manager->timing.command_ns;
    if (!group_is_busy(&owner->first) && rule_volume_has_vanished(owner))
        /* The other volume no longer exists. */
        managed_delete_record(owner);
    else if (!group_is_busy(&owner->first) && rule_has_majority(&owner->first, 0) &&
             strcmp(other->name, name) != 0)
        /* The other volume was renamed, and its record has not followed. */
        record_name(owner, other->name);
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

static bool votes_on(const struct managed_volume *v, const struct uuid *disk)
{
    for_each_group(g, v)
        if (g->index != LAYOUT_NO_INDEX && group_votes_on(g, disk))
            return true;
    return false;
}

/* M13: a live volume that the catalog lacks is adopted. */
static void follow_live_label(struct managed_volume *v, const struct inventory_group *reports)
{
    const char *name = managed_label(v)->name;
    if (!settle_name(v))
        return;

    if (!v->record.exists) {
        MARK("manager: a volume is adopted");
        log_info("volume %s is not in the catalog; adopting it", name);
    }

    if (v->record.state != RECORD_LIVE || managed_name_owner(v->manager, name) != v ||
        strcmp(v->record.name, name) != 0) {
        struct volume_record record = v->record;
        record.name = name;
        record.state = RECORD_LIVE;
        record.members = NULL;
        update_record(v, &record);
    }

    /* A rename reserves its new name. Release it if no change of the label is under way. */
    if (*v->record.new_name && !is_changing(reports))
        record_name(v, v->record.name);

    struct requested_move move = v->record.move;

    /* A requested move ends when the volume has left the disk, or when its target was removed. */
    const struct inventory_node *target = inventory_find_node(v->manager->inventory, &move.to);
    if (move.exists && (!votes_on(v, &move.from) || (target && inventory_is_removed(target)))) {
        struct volume_record record = v->record;
        record.move.exists = false;
        update_record(v, &record);
    }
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
        if (*v->record.name)
            record_name(v, "");
        await_listings(&v->first);
    }
}

/* Makes the volume's record agree with its label, which finishes an interrupted creation, rename or
 * deletion. `reports` is NULL if no disk reports the lead group. */
static void reconcile_record(struct managed_volume *v, const struct inventory_group *reports)
{
    enum record_state record = v->record.state;
    uint8_t state = managed_label(v)->state;
    bool majority = rule_has_majority(&v->first, 0);
    bool unfinished = record == RECORD_CREATING && (state == LABEL_CREATING || !reports);

    /* M13: without a majority and a live record, only an operator may remove the volume. */
    v->orphan = managed_is_reported(v) && (record == RECORD_NONE || unfinished) && !majority &&
                state != LABEL_DELETED;

    if (record == RECORD_DELETED) {
        /* M14: the tombstone stays until every disk has reported that it has no member. */
        bool is_gone = rule_volume_has_vanished(v) && !managed_recorded_origin(v);
        if (is_gone && !v->manager->needs_tombstone(v))
            managed_delete_record(v);
        else if (is_gone ||
                 !catalog_is_durable(v->manager->term.catalog, VOLUME_KIND, group_key(v->id).text))
            check_again(v);
        else
            await_listings(&v->first);
    } else if (state == LABEL_DELETED) {
        /* M9: the members are dropped only after the tombstone is durable. */
        if (managed_write_tombstone(v) < 0)
            check_again(v);
    } else if (reports && state == LABEL_LIVE) {
        if (majority || record == RECORD_CREATING)
            follow_live_label(v, reports);
    } else if (majority) {
        /* The label says "creating", but no request of this leader works on the volume. */
        delete_unfinished(v);
    } else if (record == RECORD_CREATING &&
               (rule_creation_has_failed(&v->first) || rule_creation_has_no_data(&v->first))) {
        give_up_creation(v);
    } else {
        await_listings(&v->first);
    }
}

/* ---- unlisted further groups ---- */

/* W16: the former size is lost, so the volume gets the largest size that it can have had. */
static void list_lost_spans(struct managed_volume *v, const struct label *further)
{
    struct membership wanted = v->first.membership;
    MARK("manager: a recovered lead group lists its lost spans again");
    memcpy(wanted.label.span, further->span, sizeof further->span);
    wanted.size_blocks = layout_of(v->id, further).n_blocks;
    if (error_filter_admits(&v->manager->errors, manager_now(v->manager), managed_name(v)))
        log_warning("volume %s has lost a change of its size in a recovery; enlarging it to %s, so "
                    "that all its data can be read",
                    managed_name(v), units_size((uint64_t)wanted.size_blocks * BLOCK_SIZE).s);
    change_in_background(&v->first, &wanted);
}

/* Deals with the further groups that the lead group does not list. Those that a recovery has lost
 * are listed again (W16). */
static void settle_spans(struct managed_volume *v)
{
    const struct managed_group *g = rule_find_lost_spans(v);
    if (g) {
        list_lost_spans(v, &g->membership.label);
        return;
    }

    for (g = v->first.next; g; g = g->next) {
        if (g->index == LAYOUT_NO_INDEX && group_reports(g) && rule_may_become_listed(g) &&
            g->membership.label.generation == managed_label(v)->recoveries) {
            /* W14: a new version of the table makes a delayed command fail, so the group can be
             * dropped. */
            MARK("manager: an unfinished growth is made to fail");
            change_raise_version(v);
            return;
        }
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
    group_wake(g, manager_backoff_ns(m, g->settled_ns));
}

/* Drops or quarantines the members for which rule_member_verdict() permits it. */
static void remove_members(struct managed_group *g, const struct inventory_group *reports)
{
    struct manager *m = g->manager;
    if (g->n_member_commands > 0)
        return;

    for (const struct inventory_member *member = reports->members; member; member = member->next) {
        unsigned verb = rule_member_obeys(member) ? rule_member_verdict(g, member) : 0;

        /* A report from before the last command may not show its result. */
        bool current = member->shard->listed_ns >= g->ordered_ns;
        if (verb && current && m->term.n_member_commands < MEMBER_COMMANDS_MAX)
            member_command(g, member, verb);
        else if (verb)
            group_wake(g, 1 + manager_random(m) % m->timing.poll_ns);
    }
}

/* Returns true if the group must be opened. Members learn that they are behind only from a holder's
 * beats. Likewise, a witness learns only from a holder that it may free its blocks (T11). */
static bool needs_holder(const struct managed_group *g, const struct inventory_group *reports)
{
    uint64_t commit = 0, last = UINT64_MAX;
    for (const struct inventory_member *m = reports->members; m; m = m->next) {
        const struct member_row *row = &m->row;
        if (!inventory_member_works(m) || !membership_lists(&g->membership, &row->identity))
            continue;

        bool is_settled =
            (row->flags & (MEMBER_COMPLETE | MEMBER_BEHIND | MEMBER_CHANGING)) == MEMBER_COMPLETE;
        bool has_old_membership = row->membership.slot < g->membership.slot;
        /* Undecided entries fill the disk's log, and only a holder can decide them. */
        bool blocks_log =
            (m->shard->summary.flags & SHARD_LOG_ABANDONED) && row->last > row->commit;
        if (!is_settled || has_old_membership || blocks_log)
            return true;

        if ((row->flags & MEMBER_AWAITS_STABLE) && g->unleased_ns &&
            rule_count_copies(g) == membership_count_copies(&g->membership)) {
            MARK("manager: a witness of a closed group keeps blocks");
            return true;
        }

        commit = max_u64(commit, row->commit);
        last = min_u64(last, row->last);
    }

    /* The positions of an open volume differ, because the disks report at different times. */
    return g->membership.n_learners || rule_awaits_fence(g) ||
           (g->unleased_ns && (last < commit || !rule_is_durable(g)));
}

/* ---- the holder of the volume ---- */

static void keep_open(struct managed_group *g)
{
    struct manager *m = g->manager;
    group_wake(g, m->timing.poll_ns);

    if (group_is_busy(g) || (g->opened_ns && manager_now(m) - g->opened_ns < KEEP_OPEN_NS))
        return;
    if (g->unleased_ns && m->term.n_opens++ >= BACKGROUND_OPENS_PER_POLL)
        return;

    MARK_IF(g->unleased_ns, "manager: a closed volume is opened");
    change_in_background(g, NULL);
}

/* A removed host can never detach its volumes itself. */
static void release_from_removed_host(struct managed_volume *v)
{
    for (struct host_token t = {0}; label_next_attachment(managed_label(v), &t);) {
        if (!book_host_is_removed(v->manager->book, t.host) || group_is_busy(&v->first))
            continue;
        struct membership wanted = v->first.membership;
        label_remove_attachment(&wanted.label, t.host, manager_draw_token(v->manager));
        change_in_background(&v->first, &wanted);
    }
}

static void watch_lease(struct managed_group *g, const struct inventory_group *reports)
{
    bool leased = true;
    if (rule_has_majority(g, 0))
        inventory_holder(reports, &leased);

    if (leased)
        g->unleased_ns = 0;
    else if (!g->unleased_ns)
        g->unleased_ns = manager_now(g->manager);
}

/* Returns true if the leader may send commands for the group now. If it returns false, the group is
 * woken when that may have changed. */
static bool may_act(struct managed_group *g)
{
    struct manager *m = g->manager;
    uint64_t now = manager_now(m);
    if (group_is_busy(g) || !rule_knows_format(g))
        return false;

    if (!manager_leads(m) || now < g->retry_ns) {
        group_wake(g, now < g->retry_ns ? g->retry_ns - now : m->timing.poll_ns);
        return false;
    }

    if (g->retry_ns)
        moves_wake(m);
    g->retry_ns = 0;
    return true;
}

static bool can_be_held(const struct managed_group *g)
{
    return group_is_wanted(g) && managed_label(g->volume)->state == LABEL_LIVE &&
           rule_has_majority(g, 0);
}

static void reconcile_further(struct managed_group *g)
{
    const struct inventory_group *reports = group_reports(g);
    g->described_until_ns = 0;
    watch_lease(g, reports);
    given_up_collect(g);
    evidence_collect(g);

    if (!may_act(g))
        return;

    if (!reports) {
        if (g->index == LAYOUT_NO_INDEX)
            forget_further(g);
        return;
    }

    remove_members(g, reports);
    founders_create(g);

    if (g->index == LAYOUT_NO_INDEX || !group_reports(&g->volume->first)) {
        /* The group may have to be dropped, which needs new listings from all disks (W14). */
        await_listings(g);
        await_listings(&g->volume->first);
    } else if (can_be_held(g) && can_be_held(&g->volume->first)) {
        watch_learners(g);
        if (needs_holder(g, reports))
            keep_open(g);
    }
}

static void reconcile_volume(struct managed_volume *v)
{
    struct manager *m = v->manager;
    const struct inventory_group *reports = group_reports(&v->first);
    const struct label *label = managed_label(v);

    watch_lease(&v->first, reports);
    given_up_collect(&v->first);
    evidence_collect(&v->first);
    trash_notice(v);

    for (struct managed_group *g = v->first.next; g; g = g->next)
        group_wake(g, 0);

    if (!may_act(&v->first))
        return;

    /* Neither a disk nor the catalog has the volume any more. */
    if (!managed_is_reported(v) && !v->record.exists) {
        hash_remove(&m->term.volumes, v->id);
        free_volume(v);
        return;
    }

    if (!(label->flags & LABEL_CATALOG))
        reconcile_record(v, reports);
    clones_reconcile(v);

    if (!reports)
        return;

    remove_members(&v->first, reports);
    founders_create(&v->first);
    if (!can_be_held(&v->first))
        return;

    watch_learners(&v->first);
    change_end_doubt(&v->first);
    release_from_removed_host(v);
    if (!group_is_busy(&v->first))
        settle_spans(v);

    if (label->unsettled_from && !managed_knows_snapshots(v)) /* The status names pending ones. */
        managed_fetch_snapshots(v);

    /* Only a holder continues a rewrite, a pending snapshot, or the trim after a shrink. */
    bool has_unfinished_work =
        label->rewrite || label->unsettled_from || label_untrimmed_end(label);
    if (v->id != m->term.group && (has_unfinished_work || needs_holder(&v->first, reports)))
        keep_open(&v->first);
}

void reconcile_group(struct managed_group *g)
{
    assert(g->manager->term.leading);
    group_follow_reports(g);
    if (g == &g->volume->first)
        reconcile_volume(g->volume);
    else
        reconcile_further(g);
}
