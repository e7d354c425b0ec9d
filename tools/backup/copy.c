/* SPDX-License-Identifier: Apache-2.0 */
/* See copy.h. A thread copies one region at a time, over its own NBD connection. */
#include "tools/backup/copy.h"

#include <pthread.h>
#include <stdlib.h>

#include "base/io/error.h"
#include "base/util/bits.h"
#include "base/util/text.h"
#include "tools/backup/task.h"

#define MAP_WORDS (MAP_BLOCKS / 64)

/* ---- to the target ---- */

struct backing_up {
    struct copy_out *c;
    struct digest_set present; /* The objects that the target had at the start. */
    uint8_t *buffer[TASK_THREADS];
    pthread_mutex_t lock; /* It protects the following fields. */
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
    uint64_t wanted[MAP_WORDS]; /* The blocks to read. */
    bool rewrites_map;
};

/* Another thread may still be writing an equal object. If that fails, the whole backup fails. */
static int store(struct backing_up *b, const struct blob *content, bool rewrites,
                 struct digest *ret, struct why *why)
{
    uint64_t stored_bytes = 0;
    *ret = seal_name(&b->c->repo->keys, SEAL_OBJECT, content);
    if (!rewrites && !b->c->rewrites && digest_set_get(&b->present, ret))
        return 0;
    pthread_mutex_lock(&b->lock);
    bool is_new = !digest_set_get(&b->written, ret);
    digest_set_put(&b->written, ret, 1);
    pthread_mutex_unlock(&b->lock);
    if (is_new && repo_put_object(b->c->repo, ret, content, &stored_bytes, why) < 0)
        return -1;
    b->c->written_bytes += stored_bytes;
    return 0;
}

/* Sets the map to what the parent still provides, and `wanted` to the rest. */
static int plan_region(struct region_work *w, struct why *why)
{
    struct copy_out *c = w->b->c;
    uint64_t allocated[MAP_WORDS] = {0};
    uint32_t n_inherited = c->parent ? manifest_region_blocks(c->parent, w->index) : 0;
    const struct digest *old = c->parent ? manifest_find(c->parent, w->index) : NULL;
    if (export_status(w->link, w->index, w->n_blocks, allocated, w->wanted, why) < 0)
        return -1;
    int err = old ? repo_get_map(c->repo, old, n_inherited, &w->map, why) : 0;
    if (err && !repo_is_damage(err))
        return -1;
    if (err) {
        c->n_lost++;
        n_inherited = 0;
        w->rewrites_map = true;
    }
    for (uint32_t i = n_inherited; i < w->n_blocks; i++)
        bit_set(w->wanted, i);
    c->n_lost += region_map_inherit(&w->map, &w->b->present, allocated, w->wanted);
    for (uint32_t i = 0; i < MAP_WORDS; i++)
        w->wanted[i] &= allocated[i];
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

static int save_pack(struct region_work *w, struct pack *p, struct why *why)
{
    uint64_t bytes = (uint64_t)p->n_blocks * BLOCK_SIZE;
    if (task_pace(bytes, why) < 0 || export_read(w->link, w->index, p, w->buffer, why) < 0)
        return -1;
    w->b->c->read_bytes += bytes;
    drop_zero_blocks(p, w->buffer);
    if (p->n_blocks == 0)
        return 0;
    struct blob content = {w->buffer, (size_t)p->n_blocks * BLOCK_SIZE};
    if (store(w->b, &content, false, &p->name, why) < 0)
        return -1;
    region_map_add(&w->map, p);
    return 0;
}

/* A pack takes whole aligned windows of PACK_BLOCKS. Equal data thus gives equal packs in every
 * full backup, while scattered changes share one pack. */
static int save_packs(struct region_work *w, struct why *why)
{
    struct pack p;
    for (uint32_t at = 0; at < w->n_blocks;) {
        uint32_t first = at;
        for (p.n_blocks = 0; at < w->n_blocks; at += PACK_BLOCKS) {
            const uint64_t *window = w->wanted + at / 64;
            if (p.n_blocks + bits_count(window, PACK_BLOCKS) > PACK_BLOCKS)
                break;
            bits_for_each(i, window, PACK_BLOCKS)
                p.place[p.n_blocks++] = at + i;
        }
        if (p.n_blocks > 0 && save_pack(w, &p, why) < 0)
            return -1;
        task_advance((min_u64(at, w->n_blocks) - first) * BLOCK_SIZE);
    }
    return 0;
}

static int save_map(struct region_work *w, struct why *why)
{
    struct manifest *m = w->b->manifest;
    struct region_ref ref = {.index = w->index};
    struct blob content = region_map_encode(&w->map);
    int err = store(w->b, &content, w->rewrites_map, &ref.map, why);
    free(content.p);
    if (err)
        return -1;
    pthread_mutex_lock(&w->b->lock);
    m->region = realloc_must(m->region, (m->n_regions + 1) * sizeof ref);
    m->region[m->n_regions++] = ref;
    m->data_bytes += region_map_data_bytes(&w->map);
    pthread_mutex_unlock(&w->b->lock);
    return 0;
}

static int save_region(void *user, uint64_t index, unsigned thread, struct why *why)
{
    struct backing_up *b = user;
    if (!b->buffer[thread])
        b->buffer[thread] = realloc_must(NULL, PACK_BYTES);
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
    int err = repo_list_objects(c->repo, &b.present, why);
    task_expect("backed up", m->size_bytes);
    if (!err)
        err = task_run((m->size_bytes - 1) / MAP_BYTES + 1, save_region, &b, why);
    if (m->n_regions > 0)
        qsort(m->region, m->n_regions, sizeof *m->region, region_ref_compare);
    for (unsigned i = 0; i < TASK_THREADS; i++)
        free(b.buffer[i]);
    digest_set_clear(&b.present);
    digest_set_clear(&b.written);
    return err ? -1 : 0;
}

/* ---- to a volume ---- */

struct restoring {
    struct repo *repo;
    const struct manifest *manifest;
    struct export_link link[TASK_THREADS];
};

static int restore_pack(struct repo *r, struct export_link *link, uint64_t region, struct pack *p,
                        struct why *why)
{
    struct blob data;
    if (task_pace((uint64_t)p->n_blocks * BLOCK_SIZE, why) < 0 ||
        repo_get_pack(r, &p->name, p->n_blocks, &data, why) < 0)
        return -1;
    int err = export_write(link, region, p, data.p, why);
    free(data.p);
    task_advance(region_map_data_bytes(&(struct region_map){p, 1}));
    return err;
}

static int restore_region(void *user, uint64_t i, unsigned thread, struct why *why)
{
    struct restoring *r = user;
    const struct region_ref *ref = &r->manifest->region[i];
    struct region_map map;
    int err = 0;
    if (repo_get_map(r->repo, &ref->map, manifest_region_blocks(r->manifest, ref->index), &map,
                     why) < 0)
        return -1;
    for (uint32_t k = 0; !err && k < map.n_packs; k++)
        err = restore_pack(r->repo, &r->link[thread], ref->index, &map.pack[k], why);
    region_map_clear(&map);
    return err ? -1 : export_flush(&r->link[thread], why);
}

int copy_in(struct repo *repo, const struct manifest *m, const struct export_spec *volume,
            struct why *why)
{
    struct restoring r = {.repo = repo, .manifest = m};
    for (unsigned i = 0; i < TASK_THREADS; i++)
        r.link[i].spec = volume;
    task_expect("restored", m->data_bytes);
    int err = task_run(m->n_regions, restore_region, &r, why);
    for (unsigned i = 0; i < TASK_THREADS; i++)
        export_close(&r.link[i]);
    return err;
}
