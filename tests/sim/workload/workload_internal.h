/* SPDX-License-Identifier: Apache-2.0 */
/* The clients' state, which workload.c, requests.c and operators.c share.
 * - A host is a client machine with one process.
 * - A lane is a series of NBD connections from a host, one at a time, with pipelined requests.
 * - A request exists from its submission until it is answered or lost. */
#ifndef QBD_TESTS_SIM_WORKLOAD_WORKLOAD_INTERNAL_H
#define QBD_TESTS_SIM_WORKLOAD_WORKLOAD_INTERNAL_H

#include "base/proto/nbd.h"
#include "tests/sim/workload/cells.h"
#include "tests/sim/workload/nbd_client.h"
#include "tests/sim/trial.h"

#define HOSTS_MAX 4u
#define LANES_MAX 12u
#define DEPTH_MAX 32u

struct workload;

struct host {
    struct workload *workload;
    unsigned index;
    char name[16];
    struct sim_reactor *reactor;
};

struct lane {
    struct workload *workload;
    struct host *host;
    struct nbd_client nbd;
    bool up; /* Its host runs, and `nbd` belongs to the current process. */
    /* Its behavior, which is drawn once. */
    uint32_t depth;
    uint32_t drop_one_in, disc_one_in, pause_one_in; /* after an answer; 0: never */
    bool structured, no_zeroes, export_name;
    uint64_t timeout_ns; /* For a handshake. */
    /* the connection */
    struct frontend *frontend;
    unsigned starts; /* The front end's counts at the connect. */
    unsigned fenced;
    uint32_t session;  /* see history.h */
    uint64_t revision; /* the slot of the front end's membership when it connected */
    uint32_t serial; /* Counts the connections, so that events for an earlier one can be ignored. */
    uint64_t since_ns, heard_ns, seen_bytes;
    uint64_t
        probed_ns;  /* when a FLUSH was sent only to learn whether the other end is still there */
    uint32_t burst; /* The requests that remain in this burst. */
    uint64_t rest_until_ns; /* When the next burst begins. */
    bool planned;           /* lane_event() will come */
    uint64_t planned_ns;
    uint32_t paused_serial;
};

struct request {
    struct nbd_io io;
    struct lane *lane;
    uint64_t began;
    uint32_t session;
    uint32_t first, n; /* cells */
    uint32_t write;    /* its number in the history; 0: none */
    uint32_t expect;   /* the error that it must get; 0: none */
    bool one_block;    /* It is a single operation, so an error means that it had no effect. */
    bool probe, final, scripted;
};

struct operators {
    uint32_t weight[8];
    uint32_t total;
    uint64_t gap_ns;
    unsigned serial;
    bool may_reset; /* the network resets clients' connections in this run */
};

/* The request of workload_run_request(). */
struct scripted_request {
    enum { SCRIPTED_NONE, SCRIPTED_WANTED, SCRIPTED_SENT } state;
    uint16_t type;
    uint32_t first, n;
    int error;
};

struct workload {
    struct trial *run;
    struct cells cells;
    uint32_t large_one_in; /* The odds of a large write, or 0. */
    uint32_t
        filled;   /* with scale.fills: the blocks of the large cells that were written in order */
    uint32_t hot; /* The number of large cells that get most requests. */
    uint32_t n_hosts, n_lanes;
    struct host host[HOSTS_MAX];
    struct lane lane[LANES_MAX];
    uint32_t left;          /* requests that may still be made */
    uint64_t pause_ns;      /* A lane's mean pause for each request of a burst. */
    bool hurried;           /* The clients make no pauses. */
    uint32_t final_next;    /* next cell of the final read */
    uint64_t *session_over; /* The end time of each session. */
    uint32_t cap_sessions;
    struct operators operators;
    struct scripted_request scripted;
};

/* ---- requests.c ---- */
void requests_draw(struct workload *w); /* the cells */
/* Submits one request on a READY lane. Returns false if none is left. */
bool request_make(struct lane *l);
bool request_make_final(struct lane *l);
void request_make_scripted(struct lane *l);
void request_make_probe(struct lane *l);
void request_replied(struct request *q);
void request_lost(struct request *q);

/* ---- workload.c ---- */
PRINTF_LIKE(2, 3) void lane_wrong(struct lane *l, const char *fmt, ...);
bool lane_session_is_over(const struct lane *l);
/* Returns true if the front end may answer ESHUTDOWN or close, because it drains, is fenced or has
 * exited. */
bool lane_may_be_shut(const struct lane *l);
void host_start(struct host *h);
void host_crash(struct host *h, enum sim_crash how);

/* ---- operators.c ---- */
void operators_draw(struct workload *w);
void operators_start(struct workload *w);

#endif
