/* SPDX-License-Identifier: Apache-2.0 */
/* See status.h. A key is optional only if a daemon may leave it out, for example when it has
 * nothing to report. */
#include "base/status/status.h"

#include <stdlib.h>

#include "base/util/must.h"

const struct field status_identity_fields[] = {{.type = FIELD_UUID}, {0}};
static const struct field thread_fields[] = {{.type = FIELD_INT}, {0}};
static const struct field range_fields[] = {{.key = "group", .type = FIELD_INT64}, {0}};

static const char *const roles[] = {[REPORT_SERVING] = "serving",
                                    [REPORT_STANDBY] = "standby",
                                    [REPORT_WAITING] = "waiting",
                                    [REPORT_STOPPED] = "stopped",
                                    NULL};

const struct field status_problem_fields[] = {
    {FIELD("code", reported_problem, code)},
    {FIELD("message", reported_problem, message), .optional = true},
    {FIELD("advice", reported_problem, advice), .optional = true, .otherwise = "Read its log."},
    {FIELD("actions", reported_problem, actions), .optional = true},
    {0},
};

static const struct field stall_fields[] = {
    {FIELD("replica", reported_stall, replica)},
    {FIELD("for_ms", reported_stall, for_ms)},
    {FIELD("reason", reported_stall, reason), .optional = true,
     .otherwise = "see the front end's log"},
    {0},
};

const struct field status_report_fields[] = {
    {FIELD("name", relayed_report, name)},
    {FIELD("role", relayed_report, role), .names = roles},
    {FIELD("connected", relayed_report, connected)},
    {FIELD("age_ms", relayed_report, age_ms)},
    {FIELD("round", relayed_report, counter)},
    {FIELD("clients", relayed_report, n_clients)},
    {FIELD("waiting_ms", relayed_report, waiting_ms)},
    {FIELD("error", relayed_report, error)},
    {FIELD("cause", relayed_report, cause)},
    {FIELD_LIST_OF(stall_fields, "stalled", relayed_report, stalls), .optional = true},
    {FIELD("process", relayed_report, process)},
    {FIELD("accept_error", relayed_report, accept_error), .optional = true},
    {FIELD("role_is_new", relayed_report, role_is_new), .optional = true},
    {0},
};

const struct field status_unreadable_fields[] = {
    {FIELD("offset", unreadable_block, offset)},
    {FIELD("snapshot", unreadable_block, snapshot), .optional = true, .otherwise = ""},
    {0},
};

static const struct field member_fields[] = {
    {FIELD_LIST_OF(status_problem_fields, "problems", member_detail, problems), .optional = true},
    {FIELD_LIST_OF(status_report_fields, "frontends", member_detail, reports), .optional = true},
    {FIELD_LIST_OF(status_unreadable_fields, "failed_reads", member_detail, failed_reads),
     .optional = true},
    {FIELD_LIST_OF(status_identity_fields, "uncommitted_voters", member_detail, uncommitted_voters),
     .optional = true},
    {0},
};

static const struct field unrepaired_fields[] = {
    {FIELD("unrepaired_blocks", scrub_findings, n_blocks)},
    {FIELD_LIST_OF(range_fields, "unrepaired", scrub_findings, groups), .optional = true},
    {0},
};

static const struct field undecided_fields[] = {
    {FIELD("undecided_blocks", scrub_findings, n_blocks)},
    {FIELD_LIST_OF(range_fields, "undecided", scrub_findings, groups), .optional = true},
    {0},
};

static const struct field disk_fields[] = {
    {FIELD("state", daemon_status, state)},
    {FIELD_LIST_OF(status_problem_fields, "problems", daemon_status, problems)},
    {0},
};

static const struct field failed_disk_fields[] = {
    {FIELD("reason", daemon_status, failure)},
    {FIELD("state_lost", daemon_status, has_lost_state)},
    {0},
};

const struct field status_lookup_fields[] = {
    {FIELD("volume", reported_outage, volume)},
    {FIELD("client", reported_outage, client), .optional = true},
    {FIELD("cause", reported_outage, cause)},
    {FIELD("waiting_ms", reported_outage, waiting_ms)},
    {0},
};

const struct field status_outage_fields[] = {
    {FIELD("volume", reported_outage, volume)},
    {FIELD("error", reported_outage, error)},
    {FIELD("cause", reported_outage, cause)},
    {FIELD("standby", reported_outage, standby)},
    {FIELD("group", reported_outage, group)},
    {FIELD("waiting_ms", reported_outage, waiting_ms)},
    {FIELD("unserved_ms", reported_outage, unserved_ms)},
    {0},
};

const struct field status_remote_client_fields[] = {
    {FIELD("volume", remote_client, volume)},
    {FIELD("address", remote_client, address)},
    {FIELD("name", remote_client, name), .optional = true},
    {FIELD("writes", remote_client, writes)},
    {0},
};

static const char *const local_client_kinds[] = {"", "direct", "attachment", "device", NULL};

const struct field status_local_client_fields[] = {
    {FIELD("volume", local_client, volume)},
    {FIELD("kind", local_client, kind), .names = local_client_kinds},
    {FIELD("writes", local_client, writes)},
    {0},
};

static const struct field frontend_fields[] = {
    {FIELD("accept_error", daemon_status, accept_error)},
    {FIELD("uptime_ms", daemon_status, uptime_ms)},
    {FIELD("clients", daemon_status, n_clients)},
    {FIELD("volumes_open", daemon_status, n_volumes_open)},
    {FIELD_LIST_OF(status_lookup_fields, "lookups", daemon_status, lookups)},
    {FIELD_LIST_OF(status_outage_fields, "outages", daemon_status, outages)},
    {FIELD_LIST_OF(thread_fields, "missing_threads", daemon_status, missing_threads),
     .optional = true},
    {FIELD("n_remote_clients", daemon_status, n_remote_clients)},
    {FIELD_LIST_OF(status_remote_client_fields, "remote_writers", daemon_status, remote_writers),
     .optional = true},
    {FIELD_LIST_OF(status_remote_client_fields, "remote_readers", daemon_status, remote_readers),
     .optional = true},
    /* Version 0.4 lacks the remaining keys. */
    {FIELD("n_local_clients", daemon_status, n_local_clients), .optional = true},
    {FIELD_LIST_OF(status_local_client_fields, "local_writers", daemon_status, local_writers),
     .optional = true},
    {FIELD_LIST_OF(status_local_client_fields, "local_readers", daemon_status, local_readers),
     .optional = true},
    {0},
};

const struct field status_place_fields[] = {
    {FIELD("target", backup_place, target)},     {FIELD("key_file", backup_place, key_file)},
    {FIELD("used", backup_place, is_used)},      {FIELD("pattern", backup_place, pattern)},
    {FIELD("snapshot", backup_place, snapshot)}, {0},
};

const struct field status_tested_fields[] = {
    {FIELD("target", tested_place, target)},
    {FIELD("key_file", tested_place, key_file)},
    {FIELD("error", tested_place, error)},
    {FIELD("key_id", tested_place, key_id)},
    {FIELD("has_backup", tested_place, has_backup)},
    {FIELD("lacks_backup", tested_place, lacks_backup)},
    {0},
};

static const struct field manager_fields[] = {
    {FIELD("leads", daemon_status, leads)},
    {FIELD("can_lead", daemon_status, can_lead)},
    {FIELD("leader", daemon_status, leader), .optional = true},
    {FIELD("book", daemon_status, book_digest), .optional = true},
    {FIELD("time_s", daemon_status, wall_clock_s), .optional = true},
    {FIELD_LIST_OF(status_identity_fields, "unreached", daemon_status, unreached),
     .optional = true},
    {FIELD_LIST_OF(status_identity_fields, "unsteady", daemon_status, unsteady), .optional = true},
    {FIELD_LIST_OF(status_place_fields, "places", daemon_status, places), .optional = true},
    {FIELD_LIST_OF(status_tested_fields, "tested", daemon_status, tested), .optional = true},
    {0},
};

struct member_detail *status_decode_member(json_t *json)
{
    struct member_detail *d = must_calloc(1, sizeof *d);
    d->json = json;
    d->bad_key = fields_decode(member_fields, json, d);

    /* Without the stalls that the holder sees, every voter would seem to work. */
    for (size_t i = 0; i < d->n_reports; i++)
        if (d->reports[i].role == REPORT_SERVING &&
            !json_object_get(json_array_get(json_object_get(json, "frontends"), i), "stalled"))
            d->bad_key = "stalled";
    return d;
}

void status_free_member(struct member_detail *d)
{
    if (!d)
        return;
    fields_free(member_fields, d);
    json_decref(d->json);
    free(d);
}

/* Decodes the findings of the disk's last scrub, if there was one. Returns NULL, or a bad key. */
static const char *decode_scrub(const json_t *scrub, struct daemon_status *s)
{
    const json_t *last = json_object_get(scrub, "last");
    if (!last)
        return json_is_object(scrub) ? NULL : "scrub";

    const char *bad_key = fields_decode(unrepaired_fields, last, &s->unrepaired);
    return bad_key ? bad_key : fields_decode(undecided_fields, last, &s->undecided);
}

struct daemon_status status_decode(enum node_role role, json_t *json)
{
    struct daemon_status s = {.json = json};
    bool has_failed = strcmp(json_text_or(json, "state", ""), "failed") == 0;
    s.fields = role == ROLE_MANAGER    ? manager_fields
               : role == ROLE_FRONTEND ? frontend_fields
               : has_failed            ? failed_disk_fields
                                       : disk_fields;
    s.bad_key = fields_decode(s.fields, json, &s);

    s.reports_local_clients = json_object_get(json, "n_local_clients");

    const char *bad_key =
        s.fields == disk_fields ? decode_scrub(json_object_get(json, "scrub"), &s) : NULL;
    s.bad_key = bad_key ? bad_key : s.bad_key;
    return s;
}

void status_clear(struct daemon_status *s)
{
    if (s->fields)
        fields_free(s->fields, s);
    fields_free(unrepaired_fields, &s->unrepaired);
    fields_free(undecided_fields, &s->undecided);
    json_decref(s->json);
    *s = (struct daemon_status){0};
}
