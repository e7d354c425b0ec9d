/* SPDX-License-Identifier: Apache-2.0 */
/* Declarations that only the WAL's own files may include:
 *  - wal.c appends records, and closes and writes batches.
 *  - recover.c and recover_*.c find the log in the ring at startup, and replay it.
 *  - read.c reads entries again.
 *  - batch.c builds and validates batches. */
#ifndef QBD_REPLICA_STORE_WAL_WAL_INTERNAL_H
#define QBD_REPLICA_STORE_WAL_WAL_INTERNAL_H

#include "base/io/error.h"
#include "base/util/crc32c.h"
#include "replica/store/wal/wal.h"

/* With the page that closing may add, the descriptors still fit into a 128 KiB buffer. */
#define WAL_DESC_MAX_BYTES (124u << 10)
#define WAL_DESC_PAGES_MAX 32u
/* A batch counts as small if its payload is less than this, or less than wal_flush_bytes(). */
#define WAL_BULK_BYTES (256u << 10)
/* A slower flush does not make batches wait for more data, which clients rarely have in flight. */
#define WAL_FLUSH_MAX_BYTES (8u << 20)
/* How long a batch waits for expected writes, in times of a flush. */
#define WAL_EXPECT_FLUSHES 3u
/* In the load of a drive, each request counts as this many bytes in addition to its data. */
#define WAL_REQUEST_LOAD_BYTES (UINT64_C(1) << 20)
/* One write raises the estimate of a flush by at most this fraction. */
#define WAL_FLUSH_RISE_DIVISOR 16u
#define WAL_BATCH_ENTRIES_MAX 1000u
/* One iovec for the descriptors and one for each entry. */
#define WAL_BATCH_IOV_MAX (1u + WAL_BATCH_ENTRIES_MAX)
#define WAL_FRONT_SUMMARIES_MAX (WAL_FRONT_MAX_BYTES / (uint32_t)sizeof(struct wal_summary))
#define WAL_RECORD_MAX_BYTES \
    ((uint32_t)(sizeof(struct wal_record) + sizeof(struct entry_format) + MEMBER_ENTRY_TAIL_BYTES))

static_assert(MEMBER_ENTRY_TAIL_BYTES >= (ENTRY_MAX_BLOCKS + REF_SLABS_MAX) * sizeof(uint32_t),
              "a MEMBER entry has the longest record");
static_assert(WAL_BATCH_IOV_MAX <= IO_IOV_MAX, "a batch is one write");
static_assert(WAL_DESC_MAX_BYTES / BLOCK_SIZE + 1 <= WAL_DESC_PAGES_MAX,
              "descriptors fit with the page that closing may add");
static_assert(WAL_BATCH_MAX_BYTES <= BUF_MAX_BYTES, "recovery reads a batch into one buffer");
static_assert(sizeof(struct wal_batch) + WAL_FRONT_MAX_BYTES + WAL_RECORD_MAX_BYTES + BLOCK_SIZE <=
                  WAL_ENTRY_OVERHEAD,
              "an entry alone in its batch costs no more than callers reckon with");

/* ---- batch.c: the contents of a batch ---- */

/* The effects of one batch, collected while it is built or replayed. They become the front of the
 * next batch. */
struct wal_front {
    uint32_t n_summaries, n_echoes, echo_bytes;
    struct wal_summary summary[WAL_FRONT_SUMMARIES_MAX];
    uint8_t echo[WAL_FRONT_MAX_BYTES];
};

static inline uint32_t wal_align8(uint32_t n)
{
    return (n + 7) & ~7u;
}

static inline uint32_t wal_record_bytes(const struct wal_record *r)
{
    return wal_align8((uint32_t)sizeof *r + r->body_bytes);
}

static inline const uint8_t *wal_record_body(const struct wal_record *r)
{
    return (const uint8_t *)(r + 1);
}

/* Returns the number of payload pages of a record, which is 0 for all but the WAL_ENTRY of a
 * WRITE. */
uint32_t wal_record_pages(const struct wal_record *r);
/* Returns the slab numbers of a WRITE_REF, with their count in *ret_n, or NULL for other
 * records. */
const uint32_t *wal_record_slabs(const struct wal_record *r, uint32_t *ret_n);

/* The body of every record begins with its group. */
static inline uint64_t wal_record_group(const struct wal_record *r)
{
    return ((const struct wal_slot *)(const void *)wal_record_body(r))->group;
}

static inline bool wal_record_is_entry(const struct wal_record *r)
{
    return r->type == WAL_ENTRY || r->type == WAL_WRITE_REF;
}

static inline uint32_t wal_front_bytes(const struct wal_front *f)
{
    return f->n_summaries * (uint32_t)sizeof(struct wal_summary) + f->echo_bytes;
}

static inline void wal_front_clear(struct wal_front *f)
{
    f->n_summaries = f->n_echoes = f->echo_bytes = 0;
}

/* Adds a record's effect to the front. Returns false, and changes nothing, if the batch must be
 * closed first: the record breaks the rule at struct wal_summary, or the front is full. An empty
 * front accepts any record. */
MUST_USE bool wal_front_note(struct wal_front *f, const struct wal_record *r);
void wal_front_write(const struct wal_front *f, uint8_t *to);
/* Reads the front of a valid batch into f. */
void wal_front_read(struct wal_front *f, const struct wal_batch *b);

uint32_t wal_header_crc(const uint8_t salt[16], const struct wal_batch *b);

enum wal_check {
    WAL_CHECK_OK,
    WAL_CHECK_BAD,
    WAL_CHECK_MORE, /* The descriptor pages extend beyond the given bytes. */
};
/* Checks whether the len bytes at p, which were read from lsn, are a batch of this WAL. The bytes
 * come from a disk, so this checks everything that later code relies on: the header, the descriptor
 * pages and the form of each record. It does not check the payload or the chain. */
MUST_USE enum wal_check wal_check_batch(const uint8_t salt[16], uint64_t wal_bytes, uint64_t lsn,
                                        const uint8_t *p, size_t len);

static inline uint64_t wal_batch_bytes(const struct wal_batch *b)
{
    return ((uint64_t)b->desc_pages + b->payload_pages) * BLOCK_SIZE;
}

/* Iterates over the records of a batch that has passed wal_check_batch(). */
struct wal_cursor {
    const struct wal_batch *batch;
    uint32_t at, left;
    /* The first payload page of the last returned record, counted from the start of the batch. */
    uint32_t payload_page;
    uint32_t next_page;
};
void wal_cursor_init(struct wal_cursor *c, const struct wal_batch *b);
const struct wal_record *wal_cursor_next(struct wal_cursor *c);

/* ---- The index: the position of each batch from the tail on ---- */

struct wal_index_entry {
    uint64_t lsn, seq, prev_lsn;
    uint32_t prev_crc;
    uint32_t desc_pages; /* 0 if the batch's descriptors are unreadable. */
};

struct wal_index {
    struct wal_index_entry *entry; /* a ring; cap is a power of two */
    uint32_t cap, first, n;
};

static inline struct wal_index_entry *wal_index_at(const struct wal_index *x, uint32_t i)
{
    return &x->entry[(x->first + i) & (x->cap - 1)];
}

void wal_index_push(struct wal_index *x, const struct wal_position *p, uint32_t desc_pages);
/* Returns the number of batches that begin below lsn. */
uint32_t wal_index_below(const struct wal_index *x, uint64_t lsn);

/* ---- wal.c ---- */

struct wal_placed {
    struct entry *e;       /* a reference, until the batch is durable */
    uint32_t body_at;      /* In bytes from the start of the batch. */
    uint32_t payload_page; /* The index among the payload pages. */
    uint32_t pages;
};

/* A batch from its first record until it is durable. */
struct wal_write {
    struct list link; /* In wal.queue, then in wal.writing; or in wal.spare. */
    struct io_op op;
    struct wal *w;
    struct buf *desc;
    uint32_t desc_bytes, n_records, payload_pages;
    uint32_t flags;
    uint64_t lsn, bytes, seq;
    uint64_t token;
    bool has_token, done;
    uint32_t barriers;
    uint64_t barrier_bytes;
    uint64_t wait_until_ns; /* The limit for wal_expect_write(), or 0 before the first call. */
    uint64_t submitted_ns;
    uint64_t load_bytes; /* The work in the drive at that time. See measure_load(). */
    uint32_t n_entries, n_iov;
    struct wal_placed placed[WAL_BATCH_ENTRIES_MAX];
    struct iovec iov[WAL_BATCH_IOV_MAX];
};

enum wal_state { WAL_NEW, WAL_RECOVERING, WAL_RUNNING, WAL_DEAD };

struct wal_recovery;

struct wal {
    /* A small batch is closed only while fewer batches than this are being written. */
    unsigned small_in_flight;
    unsigned drive_bytes_per_us;
    struct reactor *reactor;
    struct dev *dev;
    struct wal_callbacks cb;
    struct iteration_hook hook;
    struct timer expecting; /* It runs while the open batch waits for an expected write. */
    enum wal_state state;
    uint8_t salt[16];
    uint64_t wal_bytes;
    uint32_t batch_max_bytes;

    /* The position, sequence number and chain values of the next batch to be closed. */
    struct wal_position head;
    struct wal_position tail;
    uint64_t redo_lsn;
    uint64_t durable_lsn, durable_seq;
    uint64_t incarnation, start_lsn;
    uint64_t last_token;

    struct wal_write *open;       /* NULL if no record is waiting. */
    struct wal_front *open_front; /* The effects of the open batch so far. */
    struct wal_front *front;      /* The effects of the last closed batch, for the next batch. */
    struct list queue;            /* closed, not yet submitted, in order */
    struct list writing;          /* submitted, in order; removed in order too */
    struct list spare;
    unsigned in_flight;
    struct list reads; /* struct wal_read */
    struct wal_index index;

    struct wal_recovery *recovery;
    struct wal_stats stats; /* counters only */
};

/* Starts the WAL at w->head by writing the START batch. wal_started() is called when that batch is
 * durable. */
void wal_start(struct wal *w);
/* In recover.c. Called when the START batch is durable or its write has failed. */
void wal_started(struct wal *w);
void wal_recovery_free(struct wal_recovery *r);
/* In read.c. Returns true if a read in flight overlaps this range of the ring. */
bool wal_read_conflicts(const struct wal *w, uint64_t lsn, uint64_t bytes);
void wal_reads_free(struct wal *w);

#endif
