/* SPDX-License-Identifier: Apache-2.0 */
/* Reads an entry again from the ring. The batch's descriptor pages come first, and their CRC
 * verifies the record. The payload follows, and the record's CRCs verify it.
 *
 * Invariants:
 *  - No batch is written where a read is in flight (wal_read_conflicts()).
 *  - No entry is returned that was below the tail when its read ended. */
#include <errno.h>
#include <stdlib.h>

#include "replica/store/wal/wal_internal.h"

struct wal_read {
    struct list link;
    struct wal *w;
    struct io_op op;
    struct iovec iov;
    uint32_t bytes; /* The length of the read in flight. */
    struct wal_place place;
    uint64_t batch_lsn;
    uint64_t lsn; /* The start of the read in flight. */
    struct buf *buf;
    struct entry *e;
    void (*fn)(void *user, struct entry *e, int err);
    void *user;
};

bool wal_read_conflicts(const struct wal *w, uint64_t lsn, uint64_t bytes)
{
    uint64_t from = lsn % w->wal_bytes;
    list_for_each(n, &w->reads) {
        const struct wal_read *rd = container_of(n, struct wal_read, link);
        uint64_t at = rd->lsn % w->wal_bytes;
        if (at < from + bytes && from < at + rd->bytes)
            return true;
    }
    return false;
}

static void read_free(struct wal_read *rd)
{
    list_remove(&rd->link);
    buf_unref(rd->buf);
    entry_unref(rd->e);
    free(rd);
}

void wal_reads_free(struct wal *w)
{
    while (!list_empty(&w->reads))
        read_free(container_of(w->reads.next, struct wal_read, link));
}

static void read_end(struct wal_read *rd, int err)
{
    struct entry *e = NULL;
    if (!err) {
        e = rd->e;
        rd->e = NULL;
    }

    void (*fn)(void *, struct entry *, int) = rd->fn;
    void *user = rd->user;
    read_free(rd);
    fn(user, e, err);
}

static void read_begin(struct wal_read *rd, uint64_t lsn, uint32_t bytes,
                       void (*fn)(struct io_op *op))
{
    rd->buf = buf_alloc(rd->w->reactor->arena, bytes);
    if (!rd->buf) {
        read_end(rd, -ENOMEM);
        return;
    }

    rd->iov = (struct iovec){rd->buf->data, bytes};
    rd->lsn = lsn;
    rd->bytes = bytes;
    rd->op.fn = fn;
    dev_read(rd->w->dev, &rd->iov, 1, lsn % rd->w->wal_bytes, &rd->op);
}

/* Returns 0, or the error that makes the data of the finished read unusable. */
static int read_result(const struct wal_read *rd)
{
    /* The ring may be reused below the tail, so the data is not trusted even if it looks valid. */
    if (rd->batch_lsn < rd->w->tail.lsn)
        return -ESTALE;
    if (rd->op.result < 0)
        return (int)rd->op.result;
    return rd->op.result == (int64_t)rd->bytes ? 0 : -EIO;
}

static void payload_read(struct io_op *op)
{
    struct wal_read *rd = container_of(op, struct wal_read, op);
    int err = read_result(rd);
    if (!err) {
        rd->e->payload = rd->buf;
        rd->buf = NULL;
        if (entry_verify(rd->e) >= 0)
            err = -EBADMSG;
    }
    read_end(rd, err);
}

/* Returns the entry record whose body begins at rd->place. Returns NULL if there is none, or if its
 * payload is not where rd->place says. */
static const struct wal_record *find_record(const struct wal_read *rd, const struct wal_batch *b)
{
    struct wal_cursor c;
    const struct wal_record *rec;
    wal_cursor_init(&c, b);
    while ((rec = wal_cursor_next(&c))) {
        if (b->lsn + (uint64_t)(wal_record_body(rec) - (const uint8_t *)b) != rd->place.desc_lsn)
            continue;
        uint64_t payload =
            wal_record_pages(rec) ? b->lsn + (uint64_t)c.payload_page * BLOCK_SIZE : 0;
        return wal_record_is_entry(rec) && payload == rd->place.payload_lsn ? rec : NULL;
    }
    return NULL;
}

/* Verifies the descriptors that were read, and decodes the entry into rd->e, without its payload.
 */
static int take_record(struct wal_read *rd)
{
    int err = read_result(rd);
    if (err)
        return err;

    const struct wal *w = rd->w;
    if (wal_check_batch(w->salt, w->wal_bytes, rd->batch_lsn, rd->buf->data, rd->bytes) !=
        WAL_CHECK_OK)
        return -EBADMSG;

    const struct wal_record *rec = find_record(rd, (const void *)rd->buf->data);
    if (!rec)
        return -EBADMSG;

    size_t used;
    return entry_decode(w->reactor->arena, wal_record_body(rec), rec->body_bytes, &rd->e, &used);
}

static void descriptors_read(struct io_op *op)
{
    struct wal_read *rd = container_of(op, struct wal_read, op);
    int err = take_record(rd);
    if (err || rd->place.payload_lsn == 0) {
        read_end(rd, err);
        return;
    }

    buf_unref(rd->buf);
    rd->buf = NULL;
    read_begin(rd, rd->place.payload_lsn, entry_payload_bytes(rd->e), payload_read);
}

void wal_read_entry(struct wal *w, struct wal_place place,
                    void (*fn)(void *user, struct entry *e, int err), void *user)
{
    assert(place.desc_lsn < w->durable_lsn);
    /* The entry is in the last batch that begins below its position. */
    uint32_t i = wal_index_below(&w->index, place.desc_lsn);
    if (place.desc_lsn < w->tail.lsn || i == 0) {
        fn(user, NULL, -ESTALE);
        return;
    }

    const struct wal_index_entry *batch = wal_index_at(&w->index, i - 1);
    if (batch->desc_pages == 0) {
        fn(user, NULL, -EBADMSG);
        return;
    }

    struct wal_read *rd = calloc(1, sizeof *rd);
    if (!rd) {
        fn(user, NULL, -ENOMEM);
        return;
    }

    rd->w = w;
    rd->place = place;
    rd->batch_lsn = batch->lsn;
    rd->fn = fn;
    rd->user = user;
    list_push_back(&w->reads, &rd->link);
    read_begin(rd, batch->lsn, batch->desc_pages * BLOCK_SIZE, descriptors_read);
}
