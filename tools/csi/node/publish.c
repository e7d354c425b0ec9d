/* SPDX-License-Identifier: Apache-2.0 */
/* NodePublishVolume and NodeUnpublishVolume. Publishing binds the staged file system, or the node
 * of the raw device, to the target path. */
#include "tools/csi/node/node.h"

#include <errno.h>
#include <inttypes.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/log/log.h"

struct target {
    char path[PATH_MAX];
    struct csi_access access;
    bool read_only;
};

/* Requires that the staged volume can get one more target of this kind. */
static int require_source(const struct node_volume *v, const struct target *t)
{
    const struct attachment *a = &v->attachment;
    const struct mount_entry *staged = mounts_at(&v->mounts, a->staged_at),
                             *other = mounts_of(&v->mounts, a->index, a->staged_at);

    if (a->is_raw != t->access.block)
        return node_fail(v, GRPC_FAILED_PRECONDITION, "it is staged with another access type");
    if (other && t->access.single_writer)
        return node_fail(v, GRPC_FAILED_PRECONDITION,
                         "it allows one writer, and is already published at %s", other->path);
    if (a->is_raw && other && other->read_only != t->read_only)
        return node_fail(v, GRPC_FAILED_PRECONDITION,
                         "one node cannot publish a raw block volume both read-only and writable, "
                         "and it is already published at %s",
                         other->path);
    if (a->is_raw)
        return 0;

    /* Without this mount, the pod would write into the empty directory on the node's own disk. */
    if (!staged || staged->index != a->index)
        return node_fail(v, GRPC_FAILED_PRECONDITION,
                         "it is not mounted at %s; NodeStageVolume must come first", a->staged_at);

    bool has_other_type = t->access.fs_type[0] && strcmp(t->access.fs_type, staged->type) != 0;
    if (has_other_type || (staged->read_only && !t->read_only))
        return node_fail(v, GRPC_FAILED_PRECONDITION, "it is staged as %s %s",
                         staged->read_only ? "read-only" : "writable", staged->type);
    return 0;
}

static int bind_target(const struct node_volume *v, const struct target *t)
{
    const struct attachment *a = &v->attachment;
    struct device_path device = device_top(a).device;
    struct stat st;
    struct why why;

    /* A bind mount needs an empty file for a device, and a directory for a file system. */
    int rc = a->is_raw ? mknod(t->path, S_IFREG | 0600, 0) : mkdir(t->path, 0750);
    if ((rc < 0 && errno != EEXIST) || lstat(t->path, &st) < 0)
        return node_fail(v, GRPC_FAILED_PRECONDITION, "cannot create %s: %s", t->path,
                         strerror(errno));
    if (a->is_raw ? !S_ISREG(st.st_mode) : !S_ISDIR(st.st_mode))
        return node_fail(v, GRPC_FAILED_PRECONDITION, "%s exists, and is not a %s", t->path,
                         a->is_raw ? "regular file" : "directory");

    /* A read-only mount of a device's node does not keep a process from writing to the device. */
    if ((a->is_raw && device_set_read_only(device, t->read_only, &why) < 0) ||
        mounts_bind(a->is_raw ? device.s : a->staged_at, t->path, t->read_only, &why) < 0)
        return node_fail(v, GRPC_INTERNAL, "%s", why.text);

    log_info("volume %" PRIu64 " is published at %s%s", v->id, t->path,
             t->read_only ? ", read-only" : "");
    return 0;
}

int node_publish(struct grpc_call *call, const Csi__V1__NodePublishVolumeRequest *request,
                 Csi__V1__NodePublishVolumeResponse *response)
{
    char staging[PATH_MAX];
    struct target t;
    struct mount_options options;
    if (csi_is_share(request->volume_id))
        return node_share_publish(call, request);

    if (CSI_REQUIRE(call, request, volume_id) < 0 ||
        NODE_REQUIRE_PATH(call, request, target_path, t.path) < 0 ||
        node_require_access(call, request->volume_capability, &t.access, &options) < 0)
        return -1;

    if (!request->staging_target_path[0])
        return grpc_fail(call, GRPC_FAILED_PRECONDITION,
                         "staging_target_path is missing; NodeStageVolume must come first");
    if (NODE_REQUIRE_PATH(call, request, staging_target_path, staging) < 0)
        return -1;
    if (strcmp(staging, t.path) == 0)
        return grpc_fail(call, GRPC_INVALID_ARGUMENT, "target_path must not be the staging path");

    t.read_only = request->readonly || options.read_only;
    struct node_volume *v = node_lock_volume(call, request->volume_id);
    if (!v)
        return -1;

    /* kubelet does not stage again for a new pod, so a broken staging is repaired here. */
    bool is_elsewhere = v->is_staged && strcmp(v->attachment.staged_at, staging) != 0;
    if (!is_elsewhere && !mounts_at(&v->mounts, t.path) && node_restage(v, request) < 0)
        return -1;

    if (!v->is_staged || strcmp(v->attachment.staged_at, staging) != 0)
        return node_fail(v, GRPC_FAILED_PRECONDITION,
                         "it is not staged at %s; NodeStageVolume must come first", staging);
    if (node_require_usable(v) < 0)
        return -1;

    const struct mount_entry *m = mounts_at(&v->mounts, t.path);
    if (!m)
        return require_source(v, &t) < 0 ? -1 : bind_target(v, &t);

    /* The target has a mount already. A repeated call succeeds only if that mount is as requested.
     */
    if (m->index != v->attachment.index)
        return node_fail(v, GRPC_ALREADY_EXISTS, "something else is mounted at %s", t.path);
    bool has_other_access = m->is_raw != t.access.block || m->read_only != t.read_only;
    if (has_other_access || (t.access.fs_type[0] && strcmp(t.access.fs_type, m->type) != 0))
        return node_fail(v, GRPC_ALREADY_EXISTS, "it is published at %s as %s %s", t.path,
                         m->read_only ? "read-only" : "writable", m->is_raw ? "device" : m->type);
    return 0;
}

/* Returns 1 if the mount is that of the volume, 0 if not, or -1. */
static int is_of_volume(const struct node_volume *v, const struct mount_entry *m, struct why *why)
{
    struct attachment owner;
    if (v->is_staged || m->index == ATTACHMENT_NO_DEVICE)
        return v->is_staged && m->index == v->attachment.index;

    /* qbd detach --force removes the attachment's file, and leaves the mounts. */
    int found = attachment_of_device(&v->devices->cluster, m->index, &owner, why);
    return found < 0 ? -1 : !found;
}

int node_unmount(const struct node_volume *v, const char *path)
{
    const struct mount_entry *m = mounts_at(&v->mounts, path);
    struct why why;
    int is_ours = m ? is_of_volume(v, m, &why) : 0;
    if (is_ours < 0 || (is_ours && mounts_unmount(path, m->index, &why) < 0))
        return node_fail(v, GRPC_INTERNAL, "%s", why.text);
    if (is_ours)
        log_info("volume %" PRIu64 " was unmounted from %s", v->id, path);
    return 0;
}

/* Removes only what publishing creates, which is an empty directory or an empty file. */
static int remove_target(const struct node_volume *v, const char *path)
{
    struct stat st;
    int rc = lstat(path, &st);
    if (rc == 0 && S_ISDIR(st.st_mode))
        rc = rmdir(path);
    else if (rc == 0 && S_ISREG(st.st_mode) && st.st_size == 0)
        rc = unlink(path);

    /* EBUSY means that something else is mounted there. */
    if (rc == 0 || errno == ENOENT || errno == EBUSY)
        return 0;
    return node_fail(v, GRPC_INTERNAL,
                     "it is not mounted at %s, but that path cannot be removed: %s", path,
                     strerror(errno));
}

int node_unpublish(struct grpc_call *call, const Csi__V1__NodeUnpublishVolumeRequest *request,
                   Csi__V1__NodeUnpublishVolumeResponse *response)
{
    char path[PATH_MAX];
    if (csi_is_share(request->volume_id))
        return node_share_unpublish(call, request);

    if (CSI_REQUIRE(call, request, volume_id) < 0 ||
        NODE_REQUIRE_PATH(call, request, target_path, path) < 0)
        return -1;

    const struct node_volume *v = node_lock_volume(call, request->volume_id);
    if (!v)
        return -1;

    /* Only NodeUnstageVolume may remove the mount at the staging path. */
    if (v->is_staged && strcmp(v->attachment.staged_at, path) == 0)
        return 0;
    return node_unmount(v, path) < 0 ? -1 : remove_target(v, path);
}
