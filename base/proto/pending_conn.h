/* Connections that have not said who they are: few, and not for long.
 *
 * What always holds: a newcomer has HELLO_TIMEOUT_NS; there are at most NEWCOMERS_MAX, and of one too many the oldest
 * goes, so that whoever only opens connections keeps nobody out; and no memory is taken for what a newcomer says
 * (wire_peer.newcomer). */
#ifndef QBD_BASE_PROTO_PENDING_CONN_H
#define QBD_BASE_PROTO_PENDING_CONN_H

#include "base/proto/wire.h"

#define NEWCOMERS_MAX 64u
#define HELLO_TIMEOUT_NS (10 * NS_PER_S)

struct newcomers {
    struct reactor *reactor;
    struct list all; /* the oldest first */
    uint32_t n;
    struct timer timer; /* set while there is one */
};

/* Embedded in the connection's owner. */
struct newcomer {
    struct list link;
    struct wire_peer *peer;
    uint64_t until_ns;
    bool dropped; /* it was closed for this */
};

void newcomers_init(struct newcomers *s, struct reactor *r);
/* p was accepted. It may be dropped at any later time: wire_peer_close(), and on_closed follows. */
void newcomer_came(struct newcomers *s, struct newcomer *x, struct wire_peer *p);
/* For one that is welcome the oldest newcomer goes. False: there is none. */
bool newcomers_make_room(struct newcomers *s);
/* It said HELLO, or is gone. May be called again. */
void newcomer_left(struct newcomers *s, struct newcomer *x);
/* Closes a connection that was just accepted. */
void newcomer_refuse(struct conn *c);

#endif
