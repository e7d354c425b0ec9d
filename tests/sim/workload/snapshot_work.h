/* SPDX-License-Identifier: Apache-2.0 */
/* Snapshots and clones. A scripted operator takes and deletes snapshots, and creates further
 * volumes, most of which are clones. It flattens, shrinks, rolls back, moves and deletes those.
 * Clients read the snapshots, and read and write the further volumes.
 *
 * In a wide run, the operator also creates and moves the further groups of all volumes, changes
 * tokens, and lets further volumes grow.
 *
 * The first volume is never rolled back, because its history needs unique values. */
#ifndef QBD_TESTS_SIM_WORKLOAD_SNAPSHOT_WORK_H
#define QBD_TESTS_SIM_WORKLOAD_SNAPSHOT_WORK_H

#include "tests/sim/faults/internal.h"

/* Decides whether the run has snapshots, either as its scenario or besides its other faults. */
void snapshot_work_draw(struct faults *f);
void snapshot_work_start(struct trial *r);
/* A client of the first volume has got a reply. The operator acts more often while clients do. */
void snapshot_work_note_reply(struct trial *r);
/* Makes the operator act after this time. */
void snapshot_work_hurry(struct trial *r, uint64_t ns);
bool snapshot_work_takes_any(const struct trial *r);
/* Adds the spans that this membership of the first volume needs for its size. Returns false while
 * their groups are being created. */
bool snapshot_work_cover(struct trial *r, struct membership *m);
/* Returns true if the cluster may have several volumes, and therefore no default export. */
bool snapshot_work_add_volumes(const struct trial *r);
/* Returns true if the other members of every further group have all of its data. */
bool snapshot_work_allow_loss(const struct trial *r, const struct machine *n);

/* These functions run the world after the faults, and fail the run if they do not get done. */
/* Finishes the rewrites and moves, and reads the further volumes and some snapshots through NBD. */
void snapshot_work_settle(struct trial *r);
/* Takes a snapshot of the first volume, which must have none. */
void snapshot_work_take_one(struct trial *r);
/* Deletes all snapshots and further volumes. */
void snapshot_work_delete_all(struct trial *r);
/* Reads every view at every member, and waits until the space of deleted snapshots is free. */
void snapshot_work_finish(struct trial *r);
void snapshot_work_free(struct trial *r);

#endif
