/* SPDX-License-Identifier: Apache-2.0 */
/* See site_steps.h. Never remove or change a row. A new member must be optional, because an older
 * site does not send it. */
#include "base/api/site_steps.h"

#include "base/util/json.h"

enum value_type {
    VALUE_TEXT = 1,
    VALUE_FLAG,
    VALUE_COUNT,  /* An integer from 0 on. */
    VALUE_OBJECT, /* `inner` has its members, and ends with {0}. */
    VALUE_ARRAY,  /* `inner` describes each item. */
    VALUE_MAP,    /* An object with any names. `inner` describes each value. */
    VALUE_BATCH,  /* The binary reply of mirror_batch.h. */
};

struct value {
    const char *name; /* Of a member. */
    enum value_type type;
    const struct value *inner;
    bool is_optional; /* It may be missing or null. */
};

// clang-format off
#define TEXT .type = VALUE_TEXT
#define FLAG .type = VALUE_FLAG
#define COUNT .type = VALUE_COUNT
#define BATCH .type = VALUE_BATCH
#define OBJECT(...) \
    .type = VALUE_OBJECT, .inner = (const struct value[]){__VA_ARGS__ __VA_OPT__(,) {0}}
#define ARRAY(...) .type = VALUE_ARRAY, .inner = &(const struct value){__VA_ARGS__}
#define MAP(...) .type = VALUE_MAP, .inner = &(const struct value){__VA_ARGS__}
#define OPTIONAL .is_optional = true

/* Each request names its step. The volumes select the mirror, and `snapshot` is an id. */
#define STEP {"step", TEXT}
#define STEP_OF_MIRROR STEP, {"volumes", ARRAY(TEXT)}
#define STEP_OF_SNAPSHOT STEP_OF_MIRROR, {"volume", TEXT}, {"snapshot", TEXT}

static const struct step_format {
    const char *name;
    struct value request, answer;
} steps[N_SITE_STEPS] = {
    [SITE_HELLO] = {"hello",
        .request = {OBJECT(STEP)},
        .answer = {OBJECT({"name", TEXT})}}, /* The name in the caller's token. */

    [SITE_LIST] = {"list",
        .request = {OBJECT(STEP_OF_MIRROR,
            {"is_primary", FLAG, OPTIONAL})}, /* The caller's role. */
        .answer = {OBJECT(
            {"volumes", MAP(OBJECT(
                {"role", TEXT}, /* See mirror_role_name(). */
                {"size_blocks", COUNT},
                {"sector_bytes", COUNT},
                {"recoveries", COUNT},      /* `qbd recover` raises it. */
                {"is_idle", FLAG},          /* No write has followed the newest snapshot. */
                {"snapshots", ARRAY(OBJECT( /* Those of the mirror, oldest first. */
                    {"id", TEXT},
                    {"size_blocks", COUNT},
                    {"has_data", FLAG}))}))},   /* It is false for a bookmark. */
            {"deleted", ARRAY(TEXT), OPTIONAL}, /* The volumes that pause (Y13). */
            {"now_ms", COUNT, OPTIONAL},        /* When the listing began. */
            {"has_order", FLAG, OPTIONAL},
            {"managers", TEXT, OPTIONAL}, /* A token without a secret (Y1). */
            {"name", TEXT, OPTIONAL})}},  /* As in `hello`, if none of the volumes is offered. */

    [SITE_SNAPSHOT] = {"snapshot",
        .request = {OBJECT(STEP_OF_MIRROR)},
        .answer = {ARRAY(OBJECT({"id", TEXT}))}}, /* One for each volume. */

    [SITE_CHANGES] = {"changes",
        .request = {OBJECT(STEP_OF_SNAPSHOT,
            {"since", TEXT, OPTIONAL}, /* Without it, all blocks with data count as changed. */
            {"block", COUNT})},        /* The first block of the page. */
        .answer = {OBJECT(             /* All numbers are in bytes. */
            {"extents", ARRAY(OBJECT({"offset", COUNT}, {"length", COUNT}))},
            {"next_offset", COUNT, OPTIONAL})}}, /* It is null in the last page. */

    [SITE_BLOCKS] = {"blocks",
        .request = {OBJECT(STEP_OF_SNAPSHOT,
            {"blocks", ARRAY(ARRAY(COUNT))}, /* Each item is [first, count]. */
            {"hashes", TEXT, OPTIONAL})},    /* Of the caller's own blocks. */
        .answer = {BATCH}},

    [SITE_DELETE] = {"delete",
        .request = {OBJECT(STEP_OF_SNAPSHOT)},
        .answer = {OBJECT()}},

    [SITE_REPORT] = {"report",
        .request = {OBJECT(STEP_OF_MIRROR,
            {"synced_ms", COUNT, OPTIONAL}, /* After a round: now_ms of its first listing. */
            {"error", TEXT, OPTIONAL},      /* After a failure. */
            {"bytes", COUNT, OPTIONAL},     /* The traffic of the run. */
            {"every_s", COUNT, OPTIONAL})},
        .answer = {OBJECT({"wanted_every_s", COUNT, OPTIONAL})}}, /* A new interval, or 0. */

    [SITE_HAND_OVER] = {"hand-over",
        .request = {OBJECT(STEP_OF_MIRROR)},
        .answer = {OBJECT()}},
};
// clang-format on

static const struct step_format *find_step(const char *name)
{
    for (size_t i = 0; i < ARRAY_LEN(steps); i++)
        if (strcmp(steps[i].name, name) == 0)
            return &steps[i];
    return NULL;
}

static bool has_type(const json_t *json, enum value_type type)
{
    switch (type) {
    case VALUE_TEXT:
        return json_is_string(json);
    case VALUE_FLAG:
        return json_is_boolean(json);
    case VALUE_COUNT:
        return json_is_integer(json) && json_integer_value(json) >= 0;
    case VALUE_OBJECT:
    case VALUE_MAP:
        return json_is_object(json);
    case VALUE_ARRAY:
        return json_is_array(json);
    default:
        return false;
    }
}

static void remove_unknown_members(const struct value *members, json_t *object)
{
    const char *name;
    json_t *value;
    void *next;
    json_object_foreach_safe(object, next, name, value)
    {
        const struct value *m = members;
        while (m->name && strcmp(m->name, name) != 0)
            m++;
        if (!m->name)
            json_object_del(object, name);
    }
}

/* Returns NULL, or the name of the innermost member that is not valid. An item has the name of its
 * container. The table limits the depth of the recursion. */
static const char *accept_value(const struct value *format, const char *name, json_t *json)
{
    if (format->is_optional && (!json || json_is_null(json)))
        return NULL;
    if (!has_type(json, format->type))
        return name;

    const char *invalid = NULL;
    if (format->type == VALUE_OBJECT) {
        remove_unknown_members(format->inner, json);
        for (const struct value *m = format->inner; m->name && !invalid; m++)
            invalid = accept_value(m, m->name, json_object_get(json, m->name));
    } else if (format->type == VALUE_ARRAY) {
        for (size_t i = 0; i < json_array_size(json) && !invalid; i++)
            invalid = accept_value(format->inner, name, json_array_get(json, i));
    } else if (format->type == VALUE_MAP) {
        for (void *i = json_object_iter(json); i && !invalid; i = json_object_iter_next(json, i))
            invalid = accept_value(format->inner, name, json_object_iter_value(i));
    }
    return invalid;
}

int site_steps_accept_request(json_t *request, enum site_step *ret, struct why *why)
{
    const struct step_format *step = find_step(json_text(request, "step"));
    if (!step)
        return why_set(why, "a site has no such step in version " QBD_VERSION);

    const char *invalid = accept_value(&step->request, "request", request);
    if (invalid)
        return why_set(why, "the step %s has no valid member `%s`", step->name, invalid);

    *ret = (enum site_step)(step - steps);
    return 0;
}

int site_steps_accept_answer(const char *step, json_t *answer, struct why *why)
{
    const struct step_format *format = find_step(step);
    assert(format && format->answer.type != VALUE_BATCH);

    const char *invalid = accept_value(&format->answer, "answer", answer);
    return invalid ? why_set(why, "its reply to the step %s has no valid `%s`", step, invalid) : 0;
}
