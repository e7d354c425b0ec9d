/* SPDX-License-Identifier: Apache-2.0 */
/* See budget.h. */
#include "replica/store/write/budget.h"

/* The reserve must be large enough for the largest entry between any two levels that wait. */
#define RESERVE_MIN_BLOCKS (4 * MIB_BLOCKS)
#define RESERVE_BLOCKS (32 * MIB_BLOCKS)
#define RESERVE_EXTRA_MAX_BLOCKS (4096 * MIB_BLOCKS)
/* The store provisions this much beyond the reserve, so that credits last while it grows. */
#define LEAD_BLOCKS (64 * MIB_BLOCKS)
/* With less, a store would stop growing before a resync finds space beside a client's write. */
#define LEAD_MIN_BLOCKS (2 * CHARGE_MAX_BLOCKS)
/* The smallest write is charged this much, and may be the first of its region. */
#define ROW_CHARGE (1 + CHARGE_MAP_PAGES)
#define TRIMS_FUTILE_NS (2 * NS_PER_S)

static const struct allocator *allocator_of(const struct budget *b)
{
    return b->extents->allocator;
}

static uint64_t now_of(const struct budget *b)
{
    return io_iteration_now(b->env->reactor);
}

static uint64_t overlay_need(const struct budget *b)
{
    return b->overlay->active.need + b->overlay->frozen.need;
}

uint64_t budget_reserved(const struct budget *b)
{
    return b->groups->reserved_blocks + overlay_need(b) + b->resync_reserved;
}

/* A store with small extents or a small capacity has a smaller reserve. A large store has a larger
 * one, so that overwrites on a full disk need fewer checkpoints. */
uint64_t budget_reserve(const struct budget *b)
{
    const struct extents *x = b->extents;
    uint64_t small = min_u64(x->extent_blocks / 2, x->extent_blocks * x->n_max / 8);
    return max_u64(min_u64(small, RESERVE_BLOCKS), RESERVE_MIN_BLOCKS) +
           min_u64(allocator_used(allocator_of(b)) / 128, RESERVE_EXTRA_MAX_BLOCKS);
}

uint64_t budget_spare(const struct budget *b, enum budget_level level)
{
    return minus_u64(allocator_available(allocator_of(b)),
                     budget_reserved(b) + budget_reserve(b) * level / RESERVE_CREDIT);
}

bool budget_wants_slabs(const struct budget *b)
{
    return now_of(b) < b->slabs_wanted_until_ns;
}

int64_t budget_surplus(const struct budget *b)
{
    const struct allocator *a = allocator_of(b);
    uint64_t lead = max_u64(min_u64(LEAD_BLOCKS, b->extents->extent_blocks), LEAD_MIN_BLOCKS) +
                    (uint64_t)b->n_streams * 4 * CHARGE_MAX_BLOCKS;

    int64_t surplus =
        (int64_t)allocator_available(a) - (int64_t)(budget_reserved(b) + budget_reserve(b) + lead);

    /* While large writes arrive, free blocks are not enough. They must be in whole slabs. */
    int64_t slabs = (int64_t)a->free_blocks[FREE_SLABS] - (int64_t)lead;
    return budget_wants_slabs(b) && slabs < surplus ? slabs : surplus;
}

/* ---- admission ---- */

/* Returns the number of chunks or regions that each range of the entry touches. */
static uint64_t count_spanned(const struct entry *e, uint64_t unit_blocks)
{
    struct entry_ranges to = entry_ranges_of(e);
    return (to.block[0] + to.nblocks - 1) / unit_blocks - to.block[0] / unit_blocks + 1;
}

static bool is_zeroing(const struct entry *e)
{
    return e->kind == ENTRY_TRIM || e->kind == ENTRY_ZERO;
}

/* Returns true if the log has a change of the table that is not applied yet. */
static bool table_will_change(const struct group *g)
{
    uint32_t version = table_version(g->snapshots.table);
    return g->committed.label.table_version != version ||
           (g->uncommitted && g->uncommitted->label.table_version != version);
}

/* Only the first and the last chunk of a TRIM can need a new leaf. A table grows by at most one
 * page. */
uint32_t budget_charge(const struct group *g, const struct entry *e)
{
    if (e->kind == ENTRY_MEMBER && e->u[0].table_change.verb != TABLE_KEEP)
        return TABLE_COPIES * (table_pages_count(g ? g->snapshots.table : NULL) + 1);
    if (!is_zeroing(e))
        return entry_charge(e);

    struct entry_ranges to = entry_ranges_of(e);
    if (g) {
        /* Such a group may need new pages of the map even for a whole chunk. */
        bool has_snapshots = snapshots_have_histories(&g->snapshots) || table_will_change(g);
        if (has_snapshots || group_is_witness(g) || group_is_coded(g))
            return to.n * entry_zeroing_charge(to.block[0], to.nblocks);
    }

    uint64_t chunks = count_spanned(e, CHUNK_BLOCKS);
    return (uint32_t)((e->kind == ENTRY_TRIM ? min_u64(chunks, 2) : chunks) +
                      count_spanned(e, REGION_BLOCKS));
}

/* Returns true if a range that begins or ends at this block covers only a part of a stale chunk. */
static bool is_inside_stale_chunk(const struct budget *b, const struct group *g, uint64_t block)
{
    if (!g || b->map->group[g->page].stale_chunks == 0 || block % CHUNK_BLOCKS == 0)
        return false;
    const struct region *r = map_find_region(b->map, g->page, block / REGION_BLOCKS);
    return r && bit_get(r->row.stale, block / CHUNK_BLOCKS % REGION_CHUNKS);
}

/* Returns the level of the reserve at which the entry must wait (see the table in budget.h). */
static enum budget_level level_of(const struct budget *b, const struct entry *e)
{
    const struct group *g = groups_find(b->groups, e->group);
    if (g && (g->committed.label.flags & LABEL_CATALOG))
        return RESERVE_TRIM; /* Volumes cannot be deleted without it. */

    if (e->kind == ENTRY_MEMBER) {
        uint32_t verb = e->u[0].table_change.verb;
        return verb == TABLE_SNAPSHOT || verb == TABLE_PIN ? RESERVE_TRIM : RESERVE_FREEING;
    }

    if (e->kind != ENTRY_WRITE) {
        struct entry_ranges to = entry_ranges_of(e);
        /* A TRIM or ZERO is "lasting" if it may keep new pages of the map after the checkpoint. */
        bool lasting = g && (g->snapshots.views || group_records_zeroes(g, 0));
        for (unsigned k = 0; k < to.n; k++)
            lasting |= is_inside_stale_chunk(b, g, to.block[k]) ||
                       is_inside_stale_chunk(b, g, to.block[k] + to.nblocks);
        return lasting ? RESERVE_LASTING : RESERVE_TRIM;
    }

    /* An overwrite at a data member is a new block at a witness, so the witness does not lend its
     * reserve for it (T9). */
    bool is_witness = g && group_is_witness(g);
    return (e->flags & ENTRY_FROM_RESERVE) && !is_witness ? RESERVE_OVERWRITE : RESERVE_WRITE;
}

static uint32_t count_new_regions(const struct budget *b, const struct entry *e)
{
    const struct group *g = groups_find(b->groups, e->group);
    uint32_t n = 0;
    struct entry_ranges to = entry_ranges_of(e);
    for (unsigned k = 0; g && k < to.n && group_needs_regions(g, e, to.block[k]); k++)
        for (uint64_t i = 0; i < count_spanned(e, REGION_BLOCKS); i++)
            n += !map_find_region(b->map, g->page, to.block[k] / REGION_BLOCKS + i);
    return n;
}

uint32_t budget_admits(const struct budget *b, struct entry *const *e, uint32_t n)
{
    uint64_t blocks = 0, rows = 0;
    for (uint32_t i = 0; i < n; i++) {
        uint32_t charge = budget_charge(groups_find(b->groups, e[i]->group), e[i]);
        blocks += charge;

        /* While many rows are free, an estimate of two rows for each entry saves the lookups. */
        if (rows + 2 > map_free_rows(b->map) / 2)
            rows += count_new_regions(b, e[i]);
        else
            rows += 2;

        /* An entry that takes no space never waits. */
        if (charge > 0 &&
            (blocks > budget_spare(b, level_of(b, e[i])) || rows > map_free_rows(b->map)))
            return i;
    }
    return n;
}

bool budget_admits_recovered(const struct budget *b, const struct entry *e)
{
    return e->kind == ENTRY_WRITE && entry_charge(e) <= budget_spare(b, RESERVE_LASTING) &&
           count_new_regions(b, e) <= map_free_rows(b->map);
}

/* ---- credits ---- */

/* Moves the counts of the recently written groups on to the current second. */
static void age_writers(struct budget *b)
{
    uint64_t second = now_of(b) / NS_PER_S + 2; /* A group that was never written has 0. */
    if (second == b->second)
        return;

    b->n_earlier_writers = second == b->second + 1 ? b->n_writers : 0;
    b->n_writers = 0;
    b->second = second;
}

void budget_note_write(struct budget *b, struct group *g)
{
    age_writers(b);
    b->n_earlier_writers -= g->written_second + 1 == b->second;
    b->n_writers += g->written_second != b->second;
    g->written_second = b->second;
}

bool budget_ask_for_slabs(struct budget *b, const struct entry *e)
{
    b->slabs_wanted_until_ns = now_of(b) + EXTENTS_IDLE_NS;
    return budget_spare(b, RESERVE_CREDIT) >= entry_charge(e) + SLAB_BLOCKS;
}

/* Returns the part of the blocks that each stream gets, even if it has not written recently. */
static uint64_t least_share(const struct budget *b, uint64_t blocks)
{
    return b->n_streams <= 1 ? blocks : blocks / 2 / b->n_streams;
}

/* Front ends do not know about each other, and may all spend their credits at once. One half is
 * shared by all streams, and the other half by those that have written recently. */
static uint64_t share_of(const struct budget *b, const struct group *g, uint64_t blocks)
{
    bool writes = b->n_streams > 1 && g->written_second + 1 >= b->second;
    return least_share(b, blocks) +
           (writes ? blocks / 2 / (b->n_writers + b->n_earlier_writers) : 0);
}

/* Credits may have been given twice, so some rows are kept back. */
static uint64_t kept_rows(const struct budget *b)
{
    return max_u64(b->map->n_rows / 64, 8);
}

static uint64_t spare_rows(const struct budget *b)
{
    return minus_u64(map_free_rows(b->map), kept_rows(b));
}

bool budget_is_out_of_rows(const struct budget *b)
{
    return spare_rows(b) * ROW_CHARGE < CHARGE_MAX_BLOCKS;
}

/* A write rarely needs a row. With many streams, a plain share of the rows would be too small for
 * one large write, although the table is empty. */
static uint64_t credit_by_rows(const struct budget *b, const struct group *g)
{
    uint64_t blocks = spare_rows(b) * ROW_CHARGE;
    return max_u64(share_of(b, g, blocks), min_u64(blocks, CHARGE_MAX_BLOCKS));
}

bool budget_has_rows(const struct budget *b, uint64_t n)
{
    return n <= spare_rows(b);
}

/* Returns true if temporary fragments are stable, or so new that they probably will be soon. */
static bool has_expiring_fragments(const struct budget *b, const struct group *g)
{
    return g->checkpoint.stable != g->stable || g->written_second > now_of(b) / NS_PER_S;
}

static uint32_t count_temporary_rows(const struct budget *b, const struct group *g)
{
    const struct map_group *regions = &b->map->group[g->page];
    return group_is_coded(g) ? regions->n - map_lower_bound(regions, TEMPORARY_REGION) : 0;
}

/* Returns true if the region table stays full after the running or the next checkpoint. */
static bool stays_out_of_rows(const struct budget *b)
{
    uint64_t n = map_free_rows(b->map);
    if (!budget_is_out_of_rows(b))
        return false;

    /* The rows of temporary fragments become free when those are stable. */
    list_for_each(l, &b->groups->active) {
        const struct group *g = container_of(l, struct group, active_link);
        if (has_expiring_fragments(b, g) || g->checkpoint.image)
            n += count_temporary_rows(b, g);
    }
    return minus_u64(n, kept_rows(b)) * ROW_CHARGE < CHARGE_MAX_BLOCKS;
}

/* Returns the temporary blocks that a checkpoint will probably free. They are counted only while
 * space is low, because that takes time for each active group. */
static uint64_t count_expiring_fragments(const struct budget *b)
{
    uint64_t n = 0;
    if (!budget_is_low(b))
        return 0;

    list_for_each(l, &b->groups->active) {
        const struct group *g = container_of(l, struct group, active_link);
        if (has_expiring_fragments(b, g))
            n += b->map->group[g->page].temporary_blocks;
    }
    return n;
}

/* Returns budget_spare() after the next checkpoint headers, if all writes in the overlay are
 * overwrites. */
static uint64_t best_spare(const struct budget *b, enum budget_level level)
{
    const struct allocator *a = allocator_of(b);
    uint64_t replaced = (uint64_t)(b->large->active.n + b->large->frozen.n) * SLAB_BLOCKS;
    return minus_u64(
        allocator_available(a) + a->pending_blocks + replaced + count_expiring_fragments(b),
        budget_reserved(b) - overlay_need(b) + budget_reserve(b) * level / RESERVE_CREDIT);
}

bool budget_expects_space(const struct budget *b)
{
    /* Checkpoints free the blocks of dropped groups and deleted snapshots. */
    if (!list_empty(&b->groups->dropped) || !list_empty(&b->groups->reclaiming) ||
        b->overlay->frozen.reclaims)
        return true;

    /* Free blocks are of no use without free rows in the region table. */
    if (stays_out_of_rows(b))
        return false;

    if (extents_can_grow(b->extents))
        return true;
    if (least_share(b, best_spare(b, RESERVE_CREDIT)) >= CHARGE_MAX_BLOCKS)
        return true;

    bool has_trims = b->overlay->active.frees_space || b->overlay->frozen.frees_space;
    return has_trims && now_of(b) >= b->trims_futile_until_ns;
}

/* Overwrites borrow the blocks of the emergency credits until the next checkpoint header. Front
 * ends then wait for that checkpoint header, so that overwrites cannot make a file system's small
 * writes fail. The gap between the two limits keeps each overwrite from starting a checkpoint. */
static bool is_emergency_space_lent(const struct budget *b)
{
    uint64_t eighth = budget_reserve(b) / RESERVE_CREDIT;
    uint64_t best = best_spare(b, RESERVE_EMERGENCY);
    return best > eighth / 4 && budget_spare(b, RESERVE_EMERGENCY) < min_u64(eighth / 2, best / 3);
}

/* Returns true if a group of the same volume has a trim that no checkpoint contains yet. A write
 * that follows a trim of its own volume must get the blocks which that trim frees, even if earlier
 * trims were futile. The front end limits how long its later trims prolong the wait. */
static bool has_unsaved_trim(const struct budget *b, const struct group *g)
{
    uint64_t volume = label_volume(&g->committed.label, group_of_key(g->id));
    if (budget_is_out_of_rows(b))
        return false;

    list_for_each(l, &b->groups->active) {
        const struct group *other = container_of(l, struct group, active_link);
        /* The trim is in the overlay's frozen generation, or in the active one. */
        bool frozen = other->trim_phase == b->env->read_phase && b->overlay->frozen.frees_space;
        if ((other->trim_phase > b->env->read_phase || frozen) &&
            label_volume(&other->committed.label, group_of_key(other->id)) == volume)
            return true;
    }
    return false;
}

void budget_credits(struct budget *b, const struct group *g, struct credits *ret)
{
    uint64_t rows = spare_rows(b) * ROW_CHARGE;

    age_writers(b);
    ret->blocks = min_u64(share_of(b, g, budget_spare(b, RESERVE_CREDIT)), credit_by_rows(b, g));
    /* Few volumes use emergency credits at once, and each uses little. So they are not divided. */
    ret->emergency_blocks = (uint32_t)min_u64(min_u64(budget_spare(b, RESERVE_EMERGENCY), rows),
                                              budget_reserve(b) / RESERVE_CREDIT);

    ret->growing = budget_expects_space(b) || is_emergency_space_lent(b) || has_unsaved_trim(b, g);
}

bool budget_is_low(const struct budget *b)
{
    return !extents_can_grow(b->extents) &&
           least_share(b, budget_spare(b, RESERVE_CREDIT)) < CHARGE_MAX_BLOCKS;
}

/* ---- checkpoints ---- */

/* In a coded group, even an overwrite needs a row, and only a checkpoint returns it. */
static bool wants_temporary_rows(const struct budget *b)
{
    if (!budget_is_out_of_rows(b))
        return false;

    /* A checkpoint that cannot end the shortage is worth it only when the last rows run out. */
    if (stays_out_of_rows(b) && map_free_rows(b->map) > kept_rows(b) / 2)
        return false;

    list_for_each(l, &b->groups->active) {
        const struct group *g = container_of(l, struct group, active_link);
        if (g->checkpoint.stable != g->stable && !g->dropped && count_temporary_rows(b, g) > 0)
            return true;
    }
    return false;
}

/* On a disk that stays full, overwrites must not start a checkpoint each. */
bool budget_wants_checkpoint(const struct budget *b)
{
    const struct overlay_generation *active = &b->overlay->active;
    if (wants_temporary_rows(b))
        return true;

    if ((active->n_chunks == 0 && b->large->active.n == 0) || !budget_is_low(b))
        return false;

    /* Space is low, so the checkpoint starts if it frees blocks or if a request waits for it. */
    if (active->frees_space || b->env->caller_waits || budget_expects_space(b))
        return true;

    /* It also starts when overwrites have borrowed much of the reserve. */
    return is_emergency_space_lent(b) || active->need > budget_reserve(b) / RESERVE_CREDIT;
}

/* Writes wait while trims may free space. A stream of trims that free nothing must not make the
 * writes of other volumes wait forever. */
void budget_on_checkpoint(struct budget *b)
{
    if (b->overlay->frozen.frees_space && budget_is_low(b) && now_of(b) >= b->trims_futile_until_ns)
        b->trims_futile_until_ns = now_of(b) + TRIMS_FUTILE_NS;
}
