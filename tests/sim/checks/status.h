/* SPDX-License-Identifier: Apache-2.0 */
/* The status checker: `qbd status` must agree with what the clients experience
 * (manager/health/health.h).
 *
 * In every run: if requests have waited or failed for more than 10 s, the status says so. It also
 * shows an error if no front end has served for that long, and any daemon can know of the outage.
 * In runs of the scenario `status`, one lasting fault is injected as well. The status must name it.
 * If the status then says that a replica may fail, a replica is killed, and the volume must go on
 * serving. After the fault, the status must return to "ok". */
#ifndef QBD_TESTS_SIM_CHECKS_STATUS_H
#define QBD_TESTS_SIM_CHECKS_STATUS_H

#include "tests/sim/faults/internal.h"

/* Draws the sizes and the length of a run of the scenario `status`. */
void status_draw_scenario(struct faults *f, struct fault_rng *g);
void status_start(struct trial *r);
/* The faults are over and the replicas are level. */
void status_finish(struct trial *r);
void status_free(struct trial *r);

/* A client's valid request was answered. error: 0, or the NBD error. */
void status_note_reply(struct trial *r, const struct frontend *f, uint64_t began_ns, bool is_write,
                       uint32_t error);

#endif
