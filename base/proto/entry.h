/* SPDX-License-Identifier: Apache-2.0 */
/* A log entry in memory. An entry is shared by reference and is immutable once it has a slot.
 *
 * The struct is at the start of its meta buffer, followed by the CRCs (WRITE) or the membership
 * and a change of the table (MEMBER). A WRITE's payload is a slice of another buffer and consists
 * of whole 4 KiB blocks. The front end computes their CRCs, and no later stage replaces them
 * (docs/internals/store.md#whole-blocks-and-checksums). */
#ifndef QBD_BASE_PROTO_ENTRY_H
#define QBD_BASE_PROTO_ENTRY_H

#include "base/proto/table.h"
#include "base/util/buf.h"

enum entry_kind {
    ENTRY_WRITE = 1,   /* writes nblocks blocks starting at `block`; has a payload and CRCs */
    ENTRY_TRIM = 2,    /* the range reads as zeroes; its space may be freed */
    ENTRY_ZERO = 3,    /* the range reads as zeroes; allocated space stays allocated */
    ENTRY_SESSION = 4, /* starts the session of the proposer e.proposer (P4) */
    ENTRY_MEMBER = 5,  /* sets the membership (P9), and may change the table */
    /* In the log of a witness, stands for a stable WRITE, TRIM or ZERO with the same slot and
       ballot (T2). */
    ENTRY_EMPTY = 6,
};

enum entry_flag {
    /* For a WRITE: a replica takes the space from its reserve if necessary (P10). Either every
     * block holds data already, so the write needs space only until the next checkpoint, or the
     * write is within the emergency credits. */
    ENTRY_FROM_RESERVE = 1,
    /* Each WRITE, TRIM and ZERO of a coded group has it, and covers whole stripes. Such a WRITE
     * lies within one chunk. */
    ENTRY_CODED = 2,
};

struct entry {
    struct buf *meta; /* contains this struct; its reference count is also the entry's */
    /* For a WRITE, a 4 KiB-aligned buffer with nblocks * BLOCK_SIZE bytes at payload_off, which is
     * a multiple of 4 KiB. NULL for other kinds. */
    struct buf *payload;
    uint32_t payload_off;
    /* 1..ENTRY_MAX_BLOCKS for WRITE, 1..ENTRY_MAX_RANGE_BLOCKS for TRIM and ZERO, otherwise 0. */
    uint32_t nblocks;
    uint64_t block; /* first block's number in the group's address space */
    uint64_t group;
    uint64_t slot;
    struct ballot e; /* the ballot under which the entry was first proposed */
    uint8_t kind;
    uint8_t flags; /* enum entry_flag; set before the entry gets its slot */
    union {
        uint32_t crc[ENTRY_MAX_BLOCKS]; /* WRITE: CRC32Cs; only nblocks of them are allocated */
        struct {                        /* MEMBER */
            struct membership membership;
            struct table_change table_change;
        };
    } u[];
};

#define MEMBER_ENTRY_TAIL_BYTES (sizeof(struct membership) + sizeof(struct table_change))

/* Returns a new entry with one reference, or NULL if the arena is at its limit. Fields without an
 * argument are zero. On success, the entry takes over the caller's reference to payload. On
 * failure, the caller keeps that reference.
 *
 * SESSION, MEMBER and EMPTY ignore the limit, so they never fail. Recovered entries may fill the
 * arena, and are released only after a session start is chosen. */
MUST_USE struct entry *entry_new(struct arena *a, enum entry_kind kind, uint64_t block,
                                 uint32_t nblocks, struct buf *payload, uint32_t payload_off);

static inline struct entry *entry_ref(struct entry *e)
{
    buf_ref(e->meta);
    return e;
}

/* Drops a reference. The last reference also releases the payload. e may be NULL. */
void entry_unref(struct entry *e);

static inline uint32_t *entry_crcs(struct entry *e)
{
    return e->u[0].crc;
}

static inline const uint8_t *entry_block_data(const struct entry *e, uint32_t i)
{
    return e->payload->data + e->payload_off + (size_t)i * BLOCK_SIZE;
}

static inline uint32_t entry_payload_bytes(const struct entry *e)
{
    return e->kind == ENTRY_WRITE ? e->nblocks * BLOCK_SIZE : 0;
}

/* A slot and a ballot identify a value. */
static inline bool entry_is_at(const struct entry *e, const struct log_pos *at)
{
    return e->slot == at->slot && ballot_equal(&e->e, &at->e);
}

/* Returns true for the entry of a CHAINED, until its payload has arrived. */
static inline bool entry_lacks_payload(const struct entry *e)
{
    return e->kind == ENTRY_WRITE && !e->payload;
}

/* The cost of a write in credits (P10) is the number of blocks that it takes in the worst case: its
 * own blocks, and four pages of the map for each chunk that it touches. They are the chunk's leaf
 * and history, and the region's pages of heads and of histories. */
#define CHARGE_MAP_PAGES 4u
#define CHARGE_MAX_BLOCKS (ENTRY_MAX_BLOCKS + 2 * CHARGE_MAP_PAGES)
static inline uint32_t entry_write_charge(uint64_t block, uint32_t nblocks)
{
    uint64_t chunks = (block + nblocks - 1) / CHUNK_BLOCKS - block / CHUNK_BLOCKS + 1;
    return nblocks + CHARGE_MAP_PAGES * (uint32_t)chunks;
}

/* The most blocks that a TRIM or ZERO takes for good in a clone or a volume with snapshots. These
 * are two pages of the map for each chunk and each region that it touches. */
static inline uint32_t entry_zeroing_charge(uint64_t block, uint32_t nblocks)
{
    uint64_t last = block + nblocks - 1;
    return 2 * (uint32_t)(last / CHUNK_BLOCKS - block / CHUNK_BLOCKS + 1 + last / REGION_BLOCKS -
                          block / REGION_BLOCKS + 1);
}

static inline uint32_t entry_charge(const struct entry *e)
{
    uint32_t temporary_pages = e->flags & ENTRY_CODED ? CHARGE_MAP_PAGES : 0;
    return e->kind == ENTRY_WRITE ? entry_write_charge(e->block, e->nblocks) + temporary_pages : 0;
}

/* Verifies the payload against the CRCs. Returns the index of the first bad block, or -1. */
MUST_USE int entry_verify(const struct entry *e);

/* Returns true if the counts are in range, the identities are non-zero and distinct, and all unused
 * elements are zero. */
MUST_USE bool membership_is_valid(const struct membership *m);

/* The fixed part of an encoded entry, on the wire and in the WAL
 * (docs/internals/formats.md#common-parts). The CRCs or the membership follow it. */
struct entry_format {
    uint64_t group;
    uint64_t slot;
    uint64_t e_round;
    uint8_t e_proposer[16];
    uint64_t block;
    uint32_t nblocks;
    uint8_t kind;
    uint8_t flags;     /* enum entry_flag */
    uint16_t reserved; /* 0 */
};
static_assert(sizeof(struct entry_format) == 56, "entry_format has no padding");

/* Returns the encoded size in bytes: struct entry_format plus the CRCs or the membership. The size
 * is always a multiple of 4. */
size_t entry_encoded_bytes(const struct entry *e);
/* Writes entry_encoded_bytes() bytes to `to`. They do not include the payload. */
void entry_encode(const struct entry *e, uint8_t *to);
/* Decodes an entry and validates its kind, range, lengths, slot and ballot. On success, it returns
 * 0, *ret is a new entry and *ret_used is the number of bytes consumed. The entry has no payload
 * yet: the caller sets its payload field and thereby gives it a reference. Returns -EBADMSG for
 * malformed input, and -ENOMEM if the arena is at its limit. */
MUST_USE int entry_decode(struct arena *a, const uint8_t *from, size_t len, struct entry **ret,
                          size_t *ret_used);
/* Like entry_decode(), but ignores the arena's limit, as buf_alloc_must() does. */
MUST_USE int entry_decode_must(struct arena *a, const uint8_t *from, size_t len, struct entry **ret,
                               size_t *ret_used);

#endif
