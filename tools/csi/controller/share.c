/* SPDX-License-Identifier: Apache-2.0 */
/* Decides which shares have a server. A share has one while it has a VolumeAttachment whose
 * deletion has not begun. The attacher's calls only make that happen at once, and a thread repeats
 * it for all shares.
 *
 * A kubelet chooses its own node_id, so that only selects among the VolumeAttachments, which no
 * kubelet can change. */
#include "tools/csi/controller/share.h"

#include <stdio.h>
#include <time.h>

#include "base/log/log.h"
#include "tools/csi/controller/attachments.h"
#include "tools/csi/controller/controller.h"
#include "tools/csi/controller/share_access.h"
#include "tools/csi/controller/share_server.h"

#define INTERVAL_S 10
#define ID_KEY "share" /* In publish_context, and so in the status of a VolumeAttachment. */
#define NODE_ID_KEY "csi.alpha.kubernetes.io/node-id" /* The attacher sets it before its call. */

static struct {
    /* It is held from reading the attachments until the objects agree with them. */
    pthread_mutex_t lock;
    struct share_servers servers;
    void *managers;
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

static const char *node_id_of(json_t *attachment)
{
    return json_text_or(kube_member(attachment, "metadata.annotations"), NODE_ID_KEY, "");
}

/* Returns the attachment that a call is about. If a kubelet has copied the id of another node, it
 * must not get that node's secret. */
static json_t *find_caller(struct grpc_call *call, json_t *users, const char *name,
                           const char *node_id)
{
    json_t *user, *found = NULL;
    size_t i;
    json_array_foreach(users, i, user) {
        if (strcmp(node_id_of(user), node_id) != 0)
            continue;
        if (found) {
            grpc_fail(call, GRPC_FAILED_PRECONDITION,
                      "the nodes %s and %s both claim to be the host %.80s, so volume %s is not "
                      "published; see kubectl get csinodes -o yaml",
                      kube_text(found, "spec.nodeName"), kube_text(user, "spec.nodeName"), node_id,
                      name);
            return NULL;
        }
        found = user;
    }

    if (!found)
        grpc_fail(call, GRPC_FAILED_PRECONDITION,
                  "volume %s has no VolumeAttachment for %.80s, so it is not served there", name,
                  node_id);
    return found;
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
    json_t *user = users ? find_caller(call, users, v.name, request->node_id) : NULL;
    if (!user)
        return -1;

    /* The node's kernel goes on without a secret for as long as it has one mount of the share. */
    GRPC_PUT(call, response, publish_context, ID_KEY, id);
    if (share_access_lacks_secret(user)) {
        GRPC_PUT(call, response, publish_context, CSI_SHARE_OPEN_ADDRESS,
                 share_access_address(user));
        return 0;
    }

    struct share_address address;
    struct machine_name name;
    struct why why;
    if (share_server_apply(&shares.servers, id, users, &address, &why) < 0 ||
        share_access_name(&shares.servers.kube, user, id, &name, &why) < 0)
        return grpc_fail(call, GRPC_UNAVAILABLE, "volume %s has no NFS server yet: %s", v.name,
                         why.text);

    log_debug("volume %s is served at %s for %s", v.name, address.s, request->node_id);
    GRPC_PUT(call, response, publish_context, CSI_SHARE_ADDRESS, address.s);
    GRPC_PUT(call, response, publish_context, CSI_SHARE_MACHINE_NAME, name.s);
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

/* It has its own client, so that a list does not wait for the lock. */
json_t *share_list_published(struct grpc_call *call)
{
    json_t *published = controller_keep(call, json_object()), *item;
    if (!shares.servers.templates)
        return published;

    struct kube kube = {0};
    struct why why;
    json_auto_t *attachments = kube_open(&kube, &why) < 0 ? NULL : attachments_list(&kube, &why);
    kube_close(&kube);
    if (!attachments) {
        grpc_fail(call, GRPC_UNAVAILABLE, "cannot list the nodes of shares: %s", why.text);
        return NULL;
    }

    size_t i;
    json_array_foreach(attachments, i, item) {
        const char *id = kube_text(item, "status.attachmentMetadata." ID_KEY);
        if (!csi_is_share(id) || !json_is_true(kube_member(item, "status.attached")))
            continue;

        if (!json_object_get(published, id))
            json_object_set_new(published, id, json_pack("{s[]}", "nodes"));
        json_t *share = json_object_get(published, id);
        json_array_append_new(json_object_get(share, "nodes"), json_string(node_id_of(item)));
        if (share_access_lacks_secret(item))
            json_put_text(share, "open_for", kube_text(item, "spec.nodeName"));
    }
    return published;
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

/* Brings back deleted objects, and passes on new templates, sizes and addresses of nodes. It
 * adds the ids of the shares that ask for no secret as keys to `open_ids`. */
static void maintain_all(json_t *open_ids)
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
        if (!csi_is_share(id) || kube_is_terminating(item))
            continue;

        json_object_set_new(ids, id, json_true());
        if (share_access_lacks_secret(item))
            json_object_set_new(open_ids, id, json_true());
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

/* The status names these shares. A leader of version 0.4 refuses the report, which does no harm. */
static void report_open_shares(struct grpc_call *call, void *open_ids)
{
    const char *id;
    json_t *unused;
    json_object_foreach(open_ids, id, unused) {
        struct answer a =
            managers_ask(call, "PUT", NULL, "/v1/volumes/%s/open-share", csi_plain_id(id));
        if (!a.json && grpc_code(call) == GRPC_UNAVAILABLE)
            return;
    }
}

static void *maintain(void *unused)
{
    struct timespec until;
    do {
        json_auto_t *open_ids = json_object();
        pthread_mutex_lock(&shares.lock);
        maintain_all(open_ids);
        pthread_mutex_unlock(&shares.lock);
        grpc_call_locally(shares.managers, report_open_shares, open_ids);

        clock_gettime(CLOCK_MONOTONIC, &until);
        until.tv_sec += INTERVAL_S;
    } while (sem_clockwait(&shares.stop, CLOCK_MONOTONIC, &until) < 0);
    return NULL;
}

int share_start(void *managers, const char *templates, struct why *why)
{
    if (kube_open(&shares.servers.kube, why) < 0)
        return -1;

    shares.managers = managers;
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
