/* SPDX-License-Identifier: Apache-2.0 */
/* The store's part of the scrub (docs/internals/resync.md#9-scrub). It reads leaves, data, meta
 * pages and superblock copies, one at a time, and reports the damage. It rewrites damaged pages
 * that are still in memory. The digests for the comparison with peers are in digest.c.
 *
 * Invariants:
 *  - Each step makes one disk read. The caller sets the pace.
 *  - A place is not written while it is being read. Leaves and meta pages are read in an epoch,
 *    which the next checkpoint waits for (replica/store/read.c). Superblock requests run one after
 *    the other (replica/store/disk/superblock_writer.c).
 *  - A leaf is judged by the page that was current when the read began, and only if that page is
 *    still current when the read ends and is not about to be written.
 *  - Meta pages and the root are judged only between checkpoints.
 *  - Damaged data goes to bad_found(), like all other damage. This file changes no content. */
#include "replica/store/store_internal.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/mark.h"

#define PIECE_SLABS 2u /* 128 KiB */
/* store_next_region() looks up this many numbers before it scans all regions. */
#define NEAR_REGIONS 64u
static_assert(PIECE_SLABS * SLAB_BLOCKS <= ENTRY_MAX_BLOCKS, "a piece is one read");

static void step_over(struct store_scrub *c, int err)
{
    c->err = err;
    c->fn(c);
}

/* ---- progress ---- */

uint64_t store_mapped_bytes(const struct store *s, uint64_t group)
{
    uint64_t slabs = 0;
    for (uint64_t i = 0; i < s->region_hash_size; i++)
        for (const struct region *r = s->region_hash[i]; r; r = r->hash_next)
            for (unsigned k = 0; r->entry->group == group && k < sizeof r->entry->mapped; k++)
                slabs += (unsigned)__builtin_popcount(r->entry->mapped[k]);
    return slabs * SLAB_BYTES;
}

uint32_t store_next_region(const struct store *s, uint64_t group, uint32_t from)
{
    uint32_t next = UINT32_MAX;
    const struct group *g = store_group(s, group);
    /* The cast is safe, because region_find() changes only its cache of the last result. */
    for (uint32_t r = from; g && r < from + NEAR_REGIONS && r >= from; r++)
        if (region_find((struct store *)(uintptr_t)s, g, r))
            return r;
    for (uint64_t i = 0; i < s->region_hash_size; i++)
        for (const struct region *r = s->region_hash[i]; r; r = r->hash_next)
            if (r->entry->group == group && r->entry->region >= from && r->entry->region < next)
                next = r->entry->region;
    return next;
}

void store_scrub_place(const struct store *s, uint64_t group, struct store_scrub_place *ret)
{
    const struct group *g = store_group(s, group);
    *ret = g ? g->scrub : (struct store_scrub_place){0};
}

void store_scrub_set_place(struct store *s, uint64_t group, const struct store_scrub_place *place,
                           bool soon)
{
    struct group *g = store_group(s, group);
    if (!g || s->dead)
        return;
    g->scrub = *place;
    if (soon)
        store_touch(s);
}

/* ---- leaves ---- */

struct leaf_check {
    struct io_op op;
    struct iovec iov;
    struct store *store;
    struct store_scrub *c;
    struct region *region;
    struct leaf_wait wait;
    struct buf *buf;
    unsigned leaf;
    uint64_t epoch;
    uint32_t crc;
    bool place, again;
};

/* Collects the leaf's blocks that are marked bad, divergent or lost, unless the overlay has newer
 * contents for them. */
static void collect(struct store *s, struct store_scrub *c, struct region *r, unsigned l,
                    const struct leaf *p)
{
    bool any = false;
    for (unsigned i = 0; i < LEAF_BLOCKS; i++) {
        const struct opage *page;
        enum overlay_state st = overlay_find(s, r, c->leaf_block + i, &page);
        bool lost = st == OVERLAY_LOST || (st == OVERLAY_NONE && bit_get(p->lost, i));
        if (!lost && (st != OVERLAY_NONE || !(bit_get(p->bad, i) || block_divergent(r, l, i))))
            continue;
        bit_set(c->found, i);
        any = true;
        if (lost)
            bit_set(c->lost, i);
    }
    memcpy(c->seen, c->found, sizeof c->seen);
    /* This includes lost blocks, because a replica that has come back may have them. */
    if (any)
        bad_found(s, r, l, c->found);
}

static void leaf_over(struct leaf_check *k)
{
    struct store_scrub *c = k->c;
    struct cached_leaf *leaf = k->wait.leaf;
    c->leaf_rotten = leaf->rotten;
    MARK_IF(leaf->rotten, "scrub: rotten leaf");
    collect(k->store, c, k->region, k->leaf, leaf->page);
    leaf_unpin(k->store, leaf);
    free(k);
    c->under_way = NULL;
    step_over(c, 0);
}

static void on_leaf_cached(struct leaf_wait *w)
{
    leaf_over(container_of(w, struct leaf_check, wait));
}

static void get_leaf(struct leaf_check *k)
{
    k->wait.fn = on_leaf_cached;
    if (leaf_get(k->store, k->region, k->leaf, &k->wait))
        leaf_over(k);
}

static bool is_being_written(const struct region *r, unsigned l)
{
    return r->cached[l] && !r->cached[l]->loading && r->cached[l]->pins > 0;
}

static bool is_in_force(const struct leaf_check *k)
{
    const struct region_entry *e = k->region->entry;
    return !is_being_written(k->region, k->leaf) && k->place == (e->place >> k->leaf & 1) &&
           k->crc == e->leaf_crc[k->leaf];
}

static void read_leaf(struct leaf_check *k)
{
    uint64_t off;
    struct dev *d = leaf_place(k->store, k->region, k->leaf, k->place, &off);
    k->iov = (struct iovec){k->buf->data, BLOCK_SIZE};
    dev_read(d, &k->iov, 1, off, &k->op);
}

static void on_leaf_read(struct io_op *op)
{
    struct leaf_check *k = container_of(op, struct leaf_check, op);
    struct store *s = k->store;
    const struct meta_header *h = (const void *)k->buf->data;
    uint64_t newest = s->root->checkpoint + (s->checkpoint.state != CHECKPOINT_IDLE);
    bool ok =
        op->result >= 0 && h->crc == k->crc &&
        page_ok(h, META_LEAF, k->region->entry->group, leaf_number(k->region, k->leaf), newest);
    if (!ok && !k->again && is_in_force(k)) {
        k->again = true; /* Retry once, because a transient error is not damage. */
        read_leaf(k);
        return;
    }
    reads_over(s, k->epoch);
    buf_unref(k->buf);
    const struct cached_leaf *have = k->region->cached[k->leaf];
    if (!ok && is_in_force(k) && have && !have->loading && !have->rotten) {
        MARK("scrub: leaf written anew from memory");
        k->c->leaf_rewritten = true;
        overlay_touch(s, k->region, k->leaf, 0, 0);
        store_touch(s);
    }
    get_leaf(k);
}

static void check_leaf(struct store *s, struct store_scrub *c, struct region *r, unsigned l)
{
    struct leaf_check *k = store_calloc(1, sizeof *k);
    *k = (struct leaf_check){.store = s, .c = c, .region = r, .leaf = l, .op.fn = on_leaf_read};
    c->under_way = k;
    c->leaf_block = leaf_number(r, l) * LEAF_BLOCKS;
    c->leaf_seen = true;
    c->was_cached = r->cached[l] != NULL;
    memset(c->seen, 0, sizeof c->seen);
    k->place = r->entry->place >> l & 1;
    k->crc = r->entry->leaf_crc[l];
    if (is_being_written(r, l)) {
        get_leaf(k);
        return;
    }
    c->read_bytes = BLOCK_SIZE;
    k->buf = buf_alloc_must(s->reactor->arena, BLOCK_SIZE);
    k->epoch = reads_begin(s);
    read_leaf(k);
}

/* ---- data ---- */

static void on_data(struct store_read *rd)
{
    struct store_scrub *c = container_of(rd, struct store_scrub, read);
    for (uint32_t i = 0; i < rd->nblocks && rd->buf; i++) {
        unsigned b = (unsigned)((rd->block + i) % LEAF_BLOCKS);
        bool lost = bit_get(rd->lost, i), bad = bit_get(rd->bad, i);
        c->verified_blocks += !lost && !bad && !bit_get(rd->zero, i);
        if ((!lost && !bad) || bit_get(c->seen, b))
            continue;
        bit_set(c->found, b);
        bit_set(c->seen, b);
        if (lost)
            bit_set(c->lost, b);
        MARK_IF(bad, "scrub: rotten block");
    }
    int err = rd->buf ? 0 : rd->err;
    buf_unref(rd->buf);
    /* If memory is short, the piece is left for the next pass. */
    step_over(c, err == -ENOMEM ? 0 : err);
}

/* Reads adjacent mapped slabs, from slab i of the leaf on. */
static void read_piece(struct store *s, struct store_scrub *c, const struct region *r, unsigned l,
                       unsigned i)
{
    unsigned n = 1;
    while (n < PIECE_SLABS && i + n < LEAF_SLABS &&
           bit_get(r->entry->mapped, l * LEAF_SLABS + i + n))
        n++;
    c->slab = i + n;
    c->read =
        (struct store_read){.group = c->group,
                            .block = leaf_number(r, l) * LEAF_BLOCKS + (uint64_t)i * SLAB_BLOCKS,
                            .nblocks = n * SLAB_BLOCKS,
                            .fn = on_data};
    c->read_bytes = c->read.nblocks * BLOCK_SIZE;
    store_read(s, &c->read);
}

void store_scrub_next(struct store *s, struct store_scrub *c)
{
    struct group *g = store_group(s, c->group);
    c->read_bytes = c->verified_blocks = 0;
    c->leaf_rewritten = c->leaf_rotten = false;
    memset(c->found, 0, sizeof c->found);
    memset(c->lost, 0, sizeof c->lost);
    struct region *r = g ? region_find(s, g, c->block / REGION_BLOCKS) : NULL;
    if (!r || s->dead || g->needs_resync) {
        step_over(c, !g || !r ? -ENOENT : s->dead ? -EIO : -EAGAIN);
        return;
    }
    uint64_t end = ((uint64_t)r->entry->region + 1) * REGION_BLOCKS;
    while (c->block < end) {
        unsigned l = c->block % REGION_BLOCKS / LEAF_BLOCKS;
        if (!c->leaf_seen && leaf_present(r, l) && !leaf_stale(r, l)) {
            check_leaf(s, c, r, l);
            return;
        }
        for (; c->leaf_seen && c->slab < LEAF_SLABS; c->slab++) {
            if (bit_get(r->entry->mapped, l * LEAF_SLABS + c->slab)) {
                read_piece(s, c, r, l, c->slab);
                return;
            }
        }
        /* Leave the cache as it was. */
        if (c->leaf_seen && !c->was_cached)
            leaf_chill(s, r, l);
        c->leaf_seen = false;
        c->slab = 0;
        c->block += LEAF_BLOCKS;
    }
    step_over(c, -ENOENT);
}

/* ---- meta ---- */

struct meta_check {
    struct io_op op;
    struct iovec iov;
    struct store *store;
    struct store_scrub_meta *m;
    struct buf *buf;
    uint64_t checkpoint, epoch;
};

static void meta_over(struct store_scrub_meta *m, int err)
{
    m->err = err;
    m->fn(m);
}

static void on_superblock_checked(struct superblock_writer_request *q)
{
    struct store *s = container_of(q, struct store, check);
    struct store_scrub_meta *m = s->superblock_check;
    if (q->err)
        store_fatal(s, q->err, "cannot write the superblock");
    m->n_bad = q->n_damaged;
    m->page++;
    meta_over(m, 0);
}

static void check_superblock(struct store *s, struct store_scrub_meta *m)
{
    m->read_bytes = SUPERBLOCK_BYTES;
    s->superblock_check = m;
    s->check.op = SUPERBLOCK_WRITER_CHECK;
    s->check.fn = on_superblock_checked;
    superblock_writer_submit(s->superblock_writer, s->reactor, &s->check);
}

static void judge_page(struct store *s, struct meta_check *k)
{
    const struct meta_header *h = (const void *)k->buf->data;
    uint32_t page = k->m->page - 2;
    /* The page was just rewritten, or is about to be. */
    if (s->checkpoint.state != CHECKPOINT_IDLE || s->root->checkpoint != k->checkpoint || s->dead)
        return;
    bool root = k->m->page == 1;
    enum meta_kind kind = page < GROUPS_MAX               ? META_GROUP
                          : page < s->root->regions_page0 ? META_BITMAP
                                                          : META_REGIONS;
    bool ok = k->op.result >= 0 && (root ? memcmp(h, s->root, sizeof *s->root) == 0
                                         : page_ok(h, kind, 0, page, s->root->checkpoint) &&
                                               h->crc == s->meta_crc[page]);
    if (ok)
        return;
    MARK("scrub: meta page written anew");
    k->m->n_bad = 1;
    if (!root)
        bit_set(s->meta_dirty, page);
    store_touch(s);
    store_checkpoint(s);
}

static void on_meta_read(struct io_op *op)
{
    struct meta_check *k = container_of(op, struct meta_check, op);
    struct store_scrub_meta *m = k->m;
    struct store *s = k->store;
    judge_page(s, k);
    reads_over(s, k->epoch);
    m->page++;
    buf_unref(k->buf);
    s->meta_check = NULL;
    free(k);
    meta_over(m, 0);
}

void store_scrub_meta_next(struct store *s, struct store_scrub_meta *m)
{
    m->n_bad = m->read_bytes = 0;
    if (s->dead) {
        meta_over(m, -EIO);
        return;
    }
    uint32_t page = m->page - 2;
    if (m->page >= 2 && page >= GROUPS_MAX && page < s->root->bitmap_page0)
        page = s->root->bitmap_page0;
    if (m->page >= 2)
        m->page = page + 2;
    if (m->page >= 2 && page >= s->n_meta_pages) {
        meta_over(m, -ENOENT);
        return;
    }
    /* Only the first shard checks the superblock. */
    bool not_now = m->page == 0 ? s->growing || s->superblock_writer != &s->own_superblock_writer
                                : s->checkpoint.state != CHECKPOINT_IDLE;
    if (not_now) {
        m->page++;
        meta_over(m, 0);
        return;
    }
    if (m->page == 0) {
        check_superblock(s, m);
        return;
    }
    assert(!s->meta_check);
    struct meta_check *k = s->meta_check = store_calloc(1, sizeof *k);
    *k = (struct meta_check){.store = s,
                             .m = m,
                             .checkpoint = s->root->checkpoint,
                             .op.fn = on_meta_read,
                             .epoch = reads_begin(s)};
    m->read_bytes = BLOCK_SIZE;
    k->buf = buf_alloc_must(s->reactor->arena, m->read_bytes);
    k->iov = (struct iovec){k->buf->data, m->read_bytes};
    uint64_t off = m->page == 1 ? (s->root->checkpoint & 1) * BLOCK_SIZE
                                : meta_place(page, bit_get(s->root->place, page));
    dev_read(s->meta, &k->iov, 1, off, &k->op);
}
