/* SPDX-License-Identifier: Apache-2.0 */
/* The types that net.c and conn.c share.
 *
 * A wire is a connection, with one pipe for each direction and up to two ends. An end is removed
 * when its process closes it or dies. The bytes in the pipe still arrive after that. */
#ifndef QBD_TESTS_SIM_WORLD_NET_H
#define QBD_TESTS_SIM_WORLD_NET_H

#include "tests/sim/world/internal.h"

enum piece_kind { PIECE_DATA, PIECE_OPEN, PIECE_FIN, PIECE_RST };

/* Bytes that arrive together. The pieces of a pipe arrive in order. */
struct sim_piece {
    struct list node;
    enum piece_kind kind;
    uint64_t at_ns; /* When it arrives. While it is unsent: when the sender has produced it. */
    uint64_t burst_bytes; /* The size of the send that it belongs to. */
    uint32_t len;
    uint8_t data[];
};

struct sim_pipe {
    struct sim_wire *wire;
    struct sim_link *link;
    struct list unsent; /* The pieces that wait in the sender's kernel. */
    size_t unsent_bytes;
    size_t turn_bytes; /* sent in this turn */
    struct sim_event next_turn;
    struct list pieces;       /* in flight */
    struct sim_event arrival; /* of the first piece */
    struct sim_event space;   /* Tells the sender that there is room again. */
    uint64_t last_at_ns, arrived_bytes;
    uint64_t retry_ns; /* how long the next attempt waits while the link is down */
    size_t held;       /* bytes that are unsent, in flight or unread */
    uint8_t *rx;       /* arrived and unread: up to config.pipe_bytes */
    size_t rx_cap;
    size_t rx_head, rx_n;
    bool fin; /* the sender's orderly end has arrived */
    bool rst_queued;
    bool delayed; /* Nothing arrives until sim_flow_release(). */
};

struct sim_wire {
    struct list node; /* in sim_net.wires */
    struct sim_world *world;
    uint32_t id;
    struct sim_host *host[2];
    struct sim_sock *end[2]; /* End 0 has connected. An end that is gone is NULL. */
    bool silent[2];          /* That end has lost power, and sends no reset. */
    struct sim_pipe pipe[2]; /* pipe[i]: from end i to the other */
    /* It passes no port. Each daemon has its own simulated host, so the faults of the link between
     * those still apply. They stand for a daemon that is slow or does not read its socket. */
    bool is_local;
    bool is_unix;
    struct sim_event syn;
    uint64_t syn_deadline_ns;
    uint64_t syn_retry_ns;
    char address[112];
};

/* An unsent segment of a process. */
struct sim_out {
    struct list node;
    struct buf *buf;
    const uint8_t *ptr;
    uint32_t len;
    uint8_t copy[];
};

struct sim_sock {
    struct conn c;
    struct sim_reactor *reactor;
    struct list node; /* in sim_reactor.conns */
    struct list kick_node;
    struct list backlog_node;
    struct sim_ready ready;
    struct sim_wire *wire; /* NULL after this end has closed. */
    unsigned side;
    uint32_t id;
    uint64_t answered_ns; /* When sim_net_probe() last found the peer. */
    bool outgoing;
    bool established; /* bytes may flow */
    bool told;        /* on_open or on_accept was called */
    bool paused;
    bool fresh; /* something in the window was not presented yet */
    bool finishing;
    bool closed;  /* It was closed or has finished sending, so on_closed() is due. */
    bool blocked; /* the pipe was full */
    bool drained_due;
    int failed;  /* errno: on_closed() is due */
    bool deaf;   /* It answers all arriving bytes with a reset. */
    bool moving; /* It is moving between two reactors, and gets no callbacks. */
    struct reactor_msg move;
    struct sim_reactor *move_to;
    void (*moved)(struct conn *c);
    struct list out;
    size_t unsent, low_water;
    uint8_t *into;
    size_t into_left;
    enum { TLS_NOT_WAITING, TLS_SENDS_HELLO, TLS_AWAITS_HELLO, TLS_AWAITS_FINISHED } handshake;
};

struct sim_listener {
    struct listener l;
    struct sim_reactor *reactor;
    struct list node;     /* in sim_reactor.listeners */
    struct list net_node; /* in sim_net.listeners */
    struct list backlog;  /* sim_sock, established, not yet accepted */
    uint32_t n_backlog;
    struct sim_ready ready;
    bool closed;
};

struct sim_link_node {
    struct list node;
    struct sim_host *to;
    struct sim_link link;
};

/* The host that last listened on an address, and that refuses connections to it. */
struct sim_place {
    struct list node;
    struct sim_host *host;
    char address[112];
};

struct sim_net {
    struct list wires, listeners, places;
    struct sim_link unix_link; /* It carries all unix sockets, and has no faults. */
    uint32_t n_wires, n_socks, next_port;
    sim_identify_fn *identify; /* May be NULL. */
    uint64_t n_handshakes;
};

/* tests/sim/world/net.c */
/* sim_wire_drop_end() runs no callback. */
void sim_wire_drop_end(struct sim_wire *w, unsigned side, bool silent);
/* NULL stands for a piece without data. */
void sim_pipe_put(struct sim_pipe *p, enum piece_kind kind, struct sim_piece *piece);
size_t sim_pipe_room(const struct sim_pipe *p);
void sim_pipe_consume(struct sim_pipe *p, size_t n); /* the receiver took n of rx */
void sim_pipe_purge(struct sim_pipe *p);             /* Drops the pieces that have not arrived. */
int sim_address_check(const char *address);          /* 0, -EINVAL */
struct sim_wire *sim_wire_new(struct sim_sock *from, const char *address);

/* tests/sim/world/shared_memory.c: gives the ends of a local wire their conn.shared. */
void sim_shared_open(struct sim_wire *w);

/* tests/sim/world/conn.c */
struct sim_sock *sim_sock_new(struct sim_reactor *r, struct sim_wire *w, unsigned side);
void sim_sock_wake(struct sim_sock *s);
void sim_sock_fail(struct sim_sock *s, int err);
/* Returns the other address of the server that has this local socket, or NULL. A local connection
 * has that address for taps and faults. */
const char *sim_address_of_local(struct sim_world *w, const char *address);

#endif
