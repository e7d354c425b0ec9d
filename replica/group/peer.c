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
        struct peer *own = peer_at(g, p->index);
        if (own == p)
            continue;
        catchup_peer_replaced(g, p, own);
        resync_list_peer_replaced(g, p, own);
        scrub_peer_replaced(g, p, own);
        if (g->divergence.unanswered >> p->index & 1)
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
    if (m->u.hello.version != WIRE_VERSION)
        return "it uses another protocol version; run the same version of qbd on all hosts";
    if (!uuid_equal(&m->u.hello.cluster, &p->replica->superblock.cluster))
        return "it belongs to another cluster; check the address in the configuration";
    if (!uuid_equal(&m->u.hello.identity, &p->config.identity))
        return "its identity differs from the configuration: another daemon or a newly formatted "
               "disk answers at this address";
    if (m->u.hello.n_shards > SHARDS_MAX)
        return "it has too many shards; run the same version of qbd on all hosts";
    const char *wrong = wire_check_identity(p->wire.conn->identity, m);
    if (p->replica->tls && !wrong && strcmp(m->u.hello.name, p->config.name) != 0)
        return "another replica answers at this address; check the configuration";
    return wrong;
}

static void on_hello(struct peer *p, const struct msg *m)
{
    const char *wrong = check_hello(p, m);
    if (wrong) {
        peer_set_problem(p, "%s", wrong);
        wire_peer_close(&p->wire);
        return;
    }
    p->problem[0] = 0;
    if (p->n_shards == 1 && m->u.hello.n_shards > 1)
        learn_shards(p, m->u.hello.n_shards);
    p->state = PEER_UP;
    timer_cancel(p->replica->reactor, &p->timeout);
    peer_changed(p);
}

static void on_msg(struct wire_peer *w, const struct msg *m, struct buf *payload)
{
    struct peer *p = w->user;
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
    struct replica_group *g = replica_find_group(p->replica, m->group);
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
    if (p->state != PEER_DOWN || now < p->retry_at_ns || p->replica->closing)
        return;
    p->config = p->replica->peers[p->index].config; /* The address may have changed. */
    p->wire.verify_payload = true;
    p->established = p->refused = false;
    int err = wire_peer_connect(&p->wire, p->replica->reactor, p->config.address, &handler, p);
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
    list_init(&r->peer_users);
    for (uint32_t i = 0; i < r->config->n_replicas; i++) {
        const struct replica_config *c = &r->config->replicas[i];
        if (uuid_equal(&c->identity, &r->superblock.identity))
            continue;
        r->peers[r->n_peers] = (struct peer){.replica = r,
                                             .index = r->n_peers,
                                             .n_shards = 1,
                                             .config = *c,
                                             .timeout.fn = on_timeout};
        r->n_peers++;
    }
}

int peers_learn(struct replica *r, const struct uuid *identity, const char *name,
                const char *address)
{
    if (uuid_equal(identity, &r->superblock.identity))
        return 0;
    struct peer *p = NULL;
    for (uint32_t i = 0; i < r->n_peers && !p; i++)
        if (uuid_equal(&r->peers[i].config.identity, identity))
            p = &r->peers[i];
    if (!p && r->n_peers == CONFIG_REPLICAS_MAX)
        return ENOSPC;
    if (!p) {
        p = &r->peers[r->n_peers];
        *p = (struct peer){.replica = r,
                           .index = r->n_peers++,
                           .n_shards = 1,
                           .config.identity = *identity,
                           .timeout.fn = on_timeout};
    }
    if (strcmp(p->config.address, address) != 0)
        /* An existing connection stays open until it ends by itself. */
        log_info("peer %s has the address %s", name, address);
    snprintf(p->config.name, sizeof p->config.name, "%s", name);
    snprintf(p->config.address, sizeof p->config.address, "%s", address);
    return 0;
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
    for (uint32_t i = 0; i < r->n_peers; i++) {
        close_peer(&r->peers[i]);
        for (unsigned shard = 1; shard < SHARDS_MAX; shard++)
            close_peer(r->peers[i].to_shard[shard]);
    }
}

void peers_free(struct replica *r)
{
    for (uint32_t i = 0; i < r->n_peers; i++)
        for (unsigned shard = 1; shard < SHARDS_MAX; shard++)
            free(r->peers[i].to_shard[shard]);
}

static bool may_help(const struct replica_group *g, const struct peer *p)
{
    if (divergence_excludes(g, &p->config.identity))
        return false;
    return g->catchup.anybody || membership_has_voter(&g->acceptor.committed, &p->config.identity);
}

const struct peer *peer_find(const struct replica_group *g, uint32_t index)
{
    const struct peer *first = &g->replica->peers[index];
    unsigned shard = shard_of_group(g->id, first->n_shards);
    return shard == 0 ? first : first->to_shard[shard];
}

struct peer *peer_at(struct replica_group *g, uint32_t index)
{
    struct replica *r = g->replica;
    struct peer *first = &r->peers[index];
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
            .replica = r, .index = index, .config = first->config, .timeout.fn = on_timeout};
    }
    return first->to_shard[shard];
}

struct peer *peer_of_group(struct replica_group *g, unsigned i)
{
    struct replica *r = g->replica;
    for (uint32_t k = 0; k < r->n_peers; k++)
        if (may_help(g, &r->peers[k]) && i-- == 0)
            return peer_at(g, k);
    return NULL;
}

unsigned peers_of_group(const struct replica_group *g)
{
    unsigned n = 0;
    for (uint32_t k = 0; k < g->replica->n_peers; k++)
        n += may_help(g, &g->replica->peers[k]);
    return n;
}
