/* SPDX-License-Identifier: Apache-2.0 */
/* The state of an incoming connection, and the checks and replies that its handlers share. */
#ifndef QBD_REPLICA_SERVER_CONNECTION_H
#define QBD_REPLICA_SERVER_CONNECTION_H

#include "replica/server/accept_backlog.h"
#include "replica/server/catchup_source.h"
#include "replica/server/chain_pull.h"

#define REPLICA_CONNECTIONS_MAX 8192u

/* An incoming connection from a front end, a peer or a tool, or one link of a front end's
 * connection. */
struct connection {
    struct caller caller; /* Its id is the acceptor's `link`. */
    struct replica *replica;
    uint64_t probed_ns;     /* When its last PROBE was answered. */
    uint64_t not_before_ns; /* Messages that arrive from now on were sent after this time. */
    /* The ids of the groups that must be told when it ends. The values mean nothing. */
    struct hash groups;
    struct backlog backlog;
    struct chain_pulls pulls;
    struct list parked_reads;   /* They wait while the caller is congested (read.c). */
    struct list waiting_blocks; /* Its BLOCKS that wait for their turn (source.c). */
    struct transfer_queue transfers;
    uint64_t background_end;   /* queued_bytes after the last blocks of a resync or a catch-up. */
    bool inventory_continues;  /* Its last INVENTORY_REPLY did not have all rows. */
    bool inventory_is_routine; /* That of its last INVENTORY. */
    bool checked;              /* It has sent a CHECK. */
    bool awaits_manager;       /* Reading is paused until a manager has checked the shard. */
};

static inline struct connection *connection_of_caller(struct caller *c)
{
    return container_of(c, struct connection, caller);
}

/* Call it after sending blocks for a peer's resync or catch-up (F19). */
static inline void connection_note_background(struct connection *s)
{
    if (s->caller.peer.conn)
        s->background_end = s->caller.peer.conn->queued_bytes;
}

/* Returns the live member that the message is meant for, or NULL. */
struct replica_group *connection_find_member(struct connection *s, const struct msg *m);
/* The same, but it sends a NACK and returns NULL if the member is unknown or must not answer. */
struct replica_group *connection_admit(struct connection *s, const struct msg *m);
/* The server calls these two when a connection or a link begins, and when it ends. */
void connection_enter(struct caller *c);
void connection_leave(struct caller *c);
/* Returns NULL if the connection has ended. */
struct connection *replica_find_connection(struct replica *r, uint32_t id);
/* Answers the request with DONE. `err` is a positive errno, or 0. */
void connection_send_done(struct connection *s, const struct msg *request, int err,
                          const char *why);
void connection_close_frontends(struct replica *r);
/* Answers that this disk does not have the member that the request is for. */
void connection_send_unknown(struct connection *s, const struct msg *request);

#endif
