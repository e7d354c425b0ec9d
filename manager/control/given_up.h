/* SPDX-License-Identifier: Apache-2.0 */
/* Finds out whether the members that a recovery has given up have writes that the recovered log
 * lacks (M26 in docs/internals/cluster.md).
 *
 * The findings and an operator's decision are only in the leader's memory. A new leader asks the
 * members again, and reports those that were not dropped yet. */
#ifndef QBD_MANAGER_CONTROL_GIVEN_UP_H
#define QBD_MANAGER_CONTROL_GIVEN_UP_H

#include "manager/control/control.h"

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
