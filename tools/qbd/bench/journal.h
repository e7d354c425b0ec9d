/* SPDX-License-Identifier: Apache-2.0 */
/* The journal of `qbd bench --verify`: a file that records which contents each byte of a range may
 * have.
 *
 * The range is divided into segments. A segment is a 4 KiB block. In an unaligned journal it is one
 * of four parts of a block, whose borders differ from block to block. Requests cover whole
 * segments. The data of a write follows from the run, the address and the write's sequence number
 * (the stamp), so the journal stores only sequence numbers.
 *
 * The file is mapped shared, so it is complete when the process is killed. Only a failure of the
 * machine that runs the load can lose the newest entries; journal_sync() prevents that.
 *
 * Invariants:
 * - A segment has at most one request in flight.
 * - A write is recorded as pending before it is sent. It stays pending if its reply never arrives.
 * - A segment must hold the last acknowledged write, or a pending write that was issued after it.
 * - In an unaligned journal a read resolves the pending writes: the segment must keep the contents
 *   that were read. */
#ifndef QBD_TOOLS_QBD_BENCH_JOURNAL_H
#define QBD_TOOLS_QBD_BENCH_JOURNAL_H

#include "tools/lib/common/command.h"

#define JOURNAL_PENDING_MAX 3u
#define JOURNAL_SEGMENTS_PER_BLOCK 4u /* in an unaligned journal */
#define JOURNAL_ZEROES UINT64_MAX     /* the sequence number of every WRITE_ZEROES */

struct journal_header {
    char magic[8];
    uint32_t version;
    uint8_t unaligned; /* 1: blocks are divided into segments */
    uint8_t zeroed;    /* 1: bytes that were never written must read as zeroes */
    uint16_t reserved;
    uint64_t run; /* a random ID that distinguishes this run's stamps from those of other runs */
    uint64_t volume_bytes;
    uint64_t offset, size; /* the range in bytes, multiples of BLOCK_SIZE */
    uint64_t connects;     /* connections made; scripts read this field at byte 48 */
    uint64_t created_s;    /* Unix time */
    uint64_t last_seq;     /* the newest sequence number that was issued */
    uint64_t acked;        /* acknowledged writes; scripts read this field at byte 72 */
    char boot_id[40];      /* of the machine that ran the load */
    char uri[3928];
};

struct journal_entry {
    uint64_t acked, pending[JOURNAL_PENDING_MAX]; /* sequence numbers, oldest first; 0: none */
};

struct journal {
    int fd;
    size_t map_bytes;
    struct journal_header *h;
    struct journal_entry *entry;
    /* The machine has not restarted since the journal was created, so no entry is missing. */
    bool same_boot;
};

/* Creates and maps a new journal with the header `h`. Fails if the file exists. Returns 0 or -1. */
MUST_USE int journal_create(struct journal *j, const char *path, const struct journal_header *h,
                            struct why *why);
/* Maps an existing journal. Returns 0, after which the caller closes it, or -1. */
MUST_USE int journal_open(struct journal *j, const char *path, struct why *why);
void journal_close(struct journal *j);

/* Returns the number of segments in `bytes`, which is a multiple of BLOCK_SIZE. */
uint64_t journal_segments(const struct journal_header *h, uint64_t bytes);
/*
 * Returns the volume address, in bytes, at which a segment begins. The segment after the last gives
 * the end of the range.
 */
uint64_t journal_address(const struct journal *j, uint64_t segment);
unsigned journal_pending(const struct journal *j, uint64_t segment);
/* Records a write that is about to be sent, and returns its sequence number. Each of the n segments
 * must have fewer than JOURNAL_PENDING_MAX pending writes. */
uint64_t journal_issue(struct journal *j, uint64_t first, uint64_t n, bool zeroes);
void journal_ack(struct journal *j, uint64_t first, uint64_t n, uint64_t seq);
/* Produces the `len` bytes that write `seq` puts at `address`. */
void journal_fill(const struct journal *j, uint64_t seq, uint64_t address, uint8_t *to,
                  uint64_t len);
/* Returns true if the segment, as read from the volume, contains the data of write `seq`. */
bool journal_holds(const struct journal *j, uint64_t segment, const uint8_t *data, uint64_t seq);
/*
 * Checks a segment that was read from the volume. If it is wrong, returns false and describes the
 * fault in `buf`, unless `cap` is 0.
 */
bool journal_check(struct journal *j, uint64_t segment, const uint8_t *data, char *buf, size_t cap);
/* Makes all entries durable. Returns 0 or -1. */
MUST_USE int journal_sync(struct journal *j, struct why *why);

/* ---- stamps: one in each 4 KiB block ---- */

enum stamp_verdict {
    STAMP_OF_RUN,    /* written by this run for this address */
    STAMP_MISPLACED, /* written by this run for another address */
    STAMP_OTHER_RUN,
    STAMP_ZEROES,
    STAMP_NONE, /* other data, or a damaged or torn stamp */
};

struct stamp_read {
    enum stamp_verdict kind;
    uint64_t seq, address; /* set only if the block has a valid stamp */
};

/* Fills the block of BLOCK_SIZE bytes that belongs at `address`. */
void journal_stamp_fill(uint8_t *block, uint64_t run, uint64_t address, uint64_t seq);
struct stamp_read journal_stamp_decode(const uint8_t *block, uint64_t run, uint64_t address);

#endif
