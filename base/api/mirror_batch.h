/* SPDX-License-Identifier: Apache-2.0 */
/* The blocks that one request of a mirror's round asks for, and the reply
 * (docs/internals/mirror.md#the-transfer).
 *
 * The reply is one zstd frame (RFC 8878) with a checksum. It contains the data of the blocks in the
 * state BATCH_DATA, and then one byte with the state of each requested block. */
#ifndef QBD_BASE_API_MIRROR_BATCH_H
#define QBD_BASE_API_MIRROR_BATCH_H

#include <jansson.h>

#include "base/util/types.h"

#define BATCH_BLOCKS_MAX 1024u
#define BATCHES_PER_TURN 8u   /* A run asks for at most so many at once. */
#define BATCH_HASH_DIGITS 32u /* The start of a block's SHA-256 hash, in hex. */
#define BATCH_LOST_DIGIT '-'  /* All digits of a lost block's hash. */
/* The lost ranges that a secondary records of a volume. A full list may be incomplete. */
#define MIRROR_LOST_RANGES_MAX 16u
#define BATCH_BUFFER_BYTES ((size_t)BATCH_BLOCKS_MAX * (BLOCK_SIZE + 1))

enum batch_state {
    BATCH_DATA,
    BATCH_ZERO,
    BATCH_EQUAL, /* The block has the hash that the request has given. */
    BATCH_LOST,  /* No replica can read the block, or it has a lost sector. */
};

struct mirror_batch {
    uint32_t n;
    uint64_t block[BATCH_BLOCKS_MAX]; /* In ascending order. */
    uint8_t state[BATCH_BLOCKS_MAX];  /* enum batch_state. mirror_batch_decode() sets it. */
};

/* Counts the adjacent blocks in the same state from index i on, up to ENTRY_MAX_BLOCKS. */
uint32_t mirror_batch_run(const struct mirror_batch *b, uint32_t i);

/* The blocks as an array of [first, count]. The parser checks untrusted input. */
json_t *mirror_batch_to_json(const struct mirror_batch *b);
MUST_USE bool mirror_batch_from_json(const json_t *json, struct mirror_batch *ret);

/* In these functions, `buffer` has BATCH_BUFFER_BYTES. */

/* A buffer with n blocks has a byte for each behind them, which is not 0 if the block is lost. */
static inline uint8_t *mirror_batch_lost_flags(uint8_t *buffer, uint32_t n)
{
    return buffer + (size_t)n * BLOCK_SIZE;
}

/* Returns the hashes of the buffer's first n blocks, as one string. */
json_t *mirror_batch_hashes(uint8_t *buffer, uint32_t n);
/* Returns the reply for the buffer's first n blocks, which the caller frees. `hashes` is "", or has
 * one hash for each block. The call overwrites the buffer. */
void *mirror_batch_encode(uint8_t *buffer, uint32_t n, const char *hashes, size_t *ret_bytes);
/* Puts the data of an untrusted reply into the buffer, without gaps for the other blocks. */
MUST_USE bool mirror_batch_decode(struct mirror_batch *b, const void *reply, size_t reply_bytes,
                                  uint8_t *buffer);
/* Changes each lost block of a decoded batch into data with the marks of lost_sector.h. */
void mirror_batch_mark_lost(struct mirror_batch *b, uint8_t *buffer, const struct uuid *cluster);

#endif
