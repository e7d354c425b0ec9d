/* SPDX-License-Identifier: Apache-2.0 */
/* Reads the pods of one node, finds out which of them may be deleted, and groups them by their
 * volumes. A fence stops all pods of a node that use the volume, so a group moves as a whole. */
#include "tools/csi/controller/failover_internal.h"

#define UNREACHABLE_TAINT "node.kubernetes.io/unreachable"

/* Sets *ret to NULL if there is no such object. */
static int get(struct groups *g, const char *collection, const char *name, json_t **ret)
{
    struct why why;
    *ret =
        controller_keep(g->call, kube_call(g->kube, "GET", NULL, &why, "%s/%s", collection, name));
    if (!*ret && g->kube->status != KUBE_NOT_FOUND)
        return grpc_fail(g->call, GRPC_UNAVAILABLE, "%s", why.text);
    return 0;
}

/* ---- the pod itself ---- */

/* A pod that was deleted with force remains until its finalizers are removed. */
static bool has_left(json_t *pod)
{
    if (kube_is_terminating(pod))
        return json_integer_value(kube_member(pod, "metadata.deletionGracePeriodSeconds")) == 0;

    const char *phase = kube_text(pod, "status.phase");
    return strcmp(phase, "Succeeded") == 0 || strcmp(phase, "Failed") == 0;
}

/* Returns true if the pod's controller would replace it on another node. The pods of a DaemonSet
 * and static pods, whose owner is the Node, belong to their node. */
static bool is_recreated_elsewhere(json_t *pod)
{
    json_t *owners = kube_member(pod, "metadata.ownerReferences"), *owner;
    size_t i;
    json_array_foreach(owners, i, owner)
        if (json_flag(owner, "controller"))
            return !json_text_is(owner, "kind", "DaemonSet") &&
                   !json_text_is(owner, "kind", "Node");
    return false;
}

/* Kubernetes uses the first toleration that matches. */
static bool tolerates_dead_node_forever(json_t *pod)
{
    json_t *tolerations = kube_member(pod, "spec.tolerations"), *toleration;
    size_t i;
    json_array_foreach(tolerations, i, toleration) {
        bool has_key = json_text_is(toleration, "key", "") ||
                       json_text_is(toleration, "key", UNREACHABLE_TAINT);
        bool has_effect = json_text_is(toleration, "effect", "") ||
                          json_text_is(toleration, "effect", "NoExecute");
        if (has_key && has_effect && json_text_is(toleration, "value", ""))
            return !json_object_get(toleration, "tolerationSeconds");
    }
    return false;
}

/* ---- its volumes ---- */

/* The deletion of the pod discards such a volume anyway. Any unknown type counts as persistent. */
static bool ends_with_pod(json_t *volume)
{
    static const char *const types[] = {"configMap", "downwardAPI", "emptyDir", "ephemeral",
                                        "image",     "projected",   "secret"};
    for (size_t i = 0; i < ARRAY_LEN(types); i++)
        if (json_object_get(volume, types[i]))
            return true;
    return false;
}

static struct group_volume *find_volume(const struct groups *g, const char *attachment_name)
{
    struct group_volume *v = g->volumes;
    while (v && strcmp(v->attachment_name, attachment_name) != 0)
        v = v->next;
    return v;
}

static struct group_volume *new_volume(struct groups *g, const char *attachment_name, size_t group)
{
    struct group_volume *v = grpc_alloc(g->call, sizeof *v);
    *v = (struct group_volume){
        .next = g->volumes, .group = group, .attachment_name = attachment_name};
    g->volumes = v;
    return v;
}

static void merge_groups(struct groups *g, size_t from, size_t to)
{
    for (struct group_pod *p = g->pods; p < g->pods + g->n_pods; p++)
        if (p->group == from)
            p->group = to;
    for (struct group_volume *v = g->volumes; v; v = v->next)
        if (v->group == from)
            v->group = to;
}

/* Adds a volume to the pod's group. If another pod uses it too, the two groups become one. */
static void add_volume(struct groups *g, struct group_pod *pod, const char *id)
{
    const char *name = grpc_text(g->call, "%s", attachment_name(id, g->node).s);
    struct group_volume *known = find_volume(g, name);
    if (known)
        merge_groups(g, known->group, pod->group);
    else
        new_volume(g, name, pod->group)->id = id;
}

static bool is_shared(json_t *persistent_volume)
{
    json_t *modes = kube_member(persistent_volume, "spec.accessModes");
    return json_has_text(modes, "ReadWriteMany") || json_has_text(modes, "ReadOnlyMany");
}

/* Sets *ret to the PersistentVolume that is bound to the claim, or to NULL. */
static int read_bound_volume(struct groups *g, json_t *pod, const char *claim_name, json_t **ret)
{
    const char *claims = grpc_text(g->call, "/api/v1/namespaces/%s/persistentvolumeclaims",
                                   kube_text(pod, "metadata.namespace"));
    json_t *claim = NULL, *volume = NULL;

    /* The server checks neither name, and any user can name the volume of another user's claim. */
    if (kube_is_name(claim_name) && get(g, claims, claim_name, &claim) < 0)
        return -1;
    const char *name = kube_text(claim, "spec.volumeName");
    if (kube_is_name(name) && get(g, "/api/v1/persistentvolumes", name, &volume) < 0)
        return -1;

    const char *owner = kube_text(volume, "spec.claimRef.uid");
    *ret = strcmp(owner, kube_text(claim, "metadata.uid")) == 0 ? volume : NULL;
    return 0;
}

static int read_claim(struct groups *g, struct group_pod *pod, const char *name)
{
    json_t *volume;
    if (read_bound_volume(g, pod->json, name, &volume) < 0)
        return -1;

    bool is_qbd = strcmp(kube_text(volume, "spec.csi.driver"), CSI_DRIVER_NAME) == 0;
    pod->uses_qbd |= is_qbd;
    if (is_qbd && !is_shared(volume))
        add_volume(g, pod, kube_text(volume, "spec.csi.volumeHandle"));
    else
        pod->obstacle = grpc_text(g->call, "has the claim %s, which is %s", name,
                                  is_qbd ? "shared between nodes" : "not bound to a qbd volume");
    return 0;
}

/* Adds the pod and its volumes, and notes an obstacle if the pod must not be deleted. */
static int read_pod(struct groups *g, json_t *json)
{
    struct group_pod *pod = &g->pods[g->n_pods++];
    *pod = (struct group_pod){.json = json, .group = g->n_groups++};

    json_t *volumes = kube_member(json, "spec.volumes"), *volume;
    size_t i;
    json_array_foreach(volumes, i, volume) {
        const char *claim = kube_text(volume, "persistentVolumeClaim.claimName");
        if (*claim && read_claim(g, pod, claim) < 0)
            return -1;
        if (!*claim && !ends_with_pod(volume))
            pod->obstacle = grpc_text(g->call, "has the volume %s, which qbd cannot fence",
                                      json_text(volume, "name"));
    }

    if (!is_recreated_elsewhere(json))
        pod->obstacle = "has no controller that would create it on another node";
    else if (tolerates_dead_node_forever(json) && !kube_is_terminating(json))
        pod->obstacle = "tolerates the taint " UNREACHABLE_TAINT " without a time limit";
    return 0;
}

/* ---- the node's attachments ---- */

/* Kubernetes names the claim of an ephemeral volume after the pod and the volume. */
static bool names_claim(const struct groups *g, json_t *pod, const char *claim_name)
{
    json_t *volumes = kube_member(pod, "spec.volumes"), *volume;
    size_t i;
    json_array_foreach(volumes, i, volume) {
        const char *name = kube_text(volume, "persistentVolumeClaim.claimName");
        if (json_object_get(volume, "ephemeral"))
            name = grpc_text(g->call, "%s-%s", kube_text(pod, "metadata.name"),
                             json_text(volume, "name"));

        if (strcmp(name, claim_name) == 0)
            return true;
    }
    return false;
}

static bool is_used(const struct groups *g, json_t *persistent_volume)
{
    json_t *claim = kube_member(persistent_volume, "spec.claimRef");
    for (const struct group_pod *p = g->pods; p < g->pods + g->n_pods; p++) {
        const char *namespace = kube_text(p->json, "metadata.namespace");
        if (json_text_is(claim, "namespace", namespace) &&
            names_claim(g, p->json, json_text(claim, "name")))
            return true;
    }
    return false;
}

/* The pods of a volume may be gone, after a forced deletion or a shutdown of the node. Kubernetes
 * would then keep the volume there for six minutes, so it gets a group without pods. */
static int read_attachment(struct groups *g, json_t *attachment)
{
    const char *name = kube_text(attachment, "metadata.name");
    struct group_volume *v = find_volume(g, name);
    if (v) {
        v->attachment = attachment;
        return 0;
    }

    json_t *volume = NULL;
    const char *volume_name = kube_text(attachment, "spec.source.persistentVolumeName");
    if (kube_is_name(volume_name) && get(g, "/api/v1/persistentvolumes", volume_name, &volume) < 0)
        return -1;

    bool is_left_behind = volume && !is_shared(volume) && !is_used(g, volume);
    if (!is_left_behind || kube_is_terminating(attachment))
        return 0;

    v = new_volume(g, name, g->n_groups++);
    v->id = kube_text(volume, "spec.csi.volumeHandle");
    v->attachment = attachment;
    return 0;
}

/* The pods are read first. Otherwise, a slow controller could join the labeled attachment of a
 * finished move with the pod's successor, and delete that. */
int groups_read(struct groups *g)
{
    json_t *list, *item;
    size_t i;
    const char *query = grpc_text(g->call, "pods?fieldSelector=spec.nodeName%%3D%s", g->node);
    if (get(g, "/api/v1", query, &list) < 0)
        return -1;

    json_t *pods = json_object_get(list, "items");
    g->pods = grpc_alloc(g->call, json_array_size(pods) * sizeof *g->pods);
    json_array_foreach(pods, i, item)
        if (!has_left(item) && read_pod(g, item) < 0)
            return -1;

    /* No request can select the attachments of one node. */
    struct why why;
    json_t *attachments = controller_keep(g->call, attachments_list(g->kube, &why));
    if (!attachments)
        return grpc_fail(g->call, GRPC_UNAVAILABLE, "%s", why.text);

    json_array_foreach(attachments, i, item)
        if (strcmp(kube_text(item, "spec.nodeName"), g->node) == 0 && read_attachment(g, item) < 0)
            return -1;
    return 0;
}
