/* SPDX-License-Identifier: Apache-2.0 */
/* Snapshots and clones. A scripted operator takes and deletes snapshots, and creates further
 * volumes, most of which are clones. It flattens, rolls back, moves and deletes those. Clients read
 * the snapshots, and read and write the further volumes.
 *
 * The first volume is never rolled back, because its history needs unique values. */
#ifndef QBD_TESTS_SIM_WORKLOAD_SNAPSHOTS_H
#define QBD_TESTS_SIM_WORKLOAD_SNAPSHOTS_H

#include "tests/sim/faults/internal.h"

/* Decides whether the run has snapshots, either as its scenario or besides its other faults. */
void snapshots_draw(struct faults *f);
void snapshots_start(struct trial *r);
/* A client of the first volume has got a reply. The operator acts more often while clients do. */
void snapshots_note_reply(struct trial *r);
/* Returns true if the cluster may have several volumes, and therefore no default export. */
bool snapshots_add_volumes(const struct trial *r);
/* Returns true if the other members of every further volume have all of its data. */
bool snapshots_allow_loss(const struct trial *r, const struct machine *n);

/* These functions run the world after the faults, and fail the run if they do not get done. */
/* Finishes the jobs and moves, and reads the further volumes and some snapshots through NBD. */
void snapshots_settle(struct trial *r);
/* Deletes all snapshots and further volumes. */
void snapshots_delete_all(struct trial *r);
/* Reads every view at every member, and waits until the space of deleted snapshots is free. */
void snapshots_finish(struct trial *r);
void snapshots_free(struct trial *r);

#endif
