/* SPDX-License-Identifier: Apache-2.0 */
/* The fallbacks of the attachments' records, which stand in for a record that is lost or cannot be
 * written. See record_fallback.h. */
#include "tools/device/record_fallback.h"

#include <dirent.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/daemon/node_dir.h"
#include "base/util/file.h"
#include "base/util/json.h"

/* Returns a descriptor of the directory of the fallbacks, or -1. */
static int open_directory(const struct cluster_handle *c, bool creates)
{
    struct host_frontend f;
    struct why ignored;
    struct stat st;
    if (frontend_find(c, &f, &ignored) < 0)
        return -1;
    if (f.short_fd >= 0)
        close(f.short_fd);

    FILE_PIN parent = file_pin(f.sockets);
    if (creates)
        mkdirat(parent.fd, NODE_RECORD_FALLBACKS, 0700);
    int fd =
        openat(parent.fd, NODE_RECORD_FALLBACKS, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (fd < 0)
        return fd;

    /* The front end owns the parent, and must not be able to supply records of its own. */
    bool has_trusted_owner = fstat(fd, &st) == 0 && (st.st_uid == geteuid() || st.st_uid == 0);
    if (has_trusted_owner && (!creates || frontend_share_directory(&f, fd)))
        return fd;
    close(fd);
    return -1;
}

json_t *record_fallback_load_all(const struct cluster_handle *c)
{
    json_t *fallbacks = json_object();
    int fd = open_directory(c, false);
    DIR *dir = fd < 0 ? NULL : fdopendir(fd);
    for (const struct dirent *e; dir && (e = readdir(dir));) {
        char text[2 * PATH_MAX];
        if (fnmatch("*.json", e->d_name, 0) == 0 &&
            file_read_text(text, sizeof text, "/proc/self/fd/%d/%s", fd, e->d_name))
            json_object_set_new(fallbacks, e->d_name, json_loads(text, 0, NULL));

        /* The sockets are in the parent directory. */
        json_t *fallback = json_object_get(fallbacks, e->d_name);
        snprintf(text, sizeof text, "../%s", json_text_or(fallback, "socket", ""));
        if (fallback && faccessat(fd, text, F_OK, 0) == 0)
            json_object_set_new(fallback, "has_socket_file", json_true());
    }

    if (dir)
        closedir(dir);
    else if (fd >= 0)
        close(fd);
    return fallbacks;
}

bool record_fallback_save(const struct cluster_handle *c, const char *file, const json_t *record)
{
    char temporary[32];
    FILE_FD dir = open_directory(c, true);
    if (dir < 0) {
        /* An older fallback could override the record, so it must not stay. The removal also works
         * in a directory that cannot be shared with the front end. */
        record_fallback_remove(c, file);
        return false;
    }

    snprintf(temporary, sizeof temporary, "new-%d", (int)gettid());
    FILE_FD fd = openat(dir, temporary, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0644);
    bool is_saved = fd >= 0 && fchmod(fd, 0644) == 0 &&
                    json_dumpfd(record, fd, JSON_COMPACT) == 0 &&
                    renameat(dir, temporary, dir, file) == 0;

    /* An older fallback must not stay here either. */
    if (!is_saved) {
        unlinkat(dir, temporary, 0);
        unlinkat(dir, file, 0);
    }
    return is_saved;
}

int record_fallback_open(const struct cluster_handle *c, const char *file)
{
    FILE_FD dir = open_directory(c, false);
    return dir < 0 ? -1 : openat(dir, file, O_RDONLY | O_CLOEXEC);
}

void record_fallback_remove(const struct cluster_handle *c, const char *file)
{
    FILE_FD dir = open_directory(c, false);
    if (dir < 0)
        return;
    unlinkat(dir, file, 0);
}
