/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Writes: how a request becomes entries, and how the entries get their slots in an order that makes
 * sub-block writes atomic.
 *
 * Whole blocks go into entries unchanged. The entry shares the payload with the client's request.
 *
 * A partial block at either end of a request is read, modified and written under an exclusive lock
 * on that block. All earlier writes of the block are chosen before it is read, so the read's
 * watermark includes them. No later write gets a slot before the merged block is in the queue. From
 * then on, the order of slots is sufficient, so the lock becomes shared.
 *
 * In a coded volume, the unit of all this is a stripe of two blocks.
 */
#include "nbdserver/volume/volume_internal.h"

#include "base/api/lost_sector.h"
#include "base/util/mark.h"

#define RANGE_OPS_MAX 64u  /* The most ops of one TRIM or ZERO at a time: 4 GiB. */
#define HOLE_SCANS_MAX 16u /* The same limit if each op can lead to one more for each group. */
#define HOLE_SCAN_EXTENTS 256u

/* ---- from the lock to the queue ---- */

/* Queues a locked op in its group, where it waits for a slot. */
static void op_enqueue(struct volume_op *op)
{
    struct volume *v = op->volume;
    const struct request_state *s = request_state(op->request);
    op->write.group = volume_session(v, op->to.index, op->write.kind == ENTRY_WRITE);
    op->write.block = op->to.block;
    op->write.nblocks = op->to.nblocks;
    op->write.arrived_ns = s->submitted_ns;
    op->write.may_use_emergency_space =
        !s->is_rewrite && (op->sub_block || op->request->length <= EXPORT_EMERGENCY_MAX_BYTES);

    space_enqueue(&op->write);
    further_wake(op->write.group);

    /* The order of the queue now protects the op, so later writes of whole blocks may follow. */
    if (op->lock.exclusive) {
        block_lock_downgrade(&v->locks, &op->lock);
        v->env.pump_again = true;
    }
}

/* Asks the clone itself for the first status extent of the op's blocks from `block` on. */
static void op_ask_status(struct volume_op *op, uint64_t block,
                          void (*done)(struct volume_read *, int))
{
    uint32_t nblocks = (uint32_t)(op->block + op->to.nblocks - block);
    struct read_query q = {.block = block, .nblocks = nblocks, .most = 1};
    volume_read_own_status(op->volume, &op->read, q, done);
}

/* Returns the blocks of which a sub-block op keeps some bytes. A damaged block that it overwrites
 * as a whole must not fail it. */
static struct read_query kept_blocks(const struct volume_op *op)
{
    uint32_t bytes = op->to.nblocks * BLOCK_SIZE;
    uint32_t from = op->sub_off == 0 ? op->sub_len : 0;
    uint32_t end = op->sub_off + op->sub_len == bytes ? op->sub_off : bytes;
    return (struct read_query){.ask = MSG_READ,
                               .block = op->block + from / BLOCK_SIZE,
                               .nblocks = (end - 1) / BLOCK_SIZE - from / BLOCK_SIZE + 1};
}

/* Returns a buffer for the op's unit with the blocks that it has read. Nothing else uses it. */
static struct buf *take_old_unit(struct volume_op *op)
{
    const struct read_query *q = &op->read.query;
    struct buf *old = op->read.part.buf;
    op->read.part.buf = NULL;
    if (old && q->nblocks == op->to.nblocks)
        return old;

    struct buf *unit = buf_alloc_must(op->volume->reactor->arena, op->to.nblocks * BLOCK_SIZE);
    uint8_t *to = unit->data + (q->block - op->block) * BLOCK_SIZE;
    if (old)
        memcpy(to, old->data, (size_t)q->nblocks * BLOCK_SIZE);
    else
        memset(to, 0, (size_t)q->nblocks * BLOCK_SIZE);
    buf_unref(old);
    return unit;
}

/* Zeroes of whole blocks take no space in a volume with copies. They must not fill the holes of a
 * coded volume either. */
static bool leaves_hole(const struct volume_op *op, const struct buf *unit)
{
    return !op->sub_data && op->sub_len >= BLOCK_SIZE && !(op->request->flags & EXPORT_NO_HOLE) &&
           bytes_are_zero(unit->data, (size_t)op->to.nblocks * BLOCK_SIZE);
}

/* Returns true if the byte `at` of the op's unit is inside a lost sector, and not at its start. */
static bool splits_lost_sector(const struct volume_op *op, const struct buf *unit, uint32_t at)
{
    uint32_t start = at - at % LOST_SECTOR_BYTES;
    return at != start && lost_sector_is_among(unit->data + start, LOST_SECTOR_BYTES,
                                               book_cluster(op->volume->options.book),
                                               op->block * BLOCK_SIZE + start);
}

/* Merges the op's bytes into the unit that it has read, and queues the result. */
static void sub_block_read_done(struct volume_read *read, int error)
{
    struct volume_op *op = container_of(read, struct volume_op, read);
    if (error) {
        volume_op_finish(op, error);
        return;
    }

    MARK("volume: part of a block written");
    struct buf *block = take_old_unit(op);

    /* The rest of such a sector would become readable, or the written bytes would not. */
    if (splits_lost_sector(op, block, op->sub_off) ||
        splits_lost_sector(op, block, op->sub_off + op->sub_len)) {
        buf_unref(block);
        volume_op_finish(op, EIO);
        return;
    }

    if (op->sub_data)
        memcpy(block->data + op->sub_off, op->sub_data, op->sub_len);
    else
        memset(block->data + op->sub_off, 0, op->sub_len);

    if (leaves_hole(op, block)) {
        op->write.kind = ENTRY_TRIM;
        buf_unref(block);
    } else {
        op->write.payload = block;
    }

    op_enqueue(op);
}

/*
 * The op holds its exclusive lock, so all earlier writes of its blocks are chosen, and no later
 * write gets ahead of it. An answer from before the lock could hide a client's write.
 */
static void never_status_done(struct volume_read *read, int error)
{
    struct volume_op *op = container_of(read, struct volume_op, read);
    if (error || !(read->part.extent[0].flags & STATUS_EXTENT_NEVER)) {
        MARK("volume: a client has written a block before the flatten");
        volume_op_finish(op, error ? error : EAGAIN);
    } else if (read->part.extent[0].nblocks < op->block + op->to.nblocks - read->query.block) {
        /* The answer covers only the first blocks. */
        op_ask_status(op, read->query.block + read->part.extent[0].nblocks, never_status_done);
    } else {
        op_enqueue(op);
    }
}

/* Continues an op that has got its lock. An op with an exclusive lock must read first. */
static void op_locked(struct volume_op *op)
{
    if (op->sub_block) {
        volume_read_begin(op->volume, &op->read, kept_blocks(op), sub_block_read_done);
    } else if (op->only_if_never) {
        op_ask_status(op, op->block, never_status_done);
    } else {
        op_enqueue(op);
    }
}

static void op_granted(struct block_lock *lock)
{
    struct volume_op *op = container_of(lock, struct volume_op, lock);
    list_push_back(&op->volume->ops_granted, &op->link);
}

void volume_write_granted(struct volume *v)
{
    while (!list_empty(&v->ops_granted))
        op_locked(container_of(list_pop_front(&v->ops_granted), struct volume_op, link));
}

/* The locks use the groups' addresses, in which the part of a TRIM is one range. */
static uint64_t lock_address(struct group_range to)
{
    return to.index * GROUP_BLOCKS_MAX + to.block;
}

static void op_begin(struct volume_op *op)
{
    if (block_lock_acquire(&op->volume->locks, &op->lock, lock_address(op->to), op->to.nblocks,
                           op->sub_block || op->only_if_never, op_granted))
        op_locked(op);
}

/* ---- cutting requests ---- */

static struct volume_op *op_for(struct volume *v, struct export_request *r, enum entry_kind kind,
                                uint64_t block, uint32_t nblocks)
{
    struct volume_op *op = volume_op_new(v, r);
    op->write.kind = kind;
    op->block = block;
    op->to = layout_map(&v->layout, (struct block_range){block, nblocks});
    return op;
}

/* Creates an op for the bytes [at, end) of one unit. If data is NULL, it writes zeroes. */
static void cut_sub_block(struct volume *v, struct export_request *r, uint64_t at, uint64_t end,
                          const uint8_t *data)
{
    uint32_t n = volume_unit_blocks(v), unit = n * BLOCK_SIZE;
    struct volume_op *op = op_for(v, r, ENTRY_WRITE, at / unit * n, n);
    op->sub_block = true;
    op->sub_off = (uint32_t)(at % unit);
    op->sub_len = (uint32_t)(end - at);
    op->sub_data = data;
    assert(op->sub_off + op->sub_len <= unit && op->sub_len < unit);
    op_begin(op);
}

static void begin_zeroing(struct volume *v, struct export_request *r, struct group_range to)
{
    struct volume_op *op = volume_op_new(v, r);
    op->write.kind = request_state(r)->kind;
    op->to = to;
    op_begin(op);
}

/* Extends the range of each group so that it ends with its part of [from, end). */
static void extend_ranges(const struct stripe_set *set, uint64_t from, uint64_t end,
                          struct group_range by_column[LAYOUT_WIDTH_MAX])
{
    struct group_range to[LAYOUT_WIDTH_MAX];
    uint32_t n = stripe_set_split(set, (struct block_range){from, (uint32_t)(end - from)}, to);
    for (uint32_t i = 0; i < n; i++) {
        struct group_range *sum = &by_column[to[i].index % set->width];
        if (sum->nblocks == 0)
            *sum = to[i];
        sum->nblocks = (uint32_t)(to[i].block + to[i].nblocks - sum->block);
    }
}

static void hole_scan_done(struct volume_read *read, int error);

static void hole_scan_start(struct volume_op *op, uint64_t from, uint64_t end)
{
    struct read_query q = {.ask = MSG_BLOCK_STATUS,
                           .block = from,
                           .nblocks = (uint32_t)(end - from),
                           .most = HOLE_SCAN_EXTENTS};
    volume_read_begin(op->volume, &op->read, q, hole_scan_done);
}

/* Trims or zeroes the blocks that a scan for holes has covered, and continues the scan. Each group
 * gets one entry, from its first to its last chunk with data. */
static void hole_scan_done(struct volume_read *read, int error)
{
    struct volume_op *op = container_of(read, struct volume_op, read);
    if (error && error != EIO) {
        volume_op_finish(op, error);
        return;
    }

    struct stripe_set set = layout_stripe_set_at(&op->volume->layout, op->block);
    struct group_range to[LAYOUT_WIDTH_MAX] = {0};

    /* Blocks whose status is unreadable count as data. */
    const struct status_extent all = {.nblocks = read->query.nblocks};
    const struct status_extent *x = error ? &all : read->part.extent;
    uint64_t at = read->query.block, end = at + all.nblocks, covered = at;
    for (uint32_t n = error ? 1 : read->part.n_status_extents; n > 0; n--, at += x++->nblocks) {
        if (x->flags & STATUS_EXTENT_HOLE)
            continue;

        /* The range is widened to whole chunks, because a chunk that is trimmed as a whole needs no
         * leaf. */
        covered = min_u64(((at + x->nblocks - 1) / CHUNK_BLOCKS + 1) * CHUNK_BLOCKS, end);
        extend_ranges(&set, max_u64(at - at % CHUNK_BLOCKS, op->block), covered, to);
    }
    MARK_IF(covered < at, "volume: a trim leaves out holes");

    for (uint32_t i = 0; i < set.width; i++)
        if (to[i].nblocks > 0)
            begin_zeroing(op->volume, op->request, to[i]);

    if (max_u64(at, covered) < end)
        hole_scan_start(op, max_u64(at, covered), end);
    else
        volume_op_finish(op, 0);
}

/* A clone or a witness records every TRIM and ZERO, because it does not know the older contents.
 * The front end therefore leaves out the holes (docs/internals/full-volume.md#trims-of-holes). */
static bool records_zeroes(const struct volume *v)
{
    const struct membership *m = &v->lead->membership;
    return (m->label.flags & LABEL_CLONE) || membership_lists_witness(m);
}

/* An idle witness records nothing. The whole range is then better, because one copy may have a hole
 * where the other one has a zeroed block that still takes space. */
static bool needs_hole_scan(struct volume *v, const struct group_range *to, uint32_t n_groups)
{
    bool needs = v->lead->membership.label.flags & LABEL_CLONE;
    for (uint32_t i = 0; i < n_groups && !needs && records_zeroes(v); i++)
        needs = !proposer_witness_is_idle(volume_session(v, to[i].index, false)->proposer);
    return needs;
}

/* Begins at most one entry in each group of a stripe set, or a scan for holes that finds these
 * entries. */
static void cut_stripe_set(struct volume *v, struct export_request *r)
{
    struct request_state *s = request_state(r);
    uint64_t from = s->rest.next;
    struct stripe_set set = layout_stripe_set_at(&v->layout, from);
    uint64_t unit = (uint64_t)set.width * ENTRY_MAX_RANGE_BLOCKS;
    uint64_t n = min_u64(unit - (from - set.block) % unit,
                         min_u64(s->rest.end, stripe_set_end(&set)) - from);

    struct group_range to[LAYOUT_WIDTH_MAX];
    uint32_t n_groups = stripe_set_split(&set, (struct block_range){from, (uint32_t)n}, to);
    bool scans = needs_hole_scan(v, to, n_groups);
    s->rest.next += n;

    /* The status lacks the writes under way, so the whole range is trimmed if any overlaps it. A
     * write whose client has gone must not outlast the trim. */
    for (uint32_t i = 0; i < n_groups && scans; i++)
        scans = !block_locks_overlap(&v->locks, lock_address(to[i]), to[i].nblocks);

    if (scans) {
        struct volume_op *op = volume_op_new(v, r);
        op->block = from;
        hole_scan_start(op, from, from + n);
        return;
    }

    for (uint32_t i = 0; i < n_groups; i++)
        begin_zeroing(v, r, to[i]);
}

/* Starts the next parts of a TRIM or ZERO, as far as the limit on its ops allows. */
static void write_continue_range(struct volume *v, struct export_request *r)
{
    const struct request_state *s = request_state(r);
    while (s->rest.next < s->rest.end && !r->error &&
           r->pending <= (records_zeroes(v) ? HOLE_SCANS_MAX : RANGE_OPS_MAX))
        cut_stripe_set(v, r);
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
    s->add_ops = write_continue_range;
    s->rest = (struct block_cursor){block, block + nblocks};
    write_continue_range(v, r);
}

static void cut_zeroes(struct volume *v, struct export_request *r)
{
    uint64_t at = r->offset, end = r->offset + r->length;
    uint64_t n = volume_unit_blocks(v), unit = n * BLOCK_SIZE;
    /* The whole units are the blocks [first, last). */
    uint64_t first = (at + unit - 1) / unit * n, last = end / unit * n;

    if (r->op == EXPORT_TRIM) {
        /* TRIM is a hint, so the partial units at its ends keep their bytes. */
        if (first < last)
            cut_range(v, r, ENTRY_TRIM, first, last - first);
        return;
    }

    /* A ZERO must also clear the partial units at its ends. */
    uint64_t head_end = first * BLOCK_SIZE < end ? first * BLOCK_SIZE : end;
    if (at < head_end)
        cut_sub_block(v, r, at, head_end, NULL);

    /* A hole also reads as zeroes, and it frees the space. NO_HOLE keeps the space. */
    if (first < last)
        cut_range(v, r, r->flags & EXPORT_NO_HOLE ? ENTRY_ZERO : ENTRY_TRIM, first, last - first);

    /* If first > last, the request lies within one unit, and the first op has covered it. */
    if (last * BLOCK_SIZE < end && first <= last)
        cut_sub_block(v, r, last * BLOCK_SIZE, end, NULL);
}

/* F8: returns the blocks at whose multiples a range of whole units is cut into entries. */
static uint32_t choose_entry_blocks(struct volume *v, struct block_range range)
{
    if (range.block % EXPORT_PIECE_BLOCKS + range.nblocks <= EXPORT_PIECE_BLOCKS)
        return EXPORT_PIECE_BLOCKS;

    uint32_t index = layout_map(&v->layout, range).index;
    bool stays_whole = write_may_be_large(volume_session(v, index, true));
    MARK_IF(range.nblocks > EXPORT_PIECE_BLOCKS && stays_whole,
            "volume: a large write is one entry");
    MARK_IF(range.nblocks > EXPORT_PIECE_BLOCKS && !stays_whole, "volume: a large write is cut");
    return stays_whole ? ENTRY_MAX_BLOCKS : EXPORT_PIECE_BLOCKS;
}

/* Creates the ops for whole units, whose data begins at the byte `off` of the buffer. */
static void cut_units(struct volume *v, struct export_request *r, struct block_range range,
                      struct buf *buf, uint32_t off)
{
    struct block_cursor rest = {range.block, range.block + range.nblocks};
    uint32_t entry_blocks = choose_entry_blocks(v, range);

    while (rest.next < rest.end) {
        struct block_range part = layout_cut(&rest, entry_blocks);
        volume_write_copy(v, r, part, buf, off, false);
        off += part.nblocks * BLOCK_SIZE;
    }
}

/* Cuts one piece of a WRITE, which begins at the byte `at`, into a partial unit, whole units, and
 * another partial unit. */
static void cut_piece(struct volume *v, struct export_request *r, uint64_t at, uint32_t piece)
{
    uint64_t end = at + r->data_len[piece];
    struct buf *buf = r->data[piece];
    const uint8_t *data = buf->data + r->data_off[piece];
    uint32_t n = volume_unit_blocks(v), unit = n * BLOCK_SIZE;

    if (at % unit != 0) {
        uint64_t head_end = (at / unit + 1) * unit;
        head_end = head_end < end ? head_end : end;
        cut_sub_block(v, r, at, head_end, data);
        data += head_end - at;
        at = head_end;
    }

    uint32_t whole = (uint32_t)((end - at) / unit) * n;
    if (whole > 0) {
        /* See the rules for pieces in export.h. */
        assert(whole <= ENTRY_MAX_BLOCKS && (uintptr_t)data % BLOCK_SIZE == 0);
        cut_units(v, r, (struct block_range){at / BLOCK_SIZE, whole}, buf,
                  (uint32_t)(data - buf->data));
        data += (size_t)whole * BLOCK_SIZE;
        at += (uint64_t)whole * BLOCK_SIZE;
    }

    if (at < end)
        cut_sub_block(v, r, at, end, data);
}

void volume_write_submit(struct volume *v, struct export_request *r)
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
}

void volume_write_copy(struct volume *v, struct export_request *r, struct block_range range,
                       struct buf *buf, uint32_t off, bool only_if_never)
{
    struct volume_op *op = op_for(v, r, buf ? ENTRY_WRITE : ENTRY_TRIM, range.block, range.nblocks);
    op->write.payload = buf ? buf_ref(buf) : NULL;
    op->write.payload_off = buf ? off : 0;
    op->only_if_never = only_if_never;
    op_begin(op);
}

/* ---- calls from the group ---- */

bool volume_write_is_wanted(struct session_write *w)
{
    struct volume_op *op = container_of(w, struct volume_op, write);
    struct export_request *r = op->request;
    if (!r) {
        /*
         * The op was unplaced, and its request has failed meanwhile. Its entry never was in the log
         * and never will be.
         */
        MARK("volume: unplaced write was answered with an error meanwhile");
        volume_op_finish(op, 0);
        return false;
    }

    if (r->abandoned) { /* Its client may have written newer data elsewhere by now (P11). */
        MARK("volume: queued write of a client that is gone");
        request_refuse(op->volume, r, ESHUTDOWN);
        return false;
    }

    return true;
}

void volume_write_done(struct session_write *w, int error)
{
    struct volume_op *op = container_of(w, struct volume_op, write);
    if (error && op->request)
        request_refuse(op->volume, op->request, error);
    else
        volume_op_finish(op, error);
}
