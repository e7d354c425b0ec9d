/* SPDX-License-Identifier: Apache-2.0 */
/* The record of a volume's schedule (docs/internals/cluster.md#schedules). Its kind is "schedule",
 * and its key is the volume's id. It holds all progress, so a new leader needs nothing else. */
#ifndef QBD_MANAGER_SCHEDULE_SCHEDULE_H
#define QBD_MANAGER_SCHEDULE_SCHEDULE_H

#include "base/util/json.h"
#include "base/util/why.h"
#include "manager/catalog/catalog.h"
#include "manager/catalog/record.h"

#define SCHEDULE_PREFIX "auto-" /* The names of the snapshots begin with it. */
#define SCHEDULE_KIND "schedule"
#define SCHEDULE_EVERY_MAX_S (366 * UINT64_C(86400))
/* A table must have room for the new snapshot before the oldest one is deleted. */
#define SCHEDULE_KEEP_MAX 250u
#define SCHEDULE_TAG_DIGITS 6

/* The members of a record. Texts belong to the record, and are "" if they are missing. Times are
 * seconds since 1970 by a leader's wall clock, and are 0 if they are missing. */
struct schedule {
    const char *key;

    /* The operator's choices. */
    uint64_t every_s, keep, rate_bytes;
    const char *target, *key_file;

    /* Random hexadecimal digits, which end the name of each snapshot of this schedule. */
    const char *tag;
    uint64_t due_s;       /* When the next run begins. */
    const char *pending;  /* The snapshot of a run that has begun and has not succeeded. */
    uint64_t retry_s;     /* When that run is tried again after a failure. */
    const char *snapshot; /* The newest snapshot that was taken. */
    uint64_t snapshot_s;
    const char *bookmark; /* The id of the bookmark that retention has left for the next backup. */
    const char *error;

    uint64_t target_s;  /* When the target or the interval was chosen. */
    const char *backup; /* The newest snapshot that has a backup in the target. */
    uint64_t backup_s;  /* The snapshot_s of that snapshot. */
    const char *pruned; /* The value of `backup` when the target was last pruned. */
    uint64_t backup_retry_s;
    const char *backup_error;
};

/* Returns false if the record is NULL or not valid. The result lasts until the record changes. */
bool schedule_read(const json_t *record, struct schedule *ret);
bool schedule_find(const struct catalog *c, const char *key, struct schedule *ret);
/* Changes an existing record like catalog_update(). The bounds of all members make it fit. */
void schedule_update(struct catalog *c, const char *key, json_t *changes);

/* Returns the changes of the record for an untrusted SCHEDULE_REQUEST (manager/api.h), or NULL if
 * that is not valid. `old` is NULL for a new schedule, which takes its tag from `random`. */
json_t *schedule_configure(const struct schedule *old, json_t *request, uint64_t now_s,
                           uint64_t random, struct why *why);
/* Returns the members of a BACKUP_REQUEST that all backup jobs of the schedule have. */
json_t *schedule_backup_request(const struct schedule *s, const char *action);
/* Returns true if the schedule has neither failed nor is overdue. */
bool schedule_is_ok(const struct schedule *s, uint64_t now_s);
/* Returns a SCHEDULE (manager/api.h). */
json_t *schedule_describe(const struct schedule *s, const char *volume, uint64_t now_s);

/* The names of the schedule's snapshots are "auto-DATE-TIME-TAG", in UTC. */
json_t *schedule_new_name(const struct schedule *s, uint64_t now_s);
bool schedule_owns(const struct schedule *s, const char *name);
/* Returns the pattern by which `qbd backup prune` selects the schedule's backups. */
json_t *schedule_backup_pattern(const struct schedule *s);

/* Returns due_s for the run after one that begins now. It skips the runs that were missed. */
uint64_t schedule_next_due_s(const struct schedule *s, uint64_t now_s);
/* Returns the time for another attempt after a failure. */
uint64_t schedule_retry_s(const struct schedule *s, uint64_t now_s);
/* Returns true if that time has come, or if the clock has gone back since the failure. */
bool schedule_may_retry(const struct schedule *s, uint64_t retry_s, uint64_t now_s);
/* Returns an error as a record stores it. */
json_t *schedule_error(const struct why *why);

#endif
