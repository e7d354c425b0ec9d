/* SPDX-License-Identifier: Apache-2.0 */
/* Each command that destroys data rests on a fact that stays true. The command is therefore safe
 * even if it arrives late, or comes from a manager that no longer leads. */
#include "manager/control/rules.h"

#define REWRITE_SILENT_NS (60 * NS_PER_S)

static const struct inventory_member *find_member(const struct managed_group *g,
                                                  const struct uuid *id)
{
    const struct inventory_group *reports = group_reports(g);
    return reports ? inventory_find_member(reports, id) : NULL;
}

/* A hung disk answers from memory, and its data may never be readable again. */
static bool is_usable(const struct inventory_member *m, uint32_t flags)
{
    return inventory_member_answers(m) && !inventory_disk_hangs(m->disk) &&
           (m->row.flags & flags) == flags;
}

static unsigned count_voters(const struct managed_group *g, uint32_t flags,
                             const struct uuid *except)
{
    unsigned n = 0;
    for (unsigned i = 0; i < g->membership.n_voters; i++) {
        const struct inventory_member *voter = find_member(g, &g->membership.voter[i]);
        n += is_usable(voter, flags) && !(except && uuid_equal(except, &voter->row.identity));
    }
    return n;
}

bool rule_is_working_copy(const struct managed_group *g, const struct inventory_member *member)
{
    return membership_stores_data(&g->membership, &member->row.identity) &&
           is_usable(member, MEMBER_COMPLETE);
}

unsigned rule_count_copies(const struct managed_group *g)
{
    unsigned n = 0;
    for (const struct inventory_member *m = group_members(g); m; m = m->next)
        n += rule_is_working_copy(g, m);
    return n;
}

bool rule_has_majority(const struct managed_group *g, uint32_t flags)
{
    return membership_has_quorum(&g->membership, count_voters(g, flags, NULL));
}

bool rule_has_vacant_position(const struct managed_group *g)
{
    return label_is_coded(&g->membership.label) && g->membership.n_voters < ERASURE_MEMBERS;
}

const struct managed_group *rule_find_stalled_further(const struct managed_volume *v)
{
    const struct managed_group *g = v->first.next;
    while (g && (g->index == LAYOUT_NO_INDEX || rule_has_majority(g, 0)))
        g = g->next;
    return g;
}

bool rule_knows_format(const struct managed_group *g)
{
    return g->membership.label.level <= LEVEL_MAX && managed_label(g->volume)->level <= LEVEL_MAX &&
           g->volume->record.state != RECORD_UNKNOWN;
}

bool rule_awaits_fence(const struct managed_group *g)
{
    return label_is_newly_recovered(&g->membership.label) &&
           layout_count_groups(managed_label(g->volume)) > 1;
}

const struct managed_group *rule_find_recovered_further(const struct managed_volume *v)
{
    const struct managed_group *g = v->first.next;
    while (g && (g->index == LAYOUT_NO_INDEX || !rule_awaits_fence(g)))
        g = g->next;
    return g;
}

bool rule_is_durable(const struct managed_group *g)
{
    const struct inventory_group *reports = group_reports(g);
    return g->confirmed || (reports && !membership_is_later(&g->membership, &reports->membership) &&
                            inventory_is_durable(reports));
}

static bool disk_has_reported(const struct managed_group *g, const struct inventory_node *disk)
{
    return inventory_is_removed(disk) ||
           (inventory_listed_ns(disk) > g->settled_ns &&
            !(inventory_disk_summary(disk).flags & SHARD_STORAGE_LOST));
}

bool rule_member_is_absent(const struct managed_group *g, const struct uuid *member)
{
    const struct inventory_node *disk = inventory_find_node(g->manager->inventory, member);
    return disk && g->n_creates == 0 && !find_member(g, member) && disk_has_reported(g, disk);
}

bool rule_disk_may_hide_members(const struct inventory_node *disk)
{
    return !inventory_is_removed(disk) && (inventory_disk_summary(disk).flags & SHARD_DROPPING);
}

bool rule_all_disks_reported(const struct managed_group *g)
{
    const struct inventory_nodes *disks = &g->manager->inventory->disks;
    bool reported = true;
    for (uint32_t i = 0; reported && i < disks->n; i++)
        reported = disk_has_reported(g, disks->at[i]) && !rule_disk_may_hide_members(disks->at[i]);
    return reported;
}

bool rule_volume_has_vanished(const struct managed_volume *v)
{
    return !managed_is_reported(v) && rule_all_disks_reported(&v->first);
}

bool rule_row_may_be_outdated(const struct manager *m, const struct inventory_member *member)
{
    uint64_t volume = label_volume(&member->row.membership.label, member->row.group);
    return !(member->row.membership.label.flags & LABEL_CATALOG) &&
           !volume_record_get(m->term.catalog, group_key(volume).text).exists &&
           member->shard->listed_ns >= m->last_catalog.complete_since_ns;
}

/* A holder opens only the further groups that a committed label lists. */
static bool was_opened(const struct managed_group *further)
{
    for (const struct inventory_member *m = group_members(further); m; m = m->next)
        if (m->row.last > 0 || m->row.membership.slot > 0)
            return true;
    return false;
}

/* A further group's generation is the lead group's count of recoveries at its creation. */
static bool predates_lead_recovery(const struct managed_group *further)
{
    return further->membership.label.generation < managed_label(further->volume)->recoveries;
}

bool rule_may_become_listed(const struct managed_group *g)
{
    const struct label *own = &g->membership.label, *lead = managed_label(g->volume);
    return own->generation > lead->recoveries ||
           (own->generation == lead->recoveries && own->lead_table_version >= lead->table_version);
}

const struct managed_group *rule_find_lost_spans(const struct managed_volume *v)
{
    const struct label *lead = managed_label(v);
    if (lead->recoveries == 0)
        return NULL;

    size_t listed_bytes = layout_of(v->id, lead).n_spans * sizeof lead->span[0];

    /* A holder has opened such a group, so it was once listed. Its spans continue the listed ones.
     */
    for_each_group(g, v)
        if (g->index == LAYOUT_NO_INDEX && was_opened(g) &&
            memcmp(g->membership.label.span, lead->span, listed_bytes) == 0)
            return g;
    return NULL;
}

const char *rule_doubt_spans(const struct managed_volume *v)
{
    const struct inventory_nodes *disks = &v->manager->inventory->disks;
    unsigned n_silent = 0;
    for (uint32_t i = 0; i < disks->n; i++)
        n_silent += !disks->at[i]->up && !inventory_is_removed(disks->at[i]);

    if (rule_find_lost_spans(v))
        return "it is regaining the parts that a recovery has lost; try again";

    /* So many disks are silent that they could have a majority of a lost group. */
    if (managed_label(v)->recoveries > 0 &&
        membership_is_majority(managed_label(v)->n_replicas, n_silent))
        return "it was recovered, and the disks that do not answer may have further parts of it; "
               "start or remove those disks first";
    return NULL;
}

/* W14: the group of a failed growth may go once no delayed command can list it. After a recovery of
 * the lead group, a silent disk may have data in another group of the span, so all must report. */
static bool further_stays_unlisted(const struct managed_group *g)
{
    const struct managed_volume *v = g->volume;
    if (g->index != LAYOUT_NO_INDEX || !managed_has_label(v) || rule_may_become_listed(g) ||
        !rule_is_durable(&v->first))
        return false;

    return !predates_lead_recovery(g) ||
           (rule_all_disks_reported(&v->first) && !rule_find_lost_spans(v));
}

/* W14: the lead group is created first, so it is gone if no later listing has it. */
static bool further_has_no_volume(const struct managed_group *g)
{
    const struct managed_volume *v = g->volume;
    if (g->index == 0 || v->record.state == RECORD_LIVE || v->n_operations)
        return false;
    if (group_reports(&v->first) || !rule_all_disks_reported(g))
        return false;

    for_each_group(each, v)
        if (was_opened(each))
            return false;
    return true;
}

/* One fragment is no copy, so both voters of a coded group's majority must be complete. */
static bool has_usable_majority(const struct managed_group *g)
{
    return rule_has_majority(g, label_is_coded(&g->membership.label) ? MEMBER_COMPLETE : 0);
}

/* Returns true if the group's data cannot be copied to other disks now. */
static bool cannot_move(const struct managed_group *g)
{
    if (g->volume->orphan || managed_is_missing(g->volume))
        return true;
    return managed_is_wanted(g->volume) &&
           (g->index == LAYOUT_NO_INDEX ? was_opened(g) : !has_usable_majority(g));
}

bool rule_may_have_last_copy(const struct managed_group *g, const struct inventory_node *disk)
{
    if (inventory_is_removed(disk))
        return false;

    /* No disk has reported the group, so it may be on any disk that cannot report. */
    if (g->membership.n_voters == 0)
        return g->index != LAYOUT_NO_INDEX && g->volume->record.state == RECORD_LIVE &&
               (!disk->up || (inventory_disk_summary(disk).flags & SHARD_STORAGE_LOST));
    if (rule_creation_has_no_data(&g->volume->first))
        return false;

    bool is_there = group_lists_disk(g, &disk->node.identity);
    for (const struct inventory_member *m = group_members(g); m; m = m->next)
        is_there |= m->disk == disk;
    return is_there && cannot_move(g);
}

/* The moves of `qbd rebuild` are an operator's request, like those of the API. */
static bool is_being_rebuilt(const struct managed_group *g)
{
    for (unsigned i = 0; i < g->membership.n_voters; i++) {
        const struct inventory_node *disk =
            inventory_find_node(g->manager->inventory, &g->membership.voter[i]);
        if (disk && disk_facts(g->manager, disk).lost)
            return true;
    }
    return false;
}

bool rule_may_open_elsewhere(const struct managed_group *g)
{
    const struct managed_volume *v = g->volume;
    const struct manager *m = v->manager;

    /* A volume that is being rolled back has no clients to fence, and a recovery fences them
     * anyway. */
    if (label_is_rolling_back(managed_label(v)) || rule_awaits_fence(g))
        return true;

    uint64_t wait_ns = m->timing.reopen_ns;
    /* A holder that lives gets two leases to come back. */
    if (is_being_rebuilt(g))
        wait_ns = min_u64(wait_ns, 2 * NS_PER_MS * book_settings(m->book).lease_ms);
    return v->first.unleased_ns && manager_now(m) - v->first.unleased_ns >= wait_ns;
}

bool rule_creation_has_failed(const struct managed_group *g)
{
    json_t *recorded = g->volume->record.members;
    bool reported = g->membership.n_voters > 0;

    /* Until a disk reports the group, only the record names its members. */
    size_t n = reported ? g->membership.n_voters : json_array_size(recorded), n_absent = 0;
    if (g->volume->n_operations || (reported && g->membership.label.state != LABEL_CREATING))
        return false;

    for (size_t i = 0; i < n; i++) {
        struct uuid member =
            reported ? g->membership.voter[i] : record_decode_id(json_array_get(recorded, i));
        n_absent += rule_member_is_absent(g, &member);
    }

    return !membership_is_majority(n, n - n_absent);
}

/* A removed disk proves nothing here, because its member may have had the label live. */
bool rule_creation_has_no_data(const struct managed_group *g)
{
    unsigned n_without = count_voters(g, MEMBER_UNUSED, NULL);
    if (g->volume->n_operations || g->membership.label.state != LABEL_CREATING ||
        g->volume->record.state == RECORD_LIVE)
        return false;

    for (unsigned i = 0; i < g->membership.n_voters; i++) {
        const struct uuid *voter = &g->membership.voter[i];
        n_without += rule_member_is_absent(g, voter) &&
                     !inventory_is_removed(inventory_find_node(g->manager->inventory, voter));
    }

    return membership_has_quorum(&g->membership, n_without);
}

/* M9: the label "deleted" is final, so it alone would permit the drops. Waiting for the tombstone
 * ensures that the deletion is still known when a disk returns whose member has missed the
 * label. */
bool rule_volume_is_deleted(const struct managed_volume *v)
{
    enum record_state state = v->record.state;
    if (state == RECORD_DELETED)
        return catalog_is_durable(v->manager->term.catalog, VOLUME_KIND, group_key(v->id).text);
    return state == RECORD_NONE && managed_label(v)->state == LABEL_DELETED;
}

/* M2: only the newest catalog counts. Of two with one generation, that is the higher id. */
static bool catalog_is_superseded(const struct managed_group *g)
{
    const struct term *term = &g->manager->term;
    const struct label *label = &g->membership.label;
    return (label->flags & LABEL_CATALOG) &&
           (label->generation < term->generation ||
            (label->generation == term->generation && g->id < term->group));
}

/* M10: a member that has missed a recovery has another history, and must never vote again. */
static bool member_predates_recovery(const struct managed_group *g, const struct member_row *row)
{
    return row->membership.label.recoveries < g->membership.label.recoveries;
}

/* M8: a member may go once a majority durably knows a membership without it. The slots are equal if
 * the member has learned of its own removal. */
static bool member_was_voted_out(const struct managed_group *g, const struct member_row *row)
{
    return row->membership.label.recoveries == g->membership.label.recoveries &&
           row->membership.slot <= g->membership.slot &&
           !membership_lists(&g->membership, &row->identity) && rule_is_durable(g);
}

/* M8. Without a majority, or with only a witness and an incomplete copy, a recovery may need the
 * member's old data. */
static bool works_without_former_members(const struct managed_group *g)
{
    return has_usable_majority(g) &&
           (membership_count_witnesses(&g->membership) == 0 || rule_count_copies(g) > 0);
}

/* M11: quarantined data may go once a majority of other voters is complete. A majority with a
 * witness has a single copy, so a second one goes only for its successor. The majority of a coded
 * group has no redundancy either. */
static bool quarantined_data_is_spare(const struct managed_group *g, const struct member_row *row)
{
    /* An unplaced group may need the member's disk for the successor. */
    if (membership_count_witnesses(&g->membership) > 0 && !member_is_witness(&row->identity) &&
        rule_count_copies(g) < 2 && !g->unplaced)
        return false;
    if (label_is_coded(&g->membership.label) && rule_count_copies(g) < ERASURE_MEMBERS &&
        !g->unplaced)
        return false;

    return !membership_is_later(&row->membership, &g->membership) &&
           membership_has_quorum(&g->membership, count_voters(g, MEMBER_COMPLETE, &row->identity));
}

/* Counts the hosts with a disk that answers, up to MEMBERS_MAX. */
static unsigned count_hosts(const struct manager *m, bool for_copies)
{
    const struct inventory_nodes *disks = &m->inventory->disks;
    const char *hosts[MEMBERS_MAX];
    unsigned n = 0;
    for (uint32_t i = 0; i < disks->n && n < MEMBERS_MAX; i++) {
        bool counts = disks->at[i]->up &&
                      !(for_copies && class_is_witness(disk_facts(m, disks->at[i]).disk_class));
        for (unsigned k = 0; counts && k < n; k++)
            counts = strcmp(hosts[k], disks->at[i]->node.host) != 0;
        if (counts)
            hosts[n++] = disks->at[i]->node.host;
    }
    return n;
}

/* A recovery may have lost writes that this member has. It stays until the volume has all its
 * replicas again, or needs the disk for that. With too few hosts, the disk would not help. */
static bool quarantined_data_is_kept(const struct managed_group *g, const struct member_row *row)
{
    const struct label *label = managed_label(g->volume);
    bool needs_disk = g->unplaced && count_hosts(g->manager, true) >= label->n_replicas &&
                      count_hosts(g->manager, false) >= plan_count_voters(label->n_replicas);
    return member_predates_recovery(g, row) && !(label->flags & LABEL_CATALOG) && !needs_disk &&
           (g->index == LAYOUT_NO_INDEX || rule_count_copies(g) < label->n_replicas);
}

bool rule_member_obeys(const struct inventory_member *member)
{
    return member->shard->up && !inventory_disk_hangs(member->disk);
}

static bool group_is_given_up(const struct managed_group *g)
{
    return rule_volume_is_deleted(g->volume) || catalog_is_superseded(g);
}

bool rule_is_former_member(const struct managed_group *g, const struct inventory_member *member)
{
    const struct member_row *row = &member->row;
    if (group_is_given_up(g) || given_up_is_kept(g, member))
        return false;
    if (row->flags & MEMBER_QUARANTINED)
        return quarantined_data_is_spare(g, row) && !quarantined_data_is_kept(g, row);
    return member_was_voted_out(g, row) && works_without_former_members(g);
}

/* A member is dropped for one of three reasons: a user has given up the whole group, the member has
 * never stored anything, or the copies have shown that they can read its data (V1). */
unsigned rule_member_verdict(const struct managed_group *g, const struct inventory_member *member)
{
    const struct member_row *row = &member->row;
    if (group_is_given_up(g))
        return MEMBER_DROP;

    if ((row->flags & MEMBER_UNUSED) && (further_stays_unlisted(g) || further_has_no_volume(g)))
        return MEMBER_DROP_UNUSED;

    if (rule_is_former_member(g, member))
        return evidence_for(g, member) == EVIDENCE_SUFFICIENT ? MEMBER_DROP : 0;

    if (row->flags & MEMBER_QUARANTINED)
        return 0;
    if (member_predates_recovery(g, row))
        return MEMBER_QUARANTINE;

    if ((row->flags & MEMBER_UNUSED) && rule_creation_has_failed(g))
        return MEMBER_DROP_UNUSED;
    return 0;
}

/* The successor of a member on a silent disk has read all blocks, and knows whether it lacks
 * any. While a position of a coded group is vacant (E15), no successor has done so. */
bool rule_needs_former_disk(const struct managed_group *g, const struct inventory_node *disk)
{
    bool may_be_there = inventory_listed_ns(disk) == 0;
    bool lacks_blocks = rule_has_vacant_position(g);
    if (!group_is_wanted(g) || inventory_is_removed(disk))
        return false;

    for (const struct inventory_member *m = group_members(g); m; m = m->next) {
        bool is_listed = membership_lists(&g->membership, &m->row.identity);
        if (m->disk == disk && !is_listed && rule_member_obeys(m) && rule_is_former_member(g, m))
            return true;
        if (m->disk == disk && given_up_is_kept(g, m) &&
            (rule_member_obeys(m) || given_up_state(g, m) == GIVEN_UP_HAS_WRITES))
            return true;
        if (m->disk == disk && evidence_is_missing(g, m))
            return true;

        may_be_there |= m->disk == disk;
        lacks_blocks |= is_listed && (m->row.flags & MEMBER_LACKS_BLOCKS);
    }

    return may_be_there && lacks_blocks;
}

const char *rule_rewrite_obstacle(const struct managed_volume *v)
{
    if (!rule_has_majority(&v->first, 0) || rule_find_stalled_further(v))
        return "a majority of its replicas does not answer";
    if (!v->holder.opened_ns)
        return "no front end holds the volume";

    switch (v->progress.error) {
    case 0:
        return manager_now(v->manager) - v->progress.moved_ns >= REWRITE_SILENT_NS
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

const struct managed_group *rule_find_last_copy(const struct manager *m,
                                                const struct inventory_node *disk)
{
    const struct managed_group *g;
    for (uint32_t i = 0; (g = groups_next(m, &i));)
        if (rule_may_have_last_copy(g, disk))
            break;
    return g;
}
