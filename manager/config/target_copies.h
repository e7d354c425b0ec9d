/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps the saved configuration in each target of a schedule up to date
 * (docs/internals/backup-format.md#saved-configurations). Each backup saves it too, but a volume
 * that was created or deleted after the last backup would otherwise be unknown to a restore. */
#ifndef QBD_MANAGER_CONFIG_TARGET_COPIES_H
#define QBD_MANAGER_CONFIG_TARGET_COPIES_H

#include "manager/control/control.h"

/* Call it about once a second while the manager leads. */
void target_copies_tick(struct manager *m);
/* Call it when a term ends, before the scheduler is freed. */
void target_copies_abort(struct manager *m);

#endif
