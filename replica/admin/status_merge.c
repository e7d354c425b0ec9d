/* SPDX-License-Identifier: Apache-2.0 */
/* Merges the statuses of a replica's shards. Lists are concatenated and counters are summed. */
#include <jansson.h>
#include <string.h>

#include "replica/admin/status.h"

/*
 * Most numbers are summed. The write time and a scrub's end time take the maximum. The scrub's pass
 * (the pass that every shard has reached) and group take the minimum.
 */
static json_int_t join_number(const char *name, json_int_t a, json_int_t b)
{
    if (strcmp(name, "write_us") == 0 || strcmp(name, "finished_at") == 0)
        return a > b ? a : b;
    if (strcmp(name, "pass") == 0 || strcmp(name, "group") == 0)
        return a < b ? a : b;
    return a + b;
}

/* Merges b into a. The strings of a do not change. */
static void join(json_t *a, json_t *b)
{
    const char *name;
    json_t *from;
    json_object_foreach(b, name, from) {
        json_t *to = json_object_get(a, name);
        if (!to)
            json_object_set(a, name, from);
        else if (json_is_object(to) && json_is_object(from))
            join(to, from);
        else if (json_is_array(to) && json_is_array(from))
            json_array_extend(to, from);
        else if (json_is_integer(to) && json_is_integer(from))
            json_integer_set(to,
                             join_number(name, json_integer_value(to), json_integer_value(from)));
        else if (json_is_true(from))
            json_object_set(a, name, from);
    }
}

static json_int_t pass_of(json_t *scrub, const char *report)
{
    return json_integer_value(json_object_get(json_object_get(scrub, report), "pass"));
}

static void add_report(json_t *to, const char *name, json_t *report)
{
    json_t *old = json_object_get(to, name), *copy = json_deep_copy(report);
    if (!old) {
        json_object_set_new(to, name, copy);
        return;
    }
    join(old, copy);
    json_decref(copy);
}

/*
 * The report of a running pass includes the shards that have already finished it. The last pass is
 * reported only if every shard has finished a pass.
 */
static json_t *join_scrubs(json_t *const *part, unsigned n)
{
    json_t *all = json_object(), *groups = json_array();
    const char *state = "off";
    json_int_t now = 0;
    bool over = true;
    for (unsigned i = 0; i < n; i++) {
        json_t *scrub = json_object_get(part[i], "scrub");
        json_int_t pass = pass_of(scrub, "now");
        const char *own = json_string_value(json_object_get(scrub, "state"));
        if (pass && (!now || pass < now))
            now = pass;
        if (own && strcmp(state, "running") != 0 && strcmp(own, "off") != 0)
            state = own;
        over = over && pass_of(scrub, "last");
        json_array_extend(groups, json_object_get(scrub, "groups"));
    }
    for (unsigned i = 0; i < n; i++) {
        json_t *scrub = json_object_get(part[i], "scrub");
        if (now && pass_of(scrub, "now"))
            add_report(all, "now", json_object_get(scrub, "now"));
        else if (now && pass_of(scrub, "last") >= now)
            add_report(all, "now", json_object_get(scrub, "last"));
        if (over)
            add_report(all, "last", json_object_get(scrub, "last"));
    }
    json_object_set_new(all, "state", json_string(state));
    json_object_set_new(all, "groups", groups);
    return all;
}

/* Keeps the most recent error. */
static void join_disk_error(json_t *all, json_t *part)
{
    json_t *old = json_object_get(all, "last_disk_error"),
           *new = json_object_get(part, "last_disk_error");
    if (new && (!old || json_integer_value(json_object_get(new, "ago_ms")) <
                            json_integer_value(json_object_get(old, "ago_ms"))))
        json_object_set(all, "last_disk_error", new);
}

json_t *status_join(json_t *const *part, unsigned n)
{
    static const char *const joined[] = {"groups",   "groups_omitted", "group_states",
                                         "problems", "store",          "counters"};
    json_t *here[SHARDS_MAX], *all = json_copy(part[0]);
    json_t *stores = json_array();
    unsigned n_here = 0;
    for (unsigned i = 0; i < n; i++) {
        json_t *store = json_object_get(part[i], "store");
        json_array_append_new(stores, store ? json_incref(store) : json_null());
        if (part[i])
            here[n_here++] = part[i];
    }
    for (unsigned k = 0; k < sizeof joined / sizeof joined[0]; k++)
        json_object_set_new(all, joined[k], json_deep_copy(json_object_get(part[0], joined[k])));
    for (unsigned i = 1; i < n_here; i++) {
        for (unsigned k = 0; k < sizeof joined / sizeof joined[0]; k++) {
            json_t *to = json_object_get(all, joined[k]),
                   *from = json_object_get(here[i], joined[k]);
            if (json_is_array(to))
                json_array_extend(to, from);
            else if (json_is_integer(to))
                json_integer_set(to, json_integer_value(to) + json_integer_value(from));
            else
                join(to, from);
        }
        join_disk_error(all, here[i]);
        if (json_object_size(json_object_get(here[i], "group_states")) > 0)
            json_object_set(all, "state", json_object_get(here[i], "state"));
    }
    json_object_set_new(all, "scrub", join_scrubs(here, n_here));
    json_object_set_new(all, "stores", stores);
    json_object_set_new(all, "shards", json_integer((json_int_t)n));
    return all;
}
