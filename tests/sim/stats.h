/* SPDX-License-Identifier: Apache-2.0 */
/* The totals of a campaign: faults, requests and coverage marks. They are kept in memory that
 * the campaign's processes share. */
#ifndef QBD_TESTS_SIM_STATS_H
#define QBD_TESTS_SIM_STATS_H

#include "tests/sim/run.h"

struct stats;

struct stats *stats_new(void);
/* Resets the marks before a run. stats_add() adds them up afterwards, so a run that crashes is not
 * counted. */
void stats_begin(void);
/* Returns how often the marks of this name were reached since stats_begin(), or -1 if there is no
 * such mark. */
int64_t mark_total(const char *name);
void stats_add(struct stats *s, uint64_t seed, const struct run_result *r);
uint64_t stats_seeds(const struct stats *s);
uint64_t stats_simulated_ns(const struct stats *s);
/* Prints one line with the numbers of seeds, hours and requests. */
void stats_print_totals(const struct stats *s, double seconds);
/* Prints the counts of all faults and marks. Returns the number of marks that no run has
 * reached. */
unsigned stats_print(const struct stats *s);

#endif
