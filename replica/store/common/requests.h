/* SPDX-License-Identifier: Apache-2.0 */
/* The asynchronous requests of the store's interface. store.h declares their functions.
 *
 * The caller owns each struct and keeps it valid until its fn is called. fn may be called before
 * the function returns. Block numbers refer to the 4 KiB blocks of a group. A block's "birth" is
 * the slot of the entry that last set it, or 0 if it was never written.
 *
 * Unless a struct says otherwise, `err` is 0, -ENOENT if the group is unknown or was dropped, or
 * -EIO if the store is dead. */
#ifndef QBD_REPLICA_STORE_COMMON_REQUESTS_H
#define QBD_REPLICA_STORE_COMMON_REQUESTS_H

#include "base/proto/msg.h"

/* ---- Reads ---- */

/* Makes a read serve a peer, which needs the births of all blocks but the data of only some. The
 * bitmaps and `birth` are indexed from the read's first block. */
struct store_read_filter {
    /* Set by the caller. The read returns the data of the first `most` blocks that are in `want`
     * and were born after `since`. Unless `until` is 0, they must be born no later than that. */
    uint64_t want[ENTRY_MAX_BLOCKS / 64];
    uint64_t since, until;
    uint32_t most;
    bool takes_stale; /* Return the local version of a stale block, and do not call it bad. */
    /* The results. */
    /* Only a store that salvages sets these bits. It returns every stale block as it has it. */
    uint64_t stale[ENTRY_MAX_BLOCKS / 64];
    uint64_t exact_through; /* No block has changed after its birth through this slot. */
    uint64_t omitted[ENTRY_MAX_BLOCKS / 64]; /* The block has data, which was not read. */
    /* For a bad or lost block it is an upper bound, or 0 if none is known. */
    uint64_t birth[ENTRY_MAX_BLOCKS];
};

struct store_read {
    /* Set by the caller. */
    uint64_t group, block;
    uint32_t nblocks; /* 1..ENTRY_MAX_BLOCKS */
    uint64_t view;    /* The slot of a snapshot, or 0 for the volume itself. */
    /* If true, recently read data may come from the host's page cache. Otherwise all data comes
     * from the disk, as scrub and resync need. */
    bool for_client;
    bool to_cache; /* With for_client: use the page cache regardless of the read's length. */
    struct store_read_filter *filter; /* NULL to read all blocks. */
    /* NULL, or the buffer to fill, in which the blocks from memory are verified too. The caller
     * keeps its reference. */
    struct buf *into;
    void (*fn)(struct store_read *r);
    void *user;
    /* The results. The bitmaps have one bit for each block of the read. Only `never` overlaps
     * another bitmap. */
    /* Also -EBADMSG if a block is damaged or stale (see `bad`); -EIO if a block is lost; -EINVAL
     * for an invalid range; -ESTALE if no snapshot with data has the slot `view`; or -ENOMEM. */
    int err;
    uint64_t applied;      /* The data is as of this slot. */
    uint64_t newest_birth; /* Of the blocks that have data, or 0. */
    /* nblocks blocks. The bytes of zero, bad, lost and omitted blocks are undefined. The receiver
     * owns the reference. NULL if the read could not begin. */
    struct buf *buf;
    uint32_t crc[ENTRY_MAX_BLOCKS]; /* Undefined for bad and lost blocks. */
    uint64_t zero[ENTRY_MAX_BLOCKS / 64];
    uint64_t never[ENTRY_MAX_BLOCKS / 64]; /* The zero blocks that a clone has never written. */
    uint64_t bad[ENTRY_MAX_BLOCKS / 64];
    uint64_t lost[ENTRY_MAX_BLOCKS / 64]; /* No replica has the block intact. */
};

/* A query for the view that a peer's BLOCKS selects: the first snapshot with data at or after
 * `from`, or else the volume itself. */
struct store_find_view {
    /* Set by the caller. */
    uint64_t group, block, from;
    bool skips; /* Pass over the snapshots in which block's chunk has no birth from `from` on. */
    void (*fn)(struct store_find_view *q);
    /* The results. They are valid only if the table has not changed since the query began. */
    int err;
    uint64_t view; /* As in struct store_read. */
};

/* A query for which blocks occupy space and which read as zeroes, as the next checkpoint will
 * record them. It reads no data. */
struct store_block_status {
    /* Set by the caller. */
    uint64_t group, block;
    uint32_t nblocks;
    uint32_t most; /* The capacity of the array `extent`. */
    uint64_t view; /* As in struct store_read. */
    /* If born_through is not 0, the only flag is STATUS_EXTENT_CHANGED. It marks the blocks with
     * born_after < birth <= born_through, and the damaged blocks that may have such a birth. */
    uint64_t born_after, born_through;
    struct status_extent *extent;
    void (*fn)(struct store_block_status *x);
    /* The results. */
    /* Also -EINVAL and -ESTALE, as in struct store_read. -EBADMSG means that damage hides whether
     * a clone has ever written the first block. */
    int err;
    /* The number of extents, at least 1. They start at `block`, have no gaps, and may end before
     * the requested range does. Neighbours have different flags. */
    uint32_t n;
    uint64_t applied; /* Each block's status is as of this slot or a later slot. */
};

/* A query for the data that deleting each snapshot would free. It reads all leaves of the chunks
 * that have a history. */
struct store_snapshot_space {
    /* Set by the caller. */
    uint64_t group;
    void (*fn)(struct store_snapshot_space *q);
    void *user;
    /* The results. */
    int err; /* Also -EAGAIN if the group needs a resync, and -ECANCELED if the store is closing. */
    /* For each row that store_table() has when fn is called. It is 0 for a bookmark, and too low
     * for a snapshot that was taken during the query. */
    uint64_t bytes[TABLE_ROWS_MAX];
};

/* ---- Repair ---- */

/* A peer's version of one block that on_bad or on_bad_history reported. The store copies the struct
 * and the data. */
struct store_repair {
    uint64_t group, block;
    uint64_t blocks_slot; /* The peer's applied slot at the time of its read. */
    uint64_t snapshot;    /* The slot of the snapshot that the peer read, or 0 for the volume. */
    uint64_t birth;
    const uint8_t *data; /* NULL for a zero block. */
    uint32_t crc;
    /* Receives 0 or an error, among them -ESTALE if the volume's block was overwritten,
     * -ERANGE if the data is older than the discovery of the damage, -EBADMSG for a wrong checksum
     * or birth, -ENOSPC if the disk is full, and -ECANCELED if a resync began in the meantime or
     * the group was dropped. It may be NULL. */
    void (*done)(void *user, int err);
    void *user;
};

/* ---- Resync (docs/internals/resync.md) ---- */

/* A source's summary of the chunks of one region, as of slot `applied`. */
struct store_deltas {
    uint64_t applied;
    /* One bit for each chunk, set if all its blocks are zero and were born at its `changed_at`. */
    uint64_t zero[REGION_CHUNKS / 64];
    /* For each chunk, the highest birth of its blocks. It may be too high in a damaged chunk. */
    uint64_t changed_at[REGION_CHUNKS];
};

/* A query for the deltas of one region at the source, or their delivery to the target. Both read at
 * most one page of the map. */
struct store_chunks {
    /* Set by the caller. */
    uint64_t group;
    uint32_t region;
    void (*fn)(struct store_chunks *c);
    void *user;
    struct store_deltas deltas; /* The result of the query, or the input of the delivery. */
    bool is_partial;            /* For a delivery, as in struct store_resync_start. */
    /* The results. */
    int err;          /* The query also gives -EAGAIN if this replica itself needs a resync. */
    uint32_t settled; /* Of a delivery: the number of chunks that need no blocks any more. */
};

struct store_resync_start {
    /* The position C: the source's applied position when it produced the listing. to.slot must be
     * above this replica's applied slot. */
    struct log_pos to;
    struct membership membership;    /* The membership that is committed at C, with its slot. */
    const struct group_table *table; /* The source's table at C, or NULL. The store copies it. */
    /* True if this replica's log contains `to` with the same ballot. The entries above C then stay.
     * Otherwise the log is emptied. */
    bool keep_log;
    /* True if the local data may belong to another history. None of it is kept then, regardless of
     * its birth. */
    bool anew;
    /* The source's whole listing as of C: n regions in strictly ascending order. */
    const struct listed_region *listing;
    uint32_t n;
    uint64_t stable; /* The stable slot, as far as it is known. It is not above C. */
    /* T6: the source is a witness, and what it lacks has not changed since `exact_through` of
     * struct store_resync_state. */
    bool is_partial;
};

struct store_resync_state {
    bool needs_resync;
    /* The resync has begun, so there are blocks to fetch or it must be completed. */
    bool resyncing;
    /* The slot at which the last resync began, or 0 if none ever did. Fetched blocks must not be
     * older. */
    uint64_t resync_start;
    uint64_t exact_through; /* This member needs no block that was born at or before this slot. */
    uint64_t stale_chunks;  /* If this is 0 while resyncing, call store_resync_complete(). */
    /* 1 MiB for each stale chunk that is not yet settled in memory, but at most the group's
     * size. */
    uint64_t stale_bytes;
    /* Since the daemon started: the bytes of the data blocks that were installed, and the bytes of
     * the stale blocks that needed no data. */
    uint64_t resynced_bytes, unchanged_bytes;
};

/* A query for the next chunk with stale blocks at or after block `from`. */
struct store_stale {
    /* Set by the caller. */
    uint64_t group, from;
    /* Find only the chunk, without reading the map. Only `block` is set then. */
    bool chunk_only;
    void (*fn)(struct store_stale *u);
    void *user;
    /* The results. */
    /* Also -ENOENT if no such chunk follows (check stale_chunks and start again at 0), and
     * -ECANCELED if the resync began again. */
    int err;
    uint64_t block;                   /* The chunk's first block. */
    uint64_t want[CHUNK_BLOCKS / 64]; /* The blocks that may be stale in some view. */
    uint64_t from_view;               /* The snapshots below this slot are up to date. */
    /* The highest birth among the local versions of those blocks. The local version of a block that
     * was born no later at the source is probably the same, so its data need not be sent. */
    uint64_t since;
};

/* The resync of one chunk. It goes through the views in which the chunk has changed, oldest first,
 * and each view takes one or more exchanges. In each exchange the caller calls
 * store_resync_begin(), asks a source, and calls store_resync_install() or store_resync_abandon().
 * When `want` has become empty, the chunk is no longer stale. The struct must not be used across a
 * store_resync_start(). All bitmaps and arrays are indexed from `block`. */
struct store_resync {
    /* Set by the caller before the first exchange, from the result of store_stale_next(). The store
     * removes each block from `want` when it is installed or found to be unchanged. It fills `want`
     * again and raises `from_view` when a snapshot is finished. */
    uint64_t group, block;
    uint64_t want[CHUNK_BLOCKS / 64];
    uint64_t from_view;
    /* While this is 0, ask for the first view from `from_view` on in which the chunk has changed.
     * Otherwise a reply has been compared with the local blocks, and the wanted blocks need their
     * data. Ask for the first view at or after this slot then. */
    uint64_t compared_view;
    void (*fn)(struct store_resync *c);
    void *user;
    /* Set by the caller before each exchange: the largest number of data blocks that it will pass.
     * store_resync_begin() sets it to 0 if the disk is full. Such an exchange only frees the blocks
     * that are zero at the source, without waiting for blocks_slot to be applied. The caller
     * should then go on to the next chunk, unless `in_place` is set. */
    uint32_t most;
    /* Set by the caller before store_resync_install(), from the source's reply. */
    uint64_t blocks_slot;   /* D: the source's applied slot at the time of its read. */
    uint64_t snapshot;      /* The slot of the snapshot that it read, or 0 for the volume itself. */
    uint32_t table_version; /* Of its table at D. */
    bool is_partial;        /* As in struct store_resync_start. */
    /* The data of the blocks that are in none of the five bitmaps, packed from buf_off on. NULL if
     * there are no such blocks. The store takes its own reference. */
    struct buf *buf;
    uint32_t buf_off;             /* In bytes. A multiple of 8 is sufficient. */
    uint32_t crc[CHUNK_BLOCKS];   /* Of the data blocks and the omitted blocks. */
    uint64_t birth[CHUNK_BLOCKS]; /* Of a lost or unrecoverable block: an upper bound, or 0. */
    uint64_t zero[CHUNK_BLOCKS / 64];
    /* The source sent no data. The local version stays if it has the same birth and checksum. */
    uint64_t omitted[CHUNK_BLOCKS / 64];
    uint64_t bad[CHUNK_BLOCKS / 64]; /* The reply says nothing about the block. */
    /* No replica has the block, so reads of it fail with -EIO. The caller decides this
     * (docs/internals/resync.md#4-fetching-stale-blocks). */
    uint64_t lost[CHUNK_BLOCKS / 64];
    /* The block is bad at all peers that can be asked. It becomes an ordinary damaged block, which
     * does not delay the end of the resync. */
    uint64_t unrecoverable[CHUNK_BLOCKS / 64];
    /* The results of the exchange. */
    /* 0; -ERANGE if the reply is older than `resync_start` (ask again); -ECANCELED if the resync
     * began again or the group was dropped. */
    int err;
    /* Some wanted blocks had a wrong checksum or birth, or are older than damage that was found
     * here. Ask another source, for a position that is no older than the local applied slot. */
    bool rejected;
    /* The next exchange is the first of a view. With `mismatched`, the reply was of another view
     * than the earlier replies. Ask for a position that is no older than the local applied slot
     * then. */
    bool new_view, mismatched;
    /* All blocks that are still wanted have a place here that no snapshot keeps, and were born no
     * later than the applied slot. Further exchanges therefore get their data even on a full disk,
     * without waiting. */
    bool in_place;
    uint32_t installed; /* A number of data blocks. */
    /* Private to the store. */
    void *pending;
    uint64_t compared_snapshot;
    bool wiped;
};

/* ---- Scrub (docs/internals/resync.md#9-scrub) ---- */

/* The progress of a group's scrub. It is saved with the group's page. */
struct store_scrub_place {
    uint32_t next;    /* The next region to check. */
    uint32_t passes;  /* The number of completed passes. */
    uint64_t done_at; /* The end of the last pass, in seconds since 1970. */
};

/* One step of a region's scrub, which reads a page of the map or at most 128 KiB of data. The store
 * itself reports damaged blocks to on_bad. */
struct store_scrub {
    /* Set by the caller before a region's first step. All other fields must be zero then. */
    uint64_t group, block; /* `block` is the region's first block. */
    void (*fn)(struct store_scrub *c);
    void *user;
    /* The results of the step. */
    int err; /* Also -ENOENT at the end of the region, and -EAGAIN if the group needs a resync. */
    uint32_t read_bytes, verified_blocks;
    uint64_t chunk_block; /* The first block of the current chunk. */
    uint64_t view;        /* The slot of the current snapshot, or 0 for the volume itself. */
    /* One bit for each block of the chunk, set if this step was the first to find it bad or
     * lost. */
    uint64_t found[CHUNK_BLOCKS / 64];
    uint64_t lost[CHUNK_BLOCKS / 64]; /* The blocks in `found` that no replica has. */
    /* Each block in `found` has not changed after its `bound` through the slot `applied`. A bound
     * of 0 is unknown. With `has_crcs`, only the data is damaged: the bounds are the births, and
     * `crc` has the checksums. */
    uint64_t applied, bound[CHUNK_BLOCKS];
    uint32_t crc[CHUNK_BLOCKS];
    bool has_crcs;
    /* A page of the map was bad on disk. It is "rewritten" if memory had it, so that a checkpoint
     * will write it again, and "rotten" otherwise. */
    bool page_rewritten, page_rotten;
    /* Private to the store. */
    uint64_t seen[CHUNK_BLOCKS / 64], unread[CHUNK_BLOCKS / 64];
    bool region_checked, chunk_checked, history_checked, views_checked, was_cached;
    struct blocks *blocks;
    uint64_t head_birth[CHUNK_BLOCKS]; /* The blocks that snapshots share with the head. */
    struct store_find_view find;
    struct store_read_filter filter;
    struct store_read read;
};

/* One step of the scrub of the superblock, the checkpoint header and the meta pages. */
struct store_scrub_meta {
    uint32_t page;         /* The position. The caller sets it to 0, and each step advances it. */
    bool needs_superblock; /* Otherwise only the first shard checks the superblock. */
    void (*fn)(struct store_scrub_meta *m);
    void *user;
    /* 0; -ENOENT after the last page; -EAGAIN if a checkpoint or another step uses meta (try again
     * after a moment); -EIO if the store is dead. */
    int err;
    uint32_t read_bytes;
    uint32_t n_bad; /* Pages that were bad on disk and are rewritten from memory. */
};

/* A query for a region's digests, which are all taken at the same instant. */
struct store_digest {
    /* Set by the caller. */
    uint64_t group;
    uint32_t region;
    uint64_t view; /* As in struct store_read. */
    void (*fn)(struct store_digest *d);
    void *user;
    /* The results. */
    int err; /* Also -EAGAIN if the group needs a resync, and -ESTALE if it has no such view. */
    uint64_t applied;
    uint64_t comparable[REGION_CHUNKS / 64];
    uint32_t next; /* The next higher region that exists, or UINT32_MAX. */
    struct chunk_digest chunk[REGION_CHUNKS];
};

/* A query for the checksums of one chunk. */
struct store_crcs {
    /* Set by the caller. */
    uint64_t group, block; /* `block` is the chunk's first block. */
    uint64_t view;         /* As in struct store_read. */
    void (*fn)(struct store_crcs *c);
    void *user;
    /* The results. */
    int err; /* As for struct store_digest, or -EBADMSG if the chunk is not comparable. */
    uint64_t applied, changed_at;
    uint32_t crc[CHUNK_BLOCKS];
};

#endif
