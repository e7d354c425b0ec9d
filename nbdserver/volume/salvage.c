/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Collects the snapshots of the followers for a root that was founded anew (W16).
 *
 * Invariant: no follower follows that root before it has adopted them all. The followers' tables
 * therefore stay as they are, and any holder can continue the work.
 */
#include "base/rpc/salvage.h"

#include <stdlib.h>

#include "base/util/text.h"
#include "nbdserver/volume/volume_internal.h"

bool salvage_needs(const struct follower *f)
{
    return salvage_is_due(&f->volume->root->membership.label) && !f->has_given_table;
}

/* The slots of different groups are not comparable. No diff relies on this order. */
static void insert_by_age(struct group_table *t, const struct snapshot_row *row)
{
    unsigned i = t->n_rows++;
    for (; i > 0 && t->row[i - 1].created_at > row->created_at; i--)
        t->row[i] = t->row[i - 1];
    t->row[i] = *row;
}

void salvage_pump_follower(struct follower *f)
{
    struct followers *all = &f->volume->followers;
    if (!salvage_needs(f) || !f->is_confirmed || !f->session->state.attached ||
        !snapshot_table_fetch(f->session))
        return;
    const struct group_table *own = f->session->snapshot_table.copy;
    if (!all->salvaged)
        all->salvaged = calloc_must(1, TABLE_MAX_BYTES);
    for (unsigned i = 0; i < table_n_rows(own) && all->salvaged->n_rows < SNAPSHOTS_MAX; i++)
        if (own->row[i].state == SNAPSHOT_LIVE &&
            !table_find_id(all->salvaged, &own->row[i].ref.id))
            insert_by_age(all->salvaged, &own->row[i]);
    f->has_given_table = all->sweep_is_due = true;
}

int salvage_next(struct volume *v, struct table_change *ret)
{
    const struct group_table *root = v->root->snapshot_table.copy, *all = v->followers.salvaged;
    for (uint32_t i = 1; i < v->layout.n_groups; i++)
        if (salvage_needs(follower_at(v, i)))
            return -EAGAIN;
    for (unsigned i = 0; i < table_n_rows(all); i++) {
        const struct snapshot_row *row = &all->row[i];
        struct table_change c = {.verb = TABLE_SNAPSHOT,
                                 .owner = SALVAGE_OWNER,
                                 .id = row->ref.id,
                                 .created_at = row->created_at};
        const char *ignored;
        TEXT_SET(c.name, table_find_name(root, row->name) ? snapshot_id_text(&c.id).s : row->name);
        if (table_check(root, &c, &ignored) == 0) {
            *ret = c;
            return 1;
        }
    }
    return 0;
}

void salvage_end(struct volume *v)
{
    free(v->followers.salvaged);
    v->followers.salvaged = NULL;
}
