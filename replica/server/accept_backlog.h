/* SPDX-License-Identifier: Apache-2.0 */
/* The shard's fair queue of ACCEPTs, which wait for their turn or for space. */
#ifndef QBD_REPLICA_SERVER_ACCEPT_BACKLOG_H
#define QBD_REPLICA_SERVER_ACCEPT_BACKLOG_H

#include "replica/group/group.h"

struct connection;

/* The backlog of one link. */
struct backlog {
    struct list entries;
    uint64_t bytes;
    struct list link;      /* In backlogs.connections while it has entries. */
    struct fair_item item; /* In backlogs.queue, unless its first entry has found no space. */
};

struct backlogs {
    struct replica *replica;
    struct list connections;
    uint32_t n_connections;
    struct fair_queue queue;
    uint64_t bytes, limit_bytes;
    struct timer timer;
    /* When each of these two conditions was last logged. */
    uint64_t logged_paused_ns, logged_full_ns;
};

void backlog_stop(struct replica *r);
void backlog_init(struct replica *r, uint64_t limit_bytes);
/* Gives the ACCEPT to the acceptor, now or later. */
void backlog_accept(struct connection *s, struct replica_group *g, const struct msg *m);
/* Call it when a chained entry in the link's backlog has got its payload. */
void backlog_on_payload(struct connection *s);
/* Returns the entry if it waits, with its payload, in the backlog of the group's stream. Otherwise
 * returns NULL. The backlog keeps its reference. */
struct entry *backlog_find(const struct replica_group *g, const struct log_pos *at);
/* Drops the link's backlog, and ends its stream. The proposer learns of it from the NACK to its
 * next ACCEPT or BEAT. */
void backlog_end_stream(struct connection *s, struct replica_group *g);
/* Drops the backlog entries of group g, or of all groups if g is NULL. */
void backlog_drop(struct connection *s, const struct replica_group *g);
/* Drops the group's entries from the backlogs of all connections. */
void backlog_drop_group(const struct replica_group *g);
/* Processes entries while the store takes them. Call it when records have become durable. */
void backlog_continue(struct replica *r);
/* The same, but it also tries the entries that have found no space. */
void backlog_release(struct replica *r);

#endif
