/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps ACCEPTs in memory while there is no space for their entries. */
#ifndef QBD_REPLICA_SERVER_ACCEPT_BACKLOG_H
#define QBD_REPLICA_SERVER_ACCEPT_BACKLOG_H

#include "replica/group/group.h"

struct connection;

/* The backlog of one connection. */
struct backlog {
    struct list entries;
    uint64_t bytes;
    struct list link; /* In backlogs.connections while it has entries. */
    bool paused;      /* Reading is paused because the backlog is full. */
};

struct backlogs {
    struct replica *replica;
    struct list connections;
    uint64_t bytes;
    struct timer timer;
    uint64_t said_paused_ns, said_full_ns; /* When each of these two conditions was last logged. */
};

void backlog_stop(struct replica *r);
void backlog_init(struct replica *r);
/* Returns true if the ACCEPT was added to the backlog. */
bool backlog_accept(struct connection *s, struct replica_group *g, const struct msg *m);
/* Drops the backlog entries of group g, or of all groups if g is NULL. */
void backlog_drop(struct connection *s, const struct replica_group *g);
/* Drops the group's entries from the backlogs of all connections. */
void backlog_drop_group(const struct replica_group *g);
/* Processes the backlog entries for which there is space, or which need none. */
void backlog_release(struct replica *r);

#endif
