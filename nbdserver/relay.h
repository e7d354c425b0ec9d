/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The export that clients use (docs/internals/failover.md). It passes requests to the local session
 * if this front end holds the volume, and otherwise forwards them to the holder.
 */
#ifndef QBD_NBDSERVER_RELAY_H
#define QBD_NBDSERVER_RELAY_H

#include "base/io/error.h"
#include "nbdserver/nbd/client.h"
#include "nbdserver/nbd/directory.h"
#include "nbdserver/volume/volume.h"

struct relay {
    /* The owner sets these fields before relay_open(). */
    struct reactor *reactor;
    const struct book *book;
    uint64_t group;
    struct volume *volume;
    struct tls *tls; /* The cluster's credentials, as in struct nbd_link. */
    /* As in volume_options. It applies to requests that cannot be sent to any holder. */
    uint64_t fail_after_ns;
    /* Called when export.attached, export.refused or relay_holder_stays() may have changed. */
    void (*on_state)(void *user, struct relay *r);
    void *user;
    /* The export that clients use. */
    struct export export;
    /*
     * The local session serves, or has served since it was last fenced. No request goes to another
     * front end.
     */
    bool own;
    uint64_t holder_heard_ns; /* When the newest ping that a holder has answered was sent, or 0. */
    /* The remaining fields are private. */
    char scout_export[EXPORT_NAME_MAX_BYTES];
    bool is_wanted;
    bool closing;
    /* The front end that holds the volume. Its name is "" if it is unknown or not in the book. */
    struct node holder;
    uint64_t book_digest; /* Of the book from which `holder` was copied. */
    bool is_unreachable;  /* The scout's last attempt failed, and not because of a release. */
    /* A connection to the holder that shows whether it serves and how large the volume is. */
    struct nbd_link scout;
    uint64_t next_scout_ns; /* The scout is not opened before this time. */
    /* The volume's size according to the local session, at the last check. */
    uint64_t session_bytes;
    uint64_t asked_ns; /* The time when the holder reported the size. */
    struct export_request ping;
    uint64_t pinged_ns; /* The time when the outstanding ping was sent, or 0. */
    uint64_t next_ping_ns;
    /* The time of the last update, and of the first update after this process was suspended. */
    uint64_t looked_ns, awake_ns;
    /* The clients that arrived while this front end did not hold the volume. */
    struct list clients;
    struct timer timer;
    struct error_filter log_filter;
};

/* Starts the relay. The volume must be open. */
void relay_open(struct relay *r);
/* Call this when the volume's state has changed. */
void relay_update(struct relay *r);
/* The relay contacts the holder only while a client wants the volume. */
void relay_set_wanted(struct relay *r, bool is_wanted);
/* Returns false while the other front end that holds the volume may be about to release it. */
bool relay_holder_stays(const struct relay *r);
/*
 * Has the holder judge a client. It leaves *ret unchanged while there is no answer, and wakes the
 * client when the answer arrives.
 */
void relay_admit(struct relay *r, struct export_client *client, struct export_answer *ret);
/* Call this when a client no longer waits for the volume or uses it. It may be repeated. */
void relay_leave(struct export_client *client);
/* Drops the queued requests, even those that a client left behind after DISC. */
void relay_abandon(struct relay *r);
/* Call this after the volume was fenced and its clients' connections were closed. */
void relay_fenced(struct relay *r);
/* Closes the relay and ends the requests that the holder has not answered. */
void relay_close(struct relay *r);
/* Returns true if the relay is closed and has no connections or clients left. */
bool relay_is_idle(const struct relay *r);

#endif
