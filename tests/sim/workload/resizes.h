/* SPDX-License-Identifier: Apache-2.0 */
/* An operator shrinks and grows the volume during the clients' requests and the faults.
 *
 * The size never exceeds sizes.volume_bytes, and returns to that value after the faults. A
 * confirmed size must stay until the next resize. A truncated range must read as zeroes when the
 * volume grows again, so the history records a shrink as a zeroing. In a run with snapshots,
 * most shrinks take one, which must keep that range. */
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
/* Returns true if the volume may have ended before `end` at any time since `since`. */
bool resizes_may_refuse(const struct trial *r, uint64_t end, uint64_t since);
void resizes_free(struct trial *r);

#endif
