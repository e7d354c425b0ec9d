/* SPDX-License-Identifier: Apache-2.0 */
/* The exact layout of a replica's disk. docs/internals/formats.md#disk describes the format, and
 * docs/internals/store.md#2-on-disk gives the rules.
 *
 * A data directory holds the devices `superblock`, `wal`, `meta` and `extents/00000`,
 * `extents/00001` and so on. With several shards, it has the last three once for each shard K, as
 * `wal.K`, `meta.K` and `extents.K/00000`.
 *  - superblock has 64 KiB, with 4 copies of one page at 0, 16, 32 and 48 KiB. It is written by
 *    format, and when the disk gains an extent, a format level or a new identity.
 *  - wal is a ring of batches. An LSN is a 64-bit byte position that only grows. Its offset in the
 *    file is lsn % wal_bytes.
 *  - meta holds the two checkpoint headers, the group pages, the allocation bitmap and the region
 *    table.
 *  - extents/N is a sparse file of extent_bytes. It holds data blocks and the pages of the map. A
 *    "place" is the number of a block in the concatenation of all extents of a shard.
 *
 * Everything outside the WAL is a tree of checksums: the checkpoint header has the CRCs of the
 * index pages, they have the CRCs of the other meta pages, a region's row points to its page of
 * chunk pointers, those point to leaves, and leaves point to data. The histories of chunks and the
 * groups' tables of snapshots are in this tree too. No other page of the tree has a magic
 * number. */
#ifndef QBD_REPLICA_STORE_DISK_FORMAT_H
#define QBD_REPLICA_STORE_DISK_FORMAT_H

#include "base/proto/msg.h"
#include "base/util/version.h"

#define SLAB_BLOCKS 16u /* Large writes take whole, aligned slabs. */
#define SLAB_BYTES (SLAB_BLOCKS * BLOCK_SIZE)
/* Space is taken from the host's file system, and returned to it, in aligned units of 1 MiB. */
#define UNIT_BLOCKS 256u
#define UNIT_BYTES (UNIT_BLOCKS * BLOCK_SIZE)
#define ZONE_BLOCKS (BLOCK_SIZE * 8u) /* The 128 MiB that one page of the bitmap covers. */
#define GROUPS_MAX 4096u              /* For each shard. */
#define SHARDS_MAX 16u

/* Returns the number of slabs of a large write of nblocks blocks. Block i of the write is block i %
 * SLAB_BLOCKS of slab i / SLAB_BLOCKS, so only the last slab can be partly used. */
#define REF_SLABS_MAX (ENTRY_MAX_BLOCKS / SLAB_BLOCKS)
static inline uint32_t format_ref_slabs(uint32_t nblocks)
{
    return (nblocks + SLAB_BLOCKS - 1) / SLAB_BLOCKS;
}

/* ---- The superblock ---- */

#define SUPERBLOCK_MAGIC UINT64_C(0x5245505553444251) /* "QBDSUPER" */
#define SUPERBLOCK_BYTES (64u << 10)
#define SUPERBLOCK_COPIES 4u
#define SUPERBLOCK_STRIDE (16u << 10)

/* The incompatible features that this version knows. A daemon refuses a disk with an unknown bit in
 * features_incompat. An unknown bit in features_ro_compat forbids writing, so this version refuses
 * that disk too. Unknown bits in features_compat are ignored. */
#define FEATURES_INCOMPAT format_features(LEVEL_MAX)

/* Bit n of features_incompat means that the disk may hold data of format level n + 2. */
static inline uint64_t format_features(unsigned level)
{
    assert(level <= 64);
    return level <= 1 ? 0 : (UINT64_C(1) << (level - 1)) - 1;
}

/* The number of logical pages of each kind in a shard's meta. See also meta_grow.h. */
struct meta_geometry {
    uint32_t group_pages; /* 1..GROUPS_MAX */
    uint32_t bitmap_pages;
    uint32_t region_pages;
};

struct superblock {
    uint64_t magic;
    uint32_t version;
    uint32_t crc;        /* Computed over the page with crc = 0. */
    uint64_t generation; /* The valid copy with the highest generation is used. */
    struct uuid cluster;
    struct uuid identity;
    char name[NAME_MAX_BYTES];
    /* Seeds the WAL header CRCs. It never leaves the machine. Shard K has K XORed into byte 0. */
    uint8_t salt[16];
    uint64_t features_compat, features_ro_compat, features_incompat;
    uint32_t shard_count; /* 1..SHARDS_MAX */
    /* The number of extent files of the first shard. A file beyond this count is incomplete and
     * will be created again. */
    uint32_t n_extents;
    uint64_t wal_bytes;
    uint64_t extent_bytes; /* A multiple of UNIT_BYTES. */
    /* The limit for the extents of all shards together. Each shard grows up to an equal share. 0
     * means until the file system or the bitmap is full. */
    uint64_t capacity_bytes;
    struct meta_geometry meta;
    uint32_t complete;     /* 1 if the format has finished. */
    uint64_t formatted_at; /* Seconds since 1970, for information only. */
    /* n_extents of the second shard, the third and so on. 0 if the shard does not exist. */
    uint32_t more_extents[SHARDS_MAX - 1];
    /* Both are zero unless the disk went back in time and took a new identity. The checkpoint
     * headers keep the identity that format gave the disk. */
    struct uuid former_identity, formatted_identity;
    uint8_t pad[3788];
};
static_assert(sizeof(struct superblock) == BLOCK_SIZE, "superblock is one page");

/* ---- meta ----
 *
 * The file begins with two checkpoint headers. The lowest bit of the checkpoint number selects the
 * checkpoint header's place. Three pages follow that are never written, for the disk probe. After
 * them, each index page and then each logical page has two adjacent places. A current page is never
 * overwritten.
 *
 * The logical pages are the group pages, the bitmap, the region table, one client page for each
 * group page and META_SPARE_PAGES unused pages, in this order. The file ends with the two copies of
 * the list of starts. */

#define META_PROBE_PAGE 2u
#define META_PROBE_PAGES 3u
#define META_SPARE_PAGES 4u
#define INDEX_ENTRIES 768u
#define META_PAGES_MAX (INDEX_ENTRIES * INDEX_ENTRIES)

/* Describes INDEX_ENTRIES pages. The checkpoint header has one for the index pages, and index page
 * i begins with one for the logical pages from i * INDEX_ENTRIES on. */
struct page_index {
    uint32_t crc[INDEX_ENTRIES];          /* The CRC32C of the whole page, or 0 if it is absent. */
    uint64_t present[INDEX_ENTRIES / 64]; /* An absent page is all zero and is not stored. */
    uint64_t place[INDEX_ENTRIES / 64]; /* Which of its two places the page was written to last. */
};

struct index_page {
    struct page_index index;
    uint8_t pad[832];
};
static_assert(sizeof(struct index_page) == BLOCK_SIZE, "index_page is one page");

static inline uint32_t meta_bitmap_page0(const struct meta_geometry *g)
{
    return g->group_pages;
}

static inline uint32_t meta_regions_page0(const struct meta_geometry *g)
{
    return g->group_pages + g->bitmap_pages;
}

static inline uint32_t meta_clients_page0(const struct meta_geometry *g)
{
    return meta_regions_page0(g) + g->region_pages;
}

static inline uint32_t meta_pages(const struct meta_geometry *g)
{
    return meta_clients_page0(g) + g->group_pages + META_SPARE_PAGES;
}

static inline uint32_t meta_index_pages(const struct meta_geometry *g)
{
    return (meta_pages(g) + INDEX_ENTRIES - 1) / INDEX_ENTRIES;
}

/* These functions return byte offsets in meta. `place` is the page's bit in its page_index. */
static inline uint64_t meta_header_offset(uint64_t checkpoint)
{
    return (checkpoint & 1) * BLOCK_SIZE;
}

static inline uint64_t meta_index_offset(uint32_t index, bool place)
{
    return (META_PROBE_PAGE + META_PROBE_PAGES + 2 * (uint64_t)index + place) * BLOCK_SIZE;
}

static inline uint64_t meta_page_offset(const struct meta_geometry *g, uint32_t page, bool place)
{
    return meta_index_offset(meta_index_pages(g) + page, place);
}

#define STARTS_COPIES 2u
static inline uint64_t meta_starts_offset(const struct meta_geometry *g)
{
    return meta_page_offset(g, meta_pages(g), false);
}

static inline uint64_t meta_file_bytes(const struct meta_geometry *g)
{
    return meta_starts_offset(g) + STARTS_COPIES * BLOCK_SIZE;
}

#define STARTS_MAGIC UINT64_C(0x5452415453444251) /* "QBDSTART" */
#define STARTS_KEPT 128u

/* The shard's newest starts, oldest first (docs/internals/stamps.md). */
struct starts_page {
    uint64_t magic;
    uint32_t crc; /* Computed over the bytes after this field. */
    uint32_t n;   /* 1..STARTS_KEPT */
    /* `batch` is the last batch that the next start recovered, and 0 in the newest start. */
    struct stamp start[STARTS_KEPT];
    /* Version 0.4 keeps these two as they are, and writes zeroes into a new list. */
    uint64_t wal_id;      /* The file_origin.id of the WAL at the newest start, or 0. */
    uint64_t is_unproven; /* 1 if the files are copies, and may not be current. */
    uint8_t pad[992];
};
static_assert(sizeof(struct starts_page) == BLOCK_SIZE, "starts_page is one page");

#define CHECKPOINT_HEADER_MAGIC UINT64_C(0x31544f4f52444251) /* "QBDROOT1" */

/* The checkpoint header, whose stored name is "root". Of the two valid headers, the one with the
 * higher checkpoint number is current. */
struct root {
    uint64_t magic;
    uint32_t version;
    uint32_t crc; /* Computed over the page with crc = 0. */
    uint64_t checkpoint;
    /* Positions in the WAL. Batches are kept from the tail on, for peers that catch up. This
     * checkpoint does not contain the effects of the batches from redo on. */
    uint64_t tail_lsn, tail_seq, tail_prev_lsn;
    uint64_t redo_lsn, redo_seq;
    uint32_t tail_prev_crc; /* The header CRC of the batch before the tail, for the chain. */
    /* The header CRC of batch durable_seq. It identifies that batch even if the batch is
     * damaged. */
    uint32_t durable_crc;
    /* All WAL batches up to durable_seq are durable, and this checkpoint contains their effects.
     * `incarnation` was the newest incarnation, and its START batch is at start_lsn. */
    uint64_t durable_seq, incarnation, start_lsn;
    struct uuid identity; /* The replica and shard that this meta belongs to. */
    uint32_t shard;
    /* The number of damaged map pages that were replaced. The blocks that they pointed to stay
     * allocated, although nothing uses them. */
    uint32_t replaced_pages;
    uint64_t retired_blocks; /* Blocks that stay allocated because a write to them failed. */
    uint8_t reserved[704];
    struct page_index index;
};
static_assert(sizeof(struct root) == BLOCK_SIZE, "root is one page");

/* ---- The map ---- */

enum pointer_state {
    POINTER_NEVER = 0, /* The block was never written and reads as zeroes. All fields are 0. */
    POINTER_DATA = 1,
    POINTER_HOLE = 2, /* The block reads as zeroes and has no place. */
    POINTER_ZERO = 3, /* The block reads as zeroes and keeps its place for the next write. */
    POINTER_LOST = 4, /* No replica has the block intact. Reads give EIO. */
    /* The block must be fetched from a peer. Its birth is an upper bound. */
    POINTER_UNKNOWN = 5,
    POINTER_HISTORY = 6, /* Only in a region's page of histories: it points to a history page. */
};

#define BIRTH_MAX ((UINT64_C(1) << 54) - 1)

/* A pointer to a block of data or to a page of the map. The fields are packed from the least
 * significant bit of a 128-bit little-endian number on.
 *
 * A pointer to a page has the state DATA, and the highest birth in that page. A pointer to a chunk
 * with any other state stands for a leaf whose 256 pointers all equal it. That state is never
 * ZERO. */
struct pointer {
    uint64_t place : 38; /* Only for DATA and ZERO, otherwise 0. */
    uint64_t state : 4;
    uint64_t birth : 54; /* The slot of the entry that last set the block. */
    uint64_t crc : 32;   /* The CRC32C of the block or page. Only for DATA, otherwise 0. */
} __attribute__((packed, aligned(8)));
static_assert(sizeof(struct pointer) == 16, "pointer has no padding");

static inline bool pointer_has_place(const struct pointer *p)
{
    return p->state == POINTER_DATA || p->state == POINTER_ZERO;
}

static inline bool pointer_reads_zero(const struct pointer *p)
{
    return p->state == POINTER_NEVER || p->state == POINTER_HOLE || p->state == POINTER_ZERO;
}

static inline bool pointer_equal(const struct pointer *a, const struct pointer *b)
{
    return memcmp(a, b, sizeof *a) == 0;
}

/* A leaf, with a pointer for each block of a chunk, or a region's page of heads, with a pointer for
 * each chunk. A changed page is written to a new place. */
#define PAGE_POINTERS 256u
struct map_page {
    struct pointer pointer[PAGE_POINTERS];
};
static_assert(sizeof(struct map_page) == BLOCK_SIZE && CHUNK_BLOCKS == PAGE_POINTERS &&
                  REGION_CHUNKS == PAGE_POINTERS,
              "a leaf maps a chunk, and a page of heads maps a region");

/* Returns true if a pointer in a page of heads, of histories or of versions points to a page. */
static inline bool pointer_has_page(const struct pointer *p)
{
    return p->state == POINTER_DATA || p->state == POINTER_HISTORY;
}

/* A frozen version of a chunk (docs/internals/snapshots.md#histories). A snapshot sees the first
 * version whose `until` is at least its slot, or the head if there is none.
 *
 * A region's page of histories has a pointer for each chunk. It is all zero if the chunk has no
 * frozen version, a packed version if it has one, and POINTER_HISTORY with the last `until` as its
 * birth if it has more. A history page holds packed versions, oldest first, and then zeroes. */
struct version {
    struct pointer pointer; /* As in a page of heads. The birth of a leaf is an upper bound. */
    uint64_t until;         /* Not 0. */
};
static_assert(SNAPSHOTS_MAX <= PAGE_POINTERS, "a history fits into one page");

/* A packed version has `until` as its birth. A version without a leaf has no place and no CRC, so
 * those two fields hold the low and the high bits of its own birth. */
#define PLACE_BITS 38
static inline struct pointer version_pack(const struct version *v)
{
    struct pointer p = v->pointer;
    if (p.state != POINTER_DATA) {
        p.place = v->pointer.birth;
        p.crc = (uint64_t)v->pointer.birth >> PLACE_BITS;
    }
    p.birth = v->until;
    return p;
}

static inline struct version version_unpack(const struct pointer *p)
{
    struct version v = {*p, p->birth};
    uint64_t birth = (uint64_t)p->crc << PLACE_BITS | p->place;
    if (p->state != POINTER_DATA)
        v.pointer = (struct pointer){.state = p->state, .birth = birth};
    return v;
}

/* A row of the region table. It is free, and all zero, if no chunk is present or stale. */
struct region_row {
    uint32_t group_page; /* The owner's logical page. */
    uint32_t region;     /* block / REGION_BLOCKS */
    /* The number of data blocks that the heads hold, and that only frozen versions hold. They are
     * inexact after a page of the map was damaged. */
    uint32_t used_blocks, snapshot_blocks;
    uint64_t changed_at;                  /* An upper bound for the births in the region. */
    struct pointer heads;                 /* DATA, or NEVER if no chunk is present. */
    struct pointer histories;             /* DATA, or NEVER if no chunk has a history. */
    uint64_t present[REGION_CHUNKS / 64]; /* The head is not NEVER, or there is a history. */
    /* The chunk's blocks that were born at or before the group's resync_start may be out of date
     * (docs/internals/resync.md). */
    uint64_t stale[REGION_CHUNKS / 64];
    uint64_t reserved_flags;
};
static_assert(sizeof(struct region_row) == 128, "region_row has no padding");

#define ROWS_PER_PAGE 32u
struct regions_page {
    struct region_row row[ROWS_PER_PAGE];
};
static_assert(sizeof(struct regions_page) == BLOCK_SIZE, "regions_page is one page");

/* In the n-th bitmap page, bit i is set if place n * ZONE_BLOCKS + i is allocated. */
struct bitmap_page {
    uint16_t slab[ZONE_BLOCKS / SLAB_BLOCKS];
};
static_assert(sizeof(struct bitmap_page) == BLOCK_SIZE, "bitmap_page is one page");

/* ---- Group pages ---- */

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

/* A group's table of snapshots (base/proto/table.h) is a chain of pages in the extents. Peers
 * cannot repair it, because replay needs it. So each page is stored twice, with the same bytes. */
#define TABLE_COPIES 2u
struct table_page {
    struct pointer next[TABLE_COPIES]; /* DATA with birth 0, or all zero in the last page. */
    uint8_t bytes[BLOCK_SIZE - TABLE_COPIES * sizeof(struct pointer)];
};
static_assert(sizeof(struct table_page) == BLOCK_SIZE, "table_page is one page");
#define TABLE_PAGE_BYTES sizeof(((struct table_page *)0)->bytes)
#define TABLE_PAGES_MAX ((TABLE_MAX_BYTES + TABLE_PAGE_BYTES - 1) / TABLE_PAGE_BYTES)

/* The progress of freeing the versions that only deleted snapshots saw. A slot is that of the
 * oldest such snapshot, or 0 if there is no such pass. */
struct reclaim_record {
    uint64_t slot, chunk; /* The running pass, and the chunk at which it continues. */
    uint64_t next_slot;   /* The pass for the deletions after the running pass began. */
};

#define GROUP_TAIL_RUNS 8u
#define GROUP_SINCE_NONE UINT64_MAX

enum group_flags {
    /* This replica was a voter, and the committed membership no longer has it. */
    GROUP_FLAG_RETIRED = 1,
    GROUP_FLAG_NEEDS_RESYNC = 2,
    GROUP_FLAG_ANEW = 4, /* The current resync keeps no local data. */
    /* The group was dropped. The page stays until the group's regions are freed. Another page may
     * have the same group by now. */
    GROUP_FLAG_DROPPED = 8,
    GROUP_FLAG_QUARANTINED = 16, /* The member keeps its data, but takes no part in the group. */
    GROUP_FLAG_LEFT_BLOCKS = 32, /* See store_set_lacks_blocks(). */
};

/* The ends of the client lists of a group page's memberships. The page is all zero, and therefore
 * absent, unless a list is long or a client has had the writer's lock. */
#define CLIENTS_END_BYTES (BLOCK_SIZE / 2)
struct clients_page {
    char committed[CLIENTS_END_BYTES], uncommitted[CLIENTS_END_BYTES];
};

/* A membership without that end. */
struct membership_head {
    uint8_t bytes[sizeof(struct membership) - CLIENTS_END_BYTES];
};

static inline struct membership_head membership_to_head(const struct membership *m)
{
    struct membership_head head;
    memcpy(&head, m, sizeof head);
    return head;
}

static inline struct membership membership_from_head(const struct membership_head *head)
{
    struct membership m = {0};
    memcpy(&m, head, sizeof *head);
    return m;
}

static inline char *membership_end(struct membership *m)
{
    return m->label.clients + LABEL_CLIENTS_BYTES - CLIENTS_END_BYTES;
}

/* A group as of the current checkpoint, which may be later than the checkpoint that wrote the page.
 * It holds all durable state that is not in the WAL from the redo position on, so that the older
 * WAL can be freed (ST1). */
struct group_page {
    uint64_t group; /* Not 0. An unused page is absent. */
    uint64_t size_blocks;
    uint64_t flags; /* enum group_flags */
    /* Earlier WAL batches that name the group refer to a predecessor that was dropped. */
    uint64_t created_lsn;
    struct ballot promised;
    uint64_t max_lease_ns;
    /* The checkpoint's position ("base"). All entries up to it are in the extents. */
    struct log_pos applied;
    /* The WAL holds no usable entry at or below this position. It may lack later entries too,
     * because the page is not rewritten when the WAL's tail passes them. */
    struct log_pos floor;
    struct membership_head committed;
    struct membership_head uncommitted; /* n_voters is 0 if there is none. */
    /* The slots above `applied` at the checkpoint, with their ballots. If the WAL from its tail on
     * lacks one of them, that slot has lost its value. If there are more runs than fit here, the
     * WAL from the redo position on names the rest. */
    struct run tail[GROUP_TAIL_RUNS];
    uint32_t n_tail;
    uint32_t table_version;     /* Of the table of snapshots. */
    struct log_history history; /* ends at `applied` */
    struct divergence_record divergence;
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
    struct uuid identity; /* The member's. */
    struct peer_stamps stamps;
    struct pointer table[TABLE_COPIES]; /* The first page, or all zero if the table has no rows. */
    struct reclaim_record reclaim;
    uint64_t stable; /* The stable slot (docs/internals/witness.md). It is not above `applied`. */
};
static_assert(sizeof(struct group_page) == BLOCK_SIZE, "group_page is one page");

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
 * used. GROUP, DROP, QUARANTINE and NEEDS_RESYNC records and MEMBER entries of the previous batch
 * are repeated in full, as echoes. */
enum wal_summary_flags { WAL_SUMMARY_REFILL = 1 };
struct wal_summary {
    uint64_t group;
    uint64_t flags;
    /* The slots from `cut` on were cut before the appends. 0 if there was no cut. */
    uint64_t cut;
    uint64_t first, last; /* The appended slots, or 0. */
    uint64_t e_round;
    uint8_t e_proposer[16];
    /* The last PROMISE of that batch, or 0. */
    uint64_t promised_round;
    uint8_t promised_proposer[16];
    uint64_t max_lease_ns;
    /* The highest COMMIT of that batch that no later CUT has undone, or 0. */
    uint64_t commit;
};
static_assert(sizeof(struct wal_summary) == 104, "wal_summary has no padding");

enum wal_record_type {
    /* An entry of any kind: WRITE, TRIM, ZERO, SESSION, MEMBER or EMPTY. The body is an
     * entry_format and then the CRCs or the membership. The payload is in the payload pages. */
    WAL_ENTRY = 1,
    /* A WRITE whose blocks were written to slabs of the extents, and that has no payload pages. The
     * body is that of WAL_ENTRY, followed by the number of each slab (u32). */
    WAL_WRITE_REF = 2,
    WAL_PROMISE = 3,      /* wal_promise */
    WAL_CUT = 4,          /* wal_slot: the slots from `slot` on are removed. */
    WAL_COMMIT = 5,       /* wal_slot: the slots up to `slot` are committed. */
    WAL_DROP = 6,         /* wal_slot with slot 0: the group was dropped here. */
    WAL_QUARANTINE = 7,   /* wal_quarantine */
    WAL_GROUP = 8,        /* wal_group: the group was created here, or has joined a recovery */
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

struct wal_quarantine {
    uint64_t group;
    uint64_t on;          /* 1 if the member is quarantined, 0 if it is revived. */
    struct uuid identity; /* The member's identity from now on. */
};

struct wal_group {
    uint64_t group;
    uint64_t size_blocks;
    /* If this replica is a learner in it, the group needs a resync from the beginning. */
    struct membership membership;
    struct uuid identity; /* The member's. */
};

#endif
