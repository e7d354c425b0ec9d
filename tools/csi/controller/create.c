/* SPDX-License-Identifier: Apache-2.0 */
/* CreateVolume: an empty volume, or a clone of a snapshot or of another volume.
 *
 * The volume's name identifies the request. A repeated call therefore finds the volume, and does
 * the steps that follow its creation again. */
#include <inttypes.h>

#include "base/api/claim.h"
#include "base/api/property.h"
#include "base/proto/disk_class.h"
#include "base/proto/table.h"
#include "base/log/log.h"
#include "base/util/units.h"
#include "tools/csi/controller/controller.h"
#include "tools/csi/controller/share.h"
#include "tools/device/mapping.h"

#define SIZE_DEFAULT_BYTES (1024 * CONTROLLER_MIB)
#define EXT4_MIN_BYTES (8 * CONTROLLER_MIB) /* A smaller file system gets no journal. */
#define XFS_MIN_BYTES (300 * CONTROLLER_MIB)
/* Each base costs a round trip for a read. The margin to CLONE_DEPTH_MAX lets a chain grow while
 * the disks have no room for a copy. */
#define FLATTEN_ABOVE_DEPTH (CLONE_DEPTH_MAX / 2)

struct creation {
    struct grpc_call *call;
    const char *csi_name, *name, *disk_class;
    struct size_range range;
    int64_t least_bytes; /* The file system of an empty volume needs this size. */
    json_t *settings;    /* The parameters of the request, as members of the API. */
    int64_t replicas;
    json_t *erasure;      /* NULL selects copies. */
    json_t *sector_size;  /* NULL selects the sector size of the source, or the default. */
    const char *schedule; /* The name of a template, or NULL. */
    const char *source_snapshot, *source_volume; /* They are ids, and at least one is "". */
    bool is_encrypted, is_shared;
    bool uses_nfs;        /* It is a share. */
    bool is_usable_empty; /* A capability is for a raw block volume, or lets a node format it. */
};

/* ---- the request ---- */

static int parse_capabilities(struct creation *c, const Csi__V1__CreateVolumeRequest *request)
{
    if (request->n_volume_capabilities == 0)
        return grpc_fail(c->call, GRPC_INVALID_ARGUMENT, "volume_capabilities is missing");

    c->uses_nfs = share_is_needed(request->volume_capabilities, request->n_volume_capabilities);
    for (size_t i = 0; i < request->n_volume_capabilities; i++) {
        const Csi__V1__VolumeCapability *capability = request->volume_capabilities[i];
        struct csi_access access;
        if (c->uses_nfs)
            capability = csi_share_capability(c->call, capability);
        if (csi_require_access(c->call, capability, &access) < 0)
            return -1;

        c->is_shared |= access.shared && access.block;
        c->is_usable_empty |= access.block || !access.shared;
        int64_t least_bytes = access.block                         ? BLOCK_SIZE
                              : strcmp(access.fs_type, "xfs") == 0 ? XFS_MIN_BYTES
                                                                   : EXT4_MIN_BYTES;
        if (least_bytes > c->least_bytes)
            c->least_bytes = least_bytes;
    }
    return 0;
}

static int parse_source(struct creation *c, const Csi__V1__VolumeContentSource *source)
{
    c->source_snapshot = c->source_volume = "";
    if (!source)
        return 0;

    if (source->type_case == CSI__V1__VOLUME_CONTENT_SOURCE__TYPE_SNAPSHOT)
        c->source_snapshot = source->snapshot->snapshot_id;
    else if (source->type_case == CSI__V1__VOLUME_CONTENT_SOURCE__TYPE_VOLUME)
        c->source_volume = source->volume->volume_id;

    if (*c->source_snapshot || *c->source_volume)
        return 0;
    return grpc_fail(c->call, GRPC_INVALID_ARGUMENT,
                     "volume_content_source needs the id of a snapshot or of a volume");
}

/* The name of a volume has a hash of this text. It must never get a further property, because a
 * repeated call must find a volume that an older driver has created. */
static const char *describe_request(const struct creation *c)
{
    return grpc_text(c->call, "%" PRId64 " %" PRId64 " %" PRId64 " %s %s %s%s%s",
                     c->erasure ? 0 : c->replicas, json_number_or(c->settings, "iops_limit", 0),
                     json_number_or(c->settings, "bandwidth_limit_bytes", 0), c->source_snapshot,
                     c->source_volume, c->disk_class, c->schedule ? " " : "",
                     c->schedule ? c->schedule : "");
}

static int parse_request(struct creation *c, const Csi__V1__CreateVolumeRequest *request)
{
    struct grpc_call *call = c->call;
    json_t *settings = controller_keep(call, json_object());
    if (CSI_REQUIRE(call, request, name) < 0 || parse_capabilities(c, request) < 0 ||
        controller_parse_range(call, request->capacity_range, &c->range) < 0 ||
        CONTROLLER_PARSE_SETTINGS(call, request, parameters, settings) < 0 ||
        CONTROLLER_PARSE_SETTINGS(call, request, mutable_parameters, settings) < 0 ||
        parse_source(c, request->volume_content_source) < 0)
        return -1;

    c->settings = settings;
    c->replicas = json_number_or(settings, "replicas", CONTROLLER_REPLICAS_DEFAULT);
    c->erasure = json_object_get(settings, "erasure");
    if (c->erasure) /* The manager rounds the size up to whole stripes. */
        c->range.limit_bytes -= c->range.limit_bytes % CONTROLLER_STRIPE_BYTES;

    c->sector_size = json_object_get(settings, "sector_size_bytes");
    c->schedule = json_text_or(settings, "schedule", NULL);
    c->disk_class = json_text_or(settings, "class", "");
    c->is_encrypted = json_is_true(json_object_get(settings, "encrypted"));

    if (c->is_encrypted && c->is_shared && !request->volume_content_source)
        return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                         "an empty encrypted volume cannot be shared, because two nodes might "
                         "format it at once; use a volume on a single node first, and clone it");
    if (!c->is_usable_empty && !request->volume_content_source)
        return grpc_fail(call, GRPC_INVALID_ARGUMENT,
                         "an empty volume cannot be ReadOnlyMany, because no node may format it; "
                         "give the claim a dataSource");

    c->csi_name = request->name;
    c->name = names_volume(call, request->name,
                           GRPC_GET(request, parameters, "csi.storage.k8s.io/pvc/namespace"),
                           GRPC_GET(request, parameters, "csi.storage.k8s.io/pvc/name"),
                           describe_request(c), c->is_encrypted);
    return 0;
}

/* Returns 1 with the volume of an earlier call, 0 if there is none, or -1. */
static int find_existing(const struct creation *c, struct volume_info *ret)
{
    const char *hash = names_hash(c->call, c->csi_name);
    json_t *volume,
        *volumes =
            managers_ask(c->call, "GET", NULL, "/v1/volumes?detailed=true&search=%s", hash).json;

    size_t i;
    json_array_foreach(volumes, i, volume) {
        struct volume_info v = controller_describe_volume(volume);
        if (!names_is_volume(v.name, hash))
            continue;
        if (controller_require_current(c->call, &v) < 0)
            return -1;

        bool is_same_request = names_have_same_request(v.name, c->name);
        json_t *sector_size = json_object_get(volume, "sector_size_bytes");
        if (!is_same_request || (c->sector_size && !json_equal(c->sector_size, sector_size)))
            return grpc_fail(c->call, GRPC_ALREADY_EXISTS,
                             "volume %s was created for this name with another source or other "
                             "parameters; choose another name",
                             v.name);
        if (v.size_bytes < c->range.required_bytes || v.size_bytes > c->range.limit_bytes)
            return grpc_fail(c->call, GRPC_ALREADY_EXISTS,
                             "volume %s was created for this name, and has %s; choose another name",
                             v.name, units_size((uint64_t)v.size_bytes).s);

        *ret = v;
        return 1;
    }

    return volumes ? 0 : -1;
}

/* ---- creating ---- */

/* apply_settings() sets such a property, so that a repeated call can finish that step. */
static bool is_set_after_creation(const struct property *p)
{
    return (p->traits & PROPERTY_CHANGES) && !(p->traits & PROPERTY_OF_LAYOUT);
}

/* Returns the body of the request. It takes the reference to `from`, which may be NULL. */
static json_t *creation_body(const struct creation *c, int64_t size_bytes, json_t *from)
{
    /* The origin of a clone does not decide about these properties. An empty class selects the
     * cluster's default. */
    json_t *body =
        json_pack("{ss sI so* s[] ss sI}", "name", c->name, "size_bytes", (json_int_t)size_bytes,
                  "from", from, "clients", "class", "", "replicas", (json_int_t)c->replicas);

    for_each_property(p) {
        json_t *value = json_object_get(c->settings, p->member);
        if (value && !is_set_after_creation(p))
            json_object_set(body, p->member, value);
    }

    if (json_object_get(c->settings, "class") && !*c->disk_class)
        json_put_text(body, "class", CLASS_ANY);
    if (c->erasure)
        json_object_del(body, "replicas");
    return body;
}

/* `source` is a snapshot, a volume, or NULL. Returns the size that the manager needs, or -1. */
static int64_t choose_size(const struct creation *c, json_t *source, const char *source_name)
{
    struct size_range range = c->range;
    if (!c->is_encrypted && controller_header_bytes(source)) {
        grpc_fail(c->call, GRPC_INVALID_ARGUMENT,
                  "the source %s is encrypted; use a StorageClass with encrypted: \"true\" and the "
                  "same key",
                  source_name);
        return -1;
    }

    /* An empty volume without a required size gets the default size, as far as the limit allows. */
    if (!source && range.required_bytes == 0)
        range.required_bytes = (int64_t)min_u64(SIZE_DEFAULT_BYTES, (uint64_t)range.limit_bytes /
                                                                        BLOCK_SIZE * BLOCK_SIZE);

    /* The sizes of a request do not include the LUKS header, but the manager's sizes do. */
    int64_t header_bytes = c->is_encrypted ? LUKS_HEADER_BYTES : 0;
    int64_t source_bytes = json_number_or(source, "size_bytes", 0);
    source_bytes = source_bytes > header_bytes ? source_bytes - header_bytes : 0;
    int64_t size_bytes = controller_choose_size(
        c->call, range, source ? source_bytes : c->least_bytes,
        source ? "the contents of the source" : "the smallest volume of this type");
    return size_bytes < 0 ? -1 : size_bytes + header_bytes;
}

/* `snapshot` is NULL for an empty volume. Returns the volume. */
static json_t *create(const struct creation *c, json_t *snapshot)
{
    int64_t size_bytes = choose_size(c, snapshot, answer_text(snapshot, "volume"));
    if (size_bytes < 0)
        return NULL;

    json_t *from = snapshot ? json_pack("{ss ss}", "volume_id", answer_text(snapshot, "volume_id"),
                                        "snapshot", answer_text(snapshot, "id"))
                            : NULL;
    json_t *body = creation_body(c, size_bytes, from);
    struct answer a = managers_ask(c->call, "POST", body, "/v1/volumes");
    if (answer_is(&a, "refused")) /* The source has reached a limit for its clones. */
        grpc_fail(c->call, GRPC_RESOURCE_EXHAUSTED, "%s", grpc_message(c->call));

    if (a.json)
        log_info("volume %s (id %s) was created with %s%s%s", c->name, answer_text(a.json, "id"),
                 units_size((uint64_t)size_bytes).s, snapshot ? " from a snapshot of " : "",
                 answer_text(snapshot, "volume"));
    return a.json;
}

/* The manager's job takes a temporary snapshot, and cleans up by itself. A repeated call gets the
 * job that still runs. */
static struct answer run_clone_job(const struct creation *c, const char *source, int64_t size_bytes)
{
    struct uuid request;
    command_random_uuid(&request);
    json_t *body = creation_body(c, size_bytes, NULL);
    json_object_del(body, "name");
    json_object_update_new(body, json_pack("{s[s] s[s] ss}", "volume_ids", source, "names", c->name,
                                           "request_id", snapshot_id_text(&request).s));

    struct answer a = managers_ask(c->call, "POST", body, "/v1/clones");
    if (!a.json && strstr(grpc_message(c->call), API_NO_ROUTE))
        grpc_fail(c->call, GRPC_UNAVAILABLE,
                  "the leading manager is too old to clone a volume for this driver; install this "
                  "version on all storage hosts, and raise the cluster's format level");
    return a.json ? managers_await_job(c->call, a.json) : a;
}

static json_t *clone_volume(const struct creation *c)
{
    struct volume_info source, clone;
    if (controller_load(c->call, c->source_volume, &source) < 0)
        return NULL;
    int64_t size_bytes = choose_size(c, source.json, source.name);
    if (size_bytes < 0)
        return NULL;

    /* A volume with a job gets its snapshot later. Any other source has reached a limit. */
    struct answer a = run_clone_job(c, source.id, size_bytes);
    if (answer_is(&a, "refused"))
        grpc_fail(c->call,
                  *answer_text(source.json, "job") ? GRPC_UNAVAILABLE : GRPC_RESOURCE_EXHAUSTED,
                  "%s", grpc_message(c->call));
    if (!a.json)
        return NULL;

    log_info("volume %s was created as a clone of %s", c->name, source.name);
    int found = find_existing(c, &clone);
    if (found == 0)
        grpc_fail(c->call, GRPC_ABORTED, "the new volume %s was deleted meanwhile", c->name);
    return found > 0 ? clone.json : NULL;
}

static json_t *create_from_source(const struct creation *c)
{
    if (*c->source_volume)
        return clone_volume(c);
    if (!*c->source_snapshot)
        return create(c, NULL);

    json_t *snapshot = controller_find_snapshot(c->call, c->source_snapshot);
    return snapshot ? create(c, snapshot) : NULL;
}

/* ---- finishing ---- */

/* Returns the value that a property must get, or NULL if any value will do. */
static json_t *wanted_value(const struct creation *c, const struct property *p,
                            const json_t *present)
{
    json_t *given = json_object_get(c->settings, p->member);
    if (given)
        return given;

    /* A clone begins with the values of its origin, but only its StorageClass counts. A manager
     * that does not know the property reports no value, and must not be sent one. */
    bool is_inherited = (p->traits & PROPERTY_INHERITED) && (p->traits & PROPERTY_IN_STORAGE_CLASS);
    if (!is_inherited || !present)
        return NULL;
    return p->type == PROPERTY_SWITCH ? json_false() : controller_keep(c->call, json_integer(0));
}

static int apply_settings(const struct creation *c, const struct volume_info *v)
{
    json_t *changes = controller_keep(c->call, json_object());
    for_each_property(p) {
        const json_t *present = json_object_get(v->json, p->member);
        json_t *wanted = is_set_after_creation(p) ? wanted_value(c, p, present) : NULL;
        if (wanted && !json_equal(wanted, present))
            json_object_set(changes, p->member, wanted);
    }

    if (json_object_size(changes) == 0)
        return 0;

    struct answer a = managers_ask(c->call, "PATCH", json_incref(changes), "/v1/volumes/%s", v->id);
    return a.json ? 0 : -1;
}

/* A summary of the bases that a clone depends on. */
struct ancestry {
    unsigned depth;
    bool is_weaker;  /* A base has fewer replicas than the clone. */
    bool is_crowded; /* The origin has used up half of its snapshots or clones. */
};

static int examine_bases(const struct creation *c, const struct volume_info *v,
                         struct ancestry *ret)
{
    struct ancestry a = {0};
    json_t *snapshot,
        *snapshots = managers_ask(c->call, "GET", NULL, "/v1/volumes/%s/snapshots", v->origin).json;
    size_t i, n_clones = 0;
    if (!snapshots)
        return -1;

    json_array_foreach(snapshots, i, snapshot)
        n_clones += json_array_size(json_object_get(snapshot, "clones"));
    /* Only a clone of a volume has a snapshot of its own, which its flattening would free. */
    a.is_crowded = n_clones > PINS_MAX / 2 ||
                   (*c->source_volume && json_array_size(snapshots) > SNAPSHOTS_MAX / 2);

    for (struct volume_info base = *v; base.origin && a.depth < CLONE_DEPTH_MAX;) {
        if (controller_find(c->call, base.origin, &base) < 0)
            return -1;
        a.depth++;
        a.is_weaker |= controller_redundancy(base.json) <
                       (c->erasure ? controller_redundancy(v->json) : c->replicas);
    }

    *ret = a;
    return 0;
}

/* The volume's schedule may have taken a snapshot already. As long as the volume is unused, that
 * snapshot has only the data of the base. */
static int drop_scheduled_snapshots(const struct creation *c, const struct volume_info *v)
{
    bool is_used = json_count(v->json, "used_bytes") || json_count(v->json, "snapshot_bytes") ||
                   json_array_size(controller_published_nodes(c->call, v));
    if (is_used)
        return 0;

    json_t *all = managers_ask(c->call, "GET", NULL, "/v1/volumes/%s/snapshots", v->id).json, *s;
    size_t i;
    json_array_foreach(all, i, s)
        if (json_text_is(s, "kind", "schedule") &&
            !managers_ask(c->call, "DELETE", NULL, "/v1/volumes/%s/snapshots/%s", v->id,
                          answer_text(s, "id"))
                 .json)
            return -1;
    return all ? 0 : -1;
}

static struct answer start_flatten(const struct creation *c, const struct volume_info *v)
{
    struct answer a = managers_ask(c->call, "POST", json_object(), "/v1/volumes/%s/flatten", v->id);
    if (!c->schedule || !answer_is(&a, "refused"))
        return a;

    if (drop_scheduled_snapshots(c, v) < 0)
        return (struct answer){0};
    return managers_ask(c->call, "POST", json_object(), "/v1/volumes/%s/flatten", v->id);
}

/* A volume with snapshots cannot be flattened, so this has to begin before the volume is used.
 * Returns 0 or -1. It sets *ret_defect if the volume keeps a base that makes it unfit for use. */
static int flatten_if_needed(const struct creation *c, const struct volume_info *v,
                             const char **ret_defect)
{
    struct ancestry bases;
    if (!v->origin || *answer_text(v->json, "job"))
        return 0;

    if (examine_bases(c, v, &bases) < 0)
        return -1;
    if (bases.depth <= FLATTEN_ABOVE_DEPTH && !bases.is_weaker && !bases.is_crowded)
        return 0;

    struct answer a = start_flatten(c, v);
    if (a.json) {
        log_info("volume %s is being flattened, because %s", v->name,
                 bases.is_weaker    ? "its source has fewer replicas"
                 : bases.is_crowded ? "its source has many snapshots or clones"
                                    : "its chain of bases is long");
        return 0;
    }

    if (!answer_is(&a, "no_space") && !answer_is(&a, "refused"))
        return -1;

    /* The clone cannot be flattened now. It may keep its base, unless that makes it unfit for use.
     */
    if (bases.is_weaker)
        *ret_defect = "has more replicas than its source";
    else if (bases.depth == CLONE_DEPTH_MAX)
        *ret_defect = "ends a chain of clones that cannot grow";
    else
        log_warning("volume %s still depends on its source: %s", v->name, grpc_message(c->call));
    return 0;
}

/* Fails the call for a clone that is unfit for use, and deletes the clone if this call has created
 * it. While the clone exists, the code is UNAVAILABLE, so that the orchestrator repeats the call.
 */
static int refuse_unflattened(const struct creation *c, const struct volume_info *v, bool is_new,
                              const char *defect)
{
    const char *cause = grpc_text(c->call, "%s", grpc_message(c->call));
    bool deleted =
        is_new && managers_ask(c->call, "DELETE", NULL, "/v1/volumes/%s?now=true", v->id).json;
    return grpc_fail(c->call, deleted ? GRPC_RESOURCE_EXHAUSTED : GRPC_UNAVAILABLE,
                     "volume %s %s, so it needs its own copy of the data: %s", v->name, defect,
                     cause);
}

/* Does the steps that follow the creation. Each of them can be repeated. */
static int finish(const struct creation *c, const struct volume_info *v, bool is_new)
{
    const char *defect = NULL;
    if (apply_settings(c, v) < 0 || flatten_if_needed(c, v, &defect) < 0)
        /* Any other code would let the orchestrator forget a volume that exists. */
        return grpc_fail(c->call, GRPC_UNAVAILABLE, "volume %s is not ready yet: %s", v->name,
                         grpc_message(c->call));

    return defect ? refuse_unflattened(c, v, is_new, defect) : 0;
}

int controller_create_volume(struct grpc_call *call, const Csi__V1__CreateVolumeRequest *request,
                             Csi__V1__CreateVolumeResponse *response)
{
    struct creation c = {.call = call};
    struct volume_info v;
    if (parse_request(&c, request) < 0 || csi_lock(call, "the volume name %s", request->name) < 0)
        return -1;

    int found = find_existing(&c, &v);
    if (found < 0)
        return -1;
    if (!found) {
        json_t *volume = create_from_source(&c);
        if (!volume)
            return -1;
        v = controller_describe_volume(volume);
        /* The description of a volume that no disk has reported lacks its base. */
        if (controller_require_current(call, &v) < 0)
            return -1;
    }

    if (finish(&c, &v, !found) < 0)
        return -1;

    Csi__V1__Volume *volume = GRPC_SET(call, response, volume);
    volume->volume_id = grpc_text(call, "%s%s", c.uses_nfs ? CLAIM_SHARE_PREFIX : "", v.id);
    volume->capacity_bytes = v.size_bytes;
    if (c.is_encrypted)
        GRPC_PUT(call, volume, volume_context, "encrypted", "true");
    volume->content_source = request->volume_content_source;
    return 0;
}
