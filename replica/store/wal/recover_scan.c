/* SPDX-License-Identifier: Apache-2.0 */
/* The scan searches the rest of the lap for headers, which prove how far batches were durable.
 * recover.c has the rules. */
#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/store/wal/recover_internal.h"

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

void recover_scan(struct wal_recovery *r)
{
    r->scan_lsn = r->next.lsn;
    scan(r);
}
