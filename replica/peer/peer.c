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

static void on_up(struct dialer *d)
{
    static_assert(REACTORS_MAX <= SHARDS_MAX, "the dialer limits the number of shards");
    struct peer *p = container_of(d, struct peer, dialer);
    snprintf(p->problem, sizeof p->problem, "%s", p->unresponsive ? PEER_UNRESPONSIVE_TEXT : "");
    if (p->n_shards == 1 && d->n_shards > 1)
        learn_shards(p, d->n_shards);
    p->state = PEER_UP;
    peer_changed(p);
}

static void on_msg(struct dialer *d, const struct msg *m, struct buf *payload)
{
    struct peer *p = container_of(d, struct peer, dialer);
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

static void on_problem(struct dialer *d, const struct dialer_problem *problem)
{
    peer_set_problem(container_of(d, struct peer, dialer), "%s", problem->text);
}

static void on_closed(struct dialer *d)
{
    struct peer *p = container_of(d, struct peer, dialer);
    p->state = PEER_DOWN;
    p->retry_at_ns = io_now(p->replica->reactor) + CATCHUP_RETRY_NS;
    if (!p->replica->closing)
        peer_changed(p);
}

static const struct dialer_handler handler = {
    .on_up = on_up, .on_problem = on_problem, .on_msg = on_msg, .on_closed = on_closed};

void peer_want(struct peer *p)
{
    uint64_t now = io_now(p->replica->reactor);
    if (p->state != PEER_DOWN || now < p->retry_at_ns || !p->node.address[0] || p->replica->closing)
        return;
    if (dialer_open(&p->dialer, &p->replica->server.self, &p->node, &handler))
        p->state = PEER_CONNECTING;
    else
        p->retry_at_ns = now + DIALER_CONNECT_TIMEOUT_NS;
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
        dialer_close(&p->dialer);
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
    *p = (struct peer){.replica = r, .first = p, .n_shards = 1, .node.identity = *identity};
    list_push_back(&r->peers, &p->link);
    look_up(p);
    return p;
}

static void close_peer(struct peer *p)
{
    if (!p)
        return;
    if (p->state != PEER_DOWN)
        dialer_close(&p->dialer);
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
        *p = (struct peer){.replica = r, .first = first, .node = first->node};
    }
    return first->to_shard[shard];
}
