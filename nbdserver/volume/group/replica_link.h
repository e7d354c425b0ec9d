/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The front end's connection to one replica. After a failure or a refusal it reconnects by itself,
 * with jittered backoff.
 *
 * The callbacks `up` and `down` alternate, starting with `up`. Messages are delivered and sent only
 * between the two.
 */
#ifndef QBD_NBDSERVER_VOLUME_GROUP_REPLICA_LINK_H
#define QBD_NBDSERVER_VOLUME_GROUP_REPLICA_LINK_H

#include "base/io/error.h"
#include "base/rpc/dialer.h"

#define LINK_BACKOFF_MIN_NS (20 * NS_PER_MS)
#define LINK_BACKOFF_MAX_NS (1000 * NS_PER_MS)
/* The time that a stopping link gets to send its last bytes. */
#define LINK_FINISH_TIMEOUT_NS (500 * NS_PER_MS)

struct replica_link;

struct replica_link_handler {
    void (*up)(struct replica_link *l);
    void (*down)(struct replica_link *l); /* Sending has no effect from now on. */
    /* See struct wire_handler. */
    void (*msg)(struct replica_link *l, const struct msg *m, struct buf *payload);
    /* See struct wire_handler. */
    struct buf *(*payload_buf)(struct replica_link *l, const struct msg *m, uint32_t len);
    void (*stopped)(struct replica_link *l); /* The last callback, after replica_link_stop(). */
};

struct replica_link {
    struct endpoint self; /* The owner sets `tls`. */
    const struct replica_link_handler *handler;
    void *user;
    uint32_t index; /* The owner's index of this link. */
    bool in_use;    /* Set by replica_link_init(), and cleared by the owner. */
    struct uuid member;
    /* The member's disk, as the book last described it. The address is "" if it is unknown. */
    char name[NAME_MAX_BYTES], address[ADDRESS_MAX_BYTES];
    const char *volume; /* The volume's name, for log messages. */
    struct dialer dialer;
    bool is_up; /* The last callback was `up`. */
    bool stopping;
    struct timer timer; /* For reconnecting, and for the time limit of stopping. */
    uint64_t backoff_ns;
    uint64_t connects;
    /*
     * The reason why the link is down, for the log and the status. It is "" while the link is up or
     * has not been tried yet.
     */
    char problem[320];
    struct error_filter log_filter;
};

void replica_link_init(struct replica_link *l, struct reactor *r, const struct book *book,
                       const struct uuid *member, const struct replica_link_handler *handler,
                       void *user, uint32_t index);
/* Connects with this identity and name, and keeps reconnecting until the link is stopped. */
void replica_link_start(struct replica_link *l, const struct uuid *self, const char *self_name);
/* Sends the message if the link is up, and otherwise does nothing. */
void replica_link_send(struct replica_link *l, const struct msg *m);
/*
 * Closes the connection, losing its unsent bytes, and reconnects. If the link was up, `down` is
 * called before this function returns. `why` is logged unless it is NULL.
 */
void replica_link_drop(struct replica_link *l, const char *why);
/* Like replica_link_drop(), but also ends the backoff. */
void replica_link_reconnect(struct replica_link *l, const char *why);
/* Reconnects if the book has another address for the disk. */
void replica_link_follow_book(struct replica_link *l);
/* Changes the front end's identity and reconnects. */
void replica_link_rename(struct replica_link *l, const struct uuid *self);
/*
 * Tries briefly to send the queued messages, then closes the link. It calls `stopped` once,
 * possibly before it returns. It does not call `down`.
 */
void replica_link_stop(struct replica_link *l);
/* Returns one word for the status, such as "connecting" or "up". */
const char *replica_link_state_name(const struct replica_link *l);

static inline bool replica_link_is_up(const struct replica_link *l)
{
    return l->is_up;
}

#endif
