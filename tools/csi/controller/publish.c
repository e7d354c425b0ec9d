/* SPDX-License-Identifier: Apache-2.0 */
/* Publishes volumes to nodes, and fences the nodes when it unpublishes them.
 *
 * A volume for one node is attached to that node. A shared volume has its nodes in its client
 * list, after the element csi:ID with the volume's own id. That element tells such a list from an
 * administrator's, and from one that a clone has inherited. While the nodes mount its file system
 * read-only, the element csi:readers follows, and no node gets the volume in another mode.
 *
 * The manager handles the changes of a volume in their order. A request for the attachment thus
 * also waits for the changes of abandoned calls, and the client list is read again after it. */
#include "base/proto/client_list.h"
#include "base/log/log.h"
#include "base/process/shell.h"
#include "base/util/parse.h"
#include "tools/csi/controller/controller.h"
#include "tools/csi/controller/share.h"

#define READERS_MARK CLIENT_CSI "readers"
#define TOKEN_DIGITS 16u

enum list_kind { LIST_EMPTY, LIST_OF_NODES, LIST_INHERITED, LIST_FOREIGN };

static const char *first_of(json_t *nodes)
{
    return json_string_value(json_array_get(nodes, 0));
}

static enum list_kind kind_of_list(const struct volume_info *v)
{
    const char *first = first_of(json_object_get(v->json, "clients"));
    if (!first)
        return LIST_EMPTY;
    if (client_element_kind(first) != ELEMENT_CSI)
        return LIST_FOREIGN;
    return client_element_marks_volume(first, v->id) ? LIST_OF_NODES : LIST_INHERITED;
}

static json_t *shared_nodes(struct grpc_call *call, const struct volume_info *v)
{
    json_t *nodes = controller_keep(call, json_array()), *element;
    size_t i;
    if (kind_of_list(v) != LIST_OF_NODES)
        return nodes;

    json_array_foreach(json_object_get(v->json, "clients"), i, element)
        if (json_is_string(element) &&
            client_element_kind(json_string_value(element)) != ELEMENT_CSI)
            json_array_append(nodes, element);
    return nodes;
}

static bool has_readers(const struct volume_info *v)
{
    return kind_of_list(v) == LIST_OF_NODES &&
           json_has_text(json_object_get(v->json, "clients"), READERS_MARK);
}

/* Returns the size of the array if it lacks the node. */
static size_t index_of(json_t *nodes, const char *node)
{
    size_t i = 0;
    while (i < json_array_size(nodes) &&
           strcmp(json_string_value(json_array_get(nodes, i)), node) != 0)
        i++;
    return i;
}

static bool has_node(json_t *nodes, const char *node)
{
    return index_of(nodes, node) < json_array_size(nodes);
}

json_t *controller_published_nodes(struct grpc_call *call, const struct volume_info *v)
{
    json_t *nodes = shared_nodes(call, v);
    if (*v->attached_to && !has_node(nodes, v->attached_to))
        json_array_append_new(nodes, json_string(v->attached_to));
    return nodes;
}

/* Replaces the volume's client list with the driver's marks and these nodes. */
static int store_nodes(struct grpc_call *call, const struct volume_info *v, json_t *nodes,
                       bool are_readers)
{
    json_t *list = json_array();
    if (json_array_size(nodes) > 0)
        json_array_append_new(list, json_sprintf(CLIENT_CSI "%s", v->id));
    if (are_readers)
        json_array_append_new(list, json_string(READERS_MARK));
    json_array_extend(list, nodes);

    json_t *body = json_pack("{so}", "clients", list);
    struct answer a = managers_ask(call, "PATCH", body, "/v1/volumes/%s", v->id);
    /* The names are valid, but only the manager knows how much room the tokens leave for them. */
    if (answer_is(&a, "invalid") || answer_is(&a, "refused"))
        return grpc_fail(call, GRPC_RESOURCE_EXHAUSTED,
                         "volume %s cannot have %zu nodes, so use it on fewer: %s", v->name,
                         json_array_size(nodes), grpc_message(call));
    return a.json ? 0 : -1;
}

static struct answer attach(struct grpc_call *call, const struct volume_info *v, json_t *body)
{
    return managers_ask(call, "POST", body, "/v1/volumes/%s/attachment", v->id);
}

/* ---- publishing ---- */

static int require_host(struct grpc_call *call, const char *node)
{
    if (parse_is_valid_name(node)) {
        struct answer a = managers_ask(call, "GET", NULL, "/v1/hosts/%s", node);
        if (!answer_is(&a, "not_found"))
            return a.json ? 0 : -1;
    }

    return grpc_fail(call, GRPC_NOT_FOUND,
                     "the node '%.80s' is not a host of the qbd cluster; run `qbd cluster join` "
                     "on it, and see `qbd host list`",
                     node);
}

static int refuse_other_mode(struct grpc_call *call, const struct volume_info *v, const char *node,
                             const char *mode)
{
    return grpc_fail(call, GRPC_ALREADY_EXISTS,
                     "volume %s is already published to %s with an access mode for %s; unpublish "
                     "it first",
                     v->name, node, mode);
}

static int refuse_other_node(struct grpc_call *call, const struct volume_info *v, const char *node)
{
    return grpc_fail(call, GRPC_FAILED_PRECONDITION,
                     "volume %s is published to %s; it can be used here after it was unpublished "
                     "there",
                     v->name, node);
}

static int check_conflicts(struct grpc_call *call, const struct volume_info *v, const char *node,
                           const struct csi_access *access)
{
    json_t *nodes = shared_nodes(call, v);
    bool shared = access->shared, mounts_shared = shared && !access->block;
    /* Nodes can share the volume only if all of them mount it, or all use it as a raw device. */
    bool mode_differs = !shared || mounts_shared != has_readers(v);

    if (*v->attached_to && strcmp(v->attached_to, node) != 0)
        return refuse_other_node(call, v, v->attached_to);
    if (shared && *v->attached_to)
        return refuse_other_mode(call, v, node, "one node");
    if (mode_differs && has_node(nodes, node))
        return refuse_other_mode(call, v, node,
                                 has_readers(v) ? "a read-only file system" : "several nodes");
    if (mode_differs && first_of(nodes))
        return refuse_other_node(call, v, first_of(nodes));
    if (shared && kind_of_list(v) == LIST_FOREIGN)
        return grpc_fail(call, GRPC_FAILED_PRECONDITION,
                         "volume %s has a client list, but the list of a shared volume must name "
                         "its nodes; run `%s`",
                         v->name, shell_command("qbd volume set %s clients \"\"", v->name).s);
    return 0;
}

/* Like check_conflicts(), but a node that has left the cluster is unpublished if it is in the way.
 */
static int clear_conflicts(struct grpc_call *call, struct volume_info *v, const char *node,
                           const struct csi_access *access)
{
    if (check_conflicts(call, v, node, access) == 0)
        return 0;
    return controller_release_removed_nodes(call, v) < 0 ? -1
                                                         : check_conflicts(call, v, node, access);
}

/* Adds a node to the client list of a shared volume. It reads the list again first, because an
 * abandoned call may have changed it. */
static int add_node(struct grpc_call *call, struct volume_info *v, const char *node,
                    const struct csi_access *access)
{
    if (controller_load(call, v->id, v) < 0 || check_conflicts(call, v, node, access) < 0)
        return -1;

    json_t *nodes = shared_nodes(call, v);
    if (has_node(nodes, node))
        return 0;
    json_array_append_new(nodes, json_string(node));
    return store_nodes(call, v, nodes, !access->block);
}

int controller_publish(struct grpc_call *call,
                       const Csi__V1__ControllerPublishVolumeRequest *request,
                       Csi__V1__ControllerPublishVolumeResponse *response)
{
    const char *node = request->node_id;
    struct csi_access access;
    struct volume_info v;
    if (csi_is_share(request->volume_id))
        return share_publish(call, request, response);

    if (CSI_REQUIRE(call, request, volume_id) < 0 || CSI_REQUIRE(call, request, node_id) < 0 ||
        csi_require_access(call, request->volume_capability, &access) < 0 ||
        csi_lock(call, "volume %s", request->volume_id) < 0 ||
        controller_load(call, request->volume_id, &v) < 0 || require_host(call, node) < 0 ||
        clear_conflicts(call, &v, node, &access) < 0)
        return -1;

    bool was_published = has_node(controller_published_nodes(call, &v), node);
    struct answer a = attach(call, &v, json_pack("{ss sb}", "host", node, "shared", access.shared));
    if (!a.json || (access.shared && add_node(call, &v, node, &access) < 0))
        return -1;

    if (!was_published)
        log_info("volume %s was published to %s", v.name, node);
    GRPC_PUT(call, response, publish_context, "token", answer_text(a.json, "token"));
    if (access.shared)
        GRPC_PUT(call, response, publish_context, "shared", "true");
    return 0;
}

/* ---- unpublishing ---- */

/* Ends the attachment of this node, and of no other host. When it has succeeded, no write of the
 * node can take effect (M16). */
static int detach(struct grpc_call *call, const struct volume_info *v, const char *node)
{
    struct answer a =
        managers_ask(call, "DELETE", NULL, "/v1/volumes/%s/attachment?host=%s", v->id, node);
    if (answer_is(&a, "in_use")) {
        /* With force, only the token keeps the request from ending another host's attachment. */
        a = attach(call, v, json_pack("{ss}", "host", node));
        if (a.json)
            a = managers_ask(call, "DELETE", NULL, "/v1/volumes/%s/attachment?force=true&token=%s",
                             v->id, answer_text(a.json, "token"));
        if (a.json)
            log_warning("%s was still connected to volume %s, and was fenced", node, v->name);
    }

    /* The code "attached" means that another host has the volume, so this node has no token. */
    return a.json || answer_is(&a, "attached") || answer_is(&a, "not_found") ? 0 : -1;
}

int controller_end_token(struct grpc_call *call, const char *id, const char *token)
{
    bool is_token = strlen(token) == TOKEN_DIGITS && !token[strspn(token, "0123456789abcdef")];
    if (!is_token || !csi_volume_id_parse(id))
        return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                         "this driver has not published the volume '%.80s' with its token", id);

    struct answer a = managers_ask(call, "DELETE", NULL,
                                   "/v1/volumes/%s/attachment?force=true&token=%s", id, token);
    if (a.json || answer_is(&a, "attached"))
        return 0;

    /* A catalog that was rebuilt may lack a volume that still exists. */
    struct volume_info v;
    bool is_absent = answer_is(&a, "not_found") && controller_find(call, id, &v) < 0 &&
                     grpc_code(call) == GRPC_NOT_FOUND;
    return is_absent ? 0 : -1;
}

/* Only a change of the attachment draws a new token. The driver may not attach a volume exclusively
 * to a node that has left the cluster. */
static bool renew_token(struct grpc_call *call, const struct volume_info *v, const char *node)
{
    struct answer a = attach(call, v, json_pack("{ss sb}", "host", node, "force", true));
    if (!a.json && grpc_code(call) == GRPC_PERMISSION_DENIED)
        a = attach(call, v, json_pack("{ss sb sb}", "host", node, "force", true, "shared", true));
    return a.json;
}

/* An empty list admits every storage host, so the last nodes must lose their token first. */
static int remove_all_nodes(struct grpc_call *call, const struct volume_info *v, const char *node)
{
    bool is_shared = !*v->attached_to;
    if ((is_shared && !renew_token(call, v, node)) ||
        store_nodes(call, v, controller_keep(call, json_array()), false) < 0)
        return -1;
    return is_shared ? detach(call, v, node) : 0;
}

/* An empty `node` means all nodes. */
static int remove_node(struct grpc_call *call, struct volume_info *v, const char *node)
{
    if (controller_load(call, v->id, v) < 0)
        return -1;

    json_t *nodes = shared_nodes(call, v);
    if (*node ? !has_node(nodes, node) : !first_of(nodes))
        return 0;

    /* The last node must be fenced before the list becomes empty. */
    if (!*node || json_array_size(nodes) == 1)
        return remove_all_nodes(call, v, first_of(nodes));

    json_array_remove(nodes, index_of(nodes, node));
    return store_nodes(call, v, nodes, has_readers(v));
}

/* A removed host joins again with another name, so Kubernetes never unpublishes the old one. */
int controller_release_removed_nodes(struct grpc_call *call, struct volume_info *v)
{
    json_t *nodes = controller_published_nodes(call, v), *element;
    size_t i;
    json_array_foreach(nodes, i, element) {
        const char *node = json_string_value(element);
        if (v->is_deleted || !parse_is_valid_name(node))
            continue;

        struct answer a = managers_ask(call, "GET", NULL, "/v1/hosts/%s", node);
        if (a.json)
            continue;
        if (!answer_is(&a, "not_found") || detach(call, v, node) < 0 ||
            remove_node(call, v, node) < 0 || controller_load(call, v->id, v) < 0)
            return -1;
        log_info("volume %s was unpublished from %s, which has left the cluster", v->name, node);
    }
    return 0;
}

int controller_unpublish(struct grpc_call *call,
                         const Csi__V1__ControllerUnpublishVolumeRequest *request,
                         Csi__V1__ControllerUnpublishVolumeResponse *response)
{
    const char *node = request->node_id;
    struct volume_info v;
    if (csi_is_share(request->volume_id))
        return share_unpublish(call, request->volume_id);

    if (CSI_REQUIRE(call, request, volume_id) < 0 ||
        csi_lock(call, "volume %s", request->volume_id) < 0)
        return -1;

    /* A volume that does not exist is published nowhere. */
    if (controller_load(call, request->volume_id, &v) < 0)
        return grpc_code(call) == GRPC_NOT_FOUND ? 0 : -1;

    /* An empty node_id means all nodes. */
    json_t *before = controller_published_nodes(call, &v);
    const char *host = *node ? node : v.attached_to;
    if ((parse_is_valid_name(host) && detach(call, &v, host) < 0) ||
        remove_node(call, &v, node) < 0)
        return -1;

    if (*node ? has_node(before, node) : first_of(before) != NULL)
        log_info("volume %s was unpublished from %s", v.name, *node ? node : "all nodes");
    return 0;
}
