/* SPDX-License-Identifier: Apache-2.0 */
/* Decodes the daemons' status: see status.h. A key is optional only if a daemon leaves it out when
 * it has nothing to report, or when its status does not fit into one message. */
#include "manager/view/inventory/status.h"

#include <stdlib.h>

#include "base/io/error.h"
#include "base/util/log.h"

enum presence { REQUIRED, OPTIONAL };

struct reader {
    json_t *json;
    const char **bad_key;
};

/* Returns NULL unless the value has this type. JSON_TRUE stands for both booleans. */
static json_t *value_at(struct reader r, const char *key, json_type type, enum presence presence)
{
    json_t *value = json_object_get(r.json, key);
    if (value && (json_is_false(value) ? JSON_TRUE : json_typeof(value)) == type)
        return value;
    if (value || presence == REQUIRED)
        *r.bad_key = key;
    return NULL;
}

static int64_t number_at(struct reader r, const char *key)
{
    return json_integer_value(value_at(r, key, JSON_INTEGER, REQUIRED));
}

static const char *text_at(struct reader r, const char *key)
{
    return value_at(r, key, JSON_STRING, REQUIRED) ? json_text_or(r.json, key, "") : "";
}

/* Returns an array of *ret_n items of `size` bytes, which the caller frees. */
static void *list_at(struct reader r, const char *key, enum presence presence,
                     void (*decode)(struct reader r, void *item), size_t size, size_t *ret_n)
{
    json_t *list = value_at(r, key, JSON_ARRAY, presence);
    *ret_n = json_array_size(list);
    char *items = calloc_must(*ret_n, size);
    for (size_t i = 0; i < *ret_n; i++)
        decode((struct reader){json_array_get(list, i), r.bad_key}, items + i * size);
    return items;
}

static void decode_problem(struct reader r, void *item)
{
    struct reported_problem *p = item;
    p->code = text_at(r, "code");
    p->message = json_text_or(r.json, "message", p->code);
    p->advice = json_text_or(r.json, "advice", "Read its log.");
}

static void decode_stall(struct reader r, void *item)
{
    struct reported_stall *s = item;
    s->for_ms = number_at(r, "for_ms");
    s->reason = json_text_or(r.json, "reason", "see the front end's log");
    if (uuid_parse(text_at(r, "replica"), &s->replica) < 0)
        *r.bad_key = "replica";
}

static void decode_report(struct reader r, void *item)
{
    static const char *const roles[] = {[REPORT_SERVING] = "serving",
                                        [REPORT_STANDBY] = "standby",
                                        [REPORT_WAITING] = "waiting",
                                        [REPORT_STOPPED] = "stopped"};
    struct relayed_report *p = item;
    for (unsigned role = REPORT_SERVING; role < ARRAY_LEN(roles); role++)
        if (strcmp(text_at(r, "role"), roles[role]) == 0)
            p->role = role;
    if (!p->role)
        *r.bad_key = "role";
    p->name = text_at(r, "name");
    p->cause = text_at(r, "cause");
    p->connected = value_at(r, "connected", JSON_TRUE, REQUIRED) == json_true();
    p->error = (int)number_at(r, "error");
    p->accept_error = (int)json_integer_value(value_at(r, "accept_error", JSON_INTEGER, OPTIONAL));
    p->process = number_at(r, "process");
    p->round = number_at(r, "round");
    p->age_ms = number_at(r, "age_ms");
    p->waiting_ms = number_at(r, "waiting_ms");
    p->n_clients = number_at(r, "clients");
    p->stalls = list_at(r, "stalled", p->role == REPORT_SERVING ? REQUIRED : OPTIONAL, decode_stall,
                        sizeof *p->stalls, &p->n_stalls);
}

static void decode_failed_read(struct reader r, void *item)
{
    struct unreadable_block *b = item;
    *b = (struct unreadable_block){number_at(r, "offset"), json_text_or(r.json, "snapshot", "")};
}

static void decode_identity(struct reader r, void *item)
{
    if (!json_is_string(r.json) || uuid_parse(json_string_value(r.json), item) < 0)
        *r.bad_key = "identity";
}

struct member_detail *status_decode_member(json_t *json)
{
    struct member_detail *d = calloc_must(1, sizeof *d);
    struct reader r = {json, &d->bad_key};
    d->json = json;
    d->problems =
        list_at(r, "problems", OPTIONAL, decode_problem, sizeof *d->problems, &d->n_problems);
    d->reports =
        list_at(r, "frontends", OPTIONAL, decode_report, sizeof *d->reports, &d->n_reports);
    d->failed_reads = list_at(r, "failed_reads", OPTIONAL, decode_failed_read,
                              sizeof *d->failed_reads, &d->n_failed_reads);
    d->uncommitted_voters = list_at(r, "uncommitted_voters", OPTIONAL, decode_identity,
                                    sizeof *d->uncommitted_voters, &d->n_uncommitted_voters);
    return d;
}

void status_free_member(struct member_detail *d)
{
    if (!d)
        return;
    for (size_t i = 0; i < d->n_reports; i++)
        free(d->reports[i].stalls);
    free(d->problems);
    free(d->reports);
    free(d->failed_reads);
    free(d->uncommitted_voters);
    json_decref(d->json);
    free(d);
}

static void decode_group(struct reader r, void *item)
{
    *(uint64_t *)item = (uint64_t)number_at(r, "group");
}

static struct scrub_findings findings_at(struct reader r, const char *count, const char *ranges)
{
    struct scrub_findings f = {.n_blocks = r.json ? number_at(r, count) : 0};
    f.groups = list_at(r, ranges, OPTIONAL, decode_group, sizeof *f.groups, &f.n_groups);
    return f;
}

struct daemon_status status_decode_disk(json_t *json)
{
    struct daemon_status s = {.json = json};
    struct reader r = {json, &s.bad_key};
    if (strcmp(text_at(r, "state"), "failed") == 0) {
        s.failure = text_at(r, "reason");
        return s;
    }
    s.problems =
        list_at(r, "problems", REQUIRED, decode_problem, sizeof *s.problems, &s.n_problems);
    r.json = value_at(r, "scrub", JSON_OBJECT, REQUIRED);
    r.json = value_at(r, "last", JSON_OBJECT, OPTIONAL);
    s.unrepaired = findings_at(r, "unrepaired_blocks", "unrepaired");
    s.undecided = findings_at(r, "undecided_blocks", "undecided");
    return s;
}

static void decode_lookup(struct reader r, void *item)
{
    struct reported_outage *o = item;
    o->volume = text_at(r, "volume");
    o->cause = text_at(r, "cause");
    o->waiting_ms = number_at(r, "waiting_ms");
}

static void decode_outage(struct reader r, void *item)
{
    struct reported_outage *o = item;
    decode_lookup(r, o);
    decode_group(r, &o->group);
    o->unserved_ms = number_at(r, "unserved_ms");
    o->error = (int)number_at(r, "error");
    o->standby = value_at(r, "standby", JSON_TRUE, REQUIRED) == json_true();
}

struct daemon_status status_decode_frontend(json_t *json)
{
    struct daemon_status s = {.json = json};
    struct reader r = {json, &s.bad_key};
    s.accept_error = (int)number_at(r, "accept_error");
    s.uptime_ms = number_at(r, "uptime_ms");
    s.n_clients = number_at(r, "clients");
    s.n_volumes_open = number_at(r, "volumes_open");
    s.lookups = list_at(r, "lookups", REQUIRED, decode_lookup, sizeof *s.lookups, &s.n_lookups);
    s.outages = list_at(r, "outages", REQUIRED, decode_outage, sizeof *s.outages, &s.n_outages);
    s.n_missing_threads = json_array_size(value_at(r, "missing_threads", JSON_ARRAY, OPTIONAL));
    return s;
}

struct daemon_status status_decode_manager(json_t *json)
{
    struct daemon_status s = {.json = json};
    struct reader r = {json, &s.bad_key};
    s.leads = json_is_true(json_object_get(json, "leads"));
    s.can_lead = json_is_true(json_object_get(json, "can_lead"));
    s.leader = json_text_or(json, "leader", NULL);
    s.book_digest = (uint64_t)json_integer_value(json_object_get(json, "book"));
    s.wall_clock_s = (uint64_t)json_integer_value(json_object_get(json, "time_s"));
    s.unreached =
        list_at(r, "unreached", OPTIONAL, decode_identity, sizeof *s.unreached, &s.n_unreached);
    s.unsteady =
        list_at(r, "unsteady", OPTIONAL, decode_identity, sizeof *s.unsteady, &s.n_unsteady);
    return s;
}

void status_clear(struct daemon_status *s)
{
    free(s->problems);
    free(s->unrepaired.groups);
    free(s->undecided.groups);
    free(s->lookups);
    free(s->outages);
    free(s->unreached);
    free(s->unsteady);
    json_decref(s->json);
    *s = (struct daemon_status){0};
}
