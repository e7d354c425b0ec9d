/* SPDX-License-Identifier: Apache-2.0 */
/* See mirror_record.h. */
#include "manager/catalog/mirror_record.h"

static const char *const orders[] = {
    [ORDER_PROMOTE] = "promote", [ORDER_DEMOTE] = "demote", [ORDER_UNKNOWN] = NULL};

const struct field mirror_record_fields[] = {
    {FIELD("key", mirror_record, key)},
    {FIELD_AS(FIELD_JSON_OBJECT, "volumes", mirror_record, volumes)},
    {FIELD("site", mirror_record, site)},
    {FIELD("every_s", mirror_record, every_s)},
    {FIELD("wanted_every_s", mirror_record, wanted_every_s), .optional = true},
    {FIELD("replicas", mirror_record, replicas)},
    {FIELD("erasure", mirror_record, erasure), .optional = true},
    {FIELD("class", mirror_record, disk_class), .optional = true},
    {FIELD("order", mirror_record, order), .names = orders, .unknown = ORDER_UNKNOWN},
    {FIELD("order", mirror_record, order_name)},
    {FIELD("order_id", mirror_record, order_id)},
    {FIELD("order_error", mirror_record, order_error)},
    {FIELD("force", mirror_record, force)},
    {FIELD("calls_off", mirror_record, calls_off)},
    {FIELD("may_call_off", mirror_record, may_call_off)},
    {FIELD("synced_ms", mirror_record, synced_ms)},
    {FIELD("has_new_volumes", mirror_record, has_new_volumes)},
    {FIELD("round_bytes", mirror_record, round_bytes)},
    {FIELD("received_bytes", mirror_record, received_bytes)},
    {FIELD("error", mirror_record, error)},
    {FIELD("failures", mirror_record, failures)},
    {FIELD("is_one_way", mirror_record, is_one_way)},
    {FIELD_AS(FIELD_JSON_OBJECT, "memory", mirror_record, memory)},
    {FIELD("peer_every_s", mirror_record, peer_every_s)},
    {FIELD("peer_error", mirror_record, peer_error)},
    {0},
};

DEFINE_RECORD_DECODE(mirror)
DEFINE_RECORD_GET(mirror, MIRROR_KIND)
DEFINE_RECORD_NEXT(mirror, MIRROR_KIND)
DEFINE_RECORD_CHANGES(mirror)
DEFINE_RECORD_SAVE(mirror, MIRROR_KIND)

/* The status calls this function for each volume, so it decodes only the record that it finds. */
struct mirror_record mirror_record_of_volume(const struct catalog *c, uint64_t id)
{
    struct group_key wanted = group_key(id);
    const char *key, *name;
    json_t *json, *listed, *all = catalog_all(c, MIRROR_KIND);
    json_object_foreach(all, key, json) {
        json_t *volumes = json_object_get(json, "volumes");
        json_object_foreach(volumes, name, listed)
            if (json_is_string(listed) && strcmp(json_string_value(listed), wanted.text) == 0)
                return mirror_record_decode(json);
    }
    return mirror_record_decode(NULL);
}
