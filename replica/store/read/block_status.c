/* SPDX-License-Identifier: Apache-2.0 */
/* Block status: which blocks occupy space and which read as zeroes (struct store_block_status).
 *
 * Invariants:
 *  - A block that is reported as zero reads as zeroes at that moment. All other blocks are reported
 *    as data, including damaged and stale blocks.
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
    uint64_t at, end;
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

static uint32_t flags_of(const struct block_state *s)
{
    if (s->condition != BLOCK_GOOD || !pointer_reads_zero(&s->pointer))
        return 0;
    return s->pointer.state == POINTER_ZERO ? STATUS_EXTENT_ZERO : FLAGS_OF_HOLE;
}

static void list_chunk(struct listing *k)
{
    struct chunk_view v;
    struct pointer hole;
    blocks_view_map(k->op.blocks, k->op.group, k->at / CHUNK_BLOCKS, false, &v);
    if (view_is_one_hole(&v, &hole)) {
        add_extent(k, CHUNK_BLOCKS - k->at % CHUNK_BLOCKS, FLAGS_OF_HOLE);
        k->work++;
        return;
    }
    for (unsigned i = k->at % CHUNK_BLOCKS; i < CHUNK_BLOCKS && k->at < k->end && !k->full; i++) {
        struct block_state s = view_block(&v, i);
        add_extent(k, 1, flags_of(&s));
    }
    k->work += WORK_OF_WRITTEN_CHUNK;
}

static void list_held_chunks(struct listing *k)
{
    for (uint32_t i = 0; i < k->op.hold.n_chunks && !is_finished(k); i++)
        list_chunk(k);
}

/* Skips to the next region that exists. Returns false if the current region exists. */
static bool skip_absent_regions(struct listing *k)
{
    const struct map_group *group = &k->op.blocks->map->group[k->op.group->page];
    uint32_t next = map_lower_bound(group, k->at / REGION_BLOCKS);
    uint64_t start = next < group->n ? (uint64_t)group->ref[next].number * REGION_BLOCKS : k->end;
    if (start <= k->at)
        return false;
    add_extent(k, start - k->at, FLAGS_OF_HOLE);
    return true;
}

static void on_held(struct map_hold *h);

static void advance(struct listing *k)
{
    struct store_block_status *x = k->x;
    while (!is_finished(k)) {
        if (skip_absent_regions(k))
            continue;
        uint64_t chunk = k->at / CHUNK_BLOCKS, left = (k->end - 1) / CHUNK_BLOCKS - chunk + 1;
        uint32_t n = (uint32_t)min_u64(k->ahead, left);
        k->ahead = (uint32_t)min_u64(2 * k->ahead, AHEAD_CHUNKS_MAX);
        if (!blocks_op_hold(&k->op, chunk, n, HOLD_ONCE, on_held)) {
            MARK("block status: wait for a leaf");
            return;
        }
        list_held_chunks(k);
    }
    MARK_IF(k->at < k->end && !k->full, "block status: enough for one answer");
    x->err = blocks_refusal(k->op.blocks, k->op.group);
    assert(x->n > 0);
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
    x->n = 0;
    x->err = blocks_refusal(b, g);
    if (!x->err && (x->nblocks == 0 || x->most == 0 || x->block > GROUP_BLOCKS_MAX - x->nblocks))
        x->err = -EINVAL;
    if (x->err) {
        x->fn(x);
        return;
    }
    struct listing *k = blocks_op_new(b, g, sizeof *k);
    *k = (struct listing){
        .op = k->op, .x = x, .at = x->block, .end = x->block + x->nblocks, .ahead = 1};
    x->applied = g->applied;
    advance(k);
}
