/* SPDX-License-Identifier: Apache-2.0 */
/* The pace of write-back (docs/internals/store.md#pace).
 *
 * A write-back at full speed is a burst, in which every append to the WAL waits behind it on the
 * same disk. While clients are active, write-back therefore follows their appends and the clock,
 * and ends just before the next checkpoint is due.
 *
 * Invariant: no write-back waits forever, because the allowance grows with time. */
#ifndef QBD_REPLICA_STORE_WRITE_THROTTLE_H
#define QBD_REPLICA_STORE_WRITE_THROTTLE_H

#include "replica/store/common/env.h"

/* The current conditions, which the checkpoint updates before it advances write-back. */
struct throttle_input {
    bool gentle;       /* Clients are active, and there is no shortage. Otherwise nothing waits. */
    bool resync_waits; /* A resync needs the end of this write-back. */
    uint64_t resync_bytes_per_s; /* The rate of the resyncs that filled the generation, or 0. */
    /* How much of the room that may be used during this write-back has been used, from 0 to
     * THROTTLE_ALL. */
    uint32_t room_used;
};
#define THROTTLE_ALL 65536u

struct throttle {
    struct store_env *env;
    struct throttle_input input;
    uint64_t total_bytes, done_bytes;
    uint64_t began_ns;
    struct timer timer;
};

/* Starts to pace a write-back of total_bytes. */
void throttle_begin(struct throttle *t, struct store_env *env, uint64_t total_bytes);
/* Cancels the timer. It may be called on a zeroed struct. */
void throttle_end(struct throttle *t);
/* Returns `used` as a fraction of `room`, for throttle_input.room_used. */
uint32_t throttle_fraction(uint64_t used, uint64_t room);
/* Returns true if more may be written now. Otherwise env_kick() follows when it may be. */
bool throttle_allows(struct throttle *t);
/* Returns the number of writes that may be in flight. */
unsigned throttle_depth(const struct throttle *t);

static inline void throttle_took(struct throttle *t, uint64_t bytes)
{
    t->done_bytes += bytes;
}

#endif
