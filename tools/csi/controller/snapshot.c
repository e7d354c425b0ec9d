/* SPDX-License-Identifier: Apache-2.0 */
/* Takes, finds and deletes snapshots. A snapshot stays usable after its volume was deleted. */
#include <inttypes.h>
#include <time.h>

#include "base/proto/table.h"
#include "base/log/log.h"
#include "base/api/snapshot_kind.h"
#include "base/process/shell.h"
#include "base/util/parse.h"
#include "tools/csi/controller/controller.h"

static enum snapshot_kind kind_of(json_t *snapshot)
{
    return snapshot_kind_parse(answer_text(snapshot, "kind"));
}

bool controller_snapshot_is_visible(json_t *snapshot)
{
    return strcmp(answer_text(snapshot, "state"), "live") == 0 &&
           snapshot_kind_is_offered(kind_of(snapshot));
}

char *controller_snapshot_id(struct grpc_call *call, json_t *snapshot)
{
    return grpc_text(call, "%s@%s", answer_text(snapshot, "volume_id"),
                     answer_text(snapshot, "id"));
}

void controller_describe_snapshot(struct grpc_call *call, json_t *snapshot, Csi__V1__Snapshot *ret)
{
    int64_t created_s;
    bool has_time = parse_time(answer_text(snapshot, "created_at"), &created_s) == 0;

    ret->snapshot_id = controller_snapshot_id(call, snapshot);
    ret->source_volume_id = grpc_text(call, "%s", answer_text(snapshot, "volume_id"));
    ret->size_bytes = controller_capacity_bytes(snapshot);
    GRPC_SET(call, ret, creation_time)->seconds = has_time ? created_s : 0;
    ret->ready_to_use = true;
    if (kind_of(snapshot) == KIND_CSI_GROUP)
        ret->group_snapshot_id = grpc_text(call, "%s", answer_text(snapshot, "id"));
}

static json_t *refuse_unknown(struct grpc_call *call, const char *snapshot_id)
{
    grpc_fail(call, GRPC_NOT_FOUND, "there is no snapshot with the id '%.80s'", snapshot_id);
    return NULL;
}

json_t *controller_find_snapshot(struct grpc_call *call, const char *snapshot_id)
{
    struct volume_info v;
    uint64_t volume;
    struct uuid id;
    if (!csi_snapshot_id_parse(snapshot_id, &volume, &id))
        return refuse_unknown(call, snapshot_id);

    if (controller_find(call, grpc_text(call, "%" PRIu64, volume), &v) < 0)
        return NULL;
    if (v.is_hidden)
        return refuse_unknown(call, snapshot_id);
    if (controller_require_current(call, &v) < 0)
        return NULL;

    json_t *snapshot = managers_ask(call, "GET", NULL, "/v1/volumes/%s/snapshots/%s", v.id,
                                    snapshot_id_text(&id).s)
                           .json;
    if (snapshot && !controller_snapshot_is_visible(snapshot))
        return refuse_unknown(call, snapshot_id);
    return snapshot;
}

/* ---- taking ---- */

static struct answer take_snapshot(struct grpc_call *call, const struct volume_info *v,
                                   const char *name)
{
    struct answer a = managers_ask(call, "POST", json_pack("{ss}", "name", name),
                                   "/v1/volumes/%s/snapshots", v->id);
    if (!answer_is(&a, "refused"))
        return a;

    /* A volume with a job can get its snapshot later, so the orchestrator should repeat the call.
     */
    if (*answer_text(v->json, "job"))
        grpc_fail(call, GRPC_UNAVAILABLE,
                  "volume %s gets no snapshot until its %s has finished; see `%s`", v->name,
                  answer_text(v->json, "job"), shell_command("qbd volume show %s", v->name).s);
    else
        grpc_fail(call, GRPC_RESOURCE_EXHAUSTED, "%s", grpc_message(call));
    return a;
}

static json_t *find_by_hash(json_t *snapshots, const char *hash)
{
    json_t *snapshot;
    size_t i;
    json_array_foreach(snapshots, i, snapshot)
        if (controller_snapshot_is_visible(snapshot) &&
            names_is_snapshot(answer_text(snapshot, "name"), hash))
            return snapshot;
    return NULL;
}

static int require_unused_name(struct grpc_call *call, const char *hash)
{
    json_t *all = managers_ask(call, "GET", NULL, "/v1/snapshots").json;
    json_t *other = find_by_hash(all, hash);
    if (other)
        return grpc_fail(call, GRPC_ALREADY_EXISTS,
                         "snapshot %s@%s was taken for this name; choose another name",
                         answer_text(other, "volume"), answer_text(other, "name"));
    return all ? 0 : -1;
}

/* Returns the snapshot that an earlier call has taken for this name, or takes it now. Only a new
 * snapshot needs a volume that is not deleted. */
static json_t *find_or_take(struct grpc_call *call, const Csi__V1__CreateSnapshotRequest *request,
                            const struct volume_info *v)
{
    const char *hash = names_hash(call, request->name);
    json_t *own = managers_ask(call, "GET", NULL, "/v1/volumes/%s/snapshots", v->id).json;
    json_t *snapshot = find_by_hash(own, hash);
    if (!own || snapshot)
        return snapshot;

    if (controller_require_live(call, v) < 0 || require_unused_name(call, hash) < 0)
        return NULL;

    const char *title = GRPC_GET(request, parameters, "csi.storage.k8s.io/volumesnapshot/name");
    const char *name = names_snapshot(call, request->name, title);
    snapshot = take_snapshot(call, v, name).json;
    if (snapshot)
        log_info("snapshot %s@%s was taken", v->name, name);
    return snapshot;
}

int controller_create_snapshot(struct grpc_call *call,
                               const Csi__V1__CreateSnapshotRequest *request,
                               Csi__V1__CreateSnapshotResponse *response)
{
    struct volume_info v;
    if (CSI_REQUIRE(call, request, name) < 0 || CSI_REQUIRE(call, request, source_volume_id) < 0)
        return -1;
    for (size_t i = 0; i < request->n_parameters; i++)
        if (!controller_is_metadata(request->parameters[i]->key))
            return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                             "the parameter '%.80s' is unknown; a snapshot has no parameters",
                             request->parameters[i]->key);

    if (csi_lock(call, "the snapshot name %s", request->name) < 0 ||
        csi_lock(call, "volume %s", request->source_volume_id) < 0 ||
        controller_find(call, request->source_volume_id, &v) < 0 ||
        controller_require_current(call, &v) < 0)
        return -1;

    json_t *snapshot = find_or_take(call, request, &v);
    if (!snapshot)
        return -1;

    controller_describe_snapshot(call, snapshot, GRPC_SET(call, response, snapshot));
    response->snapshot->source_volume_id = request->source_volume_id; /* It may be a share's. */
    return 0;
}

/* ---- deleting ---- */

int controller_remove_snapshot(struct grpc_call *call, const char *snapshot_id)
{
    uint64_t volume;
    struct uuid id;
    if (!csi_snapshot_id_parse(snapshot_id, &volume, &id))
        return 0;
    if (csi_lock(call, "snapshot %s", snapshot_id) < 0)
        return -1;

    const char *volume_id = grpc_text(call, "%" PRIu64, volume);
    json_t *snapshot = controller_find_snapshot(call, snapshot_id);
    if (snapshot && managers_ask(call, "DELETE", NULL, "/v1/volumes/%s/snapshots/%s?deferred=true",
                                 volume_id, snapshot_id_text(&id).s)
                        .json)
        log_info("snapshot %s@%s was deleted", answer_text(snapshot, "volume"),
                 answer_text(snapshot, "name"));
    else if (grpc_code(call) != GRPC_NOT_FOUND)
        return -1;

    /* An earlier call may have ended between the snapshot and its volume. */
    return controller_finish_deletion(call, volume_id);
}

int controller_delete_snapshot(struct grpc_call *call,
                               const Csi__V1__DeleteSnapshotRequest *request,
                               Csi__V1__DeleteSnapshotResponse *response)
{
    if (CSI_REQUIRE(call, request, snapshot_id) < 0)
        return -1;
    return controller_remove_snapshot(call, request->snapshot_id);
}
