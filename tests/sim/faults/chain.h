/* SPDX-License-Identifier: Apache-2.0 */
/* Runs in which large writes fill the front ends' links, so that they are chained
 * (docs/internals/chained-writes.md). They have the usual faults and checkers. */
#ifndef QBD_TESTS_SIM_FAULTS_CHAIN_H
#define QBD_TESTS_SIM_FAULTS_CHAIN_H

#include "tests/sim/faults/internal.h"

/* Decides whether this is such a run, and adjusts its sizes. Call it after all other draws. */
void chain_draw(struct faults *f);
void chain_start(struct faults *f);

#endif
