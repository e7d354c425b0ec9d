/* SPDX-License-Identifier: Apache-2.0 */
/* See blocks.h. */
#include "replica/store/read/blocks.h"

#include <stdlib.h>

#include "base/util/must.h"

/* ---- looking at a chunk ---- */

static const struct region *region_of(const struct blocks *b, const struct group *g, uint64_t chunk)
{
    return map_find_region(b->map, g->page, chunk / REGION_CHUNKS);
}

void blocks_view(const struct blocks *b, const struct group *g, uint64_t chunk,
                 struct chunk_view *ret)
{
    *ret = (struct chunk_view){.slot = VIEW_HEAD,
                               .views = g->snapshots.views,
                               .newer = overlay_find_chunk(&b->overlay->active, g->page, chunk),
                               .older = overlay_find_chunk(&b->overlay->frozen, g->page, chunk),
                               .damage = damage_find(b->damage, g->page, chunk),
                               .resync_start = g->resync.start,
                               .omits_through = group_omits_through(g, chunk / REGION_CHUNKS)};

    const struct region *r = b->map->group[g->page].stale_chunks ? region_of(b, g, chunk) : NULL;
    bool is_marked = r && bit_get(r->row.stale, chunk % REGION_CHUNKS);
    bool is_settled = (ret->newer && ret->newer->settled) || (ret->older && ret->older->settled);
    ret->stale = is_marked && !is_settled;
}

void blocks_view_at(const struct blocks *b, const struct group *g, uint64_t chunk, uint64_t view,
                    bool heads_only, struct chunk_view *ret)
{
    blocks_view(b, g, chunk, ret);
    ret->slot = view;
    ret->head = map_version(b->map, region_of(b, g, chunk), chunk % REGION_CHUNKS, view);
    if (!heads_only && ret->head.state == POINTER_DATA)
        ret->leaf = map_leaf(b->map, &ret->head)->page;
}

void blocks_view_map(const struct blocks *b, const struct group *g, uint64_t chunk, bool heads_only,
                     struct chunk_view *ret)
{
    blocks_view_at(b, g, chunk, VIEW_HEAD, heads_only, ret);
}

/* Like blocks_view_change(), for one generation. A fact replaces an earlier change that was born
 * no later than the fact's end. */
static const struct overlay_block *last_change(const struct overlay_chunk *c, unsigned i,
                                               uint64_t view, uint64_t since)
{
    const struct overlay_block *change = overlay_find(c, i, view);
    for (const struct overlay_fact *f = NULL; (f = overlay_next_fact(c, i, f));)
        if (f->block.pointer.birth <= view && since <= f->through &&
            (!change || change->pointer.birth <= f->through))
            change = &f->block;
    return change;
}

const struct overlay_block *blocks_view_change(const struct chunk_view *v, unsigned i,
                                               uint64_t since)
{
    const struct overlay_block *change = last_change(v->newer, i, v->slot, since);
    return change ? change : last_change(v->older, i, v->slot, since);
}

struct block_state blocks_view_block(const struct chunk_view *v, unsigned i)
{
    struct overlay_state o = {.pointer = v->leaf ? v->leaf->pointer[i] : v->head};
    if (v->older)
        overlay_resolve(v->older, i, v->slot, v->views, &o);
    if (v->newer)
        overlay_resolve(v->newer, i, v->slot, v->views, &o);

    /* A block that is stable appears as never written (T5). An empty entry may have replaced it,
     * and write-back may free it at any time. */
    if (v->omits_through > 0 && o.pointer.birth <= v->omits_through)
        o = (struct overlay_state){.through = o.through};

    struct block_state s = {.pointer = o.pointer};
    if (o.source && o.source->buf)
        s.data = overlay_data(o.source);

    /* A block of a marked chunk is up to date if an entry after the start of the resync has set it,
     * or if a fact reaches that start. The birth of an UNKNOWN block proves nothing. */
    bool unknown = s.pointer.state == POINTER_UNKNOWN;
    bool may_be_old = unknown || s.pointer.birth <= v->resync_start;
    if (v->stale && o.through < v->resync_start && may_be_old)
        s.condition = BLOCK_STALE;
    else if (unknown || damage_is_divergent(v->damage, i))
        s.condition = BLOCK_BAD;
    else if (s.pointer.state == POINTER_LOST)
        s.condition = BLOCK_LOST;
    return s;
}

uint64_t blocks_view_changed_at(const struct chunk_view *v)
{
    uint64_t changes = max_u64(overlay_changed_at(v->newer), overlay_changed_at(v->older));
    return min_u64(max_u64(v->head.birth, changes), v->slot);
}

bool blocks_view_is_one_hole(const struct chunk_view *v, struct pointer *ret)
{
    /* Stale marks, damage and facts can make single blocks differ. */
    bool has_facts = (v->newer && v->newer->facts) || (v->older && v->older->facts);
    if (v->stale || v->damage || has_facts)
        return false;

    /* The newest layer with changes decides, and otherwise the map. */
    const struct overlay_chunk *c = overlay_layer_of(v->newer, v->slot);
    if (!c || !overlay_has_changes(c))
        c = overlay_layer_of(v->older, v->slot);
    if (c && !overlay_has_changes(c))
        c = NULL;
    if (c && (!c->filled || bits_any(c->set, CHUNK_BLOCKS)))
        return false;

    *ret = c ? c->fill.pointer : v->head;
    return ret->state == POINTER_NEVER || ret->state == POINTER_HOLE;
}

/* ---- changes ---- */

/* The overlay counts one page for each block, so a block must not keep a larger buffer alive. */
static void set_from_payload(struct blocks *b, struct overlay_chunk *c, unsigned i,
                             const struct entry *e, uint32_t index, struct pointer to)
{
    if (e->payload->cap == BLOCK_SIZE) {
        overlay_set(b->overlay, c, i, &(struct overlay_block){to, e->payload});
        return;
    }

    struct buf *own = buf_alloc_must(b->env->reactor->arena, BLOCK_SIZE);
    memcpy(own->data, entry_block_data(e, index), BLOCK_SIZE);
    overlay_set(b->overlay, c, i, &(struct overlay_block){to, own});
    buf_unref(own);
}

/* Returns the overlay's chunk for the changes of an entry. */
static struct overlay_chunk *entry_chunk(struct blocks *b, const struct group *g,
                                         const struct entry *e, uint64_t chunk)
{
    struct overlay_chunk *c = overlay_change(b->overlay, g->page, chunk);
    if (!snapshots_have_histories(&g->snapshots))
        return c;

    bool is_only_repaired = c->changed_at == 0 && (c->facts || c->rewrite);
    overlay_seal_layer(b->overlay, c, views_before(g->snapshots.views, e->slot));
    if (c->history_pages == 0)
        overlay_reserve_history(b->overlay, g->page, chunk, 1);

    /* Repairs alone seal no layer, but a snapshot that was taken after them needs its own leaf. */
    if (is_only_repaired)
        overlay_reserve_history(b->overlay, g->page, chunk, c->history_pages + 1u);
    return c;
}

/* This function and apply_zeroes() apply n blocks from `block` on, within one chunk. `index` is the
 * first of them in the payload. */
static void apply_data(struct blocks *b, const struct group *g, const struct entry *e,
                       const struct large_value *large, uint32_t index, uint64_t block, unsigned n)
{
    /* Indexing e->u[0].crc directly would let the compiler assume a shorter array. */
    const uint32_t *crc = e->u[0].crc;
    struct overlay_chunk *c = entry_chunk(b, g, e, block / CHUNK_BLOCKS);
    c->essential = true;

    for (unsigned k = 0; k < n; k++, index++) {
        unsigned i = block % CHUNK_BLOCKS + k;
        struct pointer to = {.state = POINTER_DATA, .birth = e->slot, .crc = crc[index]};
        if (large) {
            to.place = large_place(large, index);
            overlay_set(b->overlay, c, i, &(struct overlay_block){.pointer = to});
        } else {
            set_from_payload(b, c, i, e, index, to);
        }
    }
}

/* Returns false if the chunk was never written, so that the entry changes nothing. */
static bool apply_zeroes(struct blocks *b, struct group *g, const struct entry *e,
                         const struct region *r, uint64_t block, unsigned n)
{
    uint64_t chunk = block / CHUNK_BLOCKS;
    struct chunk_view v;
    blocks_view(b, g, chunk, &v);

    /* A chunk that looks unwritten must still record the entry if its data may be elsewhere. */
    bool essential = v.stale || group_records_zeroes(g, block);
    if (!essential && !v.newer && !v.older && !bit_get(r->row.present, chunk % REGION_CHUNKS))
        return false;

    struct overlay_chunk *c = entry_chunk(b, g, e, chunk);
    struct pointer to = {.state = e->kind == ENTRY_TRIM ? POINTER_HOLE : POINTER_ZERO,
                         .birth = e->slot};
    c->essential |= essential;
    overlay_set_range(b->overlay, c, block % CHUNK_BLOCKS, n, &to);

    if (e->kind == ENTRY_TRIM) {
        b->overlay->active.frees_space = true;
        g->trim_phase = b->env->read_phase + 1;
    }
    return true;
}

/* Applies range k of the entry, chunk by chunk. Only a coded entry has more than one range. */
static void apply_range(struct blocks *b, struct group *g, const struct entry *e,
                        const struct large_value *large, unsigned k)
{
    struct entry_ranges to = entry_ranges_of(e);
    bool write = e->kind == ENTRY_WRITE, needs_region = group_needs_regions(g, e, to.block[k]);
    for (uint64_t block = to.block[k], end = block + to.nblocks, n; block < end; block += n) {
        uint64_t number = block / REGION_BLOCKS;
        struct region *r = needs_region ? map_make_region(b->map, g->page, number)
                                        : map_find_region(b->map, g->page, number);
        n = min_u64(end - block, CHUNK_BLOCKS - block % CHUNK_BLOCKS);

        if (needs_region && !r) {
            env_fail(b->env, -ENOSPC,
                     "the map's region table is full (replace this replica with one that has a "
                     "larger --capacity)");
            return;
        }

        if (write)
            apply_data(b, g, e, large, k * to.nblocks + (uint32_t)(block - to.block[k]), block,
                       (unsigned)n);
        if (write || (r && apply_zeroes(b, g, e, r, block, (unsigned)n)))
            r->changed_at = max_u64(r->changed_at, e->slot);

        /* The new contents replace any damaged ones. */
        damage_clear(b->damage, g->page, block, (unsigned)n);
    }
}

void blocks_apply(struct blocks *b, struct group *g, const struct entry *e,
                  const struct large_value *large)
{
    for (unsigned k = 0; k < entry_ranges_of(e).n; k++)
        apply_range(b, g, e, large, k);
}

struct overlay_chunk *blocks_change(struct blocks *b, const struct group *g, uint64_t chunk)
{
    assert(region_of(b, g, chunk));
    /* A region of temporary blocks must be freed when it becomes empty (T4), and a checkpoint does
     * that only for active groups. */
    if (group_is_temporary(g, chunk / REGION_CHUNKS))
        groups_touch(b->groups, b->groups->by_page[g->page]);
    env_note_change(b->env);
    return overlay_change(b->overlay, g->page, chunk);
}

/* Each snapshot may get a new leaf. The head's leaf, the history and the region's two pages come in
 * addition. */
uint32_t blocks_put_pages(const struct group *g)
{
    return CHARGE_MAP_PAGES + views_count(g->snapshots.views);
}

/* Returns the overlay's chunk for a change that may affect all versions. */
static struct overlay_chunk *change_versions(struct blocks *b, const struct group *g,
                                             uint64_t chunk)
{
    struct overlay_chunk *c = blocks_change(b, g, chunk);
    if (snapshots_have_histories(&g->snapshots))
        overlay_reserve_history(b->overlay, g->page, chunk, 1 + views_count(g->snapshots.views));
    return c;
}

static void add_fact(struct blocks *b, const struct group *g, uint64_t chunk, unsigned i,
                     const struct overlay_block *to, uint64_t through)
{
    struct overlay_chunk *c = change_versions(b, g, chunk);
    struct region *r = map_find_region(b->map, g->page, chunk / REGION_CHUNKS);
    assert(through <= g->applied);
    overlay_add_fact(b->overlay, c, i, to, through);
    r->changed_at = max_u64(r->changed_at, to->pointer.birth);

    /* A fact that ends before the damage was found may describe an older version of the block. */
    const struct chunk_damage *d = damage_find(b->damage, g->page, chunk);
    if (d && through >= d->since)
        damage_clear(b->damage, g->page, chunk * CHUNK_BLOCKS + i % CHUNK_BLOCKS,
                     i == FACTS_OF_CHUNK ? CHUNK_BLOCKS : 1);
}

void blocks_put(struct blocks *b, const struct group *g, uint64_t block,
                const struct overlay_block *to, uint64_t through)
{
    add_fact(b, g, block / CHUNK_BLOCKS, block % CHUNK_BLOCKS, to, through);
}

void blocks_put_chunk(struct blocks *b, const struct group *g, uint64_t chunk,
                      const struct pointer *to, uint64_t through)
{
    add_fact(b, g, chunk, FACTS_OF_CHUNK, &(struct overlay_block){.pointer = *to}, through);
}

void blocks_rewrite(struct blocks *b, const struct group *g, uint64_t chunk)
{
    overlay_set_rewrite(b->overlay, change_versions(b, g, chunk));
}

void blocks_report_view(struct blocks *b, const struct group *g, uint64_t chunk, uint64_t view,
                        const uint64_t *bits)
{
    if (blocks_refusal(b, g))
        return;

    /* Only the volume itself has marks of damage. */
    for (unsigned i = 0; i < CHUNK_BLOCKS && view == VIEW_HEAD; i++)
        if (bit_get(bits, i))
            damage_mark(b->damage, g->page, chunk * CHUNK_BLOCKS + i, g->applied);

    /* Each run of adjacent blocks is one report. */
    for (uint32_t first = bits_next(bits, 0, CHUNK_BLOCKS), end; first < CHUNK_BLOCKS;
         first = bits_next(bits, end, CHUNK_BLOCKS)) {
        for (end = first; end < CHUNK_BLOCKS && bit_get(bits, end);)
            end++;
        if (view == VIEW_HEAD && b->on_bad)
            b->on_bad(b->user, g->id, chunk * CHUNK_BLOCKS + first, end - first);
        else if (view != VIEW_HEAD && b->on_bad_history)
            b->on_bad_history(b->user, g->id, view, chunk * CHUNK_BLOCKS + first, end - first);
    }
}

void blocks_report(struct blocks *b, const struct group *g, uint64_t chunk, const uint64_t *bits)
{
    blocks_report_view(b, g, chunk, VIEW_HEAD, bits);
}

void blocks_on_rotten(struct blocks *b, uint32_t group_page, uint64_t chunk)
{
    const struct group *g = b->groups->by_page[group_page];
    uint64_t bits[CHUNK_BLOCKS / 64] = {0};
    struct chunk_view v;
    if (blocks_refusal(b, g))
        return;

    blocks_view(b, g, chunk, &v);

    /* A block with a change in the overlay is not affected. The resync fetches the blocks of a
     * stale chunk. */
    for (unsigned i = 0; i < CHUNK_BLOCKS && !v.stale; i++)
        bit_assign(bits, i, !blocks_view_change(&v, i, 0));
    blocks_report(b, g, chunk, bits);
}

/* ---- operations ---- */

void *blocks_op_new(struct blocks *b, struct group *g, size_t size)
{
    struct blocks_op *op = must_realloc(NULL, size);
    *op = (struct blocks_op){.blocks = b, .group = g};
    list_push_back(&b->ops, &op->link);
    g->users++;
    env_begin_operation(b->env);
    return op;
}

void blocks_op_free(struct blocks_op *op)
{
    map_release(&op->hold);
    buf_unref(op->scratch);
    list_remove(&op->link);
    if (--op->group->users == 0 && op->group->dropped)
        env_kick(op->blocks->env);
    env_end_operation(op->blocks->env);
    free(op);
}

bool blocks_op_hold_view(struct blocks_op *op, uint64_t chunk, uint32_t n_chunks, uint64_t view,
                         unsigned flags, void (*fn)(struct map_hold *h))
{
    map_release(&op->hold);
    op->hold =
        (struct map_hold){.fn = fn,
                          .group_page = op->group->page,
                          .chunk = chunk,
                          .n_chunks = n_chunks,
                          .heads_only = flags & HOLD_HEADS_ONLY,
                          .once = flags & HOLD_ONCE,
                          .versions = flags & HOLD_ALL_VERSIONS ? VERSIONS_ALL : VERSIONS_OF_VIEW,
                          .view = view,
                          .born_after = op->born_after};
    return map_hold(op->blocks->map, &op->hold);
}

bool blocks_op_hold(struct blocks_op *op, uint64_t chunk, uint32_t n_chunks, unsigned flags,
                    void (*fn)(struct map_hold *h))
{
    return blocks_op_hold_view(op, chunk, n_chunks, VIEW_HEAD, flags, fn);
}

void blocks_op_pause(struct blocks_op *op, void (*fn)(struct map_hold *h))
{
    map_release(&op->hold);
    op->hold.fn = fn;
    list_remove(&op->link);
    list_push_back(&op->blocks->paused, &op->link);
    env_kick(op->blocks->env);
}

/* An operation that pauses again waits for the next call. */
void blocks_resume(struct blocks *b)
{
    struct list ready;
    list_init(&ready);
    for (struct list *n; (n = list_pop_front(&b->paused));)
        list_push_back(&ready, n);

    for (struct list *n; (n = list_pop_front(&ready));) {
        struct blocks_op *op = container_of(n, struct blocks_op, link);
        list_push_back(&b->ops, n);
        op->hold.fn(&op->hold);
    }
}

void blocks_free(struct blocks *b)
{
    list_for_each_safe(n, &b->ops)
        blocks_op_free(container_of(n, struct blocks_op, link));
    list_for_each_safe(n, &b->paused)
        blocks_op_free(container_of(n, struct blocks_op, link));
}
