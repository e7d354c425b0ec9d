/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Outgoing connections to other replicas, opened on demand for catch-up and repair. Replicas hold
 * no elections, so these connections carry only requests for committed entries and blocks.
 *
 * There is one connection to each shard of a peer, which all groups of that shard share. The
 * peer's first HELLO tells how many shards it has.
 */
#include "replica/peer/peer.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/log/log.h"
#include "base/util/mark.h"
#include "base/util/must.h"

/* A timeout closes a connection that has been silent for this long since an earlier timeout. */
#define PEER_SILENT_NS (4 * NS_PER_S)
#define PEER_UNRESPONSIVE_TEXT                                                                \
    "it is connected but does not answer requests (its disk or daemon hangs, or the network " \
    "drops large packets)"

#define PEER_RETRY_NS (200 * NS_PER_MS)
#define PEER_BACKOFF_MAX_NS (8 * NS_PER_S)
#define PEER_CONGESTED_BYTES (64u << 10)

/* ---- problems ---- */

/* All connections to a disk share one filter, so that a fault is logged once. */
static void set_problem(struct peer *p, const char *text)
{
    snprintf(p->problem, sizeof p->problem, "%s", text);

    struct peer *common = p->first->logger;
    if (!error_filter_admits(&common->log_filter, io_now(p->peers->self->reactor), p->problem))
        return;

    common->problem_logged = true;
    log_warning("peer %s (%s): %s", p->node.name, p->node.address, p->problem);
}

void peer_note_delay(struct peer *p)
{
    if (!peer_is_up(p))
        return;

    /* If its host has lost power, TCP would notice that only after many minutes. */
    uint64_t now = io_now(p->peers->self->reactor);

    /* Bytes that have arrived since the last timeout begin the period of silence again. */
    if (p->dialer.wire.conn->received_ns >= p->timed_out_ns)
        p->timed_out_ns = now;
    else if (now - p->timed_out_ns >= PEER_SILENT_NS)
        dialer_close(&p->dialer);
}

void peer_timed_out(struct peer *p)
{
    if (!peer_is_up(p))
        return;

    p->unresponsive = true;
    set_problem(p, PEER_UNRESPONSIVE_TEXT);
    peer_note_delay(p);
}

static void clear_problem(struct peer *p)
{
    struct peer *common = p->first->logger;
    p->problem[0] = 0;
    p->unresponsive = false;

    if (common->problem_logged) {
        log_info("peer %s (%s) answers again", p->node.name, p->node.address);
        common->problem_logged = false;
        common->log_filter = (struct error_filter){0};
    }
}

/* ---- requests ---- */

void peer_request_end(struct peer_request *q)
{
    if (!q->active)
        return;

    if (q->cookie)
        hash_remove(&q->peer->peers->requests_by_cookie, q->cookie);
    list_remove(&q->link);
    q->cookie = 0;
    q->active = false;
}

void peer_request_wait(struct peer_request *q, struct peer *p, uint64_t group)
{
    assert(p->dialer.state != DIALER_CLOSED);

    peer_request_end(q);
    q->peer = p;
    q->group = group;
    q->active = true;
    list_push_back(&p->requests, &q->link);
}

void peer_request_send(struct peer_request *q, struct peer *p, struct msg *m)
{
    assert(!peer_is_connecting(p));
    peer_request_wait(q, p, m->group);

    q->cookie = m->cookie = p->peers->next_cookie++;
    q->sent_ns = io_now(p->peers->self->reactor);
    hash_put(&p->peers->requests_by_cookie, q->cookie, q);
    dialer_send(&p->dialer, m);
}

bool peer_request_is_receiving(const struct peer_request *q)
{
    const struct wire_peer *wire = &q->peer->dialer.wire;
    const struct wire_header *h = wire_peer_partial_frame(wire);
    bool is_own_or_earlier = h && h->cookie != 0 && h->cookie <= q->cookie;
    return is_own_or_earlier &&
           io_now(wire->conn->reactor) < wire->conn->received_ns + PEER_ANSWER_NS;
}

bool peer_request_is_overdue(const struct peer_request *q)
{
    const struct peer *p = q->peer;
    if (peer_request_is_receiving(q))
        return false;

    /* The reply to an earlier request counts as progress, because this request is queued behind
     * it. */
    uint64_t progress_ns = max_u64(q->sent_ns, p->reply_cookie <= q->cookie ? p->reply_ns : 0);
    return io_now(p->peers->self->reactor) - progress_ns >= PEER_ANSWER_NS;
}

bool peer_is_congested(const struct peer *p)
{
    return conn_unsent(p->dialer.wire.conn) > PEER_CONGESTED_BYTES;
}

static void fail_request(struct peer_request *q)
{
    peer_request_end(q);
    if (q->on_down)
        q->on_down(q);
}

/* Continues a request whose connection has opened. The HELLO may have shown that the peer has the
 * group in another shard, and the request must then wait for the connection to that shard. */
static void resume_request(struct peer_request *q)
{
    assert(q->cookie == 0);
    struct peer *own = peer_at(q->peer->first, q->group);
    if (own == q->peer) {
        q->on_up(q);
        return;
    }

    peer_want(own);
    if (peer_is_connecting(own))
        peer_request_wait(q, own, q->group);
    else
        fail_request(q);
}

/* Skips the requests that begin or end during the calls. */
static void for_each_request(struct peer *p, void (*fn)(struct peer_request *q))
{
    struct list todo, *l;
    list_init(&todo);
    while ((l = list_pop_front(&p->requests)))
        list_push_back(&todo, l);
    while ((l = list_pop_front(&todo))) {
        list_push_back(&p->requests, l);
        fn(container_of(l, struct peer_request, link));
    }
}

/* ---- connections ---- */

static void on_up(struct dialer *d)
{
    static_assert(REACTORS_MAX <= SHARDS_MAX, "the dialer limits the number of shards");
    struct peer *p = container_of(d, struct peer, dialer);
    snprintf(p->problem, sizeof p->problem, "%s", p->unresponsive ? PEER_UNRESPONSIVE_TEXT : "");

    if (p->n_shards == 1 && d->n_shards > 1) {
        MARK("peer: a connection for each shard");
        p->n_shards = d->n_shards;
    }

    p->backoff_ns = 0;
    p->peers->handler->on_up(p);
    for_each_request(p, resume_request);
}

static void on_msg(struct dialer *d, const struct msg *m, struct buf *payload)
{
    struct peer *p = container_of(d, struct peer, dialer);
    if (m->type != MSG_FOUND) /* This reply does not need the peer's disk. */
        clear_problem(p);

    if (m->cookie != 0) {
        p->reply_cookie = m->cookie;
        p->reply_ns = d->heard_ns;
    }

    struct peer_request *q = hash_get(&p->peers->requests_by_cookie, m->cookie);
    struct msg copy;
    if (q && group_of_key(q->group) == m->group) /* The requester expects its own key. */
        m = wire_msg_with_group(m, q->group, &copy);

    bool admitted = p->peers->handler->admits(p, m);
    q = hash_get(&p->peers->requests_by_cookie, m->cookie); /* The handler may have ended it. */
    if (q && q->peer == p && q->group == m->group)
        q->on_reply(q, admitted ? m : &(struct msg){.type = MSG_NACK}, payload);
}

static void on_problem(struct dialer *d, const struct dialer_problem *problem)
{
    struct peer *p = container_of(d, struct peer, dialer);

    /* An overloaded peer is late with a handshake, or closes the connection during it. */
    bool was_closed =
        problem->error == -ECONNRESET || problem->error == -EPIPE || problem->error == -EPROTO;
    p->is_overloaded |= d->heard_ns == 0 && (d->state == DIALER_GREETING || was_closed);
    set_problem(p, problem->text);
}

/* Returns the pause before the next attempt to connect. Only an overloaded peer gets a growing,
 * random pause. An attempt that ends before TCP has connected costs the peer nothing. */
static uint64_t draw_pause_ns(struct peer *p)
{
    uint64_t random;
    if (!p->is_overloaded)
        return PEER_RETRY_NS;

    p->is_overloaded = false;
    p->backoff_ns = min_u64(2 * max_u64(p->backoff_ns, PEER_RETRY_NS), PEER_BACKOFF_MAX_NS);
    io_random(p->peers->self->reactor, &random, sizeof random);
    return p->backoff_ns / 2 + random % (p->backoff_ns / 2);
}

static void on_closed(struct dialer *d)
{
    struct peer *p = container_of(d, struct peer, dialer);
    p->retry_at_ns = io_now(p->peers->self->reactor) + draw_pause_ns(p);
    for_each_request(p, p->peers->closed ? peer_request_end : fail_request);
}

static const struct dialer_handler handler = {
    .on_up = on_up, .on_problem = on_problem, .on_msg = on_msg, .on_closed = on_closed};

void peer_want(struct peer *p)
{
    uint64_t now = io_now(p->peers->self->reactor);
    bool may_retry = p->dialer.state == DIALER_CLOSED && now >= p->retry_at_ns;
    if (!may_retry || !p->node.address[0] || p->peers->closed)
        return;

    if (!dialer_open(&p->dialer, p->peers->self, &p->node, p->first->use, &handler))
        p->retry_at_ns = now + DIALER_CONNECT_TIMEOUT_NS;
}

void peer_want_now(struct peer *p)
{
    p->retry_at_ns = 0;
    peer_want(p);
}

void peers_init(struct peers *all, const struct endpoint *self, const struct peers_handler *h)
{
    *all = (struct peers){.self = self, .handler = h, .next_cookie = 1};
    list_init(&all->disks);
}

static void set_node(struct peer *p, const struct node *n)
{
    if (!p)
        return;
    if (strcmp(p->node.address, n->address) != 0)
        dialer_close(&p->dialer);
    p->node = *n;
}

/* Copies the disk's entry in the address book to the connections to all its shards. */
static void look_up(struct peer *first)
{
    struct node n;
    if (!book_find(first->peers->self->book, &first->node.identity, &n) || n.role != ROLE_REPLICA)
        return;

    if (n.flags & NODE_REMOVED)
        n.address[0] = 0;

    set_node(first, &n);
    for (unsigned shard = 1; shard < SHARDS_MAX; shard++)
        set_node(first->to_shard[shard], &n);
}

void peers_follow_book(struct peers *all)
{
    list_for_each(l, &all->disks)
        look_up(container_of(l, struct peer, link));
}

struct peer *peer_of_disk(struct peers *all, const struct uuid *identity, bool is_second,
                          enum dialer_use use)
{
    struct peer *logger = NULL;
    list_for_each(l, &all->disks) {
        struct peer *known = container_of(l, struct peer, link);
        if (!uuid_same_disk(&known->node.identity, identity))
            continue;

        /* All connections to a disk share the filter for the log. */
        logger = known->logger;
        if (known->is_second == is_second && known->use == use)
            return known;
    }

    struct peer *p = must_calloc(1, sizeof *p);
    *p = (struct peer){.peers = all,
                       .first = p,
                       .is_second = is_second,
                       .use = use,
                       .n_shards = 1,
                       .node.identity = *identity};
    p->logger = logger ? logger : p;

    list_init(&p->requests);
    list_push_back(&all->disks, &p->link);
    look_up(p);
    return p;
}

static void close_peer(struct peer *p)
{
    if (p)
        dialer_close(&p->dialer);
}

void peers_close(struct peers *all)
{
    all->closed = true;
    list_for_each(l, &all->disks) {
        struct peer *first = container_of(l, struct peer, link);
        close_peer(first);
        for (unsigned shard = 1; shard < SHARDS_MAX; shard++)
            close_peer(first->to_shard[shard]);
    }
}

static void free_peer(struct peer *p)
{
    if (p)
        for_each_request(p, peer_request_end);
    free(p);
}

void peers_free(struct peers *all)
{
    for (struct list *l; (l = list_pop_front(&all->disks));) {
        struct peer *first = container_of(l, struct peer, link);
        for (unsigned shard = 1; shard < SHARDS_MAX; shard++)
            free_peer(first->to_shard[shard]);
        free_peer(first);
    }
    hash_free(&all->requests_by_cookie);
}

const struct peer *peer_find(const struct peer *first, uint64_t group)
{
    unsigned shard = shard_of_group(group, first->n_shards);
    return shard == 0 ? first : first->to_shard[shard];
}

struct peer *peer_at(struct peer *first, uint64_t group)
{
    assert(first == first->first);
    unsigned shard = shard_of_group(group, first->n_shards);
    if (shard == 0)
        return first;

    if (!first->to_shard[shard]) {
        struct peer *p = first->to_shard[shard] = must_calloc(1, sizeof *p);
        *p = (struct peer){.peers = first->peers, .first = first, .node = first->node};
        list_init(&p->requests);
    }
    return first->to_shard[shard];
}
