/* SPDX-License-Identifier: Apache-2.0 */
/* Connections that have not said who they are: few, and not for long.
 *
 * What always holds: a newcomer has HELLO_TIMEOUT_NS; there are at most PENDING_CONNS_MAX, and of
 * one too many the oldest goes, so that whoever only opens connections keeps nobody out; and no
 * memory is taken for what a newcomer says (wire_peer.newcomer). */
#ifndef QBD_BASE_PROTO_PENDING_CONN_H
#define QBD_BASE_PROTO_PENDING_CONN_H

#include "base/proto/wire.h"

#define PENDING_CONNS_MAX 64u
#define HELLO_TIMEOUT_NS (10 * NS_PER_S)

struct pending_conns {
    struct reactor *reactor;
    struct list all; /* the oldest first */
    uint32_t n;
    struct timer timer; /* set while there is one */
};

/* Embedded in the connection's owner. */
struct pending_conn {
    struct list link;
    struct wire_peer *peer;
    uint64_t until_ns;
    bool dropped; /* it was closed for this */
};

void pending_conns_init(struct pending_conns *s, struct reactor *r);
/* p was accepted. It may be dropped at any later time: wire_peer_close(), and on_closed follows. */
void pending_conn_came(struct pending_conns *s, struct pending_conn *x, struct wire_peer *p);
/* For one that is welcome the oldest newcomer goes. False: there is none. */
bool pending_conns_make_room(struct pending_conns *s);
/* It said HELLO, or is gone. May be called again. */
void pending_conn_left(struct pending_conns *s, struct pending_conn *x);
/* Closes a connection that was just accepted. */
void pending_conn_refuse(struct conn *c);

#endif
