/* SPDX-License-Identifier: Apache-2.0 */
/* See vote.h. */
#include "replica/server/vote.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/resync/behind.h"
#include "replica/server/chain_source.h"
#include "replica/server/connection.h"
#include "replica/server/level.h"
#include "replica/server/stamps.h"

struct fetch {
    struct replica *replica;
    uint32_t caller;
    struct msg answer;
};

static void on_fetched(void *user, struct entry *e, int err)
{
    struct fetch *f = user;
    /* A value is identified by (slot, e). Another entry in that slot is not the requested value. */
    bool found =
        e && e->slot == f->answer.u.value.at.slot && ballot_equal(&e->e, &f->answer.u.value.at.e);
    f->answer.u.value.found = found;
    f->answer.u.value.entry = found ? e : NULL;

    struct caller *c = server_find(&f->replica->server, f->caller);
    struct segment blocks = {0};
    if (found && entry_payload_bytes(e) > 0)
        blocks = (struct segment){e->payload, entry_block_data(e, 0), entry_payload_bytes(e)};
    if (c)
        caller_send_blocks(c, &f->answer, &blocks, blocks.len > 0);

    entry_unref(e);
    free(f);
}

void vote_serve_fetch(struct caller *c, const struct msg *m)
{
    struct replica_group *g = connection_admit(connection_of_caller(c), m);
    if (!g)
        return;

    struct fetch *f = must_calloc(1, sizeof *f);
    f->replica = g->replica;
    f->caller = c->id;
    f->answer = (struct msg){.type = MSG_VALUE,
                             .cookie = m->cookie,
                             .group = m->group,
                             .ballot = m->ballot,
                             .u.value.at = m->u.fetch.at};
    store_value(g->replica->store, g->id, m->u.fetch.at.slot, on_fetched, f);
}

/* Refuses requests that a full store cannot take, and returns true if it did. After a refusal, the
 * front end retries occasionally, and all other work continues. */
static bool refuse_full(struct connection *s, struct replica_group *g, const struct msg *m)
{
    const struct store *store = s->replica->store;
    int ballot_order = ballot_compare(&m->ballot, &g->acceptor.promised);

    /* A stream is refused while the next chosen entry does not fit, because it could only deliver
     * that entry again. In all other cases a full store takes a stream, because trims free space.
     */
    bool no_space = m->type == MSG_OPEN && ballot_order >= 0 && behind_waits_for_space(g);

    /* Each higher ballot uses a page of the log, and failed session starts are retried. */
    bool may_promise = m->type == MSG_PREPARE || m->type == MSG_OPEN || m->type == MSG_ACCEPT;
    bool no_page = may_promise && ballot_order > 0 && !store_can_promise(store);
    if (!no_space && !no_page)
        return false;

    MARK_IF(no_space, "connection: stream refused, the disk is full");
    MARK_IF(no_page, "connection: ballot refused, the log is full");
    s->replica->server.n_refused++;

    struct msg nack = {.type = MSG_NACK,
                       .target = m->ballot.proposer,
                       .ballot = m->ballot,
                       .u.holder = {.promised = g->acceptor.promised, .full = 1}};
    caller_reply(&s->caller, m, nack);
    return true;
}

/* Returns the member that the request is for, or NULL if it has refused the request. */
static struct replica_group *admit(struct connection *s, const struct msg *m)
{
    struct replica_group *g = connection_admit(s, m);
    if (!g)
        return NULL;

    assert(!s->replica->storage_lost || m->type == MSG_QUERY || m->type == MSG_RELEASE);
    if (!level_admits(g, m)) {
        caller_refuse(&s->caller,
                      "the volume needs a higher format level; upgrade qbd on this disk's host");
        return NULL;
    }

    if (m->type == MSG_ACCEPT) {
        const struct entry *e = m->u.accept.entry;
        if (e->group != g->id) {
            caller_refuse(&s->caller, "it proposed an entry that belongs to another volume");
            return NULL;
        }

        s->replica->stats.accepts++;
        if (e->kind == ENTRY_WRITE)
            traffic_add(&s->replica->stats.traffic, true, entry_payload_bytes(e), 0);
        if (e->nblocks > 0)
            store_note_client(s->replica->store);
    }

    return refuse_full(s, g, m) ? NULL : g;
}

void vote_serve(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct replica_group *g = admit(s, m);
    if (!g)
        return;

    /* The new holder needs the saved stamps of the other voters before the PROMISE. */
    if (m->type == MSG_PREPARE)
        stamps_send(s, g);

    /* The group must learn when this connection ends. */
    if (m->type == MSG_OPEN)
        hash_put(&s->groups, g->id, s);

    if (behind_defers_open(&s->caller, g, m))
        return;

    /* After an OPEN, the proposer sends all entries above the match again. */
    if (m->type == MSG_OPEN)
        backlog_drop(s, g);

    if (m->type == MSG_ACCEPT) {
        chain_source_offer(g, m->u.accept.entry);
        backlog_accept(s, g, m);
        return;
    }

    if (m->type == MSG_BEAT)
        g->chosen = max_u64(g->chosen, m->u.beat.commit.slot);
    struct acceptor_event ev = {.type = ACCEPTOR_MSG, .link = s->caller.id, .msg = m};
    replica_step(g, &ev);
}

void vote_serve_chained(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct msg accept = *m;
    accept.type = MSG_ACCEPT;
    accept.u.accept.commit = m->u.chained.commit;
    accept.u.accept.entry = m->u.chained.entry;

    struct replica_group *g = admit(s, &accept);
    if (g && chain_pull_begin(s, g, m))
        backlog_accept(s, g, &accept);
}
