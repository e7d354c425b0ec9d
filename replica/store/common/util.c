/* SPDX-License-Identifier: Apache-2.0 */
/* See util.h. */
#include "replica/store/common/util.h"

#include <stdlib.h>

#include "base/util/must.h"

#define POOL_KEEP_BYTES (1u << 20)

void *store_alloc_pages(size_t n)
{
    void *pages = aligned_alloc(BLOCK_SIZE, n * BLOCK_SIZE);
    if (!pages)
        must_fail();
    return memset(pages, 0, n * BLOCK_SIZE);
}

void *store_reserve(void *array, uint32_t *cap, uint32_t n, size_t size)
{
    if (n <= *cap)
        return array;

    uint32_t old = *cap;

    /* At least doubling keeps the number of reallocations small. */
    *cap = (uint32_t)max_u64(n, 2 * (uint64_t)old);
    uint8_t *larger = must_realloc(array, *cap * size);
    memset(larger + old * size, 0, (*cap - old) * size);
    return larger;
}

/* A free object holds the pointer to the next free object in its first bytes. */
void *store_pool_get(struct store_pool *p)
{
    void *object = p->free;
    if (!object)
        return must_realloc(NULL, p->size);

    memcpy(&p->free, object, sizeof p->free);
    p->n_free--;
    return object;
}

void store_pool_put(struct store_pool *p, void *object)
{
    if (p->n_free * p->size >= POOL_KEEP_BYTES) {
        free(object);
        return;
    }

    memcpy(object, &p->free, sizeof p->free);
    p->free = object;
    p->n_free++;
}

void store_pool_drain(struct store_pool *p)
{
    while (p->free)
        free(store_pool_get(p));
}
