/* SPDX-License-Identifier: Apache-2.0 */
/* The positions and contents of the cells of checks/history.h. A cell lies within one block,
 * because a block is the unit of linearizability. The bytes between cells are ignored. There are
 * two areas:
 * - Large cells have 8 or 512 bytes and begin at any offset, so that most requests are
 *   unaligned. Every 8 bytes hold the number of the write, mixed with the position.
 * - Byte cells lie in a few blocks that all clients write concurrently. They reveal a byte that
 *   a read-modify-write loses. Each holds its number of writes, up to 255.
 *
 * A cell of zeroes has the value 0. */
#ifndef QBD_TESTS_SIM_WORKLOAD_CELLS_H
#define QBD_TESTS_SIM_WORKLOAD_CELLS_H

#include "base/util/types.h"

#define CELL_TORN UINT32_MAX

struct cell_area {
    uint32_t first, n; /* cells */
    uint32_t block, n_blocks;
    uint32_t per_block;
    uint32_t bytes; /* of a cell */
    /* In each block, the first cell begins at `phase`, and the cells are `stride` bytes apart. */
    uint32_t phase, stride;
};

struct cells {
    struct cell_area area[2]; /* large cells, byte cells (n may be 0) */
    uint32_t n;
    uint8_t *byte_count;  /* The number of used values of each byte cell. */
    uint32_t *byte_write; /* The write of each value, with 256 entries for each cell. */
};

/* The caller first sets the sizes and positions in area[]. */
void cells_init(struct cells *c);
void cells_free(struct cells *c);
const struct cell_area *cells_area(const struct cells *c, uint32_t cell);
uint64_t cells_offset(const struct cells *c, uint32_t cell);

/* Fills n cells in `data`, which holds the volume's bytes from `offset` on. Returns false, and
 * changes nothing, if a byte cell has no value left. */
bool cells_fill(struct cells *c, uint8_t *data, uint64_t offset, uint32_t first, uint32_t n,
                uint32_t write);
bool cells_may_fill(const struct cells *c, uint32_t first, uint32_t n);
/* Returns the number of the write in this cell, or CELL_TORN if no single write matches. */
uint32_t cells_parse(const struct cells *c, const uint8_t *data, uint64_t offset, uint32_t cell);
/* Counts the cells in the whole blocks of a range, which a TRIM zeroes. */
uint32_t cells_in_whole_blocks(const struct cells *c, uint64_t offset, uint64_t end,
                               uint32_t *first);

#endif
