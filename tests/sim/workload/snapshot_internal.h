/* SPDX-License-Identifier: Apache-2.0 */
/* The state that snapshot_work.c (the course of a run), snapshot_operator.c (commands),
 * snapshot_reader.c (clients of snapshots) and clone_client.c (clients of further volumes) share.
 */
#ifndef QBD_TESTS_SIM_WORKLOAD_SNAPSHOT_INTERNAL_H
#define QBD_TESTS_SIM_WORKLOAD_SNAPSHOT_INTERNAL_H

#include "base/rpc/rpc.h"
#include "base/proto/nbd.h"
#include "tests/sim/checks/model.h"
#include "tests/sim/workload/nbd_client.h"
#include "tests/sim/workload/snapshot_work.h"

#define LLU(x) ((unsigned long long)(x))

/* One group, as the operator sees it. It has at most one command in flight. */
struct tended {
    struct snapshot_work *all;
    struct model *model;
    struct tended *lead, *next; /* The list of all groups begins with the first volume. */
    struct span_plan plan;
    struct clone_client *client; /* NULL for the first volume, and for a further group. */
    struct timer timer;
    unsigned frontend; /* The index of the front end that gets the next command. */
    bool is_waiting;   /* A command is in flight. */
    bool is_open;      /* The last command has succeeded. */
    bool is_needed;    /* A further group needs the volume to be open. */
    struct group_command command;
    uint64_t ordered_after; /* The model's newest slot when that command was sent. */
    uint64_t confirmed;     /* The slot of the newest membership that a reply has confirmed. */
    uint64_t doubt_below;   /* A change has timed out that names a membership below this slot. */
    unsigned n_wishes;      /* The number of changes that the operator is about to try. */
    char error[DONE_TEXT_BYTES];
    /* For a further volume or a further group. */
    struct membership founders;
    unsigned disks[SIM_NODES];   /* The number of each machine's disk that got a member, or 0. */
    uint8_t position[SIM_NODES]; /* Of that member. */
    bool wants_flatten, wants_move;
    bool is_unpinned;
    /* A shrink was ordered. Only a rollback lets the volume grow then, because its client does not
     * expect the zeroes. */
    bool may_have_shrunk;
};

#define MODEL_VOLUMES_MAX 8u /* In a whole run. */

struct snapshot_work {
    struct trial *run;
    struct fault_rng g;
    struct models *models;
    /* The operator's habits, which are drawn once. */
    bool takes_none;       /* It only tends the further groups. */
    unsigned n_names;      /* Snapshots take their names from a pool of this size. */
    unsigned n_kept;       /* It deletes more often when a volume has this many snapshots. */
    unsigned n_volumes;    /* It creates at most so many further volumes. */
    uint32_t reply_one_in; /* See snapshot_work_note_reply(). */
    uint64_t gap_ns;       /* The mean time between its actions. */
    unsigned wishes_left, requests_left;
    uint64_t n_ids;
    bool takes_one, deletes_all, is_over;  /* After the faults. */
    struct sim_reactor *reactor, *clients; /* The processes of the operator and the clients. */
    struct rpc *rpc;
    struct tended volume[MODEL_VOLUMES_MAX]; /* In the order of the models. */
    struct tended *last;
    struct snapshot_reader *reader;
};

static inline bool tended_is_deleted(const struct tended *t)
{
    return model_is_deleted(t->model);
}

/* ---- snapshot_work.c ---- */
/* Returns a random snapshot that has a name, or NULL. */
struct model_snapshot *snapshot_work_pick(struct snapshot_work *all, struct model *m);
/* Connects a client to a random front end, with a random handshake. `name` and `context` must live
 * as long as the connection. `context` may be NULL. */
void snapshot_work_connect(struct snapshot_work *all, struct nbd_client *c, const char *name,
                           const char *context, bool read_only);
/* Draws the whole blocks of a request below `end`. */
void snapshot_work_draw_range(struct snapshot_work *all, uint64_t end, uint64_t most,
                              struct nbd_io *io);
/* Returns true if the faults or the deletion of the volume explain this NBD error. */
bool snapshot_work_excuse_error(const struct tended *t, uint32_t error);

/* ---- snapshot_operator.c ---- */
void operator_tend(struct snapshot_work *all, struct tended *t, struct model *m);
/* Makes the operator try some changes of a random volume. */
void operator_wish(struct snapshot_work *all);
/* Makes the operator look at the volume soon. With `reopen`, it has a front end hold the volume. */
void operator_wake(struct tended *t, bool reopen);
bool operator_is_done(struct tended *t);

/* ---- snapshot_reader.c ---- */
struct snapshot_reader *reader_new(struct snapshot_work *all);
void reader_free(struct snapshot_reader *rd);
/* Connects to the snapshot's name unless the reader is busy. The snapshot may be gone. */
void reader_visit(struct snapshot_reader *rd, struct tended *t, const struct model_snapshot *s);
/* Reads the whole of a live snapshot, and reconnects until that is done. */
void reader_read_all(struct snapshot_reader *rd, struct tended *t, const struct model_snapshot *s);
bool reader_is_done(const struct snapshot_reader *rd);

/* ---- clone_client.c ---- */
struct clone_client *clone_client_new(struct tended *t);
void clone_client_free(struct clone_client *cc);
/* Lets the client send more requests. */
void clone_client_add_requests(struct clone_client *cc, unsigned n);
void clone_client_read_all(struct clone_client *cc);
bool clone_client_is_done(const struct clone_client *cc);
/* A snapshot is being ordered. It must hold the writes that are answered by now. */
void clone_client_note_command(struct clone_client *cc);
void clone_client_check_snapshot(struct clone_client *cc, const struct model_snapshot *s);

#endif
