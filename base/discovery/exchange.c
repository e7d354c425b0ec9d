/* SPDX-License-Identifier: Apache-2.0 */
/* See exchange.h. */
#include "base/discovery/exchange.h"

#include <stdlib.h>

#include "base/rpc/principal.h"
#include "base/util/must.h"
#include "base/util/text.h"

#define SILENCE_NS (10 * NS_PER_S) /* Without a received byte. */

static uint64_t report_of(const struct book *b)
{
    return EXCHANGE_REPORTS | (book_gate_is_closed(book_gate(b)) ? 0 : EXCHANGE_SERVES) |
           book_saved_removals(b);
}

/* Finds the principal of a connection, and returns true if the book admits it. An operator key
 * never speaks for its host, because the informed hosts might not know it. The simulator has no
 * TLS, so the peer's entry names its host there. *ret is zero if that host has no key. */
static bool identify_peer(const struct book *b, const struct conn *conn, const struct node *peer,
                          struct node *ret)
{
    struct node n;
    *ret = (struct node){0};

    if (conn->identity)
        return !principal_check(b, conn->identity) &&
               principal_find(b, &conn->identity->key, ret) && !principal_is_operator(ret);

    /* Without TLS: prefer a key of the peer's host that is not removed. */
    for (uint32_t i = 0; peer->host[0] && !node_is_principal(peer) && book_get(b, i, &n); i++) {
        if (!node_is_principal(&n) || strcmp(n.host, peer->host) != 0)
            continue;
        *ret = n;
        if (!(n.flags & NODE_REMOVED))
            break;
    }
    return !(ret->flags & NODE_REMOVED);
}

/* ---- asking ---- */

static void fail_exchange(struct exchange *x, int error, const char *why)
{
    x->error = error;
    TEXT_SET(x->why, why);
    dialer_close(&x->dialer);
    timer_set(x->self.reactor, &x->timer, io_now(x->self.reactor));
}

static void ask_for_page(struct dialer *d)
{
    struct exchange *x = container_of(d, struct exchange, dialer);
    /* A later page must come even if the peer's book has become the known one meanwhile. */
    struct book_request request = {.digest = x->n_received ? 0 : x->known_digest,
                                   .first = x->n_received};
    book_find(x->self.book, &x->self.identity, &request.sender);
    dialer_send(d, &(struct msg){.type = MSG_BOOK,
                                 .cookie = 1,
                                 .group = report_of(x->self.book),
                                 .target = x->peer.identity,
                                 .u.book = &request});

    timer_set(x->self.reactor, &x->timer, io_now(x->self.reactor) + SILENCE_NS);
}

/* Adds a page to the digest of the peer's book, and collects the entries that differ from the own
 * book. */
static void take_page(struct exchange *x, const struct book_reply *reply)
{
    struct node known;
    book_merge_settings(x->news, &reply->settings);
    for (const struct node *n = reply->node; n < reply->node + reply->n; n++) {
        x->digest += book_hash(n, sizeof *n);
        if (!book_find(x->self.book, &n->identity, &known) || memcmp(n, &known, sizeof *n) != 0)
            book_merge(x->news, n);
    }

    x->n_received += reply->n;
}

static void on_page(struct dialer *d, const struct msg *m, struct buf *payload)
{
    struct exchange *x = container_of(d, struct exchange, dialer);
    struct node key;
    if (!x->is_busy || m->type != MSG_BOOK_REPLY) {
        fail_exchange(x, -EPROTO, "it sent an unexpected message");
        return;
    }

    const struct book_reply *reply = m->u.book_reply;
    take_page(x, reply);
    if (reply->more && x->n_received < BOOK_NODES_MAX) {
        ask_for_page(d);
    } else if (!identify_peer(x->self.book, d->wire.conn, &x->peer, &key)) {
        fail_exchange(x, -EACCES, "its host was removed from the cluster");
    } else {
        /* The peer sends no entries if its book has the known digest. */
        x->digest = x->n_received ? x->digest + book_hash(&reply->settings, sizeof reply->settings)
                                  : x->known_digest;
        x->peer_serves = m->group & EXCHANGE_SERVES;
        x->key = key.identity;
        TEXT_SET(x->host, key.host);

        x->is_busy = false;
        timer_cancel(x->self.reactor, &x->timer);
        x->done(x);
    }
}

/* Delivers an error, or ends an exchange whose peer has been silent for too long. */
static void on_exchange_timer(struct timer *t)
{
    struct exchange *x = container_of(t, struct exchange, timer);
    if (x->error)
        x->done(x);
    else if (io_now(x->self.reactor) < x->dialer.wire.conn->received_ns + SILENCE_NS)
        timer_set(x->self.reactor, t, x->dialer.wire.conn->received_ns + SILENCE_NS);
    else
        fail_exchange(x, -ETIMEDOUT, dialer_describe_wait(&x->dialer));
}

static void on_exchange_problem(struct dialer *d, const struct dialer_problem *problem)
{
    if (d->state != DIALER_GREETING) /* A slow handshake has its own timeout. */
        fail_exchange(container_of(d, struct exchange, dialer), problem->error, problem->cause);
}

static void on_exchange_closed(struct dialer *d)
{
    struct exchange *x = container_of(d, struct exchange, dialer);
    if (x->is_closing)
        x->closed(x);
}

void exchange_start(struct exchange *x, uint64_t known_digest)
{
    static const struct dialer_handler handler = {.on_up = ask_for_page,
                                                  .on_msg = on_page,
                                                  .on_problem = on_exchange_problem,
                                                  .on_closed = on_exchange_closed,
                                                  .ignores_gate = true};

    assert(!x->is_busy);
    book_free(x->news);
    x->news = book_new(book_cluster(x->self.book));
    x->known_digest = known_digest;
    x->digest = x->n_received = 0;
    x->is_busy = true;
    x->timer.fn = on_exchange_timer;

    if (dialer_is_up(&x->dialer))
        ask_for_page(&x->dialer);
    else if (!x->error)
        (void)!dialer_open(&x->dialer, &x->self, &x->peer, DIALER_CONTROL, &handler);
}

void exchange_close(struct exchange *x)
{
    timer_cancel(x->self.reactor, &x->timer);
    book_free(x->news);
    x->is_closing = true;
    if (x->dialer.state == DIALER_CLOSED)
        x->closed(x);
    else
        dialer_close(&x->dialer);
}

/* ---- answering ---- */

/* Sends the requested page of the book. It is empty if the requester has this book already. */
static void send_page(const struct book *book, struct wire_peer *peer, const struct msg *request)
{
    const struct book_request *q = request->u.book;
    uint32_t size = book_size(book);
    uint32_t first = q->digest == book_digest(book) ? size : (uint32_t)min_u64(q->first, size);
    uint32_t n = (uint32_t)min_u64(size - first, BOOK_REPLY_NODES);

    struct book_reply *reply = must_calloc(1, sizeof *reply + n * sizeof reply->node[0]);
    *reply = (struct book_reply){.settings = book_settings(book), .n = n, .more = first + n < size};
    for (uint32_t i = 0; i < n; i++)
        book_get(book, first + i, &reply->node[i]);

    wire_peer_send(peer, &(struct msg){.type = MSG_BOOK_REPLY,
                                       .cookie = request->cookie,
                                       .group = report_of(book),
                                       .u.book_reply = reply});
    free(reply);
}

bool exchange_answer(struct book *book, struct wire_peer *peer, const struct msg *request)
{
    const struct book_request *q = request->u.book;
    struct node key;
    book_gate_check_time(book_gate(book), io_now(peer->conn->reactor));

    /* A new entry would undo a host's removal. The host still gets the reply, to learn of it. */
    bool is_admitted = identify_peer(book, peer->conn, &q->sender, &key);
    bool is_own_word = !key.host[0] || strcmp(key.host, q->sender.host) == 0;
    if (is_admitted && !uuid_is_zero(&q->sender.identity))
        book_take(book, &q->sender, is_own_word ? BOOK_OWN_WORD : BOOK_HEARSAY);

    send_page(book, peer, request);

    return is_admitted && (request->group & EXCHANGE_REPORTS) &&
           (uint32_t)request->group == book_removals(book);
}
