/* SPDX-License-Identifier: Apache-2.0 */
/* Answers requests, and checks their arguments. */
#include <inttypes.h>

#include "base/api/property.h"
#include "base/redact/redact.h"
#include "base/rpc/principal.h"
#include "base/util/json.h"
#include "base/util/parse.h"
#include "base/util/uuid.h"
#include "manager/api/operation.h"

void api_reply(struct api_request *rq, unsigned status, json_t *json)
{
    assert(rq->response.status == 0);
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

    /* This replaces control characters, which may come from the request. */
    TEXT_SET(why.text, why.text);
    redact_message(why.text);

    json_t *error = json_pack("{ss}", "code", code);
    remedy_put(error, "message", why.text);
    api_reply(rq, status, json_pack("{so}", "error", error));
}

/* ---- arguments ---- */

static bool unpack(struct api_request *rq, json_t *body, const char *format, va_list args)
{
    json_auto_t *empty = json_object();
    json_error_t error;
    int err = json_vunpack_ex(body ? body : empty, &error, JSON_STRICT, format, args);
    if (err < 0)
        api_fail(rq, 400, "invalid",
                 "the body of the request is not valid (%s); see /v1/openapi.json", error.text);
    return err == 0;
}

bool request_unpack(struct api_request *rq, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    bool is_valid = unpack(rq, rq->body, format, args);
    va_end(args);
    return is_valid;
}

bool request_unpack_without_properties(struct api_request *rq, unsigned trait, const char *format,
                                       ...)
{
    /* The copy shares its values with the body, so the results stay valid. */
    json_auto_t *rest = json_copy(rq->body);
    for_each_property(p)
        if (p->traits & trait)
            json_object_del(rest, p->member);

    va_list args;
    va_start(args, format);
    bool is_valid = unpack(rq, rest, format, args);
    va_end(args);
    return is_valid;
}

bool request_check_name(struct api_request *rq, const char *noun, const char *name)
{
    if (parse_is_valid_name(name))
        return true;
    api_fail(rq, 400, "invalid", "'%.80s' is not a valid name for a %s; " NAME_RULE, name, noun);
    return false;
}

bool request_check_stored(struct api_request *rq, int err)
{
    if (err < 0)
        api_fail(rq, 507, "no_space",
                 "the catalog is full (%u records); " DO_DESTROY_VOLUMES
                 " if they are unused, and remove the disks that are gone",
                 CATALOG_BLOCKS);
    return err == 0;
}

bool request_number(struct api_request *rq, const char *key, uint64_t least, uint64_t most,
                    uint64_t *value)
{
    const char *text = json_text(rq->query, key);
    uint64_t number = group_key_parse(text);
    if (!*text)
        return true;

    /* group_key_parse() also returns 0 for a text that is not a number. */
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
    return json_text_is(rq->query, key, "true");
}

static struct managed_volume *find_volume(struct api_request *rq, const char *id)
{
    struct managed_volume *v = managed_find(rq->manager, group_key_parse(id));
    if (v && v->record.state == RECORD_LIVE)
        return v;
    api_fail(rq, 404, "not_found", "there is no volume with the id %.64s; " SEE_VOLUMES, id);
    return NULL;
}

struct managed_volume *request_volume(struct api_request *rq)
{
    return find_volume(rq, rq->argument);
}

unsigned request_volumes(struct api_request *rq, const json_t *ids,
                         struct managed_volume *ret[SNAPSHOT_VOLUMES_MAX])
{
    size_t n = json_array_size(ids);
    bool is_valid = n >= 1 && n <= SNAPSHOT_VOLUMES_MAX;
    for (size_t i = 0; is_valid && i < n; i++) {
        const char *id = json_string_value(json_array_get(ids, i));
        if (id && !(ret[i] = find_volume(rq, id)))
            return 0;
        is_valid = id;

        /* No volume may appear twice. */
        for (size_t k = 0; is_valid && k < i; k++)
            is_valid = ret[k] != ret[i];
    }

    if (!is_valid)
        api_fail(rq, 400, "invalid", "volume_ids must list the ids of 1 to %u different volumes",
                 SNAPSHOT_VOLUMES_MAX);
    return is_valid ? (unsigned)n : 0;
}

/* Returns true if disk `a` is the successor of disk `b`, which has the same name. */
static bool replaces(const struct inventory_node *a, const struct inventory_node *b)
{
    return a->up != b->up ? a->up : a->node.version > b->node.version;
}

static struct inventory_node *find_by_id(const struct inventory *inv, const char *text)
{
    struct uuid id;
    struct inventory_node *n = uuid_parse(text, &id) == 0 ? inventory_find_node(inv, &id) : NULL;
    return n && n->node.role == ROLE_REPLICA ? n : NULL;
}

struct inventory_node *request_disk(struct api_request *rq, const char *text, bool older)
{
    const struct inventory *inv = rq->manager->inventory;
    struct inventory_node *found = find_by_id(inv, text);
    if (found)
        return found;

    for (uint32_t i = 0; i < inv->disks.n; i++) {
        struct inventory_node *disk = inv->disks.at[i];
        if (!inventory_is_removed(disk) && strcmp(disk->node.name, text) == 0 &&
            (!found || replaces(disk, found) != older))
            found = disk;
    }

    if (!found)
        api_fail(rq, 404, "not_found", "there is no disk %.64s; " SEE_DISKS, text);
    return found;
}

struct party request_party(const struct api_request *rq)
{
    const char *host = rq->host ? rq->host : rq->manager->self.host;
    bool is_user = rq->user_name[0];
    struct party p = {0};
    struct node n;
    snprintf(p.text, sizeof p.text, "%s %s", is_user ? "user" : "host",
             is_user ? rq->user_name : host);

    if (!is_user && rq->key)
        pki_digest_text(rq->key, p.key);
    else if (!is_user && principal_find_host(rq->manager->book, host, &n))
        pki_digest_text((const void *)n.principal.key, p.key);
    return p;
}
