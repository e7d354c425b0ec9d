/* SPDX-License-Identifier: Apache-2.0 */
/* See merge.h. */
#include "replica/store/write/merge.h"

#include <errno.h>

#include "base/util/mark.h"

#define NO_PLACE ((UINT64_C(1) << PLACE_BITS) - 1) /* The block will get a free place. */

struct merge_version {
    struct version v;         /* v.pointer is the old pointer, until the version is closed. */
    struct cached_page *leaf; /* It is pinned. NULL if it is not loaded, or there is none. */
    bool loaded, unseen, changed;
    /* The block that is being merged. */
    struct pointer old;
    struct overlay_state now;
    /* The blocks with NO_PLACE that this version is the first to hold, and their changes. */
    uint64_t unplaced[CHUNK_BLOCKS / 64];
    const struct overlay_block *source[CHUNK_BLOCKS];
};

struct merge {
    struct batch *b;
    struct batch_chunk *c;
    struct overlay_chunk *changes; /* NULL if they are ignored. */
    const struct views *views;
    struct page_id id;
    struct merge_version *version; /* Oldest first. The last one is the head. */
    uint32_t n;
    uint64_t older_until;    /* Of the last version before `version`, or 0. Those do not change. */
    uint64_t erases_through; /* If not 0, the blocks without a later birth are erased. */
    bool history_changed;
    int64_t blocks, head_blocks; /* The changes in the number of places. */
};

static struct merge_version *head_of(const struct merge *m)
{
    return &m->version[m->n - 1];
}

#define for_each_version(v, m) \
    for (struct merge_version *v = (m)->version; v < (m)->version + (m)->n; v++)

static struct pointer pointer_of(const struct merge_version *v, unsigned i)
{
    return v->leaf ? v->leaf->page->pointer[i] : v->v.pointer;
}

/* ---- the list of versions ---- */

/* Makes room for a version before version k, and returns it. */
static struct merge_version *insert_version(struct merge *m, uint32_t k)
{
    struct batch *b = m->b;
    m->version = b->scratch =
        store_reserve(b->scratch, &b->cap_scratch, m->n + 1, sizeof *b->scratch);
    /* The array `source` is not in use yet. */
    for (uint32_t i = m->n++; i > k; i--)
        memcpy(&m->version[i], &m->version[i - 1], offsetof(struct merge_version, source));
    return memset(&m->version[k], 0, offsetof(struct merge_version, source));
}

static void add_result(struct merge *m, const struct batch_version *result)
{
    struct batch *b = m->b;
    if (b->n_versions == b->cap_versions)
        b->version =
            store_reserve(b->version, &b->cap_versions, b->n_versions + 1, sizeof *b->version);
    b->version[b->n_versions++] = *result;
    m->c->n_versions++;
}

/* Passes over the old versions, so that the cost of a block does not depend on their number. The
 * last frozen version stays, because it may stand for a rotten history. Returns their number. */
static uint32_t skip_versions(struct merge *m, const struct history *h)
{
    if (m->c->hold.versions == VERSIONS_ALL)
        return 0;
    uint32_t n = (uint32_t)minus_u64(map_history_count_current(h, m->views), 1);
    for (uint32_t k = 0; k < n; k++)
        add_result(m, &(struct batch_version){.v = h->version[k]});
    m->older_until = n > 0 ? h->version[n - 1].until : 0;
    return n;
}

/* Fills m->version from the chunk's history, and pins the leaves that the hold has loaded. */
static void load_versions(struct merge *m, const struct history *h)
{
    const struct map_hold *hold = &m->c->hold;
    for (uint32_t k = skip_versions(m, h); k < h->n; k++) {
        struct merge_version *v = insert_version(m, m->n);
        bool is_head = k + 1 == h->n;
        v->v = h->version[k];
        v->unseen = !map_history_is_seen(h, k, m->views);

        /* This repeats the choice of the hold (VERSIONS_UNSEEN). */
        bool is_requested = hold->versions == VERSIONS_ALL || (is_head && hold->view == VIEW_HEAD);
        v->loaded = v->v.pointer.state != POINTER_DATA || is_requested ||
                    map_history_is_near_unseen(h, k, m->views);
        if (v->loaded && (v->leaf = map_leaf(m->b->map, &v->v.pointer)))
            page_cache_pin(v->leaf);

        /* A rotten leaf is replaced at once. If it became readable again, it would point to blocks
         * that this merge has released. It would also lack the facts that its substitute's births
         * have overridden, and show outdated blocks after a resync. */
        bool has_facts = m->changes && m->changes->facts;
        v->changed = v->leaf && v->leaf->rotten && (h->n > 1 || has_facts);
        if (m->changes && m->changes->rewrite)
            v->changed |= is_head || (v->leaf && v->leaf->bad_on_disk);

        /* A frozen version now ends at the last snapshot that still sees it. */
        if (!is_head && !v->unseen)
            v->v.until = views_before(m->views, v->v.until + 1);
        m->history_changed |= v->unseen || v->v.until != h->version[k].until;
    }
}

/* Gives the views below the slot another version than the views from the slot on. The older version
 * keeps the leaf, so freezing a head writes no page. */
static void split_at(struct merge *m, uint64_t slot)
{
    uint64_t until = views_before(m->views, slot);
    uint32_t k = m->n - 1;
    while (k > 0 && m->version[k - 1].v.until >= until)
        k--;

    /* No version has views on both sides of the slot, or the version does not change. */
    if (until <= m->older_until || m->version[k].v.until == until)
        return;
    if (!m->version[k].loaded) { /* The history names a slot that was never applied. */
        m->b->err = -EBADMSG;
        return;
    }

    MARK_IF(k + 1 == m->n, "write-back: a head is frozen");
    MARK_IF(k + 1 < m->n, "write-back: a frozen version is split");
    struct merge_version *newer = insert_version(m, k + 1), *older = newer - 1;
    newer->v = older->v;
    newer->loaded = true;
    newer->changed = older->changed || older->leaf;
    older->v.until = until;
    m->history_changed = true;

    if (!older->leaf)
        return;
    older->changed |= older->leaf->rotten;
    newer->v.pointer = (struct pointer){0};
    newer->leaf = page_cache_new(&m->b->map->cache, &m->id);
    *newer->leaf->page = *older->leaf->page;
}

static const struct merge_version *version_at(const struct merge *m, uint64_t view)
{
    const struct merge_version *v = m->version;
    while (v->v.until < view)
        v++;
    return v;
}

/* Returns the birth that block i has at the slot, for a LOST fact without one. The view of a fact
 * may have been deleted since. The next view then has the same block, or the birth is above the
 * slot and the fact does not affect any view. */
static uint64_t birth_at(void *user, unsigned i, uint64_t slot)
{
    const struct merge *m = user;
    uint64_t view = views_next(m->views, slot);
    const struct overlay_block *change = overlay_find(m->changes, i, view);
    return change ? change->pointer.birth : pointer_of(version_at(m, view), i).birth;
}

/* Returns true if a version has a birth above `through` for views on both sides of that slot. */
static bool straddles(const struct merge *m, unsigned list, uint64_t through)
{
    const struct merge_version *v = version_at(m, views_next(m->views, through + 1));
    for (unsigned i = list % CHUNK_BLOCKS; i <= min_u64(list, CHUNK_BLOCKS - 1); i++)
        if (pointer_of(v, i).birth > through)
            return true;
    return false;
}

/* A fact applies from its birth on. It ends after `through` in the views that have a newer block.
 */
static void split_for_facts(struct merge *m)
{
    const struct overlay_facts *facts = m->changes->facts;
    for (unsigned list = 0; list <= FACTS_OF_CHUNK; list++) {
        overlay_date_losses(m->changes, list, birth_at, m);
        for (uint32_t link = facts->first[list]; link && m->views;) {
            const struct overlay_fact *f = &facts->fact[link - 1];
            split_at(m, f->block.pointer.birth);
            if (straddles(m, list, f->through))
                split_at(m, f->through + 1);
            link = f->next;
        }
    }
}

/* Afterwards all views of a version see the same changes. */
static void split_versions(struct merge *m)
{
    for (const struct overlay_chunk *layer = m->changes; layer; layer = layer->earlier)
        split_at(m, layer->changed_at);
    if (m->changes && m->changes->facts)
        split_for_facts(m);
}

/* ---- one block in all versions ---- */

static bool is_merged(const struct merge_version *v)
{
    return v->loaded && !v->unseen;
}

static bool has_same_data(const struct pointer *a, const struct pointer *b)
{
    return a->state == b->state && a->birth == b->birth && a->crc == b->crc;
}

static bool is_buffered(const struct merge_version *v)
{
    return is_merged(v) && v->now.source && v->now.source->buf;
}

/* Returns true if a version still holds the old block of `v`, which is its first holder. */
static bool is_held(const struct merge *m, const struct merge_version *v)
{
    /* An older version that is skipped or not loaded holds each block that was born within it. */
    if (v->old.birth <= m->older_until)
        return true;
    for_each_version(w, m) {
        if (!w->loaded && w < v && v->old.birth <= w->v.until)
            return true;
        if (is_merged(w) && pointer_has_place(&w->now.pointer) &&
            w->now.pointer.place == v->old.place)
            return true;
    }
    return false;
}

/* A repaired block keeps its place, which heals all versions that share it. */
static uint64_t place_of_same_data(const struct merge *m, const struct pointer *p)
{
    for_each_version(v, m) {
        if (v->loaded && has_same_data(&v->old, p))
            return v->old.place;
    }
    return NO_PLACE;
}

/* Gives the place to the buffered block of `v`, also in the later versions that hold it. */
static void share_place(struct merge *m, struct merge_version *v, uint64_t place)
{
    for (struct merge_version *w = v; w <= head_of(m); w++)
        if (is_buffered(w) && has_same_data(&w->now.pointer, &v->now.pointer))
            w->now.pointer.place = place;
}

/* Returns true if the old block of `v` is erased as stable although a snapshot sees it. Its place
 * must not be overwritten for `heir` then. After a crash, the older checkpoint header has a lower
stable slot, and shows the block in that
 * snapshot again. The WAL could not restore it there. */
static bool is_erased_from_snapshot(const struct merge *m, const struct merge_version *v,
                                    const struct merge_version *heir)
{
    return m->erases_through > 0 && views_see(m->views, v->old.birth, heir->now.pointer.birth);
}

/* Overwrites or releases the old places that no version holds any more. */
static void reuse_places(struct merge *m)
{
    struct merge_version *heir = m->version;
    uint64_t last = NO_PLACE;
    for_each_version(v, m) {
        if (!v->loaded || !pointer_has_place(&v->old) || v->old.place == last)
            continue;
        last = v->old.place;
        if ((is_merged(v) && pointer_equal(&v->now.pointer, &v->old)) || is_held(m, v))
            continue;

        /* The place goes to the first new block that has none yet, and is released otherwise. */
        while (heir <= head_of(m) && !(is_buffered(heir) && heir->now.pointer.place == NO_PLACE))
            heir++;
        if (heir <= head_of(m) && !is_erased_from_snapshot(m, v, heir)) {
            share_place(m, heir, last);
            continue;
        }

        MARK_IF(v->unseen, "write-back: a block of a deleted snapshot is freed");
        MARK_IF(!v->unseen && v->now.source, "write-back: a large write replaces a block");
        MARK_IF(!v->unseen && !v->now.source, "write-back: a block is freed");
        batch_release(m->b, last);
        m->blocks--;
    }
}

/* A zeroed block needs no write. */
static void write_block(struct merge *m, const struct pointer *at, unsigned i,
                        const struct overlay_block *change)
{
    if (at->state == POINTER_DATA)
        batch_add_write(m->b, &(struct batch_write){.place = at->place,
                                                    .data = overlay_data(change),
                                                    .chunk = m->c,
                                                    .block = (int16_t)i});
}

/* Handles a new block in the first version that holds it. */
static void store_block(struct merge *m, struct merge_version *v, unsigned i)
{
    struct batch *b = m->b;
    uint64_t place = v->now.pointer.place;
    /* A block of a large write is on disk already. A buffered block is written to the place that it
     * has inherited, or waits for place_blocks(). */
    if (!v->now.source->buf) {
        if (!allocator_adopt(b->allocator, place) && !b->err)
            b->err = -EBADMSG;
        m->blocks++;
    } else if (place == NO_PLACE) {
        bit_set(v->unplaced, i);
        v->source[i] = v->now.source;
        m->blocks++;
    } else {
        allocator_overwrite(b->allocator, place);
        write_block(m, &v->now.pointer, i, v->now.source);
    }
}

/* Merges the changes of block i into all versions. */
static void merge_block(struct merge *m, unsigned i)
{
    /* Compute the old and the new state in each version. */
    for_each_version(v, m) {
        v->old = pointer_of(v, i);
        v->now = (struct overlay_state){.pointer = v->old};
        if (is_merged(v))
            overlay_resolve(m->changes, i, v->v.until, m->views, &v->now);
        if (is_merged(v) && m->erases_through > 0 && v->now.pointer.birth <= m->erases_through)
            v->now = (struct overlay_state){0};
    }

    /* A buffered block gets the place of the same data, or else a place that has become unused. */
    for_each_version(v, m) {
        if (is_buffered(v))
            v->now.pointer.place = place_of_same_data(m, &v->now.pointer);
    }

    reuse_places(m);

    /* Update the leaves. Neighboring versions may share a new block, which is stored only once. */
    const struct pointer *last = NULL;
    for_each_version(v, m) {
        const struct pointer *p = &v->now.pointer;
        if (!v->now.source && pointer_equal(p, &v->old))
            continue;
        if (v->now.source && !(last && pointer_equal(last, p)))
            store_block(m, v, i);
        last = v->now.source ? p : last;
        if (!v->leaf)
            v->leaf = batch_open_page(m->b, &v->v.pointer, &m->id);
        v->leaf->page->pointer[i] = *p;
        v->changed = true;
    }

    const struct merge_version *head = head_of(m);
    m->head_blocks += pointer_has_place(&head->now.pointer) - pointer_has_place(&head->old);
}

/* Merges the changed blocks. Facts, erasures, fills and dropped versions may affect any block. */
static void merge_blocks(struct merge *m)
{
    uint64_t touched[CHUNK_BLOCKS / 64] = {0};
    bool all = m->erases_through > 0 || (m->changes && m->changes->facts);
    for_each_version(v, m)
        all |= v->unseen;
    for (const struct overlay_chunk *layer = m->changes; layer; layer = layer->earlier) {
        all |= layer->filled;
        for (unsigned w = 0; w < ARRAY_LEN(touched); w++)
            touched[w] |= layer->set[w];
    }
    if (all)
        memset(touched, 0xff, sizeof touched);

    bits_for_each(i, touched, CHUNK_BLOCKS)
        merge_block(m, i);
}

/* ---- new places ---- */

/* Gives a new block its place, also in the later versions that share it, and lists its write. */
static void place_block(struct merge *m, struct merge_version *v, unsigned i, uint64_t place)
{
    struct pointer unplaced = v->leaf->page->pointer[i];
    for (struct merge_version *w = v; w <= head_of(m); w++)
        if (w->leaf && pointer_equal(&w->leaf->page->pointer[i], &unplaced))
            w->leaf->page->pointer[i].place = place;
    write_block(m, &v->leaf->page->pointer[i], i, v->source[i]);
}

/* Takes free places for the version's new blocks, so that adjacent blocks stay adjacent on disk. */
static void place_blocks(struct merge *m, struct merge_version *v)
{
    uint32_t i = 0;
    while ((i = bits_next(v->unplaced, i, CHUNK_BLOCKS)) < CHUNK_BLOCKS) {
        uint32_t end = i + 1;
        while (end < CHUNK_BLOCKS && bit_get(v->unplaced, end))
            end++;
        enum allocator_stream stream = end - i >= SLAB_BLOCKS ? STREAM_RUNS : STREAM_BLOCKS;
        while (i < end) {
            uint64_t place;
            for (uint32_t n = batch_take(m->b, stream, end - i, &place); n > 0; n--)
                place_block(m, v, i++, place++);
        }
    }
}

/* ---- the result ---- */

/* Returns true if one pointer can stand for the whole leaf. */
static bool is_uniform(const struct map_page *p)
{
    return !pointer_has_place(&p->pointer[0]) &&
           memcmp(p->pointer, p->pointer + 1, sizeof *p - sizeof p->pointer[0]) == 0;
}

/* Facts about one view after another can leave neighbours with the same contents. */
static bool equals_successor(const struct merge *m, const struct merge_version *v)
{
    if (v == head_of(m) || !m->changes || !m->changes->facts)
        return false;
    const struct merge_version *next = v + 1;
    while (next->unseen)
        next++;

    for (unsigned i = 0; i < CHUNK_BLOCKS; i++) {
        struct pointer own = pointer_of(v, i), other = pointer_of(next, i);
        if (!pointer_equal(&own, &other))
            return false;
    }
    return true;
}

/* Adds a merged version to the batch, unless it is dropped. A changed leaf gets a new place. */
static void close_version(struct merge *m, struct merge_version *v)
{
    struct batch *b = m->b;
    bool dropped = v->unseen || equals_successor(m, v);
    MARK_IF(v->unseen, "write-back: a version is dropped");
    struct batch_version result = {.v = v->v};

    /* The old page is not needed any more. If the leaf is uniform, its first pointer replaces it.
     */
    if (v->leaf && (dropped || v->changed)) {
        batch_release_page(b, v->leaf, &v->v.pointer);
        result.v.pointer = v->leaf->page->pointer[0];
    }

    bool keeps_changed_leaf = v->leaf && !dropped && v->changed;
    if (keeps_changed_leaf && !is_uniform(v->leaf->page)) {
        result.leaf = v->leaf;
        result.v.pointer = (struct pointer){.state = POINTER_DATA};
        batch_place_page(b, v->leaf, STREAM_MAP);
    } else if (v->leaf) {
        MARK_IF(v->changed && !dropped, "write-back: a chunk needs no leaf");
        page_cache_unpin(v->leaf);
    }

    if (v == head_of(m))
        m->c->head_changed = v->changed;
    else
        m->history_changed |= dropped || v->changed;
    if (!dropped)
        add_result(m, &result);
}

/* Decides whether the chunk's history must be written, and takes a page for it if it needs one. */
static void close_history(struct merge *m, const struct region *r)
{
    struct batch *b = m->b;
    struct batch_chunk *c = m->c;
    struct pointer old = map_history_pointer(b->map, r, c->index);
    struct cached_page *page = old.state == POINTER_HISTORY ? map_leaf(b->map, &old) : NULL;
    const struct cached_page *histories = old.birth ? map_leaf(b->map, &r->row.histories) : NULL;

    /* A rotten history is replaced at once, because the head may change without being frozen. */
    bool is_rotten = (page && page->rotten) || (histories && histories->rotten);
    bool must_rewrite = histories && m->changes && m->changes->rewrite;
    c->history_changed = m->history_changed || is_rotten || must_rewrite;

    if (!c->history_changed)
        return;

    if (page)
        batch_release_page(b, page, &old);

    /* A single frozen version is stored in the region's page of histories. */
    if (c->n_versions <= 2)
        return;

    m->id.role = PAGE_HISTORY;
    c->history = page_cache_new(&b->map->cache, &m->id);
    batch_place_page(b, c->history, STREAM_MAP);
}

/* A trim must not take space, so it leaves a chunk of holes alone unless it needs no page. The
 * blocks read as zeroes either way. */
static bool changes_nothing(const struct merge *m, const struct pointer *head)
{
    const struct overlay_chunk *c = m->changes;
    if (c->essential || c->rewrite || c->facts)
        return false;
    bool takes_page = bits_any(c->set, CHUNK_BLOCKS) || c->earlier || m->views;
    return !overlay_has_changes(c) || head->state == POINTER_NEVER ||
           (head->state == POINTER_HOLE && takes_page);
}

void merge_chunk(struct batch *b, struct batch_chunk *c, struct region *r)
{
    struct merge m = {.b = b,
                      .c = c,
                      .changes = c->changes->chunk[c->index],
                      .views = c->changes->views,
                      .id = {r->row.group_page, r->row.region, c->hold.chunk, PAGE_LEAF}};
    struct history h;
    map_history(b->map, r, c->index, &h);

    if (changes_nothing(&m, &h.version[h.n - 1].pointer))
        m.changes = NULL;

    /* A stable chunk is erased by a change that sets all blocks to NEVER. Without views, its frozen
     * versions are dropped too. */
    struct overlay_chunk erasure = {.filled = true};
    if (c->hold.versions == VERSIONS_ALL && batch_erases_chunk(b, c)) {
        MARK_IF(h.n > 1, "witness: a stable chunk is erased with its history");
        m.changes = &erasure;
        m.views = NULL;
    } else if (c->hold.versions == VERSIONS_ALL && batch_erases_blocks(c)) {
        m.erases_through = c->changes->omits_through;
    }

    c->first_version = b->n_versions;
    load_versions(&m, &h);
    split_versions(&m);
    merge_blocks(&m);
    for_each_version(v, &m)
        place_blocks(&m, v);
    for_each_version(v, &m)
        close_version(&m, v);
    close_history(&m, r);

    map_add_used(b->map, r, m.head_blocks);
    map_add_snapshot_blocks(b->map, r, m.blocks - m.head_blocks);
}
