/* SPDX-License-Identifier: Apache-2.0 */
/* What the services of qbd-csi share. A function that takes a call and returns int returns 0, or -1
 * after grpc_fail(). */
#ifndef QBD_TOOLS_CSI_SERVICE_H
#define QBD_TOOLS_CSI_SERVICE_H

#include "tools/lib/common/command.h"
#include "tools/csi/call.h"
#include "tools/csi/csi.pb-c.h"

#define CSI_DRIVER_NAME "csi.qbd"

/* A mode of the program. main.c adds the Identity service and the options for the sockets. */
struct csi_service {
    /* Parses the command line, which has the options for the sockets and those of the mode. */
    void (*parse)(const struct option_row *socket_options, int argc, char **argv);
    void *state; /* Handlers get it from grpc_state(). They run concurrently. */
    /* It runs after the options were parsed, and before the first call. Returns 0 or -1. */
    int (*start)(void *state, struct why *why);
    /* It may be NULL. It runs before the process exits, unless a handler has failed to end. */
    void (*stop)(void *state);
    const struct grpc_method *methods;
};

extern const struct csi_service csi_controller, csi_node;
extern const struct grpc_method csi_identity_methods[];

/* A row of a table of methods, such as CSI_METHOD(node, NodeGetInfo, get_info). */
#define CSI_METHOD(service, Name, handler)                                                      \
    GRPC_METHOD(csi__v1__##service, #Name, Csi__V1__##Name##Request, Csi__V1__##Name##Response, \
                handler)

/* Fails with GRPC_INVALID_ARGUMENT if a string field of the request is empty. */
#define CSI_REQUIRE(call, request, field) csi_require(call, #field, (request)->field)
MUST_USE int csi_require(struct grpc_call *call, const char *field, const char *value);

/* Marks an object as busy until the call ends. Fails with GRPC_ABORTED if another call has marked
 * it. The text is both the key and the subject of the message, as in "volume 12". */
MUST_USE int csi_lock(struct grpc_call *call, const char *fmt, ...) PRINTF_LIKE(2, 3);

/* What a VolumeCapability asks for. */
struct csi_access {
    bool block;          /* It is a raw block volume. */
    const char *fs_type; /* "ext4", "xfs", or "" if it is a block volume or no type was given. */
    bool read_only;      /* The access mode allows no writer. */
    bool shared;         /* Several nodes may use it. This implies `block` or `read_only`. */
    bool single_writer;  /* Only one workload may use it (ReadWriteOncePod). */
};

/* Returns 0, -EINVAL if the capability is NULL or incomplete, or -ENOTSUP if qbd cannot offer it.
 * `ret` may be NULL. */
MUST_USE int csi_access_parse(const Csi__V1__VolumeCapability *capability, struct csi_access *ret,
                              struct why *why);
/* Like csi_access_parse(), but it fails with GRPC_INVALID_ARGUMENT for both errors. */
MUST_USE int csi_require_access(struct grpc_call *call, const Csi__V1__VolumeCapability *capability,
                                struct csi_access *ret);

/* An id that these functions refuse names nothing that exists. An id that they accept is safe in a
 * path and in a URL. */

/* A volume_id is the volume's id in decimal. Returns it, or 0. */
uint64_t csi_volume_id_parse(const char *text);
/* A snapshot_id is VOLUMEID@SNAPSHOTID. snapshot_id_text() formats the second part. */
MUST_USE bool csi_snapshot_id_parse(const char *text, uint64_t *ret_volume,
                                    struct uuid *ret_snapshot);

/* A share is a volume whose file system the nodes mount with NFS (docs/internals/csi.md#shares).
 * Its volume_id is CLAIM_SHARE_PREFIX and the volume's id. */
/* It is not the standard port of NFS. Any pod may have a volume of the type nfs, which its node
 * mounts from an admitted address. Such a volume cannot name a port. */
#define CSI_SHARE_PORT 7449
/* The keys of publish_context. A node gets the first two, or has got the last from version 0.4. The
 * address has a new key so that a node plugin of 0.4 cannot mount without the secret. */
#define CSI_SHARE_ADDRESS "address"
#define CSI_SHARE_MACHINE_NAME "machineName"
#define CSI_SHARE_OPEN_ADDRESS "server"
#define CSI_SHARE_IS_NO_DEVICE "volume %s is a shared file system; use volumeMode: Filesystem"

bool csi_is_share(const char *volume_id);
/* Returns the id of a share's volume. It returns any other text unchanged. */
const char *csi_plain_id(const char *volume_id);
/* Returns true for a file system on several nodes, with a writer. `capability` may be NULL. */
bool csi_needs_share(const Csi__V1__VolumeCapability *capability);
/* Returns what a share's volume must offer: if csi_needs_share(), a copy of the capability for one
 * node, which belongs to the call. Otherwise it returns its argument. */
const Csi__V1__VolumeCapability *csi_share_capability(struct grpc_call *call,
                                                      const Csi__V1__VolumeCapability *capability);

#endif
