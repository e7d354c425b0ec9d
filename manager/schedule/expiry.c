/* SPDX-License-Identifier: Apache-2.0 */
/* See expiry.h. */
#include "manager/schedule/expiry.h"

#include "base/log/log.h"
#include "base/util/text.h"
#include "manager/catalog/settings_record.h"
#include "manager/schedule/scheduler.h"
#include "manager/schedule/template.h"

#define UPDATES_MAX 64u /* In one pass, so that other changes of the catalog need not wait. */

const struct field expiry_fields[] = {
    {FIELD("key", expiry, key)},           {FIELD("target", expiry, target)},
    {FIELD("n_missed", expiry, n_missed)}, {FIELD("n_pruned", expiry, n_pruned)},
    {FIELD("due_s", expiry, due_s)},       {FIELD("retry_s", expiry, retry_s)},
    {FIELD("error", expiry, error)},       {0},
};

struct expiry expiry_decode(const json_t *record)
{
    struct expiry e = {0};
    fields_decode(expiry_fields, record, &e);
    return e;
}

static void save(struct scheduler *s, struct schedule_key key, const struct expiry *changed)
{
    struct expiry stored = expiry_decode(catalog_get(s->catalog, EXPIRY_KIND, key.text));
    if (catalog_update(s->catalog, EXPIRY_KIND, key.text,
                       fields_diff(expiry_fields, &stored, changed)) < 0)
        log_warning("the backups of the destroyed volume %s stay, because the catalog is full",
                    schedule_key_volume(key.text).text);
}

static const char *tag_of(const struct expiry *e)
{
    const char *slash = strchr(e->key, '/');
    return slash ? slash + 1 : "";
}

static struct schedule_key key_of(const struct expiry *e)
{
    struct schedule_key key;
    TEXT_SET(key.text, e->key);
    return key;
}

void expiry_begin(struct scheduler *s, const struct schedule *schedule)
{
    struct schedule_key key = schedule_key(schedule->volume.text, schedule->tag);
    uint64_t now_s = record_now_s(s->jobs.reactor);
    if (!*schedule->target || !*schedule->snapshot ||
        catalog_get(s->catalog, EXPIRY_KIND, key.text))
        return;

    struct expiry e = expiry_decode(NULL);
    e.target = schedule->target;
    e.due_s = schedule->due_s;

    /* The runs that it has missed in the trash count too. That rests on the date, which may be
     * wrong, so the newest backup stays for one more interval. It also does if the schedule keeps
     * only one backup, which the next run would otherwise delete at once. */
    if (schedule->due_s <= now_s || schedule->keep_backups == 1) {
        uint64_t n_missed = minus_u64(now_s, schedule->due_s) / schedule->every_s + 1;
        e.n_missed = min_u64(n_missed, schedule->keep_backups - 1);
        e.due_s = now_s + schedule->every_s;
    }
    save(s, key, &e);
}

/* ---- the prune ---- */

static uint64_t count_kept(const struct schedule *settings, const struct expiry *e)
{
    return minus_u64(settings->keep_backups, e->n_missed);
}

static void start_prune(struct scheduler *s, const struct schedule *settings,
                        const struct expiry *e)
{
    struct schedule former = *settings;
    former.volume = schedule_key_volume(e->key);
    former.tag = tag_of(e);

    json_t *request = schedule_backup_request(&former, "prune");
    json_object_set_new(request, "backup", schedule_backup_pattern(&former, 0, &s->host.cluster));
    json_put_count(request, "keep", count_kept(settings, e));
    if (settings->rate_bytes)
        json_put_count(request, "rate_bytes", settings->rate_bytes);

    s->expiry_run = (struct expiry_run){
        .job = backup_job_add(&s->jobs, request,
                              BACKUP_SCHEDULED | BACKUP_ADMITTED | BACKUP_MAY_KEEP_NONE),
        .key = key_of(e),
        .n_missed = e->n_missed};
}

/* A backup that is open stays, and so does the data while another command uses the volume's
 * backups. The prune after the next missed run removes them. */
static bool has_left_nothing(const json_t *result)
{
    return json_flag(result, "swept") && !json_is_object(json_object_get(result, "newest_good")) &&
           json_array_size(json_object_get(result, "damaged")) == 0 &&
           json_count(result, "archived") == 0;
}

static void take_result(struct scheduler *s, const struct schedule *settings, struct expiry e)
{
    const struct expiry_run *run = &s->expiry_run;
    struct schedule_error error = schedule_error(&run->job->why);

    if (run->job->state != BACKUP_DONE) {
        e.error = error.text;
        e.retry_s = schedule_retry_s(settings, record_now_s(s->jobs.reactor));
        save(s, run->key, &e);
    } else if (has_left_nothing(run->job->result)) {
        catalog_delete(s->catalog, EXPIRY_KIND, run->key.text);
    } else {
        e.n_pruned = run->n_missed;
        e.error = "";
        e.retry_s = 0;
        save(s, run->key, &e);
    }
}

/* The operator may have raised the number of backups, or changed the key, since the prune began. */
static bool is_wanted(const struct expiry_run *run, const struct schedule *settings)
{
    const json_t *request = run->job->request;
    return json_text_is(request, "key_file", settings->key_file) &&
           json_count(request, "keep") == minus_u64(settings->keep_backups, run->n_missed);
}

static void continue_run(struct scheduler *s, const struct schedule *settings)
{
    struct expiry_run *run = &s->expiry_run;
    const json_t *record = catalog_get(s->catalog, EXPIRY_KIND, run->key.text);

    if (!record || !is_wanted(run, settings)) {
        expiry_end_run(s);
    } else if (backup_job_has_ended(run->job)) {
        take_result(s, settings, expiry_decode(record));
        expiry_end_run(s);
    } else if (io_now(s->jobs.reactor) - run->job->advanced_ns >= BACKUP_GIVE_UP_NS) {
        backup_job_cancel(&s->jobs, run->job, "it made no progress");
    }
}

void expiry_end_run(struct scheduler *s)
{
    if (s->expiry_run.job)
        backup_job_release(&s->jobs, s->expiry_run.job);
    s->expiry_run = (struct expiry_run){0};
}

/* ---- the records ---- */

static bool is_obsolete(const struct scheduler *s, const struct schedule *settings,
                        const struct expiry *e)
{
    /* A recovery can bring a volume back, or the catalog can lose its tombstone. */
    struct group_key id = schedule_key_volume(e->key);
    bool has_returned = scheduler_knows_volume(s, id.text);
    return has_returned || !*settings->target || strcmp(e->target, settings->target) != 0;
}

/* As for a schedule, an outage or a jump of the clock counts as one run at most. Returns true if
 * the record has changed. */
static bool count_run(struct scheduler *s, const struct schedule *settings, struct expiry e)
{
    uint64_t now_s = record_now_s(s->jobs.reactor);
    bool is_due = e.due_s <= now_s, is_far = e.due_s > now_s + 3 * settings->every_s;
    if (!is_due && !is_far)
        return false;

    e.n_missed += is_due;
    e.due_s = now_s + settings->every_s;
    save(s, key_of(&e), &e);
    return true;
}

/* Returns the record that has waited longest for its prune, or NULL. */
static const json_t *scan(struct scheduler *s, const struct schedule *settings)
{
    uint64_t now_s = record_now_s(s->jobs.reactor);
    const json_t *record, *next = NULL;
    uint64_t most_behind = 0;
    unsigned n_updates = 0;

    for (struct catalog_cursor at = {0}; (record = catalog_next(s->catalog, EXPIRY_KIND, &at));) {
        struct expiry e = expiry_decode(record);
        if (is_obsolete(s, settings, &e)) {
            catalog_delete(s->catalog, EXPIRY_KIND, key_of(&e).text);
            continue;
        }

        uint64_t n_behind = minus_u64(e.n_missed, e.n_pruned);
        struct schedule_key key = key_of(&e);
        bool may_start = schedule_may_retry(settings, e.retry_s, now_s) &&
                         catalog_is_durable(s->catalog, EXPIRY_KIND, key.text);
        if (n_updates < UPDATES_MAX)
            n_updates += count_run(s, settings, e);

        if (may_start && n_behind > most_behind) {
            most_behind = n_behind;
            next = catalog_get(s->catalog, EXPIRY_KIND, key.text);
        }
    }
    return next;
}

void expiry_continue(struct scheduler *s)
{
    struct schedule settings;
    if (!s->expiry_run.job && json_object_size(catalog_all(s->catalog, EXPIRY_KIND)) == 0)
        return;

    if (!template_read(s->catalog, settings_record_get(s->catalog).default_schedule, &settings))
        settings = schedule_decode(NULL);
    if (s->expiry_run.job)
        continue_run(s, &settings);

    const json_t *next = scan(s, &settings);
    if (next && !s->expiry_run.job && !backup_pause_is_on(s->catalog)) {
        struct expiry e = expiry_decode(next);
        start_prune(s, &settings, &e);
    }
}
