/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The export that clients use (docs/internals/failover.md). It passes requests to the local session
 * if this front end holds the volume, and otherwise forwards them to the holder. When the holder
 * changes, it repeats the unanswered requests of the clients for which that is safe.
 */
#ifndef QBD_NBDSERVER_SERVICE_RELAY_H
#define QBD_NBDSERVER_SERVICE_RELAY_H

#include "base/io/error.h"
#include "nbdserver/nbd/directory.h"
#include "nbdserver/service/watcher.h"

struct relay {
    /* The owner sets these fields before relay_open(). */
    struct reactor *reactor;
    const struct book *book;
    const char *frontend_name;
    uint32_t boot;         /* As in struct service_options. */
    struct volume *volume; /* NULL on a client host. */
    struct tls *tls;       /* The cluster's credentials, as in struct nbd_link. */
    /* As in volume_options. It applies to requests that cannot be sent to any holder. */
    uint64_t fail_after_ns;
    /* Called when export.attached, export.refused or relay_holder_stays() may have changed. */
    void (*on_state)(void *user, struct relay *r);
    void *user;
    /* The export that clients use. */
    struct export export;
    char canonical_name[2 * NAME_MAX_BYTES]; /* The latest name that the holder has reported. */
    /*
     * The local session serves, or has served since it was last fenced. No request goes to another
     * front end.
     */
    bool own;
    uint64_t session; /* While `own` is true: the number that this session's tickets have. */
    struct watcher watcher;
    bool may_offer; /* The owner sets it while a client could follow the volume elsewhere. */
    /* The volume was handed over because of this part, which is still out of reach. Otherwise 0. */
    uint32_t lacked_part;
    /* The remaining fields are private. */
    uint64_t held_at_ns; /* When another front end was last known to hold the volume. */
    bool is_wanted;
    bool closing;
    uint64_t cut_off_since_ns;  /* Since when attachments have waited for the replicas, or 0. */
    uint64_t shut_out_since_ns; /* Since when clients have not reached the holder, or 0. */
    uint64_t reopened_ns;       /* When a refusal last made it close all its links (B5), or 0. */
    struct list clients;
    struct timer timer;
    struct error_filter log_filter;
};

/*
 * Starts the relay for the group of `what`. On a client host, `what` may also have a snapshot. The
 * text `name` is for messages, and must outlive the relay.
 */
void relay_open(struct relay *r, const struct export_name *what, const char *name);
/* Call this when the volume's state has changed, and about once a second. */
void relay_update(struct relay *r);
/* The relay contacts the holder only while a client wants the volume. */
void relay_set_wanted(struct relay *r, bool is_wanted);
/* Returns false while the other front end that holds the volume may be about to release it. */
bool relay_holder_stays(const struct relay *r);
/*
 * Has the holder check a client. It leaves *ret unchanged while there is no answer, and wakes the
 * client when the answer arrives.
 */
void relay_admit(struct relay *r, struct export_client *client, struct export_answer *ret);
/* Adds a client that the local session has admitted with client->token. */
void relay_add_own(struct relay *r, struct export_client *client);
/* Call this when a client no longer waits for the volume or uses it. It may be repeated. */
void relay_leave(struct export_client *client);
/* Returns true if the client stays connected when the local session is fenced. */
bool relay_keeps(const struct export_client *client);
/* Call this after the volume was fenced and the other clients were disconnected. */
void relay_fenced(struct relay *r);
/* Closes the relay and ends the requests that the holder has not answered. */
void relay_close(struct relay *r);
/* Returns true if the relay is closed and has no connections or clients left. */
bool relay_is_idle(const struct relay *r);

#endif
