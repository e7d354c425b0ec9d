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
#include "replica/store/wal/recover_internal.h"

void wal_recovery_free(struct wal_recovery *r)
{
    buf_unref(r->window);
    buf_unref(r->refs.buf);
    free(r->found_header);
    free(r);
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

void recover_refuse(struct wal_recovery *r, int err, const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(r->why.text, sizeof r->why.text, fmt, ap);
    va_end(ap);
    finish(r, err);
}

void recover_refuse_stale_checkpoint(struct wal_recovery *r, uint64_t lsn)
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

void recover_load_window(struct wal_recovery *r, uint64_t lsn,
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

const uint8_t *recover_window_at(const struct wal_recovery *r, uint64_t lsn, size_t *ret_len)
{
    if (lsn < r->window_lsn || lsn >= r->window_lsn + r->window_bytes) {
        *ret_len = 0;
        return NULL;
    }
    *ret_len = r->window_lsn + r->window_bytes - lsn;
    return r->window->data + (lsn - r->window_lsn);
}

enum wal_check recover_check_window(const struct wal_recovery *r, uint64_t lsn,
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

void recover_walk(struct wal_recovery *r)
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
