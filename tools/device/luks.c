/* SPDX-License-Identifier: Apache-2.0 */
/* See luks.h.
 *
 * Invariants:
 * - A header is written only to an exclusive volume that has no allocated block, apart from a
 *   header that is unfinished.
 * - The first block holds a marker until the rest of the header is durable. No mapping is created
 *   while it does, so an unfinished header has never encrypted any data.
 * - The key leaves this process only as the standard input of cryptsetup. */
#include "tools/device/luks.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/input/secret.h"
#include "base/process/shell.h"
#include "base/util/bits.h"
#include "base/util/file.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/lib/common/program.h"

#define LUKS_MAGIC "LUKS\xba\xbe"
#define NEW_KEY_MIN_BYTES 32u
#define CRYPTSETUP_WRONG_KEY 2 /* Its exit status. */

static const char marker[BLOCK_SIZE] = "qbd is writing a LUKS header\n";

struct export_spec luks_export(const struct cluster_handle *c, const struct attachment *a)
{
    struct export_spec spec = {.cluster = c, .size_bytes = nbd_device_size_bytes(a->index)};
    TEXT_SET(spec.title, a->volume);
    snprintf(spec.volume, sizeof spec.volume, "%.63s", a->volume);
    snprintf(spec.volume_id, sizeof spec.volume_id, "%" PRIu64, a->id);
    snprintf(spec.token, sizeof spec.token, "%" PRIx64, a->token);
    return spec;
}

/* ---- formatting ---- */

/* Returns 1 if a block from `first` on is allocated, 0 if none is, or -1. */
static int has_data(const struct luks_request *r, uint32_t first, struct why *why)
{
    struct export_spec spec = luks_export(r->cluster, r->attachment);
    struct export_link link = {.spec = &spec};
    int found = spec.size_bytes ? 0 : why_set(why, "%s was detached", spec.title);

    for (uint64_t at = 0; !found && at < spec.size_bytes; at += MAP_BYTES, first = 0) {
        uint64_t bits[MAP_BLOCKS / 64] = {0};
        uint32_t n_blocks = (uint32_t)min_u64(MAP_BLOCKS, (spec.size_bytes - at) / BLOCK_SIZE);
        found = export_status(&link, at / MAP_BYTES, n_blocks, bits, NULL, why) < 0
                    ? -1
                    : bits_next(bits, first, MAP_BLOCKS) < n_blocks;
    }

    export_close(&link);
    return found;
}

/* cryptsetup formats a file in memory, because its own order of writes can leave a header without
 * a key. A random key needs no slow derivation, which would take up to 1 GiB for each volume. */
static int make_header(const struct luks_request *r, uint8_t *header, struct why *why)
{
    char path[64], offset[24], sector[24];
    FILE_FD fd = memfd_create("header", MFD_CLOEXEC);
    int err = 0;

    snprintf(path, sizeof path, "/proc/%d/fd/%d", (int)getpid(), fd);
    snprintf(offset, sizeof offset, "--offset=%d", LUKS_HEADER_BYTES / 512);
    file_read_text(sector, sizeof sector, "/sys/block/nbd%u/queue/logical_block_size",
                   (unsigned)r->attachment->index);
    const char *argv[] = {"cryptsetup",
                          "luksFormat",
                          "--batch-mode",
                          "--type=luks2",
                          "--cipher=aes-xts-plain64",
                          "--key-size=512",
                          "--pbkdf=pbkdf2",
                          "--pbkdf-force-iterations=1000",
                          "--key-file=-",
                          "--sector-size",
                          sector,
                          offset,
                          path,
                          NULL};

    if (fd < 0 || ftruncate(fd, LUKS_HEADER_BYTES + BLOCK_SIZE) < 0)
        err = why_set(why, "cannot create a file in memory: %s", strerror(errno));
    else if (program_feed(argv, r->key, r->key_bytes, why) != 0)
        err = -1;
    else if (pread(fd, header, LUKS_HEADER_BYTES, 0) != LUKS_HEADER_BYTES)
        err = why_set(why, "cryptsetup has written no complete header");
    return err ? why_append(why, "%s was not formatted", r->attachment->volume) : 0;
}

static bool write_durably(int fd, const void *data, size_t len, off_t offset)
{
    errno = EIO; /* A short write sets none. */
    return pwrite(fd, data, len, offset) == (ssize_t)len && fsync(fd) == 0;
}

static int write_header(const struct luks_request *r, int fd, struct why *why)
{
    uint8_t *header = must_calloc(1, LUKS_HEADER_BYTES);
    int err = make_header(r, header, why);

    /* The first block is written last. After a crash, the marker in its place shows that the header
     * is unfinished, and may be written again. */
    if (!err &&
        !(write_durably(fd, marker, BLOCK_SIZE, 0) &&
          write_durably(fd, header + BLOCK_SIZE, LUKS_HEADER_BYTES - BLOCK_SIZE, BLOCK_SIZE) &&
          write_durably(fd, header, BLOCK_SIZE, 0)))
        err = why_set(why, "cannot write the LUKS header of %s: %s; run qbd status, and try again",
                      r->attachment->volume, strerror(errno));

    free(header);
    return err;
}

/* Writes a header, unless the volume has data. The blocks of an unfinished header are not data. */
static enum luks_result format(const struct luks_request *r, int fd, bool is_unfinished,
                               struct why *why)
{
    const struct attachment *a = r->attachment;
    int found = has_data(r, is_unfinished ? LUKS_HEADER_BYTES / BLOCK_SIZE : 0, why);
    if (found < 0)
        return LUKS_FAILED;

    const char *flaw = secret_flaw(r->key, r->key_bytes);
    if (found)
        why_set(why,
                "%s holds data but no LUKS header, so it is not formatted; copy the data to a new "
                "encrypted volume, or restore a damaged header with cryptsetup",
                a->volume);
    else if (nbd_device_size_bytes(a->index) <= LUKS_HEADER_BYTES)
        why_set(why, "%s is too small, because the LUKS header takes %d MiB; resize it", a->volume,
                LUKS_HEADER_BYTES >> 20);
    else if (r->key_bytes < NEW_KEY_MIN_BYTES)
        why_set(why,
                "%s is not formatted, because the key has fewer than %u bytes; create a random "
                "key with: openssl rand -hex 32",
                a->volume, NEW_KEY_MIN_BYTES);
    else if (flaw)
        why_set(why,
                "%s is not formatted, because the key has %s, which a copy of the key may lose; "
                "save the key without that",
                a->volume, flaw);
    else
        return write_header(r, fd, why) < 0 ? LUKS_FAILED : LUKS_OPEN;
    return LUKS_REFUSED;
}

/* ---- opening ---- */

/* Returns LUKS_OPEN if the volume has a header, or has just got one. O_EXCL keeps two commands on
 * this host from formatting the device at the same time. */
static enum luks_result require_header(const struct luks_request *r, bool read_only,
                                       struct why *why)
{
    const struct attachment *a = r->attachment;
    bool may_format = r->may_format && !a->shared && !read_only;
    enum luks_result result = LUKS_REFUSED;
    char first[BLOCK_SIZE];

    errno = EIO; /* A short read sets none. */
    int fd = open(attachment_device(a).s, (may_format ? O_RDWR : O_RDONLY) | O_EXCL | O_CLOEXEC);
    if (fd < 0 || pread(fd, first, sizeof first, 0) != sizeof first) {
        why_set(why, "cannot read the LUKS header of %s: %s; see qbd status and %s", a->volume,
                strerror(errno), shell_command("lsblk %s", attachment_device(a).s).s);
        result = LUKS_FAILED;
    } else if (memcmp(first, LUKS_MAGIC, strlen(LUKS_MAGIC)) == 0) {
        result = LUKS_OPEN;
    } else if (may_format) {
        result = format(r, fd, memcmp(first, marker, sizeof first) == 0, why);
    } else {
        why_set(why, "%s has no LUKS header; %s", a->volume, r->advice);
    }

    if (fd >= 0)
        program_close(fd);
    return result;
}

enum luks_result luks_open(const struct luks_request *r, struct why *why)
{
    const struct attachment *a = r->attachment;
    struct device_path device = attachment_device(a);
    struct mapping_path path = mapping_path(a);
    struct mapping m;
    struct why cause;
    char flag[8];
    file_read_text(flag, sizeof flag, "/sys/block/nbd%u/ro", (unsigned)a->index);
    bool read_only = flag[0] == '1', is_open = mapping_find(a->index, &m) && m.size_bytes > 0;

    /* An interrupted cryptsetup may have left a mapping that is not active. */
    if (!is_open && mapping_close(a->index, false, why) < 0)
        return LUKS_FAILED;
    enum luks_result result = is_open ? LUKS_OPEN : require_header(r, read_only, why);
    if (result != LUKS_OPEN)
        return result;

    const char *mode = is_open     ? "--test-passphrase"
                       : read_only ? "--readonly"
                                   : "--allow-discards";
    /* With the kernel's keyring, each resize would need the key again. */
    const char *argv[] = {"cryptsetup",
                          "open",
                          "--type=luks",
                          "--key-file=-",
                          "--disable-keyring",
                          mode,
                          device.s,
                          path.s + strlen(MAPPING_DIR),
                          NULL};

    int status = program_feed(argv, r->key, r->key_bytes, &cause);
    if (status == 0)
        return LUKS_OPEN;

    if (status == CRYPTSETUP_WRONG_KEY) {
        why_set(why,
                "the key does not open %s; use the key with which the volume or its source was "
                "formatted, including any final newline",
                a->volume);

        const char *flaw = secret_flaw(r->key, r->key_bytes);
        if (flaw)
            why_append(why, "this key has %s", flaw);
        return LUKS_REFUSED;
    }

    why_set(why, "cannot open the encrypted volume %s (see dmesg and dmsetup ls): %s", a->volume,
            cause.text);
    return LUKS_FAILED;
}
