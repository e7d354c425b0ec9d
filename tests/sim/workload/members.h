/* SPDX-License-Identifier: Apache-2.0 */
/* Changes the voters during the other faults. Disks are lost, and an operator (mover.h)
 * replaces, adds and removes replicas. The operator is interrupted and starts again.
 *
 * Only one change runs at a time. A disk is retired only while the other voters of every
 * membership that may be in force have all data (atlas.h). Each change can therefore finish, and
 * it must do so within a bounded time after the faults end. */
#ifndef QBD_TESTS_SIM_WORKLOAD_MEMBERS_H
#define QBD_TESTS_SIM_WORKLOAD_MEMBERS_H

#include "tests/sim/faults/internal.h"

/*
 * Whether this run changes its voters, either as its scenario or in addition to its other faults.
 */
void members_draw(struct faults *f);
void members_start(struct trial *r);
/* Starts no further change, and lets the current one finish undisturbed. */
void members_stop(struct trial *r);
/* Returns true if no change is in progress. */
bool members_are_idle(const struct trial *r);
/* Describes the change in progress, for a message. */
const char *members_describe(const struct trial *r);
void members_free(struct trial *r);

#endif
