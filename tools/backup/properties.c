/* SPDX-License-Identifier: Apache-2.0 */
/* See properties.h. */
#include "tools/backup/properties.h"

#include "base/api/property.h"
#include "base/proto/client_list.h"
#include "base/util/parse.h"
#include "base/util/uuid.h"
#include "tools/backup/known_targets.h"
#include "tools/lib/transfer/task.h"

#define RETRY_TIMEOUT_MS 600000u
#define PAUSE_MS 500u

/* The manifest has own members for the layout. */
static bool is_recorded(const struct property *p)
{
    return (p->traits & PROPERTY_CHANGES) && !(p->traits & PROPERTY_OF_LAYOUT);
}

/* ---- a backup ---- */

static json_t *record_schedule(json_t *described)
{
    static const char *const settings[] = {"every",  "at",       "keep",      "keep_backups",
                                           "target", "key_file", "rate_bytes"};
    bool has_template = json_object_get(described, "template");
    json_t *schedule = has_template ? json_pack("{sb}", "template", true) : json_object();

    for (size_t i = 0; !has_template && i < ARRAY_LEN(settings); i++) {
        json_t *value = json_object_get(described, settings[i]);
        if (!json_is_null(value))
            json_object_set(schedule, settings[i], value);
    }

    json_object_set(schedule, "volumes", json_object_get(described, "volumes"));
    return schedule;
}

json_t *properties_record(struct cluster_handle *c, json_t *volume, struct why *why)
{
    json_auto_t *all =
        cluster_call(c, "GET", NULL, why, "/v1/schedules?volume_id=%s", json_text(volume, "id"));
    if (!all)
        return NULL;

    json_t *properties = json_object(), *schedules = json_object(), *one;
    for_each_property(p)
        if (is_recorded(p))
            json_object_set(properties, p->member, json_object_get(volume, p->member));

    /* The list of a claim names the nodes that use it at this moment. */
    size_t i;
    json_array_foreach(json_object_get(volume, "clients"), i, one)
        if (json_is_string(one) && client_element_kind(json_string_value(one)) == ELEMENT_CSI)
            json_object_del(properties, "clients");

    /* Each cluster derives the default schedule from its own setting. */
    json_array_foreach(all, i, one)
        if (!json_flag(one, "by_default"))
            json_object_set_new(schedules, json_text(one, "name"), record_schedule(one));
    json_object_set_new(properties, "schedules", schedules);
    return properties;
}

/* ---- what is safe ---- */

json_t *properties_find_plain_clients(const json_t *clients, const char *allowed)
{
    json_t *found = json_array();
    for (size_t i = 0; i < json_array_size(clients); i++) {
        json_auto_t *parts = client_list_split(json_text_at(clients, i));
        for (size_t k = 0; k < json_array_size(parts); k++) {
            const char *element = json_text_at(parts, k);
            if (client_element_kind(element) == ELEMENT_PLAIN && !client_list_has(allowed, element))
                json_add_unique(found, json_string(element));
        }
    }
    return found;
}

/* Without a key, the owner of the target could have added its own network to the list. */
static void drop_plain_clients(struct cluster_handle *c, const char *name, json_t *properties,
                               json_t *warnings)
{
    struct why ignored;
    json_t *clients = json_object_get(properties, "clients");
    json_auto_t *settings = cluster_call(c, "GET", NULL, &ignored, "/v1/settings");
    json_auto_t *plain =
        properties_find_plain_clients(clients, json_text(settings, "default-clients"));
    if (json_array_size(plain) == 0)
        return;

    char list[LABEL_CLIENTS_BYTES], dropped[LABEL_CLIENTS_BYTES];
    client_list_join(list, clients);
    client_list_join(dropped, plain);
    client_list_remove(list, plain);
    json_object_set_new(properties, "clients", client_list_split(list));
    json_array_append_new(warnings,
                          json_sprintf("%s does not admit %s, because a target without a key may "
                                       "be forged; qbd volume allow admits such clients",
                                       name, dropped));
}

/* Returns why the volume cannot simply continue the schedule, or NULL. */
static const char *find_risk(struct cluster_handle *c, const struct restore_request *rq,
                             const json_t *schedule)
{
    char cluster[37];
    const char *target = json_text(schedule, "target");
    if (json_object_get(schedule, "volumes"))
        return "it covers several volumes";

    /* A template has the settings that the operator of this cluster has chosen. */
    if (!*target)
        return NULL;
    if (strcmp(rq->backup->manifest.cluster, uuid_format(book_cluster(c->book), cluster)) != 0)
        return "it would write to the backups of another cluster";
    if (rq->repo->keys.is_keyed)
        return NULL;

    json_auto_t *named = json_pack("{sn}", target);
    bool is_this_target = known_targets_find(named, rq->repo->target->name);
    return is_this_target && !json_object_get(schedule, "key_file")
               ? NULL
               : "it names another target, and a target without a key may be forged";
}

json_t *properties_select_safe(struct cluster_handle *c, const struct restore_request *rq,
                               json_t *warnings)
{
    /* Under another name, the volume is a copy that the original's clients must not find. */
    const struct manifest *m = &rq->backup->manifest;
    if (!m->properties || strcmp(rq->name, m->volume) != 0)
        return json_object();

    /* The new volume is writable, and no claim of Kubernetes has its id. */
    json_t *properties = json_loads(m->properties, 0, NULL);
    json_object_del(properties, "read_only");
    json_object_del(properties, "csi");

    if (rq->template)
        json_object_del(properties, "schedules");
    if (rq->clients)
        json_object_del(properties, "clients");
    else if (!rq->repo->keys.is_keyed)
        drop_plain_clients(c, rq->name, properties, warnings);

    json_t *schedules = json_object_get(properties, "schedules"), *schedule;
    const char *name;
    void *next;
    json_object_foreach_safe(schedules, next, name, schedule)
    {
        const char *risk = find_risk(c, rq, schedule);
        if (!risk)
            continue;
        json_array_append_new(warnings, json_sprintf("%s lacks its former schedule %s, because %s; "
                                                     "see qbd schedule set",
                                                     rq->name, name, risk));
        json_object_del(schedules, name);
    }
    return properties;
}

/* ---- a restore ---- */

/* Repeats an idempotent request during an outage, which would otherwise cost a property for good.
 * It takes the reference to `body`. Returns 0 or -1. */
static int change(struct cluster_handle *c, const char *method, const char *path, json_t *body,
                  struct why *why)
{
    uint64_t began_ms = clock_now_ms();
    json_auto_t *reply = NULL;
    do {
        reply = cluster_call(c, method, json_incref(body), why, "%s", path);
    } while (!reply && api_code_is_temporary(c->api.code) &&
             clock_now_ms() < began_ms + RETRY_TIMEOUT_MS &&
             task_retry_after(PAUSE_MS, began_ms, why->text, why) == 0);

    json_decref(body);
    return reply ? 0 : -1;
}

static void set_property(struct cluster_handle *c, const char *volume_id, const char *name,
                         const struct property *p, json_t *value, json_t *warnings)
{
    struct why why;
    char path[API_PATH_BYTES];
    snprintf(path, sizeof path, "/v1/volumes/%s", volume_id);
    if (change(c, "PATCH", path, json_pack("{sO}", p->member, value), &why) == 0)
        return;

    why_append(&why, "%s therefore lacks its former %s; see qbd volume set", name, p->noun);
    json_add_unique(warnings, json_lossy_string(why.text));
}

void properties_give_to_draft(struct cluster_handle *c, const char *volume_id, const char *name,
                              const json_t *properties, json_t *warnings)
{
    if (json_object_size(properties) == 0)
        return;

    struct why ignored;
    json_auto_t *draft = cluster_call(c, "GET", NULL, &ignored, "/v1/volumes/%s", volume_id);
    for_each_property(p) {
        json_t *value = json_object_get(properties, p->member);
        bool differs = value && !json_equal(value, json_object_get(draft, p->member));
        if (differs && is_recorded(p) && p->label_flag != LABEL_READ_ONLY)
            set_property(c, volume_id, name, p, value, warnings);
    }
}

int properties_add_schedule(struct cluster_handle *c, json_t *volume_ids, const char *name,
                            const json_t *schedule, struct why *why)
{
    const char *id = json_text_at(volume_ids, 0);
    if (!parse_is_valid_name(name) || !json_is_object(schedule))
        return why_set(why, "the backup has no valid settings for it");

    json_auto_t *present =
        cluster_call(c, "GET", NULL, why, "/v1/volumes/%s/schedule?name=%s", id, name);
    if (present && !json_flag(present, "by_default"))
        return 0;

    /* The original has already chosen whether its target is encrypted. */
    bool has_template = json_flag(schedule, "template");
    json_t *body = has_template ? json_object() : json_deep_copy(schedule);
    if (json_object_get(body, "target") && !json_object_get(body, "key_file"))
        json_put_flag(body, "no_encryption", true);

    json_object_del(body, "volumes");
    json_object_del(body, "volume_ids");
    if (json_array_size(volume_ids) > 1)
        json_object_set(body, "volume_ids", volume_ids);

    char path[API_PATH_BYTES];
    snprintf(path, sizeof path, "/v1/volumes/%s/schedule?%s=%s", id,
             has_template ? "template" : "name", name);
    return change(c, "PUT", path, body, why);
}

void properties_give_to_volume(struct cluster_handle *c, const char *volume_id, const char *name,
                               const json_t *properties, json_t *warnings)
{
    if (json_flag(properties, "read_only"))
        set_property(c, volume_id, name, property_find("read-only"), json_true(), warnings);

    json_auto_t *ids = json_pack("[s]", volume_id);
    json_t *schedules = json_object_get(properties, "schedules"), *schedule;
    const char *schedule_name;
    json_object_foreach(schedules, schedule_name, schedule) {
        struct why why;
        if (json_object_get(schedule, "volumes") ||
            properties_add_schedule(c, ids, schedule_name, schedule, &why) == 0)
            continue;

        why_append(&why, "%s therefore lacks its former schedule %s; see qbd schedule set", name,
                   schedule_name);
        json_array_append_new(warnings, json_lossy_string(why.text));
    }
}
