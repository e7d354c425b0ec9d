/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Writes: how a request becomes entries, and how the entries get their slots in an order that makes
 * sub-block writes atomic.
 *
 * Whole blocks go into entries unchanged. The entry shares the payload with the client's request,
 * and each block's CRC is computed here, once.
 *
 * A partial block at either end of a request is read, modified and written under an exclusive lock
 * on that block. All earlier writes of the block are chosen before it is read, so the read's
 * watermark includes them. No later write gets a slot before the merged block is in the queue. From
 * then on, the order of slots is sufficient, so the lock becomes shared.
 */
#include "nbdserver/volume/volume_internal.h"

#include <stdlib.h>

#include "base/util/mark.h"

/* ---- ops ---- */

#define OPS_AT_ONCE 64
#define RANGE_OPS_MAX 64u /* The most ops of one TRIM or ZERO at a time: 4 GiB. */

/*
 * Creates an op for the request from the volume's pool. The pool grows to the most ops that were
 * ever in flight, which the NBD server's payload limit bounds.
 */
struct volume_op *op_new(struct volume *v, struct volume_group *g, struct export_request *r)
{
    if (list_empty(&v->ops_free)) {
        struct op_chunk *chunk = malloc(sizeof *chunk + OPS_AT_ONCE * sizeof(struct volume_op));
        if (!chunk) {
            log_error("out of memory");
            abort();
        }
        chunk->next = v->op_chunks;
        v->op_chunks = chunk;
        for (unsigned i = 0; i < OPS_AT_ONCE; i++)
            list_push_back(&v->ops_free, &chunk->op[i].link);
    }
    struct volume_op *op = container_of(list_pop_front(&v->ops_free), struct volume_op, link);
    memset(op, 0, sizeof *op);
    list_init(&op->link);
    list_init(&op->lock.link);
    op->group = g;
    op->request = r;
    list_push_back(&request_state(r)->ops, &op->of_request);
    r->pending++;
    return op;
}

static void range_go_on(struct volume *v, struct export_request *r);

void op_finish(struct volume *v, struct volume_op *op, int error)
{
    struct export_request *r = op->request;
    list_remove(&op->link);
    volume_read_cancel(&op->read);
    if (op->kind != 0)
        block_lock_release(&op->group->locks, &op->lock);
    if (op->state != OP_INFLIGHT)
        entry_unref(op->entry);
    buf_unref(op->payload);
    list_remove(&op->of_request);
    list_push_front(&v->ops_free, &op->link);
    v->pump_again = true; /* Releasing the lock may have unblocked other ops. */
    if (r) {
        if (error && !r->error)
            r->error = error;
        range_go_on(v, r);
        request_put(v, r);
    }
}

void request_refuse(struct volume *v, struct export_request *r, int error)
{
    r->pending++; /* Keeps the request from completing during the loop. */
    if (!r->error)
        r->error = error;
    list_for_each_safe(p, &request_state(r)->ops) {
        struct volume_op *op = container_of(p, struct volume_op, of_request);
        if (op->state != OP_INFLIGHT)
            op_finish(v, op, error);
    }
    request_put(v, r);
}

void request_fail(struct volume *v, struct export_request *r, int error)
{
    r->pending++;
    list_for_each_safe(p, &request_state(r)->ops) {
        struct volume_op *op = container_of(p, struct volume_op, of_request);
        if (op->state != OP_INFLIGHT)
            continue;
        list_remove(&op->of_request);
        op->request = NULL;
        r->pending--;
    }
    v->requests_failed++;
    request_refuse(v, r, error);
    request_put(v, r);
}

/* ---- from the lock to the queue ---- */

static void sub_block_read_done(struct volume_read *read, int error)
{
    struct volume_op *op = container_of(read, struct volume_op, read);
    struct volume_group *g = op->group;
    struct volume *v = g->volume;
    if (error) {
        op_finish(v, op, error);
        return;
    }
    MARK("volume: part of a block written");
    /* Only this read uses the block's buffer, so merging in place is safe. */
    struct buf *block = read->buf;
    read->buf = NULL;
    if (!block) {
        block = buf_alloc_must(v->reactor->arena, BLOCK_SIZE);
        memset(block->data, 0, BLOCK_SIZE);
    }
    if (op->sub_data)
        memcpy(block->data + op->sub_off, op->sub_data, op->sub_len);
    else
        memset(block->data + op->sub_off, 0, op->sub_len);
    op->payload = block;
    op->payload_off = 0;
    space_enqueue(op);
    block_lock_downgrade(&g->locks, &op->lock);
    v->pump_again = true;
}

/*
 * The op holds its exclusive lock, so all earlier writes of its blocks are chosen, and no later
 * write gets ahead of it. An answer from before the lock could hide a client's write.
 */
static void never_status_done(struct volume_read *read, int error)
{
    struct volume_op *op = container_of(read, struct volume_op, read);
    struct volume_group *g = op->group;
    if (error || !(read->extent[0].flags & STATUS_EXTENT_NEVER)) {
        MARK("volume: a client has written a block before the flatten");
        op_finish(g->volume, op, error ? error : EAGAIN);
    } else if (read->extent[0].nblocks < read->nblocks) {
        op_ask_status(op, read->block + read->extent[0].nblocks, never_status_done);
    } else {
        space_enqueue(op);
        block_lock_downgrade(&g->locks, &op->lock);
        g->volume->pump_again = true;
    }
}

static void op_locked(struct volume_op *op)
{
    if (op->sub_block) {
        op->state = OP_READ;
        volume_read_start(op->group, &op->read, op->block, 1, sub_block_read_done);
    } else if (op->only_if_never) {
        op->state = OP_READ;
        op_ask_status(op, op->block, never_status_done);
    } else {
        space_enqueue(op);
    }
}

static void op_granted(struct block_lock *lock)
{
    struct volume_op *op = container_of(lock, struct volume_op, lock);
    list_push_back(&op->group->granted, &op->link);
}

static void op_begin(struct volume_op *op)
{
    op->state = OP_LOCK;
    if (block_lock_acquire(&op->group->locks, &op->lock, op->block, op->nblocks,
                           op->sub_block || op->only_if_never, op_granted))
        op_locked(op);
}

/* ---- cutting requests ---- */

static struct volume_op *op_for(struct volume *v, struct export_request *r, enum entry_kind kind,
                                uint64_t block, uint32_t nblocks)
{
    /* With stripes, this is where a block finds its group. */
    struct volume_op *op = op_new(v, &v->group[0], r);
    op->kind = kind;
    op->block = block;
    op->nblocks = nblocks;
    return op;
}

/* Creates an op for the bytes [at, end) of one block. If data is NULL, it writes zeroes. */
static void cut_sub_block(struct volume *v, struct export_request *r, uint64_t at, uint64_t end,
                          const uint8_t *data)
{
    struct volume_op *op = op_for(v, r, ENTRY_WRITE, at / BLOCK_SIZE, 1);
    op->sub_block = true;
    op->sub_off = at % BLOCK_SIZE;
    op->sub_len = (uint32_t)(end - at);
    op->sub_data = data;
    assert(op->sub_off + op->sub_len <= BLOCK_SIZE && op->sub_len < BLOCK_SIZE);
    op_begin(op);
}

/* Starts the next part of a TRIM or ZERO, up to the next multiple of 64 MiB. */
static void range_next(struct volume *v, struct export_request *r)
{
    struct request_state *s = request_state(r);
    uint64_t block = s->next, n = ENTRY_MAX_RANGE_BLOCKS - block % ENTRY_MAX_RANGE_BLOCKS;
    n = n < s->end - block ? n : s->end - block;
    s->next += n;
    op_begin(op_for(v, r, s->kind, block, (uint32_t)n));
}

/* Starts the next part of a range after one of its ops has ended. */
static void range_go_on(struct volume *v, struct export_request *r)
{
    const struct request_state *s = request_state(r);
    if (s->kind != 0 && s->next < s->end && !r->error)
        range_next(v, r);
}

/*
 * Cuts a TRIM or ZERO of whole blocks. A range of terabytes needs many entries. They are not
 * created all at once, because all other requests would wait behind them.
 */
static void cut_range(struct volume *v, struct export_request *r, enum entry_kind kind,
                      uint64_t block, uint64_t nblocks)
{
    struct request_state *s = request_state(r);
    s->kind = kind;
    s->next = block;
    s->end = block + nblocks;
    for (unsigned i = 0; i < RANGE_OPS_MAX && s->next < s->end; i++)
        range_next(v, r);
}

static void cut_zeroes(struct volume *v, struct export_request *r)
{
    uint64_t at = r->offset, end = r->offset + r->length;
    uint64_t first = (at + BLOCK_SIZE - 1) / BLOCK_SIZE,
             last = end / BLOCK_SIZE; /* whole blocks: [first, last) */
    if (r->op == EXPORT_TRIM) {
        /* TRIM is a hint, so the partial blocks at its ends keep their bytes. */
        if (first < last)
            cut_range(v, r, ENTRY_TRIM, first, last - first);
        return;
    }
    uint64_t head_end = first * BLOCK_SIZE < end ? first * BLOCK_SIZE : end;
    if (at < head_end)
        cut_sub_block(v, r, at, head_end, NULL);
    /* A hole also reads as zeroes, and it frees the space. NO_HOLE keeps the space. */
    if (first < last)
        cut_range(v, r, r->flags & EXPORT_NO_HOLE ? ENTRY_ZERO : ENTRY_TRIM, first, last - first);
    if (last * BLOCK_SIZE < end && first <= last)
        cut_sub_block(v, r, last * BLOCK_SIZE, end, NULL);
}

static void cut_piece(struct volume *v, struct export_request *r, uint64_t at, uint32_t piece)
{
    uint64_t end = at + r->data_len[piece];
    struct buf *buf = r->data[piece];
    const uint8_t *data = buf->data + r->data_off[piece];
    if (at % BLOCK_SIZE != 0) {
        uint64_t head_end = (at / BLOCK_SIZE + 1) * BLOCK_SIZE;
        head_end = head_end < end ? head_end : end;
        cut_sub_block(v, r, at, head_end, data);
        data += head_end - at;
        at = head_end;
    }
    uint32_t whole = (uint32_t)((end - at) / BLOCK_SIZE);
    if (whole > 0) {
        /* See the rules for pieces in export.h. */
        assert(whole <= ENTRY_MAX_BLOCKS && (uintptr_t)data % BLOCK_SIZE == 0);
        struct volume_op *op = op_for(v, r, ENTRY_WRITE, at / BLOCK_SIZE, whole);
        op->payload = buf_ref(buf);
        op->payload_off = (uint32_t)(data - buf->data);
        op_begin(op);
        data += (size_t)whole * BLOCK_SIZE;
        at += (uint64_t)whole * BLOCK_SIZE;
    }
    if (at < end)
        cut_sub_block(v, r, at, end, data);
}

void write_submit(struct volume *v, struct export_request *r)
{
    if (r->op != EXPORT_WRITE) {
        cut_zeroes(v, r);
        return;
    }
    uint64_t at = r->offset;
    for (uint32_t i = 0; i < r->n_pieces; i++) {
        cut_piece(v, r, at, i);
        at += r->data_len[i];
    }
    assert(at == r->offset + r->length);
}

void write_copy(struct volume *v, struct export_request *r, struct block_range range,
                struct buf *buf, uint32_t off, bool only_if_never)
{
    struct volume_op *op = op_for(v, r, buf ? ENTRY_WRITE : ENTRY_TRIM, range.block, range.nblocks);
    op->payload = buf ? buf_ref(buf) : NULL;
    op->payload_off = buf ? off : 0;
    op->only_if_never = only_if_never;
    op_begin(op);
}

/* ---- slots ---- */

/* Returns false if memory is short. The caller tries again later. */
static bool op_make_entry(struct volume_op *op)
{
    struct entry *e = entry_new(op->group->volume->reactor->arena, op->kind, op->block, op->nblocks,
                                op->payload, op->payload_off);
    if (!e)
        return false;
    op->payload = NULL; /* The entry owns it now. */
    e->group = op->group->id;
    if (op->kind == ENTRY_WRITE) {
        uint32_t *crc = entry_crcs(e);
        uint64_t began_ns = trace_clock(op->group);
        for (uint32_t i = 0; i < op->nblocks; i++)
            crc[i] = crc32c(entry_block_data(e, i), BLOCK_SIZE);
        op->checksum_ns = trace_clock(op->group) - began_ns;
    }
    op->entry = e;
    return true;
}

/* Assigns a slot to the queue's first op, or drops the op. Returns false if the op must wait. */
static bool op_place(struct volume_group *g, struct volume_op *op)
{
    struct volume *v = g->volume;
    struct export_request *r = op->request;
    if (!r) {
        /*
         * The op was unplaced, and its request has failed meanwhile. Its entry never was in the log
         * and never will be.
         */
        MARK("volume: unplaced write was answered with an error meanwhile");
        op_finish(v, op, 0);
        return true;
    }
    if (r->abandoned) { /* P11 */
        MARK("volume: queued write of a client that is gone");
        request_refuse(v, r, ESHUTDOWN);
        return true;
    }
    if (!op->entry && !op_make_entry(op))
        return false;
    switch (space_propose(op)) {
    case 0:
        op->state = OP_INFLIGHT;
        op->slot = op->entry->slot;
        assert(list_empty(&g->inflight) ||
               container_of(g->inflight.prev, struct volume_op, link)->slot < op->slot);
        list_remove(&op->link);
        list_push_back(&g->inflight, &op->link);
        trace_placed(g, op);
        g->writes++;
        return true;
    case -ENOSPC: /* P10: answered before a slot is assigned */
        MARK("volume: no space");
        request_refuse(v, r, ENOSPC);
        return true;
    default: /* EAGAIN, ENOTCONN: retry later, in order. ESTALE: fencing handles it. */
        return false;
    }
}

void write_pump(struct volume_group *g)
{
    while (!list_empty(&g->granted)) {
        struct volume_op *op = container_of(list_pop_front(&g->granted), struct volume_op, link);
        op_locked(op);
    }
    if (g->proposer->state != PROPOSER_SERVING)
        return;
    space_pump(g);
    while (!list_empty(&g->unplaced)) {
        MARK("volume: unplaced write queued again");
        struct list *last = g->unplaced.prev;
        list_remove(last);
        list_push_front(&g->queue, last);
    }
    while (!list_empty(&g->queue)) {
        if (!op_place(g, container_of(g->queue.next, struct volume_op, link)))
            break;
    }
}

void write_chosen(struct volume_group *g)
{
    while (!list_empty(&g->inflight)) {
        struct volume_op *op = container_of(g->inflight.next, struct volume_op, link);
        if (op->slot > g->chosen)
            break;
        struct write_sample *s = trace_chosen(g, op->slot);
        op_finish(g->volume, op, 0);
        if (s)
            trace_replied(g, s);
    }
}

void write_unplaced(struct volume_group *g, struct entry *e)
{
    list_for_each(p, &g->inflight) {
        struct volume_op *op = container_of(p, struct volume_op, link);
        if (op->entry != e)
            continue;
        list_remove(&op->link);
        list_push_back(&g->unplaced, &op->link);
        op->state = OP_QUEUED;
        op->slot = 0;
        e->flags &= ~ENTRY_FROM_RESERVE; /* space_propose() decides again. */
        return;
    }
    entry_unref(e); /* The entry is a session start, which belongs to no op. */
}
