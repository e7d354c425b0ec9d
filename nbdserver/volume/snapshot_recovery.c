/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Collects the snapshots of the further groups for a lead group that was founded anew (W16).
 *
 * Invariant: no further group follows that lead group before it has adopted them all. The
 * further groups' tables therefore stay as they are, and any holder can continue the work.
 */
#include "base/proto/snapshot_recovery.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/text.h"
#include "nbdserver/volume/control_internal.h"

/* The slots of different groups are not comparable. No diff relies on this order. */
static void insert_by_age(struct group_table *t, const struct snapshot_row *row)
{
    unsigned i = t->n_rows++;
    for (; i > 0 && t->row[i - 1].created_at > row->created_at; i--)
        t->row[i] = t->row[i - 1];
    t->row[i] = *row;
}

void snapshot_recovery_collect(struct further_group *f)
{
    struct further_groups *all = &f->volume->further_groups;
    if (!further_owes_table(f) || !f->is_confirmed || !f->session->state.attached)
        return;
    if (!snapshot_table_fetch(f->session))
        return;

    const struct group_table *own = f->session->snapshot_table.copy;
    if (!all->recovered_snapshots)
        all->recovered_snapshots = must_calloc(1, TABLE_MAX_BYTES);

    /* Most snapshots are in several groups, and are listed only once. */
    for (unsigned i = 0; i < table_n_rows(own) && all->recovered_snapshots->n_rows < SNAPSHOTS_MAX;
         i++)
        if (own->row[i].state == SNAPSHOT_LIVE &&
            !table_find_id(all->recovered_snapshots, &own->row[i].ref.id))
            insert_by_age(all->recovered_snapshots, &own->row[i]);

    f->has_given_table = all->settle_is_due = true;
}

int snapshot_recovery_next(struct volume *v, struct table_change *ret)
{
    const struct group_table *lead = v->lead->snapshot_table.copy,
                             *all = v->further_groups.recovered_snapshots;

    for (uint32_t i = 1; i < v->layout.n_groups; i++)
        if (further_owes_table(further_at(v, i)))
            return -EAGAIN;

    /* The check of the table refuses the snapshots that the lead group has already adopted. */
    for (unsigned i = 0; i < table_n_rows(all); i++) {
        const struct snapshot_row *row = &all->row[i];
        struct table_change c = {.verb = TABLE_SNAPSHOT,
                                 .owner = SNAPSHOT_RECOVERY_OWNER,
                                 .id = row->ref.id,
                                 .created_at = row->created_at};
        const char *ignored;
        TEXT_SET(c.name, table_find_name(lead, row->name) ? snapshot_id_text(&c.id).s : row->name);
        if (table_check(lead, &c, &ignored) == 0) {
            *ret = c;
            return 1;
        }
    }
    return 0;
}

void snapshot_recovery_end(struct volume *v)
{
    free(v->further_groups.recovered_snapshots);
    v->further_groups.recovered_snapshots = NULL;
}
