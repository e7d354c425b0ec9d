/* SPDX-License-Identifier: Apache-2.0 */
/* Records each order in the event log. api_reply() passes every reply through this file, so no
 * handler can forget it. A route without an event_text is recorded by its path. */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/units.h"
#include "base/util/uuid.h"
#include "manager/history/events.h"
#include "manager/api/operation.h"

/* ---- messages ---- */

struct message {
    char text[EVENT_MESSAGE_BYTES];
    size_t len;
};

PRINTF_LIKE(2, 3) static void put(struct message *to, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(to->text + to->len, sizeof to->text - to->len, format, args);
    va_end(args);
    to->len = strlen(to->text);
}

static void put_value(struct message *to, const char *key, const json_t *value)
{
    if (json_is_string(value)) {
        put(to, "%s", json_string_value(value));
    } else if (json_is_boolean(value)) {
        put(to, "%s", json_is_true(value) ? "on" : "off");
    } else if (json_is_integer(value) && strstr(key, "_bytes")) {
        put(to, "%s", units_size((uint64_t)json_integer_value(value)).s);
    } else if (json_is_integer(value) && strstr(key, "_seconds")) {
        put(to, "%s", units_duration((uint64_t)json_integer_value(value) * NS_PER_S).s);
    } else if (json_is_array(value)) {
        for (size_t i = 0; i < json_array_size(value); i++) {
            put(to, "%s", i == 0 ? "" : i + 1 < json_array_size(value) ? ", " : " and ");
            put_value(to, key, json_array_get(value, i));
        }
    } else if (value && !json_is_null(value)) {
        char *text = json_dumps(value, JSON_COMPACT | JSON_ENCODE_ANY);
        put(to, "%s", text ? text : "");
        free(text);
    }
}

/* Names a member as the command does, such as bandwidth-limit for bandwidth_limit_bytes. */
static void put_key(struct message *to, const char *key)
{
    if (strcmp(key, "add_clients") == 0)
        key = "now admits";
    else if (strcmp(key, "remove_clients") == 0)
        key = "no longer admits";

    for (; *key && strcmp(key, "_bytes") != 0; key++)
        put(to, "%c", *key == '_' ? '-' : *key);
    put(to, " ");
}

static void put_members(struct message *to, json_t *object)
{
    const char *key, *separator = "";
    json_t *value;
    json_object_foreach(object, key, value) {
        if (strcmp(key, "shrink") == 0 && json_is_false(value))
            continue;

        put(to, "%s", separator);
        put_key(to, key);
        size_t len = to->len;
        put_value(to, key, value);
        put(to, "%s", to->len == len ? "none" : "");
        separator = "; ";
    }
}

static void put_origin(struct message *to, const json_t *base)
{
    const char *snapshot = json_text(base, "snapshot");
    if (json_is_object(base))
        put(to, "%s@%s", json_text(base, "volume"),
            *snapshot ? snapshot : json_text(base, "snapshot_id"));
}

static void put_volumes(struct message *to, const struct api_request *rq)
{
    const json_t *ids = json_object_get(rq->body, "volume_ids");
    for (size_t i = 0; i < json_array_size(ids); i++) {
        const char *id = json_string_value(json_array_get(ids, i));
        const struct managed_volume *v = id ? managed_peek(rq->manager, group_key_parse(id)) : NULL;
        put(to, "%s%s", i ? "," : "", v ? managed_name(v) : "?");
    }
}

static void put_placeholder(struct message *to, const struct api_request *rq, const char *key)
{
    const json_t *member = json_object_get(rq->body, key);
    if (strcmp(key, "subject") == 0)
        put(to, "%s", rq->subject);
    else if (strcmp(key, "second") == 0)
        put(to, "%s",
            *json_text(rq->response.json, "name") ? json_text(rq->response.json, "name")
                                                  : rq->second_argument);
    else if (strcmp(key, "goal") == 0)
        put(to, "%s", rq->second_argument);
    else if (strcmp(key, "address") == 0)
        put(to, "%s", rq->address);
    else if (strcmp(key, "origin") == 0)
        put_origin(to, json_object_get(rq->response.json, "base"));
    else if (strcmp(key, "volumes") == 0)
        put_volumes(to, rq);
    else if (strcmp(key, "body") == 0)
        put_members(to, rq->body);
    else
        put_value(to, key, member ? member : json_object_get(rq->response.json, key));
}

/* In a route's event_text, a placeholder in braces stands for:
 *   subject   the name that the path's volume or disk had, or else the path's first argument
 *   second    the path's second argument
 *   goal      the snapshot to which a volume is rolled back
 *   address   the caller's network address
 *   origin    the snapshot from which a volume is cloned
 *   volumes   the names of the body's volume_ids
 *   body      all members of the body; never use it for a body that can contain a secret
 *   KEY       that member of the body, or else of the reply
 * A part in square brackets is left out if one of its placeholders has no value. */
static void put_wording(struct message *to, const struct api_request *rq, const char *text)
{
    size_t part_start = 0;
    bool part_is_complete = true;

    for (const char *p = text; *p; p++) {
        if (*p == '[') {
            part_start = to->len;
            part_is_complete = true;
        } else if (*p == ']') {
            /* Remove the optional part again if one of its placeholders was empty. */
            to->len = part_is_complete ? to->len : part_start;
            to->text[to->len] = '\0';
        } else if (*p == '{') {
            char key[NAME_MAX_BYTES];
            size_t len = to->len, key_len = strcspn(p + 1, "}");
            snprintf(key, sizeof key, "%.*s", (int)key_len, p + 1);
            put_placeholder(to, rq, key);
            part_is_complete &= to->len > len;
            p += key_len + 1;
        } else {
            put(to, "%c", *p);
        }
    }
}

/* ---- events ---- */

static bool is_below(const struct api_request *rq, const char *prefix)
{
    return strncmp(rq->route->path, prefix, strlen(prefix)) == 0;
}

void audit_begin(struct api_request *rq)
{
    struct manager *m = rq->manager;
    struct uuid identity;
    const struct managed_volume *v =
        is_below(rq, "/v1/volumes/") ? managed_peek(m, group_key_parse(rq->argument)) : NULL;
    const struct inventory_node *disk =
        is_below(rq, "/v1/disks/") && uuid_parse(rq->argument, &identity) == 0
            ? inventory_find_node(m->inventory, &identity)
            : NULL;

    TEXT_SET(rq->subject, v ? managed_name(v) : disk ? disk->node.name : rq->argument);
}

static bool is_command(const struct api_request *rq)
{
    unsigned status = rq->response.status;
    bool may_have_changed = status / 100 == 2 || status == 504; /* 504 is an unknown outcome. */
    return rq->route && strcmp(rq->method, "GET") != 0 && may_have_changed && !rq->without_event;
}

/* A caller without a name is on the manager's unix socket, or is a host that joins. */
static const char *host_of(const struct api_request *rq)
{
    if (rq->host)
        return rq->host;
    return rq->role == API_ANONYMOUS ? json_text(rq->body, "host") : rq->manager->self.host;
}

struct event audit_author(const struct api_request *rq)
{
    const char *user = rq->user_name[0] ? rq->user_name : rq->token;
    return (struct event){.user = *user ? user : NULL,
                          .host = *user ? NULL : host_of(rq),
                          .by_client =
                              rq->role == API_CLIENT || rq->role == API_CSI || rq->is_elevated};
}

static void record(const struct api_request *rq)
{
    struct manager *m = rq->manager;
    const struct api_route *route = rq->route;
    struct message message = {0};
    bool in_doubt = rq->response.status == 504;
    put(&message, "%s", in_doubt ? "the outcome of this order is unknown: " : "");
    if (route->event_text)
        put_wording(&message, rq, route->event_text);
    else
        put(&message, "sent %s %s", rq->method, rq->path);

    /* Every backup forces its snapshot, which only overrides the check for space. */
    if (request_has_flag(rq, "force") ||
        (json_flag(rq->body, "force") && !strstr(route->path, "/snapshots")))
        put(&message, " by force");
    put(&message, "%s", rq->event_note);

    const char *id = rq->argument[0] ? rq->argument : json_text(rq->response.json, "id");
    struct event event = audit_author(rq);
    event.severity = in_doubt ? "warning" : "info";
    event.code = route->event_code ? route->event_code : "order";
    event.message = message.text;
    event.volume_id = is_below(rq, "/v1/volumes") ? group_key_parse(id) : 0;
    events_add(m->reactor, m->term.catalog, &event);
}

/* ---- replies ---- */

static void release(struct api_request *rq)
{
    timer_cancel(rq->manager->reactor, &rq->audit_timer);
    rq->done(rq);
}

static void on_durable(void *user, int err)
{
    release(user);
}

/* The command has taken effect, so a catalog that hangs must not keep the caller from knowing
 * it. */
static void on_overdue(struct timer *timer)
{
    struct api_request *rq = container_of(timer, struct api_request, audit_timer);
    catalog_cancel(rq->manager->term.catalog, rq);
    release(rq);
}

void audit_finish(struct api_request *rq)
{
    struct manager *m = rq->manager;
    if (!is_command(rq) || !manager_leads(m)) {
        rq->done(rq);
        return;
    }

    record(rq);

    /* The reply waits until the event is durable, but for at most two polls. */
    rq->audit_timer = (struct timer){.fn = on_overdue};
    timer_set(m->reactor, &rq->audit_timer, manager_now(m) + 2 * m->timing.poll_ns);
    catalog_sync(m->term.catalog, on_durable, rq);
}
