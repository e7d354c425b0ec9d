/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Outgoing connections to other replicas, opened on demand for catch-up and repair. Replicas hold
 * no elections, so these connections carry only requests for committed entries and blocks.
 *
 * There is one connection to each shard of a peer, which all groups of that shard share. The
 * peer's first HELLO tells how many shards it has.
 */
#include "replica/replica_internal.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/rpc/hello.h"
#include "base/util/mark.h"

/* A connection comes up rarely, but attempts to reach an absent peer fail several times a second.
 */
static void peer_changed(struct peer *p)
{
    struct replica *r = p->replica;
    if (p->state == PEER_UP) {
        list_for_each(l, &r->groups)
            divergence_peer_is_up(container_of(l, struct replica_group, link), p);
    }
    list_for_each_safe(l, &r->peer_users) {
        struct replica_group *g = container_of(l, struct replica_group, peer_user_link);
        catchup_peer_changed(g, p);
        resync_peer_changed(g, p);
        if (g->catchup.state == CATCHUP_IDLE && g->resync.phase == RESYNC_NONE)
            list_remove(l);
    }
    repair_peer_changed(p);
    scrub_peer_changed(p);
}

/* The groups that wait for the first shard's connection, but need another, now wait for that. */
static void learn_shards(struct peer *p, unsigned n_shards)
{
    MARK("peer: a connection for each shard");
    p->n_shards = n_shards;
    list_for_each(l, &p->replica->groups) {
        struct replica_group *g = container_of(l, struct replica_group, link);
        const struct contact *c = contact_of(g, p);
        struct peer *own = c ? peer_at(g, c) : p;
        if (own == p)
            continue;
        catchup_peer_replaced(g, p, own);
        resync_list_peer_replaced(g, p, own);
        scrub_peer_replaced(g, p, own);
        if (c->owes_history)
            peer_want(own);
    }
}

static void on_open(struct wire_peer *w)
{
    struct peer *p = w->user;
    struct msg hello;
    p->established = true;
    connection_hello(p->replica, &hello);
    wire_peer_send(w, &hello);
}

/* NULL if the HELLO comes from the expected replica. */
static const char *check_hello(const struct peer *p, const struct msg *m)
{
    const char *wrong = hello_check(p->replica->book, p->wire.conn->identity, m);
    if (wrong)
        return wrong;
    if (!uuid_equal(&m->u.hello.identity, &p->node.identity))
        return "its identity differs from the address book: another daemon or a newly formatted "
               "disk answers at this address";
    if (m->u.hello.n_shards > SHARDS_MAX)
        return "it has too many shards; run the same version of qbd on all hosts";
    return m->u.hello.role == ROLE_REPLICA ? NULL : "it is not a replica";
}

static void on_hello(struct peer *p, const struct msg *m)
{
    const char *wrong = check_hello(p, m);
    if (wrong) {
        peer_set_problem(p, "%s", wrong);
        wire_peer_close(&p->wire);
        return;
    }
    snprintf(p->problem, sizeof p->problem, "%s", p->unresponsive ? PEER_UNRESPONSIVE_TEXT : "");
    if (p->n_shards == 1 && m->u.hello.n_shards > 1)
        learn_shards(p, m->u.hello.n_shards);
    p->state = PEER_UP;
    timer_cancel(p->replica->reactor, &p->timeout);
    peer_changed(p);
}

static void on_msg(struct wire_peer *w, const struct msg *m, struct buf *payload)
{
    struct peer *p = w->user;
    p->heard_ns = io_iteration_now(p->replica->reactor);
    if (m->type == MSG_REFUSED) {
        peer_set_problem(p, "refused: %s", m->u.refused.reason);
        p->refused = true;
        return;
    }
    if (p->state != PEER_UP) {
        if (m->type == MSG_HELLO)
            on_hello(p, m);
        return;
    }
    if (m->type == MSG_FOUND) {
        contacts_on_found(p->replica, m->u.found);
        return;
    }
    struct replica_group *g = replica_find_group(p->replica, m->group);
    if (g && !contact_of(g, p))
        g = NULL; /* The request came from a member that was dropped since. */
    struct msg refusal;
    if (g && !divergence_admits_answer(p, g, m)) {
        /* Every requester already handles a NACK as "this peer cannot help". */
        refusal = (struct msg){.type = MSG_NACK, .cookie = m->cookie, .group = m->group};
        m = &refusal;
    }
    peer_note_answer(p, g, m);
    if (m->type == MSG_BLOCKS_REPLY || m->type == MSG_NACK)
        repair_on_answer(p, m, payload);
    if (m->type == MSG_DIGESTS_REPLY || m->type == MSG_CRCS_REPLY || m->type == MSG_NACK)
        scrub_on_answer(p, m);
    if (!g || m->type == MSG_HISTORY)
        return;
    catchup_on_msg(g, p, m);
    resync_on_msg(g, p, m, payload);
}

static void note_closed(struct peer *p, int err, const char *reason)
{
    const char *how = err ? strerror(-err) : "end of stream";
    if (reason)
        peer_set_problem(p, p->wire.violation ? "protocol violation: %s" : "%s", reason);
    else if (p->state == PEER_UP)
        peer_set_problem(p, "connection lost: %s", how);
    else if (p->established)
        peer_set_problem(
            p, "it closed the connection before sending HELLO (%s); see its log for the reason",
            how);
    else
        peer_set_problem(p, "cannot connect: %s", error_text_connect(err));
}

static void on_closed(struct wire_peer *w, int err, const char *reason)
{
    struct peer *p = w->user;
    if (err != -ECANCELED && !p->refused) /* In the other cases, the reason is already recorded. */
        note_closed(p, err, reason);
    p->state = PEER_DOWN;
    p->retry_at_ns = io_now(p->replica->reactor) + CATCHUP_RETRY_NS;
    timer_cancel(p->replica->reactor, &p->timeout);
    if (!p->replica->closing)
        peer_changed(p);
}

static const struct wire_handler handler = {
    .on_open = on_open, .on_msg = on_msg, .on_closed = on_closed};

static void on_timeout(struct timer *t)
{
    struct peer *p = container_of(t, struct peer, timeout);
    if (!p->wire.closing)
        peer_set_problem(p, "cannot connect: %s",
                         error_text_timeout(p->wire.conn, p->established, p->replica->tls));
    wire_peer_close(&p->wire); /* on_closed follows */
}

void peer_want(struct peer *p)
{
    uint64_t now = io_now(p->replica->reactor);
    if (p->state != PEER_DOWN || now < p->retry_at_ns || !p->node.address[0] || p->replica->closing)
        return;
    p->wire.verify_payload = true;
    p->established = p->refused = false;
    int err = wire_peer_connect(&p->wire, p->replica->reactor, p->node.address, &handler, p);
    if (err < 0) {
        peer_set_problem(p, "cannot connect: %s", error_text_connect(err));
        p->retry_at_ns = now + PEER_CONNECT_TIMEOUT_NS;
        return;
    }
    if (p->replica->tls)
        conn_start_tls(p->wire.conn, p->replica->tls);
    p->state = PEER_CONNECTING;
    timer_set(p->replica->reactor, &p->timeout, now + PEER_CONNECT_TIMEOUT_NS);
}

void peers_init(struct replica *r)
{
    list_init(&r->peers);
    list_init(&r->peer_users);
}

static void set_node(struct peer *p, const struct node *n)
{
    if (!p)
        return;
    if (p->state != PEER_DOWN && strcmp(p->node.address, n->address) != 0)
        wire_peer_close(&p->wire);
    p->node = *n;
}

static void look_up(struct peer *first)
{
    struct node n;
    if (!book_find(first->replica->book, &first->node.identity, &n) || n.role != ROLE_REPLICA)
        return;
    if (n.flags & NODE_REMOVED)
        n.address[0] = 0;
    set_node(first, &n);
    for (unsigned shard = 1; shard < SHARDS_MAX; shard++)
        set_node(first->to_shard[shard], &n);
}

void peers_follow_book(struct replica *r)
{
    list_for_each(l, &r->peers)
        look_up(container_of(l, struct peer, link));
}

struct peer *peer_of_disk(struct replica *r, const struct uuid *identity)
{
    list_for_each(l, &r->peers) {
        struct peer *known = container_of(l, struct peer, link);
        if (uuid_same_disk(&known->node.identity, identity))
            return known;
    }
    struct peer *p = calloc_must(1, sizeof *p);
    *p = (struct peer){.replica = r,
                       .first = p,
                       .n_shards = 1,
                       .node.identity = *identity,
                       .timeout.fn = on_timeout};
    list_push_back(&r->peers, &p->link);
    look_up(p);
    return p;
}

static void close_peer(struct peer *p)
{
    if (!p)
        return;
    timer_cancel(p->replica->reactor, &p->timeout);
    if (p->state != PEER_DOWN)
        wire_peer_close(&p->wire);
}

void peers_close(struct replica *r)
{
    list_for_each(l, &r->peers) {
        struct peer *first = container_of(l, struct peer, link);
        close_peer(first);
        for (unsigned shard = 1; shard < SHARDS_MAX; shard++)
            close_peer(first->to_shard[shard]);
    }
}

void peers_free(struct replica *r)
{
    for (struct list *l; (l = list_pop_front(&r->peers));) {
        struct peer *first = container_of(l, struct peer, link);
        for (unsigned shard = 1; shard < SHARDS_MAX; shard++)
            free(first->to_shard[shard]);
        free(first);
    }
}

const struct peer *peer_find(const struct replica_group *g, const struct contact *c)
{
    const struct peer *first = c->first;
    unsigned shard = shard_of_group(g->id, first->n_shards);
    return shard == 0 ? first : first->to_shard[shard];
}

struct peer *peer_at(struct replica_group *g, const struct contact *c)
{
    struct replica *r = g->replica;
    struct peer *first = c->first;
    unsigned shard = shard_of_group(g->id, first->n_shards);
    if (list_empty(&g->peer_user_link))
        list_push_back(&r->peer_users, &g->peer_user_link);
    if (shard == 0)
        return first;
    if (!first->to_shard[shard]) {
        struct peer *p = first->to_shard[shard] = malloc(sizeof *p);
        if (!p)
            error_out_of_memory();
        *p = (struct peer){
            .replica = r, .first = first, .node = first->node, .timeout.fn = on_timeout};
    }
    return first->to_shard[shard];
}
