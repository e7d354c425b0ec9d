/* SPDX-License-Identifier: Apache-2.0 */
/* Each order that destroys data rests on a fact that stays true. The order is therefore safe even
 * if it arrives late, or comes from a manager that no longer leads. */
#include "manager/control/rules.h"

static const struct inventory_member *find_member(const struct tracked *t, const struct uuid *id)
{
    const struct inventory_group *g = group_reports(t);
    return g ? inventory_find_member(g, id) : NULL;
}

static unsigned count_voters(const struct tracked *t, uint32_t flags, const struct uuid *except)
{
    unsigned n = 0;
    for (unsigned i = 0; i < t->membership.n_voters; i++) {
        const struct inventory_member *voter = find_member(t, &t->membership.voter[i]);
        n += inventory_member_works(voter) && (voter->row.flags & flags) == flags &&
             !(except && uuid_equal(except, &voter->row.identity));
    }
    return n;
}

bool rule_has_majority(const struct tracked *t, uint32_t flags)
{
    return membership_has_quorum(&t->membership, count_voters(t, flags, NULL));
}

bool rule_is_durable(const struct tracked *t)
{
    const struct inventory_group *g = group_reports(t);
    return t->confirmed ||
           (g && !membership_is_later(&t->membership, &g->membership) && inventory_is_durable(g));
}

static bool disk_has_reported(const struct tracked *t, const struct inventory_node *disk)
{
    return inventory_is_removed(disk) ||
           (inventory_listed_ns(disk) > t->settled_ns &&
            !(inventory_disk_summary(disk).flags & SHARD_STORAGE_LOST));
}

bool rule_member_is_absent(const struct tracked *t, const struct uuid *member)
{
    const struct inventory_node *disk = inventory_find_node(t->manager->inventory, member);
    return disk && t->n_creates == 0 && !find_member(t, member) && disk_has_reported(t, disk);
}

bool rule_all_disks_reported(const struct tracked *t)
{
    const struct inventory_nodes *disks = &t->manager->inventory->disks;
    bool reported = true;
    for (uint32_t i = 0; reported && i < disks->n; i++)
        reported = disk_has_reported(t, disks->at[i]);
    return reported;
}

bool rule_group_has_vanished(const struct tracked *t)
{
    return !group_reports(t) && rule_all_disks_reported(t);
}

bool rule_row_may_be_outdated(const struct manager *m, const struct inventory_member *member)
{
    return !(member->row.membership.label.flags & LABEL_CATALOG) &&
           !catalog_get(m->term.catalog, "volume", group_key(member->row.group).text) &&
           member->shard->listed_ns >= m->last_catalog.complete_since_ns;
}

bool rule_may_have_last_copy(const struct tracked *t, const struct inventory_node *disk)
{
    const struct inventory_group *g = group_reports(t);
    if (inventory_is_removed(disk))
        return false;
    if (t->membership.n_voters == 0)
        return group_is_missing(t) &&
               (!disk->up || (inventory_disk_summary(disk).flags & SHARD_STORAGE_LOST));
    if (rule_creation_has_no_data(t))
        return false;
    bool is_there = group_lists_disk(t, &disk->node.identity);
    for (const struct inventory_member *m = g ? g->members : NULL; m; m = m->next)
        is_there |= m->disk == disk;
    return is_there && (t->orphan || (group_is_wanted(t) && !rule_has_majority(t, 0)));
}

bool rule_may_open_elsewhere(const struct tracked *t)
{
    const struct manager *m = t->manager;
    /* A volume that is being rolled back has no clients to fence. */
    if (t->membership.label.job == LABEL_JOB_ROLLBACK)
        return true;
    return t->unleased_ns && manager_now(m) - t->unleased_ns >= m->timing.reopen_ns;
}

bool rule_creation_has_failed(const struct tracked *t)
{
    json_t *recorded = json_object_get(group_record(t), "members");
    bool reported = t->membership.n_voters > 0;
    size_t n = reported ? t->membership.n_voters : json_array_size(recorded), n_absent = 0;
    if (t->n_jobs || (reported && t->membership.label.state != LABEL_CREATING))
        return false;
    for (size_t i = 0; i < n; i++) {
        struct uuid member =
            reported ? t->membership.voter[i] : identity_from_json(json_array_get(recorded, i));
        n_absent += rule_member_is_absent(t, &member);
    }
    return n - n_absent <= n / 2;
}

/* A removed disk proves nothing here, because its member may have had the label live. */
bool rule_creation_has_no_data(const struct tracked *t)
{
    unsigned n_without = count_voters(t, MEMBER_UNUSED, NULL);
    if (t->n_jobs || t->membership.label.state != LABEL_CREATING ||
        group_record_state(t) == RECORD_LIVE)
        return false;
    for (unsigned i = 0; i < t->membership.n_voters; i++) {
        const struct uuid *voter = &t->membership.voter[i];
        n_without += rule_member_is_absent(t, voter) &&
                     !inventory_is_removed(inventory_find_node(t->manager->inventory, voter));
    }
    return membership_has_quorum(&t->membership, n_without);
}

/* M9. The label alone would suffice. Waiting for the tombstone ensures that the deletion is still
 * known when a disk returns whose member has missed the label. */
bool rule_volume_is_deleted(const struct tracked *t)
{
    enum record_state state = group_record_state(t);
    if (state == RECORD_DELETED)
        return catalog_is_durable(t->manager->term.catalog, "volume", group_key(t->id).text);
    return state == RECORD_NONE && t->membership.label.state == LABEL_DELETED;
}

/* M2 */
static bool catalog_is_superseded(const struct tracked *t)
{
    const struct term *term = &t->manager->term;
    const struct label *label = &t->membership.label;
    return (label->flags & LABEL_CATALOG) &&
           (label->generation < term->generation ||
            (label->generation == term->generation && t->id < term->group));
}

/* M10 */
static bool member_predates_recovery(const struct tracked *t, const struct member_row *row)
{
    return row->membership.label.recoveries < t->membership.label.recoveries;
}

/* M8. The slots are equal if the member has learned of its own removal. */
static bool member_was_voted_out(const struct tracked *t, const struct member_row *row)
{
    return row->membership.label.recoveries == t->membership.label.recoveries &&
           row->membership.slot <= t->membership.slot &&
           !membership_lists(&t->membership, &row->identity) && rule_is_durable(t);
}

/* M11 */
static bool quarantined_data_is_spare(const struct tracked *t, const struct member_row *row)
{
    return !membership_is_later(&row->membership, &t->membership) &&
           membership_has_quorum(&t->membership, count_voters(t, MEMBER_COMPLETE, &row->identity));
}

/* Counts the hosts with a disk that answers, up to MEMBERS_MAX. */
static unsigned count_hosts(const struct inventory_nodes *disks)
{
    const char *hosts[MEMBERS_MAX];
    unsigned n = 0;
    for (uint32_t i = 0; i < disks->n && n < MEMBERS_MAX; i++) {
        bool counts = disks->at[i]->up;
        for (unsigned k = 0; counts && k < n; k++)
            counts = strcmp(hosts[k], disks->at[i]->node.host) != 0;
        if (counts)
            hosts[n++] = disks->at[i]->node.host;
    }
    return n;
}

/* A recovery may have lost writes that this member has. It stays until the volume has all its
 * replicas again, or needs the disk for that. With too few hosts, the disk would not help. */
static bool quarantined_data_is_kept(const struct tracked *t, const struct member_row *row)
{
    const struct label *label = &t->membership.label;
    bool needs_disk =
        t->unplaced && count_hosts(&t->manager->inventory->disks) >= label->n_replicas;
    return member_predates_recovery(t, row) && !(label->flags & LABEL_CATALOG) && !needs_disk &&
           count_voters(t, MEMBER_COMPLETE, NULL) < label->n_replicas;
}

unsigned rule_member_verdict(const struct tracked *t, const struct inventory_member *member)
{
    const struct member_row *row = &member->row;
    if (rule_volume_is_deleted(t) || catalog_is_superseded(t))
        return MEMBER_DROP;
    if (row->flags & MEMBER_QUARANTINED)
        return quarantined_data_is_spare(t, row) && !quarantined_data_is_kept(t, row) ? MEMBER_DROP
                                                                                      : 0;
    if (member_predates_recovery(t, row))
        return MEMBER_QUARANTINE;
    if (member_was_voted_out(t, row)) /* Without a majority, a recovery may need its old data. */
        return rule_has_majority(t, 0) ? MEMBER_DROP : 0;
    if ((row->flags & MEMBER_UNUSED) && rule_creation_has_failed(t))
        return MEMBER_DROP_UNUSED;
    return 0;
}
