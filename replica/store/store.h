/* SPDX-License-Identifier: Apache-2.0 */
/* The store keeps the groups of one shard of a replica on disk. It contains the extents, the map,
 * the overlay, write-back, checkpoints and recovery (docs/internals/store.md#2-on-disk).
 *
 * The store owns the WAL. The replica (replica.c) passes it entries in the order in which the
 * acceptor wants them persisted, and tells it how far each group may apply. The store reports
 * durability and credits, and serves reads and the values for catch-up.
 *
 * A block number or count refers to the 4 KiB blocks of a group. Errors are negative errno values.
 * After on_fatal the store is "dead".
 *
 * Invariants:
 *  - Entries are applied in slot order, and only when they are committed and locally durable (A6).
 *    An entry is written back only when a COMMIT record for its slot or a later slot is durable.
 *  - A read sees all entries up to the applied slot, and no others.
 *  - Nothing that the current root refers to is overwritten, except data blocks whose newer
 *    contents are in the WAL at or after the redo position.
 *  - A slab is in use if a leaf maps it or if it holds leaves, according to the bitmap of the
 *    current root or to a pending change. All other slabs are free. */
#ifndef QBD_REPLICA_STORE_STORE_H
#define QBD_REPLICA_STORE_STORE_H

#include "consensus/paxos.h"
#include "replica/store/wal/wal.h"

struct store;
struct superblock_writer;

struct store_devices {
    unsigned shard;
    /* The directory in which the store creates extents. */
    struct dir *dir;
    /* The extents' folder within dir; "" means "extents". */
    char folder[16];
    /* NULL if the store of another shard has the superblock. */
    struct dev *superblock;
    /* If superblock is NULL: the store_superblock_writer() of that other store. */
    struct superblock_writer *superblock_writer;
    struct dev *wal, *meta;
    /* As many devices as the superblock counts for this shard. The store copies the array. */
    struct dev **extents;
    uint32_t n_extents;
};

struct store_options {
    /* The overlay's size limit. A checkpoint starts at half of it. The default is 256 MiB. */
    uint64_t overlay_bytes;
    uint64_t leaf_cache_bytes; /* The default is 512 MiB. */
    /* A dirty store that is idle for this long starts a checkpoint. The default is 5 s. */
    uint64_t checkpoint_idle_ns;
    unsigned write_back_depth; /* The default is 16. */
    bool direct_reads;         /* Client reads also bypass the host's page cache. */
    /* See wal_set_small_in_flight(). The default is WAL_IN_FLIGHT_MAX. */
    unsigned wal_small_in_flight;
};

/* The recovered state of a group, for acceptor_init(). The pointers are valid only during the
 * callback. */
struct store_group_state {
    uint64_t group;
    uint64_t size_blocks;
    struct ballot promised;
    uint64_t max_lease_ns;
    const struct paxos_log *log; /* Its base is the log's floor. */
    uint32_t n_lost;
    const uint64_t *lost;
    struct membership committed;
    struct membership uncommitted; /* n_voters is 0 if there is none. */
    uint64_t commit;               /* The group is applied up to this slot. */
    bool needs_resync;
    bool retired; /* This replica was a voter, and the committed membership no longer has it. */
};

struct store_callbacks {
    /* Called once for each recovered group, before on_ready. */
    void (*on_group)(void *user, const struct store_group_state *s);
    /* Recovery has ended. The replica must not answer any request before this call. -EBADMSG means
     * that the files show a loss of durable state, and `why` gives the evidence. Other errors are
     * I/O errors, which may be gone at a later start. */
    void (*on_ready)(void *user, int err, const char *why);
    /* The group's records with sequence numbers up to `seq` are durable. */
    void (*on_durable)(void *user, uint64_t group, uint64_t seq);
    /* The applied slot has advanced. Called in the iteration of store_commit() or later. */
    void (*on_applied)(void *user, uint64_t group, uint64_t slot);
    /* The log's floor has risen (ACCEPTOR_TRIM). */
    void (*on_trimmed)(void *user, uint64_t group, uint64_t floor);
    void (*on_credits)(void *user, uint64_t group, const struct credits *c);
    /* The blocks that a resync installed have been written back, so there is room for more. */
    void (*on_resync_room)(void *user, uint64_t group);
    /* Blocks are damaged: their data fails its checksum, or their leaf is unreadable. The receiver
     * should fetch the blocks from a peer and call store_repair(). Stale blocks are not reported,
     * because the resync fetches them. */
    void (*on_bad)(void *user, uint64_t group, uint64_t block, uint32_t nblocks);
    /* A WAL write, a flush or other essential I/O has failed. The daemon must exit. */
    void (*on_fatal)(void *user, int err, const char *what);
    void *user;
};

/* Creates a store in *ret and starts recovery, which ends with on_ready. `sb` is the superblock of
 * the whole replica, not of one shard. Returns 0, or -EINVAL if the superblock's geometry is
 * invalid or does not match the devices. */
MUST_USE int store_open(struct reactor *r, const struct store_devices *d,
                        const struct superblock *sb, const struct store_options *o,
                        const struct store_callbacks *cb, struct store **ret);
/* Returns the superblock writer, for the stores of the other shards. Those stores must be freed
 * before this store. */
struct superblock_writer *store_superblock_writer(struct store *s);
/* Returns all devices that this store has open, in an array of *ret_n elements that the caller
 * frees. */
struct dev **store_list_devs(const struct store *s, uint32_t *ret_n);
/* Formats the devices, which must be filled with zeroes, and then calls done. It writes the meta
 * pages and the root. If `d` has the superblock, it then writes the superblock with complete = 1,
 * so the shard that has the superblock must be formatted last. */
void store_format(struct reactor *r, const struct store_devices *d, const struct superblock *sb,
                  void (*done)(void *user, int err), void *user);
/* store_note_client() records that a client request has arrived. For the next CLIENTS_NS,
 * store_has_clients() is true and background work is done in small pieces. */
#define CLIENTS_NS NS_PER_S
void store_note_client(struct store *s);
bool store_has_clients(const struct store *s);
/* Stops the store cleanly: writes a checkpoint and then calls done. */
void store_close(struct store *s, void (*done)(void *user), void *user);
void store_free(struct store *s);

/* ---- Persistence ----
 *
 * Call these functions in the order of the acceptor's effects. `seq` is the effect's sequence
 * number, which on_durable reports later. */
/* Returns false if the group exists or the store already has GROUPS_MAX groups. */
bool store_can_create(const struct store *s, uint64_t group);
/* Creates a group. If this replica is a learner in the membership, the group needs a resync from
 * position 0. */
void store_create_group(struct store *s, const struct wal_group *g, uint64_t seq);
void store_promise(struct store *s, uint64_t group, const struct ballot *b, uint64_t max_lease_ns,
                   uint64_t seq);
void store_cut(struct store *s, uint64_t group, uint64_t slot, uint64_t seq);
void store_append(struct store *s, struct entry *e, uint64_t seq);
void store_refill(struct store *s, struct entry *e, uint64_t seq);
/* Records that this replica's log does not reach the peers' logs (`on`), or that it does after all.
 * Clearing the flag is ignored once a resync has begun; only store_resync_complete() clears it
 * then. The record names the group's applied slot + 1, and replay uses it only if that is above the
 * checkpoint's applied slot.
 *
 * Calls fn(user, 0) when the record is durable. fn may be NULL. A later call replaces an fn that
 * has not been called yet. */
void store_needs_resync(struct store *s, uint64_t group, bool on, void (*fn)(void *user, int err),
                        void *user);
/* Applies the entries up to and including `slot`, which must be committed and locally durable.
 * Applied MEMBER entries determine the membership that the next checkpoint records. */
void store_commit(struct store *s, uint64_t group, uint64_t slot);
/* Returns false if the WAL, the overlay or the extents are so full that appends must wait. The
 * caller then pauses its streams until on_credits. */
bool store_has_room(const struct store *s);
/* Returns true if the reserve can take this entry even without room. It is meant for the few
 * entries that must not wait. */
bool store_has_reserve(const struct store *s, const struct entry *e);
/* Like store_has_room(), but for entries that need no slabs. */
bool store_has_room_without_slabs(const struct store *s);
/* Returns false if the remaining WAL space is reserved for the work that frees the WAL. */
bool store_can_promise(const struct store *s);
/* Returns true if the store has run out of slabs. Only growing or a trim helps then, and a
 * checkpoint does not. */
bool store_is_full(const struct store *s);
/* Returns true if the store has no room because the region table is full. Only another disk helps
 * then. */
bool store_is_out_of_regions(const struct store *s);

/* Returns for how many of the n entries, counted from the first, write-back will find slabs.
 * Catch-up needs this check, because its source does not look at this replica's credits. */
uint32_t store_can_take(const struct store *s, struct entry *const *e, uint32_t n);

/* ---- Values ---- */
/* Gets the entry in a slot. fn receives a reference that it must release, or NULL and an error:
 *  - -ENOENT: the slot is not in the log, or has another ballot.
 *  - -ENODATA: the value is LOST.
 *  - -ESTALE: the entry is an applied large write whose slabs have been overwritten since. The log
 *    reaches back no further than this slot.
 *  - -EIO: the value cannot be read.
 *  - -EAGAIN or -ENOMEM: try again later.
 *
 * fn may be called before this function returns. */
void store_value(struct store *s, uint64_t group, uint64_t slot,
                 void (*fn)(void *user, struct entry *e, int err), void *user);

/* ---- Reads: the blocks as of the group's applied slot ---- */
struct store_read {
    /* Set by the caller. */
    uint64_t group, block;
    uint32_t nblocks; /* 1..ENTRY_MAX_BLOCKS */
    /* If true, recently read data may come from the host's page cache. Otherwise all data comes
     * from the disk, as scrub and resync need. */
    bool for_client;
    bool to_cache; /* With for_client: use the page cache regardless of the read's length. */
    void (*fn)(struct store_read *r);
    void *user;
    /* The results, valid when fn is called. The bitmaps have one bit for each block of the read. */
    /* 0; -EBADMSG if a block is damaged or stale (see `bad`); -EIO if a block is lost or the store
     * is dead; -ENOENT for an unknown group; -EINVAL for an invalid range; or -ENOMEM. */
    int err;
    uint64_t applied; /* The data is as of this slot. */
    /* An upper bound for the last slot that changed any of the chunks that were read. The source of
     * a resync sends it with the blocks. */
    uint64_t changed_at;
    /* nblocks blocks. The bytes of zero blocks are undefined. The receiver owns the reference. */
    struct buf *buf;
    uint32_t crc[ENTRY_MAX_BLOCKS];
    uint64_t zero[ENTRY_MAX_BLOCKS / 64];
    uint64_t bad[ENTRY_MAX_BLOCKS / 64];
    uint64_t lost[ENTRY_MAX_BLOCKS / 64]; /* No replica has the block intact. */
    uint64_t scratch[16];                 /* Private to the store. */
};
/* Reads blocks and verifies the checksums of those that come from the disk. fn may be called before
 * this function returns. */
void store_read(struct store *s, struct store_read *r);

/* A query for which blocks occupy space and which read as zeroes, as the next checkpoint will
 * record them. It reads no data. */
struct store_block_status {
    /* Set by the caller. */
    uint64_t group, block;
    uint32_t nblocks;
    uint32_t most; /* The capacity of the array `extent`. */
    struct status_extent *extent;
    void (*fn)(struct store_block_status *x);
    /* The results, valid when fn is called. */
    /* 0; -ENOENT for an unknown group; -EINVAL for an invalid range; -EIO if the store is dead. */
    int err;
    /* The number of extents, at least 1. They start at `block`, have no gaps, and may end before
     * the requested range does. Neighbours have different flags. */
    uint32_t n;
    uint64_t applied; /* Each block's status is as of this slot or a later slot. */
};
/* fn may be called before this function returns. */
void store_block_status(struct store *s, struct store_block_status *x);

/* Installs a peer's data for one block that on_bad reported. `data` is NULL for a zero block, and
 * is copied otherwise. `blocks_slot` is the peer's applied slot at the time of its read.
 *
 * The store keeps the data until its own applied slot reaches blocks_slot. It then installs the
 * data unless an entry has overwritten the block since on_bad. The block is therefore exact at
 * every applied slot.
 *
 * done receives 0 or an error, among them -ESTALE if the block was overwritten (which healed it),
 * -ERANGE if the data is older than the discovery of the damage, -EBADMSG for a wrong checksum, and
 * -ECANCELED if a resync began in the meantime. */
void store_repair(struct store *s, uint64_t group, uint64_t block, uint64_t blocks_slot,
                  const uint8_t *data, uint32_t crc, void (*done)(void *user, int err), void *user);

/* ---- Resync at the source (docs/internals/resync.md) ---- */
struct store_region {
    uint32_t region;     /* block / REGION_BLOCKS */
    uint32_t present;    /* Bit l is set if leaf l exists on disk or in the overlay. */
    uint64_t changed_at; /* An upper bound for the highest slot that touched the region. */
};
/* Stores up to `cap` regions of the group in `array`, in ascending order from number `from`, and
 * returns their count. The list is as of the current applied slot (store_applied()) and needs no
 * I/O. A count below `cap` means that no more regions follow. Returns 0 for an unknown group. */
uint32_t store_list_regions(const struct store *s, uint64_t group, uint32_t from,
                            struct store_region *array, uint32_t cap);

/* A query for the deltas of one region, for a target that has all data up to slot `since`. The
 * caller owns the struct and keeps it valid until fn. The query may read leaves. fn may be called
 * before store_chunks_changed() returns. */
struct store_chunks {
    /* Set by the caller. */
    uint64_t group, since;
    uint32_t region;
    void (*fn)(struct store_chunks *c);
    void *user;
    /* The results. */
    /* 0; -ENOENT for an unknown group; -EAGAIN if this replica itself needs a resync; -EIO if the
     * store is dead. */
    int err;
    uint64_t applied; /* The deltas are as of this slot. */
    /* One bit for each 1 MiB chunk of the region, set if no slot in (since, applied] changed the
     * chunk. It is never set if the chunk's leaf is absent. */
    uint64_t unchanged;
    uint64_t changed_at[64]; /* One slot for each chunk. */
};
void store_chunks_changed(struct store *s, struct store_chunks *c);

/* ---- Beginning a resync at the target ---- */
/* Writes back the group's overlay, with as many checkpoints as needed. From now on the store
 * installs no repaired or resynced block in the group, until store_resync_start() has finished or
 * store_resync_start_cancel() is called.
 *
 * fn is called at the end of an iteration, when both generations of the group's overlay are empty
 * and no checkpoint is running. A store_resync_start() from within fn therefore does not meet
 * -EAGAIN. The caller should apply nothing to the group in the meantime, or the drain lasts until
 * it stops applying.
 *
 * The drain may be repeated at any time, for example after the listing and before the resync
 * begins. A group has one drain at a time. fn is never called after store_resync_start_cancel(),
 * store_close() or on_fatal. */
void store_drain(struct store *s, uint64_t group, void (*fn)(void *user), void *user);
void store_resync_start_cancel(struct store *s, uint64_t group);

struct store_resync_start {
    /* Set by the caller. The store needs none of the fields after store_resync_start() returns. */
    /* The position C: the source's applied position when it produced the last page of the listing.
     * to.slot must be above this replica's applied slot. */
    struct log_pos to;
    struct membership membership; /* The membership that is committed at C, with its slot. */
    /* True if this replica's log contains `to` with the same ballot. The entries above C then stay.
     * Otherwise the log is emptied. */
    bool keep_log;
    /* True if the local data may belong to another history. All of it then becomes stale,
     * regardless of when it changed. */
    bool anew;
    /* The source's whole listing as of C: n regions in strictly ascending order. */
    const struct store_region *listing;
    uint32_t n;
};
/* Checks whether store_resync_start() may be called now, and changes nothing. Call it before the
 * acceptor is told about the new position. Returns 0 or:
 *  - -EAGAIN: a checkpoint is running or the group's overlay is not empty. Call store_drain()
 *    again.
 *  - -EINVAL: `to` is not above the applied slot, the group is not being drained, the listing is
 *    out of order, or the group does not need a resync.
 *  - -ENOSPC: the listed regions do not fit into the region table. */
MUST_USE int store_resync_start_check(const struct store *s, uint64_t group,
                                      const struct store_resync_start *j);
/* Begins the resync (docs/internals/resync.md#step-4-move-the-log-position). It asserts that
 * store_resync_start_check() succeeds. Within this iteration, it:
 *  - marks as stale all blocks that may have changed since this replica's applied slot;
 *  - sets the position to `to`;
 *  - keeps the log above `to`, or empties the log. In the latter case the store itself writes a
 *    CUT(to.slot + 1) record. An earlier store_cut() for the acceptor's effects does no harm;
 *  - starts the checkpoint that makes these changes durable;
 *  - drops the group's waiting repairs and resync requests, whose callbacks get -ECANCELED.
 *
 * fn is called when the changes are durable in BOTH roots. Until then the caller must not pass an
 * append, refill, cut or commit of the group (this is asserted), but it may pass promises. After a
 * crash before the first root, the group has its old position and still needs a resync. */
void store_resync_start(struct store *s, uint64_t group, const struct store_resync_start *j,
                        void (*fn)(void *user), void *user);

struct store_resync_state {
    bool needs_resync;
    /* The resync has begun, so there are blocks to fetch or it must be completed. */
    bool resyncing;
    uint64_t since; /* Request deltas since this slot. Valid only while resyncing. */
    /* The slot at which the last resync began, or 0 if none ever did. Fetched blocks must not be
     * older. */
    uint64_t resync_start;
    uint64_t stale_leaves; /* If this is 0 while resyncing, call store_resync_complete(). */
    /* An upper bound: 2 MiB for each stale leaf (less at the end of the volume), minus the blocks
     * that are installed but not yet written back. */
    uint64_t stale_bytes;
    uint64_t resynced_bytes;  /* Installed since the daemon started, including zero blocks. */
    uint64_t unchanged_bytes; /* Accepted as unchanged since the daemon started. */
};
void store_resync_state(const struct store *s, uint64_t group, struct store_resync_state *ret);

/* ---- Fetching stale blocks at the target ---- */
/* A query for the next chunk with stale blocks at or after block `from`. The caller owns the struct
 * and keeps it valid until fn. The query may read a leaf. fn may be called before
 * store_stale_next() returns. */
struct store_stale {
    /* Set by the caller. */
    uint64_t group, from;
    void (*fn)(struct store_stale *u);
    void *user;
    /* The results. */
    /* 0; -ENOENT if no such chunk follows (check stale_leaves and start again at 0); -ECANCELED if
     * the resync began again; -EIO if the store is dead. */
    int err;
    uint64_t block;   /* The chunk's first block, a multiple of CHUNK_BLOCKS. */
    uint32_t nblocks; /* At most CHUNK_BLOCKS. */
    /* No part of the chunk was written back since the resync began, so a delta that says
     * "unchanged" can still settle it. */
    bool whole;
    /* One bit for each block from `block` on, set if the block is stale and not unrecoverable. This
     * includes blocks that a request in flight will fill. */
    uint64_t want[CHUNK_BLOCKS / 64];
};
void store_stale_next(struct store *s, struct store_stale *u);

/* Passes a source's deltas for one region to the store. `unchanged` has the layout of
 * store_chunks.unchanged and refers to the slots (since, blocks_slot].
 *
 * The store accepts only chunks that are entirely stale and have no block that is explicitly marked
 * bad. It accepts none unless `since` is at most the resync's `since` and blocks_slot is at least
 * `resync_start`. fn receives the accepted bits, and the caller must fetch the blocks of the other
 * chunks. fn may be called before this function returns. */
void store_chunks_unchanged(struct store *s, uint64_t group, uint32_t region, uint64_t unchanged,
                            uint64_t since, uint64_t blocks_slot,
                            void (*fn)(void *user, uint64_t accepted), void *user);

/* A request for blocks within one chunk. The caller owns and embeds the struct. The store uses it
 * from store_resync_begin() until fn or store_resync_abandon(). */
struct store_resync {
    /* Set by the caller before store_resync_begin(). */
    uint64_t group, block;
    uint32_t nblocks;
    void (*fn)(struct store_resync *c);
    void *user;
    /* Set by the caller before store_resync_install(). */
    uint64_t blocks_slot; /* D: the source's applied slot at the time of its read. */
    uint64_t changed_at;  /* The source's changed_at for the chunk. */
    /* The data of the blocks that are not in `zero`, `bad`, `lost` or `unrecoverable`, packed from
     * buf_off on. NULL if there are no such blocks. The store takes its own reference. */
    struct buf *buf;
    uint32_t buf_off; /* In bytes. A multiple of 8 is sufficient. */
    /* The checksums of the data blocks, indexed from `block`. The store checks them against buf and
     * treats a block that does not match as bad. */
    uint32_t crc[CHUNK_BLOCKS];
    uint64_t zero[CHUNK_BLOCKS / 64];
    uint64_t bad[CHUNK_BLOCKS / 64]; /* The source lacks the block, so nothing is installed. */
    /* No replica has the block, so reads of it fail with -EIO. The caller decides this
     * (docs/internals/resync.md#4-fetching-stale-blocks). */
    uint64_t lost[CHUNK_BLOCKS / 64];
    /* The block is bad at all peers that can be asked. It becomes an explicit bad block, which does
     * not delay the end of the resync. */
    uint64_t unrecoverable[CHUNK_BLOCKS / 64];
    /* The results, valid when fn is called. */
    /* 0; -ERANGE if the blocks are older than `resync_start` (request them again); -ECANCELED if
     * the resync began again in the meantime. */
    int err;
    /* The blocks that are still stale. They are bad at this source, have a wrong checksum, or were
     * found bad here in the meantime and the fetched data is too old for that. */
    uint64_t left[CHUNK_BLOCKS / 64];
    uint32_t installed; /* A number of blocks. */
    void *pending;      /* Private to the store. */
};
/* Reserves memory and slabs for the request. Returns false if too much data is in flight or space
 * is short; try again after the next checkpoint or after a delay. It also returns false while the
 * group is being drained or a resync is beginning. */
MUST_USE bool store_resync_begin(struct store *s, struct store_resync *c);
/* Passes the fetched blocks to the store. The store keeps them until its applied slot reaches
 * blocks_slot and the leaf is loaded. It then installs each block that is still stale, and skips
 * blocks that an entry has written in the meantime. The data is therefore exact at every applied
 * slot. fn is called at the end, possibly before this function returns. */
void store_resync_install(struct store *s, struct store_resync *c);
/* Sets the rate that a resync may reach while clients are active. The store writes the fetched
 * blocks back at twice this rate, so that there is room for the following blocks. */
void store_set_resync_rate(struct store *s, uint64_t bytes_per_s);
/* Cancels a request whose blocks will not arrive or are no longer wanted. Blocks that were already
 * passed to the store are dropped. fn is not called. */
void store_resync_abandon(struct store *s, struct store_resync *c);
/* Starts the checkpoint whose group page records that the resync is complete. It asserts that no
 * leaf is stale. fn receives 0 when that root is durable, and only then may the acceptor be told.
 * fn receives -ECANCELED if the resync begins again or store_needs_resync() sets the flag. */
void store_resync_complete(struct store *s, uint64_t group, void (*fn)(void *user, int err),
                           void *user);

/* ---- Scrub (docs/internals/resync.md#9-scrub) ---- */
/* The progress of a group's scrub. Each checkpoint saves it. */
struct store_scrub_place {
    uint32_t next;    /* The next region to check. */
    uint32_t passes;  /* The number of completed passes. */
    uint64_t done_at; /* The end of the last pass, in seconds since 1970. */
};
void store_scrub_place(const struct store *s, uint64_t group, struct store_scrub_place *ret);
/* Sets the progress. With `soon`, the store becomes dirty, so that a checkpoint will save it. */
void store_scrub_set_place(struct store *s, uint64_t group, const struct store_scrub_place *place,
                           bool soon);
/* store_mapped_bytes() returns the size of the slabs that hold the group's data.
 * store_next_region() returns the group's first region at or above number `from`, or UINT32_MAX if
 * there is none. Neither does I/O, but both may look at every region. */
uint64_t store_mapped_bytes(const struct store *s, uint64_t group);
uint32_t store_next_region(const struct store *s, uint64_t group, uint32_t from);

/* One step of a region's scrub, which reads a leaf or at most 128 KiB of data. The caller owns the
 * struct and keeps it valid until fn, which may be called before store_scrub_next() returns. The
 * store itself reports damaged blocks to on_bad. */
struct store_scrub {
    /* Set by the caller before a region's first step. All other fields must be zero then. */
    uint64_t group, block; /* `block` is the region's first block. */
    void (*fn)(struct store_scrub *c);
    void *user;
    /* The results of the step. */
    /* 0; -ENOENT at the end of the region; -EAGAIN if the group needs a resync; -EIO if the store
     * is dead. */
    int err;
    uint32_t read_bytes, verified_blocks;
    uint64_t leaf_block; /* The first block of the current leaf. */
    /* One bit for each block of the leaf, set if this step was the first to find it bad or lost. */
    uint64_t found[LEAF_BLOCKS / 64];
    uint64_t lost[LEAF_BLOCKS / 64]; /* The blocks in `found` that no replica has. */
    /* The leaf was bad on disk. It is "rewritten" if memory had it, so that a checkpoint will write
     * it again, and "rotten" otherwise. */
    bool leaf_rewritten, leaf_rotten;
    /* Private to the store. */
    uint64_t seen[LEAF_BLOCKS / 64];
    bool leaf_seen, was_cached;
    void *under_way;
    unsigned slab;
    struct store_read read;
};
void store_scrub_next(struct store *s, struct store_scrub *c);

/* One step of the scrub of the superblock, the root and the meta pages. Ownership and fn are as for
 * struct store_scrub. */
struct store_scrub_meta {
    uint32_t page; /* The position. The caller sets it to 0, and each step advances it. */
    void (*fn)(struct store_scrub_meta *m);
    void *user;
    int err; /* 0; -ENOENT after the last page; -EIO if the store is dead. */
    uint32_t read_bytes;
    uint32_t n_bad; /* Pages that were bad on disk and are rewritten from memory. */
};
void store_scrub_meta_next(struct store *s, struct store_scrub_meta *m);

/* A query for a region's digests, which are all taken at the same instant. The caller owns the
 * struct and keeps it valid until fn, which may be called before store_digest() returns. */
struct store_digest {
    /* Set by the caller. */
    uint64_t group;
    uint32_t region;
    void (*fn)(struct store_digest *d);
    void *user;
    /* The results. */
    /* 0; -ENOENT for an unknown group; -EAGAIN if the group needs a resync; -EIO if the store is
     * dead. */
    int err;
    uint64_t applied, comparable;
    uint32_t next; /* The next higher region that exists, or UINT32_MAX. */
    struct chunk_digest chunk[REGION_CHUNKS];
};
void store_digest(struct store *s, struct store_digest *d);

/* A query for the checksums of one chunk. Ownership and fn are as for struct store_digest. */
struct store_crcs {
    /* Set by the caller. */
    uint64_t group, block; /* `block` is the chunk's first block. */
    void (*fn)(struct store_crcs *c);
    void *user;
    /* The results. */
    int err; /* As for struct store_digest, or -EBADMSG if the chunk is not comparable. */
    uint64_t applied, changed_at;
    uint32_t crc[CHUNK_BLOCKS];
};
void store_crcs(struct store *s, struct store_crcs *c);

/* Records that the majority of the replicas has other content in this block, at this replica's
 * current applied slot. Call it only from within the fn of store_crcs(). The block then counts as
 * bad, as if its checksum had failed (on_bad), and only data with the checksum `crc` repairs it.
 * Returns false if that is not possible now because the block is about to be written back. */
MUST_USE bool store_mark_divergent(struct store *s, uint64_t group, uint64_t block, uint32_t crc);
/* Records that no replica has this damaged block intact
 * (docs/internals/resync.md#4-fetching-stale-blocks). The block reads as lost until an entry
 * overwrites it. Returns false if the block is not damaged, or no longer is. */
MUST_USE bool store_lose(struct store *s, uint64_t group, uint64_t block, uint64_t blocks_slot);

struct store_stats {
    struct wal_stats wal;
    uint64_t slabs_total, slabs_free, slabs_reserved, slabs_pending_free;
    /* The peak is the maximum since the store was opened. */
    uint64_t overlay_bytes, overlay_peak_bytes, leaf_cache_bytes, dirty_leaves;
    /* large_bytes counts the data that large writes put directly into the extents. */
    uint64_t checkpoint, checkpoints_done, write_back_bytes, large_bytes;
    uint64_t bad_blocks, repaired_blocks;
    bool checkpointing, growing;
};
/* Reads one page of the disk in the background, at most once a second, so that an idle disk that
 * hangs is noticed. If several pages in a row cannot be read, on_fatal follows. */
void store_probe_disk(struct store *s);
/* Returns how long the oldest unfinished WAL write or disk probe has been waiting for the disk, or
 * 0. */
uint64_t store_disk_wait_ns(const struct store *s);
void store_get_stats(const struct store *s, struct store_stats *ret);
/* A sentence that says why the extent file that the store needs cannot be created, or NULL. Valid
 * until the caller returns to the reactor. */
const char *store_grow_error(const struct store *s);
/* Returns the slot of the current membership if it would still be known as committed after a power
 * cut. Returns 0 until then. */
uint64_t store_durable_membership(const struct store *s, uint64_t group);
/* Returns the applied slot of a group, or 0 for an unknown group. */
uint64_t store_applied(const struct store *s, uint64_t group);
/* The newest runs of the log that this replica has applied. The group must exist. The pointer is
 * valid as long as the store is. */
const struct log_history *store_history(const struct store *s, uint64_t group);
/* Gets or sets the group's divergence record. The group must exist, and the pointer is valid as
 * long as the store is. Setting the record starts the checkpoint that makes it durable. */
const struct divergence_record *store_divergence(const struct store *s, uint64_t group);
void store_set_divergence(struct store *s, uint64_t group, const struct divergence_record *d);
/* Requests a checkpoint, which starts as soon as possible. */
void store_checkpoint(struct store *s);

#endif
