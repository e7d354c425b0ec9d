/* SPDX-License-Identifier: Apache-2.0 */
/* See host_record.h. */
#include "manager/health/common/host_record.h"

#include "base/util/uuid.h"

const struct field host_record_fields[] = {
    {FIELD("key", host_record, name)},
    {FIELD("rack", host_record, rack), .optional = true},
    {FIELD("removed", host_record, is_removed)},
    {FIELD("maintenance", host_record, maintenance.is_set)},
    {FIELD("maintenance_by", host_record, maintenance.by)},
    {FIELD("maintenance_s", host_record, maintenance.since_s)},
    {FIELD("restarting", host_record, restarting.is_set)},
    {FIELD("restarting_by", host_record, restarting.by)},
    {FIELD("restarting_s", host_record, restarting.since_s)},
    {FIELD("restarting_life_s", host_record, restarting_life_s)},
    {FIELD("manages_volumes", host_record, manages_volumes)},
    {FIELD("reports", host_record, has_reported)},
    {FIELD_AS(FIELD_JSON_ARRAY, "managers", host_record, managers)},
    {0},
};

struct host_record host_record_decode(const json_t *json)
{
    struct host_record record = {.exists = json != NULL};
    fields_decode(host_record_fields, json, &record);
    return record;
}

bool host_record_lets_manage_volumes(const struct host_record *host, const struct node *key)
{
    char id[37];
    return key->principal.role == PRINCIPAL_CLIENT && !(key->flags & NODE_REMOVED) &&
           strcmp(host->manages_volumes, uuid_format(&key->identity, id)) == 0;
}
