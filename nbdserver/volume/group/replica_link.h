/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A link is a virtual connection between a group session and one member. It has a number on the
 * thread's connection to the member's shard. After a failure it opens again by itself.
 *
 * Invariants:
 * - The callbacks `up` and `down` alternate, starting with `up`. Messages are delivered and sent
 *   only between the two. The owner's first message after `up` must be CHECK.
 * - A number is used again only after the replica has answered its RESET. A late reply therefore
 *   never reaches another link, whose requests may have the same cookies.
 * - Entries wait for their turn (replica_link_may_send). All other messages pass them.
 */
#ifndef QBD_NBDSERVER_VOLUME_GROUP_REPLICA_LINK_H
#define QBD_NBDSERVER_VOLUME_GROUP_REPLICA_LINK_H

#include "nbdserver/volume/group/connection_pool.h"

/* The time that a stopping link waits for the replica to handle its last messages. */
#define LINK_FINISH_TIMEOUT_NS (500 * NS_PER_MS)

struct replica_link_handler {
    void (*up)(struct replica_link *l);
    void (*down)(struct replica_link *l); /* Sending has no effect from now on. */
    /* The replica has refused a message, and `down` follows. This callback may be NULL. */
    void (*refused)(struct replica_link *l);
    /* See struct wire_handler. */
    void (*msg)(struct replica_link *l, const struct msg *m, struct buf *payload);
    /* See struct wire_handler. */
    struct buf *(*payload_buf)(struct replica_link *l, const struct msg *m, uint32_t len);
    /* Delivers the BEAT_ACK for replica_link_copy_beat(), in no order with other messages. */
    void (*lease)(struct replica_link *l, const struct msg *m);
    void (*turn)(struct replica_link *l);    /* The next replica_link_may_send() returns true. */
    void (*stopped)(struct replica_link *l); /* The last callback, after replica_link_stop(). */
};

struct replica_link {
    /* The owner sets these fields, and zeroes the others, before replica_link_start(). */
    const struct replica_link_handler *handler;
    void *user;
    uint32_t index; /* The owner's index of this link. */
    bool in_use;
    uint64_t group;
    struct uuid member;
    const char *volume; /* The volume's name, for log messages. */

    struct shard_connection *connection; /* NULL once the link has stopped. */
    struct list on_connection;
    char name[NAME_MAX_BYTES]; /* That of the member's disk. */
    uint16_t number;           /* 0 unless the replica may know the link. */
    bool is_up;                /* The last callback was `up`. */
    bool stopping;
    struct timer timer; /* For opening, and for the time limit of stopping. */
    uint64_t backoff_ns;
    uint64_t connects;
    uint64_t up_ns;
    uint64_t asked_ns; /* When the first question since the member's last message was sent, or 0. */
    uint32_t n_beats, n_queries; /* Those that are unanswered. */
    struct {
        uint64_t sent_ns;
        uint64_t opened_ns; /* Identifies the beat connection that has got this link's CHECK. */
        uint32_t n_unanswered;
    } copies; /* Of beats. */
    struct fair_item item;
    /*
     * The reason why the link is down, for the log and the status. It is "" while the link is up or
     * has not been tried yet.
     */
    char problem[320];
    struct error_filter log_filter;
};

/* Opens the link, and keeps it open until it is stopped. It calls no callback. */
void replica_link_start(struct replica_link *l, struct connection_pool *pool);
/* Sends the message if the link is up, and otherwise does nothing. */
void replica_link_send(struct replica_link *l, const struct msg *m);
/* Sends a copy of a beat on the beat connection if the link would probably deliver it late. Call it
 * before sending the beat itself. `stamp` is the newest one of the member. */
void replica_link_copy_beat(struct replica_link *l, const struct msg *beat,
                            const struct stamp *stamp);
/* Returns true if the owner may send an entry with this payload now. Otherwise `turn` or `down`
 * follows. `flow` is as in fair_push(). */
bool replica_link_may_send(struct replica_link *l, uint64_t flow, uint32_t payload_bytes);
/*
 * Resets a link that is up, and calls `down`. The link opens again after its backoff. `why` is
 * logged. If it is NULL, the link has no fault and opens again at once.
 */
void replica_link_reset(struct replica_link *l, const char *why);
/* Ends the link. It calls `stopped` once, possibly before it returns. It does not call `down`. */
void replica_link_stop(struct replica_link *l);
/* Returns one word for the status, such as "connecting" or "up". */
const char *replica_link_state_name(const struct replica_link *l);

static inline bool replica_link_is_up(const struct replica_link *l)
{
    return l->is_up;
}

/* Returns true if the link is up, and its member is on this host. */
static inline bool replica_link_is_local(const struct replica_link *l)
{
    return l->is_up && dialer_is_up(&l->connection->dialer) &&
           l->connection->dialer.wire.conn->is_local;
}

/* Returns true if an entry waits because the socket is full, or if the connection is saturated. */
static inline bool replica_link_waits_for_network(const struct replica_link *l)
{
    return l->item.flow != NULL || (l->is_up && shard_connection_delay_ns(l->connection) > 0);
}

/* ---- the events of a connection, for connection_pool.c ---- */
void links_on_up(struct shard_connection *c);
void links_on_down(struct shard_connection *c, const char *why);
void links_on_msg(struct shard_connection *c, const struct msg *m, struct buf *payload);
void links_on_beat_reply(void *shard_connection, const struct msg *m);
void links_on_room(struct shard_connection *c);
struct buf *links_payload_buf(struct shard_connection *c, const struct msg *m, uint32_t len);
void links_copy_name(struct shard_connection *c);

#endif
