/* SPDX-License-Identifier: Apache-2.0 */
/* The facts on which the manager's safety rests. The numbers are those of
 * docs/internals/cluster.md. These functions change nothing. */
#ifndef QBD_MANAGER_CONTROL_RULES_H
#define QBD_MANAGER_CONTROL_RULES_H

#include "base/proto/permit.h"
#include "manager/control/control.h"

/* Returns true if a majority of the voters has fresh reports with all these member flags. */
bool rule_has_majority(const struct managed_group *g, uint32_t flags);
/* Returns true for a voter that is a complete copy and has a fresh report. A complete voter of a
 * coded group also counts, although only two of them have all data. */
bool rule_is_working_copy(const struct managed_group *g, const struct inventory_member *member);
/* Counts such voters. */
unsigned rule_count_copies(const struct managed_group *g);
/* Returns a listed further group without a majority, or NULL. */
const struct managed_group *rule_find_stalled_further(const struct managed_volume *v);
/* Returns a listed further group whose recovery no holder has acted upon yet, or NULL. */
const struct managed_group *rule_find_recovered_further(const struct managed_volume *v);
/* M19: returns false if the group or its volume has a newer format, which a change could damage. */
bool rule_knows_format(const struct managed_group *g);
/* W16: returns true if a holder has yet to act upon a recovery of the group. */
bool rule_awaits_fence(const struct managed_group *g);
/* W14: returns true if a delayed command could still list this unlisted further group. */
bool rule_may_become_listed(const struct managed_group *g);
/* W16: returns a further group whose label has spans that a recovery of the lead group has lost,
 * or NULL. */
const struct managed_group *rule_find_lost_spans(const struct managed_volume *v);
/* W16: returns why a new span could take the place of a lost one, or NULL. */
const char *rule_doubt_spans(const struct managed_volume *v);
/* Returns true if a majority durably knows g->membership. */
bool rule_is_durable(const struct managed_group *g);
/* Returns true if the member's disk was removed, or has listed its members without this one. */
bool rule_member_is_absent(const struct managed_group *g, const struct uuid *member);
/* M4: may the manager by itself move a volume away from a holder that did not release it, to
 * change this group? */
bool rule_may_open_elsewhere(const struct managed_group *g);
/* Returns true if the member's disk can carry out a command now. */
bool rule_member_obeys(const struct inventory_member *member);
/* Returns true if the group needs nothing from the member, except perhaps blocks for repairs. */
bool rule_is_former_member(const struct managed_group *g, const struct inventory_member *member);
/* Returns the enum member_verb for a reported member, or 0 to keep it. Only this function permits a
 * drop (M8 to M12, M26, W14, V1). */
unsigned rule_member_verdict(const struct managed_group *g, const struct inventory_member *member);
/* M12: returns true if too few members of a new volume exist for it ever to become live. */
bool rule_creation_has_failed(const struct managed_group *g);
/* M9: returns true if the volume's deletion is final. */
bool rule_volume_is_deleted(const struct managed_volume *v);
/* Returns true if every disk has listed its members since the group last changed. */
bool rule_all_disks_reported(const struct managed_group *g);
/* M12: returns true if a majority of a new volume's voters is absent or unused. The volume has then
 * not been live, whatever the members on silent disks have stored. */
bool rule_creation_has_no_data(const struct managed_group *g);
/* M14: returns true if a crash of the disk could bring back a member that it does not list. */
bool rule_disk_may_hide_members(const struct inventory_node *disk);
/* M14: returns true if every disk has reported that it has no member of the volume. */
bool rule_volume_has_vanished(const struct managed_volume *v);
/* M14: returns true if an earlier leader may have dropped this member of a silent disk, and has
 * then removed the tombstone. */
bool rule_row_may_be_outdated(const struct manager *m, const struct inventory_member *member);
/* Returns true if the group has no majority, and the disk has or may have some of its data. That
 * includes an orphan, a quarantined member, and a volume that no disk has reported. */
bool rule_may_have_last_copy(const struct managed_group *g, const struct inventory_node *disk);
/* Returns true if a recovery or E15 has left a coded group with two voters. */
bool rule_has_vacant_position(const struct managed_group *g);
/* V7: returns true if the disk must stay in the cluster, because it has or may have a former member
 * whose blocks the group may still need, or a given-up member that is kept (M26). */
bool rule_needs_former_disk(const struct managed_group *g, const struct inventory_node *disk);
/* Returns why the label's rewrite makes no progress, or NULL if no reason is known. */
const char *rule_rewrite_obstacle(const struct managed_volume *v);
/* Returns a group whose last copy may be on the disk, or NULL. */
const struct managed_group *rule_find_last_copy(const struct manager *m,
                                                const struct inventory_node *disk);

/* ---- permission.c ---- */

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
/* The holder shares the table of conditions, so its refusals have plain commands. This turns them
 * into actions (base/api/remedy.h). */
void permission_name_remedies(const struct managed_volume *v, struct why *why);

/* ---- evidence.c ----
 *
 * It collects the evidence that a group's copies can read all data of its former members
 * (docs/internals/verification.md). rule_member_verdict() drops no former member without it. The
 * evidence is only in the leader's memory. A new leader collects it again. */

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
