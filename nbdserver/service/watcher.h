/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Finds the front end that holds a volume, and watches it (docs/internals/failover.md).
 *
 * The watcher is a relay connection without a client. Its pings never wait behind data, so they
 * tell a silent holder from a slow one. The holder closes it when the volume's size or limit
 * changes.
 *
 * A standby learns the holder from the replicas. A client host reaches no replica, so it searches:
 * it asks the front ends of the address book in turn, and each takes the volume or names the
 * holder.
 */
#ifndef QBD_NBDSERVER_SERVICE_WATCHER_H
#define QBD_NBDSERVER_SERVICE_WATCHER_H

#include "nbdserver/nbd/client.h"
#include "nbdserver/volume/volume.h"

/* The interval for watcher_poll(). */
#define WATCHER_POLL_NS (100 * NS_PER_MS)
/* A front end tries for this long to reach the part of an offer. */
#define OFFER_CHECK_NS (3 * NS_PER_S)

struct watcher {
    /* The owner sets these fields before watcher_init(), and zeroes the others. */
    const struct book *book;
    struct volume *volume;                /* The local session, or NULL on a client host. */
    struct export_name name;              /* The export to ask for. */
    const char *volume_name;              /* For messages. */
    void (*on_change)(struct watcher *s); /* The link has come up or has closed. */
    void (*on_lost)(struct watcher *s);   /* The holder is silent, or another front end is tried. */
    /* The owner may read these fields. */
    struct node holder;   /* Its name is "" if it is unknown or not in the book. */
    struct nbd_link link; /* It is up while the holder serves. */
    bool is_unreachable;  /* The last attempt failed, and not because of a release. */
    uint64_t heard_ns;    /* When the newest answered ping was sent, or 0. */
    uint64_t awake_ns;    /* The time of the first poll after this process was suspended. */
    /* The remaining fields are private. */
    char name_text[EXPORT_NAME_MAX_BYTES];
    uint64_t book_digest; /* The digest of the book from which `holder` was copied. */
    uint32_t n_tried;     /* How many front ends the search has chosen without a hint. */
    uint32_t n_offers;
    uint64_t stays_until_ns; /* The search does not leave `holder` before this time. */
    bool tries_next, is_logged;
    struct export_request ping;
    uint64_t pinged_ns; /* The time when the outstanding ping was sent, or 0. */
    uint64_t next_ping_ns, next_open_ns, polled_ns;
};

/* `tls` has the cluster's credentials, or is NULL. */
void watcher_init(struct watcher *s, struct reactor *r, struct tls *tls);
/* Follows the holder and pings it. The link is opened only if `is_wanted` is true. */
void watcher_poll(struct watcher *s, bool is_wanted);
/* Makes a standby search like a client host, or follow the replicas again. */
void watcher_set_searching(struct watcher *s, bool searches);
/* Tells the holder whether this standby wants to take the volume over (C8). */
void watcher_set_candidate(struct watcher *s, bool is_candidate);
/* Makes a searching holder offer its volume to a front end that reaches this part, or end that with
 * 0 (W23). A running attempt keeps its part. */
void watcher_set_offer(struct watcher *s, uint32_t part);
/* Returns true if `holder` has just accepted the offer. The search then stays with it for a
 * while. */
bool watcher_take_acceptance(struct watcher *s, uint64_t stay_until_ns);
/* Forgets the holder and closes the link. The watcher may be freed when the link is closed. */
void watcher_stop(struct watcher *s);

/* Returns the time between two attempts to open a link. The attempts are quick for as long as a
 * failover takes. They then slow down to one a second, because each costs a TLS handshake. */
static inline uint64_t watcher_retry_ns(const struct nbd_link *l)
{
    const uint32_t quick = 50;
    return WATCHER_POLL_NS * min_u64(1 + max_u64(l->n_handshakes, quick) - quick, 10);
}

static inline bool watcher_searches(const struct watcher *s)
{
    return !s->name.standby;
}

static inline bool watcher_is_up(const struct watcher *s)
{
    return s->link.state == NBD_LINK_UP;
}

#endif
