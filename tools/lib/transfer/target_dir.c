/* SPDX-License-Identifier: Apache-2.0 */
/* A target in a directory. A file is written under a temporary name, synced, and then renamed.
 *
 * Another user may control the directory. So no symbolic link below it is followed, and no existing
 * file is opened for writing. */
#include "tools/lib/transfer/target.h"

#include <dirent.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/lib/transfer/digest.h"

#define PIECE_BYTES (256u << 10) /* Each piece of a file counts as progress. */
#define TIMEOUT_MS 300000u
#define FOLDER_FLAGS (O_RDONLY | O_DIRECTORY | O_CLOEXEC)

static int failed(int err, const char *verb, const struct target *t, const char *key,
                  struct why *why)
{
    why_set(why, "cannot %s %s/%s: %s", verb, t->name, key, error_text(err));
    if (err == -ELOOP || err == -ENOTDIR)
        why_append(why, "symbolic links inside a target are not followed");
    if (err == -ENOSPC || err == -EDQUOT)
        why_append(why,
                   "qbd backup list shows what the target holds, and qbd backup prune frees space");
    return err;
}

static const char *name_of(const char *key)
{
    const char *slash = strchr(key, '/');
    return slash ? slash + 1 : key;
}

/* A command of root must not lock a schedule out of its target, so new files go to the owner of the
 * folder "objects". Some file systems have no owners, so a failure does not matter. */
static bool hand_over(int fd, int objects)
{
    struct stat st;
    return geteuid() == 0 && fstat(objects, &st) == 0 && st.st_uid != 0 &&
           fchown(fd, st.st_uid, st.st_gid) == 0;
}

/* Returns a descriptor of the folder that holds `key`, or a negative errno. */
static int open_folder(const struct target *t, const char *key)
{
    char path[PATH_MAX + TARGET_KEY_BYTES];
    int len = name_of(key) == key ? 0 : (int)(name_of(key) - key) - 1;
    snprintf(path, sizeof path, "%s/%.*s", t->name, len, key);
    int fd = open(path, FOLDER_FLAGS | (len ? O_NOFOLLOW : 0));
    return fd < 0 ? -errno : fd;
}

/* Like open_folder(), but it creates a missing folder. `objects` may be negative. */
static int make_folder(const struct target *t, const char *key, int objects)
{
    char path[PATH_MAX + TARGET_KEY_BYTES];
    int fd = open_folder(t, key);
    if (fd != -ENOENT || name_of(key) == key)
        return fd;

    snprintf(path, sizeof path, "%s/%.*s", t->name, (int)strcspn(key, "/"), key);
    int err = mkdir(path, 0700) == 0 || errno == EEXIST ? file_sync_dir(t->name) : -errno;
    fd = err ? err : open_folder(t, key);

    if (fd >= 0 && objects >= 0)
        hand_over(fd, objects);
    return fd;
}

static int read_file(int fd, size_t max_bytes, struct blob *ret)
{
    struct stat st;
    if (fstat(fd, &st) < 0)
        return -errno;
    if (!S_ISREG(st.st_mode))
        return -EBADMSG;
    if ((uint64_t)st.st_size > max_bytes)
        return -EFBIG;

    /* With the extra byte, an empty file also gets a buffer. must_realloc() returns NULL for 0
     * bytes. */
    struct blob b = {must_realloc(NULL, (size_t)st.st_size + 1), 0};
    ssize_t n;
    while ((n = read(fd, b.p + b.len, min_u64((size_t)st.st_size - b.len, PIECE_BYTES))) > 0) {
        b.len += (size_t)n;
        target_note_progress();
    }

    if (n < 0) {
        int err = -errno;
        free(b.p);
        return err;
    }

    *ret = b;
    return 0;
}

static int dir_get(struct target *t, const char *key, size_t max_bytes, struct blob *ret,
                   struct why *why)
{
    FILE_FD folder = open_folder(t, key);
    if (folder < 0)
        return failed(folder, "read", t, key, why);
    FILE_FD fd =
        openat(folder, name_of(key), O_RDONLY | O_NONBLOCK | O_NOFOLLOW | O_NOCTTY | O_CLOEXEC);
    int err = fd < 0 ? -errno : read_file(fd, max_bytes, ret);
    if (err == -EFBIG)
        return target_refuse_size(t, key, max_bytes, why);
    return err ? failed(err, "read", t, key, why) : 0;
}

/* The parent of the target is never created, because it may be a share that is not mounted. */
static int make_top(const struct target *t, struct why *why)
{
    char parent[PATH_MAX + 4];
    snprintf(parent, sizeof parent, "%s/..", t->name);
    int err = mkdir(t->name, 0700) == 0 ? file_sync_dir(parent) : errno == EEXIST ? 0 : -errno;
    if (err)
        why_set(why, "cannot create the directory %s: %s", t->name, error_text(err));
    if (err == -ENOENT)
        why_append(why, "create or mount its parent directory first");
    return err;
}

/* On a slow share, fsync() alone would show no progress until the whole file has arrived. */
static int sync_in_pieces(int fd, size_t len)
{
    bool has_begun = len > PIECE_BYTES && sync_file_range(fd, 0, 0, SYNC_FILE_RANGE_WRITE) == 0;
    for (size_t at = 0; has_begun && at < len; at += PIECE_BYTES) {
        if (sync_file_range(fd, (off_t)at, PIECE_BYTES, SYNC_FILE_RANGE_WAIT_BEFORE) < 0)
            return -errno; /* fsync() would not report this error again. */
        target_note_progress();
    }
    if (fsync(fd) < 0)
        return -errno;

    /* A backup must not push the data of the volumes out of the page cache. */
    posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED);
    return 0;
}

static int write_new_file(int objects, int folder, const char *name, const struct blob *data)
{
    int fd = openat(folder, name, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600), err = 0;
    if (fd < 0)
        return -errno;

    hand_over(fd, objects);
    for (size_t done = 0; !err && done < data->len;) {
        ssize_t n = write(fd, data->p + done, data->len - done);
        err = n < 0 ? -errno : 0;
        done += (size_t)n;
    }

    if (!err && data->len)
        err = sync_in_pieces(fd, data->len);
    return close(fd) < 0 && !err ? -errno : err;
}

/* NFS has no RENAME_NOREPLACE, and some other file systems have no hard links. */
static int move_file(int objects, const char *from, int folder, const char *to, enum put_mode mode)
{
    if (renameat2(objects, from, folder, to, mode == PUT_NEW ? RENAME_NOREPLACE : 0) == 0)
        return 0;
    if (errno != EINVAL || linkat(objects, from, folder, to, 0) < 0)
        return -errno;
    return unlinkat(objects, from, 0) < 0 ? -errno : 0;
}

static int put_file(int objects, int folder, const char *name, const struct blob *data,
                    enum put_mode mode)
{
    char temporary[TARGET_KEY_BYTES];
    struct uuid random;
    int err;

    /* Only the name and the time of an empty file matter, so it needs no temporary name. */
    if (data->len == 0) {
        err = write_new_file(objects, folder, name, data);
        if (err == -EEXIST && mode == PUT_REPLACE)
            return utimensat(folder, name, NULL, AT_SYMLINK_NOFOLLOW) < 0 ? -errno : 0;
        return err;
    }

    command_random_uuid(&random);
    snprintf(temporary, sizeof temporary, "%.16s." TARGET_UNFINISHED "%s", name, HEX(random).s);
    err = write_new_file(objects, objects, temporary, data);

    if (!err)
        err = move_file(objects, temporary, folder, name, mode);
    if (err)
        unlinkat(objects, temporary, 0);
    return err;
}

/* A share that is unmounted leaves a directory of the same name, which must not get its files. */
static int check_still_there(const struct target *t, struct why *why)
{
    FILE_FD top = open_folder(t, REPO_CONFIG_KEY);
    if (top < 0 || faccessat(top, "objects", F_OK, AT_SYMLINK_NOFOLLOW) == 0 || errno != ENOENT ||
        faccessat(top, REPO_CONFIG_KEY, F_OK, AT_SYMLINK_NOFOLLOW) == 0)
        return 0;
    return target_refuse_absent(t, why);
}

static int dir_put(struct target *t, const char *key, const struct blob *data, enum put_mode mode,
                   struct why *why)
{
    int err = name_of(key) == key ? make_top(t, why) : check_still_there(t, why);
    if (err)
        return err;

    FILE_FD objects = make_folder(t, "objects/", -EBADF);
    if (objects < 0)
        return failed(objects, "write to", t, "objects", why);

    FILE_FD folder = make_folder(t, key, objects);
    err = folder < 0 ? folder : put_file(objects, folder, name_of(key), data, mode);
    return err ? failed(err, "write", t, key, why) : 0;
}

static int dir_remove(struct target *t, const char *key, struct why *why)
{
    FILE_FD folder = open_folder(t, key);
    int err = folder;
    if (folder >= 0)
        err = unlinkat(folder, name_of(key), 0) < 0 ? -errno : 0;
    return err && err != -ENOENT ? failed(err, "remove", t, key, why) : 0;
}

/* Closes the folder. */
static int list_folder(int folder, const char *start, size_t max_files, target_visit *visit,
                       void *user)
{
    size_t len = strlen(start), n = 0;
    struct stat st;
    DIR *dir = fdopendir(folder);

    for (const struct dirent *e; dir && (errno = 0, e = readdir(dir));) {
        if (strncmp(e->d_name, start, len) != 0)
            continue;
        if (++n > max_files) {
            errno = E2BIG;
            break;
        }

        if (fstatat(folder, e->d_name, &st, AT_SYMLINK_NOFOLLOW) < 0) {
            if (errno != ENOENT)
                break;
        } else if (!S_ISDIR(st.st_mode)) {
            visit(user, &(struct target_entry){.name = e->d_name + len,
                                               .size_bytes = (uint64_t)st.st_size,
                                               .modified_s = st.st_mtime});
        }
    }

    int err = -errno;
    if (dir)
        closedir(dir);
    else
        close(folder);
    return err;
}

static int dir_list(struct target *t, const char *prefix, size_t max_files, target_visit *visit,
                    void *user, struct why *why)
{
    int folder = open_folder(t, prefix);
    if (folder == -ENOENT)
        return 0;
    int err = folder < 0 ? folder : list_folder(folder, name_of(prefix), max_files, visit, user);
    if (err == -E2BIG)
        return target_refuse_count(t, prefix, max_files, why);
    return err ? failed(err, "list", t, prefix, why) : 0;
}

static int dir_sync(struct target *t, const char *folder, struct why *why)
{
    char key[TARGET_KEY_BYTES];
    snprintf(key, sizeof key, "%s/", folder);
    FILE_FD fd = open_folder(t, key);
    int err = fd < 0 ? fd : fsync(fd) < 0 ? -errno : 0;
    return err && err != -ENOENT ? failed(err, "sync", t, folder, why) : 0;
}

static void dir_close(struct target *t)
{
    free(t);
}

struct target *target_dir_open(const char *path, struct why *why)
{
    static const struct target_ops ops = {dir_get,  dir_put,  dir_remove,
                                          dir_list, dir_sync, dir_close};
    if (!*path || strlen(path) >= PATH_MAX || strstr(path, "://") || strncmp(path, "s3:", 3) == 0) {
        why_set(why, "\"%.200s\" is not a target; expected a directory or s3://BUCKET/PREFIX",
                path);
        return NULL;
    }

    struct target *t = must_calloc(1, sizeof *t);
    t->ops = &ops;
    TEXT_SET(t->name, path);
    return target_with_timeout(t, TIMEOUT_MS);
}
