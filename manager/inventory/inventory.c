/* SPDX-License-Identifier: Apache-2.0 */
/* The tables of an inventory: see inventory.h.
 *
 * Invariants:
 * - A group exists as long as it has a member, and has at most one member on each disk.
 * - A lead group is in the chain of the name in its membership's label. */
#include "manager/inventory/inventory_internal.h"

#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/must.h"

void inventory_note_change(struct inventory *inv, uint64_t group)
{
    inv->version++;
    if (inv->on_change)
        inv->on_change(inv->user, group);
}

/* ---- nodes ---- */

/* Returns the key of this identity's node, or the free key that it would get. */
static uint64_t node_key(const struct inventory *inv, const struct uuid *id)
{
    uint64_t key = crc32c(id->b, MEMBER_DISK_BYTES);
    const struct inventory_node *n;
    while ((n = hash_get(&inv->nodes_by_id, key)) && !uuid_same_disk(&n->node.identity, id))
        key++;
    return key;
}

struct inventory_node *inventory_find_node(const struct inventory *inv, const struct uuid *id)
{
    return hash_get(&inv->nodes_by_id, node_key(inv, id));
}

struct inventory_node *inventory_add_node(struct inventory *inv, const struct node *node)
{
    struct inventory_nodes *nodes = node->role == ROLE_REPLICA    ? &inv->disks
                                    : node->role == ROLE_FRONTEND ? &inv->frontends
                                                                  : &inv->managers;
    struct inventory_node *n = must_calloc(1, sizeof *n);
    n->node = *node;
    n->index = nodes->n++;
    for (unsigned i = 0; i < INVENTORY_SHARDS_MAX; i++)
        list_init(&n->shard[i].members);

    nodes->at = must_realloc(nodes->at, nodes->n * sizeof(struct inventory_node *));
    nodes->at[n->index] = n;
    hash_put(&inv->nodes_by_id, node_key(inv, &node->identity), n);
    return n;
}

/* ---- names ---- */

static uint64_t name_key(const char *name)
{
    return crc32c(name, strlen(name));
}

static void link_name(struct inventory *inv, struct inventory_group *g)
{
    if (label_is_further(&g->membership.label))
        return;

    uint64_t key = name_key(g->membership.label.name);
    g->next_named = hash_get(&inv->groups_by_name, key);
    hash_put(&inv->groups_by_name, key, g);
}

static void unlink_name(struct inventory *inv, struct inventory_group *g)
{
    if (label_is_further(&g->membership.label))
        return;

    uint64_t key = name_key(g->membership.label.name);
    struct inventory_group *first = hash_remove(&inv->groups_by_name, key), **p = &first;
    while (*p != g)
        p = &(*p)->next_named;
    *p = g->next_named;

    if (first)
        hash_put(&inv->groups_by_name, key, first);
}

struct inventory_group *inventory_find_name(const struct inventory *inv, const char *name,
                                            const struct inventory_group *after)
{
    struct inventory_group *g =
        after ? after->next_named : hash_get(&inv->groups_by_name, name_key(name));
    while (g && strcmp(g->membership.label.name, name) != 0)
        g = g->next_named;
    return g;
}

/* ---- groups ---- */

struct inventory_group *inventory_find_group(const struct inventory *inv, uint64_t id)
{
    return hash_get(&inv->groups_by_id, id);
}

static struct inventory_group *add_group(struct inventory *inv, const struct member_row *row)
{
    struct inventory_group *g = must_calloc(1, sizeof *g);
    g->id = row->group;
    g->membership = row->membership;

    if (inv->n_groups == inv->groups_cap) {
        inv->groups_cap = 2 * inv->groups_cap + 16;
        inv->groups = must_realloc(inv->groups, inv->groups_cap * sizeof(struct inventory_group *));
    }

    g->index = inv->n_groups++;
    inv->groups[g->index] = g;
    hash_put(&inv->groups_by_id, g->id, g);
    link_name(inv, g);
    return g;
}

static void remove_group(struct inventory *inv, struct inventory_group *g)
{
    unlink_name(inv, g);
    hash_remove(&inv->groups_by_id, g->id);
    inv->groups[g->index] = inv->groups[--inv->n_groups];
    inv->groups[g->index]->index = g->index;
    free(g);
}

static bool is_trusted(const struct member_row *row)
{
    return !(row->flags & (MEMBER_DIVERGED | MEMBER_QUARANTINED));
}

/* A membership from before a recovery never wins, because its members were given up. */
static bool knows_better(const struct member_row *a, const struct member_row *b)
{
    if (a->membership.label.recoveries == b->membership.label.recoveries &&
        is_trusted(a) != is_trusted(b))
        return is_trusted(a);
    return membership_is_later(&a->membership, &b->membership);
}

/* Sets the group's membership to the best one that its members report. */
static void choose_membership(struct inventory *inv, struct inventory_group *g)
{
    const struct member_row *best = &g->members->row;
    for (const struct inventory_member *m = g->members->next; m; m = m->next)
        if (knows_better(&m->row, best))
            best = &m->row;

    /* The chain of a name depends on the label, so the group must leave it before that changes. */
    bool renamed = strcmp(best->membership.label.name, g->membership.label.name) != 0 ||
                   best->membership.label.lead_group != g->membership.label.lead_group;
    if (renamed)
        unlink_name(inv, g);
    g->membership = best->membership;
    if (renamed)
        link_name(inv, g);
}

/* ---- members ---- */

struct inventory_member *inventory_member_on(const struct inventory *inv, uint64_t key,
                                             const struct inventory_node *disk)
{
    const struct inventory_group *g = inventory_find_group(inv, group_of_key(key));
    struct inventory_member *m = g ? g->members : NULL;
    while (m && (m->disk != disk || member_key(key, &m->row.identity) != key))
        m = m->next;
    return m;
}

static struct inventory_member *add_member(struct inventory *inv, struct inventory_node *disk,
                                           struct inventory_shard *shard,
                                           const struct member_row *row)
{
    struct inventory_group *g = inventory_find_group(inv, row->group);
    if (!g)
        g = add_group(inv, row);

    struct inventory_member *m = must_calloc(1, sizeof *m);
    *m = (struct inventory_member){.disk = disk, .shard = shard, .group = g, .next = g->members};
    g->members = m;
    list_init(&m->detail_link);
    list_push_back(&shard->members, &m->shard_link);
    disk->n_members++;
    return m;
}

/* Compares all but the numbers that every write changes. */
static bool same_state(const struct member_row *a, const struct member_row *b)
{
    return uuid_equal(&a->identity, &b->identity) && a->flags == b->flags &&
           a->durable_slot == b->durable_slot && a->leased == b->leased &&
           a->n_clients == b->n_clients && a->n_pins == b->n_pins &&
           strcmp(a->holder, b->holder) == 0 &&
           memcmp(&a->membership, &b->membership, sizeof a->membership) == 0;
}

void inventory_put_row(struct inventory *inv, struct inventory_node *disk,
                       struct inventory_shard *shard, const struct member_row *row)
{
    struct inventory_member *m =
        inventory_member_on(inv, member_key(row->group, &row->identity), disk);
    bool changed = !m || !same_state(&m->row, row);
    if (!m)
        m = add_member(inv, disk, shard, row);

    disk->n_flagged =
        disk->n_flagged - inventory_row_has_detail(&m->row) + inventory_row_has_detail(row);
    m->row = *row;
    m->listing = shard->listing;

    if (changed) {
        choose_membership(inv, m->group);
        inventory_note_change(inv, row->group);
    }
}

void inventory_remove_member(struct inventory *inv, struct inventory_member *m)
{
    struct inventory_group *g = m->group;
    struct inventory_member **p = &g->members;
    uint64_t id = g->id;

    while (*p != m)
        p = &(*p)->next;
    *p = m->next;

    list_remove(&m->shard_link);
    list_remove(&m->detail_link);
    m->disk->n_members--;
    m->disk->n_flagged -= inventory_row_has_detail(&m->row);
    status_free_member(m->detail);
    free(m);

    if (g->members)
        choose_membership(inv, g);
    else
        remove_group(inv, g);
    inventory_note_change(inv, id);
}

/* ---- the inventory ---- */

struct inventory *inventory_new(const struct book *book)
{
    struct inventory *inv = must_calloc(1, sizeof *inv);
    inv->book = book;

    /* This digest differs from the book's, so that the first inventory_take_book() reads the book.
     */
    inv->book_digest = ~book_digest(book);
    list_init(&inv->detailed);
    return inv;
}

static void free_nodes(struct inventory_nodes *nodes)
{
    for (uint32_t i = 0; i < nodes->n; i++) {
        status_clear(&nodes->at[i]->status);
        free(nodes->at[i]);
    }
    free(nodes->at);
}

void inventory_free(struct inventory *inv)
{
    if (!inv)
        return;

    for (uint32_t i = 0; i < inv->n_groups; i++) {
        for (struct inventory_member *m = inv->groups[i]->members, *next; m; m = next) {
            next = m->next;
            status_free_member(m->detail);
            free(m);
        }
        free(inv->groups[i]);
    }

    free_nodes(&inv->disks);
    free_nodes(&inv->frontends);
    free_nodes(&inv->managers);
    hash_free(&inv->nodes_by_id);
    hash_free(&inv->groups_by_id);
    hash_free(&inv->groups_by_name);
    free(inv->groups);
    free(inv);
}
