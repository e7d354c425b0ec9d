/* SPDX-License-Identifier: Apache-2.0 */
/* The export that a volume's clients use at a front end that others can take the place of
 * (docs/guide/failover.md): requests go to the own session when this front end holds the volume,
 * else to the holder. */
#ifndef QBD_NBDSERVER_RELAY_H
#define QBD_NBDSERVER_RELAY_H

#include "base/io/error.h"
#include "nbdserver/nbd/client.h"
#include "nbdserver/volume/volume.h"

struct relay {
    /* the owner's, set before relay_open() */
    struct reactor *reactor;
    const struct cluster_config *config;
    struct volume *volume;
    struct tls *tls;        /* the cluster's, as nbdserver/nbd/client.h has it */
    uint64_t fail_after_ns; /* as in volume_options, for what can be sent to nobody */
    void (*on_state)(void *user, struct relay *r); /* export.attached or export.refused changed */
    void *user;
    /* the clients' */
    struct export export;
    /* its own */
    char holder_export[NAME_MAX_BYTES + sizeof EXPORT_STANDBY_SUFFIX];
    bool own; /* the own session serves, or did since it was fenced last: nothing goes to another
                 front end */
    bool closing;
    const struct frontend_config
        *holder;            /* who has the volume, if the configuration says where it is */
    struct nbd_link scout;  /* to the holder: whether it serves, and how large the volume is */
    uint64_t next_scout_ns; /* it is not opened before that */
    uint64_t session_bytes; /* the own session's idea of that, when it was last looked at */
    uint64_t asked_ns;      /* when the holder said how large it is */
    struct export_request ping;
    uint64_t pinged_ns; /* when the ping that is under way was sent; 0: none is */
    uint64_t next_ping_ns;
    uint64_t looked_ns, awake_ns; /* when it was updated last; and for the first time after this
                                     process had been stopped */
    struct list clients;          /* those that had requests while the volume was not held here */
    struct timer timer;
    struct error_filter log_filter;
};

/* The volume is open. */
void relay_open(struct relay *r);
/* The volume's state has changed. */
void relay_update(struct relay *r);
/* The volume was fenced, and its clients' connections are closed. */
void relay_fenced(struct relay *r);
/* Requests that others have not answered end now. */
void relay_close(struct relay *r);
bool relay_is_idle(const struct relay *r); /* closed, and nothing is left */

#endif
