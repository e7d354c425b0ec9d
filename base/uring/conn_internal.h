/* SPDX-License-Identifier: Apache-2.0 */
/* A connection as the parts of its code share it: base/uring/conn.c (beginnings, ends, turns),
 * base/uring/recv.c, base/uring/send.c, base/uring/migrate.c. Only they include this.
 *
 * What always holds:
 *  - a connection dies once (uconn_die); from then on no handler is called but on_closed, which
 * comes when the kernel has given back every buffer (ops == 0), from the next turn's ready list;
 * then the struct is freed.
 *  - the window moves only while no receive into it is in flight.
 *  - a connection that moves is in no list and in no ring when it leaves: the kernel has given back
 * every buffer, and of the old reactor's memory it has nothing.
 *  - segments stay in the queue, with their references, until the kernel, or TLS, took their last
 * byte. */
#ifndef QBD_BASE_URING_CONN_INTERNAL_H
#define QBD_BASE_URING_CONN_INTERNAL_H

#include "base/uring/uring_internal.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>

#include "base/tls/stream.h"

#define IOVS_MAX 128
#define LINGER_NS (1 * NS_PER_S) /* how long a finished connection waits for the peer's end */

enum conn_state { CONN_CONNECTING, CONN_OPEN, CONN_MOVING, CONN_DEAD };

struct queued {
    struct buf *buf;
    const uint8_t *ptr;
    uint32_t len;
};

/* What one sendmsg() is given. */
struct outgoing {
    struct msghdr msg;
    struct iovec iov[IOVS_MAX];
};

struct uconn {
    struct conn conn;  /* first */
    struct list link;  /* in uring.conns */
    struct list ready; /* in uring.ready */
    struct list dirty; /* in uring.dirty */
    int fd;
    enum conn_state state;
    int err;
    int connect_err; /* the most telling failure among the addresses tried so far */
    unsigned ops;    /* in flight */
    bool is_unix, finishing, lingering, presenting;

    /* receiving */
    struct ureq recv;
    bool recv_armed, recv_is_fill, recv_is_sealed, paused, eof, present_pending;
    bool socket_empty; /* the last receive said so: poll before the next */
    bool short_window; /* WINDOW_AFTER_FILL applies */
    uint8_t *window;
    uint32_t w_off, w_len;
    uint8_t *into;
    size_t into_left, into_len;
    size_t asked;

    /* sending */
    struct ureq send;
    bool send_armed, send_failed, above_mark, drained_pending;
    struct queued *queue; /* a ring of queue_cap, a power of two */
    uint32_t q_head, q_tail, queue_cap;
    size_t unsent, low_water;
    struct buf *tx;
    uint32_t tx_off;
    struct outgoing *armed; /* what the ring sends */
    struct timer linger;    /* while connecting: until the next address's turn */

    struct tls_stream *tls; /* NULL: none */
    size_t plain_left;      /* of what is queued, this much was said before TLS began */
    bool sends_records;     /* what the socket was given last is TLS's, not the queue's */

    /* connecting */
    struct ureq connect;
    struct addresses *addresses;
    struct lookup *lookup; /* of the host's name, under way or done; else NULL */
    unsigned next_address;

    /* moving */
    struct reactor_msg move;
    struct reactor *move_to;
    void (*moved)(struct conn *c);
    uint8_t *carried; /* what was not sent yet: a copy, since buffers are the old reactor's */
    size_t carried_len;
};

static inline struct uconn *uconn_of(const struct conn *c)
{
    return (struct uconn *)(uintptr_t)c;
}

static inline struct uring *uconn_ring(struct uconn *c)
{
    return uring_of(c->conn.reactor);
}

/* The i-th of what is queued. */
static inline struct queued *uconn_queued(const struct uconn *c, uint32_t i)
{
    return &c->queue[(c->q_head + i) & (c->queue_cap - 1)];
}

static inline void *uconn_must(void *p)
{
    if (!p) {
        fprintf(stderr, "out of memory for a connection\n");
        abort();
    }
    return p;
}

/* Has the connection looked after in the next turn. */
static inline void uconn_schedule(struct uconn *c)
{
    if (list_empty(&c->ready))
        list_push_back(&uconn_ring(c)->ready, &c->ready);
}

static inline int uconn_end_reason(const struct uconn *c)
{
    return c->err ? c->err : -ECANCELED;
}

/* A handshake goes on for the sake of what is queued, whether the handler listens or not. */
static inline bool uconn_shakes_hands(const struct uconn *c)
{
    return c->tls && !c->tls->ready && !c->tls->failed && !c->eof;
}

/* base/uring/conn.c */
void uconn_die(struct uconn *c, int err);
void uconn_gone_if_idle(struct uconn *c); /* after each completion of a dead one's operations */
void uconn_cancel(struct uconn *c, struct ureq *q);
void uconn_free(struct uconn *c);

/* base/uring/recv.c */
void uconn_arm_recv(struct uconn *c);
void uconn_on_recv(struct ureq *q, int res, unsigned flags);
void uconn_present(struct uconn *c);   /* hands over what is there, and goes on receiving */
void uconn_begin_tls(struct uconn *c); /* the socket stands, and what was said before is consumed */
void uconn_tls_failed(
    struct uconn *c); /* what is wrong goes to the peer as an alert, then the connection ends */

/* base/uring/send.c */
void uconn_send_soon(struct uconn *c); /* when this turn's queued bytes are sent */
void uconn_on_sent(struct ureq *q, int res, unsigned flags);
void uconn_queue_copy(struct uconn *c, const uint8_t *from,
                      size_t len); /* small bytes of many messages gather in one segment */
void uconn_drop_queue(struct uconn *c);
void uconn_say_end(struct uconn *c); /* to the peer's TLS: that the connection is closed, not cut */

/* base/uring/migrate.c */
void uconn_leave(struct uconn *c); /* nothing is in flight any more */

#endif
