/* SPDX-License-Identifier: Apache-2.0 */
/* Block status: which blocks occupy space and which read as zeroes (struct store_block_status).
 *
 * Invariants:
 *  - A block that is reported as zero reads as zeroes at that moment. All other blocks are reported
 *    as data, including damaged and stale blocks. In a clone, the answer ends before a block
 *    whose pointer is unknown.
 *  - One call does a bounded amount of work. It waits for the first leaf alone, and then for twice
 *    as many leaves each time. A query for one extent thus waits for few leaves, and a query for
 *    all extents does not wait for each leaf separately. */
#include "base/util/mark.h"
#include "replica/store/read/blocks.h"

#define AHEAD_CHUNKS_MAX 32u
/* One call looks at 256 chunks that were written, or at 16 times as many that were not. */
#define WORK_MAX 4096u
#define WORK_OF_WRITTEN_CHUNK 16u
#define FLAGS_OF_HOLE (STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO)

struct listing {
    struct blocks_op op;
    struct store_block_status *query;
    uint64_t view, at, end;
    uint32_t ahead, work;
    bool full; /* The next block needs a new extent, and the array is full. */
};

static bool is_finished(const struct listing *listing)
{
    return listing->at == listing->end || listing->full || listing->work >= WORK_MAX;
}

/* Adds the next blocks to the answer. They extend the last extent if they have its flags. */
static void add_extent(struct listing *listing, uint64_t nblocks, uint32_t flags)
{
    struct store_block_status *query = listing->query;
    struct status_extent *last = query->n > 0 ? &query->extent[query->n - 1] : NULL;
    nblocks = min_u64(nblocks, listing->end - listing->at);
    if (last && last->flags == flags) {
        last->nblocks += (uint32_t)nblocks;
    } else if (query->n == query->most) {
        listing->full = true;
        return;
    } else {
        query->extent[query->n++] =
            (struct status_extent){.nblocks = (uint32_t)nblocks, .flags = flags};
    }

    listing->at += nblocks;
}

/* The birth of a block that is not good is an upper bound, or is out of date. */
static uint32_t flags_of_change(const struct listing *listing, const struct block_state *s)
{
    uint64_t birth = s->pointer.birth;
    bool changed = birth > listing->query->born_after &&
                   (birth <= listing->query->born_through || s->condition != BLOCK_GOOD);
    return changed || s->condition == BLOCK_STALE ? STATUS_EXTENT_CHANGED : 0;
}

static uint32_t flags_of(const struct listing *listing, const struct block_state *s)
{
    const struct group *g = listing->op.group;
    const struct pointer *p = &s->pointer;
    bool good = s->condition == BLOCK_GOOD;
    if (listing->query->born_through > 0)
        return flags_of_change(listing, s);

    if (good && p->state == POINTER_NEVER && group_is_clone(g))
        return FLAGS_OF_HOLE | STATUS_EXTENT_NEVER;
    if (good && !pointer_has_place(p))
        return FLAGS_OF_HOLE;

    /* An overwrite of a shared block needs a new place. A block whose birth is uncertain counts as
     * shared with any snapshot. */
    bool shared =
        listing->view == VIEW_HEAD && views_see(g->snapshots.views, good ? p->birth : 0, VIEW_HEAD);
    bool is_zero = good && p->state == POINTER_ZERO;
    return (is_zero ? STATUS_EXTENT_ZERO : 0) | (shared ? STATUS_EXTENT_SHARED : 0);
}

/* Returns true if damage hides whether a clone has written the block. A flatten copies only the
 * blocks that are reported as NEVER, so "data" is no safe answer here. */
static bool may_belong_to_base(const struct listing *listing, const struct block_state *s)
{
    bool is_query_of_volume = listing->view == VIEW_HEAD && listing->query->born_through == 0;
    return s->pointer.state == POINTER_UNKNOWN && is_query_of_volume &&
           group_is_clone(listing->op.group);
}

/* Returns true if the map's chunk is older than the requested changes. The hold has not loaded its
 * versions then, so *ret gets a view in which only the overlay has changes. */
static bool is_old_in_map(const struct listing *listing, struct chunk_view *ret)
{
    if (listing->op.born_after == 0)
        return false;
    blocks_view_map(listing->op.blocks, listing->op.group, listing->at / CHUNK_BLOCKS, true, ret);
    if (ret->head.birth > listing->op.born_after)
        return false;
    ret->slot = listing->view;
    ret->head = (struct pointer){0};
    return true;
}

/* Adds the rest of the current chunk to the answer. */
static void list_chunk(struct listing *listing)
{
    struct chunk_view v;
    struct pointer hole;
    if (!is_old_in_map(listing, &v))
        blocks_view_at(listing->op.blocks, listing->op.group, listing->at / CHUNK_BLOCKS,
                       listing->view, false, &v);

    if (blocks_view_is_one_hole(&v, &hole)) {
        add_extent(listing, CHUNK_BLOCKS - listing->at % CHUNK_BLOCKS,
                   flags_of(listing, &(struct block_state){.pointer = hole}));
        listing->work++;
        return;
    }

    for (unsigned i = listing->at % CHUNK_BLOCKS;
         i < CHUNK_BLOCKS && listing->at < listing->end && !listing->full; i++) {
        struct block_state s = blocks_view_block(&v, i);
        if (may_belong_to_base(listing, &s))
            listing->end = listing->at;
        else
            add_extent(listing, 1, flags_of(listing, &s));
    }
    listing->work += WORK_OF_WRITTEN_CHUNK;
}

static void list_held_chunks(struct listing *listing)
{
    for (uint32_t i = 0; i < listing->op.hold.n_chunks && !is_finished(listing); i++)
        list_chunk(listing);
}

/* Skips to the next region that exists, or skips a region without requested changes. Returns false
 * if the current region must be looked at. */
static bool skip_regions(struct listing *listing)
{
    const struct map_group *group = &listing->op.blocks->map->group[listing->op.group->page];
    uint32_t next = map_lower_bound(group, listing->at / REGION_BLOCKS);
    uint64_t start =
        next < group->n ? (uint64_t)group->ref[next].number * REGION_BLOCKS : listing->end;
    if (start > listing->at) {
        add_extent(listing, start - listing->at, flags_of(listing, &(struct block_state){0}));
        return true;
    }

    const struct region *r = group->ref[next].region;
    if (listing->query->born_through == 0 || r->changed_at > listing->query->born_after)
        return false;
    add_extent(listing, start + REGION_BLOCKS - listing->at, 0);
    return true;
}

static void on_held(struct map_hold *h);

/* Lists chunks until it must wait for the map, or until the answer is finished. */
static void advance(struct listing *listing)
{
    struct store_block_status *query = listing->query;
    while (!is_finished(listing)) {
        if (skip_regions(listing))
            continue;

        uint64_t chunk = listing->at / CHUNK_BLOCKS,
                 left = (listing->end - 1) / CHUNK_BLOCKS - chunk + 1;
        uint32_t n = (uint32_t)min_u64(listing->ahead, left);
        listing->ahead = (uint32_t)min_u64(2 * listing->ahead, AHEAD_CHUNKS_MAX);
        if (!blocks_op_hold_view(&listing->op, chunk, n, listing->view, HOLD_ONCE, on_held)) {
            MARK("block status: wait for a leaf");
            return;
        }
        list_held_chunks(listing);
    }

    MARK_IF(listing->at < listing->end && !listing->full, "block status: enough for one answer");
    query->err = blocks_refusal_of_view(listing->op.blocks, listing->op.group, listing->view);
    MARK_IF(query->n == 0, "block status: a clone's block is unknown");
    if (!query->err && query->n == 0)
        query->err = -EBADMSG;

    blocks_op_free(&listing->op);
    query->fn(query);
}

static void on_held(struct map_hold *h)
{
    struct listing *listing = container_of(h, struct listing, op.hold);
    list_held_chunks(listing);
    advance(listing);
}

void blocks_status(struct blocks *b, struct store_block_status *query)
{
    struct group *g = groups_find(b->groups, query->group);
    uint64_t view = query->view ? query->view : VIEW_HEAD;
    query->n = 0;
    query->err = blocks_refusal_of_view(b, g, view);
    if (!query->err && (query->nblocks == 0 || query->most == 0 ||
                        query->block > GROUP_BLOCKS_MAX - query->nblocks))
        query->err = -EINVAL;

    if (query->err) {
        query->fn(query);
        return;
    }

    struct listing *listing = blocks_op_new(b, g, sizeof *listing);
    *listing = (struct listing){.op = listing->op,
                                .query = query,
                                .view = view,
                                .at = query->block,
                                .end = query->block + query->nblocks,
                                .ahead = 1};
    listing->op.born_after = query->born_through > 0 ? query->born_after : 0;
    query->applied = g->applied;
    advance(listing);
}
