/* SPDX-License-Identifier: Apache-2.0 */
/* See conditions.h. An event that waits has the form of a condition's record. */
#include "manager/history/conditions.h"

#include <stdio.h>

#include "base/util/json.h"
#include "base/util/text.h"
#include "base/util/why.h"
#include "manager/catalog/record.h"

struct key {
    char text[2 * NAME_MAX_BYTES];
};

static struct key key_of(const char *code, const char *subject)
{
    struct key key;
    snprintf(key.text, sizeof key.text, "%.63s %.63s", code, subject);
    for (char *p = key.text; *p; p++) /* A daemon's report may not be valid UTF-8. */
        *p = (char)(*p < ' ' || *p > '~' ? '?' : *p);
    return key;
}

static json_t *pack_event(const char *severity, const char *code, const char *text, uint64_t volume)
{
    char message[EVENT_MESSAGE_BYTES];
    TEXT_SET(message, text);
    struct group_key id = group_key(volume);
    struct condition_record event = {
        .severity = severity, .code = code, .message = message, .volume_id = id.text};
    return fields_encode(condition_record_fields, &event);
}

void conditions_note(struct conditions *all, const struct condition *one)
{
    const struct event *e = &one->begin;
    if (!all->present)
        all->present = json_object();
    json_object_set_new(
        all->present, key_of(e->code, one->subject).text,
        json_pack("{sb so so}", "urgent", one->urgent, "begin",
                  pack_event(e->severity, e->code, e->message, e->volume_id), "end",
                  pack_event("info", one->end_code, one->end_message, e->volume_id)));
}

bool conditions_have(struct catalog *c, const char *code, const char *subject)
{
    return condition_record_get(c, key_of(code, subject).text).exists;
}

void conditions_drop(struct catalog *c, const char *code, const char *subject)
{
    catalog_delete(c, CONDITION_KIND, key_of(code, subject).text);
}

/* ---- events ---- */

/* `queue` maps each code to an array of its events. */
static void enqueue(json_t *queue, json_t *event)
{
    const char *code = condition_record_decode(event).code;
    if (!json_object_get(queue, code))
        json_object_set_new(queue, code, json_array());
    json_array_append(json_object_get(queue, code), event);
}

static void add_events(struct reactor *r, struct catalog *c, const json_t *events)
{
    size_t n = json_array_size(events);
    bool merges = n > CONDITION_EVENTS_MAX;
    for (size_t i = 0; i < (merges ? 1 : n); i++) {
        struct condition_record e = condition_record_decode(json_array_get(events, i));
        struct why text;
        if (merges)
            why_set(&text, "%.400s (and %zu more events of this kind)", e.message, n - 1);
        else
            why_set(&text, "%s", e.message);

        events_add(r, c,
                   &(struct event){.severity = e.severity,
                                   .code = e.code,
                                   .message = text.text,
                                   .volume_id = merges ? 0 : group_key_parse(e.volume_id)});
    }
}

/* ---- changes ---- */

/* Begins a condition that is present, unless it has begun already. Returns true if it has yet to
 * last long enough. */
static bool take_present(struct conditions *all, struct catalog *c, const char *key, json_t *one,
                         uint64_t now_ns, json_t *queue)
{
    if (!json_object_get(all->recent, key))
        json_object_set_new(all->recent, key, json_object());
    json_t *recent = json_object_get(all->recent, key);
    json_put_count(recent, "last_ns", now_ns);

    if (condition_record_get(c, key).exists)
        return false;

    if (!json_object_get(recent, "first_ns"))
        json_put_count(recent, "first_ns", now_ns);
    if (!json_flag(one, "urgent") && now_ns < json_count(recent, "first_ns") + CONDITION_DELAY_NS)
        return true;

    /* Without its record, the event would be repeated at each update. */
    struct condition_record end = condition_record_decode(json_object_get(one, "end"));
    if (json_object_size(catalog_all(c, CONDITION_KIND)) < CONDITIONS_MAX &&
        condition_record_save(c, key, &end) == 0) {
        json_put_count(recent, "n_begun", json_count(recent, "n_begun") + 1);
        enqueue(queue, json_object_get(one, "begin"));
    }
    return false;
}

/* Ends the conditions that were not noted since the last update. */
static void take_absent(struct conditions *all, struct catalog *c, uint64_t now_ns, json_t *queue)
{
    const char *key;
    void *next;
    json_t *record, *recent, *records = catalog_all(c, CONDITION_KIND);

    /* An absent condition must last for the whole delay again. After the quiet time, it is
     * forgotten. */
    json_object_foreach_safe(all->recent, next, key, recent)
    {
        if (!json_object_get(all->present, key))
            json_object_del(recent, "first_ns");
        if (now_ns >= json_count(recent, "last_ns") + CONDITION_QUIET_NS)
            json_object_del(all->recent, key);
    }

    /* A flapping condition keeps its record until it is forgotten. */
    json_object_foreach_safe(records, next, key, record)
    {
        if (json_object_get(all->present, key) ||
            json_count(json_object_get(all->recent, key), "n_begun") >= CONDITION_FLAPS)
            continue;
        enqueue(queue, record);
        catalog_delete(c, CONDITION_KIND, key);
    }
}

bool conditions_update(struct conditions *all, struct reactor *r, struct catalog *c)
{
    const char *key;
    json_t *value, *queue = json_object();
    bool waits = false;
    if (!all->recent)
        all->recent = json_object();

    json_object_foreach(all->present, key, value)
        waits |= take_present(all, c, key, value, io_now(r), queue);
    take_absent(all, c, io_now(r), queue);

    json_object_foreach(queue, key, value)
        add_events(r, c, value);

    json_decref(queue);
    json_object_clear(all->present);
    return waits;
}

void conditions_clear(struct conditions *all)
{
    json_decref(all->present);
    json_decref(all->recent);
    *all = (struct conditions){0};
}
