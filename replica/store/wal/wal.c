/* SPDX-License-Identifier: Apache-2.0 */
/* Appending records, and closing and writing batches.
 *
 * A record goes into the open batch. Closing a batch assigns its position, its chain values and its
 * CRC. That happens in the iteration hook if another write may start, or at once if the next record
 * cannot go into the batch. The closed batch is written, or waits in the queue until a write may
 * start. At queue depth one nothing waits: a record is written in the iteration in which it was
 * appended.
 *
 * Invariants:
 *  - Positions are assigned in sequence order. [tail, head) is one chain of batches, and the prev
 *    fields of head describe its last batch.
 *  - All batches up to durable_seq are durable, and they are reported in that order. A batch with a
 *    barrier is not durable.
 *  - No write overlaps a batch at or above the tail, a write in flight or a read in flight. */
#include "replica/store/wal/wal.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/store/wal/wal_internal.h"

static void wal_iteration(struct iteration_hook *h);

static void on_expect_timeout(struct timer *t)
{
    MARK("wal: an expected write comes too late"); /* The hook runs after the timers. */
}

struct wal *wal_new(struct reactor *r, struct dev *dev, const uint8_t salt[16],
                    const struct wal_callbacks *cb)
{
    struct wal *w = must_calloc(1, sizeof *w);
    w->open_front = must_calloc(1, sizeof *w->open_front);
    w->front = must_calloc(1, sizeof *w->front);
    w->reactor = r;
    w->dev = dev;
    w->cb = *cb;
    memcpy(w->salt, salt, sizeof w->salt);

    /* The ring and its batches consist of whole pages. A batch takes at most 1/8 of the ring. */
    w->wal_bytes = dev->size_bytes & ~(uint64_t)(BLOCK_SIZE - 1);
    uint64_t max = w->wal_bytes / 8 & ~(uint64_t)(BLOCK_SIZE - 1);
    w->batch_max_bytes = max < WAL_BATCH_MAX_BYTES ? (uint32_t)max : WAL_BATCH_MAX_BYTES;
    assert(w->batch_max_bytes >= WAL_ENTRY_OVERHEAD + BLOCK_SIZE);

    list_init(&w->queue);
    list_init(&w->writing);
    list_init(&w->spare);
    list_init(&w->reads);

    w->small_in_flight = WAL_IN_FLIGHT_MAX;
    w->expecting.fn = on_expect_timeout;
    w->hook.fn = wal_iteration;
    reactor_add_hook(r, &w->hook);
    return w;
}

/* ---- batches in memory ---- */

/* Returns an empty batch. Its large arrays are not initialized, because only their used parts are
 * read. */
static struct wal_write *batch_get(struct wal *w)
{
    struct list *n = list_pop_front(&w->spare);
    struct wal_write *b =
        n ? container_of(n, struct wal_write, link) : must_realloc(NULL, sizeof *b);

    list_init(&b->link);
    b->w = w;
    b->desc = NULL;
    b->desc_bytes = b->n_records = b->payload_pages = b->flags = 0;
    b->lsn = b->bytes = b->seq = b->token = 0;
    b->has_token = b->done = false;
    b->barriers = 0;
    b->barrier_bytes = b->wait_until_ns = 0;
    b->n_entries = 0;
    b->n_iov = 1; /* iov[0] is for the descriptors. */
    return b;
}

/* Releases the batch's references to entries and buffers. */
static void batch_release_buffers(struct wal_write *b)
{
    for (uint32_t i = 0; i < b->n_entries; i++)
        entry_unref(b->placed[i].e);
    b->n_entries = 0;
    buf_unref(b->desc);
    b->desc = NULL;
}

static void batch_put(struct wal_write *b)
{
    batch_release_buffers(b);
    list_push_front(&b->w->spare, &b->link);
}

/* Makes room for `bytes` bytes of descriptors. */
static void desc_reserve(struct wal_write *b, uint32_t bytes)
{
    /* Smaller buffers are not aligned. */
    if (bytes < BLOCK_SIZE)
        bytes = BLOCK_SIZE;
    if (b->desc && bytes <= b->desc->cap)
        return;

    struct buf *larger = buf_alloc_must(b->w->reactor->arena, bytes);
    if (b->desc)
        memcpy(larger->data, b->desc->data, b->desc_bytes);
    buf_unref(b->desc);
    b->desc = larger;
}

static void list_drop_writes(struct list *l)
{
    struct list *n;
    while ((n = list_pop_front(l))) {
        struct wal_write *b = container_of(n, struct wal_write, link);
        batch_release_buffers(b);
        free(b);
    }
}

void wal_free(struct wal *w)
{
    if (!w)
        return;

    reactor_remove_hook(w->reactor, &w->hook);
    timer_cancel(w->reactor, &w->expecting);
    if (w->recovery)
        wal_recovery_free(w->recovery);
    wal_reads_free(w);

    if (w->open)
        list_push_back(&w->queue, &w->open->link);
    list_drop_writes(&w->queue);
    list_drop_writes(&w->writing);
    list_drop_writes(&w->spare);

    free(w->index.entry);
    free(w->front);
    free(w->open_front);
    free(w);
}

/* ---- closing ---- */

/* Returns the number of pages from lsn to the end of the ring. */
static uint64_t pages_to_end(const struct wal *w, uint64_t lsn)
{
    return (w->wal_bytes - lsn % w->wal_bytes) / BLOCK_SIZE;
}

/* Returns the LSN from which no byte may be overwritten. This protects the kept batches and the
 * batches that are being written. */
static uint64_t ring_floor(const struct wal *w)
{
    return w->tail.lsn < w->durable_lsn ? w->tail.lsn : w->durable_lsn;
}

/* Gives the batch its place at the head and finishes its descriptor pages. */
static void place_batch(struct wal *w, struct wal_write *b, uint32_t desc_pages,
                        uint32_t front_bytes, uint32_t n_summaries)
{
    b->lsn = w->head.lsn;
    b->seq = w->head.seq;
    b->bytes = ((uint64_t)desc_pages + b->payload_pages) * BLOCK_SIZE;
    /* The caller has checked wal_room(). */
    assert(b->lsn + b->bytes <= ring_floor(w) + w->wal_bytes);

    desc_reserve(b, desc_pages * BLOCK_SIZE);
    memset(b->desc->data + b->desc_bytes, 0, desc_pages * BLOCK_SIZE - b->desc_bytes);
    struct wal_batch *h = (struct wal_batch *)(void *)b->desc->data;
    *h = (struct wal_batch){
        .magic = WAL_MAGIC,
        .version = DISK_VERSION,
        .lsn = b->lsn,
        .seq = b->seq,
        .prev_lsn = w->head.prev_lsn,
        .prev_crc = w->head.prev_crc,
        .flags = b->flags,
        .desc_pages = desc_pages,
        .payload_pages = b->payload_pages,
        .n_summaries = n_summaries,
        .n_records = b->n_records,
        .durable_seq = w->durable_seq,
        .incarnation = w->incarnation,
        .start_lsn = w->start_lsn,
        .redo_lsn = w->redo_lsn,
        .desc_bytes = b->desc_bytes,
        .front_bytes = front_bytes,
    };
    h->crc = wal_header_crc(w->salt, h);
    b->iov[0] = (struct iovec){b->desc->data, (size_t)desc_pages * BLOCK_SIZE};

    wal_index_push(&w->index, &w->head, desc_pages);
    w->head = (struct wal_position){
        .lsn = b->lsn + b->bytes, .seq = b->seq + 1, .prev_lsn = b->lsn, .prev_crc = h->crc};
    w->stats.batches++;
    w->stats.bytes += b->bytes;
    list_push_back(&w->queue, &b->link);
}

/* Puts the front, which describes the previous batch, at the start of the descriptors. */
static void write_front(struct wal_write *b, const struct wal_front *f)
{
    b->desc_bytes = (uint32_t)sizeof(struct wal_batch) + wal_front_bytes(f);
    desc_reserve(b, b->desc_bytes);
    b->n_records = f->n_echoes;
    wal_front_write(f, b->desc->data + sizeof(struct wal_batch));
}

static uint32_t pages_of(uint32_t bytes)
{
    return (bytes + BLOCK_SIZE - 1) / BLOCK_SIZE;
}

/* A batch never wraps: the rest of the ring becomes a PAD, of which only the descriptors are
 * written. */
static void close_pad(struct wal *w)
{
    struct wal_write *b = batch_get(w);
    write_front(b, w->front);
    uint32_t desc_pages = pages_of(b->desc_bytes);
    uint64_t rest = pages_to_end(w, w->head.lsn);
    assert(desc_pages <= rest);

    MARK("wal: wrapped");
    b->flags = WAL_PAD;
    b->payload_pages = (uint32_t)(rest - desc_pages);
    place_batch(w, b, desc_pages, wal_front_bytes(w->front), w->front->n_summaries);
}

static void stop_expecting(struct wal *w)
{
    if (w->expecting.heap_index != 0)
        timer_cancel(w->reactor, &w->expecting);
}

/* Closes the open batch: gives it a position, queues it, and reports where its entries are. */
static void close_open_batch(struct wal *w)
{
    struct wal_write *b = w->open;
    w->open = NULL;
    stop_expecting(w);

    uint32_t desc_pages = pages_of(b->desc_bytes);
    uint64_t rest = pages_to_end(w, w->head.lsn);
    if (desc_pages + b->payload_pages > rest) {
        assert(!(b->flags & WAL_START));
        close_pad(w);
        b->flags |= WAL_AFTER_PAD;
    } else if (desc_pages + b->payload_pages == rest - 1) {
        MARK("wal: page added, a PAD needs two");
        desc_pages++; /* A PAD needs two pages, so do not leave a single page. */
    }

    assert(((uint64_t)desc_pages + b->payload_pages) * BLOCK_SIZE <= w->batch_max_bytes);
    place_batch(w, b, desc_pages, wal_front_bytes(w->front), w->front->n_summaries);

    /* This batch's effects become the front of the next batch. */
    struct wal_front *closed = w->open_front;
    w->open_front = w->front;
    w->front = closed;
    wal_front_clear(w->open_front);

    uint64_t payload_lsn = b->lsn + (uint64_t)desc_pages * BLOCK_SIZE;
    for (uint32_t i = 0; i < b->n_entries; i++) {
        const struct wal_placed *p = &b->placed[i];
        struct wal_place place = {.desc_lsn = b->lsn + p->body_at};
        if (p->pages)
            place.payload_lsn = payload_lsn + (uint64_t)p->payload_page * BLOCK_SIZE;
        w->cb.on_placed(w->cb.user, p->e, place);
    }
}

/* ---- writing ---- */

static void write_done(struct io_op *op);
static void advance_durable(struct wal *w);

/* Returns the work that the store has in the drive, including the batches that are being written.
 */
static uint64_t measure_load(const struct wal *w)
{
    unsigned n_others = w->cb.count_competitors ? w->cb.count_competitors(w->cb.user) : 0;
    uint64_t bytes = n_others * WAL_REQUEST_LOAD_BYTES;
    list_for_each(n, &w->writing) {
        const struct wal_write *b = container_of(n, struct wal_write, link);
        bytes += WAL_REQUEST_LOAD_BYTES + b->bytes + b->barrier_bytes;
    }
    return bytes;
}

/* Starts the writes of closed batches, in order, as far as the limit on writes in flight allows. */
static void submit(struct wal *w)
{
    while (w->in_flight < WAL_IN_FLIGHT_MAX && !list_empty(&w->queue)) {
        struct wal_write *b = container_of(w->queue.next, struct wal_write, link);

        /* The hook retries after the read has ended. */
        if (wal_read_conflicts(w, b->lsn, b->bytes))
            return;

        /* The write neither wraps, nor overwrites a batch that is durable and still kept. */
        assert(b->lsn % w->wal_bytes + b->bytes <= w->wal_bytes);
        assert(b->lsn >= w->durable_lsn && b->lsn + b->bytes <= w->tail.lsn + w->wal_bytes);

        list_remove(&b->link);
        list_push_back(&w->writing, &b->link);
        w->in_flight++;
        b->submitted_ns = io_now(w->reactor);
        b->load_bytes = measure_load(w);
        b->op.fn = write_done;
        dev_write(w->dev, b->iov, b->n_iov, b->lsn % w->wal_bytes, IO_DURABLE, &b->op);
    }
}

uint64_t wal_flush_bytes(const struct wal *w)
{
    return min_u64(w->stats.flush_ns * w->drive_bytes_per_us / 1000, WAL_FLUSH_MAX_BYTES);
}

/* Each durable write flushes the disk, and flushes wait for each other, so it is better to collect
 * records for a larger batch in the meantime. The time of a large batch is mostly transfer. A batch
 * with a barrier costs further flushes, so it waits for all earlier batches unless it is large. */
static bool may_close(const struct wal *w, const struct wal_write *b)
{
    uint64_t payload_bytes = (uint64_t)b->payload_pages * BLOCK_SIZE;
    bool is_small = payload_bytes < max_u64(WAL_BULK_BYTES, wal_flush_bytes(w));
    if (b->barriers > 0 && b->barrier_bytes < wal_flush_bytes(w) && !list_empty(&w->writing)) {
        MARK("wal: a batch collects more large writes");
        return false;
    }
    return w->expecting.heap_index == 0 &&
           w->in_flight < (is_small ? w->small_in_flight : WAL_IN_FLIGHT_MAX);
}

/* A long request arrives as several entries, which should share a flush. A small write never waits
 * for them. */
void wal_expect_write(struct wal *w)
{
    struct wal_write *b = w->open;
    if (!b || b->n_entries == 0)
        return;

    /* A batch that already outweighs a flush gains little from waiting. */
    if ((uint64_t)b->payload_pages * BLOCK_SIZE + b->barrier_bytes >= wal_flush_bytes(w))
        return;

    for (uint32_t i = 0; i < b->n_entries; i++)
        if (b->placed[i].e->kind != ENTRY_WRITE || b->placed[i].e->nblocks < SLAB_BLOCKS)
            return;

    uint64_t now_ns = io_now(w->reactor);

    /* The limit counts from the first call, so a steady stream cannot keep the batch open. */
    if (b->wait_until_ns == 0)
        b->wait_until_ns =
            now_ns + WAL_EXPECT_FLUSHES * wal_flush_bytes(w) * 1000 / w->drive_bytes_per_us;
    MARK_IF(now_ns < b->wait_until_ns, "wal: a batch waits for an expected write");
    if (now_ns < b->wait_until_ns)
        timer_set(w->reactor, &w->expecting, b->wait_until_ns);
}

void wal_set_drive_rate(struct wal *w, unsigned bytes_per_us)
{
    w->drive_bytes_per_us = bytes_per_us;
}

void wal_set_small_in_flight(struct wal *w, unsigned n)
{
    assert(n >= 1 && n <= WAL_IN_FLIGHT_MAX);
    w->small_in_flight = n;
}

void wal_kick(struct wal *w)
{
    if (w->state != WAL_RUNNING)
        return;
    submit(w);
    if (w->open && may_close(w, w->open) && list_empty(&w->queue)) {
        close_open_batch(w);
        submit(w);
    }
}

static void wal_iteration(struct iteration_hook *h)
{
    wal_kick(container_of(h, struct wal, hook));
}

static void wal_die(struct wal *w, int err)
{
    MARK("wal: write failed");
    w->state = WAL_DEAD;
    if (w->recovery) /* Recovery writes only the START batch. */
        wal_started(w);
    else
        w->cb.on_error(w->cb.user, err);
}

/* No write is faster than a flush, so a quick write lowers the estimate at once. A slow write may
 * only have waited for other work. It raises the estimate slowly, and not above its own part of the
 * latency. Load would otherwise raise the limits that depend on the estimate, and so itself. */
static uint64_t estimate_flush(uint64_t flush_ns, uint64_t write_ns, uint64_t load_bytes)
{
    if (flush_ns == 0 || write_ns < flush_ns)
        return write_ns;

    uint64_t own_ns = write_ns * WAL_REQUEST_LOAD_BYTES / load_bytes;
    uint64_t raised_ns = flush_ns + flush_ns / WAL_FLUSH_RISE_DIVISOR + 1;
    return max_u64(flush_ns, min_u64(own_ns, raised_ns));
}

static void note_latency(struct wal *w, const struct wal_write *b)
{
    uint64_t ns = io_now(w->reactor) - b->submitted_ns;
    w->stats.flush_ns = estimate_flush(w->stats.flush_ns, ns, b->load_bytes);
    w->stats.write_ns_ewma = w->stats.write_ns_ewma ? (w->stats.write_ns_ewma * 7 + ns) / 8 : ns;
}

/* Batches complete in any order, but they are reported in sequence order, because an
 * acknowledgement covers all earlier entries too (A5). */
static void write_done(struct io_op *op)
{
    struct wal_write *b = container_of(op, struct wal_write, op);
    struct wal *w = b->w;
    w->in_flight--;
    b->done = true;

    /* Of a PAD, only the descriptors are written. */
    uint64_t written_bytes = b->flags & WAL_PAD ? b->iov[0].iov_len : b->bytes;
    if (w->state == WAL_DEAD || op->result != (int64_t)written_bytes) {
        int err = op->result < 0 ? (int)op->result : -EIO;
        list_remove(&b->link);
        batch_put(b);
        if (w->state != WAL_DEAD)
            wal_die(w, err);
        return;
    }

    note_latency(w, b);
    advance_durable(w);
}

struct wal_write *wal_barrier(struct wal *w, uint64_t bytes)
{
    assert(w->open || w->state == WAL_DEAD);
    if (w->open) {
        w->open->barriers++;
        w->open->barrier_bytes += bytes;
    }
    return w->open;
}

void wal_release(struct wal *w, struct wal_write *b)
{
    if (w->state == WAL_DEAD)
        return;
    assert(b && b->barriers > 0);
    if (--b->barriers == 0 && b->done)
        advance_durable(w);
}

/* Advances the durable position over the completed batches, up to the first gap or barrier, and
 * reports it. */
static void advance_durable(struct wal *w)
{
    uint64_t token = 0;
    bool has_token = false, started = false;
    while (!list_empty(&w->writing)) {
        struct wal_write *b = container_of(w->writing.next, struct wal_write, link);
        if (!b->done) {
            MARK("wal: batch done before an earlier one");
            break;
        }
        if (b->barriers > 0) {
            MARK("wal: batch done before the slabs that it refers to");
            break;
        }

        list_remove(&b->link);
        assert(b->seq == w->durable_seq + 1);
        w->durable_seq = b->seq;
        w->durable_lsn = b->lsn + b->bytes;
        w->stats.durable_submitted_ns = b->submitted_ns;
        if (b->has_token) {
            token = b->token;
            has_token = true;
        }
        started |= (b->flags & WAL_START) != 0;
        batch_put(b);
    }

    if (started)
        wal_started(w);
    if (has_token)
        w->cb.on_durable(w->cb.user, token);
}

void wal_start(struct wal *w)
{
    assert(!w->open && list_empty(&w->queue) && w->in_flight == 0);
    w->durable_lsn = w->start_lsn = w->head.lsn;
    w->durable_seq = w->head.seq - 1;

    w->open = batch_get(w);
    w->open->flags = WAL_START;
    wal_front_clear(w->open_front);
    write_front(w->open, w->front);
    close_open_batch(w);
    submit(w);
}

/* ---- appending ---- */

/* Returns true if the open batch has room for this record and its payload pages. One page is kept
 * free because closing may add a page. */
static bool open_has_room(const struct wal *w, uint32_t record_bytes, uint32_t payload_pages)
{
    const struct wal_write *b = w->open;
    uint32_t desc = b->desc_bytes + record_bytes;
    uint32_t pages = pages_of(desc) + 1 + b->payload_pages + payload_pages;
    return desc <= WAL_DESC_MAX_BYTES && pages * BLOCK_SIZE <= w->batch_max_bytes &&
           b->n_entries < WAL_BATCH_ENTRIES_MAX;
}

/* Remembers an entry of the open batch, and adds its payload to the write without a copy. */
static void open_add_entry(struct wal_write *b, struct entry *e, uint32_t pages, uint32_t body_at)
{
    b->placed[b->n_entries++] = (struct wal_placed){entry_ref(e), body_at, b->payload_pages, pages};
    if (pages == 0)
        return;
    b->payload_pages += pages;

    /* Adjacent payloads in one buffer, as from a large request that was split into entries, share
     * an iovec. */
    struct iovec *last = &b->iov[b->n_iov - 1];
    uint8_t *from = e->payload->data + e->payload_off;
    if (b->n_iov > 1 && (uint8_t *)last->iov_base + last->iov_len == from)
        last->iov_len += (size_t)pages * BLOCK_SIZE;
    else
        b->iov[b->n_iov++] = (struct iovec){from, (size_t)pages * BLOCK_SIZE};
}

static void open_begin(struct wal *w)
{
    w->open = batch_get(w);
    write_front(w->open, w->front);
}

static void open_take_token(struct wal *w, uint64_t token)
{
    assert(token >= w->last_token);
    stop_expecting(w);
    w->last_token = w->open->token = token;
    w->open->has_token = true;
}

void wal_confirm(struct wal *w, uint64_t token)
{
    if (w->state == WAL_DEAD)
        return;
    assert(w->state == WAL_RUNNING);
    if (!w->open)
        open_begin(w);
    open_take_token(w, token);
}

/* `r` is the record with its body, padded with zeroes to a multiple of 8 bytes. `e` is the entry of
 * an entry record, and NULL for other records. */
static void append(struct wal *w, uint64_t token, const struct wal_record *r, struct entry *e)
{
    if (w->state == WAL_DEAD)
        return;
    assert(w->state == WAL_RUNNING);

    uint32_t bytes = wal_record_bytes(r), pages = wal_record_pages(r);

    /* The batch must have room, and its summaries must be able to describe the record. */
    if (w->open && !(open_has_room(w, bytes, pages) && wal_front_note(w->open_front, r))) {
        MARK("wal: batch full");
        close_open_batch(w);
        submit(w);
        assert(!w->open); /* on_placed appends nothing */
    }

    if (!w->open) {
        open_begin(w);
        bool fits = open_has_room(w, bytes, pages) && wal_front_note(w->open_front, r);
        assert(fits);
    }

    struct wal_write *b = w->open;
    uint32_t at = b->desc_bytes;
    desc_reserve(b, at + bytes);
    memcpy(b->desc->data + at, r, bytes);
    b->desc_bytes = at + bytes;
    b->n_records++;

    open_take_token(w, token);
    if (e)
        open_add_entry(b, e, pages, at + (uint32_t)sizeof *r);
}

/* Appends an ENTRY if n_slabs is 0, and a WRITE_REF otherwise. */
static void append_entry(struct wal *w, uint64_t token, struct entry *e, const uint32_t *slab,
                         uint32_t n_slabs, bool refill)
{
    uint64_t space[(WAL_RECORD_MAX_BYTES + 7) / 8];
    uint32_t encoded = (uint32_t)entry_encoded_bytes(e), n = encoded + 4 * n_slabs;
    struct wal_record *r = (struct wal_record *)space;
    assert(sizeof *r + n <= sizeof space);
    assert(e->slot > 0 && (n_slabs > 0 || (e->kind == ENTRY_WRITE) == (e->payload != NULL)));

    space[(sizeof *r + n - 1) / 8] = 0; /* The padding. */
    *r = (struct wal_record){.type = n_slabs ? WAL_WRITE_REF : WAL_ENTRY,
                             .flags = refill ? WAL_REFILL : 0,
                             .body_bytes = n};
    entry_encode(e, (uint8_t *)(r + 1));
    if (n_slabs)
        memcpy((uint8_t *)(r + 1) + encoded, slab, 4 * n_slabs);
    append(w, token, r, e);
}

void wal_append_entry(struct wal *w, uint64_t token, struct entry *e, bool refill)
{
    append_entry(w, token, e, NULL, 0, refill);
}

void wal_append_ref(struct wal *w, uint64_t token, struct entry *e, const uint32_t *slab,
                    bool refill)
{
    assert(e->kind == ENTRY_WRITE);
    append_entry(w, token, e, slab, format_ref_slabs(e->nblocks), refill);
}

static void append_small(struct wal *w, uint64_t token, uint16_t type, const void *body, uint32_t n)
{
    uint64_t space[(sizeof(struct wal_record) + sizeof(struct wal_group)) / 8];
    struct wal_record *r = (struct wal_record *)space;
    assert(n % 8 == 0 && sizeof *r + n <= sizeof space);
    *r = (struct wal_record){.type = type, .body_bytes = n};
    memcpy(r + 1, body, n);
    append(w, token, r, NULL);
}

static void append_slot(struct wal *w, uint64_t token, uint16_t type, uint64_t group, uint64_t slot)
{
    append_small(w, token, type, &(struct wal_slot){group, slot}, sizeof(struct wal_slot));
}

void wal_append_promise(struct wal *w, uint64_t token, uint64_t group, const struct ballot *b,
                        uint64_t max_lease_ns)
{
    struct wal_promise p = {.group = group, .round = b->counter, .max_lease_ns = max_lease_ns};
    memcpy(p.proposer, b->proposer.b, sizeof p.proposer);
    append_small(w, token, WAL_PROMISE, &p, sizeof p);
}

void wal_append_cut(struct wal *w, uint64_t token, uint64_t group, uint64_t slot)
{
    assert(slot > 0);
    append_slot(w, token, WAL_CUT, group, slot);
}

void wal_append_commit(struct wal *w, uint64_t token, uint64_t group, uint64_t slot)
{
    append_slot(w, token, WAL_COMMIT, group, slot);
}

void wal_append_needs_resync(struct wal *w, uint64_t token, uint64_t group, uint64_t slot, bool on)
{
    append_small(w, token, WAL_NEEDS_RESYNC, &(struct wal_needs_resync){group, slot, on},
                 sizeof(struct wal_needs_resync));
}

void wal_append_group(struct wal *w, uint64_t token, const struct wal_group *g)
{
    append_small(w, token, WAL_GROUP, g, sizeof *g);
}

void wal_append_quarantine(struct wal *w, uint64_t token, const struct wal_quarantine *q)
{
    append_small(w, token, WAL_QUARANTINE, q, sizeof *q);
}

void wal_append_drop(struct wal *w, uint64_t token, uint64_t group)
{
    append_slot(w, token, WAL_DROP, group, 0);
}

/* ---- space and positions ---- */

uint64_t wal_left(const struct wal *w)
{
    if (w->state != WAL_RUNNING)
        return 0;

    uint64_t used = w->head.lsn - ring_floor(w);
    if (w->open) /* Include the page that closing may add. */
        used += ((uint64_t)pages_of(w->open->desc_bytes) + 1 + w->open->payload_pages) * BLOCK_SIZE;
    used += w->batch_max_bytes; /* Once in each lap, a PAD may waste as much as a batch. */
    return used < w->wal_bytes ? w->wal_bytes - used : 0;
}

uint64_t wal_reserve(const struct wal *w)
{
    return min_u64(max_u64(w->wal_bytes / 16, 4u << 20), w->wal_bytes / 4);
}

uint64_t wal_room(const struct wal *w)
{
    return minus_u64(wal_left(w), wal_reserve(w));
}

uint64_t wal_head_lsn(const struct wal *w)
{
    return w->head.lsn;
}

uint64_t wal_durable_lsn(const struct wal *w)
{
    return w->durable_lsn;
}

uint64_t wal_durable_seq(const struct wal *w)
{
    return w->durable_seq;
}

struct wal_position wal_cut_position(struct wal *w)
{
    if (w->state == WAL_RUNNING && w->open) {
        close_open_batch(w);
        submit(w);
    }
    return w->head;
}

struct wal_position wal_position_at(const struct wal *w, uint64_t lsn)
{
    assert(lsn >= w->tail.lsn);
    uint32_t i = wal_index_below(&w->index, lsn);
    if (i == w->index.n)
        return w->head;
    const struct wal_index_entry *x = wal_index_at(&w->index, i);
    return (struct wal_position){
        .lsn = x->lsn, .seq = x->seq, .prev_lsn = x->prev_lsn, .prev_crc = x->prev_crc};
}

void wal_trim(struct wal *w, const struct wal_position *tail, uint64_t redo_lsn)
{
    assert(tail->lsn >= w->tail.lsn && tail->lsn <= w->head.lsn);
    assert(redo_lsn >= tail->lsn && redo_lsn >= w->redo_lsn && redo_lsn <= w->head.lsn);

    /* The index forgets the batches before the new tail. */
    uint32_t n = wal_index_below(&w->index, tail->lsn);
    assert(n == w->index.n ? tail->seq == w->head.seq
                           : tail->seq == wal_index_at(&w->index, n)->seq);

    w->index.first = (w->index.first + n) & (w->index.cap ? w->index.cap - 1 : 0);
    w->index.n -= n;
    w->tail = *tail;
    w->redo_lsn = redo_lsn;
}

uint64_t wal_oldest_write_ns(const struct wal *w)
{
    return list_empty(&w->writing)
               ? 0
               : container_of(w->writing.next, struct wal_write, link)->submitted_ns;
}

void wal_get_stats(const struct wal *w, struct wal_stats *ret)
{
    *ret = w->stats;
    ret->head_lsn = w->head.lsn;
    ret->durable_lsn = w->durable_lsn;
    ret->durable_seq = w->durable_seq;
    ret->incarnation = w->incarnation;
    ret->start_lsn = w->start_lsn;
    ret->redo_lsn = w->redo_lsn;
    ret->tail_lsn = w->tail.lsn;
    ret->in_flight = w->in_flight;
}
