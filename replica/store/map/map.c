/* SPDX-License-Identifier: Apache-2.0 */
/* See map.h. */
#include "replica/store/map/map.h"

#include <stdlib.h>

/* The number of reads that one hold has in flight. */
#define HOLD_READS_MAX 16u

/* The row tells which chunks of a rotten page of heads were never written. */
static void on_rotten(void *user, struct cached_page *p)
{
    struct map *m = user;
    if (p->id.chunk != PAGE_OF_HEADS) {
        m->cb.on_rotten(m->cb.user, p->id.group_page, p->id.chunk);
        return;
    }
    const struct region *r = map_find_region(m, p->id.group_page, p->id.region);
    for (unsigned i = 0; i < REGION_CHUNKS; i++)
        if (!bit_get(r->row.present, i))
            p->page->pointer[i] = (struct pointer){0};
    bits_for_each(i, r->row.present, REGION_CHUNKS)
        m->cb.on_rotten(m->cb.user, p->id.group_page, (uint64_t)p->id.region * REGION_CHUNKS + i);
}

void map_init(struct map *m, struct store_env *env, const struct extents *extents,
              struct prober *prober, const struct meta_geometry *g, const struct map_callbacks *cb)
{
    *m = (struct map){
        .cb = *cb, .n_groups = g->group_pages, .n_rows = g->region_pages * ROWS_PER_PAGE};
    m->group = store_calloc(m->n_groups, sizeof *m->group);
    m->table = store_calloc(m->n_rows, sizeof(struct region *));
    list_init(&m->holds);
    page_cache_init(&m->cache, env, extents, prober, on_rotten, m);
}

void map_free(struct map *m)
{
    list_for_each_safe(n, &m->holds)
        map_release(container_of(n, struct map_hold, link));
    for (uint32_t i = 0; i < m->n_groups; i++) {
        for (uint32_t k = 0; k < m->group[i].n; k++)
            free(m->group[i].ref[k].region);
        free(m->group[i].ref);
    }
    free(m->group);
    free(m->table);
    page_cache_free(&m->cache);
}

/* ---- regions ---- */

static struct region *insert(struct map *m, const struct region_row *row, uint32_t index,
                             uint32_t at)
{
    struct map_group *group = &m->group[row->group_page];
    struct region *r = store_calloc(1, sizeof *r);
    *r = (struct region){.row = *row, .changed_at = row->changed_at, .index = index};
    group->ref = store_reserve(group->ref, &group->cap, group->n + 1, sizeof *group->ref);
    memmove(group->ref + at + 1, group->ref + at, (group->n++ - at) * sizeof *group->ref);
    group->ref[at] = (struct region_ref){row->region, r};
    group->used_blocks += row->used_blocks;
    group->stale_chunks += bits_count(row->stale, REGION_CHUNKS);
    m->table[index] = r;
    m->n_used++;
    return r;
}

const char *map_load_page(struct map *m, uint32_t page, const struct regions_page *p)
{
    for (uint32_t i = 0; i < ROWS_PER_PAGE; i++) {
        const struct region_row *row = &p->row[i];
        bool present = bits_any(row->present, REGION_CHUNKS);
        if (!present && !bits_any(row->stale, REGION_CHUNKS))
            continue;
        if (row->group_page >= m->n_groups || row->region >= GROUP_BLOCKS_MAX / REGION_BLOCKS ||
            row->heads.state != (present ? POINTER_DATA : POINTER_NEVER))
            return "has invalid values";
        if (present && !allocator_is_mapped(m->cache.allocator, row->heads.place))
            return "refers to a block that is not in use";
        insert(m, row, page * ROWS_PER_PAGE + i, m->group[row->group_page].n);
    }
    return NULL;
}

static int by_number(const void *a, const void *b)
{
    uint32_t x = ((const struct region_ref *)a)->number, y = ((const struct region_ref *)b)->number;
    return x < y ? -1 : x > y;
}

const char *map_loaded(struct map *m)
{
    for (struct map_group *group = m->group; group < m->group + m->n_groups; group++) {
        if (group->n > 1)
            qsort(group->ref, group->n, sizeof *group->ref, by_number);
        for (uint32_t i = 1; i < group->n; i++)
            if (group->ref[i].number == group->ref[i - 1].number)
                return "lists a region twice";
    }
    return NULL;
}

void map_fill_page(const struct map *m, uint32_t page, struct regions_page *ret)
{
    for (uint32_t i = 0; i < ROWS_PER_PAGE; i++) {
        const struct region *r = m->table[page * ROWS_PER_PAGE + i];
        if (r && !region_is_empty(r))
            ret->row[i] = r->row;
    }
}

uint32_t map_lower_bound(const struct map_group *group, uint64_t number)
{
    /* In a volume that was written everywhere, region n has index n. */
    if (number < group->n && group->ref[number].number == number)
        return (uint32_t)number;
    uint32_t low = 0, high = group->n;
    while (low < high) {
        uint32_t middle = low + (high - low) / 2;
        if (group->ref[middle].number < number)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

struct region *map_find_region(const struct map *m, uint32_t group_page, uint64_t number)
{
    const struct map_group *group = &m->group[group_page];
    uint32_t at = map_lower_bound(group, number);
    return at < group->n && group->ref[at].number == number ? group->ref[at].region : NULL;
}

struct region *map_make_region(struct map *m, uint32_t group_page, uint64_t number)
{
    assert(number < GROUP_BLOCKS_MAX / REGION_BLOCKS);
    struct region *r = map_find_region(m, group_page, number);
    if (r || map_free_rows(m) == 0)
        return r;
    while (m->table[m->first_free])
        m->first_free++;
    struct region_row row = {.group_page = group_page, .region = (uint32_t)number};
    return insert(m, &row, m->first_free, map_lower_bound(&m->group[group_page], number));
}

void map_remove_region(struct map *m, struct region *r)
{
    struct map_group *group = &m->group[r->row.group_page];
    uint32_t at = map_lower_bound(group, r->row.region);
    assert(region_is_empty(r) && group->ref[at].region == r);
    memmove(group->ref + at, group->ref + at + 1, (--group->n - at) * sizeof *group->ref);
    group->used_blocks -= r->row.used_blocks;
    if (group->n == 0) {
        free(group->ref);
        *group = (struct map_group){0};
    }
    m->table[r->index] = NULL;
    m->n_used--;
    m->first_free = (uint32_t)min_u64(m->first_free, r->index);
    free(r);
}

void map_mark_dirty(struct map *m, const struct region *r)
{
    m->cb.on_dirty(m->cb.user, r->index / ROWS_PER_PAGE);
}

void map_set_stale(struct map *m, struct region *r, unsigned chunk, bool stale)
{
    if (bit_get(r->row.stale, chunk) == stale)
        return;
    bit_assign(r->row.stale, chunk, stale);
    m->group[r->row.group_page].stale_chunks += stale ? 1 : UINT64_MAX;
    map_mark_dirty(m, r);
}

void map_add_used(struct map *m, struct region *r, int64_t blocks)
{
    if (blocks < -(int64_t)r->row.used_blocks) /* The count is only for information. */
        blocks = -(int64_t)r->row.used_blocks;
    r->row.used_blocks += (uint32_t)blocks;
    m->group[r->row.group_page].used_blocks += (uint64_t)blocks;
}

/* ---- pointers ---- */

struct cached_page *map_leaf(const struct map *m, const struct pointer *head)
{
    if (head->state != POINTER_DATA)
        return NULL;
    struct cached_page *p = page_cache_find(&m->cache, head->place);
    assert(p && !p->reading && p->pins > 0);
    return p;
}

struct cached_page *map_heads(const struct map *m, const struct region *r)
{
    return map_leaf(m, &r->row.heads);
}

struct pointer map_head(const struct map *m, const struct region *r, unsigned chunk)
{
    if (!r || !bit_get(r->row.present, chunk))
        return (struct pointer){0};
    return map_heads(m, r)->page->pointer[chunk];
}

/* A hold has a pin for the heads of its first and its second region, and one for each leaf. */
static uint32_t n_pins(const struct map_hold *h)
{
    return 2 + (h->heads_only ? 0 : h->n_chunks);
}

static void unpin(const struct map_hold *h, struct held_page *pin)
{
    struct page_cache *cache = &h->map->cache;
    if (!pin->page)
        return;
    uint64_t place = pin->page->self.place;
    page_cache_unpin(pin->page);
    struct cached_page *left = h->once && pin->was_read ? page_cache_find(cache, place) : NULL;
    if (left)
        page_cache_chill(left);
}

static struct cached_page *pin_page(struct map_hold *h, uint32_t i, const struct pointer *to,
                                    const struct page_id *id)
{
    struct held_page *pin = &h->pin[i];
    if (pin->page && pin->page->listed && pin->page->self.place == to->place)
        return pin->page;
    struct cached_page *p = page_cache_get(&h->map->cache, to, id);
    unpin(h, pin);
    *pin = (struct held_page){.page = p, .was_read = p->reading};
    return p;
}

/* Pins the pages of the range, and returns the first that is still being read, or NULL. It begins
 * from the start each time, because write-back may have changed the map during a wait. */
static struct cached_page *pin_range(struct map_hold *h)
{
    struct cached_page *awaited = NULL;
    uint32_t reads = 0;
    for (uint32_t i = 0; i < h->n_chunks && reads < HOLD_READS_MAX; i++) {
        uint64_t chunk = h->chunk + i, number = chunk / REGION_CHUNKS;
        const struct region *r = map_find_region(h->map, h->group_page, number);
        if (!r || r->row.heads.state != POINTER_DATA ||
            !(h->with_heads || bit_get(r->row.present, chunk % REGION_CHUNKS)))
            continue;
        struct page_id id = {h->group_page, r->row.region, PAGE_OF_HEADS};
        struct cached_page *p = pin_page(h, number != h->chunk / REGION_CHUNKS, &r->row.heads, &id);
        const struct pointer *head = &p->page->pointer[chunk % REGION_CHUNKS];
        id.chunk = chunk;
        if (!p->reading && !h->heads_only && head->state == POINTER_DATA)
            p = pin_page(h, 2 + i, head, &id);
        reads += p->reading;
        if (p->reading && !awaited)
            awaited = p;
    }
    return awaited;
}

static bool try_hold(struct map_hold *h)
{
    struct cached_page *awaited = pin_range(h);
    if (awaited)
        page_cache_wait(awaited, &h->waiter);
    return !awaited;
}

static void on_page(struct page_waiter *w)
{
    struct map_hold *h = container_of(w, struct map_hold, waiter);
    if (try_hold(h))
        h->fn(h);
}

bool map_hold(struct map *m, struct map_hold *h)
{
    assert(!h->map && h->n_chunks >= 1 && h->n_chunks <= REGION_CHUNKS);
    h->map = m;
    h->pin = n_pins(h) <= ARRAY_LEN(h->few) ? memset(h->few, 0, sizeof h->few)
                                            : store_calloc(n_pins(h), sizeof *h->pin);
    h->waiter.fn = on_page;
    list_init(&h->waiter.link);
    list_push_back(&m->holds, &h->link);
    return try_hold(h);
}

void map_release(struct map_hold *h)
{
    if (!h->map)
        return;
    list_remove(&h->waiter.link);
    list_remove(&h->link);
    for (uint32_t i = n_pins(h); i-- > 0;)
        unpin(h, &h->pin[i]);
    if (h->pin != h->few)
        free(h->pin);
    h->map = NULL;
}
