/* SPDX-License-Identifier: Apache-2.0 */
/* See batch.h. */
#include "replica/store/write/batch.h"

#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/mark.h"

static const struct overlay_chunk *changes_of(const struct batch_chunk *c)
{
    return c->changes->chunk[c->index];
}

static struct region *region_of(const struct batch *b, const struct batch_chunk *c)
{
    struct region *r = map_find_region(b->map, c->changes->group_page, c->changes->number);
    assert(r);
    return r;
}

static bool ends_region(const struct batch *b, uint32_t i)
{
    return i + 1 == b->n_chunks || b->chunk[i + 1].changes != b->chunk[i].changes;
}

uint64_t batch_need(const struct batch *b)
{
    uint64_t need = 0;
    for (uint32_t k = 0; k < b->n_chunks; k++) {
        const struct batch_chunk *c = &b->chunk[k];
        const struct overlay_chunk *changes = changes_of(c);
        struct pointer head = map_head(b->map, region_of(b, c), c->index);
        const struct cached_page *leaf = map_leaf(b->map, &head);
        need += changes->need + ends_region(b, k);
        bits_for_each(i, changes->set, CHUNK_BLOCKS)
            need -=
                leaf && overlay_get(changes, i)->buf && pointer_has_place(&leaf->page->pointer[i]);
    }
    return need;
}

/* ---- places ---- */

/* This function and release() record the first error in b->err. The batch is then finished with
 * places that are never written. */
static uint32_t take(struct batch *b, enum allocator_stream stream, uint32_t most,
                     uint64_t *ret_place)
{
    uint32_t n = allocator_take(b->allocator, stream, most, ret_place);
    if (n > 0)
        return n;
    b->err = b->err ? b->err : -ENOSPC;
    *ret_place = 0;
    return most;
}

static void release(struct batch *b, uint64_t place)
{
    if (!allocator_release(b->allocator, place) && !b->err)
        b->err = -EBADMSG;
}

static void add_write(struct batch *b, uint64_t place, const void *data, struct cached_page *page,
                      int block)
{
    b->write = store_reserve(b->write, &b->cap_writes, b->n_writes + 1, sizeof *b->write);
    b->write[b->n_writes++] =
        (struct batch_write){.place = place, .data = data, .page = page, .block = (int16_t)block};
}

/* Releases the place of a page that has changed. `old` is its parent's pointer. */
static void release_page(struct batch *b, struct cached_page *p, const struct pointer *old)
{
    b->replaced_pages += p->rotten;
    page_cache_forget(p);
    if (old->state == POINTER_DATA)
        release(b, old->place);
}

static void place_page(struct batch *b, struct cached_page *p, enum allocator_stream stream)
{
    uint64_t place;
    take(b, stream, 1, &place);
    page_cache_move(p, place);
}

/* Returns the page that `parent` points to, or a new page with the same meaning. It is pinned. */
static struct cached_page *open_page(struct batch *b, const struct pointer *parent,
                                     const struct page_id *id)
{
    struct cached_page *p = map_leaf(b->map, parent);
    if (p) {
        page_cache_pin(p);
        return p;
    }
    p = page_cache_new(&b->map->cache, id);
    for (unsigned i = 0; i < PAGE_POINTERS; i++)
        p->page->pointer[i] = *parent;
    return p;
}

/* ---- one chunk ---- */

/* The result of merging a chunk's changes into its leaf. */
struct merge {
    struct cached_page *leaf;
    uint64_t homeless[CHUNK_BLOCKS / 64]; /* Buffered blocks that need a place. */
    int64_t used_blocks;
    bool changed;
};

/* Lists the write of a buffered block to its place in the leaf. A zeroed block needs none. */
static void write_block(struct batch *b, const struct merge *m, unsigned i,
                        const struct overlay_block *change)
{
    const struct pointer *at = &m->leaf->page->pointer[i];
    if (at->state == POINTER_DATA)
        add_write(b, at->place, overlay_data(change), m->leaf, (int)i);
}

static void merge_block(struct batch *b, struct merge *m, unsigned i,
                        const struct overlay_block *change)
{
    struct pointer *at = &m->leaf->page->pointer[i], old = *at;
    *at = overlay_merge(&old, change);
    if (change->buf && pointer_has_place(&old)) {
        at->place = old.place;
        allocator_overwrite(b->allocator, old.place);
        write_block(b, m, i, change);
    } else if (change->buf) {
        bit_set(m->homeless, i);
    } else if (change->pointer.state != POINTER_ZERO) {
        MARK_IF(pointer_has_place(&old) && pointer_has_place(at),
                "write-back: a large write replaces a block");
        MARK_IF(pointer_has_place(&old) && !pointer_has_place(at), "write-back: a block is freed");
        if (pointer_has_place(&old))
            release(b, old.place);
        if (pointer_has_place(at) && !allocator_adopt(b->allocator, at->place) && !b->err)
            b->err = -EBADMSG;
    }
    m->used_blocks += pointer_has_place(at) - pointer_has_place(&old);
    m->changed |= change->buf || !pointer_equal(at, &old);
}

static void place_blocks(struct batch *b, struct merge *m, const struct overlay_chunk *changes)
{
    uint32_t i = 0;
    while ((i = bits_next(m->homeless, i, CHUNK_BLOCKS)) < CHUNK_BLOCKS) {
        uint32_t end = i + 1;
        while (end < CHUNK_BLOCKS && bit_get(m->homeless, end))
            end++;
        enum allocator_stream stream = end - i >= SLAB_BLOCKS ? STREAM_RUNS : STREAM_BLOCKS;
        while (i < end) {
            uint64_t place;
            for (uint32_t n = take(b, stream, end - i, &place); n > 0; n--, i++, place++) {
                m->leaf->page->pointer[i].place = place;
                write_block(b, m, i, overlay_get(changes, i));
            }
        }
    }
}

/* Returns true if one pointer can stand for the whole leaf. */
static bool is_uniform(const struct map_page *p)
{
    return !pointer_has_place(&p->pointer[0]) &&
           memcmp(p->pointer, p->pointer + 1, sizeof *p - sizeof p->pointer[0]) == 0;
}

/* A trim must not take space, so it leaves a chunk of holes alone unless it needs no leaf. The
 * blocks read as zeroes either way. */
static bool changes_nothing(const struct overlay_chunk *changes, const struct pointer *head)
{
    if (changes->essential || changes->rewrite)
        return false;
    bool partial = bits_any(changes->set, CHUNK_BLOCKS);
    return (!partial && !changes->filled) || head->state == POINTER_NEVER ||
           (head->state == POINTER_HOLE && partial);
}

/* Merges the chunk's changes and updates *head. Returns true if the head or its leaf has changed.
 */
static bool prepare_chunk(struct batch *b, struct batch_chunk *c, struct region *r,
                          struct pointer *head)
{
    const struct overlay_chunk *changes = changes_of(c);
    if (changes_nothing(changes, head))
        return false;
    struct page_id id = {r->row.group_page, r->row.region,
                         (uint64_t)r->row.region * REGION_CHUNKS + c->index};
    struct merge m = {.leaf = open_page(b, head, &id), .changed = changes->rewrite};
    for (unsigned i = 0; i < CHUNK_BLOCKS; i++) {
        const struct overlay_block *change = overlay_get(changes, i);
        if (change)
            merge_block(b, &m, i, change);
    }
    place_blocks(b, &m, changes);
    map_add_used(b->map, r, m.used_blocks);
    if (m.changed) {
        release_page(b, m.leaf, head);
        *head = m.leaf->page->pointer[0];
    }
    if (!m.changed || is_uniform(m.leaf->page)) {
        MARK_IF(m.changed, "write-back: a chunk needs no leaf");
        page_cache_unpin(m.leaf);
        return m.changed;
    }
    c->leaf = m.leaf;
    place_page(b, c->leaf, STREAM_MAP);
    *head = (struct pointer){.state = POINTER_DATA}; /* seal() fills in the rest. */
    return true;
}

/* ---- one region ---- */

static void settle(struct batch *b, struct region *r, unsigned chunk)
{
    struct map_group *group = &b->map->group[r->row.group_page];
    if (!bit_get(r->row.stale, chunk))
        return;
    MARK("write-back: a chunk is no longer stale");
    map_set_stale(b->map, r, chunk, false);
    group->settled_chunks = minus_u64(group->settled_chunks, 1);
}

/* Returns the page if it must be written, and unpins it otherwise. */
static struct cached_page *close_heads(struct batch *b, struct region *r, struct cached_page *heads)
{
    map_mark_dirty(b->map, r);
    if (!bits_any(r->row.present, REGION_CHUNKS)) {
        MARK("write-back: a region becomes empty");
        release_page(b, heads, &r->row.heads);
        page_cache_unpin(heads);
        r->row.heads = (struct pointer){0};
        return NULL;
    }
    if (r->row.heads.state != POINTER_DATA || r->row.heads.place != b->last_heads_place ||
        heads->rotten) {
        release_page(b, heads, &r->row.heads);
        place_page(b, heads, STREAM_MAP);
    }
    return heads;
}

/* Prepares the batch's chunks first..last, which belong to one region. */
static void prepare_region(struct batch *b, uint32_t first, uint32_t last)
{
    struct region *r = region_of(b, &b->chunk[first]);
    struct page_id id = {r->row.group_page, r->row.region, PAGE_OF_HEADS};
    struct cached_page *heads = open_page(b, &r->row.heads, &id);
    bool changed = false;
    for (struct batch_chunk *c = &b->chunk[first]; c <= &b->chunk[last]; c++) {
        struct pointer *head = &heads->page->pointer[c->index];
        if (changes_of(c)->settled)
            settle(b, r, c->index);
        if (!prepare_chunk(b, c, r, head))
            continue;
        changed = true;
        bit_assign(r->row.present, c->index, head->state != POINTER_NEVER);
        r->row.changed_at = max_u64(r->row.changed_at, changes_of(c)->changed_at);
    }
    if (changed)
        b->chunk[last].heads = close_heads(b, r, heads);
    else
        page_cache_unpin(heads);
}

/* ---- the whole batch ---- */

/* Lists the write of a changed page, and returns the pointer to it. */
static struct pointer seal_page(struct batch *b, struct cached_page *p)
{
    uint64_t birth = 0;
    for (unsigned i = 0; i < PAGE_POINTERS; i++)
        birth = max_u64(birth, p->page->pointer[i].birth);
    add_write(b, p->self.place, p->page, p, -1);
    return (struct pointer){.place = p->self.place,
                            .state = POINTER_DATA,
                            .birth = birth,
                            .crc = crc32c(p->page, BLOCK_SIZE)};
}

static int by_place(const void *a, const void *b)
{
    uint64_t x = ((const struct batch_write *)a)->place, y = ((const struct batch_write *)b)->place;
    return x < y ? -1 : x > y;
}

/* Sets the pointers to all changed pages, from the leaves up to the rows. */
static int seal(struct batch *b)
{
    for (uint32_t first = 0, last = 0; last < b->n_chunks; last++) {
        struct cached_page *heads = b->chunk[last].heads;
        for (uint32_t k = first; heads && k <= last; k++)
            if (b->chunk[k].leaf)
                heads->page->pointer[b->chunk[k].index] = seal_page(b, b->chunk[k].leaf);
        if (heads) {
            region_of(b, &b->chunk[last])->row.heads = seal_page(b, heads);
            b->last_heads_place = heads->self.place;
        }
        if (ends_region(b, last))
            first = last + 1;
    }
    if (b->n_writes > 1)
        qsort(b->write, b->n_writes, sizeof *b->write, by_place);
    for (uint32_t i = 1; i < b->n_writes && !b->err; i++)
        if (b->write[i].place == b->write[i - 1].place)
            b->err = -EBADMSG;
    return b->err;
}

int batch_prepare(struct batch *b)
{
    assert(b->n_writes == 0);
    for (uint32_t first = 0, last = 0; last < b->n_chunks; last++) {
        if (ends_region(b, last)) {
            prepare_region(b, first, last);
            first = last + 1;
        }
    }
    return seal(b);
}

/* A new place changes the checksums above it. Failures are rare, so all pages are written again.
 * Bad sectors are often adjacent, so each round takes its places from another slab. */
int batch_relocate(struct batch *b)
{
    uint32_t n = b->n_writes;
    b->n_writes = 0;
    allocator_close_slab(b->allocator, STREAM_RUNS);
    for (uint32_t i = 0; i < n; i++) {
        struct batch_write w = b->write[i];
        b->retired_blocks += w.failed;
        if (w.failed && w.block < 0) {
            MARK("write-back: a page of the map gets another place");
            place_page(b, w.page, STREAM_RUNS);
        } else if (w.failed) {
            MARK("write-back: a block gets another place");
            take(b, STREAM_RUNS, 1, &w.place);
            w.page->page->pointer[w.block].place = w.place;
            add_write(b, w.place, w.data, w.page, w.block);
        }
    }
    return seal(b);
}

void batch_clear(struct batch *b)
{
    for (struct batch_chunk *c = b->chunk; c < b->chunk + b->n_chunks; c++) {
        if (c->leaf)
            page_cache_unpin(c->leaf);
        if (c->heads)
            page_cache_unpin(c->heads);
        map_release(&c->hold);
    }
    b->n_chunks = b->n_writes = 0;
}
