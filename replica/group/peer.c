/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Outgoing connections to other replicas, opened on demand for catch-up and repair. Replicas hold
 * no elections, so these connections carry only requests for committed entries and blocks.
 *
 * All groups normally share one connection to a peer. A peer with several shards sets HELLO_SHARDS
 * in its HELLO, and each group then opens its own connection to that peer.
 */
#include "replica/replica_internal.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/mark.h"

static void peer_changed(struct peer *p)
{
    list_for_each(l, &p->replica->groups) {
        divergence_peer_changed(container_of(l, struct replica_group, link), p);
        catchup_peer_changed(container_of(l, struct replica_group, link), p);
        resync_peer_changed(container_of(l, struct replica_group, link), p);
    }
    repair_peer_changed(p);
    scrub_peer_changed(p);
}

static struct peer *own_peer(struct replica_group *g, struct peer *p)
{
    struct peer **own = &g->own_peers[p->index];
    if (!*own) {
        *own = calloc(1, sizeof **own);
        if (!*own) {
            log_error("out of memory for a connection to %s; exiting", p->config.name);
            abort();
        }
        **own = (struct peer){.replica = p->replica,
                              .index = p->index,
                              .group = g,
                              .config = p->config,
                              .timeout.fn = p->timeout.fn};
    }
    return *own;
}

/* Gives each group its own connection in place of the shared connection that it waits for. */
static void split(struct peer *p)
{
    MARK("peer: a connection for each group");
    p->apart = true;
    list_for_each(l, &p->replica->groups) {
        struct replica_group *g = container_of(l, struct replica_group, link);
        struct peer *own = own_peer(g, p);
        catchup_peer_replaced(g, p, own);
        resync_list_peer_replaced(g, p, own);
        scrub_peer_replaced(g, p, own);
    }
    wire_peer_close(&p->wire);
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
    if (!p->group && m->u.hello.features & HELLO_SHARDS) {
        split(p);
        return;
    }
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
    for (uint32_t i = 0; i < r->config->n_replicas; i++) {
        const struct replica_config *c = &r->config->replicas[i];
        if (uuid_equal(&c->identity, &r->superblock.identity))
            continue;
        r->peers[r->n_peers] = (struct peer){
            .replica = r, .index = r->n_peers, .config = *c, .timeout.fn = on_timeout};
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
    for (uint32_t i = 0; i < r->n_peers; i++)
        close_peer(&r->peers[i]);
    list_for_each(l, &r->groups) {
        for (uint32_t i = 0; i < r->n_peers; i++)
            close_peer(container_of(l, struct replica_group, link)->own_peers[i]);
    }
}

void peers_free_own(struct replica_group *g)
{
    for (uint32_t i = 0; i < g->replica->n_peers; i++)
        free(g->own_peers[i]);
}

static bool may_help(const struct replica_group *g, const struct peer *p)
{
    if (divergence_excludes(g, &p->config.identity))
        return false;
    return g->catchup.anybody || membership_has_voter(&g->acceptor.committed, &p->config.identity);
}

struct peer *peer_at(struct replica_group *g, uint32_t index)
{
    struct peer *p = &g->replica->peers[index];
    return p->apart ? own_peer(g, p) : p;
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
