/* SPDX-License-Identifier: Apache-2.0 */
/* Runs the schedules on the leader (docs/internals/cluster.md#schedules).
 *
 * A schedule has two independent activities, so that a slow target never delays snapshots:
 * - snapshot_run.c takes the snapshot that is due, and deletes the oldest ones.
 * - backup_run.c makes a backup of the newest snapshot, and verifies and prunes the backups. */
#ifndef QBD_MANAGER_SCHEDULE_SCHEDULER_H
#define QBD_MANAGER_SCHEDULE_SCHEDULER_H

#include "manager/api/request.h"
#include "manager/catalog/record.h"
#include "manager/jobs/backup_job.h"
#include "manager/schedule/expiry.h"
#include "manager/schedule/schedule.h"

/* This many runs are under way at most, and this many begin in one tick. */
#define SNAPSHOT_RUNS_MAX 16u
/* All targets share this many backups at a time. Beyond that, a target without a backup may begin
 * one, up to BACKUP_RUNS_ACTIVE_MAX. Stalled backups count only toward BACKUP_RUNS_MAX. */
#define BACKUP_RUNS_SHARED 3u
#define BACKUP_RUNS_ACTIVE_MAX 8u
#define BACKUP_RUNS_MAX 64u
/* A job without progress is canceled after this time. */
#define BACKUP_GIVE_UP_NS (600 * NS_PER_S)

/* What the scheduler needs from its manager. */
struct scheduler_host {
    /* Returns NULL unless the manager leads at this moment. */
    struct catalog *(*catalog)(void *user);
    /* Returns the name of the volume with this id. It returns NULL if the volume is unfinished, or
     * if it or its claim was deleted. */
    const char *(*volume_name)(void *user, const char *key);
    /* Like router_submit(). */
    void (*submit)(void *user, struct api_request *rq);
    void *user;
    struct uuid cluster;
    /* Optional. Returns the name of an unfinished volume or of one that may return, or NULL. */
    const char *(*paused_name)(void *user, const char *key);
    /* Optional. Returns true if a member of the volume reports a problem of any kind. */
    bool (*has_problem)(void *user, const char *key);
    /* Optional. Returns true if the volume is known to have no snapshot with this name. */
    bool (*lacks_snapshot)(void *user, const char *key, const char *name);
    /* Optional. Returns true while a round of the volume's mirror allows no snapshot, or while the
     * rounds fail or have stopped, and none has ended since the date `since_s`. With 0, only the
     * former counts. */
    bool (*awaits_round)(void *user, const char *key, uint64_t since_s);
    /* Optional. Returns true while the volume is being flattened. */
    bool (*is_flattening)(void *user, const char *key);
    /* Optional. Returns true if only the rounds of a mirror change the volume. */
    bool (*is_secondary)(void *user, const char *key);
    /* Optional. Returns true if the volume is known to be deleted for good. It returns false for a
     * volume of which nothing is known. */
    bool (*is_destroyed)(void *user, const char *key);
};

/* Identifies a schedule. The tag tells it from a later schedule with the same key. */
struct schedule_ref {
    struct schedule_key key; /* "" if the run is unused. */
    char tag[SCHEDULE_TAG_DIGITS + 1];
    uint32_t list_hash; /* A run ends when a volume is added, removed, paused or resumed. */
};

struct snapshot_run {
    struct schedule_ref ref;
    struct scheduler *scheduler;
    /* It continues the run when the awaited event has come. */
    void (*step)(struct snapshot_run *run, const struct schedule *s);
    bool waiting, resumed, forced;
    bool defers; /* It applies only the retention, and its snapshot follows after the round. */
    struct api_request rq;
    char path[192];
    unsigned volume; /* The index of the volume to which the retention is being applied. */
    struct group_key volume_id;
    char old_bookmark[NAME_MAX_BYTES]; /* That of the record when the run began. */
    bool has_deleted_bookmark;         /* In this volume. */
    size_t n_listed;                   /* All snapshots of the volume. */
    json_t *expired;                   /* The snapshots that are left to delete, oldest first. */
    struct why why;                    /* The first failure, or "". */
};

struct backup_run {
    struct schedule_ref ref;
    struct backup_job *job;
    char snapshot[NAME_MAX_BYTES];
    uint64_t snapshot_s;
    bool has_backup, has_stalled;
    unsigned volume;    /* The index of the job's volume. */
    uint64_t n_damaged; /* This field and the next sum up the prunes of all volumes. */
    bool is_unswept;
    uint64_t last_part; /* The end of the part that the prune verifies. */
};

struct scheduler {
    struct scheduler_host host;
    struct backup_jobs jobs;
    struct catalog *catalog; /* That of the present term, from its first tick on. */
    struct timer timer;
    uint64_t clock_ns, wall_clock_ns; /* Both clocks when they were last compared, or 0. */
    bool tick_is_due, backup_is_done; /* Each is a reason to start further runs. */
    struct snapshot_run snapshot_run[SNAPSHOT_RUNS_MAX];
    struct backup_run backup_run[BACKUP_RUNS_MAX];
    struct expiry_run expiry_run;
    /* A target in which the configuration cannot be saved, and the cause. Or "". */
    struct why config_error;
};

/* `launcher` may be NULL. It and the name must outlive the scheduler. */
struct scheduler *scheduler_new(struct reactor *r, const struct scheduler_host *host,
                                struct launcher *launcher, const char *manager_name);
/* Call it about once a second while the manager leads. */
void scheduler_tick(struct scheduler *s);
/* Gives up all work. Call it when a term ends: after all requests of the scheduler were answered,
 * and before the catalog is closed. */
void scheduler_abort(struct scheduler *s);
void scheduler_free(struct scheduler *s);
/* Returns true if a snapshot of the volume is due, or is being taken. */
bool scheduler_wants_snapshot(const struct scheduler *s, const struct catalog *c,
                              const char *volume_id);
/* Returns an array of SCHEDULE (openapi.json), sorted by volume and name. It has only the
 * schedules of one volume unless volume_id is "". */
json_t *scheduler_describe(const struct scheduler *s, const struct catalog *c,
                           const char *volume_id);
/* Returns the SCHEDULE of one record, whose volume has this name. */
json_t *scheduler_describe_one(const struct scheduler *s, const struct schedule *schedule,
                               const char *volume);
/* Returns the name of the volume in the schedule's key, or NULL if the schedule does not run. */
const char *scheduler_running_name(const struct scheduler *s, const struct schedule *schedule);

/* Call it while the manager leads, if the target lacks the backup of this snapshot. With
 * `is_empty`, the target has no backup at all. */
void scheduler_note_lost_backup(struct scheduler *s, const char *target, const char *snapshot,
                                bool is_empty);
/* The same for a backup of one volume that an operator has deleted. */
void scheduler_note_deleted_backup(struct scheduler *s, const char *volume_id, const char *target,
                                   const char *snapshot);

/* ---- for the runs ---- */

void scheduler_wake(struct scheduler *s);
/* Returns true if the volume is in use, or may return. */
bool scheduler_knows_volume(const struct scheduler *s, const char *volume_id);
bool scheduler_awaits_round(const struct scheduler *s, const struct schedule *schedule);
struct schedule_ref schedule_ref(const struct schedule *s);
/* Returns false if the schedule was deleted, or if its volumes have changed. */
bool scheduler_find(const struct scheduler *s, const struct schedule_ref *ref,
                    struct schedule *ret);
/* Stores the failure of a backup or of a snapshot, and logs it if it is the first. */
void scheduler_note_failure(struct scheduler *s, const struct schedule *schedule, bool is_backup,
                            const struct why *why);

void snapshot_run_start(struct scheduler *s, struct snapshot_run *run,
                        const struct schedule *schedule);
/* These functions do nothing with an unused run. */
void snapshot_run_continue(struct snapshot_run *run);
void snapshot_run_end(struct snapshot_run *run);

/* Returns false if the schedule must wait for other backups. */
bool backup_run_may_start(const struct scheduler *s, const struct schedule *schedule);
/* Returns true while a backup needs the snapshot with this name. */
bool backup_run_reads(const struct scheduler *s, const char *snapshot);
void backup_run_start(struct scheduler *s, const struct schedule *schedule);
void backup_run_continue(struct scheduler *s, struct backup_run *run);
void backup_run_end(struct scheduler *s, struct backup_run *run);

#endif
