/* SPDX-License-Identifier: Apache-2.0 */
/* Small helpers that all modules of the store use. */
#ifndef QBD_REPLICA_STORE_COMMON_UTIL_H
#define QBD_REPLICA_STORE_COMMON_UTIL_H

#include "base/io/error.h"
#include "base/util/bits.h"

#define MIB_BLOCKS (UINT64_C(1) << (20 - BLOCK_SHIFT))

/* These functions abort if there is no memory, because a restart is better than an incomplete
 * index. The caller releases the memory with free(). */

/* Returns n zeroed pages that are aligned for direct I/O. */
void *store_alloc_pages(size_t n);
/* Makes room for at least n elements in an array of *cap elements, and returns the array. New
 * elements are zero. */
MUST_USE void *store_reserve(void *array, uint32_t *cap, uint32_t n, size_t size);

/* A free list of objects of one size, for objects that come and go with every request. It keeps a
 * limited number of them. The owner sets `size`. */
struct store_pool {
    size_t size;
    void *free;
    uint32_t n_free;
};
void *store_pool_get(struct store_pool *p); /* The object's contents are undefined. */
void store_pool_put(struct store_pool *p, void *object);
void store_pool_drain(struct store_pool *p); /* Frees the objects that the pool keeps. */

#endif
