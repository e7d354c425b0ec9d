/* SPDX-License-Identifier: Apache-2.0 */
/* A target in a directory. A file is written under a temporary name, synced, and then renamed. */
#include "tools/backup/target.h"

#include <dirent.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/util/text.h"
#include "tools/backup/digest.h"

struct path {
    char s[PATH_MAX + TARGET_KEY_BYTES];
};

static struct path path_of(const struct target *t, const char *key)
{
    struct path p;
    snprintf(p.s, sizeof p.s, "%s/%s", t->name, key);
    return p;
}

static int failed(int err, const char *verb, const char *path, struct why *why)
{
    because(why, "cannot %s %s: %s", verb, path, error_text(err));
    return err;
}

static int read_file(int fd, struct blob *ret)
{
    struct stat st;
    if (fstat(fd, &st) < 0)
        return -errno;
    if (!S_ISREG(st.st_mode) || (uint64_t)st.st_size > TARGET_FILE_MAX_BYTES)
        return -EBADMSG;
    struct blob b = {realloc_must(NULL, (size_t)st.st_size + 1), 0};
    ssize_t n;
    while ((n = read(fd, b.p + b.len, (size_t)st.st_size - b.len)) > 0)
        b.len += (size_t)n;
    if (n < 0) {
        int err = -errno;
        free(b.p);
        return err;
    }
    *ret = b;
    return 0;
}

static int dir_get(struct target *t, const char *key, struct blob *ret, struct why *why)
{
    struct path path = path_of(t, key);
    int fd = open(path.s, O_RDONLY | O_NONBLOCK | O_CLOEXEC);
    if (fd < 0)
        return failed(-errno, "read", path.s, why);
    int err = read_file(fd, ret);
    close(fd);
    if (err)
        failed(err, "read", path.s, why);
    return err == -EIO ? -EBADMSG : err; /* A bad sector is damage to this file alone. */
}

/* The parent of the target is never created, because it may be a share that is not mounted. */
static int make_folders(const struct target *t)
{
    static const char *const folders[] = {"objects", "backups", "locks"};
    int err = mkdir(t->name, 0700) == 0 ? file_sync_dir(path_of(t, "..").s)
              : errno == EEXIST         ? 0
                                        : -errno;
    for (size_t i = 0; !err && i < ARRAY_LEN(folders); i++)
        if (mkdir(path_of(t, folders[i]).s, 0777) < 0 && errno != EEXIST)
            err = -errno;
    return err ? err : file_sync_dir(t->name);
}

static int write_file(const char *path, int flags, const struct blob *data)
{
    int fd = open(path, O_WRONLY | O_CREAT | O_NOFOLLOW | O_CLOEXEC | flags, 0666), err = 0;
    if (fd < 0)
        return -errno;
    for (size_t done = 0; !err && done < data->len;) {
        ssize_t n = write(fd, data->p + done, data->len - done);
        err = n < 0 ? -errno : 0;
        done += (size_t)n;
    }
    if (!err && data->len && fsync(fd) < 0)
        err = -errno;
    return close(fd) < 0 && !err ? -errno : err;
}

/* NFS has no RENAME_NOREPLACE, and some other file systems have no hard links. */
static int rename_to_new(const char *from, const char *to)
{
    if (renameat2(AT_FDCWD, from, AT_FDCWD, to, RENAME_NOREPLACE) == 0)
        return 0;
    return errno == EINVAL && link(from, to) == 0 ? unlink(from) : -1;
}

static int put_file(const struct target *t, const char *path, const struct blob *data,
                    enum put_mode mode)
{
    char key[TARGET_KEY_BYTES];
    struct uuid random;
    /* An empty file is always whole. Locks are empty, so a sweep never removes half of one. */
    if (data->len == 0)
        return write_file(path, mode == PUT_NEW ? O_EXCL : O_TRUNC, data);
    random_uuid(&random);
    snprintf(key, sizeof key, TARGET_UNFINISHED "%s", HEX(random).s);
    struct path temporary = path_of(t, key);
    int err = write_file(temporary.s, O_EXCL, data);
    if (!err && (mode == PUT_NEW ? rename_to_new : rename)(temporary.s, path) < 0)
        err = -errno;
    if (err)
        unlink(temporary.s);
    return err;
}

static int dir_put(struct target *t, const char *key, const struct blob *data, enum put_mode mode,
                   struct why *why)
{
    struct path path = path_of(t, key);
    int err = put_file(t, path.s, data, mode);
    /* A copy of a target may lack the empty folders. If a share disappears during a backup, the
     * backup fails because its lock is gone. */
    if (err == -ENOENT) {
        err = make_folders(t);
        if (err)
            failed(err, "create the directory", t->name, why);
        if (err == -ENOENT)
            why_append(why, "create or mount its parent directory first");
        if (err)
            return err;
        err = put_file(t, path.s, data, mode);
    }
    return err ? failed(err, "write", path.s, why) : 0;
}

static int dir_remove(struct target *t, const char *key, struct why *why)
{
    struct path path = path_of(t, key);
    return unlink(path.s) == 0 || errno == ENOENT ? 0 : failed(-errno, "remove", path.s, why);
}

static int dir_list(struct target *t, const char *folder, target_visit *visit, void *user,
                    struct why *why)
{
    struct path path = path_of(t, folder);
    struct stat st;
    DIR *dir = opendir(path.s);
    if (!dir)
        return errno == ENOENT ? 0 : failed(-errno, "list", path.s, why);
    for (const struct dirent *e; errno = 0, (e = readdir(dir));) {
        if (fstatat(dirfd(dir), e->d_name, &st, 0) < 0) {
            if (errno != ENOENT)
                break;
        } else if (S_ISREG(st.st_mode)) {
            visit(user, &(struct target_entry){e->d_name, (uint64_t)st.st_size, st.st_mtime});
        }
    }
    int err = -errno;
    closedir(dir);
    return err ? failed(err, "list", path.s, why) : 0;
}

static int dir_sync(struct target *t, const char *folder, struct why *why)
{
    struct path path = path_of(t, folder);
    int err = file_sync_dir(path.s);
    return err && err != -ENOENT ? failed(err, "sync", path.s, why) : 0;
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
        because(why, "\"%.200s\" is not a target; expected a directory or s3://BUCKET/PREFIX",
                path);
        return NULL;
    }
    struct target *t = calloc_must(1, sizeof *t);
    t->ops = &ops;
    TEXT_SET(t->name, path);
    return t;
}
