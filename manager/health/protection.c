/* SPDX-License-Identifier: Apache-2.0 */
/* The problems of schedules and of their targets, and the volumes without a backup.
 * manager/watch/coverage.c judges each schedule and each volume. */
#include "manager/health/health_internal.h"

#define DAY_S 86400u

struct schedule_counts health_check_schedules(const struct health_input *in, struct problems *p)
{
    struct schedule_counts counts = {.n = in->n_schedules};

    for (uint32_t i = 0; i < in->n_faults; i++) {
        const struct health_schedule *s = &in->faults[i];
        counts.n_failed += s->has_failed;
        counts.n_overdue += !s->has_failed;

        problems_select(p, s->volume_id, s->volume);
        if (s->has_failed)
            problems_add(p, HEALTH_WARNING, "schedule_failed", "",
                         "Remove the cause. The schedule tries again by itself. " SEE_SCHEDULES
                         " for the error of each schedule. If a target is full, " SEE_BACKUPS
                         ", and let the schedule keep fewer backups.",
                         "the schedule %s of %s has failed: %s", s->name, s->volume, s->cause.text);
        else if (in->backups_are_paused)
            problems_add(p, HEALTH_WARNING, "schedule_overdue", "",
                         "Unless the original cluster still runs, " DO_RESUME_BACKUPS ".",
                         "the schedule %s of %s is overdue, and all backups are paused", s->name,
                         s->volume);
        else
            problems_add(p, HEALTH_WARNING, "schedule_overdue", "",
                         SEE_SCHEDULES ". If the schedule waits for a mirror, follow the advice "
                                       "for that mirror. If it does not catch up otherwise, choose "
                                       "a longer interval, a higher rate or a faster target.",
                         "the schedule %s of %s is overdue: %s", s->name, s->volume, s->cause.text);
    }
    problems_select(p, 0, NULL);

    if (in->restore_is_unfinished)
        problems_add(p, HEALTH_WARNING, "restore_unfinished", "",
                     "Wait for the restore, or repeat it if it has ended. To go on without the "
                     "missing volumes, " DO_RESUME_BACKUPS ", which then has to be forced.",
                     "the restore of this cluster has not brought back all of its volumes");
    if (in->expiry_error)
        problems_add(p, HEALTH_WARNING, "expiry_failed", "",
                     "Remove the cause. The manager tries again by itself.",
                     "the expired backups of a destroyed volume cannot be deleted: %s",
                     in->expiry_error);
    if (in->config_error)
        problems_add(p, HEALTH_WARNING, "config_not_saved", "",
                     "Remove the cause. The manager tries again each minute. Until then, a restore "
                     "of the cluster may lack the latest changes.",
                     "the configuration cannot be saved in %s", in->config_error);
    return counts;
}

/* ---- the managers' tests of the targets ---- */

/* Returns NULL unless the manager has tested the same target with the same key file. */
static const struct tested_place *find_test(const struct inventory_node *manager,
                                            const struct tested_place *like)
{
    for (size_t i = 0; manager->up && i < manager->status.n_tested; i++) {
        const struct tested_place *t = &manager->status.tested[i];
        if (strcmp(t->target, like->target) == 0 && strcmp(t->key_file, like->key_file) == 0)
            return t;
    }
    return NULL;
}

/* A backup that no manager sees was deleted, which the leader tells its schedule. Two keys can both
 * pass their tests only while the target has no backup yet, and the leader's key would then decide.
 */
static struct why compare_tests(const struct inventory *inv, const struct tested_place *own)
{
    struct why why = {""};
    for (uint32_t i = 0; i < inv->managers.n; i++) {
        const struct inventory_node *other = inv->managers.at[i];
        const struct tested_place *t = find_test(other, own);
        if (!t || *t->error)
            continue;

        if (other->status.leads && strcmp(t->key_id, own->key_id) != 0)
            why_set(&why, "its key file %s has another key than that on the host %s", own->key_file,
                    other->node.host);
        else if (own->lacks_backup && t->has_backup)
            why_set(&why,
                    "it lacks the newest backup there, which the host %s sees, so the two hosts "
                    "have different places under this name",
                    other->node.host);
    }
    return why;
}

void health_check_targets(const struct health_input *in, struct problems *p)
{
    const struct inventory *inv = in->inventory;
    for (uint32_t i = 0; i < inv->managers.n; i++) {
        const struct inventory_node *m = inv->managers.at[i];
        for (size_t k = 0; m->up && !inventory_is_removed(m) && k < m->status.n_tested; k++) {
            const struct tested_place *t = &m->status.tested[k];
            struct why difference = compare_tests(inv, t);
            const char *cause = *t->error ? t->error : difference.text;
            if (*cause)
                problems_add(p, HEALTH_WARNING, "manager_cannot_back_up", m->node.host,
                             "Give the host of each manager the same key file, and the same share "
                             "or credentials (docs/guide/backup.md). Otherwise backups fail "
                             "while this manager leads. It repeats its test by itself.",
                             "the manager on this host cannot make backups in %s: %s", t->target,
                             cause);
        }
    }
}

/* ---- backups ---- */

static void check_backup(const struct health_input *in, uint64_t id, const char *name,
                         struct backup_counts *counts, struct problems *p)
{
    struct health_backup b = in->backup_of(in->user, id);
    counts->n += b.state != COVERAGE_LEFT_OUT;
    counts->by_state[b.state]++;
    if (b.state == COVERAGE_RECENT)
        counts->oldest_s = max_u64(counts->oldest_s, b.age_s);
    if (b.state != COVERAGE_MISSING)
        return;

    counts->example = counts->example ? counts->example : name;
    if (!in->expects_backups)
        return;

    problems_select(p, id, name);
    problems_add(p, HEALTH_WARNING, "backup_missing", "",
                 SEE_SCHEDULES ". Repair the volume's schedule, or give it a target, because a "
                               "volume with a schedule of its own does not follow the default one. "
                               "If the volume needs no backups, " DO_OPT_A_VOLUME_OUT ".",
                 "there is no recent backup");
}

struct backup_counts health_check_backups(const struct health_input *in, struct problems *p)
{
    const struct inventory *inv = in->inventory;
    struct backup_counts counts = {0};
    if (!in->backup_of)
        return counts;

    for (uint32_t i = 0; i < inv->n_groups; i++)
        if (health_is_volume(in, inv->groups[i]))
            check_backup(in, inv->groups[i]->id, inv->groups[i]->membership.label.name, &counts, p);
    for (uint32_t i = 0; i < in->n_missing; i++)
        check_backup(in, in->missing[i].id, in->missing[i].name, &counts, p);

    problems_select(p, 0, NULL);
    return counts;
}

/* A backup of a daily or a weekly schedule can be older than a day without being late. The sentence
 * then names the days that cover all backups that it counts. */
static json_t *summarize(const struct backup_counts *counts)
{
    uint64_t n_days = (counts->oldest_s + DAY_S - 1) / DAY_S;
    uint64_t n_recent = counts->by_state[COVERAGE_RECENT];
    uint64_t n_waiting = counts->by_state[COVERAGE_WAITING];
    uint64_t n_opted_out = counts->by_state[COVERAGE_OPTED_OUT];
    char span[32] = "day", waiting[64] = "", opted_out[64] = "";

    if (n_days > 1)
        snprintf(span, sizeof span, "%" PRIu64 " days", n_days);
    if (n_waiting > 0)
        snprintf(waiting, sizeof waiting, "; %" PRIu64 " %s for the first one", n_waiting,
                 n_waiting == 1 ? "waits" : "wait");
    if (n_opted_out > 0)
        snprintf(opted_out, sizeof opted_out, "; %" PRIu64 " %s opted out", n_opted_out,
                 n_opted_out == 1 ? "has" : "have");

    return json_sprintf("%" PRIu64 " of %" PRIu64 " %s a backup from the last %s%s%s", n_recent,
                        counts->n, counts->n == 1 ? "volume has" : "volumes have", span, waiting,
                        opted_out);
}

static const char *const state_names[N_COVERAGE_STATES] = {[COVERAGE_LEFT_OUT] = "left_out",
                                                           [COVERAGE_RECENT] = "recent",
                                                           [COVERAGE_WAITING] = "waiting",
                                                           [COVERAGE_OPTED_OUT] = "opted_out",
                                                           [COVERAGE_MISSING] = "missing"};

json_t *health_describe_backups(const struct backup_counts *counts)
{
    json_t *o = json_pack("{so}", "message", summarize(counts));
    json_put_count(o, "volumes", counts->n);
    for (enum coverage_state state = COVERAGE_RECENT; state < N_COVERAGE_STATES; state++)
        json_put_count(o, state_names[state], counts->by_state[state]);
    return o;
}

void health_add_backup(const struct health_input *in, uint64_t id, json_t *volume)
{
    if (!in->backup_of)
        return;

    struct health_backup b = in->backup_of(in->user, id);
    json_put_text(volume, "backup_state", state_names[b.state]);
    if (b.has_age)
        json_put_count(volume, "backup_age_seconds", b.age_s);
}
