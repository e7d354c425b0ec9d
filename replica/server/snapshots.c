/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Decides whether this member may answer for a snapshot, and serves its table
 * (docs/internals/snapshots.md#what-a-member-answers). These requests need no ballot and no lease,
 * because a snapshot never changes.
 *
 * Invariants:
 * - A member that is incomplete, or whose log contradicts another voter's, serves nothing.
 * - A snapshot is reported as gone only if this member's log can never bring it.
 * - A table is sent only together with the membership that it belongs to.
 */
#include "replica/server/snapshots.h"

#include <stdlib.h>

#include "base/proto/snapshot_recovery.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/resync/behind.h"

#define SPACE_QUERIES_MAX 64u /* The running queries for the space of snapshots. */

bool snapshots_are_served(const struct replica_group *g)
{
    return g->life == GROUP_LIVE && !g->acceptor.needs_resync && !divergence_is_unresolved(g);
}

/* Returns true if the local log can never reach the position, which was once committed. Ballots
 * never fall along a log, and only `qbd recover` can discard a committed position. */
static bool was_discarded(const struct replica_group *g, const struct log_pos *at)
{
    struct log_pos commit = acceptor_commit_pos(&g->acceptor);
    return at->slot > commit.slot && ballot_compare(&commit.e, &at->e) > 0;
}

/* Commits the position if the local log has it, because the volume may have no holder that
 * announces that commit. Otherwise it starts a catch-up. The position does not become the target of
 * the catch-up, because a recovery may have discarded it. */
static void try_to_commit(struct replica_group *g, const struct log_pos *at)
{
    if (at->slot <= g->acceptor.commit || was_discarded(g, at))
        return;

    replica_step(g, &(struct acceptor_event){.type = ACCEPTOR_CAUGHT_UP, .through = *at});
    MARK_IF(at->slot <= g->acceptor.commit, "snapshot: a reader confirms the own log");
    if (at->slot > g->acceptor.commit && !group_has_live_stream(g))
        behind_lacks(g, &(struct log_pos){0});
}

enum data_status snapshot_admit(struct replica_group *g, const struct snapshot_ref *ref)
{
    if (!snapshots_are_served(g))
        return DATA_BEHIND;

    try_to_commit(g, &ref->at);
    if (was_discarded(g, &ref->at))
        return DATA_GONE;
    return ref->at.slot <= g->acceptor.commit ? DATA_OK : DATA_BEHIND;
}

enum data_status snapshot_check_data(const struct replica_group *g, const struct snapshot_ref *ref)
{
    const struct snapshot_row *row =
        table_find_slot(store_table(g->replica->store, g->id), ref->at.slot);
    if (row && uuid_equal(&row->ref.id, &ref->id) && snapshot_has_data(row))
        return snapshot_recovery_has_adopted(row) ? DATA_GONE : DATA_OK;

    /* With a lower ballot, this member has missed a recovery, after which the slot was reused. */
    struct log_pos commit = acceptor_commit_pos(&g->acceptor);
    return ballot_compare(&commit.e, &ref->at.e) < 0 ? DATA_BEHIND : DATA_GONE;
}

/* ---- tables ---- */

bool snapshot_table_is_current(const struct replica_group *g)
{
    const struct membership *m = &g->acceptor.committed;
    return m->slot <= store_applied(g->replica->store, g->id) &&
           m->label.table_version == table_version(store_table(g->replica->store, g->id));
}

static enum source_status table_status(const struct replica_group *g, uint64_t slot)
{
    const struct acceptor *a = &g->acceptor;
    if (!snapshots_are_served(g))
        return SOURCE_INCOMPLETE;

    /* The commit has fallen back below the lost entries, perhaps past a command that this member
     * has confirmed (P14). */
    MARK_IF(a->n_lost > 0, "table: a member with lost entries does not answer");
    if (a->n_lost > 0)
        return SOURCE_BEHIND;

    /* The entries are back, but the commit is not. */
    bool was_committed =
        a->has_uncommitted && a->uncommitted.slot <= store_known_commit(g->replica->store, g->id);
    MARK_IF(was_committed, "table: the commit is not back after a refill");
    if (was_committed)
        return SOURCE_BEHIND;

    /* Other voters may have taken over, and may have changed the table without this member. */
    if (a->has_uncommitted && !membership_same_voters(&a->committed, &a->uncommitted))
        return SOURCE_BEHIND;

    return slot <= a->commit && snapshot_table_is_current(g) ? SOURCE_OK : SOURCE_BEHIND;
}

void snapshot_table_send(const struct replica_group *g, struct reply_to to,
                         enum source_status status, const uint64_t *space)
{
    static const struct group_table empty;
    const struct group_table *t = store_table(g->replica->store, g->id);
    t = t ? t : &empty;

    size_t bytes = table_bytes(t), space_bytes = t->n_rows * sizeof *space;
    struct table_reply *r = must_calloc(1, sizeof *r + bytes + space_bytes);
    r->status = status;
    r->has_space = status == SOURCE_OK && space;
    r->membership = g->acceptor.committed;
    r->membership.size_blocks = acceptor_size_blocks(&g->acceptor);

    /* The table follows the reply's header, and the space of each snapshot follows the table. */
    memcpy(r + 1, t, bytes);
    if (r->has_space)
        memcpy((uint8_t *)(r + 1) + bytes, space, space_bytes);

    server_reply(&g->replica->server, to,
                 (struct msg){.type = MSG_TABLE_REPLY, .u.table_reply = r});
    free(r);
}

struct served_space {
    struct replica *replica;
    struct reply_to to;
    struct store_snapshot_space query;
};

static void on_space(struct store_snapshot_space *q)
{
    struct served_space *d = container_of(q, struct served_space, query);
    struct connection *s = replica_find_connection(d->replica, d->to.caller);
    struct replica_group *g = replica_find_group(d->replica, q->group);

    if (s && g)
        snapshot_table_send(g, d->to, q->err ? SOURCE_BUSY : table_status(g, 0), q->bytes);
    else if (s)
        connection_send_unknown(s, &(struct msg){.cookie = d->to.cookie, .group = q->group});

    assert(d->replica->stats.space_queries > 0);
    d->replica->stats.space_queries--;
    free(d);
}

void snapshot_table_serve(struct caller *c, const struct msg *m)
{
    struct replica_group *g = connection_admit(connection_of_caller(c), m);
    if (!g)
        return;

    struct replica *r = g->replica;
    const struct log_pos *at = &m->u.table.at;
    if (snapshots_are_served(g))
        try_to_commit(g, at);

    /* A reader learns a snapshot's position in a further group only from this table, so it cannot
     * name a position. Without a holder, ask the peers whether they have later entries. */
    bool wants_latest = at->slot == 0 && !m->u.table.wants_space;
    bool is_further = label_is_further(&g->acceptor.committed.label);
    if (snapshots_are_served(g) && is_further && wants_latest && !group_has_live_stream(g))
        behind_lacks(g, &(struct log_pos){0});

    enum source_status status = table_status(g, was_discarded(g, at) ? 0 : at->slot);
    if (status == SOURCE_OK && m->u.table.wants_space &&
        (r->stats.space_queries == SPACE_QUERIES_MAX || replica_is_witness(g)))
        status = SOURCE_BUSY;

    if (status != SOURCE_OK || !m->u.table.wants_space) {
        snapshot_table_send(g, caller_defer(c, m), status, NULL);
        return;
    }

    struct served_space *d = must_calloc(1, sizeof *d);
    *d = (struct served_space){
        .replica = r, .to = caller_defer(c, m), .query = {.group = g->id, .fn = on_space}};
    r->stats.space_queries++;
    store_snapshot_space(r->store, &d->query);
}
