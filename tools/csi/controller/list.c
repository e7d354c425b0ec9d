/* SPDX-License-Identifier: Apache-2.0 */
/* The calls that only describe volumes, snapshots and the free space. They take no locks. */
#include <errno.h>
#include <stdlib.h>

#include "base/api/claim.h"
#include "base/proto/draft.h"
#include "base/proto/disk_class.h"
#include "manager/health/health.h"
#include "tools/csi/controller/controller.h"
#include "tools/csi/controller/share.h"

/* A token names the last id of its page, so a deletion does not shift the later pages. */
#define TOKEN_PREFIX "after:"

/* ---- pages ---- */

struct row {
    char *id;
    json_t *json;
};

struct page {
    const char *after; /* An id, or "". */
    size_t max_rows, n_rows;
    struct row *rows;
};

static int page_begin(struct grpc_call *call, int32_t max_entries, const char *token,
                      struct page *ret)
{
    bool has_prefix = strncmp(token, TOKEN_PREFIX, strlen(TOKEN_PREFIX)) == 0;
    *ret = (struct page){.after = has_prefix ? token + strlen(TOKEN_PREFIX) : "",
                         .max_rows = max_entries > 0 ? (size_t)max_entries : SIZE_MAX};

    uint64_t volume;
    struct uuid snapshot;
    if (max_entries < 0)
        return grpc_fail(call, GRPC_INVALID_ARGUMENT, "max_entries must not be negative");
    if (*token && !csi_volume_id_parse(csi_plain_id(ret->after)) &&
        !csi_snapshot_id_parse(ret->after, &volume, &snapshot))
        return grpc_fail(call, GRPC_ABORTED, "the starting_token is not valid; start without one");
    return 0;
}

static void page_reserve(struct grpc_call *call, struct page *p, size_t n_rows)
{
    p->rows = grpc_alloc(call, (n_rows + 1) * sizeof *p->rows);
}

static void page_offer(struct page *p, struct row row)
{
    if (strcmp(row.id, p->after) > 0)
        p->rows[p->n_rows++] = row;
}

static int compare_rows(const void *a, const void *b)
{
    return strcmp(((const struct row *)a)->id, ((const struct row *)b)->id);
}

/* Keeps the first rows. Returns the next token. */
static char *page_end(struct grpc_call *call, struct page *p)
{
    qsort(p->rows, p->n_rows, sizeof *p->rows, compare_rows);
    if (p->n_rows <= p->max_rows)
        return grpc_text(call, "%s", "");

    p->n_rows = p->max_rows;
    return grpc_text(call, TOKEN_PREFIX "%s", p->rows[p->n_rows - 1].id);
}

/* ---- volumes ---- */

static void describe_volume(struct grpc_call *call, const struct volume_info *v,
                            Csi__V1__Volume *ret)
{
    ret->volume_id = grpc_text(call, "%s", v->id);
    ret->capacity_bytes = v->size_bytes;
}

static void describe_condition(struct grpc_call *call, const struct volume_info *v,
                               Csi__V1__VolumeCondition *ret)
{
    const char *health = answer_text(v->json, "health");
    json_t *problem = json_array_get(json_object_get(v->json, "problems"), 0);
    ret->abnormal = strcmp(health, "healthy") != 0;
    struct why advice =
        managers_reword(problem, json_text_or(problem, "advice", "see the cluster's status"));
    if (!ret->abnormal)
        ret->message = grpc_text(call, "the volume is healthy");
    else
        ret->message =
            grpc_text(call, "the volume is %s: %s; %s", health,
                      json_text_or(problem, "message", "too few of its disks answer"), advice.text);
}

/* `share` is a value of share_list_published(), or NULL. A fault of the volume comes first. */
static void describe_share(struct grpc_call *call, json_t *share, Csi__V1__VolumeCondition *ret)
{
    const char *node = json_text_or(share, "open_for", NULL);
    if (!node || ret->abnormal)
        return;

    ret->abnormal = true;
    ret->message = grpc_text(call,
                             "every pod that can reach the NFS server can read and change the "
                             "files, because the node %s has mounted them with qbd 0.4; drain that "
                             "node, or stop all its pods with this claim at the same time",
                             node);
}

/* A share is published to the nodes that mount it, and its volume to the node of its server. */
static json_t *nodes_of(struct grpc_call *call, const struct volume_info *v, json_t *share)
{
    return share ? json_object_get(share, "nodes") : controller_published_nodes(call, v);
}

int controller_get_volume(struct grpc_call *call,
                          const Csi__V1__ControllerGetVolumeRequest *request,
                          Csi__V1__ControllerGetVolumeResponse *response)
{
    struct volume_info v;
    if (CSI_REQUIRE(call, request, volume_id) < 0 ||
        controller_find(call, request->volume_id, &v) < 0 || controller_require_live(call, &v) < 0)
        return -1;

    json_t *shares = NULL;
    if (csi_is_share(request->volume_id) && !(shares = share_list_published(call)))
        return -1;

    Csi__V1__ControllerGetVolumeResponse__VolumeStatus *status = GRPC_SET(call, response, status);
    json_t *share = json_object_get(shares, request->volume_id);
    json_t *nodes = nodes_of(call, &v, share), *node;
    size_t i;
    describe_volume(call, &v, GRPC_SET(call, response, volume));
    response->volume->volume_id = request->volume_id; /* That of a share has a prefix. */
    describe_condition(call, &v, GRPC_SET(call, status, volume_condition));
    describe_share(call, share, status->volume_condition);

    json_array_foreach(nodes, i, node)
        GRPC_ADD_TEXT(call, status, published_node_ids, json_string_value(node));
    return 0;
}

static void add_volume(struct grpc_call *call, const struct row *row, json_t *share,
                       Csi__V1__ListVolumesResponse *response)
{
    Csi__V1__ListVolumesResponse__Entry *entry = GRPC_ADD(call, response, entries);
    Csi__V1__ListVolumesResponse__VolumeStatus *status = GRPC_SET(call, entry, status);
    struct volume_info v = controller_describe_volume(row->json);
    json_t *nodes = nodes_of(call, &v, share), *node;
    size_t i;

    describe_volume(call, &v, GRPC_SET(call, entry, volume));
    entry->volume->volume_id = row->id;
    describe_condition(call, &v, GRPC_SET(call, status, volume_condition));
    describe_share(call, share, status->volume_condition);
    json_array_foreach(nodes, i, node)
        GRPC_ADD_TEXT(call, status, published_node_ids, json_string_value(node));
}

/* The list has the volumes that no disk reports too, but no hidden ones. */
static json_t *get_volumes(struct grpc_call *call)
{
    return managers_ask(call, "GET", NULL, "/v1/volumes?detailed=true").json;
}

int controller_list_volumes(struct grpc_call *call, const Csi__V1__ListVolumesRequest *request,
                            Csi__V1__ListVolumesResponse *response)
{
    json_t *volumes, *volume, *shares;
    struct page page;
    size_t i;
    if (page_begin(call, request->max_entries, request->starting_token, &page) < 0 ||
        !(volumes = get_volumes(call)) || !(shares = share_list_published(call)))
        return -1;

    /* The attacher publishes each attachment again whose volume_id and node the list lacks. */
    page_reserve(call, &page, 2 * json_array_size(volumes));
    json_array_foreach(volumes, i, volume) {
        if (controller_describe_volume(volume).is_deleted ||
            draft_has_name(answer_text(volume, "name")))
            continue;

        char *id = grpc_text(call, "%s", answer_text(volume, "id"));
        char *share_id = grpc_text(call, CLAIM_SHARE_PREFIX "%s", id);
        page_offer(&page, (struct row){id, volume});
        if (json_object_get(shares, share_id))
            page_offer(&page, (struct row){share_id, volume});
    }

    response->next_token = page_end(call, &page);
    for (i = 0; i < page.n_rows; i++)
        add_volume(call, &page.rows[i], json_object_get(shares, page.rows[i].id), response);
    return 0;
}

/* ---- snapshots ---- */

static json_t *get_snapshots_of(struct grpc_call *call, const struct volume_info *v)
{
    if (controller_require_current(call, v) < 0)
        return NULL;
    return managers_ask(call, "GET", NULL, "/v1/volumes/%s/snapshots", v->id).json;
}

/* The manager's list leaves out the volumes whose replicas are silent. Those are asked again one by
 * one, so that the call fails instead of returning an incomplete list. */
static json_t *get_all_snapshots(struct grpc_call *call)
{
    json_t *volumes = get_volumes(call), *listed = controller_keep(call, json_object()), *item;
    json_t *all = volumes ? managers_ask(call, "GET", NULL, "/v1/snapshots").json : NULL;
    size_t i;
    if (!all)
        return NULL;

    json_array_foreach(all, i, item)
        json_object_set_new(listed, answer_text(item, "volume_id"), json_true());

    json_array_foreach(volumes, i, item) {
        struct volume_info v = controller_describe_volume(item);
        bool is_covered =
            json_object_get(listed, v.id) || json_number_or(item, "snapshots", 0) == 0;
        if (v.is_current && is_covered)
            continue;

        json_t *own = get_snapshots_of(call, &v);
        if (own)
            json_array_extend(all, own);
        else if (grpc_code(call) != GRPC_NOT_FOUND)
            return NULL;
    }
    return all;
}

static json_t *select_snapshots(struct grpc_call *call,
                                const Csi__V1__ListSnapshotsRequest *request)
{
    const char *source = csi_plain_id(request->source_volume_id);
    struct volume_info v;
    if (*request->snapshot_id) {
        json_t *snapshot = controller_find_snapshot(call, request->snapshot_id);
        if (!snapshot)
            return NULL;
        bool matches = !*source || strcmp(source, answer_text(snapshot, "volume_id")) == 0;
        return controller_keep(call, matches ? json_pack("[O]", snapshot) : json_array());
    }

    if (!*source)
        return get_all_snapshots(call);
    return controller_find(call, source, &v) < 0 ? NULL : get_snapshots_of(call, &v);
}

int controller_list_snapshots(struct grpc_call *call, const Csi__V1__ListSnapshotsRequest *request,
                              Csi__V1__ListSnapshotsResponse *response)
{
    struct page page;
    if (page_begin(call, request->max_entries, request->starting_token, &page) < 0)
        return -1;

    json_t *snapshots = select_snapshots(call, request), *snapshot;
    size_t i;
    if (!snapshots)
        return grpc_code(call) == GRPC_NOT_FOUND ? 0 : -1;

    page_reserve(call, &page, json_array_size(snapshots));
    json_array_foreach(snapshots, i, snapshot)
        if (controller_snapshot_is_visible(snapshot))
            page_offer(&page, (struct row){controller_snapshot_id(call, snapshot), snapshot});

    response->next_token = page_end(call, &page);
    for (i = 0; i < page.n_rows; i++) {
        Csi__V1__ListSnapshotsResponse__Entry *entry = GRPC_ADD(call, response, entries);
        controller_describe_snapshot(call, page.rows[i].json, GRPC_SET(call, entry, snapshot));
    }
    return 0;
}

/* ---- capacity ---- */

static bool takes_data(json_t *disk, const char *disk_class)
{
    const char *own = answer_text(disk, "class");
    return !class_is_witness(own) && (!*disk_class || strcmp(own, disk_class) == 0);
}

/* Returns an object with each host's bytes on the disks that take new volumes. If `disk_class` is
 * NULL, these are the disks that take a witness. */
static json_t *room_by_host(struct grpc_call *call, json_t *disks, const char *disk_class)
{
    json_t *hosts = controller_keep(call, json_object()), *disk;
    size_t i;
    json_array_foreach(disks, i, disk) {
        const char *host = answer_text(disk, "host");
        int64_t room = (int64_t)space_share(json_count(disk, "capacity_bytes"), SPACE_FOR_VOLUME) -
                       json_number_or(disk, "used_bytes", 0);
        bool takes_volumes = room > 0 && strcmp(answer_text(disk, "state"), "up") == 0;
        if (takes_volumes && (!disk_class || takes_data(disk, disk_class)))
            json_object_set_new(hosts, host, json_integer(json_number_or(hosts, host, 0) + room));
    }

    return hosts;
}

/* Returns the class that a new volume with these settings gets, or NULL after an error. */
static const char *find_class(struct grpc_call *call, json_t *settings)
{
    if (json_object_get(settings, "class"))
        return answer_text(settings, "class");

    json_t *status = managers_ask(call, "GET", NULL, "/v1/status").json;
    return status ? answer_text(json_object_get(status, "capacity"), "default_class") : NULL;
}

int controller_get_capacity(struct grpc_call *call, const Csi__V1__GetCapacityRequest *request,
                            Csi__V1__GetCapacityResponse *response)
{
    json_t *settings = controller_keep(call, json_object());
    if (CONTROLLER_PARSE_SETTINGS(call, request, parameters, settings) < 0)
        return -1;

    /* Kubernetes sends a capability without an access mode, so an incomplete one is accepted. */
    for (size_t i = 0; i < request->n_volume_capabilities; i++) {
        struct why why;
        if (!share_is_needed(&request->volume_capabilities[i], 1) &&
            csi_access_parse(request->volume_capabilities[i], NULL, &why) == -ENOTSUP)
            return 0;
    }

    const char *disk_class = find_class(call, settings);
    json_t *disks = disk_class ? managers_ask(call, "GET", NULL, "/v1/disks").json : NULL;
    if (!disks)
        return -1;
    json_t *hosts = room_by_host(call, disks, disk_class);
    int64_t replicas = json_number_or(settings, "replicas", CONTROLLER_REPLICAS_DEFAULT);

    /* A volume with two replicas also needs a third host for its witness. */
    if (replicas == 2 && json_object_size(room_by_host(call, disks, NULL)) < 3)
        return 0;

    response->available_capacity = (int64_t)health_usable_bytes(hosts, (uint64_t)replicas);
    if (json_object_get(settings, "erasure"))
        response->available_capacity *= STRIPE_BLOCKS;
    return 0;
}
