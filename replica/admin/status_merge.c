/* SPDX-License-Identifier: Apache-2.0 */
/* Merges the statuses of a replica's shards. Lists are concatenated and counters are summed. */
#include "base/status/fields.h"
#include "replica/admin/status.h"

static const struct merge_rule rules[] = {
    {"pid", MERGE_FIRST},
    {"uptime_ms", MERGE_FIRST},
    {"write_us", MERGE_MAX},
    {"finished_at", MERGE_MAX}, /* Of a scrub. */
    {"pass", MERGE_MIN},        /* The pass of the scrub that every shard has reached. */
    {"group", MERGE_MIN},
    {"last_disk_error", MERGE_FIRST}, /* status_join() replaces these two. */
    {"scrub", MERGE_FIRST},
    {0},
};

static void add_report(json_t *scrub, const char *key, json_t *report)
{
    json_auto_t *part = json_pack("{sO}", key, report);
    fields_merge(scrub, part, rules, SIZE_MAX);
}

static json_int_t pass_of(json_t *scrub, const char *report)
{
    return json_integer_value(json_object_get(json_object_get(scrub, report), "pass"));
}

/*
 * The report of a running pass includes the shards that have already finished it. The last pass is
 * reported only if every shard has finished a pass.
 */
static json_t *join_scrubs(json_t *const *part, unsigned n)
{
    json_t *all = json_object(), *groups = json_array();
    const char *state = "off";
    json_int_t running_pass = 0;
    bool all_have_finished = true;

    /* Find the oldest pass that still runs, and the state. "running" outranks the others, and "off"
     * is the lowest. */
    for (unsigned i = 0; i < n; i++) {
        json_t *scrub = json_object_get(part[i], "scrub");
        json_int_t pass = pass_of(scrub, "now");
        const char *own = json_string_value(json_object_get(scrub, "state"));
        if (pass && (!running_pass || pass < running_pass))
            running_pass = pass;
        if (own && strcmp(state, "running") != 0 && strcmp(own, "off") != 0)
            state = own;
        all_have_finished = all_have_finished && pass_of(scrub, "last");
        json_array_extend(groups, json_object_get(scrub, "groups"));
    }

    for (unsigned i = 0; i < n; i++) {
        json_t *scrub = json_object_get(part[i], "scrub");
        if (running_pass && pass_of(scrub, "now"))
            add_report(all, "now", json_object_get(scrub, "now"));
        else if (running_pass && pass_of(scrub, "last") >= running_pass)
            add_report(all, "now", json_object_get(scrub, "last"));
        if (all_have_finished)
            add_report(all, "last", json_object_get(scrub, "last"));
    }

    json_object_set_new(all, "state", json_string(state));
    json_object_set_new(all, "groups", groups);
    return all;
}

static int64_t disk_error_age_ms(json_t *status)
{
    return json_number_or(json_object_get(status, "last_disk_error"), "ago_ms", INT64_MAX);
}

json_t *status_join(json_t *const *part, unsigned n)
{
    json_t *present[SHARDS_MAX], *all = json_object(), *stores = json_array();
    unsigned n_present = 0;
    assert(n <= SHARDS_MAX && part[0]);

    for (unsigned i = 0; i < n; i++) {
        json_array_append(stores, part[i] ? json_object_get(part[i], "store") : json_null());
        if (!part[i])
            continue;
        present[n_present++] = part[i];
        fields_merge(all, part[i], rules, SIZE_MAX);

        /* The newest disk error wins. The state comes from a shard that has groups. */
        if (disk_error_age_ms(part[i]) < disk_error_age_ms(all))
            json_object_set(all, "last_disk_error", json_object_get(part[i], "last_disk_error"));
        if (json_object_size(json_object_get(part[i], "group_states")) > 0)
            json_object_set(all, "state", json_object_get(part[i], "state"));
    }

    json_object_set_new(all, "scrub", join_scrubs(present, n_present));
    json_object_set_new(all, "stores", stores);
    json_put_count(all, "shards", n);
    return all;
}
