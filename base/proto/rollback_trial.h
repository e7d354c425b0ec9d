/* SPDX-License-Identifier: Apache-2.0 */
/* A trial is a rollback that ends after its check, and so changes no block. It shows whether the
 * snapshot can be read, and how much space the rollback needs (docs/internals/snapshots.md, G5).
 *
 * Two flags in rollback_room_bytes mark it, because no real figure is that large. A trial that has
 * passed has the state ROLLBACK_CANCELED. */
#ifndef QBD_BASE_PROTO_ROLLBACK_TRIAL_H
#define QBD_BASE_PROTO_ROLLBACK_TRIAL_H

#include "base/proto/membership.h"

#define ROLLBACK_TRIAL (UINT64_C(1) << 63)
#define ROLLBACK_TRIAL_PASSED (UINT64_C(3) << 62) /* The other bits have the needed bytes. */

static inline bool rollback_trial_is_running(const struct label *l)
{
    return l->rewrite == LABEL_REWRITE_ROLLBACK && l->rollback_state == ROLLBACK_CHECKING &&
           l->rollback_room_bytes == ROLLBACK_TRIAL;
}

static inline bool rollback_trial_has_passed(const struct label *l)
{
    return l->rollback_state == ROLLBACK_CANCELED &&
           l->rollback_need_bytes >= ROLLBACK_TRIAL_PASSED;
}

/* Returns 0 unless the last rollback was a trial that has passed. */
static inline uint64_t rollback_trial_need_bytes(const struct label *l)
{
    return rollback_trial_has_passed(l) ? l->rollback_need_bytes - ROLLBACK_TRIAL_PASSED : 0;
}

#endif
