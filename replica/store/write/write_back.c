/* SPDX-License-Identifier: Apache-2.0 */
/* See write_back.h. */
#include "replica/store/write/write_back.h"

#include <stdlib.h>

#include "base/log/log.h"
#include "base/util/mark.h"

/* The limits of a batch and of its operations. */
struct limits {
    uint32_t chunks, blocks, loads, merged_blocks;
};
static const struct limits full_speed = {BATCH_CHUNKS_MAX, 8192, 32, WRITE_BACK_MERGE_BLOCKS};
/* Small enough that clients do not notice a batch. */
static const struct limits gentle = {64, 512, 4, 16};
/* Writes that get only a share of the time must use it well. */
static const struct limits in_turns = {64, 4096, 4, WRITE_BACK_MERGE_BLOCKS};

/* A write with this many pieces of memory is copied into one buffer. Each piece costs the disk's
 * driver about as much as copying a page. */
#define GATHER_PIECES 8u
#define ATTEMPTS_MAX 5u
/* A batch takes no more chunks once it holds this many pages of histories for each chunk that it
 * may have. */
#define PAST_PAGES_PER_CHUNK 8u
/* How long a write-back waits for unreadable pages whose blocks the peers can supply. */
#define SHORT_WAIT_NS (2 * MAP_RETRY_NS)

static const struct limits *limits_of(const struct write_back *w)
{
    if (throttle_takes_turns(&w->throttle) && w->overlay->frozen.resynced_bytes > 0)
        return &in_turns;
    return w->throttle.input.gentle ? &gentle : &full_speed;
}

static void on_pause_over(struct timer *timer)
{
    env_kick(container_of(timer, struct write_back, pause)->env);
}

void write_back_init(struct write_back *w, struct store_env *env, struct overlay *overlay,
                     struct map *map, struct extents *extents)
{
    memset(w, 0, sizeof *w);
    w->env = env;
    w->overlay = overlay;
    w->extents = extents;
    w->pause.fn = on_pause_over;
    list_init(&w->tables);
    w->batch.map = map;
    w->batch.allocator = extents->allocator;
}

void write_back_free(struct write_back *w)
{
    throttle_end(&w->throttle);
    if (write_back_is_paused(w))
        timer_cancel(w->env->reactor, &w->pause);
    for (unsigned i = 0; i < WRITE_BACK_DEPTH_MAX; i++)
        buf_unref(w->op[i].gathered);
    batch_free(&w->batch);
    free(w->region);
}

/* For the throttle, each chunk counts as one page in addition to its blocks. */
void write_back_begin(struct write_back *w)
{
    assert(!w->region && w->state == WRITE_BACK_COLLECT);
    w->region = overlay_freeze(w->overlay, &w->n_regions);
    w->next_region = 0;
    w->first_pause_ns = 0;
    w->has_warned = false;
    w->batch.last_heads_place = w->batch.last_histories_place = UINT64_MAX;
    const struct overlay_generation *frozen = &w->overlay->frozen;
    throttle_begin(&w->throttle, w->env, max_u64(frozen->need, frozen->n_chunks) * BLOCK_SIZE);
}

/* ---- collecting and loading a batch ---- */

/* Fills the batch with the next frozen chunks, up to its limits. The chunks of earlier batches have
 * left the overlay, so each region is taken from its start. */
static void collect(struct write_back *w)
{
    struct batch *b = &w->batch;
    uint32_t blocks = 0;
    for (; w->next_region < w->n_regions; w->next_region++) {
        struct overlay_region *r = w->region[w->next_region];
        bits_for_each(i, r->changed, REGION_CHUNKS) {
            if (b->n_chunks >= limits_of(w)->chunks || blocks >= limits_of(w)->blocks)
                return;
            b->chunk[b->n_chunks++] = (struct batch_chunk){
                .changes = r, .index = i, .user = w, .region_index = w->next_region};
            blocks += overlay_count_buffered(r->chunk[i]);
            throttle_took(&w->throttle, BLOCK_SIZE);
        }
    }
}

/* The chunk's hold is ready. Its pages may show that the merge needs all versions, which are then
 * loaded too. */
static void note_loaded(struct batch_chunk *c)
{
    struct map_hold *h = &c->hold;
    struct write_back *w = c->user;
    if (batch_needs_all_versions(&w->batch, c)) {
        MARK("write-back: all versions are loaded beside an unknown one");
        map_release(h);
        h->versions = VERSIONS_ALL;
        if (!map_hold(w->batch.map, h))
            return;
    }

    w->n_past += h->n_past;
    w->n_loading--;
}

static void on_loaded(struct map_hold *h)
{
    struct batch_chunk *c = container_of(h, struct batch_chunk, hold);
    note_loaded(c);
    env_kick(((struct write_back *)c->user)->env);
}

/* The merge replaces rotten pages, which loses the blocks below them unless a peer has them. The
 * wait has a limit, because all groups of the shard need the checkpoint. */
static bool should_pause(struct write_back *w)
{
    bool may_recover = false, may_be_last_copy = false;
    for (uint32_t i = 0; i < w->batch.n_chunks; i++) {
        const struct map_hold *h = &w->batch.chunk[i].hold;
        if (!map_hold_may_recover(h))
            continue;
        may_recover = true;
        may_be_last_copy |= map_hold_may_be_last_copy(h);
    }

    if (!may_recover)
        return false;

    uint64_t now_ns = io_now(w->env->reactor), wait_ns = w->env->options.map_wait_ns;
    if (!w->first_pause_ns)
        w->first_pause_ns = now_ns;
    uint64_t waited_ns = now_ns - w->first_pause_ns;

    /* Each read error gets a short time to pass. Only a possible last copy gets the long wait. */
    if (waited_ns < SHORT_WAIT_NS)
        return true;
    if (!may_be_last_copy)
        return false;

    if (!w->has_warned)
        log_error("this disk cannot read a page of a volume's map, and no other disk has supplied "
                  "its blocks; writes may wait while it tries again for %u s, and then this disk "
                  "loses those blocks; to keep them, stop this daemon and check the disk",
                  (unsigned)(wait_ns / NS_PER_S));
    w->has_warned = true;
    return waited_ns < wait_ns;
}

/* Returns true if write-back pauses. The holds are released, so that the pages are read again. */
static bool pause_for_unreadable_page(struct write_back *w)
{
    struct batch *b = &w->batch;
    if (!should_pause(w))
        return false;

    MARK("write-back: waits for an unreadable page");
    for (uint32_t i = 0; i < b->n_chunks; i++)
        map_release(&b->chunk[i].hold);
    w->next_load = w->n_past = 0;
    timer_set(w->env->reactor, &w->pause, io_now(w->env->reactor) + MAP_RETRY_NS);
    return true;
}

/* Returns true when all pages are in memory. */
static bool load(struct write_back *w)
{
    struct batch *b = &w->batch;
    while (w->next_load < b->n_chunks && w->n_loading < limits_of(w)->loads) {
        struct batch_chunk *c = &b->chunk[w->next_load];

        /* Histories can take much memory. The remaining chunks then go to the next batch. */
        if (w->n_past > limits_of(w)->chunks * PAST_PAGES_PER_CHUNK) {
            w->next_region = c->region_index;
            b->n_chunks = w->next_load;
            break;
        }

        w->next_load++;
        w->n_loading++;
        batch_plan_hold(c);
        c->hold.fn = on_loaded;
        if (map_hold(b->map, &c->hold))
            note_loaded(c);
    }

    return w->next_load == b->n_chunks && w->n_loading == 0 && !pause_for_unreadable_page(w);
}

/* Returns true if the batch's result is 0, and fails the store otherwise. */
static bool succeeds(struct write_back *w, int err)
{
    if (err)
        env_fail(w->env, err,
                 err == -ENOSPC ? "no free block is left for write-back"
                                : "the map and the allocation bitmap contradict each other");
    return !err;
}

/* The reservations cover the batch. But the blocks may be pinned at the moment, or may have to be
 * provisioned again after a restart. The store serves reads until the host has that space. */
static bool prepare(struct write_back *w)
{
    const struct allocator *a = w->extents->allocator;
    bool retries = w->extents->allocate_failed && !w->env->closing;
    bool may_get_blocks = a->pinned_blocks > 0 || extents_can_grow(w->extents) || retries;
    if (allocator_available(a) < batch_need(&w->batch) && may_get_blocks) {
        MARK("write-back: waits for free blocks");
        return false;
    }

    return succeeds(w, batch_prepare(&w->batch));
}

/* ---- writing ---- */

static void on_written(struct io_op *io)
{
    struct write_back_op *op = container_of(io, struct write_back_op, op);
    struct write_back *w = op->write_back;
    for (uint32_t i = op->first; i < op->first + op->n; i++) {
        struct batch_write *write = &w->batch.write[i];
        write->failed = io->result < 0;
        *(write->block < 0 ? &w->map_bytes : &w->written_bytes) += write->failed ? 0 : BLOCK_SIZE;
    }

    MARK_IF(io->result < 0, "write-back: a write fails");
    if (io->result < 0)
        w->write_error = (int)io->result;

    buf_unref(op->gathered);
    op->gathered = NULL;
    op->n = 0;
    if (--w->in_flight == 0)
        throttle_note_idle(&w->throttle);
    env_kick(w->env);
}

/* Copies many small pieces of memory into one buffer (see GATHER_PIECES). Returns the new number of
 * pieces. */
static unsigned gather(struct write_back *w, struct write_back_op *op, unsigned n_pieces)
{
    size_t at = 0;
    if (n_pieces < GATHER_PIECES ||
        !(op->gathered = buf_alloc(w->env->reactor->arena, (size_t)op->n * BLOCK_SIZE)))
        return n_pieces;

    MARK("write-back: small pieces are put together");
    for (unsigned i = 0; i < n_pieces; at += op->iov[i++].iov_len)
        memcpy(op->gathered->data + at, op->iov[i].iov_base, op->iov[i].iov_len);
    op->iov[0] = (struct iovec){op->gathered->data, at};
    return 1;
}

static bool is_pinned(const struct write_back *w, const struct batch_write *write)
{
    bool pinned =
        allocator_is_pinned(w->extents->allocator, (uint32_t)(write->place / SLAB_BLOCKS));
    MARK_IF(pinned, "write-back: waits for a value that is read");
    return pinned;
}

/* Submits the next write together with the following writes that are adjacent to it. After a
 * failure, blocks are written one by one, so that one bad block does not fail the others again. */
static void submit(struct write_back *w)
{
    const struct batch *b = &w->batch;
    struct write_back_op *op = w->op;
    uint64_t most =
        w->failed_attempts > 0 ? 1 : max_u64(limits_of(w)->merged_blocks, w->least_merged_blocks);
    unsigned n_pieces = 0;
    uint32_t data_bytes = 0;
    assert(b->err == 0 && w->in_flight < WRITE_BACK_DEPTH_MAX);

    while (op->n > 0)
        op++;
    op->op.fn = on_written;
    op->write_back = w;
    op->first = w->next_write;

    for (; w->next_write < b->n_writes && op->n < most; op->n++) {
        const struct batch_write *write = &b->write[w->next_write];
        /* Readers must find a changed page of the map in memory until it is written. */
        assert(!write->page || (write->page->pins > 0 && write->page->self.place == write->place));

        if (op->n > 0 &&
            (!extents_adjacent(w->extents, write[-1].place, write->place) || is_pinned(w, write)))
            break;

        /* Blocks that are also adjacent in memory share a vector. */
        if (op->n > 0 && write[-1].data + BLOCK_SIZE == write->data)
            op->iov[n_pieces - 1].iov_len += BLOCK_SIZE;
        else
            op->iov[n_pieces++] = (struct iovec){(void *)(uintptr_t)write->data, BLOCK_SIZE};
        data_bytes += write->block < 0 ? 0 : BLOCK_SIZE;
        w->next_write++;
    }

    throttle_note_write(&w->throttle, op->n * BLOCK_SIZE, data_bytes);
    w->in_flight++;
    extents_write(w->extents, b->write[op->first].place, op->iov, gather(w, op, n_pieces), &op->op);
}

/* Submits the writes that may start now. Returns true when all writes of the attempt have ended. */
static bool advance_attempt(struct write_back *w)
{
    const struct batch *b = &w->batch;
    while (w->next_write < b->n_writes && throttle_allows_write(&w->throttle, w->in_flight) &&
           !is_pinned(w, &b->write[w->next_write]))
        submit(w);
    return w->next_write == b->n_writes && w->in_flight == 0;
}

/* Returns true when all of the batch is written. */
static bool write_batch(struct write_back *w)
{
    while (advance_attempt(w)) {
        int err = w->write_error;
        w->next_write = 0;
        w->write_error = 0;
        if (!err)
            return true;

        /* The failed writes get other places, and the next attempt begins. */
        if (++w->failed_attempts == ATTEMPTS_MAX)
            env_fail(w->env, err, "cannot write to an extent file");
        if (w->env->dead || !succeeds(w, batch_relocate(&w->batch)))
            break;
    }
    return false;
}

static void end_batch(struct write_back *w)
{
    struct batch *b = &w->batch;
    for (uint32_t i = 0; i < b->n_chunks; i++)
        overlay_remove_frozen(w->overlay, b->chunk[i].changes, b->chunk[i].index);
    if (b->table) {
        free(b->table->next);
        b->table->next = NULL;
    }

    batch_clear(b);
    w->next_load = w->n_past = w->failed_attempts = 0;
    env_note_room(w->env);
}

/* Returns true when the frozen generation and the tables are written. */
static bool advance(struct write_back *w)
{
    if (w->state == WRITE_BACK_WRITE && write_batch(w)) {
        end_batch(w);
        w->state = WRITE_BACK_COLLECT;
    }

    /* The tables of snapshots follow the last chunk, each in its own batch. */
    bool after_chunks = w->state == WRITE_BACK_COLLECT && w->next_region == w->n_regions;
    if (after_chunks && !list_empty(&w->tables)) {
        w->batch.table = container_of(list_pop_front(&w->tables), struct table_pages, link);
        w->state = WRITE_BACK_LOAD;
    } else if (after_chunks) {
        throttle_end(&w->throttle);
        free(w->region);
        w->region = NULL;
        return true;
    }

    if (w->state == WRITE_BACK_COLLECT && throttle_allows(&w->throttle)) {
        collect(w);
        w->state = WRITE_BACK_LOAD;
    }

    if (w->state == WRITE_BACK_LOAD && load(w) && !w->env->dead && prepare(w)) {
        w->state = WRITE_BACK_WRITE;
        /* A batch without writes ends in the next iteration, so that clients are served first. */
        if (advance_attempt(w))
            env_kick(w->env);
    }
    return false;
}

bool write_back_advance(struct write_back *w, const struct throttle_input *input)
{
    if (write_back_is_paused(w))
        return false;
    w->throttle.input = *input;
    bool is_done = advance(w);
    if (w->in_flight == 0) /* A turn that cannot be used must not delay other work. */
        throttle_note_idle(&w->throttle);
    return is_done;
}
