/* SPDX-License-Identifier: Apache-2.0 */
/* Shares the time of a drive and its link between clients and background work: resync,
 * verification and scrub (docs/internals/load.md#background-work).
 *
 * Background work consists of pieces, which wait in one fair queue. It earns credit as time passes,
 * and spends it only while a client waits at the same time.
 *
 * Invariants:
 * - A piece starts by its deadline. The owner of a piece without one must be able to do without it.
 * - No client is held for long, even if a piece or another request hangs. */
#ifndef QBD_REPLICA_STORE_COMMON_BACKGROUND_H
#define QBD_REPLICA_STORE_COMMON_BACKGROUND_H

#include "base/io/fair_queue.h"
#include "base/io/io.h"

/* The usual size of a piece. Beside clients, a slow drive has only this much at a time. */
#define BACKGROUND_PIECE_BYTES (1u << 20)

/* The flows of the queue. Each connection of a peer has a further one, FLOW_PEERS plus its id. */
enum background_flow { FLOW_WRITE_BACK = 1, FLOW_VERIFY, FLOW_SCRUB, FLOW_PEERS };

/* What a shard is doing, as a set of flags. */
enum background_activity {
    CLIENTS_RECENT = 1,    /* A client has sent a request in the last CLIENTS_NS. */
    CLIENTS_WAIT = 2,      /* A request is in the store, or waits for it. */
    CLIENTS_CHARGED = 4,   /* The store has requests that a hold would have kept out. */
    CLIENTS_SEND = 8,      /* Blocks for a front end wait for the link. */
    BACKGROUND_SENDS = 16, /* Blocks for a peer wait for the link. */
    BACKGROUND_RUNS = 32,
    BACKGROUND_HOLDS = 64,
};

/* It is embedded in its owner, and starts zeroed. The owner sets the first five fields. */
struct background_piece {
    void (*start)(struct background_piece *p);
    uint64_t flow;
    uint32_t bytes;
    bool is_urgent;       /* It restores redundancy, and gets the larger share. */
    uint64_t deadline_ns; /* It starts at this time even without credit. 0 means never. */
    enum { PIECE_IDLE, PIECE_WAITING, PIECE_RUNNING } state;
    struct fair_item item;
    struct list link;
    uint64_t started_ns;
};

/* Connects the shard's clients, and the other shards of the drive. */
struct background_clients {
    /* Returns the shard's flags up to BACKGROUND_SENDS. Those of the link are needed only if
     * `with_link` is set. */
    unsigned (*activity)(void *user, bool with_link);
    void (*on_released)(void *user); /* background_holds_clients() has become false. */
    void *user;
    /* The flags of each shard of the drive. A shard writes only its own element. */
    atomic_uint *shared;
    unsigned shard, n_shards;
};

/* The fields are private. */
struct background {
    struct reactor *reactor;
    struct background_clients clients;
    struct iteration_hook hook;
    struct timer timer;
    struct fair_queue queue;
    struct list waiting, running;
    unsigned activity; /* Of all shards, since stepped_ns. */
    uint64_t stepped_ns;
    int64_t credit_ns;
    bool has_turn, is_holding;
    uint64_t held_ns;   /* When the hold began. */
    uint64_t client_ns; /* When a client last waited. */
    uint64_t ended_ns;  /* When a piece last ended. */
    uint64_t piece_ns;  /* The time of BACKGROUND_PIECE_BYTES, or 0 before the first piece. */
    uint64_t urgent_until_ns;
};

void background_init(struct background *b, struct reactor *r);
/* Without this call, or after one with a zeroed struct, there are no clients. */
void background_set_clients(struct background *b, const struct background_clients *c);
void background_free(struct background *b);

/* Calls p->start() in the piece's turn, and never during this call. */
void background_submit(struct background *b, struct background_piece *p);
/* Call it when the drive has finished the piece. It also cancels a piece that waits, and does
 * nothing for an idle one. */
void background_end(struct background *b, struct background_piece *p);

/* Returns true if any shard of the drive has had clients recently. */
static inline bool background_has_clients(const struct background *b)
{
    return b->activity & CLIENTS_RECENT;
}

/* Returns true while the fair queues of the clients must pass nothing to the store. */
static inline bool background_holds_clients(const struct background *b)
{
    return b->activity & BACKGROUND_HOLDS;
}

#endif
