/* SPDX-License-Identifier: Apache-2.0 */
/* A set of problems: see problems.h. */
#include "manager/health/common/problems.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/text.h"

#define MESSAGE_BYTES 1200
#define ADVICE_BYTES 2048

/* The silent disk that a problem is blamed on. */
struct blame {
    bool exists;
    char disk[NAME_MAX_BYTES]; /* "" if only its host explains all volumes. */
    char host[NAME_MAX_BYTES];
    struct advice way_out;
};

struct problem {
    enum health_level level;
    char code[NAME_MAX_BYTES], subject[2 * NAME_MAX_BYTES + 4];
    char summary[MESSAGE_BYTES], advice[ADVICE_BYTES];
    uint64_t n_volumes, last_volume;
    char volume[PROBLEM_VOLUMES_NAMED][NAME_MAX_BYTES];
    /* The parts of the first volume. */
    uint32_t n_parts, n_affected_parts, last_part;
    struct blame blame;
    struct problem *cause;
    struct problem *first_effect, *next_effect; /* Only while the set is finished. */
};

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
 * `last_volume` is enough to count it only once. */
static void add_volume(const struct problems *p, struct problem *problem)
{
    if (!p->volume || problem->last_volume == p->volume_id)
        return;

    problem->last_volume = p->volume_id;
    if (problem->n_volumes < PROBLEM_VOLUMES_NAMED)
        snprintf(problem->volume[problem->n_volumes], NAME_MAX_BYTES, "%s", p->volume);
    problem->n_volumes++;
}

/* Counts the affected parts while the problem has only one volume. */
static void add_part(const struct problems *p, struct problem *problem)
{
    if (!p->volume || p->n_parts <= 1 || problem->n_volumes > 1)
        return;

    if (problem->n_affected_parts == 0 || problem->last_part != p->part)
        problem->n_affected_parts++;
    problem->n_parts = p->n_parts;
    problem->last_part = p->part;
}

static struct advice key_of(const char *code, const char *subject)
{
    return advice_format("%.63s %.131s", code, subject);
}

static struct problem *find(const struct problems *p, const char *code, const char *subject)
{
    const json_t *place = json_object_get(p->index, key_of(code, subject).s);
    return place ? p->all[json_integer_value(place)] : NULL;
}

bool problems_have(const struct problems *p, const char *code, const char *subject)
{
    return find(p, code, subject) != NULL;
}

bool problems_set_cause(struct problems *p, const char *code, const char *subject,
                        const char *cause_code, const char *cause_subject)
{
    struct problem *problem = find(p, code, subject), *cause = find(p, cause_code, cause_subject);
    if (!problem || !cause)
        return false;

    problem->cause = cause;
    return true;
}

void problems_blame_silence(struct problems *p, const char *code, const char *subject,
                            const struct node *disk, const char *way_out)
{
    struct problem *problem = find(p, code, subject);
    if (!problem || problem->blame.exists)
        return;

    problem->blame = (struct blame){.exists = true, .way_out = advice_format("%s", way_out)};
    TEXT_SET(problem->blame.disk, disk->name);
    TEXT_SET(problem->blame.host, disk->host);
}

const char *problems_blamed_host(const struct problems *p, const char *code, const char *subject)
{
    const struct problem *problem = find(p, code, subject);
    return problem && problem->blame.exists ? problem->blame.host : "";
}

void problems_narrow_blame(struct problems *p, const char *code, const char *subject,
                           const struct node *disk)
{
    struct problem *problem = find(p, code, subject);
    if (problem && !disk)
        problem->blame.exists = false;
    else if (problem && strcmp(problem->blame.disk, disk->name) != 0)
        problem->blame.disk[0] = '\0';
}

static struct problem *insert(struct problems *p, const char *code, const char *subject)
{
    struct problem *problem = must_calloc(1, sizeof *problem);
    snprintf(problem->code, sizeof problem->code, "%s", code);
    snprintf(problem->subject, sizeof problem->subject, "%s", subject);

    if (!p->index)
        p->index = json_object();
    json_object_set_new_nocheck(p->index, key_of(code, subject).s, json_integer((json_int_t)p->n));
    p->all = must_realloc(p->all, (p->n + 1) * sizeof(struct problem *));
    return p->all[p->n++] = problem;
}

void problems_add(struct problems *p, enum health_level level, const char *code,
                  const char *subject, const char *advice, const char *fmt, ...)
{
    /* A known problem keeps its first description. Only its level can rise. */
    struct problem *problem = find(p, code, subject);
    if (!problem) {
        problem = insert(p, code, subject);
        snprintf(problem->advice, sizeof problem->advice, "%s", advice);

        va_list ap;
        va_start(ap, fmt);
        vsnprintf(problem->summary, sizeof problem->summary, fmt, ap);
        va_end(ap);
    }

    add_volume(p, problem);
    add_part(p, problem);
    p->n_added++;
    problem->level = level > problem->level ? level : problem->level;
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
    for (size_t i = 0; i < n; i++) {
        const struct reported_problem *r = &reported[i];
        problems_add(p, HEALTH_WARNING, r->code, subject,
                     r->actions ? remedy_from_json(r->actions).s : r->advice, "%s",
                     r->message ? r->message : r->code);
    }
}

void problems_add_bad_key(struct problems *p, const char *subject, const char *bad_key)
{
    if (bad_key)
        problems_add(p, HEALTH_WARNING, "status_unreadable", subject,
                     "Read its log, and install the same version of qbd on all hosts.",
                     "its health is unknown, because its status has no valid '%s'", bad_key);
}

/* Makes the problem of a silent host or disk the cause of a problem that was blamed on it. */
static void link_to_silence(const struct problems *p, struct problem *problem)
{
    const struct blame *blame = &problem->blame;

    /* A host that waits for the others has lost nothing, and its advice names the next step. */
    struct problem *closed = find(p, "host_closed", blame->host);
    if (closed) {
        problem->cause = closed;
        return;
    }

    struct problem *cause = find(p, "host_down", blame->host);
    cause = cause ? cause : find(p, "disk_gone", blame->disk);
    cause = cause ? cause : find(p, "disk_down", blame->disk);
    if (!cause)
        return;

    /* Many problems can have the same cause, and its advice needs each way out only once. */
    problem->cause = cause;
    size_t used = strlen(cause->advice);
    if (!strstr(cause->advice, blame->way_out.s))
        snprintf(cause->advice + used, sizeof cause->advice - used, "%s", blame->way_out.s);
}

static void link_causes(struct problems *p)
{
    for (size_t i = 0; i < p->n; i++)
        if (p->all[i]->blame.exists)
            link_to_silence(p, p->all[i]);

    /* This goes backward, so that the effects of a cause keep their order. */
    for (size_t i = p->n; i-- > 0;) {
        struct problem *effect = p->all[i], *cause = effect->cause;
        if (cause) {
            effect->next_effect = cause->first_effect;
            cause->first_effect = effect;
        }
    }
}

/* Returns words such as "in 3 of 32 parts" if only some parts of one volume are affected, or "". */
static struct advice describe_parts(const struct problem *problem)
{
    if (problem->n_volumes != 1 || problem->n_affected_parts >= problem->n_parts)
        return (struct advice){""};
    return advice_format("in %u of %u parts", problem->n_affected_parts, problem->n_parts);
}

/* Returns words such as " (volumes a, b, c, d, e and 7 more)", or "". */
static struct advice describe_volumes(const struct problem *problem)
{
    uint64_t n = problem->n_volumes;
    struct advice names = {""}, parts = describe_parts(problem);
    if (n == 0)
        return names;

    for (uint64_t i = 0; i < min_u64(n, PROBLEM_VOLUMES_NAMED); i++)
        names = advice_format("%s%s%s", names.s, i ? ", " : "", problem->volume[i]);
    if (n > PROBLEM_VOLUMES_NAMED)
        names = advice_format("%s and %" PRIu64 " more", names.s, n - PROBLEM_VOLUMES_NAMED);
    return advice_format(" (volume%s %s%s%s)", n > 1 ? "s" : "", names.s, *parts.s ? " " : "",
                         parts.s);
}

/* Returns a Problem (openapi.json). */
static json_t *encode(const struct problem *problem)
{
    const struct problem *cause = problem->cause;
    char text[sizeof problem->subject + MESSAGE_BYTES + sizeof(struct advice) + 2];
    json_t *o = json_object(), *volumes = json_array();

    json_put_text(o, "level", health_level_name(problem->level));
    json_put_text(o, "code", problem->code);
    json_put_text(o, "subject", problem->subject);
    snprintf(text, sizeof text, "%s%s%s%s", problem->subject, *problem->subject ? ": " : "",
             problem->summary, describe_volumes(problem).s);
    json_put_text(o, "message", text);
    remedy_put(o, "advice", cause && problem->blame.exists ? cause->advice : problem->advice);

    for (uint64_t i = 0; i < min_u64(problem->n_volumes, PROBLEM_VOLUMES_NAMED); i++)
        json_array_append_new(volumes, json_lossy_string(problem->volume[i]));
    json_put_count(o, "volume_count", problem->n_volumes);
    json_object_set_new(o, "volumes", volumes);

    struct advice parts = describe_parts(problem);
    snprintf(text, sizeof text, "%s (%s)", problem->summary, parts.s);
    json_put_text(o, "summary", *parts.s ? text : problem->summary);

    if (cause)
        json_object_set_new(o, "cause",
                            json_pack("{ss so}", "code", cause->code, "subject",
                                      json_lossy_string(cause->subject)));
    return o;
}

static bool has_error(const struct problem *cause)
{
    for (const struct problem *effect = cause->first_effect; effect; effect = effect->next_effect)
        if (effect->level == HEALTH_ERROR)
            return true;
    return cause->level == HEALTH_ERROR;
}

/* Appends the causes that have an error among their effects, or the others, with the effects. */
static void append_causes(const struct problems *p, bool with_error, json_t *array)
{
    for (size_t i = 0; i < p->n; i++) {
        const struct problem *cause = p->all[i];
        if (cause->cause || has_error(cause) != with_error)
            continue;

        json_array_append_new(array, encode(cause));
        for (const struct problem *e = cause->first_effect; e; e = e->next_effect)
            json_array_append_new(array, encode(e));
    }
}

json_t *problems_finish(struct problems *p)
{
    json_t *array = json_array();
    link_causes(p);
    append_causes(p, true, array);
    append_causes(p, false, array);
    problems_free(p);
    return array;
}

void problems_free(struct problems *p)
{
    while (p->n > 0)
        free(p->all[--p->n]);
    free(p->all);
    json_decref(p->index);
    p->all = NULL;
    p->index = NULL;
}
