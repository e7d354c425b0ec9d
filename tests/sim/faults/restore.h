/* SPDX-License-Identifier: Apache-2.0 */
/* The scenario `restore`: a replica's disk goes back in time and votes, so that two committed logs
 * contradict each other. */
#ifndef QBD_TESTS_SIM_FAULTS_RESTORE_H
#define QBD_TESTS_SIM_FAULTS_RESTORE_H

#include "tests/sim/trial.h"

/* Plays the whole run and checks it, after workload_start() and faults_start(). A violation goes to
 * cluster_fail(). */
void restore_play(struct trial *r);
/* Plays the scenario `stamps`. Returns true if the run may go on to its usual final checks. */
bool restore_play_observed(struct trial *r);

#endif
