/* SPDX-License-Identifier: Apache-2.0 */
/* See volume_record.h. */
#include "manager/catalog/volume_record.h"

static const char *const states[] = {[RECORD_CREATING] = "creating",
                                     [RECORD_LIVE] = "live",
                                     [RECORD_DELETED] = "deleted",
                                     [RECORD_UNKNOWN] = NULL};
static const char *const jobs[] = {[JOB_DRAFT] = "draft",
                                   [JOB_ROUND] = "round",
                                   [JOB_FLATTEN] = "flatten",
                                   [JOB_ROLLBACK] = "rollback",
                                   [JOB_UNKNOWN] = NULL};

static const struct field move_fields[] = {
    {FIELD("from", requested_move, from)},
    {FIELD("to", requested_move, to), .optional = true},
    {0},
};

static const struct field reservation_fields[] = {
    {FIELD("job", reservation, job), .names = jobs, .unknown = JOB_UNKNOWN},
    {FIELD("force", reservation, is_forced)},
    {FIELD("peak_bytes", reservation, peak_bytes)},
    {FIELD("stored_bytes", reservation, stored_bytes)},
    {0},
};

static const struct field last_backup_fields[] = {
    {FIELD("snapshot", last_backup, snapshot)},
    {FIELD("target", last_backup, target)},
    {FIELD("host", last_backup, host)},
    {FIELD("created_s", last_backup, created_s)},
    {0},
};

const struct field volume_record_fields[] = {
    {FIELD("state", volume_record, state), .names = states, .unknown = RECORD_UNKNOWN},
    {FIELD("name", volume_record, name)},
    {FIELD("new_name", volume_record, new_name)},
    {FIELD_AS(FIELD_JSON_ARRAY, "members", volume_record, members)},
    {FIELD("base", volume_record, base)},
    {FIELD("locality", volume_record, locality), .is_true_if_missing = true},
    {FIELD("default_schedule", volume_record, default_schedule), .is_true_if_missing = true},
    {FIELD("heal_on_any_class", volume_record, heals_on_any_class)},
    {FIELD("spans_classes", volume_record, spans_classes)},
    {FIELD_STRUCT_OF(move_fields, "move", volume_record, move)},
    {FIELD("disks_at_move", volume_record, disks_at_move)},
    {FIELD_AS(FIELD_JSON_OBJECT, "trash_age_s", volume_record, trash_age_s)},
    {FIELD_AS(FIELD_JSON_OBJECT, "undo_age_s", volume_record, undo_age_s)},
    {FIELD("claim_age_s", volume_record, claim_age_s)},
    {FIELD_AS(FIELD_INT, "health", volume_record, health)},
    {FIELD_STRUCT_OF(reservation_fields, "reservation", volume_record, reservation)},
    {FIELD_STRUCT_OF(last_backup_fields, "last_backup", volume_record, last_backup)},
    {FIELD("claim", volume_record, claim)},
    {FIELD("claim_options", volume_record, claim_options)},
    {FIELD("restored_from", volume_record, restored_from)},
    {FIELD("restored_s", volume_record, restored_s)},
    {FIELD("watched_rollback", volume_record, watched_rollback)},
    {FIELD("trimmed_recoveries", volume_record, trimmed_recoveries)},
    {FIELD_AS(FIELD_INT, "mirror_pause", volume_record, mirror_pause)},
    {FIELD("mirror_awaits_offer", volume_record, mirror_awaits_offer)},
    {FIELD_AS(FIELD_JSON_ARRAY, "mirror_lost", volume_record, mirror_lost)},
    {0},
};

struct volume_record volume_record_decode(const json_t *json)
{
    struct volume_record record = {.exists = json != NULL};
    fields_decode(volume_record_fields, json, &record);
    if (record.exists && record.state == RECORD_NONE)
        record.state = RECORD_UNKNOWN;
    return record;
}

DEFINE_RECORD_GET(volume, VOLUME_KIND)
DEFINE_RECORD_SAVE(volume, VOLUME_KIND)
