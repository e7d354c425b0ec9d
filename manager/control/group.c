/* SPDX-License-Identifier: Apache-2.0 */
/* The leader's knowledge of one group: its membership, its move and its commands in flight. */
#include "manager/control/control.h"

void group_init(struct managed_group *g, struct managed_volume *v, uint64_t id)
{
    *g = (struct managed_group){.manager = v->manager, .volume = v, .id = id};
    g->settled_ns = manager_now(g->manager);
    list_init(&g->changes);
}

void group_cancel_commands(struct managed_group *g)
{
    while (!list_empty(&g->changes)) {
        struct change *c = container_of(g->changes.next, struct change, link);
        change_cancel(c);
        c->done(c, -ECANCELED);
    }
    if (g->n_creates || g->n_member_commands)
        rpc_cancel(g->manager->rpc, g);
    g->manager->term.n_member_commands -= g->n_member_commands;
    g->n_member_commands = 0;
}

struct managed_group *groups_next(const struct manager *m, uint32_t *cursor)
{
    struct managed_volume *v = managed_next(m, cursor);
    return v ? &v->first : NULL;
}

struct inventory_group *group_reports(const struct managed_group *g)
{
    return inventory_find_group(g->manager->inventory, g->id);
}

void group_learn(struct managed_group *g, const struct membership *committed)
{
    if (committed->n_voters == 0 ||
        (g->membership.n_voters && !membership_is_later(committed, &g->membership)))
        return;
    const struct label *was = &g->membership.label, *is = &committed->label;
    if (was->job != is->job || was->rollback_from != is->rollback_from) {
        memset(&g->volume->progress, 0, sizeof g->volume->progress);
        g->volume->progress.moved_ns = manager_now(g->manager);
    }
    g->membership = *committed;
    g->confirmed = false;
    g->surveyed_until_ns = 0;
    g->settled_ns = manager_now(g->manager);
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

/* The removal of a member does not count. It is safe at any time, and a bad disk may delay it. */
bool group_is_busy(const struct managed_group *g)
{
    return g->volume->n_jobs || g->n_creates || !list_empty(&g->changes);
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

struct requested_move group_move(const struct managed_group *g)
{
    json_t *move = json_object_get(managed_record(g->volume), "move");
    return (struct requested_move){move != NULL, identity_from_json(json_object_get(move, "from")),
                                   identity_from_json(json_object_get(move, "to"))};
}
