/* SPDX-License-Identifier: Apache-2.0 */
/* See events.h. A page has the member `list`, in which each event is an array to save space. */
#include "manager/history/events.h"

#include <inttypes.h>

#include "base/util/json.h"
#include "base/util/log.h"
#include "base/util/text.h"
#include "manager/catalog/record.h"

enum { AT_TIME, AT_SEVERITY, AT_CODE, AT_MESSAGE, AT_USER, AT_HOST, AT_VOLUME };

/* Returns the highest first sequence number of any page that is below `before`, or 0. */
static uint64_t page_before(const struct catalog *c, uint64_t before)
{
    const char *key;
    json_t *page, *pages = catalog_all(c, EVENTS_KIND);
    uint64_t best = 0;
    json_object_foreach(pages, key, page) {
        uint64_t first = group_key_parse(key);
        best = first < before ? max_u64(best, first) : best;
    }
    return best;
}

static json_t *list_of(const struct catalog *c, uint64_t first)
{
    return json_object_get(catalog_get(c, EVENTS_KIND, group_key(first).text), "list");
}

static void drop_oldest_page(struct catalog *c)
{
    const char *key;
    json_t *page, *pages = catalog_all(c, EVENTS_KIND);
    uint64_t oldest = UINT64_MAX;
    json_object_foreach(pages, key, page) {
        uint64_t first = group_key_parse(key);
        oldest = first ? min_u64(oldest, first) : oldest;
    }
    catalog_delete(c, EVENTS_KIND, group_key(oldest).text);
}

/* Makes a page consist of the events of `earlier`, which may be NULL, and of one more. */
static int store(struct catalog *c, uint64_t first, json_t *earlier, json_t *event)
{
    json_t *list = json_array();
    json_array_extend(list, earlier);
    json_array_append(list, event);
    return catalog_update(c, EVENTS_KIND, group_key(first).text, json_pack("{so}", "list", list));
}

static int begin_page(struct catalog *c, uint64_t first, json_t *event)
{
    bool has_room = json_object_size(catalog_all(c, EVENTS_KIND)) < EVENT_PAGES_MAX;
    int err = has_room ? store(c, first, NULL, event) : -ENOSPC;
    if (err != -ENOSPC)
        return err;
    drop_oldest_page(c);
    return store(c, first, NULL, event);
}

void events_add(struct reactor *r, struct catalog *c, const struct event *e)
{
    char message[EVENT_MESSAGE_BYTES];
    const char *actor = e->user ? e->user : e->host;
    TEXT_SET(message, e->message);
    json_t *event =
        json_pack("[I s s o s s s]", (json_int_t)wall_clock_s(r), e->severity, e->code,
                  json_lossy_string(message), e->user ? e->user : "", e->host ? e->host : "",
                  e->volume_id ? group_key(e->volume_id).text : "");
    uint64_t first = page_before(c, UINT64_MAX);
    json_t *list = list_of(c, first);
    uint64_t sequence = max_u64(first, 1) + json_array_size(list);
    int err = first ? store(c, first, list, event) : -ENOENT;
    if (err < 0)
        err = begin_page(c, sequence, event);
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

static json_t *describe(const json_t *event, uint64_t sequence)
{
    const char *user = text_at(event, AT_USER), *host = text_at(event, AT_HOST);
    return json_pack("{sI so ss? ss? ss? ss? ss? ss?}", "sequence", (json_int_t)sequence, "time",
                     time_to_json((uint64_t)json_integer_value(json_array_get(event, AT_TIME))),
                     "severity", text_at(event, AT_SEVERITY), "code", text_at(event, AT_CODE),
                     "message", text_at(event, AT_MESSAGE), "actor", user ? user : host,
                     "actor_type", user ? "user" : (host ? "host" : NULL), "volume_id",
                     text_at(event, AT_VOLUME));
}

json_t *events_list(const struct catalog *c, const struct event_filter *filter)
{
    json_t *found = json_array();
    struct group_key volume = group_key(filter->volume_id);
    uint64_t before = filter->before ? filter->before : UINT64_MAX, first = before;
    while (json_array_size(found) < filter->limit && (first = page_before(c, first))) {
        const json_t *list = list_of(c, first);
        for (uint64_t i = min_u64(json_array_size(list), before - first);
             i-- > 0 && json_array_size(found) < filter->limit;) {
            const json_t *event = json_array_get(list, i);
            const char *id = text_at(event, AT_VOLUME);
            if (!filter->volume_id || (id && strcmp(id, volume.text) == 0))
                json_array_append_new(found, describe(event, first + i));
        }
    }
    return found;
}
