/* SPDX-License-Identifier: Apache-2.0 */
/* See coverage.h. */
#include "manager/watch/coverage.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "manager/schedule/default_schedule.h"
#include "manager/schedule/scheduler.h"
#include "manager/schedule/template.h"
#include "manager/schedule/time_of_day.h"

#define CLOCK_SKEW_MAX_S 3600u /* The date of a backup comes from another host. */

struct coverage coverage_begin(const struct manager *m)
{
    struct coverage c = {.manager = m, .template = settings_default_schedule(m)};
    struct schedule settings;
    c.default_backs_up = template_read(m->term.catalog, c.template, &settings) && *settings.target;
    return c;
}

void coverage_free(struct coverage *c)
{
    json_decref(c->index);
    free(c->faults);
}

static const json_t *records_of(struct coverage *c, const struct managed_volume *v)
{
    if (!c->index)
        c->index = schedule_index(c->manager->term.catalog);
    return json_object_get(c->index, group_key(v->id).text);
}

/* ---- one volume ---- */

/* What the schedules with a target say about a volume. */
struct evidence {
    bool has_schedule, has_default;
    bool awaits_first;      /* A schedule is on time for its first backup. */
    bool doubts_last;       /* A schedule has found the volume's last backup damaged. */
    uint64_t newest_s;      /* The time of the newest good backup, or 0. */
    uint64_t least_every_s; /* The shortest interval, or 0. */
};

static struct evidence ask_schedules(const json_t *records, const struct last_backup *last,
                                     uint64_t now_s)
{
    struct evidence e = {0};
    for (size_t i = 0; i < json_array_size(records); i++) {
        struct schedule s;
        if (!schedule_read(json_array_get(records, i), &s) || !*s.target)
            continue;

        bool has_made_last = last->exists && strcmp(last->target, s.target) == 0 &&
                             schedule_owns(&s, last->snapshot);
        e.has_schedule = true;
        e.has_default |= schedule_is_default(&s);
        e.awaits_first |= schedule_judge(&s, now_s, NULL) == SCHEDULE_WAITING;
        e.doubts_last |= has_made_last && !s.target_s && !s.backup_s;
        e.newest_s = max_u64(e.newest_s, s.backup_s);
        e.least_every_s = e.least_every_s ? min_u64(e.least_every_s, s.every_s) : s.every_s;
    }
    return e;
}

struct health_backup coverage_judge(struct coverage *c, const struct managed_volume *v)
{
    if (!v || !default_schedule_concerns(v))
        return (struct health_backup){.state = COVERAGE_LEFT_OUT};

    uint64_t now_s = record_now_s(c->manager->reactor);
    const struct last_backup *last = &v->record.last_backup;
    const json_t *records = records_of(c, v);
    struct evidence e = ask_schedules(records, last, now_s);

    /* After the clock has gone back, the age of a backup is unknown. */
    bool counts_last = !e.doubts_last && last->created_s <= now_s + CLOCK_SKEW_MAX_S;
    uint64_t newest_s = max_u64(e.newest_s, counts_last ? last->created_s : 0);
    struct health_backup b = {.has_age = newest_s > 0, .age_s = minus_u64(now_s, newest_s)};

    /* As in a schedule, the next backup has a whole interval to finish. */
    bool is_recent = b.has_age && b.age_s <= max_u64(DAY_S, 2 * e.least_every_s);
    bool gets_default = c->default_backs_up && !e.has_default && managed_has_label(v) &&
                        !v->lacks_default_schedule && default_schedule_is_wanted(v, records);

    if (is_recent)
        b.state = COVERAGE_RECENT;
    else if (e.awaits_first || gets_default)
        b.state = COVERAGE_WAITING;
    else if (!v->record.default_schedule && !e.has_schedule)
        b.state = COVERAGE_OPTED_OUT;
    else
        b.state = COVERAGE_MISSING;
    return b;
}

json_t *coverage_name_schedules(struct coverage *c, const struct managed_volume *v)
{
    const json_t *records = records_of(c, v);
    json_t *names = json_array();
    for (size_t i = 0; i < json_array_size(records); i++) {
        struct schedule s = schedule_decode(json_array_get(records, i));
        if (!schedule_is_default(&s))
            json_array_append_new(names, json_lossy_string(s.name));
    }

    if (*c->template && !v->lacks_default_schedule && default_schedule_is_wanted(v, records))
        json_array_append_new(names, json_string(c->template));
    return names;
}

/* ---- the schedules ---- */

static struct health_schedule *add_fault(struct coverage *c, struct health_input *in)
{
    in->faults = c->faults = must_realloc(c->faults, (in->n_faults + 1) * sizeof *c->faults);
    return &c->faults[in->n_faults++];
}

static int compare_faults(const void *a, const void *b)
{
    const struct health_schedule *x = a, *y = b;
    int order = strcmp(x->volume, y->volume);
    return order ? order : strcmp(x->name, y->name);
}

void coverage_add_schedules(struct coverage *c, struct health_input *in)
{
    const struct catalog *catalog = c->manager->term.catalog;
    const json_t *record;
    in->knows_schedules = true;

    for (struct catalog_cursor at = {0}; (record = catalog_next(catalog, SCHEDULE_KIND, &at));) {
        struct schedule s = schedule_read_for_display(record);
        const char *volume = scheduler_running_name(c->manager->scheduler, &s);
        if (!volume)
            continue;

        json_auto_t *cause = NULL;
        enum schedule_state state = schedule_judge(&s, in->wall_clock_s, &cause);
        in->n_schedules++;
        if (!cause)
            continue;

        struct health_schedule *fault = add_fault(c, in);
        *fault = (struct health_schedule){.volume_id = group_key_parse(s.volume.text),
                                          .volume = volume,
                                          .name = s.name,
                                          .has_failed = state == SCHEDULE_FAILED};
        why_set(&fault->cause, "%s", json_string_value(cause));
    }
    if (in->n_faults > 1)
        qsort(c->faults, in->n_faults, sizeof *c->faults, compare_faults);

    for (struct catalog_cursor at = {0}; (record = catalog_next(catalog, EXPIRY_KIND, &at));)
        if (*expiry_decode(record).error)
            in->expiry_error = expiry_decode(record).error;

    const char *config_error = c->manager->scheduler->config_error.text;
    in->config_error = *config_error && !backup_pause_is_on(catalog) ? config_error : NULL;
}

/* ---- the first backups ---- */

/* The backup of a clone also has the data of its bases. */
static uint64_t estimate_data_bytes(const struct managed_volume *v)
{
    const struct manager *m = v->manager;
    uint64_t size_bytes = v->first.membership.size_blocks * BLOCK_SIZE, bytes = 0;

    for (unsigned depth = 0; v && group_reports(&v->first) && depth <= CLONE_DEPTH_MAX; depth++) {
        bytes += inventory_volume_space(m->inventory, group_reports(&v->first)).used_bytes;
        v = managed_needs_base(v) ? managed_peek(m, managed_label(v)->base.group) : NULL;
    }
    return min_u64(bytes, size_bytes);
}

static bool has_backup_in(const json_t *records, const char *target)
{
    for (size_t i = 0; i < json_array_size(records); i++) {
        struct schedule s = schedule_decode(json_array_get(records, i));
        if (strcmp(s.target, target) == 0 && !s.target_s)
            return true;
    }
    return false;
}

json_t *coverage_describe_first_backups(const struct manager *m)
{
    struct coverage c = coverage_begin(m);
    const struct managed_volume *v;
    struct schedule settings;
    uint64_t n = 0, bytes = 0;
    if (!c.default_backs_up || !template_read(m->term.catalog, c.template, &settings))
        return json_null();

    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        const json_t *records = records_of(&c, v);
        if (!default_schedule_is_wanted(v, records) || has_backup_in(records, settings.target))
            continue;
        n++;
        bytes += estimate_data_bytes(v);
    }

    coverage_free(&c);
    return json_pack("{sI sI}", "volumes", (json_int_t)n, "data_bytes", (json_int_t)bytes);
}
