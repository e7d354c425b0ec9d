/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The last voter's part of chained writes (docs/internals/chained-writes.md). It pulls the blocks
 * of a chained entry from the passing voter.
 *
 * Invariants:
 * - The entry is the holder's. The passing voter supplies only blocks with the holder's checksums.
 * - Each pull belongs to an entry in the link's backlog, and ends when that entry is dropped.
 * - If blocks are wrong or late, the stream ends, and the holder sends the entries directly.
 */
#ifndef QBD_REPLICA_SERVER_CHAIN_PULL_H
#define QBD_REPLICA_SERVER_CHAIN_PULL_H

#include "replica/group/group.h"

struct connection;

/* The pulls of one link. */
struct chain_pulls {
    struct list waiting;     /* In the order of their slots. */
    struct timer timer;      /* The time limit of the first one. */
    uint64_t first_since_ns; /* When it became the first. */
    uint64_t delay_ns;       /* How far the earlier pulls were behind the direct way. */
};

/* Asks for the blocks of a CHAINED, and returns true. The caller must then put the entry into the
 * link's backlog. After false, the entry is refused, and the holder has got a NACK. */
MUST_USE bool chain_pull_begin(struct connection *s, struct replica_group *g, const struct msg *m);
/* Ends the link's pulls for group g, or for all groups if g is NULL. */
void chain_pull_cancel(struct connection *s, const struct replica_group *g);

#endif
