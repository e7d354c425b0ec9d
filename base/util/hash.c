/* SPDX-License-Identifier: Apache-2.0 */
/* Linear probing without tombstones (Knuth, TAOCP volume 3, section 6.4, algorithms L and R).
 *
 * Invariants:
 * - At most half of the slots are in use, so every search ends at an empty slot.
 * - No empty slot lies between a key's home slot and the slot that holds the key. */
#include "base/util/hash.h"

#include <stdio.h>
#include <stdlib.h>

#define CAP_MIN 16u

/* Fibonacci hashing. The high bits of the product depend on all bits of the key. */
static uint32_t home(const struct hash *h, uint64_t key)
{
    key ^= key >> 32;
    return (uint32_t)(key * UINT64_C(0x9e3779b97f4a7c15) >> (64 - __builtin_ctz(h->cap)));
}

/* Returns the key's slot, or the empty slot where it belongs. */
static struct hash_slot *find(const struct hash *h, uint64_t key)
{
    uint32_t i = home(h, key);
    while (h->slot[i].value && h->slot[i].key != key)
        i = (i + 1) & (h->cap - 1);
    return &h->slot[i];
}

static void resize(struct hash *h, uint32_t cap)
{
    struct hash old = *h;
    h->slot = calloc(cap, sizeof *h->slot);
    h->cap = cap;
    if (!h->slot) {
        fputs("out of memory for a hash table\n", stderr);
        abort();
    }

    for (uint32_t i = 0; i < old.cap; i++)
        if (old.slot[i].value)
            *find(h, old.slot[i].key) = old.slot[i];
    free(old.slot);
}

void *hash_get(const struct hash *h, uint64_t key)
{
    return h->n > 0 ? find(h, key)->value : NULL;
}

void hash_put(struct hash *h, uint64_t key, void *value)
{
    assert(value);
    if (h->n >= h->cap / 2)
        resize(h, h->cap ? 2 * h->cap : CAP_MIN);

    struct hash_slot *s = find(h, key);
    h->n += !s->value;
    *s = (struct hash_slot){key, value};
}

void *hash_remove(struct hash *h, uint64_t key)
{
    struct hash_slot *s = h->n > 0 ? find(h, key) : NULL;
    void *value = s ? s->value : NULL;
    if (!value)
        return NULL;

    /* Close the hole by moving later keys back, because a search would stop at it. */
    uint32_t mask = h->cap - 1, hole = (uint32_t)(s - h->slot);
    for (uint32_t i = (hole + 1) & mask; h->slot[i].value; i = (i + 1) & mask) {
        /* A key may move into the hole only if that does not put it before its home slot. */
        if (((i - home(h, h->slot[i].key)) & mask) >= ((i - hole) & mask)) {
            h->slot[hole] = h->slot[i];
            hole = i;
        }
    }
    h->slot[hole].value = NULL;

    if (--h->n < h->cap / 16 && h->cap > CAP_MIN)
        resize(h, h->cap / 2);
    return value;
}

void hash_free(struct hash *h)
{
    free(h->slot);
    *h = (struct hash){0};
}
