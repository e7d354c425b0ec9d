/* SPDX-License-Identifier: Apache-2.0 */
/* See file.h. */
#include "base/util/file.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

int file_sync_dir(const char *path)
{
    int fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0)
        return -errno;
    int err = fsync(fd) < 0 ? -errno : 0;
    close(fd);
    return err;
}

static bool give_to_owner(int fd, const char *dir)
{
    struct stat st;
    return geteuid() != 0 ||
           (stat(dir, &st) == 0 && (st.st_uid == 0 || fchown(fd, st.st_uid, st.st_gid) == 0));
}

int file_replace(const char *dir, const char *name, mode_t mode, const char *format, ...)
{
    char path[PATH_MAX], temporary[PATH_MAX];
    va_list ap;
    if (snprintf(path, sizeof path, "%s/%s", dir, name) >= PATH_MAX ||
        snprintf(temporary, sizeof temporary, "%s.XXXXXX", path) >= PATH_MAX)
        return -ENAMETOOLONG;
    int fd = mkostemp(temporary, O_CLOEXEC);
    if (fd < 0)
        return -errno;
    va_start(ap, format);
    bool good = fchmod(fd, mode) == 0 && (mode & S_IROTH || give_to_owner(fd, dir)) &&
                vdprintf(fd, format, ap) >= 0 && fsync(fd) == 0 && rename(temporary, path) == 0;
    int err = good ? 0 : -errno;
    va_end(ap);
    close(fd);
    if (err)
        unlink(temporary);
    return err ? err : file_sync_dir(dir);
}

bool file_read_text(char *text, size_t size, const char *path_format, ...)
{
    char path[PATH_MAX];
    va_list arguments;
    va_start(arguments, path_format);
    vsnprintf(path, sizeof path, path_format, arguments);
    va_end(arguments);
    text[0] = '\0';
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return false;
    ssize_t n = read(fd, text, size - 1);
    int err = n < 0 ? errno : ENODATA;
    close(fd);
    errno = err;
    if (n > 0)
        text[text[n - 1] == '\n' ? n - 1 : n] = '\0';
    return n > 0;
}

void file_raise_limit(void)
{
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit) == 0)
        (void)setrlimit(RLIMIT_NOFILE, &(struct rlimit){limit.rlim_max, limit.rlim_max});
}
