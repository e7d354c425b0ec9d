/* SPDX-License-Identifier: Apache-2.0 */
/*
 * READ, BLOCK_STATUS and CACHE. Each piece of a request goes to the group that has its blocks.
 *
 * A replica describes as much of a BLOCK_STATUS as it can, and the client asks again for the rest.
 */
#include <stdlib.h>

#include "nbdserver/volume/volume_internal.h"

struct stripe_read {
    struct stripe_status status;
    struct column_read {
        struct session_read read;
        struct volume_read *whole;
    } column[LAYOUT_WIDTH_MAX];
};

static void stop_asking(struct volume_read *r)
{
    clone_cancel_read(r);
    session_read_cancel(&r->part);
    if (!r->set)
        return;
    for (uint32_t i = 0; i < r->set->status.n; i++)
        session_read_cancel(&r->set->column[i].read);
    stripe_status_free(&r->set->status);
    free(r->set);
    r->set = NULL;
}

void volume_read_end(struct volume_read *r, int error)
{
    volume_read_cancel(r);
    r->done(r, error);
}

static void on_part(struct session_read *part, int error)
{
    struct volume_read *r = container_of(part, struct volume_read, part);
    if (error || !clone_read_base(r))
        volume_read_end(r, error);
}

static void on_column(struct session_read *read, int error)
{
    struct column_read *c = container_of(read, struct column_read, read);
    struct volume_read *r = c->whole;
    struct stripe_status *s = &r->set->status;
    uint32_t i = (uint32_t)(c - r->set->column);
    if (error) {
        volume_read_end(r, error);
        return;
    }
    /* The rollback then reads the snapshot in this group, and fails its check. */
    bool lost_snapshot =
        r->query.for_rollback && read->group->membership.label.rollback_to == 0 &&
        stripe_set_blocks_before(&s->set, s->ask[i].index, r->volume->rollback_blocks) > 0;
    if (!(lost_snapshot ? stripe_status_add_all(s, i, STATUS_EXTENT_CHANGED)
                        : stripe_status_add(s, i, read->extent, read->n_status_extents)))
        return;
    struct status_extent *merged = stripe_status_merge(s, r->query.most, &r->part.n_status_extents);
    stop_asking(r);
    r->part.extent = merged;
    on_part(&r->part, 0);
    free(merged);
}

static void ask_group(struct volume_read *r, struct session_read *read, struct group_range to,
                      void (*done)(struct session_read *, int))
{
    struct read_query q = r->query;
    q.block = to.block;
    q.nblocks = to.nblocks;
    session_read_begin(volume_session(r->volume, to.index, q.ask == MSG_READ), read, q, done);
}

void volume_read_restart(struct volume_read *r)
{
    struct block_range range = {r->query.block, r->query.nblocks};
    stop_asking(r);
    if (r->query.ask != MSG_BLOCK_STATUS) {
        ask_group(r, &r->part, layout_map(&r->volume->layout, range), on_part);
        return;
    }
    r->set = calloc_must(1, sizeof *r->set);
    r->set->status = stripe_status_new(&r->volume->layout, range);
    for (uint32_t i = 0; i < r->set->status.n; i++) {
        r->set->column[i].whole = r;
        ask_group(r, &r->set->column[i].read, r->set->status.ask[i], on_column);
    }
}

void volume_read_begin(struct volume *v, struct volume_read *r, struct read_query query,
                       void (*done)(struct volume_read *, int))
{
    *r = (struct volume_read){.volume = v, .query = query, .done = done};
    list_push_back(&v->reads, &r->link);
    volume_read_restart(r);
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
    if (!r->volume)
        return;
    stop_asking(r);
    list_remove(&r->link);
    r->volume = NULL;
}

const struct session_read *volume_read_awaited(const struct volume_read *r)
{
    for (uint32_t i = 0; r->set && i < r->set->status.n; i++)
        if (r->set->column[i].read.active)
            return &r->set->column[i].read;
    return r->part.active ? &r->part : NULL;
}

/* ---- READ ---- */

static void read_op_done(struct volume_read *read, int error)
{
    struct volume_op *op = container_of(read, struct volume_op, read);
    struct export_request *r = op->request;
    r->data[op->piece] = read->part.buf; /* The request takes the reference. */
    read->part.buf = NULL;
    volume_op_finish(op, error);
}

void request_read(struct volume *v, struct export_request *r)
{
    struct block_cursor rest = export_blocks(r);
    r->n_pieces = export_cut(r->offset, (uint32_t)r->length, r->data_off, r->data_len);
    for (uint32_t i = 0; i < r->n_pieces; i++) {
        struct block_range piece = layout_cut(&rest, EXPORT_PIECE_BLOCKS);
        struct read_query q = {.ask = MSG_READ, .block = piece.block, .nblocks = piece.nblocks};
        struct volume_op *op = volume_op_new(v, r);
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
    volume_op_finish(op, error);
}

void request_block_status(struct volume *v, struct export_request *r)
{
    struct block_cursor all = export_blocks(r);
    struct read_query q = {.ask = MSG_BLOCK_STATUS,
                           .block = all.next,
                           .nblocks = (uint32_t)(all.end - all.next),
                           .most = r->most};
    volume_read_begin(v, &volume_op_new(v, r)->read, q, block_status_done);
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
        volume_op_finish(op, error);
    else
        cache_next(op);
}

void request_cache(struct volume *v, struct export_request *r)
{
    request_state(r)->rest = export_blocks(r);
    cache_next(volume_op_new(v, r));
}
