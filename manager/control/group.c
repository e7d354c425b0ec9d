/* SPDX-License-Identifier: Apache-2.0 */
/* The leader's knowledge of one group: its membership, its move and its commands in flight. */
#include <stdlib.h>

#include "base/util/must.h"
#include "manager/control/control.h"

static void on_timer(struct timer *timer)
{
    struct managed_group *g = container_of(timer, struct managed_group, timer);
    g->manager->reconcile(g);
}

void group_init(struct managed_group *g, struct managed_volume *v, uint64_t id)
{
    *g = (struct managed_group){.manager = v->manager, .volume = v, .id = id, .timer.fn = on_timer};
    g->settled_ns = manager_now(g->manager);
    list_init(&g->changes);
}

struct managed_group *group_get(struct managed_volume *v, uint64_t id)
{
    struct hash *further_groups = &v->manager->term.further_groups;
    struct managed_group *g = id == v->id ? &v->first : hash_get(further_groups, id);
    if (g)
        return g;

    g = must_calloc(1, sizeof *g);
    group_init(g, v, id);
    g->index = LAYOUT_NO_INDEX;
    g->next = v->first.next;
    v->first.next = g;
    hash_put(further_groups, id, g);
    return g;
}

struct managed_group *group_peek(const struct manager *m, uint64_t id)
{
    struct managed_volume *v = managed_peek(m, id);
    return v ? &v->first : hash_get(&m->term.further_groups, id);
}

void group_notice(struct manager *m, uint64_t id)
{
    const struct inventory_group *reports = inventory_find_group(m->inventory, id);
    struct managed_group *g = group_peek(m, id);
    if (!g && reports)
        g = group_get(managed_get(m, label_volume(&reports->membership.label, id)), id);
    if (!g)
        return;

    group_follow_reports(g);
    group_wake(g, 0);
    if (!reports || !group_is_wanted(g)) /* The delay lets one check cover many further groups. */
        managed_wake(g->volume, RETRY_MIN_NS);
}

void group_wake(struct managed_group *g, uint64_t delay_ns)
{
    g->described_until_ns = 0;
    manager_wake(g->manager, &g->timer, manager_now(g->manager) + delay_ns);
}

bool group_is_wanted(const struct managed_group *g)
{
    return g->index != LAYOUT_NO_INDEX && g->membership.n_voters > 0 &&
           managed_is_wanted(g->volume);
}

struct part_name group_name(const struct managed_group *g)
{
    struct layout own = layout_of(g->id, &g->membership.label);
    return layout_part_name(managed_name(g->volume),
                            g->index == LAYOUT_NO_INDEX ? layout_index(&own, g->id) : g->index);
}

uint32_t groups_count(const struct manager *m)
{
    return m->term.volumes.n + m->term.further_groups.n;
}

struct managed_group *groups_next(const struct manager *m, uint32_t *cursor)
{
    struct managed_volume *v = managed_next(m, cursor);
    struct managed_group *g = v ? &v->first : NULL;
    while (!g && *cursor - m->term.volumes.cap < m->term.further_groups.cap)
        g = m->term.further_groups.slot[(*cursor)++ - m->term.volumes.cap].value;
    return g;
}

struct inventory_group *group_reports(const struct managed_group *g)
{
    return inventory_find_group(g->manager->inventory, g->id);
}

const struct inventory_member *group_members(const struct managed_group *g)
{
    const struct inventory_group *reports = group_reports(g);
    return reports ? reports->members : NULL;
}

/* A recovered lead group may list fewer groups than before. With encrypt-data off, a forged label
 * may list the catalog, which must not be moved or deleted with that volume. */
static void index_further_groups(struct managed_volume *v)
{
    struct layout layout = layout_of(v->id, managed_label(v));
    for (uint32_t i = 1; i < layout.n_groups; i++)
        if (layout_group(&layout, i) != v->manager->term.group)
            group_get(v, layout_group(&layout, i));

    for (struct managed_group *g = v->first.next; g; g = g->next) {
        g->index = layout_index(&layout, g->id);
        group_wake(g, 0);
    }
}

void group_learn(struct managed_group *g, const struct membership *committed)
{
    if (committed->n_voters == 0 ||
        (g->membership.n_voters && !membership_is_later(committed, &g->membership)))
        return;

    const struct label *was = &g->membership.label, *is = &committed->label;
    bool has_new_spans = g->index == 0 && memcmp(was->span, is->span, sizeof is->span) != 0;

    /* The record of a requested move ends when no group of the volume votes on that disk. */
    if (g->index > 0 && !membership_same_voters(&g->membership, committed) &&
        g->volume->record.move.exists)
        managed_wake(g->volume, 0);

    /* Another flatten or rollback has begun, or the last one has ended. */
    if (g->index == 0 && (was->rewrite != is->rewrite || was->rollback_from != is->rollback_from)) {
        memset(&g->volume->progress, 0, sizeof g->volume->progress);
        g->volume->progress.moved_ns = manager_now(g->manager);
    }

    g->membership = *committed;
    g->confirmed = false;
    g->described_until_ns = 0;
    g->settled_ns = manager_now(g->manager);

    if (has_new_spans)
        index_further_groups(g->volume);
    member_create_listed(g);
}

/* The inventory withdraws a membership if its only source turns out to have diverged. A reply from
 * a holder therefore overrides the reports only until they have had time to catch up. */
void group_follow_reports(struct managed_group *g)
{
    const struct manager *m = g->manager;
    const struct inventory_group *reports = group_reports(g);
    if (!reports || memcmp(&g->membership, &reports->membership, sizeof reports->membership) == 0)
        return;

    if (!g->confirmed && manager_now(m) - g->settled_ns > m->timing.command_ns)
        g->membership.n_voters = 0;
    group_learn(g, &reports->membership);
}

/* The removal of a member does not count. It is safe at any time, and a bad disk may delay it.
 * A request does not keep a listed further group from healing, because it may be waiting for
 * that. */
bool group_is_busy(const struct managed_group *g)
{
    bool has_operation = g->volume->n_operations && (g->index == 0 || g->index == LAYOUT_NO_INDEX);
    return has_operation || g->n_creates || !list_empty(&g->changes);
}

bool group_votes_on(const struct managed_group *g, const struct uuid *disk)
{
    for (unsigned i = 0; i < g->membership.n_voters; i++)
        if (uuid_same_disk(&g->membership.voter[i], disk))
            return true;
    return false;
}

bool group_lists_disk(const struct managed_group *g, const struct uuid *disk)
{
    for (unsigned i = 0; i < g->membership.n_learners; i++)
        if (uuid_same_disk(&g->membership.learner[i], disk))
            return true;
    return group_votes_on(g, disk);
}
