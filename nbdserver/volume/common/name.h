/* SPDX-License-Identifier: Apache-2.0 */
/* Export names, which have the form VOLUME[@SNAPSHOT][+OPTION]... (docs/reference/nbd.md). */
#ifndef QBD_NBDSERVER_VOLUME_COMMON_NAME_H
#define QBD_NBDSERVER_VOLUME_COMMON_NAME_H

#include "base/tls/tls.h"

#define EXPORT_NAME_MAX_BYTES 1280u /* Enough for the result of export_name_format(). */

/* The facts about a client on which access to a volume depends. */
struct client_identity {
    char host[NAME_MAX_BYTES];  /* The common name of its certificate, or "". */
    char psk[TLS_PSK_NAME_MAX]; /* The name of its pre-shared key, or "". */
    char address[ADDRESS_MAX_BYTES];
    bool is_operator; /* It has the certificate of a manager host or a storage host. */
};

/* Proves that a client has passed the barrier of a session (C4 in docs/internals/failover.md). */
struct ticket {
    uint64_t session; /* A random number that identifies the holder's session. 0 means no ticket. */
    uint64_t serial;  /* The client's position in the order of that session's admissions. */
};

struct export_name {
    char volume[NAME_MAX_BYTES]; /* "" selects the cluster's only volume. */
    char snapshot[NAME_MAX_BYTES];
    struct uuid snapshot_id; /* +snapshot=HEX selects the snapshot whatever its name is. */
    bool read_only;          /* +ro */
    bool holder;             /* +holder: only the holder may serve the client. */
    bool has_token;          /* +token=HEX */
    uint64_t token;
    uint64_t group; /* +id=DECIMAL selects the volume whatever its name is. Otherwise it is 0. */
    bool single; /* +single: the client has one connection at a time, and may repeat its writes. */
    bool device; /* +device: the connection is for the block device of an attachment. */
    uint64_t mark; /* +mark=HEX: it is for the device of nbd-client with this mark. Otherwise 0. */
    uint32_t fail_after_s; /* +fail-after=SECONDS, or 0. See export_request.fail_after_ns. */
    /* +relay or +standby: another front end asks. Only then may the name have the next options. */
    bool relay;
    bool local;           /* +local: the client is connected to that front end by a unix socket. */
    struct ticket ticket; /* +session=HEX and +serial=HEX */
    bool watcher; /* +watch: the connection only watches the holder, and serves no client. */
    /* +offer=HEX: the holder offers the volume, because it cannot reach this part. Otherwise 0. */
    uint64_t offer;
    /* +bound=HEX: an earlier holder has admitted the client under this token. */
    bool is_bound;
    uint64_t bound_token;
    /* +standby: that front end is on a storage host. Only then may the name have the rest. */
    bool standby;
    char via[NAME_MAX_BYTES]; /* +via=: the standby's name. */
    bool candidate; /* +candidate: the standby has local writers and reaches a majority. */
    /* +lock=HEX: the serial of the writer's lock at the first admission of a bound client. */
    uint64_t lock_serial;
    bool has_written; /* +written: that client has sent a write. */
    /* +host=, +psk=, +from= and +operator: the standby's client. Texts are in hexadecimal. */
    struct client_identity client;
};

static inline bool export_name_has_snapshot(const struct export_name *n)
{
    return n->snapshot[0] || !uuid_is_zero(&n->snapshot_id);
}

/* A standby always gives the id. It adds the name only if its client has selected by name. */
static inline bool export_name_selects_by_name(const struct export_name *n)
{
    return n->volume[0] && (n->group == 0 || n->standby);
}

/* Parses untrusted text. Returns NULL, or a static sentence that describes the fault. */
MUST_USE const char *export_name_parse(const uint8_t *text, size_t len, struct export_name *ret);
void export_name_format(const struct export_name *n, char text[EXPORT_NAME_MAX_BYTES]);

#endif
