/* SPDX-License-Identifier: Apache-2.0 */
/* See image_format.h. qemu could detect a format itself, but only by opening the file, and with it
 * the other files that it names. */
#include "tools/lib/image/image_format.h"

#include <stdio.h>
#include <strings.h>

/* A format has one row for each of its signatures. */
static const struct {
    const char *name, *suffix, *signature;
    unsigned offset;
} formats[] = {
    {"raw", "raw", NULL, 0},
    {"qcow2", "qcow2", "QFI\xfb", 0},
    {"vmdk", "vmdk", "KDMV", 0},
    {"vmdk", "vmdk", "COWD", 0},
    {"vmdk", "vmdk", "# Disk Descriptor", 0},
    {"vhdx", "vhdx", "vhdxfile", 0},
    {"vpc", "vhd", "conectix", 0},
    {"vpc", "vpc", NULL, 0},
    {"vdi", "vdi", "\x7f\x10\xda\xbe", 64},
    {"qed", "qed", "QED", 0},
    {"parallels", "hds", "WithoutFreeSpace", 0},
    {"parallels", "parallels", "WithouFreSpacExt", 0},
};

/* The suffixes of archives, compressed files and images that an export cannot write. */
static const char foreign_suffixes[] =
    ".7z.avhd.avhdx.br.bz2.cloop.cow.cpio.dmg.gz.gzip.hdd.lz.lz4.lzma.lzo.ova.ovf.qcow.qcow3.qcw2."
    "rar.tar.tbz.tbz2.tgz.txz.tzst.vma.wim.xva.xz.z.zip.zst.zstd.";

static const char *suffix_of(const char *path)
{
    const char *dot = strrchr(path, '.');
    return dot && !strchr(dot, '/') ? dot + 1 : "";
}

bool image_format_is_known(const char *format)
{
    for (size_t i = 0; i < ARRAY_LEN(formats); i++)
        if (strcmp(format, formats[i].name) == 0)
            return true;
    return false;
}

const char *image_format_of_name(const char *path)
{
    for (size_t i = 0; i < ARRAY_LEN(formats); i++)
        if (strcasecmp(suffix_of(path), formats[i].suffix) == 0)
            return formats[i].name;
    return NULL;
}

const char *image_format_of_data(const uint8_t *sector)
{
    enum { SIGNATURE_MIN_BYTES = 4 }; /* That of qed ends with its NUL. */

    for (size_t i = 0; i < ARRAY_LEN(formats); i++) {
        const char *signature = formats[i].signature;
        if (signature && memcmp(sector + formats[i].offset, signature,
                                max_u64(strlen(signature), SIGNATURE_MIN_BYTES)) == 0)
            return formats[i].name;
    }
    return "raw";
}

bool image_format_is_foreign(const char *path)
{
    char word[16];
    snprintf(word, sizeof word, ".%.12s.", suffix_of(path));
    return strcasestr(foreign_suffixes, word);
}

const char *image_format_of_export(const char *path, const char *requested, struct why *why)
{
    const char *promised = image_format_of_name(path);
    if (image_format_is_foreign(path)) {
        why_set(why,
                "the name %s promises a format that qbd does not write; choose a suffix such as "
                ".raw, .qcow2, .vmdk or .vhdx, or give - as the file and pipe the raw data into a "
                "program such as zstd",
                path);
        return NULL;
    }

    if (promised && requested && strcmp(promised, requested) != 0) {
        why_set(why, "the name %s promises the format %s, but --format says %s; change one of them",
                path, promised, requested);
        return NULL;
    }
    return requested ? requested : promised ? promised : "raw";
}
