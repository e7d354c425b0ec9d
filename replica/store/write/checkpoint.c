/* SPDX-License-Identifier: Apache-2.0 */
/* A checkpoint writes the overlay back and makes a new root durable (docs/internals/store.md#apply
 * and docs/internals/store.md#checkpoint; ST1). It goes through these states:
 *  - COMMIT: append COMMIT records for all groups, cut the WAL at position C, copy forward the
 *    entries that have long been uncommitted, and freeze the overlay. Then wait until those records
 *    are durable and the earlier reads have ended. Only data that a durable commit covers is
 *    written back.
 *  - CONFIRM: if the log refers to slabs, write one more batch that confirms it as durable.
 *  - LOAD, WRITE, RELOCATE, LEAVES (write_back.c): batch by batch, write data in place or into new
 *    slabs, and leaves to their other places. Nothing that the current root refers to is
 *    overwritten, except data blocks whose newer contents are in the WAL from its redo position on.
 *  - FLUSH: flush every extent that was written since its last flush. Leaves are flushed together
 *    with the data, because nothing refers to either before the root does.
 *  - META, META_FLUSH: write the group pages, the bitmap and the regions to their other places.
 *  - ROOT: write the root with IO_DURABLE. Only then do freed slabs become free, may the WAL before
 *    the new tail be overwritten, and do the logs' floors rise.
 *
 * Invariants:
 *  - Only one checkpoint runs at a time.
 *  - The group pages describe the state at C.
 *  - redo <= C, and redo <= the position of every entry above its group's applied slot at C.
 *  - tail <= redo. */
#include "replica/store/store_internal.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/mark.h"

static bool ring_is_small(const struct store *s)
{
    return s->wal_dev->size_bytes < (64u << 20);
}

uint64_t store_wal_keep(const struct store *s)
{
    return s->wal_dev->size_bytes / (ring_is_small(s) ? 8 : 2);
}

static uint64_t live_max(const struct store *s)
{
    return s->wal_dev->size_bytes / (ring_is_small(s) ? 8 : 4);
}

/* The amount of WAL that one checkpoint handles. The same amount arrives again during its
 * write-back, and both must fit easily next to the part of the WAL that is kept for peers. */
static uint64_t checkpoint_bytes(const struct store *s)
{
    return s->wal_dev->size_bytes / 8;
}

bool store_dirty(const struct store *s)
{
    return s->mutations != s->checkpoint.mutations || !overlay_is_empty(s, s->gen);
}

/* ---- uncommitted entries ---- */

/* Returns the WAL space for a copy of the entry. The batch header is not counted, because many
 * entries share it. */
static uint64_t copy_bytes(const struct slot_info *i)
{
    uint64_t slabs = i->ref ? i->ref->n : 0;
    return sizeof(struct wal_record) + entry_encoded_bytes(i->entry) +
           entry_payload_bytes(i->entry) - slabs * (SLAB_BYTES - sizeof i->ref->slab[0]);
}

/* Returns the WAL space for copies of all unapplied entries before LSN `limit`. */
static uint64_t bytes_before(const struct store *s, uint64_t limit)
{
    uint64_t bytes = 0;
    for (unsigned p = 0; p < GROUPS_MAX; p++) {
        struct group *g = s->groups[p];
        for (uint64_t slot = g ? g->applied + 1 : 1; g && slot <= g->last; slot++) {
            const struct slot_info *i = log_slot(g, slot);
            if (i->entry && i->place.desc_lsn < limit)
                bytes += copy_bytes(i);
        }
    }
    return bytes;
}

/* Returns the LSN of the first entry that must not be copied because its slabs are not written yet.
 * If a slab write fails, two records must not refer to that slab, because the refill replaces only
 * one of them. Also, recovery trusts the slabs of a copied record without reading them. */
static uint64_t first_unwritten(const struct store *s)
{
    uint64_t first = UINT64_MAX;
    for (unsigned p = 0; p < GROUPS_MAX; p++) {
        struct group *g = s->groups[p];
        for (uint64_t slot = g ? g->applied + 1 : 1; g && slot <= g->last; slot++) {
            const struct slot_info *i = log_slot(g, slot);
            if (i->ref && !i->ref->written && i->place.desc_lsn < first)
                first = i->place.desc_lsn;
        }
    }
    return first;
}

void tails_count(struct store *s)
{
    s->tails_lsn = wal_head_lsn(s->wal);
    s->tails_bytes = bytes_before(s, UINT64_MAX);
}

/* Uncommitted entries may take half of the WAL. The other half is for the records between them,
 * until the entries are copied forward, and for the records that bring their commits. */
bool tails_are_long(const struct store *s)
{
    return s->tails_bytes + (wal_head_lsn(s->wal) - s->tails_lsn) >
           (s->wal_dev->size_bytes - wal_reserve(s->wal)) / 2;
}

/* Returns true if the WAL has little room although much of its contents is no longer needed. Each
 * checkpoint then copies forward some of the entries between the gaps. */
static bool is_full_of_gaps(const struct store *s)
{
    uint64_t ring = s->wal_dev->size_bytes, used = wal_head_lsn(s->wal) - s->root->redo_lsn;
    if (wal_room(s->wal) >= ring / 8 || used <= ring / 4 ||
        (s->checkpoint.futile && !store_dirty(s)))
        return false;
    return used - ring / 4 > bytes_before(s, UINT64_MAX) && first_unwritten(s) == UINT64_MAX;
}

/* Returns true if a checkpoint should start. Each reason also requires a change since the last
 * checkpoint, because a repeated checkpoint would not help. */
bool checkpoint_wanted(const struct store *s, bool groups)
{
    const struct checkpoint *c = &s->checkpoint;
    if (!s->ready || s->dead || c->state != CHECKPOINT_IDLE)
        return false;
    uint64_t head = wal_head_lsn(s->wal);
    uint64_t live = head - s->root->redo_lsn;
    if (live > checkpoint_bytes(s) &&
        head - c->started_head >
            (live > live_max(s) ? checkpoint_bytes(s) / 4 : checkpoint_bytes(s))) {
        MARK("checkpoint: wanted by the WAL");
        return true;
    }
    if (s->clean_bytes[s->gen] > s->options.overlay_bytes / RESYNC_CLEAN_CHECKPOINT) {
        MARK("checkpoint: wanted by a resync");
        return true;
    }
    if (s->overlay_bytes[s->gen] > s->options.overlay_bytes / 2) {
        MARK("checkpoint: wanted by the overlay");
        return true;
    }
    if (large_wants_checkpoint(s)) {
        MARK("checkpoint: wanted by large writes");
        return true;
    }
    /* Trimmed slabs become free when a root without them is durable. Writes are refused until then
     * (P10), so no other reason would arise, and clients should not wait for the idle timer. */
    if (s->trimmed && slabs_are_short(s)) {
        MARK("checkpoint: wanted by trimmed slabs");
        return true;
    }
    /* Other users of the arena may have most of the memory. A sender that was told that there is no
     * room waits for this checkpoint. */
    const struct arena *a = s->reactor->arena;
    bool worth_it = s->overlay_bytes[s->gen] > s->options.overlay_bytes / 16 ||
                    (s->told_full && s->overlay_bytes[s->gen] > 0);
    if (worth_it && arena_used_bytes(a) > arena_limit_bytes(a) / 4 * 3) {
        MARK("checkpoint: wanted by memory");
        return true;
    }
    if (groups && is_full_of_gaps(s)) {
        MARK("checkpoint: wanted by a log full of gaps");
        return true;
    }
    for (unsigned i = 0; groups && i < GROUPS_MAX; i++) {
        const struct group *g = s->groups[i];
        if (!g || g->applied == g->log.base.slot)
            continue;
        bool many = g->last - g->log.base.slot > STORE_SLOTS_MAX / 2 &&
                    g->applied >= g->log.base.slot + 256;
        if (many || g->log.n > RUNS_MAX / 4 * 3) {
            MARK("checkpoint: wanted by a long log");
            return true;
        }
    }
    return false;
}

/* ---- begin ---- */

static void copy_group_forward(struct store *s, struct group *g, uint64_t limit)
{
    for (uint64_t slot = g->applied + 1; slot <= g->last; slot++) {
        struct slot_info *i = log_slot(g, slot);
        if (!i->entry || i->place.desc_lsn >= limit)
            continue;
        if (i->ref)
            wal_append_ref(s->wal, store_next_token(s), i->entry, i->ref->slab, true,
                           i->ref->compact);
        else
            wal_append_entry(s->wal, store_next_token(s), i->entry, true);
        MARK_IF(i->ref, "checkpoint: reference copied forward");
        MARK("checkpoint: entry copied forward");
        i->pinned = true; /* The new place cannot be read before it is durable. */
        if (!g->copied_first)
            g->copied_first = slot;
        g->copied_last = slot;
    }
}

/* Returns the highest LSN up to `limit` such that the copies of the entries before it take at most
 * `bytes`. */
static uint64_t limit_for(const struct store *s, uint64_t limit, uint64_t bytes)
{
    if (bytes_before(s, limit) <= bytes)
        return limit;
    MARK("checkpoint: some of what waits is copied forward");
    uint64_t fits = s->root->tail_lsn;
    while (limit - fits > 1) {
        uint64_t middle = fits + (limit - fits) / 2;
        if (bytes_before(s, middle) <= bytes)
            fits = middle;
        else
            limit = middle;
    }
    return fits;
}

/* Returns the limit for the copies of one checkpoint. It is a fraction of the free ring, including
 * the reserve, so that the copies never fill the ring, however often a crash makes them useless. If
 * possible it is at least one batch, because the redo position advances by whole batches. */
static uint64_t copies_max(const struct store *s)
{
    uint64_t left = wal_left(s->wal), batch = s->wal_dev->size_bytes / 8, bytes = left / 4;
    if (batch > WAL_BATCH_MAX_BYTES)
        batch = WAL_BATCH_MAX_BYTES;
    if (bytes > live_max(s) / 2)
        bytes = live_max(s) / 2;
    if (bytes < batch)
        bytes = batch;
    return bytes < left / 2 ? bytes : left / 2;
}

/* An entry that stays uncommitted for long would keep the WAL from being freed. Entries that are
 * more than live_max() behind are therefore appended again, the oldest first, so that the redo
 * position can advance. */
static void copy_forward(struct store *s)
{
    uint64_t cut = s->checkpoint.cut.lsn;
    if (cut < live_max(s))
        return;
    /* Copying the entries after an unwritten entry would gain nothing. */
    uint64_t limit = cut - live_max(s), unwritten = first_unwritten(s);
    limit = limit_for(s, limit < unwritten ? limit : unwritten, copies_max(s));
    for (unsigned p = 0; p < GROUPS_MAX; p++)
        if (s->groups[p])
            copy_group_forward(s, s->groups[p], limit);
}

/* Returns the position of the batch that contains lsn. It begins at most WAL_BATCH_MAX_BYTES
 * earlier. */
static struct wal_position batch_of(struct store *s, uint64_t lsn)
{
    uint64_t from = lsn > WAL_BATCH_MAX_BYTES ? lsn - WAL_BATCH_MAX_BYTES : 0;
    struct wal_position p =
        wal_position_at(s->wal, from > s->root->tail_lsn ? from : s->root->tail_lsn);
    for (;;) {
        struct wal_position next = wal_position_at(s->wal, p.lsn + 1);
        if (next.lsn > lsn || next.lsn == p.lsn)
            break;
        p = next;
    }
    assert(p.lsn <= lsn);
    return p;
}

/* Returns the position from which recovery needs the WAL (ST1, ST2).
 *
 * An uncommitted entry may lie before the current redo position. This happens if it was copied
 * forward, the copy rotted, and recovery, which begins at the tail, found it in its old place.
 * barrier_lsn keeps that place until the entry is copied again or applied. The redo position does
 * not move back for it. */
static struct wal_position redo_position(struct store *s)
{
    uint64_t low = s->checkpoint.cut.lsn;
    s->checkpoint.barrier_lsn = UINT64_MAX;
    for (unsigned p = 0; p < GROUPS_MAX; p++) {
        struct group *g = s->groups[p];
        for (uint64_t slot = g ? g->applied + 1 : 1; g && slot <= g->last; slot++) {
            const struct slot_info *i = log_slot(g, slot);
            if (i->state != SLOT_VALUE || i->pinned)
                continue;
            if (i->place.desc_lsn >= s->root->redo_lsn)
                low = i->place.desc_lsn < low ? i->place.desc_lsn : low;
            else if (i->place.desc_lsn < s->checkpoint.barrier_lsn)
                s->checkpoint.barrier_lsn = i->place.desc_lsn;
        }
    }
    MARK_IF(s->checkpoint.barrier_lsn < low,
            "checkpoint: an entry before the redo position pins the tail");
    MARK_IF(low < s->checkpoint.cut.lsn, "checkpoint: redo before the cut");
    return low == s->checkpoint.cut.lsn ? s->checkpoint.cut : batch_of(s, low);
}

static void name_tail(struct group *g, struct group_page *p)
{
    for (uint32_t i = 0; i < g->log.n && p->n_tail < GROUP_TAIL_RUNS; i++) {
        struct run r = g->log.run[i];
        if (r.last <= g->applied)
            continue;
        if (r.first <= g->applied)
            r.first = g->applied + 1;
        p->tail[p->n_tail++] = r;
        MARK("checkpoint: names a tail");
    }
}

static void take_group_image(struct group *g)
{
    struct group_page *p = g->image;
    memset(p, 0, sizeof *p);
    p->group = g->id;
    p->size_blocks = g->size_blocks;
    p->promised = g->promised;
    p->max_lease_ns = g->max_lease_ns;
    p->applied.slot = g->applied;
    if (g->applied == g->log.base.slot) {
        p->applied = g->log.base;
    } else {
        bool known = paxos_log_at(&g->log, g->applied, &p->applied.e);
        assert(known);
    }
    p->committed = g->committed;
    p->uncommitted = g->uncommitted;
    p->retired = g->retired;
    p->history = g->history;
    p->divergence = g->divergence;
    p->needs_resync = g->needs_resync;
    p->since = g->since;
    p->resync_start = g->resync_start;
    p->scrub_next = g->n_divergent > 0 ? 0 : g->scrub.next;
    p->scrub_passes = g->scrub.passes;
    p->scrub_done_at = g->scrub.done_at;
    if (g->completing == COMPLETE_WANTED && g->resync_starting == RESYNC_START_NONE) {
        assert(g->needs_resync && g->n_stale == 0);
        g->completing = COMPLETE_IN_GROUP_PAGE;
        p->needs_resync = 0;
        p->since = GROUP_SINCE_NONE;
    }
    name_tail(g, p);
}

void checkpoint_start(struct store *s)
{
    struct checkpoint *c = &s->checkpoint;
    assert(c->state == CHECKPOINT_IDLE && s->ready && overlay_is_empty(s, s->gen ^ 1u));
    c->again = false;
    c->state = CHECKPOINT_COMMIT;
    c->mutations = s->mutations;
    c->refs_applied = s->refs_applied;
    for (unsigned p = 0; p < GROUPS_MAX; p++)
        if (s->groups[p] && store_committed(s->groups[p]) > 0 &&
            s->groups[p]->resync_starting == RESYNC_START_NONE)
            wal_append_commit(s->wal, store_next_token(s), s->groups[p]->id,
                              store_committed(s->groups[p]));
    c->cut = wal_cut_position(s->wal);
    tails_count(s);
    copy_forward(s);
    /* The checkpoint's own copies must not trigger another checkpoint. */
    c->started_head = wal_cut_position(s->wal).lsn;
    c->redo = redo_position(s);
    c->futile = c->redo.lsn <= s->root->redo_lsn && c->started_head == c->cut.lsn;
    c->token = s->token;
    c->confirm = s->unconfirmed;
    s->unconfirmed = false;
    for (unsigned p = 0; p < GROUPS_MAX; p++)
        if (s->groups[p])
            take_group_image(s->groups[p]);
    if (!c->root)
        c->root = aligned_alloc(BLOCK_SIZE, sizeof *c->root);
    if (!c->root)
        error_out_of_memory();
    *c->root = *s->root;
    c->root->checkpoint++;
    c->read_epoch = s->read_epoch++;
    s->gen ^= 1;
    s->trimmed = false;
    large_release_dropped(s, s->gen ^ 1u);
    write_back_begin(s);
    write_pace_begin(s, checkpoint_bytes(s));
    checkpoint_advance(s);
}

/* ---- flush, meta, root ---- */

static void step_done(struct io_op *op, const char *what)
{
    struct write_op *w = container_of(op, struct write_op, op);
    struct store *s = w->store;
    checkpoint_op_over(w);
    if (op->result < 0)
        store_fatal(s, (int)op->result, what);
    checkpoint_advance(s);
}

static void on_flushed(struct io_op *op)
{
    step_done(op, "cannot flush an extent file");
}

static void on_meta(struct io_op *op)
{
    step_done(op, "cannot write the checkpoint");
}

struct write_op *checkpoint_op(struct store *s, unsigned depth, void (*fn)(struct io_op *op))
{
    for (unsigned i = 0; i < depth; i++) {
        struct write_op *w = &s->checkpoint.op[i];
        if (w->busy)
            continue;
        w->busy = true;
        w->store = s;
        w->op.fn = fn;
        w->buf = NULL;
        s->checkpoint.in_flight++;
        return w;
    }
    return NULL;
}

void checkpoint_op_over(struct write_op *w)
{
    w->busy = false;
    buf_unref(w->buf);
    w->buf = NULL;
    w->store->checkpoint.in_flight--;
}

/* This function and write_meta() return true when their state is finished. */
static bool flush_extents(struct store *s)
{
    struct checkpoint *c = &s->checkpoint;
    for (; c->next_extent < s->sb.n_extents; c->next_extent++) {
        struct extent *x = &s->extents[c->next_extent];
        if (!x->dirty)
            continue;
        struct write_op *w = checkpoint_op(s, META_IN_FLIGHT, on_flushed);
        if (!w)
            return false;
        x->dirty = false;
        dev_flush(x->dev, &w->op);
    }
    return c->in_flight == 0;
}

/* Returns the log's new floor, given the WAL batches that are kept. All slots above the floor have
 * their values in those batches. */
static uint64_t floor_after(struct store *s, struct group *g)
{
    uint64_t applied = g->image->applied.slot, floor = g->log.base.slot;
    for (uint64_t slot = floor + 1; slot <= applied; slot++) {
        const struct slot_info *i = log_slot(g, slot);
        if (i->state != SLOT_VALUE || i->place.desc_lsn < s->checkpoint.tail.lsn ||
            (i->ref && i->ref->gone))
            floor = slot;
    }
    /* Limit the bytes of the values that are kept in slabs, like those that are kept in the WAL. */
    uint64_t bytes = 0;
    for (uint64_t slot = applied; slot > floor; slot--) {
        const struct slot_info *i = log_slot(g, slot);
        bytes += i->ref ? i->ref->n * SLAB_BYTES : 0;
        if (bytes > s->wal_dev->size_bytes / 2) {
            MARK("checkpoint: values in slabs give way");
            floor = slot;
        }
    }
    if (g->last - floor > STORE_SLOTS_MAX / 4)
        floor = applied < g->last - STORE_SLOTS_MAX / 4 ? applied : g->last - STORE_SLOTS_MAX / 4;
    uint32_t n = g->log.n;
    if (n > RUNS_MAX / 2) {
        uint64_t at = g->log.run[n - RUNS_MAX / 2].first;
        if (at > floor)
            floor = at < applied ? at : applied;
    }
    return floor;
}

static void fix_positions(struct store *s)
{
    struct checkpoint *c = &s->checkpoint;
    /* Keep less log for peers if the part that recovery needs takes more than a quarter of the
     * ring. Appends have priority. */
    uint64_t ring = s->wal_dev->size_bytes, live = wal_head_lsn(s->wal) - c->redo.lsn,
             keep = store_wal_keep(s);
    uint64_t spare = live < ring / 4 * 3 ? ring / 4 * 3 - live : 0;
    if (keep > spare) {
        MARK("checkpoint: log for peers gives way");
        keep = spare;
    }
    uint64_t tail = c->redo.lsn > keep ? c->redo.lsn - keep : 0;
    uint64_t barrier = c->barrier_lsn == UINT64_MAX ? UINT64_MAX : batch_of(s, c->barrier_lsn).lsn;
    if (barrier < tail)
        tail = barrier;
    c->tail = wal_position_at(s->wal, tail > s->root->tail_lsn ? tail : s->root->tail_lsn);
    assert(c->tail.lsn <= c->redo.lsn && c->redo.lsn <= c->cut.lsn);
    struct root *r = c->root;
    r->tail_lsn = c->tail.lsn;
    r->tail_seq = c->tail.seq;
    r->tail_prev_lsn = c->tail.prev_lsn;
    r->tail_prev_crc = c->tail.prev_crc;
    r->redo_lsn = c->redo.lsn;
    r->redo_seq = c->redo.seq;
    struct wal_stats wal;
    wal_get_stats(s->wal, &wal);
    /* The slabs that this root frees may be overwritten, so recovery must not check them for these
     * batches. */
    r->durable_seq = c->cut.seq - 1;
    r->durable_crc = c->cut.prev_crc;
    r->identity = s->sb.identity;
    r->shard = s->shard;
    r->incarnation = wal.incarnation;
    r->start_lsn = wal.start_lsn;
    r->n_groups = 0;
    for (unsigned p = 0; p < GROUPS_MAX; p++) {
        struct group *g = s->groups[p];
        /* The group was created after C, so its record comes after the redo position. */
        if (!g || !g->image->group)
            continue;
        r->n_groups++;
        g->next_floor = floor_after(s, g);
        g->image->floor.slot = g->next_floor;
        if (g->next_floor == g->log.base.slot) {
            g->image->floor = g->log.base;
        } else {
            bool known = paxos_log_at(&g->log, g->next_floor, &g->image->floor.e);
            assert(known);
        }
        bit_set(s->meta_dirty, p);
    }
}

static void fill_page(struct store *s, uint32_t page, void *to)
{
    uint64_t checkpoint = s->checkpoint.root->checkpoint;
    const struct root *r = s->root;
    if (page < GROUPS_MAX) {
        if (s->groups[page])
            memcpy(to, s->groups[page]->image, BLOCK_SIZE);
        else
            memset(to, 0, BLOCK_SIZE);
        page_seal(to, META_GROUP, checkpoint, 0, page);
        return;
    }
    memset(to, 0, BLOCK_SIZE);
    if (page >= r->bitmap_page0 && page < r->bitmap_page0 + r->n_bitmap_pages) {
        slabs_fill_page(s, page - r->bitmap_page0, to);
        page_seal(to, META_BITMAP, checkpoint, 0, page);
        return;
    }
    assert(page >= r->regions_page0 && page < r->regions_page0 + r->n_region_pages);
    struct regions_page *p = to;
    memcpy(p->entry, s->regions + (size_t)(page - r->regions_page0) * REGIONS_PER_PAGE,
           sizeof p->entry);
    page_seal(to, META_REGIONS, checkpoint, 0, page);
}

static bool write_meta(struct store *s)
{
    struct checkpoint *c = &s->checkpoint;
    for (; c->next_page < s->n_meta_pages; c->next_page++) {
        uint32_t page = c->next_page;
        if (!bit_get(s->meta_dirty, page))
            continue;
        struct write_op *w = checkpoint_op(s, META_IN_FLIGHT, on_meta);
        if (!w)
            return false;
        bit_clear(s->meta_dirty, page);
        bool bit = !bit_get(s->root->place, page);
        (bit ? bit_set : bit_clear)(c->root->place, page);
        w->buf = buf_alloc_must(s->reactor->arena, BLOCK_SIZE);
        fill_page(s, page, w->buf->data);
        s->meta_crc[page] = ((const struct meta_header *)(const void *)w->buf->data)->crc;
        w->iov[0] = (struct iovec){w->buf->data, BLOCK_SIZE};
        dev_write(s->meta, w->iov, 1, meta_place(page, bit), 0, &w->op);
    }
    return c->in_flight == 0;
}

static void flush_meta(struct store *s)
{
    dev_flush(s->meta, &checkpoint_op(s, META_IN_FLIGHT, on_meta)->op);
}

static void write_root(struct store *s)
{
    struct root *r = s->checkpoint.root;
    struct write_op *w = checkpoint_op(s, META_IN_FLIGHT, on_meta);
    r->meta_crc = crc32c(s->meta_crc, s->n_meta_pages * sizeof s->meta_crc[0]);
    root_seal(r);
    w->iov[0] = (struct iovec){r, sizeof *r};
    dev_write(s->meta, w->iov, 1, (r->checkpoint & 1) * BLOCK_SIZE, IO_DURABLE, &w->op);
}

/* ---- the root is durable ---- */

static void unpin_copied(struct group *g)
{
    uint64_t slot = g->copied_first > g->log.base.slot ? g->copied_first : g->log.base.slot + 1;
    for (; g->copied_first && slot <= g->copied_last && slot <= g->last; slot++) {
        struct slot_info *i = log_slot(g, slot);
        i->pinned = false;
        if (i->entry && slot <= g->applied) {
            entry_unref(i->entry);
            i->entry = NULL;
        }
    }
    g->copied_first = g->copied_last = 0;
}

static void finish(struct store *s)
{
    struct checkpoint *c = &s->checkpoint;
    *s->root = *c->root;
    slabs_promote(s);
    s->clean_bytes[s->gen ^ 1u] = 0;
    wal_trim(s->wal, &c->tail, c->redo.lsn);
    c->state = CHECKPOINT_IDLE;
    write_pace_end(s);
    s->checkpoints_done++;
    /* Publish the credits again, so that the accept backlog is retried. The reserve may now be
     * enough for some entries. */
    if (s->told_full)
        s->credits_published = false;
    c->loose_left = s->n_loose;
    large_note_waiting(s);
    slabs_reserve_again(s);
    for (unsigned p = 0; p < GROUPS_MAX; p++) {
        struct group *g = s->groups[p];
        if (!g)
            continue;
        unpin_copied(g);
        bool rises = g->image->group && g->next_floor > g->log.base.slot;
        if (rises)
            log_raise_floor(g, g->next_floor);
        g->image->group = 0;
        if (rises && s->cb.on_trimmed)
            s->cb.on_trimmed(s->cb.user, g->id, g->next_floor);
    }
    for (unsigned p = 0; p < GROUPS_MAX && !s->dead; p++) {
        struct group *g = s->groups[p];
        if (!g)
            continue;
        g->clean_blocks[s->gen ^ 1u] = 0;
        resync_start_on_root(s, g);
        resync_on_root(s, g);
    }
    /* The kick publishes credits and room, and may start the next checkpoint. */
    store_schedule_kick(s);
}

static bool step(struct store *s)
{
    struct checkpoint *c = &s->checkpoint;
    switch (c->state) {
    case CHECKPOINT_IDLE:
        return false;
    case CHECKPOINT_COMMIT:
        if (s->durable_token < c->token || s->reads_in_flight[c->read_epoch & 1] > 0)
            return false;
        c->state = c->confirm ? CHECKPOINT_CONFIRM : CHECKPOINT_LOAD;
        if (c->confirm)
            wal_confirm(s->wal, c->token = store_next_token(s));
        return true;
    /* The slabs that are overwritten next must not make their batch look torn if one page rots
     * (docs/internals/large-writes.md#2-order-of-durability). */
    case CHECKPOINT_CONFIRM:
        if (s->durable_token < c->token)
            return false;
        c->state = CHECKPOINT_LOAD;
        return true;
    case CHECKPOINT_LOAD:
    case CHECKPOINT_WRITE:
    case CHECKPOINT_RELOCATE:
    case CHECKPOINT_LEAVES: {
        enum checkpoint_state before = c->state;
        write_back_advance(s);
        c->next_extent = 0;
        return c->state != before;
    }
    case CHECKPOINT_FLUSH:
        if (!flush_extents(s))
            return false;
        fix_positions(s);
        c->next_page = 0;
        c->state = CHECKPOINT_META;
        return true;
    case CHECKPOINT_META:
        if (!write_meta(s))
            return false;
        c->state = CHECKPOINT_META_FLUSH;
        flush_meta(s);
        return false;
    case CHECKPOINT_META_FLUSH:
        if (c->in_flight > 0)
            return false;
        c->state = CHECKPOINT_ROOT;
        write_root(s);
        return false;
    case CHECKPOINT_ROOT:
        if (c->in_flight > 0)
            return false;
        finish(s);
        return false;
    }
    return false;
}

void checkpoint_advance(struct store *s)
{
    if (s->checkpoint.advancing)
        return;
    s->checkpoint.advancing = true;
    while (!s->dead && step(s))
        ;
    s->checkpoint.advancing = false;
}
