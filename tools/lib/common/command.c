/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Helpers that all subcommands of qbd share. Tools are ordinary blocking programs that read the
 * clock and the disk directly.
 */
#include "tools/lib/common/command.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/random.h>
#include <unistd.h>

#include "base/util/must.h"

int command_end(const char *name, int err, const struct why *why)
{
    if (err)
        fprintf(stderr, "%s: %s\n", name, why->text);
    return err ? 1 : 0;
}

void command_random_uuid(struct uuid *ret)
{
    size_t got = 0;
    while (got < sizeof ret->b) {
        ssize_t n = getrandom(ret->b + got, sizeof ret->b - got, 0);
        if (n > 0)
            got += (size_t)n;
        else if (errno != EINTR) {
            fprintf(stderr, "qbd: cannot get random numbers from the kernel: %s\n",
                    strerror(errno));
            exit(1);
        }
    }
}

/* It works with descriptors, because the owner could replace a directory with a link meanwhile. */
static int remove_at(int parent, const char *name)
{
    if (unlinkat(parent, name, 0) == 0 || errno == ENOENT)
        return 0;

    /* A mount point gives EBUSY, and keeps its contents. */
    if (errno == EISDIR && unlinkat(parent, name, AT_REMOVEDIR) == 0)
        return 0;
    if (errno != ENOTEMPTY && errno != EEXIST)
        return -errno;

    int fd = openat(parent, name, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC), err = 0;
    if (fd < 0)
        return -errno;
    DIR *dir = fdopendir(fd);
    if (!dir)
        must_fail();

    for (const struct dirent *e; !err && (e = readdir(dir));)
        if (strcmp(e->d_name, ".") != 0 && strcmp(e->d_name, "..") != 0)
            err = remove_at(fd, e->d_name);
    closedir(dir);

    return !err && unlinkat(parent, name, AT_REMOVEDIR) < 0 ? -errno : err;
}

int command_remove_tree(const char *path)
{
    return remove_at(AT_FDCWD, path);
}

int command_confirm(const char *text, struct why *why)
{
    char answer[16];
    if (!isatty(STDIN_FILENO))
        return why_set(why, "this %s; add --yes to confirm; nothing was changed", text);

    fprintf(stderr, "This %s. Continue? [y/N] ", text);
    if (fgets(answer, sizeof answer, stdin) &&
        (strcasecmp(answer, "y\n") == 0 || strcasecmp(answer, "yes\n") == 0))
        return 0;
    return why_set(why, "not confirmed; nothing was changed");
}
