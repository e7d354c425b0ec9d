/* SPDX-License-Identifier: Apache-2.0 */
/* See contents.h. */
#include "nbdserver/volume/snapshot/contents.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "nbdserver/volume/read/answer.h"

struct contents contents_new(uint16_t ask, uint64_t block, uint32_t nblocks, uint32_t most)
{
    struct contents c = {.ask = ask, .block = block, .nblocks = nblocks, .most = most};
    assert(nblocks > 0 && (ask == MSG_BLOCK_STATUS ? most > 0 : nblocks <= ENTRY_MAX_BLOCKS));
    if (ask != MSG_BLOCK_STATUS) {
        memset(c.missing, 0xff, sizeof c.missing);
        return c;
    }

    c.extent = must_calloc(1, sizeof *c.extent);
    c.extent[c.n_extents++] = (struct status_extent){
        nblocks, STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO | STATUS_EXTENT_NEVER};
    return c;
}

void contents_free(struct contents *c)
{
    buf_unref(c->buf);
    free(c->extent);
    c->buf = NULL;
    c->extent = NULL;
}

/* Extends the range so that it ends with [from, end), unless that is empty. */
static void range_extend(struct block_range *r, uint64_t from, uint64_t end)
{
    if (from >= end)
        return;
    if (r->nblocks == 0)
        r->block = from;
    r->nblocks = (uint32_t)(end - r->block);
}

struct block_range contents_missing(const struct contents *c, uint64_t from, uint64_t end)
{
    struct block_range r = {0};
    uint64_t at = c->block;

    if (c->ask == MSG_BLOCK_STATUS) {
        for (uint32_t i = 0; i < c->n_extents; at += c->extent[i++].nblocks)
            if (c->extent[i].flags & STATUS_EXTENT_NEVER)
                range_extend(&r, max_u64(at, from), min_u64(at + c->extent[i].nblocks, end));
        return r;
    }

    for (at = max_u64(at, from); at < min_u64(c->block + c->nblocks, end); at++)
        if (bit_get(c->missing, (uint32_t)(at - c->block)))
            range_extend(&r, at, at + 1);
    return r;
}

/* ---- READ ---- */

static bool all_are_missing(const struct contents *c)
{
    for (uint32_t i = 0; i < c->nblocks; i++)
        if (!bit_get(c->missing, i))
            return false;
    return true;
}

void contents_fill_data(struct contents *c, struct arena *arena, uint64_t block,
                        struct group_read *part)
{
    uint32_t first = (uint32_t)(block - c->block), n = part->query.nblocks;
    struct buf *from = part->buf;
    part->buf = NULL;

    /* If the answer covers everything, its buffer is taken without a copy. */
    if (n == c->nblocks && all_are_missing(c)) {
        buf_unref(c->buf);
        c->buf = from;
        memcpy(c->missing, part->never, sizeof c->missing);
        return;
    }

    if (!c->buf && from) {
        c->buf = buf_alloc_must(arena, (size_t)c->nblocks * BLOCK_SIZE);
        memset(c->buf->data, 0, (size_t)c->nblocks * BLOCK_SIZE);
    }

    /* Copy only the missing blocks. A block stays missing if this layer has never written it. */
    for (uint32_t i = 0, at = first; i < n; i++, at++) {
        if (!bit_get(c->missing, at))
            continue;
        if (from)
            memcpy(c->buf->data + (size_t)at * BLOCK_SIZE, from->data + (size_t)i * BLOCK_SIZE,
                   BLOCK_SIZE);
        bit_assign(c->missing, at, bit_get(part->never, i));
    }

    buf_unref(from);
}

/* ---- BLOCK_STATUS ---- */

/* A position in a list of extents. */
struct cursor {
    const struct status_extent *extent;
    uint32_t n_left;
    uint64_t begin; /* The first block of *extent. */
};

/* Moves to the extent that has the block. Returns false if the list ends before it. */
static bool cursor_seek(struct cursor *k, uint64_t block)
{
    for (; k->n_left > 0 && k->begin + k->extent->nblocks <= block; k->n_left--)
        k->begin += k->extent++->nblocks;
    return k->n_left > 0;
}

void contents_fill_status(struct contents *c, struct block_range asked,
                          const struct status_extent *extent, uint32_t n_extents)
{
    struct cursor own = {c->extent, c->n_extents, c->block};
    struct cursor base = {extent, n_extents, asked.block};

    /* Each of the own extents can be split at both ends of the answer. */
    uint32_t n = 0, room = (uint32_t)min_u64(c->most, 2 * (uint64_t)own.n_left + base.n_left);
    struct status_extent *to = must_calloc(room, sizeof *to);

    /* Merge the two lists. The answer replaces only the missing parts of the own extents. */
    for (uint64_t at = c->block, end; cursor_seek(&own, at); at = end) {
        uint32_t flags = own.extent->flags;
        end = own.begin + own.extent->nblocks;

        if ((flags & STATUS_EXTENT_NEVER) && at < asked.block + asked.nblocks) {
            if (!cursor_seek(&base, at))
                break;
            flags = base.extent->flags;
            end = min_u64(end, base.begin + base.extent->nblocks);
        }

        if (n == 0 || to[n - 1].flags != flags) {
            if (n == room)
                break;
            to[n++].flags = flags;
        }
        to[n - 1].nblocks += (uint32_t)(end - at);
    }

    free(c->extent);
    c->extent = to;
    c->n_extents = n;
}
