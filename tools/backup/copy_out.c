/* SPDX-License-Identifier: Apache-2.0 */
/* Copies a snapshot to a target: see copy.h. A thread copies one region at a time, over its own NBD
 * connection. */
#include "tools/backup/copy.h"

#include <pthread.h>
#include <stdlib.h>

#include "base/util/bits.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/lib/transfer/task.h"

struct backing_up {
    struct copy_out *c;
    struct object_list listed; /* The objects that the target had at the start. */
    uint8_t *buffer[TASK_THREADS];
    uint64_t n_compared;  /* c->changed describes this many regions. The others are scanned. */
    bool *is_empty;       /* For each region, the result of the scan. */
    pthread_mutex_t lock; /* It protects the following fields, and c->needed. */
    struct digest_set written;
    struct manifest *manifest;
};

struct region_work {
    struct backing_up *b;
    struct export_link *link;
    uint8_t *buffer;
    uint64_t index;
    uint32_t n_blocks;
    struct region_map map;
    const struct digest *sound_map; /* The parent's map if it could be read, or NULL. */
    uint64_t wanted[MAP_WORDS];     /* The blocks to read. */
};

/* Returns the name for an object. `old` is NULL or an object of the parent. If the content is
 * equal, the old name stays without the new salt, because no garbage collection removes an object
 * that the parent needs. */
static struct digest choose_name(const struct copy_out *c, const struct blob *content,
                                 const struct digest *old)
{
    struct digest name = seal_name(&c->lineage->repo->keys, SEAL_OBJECT, content);
    return old && seal_same_content(&name, old) ? *old : seal_salted(name, c->salt);
}

/* Names the pack whose blocks are in w->buffer, and writes it unless the target already has it. */
static int store_pack(struct region_work *w, struct pack *p, struct why *why)
{
    struct backing_up *b = w->b;
    const struct seal_keys *keys = &b->c->lineage->repo->keys;
    struct blob content = {w->buffer, (size_t)p->n_blocks * BLOCK_SIZE};
    struct blob stored = seal_wrap(keys, &content);
    p->name = choose_name(b->c, &content, &p->name);
    p->stored_bytes = (uint32_t)stored.len;

    /* Another thread may still be writing an equal object. If that fails, the whole backup fails,
     * so this thread need not wait for it. */
    pthread_mutex_lock(&b->lock);
    bool writes = !digest_set_get(&b->written, &p->name) &&
                  (b->c->rewrites || !object_looks_sound(&b->listed, &p->name, p->stored_bytes));
    digest_set_put(&b->written, &p->name, 1);
    pthread_mutex_unlock(&b->lock);

    int err = writes ? repo_put_object(b->c->lineage, &p->name, &stored, why) : 0;
    b->c->written_bytes += writes ? stored.len : 0;
    free(stored.p);
    return err ? -1 : 0;
}

/* ---- reading the snapshot ---- */

static int note_unreadable(struct region_work *w, uint32_t place, struct why *why)
{
    uint64_t offset = w->index * MAP_BYTES + (uint64_t)place * BLOCK_SIZE;
    if (!w->b->c->salvages)
        return why_set(why,
                       "no replica can read the %u bytes at offset %llu of %s; add --salvage to "
                       "back up the rest and list the lost ranges",
                       BLOCK_SIZE, (unsigned long long)offset, w->link->spec->title);

    pthread_mutex_lock(&w->b->lock);
    ranges_add(&w->b->manifest->lost, offset, BLOCK_SIZE);
    pthread_mutex_unlock(&w->b->lock);
    return 0;
}

/* Reads the blocks of the pack into w->buffer. To isolate an unreadable block, it halves a read
 * that fails, and doubles the size again after a success. A lost block reads as zeroes. */
static int read_blocks(struct region_work *w, const struct pack *p, struct why *why)
{
    struct pack part;
    if (task_pace((uint64_t)p->n_blocks * BLOCK_SIZE, why) < 0)
        return -1;

    for (uint32_t at = 0, n = p->n_blocks; at < p->n_blocks;) {
        uint8_t *data = w->buffer + (size_t)at * BLOCK_SIZE;
        part.n_blocks = n = (uint32_t)min_u64(n, p->n_blocks - at);
        memcpy(part.place, p->place + at, n * sizeof *p->place);

        int result = export_read(w->link, w->index, &part, data, why);
        if (result == 0) {
            at += n;
            n *= 2;
        } else if (result == EXPORT_UNREADABLE && n > 1) {
            n /= 2;
        } else if (result == EXPORT_UNREADABLE && note_unreadable(w, p->place[at++], why) == 0) {
            memset(data, 0, BLOCK_SIZE);
        } else {
            return -1;
        }
    }

    w->b->c->read_bytes += (uint64_t)p->n_blocks * BLOCK_SIZE;
    return 0;
}

static void drop_zero_blocks(struct pack *p, uint8_t *data)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < p->n_blocks; i++) {
        const uint8_t *block = data + (size_t)i * BLOCK_SIZE;
        if (bytes_are_zero(block, BLOCK_SIZE))
            continue;

        if (n != i)
            memcpy(data + (size_t)n * BLOCK_SIZE, block, BLOCK_SIZE);
        p->place[n++] = p->place[i];
    }

    p->n_blocks = n;
}

/* The pack may have no blocks afterward, and is then not stored. */
static int save_pack(struct region_work *w, struct pack *p, struct why *why)
{
    if (read_blocks(w, p, why) < 0)
        return -1;
    drop_zero_blocks(p, w->buffer);
    return p->n_blocks > 0 ? store_pack(w, p, why) : 0;
}

/* ---- building on the parent ---- */

/* Returns true if the snapshot still has every block of the pack, with the same contents. */
static bool is_unchanged(const struct region_work *w, const struct pack *p,
                         const uint64_t *allocated)
{
    for (uint32_t i = 0; i < p->n_blocks; i++)
        if (p->place[i] == PLACE_NONE || bit_get(w->wanted, p->place[i]) ||
            !bit_get(allocated, p->place[i]))
            return false;
    return true;
}

/* Returns 0 if the new backup can use the pack of its parent, and otherwise a negative errno. The
 * pack is read only if the listings raise a doubt about it. */
static int check_pack(const struct backing_up *b, const struct pack *p, struct why *why)
{
    if (object_is_archived(&b->listed, &p->name))
        return -TARGET_ARCHIVED;
    if (object_looks_sound(&b->listed, &p->name, p->stored_bytes))
        return 0;
    return repo_check_object(b->c->lineage, &p->name, why);
}

static void count_unreadable(struct copy_out *c, int err)
{
    c->n_lost += repo_is_damage(err);
    c->n_archived += err == -TARGET_ARCHIVED;
}

/* Collects the packs of the map that the target has. If the snapshot still holds all blocks of a
 * bad pack, the pack is written again under its name, which also repairs the older backups. */
static int find_sound_packs(struct region_work *w, const uint64_t *allocated,
                            struct digest_set *sound, struct why *why)
{
    struct copy_out *c = w->b->c;
    struct why ignored;
    for (uint32_t k = 0; k < w->map.n_packs; k++) {
        struct pack *p = &w->map.pack[k];
        int err = check_pack(w->b, p, why);
        if (err && !repo_is_unreadable(err))
            return -1;

        count_unreadable(c, err);
        if (err && !is_unchanged(w, p, allocated))
            repo_flag_object(c->lineage, &p->name, true, &ignored);
        else if (err && save_pack(w, p, why) < 0)
            return -1;
        else
            digest_set_put(sound, &p->name, 1);
    }
    return 0;
}

static void want_lost_blocks(struct region_work *w, const struct ranges *lost)
{
    uint64_t start = w->index * MAP_BYTES, end = start + (uint64_t)w->n_blocks * BLOCK_SIZE;
    for (size_t i = 0; i < lost->n; i++) {
        uint64_t until = min_u64(lost->range[i].offset + lost->range[i].length, end);
        for (uint64_t at = max_u64(lost->range[i].offset, start); at < until; at += BLOCK_SIZE)
            bit_set(w->wanted, (at - start) / BLOCK_SIZE);
    }
}

static bool is_region_unchanged(const struct backing_up *b, uint64_t index)
{
    if (index >= b->n_compared)
        return false;

    const struct byte_range *next = ranges_find_next(b->c->changed, index * MAP_BYTES);
    return !next || next->offset >= (index + 1) * MAP_BYTES;
}

/* Sets w->map to the packs that the parent backup still provides, and w->wanted to the blocks that
 * must be read from the snapshot. */
static int plan_region(struct region_work *w, struct why *why)
{
    struct copy_out *c = w->b->c;
    struct digest_set sound = {0};
    uint64_t allocated[MAP_WORDS] = {0};
    uint32_t n_inherited = c->parent ? manifest_region_blocks(c->parent, w->index) : 0;
    const struct digest *old = c->parent ? manifest_find(c->parent, w->index) : NULL;

    /* If the parent's map is unreadable, nothing is inherited, and the region is read again. */
    int err = old ? repo_get_map(c->lineage, old, n_inherited, &w->map, why) : 0;
    if (err && !repo_is_unreadable(err))
        return -1;

    count_unreadable(c, err);
    if (err)
        n_inherited = 0;
    w->sound_map = err ? NULL : old;

    /* An unchanged region still has all blocks of its map, so the cluster need not be asked. */
    if (w->sound_map && is_region_unchanged(w->b, w->index))
        memset(allocated, 0xff, sizeof allocated);
    else if (export_status(w->link, w->index, w->n_blocks, allocated, w->wanted, why) < 0)
        return -1;

    /* Besides the changed blocks, read those beyond the parent's end and those that it has lost. */
    for (uint32_t i = n_inherited; i < w->n_blocks; i++)
        bit_set(w->wanted, i);
    if (c->parent)
        want_lost_blocks(w, &c->parent->lost);

    bool has_failed = find_sound_packs(w, allocated, &sound, why) < 0;
    region_map_inherit(&w->map, &sound, allocated, w->wanted);
    digest_set_clear(&sound);

    /* Holes need no reading. */
    for (uint32_t i = 0; i < MAP_WORDS; i++)
        w->wanted[i] &= allocated[i];
    return has_failed ? -1 : 0;
}

/* ---- regions ---- */

/* Stores the wanted blocks of the region, and adds their packs to its map.
 * A pack takes whole aligned windows of PACK_BLOCKS. Equal data thus gives equal packs in every
 * full backup, while scattered changes share one pack. */
static int save_packs(struct region_work *w, struct why *why)
{
    for (uint32_t at = 0; at < w->n_blocks;) {
        struct pack p = {0};
        uint32_t first = at;
        for (; at < w->n_blocks; at += PACK_BLOCKS) {
            const uint64_t *window = w->wanted + at / 64;
            if (p.n_blocks + bits_count(window, PACK_BLOCKS) > PACK_BLOCKS)
                break;
            bits_for_each(i, window, PACK_BLOCKS)
                p.place[p.n_blocks++] = at + i;
        }

        if (p.n_blocks > 0 && save_pack(w, &p, why) < 0)
            return -1;
        if (p.n_blocks > 0)
            region_map_add(&w->map, &p);
        task_advance((min_u64(at, w->n_blocks) - first) * BLOCK_SIZE);
    }
    return 0;
}

/* Writes the map unless the target has it. A whole region depends on a map, and a map is small, so
 * it is always read back. */
static int store_map(struct region_work *w, const struct digest *name, const struct blob *stored,
                     struct why *why)
{
    struct copy_out *c = w->b->c;
    bool may_reuse = !c->rewrites && !object_is_archived(&w->b->listed, name);
    if (may_reuse && w->sound_map && digest_equal(name, w->sound_map))
        return 0;
    if (may_reuse && digest_set_get(&w->b->listed.sizes, name) &&
        repo_check_object(c->lineage, name, why) == 0)
        return 0;

    c->written_bytes += stored->len;
    int err = repo_put_object(c->lineage, name, stored, why);
    return err || repo_check_object(c->lineage, name, why) < 0 ? -1 : 0;
}

/* Stores the region's map, and records it in the manifest and its objects in c->needed. */
static int save_map(struct region_work *w, struct why *why)
{
    struct copy_out *c = w->b->c;
    struct manifest *m = w->b->manifest;
    const struct seal_keys *keys = &c->lineage->repo->keys;
    struct blob content = region_map_encode(&w->map), stored = seal_wrap(keys, &content);
    const struct digest *old = c->parent ? manifest_find(c->parent, w->index) : NULL;
    struct region_ref ref = {w->index, choose_name(c, &content, old)};

    int err = store_map(w, &ref.map, &stored, why);
    free(content.p);
    free(stored.p);
    if (err)
        return -1;

    pthread_mutex_lock(&w->b->lock);
    digest_set_put(&c->needed, &ref.map, (uint32_t)stored.len);
    for (const struct pack *p = w->map.pack; p < w->map.pack + w->map.n_packs; p++)
        digest_set_put(&c->needed, &p->name, (uint32_t)max_u64(p->stored_bytes, 1));
    m->region = must_realloc(m->region, (m->n_regions + 1) * sizeof ref);
    m->region[m->n_regions++] = ref;
    m->data_bytes += region_map_data_bytes(&w->map);
    pthread_mutex_unlock(&w->b->lock);
    return 0;
}

/* Finds the empty regions in the i-th range of EXPORT_SCAN_REGIONS regions. Each block status
 * request asks every group of a stripe set, so a large thin volume needs few, long requests. */
static int scan_regions(void *user, uint64_t i, unsigned thread, struct why *why)
{
    struct backing_up *b = user;
    uint64_t at = b->n_compared + i * EXPORT_SCAN_REGIONS, end = at + EXPORT_SCAN_REGIONS;

    /* A count ends at a region with data, and the next one begins behind that region. */
    for (uint8_t n; at < end; at += n + 1) {
        if (export_count_empty(&b->c->link[thread], at, &n, why) < 0)
            return -1;
        memset(b->is_empty + at, true, min_u64(n, end - at));
    }
    return 0;
}

static int save_region(void *user, uint64_t index, unsigned thread, struct why *why)
{
    struct backing_up *b = user;

    bool has_stayed_empty = is_region_unchanged(b, index) && !manifest_find(b->c->parent, index);
    if (has_stayed_empty || b->is_empty[index]) {
        task_advance(MAP_BYTES);
        return 0;
    }

    if (!b->buffer[thread])
        b->buffer[thread] = must_realloc(NULL, PACK_BYTES);
    struct region_work w = {.b = b,
                            .link = &b->c->link[thread],
                            .buffer = b->buffer[thread],
                            .index = index,
                            .n_blocks = manifest_region_blocks(b->manifest, index)};

    int err = plan_region(&w, why) < 0 ? -1 : save_packs(&w, why);
    if (!err && w.map.n_packs > 0)
        err = save_map(&w, why);
    region_map_clear(&w.map);
    return err;
}

int copy_out(struct copy_out *c, struct manifest *m, struct why *why)
{
    struct backing_up b = {.c = c, .lock = PTHREAD_MUTEX_INITIALIZER, .manifest = m};
    int err = repo_list_objects(c->lineage, c->max_objects, &b.listed, why) < 0 ? -1 : 0;

    task_expect("backed up", m->size_bytes);
    uint64_t n_regions = (m->size_bytes - 1) / MAP_BYTES + 1;
    b.n_compared = c->changed ? min_u64(c->parent->size_bytes, m->size_bytes) / MAP_BYTES : 0;
    b.is_empty = must_calloc(n_regions, sizeof *b.is_empty);

    /* The few last regions need no scan. */
    if (!err)
        err = task_run((n_regions - b.n_compared) / EXPORT_SCAN_REGIONS, scan_regions, &b, why);
    if (!err)
        err = task_run(n_regions, save_region, &b, why);

    free(b.is_empty);

    /* The threads have added the regions in any order. */
    if (m->n_regions > 0)
        qsort(m->region, m->n_regions, sizeof *m->region, region_ref_compare);
    for (unsigned i = 0; i < TASK_THREADS; i++)
        free(b.buffer[i]);
    ranges_merge(&m->lost);
    object_list_clear(&b.listed);
    digest_set_clear(&b.written);
    return err;
}

/* ---- confirming ---- */

struct confirming {
    const struct copy_out *c;
    struct object_list listed;
    _Atomic bool is_incomplete;
};

static int confirm_object(void *user, uint64_t i, unsigned thread, struct why *why)
{
    struct confirming *f = user;
    const struct digest_slot *slot = &f->c->needed.slot[i];
    struct why ignored; /* A flag that stays only makes other commands read the object. */
    /* An object is read only if the listings raise a doubt about it. */
    if (!slot->value || object_looks_sound(&f->listed, &slot->key, slot->value))
        return 0;

    int err = repo_check_object(f->c->lineage, &slot->key, why);
    if (repo_is_damage(err)) {
        f->is_incomplete = true;
        why_append(why, "the target has not kept what this backup needs");
    }
    if (err)
        return -1;

    /* The object is intact, so its flag is out of date. */
    if (digest_set_get(&f->listed.flagged, &slot->key))
        repo_flag_object(f->c->lineage, &slot->key, false, &ignored);
    return 0;
}

int copy_out_confirm(const struct copy_out *c, struct why *why)
{
    struct confirming f = {.c = c};
    int err = repo_list_objects(c->lineage, c->max_objects, &f.listed, why) < 0
                  ? -1
                  : task_run(c->needed.n_slots, confirm_object, &f, why);
    object_list_clear(&f.listed);
    return f.is_incomplete ? COPY_INCOMPLETE : err;
}
