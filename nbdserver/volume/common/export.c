/* SPDX-License-Identifier: Apache-2.0 */
/* Asserts the contract of export.h, and converts between bytes and whole blocks. */
#include "nbdserver/volume/common/export.h"

#include "base/proto/nbd.h"

#define PIECE_BYTES (EXPORT_PIECE_BLOCKS * BLOCK_SIZE)

static_assert(EXPORT_PIECES_MAX >= (32u << 20) / PIECE_BYTES + 1,
              "32 MiB at any offset touch one piece more than at an aligned one");

/* ---- the contract ---- */

static void assert_pieces(const struct export_request *r)
{
    uint64_t at = r->offset, unit = r->op == EXPORT_WRITE ? ENTRY_MAX_BYTES : PIECE_BYTES;
    assert(r->n_pieces <= EXPORT_PIECES_MAX);
    for (uint32_t i = 0; i < r->n_pieces; at += r->data_len[i++]) {
        assert(r->data_len[i] > 0 && at % unit + r->data_len[i] <= unit);
        assert(r->data_off[i] == at % BLOCK_SIZE);
        if (r->data[i])
            assert(r->data_off[i] + r->data_len[i] <= r->data[i]->cap);
        else
            assert(r->op == EXPORT_READ);
    }
    assert(at == r->offset + r->length);
}

static void assert_extents(const struct export_request *r)
{
    const struct export_extent *extent = (const void *)r->data[0]->data;
    uint64_t left = r->length;
    assert(r->n_status_extents >= 1 && r->n_status_extents <= r->most);
    for (uint32_t i = 0; i < r->n_status_extents; left -= extent[i++].length)
        assert(extent[i].length > 0 && extent[i].length <= left);
}

void export_submit(struct export *x, struct export_request *r)
{
    assert(r->done && r->op <= EXPORT_CACHE);
    assert((r->length == 0) == (r->op == EXPORT_FLUSH) && r->offset <= UINT64_MAX - r->length);
    assert((r->flags & ~(EXPORT_FUA | (r->op == EXPORT_ZERO ? EXPORT_NO_HOLE : 0))) == 0);

    if (r->op == EXPORT_WRITE) {
        assert_pieces(r);
    } else if (r->op == EXPORT_BLOCK_STATUS) {
        assert(r->most >= 1 && r->most <= STATUS_EXTENTS_PER_MESSAGE);
        assert(r->n_pieces == 1 && r->data[0]->cap >= r->most * sizeof(struct export_extent));
    } else {
        assert(r->n_pieces == 0);
    }

    x->submit(x, r);
}

void export_complete(struct export_request *r, int error)
{
    assert(error >= 0 || error == EXPORT_IN_DOUBT);
    if (!error && r->op == EXPORT_READ)
        assert_pieces(r);
    if (!error && r->op == EXPORT_BLOCK_STATUS)
        assert_extents(r);

    r->error = error;
    r->done(r);
}

/* ---- bytes and blocks ---- */

static uint32_t cut(uint64_t offset, uint32_t length, uint32_t unit, uint32_t *off, uint32_t *len)
{
    uint32_t n = 0;
    while (length > 0) {
        assert(n < EXPORT_PIECES_MAX);
        uint32_t to_boundary = unit - (uint32_t)(offset % unit);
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

uint32_t export_cut(uint64_t offset, uint32_t length, uint32_t off[EXPORT_PIECES_MAX],
                    uint32_t len[EXPORT_PIECES_MAX])
{
    return cut(offset, length, PIECE_BYTES, off, len);
}

uint32_t export_cut_write(struct export_request *r)
{
    return cut(r->offset, (uint32_t)r->length, ENTRY_MAX_BYTES, r->data_off, r->data_len);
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

        /* Neighbors may differ only in flags that NBD does not have, and are then merged. */
        if (k == 0 || to[k - 1].flags != flags)
            to[k++] = (struct export_extent){.flags = flags};

        /* The request may begin and end inside a block. */
        block += extent[i].nblocks;
        uint64_t stop = min_u64(block * BLOCK_SIZE, end);
        to[k - 1].length += stop - at;
        at = stop;
    }

    r->n_status_extents = k;
}
