/* SPDX-License-Identifier: Apache-2.0 */
/* The checks that the requests to create and to change a volume share. */
#include "base/api/property.h"
#include "base/proto/disk_class.h"
#include "base/proto/draft.h"
#include "base/util/units.h"
#include "manager/routes/routes.h"

bool volumes_check_size(struct api_request *rq, json_int_t size_bytes)
{
    uint64_t most_blocks = plan_size_max_blocks(&(struct label){0});
    if (size_bytes > 0 && size_bytes % BLOCK_SIZE == 0 &&
        (uint64_t)size_bytes / BLOCK_SIZE <= most_blocks)
        return true;

    api_fail(rq, 400, "invalid", "the size of a volume must be a multiple of 4K, from 4K to %s",
             units_exact_size(most_blocks * BLOCK_SIZE).s);
    return false;
}

bool volumes_check_name(struct api_request *rq, const char *name, bool may_be_draft)
{
    struct why why;
    if (token_record_check_name(rq->catalog, name, &why) < 0) {
        api_fail(rq, 400, "invalid", "%s", why.text);
        return false;
    }

    if (!draft_reserves_name(name) || (may_be_draft && draft_has_name(name)))
        return request_check_name(rq, "volume", name);
    api_fail(rq, 400, "invalid",
             "names that begin with " DRAFT_PREFIX " are reserved for unfinished restores; choose "
             "another name");
    return false;
}

static bool refuse_property(struct api_request *rq, unsigned status, const char *code,
                            const struct why *why)
{
    if (rq->op) /* Its message then names the volume. */
        operation_fail(rq->op, status, code, "%s", why->text);
    else
        api_fail(rq, status, code, "%s", why->text);
    return false;
}

bool volumes_check_properties(struct api_request *rq)
{
    struct why why;
    if (json_object_get(rq->body, "erasure") && json_object_get(rq->body, "replicas")) {
        why_set(&why, "a volume has either replicas or an erasure code; give only one of them");
        return refuse_property(rq, 400, "invalid", &why);
    }

    for_each_property(p) {
        const json_t *value = json_object_get(rq->body, p->member);
        if (value && !property_accepts(p, value)) {
            why_set(&why, "the %s must be %s", p->noun, property_value_rule(p));
            return refuse_property(rq, 400, "invalid", &why);
        }
    }

    if (json_flag(rq->body, "multi_writer") &&
        book_settings(rq->manager->book).level < WRITER_LOCK_LEVEL) {
        why_set(&why,
                "the property multi-writer needs format level %u, and until then every volume "
                "admits several writers; " DO_UPGRADE " first",
                WRITER_LOCK_LEVEL);
        return refuse_property(rq, 409, "refused", &why);
    }
    return true;
}

bool volumes_take_clients(struct operation *op, json_t *clients, char list[LABEL_CLIENTS_BYTES])
{
    struct why why;
    if (!clients)
        return true;

    if (settings_check_clients(clients, book_requires_tls(op->manager->book), list, &why) == 0 &&
        token_record_check_clients(op->manager->term.catalog, clients, &why) == 0)
        return true;
    operation_fail(op, 400, "invalid", "%s", why.text);
    return false;
}

void volumes_set_properties(const struct api_request *rq, struct label *label)
{
    property_store_all(rq->body, label);
    TEXT_SET(label->disk_class,
             class_of_volume(json_text_or(rq->body, "class", label->disk_class)));
}
