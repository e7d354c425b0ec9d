/* SPDX-License-Identifier: Apache-2.0 */
/* See file_origin.h. */
#include "replica/store/file_origin.h"

#include <fcntl.h>
#include <linux/fiemap.h>
#include <linux/fs.h>
#include <linux/magic.h>
#include <sys/ioctl.h>
#include <sys/random.h>
#include <sys/stat.h>
#include <sys/vfs.h>
#include <unistd.h>

#include "base/daemon/checks.h"
#include "base/util/crc32c.h"
#include "base/util/file.h"

/* The range of the marker lies beyond the largest WAL, and beyond the space that XFS reserves by
 * itself after the end of a file. */
#define MARKER_FIRST_BYTE (UINT64_C(128) << 30)
#define MARKER_PLACES (1u << 26)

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

/* Stores the offset of the marker, or 0. Returns false if the file system cannot tell. */
static bool find_marker(int fd, uint64_t *ret_offset)
{
    union {
        struct fiemap map;
        uint8_t room[sizeof(struct fiemap) + sizeof(struct fiemap_extent)];
    } u = {.map = {.fm_start = MARKER_FIRST_BYTE,
                   .fm_length = (uint64_t)MARKER_PLACES * BLOCK_SIZE,
                   .fm_extent_count = 1}};
    if (ioctl(fd, FS_IOC_FIEMAP, &u) < 0)
        return false;

    *ret_offset = u.map.fm_mapped_extents > 0 ? u.map.fm_extents[0].fe_logical : 0;
    return true;
}

/* The marker is one reserved block after the end of the file. A program that overwrites the file in
 * place truncates it, which frees that block, and no backup contains it. Its offset is random, so
 * a new marker gives a new id even if this start ends before it has recorded anything.
 *
 * Returns the offset, or 0 if the file cannot have a marker. */
static uint64_t ensure_marker(int fd)
{
    uint64_t offset = 0;
    uint32_t place;
    if (!find_marker(fd, &offset) || offset != 0 || getrandom(&place, sizeof place, 0) < 0)
        return offset;

    uint64_t wanted = MARKER_FIRST_BYTE + (uint64_t)(place % MARKER_PLACES) * BLOCK_SIZE;
    if (fallocate(fd, FALLOC_FL_KEEP_SIZE, (off_t)wanted, BLOCK_SIZE) < 0)
        return 0;

    /* The reservation must not look like a change of attributes to the next start, and it must be
     * durable before the list of starts depends on it. */
    (void)futimens(fd, NULL);
    (void)fsync(fd);
    return find_marker(fd, &offset) ? offset : 0;
}

struct file_origin file_origin_of(const char *path)
{
    struct statx st;
    FILE_FD fd = open(path, O_RDWR | O_CLOEXEC);
    if (fd < 0 || statx(fd, "", AT_EMPTY_PATH, STATX_BASIC_STATS | STATX_BTIME, &st) < 0)
        return (struct file_origin){0};

    uint64_t birth_ns = (uint64_t)st.stx_btime.tv_sec * NS_PER_S + st.stx_btime.tv_nsec;
    bool has_birth = (st.stx_mask & STATX_BTIME) && birth_ns != 0;

    /* A write sets both times alike. A restore sets the old time of the last write, and no program
     * can choose the time of the last change. */
    bool times_differ =
        st.stx_ctime.tv_sec != st.stx_mtime.tv_sec || st.stx_ctime.tv_nsec != st.stx_mtime.tv_nsec;

    uint64_t file = has_birth ? birth_ns : inode_with_generation(fd, &st);
    return (struct file_origin){.id = file ^ hash_of_place(fd, path) ^ ensure_marker(fd),
                                .was_touched = times_differ};
}
