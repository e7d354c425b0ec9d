/* SPDX-License-Identifier: Apache-2.0 */
/* The data that replicas compare in a scrub (docs/internals/resync.md#comparison-with-peers). Chunk
 * digests and block checksums are taken at one instant, without reading data.
 *
 * Invariants:
 *  - Equal contents give equal digests, however they are stored. A hole and a page of zeroes both
 *    count as a block of zeroes.
 *  - A chunk had the same content at every slot from changed_at to the applied slot.
 *  - A chunk with a bad, lost, stale or divergent block is not comparable. Neither is any chunk of
 *    a group that needs a resync. */
#include "base/util/crc32c.h"
#include "replica/store/repair/scrub.h"

/* Each step is a bijection in h for a given crc, and in crc for a given h. Two chunks that differ
 * in one block's checksum therefore always have different digests. */
static uint64_t digest_of(const uint32_t crc[CHUNK_BLOCKS])
{
    uint64_t h = CHUNK_BLOCKS;
    for (uint32_t i = 0; i < CHUNK_BLOCKS; i++) {
        h = (h ^ crc[i]) * UINT64_C(0x9e3779b97f4a7c15);
        h ^= h >> 29;
    }
    return h;
}

/* Returns false if the held chunk is not comparable. */
static bool chunk_crcs(const struct blocks_op *op, uint64_t chunk, uint32_t crc[CHUNK_BLOCKS],
                       uint64_t *ret_changed_at)
{
    struct chunk_view v;
    blocks_view_at(op->blocks, op->group, chunk, op->hold.view, false, &v);
    *ret_changed_at = blocks_view_changed_at(&v);
    for (unsigned i = 0; i < CHUNK_BLOCKS; i++) {
        struct block_state s = blocks_view_block(&v, i);
        if (s.condition != BLOCK_GOOD)
            return false;
        crc[i] = pointer_reads_zero(&s.pointer) ? CRC32C_ZERO_BLOCK : s.pointer.crc;
    }

    return *ret_changed_at <= op->group->applied;
}

struct query {
    struct blocks_op op;
    void *request;
};

/* Returns why the view cannot be compared, or 0. A witness lacks most blocks, so it never can. */
static int refusal(const struct blocks *b, const struct group *g, uint64_t view)
{
    int err = g && group_is_witness(g) ? -EAGAIN : blocks_refusal_if_incomplete(b, g);
    return err ? err : blocks_refusal_of_view(b, g, view);
}

/* Holds the chunks and then calls fn. Returns an error instead if the query cannot begin. */
static int begin(struct blocks *b, uint64_t group, uint64_t view, uint64_t chunk, uint32_t n_chunks,
                 void *request, void (*fn)(struct map_hold *h))
{
    struct group *g = groups_find(b->groups, group);
    view = view ? view : VIEW_HEAD;
    int err = refusal(b, g, view);
    if (err || chunk >= GROUP_BLOCKS_MAX / CHUNK_BLOCKS)
        return err ? err : -EINVAL;

    struct query *q = blocks_op_new(b, g, sizeof *q);
    q->request = request;
    if (blocks_op_hold_view(&q->op, chunk, n_chunks, view, HOLD_ONCE, fn))
        fn(&q->op.hold);
    return 0;
}

/* Most chunks of a thin volume are holes, and they need no look at each block. */
static bool is_intact_hole(const struct blocks_op *op, uint64_t chunk, uint64_t *ret_changed_at)
{
    struct chunk_view v;
    struct pointer hole;
    blocks_view_at(op->blocks, op->group, chunk, op->hold.view, false, &v);
    *ret_changed_at = blocks_view_changed_at(&v);
    return blocks_view_is_one_hole(&v, &hole) && *ret_changed_at <= op->group->applied;
}

/* Computes the digest of each comparable chunk of the region, all at the same instant. */
static void on_region_held(struct map_hold *h)
{
    struct query *q = container_of(h, struct query, op.hold);
    struct store_digest *d = q->request;
    uint32_t crc[CHUNK_BLOCKS];
    d->err = refusal(q->op.blocks, q->op.group, h->view);
    d->applied = q->op.group->applied;
    d->next = scrub_next_region(q->op.blocks, q->op.group, d->region + UINT64_C(1));

    /* All holes have the same digest, so it is computed once. */
    for (unsigned i = 0; i < CHUNK_BLOCKS; i++)
        crc[i] = CRC32C_ZERO_BLOCK;
    uint64_t of_hole = digest_of(crc);

    for (unsigned i = 0; i < REGION_CHUNKS && !d->err; i++) {
        uint64_t changed_at;
        bool hole = is_intact_hole(&q->op, h->chunk + i, &changed_at);
        if (!hole && !chunk_crcs(&q->op, h->chunk + i, crc, &changed_at))
            continue;
        bit_set(d->comparable, i);
        d->chunk[i] = (struct chunk_digest){.changed_at = changed_at,
                                            .digest = hole ? of_hole : digest_of(crc)};
    }

    blocks_op_free(&q->op);
    d->fn(d);
}

void scrub_digest(struct blocks *b, struct store_digest *d)
{
    d->applied = 0;
    d->next = UINT32_MAX;
    memset(d->comparable, 0, sizeof d->comparable);
    memset(d->chunk, 0, sizeof d->chunk);
    int err = begin(b, d->group, d->view, (uint64_t)d->region * REGION_CHUNKS, REGION_CHUNKS, d,
                    on_region_held);
    if (err) {
        d->err = err;
        d->fn(d);
    }
}

static void on_chunk_held(struct map_hold *h)
{
    struct query *q = container_of(h, struct query, op.hold);
    struct store_crcs *c = q->request;
    c->err = refusal(q->op.blocks, q->op.group, h->view);
    c->applied = q->op.group->applied;
    if (!c->err && !chunk_crcs(&q->op, h->chunk, c->crc, &c->changed_at))
        c->err = -EBADMSG;
    blocks_op_free(&q->op);
    c->fn(c);
}

void scrub_crcs(struct blocks *b, struct store_crcs *c)
{
    int err = begin(b, c->group, c->view, c->block / CHUNK_BLOCKS, 1, c, on_chunk_held);
    if (err) {
        c->err = err;
        c->fn(c);
    }
}

uint64_t scrub_next_view(const struct blocks *b, const struct group *g, uint32_t region,
                         uint64_t after)
{
    const struct region *r = map_find_region(b->map, g->page, region);
    uint64_t view = views_next(g->snapshots.views, after + 1);
    return r && view < r->changed_at ? view : 0;
}
