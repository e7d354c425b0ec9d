/* SPDX-License-Identifier: Apache-2.0 */
/* The few facts that all modules of one store share.
 *
 * A module never calls a module above it. When its state changes, it calls env_kick(), and the
 * store checks all modules at the end of the reactor's iteration. */
#ifndef QBD_REPLICA_STORE_COMMON_ENV_H
#define QBD_REPLICA_STORE_COMMON_ENV_H

#include "base/io/io.h"
#include "replica/store/common/background.h"
#include "replica/store/common/util.h"

#define STORE_DRIVE_BYTES_PER_US 1000u

struct store_options {
    /* The overlay's size limit. A checkpoint starts at half of it. The default is 256 MiB. */
    uint64_t overlay_bytes;
    uint64_t map_cache_bytes; /* The default is 512 MiB. */
    /* A dirty store that is idle for this long starts a checkpoint. The default is 5 s. */
    uint64_t checkpoint_idle_ns;
    /* How long a checkpoint waits for unreadable pages of a map whose blocks no peer has supplied.
     * The default is 5 minutes. */
    uint64_t map_wait_ns;
    unsigned write_back_depth; /* The default is 16. */
    bool direct_reads;         /* Client reads also bypass the host's page cache. */
    bool keep_space;           /* Free space is not returned to the host's file system. */
    /* See wal_set_small_in_flight(). The default is WAL_IN_FLIGHT_MAX. */
    unsigned wal_small_in_flight;
    /* The rate that is assumed for the drive when a flush is weighed against writing data twice
     * (docs/internals/large-writes.md#7-choosing-the-path). With 0, flushes count as free. */
    unsigned drive_bytes_per_us;
    bool salvages; /* The store writes nothing, and passes over damage (salvage.h). */
};

struct store_env {
    struct reactor *reactor;
    struct store_options options;
    bool ready;   /* Recovery has ended. */
    bool closing; /* No background work may begin. */
    bool dead;    /* Essential I/O has failed. The store writes nothing any more. */
    void (*on_fatal)(void *user, int err, const char *what);
    void *user;

    bool kicked;
    /* A caller was refused for lack of room and waits for on_room. */
    bool caller_waits;
    bool room_changed;
    bool checkpoint_requested;
    /* Counts the changes that a checkpoint would save. */
    uint64_t changes;
    /* Background work is done in small pieces until this time, because clients are active. */
    uint64_t clients_until_ns;
    struct background background;
    /* The number of reads and other operations in flight. Closing waits for them. */
    uint32_t n_operations;

    /* Tokens number the WAL records of all groups in one order. */
    uint64_t token, durable_token;

    /* A checkpoint begins a new read phase, and writes nothing until all reads of the previous read
     * phase have ended. So no place is overwritten or reused while it is being read. */
    uint64_t read_phase;
    uint32_t n_reads[2]; /* indexed by the lowest bit of the read phase */
};

static inline void env_kick(struct store_env *env)
{
    env->kicked = true;
}

/* Records a change that the next checkpoint must save. */
static inline void env_note_change(struct store_env *env)
{
    env->changes++;
    env_kick(env);
}

/* Records that a request that was refused for lack of room may succeed now. */
static inline void env_note_room(struct store_env *env)
{
    env->room_changed = true;
    env_kick(env);
}

static inline void env_request_checkpoint(struct store_env *env)
{
    env->checkpoint_requested = true;
    env_kick(env);
}

/* Marks the store as dead. Only the first failure is reported. */
static inline void env_fail(struct store_env *env, int err, const char *what)
{
    if (env->dead)
        return;
    env->dead = true;
    env_kick(env);
    if (env->on_fatal)
        env->on_fatal(env->user, err, what);
}

static inline bool env_has_clients(const struct store_env *env)
{
    return io_iteration_now(env->reactor) < env->clients_until_ns;
}

static inline uint64_t env_next_token(struct store_env *env)
{
    return ++env->token;
}

static inline void env_begin_operation(struct store_env *env)
{
    env->n_operations++;
}

static inline void env_end_operation(struct store_env *env)
{
    assert(env->n_operations > 0);
    if (--env->n_operations == 0 && env->closing)
        env_kick(env);
}

/* Returns the read phase that the caller must pass to env_end_read(). */
static inline uint64_t env_begin_read(struct store_env *env)
{
    env->n_reads[env->read_phase & 1]++;
    return env->read_phase;
}

static inline void env_end_read(struct store_env *env, uint64_t read_phase)
{
    assert(env->n_reads[read_phase & 1] > 0);
    if (--env->n_reads[read_phase & 1] == 0 && read_phase != env->read_phase)
        env_kick(env);
}

#endif
