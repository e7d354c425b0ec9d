/* SPDX-License-Identifier: Apache-2.0 */
/* See pace.h. In any interval, the bytes taken are at most ceiling * time plus one burst. */
#include "replica/shard/pace.h"

#include "base/api/resync_rate.h"

#define PACE_BURST_NS (100 * NS_PER_MS) /* Unused allowance expires after this time. */

static uint64_t bytes_in(uint64_t rate, uint64_t elapsed_ns)
{
    return (uint64_t)((unsigned __int128)rate * elapsed_ns / NS_PER_S);
}

void pace_init(struct pace *p, uint64_t floor, uint64_t ceiling, unsigned n_shards, uint64_t now_ns)
{
    ceiling = ceiling ? ceiling : RESYNC_CEILING_DEFAULT_BYTES_PER_S;
    floor = min_u64(floor ? floor : RESYNC_FLOOR_DEFAULT_BYTES_PER_S, ceiling);
    *p = (struct pace){.floor = (floor + n_shards - 1) / n_shards,
                       .ceiling = (ceiling + n_shards - 1) / n_shards,
                       .at_ns = now_ns};
}

void pace_give_way(struct pace *p, uint64_t until_ns)
{
    if (p->gentle_until_ns < until_ns)
        p->gentle_until_ns = until_ns;
}

bool pace_is_gentle(const struct pace *p, uint64_t now_ns)
{
    return now_ns < p->gentle_until_ns;
}

bool pace_allows(struct pace *p, uint64_t now_ns)
{
    uint64_t elapsed_ns = now_ns - p->at_ns;
    int64_t burst_bytes = (int64_t)bytes_in(p->ceiling, PACE_BURST_NS) + 1;

    p->allowance += (int64_t)bytes_in(p->ceiling, elapsed_ns < NS_PER_S ? elapsed_ns : NS_PER_S);
    p->at_ns = now_ns;
    if (p->allowance > burst_bytes)
        p->allowance = burst_bytes;

    return p->allowance > 0;
}

void pace_take(struct pace *p, uint64_t bytes)
{
    p->allowance -= (int64_t)bytes;
}

void pace_refund(struct pace *p, uint64_t bytes)
{
    p->allowance += (int64_t)bytes;
}

uint64_t pace_next(const struct pace *p, uint64_t now_ns)
{
    if (p->allowance > 0)
        return now_ns;
    return now_ns + (uint64_t)((unsigned __int128)(1 - p->allowance) * NS_PER_S / p->ceiling) + 1;
}
