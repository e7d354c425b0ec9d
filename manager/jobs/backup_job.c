/* SPDX-License-Identifier: Apache-2.0 */
/* See backup_job.h. A timer polls the children, and it runs only while a job needs it. */
#include "manager/jobs/backup_job.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/text.h"
#include "manager/catalog/record.h"

#define POLL_NS (25 * NS_PER_MS)
#define POLL_STALLED_NS (5 * NS_PER_S)
#define STOP_NS (30 * NS_PER_S) /* How long a canceled child may clean up. */
#define READ_BYTES 16384u
/* This bounds the time of a poll. It is more than a pipe holds, so the last poll misses nothing. */
#define READS_PER_POLL 128u

#define job_of(p) container_of(p, struct backup_job, link)

static void wake(struct backup_jobs *jobs)
{
    timer_set(jobs->reactor, &jobs->timer, io_now(jobs->reactor));
}

static void end_job(struct backup_jobs *jobs, struct backup_job *job, enum backup_state state)
{
    job->state = state;
    job->ended_s = record_now_s(jobs->reactor);

    if (job->child)
        jobs->launcher->free(job->child);
    job->child = NULL;
    free(job->output);
    job->output = NULL;

    if (job->is_recorded)
        job_end(jobs->reactor, jobs->catalog, job->id.text,
                state == BACKUP_DONE     ? JOB_DONE
                : state == BACKUP_FAILED ? JOB_FAILED
                                         : JOB_CANCELED,
                state == BACKUP_DONE ? NULL : job->why.text, job->result);
    jobs->on_end(jobs->user);
}

/* The reason concerns the files and the network of one host, so the message names the manager. */
static void fail_job(struct backup_jobs *jobs, struct backup_job *job, struct why why)
{
    why_set(&job->why, "on %s: %s", jobs->manager_name, why.text);
    end_job(jobs, job, BACKUP_FAILED);
}

static void free_job(struct backup_jobs *jobs, struct backup_job *job)
{
    if (job->child)
        jobs->launcher->free(job->child);
    list_remove(&job->link);
    json_decref(job->request);
    json_decref(job->result);
    free(job->output);
    free(job);
}

/* ---- the output of a child ---- */

/* A line on stderr is a report of progress, or else it may be the error. */
static void take_line(struct backup_job *job)
{
    job->line[job->line_len] = '\0';

    json_t *progress = json_loadb(job->line, job->line_len, 0, NULL);
    if (json_is_object(progress)) {
        job->has_advanced = true;
        job->done_bytes = json_count(progress, "done_bytes");
        job->total_bytes = json_count(progress, "total_bytes");
    } else if (job->line[0] && !job->canceled_ns) {
        TEXT_SET(job->why.text, job->line);
    }

    json_decref(progress);
    job->line_len = 0;
}

static void take_stderr(struct backup_job *job, const char *data, size_t len)
{
    for (size_t i = 0; i < len; i++) {
        if (data[i] == '\n')
            take_line(job);
        else if (job->line_len + 1 < sizeof job->line)
            job->line[job->line_len++] = data[i];
    }
}

static void take_stdout(struct backup_job *job, const char *data, size_t len)
{
    if (len == 0 || job->output_len > BACKUP_RESULT_MAX_BYTES)
        return;
    job->output = must_realloc(job->output, job->output_len + len);
    memcpy(job->output + job->output_len, data, len);
    job->output_len += len;
}

static void read_output(struct launcher *launcher, struct backup_job *job)
{
    char data[READ_BYTES];
    for (size_t i = 0, n_out = 1, n_err = 1; i < READS_PER_POLL && n_out + n_err > 0; i++) {
        n_out = launcher->read(job->child, CHILD_STDOUT, data, sizeof data);
        take_stdout(job, data, n_out);
        n_err = launcher->read(job->child, CHILD_STDERR, data, sizeof data);
        take_stderr(job, data, n_err);
    }
}

/* ---- the life of a job ---- */

static void finish_job(struct backup_jobs *jobs, struct backup_job *job, enum child_state state,
                       struct why why)
{
    take_line(job);
    job->result = job->output ? json_loadb(job->output, job->output_len, 0, NULL) : NULL;

    /* A job that was canceled may still have succeeded. */
    if (state == CHILD_SUCCEEDED && job->result) {
        job->done_bytes = job->total_bytes;
        end_job(jobs, job, BACKUP_DONE);
        return;
    }

    if (job->canceled_ns) {
        end_job(jobs, job, BACKUP_CANCELED);
        return;
    }

    if (state == CHILD_FAILED)
        why_set(&why, "%s", job->why.text[0] ? job->why.text : "qbd backup has failed silently");
    else if (state == CHILD_SUCCEEDED && job->output_len > BACKUP_RESULT_MAX_BYTES)
        why_set(&why, "the result exceeds %u MiB; select fewer backups",
                BACKUP_RESULT_MAX_BYTES >> 20);
    else if (state == CHILD_SUCCEEDED)
        why_set(&why, "the output of qbd backup is not JSON; install the same version of qbd and "
                      "qbd-manager");
    fail_job(jobs, job, why);
}

static void poll_job(struct backup_jobs *jobs, struct backup_job *job)
{
    struct why why = {""};

    /* The state is checked before the output is read, so that no output of an ended child is
     * missed. */
    enum child_state state = jobs->launcher->check(job->child, &why);
    read_output(jobs->launcher, job);

    if (job->has_advanced)
        job->advanced_ns = io_now(jobs->reactor);
    job->has_advanced = false;

    if (state != CHILD_RUNNING)
        finish_job(jobs, job, state, why);
    else if (job->canceled_ns && io_now(jobs->reactor) >= job->canceled_ns + STOP_NS)
        jobs->launcher->stop(job->child, true);
}

static void start_job(struct backup_jobs *jobs, struct backup_job *job)
{
    struct why why = {"this manager cannot run programs"};
    struct backup_command command;
    char run[sizeof "QBD_RESTORE_RUN=" + sizeof job->run + sizeof job->checkpoint];
    bool is_restore = json_text_is(job->request, "action", "restore");
    snprintf(run, sizeof run, "QBD_%s_RUN=%s %s", is_restore ? "RESTORE" : "BACKUP", job->run.text,
             job->checkpoint);
    struct why ids;
    why_set(&ids, "QBD_VOLUME_IDS=%s", job->volume_ids.text);

    json_auto_t *checked = json_copy(job->request);
    if ((job->flags & BACKUP_MAY_KEEP_NONE) && json_count(checked, "keep") == 0)
        json_object_del(checked, "keep");

    if (jobs->launcher && backup_request_check(checked, &why) == 0) {
        backup_request_to_command(job->request, job->flags, &command);
        command.launch.variable = run;
        command.launch.second_variable = ids.text;
        if (job->flags & BACKUP_SCHEDULED) /* The command then causes no event. */
            command.launch.variable = "QBD_BACKUP_SCHEDULED=1";
        job->child = jobs->launcher->start(jobs->launcher, &command.launch, &why);
    }

    job->advanced_ns = io_now(jobs->reactor);
    if (job->child)
        job->state = BACKUP_RUNNING;
    else
        fail_job(jobs, job, why);
}

/* Frees the ended jobs that were released, and one listing beyond the limit. The list is in the
 * order of creation, but the result that ended first must be freed first. */
static void forget_ended(struct backup_jobs *jobs)
{
    struct backup_job *oldest = NULL;
    unsigned n = 0;
    list_for_each_safe(p, &jobs->all) {
        struct backup_job *job = job_of(p);
        if (!backup_job_has_ended(job))
            continue;

        if (job->released) {
            free_job(jobs, job);
        } else if (!(job->flags & BACKUP_SCHEDULED) && !job->is_recorded) {
            oldest = oldest && oldest->ended_s <= job->ended_s ? oldest : job;
            n++;
        }
    }

    if (n > JOBS_ENDED_MAX) {
        free_job(jobs, oldest);
        wake(jobs);
    }
}

static bool is_listing(const struct backup_job *job)
{
    return json_text_is(job->request, "action", "list");
}

/* A child on a file system that hangs cannot even be killed. It must block only its own target. A
 * person waits for a listing, so it competes only with the work in its target too. */
static bool may_start(const struct backup_jobs *jobs, const struct backup_job *job)
{
    unsigned n_active = 0, n_at_target = 0;

    if (backup_request_writes(job->request) && backup_pause_is_on(jobs->catalog))
        return false;

    /* A restore must not create a volume that no record would continue. */
    if (job->is_recorded && !catalog_is_durable(jobs->catalog, JOB_KIND, job->id.text))
        return false;

    list_for_each(p, &jobs->all) {
        const struct backup_job *other = job_of(p);
        if (other->state != BACKUP_RUNNING)
            continue;
        if (backup_job_is_stalled(jobs, other) || is_listing(other))
            n_at_target +=
                json_text_is(other->request, "target", json_text(job->request, "target"));
        else if (!is_listing(job))
            n_active += !((other->flags | job->flags) & BACKUP_ADMITTED);
    }
    return n_active < BACKUP_JOBS_RUNNING_MAX && n_at_target < BACKUP_JOBS_RUNNING_MAX;
}

static void on_timer(struct timer *timer)
{
    struct backup_jobs *jobs = container_of(timer, struct backup_jobs, timer);

    /* The running jobs are polled first, because those that end make room for waiting jobs. */
    list_for_each(p, &jobs->all)
        if (job_of(p)->state == BACKUP_RUNNING)
            poll_job(jobs, job_of(p));

    uint64_t poll_ns = UINT64_MAX;
    list_for_each(p, &jobs->all) {
        struct backup_job *job = job_of(p);
        if (job->state == BACKUP_WAITING && may_start(jobs, job))
            start_job(jobs, job);
        if (!backup_job_has_ended(job))
            poll_ns =
                min_u64(poll_ns, backup_job_is_stalled(jobs, job) ? POLL_STALLED_NS : POLL_NS);
    }

    if (poll_ns != UINT64_MAX)
        timer_set(jobs->reactor, timer, io_now(jobs->reactor) + poll_ns);
    forget_ended(jobs);
}

struct backup_job *backup_job_add(struct backup_jobs *jobs, json_t *request, unsigned flags)
{
    struct backup_job *job = must_calloc(1, sizeof *job);
    job->id = job->run = job_new_id(jobs->reactor);
    job->request = request;
    job->flags = flags;
    job->advanced_ns = io_now(jobs->reactor);
    job->created_s = record_now_s(jobs->reactor);

    list_push_back(&jobs->all, &job->link);
    wake(jobs);
    return job;
}

void backup_job_cancel(struct backup_jobs *jobs, struct backup_job *job, const char *reason)
{
    if (backup_job_has_ended(job) || job->canceled_ns)
        return;

    why_set(&job->why, "the job was canceled, because %s", reason);
    job->canceled_ns = max_u64(io_now(jobs->reactor), 1);
    if (job->child)
        jobs->launcher->stop(job->child, false);
    else
        end_job(jobs, job, BACKUP_CANCELED);
    wake(jobs);
}

void backup_job_release(struct backup_jobs *jobs, struct backup_job *job)
{
    backup_job_cancel(jobs, job, "its schedule no longer needs it");
    job->released = true;
    wake(jobs);
}

json_t *backup_job_describe(const struct backup_job *job, bool with_result)
{
    static const char *const states[] = {"waiting", "running", "done", "failed", "canceled"};
    json_t *o = json_pack(
        "{ss so sb ss so so sI sI so}", "id", job->id.text, "request", json_deep_copy(job->request),
        "scheduled", job->flags & BACKUP_SCHEDULED, "state", states[job->state], "created_at",
        record_show_time(job->created_s), "ended_at", record_show_time(job->ended_s), "done_bytes",
        (json_int_t)job->done_bytes, "total_bytes", (json_int_t)job->total_bytes, "error",
        job->state > BACKUP_DONE ? json_lossy_string(job->why.text) : json_null());
    if (with_result)
        json_object_set_new(o, "result", job->result ? json_deep_copy(job->result) : json_null());
    return o;
}

/* ---- all jobs ---- */

void backup_jobs_init(struct backup_jobs *jobs)
{
    list_init(&jobs->all);
    jobs->timer.fn = on_timer;
}

void backup_jobs_abort(struct backup_jobs *jobs)
{
    list_for_each(p, &jobs->all) {
        struct backup_job *job = job_of(p);
        job->is_superseded |= job->is_recorded;
        job->released |= job->is_recorded && !(job->flags & BACKUP_SCHEDULED);
        job->is_recorded = false;
        backup_job_cancel(jobs, job, "the manager no longer leads the cluster");
    }

    jobs->catalog = NULL;
    wake(jobs);
}

void backup_jobs_clear(struct backup_jobs *jobs)
{
    timer_cancel(jobs->reactor, &jobs->timer);
    list_for_each_safe(p, &jobs->all)
        free_job(jobs, job_of(p));
}

unsigned backup_jobs_count(const struct backup_jobs *jobs, enum backup_state state)
{
    unsigned n = 0;
    list_for_each(p, &jobs->all)
        n += job_of(p)->state == state;
    return n;
}

bool backup_jobs_are_listing(const struct backup_jobs *jobs, const char *target)
{
    list_for_each(p, &jobs->all) {
        const struct backup_job *job = job_of(p);
        bool is_at_work = job->flags & BACKUP_SCHEDULED && !backup_job_has_ended(job);
        if (is_at_work && is_listing(job) && json_text_is(job->request, "target", target))
            return true;
    }
    return false;
}

struct backup_job *backup_jobs_find(const struct backup_jobs *jobs, const char *id)
{
    list_for_each(p, &jobs->all)
        if (strcmp(job_of(p)->id.text, id) == 0 && !job_of(p)->is_superseded)
            return job_of(p);
    return NULL;
}

json_t *backup_jobs_describe(const struct backup_jobs *jobs)
{
    json_t *all = json_array();
    list_for_each(p, &jobs->all)
        if (!job_of(p)->is_superseded &&
            !json_text_is(job_of(p)->request, "action", BACKUP_SAVE_CONFIG))
            json_array_append_new(all, backup_job_describe(job_of(p), false));
    return all;
}
