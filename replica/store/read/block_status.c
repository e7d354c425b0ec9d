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
    struct store_block_status *x;
    uint64_t view, at, end;
    uint32_t ahead, work;
    bool full; /* The next block needs a new extent, and the array is full. */
};

static bool is_finished(const struct listing *k)
{
    return k->at == k->end || k->full || k->work >= WORK_MAX;
}

static void add_extent(struct listing *k, uint64_t nblocks, uint32_t flags)
{
    struct store_block_status *x = k->x;
    struct status_extent *last = x->n > 0 ? &x->extent[x->n - 1] : NULL;
    nblocks = min_u64(nblocks, k->end - k->at);
    if (last && last->flags == flags) {
        last->nblocks += (uint32_t)nblocks;
    } else if (x->n == x->most) {
        k->full = true;
        return;
    } else {
        x->extent[x->n++] = (struct status_extent){.nblocks = (uint32_t)nblocks, .flags = flags};
    }
    k->at += nblocks;
}

/* The birth of a block that is not good is an upper bound, or is out of date. */
static uint32_t flags_of_change(const struct listing *k, const struct block_state *s)
{
    uint64_t birth = s->pointer.birth;
    bool changed =
        birth > k->x->born_after && (birth <= k->x->born_through || s->condition != BLOCK_GOOD);
    return changed || s->condition == BLOCK_STALE ? STATUS_EXTENT_CHANGED : 0;
}

static uint32_t flags_of(const struct listing *k, const struct block_state *s)
{
    const struct group *g = k->op.group;
    const struct pointer *p = &s->pointer;
    bool good = s->condition == BLOCK_GOOD;
    if (k->x->born_through > 0)
        return flags_of_change(k, s);
    if (good && p->state == POINTER_NEVER && group_is_clone(g))
        return FLAGS_OF_HOLE | STATUS_EXTENT_NEVER;
    if (good && !pointer_has_place(p))
        return FLAGS_OF_HOLE;
    bool shared =
        k->view == VIEW_HEAD && views_see(g->snapshots.views, good ? p->birth : 0, VIEW_HEAD);
    return (good && p->state == POINTER_ZERO ? STATUS_EXTENT_ZERO : 0) |
           (shared ? STATUS_EXTENT_SHARED : 0);
}

/* A flatten copies only the blocks that are reported as NEVER, so "data" is no safe answer here. */
static bool may_belong_to_base(const struct listing *k, const struct block_state *s)
{
    return s->pointer.state == POINTER_UNKNOWN && k->view == VIEW_HEAD && k->x->born_through == 0 &&
           group_is_clone(k->op.group);
}

/* The hold has not loaded the versions of a chunk that is older than the requested changes. */
static bool is_old_in_map(const struct listing *k, struct chunk_view *ret)
{
    if (k->op.born_after == 0)
        return false;
    blocks_view_map(k->op.blocks, k->op.group, k->at / CHUNK_BLOCKS, true, ret);
    if (ret->head.birth > k->op.born_after)
        return false;
    ret->slot = k->view;
    ret->head = (struct pointer){0};
    return true;
}

static void list_chunk(struct listing *k)
{
    struct chunk_view v;
    struct pointer hole;
    if (!is_old_in_map(k, &v))
        blocks_view_at(k->op.blocks, k->op.group, k->at / CHUNK_BLOCKS, k->view, false, &v);
    if (blocks_view_is_one_hole(&v, &hole)) {
        add_extent(k, CHUNK_BLOCKS - k->at % CHUNK_BLOCKS,
                   flags_of(k, &(struct block_state){.pointer = hole}));
        k->work++;
        return;
    }
    for (unsigned i = k->at % CHUNK_BLOCKS; i < CHUNK_BLOCKS && k->at < k->end && !k->full; i++) {
        struct block_state s = blocks_view_block(&v, i);
        if (may_belong_to_base(k, &s))
            k->end = k->at;
        else
            add_extent(k, 1, flags_of(k, &s));
    }
    k->work += WORK_OF_WRITTEN_CHUNK;
}

static void list_held_chunks(struct listing *k)
{
    for (uint32_t i = 0; i < k->op.hold.n_chunks && !is_finished(k); i++)
        list_chunk(k);
}

/* Skips to the next region that exists, or skips a region without requested changes. Returns false
 * if the current region must be looked at. */
static bool skip_regions(struct listing *k)
{
    const struct map_group *group = &k->op.blocks->map->group[k->op.group->page];
    uint32_t next = map_lower_bound(group, k->at / REGION_BLOCKS);
    uint64_t start = next < group->n ? (uint64_t)group->ref[next].number * REGION_BLOCKS : k->end;
    if (start > k->at) {
        add_extent(k, start - k->at, flags_of(k, &(struct block_state){0}));
        return true;
    }
    const struct region *r = group->ref[next].region;
    if (k->x->born_through == 0 || r->changed_at > k->x->born_after)
        return false;
    add_extent(k, start + REGION_BLOCKS - k->at, 0);
    return true;
}

static void on_held(struct map_hold *h);

static void advance(struct listing *k)
{
    struct store_block_status *x = k->x;
    while (!is_finished(k)) {
        if (skip_regions(k))
            continue;
        uint64_t chunk = k->at / CHUNK_BLOCKS, left = (k->end - 1) / CHUNK_BLOCKS - chunk + 1;
        uint32_t n = (uint32_t)min_u64(k->ahead, left);
        k->ahead = (uint32_t)min_u64(2 * k->ahead, AHEAD_CHUNKS_MAX);
        if (!blocks_op_hold_view(&k->op, chunk, n, k->view, HOLD_ONCE, on_held)) {
            MARK("block status: wait for a leaf");
            return;
        }
        list_held_chunks(k);
    }
    MARK_IF(k->at < k->end && !k->full, "block status: enough for one answer");
    x->err = blocks_refusal_of_view(k->op.blocks, k->op.group, k->view);
    MARK_IF(x->n == 0, "block status: a clone's block is unknown");
    if (!x->err && x->n == 0)
        x->err = -EBADMSG;
    blocks_op_free(&k->op);
    x->fn(x);
}

static void on_held(struct map_hold *h)
{
    struct listing *k = container_of(h, struct listing, op.hold);
    list_held_chunks(k);
    advance(k);
}

void blocks_status(struct blocks *b, struct store_block_status *x)
{
    struct group *g = groups_find(b->groups, x->group);
    uint64_t view = x->view ? x->view : VIEW_HEAD;
    x->n = 0;
    x->err = blocks_refusal_of_view(b, g, view);
    if (!x->err && (x->nblocks == 0 || x->most == 0 || x->block > GROUP_BLOCKS_MAX - x->nblocks))
        x->err = -EINVAL;
    if (x->err) {
        x->fn(x);
        return;
    }
    struct listing *k = blocks_op_new(b, g, sizeof *k);
    *k = (struct listing){.op = k->op,
                          .x = x,
                          .view = view,
                          .at = x->block,
                          .end = x->block + x->nblocks,
                          .ahead = 1};
    k->op.born_after = x->born_through > 0 ? x->born_after : 0;
    x->applied = g->applied;
    advance(k);
}
