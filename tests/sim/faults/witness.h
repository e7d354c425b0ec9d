/* SPDX-License-Identifier: Apache-2.0 */
/* Runs whose groups have two copies and a witness (docs/internals/witness.md), and runs with
 * coded groups, in which each member is the witness of the other two.
 *
 * In the scenario `witness`, one member is away, usually for longer than the logs reach. Another
 * disk is then destroyed, whatever the state of the remaining two is. They must serve all data.
 * full.c has the scene of a full witness. */
#ifndef QBD_TESTS_SIM_FAULTS_WITNESS_H
#define QBD_TESTS_SIM_FAULTS_WITNESS_H

#include "tests/sim/faults/internal.h"

/* Decides whether a founder is a witness, or volumes are coded. Call it before the scenario is
 * drawn. */
void witness_draw(struct faults *f);
void witness_start(struct faults *f);
/* After the faults: runs the world until the first lead group's witness has freed all its blocks.
 */
void witness_finish(struct trial *r);

#endif
