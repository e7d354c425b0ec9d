/* SPDX-License-Identifier: Apache-2.0 */
/* Limits the number and the lifetime of accepted connections that have not sent HELLO yet.
 *
 * Invariants:
 * - A pending connection is closed after HELLO_TIMEOUT_NS.
 * - There are at most PENDING_CONNS_MAX pending connections. A further connection replaces the
 *   oldest, so a peer that only opens connections cannot lock others out.
 * - No memory is allocated for the messages of a pending connection (wire_peer.pending_conn). */
#ifndef QBD_BASE_RPC_PENDING_CONN_H
#define QBD_BASE_RPC_PENDING_CONN_H

#include "base/proto/wire.h"

#define PENDING_CONNS_MAX 64u
#define HELLO_TIMEOUT_NS (10 * NS_PER_S)

struct pending_conns {
    struct reactor *reactor;
    struct list all; /* oldest first */
    uint32_t n;
    struct timer timer; /* set while a connection is pending */
};

/* Embedded in the connection's owner. */
struct pending_conn {
    struct list link;
    struct wire_peer *peer;
    uint64_t until_ns;
    bool dropped; /* true if this module closed the connection */
};

void pending_conns_init(struct pending_conns *s, struct reactor *r);
/* Registers the newly accepted peer p. This module may close p at any later time with
 * wire_peer_close(), and on_closed then follows. */
void pending_conn_came(struct pending_conns *s, struct pending_conn *x, struct wire_peer *p);
/* Closes the oldest pending connection to make room for a new connection. Returns false if no
 * connection is pending. */
bool pending_conns_make_room(struct pending_conns *s);
/* Unregisters a connection that has sent HELLO or has closed. Calling it again is harmless. */
void pending_conn_left(struct pending_conns *s, struct pending_conn *x);
/* Closes a connection that was just accepted. */
void pending_conn_refuse(struct conn *c);

#endif
