/* SPDX-License-Identifier: Apache-2.0 */
/* Ends the volumes of deleted claims (docs/internals/csi.md#deleting-in-any-order). */
#ifndef QBD_MANAGER_SCHEDULE_CLAIMS_H
#define QBD_MANAGER_SCHEDULE_CLAIMS_H

#include "manager/control/control.h"

/* Call it about once a second while the manager leads. */
void claims_tick(struct manager *m);

#endif
