/* SPDX-License-Identifier: Apache-2.0 */
/* Backup jobs: the commands `qbd backup ... --json` that the leader runs for the API and for the
 * schedules (docs/guide/schedules.md). Jobs exist in the leader's memory, and each of the
 * commands can be interrupted and repeated. restore_job.h passes restores on to the next leader. */
#ifndef QBD_MANAGER_JOBS_BACKUP_JOB_H
#define QBD_MANAGER_JOBS_BACKUP_JOB_H

#include <jansson.h>

#include "base/proto/membership.h"
#include "base/io/io.h"
#include "manager/catalog/restore_record.h"
#include "manager/jobs/launcher.h"

/* It limits the jobs of the API that make progress, and the stalled jobs of each target. */
#define BACKUP_JOBS_RUNNING_MAX 4u
#define BACKUP_STALL_NS (60 * NS_PER_S)
#define BACKUP_JOBS_WAITING_MAX 64u
#define BACKUP_JOBS_ENDED_MAX 64u /* This many results stay for the API. */
#define BACKUP_RESULT_MAX_BYTES (8u << 20)

enum backup_state { BACKUP_WAITING, BACKUP_RUNNING, BACKUP_DONE, BACKUP_FAILED, BACKUP_CANCELED };

/* Only backup_job.c changes a job. */
struct backup_job {
    char id[17];
    char run[17]; /* It identifies this attempt at a recorded job, and is "" for other jobs. */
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
    char variable[128];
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
    struct list all; /* Oldest first. */
    struct timer timer;
};

enum backup_job_flag {
    /* The job belongs to a schedule. It stays until backup_job_release(), and no longer. */
    BACKUP_SCHEDULED = 1,
    /* An earlier backup went to this target, so a missing directory must not be created again. */
    BACKUP_TARGET_EXISTS = 2,
    /* The scheduler limits such jobs itself, so they and the jobs of the API do not compete. */
    BACKUP_ADMITTED = 4,
};

void backup_jobs_init(struct backup_jobs *jobs);
/* Cancels all jobs. Their children count toward the limit until they have ended. */
void backup_jobs_cancel(struct backup_jobs *jobs, const char *reason);
/* Frees all jobs, and does not wait for their children. */
void backup_jobs_clear(struct backup_jobs *jobs);
unsigned backup_jobs_count(const struct backup_jobs *jobs, enum backup_state state);
struct backup_job *backup_jobs_find(const struct backup_jobs *jobs, const char *id);
/* Returns an array of BACKUP_JOB (openapi.json) without their results. */
json_t *backup_jobs_describe(const struct backup_jobs *jobs);

/* Checks an untrusted BACKUP_REQUEST (openapi.json). Returns 0 or -1. */
MUST_USE int backup_request_check(json_t *request, struct why *why);

/* Queues a job, and takes the reference to the request. The job fails if the request is not valid.
 * Without BACKUP_SCHEDULED, the result is valid until the next iteration of the reactor. */
struct backup_job *backup_job_add(struct backup_jobs *jobs, json_t *request, unsigned flags);
/* Queues a new run of the job with this record (restore_job.h). */
struct backup_job *backup_job_add_recorded(struct backup_jobs *jobs,
                                           const struct restore_record *record);
/* A running job ends later, and may still succeed. Does nothing if the job has ended. */
void backup_job_cancel(struct backup_jobs *jobs, struct backup_job *job, const char *reason);
/* Gives up a scheduled or recorded job, and cancels it unless it has ended. */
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

/* ---- backup_request.c ---- */

/* A command line. It borrows from the request. */
struct backup_command {
    struct launch launch;
    char key_file[320], keep[32], rate[32], replicas[32], part[40];
    char schedule[sizeof "--schedule=" + NAME_MAX_BYTES];
    char clients[sizeof "--clients=" + LABEL_CLIENTS_BYTES];
};
/* The request must have passed backup_request_check(). */
void backup_request_to_command(json_t *request, unsigned flags, struct backup_command *ret);

#endif
