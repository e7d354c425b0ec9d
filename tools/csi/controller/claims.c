/* SPDX-License-Identifier: Apache-2.0 */
/* Copies what Kubernetes knows about each claim into the properties of its volume, and gives the
 * volume the schedule that the claim asks for (docs/internals/csi.md#claims).
 *
 * The calls of CSI never mention an existing claim again, so a thread compares all of them. The
 * backups record these properties, which therefore outlast the Kubernetes cluster. */
#include "base/api/claim.h"
#include "base/log/log.h"
#include "base/util/parse.h"
#include "base/util/thread.h"
#include "tools/csi/controller/failover_internal.h"

#define SCHEDULE_ANNOTATION "csi.qbd/schedule"
#define NO_SCHEDULE "none"
#define SHARE_VOLUME_PREFIX "qbd-nfs-" /* The NFS server's own PersistentVolume. */

static struct {
    struct managers *managers;
    struct kube kube;
    unsigned interval_ms;
    struct why last_failure;
} loop;

/* One pass over all claims. The call owns the objects. */
struct pass {
    struct grpc_call *call;
    json_t *volumes, *claims, *classes; /* By their id, their UID and their name. */
    json_t *bound;                      /* The ids of the volumes that a claim is bound to. */
};

struct choice {
    const char *schedule; /* A template, NO_SCHEDULE, or "" for the default schedule. */
    bool is_annotated;    /* Otherwise it comes from the StorageClass. */
};

/* Returns the elements of an array as an object, or NULL for NULL. */
static json_t *index_by(struct grpc_call *call, json_t *array, const char *path)
{
    json_t *index = array ? controller_keep(call, json_object()) : NULL, *element;
    size_t i;
    json_array_foreach(array, i, element)
        json_object_set(index, kube_text(element, path), element);
    return index;
}

static json_t *list(struct grpc_call *call, const char *path)
{
    struct why why;
    json_t *reply = kube_call(&loop.kube, "GET", NULL, &why, "%s", path);
    if (!reply)
        grpc_fail(call, GRPC_UNAVAILABLE, "%s", why.text);
    return reply ? json_object_get(controller_keep(call, reply), "items") : NULL;
}

static bool patch(struct grpc_call *call, json_t *volume, json_t *body)
{
    return managers_ask(call, "PATCH", body, "/v1/volumes/%s", json_text(volume, "id")).json;
}

/* The new schedule comes first, so a failure leaves the old one. */
static bool change_schedule(struct grpc_call *call, json_t *volume, const char *old,
                            const char *new)
{
    const char *id = json_text(volume, "id");
    json_t *present = json_object_get(volume, "schedules");
    bool had_none = strcmp(old, NO_SCHEDULE) == 0, wants_none = strcmp(new, NO_SCHEDULE) == 0;
    if (*new && !parse_is_valid_name(new)) {
        grpc_fail(call, GRPC_INVALID_ARGUMENT, "that is not the name of a template");
        return false;
    }

    if (*new && !wants_none &&
        !managers_ask(call, "PUT", json_object(), "/v1/volumes/%s/schedule?template=%s", id, new)
             .json)
        return false;
    if ((had_none || wants_none) &&
        !patch(call, volume, json_pack("{sb}", "default_schedule", !wants_none)))
        return false;

    if (had_none || strcmp(old, new) == 0 || !json_has_text(present, old))
        return true;
    return managers_ask(call, "DELETE", NULL, "/v1/volumes/%s/schedule?name=%s", id, old).json;
}

static void report_failure(struct grpc_call *call, json_t *claim, const char *schedule)
{
    json_t *metadata = json_object_get(claim, "metadata");
    json_t *reference =
        json_pack("{ss ss sO sO sO}", "apiVersion", "v1", "kind", "PersistentVolumeClaim",
                  "namespace", json_object_get(metadata, "namespace"), "name",
                  json_object_get(metadata, "name"), "uid", json_object_get(metadata, "uid"));
    const char *message = grpc_text(call, "The claim %s cannot get the schedule \"%.64s\": %s",
                                    json_text(metadata, "name"), schedule, grpc_message(call));
    event_report(&loop.kube, reference,
                 (struct event){"Warning", "ScheduleNotSet", message, json_text(metadata, "uid")});
}

static struct choice last_choice(struct pass *p, json_t *volume, const char *of_class)
{
    const char *options = json_text(volume, "claim_options");
    if (*options)
        return (struct choice){grpc_text(p->call, "%s", claim_option(options, "schedule").s),
                               *claim_option(options, "annotated").s};

    /* At first, only the StorageClass can have given the volume a schedule. */
    bool has_that_of_class = json_has_text(json_object_get(volume, "schedules"), of_class);
    return (struct choice){has_that_of_class ? of_class : "", false};
}

/* Returns the choice that is now in effect. It acts only when the choice changes, so an operator's
 * later change of the schedules stays. */
static struct choice follow_schedule(struct pass *p, json_t *volume, json_t *claim)
{
    json_t *class = json_object_get(p->classes, kube_text(claim, "spec.storageClassName"));
    const char *of_class = kube_text(class, "parameters.schedule");
    const char *annotation =
        json_text_or(kube_member(claim, "metadata.annotations"), SCHEDULE_ANNOTATION, NULL);
    struct choice old = last_choice(p, volume, of_class);

    /* To delete or replace a StorageClass must not end the backups of its volumes. */
    if (!annotation && !old.is_annotated && *old.schedule)
        return old;

    struct choice wanted = {annotation ? annotation : of_class, annotation != NULL};
    if (strcmp(old.schedule, wanted.schedule) == 0 ||
        change_schedule(p->call, volume, old.schedule, wanted.schedule))
        return wanted;

    report_failure(p->call, claim, wanted.schedule);
    return old;
}

/* Returns the volume of a user's PersistentVolume, or NULL. A manager of 0.4 records no claims. */
static json_t *find_volume(struct pass *p, json_t *object)
{
    const char *name = kube_text(object, "metadata.name");
    bool is_of_user = strcmp(kube_text(object, "spec.csi.driver"), CSI_DRIVER_NAME) == 0 &&
                      strncmp(name, SHARE_VOLUME_PREFIX, strlen(SHARE_VOLUME_PREFIX)) != 0;

    const char *id = csi_plain_id(kube_text(object, "spec.csi.volumeHandle"));
    json_t *volume = json_object_get(p->volumes, id);
    return is_of_user && json_object_get(volume, "claim") ? volume : NULL;
}

static void record_claim(struct pass *p, json_t *object)
{
    json_t *volume = find_volume(p, object);
    json_t *claim = json_object_get(p->claims, kube_text(object, "spec.claimRef.uid"));
    if (!volume || !claim || strcmp(kube_text(object, "status.phase"), "Bound") != 0)
        return;
    json_put_flag(p->bound, json_text(volume, "id"), true);

    struct choice choice = follow_schedule(p, volume, claim);
    const char *name = grpc_text(p->call, "%s/%s", kube_text(claim, "metadata.namespace"),
                                 kube_text(claim, "metadata.name"));
    const char *options = grpc_text(
        p->call, "storage-class=%s,access-mode=%s,volume-mode=%s,secret=%s,schedule=%s%s",
        kube_text(claim, "spec.storageClassName"),
        json_text_at(kube_member(claim, "spec.accessModes"), 0),
        kube_text(claim, "spec.volumeMode"), kube_text(object, "spec.csi.nodeStageSecretRef.name"),
        choice.schedule, choice.is_annotated ? ",annotated=on" : "");

    if (!json_text_is(volume, "claim", name) || !json_text_is(volume, "claim_options", options))
        patch(p->call, volume, json_pack("{ss ss}", "claim", name, "claim_options", options));
}

/* A missing PersistentVolume proves nothing, because the volume may have been restored for a new
 * cluster. A released one may be left from before the volume got its present claim. */
static void forget_released_claim(struct pass *p, json_t *object)
{
    json_t *volume = find_volume(p, object);
    bool is_released = strcmp(kube_text(object, "status.phase"), "Released") == 0;
    bool is_bound = json_object_get(p->bound, json_text(volume, "id"));
    if (is_released && !is_bound && *json_text(volume, "claim"))
        patch(p->call, volume, json_pack("{ss}", "claim", ""));
}

static void run_pass(struct grpc_call *call, void *unused)
{
    struct pass p = {.call = call, .bound = controller_keep(call, json_object())};
    json_t *objects = list(call, "/api/v1/persistentvolumes"), *object;
    p.claims = index_by(call, list(call, "/api/v1/persistentvolumeclaims"), "metadata.uid");
    p.classes =
        index_by(call, list(call, "/apis/storage.k8s.io/v1/storageclasses"), "metadata.name");
    p.volumes =
        index_by(call, managers_ask(call, "GET", NULL, "/v1/volumes?poll=false").json, "id");

    size_t i;
    if (p.claims && p.classes) {
        json_array_foreach(objects, i, object)
            record_claim(&p, object);
        json_array_foreach(objects, i, object)
            forget_released_claim(&p, object);
    }

    const char *failure = grpc_message(call);
    if (*failure && strcmp(failure, loop.last_failure.text) != 0)
        log_warning("cannot update the volumes of all claims: %s", failure);
    why_set(&loop.last_failure, "%s", failure);
}

static void *run(void *unused)
{
    for (;; clock_sleep_ms(loop.interval_ms))
        grpc_call_locally(loop.managers, run_pass, NULL);
    return NULL;
}

int claims_start(struct managers *managers, unsigned interval_ms, struct why *why)
{
    loop.managers = managers;
    loop.interval_ms = interval_ms;
    if (kube_open(&loop.kube, why) < 0)
        return why_append(why, "--watch-claims works only in Kubernetes");

    int err = thread_start(run, NULL);
    return err ? why_set(why, "cannot start a thread: %s", strerror(-err)) : 0;
}
