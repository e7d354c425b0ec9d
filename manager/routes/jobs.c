/* SPDX-License-Identifier: Apache-2.0 */
/* The routes that show and cancel jobs of every type, and those that start a rollback or a clone of
 * a list. */
#include "base/api/property.h"
#include "base/proto/client_list.h"
#include "manager/jobs/list_job.h"
#include "manager/jobs/list_order.h"
#include "manager/routes/routes.h"
#include "manager/schedule/scheduler.h"

/* Returns a record that does not exist after it has ended the request. */
static struct job_record request_job(struct api_request *rq)
{
    struct job_record record = job_record_get(rq->catalog, rq->argument);
    record.exists = record.exists && job_is_visible(&record, rq);
    if (!record.exists)
        api_fail(rq, 404, "not_found",
                 "there is no job %s; only the last %u ended jobs of each type are kept, and the "
                 "events say how the others have ended",
                 rq->argument, JOBS_ENDED_MAX);
    return record;
}

void route_list_jobs(struct api_request *rq)
{
    json_t *all = json_array();
    struct job_record record;
    for (struct catalog_cursor at = {0}; job_record_next(rq->catalog, &at, &record);)
        json_array_append_new(all, list_jobs_describe(rq->manager, &record));

    api_reply_when_durable(rq, 200, all);
}

/* A caller acts on the end of a job, so the end must be durable before the caller sees it. */
void route_get_job(struct api_request *rq)
{
    struct job_record record = request_job(rq);
    if (record.exists)
        api_reply_when_durable(rq, 200, list_jobs_describe(rq->manager, &record));
}

bool jobs_ask_to_stop(struct api_request *rq, const char *id)
{
    struct job_record record = job_record_get(rq->catalog, id);
    rq->without_event = record.state != JOB_RUNNING || record.must_stop;
    if (rq->without_event)
        return true;

    record.must_stop = true;
    scheduler_wake(rq->manager->scheduler);
    return request_check_stored(rq, job_record_save(rq->catalog, id, &record));
}

void route_cancel_job(struct api_request *rq)
{
    if (request_job(rq).exists && jobs_ask_to_stop(rq, rq->argument))
        route_get_job(rq);
}

/* ---- lists: the checks end the request if they return false ---- */

static bool check_order(struct api_request *rq, const char *snapshot, const char *request_id)
{
    if (request_id && !snapshot_id_parse(request_id, &(struct uuid){0})) {
        api_fail(rq, 400, "invalid", "request_id must be 32 random lower-case hex digits");
        return false;
    }
    return !snapshot || request_check_name(rq, "snapshot", snapshot);
}

static bool check_one_for_each(struct api_request *rq, const char *key, json_type type)
{
    const json_t *array = json_object_get(rq->body, key);
    bool is_valid =
        json_is_array(array) &&
        json_array_size(array) == json_array_size(json_object_get(rq->body, "volume_ids"));
    for (size_t i = 0; is_valid && i < json_array_size(array); i++)
        is_valid = json_typeof(json_array_get(array, i)) == type;

    if (!is_valid)
        api_fail(rq, 400, "invalid", "%s must be an array with one %s for each of volume_ids", key,
                 type == JSON_STRING ? "string" : "object");
    return is_valid;
}

void route_roll_back_volumes(struct api_request *rq)
{
    const char *snapshot, *request_id = NULL;
    json_t *ids, *expected = NULL;
    if (request_unpack(rq, "{so ss s?b s?s s?o}", "volume_ids", &ids, "snapshot", &snapshot,
                       "force", &(int){0}, "request_id", &request_id, "expect", &expected) &&
        check_order(rq, snapshot, request_id) &&
        (!expected || check_one_for_each(rq, "expect", JSON_OBJECT)))
        list_order_start(rq, JOB_TYPE_ROLLBACK);
}

/* A longer list is refused later. */
static bool check_new_names(struct api_request *rq, const json_t *names)
{
    for (size_t i = 0; i < min_u64(json_array_size(names), SNAPSHOT_VOLUMES_MAX); i++) {
        if (!volumes_check_name(rq, json_text_at(names, i), false))
            return false;

        for (size_t k = 0; k < i; k++) {
            if (strcmp(json_text_at(names, k), json_text_at(names, i)) == 0) {
                api_fail(rq, 400, "invalid", "two clones cannot both have the name %s",
                         json_text_at(names, i));
                return false;
            }
        }
    }
    return true;
}

/* The job creates the clones without the caller, so the caller's right to this list is checked
 * here. */
static bool check_clients(struct api_request *rq, const struct managed_volume *origin)
{
    json_t *clients = json_object_get(rq->body, "clients");
    char list[LABEL_CLIENTS_BYTES] = "";
    struct why why;
    if (clients &&
        settings_check_clients(clients, book_requires_tls(rq->manager->book), list, &why) < 0)
        api_fail(rq, 400, "invalid", "%s", why.text);
    else if (rights_check_list(rq, label_clients(managed_label(origin)), list, &why) < 0)
        api_fail(rq, 403, "forbidden", "%s", why.text);
    else
        return true;
    return false;
}

void route_clone_volumes(struct api_request *rq)
{
    const char *snapshot = NULL, *request_id = NULL;
    json_t *ids, *names;
    json_int_t size_bytes = 0;
    if (!request_unpack_without_properties(
            rq, PROPERTY_AT_CREATION, "{so so s?s s?I s?s}", "volume_ids", &ids, "names", &names,
            "snapshot", &snapshot, "size_bytes", &size_bytes, "request_id", &request_id) ||
        !check_order(rq, snapshot, request_id) || !check_one_for_each(rq, "names", JSON_STRING) ||
        !check_new_names(rq, names) || !volumes_check_properties(rq))
        return;
    if (json_object_get(rq->body, "size_bytes") && !volumes_check_size(rq, size_bytes))
        return;

    for (size_t i = 0; i < min_u64(json_array_size(ids), SNAPSHOT_VOLUMES_MAX); i++) {
        const struct managed_volume *origin =
            managed_find(rq->manager, group_key_parse(json_text_at(ids, i)));
        if (!origin)
            continue; /* The order is refused, unless it repeats an earlier one. */
        if (!check_clients(rq, origin))
            return;

        /* A mirror then keeps its older snapshots for a while. */
        struct mirror_record mirror = mirror_of(origin);
        if (mirror.exists)
            mirror_state(rq->manager->mirrors, &mirror)->used_ns = manager_now(rq->manager);
    }

    list_order_start(rq, JOB_TYPE_CLONE);
}
