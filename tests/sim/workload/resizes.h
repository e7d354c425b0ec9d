/* SPDX-License-Identifier: Apache-2.0 */
/* Changes of the volume's size: an operator has it shrink and grow again while clients go on
 * asking, and everything else goes wrong that a seed draws.
 *
 * What always holds: it is never larger than sizes.volume_bytes, which is what clients ask for, and
 * after the faults it is as large as that. A size that a front end said to be in force stays so
 * until the next one is asked for. What is cut off is zero when it comes back: for the history a
 * shrink is a zeroing of those cells. */
#ifndef QBD_TESTS_SIM_WORKLOAD_RESIZES_H
#define QBD_TESTS_SIM_WORKLOAD_RESIZES_H

#include "tests/sim/faults/internal.h"

/*
 * Whether this run resizes its volume, either as its scenario or in addition to its other faults.
 */
void resizes_draw(struct faults *f);
void resizes_start(struct trial *r);
/* The volume gets its full size, and keeps it. */
void resizes_stop(struct trial *r);
bool resizes_are_idle(const struct trial *r);
/* Has the volume perhaps been smaller than that at some moment since `since`? */
bool resizes_may_refuse(const struct trial *r, uint64_t end, uint64_t since);
void resizes_free(struct trial *r);

#endif
