/* SPDX-License-Identifier: Apache-2.0 */
/* Moves the groups of pods of one node. The steps for a group are, in this order:
 *
 * 1. Label its VolumeAttachments. From then on, any controller finishes the move.
 * 2. End the fencing tokens that these VolumeAttachments have.
 * 3. Delete its pods.
 * 4. Delete its VolumeAttachments.
 *
 * Each request names a token or a UID, so a late or repeated one cannot affect a successor. No step
 * uses the name of the node's qbd host, which its kubelet could forge. */
#include "base/log/log.h"
#include "base/process/shell.h"
#include "tools/csi/controller/failover_internal.h"

#define for_each_pod(p, g, number)                                          \
    for (struct group_pod *p = (g)->pods; p < (g)->pods + (g)->n_pods; p++) \
        if (p->group == (number))
#define for_each_volume(v, g, number)                           \
    for (struct group_volume *v = (g)->volumes; v; v = v->next) \
        if (v->group == (number))

struct pass {
    struct kube *kube;
    const char *node;
    bool may_begin, may_delete;
    bool has_fenced; /* The result. */
};

static const char *pod_title(const struct groups *g, const struct group_pod *p)
{
    return grpc_text(g->call, "%s/%s", kube_text(p->json, "metadata.namespace"),
                     kube_text(p->json, "metadata.name"));
}

static void report(const struct groups *g, const struct group_pod *p, const char *reason,
                   const char *message)
{
    json_t *metadata = json_object_get(p->json, "metadata");
    const char *uid = json_text(metadata, "uid");
    json_t *pod = json_pack("{ss ss ss ss ss}", "apiVersion", "v1", "kind", "Pod", "namespace",
                            json_text(metadata, "namespace"), "name", json_text(metadata, "name"),
                            "uid", uid);
    event_report(g->kube, pod, (struct event){"Warning", reason, message, uid});
}

/* ---- the decision ---- */

static bool is_suspect(const char *node)
{
    json_auto_t *suspects = heartbeats_suspects();
    return json_object_get(suspects, node);
}

/* With the status False, kubelet still runs, and can stop its pods by itself. */
static bool is_dead(struct kube *k, const char *name)
{
    struct why why;
    if (!is_suspect(name))
        return false;

    json_auto_t *node = kube_call(k, "GET", NULL, &why, "/api/v1/nodes/%s", name);
    if (k->status == KUBE_NOT_FOUND)
        return true;
    if (!node)
        log_warning("cannot find out whether node %s is dead: %s", name, why.text);
    return json_text_is(kube_condition(node, "Ready"), "status", "Unknown");
}

static bool has_label(json_t *attachment)
{
    return json_object_get(kube_member(attachment, "metadata.labels"), FAILOVER_LABEL);
}

bool attachment_is_moving(json_t *attachment)
{
    return has_label(attachment) && !kube_is_terminating(attachment);
}

static bool has_begun(const struct groups *g, size_t group)
{
    for_each_volume(v, g, group)
        if (attachment_is_moving(v->attachment))
            return true;
    return false;
}

/* The replicas on the node may still answer, if only its kubelet has failed. */
static int require_majority_elsewhere(struct groups *g, const struct group_volume *v)
{
    struct volume_info volume;
    if (controller_load(g->call, v->id, &volume) < 0)
        return -1;
    if (v->attachment && !controller_has_majority_without(volume.json, volume.attached_to))
        return grpc_fail(g->call, GRPC_UNAVAILABLE,
                         "volume %s has no majority of its replicas on other hosts; see `%s`",
                         volume.name, shell_command("qbd volume show %s", volume.name).s);
    return 0;
}

/* Fails with the reason why the group must stay. */
static int require_movable(struct groups *g, size_t group)
{
    for_each_pod(p, g, group)
        if (p->obstacle)
            return grpc_fail(g->call, GRPC_FAILED_PRECONDITION,
                             "the pod %s %s; see \"When a node dies\" in qbd's guide",
                             pod_title(g, p), p->obstacle);

    for_each_volume(v, g, group)
        if (require_majority_elsewhere(g, v) < 0)
            return -1;
    return 0;
}

/* ---- the steps ---- */

static int label_attachment(struct groups *g, struct group_volume *v)
{
    struct why why;
    json_t *patch = json_pack("{s{ss s{ss}}}", "metadata", "resourceVersion",
                              kube_text(v->attachment, "metadata.resourceVersion"), "labels",
                              FAILOVER_LABEL, "true");
    json_t *labeled =
        kube_call(g->kube, "PATCH", patch, &why, ATTACHMENTS_PATH "/%s", v->attachment_name);
    if (!labeled)
        return grpc_fail(g->call, GRPC_UNAVAILABLE, "%s", why.text);

    v->attachment = controller_keep(g->call, labeled);
    return 0;
}

static int fence_group(struct groups *g, size_t group)
{
    for_each_volume(v, g, group)
        if (v->attachment && !has_label(v->attachment) && label_attachment(g, v) < 0)
            return -1;

    /* Without a token, the node has never been able to write. */
    for_each_volume(v, g, group) {
        const char *token = kube_text(v->attachment, "status.attachmentMetadata.token");
        if (*token && controller_end_token(g->call, v->id, token) < 0)
            return -1;
    }
    return 0;
}

/* Deletes the object at once, if the given field of its metadata is unchanged. Returns 1 if it has
 * done so, 0 if the object is gone or has changed, or -1. */
static int delete_object(struct groups *g, const char *collection, json_t *object,
                         const char *field)
{
    struct why why;
    json_t *metadata = json_object_get(object, "metadata");
    json_t *options = json_pack("{si s{ss}}", "gracePeriodSeconds", 0, "preconditions", field,
                                json_text(metadata, field));
    json_auto_t *reply = kube_call(g->kube, "DELETE", options, &why, "%s/%s", collection,
                                   json_text(metadata, "name"));

    if (!reply && g->kube->status != KUBE_NOT_FOUND && g->kube->status != KUBE_CONFLICT)
        return grpc_fail(g->call, GRPC_UNAVAILABLE, "%s", why.text);
    return reply != NULL;
}

static int delete_pod(struct groups *g, const struct group_pod *p)
{
    /* The pod has arrived or changed after the move had begun. */
    if (p->obstacle) {
        report(g, p, "FailoverBlocked",
               grpc_text(g->call,
                         "Node %s was fenced, but the pod %s was not deleted, because it %s. "
                         "Delete it if it gets I/O errors.",
                         g->node, pod_title(g, p), p->obstacle));
        return 0;
    }

    const char *pods =
        grpc_text(g->call, "/api/v1/namespaces/%s/pods", kube_text(p->json, "metadata.namespace"));
    int deleted = delete_object(g, pods, p->json, "uid");
    if (deleted > 0)
        report(g, p, "Failover",
               grpc_text(g->call,
                         "Node %s stopped answering. It was fenced from the volumes of the pod %s, "
                         "and the pod was deleted so that it can start on another node.",
                         g->node, pod_title(g, p)));
    return deleted;
}

static int delete_group(struct groups *g, size_t group)
{
    for_each_pod(p, g, group)
        if (delete_pod(g, p) < 0)
            return -1;

    /* A changed VolumeAttachment may have a new token, so it keeps its label for the next attempt.
     */
    for_each_volume(v, g, group)
        if (v->attachment &&
            delete_object(g, ATTACHMENTS_PATH, v->attachment, "resourceVersion") < 0)
            return -1;
    return 0;
}

/* ---- a node ---- */

/* Does the steps of a move that this pass allows. A move that has begun is always continued,
 * because its pods may already have lost their volumes. */
static int move_group(struct groups *g, size_t group, struct pass *pass)
{
    bool is_new = !has_begun(g, group);
    if (is_new && !pass->may_begin)
        return 0;
    if (is_new && require_movable(g, group) < 0)
        return -1;

    /* The earlier steps may have taken long. */
    if (is_new && !is_dead(g->kube, g->node))
        return 0;

    if (fence_group(g, group) < 0)
        return -1;

    /* A group without a VolumeAttachment has no label, so the second pass would not find it. */
    if (pass->may_delete || !has_begun(g, group))
        return delete_group(g, group);
    pass->has_fenced = true;
    return 0;
}

static bool uses_qbd(const struct groups *g, size_t group)
{
    for_each_pod(p, g, group)
        if (p->uses_qbd)
            return true;

    for_each_volume(v, g, group)
        return true;
    return false;
}

static void report_failure(const struct groups *g, size_t group)
{
    bool has_pods = false;
    for_each_pod(p, g, group) {
        has_pods = true;
        report(g, p, "FailoverBlocked",
               grpc_text(g->call, "The pod %s cannot be moved from the failed node %s: %s",
                         pod_title(g, p), g->node, grpc_message(g->call)));
    }

    if (!has_pods)
        log_warning("cannot release a volume of node %s: %s", g->node, grpc_message(g->call));
}

static void run_pass(struct grpc_call *call, void *user)
{
    struct pass *pass = user;
    struct groups g = {.call = call, .kube = pass->kube, .node = pass->node};
    if (groups_read(&g) < 0) {
        log_warning("cannot read the pods of node %s: %s", g.node, grpc_message(call));
        return;
    }

    for (size_t group = 0; group < g.n_groups; group++)
        if (uses_qbd(&g, group) && move_group(&g, group, pass) < 0)
            report_failure(&g, group);
}

void move_pods(struct managers *managers, struct kube *k, const char *node, bool has_moves)
{
    struct pass pass = {k, node, .may_begin = is_dead(k, node)};
    if (pass.may_begin || has_moves)
        grpc_call_locally(managers, run_pass, &pass);

    /* If the node has returned, a further pod may have begun to use a volume before its fence. So
     * the pods are read again. */
    pass.may_begin = false;
    pass.may_delete = true;
    if (pass.has_fenced)
        grpc_call_locally(managers, run_pass, &pass);
}
