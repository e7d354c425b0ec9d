/* SPDX-License-Identifier: Apache-2.0 */
/* See snapshots.h. */
#include "replica/store/map/snapshots.h"

#include <stdlib.h>

#include "base/util/must.h"

void snapshots_free(struct snapshots *s)
{
    free(s->table);
    free(s->views);
    free(s->frozen_views);
    free(s->stored.next);
}

static struct views *views_of(const struct group_table *t)
{
    unsigned n = table_count_snapshots(t);
    if (n == 0)
        return NULL;

    struct views *v = must_calloc(1, sizeof *v + n * sizeof v->slot[0]);
    for (unsigned i = 0; i < t->n_rows; i++)
        if (snapshot_has_data(&t->row[i]))
            v->slot[v->n++] = t->row[i].ref.at.slot;
    return v;
}

void snapshots_load(struct snapshots *s, struct group_table *table)
{
    free(s->table);
    s->table = table;
    s->views = views_of(table);
    s->frozen_views = views_of(table);
}

void snapshots_request_reclaim(struct snapshots *s, uint64_t slot)
{
    if (s->reclaim.next_slot == 0 || slot < s->reclaim.next_slot)
        s->reclaim.next_slot = slot;
}

void snapshots_replace(struct snapshots *s, struct group_table *table)
{
    struct views *views = views_of(table);

    /* The versions that a removed snapshot saw may be freed now. */
    for (uint32_t i = 0; i < views_count(s->views); i++)
        if (views_next(views, s->views->slot[i]) != s->views->slot[i])
            snapshots_request_reclaim(s, s->views->slot[i]);

    s->dirty |= s->table || table;
    free(s->table);
    free(s->views);
    s->table = table;
    s->views = views;
}

bool snapshots_freeze(struct snapshots *s)
{
    if (!s->dirty)
        return false;

    s->dirty = false;
    free(s->frozen_views);
    s->frozen_views = views_of(s->table);
    assert(!s->stored.next);
    s->stored.next = table_copy(s->table);
    return true;
}
