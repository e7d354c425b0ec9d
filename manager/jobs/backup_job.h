/* SPDX-License-Identifier: Apache-2.0 */
/* Backup jobs: the commands `qbd backup ... --json` that the leader runs for the API and for the
 * schedules (docs/internals/jobs.md#backups-and-restores). Each of the commands can be interrupted
 * and repeated, so a new leader simply runs it again.
 *
 * A listing changes nothing, and a schedule keeps the result of its prune. These two therefore have
 * no record (job.h), and end with their leader. */
#ifndef QBD_MANAGER_JOBS_BACKUP_JOB_H
#define QBD_MANAGER_JOBS_BACKUP_JOB_H

#include <jansson.h>

#include "base/proto/membership.h"
#include "base/io/io.h"
#include "manager/jobs/job.h"
#include "manager/jobs/launcher.h"

/* It limits the jobs of the API that make progress, and the stalled jobs of each target. */
#define BACKUP_JOBS_RUNNING_MAX 4u
#define BACKUP_STALL_NS (60 * NS_PER_S)
#define BACKUP_JOBS_WAITING_MAX 64u
#define BACKUP_STOP_REASON "an operator has asked for that"
#define BACKUP_RESULT_MAX_BYTES (8u << 20)
#define BACKUP_SAVE_CONFIG "save-config" /* Only the leader itself starts this action. */

enum backup_state { BACKUP_WAITING, BACKUP_RUNNING, BACKUP_DONE, BACKUP_FAILED, BACKUP_CANCELED };

/* Only this folder changes a job. */
struct backup_job {
    struct job_id id;
    struct job_id run; /* It identifies this attempt at the job. */
    json_t *request;
    enum backup_state state;
    uint64_t created_s, ended_s; /* Since 1970. */
    uint64_t done_bytes, total_bytes;
    uint64_t advanced_ns; /* When the job was added or started, or last reported progress. */
    uint64_t canceled_ns; /* 0 unless the child was asked to stop. */
    json_t *result;       /* The command's output. A job that has failed may have one too. */
    struct why why;       /* With BACKUP_FAILED and BACKUP_CANCELED. */
    /* Private: */
    struct list link;
    struct child *child;
    unsigned flags;
    bool released, has_advanced;
    bool is_recorded;      /* The catalog of the present term has its record. */
    bool is_superseded;    /* It belongs to an earlier term, and has left its id to the next run. */
    struct why volume_ids; /* As backup_job_record() takes them. */
    char checkpoint[64];   /* That of the record, when the job was taken over. */
    char *output;
    size_t output_len, line_len;
    char line[WHY_MAX];
};

struct backup_jobs {
    /* The owner sets these fields before backup_jobs_init(). */
    struct reactor *reactor;
    struct launcher *launcher;  /* If it is NULL, all jobs fail. */
    const char *manager_name;   /* For messages. */
    void (*on_end)(void *user); /* Called when a job ends. It must not change the jobs. */
    void *user;
    /* Private: */
    struct catalog *catalog; /* That of the present term, or NULL. */
    struct list all;         /* Oldest first. */
    struct timer timer;
};

enum backup_job_flag {
    /* The job belongs to a schedule. It stays until backup_job_release(), and no longer. */
    BACKUP_SCHEDULED = 1,
    /* An earlier backup went to this target, so a missing directory must not be created again. */
    BACKUP_TARGET_EXISTS = 2,
    /* The scheduler limits such jobs itself, so they and the jobs of the API do not compete. */
    BACKUP_ADMITTED = 4,
    /* The member `keep` of its request may be 0, which the API does not allow. */
    BACKUP_MAY_KEEP_NONE = 16,
};

void backup_jobs_init(struct backup_jobs *jobs);
/* Gives up all jobs at the end of a term, and leaves their records to the next leader. Their
 * children count toward the limit until they have ended. */
void backup_jobs_abort(struct backup_jobs *jobs);
/* Frees all jobs, and does not wait for their children. */
void backup_jobs_clear(struct backup_jobs *jobs);
unsigned backup_jobs_count(const struct backup_jobs *jobs, enum backup_state state);
struct backup_job *backup_jobs_find(const struct backup_jobs *jobs, const char *id);
/* Returns true if a listing with BACKUP_SCHEDULED uses the target, even if it was canceled. */
bool backup_jobs_are_listing(const struct backup_jobs *jobs, const char *target);
/* Returns an array of BACKUP_JOB (openapi.json) without their results, and without those that only
 * save the configuration. */
json_t *backup_jobs_describe(const struct backup_jobs *jobs);

/* Checks an untrusted BACKUP_REQUEST (openapi.json). Returns 0 or -1. */
MUST_USE int backup_request_check(json_t *request, struct why *why);

/* Queues a job, and takes the reference to the request. The job fails if the request is not valid.
 * Without BACKUP_SCHEDULED, the result is valid until the next iteration of the reactor. */
struct backup_job *backup_job_add(struct backup_jobs *jobs, json_t *request, unsigned flags);
/* A running job ends later, and may still succeed. Does nothing if the job has ended. */
void backup_job_cancel(struct backup_jobs *jobs, struct backup_job *job, const char *reason);
/* Gives up a job, and cancels it unless it has ended. */
void backup_job_release(struct backup_jobs *jobs, struct backup_job *job);
json_t *backup_job_describe(const struct backup_job *job, bool with_result);

static inline bool backup_job_has_ended(const struct backup_job *job)
{
    return job->state > BACKUP_RUNNING;
}

static inline bool backup_job_is_stalled(const struct backup_jobs *jobs,
                                         const struct backup_job *job)
{
    return io_now(jobs->reactor) - job->advanced_ns >= BACKUP_STALL_NS;
}

/* ---- backup_record.c ---- */

/* Takes over the jobs that the catalog has, and stops those that an operator has canceled. Call it
 * regularly while the manager leads, and before the following functions in each term. */
void backup_jobs_reconcile(struct backup_jobs *jobs, struct catalog *c);
/* Gives a new job its record. `rq` is NULL for a schedule. `volume_ids` has the ids that the
 * volumes of a backup have now, separated by commas, and is "" for other actions. It fails like
 * job_begin(). */
MUST_USE int backup_job_record(struct backup_jobs *jobs, struct backup_job *job,
                               const char *volume_ids, const struct api_request *rq);
/* Returns the id of a job that may restore to this name, or NULL. "" stands for all names. */
const char *backup_jobs_find_restore(const struct backup_jobs *jobs, const char *name);
/* Returns false if a request comes from a run of a restore that may no longer act. Otherwise it
 * stores the run's checkpoint. It may be called at any time while the manager leads. */
bool backup_jobs_admit(struct backup_jobs *jobs, const json_t *query);

/* ---- backup_pause.c ---- */

/* A manager of version 0.4 would ignore the pause. */
#define BACKUP_PAUSE_LEVEL 3u

/* Returns true while the cluster must not write to any target. A cluster that was restored from
 * backups has the schedules of the original, which may still run. `c` may be NULL. */
bool backup_pause_is_on(const struct catalog *c);
bool backup_restore_is_unfinished(const struct catalog *c); /* `c` may be NULL. */
/* `by` identifies the restore that begins the pause, or is "". It fails like catalog_update(). */
MUST_USE int backup_pause_set(struct catalog *c, bool is_on, const char *by, bool is_unfinished);

/* ---- backup_request.c ---- */

/* A command line. It borrows from the request. */
struct backup_command {
    struct launch launch;
    char options[LAUNCH_ARGUMENTS_MAX][LABEL_CLIENTS_BYTES + 320];
};
/* Returns true if the job changes the backups in its target. */
bool backup_request_writes(const json_t *request);
/* The request must have passed backup_request_check(). */
void backup_request_to_command(json_t *request, unsigned flags, struct backup_command *ret);

#endif
