/* SPDX-License-Identifier: Apache-2.0 */
/* Finds out what a device holds, and formats it if it holds nothing (docs/internals/csi.md). */
#ifndef QBD_TOOLS_CSI_NODE_FORMAT_H
#define QBD_TOOLS_CSI_NODE_FORMAT_H

#include "base/util/why.h"

struct format_request {
    const char *device;   /* The path of a block device that no other host can write to. */
    const char *identity; /* A short text that no other volume has. */
    const char *type;     /* "ext4", "xfs", or "" to accept both and to create ext4. */
    bool read_only;       /* Nothing may be written. */
    /* Sets the bit of each block of a region (tools/lib/transfer/region.h) unless it is known to be
     * zero. The bits start cleared. Returns 0 or -1. */
    int (*find_data)(void *user, uint64_t region, uint32_t n_blocks, uint64_t *bits,
                     struct why *why);
    void *user;
    /* If `device` is a dm-crypt mapping, this is the device under it, on which the mapping begins
     * after `header_bytes`. find_data() then describes that device. Otherwise they are NULL and 0.
     */
    const char *ciphertext;
    uint64_t header_bytes;
};

/* Makes sure that the device has a complete file system, and stores its type as a static string.
 * Returns 1 if it has created the file system, 0 if that existed, or one of these errors:
 *
 *   -EMEDIUMTYPE  The device holds something else, or is empty and must not be written.
 *   -EBUSY        The device is mounted, or another program has it open exclusively.
 *   -EIO          Any other failure. It is safe to repeat the call. */
MUST_USE int format_if_empty(const struct format_request *r, const char **ret_type,
                             struct why *why);

#endif
