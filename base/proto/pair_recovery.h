/* SPDX-License-Identifier: Apache-2.0 */
/* RECOVER_PAIR: an operator restarts a coded group from two of its members (E14 in
 * docs/internals/erasure.md). The log of the *survivor* becomes the group's log. The *partner*
 * keeps its fragments, and catches up. The target is a disk, and the reply is DONE. */
#ifndef QBD_BASE_PROTO_PAIR_RECOVERY_H
#define QBD_BASE_PROTO_PAIR_RECOVERY_H

#include "base/proto/membership.h"

/* The facts from a member's status that a survivor needs to take it as its partner. */
struct recovery_partner {
    struct uuid identity; /* After the recovery. It is derived from `commit`. */
    struct log_pos commit;
    uint64_t recoveries;
};

enum pair_step {
    PAIR_CHECK = 1, /* Asks the survivor whether the partner suits it, and changes nothing. */
    PAIR_COMMIT,    /* The survivor commits a membership with both as voters. */
    PAIR_JOIN,      /* The partner takes that membership. */
};

struct pair_recovery {
    uint32_t step;       /* enum pair_step */
    uint32_t recoveries; /* For PAIR_COMMIT: the new count. */
    struct recovery_partner partner;
    struct membership membership; /* Only for PAIR_JOIN. */
};
static_assert(sizeof(struct pair_recovery) == 64 + sizeof(struct membership),
              "pair_recovery has no padding");

#endif
