/* SPDX-License-Identifier: Apache-2.0 */
/* What the files of the Controller service share (docs/internals/csi.md).
 *
 * A function that takes a call and returns int or a pointer returns -1 or NULL after grpc_fail().
 * Every JSON value and every text that it returns belongs to the call. */
#ifndef QBD_TOOLS_CSI_CONTROLLER_CONTROLLER_H
#define QBD_TOOLS_CSI_CONTROLLER_CONTROLLER_H

#include <pthread.h>
#include <semaphore.h>

#include "base/util/json.h"
#include "tools/lib/admin/api_client.h"
#include "tools/csi/service.h"

/* ---- api.c: requests to the managers ---- */

#define MANAGERS_REQUESTS_MAX 32 /* A manager works on 64 requests of one caller. */

/* The state of the service. */
struct managers {
    struct book *book;       /* The addresses of --managers, or NULL. */
    const char *credentials; /* A directory, or NULL if all addresses are unix sockets. */
    sem_t free_requests;
    pthread_mutex_t login_lock;
    pthread_mutex_t lock; /* It protects the fields below, and is never held for a request. */
    char manager[ADDRESS_MAX_BYTES], cookie[API_COOKIE_BYTES];
    /* Handles of libcurl, which keep their connections. The last one was used most recently. */
    void *idle[MANAGERS_REQUESTS_MAX];
    unsigned n_idle;
};

/* Adds the addresses of a list with commas to the book. Returns 0 or -1. */
MUST_USE int managers_add_addresses(struct book *book, const char *list, struct why *why);
/* Needs `credentials`, and sends no request. Returns 0 or -1. */
MUST_USE int managers_start(struct managers *m, struct why *why);

struct answer {
    json_t *json;              /* NULL if the request has failed. The call then has a status. */
    char code[NAME_MAX_BYTES]; /* The API's code for the failure, or "". */
};

/* Sends a request to a manager, and logs in if necessary. It takes the reference to `body`, which
 * may be NULL. */
struct answer managers_ask(struct grpc_call *call, const char *method, json_t *body,
                           const char *path_format, ...) PRINTF_LIKE(4, 5);
/* Polls a job until it has ended. The answer has the job if it is done, and otherwise its code. */
struct answer managers_await_job(struct grpc_call *call, json_t *job);

/* Returns the text of an error or the advice of a problem in words that fit Kubernetes, or
 * `otherwise` if the object names no remedy. */
struct why managers_reword(const json_t *object, const char *otherwise);

static inline bool answer_is(const struct answer *a, const char *code)
{
    return strcmp(a->code, code) == 0;
}

/* Passes the reference to the call, and returns `json`. */
json_t *controller_keep(struct grpc_call *call, json_t *json);

/* Returns a member of an object, or "". */
static inline const char *answer_text(json_t *object, const char *key)
{
    return json_text_or(object, key, "");
}

/* ---- names.c: the names by which a repeated call finds its volume or snapshot ---- */

/* Each of these functions takes the name that the orchestrator has chosen as `csi_name`. */

/* Returns the hash that is part of every name which is made from `csi_name`. */
const char *names_hash(struct grpc_call *call, const char *csi_name);
/* `namespace` and `claim` may be NULL. `request` is any text that describes the wanted volume. */
const char *names_volume(struct grpc_call *call, const char *csi_name, const char *namespace,
                         const char *claim, const char *request, bool is_encrypted);
/* Returns true if names_volume() has made `name` for this hash, with any other arguments. */
bool names_is_volume(const char *name, const char *hash);
/* Returns true if two results of names_volume() have the same `csi_name` and `request`. */
bool names_have_same_request(const char *a, const char *b);
/* Returns the name for a deleted volume that is kept for its snapshots. */
const char *names_deleted(struct grpc_call *call, const char *name, const char *id);
/* `title` is the name that the user knows, or NULL. */
const char *names_snapshot(struct grpc_call *call, const char *csi_name, const char *title);
bool names_is_snapshot(const char *name, const char *hash);
/* Returns the name that all snapshots of a VolumeGroupSnapshot have. */
const char *names_group_snapshot(struct grpc_call *call, const char *csi_name);

/* ---- parameters.c ---- */

#define CONTROLLER_REPLICAS_DEFAULT 3
#define CONTROLLER_STRIPE_BYTES ((int64_t)STRIPE_BLOCKS * BLOCK_SIZE)
#define CONTROLLER_MIB (INT64_C(1) << 20)

/* Returns the number of copies that survive as many lost disks as this volume does. */
int64_t controller_redundancy(json_t *volume);

/* Adds the parameters of a StorageClass to `settings`, as members of PATCH /v1/volumes/ID. The
 * boolean "encrypted" is unknown to the managers, and only a new volume takes "schedule". */
#define CONTROLLER_PARSE_SETTINGS(call, request, field, settings) \
    controller_parse_settings(call, (const void *)(request)->field, (request)->n_##field, settings)
MUST_USE int controller_parse_settings(struct grpc_call *call, const struct grpc_pair *const *map,
                                       size_t n, json_t *settings);
/* Returns true for the parameters that Kubernetes adds by itself. */
bool controller_is_metadata(const char *key);
/* Returns the first key of `settings` whose value the volume does not have, or NULL. */
const char *controller_differing_setting(json_t *settings, json_t *volume);

/* A checked CapacityRange. An absent limit is INT64_MAX. */
struct size_range {
    int64_t required_bytes, limit_bytes;
};

MUST_USE int controller_parse_range(struct grpc_call *call, const Csi__V1__CapacityRange *range,
                                    struct size_range *ret);
/* Returns `least_bytes` if that is enough, and otherwise the required size in whole MiB, or in
 * whole blocks if the limit demands that. `reason` says what `least_bytes` are needed for. Returns
 * -1 after GRPC_OUT_OF_RANGE. */
int64_t controller_choose_size(struct grpc_call *call, struct size_range range, int64_t least_bytes,
                               const char *reason);

/* ---- volume.c ---- */

/* A volume as the manager describes it. */
struct volume_info {
    json_t *json;
    const char *id, *name;
    const char *attached_to; /* A host, or "". */
    const char *origin;      /* The id of the volume that has its base, or NULL. */
    int64_t size_bytes;      /* Without a LUKS header. It is 0 if no disk reports the volume. */
    bool is_current;         /* A majority of its replicas answers. Otherwise it may be outdated. */
    bool is_hidden;          /* It is deleted, and the manager keeps it for its clones. */
    bool is_deleted;         /* It is hidden, or it is kept for its snapshots. */
};

/* These two functions take a volume or a snapshot, or NULL. The first one returns the room that the
 * volume has for a LUKS header. No size in a call includes it. */
int64_t controller_header_bytes(json_t *object);
int64_t controller_capacity_bytes(json_t *object);
struct volume_info controller_describe_volume(json_t *volume);
/* Returns true if a majority of the replicas answers, apart from any on `host`. It may be "". */
bool controller_has_majority_without(json_t *volume, const char *host);
/* Gets any volume that the manager has. It fails with GRPC_NOT_FOUND only if there is none. */
MUST_USE int controller_find(struct grpc_call *call, const char *id, struct volume_info *ret);
/* Fails with GRPC_UNAVAILABLE unless the description is current. */
MUST_USE int controller_require_current(struct grpc_call *call, const struct volume_info *v);
/* Fails with GRPC_NOT_FOUND if the volume is deleted. */
MUST_USE int controller_require_live(struct grpc_call *call, const struct volume_info *v);
/* Gets a current description of a volume that is not deleted. */
MUST_USE int controller_load(struct grpc_call *call, const char *id, struct volume_info *ret);
/* Finishes the deletion of a volume that was kept for its snapshots, if none of them is left. */
MUST_USE int controller_finish_deletion(struct grpc_call *call, const char *id);

/* ---- publish.c ---- */

/* Returns an array with the names of the nodes to which a volume is published. */
json_t *controller_published_nodes(struct grpc_call *call, const struct volume_info *v);
/* Unpublishes a volume from the nodes that were removed from the cluster, and updates `v`. */
MUST_USE int controller_release_removed_nodes(struct grpc_call *call, struct volume_info *v);
/* Fences the node that got this token for an exclusive volume. It changes nothing if the token has
 * already ended. When it has succeeded, no write with that token can take effect. */
MUST_USE int controller_end_token(struct grpc_call *call, const char *id, const char *token);

/* ---- snapshot.c ---- */

/* Returns a snapshot that can be restored. It fails with GRPC_NOT_FOUND only if there is none. */
json_t *controller_find_snapshot(struct grpc_call *call, const char *snapshot_id);
/* Deletes a snapshot if it exists, and then a deleted volume that was kept for it. */
MUST_USE int controller_remove_snapshot(struct grpc_call *call, const char *snapshot_id);
/* Returns true if the driver offers the snapshot, which then keeps its volume. */
bool controller_snapshot_is_visible(json_t *snapshot);
char *controller_snapshot_id(struct grpc_call *call, json_t *snapshot);
void controller_describe_snapshot(struct grpc_call *call, json_t *snapshot, Csi__V1__Snapshot *ret);

/* ---- the handlers ---- */

#define CONTROLLER_HANDLER(handler, Name)                                        \
    int handler(struct grpc_call *call, const Csi__V1__##Name##Request *request, \
                Csi__V1__##Name##Response *response)

CONTROLLER_HANDLER(controller_create_volume, CreateVolume);
CONTROLLER_HANDLER(controller_delete_volume, DeleteVolume);
CONTROLLER_HANDLER(controller_expand_volume, ControllerExpandVolume);
CONTROLLER_HANDLER(controller_modify_volume, ControllerModifyVolume);
CONTROLLER_HANDLER(controller_validate, ValidateVolumeCapabilities);
CONTROLLER_HANDLER(controller_publish, ControllerPublishVolume);
CONTROLLER_HANDLER(controller_unpublish, ControllerUnpublishVolume);
CONTROLLER_HANDLER(controller_create_snapshot, CreateSnapshot);
CONTROLLER_HANDLER(controller_delete_snapshot, DeleteSnapshot);
CONTROLLER_HANDLER(controller_get_volume, ControllerGetVolume);
CONTROLLER_HANDLER(controller_list_volumes, ListVolumes);
CONTROLLER_HANDLER(controller_list_snapshots, ListSnapshots);
CONTROLLER_HANDLER(controller_get_capacity, GetCapacity);
CONTROLLER_HANDLER(controller_group_capabilities, GroupControllerGetCapabilities);
CONTROLLER_HANDLER(controller_create_group_snapshot, CreateVolumeGroupSnapshot);
CONTROLLER_HANDLER(controller_delete_group_snapshot, DeleteVolumeGroupSnapshot);
CONTROLLER_HANDLER(controller_get_group_snapshot, GetVolumeGroupSnapshot);

/* ---- claims.c ---- */

/* Starts the thread that keeps the claims' volumes up to date. Returns 0 or -1. */
MUST_USE int claims_start(struct managers *managers, unsigned interval_ms, struct why *why);

#endif
