/* SPDX-License-Identifier: Apache-2.0 */
/* A scripted operator that changes the volume's voters with a manager's messages.
 *
 * It keeps no state between its steps. Each step opens the volume, compares the committed
 * membership with the goal, and gives one command. A new mover can therefore continue the work of a
 * mover that was killed, whose last command may still be on its way. */
#ifndef QBD_TESTS_SIM_WORKLOAD_MOVER_H
#define QBD_TESTS_SIM_WORKLOAD_MOVER_H

#include "tests/sim/trial.h"

/* Voters whose disks are lost leave in addition, and so does a witness beside only one copy. */
struct mover_goal {
    struct uuid leaving;     /* A voter, or zero. */
    struct machine *target;  /* Its disk gets a voter. It may be NULL. */
    bool as_witness;         /* The role of that voter. */
    struct machine *witness; /* Its new disk gets a witness in the same entry. It may be NULL. */
    struct uuid former;      /* A former voter on the target's disk, which is dropped first. */
    bool drops;              /* The mover tries once to drop the voter that has left. */
};

struct mover;

/* Calls `done` when the goal is reached, unless the mover is killed before. While the front ends
 * are kept down, the mover runs the last front end of the cluster for its commands. */
struct mover *mover_start(struct trial *r, const struct mover_goal *goal, void (*done)(void *user),
                          void *user);
void mover_kill(struct mover *m);
/* Returns the last error. */
const char *mover_describe(const struct mover *m);

#endif
