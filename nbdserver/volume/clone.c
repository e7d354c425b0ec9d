/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Reads of a clone: the blocks for which its own replica answers NEVER come from its base
 * (docs/internals/snapshots.md#clones). Writes need nothing, because they replace whole blocks.
 *
 * Invariant: an answer is combined with the base under which it was requested. After flattening,
 * NEVER means zeroes, so a change of the base starts all reads again.
 */
#include "nbdserver/volume/volume_internal.h"

#include <stdlib.h>

#include "base/util/mark.h"

struct snapshot_reader *clone_open_reader(struct volume *v, const struct clone_base *snapshot)
{
    struct snapshot_reader_options o = {.reactor = v->reactor,
                                        .rpc = v->options.rpc,
                                        .book = v->options.book,
                                        .fail_after_ns = v->options.fail_after_ns};
    return snapshot_reader_open(&o, snapshot, NULL);
}

void clone_close(struct volume *v)
{
    snapshot_reader_close(v->base_reader);
    v->base_reader = NULL;
}

void clone_follow_label(struct volume *v)
{
    const struct clone_base *base = &v->lead->membership.label.base;
    if (base->group == v->base.group || v->closing)
        return;
    rewrite_stop(v);
    MARK_IF(!list_empty(&v->reads), "volume: reads start again under another base");
    list_for_each(l, &v->reads)
        volume_read_restart(container_of(l, struct volume_read, link));
    clone_close(v);
    v->base = *base;
    if (base->group != 0)
        v->base_reader = clone_open_reader(v, base);
}

void clone_cancel_read(struct volume_read *r)
{
    if (!r->base)
        return;
    snapshot_read_cancel(r->base);
    contents_free(&r->base->contents);
    free(r->base);
    r->base = NULL;
}

static void on_base_read(struct snapshot_read *read, int error)
{
    struct volume_read *r = read->user;
    struct volume *v = r->volume;
    struct contents c = read->contents;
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
        r->part.buf = c.buf;
        c.buf = NULL;
        r->part.extent = c.extent;
        r->part.n_status_extents = c.n_extents;
        volume_read_end(r, 0);
    }
    contents_free(&c);
    volume_pump(v);
}

/* Returns what the clone's replica has answered. It takes r->part.buf. */
static struct contents own_contents(struct volume_read *r)
{
    const struct read_query *q = &r->query;
    struct contents c = contents_new(q->ask, q->block, q->nblocks, q->most);
    if (q->ask == MSG_READ) {
        memcpy(c.missing, r->part.never, sizeof c.missing);
        c.buf = r->part.buf;
        r->part.buf = NULL;
    } else if (q->ask == MSG_BLOCK_STATUS) {
        c.n_extents = r->part.n_status_extents;
        c.extent = realloc_must(c.extent, c.n_extents * sizeof *c.extent);
        memcpy(c.extent, r->part.extent, c.n_extents * sizeof *c.extent);
    }
    return c;
}

bool clone_read_base(struct volume_read *r)
{
    struct volume *v = r->volume;
    if (!v->base_reader || r->own_only)
        return false;
    struct contents c = own_contents(r);
    if (contents_missing(&c, 0, v->base.size_blocks).nblocks == 0) {
        r->part.buf = c.buf;
        free(c.extent);
        return false;
    }
    MARK("volume: a clone reads its base");
    r->base = calloc_must(1, sizeof *r->base);
    *r->base = (struct snapshot_read){.contents = c, .done = on_base_read, .user = r};
    snapshot_read_start(v->base_reader, r->base);
    return true;
}
