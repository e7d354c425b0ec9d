/* SPDX-License-Identifier: Apache-2.0 */
/* Finds, changes and deletes the volumes that a request names by their ids.
 *
 * Silence is never taken for absence, and no decision rests on a minority of the replicas. */
#include <errno.h>

#include "base/log/log.h"
#include "base/util/parse.h"
#include "base/util/units.h"
#include "tools/csi/controller/controller.h"
#include "tools/device/mapping.h"

/* The figure `answering` also counts a disk that runs without the volume's data. Only a member
 * that has the volume's log can be `behind` by a number of entries. */
bool controller_has_majority_without(json_t *volume, const char *host)
{
    json_t *member;
    int64_t n = 0;
    size_t i;
    json_array_foreach(json_object_get(volume, "members"), i, member) {
        bool is_voter = strcmp(answer_text(member, "role"), "learner") != 0;
        bool has_log = json_object_get(member, "behind") != NULL;
        bool is_excluded = *host && json_text_is(member, "host", host);
        n += is_voter && has_log && !is_excluded;
    }

    return membership_is_majority(json_number_or(volume, "voters", 0), n);
}

int64_t controller_header_bytes(json_t *object)
{
    return json_flag(object, "csi_luks") ? LUKS_HEADER_BYTES : 0;
}

int64_t controller_capacity_bytes(json_t *object)
{
    int64_t bytes = json_number_or(object, "size_bytes", 0) - controller_header_bytes(object);
    return bytes > 0 ? bytes : 0;
}

/* The description is current if a majority of the replicas answers, because a majority knows every
 * change that was answered (P14). */
struct volume_info controller_describe_volume(json_t *volume)
{
    struct volume_info v = {.json = volume,
                            .id = answer_text(volume, "id"),
                            .name = answer_text(volume, "name"),
                            .attached_to = answer_text(volume, "attached_to"),
                            .size_bytes = controller_capacity_bytes(volume),
                            .is_hidden = json_is_true(json_object_get(volume, "hidden"))};

    v.origin = json_text_or(json_object_get(volume, "base"), "volume_id", NULL);
    v.is_current = controller_has_majority_without(volume, "");
    v.is_deleted = v.is_hidden || json_flag(volume, "csi_deleted");
    return v;
}

/* A catalog that was rebuilt lacks a volume until a majority of its replicas has answered. */
static int refuse_orphan(struct grpc_call *call, const char *id)
{
    json_t *orphans = managers_ask(call, "GET", NULL, "/v1/orphans").json, *orphan;
    size_t i;
    json_array_foreach(orphans, i, orphan)
        if (strcmp(answer_text(orphan, "id"), id) == 0)
            return grpc_fail(call, GRPC_UNAVAILABLE,
                             "volume %s is not in the catalog, and too few of its replicas answer; "
                             "see `qbd orphan list`",
                             id);
    return orphans ? 0 : -1;
}

int controller_find(struct grpc_call *call, const char *id, struct volume_info *ret)
{
    id = csi_plain_id(id);
    if (!csi_volume_id_parse(id))
        return grpc_fail(call, GRPC_NOT_FOUND,
                         "there is no volume with the id '%.80s'; `qbd volume show` prints ids",
                         id);

    struct answer a = managers_ask(call, "GET", NULL, "/v1/volumes/%s", id);
    /* The list of orphans polls all disks, after which the manager may have adopted the volume. */
    if (answer_is(&a, "not_found") && refuse_orphan(call, id) == 0)
        a = managers_ask(call, "GET", NULL, "/v1/volumes/%s", id);
    if (!a.json)
        return -1;

    *ret = controller_describe_volume(a.json);
    return 0;
}

int controller_require_current(struct grpc_call *call, const struct volume_info *v)
{
    if (v->is_current)
        return 0;
    return grpc_fail(call, GRPC_UNAVAILABLE,
                     "a majority of the replicas of volume %s does not answer; see `qbd status`",
                     v->name);
}

int controller_require_live(struct grpc_call *call, const struct volume_info *v)
{
    return v->is_deleted ? grpc_fail(call, GRPC_NOT_FOUND, "volume %s was deleted", v->id) : 0;
}

int controller_load(struct grpc_call *call, const char *id, struct volume_info *ret)
{
    if (controller_find(call, id, ret) < 0 || controller_require_live(call, ret) < 0)
        return -1;
    return controller_require_current(call, ret);
}

/* ---- deleting ---- */

/* Every snapshot that the driver offers keeps its volume, because a VolumeSnapshot may name it.
 * Returns 0 if the volume is in the trash or gone, 1 if snapshots keep it, or -1. */
static int delete_unless_kept(struct grpc_call *call, const struct volume_info *v)
{
    struct answer a = managers_ask(call, "GET", NULL, "/v1/volumes/%s/snapshots", v->id);
    json_t *snapshot;
    size_t i;
    json_array_foreach(a.json, i, snapshot)
        if (controller_snapshot_is_visible(snapshot))
            return 1;

    if (a.json)
        a = managers_ask(call, "DELETE", NULL, "/v1/volumes/%s?deferred=true", v->id);
    if (a.json)
        log_info("volume %s (id %s) was deleted", v->name, v->id);
    return a.json || answer_is(&a, "not_found") ? 0 : -1;
}

static int mark_deleted(struct grpc_call *call, const struct volume_info *v)
{
    const char *name = names_deleted(call, v->name, v->id);
    if (!managers_ask(call, "PATCH", json_pack("{ss}", "name", name), "/v1/volumes/%s", v->id).json)
        return -1;
    log_info("volume %s was deleted, and stays as %s until its last snapshot is deleted", v->name,
             name);
    return 0;
}

/* Returns 1 with a current description, 0 if the volume is already hidden or gone, or -1. */
static int find_to_delete(struct grpc_call *call, const char *id, struct volume_info *ret)
{
    if (controller_find(call, id, ret) < 0)
        return grpc_code(call) == GRPC_NOT_FOUND ? 0 : -1;
    if (ret->is_hidden)
        return 0;
    return controller_require_current(call, ret) < 0 ? -1 : 1;
}

int controller_finish_deletion(struct grpc_call *call, const char *id)
{
    struct volume_info v;
    int found = find_to_delete(call, id, &v);
    if (found <= 0)
        return found;
    return v.is_deleted && delete_unless_kept(call, &v) < 0 ? -1 : 0;
}

int controller_delete_volume(struct grpc_call *call, const Csi__V1__DeleteVolumeRequest *request,
                             Csi__V1__DeleteVolumeResponse *response)
{
    struct volume_info v;
    if (CSI_REQUIRE(call, request, volume_id) < 0 ||
        csi_lock(call, "volume %s", request->volume_id) < 0)
        return -1;

    int found = find_to_delete(call, request->volume_id, &v);
    if (found <= 0)
        return found;

    if (controller_release_removed_nodes(call, &v) < 0)
        return -1;
    const char *node = json_string_value(json_array_get(controller_published_nodes(call, &v), 0));
    if (node)
        return grpc_fail(call, GRPC_FAILED_PRECONDITION,
                         "volume %s is still published to %s; unpublish it first", v.name, node);

    int kept = delete_unless_kept(call, &v);
    if (kept <= 0)
        return kept;

    /* Snapshots keep the volume, so it only gets a name that marks it as deleted. */
    if (!v.is_deleted && mark_deleted(call, &v) < 0)
        return -1;

    /* A DeleteSnapshot may have removed the last snapshot before the mark was set. That call has
     * not deleted the volume, so this call must check again. */
    return controller_finish_deletion(call, v.id);
}

/* ---- changing ---- */

int controller_expand_volume(struct grpc_call *call,
                             const Csi__V1__ControllerExpandVolumeRequest *request,
                             Csi__V1__ControllerExpandVolumeResponse *response)
{
    struct size_range range;
    struct csi_access access = {0};
    struct volume_info v;
    if (CSI_REQUIRE(call, request, volume_id) < 0 ||
        controller_parse_range(call, request->capacity_range, &range) < 0)
        return -1;
    if (range.required_bytes == 0 && range.limit_bytes == INT64_MAX)
        return grpc_fail(call, GRPC_INVALID_ARGUMENT, "capacity_range is missing");

    bool is_share = csi_is_share(request->volume_id);
    if ((request->volume_capability && !is_share &&
         csi_require_access(call, request->volume_capability, &access) < 0) ||
        csi_lock(call, "volume %s", request->volume_id) < 0 ||
        controller_load(call, request->volume_id, &v) < 0)
        return -1;

    /* A volume with erasure coding consists of whole stripes. */
    int64_t unit = *answer_text(v.json, "erasure") ? CONTROLLER_STRIPE_BYTES : 1;
    range.limit_bytes -= range.limit_bytes % unit;
    int64_t size_bytes = controller_choose_size(call, range, v.size_bytes, "its present contents");
    if (size_bytes < 0)
        return -1;
    size_bytes = (size_bytes + unit - 1) / unit * unit;

    if (size_bytes > v.size_bytes) {
        json_t *body = json_pack("{sI}", "size_bytes",
                                 (json_int_t)size_bytes + controller_header_bytes(v.json));
        struct answer a = managers_ask(call, "PATCH", body, "/v1/volumes/%s", v.id);
        if (answer_is(&a, "invalid"))
            return grpc_fail(call, GRPC_OUT_OF_RANGE, "%s", grpc_message(call));
        if (!a.json)
            return -1;
        log_info("volume %s was expanded to %s", v.name, units_size((uint64_t)size_bytes).s);
    }

    response->capacity_bytes = size_bytes;
    /* For a raw block volume too, only the node can tell when its device has the new size. No node
     * can grow a read-only file system, and kubelet would fail each later mount at that step.
     * The file system of a share grows through the server's own PersistentVolume. */
    response->node_expansion_required = !is_share && (access.block || !access.read_only);
    return 0;
}

/* A clone reads from its bases, so it is lost with the weakest of them. */
static int require_strong_bases(struct grpc_call *call, const struct volume_info *v,
                                int64_t replicas)
{
    struct volume_info base = *v;
    for (unsigned depth = 0; base.origin && depth < CLONE_DEPTH_MAX; depth++) {
        if (controller_find(call, base.origin, &base) < 0 ||
            controller_require_current(call, &base) < 0)
            return -1;
        if (controller_redundancy(base.json) < replicas)
            return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                             "volume %s reads from %s, which has fewer replicas; flatten the "
                             "first with `qbd volume flatten`, or give the second more replicas",
                             v->name, base.name);
    }
    return 0;
}

/* Fails if a clone of the volume would have more replicas than the volume. */
static int require_weak_clones(struct grpc_call *call, const struct volume_info *v,
                               int64_t replicas)
{
    json_t *clones = managers_ask(call, "GET", NULL, "/v1/volumes?hidden=true&base=%s", v->id).json;
    json_t *clone;
    size_t i;
    json_array_foreach(clones, i, clone)
        if (controller_redundancy(clone) > replicas)
            return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                             "volume %s reads from %s, and would lose its redundancy; flatten the "
                             "first with `qbd volume flatten`, or give it fewer replicas too",
                             answer_text(clone, "name"), v->name);
    return clones ? 0 : -1;
}

int controller_modify_volume(struct grpc_call *call,
                             const Csi__V1__ControllerModifyVolumeRequest *request,
                             Csi__V1__ControllerModifyVolumeResponse *response)
{
    json_t *settings = controller_keep(call, json_object());
    struct volume_info v;
    if (CSI_REQUIRE(call, request, volume_id) < 0 ||
        CONTROLLER_PARSE_SETTINGS(call, request, mutable_parameters, settings) < 0)
        return -1;

    if (request->n_mutable_parameters == 0)
        return grpc_fail(call, GRPC_INVALID_ARGUMENT, "mutable_parameters is missing");
    if (json_object_get(settings, "encrypted"))
        return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                         "the encryption of a volume cannot change; copy its data to a new volume");
    if (json_object_get(settings, "schedule"))
        return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                         "only a new volume can get a schedule from a template; name it in the "
                         "StorageClass, or in the claim's annotation csi.qbd/schedule");
    if (json_object_get(settings, "sector_size_bytes"))
        return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                         "the driver cannot change the sector size, because the volume's data may "
                         "depend on it; set sector-size in the StorageClass of a new volume");

    if (csi_lock(call, "volume %s", request->volume_id) < 0 ||
        controller_load(call, request->volume_id, &v) < 0)
        return -1;
    if (json_object_get(settings, "erasure") ||
        (json_object_get(settings, "replicas") && *answer_text(v.json, "erasure")))
        return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                         "volume %s cannot change between replicas and erasure coding; clone it "
                         "with another StorageClass",
                         v.name);

    if (!controller_differing_setting(settings, v.json))
        return 0;

    /* A clone must not have more replicas than its bases, because it is lost with any of them. */
    int64_t present = json_number_or(v.json, "replicas", 0);
    int64_t wanted = json_number_or(settings, "replicas", present);
    if ((wanted > present && require_strong_bases(call, &v, wanted) < 0) ||
        (wanted < present && require_weak_clones(call, &v, wanted) < 0))
        return -1;

    struct answer a = managers_ask(call, "PATCH", json_incref(settings), "/v1/volumes/%s", v.id);
    /* After RESOURCE_EXHAUSTED, Kubernetes would repeat this change and accept no other one. */
    if (answer_is(&a, "too_few_hosts"))
        return grpc_fail(call, GRPC_INVALID_ARGUMENT, "%s", grpc_message(call));
    if (!a.json)
        return -1;

    log_info("volume %s has new parameters", v.name);
    return 0;
}

/* ---- validating ---- */

/* Sets `*obstacle` if a capability is valid, but no volume can have it. */
static int check_capabilities(struct grpc_call *call,
                              const Csi__V1__ValidateVolumeCapabilitiesRequest *request,
                              char **obstacle, bool *writes)
{
    if (request->n_volume_capabilities == 0)
        return grpc_fail(call, GRPC_INVALID_ARGUMENT, "volume_capabilities is missing");

    for (size_t i = 0; i < request->n_volume_capabilities; i++) {
        const Csi__V1__VolumeCapability *capability = request->volume_capabilities[i];
        bool is_share = csi_is_share(request->volume_id);
        struct csi_access access;
        struct why why;
        int err = csi_access_parse(is_share ? csi_share_capability(call, capability) : capability,
                                   &access, &why);

        if (err == -EINVAL)
            return grpc_fail(call, GRPC_INVALID_ARGUMENT, "%s", why.text);
        if (err < 0)
            *obstacle = grpc_text(call, "%s", why.text);
        else if (is_share && access.block)
            *obstacle = grpc_text(call, CSI_SHARE_IS_NO_DEVICE, request->volume_id);
        else
            *writes |= !access.read_only;
    }
    return 0;
}

int controller_validate(struct grpc_call *call,
                        const Csi__V1__ValidateVolumeCapabilitiesRequest *request,
                        Csi__V1__ValidateVolumeCapabilitiesResponse *response)
{
    json_t *settings = controller_keep(call, json_object());
    struct volume_info v;
    char *obstacle = NULL;
    bool writes = false;
    if (CSI_REQUIRE(call, request, volume_id) < 0 ||
        check_capabilities(call, request, &obstacle, &writes) < 0 ||
        CONTROLLER_PARSE_SETTINGS(call, request, parameters, settings) < 0 ||
        CONTROLLER_PARSE_SETTINGS(call, request, mutable_parameters, settings) < 0 ||
        controller_load(call, request->volume_id, &v) < 0)
        return -1;

    /* The schedule is no member of the volume's description, so it is looked up separately. */
    const char *schedule = json_text_or(settings, "schedule", NULL);
    if (schedule) {
        struct answer a =
            managers_ask(call, "GET", NULL, "/v1/volumes/%s/schedule?name=%s", v.id, schedule);
        if (!a.json && !answer_is(&a, "not_found"))
            return -1;
        if (a.json)
            json_object_del(settings, "schedule");
    }

    const char *differing = controller_differing_setting(settings, v.json);
    if (differing)
        obstacle = grpc_text(call, "volume %s has another value of %s", v.name, differing);
    if (writes && json_is_true(json_object_get(v.json, "read_only")))
        obstacle = grpc_text(call, "volume %s is read-only", v.name);

    if (obstacle) {
        response->message = obstacle;
        return 0;
    }

    Csi__V1__ValidateVolumeCapabilitiesResponse__Confirmed *confirmed =
        GRPC_SET(call, response, confirmed);
    confirmed->n_volume_capabilities = request->n_volume_capabilities;
    confirmed->volume_capabilities = request->volume_capabilities;
    for (size_t i = 0; i < request->n_volume_context; i++)
        GRPC_PUT(call, confirmed, volume_context, request->volume_context[i]->key,
                 request->volume_context[i]->value);
    for (size_t i = 0; i < request->n_parameters; i++)
        GRPC_PUT(call, confirmed, parameters, request->parameters[i]->key,
                 request->parameters[i]->value);
    for (size_t i = 0; i < request->n_mutable_parameters; i++)
        GRPC_PUT(call, confirmed, mutable_parameters, request->mutable_parameters[i]->key,
                 request->mutable_parameters[i]->value);
    return 0;
}
