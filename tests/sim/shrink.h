/* SPDX-License-Identifier: Apache-2.0 */
/* Makes a failing seed's schedule of faults small. */
#ifndef QBD_TESTS_SIM_SHRINK_H
#define QBD_TESTS_SIM_SHRINK_H

#include "tests/sim/run.h"

/* schedule_parse() reads a list of faults such as "3,7-12". It returns false if the list is
 * malformed. */
#define SCHEDULE_MAX 65536u /* faults of one run */
bool schedule_parse(const char *list, uint8_t set[SCHEDULE_MAX / 8]);

/* Prints a reduced schedule and the command that replays it. Returns false if the seed passes. */
bool shrink(const struct run_options *o);

#endif
