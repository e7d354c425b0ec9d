/* SPDX-License-Identifier: Apache-2.0 */
/* Collects the evidence that a group's copies can read all data of its former members
 * (docs/internals/verification.md). rule_member_verdict() drops no former member without it.
 *
 * The evidence is only in the leader's memory. A new leader collects it again. */
#ifndef QBD_MANAGER_CONTROL_EVIDENCE_H
#define QBD_MANAGER_CONTROL_EVIDENCE_H

#include "manager/control/control.h"

enum evidence_state {
    EVIDENCE_NONE,       /* The member is in use, or its disk does not answer. */
    EVIDENCE_SUFFICIENT, /* This includes an operator's acceptance of the loss. */
    EVIDENCE_PENDING,
    /* The member stays until something changes. */
    EVIDENCE_STALLED,
    EVIDENCE_NEEDS_UPGRADE,
    EVIDENCE_MEMBER_NEEDED,
};

/* Starts, continues or ends the verification of the group. It wakes the group while work
 * remains. */
void evidence_collect(struct managed_group *g);
/* Cancels the requests, and frees g->evidence. */
void evidence_forget(struct managed_group *g);
enum evidence_state evidence_for(const struct managed_group *g, const struct inventory_member *m);
/* Returns a phrase that says why the former member stays, or NULL if its drop only takes time. */
const char *evidence_obstacle(const struct managed_group *g, const struct inventory_member *m);
/* Permits the drop of a member that has an obstacle, because an operator accepts the loss. */
void evidence_waive(struct managed_group *g, const struct inventory_member *m);
/* Returns the id under which an operator lists and deletes a former member. */
struct uuid evidence_orphan_id(const struct inventory_member *m);

#endif
