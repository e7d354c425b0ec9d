/* SPDX-License-Identifier: Apache-2.0 */
/* Creates a backup: see backup.h.
 *
 * The id of a snapshot that this command takes consists of the target's id and the token of the
 * command's lock. A later command can therefore recognize the snapshot of a command that was
 * killed, and can never mistake a user's snapshot or that of a running backup for one. */
#include "tools/backup/backup.h"

#include <time.h>

#include "base/util/json.h"
#include "base/util/log.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/backup/copy.h"
#include "tools/backup/lock.h"
#include "tools/backup/task.h"
#include "tools/manage/snapshot.h"

#define PARENTS_TRIED 4u

struct own_id {
    struct tag target, token;
};
static_assert(sizeof(struct own_id) == sizeof(struct uuid), "it is the id of a snapshot");

struct creation {
    struct cluster_handle *cluster;
    const struct backup_request *rq;
    struct backup_result *result;
    struct manifest *m;
    struct repo repo;
    struct lock lock;
    struct backups earlier;      /* The backups of this volume, oldest first. */
    const struct backup *parent; /* One of them, or NULL. */
    int64_t created_s;
    bool may_own_snapshot;
    struct export_spec spec;
    struct export_link link[TASK_THREADS];
};

PRINTF_LIKE(2, 3) static void warn(struct creation *c, const char *fmt, ...)
{
    char text[2 * WHY_MAX];
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(text, sizeof text, fmt, ap);
    va_end(ap);
    json_array_append_new(c->result->warnings, json_lossy_string(text));
}

/* ---- the volume and its snapshots ---- */

static int find_volume(struct creation *c, struct why *why)
{
    const char *name = c->rq->volume;
    json_t *list =
        cluster_call(c->cluster, "GET", NULL, why, "/v1/volumes?name=%s&poll=false", name);
    if (!list)
        return -1;
    TEXT_SET(c->m->volume, name);
    TEXT_SET(c->m->volume_id, json_text_or(json_array_get(list, 0), "id", ""));
    uuid_format(book_cluster(c->cluster->book), c->m->cluster);
    json_decref(list);
    if (!name_is_valid(c->m->volume_id))
        return because(why, "there is no volume %s; qbd volume list%s lists the volumes", name,
                       c->cluster->option);
    return 0;
}

static int find_snapshot(struct creation *c, const char *name_or_id, struct why *why)
{
    struct manifest *m = c->m;
    struct tm tm = {0};
    json_t *snapshot = cluster_call(c->cluster, "GET", NULL, why, "/v1/volumes/%s/snapshots/%s",
                                    m->volume_id, name_or_id);
    if (!snapshot)
        return -1;
    TEXT_SET(m->snapshot, json_text_or(snapshot, "name", ""));
    TEXT_SET(m->created_at, json_text_or(snapshot, "created_at", ""));
    m->size_bytes = (uint64_t)json_number_or(snapshot, "size_bytes", 0);
    m->sector_bytes = (uint64_t)json_number_or(snapshot, "sector_size_bytes", BLOCK_SIZE);
    m->position = (uint64_t)json_number_or(snapshot, "position", 0);
    bool is_valid =
        hex_parse(json_text_or(snapshot, "id", ""), &m->snapshot_id, sizeof m->snapshot_id) &&
        name_is_valid(m->snapshot) && m->size_bytes > 0 && strptime(m->created_at, "%FT%T", &tm);
    json_decref(snapshot);
    c->created_s = timegm(&tm);
    return is_valid ? 0 : because(why, "%s has no such live snapshot", m->volume);
}

static int take_snapshot(struct creation *c, struct why *why)
{
    char date[20], name[NAME_MAX_BYTES];
    struct tm tm;
    strftime(date, sizeof date, "%Y%m%d-%H%M%S", gmtime_r(&(time_t){time(NULL)}, &tm));
    snprintf(name, sizeof name, BACKUP_SNAPSHOT_PREFIX "%s-%.4s", date, HEX(c->lock.token).s);
    memcpy(&c->m->snapshot_id, &(struct own_id){c->repo.id, c->lock.token}, sizeof(struct uuid));
    json_t *snapshot =
        snapshot_take(c->cluster, c->m->volume_id, name, &c->m->snapshot_id, c->rq->freeze, why);
    c->may_own_snapshot = snapshot || strcmp(c->cluster->api.code, "outcome_unknown") == 0;
    json_array_extend(c->result->warnings, json_object_get(snapshot, "warnings"));
    json_decref(snapshot);
    return snapshot ? find_snapshot(c, HEX(c->m->snapshot_id).s, why) : -1;
}

/* A user may have made a clone of the snapshot meanwhile, so the deletion is deferred. */
static int drop_snapshot(struct creation *c, const struct uuid *id, bool leaves_bookmark,
                         struct why *why)
{
    json_t *reply =
        cluster_call(c->cluster, "DELETE", NULL, why, "/v1/volumes/%s/snapshots/%s?deferred=true%s",
                     c->m->volume_id, HEX(*id).s, leaves_bookmark ? "&bookmark=true" : "");
    json_decref(reply);
    return reply || strcmp(c->cluster->api.code, "not_found") == 0 ? 0 : -1;
}

static bool is_own(const struct creation *c, const struct uuid *id)
{
    return memcmp(id, &c->repo.id, sizeof c->repo.id) == 0;
}

static struct backup *find_earlier(const struct creation *c, const struct uuid *id)
{
    for (size_t i = c->earlier.n; i-- > 0;)
        if (uuid_equal(&c->earlier.backup[i].id, id))
            return &c->earlier.backup[i];
    return NULL;
}

/* A command takes its lock before its snapshot, and keeps it longer. So the snapshots are listed
 * before the locks. */
static int drop_leftovers(struct creation *c, struct why *why)
{
    json_t *snapshot, *all = cluster_call(c->cluster, "GET", NULL, why, "/v1/volumes/%s/snapshots",
                                          c->m->volume_id);
    size_t i;
    int err = all ? 0 : -1;
    json_array_foreach(all, i, snapshot) {
        union {
            struct uuid id;
            struct own_id parts;
        } u;
        if (err || !hex_parse(json_text_or(snapshot, "id", ""), &u, sizeof u) ||
            !is_own(c, &u.id) || strcmp(json_text_or(snapshot, "state", ""), "live") != 0)
            continue;
        int held = lock_is_held(&c->lock, &u.parts.token, why);
        if (held < 0 || (!held && drop_snapshot(c, &u.id, find_earlier(c, &u.id), why) < 0))
            err = -1;
    }
    json_decref(all);
    return err;
}

static void release_snapshot(struct creation *c, bool is_backed_up)
{
    struct why why;
    if (drop_snapshot(c, &c->m->snapshot_id, is_backed_up, &why) < 0) {
        warn(c, "a snapshot of %s is left, and the next backup to this target deletes it: %s",
             c->m->volume, why.text);
        return;
    }
    /* A volume has few bookmarks. Ours must not push out those of other targets. */
    const struct backup *last = c->earlier.n ? &c->earlier.backup[c->earlier.n - 1] : NULL;
    if (is_backed_up && last && is_own(c, &last->id))
        drop_snapshot(c, &last->id, false, &why);
}

/* ---- earlier backups ---- */

static int list_earlier(struct creation *c, struct why *why)
{
    struct backups *list = &c->earlier;
    struct tag lineage = repo_lineage(&c->repo, c->m);
    size_t n = 0;
    if (repo_list_backups(&c->repo, list, why) < 0)
        return -1;
    for (size_t i = 0; i < list->n; i++)
        if (memcmp(&list->backup[i].lineage, &lineage, sizeof lineage) == 0)
            list->backup[n++] = list->backup[i];
    list->n = n;
    return 0;
}

/* Returns 0 also if the manifest is missing or damaged. It then stays unloaded. */
static int load_earlier(struct creation *c, struct backup *b, struct why *why)
{
    int err = backup_is_loaded(b) ? 0 : repo_load_backup(&c->repo, b, why);
    return repo_is_damage(err) ? 0 : err;
}

/* A caller of the API chooses the id of a snapshot, and may repeat that of a deleted one. */
static int check_id(struct creation *c, struct why *why)
{
    struct backup *same = find_earlier(c, &c->m->snapshot_id);
    if (same && load_earlier(c, same, why) < 0)
        return -1;
    if (same && backup_is_loaded(same) && same->manifest.position != c->m->position)
        return because(why,
                       "the backup %s is of another snapshot with the same id; take a snapshot "
                       "with a random id",
                       manifest_name(&same->manifest).s);
    return 0;
}

/* Returns 1 if the volume's snapshot or bookmark with the id of `b` is the one that `b` holds. */
static int has_snapshot_of(struct creation *c, const struct backup *b, struct why *why)
{
    json_t *row =
        cluster_call(c->cluster, "GET", NULL, why, "/v1/volumes/%s/snapshots/%s?bookmark=true",
                     c->m->volume_id, HEX(b->id).s);
    if (!row)
        return strcmp(c->cluster->api.code, "not_found") == 0 ? 0 : -1;
    uint64_t position = (uint64_t)json_number_or(row, "position", 0);
    json_decref(row);
    return position == b->manifest.position;
}

/* Sets c->parent if the next backup can build on `b`. */
static int try_parent(struct creation *c, struct backup *b, struct why *why)
{
    int usable = 1;
    c->spec.bitmap[0] = '\0';
    export_close(&c->link[0]);
    if (!uuid_equal(&b->id, &c->m->snapshot_id)) {
        snprintf(c->spec.bitmap, sizeof c->spec.bitmap, "qemu:dirty-bitmap:%.32s", HEX(b->id).s);
        usable = export_offers_bitmap(&c->link[0], why);
    }
    if (usable <= 0)
        return usable;
    int err = backup_is_loaded(b) ? 0 : repo_load_backup(&c->repo, b, why);
    if (err == -EBADMSG)
        warn(c, "%s", why->text);
    if (err)
        return repo_is_damage(err) ? 0 : err;
    usable = has_snapshot_of(c, b, why);
    if (usable > 0)
        c->parent = b;
    return usable;
}

static int choose_parent(struct creation *c, struct why *why)
{
    struct backup *same = find_earlier(c, &c->m->snapshot_id);
    if (same && try_parent(c, same, why) < 0)
        return -1;
    for (size_t k = 1; !c->parent && k <= min_u64(c->earlier.n, PARENTS_TRIED); k++)
        if (&c->earlier.backup[c->earlier.n - k] != same &&
            try_parent(c, &c->earlier.backup[c->earlier.n - k], why) < 0)
            return -1;
    if (c->parent)
        return 0;
    c->spec.bitmap[0] = '\0';
    export_close(&c->link[0]);
    if (c->earlier.n > 0)
        warn(c,
             "all data of %s is read, because no recent backup has a snapshot or a bookmark that "
             "is older than this snapshot",
             c->m->volume);
    return 0;
}

/* The number is the snapshot's time in milliseconds. Where the order of two snapshots is known, it
 * is raised to agree with that order, so that a wrong clock cannot make a new backup look old. */
static uint64_t choose_sequence(const struct creation *c)
{
    const struct backup *same = find_earlier(c, &c->m->snapshot_id), *before = c->parent;
    const struct backup *last = c->earlier.n ? &c->earlier.backup[c->earlier.n - 1] : NULL;
    uint64_t sequence = c->created_s > 0 ? (uint64_t)c->created_s * 1000 : 0;
    if (same)
        return min_u64(same->sequence, SEQUENCE_MAX);
    if (last &&
        (!c->rq->snapshot || (backup_is_loaded(last) && last->manifest.position < c->m->position)))
        before = last;
    return min_u64(max_u64(sequence, before ? before->sequence + 1 : 0), SEQUENCE_MAX);
}

/* ---- the backup ---- */

static int copy_data(struct creation *c, struct why *why)
{
    const struct manifest *m = c->m;
    c->spec = (struct export_spec){.cluster = c->cluster, .size_bytes = m->size_bytes};
    TEXT_SET(c->spec.title, manifest_name(m).s);
    snprintf(c->spec.name, sizeof c->spec.name, "%s+id=%.20s+snapshot=%.32s", m->volume,
             m->volume_id, HEX(m->snapshot_id).s);
    for (unsigned i = 0; i < TASK_THREADS; i++)
        c->link[i].spec = &c->spec;
    int err = c->rq->full ? 0 : choose_parent(c, why);
    struct copy_out copy = {.repo = &c->repo,
                            .link = c->link,
                            .parent = c->parent ? &c->parent->manifest : NULL,
                            .rewrites = c->rq->full};
    if (!err)
        err = copy_out(&copy, c->m, why);
    for (unsigned i = 0; i < TASK_THREADS; i++)
        export_close(&c->link[i]);
    if (c->parent)
        c->result->parent = manifest_name(copy.parent);
    c->result->read_bytes = copy.read_bytes;
    c->result->written_bytes = copy.written_bytes;
    if (copy.n_lost > 0)
        warn(c,
             "%llu of the objects of %s are missing or damaged, so their data was read again; run "
             "qbd backup verify to check the older backups",
             (unsigned long long)copy.n_lost, c->result->parent.s);
    return err;
}

/* A sweep removes expired locks before it lists the manifests. If the lock still exists after the
 * manifest was written, then no sweep has removed an object of this backup, and none will. */
static int commit(struct creation *c, struct why *why)
{
    struct backup *b = &c->result->backup;
    struct why second;
    bool existed = false;
    if (c->earlier.n && load_earlier(c, &c->earlier.backup[c->earlier.n - 1], why) < 0)
        return -1;
    c->m->sequence = choose_sequence(c);
    if (lock_confirm(&c->lock, why) < 0)
        return -1;
    task_forgive(); /* The remaining steps are short. */
    int err = repo_put_backup(&c->repo, b, why) < 0 ? -1 : lock_confirm(&c->lock, why);
    for (size_t i = 0; i < c->earlier.n; i++) {
        const struct backup *old = &c->earlier.backup[i];
        if (digest_equal(&old->digest, &b->digest) && old->sequence == b->sequence)
            existed = true;
        else if (!err && uuid_equal(&old->id, &b->id) &&
                 repo_remove_backup(&c->repo, old, &second) < 0)
            warn(c, "the target has two backups of this snapshot: %s", second.text);
    }
    task_forgive();
    if (err && !existed && repo_remove_backup(&c->repo, b, &second) < 0)
        warn(c, "the failed backup may be listed; run qbd backup verify: %s", second.text);
    return err;
}

static int back_up(struct creation *c, struct why *why)
{
    const struct backup_request *rq = c->rq;
    if (find_volume(c, why) < 0 || (rq->snapshot && find_snapshot(c, rq->snapshot, why) < 0))
        return why_append(why, "nothing was changed");
    if (repo_open(&c->repo, rq->target, rq->key_file, true, why) < 0 ||
        lock_take(&c->lock, &c->repo, LOCK_WRITE, why) < 0 || list_earlier(c, why) < 0 ||
        (rq->snapshot && check_id(c, why) < 0) ||
        (!rq->snapshot &&
         (drop_leftovers(c, why) < 0 || task_check(why) < 0 || take_snapshot(c, why) < 0)))
        return why_append(why, "no backup was made");
    if (copy_data(c, why) < 0 || commit(c, why) < 0)
        return why_append(why, "no backup was made; a repetition reuses what was stored");
    return 0;
}

int backup_create(struct cluster_handle *cluster, const struct backup_request *rq,
                  struct backup_result *result, struct why *why)
{
    struct creation c = {
        .cluster = cluster, .rq = rq, .result = result, .m = &result->backup.manifest};
    result->warnings = json_array();
    int err = back_up(&c, why);
    if (c.may_own_snapshot)
        release_snapshot(&c, !err);
    lock_release(&c.lock);
    backups_clear(&c.earlier);
    repo_close(&c.repo);
    return err;
}
