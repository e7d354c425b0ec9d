/* SPDX-License-Identifier: Apache-2.0 */
/* See discovery.h. */
#include "base/rpc/discovery.h"

#include <stdlib.h>

#include "base/io/error.h"
#include "base/rpc/book_review.h"
#include "base/rpc/principal.h"
#include "base/util/log.h"

#define TIMEOUT_NS (3 * NS_PER_S)
#define QUICK_ROUNDS 4u
#define ANNOUNCEMENTS_PER_ROUND 64u /* Limits the connections of a daemon in a large cluster. */
#define ROUNDS_PER_RANDOM_PEER 15u  /* While a manager answers. Otherwise every round has one. */
/* A daemon that was switched off may not know that its peer was removed, and that peer could invent
 * principals and removals. So they are taken from other daemons only if no manager has answered for
 * this long. */
#define MANAGERS_SILENT_NS (8 * NS_PER_S)
#define OUTDATED_NS (60 * NS_PER_S) /* Without an answer from any other host. */

struct discovery {
    struct reactor *reactor;
    struct book *book;
    struct node self;
    struct tls *tls;
    struct rpc *rpc;
    struct timer timer;
    struct list exchanges;
    uint64_t round;
    /* The nodes at these indices of the book have not been told this daemon's address yet. */
    uint32_t announce_next, announce_end;
    bool manager_answered; /* In the current round. */
    uint64_t manager_heard_ns, other_host_heard_ns;
    struct book_review review;
    uint64_t review_began_ns;
    struct error_filter log_filter;
};

/* Fetches the book of one peer, page by page. */
struct exchange {
    struct list link;
    struct discovery *discovery;
    struct uuid peer;
    bool with_manager;
    uint64_t first;
    struct book *received; /* Only while the own book is outdated. */
};

static void ask(struct exchange *x);

/* The daemons of a host start together, so a manager may be only a moment late. */
static void hasten_first_rounds(struct discovery *d)
{
    if (d->round > QUICK_ROUNDS || d->manager_answered)
        return;
    uint64_t at_ns = io_now(d->reactor) + (DISCOVERY_INTERVAL_NS >> (QUICK_ROUNDS + 1 - d->round));
    timer_set(d->reactor, &d->timer, min_u64(at_ns, d->timer.at_ns));
}

static void announce_again(struct discovery *d)
{
    d->announce_next = 0;
    d->announce_end = book_size(d->book);
}

/* A review compares the books of other hosts, so it needs at least two such hosts. */
static void begin_review(struct discovery *d)
{
    book_set_outdated(d->book, book_review_count_hosts(d->book, d->self.host) > 1);
    d->review_began_ns = d->other_host_heard_ns = io_now(d->reactor);
    if (book_is_outdated(d->book))
        announce_again(d);
}

static void finish_review(struct discovery *d)
{
    bool has_answers = d->review.n > 1;
    if (book_review_finish(&d->review, d->book))
        book_set_outdated(d->book, false);
    else if (has_answers && error_filter_admits(&d->log_filter, io_now(d->reactor), "review"))
        log_warning("other hosts list each other as removed, so this daemon takes no new keys or "
                    "settings; switch the removed host off");
    if (book_is_outdated(d->book))
        begin_review(d);
}

static void exchange_free(struct exchange *x)
{
    list_remove(&x->link);
    book_free(x->received);
    free(x);
}

/* `host` is NULL without TLS. The book's entry then names the host. */
static void note_answer(struct exchange *x, const char *host)
{
    struct discovery *d = x->discovery;
    struct node peer = {0};
    book_find(d->book, &x->peer, &peer);
    host = host ? host : peer.host;
    if (strcmp(host, d->self.host) == 0)
        return;
    d->other_host_heard_ns = io_now(d->reactor);
    if (!x->received || !book_is_outdated(d->book))
        return;
    book_review_add(&d->review, d->book, host, x->received);
    x->received = NULL;
    if (d->review.n >= book_review_count_hosts(d->book, d->self.host))
        finish_review(d);
}

static void on_reply(void *user, const struct rpc_result *result)
{
    struct exchange *x = user;
    if (result->error == 0 && result->reply->type == MSG_BOOK_REPLY) {
        const struct book_reply *reply = result->reply->u.book_reply;
        struct discovery *d = x->discovery;
        if (x->with_manager)
            d->manager_heard_ns = io_now(d->reactor);
        book_merge_reply(d->book, reply,
                         x->with_manager ||
                             io_now(d->reactor) - d->manager_heard_ns > MANAGERS_SILENT_NS);
        d->manager_answered |= x->with_manager;
        if (x->received)
            book_merge_reply(x->received, reply, true);
        x->first += reply->n;
        if (reply->more && x->first < BOOK_NODES_MAX) {
            ask(x);
            return;
        }
        note_answer(x, result->host);
    }
    if (result->error && x->with_manager)
        hasten_first_rounds(x->discovery);
    exchange_free(x);
}

static void ask(struct exchange *x)
{
    struct discovery *d = x->discovery;
    struct book_request request = {.digest = book_digest(d->book), .first = x->first};
    book_find(d->book, &d->self.identity, &request.sender);
    rpc_call(d->rpc, &x->peer, &(struct msg){.type = MSG_BOOK, .u.book = &request}, TIMEOUT_NS,
             on_reply, x);
}

/* Returns false if the node is no peer, or if an exchange with it is already under way. */
static bool exchange_with(struct discovery *d, const struct node *n)
{
    if ((n->flags & NODE_REMOVED) || !n->address[0] || uuid_equal(&n->identity, &d->self.identity))
        return false;
    list_for_each(l, &d->exchanges)
        if (uuid_equal(&container_of(l, struct exchange, link)->peer, &n->identity))
            return false;
    struct exchange *x = calloc_must(1, sizeof *x);
    *x = (struct exchange){
        .discovery = d, .peer = n->identity, .with_manager = n->role == ROLE_MANAGER};
    if (book_is_outdated(d->book))
        x->received = book_new(book_cluster(d->book));
    list_push_back(&d->exchanges, &x->link);
    ask(x);
    return true;
}

static void exchange_with_random_peer(struct discovery *d)
{
    uint32_t size = book_size(d->book), start;
    struct node n;
    io_random(d->reactor, &start, sizeof start);
    for (uint32_t i = 0; i < size; i++)
        if (book_get(d->book, (start % size + i) % size, &n) && exchange_with(d, &n))
            return;
}

static void on_round(struct timer *t)
{
    struct discovery *d = container_of(t, struct discovery, timer);
    struct node n;
    if (book_is_outdated(d->book) && io_now(d->reactor) - d->review_began_ns > TIMEOUT_NS)
        finish_review(d);
    else if (io_now(d->reactor) - d->other_host_heard_ns > OUTDATED_NS)
        begin_review(d);
    /* A peer may have returned an outdated entry of this daemon with a higher version. */
    if (book_publish(d->book, &d->self))
        announce_again(d);
    for (uint32_t cursor = 0; book_next(d->book, ROLE_MANAGER, &cursor, &n);)
        exchange_with(d, &n);
    for (uint32_t sent = 0; sent < ANNOUNCEMENTS_PER_ROUND && d->announce_next < d->announce_end;)
        sent += book_get(d->book, d->announce_next++, &n) && exchange_with(d, &n);
    if (++d->round % ROUNDS_PER_RANDOM_PEER == 0 || !d->manager_answered)
        exchange_with_random_peer(d);
    d->manager_answered = d->self.role == ROLE_MANAGER;
    timer_set(d->reactor, t, io_now(d->reactor) + DISCOVERY_INTERVAL_NS);
}

static void cancel_exchanges(struct discovery *d)
{
    rpc_free(d->rpc);
    list_for_each_safe(l, &d->exchanges)
        exchange_free(container_of(l, struct exchange, link));
}

void discovery_update(struct discovery *d, const struct node *self)
{
    /* Connections from the old address no longer work. */
    cancel_exchanges(d);
    d->self = *self;
    d->rpc = rpc_new(d->reactor, d->book, self, d->tls);
    book_publish(d->book, self);
    announce_again(d);
    timer_set(d->reactor, &d->timer, io_now(d->reactor));
}

struct discovery *discovery_start(struct reactor *r, struct book *book, const struct node *self,
                                  struct tls *tls)
{
    struct discovery *d = calloc_must(1, sizeof *d);
    *d = (struct discovery){.reactor = r, .book = book, .tls = tls, .timer.fn = on_round};
    d->manager_heard_ns = io_now(r);
    list_init(&d->exchanges);
    discovery_update(d, self);
    begin_review(d);
    return d;
}

void discovery_free(struct discovery *d)
{
    if (!d)
        return;
    timer_cancel(d->reactor, &d->timer);
    cancel_exchanges(d);
    book_review_clear(&d->review);
    free(d);
}

void discovery_answer(struct book *book, struct wire_peer *peer, const struct msg *request)
{
    const struct book_request *q = request->u.book;
    const struct tls_identity *who = peer->conn->identity;
    bool from_manager = !who || principal_role_of(who->unit) == PRINCIPAL_MANAGER;
    bool may_send =
        !book_entry_needs_manager(&q->sender) || (from_manager && !book_is_outdated(book));
    /* A new entry would undo a host's removal. The host still gets the reply, to learn of it. */
    if (!uuid_is_zero(&q->sender.identity) && may_send && !principal_check(book, who))
        book_merge(book, &q->sender);
    uint32_t size = book_size(book);
    uint32_t first = q->digest == book_digest(book) ? size : (uint32_t)min_u64(q->first, size);
    uint32_t n = (uint32_t)min_u64(size - first, BOOK_REPLY_NODES);
    struct book_reply *reply = calloc_must(1, sizeof *reply + n * sizeof reply->node[0]);
    *reply = (struct book_reply){.settings = book_settings(book), .n = n, .more = first + n < size};
    for (uint32_t i = 0; i < n; i++)
        book_get(book, first + i, &reply->node[i]);
    wire_peer_send(
        peer,
        &(struct msg){.type = MSG_BOOK_REPLY, .cookie = request->cookie, .u.book_reply = reply});
    free(reply);
}
