/* SPDX-License-Identifier: Apache-2.0 */
/* Simulates the host's page cache for dev_read_cached().
 *
 * A cached read loads its pages and reads a few ahead. A cached page does not show later damage
 * of the disk, and a read that hits the cache suffers no disk fault. A write invalidates its
 * range when it begins and when it ends. Sometimes a stale page remains, because the product
 * must not depend on the cache. The cache survives a killed process, but not a power cut.
 *
 * The cache draws no random numbers and changes no latency, so it changes a history only through
 * its contents. */
#include "tests/sim/world/disk.h"

#include <stdlib.h>

#include "base/util/must.h"

#define CACHE_SLOTS 128u /* The cache is direct-mapped. */
#define READ_AHEAD_PAGES 3u
#define STALE_ONE_IN 16u

struct sim_cached {
    bool valid;
    uint64_t no;
    uint8_t data[BLOCK_SIZE];
};

static struct sim_cached *slot_of(const struct sim_disk *d, uint64_t no)
{
    return d->cache ? d->cache[no % CACHE_SLOTS] : NULL;
}

static struct sim_cached *find(const struct sim_disk *d, uint64_t no)
{
    struct sim_cached *c = slot_of(d, no);
    return c && c->valid && c->no == no ? c : NULL;
}

bool sim_cache_has(const struct sim_disk *d, uint64_t off, uint64_t len)
{
    for (uint64_t i = 0; i < len; i += BLOCK_SIZE)
        if (!find(d, (off + i) / BLOCK_SIZE))
            return false;
    return true;
}

bool sim_cache_get(const struct sim_disk *d, uint64_t off, uint8_t *to, uint64_t len)
{
    if (!sim_cache_has(d, off, len))
        return false;
    for (uint64_t i = 0; i < len; i += BLOCK_SIZE)
        memcpy(to + i, find(d, (off + i) / BLOCK_SIZE)->data, BLOCK_SIZE);
    return true;
}

static void put(struct sim_disk *d, uint64_t no)
{
    if (find(d, no) || sim_media_spoiled(d, no * BLOCK_SIZE, BLOCK_SIZE))
        return;
    if (!d->cache)
        d->cache = must_calloc(CACHE_SLOTS, sizeof d->cache[0]);
    struct sim_cached **c = &d->cache[no % CACHE_SLOTS];
    if (!*c)
        *c = malloc(sizeof **c);
    assert(*c);
    (*c)->valid = true;
    (*c)->no = no;
    sim_media_read(d, no * BLOCK_SIZE, (*c)->data, BLOCK_SIZE);
}

void sim_cache_fill(struct sim_disk *d, uint64_t off, uint64_t len)
{
    uint64_t end = off + len + READ_AHEAD_PAGES * BLOCK_SIZE;
    for (uint64_t at = off; at < end && at < d->size_bytes; at += BLOCK_SIZE)
        put(d, at / BLOCK_SIZE);
}

void sim_cache_drop(struct sim_disk *d, uint64_t nth, uint64_t off, uint64_t len)
{
    for (uint64_t i = 0; d->cache && i < len; i += BLOCK_SIZE) {
        uint64_t no = (off + i) / BLOCK_SIZE;
        struct sim_cached *c = find(d, no);
        if (c && sim_mix(sim_mix(nth ^ (uint64_t)d->id << 48) ^ no) % STALE_ONE_IN != 0)
            c->valid = false;
    }
}

void sim_cache_discard(struct sim_disk *d, uint64_t off, uint64_t len)
{
    for (unsigned i = 0; d->cache && i < CACHE_SLOTS; i++) {
        struct sim_cached *c = d->cache[i];
        if (c && c->no * BLOCK_SIZE >= off && c->no * BLOCK_SIZE < off + len)
            c->valid = false;
    }
}

void sim_cache_clear(struct sim_disk *d)
{
    for (unsigned i = 0; d->cache && i < CACHE_SLOTS; i++)
        free(d->cache[i]);
    free(d->cache);
    d->cache = NULL;
}
