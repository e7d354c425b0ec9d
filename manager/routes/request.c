/* SPDX-License-Identifier: Apache-2.0 */
/* Answers requests, and checks their arguments. */
#include <inttypes.h>

#include "base/util/json.h"
#include "base/util/parse.h"
#include "manager/routes/routes.h"

void api_reply(struct api_request *rq, unsigned status, json_t *json)
{
    rq->response.status = status;
    rq->response.json = json;
    if (rq->op)
        operation_end(rq->op);
    audit_finish(rq);
}

void api_fail(struct api_request *rq, unsigned status, const char *code, const char *format, ...)
{
    struct why why;
    va_list args;
    va_start(args, format);
    vsnprintf(why.text, sizeof why.text, format, args);
    va_end(args);
    TEXT_SET(why.text, why.text);
    api_reply(
        rq, status,
        json_pack("{s{ss so}}", "error", "code", code, "message", json_lossy_string(why.text)));
}

/* ---- arguments ---- */

bool request_unpack(struct api_request *rq, const char *format, ...)
{
    json_t *empty = json_object();
    json_error_t error;
    va_list args;
    va_start(args, format);
    int err = json_vunpack_ex(rq->body ? rq->body : empty, &error, JSON_STRICT, format, args);
    va_end(args);
    json_decref(empty);
    if (err < 0)
        api_fail(rq, 400, "invalid",
                 "the body of the request is not valid (%s); see /v1/openapi.json", error.text);
    return err == 0;
}

bool request_check_name(struct api_request *rq, const char *noun, const char *name)
{
    if (name_is_valid(name))
        return true;
    api_fail(rq, 400, "invalid", "'%.80s' is not a valid name for a %s; " NAME_RULE, name, noun);
    return false;
}

bool request_check_stored(struct api_request *rq, int err)
{
    if (err < 0)
        api_fail(rq, 507, "no_space",
                 "the catalog is full (%u records); delete unused volumes with --now, and remove "
                 "the disks "
                 "that are gone",
                 CATALOG_BLOCKS);
    return err == 0;
}

bool request_number(struct api_request *rq, const char *key, uint64_t least, uint64_t most,
                    uint64_t *value)
{
    const char *text = field_text(rq->query, key);
    uint64_t number = group_key_parse(text);
    if (!*text)
        return true;
    if ((number == 0 && strcmp(text, "0") != 0) || number < least || number > most) {
        api_fail(rq, 400, "invalid",
                 "the parameter %s must be a number from %" PRIu64 " to %" PRIu64, key, least,
                 most);
        return false;
    }
    *value = number;
    return true;
}

bool request_has_flag(const struct api_request *rq, const char *key)
{
    return strcmp(field_text(rq->query, key), "true") == 0;
}
