/* SPDX-License-Identifier: Apache-2.0 */
/* See batch.h. */
#include "replica/store/write/batch.h"

#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "replica/store/write/merge.h"
#include "base/proto/erasure.h"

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

/* Returns true if chunk i is the batch's last chunk of its region. */
static bool ends_region(const struct batch *b, uint32_t i)
{
    return i + 1 == b->n_chunks || b->chunk[i + 1].changes != b->chunk[i].changes;
}

static struct batch_version *head_of(const struct batch *b, const struct batch_chunk *c)
{
    return &b->version[c->first_version + c->n_versions - 1];
}

/* ---- before the merge ---- */

/* Entries change only the head. The births tell which of its blocks the other versions hold. */
void batch_plan_hold(struct batch_chunk *c)
{
    const struct overlay_chunk *changes = changes_of(c);
    bool all = changes->facts || changes->rewrite || c->changes->anew;
    c->hold = (struct map_hold){.group_page = c->changes->group_page,
                                .chunk = (uint64_t)c->changes->number * REGION_CHUNKS + c->index,
                                .n_chunks = 1,
                                .with_heads = true,
                                .versions = all ? VERSIONS_ALL : VERSIONS_UNSEEN,
                                .view = overlay_has_changes(changes) ? VIEW_HEAD : 0,
                                .views = c->changes->views};
}

bool batch_erases_chunk(const struct batch *b, const struct batch_chunk *c)
{
    uint64_t through = c->changes->omits_through;
    if (through == 0)
        return false;
    return overlay_changed_at(changes_of(c)) <= through &&
           map_head(b->map, region_of(b, c), c->index).birth <= through;
}

/* Only a written chunk has reserved a new leaf, and only for its head. The versions of stable
 * snapshots become empty, so they need none. */
bool batch_erases_blocks(const struct batch_chunk *c)
{
    const struct overlay_region *r = c->changes;
    bool is_temporary = r->omits_through > 0 && r->number >= TEMPORARY_REGION;
    if (!is_temporary)
        return false;

    bool is_written = changes_of(c)->essential && bits_any(changes_of(c)->set, CHUNK_BLOCKS);
    return is_written && views_next(r->views, r->omits_through + 1) == VIEW_HEAD;
}

/* Returns true if the version may lack a block that both the previous and a later version hold.
 * Only a later birth proves that an entry has replaced the block. A repair, in contrast, turns a
 * ZERO with a place into a HOLE with the same birth. `dropped` is the previous version, or NULL if
 * that stays. */
static bool may_interrupt_sharing(const struct map *m, const struct version *v,
                                  const struct version *dropped)
{
    const struct cached_page *leaf = map_leaf(m, &v->pointer),
                             *older = dropped ? map_leaf(m, &dropped->pointer) : NULL;

    for (unsigned i = 0; i < CHUNK_BLOCKS; i++) {
        const struct pointer *p = leaf ? &leaf->page->pointer[i] : &v->pointer,
                             *old = older ? &older->page->pointer[i] : NULL;
        if (p->state == POINTER_UNKNOWN)
            return true;

        bool differs_from_placed_block = old && pointer_has_place(old) && !pointer_equal(old, p);
        if (differs_from_placed_block && (p->state == POINTER_LOST || p->birth <= old->birth))
            return true;
    }
    return false;
}

bool batch_needs_all_versions(const struct batch *b, const struct batch_chunk *c)
{
    struct history h;
    if (c->hold.versions == VERSIONS_ALL)
        return false;
    if (batch_erases_chunk(b, c) || batch_erases_blocks(c))
        return true;

    /* The merge frees a dropped version's block if its neighbors do not hold it. If one of them has
     * a gap, the versions beyond it must be checked too. */
    map_history(b->map, region_of(b, c), c->index, &h);
    for (uint32_t k = map_history_count_current(&h, c->changes->views); k + 1 < h.n; k++) {
        if (!map_history_is_near_unseen(&h, k, c->changes->views))
            continue;
        bool follows_dropped = k > 0 && !map_history_is_seen(&h, k - 1, c->changes->views);
        if (may_interrupt_sharing(b->map, &h.version[k],
                                  follows_dropped ? &h.version[k - 1] : NULL))
            return true;
    }
    return false;
}

/* Returns the buffered blocks of the chunk that will certainly overwrite their old places. */
static uint32_t count_overwrites(const struct batch *b, const struct batch_chunk *c)
{
    const struct overlay_chunk *changes = changes_of(c);

    /* With several layers or with facts, only the merge can tell. */
    if (changes->n_buffered == 0 || changes->earlier || changes->facts || c->changes->anew)
        return 0;

    struct pointer head = map_head(b->map, region_of(b, c), c->index);
    const struct cached_page *leaf = map_leaf(b->map, &head);
    uint32_t n = 0;
    bits_for_each(i, changes->set, CHUNK_BLOCKS) {
        const struct pointer *old = leaf ? &leaf->page->pointer[i] : &head;
        n += overlay_get(changes, i)->buf && pointer_has_place(old) &&
             !views_see(c->changes->views, old->birth, changes->changed_at);
    }
    return n;
}

uint64_t batch_need(const struct batch *b)
{
    uint64_t need = b->table ? TABLE_COPIES * table_pages_count(b->table->next) : 0;
    for (uint32_t k = 0; k < b->n_chunks; k++) {
        const struct batch_chunk *c = &b->chunk[k];
        need += changes_of(c)->need - count_overwrites(b, c);
        need += ends_region(b, k) ? 1u + c->changes->histories : 0;
    }
    return need;
}

/* ---- places ---- */

uint32_t batch_take(struct batch *b, enum allocator_stream stream, uint32_t most,
                    uint64_t *ret_place)
{
    uint32_t n = allocator_take(b->allocator, stream, most, ret_place);
    b->taken_blocks += n;
    if (n > 0)
        return n;

    b->err = b->err ? b->err : -ENOSPC;
    *ret_place = 0;
    return most;
}

void batch_release(struct batch *b, uint64_t place)
{
    if (!allocator_release(b->allocator, place) && !b->err)
        b->err = -EBADMSG;
}

void batch_add_write(struct batch *b, const struct batch_write *w)
{
    b->write = store_reserve(b->write, &b->cap_writes, b->n_writes + 1, sizeof *b->write);
    b->write[b->n_writes++] = *w;
}

void batch_release_page(struct batch *b, struct cached_page *p, const struct pointer *old)
{
    b->replaced_pages += p->rotten;
    page_cache_forget(p);
    if (pointer_has_page(old))
        batch_release(b, old->place);
}

void batch_place_page(struct batch *b, struct cached_page *p, enum allocator_stream stream)
{
    uint64_t place;
    batch_take(b, stream, 1, &place);
    page_cache_move(p, place);
}

struct cached_page *batch_open_page(struct batch *b, const struct pointer *parent,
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

/* ---- one region ---- */

/* Clears the stale mark of a chunk that the resync has finished. */
static void settle(struct batch *b, struct region *r, unsigned chunk)
{
    struct map_group *group = &b->map->group[r->row.group_page];
    if (!bit_get(r->row.stale, chunk))
        return;

    MARK("write-back: a chunk is no longer stale");
    map_set_stale(b->map, r, chunk, false);
    group->settled_chunks = minus_u64(group->settled_chunks, 1);
}

/* Gives a changed page of the region a new place, or frees it if it is empty. Returns the page if
 * it must be written, and unpins it otherwise. */
static struct cached_page *close_page(struct batch *b, struct cached_page *p,
                                      struct pointer *parent, bool empty, uint64_t last_place)
{
    if (empty) {
        batch_release_page(b, p, parent);
        page_cache_unpin(p);
        *parent = (struct pointer){0};
        return NULL;
    }

    /* A page that the previous batch has placed is not in any checkpoint yet, so it keeps its
     * place. */
    if (parent->state != POINTER_DATA || parent->place != last_place || p->rotten) {
        batch_release_page(b, p, parent);
        batch_place_page(b, p, STREAM_MAP);
    }
    return p;
}

/* Prepares the write of the region's page of heads. seal_region() sets its pointers. */
static void change_heads(struct batch *b, struct region *r, struct batch_chunk *last)
{
    struct page_id id = {r->row.group_page, r->row.region, PAGE_OF_HEADS, PAGE_LEAF};
    bool empty = !bits_any(r->row.present, REGION_CHUNKS);
    MARK_IF(empty, "write-back: a region becomes empty");
    last->heads = close_page(b, batch_open_page(b, &r->row.heads, &id), &r->row.heads, empty,
                             b->last_heads_place);
}

/* The same for the page of histories, which is freed if no chunk has a history any more. */
static void change_histories(struct batch *b, struct region *r, struct batch_chunk *first,
                             struct batch_chunk *last)
{
    struct page_id id = {r->row.group_page, r->row.region, PAGE_OF_HISTORIES, PAGE_LEAF};
    struct cached_page *p = batch_open_page(b, &r->row.histories, &id);
    bool empty = true;
    for (const struct batch_chunk *c = first; c <= last; c++)
        if (c->history_changed) /* seal_batch() sets the real pointer. */
            p->page->pointer[c->index] = (struct pointer){.birth = c->n_versions > 1};

    for (unsigned i = 0; i < REGION_CHUNKS; i++)
        empty &= p->page->pointer[i].birth == 0;
    last->histories = close_page(b, p, &r->row.histories, empty, b->last_histories_place);
}

/* A merge drops the versions of deleted snapshots, which may take a page for the history. A chunk
 * that a resync has only settled has reserved none, so its versions wait for the reclaim pass. */
static bool needs_merge(const struct overlay_chunk *changes)
{
    return changes->need > 0 || overlay_has_changes(changes);
}

/* Prepares the batch's chunks first..last, which belong to one region. */
static void prepare_region(struct batch *b, struct batch_chunk *first, struct batch_chunk *last)
{
    struct region *r = region_of(b, first);
    bool heads = false, histories = false, facts = false;

    for (struct batch_chunk *c = first; c <= last; c++) {
        if (changes_of(c)->settled)
            settle(b, r, c->index);
        if (needs_merge(changes_of(c)))
            merge_chunk(b, c, r);

        facts |= changes_of(c)->facts != NULL;
        heads |= c->head_changed;
        histories |= c->history_changed;
        if (!c->head_changed && !c->history_changed)
            continue;

        /* A chunk is present if its head was written, or if it has a frozen version. */
        bool present = head_of(b, c)->v.pointer.state != POINTER_NEVER || c->n_versions > 1;
        heads |= present != bit_get(r->row.present, c->index);
        bit_assign(r->row.present, c->index, present);
        r->row.changed_at = max_u64(r->row.changed_at, overlay_changed_at(changes_of(c)));
    }

    /* If a rotten page of heads became readable again, it would lead to the blocks that were freed
     * with a dropped version, or to outdated blocks that the facts of a resync have not reached. */
    const struct cached_page *old_heads =
        histories || facts ? map_leaf(b->map, &r->row.heads) : NULL;
    bool is_rotten = old_heads && old_heads->rotten;
    MARK_IF(!heads && is_rotten && histories, "write-back: rotten heads go with a version");
    MARK_IF(!heads && is_rotten && facts, "write-back: rotten heads go with an overridden fact");
    heads |= is_rotten;

    if (heads)
        change_heads(b, r, last);
    if (histories)
        change_histories(b, r, first, last);

    /* The count is inexact after damage, but a region without histories has no such blocks. */
    if (!last->histories && r->row.histories.state == POINTER_NEVER)
        map_add_snapshot_blocks(b->map, r, -(int64_t)r->row.snapshot_blocks);
    if (heads || histories)
        map_mark_dirty(b->map, r);
}

/* ---- a table ---- */

/* The two copies of a page come from different slabs, because bad sectors are often adjacent. */
static void prepare_table(struct batch *b)
{
    struct table_pages *t = b->table;
    for (uint32_t i = 0; i < t->n; i++)
        for (unsigned k = 0; k < TABLE_COPIES; k++)
            batch_release(b, t->place[i][k]);

    t->n = table_pages_count(t->next);
    for (uint32_t i = 0; i < t->n; i++)
        for (unsigned k = 0; k < TABLE_COPIES; k++)
            batch_take(b, k == 0 ? STREAM_MAP : STREAM_BLOCKS, 1, &t->place[i][k]);
    b->table_pages = store_alloc_pages(max_u64(t->n, 1));
}

static void seal_table(struct batch *b)
{
    table_pages_encode(b->table, b->table_pages);
    for (uint32_t i = 0; i < b->table->n; i++)
        for (unsigned k = 0; k < TABLE_COPIES; k++)
            batch_add_write(b, &(struct batch_write){.place = b->table->place[i][k],
                                                     .data = (const uint8_t *)&b->table_pages[i],
                                                     .block = -1});
}

static void relocate_table_page(struct batch *b, uint64_t place)
{
    for (uint32_t i = 0; i < b->table->n; i++)
        for (unsigned k = 0; k < TABLE_COPIES; k++)
            if (b->table->place[i][k] == place)
                batch_take(b, STREAM_RUNS, 1, &b->table->place[i][k]);
}

/* ---- the whole batch ---- */

/* Lists the write of a changed page, and returns the pointer to it. */
static struct pointer seal_page(struct batch *b, struct cached_page *p)
{
    uint64_t birth = 0;
    for (unsigned i = 0; i < PAGE_POINTERS; i++)
        birth = max_u64(birth, p->page->pointer[i].birth);
    batch_add_write(
        b, &(struct batch_write){
               .place = p->self.place, .data = (const uint8_t *)p->page, .page = p, .block = -1});
    return (struct pointer){.place = p->self.place,
                            .state = POINTER_DATA,
                            .birth = birth,
                            .crc = crc32c(p->page, BLOCK_SIZE)};
}

/* Returns the chunk's pointer for the page of histories. */
static struct pointer seal_history(struct batch *b, const struct batch_chunk *c)
{
    const struct batch_version *v = &b->version[c->first_version];
    if (!c->history)
        return c->n_versions > 1 ? version_pack(&v->v) : (struct pointer){0};

    assert(c->n_versions <= PAGE_POINTERS + 1);
    *c->history->page = (struct map_page){0};
    for (uint32_t i = 0; i + 1 < c->n_versions; i++)
        c->history->page->pointer[i] = version_pack(&v[i].v);

    struct pointer p = seal_page(b, c->history);
    p.state = POINTER_HISTORY;
    return p;
}

/* Lists the writes of a region's pages. A page comes after its children, because its pointers hold
 * their checksums. */
static void seal_region(struct batch *b, const struct batch_chunk *first,
                        const struct batch_chunk *last)
{
    struct region_row *row = &region_of(b, last)->row;
    for (const struct batch_chunk *c = first; c <= last; c++) {
        for (uint32_t i = c->first_version; i < c->first_version + c->n_versions; i++)
            if (b->version[i].leaf)
                b->version[i].v.pointer = seal_page(b, b->version[i].leaf);
        if (last->heads && c->head_changed)
            last->heads->page->pointer[c->index] = head_of(b, c)->v.pointer;
        if (last->histories && c->history_changed)
            last->histories->page->pointer[c->index] = seal_history(b, c);
    }

    if (last->heads) {
        row->heads = seal_page(b, last->heads);
        b->last_heads_place = row->heads.place;
    }
    if (last->histories) {
        row->histories = seal_page(b, last->histories);
        b->last_histories_place = row->histories.place;
    }
}

static int by_place(const void *a, const void *b)
{
    uint64_t x = ((const struct batch_write *)a)->place, y = ((const struct batch_write *)b)->place;
    return x < y ? -1 : x > y;
}

/* Sets the pointers to all changed pages, from the leaves up to the rows. */
static int seal_batch(struct batch *b)
{
    for (uint32_t first = 0, last = 0; last < b->n_chunks; last++) {
        if (ends_region(b, last)) {
            seal_region(b, &b->chunk[first], &b->chunk[last]);
            first = last + 1;
        }
    }

    if (b->table)
        seal_table(b);

    /* A place that is written twice has two owners, so the map is invalid. */
    if (b->n_writes > 1)
        qsort(b->write, b->n_writes, sizeof *b->write, by_place);
    for (uint32_t i = 1; i < b->n_writes && !b->err; i++)
        if (b->write[i].place == b->write[i - 1].place)
            b->err = -EBADMSG;
    return b->err;
}

int batch_prepare(struct batch *b)
{
    uint64_t limit = b->taken_blocks + batch_need(b);
    assert(b->n_writes == 0);

    for (uint32_t first = 0, last = 0; last < b->n_chunks; last++) {
        if (ends_region(b, last)) {
            prepare_region(b, &b->chunk[first], &b->chunk[last]);
            first = last + 1;
        }
    }
    if (b->table)
        prepare_table(b);

    b->overdrawn_blocks += minus_u64(b->taken_blocks, limit);
    return seal_batch(b);
}

/* Gives a block whose write has failed another place. Each version that holds the block has a
 * changed leaf, so all pointers to it are in memory. */
static void relocate_block(struct batch *b, struct batch_write w)
{
    uint64_t failed = w.place;
    batch_take(b, STREAM_RUNS, 1, &w.place);
    for (struct batch_version *v = &b->version[w.chunk->first_version]; v <= head_of(b, w.chunk);
         v++) {
        struct pointer *p = v->leaf ? &v->leaf->page->pointer[w.block] : NULL;
        if (p && pointer_has_place(p) && p->place == failed)
            p->place = w.place;
    }

    w.failed = false;
    batch_add_write(b, &w);
}

/* A new place changes the checksums above it. Failures are rare, so all pages are written again.
 * Bad sectors are often adjacent, so each attempt takes its places from another slab. */
int batch_relocate(struct batch *b)
{
    uint32_t n = b->n_writes;
    b->n_writes = 0;
    allocator_close_slab(b->allocator, STREAM_RUNS);

    for (uint32_t i = 0; i < n; i++) {
        struct batch_write w = b->write[i];
        b->retired_blocks += w.failed;
        if (w.failed && w.page) {
            MARK("write-back: a page of the map gets another place");
            batch_place_page(b, w.page, STREAM_RUNS);
        } else if (w.failed && w.chunk) {
            MARK("write-back: a block gets another place");
            relocate_block(b, w);
        } else if (w.failed) {
            relocate_table_page(b, w.place);
        }
    }

    return seal_batch(b);
}

static void unpin(struct cached_page *p)
{
    if (p)
        page_cache_unpin(p);
}

void batch_clear(struct batch *b)
{
    for (uint32_t i = 0; i < b->n_versions; i++)
        unpin(b->version[i].leaf);
    for (struct batch_chunk *c = b->chunk; c < b->chunk + b->n_chunks; c++) {
        unpin(c->history);
        unpin(c->heads);
        unpin(c->histories);
        map_release(&c->hold);
    }

    free(b->table_pages);
    b->table_pages = NULL;
    b->table = NULL;
    b->n_chunks = b->n_writes = b->n_versions = 0;
}

void batch_free(struct batch *b)
{
    batch_clear(b);
    free(b->write);
    free(b->version);
    free(b->scratch);
}
