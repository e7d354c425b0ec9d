/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Drops or quarantines a member at a manager's request (MEMBER_COMMAND). A quarantined member keeps
 * its data for `qbd recover`.
 *
 * Invariants:
 * - The group is unknown from the moment of the request. After a drop, its id may be used again.
 * - No command for that id is answered before its effect is durable.
 * - The struct of a dropped group stays in groups.dropped until the drop is durable and the store
 *   has finished the group's reads. All other work refers to a group by its id, or is ended here.
 */
#include "replica/admin/drop.h"

#include <errno.h>

#include "base/util/mark.h"
#include "replica/admin/member.h"
#include "replica/resync/behind.h"
#include "replica/scrub/repair.h"
#include "replica/scrub/scrub.h"
#include "replica/server/read.h"

static void on_durable(void *user, int err)
{
    struct replica_group *g = user;
    if (err)
        return; /* The store has failed, and the daemon exits soon. */
    assert(g->life == GROUP_DROPPING);
    g->life = GROUP_DROPPED;
    changes_note_drop(g->replica, g->id);
    replica_send_deferred(g, UINT64_MAX);
    group_release_if_dropped(g);
}

/* Ends all work of a live member, and gives up its waiting requests and replies. */
static void stop_member(struct replica_group *g)
{
    assert(g->life == GROUP_LIVE);
    backlog_drop_group(g);
    replica_stop_group(g);
    scrub_forget_group(g);
    reads_refuse_waiting(g);
    replica_discard_deferred(g);
}

void drop_into_quarantine(struct replica_group *g)
{
    struct acceptor *a = &g->acceptor;

    /* The store may have the mark of a resync before the acceptor has it. */
    if (behind_state(g)->phase != RESYNC_NONE)
        acceptor_set_needs_resync(a, true);

    replica_step(g, &(struct acceptor_event){.type = ACCEPTOR_LINK_DOWN, .link = a->stream});
    stop_member(g);
    group_set_quarantine(g, true);
    reports_free(&g->reports);

    store_quarantine(g->replica->store,
                     &(struct wal_quarantine){.group = g->id, .on = 1, .identity = a->identity},
                     ++a->seq);
    repair_forget_group(g);
    store_checkpoint(g->replica->store);
}

static void drop(struct replica_group *g)
{
    struct replica *r = g->replica;
    MARK("replica: a group is dropped");
    if (g->life == GROUP_LIVE)
        stop_member(g);

    group_unlist(g);
    changes_remove_member(g);
    list_push_front(&r->groups->dropped, &g->link);
    g->life = GROUP_DROPPING;

    store_drop_group(r->store, g->id, on_durable, g);
    repair_forget_group(g); /* The store has canceled the blocks that it was installing. */
    /* Without a checkpoint, the group would come back if the WAL were lost. */
    store_checkpoint(r->store);
}

/* Returns the newest group with this id whose drop is not durable yet, or NULL. */
static struct replica_group *find_dropping(struct replica *r, uint64_t id)
{
    list_for_each(l, &r->groups->dropped) {
        struct replica_group *g = container_of(l, struct replica_group, link);
        if (g->id == id && g->life == GROUP_DROPPING)
            return g;
    }
    return NULL;
}

bool drop_is_pending(const struct replica *r)
{
    list_for_each(l, &r->groups->dropped)
        if (container_of(l, struct replica_group, link)->life == GROUP_DROPPING)
            return true;
    return false;
}

bool drop_is_unused(const struct replica_group *g)
{
    const struct acceptor *a = &g->acceptor;
    return a->committed.slot == 0 && !a->has_uncommitted && a->n_lost == 0 && !a->needs_resync &&
           store_next_region(g->replica->store, g->id, 0) == UINT32_MAX;
}

/* Returns false after it has refused the command. */
static bool check_command(struct connection *s, const struct replica_group *g, const struct msg *m)
{
    const struct member_command *command = m->u.member_command;
    if (g && g->acceptor.committed.label.recoveries != command->recoveries)
        connection_send_done(s, m, ESTALE, "the member was recovered in the meantime");
    else if (g && command->verb == MEMBER_DROP_UNUSED && !drop_is_unused(g))
        connection_send_done(s, m, ENOTEMPTY, "the member has been used");
    else if (g && !store_can_promise(s->replica->store))
        connection_send_done(s, m, EAGAIN, "its log is full; try again");
    else
        return true;
    return false;
}

void drop_on_request(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct replica_group *g = replica_find_member(s->replica, m->group);
    struct msg done = {.type = MSG_DONE, .cookie = m->cookie, .group = m->group};

    /* A command for another identity finds no member. It is then answered as a finished drop. */
    if (g && !uuid_equal(&g->acceptor.identity, &m->u.member_command->identity))
        g = NULL;
    if (!check_command(s, g, m))
        return;

    if (g && m->u.member_command->verb == MEMBER_QUARANTINE) {
        if (g->life == GROUP_LIVE) {
            log_warning("%s: quarantined at the request of %s; this replica keeps its data, but no "
                        "longer votes; see qbd status",
                        g->label, s->caller.name);
            drop_into_quarantine(g);
        }
        replica_reply_when_durable(g, &s->caller, &done);
        return;
    }

    if (g) {
        log_info("%s: dropped at the request of %s; its space is freed in the background", g->label,
                 s->caller.name);
        drop(g);
    }

    /* The reply waits until the drop is durable, also if an earlier request has begun it. */
    g = find_dropping(s->replica, m->group);
    if (g)
        replica_defer(g, s->caller.id, &done, UINT64_MAX);
    else
        caller_reply(c, m, done);
}
