/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The holder's copy of its group's snapshot table (docs/internals/snapshots.md#commands).
 *
 * Only commands need the table, so it is fetched when the first of them does. A table of the
 * committed version is the same on all members, so any member may supply it.
 *
 * Invariant: the copy belongs to the current session. A recovery, which may use a version again,
 * begins a new session.
 */
#include "nbdserver/volume/group/session.h"

#include <stdlib.h>

#include "base/util/mark.h"

#define TABLE_COOKIE (UINT64_C(1) << 62)
#define ASK_INTERVAL_MIN_NS (4 * NS_PER_MS)

static void replace(struct group_session *g, struct group_table *table)
{
    free(g->snapshot_table.copy);
    g->snapshot_table = (struct snapshot_table_cache){.copy = table};
}

void snapshot_table_forget(struct group_session *g)
{
    replace(g, NULL);
}

/* Asks all voters for the table. The request names the last chosen position, so that a voter that
 * has not learned of its commit yet can still answer. */
static void ask_members(struct group_session *g)
{
    const struct proposer *p = g->proposer;
    struct msg m = {.type = MSG_TABLE, .cookie = TABLE_COOKIE, .group = g->id};
    if (paxos_log_at(&p->log, p->chosen, &m.u.table.at.e))
        m.u.table.at.slot = p->chosen;
    for (uint32_t i = 0; i < g->n_links; i++) {
        m.target = g->link[i].member;
        if (members_has_link(g, i) && membership_has_voter(&g->membership, &m.target))
            replica_link_send(&g->link[i], &m);
    }
}

bool snapshot_table_fetch(struct group_session *g)
{
    struct snapshot_table_cache *t = &g->snapshot_table;
    uint64_t now = io_now(g->reactor);
    if (table_version(t->copy) == g->membership.label.table_version)
        return true;

    /* The request is repeated at growing intervals, because the members may be behind. */
    if (now >= t->ask_at_ns) {
        MARK("volume: the holder fetches the table");
        ask_members(g);
        t->interval_ns =
            min_u64(max_u64(2 * t->interval_ns, ASK_INTERVAL_MIN_NS), g->env->lease_ns);
        t->ask_at_ns = now + t->interval_ns;
    }

    if (!g->commands.timer.heap_index)
        timer_set(g->reactor, &g->commands.timer, t->ask_at_ns);
    return false;
}

bool snapshot_table_on_msg(struct group_session *g, const struct msg *m)
{
    if (m->type != MSG_TABLE_REPLY)
        return m->type == MSG_NACK && m->cookie == TABLE_COOKIE;

    const struct table_reply *r = m->u.table_reply;
    const struct label *theirs = &r->membership.label, *ours = &g->membership.label;
    if (r->status == SOURCE_OK && theirs->recoveries == g->recoveries &&
        theirs->table_version == ours->table_version)
        replace(g, table_copy(table_reply_table(r)));
    return true;
}

void snapshot_table_apply(struct group_session *g, const struct table_change *change,
                          const struct log_pos *at)
{
    /* The copy must be the version just before this change, and the change must be committed. */
    if (change->verb != TABLE_KEEP && g->membership.slot == at->slot &&
        table_version(g->snapshot_table.copy) + 1 == g->membership.label.table_version)
        replace(g, table_apply(g->snapshot_table.copy, change, &g->membership, at));
}
