/* SPDX-License-Identifier: Apache-2.0 */
/* Plans and creates the groups of a new span, for a new volume or for its growth (W14).
 *
 * Invariants:
 * - No further group is created before a majority of its lead group exists.
 * - The caller continues only if every group has a majority. manager/control/reconcile.c removes
 * what a failed operation leaves behind.
 * - Beside a witness or in a coded group, each voter with data exists or can still be created
 * (T13). */
#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/units.h"
#include "manager/api/operation.h"

#define GROUPS_CREATED_AT_ONCE 64u

/* ---- planning ---- */

void allocation_end(struct operation *op)
{
    struct allocation *a = op->allocation;
    if (!a)
        return;

    for (uint32_t i = 0; i < a->n_sent; i++)
        if (a->group[i].n_pending > 0)
            rpc_cancel(op->manager->rpc, &a->group[i]);

    free(a->group);
    free(a);
    op->allocation = NULL;
}

static unsigned count_voters(const struct allocation *a)
{
    return plan_count_voters(a->lead.label.n_replicas);
}

static bool needs_all_copies(const struct allocation *a)
{
    return count_voters(a) > a->lead.label.n_replicas || label_is_coded(&a->lead.label);
}

static enum member_position position_of_voter(const struct allocation *a, unsigned k)
{
    if (label_is_coded(&a->lead.label))
        return POSITION_FIRST_BLOCK + k;
    return k == a->lead.label.n_replicas ? POSITION_WITNESS : POSITION_COPY;
}

static bool is_usable(const struct plan_disk *d)
{
    return d->state == PLAN_DISK_UP && d->condition == PLAN_DISK_SOUND;
}

static bool is_full(const struct plan_disk *d, uint64_t group)
{
    return d->n_shards > 0 &&
           !space_admits(&d->shard[shard_of_group(group, d->n_shards)], SPACE_FOR_WRITES);
}

/* A full disk is treated like one that is away, unless the group needs it for a majority. */
static bool skips_full_disks(const struct allocation *a, const struct moves_state *s,
                             const uint32_t *disks, uint64_t group)
{
    unsigned n = 0;
    for (unsigned k = 0; k < count_voters(a); k++)
        n += is_usable(&s->disks[disks[k]]) && !is_full(&s->disks[disks[k]], group);
    return membership_is_majority(count_voters(a), n);
}

/* Chooses the disks and the identities of the voters for each group of the span. */
static int place(struct allocation *a, const struct moves_state *s)
{
    struct manager *m = a->op->manager;
    uint32_t(*disks)[MEMBERS_MAX] = must_calloc(a->n_groups, sizeof *disks);
    int err = plan_place_span(&s->input, &a->lead, disks);

    a->group = must_calloc(a->n_groups, sizeof *a->group);
    for (uint32_t i = 0; err == 0 && i < a->n_groups; i++) {
        struct new_group *g = &a->group[i];
        bool skips_full = skips_full_disks(a, s, disks[i], a->first_group + i);
        g->allocation = a;
        for (unsigned k = 0; k < count_voters(a); k++) {
            const struct plan_disk *d = &s->disks[disks[i][k]];
            g->voter[k] = member_draw_identity(
                m, &m->inventory->disks.at[disks[i][k]]->node.identity, position_of_voter(a, k));

            g->is_skipped[k] = !is_usable(d) || (skips_full && is_full(d, a->first_group + i));
            a->is_degraded |= g->is_skipped[k];

            /* M25: a voter whose disk is away or full is created later. */
            if (g->is_skipped[k] && founder_reserve(m, &g->voter[k]) < 0)
                err = -EDQUOT;
        }
    }

    free(disks);
    return err;
}

/* Counts the members of another request that no disk has reported yet. Without this, requests that
 * arrive together would all be given the same room. */
static void count_unreported(const struct allocation *a, struct moves_state *s)
{
    const struct inventory *inv = a->op->manager->inventory;
    for (uint32_t i = 0; a->op->volume && i < a->n_groups; i++) {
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

int allocation_plan(struct operation *op, const struct membership *lead)
{
    struct manager *m = op->manager;
    struct moves_state s;
    struct span span;
    allocation_end(op);

    struct allocation *a = op->allocation = must_calloc(1, sizeof *a);
    *a = (struct allocation){
        .op = op, .lead = *lead, .fewest_created = plan_count_voters(lead->label.n_replicas)};

    moves_collect_state(m, &s);
    s.input.ignores_fill = op->ignores_fill;
    list_for_each(l, &m->operations) {
        const struct allocation *other = container_of(l, struct operation, link)->allocation;
        if (other && other->n_groups > 0)
            count_unreported(other, &s);
    }

    /* A growth lists only the span, so this class does not reach the volume's label. */
    if (op->volume)
        TEXT_SET(a->lead.label.disk_class, classes_of_volume(op->volume));

    int err = plan_span(&s.input, m->span_bounds, &a->lead.label, lead->size_blocks, &span);
    if (err == 0) {
        /* Append the new span to those of the label. */
        struct span *last = a->lead.label.span;
        for (; last->first_group; last++)
            a->first_index += span_n_groups(last);
        *last = span;
        last->first_group = a->first_group = manager_draw_group_id(m);
        a->n_groups = span_n_groups(last);
        err = place(a, &s);
    }

    moves_free_state(&s);
    return err;
}

void allocation_refuse_two_copies(struct operation *op, const char *disk_class)
{
    operation_fail(op, 409, "too_few_hosts",
                   "there are too few hosts: 2 replicas need disks%s%s on two hosts and a witness "
                   "on a third; start the hosts, " DO_ADD_WITNESS ", or choose 1 replica",
                   *disk_class ? " of the class " : "", disk_class);
}

void allocation_refuse(struct operation *op, int err)
{
    const struct label *label = &op->allocation->lead.label;
    unsigned n = label->n_replicas;
    bool is_new = op->allocation->first_index == 0;

    if (err == -EFBIG)
        operation_fail(op, 400, "invalid", "it can have at most %s",
                       units_exact_size(plan_size_max_blocks(label) * BLOCK_SIZE).s);
    else if (err == -EDQUOT)
        operation_fail(op, 507, "no_space", "the catalog is full; delete unused volumes");
    else if (err == -ENODEV && label_is_coded(label))
        operation_fail(op, 409, "too_few_hosts",
                       "there are too few hosts: erasure coding needs disks for data%s%s on three "
                       "hosts, two of them usable; add or start hosts",
                       *label->disk_class ? " of the class " : "", label->disk_class);
    else if (err == -ENODEV && n == 2)
        allocation_refuse_two_copies(op, label->disk_class);
    else if (err == -ENODEV && label->disk_class[0])
        operation_fail(
            op, 409, "too_few_hosts",
            "too few hosts or racks have a usable disk of the class %s for %u replica%s; " SEE_DISKS
            ", and add disks or choose another class",
            label->disk_class, n, n == 1 ? "" : "s");
    else if (err == -ENODEV)
        operation_fail(
            op, 409, "too_few_hosts",
            "it needs disks on %u hosts, most of them usable, and there are too few hosts; add or "
            "start hosts%s",
            n, is_new ? ", or " DO_LOWER_REPLICAS : "");
    else if (err == -EMFILE)
        operation_fail(
            op, 507, "no_space",
            "the disks have no room for %u more part%s of volumes; add a disk or delete volumes",
            op->allocation->n_groups, op->allocation->n_groups == 1 ? "" : "s");
    else
        operation_fail(
            op, 507, "no_space",
            "too few disks%s%s have room (a disk takes no new volume when it is %u %% full); add "
            "a disk or delete volumes",
            *label->disk_class ? " of the class " : "", label->disk_class,
            space_limit_percent(plan_purpose_of_new(label->flags & LABEL_CLONE)));
}

/* ---- creating ---- */

struct membership allocation_membership(const struct allocation *a, uint32_t i)
{
    uint32_t index = a->first_index + i;
    struct membership m = index == 0 ? a->lead : layout_found_further(&a->lead.label, index);
    m.n_voters = count_voters(a);
    memcpy(m.voter, a->group[i].voter, sizeof m.voter);
    return m;
}

static void on_reported(void *user)
{
    struct operation *op = user;
    op->allocation->done(op);
}

/* The status would call a listed further group missing until a disk has reported it. */
static void finish(struct allocation *a)
{
    struct manager *m = a->op->manager;
    for (uint32_t i = 0; i < a->n_groups; i++)
        group_get(a->op->volume, a->first_group + i)->settled_ns = manager_now(m);

    if (a->first_index + a->n_groups > 1)
        collector_refresh(m->collector, COLLECT_ROWS, on_reported, a->op);
    else
        a->done(a->op);
}

static void fail(const struct new_group *g)
{
    struct operation *op = g->allocation->op;
    if (g->error == -ENOSPC)
        operation_fail(op, 507, "no_space", "the disks have no room for it; add a disk");
    else
        operation_fail(op, 503, "unavailable", "only %u of %u disks created %s (%s); try again",
                       g->n_created, count_voters(g->allocation),
                       g->allocation->first_index == 0 ? "it" : "a new part of it",
                       error_text(g->error));
}

static void send_more(struct allocation *a);

/* M7: a failed CREATE is not repeated. A majority suffices, and healing replaces the others. */
static void on_member_created(void *user, const struct rpc_result *result)
{
    struct new_group *g = user;
    struct allocation *a = g->allocation;
    int err = member_result(result);
    bool had_majority = membership_is_majority(count_voters(a), g->n_created);
    g->n_created += err == 0;
    g->error = err && g->error != -ENOSPC ? err : g->error; /* A retry finds no more room. */
    bool has_majority = membership_is_majority(count_voters(a), g->n_created);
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
    /* The lead group of a new volume needs its majority before any further group is created. */
    uint32_t at_once = a->first_index + a->n_majorities == 0 ? 1 : GROUPS_CREATED_AT_ONCE;
    for (; a->n_sent < a->n_groups && a->n_sent - a->n_majorities < at_once; a->n_sent++) {
        struct new_group *g = &a->group[a->n_sent];
        struct membership founding = allocation_membership(a, a->n_sent);
        uint64_t id = a->first_group + a->n_sent;
        group_learn(group_get(a->op->volume, id), &founding);

        for (unsigned i = 0; i < founding.n_voters; i++) {
            MARK_IF(g->is_skipped[i], "manager: a volume starts degraded");
            if (g->is_skipped[i])
                continue;
            g->n_pending++;
            member_send_create(
                a->op->manager, id, &founding, &g->voter[i],
                member_is_witness(&g->voter[i]) ? on_member_created : on_copy_created, g);
        }
    }
}

void allocation_create(struct operation *op, operation_step_fn *done)
{
    assert(op->volume && op->allocation->n_sent == 0);
    why_set(&op->why, "its disks have not answered in time");
    op->allocation->done = done;
    send_more(op->allocation);
}

/* ---- growth ---- */

static void on_growth_created(struct operation *op)
{
    op->allocation->is_created = true;
}

static void create_growth(void *op, int err)
{
    assert(err == 0); /* All operations end before the catalog is closed. */
    allocation_create(op, on_growth_created);
}

static void plan_growth(void *user)
{
    struct operation *op = user;
    struct membership lead = op->allocation->lead;
    const char *doubt = rule_doubt_spans(op->volume);
    int err = doubt ? 0 : allocation_plan(op, &lead);

    if (doubt)
        operation_fail(op, 503, "unavailable", "%s", doubt);
    else if (err < 0)
        allocation_refuse(op, err);
    else /* The catalog may have a new record of a skipped voter. */
        catalog_sync(op->manager->term.catalog, create_growth, op);
}

/* W14: new groups may be listed only at the version of the lead group's table for which they were
 * created. At any other version, some leader may already have dropped them. */
static bool may_list(const struct allocation *a, const struct label *lead)
{
    return lead->table_version == a->lead.label.table_version &&
           lead->recoveries == a->lead.label.recoveries &&
           layout_count_groups(lead) == a->first_index;
}

/* The change stays the volume's active one meanwhile, so no snapshot makes the growth begin
 * anew. */
int allocation_cover(struct operation *op, struct membership *wanted)
{
    const struct allocation *a = op->allocation;
    if (wanted->size_blocks <= layout_of(op->volume->id, &wanted->label).n_blocks) {
        /* The delayed command of an earlier request may have listed a span. The work on this span
         * must stop, because its failure would end a request that succeeds. */
        collector_cancel(op->manager->collector, op);
        catalog_cancel(op->manager->term.catalog, op);
        allocation_end(op);
        return 0;
    }

    if (a && a->is_created && may_list(a, &wanted->label)) {
        MARK("manager: a volume gets a further span");
        memcpy(wanted->label.span, a->lead.label.span, sizeof wanted->label.span);
        return 0;
    }

    /* Begin the growth, or begin it again if the created groups may no longer be listed. The change
     * repeats its attempts until the new groups exist. */
    if (!a || a->is_created) {
        allocation_end(op);
        op->allocation = must_calloc(1, sizeof *op->allocation);
        op->allocation->lead = *wanted;
        collector_refresh(op->manager->collector, COLLECT_ROWS, plan_growth, op);
    }

    return change_refuse(&op->change, -EAGAIN, "the disks have not created its new parts in time");
}
