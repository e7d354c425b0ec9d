/* SPDX-License-Identifier: Apache-2.0 */
/* See filesystem.h. Growing uses system calls instead of programs, because a program that waits for
 * a dead device would keep its container from ending after its device service was killed. */
#include "tools/csi/node/filesystem.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>
#include <xfs/xfs.h>

#include "base/util/file.h"
#include "tools/lib/common/program.h"

#define EXT4_IOC_RESIZE_FS _IOW('f', 16, uint64_t) /* Linux has no header for it before 6.5. */
#define FSCK_UNCORRECTED 4                         /* A lower exit status means success. */

static bool is_xfs(const char *type)
{
    return strcmp(type, "xfs") == 0;
}

/* XFS has no automatic repair, and its mount replays the log. */
int filesystem_check(const char *device, const char *type, struct why *why)
{
    int status =
        is_xfs(type) ? 0 : program_run((const char *[]){"e2fsck", "-p", device, NULL}, why);
    return status >= 0 && status < FSCK_UNCORRECTED ? 0 : -1;
}

/* A clone has the UUID of its source, and XFS refuses to mount one UUID twice. */
const char *filesystem_options(const char *type)
{
    return is_xfs(type) ? "nouuid," : "";
}

static int grow_xfs(int fd, uint64_t size_bytes)
{
    struct xfs_fsop_geom_v1 now;
    if (ioctl(fd, XFS_IOC_FSGEOMETRY_V1, &now) < 0)
        return -1;

    struct xfs_growfs_data wanted = {size_bytes / now.blocksize, now.imaxpct};
    return wanted.newblocks > now.datablocks ? ioctl(fd, XFS_IOC_FSGROWFSDATA, &wanted) : 0;
}

/* The kernel accepts the present size, and refuses a smaller one. */
static int grow_ext4(int fd, uint64_t size_bytes)
{
    struct statvfs st;
    if (fstatvfs(fd, &st) < 0)
        return -1;

    uint64_t n_blocks = size_bytes / st.f_bsize;
    return ioctl(fd, EXT4_IOC_RESIZE_FS, &n_blocks);
}

int filesystem_grow(const char *path, const char *type, uint64_t size_bytes, struct why *why)
{
    FILE_FD fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0 || (is_xfs(type) ? grow_xfs : grow_ext4)(fd, size_bytes) < 0)
        return why_set(why, "cannot grow %s at %s: %s; see dmesg on the node", type, path,
                       strerror(errno));
    return 0;
}

/* ext4 counts its errors. XFS shuts down, and then fails even stat(). */
bool filesystem_has_errors(const char *device, const char *path)
{
    char counter[64];
    struct stat st;
    file_read_text(counter, sizeof counter, "/sys/fs/ext4/%s/errors_count", basename(device));
    return counter[0] > '0' || (stat(path, &st) < 0 && errno == EIO);
}
