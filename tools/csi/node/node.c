/* SPDX-License-Identifier: Apache-2.0 */
/* The Node service: its options, the checks of its requests, statistics and expansion. Each call
 * learns the state of its volume from the attachment's file, the kernel and the mount table. */
#include "tools/csi/node/node.h"

#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/log/log.h"
#include "tools/device/device_service.h"
#include "tools/csi/node/filesystem.h"

/* A device has 5 connections, and a front end with one thread accepts 256. */
#define MAX_VOLUMES_DEFAULT 500u
#define GROWTH_MS 20000u /* A busy device needs several seconds to get its new size. */
#define GROWTH_POLL_MS 100u

static struct node_service {
    struct cluster_option cluster;
    uint32_t max_volumes;
    struct devices devices;
} service = {.max_volumes = MAX_VOLUMES_DEFAULT};

/* ---- requests ---- */

int node_fail(const struct node_volume *v, enum grpc_code code, const char *fmt, ...)
{
    char text[2 * WHY_MAX];
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(text, sizeof text, fmt, ap);
    va_end(ap);
    return grpc_fail(v->call, code, "volume %" PRIu64 ": %s", v->id, text);
}

static void free_volume(void *arg)
{
    mounts_free(&((struct node_volume *)arg)->mounts);
}

static struct node_volume *find_volume(struct grpc_call *call, const char *volume_id)
{
    struct node_service *s = grpc_state(call);
    struct node_volume *v = grpc_alloc(call, sizeof *v);
    struct why why;

    v->call = call;
    v->devices = &s->devices;
    v->id = csi_volume_id_parse(volume_id);
    if (v->id == 0) {
        grpc_fail(call, GRPC_NOT_FOUND, "there is no volume with the id \"%.100s\"", volume_id);
        return NULL;
    }

    int found = attachment_of_id(&s->devices.cluster, v->id, &v->attachment, &why);
    if (found < 0 || mounts_read(&v->mounts, &why) < 0) {
        node_fail(v, GRPC_INTERNAL, "%s", why.text);
        return NULL;
    }

    grpc_defer(call, free_volume, v);
    v->is_attached = found;
    v->is_staged = found && v->attachment.staged_at[0];
    return v;
}

struct node_volume *node_lock_volume(struct grpc_call *call, const char *volume_id)
{
    return csi_lock(call, "volume %.100s", volume_id) < 0 ? NULL : find_volume(call, volume_id);
}

static const char lost_text[] =
    "this node has lost the volume, so its device returns I/O errors; delete the pods that use it "
    "on this node";

int node_require_usable(const struct node_volume *v)
{
    if (device_is_usable(v->devices, &v->attachment))
        return 0;
    return node_fail(v, GRPC_FAILED_PRECONDITION, "%s", lost_text);
}

int node_require_path(struct grpc_call *call, const char *field, const char *path,
                      char ret[PATH_MAX])
{
    if (csi_require(call, field, path) < 0)
        return -1;
    if (mounts_resolve(path, ret))
        return 0;
    return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                     "%s must be an absolute path that ends with a name, not \"%.300s\"", field,
                     path);
}

int node_require_access(struct grpc_call *call, const Csi__V1__VolumeCapability *capability,
                        struct csi_access *access, struct mount_options *options)
{
    struct why why;
    int err = csi_access_parse(capability, access, &why);
    *options = (struct mount_options){0};
    if (!err && !access->block &&
        mounts_parse_options(capability->mount->mount_flags, capability->mount->n_mount_flags,
                             options, &why) < 0)
        err = -EINVAL;

    if (err)
        return grpc_fail(call, err == -ENOTSUP ? GRPC_FAILED_PRECONDITION : GRPC_INVALID_ARGUMENT,
                         "%s", why.text);
    options->read_only |= access->read_only;
    return 0;
}

/* Requires that the volume is staged or published at the path. *ret is NULL for a raw volume. */
static int require_at(const struct node_volume *v, const char *volume_path,
                      const struct mount_entry **ret)
{
    const struct attachment *a = &v->attachment;
    char path[PATH_MAX];
    if (v->is_staged && mounts_resolve(volume_path, path)) {
        const struct mount_entry *m = mounts_at(&v->mounts, path);
        *ret = a->is_raw ? NULL : m;

        bool is_mounted = m && m->index == a->index;
        bool is_staged_raw = a->is_raw && strcmp(path, a->staged_at) == 0;
        if (is_mounted || is_staged_raw)
            return 0;
    }

    return node_fail(v, GRPC_NOT_FOUND, "it is neither staged nor published at %.300s",
                     volume_path);
}

/* ---- statistics ---- */

static void add_usage(struct grpc_call *call, Csi__V1__NodeGetVolumeStatsResponse *response,
                      Csi__V1__VolumeUsage__Unit unit, uint64_t total, uint64_t used,
                      uint64_t available)
{
    Csi__V1__VolumeUsage *usage = GRPC_ADD(call, response, usage);
    usage->unit = unit;
    usage->total = (int64_t)total;
    usage->used = (int64_t)used;
    usage->available = (int64_t)available;
}

void node_report_usage(struct grpc_call *call, Csi__V1__NodeGetVolumeStatsResponse *response,
                       const struct statvfs *st)
{
    add_usage(call, response, CSI__V1__VOLUME_USAGE__UNIT__BYTES, st->f_blocks * st->f_frsize,
              (st->f_blocks - st->f_bfree) * st->f_frsize, st->f_bavail * st->f_frsize);
    add_usage(call, response, CSI__V1__VOLUME_USAGE__UNIT__INODES, st->f_files,
              st->f_files - st->f_ffree, st->f_favail);
}

/* Returns NULL if the device works. It causes no I/O. */
static const char *device_problem(const struct node_volume *v)
{
    if (!device_is_usable(v->devices, &v->attachment))
        return lost_text;

    unsigned flags = device_service_flags(&v->devices->cluster, v->attachment.index);
    if (flags & DEVICE_WAITING)
        return "no front end serves the volume, so its I/O waits; run qbd status, and qbd doctor "
               "on the node";
    if (!(flags & DEVICE_KEPT))
        return "no device service runs, so lost connections are not replaced; see the driver's "
               "log";
    return NULL;
}

static int get_stats(struct grpc_call *call, const Csi__V1__NodeGetVolumeStatsRequest *request,
                     Csi__V1__NodeGetVolumeStatsResponse *response)
{
    const struct mount_entry *m = NULL;
    struct statvfs st;

    /* The key is not the volume's, so that kubelet's polling never aborts a change. */
    if (CSI_REQUIRE(call, request, volume_id) < 0 || CSI_REQUIRE(call, request, volume_path) < 0 ||
        csi_lock(call, "the measurement of volume %.100s at %.300s", request->volume_id,
                 request->volume_path) < 0)
        return -1;

    if (csi_is_share(request->volume_id))
        return node_share_stats(call, request, response);
    const struct node_volume *v = find_volume(call, request->volume_id);
    if (!v || require_at(v, request->volume_path, &m) < 0)
        return -1;

    const char *problem = device_problem(v);
    /* XFS may wait for its device in statvfs(). kubelet ignores a response without any usage. */
    if (m && !problem && statvfs(m->path, &st) == 0) {
        node_report_usage(call, response, &st);
    } else {
        add_usage(call, response, CSI__V1__VOLUME_USAGE__UNIT__BYTES,
                  device_top(&v->attachment).size_bytes, 0, 0);
    }

    /* A file system that has become read-only under a writable mount has met an error. */
    bool can_examine = m && !problem;
    if (can_examine && ((m->fs_read_only && !m->read_only) ||
                        filesystem_has_errors(device_top(&v->attachment).device.s, m->path)))
        problem = "the file system has met an error and may refuse writes; see dmesg on the node. "
                  "Stop all pods that use it, so that it is mounted again";

    Csi__V1__VolumeCondition *condition = GRPC_SET(call, response, volume_condition);
    condition->abnormal = problem != NULL;
    condition->message = grpc_text(call, "%s", problem ? problem : "the device is connected");
    return 0;
}

/* ---- expansion ---- */

/* Waits until the device has grown. After a timeout, it asks a manager in order to tell a volume
 * that was never expanded from a device that is only late. */
static int await_size(const struct node_volume *v, uint64_t required_bytes)
{
    uint64_t volume_bytes, until_ms = clock_now_ms() + GROWTH_MS;

    /* The LUKS header may or may not count as a part of the required size. */
    if (v->attachment.is_encrypted) {
        if (device_ask_size(v->devices, v->id, &volume_bytes) != 1)
            return node_fail(v, GRPC_UNAVAILABLE, "no manager reports its size; run qbd status");
        required_bytes = max_u64(required_bytes, volume_bytes);
    }

    while (clock_now_ms() < until_ms && !grpc_is_cancelled(v->call) &&
           nbd_device_size_bytes(v->attachment.index) < required_bytes)
        clock_sleep_ms(GROWTH_POLL_MS);
    if (nbd_device_size_bytes(v->attachment.index) >= required_bytes)
        return 0;

    if (device_ask_size(v->devices, v->id, &volume_bytes) == 1 && volume_bytes < required_bytes)
        return node_fail(v, GRPC_OUT_OF_RANGE,
                         "it has %" PRIu64 " bytes and not %" PRIu64
                         "; ControllerExpandVolume must come first",
                         volume_bytes, required_bytes);
    return node_fail(v, GRPC_UNAVAILABLE,
                     "%s has not yet grown to %" PRIu64 " bytes; if this "
                     "persists, run qbd status",
                     attachment_device(&v->attachment).s, required_bytes);
}

static int expand(struct grpc_call *call, const Csi__V1__NodeExpandVolumeRequest *request,
                  Csi__V1__NodeExpandVolumeResponse *response)
{
    const Csi__V1__CapacityRange *range = request->capacity_range;
    const struct mount_entry *m = NULL;
    struct csi_access access = {0};
    struct why why;

    /* kubelet calls this on every node of a share, but only its server's node can grow it. */
    if (csi_is_share(request->volume_id))
        return 0;
    if (CSI_REQUIRE(call, request, volume_id) < 0 || CSI_REQUIRE(call, request, volume_path) < 0 ||
        (request->volume_capability &&
         csi_require_access(call, request->volume_capability, &access) < 0))
        return -1;
    bool has_low_limit =
        range && range->limit_bytes != 0 && range->limit_bytes < range->required_bytes;
    if (has_low_limit || (range && range->required_bytes < 0))
        return grpc_fail(call, GRPC_INVALID_ARGUMENT, "capacity_range is negative or empty");

    const struct node_volume *v = node_lock_volume(call, request->volume_id);
    /* For a raw volume, kubelet may name the target of a pod that has ended. */
    bool by_staging = v && v->is_staged && v->attachment.is_raw && request->staging_target_path[0];
    if (!v ||
        require_at(v, by_staging ? request->staging_target_path : request->volume_path, &m) < 0)
        return -1;
    if (request->volume_capability && access.block != v->attachment.is_raw)
        return node_fail(v, GRPC_INVALID_ARGUMENT, "it is staged with another access type");

    /* A pod's mount may be read-only while the file system is not. */
    const struct mount_entry *staged = mounts_at(&v->mounts, v->attachment.staged_at);
    if (m && staged && staged->index == m->index)
        m = staged;
    if (m && m->read_only)
        return node_fail(v, GRPC_FAILED_PRECONDITION,
                         "a file system that is mounted read-only cannot grow; it grows when it is "
                         "next mounted writable");

    if (node_require_usable(v) < 0 ||
        await_size(v, range ? (uint64_t)range->required_bytes : 0) < 0)
        return -1;

    if (v->attachment.is_encrypted && mapping_grow(v->attachment.index, NULL, &why) < 0)
        return node_fail(v, GRPC_INTERNAL, "%s", why.text);
    uint64_t size_bytes = device_top(&v->attachment).size_bytes;
    if (m && filesystem_grow(m->path, m->type, size_bytes, &why) < 0)
        return node_fail(v, GRPC_INTERNAL, "%s", why.text);

    log_info("volume %" PRIu64 " has %" PRIu64 " MiB on this node", v->id, size_bytes >> 20);
    response->capacity_bytes = (int64_t)size_bytes;
    return 0;
}

/* ---- the service ---- */

static int get_capabilities(struct grpc_call *call,
                            const Csi__V1__NodeGetCapabilitiesRequest *request,
                            Csi__V1__NodeGetCapabilitiesResponse *response)
{
    static const Csi__V1__NodeServiceCapability__RPC__Type types[] = {
        CSI__V1__NODE_SERVICE_CAPABILITY__RPC__TYPE__STAGE_UNSTAGE_VOLUME,
        CSI__V1__NODE_SERVICE_CAPABILITY__RPC__TYPE__GET_VOLUME_STATS,
        CSI__V1__NODE_SERVICE_CAPABILITY__RPC__TYPE__EXPAND_VOLUME,
        CSI__V1__NODE_SERVICE_CAPABILITY__RPC__TYPE__VOLUME_CONDITION,
        CSI__V1__NODE_SERVICE_CAPABILITY__RPC__TYPE__SINGLE_NODE_MULTI_WRITER,
    };

    for (size_t i = 0; i < ARRAY_LEN(types); i++) {
        Csi__V1__NodeServiceCapability *capability = GRPC_ADD(call, response, capabilities);
        GRPC_SET(call, capability, rpc)->type = types[i];
    }
    return 0;
}

static int get_info(struct grpc_call *call, const Csi__V1__NodeGetInfoRequest *request,
                    Csi__V1__NodeGetInfoResponse *response)
{
    struct node_service *s = grpc_state(call);
    response->node_id = s->devices.cluster.host;
    response->max_volumes_per_node = (int64_t)s->max_volumes;
    return 0;
}

static const struct grpc_method methods[] = {
    CSI_METHOD(node, NodeGetCapabilities, get_capabilities),
    CSI_METHOD(node, NodeGetInfo, get_info),
    CSI_METHOD(node, NodeStageVolume, node_stage),
    CSI_METHOD(node, NodeUnstageVolume, node_unstage),
    CSI_METHOD(node, NodePublishVolume, node_publish),
    CSI_METHOD(node, NodeUnpublishVolume, node_unpublish),
    CSI_METHOD(node, NodeGetVolumeStats, get_stats),
    CSI_METHOD(node, NodeExpandVolume, expand),
    {0},
};

static void parse(const struct option_row *socket_options, int argc, char **argv)
{
    const struct option_row options[] = {
        {"max-volumes", "N",
         "Let the scheduler put at most N volumes on this node (default: 500, which is what one "
         "thread of a front end serves)",
         .u32 = &service.max_volumes, .min = 1, .max = DEVICES_MAX},
        {0},
    };

    struct command_line line = {.options = socket_options,
                                .shared[1] = options,
                                .help = "Serve the Node service, which attaches and mounts volumes "
                                        "on this host. The host must have joined the cluster."};
    cluster_parse_options(line, argc, argv, &service.cluster);
}

static int start(void *state, struct why *why)
{
    struct node_service *s = state;
    return devices_start(&s->devices, &s->cluster, why);
}

/* A closer is the process that ends a device's connection between two requests, so that no write
 * fails (docs/internals/attach.md). Unless the host has a device service, the closers end with this
 * container, and an upgrade of the chart stops the front end at the same time. The queues are then
 * made so small that the sockets never fill. */
static void stop(void *state)
{
    struct cluster_handle *c = &((struct node_service *)state)->devices.cluster;
    if (!(device_service_flags(c, DEVICES_HOST) & DEVICES_SERVED))
        device_service_shrink_queues(c->host_dir, SHRINK_ALL);
}

const struct csi_service csi_node = {
    .parse = parse, .state = &service, .start = start, .stop = stop, .methods = methods};
