/* SPDX-License-Identifier: Apache-2.0 */
/* See map.h. */
#include "replica/store/map/map.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "base/proto/erasure.h"

/* The number of reads that one hold has in flight. */
#define HOLD_READS_MAX 16u

/* Gives a rotten page, whose pointers are all UNKNOWN, the form that its role needs, and reports
 * the chunks whose head is lost. One unknown version stands for all versions of a lost history. */
static void on_rotten(void *user, struct cached_page *p)
{
    struct map *m = user;
    struct pointer unknown = p->page->pointer[0];
    struct pointer history = version_pack(&(struct version){unknown, unknown.birth});

    /* The page belongs to a single chunk. */
    if (p->id.chunk < PAGE_OF_HISTORIES) {
        if (p->id.role == PAGE_HISTORY)
            *p->page = (struct map_page){.pointer[0] = history};
        if (p->id.role == PAGE_LEAF)
            m->cb.on_rotten(m->cb.user, p->id.group_page, p->id.chunk);
        return;
    }

    /* The page belongs to a region. Its row tells which chunks were never written. */
    const struct region *r = map_find_region(m, p->id.group_page, p->id.region);
    *p->page = (struct map_page){0};
    bits_for_each(i, r->row.present, REGION_CHUNKS)
        p->page->pointer[i] = p->id.chunk == PAGE_OF_HEADS ? unknown : history;

    if (p->id.chunk == PAGE_OF_HISTORIES)
        return;
    bits_for_each(i, r->row.present, REGION_CHUNKS)
        m->cb.on_rotten(m->cb.user, p->id.group_page, (uint64_t)p->id.region * REGION_CHUNKS + i);
}

void map_init(struct map *m, struct store_env *env, const struct extents *extents,
              struct prober *prober, const struct meta_geometry *g, const struct map_callbacks *cb)
{
    *m = (struct map){
        .cb = *cb, .n_groups = g->group_pages, .n_rows = g->region_pages * ROWS_PER_PAGE};
    m->group = must_calloc(m->n_groups, sizeof *m->group);
    m->table = must_calloc(m->n_rows, sizeof(struct region *));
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

/* Returns the group's counter for the row's blocks. Temporary fragments have their own counter. */
static uint64_t *total_for(struct map_group *group, const struct region_row *row, uint64_t *usual)
{
    return row->region >= TEMPORARY_REGION ? &group->temporary_blocks : usual;
}

/* Creates a region that has this index in the table, and the position `at` in its group. */
static struct region *insert(struct map *m, const struct region_row *row, uint32_t index,
                             uint32_t at)
{
    struct map_group *group = &m->group[row->group_page];
    struct region *r = must_calloc(1, sizeof *r);
    *r = (struct region){.row = *row, .changed_at = row->changed_at, .index = index};
    group->ref = store_reserve(group->ref, &group->cap, group->n + 1, sizeof *group->ref);
    memmove(group->ref + at + 1, group->ref + at, (group->n++ - at) * sizeof *group->ref);
    group->ref[at] = (struct region_ref){row->region, r};

    *total_for(group, row, &group->used_blocks) += row->used_blocks;
    *total_for(group, row, &group->snapshot_blocks) += row->snapshot_blocks;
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
        bool histories = row->histories.state != POINTER_NEVER;
        if (!present && !bits_any(row->stale, REGION_CHUNKS))
            continue;

        if (row->group_page >= m->n_groups || row->region >= GROUP_BLOCKS_MAX / REGION_BLOCKS)
            return "has invalid values";

        /* A row has a page of heads exactly if a chunk is present, and histories only then. */
        bool heads_are_valid = row->heads.state == (present ? POINTER_DATA : POINTER_NEVER);
        bool histories_are_valid = !histories || (present && row->histories.state == POINTER_DATA);
        if (!heads_are_valid || !histories_are_valid)
            return "has invalid values";

        if (present && !allocator_is_mapped(m->cache.allocator, row->heads.place))
            return "refers to a block that is not in use";
        if (histories && !allocator_is_mapped(m->cache.allocator, row->histories.place))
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
        if (!r || map_region_is_empty(r))
            continue;
        /* The next start would refuse a row that breaks this condition. */
        assert(bits_any(r->row.present, REGION_CHUNKS) == (r->row.heads.state == POINTER_DATA));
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
    assert(map_region_is_empty(r) && group->ref[at].region == r);
    memmove(group->ref + at, group->ref + at + 1, (--group->n - at) * sizeof *group->ref);

    *total_for(group, &r->row, &group->used_blocks) -= r->row.used_blocks;
    *total_for(group, &r->row, &group->snapshot_blocks) -= r->row.snapshot_blocks;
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
    m->group[r->row.group_page].stale_chunks += stale ? 1 : UINT64_MAX; /* That is +1 or -1. */
    map_mark_dirty(m, r);
}

uint64_t map_next_stale(const struct map *m, uint32_t group_page, uint64_t chunk)
{
    const struct map_group *group = &m->group[group_page];
    for (uint32_t k = map_lower_bound(group, chunk / REGION_CHUNKS); k < group->n; k++) {
        uint64_t first = (uint64_t)group->ref[k].number * REGION_CHUNKS;
        uint32_t i = bits_next(group->ref[k].region->row.stale, (uint32_t)minus_u64(chunk, first),
                               REGION_CHUNKS);
        if (i < REGION_CHUNKS)
            return first + i;
    }
    return UINT64_MAX;
}

static void add_count(uint32_t *of_row, uint64_t *of_group, int64_t blocks)
{
    if (blocks < -(int64_t)*of_row) /* The counts are only for information. */
        blocks = -(int64_t)*of_row;
    *of_row += (uint32_t)blocks;
    *of_group += (uint64_t)blocks;
}

void map_add_used(struct map *m, struct region *r, int64_t blocks)
{
    struct map_group *group = &m->group[r->row.group_page];
    add_count(&r->row.used_blocks, total_for(group, &r->row, &group->used_blocks), blocks);
}

void map_add_snapshot_blocks(struct map *m, struct region *r, int64_t blocks)
{
    struct map_group *group = &m->group[r->row.group_page];
    add_count(&r->row.snapshot_blocks, total_for(group, &r->row, &group->snapshot_blocks), blocks);
}

/* ---- pointers ---- */

struct cached_page *map_leaf(const struct map *m, const struct pointer *head)
{
    if (!pointer_has_page(head))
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

struct pointer map_history_pointer(const struct map *m, const struct region *r, unsigned chunk)
{
    if (!r || !bit_get(r->row.present, chunk) || r->row.histories.state != POINTER_DATA)
        return (struct pointer){0};
    return map_leaf(m, &r->row.histories)->page->pointer[chunk];
}

/* Returns the chunk's packed versions, which end at a pointer with birth 0 or after *ret_most. */
static const struct pointer *packed_versions(const struct map *m, const struct pointer *history,
                                             unsigned *ret_most)
{
    *ret_most = history->state == POINTER_HISTORY ? PAGE_POINTERS : 1;
    return history->state == POINTER_HISTORY ? map_leaf(m, history)->page->pointer : history;
}

struct pointer map_version(const struct map *m, const struct region *r, unsigned chunk,
                           uint64_t view)
{
    /* The birth of a packed version is its `until`, and the birth of a pointer to histories is the
     * highest of those. A later view sees the head. */
    if (!r || view > r->row.histories.birth)
        return map_head(m, r, chunk);

    struct pointer history = map_history_pointer(m, r, chunk);
    unsigned most = 0;
    const struct pointer *p = view <= history.birth ? packed_versions(m, &history, &most) : NULL;
    for (unsigned i = 0; i < most; i++)
        if (p[i].birth >= view)
            return version_unpack(&p[i]).pointer;

    return map_head(m, r, chunk);
}

void map_history(const struct map *m, const struct region *r, unsigned chunk, struct history *ret)
{
    struct pointer history = map_history_pointer(m, r, chunk);
    unsigned most, n = 0;
    const struct pointer *p = packed_versions(m, &history, &most);

    /* The packed versions end where `until` stops rising. */
    for (; n < most && p[n].birth > (n > 0 ? ret->version[n - 1].until : 0); n++)
        ret->version[n] = version_unpack(&p[n]);

    ret->version[n] = (struct version){map_head(m, r, chunk), VIEW_HEAD};
    ret->n = n + 1;
}

uint32_t map_history_count_current(const struct history *h, const struct views *views)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < views_count(views) && views->slot[i] <= h->version[n].until; i++)
        n += views->slot[i] == h->version[n].until;
    return n;
}

/* ---- holds ---- */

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

    /* A page that was read for a single use must not displace more useful pages. The last unpin may
     * have freed it, so it is looked up again. */
    struct cached_page *left = h->once && pin->was_read ? page_cache_find(cache, place) : NULL;
    if (left)
        page_cache_chill(left);
}

static bool may_recover(const struct cached_page *p)
{
    return p && p->rotten && p->failed_ns;
}

bool map_hold_may_recover(const struct map_hold *h)
{
    for (uint32_t i = 0; i < n_pins(h); i++)
        if (may_recover(h->pin[i].page))
            return true;
    for (uint32_t i = 0; i < h->n_past; i++)
        if (may_recover(h->past[i].page))
            return true;
    return false;
}

bool map_hold_may_be_last_copy(const struct map_hold *h)
{
    const struct map_callbacks *cb = &h->map->cb;
    return cb->may_be_last_copy && cb->may_be_last_copy(cb->user, h->group_page);
}

/* One attempt to pin all pages of a hold. */
struct search {
    struct map_hold *hold;
    struct cached_page *awaited; /* The first page that is still being read. */
    uint32_t reads, n_past;
};

/* Makes `pin` hold the page that `to` points to. Returns true if the page is in memory. */
static bool pin_page(struct search *s, struct held_page *pin, const struct pointer *to,
                     const struct page_id *id)
{
    struct cached_page *p = pin->page;

    /* The pin from an earlier attempt is outdated if write-back has moved or dropped its page. */
    if (!p || !p->listed || p->self.place != to->place) {
        p = page_cache_get(&s->hold->map->cache, to, id);
        /* An I/O error may have passed. The page can be read again only while it has no other
         * user. */
        if (may_recover(p) && p->pins == 1 &&
            io_now(p->cache->env->reactor) - p->failed_ns >= MAP_RETRY_NS)
            page_cache_retry(p);
        unpin(s->hold, pin);
        *pin = (struct held_page){.page = p, .was_read = p->reading};
    }

    s->reads += p->reading;
    if (p->reading && !s->awaited)
        s->awaited = p;
    return !p->reading;
}

/* Like pin_page(), for the next page that is reached through the histories. */
static bool pin_past(struct search *s, const struct pointer *to, const struct page_id *id)
{
    struct map_hold *h = s->hold;
    h->past = store_reserve(h->past, &h->cap_past, s->n_past + 1, sizeof *h->past);
    h->n_past = (uint32_t)max_u64(h->n_past, s->n_past + 1);
    return pin_page(s, &h->past[s->n_past++], to, id);
}

/* Pins the pages that list the chunk's versions from `view` on. Returns true if they are in
 * memory. */
static bool pin_history(struct search *s, const struct region *r, uint64_t chunk, uint64_t view)
{
    struct page_id id = {r->row.group_page, r->row.region, PAGE_OF_HISTORIES, PAGE_LEAF};
    if (r->row.histories.state != POINTER_DATA || view > r->row.histories.birth)
        return true;
    if (!pin_past(s, &r->row.histories, &id))
        return false;

    struct pointer history = map_history_pointer(s->hold->map, r, chunk % REGION_CHUNKS);
    id.chunk = chunk;
    id.role = PAGE_HISTORY;
    return history.state != POINTER_HISTORY || view > history.birth || pin_past(s, &history, &id);
}

static void pin_leaf(struct search *s, uint64_t chunk, const struct pointer *to, bool is_head)
{
    struct map_hold *h = s->hold;
    struct page_id id = {h->group_page, (uint32_t)(chunk / REGION_CHUNKS), chunk,
                         is_head ? PAGE_LEAF : PAGE_FROZEN_LEAF};
    if (to->state != POINTER_DATA)
        return;
    if (is_head)
        pin_page(s, &h->pin[2 + chunk - h->chunk], to, &id);
    else
        pin_past(s, to, &id);
}

/* Pins the leaves of the versions that a hold with VERSIONS_ALL or VERSIONS_UNSEEN covers. */
static void pin_versions(struct search *s, const struct region *r, uint64_t chunk)
{
    const struct map_hold *h = s->hold;
    struct history history;
    map_history(h->map, r, chunk % REGION_CHUNKS, &history);
    uint32_t first =
        h->versions == VERSIONS_ALL ? 0 : map_history_count_current(&history, h->views);
    for (uint32_t i = first; i < history.n && s->reads < HOLD_READS_MAX; i++) {
        bool is_head = i + 1 == history.n;
        bool is_requested = h->versions == VERSIONS_ALL || (is_head && h->view == VIEW_HEAD);
        if (is_requested || map_history_is_near_unseen(&history, i, h->views))
            pin_leaf(s, chunk, &history.version[i].pointer, is_head);
    }
}

/* Pins a chunk's pages from the top down: the heads, the history and the leaves. It stops at a page
 * that is still being read, because that page has the pointers to the next level. */
static void pin_chunk(struct search *s, const struct region *r, uint64_t chunk)
{
    struct map_hold *h = s->hold;
    struct page_id id = {h->group_page, r->row.region, PAGE_OF_HEADS, PAGE_LEAF};
    if (!pin_page(s, &h->pin[id.region != h->chunk / REGION_CHUNKS], &r->row.heads, &id))
        return;

    struct pointer head = map_head(h->map, r, chunk % REGION_CHUNKS);
    if (h->born_after > 0 && head.birth <= h->born_after)
        return;

    /* A hold for several versions needs the whole history, which begins at slot 0. */
    uint64_t view = 0;
    if (h->versions == VERSIONS_OF_VIEW)
        view = h->view ? h->view : VIEW_HEAD;
    if (!pin_history(s, r, chunk, view) || h->heads_only)
        return;

    if (h->versions != VERSIONS_OF_VIEW) {
        pin_versions(s, r, chunk);
        return;
    }

    struct pointer version = map_version(h->map, r, chunk % REGION_CHUNKS, view);
    pin_leaf(s, chunk, &version, pointer_equal(&version, &head));
}

/* Returns true if all pages of the hold are in memory, and otherwise waits for a missing page. It
 * begins from the start each time, because write-back may have changed the map during a wait. */
static bool try_hold(struct map_hold *h)
{
    struct search s = {.hold = h};
    for (uint64_t chunk = h->chunk; chunk < h->chunk + h->n_chunks && s.reads < HOLD_READS_MAX;
         chunk++) {
        const struct region *r = map_find_region(h->map, h->group_page, chunk / REGION_CHUNKS);
        if (r && r->row.heads.state == POINTER_DATA &&
            (h->with_heads || bit_get(r->row.present, chunk % REGION_CHUNKS)))
            pin_chunk(&s, r, chunk);
    }

    if (s.awaited)
        page_cache_wait(s.awaited, &h->waiter);
    return !s.awaited;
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
                                            : must_calloc(n_pins(h), sizeof *h->pin);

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

    for (uint32_t i = h->n_past; i-- > 0;)
        unpin(h, &h->past[i]);
    free(h->past);
    h->past = NULL;
    h->n_past = h->cap_past = 0;

    for (uint32_t i = n_pins(h); i-- > 0;)
        unpin(h, &h->pin[i]);
    if (h->pin != h->few)
        free(h->pin);

    h->map = NULL;
}
