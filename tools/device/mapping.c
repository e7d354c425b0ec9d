/* SPDX-License-Identifier: Apache-2.0 */
/* See mapping.h. */
#include "tools/device/mapping.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/process/shell.h"
#include "base/util/file.h"
#include "tools/lib/common/program.h"

/* cryptsetup makes the name a part of the mapping's UUID, which has at most 128 characters. */
#define VOLUME_CHARS_MAX 79u

struct mapping_path mapping_path(const struct attachment *a)
{
    struct mapping_path p;
    if (!a->is_encrypted)
        snprintf(p.s, sizeof p.s, "%s", attachment_device(a).s);
    else if (strlen(a->volume) <= VOLUME_CHARS_MAX)
        snprintf(p.s, sizeof p.s, MAPPING_DIR MAPPING_PREFIX "%s", a->volume);
    else
        snprintf(p.s, sizeof p.s, MAPPING_DIR MAPPING_PREFIX "@nbd%u", (unsigned)a->index);
    return p;
}

/* Finds the first of a disk's "holders" or "slaves". */
static bool find_neighbor(const char *disk, const char *relation, char ret[16])
{
    FILE_WALK w = file_walk("/sys/block/%.16s/%s", disk, relation);
    snprintf(ret, 16, "%.15s", file_walk_next(&w) ? w.name : "");
    return ret[0];
}

bool mapping_find(uint32_t index, struct mapping *ret)
{
    struct mapping m;
    char disk[16], holder[16], text[32];
    snprintf(disk, sizeof disk, "nbd%u", (unsigned)index);
    if (!find_neighbor(disk, "holders", holder))
        return false;

    file_read_text(m.name, sizeof m.name, "/sys/block/%s/dm/name", holder);
    file_read_text(text, sizeof text, "/sys/block/%s/dm/uuid", holder);
    if (strncmp(m.name, MAPPING_PREFIX, strlen(MAPPING_PREFIX)) != 0 ||
        strncmp(text, "CRYPT-", 6) != 0)
        return false;

    file_read_text(text, sizeof text, "/sys/block/%s/size", holder);
    m.size_bytes = strtoull(text, NULL, 10) * 512;
    m.read_only = file_read_text(text, sizeof text, "/sys/block/%s/ro", holder) && text[0] == '1';
    snprintf(m.device.s, sizeof m.device.s, "/dev/%s", holder);

    if (ret)
        *ret = m;
    return true;
}

uint32_t mapping_index(const char *device)
{
    const char *disk = strncmp(device, "/dev/", 5) == 0 ? device + 5 : device;
    char below[16];
    uint32_t index;
    struct why ignored;
    if (strncmp(disk, "dm-", 3) == 0 && find_neighbor(disk, "slaves", below) &&
        nbd_device_parse(below, &index, &ignored) == 0 && mapping_find(index, NULL))
        return index;
    return ATTACHMENT_NO_DEVICE;
}

/* A header that qbd has not written may have any size, which only cryptsetup knows. */
int mapping_grow(uint32_t index, uint64_t *ret_offset_bytes, struct why *why)
{
    struct mapping m;
    struct why cause;
    for (uint64_t last_resize_bytes = 0; mapping_find(index, &m);) {
        uint64_t size_bytes = nbd_device_size_bytes(index);
        if (size_bytes < m.size_bytes)
            break;

        /* The mapping is complete if it has just followed this size, or lacks only qbd's header. */
        if (size_bytes == last_resize_bytes || size_bytes == m.size_bytes + LUKS_HEADER_BYTES) {
            if (ret_offset_bytes)
                *ret_offset_bytes = size_bytes - m.size_bytes;
            return 0;
        }

        if (program_run((const char *[]){"cryptsetup", "resize", m.name, NULL}, &cause) != 0)
            return why_set(why, "cannot grow " MAPPING_DIR "%s: %s", m.name, cause.text);
        last_resize_bytes = size_bytes;
    }

    return why_set(why, "the encrypted device on /dev/nbd%u was closed; attach the volume again",
                   (unsigned)index);
}

/* cryptsetup would read the header first, and so wait for a volume that is unavailable. */
int mapping_close(uint32_t index, bool deferred, struct why *why)
{
    struct mapping m;
    struct why cause;
    if (!mapping_find(index, &m))
        return 0;
    const char *argv[] = {"dmsetup", "remove", deferred ? "--deferred" : "--retry", m.name, NULL};
    if (program_run(argv, &cause) == 0 || !mapping_find(index, NULL))
        return 0;
    return why_set(why, "cannot close " MAPPING_DIR "%s (see %s): %.150s", m.name,
                   shell_command("lsblk %s", m.device.s).s, cause.text);
}
