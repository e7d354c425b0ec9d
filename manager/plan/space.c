/* SPDX-License-Identifier: Apache-2.0 */
/* See space.h. */
#include "manager/plan/space.h"

#include "base/proto/entry.h"
#include "base/proto/layout.h"

#define EMPTY_MEMBER_BYTES (64u << 10) /* Even a member without data needs some pages. */
#define REGION_BYTES ((uint64_t)REGION_BLOCKS * BLOCK_SIZE)

unsigned space_limit_percent(enum space_purpose purpose)
{
    static const unsigned limits[] = {
        [SPACE_FOR_REDUNDANCY] = 100, [SPACE_FOR_WRITES] = 100,  [SPACE_FOR_JOB] = 95,
        [SPACE_FOR_HEALING] = 90,     [SPACE_FOR_SNAPSHOT] = 85, [SPACE_FOR_VOLUME] = 85,
        [SPACE_FOR_BALANCE] = 70,
    };
    return limits[purpose];
}

uint64_t space_share(uint64_t capacity, enum space_purpose purpose)
{
    return capacity / 100 * space_limit_percent(purpose) +
           capacity % 100 * space_limit_percent(purpose) / 100;
}

/* Returns the higher of `percent` and the fill of this capacity. */
static double at_least(double percent, uint64_t used, uint64_t capacity)
{
    double other = used >= capacity ? 100 : 100.0 * (double)used / (double)capacity;
    return other > percent ? other : percent;
}

double plan_fill_percent(const struct plan_shard *s)
{
    double percent = at_least(0, s->used_bytes, max_u64(s->capacity_bytes, s->limit_bytes));

    /* The shards of the disk share the free space of one file system. */
    if (s->limit_bytes > s->capacity_bytes)
        percent = at_least(percent, s->used_bytes + s->others_used_bytes,
                           s->capacity_bytes + s->others_capacity_bytes);

    if (s->groups_max)
        percent = at_least(percent, s->groups, s->groups_max);
    return s->regions_max ? at_least(percent, s->regions, s->regions_max) : percent;
}

bool space_admits_fill(double fill_percent, enum space_purpose purpose)
{
    return fill_percent < space_limit_percent(purpose);
}

bool space_admits(const struct plan_shard *s, enum space_purpose purpose)
{
    return space_admits_fill(plan_fill_percent(s), purpose);
}

bool space_admits_members(uint32_t n, uint32_t n_max, enum space_purpose purpose)
{
    return space_admits_fill(at_least(0, n, n_max), purpose);
}

int64_t space_room_bytes(const struct plan_shard *s, enum space_purpose purpose)
{
    uint64_t own_limit = space_share(max_u64(s->capacity_bytes, s->limit_bytes), purpose);
    int64_t own = (int64_t)own_limit - (int64_t)s->used_bytes;
    if (s->limit_bytes <= s->capacity_bytes)
        return own;

    /* The shards of the disk share the free space of one file system. */
    uint64_t common_limit = space_share(s->capacity_bytes + s->others_capacity_bytes, purpose);
    int64_t common = (int64_t)common_limit - (int64_t)(s->used_bytes + s->others_used_bytes);
    return common < own ? common : own;
}

/* The trash keeps its places for members, because a creation cannot wait for a purge. */
struct plan_shard space_without_trash(struct plan_shard s)
{
    s.used_bytes = minus_u64(s.used_bytes, s.trash_bytes);
    s.others_used_bytes = minus_u64(s.others_used_bytes, s.others_trash_bytes);
    s.regions = (uint32_t)minus_u64(s.regions, s.trash_regions);
    return s;
}

/* A map has at most one page for each block, and one for each chunk. */
uint64_t space_map_bytes(uint64_t bytes, uint64_t size_bytes, uint64_t all_maps_bytes)
{
    uint64_t most = min_u64(bytes, max_u64(bytes, size_bytes) / CHUNK_BLOCKS);
    return min_u64(most, max_u64(all_maps_bytes, bytes / CHUNK_BLOCKS));
}

/* A shard refuses writes unless it has room for two of the largest ones of each open group. A
 * member that is not urgent must leave that room, also for itself. */
static uint64_t room_for_writes(const struct plan_shard *s, struct space_demand d)
{
    bool may_wait = d.purpose == SPACE_FOR_HEALING || d.purpose == SPACE_FOR_BALANCE;
    if (!may_wait || !d.adds_member || d.bytes == 0 || s->open_groups == 0)
        return 0;
    return UINT64_C(2) * (s->open_groups + 1) * CHARGE_MAX_BLOCKS * BLOCK_SIZE;
}

enum space_answer space_ask(const struct plan_shard *s, struct space_demand d)
{
    struct plan_shard peak = *s;
    peak.used_bytes += max_u64(d.bytes, d.adds_member ? EMPTY_MEMBER_BYTES : 0);
    peak.regions += (uint32_t)(d.bytes / REGION_BYTES);
    peak.groups += d.adds_member;

    /* The limit of the purpose applies to the fill that lasts. */
    struct plan_shard lasting = d.counts_freed ? space_without_trash(peak) : peak;
    lasting.used_bytes = minus_u64(lasting.used_bytes, d.counts_freed ? s->transient_bytes : 0);
    if (peak.groups > peak.groups_max || !space_admits(&lasting, d.purpose))
        return SPACE_REFUSED;

    /* Transient bytes become free only after healing has finished, so healing cannot use them. */
    peak.used_bytes += d.map_bytes + room_for_writes(s, d);
    if (space_admits(&peak, SPACE_FOR_WRITES))
        return SPACE_GRANTED;

    peak = space_without_trash(peak);
    return d.counts_freed && space_admits(&peak, SPACE_FOR_WRITES) ? SPACE_AFTER_PURGE
                                                                   : SPACE_REFUSED;
}
