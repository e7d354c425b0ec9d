/* SPDX-License-Identifier: Apache-2.0 */
/* See overlay.h. */
#include "replica/store/map/overlay.h"

#include <stdlib.h>

#include "base/util/must.h"

static uint64_t key_of(uint32_t group_page, uint64_t region)
{
    return (uint64_t)group_page << 32 | region;
}

static void count_bytes(struct overlay *o, uint64_t more)
{
    o->active.bytes += more;
    o->peak_bytes = max_u64(o->peak_bytes, overlay_bytes(o));
}

void overlay_init(struct overlay *o)
{
    *o = (struct overlay){.chunks.size = sizeof(struct overlay_chunk),
                          .segments.size = sizeof(struct overlay_segment)};
}

/* ---- lookups ---- */

struct overlay_region *overlay_find_region(const struct overlay_generation *g, uint32_t group_page,
                                           uint64_t number)
{
    return hash_get(&g->regions, key_of(group_page, number));
}

struct overlay_chunk *overlay_find_chunk(const struct overlay_generation *g, uint32_t group_page,
                                         uint64_t number)
{
    const struct overlay_region *r = overlay_find_region(g, group_page, number / REGION_CHUNKS);
    return r ? r->chunk[number % REGION_CHUNKS] : NULL;
}

static bool generation_has_group(const struct overlay_generation *g, uint32_t group_page)
{
    for (uint32_t i = 0; i < g->regions.cap; i++) {
        const struct overlay_region *r = g->regions.slot[i].value;
        if (r && r->group_page == group_page)
            return true;
    }
    return false;
}

bool overlay_has_group(const struct overlay *o, uint32_t group_page)
{
    return generation_has_group(&o->active, group_page) ||
           generation_has_group(&o->frozen, group_page);
}

static struct overlay_fact *fact_at(const struct overlay_facts *facts, uint32_t link)
{
    return link ? &facts->fact[link - 1] : NULL;
}

const struct overlay_fact *overlay_next_fact(const struct overlay_chunk *c, unsigned i,
                                             const struct overlay_fact *f)
{
    const struct overlay_facts *facts = c ? c->facts : NULL;
    if (!facts)
        return NULL;

    /* The facts about the whole chunk come first, and the block's own facts follow. */
    if (f != fact_at(facts, facts->last[FACTS_OF_CHUNK]))
        return fact_at(facts, f ? f->next : facts->first[FACTS_OF_CHUNK]);
    return fact_at(facts, facts->first[i]);
}

/* Applies one change to the state of a block. */
static void apply_change(struct overlay_state *s, const struct overlay_block *change,
                         const struct views *views)
{
    struct pointer old = s->pointer, *p = &s->pointer;
    *p = change->pointer;

    /* A ZERO keeps the block's place for the next write, unless a snapshot still sees the data
     * there. */
    if (p->state == POINTER_ZERO && pointer_has_place(&old) &&
        !views_see(views, old.birth, p->birth)) {
        p->place = old.place;
        return;
    }

    if (p->state == POINTER_ZERO)
        p->state = POINTER_HOLE;
    else if (p->state == OVERLAY_ZEROED)
        p->state = POINTER_ZERO;
    else if (p->state == POINTER_LOST && p->birth == 0)
        p->birth = old.birth;
    s->source = pointer_has_place(p) ? change : NULL;
}

/* Only a ZERO depends on the earlier layers. */
static void apply_layers(const struct overlay_chunk *c, unsigned i, const struct views *views,
                         struct overlay_state *s)
{
    const struct overlay_block *change = NULL;
    while (c && !(change = overlay_get(c, i)))
        c = c->earlier;
    if (!change)
        return;

    if (change->pointer.state == POINTER_ZERO)
        apply_layers(c->earlier, i, views, s);
    apply_change(s, change, views);
    s->through = VIEW_HEAD;
}

void overlay_resolve(const struct overlay_chunk *c, unsigned i, uint64_t view,
                     const struct views *views, struct overlay_state *s)
{
    if (!c)
        return;

    apply_layers(overlay_layer_of(c, view), i, views, s);

    for (const struct overlay_fact *f = NULL; c->facts && (f = overlay_next_fact(c, i, f));) {
        const struct pointer *p = &f->block.pointer;
        bool keeps_birth = p->state == POINTER_LOST && p->birth == 0;
        uint64_t from = keeps_birth ? f->through : p->birth;

        /* The fact does not apply if the view is older than it, or has a newer version. */
        if (from > view || min_u64(s->pointer.birth, view) > f->through)
            continue;
        apply_change(s, &f->block, views);
        s->through = f->through;
    }
}

/* ---- changes ---- */

struct overlay_chunk *overlay_change(struct overlay *o, uint32_t group_page, uint64_t number)
{
    struct overlay_region *r = overlay_find_region(&o->active, group_page, number / REGION_CHUNKS);
    if (!r) {
        r = must_calloc(1, sizeof *r);
        r->group_page = group_page;
        r->number = (uint32_t)(number / REGION_CHUNKS);
        hash_put(&o->active.regions, key_of(group_page, r->number), r);
        o->active.need++; /* The page of heads. */
        count_bytes(o, sizeof *r);
    }

    struct overlay_chunk **c = &r->chunk[number % REGION_CHUNKS];
    if (!*c) {
        *c = memset(store_pool_get(&o->chunks), 0, sizeof **c);
        bit_set(r->changed, number % REGION_CHUNKS);
        o->active.n_chunks++;
        count_bytes(o, sizeof **c);
    }

    return *c;
}

static void add_need(struct overlay *o, struct overlay_chunk *c, int64_t blocks)
{
    c->need += (uint32_t)blocks;
    o->active.need += (uint64_t)blocks;
}

/* Each buffered block may need a new place. A layer needs no leaf if all its blocks get the same
 * pointer, which is not certain for ZERO. */
static void update_need(struct overlay *o, struct overlay_chunk *c)
{
    bool is_filled_with_zero = c->filled && c->fill.pointer.state == POINTER_ZERO;
    bool needs_leaf =
        bits_any(c->set, CHUNK_BLOCKS) || c->rewrite || c->facts || is_filled_with_zero;
    add_need(o, c, (int64_t)c->n_buffered + needs_leaf - c->layer_need);
    c->layer_need = c->n_buffered + needs_leaf;
}

void overlay_seal_layer(struct overlay *o, struct overlay_chunk *c, uint64_t snapshot)
{
    if (c->changed_at == 0 || c->changed_at > snapshot)
        return;

    /* The layer moves to a new struct, so that `c` stays the newest layer and keeps the chunk's
     * facts. */
    struct overlay_chunk *earlier = memcpy(store_pool_get(&o->chunks), c, sizeof *c);
    earlier->facts = NULL;
    memset(c, 0, offsetof(struct overlay_chunk, earlier));
    c->filled = false;
    c->earlier = earlier;

    c->n_earlier += c->n_earlier < UINT16_MAX;
    o->active.most_layers = (uint32_t)max_u64(o->active.most_layers, c->n_earlier);
    count_bytes(o, sizeof *c);
}

void overlay_reserve_history(struct overlay *o, uint32_t group_page, uint64_t number,
                             uint32_t pages)
{
    struct overlay_region *r = overlay_find_region(&o->active, group_page, number / REGION_CHUNKS);
    struct overlay_chunk *c = r->chunk[number % REGION_CHUNKS];
    o->active.need += !r->histories;
    r->histories = true;
    add_need(o, c, (int64_t)minus_u64(pages, c->history_pages));
    c->history_pages = (uint16_t)max_u64(pages, c->history_pages);
}

static struct overlay_block *block_at(struct overlay_chunk *c, unsigned i)
{
    return &c->segment[i / OVERLAY_SEGMENT_BLOCKS]->block[i % OVERLAY_SEGMENT_BLOCKS];
}

static void drop_buffer(struct overlay_generation *g, struct overlay_chunk *c, unsigned i)
{
    if (!bit_get(c->set, i) || !block_at(c, i)->buf)
        return;
    buf_unref(block_at(c, i)->buf);
    c->n_buffered--;
    g->bytes -= BLOCK_SIZE;
}

/* Removes the changes of single blocks from one layer, and releases their memory. */
static void clear_blocks(struct overlay *o, struct overlay_generation *g, struct overlay_chunk *c)
{
    bits_for_each(i, c->set, CHUNK_BLOCKS)
        drop_buffer(g, c, i);
    for (unsigned i = 0; i < ARRAY_LEN(c->segment); i++) {
        if (!c->segment[i])
            continue;
        store_pool_put(&o->segments, c->segment[i]);
        c->segment[i] = NULL;
        g->bytes -= sizeof(struct overlay_segment);
    }

    memset(c->set, 0, sizeof c->set);
}

/* Returns the single change that has the effect of `old` followed by `change`. */
static struct overlay_block combine(const struct overlay_block *old, struct overlay_block change)
{
    struct pointer *p = &change.pointer;
    if (!old)
        return change;

    /* A ZERO keeps the place that the earlier change gives the block. After a change that leaves no
     * place, it is a hole. */
    if (p->state == POINTER_ZERO &&
        (old->pointer.state == POINTER_DATA || old->pointer.state == OVERLAY_ZEROED)) {
        p->state = OVERLAY_ZEROED;
        p->place = old->pointer.place;
        change.buf = old->buf;
    } else if (p->state == POINTER_ZERO && old->pointer.state != POINTER_ZERO) {
        p->state = POINTER_HOLE;
    }
    return change;
}

void overlay_set(struct overlay *o, struct overlay_chunk *c, unsigned i,
                 const struct overlay_block *b)
{
    assert(i < CHUNK_BLOCKS && (!b->buf || b->pointer.state == POINTER_DATA));
    struct overlay_block change = combine(overlay_get(c, i), *b);

    if (!c->segment[i / OVERLAY_SEGMENT_BLOCKS]) {
        c->segment[i / OVERLAY_SEGMENT_BLOCKS] = store_pool_get(&o->segments);
        count_bytes(o, sizeof(struct overlay_segment));
    }

    /* The new reference comes first, because the change may have the buffer that is dropped. */
    if (change.buf)
        buf_ref(change.buf);
    drop_buffer(&o->active, c, i);
    if (change.buf) {
        c->n_buffered++;
        count_bytes(o, BLOCK_SIZE);
    }

    *block_at(c, i) = change;
    bit_set(c->set, i);
    c->changed_at = max_u64(c->changed_at, change.pointer.birth);
    update_need(o, c);
}

void overlay_set_range(struct overlay *o, struct overlay_chunk *c, unsigned first, unsigned n,
                       const struct pointer *to)
{
    assert(to->state != POINTER_DATA && n > 0 && first + n <= CHUNK_BLOCKS);
    struct overlay_block change = {.pointer = *to};
    /* The effect of ZERO depends on each block's earlier change. */
    if (n < CHUNK_BLOCKS || (to->state == POINTER_ZERO && bits_any(c->set, CHUNK_BLOCKS))) {
        for (unsigned i = first; i < first + n; i++)
            overlay_set(o, c, i, &change);
        return;
    }

    clear_blocks(o, &o->active, c);
    c->fill = combine(c->filled ? &c->fill : NULL, change);
    c->filled = true;
    c->changed_at = max_u64(c->changed_at, to->birth);
    update_need(o, c);
}

void overlay_add_fact(struct overlay *o, struct overlay_chunk *c, unsigned i,
                      const struct overlay_block *b, uint64_t through)
{
    assert(i <= FACTS_OF_CHUNK && b->pointer.birth <= through);
    assert(!b->buf == (b->pointer.state != POINTER_DATA));
    assert(i < FACTS_OF_CHUNK || (!pointer_has_place(&b->pointer) &&
                                  (b->pointer.state != POINTER_LOST || b->pointer.birth > 0)));

    if (!c->facts) {
        c->facts = must_calloc(1, sizeof *c->facts);
        count_bytes(o, sizeof *c->facts);
    }

    struct overlay_facts *facts = c->facts;
    uint32_t cap = facts->cap;
    facts->fact = store_reserve(facts->fact, &facts->cap, facts->n + 1, sizeof *facts->fact);
    facts->fact[facts->n++] = (struct overlay_fact){.block = *b, .through = through};

    /* Append the fact to its list. */
    *(facts->last[i] ? &fact_at(facts, facts->last[i])->next : &facts->first[i]) = facts->n;
    facts->last[i] = facts->n;

    facts->changed_at = max_u64(facts->changed_at, b->pointer.birth);
    count_bytes(o, (facts->cap - cap) * sizeof *facts->fact + (b->buf ? BLOCK_SIZE : 0));

    if (b->buf) {
        buf_ref(b->buf);
        facts->n_buffered++;
        add_need(o, c, 1);
    }
    update_need(o, c);
}

void overlay_set_rewrite(struct overlay *o, struct overlay_chunk *c)
{
    c->rewrite = true;
    update_need(o, c);
}

/* ---- write-back ---- */

static int by_address(const void *a, const void *b)
{
    const struct overlay_region *x = *(struct overlay_region *const *)a,
                                *y = *(struct overlay_region *const *)b;
    return key_of(x->group_page, x->number) < key_of(y->group_page, y->number) ? -1 : 1;
}

static struct overlay_region **list_regions(const struct overlay_generation *g)
{
    struct overlay_region **all = must_calloc(g->regions.n, sizeof(struct overlay_region *));
    uint32_t n = 0;
    for (uint32_t i = 0; i < g->regions.cap; i++)
        if (g->regions.slot[i].value)
            all[n++] = g->regions.slot[i].value;
    qsort(all, n, sizeof(struct overlay_region *), by_address);
    return all;
}

struct overlay_region **overlay_freeze(struct overlay *o, uint32_t *ret_n)
{
    overlay_end_frozen(o);
    o->frozen = o->active;
    o->active = (struct overlay_generation){0};
    *ret_n = o->frozen.regions.n;
    return list_regions(&o->frozen);
}

void overlay_date_losses(struct overlay_chunk *c, unsigned i,
                         uint64_t (*birth_at)(void *user, unsigned i, uint64_t slot), void *user)
{
    struct overlay_facts *facts = c->facts;
    for (struct overlay_fact *f = fact_at(facts, facts->first[i]); f; f = fact_at(facts, f->next))
        if (f->block.pointer.state == POINTER_LOST && f->block.pointer.birth == 0)
            f->block.pointer.birth = max_u64(min_u64(birth_at(user, i, f->through), f->through), 1);
}

static void free_facts(struct overlay_generation *g, struct overlay_facts *facts)
{
    if (!facts)
        return;
    for (uint32_t i = 0; i < facts->n; i++)
        buf_unref(facts->fact[i].block.buf);
    g->bytes -=
        sizeof *facts + facts->cap * sizeof *facts->fact + (uint64_t)facts->n_buffered * BLOCK_SIZE;
    free(facts->fact);
    free(facts);
}

void overlay_drop_facts(struct overlay *o, struct overlay_chunk *c)
{
    add_need(o, c, -(int64_t)c->facts->n_buffered);
    free_facts(&o->active, c->facts);
    c->facts = NULL;
    update_need(o, c);
}

void overlay_remove_frozen(struct overlay *o, struct overlay_region *r, unsigned chunk)
{
    struct overlay_generation *g = &o->frozen;
    struct overlay_chunk *c = r->chunk[chunk];
    g->need -= c->need;
    g->n_chunks--;

    free_facts(g, c->facts);
    for (struct overlay_chunk *earlier; c; c = earlier) {
        earlier = c->earlier;
        clear_blocks(o, g, c);
        g->bytes -= sizeof *c;
        store_pool_put(&o->chunks, c);
    }

    r->chunk[chunk] = NULL;
    bit_clear(r->changed, chunk);
    if (bits_any(r->changed, REGION_CHUNKS))
        return;

    /* That was the region's last chunk, so its own pages need no reservation any more. */
    hash_remove(&g->regions, key_of(r->group_page, r->number));
    g->need -= 1u + r->histories;
    g->bytes -= sizeof *r;
    free(r);
}

void overlay_end_frozen(struct overlay *o)
{
    struct overlay_generation *g = &o->frozen;
    assert(g->regions.n == 0 && g->n_chunks == 0 && g->bytes == 0 && g->need == 0);
    hash_free(&g->regions);
    *g = (struct overlay_generation){0};
}

static void remove_all_frozen(struct overlay *o)
{
    uint32_t n = o->frozen.regions.n;
    struct overlay_region **all = list_regions(&o->frozen);
    for (uint32_t i = 0; i < n; i++) {
        /* The bitmap is copied, because the removal of the last chunk frees the region. */
        uint64_t changed[REGION_CHUNKS / 64];
        memcpy(changed, all[i]->changed, sizeof changed);
        bits_for_each(chunk, changed, REGION_CHUNKS)
            overlay_remove_frozen(o, all[i], chunk);
    }
    free(all);
    overlay_end_frozen(o);
}

void overlay_free(struct overlay *o)
{
    remove_all_frozen(o);
    o->frozen = o->active;
    remove_all_frozen(o);
    store_pool_drain(&o->chunks);
    store_pool_drain(&o->segments);
}
