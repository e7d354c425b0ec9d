/* SPDX-License-Identifier: Apache-2.0 */
/* The answers of a complete replica to the target of a resync: its regions, when each chunk
 * last changed (docs/internals/resync.md#deltas), and in which snapshots. The blocks themselves
 * come from reads with a filter.
 *
 * Invariant: an answer describes one instant, and never reports a change as older than it is. */
#include "replica/store/repair/resync.h"

static void add_changed(const struct overlay_generation *generation, const struct region *r,
                        uint64_t *present)
{
    const struct overlay_region *changes =
        overlay_find_region(generation, r->row.group_page, r->row.region);
    for (unsigned w = 0; changes && w < REGION_CHUNKS / 64; w++)
        present[w] |= changes->changed[w];
}

uint32_t resyncs_list_regions(const struct blocks *b, const struct group *g, uint32_t from,
                              struct listed_region *array, uint32_t cap)
{
    const struct map_group *regions = &b->map->group[g->page];
    uint32_t n = 0;
    for (uint32_t i = map_lower_bound(regions, from); i < regions->n && n < cap; i++) {
        const struct region *r = regions->ref[i].region;

        /* Temporary fragments are not listed. The target derives their regions from the listed
         * ones. */
        if (group_is_coded(g) && group_is_temporary(g, r->row.region))
            break;

        struct listed_region *l = &array[n];
        *l = (struct listed_region){.region = r->row.region, .changed_at = r->changed_at};
        memcpy(l->present, r->row.present, sizeof l->present);
        add_changed(&b->overlay->active, r, l->present);
        add_changed(&b->overlay->frozen, r, l->present);

        /* A region without chunks is left out. */
        n += bits_any(l->present, REGION_CHUNKS);
    }
    return n;
}

struct query {
    struct blocks_op op;
    struct store_chunks *c;
};

static void on_held(struct map_hold *h)
{
    struct query *q = container_of(h, struct query, op.hold);
    struct store_chunks *c = q->c;
    c->err = blocks_refusal_if_incomplete(q->op.blocks, q->op.group);
    c->deltas.applied = q->op.group->applied;
    for (unsigned i = 0; i < REGION_CHUNKS && !c->err; i++) {
        struct chunk_view v;
        struct pointer hole;
        blocks_view_map(q->op.blocks, q->op.group, h->chunk + i, true, &v);
        bool zero = blocks_view_is_one_hole(&v, &hole);
        bit_assign(c->deltas.zero, i, zero);
        c->deltas.changed_at[i] = zero ? hole.birth : blocks_view_changed_at(&v);
    }

    blocks_op_free(&q->op);
    c->fn(c);
}

void resyncs_get_deltas(struct blocks *b, struct store_chunks *c)
{
    struct group *g = groups_find(b->groups, c->group);
    memset(&c->deltas, 0, sizeof c->deltas);
    c->err = blocks_refusal_if_incomplete(b, g);
    if (!c->err && c->region >= GROUP_BLOCKS_MAX / REGION_BLOCKS)
        c->err = -EINVAL;
    if (c->err) {
        c->fn(c);
        return;
    }

    struct query *q = blocks_op_new(b, g, sizeof *q);
    q->c = c;
    if (blocks_op_hold(&q->op, (uint64_t)c->region * REGION_CHUNKS, REGION_CHUNKS, HOLD_HEADS_ONLY,
                       on_held))
        on_held(&q->op.hold);
}

/* ---- views ---- */

struct search {
    struct blocks_op op;
    struct store_find_view *q;
    uint64_t view;
};

static bool has_birth_from(const struct chunk_view *v, uint64_t slot)
{
    if (blocks_view_changed_at(v) < slot)
        return false;
    for (unsigned i = 0; i < CHUNK_BLOCKS; i++)
        if (blocks_view_block(v, i).pointer.birth >= slot)
            return true;
    return false;
}

/* Returns true if the search is over, because the chunk has changed in the held view or the group
 * is gone. Otherwise it advances to the next view. */
static bool look_at_view(struct search *s)
{
    struct chunk_view v;
    s->q->err = blocks_refusal_if_incomplete(s->op.blocks, s->op.group);
    if (s->q->err)
        return true;

    const struct views *views = s->op.group->snapshots.views;
    if (views_next(views, s->view) == s->view) { /* It may have been deleted during the wait. */
        blocks_view_at(s->op.blocks, s->op.group, s->q->block / CHUNK_BLOCKS, s->view, false, &v);
        if (has_birth_from(&v, s->q->from))
            return true;
    }

    s->view = views_next(views, s->view + 1);
    return false;
}

static void on_view_held(struct map_hold *h);

static void search(struct search *s, bool found)
{
    struct store_find_view *q = s->q;
    for (; !found && s->view != VIEW_HEAD; found = look_at_view(s))
        if (!blocks_op_hold_view(&s->op, q->block / CHUNK_BLOCKS, 1, s->view, 0, on_view_held))
            return;

    q->view = s->view == VIEW_HEAD ? 0 : s->view;
    blocks_op_free(&s->op);
    q->fn(q);
}

static void on_view_held(struct map_hold *h)
{
    struct search *s = container_of(h, struct search, op.hold);
    search(s, look_at_view(s));
}

void resyncs_find_view(struct blocks *b, struct store_find_view *q)
{
    struct group *g = groups_find(b->groups, q->group);
    q->view = 0;
    q->err = blocks_refusal(b, g);
    if (q->err || q->from == 0) {
        q->fn(q);
        return;
    }

    struct search *s = blocks_op_new(b, g, sizeof *s);
    s->q = q;
    s->view = views_next(g->snapshots.views, q->from);
    search(s, !q->skips);
}
