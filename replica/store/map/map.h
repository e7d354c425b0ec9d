/* SPDX-License-Identifier: Apache-2.0 */
/* The map translates a group's blocks to places (docs/internals/store.md#map). It has three levels:
 * a row of the region table, which is always in memory, the region's page of heads, and a leaf for
 * each chunk. A region's page of histories leads to the frozen versions of its chunks, which only
 * snapshots see (docs/internals/snapshots.md#histories). A group is named by the number of its page
 * in meta.
 *
 * Invariants:
 *  - Only write-back changes pointers (N4).
 *  - A row's `present` bits name exactly the chunks whose head is not NEVER or that have a
 *    history.
 *  - A region exists before an entry or a peer's block for it is accepted, so write-back always
 *    finds a row. The row is stored only while a chunk is present or stale. */
#ifndef QBD_REPLICA_STORE_MAP_MAP_H
#define QBD_REPLICA_STORE_MAP_MAP_H

#include "replica/store/map/page_cache.h"
#include "replica/store/map/views.h"

/* An unreadable page is read again at its next use after this time. */
#define MAP_RETRY_NS NS_PER_S

struct region {
    struct region_row row;
    uint64_t changed_at; /* Like row.changed_at, but it includes the overlay. */
    uint32_t index;      /* The row's index in the table. */
};

struct region_ref {
    uint32_t number;
    struct region *region;
};

struct map_group {
    struct region_ref *ref; /* In ascending order. */
    uint32_t n, cap;
    uint64_t used_blocks, snapshot_blocks, stale_chunks; /* Totals of the rows. */
    uint64_t temporary_blocks; /* The blocks from TEMPORARY_REGION on count only here. */
    uint64_t settled_chunks;   /* The stale chunks that are settled in the overlay. */
};

struct map_callbacks {
    /* The contents of this page of the region table have changed. */
    void (*on_dirty)(void *user, uint32_t page);
    /* The pointers of the chunk's head were lost with a rotten page. They are UNKNOWN now. */
    void (*on_rotten)(void *user, uint32_t group_page, uint64_t chunk);
    /* Returns true if the group's data is needed and its peers may lack it. It may be NULL. */
    bool (*may_be_last_copy)(void *user, uint32_t group_page);
    void *user;
};

struct map {
    struct map_callbacks cb;
    struct page_cache cache;
    struct map_group *group; /* Indexed by the group's page. */
    uint32_t n_groups;
    struct region **table; /* Indexed by the row. NULL if the row is free. */
    uint32_t n_rows, n_used, first_free;
    struct list holds;
};

/* The versions of a chunk that a hold covers. */
enum hold_versions {
    VERSIONS_OF_VIEW, /* The version that `view` sees. */
    VERSIONS_ALL,
    /* The history, each version that none of `views` sees, and its successor. The head is covered
     * too if `view` is VIEW_HEAD. */
    VERSIONS_UNSEEN,
};

/* Keeps the pages for a range of chunks in memory. The caller embeds the struct. */
struct map_hold {
    /* Set by the caller. All other fields must be zero. */
    void (*fn)(struct map_hold *h);
    uint32_t group_page;
    uint64_t chunk;    /* The first chunk's number in the group. */
    uint32_t n_chunks; /* 1..REGION_CHUNKS */
    bool heads_only;   /* Leaves are not needed. */
    bool with_heads;   /* The heads are needed even if the chunks are not present. */
    bool once;         /* Pages that this hold had to read are evicted first. */
    enum hold_versions versions;
    uint64_t view; /* With VERSIONS_OF_VIEW, 0 also means the head. */
    const struct views *views;
    uint64_t born_after; /* If not 0, chunks that have not changed since need only their heads. */
    /* Private to the map. */
    struct map *map;
    struct list link;
    struct page_waiter waiter;
    struct held_page {
        struct cached_page *page;
        bool was_read;
    } * pin, few[4];
    /* The pages that are reached through the histories, in the order of the search. */
    struct held_page *past;
    uint32_t n_past, cap_past;
};

void map_init(struct map *m, struct store_env *env, const struct extents *extents,
              struct prober *prober, const struct meta_geometry *g, const struct map_callbacks *cb);
/* Frees the map. Holds that are still active must be valid until then. */
void map_free(struct map *m);

/* Loads a page of the region table, whose groups the caller has checked. Returns NULL, or what is
 * wrong with the page. Call map_loaded() after the last page. It has the same result. */
const char *map_load_page(struct map *m, uint32_t page, const struct regions_page *p);
const char *map_loaded(struct map *m);
void map_fill_page(const struct map *m, uint32_t page, struct regions_page *ret);

/* ---- Regions. A pointer to a region must not be kept while waiting. ---- */

/* Returns the index in group->ref of the first region at or above `number`. */
uint32_t map_lower_bound(const struct map_group *group, uint64_t number);
struct region *map_find_region(const struct map *m, uint32_t group_page, uint64_t number);
/* Returns the region, which it creates if necessary. Returns NULL if the table is full. */
struct region *map_make_region(struct map *m, uint32_t group_page, uint64_t number);
/* Frees a region that has no present or stale chunk. */
void map_remove_region(struct map *m, struct region *r);
/* Records a change of the row. */
void map_mark_dirty(struct map *m, const struct region *r);
void map_set_stale(struct map *m, struct region *r, unsigned chunk, bool stale);
/* Returns the group's first chunk from `chunk` on that is marked as stale, or UINT64_MAX. */
uint64_t map_next_stale(const struct map *m, uint32_t group_page, uint64_t chunk);
/* These functions change the counts of a region and of its group, but not below 0. */
void map_add_used(struct map *m, struct region *r, int64_t blocks);
void map_add_snapshot_blocks(struct map *m, struct region *r, int64_t blocks);

static inline bool map_region_is_empty(const struct region *r)
{
    return !bits_any(r->row.present, REGION_CHUNKS) && !bits_any(r->row.stale, REGION_CHUNKS);
}

static inline uint32_t map_free_rows(const struct map *m)
{
    return m->n_rows - m->n_used;
}

/* ---- Pointers ---- */

/* Returns true if all pages of the range are in memory now. Otherwise h->fn is called at an instant
 * at which they are. In both cases the caller must call map_release(). The map can change whenever
 * the caller returns to the reactor, so it must look at the pointers before that. */
bool map_hold(struct map *m, struct map_hold *h);
/* Returns true if a held page is rotten because of an I/O error, which may pass. */
bool map_hold_may_recover(const struct map_hold *h);
/* Returns the answer of may_be_last_copy() for the hold's group. */
bool map_hold_may_be_last_copy(const struct map_hold *h);
/* Releases the pages. It does nothing if map_hold() was not called. */
void map_release(struct map_hold *h);

/* These functions return pages that a hold covers. They return NULL if there is no such page. */
struct cached_page *map_heads(const struct map *m, const struct region *r);
struct cached_page *map_leaf(const struct map *m, const struct pointer *head);
/* Returns the pointer to a chunk that a hold covers. `r` may be NULL. */
struct pointer map_head(const struct map *m, const struct region *r, unsigned chunk);
/* Returns the chunk's pointer in the page of histories. The hold must not be for the head alone. */
struct pointer map_history_pointer(const struct map *m, const struct region *r, unsigned chunk);
/* Like map_head(), for the version that a view sees. */
struct pointer map_version(const struct map *m, const struct region *r, unsigned chunk,
                           uint64_t view);

/* A chunk's versions, oldest first. The last one is the head, whose `until` is VIEW_HEAD. */
struct history {
    uint32_t n;
    struct version version[PAGE_POINTERS + 1];
};
void map_history(const struct map *m, const struct region *r, unsigned chunk, struct history *ret);

/* Returns the number of versions at the start whose `until` is still the slot of a snapshot. They
 * need no work, and usually they are all frozen versions. */
uint32_t map_history_count_current(const struct history *h, const struct views *views);

/* Returns true if the head or one of the snapshots sees version i. */
static inline bool map_history_is_seen(const struct history *h, uint32_t i,
                                       const struct views *views)
{
    return views_next(views, i > 0 ? h->version[i - 1].until + 1 : 0) <= h->version[i].until;
}

/* Returns true if a hold with VERSIONS_UNSEEN covers version i in any case. */
static inline bool map_history_is_near_unseen(const struct history *h, uint32_t i,
                                              const struct views *views)
{
    return !map_history_is_seen(h, i, views) || (i > 0 && !map_history_is_seen(h, i - 1, views));
}

#endif
