/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Reads a range of the volume from the groups that have its blocks. In a clone, the blocks for
 * which a replica answers NEVER then come from the base (docs/internals/snapshots.md#clones).
 *
 * Invariant: an answer is combined with the base under which it was requested. After flattening,
 * NEVER means zeroes, so a change of the base starts all reads again.
 */
#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "nbdserver/volume/volume_internal.h"

/* A BLOCK_STATUS that asks all groups of a stripe set. A *column* is the part of one group. */
struct stripe_read {
    struct stripe_status status;
    struct column_read {
        struct group_read read;
        struct volume_read *whole;
    } column[LAYOUT_WIDTH_MAX];
};

static void volume_read_restart(struct volume_read *r);

static void clone_cancel_read(struct volume_read *r)
{
    if (!r->base)
        return;
    snapshot_read_cancel(r->base);
    contents_free(&r->base->contents);
    free(r->base);
    r->base = NULL;
}

/* Cancels the read's requests to the base and to the groups. It stays in the volume's list. */
static void stop_asking(struct volume_read *r)
{
    clone_cancel_read(r);
    group_read_cancel(&r->part);
    if (!r->set)
        return;

    for (uint32_t i = 0; i < r->set->status.n; i++)
        group_read_cancel(&r->set->column[i].read);
    stripe_status_free(&r->set->status);
    free(r->set);
    r->set = NULL;
}

static void volume_read_end(struct volume_read *r, int error)
{
    volume_read_cancel(r);
    r->done(r, error);
}

/* ---- the base of a clone ---- */

struct snapshot_reader *volume_open_snapshot(struct volume *v, const struct clone_base *snapshot)
{
    struct snapshot_reader_options o = {.reactor = v->reactor,
                                        .rpc = v->options.rpc,
                                        .book = v->options.book,
                                        .fail_after_ns = v->options.fail_after_ns};
    return snapshot_reader_open(&o, snapshot, NULL);
}

void volume_close_base(struct volume *v)
{
    snapshot_reader_close(v->base_reader);
    v->base_reader = NULL;
}

void volume_change_base(struct volume *v, const struct clone_base *base)
{
    MARK_IF(!list_empty(&v->reads), "volume: reads start again under another base");
    list_for_each(l, &v->reads)
        volume_read_restart(container_of(l, struct volume_read, link));

    volume_close_base(v);
    v->base = *base;
    if (base->group != 0)
        v->base_reader = volume_open_snapshot(v, base);
}

static void on_base_read(struct snapshot_read *read, int error)
{
    struct volume_read *r = read->user;
    struct volume *v = r->volume;
    struct contents contents = read->contents;
    free(read);
    r->base = NULL;

    if (error == ENOENT && !r->base_was_gone) {
        /* A later holder may have flattened the clone. The new read needs a lease, so it ends only
         * if this front end still holds the volume. */
        MARK("volume: a read meets a base that is gone");
        r->base_was_gone = true;
        volume_read_restart(r);
    } else if (error) {
        volume_read_end(r, EIO);
    } else {
        r->part.buf = contents.buf;
        contents.buf = NULL;
        r->part.extent = contents.extent;
        r->part.n_status_extents = contents.n_extents;
        volume_read_end(r, 0);
    }

    /* The reader of the base calls from outside the volume's pump. */
    contents_free(&contents);
    volume_wake(v);
}

/* Returns the answer of the clone's replica, with its NEVER blocks as the missing ones. It takes
 * r->part.buf. */
static struct contents own_contents(struct volume_read *r)
{
    const struct read_query *q = &r->query;
    struct contents contents = contents_new(q->ask, q->block, q->nblocks, q->most);

    if (q->ask == MSG_READ) {
        memcpy(contents.missing, r->part.never, sizeof contents.missing);
        contents.buf = r->part.buf;
        r->part.buf = NULL;
    } else if (q->ask == MSG_BLOCK_STATUS) {
        contents.n_extents = r->part.n_status_extents;
        contents.extent =
            must_realloc(contents.extent, contents.n_extents * sizeof *contents.extent);
        memcpy(contents.extent, r->part.extent, contents.n_extents * sizeof *contents.extent);
    }
    return contents;
}

/* Returns true if the replica's answer needs the base. The read then ends later. */
static bool clone_read_base(struct volume_read *r)
{
    struct volume *v = r->volume;
    if (!v->base_reader || r->own_only)
        return false;

    struct contents contents = own_contents(r);
    if (contents_missing(&contents, 0, v->base.size_blocks).nblocks == 0) {
        /* The clone has all blocks that the base could supply, so the read gets its buffer back. */
        r->part.buf = contents.buf;
        free(contents.extent);
        return false;
    }

    MARK("volume: a clone reads its base");
    r->base = must_calloc(1, sizeof *r->base);
    *r->base = (struct snapshot_read){.contents = contents, .done = on_base_read, .user = r};
    snapshot_read_start(v->base_reader, r->base);
    return true;
}

/* ---- the groups ---- */

static void on_part(struct group_read *part, int error)
{
    struct volume_read *r = container_of(part, struct volume_read, part);
    if (error || !clone_read_base(r))
        volume_read_end(r, error);
}

/* Records the block status of one group. The last answer ends the read with the merged status. */
static void on_column(struct group_read *read, int error)
{
    struct column_read *column = container_of(read, struct column_read, read);
    struct volume_read *r = column->whole;
    struct stripe_status *s = &r->set->status;
    uint32_t i = (uint32_t)(column - r->set->column);
    if (error) {
        volume_read_end(r, error);
        return;
    }

    /* If the group has lost the snapshot of a rollback, all its blocks count as changed. The
     * rollback then reads the snapshot in this group, and fails its check. */
    bool lost_snapshot =
        r->query.for_rollback && session_of_read(read)->membership.label.rollback_to == 0 &&
        stripe_set_blocks_before(&s->set, s->ask[i].index, r->volume->rollback_blocks) > 0;
    bool is_complete = lost_snapshot
                           ? stripe_status_add_all(s, i, STATUS_EXTENT_CHANGED)
                           : stripe_status_add(s, i, read->extent, read->n_status_extents);
    if (!is_complete)
        return;

    struct status_extent *merged = stripe_status_merge(s, r->query.most, &r->part.n_status_extents);
    stop_asking(r);
    r->part.extent = merged;
    on_part(&r->part, 0);
    free(merged);
}

static void ask_group(struct volume_read *r, struct group_read *read, struct group_range to,
                      void (*done)(struct group_read *, int))
{
    struct read_query q = r->query;
    q.block = to.block;
    q.nblocks = to.nblocks;
    session_read_begin(volume_session(r->volume, to.index, q.ask == MSG_READ), read, q, done);
}

/* Discards the data that the read has received, and asks again. Only a BLOCK_STATUS can need more
 * than one group. */
static void volume_read_restart(struct volume_read *r)
{
    struct block_range range = {r->query.block, r->query.nblocks};
    stop_asking(r);

    if (r->query.ask != MSG_BLOCK_STATUS) {
        ask_group(r, &r->part, layout_map(&r->volume->layout, range), on_part);
        return;
    }

    r->set = must_calloc(1, sizeof *r->set);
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

const struct group_read *volume_read_awaited(const struct volume_read *r)
{
    for (uint32_t i = 0; r->set && i < r->set->status.n; i++)
        if (r->set->column[i].read.active)
            return &r->set->column[i].read;
    return r->part.active ? &r->part : NULL;
}
