/* SPDX-License-Identifier: Apache-2.0 */
/* Block status: which blocks occupy space and which read as zeroes, according to the overlay and
 * the leaves (see store.h).
 *
 * Invariants:
 *  - A block that is reported as zero reads as zeroes at that moment. All other blocks are reported
 *    as data, including damaged and stale blocks.
 *  - Blocks in the overlay are reported as write-back will leave them. The answer therefore does
 *    not depend on the timing of checkpoints, and undamaged replicas at the same slot agree.
 *  - One call does a bounded amount of work. It waits for the first leaf alone, and then for twice
 *    as many leaves each time. A query for one extent thus waits for few leaves, and a query for
 *    all extents does not wait for each leaf separately. */
#include "replica/store/store_internal.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/mark.h"

/* One call covers at most 128 leaves (256 MiB) of mapped space, or 4096 regions (256 GiB) that were
 * never written. */
#define WORK_MAX 4096u
#define WORK_OF_LEAF 32u

struct listing;

struct listed_leaf {
    struct leaf_wait wait;
    struct listing *listing;
    bool was_cached;
};

struct listing {
    struct list link; /* in store.readings */
    struct store *store;
    struct group *group;
    struct store_block_status *x;
    uint64_t at, end;
    uint32_t work;
    bool full;             /* The next block needs a new extent, and the array is full. */
    struct region *region; /* The region of the leaves in `leaf`. */
    unsigned ahead, pending;
    struct listed_leaf leaf[REGION_LEAVES];
};

static void tell(struct listing *k, uint64_t nblocks, uint32_t flags)
{
    struct store_block_status *x = k->x;
    struct status_extent *last = x->n > 0 ? &x->extent[x->n - 1] : NULL;
    if (nblocks > k->end - k->at)
        nblocks = k->end - k->at;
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

/* ---- one slab ---- */

struct slab_state {
    uint16_t zero; /* One bit for each block. */
    uint16_t open; /* The blocks that are damaged, lost or stale. */
    bool mapped;
};

static struct slab_state on_disk(const struct region *r, unsigned l, unsigned i,
                                 const struct leaf *p)
{
    struct slab_state st = {.zero = 0xffff};
    const struct bad_leaf *found = bad_leaf(r, l);
    if (p) {
        st.mapped = p->slab[i] != SLAB_NONE;
        st.zero = st.mapped ? slab_bits(p->zero, i) : 0xffff;
        st.open = slab_bits(p->bad, i) | slab_bits(p->lost, i);
    }
    if (found)
        st.open |= slab_bits((const uint8_t *)found->divergent, i);
    if (chunk_stale(r, l, i * SLAB_BLOCKS / CHUNK_BLOCKS, p))
        st.open = 0xffff;
    return st;
}

/* Changes the state as prepare_slab() in write_back.c will. */
static void write_back_over(struct slab_state *st, const struct oleaf *o, unsigned i)
{
    const struct oref *ref = o->ref ? o->ref[i] : NULL;
    uint16_t zeros = slab_bits((const uint8_t *)o->zero, i),
             trims = slab_bits((const uint8_t *)o->trim, i),
             losts = slab_bits((const uint8_t *)o->lost, i),
             data =
                 (uint16_t)((o->slab && o->slab[i] ? o->slab[i]->mask : 0) | (ref ? ref->mask : 0));
    st->mapped |= data || ref;
    st->zero = (uint16_t)((st->zero & ~data) | zeros);
    st->open = (uint16_t)((st->open & ~(data | zeros)) | losts);
    if (st->zero == 0xffff && trims && !st->open)
        st->mapped = false;
}

static void tell_slab(struct listing *k, unsigned l, unsigned i, const struct leaf *p)
{
    const struct store *s = k->store;
    struct slab_state st = on_disk(k->region, l, i, p);
    for (unsigned newer = 0; newer < 2; newer++) {
        const struct oleaf *o = overlay_leaf(k->region, s->gen ^ !newer, l);
        if (o)
            write_back_over(&st, o, i);
    }
    uint32_t zero = st.zero & ~(uint32_t)st.open;
    for (unsigned b = k->at % SLAB_BLOCKS; b < SLAB_BLOCKS && k->at < k->end && !k->full;) {
        bool is_zero = zero >> b & 1;
        uint32_t differs = (is_zero ? ~zero : zero) >> b | 1u << (SLAB_BLOCKS - b);
        unsigned n = (unsigned)__builtin_ctz(differs);
        tell(k, n, is_zero ? STATUS_EXTENT_ZERO | (st.mapped ? 0 : STATUS_EXTENT_HOLE) : 0);
        b += n;
    }
}

/* ---- leaves ---- */

static bool is_there(const struct region *r, unsigned l)
{
    return leaf_present(r, l) || r->cached[l];
}

static void go_on(struct listing *k);

static void on_leaf(struct leaf_wait *w)
{
    struct listing *k = container_of(w, struct listed_leaf, wait)->listing;
    if (--k->pending == 0)
        go_on(k);
}

/* Returns false if some leaves are still being read. */
static bool get_leaves(struct listing *k, unsigned first)
{
    for (unsigned l = first; l < REGION_LEAVES && l < first + k->ahead; l++) {
        struct listed_leaf *leaf = &k->leaf[l];
        if (leaf->wait.leaf || !is_there(k->region, l))
            continue;
        leaf->was_cached = k->region->cached[l] != NULL;
        k->pending += !leaf_get(k->store, k->region, l, &leaf->wait);
    }
    k->ahead *= 2;
    return k->pending == 0;
}

static void release(struct listing *k, unsigned l)
{
    struct listed_leaf *leaf = &k->leaf[l];
    if (!leaf->wait.leaf)
        return;
    leaf_unpin(k->store, leaf->wait.leaf);
    leaf->wait.leaf = NULL;
    if (!leaf->was_cached)
        leaf_chill(k->store, k->region, l);
}

static void enter_region(struct listing *k, struct region *r)
{
    for (unsigned l = 0; k->region && l < REGION_LEAVES; l++)
        release(k, l);
    k->region = r;
}

/* Returns false if the leaf must be read first. */
static bool tell_leaf(struct listing *k)
{
    unsigned l = k->at % REGION_BLOCKS / LEAF_BLOCKS;
    /* Check again after each wait, because a checkpoint may have created the leaf. */
    if (!k->leaf[l].wait.leaf && is_there(k->region, l) && !get_leaves(k, l))
        return false;
    const struct leaf *p = k->leaf[l].wait.leaf ? k->leaf[l].wait.leaf->page : NULL;
    for (unsigned i = k->at % LEAF_BLOCKS / SLAB_BLOCKS;
         i < LEAF_SLABS && k->at < k->end && !k->full; i++)
        tell_slab(k, l, i, p);
    k->work += p ? WORK_OF_LEAF : 1;
    release(k, l);
    return true;
}

static void finish(struct listing *k)
{
    struct store_block_status *x = k->x;
    enter_region(k, NULL);
    list_remove(&k->link);
    if (k->store->closing)
        store_schedule_kick(k->store);
    free(k);
    assert(x->n > 0);
    x->fn(x);
}

static void go_on(struct listing *k)
{
    while (k->at < k->end && !k->full && k->work < WORK_MAX) {
        struct region *r = region_find(k->store, k->group, k->at / REGION_BLOCKS);
        if (r != k->region)
            enter_region(k, r);
        if (!r) {
            tell(k, REGION_BLOCKS - k->at % REGION_BLOCKS, STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO);
            k->work++;
        } else if (!tell_leaf(k)) {
            MARK("block status: wait for a leaf");
            return;
        }
    }
    MARK_IF(k->at < k->end && !k->full, "block status: enough for one answer");
    finish(k);
}

void store_block_status(struct store *s, struct store_block_status *x)
{
    struct group *g = store_group(s, x->group);
    x->n = 0;
    x->err = 0;
    if (!g)
        x->err = -ENOENT;
    else if (s->dead)
        x->err = -EIO;
    else if (x->nblocks == 0 || x->most == 0 || x->block > GROUP_BLOCKS_MAX - x->nblocks)
        x->err = -EINVAL;
    if (x->err) {
        x->fn(x);
        return;
    }
    struct listing *k = store_calloc(1, sizeof *k);
    *k = (struct listing){
        .store = s, .group = g, .x = x, .at = x->block, .end = x->block + x->nblocks, .ahead = 1};
    for (unsigned l = 0; l < REGION_LEAVES; l++)
        k->leaf[l] = (struct listed_leaf){.wait.fn = on_leaf, .listing = k};
    list_push_back(&s->readings, &k->link);
    x->applied = g->applied;
    go_on(k);
}
