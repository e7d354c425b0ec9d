/* SPDX-License-Identifier: Apache-2.0 */
/* Decides whether the small reads of a group go through the host's page cache
 * (docs/internals/store.md#the-page-cache). The choice affects only speed.
 *
 * A miss in the cache costs more than a direct read, so reads go around it while few would hit. A
 * fixed *sample* of the blocks always uses the cache, and its hits stand for those of all. */
#ifndef QBD_REPLICA_STORE_COMMON_CACHE_USE_H
#define QBD_REPLICA_STORE_COMMON_CACHE_USE_H

#include "base/util/types.h"

/* A zeroed struct chooses the cache. */
struct cache_use {
    uint32_t loss; /* It grows with the sample's misses, and shrinks with its hits. */
};

enum cache_path {
    CACHE_AROUND,
    CACHE_THROUGH,
    CACHE_SAMPLE, /* The read goes through the cache, and must call cache_use_note(). */
};

/* Chooses the path of a read that begins at this block of the group. */
enum cache_path cache_use_choose(struct cache_use *c, uint64_t block);
void cache_use_note(struct cache_use *c, bool was_hit, uint64_t latency_ns);

#endif
