/* SPDX-License-Identifier: Apache-2.0 */
/* See allocator.h. The state is divided into zones, one for each page of the bitmap. Each zone
 * counts its free space, so that a search skips full zones. Searches are next-fit. */
#include "replica/store/space/allocator.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"

#define ZONE_SLABS (ZONE_BLOCKS / SLAB_BLOCKS)
#define ZONE_UNITS (ZONE_BLOCKS / UNIT_BLOCKS)
#define UNIT_SLABS (UNIT_BLOCKS / SLAB_BLOCKS)
#define SLAB_FULL 0xffffu
#define SLAB_NONE UINT32_MAX

/* The masks have one bit for each block of a slab. */
struct zone {
    uint16_t used[ZONE_SLABS]; /* mapped, pending or loose */
    uint16_t *pending, *loose; /* NULL while the zone has no such block */
    uint32_t n_loose;
    uint64_t kept[ZONE_SLABS / 64];
    uint64_t young[ZONE_UNITS / 64]; /* The last checkpoint header freed blocks of the unit. */
    uint8_t unit[ZONE_UNITS];        /* enum unit_state */
    uint32_t free_blocks[FREE_KINDS];
    uint32_t units[UNIT_STATES];
    uint32_t empty_units; /* Provisioned units without a used block. */
};

static uint32_t count_blocks(uint16_t mask)
{
    return (uint32_t)__builtin_popcount(mask);
}

static uint32_t n_slabs(const struct allocator *a)
{
    return a->n_units * UNIT_SLABS;
}

static struct zone *zone_of(const struct allocator *a, uint32_t slab)
{
    assert(slab < n_slabs(a));
    return a->zone[slab / ZONE_SLABS];
}

static uint16_t mask_at(const uint16_t *masks, uint32_t slab)
{
    return masks ? masks[slab % ZONE_SLABS] : 0;
}

static uint16_t used_mask(const struct allocator *a, uint32_t slab)
{
    return mask_at(zone_of(a, slab)->used, slab);
}

static uint16_t mapped_mask(const struct zone *z, uint32_t slab)
{
    return mask_at(z->used, slab) & ~(mask_at(z->pending, slab) | mask_at(z->loose, slab));
}

static enum unit_state unit_state(const struct allocator *a, uint32_t unit)
{
    return zone_of(a, unit * UNIT_SLABS)->unit[unit % ZONE_UNITS];
}

/* Returns the kind of the slab's free space, or FREE_KINDS if it has none. */
static enum free_kind kind_of(const struct zone *z, uint32_t slab)
{
    uint32_t i = slab % ZONE_SLABS;
    if (z->used[i] == SLAB_FULL || z->unit[i / UNIT_SLABS] != UNIT_PROVISIONED)
        return FREE_KINDS;
    return z->used[i] ? FREE_HOLES : bit_get(z->kept, i) ? FREE_KEPT : FREE_SLABS;
}

/* Adds the slab's free blocks to the counters, or subtracts them. Every change of a slab's kind or
 * mask lies between a call with -1 and a call with +1. */
static void count_free_blocks(struct allocator *a, uint32_t slab, int sign)
{
    struct zone *z = zone_of(a, slab);
    enum free_kind kind = kind_of(z, slab);
    if (kind == FREE_KINDS)
        return;
    int blocks = sign * (int)(SLAB_BLOCKS - count_blocks(mask_at(z->used, slab)));
    z->free_blocks[kind] += (uint32_t)blocks;
    a->free_blocks[kind] += (uint64_t)(int64_t)blocks;
}

static bool is_empty(const struct zone *z, uint32_t unit)
{
    static const uint16_t unused[UNIT_SLABS];
    return z->unit[unit % ZONE_UNITS] == UNIT_PROVISIONED &&
           memcmp(z->used + unit % ZONE_UNITS * UNIT_SLABS, unused, sizeof unused) == 0;
}

static void set_used(struct allocator *a, uint32_t slab, uint16_t mask)
{
    struct zone *z = zone_of(a, slab);
    count_free_blocks(a, slab, -1);
    z->empty_units -= is_empty(z, slab / UNIT_SLABS);
    z->used[slab % ZONE_SLABS] = mask;
    z->empty_units += is_empty(z, slab / UNIT_SLABS);
    count_free_blocks(a, slab, +1);
}

static void set_unit(struct allocator *a, uint32_t unit, enum unit_state state)
{
    struct zone *z = zone_of(a, unit * UNIT_SLABS);
    enum unit_state old = unit_state(a, unit);
    if (old == state)
        return;

    /* Only provisioned units count as free space, so all slabs of the unit are counted again. */
    for (uint32_t i = 0; i < UNIT_SLABS; i++)
        count_free_blocks(a, unit * UNIT_SLABS + i, -1);
    z->empty_units -= is_empty(z, unit);
    z->unit[unit % ZONE_UNITS] = (uint8_t)state;
    z->empty_units += is_empty(z, unit);
    for (uint32_t i = 0; i < UNIT_SLABS; i++)
        count_free_blocks(a, unit * UNIT_SLABS + i, +1);

    z->units[old]--;
    a->units[old]--;
    z->units[state]++;
    a->units[state]++;
    a->lowest_zone[state] = (uint32_t)min_u64(a->lowest_zone[state], unit / ZONE_UNITS);
}

static void zone_list_add(struct zone_list *l, uint32_t zone)
{
    l->zone = store_reserve(l->zone, &l->cap, l->n + 1, sizeof *l->zone);
    l->zone[l->n++] = zone;
}

/* ---- life cycle ---- */

void allocator_init(struct allocator *a, uint32_t units_per_extent,
                    void (*on_dirty)(void *user, uint32_t zone), void *user)
{
    assert(units_per_extent > 0);
    *a = (struct allocator){
        .on_dirty = on_dirty, .user = user, .units_per_extent = units_per_extent};
    for (unsigned i = 0; i < ALLOCATOR_STREAMS; i++)
        a->open_slab[i] = SLAB_NONE;
    list_init(&a->pins);
}

void allocator_free(struct allocator *a)
{
    for (uint32_t i = 0; i < a->n_zones; i++) {
        free(a->zone[i]->pending);
        free(a->zone[i]->loose);
        free(a->zone[i]);
    }
    free(a->zone);
    free(a->with_pending.zone);
    free(a->with_young.zone);
    hash_free(&a->kept);
    hash_free(&a->kept_part);
}

void allocator_add_extent(struct allocator *a, enum unit_state state)
{
    assert(state != UNIT_PROVISIONED);
    for (uint32_t i = 0; i < a->units_per_extent; i++, a->n_units++) {
        if (a->n_units % ZONE_UNITS == 0) {
            a->zone = store_reserve(a->zone, &a->cap_zones, a->n_zones + 1, sizeof(struct zone *));
            a->zone[a->n_zones++] = must_calloc(1, sizeof(struct zone));
        }
        struct zone *z = a->zone[a->n_zones - 1];
        z->unit[a->n_units % ZONE_UNITS] = (uint8_t)state;
        z->units[state]++;
        a->units[state]++;
    }
}

bool allocator_load_page(struct allocator *a, uint32_t zone, const struct bitmap_page *p)
{
    for (uint32_t i = 0; i < ZONE_SLABS; i++) {
        uint32_t slab = zone * ZONE_SLABS + i;
        if (p->slab[i] == 0)
            continue;
        if (slab >= n_slabs(a))
            return false;

        /* The bitmap has no states of units, but a unit with a used block was provisioned. */
        set_unit(a, slab / UNIT_SLABS, UNIT_PROVISIONED);
        set_used(a, slab, p->slab[i]);
    }
    return true;
}

void allocator_fill_page(const struct allocator *a, uint32_t zone, struct bitmap_page *ret)
{
    for (uint32_t i = 0; zone < a->n_zones && i < ZONE_SLABS; i++)
        ret->slab[i] = mapped_mask(a->zone[zone], i);
}

static uint64_t free_blocks(const struct allocator *a)
{
    return a->free_blocks[FREE_HOLES] + a->free_blocks[FREE_SLABS] + a->free_blocks[FREE_KEPT];
}

uint64_t allocator_available(const struct allocator *a)
{
    return minus_u64(free_blocks(a), a->pinned_blocks);
}

uint64_t allocator_used(const struct allocator *a)
{
    return (uint64_t)a->units[UNIT_PROVISIONED] * UNIT_BLOCKS - free_blocks(a);
}

static bool exists(const struct allocator *a, uint64_t place)
{
    return place / SLAB_BLOCKS < n_slabs(a);
}

static uint32_t slab_of(uint64_t place)
{
    return (uint32_t)(place / SLAB_BLOCKS);
}

static uint16_t bit_of(uint64_t place)
{
    return (uint16_t)(1u << place % SLAB_BLOCKS);
}

bool allocator_is_mapped(const struct allocator *a, uint64_t place)
{
    return exists(a, place) &&
           (a->has_no_bitmap ||
            mapped_mask(zone_of(a, slab_of(place)), slab_of(place)) & bit_of(place));
}

/* ---- taking and releasing blocks ---- */

/* Returns the next slab with free space of this kind that is not pinned, or SLAB_NONE. */
static uint32_t find_slab(struct allocator *a, enum free_kind kind)
{
    uint32_t slab = a->cursor[kind];
    /* The search visits the cursor's zone twice, because it begins in the middle of that zone. */
    for (uint32_t visits = 0; a->free_blocks[kind] > 0 && visits <= a->n_zones; visits++) {
        if (slab >= n_slabs(a))
            slab = 0;

        const struct zone *z = zone_of(a, slab);
        uint32_t end = (uint32_t)min_u64((slab / ZONE_SLABS + 1) * ZONE_SLABS, n_slabs(a));
        for (; z->free_blocks[kind] > 0 && slab < end; slab++) {
            if (kind_of(z, slab) == kind && !allocator_is_pinned(a, slab)) {
                a->cursor[kind] = slab + 1;
                return slab;
            }
        }
        slab = end;
    }
    return SLAB_NONE;
}

/* Blocks in whole slabs can be written with few operations, and scattered holes cannot. Holes are
 * therefore filled first only when they waste more than a sixteenth of the used space. */
static uint32_t choose_slab(struct allocator *a, enum allocator_stream stream)
{
    bool wasteful = a->free_blocks[FREE_HOLES] > allocator_used(a) / 16;
    uint32_t slab = wasteful && stream != STREAM_RUNS ? find_slab(a, FREE_HOLES) : SLAB_NONE;
    if (slab == SLAB_NONE)
        slab = find_slab(a, FREE_SLABS);
    if (slab == SLAB_NONE)
        slab = find_slab(a, FREE_HOLES);

    /* A kept slab comes last, because a peer may still need its value. */
    if (slab == SLAB_NONE) {
        slab = find_slab(a, FREE_KEPT);
        MARK_IF(slab != SLAB_NONE, "allocator: a kept slab is reused");
    }
    return slab;
}

uint32_t allocator_take(struct allocator *a, enum allocator_stream stream, uint32_t most,
                        uint64_t *ret_place)
{
    assert(most > 0);

    /* The stream continues in its slab while that is partly used. */
    uint32_t slab = a->open_slab[stream];
    if (slab == SLAB_NONE || kind_of(zone_of(a, slab), slab) != FREE_HOLES ||
        allocator_is_pinned(a, slab))
        slab = a->open_slab[stream] = choose_slab(a, stream);
    if (slab == SLAB_NONE)
        return 0;

    assert(unit_state(a, slab / UNIT_SLABS) == UNIT_PROVISIONED && used_mask(a, slab) != SLAB_FULL);

    /* Take the first run of free blocks. The added bit ends the run at the end of the slab. */
    uint32_t used = used_mask(a, slab), first = (uint32_t)__builtin_ctz(~used);
    uint32_t n =
        (uint32_t)min_u64(most, (uint32_t)__builtin_ctz((used | 1u << SLAB_BLOCKS) >> first));

    allocator_overwrite(a, (uint64_t)slab * SLAB_BLOCKS + first);
    set_used(a, slab, (uint16_t)(used | ((1u << n) - 1) << first));
    a->on_dirty(a->user, slab / ZONE_SLABS);
    *ret_place = (uint64_t)slab * SLAB_BLOCKS + first;
    return n;
}

void allocator_close_slab(struct allocator *a, enum allocator_stream stream)
{
    a->open_slab[stream] = SLAB_NONE;
}

static void add_pending(struct allocator *a, uint32_t slab, uint16_t mask)
{
    struct zone *z = zone_of(a, slab);
    if (!z->pending) {
        z->pending = must_calloc(ZONE_SLABS, sizeof *z->pending);
        zone_list_add(&a->with_pending, slab / ZONE_SLABS);
    }
    assert((mapped_mask(z, slab) & mask) == mask);
    z->pending[slab % ZONE_SLABS] |= mask;
    a->pending_blocks += count_blocks(mask);
}

bool allocator_release(struct allocator *a, uint64_t place)
{
    if (!allocator_is_mapped(a, place))
        return false;
    add_pending(a, slab_of(place), bit_of(place));
    a->on_dirty(a->user, slab_of(place) / ZONE_SLABS);
    return true;
}

void allocator_promote(struct allocator *a)
{
    /* No checkpoint header refers to the blocks that the previous call freed any more. */
    struct zone_list aged = a->with_young;
    for (uint32_t i = 0; i < aged.n; i++)
        memset(a->zone[aged.zone[i]]->young, 0, sizeof a->zone[0]->young);

    /* The pending blocks become free, but the older checkpoint header still refers to them. */
    for (uint32_t i = 0; i < a->with_pending.n; i++) {
        uint32_t number = a->with_pending.zone[i];
        struct zone *z = a->zone[number];
        for (uint32_t k = 0; k < ZONE_SLABS; k++) {
            if (z->pending[k] == 0)
                continue;
            set_used(a, number * ZONE_SLABS + k, z->used[k] & ~z->pending[k]);
            bit_set(z->young, k / UNIT_SLABS);
        }
        free(z->pending);
        z->pending = NULL;
    }

    aged.n = 0;
    a->with_young = a->with_pending;
    a->with_pending = aged;
    a->pending_blocks = 0;
}

void allocator_make_young(struct allocator *a)
{
    a->with_young.n = 0;
    for (uint32_t i = 0; i < a->n_zones; i++) {
        for (uint32_t k = 0; k < ZONE_UNITS && i * ZONE_UNITS + k < a->n_units; k++)
            bit_set(a->zone[i]->young, k);
        zone_list_add(&a->with_young, i);
    }
}

bool allocator_is_young(const struct allocator *a, uint32_t unit)
{
    return bit_get(zone_of(a, unit * UNIT_SLABS)->young, unit % ZONE_UNITS);
}

/* ---- slabs of large writes ---- */

static void make_loose(struct allocator *a, uint32_t slab)
{
    struct zone *z = zone_of(a, slab);
    assert(used_mask(a, slab) == 0 && unit_state(a, slab / UNIT_SLABS) == UNIT_PROVISIONED);
    if (!z->loose)
        z->loose = must_calloc(ZONE_SLABS, sizeof *z->loose);
    z->loose[slab % ZONE_SLABS] = SLAB_FULL;
    z->n_loose += SLAB_BLOCKS;
    a->loose_blocks += SLAB_BLOCKS;
    set_used(a, slab, SLAB_FULL);
}

/* Makes loose blocks mapped. */
static void clear_loose(struct allocator *a, uint32_t slab, uint16_t mask)
{
    struct zone *z = zone_of(a, slab);
    z->loose[slab % ZONE_SLABS] &= ~mask;
    z->n_loose -= count_blocks(mask);
    a->loose_blocks -= count_blocks(mask);
    if (z->n_loose == 0) {
        free(z->loose);
        z->loose = NULL;
    }
}

static bool has_free_slabs(const struct allocator *a, uint32_t n)
{
    return a->free_blocks[FREE_SLABS] >= a->pinned_blocks + (uint64_t)n * SLAB_BLOCKS;
}

/* Returns a free slab in the rest of the unit from `slab` on. Otherwise it begins another unit,
 * which the other searches then pass over. */
static uint32_t find_slab_in_unit(struct allocator *a, uint32_t slab)
{
    for (; slab % UNIT_SLABS != 0; slab++)
        if (kind_of(zone_of(a, slab), slab) == FREE_SLABS && !allocator_is_pinned(a, slab))
            return slab;
    slab = find_slab(a, FREE_SLABS);
    a->cursor[FREE_SLABS] = (slab / UNIT_SLABS + 1) * UNIT_SLABS;
    return slab;
}

bool allocator_take_halves(struct allocator *a, uint32_t n, uint32_t *ret)
{
    if (!has_free_slabs(a, n))
        return false;
    for (uint32_t i = 0; i < n; i++) {
        uint32_t *next = &a->next_of_half[2 * i >= n];
        ret[i] = find_slab_in_unit(a, *next);
        make_loose(a, ret[i]);
        *next = ret[i] + 1;
    }
    return true;
}

bool allocator_take_slabs(struct allocator *a, uint32_t n, uint32_t *ret)
{
    if (!has_free_slabs(a, n))
        return false;
    for (uint32_t i = 0; i < n; i++) {
        ret[i] = find_slab(a, FREE_SLABS);
        make_loose(a, ret[i]);
    }
    return true;
}

bool allocator_adopt_slab(struct allocator *a, uint32_t slab)
{
    if (slab >= n_slabs(a) || used_mask(a, slab) != 0)
        return false;
    set_unit(a, slab / UNIT_SLABS, UNIT_PROVISIONED);
    make_loose(a, slab);
    return true;
}

bool allocator_is_loose(const struct allocator *a, uint64_t place)
{
    return exists(a, place) &&
           mask_at(zone_of(a, slab_of(place))->loose, slab_of(place)) & bit_of(place);
}

bool allocator_adopt(struct allocator *a, uint64_t place)
{
    if (!allocator_is_loose(a, place))
        return false;
    clear_loose(a, slab_of(place), bit_of(place));
    a->on_dirty(a->user, slab_of(place) / ZONE_SLABS);
    return true;
}

void allocator_release_slab(struct allocator *a, uint32_t slab, bool retire)
{
    uint16_t rest = mask_at(zone_of(a, slab)->loose, slab);
    if (rest == 0)
        return;
    clear_loose(a, slab, rest);
    if (retire)
        a->on_dirty(a->user, slab / ZONE_SLABS);
    else
        add_pending(a, slab, rest);
}

static void set_kept(struct allocator *a, uint32_t slab, bool kept)
{
    count_free_blocks(a, slab, -1);
    bit_assign(zone_of(a, slab)->kept, slab % ZONE_SLABS, kept);
    count_free_blocks(a, slab, +1);
}

static bool is_kept(const struct allocator *a, uint32_t slab)
{
    return bit_get(zone_of(a, slab)->kept, slab % ZONE_SLABS);
}

void allocator_keep(struct allocator *a, uint32_t slab, uint32_t n_blocks, void *owner)
{
    assert(n_blocks >= 1 && n_blocks <= SLAB_BLOCKS);
    allocator_forget(a, slab);
    set_kept(a, slab, true);
    hash_put(&a->kept, slab, owner);
    if (n_blocks < SLAB_BLOCKS)
        hash_put(&a->kept_part, slab, (void *)(uintptr_t)n_blocks);
}

void *allocator_owner(const struct allocator *a, uint32_t slab)
{
    return hash_get(&a->kept, slab);
}

void allocator_forget(struct allocator *a, uint32_t slab)
{
    if (!is_kept(a, slab))
        return;
    set_kept(a, slab, false);
    hash_remove(&a->kept, slab);
    hash_remove(&a->kept_part, slab);
}

void allocator_overwrite(struct allocator *a, uint64_t place)
{
    /* A value that has only a part of its slab survives a write to the rest. */
    uintptr_t n_blocks = (uintptr_t)hash_get(&a->kept_part, slab_of(place));
    if (n_blocks == 0 || place % SLAB_BLOCKS < n_blocks)
        allocator_forget(a, slab_of(place));
}

void allocator_pin(struct allocator *a, struct slab_pin *pin)
{
    list_push_back(&a->pins, &pin->link);
    a->pinned_blocks += pin->n * SLAB_BLOCKS;
}

void allocator_unpin(struct allocator *a, struct slab_pin *pin)
{
    assert(a->pinned_blocks >= pin->n * SLAB_BLOCKS);
    list_remove(&pin->link);
    a->pinned_blocks -= pin->n * SLAB_BLOCKS;
}

bool allocator_is_pinned(const struct allocator *a, uint32_t slab)
{
    list_for_each(n, &a->pins) {
        const struct slab_pin *pin = container_of(n, struct slab_pin, link);
        for (uint32_t i = 0; i < pin->n; i++)
            if (pin->slab[i] == slab)
                return true;
    }
    return false;
}

/* ---- units ---- */

struct unit_range allocator_find_units(struct allocator *a, enum unit_state state, uint32_t most)
{
    if (a->units[state] == 0)
        return (struct unit_range){0};

    /* The search skips whole zones first. */
    while (a->zone[a->lowest_zone[state]]->units[state] == 0)
        a->lowest_zone[state]++;
    struct unit_range r = {.first = a->lowest_zone[state] * ZONE_UNITS, .n = 1};
    while (unit_state(a, r.first) != state)
        r.first++;

    while (r.n < most && (r.first + r.n) % a->units_per_extent != 0 &&
           unit_state(a, r.first + r.n) == state)
        r.n++;
    return r;
}

static bool is_idle(const struct allocator *a, uint32_t unit, bool spare_kept)
{
    const struct zone *z = zone_of(a, unit * UNIT_SLABS);
    if (!is_empty(z, unit) || allocator_is_young(a, unit))
        return false;
    for (uint32_t slab = unit * UNIT_SLABS; slab < (unit + 1) * UNIT_SLABS; slab++)
        if ((spare_kept && is_kept(a, slab)) || allocator_is_pinned(a, slab))
            return false;
    return true;
}

struct unit_range allocator_find_idle_units(const struct allocator *a, uint32_t most,
                                            bool spare_kept)
{
    for (uint32_t unit = a->n_units; unit-- > 0;) {
        /* Skip the rest of a zone that has no empty unit. */
        if (a->zone[unit / ZONE_UNITS]->empty_units == 0) {
            unit -= unit % ZONE_UNITS;
            continue;
        }

        if (!is_idle(a, unit, spare_kept))
            continue;
        struct unit_range r = {.first = unit, .n = 1};
        while (r.n < most && r.first % a->units_per_extent != 0 &&
               is_idle(a, r.first - 1, spare_kept)) {
            r.first--;
            r.n++;
        }
        return r;
    }
    return (struct unit_range){0};
}

void allocator_set_units(struct allocator *a, struct unit_range range, enum unit_state state)
{
    for (uint32_t unit = range.first; unit < range.first + range.n; unit++) {
        for (uint32_t slab = unit * UNIT_SLABS; slab < (unit + 1) * UNIT_SLABS; slab++) {
            assert(used_mask(a, slab) == 0);
            if (state == UNIT_ABSENT)
                allocator_forget(a, slab);
        }
        set_unit(a, unit, state);
    }
}

/* ---- invariants ---- */

void allocator_check(const struct allocator *a)
{
    uint64_t free_count[FREE_KINDS + 1] = {0}, pending = 0, loose = 0, kept = 0;
    for (uint32_t slab = 0; slab < n_slabs(a); slab++) {
        const struct zone *z = zone_of(a, slab);
        uint16_t used = used_mask(a, slab);
        uint16_t pending_mask = mask_at(z->pending, slab), loose_mask = mask_at(z->loose, slab);
        assert((pending_mask & loose_mask) == 0 && ((pending_mask | loose_mask) & ~used) == 0);
        assert(used == 0 || unit_state(a, slab / UNIT_SLABS) == UNIT_PROVISIONED);
        assert(is_kept(a, slab) == (allocator_owner(a, slab) != NULL));

        free_count[kind_of(z, slab)] += SLAB_BLOCKS - count_blocks(used);
        pending += count_blocks(pending_mask);
        loose += count_blocks(loose_mask);
        kept += is_kept(a, slab);
    }

    for (unsigned kind = 0; kind < FREE_KINDS; kind++) {
        uint64_t in_zones = 0;
        for (uint32_t i = 0; i < a->n_zones; i++)
            in_zones += a->zone[i]->free_blocks[kind];
        assert(a->free_blocks[kind] == free_count[kind] && in_zones == free_count[kind]);
    }

    for (uint32_t i = 0; i < a->n_zones; i++) {
        uint32_t empty = 0;
        for (uint32_t unit = 0; unit < ZONE_UNITS; unit++)
            empty += is_empty(a->zone[i], unit);
        assert(a->zone[i]->empty_units == empty);
    }

    assert(a->pending_blocks == pending && a->loose_blocks == loose && a->kept.n == kept);
}
