/* SPDX-License-Identifier: Apache-2.0 */
/* Reads blocks as of the group's applied slot (docs/internals/store.md#3-the-data-path).
 *
 * A read first loads the pages of the map that it needs. Then, at one instant, it copies the blocks
 * that are in the overlay and notes the places and checksums of the other blocks, which it reads
 * from disk. Those places cannot change before the read ends. Write-back overwrites or releases a
 * place only for a block in the frozen overlay or of a snapshot that was deleted before the freeze.
 * It begins only when all reads from before the freeze have ended.
 *
 * The blocks of a read may be scattered, above all after a snapshot. They are read in the order of
 * their places, and one request passes over the small gaps between them. Nothing protects a gap, so
 * its bytes are never used, and the failure of such a request proves nothing about a block. If the
 * drive is busy, the requests of all scattered reads wait here, and start in the order of their
 * places too.
 *
 * Small client reads may go through the host's page cache (docs/internals/store.md#the-page-cache).
 * Data that fails its checksum there is read again from the disk, and that result decides. */
#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "replica/store/read/blocks.h"

/* A hard disk passes over this gap in a fraction of the time of a seek. */
#define GAP_MAX_BLOCKS 32u
/* The drive gets as many requests of scattered reads as it completes in this time, within these
 * limits. Further requests wait, and are sorted. */
#define SCATTERED_LATENCY_NS (10 * NS_PER_MS)
#define SCATTERED_DEPTH_MIN 4u
#define SCATTERED_DEPTH_MAX 256u
/* After this wait, a read goes first, because a stream of nearer requests could starve it. */
#define SCATTERED_WAIT_MAX_NS (500 * NS_PER_MS)

/* Blocks that are adjacent in the read and on disk. */
struct fragment {
    struct io_op op;
    struct iovec iov;
    struct reading *reading;
    uint64_t place;
    uint32_t first, n; /* A range of the read's blocks. */
    bool cached;
    bool is_sample;  /* Its next request only looks into the cache. */
    bool has_missed; /* That look has failed, and the present request fills the cache. */
    /* The read of the whole fragment has failed, so its blocks are read one by one. */
    bool single;
    uint32_t at;
    /* The number of fragments, from this one on, that its first request reads. It is 0 if the
     * request of an earlier fragment reads this one. */
    uint32_t span;
    uint64_t started_ns; /* Of its first request. */
};

struct reading {
    struct blocks_op op;
    struct store_read *r;
    uint64_t read_phase;
    uint32_t n_fragments, pending;
    uint32_t next, n_unstarted; /* The fragments that have had no request, from `next` on. */
    uint64_t gap_blocks;        /* The blocks of the scratch buffer that are in use. */
    bool is_scattered;          /* It needs several requests, and none uses the page cache. */
    struct list link;           /* In blocks.scattered, while such requests wait. */
    uint64_t began_ns;
    enum cache_path cache_path;
    uint32_t n_data; /* The data blocks that have passed the filter. */
    /* The bad blocks that are not stale. The resync fetches stale blocks, so they are not
     * reported. */
    uint64_t damaged[ENTRY_MAX_BLOCKS / 64];
    struct fragment fragment[]; /* One for each block, and then two vectors for each block. */
};
static_assert(2 * ENTRY_MAX_BLOCKS <= IO_IOV_MAX, "all fragments and gaps fit into one request");
static_assert(ENTRY_MAX_BLOCKS <= CHUNK_BLOCKS, "a read touches at most two chunks");

static uint64_t first_chunk(const struct store_read *r)
{
    return r->block / CHUNK_BLOCKS;
}

static uint32_t count_chunks(const struct store_read *r)
{
    return (uint32_t)((r->block + r->nblocks - 1) / CHUNK_BLOCKS - first_chunk(r) + 1);
}

static uint64_t view_of(const struct store_read *r)
{
    return r->view ? r->view : VIEW_HEAD;
}

/* ---- the end ---- */

/* Reports the damaged blocks for repair, separately for each of the read's chunks. */
static void report_damage(const struct reading *rd)
{
    const struct store_read *r = rd->r;
    uint64_t bits[2][CHUNK_BLOCKS / 64] = {0};
    bits_for_each(i, rd->damaged, ENTRY_MAX_BLOCKS) {
        uint64_t at = r->block % CHUNK_BLOCKS + i;
        bit_set(bits[at / CHUNK_BLOCKS], at % CHUNK_BLOCKS);
    }
    for (uint32_t k = 0; k < count_chunks(r); k++)
        blocks_report_view(rd->op.blocks, rd->op.group, first_chunk(r) + k, view_of(r), bits[k]);
}

/* Returns true if the change gives the block other contents than the data at this place. */
static bool replaces(const struct overlay_block *change, uint64_t place)
{
    if (!change)
        return false;
    return change->buf || change->pointer.state != POINTER_DATA || change->pointer.place != place;
}

/* A block that failed on disk counts as damaged unless it has been replaced in the meantime. Such a
 * change is still in the overlay, because write-back waits for this read. The repair of an older
 * version of the block is no such change. */
static void note_failures(struct reading *rd, const struct fragment *f)
{
    for (uint32_t i = f->first; i < f->first + f->n; i++) {
        uint64_t block = rd->r->block + i;
        struct chunk_view v;
        if (!bit_get(rd->r->bad, i))
            continue;

        blocks_view(rd->op.blocks, rd->op.group, block / CHUNK_BLOCKS, &v);
        v.slot = view_of(rd->r);
        uint64_t place = f->place + (i - f->first), read_at = min_u64(v.slot, rd->r->applied);
        if (!replaces(blocks_view_change(&v, block % CHUNK_BLOCKS, 0), place) ||
            !replaces(blocks_view_change(&v, block % CHUNK_BLOCKS, read_at), place))
            bit_set(rd->damaged, i);
    }
}

/* A block that no peer could supply is still read, because its disk may deliver it again. Another
 * failure starts no repair, or the peers would ask each other without end. */
static void note_lost_blocks(struct reading *rd)
{
    struct store_read *r = rd->r;
    struct damage *all = rd->op.blocks->damage;
    for (uint32_t i = 0; i < r->nblocks; i++) {
        uint64_t block = r->block + i;
        const struct chunk_damage *d = damage_find(all, rd->op.group->page, block / CHUNK_BLOCKS);
        if (!d || !bit_get(d->lost, block % CHUNK_BLOCKS) || r->applied < d->since)
            continue;

        /* Only a read that has really fetched the block, past the page cache, clears the mark. */
        bool is_omitted = r->filter && bit_get(r->filter->omitted, i);
        if (bit_get(r->bad, i)) {
            bit_clear(r->bad, i);
            bit_clear(rd->damaged, i);
            bit_set(r->lost, i);
        } else if (!bit_get(r->lost, i) && !r->for_client && !is_omitted) {
            MARK("read: a lost block is readable again");
            damage_clear(all, rd->op.group->page, block, 1);
        }
    }
}

/* Reports the damage that the read has found, sets its result, and calls the caller. */
static void finish(struct reading *rd)
{
    struct store_read *r = rd->r;

    if (rd->op.blocks->damage->chunks.n > 0 && r->buf && !r->view)
        note_lost_blocks(rd);

    if (bits_any(r->bad, ENTRY_MAX_BLOCKS)) {
        for (uint32_t k = 0; k < rd->n_fragments; k++)
            note_failures(rd, &rd->fragment[k]);
        report_damage(rd);
        r->err = -EBADMSG;
    } else if (bits_any(r->lost, ENTRY_MAX_BLOCKS)) {
        r->err = -EIO;
    }

    if (rd->n_fragments > 0)
        env_end_read(rd->op.blocks->env, rd->read_phase);
    blocks_op_free(&rd->op);
    r->fn(r);
}

/* ---- the disk ---- */

static struct iovec memory_of(const struct store_read *r, uint32_t first, uint32_t n)
{
    return (struct iovec){r->buf->data + (size_t)first * BLOCK_SIZE, (size_t)n * BLOCK_SIZE};
}

static void read_fragment(struct fragment *f)
{
    const struct extents *x = f->reading->op.blocks->extents;
    uint64_t place = f->place + f->at;
    f->iov = memory_of(f->reading->r, f->first + f->at, f->single ? 1 : f->n);

    struct dev *dev = extents_dev(x, place);
    if (f->is_sample)
        dev_read_if_cached(dev, &f->iov, 1, extents_offset(x, place), &f->op);
    else if (f->cached)
        dev_read_cached(dev, &f->iov, 1, extents_offset(x, place), &f->op);
    else
        dev_read(dev, &f->iov, 1, extents_offset(x, place), &f->op);
}

static bool is_intact(const struct store_read *r, uint32_t i)
{
    return crc32c_block(r->buf->data + (size_t)i * BLOCK_SIZE, r->nblocks - 1 - i) == r->crc[i];
}

/* This function and on_direct() return true if the fragment is finished. */
static bool on_cached(struct fragment *f)
{
    const struct blocks_op *op = &f->reading->op;
    bool was_sample = f->is_sample;
    f->is_sample = false;
    if (was_sample && f->op.result < 0) {
        f->has_missed = f->op.result == -EAGAIN;
        read_fragment(f);
        return false;
    }

    if (was_sample || f->has_missed)
        cache_use_note(&op->group->cache_use, was_sample,
                       io_iteration_now(op->blocks->env->reactor) - f->started_ns);

    uint32_t i = 0;
    while (f->op.result >= 0 && i < f->n && is_intact(f->reading->r, f->first + i))
        i++;
    if (i == f->n)
        return true;

    MARK("read: the page cache is wrong, so the disk is read");
    f->cached = false;
    read_fragment(f);
    return false;
}

static bool on_direct(struct fragment *f)
{
    struct store_read *r = f->reading->r;
    bool failed = f->op.result < 0;

    /* After a failure, the blocks are read one by one, so that a bad sector loses only its own
     * block. */
    if (failed && f->n > 1 && !f->single) {
        f->single = true;
    } else {
        for (uint32_t end = f->single ? f->at + 1 : f->n; f->at < end; f->at++)
            if (failed || !is_intact(r, f->first + f->at))
                bit_set(r->bad, f->first + f->at);
    }

    if (f->at < f->n)
        read_fragment(f);
    return f->at == f->n;
}

static void on_read(struct io_op *op)
{
    struct fragment *f = container_of(op, struct fragment, op);
    if ((f->cached ? on_cached(f) : on_direct(f)) && --f->reading->pending == 0)
        finish(f->reading);
}

static struct extent *extent_of(const struct fragment *f)
{
    const struct extents *x = f->reading->op.blocks->extents;
    return x->extent[f->place / x->extent_blocks];
}

/* Ends a request that has read several fragments and the gaps between them. A drive may need many
 * seconds for each attempt at a bad sector. No repair follows if the sector is in a gap, so later
 * requests must not pass over it. */
static void on_span(struct fragment *first)
{
    struct reading *rd = first->reading;
    bool failed = first->op.result < 0;
    MARK_IF(failed, "read: a request with gaps fails, so its fragments are read alone");
    extent_of(first)->has_read_error |= failed;

    for (struct fragment *f = first; f < first + first->span; f++) {
        if (failed)
            read_fragment(f);
        else
            rd->pending -= on_direct(f);
    }

    if (rd->pending == 0)
        finish(rd);
}

/* Returns the blocks between a fragment and its predecessor, or UINT64_MAX if one request must not
 * read both. The page cache could keep the outdated bytes of a gap that is being written. */
static uint64_t gap_before(const struct fragment *f)
{
    if (f->cached || extent_of(f) != extent_of(f - 1))
        return UINT64_MAX;

    uint64_t end = f[-1].place + f[-1].n, most = extent_of(f)->has_read_error ? 0 : GAP_MAX_BLOCKS;
    return f->place >= end && f->place - end <= most ? f->place - end : UINT64_MAX;
}

/* Sets the spans for gaps of at most `most` blocks in total, and returns that total. */
static uint64_t plan_spans(struct reading *rd, uint64_t most)
{
    uint64_t total = 0;
    struct fragment *first = rd->fragment;
    first->span = 1;
    for (struct fragment *f = first + 1; f < rd->fragment + rd->n_fragments; f++) {
        f->span = 0;
        if (gap_before(f) <= most - total)
            total += gap_before(f);
        else
            first = f;
        first->span++;
    }
    return total;
}

/* Reads the fragments of a span with one request. The gaps go to the scratch buffer. */
static void read_span(struct fragment *first)
{
    struct reading *rd = first->reading;

    /* The vectors follow the array of fragments. Each fragment has one for its data and one for its
     * gap. */
    struct iovec *iov =
        (struct iovec *)(rd->fragment + rd->r->nblocks) + 2 * (first - rd->fragment);
    unsigned n = 0;
    for (const struct fragment *f = first; f < first + first->span; f++) {
        uint64_t gap = f > first ? f->place - (f[-1].place + f[-1].n) : 0;
        MARK_IF(gap > 0, "read: a request passes over a gap");
        if (gap > 0)
            iov[n++] = (struct iovec){rd->op.scratch->data + rd->gap_blocks * BLOCK_SIZE,
                                      gap * BLOCK_SIZE};
        rd->gap_blocks += gap;
        iov[n++] = memory_of(rd->r, f->first, f->n);
    }

    const struct extents *x = rd->op.blocks->extents;
    dev_read_across(extents_dev(x, first->place), iov, n, extents_offset(x, first->place),
                    rd->op.scratch, &first->op);
}

static void start_scattered(struct blocks *b);

/* Adapts the number of requests that the drive may have to their latency, and starts the next. */
static void end_scattered_request(struct blocks *b, const struct fragment *f)
{
    bool is_fast = io_iteration_now(b->env->reactor) < f->started_ns + SCATTERED_LATENCY_NS;
    if (is_fast && SCATTERED_DEPTH_MIN + b->extra_depth < SCATTERED_DEPTH_MAX)
        b->extra_depth++;
    else if (!is_fast && b->extra_depth > 0)
        b->extra_depth--;
    b->n_scattered_requests--;
    start_scattered(b);
}

static void on_first_request(struct io_op *op)
{
    struct fragment *f = container_of(op, struct fragment, op);
    op->fn = on_read;
    if (f->reading->is_scattered)
        end_scattered_request(f->reading->op.blocks, f);
    if (f->span == 1)
        on_read(op);
    else
        on_span(f);
}

static void start_next_request(struct reading *rd)
{
    struct fragment *f = &rd->fragment[rd->next];
    rd->next = (rd->next + f->span) % rd->n_fragments;
    rd->n_unstarted -= f->span;
    rd->op.blocks->last_read_place = f->place;
    f->started_ns = io_iteration_now(rd->op.blocks->env->reactor);
    f->op.fn = on_first_request;
    if (f->span == 1)
        read_fragment(f);
    else
        read_span(f);
}

/* A place before the last request is the farthest, because the difference wraps around. */
static uint64_t distance_to_next(const struct reading *rd)
{
    return rd->fragment[rd->next].place - rd->op.blocks->last_read_place;
}

/* This is the circular elevator algorithm (C-SCAN), with a deadline. */
static struct reading *choose_scattered(const struct blocks *b)
{
    struct reading *best = container_of(b->scattered.next, struct reading, link);
    if (io_iteration_now(b->env->reactor) >= best->began_ns + SCATTERED_WAIT_MAX_NS)
        return best;

    list_for_each(l, &b->scattered) {
        struct reading *rd = container_of(l, struct reading, link);
        if (distance_to_next(rd) < distance_to_next(best))
            best = rd;
    }
    return best;
}

static void start_scattered(struct blocks *b)
{
    while (b->n_scattered_requests < SCATTERED_DEPTH_MIN + b->extra_depth &&
           !list_empty(&b->scattered)) {
        struct reading *rd = choose_scattered(b);
        b->n_scattered_requests++;
        start_next_request(rd);
        if (rd->n_unstarted == 0)
            list_remove(&rd->link);
    }
    MARK_IF(!list_empty(&b->scattered), "read: a request of a scattered read waits");
}

static int compare_places(const void *a, const void *b)
{
    uint64_t x = ((const struct fragment *)a)->place, y = ((const struct fragment *)b)->place;
    return x < y ? -1 : x > y;
}

/* Returns the first fragment to read. Consecutive reads of a volume find their blocks in the same
 * few areas of the disk. Beginning in the area where the previous read ended saves a seek. */
static uint32_t first_to_read(const struct reading *rd)
{
    for (uint32_t k = 0; k < rd->n_fragments; k++)
        if (rd->fragment[k].span > 0 && rd->fragment[k].place >= rd->op.blocks->last_read_place)
            return k;
    return 0;
}

/* Reads all fragments from the disk, with as few requests as possible. The gaps together are no
 * larger than the read, so a drive without seeks loses little. They take no memory that other work
 * may need. */
static void read_fragments(struct reading *rd)
{
    struct arena *arena = rd->op.blocks->env->reactor->arena;
    bool has_memory = arena_used_bytes(arena) < arena_limit_bytes(arena) / 4 * 3;
    qsort(rd->fragment, rd->n_fragments, sizeof *rd->fragment, compare_places);
    uint64_t gap_blocks = plan_spans(rd, has_memory ? rd->r->nblocks : 0);
    if (gap_blocks > 0 && !(rd->op.scratch = buf_alloc(arena, gap_blocks * BLOCK_SIZE)))
        plan_spans(rd, 0);

    rd->gap_blocks = 0;
    rd->pending = rd->n_unstarted = rd->n_fragments;
    rd->next = first_to_read(rd);
    rd->is_scattered = !rd->fragment[0].cached && rd->fragment[0].span < rd->n_fragments;

    if (rd->is_scattered) {
        rd->began_ns = io_iteration_now(rd->op.blocks->env->reactor);
        list_push_back(&rd->op.blocks->scattered, &rd->link);
        start_scattered(rd->op.blocks);
        return;
    }

    while (rd->n_unstarted > 0)
        start_next_request(rd);
}

/* Notes that block i must be read from this place. It extends the last fragment if it can. */
static void add_to_fragment(struct reading *rd, uint32_t i, uint64_t place)
{
    const struct blocks *b = rd->op.blocks;
    struct fragment *last = rd->n_fragments ? &rd->fragment[rd->n_fragments - 1] : NULL;
    if (last && last->first + last->n == i &&
        extents_adjacent(b->extents, last->place + last->n - 1, place)) {
        last->n++;
        return;
    }

    bool is_sample = rd->cache_path == CACHE_SAMPLE && !last;
    rd->fragment[rd->n_fragments++] = (struct fragment){.op.fn = on_read,
                                                        .reading = rd,
                                                        .place = place,
                                                        .first = i,
                                                        .n = 1,
                                                        .cached = rd->cache_path != CACHE_AROUND,
                                                        .is_sample = is_sample};
}

/* ---- the instant of the read ---- */

/* Returns true if the filter asks for the data of block i. */
static bool passes_filter(struct reading *rd, uint32_t i, uint64_t birth)
{
    const struct store_read_filter *filter = rd->r->filter;
    if (filter) {
        bool is_in_range = birth > filter->since && (!filter->until || birth <= filter->until);
        if (!bit_get(filter->want, i) || !is_in_range || rd->n_data == filter->most)
            return false;
    }

    rd->n_data++;
    return true;
}

/* Puts block i into the result, or notes that it must be read from the disk. */
static void take_block(struct reading *rd, uint32_t i, const struct block_state *s)
{
    struct store_read *r = rd->r;
    r->crc[i] = s->pointer.crc;

    if (s->condition == BLOCK_LOST) {
        bit_set(r->lost, i);
    } else if (s->condition != BLOCK_GOOD) {
        bit_set(r->bad, i);
        bit_assign(rd->damaged, i, s->condition == BLOCK_BAD);
    } else if (pointer_reads_zero(&s->pointer)) {
        bit_set(r->zero, i);
        if (s->pointer.state == POINTER_NEVER && group_is_clone(rd->op.group))
            bit_set(r->never, i);
        r->crc[i] = CRC32C_ZERO_BLOCK;
    } else if (!passes_filter(rd, i, s->pointer.birth)) {
        bit_set(r->filter->omitted, i);
    } else if (s->data) {
        memcpy(r->buf->data + (size_t)i * BLOCK_SIZE, s->data, BLOCK_SIZE);
        /* No later check follows for a buffer that the caller shares. */
        bit_assign(r->bad, i, r->into && !is_intact(r, i));
    } else {
        add_to_fragment(rd, i, s->pointer.place);
    }
}

/* Stores the birth of block i in the filter, and makes a stale block readable if the caller accepts
 * it. A stale block is as it was when the member fell behind, unless the resync has replaced it. */
static void note_birth(struct reading *rd, uint32_t i, const struct chunk_view *v,
                       struct block_state *s)
{
    struct store_read_filter *filter = rd->r->filter;
    const struct group_resync *resync = &rd->op.group->resync;
    if (s->condition == BLOCK_STALE && rd->op.blocks->env->options.salvages) {
        bool is_known = s->pointer.state == POINTER_DATA || pointer_reads_zero(&s->pointer);
        s->condition = is_known ? BLOCK_GOOD : BLOCK_LOST;
        bit_set(filter->stale, i);
    }

    if (s->condition == BLOCK_STALE && filter->takes_stale && s->pointer.state == POINTER_DATA) {
        s->condition = BLOCK_GOOD;
        filter->exact_through = min_u64(filter->exact_through, resync->since);
    }

    filter->birth[i] =
        s->condition == BLOCK_GOOD
            ? s->pointer.birth
            : min_u64(blocks_view_birth_bound(v, (rd->r->block + i) % CHUNK_BLOCKS, s),
                      rd->r->applied);
}

/* Takes the state of all blocks at this instant, and starts the reads of those that are on disk. */
static void take_blocks(struct reading *rd, const struct chunk_view view[2])
{
    struct store_read *r = rd->r;
    r->applied = rd->op.group->applied;
    r->newest_birth = 0;
    if (r->filter)
        r->filter->exact_through = min_u64(r->applied, view_of(r));

    for (uint32_t i = 0, at = r->block % CHUNK_BLOCKS; i < r->nblocks; i++, at++) {
        struct block_state s = blocks_view_block(&view[at / CHUNK_BLOCKS], at % CHUNK_BLOCKS);
        if (r->filter)
            note_birth(rd, i, &view[at / CHUNK_BLOCKS], &s);
        if (s.pointer.state == POINTER_DATA)
            r->newest_birth = max_u64(r->newest_birth, s.pointer.birth);
        take_block(rd, i, &s);
    }

    map_release(&rd->op.hold);
    if (rd->n_fragments == 0) {
        finish(rd);
        return;
    }

    /* The read phase keeps write-back from changing the places until this read has ended. */
    rd->read_phase = env_begin_read(rd->op.blocks->env);
    read_fragments(rd);
}

static void on_held(struct map_hold *h)
{
    struct reading *rd = container_of(h, struct reading, op.hold);
    struct store_read *r = rd->r;
    struct chunk_view view[2];

    /* The group or the snapshot may have been deleted during the wait. */
    r->err = blocks_refusal_of_view(rd->op.blocks, rd->op.group, view_of(r));
    if (r->err) {
        buf_unref(r->buf);
        r->buf = NULL;
        finish(rd);
        return;
    }

    for (uint32_t k = 0; k < count_chunks(r); k++)
        blocks_view_at(rd->op.blocks, rd->op.group, first_chunk(r) + k, view_of(r), false,
                       &view[k]);
    take_blocks(rd, view);
}

static enum cache_path choose_cache_path(const struct blocks *b, struct group *g,
                                         const struct store_read *r)
{
    if (!r->for_client || b->env->options.direct_reads)
        return CACHE_AROUND;

    /* The client has announced reads that will hit. */
    if (r->to_cache) {
        g->cache_use = (struct cache_use){0};
        return CACHE_THROUGH;
    }

    return r->nblocks <= READ_CACHED_MAX_BLOCKS ? cache_use_choose(&g->cache_use, r->block)
                                                : CACHE_AROUND;
}

static void begin(struct blocks *b, struct group *g, struct store_read *r)
{
    size_t per_block = sizeof(struct fragment) + 2 * sizeof(struct iovec);
    struct reading *rd = blocks_op_new(b, g, sizeof *rd + r->nblocks * per_block);
    struct chunk_view view[2];
    rd->r = r;
    rd->cache_path = choose_cache_path(b, g, r);
    rd->n_fragments = rd->n_data = 0;
    memset(rd->damaged, 0, sizeof rd->damaged);

    for (uint32_t k = 0; k < count_chunks(r); k++) {
        blocks_view(b, g, first_chunk(r) + k, &view[k]);
        view[k].slot = view_of(r);
    }

    uint32_t at = r->block % CHUNK_BLOCKS, end = at + r->nblocks;
    while (at < end && blocks_view_entry_change(&view[at / CHUNK_BLOCKS], at % CHUNK_BLOCKS))
        at++;
    if (at == end) /* The overlay has all blocks, so the map is not needed. */
        take_blocks(rd, view);
    else if (blocks_op_hold_view(&rd->op, first_chunk(r), count_chunks(r), view_of(r), 0, on_held))
        on_held(&rd->op.hold);
}

void blocks_read(struct blocks *b, struct store_read *r)
{
    struct group *g = groups_find(b->groups, r->group);
    r->buf = NULL;
    memset(r->zero, 0, sizeof r->zero);
    memset(r->never, 0, sizeof r->never);
    memset(r->bad, 0, sizeof r->bad);
    memset(r->lost, 0, sizeof r->lost);
    if (r->filter)
        memset(r->filter->omitted, 0, sizeof r->filter->omitted);

    r->err = blocks_refusal_of_view(b, g, view_of(r));
    bool has_valid_length = r->nblocks > 0 && r->nblocks <= ENTRY_MAX_BLOCKS;
    if (!r->err && (!has_valid_length || r->block > GROUP_BLOCKS_MAX - r->nblocks))
        r->err = -EINVAL;
    if (!r->err) {
        size_t bytes = (size_t)r->nblocks * BLOCK_SIZE;
        assert(!r->into || r->into->cap >= bytes);
        r->buf = r->into ? buf_ref(r->into) : buf_alloc(b->env->reactor->arena, bytes);
        r->err = r->buf ? 0 : -ENOMEM;
    }

    if (r->err)
        r->fn(r);
    else
        begin(b, g, r);
}
