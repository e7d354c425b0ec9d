/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The NBD server. Each connection performs the fixed newstyle handshake and then enters
 * transmission, as NBD's doc/proto.md specifies. tests/nbd/conformance.md lists where each
 * requirement is met.
 *
 * A connection is a state machine that the conn callbacks drive. Malformed input closes only that
 * connection and logs one line.
 */
#ifndef QBD_NBDSERVER_NBD_CONN_H
#define QBD_NBDSERVER_NBD_CONN_H

#include <stdatomic.h>

#include "base/io/io.h"
#include "nbdserver/nbd/directory.h"
#include "nbdserver/nbd/users.h"

struct nbd_binding;

/* Learns when the connection of a block device is in the transmission phase, and when the server
 * has stopped taking its requests. `mark` is 0 for the attachment's own device. The calls come from
 * the connection's thread. */
struct nbd_observer {
    void (*on_begin)(struct nbd_observer *o, const struct nbd_binding *b, uint64_t mark,
                     struct conn *c);
    void (*on_end)(struct nbd_observer *o, const struct conn *c);
};

/*
 * Restricts the clients of an attachment's socket to one export, and gives them an identity without
 * TLS (C1 in docs/internals/failover.md). The threads of a front end share it.
 */
struct nbd_binding {
    struct export_name name;
    struct client_identity who;
    struct socket_users *users;    /* NULL if the socket does not tell processes apart. */
    struct nbd_observer *observer; /* Or NULL. */
    struct socket_key key;
    uint32_t boot;                  /* That of this machine, or 0 if it is unknown. */
    atomic_uint standing;           /* enum boot_standing */
    struct socket_users *standings; /* It keeps the standing through a restart. May be NULL. */
    bool has_one_writer;
    bool waits_for_space;   /* Its writes wait instead of failing with ENOSPC. */
    atomic_uint refs;       /* The socket and each connection hold a reference. */
    atomic_uint n_clients;  /* The connections in the transmission phase. */
    atomic_uint n_unproven; /* Those of them that may be a device which is not kept. */
    /* When a client was last seen to have waited for seconds, or 0. */
    _Atomic uint64_t stalled_ns;
    atomic_bool was_refused; /* The last handshake has ended with a final refusal. */
    atomic_int refusal;      /* Its enum nbd_refusal, until the next client connects. */
    atomic_bool is_revoked;  /* No further client is admitted. */
};

/* Drops a reference, and calls free() after the last one. Accepts NULL. */
void nbd_binding_unref(struct nbd_binding *b);

/* Each stage has its own limits for connections and for lines in the log. */
enum nbd_stage {
    NBD_STAGE_FOREIGN,  /* A handshake of any peer. */
    NBD_STAGE_OWN,      /* A handshake of a storage host, or on an attachment's socket. */
    NBD_STAGE_ADMITTED, /* The transmission phase. */
    NBD_STAGES
};

struct nbd_log_quota {
    uint64_t until_ns, n_lines;
};

struct nbd_server {
    struct reactor *reactor;
    struct export_directory *directory;
    struct tls *tls; /* NULL if STARTTLS is not offered. */
    bool tls_required;
    /*
     * `tls` uses the cluster's certificate authority, so a certificate tells the role of a
     * host of this cluster.
     */
    bool tls_is_cluster;
    struct uuid cluster; /* For base/api/lost_sector.h. */
    /* Limits. nbd_server_init() sets defaults, which may be changed before the first connection. */
    /*
     * The limit for the payloads and replies in memory, over all connections. Above it, sockets are
     * not read. One request per volume and one small request per client may exceed it. A quarter of
     * the arena's limit is safe.
     */
    uint64_t payload_limit_bytes;
    uint32_t connections_max; /* For each stage. */
    uint64_t handshake_timeout_ns;
    uint64_t attach_wait_ns;   /* How long a client waits for its export to be attached. */
    uint64_t fail_after_ns;    /* How long a write waits for space by default. 0 is no limit. */
    uint64_t unsent_max_bytes; /* A connection with more unsent bytes than this is not read. */
    /*
     * A connection with this many requests in flight is not read. The limit is lower while other
     * connections use the same export.
     */
    uint32_t in_flight_max;
    /* State. */
    struct list connections;
    uint32_t n_connections, n_in_stage[NBD_STAGES];
    struct list parties;
    struct nbd_log_quota log_quota[NBD_STAGES][2]; /* For warnings, and for other lines. */
    atomic_uint n_arriving; /* The connections that are migrating to this server. */
    uint64_t refused_ns;    /* The time when a client was last refused for lack of room. */
    int refused_error;      /* EUSERS or ENOMEM, or 0 if no client was ever refused. */
    uint64_t payload_bytes;
    uint64_t space_waiters_bytes; /* The part of payload_bytes in writes that wait for space. */
    uint64_t busy_counted_ns;     /* The time when the exports' n_busy was last counted. */
    bool shutting_down;
    uint64_t requests, errors; /* Counters for the status. */
    struct traffic traffic;    /* A forwarded request counts only at the standby. */
    void (*drained)(struct nbd_server *s);
    struct list memory_waiters; /* The connections that wait for memory, oldest first. */
    /* Once per iteration, gives memory to waiting connections and advances a shutdown. */
    struct iteration_hook hook;
    struct list disowned;      /* The unfinished writes whose connection has ended. */
    struct timer stall_timer;  /* Runs while a connection waits for memory, and once more. */
    struct timer hangup_timer; /* Runs while a connection is paused. */
    /* The source of the zeroes in replies. Its reference count never drops to 0. */
    struct buf zeroes;
    struct list free_requests; /* The request pool. Requests can outlive their connections. */
    struct nbd_request_slab *slabs;
    uint32_t requests_out; /* The number of requests taken from the pool. */
};

/* Call this once per reactor. s must live as long as the reactor, whose hook points to it. */
void nbd_server_init(struct nbd_server *s, struct reactor *r);
/*
 * Frees the request pool. Call it after the reactor's last iteration, when no connection and no
 * request is left.
 */
void nbd_server_free(struct nbd_server *s);
/* Takes ownership of an accepted connection. A refused connection is closed. */
void nbd_server_accept(struct nbd_server *s, struct conn *c);
/* Does the same for a connection on a unix socket. `binding` may be NULL. */
void nbd_server_accept_local(struct nbd_server *s, struct conn *c, struct nbd_binding *binding);
/* Sets stalled_ns in the bindings of the clients that have waited for longer than limit_ns. */
void nbd_server_mark_stalls(struct nbd_server *s, uint64_t limit_ns);
/* Calls `visit` for each client in the transmission phase. It must not end a connection. */
void nbd_server_visit_clients(const struct nbd_server *s,
                              void (*visit)(void *user, const struct export_client *client,
                                            const struct export *x),
                              void *user);
/* Closes all connections with this binding, or only those with `mark` unless it is 0. */
void nbd_server_drop_bound(struct nbd_server *s, const struct nbd_binding *binding, uint64_t mark);
/* Abandons the writes to x that continue after their client has sent DISC and hung up. */
void nbd_server_abandon_disowned(struct nbd_server *s, struct export *x);
/*
 * Closes all connections that use export x in the transmission phase, for example after another
 * front end has taken the volume (P7). If x is NULL, it closes those of all exports.
 */
void nbd_server_drop(struct nbd_server *s, const struct export *x, const char *why);
/*
 * Shuts down gracefully. The server reads no new requests, completes the requests in flight and
 * then closes the connections. It calls `drained` once, at the end of an iteration.
 */
void nbd_server_shutdown(struct nbd_server *s, void (*drained)(struct nbd_server *s));

#endif
