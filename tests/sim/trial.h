/* SPDX-License-Identifier: Apache-2.0 */
/* The state of one run, which the workloads, the faults and the checkers share. */
#ifndef QBD_TESTS_SIM_TRIAL_H
#define QBD_TESTS_SIM_TRIAL_H

#include "tests/sim/checks/checks.h"
#include "tests/sim/cluster.h"
#include "tests/sim/checks/history.h"
#include "tests/sim/run.h"
#include "tests/sim/trace.h"

/* How large the run is, drawn first. Most runs are small, so that there can be many. */
struct scale {
    bool large;
    struct cluster_sizes sizes;
    bool scattered;             /* Requests cover the whole volume, so that the stores grow. */
    bool fills;                 /* many writes go through the volume in order, so that disks fill */
    bool side_groups;           /* see tests/sim/workload/side_groups.h */
    bool never_frees;           /* no request trims or zeroes, so that a full disk stays full */
    uint32_t crowded;           /* If not 0, nearly all requests go to this many blocks. */
    uint32_t request_max_bytes; /* The longest WRITE, which must fit into the WAL. */
    uint32_t requests;          /* The approximate total of all clients. */
    uint64_t link_bytes_per_s;  /* If not 0, large writes fill this link of each front end. */
    uint64_t fault_ns;          /* faults and requests last this long */
};

struct workload;
struct guests;
struct members;
struct resizes;
struct side_groups;
struct snapshot_work;
struct status_check;

struct trial {
    struct sim_world *world;
    struct cluster *cluster;
    struct history *history;
    struct checks *checks;
    struct trace *trace;
    struct scale scale;
    const struct run_options *options;
    struct faults *faults;
    struct workload *workload;
    struct members *members;         /* NULL if the voters never change. */
    struct resizes *resizes;         /* NULL if the size never changes. */
    struct side_groups *side_groups; /* NULL: there are none */
    struct snapshot_work *snapshots; /* NULL: no snapshot is taken */
    struct guests *guests;           /* NULL in other scenarios than `guests`. */
    struct status_check *status;
    struct managed *managed; /* NULL without managers. With them, `workload` is NULL. */
    unsigned n_tools;
    uint32_t n_clients; /* The number of connections. It may be lowered before workload_start(). */
    uint32_t n_cells;
    bool faults_over, reading_all;
    bool may_be_full;       /* A disk is full or recently was, so ENOSPC is allowed. */
    bool may_be_unreadable; /* The damage exceeds the redundancy, so EIO is allowed. */
    uint64_t evicts_below;  /* A new token was ordered under a membership below this slot. */
    uint64_t longest_wait_ns, lost;
};

static inline uint64_t draw(struct trial *r, uint64_t min, uint64_t max)
{
    return sim_draw(r->world, (struct sim_range){min, max});
}

/* ---- workload.c ---- */

void workload_draw(struct trial *r);
void workload_start(struct trial *r);
void workload_session_ended(struct trial *r, uint32_t session);
/* The clients may send so many more requests. */
void workload_add_requests(struct trial *r, uint32_t n);
/* Some clients end their rest within this time, and send a few more requests. */
void workload_hurry(struct trial *r, uint64_t ns);
/* Returns true if no request is in flight and no front end is stopping. */
bool workload_is_idle(const struct trial *r);
/* After the faults: runs the world until a client has sent this NBD command for n blocks of the
 * large cells, from their block `first` on, and has its answer. Returns 0 or ENOSPC. The request is
 * repeated after other errors. The run fails if there is no answer within two minutes. */
int workload_run_request(struct trial *r, uint16_t type, uint32_t first, uint32_t n);
/* After the faults, the clients read every cell once more. */
void workload_read_all(struct trial *r);
bool workload_all_read(const struct trial *r);
void workload_free(struct trial *r);

/* ---- alter.c: at the end of a run ---- */

/* Returns NULL, or a description of the violation. */
const char *alter_and_scrub(struct trial *r, const struct membership *members);

/* ---- faults.c ---- */

/* Prints an event that is not in the schedule, for --faults. */
void fault_tell(struct trial *r, const char *fmt, ...) PRINTF_LIKE(2, 3);

void faults_draw(struct trial *r);
void faults_start(struct trial *r);
/* Ends the present faults, except for lasting damage. More faults may follow. */
void faults_end_outages(struct trial *r);
/* Ends all faults. It heals the links, and restarts the daemons. */
void faults_stop(struct trial *r);
void faults_fill_result(const struct trial *r, struct run_result *ret);
void faults_free(struct trial *r);

#endif
