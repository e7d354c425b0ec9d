/* SPDX-License-Identifier: Apache-2.0 */
/* The pace of write-back (docs/internals/store.md#pace).
 *
 * A write-back at full speed is a burst, in which every append to the WAL waits behind it on the
 * same disk. While clients are active, write-back therefore follows their appends and the clock,
 * and ends just before the next checkpoint is due.
 *
 * A write-back that a resync waits for also runs in the turns of background work.
 *
 * Invariant: no write-back waits forever, because the allowance grows with time. */
#ifndef QBD_REPLICA_STORE_WRITE_THROTTLE_H
#define QBD_REPLICA_STORE_WRITE_THROTTLE_H

#include "replica/store/common/env.h"

/* The current conditions, which the checkpoint updates before it advances write-back. */
struct throttle_input {
    bool gentle;       /* Clients are active, and there is no shortage. Otherwise nothing waits. */
    bool resync_waits; /* A resync needs the end of this write-back. */
    bool resync_is_urgent;
    uint64_t resync_floor_bytes_per_s; /* 0 unless resyncs have filled the generation. */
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
    struct background_piece piece;
    uint32_t piece_bytes, piece_writes; /* The writes that the running piece has begun. */
};

/* Starts to pace a write-back of total_bytes. */
void throttle_begin(struct throttle *t, struct store_env *env, uint64_t total_bytes);
/* Cancels the timer. It may be called on a zeroed struct. */
void throttle_end(struct throttle *t);
/* Returns `used` as a fraction of `room`, for throttle_input.room_used. */
uint32_t throttle_fraction(uint64_t used, uint64_t room);
/* Returns true if more may be written now. Otherwise env_kick() follows when it may be. */
bool throttle_allows(struct throttle *t);
/* The same for one more write, beside those in flight. */
bool throttle_allows_write(struct throttle *t, unsigned n_in_flight);
/* Counts a write that begins. Only its data_bytes are a part of total_bytes. */
void throttle_note_write(struct throttle *t, uint32_t bytes, uint32_t data_bytes);
/* Call it when the last write in flight has ended. */
void throttle_note_idle(struct throttle *t);

static inline void throttle_took(struct throttle *t, uint64_t bytes)
{
    t->done_bytes += bytes;
}

static inline bool throttle_takes_turns(const struct throttle *t)
{
    return t->input.gentle && t->input.resync_waits;
}

#endif
