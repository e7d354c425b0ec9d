/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The holder's copy of its group's table (docs/internals/snapshots.md#orders).
 *
 * Only orders need the table, so it is fetched when the first of them does. A table of the
 * committed version is the same on all members, so any member may supply it.
 *
 * Invariant: the copy belongs to the current session. A recovery, which may use a version again,
 * begins a new session.
 */
#include "nbdserver/volume/volume_internal.h"

#include <stdlib.h>

#include "base/util/mark.h"

#define TABLE_COOKIE (UINT64_C(1) << 62)
#define ASK_INTERVAL_MIN_NS (4 * NS_PER_MS)

static void replace(struct volume *v, struct group_table *table)
{
    free(v->table.copy);
    v->table = (struct volume_table){.copy = table};
}

void volume_table_forget(struct volume *v)
{
    replace(v, NULL);
}

static void ask_members(struct volume *v)
{
    const struct proposer *p = v->group[0].proposer;
    struct msg m = {.type = MSG_TABLE, .cookie = TABLE_COOKIE, .group = v->group[0].id};
    if (paxos_log_at(&p->log, p->chosen, &m.u.table.at.e))
        m.u.table.at.slot = p->chosen;
    for (uint32_t i = 0; i < v->n_links; i++) {
        m.target = v->link[i].member;
        if (volume_has_link(v, i) && membership_has_voter(&v->membership, &m.target))
            replica_link_send(&v->link[i], &m);
    }
}

bool volume_table_fetch(struct volume *v)
{
    struct volume_table *t = &v->table;
    uint64_t now = io_now(v->reactor);
    if (table_version(t->copy) == v->membership.label.table_version)
        return true;
    if (now >= t->ask_at_ns) {
        MARK("volume: the holder fetches the table");
        ask_members(v);
        t->interval_ns = min_u64(max_u64(2 * t->interval_ns, ASK_INTERVAL_MIN_NS), v->lease_ns);
        t->ask_at_ns = now + t->interval_ns;
    }
    if (!v->orders.timer.heap_index)
        timer_set(v->reactor, &v->orders.timer, t->ask_at_ns);
    return false;
}

bool volume_table_on_msg(struct volume *v, const struct msg *m)
{
    if (m->type != MSG_TABLE_REPLY)
        return m->type == MSG_NACK && m->cookie == TABLE_COOKIE;
    const struct table_reply *r = m->u.table_reply;
    const struct label *theirs = &r->membership.label, *ours = &v->membership.label;
    if (r->status == SOURCE_OK && theirs->recoveries == v->recoveries &&
        theirs->table_version == ours->table_version)
        replace(v, table_copy(table_reply_table(r)));
    return true;
}

void volume_table_apply(struct volume *v, const struct table_change *change,
                        const struct log_pos *at)
{
    if (change->verb != TABLE_KEEP && v->membership.slot == at->slot &&
        table_version(v->table.copy) + 1 == v->membership.label.table_version)
        replace(v, table_apply(v->table.copy, change, &v->membership, at));
}
