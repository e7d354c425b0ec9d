/* SPDX-License-Identifier: Apache-2.0 */
/*
 * See failed_reads.h. A timer reads the volume's own blocks again, so that the write path need not
 * look for them. A snapshot's block changes only by a repair, so it is read again only after one.
 *
 * Invariant: group.failed_reads exists only while it lists a block.
 */
#include "replica/scrub/failed_reads.h"

#include <jansson.h>
#include <stdlib.h>

#include "base/status/status.h"
#include "base/util/must.h"
#include "replica/group/group.h"

#define FAILED_READS_MAX 8u /* The newest ones are kept, which are the same on all replicas. */
#define RETRY_NS NS_PER_S

struct failed_read {
    uint64_t view, block;
    bool is_due;
};

struct failed_reads {
    struct replica_group *group;
    struct failed_read at[FAILED_READS_MAX];
    unsigned n;
    struct timer timer; /* It is set unless `read` is under way. */
    struct store_read read;
};

static bool is_active(const struct replica_group *g)
{
    return g->life == GROUP_LIVE && !g->replica->closing;
}

static void forget(struct failed_reads *f, uint64_t view, uint64_t block)
{
    unsigned n = 0;
    for (unsigned i = 0; i < f->n; i++)
        if (f->at[i].view != view || f->at[i].block != block)
            f->at[n++] = f->at[i];
    f->n = n;
}

/* Returns NULL for the volume itself, and for a snapshot that was deleted. */
static const struct snapshot_row *find_snapshot(const struct replica_group *g, uint64_t view)
{
    const struct snapshot_row *row = table_find_slot(store_table(g->replica->store, g->id), view);
    return row && snapshot_has_data(row) ? row : NULL;
}

static void wake(struct failed_reads *f, uint64_t delay_ns)
{
    struct reactor *r = f->group->replica->reactor;
    timer_set(r, &f->timer, io_now(r) + delay_ns);
}

static void on_read(struct store_read *read)
{
    struct failed_reads *f = container_of(read, struct failed_reads, read);
    struct replica_group *g = f->group;
    buf_unref(read->buf);

    if (read->err == 0)
        forget(f, read->view, read->block);

    if (f->n == 0) {
        free(f);
        g->failed_reads = NULL;
    } else if (is_active(g)) {
        wake(f, 0);
    }

    assert(g->n_store_reads > 0);
    g->n_store_reads--;
    group_release_if_dropped(g);
}

/* Reads the next block that is due. */
static void on_timer(struct timer *timer)
{
    struct failed_reads *f = container_of(timer, struct failed_reads, timer);
    struct replica_group *g = f->group;

    for (struct failed_read *r = f->at; r < f->at + f->n; r++) {
        /* The volume may share the block with its deleted snapshot. */
        if (r->view && !find_snapshot(g, r->view))
            *r = (struct failed_read){.block = r->block, .is_due = true};
        if (!r->is_due)
            continue;

        r->is_due = false;
        f->read = (struct store_read){
            .group = g->id, .view = r->view, .block = r->block, .nblocks = 1, .fn = on_read};
        g->n_store_reads++;
        store_read(g->replica->store, &f->read);
        return;
    }

    /* All due blocks have been read. After a pause, the volume's own blocks are due again. */
    for (unsigned i = 0; i < f->n; i++)
        f->at[i].is_due = f->at[i].view == 0;
    wake(f, RETRY_NS);
}

void failed_reads_add(struct replica_group *g, uint64_t view, uint64_t block)
{
    struct failed_reads *f = g->failed_reads;
    if (!is_active(g))
        return;

    if (!f) {
        f = g->failed_reads = must_calloc(1, sizeof *f);
        f->group = g;
        f->timer.fn = on_timer;
        wake(f, RETRY_NS);
    }

    forget(f, view, block);
    if (f->n == FAILED_READS_MAX)
        forget(f, f->at[0].view, f->at[0].block);

    assert(f->n < FAILED_READS_MAX);
    f->at[f->n++] = (struct failed_read){.view = view, .block = block, .is_due = true};
    changes_watch(g);
}

void failed_reads_retry(struct replica_group *g)
{
    struct failed_reads *f = g->failed_reads;
    for (unsigned i = 0; f && i < f->n; i++)
        f->at[i].is_due = true;
}

json_t *failed_reads_json(const struct replica_group *g)
{
    const struct failed_reads *f = is_active(g) ? g->failed_reads : NULL;
    json_t *all = json_array();

    for (unsigned i = 0; f && i < f->n; i++) {
        const struct snapshot_row *row = find_snapshot(g, f->at[i].view);
        struct unreadable_block b = {.offset = (int64_t)group_volume_block(g, f->at[i].block) *
                                               BLOCK_SIZE};
        if (row)
            b.snapshot = row->name[0] ? row->name : "(deleted)";
        json_array_append_new(all, fields_encode(status_unreadable_fields, &b));
    }
    return all;
}

void failed_reads_stop(struct replica_group *g)
{
    if (g->failed_reads)
        timer_cancel(g->replica->reactor, &g->failed_reads->timer);
}
