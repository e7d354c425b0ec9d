/* SPDX-License-Identifier: Apache-2.0 */
/* A store on simulated disks, with a model of each group. The model records every append, cut,
 * promise and commit, so it knows the contents of each block at each slot.
 *
 * After a recovery, the harness compares the store with the model:
 *  - Each group's log must result from a prefix of its operations. That prefix must include all
 *    operations that were reported as durable.
 *  - The applied slot must not be below that of the last finished checkpoint.
 *  - Every value and every block must equal the model's.
 *
 * A parameter `g` is an index into store_test.group. The operations do nothing after the process
 * has crashed, so a test can run the same sequence with a crash at any point. */
#ifndef QBD_TESTS_LIB_STORE_STORE_HARNESS_H
#define QBD_TESTS_LIB_STORE_STORE_HARNESS_H

#include <stdio.h>
#include <stdlib.h>

#include "base/util/crc32c.h"
#include "replica/store/store_internal.h"
#include "tests/lib/test.h"
#include "tests/sim/world/simio.h"

#define MIB (UINT64_C(1) << 20)
#define T_GROUPS 8u
#define T_EXTENTS 64u
/* A test may create groups with ids from here on by itself. They have no model. */
#define T_UNMODELLED_ID 1000u

/* A snapshot's name and id are made from its slot. */
struct t_table_change {
    enum table_verb verb;
    uint64_t snapshot; /* Its slot. */
    uint32_t version;  /* Of the table after the entry. */
};

/* An entry. Its `id` determines its data. */
struct t_spec {
    uint64_t slot, e, id, block;
    uint32_t nblocks;
    uint8_t kind;
    struct t_table_change table_change; /* For MEMBER. */
};

enum t_op_type { T_APPEND, T_CUT, T_PROMISE, T_REFILL, T_CREATE, T_RESYNC_START };

/* T_RESYNC_START moves the committed slot from `counter` to `slot`. The n specs from `spec` on are
 * the last entries up to `slot`, which the replica has missed. */
struct t_op {
    enum t_op_type type;
    uint64_t seq, slot, counter;
    uint32_t spec, n;
};

/* A block of the model. */
struct t_block {
    uint64_t content; /* The argument for t_pattern(), or 0 if the block reads as zeroes. */
    /* The slot of the last entry that set the block. It ignores a TRIM or ZERO in a chunk that had
     * only zeroes, because the store need not record it outside a clone (N2). */
    uint64_t birth;
};

struct t_chunk {
    struct t_block block[CHUNK_BLOCKS];
};

struct t_group {
    uint64_t id, size_blocks;
    bool clone;
    struct t_spec *spec;
    uint32_t n_specs, cap_specs;
    struct t_op *op;
    uint32_t n_ops, cap_ops;
    uint64_t seq, durable_seq;
    uint32_t *log; /* The index of the spec of each slot from 1 to `last`. */
    uint64_t last, cap_log;
    uint64_t e, promised, committed, durable_last;
    uint64_t floor, saved_applied; /* As of the last finished checkpoint. */
    struct hash chunks;            /* The chunks that were ever written, as of chunks_slot. */
    uint64_t chunks_slot;
    /* The group was dropped, or a crash has undone its creation. A crash may undo the drop unless
     * it is durable. */
    bool dropped, drop_is_durable;
    /* The results of the last recovery. */
    bool found;
    struct paxos_log found_log;
    struct run found_runs[RUNS_MAX];
    uint64_t found_promised, found_commit, n_lost, *lost;
    bool found_needs_resync;
    struct membership found_committed, found_uncommitted;
};

struct store_test {
    /* A test may change these fields between t_init() and t_format(). */
    uint64_t seed, wal_bytes, extent_bytes, capacity_bytes, memory_bytes;
    uint32_t n_extents;
    struct meta_geometry geometry;
    struct store_options options;

    /* A test may change these fields at any time. */
    bool reads_for_client;
    bool has_no_peer;          /* The following groups get one voter instead of two. */
    bool may_lose;             /* A slot may have lost its value. */
    bool may_be_bad;           /* t_check_image() skips the blocks that the store calls bad. */
    bool write_twice;          /* Large writes get no slabs, so their data goes to the WAL. */
    bool room_comes_by_itself; /* t_append() fails instead of committing to make room. */
    uint8_t entry_flags;       /* For the following WRITE entries. */
    struct t_table_change table_change; /* For the following MEMBER entries. */
    /* The process crashes when `events` reaches crash_at, unless that is 0. An event is the
     * submission or the completion of an I/O operation. Reads count only with count_reads. */
    uint64_t crash_at, events;
    bool count_reads;
    enum sim_crash crash_how;

    struct sim_world *world;
    struct sim_dir *dir;
    struct sim_disk *superblock, *wal, *meta;
    struct superblock sb; /* As of the last start. */
    struct sim_reactor *sim;
    struct reactor *r;
    struct store *store;
    struct t_group group[T_GROUPS];
    unsigned n_groups;
    unsigned unmodelled_found; /* By the last recovery. */
    uint64_t next_id;
    bool ready, closed, formatted, crashed, room;
    int ready_err, fatal;
    char why[256];
    uint64_t bad_reported; /* The number of blocks that on_bad has named. */
    /* Blocks that crashed processes took without a reservation. t_stop() requires 0 (N6). */
    uint64_t overdrawn_blocks;
    struct list readings;
    unsigned reads; /* In flight. */
};

/* ---- The process ---- */

void t_init(struct store_test *t, uint64_t seed);
/* Sets a geometry of n extents that cannot grow. */
void t_set_extents(struct store_test *t, uint32_t n, uint64_t extent_bytes);
void t_format(struct store_test *t);
void t_free(struct store_test *t);
/* Starts a process that opens the store. Returns 0, the error of store_open() or on_ready, or
 * -ECANCELED if the process has crashed. */
int t_start(struct store_test *t);
/* Calls t_start(), compares the store with the model, and repeats the commits that it lacks. */
void t_start_ok(struct store_test *t);
void t_begin(struct store_test *t, uint64_t seed); /* t_init(), t_format() and t_start_ok() */
void t_close(struct store_test *t);                /* Closes the store, with a checkpoint. */
void t_stop(struct store_test *t);                 /* t_settle() and t_close() */
/* Compares the store with the model before and after a clean stop, audits it, and frees `t`. */
void t_end(struct store_test *t);
void t_crash(struct store_test *t, enum sim_crash how);
void t_run(struct store_test *t, uint64_t ns);
/* Waits until all operations are durable. */
void t_settle(struct store_test *t);
/* Starts a checkpoint and waits for its end. */
void t_checkpoint(struct store_test *t);
struct store_stats t_stats(const struct store_test *t);
struct credits t_credits(struct store_test *t, unsigned g);
/* Returns the number of operations of this kind that all disks have seen. */
uint64_t t_count_io(const struct store_test *t, enum sim_io kind);
/* Sets the time that a plain write to meta takes. A long time stops a checkpoint before its
 * checkpoint header.
 */
void t_set_meta_write_ns(struct store_test *t, uint64_t ns);
/* These functions look into the store. */
struct group *t_store_group(const struct store_test *t, unsigned g);
const struct slot_info *t_slot(const struct store_test *t, unsigned g, uint64_t slot);

/* ---- Operations ---- */

/* Creates a group and returns its index. Its id is the index plus 1. */
unsigned t_create(struct store_test *t, uint64_t size_blocks);
unsigned t_create_clone(struct store_test *t, uint64_t size_blocks); /* With LABEL_CLONE. */
/* Creates a group with the id of a dropped group. The size must differ, because it tells the two
 * apart after a recovery. */
unsigned t_create_again(struct store_test *t, unsigned dropped, uint64_t size_blocks);
void t_drop(struct store_test *t, unsigned g);
/* Returns true if the store would accept this entry now. */
bool t_fits(struct store_test *t, unsigned g, enum entry_kind kind, uint64_t block,
            uint32_t nblocks);
/* Waits until the entry fits, and appends it. The test fails if on_room does not end the wait. */
void t_append(struct store_test *t, unsigned g, enum entry_kind kind, uint64_t block,
              uint32_t nblocks);
/* Appends the entry without asking for room. */
void t_append_anyway(struct store_test *t, unsigned g, enum entry_kind kind, uint64_t block,
                     uint32_t nblocks);
/* Appends an entry of another store's model. It must be for the next slot. */
void t_append_spec(struct store_test *t, unsigned g, const struct t_spec *s);
void t_cut(struct store_test *t, unsigned g, uint64_t slot);
/* Tells the model that a resync has moved the log position to `slot`. `missed` has the last n
 * entries up to that slot. n is 0 if the group's own log has them. */
void t_note_resync_start(struct store_test *t, unsigned g, uint64_t slot,
                         const struct t_spec *missed, uint32_t n);
void t_resync_start_is_durable(struct store_test *t, unsigned g);
void t_promise(struct store_test *t, unsigned g, uint64_t counter);
void t_refill(struct store_test *t, unsigned g, uint64_t slot);
void t_commit(struct store_test *t, unsigned g, uint64_t slot); /* At most the durable slots. */
void t_commit_all(struct store_test *t);                        /* It calls t_settle() first. */
/* Passes the model's version of a block at this slot to store_repair(). *ret_err is 1 until the
 * repair has ended. */
void t_repair(struct store_test *t, unsigned g, uint64_t block, uint64_t slot, int *ret_err);
/* Performs one random operation on a random group. */
void t_random(struct store_test *t, uint32_t max_blocks);

/* ---- Steps that many tests share (store_steps.c) ---- */

/* Runs the simulator until the condition holds, for at most an hour of simulated time. */
#define T_UNTIL(t, condition)                                                           \
    for (uint64_t began_ns_ = (sim_wake((t)->sim), sim_now((t)->world)); !(condition);) \
    assert_true(sim_step((t)->world) && sim_now((t)->world) - began_ns_ < 3600 * NS_PER_S)

/* Formats and starts the store, and durably creates group 0. Call t_init() first. */
void t_set_up(struct store_test *t, uint64_t size_blocks);
/* t_crash() and t_start_ok() */
void t_restart(struct store_test *t, enum sim_crash how);
/* Stops and starts the store, but reads no block. No page of the map is in memory afterwards. */
void t_reopen(struct store_test *t);
/* Appends an entry, and waits until it is durable. */
void t_persist(struct store_test *t, unsigned g, enum entry_kind kind, uint64_t block, uint32_t n);
/* Appends an entry, and commits all entries. */
void t_apply(struct store_test *t, unsigned g, enum entry_kind kind, uint64_t block, uint32_t n);
/* Commits all entries, and writes a checkpoint. */
void t_save(struct store_test *t);
/* Runs `steps` on a new store from `begin` once for each I/O event, with a crash at that event. It
 * audits the disks, recovers twice, and passes the store to `end`. */
void t_crash_everywhere(void (*begin)(struct store_test *t, uint64_t seed),
                        void (*steps)(struct store_test *t), void (*end)(struct store_test *t));

/* One of t_find_data(), t_find_leaf() and t_find_heads(). */
typedef struct sim_disk *t_finder(struct store_test *t, unsigned g, uint64_t block,
                                  uint64_t *ret_off);
/* Flips one bit in a page of group 0. A second call restores the bit. */
void t_rot(struct store_test *t, t_finder *find, uint64_t block);
void t_rot_place(struct store_test *t, uint64_t place);
/* Makes a page of group 0 unreadable until it is written. */
void t_spoil(struct store_test *t, t_finder *find, uint64_t block);
/* Kills the process, and damages the headers of the newest batches above the WAL's tail. */
void t_crash_and_rot_newest(struct store_test *t, unsigned batches);
/* Reads up to 64 blocks of group 0, and returns one bit for each block that is bad or lost. */
uint64_t t_bad_blocks(struct store_test *t, uint64_t block, uint32_t n);
/* Returns the row of group 0's first region, and pointer i of a page of the map on the disk. */
struct region_row t_first_row(struct store_test *t);
struct pointer t_follow(struct store_test *t, struct pointer page, unsigned i);
/* Returns a copy of the disk, which t_free() frees. */
struct sim_disk *t_copy_disk(struct store_test *t, struct sim_disk *d);
/* For sim_disk_set_landing(): a crash loses every write that is not durable. */
bool t_lose_writes(void *user, struct sim_disk *d, uint64_t nth, uint64_t off);
/* Callbacks that set the bool, or store the error in the int, at `user`. */
void t_set_flag(void *user);
void t_note_error(void *user, int err);

static inline struct sim_range t_exactly(uint64_t ns)
{
    return (struct sim_range){ns, ns};
}

/* ---- Comparing the store with the model (store_check.c) ---- */

/* Starts a read. Its result is compared with the model at the read's applied slot. */
void t_read(struct store_test *t, unsigned g, uint64_t block, uint32_t nblocks);
void t_read_settle(struct store_test *t);
/* Reads and returns the result unchecked. The caller releases ret->buf. */
void t_read_now(struct store_test *t, unsigned g, uint64_t block, uint32_t nblocks,
                struct store_read *ret);
/* Reads, and returns only the error. */
int t_read_error(struct store_test *t, unsigned g, uint64_t block, uint32_t nblocks);
/* Frees the reads of a crashed process. */
void t_forget_reads(struct store_test *t);
/* Reads all blocks. In a group of more than 64 MiB, it skips the chunks that no entry wrote. */
void t_check_image(struct store_test *t, unsigned g);
/* Returns the error of store_value(). */
int t_value_error(struct store_test *t, unsigned g, uint64_t slot);
void t_check_values(struct store_test *t, unsigned g);

/* ---- Snapshots (store_snapshots.c) ---- */

/* These functions append a MEMBER entry. A snapshot is named by its slot. The deletion leaves a
 * bookmark if the slot is a multiple of 3. */
uint64_t t_snapshot(struct store_test *t, unsigned g);
void t_delete_snapshot(struct store_test *t, unsigned g, uint64_t slot);
/* Commits all entries, and waits until they are written back and all reclaim passes have ended. */
void t_reclaim(struct store_test *t);
/* Like t_read_now(), for any view. */
void t_read_view(struct store_test *t, unsigned g, uint64_t view, uint64_t block, uint32_t nblocks,
                 struct store_read *ret);
/* Returns the result of store_snapshot_space() for one snapshot, in blocks. */
uint64_t t_frees_blocks(struct store_test *t, unsigned g, uint64_t slot);
/* Compares the data, the status and the changes of one chunk with the model, in all views. */
void t_check_views(struct store_test *t, unsigned g, uint64_t chunk);

/* ---- The model (store_model.c) ---- */

void t_pattern(uint64_t content, uint8_t *to);
struct ballot t_ballot(uint64_t counter);
struct membership t_membership(uint64_t id);
struct entry *t_make_entry(struct store_test *t, const struct t_group *g, const struct t_spec *s);
uint32_t t_model_add_spec(struct t_group *g, const struct t_spec *s);
/* Records and performs an operation, and returns its sequence number. */
uint64_t t_model_add_op(struct t_group *g, struct t_op op);
/* Removes the operations that the last recovery did not find. The test fails if no prefix of the
 * operations explains the recovered log. */
void t_model_recover(struct t_group *g);
void t_model_free(struct t_group *g);
/* Brings g->chunks to this slot. Going back starts again at slot 0. */
void t_model_move(struct t_group *g, uint64_t slot);
/* Returns a block as of g->chunks_slot. */
struct t_block t_model_block(const struct t_group *g, uint64_t block);
/* Stores a chunk as of any slot in *ret. */
void t_model_chunk(const struct t_group *g, uint64_t chunk, uint64_t slot, struct t_chunk *ret);
/* Stores the snapshots with data as of a slot in ascending order, and returns their number. */
uint32_t t_model_snapshots(const struct t_group *g, uint64_t slot, uint64_t ret[SNAPSHOTS_MAX]);
uint32_t t_model_table_version(const struct t_group *g); /* At the end of the log. */
/* Returns the content of a block at any slot. */
uint64_t t_model_content(const struct t_group *g, uint64_t block, uint64_t slot);
/* Stores the block's bytes at this slot in `to`. */
void t_content(struct store_test *t, unsigned g, uint64_t block, uint64_t slot, uint8_t *to);

/* ---- The audit (store_audit.c) ---- */

struct t_audit {
    struct root header;
    /* The places in the bitmap, and those that the checkpoint header refers to. */
    uint64_t used, reachable;
    uint64_t groups, dropped_groups, regions, leaves;
    uint64_t versions;   /* The frozen versions. */
    uint64_t mapped;     /* The places of data blocks. */
    uint64_t bad_blocks; /* UNKNOWN or LOST, in chunks that are not stale. */
    uint64_t stale_chunks;
    char problem[256];
};
/* Reads the newest checkpoint header and everything that it refers to, without the store's code. It
 * checks the format, the contents and births of all views against the model (N2, N4), the sharing
 * (N3) and the bitmap (N5). It may be called after a crash, too. Returns NULL, or the first
 * problem. */
const char *t_audit_problem(struct store_test *t, struct t_audit *ret);
/* The test fails if there is a problem. */
void t_audit(struct store_test *t, struct t_audit *ret);
/* The test also fails if a block is bad, retired or leaked. */
void t_audit_clean(struct store_test *t);

/* These functions return a disk and store a byte offset in it. They follow the newest checkpoint
 * header, and return NULL if the block has no such page. */
struct sim_disk *t_find_data(struct store_test *t, unsigned g, uint64_t block, uint64_t *ret_off);
struct sim_disk *t_find_leaf(struct store_test *t, unsigned g, uint64_t block, uint64_t *ret_off);
struct sim_disk *t_find_heads(struct store_test *t, unsigned g, uint64_t block, uint64_t *ret_off);
struct sim_disk *t_find_place(struct store_test *t, uint64_t place, uint64_t *ret_off);
/* Returns the offset of a logical page in meta, or 0 if the page is absent. */
uint64_t t_find_meta_page(struct store_test *t, uint32_t page);
struct sim_disk *t_extent(struct store_test *t, uint32_t number); /* NULL if it does not exist. */

/* ---- Damage with valid checksums (store_forge.c) ---- */

/* Replaces a logical page of meta, and corrects the checksums of its index page and the checkpoint
 * header. */
void t_forge_meta_page(struct store_test *t, uint32_t page, const void *bytes);
/* These functions replace the page of heads or the leaf of a block, and correct the checksums above
 * it. The block's region must have the first row of the region table. */
void t_forge_heads(struct store_test *t, const struct map_page *heads);
void t_forge_leaf(struct store_test *t, uint64_t block, const struct map_page *leaf);

#endif
