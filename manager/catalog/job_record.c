/* SPDX-License-Identifier: Apache-2.0 */
/* See job_record.h. */
#include "manager/catalog/job_record.h"

#include <stdio.h>

#include "base/util/text.h"

/* A running job leaves this much of its block for its kind, its last state and its error. */
#define RESERVED_BYTES 300u
#define GROWTH_BYTES 100u /* A new job also leaves this much for its progress. */

const char *const job_type_names[] = {[JOB_TYPE_BACKUP] = "backup",
                                      [JOB_TYPE_ROLLBACK] = "rollback",
                                      [JOB_TYPE_CLONE] = "clone",
                                      [JOB_TYPE_UNKNOWN] = NULL};
const char *const job_state_names[] = {[JOB_RUNNING] = "running",
                                       [JOB_DONE] = "done",
                                       [JOB_FAILED] = "failed",
                                       [JOB_CANCELED] = "canceled",
                                       NULL};

const struct field job_record_fields[] = {
    {FIELD("key", job_record, id)},
    {FIELD("type", job_record, type), .names = job_type_names, .unknown = JOB_TYPE_UNKNOWN},
    {FIELD("state", job_record, state), .names = job_state_names},
    {FIELD("title", job_record, title)},
    {FIELD_AS(FIELD_JSON_OBJECT, "request", job_record, request)},
    {FIELD_AS(FIELD_JSON_OBJECT, "progress", job_record, progress)},
    {FIELD_AS(FIELD_JSON_OBJECT, "result", job_record, result)},
    {FIELD("checkpoint", job_record, checkpoint)},
    {FIELD("error", job_record, error)},
    {FIELD("volume_id", job_record, volume_id)},
    {FIELD("user", job_record, user)},
    {FIELD("host", job_record, host)},
    {FIELD("by_client", job_record, by_client)},
    {FIELD("by_schedule", job_record, by_schedule)},
    {FIELD("must_stop", job_record, must_stop)},
    {FIELD("created_s", job_record, created_s)},
    {FIELD("ended_s", job_record, ended_s)},
    {0},
};

const struct field job_restore_fields[] = {
    {FIELD("key", job_record, id)},
    {FIELD_AS(FIELD_JSON_OBJECT, "request", job_record, request)},
    {FIELD("created_s", job_record, created_s)},
    {FIELD("checkpoint", job_record, checkpoint)},
    {0},
};

static DEFINE_RECORD_DECODE(job) DEFINE_RECORD_GET(job, JOB_KIND) DEFINE_RECORD_NEXT(job, JOB_KIND)

    int job_record_save(struct catalog *c, const char *key, const struct job_record *record)
{
    json_auto_t *whole = fields_encode(job_record_fields, record);
    size_t n_bytes = json_dumpb(whole, NULL, 0, JSON_COMPACT);
    struct job_record stored = job_record_get(c, key);
    size_t reserved_bytes = RESERVED_BYTES + (stored.exists ? 0 : GROWTH_BYTES);
    if (record->state == JOB_RUNNING && n_bytes > BLOCK_SIZE - reserved_bytes)
        return -EMSGSIZE;

    stored.id = record->id; /* The catalog sets the key itself. */
    return catalog_update(c, JOB_KIND, key, fields_diff(job_record_fields, &stored, record));
}

void job_records_migrate(struct catalog *c)
{
    const json_t *restore;
    for (struct catalog_cursor at = {0}; (restore = catalog_next(c, RESTORE_KIND, &at));) {
        struct job_record record = job_record_decode(NULL);
        char key[NAME_MAX_BYTES], title[sizeof "the restore of volume " + NAME_MAX_BYTES];
        fields_decode(job_restore_fields, restore, &record);

        TEXT_SET(key, record.id);
        snprintf(title, sizeof title, "the restore of volume %s",
                 json_text(record.request, "name"));
        record.type = JOB_TYPE_BACKUP;
        record.state = JOB_RUNNING;
        record.title = title;

        if (job_record_get(c, key).exists || job_record_save(c, key, &record) == 0)
            catalog_delete(c, RESTORE_KIND, key);
    }
}
