/* SPDX-License-Identifier: Apache-2.0 */
/* Changes that act only on the state that the command has seen: see verb_call_if() in verb.h. */
#include <curl/curl.h>
#include <stdarg.h>
#include <stdlib.h>

#include "base/api/expectation.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/qbd/manage/snapshot.h"

struct basis verb_basis(struct invocation *in, json_t *subject, const char *keys, const char *path,
                        ...)
{
    struct basis b = {.expected = json_object()};
    va_list ap;
    va_start(ap, path);
    vsnprintf(b.path, sizeof b.path, path, ap);
    va_end(ap);

    json_array_append_new(in->replies, b.expected);
    for (size_t len; (len = strcspn(keys, " ")); keys += len + (keys[len] == ' ')) {
        json_t *value = json_object_getn(subject, keys, len);
        json_object_setn(b.expected, keys, len, value ? value : json_null());
    }
    return b;
}

/* Returns false if the result is too long. */
static bool add_condition(const char *path, const json_t *expected, char ret[API_PATH_BYTES])
{
    char *text = json_dumps(expected, JSON_COMPACT | JSON_ENSURE_ASCII);
    char *escaped = text ? curl_easy_escape(NULL, text, 0) : NULL;
    if (!escaped)
        must_fail();
    int len = snprintf(ret, API_PATH_BYTES, "%s%cexpect=%s", path, strchr(path, '?') ? '&' : '?',
                       escaped);
    curl_free(escaped);
    free(text);
    return len < API_PATH_BYTES;
}

/* Checks the basis with a request of its own. This finds each change during a question, but not
 * one between this request and the next. */
static int read_again(struct invocation *in, const struct basis *b)
{
    json_t *reply = verb_call(in, "GET", NULL, "%s", b->path), *present = reply, *item;
    size_t i;
    if (!reply && in->cluster.api.status != 404)
        return -1;

    json_array_foreach(reply, i, item)
        if (json_equal(json_object_get(item, "id"), json_object_get(b->expected, "id")))
            present = item;

    /* The number of clones is no member of a volume, so it needs a further request. */
    if (present && json_object_get(b->expected, "clones") && !verb_find_clones(in, present))
        return -1;

    if (expectation_check(b->expected, present, &in->why) == 0)
        return 0;

    struct why cause = in->why;
    TEXT_SET(in->cluster.api.code, "changed");
    return why_set(&in->why, "cannot change %s: %s; nothing was changed",
                   json_text_or(b->expected, "name", b->path), cause.text);
}

json_t *verb_call_if(struct invocation *in, struct basis basis, const char *method, json_t *body,
                     const char *path, ...)
{
    char plain[API_PATH_BYTES], conditional[API_PATH_BYTES];
    va_list ap;
    va_start(ap, path);
    vsnprintf(plain, sizeof plain, path, ap);
    va_end(ap);

    if (json_object_size(basis.expected) == 0)
        return verb_call(in, method, body, "%s", plain);

    if (add_condition(plain, basis.expected, conditional))
        return verb_call(in, method, body, "%s", conditional);

    /* The condition is too long for a path. */
    json_array_append_new(in->replies, body);
    return read_again(in, &basis) < 0 ? NULL
                                      : verb_call(in, method, json_incref(body), "%s", plain);
}
