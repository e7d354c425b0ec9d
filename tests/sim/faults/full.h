/* SPDX-License-Identifier: Apache-2.0 */
/* The scenario `full`: one, two or all disks are too small for the volume. The limit is the store's
 * capacity or the host's file system, and it stays for the whole run. */
#ifndef QBD_TESTS_SIM_FAULTS_FULL_H
#define QBD_TESTS_SIM_FAULTS_FULL_H

#include "tests/sim/faults/internal.h"

/* Draws the sizes and the limits. */
void full_draw(struct faults *f, struct fault_rng *g);
/* Call it after the faults, when no request is in flight. It deletes all snapshots and
 * further volumes, and then fills and empties the volume. It fails the run if one of these rules is
 * broken:
 *  - Every write is answered. It gets ENOSPC only if a majority of the disks is too small, or a
 *    copy beside a witness.
 *  - On a full volume, trims and overwrites of data succeed.
 *  - A snapshot of the full volume can be taken and deleted.
 *  - After a trim of everything, writes succeed again.
 * The checks at the end of the run then require that the full replicas have caught up. */
void full_play(struct trial *r);
/* Call it when the replicas are level. The freed space must return to the hosts. */
void full_finish(struct trial *r);

#endif
