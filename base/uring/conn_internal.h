/* SPDX-License-Identifier: Apache-2.0 */
/* The state of a connection. Only conn.c (opening, closing, events), recv.c, send.c,
 * transfer.c, shared_memory.c and migrate.c in base/uring/ include this file.
 *
 * Invariants:
 * - A connection dies once (uconn_die()). After that, on_closed is the only handler that is
 *   called. It is called from the next iteration's ready list, once the kernel has returned
 *   every buffer (ops == 0). The struct is then freed.
 * - The receive window moves only while no receive into it is in flight.
 * - A migrating connection is in no list and no ring when it leaves. The kernel has returned
 *   every buffer, and the connection references no memory of the old reactor.
 * - A segment keeps its place in the queue and its reference until the kernel or TLS has taken
 *   its last byte. */
#ifndef QBD_BASE_URING_CONN_INTERNAL_H
#define QBD_BASE_URING_CONN_INTERNAL_H

#include "base/uring/uring_internal.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>

#include "base/io/send_window.h"
#include "base/tls/stream.h"

#define IOVS_MAX 128
#define LINGER_NS (1 * NS_PER_S) /* how long a finished connection waits for the peer to close */

enum conn_state { CONN_CONNECTING, CONN_OPEN, CONN_MOVING, CONN_DEAD };

struct queued {
    struct buf *buf;
    const uint8_t *ptr;
    uint32_t len;
};

/* The arguments of one sendmsg(). */
struct outgoing {
    struct msghdr msg;
    struct iovec iov[IOVS_MAX];
};

/* Received bytes go into the *window*, a buffer that on_data sees, or into a *fill*, which is the
 * caller's buffer of conn_recv_into(). */
struct conn_input {
    struct ureq recv;
    bool recv_armed;        /* A receive is in flight. */
    bool recv_is_fill;      /* Its bytes are for the fill, and not for the window. */
    bool recv_is_encrypted; /* It goes into the TLS input buffer. */
    bool paused, eof;
    bool present_pending; /* uconn_present() must run in the next iteration. */
    bool socket_empty;  /* The last receive emptied the socket, so poll before the next receive. */
    bool awaits_socket; /* A transfer has emptied the socket, so the ring must receive next. */
    bool short_window;  /* WINDOW_AFTER_FILL applies */
    uint8_t *window;
    uint32_t w_off, w_len;   /* The unconsumed bytes of the window are those from w_off to w_len. */
    uint64_t window_busy_ns; /* when a large part of the window was last used, or 0 */
    uint8_t *into;           /* The next byte of the fill, or NULL. */
    size_t into_left, into_len;
    size_t asked;                     /* The length of the last receive that the ring was given. */
    struct descriptor_message *first; /* Until the first bytes of a local connection, or NULL. */
};

struct conn_output {
    struct ureq send;
    bool send_armed; /* An operation of the ring is in flight. */
    bool send_failed;
    bool above_mark;      /* The unsent bytes have reached low_water. */
    bool drained_pending; /* on_drained must be called in the next iteration. */
    struct queued *queue; /* a ring of queue_cap, a power of two */
    uint32_t q_head, q_tail, queue_cap;
    size_t unsent, low_water;
    struct buf *tx; /* The buffer for bytes that must be copied, which is used up to tx_off. */
    uint32_t tx_off;
    struct outgoing *armed; /* the message that the ring is sending */
    struct send_window window;
    struct __kernel_timespec pause; /* While the window is full, `send` is a timeout. */
};

/* When the ring only waits for the socket on behalf of a transfer, it moves at most this much. */
#define TRANSFER_WAIT_BYTES (TLS_CONTENT_MAX + 1024u)

/* A completion that has arrived during a transfer. */
struct postponed {
    bool is_pending;
    int res;
    unsigned flags;
};

/* See transfer.c. */
struct transfer {
    struct offload_task task;
    /* Only the reactor uses these fields. */
    struct uconn *conn;
    size_t record_bytes; /* The unsent bytes of the TLS stream at the start. */
    struct postponed send, recv;
    /* The I/O thread owns the rest while the task runs. */
    int fd;
    struct tls_stream *tls;
    int send_err, recv_err; /* 0 or -errno. With -EAGAIN, the socket is full or empty. */
    uint8_t *fill;          /* NULL if the transfer only sends. */
    size_t fill_bytes, filled;
    bool sends;
    size_t send_bytes, taken; /* Of the queue. */
    unsigned n_iov;
    struct iovec iov[];
};

struct uconn {
    struct conn conn;  /* must be first */
    struct list link;  /* in uring.conns */
    struct list ready; /* in uring.ready */
    struct list dirty; /* in uring.dirty */
    int fd;
    enum conn_state state;
    int err;
    int connect_err; /* the most informative failure among the addresses tried so far */
    unsigned ops;    /* the number of operations in flight */
    bool is_probed;  /* conn_probe() has made the keepalive probes frequent. */
    bool is_unix;
    bool finishing;     /* The queued bytes are sent, and then the connection closes. */
    bool lingering;     /* All bytes are sent, and input is discarded until the peer closes. */
    bool presenting;    /* uconn_present() is running. */
    bool is_shared;     /* See uring_conn_share(). */
    bool offers_memory; /* The next send carries the descriptor of conn.shared. */

    struct conn_input in;
    struct conn_output out;
    struct timer linger; /* While connecting, this timer starts the attempt on the next address. */

    struct tls_stream *tls;        /* NULL without TLS */
    struct tls_identity *identity; /* A copy that outlives `tls`, after conn_end_tls(). */
    size_t plain_left;             /* the queued bytes that precede the start of TLS */
    bool sends_records; /* The last send came from the TLS output buffer, not from the queue. */

    struct transfer *transfer; /* NULL until the first one. */
    bool is_transferring;

    /* connecting */
    struct ureq connect;
    struct addresses *addresses;
    struct lookup *lookup; /* the pending or completed lookup of the host name, or NULL */
    unsigned next_address;

    /* moving */
    struct reactor_msg move;
    struct reactor *move_to;
    void (*moved)(struct conn *c);
    /* A copy of the unsent bytes, because the queued buffers belong to the old reactor. */
    uint8_t *carried;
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

/* Returns the i-th queued segment. */
static inline struct queued *uconn_queued(const struct uconn *c, uint32_t i)
{
    return &c->out.queue[(c->out.q_head + i) & (c->out.queue_cap - 1)];
}

static inline void *uconn_must(void *p)
{
    if (!p) {
        fprintf(stderr, "out of memory for a connection; exiting\n");
        abort();
    }
    return p;
}

/* Schedules the connection's events for the next iteration. */
static inline void uconn_schedule(struct uconn *c)
{
    if (list_empty(&c->ready))
        list_push_back(&uconn_ring(c)->ready, &c->ready);
}

static inline int uconn_end_reason(const struct uconn *c)
{
    return c->err ? c->err : -ECANCELED;
}

/* A handshake continues even if the handler has stopped receiving, because queued bytes wait for
 * it. */
static inline bool uconn_shakes_hands(const struct uconn *c)
{
    return c->tls && !c->tls->ready && !c->tls->failed && !c->in.eof;
}

/* base/uring/conn.c */
/* Ends the connection with `err`. on_closed follows when its operations have completed. */
void uconn_die(struct uconn *c, int err);
/* Call this after each completion on a dead connection. */
void uconn_gone_if_idle(struct uconn *c);
void uconn_cancel(struct uconn *c, struct ureq *q);
void uconn_free(struct uconn *c);

/* base/uring/recv.c */
void uconn_arm_recv(struct uconn *c);
void uconn_on_recv(struct ureq *q, int res, unsigned flags);
/* Passes the received bytes to the handler and continues receiving. */
void uconn_present(struct uconn *c);
/* Call this once the socket is connected and the preceding plain text is consumed. */
void uconn_begin_tls(struct uconn *c);
/* Sends the failure to the peer as an alert, then ends the connection. */
void uconn_tls_failed(struct uconn *c);

/* base/uring/send.c */
void uconn_send_soon(struct uconn *c); /* Sends at the end of this iteration. */
void uconn_on_sent(struct ureq *q, int res, unsigned flags);
/* Queues a copy of the bytes. Small pieces of many messages share one segment. */
void uconn_queue_copy(struct uconn *c, const uint8_t *from, size_t len);
/* Fills `iov` with up to `max` of the next queued bytes. Returns the number of elements. */
unsigned uconn_gather(const struct uconn *c, struct iovec *iov, size_t max, size_t *ret_bytes);
/* Removes n bytes that the kernel or TLS has taken from the queue. */
void uconn_dequeue(struct uconn *c, size_t n);
/* The socket is full, so the ring sends up to `most` of the remaining bytes. */
void uconn_arm_send(struct uconn *c, size_t most);
void uconn_drop_queue(struct uconn *c);
/* Sends close_notify, so that the peer can distinguish a close from a truncation. */
void uconn_say_end(struct uconn *c);

/* base/uring/transfer.c: these return true if an I/O thread has taken the work. */
bool uconn_offload_send(struct uconn *c);
bool uconn_offload_fill(struct uconn *c);

/* base/uring/shared_memory.c */
/* Like sendmsg(), but it adds the descriptor of conn.shared. */
ssize_t uconn_send_with_memory(struct uconn *c, const struct msghdr *bytes, int flags);
/* Sets in.first. While that is set, a receive needs the next two functions. */
void uconn_expect_memory(struct uconn *c);
void uconn_prep_first_recv(struct uconn *c, struct io_uring_sqe *sqe, void *to, size_t len);
void uconn_end_first_recv(struct uconn *c); /* Call it when that receive has got bytes. */

/* base/uring/migrate.c */
void uconn_leave(struct uconn *c); /* Call this when no operation is in flight. */

/* Returns how many of the queued bytes the kernel may get now, up to `most`. */
size_t uconn_send_room(struct uconn *c, size_t most);

#endif
