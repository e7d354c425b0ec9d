/* SPDX-License-Identifier: Apache-2.0 */
/* A replica for tests of the front end, in a simulated process. It has the real acceptor and
 * wire protocol, but keeps its blocks in memory. A test can inject faults.
 *
 * A record counts as durable after a delay, but does not survive the process. Catch-up copies
 * from the memory of the other fake replicas. */
#ifndef QBD_TESTS_LIB_NBDSERVER_FAKE_REPLICA_H
#define QBD_TESTS_LIB_NBDSERVER_FAKE_REPLICA_H

#include "base/rpc/server.h"
#include "consensus/acceptor.h"
#include "tests/sim/world/simio.h"

#define FAKE_BLOCKS 1024u
#define FAKE_SLOTS 65536u
#define FAKE_EFFECTS 8192u

/* The volume itself, or one of its snapshots. */
struct fake_view {
    struct uuid id;
    uint8_t (*block)[BLOCK_SIZE];
    bool zero[FAKE_BLOCKS];
    uint32_t crc[FAKE_BLOCKS];
    uint64_t birth[FAKE_BLOCKS]; /* 0 if the block was never written */
    struct fake_view *older;
};

struct fake_replica {
    struct sim_world *world;
    struct sim_reactor *sim;
    struct reactor *reactor;
    struct book *book;
    struct server server;
    struct uuid identity; /* as HELLO says them */
    char name[NAME_MAX_BYTES];
    struct acceptor *acceptor;
    struct acceptor_effects effects;
    struct entry *entry[FAKE_SLOTS]; /* by slot */
    uint64_t applied;
    struct fake_view head; /* its `older` starts the list of all snapshots that were ever taken */
    struct group_table *table;
    struct list held, reads;
    uint64_t seq, durable_target;
    struct timer durable_timer, read_timer, catchup_timer;
    bool durable_pending, catchup_pending;
    struct log_pos catchup_target;
    struct fake_replica *peer;
    unsigned n_peers;
    struct stamp stamp;       /* it passes only the checks that this stamp covers */
    struct peer_stamps saved; /* returned with each promise */
    /* faults and knobs */
    struct sim_range durable_ns, read_ns;
    bool bad[FAKE_BLOCKS];      /* answers BAD */
    bool hangs[FAKE_BLOCKS];    /* never answers a read that begins here */
    bool corrupt[FAKE_BLOCKS];  /* answers with a flipped bit */
    const char *refuses;        /* every HELLO, for this reason */
    bool absent;                /* says that it has no such group */
    bool is_deaf;               /* ignores every request after the handshake */
    bool mute_reads;            /* takes READs and TABLEs and never answers */
    bool applying_gives_credit; /* an applied entry adds its blocks to the credits */
    bool reports_holes;         /* The status of a zero block says that it has no place. */
    uint32_t behind;            /* so many READs are answered BEHIND */
    uint64_t n_reads, n_data, n_status_extents, n_cached; /* n_cached: blocks */
    uint64_t n_tables;
};

/* host is "replica-N"; it listens on "replica-N:7000". peers: all fakes, itself included. */
void fake_replica_open(struct fake_replica *f, struct sim_world *w, const char *host,
                       const struct uuid *cluster, const struct uuid *identity,
                       const struct membership *members, uint64_t group, struct fake_replica *peers,
                       unsigned n_peers);
/* Frees what it has; the world's process ends with it. */
void fake_replica_close(struct fake_replica *f);
void fake_replica_set_credits(struct fake_replica *f, uint64_t blocks, bool growing);
/* Cuts every connection to it. */
void fake_replica_drop_connections(struct fake_replica *f);

#endif
