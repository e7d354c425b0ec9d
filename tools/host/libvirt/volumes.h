/* SPDX-License-Identifier: Apache-2.0 */
/* Attaches and detaches the volumes of a libvirt guest (docs/internals/libvirt.md). The functions
 * that return int return 0 or -1. */
#ifndef QBD_TOOLS_HOST_LIBVIRT_VOLUMES_H
#define QBD_TOOLS_HOST_LIBVIRT_VOLUMES_H

#include "tools/lib/admin/cluster.h"
#include "tools/host/libvirt/domain.h"

/* It has the reservations of volumes, and the announced migrations. */
#define GUEST_STATE_DIR "/run/qbd-libvirt"

struct guest {
    const char *name;
    struct domain domain;
    struct cluster_handle *cluster;
    char memory_path[PATH_MAX];
    bool is_saved;               /* libvirt has saved its memory there, for the next start. */
    bool is_incoming;            /* It is migrating to this host. */
    char source[NAME_MAX_BYTES]; /* The host that it comes from, or "" if that is not known. */
};

/* Reserves and attaches the volumes. It refuses a migration from a host that was fenced from one of
 * them. libvirt calls for guest_detach() after a failure too. */
MUST_USE int guest_attach(struct guest *g, struct why *why);
/* Ends the reservations. Call it when qemu has opened the devices. */
MUST_USE int guest_end_reservations(struct guest *g, struct why *why);
/* Detaches the volumes that no other guest needs. It continues after a failure. */
MUST_USE int guest_detach(struct guest *g, struct why *why);
/* Fences the hosts that have the guest's exclusive volumes, and attaches those volumes here. */
MUST_USE int guest_fence(struct guest *g, struct why *why);

#endif
