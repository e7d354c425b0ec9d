/* SPDX-License-Identifier: Apache-2.0 */
/* See template.h. */
#include "manager/schedule/template.h"

#include "base/api/remedy.h"

#include <inttypes.h>

static bool follows(const struct schedule *s, const struct template_record *template)
{
    return template->exists && strcmp(s->template_tag, template->tag) == 0;
}

/* It is schedule_check_room() for all volumes of a template, in one pass over the schedules. */
static int check_room(const struct catalog *c, const struct template_record *template,
                      uint64_t keep, struct why *why)
{
    json_auto_t *taken = json_object();
    json_t *record;
    const char *key;
    struct schedule s;

    json_object_foreach(catalog_all(c, SCHEDULE_KIND), key, record) {
        if (!schedule_read(record, &s) || follows(&s, template))
            continue;
        for (unsigned i = 0; i < schedule_count_volumes(&s); i++) {
            struct group_key id = schedule_volume(&s, i);
            uint64_t n = json_count(taken, id.text) + s.keep + SCHEDULE_EXTRA_SNAPSHOTS;
            json_put_count(taken, id.text, n);
            if (n + keep <= SCHEDULE_KEEP_MAX)
                continue;

            struct schedule namesake =
                schedule_get(c, schedule_find_key(c, id.text, template->name).text);
            if (follows(&namesake, template))
                return why_set(why,
                               "the other schedules of the volume with the id %s leave no room "
                               "for %u snapshots; keep fewer",
                               id.text, (unsigned)keep);
        }
    }
    return 0;
}

/* The caller owns the result. */
static json_t *request_for(json_t *request, json_t *ids)
{
    json_t *copy = json_copy(request);
    if (ids)
        json_object_set(copy, "volume_ids", ids);
    return copy;
}

/* A schedule of several volumes has stricter rules. One such schedule stands for all. */
static int check_lists(const struct catalog *c, const struct template_record *template,
                       json_t *request, struct why *why)
{
    const json_t *record;
    for (struct catalog_cursor at = {0}; (record = catalog_next(c, SCHEDULE_KIND, &at));) {
        struct schedule s = schedule_decode(record);
        if (!*s.list || !follows(&s, template))
            continue;

        json_auto_t *ids = schedule_volume_ids(&s), *with_list = request_for(request, ids);
        return schedule_parse_request(with_list, &s, why);
    }
    return 0;
}

json_t *template_configure(const struct catalog *c, const char *name, json_t *request,
                           uint64_t random, struct why *why)
{
    struct template_record record = template_record_get(c, name);
    if (json_object_get(request, "volume_ids")) {
        why_set(why, "a template takes no volume_ids");
        return NULL;
    }

    json_auto_t *settings = schedule_configure(NULL, request, 0, 0, why);
    if (!settings || check_room(c, &record, schedule_decode(settings).keep, why) < 0 ||
        check_lists(c, &record, request, why) < 0)
        return NULL;

    char tag[17];
    snprintf(tag, sizeof tag, "%016" PRIx64, random);
    if (!record.exists)
        record.tag = tag;
    record.request = request;
    record.version++;
    return template_record_changes(c, name, &record);
}

bool template_read(const struct catalog *c, const char *name, struct schedule *ret)
{
    struct template_record template = template_record_get(c, name);
    struct why why;
    *ret = schedule_decode(NULL);
    ret->name = template.name;
    return template.exists && schedule_parse_request(template.request, ret, &why) == 0;
}

static json_t *apply(const struct template_record *template, json_t *ids,
                     const struct schedule *old, uint64_t now_s, uint64_t random, struct why *why)
{
    json_auto_t *request = request_for(template->request, ids);
    json_t *changes = schedule_configure(old, request, now_s, random, why);
    if (!changes)
        return NULL;

    struct schedule amended = schedule_decode(changes);
    amended.template_tag = template->tag;
    amended.template_version = template->version;
    schedule_amend(changes, &amended);
    return changes;
}

json_t *template_apply(const struct catalog *c, const char *name, const struct schedule *old,
                       uint64_t now_s, uint64_t random, struct why *why)
{
    return template_apply_to_list(c, name, NULL, old, now_s, random, why);
}

json_t *template_apply_to_list(const struct catalog *c, const char *name, json_t *ids,
                               const struct schedule *old, uint64_t now_s, uint64_t random,
                               struct why *why)
{
    struct template_record template = template_record_get(c, name);
    if (template.exists)
        return apply(&template, ids, old, now_s, random, why);
    why_set(why,
            "there is no schedule template with the name %s; " SEE_TEMPLATES
            ", or " DO_CREATE_TEMPLATE,
            name, name);
    return NULL;
}

/* A clone with a snapshot cannot be flattened, so the first run leaves one interval for that. */
void template_make_default(json_t *changes, const struct schedule *settings,
                           const struct schedule *old, uint64_t now_s)
{
    struct schedule amended = schedule_decode(changes);
    bool keeps_time = old && old->every_s == settings->every_s && !strcmp(old->at, settings->at);

    amended.by_default = true;
    if (!old || (schedule_awaits_first_run(old) && !keeps_time)) {
        amended.first_s = amended.due_s = schedule_first_due_s(settings, now_s);
        amended.pending = "";
        amended.pending_s = 0;
    }
    schedule_amend(changes, &amended);
}

static struct template_record template_of(const struct catalog *c, const struct schedule *s)
{
    struct template_record template = template_record_get(c, s->name);
    return strcmp(template.tag, s->template_tag) == 0 ? template : template_record_decode(NULL);
}

bool template_has_changed(const struct catalog *c, const struct schedule *s)
{
    return *s->template_tag && template_of(c, s).version != s->template_version;
}

json_t *template_follow(const struct catalog *c, const struct schedule *s, uint64_t now_s)
{
    struct template_record template = template_of(c, s);
    struct why why;

    /* The paused volumes stay in the list. */
    struct schedule whole = *s, settings;
    whole.paused = 0;
    json_auto_t *ids = schedule_volume_ids(&whole);

    json_t *changes = template.exists ? apply(&template, ids, s, now_s, 0, &why) : NULL;
    if (changes && s->by_default && template_read(c, s->name, &settings))
        template_make_default(changes, &settings, s, now_s);
    if (changes)
        return changes;

    /* The template was deleted, or a later version of qbd has set it. The old settings still
     * protect the volume. */
    struct schedule changed = *s;
    changed.template_tag = template.tag;
    changed.template_version = template.version;
    return fields_diff(schedule_fields, s, &changed);
}

static json_t *count_or_null(uint64_t n)
{
    return n ? json_integer((json_int_t)n) : json_null();
}

json_t *template_describe(const struct catalog *c, const char *name)
{
    struct template_record template = template_record_get(c, name);
    json_t *request = template.request, *record;
    json_int_t n_volumes = 0;
    const char *key;
    struct schedule s;
    if (!template.exists)
        return NULL;

    json_object_foreach(catalog_all(c, SCHEDULE_KIND), key, record) {
        struct schedule other = schedule_decode(record);
        n_volumes += follows(&other, &template) ? schedule_count_volumes(&other) : 0;
    }

    if (!template_read(c, name, &s))
        s = schedule_decode(NULL);

    json_t *o = json_pack("{ss ss sI sI}", "name", name, "every", json_text(request, "every"),
                          "keep", (json_int_t)json_count(request, "keep"), "volumes", n_volumes);
    json_object_set_new(o, "at", json_text_or_null(s.at));
    json_object_set_new(o, "target", json_text_or_null(s.target));
    json_object_set_new(o, "key_file", json_text_or_null(s.key_file));
    json_object_set_new(o, "rate_bytes", count_or_null(s.rate_bytes));
    json_object_set_new(o, "keep_backups", count_or_null(s.keep_backups));
    return o;
}
