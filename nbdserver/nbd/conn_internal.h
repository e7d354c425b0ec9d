/* SPDX-License-Identifier: Apache-2.0 */
/* What the files of the NBD side share: a connection's states, its requests, and who does what.
 *
 *   nbdserver/nbd/conn.c       life cycle: accept, the reading loop, limits and who waits for them,
 * closing, drop, shutdown nbdserver/nbd/handshake.c  options nbdserver/nbd/meta_context.c    those
 * about metadata contexts nbdserver/nbd/tls.c        who needs TLS, and who may use what
 *   nbdserver/nbd/transmit.c   requests: checks, admission, payload, hand-over to the export
 *   nbdserver/nbd/fairness.c      how much of an export each of its connections may have
 *   nbdserver/nbd/reply.c      replies
 *
 * What always holds: a request that was submitted is owned by the export until done(); it points to
 * its connection only while that connection is open. A connection's struct lives until on_closed.
 * The bytes that a request holds (charge) and the replies not yet sent (unsent_charge) are counted
 * in server->payload_bytes, and in the volume's. */
#ifndef QBD_NBDSERVER_NBD_CONN_INTERNAL_H
#define QBD_NBDSERVER_NBD_CONN_INTERNAL_H

#include "base/util/log.h"
#include "nbdserver/nbd/conn.h"
#include "base/proto/nbd.h"

enum nbd_state {
    NBD_CLIENT_FLAGS, /* greeting sent */
    NBD_OPTION,       /* haggling: an option comes next */
    NBD_STARTTLS,     /* the same, but TLS's handshake comes before */
    NBD_OPTION_SKIP,  /* an option's data is being skipped; its answer is known */
    NBD_ATTACHING,    /* INFO, GO or EXPORT_NAME waits for an export that is not attached */
    NBD_REQUEST,      /* transmission: a request header comes next */
    NBD_ADMISSION,    /* a request waits for memory */
    NBD_PAYLOAD,      /* a WRITE's payload is received */
    NBD_DRAIN,        /* a failed WRITE's payload is thrown away; its answer is known */
    NBD_DISC_SEEN, /* DISC came (or a shutdown): requests under way are answered, then it closes */
    NBD_FINISHING, /* the last replies are being sent */
    NBD_CLOSED,    /* conn_close was called */
};

/* Why a socket is not read. */
enum nbd_pause {
    NBD_PAUSE_IN_FLIGHT = 1, /* as many requests under way as it may have now */
    NBD_PAUSE_UNSENT = 2,    /* the client does not take its replies */
    NBD_PAUSE_MEMORY = 4,    /* payload_limit_bytes or the arena is used up */
    NBD_PAUSE_ATTACHING = 8, /* the client talks although an option is unanswered */
    NBD_PAUSE_END = 16,      /* nothing more is wanted */
    NBD_PAUSE_IN_DOUBT = 32, /* the client may have given it up meanwhile */
};

#define NBD_LOW_WATER_BYTES \
    (16u << 20) /* replies wanted again below this: enough to keep any link busy meanwhile */
#define NBD_HANDSHAKE_UNSENT_MAX (1u << 20)
/* A payload piece up to this is awaited in the window and copied; larger ones are received in
 * place. */
#define NBD_COPY_MAX (32u << 10)
#define NBD_ATTACH_POLL_NS (200 * NS_PER_MS)
#define NBD_LINGER_NS (10 * NS_PER_S) /* for a client that does not take the last replies */
#define NBD_STALL_CHECK_NS NS_PER_S
/* For a client that makes no progress while others wait for the memory it holds: a payload is to be
 * whole by then, and so much of the replies taken. */
#define NBD_STALL_NS (60 * NS_PER_S)
#define NBD_STALL_BYTES (1u << 20)
/* Clients give a request up after a second at the earliest, and send it again over another
 * connection. */
#define NBD_STALE_NS (500 * NS_PER_MS)
#define NBD_PULSE_NS (100 * NS_PER_MS)
#define NBD_DOUBT_NS                                                                              \
    (2 * NS_PER_S) /* so long a write that a standby may not want any more keeps its memory, once \
                      it is whole */
#define NBD_LOOK_NS (20 * NS_PER_MS) /* how often those that are held back are looked at */
#define NBD_PARTING_MAX 4096u        /* requests of a client that has hung up */
#define NBD_SLAB_REQUESTS 64u
#define NBD_ZEROES_BYTES (256u << 10)
#define NBD_MESSAGE_MAX 256u   /* of our own error messages */
#define NBD_FORBIDDEN_MAX 512u /* of those that name a client and an export */

/* The longest well-formed option: GO with the longest name and every information request. */
#define NBD_OPTION_MAX (4u + NBD_STRING_MAX + 2u + 2u * 65535u)
static_assert(sizeof(struct nbd_option_header) + NBD_OPTION_MAX <= CONN_WINDOW,
              "an option is seen whole");
static_assert(NBD_COPY_MAX + sizeof(struct nbd_extended_request) <= CONN_WINDOW,
              "a small payload is seen whole");

/* A request's header in host order. */
struct nbd_header {
    uint64_t cookie;
    uint64_t offset;
    uint64_t length;  /* how much of the export it is about */
    uint32_t payload; /* so many bytes follow it */
    uint16_t type, flags;
};

struct nbd_request {
    struct export_request x;
    struct list link; /* connection's requests under way, or the pool */
    struct nbd_server *server;
    struct nbd_conn *conn; /* NULL: gone, no reply */
    struct export *volume; /* counts the charge, too */
    struct nbd_header header;
    uint64_t submitted_ns;
    uint64_t charge; /* bytes counted in server->payload_bytes */
};

/* An INFO, GO or EXPORT_NAME that was understood. */
struct nbd_go {
    uint32_t option;
    bool want_name, want_description, want_block_size;
    bool holder_only; /* it said NAME@holder or NAME@standby */
    bool relayed;     /* the latter */
    struct export *export;
    uint64_t deadline_ns; /* of the wait for the export */
    uint64_t since_ns;
};

/* What options have agreed on. */
struct nbd_agreed {
    bool structured_replies;
    bool extended_headers;     /* takes precedence */
    const char *allocation_of; /* the export whose base:allocation was selected; NULL: none */
};

struct nbd_conn {
    struct nbd_server *server;
    struct conn *conn;
    struct list link;        /* server->connections */
    struct list memory_link; /* server->memory_waiters */
    enum nbd_state state;
    uint32_t paused;    /* nbd_pause bits */
    uint64_t alive_ns;  /* while it is: its client was there at that time */
    uint64_t asked_ns;  /* the first reply since; 0: none */
    struct timer timer; /* handshake, attaching, doubted or lingering, by state */
    uint64_t handshake_deadline_ns;
    /* negotiated */
    bool fixed_newstyle;
    bool no_zeroes;
    struct nbd_agreed agreed;
    struct export *export; /* set in transmission */
    bool tells_allocation; /* ... where BLOCK_STATUS may be asked */
    bool relayed;          /* it is one, on behalf of a client of its own */
    struct export_client client;
    /* handshake */
    struct nbd_go go;
    uint32_t option; /* OPTION_SKIP: the option, how much of it is left, its answer */
    uint32_t skip_left;
    uint32_t skip_reply;
    const char *skip_why;
    /* transmission */
    struct list requests; /* submitted, not done */
    bool
        said_disc; /* the client is done with, and wants what it asked for: also when it hangs up */
    bool said_forbidden; /* in the log, once for all that it tries */
    bool parting; /* the client has hung up; what is read now was late, and waits here for a DISC */
    uint64_t doubted_ns; /* relayed: when the standby was asked whether its client lives; 0: that is
                            known */
    struct list parted;
    uint32_t n_parted;
    uint32_t in_flight, load; /* load: in units of nbdserver/nbd/fairness.c */
    uint64_t submitted_ns;    /* the last one */
    uint64_t unsent_charge;
    struct nbd_header header;    /* ADMISSION, DRAIN: the request */
    uint64_t header_ns;          /* ADMISSION: when it arrived */
    struct nbd_request *payload; /* PAYLOAD: the WRITE, its piece and how much of that is there */
    uint32_t piece;
    bool filling; /* conn_recv_into is under way */
    uint32_t drain_left;
    uint32_t drain_error;
    const char *drain_why;
    /* the stall check */
    uint64_t stall_mark, stall_since_ns;
};

/* NAME and NAME@holder are one volume. */
static inline struct export *nbd_volume_of(struct export *x)
{
    return x->session ? x->session : x;
}

/* What each client may hold whatever the others do. */
static inline uint64_t nbd_own_bytes(const struct nbd_server *s)
{
    return s->payload_limit_bytes / 1024;
}

/* Replies may come in chunks. */
static inline bool nbd_has_chunks(const struct nbd_conn *c)
{
    return c->agreed.structured_replies || c->agreed.extended_headers;
}

/* ---- nbdserver/nbd/conn.c ---- */
/* Logs "peer: reason" and closes at once. */
void nbd_fail(struct nbd_conn *c, const char *fmt, ...) PRINTF_LIKE(2, 3);
void nbd_close(struct nbd_conn *c);  /* closes at once, silently */
void nbd_finish(struct nbd_conn *c); /* sends what is queued, then closes */
void nbd_give_up(struct nbd_conn *c,
                 const char *why); /* the same, though requests are under way; logs "peer: why" */
void nbd_end_when_idle(
    struct nbd_conn *c); /* takes no more requests; finishes when those under way are answered */
bool nbd_left_long_ago(const struct nbd_conn *c); /* ... a standby, and has hung up */
void nbd_pause(struct nbd_conn *c, enum nbd_pause why);
void nbd_resume(struct nbd_conn *c, enum nbd_pause why);
void nbd_ask_standby(struct nbd_conn *c); /* does its client live? */
void nbd_after_send(
    struct nbd_conn *c); /* accounts for unsent bytes, pauses when there are too many */
/* To the server that has the export which the client names; its bytes are read again there. c is
 * that one's from now on. */
void nbd_conn_move(struct nbd_conn *c, struct nbd_server *to);
bool nbd_in_transmission(const struct nbd_conn *c);
void nbd_wait_for_memory(struct nbd_conn *c);
struct nbd_request *nbd_request_get(struct nbd_server *s); /* NULL: out of memory */
void nbd_request_charge(struct nbd_request *r, struct export *volume, uint64_t bytes);
void nbd_request_put(struct nbd_request *r); /* drops its buffers and its charge */

/* ---- each: how many of the len bytes were consumed; 0: more is needed (or nothing can go on) ----
 */
size_t nbd_handshake_data(struct nbd_conn *c, const uint8_t *data, size_t len);
size_t nbd_transmit_data(struct nbd_conn *c, const uint8_t *data, size_t len);

/* ---- nbdserver/nbd/handshake.c ---- */
void nbd_greet(struct nbd_conn *c);
void nbd_handshake_timer(struct nbd_conn *c);
void nbd_attach_check(
    struct nbd_conn *c); /* in ATTACHING: answers when the export's state decides it */

/* ---- nbdserver/nbd/tls.c ---- */
bool nbd_offers_tls(const struct nbd_conn *c);
bool nbd_needs_tls(const struct nbd_conn *c); /* nothing but STARTTLS and ABORT is answered */
void nbd_tls_is_up(struct nbd_conn *c);
bool nbd_may_use(const struct nbd_conn *c, const char *export_name);
/* 0 when the client may use the export; else the error reply, and a sentence. */
uint32_t nbd_forbids(struct nbd_conn *c, const struct export *x, char why[NBD_FORBIDDEN_MAX]);

/* ---- nbdserver/nbd/transmit.c ---- */
void nbd_payload_filled(struct nbd_conn *c);
bool nbd_admit(struct nbd_conn *c); /* in ADMISSION; false: still no memory */

/* ---- nbdserver/nbd/fairness.c ---- */
/* A request is handed over, and holds the connection back when that was its share; it is done; what
 * was held back may go on. */
void nbd_share_take(struct nbd_conn *c, const struct nbd_header *h);
void nbd_share_give(struct nbd_conn *c, const struct nbd_header *h);
void nbd_share_go_on(struct nbd_conn *c);

/* ---- nbdserver/nbd/reply.c ---- */
void nbd_reply_done(struct nbd_conn *c, const struct nbd_request *r); /* by r->x.error */
void nbd_reply_error(struct nbd_conn *c, const struct nbd_header *h, uint32_t error,
                     const char *why);
void nbd_reply_empty(struct nbd_conn *c, const struct nbd_header *h); /* success without data */

#endif
