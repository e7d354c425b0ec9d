/* SPDX-License-Identifier: Apache-2.0 */
/* The state of a recovery, and the functions that its files share. recover.c has the rules. */
#ifndef QBD_REPLICA_STORE_WAL_RECOVER_INTERNAL_H
#define QBD_REPLICA_STORE_WAL_RECOVER_INTERNAL_H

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

static inline bool recover_salvages(const struct wal_recovery *r)
{
    return r->replay.on_unknown_batches;
}

/* Returns true if the checkpoint header confirms the batch as durable. The incarnation matters,
 * because a later incarnation may have reused the sequence number. */
static inline bool recover_checkpoint_confirms(const struct wal_recovery *r, uint64_t seq,
                                               uint64_t incarnation)
{
    return seq <= r->confirmed.seq && incarnation <= r->confirmed.incarnation;
}

/* The writer never overwrites the tail of the current checkpoint header, so a batch that does
 * reveals a later checkpoint header. */
static inline bool recover_reaches_beyond(const struct wal_recovery *r, const struct wal_batch *b)
{
    return b->lsn + wal_batch_bytes(b) > r->limit_lsn;
}

/* ---- recover.c ---- */

/* Ends recovery with this error, and frees `r`. */
void recover_refuse(struct wal_recovery *r, int err, const char *fmt, ...) PRINTF_LIKE(3, 4);
/* Refuses to start, because a batch proves that a later checkpoint existed than the checkpoint
 * header that was found. The space that the later checkpoint freed has been reused, so starting
 * from the older checkpoint header would drop entries or read reused slabs. */
void recover_refuse_stale_checkpoint(struct wal_recovery *r, uint64_t lsn);
/* Loads the window from lsn on and then calls resume(r). Near the limit, the window extends into
 * the tail's pages, so that a batch that wrongly reaches them is read in full (see
 * recover_reaches_beyond()). Only batches that begin before the limit are examined. */
void recover_load_window(struct wal_recovery *r, uint64_t lsn,
                         void (*resume)(struct wal_recovery *r));
/* Returns the window's bytes at lsn, with their count in *ret_len, or NULL if lsn is outside the
 * window. */
const uint8_t *recover_window_at(const struct wal_recovery *r, uint64_t lsn, size_t *ret_len);
/* Runs wal_check_batch() on the window at lsn. WAL_CHECK_MORE means that the window must be loaded
 * from lsn. */
enum wal_check recover_check_window(const struct wal_recovery *r, uint64_t lsn,
                                    const struct wal_batch **ret, size_t *ret_len);
/* Replays batch after batch until the log ends. It returns whenever it needs a read, the scan or a
 * check of slabs, and is called again for the same batch when that has ended. */
void recover_walk(struct wal_recovery *r);

/* ---- recover_replay.c ---- */

bool recover_payloads_are_good(const struct wal_batch *b);
/* Reports the unreadable batch before b. If the log ends here, the START batch takes over b's
 * front. It then has the same bytes at the same LSN, so the places of echoed entries stay valid. */
bool recover_report_gap(struct wal_recovery *r, const struct wal_batch *b);
/* Replays b, which is at r->next, is chained and has its payload in the window. */
bool recover_replay_batch(struct wal_recovery *r, const struct wal_batch *b, bool rotten);

/* ---- recover_scan.c ---- */

/* Scans from the walk's position on, and then continues the walk. */
void recover_scan(struct wal_recovery *r);

/* ---- recover_slabs.c ---- */

bool recover_needs_slab_check(const struct wal_batch *b);
/* Sets r->refs.done and r->refs.good for this batch, and then continues the walk. */
void recover_check_slabs(struct wal_recovery *r, const struct wal_batch *b);

#endif
