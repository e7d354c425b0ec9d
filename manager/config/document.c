/* SPDX-License-Identifier: Apache-2.0 */
/* See document.h. */
#include "manager/config/document.h"

#include <stdlib.h>

#include "base/api/claim.h"
#include "base/proto/client_list.h"
#include "base/proto/disk_class.h"
#include "base/proto/draft.h"
#include "base/proto/erasure.h"
#include "base/proto/mirror.h"
#include "base/util/must.h"
#include "manager/api/operation.h"
#include "manager/catalog/user_record.h"
#include "manager/jobs/launcher.h"
#include "manager/schedule/template.h"

/* ---- order ---- */

static int compare_texts(const void *a, const void *b)
{
    return strcmp(*(const char *const *)a, *(const char *const *)b);
}

json_t *config_sort_texts(const json_t *texts)
{
    size_t n = json_array_size(texts);
    const char **all = must_calloc(n + 1, sizeof *all);
    for (size_t i = 0; i < n; i++)
        all[i] = json_text_at(texts, i);
    qsort(all, n, sizeof *all, compare_texts);

    json_t *sorted = json_array();
    for (size_t i = 0; i < n; i++)
        if (i == 0 || strcmp(all[i - 1], all[i]) != 0)
            json_array_append_new(sorted, json_string(all[i]));
    free(all);
    return sorted;
}

/* Returns the object with its members in ascending order, and takes the reference to it. */
static json_t *sort_members(json_t *object)
{
    json_auto_t *keys = json_array();
    const char *key;
    json_t *value, *sorted = json_object();
    json_object_foreach(object, key, value)
        json_array_append_new(keys, json_string(key));

    json_auto_t *order = config_sort_texts(keys);
    for (size_t i = 0; i < json_array_size(order); i++)
        json_object_set(sorted, json_text_at(order, i),
                        json_object_get(object, json_text_at(order, i)));
    json_decref(object);
    return sorted;
}

/* ---- volumes ---- */

bool config_has_property(const struct property *p)
{
    return p->traits & (PROPERTY_CHANGES | PROPERTY_OF_LAYOUT);
}

/* The trash, drafts and the volumes of deleted claims are no choices of the operator. */
bool config_describes_volume(const struct managed_volume *v)
{
    if (!v || v->record.state != RECORD_LIVE || draft_has_name(managed_name(v)))
        return false;

    const struct label *label = managed_label(v);
    if (!managed_has_label(v))
        return parse_is_valid_name(managed_name(v));
    return label_is_visible(label) && !(label->flags & LABEL_CATALOG) &&
           !claim_is_deleted(label, v->id);
}

struct managed_volume *config_find_volume(struct manager *m, const char *name)
{
    struct managed_volume *v = managed_name_user(m, name);
    return config_describes_volume(v) && strcmp(managed_name(v), name) == 0 ? v : NULL;
}

bool config_has_driver_clients(const struct managed_volume *v)
{
    return client_list_count(label_clients(managed_label(v)), ELEMENT_CSI) > 0;
}

/* Replaces the values that the API describes in another form than a request has them. */
static void correct_properties(const struct managed_volume *v, json_t *all)
{
    const struct label *label = managed_label(v);
    if (label_is_coded(label)) {
        json_object_del(all, "replicas");
        json_put_text(all, "erasure", ERASURE_NAME);
    }

    /* A volume from the time of a single class stays in that class. Without the member, another
     * cluster would give it the default class. */
    if (*classes_of_volume(v))
        json_put_text(all, "class", classes_of_volume(v));
    else if (v->record.spans_classes)
        json_put_text(all, "class", CLASS_ANY);
    else
        json_object_del(all, "class");

    if (!*v->record.claim)
        json_object_del(all, "claim");
    if (!*v->record.claim_options)
        json_object_del(all, "claim_options");

    json_object_set_new(all, "clients",
                        config_has_driver_clients(v)
                            ? json_array()
                            : config_sort_texts(json_object_get(all, "clients")));
}

json_t *config_describe_volume(const struct managed_volume *v)
{
    if (!config_describes_volume(v))
        return NULL;

    /* An empty volume must not take the place of a secondary, or of one whose label is unknown. */
    json_t *entry = json_object();
    if (!managed_has_label(v) || managed_label(v)->mirror_role != MIRROR_PRIMARY)
        json_put_flag(entry, "create", false);
    if (!managed_has_label(v))
        return entry;

    json_auto_t *all = expect_describe_properties(v, &v->first.membership);
    correct_properties(v, all);
    json_object_set(entry, "size_bytes", json_object_get(all, "size_bytes"));
    for_each_property(p)
        if (config_has_property(p) && json_object_get(all, p->member))
            json_object_set(entry, p->member, json_object_get(all, p->member));
    return entry;
}

/* ---- schedules and templates ---- */

const struct config_member config_schedule_members[] = {
    {"every", JSON_STRING},         {"at", JSON_STRING},          {"keep", JSON_INTEGER},
    {"target", JSON_STRING},        {"key_file", JSON_STRING},    {"no_encryption", JSON_TRUE},
    {"keep_backups", JSON_INTEGER}, {"rate_bytes", JSON_INTEGER}, {0},
};

json_t *config_schedule_request(const struct schedule *s)
{
    /* A cluster that has not used the target yet needs the choice. */
    json_auto_t *all = schedule_describe(s, "", 0);
    if (launcher_target_is_s3(s->target) && !*s->key_file)
        json_put_flag(all, "no_encryption", true);

    json_t *request = json_object();
    for (const struct config_member *member = config_schedule_members; member->name; member++) {
        json_t *value = json_object_get(all, member->name);
        if (value && !json_is_null(value))
            json_object_set(request, member->name, value);
    }
    return request;
}

json_t *config_normalize_request(json_t *request, struct why *why)
{
    json_auto_t *record = schedule_configure(NULL, request, 0, 0, why);
    struct schedule s = schedule_decode(record);
    return record ? config_schedule_request(&s) : NULL;
}

json_t *config_describe_template(const struct catalog *c, const char *name)
{
    struct template_record template = template_record_get(c, name);
    if (!template.request)
        return NULL;

    /* A later version may have written a request that this one cannot read. */
    json_t *request = config_normalize_request(template.request, &(struct why){0});
    return request ? request : json_deep_copy(template.request);
}

/* Returns the sorted names of those volumes of the schedule that the document has. */
static json_t *name_volumes(const struct manager *m, const struct schedule *s)
{
    json_auto_t *names = json_array();
    for (unsigned i = 0; i < schedule_count_volumes(s); i++) {
        const struct managed_volume *v =
            managed_peek(m, group_key_parse(schedule_volume(s, i).text));
        if (config_describes_volume(v))
            json_array_append_new(names, json_string(managed_name(v)));
    }
    return config_sort_texts(names);
}

static json_t *describe_schedule(const struct catalog *c, const struct schedule *s, json_t *volumes)
{
    bool follows_template =
        *s->template_tag && strcmp(template_record_get(c, s->name).tag, s->template_tag) == 0;
    json_t *entry =
        follows_template ? json_pack("{sb}", "template", true) : config_schedule_request(s);
    if (json_array_size(volumes) > 1)
        json_object_set(entry, "volumes", volumes);
    return entry;
}

json_t *config_describe_schedule(const struct managed_volume *v, const char *name)
{
    const struct catalog *c = v->manager->term.catalog;
    struct schedule s;
    if (!schedule_find(c, schedule_find_key(c, group_key(v->id).text, name).text, &s) ||
        schedule_is_default(&s))
        return NULL;

    json_auto_t *volumes = name_volumes(v->manager, &s);
    return describe_schedule(c, &s, volumes);
}

static void add_schedules(const struct manager *m, json_t *volumes, bool only_to_first)
{
    const struct catalog *c = m->term.catalog;
    const json_t *record;
    struct schedule s;

    for (struct catalog_cursor at = {0}; (record = catalog_next(c, SCHEDULE_KIND, &at));) {
        /* The setting default-schedule stands for the schedules that it has made. */
        if (!schedule_read(record, &s) || schedule_is_default(&s))
            continue;

        json_auto_t *names = name_volumes(m, &s), *entry = describe_schedule(c, &s, names);
        for (size_t i = 0; i < json_array_size(names) && (i == 0 || !only_to_first); i++) {
            json_t *volume = json_object_get(volumes, json_text_at(names, i));
            json_t *own = json_object_get(volume, "schedules");
            json_object_set(own, s.name, entry);
            if (json_object_size(own) > 1)
                json_object_set_new(volume, "schedules", sort_members(json_incref(own)));
        }
    }
}

/* ---- the document ---- */

json_t *config_describe_user(const struct catalog *c, const char *name)
{
    struct user_record user = user_record_get(c, name);
    return user.exists ? json_pack("{ss}", "role", user.role_name) : NULL;
}

static json_t *describe_records(const struct catalog *c, const char *kind,
                                json_t *(*describe_one)(const struct catalog *c, const char *name))
{
    json_t *all = json_object(), *record;
    const char *name;
    json_object_foreach(catalog_all(c, kind), name, record)
        json_object_set_new(all, name, describe_one(c, name));
    return sort_members(all);
}

static json_t *describe_volumes(const struct manager *m, bool only_to_first)
{
    json_t *all = json_object();
    const struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        json_t *entry = config_describe_volume(v);
        if (!entry)
            continue;
        json_object_set_new(entry, "schedules", json_object());
        json_object_set_new(all, managed_name(v), entry);
    }

    add_schedules(m, all, only_to_first);
    return sort_members(all);
}

static json_t *describe(const struct manager *m, bool only_to_first)
{
    const struct catalog *c = m->term.catalog;
    return json_pack("{si so so so so}", "version", CONFIG_VERSION, "settings",
                     sort_members(settings_describe(m)), "templates",
                     describe_records(c, TEMPLATE_KIND, config_describe_template), "volumes",
                     describe_volumes(m, only_to_first), "users",
                     describe_records(c, USER_KIND, config_describe_user));
}

json_t *config_export(struct manager *m)
{
    return describe(m, true);
}

json_t *config_export_with_identities(struct manager *m)
{
    json_t *document = config_export(m), *identities = json_object();
    const struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        const char *origin = *v->record.restored_from ? v->record.restored_from : NULL;
        json_int_t restored_s = (json_int_t)v->record.restored_s;
        if (config_describes_volume(v))
            json_object_set_new(identities, managed_name(v),
                                json_pack("{ss ss* so*}", "id", group_key(v->id).text,
                                          "restored_from", origin, "restored_s",
                                          restored_s ? json_integer(restored_s) : NULL));
    }

    json_object_set_new(document, "identities", identities);
    return document;
}

json_t *config_describe(struct manager *m)
{
    return describe(m, false);
}
