/* SPDX-License-Identifier: Apache-2.0 */
/* A bounded cache of the map's pages, keyed by their place (docs/internals/store.md#map).
 *
 * Invariants:
 *  - A page that is not pinned equals the page at its place, unless it is rotten.
 *  - A page leaves the cache before its place is released, so a place has at most one page.
 *  - An unreadable page is never treated as empty. It is replaced by a "rotten" page, whose
 *    pointers are UNKNOWN. If it can be read again before it is rewritten, it is what it was. */
#ifndef QBD_REPLICA_STORE_MAP_PAGE_CACHE_H
#define QBD_REPLICA_STORE_MAP_PAGE_CACHE_H

#include "replica/store/disk/probe.h"
#include "replica/store/space/extents.h"

#define PAGE_OF_HEADS UINT64_MAX
#define PAGE_OF_HISTORIES (UINT64_MAX - 1)

/* The role of a chunk's page when it was read. The leaf of a head may be frozen later. */
enum page_role { PAGE_LEAF, PAGE_FROZEN_LEAF, PAGE_HISTORY };

/* The position of a page in the map. */
struct page_id {
    uint32_t group_page, region;
    uint64_t chunk; /* The chunk's number in its group, PAGE_OF_HEADS or PAGE_OF_HISTORIES. */
    enum page_role role;
};

struct cached_page {
    struct map_page *page;
    struct pointer self; /* The parent's pointer when the page was read. Only `place` is updated. */
    struct page_id id;
    uint32_t pins;
    bool reading; /* Users must wait for the page (page_cache_wait()). */
    bool rotten;  /* The page on disk is unusable, and `page` is its replacement. */
    /* For a rotten page: when its read ended with an I/O error, or 0 if its contents were wrong. */
    uint64_t failed_ns;
    /* The result of page_cache_verify(). Such a page stays pinned until it loses its place. */
    bool bad_on_disk;
    /* Private to the cache. */
    struct page_cache *cache;
    bool listed; /* It can be found by its place. */
    uint8_t failures;
    struct buf *buf, *check_buf;
    struct list link; /* In `lru` or in `pinned`. */
    struct list waiters;
    struct iovec iov;
    struct io_op op;
};

struct page_waiter {
    struct list link;
    void (*fn)(struct page_waiter *w);
};

struct page_cache {
    struct store_env *env;
    const struct extents *extents;
    const struct allocator *allocator;
    struct prober *prober;
    /* Called when a page is found rotten, before its waiters. Its pointers are all UNKNOWN with
     * the birth of the parent's pointer. The callee may correct them. */
    void (*on_rotten)(void *user, struct cached_page *p);
    void *user;
    struct arena *arena; /* Separate from the reactor's, because the cache has its own limit. */
    struct hash by_place;
    struct list lru, pinned;
    uint64_t n_pages, n_max;
};

#define CACHED_PAGE_BYTES (BLOCK_SIZE + sizeof(struct cached_page) + sizeof(struct buf))

void page_cache_init(struct page_cache *c, struct store_env *env, const struct extents *extents,
                     struct prober *prober, void (*on_rotten)(void *user, struct cached_page *p),
                     void *user);
void page_cache_free(struct page_cache *c);

/* Returns the page at this place, or NULL. It does not pin the page. */
static inline struct cached_page *page_cache_find(const struct page_cache *c, uint64_t place)
{
    return hash_get(&c->by_place, place);
}

/* Returns the page that `to` points to, pinned, and starts to read it if it is not cached. The
 * store fails if the page is cached with another id. */
struct cached_page *page_cache_get(struct page_cache *c, const struct pointer *to,
                                   const struct page_id *id);
/* Calls w->fn when the read of the page has ended. */
void page_cache_wait(struct cached_page *p, struct page_waiter *w);
/* A pinned page stays in memory. After its last pin is dropped, it may be freed at once. */
void page_cache_pin(struct cached_page *p);
void page_cache_unpin(struct cached_page *p);
/* Makes a page that is not pinned the next one to be evicted. */
void page_cache_chill(struct cached_page *p);
/* Starts to compare a cached page with the disk. The page must not be pinned or rotten. */
void page_cache_verify(struct cached_page *p);
/* Starts to read a rotten page again. The caller must have the only pin. */
void page_cache_retry(struct cached_page *p);

/* For write-back, which keeps the page pinned until it is written: */

/* Returns a new page with undefined contents, pinned, and without a place. */
struct cached_page *page_cache_new(struct page_cache *c, const struct page_id *id);
/* Gives the page another place. It is no longer rotten. */
void page_cache_move(struct cached_page *p, uint64_t place);
/* Takes the page's place away. The page is freed when its last pin is dropped. */
void page_cache_forget(struct cached_page *p);

#endif
