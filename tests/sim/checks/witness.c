/* SPDX-License-Identifier: Apache-2.0 */
/* Checks that a group with a witness may lose any one disk (docs/internals/witness.md).
 *
 * A quorum has durably logged each chosen entry (messages.c). A witness may lack the contents of an
 * entry or a block only up to a slot that it calls stable (wal.c, audit.c, resync.c). This file
 * requires that the durable state of every data voter is exact through each such slot.
 *
 * In a coded group, each position is the witness of the other two, and has its own stable slot. */
#include "tests/sim/checks/internal.h"

static uint64_t stable_at_others(const struct ck_view *v)
{
    uint64_t slot = v->group->stable[POSITION_COPY];
    for (unsigned p = POSITION_FIRST_BLOCK; p <= POSITION_PARITY; p++)
        if (p != member_position(&v->identity))
            slot = max_u64(slot, v->group->stable[p]);
    return slot;
}

void ck_check_copies(struct ck_group *grp, const char *when)
{
    const struct membership *m = ck_members(grp);
    bool has_witness = membership_count_witnesses(m) > 0 || model_is_coded(grp->model);
    for (unsigned i = 0; i < grp->n_views && has_witness; i++) {
        const struct ck_view *v = grp->view[i];
        /* A failed read of the WAL makes a resync begin below the commit. */
        uint64_t exact =
            v->checkpoint_resyncs && !v->node->io_failed ? v->checkpoint_since : v->commit;
        if (membership_stores_data(m, &v->identity) && !ck_is_gone(v) && !v->disk->damaged &&
            exact < stable_at_others(v))
            VIEW_FAIL(v, "witness: at %s, slot %llu is stable, and this copy is exact through %llu",
                      when, LLU(stable_at_others(v)), LLU(exact));
    }
}

void ck_note_stable(struct ck_group *grp, const struct uuid *member, uint64_t slot,
                    const char *when)
{
    uint64_t *stable = &grp->stable[ck_position(grp, member)];
    if (slot <= *stable)
        return;
    *stable = slot;
    if (slot > grp->chosen_through)
        GROUP_FAIL(grp, "witness: at %s, slot %llu is stable and not chosen", when, LLU(slot));
    ck_check_copies(grp, when);
}

void ck_resolve_empty(struct ck_group *grp, const struct uuid *member, struct ck_entry *e)
{
    if (e->f.kind != ENTRY_EMPTY)
        return;
    ck_note_stable(grp, member, e->f.slot, "an empty entry");
    const struct ck_name *n = ck_name_find(grp, e);
    struct entry_format full = {.nblocks = 1};
    if (n)
        memcpy(&full, n->data, sizeof full);
    e->hash = n ? n->hash : ck_slot(grp, e->f.slot)->chosen;
    if (full.nblocks == 0 || !member_is_witness(member))
        GROUP_FAIL(grp, "witness: slot %llu is empty for a member that needs it", LLU(e->f.slot));
}

void ck_check_roles(struct ck_group *grp)
{
    const struct membership *m = ck_members(grp);
    unsigned n = membership_count_witnesses(m);
    if (n > 1 || (n == 1 && m->n_voters < 3))
        GROUP_FAIL(grp, "witness: T10: %u of %u voters are witnesses", n, m->n_voters);
    ck_check_copies(grp, "a change of the membership");
}
