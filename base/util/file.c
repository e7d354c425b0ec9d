/* SPDX-License-Identifier: Apache-2.0 */
/* See file.h. */
#include "base/util/file.h"

#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

static void close_keeping_errno(int fd)
{
    int saved = errno;
    if (fd >= 0)
        close(fd);
    errno = saved;
}

static struct file_pin pin_of(int fd)
{
    struct file_pin pin = {.fd = fd};
    if (fd >= 0)
        snprintf(pin.path, sizeof pin.path, "/proc/self/fd/%d", fd);
    return pin;
}

static bool is_foreign(const struct stat *st)
{
    return st->st_uid != 0 && st->st_uid != geteuid();
}

bool file_is_foreign(const char *path)
{
    struct stat st;
    return stat(path, &st) == 0 && is_foreign(&st);
}

/* The rule of file_open() for an entry of a foreign directory. The number of links would prove
 * nothing, because the owner can remove a link after the open. */
static bool is_acceptable(const struct stat *entry, const struct stat *dir)
{
    bool is_owned = entry->st_uid == dir->st_uid;

    if (S_ISSOCK(entry->st_mode))
        return is_owned;
    if (S_ISREG(entry->st_mode))
        return is_owned || entry->st_mode & S_IROTH;
    return S_ISDIR(entry->st_mode);
}

static int open_entry(int dir, const char *name, int flags)
{
    struct stat parent, st;
    if (fstat(dir, &parent) < 0)
        return -1;
    if (!is_foreign(&parent))
        return openat(dir, name, flags | O_CLOEXEC);

    /* Check the entry without following a link, and then open that same file through /proc, so that
     * the directory's owner cannot replace it in between. */
    FILE_PIN entry = pin_of(openat(dir, name, O_PATH | O_NOFOLLOW | O_CLOEXEC));
    if (entry.fd < 0 || fstat(entry.fd, &st) < 0)
        return -1;
    if (is_acceptable(&st, &parent))
        return open(entry.path, (flags & ~O_NOFOLLOW) | O_CLOEXEC);

    errno = EMLINK;
    return -1;
}

int file_open(const char *path, int flags)
{
    char copy[PATH_MAX];
    if (!path[0] || snprintf(copy, sizeof copy, "%s", path) >= PATH_MAX) {
        errno = path[0] ? ENAMETOOLONG : ENOENT;
        return -1;
    }

    /* Walk the path one component at a time, because any directory on it may be foreign. */
    int fd = open(path[0] == '/' ? "/" : ".", O_PATH | O_CLOEXEC);
    for (char *rest = copy; rest && fd >= 0;) {
        const char *name = strsep(&rest, "/");
        int dir = fd;
        /* O_DIRECTORY also triggers an automount. */
        fd = open_entry(dir, name[0] ? name : ".", rest ? O_PATH | O_DIRECTORY : flags);
        close_keeping_errno(dir);
    }
    return fd;
}

FILE *file_open_stream(const char *path)
{
    int fd = file_open(path, O_RDONLY);
    FILE *f = fd < 0 ? NULL : fdopen(fd, "r");
    if (!f)
        close_keeping_errno(fd);
    return f;
}

struct file_pin file_pin(const char *path)
{
    return pin_of(file_open(path, O_PATH));
}

void file_unpin(struct file_pin *pin)
{
    close_keeping_errno(pin->fd);
    pin->fd = -1;
}

int file_connect(int socket, const char *path)
{
    struct sockaddr_un to = {.sun_family = AF_UNIX};
    FILE_PIN pin = file_pin(path);
    memcpy(to.sun_path, pin.path, sizeof pin.path);
    return pin.fd < 0 ? -1 : connect(socket, (struct sockaddr *)&to, sizeof to);
}

int file_sync_dir(const char *path)
{
    int fd = file_open(path, O_RDONLY | O_DIRECTORY);
    if (fd < 0)
        return -errno;
    int err = fsync(fd) < 0 ? -errno : 0;
    close(fd);
    return err;
}

int file_make_dir(const char *path, mode_t mode)
{
    char head[PATH_MAX], tail[PATH_MAX];
    if (snprintf(head, sizeof head, "%s", path) >= PATH_MAX)
        return -ENAMETOOLONG;
    memcpy(tail, head, sizeof tail);

    FILE_PIN parent = file_pin(dirname(head));
    if (parent.fd < 0 || mkdirat(parent.fd, basename(tail), mode) < 0)
        return -errno;
    return file_sync_dir(parent.path);
}

/* If this process is root, gives the file to the owner of `dir`. Returns false after an error. */
static bool give_to_owner(int fd, const char *dir)
{
    struct stat st;
    if (geteuid() != 0)
        return true;
    if (stat(dir, &st) != 0)
        return false;

    return st.st_uid == 0 || fchown(fd, st.st_uid, st.st_gid) == 0;
}

int file_replace(const char *dir, const char *name, mode_t mode, const char *format, ...)
{
    char path[PATH_MAX], temporary[PATH_MAX];
    va_list ap;

    FILE_PIN pin = file_pin(dir);
    if (pin.fd < 0)
        return -errno;

    if (snprintf(path, sizeof path, "%s/%s", pin.path, name) >= PATH_MAX ||
        snprintf(temporary, sizeof temporary, "%s.XXXXXX", path) >= PATH_MAX)
        return -ENAMETOOLONG;
    int fd = mkostemp(temporary, O_CLOEXEC);
    if (fd < 0)
        return -errno;

    /* The file gets its name only when its mode, its owner and its contents are durable. */
    va_start(ap, format);
    bool good = fchmod(fd, mode) == 0 && (mode & S_IROTH || give_to_owner(fd, pin.path)) &&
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

void file_close(const int *fd)
{
    if (*fd >= 0)
        close(*fd);
}

struct file_walk file_walk(const char *path_format, ...)
{
    struct file_walk w = {0};
    va_list ap;
    va_start(ap, path_format);
    vsnprintf(w.path, sizeof w.path, path_format, ap);
    va_end(ap);
    w.dir_len = strlen(w.path);
    w.dir = opendir(w.path);
    return w;
}

bool file_walk_next(struct file_walk *w)
{
    for (const struct dirent *e; w->dir && (e = readdir(w->dir));) {
        w->name = e->d_name;
        snprintf(w->path + w->dir_len, sizeof w->path - w->dir_len, "/%s", e->d_name);
        if (strcmp(w->name, ".") != 0 && strcmp(w->name, "..") != 0)
            return true;
    }
    return false;
}

void file_walk_end(struct file_walk *w)
{
    if (w->dir)
        closedir(w->dir);
}

void file_raise_limit(void)
{
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit) == 0)
        (void)setrlimit(RLIMIT_NOFILE, &(struct rlimit){limit.rlim_max, limit.rlim_max});
}
