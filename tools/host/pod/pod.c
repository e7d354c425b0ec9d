/* SPDX-License-Identifier: Apache-2.0 */
/* See pod.h. */
#include <stdlib.h>
#include <unistd.h>

#include "base/rpc/findings.h"
#include "base/util/uuid.h"
#include "tools/host/pod/pod_internal.h"

#define REFUSAL_LASTS_MS 60000u

int pod_open(struct pod *p, struct why *why)
{
    p->name = getenv("QBD_POD");
    p->uid = getenv("QBD_POD_UID");
    p->node = getenv(NODE_VARIABLE);
    if (!p->name || !p->uid || !p->node)
        return why_set(why,
                       "--kubernetes needs the variables QBD_POD, QBD_POD_UID and " NODE_VARIABLE
                       ", which the Helm chart sets");
    return kube_open(&p->kube, why);
}

/* Writes the leader and its pod into the ConfigMap. The command that opens the web page finds the
 * pod there, and the other pods see there that the leader has a pod. */
static int record_leader(struct pod *p, json_t *map, const char *manager, struct why *why)
{
    if (json_text_is(map, "leader-pod", p->name) && json_text_is(map, "leader", manager))
        return 0;

    json_t *patch = json_pack("{s{ss ss}}", "data", "leader-pod", p->name, "leader", manager);
    json_auto_t *reply =
        kube_call(&p->kube, "PATCH", patch, why, MAP_PATH, p->kube.namespace, CLUSTER_MAP);
    return reply ? 0 : -1;
}

/* Leaves the cause for the host's reporter, so that the status shows it. NULL withdraws it. The
 * first failure may only be a change of the leader, so a cause counts when it repeats. */
static void note_refusal(struct pod *p, const struct host *h, const struct why *cause)
{
    bool repeats = cause && strcmp(cause->text, p->refusal.text) == 0;
    p->refusal = cause ? *cause : (struct why){""};
    if (!cause)
        unlink(host_path(h, FINDINGS_POD_FILE).s);
    if (!repeats)
        return;

    /* The host reports a directory that it cannot write by itself. */
    json_auto_t *findings = json_pack("{so}", FINDING_VALUES, json_lossy_string(cause->text));
    (void)!node_json_save(h->dir, FINDINGS_POD_FILE, findings, &(struct why){0});
}

/* Applies the backups of the chart's values, once for each text in the life of this pod.
 * A change of the values is the operator's confirmation. */
static int apply_config(struct pod *p, const struct host *h, struct why *why)
{
    json_auto_t *config = json_load_file(POD_TEMPLATE_DIR "/config.json", 0, NULL);
    if (!config || json_equal(config, p->applied_config))
        return 0;

    json_auto_t *reply = host_call(h, "POST", "/v1/config", json_incref(config), why);
    json_t *failure = json_array_get(json_object_get(reply, "failed"), 0);
    if (failure)
        why_set(why, "%s", kube_text(failure, "error.message"));
    if (!reply || failure)
        return -1;

    if (json_flag(reply, "complete")) {
        json_decref(p->applied_config);
        p->applied_config = json_incref(config);
    }
    return 0;
}

int pod_maintain(struct pod *p, const struct host *h, struct why *why)
{
    bool has_failed = guard_keep(p, h, why) < 0;

    /* If the ConfigMap was lost, this reports the running cluster again. */
    char cluster[37];
    json_auto_t *map = NULL;
    if (agreement_seek(p, uuid_format(&h->cluster, cluster), &map, why) != AGREEMENT_REACHED)
        return -1;
    if (!json_text_is(map, "cluster", cluster))
        return why_set(why,
                       "this host runs in the cluster %s, but the storage nodes have chosen %s",
                       cluster, json_text(map, "cluster"));

    char own_manager[2 * NAME_MAX_BYTES];
    snprintf(own_manager, sizeof own_manager, "%s-manager", h->name);
    json_auto_t *catalog = host_call(h, "GET", "/v1/catalog", NULL, &(struct why){0});
    const char *leader = json_text(catalog, "leader");
    if (leader[0])
        has_failed |= guard_keep_hold(p, h, why) < 0;

    if (strcmp(leader, own_manager) == 0) {
        has_failed |= record_leader(p, map, leader, why) < 0;
        has_failed |= guard_update_budget(p, h, why) < 0;
        has_failed |= pod_publish_tokens(p, h, why) < 0;
        has_failed |= pod_publish_login(p, h, why) < 0;
        has_failed |= pod_publish_metrics_token(p, h, why) < 0;

        bool is_refused = apply_config(p, h, why) < 0;
        note_refusal(p, h, is_refused ? why : NULL);
        if (is_refused)
            return why_append(why, "the chart's values `backup` are not in effect");
        return has_failed ? -1 : 0;
    }
    note_refusal(p, h, NULL);

    /* Only the pod of the leader updates the budget. Without one, no drain may be allowed. */
    if (!leader[0] || !json_text_is(map, "leader", leader))
        has_failed |= guard_forbid_evictions(p, why) < 0;
    return has_failed ? -1 : 0;
}

bool pod_is_uninstalled(struct pod *p)
{
    struct kube *k = &p->kube;
    struct why ignored;
    json_auto_t *set =
        kube_call(k, "GET", NULL, &ignored, DAEMON_SET_PATH, k->namespace, STORAGE_DAEMON_SET);

    /* Kubernetes deletes the pods of a namespace before its other objects. */
    json_auto_t *namespace =
        set ? kube_call(k, "GET", NULL, &ignored, "/api/v1/namespaces/%s", k->namespace) : NULL;
    if (kube_is_terminating(set) || kube_is_terminating(namespace) || k->status == KUBE_NOT_FOUND)
        return true;

    /* An uninstallation also deletes the pod's account and its rights. An API server that is
     * starting gives the same answers, but only briefly. */
    bool is_refused = k->status == KUBE_UNAUTHORIZED || k->status == KUBE_FORBIDDEN;
    if (!is_refused || !p->refused_since_ms)
        p->refused_since_ms = is_refused ? clock_now_ms() : 0;
    return is_refused && clock_now_ms() >= p->refused_since_ms + REFUSAL_LASTS_MS;
}

int pod_abandon(struct pod *p, struct why *why)
{
    json_t *options =
        json_pack("{si s{ss}}", "gracePeriodSeconds", 0, "preconditions", "uid", p->uid);
    json_auto_t *reply =
        kube_call(&p->kube, "DELETE", options, why, POD_PATH, p->kube.namespace, p->name);
    return reply ? 0 : -1;
}
