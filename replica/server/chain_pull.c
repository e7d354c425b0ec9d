/* SPDX-License-Identifier: Apache-2.0 */
/* See chain_pull.h. */
#include "replica/server/chain_pull.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/server/connection.h"

/* The chain may fall behind the direct way by this time, plus that of one entry. */
#define PATIENCE_NS (50 * NS_PER_MS)

struct pull {
    struct list link; /* In chain_pulls.waiting. */
    struct connection *connection;
    struct replica_group *group;
    struct msg chained; /* The backlog has the reference to its entry. */
    struct peer_request request;
};

static struct pull *first_pull(const struct connection *s)
{
    return container_of(s->pulls.waiting.next, struct pull, link);
}

static void free_pull(struct pull *p)
{
    peer_request_end(&p->request);
    list_remove(&p->link);
    free(p);
}

/* The acceptor answers an ACCEPT without an entry with a NACK, once for each stream. */
static void refuse(struct connection *s, struct replica_group *g, const struct msg *chained)
{
    struct msg empty = {.type = MSG_ACCEPT,
                        .group = chained->group,
                        .target = chained->target,
                        .ballot = chained->ballot};
    replica_step(
        g, &(struct acceptor_event){.type = ACCEPTOR_MSG, .link = s->caller.id, .msg = &empty});
}

/* K6: the NACK makes the holder open the stream again, and send the missing entries directly. The
 * message is a copy, because the end of the stream frees all pulls. */
static void break_chain(struct connection *s, struct replica_group *g, struct msg chained)
{
    backlog_end_stream(s, g);
    refuse(s, g, &chained);
}

static void fail(struct pull *p)
{
    break_chain(p->connection, p->group, p->chained);
}

/* ---- the time limit (K5) ---- */

static void on_late(struct timer *t)
{
    struct pull *p = first_pull(container_of(t, struct connection, pulls.timer));
    MARK("chain: the blocks are late");

    /* A firewall may have forgotten the connection. Every later chain would then break too. */
    peer_note_delay(p->request.peer);
    fail(p);
}

/* Call it whenever another pull has become the first, or the last one has ended. */
static void restart_timer(struct connection *s)
{
    struct chain_pulls *all = &s->pulls;
    struct reactor *reactor = s->replica->reactor;
    if (list_empty(&all->waiting)) {
        timer_cancel(reactor, &all->timer);
        return;
    }

    uint64_t limit_ns = PATIENCE_NS + 2 * first_pull(s)->chained.u.chained.transfer_ns;
    all->first_since_ns = io_now(reactor);
    all->timer.fn = on_late;
    timer_set(reactor, &all->timer, all->first_since_ns + minus_u64(limit_ns, all->delay_ns));
}

/* Delays add up, so that a slow passing voter breaks the chain as a silent one does. */
static void note_delay(struct connection *s)
{
    struct chain_pulls *all = &s->pulls;
    uint64_t waited_ns = io_now(s->replica->reactor) - all->first_since_ns;
    all->delay_ns =
        minus_u64(all->delay_ns + waited_ns, first_pull(s)->chained.u.chained.transfer_ns);
}

/* ---- the request ---- */

/* Returns true if the reply has the blocks of the holder's entry (K3). Comparing the checksums
 * suffices, because the connection has verified the blocks against the checksums in the reply. */
static bool has_blocks_of(const struct msg *reply, const struct entry *e)
{
    if (reply->type != MSG_PULLED)
        return false;

    const struct entry *pulled = reply->u.catchup_entry.entry;
    return entry_payload_bytes(pulled) == entry_payload_bytes(e) &&
           memcmp(pulled->u[0].crc, e->u[0].crc, e->nblocks * sizeof e->u[0].crc[0]) == 0;
}

static void on_reply(struct peer_request *q, const struct msg *m, struct buf *payload)
{
    struct pull *p = container_of(q, struct pull, request);
    struct connection *s = p->connection;
    struct entry *e = p->chained.u.chained.entry;
    if (!has_blocks_of(m, e)) {
        MARK("chain: the passing voter refuses, or passes other blocks");
        fail(p);
        return;
    }

    e->payload = buf_ref(m->u.catchup_entry.entry->payload);
    e->payload_off = m->u.catchup_entry.entry->payload_off;

    bool is_first = p == first_pull(s);
    if (is_first)
        note_delay(s);
    free_pull(p);
    if (is_first)
        restart_timer(s);
    backlog_on_payload(s);
}

static void on_down(struct peer_request *q)
{
    MARK("chain: the connection to the passing voter ends");
    fail(container_of(q, struct pull, request));
}

static void send_pull(struct peer_request *q)
{
    const struct pull *p = container_of(q, struct pull, request);
    const struct entry *e = p->chained.u.chained.entry;
    struct msg m = {.type = MSG_PULL,
                    .group = p->group->id,
                    .target = p->chained.u.chained.passing,
                    .u.fetch.at = {e->slot, e->e}};
    peer_request_send(q, q->peer, &m);
}

/* Returns a connection to the voter that is up or connecting, or NULL. */
static struct peer *reach_voter(struct replica_group *g, const struct uuid *voter)
{
    contacts_update(g);
    contacts_for_each(c, g) {
        if (!uuid_equal(&c->member, voter) || !contact_votes(g, c))
            continue;

        struct peer *peer = peer_at(c->first, g->id);
        peer_want(peer);
        return peer_is_up(peer) || peer_is_connecting(peer) ? peer : NULL;
    }
    return NULL;
}

bool chain_pull_begin(struct connection *s, struct replica_group *g, const struct msg *m)
{
    /* K4: only the holder of the open stream can make this replica ask for blocks. */
    const struct acceptor *a = &g->acceptor;
    if (a->stream != s->caller.id || !ballot_equal(&m->ballot, &a->promised)) {
        refuse(s, g, m);
        return false;
    }

    struct peer *peer = reach_voter(g, &m->u.chained.passing);
    if (!peer) {
        MARK("chain: the passing voter is out of reach");
        break_chain(s, g, *m);
        return false;
    }

    struct pull *p = must_realloc(NULL, sizeof *p);
    *p = (struct pull){.connection = s,
                       .group = g,
                       .chained = *m,
                       .request = {.on_up = send_pull, .on_reply = on_reply, .on_down = on_down}};
    list_push_back(&s->pulls.waiting, &p->link);
    if (p == first_pull(s))
        restart_timer(s);

    peer_request_wait(&p->request, peer, g->id);
    if (peer_is_up(peer))
        send_pull(&p->request);
    return true;
}

void chain_pull_cancel(struct connection *s, const struct replica_group *g)
{
    list_for_each_safe(l, &s->pulls.waiting) {
        struct pull *p = container_of(l, struct pull, link);
        if (!g || p->group == g)
            free_pull(p);
    }

    s->pulls.delay_ns = 0;
    restart_timer(s);
}
