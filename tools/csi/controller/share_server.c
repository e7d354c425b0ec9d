/* SPDX-License-Identifier: Apache-2.0 */
/* See share_server.h. */
#include "tools/csi/controller/share_server.h"

#include <arpa/inet.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/log/log.h"
#include "base/util/must.h"
#include "tools/csi/controller/share_access.h"
#include "tools/csi/service.h"

#define VOLUMES "/api/v1/persistentvolumes"
#define POD_PATH "/api/v1/namespaces/%s" SHARE_NAMESPACE_SUFFIX "/pods/" SHARE_NAME_PREFIX "%s-0"
#define SHARE_LABEL "csi.qbd/share"
#define NODE_ADDRESSES_MAX 16u /* A kubelet must not be able to make the policy too large. */

/* The objects are created in this order, and deleted in the reverse order. The PersistentVolume
 * thus marks every server of which a part exists, and no pod runs without its policy. */
enum part { PART_VOLUME, PART_CLAIM, PART_POLICY, PART_NODES, PART_SERVICE, PART_PODS, N_PARTS };

static const struct {
    const char *api, *resource; /* The template has the name of the resource. */
} parts[N_PARTS] = {
    [PART_VOLUME] = {"/api/v1", "persistentvolumes"},
    [PART_CLAIM] = {"/api/v1", "persistentvolumeclaims"},
    [PART_POLICY] = {"/apis/networking.k8s.io/v1", "networkpolicies"},
    [PART_NODES] = {"/api/v1", "configmaps"},
    [PART_SERVICE] = {"/api/v1", "services"},
    [PART_PODS] = {"/apis/apps/v1", "statefulsets"},
};

struct path {
    char s[512];
};

/* ---- single objects ---- */

static struct path path_of(const struct share_servers *s, enum part part, const char *id)
{
    struct path path;
    if (part == PART_VOLUME)
        snprintf(path.s, sizeof path.s, VOLUMES "/" SHARE_NAME_PREFIX "%s", id);
    else
        snprintf(path.s, sizeof path.s,
                 "%s/namespaces/%s" SHARE_NAMESPACE_SUFFIX "/%s/" SHARE_NAME_PREFIX "%s",
                 parts[part].api, s->kube.namespace, parts[part].resource, id);
    return path;
}

/* Sends a GET or a DELETE. *ret is NULL if the object does not exist. */
static int ask_part(struct share_servers *s, const char *method, enum part part, const char *id,
                    json_t **ret, struct why *why)
{
    *ret = kube_call(&s->kube, method, NULL, why, "%s", path_of(s, part, id).s);
    return *ret || s->kube.status == KUBE_NOT_FOUND ? 0 : -1;
}

static int delete_part(struct share_servers *s, enum part part, const char *id, struct why *why)
{
    json_auto_t *reply = NULL;
    return ask_part(s, "DELETE", part, id, &reply, why);
}

/* Takes the reference to `variables`, which is an object. Each of them enters the template as JSON,
 * so that no value can change the structure. Returns the stored object, or NULL. */
static json_t *apply_part(struct share_servers *s, enum part part, const char *id,
                          json_t *variables, struct why *why)
{
    json_auto_t *owned = variables;
    json_t *texts = json_pack("{ss}", "ID", id), *value;
    const char *key;
    json_object_foreach(owned, key, value) {
        char *text = json_dumps(value, JSON_ENCODE_ANY | JSON_ENSURE_ASCII);
        if (!text)
            must_fail();
        json_put_text(texts, key, text);
        free(text);
    }

    char template[PATH_MAX];
    snprintf(template, sizeof template, "%s/%s", s->templates, parts[part].resource);
    char *yaml = kube_fill_template(template, texts, why);
    json_t *stored = yaml ? kube_apply(&s->kube, yaml, why, "%s", path_of(s, part, id).s) : NULL;
    free(yaml);
    return stored;
}

/* Releases the result of apply_part(), and returns 0 or -1. */
static int outcome(json_t *stored)
{
    int rc = stored ? 0 : -1;
    json_decref(stored);
    return rc;
}

/* ---- the nodes that may connect ---- */

/* A kubelet writes the addresses of its own node, so `text` may be anything. It may have a prefix
 * length, which is ignored. */
static void add_peer(json_t *peers, const char *text)
{
    char address[INET6_ADDRSTRLEN];
    struct in6_addr binary;
    snprintf(address, sizeof address, "%.*s", (int)strcspn(text, "/"), text);

    int family = strchr(address, ':') ? AF_INET6 : AF_INET;
    if (inet_pton(family, address, &binary) != 1)
        return;
    if (family == AF_INET6 && IN6_IS_ADDR_V4MAPPED(&binary))
        return;

    inet_ntop(family, &binary, address, sizeof address);
    json_t *cidr = json_sprintf("%s/%d", address, family == AF_INET ? 32 : 128);
    json_array_append_new(peers, json_pack("{s{so}}", "ipBlock", "cidr", cidr));
}

/* In an overlay network, a node reaches the pods of another node from its tunnel's address. */
static void add_tunnels(json_t *peers, json_t *node)
{
    static const char *const calico_keys[] = {
        "projectcalico.org/IPv4IPIPTunnelAddr",
        "projectcalico.org/IPv4VXLANTunnelAddr",
        "projectcalico.org/IPv6VXLANTunnelAddr",
        "projectcalico.org/IPv4WireguardInterfaceAddr",
        "projectcalico.org/IPv6WireguardInterfaceAddr",
    };

    json_t *annotations = kube_member(node, "metadata.annotations");
    for (size_t i = 0; i < ARRAY_LEN(calico_keys); i++)
        add_peer(peers, json_text_or(annotations, calico_keys[i], ""));

    /* flannel uses the first address of the node's range. In other networks, a pod may have it. */
    if (json_object_get(annotations, "flannel.alpha.coreos.com/backend-type"))
        add_peer(peers, kube_text(node, "spec.podCIDR"));
}

static int apply_policy(struct share_servers *s, const char *id, json_t *users, struct why *why)
{
    json_auto_t *peers = json_array();
    json_t *user;
    size_t i;
    json_array_foreach(users, i, user) {
        json_auto_t *node = kube_call(&s->kube, "GET", NULL, why, "/api/v1/nodes/%s",
                                      kube_text(user, "spec.nodeName"));
        if (!node && s->kube.status != KUBE_NOT_FOUND)
            return -1;

        json_t *addresses = kube_member(node, "status.addresses");
        for (size_t j = 0; j < min_u64(json_array_size(addresses), NODE_ADDRESSES_MAX); j++)
            add_peer(peers, kube_text(json_array_get(addresses, j), "address"));
        add_tunnels(peers, node);
    }

    /* A rule without peers would admit everyone. */
    json_t *rules = json_array();
    if (json_array_size(peers) > 0)
        json_array_append_new(
            rules, json_pack("{sO s[{si}]}", "from", peers, "ports", "port", CSI_SHARE_PORT));
    return outcome(apply_part(s, PART_POLICY, id, json_pack("{so}", "RULES", rules), why));
}

static int apply_nodes(struct share_servers *s, const char *id, json_t *users, struct why *why)
{
    json_t *list = share_access_list(&s->kube, users, id, why);
    if (!list)
        return -1;

    const char *access = strstr(json_string_value(list), MACHINE_NAME_ANY) ? "open" : "secret";
    json_t *variables = json_pack("{so ss}", "NODES", list, "ACCESS", access);
    json_auto_t *map = apply_part(s, PART_NODES, id, variables, why);
    if (!map)
        return -1;

    /* kubelet passes a changed ConfigMap on within a minute, but at once if the pod changes too. */
    json_t *patch = json_pack("{s{s{ss}}}", "metadata", "annotations", "csi.qbd/nodes-version",
                              kube_text(map, "metadata.resourceVersion"));
    json_auto_t *pod = kube_call(&s->kube, "PATCH", patch, why, POD_PATH, s->kube.namespace, id);
    return pod || s->kube.status == KUBE_NOT_FOUND ? 0 : -1;
}

int share_server_admit(struct share_servers *s, const char *id, json_t *users, struct why *why)
{
    return apply_policy(s, id, users, why) < 0 ? -1 : apply_nodes(s, id, users, why);
}

/* ---- the server's storage ---- */

/* Kubernetes neither revives an object whose deletion has begun, nor binds a released volume again.
 * Both objects must then disappear, and they stay for as long as the pod does. */
static int clear_broken_storage(struct share_servers *s, const char *id, struct why *why)
{
    json_auto_t *volume = NULL;
    json_auto_t *claim = NULL;
    if (ask_part(s, "GET", PART_VOLUME, id, &volume, why) < 0 ||
        ask_part(s, "GET", PART_CLAIM, id, &claim, why) < 0)
        return -1;

    bool is_deleted = kube_is_terminating(volume) || kube_is_terminating(claim);
    bool is_unbound = strcmp(kube_text(volume, "status.phase"), "Released") == 0 ||
                      strcmp(kube_text(claim, "status.phase"), "Lost") == 0;
    if (!is_deleted && !is_unbound)
        return 0;

    if (delete_part(s, PART_PODS, id, why) < 0 || delete_part(s, PART_CLAIM, id, why) < 0 ||
        delete_part(s, PART_VOLUME, id, why) < 0)
        return -1;
    return why_set(why,
                   "its previous server " SHARE_NAME_PREFIX
                   "%s in the namespace %s" SHARE_NAMESPACE_SUFFIX " is still being deleted",
                   id, s->kube.namespace);
}

/* The server's PersistentVolume is the user's, for one node. It has the same file system, keys and
 * size. When the size rises, the server's kubelet lets the node plugin grow the file system. */
static int apply_storage(struct share_servers *s, const char *id, json_t *user, struct why *why)
{
    json_auto_t *user_volume = kube_call(&s->kube, "GET", NULL, why, VOLUMES "/%s",
                                         kube_text(user, "spec.source.persistentVolumeName"));
    if (!user_volume || clear_broken_storage(s, id, why) < 0)
        return -1;

    json_t *source = kube_member(user_volume, "spec.csi");
    if (!json_text_is(source, "volumeHandle", id))
        return why_set(why, "the PersistentVolume %s of its VolumeAttachment has another volume",
                       kube_text(user_volume, "metadata.name"));
    json_put_text(source, "volumeHandle", csi_plain_id(id));

    /* NFS clients rely on a new or renamed file being durable, but nfs-ganesha syncs no directory.
     * It does not sync its records of the clients either. */
    json_t *options = json_pack("[s]", "dirsync");
    json_array_extend(options, kube_member(user_volume, "spec.mountOptions"));

    json_t *variables = json_pack("{sO so ss}", "SOURCE", source, "MOUNT_OPTIONS", options, "SIZE",
                                  kube_text(user_volume, "spec.capacity.storage"));
    if (outcome(apply_part(s, PART_VOLUME, id, variables, why)) < 0)
        return -1;
    return outcome(apply_part(s, PART_CLAIM, id, json_object(), why));
}

/* ---- whole servers ---- */

/* A mount cannot change its address. Returns the one that the nodes have got, or "". */
static const char *published_address(json_t *users)
{
    json_t *user;
    size_t i;
    json_array_foreach(users, i, user) {
        const char *address = share_access_address(user);
        if (*address)
            return address;
    }
    return "";
}

int share_server_apply(struct share_servers *s, const char *id, json_t *users,
                       struct share_address *ret, struct why *why)
{
    if (apply_storage(s, id, json_array_get(users, 0), why) < 0 ||
        share_server_admit(s, id, users, why) < 0)
        return -1;

    json_t *variables = json_pack("{ss}", "ADDRESS", published_address(users));
    json_auto_t *service = apply_part(s, PART_SERVICE, id, variables, why);
    if (!service || outcome(apply_part(s, PART_PODS, id, json_object(), why)) < 0)
        return -1;

    snprintf(ret->s, sizeof ret->s, "%s", kube_text(service, "spec.clusterIP"));
    return 0;
}

/* The number of restarts is no evidence, because no container can be created on a failed XFS. */
static bool keeps_failing(json_t *container)
{
    return kube_member(container, "lastState.terminated") &&
           !kube_member(container, "state.running");
}

int share_server_replace_failed(struct share_servers *s, const char *id, struct why *why)
{
    json_auto_t *pod = kube_call(&s->kube, "GET", NULL, why, POD_PATH, s->kube.namespace, id);
    if (!pod)
        return s->kube.status == KUBE_NOT_FOUND ? 0 : -1;

    json_t *container = json_array_get(kube_member(pod, "status.containerStatuses"), 0);
    if (kube_is_terminating(pod) || !keeps_failing(container))
        return 0;

    json_t *options = json_pack("{s{ss}}", "preconditions", "uid", kube_text(pod, "metadata.uid"));
    json_auto_t *reply =
        kube_call(&s->kube, "DELETE", options, why, POD_PATH, s->kube.namespace, id);
    if (!reply)
        return -1;

    log_warning("the NFS server of volume %s keeps failing, so its pod is replaced; it said: %s",
                id, kube_text(container, "lastState.terminated.message"));
    return 0;
}

int share_server_remove(struct share_servers *s, const char *id, struct why *why)
{
    for (int part = N_PARTS - 1; part >= 0; part--)
        if (delete_part(s, (enum part)part, id, why) < 0)
            return -1;
    return 0;
}

int share_server_list(struct share_servers *s, json_t *ids, struct why *why)
{
    json_auto_t *list =
        kube_call(&s->kube, "GET", NULL, why, VOLUMES "?labelSelector=" SHARE_LABEL);
    json_t *volumes = json_object_get(list, "items"), *volume;
    size_t i;
    json_array_foreach(volumes, i, volume) {
        const char *id = json_text_or(kube_member(volume, "metadata.labels"), SHARE_LABEL, "");
        if (csi_is_share(id))
            json_object_set_new(ids, id, json_true());
    }
    return list ? 0 : -1;
}
