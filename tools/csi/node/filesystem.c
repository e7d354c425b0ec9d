/* SPDX-License-Identifier: Apache-2.0 */
/* See filesystem.h. Growing uses system calls instead of programs, because a program that waits for
 * a dead device would keep its container from ending after its device service was killed. */
#include "tools/csi/node/filesystem.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>
#include <xfs/xfs.h>

#include "base/util/file.h"
#include "tools/lib/common/program.h"

#define EXT4_IOC_RESIZE_FS _IOW('f', 16, uint64_t) /* Linux has no header for it before 6.5. */
#define FSCK_UNCORRECTED 4                         /* A lower exit status means success. */

/* Each allocation group takes about 32 KiB when it is added, so this many take 256 MiB. */
#define XFS_GROUPS_MAX 8192u
/* After each inode table that it has zeroed, the kernel waits this many times as long. */
#define EXT4_ZEROING_PAUSE "1000"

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

/* A clone has the UUID of its source, and XFS refuses to mount one UUID twice. ext4 would write
 * zeroes to its unused inode tables, which take up to 6% of the volume's size on every replica. */
const char *filesystem_options(const char *type)
{
    return is_xfs(type) ? "nouuid," : "noinit_itable,";
}

/* ---- growing ---- */

static int cannot_grow(const char *path, struct why *why)
{
    return why_set(why, "cannot grow the file system at %s: %s; see dmesg on the node", path,
                   strerror(errno));
}

/* The size of an allocation group is fixed by mkfs, so a small file system needs very many. */
static int grow_xfs(int fd, const char *path, uint64_t size_bytes, struct why *why)
{
    struct xfs_fsop_geom_v1 now;
    if (ioctl(fd, XFS_IOC_FSGEOMETRY_V1, &now) < 0)
        return cannot_grow(path, why);

    uint64_t n_blocks = size_bytes / now.blocksize;
    uint64_t max_blocks = max_u64((uint64_t)now.agblocks * XFS_GROUPS_MAX, now.datablocks);
    struct xfs_growfs_data wanted = {min_u64(n_blocks, max_blocks), now.imaxpct};
    if (wanted.newblocks > now.datablocks && ioctl(fd, XFS_IOC_FSGROWFSDATA, &wanted) < 0)
        return cannot_grow(path, why);

    if (n_blocks > max_blocks)
        return why_set(why,
                       "its XFS was created too small to grow beyond %llu GiB, which it has now; "
                       "copy the files to a new claim of the size that you need",
                       (unsigned long long)(max_blocks * now.blocksize >> 30));
    return 0;
}

/* Changes one option of a mounted file system, and keeps the others. `value` may be NULL. */
static int set_option(int fd, const char *name, const char *value)
{
    FILE_FD context = fspick(fd, "", FSPICK_EMPTY_PATH | FSPICK_CLOEXEC);
    if (context < 0 ||
        fsconfig(context, value ? FSCONFIG_SET_STRING : FSCONFIG_SET_FLAG, name, value, 0) < 0)
        return -1;
    return fsconfig(context, FSCONFIG_CMD_RECONFIGURE, NULL, NULL, 0);
}

/* With noinit_itable, the kernel zeroes all new inode tables during the resize. With init_itable,
 * it leaves them to a thread, which noinit_itable then stops. If the driver dies in between, the
 * long pause keeps that thread from filling the disks.
 *
 * The kernel accepts the present size, and refuses a smaller one. */
static int grow_ext4(int fd, const char *path, uint64_t size_bytes, struct why *why)
{
    struct statvfs st;
    if (fstatvfs(fd, &st) < 0)
        return cannot_grow(path, why);

    /* A change of options would also try to make it writable. */
    if (st.f_flag & ST_RDONLY) {
        errno = EROFS;
        return cannot_grow(path, why);
    }

    if (set_option(fd, "init_itable", EXT4_ZEROING_PAUSE) < 0)
        return cannot_grow(path, why);

    uint64_t n_blocks = size_bytes / st.f_bsize;
    int rc = ioctl(fd, EXT4_IOC_RESIZE_FS, &n_blocks) < 0 ? cannot_grow(path, why) : 0;
    if (set_option(fd, "noinit_itable", NULL) < 0 && rc == 0)
        return cannot_grow(path, why);
    return rc;
}

int filesystem_grow(const char *path, const char *type, uint64_t size_bytes, struct why *why)
{
    FILE_FD fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0)
        return cannot_grow(path, why);
    return (is_xfs(type) ? grow_xfs : grow_ext4)(fd, path, size_bytes, why);
}

/* ---- errors ---- */

/* ext4 counts its errors. XFS shuts down, and then fails even stat(). */
bool filesystem_has_errors(const char *device, const char *path)
{
    char counter[64];
    struct stat st;
    file_read_text(counter, sizeof counter, "/sys/fs/ext4/%s/errors_count", basename(device));
    return counter[0] > '0' || (stat(path, &st) < 0 && errno == EIO);
}
