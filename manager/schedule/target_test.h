/* SPDX-License-Identifier: Apache-2.0 */
/* Each manager tests the targets and the keys of the schedules before it has to lead
 * (docs/internals/cluster.md#the-tests-of-the-targets).
 *
 * The leader names them in its status, which all managers poll. Each runs `qbd backup test` for
 * them, and puts the results into its own status. The manager itself never touches a target. */
#ifndef QBD_MANAGER_SCHEDULE_TARGET_TEST_H
#define QBD_MANAGER_SCHEDULE_TARGET_TEST_H

#include "manager/control/control.h"
#include "manager/jobs/launcher.h"

/* Without a launcher, it tests nothing. */
struct target_tests *target_tests_new(struct manager *m, struct launcher *launcher);
/* It does not wait for the children. */
void target_tests_free(struct target_tests *t);
/* Call it about once a second, whether the manager leads or not. */
void target_tests_tick(struct target_tests *t);
/* Adds the members `places` and `tested` to the manager's status (base/status/status.h). */
void target_tests_describe(const struct target_tests *t, json_t *status);

#endif
