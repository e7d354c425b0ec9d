/* SPDX-License-Identifier: Apache-2.0 */
/* The dm-crypt mapping on the nbd device of an encrypted volume. luks_open() creates it, and none
 * of these functions needs the key. `index` is N of /dev/nbdN. A result of type int is 0 or -1. */
#ifndef QBD_TOOLS_DEVICE_MAPPING_H
#define QBD_TOOLS_DEVICE_MAPPING_H

#include "tools/device/attachment.h"

#define MAPPING_DIR "/dev/mapper/"
#define MAPPING_PREFIX "qbd-"
/* The size of the headers that qbd writes. They have room for seven keys. */
#define LUKS_HEADER_BYTES (2 << 20)

struct mapping {
    char name[128];
    struct device_path device; /* /dev/dm-N, which exists even without udev. */
    uint64_t size_bytes;
    bool read_only;
};

struct mapping_path {
    char s[sizeof MAPPING_DIR MAPPING_PREFIX + 2 * (size_t)NAME_MAX_BYTES];
};

/* Returns the device that users see: /dev/mapper/qbd-VOLUME, or /dev/nbdN without encryption. */
struct mapping_path mapping_path(const struct attachment *a);
/* Returns true if the device has a mapping. It causes no I/O. `ret` may be NULL. */
bool mapping_find(uint32_t index, struct mapping *ret);
/* Returns the index under /dev/dm-N or dm-N, or ATTACHMENT_NO_DEVICE for any other device. */
uint32_t mapping_index(const char *device);
/* Extends the mapping to the end of the nbd device, which may wait for I/O. Unless it is NULL,
 * *ret_offset_bytes gets the mapping's start on that device. */
MUST_USE int mapping_grow(uint32_t index, uint64_t *ret_offset_bytes, struct why *why);
/* Removes the mapping, if there is one. With `deferred`, one that is in use ends when it is closed.
 */
MUST_USE int mapping_close(uint32_t index, bool deferred, struct why *why);

#endif
