/* SPDX-License-Identifier: Apache-2.0 */
/* qbd local status: shows the process state and the reported status of each component. */
#include <inttypes.h>
#include <stdio.h>

#include "base/util/json.h"
#include "tools/qbd/local/local.h"
#include "tools/qbd/manage/output.h"

/* Returns the slot of the first volume's log on a replica, or -1. */
static int64_t position_of(json_t *status)
{
    json_t *group = json_array_get(json_object_get(status, "groups"), 0);
    return json_number_or(group, "durable", json_number_or(group, "last", -1));
}

static void describe_replica(const struct local_dir *d, json_t *status, struct why *detail)
{
    json_t *group = json_array_get(json_object_get(status, "groups"), 0);
    if (*json_text_or(status, "reason", ""))
        why_set(detail, "failed: %s", json_text_or(status, "reason", ""));
    else if (group)
        why_set(detail, "%s: slot %" PRId64 ", %s", d->volume, position_of(status),
                json_text_or(group, "state", "?"));
    else
        why_set(detail, "not a member of %s", d->volume);
}

static void describe_frontend(const struct local_dir *d, json_t *status, struct why *detail)
{
    size_t i;
    json_t *v;
    why_set(detail, "open volumes: %" PRId64, json_number_or(status, "volumes_open", 0));
    json_array_foreach(json_object_get(status, "volumes"), i, v) {
        const char *sentence = json_text_or(v, "sentence", "");
        if (strcmp(json_text_or(v, "name", ""), d->volume) == 0)
            why_set(detail, "%s", *sentence ? sentence : json_text_or(v, "state", "?"));
    }
}

static json_t *describe(const struct local_dir *d, const struct local_component *c)
{
    static const char *const states[] = {
        [PROCESS_GONE] = "stopped", [PROCESS_RUNNING] = "running", [PROCESS_PAUSED] = "paused"};
    bool is_replica = c->kind == &local_replica;
    struct process p = local_process(d, c);
    struct why why, detail = {"-"};
    json_t *status = p.state == PROCESS_RUNNING ? local_ask(d, c, &why) : NULL;

    if (status && is_replica)
        describe_replica(d, status, &detail);
    else if (status && c->kind == &local_frontend)
        describe_frontend(d, status, &detail);
    else if (status)
        why_set(&detail, json_is_true(json_object_get(status, "leads")) ? "leader" : "standby");
    else if (p.state == PROCESS_RUNNING)
        why_set(&detail, "unreachable: %s", why.text);
    else if (is_replica && !local_replica_formatted(d, c->node.name))
        why_set(&detail, "wiped");

    int64_t position = position_of(status);
    json_t *o =
        json_pack("{s:s, s:s, s:s, s:s, s:o, s:o, s:o?, s:o*}", "name", c->node.name, "kind",
                  c->kind->name, "host", c->node.host, "state", states[p.state], "address",
                  json_lossy_string(is_replica ? c->node.address : c->node.client_address),
                  "detail", json_lossy_string(detail.text), "pid",
                  p.pid ? json_integer(p.pid) : NULL, "status", status);
    if (is_replica)
        json_object_set_new(o, "position", position >= 0 ? json_integer(position) : json_null());
    return o;
}

static const struct column columns[] = {
    {"NAME", "name", COLUMN_ALWAYS},    {"PID", "pid", COLUMN_HIGH},
    {"STATE", "state", COLUMN_ALWAYS},  {"ADDRESS", "address", COLUMN_LOW},
    {"DETAIL", "detail", COLUMN_PROSE}, {0}};

int local_status(struct local_dir *d, const struct local_args *a, struct why *why)
{
    const struct local_kind *kinds[] = {&local_replica, &local_frontend, &local_manager};
    json_t *components = json_array();
    for (size_t i = 0; i < ARRAY_LEN(kinds); i++)
        local_for_each(c, d)
            if (c->kind == kinds[i])
                json_array_append_new(components, describe(d, c));

    json_auto_t *o = json_pack("{s:o, s:s, s:o}", "dir", json_lossy_string(d->host.dir), "volume",
                               d->volume, "components", components);
    if (a->given & GIVEN_JSON)
        output_json(o);
    else
        output_table(components, columns);
    return 0;
}
