/* SPDX-License-Identifier: Apache-2.0 */
/* Types shared by every layer: sizes, identities and time.
 *
 * All integers on the wire and on disk are little-endian. The code runs only on little-endian
 * hosts, so it can read and write fixed-layout structs in place. */
#ifndef QBD_BASE_UTIL_TYPES_H
#define QBD_BASE_UTIL_TYPES_H

#include <assert.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "qbd's formats are little-endian");

#define MUST_USE __attribute__((warn_unused_result))
#define PRINTF_LIKE(f, a) __attribute__((format(printf, f, a)))
#define container_of(p, type, member) ((type *)((char *)(p)-offsetof(type, member)))
#define ARRAY_LEN(a) (sizeof(a) / sizeof((a)[0]))

#define BLOCK_SIZE 4096u /* the unit of checksums, entries and device I/O */
#define BLOCK_SHIFT 12
#define ENTRY_MAX_BLOCKS 256u /* a WRITE entry carries at most 1 MiB */
#define ENTRY_MAX_BYTES (ENTRY_MAX_BLOCKS * BLOCK_SIZE)
#define ENTRY_MAX_RANGE_BLOCKS 16384u /* a TRIM or ZERO entry covers at most 64 MiB */
/* A group's addresses are divided into chunks of 1 MiB and regions of 256 MiB. They are the units
 * of a replica's map, of resync and of scrub. */
#define CHUNK_BLOCKS 256u
#define REGION_CHUNKS 256u
#define REGION_BLOCKS (REGION_CHUNKS * CHUNK_BLOCKS)
/* The size of the name of a replica, a front end or a volume, in UTF-8 with its final NUL. */
#define NAME_MAX_BYTES 64
#define ADDRESS_MAX_BYTES 112 /* "unix:PATH" or "HOST:PORT" */

/* 128 random bits that identify a cluster, a replica's disk or a proposer's process. All zeroes
 * mean "none". */
struct uuid {
    uint8_t b[16];
};

static inline bool bytes_are_zero(const void *p, size_t n)
{
    const uint8_t *bytes = p;
    return n == 0 || (bytes[0] == 0 && memcmp(bytes, bytes + 1, n - 1) == 0);
}

static inline bool uuid_equal(const struct uuid *a, const struct uuid *b)
{
    return memcmp(a->b, b->b, sizeof a->b) == 0;
}

static inline bool uuid_is_zero(const struct uuid *a)
{
    static const struct uuid zero;
    return uuid_equal(a, &zero);
}

#define NS_PER_MS UINT64_C(1000000)
#define NS_PER_S UINT64_C(1000000000)

/* Returns a - b, or 0 if b is larger. */
static inline uint64_t minus_u64(uint64_t a, uint64_t b)
{
    return a > b ? a - b : 0;
}

static inline uint64_t min_u64(uint64_t a, uint64_t b)
{
    return a < b ? a : b;
}

static inline uint64_t max_u64(uint64_t a, uint64_t b)
{
    return a > b ? a : b;
}

#endif
