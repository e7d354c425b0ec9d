/* SPDX-License-Identifier: Apache-2.0 */
/* Compares the state on which a change is based with the present state
 * (docs/reference/api.md#conditional-changes). The manager and the qbd command share this rule. */
#ifndef QBD_BASE_API_EXPECTATION_H
#define QBD_BASE_API_EXPECTATION_H

#include "base/util/json.h"
#include "base/util/units.h"
#include "base/util/why.h"

/* These members count what a change destroys or moves, so a lower number is no conflict. */
static inline bool expectation_is_limit(const char *key)
{
    return !strcmp(key, "snapshots") || !strcmp(key, "clones") || !strcmp(key, "volumes");
}

/* Returns "" for a list or an object, which a message cannot show in a few words. */
static inline struct why expectation_text(const char *key, const json_t *value)
{
    struct why shown = {""};
    if (json_is_integer(value) && strstr(key, "_bytes"))
        why_set(&shown, "%s", units_size((uint64_t)json_integer_value(value)).s);
    else if (json_is_number(value))
        why_set(&shown, "%.15g", json_number_value(value));
    else if (json_is_boolean(value))
        why_set(&shown, "%s", json_is_true(value) ? "yes" : "no");
    else if (json_is_string(value) || json_is_null(value))
        why_set(&shown, "%.100s", json_string_length(value) ? json_string_value(value) : "none");
    return shown;
}

/* Explains in words that a member has changed, and returns -1. */
static inline int expectation_fail(const char *key, const json_t *old, const json_t *now,
                                   struct why *why)
{
    struct why noun, values = {""};
    struct why before = expectation_text(key, old), after = expectation_text(key, now);

    const char *unit = strstr(key, "_bytes");
    why_set(&noun, "%.*s", unit ? (int)(unit - key) : 40, key);
    for (char *c = noun.text; (c = strchr(c, '_'));)
        *c = ' ';

    /* Two rounded sizes may look equal. */
    if (*before.text && *after.text && strcmp(before.text, after.text) != 0)
        why_set(&values, ": now %s instead of %s", after.text, before.text);
    return why_set(why, "it has changed meanwhile (%s%s); check it, and then try again", noun.text,
                   values.text);
}

/* Returns 0 if `present` has all members of `expected`, or -1. A missing member equals null. */
static inline int expectation_check(json_t *expected, const json_t *present, struct why *why)
{
    const char *key;
    json_t *old;

    json_object_foreach(expected, key, old) {
        const json_t *now =
            json_object_get(present, key) ? json_object_get(present, key) : json_null();
        bool is_lower = expectation_is_limit(key) && json_is_integer(now) &&
                        json_integer_value(now) < json_integer_value(old);
        if (!is_lower && !json_equal(old, now))
            return expectation_fail(key, old, now, why);
    }

    return 0;
}

#endif
