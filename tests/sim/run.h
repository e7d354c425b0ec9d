/* SPDX-License-Identifier: Apache-2.0 */
/* Runs one seed, which determines the cluster's timing, the faults and the clients' requests. */
#ifndef QBD_TESTS_SIM_RUN_H
#define QBD_TESTS_SIM_RUN_H

#include "base/util/types.h"
#include "tests/sim/faults/faults.h"

struct run_options {
    uint64_t seed;
    bool trace;  /* told on stdout: messages, what became durable and chosen, faults, requests */
    bool events; /* and the simulator's own events */
    bool log;    /* the daemons' log lines on stdout */
    uint64_t fault_ns;                /* how long faults and requests last; 0: drawn */
    uint32_t clients;                 /* at most so many; 0: as drawn */
    bool say_faults;                  /* a line per fault on stdout: its index, when, what */
    bool storms;                      /* no faults but storms of take-overs */
    enum scenario_kind scenario_kind; /* of every run; SCENARIO_DRAWN: as drawn */
    bool threads;     /* front ends of two reactors (docs/internals/threads.md): each client's
                         connection goes from one to the other */
    bool snapshots;   /* every run has them (tests/sim/workload/snapshot_work.h) */
    bool wide;        /* every run has several groups (tests/sim/faults/wide.h) */
    bool witness;     /* every run has two copies and a witness (tests/sim/faults/witness.h) */
    bool managers;    /* a managed cluster (tests/sim/managed/managed.h) */
    const char *load; /* a scene of tests/sim/load/load.h, "" for one by the seed, or NULL */
    bool figures;     /* that scene prints its measurements */
    bool beyond; /* more damage than replication can survive: a clean refusal is demanded, silence
                    is not, and no liveness */
    /* Faults have indices in the order of their times; what each one is and when depends on the
     * seed and its index alone. Bit i set: number i is not applied. NULL: all are. */
    const uint8_t *skip;
    uint32_t n_skip; /* bits; those beyond count as 0 */
};

static inline bool run_skips(const struct run_options *o, uint32_t i)
{
    return o->skip && i < o->n_skip && o->skip[i / 8] >> (i % 8) & 1;
}

struct run_result {
    bool failed;
    char why[600];
    uint64_t hash;
    uint64_t simulated_ns;
    uint64_t writes, reads, lost_requests;
    uint64_t restarts, fenced, attached;
    uint64_t longest_wait_ns;
    uint64_t fault_ns;            /* how long faults and requests lasted */
    uint32_t n_planned;           /* faults had indices 0..n_planned-1 */
    uint64_t faults[FAULT_KINDS]; /* how often each really happened */
    bool unavailable; /* ended without a majority that has the data (damage beyond what can be
                         healed before issue 4) */
};

void run_seed(const struct run_options *o, struct run_result *ret);
/* run_seed() calls this if o->managers is set. */
void run_managed_seed(const struct run_options *o, struct run_result *ret);
/* run_seed() calls this if o->load is set. */
void run_load_seed(const struct run_options *o, struct run_result *ret);
bool load_has_scene(const char *name);

#endif
