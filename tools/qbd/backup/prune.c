/* SPDX-License-Identifier: Apache-2.0 */
/* See prune.h. */
#include "tools/qbd/backup/prune.h"

#include <stdlib.h>

#include "base/io/error.h"
#include "base/util/text.h"
#include "base/util/units.h"
#include "tools/qbd/backup/lock.h"
#include "tools/qbd/backup/survey.h"
#include "tools/qbd/backup/io/task.h"

/* A sweep removes this many files, and then asks again for locks and new backups. */
#define BATCH_FILES 512u
#define UNLOCKED_BATCH_FILES 32u
#define GARBAGE_MAX 10000000u /* The next sweep removes the rest. */

/* ---- retention ---- */

/* If all backups of a volume look damaged, the target is more likely at fault than the files. */
static bool is_surely_damaged(const struct backups *list, const struct backup *b)
{
    if (!b->damage || !backup_is_loaded(b))
        return false;
    for (const struct backup *o = list->backup; o < list->backup + list->n; o++)
        if (o->is_chosen && !o->damage && tag_equal(&o->lineage, &b->lineage))
            return true;
    return b->manifest.lost.n > 0;
}

/* Any file name can claim to be the newest backup, so only manifests that were read count. Backups
 * of the same snapshot are neighbors, and count once. */
bool prune_has_expired(const struct backups *list, const struct backup *b, unsigned n_kept)
{
    const struct uuid *previous = &b->id;
    bool damaged_ones_count = is_surely_damaged(list, b);
    unsigned n_newer = 0;
    if (!b->is_chosen)
        return false;
    for (const struct backup *o = b + 1; o < list->backup + list->n && n_newer < n_kept; o++) {
        if (!o->is_chosen || !backup_is_loaded(o) || (o->damage && !damaged_ones_count) ||
            uuid_equal(&o->id, previous) || !tag_equal(&o->lineage, &b->lineage))
            continue;
        previous = &o->id;
        n_newer++;
    }
    return n_newer == n_kept;
}

/* ---- sweeping ---- */

struct sweep {
    const struct lineage *lineage;
    const struct backups *seen;
    struct lock lock;
    struct backups kept;
    bool keeps_any, has_deleted;
    struct digest_set needed;
    const char *folder; /* The one that is being listed. */
    struct garbage {
        const char *folder;
        struct hex_text name;
        uint64_t size_bytes;
    } * garbage;
    size_t n, n_removed;
    uint64_t bytes;
    _Atomic uint64_t freed_bytes;
};

static enum sweep_result result_of_lock(int err)
{
    return !err ? SWEEP_DONE : err == -EBUSY ? SWEEP_SKIPPED : SWEEP_FAILED;
}

static enum sweep_result changed(const struct sweep *w, const struct backup *b, const char *how,
                                 struct why *why)
{
    because(why, "the backup %s in %s has %s during this command", HEX(b->id).s,
            w->lineage->repo->target->name, how);
    return SWEEP_SKIPPED;
}

static enum sweep_result find_kept(struct sweep *w, struct why *why)
{
    const struct lineage *l = w->lineage;
    /* A manifest that was removed must not come back after a power cut. */
    if (repo_load_backups(l->repo, &l->tag, &w->kept, why) < 0 ||
        repo_sync_backups(l->repo, why) < 0)
        return SWEEP_FAILED;
    for (size_t i = 0; i < w->seen->n; i++) {
        const struct backup *b = &w->seen->backup[i];
        if (!tag_equal(&b->lineage, &l->tag))
            continue;
        if (!b->is_deleted && !backups_find(&w->kept, b))
            return changed(w, b, "disappeared", why);
        w->has_deleted |= b->is_deleted;
    }
    for (size_t i = 0; i < w->kept.n; i++) {
        struct backup *b = &w->kept.backup[i];
        const struct backup *before = backups_find(w->seen, b);
        /* A listing may still show a manifest that this command has removed. */
        b->is_chosen = !(b->is_missing && before && before->is_deleted);
        w->keeps_any |= b->is_chosen;
    }
    return SWEEP_DONE;
}

static int find_needed(struct sweep *w, struct why *why)
{
    if (survey_needed(w->lineage, &w->kept, w->lock.now_s, &w->needed, why) < 0)
        return -1;
    for (size_t i = 0; i < w->kept.n; i++) {
        const struct backup *b = &w->kept.backup[i];
        if (b->is_chosen && (b->has_bad_object || !backup_is_loaded(b)))
            return because(why,
                           "it is unknown which objects the backup %s needs, because %s; repair "
                           "that backup, or delete it with qbd backup prune TARGET %s",
                           HEX(b->id).s, b->damage, HEX(b->id).s);
    }
    return 0;
}

/* Files with other names are not qbd's, and stay. */
static void note_garbage(void *user, const struct target_entry *e)
{
    struct sweep *w = user;
    struct garbage g = {.folder = w->folder, .size_bytes = e->size_bytes};
    struct digest name;
    size_t len = strlen(TARGET_UNFINISHED);
    bool is_garbage = hex_parse(e->name, &name, sizeof name)
                          ? !digest_set_get(&w->needed, &name)
                          : strncmp(e->name, TARGET_UNFINISHED, len) == 0 &&
                                hex_parse(e->name + len, &name, sizeof(struct uuid));
    task_advance(0);
    if (!is_garbage || w->n == GARBAGE_MAX)
        return;
    TEXT_SET(g.name.s, e->name);
    if (w->n % 1024 == 0)
        w->garbage = realloc_must(w->garbage, (w->n + 1024) * sizeof g);
    w->garbage[w->n++] = g;
    w->bytes += g.size_bytes;
}

static int find_garbage(struct sweep *w, const char *folder, struct why *why)
{
    struct target *t = w->lineage->repo->target;
    w->folder = folder;
    return t->ops->list(t, repo_key(w->lineage, folder, "").s, note_garbage, w, why);
}

/* A backup holds its lock until it has written its manifest, so the locks are listed first. */
static enum sweep_result confirm_alone(struct sweep *w, struct why *why)
{
    struct backups now = {0};
    enum sweep_result result = result_of_lock(lock_confirm(&w->lock, why));
    if (result == SWEEP_DONE &&
        repo_list_backups(w->lineage->repo, &w->lineage->tag, &now, why) < 0)
        return SWEEP_FAILED;
    for (size_t i = 0; result == SWEEP_DONE && i < now.n; i++)
        if (now.backup[i].is_listed && !backups_find(&w->kept, &now.backup[i]))
            result = changed(w, &now.backup[i], "appeared", why);
    backups_clear(&now);
    return result;
}

static int remove_one(void *user, uint64_t i, unsigned thread, struct why *why)
{
    struct sweep *w = user;
    struct target *t = w->lineage->repo->target;
    const struct garbage *g = &w->garbage[w->n_removed + i];
    if (lock_check_fresh(&w->lock, why) < 0 ||
        t->ops->remove(t, repo_key(w->lineage, g->folder, g->name.s).s, why) < 0)
        return -1;
    w->freed_bytes += g->size_bytes;
    task_advance(g->size_bytes);
    return 0;
}

static enum sweep_result remove_garbage(struct sweep *w, struct why *why)
{
    task_expect("freed", w->bytes);
    for (size_t n; w->n_removed < w->n; w->n_removed += n) {
        enum sweep_result result = confirm_alone(w, why);
        if (result != SWEEP_DONE)
            return result;
        n = min_u64(w->n - w->n_removed, w->lock.is_written ? BATCH_FILES : UNLOCKED_BATCH_FILES);
        if (task_run(n, remove_one, w, why) < 0) {
            lock_change_salt(&w->lock);
            return SWEEP_FAILED;
        }
    }
    return w->keeps_any || repo_remove_index(w->lineage, why) == 0 ? SWEEP_DONE : SWEEP_FAILED;
}

static enum sweep_result sweep(struct sweep *w, bool force, struct why *why)
{
    enum sweep_result result = result_of_lock(lock_take(&w->lock, w->lineage, LOCK_SWEEP, why));
    if (result == SWEEP_DONE)
        result = find_kept(w, why);
    if (result != SWEEP_DONE)
        return result;
    if (find_needed(w, why) < 0 || find_garbage(w, REPO_OBJECTS, why) < 0 ||
        find_garbage(w, REPO_FLAGS, why) < 0)
        return SWEEP_FAILED;
    if (w->keeps_any || w->has_deleted || force || repo_index_says_none(w->lineage))
        return remove_garbage(w, why);
    because(why,
            "%s has %s of data in %s* and no manifest for it; bring the manifests back, or free "
            "the data with qbd backup prune --force",
            w->lineage->repo->target->name, size_text(w->bytes).s,
            repo_key(w->lineage, REPO_OBJECTS, "").s);
    return w->n > 0 ? SWEEP_SKIPPED : SWEEP_DONE;
}

enum sweep_result prune_sweep(const struct lineage *l, const struct backups *seen, bool force,
                              uint64_t *freed_bytes, struct why *why)
{
    struct sweep w = {.lineage = l, .seen = seen};
    enum sweep_result result = sweep(&w, force, why);
    *freed_bytes += w.freed_bytes;
    task_expect(NULL, 0);
    lock_release(&w.lock);
    backups_clear(&w.kept);
    digest_set_clear(&w.needed);
    free(w.garbage);
    return result;
}
