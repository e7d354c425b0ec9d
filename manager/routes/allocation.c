/* SPDX-License-Identifier: Apache-2.0 */
/* Plans and creates the groups of a new span, for a new volume or for its growth (W14).
 *
 * Invariants:
 * - No follower is created before a majority of its root exists.
 * - The caller goes on only if every group has a majority. manager/control/reconcile.c removes what
 *   a failed job leaves behind.
 * - Beside a witness, each copy exists or can still be created (T13). */
#include <stdlib.h>

#include "base/util/units.h"
#include "manager/routes/routes.h"

#define GROUPS_CREATED_AT_ONCE 64u

/* ---- planning ---- */

void allocation_end(struct api_job *job)
{
    struct allocation *a = job->allocation;
    if (!a)
        return;
    for (uint32_t i = 0; i < a->n_sent; i++)
        if (a->group[i].n_pending > 0)
            rpc_cancel(job->manager->rpc, &a->group[i]);
    free(a->group);
    free(a);
    job->allocation = NULL;
}

static unsigned count_voters(const struct allocation *a)
{
    return plan_count_voters(a->root.label.n_replicas);
}

static bool needs_all_copies(const struct allocation *a)
{
    return count_voters(a) > a->root.label.n_replicas;
}

static int place(struct allocation *a, const struct move_survey *s)
{
    struct manager *m = a->job->manager;
    uint32_t(*disks)[MEMBERS_MAX] = calloc_must(a->n_groups, sizeof *disks);
    int err = plan_place_span(&s->input, &a->root, disks);
    a->group = calloc_must(a->n_groups, sizeof *a->group);
    for (uint32_t i = 0; err == 0 && i < a->n_groups; i++) {
        struct new_group *g = &a->group[i];
        g->allocation = a;
        for (unsigned k = 0; k < count_voters(a); k++) {
            const struct plan_disk *d = &s->disks[disks[i][k]];
            g->voter[k] =
                draw_member_identity(m, &m->inventory->disks.at[disks[i][k]]->node.identity,
                                     k == a->root.label.n_replicas);
            g->is_skipped[k] = d->state != PLAN_DISK_UP || d->condition != PLAN_DISK_SOUND;
            a->is_degraded |= g->is_skipped[k];
            if (g->is_skipped[k] && founder_reserve(m, &g->voter[k]) < 0)
                err = -EDQUOT;
        }
    }
    free(disks);
    return err;
}

/* Without this, requests that arrive together would all be given the same room. */
static void count_unreported(const struct allocation *a, struct move_survey *s)
{
    const struct inventory *inv = a->job->manager->inventory;
    for (uint32_t i = 0; a->job->volume && i < a->n_groups; i++) {
        uint64_t id = a->first_group + i;
        const struct inventory_group *reports = inventory_find_group(inv, id);
        for (unsigned k = 0; k < count_voters(a); k++) {
            const struct uuid *voter = &a->group[i].voter[k];
            const struct inventory_node *disk = inventory_find_node(inv, voter);
            if (disk && disk->n_shards > 0 && !(reports && inventory_find_member(reports, voter)))
                s->disks[disk->index].shard[shard_of_group(id, disk->n_shards)].groups++;
        }
    }
}

int allocation_plan(struct api_job *job, const struct membership *root)
{
    struct manager *m = job->manager;
    struct move_survey s;
    struct span span;
    allocation_end(job);
    struct allocation *a = job->allocation = calloc_must(1, sizeof *a);
    *a = (struct allocation){
        .job = job, .root = *root, .fewest_created = plan_count_voters(root->label.n_replicas)};
    move_survey_take(m, &s);
    list_for_each(l, &m->jobs) {
        const struct allocation *other = container_of(l, struct api_job, link)->allocation;
        if (other && other->n_groups > 0)
            count_unreported(other, &s);
    }
    int err = plan_span(&s.input, m->span_bounds, &root->label, root->size_blocks, &span);
    if (err == 0) {
        struct span *last = a->root.label.span;
        for (; last->first_group; last++)
            a->first_index += span_n_groups(last);
        *last = span;
        last->first_group = a->first_group = draw_group_id(m);
        a->n_groups = span_n_groups(last);
        err = place(a, &s);
    }
    move_survey_free(&s);
    return err;
}

void job_refuse_two_copies(struct api_job *job, const char *disk_class)
{
    job_fail(
        job, 409, "too_few_hosts",
        "there are too few hosts: 2 replicas need disks%s%s on two hosts and a witness on a third; "
        "start the hosts, add a small one with `qbd cluster join --witness`, or choose 1 replica",
        *disk_class ? " of the class " : "", disk_class);
}

void allocation_refuse(struct api_job *job, int err)
{
    const struct label *label = &job->allocation->root.label;
    unsigned n = label->n_replicas;
    bool is_new = job->allocation->first_index == 0;
    if (err == -EFBIG)
        job_fail(job, 400, "invalid", "it can have at most %s",
                 size_text(plan_size_max_blocks(label) * BLOCK_SIZE).s);
    else if (err == -EDQUOT)
        job_fail(job, 507, "no_space", "the catalog is full; delete unused volumes");
    else if (err == -ENODEV && n == 2)
        job_refuse_two_copies(job, label->disk_class);
    else if (err == -ENODEV && label->disk_class[0])
        job_fail(job, 409, "too_few_hosts",
                 "too few hosts or racks have a usable disk of the class %s for %u replica%s; see "
                 "`qbd disk list`",
                 label->disk_class, n, n == 1 ? "" : "s");
    else if (err == -ENODEV)
        job_fail(
            job, 409, "too_few_hosts",
            "it needs disks on %u hosts, most of them usable, and there are too few hosts; add or "
            "start hosts%s",
            n, is_new ? ", or choose fewer --replicas" : "");
    else if (err == -EMFILE)
        job_fail(
            job, 507, "no_space",
            "the disks have no room for %u more part%s of volumes; add a disk or delete volumes",
            job->allocation->n_groups, job->allocation->n_groups == 1 ? "" : "s");
    else
        job_fail(job, 507, "no_space",
                 "too few disks have room (a disk takes no new volume when it is %u %% full); add "
                 "a disk or delete volumes",
                 plan_fill_max_percent(
                     &(struct plan_group){.is_new_clone = label->flags & LABEL_CLONE}));
}

/* ---- creating ---- */

struct membership allocation_membership(const struct allocation *a, uint32_t i)
{
    uint32_t index = a->first_index + i;
    struct membership m = index == 0 ? a->root : layout_found_follower(&a->root.label, index);
    m.n_voters = count_voters(a);
    memcpy(m.voter, a->group[i].voter, sizeof m.voter);
    return m;
}

static void on_reported(void *user)
{
    struct api_job *job = user;
    job->allocation->done(job);
}

/* The status would call a listed follower missing until a disk has reported it. */
static void finish(struct allocation *a)
{
    struct manager *m = a->job->manager;
    for (uint32_t i = 0; i < a->n_groups; i++)
        group_get(a->job->volume, a->first_group + i)->settled_ns = manager_now(m);
    if (a->first_index + a->n_groups > 1)
        collector_refresh(m->collector, COLLECT_ROWS, on_reported, a->job);
    else
        a->done(a->job);
}

static void fail(const struct new_group *g)
{
    struct api_job *job = g->allocation->job;
    if (g->error == -ENOSPC)
        job_fail(job, 507, "no_space", "the disks have no room for it; add a disk");
    else
        job_fail(job, 503, "unavailable", "only %u of %u disks created %s (%s); try again",
                 g->n_created, count_voters(g->allocation),
                 g->allocation->first_index == 0 ? "it" : "a new part of it", error_text(g->error));
}

static void send_more(struct allocation *a);

/* M7: a failed CREATE is not repeated. A majority suffices, and healing replaces the others. */
static void on_member_created(void *user, const struct rpc_result *result)
{
    struct new_group *g = user;
    struct allocation *a = g->allocation;
    int err = member_result(result);
    bool had_majority = has_quorum(count_voters(a), g->n_created);
    g->n_created += err == 0;
    g->error = err && g->error != -ENOSPC ? err : g->error; /* A retry finds no more room. */
    bool has_majority = has_quorum(count_voters(a), g->n_created);
    a->n_majorities += has_majority && !had_majority;
    send_more(a);
    if (--g->n_pending > 0)
        return;
    a->fewest_created = (unsigned)min_u64(a->fewest_created, g->n_created);
    if (!has_majority || (needs_all_copies(a) && g->lacks_copy))
        fail(g);
    else if (++a->n_answered == a->n_groups)
        finish(a);
}

static void on_copy_created(void *user, const struct rpc_result *result)
{
    struct new_group *g = user;
    g->lacks_copy |= member_result(result) < 0;
    on_member_created(g, result);
}

/* A group with a majority makes way for the next, so that a dead disk costs only one timeout. */
static void send_more(struct allocation *a)
{
    uint32_t at_once = a->first_index + a->n_majorities == 0 ? 1 : GROUPS_CREATED_AT_ONCE;
    for (; a->n_sent < a->n_groups && a->n_sent - a->n_majorities < at_once; a->n_sent++) {
        struct new_group *g = &a->group[a->n_sent];
        struct membership founding = allocation_membership(a, a->n_sent);
        uint64_t id = a->first_group + a->n_sent;
        group_learn(group_get(a->job->volume, id), &founding);
        for (unsigned i = 0; i < founding.n_voters; i++) {
            MARK_IF(g->is_skipped[i], "manager: a volume starts degraded");
            if (g->is_skipped[i])
                continue;
            g->n_pending++;
            member_send_create(
                a->job->manager, id, &founding, &g->voter[i],
                member_is_witness(&g->voter[i]) ? on_member_created : on_copy_created, g);
        }
    }
}

void allocation_create(struct api_job *job, job_step_fn *done)
{
    because(&job->why, "its disks have not answered in time");
    job->allocation->done = done;
    send_more(job->allocation);
}

/* ---- growth ---- */

static void on_growth_created(struct api_job *job)
{
    job->allocation->is_created = true;
}

static void create_growth(void *job, int err)
{
    assert(err == 0); /* All jobs end before the catalog is closed. */
    allocation_create(job, on_growth_created);
}

static void plan_growth(void *user)
{
    struct api_job *job = user;
    struct membership root = job->allocation->root;
    const char *doubt = rule_doubt_spans(job->volume);
    int err = doubt ? 0 : allocation_plan(job, &root);
    if (doubt)
        job_fail(job, 503, "unavailable", "%s", doubt);
    else if (err < 0)
        allocation_refuse(job, err);
    else /* The catalog may have a new record of a skipped voter. */
        catalog_sync(job->manager->term.catalog, create_growth, job);
}

/* W14: at any other version, some leader may already have dropped the new groups. */
static bool may_list(const struct allocation *a, const struct label *root)
{
    return root->table_version == a->root.label.table_version &&
           root->recoveries == a->root.label.recoveries &&
           layout_count_groups(root) == a->first_index;
}

/* The change stays the volume's active one meanwhile, so no snapshot makes the growth begin anew.
 */
int allocation_cover(struct api_job *job, struct membership *wanted)
{
    const struct allocation *a = job->allocation;
    if (wanted->size_blocks <= layout_of(job->volume->id, &wanted->label).n_blocks) {
        /* The delayed command of an earlier request may have listed a span. The work on this one
         * must not go on, because its failure would end a request that succeeds. */
        collector_cancel(job->manager->collector, job);
        catalog_cancel(job->manager->term.catalog, job);
        allocation_end(job);
        return 0;
    }
    if (a && a->is_created && may_list(a, &wanted->label)) {
        MARK("manager: a volume gets a further span");
        memcpy(wanted->label.span, a->root.label.span, sizeof wanted->label.span);
        return 0;
    }
    if (!a || a->is_created) {
        allocation_end(job);
        job->allocation = calloc_must(1, sizeof *job->allocation);
        job->allocation->root = *wanted;
        collector_refresh(job->manager->collector, COLLECT_ROWS, plan_growth, job);
    }
    return change_refuse(&job->change, -EAGAIN, "the disks have not created its new parts in time");
}
