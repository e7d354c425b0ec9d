/* SPDX-License-Identifier: Apache-2.0 */
/* Bitmaps in arrays of 64-bit words. Bit i is bit i % 64 of word i / 64. */
#ifndef QBD_BASE_UTIL_BITS_H
#define QBD_BASE_UTIL_BITS_H

#include "base/util/types.h"

static inline bool bit_get(const uint64_t *map, uint64_t i)
{
    return map[i / 64] >> (i % 64) & 1;
}

static inline void bit_set(uint64_t *map, uint64_t i)
{
    map[i / 64] |= UINT64_C(1) << (i % 64);
}

static inline void bit_clear(uint64_t *map, uint64_t i)
{
    map[i / 64] &= ~(UINT64_C(1) << (i % 64));
}

static inline void bit_assign(uint64_t *map, uint64_t i, bool on)
{
    (on ? bit_set : bit_clear)(map, i);
}

/* Returns the number of set bits. n_bits must be a multiple of 64, here and in bits_next(). */
static inline uint32_t bits_count(const uint64_t *map, uint32_t n_bits)
{
    uint32_t n = 0;
    for (uint32_t w = 0; w < n_bits / 64; w++)
        n += map[w] ? (uint32_t)__builtin_popcountll(map[w]) : 0;
    return n;
}

/* Returns the first set bit at or after `from`, or n_bits if there is none. */
static inline uint32_t bits_next(const uint64_t *map, uint32_t from, uint32_t n_bits)
{
    for (uint32_t i = from; i < n_bits; i = (i | 63) + 1) {
        uint64_t rest = map[i / 64] >> (i % 64);
        if (rest)
            return i + (uint32_t)__builtin_ctzll(rest);
    }
    return n_bits;
}

static inline bool bits_any(const uint64_t *map, uint32_t n_bits)
{
    return bits_next(map, 0, n_bits) < n_bits;
}

#define bits_for_each(i, map, n_bits) \
    for (uint32_t i = bits_next(map, 0, n_bits); i < (n_bits); i = bits_next(map, i + 1, n_bits))

#endif
