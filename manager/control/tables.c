/* SPDX-License-Identifier: Apache-2.0 */
/* Fetches groups' tables of snapshots from their members, and keeps the last one of each group.
 *
 * The leader learns each membership that it orders. The table of that membership therefore has
 * every change that was answered, and no majority has to be asked for it. */
#include <stdlib.h>

#include "manager/control/control.h"

/* A member may need a moment to apply a change that was just committed. */
#define PATIENCE_NS COLLECTOR_TIMEOUT_NS

bool group_has_table(const struct tracked *t)
{
    const struct label *label = &t->membership.label;
    return t->membership.n_voters && table_version(t->table) == label->table_version &&
           (!t->table || t->table_recoveries == label->recoveries);
}

static void keep(struct tracked *t, const struct group_table *table)
{
    if (group_has_table(t))
        return;
    free(t->table);
    t->table = table_version(table) ? table_copy(table) : NULL;
    t->table_recoveries = t->membership.label.recoveries;
    group_wake(t, 0);
    clones_wake_unpinned(t);
}

void table_query_cancel(struct table_query *q)
{
    if (!q->manager)
        return;
    rpc_cancel(q->manager->rpc, q);
    timer_cancel(q->manager->reactor, &q->timer);
    q->manager = NULL;
}

static void finish(struct table_query *q, int err, const uint64_t *space)
{
    table_query_cancel(q);
    q->done(q, err, space);
}

static bool may_answer(const struct tracked *t, const struct uuid *voter)
{
    const struct inventory_node *disk = inventory_find_node(t->manager->inventory, voter);
    const struct inventory_group *g = group_reports(t);
    const struct inventory_member *member = g ? inventory_find_member(g, voter) : NULL;
    return member ? inventory_member_works(member) : disk && disk->up;
}

static void on_reply(void *user, const struct rpc_result *result);

/* Counting the space is work for a member, so only one member at a time is asked for it. */
static void ask_further(struct table_query *q, const struct tracked *t)
{
    struct manager *m = q->manager;
    struct msg msg = {.type = MSG_TABLE, .group = t->id, .u.table.wants_space = q->wants_space};
    while (q->n_tried < t->membership.n_voters && !(q->wants_space && q->n_pending)) {
        const struct uuid *voter = &t->membership.voter[q->n_tried++];
        if (!may_answer(t, voter))
            continue;
        q->n_pending++;
        rpc_call(m->rpc, voter, &msg, q->wants_space ? m->timing.order_ns / 2 : PATIENCE_NS,
                 on_reply, q);
    }
    if (q->n_pending > 0)
        return;
    if (q->was_behind && manager_now(m) - q->started_ns < PATIENCE_NS)
        timer_set(m->reactor, &q->timer, manager_now(m) + manager_backoff_ns(m, q->started_ns));
    else
        finish(q, -EAGAIN, NULL);
}

static void on_reply(void *user, const struct rpc_result *result)
{
    struct table_query *q = user;
    struct tracked *t = group_find(q->manager, q->group);
    bool answered = !result->error && result->reply->type == MSG_TABLE_REPLY;
    const struct table_reply *reply = answered ? result->reply->u.table_reply : NULL;
    q->n_pending--;
    q->was_behind |= answered;
    if (!t) {
        finish(q, -EIDRM, NULL);
        return;
    }
    if (reply && reply->status == SOURCE_OK) {
        const struct label *theirs = &reply->membership.label, *ours = &t->membership.label;
        group_learn(t, &reply->membership);
        if (theirs->recoveries == ours->recoveries &&
            table_version(table_reply_table(reply)) == ours->table_version) {
            keep(t, table_reply_table(reply));
            finish(q, 0, table_reply_space(reply));
            return;
        }
    }
    ask_further(q, t);
}

static void on_round(struct timer *timer)
{
    struct table_query *q = container_of(timer, struct table_query, timer);
    struct tracked *t = group_find(q->manager, q->group);
    q->n_tried = 0;
    q->was_behind = false;
    if (t && t->membership.n_voters && t->membership.label.table_version == 0)
        keep(t, NULL);
    if (!t)
        finish(q, -EIDRM, NULL);
    else if (group_has_table(t) && !(q->wants_space && table_count_snapshots(t->table)))
        finish(q, 0, NULL);
    else
        ask_further(q, t);
}

void table_query_start(struct table_query *q, const struct tracked *t)
{
    assert(!q->manager);
    q->manager = t->manager;
    q->group = t->id;
    q->n_pending = 0;
    q->started_ns = manager_now(q->manager);
    q->timer = (struct timer){.fn = on_round};
    timer_set(q->manager->reactor, &q->timer, q->started_ns);
}

static void on_fetched(struct table_query *q, int err, const uint64_t *space)
{
    struct tracked *t = container_of(q, struct tracked, fetch);
    t->fetch_ns = err ? manager_now(t->manager) + t->manager->timing.poll_ns : 0;
    group_wake(t, err ? t->manager->timing.poll_ns : 0);
}

void group_fetch_table(struct tracked *t)
{
    uint64_t now_ns = manager_now(t->manager);
    t->fetch.done = on_fetched;
    if (now_ns < t->fetch_ns)
        group_wake(t, t->fetch_ns - now_ns);
    else if (!t->fetch.manager)
        table_query_start(&t->fetch, t);
}
