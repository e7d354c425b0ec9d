/* SPDX-License-Identifier: Apache-2.0 */
/* See survey.h. */
#include "tools/backup/survey.h"

#include <stdlib.h>

#include "base/io/error.h"
#include "base/util/json.h"
#include "tools/backup/lock.h"
#include "tools/backup/task.h"

struct survey {
    struct repo *repo;
    /* The objects that the backups need, with the blocks of the region or of the pack as values. */
    struct digest_set maps;
    pthread_mutex_t lock; /* It protects the following fields. */
    struct digest_set packs;
    /* The objects that are bad, and the maps that need them. A value is a position in `problems`,
     * counted from 1. */
    struct digest_set bad;
    json_t *problems;
};

static void survey_clear(struct survey *s)
{
    digest_set_clear(&s->maps);
    digest_set_clear(&s->packs);
    digest_set_clear(&s->bad);
}

/* Returns 0 if the error is damage, because the survey then goes on. */
static int note_error(struct survey *s, const struct digest *name, int err, const struct why *why)
{
    if (!repo_is_damage(err))
        return err;
    pthread_mutex_lock(&s->lock);
    json_array_append_new(s->problems, json_lossy_string(why->text));
    digest_set_put(&s->bad, name, (uint32_t)json_array_size(s->problems));
    pthread_mutex_unlock(&s->lock);
    return 0;
}

/* Notes the packs of a map. Once packs are known to be bad, it also marks the map. */
static int read_map(void *user, uint64_t i, unsigned thread, struct why *why)
{
    struct survey *s = user;
    const struct digest_slot *slot = &s->maps.slot[i];
    struct region_map map;
    pthread_mutex_lock(&s->lock);
    bool skips = !slot->value || digest_set_get(&s->bad, &slot->key);
    pthread_mutex_unlock(&s->lock);
    if (skips)
        return 0;
    int err = repo_get_map(s->repo, &slot->key, slot->value, &map, why);
    if (err)
        return note_error(s, &slot->key, err, why);
    pthread_mutex_lock(&s->lock);
    for (uint32_t k = 0; k < map.n_packs; k++) {
        uint32_t problem = digest_set_get(&s->bad, &map.pack[k].name);
        digest_set_put(&s->packs, &map.pack[k].name, map.pack[k].n_blocks);
        if (problem)
            digest_set_put(&s->bad, &slot->key, problem);
    }
    pthread_mutex_unlock(&s->lock);
    region_map_clear(&map);
    return 0;
}

static int mark(struct survey *s, const struct backups *list, struct why *why)
{
    for (size_t i = 0; i < list->n; i++) {
        const struct manifest *m = &list->backup[i].manifest;
        for (size_t k = 0; list->backup[i].is_chosen && k < m->n_regions; k++)
            digest_set_put(&s->maps, &m->region[k].map,
                           manifest_region_blocks(m, m->region[k].index));
    }
    return task_run(s->maps.n_slots, read_map, s, why);
}

static void blame_backups(const struct survey *s, struct backups *list)
{
    for (size_t i = 0; i < list->n; i++) {
        struct backup *b = &list->backup[i];
        for (size_t k = 0; b->is_chosen && !b->damage && k < b->manifest.n_regions; k++) {
            uint32_t problem = digest_set_get(&s->bad, &b->manifest.region[k].map);
            if (problem &&
                !(b->damage = strdup(json_string_value(json_array_get(s->problems, problem - 1)))))
                error_out_of_memory();
        }
    }
}

/* ---- verifying ---- */

static int read_pack(void *user, uint64_t i, unsigned thread, struct why *why)
{
    struct survey *s = user;
    const struct digest_slot *slot = &s->packs.slot[i];
    struct blob data = {0};
    if (!slot->value)
        return 0;
    if (task_pace((uint64_t)slot->value * BLOCK_SIZE, why) < 0)
        return -1;
    int err = repo_get_pack(s->repo, &slot->key, slot->value, &data, why);
    free(data.p);
    task_advance((uint64_t)slot->value * BLOCK_SIZE);
    return note_error(s, &slot->key, err, why);
}

int survey_verify(struct repo *r, struct backups *list, json_t *problems,
                  uint64_t *ret_verified_bytes, struct why *why)
{
    struct survey s = {.repo = r, .lock = PTHREAD_MUTEX_INITIALIZER, .problems = problems};
    uint64_t bytes = 0;
    int err = mark(&s, list, why);
    for (size_t i = 0; i < s.packs.n_slots; i++)
        bytes += (uint64_t)s.packs.slot[i].value * BLOCK_SIZE;
    task_expect("verified", bytes);
    if (!err)
        err = task_run(s.packs.n_slots, read_pack, &s, why);
    if (!err && s.bad.n > 0)
        err = task_run(s.maps.n_slots, read_map, &s, why);
    if (!err) {
        blame_backups(&s, list);
        *ret_verified_bytes = bytes;
    }
    survey_clear(&s);
    return err;
}

/* ---- sweeping ---- */

struct sweep {
    struct survey survey;
    struct lock lock;
    struct garbage {
        char key[80];
        uint64_t size_bytes;
    } * garbage;
    size_t n;
    uint64_t bytes;
};

/* Files with other names are not qbd's, and stay. */
static void note_garbage(void *user, const struct target_entry *e)
{
    struct sweep *w = user;
    struct garbage g = {.size_bytes = e->size_bytes};
    struct digest name;
    size_t len = strlen(TARGET_UNFINISHED);
    snprintf(g.key, sizeof g.key, "objects/%.70s", e->name);
    if (hex_parse(e->name, &name, sizeof name)) {
        if (digest_set_get(&w->survey.maps, &name) || digest_set_get(&w->survey.packs, &name))
            return;
    } else if (strncmp(g.key, TARGET_UNFINISHED, len) != 0 ||
               !hex_parse(g.key + len, &name, sizeof(struct uuid))) {
        return;
    }
    if (w->n % 1024 == 0)
        w->garbage = realloc_must(w->garbage, (w->n + 1024) * sizeof g);
    w->garbage[w->n++] = g;
    w->bytes += g.size_bytes;
}

static int remove_garbage(void *user, uint64_t i, unsigned thread, struct why *why)
{
    struct sweep *w = user;
    struct target *t = w->survey.repo->target;
    if (lock_check_fresh(&w->lock, why) < 0 || t->ops->remove(t, w->garbage[i].key, why) < 0)
        return -1;
    task_advance(w->garbage[i].size_bytes);
    return 0;
}

static int mark_all(struct survey *s, struct why *why)
{
    struct target *t = s->repo->target;
    struct backups list;
    if (repo_load_backups(s->repo, &list, why) < 0)
        return -1;
    for (size_t i = 0; i < list.n; i++)
        list.backup[i].is_chosen = true;
    /* A manifest that was removed must not come back after a power cut. */
    int err = t->ops->sync(t, "backups", why) < 0 ? -1 : mark(s, &list, why);
    blame_backups(s, &list);
    for (size_t i = 0; !err && i < list.n; i++)
        if (list.backup[i].damage)
            err =
                because(why,
                        "it is unknown which objects the backup %s needs, because %s; repair "
                        "that backup, or delete it with qbd backup prune TARGET %s",
                        HEX(list.backup[i].id).s, list.backup[i].damage, HEX(list.backup[i].id).s);
    backups_clear(&list);
    return err;
}

int survey_sweep(struct repo *r, uint64_t *ret_freed_bytes, struct why *why)
{
    struct sweep w = {
        .survey = {.repo = r, .lock = PTHREAD_MUTEX_INITIALIZER, .problems = json_array()}};
    int err = lock_take(&w.lock, r, LOCK_SWEEP, why);
    if (!err && (mark_all(&w.survey, why) < 0 ||
                 r->target->ops->list(r->target, "objects", note_garbage, &w, why) < 0 ||
                 lock_confirm(&w.lock, why) < 0))
        err = -1;
    task_expect("freed", w.bytes);
    if (!err)
        err = task_run(w.n, remove_garbage, &w, why);
    if (!err)
        *ret_freed_bytes = w.bytes;
    lock_release(&w.lock);
    json_decref(w.survey.problems);
    survey_clear(&w.survey);
    free(w.garbage);
    return err;
}
