/* SPDX-License-Identifier: Apache-2.0 */
/* Lets the storage pods agree on one cluster, through a ConfigMap
 * (docs/internals/pods.md#founding).
 *
 * Invariants:
 * - Each change names the version of the ConfigMap that it was decided on. Two pods therefore never
 *   both become the founder.
 * - A report has the UID of its pod as its key, so it never counts for a later pod.
 * - The entry "cluster" never changes. It can only be lost with the ConfigMap. */
#include "base/log/log.h"
#include "tools/host/pod/founding.h"
#include "tools/host/pod/pod_internal.h"

struct collection {
    json_t *entries; /* The next entries of the ConfigMap. */
    json_t *reports; /* The same reports by the names of their nodes. */
    size_t n_nodes;
};

/* Returns the cluster's ConfigMap, which it creates if it is missing, or NULL. */
static json_t *open_map(struct pod *p, struct why *why)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, MAP_PATH, p->kube.namespace, CLUSTER_MAP);

    json_t *map = kube_call(&p->kube, "GET", NULL, why, "%s", path);
    if (map || p->kube.status != KUBE_NOT_FOUND)
        return map;
    return pod_apply_template(p, "cluster.yaml", json_object(), path, why);
}

static int count_nodes(struct pod *p, size_t *ret, struct why *why)
{
    json_auto_t *set = kube_call(&p->kube, "GET", NULL, why, DAEMON_SET_PATH, p->kube.namespace,
                                 STORAGE_DAEMON_SET);
    if (!set)
        return -1;

    bool is_current = json_equal(kube_member(set, "metadata.generation"),
                                 kube_member(set, "status.observedGeneration"));
    if (!is_current)
        return why_set(why, "Kubernetes has not counted the storage nodes yet");
    *ret = json_count(json_object_get(set, "status"), "desiredNumberScheduled");
    return 0;
}

/* Gathers the reports of the present storage pods, with `own` as that of this pod. The reports of
 * earlier pods are dropped. */
static int collect_reports(struct pod *p, json_t *old_entries, const char *own,
                           struct collection *c, struct why *why)
{
    json_auto_t *pods =
        kube_call(&p->kube, "GET", NULL, why, PODS_PATH, p->kube.namespace, "storage");
    if (!pods || count_nodes(p, &c->n_nodes, why) < 0)
        return -1;

    json_t *items = json_object_get(pods, "items"), *pod;
    size_t i;
    json_array_foreach(items, i, pod) {
        const char *uid = kube_text(pod, "metadata.uid"), *node = kube_text(pod, "spec.nodeName");
        if (kube_is_terminating(pod) || !node[0])
            continue;

        const char *report = strcmp(uid, p->uid) == 0 ? own : json_text(old_entries, uid);
        json_put_text(c->reports, node, report);
        if (report[0])
            json_put_text(c->entries, uid, report);
    }

    return json_object_get(c->entries, p->uid) ? 0 : why_set(why, "this pod is being deleted");
}

/* `map` still has the version that was read, so the update fails if another pod was faster. */
static int store(struct pod *p, json_t *map, json_t *entries, struct why *why)
{
    if (json_equal(json_object_get(map, "data"), entries))
        return 0;

    json_object_set(map, "data", entries);
    json_auto_t *stored =
        kube_call(&p->kube, "PUT", json_incref(map), why, MAP_PATH, p->kube.namespace, CLUSTER_MAP);
    if (p->kube.status == KUBE_CONFLICT)
        why_set(why, "the storage nodes are reporting whether they have data of qbd");
    return stored ? 0 : -1;
}

enum agreement agreement_seek(struct pod *p, const char *report, json_t **ret_map, struct why *why)
{
    json_auto_t *map = open_map(p, why);
    if (!map)
        return AGREEMENT_PENDING;

    json_t *old_entries = json_object_get(map, "data");
    if (json_text(old_entries, "cluster")[0]) {
        *ret_map = json_incref(old_entries);
        return AGREEMENT_REACHED;
    }

    json_auto_t *entries = json_object(), *reports = json_object();
    struct collection c = {entries, reports, 0};
    if (collect_reports(p, old_entries, report, &c, why) < 0)
        return AGREEMENT_PENDING;

    const char *cluster;
    enum founding_step step = founding_decide(reports, c.n_nodes, &cluster, why);

    /* The decision is stored in the same update as the report, so only one pod can found. */
    if (step == FOUNDING_CREATE)
        json_put_text(entries, p->uid, REPORT_FOUNDING);
    if (step == FOUNDING_ADOPT) {
        json_object_clear(entries);
        json_put_text(entries, "cluster", cluster);
    }

    if (store(p, map, entries, why) < 0 || step == FOUNDING_WAIT)
        return AGREEMENT_PENDING;
    if (step == FOUNDING_CREATE)
        return AGREEMENT_FOUND;

    log_info("the storage nodes form the cluster %s", cluster);
    *ret_map = json_incref(entries);
    return AGREEMENT_REACHED;
}
