/* SPDX-License-Identifier: Apache-2.0 */
/* Publishes a token for each node that waits to join (docs/internals/pods.md#secrets).
 *
 * Every pod of a DaemonSet can read its Secret. A token therefore admits only one new host, with
 * the name of a node that has a pod. */
#include <stdlib.h>

#include "base/rpc/principal.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/host/pod/pod_internal.h"

#define SUFFIX_MAX 999u
#define NEW_TOKENS_MAX 16u /* In one round, so that the leader's other duties do not wait. */

struct round {
    struct pod *pod;
    const struct host *host;
    const struct book *book;
    bool is_storage;
    json_t *valid_ids; /* The set of the tokens that the managers accept. */
    unsigned n_created;
};

/* An autoscaler gives a new machine the name of a deleted one. That is no wiped node: the host with
 * its name has got its last certificate before the Node was created. */
static bool is_name_of_former_host(const struct book *book, const char *name, int64_t created_s)
{
    struct node n;
    if (book_host_is_removed(book, name))
        return true;
    if (!principal_find_host(book, name, &n) || n.principal.role != PRINCIPAL_CLIENT)
        return false;

    /* The expiry minus the lifetime is the time when the last certificate was issued. */
    return (int64_t)n.principal.expires_s - (int64_t)n.principal.life_s < created_s;
}

/* Names a host after its node. The name of a former host can never join again, so it gets a suffix
 * such as "_2". That cannot collide, because no node has an underscore in its name. */
static int choose_name(struct round *r, const char *node, char name[NAME_MAX_BYTES],
                       struct why *why)
{
    int64_t created_s = 0;
    if (!r->is_storage) {
        json_auto_t *object = kube_call(&r->pod->kube, "GET", NULL, why, NODE_PATH, node);
        if (!object)
            return -1;
        if (parse_time(kube_text(object, "metadata.creationTimestamp"), &created_s) < 0)
            created_s = 0;
    }

    struct node_label base = pod_short_name(node);
    text_set(name, base.s, NAME_MAX_BYTES);
    for (unsigned n = 2; n <= SUFFIX_MAX && is_name_of_former_host(r->book, name, created_s); n++)
        snprintf(name, NAME_MAX_BYTES, "%s_%u", base.s, n);
    return 0;
}

/* Returns the next entry of a node whose pod is not ready, or NULL. `earlier` may be NULL. */
static json_t *make_entry(struct round *r, const char *node, const json_t *earlier, struct why *why)
{
    char name[NAME_MAX_BYTES];
    if (choose_name(r, node, name, why) < 0)
        return NULL;

    bool is_known = principal_find_host(r->book, name, &(struct node){0});
    json_t *entry = json_pack("{ss sb}", "name", name, "is_known", is_known);

    /* A known host needs a token only to finish an interrupted join. */
    bool has_begun = json_text_is(earlier, "name", name) && *json_text(earlier, "token");
    if (is_known && !has_begun)
        return entry;

    bool is_valid = has_begun && json_object_get(r->valid_ids, json_text(earlier, "id"));
    if (!is_valid && r->n_created++ >= NEW_TOKENS_MAX)
        return entry;

    json_t *body = json_pack("{ss ss sb}", "role", r->is_storage ? "storage" : "client", "name",
                             name, "only_new", true);
    json_auto_t *created = is_valid ? NULL : host_call(r->host, "POST", "/v1/tokens", body, why);
    const json_t *token = is_valid ? earlier : created;
    if (is_valid)
        json_decref(body);
    if (!token) {
        json_decref(entry);
        return NULL;
    }

    json_put_text(entry, "id", json_text(token, "id"));
    json_put_text(entry, "token", json_text(token, "token"));
    return entry;
}

/* Returns the pods of the DaemonSet if one of them is not ready, an empty object, or NULL. */
static json_t *list_pods(struct round *r, struct why *why)
{
    struct kube *k = &r->pod->kube;
    json_auto_t *set = kube_call(k, "GET", NULL, why, DAEMON_SET_PATH, k->namespace,
                                 r->is_storage ? STORAGE_DAEMON_SET : CLIENT_DAEMON_SET);
    if (!set)
        return k->status == KUBE_NOT_FOUND ? json_object() : NULL;

    json_t *status = json_object_get(set, "status");
    if (json_count(status, "numberReady") >= json_count(status, "desiredNumberScheduled"))
        return json_object();
    return kube_call(k, "GET", NULL, why, PODS_PATH, k->namespace,
                     r->is_storage ? "storage" : "client");
}

static json_t *list_valid_ids(const struct host *h, struct why *why)
{
    json_auto_t *tokens = host_call(h, "GET", "/v1/tokens", NULL, why);
    json_t *ids = tokens ? json_object() : NULL, *token;
    size_t i;
    json_array_foreach(tokens, i, token)
        json_put_flag(ids, json_text(token, "id"), true);
    return ids;
}

/* Version 0.4 has published one token for many hosts, as the entries `id` and `token`. */
static int revoke_shared_token(struct round *r, const json_t *secret, struct why *why)
{
    char path[2 * NAME_MAX_BYTES];
    if (!json_object_get(r->valid_ids, json_text(secret, "id")))
        return 0;

    snprintf(path, sizeof path, "/v1/tokens/%s", json_text(secret, "id"));
    json_auto_t *reply = host_call(r->host, "DELETE", path, NULL, why);
    return reply ? 0 : -1;
}

static int publish(struct round *r, struct why *why)
{
    const char *name = r->is_storage ? STORAGE_TOKEN_SECRET : CLIENT_TOKEN_SECRET;
    json_auto_t *pods = list_pods(r, why);
    json_auto_t *secret = pods ? pod_read_secret(r->pod, name, why) : NULL;
    if (!secret || revoke_shared_token(r, secret, why) < 0)
        return -1;
    if (json_object_size(pods) + json_object_size(secret) == 0)
        return 0;

    json_auto_t *earlier = json_loads(json_text(secret, "nodes"), 0, NULL), *nodes = json_object();
    json_t *pod;
    size_t i;
    bool has_failed = false;
    json_array_foreach(json_object_get(pods, "items"), i, pod) {
        const char *node = kube_text(pod, "spec.nodeName");
        if (kube_is_ready(pod) || !kube_is_name(node))
            continue;

        /* A failure must not lose the token of a join that has begun. */
        json_t *old = json_object_get(earlier, node), *entry = make_entry(r, node, old, why);
        has_failed |= !entry;
        json_object_set_new(nodes, node, entry ? entry : json_incref(old));
    }

    /* An update cannot remove an entry of a Secret, so all nodes share one. */
    char *text = json_dumps(nodes, JSON_COMPACT | JSON_SORT_KEYS);
    json_auto_t *entries = json_copy(secret);
    json_object_update_new(entries, json_pack("{ss ss}", "nodes", text, "token", ""));
    free(text);
    return pod_write_secret(r->pod, name, entries, secret, why) < 0 || has_failed ? -1 : 0;
}

int pod_publish_tokens(struct pod *p, const struct host *h, struct why *why)
{
    json_auto_t *valid_ids = list_valid_ids(h, why);
    if (!valid_ids)
        return -1;

    struct book *book = host_book(h);
    bool has_failed = publish(&(struct round){p, h, book, true, valid_ids, 0}, why) < 0;
    has_failed |= publish(&(struct round){p, h, book, false, valid_ids, 0}, why) < 0;
    book_free(book);
    return has_failed ? -1 : 0;
}
