/* SPDX-License-Identifier: Apache-2.0 */
/* The exact layout of a replica's disk. docs/internals/formats.md#disk describes the format, and
 * docs/internals/store.md#2-on-disk gives the rules.
 *
 * A data directory holds the devices `superblock`, `wal`, `meta` and `extents/00000`,
 * `extents/00001` and so on. With several shards, it has the last three once for each shard K, as
 * `wal.K`, `meta.K` and `extents.K/00000`.
 *  - superblock has 64 KiB, with 4 copies of one page at 0, 16, 32 and 48 KiB. It is written by
 *    format and when the store grows.
 *  - wal is a ring of batches. An LSN is a 64-bit byte position that only grows. Its offset in the
 *    file is lsn % wal_bytes.
 *  - meta starts with two root pages, in places 0 and 1. The lowest bit of the checkpoint number
 *    selects the place. Two places follow for each of the meta_pages logical pages. Page p is at
 *    byte (2 + 2 * p + bit) * 4096, where bit is bit p of the root's place map. A current page is
 *    never overwritten.
 *  - extents/N has extent_bytes, divided into slabs of 64 KiB. Slab number s is in extent s /
 *    slabs_per_extent. A slab holds data or leaves.
 *
 * The logical meta pages are the group pages (0 to GROUPS_MAX - 1), then the slab bitmap, and then
 * the region table (see struct root).
 *
 * A region is 64 MiB of a group's address space and has 32 leaves of 2 MiB. Each leaf has two
 * places, and these 64 places are in up to 4 slabs. Leaf l is in leaf_slab[l / 8] at byte ((l % 8)
 * * 2 + bit) * 4096, where bit is bit l of `place`. */
#ifndef QBD_REPLICA_STORE_DISK_FORMAT_H
#define QBD_REPLICA_STORE_DISK_FORMAT_H

#include "base/proto/msg.h"
#include "base/util/version.h"

#define SLAB_BYTES (64u << 10)
#define SLAB_BLOCKS (SLAB_BYTES / BLOCK_SIZE)
#define LEAF_BLOCKS 512u
#define LEAF_SLABS (LEAF_BLOCKS / SLAB_BLOCKS)
#define CHUNK_BLOCKS 256u /* 1 MiB: the unit of changed_at */
#define LEAF_CHUNKS (LEAF_BLOCKS / CHUNK_BLOCKS)
#define REGION_LEAVES 32u
#define REGION_BLOCKS (REGION_LEAVES * LEAF_BLOCKS)
static_assert(GROUP_BLOCKS_MAX == (UINT64_C(1) << 32) * REGION_BLOCKS, "32 bits name each region");
#define REGION_SLABS (REGION_LEAVES * LEAF_SLABS)
#define LEAVES_PER_SLAB 8u
#define SLAB_NONE 0xffffffffu
#define GROUPS_MAX 64u /* For each shard. */
#define SHARDS_MAX 16u

/* For a WRITE of nblocks blocks at `block`, ref_slabs() returns the number of whole slabs that it
 * covers, and ref_head() the number of blocks before the first slab boundary. */
#define REF_SLABS_MAX (ENTRY_MAX_BLOCKS / SLAB_BLOCKS)
static inline uint32_t ref_head(uint64_t block)
{
    return (uint32_t)((SLAB_BLOCKS - block % SLAB_BLOCKS) % SLAB_BLOCKS);
}

static inline uint32_t ref_slabs(uint64_t block, uint32_t nblocks)
{
    return nblocks > ref_head(block) ? (nblocks - ref_head(block)) / SLAB_BLOCKS : 0;
}

#define SUPERBLOCK_MAGIC UINT64_C(0x5245505553444251) /* "QBDSUPER" */
#define SUPERBLOCK_BYTES (64u << 10)
#define SUPERBLOCK_COPIES 4u
#define SUPERBLOCK_STRIDE (16u << 10)

/* The feature masks. A daemon refuses a disk with an unknown bit in incompat. An unknown bit in
 * ro_compat forbids writing, so this version refuses that disk too. Unknown bits in compat are
 * ignored. */

/* The WAL may hold WRITE_REF records. Without this feature none is written. */
#define FEATURE_INCOMPAT_WRITE_REF UINT64_C(1)
/* There is more than one shard. */
#define FEATURE_INCOMPAT_SHARDS UINT64_C(2)
/* Each shard's WAL has its own salt. See superblock_of_shard(). */
#define FEATURE_INCOMPAT_SHARD_SALT UINT64_C(4)
/* The incompatible features that this version knows. */
#define FEATURES_INCOMPAT \
    (FEATURE_INCOMPAT_WRITE_REF | FEATURE_INCOMPAT_SHARDS | FEATURE_INCOMPAT_SHARD_SALT)

struct superblock {
    uint64_t magic;
    uint32_t version;
    uint32_t crc;        /* Computed over the page with crc = 0. */
    uint64_t generation; /* The valid copy with the highest generation is used. */
    struct uuid cluster;
    struct uuid identity;
    char name[NAME_MAX_BYTES];
    uint8_t salt[16]; /* Seeds the WAL header CRCs. It never leaves the machine. */
    uint64_t features_compat, features_ro_compat, features_incompat;
    uint32_t shard_count; /* 1..SHARDS_MAX */
    /* The number of extent files of the first shard. A file beyond this count is incomplete and
     * will be created again. */
    uint32_t n_extents;
    uint64_t wal_bytes;
    uint64_t extent_bytes;
    /* The limit for the extents of all shards together. Each shard grows up to an equal share. 0
     * means until the file system is full. */
    uint64_t capacity_bytes;
    uint32_t meta_pages;
    uint32_t complete;     /* 1 if the format has finished. */
    uint64_t formatted_at; /* Seconds since 1970, for information only. */
    /* n_extents of the second shard, the third and so on. 0 if the shard does not exist. */
    uint32_t more_extents[SHARDS_MAX - 1];
    uint8_t pad[3828];
};
static_assert(sizeof(struct superblock) == BLOCK_SIZE, "superblock is one page");

#define META_MAGIC UINT64_C(0x4154454d44425100) /* Each kind of page adds its meta_kind. */
enum meta_kind { META_ROOT = 1, META_GROUP = 2, META_BITMAP = 3, META_REGIONS = 4, META_LEAF = 5 };

#define META_PAGES_MAX 16384u

/* The root of a checkpoint. The current root is the valid root with the higher checkpoint
 * number. */
struct root {
    uint64_t magic;
    uint32_t version;
    uint32_t crc;
    uint64_t checkpoint;
    /* Positions in the WAL. Batches are kept from the tail on, for peers that catch up. This
     * checkpoint does not contain the effects of the batches from redo on. */
    uint64_t tail_lsn, tail_seq, tail_prev_lsn;
    uint64_t redo_lsn, redo_seq;
    uint32_t tail_prev_crc; /* The header CRC of the batch before the tail, for the chain. */
    uint32_t n_groups;
    uint32_t bitmap_page0, n_bitmap_pages;
    uint32_t regions_page0, n_region_pages;
    /* The CRC over the CRCs of all current logical pages, in order. It detects a page write that
     * never reached its place. */
    uint32_t meta_crc;
    /* The header CRC of batch durable_seq. It identifies that batch even if the batch is
     * damaged. */
    uint32_t durable_crc;
    /* All WAL batches up to durable_seq are durable, and this checkpoint contains their effects.
     * `incarnation` was the newest incarnation, and its START batch is at start_lsn. */
    uint64_t durable_seq, incarnation, start_lsn;
    uint8_t place[META_PAGES_MAX / 8];
    /* The replica and shard that this meta belongs to. The identity is all zero if it was not
     * recorded. */
    struct uuid identity;
    uint32_t shard;
    uint8_t pad[1908];
};
static_assert(sizeof(struct root) == BLOCK_SIZE, "root is one page");

/* The header of leaves and of all meta pages other than the root. */
struct meta_header {
    uint64_t magic; /* META_MAGIC + kind */
    uint32_t version;
    uint32_t crc;        /* Computed over the page with crc = 0. */
    uint64_t checkpoint; /* The checkpoint that wrote the page. */
    uint64_t group;      /* The group of a leaf; 0 for other pages. */
    /* The logical page, or the leaf's number in the group (block / LEAF_BLOCKS). */
    uint64_t number;
    uint64_t reserved[3];
};
static_assert(sizeof(struct meta_header) == 64, "meta_header has no padding");

/* The voters whose committed logs contradict this replica's log (D1 to D3 in
 * docs/internals/protocol.md). The record is all zero if there are none. */
struct divergence_record {
    uint64_t slot;                      /* the logs differ at this slot, and perhaps below it */
    uint8_t peer_outvoted[MEMBERS_MAX]; /* 1: peer[i] has said that it no longer votes */
    uint8_t outvoted;                   /* 1: this replica no longer votes */
    uint64_t n_peers;
    struct uuid peer[MEMBERS_MAX];
};
static_assert(sizeof(struct divergence_record) == 136, "divergence_record has no padding");

#define GROUP_TAIL_RUNS 44u
#define GROUP_SINCE_NONE UINT64_MAX

/* A group as of checkpoint `header.checkpoint`. It holds all state of ST1 that is not in the WAL
 * from the redo position on. */
struct group_page {
    struct meta_header header;
    uint64_t group; /* 0 if the page is not in use. */
    uint64_t size_blocks;
    struct ballot promised;
    uint64_t max_lease_ns;
    /* The checkpoint's position ("base"). All entries up to it are in the extents. */
    struct log_pos applied;
    /* The log position just below the first entry that the WAL holds from its tail on. */
    struct log_pos floor;
    uint64_t reserved;
    struct membership committed;
    struct membership uncommitted; /* n_voters is 0 if there is none. */
    /* 1 if this replica was a voter and the committed membership no longer has it. The directory,
     * not this page, records where the group went. */
    uint64_t retired;
    uint32_t needs_resync;
    /* The slots above `applied` at the checkpoint, with their ballots. If the WAL from its tail on
     * lacks one of them, that slot has lost its value. If there are more runs than fit here, the
     * WAL from the redo position on names the rest. */
    uint32_t n_tail;
    struct run tail[GROUP_TAIL_RUNS];
    struct log_history history; /* ends at `applied` */
    struct divergence_record divergence;
    uint64_t reserved_history[2];
    /* The lowest applied slot from which the current resync began, or GROUP_SINCE_NONE if it has
     * not begun. */
    uint64_t since;
    /* The slot to which the last resync moved the log position, or 0 if no resync ever began. */
    uint64_t resync_start;
    /* The region at which the scrub continues, or 0 if no pass is running. */
    uint32_t scrub_next;
    uint32_t scrub_passes; /* The number of completed passes. */
    /* The end of the last pass in seconds since 1970, or 0. For information only. */
    uint64_t scrub_done_at;
    uint8_t pad[184];
};
static_assert(sizeof(struct group_page) == BLOCK_SIZE, "group_page is one page");

#define BITMAP_BITS ((BLOCK_SIZE - sizeof(struct meta_header)) * 8)
struct bitmap_page {
    struct meta_header header;
    /* In the n-th bitmap page, bit i is set if slab n * BITMAP_BITS + i is in use. */
    uint8_t used[BLOCK_SIZE - sizeof(struct meta_header)];
};
static_assert(sizeof(struct bitmap_page) == BLOCK_SIZE, "bitmap_page is one page");

/* The location of one region's leaves. `mapped` shows which slabs exist without reading leaves, so
 * that an append knows how much space it will need. */
struct region_entry {
    uint64_t group;  /* 0 if the entry is free. */
    uint32_t region; /* block / REGION_BLOCKS */
    /* Bit l is set if leaf l may have stale blocks (docs/internals/resync.md). The leaf need not
     * exist. */
    uint32_t stale;
    uint32_t leaf_slab[REGION_LEAVES / LEAVES_PER_SLAB]; /* SLAB_NONE if not allocated. */
    uint32_t present;                                    /* Bit l is set if leaf l exists. */
    uint32_t place; /* Bit l selects the current one of leaf l's two places. */
    uint8_t mapped[REGION_SLABS / 8];
    /* The header CRC of each current leaf. It detects an older leaf that is still in that place. */
    uint32_t leaf_crc[REGION_LEAVES];
    uint64_t changed_at; /* An upper bound for the highest slot that touched the region. */
};
static_assert(sizeof(struct region_entry) == 304, "region_entry has no padding");
#define REGIONS_PER_PAGE 13u
struct regions_page {
    struct meta_header header;
    struct region_entry entry[REGIONS_PER_PAGE];
    uint8_t pad[80];
};
static_assert(sizeof(struct regions_page) == BLOCK_SIZE, "regions_page is one page");

/* The map of 2 MiB: 32 slabs, 512 blocks. */
struct leaf {
    struct meta_header header;
    /* An upper bound for the slot of the last entry that touched the chunk. It is exact, except in
     * a new leaf, which takes the region's value. */
    uint64_t changed_at[LEAF_CHUNKS];
    /* The `resync_start` for which the chunk's bad bits were set. If the region marks the leaf as
     * stale and this differs from the group's `resync_start`, the whole chunk is stale. */
    uint64_t version[LEAF_CHUNKS];
    uint32_t slab[LEAF_SLABS];     /* SLAB_NONE is a hole, whose blocks are all zero. */
    uint8_t zero[LEAF_BLOCKS / 8]; /* The block reads as zeroes. */
    uint8_t lost[LEAF_BLOCKS / 8]; /* No replica has the block intact. Reads give EIO. */
    uint32_t crc[LEAF_BLOCKS];
    /* The block's contents must be fetched from a peer. It is stale, or this leaf was rebuilt after
     * damage, or the block's slab could not be read. */
    uint8_t bad[LEAF_BLOCKS / 8];
    uint8_t pad[1632];
};
static_assert(sizeof(struct leaf) == BLOCK_SIZE, "leaf is one page");

/* ---- WAL ---- */

#define WAL_MAGIC UINT64_C(0x3148435441424251) /* "QBBATCH1" */
#define WAL_BATCH_MAX_BYTES (2u << 20)
#define WAL_IN_FLIGHT_MAX 4u
enum wal_flags {
    /* The first batch of an incarnation. It invalidates older batches at or beyond its LSN. */
    WAL_START = 1,
    /* Padding, whose payload pages are not written. The next batch is at the start of the ring. */
    WAL_PAD = 2,
    /* The previous batch is a PAD, so this front describes the batch before the PAD again. */
    WAL_AFTER_PAD = 4,
};

/* The header of a batch. The batch's "front" follows it and describes the previous batch:
 * n_summaries of struct wal_summary, and then the echoes, which are repeated records. Next come the
 * batch's own records, each a struct wal_record and its body, padded to 8 bytes. All of this is
 * within the desc_pages descriptor pages. Then follow payload_pages pages of blocks, in the order
 * of the WRITE records.
 *
 * n_records includes the echoes. The header CRC covers all descriptor pages with crc = 0 and is
 * seeded with the salt. A batch ends at the ring's end or at least two pages before it, so that a
 * PAD or START with a full front always fits. */
struct wal_batch {
    uint64_t magic;
    uint32_t version;
    uint32_t crc;
    uint64_t lsn, seq;
    uint64_t prev_lsn;
    uint32_t prev_crc;
    uint32_t flags;
    uint32_t desc_pages, payload_pages;
    uint32_t n_summaries, n_records;
    /* All batches up to this number were durable when this batch was closed. */
    uint64_t durable_seq;
    /* Counts the starts of the daemon. It is higher than in any batch that recovery saw. */
    uint64_t incarnation;
    /* The LSN of this incarnation's START. Batches of lower incarnations at or beyond it are
     * invalid. */
    uint64_t start_lsn;
    uint64_t redo_lsn;
    uint32_t desc_bytes;  /* The used bytes of the descriptor pages. */
    uint32_t front_bytes; /* The size of the summaries and echoes. */
};
static_assert(sizeof(struct wal_batch) == 104, "wal_batch has no padding");

#define WAL_FRONT_MAX_BYTES (2u * BLOCK_SIZE - (uint32_t)sizeof(struct wal_batch))

/* A summary records the effect of the PREVIOUS batch on one group. It identifies the lost entries
 * if that batch is damaged.
 *
 * For each group, a batch holds at most one contiguous range of appends, all of one ballot e, and a
 * CUT only before them. Otherwise the WAL closes the batch and begins another. Refilled entries
 * have their own summaries, with WAL_SUMMARY_REFILL, in which only group, first, last and e are
 * used. Group creations, NEEDS_RESYNC records and MEMBER entries of the previous batch are repeated
 * in full, as echoes. */
enum wal_summary_flags { WAL_SUMMARY_REFILL = 1 };
struct wal_summary {
    uint64_t group;
    uint64_t flags;
    /* The slots from `cut` on were cut before the appends. 0 if there was no cut. */
    uint64_t cut;
    uint64_t first, last; /* The appended slots, or 0. */
    uint64_t e_round;
    uint8_t e_proposer[16];
    /* As of the end of that batch. 0 if there was no PROMISE since the WAL's tail. */
    uint64_t promised_round;
    uint8_t promised_proposer[16];
    uint64_t max_lease_ns;
    /* As of the end of that batch. 0 if there was no COMMIT since the WAL's tail. */
    uint64_t commit;
};
static_assert(sizeof(struct wal_summary) == 104, "wal_summary has no padding");

enum wal_record_type {
    /* An entry of any kind: WRITE, TRIM, ZERO, SESSION or MEMBER. The body is an entry_format and
     * then the CRCs or the membership. The payload is in the payload pages. */
    WAL_ENTRY = 1,
    /* A WRITE whose whole slabs were written to the extents. The body is that of WAL_ENTRY,
     * followed by the number of each slab (u32). The payload pages hold the blocks outside the
     * slabs. */
    WAL_WRITE_REF = 2,
    WAL_PROMISE = 3, /* wal_promise */
    WAL_CUT = 4,     /* wal_slot: the slots from `slot` on are removed. */
    WAL_COMMIT = 5,  /* wal_slot: the slots up to `slot` are committed. */
    /* 6 and 7 are free. */
    WAL_GROUP = 8,        /* wal_group: the group was created here */
    WAL_NEEDS_RESYNC = 9, /* wal_needs_resync */
};

enum wal_record_flags {
    /* For ENTRY and WRITE_REF: the entry was refilled or copied forward, so an earlier record has
     * named its slot. */
    WAL_REFILL = 1,
    /* A repeated record of the previous batch. It is used only if that batch is damaged. */
    WAL_ECHO = 2,
};

struct wal_record {
    uint16_t type;
    uint16_t flags;
    uint32_t body_bytes;
};

struct wal_promise {
    uint64_t group;
    uint64_t round;
    uint8_t proposer[16];
    uint64_t max_lease_ns;
};

struct wal_slot {
    uint64_t group;
    uint64_t slot;
};

/* Replay uses this record only if `slot` is above the applied slot of its checkpoint. An old record
 * therefore never undoes a completed resync. */
struct wal_needs_resync {
    uint64_t group;
    uint64_t slot; /* The applied slot + 1 when the record was written. */
    uint64_t on;   /* 1 if the log does not reach the peers' logs, 0 if it does after all. */
};

struct wal_group {
    uint64_t group;
    uint64_t size_blocks;
    /* If this replica is a learner in it, the group needs a resync from the beginning. */
    struct membership membership;
};

#endif
