/* SPDX-License-Identifier: Apache-2.0 */
/* Copies a backup to a volume: see copy.h. A thread copies one region at a time. The threads take
 * turns on one NBD connection, and do not wait for the replies to their writes.
 *
 * A repetition trusts no record of its progress. It skips a pack only if it has read the pack's
 * blocks from the volume, and their checksum is right. */
#include "tools/backup/copy.h"

#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/util/bits.h"
#include "base/util/must.h"
#include "base/util/units.h"
#include "tools/lib/transfer/task.h"

struct restoring {
    struct copy_in *c;
    const struct manifest *manifest;
    struct digest_set journal;
    pthread_mutex_t lock; /* It protects the link and the lost ranges. */
    uint64_t empty_from;  /* The volume had no data in n_empty regions from this one on. */
    uint8_t n_empty;
};

struct region_work {
    struct restoring *r;
    uint64_t index;
    uint32_t n_blocks;
    uint64_t unchecked[MAP_WORDS]; /* The blocks that hold data of unknown origin. */
};

/* ---- recognizing restored data ---- */

static void read_journal(struct restoring *r)
{
    struct digest d[256];
    ssize_t n;
    for (off_t at = 0; (n = pread(r->c->journal_fd, d, sizeof d, at)) > 0; at += n)
        for (size_t i = 0; i < (size_t)n / sizeof *d; i++)
            digest_set_put(&r->journal, &d[i], 1);
}

/* Returns the journal's entry for a pack of which the backup uses only some blocks. The name of the
 * pack cannot be recomputed from those blocks alone. It zeroes the unused blocks in `data`. */
static struct digest checksum_of_used(const struct restoring *r, const struct pack *p,
                                      const struct blob *data)
{
    for (uint32_t i = 0; i < p->n_blocks; i++)
        if (p->place[i] == PLACE_NONE)
            memset(data->p + (size_t)i * BLOCK_SIZE, 0, BLOCK_SIZE);

    struct digest facts[] = {p->name, digest_sha256(p->place, p->n_blocks * sizeof *p->place),
                             seal_name(&r->c->lineage->repo->keys, SEAL_OBJECT, data)};
    return digest_sha256(facts, sizeof facts);
}

/* A failure is harmless: without the entry, a repeated restore only downloads the pack again. */
static bool add_to_journal(const struct restoring *r, const struct pack *p, const struct blob *data)
{
    if (r->c->journal_fd < 0 || pack_used_blocks(p) == p->n_blocks)
        return false;
    struct digest d = checksum_of_used(r, p, data);
    return write(r->c->journal_fd, &d, sizeof d) == sizeof d;
}

static bool is_data_of(const struct restoring *r, const struct pack *p, const struct blob *data)
{
    bool is_whole = pack_used_blocks(p) == p->n_blocks;
    struct digest d = is_whole ? seal_name(&r->c->lineage->repo->keys, SEAL_OBJECT, data)
                               : checksum_of_used(r, p, data);
    return is_whole ? seal_same_content(&d, &p->name) : digest_set_get(&r->journal, &d) != 0;
}

/* Returns 1 if the volume has the data of the pack, and 0 if not. */
static int is_restored(struct region_work *w, const struct pack *p, struct why *why)
{
    struct blob data = {.len = (size_t)p->n_blocks * BLOCK_SIZE};

    /* The pack cannot be complete if one of its blocks is a hole in the volume. */
    for (uint32_t i = 0; i < p->n_blocks; i++)
        if (p->place[i] != PLACE_NONE && !bit_get(w->unchecked, p->place[i]))
            return 0;

    data.p = must_realloc(NULL, data.len);
    pthread_mutex_lock(&w->r->lock);
    int result = export_read(w->r->c->link, w->index, p, data.p, why);
    pthread_mutex_unlock(&w->r->lock);

    bool is_equal = result == 0 && is_data_of(w->r, p, &data);
    free(data.p);
    return result < 0 ? -1 : is_equal;
}

/* ---- copying ---- */

/* Handles a failed read of an object, which holds the pack `p`, or the map if `p` is NULL. */
static int note_loss(struct region_work *w, const struct digest *name, const struct pack *p,
                     int err, struct why *why)
{
    struct copy_in *c = w->r->c;
    uint64_t start = w->index * MAP_BYTES;
    uint64_t bytes = (uint64_t)(p ? pack_used_blocks(p) : w->n_blocks) * BLOCK_SIZE;
    struct why ignored;

    /* If the whole target has disappeared, a missing file is no damage. */
    if (!repo_is_damage(err) || repo_check_present(c->lineage->repo, why) < 0)
        return -1;

    /* The flag makes the next backup check this object. */
    repo_flag_object(c->lineage, name, true, &ignored);
    if (!c->salvages)
        return why_append(why,
                          "it covers %s of the volume; add --salvage to restore the rest and list "
                          "the lost ranges",
                          units_size(bytes).s);

    pthread_mutex_lock(&w->r->lock);
    if (!p)
        ranges_add(&c->lost, start, bytes);
    for (uint32_t i = 0; p && i < p->n_blocks; i++)
        if (p->place[i] != PLACE_NONE)
            ranges_add(&c->lost, start + (uint64_t)p->place[i] * BLOCK_SIZE, BLOCK_SIZE);
    pthread_mutex_unlock(&w->r->lock);
    return 0;
}

/* Returns 1 if the link has taken the data of the pack, and 0 if that data is lost. */
static int download(struct region_work *w, const struct pack *p, struct why *why)
{
    struct restoring *r = w->r;
    struct blob data;
    if (task_pace((uint64_t)p->n_blocks * BLOCK_SIZE, why) < 0)
        return -1;

    int err = repo_get_pack(r->c->lineage, &p->name, p->n_blocks, &data, why);
    if (err)
        return note_loss(w, &p->name, p, err, why);

    add_to_journal(r, p, &data);
    pthread_mutex_lock(&r->lock);
    bool is_written = export_write(r->c->link, w->index, p, data.p, why) == 0;
    pthread_mutex_unlock(&r->lock);
    return is_written ? 1 : -1;
}

static int restore_packs(struct region_work *w, const struct digest *name, struct why *why)
{
    struct region_map map;
    int result = 0, err = repo_get_map(w->r->c->lineage, name, w->n_blocks, &map, why);
    if (err)
        return note_loss(w, name, NULL, err, why);

    for (uint32_t k = 0; result >= 0 && k < map.n_packs; k++) {
        const struct pack *p = &map.pack[k];

        /* An earlier attempt may have written the pack already. */
        result = is_restored(w, p, why);
        if (result == 0)
            result = download(w, p, why);

        /* The remaining unchecked blocks are zeroed later, so the blocks of this pack leave that
         * set. */
        for (uint32_t i = 0; result > 0 && i < p->n_blocks; i++)
            if (p->place[i] != PLACE_NONE)
                bit_clear(w->unchecked, p->place[i]);

        task_advance((uint64_t)pack_used_blocks(p) * BLOCK_SIZE);
    }

    region_map_clear(&map);
    return result < 0 ? -1 : 0;
}

/* Marks the blocks of the region that have data in the volume as unchecked. */
static int find_unchecked(struct region_work *w, struct why *why)
{
    struct restoring *r = w->r;
    int err = 0;
    pthread_mutex_lock(&r->lock);

    /* One request scans many regions. Only the call for a region writes to that region, so it is
     * still empty if an earlier scan has found it empty. */
    if (w->index >= r->empty_from + r->n_empty &&
        (w->index + EXPORT_SCAN_REGIONS) * MAP_BYTES <= r->manifest->size_bytes) {
        r->empty_from = w->index;
        r->n_empty = 0;
        err = export_count_empty(r->c->link, w->index, &r->n_empty, why);
    }

    bool is_known_empty = w->index >= r->empty_from && w->index < r->empty_from + r->n_empty;
    if (!err && !is_known_empty)
        err = export_status(r->c->link, w->index, w->n_blocks, w->unchecked, NULL, why);
    pthread_mutex_unlock(&r->lock);
    return err;
}

/* Zeroes the data in the region that does not come from the backup, one run of blocks at a time. */
static int zero_unchecked(struct region_work *w, struct why *why)
{
    int err = 0;
    for (uint32_t at, end = 0;
         !err && (at = bits_next(w->unchecked, end, MAP_BLOCKS)) < w->n_blocks;) {
        for (end = at; end < w->n_blocks && bit_get(w->unchecked, end);)
            end++;

        pthread_mutex_lock(&w->r->lock);
        err = export_zero(w->r->c->link, w->index, at, end - at, why);
        pthread_mutex_unlock(&w->r->lock);
    }
    return err;
}

static int restore_region(void *user, uint64_t index, unsigned thread, struct why *why)
{
    struct restoring *r = user;
    struct region_work w = {r, index, .n_blocks = manifest_region_blocks(r->manifest, index)};
    const struct digest *map = manifest_find(r->manifest, index);

    if (!r->c->is_blank && find_unchecked(&w, why) < 0)
        return -1;
    if (map && restore_packs(&w, map, why) < 0)
        return -1;

    return zero_unchecked(&w, why);
}

int copy_in(struct copy_in *c, const struct manifest *m, struct why *why)
{
    struct restoring r = {.c = c, .manifest = m, .lock = PTHREAD_MUTEX_INITIALIZER};

    /* The ranges that the backup itself lacks are lost in the volume too. */
    ranges_clear(&c->lost);
    for (size_t i = 0; i < m->lost.n; i++)
        ranges_add(&c->lost, m->lost.range[i].offset, m->lost.range[i].length);
    if (!c->is_blank && c->journal_fd >= 0)
        read_journal(&r);

    task_expect("restored", m->data_bytes);
    int err = task_run((m->size_bytes - 1) / MAP_BYTES + 1, restore_region, &r, why);

    ranges_merge(&c->lost);
    digest_set_clear(&r.journal);
    return err ? -1 : export_flush(c->link, why);
}
