/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The connections of one thread to the replicas: one for each shard that its groups use. They carry
 * the links of all these groups (replica_link.h, docs/internals/load.md).
 *
 * Invariants:
 * - A connection with links reconnects by itself, with jittered backoff.
 * - The thread has one handshake at a time with each daemon, besides those of beat connections.
 * - Only a fault of the whole peer ends a connection. The fault of a group resets its link.
 */
#ifndef QBD_NBDSERVER_VOLUME_GROUP_CONNECTION_POOL_H
#define QBD_NBDSERVER_VOLUME_GROUP_CONNECTION_POOL_H

#include "base/io/error.h"
#include "base/io/fair_queue.h"
#include "nbdserver/volume/group/beat_connection.h"

#define BACKOFF_MIN_NS (20 * NS_PER_MS)
#define BACKOFF_MAX_NS (1000 * NS_PER_MS)
#define PROBE_INTERVAL_NS (2 * NS_PER_S)
/* A connection or link is given up when a question has had no answer for this many leases. */
#define SILENT_LEASES 5u

struct replica_link;

/* The groups with a voter that has fallen behind because of the holder's link (chain.c). */
struct starved_groups {
    uint64_t newest; /* The id of the group that has reported it last. */
    /* The times at which the reports of that group, and of all others, expire. */
    uint64_t newest_until_ns, others_until_ns;
};

struct connection_pool {
    struct endpoint self;
    enum dialer_use use; /* DIALER_DATA, unless the owner changes it before the first connection. */
    struct list connections;
    struct timer tick;
    uint64_t ticked_ns, book_digest;
    char own_address[ADDRESS_MAX_BYTES];
    uint32_t n_starting; /* The sessions of this thread that are starting (session.c). */
    /* The time since the last tick in which entries have waited for the network, and its end. */
    uint64_t network_wait_ns, network_waited_until_ns;
    uint64_t network_wait_percent; /* The moving average of its share, as of the last tick. */
    bool network_is_limit;         /* That share is large. */
    struct starved_groups starved;
    uint64_t fast_bytes_per_s; /* The path to a host is fast if it has carried this rate (F8). */
};

/* Probes are large messages. They find a broken path before a write depends on it. */
struct probes {
    uint64_t sent_ns;     /* 0 before the first probe of the present TCP connection. */
    uint64_t answered_ns; /* 0 before the first answer. */
    /* The peer has handled all messages that were sent before this time, except for entries. */
    uint64_t handled_ns;
    /* Since then a probe is unanswered, or there is no connection to send one on. Otherwise 0. */
    uint64_t unanswered_since_ns;
    uint64_t round_trip_ns; /* That of the last answered probe. */
    uint32_t n_unanswered;  /* Each TCP connection adds at most one. */
};

struct shard_connection {
    struct list link;
    struct connection_pool *pool; /* NULL while it waits to be freed. */
    struct node disk;             /* As the book last described it. */
    uint32_t shard, n_shards;     /* n_shards is 1 until a HELLO says more. */
    struct dialer dialer;
    struct timer retry;
    uint64_t backoff_ns, failed_ns;
    bool waits_for_handshake; /* Another connection to the same daemon is in its handshake. */
    struct error_filter log_filter;
    uint64_t used_ns;  /* When it last had a link. */
    uint64_t asked_ns; /* Since when no byte has moved while a question is open, or 0. */
    uint64_t asked_end, delivery_mark; /* For conn_is_delivering(). */
    uint64_t saturated_ns;             /* When bytes last moved while the probes were late, or 0. */
    struct beat_connection *beats;     /* NULL until this TCP connection has carried a probe. */
    struct probes probes;
    uint64_t full_since_ns;      /* Since when the first link in `queue` waits for room. */
    uint64_t acknowledged_bytes; /* By the peer's host, when the last such wait ended. */
    uint64_t ticked_bytes;       /* The bytes that were queued until the last tick. */
    uint64_t bytes_per_s;        /* The rate between the last two ticks. */
    uint64_t fast_until_ns;
    /* The remaining fields belong to replica_link.c. */
    struct list links;
    struct hash links_by_number;
    uint16_t last_number;
    struct fair_queue queue;   /* The links that have an entry to send. */
    struct replica_link *turn; /* This link may send one entry. */
};

/* `name` is that of this daemon. The book and `tls`, which may be NULL, must outlive the pool. */
struct connection_pool *connection_pool_new(struct reactor *r, const struct book *book,
                                            const char *name, struct tls *tls);
/* All links must have stopped. Open connections free themselves in a later iteration. */
void connection_pool_free(struct connection_pool *pool);
/* Returns the connection to the shard that has this member, as far as the shards are known. */
struct shard_connection *connection_pool_get(struct connection_pool *pool,
                                             const struct uuid *member, uint64_t group);
/* Makes a closed connection try soon, because it has a new link. */
void shard_connection_wake(struct shard_connection *c);
/* Starts the limit for silence, unless it runs. Call it after sending a question. */
void shard_connection_ask(struct shard_connection *c);
/* Returns the time of a round trip if the connection works but is saturated, and otherwise 0. */
uint64_t shard_connection_delay_ns(const struct shard_connection *c);
/* Sets the timer to between half of *backoff_ns and all of it, and doubles it up to max_ns. */
void connection_back_off(struct reactor *r, struct timer *t, uint64_t *backoff_ns, uint64_t max_ns);

#endif
