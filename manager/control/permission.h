/* SPDX-License-Identifier: Apache-2.0 */
/* Asks the table of conditions (base/proto/permit.h), with what only the catalog knows. */
#ifndef QBD_MANAGER_CONTROL_PERMISSION_H
#define QBD_MANAGER_CONTROL_PERMISSION_H

#include "base/proto/permit.h"
#include "manager/control/control.h"

/* Returns the set of conditions of the volume, if it has this label. */
uint32_t permission_conditions(const struct managed_volume *v, const struct label *label);

/* These functions return 0, or -errno with the reason and the way forward in `why` or c->why. */

/* Asks about actions that change no label, by the last label that the leader has seen. */
MUST_USE int permission_check(const struct managed_volume *v, uint32_t owned, uint32_t actions,
                              struct why *why);
/* For an `edit` whose actions may leave the committed label as it is. */
MUST_USE int permission_ask(struct change *c, const struct label *committed, uint32_t actions);
/* Asks about the result of an `edit`. Every change of a lead group passes this check. */
MUST_USE int permission_check_edit(struct change *c, const struct membership *committed,
                                   const struct membership *wanted);

#endif
