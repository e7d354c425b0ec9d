/* SPDX-License-Identifier: Apache-2.0 */
/* See file_origin.h. */
#include "replica/store/file_origin.h"

#include <endian.h>
#include <fcntl.h>
#include <linux/btrfs.h>
#include <linux/btrfs_tree.h>
#include <linux/fiemap.h>
#include <linux/fs.h>
#include <linux/magic.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/random.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <sys/vfs.h>
#include <unistd.h>

#include "base/daemon/checks.h"
#include "base/util/crc32c.h"
#include "base/util/file.h"

/* The range of the marker lies beyond the largest WAL, and beyond the space that XFS reserves by
 * itself after the end of a file. */
#define RECORD_LEVEL 3u      /* At this format level, all disks record the origin of their files. */
#define COMMON_FORM_LEVEL 4u /* Below it, a host may go back to version 0.5. */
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
 * and otherwise it may be on a drive with another identity. Kernels describe that place in
 * different ways, so it has a hash for each. The first is the same on all kernels. */
struct place {
    unsigned n;
    uint32_t hash[DRIVE_IDENTITIES_MAX];
    uint32_t old_hash; /* The only one that version 0.5 accepts on this kernel. */
};
static_assert(FILE_ORIGIN_ALIASES >= 2 * DRIVE_IDENTITIES_MAX, "each hash has two ids");

static void add_hash(struct place *place, const void *bytes, size_t len)
{
    assert(place->n < ARRAY_LEN(place->hash));
    place->hash[place->n++] = crc32c(bytes, len);
}

/* Computes the f_fsid that statfs() reports on most kernels, from the UUID and the subvolume. */
static bool find_subvolume_id(int fd, uint32_t ret[2])
{
    struct btrfs_ioctl_fs_info_args info = {0};
    struct btrfs_ioctl_ino_lookup_args root = {.objectid = BTRFS_FIRST_FREE_OBJECTID};
    if (ioctl(fd, BTRFS_IOC_FS_INFO, &info) < 0 || ioctl(fd, BTRFS_IOC_INO_LOOKUP, &root) < 0)
        return false;

    uint32_t uuid[4];
    memcpy(uuid, info.fsid, sizeof uuid);
    ret[0] = be32toh(uuid[0] ^ uuid[2]) ^ (uint32_t)(root.treeid >> 32);
    ret[1] = be32toh(uuid[1] ^ uuid[3]) ^ (uint32_t)root.treeid;
    return true;
}

/* Returns the number of the block device that holds a path, or 0. */
static dev_t find_device_number(const char *path)
{
    char text[32], *colon;
    struct drive drive = check_drive(path, "");
    if (!file_read_text(text, sizeof text, "/sys/class/block/%s/dev", basename(drive.device)))
        return 0;

    unsigned long first = strtoul(text, &colon, 10);
    return *colon == ':' ? makedev(first, strtoul(colon + 1, NULL, 10)) : 0;
}

static struct place place_on_btrfs(int fd, const char *path, const struct statfs *fs)
{
    struct place place = {.old_hash = crc32c(&fs->f_fsid, sizeof fs->f_fsid)};
    uint32_t id[2];
    if (find_subvolume_id(fd, id)) {
        add_hash(&place, id, sizeof id);

        /* Some kernels mix the number of the device into f_fsid, which can change at each boot. */
        id[1] ^= (uint32_t)find_device_number(path);
        add_hash(&place, id, sizeof id);
    }

    add_hash(&place, &fs->f_fsid, sizeof fs->f_fsid);
    return place;
}

static struct place place_of(int fd, const char *path)
{
    struct statfs fs;
    if (fstatfs(fd, &fs) == 0 && (uint32_t)fs.f_type == BTRFS_SUPER_MAGIC)
        return place_on_btrfs(fd, path, &fs);

    struct drive drive = check_drive(path, "");
    struct place place = {.old_hash = crc32c(drive.serial, strlen(drive.serial))};
    struct drive_identities ids = check_drive_identities(path);
    for (unsigned i = 0; i < ids.n; i++)
        add_hash(&place, ids.text[i], strlen(ids.text[i]));
    return place;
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

    uint64_t inode = inode_with_generation(fd, &st), file = has_birth ? birth_ns : inode;
    struct place place = place_of(fd, path);
    uint64_t marker = ensure_marker(fd);
    struct file_origin origin = {.id = file ^ place.hash[0] ^ marker, .was_touched = times_differ};

    /* An older kernel may have reported no birth times for this file system. */
    uint64_t *alias = origin.aliases;
    for (unsigned i = 0; i < place.n; i++) {
        *alias++ = file ^ place.hash[i] ^ marker;
        *alias++ = inode ^ place.hash[i] ^ marker;
    }

    /* The first alias only repeats the id, so it has room for the form of version 0.5. */
    origin.aliases[0] = file ^ place.old_hash ^ marker;
    return origin;
}

void file_origin_follow_level(struct file_origin *origin, unsigned level)
{
    origin->expects_record = level >= RECORD_LEVEL;
    if (level >= COMMON_FORM_LEVEL)
        return;

    /* A start records the id, and version 0.5 would take the common form for a copy. */
    uint64_t common_form = origin->id;
    origin->id = origin->aliases[0];
    origin->aliases[0] = common_form;
}
