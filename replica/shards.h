/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Presents the shards of a replica as a single replica
 * (docs/internals/threads.md#3-the-replicas-shards). This module starts and stops the shards, and
 * handles operator requests that concern all of them.
 *
 * Invariants:
 * - A shard is accessed only in the loop of its own reactor. A call to another shard travels as a
 *   message and returns as a message. Several shards may share a reactor.
 * - Only the first shard listens, writes the superblock, and answers requests that concern all
 *   shards.
 * - A group exists only in the shard that shard_of_group() names.
 */
#ifndef QBD_REPLICA_SHARDS_H
#define QBD_REPLICA_SHARDS_H

#include "base/io/call.h"
#include "base/proto/wire.h"
#include "replica/replica.h"

/* The status lists a thread as missing if it has not replied within this time. */
#define SHARDS_STATUS_WAIT_NS NS_PER_S

/* The result of a shard's recovery. */
struct shard_start {
    struct reactor_call call;
    int err;
    char why[256];
};

struct shards {
    unsigned n;
    struct replica *replica[SHARDS_MAX];
    struct replica_callbacks cb;
    /* This field and those below belong to the first shard, unless their comments say otherwise. */
    atomic_uint moving;      /* Counts connections and messages in transit. All shards update it. */
    atomic_ullong last_pass; /* The last scrub pass number. All shards update it. */
    /* Each shard writes its own element, and all shards read them. */
    _Atomic enum dir_fault storage_fault[SHARDS_MAX];
    struct shard_start start[SHARDS_MAX];
    unsigned n_started;
    bool refused;
    struct reactor_call stop[SHARDS_MAX];
    unsigned n_stopped;
    void (*stopped)(void *user);
    void *stopped_user;
    uint32_t n_calls; /* The number of calls that have not returned. */
};

/*
 * Initializes `sh` for n shards. Call it before any shard is opened. With n == 1, the replica
 * behaves exactly as it does without this module. cb->on_ready is called once for all shards, in
 * the first shard's loop. cb->on_fatal is called in the loop of the shard that failed.
 */
void shards_init(struct shards *sh, unsigned n, const struct replica_callbacks *cb);
/*
 * Opens the shard o->devices.shard with replica_open(). Call it in the thread of reactor r while no
 * loop runs. Open shard 0 first, on the first reactor of the process. Returns 0 or -errno.
 */
MUST_USE int shards_open_one(struct shards *sh, struct reactor *r, const struct replica_options *o);
/* Calls replica_close() on all shards, and then `done`. Call it in the first shard's loop. */
void shards_close(struct shards *sh, void (*done)(void *user), void *user);
/*
 * Calls replica_free() on all shards, after shards_close() and the reactors' last iterations.
 * Returns false and frees nothing if a call or a connection is still in transit between shards.
 */
bool shards_free(struct shards *sh);

/* ---- For the replica's own code, to be called in a shard's loop ---- */
struct connection;

/* Reports that the shard's recovery has ended (err 0) or failed (-errno). `why` is copied. */
void shards_recovered(struct replica *r, int err, const char *why);
/* Returns the shard that must handle a frame. */
struct replica *shards_home(struct replica *r, const struct wire_header *h);
/* The first shard handles STATUS, FIND and SCRUB for all shards with these functions. */
void shards_status(struct connection *s, const struct msg *m);
void shards_find(struct connection *s, const struct msg *m);
void shards_scrub(struct connection *s, const struct msg *m);

static inline uint64_t shards_next_pass(struct shards *sh)
{
    return atomic_fetch_add(&sh->last_pass, 1) + 1;
}

#endif
