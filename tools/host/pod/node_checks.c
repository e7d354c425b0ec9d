/* SPDX-License-Identifier: Apache-2.0 */
/* Checks that a node can keep the data of a new disk or a new cluster. */
#include <stdlib.h>

#include "base/input/mount_table.h"
#include "tools/host/pod/pod_internal.h"

#define NODE_FSTAB "/run/node-etc/fstab"

/* Returns the file system of the node's fstab that should hold a path, or NULL. The mount point
 * `below` and deeper ones do not count, unless it is NULL. */
static const char *find_wanted(const struct mount_table *fstab, const char *path, const char *below)
{
    const char *best = NULL;
    for (const struct mount *m = fstab->all; m < fstab->all + fstab->n; m++) {
        size_t len = strlen(m->point);
        bool is_better = (!best || len > strlen(best)) && (!below || len < strlen(below));
        if (len > 1 && is_better && mount_point_holds(m->point, path))
            best = m->point;
    }
    return best;
}

static bool ends_with(const char *text, const char *end)
{
    return strlen(text) >= strlen(end) && strcmp(text + strlen(text) - strlen(end), end) == 0;
}

const char *pod_find_missing_mount(const struct mount_table *fstab, const char *node_dir,
                                   const char *mounted_root)
{
    const char *wanted = find_wanted(fstab, node_dir, NULL);
    if (!wanted)
        return NULL;

    /* Without the mount, the directory is on one of the file systems above it. Its path in that
     * file system is then longer than it could be in the wanted one. */
    for (const char *above = wanted; above;) {
        above = find_wanted(fstab, node_dir, above);
        size_t len = above ? strlen(above) - ends_with(above, "/") : 0;
        if (ends_with(mounted_root, node_dir + len))
            return wanted;
    }
    return NULL;
}

int pod_check_mounted(const char *dir, struct why *why)
{
    const char *node_dir = getenv("QBD_NODE_DIRECTORY");
    MOUNT_TABLE fstab = mount_table_read(NODE_FSTAB);
    MOUNT_TABLE mounts = mount_table_read(MOUNT_TABLE_PATH);
    const struct mount *m = mount_table_find(&mounts, dir);

    const char *missing = node_dir && m ? pod_find_missing_mount(&fstab, node_dir, m->root) : NULL;
    if (!missing)
        return 0;
    return why_set(
        why,
        "the node's /etc/fstab has a file system for %s, which is not mounted; run mount "
        "%s on the node, and delete this pod",
        node_dir, missing);
}

int pod_check_founding(struct pod *p, struct why *why)
{
    static const char *const pool_labels[] = {
        "eks.amazonaws.com/nodegroup", "karpenter.sh/nodepool", "karpenter.sh/provisioner-name",
        "cloud.google.com/gke-nodepool", "kubernetes.azure.com/agentpool"};
    if (getenv("QBD_ACCEPT_REPLACEABLE_NODES"))
        return 0;

    json_auto_t *pods =
        kube_call(&p->kube, "GET", NULL, why, PODS_PATH, p->kube.namespace, "storage");
    json_t *pod;
    size_t i;
    json_array_foreach(json_object_get(pods, "items"), i, pod) {
        const char *name = kube_text(pod, "spec.nodeName");
        if (!kube_is_name(name))
            continue;
        json_auto_t *node = kube_call(&p->kube, "GET", NULL, why, NODE_PATH, name);
        if (!node)
            return -1;

        for (size_t k = 0; k < ARRAY_LEN(pool_labels); k++)
            if (json_object_get(kube_member(node, "metadata.labels"), pool_labels[k]))
                return why_set(why,
                               "the node %s has the label %s, so its provider may replace it and "
                               "the other nodes faster than qbd can copy their data; turn that off "
                               "or keep backups, and set the chart's value "
                               "storage.acceptReplaceableNodes=true",
                               name, pool_labels[k]);
    }
    return pods ? 0 : -1;
}

int pod_take_zone(struct pod *p, struct host *h, struct why *why)
{
    json_auto_t *node = kube_call(&p->kube, "GET", NULL, why, NODE_PATH, p->node);
    const char *zone = json_text(kube_member(node, "metadata.labels"), ZONE_LABEL);

    /* Every value of a label is also a valid name. */
    if (*zone && !h->rack[0])
        TEXT_SET(h->rack, zone);
    return node ? 0 : -1;
}
