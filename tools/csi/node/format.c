/* SPDX-License-Identifier: Apache-2.0 */
/* See format.h.
 *
 * Invariants:
 * - mkfs runs only if every byte of the device is known to be zero, except for the marker. A
 *   block of an encrypted device also counts as zero if its ciphertext is zero.
 * - The marker is durable before mkfs starts, and its removal is durable before the first mount.
 * - Data is erased only if the device has the marker and no valid superblock. mkfs.ext4 and
 *   mkfs.xfs make the superblock valid last, so such a file system has never been mounted. */
#include "tools/csi/node/format.h"

#include <blkid.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/util/bits.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/lib/transfer/region.h"
#include "tools/lib/common/program.h"

/* The marker's distance from the end of the device. Both mkfs programs overwrite the last 128 KiB,
 * and leave free space before that. If one overwrites the marker, only the recovery is lost. */
#define MARKER_DISTANCE_BYTES (UINT64_C(512) << 10)
#define RUN_BLOCKS 256u
#define XFS_IN_PROGRESS_OFFSET 126 /* The superblock's field sb_inprogress. */

static const uint8_t zeroes[BLOCK_SIZE];

struct disk {
    const struct format_request *request;
    int fd;
    uint64_t size_bytes, marker_offset;
    uint8_t marker[BLOCK_SIZE];
    bool has_marker;
    bool is_half_made;  /* It holds only what an interrupted mkfs has written. */
    char signature[80]; /* What libblkid has found, or "". */
};

/* ---- blocks ---- */

static int read_from(const struct disk *d, int fd, void *data, size_t len, uint64_t offset,
                     struct why *why)
{
    for (size_t done = 0; done < len;) {
        ssize_t n = pread(fd, (char *)data + done, len - done, (off_t)(offset + done));
        if (n <= 0) {
            why_set(why,
                    "cannot read %s at byte %" PRIu64 ": %s; it is not formatted while its "
                    "contents are unknown. Run qbd status",
                    d->request->device, offset + done,
                    n < 0 ? strerror(errno) : "the device ends there");
            return -EIO;
        }
        done += (size_t)n;
    }
    return 0;
}

/* A block that was never written decrypts to random bytes, which this function replaces with
 * zeroes. It needs O_DIRECT, because writes to the mapping bypass the cache of the ciphertext. */
static int read_at(const struct disk *d, uint8_t *data, size_t len, uint64_t offset,
                   struct why *why)
{
    const struct format_request *r = d->request;
    int err = read_from(d, d->fd, data, len, offset, why);
    if (err || !r->ciphertext)
        return err;

    int fd = open(r->ciphertext, O_RDONLY | O_DIRECT | O_CLOEXEC);
    if (fd < 0) {
        why_set(why, "cannot open %s: %s", r->ciphertext, strerror(errno));
        return -EIO;
    }

    uint8_t *stored = aligned_alloc(BLOCK_SIZE, len);
    if (!stored)
        must_fail();
    err = read_from(d, fd, stored, len, r->header_bytes + offset, why);
    for (size_t at = 0; !err && at < len; at += BLOCK_SIZE)
        if (bytes_are_zero(stored + at, BLOCK_SIZE))
            memset(data + at, 0, BLOCK_SIZE);

    free(stored);
    close(fd);
    return err;
}

static int cannot_write(const struct disk *d, struct why *why)
{
    why_set(why, "cannot write to %s: %s; run qbd status", d->request->device, strerror(errno));
    return -EIO;
}

static int write_block(const struct disk *d, const uint8_t *data, uint64_t offset, struct why *why)
{
    errno = EIO; /* A short write sets none. */
    return pwrite(d->fd, data, BLOCK_SIZE, (off_t)offset) == BLOCK_SIZE ? 0 : cannot_write(d, why);
}

static int set_marker(const struct disk *d, bool on, struct why *why)
{
    int err = write_block(d, on ? d->marker : zeroes, d->marker_offset, why);
    return !err && fsync(d->fd) < 0 ? cannot_write(d, why) : err;
}

/* ---- what the device holds ---- */

static int probe(struct disk *d, struct why *why)
{
    const char *found = NULL;
    int rc = -1;
    blkid_probe p = blkid_new_probe();

    /* The random bytes of an empty encrypted device can look like an Atari partition table. */
    if (p && blkid_probe_set_device(p, d->fd, 0, 0) == 0 &&
        blkid_probe_enable_partitions(p, !d->request->ciphertext) == 0)
        rc = blkid_do_safeprobe(p);

    /* libblkid returns 0 for one signature, 1 for none, and -2 for several. */
    if (rc == -2)
        found = "several signatures";
    else if (rc == 0 && blkid_probe_lookup_value(p, "TYPE", &found, NULL) < 0)
        found = "a partition table";
    TEXT_SET(d->signature, found ? found : "");
    blkid_free_probe(p);

    if (found || rc == 1)
        return 0;
    why_set(why,
            "cannot read the signatures of %s; it is not formatted while its contents are "
            "unknown. Run qbd status",
            d->request->device);
    return -EIO;
}

/* Reads the size, the signature and the marker, and decides whether mkfs was interrupted. */
static int examine(struct disk *d, struct why *why)
{
    uint8_t first[BLOCK_SIZE], marker_block[BLOCK_SIZE];
    off_t size = lseek(d->fd, 0, SEEK_END);
    if (size < (off_t)(2 * MARKER_DISTANCE_BYTES) || size % BLOCK_SIZE != 0) {
        why_set(why, "%s has %lld bytes, which does not suit a file system", d->request->device,
                (long long)size);
        return -EMEDIUMTYPE;
    }

    d->size_bytes = (uint64_t)size;
    d->marker_offset = d->size_bytes - MARKER_DISTANCE_BYTES;
    if (read_at(d, first, sizeof first, 0, why) < 0 ||
        read_at(d, marker_block, sizeof marker_block, d->marker_offset, why) < 0 ||
        probe(d, why) < 0)
        return -EIO;

    /* An interrupted mkfs leaves the marker, and a superblock that is missing or unfinished. */
    bool has_signature = d->signature[0] != '\0';
    bool has_unfinished_superblock = memcmp(first, "XFSB", 4) == 0 && first[XFS_IN_PROGRESS_OFFSET];
    bool is_unfinished_xfs =
        has_unfinished_superblock && (!has_signature || strcmp(d->signature, "xfs") == 0);
    bool has_blank_start = !has_signature && bytes_are_zero(first, sizeof first);
    d->has_marker = memcmp(marker_block, d->marker, sizeof marker_block) == 0;
    d->is_half_made = d->has_marker && (is_unfinished_xfs || has_blank_start);
    return 0;
}

/* The caller closes the device, unless d->fd is negative. */
static int open_disk(struct disk *d, struct why *why)
{
    const struct format_request *r = d->request;
    d->fd = open(r->device, (r->read_only ? O_RDONLY : O_RDWR) | O_EXCL | O_CLOEXEC);
    if (d->fd >= 0)
        return examine(d, why);

    if (errno == EBUSY) {
        why_set(why, "%s is in use by another mount or program; see lsblk on the node", r->device);
        return -EBUSY;
    }
    why_set(why, "cannot open %s: %s", r->device, strerror(errno));
    return -EIO;
}

/* ---- proving that it is empty ---- */

/* Requires that these blocks are zero. In a half-made file system, it erases them instead, but
 * keeps the marker, so that another interruption can be recognized too. */
static int clear_run(const struct disk *d, uint64_t offset, uint32_t n_blocks, uint8_t *data,
                     struct why *why)
{
    int err = read_at(d, data, (size_t)n_blocks * BLOCK_SIZE, offset, why);
    for (uint32_t i = 0; !err && i < n_blocks; i++, offset += BLOCK_SIZE, data += BLOCK_SIZE) {
        if (bytes_are_zero(data, BLOCK_SIZE) || (d->is_half_made && offset == d->marker_offset))
            continue;

        if (!d->is_half_made) {
            why_set(why,
                    "%s holds data in the block at byte %" PRIu64 ", but no known file "
                    "system, so it is not formatted; repair the file system, or use a new volume",
                    d->request->device, offset);
            return -EMEDIUMTYPE;
        }
        err = write_block(d, zeroes, offset, why);
    }
    return err;
}

/* Calls clear_run() for the blocks of a region that may have data. Regions count from the start of
 * the volume, which includes a LUKS header, but the offsets of the device begin after that header.
 */
static int clear_region(const struct disk *d, uint64_t region, uint8_t *data, struct why *why)
{
    uint64_t bits[MAP_BLOCKS / 64] = {0}, start = region * MAP_BYTES;
    uint64_t header_bytes = d->request->header_bytes;
    uint32_t n_blocks =
        (uint32_t)min_u64(MAP_BLOCKS, (header_bytes + d->size_bytes - start) / BLOCK_SIZE);
    uint32_t first = start < header_bytes ? (uint32_t)((header_bytes - start) / BLOCK_SIZE) : 0;
    int err = d->request->find_data(d->request->user, region, n_blocks, bits, why) < 0 ? -EIO : 0;

    /* The start is read in any case, because nearly all data begins there. */
    for (uint32_t i = first; start <= header_bytes && i < min_u64(first + RUN_BLOCKS, n_blocks);
         i++)
        bit_set(bits, i);

    /* Read each run of consecutive blocks with one request. */
    for (uint32_t i = first, n; !err && (i = bits_next(bits, i, MAP_BLOCKS)) < n_blocks; i += n) {
        for (n = 1; n < RUN_BLOCKS && i + n < n_blocks && bit_get(bits, i + n);)
            n++;
        err = clear_run(d, start + (uint64_t)i * BLOCK_SIZE - header_bytes, n, data, why);
    }
    return err;
}

/* Succeeds only if the whole device is zero. It makes that true for a half-made file system. */
static int clear(const struct disk *d, struct why *why)
{
    uint8_t *data = must_calloc(RUN_BLOCKS, BLOCK_SIZE);
    int err = 0;
    uint64_t start = d->request->header_bytes, end = start + d->size_bytes;

    for (uint64_t region = start / MAP_BYTES; !err && region * MAP_BYTES < end; region++)
        err = clear_region(d, region, data, why);
    free(data);
    return err;
}

/* ---- formatting ---- */

#define PREZEROED "assume_storage_prezeroed"
/* No program may discard the device, because that would remove the marker. Zeroes in the inode
 * tables and the journal would take space on every replica. Neither needs them: the device has no
 * old journal, and ext4 records which inodes were never used. */
#define EXT4_EXTENDED "-Enodiscard,lazy_itable_init=1,lazy_journal_init=1"
/* mkfs.xfs fills its log with zeroes. Above this size of the device, it would choose a larger log,
 * of up to 2 GiB. */
#define XFS_LOG_OPTION "-lsize=128m"
#define XFS_LOG_DEVICE_BYTES (UINT64_C(256) << 30)

/* It must not search the random bytes of an encrypted device for signatures. */
static int make_xfs(const struct disk *d, struct why *why)
{
    const struct format_request *r = d->request;
    const char *argv[] = {"mkfs.xfs", r->ciphertext ? "-qf" : "-q", "-K", r->device, NULL, NULL};
    if (d->size_bytes > XFS_LOG_DEVICE_BYTES) {
        argv[3] = XFS_LOG_OPTION;
        argv[4] = r->device;
    }
    return program_run(argv, why) == 0 ? 0 : -EIO;
}

static int make_ext4(const struct format_request *r, struct why *why)
{
    const char *extended = r->ciphertext ? EXT4_EXTENDED : EXT4_EXTENDED "," PREZEROED "=1";
    const char *argv[] = {"mkfs.ext4", extended,       "-q",      "-b4096",
                          "-m0",       "-eremount-ro", r->device, NULL};

    /* Before version 1.47, mkfs.ext4 refuses this option by its name, and writes nothing. */
    int status = program_run(argv, why);
    if (status > 0 && strstr(why->text, PREZEROED)) {
        argv[1] = EXT4_EXTENDED;
        status = program_run(argv, why);
    }
    return status == 0 ? 0 : -EIO;
}

static int create(struct disk *d, struct why *why)
{
    if (d->request->read_only) {
        why_set(why, "%s has no file system, and a read-only volume is not formatted",
                d->request->device);
        return -EMEDIUMTYPE;
    }

    int err = clear(d, why);
    /* mkfs.ext4 clears this block in parts, and must not store random bytes meanwhile. */
    if (!err && d->request->ciphertext)
        err = write_block(d, zeroes, 0, why);
    if (!err)
        err = set_marker(d, true, why);
    if (err)
        return err;

    /* mkfs needs exclusive access to the device. */
    program_close(d->fd);
    d->fd = -1;
    err = strcmp(d->request->type, "xfs") == 0 ? make_xfs(d, why) : make_ext4(d->request, why);
    return err ? err : open_disk(d, why);
}

/* Requires a complete file system of the requested type, and removes the marker from it. */
static int accept_file_system(const struct disk *d, const char **ret_type, struct why *why)
{
    const struct format_request *r = d->request;
    const char *type = strcmp(d->signature, "xfs") == 0 ? "xfs" : "ext4";
    if (d->is_half_made || !d->signature[0]) {
        why_set(why, "mkfs has left no complete file system on %s", r->device);
        return -EIO;
    }

    if (strcmp(d->signature, "crypto_LUKS") == 0) {
        why_set(why,
                "%s is encrypted, so it is neither mounted nor formatted; use a StorageClass with "
                "encrypted: \"true\" and the volume's key",
                r->device);
        return -EMEDIUMTYPE;
    }
    if (strcmp(d->signature, type) != 0 || (r->type[0] && strcmp(r->type, type) != 0)) {
        why_set(why,
                "%s holds %s and not %s, so it is neither mounted nor formatted; change the "
                "volume's fsType or volumeMode",
                r->device, d->signature, r->type[0] ? r->type : "ext4 or xfs");
        return -EMEDIUMTYPE;
    }

    int err = d->has_marker && !r->read_only ? set_marker(d, false, why) : 0;
    if (!err)
        *ret_type = type;
    return err;
}

int format_if_empty(const struct format_request *r, const char **ret_type, struct why *why)
{
    struct disk d = {.request = r};
    snprintf((char *)d.marker, sizeof d.marker, "qbd-csi is formatting %s\n", r->identity);

    int err = open_disk(&d, why);
    bool is_new = !err && (d.is_half_made || !d.signature[0]);
    if (is_new)
        err = create(&d, why);
    if (!err)
        err = accept_file_system(&d, ret_type, why);

    if (d.fd >= 0)
        program_close(d.fd);
    return err ? err : is_new;
}
