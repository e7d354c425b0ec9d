/* SPDX-License-Identifier: Apache-2.0 */
/* The shards of one replica, as one to the outside (docs/internals/threads.md section 3): who has
 * which group, the beginning, what operators ask of all, and the end.
 *
 * What always holds: a shard is touched in its own reactor's loop alone; what another is to do goes
 * there as a message and comes back as one. The first shard listens, keeps the superblock, answers
 * what concerns all, and alone decides where a new group goes. Several shards may share a reactor.
 */
#ifndef QBD_REPLICA_SHARDS_H
#define QBD_REPLICA_SHARDS_H

#include "base/proto/wire.h"
#include "replica/replica.h"

#define SHARDS_STATUS_WAIT_NS \
    NS_PER_S /* a thread that does not say its part by then is named as missing */

/* There and back. */
struct shard_call {
    struct reactor_msg msg;
    struct shards *shards;
    struct replica *to;
    void (*there)(struct shard_call *c); /* in to's loop: shard_return(c) follows, now or later */
    void (*back)(struct shard_call *c);  /* in the first's */
};

struct shard_place {
    uint64_t group;
    unsigned shard;
};

/* What a shard found on its disk. */
struct shard_start {
    struct shard_call call;
    int err;
    char why[256];
    unsigned n_groups;
    uint64_t group[GROUPS_MAX];
};

struct shards {
    unsigned n;
    struct replica *replica[SHARDS_MAX];
    struct replica_callbacks cb;
    /* Where groups are. The first's loop adds to them, everybody reads; one that is there stays as
     * it is. */
    struct shard_place place[SHARDS_MAX * GROUPS_MAX];
    atomic_uint n_places;
    unsigned
        n_groups[SHARDS_MAX]; /* the first's, as all that follows but where it says otherwise */
    atomic_uint moving;       /* connections on their way; everybody's */
    atomic_ullong last_pass;  /* of the scrubs; everybody's */
    _Atomic enum dir_fault
        storage_fault[SHARDS_MAX]; /* each shard writes its own, and all shards read them */
    struct shard_start start[SHARDS_MAX];
    unsigned n_started;
    bool refused;
    struct shard_call stop[SHARDS_MAX];
    unsigned n_stopped;
    void (*stopped)(void *user);
    void *stopped_user;
    uint32_t n_calls; /* that have not come back */
};

/* Before any shard is opened. With n == 1 the replica is by itself, and nothing is as it would not
 * be without this. cb.on_ready is called once for all, in the first's loop; cb.on_fatal in the loop
 * of the shard that failed. */
void shards_init(struct shards *sh, unsigned n, const struct replica_callbacks *cb);
/* replica_open(), in the thread of the reactor r, while none of the loops runs; shard 0 first,
 * whose reactor is the process's first. o->devices.shard says which one it is. */
MUST_USE int shards_open_one(struct shards *sh, struct reactor *r, const struct replica_options *o);
/* In the first's loop: as replica_close() of all. */
void shards_close(struct shards *sh, void (*done)(void *user), void *user);
/* After that, and the reactors' last turns: replica_free() of all. False, and nothing is freed,
 * when something is left. */
bool shards_free(struct shards *sh);

/* ---- for the shards' own code, in a shard's loop ---- */
struct connection;

/* Recovery is over, or failed. */
void shards_recovered(struct replica *r, int err, const char *why);
/* The shard that a frame is for. What concerns all is for the first, and so is a group that nobody
 * has; but a new one gets its place. */
struct replica *shards_home(struct replica *r, const struct wire_header *h);
/* What the first answers for all. */
void shards_status(struct connection *s, const struct msg *m);
void shards_address(struct connection *s, const struct msg *m);
void shards_scrub(struct connection *s, const struct msg *m);

static inline uint64_t shards_next_pass(struct shards *sh)
{
    return atomic_fetch_add(&sh->last_pass, 1) + 1;
}

#endif
