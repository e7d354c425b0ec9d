/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A replica, or one shard of a replica (shards.h). It runs the acceptor of every group that is
 * placed on it, with one listener and one store. It links the network connections, the pure
 * acceptor (consensus/) and the store.
 *
 * Invariants:
 * - No request is answered before recovery ends, because the listener opens only then
 *   (docs/internals/store.md#recovery, step 6).
 * - A reply that depends on a record is sent once that record is durable, in the order of the
 *   acceptor's effects.
 * - A message for another identity, another cluster or an unknown group is refused. It is never
 *   answered as if the log were empty.
 */
#ifndef QBD_REPLICA_REPLICA_H
#define QBD_REPLICA_REPLICA_H

#include "replica/shard/shard.h"

struct replica_options {
    /* Has the addresses of the peers and the bounds of resyncs. It must outlive the replica. */
    struct book *book;
    const struct superblock *superblock; /* Identifies this replica. It is copied. */
    const char *listen_address;
    struct tls *tls; /* Used for all connections. NULL means plain text. */
    int pid;         /* The process ID that the status reports. */
    struct drive drive;
    struct volatility volatility;
    /* Optional. It is called when an operator has changed the class, and must not block. */
    void (*save_class)(const char *name);
    struct store_devices devices;
    struct shards *shards; /* Set by shards_open_one(). */
    struct store_options store;
    /* The memory for entries that wait for the store. 0 selects an eighth of the arena. */
    uint64_t backlog_bytes;
    /* The rate of the background scrub. With 0, a scrub runs only when an operator requests it. */
    uint64_t scrub_bytes_per_s;
    /* The time from the end of one scrub pass to the start of the next. */
    uint64_t scrub_interval_ns;
};

/* Starts the recovery, which ends with cb->on_ready. Returns 0 or -errno. The caller owns *ret. */
MUST_USE int replica_open(struct reactor *r, const struct replica_options *o,
                          const struct replica_callbacks *cb, struct replica **ret);
/*
 * Returns the address that the listener is bound to. The string is valid only for the first shard,
 * from a successful on_ready until replica_close().
 */
const char *replica_bound_address(const struct replica *r);
/* Stops the replica cleanly: it accepts no new work, writes a checkpoint and calls `done`. */
void replica_close(struct replica *r, void (*done)(void *user), void *user);
/* Call it after replica_close() has called `done`. */
void replica_free(struct replica *r);

/*
 * Starts a listener for a replica that has lost durable state or has failed too often in a short
 * time. It answers STATUS with the reason `why`, INVENTORY without any member, and BOOK. It uses
 * neither the devices nor the store. `why` is not copied and must live as long as the reactor.
 * Returns 0, or -errno if it cannot listen.
 */
MUST_USE int replica_open_failed(struct reactor *r, const struct replica_options *o,
                                 bool has_lost_state, const char *why);

/* Opens the listener. Returns 0, or -errno with a sentence in `why`. */
int replica_listen(struct replica *r, struct why *why);
/* Starts normal operation. Call it when all shards have recovered. */
void replica_begin(struct replica *r);

#endif
