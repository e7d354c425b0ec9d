/* SPDX-License-Identifier: Apache-2.0 */
/* Compares the slabs that an unconfirmed batch refers to with the checksums in that batch.
 * recover.c has the rules. */
#include <errno.h>
#include <inttypes.h>

#include "base/util/mark.h"
#include "replica/store/wal/recover_internal.h"

/* A reference that was copied forward needs no check, because its slabs were durable before. */
static bool needs_slab_check(const struct wal_record *rec)
{
    return rec->type == WAL_WRITE_REF && !(rec->flags & WAL_REFILL);
}

bool recover_needs_slab_check(const struct wal_batch *b)
{
    struct wal_cursor c;
    const struct wal_record *rec;
    wal_cursor_init(&c, b);
    while ((rec = wal_cursor_next(&c)))
        if (needs_slab_check(rec))
            return true;
    return false;
}

static void refs_next(struct wal_recovery *r);

static void refs_end(struct wal_recovery *r, bool good)
{
    MARK_IF(!good, "recovery: torn slab of a whole batch");
    r->refs.done = true;
    r->refs.good = good;
    buf_unref(r->refs.buf);
    r->refs.buf = NULL;
    recover_walk(r);
}

/* Compares a run of slabs with the checksums in their record. One mismatch makes the batch torn. */
static void refs_read(struct tolerant_read *read)
{
    struct wal_recovery *r = container_of(read, struct wal_recovery, tolerant_read);
    const struct wal_record *rec = r->refs.record;
    const struct entry_format *e = (const void *)wal_record_body(rec);
    const uint32_t *crc = (const void *)(e + 1);
    if (read->err && !r->refs.is_retry) {
        r->refs.is_retry = true; /* Retry once, because a transient error would cost a restart. */
        refs_next(r);
        return;
    }

    /* A page that was being written during a power failure may be unreadable. It counts as torn,
     * like a page with a wrong checksum. If the whole read fails, the entry counts as accepted and
     * its value as lost. */
    bool unreadable = read->err != 0;
    MARK_IF(unreadable, "recovery: a slab can't be read");
    uint32_t first = r->refs.slab * SLAB_BLOCKS;
    for (uint32_t i = 0; !unreadable && i < r->refs.n * SLAB_BLOCKS && first + i < e->nblocks; i++)
        if (crc32c(r->refs.buf->data + (size_t)i * BLOCK_SIZE, BLOCK_SIZE) != crc[first + i]) {
            refs_end(r, false);
            return;
        }

    r->refs.slab += r->refs.n;
    r->refs.is_retry = false;
    refs_next(r);
}

/* Reads the next run of adjacent slabs. */
static void refs_next(struct wal_recovery *r)
{
    uint32_t n = 0;
    const uint32_t *slab;

    /* Skip the records that have no slab left to check. */
    while (r->refs.record) {
        slab = wal_record_slabs(r->refs.record, &n);
        if (r->refs.slab < n && needs_slab_check(r->refs.record))
            break;
        r->refs.record = wal_cursor_next(&r->refs.cursor);
        r->refs.slab = 0;
    }
    if (!r->refs.record) {
        refs_end(r, true);
        return;
    }

    struct dev *dev, *next;
    uint64_t off, at;
    uint32_t i = r->refs.slab, k = 1;
    if (!r->replay.slab_place || !r->replay.slab_place(r->replay.user, slab[i], &dev, &off)) {
        recover_refuse(r, -EBADMSG,
                       "the WAL batch at LSN %" PRIu64 " refers to slab %" PRIu32
                       ", which does not exist",
                       r->refs.batch->lsn, slab[i]);
        return;
    }

    /* One read covers the slabs that follow each other on the same device. */
    while (i + k < n && slab[i + k] == slab[i] + k &&
           r->replay.slab_place(r->replay.user, slab[i + k], &next, &at) && next == dev)
        k++;

    r->refs.n = k;
    r->has_refs = true;
    tolerant_read_start(&r->tolerant_read, dev, off, r->refs.buf->data, (uint64_t)k * SLAB_BYTES,
                        refs_read);
}

void recover_check_slabs(struct wal_recovery *r, const struct wal_batch *b)
{
    r->refs.batch = b;
    r->refs.done = r->refs.is_retry = false;
    r->refs.buf = buf_alloc_must(r->w->reactor->arena, REF_SLABS_MAX * SLAB_BYTES);
    wal_cursor_init(&r->refs.cursor, b);
    r->refs.record = wal_cursor_next(&r->refs.cursor);
    r->refs.slab = 0;
    refs_next(r);
}
