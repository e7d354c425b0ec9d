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
#define BATCH_BUFFER_BYTES ((size_t)BATCH_BLOCKS_MAX * (BLOCK_SIZE + 1))

enum batch_state {
    BATCH_DATA,
    BATCH_ZERO,
    BATCH_EQUAL, /* The block has the hash that the request has given. */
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

/* Returns the hashes of the buffer's first n blocks, as one string. */
json_t *mirror_batch_hashes(const uint8_t *buffer, uint32_t n);
/* Returns the reply for the buffer's first n blocks, which the caller frees. `hashes` is "", or has
 * one hash for each block. The call overwrites the buffer. */
void *mirror_batch_encode(uint8_t *buffer, uint32_t n, const char *hashes, size_t *ret_bytes);
/* Puts the data of an untrusted reply into the buffer, without gaps for the other blocks. */
MUST_USE bool mirror_batch_decode(struct mirror_batch *b, const void *reply, size_t reply_bytes,
                                  uint8_t *buffer);

#endif
