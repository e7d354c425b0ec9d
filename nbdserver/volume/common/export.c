/* SPDX-License-Identifier: Apache-2.0 */
/* Converts between the bytes of a request and whole blocks: see export.h. */
#include "nbdserver/volume/common/export.h"

#include "base/proto/nbd.h"

#define PIECE_BYTES (EXPORT_PIECE_BLOCKS * BLOCK_SIZE)

static_assert(EXPORT_PIECES_MAX >= (32u << 20) / PIECE_BYTES + 1,
              "32 MiB at any offset touch one piece more than at an aligned one");

uint32_t export_cut(uint64_t offset, uint32_t length, uint32_t off[EXPORT_PIECES_MAX],
                    uint32_t len[EXPORT_PIECES_MAX])
{
    uint32_t n = 0;
    while (length > 0) {
        assert(n < EXPORT_PIECES_MAX);
        uint32_t to_boundary = PIECE_BYTES - (uint32_t)(offset % PIECE_BYTES);
        /*
         * Buffers are 4 KiB-aligned, so the offset within the first block is the offset within the
         * buffer. Every piece except the first begins on a boundary.
         */
        off[n] = (uint32_t)(offset % BLOCK_SIZE);
        len[n] = length < to_boundary ? length : to_boundary;
        offset += len[n];
        length -= len[n];
        n++;
    }
    return n;
}

void export_drop_read_data(struct export_request *r)
{
    while (r->op == EXPORT_READ && r->n_pieces > 0)
        buf_unref(r->data[--r->n_pieces]);
}

void export_set_extents(struct export_request *r, const struct status_extent *extent, uint32_t n)
{
    struct export_extent *to = (struct export_extent *)(void *)r->data[0]->data;
    uint64_t at = r->offset, end = r->offset + r->length, block = r->offset / BLOCK_SIZE;
    uint32_t k = 0;
    for (uint32_t i = 0; i < n && at < end; i++) {
        uint32_t flags = extent[i].flags & STATUS_EXTENT_CHANGED
                             ? NBD_STATE_DIRTY
                             : extent[i].flags & (STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO);
        if (k == 0 || to[k - 1].flags != flags)
            to[k++] = (struct export_extent){.flags = flags};
        block += extent[i].nblocks;
        uint64_t stop = min_u64(block * BLOCK_SIZE, end);
        to[k - 1].length += stop - at;
        at = stop;
    }
    assert(k > 0);
    r->n_status_extents = k;
}
