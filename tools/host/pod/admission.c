/* SPDX-License-Identifier: Apache-2.0 */
/* Decides whether a pod may use the directories of its node, and founds or joins the cluster
 * (docs/internals/pods.md#admission).
 *
 * Invariant: a directory that is not empty is never formatted, moved or erased here. */
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "base/api/join_token.h"
#include "base/input/secret.h"
#include "base/log/log.h"
#include "base/process/shell.h"
#include "base/util/text.h"
#include "base/util/units.h"
#include "base/util/uuid.h"
#include "tools/host/pod/founding.h"
#include "tools/host/pod/pod_internal.h"
#include "tools/host/setup/address.h"
#include "tools/host/setup/data_dir.h"
#include "tools/host/setup/service.h"
#include "tools/host/joining/setup.h"

#define ADMITTED_FILE "admitted"
#define ADMINISTRATOR_TOKEN POD_SCRATCH_DIR "/token"
/* kubelet evicts pods below 15 % of free space, and images and logs need room to grow. */
#define KEPT_FREE_PERCENT 25u
#define OVERHEAD_BYTES (UINT64_C(2) << 30) /* The write-ahead log and the metadata. */
#define CAPACITY_MIN_BYTES (UINT64_C(1) << 30)

struct admission {
    struct pod *pod;
    struct host *host;
    struct new_disks *disks;

    /* What the node has. */
    bool has_joined, has_frontend, has_replica;
    bool has_data;              /* The data directory is not empty. */
    struct data_dir_label disk; /* It is read only if the host has not joined. */
    char report[NAME_MAX_BYTES];
};

/* ---- examining the node ---- */

/* Notes which daemons the host has. Fails if a process outside this pod has a daemon's address. */
static int note_daemon(void *user, const struct node_config *c, struct why *why)
{
    struct admission *a = user;
    a->has_frontend |= c->node.role == ROLE_FRONTEND;
    a->has_replica |= c->node.role == ROLE_REPLICA;

    /* The replica of an earlier pod may be stuck on a hung drive, and must not delay the others. */
    if (c->node.role == ROLE_REPLICA)
        return 0;

    struct process own;
    if (service_find_process(a->host, &c->node, &own, why) < 0)
        return -1;
    if (own.state != PROCESS_GONE || !c->node.address[0] || !address_is_taken(c->node.address))
        return 0;
    return why_set(why,
                   "a process outside this pod listens on %s, which is the address of %s; if qbd "
                   "also runs on the node itself, stop it there",
                   c->node.address, c->node.name);
}

/* Checks that the host directory was made by the chart on this node, and reports its cluster. */
static int examine_host(struct admission *a, struct why *why)
{
    struct host *h = a->host;
    if (host_load(h, why) < 0)
        return -1;

    if (!h->kubernetes_node[0])
        return why_set(why,
                       "the node's directory %s belongs to the host %s, which was installed "
                       "without this chart; to use that cluster, set the chart's value managers, "
                       "and otherwise remove that installation and move its directory away",
                       h->dir, h->name);
    if (strcmp(h->kubernetes_node, a->pod->node) != 0)
        return why_set(why,
                       "the directory %s belongs to the node %s, but this node is %s; give the "
                       "node its old name, or move the directories of qbd away if they are a copy",
                       h->dir, h->kubernetes_node, a->pod->node);

    uuid_format(&h->cluster, a->report);
    return host_each_node(h, note_daemon, a, why);
}

/* A directory that cannot be read must not count as empty. */
static int examine_data_dir(struct admission *a, struct why *why)
{
    const char *dir = a->disks->dir[0];
    FILE_WALK w = file_walk("%s", dir);
    if (w.dir)
        errno = 0;
    while (!a->has_data && file_walk_next(&w))
        a->has_data = strcmp(w.name, "lost+found") != 0;

    return errno ? why_set(why, "cannot read %s: %s", dir, strerror(errno)) : 0;
}

/* Sets a->report, unless it fails. */
static int examine(struct admission *a, struct why *why)
{
    struct host *h = a->host;
    a->has_joined = host_has_joined(h);
    if (a->has_joined && examine_host(a, why) < 0)
        return -1;

    /* The front end must also start beside a hung drive, so a known disk is left to its replica. */
    bool needs_disk = a->disks->n > 0 && (!a->has_replica || h->founding);
    if (needs_disk && examine_data_dir(a, why) < 0)
        return -1;
    if (needs_disk && !a->has_data && pod_check_mounted(a->disks->dir[0], why) < 0)
        return -1;
    if (a->has_joined)
        return 0;

    if (access(host_path(h, "nodes").s, F_OK) == 0)
        return why_set(why,
                       "the node's directory %s has daemons of qbd, but no host.json; move the "
                       "directory away, so that the node can return like a wiped one",
                       h->dir);
    if (!a->has_data) {
        TEXT_SET(a->report, REPORT_EMPTY);
        return 0;
    }

    /* The node has a disk but no host directory, so only the disk can name its cluster. */
    if (data_dir_read(h, a->disks->dir[0], &a->disk, why) < 0)
        return why_append(why, "set the chart's value storage.directory to an empty directory");
    uuid_format(&a->disk.cluster, a->report);
    return 0;
}

/* ---- a new disk ---- */

/* Unless the chart sets a capacity, the disk gets the free space that kubelet does not need. */
static int choose_capacity(struct admission *a, struct why *why)
{
    const char *dir = a->disks->dir[0];
    struct statvfs fs;
    if (a->disks->format.capacity_bytes > 0)
        return 0;
    if (statvfs(dir, &fs) < 0)
        return why_set(why, "cannot examine %s: %s", dir, strerror(errno));

    uint64_t size_bytes = (uint64_t)fs.f_blocks * fs.f_frsize;
    uint64_t free_bytes = (uint64_t)fs.f_bavail * fs.f_frsize;
    uint64_t kept_bytes = size_bytes / 100 * KEPT_FREE_PERCENT + OVERHEAD_BYTES;
    if (free_bytes < kept_bytes + CAPACITY_MIN_BYTES)
        return why_set(why,
                       "the file system of the data directory has only %s free, and %s must stay "
                       "free so that kubelet evicts no pods; free space, or set the chart's value "
                       "storage.directory or storage.capacity",
                       units_size(free_bytes).s, units_size(kept_bytes).s);

    /* The capacity is rounded down to whole MiB. */
    a->disks->format.capacity_bytes = (free_bytes - kept_bytes) >> 20 << 20;
    return 0;
}

void pod_explain_empty_directory(struct pod *p, struct new_disks *disks)
{
    struct admission a = {.pod = p, .disks = disks};
    struct why why;
    if (disks->n == 0 || examine_data_dir(&a, &why) < 0 || a.has_data)
        return;

    if (pod_check_mounted(disks->dir[0], &why) < 0 || choose_capacity(&a, &why) < 0) {
        log_warning("the data directory is empty, and %s", why.text);
        return;
    }
    log_warning(
        "the data directory is empty, but it should hold a disk. Mount that disk on the "
        "node. If the disk is lost, run: %s",
        shell_command("kubectl --namespace %s exec %s -- qbd disk add --replace --capacity %" PRIu64
                      "M %s",
                      p->kube.namespace, p->name, disks->format.capacity_bytes >> 20, disks->dir[0])
            .s);
}

/* ---- joining ---- */

static bool is_own_disk(const struct admission *a)
{
    char prefix[2 * NAME_MAX_BYTES];
    snprintf(prefix, sizeof prefix, "%s-disk", a->host->name);
    return strncmp(a->disk.name, prefix, strlen(prefix)) == 0;
}

/* The token travels on the standard input, because other processes and the audit log see arguments.
 * `read` fails if no token arrives. */
static int ask_for_administrator(const struct admission *a, struct why *why)
{
    const struct pod *p = a->pod;
    struct shell_command admit =
        shell_command("kubectl --namespace %s exec daemonset/" STORAGE_DAEMON_SET
                      " -- qbd cluster token --role %s --name %s",
                      p->kube.namespace, p->is_storage ? "storage" : "client", a->host->name);
    shell_append(&admit, " | kubectl --namespace %s exec -i %s -- sh -c %s", p->kube.namespace,
                 p->name, "umask 77; read t && echo $t >" ADMINISTRATOR_TOKEN);

    return why_set(why,
                   "the cluster already has the host %s, but this node has lost its keys. If the "
                   "node was wiped, admit it again with: %s",
                   a->host->name, admit.s);
}

/* Returns this node's entry in the Secret of its DaemonSet (pod_publish_tokens()), or NULL. */
static json_t *read_entry(struct pod *p, struct why *why)
{
    json_auto_t *secret =
        pod_read_secret(p, p->is_storage ? STORAGE_TOKEN_SECRET : CLIENT_TOKEN_SECRET, why);
    json_auto_t *nodes = json_loads(json_text(secret, "nodes"), 0, NULL);
    json_t *entry = json_object_get(nodes, p->node);

    /* A leader of 0.4 has one token for all nodes, and a waiting node would stop the upgrade. */
    if (*json_text(secret, "token"))
        return json_pack("{ss ss}", "name", pod_short_name(p->node).s, "token",
                         json_text(secret, "token"));
    if (json_flag(entry, "is_known") || *json_text(entry, "token"))
        return json_incref(entry);

    if (secret)
        why_set(why, "no leading manager has published a token for this node yet; if that lasts, "
                     "read the logs of the other storage pods");
    return NULL;
}

/* Joins with the published token. A wiped node needs an administrator's token instead, because the
 * managers refuse the published one for a name that exists. */
static int join(struct admission *a, struct why *why)
{
    struct pod *p = a->pod;
    json_auto_t *entry = read_entry(p, why);
    if (!entry || (!a->has_joined && pod_take_zone(p, a->host, why) < 0))
        return -1;

    if (!a->has_joined)
        TEXT_SET(a->host->name, json_text(entry, "name"));
    if (!a->has_joined && a->has_data && !is_own_disk(a))
        return why_set(why,
                       "the data directory holds the disk %s, which is not of this node; move it "
                       "back to its node, or move it away if it is a copy",
                       a->disk.name);

    /* After an interrupted join, the cluster knows the name and this node still has the key. */
    char token[JOIN_TOKEN_TEXT_MAX];
    bool has_key = access(host_path(a->host, "tls/client-key.pem").s, F_OK) == 0;
    bool is_wiped = !has_key && json_flag(entry, "is_known");
    if (!file_read_text(token, sizeof token, ADMINISTRATOR_TOKEN) || !secret_trim(token)[0]) {
        if (is_wiped || !*json_text(entry, "token"))
            return ask_for_administrator(a, why);
        TEXT_SET(token, json_text(entry, "token"));
    }

    bool formats_disk = a->disks->n > 0 && !a->has_data && !a->has_replica;
    if (formats_disk && choose_capacity(a, why) < 0)
        return -1;
    int err = setup_join(a->host, token, a->disks, why);
    unlink(ADMINISTRATOR_TOKEN);

    bool has_lost_disk = is_wiped && p->is_storage && !a->has_data;
    if (!err && has_lost_disk)
        log_warning("this pod is not ready until the node's old disk is replaced; qbd status names "
                    "that disk, and qbd rebuild DISK replaces it");
    return err;
}

static int found_cluster(struct admission *a, struct why *why)
{
    if (!a->has_joined)
        TEXT_SET(a->host->name, pod_short_name(a->pod->node).s);
    if (!a->has_joined && pod_take_zone(a->pod, a->host, why) < 0)
        return -1;
    if (!a->has_data && choose_capacity(a, why) < 0)
        return -1;
    return setup_init(a->host, a->disks, 0, why);
}

/* ---- the admission ---- */

static int check_cluster(const struct admission *a, const char *cluster, struct why *why)
{
    if (strcmp(a->report, REPORT_EMPTY) == 0 || strcmp(a->report, cluster) == 0)
        return 0;
    return why_set(why,
                   "this node has data of the cluster %s, but the storage nodes form the cluster "
                   "%s; find out which of them has your volumes, and see "
                   "docs/guide/kubernetes-nodes.md#start-a-pod-that-refuses-its-data",
                   a->report, cluster);
}

/* Returns 1 if this pod must found the cluster, 0 if it may use the agreed one, or -1. */
static int agree_on_cluster(struct admission *a, struct why *why)
{
    struct pod *p = a->pod;
    json_auto_t *map = NULL;
    if (p->is_storage) {
        enum agreement agreement = agreement_seek(p, a->report, &map, why);
        if (agreement != AGREEMENT_REACHED)
            return agreement == AGREEMENT_FOUND ? 1 : -1;
        return check_cluster(a, json_text(map, "cluster"), why);
    }

    /* A client pod sends no report. It only reads the result of the storage pods. */
    map = kube_call(&p->kube, "GET", NULL, why, MAP_PATH, p->kube.namespace, CLUSTER_MAP);
    if (!map && p->kube.status != KUBE_NOT_FOUND)
        return -1;
    const char *cluster = kube_text(map, "data.cluster");
    if (!cluster[0])
        return why_set(why, "the storage nodes have not formed a cluster yet; check that at least "
                            "one node has the label for storage, and read the log of its pod");
    return check_cluster(a, cluster, why);
}

static void warn_of_role(const struct admission *a)
{
    bool is_client = host_is(a->host, "client");
    if (is_client && a->pod->is_storage)
        log_warning("this node has joined as a client host, so it stores no data; see "
                    "docs/guide/kubernetes.md#choose-the-storage-nodes");
    if (!is_client && !a->pod->is_storage)
        log_warning("this node stores data, but lacks the label for storage, so no guard protects "
                    "it from a drain; see docs/guide/kubernetes.md#choose-the-storage-nodes");
}

/* A container that has crashed must also start again while the API server is down. */
static bool was_admitted(const struct admission *a)
{
    return a->has_joined && access(POD_SCRATCH_DIR "/" ADMITTED_FILE, F_OK) == 0;
}

/* Changes nothing on the node. Returns 1 if this pod must found the cluster, 0, or -1. */
static int decide(struct admission *a, struct why *why)
{
    if (examine(a, why) < 0) {
        /* The other nodes can adopt their cluster without this one, but must not found one. */
        json_auto_t *map = NULL;
        if (a->pod->is_storage)
            agreement_seek(a->pod, REPORT_UNUSABLE, &map, &(struct why){0});
        return -1;
    }

    int must_found = was_admitted(a) ? 0 : agree_on_cluster(a, why);
    return must_found > 0 && pod_check_founding(a->pod, why) < 0 ? -1 : must_found;
}

int pod_check(struct pod *p, struct host *h, struct new_disks *disks, struct why *why)
{
    return decide(&(struct admission){.pod = p, .host = h, .disks = disks}, why) < 0 ? -1 : 0;
}

int pod_admit(struct pod *p, struct host *h, struct new_disks *disks, struct why *why)
{
    struct admission a = {.pod = p, .host = h, .disks = disks};
    int must_found = decide(&a, why);
    if (must_found < 0 || was_admitted(&a))
        return must_found;

    TEXT_SET(h->kubernetes_node, p->node);
    bool is_complete = a.has_frontend && (a.has_replica || host_is(h, "client"));

    /* The founder also waits until the ConfigMap records its cluster, on a later attempt. */
    if (must_found || h->founding) {
        if (found_cluster(&a, why) < 0)
            return -1;
        return why_set(why, "the other nodes must accept the new cluster");
    }

    if (!is_complete && join(&a, why) < 0)
        return -1;

    warn_of_role(&a);

    /* The file only saves a later check, so a full disk is no failure. */
    (void)!file_replace(POD_SCRATCH_DIR, ADMITTED_FILE, 0644, "%s", a.report);
    return 0;
}
