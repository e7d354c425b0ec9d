/* SPDX-License-Identifier: Apache-2.0 */
/*
 * READ, BLOCK_STATUS and CACHE. Each piece of a request goes to the group that has its blocks.
 *
 * A replica describes as much of a BLOCK_STATUS as it can, and the client asks again for the rest.
 */
#include "nbdserver/volume/volume_internal.h"

static void on_part(struct session_read *part, int error)
{
    struct volume_read *r = container_of(part, struct volume_read, part);
    if (error || !clone_read_base(r))
        r->done(r, error);
}

void volume_read_begin(struct volume *v, struct volume_read *r, struct read_query query,
                       void (*done)(struct volume_read *, int))
{
    struct group_range to =
        layout_map(&v->layout, (struct block_range){query.block, query.nblocks});
    *r = (struct volume_read){.volume = v, .block = query.block, .done = done};
    query.block = to.block;
    query.nblocks = to.nblocks;
    session_read_begin(volume_session(v, to.group), &r->part, query, on_part);
}

void volume_read_own_status(struct volume *v, struct volume_read *r, struct read_query query,
                            void (*done)(struct volume_read *, int))
{
    query.ask = MSG_BLOCK_STATUS;
    volume_read_begin(v, r, query, done);
    r->own_only = true;
}

void volume_read_cancel(struct volume_read *r)
{
    clone_cancel_read(r);
    session_read_cancel(&r->part);
}

/* ---- READ ---- */

static void read_op_done(struct volume_read *read, int error)
{
    struct volume_op *op = container_of(read, struct volume_op, read);
    struct export_request *r = op->request;
    r->data[op->piece] = read->part.buf; /* The request takes the reference. */
    read->part.buf = NULL;
    op_finish(op, error);
}

void read_submit(struct volume *v, struct export_request *r)
{
    struct block_cursor rest = export_blocks(r);
    r->n_pieces = export_cut(r->offset, (uint32_t)r->length, r->data_off, r->data_len);
    for (uint32_t i = 0; i < r->n_pieces; i++) {
        struct block_range piece = layout_cut(&rest, EXPORT_PIECE_BLOCKS);
        struct read_query q = {.ask = MSG_READ, .block = piece.block, .nblocks = piece.nblocks};
        struct volume_op *op = op_new(v, r);
        op->piece = i;
        r->data[i] = NULL;
        volume_read_begin(v, &op->read, q, read_op_done);
    }
}

/* ---- BLOCK_STATUS ---- */

static void block_status_done(struct volume_read *read, int error)
{
    struct volume_op *op = container_of(read, struct volume_op, read);
    if (!error)
        export_set_extents(op->request, read->part.extent, read->part.n_status_extents);
    op_finish(op, error);
}

void block_status_submit(struct volume *v, struct export_request *r)
{
    struct block_cursor all = export_blocks(r);
    struct read_query q = {.ask = MSG_BLOCK_STATUS,
                           .block = all.next,
                           .nblocks = (uint32_t)(all.end - all.next),
                           .most = r->most};
    assert(r->most >= 1 && r->most <= STATUS_EXTENTS_PER_MESSAGE &&
           r->data[0]->cap >= r->most * sizeof(struct export_extent));
    volume_read_begin(v, &op_new(v, r)->read, q, block_status_done);
}

/* ---- CACHE ---- */

static void cache_done(struct volume_read *read, int error);

/* Caches one piece at a time. No client waits for this data, while clients do wait for reads. */
static void cache_next(struct volume_op *op)
{
    struct block_range piece = layout_cut(&request_state(op->request)->rest, ENTRY_MAX_BLOCKS);
    struct read_query q = {.ask = MSG_CACHE, .block = piece.block, .nblocks = piece.nblocks};
    volume_read_begin(op->volume, &op->read, q, cache_done);
}

static void cache_done(struct volume_read *read, int error)
{
    struct volume_op *op = container_of(read, struct volume_op, read);
    const struct request_state *s = request_state(op->request);
    if (error || s->rest.next == s->rest.end || op->request->abandoned)
        op_finish(op, error);
    else
        cache_next(op);
}

void cache_submit(struct volume *v, struct export_request *r)
{
    request_state(r)->rest = export_blocks(r);
    cache_next(op_new(v, r));
}
