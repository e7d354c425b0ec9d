/* SPDX-License-Identifier: Apache-2.0 */
/* What a host does because it runs in a pod of the Helm chart (docs/internals/pods.md).
 * A result of type int is 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_HOST_POD_POD_H
#define QBD_TOOLS_HOST_POD_POD_H

#include "tools/lib/kubernetes/kube.h"
#include "tools/host/setup/nodes.h"

/* A zeroed struct with `is_storage` is ready for pod_open(). */
struct pod {
    /* A storage pod has the rights for all that follows. A client pod can only join. */
    bool is_storage;
    const char *name, *uid, *node; /* From $QBD_POD, $QBD_POD_UID and $QBD_NODE. */
    struct kube kube;

    /* The rest is what pod_maintain() remembers between its calls. */
    bool has_applied_guard;
    uint64_t guard_seen_ms; /* When the guard last existed, or 0 if no drain can be under way. */
    char password[64];      /* The driver's password, which has worked at verified_ms. */
    uint64_t verified_ms;
    json_t *applied_config;    /* Or NULL. */
    struct why refusal;        /* Why the last attempt to apply it has failed, or "". */
    uint64_t refused_since_ms; /* For pod_is_uninstalled(), or 0. */
};

/* Sends no request. A process must call it again after a fork. */
MUST_USE int pod_open(struct pod *p, struct why *why);

/* Returns 0 if the directories of the node are empty or belong to the pods' cluster. It changes
 * nothing in them. Otherwise it is like pod_admit(). */
MUST_USE int pod_check(struct pod *p, struct host *h, struct new_disks *disks, struct why *why);

/* Takes the next step toward a host directory whose daemons may run: it founds the cluster, joins
 * it, or checks the data of an earlier pod. It erases nothing. Returns 0 if the daemons may run.
 * Otherwise `why` says what it waits for, or what an administrator must do, so call it again.
 *
 * `h` and `disks` have the choices of the command line. Call it in a process of its own, because it
 * may lock the host directory and handle signals like qbd cluster join. */
MUST_USE int pod_admit(struct pod *p, struct host *h, struct new_disks *disks, struct why *why);

/* Logs what to do if the data directory of a storage host is empty. It may hang with the drive. */
void pod_explain_empty_directory(struct pod *p, struct new_disks *disks);

/* Keeps the objects in Kubernetes up to date that the cluster needs. Call it every few seconds in a
 * storage pod whose host runs. It continues after a failure, and reports the last one. */
MUST_USE int pod_maintain(struct pod *p, const struct host *h, struct why *why);

/* Returns true if no pod will replace this one, because the chart or its namespace is deleted.
 * Call it repeatedly, because a refusal of the API server counts only if it lasts. */
bool pod_is_uninstalled(struct pod *p);
/* Deletes this storage pod by force, so that its successor starts although this one cannot end. */
MUST_USE int pod_abandon(struct pod *p, struct why *why);

#endif
