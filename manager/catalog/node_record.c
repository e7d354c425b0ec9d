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
    {FIELD("unverified", node_record, has_unverified)},
    {FIELD_AS(FIELD_JSON_ARRAY, "stamps", node_record, stamps)},
    {FIELD_STRUCT_OF(drive_fields, "drive", node_record, drive)},
    {FIELD("incidents", node_record, n_incidents)},
    {FIELD("incident_s", node_record, incident_s)},
    {FIELD("incident", node_record, incident)},
    {0},
};

DEFINE_RECORD_DECODE(node)
DEFINE_RECORD_GET(node, NODE_KIND)
DEFINE_RECORD_NEXT(node, NODE_KIND)
DEFINE_RECORD_CHANGES(node)
DEFINE_RECORD_SAVE(node, NODE_KIND)
