/* SPDX-License-Identifier: Apache-2.0 */
/* The space that the data of a restore or an import takes on a disk. Each chunk with data needs a
 * page of the map, so scattered blocks take up to twice their size. */
#ifndef QBD_TOOLS_LIB_TRANSFER_FOOTPRINT_H
#define QBD_TOOLS_LIB_TRANSFER_FOOTPRINT_H

#include "base/util/types.h"

/* A zeroed struct stands for no data. */
struct footprint {
    uint64_t n_blocks, n_chunks;
    uint64_t end_block; /* Of the last range that was added. */
};

/* Adds the whole blocks that a range touches. The ranges must come in ascending order. */
static inline void footprint_add(struct footprint *f, uint64_t offset, uint64_t length)
{
    uint64_t first = max_u64(offset / BLOCK_SIZE, f->end_block);
    uint64_t end = (offset + length + BLOCK_SIZE - 1) / BLOCK_SIZE;
    if (length == 0 || end <= first)
        return;

    uint64_t counted_chunks = (f->end_block + CHUNK_BLOCKS - 1) / CHUNK_BLOCKS;
    uint64_t end_chunk = (end + CHUNK_BLOCKS - 1) / CHUNK_BLOCKS;
    f->n_chunks += end_chunk - max_u64(first / CHUNK_BLOCKS, counted_chunks);
    f->n_blocks += end - first;
    f->end_block = end;
}

/* Adds the blocks that are not zero. `offset` and `length` are multiples of BLOCK_SIZE. */
static inline void footprint_add_data(struct footprint *f, uint64_t offset, const uint8_t *data,
                                      size_t length)
{
    for (size_t at = 0; at < length; at += BLOCK_SIZE)
        if (!bytes_are_zero(data + at, BLOCK_SIZE))
            footprint_add(f, offset + at, BLOCK_SIZE);
}

/* Returns the bytes to reserve. The manager adds the map that dense data needs. */
static inline uint64_t footprint_bytes(const struct footprint *f)
{
    uint64_t dense_chunks = (f->n_blocks + CHUNK_BLOCKS - 1) / CHUNK_BLOCKS;
    return (f->n_blocks + minus_u64(f->n_chunks, dense_chunks)) * BLOCK_SIZE;
}

#endif
