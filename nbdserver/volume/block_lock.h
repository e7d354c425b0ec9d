/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Locks on ranges of blocks. They order a read-modify-write against other writes of the same block.
 *
 * Writes of whole blocks take shared locks, which are compatible because the slots order these
 * writes. A sub-block write reads its block, merges the new bytes and writes the block back. It
 * takes an exclusive lock, which conflicts with every overlapping lock.
 *
 * Locks are granted in FIFO order: a lock waits for every earlier conflicting lock, whether that is
 * held or waiting. So no lock starves. There is no deadlock, because an owner that holds a lock
 * waits for no other lock.
 *
 * Invariant: `blockers` is the number of earlier conflicting locks in the table. A lock is held if
 * and only if blockers == 0.
 *
 * Without sub-block writes, acquiring and releasing take O(1) time. Otherwise the time is linear in
 * the number of locks of the other kind.
 */
#ifndef QBD_NBDSERVER_VOLUME_BLOCK_LOCK_H
#define QBD_NBDSERVER_VOLUME_BLOCK_LOCK_H

#include "base/util/list.h"
#include "base/util/types.h"

struct block_lock {
    struct list link; /* In one of the table's lists while the lock is held or waiting. */
    uint64_t block, nblocks;
    uint64_t seq; /* The order of arrival. */
    uint32_t blockers;
    bool exclusive;
    /*
     * Called when a lock that had to wait is granted. It must not call the table's functions, so it
     * should record the event and act later.
     */
    void (*granted)(struct block_lock *l);
};

struct block_locks {
    /* Each list is in the order of arrival. A downgraded lock moves to the end of `shared`. */
    struct list shared, exclusive;
    uint64_t next_seq;
};

void block_locks_init(struct block_locks *t);
bool block_locks_empty(const struct block_locks *t);
/* Returns true if a lock of one of these blocks is held or awaited. */
bool block_locks_overlap(const struct block_locks *t, uint64_t block, uint64_t nblocks);
/*
 * Requests a lock on nblocks > 0 blocks. Returns true if the lock is held at once. Otherwise
 * granted() is called later.
 */
MUST_USE bool block_lock_acquire(struct block_locks *t, struct block_lock *l, uint64_t block,
                                 uint64_t nblocks, bool exclusive,
                                 void (*granted)(struct block_lock *l));
/*
 * Turns a held exclusive lock into a shared lock. Call it when the owner's entry has its place in
 * the order of slots. Later writes of whole blocks may then proceed, while later exclusive locks
 * keep waiting.
 */
void block_lock_downgrade(struct block_locks *t, struct block_lock *l);
/* Releases a held lock, or cancels a waiting lock. */
void block_lock_release(struct block_locks *t, struct block_lock *l);

static inline bool block_lock_held(const struct block_lock *l)
{
    return l->blockers == 0;
}

#endif
