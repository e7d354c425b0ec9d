/* SPDX-License-Identifier: Apache-2.0 */
/* See connection.h. */
#include "replica/server/connection.h"

#include <stdio.h>

#include "replica/server/read.h"
#include "replica/server/source.h"

struct connection *replica_find_connection(struct replica *r, uint32_t id)
{
    return (struct connection *)server_find(&r->server, id);
}

void connection_enter(struct caller *c)
{
    struct connection *s = connection_of_caller(c);
    s->replica = container_of(c->server, struct replica, server);
    assert(s->backlog.bytes == 0);
    s->transfers.sending = false;

    list_init(&s->backlog.entries);
    list_init(&s->backlog.link);
    list_init(&s->pulls.waiting);
    list_init(&s->parked_reads);
    list_init(&s->waiting_blocks);
    list_init(&s->transfers.waiting);
    list_init(&s->transfers.link);
}

/* Removes the connection from this shard. Replies that become ready later are dropped. */
void connection_leave(struct caller *c)
{
    struct connection *s = connection_of_caller(c);
    struct replica *r = s->replica;
    uint32_t id = s->caller.id;

    backlog_drop(s, NULL);
    catchup_source_leave(s);
    reads_serve_parked(c);
    source_leave(c);

    /* Tell each group that this connection has used, so that its stream ends. */
    for (uint32_t i = 0; i < s->groups.cap && !r->closing; i++) {
        const struct hash_slot *slot = &s->groups.slot[i];
        struct replica_group *g = slot->value ? replica_find_group(r, slot->key) : NULL;
        if (!g)
            continue;
        reports_disconnected(&g->reports, id);
        replica_step(g, &(struct acceptor_event){.type = ACCEPTOR_LINK_DOWN, .link = id});
    }

    hash_free(&s->groups);
}

/* Closing also discards the replies that are queued or wait for the disk. */
void connection_close_frontends(struct replica *r)
{
    list_for_each_safe(p, &r->server.callers) {
        struct connection *s = container_of(p, struct connection, caller.link);
        if (!s->caller.greeted || s->caller.role != ROLE_FRONTEND)
            continue;

        backlog_drop(s, NULL);
        list_for_each(l, &s->caller.links)
            backlog_drop(container_of(l, struct connection, caller.link), NULL);
        wire_peer_close(&s->caller.peer);
    }
}

void connection_send_unknown(struct connection *s, const struct msg *request)
{
    struct msg nack = {.type = MSG_NACK, .ballot = request->ballot, .u.holder = {.unknown = 1}};
    caller_reply(&s->caller, request, nack);
}

void connection_send_done(struct connection *s, const struct msg *request, int err, const char *why)
{
    struct msg done = {.type = MSG_DONE, .u.done.error = err};
    snprintf(done.u.done.text, sizeof done.u.done.text, "%s", why);
    caller_reply(&s->caller, request, done);
}

struct replica_group *connection_find_member(struct connection *s, const struct msg *m)
{
    struct replica_group *g = replica_find_group(s->replica, m->group);
    return g && uuid_equal(&m->target, &g->acceptor.identity) ? g : NULL;
}

static bool lists_disk(const struct membership *m, const struct uuid *disk)
{
    for (unsigned i = 0; i < m->n_voters + m->n_learners; i++)
        if (uuid_same_disk(i < m->n_voters ? &m->voter[i] : &m->learner[i - m->n_voters], disk))
            return true;
    return false;
}

/* Returns true if the caller may be a member that a recovery has given up (M26). Such a member
 * still takes the survivor for a voter. If it fetched the survivor's log, it would overwrite the
 * writes that only it has. If it fetched the survivor's history, it would record a
 * contradiction. */
static bool may_be_given_up(const struct caller *from, const struct acceptor *a)
{
    if (a->committed.label.recoveries == 0)
        return false;

    bool is_listed = lists_disk(&a->committed, &from->identity) ||
                     (a->has_uncommitted && lists_disk(&a->uncommitted, &from->identity));
    return !is_listed;
}

/* A holder repeats a refused OPEN only if the refusal has the flag `full`. */
static void refuse_for_now(struct connection *s, const struct msg *m)
{
    struct msg nack = {.type = MSG_NACK,
                       .target = m->ballot.proposer,
                       .ballot = m->ballot,
                       .u.holder.full = m->type == MSG_OPEN};
    caller_reply(&s->caller, m, nack);
}

struct replica_group *connection_admit(struct connection *s, const struct msg *m)
{
    struct replica_group *g = connection_find_member(s, m);
    assert(!g || g->life == GROUP_LIVE);

    /* Peers get only committed data, which is valid in a copy too. */
    bool awaits_proof = g && g->is_unproven && s->caller.role != ROLE_REPLICA;

    if (!g || (s->caller.role == ROLE_REPLICA && may_be_given_up(&s->caller, &g->acceptor)))
        connection_send_unknown(s, m);
    else if (awaits_proof)
        refuse_for_now(s, m);
    else if (!divergence_admits_request(&s->caller, g, m))
        caller_reply(
            &s->caller, m,
            (struct msg){.type = MSG_NACK, .target = m->ballot.proposer, .ballot = m->ballot});
    else
        return g;

    return NULL;
}
