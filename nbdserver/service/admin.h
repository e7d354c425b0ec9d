/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The listener on which other daemons and operators talk to a front end. A connection begins with
 * HELLO. Any peer may then send STATUS and BOOK, and a manager may send ORDER
 * (docs/internals/cluster.md).
 *
 * Without TLS, a peer's role is not verified. The listener then belongs on a unix socket or on a
 * trusted network, because an order can change which disks store a volume.
 */
#ifndef QBD_NBDSERVER_SERVICE_ADMIN_H
#define QBD_NBDSERVER_SERVICE_ADMIN_H

#include "base/rpc/book.h"
#include "base/rpc/pending_conn.h"

#define OPERATOR_CONNECTIONS_MAX 512u
/* A connection with this many unanswered orders is not read. */
#define OPERATOR_ORDERS_MAX 1024u

/* Identifies a request until it is answered. */
struct operator_caller {
    uint64_t connection, cookie, group;
};

struct operator_server {
    struct reactor *reactor;
    struct book *book;
    struct uuid identity; /* If it is zero, the server draws one. */
    struct tls *tls;      /* NULL selects plain text. */
    char name[NAME_MAX_BYTES];
    /* The owner answers each request once with operator_server_reply(), during the call or later.
     */
    void (*status)(void *user, struct operator_caller who);
    void (*order)(void *user, struct operator_caller who, const struct order *order);
    void *user;
    uint64_t n_callers;
    struct listener *listener;
    struct list connections;
    uint32_t n_connections;
    struct pending_conns pending_conns;
    struct timer timer; /* Runs while a connection has too many unsent replies. */
};

/* Sends a STATUS_REPLY or an ORDER_REPLY, unless the caller's connection is gone. */
void operator_server_reply(struct operator_server *s, struct operator_caller who, struct msg *m);
/*
 * Starts listening. Set the fields from `book` to `user` first. Returns 0, or -errno if the address
 * cannot be bound.
 */
MUST_USE int operator_server_open(struct operator_server *s, struct reactor *r,
                                  const char *address);
void operator_server_close(struct operator_server *s);

#endif
