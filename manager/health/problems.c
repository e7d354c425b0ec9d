/* SPDX-License-Identifier: Apache-2.0 */
/* A set of problems: see problems.h. */
#include "manager/health/problems.h"

#include <stdarg.h>
#include <stdio.h>

#define MESSAGE_BYTES 1200

const char *health_level_name(enum health_level level)
{
    static const char *const name[] = {
        [HEALTH_OK] = "ok", [HEALTH_WARNING] = "warning", [HEALTH_ERROR] = "error"};
    return name[level];
}

struct advice advice_format(const char *fmt, ...)
{
    struct advice advice;
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(advice.s, sizeof advice.s, fmt, ap);
    va_end(ap);
    return advice;
}

void problems_select(struct problems *p, uint64_t id, const char *name)
{
    p->volume = name;
    p->volume_id = id;
    p->n_parts = 0;
    p->volume_level = HEALTH_OK;
}

/* Counts the selected volume for the problem. The problems of a volume are added together, so
 * `last_id` is enough to count it only once. */
static void add_volume(const struct problems *p, json_t *problem)
{
    json_t *last = json_object_get(problem, "last_id");
    json_t *count = json_object_get(problem, "volume_count");
    if (!p->volume || json_integer_value(last) == (json_int_t)p->volume_id)
        return;

    json_integer_set(last, (json_int_t)p->volume_id);
    json_integer_set(count, json_integer_value(count) + 1);
    if (json_integer_value(count) <= PROBLEM_VOLUMES_NAMED)
        json_array_append_new(json_object_get(problem, "volumes"), json_lossy_string(p->volume));
}

/* Counts the affected parts while the problem has only one volume. */
static void add_part(const struct problems *p, json_t *problem)
{
    if (!p->volume || p->n_parts <= 1 || json_number_or(problem, "volume_count", 0) > 1)
        return;

    json_t *parts = json_object_get(problem, "parts"), *old = json_object_get(parts, p->volume);
    if (json_number_or(old, "last", -1) != p->part)
        json_object_set_new(parts, p->volume,
                            json_pack("{sI si si}", "count",
                                      (json_int_t)json_number_or(old, "count", 0) + 1, "total",
                                      (int)p->n_parts, "last", (int)p->part));
}

static struct advice key_of(const char *code, const char *subject)
{
    return advice_format("%.63s %.131s", code, subject);
}

bool problems_have(const struct problems *p, const char *code, const char *subject)
{
    return json_object_get(p->by_key, key_of(code, subject).s) != NULL;
}

bool problems_set_cause(struct problems *p, const char *code, const char *subject,
                        const char *cause_code, const char *cause_subject)
{
    json_t *problem = json_object_get(p->by_key, key_of(code, subject).s);
    if (!problem || !problems_have(p, cause_code, cause_subject))
        return false;

    json_object_set_new(
        problem, "cause",
        json_pack("{ss so}", "code", cause_code, "subject", json_lossy_string(cause_subject)));
    return true;
}

void problems_blame_silence(struct problems *p, const char *code, const char *subject,
                            const struct node *disk, const char *way_out)
{
    json_t *problem = json_object_get(p->by_key, key_of(code, subject).s);
    if (problem && !json_object_get(problem, "silence"))
        json_object_set_new(problem, "silence",
                            json_pack("{so so so}", "disk", json_lossy_string(disk->name), "host",
                                      json_lossy_string(disk->host), "way_out",
                                      json_lossy_string(way_out)));
}

const char *problems_blamed_host(const struct problems *p, const char *code, const char *subject)
{
    const json_t *problem = json_object_get(p->by_key, key_of(code, subject).s);
    return json_text(json_object_get(problem, "silence"), "host");
}

void problems_narrow_blame(struct problems *p, const char *code, const char *subject,
                           const struct node *disk)
{
    json_t *problem = json_object_get(p->by_key, key_of(code, subject).s);
    json_t *silence = json_object_get(problem, "silence");

    if (!disk)
        json_object_del(problem, "silence");
    else if (silence && !json_text_is(silence, "disk", disk->name))
        json_put_text(silence, "disk", "");
}

void problems_add(struct problems *p, enum health_level level, const char *code,
                  const char *subject, const char *advice, const char *fmt, ...)
{
    char message[MESSAGE_BYTES];
    struct advice key = key_of(code, subject);
    if (!p->by_key)
        p->by_key = json_object();

    /* A known problem keeps its first description. Only its level can rise. */
    json_t *problem = json_object_get(p->by_key, key.s);
    if (!problem) {
        int used = snprintf(message, sizeof message, "%.131s%s", subject, *subject ? ": " : "");
        va_list ap;
        va_start(ap, fmt);
        vsnprintf(message + used, sizeof message - (size_t)used, fmt, ap);
        va_end(ap);

        problem =
            json_pack("{s:s, s:s, s:o, s:o, s:o, s:i, s:[], s:i, s:{}}", "level",
                      health_level_name(level), "code", code, "subject", json_lossy_string(subject),
                      "message", json_lossy_string(message), "advice", json_lossy_string(advice),
                      "volume_count", 0, "volumes", "last_id", 0, "parts");
        json_put_text(problem, "summary", message + used);
        json_object_set_new_nocheck(p->by_key, key.s, problem);
    } else if (level == HEALTH_ERROR) {
        json_string_set(json_object_get(problem, "level"), health_level_name(level));
    }

    add_volume(p, problem);
    add_part(p, problem);
    p->n_added++;
    p->level = level > p->level ? level : p->level;
    p->volume_level = level > p->volume_level ? level : p->volume_level;
}

void problems_keep_available(struct problems *p, enum health_level before)
{
    p->volume_level = before == HEALTH_ERROR ? before : HEALTH_WARNING;
}

void problems_add_reported(struct problems *p, const char *subject,
                           const struct reported_problem *reported, size_t n)
{
    for (size_t i = 0; i < n; i++)
        problems_add(p, HEALTH_WARNING, reported[i].code, subject, reported[i].advice, "%s",
                     reported[i].message ? reported[i].message : reported[i].code);
}

void problems_add_bad_key(struct problems *p, const char *subject, const char *bad_key)
{
    if (bad_key)
        problems_add(p, HEALTH_WARNING, "status_unreadable", subject,
                     "Read its log, and install the same version of qbd on all hosts.",
                     "its health is unknown, because its status has no valid '%s'", bad_key);
}

/* Ends the message with the affected volumes, as in " (volumes a, b, c, d, e and 7 more)" or
 * " (volume a in 3 of 32 parts)". The summary gets only the number of parts. */
static void name_volumes(json_t *problem)
{
    char text[MESSAGE_BYTES + (PROBLEM_VOLUMES_NAMED + 2) * 2 * NAME_MAX_BYTES];
    int64_t count = json_number_or(problem, "volume_count", 0);
    size_t i;
    json_t *name;
    if (count == 0)
        return;

    size_t used = (size_t)snprintf(text, sizeof text, "%s (volume%s",
                                   json_text_or(problem, "message", ""), count > 1 ? "s" : "");
    json_array_foreach(json_object_get(problem, "volumes"), i, name) {
        json_t *parts = json_object_get(json_object_get(problem, "parts"), json_string_value(name));
        used += (size_t)snprintf(text + used, sizeof text - used, "%s %.63s", i ? "," : "",
                                 json_string_value(name));

        int n_affected = (int)json_number_or(parts, "count", 0);
        int n_parts = (int)json_number_or(parts, "total", 0);
        if (count == 1 && n_affected < n_parts) {
            struct advice share = advice_format("in %d of %d parts", n_affected, n_parts);
            used += (size_t)snprintf(text + used, sizeof text - used, " %s", share.s);
            json_object_set_new(problem, "summary",
                                json_sprintf("%s (%s)", json_text(problem, "summary"), share.s));
        }
    }

    if (count > PROBLEM_VOLUMES_NAMED)
        used += (size_t)snprintf(text + used, sizeof text - used, " and %lld more",
                                 (long long)(count - PROBLEM_VOLUMES_NAMED));
    snprintf(text + used, sizeof text - used, ")");
    json_put_text(problem, "message", text);
}

/* Returns the problem that this one follows from, or NULL. */
static json_t *find_cause(const struct problems *p, const json_t *problem)
{
    const json_t *cause = json_object_get(problem, "cause");
    return json_object_get(p->by_key,
                           key_of(json_text(cause, "code"), json_text(cause, "subject")).s);
}

/* Makes the problem of a silent host or disk the cause of a problem that was blamed on it. */
static void link_to_silence(struct problems *p, json_t *problem)
{
    static const struct {
        const char *code, *subject;
    } causes[] = {{"host_closed", "host"},
                  {"host_down", "host"},
                  {"disk_gone", "disk"},
                  {"disk_down", "disk"}};
    const json_t *silence = json_object_get(problem, "silence");
    bool is_linked = false;
    for (size_t i = 0; silence && !is_linked && i < ARRAY_LEN(causes); i++)
        is_linked = problems_set_cause(p, json_text(problem, "code"), json_text(problem, "subject"),
                                       causes[i].code, json_text(silence, causes[i].subject));

    /* A host that waits for the others has lost nothing, and its advice names the next step. */
    json_t *cause = is_linked ? find_cause(p, problem) : NULL;
    const char *way_out = json_text(silence, "way_out");
    if (!cause || !*way_out || json_text_is(cause, "code", "host_closed"))
        return;

    /* Many problems can have the same cause, and its advice needs each way out only once. */
    if (!json_object_get(cause, "ways_out"))
        json_object_set_new(cause, "ways_out", json_array());
    json_t *added = json_object_get(cause, "ways_out");
    if (json_has_text(added, way_out))
        return;

    json_array_append_new(added, json_string(way_out));
    json_object_set_new(cause, "advice", json_sprintf("%s%s", json_text(cause, "advice"), way_out));
}

static bool is_error(const json_t *problem)
{
    return json_text_is(problem, "level", health_level_name(HEALTH_ERROR));
}

/* `effects` maps the key of each cause to an array. */
static void add_effect(json_t *effects, const json_t *cause, json_t *effect)
{
    struct advice key = key_of(json_text(cause, "code"), json_text(cause, "subject"));
    if (!json_object_get(effects, key.s))
        json_object_set_new_nocheck(effects, key.s, json_array());
    json_array_append(json_object_get(effects, key.s), effect);
}

/* Appends the problem and its effects to one of the arrays. */
static void append_with_effects(json_t *cause, json_t *effects, json_t *errors, json_t *warnings)
{
    bool has_error = is_error(cause);
    for (size_t i = 0; i < json_array_size(effects); i++)
        has_error |= is_error(json_array_get(effects, i));

    json_array_append(has_error ? errors : warnings, cause);
    json_array_extend(has_error ? errors : warnings, effects);
}

json_t *problems_finish(struct problems *p)
{
    json_auto_t *effects = json_object(), *warnings = json_array();
    json_t *all = json_array(), *problem;
    const char *key;
    json_object_foreach(p->by_key, key, problem)
        link_to_silence(p, problem);

    json_object_foreach(p->by_key, key, problem) {
        const json_t *cause = find_cause(p, problem);
        if (cause && json_object_get(problem, "silence"))
            json_put_text(problem, "advice", json_text(cause, "advice"));
        if (cause)
            add_effect(effects, cause, problem);

        name_volumes(problem);

        /* These keys are only for the set's own use. */
        json_object_del(problem, "silence");
        json_object_del(problem, "ways_out");
        json_object_del(problem, "last_id");
        json_object_del(problem, "parts");
    }

    json_object_foreach(p->by_key, key, problem)
        if (!find_cause(p, problem))
            append_with_effects(problem, json_object_get(effects, key), all, warnings);
    json_array_extend(all, warnings);

    json_decref(p->by_key);
    p->by_key = NULL;
    return all;
}
