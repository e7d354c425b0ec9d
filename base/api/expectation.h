/* SPDX-License-Identifier: Apache-2.0 */
/* Compares the state on which a change is based with the present state
 * (docs/reference/api.md#conditional-changes). The manager and the qbd command share this rule. */
#ifndef QBD_BASE_API_EXPECTATION_H
#define QBD_BASE_API_EXPECTATION_H

#include "base/util/json.h"
#include "base/util/why.h"

/* These members count what a change destroys or moves, so a lower number is no conflict. */
static inline bool expectation_is_limit(const char *key)
{
    return !strcmp(key, "snapshots") || !strcmp(key, "clones") || !strcmp(key, "volumes");
}

static inline struct why expectation_text(const json_t *value)
{
    struct why shown = {""};
    json_dumpb(value, shown.text, 100, JSON_ENCODE_ANY | JSON_COMPACT);
    return shown;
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
            return why_set(why,
                           "it has changed meanwhile: '%.40s' is now %.100s instead of %.100s; "
                           "check it, and then try again",
                           key, expectation_text(now).text, expectation_text(old).text);
    }

    return 0;
}

#endif
