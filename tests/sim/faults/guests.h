/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The scenario `guests` tests the path from a client to the holder. Guests (workload/guest.h)
 * replace the usual clients. The front ends forward requests, and two client hosts are added.
 */
#ifndef QBD_TESTS_SIM_FAULTS_GUESTS_H
#define QBD_TESTS_SIM_FAULTS_GUESTS_H

#include "tests/sim/faults/internal.h"

void guests_draw(struct faults *f, struct fault_rng *g);
/* The guests use the volume in focus, from this block on. */
void guests_start(struct trial *r, const char *name, uint64_t first_block);
/* Applies a fault of this scenario. Returns false if it had no effect. */
bool guests_apply_fault(struct faults *f, enum fault kind, struct fault_rng *g);
/* After the faults, each guest must make progress, and the relay connections must stay open. In a
 * managed cluster, volumes open on demand, so the holder must also follow a local guest (C8). */
void guests_finish(struct trial *r);
void guests_fill_result(const struct trial *r, struct run_result *ret);

#endif
