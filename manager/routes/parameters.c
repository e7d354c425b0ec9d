/* SPDX-License-Identifier: Apache-2.0 */
/* Refuses the parameters that a route does not know. A later version may add a condition or a
 * filter, and a manager that ignored it would delete or list more than the caller has asked for. */
#include "manager/routes/routes.h"

/* tests/lint/check_openapi compares this table with openapi.json. */
static const struct parameters {
    const char *method, *path;
    const char *flags, *others; /* Names, separated by spaces. */
} known[] = {
    {"GET", "/v1/volumes", "resyncing hidden trash detailed poll",
     "name search health disk base sort offset limit"},
    {"DELETE", "/v1/volumes/{}", "now force deferred", "expect"},
    {"DELETE", "/v1/volumes/{}/attachment", "force", "host only token expect"},
    {"GET", "/v1/volumes/{}/snapshots", "space", ""},
    {"GET", "/v1/volumes/{}/snapshots/{}", "space bookmark", ""},
    {"DELETE", "/v1/volumes/{}/snapshots/{}", "deferred bookmark", "expect"},
    {"GET", "/v1/volumes/{}/snapshots/{}/changes", "", "since offset"},
    {"GET", "/v1/snapshots", "space", ""},
    {"DELETE", "/v1/disks/{}", "force", "expect"},
    {"GET", "/v1/schedules", "", "volume_id"},
    {"GET", "/v1/volumes/{}/schedule", "", "name"},
    {"PUT", "/v1/volumes/{}/schedule", "", "name expect"},
    {"DELETE", "/v1/volumes/{}/schedule", "", "name expect"},
    {"GET", "/v1/events", "", "before after limit volume_id"},
    {"GET", "/v1/volumes/{}/trace", "", "seconds"},
    {"GET", "/v1/volumes/{}/backups", "", "name"},
    {"PATCH", "/v1/volumes/{}", "", "expect"},
    {"POST", "/v1/volumes/{}/rollback", "", "expect"},
    {"DELETE", "/v1/volumes/{}/rollback", "", "expect"},
    {"PATCH", "/v1/disks/{}", "", "expect"},
    {"POST", "/v1/disks/{}/drain", "", "expect"},
    {"PATCH", "/v1/hosts/{}", "", "expect"},
    {"PATCH", "/v1/settings", "", "expect"},
    {"POST", "/v1/catalog", "", "expect"},
    {"DELETE", "/v1/orphans/{}", "", "expect"},
};

/* A restore job adds these to each of its requests. See restore_jobs_admit(). */
#define RESTORE_PARAMETERS "restore_run checkpoint"

static struct parameters parameters_of(const struct api_route *route)
{
    for (size_t i = 0; i < ARRAY_LEN(known); i++)
        if (strcmp(known[i].method, route->method) == 0 && strcmp(known[i].path, route->path) == 0)
            return known[i];
    return (struct parameters){.flags = "", .others = ""};
}

static bool has_word(const char *words, const char *word)
{
    for (size_t len; (len = strcspn(words, " ")); words += len + (words[len] == ' '))
        if (len == strlen(word) && memcmp(words, word, len) == 0)
            return true;
    return false;
}

bool request_check_parameters(struct api_request *rq)
{
    struct parameters p = parameters_of(rq->route);
    const char *key;
    json_t *value;
    json_auto_t *expected = expect_parse(rq);
    if (expect_is_given(rq) && !json_is_object(expected)) {
        api_fail(rq, 400, "invalid", "the parameter expect must be a JSON object");
        return false;
    }
    json_object_foreach(rq->query, key, value) {
        if (has_word(p.others, key) || has_word(RESTORE_PARAMETERS, key))
            continue;
        if (!has_word(p.flags, key))
            api_fail(rq, 400, "invalid",
                     "%s %s has no parameter '%.64s' in version " QBD_VERSION
                     "; see /v1/openapi.json",
                     rq->method, rq->path, key);
        else if (!has_word("true false", json_string_value(value)))
            api_fail(rq, 400, "invalid", "the parameter %s must be true or false", key);
        else
            continue;
        return false;
    }
    return true;
}
