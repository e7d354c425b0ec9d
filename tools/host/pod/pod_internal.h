/* SPDX-License-Identifier: Apache-2.0 */
/* What the files of this folder share. The names and paths must agree with the chart's hosts.yaml.
 * A result of type int is 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_HOST_POD_POD_INTERNAL_H
#define QBD_TOOLS_HOST_POD_POD_INTERNAL_H

#include "base/input/mount_table.h"
#include "base/util/text.h"
#include "tools/host/pod/pod.h"

#define POD_TEMPLATE_DIR "/etc/qbd-pod"
#define POD_SCRATCH_DIR "/run/pod" /* It lives as long as the pod, and outlasts its container. */

#define STORAGE_DAEMON_SET "qbd-storage"
#define CLIENT_DAEMON_SET "qbd-client"
#define CLUSTER_MAP "qbd-cluster"
#define LOGIN_SECRET "qbd-login"
#define METRICS_SECRET "qbd-metrics"
#define STORAGE_TOKEN_SECRET "qbd-storage-token"
#define CLIENT_TOKEN_SECRET "qbd-client-token"

/* Each path takes the namespace and a name. */
#define MAP_PATH "/api/v1/namespaces/%s/configmaps/%s"
#define SECRET_PATH "/api/v1/namespaces/%s/secrets/%s"
#define POD_PATH "/api/v1/namespaces/%s/pods/%s"
#define DAEMON_SET_PATH "/apis/apps/v1/namespaces/%s/daemonsets/%s"
/* This one takes the namespace and a component, such as "storage". */
#define PODS_PATH "/api/v1/namespaces/%s/pods?labelSelector=app.kubernetes.io/component%%3D%s"
#define NODE_PATH "/api/v1/nodes/%s"

#define ZONE_LABEL "topology.kubernetes.io/zone"

/* ---- objects.c ---- */

struct node_label {
    char s[HOST_NAME_LEN_MAX + 1];
};
/* Returns the name of the node, or a unique short form of it. It is valid in qbd and in Kubernetes,
 * and leaves room for a suffix of four characters. */
struct node_label pod_short_name(const char *node);

/* Fills the chart's template `file` with `values` and with ${OWNER}, and applies it at the path.
 * Kubernetes deletes the object when the chart is uninstalled. It takes the reference to `values`.
 * Returns the object, which the caller owns, or NULL. */
json_t *pod_apply_template(struct pod *p, const char *file, json_t *values, const char *path,
                           struct why *why);
/* Returns the decoded entries of a Secret, which are none if it is missing, or NULL. */
json_t *pod_read_secret(struct pod *p, const char *name, struct why *why);
/* Gives a Secret these entries, unless they equal `present`. */
MUST_USE int pod_write_secret(struct pod *p, const char *name, json_t *entries, json_t *present,
                              struct why *why);

/* ---- agreement.c ---- */

enum agreement { AGREEMENT_PENDING, AGREEMENT_FOUND, AGREEMENT_REACHED };

/* Reports this node's directory with a text of founding.h, unless the pods have agreed on a cluster
 * already. With AGREEMENT_REACHED, `ret_map` gets the ConfigMap's entries, which the caller owns.
 * With AGREEMENT_FOUND, this pod must found the cluster. Otherwise `why` has the reason. */
enum agreement agreement_seek(struct pod *p, const char *report, json_t **ret_map, struct why *why);

/* ---- tokens.c and login.c, for the pod of the leader ---- */

/* The entry `nodes` of each Secret maps the nodes whose pods are not ready to JSON objects. Each
 * has the host's `name`, whether that `is_known`, and usually the `id` and the text of a `token`.
 */
MUST_USE int pod_publish_tokens(struct pod *p, const struct host *h, struct why *why);
MUST_USE int pod_publish_login(struct pod *p, const struct host *h, struct why *why);
MUST_USE int pod_publish_metrics_token(struct pod *p, const struct host *h, struct why *why);

/* ---- node_checks.c ---- */

/* Fails if the node's fstab has a file system for the data directory that is not mounted. */
MUST_USE int pod_check_mounted(const char *dir, struct why *why);
/* Returns the mount point of that file system, or NULL. `node_dir` is the directory's path on the
 * node, and `actual` the mount that gives it to the pod. */
const char *pod_find_missing_mount(const struct mount_table *fstab, const char *node_dir,
                                   const struct mount *actual);
/* Fails if a provider may replace a storage node, unless the user has accepted that. */
MUST_USE int pod_check_founding(struct pod *p, struct why *why);
/* Makes the node's zone the rack of a new host. */
MUST_USE int pod_take_zone(struct pod *p, struct host *h, struct why *why);

/* ---- guard.c ---- */

/* Creates the guard of this node if it is missing, unless a drain has evicted it. */
MUST_USE int guard_keep(struct pod *p, const struct host *h, struct why *why);
/* Keeps a hold on this node while it has the only replica of a volume. */
MUST_USE int guard_keep_hold(struct pod *p, const struct host *h, struct why *why);
/* Allows the eviction of one guard if any storage host may stop, and forbids it otherwise. */
MUST_USE int guard_update_budget(struct pod *p, const struct host *h, struct why *why);
MUST_USE int guard_forbid_evictions(struct pod *p, struct why *why);

#endif
