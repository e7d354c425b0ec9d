/* SPDX-License-Identifier: Apache-2.0 */
/* See write_check.h. */
#include "base/daemon/write_check.h"

#include <errno.h>
#include <fcntl.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/util/file.h"

/* For a file system without O_TMPFILE. The attempt has already passed the check of permissions. */
static int check_free_space(int dir_fd)
{
    struct statvfs fs;
    return fstatvfs(dir_fd, &fs) == 0 && fs.f_blocks > 0 && fs.f_bavail == 0 ? -ENOSPC : 0;
}

static int write_unnamed(int dir_fd)
{
    static const char block[4096];
    int fd = openat(dir_fd, ".", O_TMPFILE | O_WRONLY | O_CLOEXEC, 0600);
    if (fd < 0)
        return errno == EOPNOTSUPP ? check_free_space(dir_fd) : -errno;
    errno = ENOSPC; /* A short write sets no error. */
    int err = write(fd, block, sizeof block) == sizeof block && fdatasync(fd) == 0 ? 0 : -errno;
    close(fd);
    return err;
}

int write_check(const char *dir, struct why *why)
{
    FILE_PIN pin = file_pin(dir);
    int err = pin.fd < 0 ? -errno : write_unnamed(pin.fd);
    if (err)
        because(why, "cannot write to %.600s: %s", dir, error_text(err));
    return err;
}
