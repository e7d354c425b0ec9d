/* SPDX-License-Identifier: Apache-2.0 */
/* The devices of staged volumes (docs/internals/csi.md).
 *
 * A device is an attachment of this host whose `staged_at` is set. Only one thread at a time may
 * change a volume's device. Functions that return int return 0 or -1, unless stated otherwise. */
#ifndef QBD_TOOLS_CSI_NODE_DEVICE_H
#define QBD_TOOLS_CSI_NODE_DEVICE_H

#include "tools/csi/node/mounts.h"
#include "tools/device/mapping.h"

#define DEVICES_MAX 4096u

struct devices {
    struct cluster_handle cluster;
    /* The remaining fields are private. */
    char qbd[PATH_MAX];
    _Atomic uint32_t first_index; /* The search for a free device starts here. */
};

/* Opens the cluster, and starts the supervisor. `d` must stay valid until the process exits. */
MUST_USE int devices_start(struct devices *d, const struct cluster_option *o, struct why *why);

enum device_result {
    DEVICE_DONE,
    DEVICE_FAILED,
    DEVICE_DENIED, /* The volume is not attached to this host. */
    DEVICE_BUSY    /* The device is mounted or open exclusively, and nothing was changed. */
};

/* Returns false if the device is gone or was disabled, as after a reboot or after fencing. */
bool device_is_usable(const struct devices *d, const struct attachment *a);
/* Returns the device that pods use. For an encrypted volume that is the mapping, and never the nbd
 * device: the path is empty while there is no mapping. */
struct mapping device_top(const struct attachment *a);
/* Closes the mapping that qbd detach --force has left of a volume, unless a pod still has it. */
MUST_USE int device_close_leftover(uint64_t volume_id, const struct mounts *mounts,
                                   struct why *why);
/* Asks a manager. Returns 1 with the size, 0 if the volume does not exist, or -1. */
int device_ask_size(struct devices *d, uint64_t volume_id, uint64_t *ret_bytes);

/* Sets a->volume and a->index, saves the attachment, and connects the device. It leaves nothing
 * behind if it fails. */
MUST_USE enum device_result device_attach(struct devices *d, struct attachment *a, struct why *why);
/* Makes a device itself refuse or accept writes. */
MUST_USE int device_set_read_only(struct device_path path, bool read_only, struct why *why);
/* Flushes and disconnects the device, and removes the attachment's file. */
MUST_USE enum device_result device_detach(struct devices *d, const struct attachment *a,
                                          struct why *why);

#endif
