/* SPDX-License-Identifier: Apache-2.0 */
/* NodeStageVolume and NodeUnstageVolume. Staging attaches the device with the controller's token,
 * and mounts its file system if it has one. A device never gets a second token, because its cache
 * may be older than that token. */
#include "tools/csi/node/node.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/log/log.h"
#include "base/process/shell.h"
#include "tools/device/luks.h"
#include "tools/csi/node/filesystem.h"
#include "tools/csi/node/format.h"

static int read_mounts_again(struct node_volume *v)
{
    struct why why;
    mounts_free(&v->mounts);
    return mounts_read(&v->mounts, &why) < 0 ? node_fail(v, GRPC_INTERNAL, "%s", why.text) : 0;
}

/* ---- unstaging ---- */

/* A container that sees the host's files without mount propagation keeps a copy of every mount that
 * existed at its start. Removing the directory makes the kernel drop these copies. */
static void drop_copies(const char *path)
{
    struct stat st;
    if (lstat(path, &st) == 0 && rmdir(path) == 0 && mkdir(path, st.st_mode & 07777) < 0)
        log_warning("cannot create %s again: %s", path, strerror(errno));
}

/* Unmounts the staging path and detaches the device. It fails while a pod has the volume. */
static int take_down(struct node_volume *v)
{
    const struct attachment *a = &v->attachment;
    struct why why;

    /* After a reboot, another program may have taken the device's number. */
    bool is_taken =
        nbd_device_is_attached(a->index) && !attachment_has_device(&v->devices->cluster, a);
    const struct mount_entry *user =
        is_taken ? NULL : mounts_of(&v->mounts, a->index, a->staged_at);
    if (user)
        return node_fail(v, GRPC_FAILED_PRECONDITION,
                         "it is still published at %s; stop the pod that uses it", user->path);

    if (mounts_unmount(a->staged_at, a->index, &why) < 0)
        return node_fail(v, GRPC_INTERNAL, "%s", why.text);
    enum device_result result = device_detach(v->devices, a, &why);
    if (result == DEVICE_BUSY && !a->is_raw) {
        drop_copies(a->staged_at);
        result = device_detach(v->devices, a, &why);
    }
    if (result != DEVICE_DONE)
        return node_fail(v, result == DEVICE_BUSY ? GRPC_FAILED_PRECONDITION : GRPC_INTERNAL, "%s",
                         why.text);

    log_info("volume %" PRIu64 " was unstaged, and %s was detached", v->id, attachment_device(a).s);
    v->is_attached = v->is_staged = false;
    return read_mounts_again(v);
}

static int close_leftover(const struct node_volume *v)
{
    struct why why;
    if (v->is_attached || device_close_leftover(v->id, &v->mounts, &why) == 0)
        return 0;
    return node_fail(v, GRPC_FAILED_PRECONDITION, "%s", why.text);
}

int node_unstage(struct grpc_call *call, const Csi__V1__NodeUnstageVolumeRequest *request,
                 Csi__V1__NodeUnstageVolumeResponse *response)
{
    char path[PATH_MAX];
    if (CSI_REQUIRE(call, request, volume_id) < 0 ||
        NODE_REQUIRE_PATH(call, request, staging_target_path, path) < 0)
        return -1;
    if (csi_is_share(request->volume_id))
        return 0;

    struct node_volume *v = node_lock_volume(call, request->volume_id);
    if (!v)
        return -1;

    /* qbd detach --force may have left a mount or a mapping without the attachment's file. */
    if (!v->is_staged)
        return node_unmount(v, path) < 0 ? -1 : close_leftover(v);
    return strcmp(v->attachment.staged_at, path) == 0 ? take_down(v) : 0;
}

/* ---- the device ---- */

static int require_token(struct grpc_call *call, const char *text, uint64_t *ret)
{
    size_t len = text ? strlen(text) : 0;
    if (len == 0 || len > 16 || strspn(text, "0123456789abcdefABCDEF") != len)
        return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                         "publish_context has no valid token; ControllerPublishVolume must come "
                         "first, so the CSIDriver needs attachRequired: true");
    *ret = strtoull(text, NULL, 16);
    return 0;
}

static int attach(struct node_volume *v, const struct attachment *wanted)
{
    struct stat st;
    struct why why;
    uint64_t size_bytes;

    if (mounts_at(&v->mounts, wanted->staged_at))
        return node_fail(v, GRPC_FAILED_PRECONDITION, "something else is mounted at %s",
                         wanted->staged_at);
    if (lstat(wanted->staged_at, &st) < 0 || !S_ISDIR(st.st_mode))
        return node_fail(v, GRPC_FAILED_PRECONDITION,
                         "%s is not a directory; the driver needs kubelet's directory at the same "
                         "path as the host",
                         wanted->staged_at);
    /* Without a manager, the front ends decide. */
    if (device_ask_size(v->devices, v->id, &size_bytes) == 0)
        return node_fail(v, GRPC_NOT_FOUND, "it does not exist; see qbd volume list");

    v->attachment = *wanted;
    v->attachment.id = v->id;
    enum device_result result = device_attach(v->devices, &v->attachment, &why);
    if (result == DEVICE_DENIED)
        return node_fail(v, GRPC_FAILED_PRECONDITION,
                         "it is no longer published to this node; delete the pod, so that the "
                         "volume is published again: %s",
                         why.text);
    if (result != DEVICE_DONE)
        return node_fail(v, GRPC_UNAVAILABLE, "%s", why.text);

    v->is_attached = v->is_staged = true;
    log_info("volume %" PRIu64 " is attached as %s", v->id, attachment_device(&v->attachment).s);
    return 0;
}

/* Makes sure that the volume has a usable device that is attached as `wanted` describes. */
static int require_device(struct node_volume *v, const struct attachment *wanted)
{
    const struct attachment *a = &v->attachment;
    if (v->is_attached && !v->is_staged)
        return node_fail(v, GRPC_FAILED_PRECONDITION,
                         "it was attached by hand on this node; run %s there",
                         shell_command("qbd detach %s", a->volume).s);

    /* A fenced device never gets a new token, because its cache may be outdated. It is replaced. */
    if (v->is_staged && !device_is_usable(v->devices, a) && take_down(v) < 0)
        return -1;
    if (!v->is_staged)
        return close_leftover(v) < 0 ? -1 : attach(v, wanted);

    /* The volume is staged already. A repeated call succeeds only if it asks for the same. */
    if (strcmp(a->staged_at, wanted->staged_at) != 0)
        return node_fail(v, GRPC_FAILED_PRECONDITION, "it is already staged at %s", a->staged_at);
    if (a->is_raw != wanted->is_raw || a->shared != wanted->shared ||
        a->is_encrypted != wanted->is_encrypted)
        return node_fail(v, GRPC_ALREADY_EXISTS,
                         "it is staged with another access type, mode or encryption");
    /* If the device's token is the stale one, the service is about to disable the device. */
    if (a->token != wanted->token)
        return node_fail(v, GRPC_FAILED_PRECONDITION,
                         "it is staged with the token of another ControllerPublishVolume");
    return 0;
}

/* Even a read-only mount replays the journal and deletes orphans, unless its device is read-only.
 * An encrypted mapping inherits the flag. */
static int protect_shared_file_system(const struct node_volume *v)
{
    const struct attachment *a = &v->attachment;
    struct why why;
    if (!a->shared || a->is_raw || device_set_read_only(attachment_device(a), true, &why) == 0)
        return 0;
    return node_fail(v, GRPC_INTERNAL, "%s", why.text);
}

/* ---- encryption ---- */

/* *ret is NULL for a volume that is not encrypted. A mistake must never select plain text. */
static int require_key(struct grpc_call *call, const Csi__V1__NodeStageVolumeRequest *request,
                       const char **ret)
{
    const char *encrypted = GRPC_GET(request, volume_context, "encrypted");
    const char *key = GRPC_GET(request, secrets, "key");
    bool is_encrypted = encrypted && strcmp(encrypted, "false") != 0;
    if (is_encrypted && !(key && key[0]))
        return grpc_fail(
            call, GRPC_INVALID_ARGUMENT,
            "volume %.100s is encrypted, but the call has no secret with the entry "
            "\"key\"; check the node-stage and node-publish secrets of its StorageClass",
            request->volume_id);
    if (key && !is_encrypted)
        return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                         "volume %.100s has a key, but is not encrypted; create it with the "
                         "parameter encrypted: \"true\", or remove the secret",
                         request->volume_id);
    *ret = key;
    return 0;
}

/* Opens the encrypted mapping unless it is open. If that fails, it detaches the device. */
static int require_mapping(const struct node_volume *v, const char *key, bool read_only)
{
    const struct attachment *a = &v->attachment;
    struct luks_request r = {
        &v->devices->cluster,
        a,
        key,
        strlen(key),
        !read_only,
        "an empty volume gets one when a single node first uses it for writing"};
    struct why why, second;

    enum luks_result result = device_top(a).size_bytes ? LUKS_OPEN : luks_open(&r, &why);
    if (result == LUKS_OPEN)
        return 0;

    /* kubelet does not unstage a volume whose staging has failed. */
    if (device_detach(v->devices, a, &second) != DEVICE_DONE)
        why_append(&why, "%s", second.text);
    return node_fail(v, result == LUKS_REFUSED ? GRPC_FAILED_PRECONDITION : GRPC_INTERNAL, "%s",
                     why.text);
}

/* ---- the file system ---- */

static int find_data(void *user, uint64_t region, uint32_t n_blocks, uint64_t *bits,
                     struct why *why)
{
    return export_status(user, region, n_blocks, bits, NULL, why);
}

/* Returns the type of the file system, which is then ready to be mounted, or NULL. */
static const char *prepare(const struct node_volume *v, const char *type, bool read_only)
{
    const struct attachment *a = &v->attachment;
    struct device_path device = device_top(a).device, below = attachment_device(a);
    char identity[NBD_BACKEND_BYTES];
    struct export_spec spec = luks_export(&v->devices->cluster, a);
    struct export_link link = {.spec = &spec};
    struct format_request request = {device.s,
                                     identity,
                                     type,
                                     read_only,
                                     find_data,
                                     &link,
                                     .ciphertext = a->is_encrypted ? below.s : NULL};
    struct why why;

    attachment_backend(spec.cluster, a, identity);
    int rc = a->is_encrypted && mapping_grow(a->index, &request.header_bytes, &why) < 0
                 ? -EIO
                 : format_if_empty(&request, &type, &why);
    export_close(&link);
    if (rc < 0) {
        node_fail(v, rc == -EIO ? GRPC_INTERNAL : GRPC_FAILED_PRECONDITION, "%s", why.text);
        return NULL;
    }

    if (rc == 1)
        log_info("volume %" PRIu64 " was empty, and now has a new %s file system", v->id, type);

    if (rc == 0 && !read_only && filesystem_check(device.s, type, &why) < 0) {
        node_fail(v, GRPC_INTERNAL,
                  "its file system did not pass the check; take a snapshot, and "
                  "repair it by hand: %s",
                  why.text);
        return NULL;
    }
    return type;
}

/* Returns the type of the mounted file system, or NULL. */
static const char *mount_new(struct node_volume *v, const char *type, const struct mount_options *o)
{
    const struct attachment *a = &v->attachment;
    struct why why;

    /* If a pod still has the file system mounted, it can be neither examined nor checked. */
    const struct mount_entry *other = mounts_of(&v->mounts, a->index, NULL);
    type = other ? other->type : prepare(v, type, o->read_only);

    if (type && mounts_mount(device_top(a).device.s, a->staged_at, type, filesystem_options(type),
                             o, &why) == 0) {
        log_info("volume %" PRIu64 " is staged at %s", v->id, a->staged_at);
        return type;
    }

    if (type)
        node_fail(v, GRPC_INTERNAL, "%s", why.text);
    /* kubelet does not unstage a volume whose staging has failed. */
    if (!other && device_detach(v->devices, a, &why) != DEVICE_DONE)
        log_warning("volume %" PRIu64 ": %s", v->id, why.text);
    return NULL;
}

static int require_mount(struct node_volume *v, const char *type, const struct mount_options *o)
{
    const struct attachment *a = &v->attachment;
    const struct mount_entry *m = mounts_at(&v->mounts, a->staged_at);
    struct why why;

    if (m && m->index != a->index)
        return node_fail(v, GRPC_FAILED_PRECONDITION, "something else is mounted at %s", m->path);
    bool has_other_type = m && type[0] && strcmp(type, m->type) != 0;
    if (has_other_type || (m && m->read_only != o->read_only))
        return node_fail(v, GRPC_ALREADY_EXISTS, "it is staged as %s %s",
                         m->read_only ? "read-only" : "writable", m->type);

    type = m ? m->type : mount_new(v, type, o);
    if (!type)
        return -1;

    /* The volume may be a larger copy of a snapshot. Its data is usable even if growing fails. */
    if (!o->read_only && filesystem_grow(a->staged_at, type, device_top(a).size_bytes, &why) < 0)
        log_warning("volume %" PRIu64 ": %s", v->id, why.text);
    return 0;
}

/* Stages a volume, and continues from any state that an earlier call has left. It locks the volume
 * if `v` is NULL. */
static int stage(struct grpc_call *call, const Csi__V1__NodeStageVolumeRequest *request,
                 struct node_volume *v)
{
    struct attachment wanted = {0};
    struct csi_access access;
    struct mount_options options;
    const char *key = NULL;

    if (CSI_REQUIRE(call, request, volume_id) < 0 ||
        NODE_REQUIRE_PATH(call, request, staging_target_path, wanted.staged_at) < 0 ||
        node_require_access(call, request->volume_capability, &access, &options) < 0 ||
        require_token(call, GRPC_GET(request, publish_context, "token"), &wanted.token) < 0 ||
        require_key(call, request, &key) < 0)
        return -1;

    const char *shared = GRPC_GET(request, publish_context, "shared");
    wanted.shared = shared && strcmp(shared, "true") == 0;
    wanted.is_raw = access.block;
    wanted.is_encrypted = key != NULL;

    if (!v && !(v = node_lock_volume(call, request->volume_id)))
        return -1;
    if (wanted.shared && !access.block && !access.shared)
        return node_fail(v, GRPC_FAILED_PRECONDITION,
                         "it is published for several nodes, so its file system can be mounted "
                         "only with the access mode ReadOnlyMany");

    if (require_device(v, &wanted) < 0 || protect_shared_file_system(v) < 0 ||
        (key && require_mapping(v, key, options.read_only) < 0))
        return -1;
    return access.block ? 0 : require_mount(v, access.fs_type, &options);
}

int node_stage(struct grpc_call *call, const Csi__V1__NodeStageVolumeRequest *request,
               Csi__V1__NodeStageVolumeResponse *response)
{
    return csi_is_share(request->volume_id) ? 0 : stage(call, request, NULL);
}

int node_restage(struct node_volume *v, const Csi__V1__NodePublishVolumeRequest *request)
{
    /* All maps of strings have the same layout. */
    const Csi__V1__NodeStageVolumeRequest again = {
        .volume_id = request->volume_id,
        .n_publish_context = request->n_publish_context,
        .publish_context = (void *)request->publish_context,
        .n_volume_context = request->n_volume_context,
        .volume_context = (void *)request->volume_context,
        .n_secrets = request->n_secrets,
        .secrets = (void *)request->secrets,
        .staging_target_path = request->staging_target_path,
        .volume_capability = request->volume_capability};

    const struct attachment *a = &v->attachment;
    if (v->is_staged) {
        const struct mount_entry *m = mounts_at(&v->mounts, a->staged_at);
        bool is_mounted_writable = m && m->index == a->index && !m->read_only;
        bool is_broken = !device_is_usable(v->devices, a);
        if (!is_broken && is_mounted_writable)
            is_broken = m->fs_read_only || filesystem_has_errors(device_top(a).device.s, m->path);

        /* A mapping that has grown while it was read-only cannot become writable again. */
        is_broken |= device_top(a).read_only && !mounts_of(&v->mounts, a->index, NULL);

        if (is_broken && take_down(v) < 0)
            return -1;
        if (!is_broken && (m || a->is_raw) && device_top(a).size_bytes)
            return 0;
    }

    if (!GRPC_GET(request, publish_context, "token"))
        return node_fail(v, GRPC_FAILED_PRECONDITION,
                         "it is not staged; NodeStageVolume must come first");
    return stage(v->call, &again, v) < 0 ? -1 : read_mounts_again(v);
}
