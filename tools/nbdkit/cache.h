/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps the objects of a backup in memory, and drops the least recently used ones. Several threads
 * may use a cache at the same time. If they need the same object, only one of them fetches it. */
#ifndef QBD_TOOLS_NBDKIT_CACHE_H
#define QBD_TOOLS_NBDKIT_CACHE_H

#include <pthread.h>

#include "base/util/list.h"
#include "tools/lib/transfer/digest.h"
#include "tools/lib/transfer/target.h"

/* Keys are compared as bytes, so the struct has no padding. */
struct cache_key {
    struct digest name;
    uint32_t n_blocks; /* Of the pack, or of the map's region. */
    uint32_t is_map;
};
static_assert(sizeof(struct cache_key) == sizeof(struct digest) + 8, "a key has no padding");

/* Returns 0 and a content that the cache frees, or a negative errno with the reason in `why`. */
typedef int cache_fetch(void *user, const struct cache_key *key, struct blob *ret, struct why *why);

/* All fields are private. */
struct cache {
    cache_fetch *fetch;
    void *user;
    size_t max_bytes;

    pthread_mutex_t lock; /* It protects the following fields, and those of the entries. */
    pthread_cond_t fetched;
    void *tree;         /* All entries, for tsearch(3). */
    struct list unused; /* The entries without a user. The first one is dropped first. */
    size_t bytes;
};

struct cache_entry;

/* The objects that are in use may exceed max_bytes. */
void cache_init(struct cache *c, size_t max_bytes, cache_fetch *fetch, void *user);
/* No entry may be in use. */
void cache_clear(struct cache *c);

/* Returns an entry that stays valid until cache_release(), or NULL if the fetch has failed. A
 * failure is not cached, so the next call fetches again. */
MUST_USE struct cache_entry *cache_get(struct cache *c, const struct cache_key *key,
                                       struct why *why);
const void *cache_content(const struct cache_entry *entry);
void cache_release(struct cache *c, struct cache_entry *entry);

#endif
