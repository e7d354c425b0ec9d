/* SPDX-License-Identifier: Apache-2.0 */
/* The requests of a volume and their ops: how they begin, end and fail. */
#include "nbdserver/volume/volume_internal.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"

#define OPS_AT_ONCE 64

/*
 * Creates an op for the request from the volume's pool. The pool grows to the most ops that were
 * ever in flight, which the NBD server's payload limit bounds.
 */
struct volume_op *volume_op_new(struct volume *v, struct export_request *r)
{
    if (list_empty(&v->ops_free)) {
        struct op_chunk *chunk =
            must_realloc(NULL, sizeof *chunk + OPS_AT_ONCE * sizeof *chunk->op);
        chunk->next = v->op_chunks;
        v->op_chunks = chunk;
        for (unsigned i = 0; i < OPS_AT_ONCE; i++)
            list_push_back(&v->ops_free, &chunk->op[i].link);
    }

    struct volume_op *op = container_of(list_pop_front(&v->ops_free), struct volume_op, link);
    memset(op, 0, sizeof *op);
    list_init(&op->link);
    list_init(&op->lock.link);
    op->volume = v;
    op->request = r;

    list_push_back(&request_state(r)->ops, &op->of_request);
    r->pending++;
    return op;
}

void volume_op_finish(struct volume_op *op, int error)
{
    struct volume *v = op->volume;
    struct export_request *r = op->request;

    list_remove(&op->link);
    volume_read_cancel(&op->read);
    if (op->write.kind != 0)
        block_lock_release(&v->locks, &op->lock);

    /* The writes behind this one in the group's queue may now get their slots. */
    if (op->write.state == WRITE_QUEUED)
        further_wake(op->write.group);
    write_release(&op->write);

    list_remove(&op->of_request);
    list_push_front(&v->ops_free, &op->link);
    v->env.pump_again = true; /* Releasing the lock may have unblocked other ops. */

    if (r) {
        if (error && !r->error)
            r->error = error;
        if (request_state(r)->add_ops)
            request_state(r)->add_ops(v, r);
        request_put(v, r);
    }
}

/* ---- requests ---- */

void request_begin(struct volume *v, struct export_request *r)
{
    struct request_state *s = request_state(r);
    r->error = 0;
    r->pending = 1; /* Keeps the request from completing before all its ops exist. */
    *s = (struct request_state){.submitted_ns = io_iteration_now(v->reactor)};
    list_init(&s->ops);

    list_push_back(&v->requests, &r->link);
    v->n_requests++;
    v->reactor->queue_depth++;
}

void request_put(struct volume *v, struct export_request *r)
{
    assert(r->pending > 0);
    if (--r->pending > 0)
        return;

    assert(list_empty(&request_state(r)->ops));
    list_remove(&r->link);
    v->n_requests--;
    v->reactor->queue_depth--;
    export_complete(r, r->error);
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

/* ---- failures ---- */

void request_refuse(struct volume *v, struct export_request *r, int error)
{
    r->pending++; /* Keeps the request from completing during the loop. */
    if (!r->error)
        r->error = error;

    /* P10: an entry that has a slot may be chosen, so it cannot be withdrawn. */
    list_for_each_safe(p, &request_state(r)->ops) {
        struct volume_op *op = container_of(p, struct volume_op, of_request);
        if (op->write.state != WRITE_INFLIGHT)
            volume_op_finish(op, error);
    }

    request_put(v, r);
}

void request_fail(struct volume *v, struct export_request *r, int error)
{
    r->pending++; /* Keeps the request from completing before the end of this function. */

    /* Detach the ops that have a slot, so that the request does not wait for them. */
    list_for_each_safe(p, &request_state(r)->ops) {
        struct volume_op *op = container_of(p, struct volume_op, of_request);
        if (op->write.state != WRITE_INFLIGHT)
            continue;
        list_remove(&op->of_request);
        op->request = NULL;
        r->pending--;
    }

    v->requests_failed++;
    request_refuse(v, r, error);
    request_put(v, r);
}

void requests_fail_all(struct volume *v, int error)
{
    while (!list_empty(&v->requests))
        request_fail(v, container_of(v->requests.next, struct export_request, link), error);
}

/*
 * Drops the requests whose clients are gone, which may have repeated them elsewhere (P11). This
 * includes requests that wait for a block that no replica delivers, or for the lock of such a
 * block, because they could wait forever.
 */
static void drop_abandoned(struct volume *v)
{
    list_for_each_safe(p, &v->requests) {
        struct export_request *r = container_of(p, struct export_request, link);
        if (!r->abandoned)
            continue;
        MARK("volume: request of a client that is gone, some time ago");
        request_refuse(v, r, ESHUTDOWN);
        if (v->closing)
            return;
    }
}

bool request_read_is_stalled(struct export_request *r)
{
    list_for_each(p, &request_state(r)->ops) {
        const struct volume_op *op = container_of(p, struct volume_op, of_request);
        const struct group_read *read = volume_read_awaited(&op->read);
        bool group_stalls = read && group_read_is_stalled(read);
        bool base_stalls = op->read.base && snapshot_read_is_stuck(op->read.base);
        if (group_stalls || base_stalls || group_read_is_stalled(&op->write.status))
            return true;
    }
    return false;
}

const struct group_session *request_awaited_group(const struct volume *v, struct export_request *r)
{
    const struct group_session *found = NULL;
    list_for_each(p, &request_state(r)->ops) {
        const struct volume_op *op = container_of(p, struct volume_op, of_request);
        const struct group_read *read = volume_read_awaited(&op->read);
        const struct group_session *g = v->lead;
        if (read)
            g = session_of_read(read);
        else if (op->to.index > 0)
            g = further_at(op->volume, op->to.index)->session;

        if (g && (!found || !session_has_lease(g)))
            found = g;
    }

    /* Without the lead group, all groups wait, so it is the cause. */
    return found && session_has_majority(v->lead) ? found : v->lead;
}

static uint64_t time_limit_ns(const struct volume *v, const struct export_request *r)
{
    return r->fail_after_ns ? r->fail_after_ns : v->options.fail_after_ns;
}

/* Returns true if the request waits for a group that cannot serve, or that makes no progress. */
static bool group_is_stalled(const struct volume *v, struct export_request *r, uint64_t now)
{
    const struct group_session *g = request_awaited_group(v, r);
    if (!session_has_majority(g) || !session_may(g, SESSION_READ))
        return true;

    /* Replicas may still answer beats while their disks hang. Then no read or write completes. */
    list_for_each(p, &request_state(r)->ops) {
        const struct volume_op *op = container_of(p, struct volume_op, of_request);
        const struct group_read *read = volume_read_awaited(&op->read);
        if ((read && group_read_silence_ns(read, now) >= time_limit_ns(v, r)) ||
            group_read_silence_ns(&op->write.status, now) >= time_limit_ns(v, r))
            return true;
    }

    /* The writes of a further group may also wait for a membership, here or in the lead group. So
     * do the writes that need the writer's lock. */
    bool needs_membership = g->index > 0 || !list_empty(&v->write_gate.waiting);
    bool awaits_membership =
        needs_membership && (g->proposer->has_uncommitted || v->lead->proposer->has_uncommitted);
    bool has_entries = !list_empty(&g->writes.inflight) || awaits_membership;
    return export_op_writes(r->op) && has_entries && now - g->chosen_ns >= time_limit_ns(v, r);
}

static struct export_request *find_overdue(struct volume *v, uint64_t now)
{
    list_for_each(p, &v->requests) {
        struct export_request *r = container_of(p, struct export_request, link);
        uint64_t limit_ns = time_limit_ns(v, r);
        if (limit_ns == 0 || now - max_u64(request_state(r)->submitted_ns, v->awake_ns) < limit_ns)
            continue;

        /* F14: age alone fails no request, because it may only be waiting in an overload. */
        if (request_read_is_stalled(r) || group_is_stalled(v, r, now))
            return r;
    }
    return NULL;
}

void requests_expire(struct volume *v)
{
    drop_abandoned(v);
    uint64_t now = io_now(v->reactor);
    for (struct export_request *r; (r = find_overdue(v, now));) {
        MARK("volume: request overdue");
        request_fail(v, r, EIO);
    }
}
