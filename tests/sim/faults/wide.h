/* SPDX-License-Identifier: Apache-2.0 */
/* The layouts of wide volumes, and the faults that aim at the rules across their groups. The
 * operator of workload/snapshot_work.h creates and moves the further groups. */
#ifndef QBD_TESTS_SIM_FAULTS_WIDE_H
#define QBD_TESTS_SIM_FAULTS_WIDE_H

#include "tests/sim/faults/internal.h"

/* Decides whether the run is wide. The size of the volume must be drawn, and may become larger. */
void wide_draw(struct faults *f);
void wide_start(struct faults *f);
/* Draws spans of n_groups groups that cover the volume, so that clients write to most groups. */
struct span_plan wide_draw_spans(const struct cluster_sizes *z, struct fault_rng *g, uint64_t lead,
                                 unsigned n_groups);
/* Suspends the holder's virtual machine, mostly together with its clock. */
void wide_stop_clock(struct faults *f, struct fault_rng *g);
/* Returns false if no further group exists. */
bool wide_delay_group(struct faults *f, struct fault_rng *g);

/* recovery.c: ends some wide runs with the loss and the recovery of one group (W16). */
void recovery_play(struct trial *r);

#endif
