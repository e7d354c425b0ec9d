/* SPDX-License-Identifier: Apache-2.0 */
/* See contents.h. libblkid recognizes disks, and libmagic other files. The libblkid of Debian 12
 * reports no size of a file system, so this file reads that field itself. */
#include "tools/lib/image/contents.h"

#include <blkid.h>
#include <errno.h>
#include <inttypes.h>
#include <magic.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/util/file.h"
#include "base/util/json.h"
#include "base/util/text.h"
#include "base/util/units.h"
#include "tools/lib/common/program.h"

/* libblkid sees a disk of this size. That bounds the buffers which a false header can ask for. */
#define PROBED_BYTES (16u << 20)
#define TYPED_BYTES (64u << 10) /* libmagic's time grows with its input. */
#define SECTOR ((uint64_t)SMALL_SECTOR_BYTES)
#define GPT_LAST_SECTOR_OFFSET 32
#define GPT_ENTRY_BYTES 128u
#define LUKS2_JSON_OFFSET 4096
#define LUKS2_JSON_MAX_BYTES (64u << 10)

/* ---- numbers, which stop at UINT64_MAX ---- */

static uint64_t little(const uint8_t *p, unsigned n_bytes)
{
    uint64_t value = 0;
    while (n_bytes > 0)
        value = value << 8 | p[--n_bytes];
    return value;
}

static uint64_t big(const uint8_t *p, unsigned n_bytes)
{
    return __builtin_bswap64(little(p, n_bytes)) >> (64 - 8 * n_bytes);
}

static uint64_t times(uint64_t a, uint64_t b)
{
    return __builtin_mul_overflow(a, b, &a) ? UINT64_MAX : a;
}

static uint64_t plus(uint64_t a, uint64_t b)
{
    return __builtin_add_overflow(a, b, &a) ? UINT64_MAX : a;
}

static uint64_t shifted(uint64_t a, uint64_t bits)
{
    return bits < 64 ? times(a, UINT64_C(1) << bits) : UINT64_MAX;
}

/* ---- the size that a header states ---- */

/* These functions get the start of the disk, and the offset of the signature in it. */

static uint64_t size_of_ext(const uint8_t *head, size_t signature)
{
    const uint8_t *super = head + 1024;
    bool has_64_bits = little(super + 0x60, 4) & 0x80;
    uint64_t blocks = little(super + 4, 4) | (has_64_bits ? little(super + 0x150, 4) << 32 : 0);
    return shifted(blocks, 10 + little(super + 0x18, 4));
}

static uint64_t size_of_xfs(const uint8_t *head, size_t signature)
{
    return times(big(head + 8, 8), big(head + 4, 4));
}

/* The file system may have further devices, so this is the size in the item of this device. */
static uint64_t size_of_btrfs(const uint8_t *head, size_t signature)
{
    return little(head + 0x10000 + 0xd1, 8);
}

/* With several devices, the count of blocks covers all of them. The first then has a path. */
static uint64_t size_of_f2fs(const uint8_t *head, size_t signature)
{
    const uint8_t *super = head + 1024;
    return super[2201] ? 0 : shifted(little(super + 36, 8), little(super + 16, 4));
}

static uint64_t size_of_fat(const uint8_t *head, size_t signature)
{
    uint64_t sectors = little(head + 19, 2);
    return (sectors ? sectors : little(head + 32, 4)) * little(head + 11, 2);
}

static uint64_t size_of_exfat(const uint8_t *head, size_t signature)
{
    return shifted(little(head + 72, 8), head[108]);
}

static uint64_t size_of_ntfs(const uint8_t *head, size_t signature)
{
    return times(little(head + 40, 8), little(head + 11, 2));
}

static uint64_t size_of_iso(const uint8_t *head, size_t signature)
{
    const uint8_t *primary = head + 0x8000;
    bool is_primary = memcmp(primary, "\1CD001", 6) == 0;
    return is_primary ? little(primary + 80, 4) * little(primary + 128, 2) : 0;
}

static uint64_t size_of_squashfs(const uint8_t *head, size_t signature)
{
    return little(head + 40, 8);
}

static uint64_t size_of_erofs(const uint8_t *head, size_t signature)
{
    return shifted(little(head + 1024 + 36, 4), head[1024 + 12]);
}

/* The signature has the last ten bytes of the first page. */
static uint64_t size_of_swap(const uint8_t *head, size_t signature)
{
    bool is_version_1 = little(head + 1024, 4) == 1;
    return is_version_1 ? (little(head + 1028, 4) + 1) * (signature + 10) : 0;
}

/* The label is in one of the first four sectors. The size follows the volume's id. */
static uint64_t size_of_lvm(const uint8_t *head, size_t signature)
{
    for (const uint8_t *label = head; label < head + 4 * SECTOR; label += SECTOR)
        if (memcmp(label, "LABELONE", 8) == 0)
            return little(label + 64, 8);
    return 0;
}

/* Only the versions 1.1 and 1.2 have their superblock at the start. */
static uint64_t size_of_raid_member(const uint8_t *head, size_t signature)
{
    const uint8_t *super = head + signature;
    return times(plus(little(super + 128, 8), little(super + 136, 8)), SECTOR);
}

/* LUKS uses the rest of its device, so it states only where the data begins. */
static uint64_t size_of_luks(const uint8_t *head, size_t signature)
{
    if (big(head + 6, 2) == 1)
        return big(head + 104, 4) * SECTOR;

    const char *text = (const char *)head + LUKS2_JSON_OFFSET;
    json_auto_t *header = json_loadb(text, strnlen(text, LUKS2_JSON_MAX_BYTES), 0, NULL);
    json_t *segment = json_object_get(json_object_get(header, "segments"), "0");
    return plus(strtoull(json_text_or(segment, "offset", ""), NULL, 10),
                strtoull(json_text_or(segment, "size", ""), NULL, 10));
}

static void measure_header(const uint8_t *head, const char *type, size_t signature,
                           struct contents *c)
{
    static const struct {
        const char *type; /* As libblkid names it. */
        uint64_t (*size_of)(const uint8_t *head, size_t signature);
    } headers[] = {
        {"ext2", size_of_ext},          {"ext3", size_of_ext},
        {"ext4", size_of_ext},          {"xfs", size_of_xfs},
        {"btrfs", size_of_btrfs},       {"f2fs", size_of_f2fs},
        {"vfat", size_of_fat},          {"exfat", size_of_exfat},
        {"ntfs", size_of_ntfs},         {"iso9660", size_of_iso},
        {"squashfs", size_of_squashfs}, {"erofs", size_of_erofs},
        {"swap", size_of_swap},         {"LVM2_member", size_of_lvm},
        {"crypto_LUKS", size_of_luks},  {"linux_raid_member", size_of_raid_member},
    };

    snprintf(c->name, sizeof c->name, "%.40s header", type);
    for (size_t i = 0; i < ARRAY_LEN(headers); i++) {
        if (strcmp(type, headers[i].type) != 0 || signature > CONTENTS_HEAD_BYTES - BLOCK_SIZE)
            continue;
        c->min_bytes = headers[i].size_of(head, signature);
        c->states_end = c->min_bytes > 0 && headers[i].size_of != size_of_luks;
    }
}

/* ---- disks ---- */

/* Returns the disk's size according to its GPT, or 0. The header is in the second sector. Only a
 * GPT proves large sectors: an MBR and many file systems fail with them. */
static uint64_t read_gpt(const uint8_t *head, uint32_t *ret_sector_bytes)
{
    static const uint32_t sizes[] = {SMALL_SECTOR_BYTES, BLOCK_SIZE};
    for (size_t i = 0; i < ARRAY_LEN(sizes); i++) {
        const uint8_t *header = head + sizes[i];
        if (memcmp(header, "EFI PART", 8) == 0) {
            *ret_sector_bytes = sizes[i];
            return times(plus(little(header + GPT_LAST_SECTOR_OFFSET, 8), 1), sizes[i]);
        }
    }
    return 0;
}

/* Returns the end of the last partition in a GPT. */
static uint64_t read_gpt_entries(const uint8_t *head, uint32_t sector_bytes)
{
    const uint8_t *header = head + sector_bytes;
    uint64_t offset = times(little(header + 72, 8), sector_bytes), end = 0;
    uint64_t entry_bytes = max_u64(little(header + 84, 4), GPT_ENTRY_BYTES);

    for (uint64_t n = little(header + 80, 4);
         n > 0 && offset <= CONTENTS_HEAD_BYTES - GPT_ENTRY_BYTES; n--, offset += entry_bytes) {
        bool has_type = little(head + offset, 8) != 0;
        end = has_type ? max_u64(end, plus(little(head + offset + 40, 8), 1)) : end;
    }
    return times(end, sector_bytes);
}

/* Returns the end of the last partition, or 0. libblkid rejects the GPT of a short disk, so it must
 * not look for one. It does not list the protective partition of such a disk either. */
static uint64_t read_partitions(blkid_probe p)
{
    char gpt[] = "gpt", protective[] = "PMBR", *unwanted[] = {gpt, protective, NULL};
    uint64_t end = 0;

    blkid_probe_filter_partitions_type(p, BLKID_FLTR_NOTIN, unwanted);
    blkid_partlist list = blkid_probe_get_partitions(p);
    for (int i = 0; list && i < blkid_partlist_numof_partitions(list); i++) {
        blkid_partition part = blkid_partlist_get_partition(list, i);
        end = max_u64(end, plus((uint64_t)blkid_partition_get_start(part),
                                (uint64_t)blkid_partition_get_size(part)));
    }
    return times(end, SECTOR);
}

static bool has_protective_partition(const uint8_t *head)
{
    bool found = false;
    for (const uint8_t *entry = head + 446; entry < head + 510; entry += 16)
        found |= entry[4] == 0xee;
    return found && little(head + 510, 2) == 0xaa55;
}

/* A disk may still have the signatures of its earlier use. As for the kernel, an MBR counts more
 * than a GPT that it does not announce, and a partition table more than a file system. */
static void measure_disk(const uint8_t *head, blkid_probe p, struct contents *c)
{
    const char *type = NULL, *signature = "0";
    uint64_t gpt_bytes = read_gpt(head, &c->sector_bytes);
    uint64_t table_bytes = has_protective_partition(head) ? gpt_bytes : read_partitions(p);

    blkid_probe_set_superblocks_flags(p, BLKID_SUBLKS_TYPE | BLKID_SUBLKS_MAGIC);
    if (blkid_do_safeprobe(p) == 0) {
        blkid_probe_lookup_value(p, "TYPE", &type, NULL);
        blkid_probe_lookup_value(p, "SBMAGIC_OFFSET", &signature, NULL);
    }

    /* libblkid wants to see the file table of NTFS, which lies far behind the start. */
    if (!type && memcmp(head + 3, "NTFS    ", 8) == 0)
        type = "ntfs";

    if (type && !table_bytes) {
        measure_header(head, type, strtoull(signature, NULL, 10), c);
        c->used_bytes = c->min_bytes;
    } else if (table_bytes || gpt_bytes) {
        TEXT_SET(c->name, "partition table");
        c->min_bytes = table_bytes ? table_bytes : gpt_bytes;
        c->states_end = true;
        c->has_mbr = table_bytes && !has_protective_partition(head);
        c->used_bytes = c->has_mbr ? table_bytes : read_gpt_entries(head, c->sector_bytes);
    }
}

int contents_of_disk(const uint8_t *head, struct contents *ret, struct why *why)
{
    FILE_FD fd = memfd_create("head", MFD_CLOEXEC);
    blkid_probe p = blkid_new_probe();
    bool is_prepared = fd >= 0 && p &&
                       write(fd, head, CONTENTS_HEAD_BYTES) == CONTENTS_HEAD_BYTES &&
                       ftruncate(fd, PROBED_BYTES) == 0 && blkid_probe_set_device(p, fd, 0, 0) == 0;

    if (is_prepared) {
        *ret = (struct contents){.sector_bytes = SMALL_SECTOR_BYTES};
        measure_disk(head, p, ret);
    } else {
        why_set(why, "cannot examine the start of the disk: %s", strerror(errno));
    }

    blkid_free_probe(p);
    return is_prepared ? 0 : -1;
}

int contents_check_length(const struct contents *c, const char *source, uint64_t bytes,
                          struct why *why)
{
    if (bytes >= c->min_bytes)
        return 0;
    return why_set(why,
                   "%s is incomplete: it has %s, which is %s less than its %s describes; get it "
                   "again, or add --allow-short if you are sure that no data is missing",
                   source, units_size(bytes).s, units_size(c->min_bytes - bytes).s, c->name);
}

/* ---- other files ---- */

/* One in a hundred disks with random data at its start matches a signature of a byte or two, and a
 * disk with a pattern looks like text. These MIME types therefore prove nothing. */
static bool can_be_a_disk(const char *mime)
{
    static const char *const prefixes[] = {
        "application/marc",
        "application/octet-stream",
        "application/vnd.hp-HPGL",
        "application/x-arc",
        "application/x-commodore-",
        "application/x-compress-ttcomp",
        "application/x-dosexec",
        "application/x-dzip",
        "application/x-floppy-image",
        "application/x-geoswath-rdf",
        "application/x-ibm-",
        "application/x-java-jce-keystore",
        "application/x-lanalyzer",
        "application/x-object",
        "application/x-raw-disk-image",
        "application/x-terminfo",
        "application/x-tex-tfm",
        "application/zlib",
        "audio/",
        "font/",
        "image/g3fax",
        "image/jxl",
        "image/x-",
        "text/PGP",
        "text/plain",
    };

    for (size_t i = 0; i < ARRAY_LEN(prefixes); i++)
        if (strncmp(mime, prefixes[i], strlen(prefixes[i])) == 0)
            return true;
    return false;
}

static void ask_magic(magic_t m, int flags, const uint8_t *head, size_t len, char *text,
                      size_t size)
{
    /* libmagic must neither unpack the data nor run its larger parsers on it. */
    magic_setflags(m, flags | MAGIC_NO_CHECK_COMPRESS | MAGIC_NO_CHECK_ELF | MAGIC_NO_CHECK_CDF |
                          MAGIC_NO_CHECK_CSV);
    const char *answer = magic_buffer(m, head, min_u64(len, TYPED_BYTES));
    text_set(text, answer ? answer : "", size);
}

int contents_of_file(const uint8_t *head, size_t len, struct contents_type *ret, struct why *why)
{
    char own[PATH_MAX], mime[100];
    struct why ignored;

    /* libmagic does not know this archive, whose length is always a multiple of 512. */
    if (len >= 8 && memcmp(head, "VMA\0\0\0\0\1", 8) == 0) {
        *ret = (struct contents_type){"backup of Proxmox VE, for vma extract", true};
        return 0;
    }

    /* The portable build has its own libmagic, which reads only the database of its version. */
    bool has_own = program_find_file("../lib/qbd/magic.mgc", own, &ignored) == 0;
    magic_t m = magic_open(MAGIC_NONE);
    if (!m || magic_load(m, has_own ? own : NULL) < 0) {
        magic_close(m);
        return why_set(why, "cannot load the file types of libmagic; install its database, or add "
                            "--format raw if the data is a raw disk");
    }

    ask_magic(m, MAGIC_MIME_TYPE, head, len, mime, sizeof mime);
    ask_magic(m, MAGIC_NONE, head, len, ret->text, sizeof ret->text);
    magic_close(m);

    /* The details after the comma may be the file's own words. */
    ret->text[strcspn(ret->text, ",")] = '\0';
    if (strcmp(ret->text, "data") == 0)
        ret->text[0] = '\0';

    /* Some types, such as those of lzop and Bochs, have a description but no MIME type. */
    bool is_packed = strstr(ret->text, "compressed data") || strstr(ret->text, " disk image");
    ret->is_certain =
        ret->text[0] &&
        (!can_be_a_disk(mime) || (is_packed && strcmp(mime, "application/octet-stream") == 0));
    return 0;
}
