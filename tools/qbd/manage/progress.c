/* SPDX-License-Identifier: Apache-2.0 */
/* Watches work that continues in the cluster: see progress.h. */
#include "tools/qbd/manage/progress.h"

#include <inttypes.h>
#include <unistd.h>

#include "tools/lib/common/meter.h"
#include "tools/lib/common/outcome.h"
#include "tools/qbd/manage/output.h"

#define BAR_WIDTH 20
#define FIRST_POLL_MS 50u
#define POLL_MS 500u
/* A restart of a daemon blocks the work for a few seconds. */
#define BLOCKED_MS 10000u

/* This advice does not say to repeat the command, because that could start another rollback. */
static const char rewrite_continues[] =
    "the work goes on; qbd volume show shows whether it has ended, and --cancel ends it";

/* Only the progress of a rewrite has the member `running`, and only a job has a `step`. */
static bool is_rewrite(json_t *progress)
{
    return json_object_get(progress, "running") || json_object_get(progress, "step");
}

struct watch {
    struct meter meter;
    uint64_t began_ms, unblocked_ms;
    unsigned poll_ms;
    uint64_t total_bytes; /* The largest amount of work that was reported. */
};

void progress_print_plan(json_t *progress)
{
    static const struct column columns[] = {{"VOLUME", "name", COLUMN_ALWAYS},
                                            {"TO_COPY", "left_bytes", COLUMN_ALWAYS},
                                            {"NEW_DISK", "to", COLUMN_HIGH},
                                            {"BLOCKED_BY", "blocked", COLUMN_PROSE},
                                            {0}};
    json_t *volumes = json_deep_copy(json_object_get(progress, "volumes")), *volume;
    int64_t n = json_number_or(progress, "volumes_left", 0);
    size_t i;

    /* The planner chooses a disk only when the copy begins, according to the fill and the load at
     * that time. */
    json_array_foreach(volumes, i, volume)
        if (!json_text_or(volume, "to", NULL) && !json_text_or(volume, "blocked", NULL))
            json_put_text(volume, "to", "automatic");

    terminal_wrap(stdout, 0, 0, "%s (%s) has %s to copy, for %s\n",
                  json_text_or(progress, "name", ""), json_text_or(progress, "id", ""),
                  output_size(progress, "left_bytes").s, json_text(progress, "contents"));
    if (n > 0)
        output_table(volumes, columns);
    if (n > (int64_t)json_array_size(volumes))
        printf("and %" PRId64 " more\n", n - (int64_t)json_array_size(volumes));
    json_decref(volumes);
}

static void show(struct watch *w, json_t *progress)
{
    char bar[BAR_WIDTH + 1] = "";
    uint64_t left = (uint64_t)json_number_or(progress, "left_bytes", 0);
    w->total_bytes = max_u64(w->total_bytes, left);
    w->total_bytes = max_u64(w->total_bytes, (uint64_t)json_number_or(progress, "total_bytes", 0));

    struct meter_text text = meter_text(w->total_bytes - left, w->total_bytes, w->began_ms);
    memset(bar, '.', BAR_WIDTH);
    memset(bar, '#', (w->total_bytes - left) * BAR_WIDTH / max_u64(w->total_bytes, 1));

    /* A rewrite copies only some of the blocks that it passes. */
    if (isatty(STDERR_FILENO))
        meter_show(&w->meter, "[%s] %s", bar, text.s);
    else if (is_rewrite(progress))
        meter_show(&w->meter, "passed %s", text.s);
    else
        meter_show(&w->meter, "copied %s; left: %s", text.s, json_text(progress, "contents"));
}

static bool is_blocked(json_t *progress)
{
    int64_t n = json_number_or(progress, "volumes_blocked", 0);
    if (is_rewrite(progress))
        return json_is_string(json_object_get(progress, "blocked"));
    return n > 0 && n >= json_number_or(progress, "volumes_left", 0);
}

/* Says what remains of a rebuild, a drain or a move after its command has ended early. */
static struct why describe_request(const struct invocation *in, json_t *progress,
                                   const char *action)
{
    bool is_move = strcmp(action, "move") == 0;
    const char *subject = is_move ? in->argument[0] : json_text(progress, "name");
    const char *state = is_move                       ? "is still being moved"
                        : strcmp(action, "lost") == 0 ? "stays marked as lost"
                                                      : "stays marked as draining";
    struct why text;
    why_set(&text,
            "%s %s, and the manager continues the work when it can; repeat the command to watch "
            "it, or withdraw the request with %s%s",
            subject, state, in->name, cluster_command(&in->cluster, " %s --cancel", subject).s);
    return text;
}

static int explain_blockage(struct invocation *in, json_t *progress, const char *outcome)
{
    json_t *volumes = json_object_get(progress, "volumes"), *volume = json_array_get(volumes, 0);
    if (is_rewrite(progress))
        return why_set(&in->why, "the work on %s waits: %s; when the cause is removed, %s",
                       json_text_or(progress, "name", ""), json_text_or(progress, "blocked", ""),
                       rewrite_continues);

    /* A user's volume is a better example than the catalog, whose name begins with a dot. */
    if (json_text_or(volume, "name", "")[0] == '.' && json_array_size(volumes) > 1)
        volume = json_array_get(volumes, 1);
    return why_set(&in->why, "the remaining replicas on %s cannot be replaced now (%s: %s); %s",
                   json_text_or(progress, "name", ""), json_text_or(volume, "name", ""),
                   json_text_or(volume, "blocked", "see qbd status"), outcome);
}

static int64_t rollback_position(json_t *progress)
{
    return json_number_or(json_object_get(progress, "rollback"), "position", 0);
}

static struct watch begin_watch(void)
{
    return (struct watch){{isatty(STDERR_FILENO) ? stderr : stdout, METER_LINE_MS,
                           .next_line_ms = clock_now_ms() + 1000},
                          .began_ms = clock_now_ms(),
                          .unblocked_ms = clock_now_ms()};
}

/* The first polls are frequent, so that the command ends soon after a short job. */
static void await_poll(struct watch *w)
{
    w->poll_ms = (unsigned)min_u64(w->poll_ms + FIRST_POLL_MS, POLL_MS);
    clock_sleep_ms(w->poll_ms);
}

static bool stays_blocked(struct watch *w, json_t *progress)
{
    if (!is_blocked(progress))
        w->unblocked_ms = clock_now_ms();
    return clock_now_ms() - w->unblocked_ms > BLOCKED_MS;
}

json_t *progress_watch_job(struct invocation *in, json_t *job, const char *until_step,
                           const char *outcome)
{
    struct watch w = begin_watch();
    outcome_if_interrupted("%s", outcome);
    outcome_flush_stdout();

    while (json_text_is(job, "state", "running") &&
           !(until_step && json_text_is(job, "step", until_step))) {
        if (!in->option[VERB_QUIET] && json_count(job, "total_bytes") > 0)
            show(&w, job);

        await_poll(&w);
        job = verb_call(in, "GET", NULL, "/v1/jobs/%s", json_text(job, "id"));
        if (!job) {
            why_append(&in->why, "the work is not known to be finished; %s", outcome);
        } else if (stays_blocked(&w, job)) {
            why_set(&in->why, "%s waits: %s; %s", json_text(job, "title"),
                    json_text(job, "blocked"), outcome);
            job = NULL;
        }
    }

    meter_erase(&w.meter);
    return job;
}

int progress_watch(struct invocation *in, json_t *progress, const char *kind, const char *id,
                   const char *action)
{
    struct watch w = begin_watch();
    int64_t position = rollback_position(progress);
    int err = 0;

    /* The outcome tells the user what remains if this command ends before the work does. */
    struct why request = describe_request(in, progress, action);
    const char *outcome = is_rewrite(progress) ? rewrite_continues : request.text;

    outcome_if_interrupted("%s", outcome);
    outcome_flush_stdout();
    json_incref(progress);

    while (!err && !json_flag(progress, "done")) {
        if (!in->option[VERB_QUIET])
            show(&w, progress);

        await_poll(&w);
        json_decref(progress);
        progress =
            cluster_call(&in->cluster, "GET", NULL, &in->why, "/v1/%s/%s/%s", kind, id, action);

        if (!progress)
            err = why_append(&in->why, "the work is not known to be finished; %s", outcome);
        else if (rollback_position(progress) != position)
            err = why_set(&in->why,
                          "another rollback or a recovery has replaced this rollback, so %s does "
                          "not hold the snapshot; see qbd volume show",
                          json_text_or(progress, "name", ""));
        else if (json_is_false(json_object_get(progress, "running")) &&
                 !json_flag(progress, "done"))
            err = why_set(&in->why, "the work on %s has not finished: %s",
                          json_text_or(progress, "name", ""),
                          json_text_or(json_object_get(progress, "rollback"), "message",
                                       "another command has canceled it"));
        else if (stays_blocked(&w, progress))
            err = explain_blockage(in, progress, outcome);
    }

    meter_erase(&w.meter);
    json_decref(progress);
    return err;
}
