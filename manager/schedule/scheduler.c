/* SPDX-License-Identifier: Apache-2.0 */
/* Chooses the schedules that run next: see scheduler.h. Nothing is queued. Each pass derives the
 * work from the records, so missed runs cannot pile up. */
#include "manager/schedule/scheduler.h"

#include <stdlib.h>

#include "base/log/log.h"
#include "base/util/crc32c.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "manager/schedule/template.h"

/* A changed template reaches this many schedules in one pass. Other changes of the catalog would
 * otherwise wait for thousands of writes. */
#define TEMPLATE_UPDATES_MAX 64u
/* After this wait, a run reports why it gets no snapshot. The schedule is not yet overdue then. */
#define FLATTEN_WAIT_S 240u

/* The schedules that have waited longest, in that order. */
struct shortlist {
    unsigned n, n_max;
    struct {
        struct schedule_ref ref;
        uint64_t since_s;
    } at[SNAPSHOT_RUNS_MAX + 1];
};
static_assert(BACKUP_RUNS_SHARED <= SNAPSHOT_RUNS_MAX, "a shortlist serves both kinds of runs");

struct schedule_ref schedule_ref(const struct schedule *s)
{
    struct schedule_ref ref;
    TEXT_SET(ref.key.text, s->key);
    TEXT_SET(ref.tag, s->tag);
    ref.list_hash = crc32c(s->list, strlen(s->list)) ^ s->paused;
    return ref;
}

/* Returns the volume's name if its schedules pause, or NULL. They pause while it is in the trash or
 * unfinished, after its claim was deleted, and while its mirror pauses them. */
static const char *paused_name(const struct scheduler *s, const char *volume_id)
{
    return s->host.paused_name ? s->host.paused_name(s->host.user, volume_id) : NULL;
}

bool scheduler_knows_volume(const struct scheduler *s, const char *volume_id)
{
    return s->host.volume_name(s->host.user, volume_id) || paused_name(s, volume_id);
}

/* The default schedule leaves out a secondary. Its record stays, so that its snapshots and backups
 * expire again after a promotion. */
static bool is_left_out(const struct scheduler *s, const struct schedule *schedule)
{
    return schedule_is_default(schedule) && s->host.is_secondary &&
           s->host.is_secondary(s->host.user, schedule->volume.text);
}

const char *scheduler_running_name(const struct scheduler *s, const struct schedule *schedule)
{
    return is_left_out(s, schedule) ? NULL
                                    : s->host.volume_name(s->host.user, schedule->volume.text);
}

static void pause_deleted_volumes(const struct scheduler *s, struct schedule *schedule)
{
    uint32_t paused = 0;
    assert(!schedule->paused);
    for (unsigned i = 0;
         *schedule->list && i < min_u64(schedule_count_volumes(schedule), SNAPSHOT_VOLUMES_MAX);
         i++)
        if (!s->host.volume_name(s->host.user, schedule_volume(schedule, i).text))
            paused |= UINT32_C(1) << i;
    schedule->paused = paused;
}

/* Returns false unless the record is valid, and the volume in its key takes part in the runs. */
static bool read_for_run(const struct scheduler *s, const json_t *record, struct schedule *ret)
{
    if (!schedule_read(record, ret) || !scheduler_running_name(s, ret))
        return false;
    pause_deleted_volumes(s, ret);
    return true;
}

bool scheduler_find(const struct scheduler *s, const struct schedule_ref *ref, struct schedule *ret)
{
    return read_for_run(s, catalog_get(s->catalog, SCHEDULE_KIND, ref->key.text), ret) &&
           strcmp(ret->tag, ref->tag) == 0 && schedule_ref(ret).list_hash == ref->list_hash;
}

void scheduler_note_failure(struct scheduler *s, const struct schedule *schedule, bool is_backup,
                            const struct why *why)
{
    struct schedule_key key = schedule_ref(schedule).key;
    uint64_t retry_s = schedule_retry_s(schedule, record_now_s(s->jobs.reactor));
    struct schedule record = schedule_get(s->catalog, key.text);
    if (!*(is_backup ? record.backup_error : record.error))
        log_warning("the schedule %s of volume %s has failed: %s", schedule->name,
                    s->host.volume_name(s->host.user, schedule->volume.text), why->text);

    struct schedule_error error = schedule_error(why);
    if (is_backup) {
        record.backup_error = error.text;
        record.backup_retry_s = retry_s;
    } else {
        record.error = error.text;
        record.retry_s = retry_s;
    }
    schedule_save(s->catalog, key.text, &record);
}

/* Inserts a schedule in the order of since_s. If the list is full, its last element is dropped. */
static void nominate(struct shortlist *l, const struct schedule *schedule, uint64_t since_s)
{
    unsigned i = l->n;
    for (; i > 0 && l->at[i - 1].since_s > since_s; i--)
        l->at[i] = l->at[i - 1];
    l->at[i].ref = schedule_ref(schedule);
    l->at[i].since_s = since_s;
    l->n += l->n < l->n_max;
}

/* With the key "", it counts the unused runs. */
static unsigned count_snapshot_runs(const struct scheduler *s, const char *key)
{
    unsigned n = 0;
    for (unsigned i = 0; i < SNAPSHOT_RUNS_MAX; i++)
        n += strcmp(s->snapshot_run[i].ref.key.text, key) == 0;
    return n;
}

/* Returns true if a backup has failed, and cannot be repeated because its snapshot was deleted. */
static bool has_lost_snapshot(const struct scheduler *s, const struct schedule *c)
{
    bool has_failed = *c->target && *c->backup_error && s->host.lacks_snapshot;
    for (unsigned i = 0; has_failed && i < schedule_count_volumes(c); i++)
        if (s->host.lacks_snapshot(s->host.user, schedule_volume(c, i).text, c->snapshot))
            return true;
    return false;
}

static bool wants_snapshot(const struct schedule *c, uint64_t now_s)
{
    return c->due_s <= now_s || (*c->pending && schedule_may_retry(c, c->retry_s, now_s));
}

bool scheduler_wants_snapshot(const struct scheduler *s, const struct catalog *c,
                              const char *volume_id)
{
    struct schedule schedule;
    const char *key;
    json_t *record;
    json_object_foreach(catalog_all(c, SCHEDULE_KIND), key, record)
        if (schedule_record_covers(record, volume_id) && schedule_read(record, &schedule) &&
            !is_left_out(s, &schedule) &&
            (wants_snapshot(&schedule, record_now_s(s->jobs.reactor)) ||
             count_snapshot_runs(s, key)))
            return true;
    return false;
}

/* Y4: equal snapshots of a secondary would displace its history, and then its backups. */
bool scheduler_awaits_round(const struct scheduler *s, const struct schedule *schedule)
{
    /* The last round gets its backup from the newest snapshot, unless that snapshot is gone. */
    bool backup_needs_snapshot =
        *schedule->target && (!*schedule->snapshot || has_lost_snapshot(s, schedule));
    uint64_t since_s = backup_needs_snapshot ? 0 : schedule->snapshot_s;
    return s->host.awaits_round &&
           s->host.awaits_round(s->host.user, schedule->volume.text, since_s);
}

/* The CSI driver flattens some new clones, and that allows no snapshot. A failed first run would
 * raise a warning, and its next attempt could come long after the flattening has ended. */
static bool awaits_flatten(const struct scheduler *s, const struct schedule *c, uint64_t now_s)
{
    return now_s < (*c->pending ? c->pending_s : c->due_s) + FLATTEN_WAIT_S &&
           s->host.is_flattening && s->host.is_flattening(s->host.user, c->volume.text);
}

/* Nominates the schedule for a snapshot and for a backup, if they are due. A schedule that fails
 * goes to the end of the line, so that it cannot starve the others. */
static void consider(const struct scheduler *s, const struct schedule *c, uint64_t now_s,
                     struct shortlist *snapshots, struct shortlist *backups)
{
    bool due = c->due_s <= now_s;
    bool awaits_round = !due && c->retry_s && scheduler_awaits_round(s, c);
    bool wants_run = wants_snapshot(c, now_s) && !awaits_round;
    if (wants_run && !awaits_flatten(s, c, now_s) && !count_snapshot_runs(s, c->key))
        nominate(snapshots, c, due ? c->due_s : min_u64(c->retry_s, now_s));

    bool needs_backup =
        *c->target && strcmp(c->snapshot, c->finished) != 0 && !has_lost_snapshot(s, c);
    if (needs_backup && schedule_may_retry(c, c->backup_retry_s, now_s) &&
        backup_run_may_start(s, c))
        nominate(backups, c, max_u64(c->backup_s + c->every_s, min_u64(c->backup_retry_s, now_s)));

    /* A backup whose snapshot is gone needs a new snapshot. This adds one run, and leaves the time
     * of the next regular run as it is. */
    if (!due && !*c->pending && has_lost_snapshot(s, c)) {
        struct schedule_name name = schedule_new_name(c, now_s);
        struct schedule changed = *c;
        changed.pending = name.text;
        changed.pending_s = now_s;
        schedule_save(s->catalog, schedule_ref(c).key.text, &changed);
    }
}

/* Corrects the times in the record, and reads it again. Returns false if that fails. */
static bool follow_clock(struct scheduler *s, struct schedule *c, uint64_t now_s, uint64_t back_s)
{
    json_t *changes = schedule_follow_clock(c, now_s, back_s);
    if (!changes)
        return true;

    struct schedule_ref ref = schedule_ref(c);
    schedule_update(s->catalog, ref.key.text, changes);
    return scheduler_find(s, &ref, c);
}

/* Like follow_clock(). A schedule that must wait for its update does not run with old settings. */
static bool follow_template(struct scheduler *s, struct schedule *c, uint64_t now_s,
                            unsigned *n_updates)
{
    if (!template_has_changed(s->catalog, c))
        return true;
    if (++*n_updates > TEMPLATE_UPDATES_MAX)
        return false;

    struct schedule_ref ref = schedule_ref(c);
    schedule_update(s->catalog, ref.key.text, template_follow(s->catalog, c, now_s));
    return scheduler_find(s, &ref, c);
}

/* A destroyed volume leaves the list. The key needs a volume that takes part in the runs, or else
 * one that may return. Returns true if the record has changed, or has to change. */
static bool follow_volumes(struct scheduler *s, struct schedule c)
{
    if (!*c.list)
        return false;

    json_auto_t *remaining = json_array();
    struct group_key heir = c.volume;
    for (unsigned i = 0; i < min_u64(schedule_count_volumes(&c), SNAPSHOT_VOLUMES_MAX); i++) {
        struct group_key id = schedule_volume(&c, i);
        bool runs = s->host.volume_name(s->host.user, id.text);
        if (!runs && !paused_name(s, id.text))
            continue;
        json_array_append_new(remaining, json_string(id.text));

        /* The key moves to a volume that takes part, or from a destroyed volume to a paused one. */
        if (!s->host.volume_name(s->host.user, heir.text) && (runs || !paused_name(s, heir.text)))
            heir = id;
    }

    struct schedule_key key = schedule_ref(&c).key;
    if (strcmp(heir.text, c.volume.text) != 0) {
        if (schedule_move(s->catalog, key, schedule_key(heir.text, c.name)) < 0)
            log_warning("the schedule %s does not run, because the catalog is full", key.text);
        return true;
    }

    if (json_array_size(remaining) == schedule_count_volumes(&c))
        return false;
    struct schedule_list list = schedule_encode_list(remaining);
    c.list = list.text;
    schedule_save(s->catalog, key.text, &c);
    return true;
}

/* Brings all records up to date, deletes those of destroyed volumes, and fills the shortlists. */
static void scan_schedules(struct scheduler *s, uint64_t back_s, struct shortlist *snapshots,
                           struct shortlist *backups)
{
    uint64_t now_s = record_now_s(s->jobs.reactor);
    struct schedule c;
    const char *key;
    json_t *record;
    void *next;
    unsigned n_updates = 0;

    json_object_foreach_safe(catalog_all(s->catalog, SCHEDULE_KIND), next, key, record)
    {
        struct group_key id = schedule_key_volume(key);
        bool is_valid = schedule_read(record, &c);
        if ((is_valid && follow_volumes(s, c)) || paused_name(s, id.text))
            continue;

        if (!s->host.volume_name(s->host.user, id.text)) {
            bool is_destroyed = s->host.is_destroyed && s->host.is_destroyed(s->host.user, id.text);
            if (is_valid && schedule_is_default(&c) && is_destroyed)
                expiry_begin(s, &c);
            catalog_delete(s->catalog, SCHEDULE_KIND, key);
            continue;
        }
        if (!is_valid || is_left_out(s, &c))
            continue;

        pause_deleted_volumes(s, &c);
        if (follow_clock(s, &c, now_s, back_s) && follow_template(s, &c, now_s, &n_updates))
            consider(s, &c, now_s, snapshots, backups);
    }
}

/* Returns true if a backup has begun. The shortlist may then have hidden those of other targets. */
static bool start_runs(struct scheduler *s, uint64_t back_s)
{
    struct shortlist snapshots = {.n_max = s->tick_is_due ? count_snapshot_runs(s, "") : 0};
    struct shortlist backups = {.n_max = BACKUP_RUNS_SHARED};
    struct schedule c;

    s->tick_is_due = s->backup_is_done = false;
    scan_schedules(s, back_s, &snapshots, &backups);

    for (unsigned i = 0, k = 0; i < SNAPSHOT_RUNS_MAX && k < snapshots.n; i++)
        if (!s->snapshot_run[i].ref.key.text[0] && scheduler_find(s, &snapshots.at[k++].ref, &c))
            snapshot_run_start(s, &s->snapshot_run[i], &c);

    bool has_begun = false;
    for (unsigned k = 0; k < backups.n; k++) {
        if (scheduler_find(s, &backups.at[k].ref, &c) && backup_run_may_start(s, &c)) {
            backup_run_start(s, &c);
            has_begun = true;
        }
    }
    return has_begun;
}

/* Returns by how much the wall clock has gone back since the last call, and corrects the runs. */
static uint64_t watch_clock(struct scheduler *s)
{
    uint64_t now_ns = io_now(s->jobs.reactor), wall_ns = io_wall_clock(s->jobs.reactor);
    uint64_t expected_ns = s->wall_clock_ns ? s->wall_clock_ns + (now_ns - s->clock_ns) : 0;
    uint64_t back_s = expected_ns > wall_ns ? (expected_ns - wall_ns) / NS_PER_S : 0;

    s->clock_ns = now_ns;
    s->wall_clock_ns = wall_ns;
    for (unsigned i = 0; back_s && i < BACKUP_RUNS_MAX; i++)
        s->backup_run[i].snapshot_s -= min_u64(s->backup_run[i].snapshot_s, back_s);
    return back_s;
}

/* While the lease is in doubt, the runs wait for the next tick or for the end of the term. */
static void on_timer(struct timer *timer)
{
    struct scheduler *s = container_of(timer, struct scheduler, timer);
    struct catalog *catalog = s->host.catalog(s->host.user);
    if (!catalog)
        return;

    s->catalog = catalog;
    backup_jobs_reconcile(&s->jobs, catalog);

    uint64_t back_s = watch_clock(s);
    if (back_s) /* The records must be corrected before a run stores a time of the new clock. */
        start_runs(s, back_s);

    for (unsigned i = 0; i < SNAPSHOT_RUNS_MAX; i++)
        snapshot_run_continue(&s->snapshot_run[i]);
    for (unsigned i = 0; i < BACKUP_RUNS_MAX; i++)
        backup_run_continue(s, &s->backup_run[i]);

    for (bool again = s->tick_is_due || s->backup_is_done; again;)
        again = start_runs(s, 0);
    expiry_continue(s);
}

void scheduler_wake(struct scheduler *s)
{
    timer_set(s->jobs.reactor, &s->timer, io_now(s->jobs.reactor));
}

void scheduler_tick(struct scheduler *s)
{
    const struct catalog *catalog = s->host.catalog(s->host.user);
    s->tick_is_due = true;
    if (catalog && (catalog_all(catalog, SCHEDULE_KIND) || catalog_all(catalog, JOB_KIND) ||
                    catalog_all(catalog, RESTORE_KIND) ||
                    json_object_size(catalog_all(catalog, EXPIRY_KIND)) > 0))
        scheduler_wake(s);
}

static void on_job_end(void *user)
{
    scheduler_wake(user);
}

struct scheduler *scheduler_new(struct reactor *r, const struct scheduler_host *host,
                                struct launcher *launcher, const char *manager_name)
{
    struct scheduler *s = must_calloc(1, sizeof *s);
    s->host = *host;
    s->timer.fn = on_timer;
    s->jobs = (struct backup_jobs){.reactor = r,
                                   .launcher = launcher,
                                   .manager_name = manager_name,
                                   .on_end = on_job_end,
                                   .user = s};
    backup_jobs_init(&s->jobs);
    return s;
}

void scheduler_abort(struct scheduler *s)
{
    backup_jobs_abort(&s->jobs);
    for (unsigned i = 0; i < SNAPSHOT_RUNS_MAX; i++)
        snapshot_run_end(&s->snapshot_run[i]);
    for (unsigned i = 0; i < BACKUP_RUNS_MAX; i++)
        backup_run_end(s, &s->backup_run[i]);
    expiry_end_run(s);
    timer_cancel(s->jobs.reactor, &s->timer);
    s->catalog = NULL;
    s->wall_clock_ns = 0;
    s->config_error.text[0] = '\0';
}

void scheduler_free(struct scheduler *s)
{
    scheduler_abort(s);
    backup_jobs_clear(&s->jobs);
    free(s);
}

static int compare_names(const void *a, const void *b)
{
    const json_t *x = *(json_t *const *)a, *y = *(json_t *const *)b;
    int order = strcmp(json_text(x, "volume"), json_text(y, "volume"));
    return order ? order : strcmp(json_text(x, "name"), json_text(y, "name"));
}

json_t *scheduler_describe_one(const struct scheduler *s, const struct schedule *schedule,
                               const char *volume)
{
    json_t *o = schedule_describe(schedule, volume, record_now_s(s->jobs.reactor));
    if (!*schedule->list)
        return o;

    json_t *names = json_array(), *ids = json_array(), *paused = json_array();
    for (unsigned i = 0; i < schedule_count_volumes(schedule); i++) {
        struct group_key id = schedule_volume(schedule, i);
        const char *name = s->host.volume_name(s->host.user, id.text);
        if (name) {
            json_array_append_new(names, json_lossy_string(name));
            json_array_append_new(ids, json_string(id.text));
        } else if (paused_name(s, id.text)) {
            json_array_append_new(paused, json_lossy_string(paused_name(s, id.text)));
        }
    }

    json_object_update_new(
        o, json_pack("{so so so}", "volumes", names, "volume_ids", ids, "paused_volumes", paused));
    return o;
}

/* A paused volume shows no schedule, although a schedule of several volumes still lists it. */
json_t *scheduler_describe(const struct scheduler *s, const struct catalog *c,
                           const char *volume_id)
{
    json_t *records = catalog_all(c, SCHEDULE_KIND), *all = json_array(), *record;
    json_t **sorted = must_calloc(json_object_size(records) + 1, sizeof(json_t *));
    size_t n = 0;
    const char *key;

    json_object_foreach(records, key, record) {
        if (*volume_id && (!schedule_record_covers(record, volume_id) || paused_name(s, volume_id)))
            continue;

        struct schedule schedule = schedule_read_for_display(record);
        const char *volume = scheduler_running_name(s, &schedule);
        if (volume)
            sorted[n++] = scheduler_describe_one(s, &schedule, volume);
    }

    qsort(sorted, n, sizeof(json_t *), compare_names);
    for (size_t i = 0; i < n; i++)
        json_array_append_new(all, sorted[i]);
    free(sorted);
    return all;
}
