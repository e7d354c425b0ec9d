/* SPDX-License-Identifier: Apache-2.0 */
/* The target's side of a resync: finding stale blocks, accepting deltas, installing blocks and
 * completing (docs/internals/resync.md#4-fetching-stale-blocks).
 *
 * Invariants:
 *  - A fetched block as of slot D is installed only if applied >= D and the local block is stale or
 *    bad at that moment. D must not be older than `resync_start` or than the discovery of the
 *    block's damage. No entry between D and applied has touched the block, or it would be neither
 *    stale nor bad. The block is therefore exact (Invariant U).
 *  - The block goes into the overlay and is written back like any other. Until that checkpoint's
 *    root is durable, it is still stale on disk and is fetched again after a crash.
 *  - The blocks that are requested, waiting, or installed but not yet written back take at most a
 *    quarter of the overlay. A single request is always allowed.
 *  - From a drain until the new position is durable, no block is installed and no delta is
 *    accepted. */
#include "replica/store/store_internal.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/mark.h"

static struct region *region_of(struct store *s, const struct group *g, uint64_t block)
{
    return region_find(s, g, block / REGION_BLOCKS);
}

static unsigned leaf_of(uint64_t block)
{
    return block % REGION_BLOCKS / LEAF_BLOCKS;
}

static unsigned chunk_of(uint64_t block)
{
    return block % LEAF_BLOCKS / CHUNK_BLOCKS;
}

static bool leaf_is_here(const struct region *r, unsigned l)
{
    return leaf_present(r, l) || r->cached[l];
}

void store_resync_state(const struct store *s, uint64_t group, struct store_resync_state *ret)
{
    const struct group *g = store_group(s, group);
    *ret = (struct store_resync_state){0};
    if (!g)
        return;
    uint64_t bytes = g->n_stale * LEAF_BLOCKS * BLOCK_SIZE,
             end = membership_size(&g->committed, g->size_blocks) * BLOCK_SIZE,
             clean = (g->clean_blocks[0] + g->clean_blocks[1]) * BLOCK_SIZE;
    bytes = bytes > end ? end : bytes;
    *ret = (struct store_resync_state){
        .needs_resync = g->needs_resync,
        .resyncing = g->needs_resync && g->since != GROUP_SINCE_NONE,
        .since = g->since,
        .resync_start = g->resync_start,
        .stale_leaves = g->n_stale,
        .stale_bytes = bytes > clean ? bytes - clean : 0,
        .resynced_bytes = g->resynced_blocks * BLOCK_SIZE,
        .unchanged_bytes = g->unchanged_blocks * BLOCK_SIZE,
    };
}

/* ---- finding stale blocks ---- */

struct scan {
    struct store *store;
    struct group *group;
    struct store_stale *u;
    struct leaf_wait wait;
    struct region *region;
    uint64_t resync_start, block; /* `block` is where the scan continues. */
};

/* The resync waits for the write-back of the installed blocks, so do not wait until the store is
 * idle. */
static void write_back_soon(struct store *s)
{
    if (s->checkpoint.state == CHECKPOINT_IDLE && !overlay_is_empty(s, s->gen))
        store_checkpoint(s);
}

static void scan_over(struct scan *sc, int err)
{
    struct store_stale *u = sc->u;
    u->err = err;
    /* All missing blocks are in the overlay. */
    if (err == -ENOENT && u->from == 0 && sc->group->n_stale > 0 && !sc->group->installs_paused)
        write_back_soon(sc->store);
    free(sc);
    u->fn(u);
}

/* Fills in the chunk's stale blocks that are neither in the overlay nor unrecoverable. Returns true
 * if there are any. */
static bool wanted(struct scan *sc, unsigned l, unsigned c, const struct leaf *p)
{
    struct store_stale *u = sc->u;
    struct region *r = sc->region;
    const struct bad_leaf *b = bad_leaf(r, l);
    bool any = false;
    u->block = leaf_number(r, l) * LEAF_BLOCKS + (uint64_t)c * CHUNK_BLOCKS;
    u->nblocks = CHUNK_BLOCKS;
    u->whole = chunk_stale(r, l, c, p);
    memset(u->want, 0, sizeof u->want);
    for (unsigned k = 0; k < u->nblocks; k++) {
        const struct opage *page;
        unsigned i = c * CHUNK_BLOCKS + k;
        if (!block_stale(r, l, i, p) || (b && bit_get(b->unrecoverable, i)) ||
            overlay_find(sc->store, r, u->block + k, &page) != OVERLAY_NONE)
            continue;
        bit_set(u->want, k);
        any = true;
    }
    return any;
}

/* Scans one leaf. Returns true if it has a chunk with wanted blocks. */
static bool scan_leaf(struct scan *sc, const struct leaf *p)
{
    unsigned l = leaf_of(sc->block);
    for (unsigned c = chunk_of(sc->block); c < LEAF_CHUNKS; c++)
        if (wanted(sc, l, c, p))
            return true;
    stale_settle(sc->store, sc->region, l, p);
    sc->block = (sc->block / LEAF_BLOCKS + 1) * LEAF_BLOCKS;
    return false;
}

static void on_scan_leaf(struct leaf_wait *w);

static void scan(struct scan *sc)
{
    struct store *s = sc->store;
    while (sc->block < sc->group->end_block) {
        unsigned l = leaf_of(sc->block);
        sc->region = region_of(s, sc->group, sc->block);
        if (!sc->region || !(sc->region->entry->stale >> l)) {
            sc->block = (sc->block / REGION_BLOCKS + 1) * REGION_BLOCKS;
            continue;
        }
        if (!leaf_stale(sc->region, l)) {
            sc->block = (sc->block / LEAF_BLOCKS + 1) * LEAF_BLOCKS;
            continue;
        }
        if (!leaf_is_here(sc->region, l)) {
            if (scan_leaf(sc, NULL)) {
                scan_over(sc, 0);
                return;
            }
            continue;
        }
        sc->wait.fn = on_scan_leaf;
        if (!leaf_get(s, sc->region, l, &sc->wait))
            return;
        bool found = scan_leaf(sc, sc->wait.leaf->page);
        leaf_unpin(s, sc->wait.leaf);
        if (found) {
            scan_over(sc, 0);
            return;
        }
    }
    scan_over(sc, -ENOENT);
}

static void on_scan_leaf(struct leaf_wait *w)
{
    struct scan *sc = container_of(w, struct scan, wait);
    bool resync_started = sc->group->resync_start != sc->resync_start, found = false;
    if (!resync_started && leaf_stale(sc->region, leaf_of(sc->block)))
        found = scan_leaf(sc, w->leaf->page);
    leaf_unpin(sc->store, w->leaf);
    if (resync_started || found)
        scan_over(sc, resync_started ? -ECANCELED : 0);
    else
        scan(sc);
}

void store_stale_next(struct store *s, struct store_stale *u)
{
    struct group *g = store_group(s, u->group);
    if (!g || s->dead) {
        u->err = g ? -EIO : -ENOENT;
        u->fn(u);
        return;
    }
    struct scan *sc = store_calloc(1, sizeof *sc);
    *sc = (struct scan){
        .store = s, .group = g, .u = u, .resync_start = g->resync_start, .block = u->from};
    scan(sc);
}

/* ---- deltas ---- */

struct delta {
    struct store *store;
    struct group *group;
    struct region *region;
    struct leaf_wait wait;
    unsigned leaf;
    uint64_t unchanged, since, blocks_slot, accepted;
    void (*fn)(void *user, uint64_t accepted);
    void *user;
};

/* Accept only a chunk that is entirely stale. If a chunk was written back since the resync began,
 * its bad bits do not show why they are set. Never accept a chunk with local damage. */
static bool may_take(const struct delta *v, unsigned c, const struct leaf *p)
{
    const struct region *r = v->region;
    const struct bad_leaf *b = bad_leaf(r, v->leaf);
    if (!chunk_stale(r, v->leaf, c, p))
        return false;
    for (unsigned i = c * CHUNK_BLOCKS; i < (c + 1) * CHUNK_BLOCKS; i++)
        if ((b && bit_get(b->bits, i)) || (p && (bit_get(p->bad, i) || bit_get(p->lost, i))))
            return false;
    return true;
}

static void judge_leaf(struct delta *v, const struct leaf *p)
{
    struct group *g = v->group;
    if (g->installs_paused || v->blocks_slot < g->resync_start || v->since > g->since)
        return;
    for (unsigned c = 0; c < LEAF_CHUNKS; c++) {
        uint64_t bit = UINT64_C(1) << (v->leaf * LEAF_CHUNKS + c);
        if (!(v->unchanged & bit) || !may_take(v, c, p))
            continue;
        v->region->unchanged |= bit;
        v->accepted |= bit;
        g->unchanged_blocks += CHUNK_BLOCKS;
    }
    stale_settle(v->store, v->region, v->leaf, p);
}

static void on_delta_leaf(struct leaf_wait *w);

static void judge(struct delta *v)
{
    for (; v->leaf < REGION_LEAVES; v->leaf++) {
        if (!(v->unchanged >> (v->leaf * LEAF_CHUNKS) & 3) || !leaf_stale(v->region, v->leaf))
            continue;
        if (!leaf_is_here(v->region, v->leaf)) {
            judge_leaf(v, NULL);
            continue;
        }
        v->wait.fn = on_delta_leaf;
        if (!leaf_get(v->store, v->region, v->leaf, &v->wait))
            return;
        judge_leaf(v, v->wait.leaf->page);
        leaf_unpin(v->store, v->wait.leaf);
    }
    if (v->accepted)
        store_touch(v->store);
    v->fn(v->user, v->accepted);
    free(v);
}

static void on_delta_leaf(struct leaf_wait *w)
{
    struct delta *v = container_of(w, struct delta, wait);
    judge_leaf(v, w->leaf->page);
    leaf_unpin(v->store, w->leaf);
    v->leaf++;
    judge(v);
}

void store_chunks_unchanged(struct store *s, uint64_t group, uint32_t region, uint64_t unchanged,
                            uint64_t since, uint64_t blocks_slot,
                            void (*fn)(void *user, uint64_t accepted), void *user)
{
    struct group *g = store_group(s, group);
    struct region *r = g ? region_find(s, g, region) : NULL;
    if (!r || s->dead) {
        fn(user, 0);
        return;
    }
    struct delta *v = store_calloc(1, sizeof *v);
    *v = (struct delta){.store = s,
                        .group = g,
                        .region = r,
                        .unchanged = unchanged,
                        .since = since,
                        .blocks_slot = blocks_slot,
                        .fn = fn,
                        .user = user};
    judge(v);
}

/* ---- blocks ---- */

/* The store's part of a request. It outlives a request that is abandoned while its leaf is being
 * read. */
struct pending {
    struct list link; /* In store.resyncs. */
    struct store *store;
    struct group *group;
    struct store_resync *c; /* NULL if the request was abandoned. */
    struct leaf_wait wait;
    struct buf *buf; /* A reference to the aligned data of the blocks, or NULL. */
    uint32_t buf_off;
    bool have;    /* The blocks have arrived. */
    bool loading; /* The leaf is being read. */
};

static uint64_t resync_bytes(const struct store_resync *c)
{
    return (uint64_t)c->nblocks * BLOCK_SIZE;
}

static void reserve(struct store *s, const struct group *g, const struct store_resync *c)
{
    struct region *r = region_of(s, g, c->block);
    for (uint32_t i = 0; r && i < c->nblocks; i++)
        slabs_reserve_block(s, r, c->block + i);
}

void resync_reserve_again(struct store *s)
{
    list_for_each(n, &s->resyncs) {
        const struct pending *p = container_of(n, struct pending, link);
        if (p->c)
            reserve(s, p->group, p->c);
    }
}

static bool has_space(struct store *s, const struct group *g, const struct store_resync *c)
{
    const struct region *r = region_of(s, g, c->block);
    uint64_t need = r ? slabs_needed(r, c->block, c->nblocks) : 0,
             keep = RESYNC_CREDIT_MIN / SLAB_BYTES;
    if (keep > s->slabs_total / 16)
        keep = s->slabs_total / 16;
    return need == 0 || slabs_to_spare(s) >= keep + need;
}

bool store_resync_begin(struct store *s, struct store_resync *c)
{
    struct group *g = store_group(s, c->group);
    assert(c->nblocks >= 1 && c->block % CHUNK_BLOCKS + c->nblocks <= CHUNK_BLOCKS);
    if (!g || s->dead || s->closing || g->installs_paused)
        return false;
    uint64_t under_way = s->resync_bytes + s->clean_bytes[0] + s->clean_bytes[1];
    if (under_way > 0 &&
        under_way + resync_bytes(c) > s->options.overlay_bytes / RESYNC_CLEAN_MOST) {
        MARK("resync: waits for write-back");
        write_back_soon(s);
        return false;
    }
    if (!has_space(s, g, c)) {
        MARK("resync: waits for space");
        store_schedule_kick(s); /* The kick lets the store grow. */
        return false;
    }
    struct pending *p = store_calloc(1, sizeof *p);
    *p = (struct pending){.store = s, .group = g, .c = c};
    c->pending = p;
    list_push_back(&s->resyncs, &p->link);
    s->resync_bytes += resync_bytes(c);
    reserve(s, g, c);
    return true;
}

void store_set_resync_rate(struct store *s, uint64_t bytes_per_s)
{
    s->resync_bytes_per_s = bytes_per_s;
}

/* Detaches the request from the store. Slabs that it reserved and did not use are counted again at
 * the end of the next checkpoint. */
static void let_go(struct store *s, struct store_resync *c)
{
    struct pending *p = c->pending;
    s->resync_bytes -= resync_bytes(c);
    p->group->n_resync_ranges -= p->have;
    buf_unref(p->buf);
    p->buf = NULL;
    c->pending = NULL;
    p->c = NULL;
    if (p->loading)
        return;
    list_remove(&p->link);
    free(p);
}

static void over(struct store *s, struct store_resync *c, int err)
{
    c->err = err;
    let_go(s, c);
    c->fn(c);
}

/* Returns true if data as of blocks_slot may be installed for this block. The caller has checked
 * that the slot is not older than `resync_start`. */
static bool is_new_enough(const struct group *g, const struct region *r, unsigned l, unsigned i,
                          const struct leaf *p, uint64_t blocks_slot)
{
    const struct bad_leaf *b = bad_leaf(r, l);
    if (b && bit_get(b->bits, i))
        return blocks_slot >= b->since;
    return chunk_stale(r, l, i / CHUNK_BLOCKS, p) || blocks_slot >= g->blocks_floor;
}

static void put(struct store *s, struct region *r, struct store_resync *c, uint32_t k, uint32_t off)
{
    uint64_t block = c->block + k;
    unsigned l = leaf_of(block), i = block % LEAF_BLOCKS;
    bool nothing = bit_get(c->zero, k) || bit_get(c->lost, k);
    /* 0 means that the source does not know when the chunk changed. */
    uint64_t changed_at = c->changed_at ? c->changed_at : r->group->resync_start;
    bad_cleared(s, r, l, i, 1);
    if (bit_get(c->lost, k)) {
        overlay_put_lost(s, r, block, changed_at);
    } else if (bit_get(c->zero, k)) {
        overlay_put_zero(s, r, block, true, changed_at);
        s->trimmed = true;
    } else {
        slabs_reserve_block(s, r, block);
        overlay_put(s, r, block, ((struct pending *)c->pending)->buf, off, c->crc[k], changed_at);
    }
    struct group *g = r->group;
    g->resynced_blocks++;
    g->clean_blocks[s->gen]++;
    s->clean_bytes[s->gen] += nothing ? 0 : BLOCK_SIZE;
    c->installed++;
}

/* Installs the blocks at one instant: nothing else runs between the first and the last block. */
static void install(struct store *s, struct region *r, struct store_resync *c, const struct leaf *p)
{
    struct group *g = r->group;
    const struct pending *received = c->pending;
    unsigned l = leaf_of(c->block);
    uint32_t off = received->buf_off;
    for (uint32_t k = 0; k < c->nblocks; k++) {
        const struct opage *page;
        unsigned i = (unsigned)((c->block + k) % LEAF_BLOCKS);
        bool unrecoverable = bit_get(c->unrecoverable, k),
             bad = bit_get(c->bad, k) && !unrecoverable,
             data = !unrecoverable && !bad && !bit_get(c->zero, k) && !bit_get(c->lost, k);
        uint32_t at = off;
        off += data ? BLOCK_SIZE : 0;
        const struct bad_leaf *b = bad_leaf(r, l);
        bool open = block_stale(r, l, i, p) || (b && bit_get(b->bits, i));
        /* An entry or another request came first. */
        if (!open || overlay_find(s, r, c->block + k, &page) != OVERLAY_NONE)
            continue;
        if (unrecoverable) {
            bad_unrecoverable(s, r, l, i);
            /* Use no later slot than the source reported, because other replicas may still have the
             * block's content. */
            overlay_touch(s, r, l, i / CHUNK_BLOCKS, r->entry->changed_at);
            store_touch(s);
            continue;
        }
        if (bad || !is_new_enough(g, r, l, i, p, c->blocks_slot) ||
            (data && crc32c(received->buf->data + at, BLOCK_SIZE) != c->crc[k]))
            bit_set(c->left, k);
        else
            put(s, r, c, k, at);
    }
    MARK_IF(c->installed > 0, "resync: block range installed");
    /* Only after progress, or useless requests would keep the store from ever being idle. */
    if (c->installed > 0)
        store_touch(s);
    over(s, c, 0);
}

static void on_resync_leaf(struct leaf_wait *w);

/* Installs the blocks if possible. Otherwise the request keeps waiting. */
static void try_resync(struct store *s, struct store_resync *c)
{
    struct pending *p = c->pending;
    struct group *g = p->group;
    if (!p->have || p->loading || g->installs_paused || g->applied < c->blocks_slot)
        return;
    struct region *r = region_of(s, g, c->block);
    unsigned l = leaf_of(c->block);
    if (c->blocks_slot < g->resync_start || !r) {
        over(s, c, r ? -ERANGE : 0);
        return;
    }
    if (!leaf_is_here(r, l)) {
        install(s, r, c, NULL);
        return;
    }
    p->wait.fn = on_resync_leaf;
    if (!leaf_get(s, r, l, &p->wait)) {
        p->loading = true;
        return;
    }
    struct cached_leaf *leaf = p->wait.leaf;
    install(s, r, c, leaf->page);
    leaf_unpin(s, leaf);
}

static void on_resync_leaf(struct leaf_wait *w)
{
    struct pending *p = container_of(w, struct pending, wait);
    struct store *s = p->store;
    struct cached_leaf *leaf = w->leaf;
    p->loading = false;
    if (p->c) {
        try_resync(s, p->c); /* The leaf is pinned, so it is available now. */
    } else {
        list_remove(&p->link);
        free(p);
    }
    leaf_unpin(s, leaf);
}

/* The buffer must be aligned, because write-back passes its pages to the disk without a copy. */
static void take_buf(struct store *s, struct pending *p, const struct store_resync *c)
{
    uint32_t n = 0;
    for (uint32_t k = 0; k < c->nblocks; k++)
        n += !bit_get(c->zero, k) && !bit_get(c->bad, k) && !bit_get(c->lost, k) &&
             !bit_get(c->unrecoverable, k);
    if (n == 0)
        return;
    if (c->buf_off % BLOCK_SIZE == 0) {
        p->buf = buf_ref(c->buf);
        p->buf_off = c->buf_off;
        return;
    }
    p->buf = buf_alloc_must(s->reactor->arena, (size_t)n * BLOCK_SIZE);
    memcpy(p->buf->data, c->buf->data + c->buf_off, (size_t)n * BLOCK_SIZE);
}

void store_resync_install(struct store *s, struct store_resync *c)
{
    struct pending *p = c->pending;
    assert(p && !p->have);
    take_buf(s, p, c);
    p->have = true;
    p->group->n_resync_ranges++;
    memset(c->left, 0, sizeof c->left);
    c->installed = 0;
    MARK_IF(p->group->applied < c->blocks_slot, "resync: block range waits until applied");
    if (!s->dead)
        try_resync(s, c);
}

void store_resync_abandon(struct store *s, struct store_resync *c)
{
    let_go(s, c);
}

/* Returns a request that can be installed. Each call searches from the start, because a callback
 * may begin, install or abandon other requests. */
static struct store_resync *ready_resync(struct store *s, const struct group *g)
{
    list_for_each(n, &s->resyncs) {
        const struct pending *p = container_of(n, struct pending, link);
        if (p->group == g && p->c && p->have && !p->loading && g->applied >= p->c->blocks_slot)
            return p->c;
    }
    return NULL;
}

void resync_on_applied(struct store *s, struct group *g)
{
    struct store_resync *c;
    /* Afterwards it has ended or its leaf is being read. */
    while (g->n_resync_ranges > 0 && !g->installs_paused && !s->dead && (c = ready_resync(s, g)))
        try_resync(s, c);
}

static struct store_resync *find_resync(struct store *s, const struct group *g)
{
    list_for_each(n, &s->resyncs) {
        const struct pending *p = container_of(n, struct pending, link);
        if (p->group == g && p->c)
            return p->c;
    }
    return NULL;
}

/* Cancels the group's requests when a resync begins. The loop ends because no new request can begin
 * while g->held is set. */
void resync_drop_all(struct store *s, struct group *g)
{
    struct store_resync *c;
    while ((c = find_resync(s, g)))
        over(s, c, -ECANCELED);
}

void resync_free_all(struct store *s)
{
    struct list *n;
    while ((n = list_pop_front(&s->resyncs))) {
        struct pending *p = container_of(n, struct pending, link);
        buf_unref(p->buf);
        free(p);
    }
}

/* ---- completion ---- */

void store_resync_complete(struct store *s, uint64_t group, void (*fn)(void *user, int err),
                           void *user)
{
    struct group *g = store_group(s, group);
    assert(g && g->needs_resync && g->n_stale == 0 && g->since != GROUP_SINCE_NONE &&
           g->completing == COMPLETE_NONE && g->resync_starting == RESYNC_START_NONE);
    g->completing = COMPLETE_WANTED;
    g->complete_fn = fn;
    g->complete_user = user;
    store_touch(s);
    store_checkpoint(s);
}

void resync_cancel_completion(struct group *g)
{
    if (g->completing == COMPLETE_NONE)
        return;
    g->completing = COMPLETE_NONE;
    if (g->complete_fn)
        g->complete_fn(g->complete_user, -ECANCELED);
}

/* Called when a root is durable. Reports that there is room again, and completes the resync if this
 * root records its completion. */
void resync_on_root(struct store *s, struct group *g)
{
    if (g->needs_resync && s->cb.on_resync_room)
        s->cb.on_resync_room(s->cb.user, g->id);
    /* The completion was requested while that checkpoint was running. */
    if (g->completing == COMPLETE_WANTED)
        s->checkpoint.again = true;
    if (g->completing != COMPLETE_IN_GROUP_PAGE)
        return;
    MARK("resync: complete");
    g->completing = COMPLETE_NONE;
    g->needs_resync = false;
    g->since = GROUP_SINCE_NONE;
    if (g->complete_fn)
        g->complete_fn(g->complete_user, 0);
}
