/* SPDX-License-Identifier: Apache-2.0 */
/* See page_cache.h. */
#include "replica/store/map/page_cache.h"

#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "base/util/must.h"

void page_cache_init(struct page_cache *c, struct store_env *env, const struct extents *extents,
                     struct prober *prober, void (*on_rotten)(void *user, struct cached_page *p),
                     void *user)
{
    *c = (struct page_cache){.env = env,
                             .extents = extents,
                             .allocator = extents->allocator,
                             .prober = prober,
                             .on_rotten = on_rotten,
                             .user = user,
                             .arena = arena_new(UINT64_MAX),
                             .n_max = env->options.map_cache_bytes / CACHED_PAGE_BYTES};
    if (!c->arena)
        must_fail();
    list_init(&c->lru);
    list_init(&c->pinned);
}

static void page_free(struct cached_page *p)
{
    page_cache_forget(p);
    list_remove(&p->link);
    p->cache->n_pages--;
    buf_unref(p->buf);
    buf_unref(p->check_buf);
    free(p);
}

void page_cache_free(struct page_cache *c)
{
    list_for_each_safe(n, &c->lru)
        page_free(container_of(n, struct cached_page, link));
    list_for_each_safe(n, &c->pinned)
        page_free(container_of(n, struct cached_page, link));
    hash_free(&c->by_place);
    arena_free(c->arena);
}

void page_cache_pin(struct cached_page *p)
{
    if (p->pins++ > 0)
        return;
    list_remove(&p->link);
    list_push_back(&p->cache->pinned, &p->link);
}

void page_cache_unpin(struct cached_page *p)
{
    struct page_cache *c = p->cache;
    assert(p->pins > 0);
    if (--p->pins > 0)
        return;

    list_remove(&p->link);
    list_push_back(&c->lru, &p->link);

    /* A page without a place cannot be found again. */
    if (!p->listed)
        page_free(p);

    /* Evict the least recently used pages while the cache is above its limit. */
    while (c->n_pages > c->n_max && !list_empty(&c->lru))
        page_free(container_of(list_pop_front(&c->lru), struct cached_page, link));
}

void page_cache_chill(struct cached_page *p)
{
    if (p->pins > 0)
        return;
    list_remove(&p->link);
    list_push_front(&p->cache->lru, &p->link);
}

struct cached_page *page_cache_new(struct page_cache *c, const struct page_id *id)
{
    struct cached_page *p = must_calloc(1, sizeof *p);
    p->cache = c;
    p->id = *id;
    p->buf = buf_alloc_must(c->arena, BLOCK_SIZE);
    p->page = (struct map_page *)(void *)p->buf->data;
    list_init(&p->link);
    list_init(&p->waiters);
    c->n_pages++;
    page_cache_pin(p);
    return p;
}

void page_cache_forget(struct cached_page *p)
{
    if (p->bad_on_disk) { /* It no longer needs the pin from on_read(). */
        p->bad_on_disk = false;
        p->pins--;
    }
    if (p->listed)
        hash_remove(&p->cache->by_place, p->self.place);
    p->listed = false;
}

void page_cache_move(struct cached_page *p, uint64_t place)
{
    assert(p->pins > 0);
    struct cached_page *other = page_cache_find(p->cache, place);
    if (other) /* Only an invalid map names a place twice. */
        page_cache_forget(other);
    page_cache_forget(p);

    p->self.place = place;
    p->listed = true;
    p->rotten = false;
    hash_put(&p->cache->by_place, place, p);
}

/* ---- reading ---- */

/* A page with the right checksum can still be invalid, if the disk was tampered with. */
static bool pointer_is_valid(const struct cached_page *p, const struct pointer *to)
{
    bool of_blocks = p->id.chunk < PAGE_OF_HISTORIES && p->id.role != PAGE_HISTORY;
    unsigned state_max = p->id.chunk == PAGE_OF_HISTORIES ? POINTER_HISTORY : POINTER_UNKNOWN;
    if (to->state > state_max || (to->state == POINTER_ZERO && !of_blocks))
        return false;

    return !(pointer_has_place(to) || pointer_has_page(to)) ||
           allocator_is_mapped(p->cache->allocator, to->place);
}

/* The versions are in ascending order, and zeroes follow them. */
static bool history_is_valid(const struct map_page *page)
{
    unsigned i = 0;
    for (uint64_t until = 0; i < PAGE_POINTERS && page->pointer[i].birth > until; i++)
        until = page->pointer[i].birth;
    while (i < PAGE_POINTERS && pointer_equal(&page->pointer[i], &(struct pointer){0}))
        i++;
    return i == PAGE_POINTERS;
}

static bool read_is_good(const struct cached_page *p)
{
    const struct map_page *page = p->iov.iov_base;
    if (p->op.result < 0 || crc32c(page, BLOCK_SIZE) != p->self.crc)
        return false;

    for (unsigned i = 0; i < PAGE_POINTERS; i++)
        if (!pointer_is_valid(p, &page->pointer[i]))
            return false;
    return p->id.role != PAGE_HISTORY || history_is_valid(page);
}

static void make_rotten(struct cached_page *p)
{
    MARK("map: a page is rotten");
    p->rotten = true;
    p->failed_ns = p->op.result < 0 ? io_now(p->cache->env->reactor) : 0;
    for (unsigned i = 0; i < PAGE_POINTERS; i++)
        p->page->pointer[i] = (struct pointer){.state = POINTER_UNKNOWN, .birth = p->self.birth};
    p->cache->on_rotten(p->cache->user, p);
}

static void submit_read(void *page)
{
    struct cached_page *p = page;
    const struct extents *x = p->cache->extents;
    dev_read(extents_dev(x, p->self.place), &p->iov, 1, extents_offset(x, p->self.place), &p->op);
}

/* Handles each attempt to read or verify a page, and wakes the waiters after the last attempt. */
static void on_read(struct io_op *op)
{
    struct cached_page *p = container_of(op, struct cached_page, op);
    struct page_cache *c = p->cache;
    bool good = read_is_good(p);
    p->failures += !good;

    if (!good && p->failures == 1) {
        submit_read(p); /* A transient error would cost the repair of all the page's blocks. */
        return;
    }

    /* Before an I/O error counts as damage, a disk probe must show that other pages are readable.
     */
    if (op->result < 0 && p->failures == 2) {
        prober_start(c->prober, submit_read, p);
        return;
    }

    p->reading = false;
    if (!good && p->check_buf) {
        /* Memory has the only intact copy, so it must not be evicted before it is rewritten. */
        p->bad_on_disk = true;
        page_cache_pin(p);
    } else if (!good) {
        make_rotten(p);
    }

    buf_unref(p->check_buf);
    p->check_buf = NULL;
    env_end_operation(c->env);

    for (struct list *n; (n = list_pop_front(&p->waiters));) {
        struct page_waiter *w = container_of(n, struct page_waiter, link);
        w->fn(w);
    }
    page_cache_unpin(p);
}

/* The read has its own pin. */
static void begin_read(struct cached_page *p, void *to)
{
    page_cache_pin(p);
    env_begin_operation(p->cache->env);
    p->reading = true;
    p->failures = 0;
    p->iov = (struct iovec){to, BLOCK_SIZE};
    p->op.fn = on_read;
    submit_read(p);
}

struct cached_page *page_cache_get(struct page_cache *c, const struct pointer *to,
                                   const struct page_id *id)
{
    assert(pointer_has_page(to));
    struct cached_page *p = page_cache_find(c, to->place);
    if (p) {
        /* Write-back would move the page, and leave the other pointer without a page. */
        bool same_region = p->id.group_page == id->group_page && p->id.region == id->region;
        bool same_kind = (p->id.role == PAGE_HISTORY) == (id->role == PAGE_HISTORY);
        if (!same_region || p->id.chunk != id->chunk || !same_kind)
            env_fail(c->env, -EBADMSG, "two pointers of the map refer to the same page");
        page_cache_pin(p);
        return p;
    }

    p = page_cache_new(c, id);
    page_cache_move(p, to->place);
    p->self = *to;
    begin_read(p, p->page);
    return p;
}

void page_cache_wait(struct cached_page *p, struct page_waiter *w)
{
    assert(p->reading);
    list_push_back(&p->waiters, &w->link);
}

void page_cache_retry(struct cached_page *p)
{
    assert(p->pins == 1 && p->rotten);
    p->rotten = false;
    begin_read(p, p->page);
}

void page_cache_verify(struct cached_page *p)
{
    assert(p->pins == 0 && !p->rotten);
    p->self.crc = crc32c(p->page, BLOCK_SIZE);
    p->check_buf = buf_alloc_must(p->cache->arena, BLOCK_SIZE);
    begin_read(p, p->check_buf->data);
}
