/* SPDX-License-Identifier: Apache-2.0 */
/* An outgoing connection to a daemon of the address book. The dialer connects, starts TLS,
 * exchanges HELLO and verifies that the expected daemon has answered. Its owner decides when to
 * connect again.
 *
 * Invariants:
 * - Messages are sent and delivered only in the state DIALER_UP.
 * - While the book gate is closed, a connection waits after HELLO: the peer may be removed (R1).
 * - Each dialer_open() that succeeds ends with one call of on_closed, in a later iteration.
 * - Unless the owner has closed the connection, on_problem has given the reason before that. */
#ifndef QBD_BASE_RPC_DIALER_H
#define QBD_BASE_RPC_DIALER_H

#include "base/rpc/hello.h"

/* An attempt is reported as a problem after this time, and ends unless TCP has connected. The peer
 * then gets HELLO_TIMEOUT_NS for TLS, and as much for its HELLO. On an overloaded host, new
 * handshakes would only add to the load, and none of them would finish. */
#define DIALER_CONNECT_TIMEOUT_NS (2 * NS_PER_S)

struct dialer;

/* Says why a connection has failed, or is late. The texts are valid during the callback. */
struct dialer_problem {
    /* -errno. It is -EBUSY if the peer is closed, -EACCES for another refusal, and -EREMCHG if a
     * disk that the book lacks has answered in the peer's place. */
    int error;
    const char *text;  /* For a log, such as "cannot connect: Connection refused". */
    const char *cause; /* The same without its opening words, for use in another sentence. */
};

struct dialer_handler {
    void (*on_up)(struct dialer *d);
    /* See struct wire_handler. The payload of an entry has been verified. */
    void (*on_msg)(struct dialer *d, const struct msg *m, struct buf *payload);
    /* See struct wire_handler. It may be NULL. */
    struct buf *(*payload_buf)(struct dialer *d, const struct msg *m, uint32_t len);
    void (*on_problem)(struct dialer *d, const struct dialer_problem *problem);
    void (*on_closed)(struct dialer *d); /* The owner may free or open the dialer again. */
    void (*on_room)(struct dialer *d);   /* See struct wire_handler. It may be NULL. */
    bool ignores_gate;                   /* The connection carries only BOOK. */
};

enum dialer_state { DIALER_CLOSED, DIALER_CONNECTING, DIALER_GREETING, DIALER_UP, DIALER_CLOSING };

enum dialer_use {
    DIALER_CONTROL, /* The connection always uses TLS. */
    DIALER_DATA,    /* It prefers the local socket, and may become plain (base/rpc/plain.h). */
};

/* It is embedded in its owner, which may read all fields. A zeroed dialer is closed. */
struct dialer {
    enum dialer_state state;
    struct wire_peer wire;
    const struct dialer_handler *handler;
    const struct endpoint *self;
    struct uuid identity; /* The expected daemon. */
    enum node_role role;
    enum dialer_use use;
    uint64_t offer;     /* The offer to leave TLS that this dialer has sent in its HELLO. */
    uint32_t n_shards;  /* From its HELLO: 1 to REACTORS_MAX. */
    uint16_t level_max; /* From its HELLO: the highest format level of its build. */
    uint64_t opened_ns;
    uint64_t heard_ns;    /* When its last message arrived. */
    uint64_t book_digest; /* For principal_recheck(). */
    struct timer timer;
};

/* Connects to the daemon `to`. `self` must stay valid until the dialer is closing or closed. If the
 * attempt fails at once, this calls on_problem, and returns false. */
MUST_USE bool dialer_open(struct dialer *d, const struct endpoint *self, const struct node *to,
                          enum dialer_use use, const struct dialer_handler *handler);
/* Queues a message if the connection is up, and otherwise does nothing. */
void dialer_send(struct dialer *d, const struct msg *m);
/* Closes the connection and discards its unsent bytes. Only on_closed follows. It does nothing if
 * the dialer is closing or closed. */
void dialer_close(struct dialer *d);
/* Returns a phrase that says what an open dialer is waiting for. */
const char *dialer_describe_wait(const struct dialer *d);

static inline bool dialer_is_up(const struct dialer *d)
{
    return d->state == DIALER_UP;
}

#endif
