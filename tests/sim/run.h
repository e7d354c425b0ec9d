/* SPDX-License-Identifier: Apache-2.0 */
/* Runs one seed, which determines the cluster's timing, the faults and the clients' requests. */
#ifndef QBD_TESTS_SIM_RUN_H
#define QBD_TESTS_SIM_RUN_H

#include "base/util/types.h"
#include "tests/sim/faults/faults.h"

struct run_options {
    uint64_t seed;
    bool trace;                       /* Print messages, state changes, faults and requests. */
    bool events;                      /* Also print the simulator's events. */
    bool log;                         /* the daemons' log lines on stdout */
    uint64_t fault_ns;                /* how long faults and requests last; 0: drawn */
    uint32_t clients;                 /* at most so many; 0: as drawn */
    bool say_faults;                  /* Print each fault. */
    bool storms;                      /* no faults but storms of takeovers */
    enum scenario_kind scenario_kind; /* of every run; SCENARIO_DRAWN: as drawn */
    bool threads;     /* Daemons have two reactors, and client connections move between them. */
    bool snapshots;   /* every run has them (tests/sim/workload/snapshot_work.h) */
    bool wide;        /* every run has several groups (tests/sim/faults/wide.h) */
    bool witness;     /* every run has two copies and a witness (tests/sim/faults/witness.h) */
    bool writers;     /* with `managers`: see tests/sim/managed/writers.c */
    bool erasure;     /* every run has coded volumes (tests/sim/faults/witness.h) */
    bool chained;     /* every run has chained writes (tests/sim/faults/chain.h) */
    bool managers;    /* a managed cluster (tests/sim/managed/managed.h) */
    const char *load; /* a scene of tests/sim/load/load.h, "" for one by the seed, or NULL */
    bool figures;     /* that scene prints its measurements */
    /* The damage exceeds the redundancy. Requests may fail or wait, but no reply may be wrong. */
    bool beyond;
    /* A bitmap of the faults to leave out, or NULL. Faults are numbered in the order of time, and
     * each depends only on the seed and its number. */
    const uint8_t *skip;
    uint32_t n_skip; /* The number of bits in `skip`. */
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
    bool unavailable;             /* The run ended without a majority that has the data. */
};

void run_seed(const struct run_options *o, struct run_result *ret);
/* run_seed() calls this if o->managers is set. */
void run_managed_seed(const struct run_options *o, struct run_result *ret);
/* run_seed() calls this if o->load is set. */
void run_load_seed(const struct run_options *o, struct run_result *ret);
bool load_has_scene(const char *name);

#endif
