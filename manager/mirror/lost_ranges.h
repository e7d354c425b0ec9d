/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps the unreadable ranges of promoted volumes up to date (Y16 in docs/internals/mirror.md).
 *
 * Clients repair such a range by overwriting it, and no daemon reports that. The leader can read
 * only snapshots. It therefore takes a brief snapshot of such a volume from time to time, and looks
 * for the marks of lost sectors in the recorded ranges. */
#ifndef QBD_MANAGER_MIRROR_LOST_RANGES_H
#define QBD_MANAGER_MIRROR_LOST_RANGES_H

#include "manager/control/control.h"

struct lost_ranges *lost_ranges_new(struct manager *m);
void lost_ranges_free(struct lost_ranges *l);
void lost_ranges_tick(struct lost_ranges *l);  /* Call it once a second while the manager leads. */
void lost_ranges_abort(struct lost_ranges *l); /* Call it at the end of a term. */

#endif
