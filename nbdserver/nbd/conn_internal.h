/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Declarations that the files of the NBD server share: connection states and requests.
 *
 * - conn.c: accepting, reading, limits and the connections that wait for them, closing, shutdown.
 * - hangup.c: clients that have hung up, and the writes that they leave behind.
 * - handshake.c: options.
 * - select.c: the options that select or list exports.
 * - meta_context.c: the options for metadata contexts.
 * - device.c: the connections of block devices.
 * - tls.c: TLS requirements and access control.
 * - transmit.c: request checks, admission, payloads and submission to the export.
 * - fairness.c: each connection's share of an export.
 * - party.c: each party's share of the connections and of the log.
 * - limit.c: the volume's limits on IOPS and bandwidth.
 * - space.c: the writes of guests that wait for space.
 * - reply.c: replies.
 *
 * Invariants:
 * - The export owns a submitted request until done(). The request points to its connection only
 *   while that connection is open.
 * - A connection's struct lives until on_closed.
 * - The bytes of a request (charge) and of unsent replies (unsent_charge) are counted in both the
 *   server's and the volume's payload_bytes.
 */
#ifndef QBD_NBDSERVER_NBD_CONN_INTERNAL_H
#define QBD_NBDSERVER_NBD_CONN_INTERNAL_H

#include "base/log/log.h"
#include "nbdserver/nbd/conn.h"
#include "base/proto/nbd.h"
#include "nbdserver/volume/common/limiter.h"

enum nbd_state {
    NBD_CLIENT_FLAGS, /* The greeting was sent. */
    NBD_OPTION,       /* An option comes next. */
    NBD_STARTTLS,     /* The TLS handshake comes next, and then an option. */
    NBD_OPTION_SKIP,  /* An option's data is being skipped. Its reply is known. */
    NBD_ATTACHING,    /* An option waits for the directory. */
    NBD_REQUEST,      /* Transmission: a request header comes next. */
    NBD_ADMISSION,    /* A request waits for the volume's limit, or for memory. */
    NBD_PAYLOAD,      /* A WRITE's payload is being received. */
    NBD_DRAIN,        /* A refused request's payload is being discarded. Its reply is known. */
    NBD_DISC_SEEN,    /* After DISC or a shutdown: answer the requests in flight, then close. */
    NBD_FINISHING,    /* The last replies are being sent. */
    NBD_CLOSED,       /* conn_close() was called. */
};

/* What the requests of a connection still have to show about its client (device.c). */
enum nbd_device_check {
    NBD_CHECK_NOTHING,
    NBD_CHECK_PROOF, /* It may be a device of nbd-client, which a read would prove. */
    NBD_CHECK_MARK,  /* It was opened for such a device, which must still exist. */
};

/* The reasons why a socket is not read. */
enum nbd_pause {
    NBD_PAUSE_IN_FLIGHT = 1, /* The connection has used up its share of requests in flight. */
    NBD_PAUSE_UNSENT = 2,    /* The client does not read its replies. */
    NBD_PAUSE_MEMORY = 4,    /* payload_limit_bytes or the arena is used up. */
    NBD_PAUSE_ATTACHING = 8, /* The client sent data although an option is unanswered. */
    NBD_PAUSE_END = 16,      /* No more input is wanted. */
    NBD_PAUSE_LIMIT = 32,    /* A request waits for the volume's limit. */
};

/* Reading resumes below this many unsent bytes, which keep any link busy in the meantime. */
#define NBD_LOW_WATER_BYTES (16u << 20)
#define NBD_HANDSHAKE_UNSENT_MAX (1u << 20)
#define NBD_OPTION_UNSENT_MAX (64u << 10) /* The same limit when the next option arrives. */
/*
 * A payload piece up to this size is collected in the receive window and copied. Larger pieces are
 * received in place.
 */
#define NBD_COPY_MAX (32u << 10)
#define NBD_ATTACH_POLL_NS (200 * NS_PER_MS)
#define NBD_LINGER_NS (10 * NS_PER_S) /* The time that a client gets to read the last replies. */
#define NBD_STALL_CHECK_NS NS_PER_S
/*
 * While other clients wait for memory, a client that holds memory must complete its payload, or
 * read NBD_STALL_BYTES of replies, within NBD_STALL_NS.
 */
#define NBD_STALL_NS (60 * NS_PER_S)
#define NBD_STALL_BYTES (1u << 20)
#define NBD_SLAB_REQUESTS 64u
#define NBD_ZEROES_BYTES (256u << 10)
#define NBD_MESSAGE_MAX 256u /* The size limit for the server's error messages. */

/* The longest well-formed option: GO with the longest name and every information request. */
#define NBD_OPTION_MAX (4u + NBD_STRING_MAX + 2u + 2u * 65535u)
static_assert(sizeof(struct nbd_option_header) + NBD_OPTION_MAX <= CONN_WINDOW,
              "an option is seen whole");
static_assert(NBD_COPY_MAX + sizeof(struct nbd_extended_request) <= CONN_WINDOW,
              "a small payload is seen whole");

/*
 * A connection may select this many dirty bitmaps. In a bit mask of contexts, bit 0 stands for
 * base:allocation and bit i + 1 for bitmap i. Bit k has the ID NBD_BASE_ALLOCATION_ID + k.
 */
#define NBD_BITMAPS_MAX 7u
#define NBD_CONTEXTS_MAX (1u + NBD_BITMAPS_MAX)

/* A request's header in host order. */
struct nbd_header {
    uint64_t cookie;
    uint64_t offset;
    uint64_t length;  /* The number of bytes of the export that the request affects. */
    uint32_t payload; /* The number of bytes that follow the header. */
    uint16_t type, flags;
    uint32_t contexts; /* BLOCK_STATUS: the contexts that are not answered yet, lowest first. */
};

/* The connections of one client, as far as the server can tell clients apart. */
#define NBD_PARTY_BYTES (8 + NAME_MAX_BYTES + TLS_PSK_NAME_MAX)
struct nbd_party {
    struct list link; /* server->parties */
    char name[NBD_PARTY_BYTES];
    uint32_t refs; /* Its connections and their charged requests. */
    uint32_t n_in_stage[NBD_STAGES];
    uint64_t payload_bytes;
};

struct nbd_request {
    struct export_request x;
    struct list link; /* In the connection's `requests`, in `disowned`, or in the pool. */
    struct nbd_server *server;
    struct nbd_conn *conn;   /* NULL if the connection is gone. No reply is sent then. */
    struct export *volume;   /* The export whose payload_bytes also counts the charge. */
    struct nbd_party *party; /* Likewise. It is valid if `volume` is set. */
    struct nbd_header header;
    uint64_t submitted_ns;
    uint64_t charge;               /* The bytes counted in server->payload_bytes. */
    bool waits_for_space, is_held; /* See space.c. */
    uint64_t refused_ns;           /* While it is held: the time of its last refusal, or 0. */
};

/* The contexts that a LIST_META_CONTEXT or SET_META_CONTEXT asks for. */
struct nbd_queries {
    bool allocation, all_bitmaps;
    uint32_t n_bitmaps;
    char bitmap[NBD_BITMAPS_MAX][NAME_MAX_BYTES];
};

/* A parsed option that needs the directory. */
struct nbd_go {
    uint32_t option;
    bool want_name, want_description, want_block_size, want_token, want_limit, want_sector;
    struct nbd_queries queries;
    struct export *export;
    uint64_t deadline_ns; /* The end of the wait for the export. */
    uint64_t since_ns;
};

/* The features that options have negotiated. */
struct nbd_agreed {
    bool structured_replies;
    bool extended_headers; /* Takes precedence over structured_replies. */
    bool allocation;       /* base:allocation was selected for the volume below. */
    char allocation_of[NAME_MAX_BYTES];
    /* The selected dirty bitmaps of the snapshot `bitmaps_of`, as slots of older snapshots. */
    uint32_t n_bitmaps;
    uint64_t changed_after[NBD_BITMAPS_MAX];
    struct uuid bitmaps_of;
    /* The rest of the export name by which that snapshot was selected. */
    char snapshot_name[NAME_MAX_BYTES];
    uint64_t group;
    uint32_t boot, standing; /* From NBD_OPT_QBD_BOOT, or 0. */
};

struct nbd_conn {
    struct nbd_server *server;
    struct conn *conn;
    struct list link;        /* server->connections */
    struct list memory_link; /* server->memory_waiters */
    struct nbd_party *party; /* NULL while it migrates, and in NBD_CLOSED. */
    enum nbd_stage stage;
    enum nbd_state state;
    uint32_t paused; /* Bits of enum nbd_pause. */
    bool is_unix;
    /* Depending on the state: the handshake timeout, the attach poll or NBD_LINGER_NS. */
    struct timer timer;
    uint64_t handshake_deadline_ns;
    /* For nbd_client_probe(): the arrival of the last FLUSH, and of the one before it. Both begin
     * as the time of the greeting. */
    uint64_t pinged_ns, alive_ns;
    /* negotiated */
    bool fixed_newstyle;
    bool no_zeroes;
    struct nbd_agreed agreed;
    struct export *export; /* Set in the transmission phase. */
    uint32_t contexts;     /* Those for which the client may send BLOCK_STATUS. */
    struct export_client client;
    struct socket_use use;
    uint64_t mark; /* That of the device of nbd-client that it is for, or 0. */
    enum nbd_device_check device_check;
    /* handshake */
    struct nbd_go go;
    uint32_t option; /* For NBD_OPTION_SKIP: the option, its remaining bytes and its reply. */
    uint32_t skip_left;
    uint32_t skip_reply;
    const char *skip_why;
    /* transmission */
    struct list requests; /* The submitted requests that are not done. */
    /* The client sent DISC. Its requests are executed even if it hangs up. */
    bool said_disc;
    bool said_forbidden;      /* A denied access was logged. Only the first is logged. */
    uint32_t in_flight, load; /* `load` is in the units of fairness.c. */
    uint64_t submitted_ns;    /* The time of the last submission. */
    uint64_t unsent_charge;
    struct nbd_header header; /* The current request in NBD_ADMISSION and NBD_DRAIN. */
    uint64_t header_ns;       /* Its arrival time, in NBD_ADMISSION. */
    /* In NBD_PAYLOAD: the WRITE, and the index of the piece that is being received. */
    struct nbd_request *payload;
    uint32_t piece;
    bool filling; /* conn_recv_into() is in progress. */
    uint32_t drain_left;
    uint32_t drain_error;
    const char *drain_why;
    /* the volume's limit */
    struct limiter_waiter limit_waiter;
    /* the writes that wait for space */
    struct {
        uint32_t n_waiting;
        uint32_t n_tries; /* This many may be submitted at once, because other writes have ended. */
        struct timer timer;
    } space;
    /* the stall check */
    uint64_t stall_mark, stall_since_ns;
};

/* Returns the session's export, so that NAME and NAME+holder count as one volume. */
static inline struct export *nbd_volume_of(struct export *x)
{
    return x->session ? x->session : x;
}

/* Returns the memory that each client may use regardless of the other clients. */
static inline uint64_t nbd_own_bytes(const struct nbd_server *s)
{
    return s->payload_limit_bytes / 1024;
}

static inline bool nbd_is_read_only(const struct nbd_conn *c, const struct export *x)
{
    return x->read_only || c->client.read_only;
}

/* Returns false if the request is a BLOCK_STATUS that has further contexts to answer. */
static inline bool nbd_is_last_context(const struct nbd_header *h)
{
    return (h->contexts & (h->contexts - 1)) == 0;
}

/* Returns true if replies may consist of chunks. */
static inline bool nbd_has_chunks(const struct nbd_conn *c)
{
    return c->agreed.structured_replies || c->agreed.extended_headers;
}

/* ---- nbdserver/nbd/conn.c ---- */
void nbd_conn_close(struct nbd_conn *c);
void nbd_note_refusal(struct nbd_server *s, int error); /* For the status. */
/* Logs the peer and the reason, and closes the connection at once. */
void nbd_fail(struct nbd_conn *c, const char *fmt, ...) PRINTF_LIKE(2, 3);
void nbd_finish(struct nbd_conn *c); /* Sends the queued replies, then closes. */
/* Like nbd_finish(), but leaves the requests in flight unanswered and logs `why`. */
void nbd_abandon(struct nbd_conn *c, const char *why);
/* Reads no more requests, and finishes when the requests in flight are answered. */
void nbd_end_when_idle(struct nbd_conn *c);
void nbd_pause(struct nbd_conn *c, enum nbd_pause why);
void nbd_resume(struct nbd_conn *c, enum nbd_pause why);
/* Counts the unsent bytes, and pauses the connection if there are too many. */
void nbd_after_send(struct nbd_conn *c);
/*
 * Migrates the connection to the server that has the requested export. That server owns c from now
 * on and repeats the question to the directory. Call it only from a timer.
 */
void nbd_conn_move(struct nbd_conn *c, struct nbd_server *to);
bool nbd_in_transmission(const struct nbd_conn *c);
void nbd_wait_for_memory(struct nbd_conn *c);
struct nbd_request *nbd_request_get(struct nbd_server *s); /* Returns NULL if out of memory. */
void nbd_request_charge(struct nbd_request *r, struct export *volume, uint64_t bytes);
void nbd_request_put(struct nbd_request *r); /* Releases the request, its buffers and its charge. */

/*
 * These functions return how many of the len bytes they consumed. They return 0 if they need more
 * input or cannot continue now.
 */
size_t nbd_handshake_data(struct nbd_conn *c, const uint8_t *data, size_t len);
size_t nbd_transmit_data(struct nbd_conn *c, const uint8_t *data, size_t len);

/* ---- nbdserver/nbd/hangup.c ---- */
/* Starts to check the paused connections, whose end is not read. */
void nbd_watch_paused(struct nbd_server *s);
/* Takes the submitted requests from a connection that ends. The export keeps them until done(). */
void nbd_disown_requests(struct nbd_conn *c);
void nbd_disowned_done(struct nbd_request *r);

/* ---- nbdserver/nbd/handshake.c ---- */
void nbd_greet(struct nbd_conn *c);
void nbd_handshake_timer(struct nbd_conn *c);

/* ---- nbdserver/nbd/select.c ---- */
/* In NBD_ATTACHING: asks the directory, and answers the option if there is a decision. */
void nbd_attach_check(struct nbd_conn *c, bool may_move);
void nbd_leave_directory(struct nbd_conn *c);

/* ---- nbdserver/nbd/device.c ---- */
/* For a client of an attachment's socket that enters and leaves the transmission phase. */
void nbd_device_begin(struct nbd_conn *c);
void nbd_device_end(struct nbd_conn *c);
/* Applies c->device_check to a request. Returns false if it has closed the connection. */
bool nbd_device_check(struct nbd_conn *c, const struct nbd_header *h);

/* ---- nbdserver/nbd/tls.c ---- */
bool nbd_offers_tls(const struct nbd_conn *c);
/* Returns true if only STARTTLS and ABORT are allowed now. */
bool nbd_needs_tls(const struct nbd_conn *c);
void nbd_tls_is_up(struct nbd_conn *c);
/* Sets the identity of c->client, whose export name is known. */
void nbd_identify(struct nbd_conn *c);
/* Returns the type of the error reply for EXPORT_DENIED. */
uint32_t nbd_deny(struct nbd_conn *c, const struct why *why);

/* ---- nbdserver/nbd/transmit.c ---- */
void nbd_payload_filled(struct nbd_conn *c);
/* In NBD_ADMISSION: admits the request. Returns false if there is still no memory. */
bool nbd_admit(struct nbd_conn *c);

/* ---- nbdserver/nbd/fairness.c ---- */
/*
 * nbd_share_take() counts a submitted request and pauses the connection if its share is used up.
 * nbd_share_give() removes a request from the count. nbd_share_resume() resumes the connection if
 * it has room again.
 */
void nbd_share_take(struct nbd_conn *c, const struct nbd_header *h);
void nbd_share_give(struct nbd_conn *c, const struct nbd_header *h);
void nbd_share_resume(struct nbd_conn *c);

/* ---- nbdserver/nbd/party.c ---- */
/*
 * Counts the connection as admitted to x, or as a handshake if x is NULL. It may close another
 * connection. Returns false if there is no room, which is never so for a handshake.
 */
bool nbd_party_join(struct nbd_conn *c, const struct export *x);
void nbd_party_leave(struct nbd_conn *c);
void nbd_party_unref(struct nbd_party *p);

/* ---- nbdserver/nbd/limit.c ---- */
/*
 * Returns true if the request in c->header may pass the volume's limit now. Otherwise it pauses the
 * connection, and admits the request later.
 */
bool nbd_limit_admits(struct nbd_conn *c);

/* ---- nbdserver/nbd/space.c ---- */
/* Each takes a request in c->requests. With true, it will submit or complete the request later. */
bool nbd_space_delays(struct nbd_conn *c, struct nbd_request *r); /* Before its submission. */
bool nbd_space_keeps(struct nbd_conn *c, struct nbd_request *r);  /* After its completion. */
/* For a request that leaves its connection. If it is held, the caller must release it. */
void nbd_space_forget(struct nbd_conn *c, struct nbd_request *r);

/* ---- nbdserver/nbd/reply.c ---- */
/* Sends the reply for the result in r->x.error. For BLOCK_STATUS, it is that of one context. */
void nbd_reply_done(struct nbd_conn *c, const struct nbd_request *r);
void nbd_reply_error(struct nbd_conn *c, const struct nbd_header *h, uint32_t error,
                     const char *why);
/* Sends a successful reply without data. */
void nbd_reply_empty(struct nbd_conn *c, const struct nbd_header *h);

#endif
