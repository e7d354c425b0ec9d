/* SPDX-License-Identifier: Apache-2.0 */
/* The store keeps the groups of one shard of a replica on disk (docs/internals/store.md).
 *
 * The store owns the WAL. The replica (replica.c) passes it entries in the order in which the
 * acceptor wants them persisted, and tells it how far each group may apply. The store reports
 * durability and credits, and serves reads and the values for catch-up.
 *
 * A block number or count refers to the 4 KiB blocks of a group. Errors are negative errno values.
 * After on_fatal the store is "dead". common/requests.h describes the structs of the asynchronous
 * requests. A call that breaks a stated precondition fails an assertion. Only the thread of the
 * store's reactor may call the store.
 *
 * Invariants:
 *  - Entries are applied in slot order, and only when they are committed and locally durable (A6).
 *    An entry is written back only when a COMMIT record for its slot or a later slot is durable.
 *  - A read sees all entries up to the applied slot, and no others.
 *  - Nothing that the current checkpoint header refers to is overwritten, except data blocks whose
 *    newer contents are in the WAL at or after the redo position, or will be fetched again.
 *  - The cost of an append and of a checkpoint does not depend on the number of idle groups. */
#ifndef QBD_REPLICA_STORE_STORE_H
#define QBD_REPLICA_STORE_STORE_H

#include "consensus/paxos.h"
#include "replica/store/disk/starts.h"
#include "replica/store/common/env.h"
#include "replica/store/common/requests.h"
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
    struct file_origin origin; /* Of the WAL. */
    /* As many devices as the superblock counts for this shard. The store copies the array. */
    struct dev **extents;
    uint32_t n_extents;
};

/* The recovered state of a group, for acceptor_init(). The pointers are valid only during the
 * callback. */
struct store_group_state {
    uint64_t group;
    struct uuid identity; /* The member's. */
    bool quarantined;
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
    /* The group's records with sequence numbers up to `seq` are durable. If `seq` is 0, only
     * store_recorded() has risen. */
    void (*on_durable)(void *user, uint64_t group, uint64_t seq);
    /* The applied slot has advanced. Called in the iteration of store_commit() or later. */
    void (*on_applied)(void *user, uint64_t group, uint64_t slot);
    /* The log's floor has risen (ACCEPTOR_TRIM). */
    void (*on_trimmed)(void *user, uint64_t group, uint64_t floor);
    /* store_has_room(), store_has_reserve() or store_can_take() has refused something, and may
     * answer differently now. It may be NULL. */
    void (*on_room)(void *user);
    /* The blocks that a resync installed have been written back, so there is room for more. */
    void (*on_resync_room)(void *user, uint64_t group);
    /* Blocks are damaged: their data fails its checksum, or their page of the map is unreadable.
     * The receiver should fetch the blocks from a peer and call store_repair(). Stale blocks are
     * not reported, because the resync fetches them. */
    void (*on_bad)(void *user, uint64_t group, uint64_t block, uint32_t nblocks);
    /* Like on_bad, for blocks that a read of the snapshot at slot `view` has found damaged. It may
     * be NULL. */
    void (*on_bad_history)(void *user, uint64_t group, uint64_t view, uint64_t block,
                           uint32_t nblocks);
    /* Returns true if a repair of the group still needs data from a peer. The store then
     * keeps unreadable pages of the group's map for longer. It may be NULL. */
    bool (*awaits_peers)(void *user, uint64_t group);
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
/* Formats the devices, which must read as zeroes, and then calls done. It writes the first
 * checkpoint header. If `d` has the superblock, it then writes the superblock with complete = 1, so
 * the shard that has the superblock must be formatted last. */
void store_format(struct reactor *r, const struct store_devices *d, const struct superblock *sb,
                  void (*done)(void *user, int err), void *user);

/* store_note_client() records that a client request has arrived. For the next CLIENTS_NS,
 * store_has_clients() is true and background work is done in small pieces. */
#define CLIENTS_NS NS_PER_S
void store_note_client(struct store *s);
bool store_has_clients(const struct store *s);
/* Returns true while an appended record is not durable. */
bool store_is_appending(const struct store *s);
/* Returns the queue of the shard's background work. The store owns it. */
struct background *store_background(struct store *s);
/* Stops the store cleanly: writes a checkpoint and then calls done. It abandons a checkpoint
 * that waits for an unreadable page of the map. */
void store_close(struct store *s, void (*done)(void *user), void *user);
/* Frees the store, which may be NULL. It must be closed, or its reactor must not run again. The
 * devices stay open. */
void store_free(struct store *s);

/* ---- Persistence ----
 *
 * Call these functions in the order of the acceptor's effects. `seq` is the effect's sequence
 * number, which on_durable reports later. */
/* Returns false if the group exists or all group pages are in use. The page of a dropped group is
 * in use until its blocks have been freed. */
bool store_can_create(const struct store *s, uint64_t group);
/* Creates a group. If this replica is a learner in the membership, the group needs a resync from
 * position 0. */
void store_create_group(struct store *s, const struct wal_group *g, uint64_t seq);
/* Drops a group that exists, in any state. From this call on, the group is unknown: no callback
 * names it, its waiting repairs, resync exchanges and completion end with -ECANCELED, its other
 * requests end with -ENOENT or normally, and the callbacks of its drain, resync start and
 * store_needs_resync() are never called. A group with the same id may be created at once.
 *
 * fn(user, 0) is called when the drop is durable. It may be NULL. The group's blocks, rows and page
 * are freed in the background, also after a restart. This needs no free space. The caller must have
 * checked store_can_promise(). */
void store_drop_group(struct store *s, uint64_t group, void (*fn)(void *user, int err), void *user);
/* Records that the member is quarantined or revived. Its waiting repairs end with -ECANCELED. The
 * caller should check store_can_promise(). */
void store_quarantine(struct store *s, const struct wal_quarantine *q, uint64_t seq);
/* Revives a member with a new identity and the membership of a later recovery, in one record. It
 * keeps its log and its blocks, and needs a resync. The caller should check store_has_room(). */
void store_join_group(struct store *s, const struct wal_group *joined, uint64_t seq);

/* The group of the following four functions must exist. They do nothing if the store is dead. */
/* Records a promise. The ballot must not be below the group's last promise. */
void store_promise(struct store *s, uint64_t group, const struct ballot *b, uint64_t max_lease_ns,
                   uint64_t seq);
/* Removes the slots from `slot` on, which must be above the applied slot. */
void store_cut(struct store *s, uint64_t group, uint64_t slot, uint64_t seq);
/* Appends the entry for the group's next slot. The store takes its own reference. */
void store_append(struct store *s, struct entry *e, uint64_t seq);
/* Like store_append(), for a slot that has lost its value. The ballot must be the same. */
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

/* ---- Groups with a stable slot (docs/internals/witness.md). The group must exist. ---- */

/* Records the applied slot as committed, if this is a complete data member beside a witness and has
 * not begun to record `wanted` or a later slot. The witness may free an entry's blocks only after
 * the data members have such a record (T1). */
void store_record_commit(struct store *s, uint64_t group, uint64_t wanted);
/* Returns the slot of the last such record that has become durable since the start, or 0. */
uint64_t store_recorded(const struct store *s, uint64_t group);
/* Raises the stable slot, but not above the applied slot. The next checkpoint saves it. */
void store_raise_stable(struct store *s, uint64_t group, uint64_t slot);
uint64_t store_stable(const struct store *s, uint64_t group);
/* Returns true if the stable slot is above 0, or will be when the rest of the log is applied. */
bool store_has_stable_entries(const struct store *s, uint64_t group);
/* Returns true if the member keeps blocks or trims until the stable slot rises. */
bool store_awaits_stable(const struct store *s, uint64_t group);

/* ---- Room and space ----
 *
 * An entry may be appended if store_can_take() accepts it, and store_has_room() or
 * store_has_reserve() is true. After a refusal, on_room follows when something has changed. */
/* Returns false if the WAL or the overlay is so full that appends must wait for a checkpoint. */
bool store_has_room(struct store *s);
/* Returns true if the WAL's reserve can take this entry even without room. It is meant for the few
 * entries that must not wait. */
bool store_has_reserve(struct store *s, const struct entry *e);
/* Returns for how many of the n entries, counted from the first, the extents, the region table and
 * their group's log have space. Each kind of entry has its own limit (write/budget.h). On a full
 * disk, TRIM, ZERO and ENTRY_FROM_RESERVE wait at most for a checkpoint, and entries without blocks
 * never wait. */
uint32_t store_can_take(struct store *s, struct entry *const *e, uint32_t n);
/* Like store_can_take(), for an entry that a new ballot has recovered. The entry may be chosen, and
 * the volume is not served until a majority has it. So it may use more of the reserve. */
bool store_can_take_recovered(struct store *s, struct entry *e);
/* Returns false if the remaining WAL space is reserved for the work that frees the WAL. */
bool store_can_promise(const struct store *s);
/* Returns true if the largest ordinary WRITE does not fit, and waiting will not change that. Only a
 * trim, a dropped group or more space on the host helps then. */
bool store_is_full(const struct store *s);
/* Returns true if the store is full because its region table is. */
bool store_is_out_of_regions(const struct store *s);
/* Sets the number of groups that have an open stream. The credits are divided among them. */
void store_set_streams(struct store *s, uint32_t n);
/* Stores the group's credits in *ret. They limit what its front end may send (P10). It takes
 * constant time. The credits of an unknown group are zero. */
void store_credits(struct store *s, uint64_t group, struct credits *ret);

/* ---- Values ---- */
/* Gets the entry in a slot. fn receives a reference that it must release, or NULL and an error:
 *  - -ENOENT: the slot is not in the log, or has another ballot.
 *  - -ENODATA: the value is LOST.
 *  - -ESTALE: the entry is an applied large write whose slabs have been overwritten since, or it is
 *    empty. The log reaches back no further than this slot.
 *  - -EIO: the value cannot be read.
 *  - -EAGAIN or -ENOMEM: try again later.
 *
 * fn may be called before this function returns. */
void store_value(struct store *s, uint64_t group, uint64_t slot,
                 void (*fn)(void *user, struct entry *e, int err), void *user);

/* ---- Reads: the blocks as of the group's applied slot ---- */
/* Reads blocks and verifies the checksums of those that come from the disk. */
void store_read(struct store *s, struct store_read *r);
void store_find_view(struct store *s, struct store_find_view *q);
void store_block_status(struct store *s, struct store_block_status *x);

/* ---- Snapshots (docs/internals/snapshots.md) ---- */
/* Returns the table as of the applied slot, or NULL if the group is unknown or the table has never
 * changed. It is valid until the group applies an entry, begins a resync or is dropped. */
const struct group_table *store_table(const struct store *s, uint64_t group);
/* Like store_used_bytes(), for the data that only snapshots hold. */
uint64_t store_snapshot_bytes(const struct store *s, uint64_t group);
void store_snapshot_space(struct store *s, struct store_snapshot_space *q);

/* ---- Repair ---- */
/* Installs a peer's version of one block that on_bad reported. The store keeps it until its own
 * applied slot reaches blocks_slot. It then installs it unless an entry has overwritten the block
 * since on_bad. The block is therefore exact at every applied slot. */
void store_repair(struct store *s, const struct store_repair *r);

/* ---- Resync at the source (docs/internals/resync.md) ---- */
/* Stores up to `cap` regions of the group in `array`, in ascending order from number `from`, and
 * returns their count. The list is as of the current applied slot (store_applied()) and needs no
 * I/O. A count below `cap` means that no more regions follow. Returns 0 for an unknown group. */
uint32_t store_list_regions(const struct store *s, uint64_t group, uint32_t from,
                            struct listed_region *array, uint32_t cap);
/* Fills in c->deltas. */
void store_get_deltas(struct store *s, struct store_chunks *c);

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
/* Ends a drain. It must not be called between store_resync_start() and its fn. */
void store_resync_start_cancel(struct store *s, uint64_t group);

/* Checks whether store_resync_start() may be called now, and changes nothing. Call it before the
 * acceptor is told about the new position. Returns 0 or:
 *  - -EAGAIN: a checkpoint is running or the group's overlay is not empty. Call store_drain()
 *    again.
 *  - -EINVAL: `to` is not above the applied slot, the group is not being drained, the listing is
 *    out of order, or the group does not need a resync.
 *  - -ENOSPC: the listed regions do not fit into the region table, or the extents have no space for
 *    the table of snapshots. */
MUST_USE int store_resync_start_check(const struct store *s, uint64_t group,
                                      const struct store_resync_start *start);
/* Begins the resync (docs/internals/resync.md#step-4-move-the-log-position). It asserts that
 * store_resync_start_check() succeeds. Within this iteration, it:
 *  - marks as stale all chunks that may have changed since this replica's applied slot;
 *  - sets the position to `to`;
 *  - keeps the log above `to`, or empties the log. In the latter case the store itself writes a
 *    CUT(to.slot + 1) record. An earlier store_cut() for the acceptor's effects does no harm;
 *  - requests the checkpoint that makes these changes durable;
 *  - drops the group's waiting repairs and resync exchanges, whose callbacks get -ECANCELED.
 *
 * fn is called when the changes are durable in BOTH checkpoint headers. Until then the caller must
 * not pass an append, refill, cut or commit of the group (this is asserted), but it may pass
 * promises. After a crash before the first checkpoint header, the group has its old position and
 * still needs a resync. */
void store_resync_start(struct store *s, uint64_t group, const struct store_resync_start *start,
                        void (*fn)(void *user), void *user);

/* The state of an unknown group is all zero. */
void store_resync_state(const struct store *s, uint64_t group, struct store_resync_state *ret);

/* Records whether the member lacks blocks that no peer could supply. The next checkpoint saves the
 * flag, so a resync must set it before it installs such blocks. */
void store_set_lacks_blocks(struct store *s, uint64_t group, bool lacks);
bool store_lacks_blocks(const struct store *s, uint64_t group);

/* ---- Fetching stale blocks at the target ---- */
/* Passes a source's c->deltas to the store. They settle the stale chunks that have not changed
 * since this replica fell behind, and those that are empty at the source, whose blocks are freed.
 * Deltas that are older than `resync_start` settle nothing. */
void store_take_deltas(struct store *s, struct store_chunks *c);
void store_stale_next(struct store *s, struct store_stale *u);
/* Begins an exchange, and reserves memory and space for c->most blocks. Returns false if too much
 * data is in flight or space is about to come; try again after on_resync_room or after a delay. It
 * also returns false while the group is being drained or a resync is beginning. */
MUST_USE bool store_resync_begin(struct store *s, struct store_resync *c);
/* Passes the source's reply to the store. The store keeps it until its applied slot reaches
 * blocks_slot and the leaf is loaded. It then settles each wanted block that the reply allows, and
 * skips blocks that an entry has written in the meantime. c->fn ends the exchange. */
void store_resync_install(struct store *s, struct store_resync *c);
/* Ends an exchange whose reply will not arrive or is no longer wanted. A reply that was already
 * passed to the store is dropped. fn is not called. */
void store_resync_abandon(struct store *s, struct store_resync *c);
/* Sets the share in which the blocks of resyncs are written back beside clients, and the rate that
 * write-back keeps up with even without a turn. */
void store_set_resync_share(struct store *s, bool is_urgent, uint64_t floor_bytes_per_s);
/* Starts the checkpoint whose group page records that the resync is complete. It asserts that no
 * chunk is stale. fn receives 0 when that checkpoint header is durable, and only then may the
 * acceptor be told. fn receives -ECANCELED if the resync begins again or store_needs_resync() sets
 * the flag. */
void store_resync_complete(struct store *s, uint64_t group, void (*fn)(void *user, int err),
                           void *user);
/* The same, but it first declares the present contents of all stale chunks valid. */
void store_resync_give_up(struct store *s, uint64_t group, void (*fn)(void *user, int err),
                          void *user);
/* Returns the first chunk from `chunk` on that is marked as stale, or UINT64_MAX. The group must
 * exist. */
uint64_t store_find_stale(const struct store *s, uint64_t group, uint64_t chunk);

/* ---- Scrub (docs/internals/resync.md#9-scrub) ---- */
/* Gets the progress, which is all zero for an unknown group. */
void store_scrub_place(const struct store *s, uint64_t group, struct store_scrub_place *ret);
/* Makes the next checkpoint write the group's table of snapshots again, if there is space. Only a
 * restart reads its pages, so this takes the place of their scrub. */
void store_rewrite_table(struct store *s, uint64_t group);
/* Sets the progress. With `soon`, the store becomes dirty, so that a checkpoint will save it. */
void store_scrub_set_place(struct store *s, uint64_t group, const struct store_scrub_place *place,
                           bool soon);
/* Returns the space that the volume's present data takes in the extents, without the overlay and
 * the map. */
uint64_t store_used_bytes(const struct store *s, uint64_t group);
/* Returns the space of a coded group's temporary fragments, which the other figures leave out. */
uint64_t store_temporary_bytes(const struct store *s, uint64_t group);
/* Returns false if no applied entry after this slot has changed a block. The group must exist. */
bool store_has_changed_after(const struct store *s, uint64_t group, uint64_t slot);
/* Returns the last slot, applied or not, whose entry may change a block, or 0. The group must
 * exist. */
uint64_t store_last_write(const struct store *s, uint64_t group);
/* Returns the rows of the region table that the group takes. */
uint32_t store_count_regions(const struct store *s, uint64_t group);
/* Returns the group's first region at or above number `from`, or UINT32_MAX if there is none. */
uint32_t store_next_region(const struct store *s, uint64_t group, uint32_t from);
/* Returns the first snapshot above the slot `after` in which the region may differ from the volume
 * itself, or 0 if there is none. */
uint64_t store_next_view(const struct store *s, uint64_t group, uint32_t region, uint64_t after);
void store_scrub_next(struct store *s, struct store_scrub *c);
void store_scrub_meta_next(struct store *s, struct store_scrub_meta *m);
void store_digest(struct store *s, struct store_digest *d);
void store_crcs(struct store *s, struct store_crcs *c);

/* Records that the majority of the replicas has other content in this block, at this replica's
 * current applied slot. Call it only from within the fn of store_crcs(). The block then counts as
 * bad, as if its checksum had failed (on_bad), and only data with the checksum `crc` repairs it.
 * Returns false if that is not possible now because the block is about to be written back. */
MUST_USE bool store_mark_divergent(struct store *s, uint64_t group, uint64_t block, uint32_t crc);
/* Records that no voter has this damaged block intact (docs/internals/resync.md#lost-blocks). A
 * read that fails then calls it lost, and starts no repair. Only a divergent block changes on disk.
 * Returns false if the block is not damaged, or no longer is. */
MUST_USE bool store_lose(struct store *s, uint64_t group, uint64_t block, uint64_t blocks_slot);

/* ---- State ---- */
struct store_stats {
    struct wal_stats wal;
    /* The extents. Of the provisioned bytes, which the host has allocated, some are used and the
     * rest is free. Reserved bytes are a part of the free bytes, and pending bytes, which the next
     * checkpoint header frees, a part of the used bytes. The store never provisions more than
     * capacity_bytes. */
    uint64_t capacity_bytes, provisioned_bytes, free_bytes, reserved_bytes, pending_bytes;
    uint64_t held_back_bytes; /* The size of the reserve, which new data cannot use. */

    /* Used bytes that hold nothing, because a write to them failed. */
    uint64_t retired_bytes;
    /* The number of damaged map pages that were replaced. Each leaves up to 1 MiB (a leaf) or
     * 257 MiB (a page of heads) used, until the disk is formatted again. */
    uint64_t replaced_pages;
    uint32_t groups, dropped_groups, groups_max; /* `groups` does not include the dropped ones. */
    uint32_t regions, regions_max;
    /* The peak is the maximum since the store was opened. */
    uint64_t overlay_bytes, overlay_peak_bytes, map_cache_bytes;
    uint64_t checkpoint, checkpoints_done;
    /* Totals since the store was opened: the data and the map pages that write-back wrote, the data
     * that large writes put directly into the extents, and the space returned to the host. */
    uint64_t write_back_bytes, map_written_bytes, large_bytes, discarded_bytes;
    uint64_t bad_blocks, repaired_blocks;
    bool checkpointing;
    bool can_grow; /* The store can take more space from the host. */
};
/* Reads one page of the disk in the background, at most once a second, so that an idle disk that
 * hangs is noticed. If several pages in a row cannot be read, on_fatal follows. */
void store_probe_disk(struct store *s);
/* These two calls enclose the I/O of a caller that writes and flushes a spare page of meta. A file
 * reports a lost write to only one flush, so the store writes no checkpoint header meanwhile, and
 * does not close. `flush_err` is 0, or the -errno of a failed flush, which on_fatal then gets. */
void store_begin_write_probe(struct store *s);
void store_end_write_probe(struct store *s, int flush_err);
/* Returns how long the oldest unfinished WAL write or disk probe has been waiting for the disk, or
 * 0. */
uint64_t store_disk_wait_ns(const struct store *s);
void store_get_stats(const struct store *s, struct store_stats *ret);
/* A sentence that says why the store cannot get the space that it needs from the host, or NULL.
 * Valid until the caller returns to the reactor. */
const char *store_grow_error(const struct store *s);
/* Returns the slot of the current membership if it would still be known as committed after a power
 * cut. Returns 0 until then. */
uint64_t store_durable_membership(const struct store *s, uint64_t group);
/* Returns the highest slot that is known to be committed. It is above the applied slot if replay
 * has stopped at a lost entry. */
uint64_t store_known_commit(const struct store *s, uint64_t group);
/* Returns true if a finished checkpoint covers all changes of the group, which must exist. */
bool store_is_checkpointed(const struct store *s, uint64_t group);
/* Returns the payload of the group's entries that are in the WAL and not applied. The group must
 * exist. The call takes time for each such entry. */
uint64_t store_unapplied_bytes(const struct store *s, uint64_t group);
/* Counts bytes that wait for the disk. A charge ends when the record that was newest at the call is
 * durable. store_charged_bytes() returns the sum of the current charges. */
void store_charge(struct store *s, uint32_t bytes);
uint64_t store_charged_bytes(const struct store *s);
/* Returns the estimated time of a small durable write while the drive has no other work. */
uint64_t store_flush_ns(const struct store *s);
/* Returns the applied slot of a group, or 0 for an unknown group. */
uint64_t store_applied(const struct store *s, uint64_t group);
/* The newest runs of the log that this replica has applied. The group must exist. The pointer is
 * valid until the group is dropped. */
const struct log_history *store_history(const struct store *s, uint64_t group);
/* Gets or sets the group's divergence record. The group must exist, and the pointer is valid until
 * the group is dropped. Setting the record starts the checkpoint that makes it durable. */
const struct divergence_record *store_divergence(const struct store *s, uint64_t group);
void store_set_divergence(struct store *s, uint64_t group, const struct divergence_record *d);
/* Returns the shard's current stamp (docs/internals/stamps.md). It covers all records that the
 * store has reported as durable. This function and the next may be called from on_ready on. */
const struct stamp *store_stamp(const struct store *s);
/* Returns false if the stamp proves that the shard has gone back in time. */
bool store_check_stamp(const struct store *s, const struct stamp *stamp);
/* Returns true if the shard's files are copies that may not be current. */
bool store_is_unproven(const struct store *s);
/* Ends that state. After a crash or a write error, the next start may find it again. */
void store_set_proven(struct store *s);
/* Gets or sets the stamps of an existing group's other voters. The next checkpoint saves them. */
const struct peer_stamps *store_peer_stamps(const struct store *s, uint64_t group);
void store_set_peer_stamps(struct store *s, uint64_t group, const struct peer_stamps *stamps);
/* Requests a checkpoint, which starts as soon as possible. */
void store_checkpoint(struct store *s);

#endif
