/* SPDX-License-Identifier: Apache-2.0 */
/* Fetches the snapshot table of a volume from its first group, and keeps the last one.
 *
 * The leader learns each membership that it orders. The table of that membership therefore has
 * every change that was answered, and no majority has to be asked for it. */
#include <stdlib.h>

#include "base/util/must.h"
#include "manager/control/control.h"

/* A member may need a moment to apply a change that was just committed. */
#define QUERY_TIMEOUT_NS COLLECTOR_TIMEOUT_NS
#define GROUPS_ASKED_AT_ONCE 16u

/* Adds up what the deletion of each row would free in all groups. */
struct space_sum {
    struct space_call {
        struct snapshots_query *query;
        uint64_t group;
        unsigned n_tried;
    } call[GROUPS_ASKED_AT_ONCE];
    struct layout layout;
    uint32_t next_index, n_left;
    struct group_table *table; /* The lead group's, when it was asked. */
    uint64_t space[];
};

bool managed_knows_snapshots(const struct managed_volume *v)
{
    const struct label *label = managed_label(v);
    return managed_has_label(v) && table_version(v->snapshots) == label->table_version &&
           (!v->snapshots || v->snapshots_recoveries == label->recoveries);
}

static void wake_unpinned_clones(const struct managed_volume *origin)
{
    struct managed_volume *v;
    for (uint32_t i = 0; origin->is_origin && (v = managed_next(origin->manager, &i));)
        if (managed_lacks_pin(v, origin))
            managed_wake(v, 0);
}

/* Stores the table of the volume's present membership. NULL stands for an empty table. */
static void remember_table(struct managed_volume *v, const struct group_table *table)
{
    if (managed_knows_snapshots(v))
        return;

    free(v->snapshot_space);
    v->snapshot_space = NULL;
    free(v->snapshots);
    v->snapshots = table_version(table) ? table_copy(table) : NULL;
    v->snapshots_recoveries = managed_label(v)->recoveries;

    managed_wake(v, 0);
    wake_unpinned_clones(v);
}

static void free_sum(struct snapshots_query *q)
{
    if (!q->sum)
        return;
    for (unsigned i = 0; i < GROUPS_ASKED_AT_ONCE; i++)
        rpc_cancel(q->manager->rpc, &q->sum->call[i]);
    free(q->sum->table);
    free(q->sum);
    q->sum = NULL;
}

void snapshots_query_cancel(struct snapshots_query *q)
{
    if (!q->manager)
        return;
    free_sum(q);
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

/* ---- the space in the further groups ---- */

/* Ends the query with the sum. If a further group has not answered, or the table has changed, the
 * query begins again without the space. */
static void end_sum(struct snapshots_query *q)
{
    const struct managed_volume *v = managed_find(q->manager, q->volume);
    const struct space_sum *s = q->sum;
    bool is_current = s->n_left == 0 && v && managed_knows_snapshots(v) &&
                      table_version(v->snapshots) == table_version(s->table) &&
                      table_n_rows(v->snapshots) == table_n_rows(s->table);
    if (!is_current) {
        free_sum(q);
        q->wants_space = false;
        q->started_ns = manager_now(q->manager);
        timer_set(q->manager->reactor, &q->timer, q->started_ns);
        return;
    }

    uint64_t *space = must_calloc(table_n_rows(s->table) + 1, sizeof *space);
    memcpy(space, s->space, table_n_rows(s->table) * sizeof *space);
    finish(q, 0, space);
    free(space);
}

static void on_further_reply(void *user, const struct rpc_result *result);

/* Returns false if no voter is left to ask. */
static bool ask_further(struct space_call *call)
{
    struct manager *m = call->query->manager;
    const struct managed_group *g = group_peek(m, call->group);
    struct msg msg = {.type = MSG_TABLE, .group = call->group, .u.table.wants_space = true};
    bool has_time = manager_now(m) - call->query->started_ns < m->timing.request_ns / 4;

    while (g && has_time && call->n_tried < g->membership.n_voters) {
        const struct uuid *voter = &g->membership.voter[call->n_tried++];
        if (may_answer(g, voter)) {
            rpc_call(m->rpc, voter, &msg, m->timing.command_ns / 2, on_further_reply, call);
            return true;
        }
    }
    return false;
}

/* Returns false if the sum is complete, or cannot be completed. */
static bool ask_next_further(struct snapshots_query *q, struct space_call *call)
{
    struct space_sum *s = q->sum;
    if (s->next_index == s->layout.n_groups)
        return s->n_left > 0;
    *call = (struct space_call){.query = q, .group = layout_group(&s->layout, s->next_index++)};
    return ask_further(call);
}

static void add_space(struct space_sum *s, const struct table_reply *reply)
{
    const struct group_table *own = table_reply_table(reply);
    const uint64_t *space = table_reply_space(reply);
    for (unsigned i = 0; space && i < table_n_rows(own); i++) {
        const struct snapshot_row *row = table_find_id(s->table, &own->row[i].ref.id);
        if (row)
            s->space[row - s->table->row] += space[i];
    }
    s->n_left--;
}

static void on_further_reply(void *user, const struct rpc_result *result)
{
    struct space_call *call = user;
    struct snapshots_query *q = call->query;
    const struct managed_group *g = group_peek(q->manager, call->group);
    bool answered = !result->error && result->reply->type == MSG_TABLE_REPLY;
    const struct table_reply *reply = answered ? result->reply->u.table_reply : NULL;

    bool is_current = g && reply && reply->status == SOURCE_OK &&
                      !membership_is_later(&g->membership, &reply->membership);
    /* A group without snapshots has no space to report. */
    bool counts = is_current && (table_reply_space(reply) ||
                                 table_count_snapshots(table_reply_table(reply)) == 0);
    if (counts)
        add_space(q->sum, reply);

    /* Continue with the next group, or else ask another voter of the same group. */
    if (!(counts ? ask_next_further(q, call) : ask_further(call)))
        end_sum(q);
}

/* Begins the sum with the lead group's reply, and asks the first further groups. */
static void begin_sum(struct snapshots_query *q, const struct table_reply *lead)
{
    const struct group_table *table = table_reply_table(lead);
    struct space_sum *s = q->sum =
        must_calloc(1, sizeof *s + table_n_rows(table) * sizeof s->space[0]);
    s->table = table_copy(table);
    s->layout = layout_of(q->volume, &lead->membership.label);
    s->next_index = 1;
    s->n_left = s->layout.n_groups;
    add_space(s, lead);

    bool is_pending = true;
    for (unsigned i = 0; is_pending && i < GROUPS_ASKED_AT_ONCE; i++)
        is_pending = ask_next_further(q, &s->call[i]);
    if (!is_pending)
        end_sum(q);
}

/* ---- the table of the lead group ---- */

static void on_reply(void *user, const struct rpc_result *result);

/* Counting the space is work for a member, so only one member at a time is asked for it. */
static void ask_more_voters(struct snapshots_query *q, const struct managed_volume *v)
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

    /* A member that has answered with an older table may soon have applied the change. */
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

    assert(q->n_pending > 0);
    q->n_pending--;
    q->was_behind |= answered;

    if (!v) {
        finish(q, -EIDRM, NULL);
        return;
    }

    if (reply && reply->status == SOURCE_OK) {
        const struct label *theirs = &reply->membership.label, *ours = managed_label(v);
        group_learn(&v->first, &reply->membership);

        /* Only the table of the latest known membership has every change. */
        if (theirs->recoveries == ours->recoveries &&
            table_version(table_reply_table(reply)) == ours->table_version) {
            remember_table(v, table_reply_table(reply));
            if (q->wants_space && table_reply_space(reply))
                begin_sum(q, reply);
            else
                finish(q, 0, NULL);
            return;
        }
    }

    ask_more_voters(q, v);
}

/* Begins a pass over the voters, unless the stored table already answers the query. */
static void on_attempt(struct timer *timer)
{
    struct snapshots_query *q = container_of(timer, struct snapshots_query, timer);
    struct managed_volume *v = managed_find(q->manager, q->volume);
    q->n_tried = 0;
    q->was_behind = false;

    if (v && managed_has_label(v) && managed_label(v)->table_version == 0)
        remember_table(v, NULL);

    if (!v)
        finish(q, -EIDRM, NULL);
    else if (managed_knows_snapshots(v) && !(q->wants_space && table_count_snapshots(v->snapshots)))
        finish(q, 0, NULL);
    else
        ask_more_voters(q, v);
}

void snapshots_query_start(struct snapshots_query *q, const struct managed_volume *v)
{
    assert(!q->manager && !q->sum && q->done);
    q->manager = v->manager;
    q->volume = v->id;
    q->n_pending = 0;
    q->started_ns = manager_now(q->manager);
    q->timer = (struct timer){.fn = on_attempt};
    timer_set(q->manager->reactor, &q->timer, q->started_ns);
}

static void on_fetched(struct snapshots_query *q, int err, const uint64_t *space)
{
    struct managed_volume *v = container_of(q, struct managed_volume, fetch);
    if (space) {
        size_t bytes = table_n_rows(v->snapshots) * sizeof *space;
        v->snapshot_space = memcpy(must_realloc(v->snapshot_space, bytes + 1), space, bytes);
    }

    q->wants_space = false;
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

void managed_fetch_snapshot_space(struct managed_volume *v)
{
    if (v->fetch.manager)
        return;

    v->snapshot_space_ns = manager_now(v->manager);
    v->fetch.wants_space = true;
    managed_fetch_snapshots(v);
}
