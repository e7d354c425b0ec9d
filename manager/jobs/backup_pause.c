/* SPDX-License-Identifier: Apache-2.0 */
/* The pause of all writing to targets (docs/internals/jobs.md#the-pause): see backup_job.h. */
#include "manager/catalog/settings_record.h"
#include "manager/jobs/backup_job.h"

bool backup_pause_is_on(const struct catalog *c)
{
    return c && settings_record_get(c).backups_paused;
}

bool backup_restore_is_unfinished(const struct catalog *c)
{
    return c && settings_record_get(c).restore_unfinished;
}

int backup_pause_set(struct catalog *c, bool is_on, const char *by, bool is_unfinished)
{
    struct settings_record record = settings_record_get(c);
    record.backups_paused = is_on;
    record.paused_by = by;
    record.restore_unfinished = is_unfinished;
    return settings_record_save(c, &record);
}
