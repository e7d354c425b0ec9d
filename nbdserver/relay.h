/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The export that clients use when the cluster has other front ends (docs/guide/failover.md). It
 * passes requests to the local session if this front end holds the volume, and otherwise forwards
 * them to the holder.
 */
#ifndef QBD_NBDSERVER_RELAY_H
#define QBD_NBDSERVER_RELAY_H

#include "base/io/error.h"
#include "nbdserver/nbd/client.h"
#include "nbdserver/volume/volume.h"

struct relay {
    /* The owner sets these fields before relay_open(). */
    struct reactor *reactor;
    const struct cluster_config *config;
    struct volume *volume;
    struct tls *tls; /* The cluster's credentials, as in struct nbd_link. */
    /* As in volume_options. It applies to requests that cannot be sent to any holder. */
    uint64_t fail_after_ns;
    /* Called when export.attached or export.refused has changed. */
    void (*on_state)(void *user, struct relay *r);
    void *user;
    /* The export that clients use. */
    struct export export;
    /* The remaining fields are private. */
    char holder_export[NAME_MAX_BYTES + sizeof EXPORT_STANDBY_SUFFIX];
    /*
     * The local session serves, or has served since it was last fenced. No request goes to another
     * front end.
     */
    bool own;
    bool closing;
    /* The front end that holds the volume, or NULL if it is unknown or not in the configuration. */
    const struct frontend_config *holder;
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
    /* The clients that had requests while this front end did not hold the volume. */
    struct list clients;
    struct timer timer;
    struct error_filter log_filter;
};

/* Starts the relay. The volume must be open. */
void relay_open(struct relay *r);
/* Call this when the volume's state has changed. */
void relay_update(struct relay *r);
/* Call this after the volume was fenced and its clients' connections were closed. */
void relay_fenced(struct relay *r);
/* Closes the relay and ends the requests that the holder has not answered. */
void relay_close(struct relay *r);
/* Returns true if the relay is closed and has no connections or clients left. */
bool relay_is_idle(const struct relay *r);

#endif
