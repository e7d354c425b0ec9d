/* SPDX-License-Identifier: Apache-2.0 */
/* Recovery decides which part of the ring is the log, which part is a torn tail, and which batches
 * were lost to rot (docs/internals/store.md#recovery). Rot is damage to data that was durable.
 *
 * The "walk" takes batches from the checkpoint header's tail on, as long as they are valid and
 * chained. At the first batch that is not, the "scan" searches every page of the rest of the lap
 * for headers of this WAL. The highest durable_seq in those headers proves how far batches were
 * durable. A bad batch above that number was in flight. It is a torn tail, and the log ends before
 * it. A bad batch at or below that number was durable and has rotted. It is wrong to treat a batch
 * as rot only because a later batch is valid, since several were in flight. It is also wrong to
 * treat rot as a torn tail (docs/internals/protocol.md).
 *
 * The current checkpoint header also confirms batches as durable, and no crash can remove those. If
 * the log ends before the last of them and no trace of that batch is left, the file was zeroed or
 * replaced. Later batches may then be gone as well, so the state is lost
 * (docs/internals/store.md#lost-state). If that batch is only damaged, the log ends there as if it
 * were torn, because the checkpoint contains its effects. Entries that the damaged batches had cut
 * then reappear, so the caller checks batches from before the checkpoint against the checkpoint
 * (wal_replay_is_covered()).
 *
 * An unconfirmed batch that refers to slabs (WRITE_REF) is valid only if those slabs are. Recovery
 * reads them and compares them with the batch's checksums. It does not read the slabs of a
 * confirmed batch, because later entries may have overwritten them in place. A later read finds any
 * rot in them.
 *
 * Invariants:
 *  - No record is reported twice, and no record of a batch that is cut off is reported.
 *  - A rotten batch never shortens the log. A lost payload is reported entry by entry. If the
 *    descriptors are lost, the next batch's front describes the batch. If that front is lost too,
 *    the daemon must not start.
 *  - A batch of a lower incarnation at or beyond the START of a higher incarnation was cut off by
 *    an earlier recovery and is ignored. */
#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "base/util/why.h"
#include "replica/store/disk/tolerant_read.h"
#include "replica/store/wal/wal_internal.h"

/* A run of zeroes of this many maximal batches is not the result of a crash. A ring that has been
 * written once has a header at least every maximal batch, and a crash can erase the old headers
 * only under the WAL_IN_FLIGHT_MAX batches that it tears. */
#define BLANK_RUN_BATCHES (2 * WAL_IN_FLIGHT_MAX)

/* A header of this WAL in this lap, found beyond the position where the walk first stopped. */
struct found_header {
    uint64_t lsn, seq, prev_lsn, durable_seq, incarnation, start_lsn;
    uint32_t prev_crc;
    bool is_cut_off; /* An earlier recovery has removed the batch from the log. */
};

struct lost_run {
    uint64_t group, first, last; /* `first` is 0 if there is no run. */
    struct ballot e;
};

struct wal_recovery {
    struct wal *w;
    struct wal_replay replay;
    uint64_t limit_lsn; /* one lap from the tail; in a salvage, from the redo position */
    uint64_t checkpoint_redo_lsn;

    /* The walk. */
    /* The expected position, sequence number and chain values of the next batch. */
    struct wal_position next;
    uint64_t incarnation, start_lsn; /* Those of the previous batch, if `linked`. */
    bool linked;
    /* The previous batch is unreadable, so the front of the batch at `next` must describe it. */
    bool gap;
    struct lost_run lost;

    /* The check of the slabs of the batch at `next`, if that batch is unconfirmed. */
    struct {
        const struct wal_batch *batch; /* in the window */
        struct wal_cursor cursor;
        const struct wal_record *record;
        uint32_t slab, n; /* The range of the record's slabs that is being read. */
        bool done, good, is_retry;
        struct buf *buf;
    } refs;
    struct {
        uint64_t seq, incarnation, start_lsn;
        uint32_t crc;      /* of batch seq */
    } confirmed;           /* The last batch that the checkpoint header confirms as durable. */
    bool covered;          /* The checkpoint header confirms the batch that is being reported. */
    uint64_t reported_lsn; /* The LSN of that batch. */
    uint32_t flush_next;
    /* Some batch refers to slabs. They must be flushed, because the data that was read from them
     * may not be durable yet. */
    bool has_refs;

    /* The scan. */
    bool scanned;
    uint64_t scan_lsn;
    struct found_header *found_header;
    uint32_t n_found, cap_found;
    uint64_t proven_seq; /* The highest durable_seq among the headers that are not cut off. */
    uint64_t max_incarnation;
    /* The header of the last batch that the checkpoint header confirms is present, though perhaps
     * damaged. */
    bool saw_confirmed;
    /* A page after the ring's first page looks like a header for its position, regardless of its
     * salt. */
    bool saw_header;
    uint64_t blank_bytes; /* length of the run of zeroes that ends at scan_lsn */
    uint64_t blank_lsn;   /* start of the first run of BLANK_RUN_BATCHES; UINT64_MAX: none */

    /* The window, which holds the bytes that were read last. */
    struct buf *window;
    uint64_t window_lsn;
    uint32_t window_bytes;
    void (*resume)(struct wal_recovery *r);
    struct tolerant_read tolerant_read;
    struct io_op op;
    struct iovec iov;
    struct why why;
};

static void recover_walk(struct wal_recovery *r);
static void scan(struct wal_recovery *r);

void wal_recovery_free(struct wal_recovery *r)
{
    buf_unref(r->window);
    buf_unref(r->refs.buf);
    free(r->found_header);
    free(r);
}

static bool recover_salvages(const struct wal_recovery *r)
{
    return r->replay.on_unknown_batches;
}

/* Ends recovery, with success or with an error. */
static void finish(struct wal_recovery *r, int err)
{
    struct wal *w = r->w;
    struct wal_replay replay = r->replay;
    struct why why = r->why;
    w->recovery = NULL;
    w->state = err || recover_salvages(r) ? WAL_DEAD : WAL_RUNNING;

    /* A salvage never fails. It reports that the rest of the log is unknown. */
    if (err && recover_salvages(r)) {
        replay.on_unknown_batches(replay.user);
        err = 0;
    }

    wal_recovery_free(r);
    replay.on_done(replay.user, err, err ? why.text : NULL);
}

static void recover_refuse(struct wal_recovery *r, int err, const char *fmt, ...) PRINTF_LIKE(3, 4);
static void recover_refuse(struct wal_recovery *r, int err, const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(r->why.text, sizeof r->why.text, fmt, ap);
    va_end(ap);
    finish(r, err);
}

/* Refuses to start, because a batch proves that a later checkpoint existed than the checkpoint
 * header that was found. The space that the later checkpoint freed has been reused, so starting
 * from the older checkpoint header would drop entries or read reused slabs. */
static void recover_refuse_stale_checkpoint(struct wal_recovery *r, uint64_t lsn)
{
    MARK("recovery: refused, stale checkpoint header");
    recover_refuse(
        r, -EBADMSG,
        "the batch at LSN %" PRIu64
        " belongs to a checkpoint that meta does not have: the newest checkpoint root is "
        "damaged, or meta is an older copy",
        lsn);
}

/* ---- the window ---- */

/* An unreadable page holds filler, so it is handled like a page with a wrong checksum. */
static void window_read(struct tolerant_read *s)
{
    struct wal_recovery *r = container_of(s, struct wal_recovery, tolerant_read);
    if (s->err) {
        recover_refuse(r, s->err, "reading the WAL at byte %" PRIu64 " failed: %s",
                       r->window_lsn % r->w->wal_bytes, strerror(-s->err));
        return;
    }
    r->window_bytes = (uint32_t)s->len;
    r->resume(r);
}

/* Loads the window from lsn on and then calls resume(r). Near the limit, the window extends into
 * the tail's pages, so that a batch that wrongly reaches them is read in full (see
 * recover_reaches_beyond()). Only batches that begin before the limit are examined. */
static void recover_load_window(struct wal_recovery *r, uint64_t lsn,
                                void (*resume)(struct wal_recovery *r))
{
    struct wal *w = r->w;
    uint64_t most = w->wal_bytes < WAL_BATCH_MAX_BYTES ? w->wal_bytes : WAL_BATCH_MAX_BYTES;
    if (!r->window)
        r->window = buf_alloc_must(w->reactor->arena, most);

    uint64_t rest = w->wal_bytes - lsn % w->wal_bytes;
    r->window_lsn = lsn;
    r->window_bytes = 0;
    r->resume = resume;
    tolerant_read_start(&r->tolerant_read, w->dev, lsn % w->wal_bytes, r->window->data,
                        rest < most ? rest : most, window_read);
}

/* Returns the window's bytes at lsn, with their count in *ret_len, or NULL if lsn is outside the
 * window. */
static const uint8_t *recover_window_at(const struct wal_recovery *r, uint64_t lsn, size_t *ret_len)
{
    if (lsn < r->window_lsn || lsn >= r->window_lsn + r->window_bytes) {
        *ret_len = 0;
        return NULL;
    }
    *ret_len = r->window_lsn + r->window_bytes - lsn;
    return r->window->data + (lsn - r->window_lsn);
}

/* Runs wal_check_batch() on the window at lsn. WAL_CHECK_MORE means that the window must be loaded
 * from lsn. */
static enum wal_check recover_check_window(const struct wal_recovery *r, uint64_t lsn,
                                           const struct wal_batch **ret, size_t *ret_len)
{
    const uint8_t *p = recover_window_at(r, lsn, ret_len);
    if (!p)
        return WAL_CHECK_MORE;
    enum wal_check c = wal_check_batch(r->w->salt, r->w->wal_bytes, lsn, p, *ret_len);
    *ret = (const void *)p;
    /* It is longer than any valid batch. */
    if (c == WAL_CHECK_MORE && r->window_lsn == lsn)
        return WAL_CHECK_BAD;
    return c;
}

/* ---- reporting records ---- */

/* Returns true if the checkpoint header confirms the batch as durable. The incarnation matters,
 * because a later incarnation may have reused the sequence number. */
static bool recover_checkpoint_confirms(const struct wal_recovery *r, uint64_t seq,
                                        uint64_t incarnation)
{
    return seq <= r->confirmed.seq && incarnation <= r->confirmed.incarnation;
}

bool wal_replay_is_covered(const struct wal *w)
{
    return w->recovery->covered;
}

uint64_t wal_replay_lsn(const struct wal *w)
{
    return w->recovery->reported_lsn;
}

/* Reports the collected run of lost entries, if there is one. */
static void report_lost(struct wal_recovery *r)
{
    struct lost_run *l = &r->lost;
    if (l->first == 0)
        return;
    r->w->stats.lost_slots += l->last - l->first + 1;
    r->replay.on_lost(r->replay.user, l->group, 0, l->first, l->last, &l->e);
    l->first = 0;
}

/* Notes an entry whose value is rotten but whose descriptor is intact. Consecutive entries of one
 * group and ballot are reported together. */
static void note_lost(struct wal_recovery *r, const struct entry_format *e)
{
    struct lost_run *l = &r->lost;
    struct ballot b = {.counter = e->e_round};
    memcpy(b.proposer.b, e->e_proposer, sizeof b.proposer.b);
    MARK("recovery: an entry's value is rotten");

    bool is_next_slot = l->first && l->group == e->group && l->last + 1 == e->slot;
    if (is_next_slot && ballot_equal(&l->e, &b)) {
        l->last = e->slot;
        return;
    }

    report_lost(r);
    *l = (struct lost_run){.group = e->group, .first = e->slot, .last = e->slot, .e = b};
}

/* Reports an entry. `payload` is its pages, or NULL. Returns false if recovery has failed. */
static bool report_entry(struct wal_recovery *r, const struct wal_record *rec,
                         struct wal_place place, const uint8_t *payload)
{
    uint32_t n_slabs, pages = wal_record_pages(rec);
    struct arena *a = r->w->reactor->arena;
    struct entry *e;
    size_t used;
    /* The allocation must succeed, because all entries must be in memory before a checkpoint can
     * free any of them. */
    int err = entry_decode_must(a, wal_record_body(rec), rec->body_bytes, &e, &used);
    if (err) {
        recover_refuse(r, -EBADMSG, "the WAL entry at LSN %" PRIu64 " is malformed",
                       place.desc_lsn);
        return false;
    }

    if (payload) {
        /* Copy the payload, because the window is reused and a small entry must not pin a large
         * buffer. */
        e->payload = buf_alloc_must(a, (size_t)pages * BLOCK_SIZE);
        memcpy(e->payload->data, payload, (size_t)pages * BLOCK_SIZE);
    }

    r->replay.on_entry(r->replay.user, e, place, wal_record_slabs(rec, &n_slabs),
                       (rec->flags & (WAL_REFILL | WAL_ECHO)) != 0);
    entry_unref(e);
    return true;
}

/* Reports a record that is not an entry. */
static void report_record(struct wal_recovery *r, const struct wal_record *rec)
{
    const struct wal_replay *to = &r->replay;
    const struct wal_slot *s = (const void *)wal_record_body(rec);

    switch (rec->type) {
    /* These records have the acceptor's state. */
    case WAL_PROMISE:
        to->on_promise(to->user, (const void *)wal_record_body(rec));
        break;
    case WAL_CUT:
        to->on_cut(to->user, s->group, s->slot);
        break;
    case WAL_COMMIT:
        to->on_commit(to->user, s->group, s->slot);
        break;

    /* These records have the condition of a member. */
    case WAL_NEEDS_RESYNC:
        to->on_needs_resync(to->user, (const void *)wal_record_body(rec));
        break;
    case WAL_QUARANTINE:
        to->on_quarantine(to->user, (const void *)wal_record_body(rec));
        break;

    /* These records remove a group from this disk, or add one. */
    case WAL_DROP:
        to->on_drop(to->user, s->group);
        break;
    case WAL_GROUP:
        to->on_group(to->user, (const void *)wal_record_body(rec));
        break;

    default:
        assert(!"wal_check_batch lets no other type through");
    }
}

static bool payload_is_good(const struct wal_record *rec, const uint8_t *payload)
{
    const uint32_t *crc = (const void *)(wal_record_body(rec) + sizeof(struct entry_format));
    uint32_t n = wal_record_pages(rec);
    for (uint32_t i = 0; i < n; i++)
        if (crc32c(payload + (size_t)i * BLOCK_SIZE, BLOCK_SIZE) != crc[i])
            return false;
    return true;
}

static const uint8_t *payload_at(const struct wal_batch *b, const struct wal_cursor *c)
{
    return (const uint8_t *)b + (size_t)c->payload_page * BLOCK_SIZE;
}

static bool recover_payloads_are_good(const struct wal_batch *b)
{
    struct wal_cursor c;
    const struct wal_record *rec;
    wal_cursor_init(&c, b);
    while ((rec = wal_cursor_next(&c)))
        if (!payload_is_good(rec, payload_at(b, &c)))
            return false;
    return true;
}

/* ---- the slabs that a batch refers to ---- */

/* A reference that was copied forward needs no check, because its slabs were durable before. */
static bool needs_slab_check(const struct wal_record *rec)
{
    return rec->type == WAL_WRITE_REF && !(rec->flags & WAL_REFILL);
}

static bool recover_needs_slab_check(const struct wal_batch *b)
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

static void recover_check_slabs(struct wal_recovery *r, const struct wal_batch *b)
{
    r->refs.batch = b;
    r->refs.done = r->refs.is_retry = false;
    r->refs.buf = buf_alloc_must(r->w->reactor->arena, REF_SLABS_MAX * SLAB_BYTES);
    wal_cursor_init(&r->refs.cursor, b);
    r->refs.record = wal_cursor_next(&r->refs.cursor);
    r->refs.slab = 0;
    refs_next(r);
}

/* ---- a batch with rotten descriptors, reported from its successor's front ---- */

/* Reports what a summary knows of the damaged batch. Its entries are lost, but its cut, promise and
 * commit are not. */
static void report_summary(struct wal_recovery *r, const struct wal_summary *s)
{
    const struct wal_replay *to = &r->replay;
    struct ballot e = {.counter = s->e_round};
    memcpy(e.proposer.b, s->e_proposer, sizeof e.proposer.b);

    if (s->first) {
        MARK("recovery: slots lost with their descriptors");
        r->w->stats.lost_slots += s->last - s->first + 1;
        to->on_lost(to->user, s->group, s->cut, s->first, s->last, &e);
    } else if (s->cut) {
        to->on_cut(to->user, s->group, s->cut);
    }

    /* The summary of refills has no promise and no commit. */
    if (s->flags & WAL_SUMMARY_REFILL)
        return;

    if (s->promised_round) {
        struct wal_promise p = {
            .group = s->group, .round = s->promised_round, .max_lease_ns = s->max_lease_ns};
        memcpy(p.proposer, s->promised_proposer, sizeof p.proposer);
        to->on_promise(to->user, &p);
    }
    if (s->commit)
        to->on_commit(to->user, s->group, s->commit);
}

/* Reports the echoes at the start of b: the group creations if `groups` is set, and all other
 * echoes if not. */
static bool report_echoes(struct wal_recovery *r, const struct wal_batch *b, bool groups)
{
    struct wal_cursor c;
    const struct wal_record *rec;
    wal_cursor_init(&c, b);
    while ((rec = wal_cursor_next(&c)) && (rec->flags & WAL_ECHO)) {
        if ((rec->type == WAL_GROUP) != groups)
            continue;
        if (rec->type != WAL_ENTRY) {
            report_record(r, rec);
            continue;
        }

        /* The echo of a MEMBER entry restores its value, which is then read from this batch. */
        uint64_t at = (uint64_t)(wal_record_body(rec) - (const uint8_t *)b);
        if (!report_entry(r, rec, (struct wal_place){.desc_lsn = b->lsn + at}, NULL))
            return false;
    }
    return true;
}

/* Reports the unreadable batch before b. If the log ends here, the START batch takes over b's
 * front. It then has the same bytes at the same LSN, so the places of echoed entries stay valid. */
static bool recover_report_gap(struct wal_recovery *r, const struct wal_batch *b)
{
    struct wal *w = r->w;
    r->gap = false;
    /* The unreadable batch has the incarnation of its predecessor. Otherwise it would be a START,
     * which has no records. */
    r->covered = recover_checkpoint_confirms(r, r->next.seq - 1, r->incarnation);
    r->reported_lsn = r->next.prev_lsn;

    if (b->flags & WAL_AFTER_PAD) { /* The rotten batch was a PAD, so nothing is lost. */
        MARK("recovery: a PAD was rotten");
        wal_front_clear(w->front);
        return true;
    }

    wal_front_read(w->front, b);

    /* A group must exist before its summaries are reported, and a slot before its echo refills it.
     */
    if (!report_echoes(r, b, true))
        return false;
    for (uint32_t i = 0; i < w->front->n_summaries; i++)
        report_summary(r, &w->front->summary[i]);
    return report_echoes(r, b, false);
}

/* ---- a readable batch ---- */

/* Reports the records of a batch. With `rotten`, each payload is verified, and an entry with a
 * damaged payload is reported as lost. Returns false if recovery has failed. */
static bool replay_records(struct wal_recovery *r, const struct wal_batch *b, bool rotten)
{
    struct wal *w = r->w;
    struct wal_cursor c;
    const struct wal_record *rec;
    r->covered = recover_checkpoint_confirms(r, b->seq, b->incarnation);
    r->reported_lsn = b->lsn;

    wal_front_clear(w->open_front);
    wal_cursor_init(&c, b);
    while ((rec = wal_cursor_next(&c))) {
        /* An echo belongs to the previous batch, which has been reported. */
        if (rec->flags & WAL_ECHO)
            continue;
        if (!wal_front_note(w->open_front, rec)) {
            recover_refuse(r, -EBADMSG, "the WAL batch at LSN %" PRIu64 " is malformed", b->lsn);
            return false;
        }

        uint32_t pages = wal_record_pages(rec);
        r->has_refs |= rec->type == WAL_WRITE_REF;
        if (rotten && !payload_is_good(rec, payload_at(b, &c))) {
            note_lost(r, (const void *)wal_record_body(rec));
            continue;
        }
        report_lost(r);

        if (!wal_record_is_entry(rec)) {
            report_record(r, rec);
            continue;
        }

        struct wal_place place = {
            .desc_lsn = b->lsn + (uint64_t)(wal_record_body(rec) - (const uint8_t *)b)};
        if (pages)
            place.payload_lsn = b->lsn + (uint64_t)c.payload_page * BLOCK_SIZE;
        if (!report_entry(r, rec, place, pages ? payload_at(b, &c) : NULL))
            return false;
    }
    report_lost(r);

    /* The START batch needs the front that describes the last batch of the log. */
    struct wal_front *f = w->front;
    w->front = w->open_front;
    w->open_front = f;
    return true;
}

/* Replays b, which is at r->next, is chained and has its payload in the window. */
static bool recover_replay_batch(struct wal_recovery *r, const struct wal_batch *b, bool rotten)
{
    struct wal *w = r->w;

    /* The batch has the redo position of the checkpoint header that was current when it was
     * written. */
    if (b->redo_lsn > r->checkpoint_redo_lsn && !recover_salvages(r)) {
        recover_refuse_stale_checkpoint(r, b->lsn);
        return false;
    }

    if (r->gap && !recover_report_gap(r, b))
        return false;
    if (!replay_records(r, b, rotten && !recover_salvages(r)))
        return false;

    w->stats.rotten_batches += rotten;
    if (!(b->flags & WAL_START))
        w->stats.recovered_seq = max_u64(w->stats.recovered_seq, b->seq);

    wal_index_push(&w->index, &r->next, b->desc_pages);
    r->refs.done = false;
    r->next = (struct wal_position){.lsn = b->lsn + wal_batch_bytes(b),
                                    .seq = b->seq + 1,
                                    .prev_lsn = b->lsn,
                                    .prev_crc = b->crc};
    r->linked = true;
    r->incarnation = b->incarnation;
    r->start_lsn = b->start_lsn;
    if (b->incarnation > r->max_incarnation)
        r->max_incarnation = b->incarnation;
    return true;
}

/* ---- the walk ---- */

/* Returns true if b is the successor of the previous batch, and no leftover from an earlier lap or
 * incarnation. */
static bool is_chained(const struct wal_recovery *r, const struct wal_batch *b)
{
    if (b->seq != r->next.seq || b->prev_lsn != r->next.prev_lsn || b->prev_crc != r->next.prev_crc)
        return false;
    if (b->lsn + wal_batch_bytes(b) > r->limit_lsn)
        return false;

    /* The previous batch is unknown at the tail and after an unreadable batch. */
    if (!r->linked)
        return true;
    return b->flags & WAL_START ? b->incarnation > r->incarnation
                                : b->incarnation == r->incarnation && b->start_lsn == r->start_lsn;
}

static void on_flushed(struct io_op *op);

/* The log ends at r->next. The batches that were read may not be durable yet, so flush them and
 * then write the START batch. */
static void walk_end(struct wal_recovery *r)
{
    struct wal *w = r->w;
    for (uint32_t i = 0; i < r->n_found; i++)
        if (!r->found_header[i].is_cut_off && r->found_header[i].lsn > r->next.lsn)
            w->stats.torn_batches++;

    if (recover_salvages(r)) {
        finish(r, 0);
        return;
    }

    w->head = r->next;
    /* Rot in the newest batches, which no header confirms, has reached below the checkpoint's
     * position. */
    if (w->redo_lsn > w->head.lsn)
        w->redo_lsn = w->head.lsn;
    MARK_IF(w->head.lsn / w->wal_bytes != w->tail.lsn / w->wal_bytes, "recovery: the log wraps");
    w->incarnation = r->max_incarnation + 1;

    /* The START batch must fit before the tail, with the page that closing may add. */
    uint32_t pages =
        (uint32_t)((sizeof(struct wal_batch) + wal_front_bytes(w->front) + BLOCK_SIZE - 1) /
                   BLOCK_SIZE);
    if (w->head.lsn + (pages + 1) * (uint64_t)BLOCK_SIZE > r->limit_lsn) {
        MARK("recovery: refused, WAL full to its last page");
        recover_refuse(r, -ENOSPC, "the WAL is completely full: no batch fits at LSN %" PRIu64,
                       w->head.lsn);
        return;
    }

    r->op.fn = on_flushed;
    dev_flush(w->dev, &r->op);
}

/* Flushes the next device with slabs, if the log refers to any. After the last flush, it writes the
 * START batch. */
static void on_flushed(struct io_op *op)
{
    struct wal_recovery *r = container_of(op, struct wal_recovery, op);
    if (op->result < 0) {
        recover_refuse(r, (int)op->result, "cannot flush the WAL and the extents: %s",
                       strerror((int)-op->result));
        return;
    }
    struct dev *slabs = r->has_refs ? r->replay.slab_dev(r->replay.user, r->flush_next++) : NULL;
    if (slabs)
        dev_flush(slabs, &r->op);
    else
        wal_start(r->w);
}

/* The last step of recovery. Only now may the replica answer requests. */
void wal_started(struct wal *w)
{
    struct wal_recovery *r = w->recovery;
    if (w->state == WAL_DEAD)
        recover_refuse(r, -EIO, "writing the WAL's START batch at byte %" PRIu64 " failed",
                       w->start_lsn % w->wal_bytes);
    else
        finish(r, 0);
}

/* Returns the first batch beyond r->next that no earlier recovery has cut off, or NULL. */
static const struct found_header *find_follower(const struct wal_recovery *r)
{
    const struct found_header *first = NULL;
    for (uint32_t i = 0; i < r->n_found; i++) {
        const struct found_header *s = &r->found_header[i];
        if (!s->is_cut_off && s->lsn > r->next.lsn && (!first || s->lsn < first->lsn))
            first = s;
    }
    return first;
}

/* The batch at r->next was durable, and its descriptors are unreadable. Continues at its successor,
 * whose front describes it. Returns false if recovery has failed. */
static bool skip_rotten(struct wal_recovery *r)
{
    const struct found_header *next = NULL;

    /* No front describes the batch if its predecessor was unreadable too (`gap`). */
    for (uint32_t i = 0; i < r->n_found && !r->gap; i++) {
        const struct found_header *s = &r->found_header[i];
        if (!s->is_cut_off && s->prev_lsn == r->next.lsn && s->seq == r->next.seq + 1)
            next = s;
    }

    /* A salvage continues at any later batch. The batches in between matter only from the redo
     * position on. */
    if (!next && recover_salvages(r)) {
        next = find_follower(r);
        if (next && next->prev_lsn > r->checkpoint_redo_lsn)
            r->replay.on_unknown_batches(r->replay.user);
    }

    if (!next) {
        MARK("recovery: refused, damage beyond what neighbours tell");
        /* It is better for this replica not to serve than to forget its promises. */
        recover_refuse(
            r, -EBADMSG,
            "WAL batch %" PRIu64 " at byte %" PRIu64
            " was durable but is damaged, and the adjacent batches do not show which entries it "
            "held",
            r->next.seq, r->next.lsn % r->w->wal_bytes);
        return false;
    }

    MARK("recovery: unreadable batch skipped");
    wal_index_push(&r->w->index, &r->next, 0);
    r->w->stats.rotten_batches++;
    r->w->stats.recovered_seq = max_u64(r->w->stats.recovered_seq, r->next.seq);
    r->next = (struct wal_position){
        .lsn = next->lsn, .seq = next->seq, .prev_lsn = next->prev_lsn, .prev_crc = next->prev_crc};
    r->linked = false;
    r->gap = true;
    return true;
}

static void recover_scan(struct wal_recovery *r)
{
    r->scan_lsn = r->next.lsn;
    scan(r);
}

/* The writer never overwrites the tail of the current checkpoint header, so a batch that does
 * reveals a later checkpoint header. */
static bool recover_reaches_beyond(const struct wal_recovery *r, const struct wal_batch *b)
{
    return b->lsn + wal_batch_bytes(b) > r->limit_lsn;
}

/* Returns true if the invalid page at r->next is unreadable, or has a part of the right header. */
static bool was_header(const struct wal_recovery *r, const struct wal_batch *b)
{
    return tolerant_read_is_filler((const uint8_t *)b) || b->lsn == r->next.lsn ||
           (b->seq == r->next.seq && b->prev_lsn == r->next.prev_lsn);
}

/* Returns true if the last batch that the checkpoint header confirms begins with a single bad
 * sector. The page at r->next must be in the window. */
static bool last_confirmed_is_unreadable(const struct wal_recovery *r)
{
    size_t len;
    const uint8_t *page = recover_window_at(r, r->next.lsn, &len);
    return r->next.seq == r->confirmed.seq && tolerant_read_is_filler(page) &&
           (len == BLOCK_SIZE || !tolerant_read_is_filler(page + BLOCK_SIZE));
}

/* The log seems to end at r->next. Refuses, and returns true, if no crash can have left it like
 * that. */
static bool refuse_lost_end(struct wal_recovery *r, bool confirmed)
{
    if (confirmed && !r->saw_confirmed && !last_confirmed_is_unreadable(r)) {
        MARK("recovery: refused, batches of the checkpoint are missing");
        recover_refuse(
            r, -EBADMSG,
            "batches %" PRIu64 " to %" PRIu64
            " were durable at the last checkpoint but are missing: the file was zeroed, or "
            "replaced by an older copy or by another replica's file",
            r->next.seq, r->confirmed.seq);
        return true;
    }

    /* No other batch is written before the first START is durable. */
    if (r->next.lsn == 0 && r->saw_header) {
        MARK("recovery: refused, batches without a first one");
        recover_refuse(
            r, -EBADMSG,
            "the file holds batches, but the first one is not valid: the file is damaged, or "
            "belongs to another replica or shard");
        return true;
    }

    /* A crash cannot erase so many pages (see BLANK_RUN_BATCHES). */
    if (r->blank_lsn <= r->next.lsn + r->w->batch_max_bytes) {
        MARK("recovery: refused, the log ends in a run of zeroes");
        recover_refuse(r, -EBADMSG,
                       "the log ends in a run of zeroes at byte %" PRIu64
                       ", where batches had been written: a part of the file was zeroed",
                       r->blank_lsn % r->w->wal_bytes);
        return true;
    }
    return false;
}

/* Ends the log before the batch at r->next, which was being written during a crash. `b` is that
 * batch's first page, and `has_descriptors` says whether its descriptors are valid. */
static void cut_torn_tail(struct wal_recovery *r, const struct wal_batch *b, bool has_descriptors)
{
    MARK("recovery: torn tail cut");
    MARK_IF(r->gap, "recovery: torn tail behind an unreadable batch");
    MARK_IF(has_descriptors, "recovery: torn batch with whole descriptors");
    r->w->stats.torn_batches += has_descriptors || (recover_salvages(r) && was_header(r, b));

    /* An unreadable predecessor needs this batch's front. If that is lost too, skip_rotten()
     * refuses to start. */
    if (r->gap && !has_descriptors)
        skip_rotten(r);
    else if (!r->gap || recover_report_gap(r, b))
        walk_end(r);
}

/* Replays batch after batch until the log ends. It returns whenever it needs a read, the scan or a
 * check of slabs, and is called again for the same batch when that has ended. */
static void recover_walk(struct wal_recovery *r)
{
    for (;;) {
        if (r->next.lsn >= r->limit_lsn) {
            walk_end(r);
            return;
        }

        const struct wal_batch *b;
        size_t len;
        enum wal_check c = recover_check_window(r, r->next.lsn, &b, &len);
        bool has_descriptors = c == WAL_CHECK_OK && is_chained(r, b);
        bool lacks_payload = has_descriptors && !(b->flags & WAL_PAD) && wal_batch_bytes(b) > len;
        if (c == WAL_CHECK_MORE || lacks_payload) {
            recover_load_window(r, r->next.lsn, recover_walk);
            return;
        }
        if (has_descriptors && recover_reaches_beyond(r, b)) {
            recover_refuse_stale_checkpoint(r, b->lsn);
            return;
        }

        /* A batch is confirmed if a later header or the checkpoint header says that it was durable.
         */
        bool good = has_descriptors && (b->flags & WAL_PAD || recover_payloads_are_good(b));
        uint64_t incarnation = has_descriptors ? b->incarnation : r->linked ? r->incarnation : 0;
        bool confirmed = r->next.seq <= r->proven_seq ||
                         recover_checkpoint_confirms(r, r->next.seq, incarnation);
        bool may_have_torn_slabs = good && !(b->flags & WAL_PAD) && !confirmed;
        bool checks_slabs = may_have_torn_slabs && recover_needs_slab_check(b);

        /* Only the scan can find a later header that confirms a doubtful batch. */
        if ((!good || checks_slabs) && !r->scanned) {
            recover_scan(r);
            return;
        }
        if (checks_slabs && !r->refs.done) {
            recover_check_slabs(r, b);
            return;
        }
        good = good && (!checks_slabs || r->refs.good);

        /* A bad batch that is not confirmed is a torn tail. The log also ends at an unreadable last
         * batch that only the checkpoint header confirms, because the checkpoint has its effects.
         */
        bool is_unreadable_end =
            !has_descriptors && r->next.seq > r->proven_seq && !find_follower(r);
        if (!good && (!confirmed || is_unreadable_end)) {
            if (refuse_lost_end(r, recover_checkpoint_confirms(r, r->next.seq, incarnation)))
                return;
            MARK_IF(confirmed, "recovery: the log ends before what the checkpoint header confirms");
            cut_torn_tail(r, b, has_descriptors);
            return;
        }

        /* The batch is intact, or it was durable and has rotted. */
        if (has_descriptors ? !recover_replay_batch(r, b, !good) : !skip_rotten(r))
            return;
    }
}

/* ---- the scan ---- */

static void note_header(struct wal_recovery *r, const struct wal_batch *b)
{
    if (r->n_found == r->cap_found) {
        r->cap_found = r->cap_found ? r->cap_found * 2 : 64;
        r->found_header = must_realloc(r->found_header, r->cap_found * sizeof r->found_header[0]);
    }
    r->found_header[r->n_found++] = (struct found_header){
        .lsn = b->lsn,
        .seq = b->seq,
        .prev_lsn = b->prev_lsn,
        .durable_seq = b->durable_seq,
        .incarnation = b->incarnation,
        .start_lsn = b->start_lsn,
        .prev_crc = b->prev_crc,
    };
}

static int by_incarnation(const void *a, const void *b)
{
    const struct found_header *x = a, *y = b;
    if (x->incarnation != y->incarnation)
        return x->incarnation < y->incarnation ? -1 : 1;
    return x->lsn < y->lsn ? -1 : x->lsn > y->lsn;
}

/* Marks the batches that an earlier recovery cut off: a later incarnation began at or before them.
 * Each incarnation begins after the previous incarnation, so the next higher incarnation that was
 * seen decides. */
static void scan_end(struct wal_recovery *r)
{
    struct found_header *s = r->found_header;
    uint32_t n = r->n_found;
    if (n)
        qsort(s, n, sizeof *s, by_incarnation);

    uint64_t higher = 0, higher_start = UINT64_MAX;
    for (uint32_t i = n; i-- > 0;) {
        if (i + 1 < n && s[i + 1].incarnation != s[i].incarnation &&
            s[i + 1].start_lsn < higher_start) {
            higher = s[i + 1].incarnation;
            higher_start = s[i + 1].start_lsn;
        }

        /* The later incarnation may be known from the scan, the walk or the checkpoint header. */
        bool cut_by_found = higher > s[i].incarnation && higher_start <= s[i].lsn;
        bool cut_by_walked = r->linked && s[i].incarnation < r->incarnation;
        bool cut_by_checkpoint =
            r->confirmed.incarnation > s[i].incarnation && r->confirmed.start_lsn <= s[i].lsn;
        s[i].is_cut_off = cut_by_found || cut_by_walked || cut_by_checkpoint;

        if (!s[i].is_cut_off && s[i].durable_seq > r->proven_seq)
            r->proven_seq = s[i].durable_seq;
        MARK_IF(s[i].is_cut_off, "recovery: batch of a cut incarnation");
        if (s[i].incarnation > r->max_incarnation)
            r->max_incarnation = s[i].incarnation;
    }

    r->scanned = true;
    recover_walk(r);
}

/* Collects the evidence for refuse_lost_end() from the page at scan_lsn. */
static void collect_evidence(struct wal_recovery *r, const uint8_t *page)
{
    const struct wal_batch *b = (const void *)page;

    /* The confirmed batch may be damaged, so its stored CRC and one more sign identify it. */
    bool has_confirmed_position = b->lsn == r->scan_lsn && b->seq == r->confirmed.seq;
    if (b->crc == r->confirmed.crc && (b->magic == WAL_MAGIC || has_confirmed_position))
        r->saw_confirmed = true;

    r->saw_header |=
        r->scan_lsn > 0 && b->magic == WAL_MAGIC && b->lsn % r->w->wal_bytes == r->scan_lsn;

    bool written_before = r->scan_lsn >= r->w->wal_bytes; /* format fills the ring with zeroes */
    bool blank = written_before && page[0] == 0 && memcmp(page, page + 1, BLOCK_SIZE - 1) == 0;
    r->blank_bytes = blank ? r->blank_bytes + BLOCK_SIZE : 0;
    if (r->blank_lsn == UINT64_MAX &&
        r->blank_bytes >= (uint64_t)BLANK_RUN_BATCHES * r->w->batch_max_bytes)
        r->blank_lsn = r->scan_lsn + BLOCK_SIZE - r->blank_bytes;
}

/* Returns true if the page at scan_lsn is a batch of a later lap than the checkpoint header's
 * tail allows. */
static bool is_laps_ahead(const struct wal_recovery *r, const uint8_t *page, size_t len)
{
    const struct wal *w = r->w;
    uint64_t lsn = ((const struct wal_batch *)(const void *)page)->lsn;
    return lsn >= r->limit_lsn && (lsn - r->scan_lsn) % w->wal_bytes == 0 &&
           wal_check_batch(w->salt, w->wal_bytes, lsn, page, len) == WAL_CHECK_OK;
}

/* Examines each page from the walk's position to the end of the lap. It collects the valid headers,
 * and refuses to start if a batch proves that a later checkpoint existed. */
static void scan(struct wal_recovery *r)
{
    while (r->scan_lsn < r->limit_lsn) {
        const struct wal_batch *b;
        size_t len;
        enum wal_check c = recover_check_window(r, r->scan_lsn, &b, &len);
        if (c == WAL_CHECK_MORE) {
            recover_load_window(r, r->scan_lsn, scan);
            return;
        }

        if (c == WAL_CHECK_OK && recover_reaches_beyond(r, b)) {
            recover_refuse_stale_checkpoint(r, b->lsn);
            return;
        }

        if (c == WAL_CHECK_OK && r->scan_lsn > r->next.lsn)
            note_header(r, b);
        const uint8_t *page = recover_window_at(r, r->scan_lsn, &len);
        if (c == WAL_CHECK_BAD && is_laps_ahead(r, page, len)) {
            recover_refuse_stale_checkpoint(r, ((const struct wal_batch *)(const void *)page)->lsn);
            return;
        }

        collect_evidence(r, page);
        /* Advance by one page even after a valid header, because the pages of a PAD or a torn batch
         * may hold older headers. */
        r->scan_lsn += BLOCK_SIZE;
    }
    scan_end(r);
}

void wal_recover(struct wal *w, const struct root *checkpoint, const struct wal_replay *replay)
{
    assert(w->state == WAL_NEW);

    struct wal_recovery *r = must_calloc(1, sizeof *r);
    w->state = WAL_RECOVERING;
    w->recovery = r;
    w->redo_lsn = r->checkpoint_redo_lsn = checkpoint->redo_lsn;
    r->confirmed.seq = checkpoint->durable_seq;
    w->stats.recovered_seq = checkpoint->durable_seq;
    r->confirmed.crc = checkpoint->durable_crc;
    r->blank_lsn = UINT64_MAX;
    r->confirmed.incarnation = checkpoint->incarnation;
    r->confirmed.start_lsn = checkpoint->start_lsn;
    r->max_incarnation = checkpoint->incarnation;

    w->tail = (struct wal_position){.lsn = checkpoint->tail_lsn,
                                    .seq = checkpoint->tail_seq,
                                    .prev_lsn = checkpoint->tail_prev_lsn,
                                    .prev_crc = checkpoint->tail_prev_crc};
    assert(w->tail.lsn % BLOCK_SIZE == 0 && w->tail.seq > 0);

    r->w = w;
    r->replay = *replay;
    r->next = w->tail;

    /* If the newest checkpoint header is damaged, later batches may have overwritten this tail. */
    r->limit_lsn = (recover_salvages(r) ? w->redo_lsn : w->tail.lsn) + w->wal_bytes;
    recover_load_window(r, r->next.lsn, recover_walk);
}
