/* SPDX-License-Identifier: Apache-2.0 */
/* The GroupController service, which takes snapshots of several volumes at one instant. The id of
 * a VolumeGroupSnapshot is the id that its snapshots share. */
#include "base/log/log.h"
#include "base/proto/table.h"
#include "tools/csi/controller/controller.h"

#define CAPABILITY(name) CSI__V1__GROUP_CONTROLLER_SERVICE_CAPABILITY__RPC__TYPE__##name

int controller_group_capabilities(struct grpc_call *call,
                                  const Csi__V1__GroupControllerGetCapabilitiesRequest *request,
                                  Csi__V1__GroupControllerGetCapabilitiesResponse *response)
{
    Csi__V1__GroupControllerServiceCapability *capability = GRPC_ADD(call, response, capabilities);
    GRPC_SET(call, capability, rpc)->type = CAPABILITY(CREATE_DELETE_GET_VOLUME_GROUP_SNAPSHOT);
    return 0;
}

static void add_snapshot(struct grpc_call *call, Csi__V1__VolumeGroupSnapshot *group,
                         json_t *snapshot)
{
    Csi__V1__Snapshot *added = GRPC_ADD(call, group, snapshots);
    controller_describe_snapshot(call, snapshot, added);
    group->group_snapshot_id = grpc_text(call, "%s", answer_text(snapshot, "id"));
    group->creation_time = added->creation_time;
    group->ready_to_use = true;
}

/* Returns the visible snapshots of all volumes whose member `key` has this value. */
static json_t *select_snapshots(struct grpc_call *call, const char *key, const char *value)
{
    json_t *all = managers_ask(call, "GET", NULL, "/v1/snapshots").json, *snapshot;
    json_t *found = all ? controller_keep(call, json_array()) : NULL;
    size_t i;

    json_array_foreach(all, i, snapshot)
        if (controller_snapshot_is_visible(snapshot) &&
            strcmp(answer_text(snapshot, key), value) == 0)
            json_array_append(found, snapshot);
    return found;
}

/* ---- taking ---- */

/* Returns the ids of the volumes. */
static json_t *check_request(struct grpc_call *call,
                             const Csi__V1__CreateVolumeGroupSnapshotRequest *request)
{
    json_t *ids = controller_keep(call, json_array());
    size_t n = request->n_source_volume_ids;
    int err = CSI_REQUIRE(call, request, name);

    for (size_t i = 0; i < min_u64(n, SNAPSHOT_VOLUMES_MAX); i++) {
        const char *id = csi_plain_id(request->source_volume_ids[i]);
        if (!json_has_text(ids, id))
            json_array_append_new(ids, json_string(id));
    }
    if (n == 0 || json_array_size(ids) != n)
        err = grpc_fail(call, GRPC_INVALID_ARGUMENT,
                        "source_volume_ids must name 1 to %u different volumes",
                        SNAPSHOT_VOLUMES_MAX);

    for (size_t i = 0; i < request->n_parameters; i++)
        if (!controller_is_metadata(request->parameters[i]->key))
            err = grpc_fail(call, GRPC_INVALID_ARGUMENT,
                            "the parameter '%.80s' is unknown; a snapshot has no parameters",
                            request->parameters[i]->key);
    return err ? NULL : ids;
}

static int refuse_name(struct grpc_call *call, const char *name)
{
    return grpc_fail(
        call, GRPC_ALREADY_EXISTS,
        "the snapshots %s were taken for this name, of other volumes; choose another name", name);
}

/* Kubernetes finds the claim of each snapshot by this id, and that of a share has a prefix. */
static void name_sources(const Csi__V1__CreateVolumeGroupSnapshotRequest *request,
                         Csi__V1__VolumeGroupSnapshot *group)
{
    for (size_t i = 0; i < request->n_source_volume_ids; i++) {
        char *id = request->source_volume_ids[i];
        for (size_t j = 0; j < group->n_snapshots; j++)
            if (strcmp(group->snapshots[j]->source_volume_id, csi_plain_id(id)) == 0)
                group->snapshots[j]->source_volume_id = id;
    }
}

int controller_create_group_snapshot(struct grpc_call *call,
                                     const Csi__V1__CreateVolumeGroupSnapshotRequest *request,
                                     Csi__V1__CreateVolumeGroupSnapshotResponse *response)
{
    const char *name = names_group_snapshot(call, request->name), *hash = names_hash(call, name);
    json_t *ids = check_request(call, request), *snapshot;
    if (!ids || csi_lock(call, "the group snapshot name %s", request->name) < 0)
        return -1;

    json_t *existing = select_snapshots(call, "name", name);
    size_t i;
    if (!existing)
        return -1;

    /* A repeated call may find snapshots with this name, but only of the requested volumes. */
    json_array_foreach(existing, i, snapshot)
        if (!json_has_text(ids, answer_text(snapshot, "volume_id")))
            return refuse_name(call, name);

    /* If all snapshots exist already, their volumes may have been deleted since. */
    bool is_repeated = json_array_size(existing) == json_array_size(ids);
    for (i = 0; i < request->n_source_volume_ids; i++) {
        const char *id = request->source_volume_ids[i];
        struct volume_info v;
        if (csi_lock(call, "volume %s", id) < 0 ||
            (!is_repeated && controller_load(call, id, &v) < 0))
            return -1;
    }

    /* With the same request_id, the manager returns finished snapshots, and replaces others. */
    json_t *body =
        json_pack("{ss sO ss+}", "name", name, "volume_ids", ids, "request_id", hash, hash);
    struct answer a = managers_ask(call, "POST", body, "/v1/snapshots");
    if (!a.json)
        return answer_is(&a, "name_taken") ? refuse_name(call, name) : -1;

    Csi__V1__VolumeGroupSnapshot *group = GRPC_SET(call, response, group_snapshot);
    json_array_foreach(a.json, i, snapshot)
        add_snapshot(call, group, snapshot);
    name_sources(request, group);
    log_info("the snapshots %s of %zu volumes were taken", name, json_array_size(ids));
    return 0;
}

/* ---- finding and deleting ---- */

/* Returns the snapshot_ids of a group. The manager's list lacks the volumes that do not answer, so
 * the caller's list takes precedence unless it is empty. */
static json_t *find_members(struct grpc_call *call, const char *group, char *const *listed,
                            size_t n)
{
    json_t *ids = controller_keep(call, json_array()), *snapshot;
    struct uuid id;
    bool agrees = true;
    size_t i;

    if (csi_require(call, "group_snapshot_id", group) < 0)
        return NULL;
    if (!snapshot_id_parse(group, &id))
        return ids;

    /* A snapshot_id has the form VOLUME-ID@SNAPSHOT-ID, and the second part is the group's id. */
    for (i = 0; i < n; i++) {
        const char *at = strchr(listed[i], '@');
        agrees &= at && strcmp(at + 1, group) == 0;
        json_array_append_new(ids, json_string(listed[i]));
    }

    /* The caller's list must include every snapshot that the manager has for the group. */
    json_t *found = select_snapshots(call, "id", group);
    json_array_foreach(found, i, snapshot) {
        const char *snapshot_id = controller_snapshot_id(call, snapshot);
        if (n == 0)
            json_array_append_new(ids, json_string(snapshot_id));
        agrees &= json_has_text(ids, snapshot_id);
    }

    if (!agrees)
        grpc_fail(call, GRPC_INVALID_ARGUMENT,
                  "snapshot_ids must name exactly the snapshots of the group snapshot %s", group);
    return found && agrees ? ids : NULL;
}

int controller_get_group_snapshot(struct grpc_call *call,
                                  const Csi__V1__GetVolumeGroupSnapshotRequest *request,
                                  Csi__V1__GetVolumeGroupSnapshotResponse *response)
{
    json_t *ids = find_members(call, request->group_snapshot_id, request->snapshot_ids,
                               request->n_snapshot_ids);
    if (!ids)
        return -1;
    if (json_array_size(ids) == 0)
        return grpc_fail(call, GRPC_NOT_FOUND, "there is no group snapshot with the id '%.80s'",
                         request->group_snapshot_id);

    Csi__V1__VolumeGroupSnapshot *group = GRPC_SET(call, response, group_snapshot);
    for (size_t i = 0; i < json_array_size(ids); i++) {
        json_t *snapshot =
            controller_find_snapshot(call, json_string_value(json_array_get(ids, i)));
        if (!snapshot)
            return -1;
        add_snapshot(call, group, snapshot);
    }
    return 0;
}

int controller_delete_group_snapshot(struct grpc_call *call,
                                     const Csi__V1__DeleteVolumeGroupSnapshotRequest *request,
                                     Csi__V1__DeleteVolumeGroupSnapshotResponse *response)
{
    json_t *ids = find_members(call, request->group_snapshot_id, request->snapshot_ids,
                               request->n_snapshot_ids);
    for (size_t i = 0; i < json_array_size(ids); i++)
        if (controller_remove_snapshot(call, json_string_value(json_array_get(ids, i))) < 0)
            return -1;
    return ids ? 0 : -1;
}
