/* SPDX-License-Identifier: Apache-2.0 */
/* The state of a recovery, and the functions that its files share. recovery.c selects the groups
 * and their survivors, and calls the other files for each group. */
#ifndef QBD_TOOLS_LIB_ADMIN_RECOVERY_INTERNAL_H
#define QBD_TOOLS_LIB_ADMIN_RECOVERY_INTERNAL_H

#include "base/proto/layout.h"
#include "base/util/json.h"
#include "tools/lib/admin/recovery.h"

#define ANSWER_TIMEOUT_MS 30000u
#define POLL_MS 20u

struct recovery {
    const struct inventory *inv;
    const struct recovery_request *request;
    const struct inventory_node *disk; /* That of --from, or NULL. */
    uint64_t leases_end_ms;            /* By then, the leases of stopped daemons have expired. */
    bool *has_recovered;
    /* The current group. */
    const struct inventory_group *group;
    const struct inventory_member *survivor;
    const struct inventory_member *partner; /* Only in a coded group. */
    struct part_name name;
    /* With --given-up, the current group is this copy, which has only the given-up members. */
    struct inventory_group side;
    struct inventory_member side_members[2 * MEMBERS_MAX];
};

/* ---- recovery_checks.c ---- */

extern const char recovery_advice_to_export[];

/* Returns the member's entry in the status of its disk, or NULL. The caller owns the reference. */
json_t *recovery_ask_member(const struct recovery *r, const struct inventory_member *m,
                            struct why *why);
bool recovery_has_all_data(const struct inventory_member *m);
/* Also true for a copy that still needs a resync, which is the last resort of a recovery. */
bool recovery_has_some_data(const struct inventory_member *m);
bool recovery_can_survive(const struct inventory_member *m);
bool recovery_is_coded(const struct recovery *r);
/* Refuses a recovery that would not help, or that would lose writes which a resync can save. */
int recovery_check_no_resync(const struct recovery *r, struct why *why);
/* Returns 0 if the current group needs a recovery, or -1 with the reason why it does not. */
int recovery_check_need(const struct recovery *r, struct why *why);
/* Compares two logs as a proposer does ("Order of logs" in docs/internals/protocol.md#state). The
 * ballot counts before the length, because a long log may consist of entries that were never
 * chosen. */
bool recovery_has_better_log(json_t *a, json_t *b);
int recovery_check_survivor(const struct recovery *r, struct why *why);

/* ---- recovery_group.c ---- */

extern const char recovery_outcome_unknown[];

int recovery_describe(const struct recovery *r, struct why *why);
int recovery_wait_until_durable(const struct recovery *r, uint32_t recoveries, struct why *why);
/* Returns the new count of recoveries, which is at least the time in seconds. A disk that does not
 * answer may have been recovered too. With equal counts, the manager would compare the slots of two
 * different logs, and could drop this survivor. The clock orders them. */
uint32_t recovery_next_count(const struct recovery *r);
int recovery_perform(const struct recovery *r, struct why *why);

/* ---- recovery_pair.c ---- */

/* Takes the best log that has a partner, or that of --from. Without a pair, r->partner stays NULL.
 */
int recovery_choose_pair(struct recovery *r, struct why *why);
int recovery_run_pair(const struct recovery *r, struct why *why);

#endif
