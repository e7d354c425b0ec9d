/* SPDX-License-Identifier: Apache-2.0 */
/* See erase_command.h.
 *
 * Invariants:
 * - Nothing is changed until the disk's own metadata and logs, read under the lock, show no member.
 *   A manager cannot know that, because it does not see a disk that is stopped or cut off.
 * - The marker records that proof before the first file is damaged, so that an interrupted erasure
 *   can continue. It is valid only for the identity that it names, and only while the first shard
 *   has no `meta`, because a restore from a backup brings the files back and leaves the marker.
 * - No link is followed or overwritten, because its contents may belong to something else.
 * - An adoption destroys nothing.
 * - The superblock stays. It has no data, and tells a repeated join that the disk was removed. */
#include "replica/export/erase_command.h"

#include <fcntl.h>
#include <fnmatch.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/util/file.h"
#include "base/util/must.h"
#include "base/util/uuid.h"
#include "replica/export/disk_set.h"
#include "replica/store/disk/superblock.h"

#define MARKER "erased"
#define RETIRED_META "meta.erased"
#define ZEROES_BYTES (4u << 20)

static int fail(const char *action, const char *path, int err, struct why *why)
{
    why_set(why, "cannot %s %s: %s", action, path, error_text(err));
    return err;
}

/* ---- the proof ---- */

struct proof {
    struct disk_set set;
    bool is_open;
    struct why doubt; /* Damage could hide a member. It is empty if there is none. */
};

static void on_warning(struct disk_set *set, const char *text)
{
    why_set(&container_of(set, struct proof, set)->doubt, "%s", text);
}

static void on_open(struct disk_set *set)
{
    container_of(set, struct proof, set)->is_open = true;
    set->reactor->stopping = true;
}

/* Former and quarantined replicas are members too. */
static int check_no_member(struct reactor *r, const struct datadir *d, struct why *why)
{
    struct stopped_disk disk = {&d->superblock, d->shard};
    struct proof p = {.set = {.reactor = r,
                              .disk = &disk,
                              .n_disks = 1,
                              .on_warning = on_warning,
                              .on_open = on_open}};

    r->stopping = false;
    if (disk_set_open(&p.set, &p.doubt) == 0 && !p.is_open && uring_reactor_run(r) < 0)
        why_set(&p.doubt, "the event loop has failed");
    r->stopping = false;

    uint32_t n_groups = p.set.n_groups;
    disk_set_free(&p.set);
    if (n_groups == 0 && p.is_open && !p.doubt.text[0])
        return 0;

    if (n_groups > 0)
        why_set(why, "%s still has replicas, so it was not erased", d->superblock.name);
    else
        why_set(why, "%s may still have replicas, so it was not erased: %s", d->superblock.name,
                p.doubt.text);
    return -ENOTEMPTY;
}

struct file_path {
    char s[PATH_MAX + NAME_MAX + 1];
};

static struct file_path path_in(const char *dir, const char *name)
{
    struct file_path p;
    snprintf(p.s, sizeof p.s, "%s/%s", dir, name);
    return p;
}

static struct file_path first_meta(const char *path, const struct superblock *sb)
{
    return path_in(path, sb->shard_count == 1 ? "meta" : "meta.0");
}

bool erase_command_has_begun(const char *path, const struct superblock *sb)
{
    char marked[64], identity[37];
    struct stat st;
    bool lacks_meta = lstat(first_meta(path, sb).s, &st) < 0 && errno == ENOENT;
    return lacks_meta && file_read_text(marked, sizeof marked, "%s/" MARKER, path) &&
           strcmp(marked, uuid_format(&sb->identity, identity)) == 0;
}

/* The rename keeps the disk from opening in one step, so a disk is either whole or marked. */
static int mark(const char *path, const struct superblock *sb, struct why *why)
{
    char identity[37];
    int err = file_replace(path, MARKER, 0600, "%s\n", uuid_format(&sb->identity, identity));
    if (!err && rename(first_meta(path, sb).s, path_in(path, RETIRED_META).s) < 0)
        err = -errno;
    if (!err)
        err = file_sync_dir(path);
    return err ? fail("write to", path, err, why) : 0;
}

static int begin(struct reactor *r, const char *path, const struct superblock *sb, struct why *why)
{
    struct datadir d;
    int err = datadir_open(&r, 1, path, &sb->cluster, sb->name, &d, why);
    if (err) /* A disk with missing files may have members in the other ones. */
        return err == -ENOENT || err == -EBADMSG ? -ENOTEMPTY : err;

    if (uuid_equal(&d.superblock.identity, &sb->identity))
        err = check_no_member(r, &d, why);
    else
        err = fail("erase", path, -ESTALE, why);

    if (!err)
        err = mark(path, sb, why);

    datadir_close(&d);
    return err;
}

/* ---- the files ---- */

/* Holes stay as they are. Filling them would need room, and would reach no old block. */
static int overwrite(int fd, const void *zeroes)
{
    for (off_t at = 0; (at = lseek(fd, at, SEEK_DATA)) >= 0;) {
        off_t end = lseek(fd, at, SEEK_HOLE);
        if (end < 0)
            return -errno;

        for (ssize_t n; at < end; at += n) {
            n = pwrite(fd, zeroes, min_u64((uint64_t)(end - at), ZEROES_BYTES), at);
            if (n < 0)
                return -errno;
        }
    }

    /* Without the sync, the deletion would drop the zeroes before they reach the drive. */
    return errno == ENXIO && fdatasync(fd) == 0 ? 0 : -errno;
}

/* One pass over the files of a disk. */
struct sweep {
    bool only_counts;
    unsigned n_left;
    struct file_path first_left;
};

static int leave(struct sweep *s, const char *path)
{
    if (s->n_left++ == 0)
        snprintf(s->first_left.s, sizeof s->first_left.s, "%s", path);
    return 0;
}

static int erase_file(struct sweep *s, const char *path, struct why *why)
{
    struct stat st;
    if (lstat(path, &st) < 0)
        return fail("read", path, -errno, why);
    if (s->only_counts || !S_ISREG(st.st_mode) || st.st_nlink > 1)
        return leave(s, path);

    void *zeroes = must_calloc(1, ZEROES_BYTES);
    FILE_FD fd = open(path, O_WRONLY | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC);
    int err = fd < 0 ? -errno : overwrite(fd, zeroes);
    free(zeroes);

    if (!err && unlink(path) < 0)
        err = -errno;
    return err ? fail("erase", path, err, why) : 0;
}

/* The directory may also have files of the operator, so only the names of a disk count. */
static bool is_named(const char *name, const char *pattern)
{
    return fnmatch(pattern, name, FNM_EXTMATCH) == 0;
}

static int erase_extents(struct sweep *s, const char *path, struct why *why)
{
    struct stat st;
    if (lstat(path, &st) == 0 && !S_ISDIR(st.st_mode))
        return leave(s, path);

    FILE_WALK w = file_walk("%s", path);
    int err = w.dir ? 0 : fail("read", path, -errno, why);
    while (!err && file_walk_next(&w))
        if (is_named(w.name, "+([0-9])?(.*)"))
            err = erase_file(s, w.path, why);

    if (!err && rmdir(path) < 0 && errno != ENOTEMPTY)
        err = fail("remove", path, -errno, why);
    return err;
}

static int erase_files(struct sweep *s, const char *path, struct why *why)
{
    struct file_path superblock = path_in(path, "superblock");

    /* A daemon takes this lock first, so none can start on the remains. */
    FILE_FD lock = open(superblock.s, O_RDONLY | O_CLOEXEC);
    if (lock < 0 || flock(lock, LOCK_EX | LOCK_NB) < 0)
        return fail("lock", superblock.s, -errno, why);

    FILE_WALK w = file_walk("%s", path);
    int err = w.dir ? 0 : fail("read", path, -errno, why);
    while (!err && file_walk_next(&w)) {
        if (is_named(w.name, "@(wal|meta)?(.+([0-9]))?(.grown|.erased)"))
            err = erase_file(s, w.path, why);
        else if (is_named(w.name, "extents?(.+([0-9]))"))
            err = erase_extents(s, w.path, why);
    }
    if (err)
        return err;

    err = file_sync_dir(path);
    return err ? fail("write to", path, err, why) : 0;
}

int erase_command_run(struct reactor *r, const char *path, const struct superblock *sb,
                      struct why *why)
{
    struct sweep s = {0};
    int err = erase_command_has_begun(path, sb) ? 0 : begin(r, path, sb, why);
    if (!err)
        err = erase_files(&s, path, why);
    if (err || s.n_left == 0)
        return err;

    why_set(why,
            "%s is not erased completely: symbolic and hard links stay with their data, such as "
            "%s (%u in all); erase or remove them yourself",
            sb->name, s.first_left.s, s.n_left);
    return -EMLINK;
}

/* Such files may be the first ones of a restore. */
static int check_nothing_left(const char *path, struct why *why)
{
    struct sweep s = {.only_counts = true};
    int err = erase_files(&s, path, why);
    if (err || s.n_left == 0)
        return err;

    why_set(why,
            "the disk was erased, but %s exists; restore all of its files, or finish the erasure "
            "with qbd-replica erase",
            s.first_left.s);
    return -ENOTEMPTY;
}

int erase_command_renew(struct reactor *r, const char *path, const struct superblock *sb,
                        struct why *why)
{
    static const char *const remains[] = {MARKER, "superblock"};
    struct datadir_geometry geometry = {sb->wal_bytes, sb->extent_bytes, sb->capacity_bytes,
                                        sb->shard_count};
    struct superblock renewed = *sb;

    int err = check_nothing_left(path, why);
    for (size_t i = 0; !err && i < ARRAY_LEN(remains); i++) {
        struct file_path file = path_in(path, remains[i]);
        if (unlink(file.s) < 0)
            err = fail("remove", file.s, -errno, why);
    }
    if (err)
        return err;

    superblock_draw_identity(r, &renewed);
    return datadir_format(r, path, &sb->cluster, &renewed.identity, sb->name, &geometry, why);
}
