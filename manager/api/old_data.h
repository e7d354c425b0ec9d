/* SPDX-License-Identifier: Apache-2.0 */
/* The data that a recovered volume may have beyond its end (S7 in docs/internals/resize.md).
 *
 * `m` is the committed membership of the lead group, as the edit of a change gets it. */
#ifndef QBD_MANAGER_API_OLD_DATA_H
#define QBD_MANAGER_API_OLD_DATA_H

#include "manager/control/control.h"

/* Below this format level, a holder may ignore the request to trim. */
#define OLD_DATA_LEVEL 3u

/* Returns true if a growth could show other contents than zeroes. */
bool old_data_may_exist(const struct managed_volume *v, const struct membership *m);
/* Refuses the change unless all parts can tell what lies beyond the end. Returns 0 or -errno. */
MUST_USE int old_data_check_parts(struct change *c);
/* An edit that makes the holder trim everything beyond the end. A growth waits for that trim.
 * Returns 0 or -errno. After the commit, give *ret_recoveries to old_data_note_trim(). */
MUST_USE int old_data_trim(struct change *c, struct membership *m, uint64_t *ret_recoveries);
/* Records that no old data exists until the next recovery. Returns 0 or -errno. */
MUST_USE int old_data_note_trim(struct managed_volume *v, uint64_t recoveries);

#endif
