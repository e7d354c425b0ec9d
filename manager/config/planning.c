/* SPDX-License-Identifier: Apache-2.0 */
/* The refusals, changes and notes of a plan, and their texts. */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/parse.h"
#include "manager/config/plan_internal.h"

/* ---- refusals ---- */

static struct why place_text(const struct place *at)
{
    struct why text;
    if (at->parent)
        why_set(&text, "%s.%.70s", place_text(at->parent).text, at->key);
    else
        why_set(&text, "%.70s", at->key);
    return text;
}

int planning_refuse(struct planning *p, const struct place *at, const char *format, ...)
{
    struct why reason;
    va_list args;
    va_start(args, format);
    vsnprintf(reason.text, sizeof reason.text, format, args);
    va_end(args);
    return why_set(p->why, "%s: %s", place_text(at).text, reason.text);
}

int planning_check_type(struct planning *p, const struct place *at, const json_t *value,
                        json_type type)
{
    static const char *const names[] = {[JSON_OBJECT] = "an object",
                                        [JSON_ARRAY] = "an array",
                                        [JSON_STRING] = "a string",
                                        [JSON_INTEGER] = "an integer",
                                        [JSON_REAL] = "a number with a point or an exponent",
                                        [JSON_TRUE] = "true or false",
                                        [JSON_NULL] = "null"};
    if (!value)
        return 0;

    json_type found = json_is_boolean(value) ? JSON_TRUE : json_typeof(value);
    if (found == type)
        return 0;
    return planning_refuse(p, at, "expected %s, but found %s", names[type], names[found]);
}

int planning_check_entry(struct planning *p, const struct place *at, const json_t *value)
{
    if (!parse_is_valid_name(at->key))
        return planning_refuse(p, at, "this is not a valid name; " NAME_RULE);
    return planning_check_type(p, at, value, JSON_OBJECT);
}

static void put_texts(FILE *f, const json_t *texts, const char *separator)
{
    for (size_t i = 0; i < json_array_size(texts); i++)
        fprintf(f, "%s%s", i ? separator : "", json_text_at(texts, i));
}

/* A text that grows without a limit. */
struct text {
    FILE *f;
    char *s;
    size_t len;
};

static void text_open(struct text *t)
{
    t->f = open_memstream(&t->s, &t->len);
    if (!t->f)
        must_fail();
}

static json_t *text_close(struct text *t)
{
    if (fclose(t->f) != 0)
        must_fail();
    json_t *string = json_string(t->s);
    free(t->s);
    return string;
}

int planning_refuse_member(struct planning *p, const struct place *at, json_t *known)
{
    struct text t;
    text_open(&t);
    put_texts(t.f, known, ", ");
    json_decref(known);

    json_auto_t *names = text_close(&t);
    return planning_refuse(p, at, "this member is not known; expected one of %s",
                           json_string_value(names));
}

/* ---- changes ---- */

static void put_value(FILE *f, const json_t *value)
{
    if (value && !json_is_null(value))
        json_dumpf(value, f, JSON_ENCODE_ANY);
    else
        fputs("none", f);
}

/* Writes the members that differ, with their names and values as the document has them. */
static void put_difference(FILE *f, json_t *before, json_t *after)
{
    json_auto_t *members = json_copy(after);
    json_object_update_missing(members, before);

    const char *key, *separator = ": ";
    json_t *value;
    json_object_foreach(members, key, value) {
        if (json_equal(json_object_get(before, key), json_object_get(after, key)))
            continue;

        fprintf(f, "%s%s ", separator, key);
        if (before) {
            put_value(f, json_object_get(before, key));
            fputs(" -> ", f);
        }
        put_value(f, json_object_get(after, key));
        separator = ", ";
    }
}

void planning_add_change(struct planning *p, const char *kind, const char *name, const char *volume,
                         json_t *before, json_t *after)
{
    const char *action = before ? "change" : "create";
    struct text t;
    text_open(&t);
    fprintf(t.f, "%s the %s", action, kind);
    if (*name)
        fprintf(t.f, " %s", name);
    if (volume)
        fprintf(t.f, " of volume %s", volume);
    put_difference(t.f, before, after);

    /* The copies keep their values when the state changes, and a reply must share none. */
    json_t *change = json_pack("{ss ss ss ss* so* so so}", "action", action, "kind", kind, "name",
                               name, "volume", volume, "before", json_deep_copy(before), "after",
                               json_deep_copy(after), "message", text_close(&t));
    json_array_append_new(p->plan->changes, change);
}

void planning_change_members(struct planning *p, const char *kind, const char *name,
                             json_t *present, json_t *members)
{
    if (json_object_size(members) == 0)
        return;

    json_auto_t *before = json_object();
    const char *key;
    json_t *value;
    json_object_foreach(members, key, value) {
        json_t *old = json_object_get(present, key);
        json_object_set(before, key, old ? old : json_null());
    }

    planning_add_change(p, kind, name, NULL, before, members);
    json_object_update(present, members);
}

void planning_note(struct planning *p, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    json_array_append_new(p->plan->notes, json_vsprintf(format, args));
    va_end(args);
}

json_t *config_plan_difference(const json_t *present, json_t *wanted)
{
    json_t *difference = json_object(), *value;
    const char *key;
    json_object_foreach(wanted, key, value)
        if (!json_equal(json_object_get(present, key), value))
            json_object_set(difference, key, value);
    return difference;
}
