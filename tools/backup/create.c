/* SPDX-License-Identifier: Apache-2.0 */
/* Creates a backup: see backup.h.
 *
 * The id of a snapshot that this command takes has a checksum, and names the host. The command
 * holds a lock on that host for the id. A later command can therefore recognize the snapshot of a
 * command that was killed. No answer of the target takes part in the decision to delete a snapshot.
 */
#include "tools/backup/backup.h"

#include <inttypes.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#include "base/api/snapshot_kind.h"
#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "tools/backup/copy.h"
#include "tools/backup/known_targets.h"
#include "tools/backup/lock.h"
#include "tools/backup/new_target.h"
#include "tools/backup/properties.h"
#include "tools/backup/saved_config.h"
#include "tools/lib/transfer/task.h"
#include "tools/lib/admin/snapshot_use.h"
#include "tools/lib/transfer/host_lock.h"
#include "tools/backup/snapshot.h"

#define PARENTS_TRIED 4u
#define SEQUENCE_STEP 1000u

/* The id of a snapshot that this command takes. See the comment at the top of the file. */
union own_id {
    struct uuid id;
    struct {
        uint8_t random[6], target[2], host[4], check[4]; /* The last three are hashes. */
    };
};
static_assert(sizeof(union own_id) == sizeof(struct uuid), "it is the id of a snapshot");

struct creation {
    struct cluster_handle *cluster;
    const struct backup_request *rq;
    struct backup_result *result;
    struct manifest *m;
    struct repo repo;
    struct repo_creator creator;
    struct target_name target; /* See known_targets_name(). */
    bool lacks_key; /* The target is new, and must be opened again with the key of a schedule. */
    struct lineage lineage;
    struct lock lock;
    union own_id own;
    int own_lock_fd;
    struct snapshot_use *use;
    struct copy_out copy;
    struct backups earlier;      /* The backups of this volume, oldest first. */
    const struct backup *parent; /* One of them, or NULL. */
    int64_t created_s;
    char own_snapshot[NAME_MAX_BYTES]; /* The id or name of a snapshot that it may have taken. */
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
    json_auto_t *list =
        cluster_call(c->cluster, "GET", NULL, why, "/v1/volumes?name=%s&poll=false", name);
    if (!list)
        return -1;

    TEXT_SET(c->m->volume, name);
    TEXT_SET(c->m->volume_id, json_text_or(json_array_get(list, 0), "id", ""));
    TEXT_SET(c->m->disk_class, json_text_or(json_array_get(list, 0), "class", ""));
    manifest_take_layout(c->m, json_array_get(list, 0));
    uuid_format(book_cluster(c->cluster->book), c->m->cluster);

    if (!parse_is_valid_name(c->m->volume_id))
        return why_set(why, "there is no volume %s; %s lists the volumes", name,
                       cluster_command(c->cluster, "qbd volume list").s);
    if (c->rq->volume_id && c->rq->volume_id != strtoull(c->m->volume_id, NULL, 10))
        return why_set(
            why, "another volume has got the name %s since the backup was ordered; order it again",
            name);

    json_auto_t *properties = properties_record(c->cluster, json_array_get(list, 0), why);
    manifest_take_properties(c->m, properties);
    return properties ? 0 : -1;
}

static int find_snapshot(struct creation *c, const char *name_or_id, struct why *why)
{
    struct manifest *m = c->m;
    json_auto_t *snapshot = cluster_call(c->cluster, "GET", NULL, why,
                                         "/v1/volumes/%s/snapshots/%s", m->volume_id, name_or_id);
    if (!snapshot)
        return -1;

    TEXT_SET(m->snapshot, json_text_or(snapshot, "name", ""));
    TEXT_SET(m->created_at, json_text_or(snapshot, "created_at", ""));
    m->size_bytes = (uint64_t)json_number_or(snapshot, "size_bytes", 0);
    m->sector_bytes = (uint64_t)json_number_or(snapshot, "sector_size_bytes", BLOCK_SIZE);
    m->position = (uint64_t)json_number_or(snapshot, "position", 0);
    m->recoveries = json_count(snapshot, "recoveries");

    bool is_valid =
        hex_parse(json_text_or(snapshot, "id", ""), &m->snapshot_id, sizeof m->snapshot_id) &&
        parse_is_valid_name(m->snapshot) && m->size_bytes > 0 &&
        parse_time(m->created_at, &c->created_s) == 0;
    return is_valid ? 0 : why_set(why, "%s has no such live snapshot", m->volume);
}

static void put_hash(uint8_t *field, size_t size, const void *data, size_t len)
{
    struct digest d = digest_sha256(data, len);
    memcpy(field, &d, size);
}

static union own_id with_check(union own_id u)
{
    put_hash(u.check, sizeof u.check, &u, offsetof(union own_id, check));
    return u;
}

static bool is_temporary(union own_id u)
{
    union own_id right = with_check(u);
    return uuid_equal(&u.id, &right.id);
}

/* Returns the id that the command had chosen for this snapshot. For a list of volumes, the manager
 * chooses the snapshot's id, so the command puts its own id at the end of the name. */
static union own_id own_id_of(const char *name, const struct uuid *id)
{
    const char *dash = strrchr(name, '-');
    union own_id u;
    return dash && hex_parse(dash + 1, &u, sizeof u) ? u : (union own_id){*id};
}

static bool names_target(union own_id u, const char *target)
{
    uint8_t hash[sizeof u.target];
    put_hash(hash, sizeof hash, target, strlen(target));
    return is_temporary(u) && memcmp(u.target, hash, sizeof hash) == 0;
}

/* The ids of version 0.4 have the name as it was typed. */
static bool is_for_this_target(const struct creation *c, union own_id u)
{
    return names_target(u, c->target.s) || names_target(u, c->rq->target);
}

static int lock_snapshot(const struct creation *c, const struct uuid *id)
{
    return host_lock_take(c->cluster->tls, "backup-%s", HEX(*id).s);
}

/* Chooses the id for the snapshot, and takes the lock that shows that its command still runs. */
static int choose_id(struct creation *c, struct why *why)
{
    command_random_uuid(&c->own.id);
    if (c->rq->runs) /* The id of a run is random too. */
        put_hash(c->own.random, sizeof c->own.random, c->rq->runs, strcspn(c->rq->runs, " "));
    put_hash(c->own.target, sizeof c->own.target, c->target.s, strlen(c->target.s));
    put_hash(c->own.host, sizeof c->own.host, c->cluster->host, strlen(c->cluster->host));
    c->own = with_check(c->own);
    c->own_lock_fd = lock_snapshot(c, &c->own.id);
    if (c->own_lock_fd < 0)
        return why_set(why, "cannot take a lock: %s", strerror(errno));
    return 0;
}

static int take_snapshots(struct creation *all, unsigned n, struct why *why)
{
    char date[20], name[NAME_MAX_BYTES];
    struct tm tm;
    struct uuid id = all->own.id;
    strftime(date, sizeof date, "%Y%m%d-%H%M%S", gmtime_r(&(time_t){time(NULL)}, &tm));
    snprintf(name, sizeof name, SNAPSHOT_BACKUP_PREFIX "%s-%.*s", date, n > 1 ? 32 : 4, HEX(id).s);

    json_auto_t *ids = json_array();
    for (unsigned i = 0; i < n; i++)
        json_array_append_new(ids, json_string(all[i].m->volume_id));
    json_auto_t *reply =
        n > 1 ? snapshot_take_together(all->cluster, ids, name, all->rq->freeze, why)
              : snapshot_take(all->cluster, all->m->volume_id, name, &id, all->rq->freeze, why);

    json_t *first = n > 1 ? json_array_get(reply, 0) : reply;

    /* After a lost reply the snapshots may exist, so they are recorded for the cleanup as well. */
    bool may_exist = reply || api_code_is_in_doubt(all->cluster->api.code);
    json_array_extend(all->result->warnings, json_object_get(first, "warnings"));
    for (unsigned i = 0; may_exist && i < n; i++)
        TEXT_SET(all[i].own_snapshot, n > 1 ? json_text_or(first, "id", name) : HEX(id).s);

    for (struct creation *c = all; c < all + n; c++) {
        if (!reply || find_snapshot(c, c->own_snapshot, why) < 0)
            return -1;
        c->use = snapshot_use_begin(c->cluster, c->m->volume_id, &c->m->snapshot_id);
    }
    return 0;
}

/* A user may have made a clone of the snapshot meanwhile, so the deletion is deferred. */
static int drop_snapshot(struct creation *c, const char *name_or_id, bool leaves_bookmark,
                         struct why *why)
{
    json_auto_t *reply =
        cluster_call(c->cluster, "DELETE", NULL, why, "/v1/volumes/%s/snapshots/%s?deferred=true%s",
                     c->m->volume_id, name_or_id, leaves_bookmark ? "&bookmark=true" : "");
    return reply || strcmp(c->cluster->api.code, "not_found") == 0 ? 0 : -1;
}

static struct backup *find_earlier(const struct creation *c, const struct uuid *id)
{
    for (size_t i = c->earlier.n; i-- > 0;)
        if (uuid_equal(&c->earlier.backup[i].id, id))
            return &c->earlier.backup[i];
    return NULL;
}

typedef int snapshot_visit(struct creation *c, json_t *snapshot, const struct uuid *id,
                           struct why *why);

static int visit_snapshots(struct creation *c, snapshot_visit *visit, struct why *why)
{
    json_t *snapshot, *all = cluster_call(c->cluster, "GET", NULL, why, "/v1/volumes/%s/snapshots",
                                          c->m->volume_id);
    size_t i;
    int err = all ? 0 : -1;

    json_array_foreach(all, i, snapshot) {
        struct uuid id;
        if (!err && hex_parse(json_text_or(snapshot, "id", ""), &id, sizeof id))
            err = visit(c, snapshot, &id, why);
    }

    json_decref(all);
    return err;
}

/* Returns true if the same job has taken the snapshot under an earlier leader. */
static bool is_of_earlier_run(const struct creation *c, union own_id u)
{
    for (const char *run = c->rq->runs; run && (run = strchr(run, ' '));) {
        uint8_t hash[sizeof u.random];
        run++;
        put_hash(hash, sizeof hash, run, strcspn(run, " "));
        if (memcmp(hash, u.random, sizeof hash) == 0)
            return true;
    }
    return false;
}

/* Deletes the snapshot if a backup command on this host or of this job has taken it, and no longer
 * runs. */
static int drop_if_left_over(struct creation *c, json_t *snapshot, const struct uuid *id,
                             struct why *why)
{
    const char *name = json_text_or(snapshot, "name", "");
    union own_id u = own_id_of(name, id);
    if (snapshot_kind_of_name(name, HEX(*id).s) != KIND_BACKUP ||
        strcmp(json_text_or(snapshot, "state", ""), "live") != 0)
        return 0;

    /* The lock is local to a host, so it cannot show whether a backup on another host still
     * runs. */
    if (memcmp(u.host, c->own.host, sizeof u.host) != 0 && !is_of_earlier_run(c, u)) {
        warn(c,
             "a backup on another host has taken a snapshot; if that backup no longer runs, free "
             "the space with %s",
             cluster_command(c->cluster, "qbd snapshot delete %s@%s", c->m->volume, name).s);
        return 0;
    }

    /* The lock is free only if the command that took the snapshot has ended. */
    int fd = lock_snapshot(c, &u.id);
    if (fd < 0)
        return 0;
    close(fd);

    /* A bookmark is useful only if a backup of the snapshot exists. For another target that is
     * unknown, so the bookmark stays. */
    bool leaves_bookmark = !is_for_this_target(c, u) || find_earlier(c, id);
    return drop_snapshot(c, HEX(*id).s, leaves_bookmark, why);
}

static int note_if_older(struct creation *c, json_t *snapshot, const struct uuid *id,
                         struct why *why)
{
    if ((uint64_t)json_number_or(snapshot, "position", 0) < c->m->position)
        manifest_add_older(c->m, id);
    return 0;
}

static json_t *get_snapshot_or_bookmark(struct creation *c, const struct uuid *id, struct why *why)
{
    return cluster_call(c->cluster, "GET", NULL, why, "/v1/volumes/%s/snapshots/%s?bookmark=true",
                        c->m->volume_id, HEX(*id).s);
}

/* Deletes the bookmark of the previous backup `b`. A volume can keep only a few bookmarks, and
 * those for this target must not push out the others. The id comes from the target, which is not
 * trusted, so the cluster must confirm that the new bookmark replaces this one. */
static void drop_replaced_bookmark(struct creation *c, const struct backup *b)
{
    const struct uuid *id = &b->id;
    struct why why;
    if (!is_for_this_target(c, own_id_of(b->manifest.snapshot, id)))
        return;

    json_auto_t *row = get_snapshot_or_bookmark(c, id, &why);
    if (strcmp(json_text_or(row, "state", ""), "bookmark") == 0 &&
        (uint64_t)json_number_or(row, "position", 0) < c->m->position)
        drop_snapshot(c, HEX(*id).s, false, &why);
}

static void release_snapshot(struct creation *c, bool is_backed_up)
{
    struct why why;
    if (drop_snapshot(c, c->own_snapshot, is_backed_up, &why) < 0)
        warn(c, "a snapshot of %s is left, and the next backup on this host deletes it: %s",
             c->m->volume, why.text);
    else if (is_backed_up && c->earlier.n > 0)
        drop_replaced_bookmark(c, &c->earlier.backup[c->earlier.n - 1]);
}

/* ---- earlier backups ---- */

/* Fills c->earlier. A backup that only the index names has usually been deleted, so it stays in the
 * list only if its manifest exists. */
static int list_earlier(struct creation *c, struct why *why)
{
    struct backups *list = &c->earlier;
    size_t n = 0;
    c->parent = NULL;
    backups_clear(list);
    if (repo_list_backups(&c->repo, &c->lineage.tag, list, why) < 0)
        return -1;

    for (size_t i = 0; i < list->n; i++)
        if (!list->backup[i].is_listed && repo_load_backup(&c->repo, &list->backup[i], why) < 0)
            return -1;

    for (size_t i = 0; i < list->n; i++) {
        if (list->backup[i].is_missing)
            free(list->backup[i].damage);
        else
            list->backup[n++] = list->backup[i];
    }
    list->n = n;
    return 0;
}

/* Refuses the snapshot if an earlier backup has its id but other contents. A caller of the API
 * chooses the id of a snapshot, and may repeat that of a deleted one. */
static int check_id(struct creation *c, struct why *why)
{
    struct backup *same = find_earlier(c, &c->m->snapshot_id);
    if (same && repo_load_backup(&c->repo, same, why) < 0)
        return -1;

    if (same && backup_is_loaded(same) && same->manifest.position != c->m->position)
        return why_set(why,
                       "the backup %s is of another snapshot with the same id; take a snapshot "
                       "with a random id",
                       manifest_name(&same->manifest).s);
    return 0;
}

/* Returns 1 if the volume's snapshot or bookmark with the id of `b` is the one that `b` holds. */
static int has_snapshot_of(struct creation *c, const struct backup *b, struct why *why)
{
    json_auto_t *row = get_snapshot_or_bookmark(c, &b->id, why);
    if (!row)
        return strcmp(c->cluster->api.code, "not_found") == 0 ? 0 : -1;
    uint64_t position = (uint64_t)json_number_or(row, "position", 0);
    return position == b->manifest.position;
}

/* Sets c->parent if the new backup can build on `b`. The front end must offer a bitmap of the
 * changes since its snapshot, unless both are of the same snapshot. Returns 1 if so, 0 if not, or
 * -1. */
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

    if (repo_load_backup(&c->repo, b, why) < 0)
        return -1;
    if (!backup_is_loaded(b)) {
        warn(c, "%s", b->damage);
        return 0;
    }

    /* A recovery can set blocks back without marking them as changed. A backup of the same snapshot
     * has the better data, so it stays as it is. */
    if (b->manifest.recoveries != c->m->recoveries && !uuid_equal(&b->id, &c->m->snapshot_id))
        return 0;

    usable = has_snapshot_of(c, b, why);
    if (usable > 0) {
        c->parent = b;
        c->m->recoveries = b->manifest.recoveries;
    }
    return usable;
}

/* Tries a backup of the same snapshot first, and then the newest ones. */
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
             "all data of %s is read, because it was recovered, or because no recent backup has a "
             "snapshot or a bookmark that "
             "is older than this snapshot",
             c->m->volume);
    return 0;
}

/* Chooses the number that orders the new backup among the earlier ones.
 *
 * Clocks jump, and qbd recover lowers positions, so neither can order two backups. But this
 * snapshot still exists, so every backup of a newer snapshot names it as older. The snapshot's time
 * is used where it agrees with that order, because a listing then mixes the volumes by their age.
 */
static int choose_sequence(struct creation *c, struct why *why)
{
    uint64_t time_ms = c->created_s > 0 ? (uint64_t)c->created_s * 1000 : 0;
    uint64_t before = 0, after = SEQUENCE_MAX;

    /* A second backup of a snapshot gets the same position as the first one. */
    struct backup *same = find_earlier(c, &c->m->snapshot_id);
    if (same && repo_load_backup(&c->repo, same, why) < 0)
        return -1;
    if (same && backup_is_loaded(same)) {
        c->m->sequence = same->sequence;
        return 0;
    }

    /* Walk back from the newest backup to the first one of an older snapshot. The new number must
     * lie between `before` and `after`. */
    for (size_t i = c->earlier.n; i-- > 0;) {
        struct backup *b = &c->earlier.backup[i];
        if (repo_load_backup(&c->repo, b, why) < 0)
            return -1;
        if (manifest_has_older(&b->manifest, &c->m->snapshot_id)) {
            after = b->sequence;
            before = 0;
        } else if (backup_is_loaded(b)) {
            before = max_u64(before, b->sequence);
            break;
        } else if (b->sequence < SEQUENCE_MAX / 2) {
            /* Only the file name is known, and a forged name must not use up the numbers. */
            before = max_u64(before, b->sequence);
        }
    }

    if (before + SEQUENCE_STEP >= SEQUENCE_MAX)
        return why_set(
            why,
            "the newest backup of %s in %s has an impossible date; delete it with qbd backup prune",
            c->m->volume, c->rq->target);

    /* Use the time, but stay above `before`. If that reaches `after`, take the middle of the
     * two. */
    c->m->sequence = max_u64(time_ms, before + SEQUENCE_STEP);
    if (c->m->sequence >= after)
        c->m->sequence = before + (after - before) / 2;
    return 0;
}

/* ---- the backup ---- */

/* Adds the whole regions that a page of the manager's list touches. Returns the offset of the next
 * page, which skips the rest of the last such region. */
static uint64_t add_changed_regions(struct ranges *changed, json_t *page, uint64_t size_bytes)
{
    const json_t *extents = json_object_get(page, "extents");
    uint64_t end = 0;

    for (size_t i = 0; i < json_array_size(extents); i++) {
        const json_t *extent = json_array_get(extents, i);
        uint64_t offset = json_count(extent, "offset");
        uint64_t start = max_u64(offset - offset % MAP_BYTES, end);
        end = (offset + json_count(extent, "length") + MAP_BYTES - 1) / MAP_BYTES * MAP_BYTES;
        if (end > start)
            ranges_add(changed, start, end - start);
    }
    return max_u64(end, (uint64_t)json_number_or(page, "next_offset", (int64_t)size_bytes));
}

/* Lists the ranges in which the parent may differ from the snapshot. An NBD request covers at most
 * 4 GiB, so the manager is asked. Returns false without its answer: all regions are then scanned.
 */
static bool list_changes(struct creation *c, struct ranges *changed)
{
    const struct manifest *m = c->m, *parent = &c->parent->manifest;
    bool is_same_snapshot = !c->spec.bitmap[0];
    struct why ignored;

    for (uint64_t offset = 0; !is_same_snapshot && offset < m->size_bytes;) {
        json_auto_t *page = cluster_call(
            c->cluster, "GET", NULL, &ignored,
            "/v1/volumes/%s/snapshots/%s/changes?since=%s&offset=%" PRIu64, m->volume_id,
            snapshot_id_text(&m->snapshot_id).s, snapshot_id_text(&c->parent->id).s, offset);
        if (!json_is_array(json_object_get(page, "extents")) || task_check(&ignored) < 0)
            return false;

        offset = add_changed_regions(changed, page, m->size_bytes);
        task_advance(0);
    }

    for (size_t i = 0; i < parent->lost.n; i++)
        ranges_add(changed, parent->lost.range[i].offset, parent->lost.range[i].length);
    ranges_merge(changed);
    return true;
}

static int copy_data(struct creation *c, struct why *why)
{
    const struct manifest *m = c->m;
    struct ranges changed = {0};
    c->spec = (struct export_spec){
        .cluster = c->cluster, .snapshot_id = m->snapshot_id, .size_bytes = m->size_bytes};
    TEXT_SET(c->spec.title, manifest_name(m).s);
    TEXT_SET(c->spec.volume, m->volume);
    TEXT_SET(c->spec.volume_id, m->volume_id);
    cluster_admit_self(c->cluster, strtoull(m->volume_id, NULL, 10));

    for (unsigned i = 0; i < TASK_THREADS; i++)
        c->link[i].spec = &c->spec;

    int err = c->rq->full ? 0 : choose_parent(c, why);
    c->copy =
        (struct copy_out){.lineage = &c->lineage,
                          .link = c->link,
                          .parent = c->parent ? &c->parent->manifest : NULL,
                          .max_objects = backups_max_objects(&c->earlier, NULL, m->size_bytes),
                          .salt = c->lock.salt,
                          .rewrites = c->rq->full,
                          .salvages = c->rq->salvage};

    if (!err && c->parent && list_changes(c, &changed))
        c->copy.changed = &changed;
    if (!err)
        err = copy_out(&c->copy, c->m, why);
    c->copy.changed = NULL;
    ranges_clear(&changed);
    for (unsigned i = 0; i < TASK_THREADS; i++)
        export_close(&c->link[i]);

    if (c->parent)
        c->result->parent = manifest_name(c->copy.parent);
    c->result->read_bytes = c->copy.read_bytes;
    c->result->written_bytes = c->copy.written_bytes;

    if (c->copy.n_lost > 0)
        warn(c,
             "%llu of the objects of %s are missing or damaged, so their data was read again; run "
             "qbd backup verify to check the older backups",
             (unsigned long long)c->copy.n_lost, c->result->parent.s);
    if (c->copy.n_archived > 0)
        warn(c,
             "%llu of the objects of %s are archived, so their data was stored again; end the "
             "bucket's lifecycle rule that archives them",
             (unsigned long long)c->copy.n_archived, c->result->parent.s);
    return err;
}

/* The new backup replaces others of the same snapshot, unless it lacks data that they may have. */
static void remove_replaced(struct creation *c, const struct backup *b)
{
    const struct backup *identical = backups_find(&c->earlier, b);
    struct why why;
    for (size_t i = 0; i < c->earlier.n && c->m->lost.n == 0; i++) {
        const struct backup *old = &c->earlier.backup[i];
        if (old != identical && uuid_equal(&old->id, &b->id) &&
            repo_remove_backup(&c->repo, old, &why) < 0)
            warn(c, "the target has two backups of this snapshot: %s", why.text);
    }
}

/* The lock may have expired, or a garbage collection may not have seen it. Every garbage collection
 * that begins after the manifest is written keeps its objects, and lock_confirm() waits for the
 * earlier ones. So the backup is safe if all its objects exist after that.
 *
 * A prune may already have deleted older backups in favor of this one. So a failure removes the
 * manifest only if the target serves it, and lacks one of its objects. */
static int publish(struct creation *c, struct backup *b, struct why *why)
{
    struct why ignored;
    bool is_written = repo_put_backup(&c->repo, b, why) == 0 && lock_confirm(&c->lock, why) == 0;
    int result = is_written ? copy_out_confirm(&c->copy, why) : -1;

    if (result == 0 && repo_check_backup(&c->repo, b, why) == 0)
        return 0;

    bool is_new_and_incomplete = result == COPY_INCOMPLETE && !backups_find(&c->earlier, b);
    if (is_new_and_incomplete && repo_check_backup(&c->repo, b, &ignored) == 0 &&
        repo_remove_backup(&c->repo, b, &ignored) == 0)
        return why_append(why, "no backup was made");
    return why_append(why, "the backup may be listed, but is not confirmed; repeat the command");
}

/* Copies the data of one volume, and publishes its manifest. */
static int store(struct creation *c, struct why *why)
{
    struct backup *b = &c->result->backup;
    struct why index_failure;

    bool has_objects = copy_data(c, why) >= 0 && lock_confirm(&c->lock, why) >= 0 &&
                       copy_out_confirm(&c->copy, why) == 0;

    /* Other backups may have been made or deleted during the copy, so they are listed again. */
    if (!has_objects || list_earlier(c, why) < 0 || choose_sequence(c, why) < 0)
        return why_append(why, "no backup was made; a repetition reuses what was stored");

    if (publish(c, b, why) < 0)
        return -1;

    task_ignore_signal(true); /* The remaining steps are short. */
    if (repo_put_index(&c->lineage, &c->earlier, b, &index_failure) < 0)
        warn(c, "the backup is complete, but the index does not name it: %s", index_failure.text);

    remove_replaced(c, b);
    return 0;
}

/* The cluster records only the last target of a volume, but each target has left a bookmark. A
 * client host may list only those of its own volumes, and a manager of version 0.4 lists none. */
static bool has_bookmark_for_target(const struct creation *c)
{
    struct why ignored;
    json_auto_t *rows =
        cluster_call(c->cluster, "GET", NULL, &ignored, "/v1/snapshots?bookmark=true");
    if (!rows)
        rows = cluster_call(c->cluster, "GET", NULL, &ignored,
                            "/v1/volumes/%s/snapshots?bookmark=true", c->m->volume_id);

    json_t *row;
    size_t i;
    json_array_foreach(rows, i, row) {
        struct uuid id;
        bool is_bookmark = json_text_is(row, "state", "bookmark") &&
                           hex_parse(json_text(row, "id"), &id, sizeof id);
        if (is_bookmark && names_target(own_id_of(json_text(row, "name"), &id), c->target.s))
            return true;
    }
    return false;
}

static int check_new_target(const struct repo_creator *creator, struct why *why)
{
    struct creation *c = container_of(creator, struct creation, creator);
    bool takes_known_key = !c->repo.keys.is_keyed && !c->rq->no_encryption && !c->rq->is_scheduled;

    /* A target that begins anew must not lose the encryption that its schedule has. */
    c->lacks_key = takes_known_key && known_targets_have_key(c->cluster, c->rq->target);
    if (c->lacks_key)
        return why_set(why, "a schedule encrypts %s; give its key with --key-file", c->rq->target);

    struct new_target facts = {.was_used = has_bookmark_for_target(c),
                               .has_key = c->repo.keys.is_keyed};
    return new_target_check(c->cluster, c->rq, facts, why);
}

static int open_target(struct creation *c, struct why *why)
{
    const struct backup_request *rq = c->rq;
    c->creator.check_new = check_new_target;
    int err = repo_open(&c->repo, rq->target, rq->key_file, &c->creator, why);

    if (err == -EKEYREJECTED && rq->no_encryption)
        return why_set(why, "%s is encrypted; leave out --no-encryption, or use another target",
                       rq->target);
    if (c->lacks_key || (err == -EKEYREJECTED && !rq->key_file && !rq->is_scheduled))
        err = known_targets_reopen(c->cluster, &c->repo, &c->creator, why);
    if (err)
        return -1;

    bool may_be_replaced = !c->repo.keys.is_keyed && !rq->no_encryption && !rq->is_scheduled;
    if (may_be_replaced && known_targets_check_plain(c->cluster, rq->target, why) < 0)
        return -1;

    c->lineage = (struct lineage){&c->repo, repo_lineage(&c->repo, c->m->cluster, c->m->volume_id)};
    if (lock_take(&c->lock, &c->lineage, LOCK_WRITER, why) < 0 || list_earlier(c, why) < 0)
        return -1;
    return c->earlier.n == 0 && repo_begin_index(&c->lineage, why) < 0 ? -1 : 0;
}

static int find_sources(struct creation *all, unsigned n, struct why *why)
{
    const char *name = all->rq->snapshot;
    for (struct creation *c = all; c < all + n; c++) {
        if (find_volume(c, why) < 0 || (name && find_snapshot(c, name, why) < 0))
            return -1;

        /* The snapshots of one instant have the same id. */
        if (!uuid_equal(&c->m->snapshot_id, &all->m->snapshot_id))
            return why_set(
                why, "%s and %s were not taken together; back up each with a command of its own",
                manifest_name(all->m).s, manifest_name(c->m).s);
    }
    return 0;
}

/* Opens the target for each volume, and takes the snapshots unless the request names one. */
static int prepare_snapshots(struct creation *all, unsigned n, struct why *why)
{
    bool takes_snapshots = !all->rq->snapshot;
    if (takes_snapshots && choose_id(all, why) < 0)
        return -1;

    for (struct creation *c = all; c < all + n; c++) {
        c->own = all->own;
        if (open_target(c, why) < 0 ||
            (takes_snapshots ? visit_snapshots(c, drop_if_left_over, why) : check_id(c, why)) < 0)
            return -1;
    }

    if (takes_snapshots && (task_check(why) < 0 || take_snapshots(all, n, why) < 0))
        return -1;
    return 0;
}

/* The backup is complete without this report, so a failure is only a warning. */
static void report_backup(struct creation *c)
{
    if (c->m->lost.n > 0) /* An incomplete backup must not look like a protection. */
        return;

    /* Later commands run in other directories. */
    json_t *body = json_pack("{ss so sI sb}", "snapshot", c->m->snapshot, "target",
                             json_lossy_string(c->target.s), "created_s", (json_int_t)c->created_s,
                             "scheduled", c->rq->is_scheduled);

    struct why why;
    json_auto_t *reply =
        cluster_call(c->cluster, "PUT", body, &why, "/v1/volumes/%s/last-backup", c->m->volume_id);

    /* The volume may have been deleted, and a client host lacks the right to use the route. */
    const char *code = c->cluster->api.code;
    if (!reply && strcmp(code, "not_found") != 0 && strcmp(code, "forbidden") != 0)
        warn(c, "the backup is complete, but the cluster may not have recorded it: %s", why.text);
}

static int back_up(struct creation *all, unsigned n, struct why *why)
{
    if (find_sources(all, n, why) < 0)
        return why_append(why, "nothing was changed");
    if (prepare_snapshots(all, n, why) < 0)
        return why_append(why, "no backup was made");

    for (struct creation *c = all; c < all + n; c++) {
        /* store() has ignored signals for the last steps of the previous volume. */
        if (c > all)
            task_ignore_signal(false);
        if (visit_snapshots(c, note_if_older, why) < 0)
            return why_append(why, "no backup was made");

        if (store(c, why) < 0)
            return -1;

        c->result->is_done = true;
        report_backup(c);
        digest_set_clear(&c->copy.needed);
    }

    struct why failure;
    if (saved_config_store(&all->repo, all->cluster, &failure) < 0)
        warn(all, "the backup is complete, but the cluster's configuration was not saved: %s",
             failure.text);
    return 0;
}

int backup_create(struct cluster_handle *cluster, const struct backup_request *rq,
                  struct backup_result *result, unsigned n, struct why *why)
{
    struct creation *all = must_calloc(n, sizeof *all);
    for (unsigned i = 0; i < n; i++) {
        all[i] = (struct creation){.cluster = cluster,
                                   .rq = &rq[i],
                                   .target = known_targets_name(rq[i].target),
                                   .result = &result[i],
                                   .m = &result[i].backup.manifest,
                                   .own_lock_fd = -1};
        result[i].warnings = json_array();
    }

    int err = back_up(all, n, why);

    for (struct creation *c = all; c < all + n; c++) {
        snapshot_use_end(c->use);
        if (c->own_snapshot[0])
            release_snapshot(c, c->result->is_done);
        lock_release(&c->lock);
        digest_set_clear(&c->copy.needed);
        backups_clear(&c->earlier);
        repo_close(&c->repo);
    }

    if (all->own_lock_fd >= 0)
        close(all->own_lock_fd);
    free(all);
    return err;
}
