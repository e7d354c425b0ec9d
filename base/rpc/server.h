/* SPDX-License-Identifier: Apache-2.0 */
/* The accepting side of the connections between daemons. The server listens, starts TLS, exchanges
 * HELLO, and passes each message to the handler that the daemon's table of routes names.
 *
 * Invariants:
 * - A handler sees a message only if the caller's certificate permits its role, the route permits
 *   that role, and the caller's host has not been removed. Any other message ends the connection.
 * - A closed daemon accepts only BOOK, and STATUS from a tool (book_gate.h).
 * - A plain connection delivers only the messages of the data path (plain.h).
 * - A tool of another cluster may send only STATUS.
 * - A connection is pending until its HELLO, and again after a refusal. It then gets no memory for
 *   messages, and is closed after HELLO_TIMEOUT_NS.
 * - There are at most SERVER_PENDING_MAX pending connections. The addresses share these places
 *   fairly, and no new connection ends a handshake of its own address that makes progress.
 * - Peers that are no storage hosts cause only a limited rate of handshakes and log lines.
 * - A caller that does not read its replies is not read from (backpressure.c).
 * - Each link of a connection is a caller with its own id. It begins with CHECK, belongs to one
 *   group, and ends with RESET or with the connection. A connection with links does not move. */
#ifndef QBD_BASE_RPC_SERVER_H
#define QBD_BASE_RPC_SERVER_H

#include "base/io/error.h"
#include "base/io/fair_queue.h"
#include "base/rpc/hello.h"

#define SERVER_PENDING_MAX 64u
#define SERVER_SOURCES 256u

/* Sets of roles. */
enum {
    FROM_FRONTEND = 1 << ROLE_FRONTEND,
    FROM_REPLICA = 1 << ROLE_REPLICA,
    FROM_TOOL = 1 << ROLE_TOOL,
    FROM_MANAGER = 1 << ROLE_MANAGER,
    FROM_HOLDER = FROM_FRONTEND | FROM_MANAGER, /* A manager holds its catalog. */
    FROM_ANY = FROM_FRONTEND | FROM_REPLICA | FROM_TOOL | FROM_MANAGER,
};

/* The progress of a caller whose replies or requests stand still (backpressure.c). */
struct caller_progress {
    struct list link;       /* In server.monitored, or linked to itself. */
    uint64_t delivery_mark; /* For conn_is_delivering(). */
    int64_t sent_bytes;     /* The bytes that were sent until sent_ns. */
    uint64_t sent_ns;
    uint64_t received_ns; /* The last time at which no partial message was outstanding. */
    bool is_slow;         /* It is paused because it does not read its replies. */
    bool is_moving;       /* It must read its replies before it moves to another server. */
};

/* The replies with blocks that wait for the socket (send_queue.c). */
struct caller_replies {
    struct list waiting;
    uint64_t own_bytes;
    /* Only for a connection: its own replies and those of its links. */
    struct fair_queue queue;
    uint64_t all_bytes;
};

/* An accepted connection, or one of its links. The daemon may read all fields. A link has no
 * `peer`, and none of the fields after `address`. */
struct caller {
    struct list link;          /* In server.callers, or in the `links` of its connection. */
    struct caller *connection; /* A connection points to itself. */
    uint16_t number;           /* That of a link, or 0. */
    uint64_t group;            /* That of a link. */
    bool is_refused;           /* The link's messages are ignored until its RESET. */
    uint64_t reserved_bytes;   /* The replies that are being prepared. */
    struct caller_replies replies;
    struct wire_peer peer;
    struct server *server;
    uint32_t id; /* It is not 0, and the server does not use it again. */
    bool greeted;
    bool foreign; /* It is a tool of another cluster. */
    enum node_role role;
    struct uuid identity;
    char name[NAME_MAX_BYTES];
    char address[ADDRESS_MAX_BYTES];
    struct list links;
    struct hash links_by_number;
    /* If it is set, the connection has the descriptor that is reserved for tools and managers. */
    int accept_error;
    uint64_t book_digest; /* Of the last book in which its host was not removed. */
    uint64_t offer;       /* From its HELLO, if it is a data connection (plain.h). */
    struct list pending_link;
    uint64_t pending_until_ns;
    uint32_t source;       /* A hash of the address without its port. */
    uint64_t handshake_ns; /* When its TLS handshake began, or 0. */
    uint32_t n_pauses;
    struct caller_progress progress;
};

struct server_route {
    uint8_t roles; /* FROM_*. With 0, the daemon does not accept this type. */
    void (*handle)(struct caller *c, const struct msg *m);
};

/* Describes a kind of daemon. Each function may be NULL. */
struct server_handler {
    /* Returns the number that the request's route gets in place of m->group. */
    uint64_t (*key_of)(const struct msg *m);
    const struct server_route *routes; /* Indexed by enum msg_type. */
    size_t n_routes;
    size_t caller_bytes; /* The size of the daemon's struct, which begins with struct caller. */
    uint32_t callers_max;
    /* It accepts data connections, and replies may use most of the reactor's buffer memory. */
    bool serves_blocks;
    /* Called when a caller joins or leaves this server. The daemon's part is zeroed at first. */
    void (*on_enter)(struct caller *c);
    void (*on_leave)(struct caller *c);
    /* Called when a waiting reply was sent, unless caller_is_congested(). */
    void (*on_uncongested)(struct caller *c);
    /* Called for a HELLO or request that has passed the server's checks. Returns false if the
     * daemon has refused or answered the message instead. */
    bool (*admits)(struct caller *c, const struct msg *m);
    /* Refuses a request that has no route, if the daemon has a better reason to give. */
    void (*refuse)(struct caller *c, const struct msg *m);
    /* See struct wire_handler. It is called only for greeted callers of this cluster. */
    bool (*on_header)(struct caller *c, const struct wire_header *h);
};

/* It is embedded in the daemon, and belongs to one reactor. */
struct server {
    struct endpoint self;
    const struct server_handler *handler;
    struct listener *listener;       /* NULL unless it listens. */
    struct listener *local_listener; /* NULL without a local socket. */
    bool closed;
    uint64_t book_digest; /* Of the book against which all callers were checked. */
    struct list callers;
    struct hash callers_by_id; /* It includes the links. */
    uint32_t n_links;
    uint32_t last_id;
    struct list pending; /* The oldest comes first. */
    uint32_t n_pending;
    struct list monitored;
    struct timer pending_timer, monitor_timer;
    uint64_t n_refused;
    struct {
        uint32_t member;        /* The last source with this index whose HELLO was accepted. */
        uint64_t handshakes_ns; /* The rate limit of the other sources with this index. */
    } sources[SERVER_SOURCES];
    struct server_log {
        struct error_filter filter;
        uint64_t lines_ns;
    } member_log, stranger_log;
};

void server_init(struct server *s, const struct endpoint *self, const struct server_handler *h);
/* Returns 0, or -errno if the address cannot be bound. */
MUST_USE int server_listen(struct server *s, const char *address);
/* Stops listening, and closes all connections. They leave in a later iteration. The server owns no
 * memory once it has no callers. */
void server_close(struct server *s);

/* Returns NULL if the caller has left. */
static inline struct caller *server_find(const struct server *s, uint32_t id)
{
    return hash_get(&s->callers_by_id, id);
}

/* It does not count links. */
static inline uint32_t server_count_callers(const struct server *s)
{
    return s->callers_by_id.n - s->n_links;
}

/* Identifies a request whose reply comes later, when its caller may have left. */
struct reply_to {
    uint32_t caller;
    uint64_t cookie, group;
};

static inline struct reply_to caller_defer(const struct caller *c, const struct msg *request)
{
    return (struct reply_to){c->id, request->cookie, request->group};
}

void caller_send(struct caller *c, const struct msg *m);
/* Sends a message whose payload is `blocks`, and takes its own references to their buffers. Later
 * messages may arrive before it. */
void caller_send_blocks(struct caller *c, const struct msg *m, const struct segment *blocks,
                        unsigned n);
/* Returns true if so many blocks wait for the socket that no more should be read for this caller.
 */
bool caller_is_congested(const struct caller *c);
/* Sends a deferred reply and returns its caller, or returns NULL if that has left. */
struct caller *server_reply(struct server *s, struct reply_to to, struct msg reply);
/* Sends `reply` with the cookie and the group of `request`. */
void caller_reply(struct caller *c, const struct msg *request, struct msg reply);
/* Logs the phrase `why`, sends it to the caller, and ends the connection or only the link. */
void caller_refuse(struct caller *c, const char *why);
/* The connection delivers no message until each caller_pause() has had its caller_resume(). */
void caller_pause(struct caller *c);
void caller_resume(struct caller *c);
/* Counts a reply that is being prepared as unsent, until it is released. */
void caller_reserve(struct caller *c, uint64_t bytes);
void caller_release(struct caller *c, uint64_t bytes);

/* These move a caller between the servers of one process, from on_header. caller_leave() returns
 * false if the caller must read its replies first; on_header is then called again later.
 * caller_enter() runs in the new server's reactor, and gives the caller a new id. It returns false
 * if it has closed the connection, because that server is full or closed. */
MUST_USE bool caller_leave(struct caller *c);
bool caller_enter(struct caller *c, struct server *s);

#endif
