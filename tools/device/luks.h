/* SPDX-License-Identifier: Apache-2.0 */
/* Formats and opens an encrypted volume, for qbd attach and for qbd-csi
 * (docs/internals/attach.md#encrypted-volumes). */
#ifndef QBD_TOOLS_DEVICE_LUKS_H
#define QBD_TOOLS_DEVICE_LUKS_H

#include "tools/device/mapping.h"
#include "tools/lib/transfer/export.h"

struct luks_request {
    const struct cluster_handle *cluster;
    const struct attachment *attachment; /* Its device must be kept connected. */
    const void *key;
    size_t key_bytes;
    bool may_format;    /* It has an effect only for an empty volume that is exclusive. */
    const char *advice; /* What to do about a missing header if the volume may not be formatted. */
};

enum luks_result {
    LUKS_OPEN,
    LUKS_REFUSED, /* The key or the volume's contents are wrong, and nothing was written. */
    LUKS_FAILED   /* It is safe to repeat the call. */
};

/* Creates the mapping. If that exists, it only checks the key. */
MUST_USE enum luks_result luks_open(const struct luks_request *r, struct why *why);

/* Describes a further connection to an attached volume, which can ask for its block status. */
struct export_spec luks_export(const struct cluster_handle *c, const struct attachment *a);

#endif
