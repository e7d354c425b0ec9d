/* SPDX-License-Identifier: Apache-2.0 */
/* Checks that a node can keep the data of a new disk or a new cluster. */
#include <stdlib.h>

#include "base/input/mount_table.h"
#include "base/process/shell.h"
#include "tools/host/pod/pod_internal.h"

#define NODE_FSTAB "/run/node-etc/fstab"

/* Returns the file system of the node's fstab that should hold a path, or NULL. The mount
 * `below` and deeper ones do not count, unless it is NULL. */
static const struct mount *find_wanted(const struct mount_table *fstab, const char *path,
                                       const struct mount *below)
{
    const struct mount *best = NULL;
    for (const struct mount *m = fstab->all; m < fstab->all + fstab->n; m++) {
        size_t len = strlen(m->point);
        bool is_better =
            (!best || len > strlen(best->point)) && (!below || len < strlen(below->point));
        if (len > 1 && is_better && mount_point_holds(m->point, path))
            best = m;
    }
    return best;
}

/* Returns the rest of a path that the mount holds. It is empty or begins with a slash. */
static const char *path_below(const struct mount *m, const char *path)
{
    size_t len = m ? strlen(m->point) : 0;
    return path + len - (len > 0 && m->point[len - 1] == '/');
}

static bool ends_with(const char *text, const char *end)
{
    return strlen(text) >= strlen(end) && strcmp(text + strlen(text) - strlen(end), end) == 0;
}

/* A bind mount and a subvolume begin below the top of their file system. Returns true if the
 * directory is at the place that such a line of fstab names. `rest` is its path in that mount. */
static bool is_in_named_directory(const struct mount *wanted, const char *rest,
                                  const struct mount *actual)
{
    const char *subvolume = strstr(wanted->options, "subvol=");
    const char *top = subvolume ? subvolume + strlen("subvol=") : wanted->source;
    bool binds =
        mount_has_option(wanted->options, "bind") || mount_has_option(wanted->options, "rbind");
    if (!subvolume && !binds)
        return false;

    top += strspn(top, "/");
    size_t len = subvolume ? strcspn(top, ",") : strlen(top);
    len -= len > 0 && top[len - 1] == '/';
    char path[2 * PATH_MAX];
    snprintf(path, sizeof path, "/%.*s%s", (int)len, top, rest);

    if (subvolume)
        return strcmp(actual->type, "btrfs") == 0 && strcmp(actual->root, path) == 0;
    return ends_with(path, actual->root);
}

const char *pod_find_missing_mount(const struct mount_table *fstab, const char *node_dir,
                                   const struct mount *actual)
{
    const struct mount *wanted = find_wanted(fstab, node_dir, NULL);
    if (!wanted)
        return NULL;

    /* Without the mount, the directory is on one of the file systems above it. Its path in that
     * file system is then longer than it could be in the wanted one. */
    bool may_be_above = false;
    for (const struct mount *above = wanted; above;) {
        above = find_wanted(fstab, node_dir, above);
        const char *rest = path_below(above, node_dir);
        may_be_above |= ends_with(actual->root, rest);

        /* A bind mount whose source ends like its mount point looks the same without the mount. */
        if (strcmp(actual->root, rest) == 0 && !strstr(wanted->options, "subvol="))
            return wanted->point;
    }

    bool is_mounted =
        !may_be_above || is_in_named_directory(wanted, path_below(wanted, node_dir), actual);
    return is_mounted ? NULL : wanted->point;
}

int pod_check_mounted(const char *dir, struct why *why)
{
    const char *node_dir = getenv("QBD_NODE_DIRECTORY");
    MOUNT_TABLE fstab = mount_table_read(NODE_FSTAB);
    MOUNT_TABLE mounts = mount_table_read(MOUNT_TABLE_PATH);
    const struct mount *m = mount_table_find(&mounts, dir);

    const char *missing = node_dir && m ? pod_find_missing_mount(&fstab, node_dir, m) : NULL;
    if (!missing)
        return 0;
    return why_set(why,
                   "the node's /etc/fstab has a file system for %s, which is not mounted; run %s "
                   "on the node, and delete this pod",
                   node_dir, shell_command("mount %s", missing).s);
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
