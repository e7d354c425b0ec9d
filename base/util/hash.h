/* SPDX-License-Identifier: Apache-2.0 */
/* A hash table from 64-bit keys to pointers, with open addressing. A zeroed struct is an empty
 * table. The table grows and shrinks with its contents, and does not own the values. The program
 * aborts if there is no memory for the table. */
#ifndef QBD_BASE_UTIL_HASH_H
#define QBD_BASE_UTIL_HASH_H

#include "base/util/types.h"

struct hash_slot {
    uint64_t key;
    void *value; /* NULL if the slot is empty */
};

/* To visit all values, look at slot[0] to slot[cap - 1]. Do not change the table meanwhile. */
struct hash {
    struct hash_slot *slot;
    uint32_t cap; /* 0 or a power of two */
    uint32_t n;
};

/* Returns the key's value, or NULL. */
void *hash_get(const struct hash *h, uint64_t key);
/* Adds the key or replaces its value. `value` must not be NULL. */
void hash_put(struct hash *h, uint64_t key, void *value);
/* Removes the key and returns its value, or returns NULL if the key is not in the table. */
void *hash_remove(struct hash *h, uint64_t key);
/* Frees the table's memory and leaves it empty. */
void hash_free(struct hash *h);

#endif
