/* SPDX-License-Identifier: Apache-2.0 */
/* The facts that follow from the reports of several shards or members: see inventory.h. */
#include "manager/inventory/inventory.h"

uint64_t inventory_listed_ns(const struct inventory_node *disk)
{
    uint64_t oldest = disk->shard[0].listed_ns;
    for (uint32_t i = 1; i < disk->n_shards; i++)
        oldest = min_u64(oldest, disk->shard[i].listed_ns);
    return oldest;
}

uint64_t inventory_silent_since_ns(const struct inventory_node *disk)
{
    return max_u64(disk->heard_ns, disk->remote_heard_ns);
}

struct shard_summary inventory_disk_summary(const struct inventory_node *disk)
{
    struct shard_summary sum = {.n_shards = disk->n_shards};
    for (uint32_t i = 0; i < disk->n_shards; i++) {
        const struct shard_summary *s = &disk->shard[i].summary;
        sum.capacity_bytes += s->capacity_bytes;
        sum.used_bytes += s->used_bytes;
        sum.regions += s->regions;
        sum.regions_max += s->regions_max;
        sum.groups += s->groups;
        sum.groups_max += s->groups_max;
        sum.resynced_bytes += s->resynced_bytes;
        sum.flags |= s->flags;
        if (!uuid_is_zero(&s->former_identity))
            sum.former_identity = s->former_identity;
    }
    return sum;
}

uint32_t inventory_symptoms(const struct inventory_node *disk)
{
    uint32_t symptoms = 0;
    for (uint32_t i = 0; i < disk->n_shards; i++)
        symptoms |= disk->shard[i].up ? disk->shard[i].symptoms : 0;
    return symptoms;
}

struct inventory_member *inventory_find_member(const struct inventory_group *g,
                                               const struct uuid *identity)
{
    struct inventory_member *found = NULL;
    /* A disk that has taken a new identity reports its quarantined members under the old one. The
     * original disk may report the same member, if the quarantined disk is only its copy. */
    for (struct inventory_member *m = g->members; m; m = m->next)
        if (uuid_equal(&m->row.identity, identity) &&
            (!found || inventory_member_works(m) || m->shard->up > found->shard->up))
            found = m;
    return found;
}

const struct inventory_group *inventory_next_part(const struct inventory *inv,
                                                  const struct inventory_group *lead,
                                                  uint32_t *cursor)
{
    if (!lead || *cursor >= layout_count_groups(&lead->membership.label))
        return NULL;

    struct layout layout = layout_of(lead->id, &lead->membership.label);
    const struct inventory_group *g = NULL;
    while (!g && *cursor < layout.n_groups)
        g = inventory_find_group(inv, layout_group(&layout, (*cursor)++));
    return g;
}

/* The id breaks a tie, so that all managers choose the same catalog. */
static bool supersedes(const struct inventory_group *a, const struct inventory_group *b)
{
    if (a->membership.label.generation != b->membership.label.generation)
        return a->membership.label.generation > b->membership.label.generation;
    return a->id > b->id;
}

struct inventory_group *inventory_find_catalog(const struct inventory *inv)
{
    struct inventory_group *best = NULL, *g = NULL;
    while ((g = inventory_find_name(inv, ".catalog", g)))
        if ((g->membership.label.flags & LABEL_CATALOG) && (!best || supersedes(g, best)))
            best = g;
    return best;
}

/* Returns true if the member's log is that of its group, even if its row is old. Accepts NULL. */
static bool shares_the_log(const struct inventory_member *m)
{
    return m && !(m->row.flags & (MEMBER_QUARANTINED | MEMBER_DIVERGED)) &&
           !(m->shard->summary.flags & SHARD_STORAGE_LOST) &&
           m->row.membership.label.recoveries == m->group->membership.label.recoveries;
}

bool inventory_member_works(const struct inventory_member *m)
{
    return shares_the_log(m) && m->shard->up;
}

bool inventory_member_answers(const struct inventory_member *m)
{
    return inventory_member_works(m) && !(m->row.flags & MEMBER_UNPROVEN);
}

static bool is_working_voter(const struct inventory_member *m)
{
    return inventory_member_answers(m) &&
           membership_has_voter(&m->group->membership, &m->row.identity);
}

unsigned inventory_working_voters(const struct inventory_group *g)
{
    unsigned n = 0;
    for (unsigned i = 0; i < g->membership.n_voters; i++)
        n += inventory_member_answers(inventory_find_member(g, &g->membership.voter[i]));
    return n;
}

bool inventory_is_durable(const struct inventory_group *g)
{
    unsigned n = 0;
    for (unsigned i = 0; i < g->membership.n_voters; i++) {
        const struct inventory_member *m = inventory_find_member(g, &g->membership.voter[i]);
        n += shares_the_log(m) && m->row.durable_slot >= g->membership.slot;
    }
    return membership_has_quorum(&g->membership, n);
}

/* Counts the working voters that name the same holder as this row. */
static unsigned count_holder(const struct inventory_group *g, const struct member_row *row)
{
    unsigned n = 0;
    for (const struct inventory_member *m = g->members; m; m = m->next)
        n += is_working_voter(m) && m->row.leased == row->leased &&
             strcmp(m->row.holder, row->holder) == 0;
    return n;
}

/* Returns true if row `a` is better evidence of the group's holder than row `b`. */
static bool names_holder_better(const struct inventory_group *g, const struct member_row *a,
                                const struct member_row *b)
{
    if (a->leased != b->leased)
        return a->leased;

    /* A member that has missed later sessions still names an earlier holder. */
    if (!a->leased && a->commit != b->commit)
        return a->commit > b->commit;

    /* A member that was away when the lease was promised lacks the holder's name. */
    if (!a->holder[0] != !b->holder[0])
        return a->holder[0];

    return count_holder(g, a) > count_holder(g, b);
}

const char *inventory_holder(const struct inventory_group *g, bool *ret_leased)
{
    const struct member_row *best = NULL;
    for (const struct inventory_member *m = g->members; m; m = m->next)
        if (is_working_voter(m) && (!best || names_holder_better(g, &m->row, best)))
            best = &m->row;

    if (ret_leased)
        *ret_leased = best && best->leased;
    return best ? best->holder : "";
}

static uint64_t stored_bytes(const struct member_row *row)
{
    return row->used_bytes + row->snapshot_bytes;
}

struct inventory_space inventory_space(const struct inventory_group *g)
{
    const struct member_row *best = NULL, *largest = &g->members->row;
    for (const struct inventory_member *m = g->members; m; m = m->next) {
        if (member_is_witness(&m->row.identity))
            continue;

        if (member_is_witness(&largest->identity) || stored_bytes(&m->row) > stored_bytes(largest))
            largest = &m->row;

        if (is_working_voter(m) && (m->row.flags & MEMBER_COMPLETE) &&
            (!best || m->row.commit > best->commit))
            best = &m->row;
    }

    /* Without a complete voter, the copy with the most data is the best estimate. */
    best = best ? best : largest;
    uint32_t unit = label_unit_blocks(&g->membership.label);
    return (struct inventory_space){unit * best->used_bytes, unit * best->snapshot_bytes,
                                    best->n_snapshots};
}

struct inventory_space inventory_volume_space(const struct inventory *inv,
                                              const struct inventory_group *lead)
{
    struct inventory_space sum = inventory_space(lead);
    const struct inventory_group *g;
    for (uint32_t i = 1; (g = inventory_next_part(inv, lead, &i));) {
        struct inventory_space space = inventory_space(g);
        sum.used_bytes += space.used_bytes;
        sum.snapshot_bytes += space.snapshot_bytes;
    }
    return sum;
}

uint64_t inventory_stored_bytes(const struct inventory_group *g)
{
    struct inventory_space space = inventory_space(g);
    return (space.used_bytes + space.snapshot_bytes) / label_unit_blocks(&g->membership.label);
}

uint64_t inventory_witness_bytes(const struct inventory_group *g)
{
    uint64_t most = 0;
    for (const struct inventory_member *m = g->members; m; m = m->next)
        if (is_working_voter(m))
            most = max_u64(most, inventory_temporary_bytes(m));
    return most;
}

uint64_t inventory_member_bytes(const struct inventory_member *m)
{
    return stored_bytes(&m->row) + (m->row.flags & MEMBER_COMPLETE ? m->row.temporary_bytes : 0);
}

uint64_t inventory_temporary_bytes(const struct inventory_member *m)
{
    return inventory_member_bytes(m) -
           (member_is_witness(&m->row.identity) ? 0 : stored_bytes(&m->row));
}
