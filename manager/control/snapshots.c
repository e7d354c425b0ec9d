/* SPDX-License-Identifier: Apache-2.0 */
/* Fetches the snapshot table of a volume from its first group, and keeps the last one.
 *
 * The leader learns each membership that it orders. The table of that membership therefore has
 * every change that was answered, and no majority has to be asked for it. */
#include <stdlib.h>

#include "manager/control/control.h"

/* A member may need a moment to apply a change that was just committed. */
#define QUERY_TIMEOUT_NS COLLECTOR_TIMEOUT_NS

bool managed_knows_snapshots(const struct managed_volume *v)
{
    const struct label *label = managed_label(v);
    return managed_has_label(v) && table_version(v->snapshots) == label->table_version &&
           (!v->snapshots || v->snapshots_recoveries == label->recoveries);
}

static void keep(struct managed_volume *v, const struct group_table *table)
{
    if (managed_knows_snapshots(v))
        return;
    free(v->snapshots);
    v->snapshots = table_version(table) ? table_copy(table) : NULL;
    v->snapshots_recoveries = managed_label(v)->recoveries;
    managed_wake(v, 0);
    clones_wake_unpinned(v);
}

void snapshots_query_cancel(struct snapshots_query *q)
{
    if (!q->manager)
        return;
    rpc_cancel(q->manager->rpc, q);
    timer_cancel(q->manager->reactor, &q->timer);
    q->manager = NULL;
}

static void finish(struct snapshots_query *q, int err, const uint64_t *space)
{
    snapshots_query_cancel(q);
    q->done(q, err, space);
}

static bool may_answer(const struct managed_group *g, const struct uuid *voter)
{
    const struct inventory_node *disk = inventory_find_node(g->manager->inventory, voter);
    const struct inventory_group *reports = group_reports(g);
    const struct inventory_member *member = reports ? inventory_find_member(reports, voter) : NULL;
    return member ? inventory_member_works(member) : disk && disk->up;
}

static void on_reply(void *user, const struct rpc_result *result);

/* Counting the space is work for a member, so only one member at a time is asked for it. */
static void ask_further(struct snapshots_query *q, const struct managed_volume *v)
{
    struct manager *m = q->manager;
    struct msg msg = {.type = MSG_TABLE, .group = v->id, .u.table.wants_space = q->wants_space};
    while (q->n_tried < v->first.membership.n_voters && !(q->wants_space && q->n_pending)) {
        const struct uuid *voter = &v->first.membership.voter[q->n_tried++];
        if (!may_answer(&v->first, voter))
            continue;
        q->n_pending++;
        rpc_call(m->rpc, voter, &msg, q->wants_space ? m->timing.command_ns / 2 : QUERY_TIMEOUT_NS,
                 on_reply, q);
    }
    if (q->n_pending > 0)
        return;
    if (q->was_behind && manager_now(m) - q->started_ns < QUERY_TIMEOUT_NS)
        timer_set(m->reactor, &q->timer, manager_now(m) + manager_backoff_ns(m, q->started_ns));
    else
        finish(q, -EAGAIN, NULL);
}

static void on_reply(void *user, const struct rpc_result *result)
{
    struct snapshots_query *q = user;
    struct managed_volume *v = managed_find(q->manager, q->volume);
    bool answered = !result->error && result->reply->type == MSG_TABLE_REPLY;
    const struct table_reply *reply = answered ? result->reply->u.table_reply : NULL;
    q->n_pending--;
    q->was_behind |= answered;
    if (!v) {
        finish(q, -EIDRM, NULL);
        return;
    }
    if (reply && reply->status == SOURCE_OK) {
        const struct label *theirs = &reply->membership.label, *ours = managed_label(v);
        group_learn(&v->first, &reply->membership);
        if (theirs->recoveries == ours->recoveries &&
            table_version(table_reply_table(reply)) == ours->table_version) {
            keep(v, table_reply_table(reply));
            finish(q, 0, table_reply_space(reply));
            return;
        }
    }
    ask_further(q, v);
}

static void on_round(struct timer *timer)
{
    struct snapshots_query *q = container_of(timer, struct snapshots_query, timer);
    struct managed_volume *v = managed_find(q->manager, q->volume);
    q->n_tried = 0;
    q->was_behind = false;
    if (v && managed_has_label(v) && managed_label(v)->table_version == 0)
        keep(v, NULL);
    if (!v)
        finish(q, -EIDRM, NULL);
    else if (managed_knows_snapshots(v) && !(q->wants_space && table_count_snapshots(v->snapshots)))
        finish(q, 0, NULL);
    else
        ask_further(q, v);
}

void snapshots_query_start(struct snapshots_query *q, const struct managed_volume *v)
{
    assert(!q->manager);
    q->manager = v->manager;
    q->volume = v->id;
    q->n_pending = 0;
    q->started_ns = manager_now(q->manager);
    q->timer = (struct timer){.fn = on_round};
    timer_set(q->manager->reactor, &q->timer, q->started_ns);
}

static void on_fetched(struct snapshots_query *q, int err, const uint64_t *space)
{
    struct managed_volume *v = container_of(q, struct managed_volume, fetch);
    v->fetch_ns = err ? manager_now(v->manager) + v->manager->timing.poll_ns : 0;
    managed_wake(v, err ? v->manager->timing.poll_ns : 0);
}

void managed_fetch_snapshots(struct managed_volume *v)
{
    uint64_t now_ns = manager_now(v->manager);
    v->fetch.done = on_fetched;
    if (now_ns < v->fetch_ns)
        managed_wake(v, v->fetch_ns - now_ns);
    else if (!v->fetch.manager)
        snapshots_query_start(&v->fetch, v);
}
