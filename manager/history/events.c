/* SPDX-License-Identifier: Apache-2.0 */
/* See events.h. A page has the member `list`, in which each event is an array to save space. */
#include "manager/history/events.h"

#include <inttypes.h>

#include "base/util/json.h"
#include "base/log/log.h"
#include "base/redact/redact.h"
#include "base/util/text.h"
#include "manager/catalog/record.h"

enum { AT_TIME, AT_SEVERITY, AT_CODE, AT_MESSAGE, AT_USER, AT_HOST, AT_VOLUME, AT_SEQUENCE };

static const char *const kinds[] = {EVENTS_KIND, CLIENT_EVENTS_KIND, HEALTH_EVENTS_KIND,
                                    SCHEDULE_EVENTS_KIND};
#define GENERAL_KINDS 2u /* The kinds after these are listed only for a single volume. */

/* Returns the highest first sequence number of any page that is below `before`, or 0. */
static uint64_t page_before(const struct catalog *c, const char *kind, uint64_t before)
{
    const char *key;
    json_t *page, *pages = catalog_all(c, kind);
    uint64_t best = 0;
    json_object_foreach(pages, key, page) {
        uint64_t first = group_key_parse(key);
        best = first < before ? max_u64(best, first) : best;
    }
    return best;
}

static json_t *list_of(const struct catalog *c, const char *kind, uint64_t first)
{
    return json_object_get(catalog_get(c, kind, group_key(first).text), "list");
}

static void drop_oldest_page(struct catalog *c, const char *kind)
{
    const char *key;
    json_t *page, *pages = catalog_all(c, kind);
    uint64_t oldest = UINT64_MAX;
    json_object_foreach(pages, key, page) {
        uint64_t first = group_key_parse(key);
        oldest = first ? min_u64(oldest, first) : oldest;
    }
    catalog_delete(c, kind, group_key(oldest).text);
}

/* Makes a page consist of the events of `earlier`, which may be NULL, and of one more. */
static int store(struct catalog *c, const char *kind, uint64_t first, json_t *earlier,
                 json_t *event)
{
    json_t *list = json_array();
    json_array_extend(list, earlier);
    json_array_append(list, event);
    return catalog_update(c, kind, group_key(first).text, json_pack("{so}", "list", list));
}

static int begin_page(struct catalog *c, const char *kind, uint64_t first, json_t *event)
{
    bool has_room = json_object_size(catalog_all(c, kind)) < EVENT_PAGES_MAX;
    int err = has_room ? store(c, kind, first, NULL, event) : -ENOSPC;
    if (err != -ENOSPC)
        return err;

    drop_oldest_page(c, kind);
    return store(c, kind, first, NULL, event);
}

static uint64_t sequence_of(const json_t *event)
{
    return (uint64_t)json_integer_value(json_array_get(event, AT_SEQUENCE));
}

static uint64_t last_sequence(const struct catalog *c, const char *kind)
{
    uint64_t first = page_before(c, kind, UINT64_MAX);
    const json_t *list = list_of(c, kind, first);
    return max_u64(first, sequence_of(json_array_get(list, json_array_size(list) - 1)));
}

void events_add(struct reactor *r, struct catalog *c, const struct event *e)
{
    char message[EVENT_MESSAGE_BYTES];
    const char *actor = e->user ? e->user : e->host;
    const char *kind = e->by_client     ? CLIENT_EVENTS_KIND
                       : e->is_health   ? HEALTH_EVENTS_KIND
                       : e->by_schedule ? SCHEDULE_EVENTS_KIND
                                        : EVENTS_KIND;

    /* All kinds share one sequence of numbers. */
    uint64_t sequence = 0;
    for (size_t i = 0; i < ARRAY_LEN(kinds); i++)
        sequence = max_u64(sequence, last_sequence(c, kinds[i]) + 1);

    TEXT_SET(message, e->message);
    redact_message(message);
    json_t *event =
        json_pack("[I s s o s s s I]", (json_int_t)record_now_s(r), e->severity, e->code,
                  json_lossy_string(message), e->user ? e->user : "", e->host ? e->host : "",
                  e->volume_id ? group_key(e->volume_id).text : "", (json_int_t)sequence);

    /* Append the event to the newest page. If that fails, because the page is full, begin a new
     * one. */
    uint64_t first = page_before(c, kind, UINT64_MAX);
    json_t *list = list_of(c, kind, first);
    int err = first ? store(c, kind, first, list, event) : -ENOENT;
    if (err < 0)
        err = begin_page(c, kind, sequence, event);
    json_decref(event);

    log_info("event %" PRIu64 "%s%s%s: %s", sequence, actor ? " by " : "", actor ? actor : "",
             err ? " (not stored, because the catalog is full)" : "", message);
}

/* Returns NULL for an empty text, and for a value of another type. */
static const char *text_at(const json_t *event, size_t at)
{
    const char *text = json_string_value(json_array_get(event, at));
    return text && *text ? text : NULL;
}

static json_t *describe(const json_t *event, bool is_public)
{
    const char *user = text_at(event, AT_USER), *host = text_at(event, AT_HOST);
    return json_pack(
        "{sI so ss? ss? ss? ss? ss? ss?}", "sequence", (json_int_t)sequence_of(event), "time",
        record_show_time((uint64_t)json_integer_value(json_array_get(event, AT_TIME))), "severity",
        text_at(event, AT_SEVERITY), "code", text_at(event, AT_CODE), "message",
        text_at(event, AT_MESSAGE), "actor", user && !is_public ? user : host, "actor_type",
        user ? "user" : (host ? "host" : NULL), "volume_id", text_at(event, AT_VOLUME));
}

static bool matches_search(const json_t *event, const struct event_filter *filter)
{
    static const size_t searched[] = {AT_MESSAGE, AT_CODE, AT_HOST, AT_USER};
    if (!filter->search || !*filter->search)
        return true;

    for (size_t i = 0; i < ARRAY_LEN(searched); i++) {
        /* A search must not reveal a name that the reply leaves out. */
        bool is_secret = searched[i] == AT_USER && filter->is_public;
        const char *text = text_at(event, searched[i]);
        if (text && !is_secret && strcasestr(text, filter->search))
            return true;
    }
    return false;
}

static unsigned rank_of(const char *severity)
{
    if (severity && strcmp(severity, "error") == 0)
        return 2;
    return severity && strcmp(severity, "warning") == 0;
}

static bool matches(const json_t *event, const struct event_filter *filter)
{
    static const char *const hidden[] = {"login",  "user_", "password_",
                                         "token_", "key_",  "backup_job_"};
    const char *id = text_at(event, AT_VOLUME), *code = text_at(event, AT_CODE);
    for (size_t i = 0; filter->is_public && code && i < ARRAY_LEN(hidden); i++)
        if (strncmp(code, hidden[i], strlen(hidden[i])) == 0)
            return false;

    if (rank_of(text_at(event, AT_SEVERITY)) < rank_of(filter->severity) ||
        !matches_search(event, filter))
        return false;

    return sequence_of(event) > filter->after &&
           (!filter->before || sequence_of(event) < filter->before) &&
           (!filter->volume_id || (id && group_key_parse(id) == filter->volume_id));
}

/* Returns the newest stored events of one kind that match, and at least `limit` if they exist. */
static json_t *select_events(const struct catalog *c, const char *kind,
                             const struct event_filter *filter)
{
    json_t *found = json_array();
    uint64_t first = filter->before ? filter->before : UINT64_MAX;
    while (json_array_size(found) < filter->limit && first > filter->after &&
           (first = page_before(c, kind, first))) {
        const json_t *list = list_of(c, kind, first);
        for (size_t i = json_array_size(list); i-- > 0;)
            if (matches(json_array_get(list, i), filter))
                json_array_append(found, json_array_get(list, i));
    }
    return found;
}

json_t *events_list(const struct catalog *c, const struct event_filter *filter)
{
    json_t *found = json_array(), *lists[ARRAY_LEN(kinds)];

    size_t n = filter->volume_id ? ARRAY_LEN(kinds) : GENERAL_KINDS;
    for (size_t i = 0; i < n; i++)
        lists[i] = select_events(c, kinds[i], filter);

    /* Merge the lists, each of which has its newest event first. */
    while (json_array_size(found) < filter->limit) {
        json_t *newest = NULL;
        for (size_t i = 0; i < n; i++)
            if (sequence_of(json_array_get(lists[i], 0)) > sequence_of(json_array_get(newest, 0)))
                newest = lists[i];
        if (!newest)
            break;
        json_array_append_new(found, describe(json_array_get(newest, 0), filter->is_public));
        json_array_remove(newest, 0);
    }

    for (size_t i = 0; i < n; i++)
        json_decref(lists[i]);
    return found;
}
