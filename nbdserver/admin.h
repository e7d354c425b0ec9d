/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The socket on which operators talk to a front end. A connection begins with HELLO. STATUS is
 * answered with JSON text, and ADDRESS and MEMBERS are answered with DONE
 * (docs/internals/resync.md#6-membership).
 *
 * Access to this socket allows changing which replicas store a volume. It therefore belongs on a
 * unix socket that only the operator can open. With TLS, it also requires an operator's
 * certificate.
 */
#ifndef QBD_NBDSERVER_ADMIN_H
#define QBD_NBDSERVER_ADMIN_H

#include "base/proto/pending_conn.h"

#define OPERATOR_CONNECTIONS_MAX 16u

struct operator_caller {
    uint64_t connection, cookie;
};

struct operator_server {
    struct reactor *reactor;
    struct uuid cluster, identity; /* The server sends these in its HELLO. */
    struct tls *tls;               /* NULL selects plain text. */
    char name[NAME_MAX_BYTES];
    /* Writes the status as JSON into buf, which has WIRE_BODY_MAX bytes, and returns its length. */
    size_t (*render)(void *user, char *buf);
    /*
     * Optional. Returns true if the owner will answer the STATUS later with
     * operator_server_status(), passing `who`. Otherwise the server calls render().
     */
    bool (*status)(void *user, struct operator_caller who);
    /*
     * Reports the address of a replica. Returns 0 or a positive errno, or -EINPROGRESS if the owner
     * will answer later with operator_server_address().
     */
    int (*address)(void *user, struct operator_caller who, const struct uuid *identity,
                   const char *name, const char *address);
    /* The owner answers with operator_server_done(request), during the call or later. */
    void (*members)(void *user, uint64_t request, uint64_t group, enum members_verb verb,
                    const struct membership *m);
    void *user;
    uint64_t n_requests, n_callers;
    struct listener *listener;
    struct list connections;
    uint32_t n_connections;
    struct pending_conns pending_conns;
    struct timer timer; /* Runs while a connection has too many unsent replies. */
};

/* Answers a MEMBERS request, unless its connection is gone. error is 0 or a positive errno. */
void operator_server_done(struct operator_server *s, uint64_t request, int error, const char *text);
/*
 * These functions send the answers that status() and address() deferred. They do nothing if the
 * caller's connection is gone.
 */
void operator_server_status(struct operator_server *s, struct operator_caller who, const char *text,
                            size_t len);
void operator_server_address(struct operator_server *s, struct operator_caller who, int error);
/*
 * Starts listening. Set cluster, name, the callbacks and user first. Returns 0, or -errno if the
 * address cannot be bound.
 */
MUST_USE int operator_server_open(struct operator_server *s, struct reactor *r,
                                  const char *address);
void operator_server_close(struct operator_server *s);

#endif
