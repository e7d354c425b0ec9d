/* SPDX-License-Identifier: Apache-2.0 */
/* Counts the data that only one snapshot holds (struct store_snapshot_space). Such a block was born
 * after the previous snapshot, and the next view has another birth. */
#include "replica/store/read/blocks.h"

/* One step looks at about this many versions, so that it does not delay clients. */
#define STEP_VERSIONS 64u
#define STEP_CHUNKS_MAX 32u

struct space_query {
    struct blocks_op op;
    struct store_snapshot_space *q;
    uint64_t chunk; /* The first chunk of the current step. */
    uint32_t n_chunks;
    /* The snapshots at the start, in ascending order. */
    uint32_t n;
    uint64_t slot[SNAPSHOTS_MAX], blocks[SNAPSHOTS_MAX];
};

static void finish(struct space_query *c, int err)
{
    struct store_snapshot_space *q = c->q;
    const struct group_table *t = c->op.group->snapshots.table;
    for (uint32_t i = 0; i < c->n && !err; i++) {
        const struct snapshot_row *row = table_find_slot(t, c->slot[i]);
        if (row && snapshot_has_data(row))
            q->bytes[row - t->row] = c->blocks[i] * BLOCK_SIZE;
    }

    q->err = err;
    blocks_op_free(&c->op);
    q->fn(q);
}

/* Returns the number of the chunk's blocks that only the snapshot at this slot holds. */
static uint32_t count_snapshot(const struct space_query *c, uint64_t chunk, uint64_t slot)
{
    const struct views *views = c->op.group->snapshots.views;
    uint64_t previous = views_before(views, slot);
    struct chunk_view own, next;
    blocks_view_at(c->op.blocks, c->op.group, chunk, slot, false, &own);
    blocks_view_at(c->op.blocks, c->op.group, chunk, views_next(views, slot + 1), false, &next);

    /* There are none if the snapshot was deleted, or shares the whole chunk with a neighbor. */
    if (views_next(views, slot) != slot || blocks_view_changed_at(&own) <= previous ||
        blocks_view_changed_at(&next) <= slot)
        return 0;

    uint32_t n = 0;
    for (unsigned i = 0; i < CHUNK_BLOCKS; i++) {
        struct pointer p = blocks_view_block(&own, i).pointer;
        n += pointer_has_place(&p) && p.birth > previous &&
             blocks_view_block(&next, i).pointer.birth > slot;
    }
    return n;
}

/* Returns false if all views see the same version of the held chunk. */
static bool has_versions(const struct space_query *c, uint64_t chunk)
{
    const struct blocks *b = c->op.blocks;
    const struct region *r = map_find_region(b->map, c->op.group->page, chunk / REGION_CHUNKS);
    struct chunk_view v;
    blocks_view(b, c->op.group, chunk, &v);
    return v.newer || v.older || map_history_pointer(b->map, r, chunk % REGION_CHUNKS).birth > 0;
}

static void step(struct map_hold *h);

static void end_step(struct space_query *c)
{
    c->chunk += c->n_chunks;
    blocks_op_pause(&c->op, step);
}

static void on_leaves(struct map_hold *h)
{
    struct space_query *c = container_of(h, struct space_query, op.hold);
    for (uint64_t chunk = c->chunk; chunk < c->chunk + c->n_chunks; chunk++)
        for (uint32_t i = 0, n = has_versions(c, chunk) ? c->n : 0; i < n; i++)
            c->blocks[i] += count_snapshot(c, chunk, c->slot[i]);
    end_step(c);
}

/* Skips the chunks at the start of the range that need no leaves. */
static void on_histories(struct map_hold *h)
{
    struct space_query *c = container_of(h, struct space_query, op.hold);
    uint64_t end = c->chunk + c->n_chunks;
    while (c->chunk < end && !has_versions(c, c->chunk))
        c->chunk++;

    /* The step covers the following chunks with versions. With many snapshots, it takes fewer of
     * them. */
    uint32_t most = (uint32_t)max_u64(STEP_VERSIONS / c->n, 1);
    for (c->n_chunks = 0; c->chunk + c->n_chunks < end && c->n_chunks < most &&
                          has_versions(c, c->chunk + c->n_chunks);)
        c->n_chunks++;

    if (c->n_chunks == 0)
        end_step(c);
    else if (blocks_op_hold(&c->op, c->chunk, c->n_chunks, HOLD_ALL_VERSIONS | HOLD_ONCE,
                            on_leaves))
        on_leaves(h);
}

/* Advances c->chunk into a region that has changed after the oldest snapshot. Returns false if
 * there is none. */
static bool find_region(struct space_query *c)
{
    const struct map_group *regions = &c->op.blocks->map->group[c->op.group->page];
    for (uint32_t i = map_lower_bound(regions, c->chunk / REGION_CHUNKS); i < regions->n; i++) {
        if (regions->ref[i].region->changed_at > c->slot[0] &&
            !group_is_temporary(c->op.group, regions->ref[i].number)) {
            c->chunk = max_u64(c->chunk, (uint64_t)regions->ref[i].number * REGION_CHUNKS);
            return true;
        }
    }
    return false;
}

/* Loads the histories of the next few chunks, or ends the query. */
static void step(struct map_hold *h)
{
    struct space_query *c = container_of(h, struct space_query, op.hold);
    int err = blocks_refusal_if_incomplete(c->op.blocks, c->op.group);
    if (!err && c->op.blocks->env->closing)
        err = -ECANCELED;
    if (err || c->n == 0 || !find_region(c)) {
        finish(c, err);
        return;
    }

    c->n_chunks = (uint32_t)min_u64(STEP_CHUNKS_MAX, REGION_CHUNKS - c->chunk % REGION_CHUNKS);
    if (blocks_op_hold(&c->op, c->chunk, c->n_chunks, HOLD_ALL_VERSIONS | HOLD_HEADS_ONLY,
                       on_histories))
        on_histories(h);
}

void blocks_snapshot_space(struct blocks *b, struct store_snapshot_space *q)
{
    struct group *g = groups_find(b->groups, q->group);
    memset(q->bytes, 0, sizeof q->bytes);
    q->err = blocks_refusal(b, g);
    if (q->err) {
        q->fn(q);
        return;
    }

    struct space_query *c = blocks_op_new(b, g, sizeof *c);
    *c = (struct space_query){.op = c->op, .q = q, .n = views_count(g->snapshots.views)};
    for (uint32_t i = 0; i < c->n; i++)
        c->slot[i] = g->snapshots.views->slot[i];
    step(&c->op.hold);
}
