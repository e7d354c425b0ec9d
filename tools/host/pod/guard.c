/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps a drain from taking a storage node that the cluster needs (docs/internals/pods.md#drains).
 *
 * A drain ignores DaemonSets, so each storage node also has a guard pod. One PodDisruptionBudget
 * covers all guards and storage pods, and allows at most one of them to be missing. Kubernetes
 * counts evictions atomically, so two drains at the same time cannot both succeed.
 *
 * A volume with one replica concerns only its own node, which gets a hold that no drain can evict.
 */
#include <stdlib.h>
#include <unistd.h>

#include "tools/host/pod/pod_internal.h"

#define BUDGET_PATH "/apis/policy/v1/namespaces/%s/poddisruptionbudgets/qbd-guard"
#define HOLDS_PATH "/apis/policy/v1/namespaces/%s/poddisruptionbudgets/qbd-hold"
#define MANAGER_LABEL "csi.qbd/manager"
#define PODS_PER_NODE 2
#define FORBIDS_ALL INT32_MAX /* As the budget's minAvailable. */
/* Some tools cordon a node only after they have evicted its pods. */
#define CORDON_WAIT_MS (5 * 60000u)
#define UNPROCESSABLE 422

/* ---- the guard of this node ---- */

/* Returns 1 if a drain may have evicted the guard and may still be running, 0, or -1. */
static int is_drained(struct pod *p, struct why *why)
{
    json_auto_t *node = kube_call(&p->kube, "GET", NULL, why, NODE_PATH, p->node);
    if (!node)
        return -1;

    /* On a cordoned node, the cordon alone decides, so the guard returns as soon as it ends. */
    if (json_is_true(kube_member(node, "spec.unschedulable"))) {
        p->guard_seen_ms = 0;
        return 1;
    }

    /* Without a cordon, a guard that has vanished recently may still have been evicted. */
    return p->guard_seen_ms > 0 && clock_now_ms() < p->guard_seen_ms + CORDON_WAIT_MS;
}

/* kubelet does not start such a pod again, for example after a shutdown of the node. */
static bool has_ended(json_t *pod)
{
    const char *phase = kube_text(pod, "status.phase");
    return strcmp(phase, "Failed") == 0 || strcmp(phase, "Succeeded") == 0;
}

static int delete_guard(struct pod *p, const char *path, struct why *why)
{
    p->guard_seen_ms = 0;
    json_auto_t *reply = kube_call(&p->kube, "DELETE", NULL, why, "%s", path);
    return reply ? 0 : -1;
}

/* The Service for the metrics selects the guards with this label. */
static int label_guard(struct pod *p, const struct host *h, json_t *guard, const char *path,
                       struct why *why)
{
    /* A promotion changes the role while this process runs. */
    bool has_manager = access(host_path(h, "nodes/%s-manager", h->name).s, F_OK) == 0;
    const char *value = has_manager ? "true" : "false";
    if (json_text_is(kube_member(guard, "metadata.labels"), MANAGER_LABEL, value))
        return 0;

    json_t *patch = json_pack("{s{s{ss}}}", "metadata", "labels", MANAGER_LABEL, value);
    json_auto_t *reply = kube_call(&p->kube, "PATCH", patch, why, "%s", path);
    return reply ? 0 : -1;
}

int guard_keep(struct pod *p, const struct host *h, struct why *why)
{
    char name[KUBE_NAME_BYTES], path[PATH_MAX];
    snprintf(name, sizeof name, "qbd-guard-%s", pod_short_name(p->node).s);
    snprintf(path, sizeof path, POD_PATH, p->kube.namespace, name);

    json_auto_t *guard = kube_call(&p->kube, "GET", NULL, why, "%s", path);
    if (!guard && p->kube.status != KUBE_NOT_FOUND)
        return -1;
    if (kube_is_terminating(guard))
        return 0;

    if (has_ended(guard))
        return delete_guard(p, path, why);

    if (guard) {
        p->guard_seen_ms = clock_now_ms();

        /* A rollback does not replace this pod, so the guard may still have the broken image. */
        if (p->has_applied_guard && kube_is_ready(guard))
            return label_guard(p, h, guard, path, why);
    } else {
        /* An evicted guard must stay away, because its absence blocks the drains of other nodes. */
        int drained = is_drained(p, why);
        if (drained != 0)
            return drained < 0 ? -1 : 0;
    }

    /* After an upgrade, this gives the guard the new image. Other changes need a new pod. */
    json_t *values = json_pack("{ss ss}", "NAME", name, "NODE", p->node);
    json_auto_t *applied = pod_apply_template(p, "guard.yaml", values, path, why);
    if (guard && p->kube.status == UNPROCESSABLE && !p->has_applied_guard)
        return delete_guard(p, path, why);

    p->has_applied_guard |= applied != NULL;
    return applied ? 0 : -1;
}

int guard_keep_hold(struct pod *p, const struct host *h, struct why *why)
{
    char name[KUBE_NAME_BYTES], path[PATH_MAX];
    snprintf(path, sizeof path, "/v1/hosts/%s/ok-to-stop?poll=false", h->name);
    json_auto_t *verdict = host_call(h, "GET", path, NULL, why);
    bool is_needed = json_count(verdict, "single_replica_count") > 0;
    if (!verdict)
        return -1;

    snprintf(name, sizeof name, "qbd-hold-%s", pod_short_name(p->node).s);
    snprintf(path, sizeof path, POD_PATH, p->kube.namespace, name);
    json_auto_t *hold = kube_call(&p->kube, "GET", NULL, why, "%s", path);
    if (!hold && p->kube.status != KUBE_NOT_FOUND)
        return -1;
    if (kube_is_terminating(hold) || (is_needed ? kube_is_ready(hold) : !hold))
        return 0;

    if (hold && (!is_needed || has_ended(hold))) {
        json_auto_t *reply = kube_call(&p->kube, "DELETE", NULL, why, "%s", path);
        return reply ? 0 : -1;
    }

    /* An administrator deletes the hold of a cordoned node to drain it all the same. */
    json_auto_t *node = kube_call(&p->kube, "GET", NULL, why, NODE_PATH, p->node);
    if (!node || json_is_true(kube_member(node, "spec.unschedulable")))
        return node ? 0 : -1;

    json_t *values = json_pack("{ss ss}", "NAME", name, "NODE", p->node);
    json_auto_t *applied = pod_apply_template(p, "hold.yaml", values, path, why);
    return applied ? 0 : -1;
}

/* ---- the budget ---- */

/* `reason` becomes an annotation, because the error of a blocked drain does not explain itself. */
static int set_budget(struct pod *p, json_t *budget, int64_t min_available, const char *reason,
                      struct why *why)
{
    bool is_same =
        json_integer_value(kube_member(budget, "spec.minAvailable")) == min_available &&
        json_text_is(kube_member(budget, "metadata.annotations"), "csi.qbd/reason", reason);
    if (is_same)
        return 0;

    json_auto_t *text = json_lossy_string(reason);
    char *quoted = json_dumps(text, JSON_ENCODE_ANY), path[PATH_MAX];
    json_t *values = json_pack("{so ss}", "MIN_AVAILABLE",
                               json_sprintf("%lld", (long long)min_available), "REASON", quoted);
    free(quoted);

    snprintf(path, sizeof path, BUDGET_PATH, p->kube.namespace);
    json_auto_t *applied = pod_apply_template(p, "budget.yaml", values, path, why);
    return applied ? 0 : -1;
}

/* A drained node may never return, and the last manager would take the key of the CA with it. */
static int check_managers(json_t *hosts, struct why *why)
{
    unsigned n_up = 0;
    json_t *host;
    size_t i;
    json_array_foreach(hosts, i, host)
        n_up += json_text_is(host, "role", "manager") && !json_text_is(host, "state", "down");

    if (n_up > 1)
        return 0;
    return why_set(why, "only one host runs a manager; remove the lost hosts, and run qbd host "
                        "promote on their successors");
}

/* Fails if a storage host that runs must not stop, unless one of the holds says that. */
static int check_hosts(const struct host *h, uint64_t n_holds, struct why *why)
{
    json_auto_t *hosts = host_call(h, "GET", "/v1/hosts", NULL, why);
    if (!hosts)
        return -1;

    bool has_polled = false;
    json_t *host;
    size_t i;
    json_array_foreach(hosts, i, host) {
        if (json_text_is(host, "role", "client") || json_text_is(host, "state", "down"))
            continue;

        /* Only the first request makes the leader ask all daemons. */
        char path[2 * NAME_MAX_BYTES];
        snprintf(path, sizeof path, "/v1/hosts/%s/ok-to-stop%s", json_text(host, "name"),
                 has_polled ? "?poll=false" : "");
        has_polled = true;

        json_auto_t *verdict = host_call(h, "GET", path, NULL, why);
        if (!verdict)
            return -1;
        if (json_flag(verdict, "ok_without_single_replicas") && !json_flag(verdict, "ok") &&
            n_holds > 0)
            n_holds--;
        else if (!json_flag(verdict, "ok"))
            return why_set(why, "%s", json_text(verdict, "message"));
    }
    return check_managers(hosts, why);
}

/* With a further pod, the budget would allow two evictions. */
static int check_pods(json_t *budget, int64_t n_pods, struct why *why)
{
    int64_t n_present = json_integer_value(kube_member(budget, "status.expectedPods"));
    if (n_present > n_pods)
        return why_set(why, "a node that is no storage node still has a guard; delete that pod");
    if (n_present < n_pods)
        return why_set(why, "a storage node lacks its guard or its pod, for example because it is "
                            "drained; uncordon or delete that node");
    return 0;
}

int guard_update_budget(struct pod *p, const struct host *h, struct why *why)
{
    const char *namespace = p->kube.namespace;
    json_auto_t *budget = kube_call(&p->kube, "GET", NULL, why, BUDGET_PATH, namespace);
    json_auto_t *set =
        kube_call(&p->kube, "GET", NULL, why, DAEMON_SET_PATH, namespace, STORAGE_DAEMON_SET);
    if (!set)
        return -1;

    json_auto_t *holds = kube_call(&p->kube, "GET", NULL, why, HOLDS_PATH, namespace);
    uint64_t n_holds = json_count(json_object_get(holds, "status"), "currentHealthy");

    struct why obstacle;
    int64_t n_pods =
        PODS_PER_NODE * json_integer_value(kube_member(set, "status.desiredNumberScheduled"));
    if (check_hosts(h, n_holds, &obstacle) < 0 || check_pods(budget, n_pods, &obstacle) < 0)
        return set_budget(p, budget, FORBIDS_ALL, obstacle.text, why);
    return set_budget(p, budget, n_pods - 1, "one storage node may stop if all pods are ready",
                      why);
}

int guard_forbid_evictions(struct pod *p, struct why *why)
{
    json_auto_t *budget = kube_call(&p->kube, "GET", NULL, why, BUDGET_PATH, p->kube.namespace);
    if (json_integer_value(kube_member(budget, "spec.minAvailable")) == FORBIDS_ALL)
        return 0;
    return set_budget(p, budget, FORBIDS_ALL, "no storage pod has the leading manager", why);
}
