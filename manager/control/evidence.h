/* SPDX-License-Identifier: Apache-2.0 */
/* Collects the evidence that a group's copies can read all data of its former members
 * (docs/internals/verification.md). rule_member_verdict() drops no former member without it.
 *
 * The evidence is only in the leader's memory. A new leader collects it again. */
#ifndef QBD_MANAGER_CONTROL_EVIDENCE_H
#define QBD_MANAGER_CONTROL_EVIDENCE_H

#include "manager/control/control.h"

enum evidence_state {
    EVIDENCE_NONE,       /* The member is in use, or was replaced while its disk was silent. */
    EVIDENCE_SUFFICIENT, /* This includes an operator's acceptance of the loss. */
    EVIDENCE_PENDING,
    /* The member stays until something changes. */
    EVIDENCE_STALLED,
    EVIDENCE_MEMBER_NEEDED,
};

/* Starts, continues or ends the verification of the group. It wakes the group while work
 * remains. */
void evidence_collect(struct managed_group *g);
/* Cancels the requests, and frees g->evidence. */
void evidence_forget(struct managed_group *g);
enum evidence_state evidence_for(const struct managed_group *g, const struct inventory_member *m);
/* Returns true if a verification covers the member, and has not shown that it can go. */
bool evidence_is_missing(const struct managed_group *g, const struct inventory_member *m);
/* Returns a phrase that says why the former member stays, or NULL if its drop only takes time. */
const char *evidence_obstacle(const struct managed_group *g, const struct inventory_member *m);
/* Permits the drop of a member that has an obstacle, because an operator accepts the loss. */
void evidence_waive(struct managed_group *g, const struct inventory_member *m);
/* Returns the id under which an operator lists and deletes a former member. */
struct uuid evidence_orphan_id(const struct inventory_member *m);

/* ---- given_up.c ---- */

enum given_up_state {
    GIVEN_UP_NO,         /* The member is not from before a recovery, or belongs to the catalog. */
    GIVEN_UP_UNKNOWN,    /* It is not quarantined yet, or an answer is missing. */
    GIVEN_UP_SPARE,      /* It has no such writes, or an operator has discarded them. */
    GIVEN_UP_HAS_WRITES, /* This includes a member whose log cannot be compared. */
};

/* Asks for the next missing answer. It wakes the group while work remains. */
void given_up_collect(struct managed_group *g);
/* Cancels the request, and frees g->given_up. */
void given_up_forget(struct managed_group *g);
enum given_up_state given_up_state(const struct managed_group *g, const struct inventory_member *m);
/* Returns true if the member was given up and must stay, because it or another such member of the
 * volume may have writes. Those writes are of use only with the rest of the volume. */
bool given_up_is_kept(const struct managed_group *g, const struct inventory_member *m);
/* Returns the id under which an operator lists and discards the volume's members with writes, or
 * zero if there are none. It changes when a further member is found. */
struct uuid given_up_orphan_id(const struct managed_volume *v);
/* Permits the drop of those members. */
void given_up_discard(struct managed_volume *v);

#endif
