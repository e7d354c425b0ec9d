/* SPDX-License-Identifier: Apache-2.0 */
/* See new_target.h. */
#include "tools/backup/new_target.h"

#include <libgen.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/daemon/checks.h"
#include "base/input/mount_table.h"
#include "base/input/secret.h"
#include "base/util/file.h"
#include "tools/backup/known_targets.h"
#include "tools/host/setup/data_dir.h"

int new_target_check_name(const char *path, struct why *why)
{
    bool names_user_or_share = path[strcspn(path, "@/")] == '@' || strncmp(path, "//", 2) == 0;

    /* A password may stand before the name of the server. */
    const char *at = strrchr(path, '@');
    bool has_password = at && strcspn(path, ":") < (size_t)(at - path);
    if (target_looks_remote(path) || names_user_or_share)
        return why_set(
            why,
            "\"%s%.200s\" looks like the address of a server, but a target is a directory "
            "or s3://BUCKET/PREFIX; mount the share and name its directory, or begin a "
            "local directory of this name with ./",
            has_password ? "..." : "", has_password ? at : path);

    /* Only the last part of the path is created, so a mistake in the others shows by itself. */
    char copy[PATH_MAX];
    snprintf(copy, sizeof copy, "%s", path);
    const char *name = basename(copy);
    if (secret_flaw(name, strlen(name)) || name[0] == ' ' || name[strlen(name) - 1] == ' ')
        return why_set(why,
                       "the new target \"%.200s\" begins or ends with a space or an invisible "
                       "character; remove that",
                       path);
    return 0;
}

/* Returns true if the resolved path is on the root file system or in an emptyDir of this pod. */
static bool is_in_pod_storage(const char *path)
{
    MOUNT_TABLE mounts = mount_table_read(MOUNT_TABLE_PATH);
    const struct mount *m = mount_table_find(&mounts, path);
    return m && (strstr(m->root, "/kubernetes.io~empty-dir/") || strcmp(m->point, "/") == 0);
}

static int check_lasts(const struct cluster_handle *c, const char *path, struct why *why)
{
    const char *flaw = check_volatile(path);
    if (check_volatile_is_allowed())
        return 0;

    if (getenv("KUBERNETES_SERVICE_HOST") && (flaw || is_in_pod_storage(path)))
        return why_set(
            why,
            "%s is on a file system of this pod, so its backups would vanish with the pod; "
            "use s3://BUCKET/PREFIX, or a share that is mounted in the pod",
            path);

    /* A local cluster is only for trying qbd, so its disks may be in memory too. */
    if (flaw && !c->local)
        return why_set(why, "%s %s; choose another target, or set QBD_ALLOW_VOLATILE=1 for a test",
                       path, flaw);
    return 0;
}

/* A share that is not mounted leaves an empty directory. A bucket that somebody has emptied must
 * not look healthy either, while its old versions expire. */
static int check_never_used(struct cluster_handle *c, const char *target, bool was_used,
                            struct why *why)
{
    json_auto_t *targets = known_targets_list(c, why);
    bool may_not_ask = !targets && strcmp(c->api.code, "forbidden") == 0; /* On a client host. */
    if (!targets && !may_not_ask)
        return -1;

    if (!was_used && !known_targets_find(targets, target))
        return 0;
    return why_set(why,
                   "%s has no backups, although this cluster has made some there; %s, or start the "
                   "target anew with qbd backup create --force",
                   target,
                   target_is_s3(target) ? "check the server and who has deleted them"
                                        : "mount its file system");
}

static int check_encryption_is_chosen(const struct backup_request *rq, struct why *why)
{
    /* The manager has asked for the choice when the schedule was set. A schedule of an earlier
     * version counts as having chosen no encryption. */
    if (rq->no_encryption || rq->is_scheduled)
        return 0;
    return why_set(why,
                   "%s is a new target, so choose whether it is encrypted: give a key with "
                   "--key-file, or add --no-encryption",
                   rq->target);
}

/* The directory of a disk has a superblock, and a write-ahead log for each of its shards. */
static bool is_disk(const char *dir)
{
    json_auto_t *superblock = json_sprintf("%s/superblock", dir);
    if (!superblock || access(json_string_value(superblock), F_OK) < 0)
        return false;

    bool has_log = false;
    FILE_WALK w = file_walk("%s", dir);
    while (file_walk_next(&w))
        has_log |= strncmp(w.name, "wal", 3) == 0;
    return has_log;
}

/* Such backups would be lost with the data that they protect, and would take the disk's space. */
static int check_outside_disks(struct target_name path, struct why *why)
{
    for (char *end = path.s + strlen(path.s); end && end > path.s; end = strrchr(path.s, '/')) {
        *end = '\0';
        if (is_disk(path.s))
            return why_set(why,
                           "%s is a disk of qbd, so backups in it would be lost with that disk; "
                           "choose a target on another drive or machine",
                           path.s);
    }
    return 0;
}

static int check_directory(const struct cluster_handle *c, const char *target, struct why *why)
{
    struct target_name path = known_targets_name(target);
    if (new_target_check_name(target, why) < 0 || data_dir_check_mounted(path.s, why) < 0)
        return -1;
    if (check_outside_disks(path, why) < 0)
        return -1;
    return check_lasts(c, path.s, why);
}

int new_target_check(struct cluster_handle *c, const struct backup_request *rq,
                     struct new_target facts, struct why *why)
{
    bool is_s3 = target_is_s3(rq->target);
    if (!is_s3 && check_directory(c, rq->target, why) < 0)
        return -1;
    if (!rq->starts_anew && check_never_used(c, rq->target, facts.was_used, why) < 0)
        return -1;
    return is_s3 && !facts.has_key ? check_encryption_is_chosen(rq, why) : 0;
}
