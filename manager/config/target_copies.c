/* SPDX-License-Identifier: Apache-2.0 */
/* See target_copies.h. A new leader knows nothing about the targets, and runs one job for each.
 * That job writes nothing if the target is up to date. */
#include "manager/config/target_copies.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "manager/config/document.h"
#include "manager/schedule/scheduler.h"

#define CHECK_NS (10 * NS_PER_S)
#define RETRY_NS (60 * NS_PER_S)

struct target_copy {
    json_t *request; /* Of its job. */
    json_t *saved;   /* The document at the start of the last job, or NULL after a failure. */
    struct backup_job *job;
    uint64_t retry_ns;
    struct why failure; /* Of the last job, or "". */
};

struct target_copies {
    struct target_copy *at;
    size_t n;
    uint64_t check_ns;
};

/* Only a backup may begin a target, so a schedule counts from its first backup on. Returns an
 * object that maps each target to the request of its job. */
static json_t *list_targets(const struct catalog *c)
{
    json_t *requests = json_object();
    const json_t *record;
    struct schedule s;
    for (struct catalog_cursor at = {0}; (record = catalog_next(c, SCHEDULE_KIND, &at));)
        if (schedule_read(record, &s) && *s.target && !s.target_s &&
            !json_object_get(requests, s.target))
            json_object_set_new(requests, s.target,
                                schedule_backup_request(&s, BACKUP_SAVE_CONFIG));
    return requests;
}

static void clear(struct manager *m, struct target_copy *copy)
{
    if (copy->job)
        backup_job_release(&m->scheduler->jobs, copy->job);
    json_decref(copy->request);
    json_decref(copy->saved);
}

/* Makes the list match the targets of the schedules. */
static void follow_schedules(struct manager *m, struct target_copies *all)
{
    json_auto_t *requests = list_targets(m->term.catalog);
    size_t n_kept = 0;
    for (size_t i = 0; i < all->n; i++) {
        struct target_copy *copy = &all->at[i];
        const char *target = json_text(copy->request, "target");
        if (!json_equal(copy->request, json_object_get(requests, target))) {
            clear(m, copy);
            continue;
        }
        json_object_del(requests, target);
        all->at[n_kept++] = *copy;
    }

    const char *target;
    json_t *request;
    all->n = n_kept;
    json_object_foreach(requests, target, request) {
        all->at = must_realloc(all->at, (all->n + 1) * sizeof *all->at);
        all->at[all->n++] = (struct target_copy){.request = json_incref(request)};
    }
}

static void take_outcome(struct manager *m, struct target_copy *copy)
{
    bool has_failed = copy->job->state != BACKUP_DONE;
    if (has_failed && !*copy->failure.text)
        log_warning("cannot save the configuration in %s: %s", json_text(copy->request, "target"),
                    copy->job->why.text);

    copy->failure.text[0] = '\0';
    if (has_failed) {
        why_set(&copy->failure, "%s (%s)", json_text(copy->request, "target"), copy->job->why.text);
        json_decref(copy->saved);
        copy->saved = NULL;
        copy->retry_ns = manager_now(m) + RETRY_NS;
    }

    backup_job_release(&m->scheduler->jobs, copy->job);
    copy->job = NULL;
}

void target_copies_tick(struct manager *m)
{
    if (!m->target_copies)
        m->target_copies = must_calloc(1, sizeof *m->target_copies);

    struct target_copies *all = m->target_copies;
    if (manager_now(m) < all->check_ns || backup_pause_is_on(m->term.catalog))
        return;

    /* At the start of a term, the disks may not have reported all volumes yet. */
    bool is_first = !all->check_ns;
    all->check_ns = manager_now(m) + CHECK_NS;
    if (is_first)
        return;

    follow_schedules(m, all);
    m->scheduler->config_error.text[0] = '\0';
    json_auto_t *document = all->n > 0 ? config_export_with_identities(m) : NULL;
    for (size_t i = 0; i < all->n; i++) {
        struct target_copy *copy = &all->at[i];
        if (copy->job && backup_job_has_ended(copy->job))
            take_outcome(m, copy);
        if (*copy->failure.text)
            m->scheduler->config_error = copy->failure;
        if (copy->job || manager_now(m) < copy->retry_ns || json_equal(copy->saved, document))
            continue;

        json_decref(copy->saved);
        copy->saved = json_incref(document);
        copy->job = backup_job_add(&m->scheduler->jobs, json_incref(copy->request),
                                   BACKUP_SCHEDULED | BACKUP_ADMITTED);
    }
}

void target_copies_abort(struct manager *m)
{
    struct target_copies *all = m->target_copies;
    if (!all)
        return;

    for (size_t i = 0; i < all->n; i++)
        clear(m, &all->at[i]);
    free(all->at);
    free(all);
    m->target_copies = NULL;
}
