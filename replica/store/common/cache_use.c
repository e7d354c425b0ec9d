/* SPDX-License-Identifier: Apache-2.0 */
/* See cache_use.h. */
#include "replica/store/common/cache_use.h"

#include "base/util/mark.h"

/* The sample consists of runs of blocks, so that it also sees the kernel's read-ahead. */
#define SAMPLE_RUN_BLOCKS 16u
#define SAMPLE_ONE_IN 16u

/* Each other read takes 1 from the loss, so a few hot blocks outside the sample get the cache too.
 * The loss then grows while less than about a quarter of the sample hits. */
#define MISS_LOSS 64u
#define HIT_GAIN (2 * MISS_LOSS)
#define LOSS_LIMIT (32 * MISS_LOSS)
#define LOSS_MAX (2 * LOSS_LIMIT)

/* Beside a drive that is this slow, the cache costs nothing, and each hit is a gain. */
#define SLOW_MISS_NS (2 * NS_PER_MS)

static bool is_in_sample(uint64_t block)
{
    /* Fibonacci hashing keeps a regular stride from always or never meeting the sample. */
    uint64_t hash = block / SAMPLE_RUN_BLOCKS * UINT64_C(0x9E3779B97F4A7C15);
    return hash <= UINT64_MAX / SAMPLE_ONE_IN;
}

enum cache_path cache_use_choose(struct cache_use *c, uint64_t block)
{
    if (is_in_sample(block))
        return CACHE_SAMPLE;

    c->loss -= c->loss > 0;
    MARK_IF(c->loss > LOSS_LIMIT, "read: goes around the page cache");
    return c->loss > LOSS_LIMIT ? CACHE_AROUND : CACHE_THROUGH;
}

void cache_use_note(struct cache_use *c, bool was_hit, uint64_t latency_ns)
{
    if (was_hit || latency_ns >= SLOW_MISS_NS)
        c->loss = (uint32_t)minus_u64(c->loss, HIT_GAIN);
    else
        c->loss = (uint32_t)min_u64(c->loss + MISS_LOSS, LOSS_MAX);
}
