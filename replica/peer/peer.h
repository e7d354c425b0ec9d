/* SPDX-License-Identifier: Apache-2.0 */
/* Requests to other replicas. A reply or a change of the connection goes to the requester's
 * callback.
 *
 * Invariants:
 * - An active request belongs to a connection that is not closed.
 * - A request gets only the replies to its last message, and no callback after it has ended. */
#ifndef QBD_REPLICA_PEER_PEER_H
#define QBD_REPLICA_PEER_PEER_H

#include "base/io/error.h"
#include "base/rpc/dialer.h"
#include "base/util/hash.h"
#include "replica/store/disk/format.h"

#define PEER_PROBLEM_BYTES 256u
#define PEER_ANSWER_NS (5 * NS_PER_S)

/* An outgoing connection to one shard of another replica, opened on demand. */
struct peer {
    struct dialer dialer;
    struct peers *peers;
    bool is_second;       /* Only in peers.disks. See peer_of_disk(). */
    enum dialer_use use;  /* Only in peers.disks. See peer_of_disk(). */
    struct list requests; /* The active requests. */
    struct peer *first;   /* The connection to the first shard, which is in peers.disks. */
    struct list link;
    /*
     * Only in the elements of peers.disks, which serve the first shard: the number of shards,
     * which is 1 until a HELLO has arrived, and the connections to the other shards, or NULL.
     */
    unsigned n_shards;
    struct peer *to_shard[SHARDS_MAX];
    /* The scrub pass that last tried to connect, and the earliest time of its next attempt. */
    uint64_t scrub_pass, scrub_connect_ns;
    uint64_t gave_log_ns; /* When the peer last sent a catch-up entry, for any group. */
    /* From the address book. The address is "" if the disk is unknown or removed. */
    struct node node;
    uint64_t retry_at_ns, backoff_ns;
    bool is_overloaded; /* The handshake of this attempt was late, or the peer has ended it. */
    uint64_t reply_cookie, reply_ns; /* Of the last reply to a request. */
    uint64_t timed_out_ns;           /* The first timeout after the last message. */
    bool unresponsive;               /* A request has timed out, and none was answered since. */
    /* Why the last attempt or request failed. It is empty once the peer answers. */
    char problem[PEER_PROBLEM_BYTES];
    /* Only in peers.disks. All connections to a disk use the log_filter of this peer. */
    struct peer *logger;
    struct error_filter log_filter;
    bool problem_logged;
};

/* The owner sees each new connection and each message before the requests do. */
struct peers_handler {
    void (*on_up)(struct peer *p);
    /* If it returns false, the requester gets a NACK instead of the message. */
    bool (*admits)(struct peer *p, const struct msg *m);
};

struct peers {
    const struct endpoint *self;
    const struct peers_handler *handler;
    struct list disks; /* One peer for each disk that was ever needed. */
    struct hash requests_by_cookie;
    uint64_t next_cookie;
    bool closed;
};

/* The requester embeds it, zeroed, and sets the callbacks. They may end or free any request. */
struct peer_request {
    void (*on_up)(struct peer_request *q); /* Only peer_request_wait() needs it. */
    /* The request stays active, because a reply may consist of several messages. */
    void (*on_reply)(struct peer_request *q, const struct msg *m, struct buf *payload);
    void (*on_down)(struct peer_request *q); /* The request has ended. It may be NULL. */
    struct peer *peer;                       /* It keeps its value when the request ends. */
    struct list link;
    bool active;
    uint64_t group;
    uint64_t cookie; /* 0 unless a reply is expected. */
    uint64_t sent_ns;
};

/* Waits for a peer that is connecting. If the peer has the group in another shard, q->peer changes
 * to the connection to that shard. */
void peer_request_wait(struct peer_request *q, struct peer *p, uint64_t group);
/* Gives the message a new cookie and sends it. Both functions first end an active request. */
void peer_request_send(struct peer_request *q, struct peer *p, struct msg *m);
/* Does nothing unless the request is active. */
void peer_request_end(struct peer_request *q);
/* Returns true if the bytes of a reply to this active request, or to an earlier one, are
 * arriving. */
bool peer_request_is_receiving(const struct peer_request *q);
/* Returns true if a sent request has waited for PEER_ANSWER_NS. The time in which the peer answers
 * earlier requests does not count, because a repetition would only lengthen the peer's queue. */
bool peer_request_is_overdue(const struct peer_request *q);
/* Returns true if a peer that is up does not take its messages. Periodic ones are then skipped. */
bool peer_is_congested(const struct peer *p);

static inline bool peer_is_up(const struct peer *p)
{
    return dialer_is_up(&p->dialer);
}

static inline bool peer_is_connecting(const struct peer *p)
{
    return p->dialer.state == DIALER_CONNECTING || p->dialer.state == DIALER_GREETING;
}

/* `self` must outlive the peers. */
void peers_init(struct peers *all, const struct endpoint *self, const struct peers_handler *h);
/* No callback follows. */
void peers_close(struct peers *all);
/* Returns the connection to the first shard of a disk, or of a member's disk. Second members have
 * their own connections, so that a group can tell its members apart by their peers. Each use has
 * its own connections too. */
struct peer *peer_of_disk(struct peers *all, const struct uuid *identity, bool is_second,
                          enum dialer_use use);
/* Updates the addresses, and closes the connections whose address has changed. */
void peers_follow_book(struct peers *all);
/* Returns the connection to the shard of that disk that has the group. */
struct peer *peer_at(struct peer *first, uint64_t group);
/* Starts to connect if the peer is down, unless an attempt has just failed. */
void peer_want(struct peer *p);
void peer_want_now(struct peer *p); /* The same without the pause after a failure. */
/* Call it before the requests that are still active are freed. */
void peers_free(struct peers *all);
/* Like peer_at(), but it changes nothing. Returns NULL if that connection was never needed. */
const struct peer *peer_find(const struct peer *first, uint64_t group);
/* Records that a request got no reply in time, and closes the connection if it stays silent. */
void peer_timed_out(struct peer *p);
/* The same for a limit that a working peer may miss too. It reports no problem. */
void peer_note_delay(struct peer *p);

#endif
