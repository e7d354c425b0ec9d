/* SPDX-License-Identifier: Apache-2.0 */
/* See prune.h. */
#include "tools/backup/upkeep/prune.h"

#include <stdlib.h>

#include "base/process/shell.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "base/util/units.h"
#include "tools/backup/lock.h"
#include "tools/lib/transfer/task.h"

/* A garbage collection removes this many files, and then asks again for locks and new backups. */
#define BATCH_FILES 512u
#define UNLOCKED_BATCH_FILES 32u
#define GARBAGE_MAX 4000000u /* The next garbage collection removes the rest. */

/* ---- retention ---- */

/* If all backups of a volume look damaged, the target is more likely at fault than the files. */
static bool is_surely_damaged(const struct backups *list, const struct backup *b)
{
    if (!b->damage || b->is_archived || !backup_is_loaded(b))
        return false;

    for (const struct backup *o = list->backup; o < list->backup + list->n; o++)
        if (o->is_chosen && !o->damage && tag_equal(&o->lineage, &b->lineage))
            return true;

    /* A backup that was made with --salvage says so in its own manifest. */
    return b->manifest.lost.n > 0;
}

static bool has_good_backup(const struct backups *list, const struct tag *lineage,
                            const struct uuid *id)
{
    for (const struct backup *o = list->backup; o < list->backup + list->n; o++)
        if (uuid_equal(&o->id, id) && tag_equal(&o->lineage, lineage) && backup_is_loaded(o) &&
            !o->damage)
            return true;
    return false;
}

/* Returns true if `other` is an intact backup of another volume at the instant of `b`. */
static bool is_good_sibling(const struct backup *other, const struct backup *b)
{
    bool is_sibling = uuid_equal(&other->id, &b->id) && !tag_equal(&other->lineage, &b->lineage);
    return is_sibling && backup_is_loaded(other) && !other->damage;
}

/* Returns true if each other volume that has a good backup of the instant of `b` also has one of
 * the instant of `newer`. The snapshots of one instant have the same id. */
static bool replaces_instant(const struct backups *list, const struct backup *newer,
                             const struct backup *b)
{
    for (const struct backup *o = list->backup; o < list->backup + list->n; o++)
        if (is_good_sibling(o, b) && !has_good_backup(list, &o->lineage, &newer->id))
            return false;
    return true;
}

/* Returns true if n_kept newer backups of the same volume can replace `b`. With as_list, a newer
 * backup counts only if it also replaces the other volumes of the instant of `b`. */
static bool is_displaced(const struct backups *list, const struct backup *b, unsigned n_kept,
                         bool as_list)
{
    const struct uuid *previous = &b->id;
    bool damaged_ones_count = is_surely_damaged(list, b);
    unsigned n_newer = 0;
    if (!b->is_chosen)
        return false;

    for (const struct backup *o = b + 1; o < list->backup + list->n && n_newer < n_kept; o++) {
        /* A forged file name could look like the newest backup, so only manifests that were read
         * count. */
        if (!o->is_chosen || !backup_is_loaded(o))
            continue;

        /* A damaged backup can replace only one that is damaged too. */
        bool is_worse =
            (o->damage && !damaged_ones_count) || (o->has_bad_object && !b->has_bad_object);
        if (is_worse)
            continue;

        /* Backups of the same snapshot are neighbors in the list, and count once. */
        if (uuid_equal(&o->id, previous) || !tag_equal(&o->lineage, &b->lineage))
            continue;
        if (as_list && !replaces_instant(list, o, b))
            continue;

        previous = &o->id;
        n_newer++;
    }
    return n_newer == n_kept;
}

/* The second test implies the first one, which is much faster and decides for most backups. */
bool prune_has_expired(const struct backups *list, const struct backup *b, unsigned n_kept)
{
    return is_displaced(list, b, n_kept, false) && is_displaced(list, b, n_kept, true);
}

/* ---- the backup that takes the place of the expired ones ---- */

struct succession {
    const struct lineage *lineage;
    const struct backup *successor, **expired;
    size_t n_expired;
    pthread_mutex_t lock;
    struct digest_set unshared;
};

/* Finds the expired backups, and their successor: the oldest good backup that stays.
 * A salvaged backup is the successor only if no complete one stays. A backup that stays only for
 * its list is never the successor, because it may be much older than the expired ones. */
static void find_succession(struct succession *s, const struct backups *list, unsigned n_kept)
{
    for (const struct backup *b = list->backup; b < list->backup + list->n; b++) {
        if (!b->is_chosen || !tag_equal(&b->lineage, &s->lineage->tag))
            continue;
        if (!backup_is_loaded(b) || b->has_bad_object)
            continue;

        bool is_better = !s->successor || (s->successor->damage && !b->damage);
        if (prune_has_expired(list, b, n_kept))
            s->expired[s->n_expired++] = b;
        else if (is_better && !is_displaced(list, b, n_kept, false))
            s->successor = b;
    }
}

/* Adds the packs of one region of a backup to the set. */
static int read_packs(const struct lineage *l, const struct manifest *m, uint64_t region,
                      struct digest_set *packs, struct why *why)
{
    const struct digest *name = manifest_find(m, region);
    struct region_map map = {0};
    if (name && repo_get_map(l, name, manifest_region_blocks(m, region), &map, why) < 0)
        return -1;

    for (uint32_t i = 0; i < map.n_packs; i++)
        digest_set_put(packs, &map.pack[i].name, map.pack[i].n_blocks);
    region_map_clear(&map);
    return 0;
}

/* Adds the packs of the successor's i-th region that some expired backup lacks to s->unshared. Only
 * these packs need a check, because a damaged pack that all share has ruined the expired backups
 * too. */
static int compare_region(void *user, uint64_t i, unsigned thread, struct why *why)
{
    struct succession *s = user;
    const struct region_ref *region = &s->successor->manifest.region[i];
    const struct digest *previous = &region->map;
    struct digest_set own = {0};
    int err = 0;

    /* An equal map adds nothing. If an expired backup lacks the region, all packs are unshared, and
     * the loop ends. */
    for (size_t k = s->n_expired; !err && previous && k-- > 0;) {
        const struct manifest *old = &s->expired[k]->manifest;
        const struct digest *name = manifest_find(old, region->index);
        struct digest_set old_packs = {0};

        if (name && memcmp(name, previous, sizeof *name) == 0)
            continue;
        previous = name;

        if (own.n == 0)
            err = read_packs(s->lineage, &s->successor->manifest, region->index, &own, why);
        if (!err)
            err = read_packs(s->lineage, old, region->index, &old_packs, why);

        pthread_mutex_lock(&s->lock);
        for (size_t n = 0; n < own.n_slots; n++)
            if (own.slot[n].value && !digest_set_get(&old_packs, &own.slot[n].key))
                digest_set_put(&s->unshared, &own.slot[n].key, own.slot[n].value);
        pthread_mutex_unlock(&s->lock);
        digest_set_clear(&old_packs);
    }

    digest_set_clear(&own);
    return err;
}

int prune_verify_successor(const struct lineage *l, struct backups *list, unsigned n_kept,
                           struct verification *v, struct why *why)
{
    const struct backup **expired = must_calloc(list->n + 1, sizeof(struct backup *));
    int err = 0;
    for (bool is_proven = false; !err && !is_proven;) {
        struct succession s = {.lineage = l, .expired = expired, .lock = PTHREAD_MUTEX_INITIALIZER};
        struct verification more = {.also = &s.unshared, .problems = v->problems};

        find_succession(&s, list, n_kept);
        if (s.successor && s.n_expired > 0)
            err = task_run(s.successor->manifest.n_regions, compare_region, &s, why);
        if (!err && s.unshared.n > 0)
            err = damage_scan_verify(l, list, &more, why);

        v->read_bytes += more.read_bytes;
        if (more.unrecorded.text[0])
            v->unrecorded = more.unrecorded;

        /* If the successor has turned out to be damaged or deleted, the next attempt finds another
         * one. */
        is_proven = !s.successor || (s.successor->is_chosen && !s.successor->has_bad_object);
        digest_set_clear(&s.unshared);
    }
    free(expired);
    return err;
}

/* ---- garbage collection ---- */

struct gc {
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

static enum gc_result result_of_lock(int err)
{
    return !err ? GC_DONE : err == -EBUSY ? GC_SKIPPED : GC_FAILED;
}

static enum gc_result changed(const struct gc *gc, const struct backup *b, const char *how,
                              struct why *why)
{
    why_set(why, "the backup %s in %s has %s during this command", HEX(b->id).s,
            gc->lineage->repo->target->name, how);
    return GC_SKIPPED;
}

/* Loads the backups that exist under the lock. If one has vanished that this command has not
 * deleted, the target's listings cannot be trusted, and nothing is collected. */
static enum gc_result find_kept(struct gc *gc, struct why *why)
{
    const struct lineage *l = gc->lineage;
    /* A manifest that was removed must not come back after a power cut. */
    if (repo_load_backups(l->repo, &l->tag, &gc->kept, why) < 0 ||
        repo_sync_backups(l->repo, why) < 0)
        return GC_FAILED;

    for (size_t i = 0; i < gc->seen->n; i++) {
        const struct backup *b = &gc->seen->backup[i];
        if (!tag_equal(&b->lineage, &l->tag))
            continue;
        if (!b->is_deleted && !backups_find(&gc->kept, b))
            return changed(gc, b, "disappeared", why);
        gc->has_deleted |= b->is_deleted;
    }

    for (size_t i = 0; i < gc->kept.n; i++) {
        struct backup *b = &gc->kept.backup[i];
        const struct backup *before = backups_find(gc->seen, b);
        /* A listing may still show a manifest that this command has removed. */
        b->is_chosen = !(b->is_missing && before && before->is_deleted);
        gc->keeps_any |= b->is_chosen;
    }

    return GC_DONE;
}

static int find_needed(struct gc *gc, struct why *why)
{
    if (damage_scan_find_needed(gc->lineage, &gc->kept, gc->lock.now_s, &gc->needed, why) < 0)
        return -1;

    for (size_t i = 0; i < gc->kept.n; i++) {
        const struct backup *b = &gc->kept.backup[i];
        bool is_unknown = b->is_chosen && (b->has_bad_object || !backup_is_loaded(b));
        if (is_unknown && b->is_archived)
            return why_set(why, "it is unknown which objects the backup %s needs, because %s",
                           HEX(b->id).s, b->damage);
        if (is_unknown)
            return why_set(why,
                           "it is unknown which objects the backup %s needs, because %s; repair "
                           "that backup, or delete it with %s",
                           HEX(b->id).s, b->damage,
                           shell_command("qbd backup prune TARGET %s", HEX(b->id).s).s);
    }
    return 0;
}

/* Files with other names are not qbd's, and stay. */
static void note_garbage(void *user, const struct target_entry *e)
{
    struct gc *gc = user;
    struct garbage g = {.folder = gc->folder, .size_bytes = e->size_bytes};
    struct digest name;
    size_t len = strlen(TARGET_UNFINISHED);

    /* Garbage is an object that no backup needs, or the unfinished file of a crashed command. */
    bool is_garbage = hex_parse(e->name, &name, sizeof name)
                          ? !digest_set_get(&gc->needed, &name)
                          : strncmp(e->name, TARGET_UNFINISHED, len) == 0 &&
                                hex_parse(e->name + len, &name, sizeof(struct uuid));
    task_advance(0);
    if (!is_garbage || gc->n == GARBAGE_MAX)
        return;

    TEXT_SET(g.name.s, e->name);
    if (gc->n % 1024 == 0)
        gc->garbage = must_realloc(gc->garbage, (gc->n + 1024) * sizeof g);
    gc->garbage[gc->n++] = g;
    gc->bytes += g.size_bytes;
}

static int find_garbage(struct gc *gc, const char *folder, struct why *why)
{
    struct target *t = gc->lineage->repo->target;
    gc->folder = folder;
    return t->ops->list(t, repo_key(gc->lineage, folder, "").s, REPO_OBJECTS_MAX, note_garbage, gc,
                        why);
}

/* Checks that no other command runs, and that no backup has appeared since find_kept(). A backup
 * holds its lock until it has written its manifest, so the locks are listed first. */
static enum gc_result confirm_alone(struct gc *gc, struct why *why)
{
    struct backups now = {0};
    enum gc_result result = result_of_lock(lock_confirm(&gc->lock, why));
    if (result == GC_DONE && repo_list_backups(gc->lineage->repo, &gc->lineage->tag, &now, why) < 0)
        return GC_FAILED;

    for (size_t i = 0; result == GC_DONE && i < now.n; i++)
        if (now.backup[i].is_listed && !backups_find(&gc->kept, &now.backup[i]))
            result = changed(gc, &now.backup[i], "appeared", why);
    backups_clear(&now);
    return result;
}

static int remove_one(void *user, uint64_t i, unsigned thread, struct why *why)
{
    struct gc *gc = user;
    struct target *t = gc->lineage->repo->target;
    const struct garbage *g = &gc->garbage[gc->n_removed + i];
    if (lock_check_fresh(&gc->lock, why) < 0 ||
        t->ops->remove(t, repo_key(gc->lineage, g->folder, g->name.s).s, why) < 0)
        return -1;

    gc->freed_bytes += g->size_bytes;
    task_advance(g->size_bytes);
    return 0;
}

static enum gc_result remove_garbage(struct gc *gc, struct why *why)
{
    task_expect("removed", gc->bytes);
    for (size_t n; gc->n_removed < gc->n; gc->n_removed += n) {
        /* A backup may begin at any time, so that is checked before each batch. */
        enum gc_result result = confirm_alone(gc, why);
        if (result != GC_DONE)
            return result;

        n = min_u64(gc->n - gc->n_removed,
                    gc->lock.is_written ? BATCH_FILES : UNLOCKED_BATCH_FILES);
        if (task_run(n, remove_one, gc, why) < 0) {
            /* The target may still perform the failed removal, so later backups must use other
             * names. */
            lock_change_salt(&gc->lock);
            return GC_FAILED;
        }
    }

    return gc->keeps_any || repo_remove_index(gc->lineage, why) == 0 ? GC_DONE : GC_FAILED;
}

static enum gc_result collect(struct gc *gc, bool force, struct why *why)
{
    enum gc_result result = result_of_lock(lock_take(&gc->lock, gc->lineage, LOCK_GC, why));
    if (result == GC_DONE)
        result = find_kept(gc, why);
    if (result != GC_DONE)
        return result;

    if (find_needed(gc, why) < 0 || find_garbage(gc, REPO_OBJECTS, why) < 0 ||
        find_garbage(gc, REPO_FLAGS, why) < 0)
        return GC_FAILED;

    /* If all manifests are gone for no known reason, the objects may be the only copy. */
    bool is_expected = gc->keeps_any || gc->has_deleted;
    if (is_expected || force || repo_index_says_none(gc->lineage))
        return remove_garbage(gc, why);

    why_set(why,
            "%s has %s of data in %s* and no manifest for it; bring the manifests back, or free "
            "the data with qbd backup prune --force",
            gc->lineage->repo->target->name, units_size(gc->bytes).s,
            repo_key(gc->lineage, REPO_OBJECTS, "").s);
    return gc->n > 0 ? GC_SKIPPED : GC_DONE;
}

enum gc_result prune_collect_garbage(const struct lineage *l, const struct backups *seen,
                                     bool force, uint64_t *freed_bytes, struct why *why)
{
    struct gc gc = {.lineage = l, .seen = seen};
    enum gc_result result = collect(&gc, force, why);

    *freed_bytes += gc.freed_bytes;
    task_expect(NULL, 0);
    lock_release(&gc.lock);
    backups_clear(&gc.kept);
    digest_set_clear(&gc.needed);
    free(gc.garbage);
    return result;
}
