/* SPDX-License-Identifier: Apache-2.0 */
/* See partial.h. Other users may write to the parent directory, so no link is followed. */
#include "tools/lib/transfer/partial.h"

#include <fcntl.h>
#include <fnmatch.h>
#include <libgen.h>
#include <limits.h>
#include <stdio.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/utsname.h>
#include <unistd.h>

#include "base/util/file.h"
#include "base/util/text.h"

#define OWNER_FILE ".qbd-owner"
#define SUFFIX ".partial-??????"
#define OWNER_BYTES 160

static int open_directory(int parent, const char *name)
{
    return openat(parent, name, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
}

/* A network file system may not show the locks of another machine, so its directories stay. */
static bool is_abandoned(int dir, const char *machine)
{
    char owner[OWNER_BYTES] = "";
    struct stat st;
    if (fstat(dir, &st) < 0 || st.st_uid != geteuid())
        return false;

    int fd = openat(dir, OWNER_FILE, O_RDWR | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC);
    if (fd < 0)
        return false;
    bool is_free = read(fd, owner, sizeof owner - 1) > 0 && strcmp(owner, machine) == 0 &&
                   flock(fd, LOCK_EX | LOCK_NB) == 0;
    close(fd);
    return is_free;
}

static void remove_if_abandoned(int parent, const char *name, const char *machine)
{
    char image[NAME_MAX + 1];
    int dir = open_directory(parent, name);
    if (dir < 0)
        return;

    snprintf(image, sizeof image, "%.*s", (int)(strlen(name) - strlen(SUFFIX)), name);
    if (is_abandoned(dir, machine)) {
        unlinkat(dir, image, 0);
        unlinkat(dir, OWNER_FILE, 0);
        unlinkat(parent, name, AT_REMOVEDIR);
    }
    close(dir);
}

static void remove_abandoned(const char *directory, const char *machine)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s", directory);
    FILE_WALK w = file_walk("%s", dirname(path));
    while (file_walk_next(&w))
        if (fnmatch("?*" SUFFIX, w.name, 0) == 0)
            remove_if_abandoned(dirfd(w.dir), w.name, machine);
}

int partial_lock(const char *directory)
{
    char machine[OWNER_BYTES], id[40] = "";
    struct utsname names = {0};
    uname(&names);
    (void)!file_read_text(id, sizeof id, "/etc/machine-id");
    snprintf(machine, sizeof machine, "%s %s\n", names.nodename, id);

    remove_abandoned(directory, machine);

    int dir = open_directory(AT_FDCWD, directory);
    if (dir < 0)
        return -1;
    int fd = openat(dir, OWNER_FILE, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    close(dir);

    /* The lock comes before the name, so that no other command finds the name without the lock. */
    if (fd < 0 || (flock(fd, LOCK_EX | LOCK_NB) == 0 && dprintf(fd, "%s", machine) > 0))
        return fd;
    close(fd);
    return -1;
}

void partial_release(const char *directory, int lock_fd)
{
    int dir = open_directory(AT_FDCWD, directory);
    if (lock_fd >= 0)
        close(lock_fd);
    if (dir < 0)
        return;

    unlinkat(dir, OWNER_FILE, 0);
    close(dir);
    rmdir(directory);
}
