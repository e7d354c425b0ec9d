/* SPDX-License-Identifier: Apache-2.0 */
/* See damage_scan.h. */
#include "tools/backup/upkeep/damage_scan.h"

#include <stdlib.h>

#include "base/io/error.h"
#include "base/util/json.h"
#include "tools/backup/lock.h"
#include "tools/lib/transfer/task.h"

struct damage_scan {
    const struct lineage *lineage;
    struct verification *v;
    struct object_list listed;
    int64_t now_s;
    /* The objects to read, with the blocks of the region or of the pack as values. */
    struct digest_set maps;
    pthread_mutex_t lock; /* It protects the following fields, and the results in `v`. */
    struct digest_set packs;
    /* The objects that are bad, and the maps that need them. A value is a position in `problems`,
     * counted from 1, with IS_DAMAGE unless the object is only archived. */
    struct digest_set bad;
};

/* Of two problems, the larger value thus is the worse one. */
#define IS_DAMAGE (UINT32_C(1) << 31)

static void damage_scan_clear(struct damage_scan *s)
{
    object_list_clear(&s->listed);
    digest_set_clear(&s->maps);
    digest_set_clear(&s->packs);
    digest_set_clear(&s->bad);
}

static bool covers(const struct damage_scan *s, const struct backup *b)
{
    return b->is_chosen && tag_equal(&b->lineage, &s->lineage->tag);
}

/* The first four bytes of a name are evenly distributed, and select its part. */
static bool parts_have(const struct parts *p, const struct digest *name)
{
    uint32_t start = (uint32_t)name->b[0] << 24 | name->b[1] << 16 | name->b[2] << 8 | name->b[3];
    uint64_t part = ((uint64_t)start * p->total >> 32) + 1;
    return part >= p->first && part <= p->last;
}

/* Takes the result of reading an object, and updates the object's flag in the target. It returns 0
 * for an unreadable object, because the scan then continues. */
static int note_result(struct damage_scan *s, const struct digest *name, int err,
                       const struct why *why)
{
    struct why flag_failure;
    if (err && !repo_is_unreadable(err))
        return -1;

    /* The flag is set for a bad object, and removed from one that has proved to be intact. */
    bool is_bad = err != 0, is_flagged = digest_set_get(&s->listed.flagged, name);
    bool is_recorded = s->v->is_passive || is_bad == is_flagged ||
                       repo_flag_object(s->lineage, name, is_bad, &flag_failure) == 0;
    if (!is_bad)
        return 0;

    pthread_mutex_lock(&s->lock);
    if (!is_recorded)
        s->v->unrecorded = flag_failure;
    json_array_append_new(s->v->problems, json_lossy_string(why->text));
    digest_set_put(&s->bad, name,
                   (uint32_t)json_array_size(s->v->problems) |
                       (repo_is_damage(err) ? IS_DAMAGE : 0));
    pthread_mutex_unlock(&s->lock);
    return 0;
}

/* Notes the packs of a map. Once packs are known to be bad, it also marks the map. */
static int read_map(void *user, uint64_t i, unsigned thread, struct why *why)
{
    struct damage_scan *s = user;
    const struct digest_slot *slot = &s->maps.slot[i];
    struct region_map map = {0};

    /* A slot of the hash table may be empty. */
    pthread_mutex_lock(&s->lock);
    bool skips = !slot->value || digest_set_get(&s->bad, &slot->key);
    pthread_mutex_unlock(&s->lock);
    if (skips)
        return 0;

    int err = repo_get_map(s->lineage, &slot->key, slot->value, &map, why);

    pthread_mutex_lock(&s->lock);
    for (uint32_t k = 0; k < map.n_packs; k++) {
        const struct pack *p = &map.pack[k];
        uint32_t problem = digest_set_get(&s->bad, &p->name);
        bool is_requested = parts_have(&s->v->parts, &p->name) ||
                            (s->v->also && digest_set_get(s->v->also, &p->name));
        if (is_requested || !object_looks_sound(&s->listed, &p->name, p->stored_bytes))
            digest_set_put(&s->packs, &p->name, p->n_blocks);
        if (problem > digest_set_get(&s->bad, &slot->key))
            digest_set_put(&s->bad, &slot->key, problem);
    }
    pthread_mutex_unlock(&s->lock);
    region_map_clear(&map);

    return note_result(s, &slot->key, err, why);
}

static void find_maps(struct damage_scan *s, const struct backups *list)
{
    for (size_t i = 0; i < list->n; i++) {
        const struct manifest *m = &list->backup[i].manifest;
        for (size_t k = 0; covers(s, &list->backup[i]) && k < m->n_regions; k++)
            digest_set_put(&s->maps, &m->region[k].map,
                           manifest_region_blocks(m, m->region[k].index));
    }
}

static int read_maps(struct damage_scan *s, struct why *why)
{
    return task_run(s->maps.n_slots, read_map, s, why);
}

/* Marks each backup that has a bad map, or a map that names a bad pack, as damaged. */
static void mark_damaged_backups(const struct damage_scan *s, struct backups *list)
{
    for (size_t i = 0; i < list->n; i++) {
        struct backup *b = &list->backup[i];
        for (size_t k = 0; covers(s, b) && k < b->manifest.n_regions; k++) {
            uint32_t problem = digest_set_get(&s->bad, &b->manifest.region[k].map);
            if (!problem)
                continue;

            json_t *text = json_array_get(s->v->problems, (problem & ~IS_DAMAGE) - 1);
            backup_set_damage(b, json_string_value(text), !(problem & IS_DAMAGE));
            b->has_bad_object = true;
        }
    }
}

/* ---- finding the needed objects ---- */

enum { FLAG_RECENT = 1, FLAG_OLD };

static void note_flag(void *user, const struct target_entry *e)
{
    struct damage_scan *s = user;
    struct digest name;
    if (hex_parse(e->name, &name, sizeof name) && digest_set_get(&s->maps, &name))
        digest_set_put(&s->listed.flagged, &name,
                       e->modified_s < s->now_s - DAMAGE_SCAN_GIVE_UP_S ? FLAG_OLD : FLAG_RECENT);
}

/* Returns true if a bad map of the manifest may become readable again. A map that is only missing
 * or refused may come back, such as from an archive. */
static bool has_map_in_doubt(const struct damage_scan *s, const struct manifest *m)
{
    for (size_t k = 0; k < m->n_regions; k++) {
        const struct digest *map = &m->region[k].map;
        if (digest_set_get(&s->bad, map) && (digest_set_get(&s->listed.flagged, map) != FLAG_OLD ||
                                             !repo_object_is_corrupt(s->lineage, map)))
            return true;
    }
    return false;
}

/* Only a newer backup without known damage justifies the loss of a corrupt map's packs. */
static void give_up_corrupt_maps(const struct damage_scan *s, struct backups *list)
{
    bool has_newer = false;
    for (size_t i = list->n; i-- > 0;) {
        struct backup *b = &list->backup[i];
        if (b->has_bad_object && has_newer)
            b->has_bad_object = has_map_in_doubt(s, &b->manifest);
        has_newer |= covers(s, b) && !b->damage;
    }
}

int damage_scan_find_needed(const struct lineage *l, struct backups *list, int64_t now_s,
                            struct digest_set *needed, struct why *why)
{
    struct target *t = l->repo->target;
    struct verification v = {.parts = {1, 1, 1}, .problems = json_array()};
    struct damage_scan s = {
        .lineage = l, .v = &v, .lock = PTHREAD_MUTEX_INITIALIZER, .packs = *needed};
    s.now_s = now_s;

    find_maps(&s, list);
    int err =
        t->ops->list(t, repo_key(l, REPO_FLAGS, "").s, REPO_OBJECTS_MAX, note_flag, &s, why) < 0
            ? -1
            : read_maps(&s, why);

    mark_damaged_backups(&s, list);
    give_up_corrupt_maps(&s, list);

    /* The maps themselves are needed too. */
    for (size_t i = 0; i < s.maps.n_slots; i++)
        if (s.maps.slot[i].value)
            digest_set_put(&s.packs, &s.maps.slot[i].key, 1);
    *needed = s.packs;
    s.packs = (struct digest_set){0};

    damage_scan_clear(&s);
    json_decref(v.problems);
    return err;
}

/* ---- verifying ---- */

static int read_pack(void *user, uint64_t i, unsigned thread, struct why *why)
{
    struct damage_scan *s = user;
    const struct digest_slot *slot = &s->packs.slot[i];
    struct blob data = {0};
    if (!slot->value)
        return 0;

    if (task_pace((uint64_t)slot->value * BLOCK_SIZE, why) < 0)
        return -1;
    int err = repo_get_pack(s->lineage, &slot->key, slot->value, &data, why);
    free(data.p);

    task_advance((uint64_t)slot->value * BLOCK_SIZE);
    return note_result(s, &slot->key, err, why);
}

/* A prune may have run between the reading of the manifests and the lock. If no backup at all is
 * left, it is more likely that the target has lost them. */
static int leave_out_deleted(const struct damage_scan *s, struct backups *list, struct why *why)
{
    struct backups now;
    if (repo_load_backups(s->lineage->repo, &s->lineage->tag, &now, why) < 0)
        return -1;

    for (size_t i = 0; now.n > 0 && i < list->n; i++) {
        struct backup *b = &list->backup[i];
        if (covers(s, b) && !backups_find(&now, b)) {
            b->is_chosen = false;
            b->is_deleted = true;
        }
    }
    backups_clear(&now);
    return 0;
}

static int verify(struct damage_scan *s, struct backups *list, struct why *why)
{
    uint64_t bytes = 0;
    find_maps(s, list);
    size_t max_objects = backups_max_objects(list, &s->lineage->tag, 0);
    if (repo_list_objects(s->lineage, max_objects, &s->listed, why) < 0 || read_maps(s, why) < 0)
        return -1;

    for (size_t i = 0; i < s->packs.n_slots; i++)
        bytes += (uint64_t)s->packs.slot[i].value * BLOCK_SIZE;
    task_expect("verified", bytes);
    if (task_run(s->packs.n_slots, read_pack, s, why) < 0)
        return -1;

    if (s->bad.n > 0 && repo_check_present(s->lineage->repo, why) < 0)
        return -1;

    /* A second pass over the maps finds those that name a bad pack. */
    if (s->bad.n > 0 && (read_maps(s, why) < 0 || leave_out_deleted(s, list, why) < 0))
        return -1;

    mark_damaged_backups(s, list);
    s->v->read_bytes += bytes;
    return 0;
}

int damage_scan_verify(const struct lineage *l, struct backups *list, struct verification *v,
                       struct why *why)
{
    struct damage_scan s = {.lineage = l, .v = v, .lock = PTHREAD_MUTEX_INITIALIZER};
    struct lock lock = {0};
    int err =
        !v->is_passive && lock_take(&lock, l, LOCK_READER, why) < 0 ? -1 : verify(&s, list, why);

    lock_release(&lock);
    damage_scan_clear(&s);
    return err;
}
