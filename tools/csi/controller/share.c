/* SPDX-License-Identifier: Apache-2.0 */
/* Decides which shares have a server. A share has one while it has a VolumeAttachment whose
 * deletion has not begun. The attacher's calls only make that happen at once, and a thread repeats
 * it for all shares.
 *
 * The node_id of a call is not used, because a kubelet chooses its own. It can change no
 * VolumeAttachment. */
#include "tools/csi/controller/share.h"

#include <stdio.h>
#include <time.h>

#include "base/log/log.h"
#include "tools/csi/controller/attachments.h"
#include "tools/csi/controller/controller.h"
#include "tools/csi/controller/share_server.h"

#define INTERVAL_S 10
#define ID_KEY "share" /* In publish_context, and so in the status of a VolumeAttachment. */

static struct {
    /* It is held from reading the attachments until the objects agree with them. */
    pthread_mutex_t lock;
    struct share_servers servers;
    pthread_t thread;
    sem_t stop;
} shares = {.lock = PTHREAD_MUTEX_INITIALIZER};

/* ---- attachments ---- */

/* Returns an array with the share's attachments whose deletion has not begun. It finds them by
 * their names, because the alternative would be to read every PersistentVolume. */
static json_t *users_of(json_t *attachments, const char *id)
{
    json_t *users = json_array(), *attachment;
    size_t i;
    json_array_foreach(attachments, i, attachment) {
        struct attachment_name name = attachment_name(id, kube_text(attachment, "spec.nodeName"));
        bool is_of_share = strcmp(name.s, kube_text(attachment, "metadata.name")) == 0;
        if (is_of_share && !kube_is_terminating(attachment))
            json_array_append(users, attachment);
    }
    return users;
}

/* Returns true if each node has got the server's address. The attacher repeats its calls for those
 * nodes every minute, and the thread already maintains their server. */
static bool find_published_address(json_t *users, struct share_address *ret)
{
    json_t *user;
    size_t i;
    json_array_foreach(users, i, user) {
        const char *address = kube_text(user, "status.attachmentMetadata." CSI_SHARE_SERVER);
        if (!*address)
            return false;
        snprintf(ret->s, sizeof ret->s, "%s", address);
    }
    return true;
}

/* ---- calls ---- */

bool share_is_needed(Csi__V1__VolumeCapability *const *capabilities, size_t n)
{
    bool is_needed = false;
    for (size_t i = 0; i < n; i++)
        is_needed |= csi_needs_share(capabilities[i]);
    return is_needed && shares.servers.templates;
}

static void unlock(void *lock)
{
    pthread_mutex_unlock(lock);
}

/* Takes the lock until the call ends, and returns the share's attachments. */
static json_t *lock_users(struct grpc_call *call, const char *id)
{
    if (!shares.servers.templates) {
        grpc_fail(call, GRPC_FAILED_PRECONDITION,
                  "volume %s needs an NFS server, which only the Helm chart provides, on "
                  "Kubernetes 1.30 or newer",
                  id);
        return NULL;
    }

    pthread_mutex_lock(&shares.lock);
    grpc_defer(call, unlock, &shares.lock);

    struct why why = {"the call was canceled; repeat it"};
    json_auto_t *attachments =
        grpc_is_cancelled(call) ? NULL : attachments_list(&shares.servers.kube, &why);
    if (!attachments) {
        grpc_fail(call, GRPC_UNAVAILABLE, "volume %s: %s", id, why.text);
        return NULL;
    }
    return controller_keep(call, users_of(attachments, id));
}

int share_publish(struct grpc_call *call, const Csi__V1__ControllerPublishVolumeRequest *request,
                  Csi__V1__ControllerPublishVolumeResponse *response)
{
    const char *id = request->volume_id;
    struct csi_access access;
    struct volume_info v;
    const Csi__V1__VolumeCapability *own = csi_share_capability(call, request->volume_capability);
    if (CSI_REQUIRE(call, request, node_id) < 0 || csi_require_access(call, own, &access) < 0)
        return -1;
    if (access.block)
        return grpc_fail(call, GRPC_INVALID_ARGUMENT, CSI_SHARE_IS_NO_DEVICE, id);
    if (controller_load(call, id, &v) < 0)
        return -1;

    json_t *users = lock_users(call, id);
    if (!users)
        return -1;
    if (json_array_size(users) == 0)
        return grpc_fail(call, GRPC_FAILED_PRECONDITION,
                         "volume %s has no VolumeAttachment, so it gets no NFS server", v.name);

    struct share_address address;
    struct why why;
    bool is_repetition = find_published_address(users, &address);
    if (!is_repetition && share_server_apply(&shares.servers, id, users, &address, &why) < 0)
        return grpc_fail(call, GRPC_UNAVAILABLE, "volume %s has no NFS server yet: %s", v.name,
                         why.text);

    log_debug("volume %s is served at %s for %s", v.name, address.s, request->node_id);
    GRPC_PUT(call, response, publish_context, CSI_SHARE_SERVER, address.s);
    GRPC_PUT(call, response, publish_context, ID_KEY, id);
    return 0;
}

static int remove_server(const char *id, struct why *why)
{
    if (share_server_remove(&shares.servers, id, why) < 0)
        return -1;
    log_info("no node uses volume %s, so its NFS server is deleted", id);
    return 0;
}

int share_unpublish(struct grpc_call *call, const char *id)
{
    json_t *users = lock_users(call, id);
    if (!users)
        return -1;

    struct why why;
    int rc = json_array_size(users) ? share_server_admit(&shares.servers, id, users, &why)
                                    : remove_server(id, &why);
    return rc < 0 ? grpc_fail(call, GRPC_UNAVAILABLE, "volume %s: %s", id, why.text) : 0;
}

/* ---- the thread ---- */

static int maintain_server(const char *id, json_t *users, struct why *why)
{
    if (json_array_size(users) == 0)
        return remove_server(id, why);

    struct share_address address;
    if (share_server_apply(&shares.servers, id, users, &address, why) < 0)
        return -1;
    return share_server_replace_failed(&shares.servers, id, why);
}

/* Brings back deleted objects, and passes on new templates, sizes and addresses of nodes. */
static void maintain_all(void)
{
    struct why why;
    json_auto_t *ids = json_object();
    json_auto_t *attachments = attachments_list(&shares.servers.kube, &why);
    if (!attachments || share_server_list(&shares.servers, ids, &why) < 0) {
        log_warning("cannot check the NFS servers: %s", why.text);
        return;
    }

    /* Add the shares that are published, because all objects of their servers may be gone. */
    json_t *item;
    size_t i;
    json_array_foreach(attachments, i, item) {
        const char *id = kube_text(item, "status.attachmentMetadata." ID_KEY);
        if (csi_is_share(id) && !kube_is_terminating(item))
            json_object_set_new(ids, id, json_true());
    }

    const char *id;
    json_object_foreach(ids, id, item) {
        json_auto_t *users = users_of(attachments, id);
        if (maintain_server(id, users, &why) < 0)
            log_warning("cannot update the NFS server of volume %s: %s", id, why.text);

        /* The API server does not answer. Each further request would keep the calls waiting for the
         * lock until its time limit. */
        if (shares.servers.kube.status == 0)
            return;
    }
}

static void *maintain(void *unused)
{
    struct timespec until;
    do {
        pthread_mutex_lock(&shares.lock);
        maintain_all();
        pthread_mutex_unlock(&shares.lock);

        clock_gettime(CLOCK_MONOTONIC, &until);
        until.tv_sec += INTERVAL_S;
    } while (sem_clockwait(&shares.stop, CLOCK_MONOTONIC, &until) < 0);
    return NULL;
}

int share_start(const char *templates, struct why *why)
{
    if (kube_open(&shares.servers.kube, why) < 0)
        return -1;

    shares.servers.templates = templates;
    sem_init(&shares.stop, 0, 0);
    int err = pthread_create(&shares.thread, NULL, maintain, NULL);
    return err ? why_set(why, "cannot start a thread: %s", strerror(err)) : 0;
}

void share_stop(void)
{
    if (!shares.servers.templates)
        return;

    sem_post(&shares.stop);
    pthread_join(shares.thread, NULL);
    kube_close(&shares.servers.kube);
}
