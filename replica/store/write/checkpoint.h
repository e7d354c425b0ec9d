/* SPDX-License-Identifier: Apache-2.0 */
/* A checkpoint writes the overlay back and makes a new checkpoint header durable
 * (docs/internals/store.md#checkpoint). It goes through these states:
 *  - COMMIT: append COMMIT records, cut the WAL at position C, copy forward the entries that have
 *    long been uncommitted, and freeze the overlay. Then wait until those records are durable and
 *    the earlier reads have ended. Only data that a durable commit covers is written back.
 *  - WRITE_BACK: nothing that the current checkpoint header refers to is overwritten, except data
 *    blocks whose newer contents are in the WAL from its redo position on, or will be fetched
 *    again.
 *  - FLUSH: flush the extents. Pages of the map are flushed together with the data, because nothing
 *    refers to either before the checkpoint header does.
 *  - CONFIRM: wait for the records of large writes that the checkpoint header depends on.
 *  - META: write the changed pages of meta, and then the checkpoint header. Only then do released
 *    blocks become free, may the WAL before the new tail be overwritten, and do the logs' floors
 *    rise.
 *
 * Invariants:
 *  - Only one checkpoint runs at a time.
 *  - The group pages describe the state at C.
 *  - tail <= redo <= C, and redo is at or before every entry above its group's applied slot.
 *    Only an entry whose copy has rotted may lie earlier, and the tail then stays before it. */
#ifndef QBD_REPLICA_STORE_WRITE_CHECKPOINT_H
#define QBD_REPLICA_STORE_WRITE_CHECKPOINT_H

#include "replica/store/disk/meta.h"
#include "replica/store/write/budget.h"
#include "replica/store/write/log_space.h"
#include "replica/store/write/write_back.h"

enum checkpoint_state {
    CHECKPOINT_IDLE,
    CHECKPOINT_COMMIT,
    CHECKPOINT_WRITE_BACK,
    CHECKPOINT_FLUSH,
    CHECKPOINT_CONFIRM,
    CHECKPOINT_META,
};

struct checkpoint {
    /* Set by the owner. The other fields start at zero. */
    struct store_env *env;
    struct wal *wal;
    struct meta *meta;
    struct extents *extents;
    struct large *large;
    struct blocks *blocks;
    struct budget *budget;
    struct log_space *log_space;
    struct write_back *write_back;
    /* The group's floor has risen. */
    void (*on_floor)(void *user, struct group *g);
    /* The checkpoint header is durable, and the checkpoint has ended. */
    void (*on_checkpoint)(void *user);
    void *user;

    /* Set by the resync module. */
    uint32_t n_urgent; /* The groups that wait for checkpoints to begin a resync. */
    bool resync_is_urgent;
    uint64_t resync_floor_bytes_per_s;

    enum checkpoint_state state;
    uint64_t n_done;
    uint64_t saved_changes;          /* env.changes at the last freeze. */
    uint64_t token;                  /* The records that must be durable before the next step. */
    uint64_t wal_room;               /* How much of the WAL may be appended during write-back. */
    uint64_t slabs_taken, slab_room; /* Likewise for large writes, in blocks. */
};

/* Returns true if a checkpoint would save something. */
bool checkpoint_is_useful(const struct checkpoint *c);
/* Returns true if a checkpoint should start now, because some resource is getting short. */
bool checkpoint_is_wanted(struct checkpoint *c);
/* No checkpoint may be running. It ends with on_checkpoint, or with env_fail(). */
void checkpoint_start(struct checkpoint *c);
/* Continues a running checkpoint. Call it whenever the store was kicked. */
void checkpoint_advance(struct checkpoint *c);

#endif
