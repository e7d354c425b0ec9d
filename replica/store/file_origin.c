/* SPDX-License-Identifier: Apache-2.0 */
/* See file_origin.h. */
#include "replica/store/file_origin.h"

#include <fcntl.h>
#include <linux/fs.h>
#include <linux/magic.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <sys/vfs.h>

#include "base/daemon/checks.h"
#include "base/util/crc32c.h"
#include "base/util/file.h"

/* A new file often gets the inode number of a deleted one, but with another generation. */
static uint64_t inode_with_generation(int fd, const struct statx *st)
{
    long generation = 0;
    (void)ioctl(fd, FS_IOC_GETVERSION, &generation);
    return st->stx_ino ^ (uint64_t)generation << 32;
}

/* A snapshot or a clone keeps all attributes of its files. But on btrfs it is another subvolume,
 * and otherwise it may be on a drive with another serial number. */
static uint32_t hash_of_place(int fd, const char *path)
{
    struct statfs fs;
    if (fstatfs(fd, &fs) == 0 && (uint32_t)fs.f_type == BTRFS_SUPER_MAGIC)
        return crc32c(&fs.f_fsid, sizeof fs.f_fsid);

    struct drive drive = check_drive(path, "");
    return crc32c(drive.serial, strlen(drive.serial));
}

struct file_origin file_origin_of(const char *path)
{
    struct statx st;
    FILE_FD fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0 || statx(fd, "", AT_EMPTY_PATH, STATX_BASIC_STATS | STATX_BTIME, &st) < 0)
        return (struct file_origin){0};

    uint64_t birth_ns = (uint64_t)st.stx_btime.tv_sec * NS_PER_S + st.stx_btime.tv_nsec;
    bool has_birth = (st.stx_mask & STATX_BTIME) && birth_ns != 0;

    /* A write sets both times alike. A restore sets the old time of the last write, and no program
     * can choose the time of the last change. */
    bool times_differ =
        st.stx_ctime.tv_sec != st.stx_mtime.tv_sec || st.stx_ctime.tv_nsec != st.stx_mtime.tv_nsec;

    uint64_t file = has_birth ? birth_ns : inode_with_generation(fd, &st);
    return (struct file_origin){.id = file ^ hash_of_place(fd, path), .was_touched = times_differ};
}
