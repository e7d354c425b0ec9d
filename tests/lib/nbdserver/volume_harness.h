/* SPDX-License-Identifier: Apache-2.0 */
/* The fixture for tests of a volume's session. It has three fake replicas, up to two front ends,
 * and clients that record the results of their requests.
 *
 * Use it only to dictate replies, such as credits, stamps or latencies. Otherwise use client_rig.h.
 */
#ifndef QBD_TESTS_LIB_NBDSERVER_VOLUME_HARNESS_H
#define QBD_TESTS_LIB_NBDSERVER_VOLUME_HARNESS_H

#include "nbdserver/volume/volume.h"
#include "tests/lib/nbdserver/fake_replica.h"

#define REPLICAS 3
#define FRONTENDS 2
#define VOLUME_BYTES ((uint64_t)FAKE_BLOCKS * BLOCK_SIZE)
#define GROUP 7
#define MIB (UINT64_C(1) << 20)

struct rig;

struct rig_frontend {
    struct rig *rig;
    struct sim_reactor *sim;
    struct reactor *reactor;
    struct connection_pool *pool;
    struct rpc *rpc;
    struct volume *volume;
    struct export *export;
    unsigned fenced;
    bool closed;
    bool has_writers; /* It refuses to evict its clients, unless the command is forced. */
    unsigned evictions;
};

struct request {
    struct export_request r;
    struct rig_frontend *frontend;
    bool done;
    int error;
    uint64_t submitted_ns, answered_ns;
    uint8_t *data;                /* READ: the bytes */
    struct export_extent *extent; /* BLOCK_STATUS: r.n_status_extents of them */
    struct request *next;
};

struct rig {
    struct sim_world *world;
    struct uuid cluster;
    struct book *book;
    /* A clone's rig shares the world and the book, and has hosts of its own. */
    unsigned depth;
    uint64_t group;
    struct node disk[REPLICAS];
    struct membership members; /* The founders. Front ends start with it as their hint. */
    struct volume_budget *budget;
    struct fake_replica replica[REPLICAS];
    struct rig_frontend frontend[FRONTENDS];
    struct request *requests; /* all, for the end */
    unsigned open;            /* requests not answered */
};

struct rig *rig_new(uint64_t seed);
/* Returns a rig without replicas. The caller listens at their addresses. */
struct rig *rig_bare(uint64_t seed);
/* Closes the front ends in order, checks that every buffer came back, drops the rest. */
void rig_free(struct rig *rig);
void rig_start_frontend(struct rig *rig, unsigned i, uint64_t fail_after_ns);
void rig_stop_frontend(struct rig *rig, unsigned i);
/* Runs until it is attached; fails the test after 20 s. */
void rig_attach(struct rig *rig, unsigned i);
void reopen(struct rig *rig); /* Restarts the first front end, and waits until it is attached. */
/* A rig whose first front end is attached. */
struct rig *rig_attached(uint64_t seed);
/*
 * Takes and pins the snapshot "base", and returns an attached rig for a clone of it. Free it before
 * the origin's rig. The origin's front end is needed no more.
 */
struct rig *rig_clone(struct rig *origin);

/* data: the bytes of a WRITE (copied), NULL: length times value. */
struct request *submit(struct rig_frontend *f, enum export_op op, uint64_t offset, uint32_t length,
                       const uint8_t *data, uint8_t value, uint32_t flags);
struct request *ask_block_status(struct rig_frontend *f, uint64_t offset, uint64_t length,
                                 uint32_t most);
/* Runs until it is answered; fails the test after 60 s. Returns its error. */
int await(struct rig *rig, struct request *q);
void await_all(struct rig *rig);

void write_value(struct rig *rig, uint64_t offset, uint32_t length, uint8_t value);
void check_value(struct rig *rig, uint64_t offset, uint32_t length, uint8_t value);

struct rig_command {
    unsigned answers;
    struct command_reply reply;
};
/* Gives the command to the first front end. *ret receives the reply later. */
void command_begin(struct rig *rig, const struct group_command *command, struct rig_command *ret);
/* Runs until the command is answered, and returns its errno. It fails the test after 60 s. */
int command_await(struct rig *rig, struct rig_command *o);
/* Returns a COMMAND_CHANGE that repeats the first front end's membership. */
struct group_command command_draft(struct rig *rig);
int command_run(struct rig *rig, const struct group_command *command);
int resize(struct rig *rig, uint64_t size_blocks);
/* Returns the id that these functions give to the snapshot with this name. */
struct uuid snapshot_id(const char *name);
/* Returns a command that changes the table for the snapshot with this name. */
struct group_command table_command(struct rig *rig, enum table_verb verb, const char *name,
                                   uint64_t clone);
int change_table(struct rig *rig, enum table_verb verb, const char *name, uint64_t clone);
/* Takes a snapshot, or fails the test. Returns its row. */
struct snapshot_row take_snapshot(struct rig *rig, const char *name);

/* Writes volume_status() without a terminator, and returns its length. */
size_t status_text(const struct volume *v, char *text, size_t cap);

/* Once all is quiet and every replica is there, they hold the same bytes. */
void compare_replicas(struct rig *rig);

/* The network between a front end and a replica; both directions. */
void cut(struct rig *rig, unsigned frontend, unsigned replica);
void heal(struct rig *rig, unsigned frontend, unsigned replica);

void isolate(struct rig *rig, unsigned frontend, bool is_isolated); /* From all replicas. */

/* These functions set the behavior of all replicas. offer() waits until the holder knows. */
void offer(struct rig *rig, uint64_t blocks, uint32_t emergency_blocks, bool growing);
void set_read_time(struct rig *rig, uint64_t ns);

#endif
