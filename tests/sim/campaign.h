/* SPDX-License-Identifier: Apache-2.0 */
/* Runs many seeds in parallel processes. */
#ifndef QBD_TESTS_SIM_CAMPAIGN_H
#define QBD_TESTS_SIM_CAMPAIGN_H

#include "tests/sim/run.h"
#include "tests/sim/stats.h"

#define CAMPAIGN_REACH_MAX 32u
/* A mark that one run in 200 reaches is missed by this many runs with odds of 1 in 10^8. */
#define CAMPAIGN_EXTRA_RUNS_MAX 4000u

struct campaign {
    struct run_options run;
    uint64_t n;     /* runs */
    uint64_t first; /* seeds first, first + step, ...; ignored when fresh */
    uint64_t step;
    bool fresh; /* n seeds that follow from `commit` */
    uint64_t commit;
    unsigned jobs;
    bool verbose;    /* a line for each seed */
    bool hashes;     /* "seed hash" for each, in order, and nothing else */
    bool keep_going; /* beyond CAMPAIGN_FAILED_MAX failing seeds */
    /* Some run must reach each of these marks, together with the second mark if that is not NULL.
     * The campaign continues with further seeds until then. */
    const char *reach[CAMPAIGN_REACH_MAX][2];
    unsigned n_reach;
};

#define CAMPAIGN_FAILED_MAX 100u

uint64_t campaign_seed(const struct campaign *h, uint64_t i);
/* Prints failing seeds as they come and totals at the end. Returns how many failed. */
uint64_t campaign_run(const struct campaign *h, struct stats *stats);
/* Runs one seed in a child process, so that a failed assertion becomes a failed result. */
void campaign_isolated(const struct run_options *o, struct run_result *ret);
void campaign_print_result(uint64_t seed, const struct run_result *r);

#endif
