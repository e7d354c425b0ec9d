/* SPDX-License-Identifier: Apache-2.0 */
/* See changes.h. */
#include "replica/group/changes.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "replica/group/group.h"

/* Gives the change the next version, which makes it the newest of the list. */
static void note_change(struct shard_inventory *all, struct inventory_change *c)
{
    c->version = ++all->version;
    list_remove(&c->link);
    list_push_back(&all->changes, &c->link);
}

static void set_watched(struct replica_group *g, bool watched)
{
    struct shard_inventory *all = g->replica->inventory;
    g->inventory.watched = watched;
    list_remove(&g->inventory.link);
    list_push_back(watched ? &all->watched : &all->idle, &g->inventory.link);
}

static void set_abandoned(struct replica_group *g, uint64_t bytes)
{
    struct shard_inventory *all = g->replica->inventory;
    assert(all->abandoned_bytes >= g->inventory.abandoned_bytes);
    all->abandoned_bytes = all->abandoned_bytes - g->inventory.abandoned_bytes + bytes;
    g->inventory.abandoned_bytes = bytes;
}

void changes_watch(struct replica_group *g)
{
    if (!g->inventory.watched)
        set_watched(g, true);
}

void changes_init(struct replica *r)
{
    r->inventory = must_calloc(1, sizeof *r->inventory);
    list_init(&r->inventory->changes);
    list_init(&r->inventory->watched);
    list_init(&r->inventory->idle);
}

/* Frees the records of drops. A cursor could then miss a drop, so the listing gets a new id. */
static void forget_drops(struct shard_inventory *all)
{
    list_for_each_safe(l, &all->changes) {
        struct inventory_change *c = container_of(l, struct inventory_change, link);
        if (c->dropped_group) {
            list_remove(l);
            free(c);
        }
    }

    all->n_drops = 0;
    all->listing_id = 0;
}

void changes_free(struct replica *r)
{
    forget_drops(r->inventory);
    free(r->inventory);
}

void changes_add_member(struct replica_group *g)
{
    list_init(&g->inventory.link);
    list_init(&g->inventory.change.link);
    note_change(g->replica->inventory, &g->inventory.change);
    changes_watch(g);
}

void changes_remove_member(struct replica_group *g)
{
    set_abandoned(g, 0);
    list_remove(&g->inventory.link);
    list_remove(&g->inventory.change.link);
    g->inventory.watched = true; /* changes_watch() must not add it again. */
}

void changes_note_drop(struct replica *r, uint64_t group)
{
    if (replica_find_member(r, group))
        return; /* The row of the new member replaces that of the old member. */

    struct inventory_change *c = must_calloc(1, sizeof *c);
    c->dropped_group = group;
    list_init(&c->link);
    note_change(r->inventory, c);

    if (++r->inventory->n_drops > INVENTORY_DROPS_MAX)
        forget_drops(r->inventory);
}

void changes_note_row(struct replica_group *g, uint32_t crc, bool may_change,
                      uint64_t abandoned_bytes)
{
    assert(g->inventory.watched);
    if (!may_change)
        set_watched(g, false);

    if (crc != g->inventory.row_crc)
        note_change(g->replica->inventory, &g->inventory.change);
    g->inventory.row_crc = crc;

    set_abandoned(g, abandoned_bytes);
}
