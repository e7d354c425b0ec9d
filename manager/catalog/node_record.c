/* SPDX-License-Identifier: Apache-2.0 */
/* See node_record.h. */
#include "manager/catalog/node_record.h"

static const struct field drive_fields[] = {
    {FIELD("directory", node_drive, directory)},
    {FIELD("device", node_drive, device)},
    {FIELD("serial", node_drive, serial)},
    {FIELD("class", node_drive, disk_class), .optional = true},
    {0},
};

const struct field node_record_fields[] = {
    {FIELD_AS(FIELD_JSON_OBJECT, "node", node_record, node)},
    {FIELD("removals", node_record, removals)},
    {FIELD("created_by", node_record, created_by.name)},
    {FIELD("created_by_key", node_record, created_by.key)},
    {FIELD("draining", node_record, is_draining)},
    {FIELD("lost", node_record, is_lost)},
    {FIELD("class", node_record, disk_class), .optional = true},
    {FIELD("replaced", node_record, is_replaced)},
    {FIELD("former", node_record, has_checked_former)},
    {FIELD_AS(FIELD_JSON_ARRAY, "stamps", node_record, stamps)},
    {FIELD_STRUCT_OF(drive_fields, "drive", node_record, drive)},
    {FIELD("incidents", node_record, n_incidents)},
    {FIELD("incident_s", node_record, incident_s)},
    {FIELD("incident", node_record, incident)},
    {0},
};

struct node_record node_record_decode(const json_t *json)
{
    struct node_record record = {.exists = json != NULL};
    fields_decode(node_record_fields, json, &record);
    return record;
}

struct node_record node_record_get(const struct catalog *c, const char *key)
{
    return node_record_decode(catalog_get(c, NODE_KIND, key));
}

bool node_record_next(const struct catalog *c, struct catalog_cursor *at, struct node_record *ret)
{
    *ret = node_record_decode(catalog_next(c, NODE_KIND, at));
    return ret->exists;
}

json_t *node_record_changes(const struct catalog *c, const char *key,
                            const struct node_record *record)
{
    struct node_record stored = node_record_get(c, key);
    return fields_diff(node_record_fields, &stored, record);
}

int node_record_save(struct catalog *c, const char *key, const struct node_record *record)
{
    return catalog_update(c, NODE_KIND, key, node_record_changes(c, key, record));
}
