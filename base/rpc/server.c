/* SPDX-License-Identifier: Apache-2.0 */
/* See server.h. */
#include "base/rpc/server_internal.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/rpc/plain.h"
#include "base/rpc/principal.h"
#include "base/rpc/refusal.h"
#include "base/util/crc32c.h"
#include "base/log/log.h"
#include "base/util/must.h"
#include "base/util/text.h"

#define STALLED_NS NS_PER_S
/* The oldest handshakes never count as stalled, so that some finish on an overloaded host. */
#define PATIENT_HANDSHAKES 16u
#define RATE_BURST 64u
#define HANDSHAKE_INTERVAL_NS (100 * NS_PER_MS)
#define LOG_INTERVAL_NS (10 * NS_PER_S)

/* A token bucket. *full_ns is the time at which it has RATE_BURST tokens again. */
static bool take_token(uint64_t *full_ns, uint64_t now, uint64_t interval_ns)
{
    if (*full_ns > now + (RATE_BURST - 1) * interval_ns)
        return false;
    *full_ns = max_u64(*full_ns, now) + interval_ns;
    return true;
}

/* Returns true if the caller, or an earlier one from its address, has passed HELLO. */
static bool is_from_member(const struct caller *c)
{
    return c->greeted || c->server->sources[c->source % SERVER_SOURCES].member == c->source;
}

/* Logs a failure at a limited rate. Strangers have a limit of their own, so that they cannot hide
 * the failures of the cluster's daemons. */
static void log_failure(struct caller *c, const char *what, const char *why)
{
    struct server_log *log = is_from_member(c) ? &c->server->member_log : &c->server->stranger_log;
    uint64_t now = io_now(c->server->self.reactor), lines_ns = log->lines_ns;

    /* The address is no part of the cause, because each attempt comes from another port. */
    char cause[NAME_MAX_BYTES + 256];
    snprintf(cause, sizeof cause, "%s: %s", c->name, why);

    /* A peer can vary the cause, so the filter alone would not limit the rate. A line that the
     * filter suppresses takes no token. */
    if (!take_token(&lines_ns, now, LOG_INTERVAL_NS) ||
        !error_filter_admits(&log->filter, now, cause))
        return;

    log->lines_ns = lines_ns;
    log_warning("%s %s (%s): %s", what, c->name[0] ? c->name : "a peer", c->address, why);
}

/* ---- pending connections ---- */

static struct caller *oldest_pending(struct server *s)
{
    return s->n_pending ? container_of(s->pending.next, struct caller, pending_link) : NULL;
}

static void end_pending(struct caller *c)
{
    if (list_empty(&c->pending_link))
        return;
    c->peer.pending_conn = false;
    list_remove(&c->pending_link);
    if (--c->server->n_pending == 0)
        timer_cancel(c->server->self.reactor, &c->server->pending_timer);
}

static void drop(struct caller *c, const char *why)
{
    c->server->n_refused += !c->peer.closing;
    log_failure(c, "closed the connection from", why);
    wire_peer_close(&c->peer);
    end_pending(c);
}

static void drop_pending(struct caller *c)
{
    drop(c,
         "it did not send HELLO or read its refusal in time, or too many connections were pending; "
         "if this repeats, check which program connects to this address");
}

/* The pending connection with the highest rank is closed first. The number of connections of its
 * address counts most, then whether that is a stranger's, and then how little work is lost. */
static unsigned eviction_rank(const struct caller *c, unsigned position)
{
    enum { PROGRESSING, IDLE, STALLED, N_STATES } state = PROGRESSING;
    unsigned share = 0;
    list_for_each(l, &c->server->pending)
        share += container_of(l, struct caller, pending_link)->source == c->source;

    if (!c->handshake_ns || c->peer.closing)
        state = IDLE;
    else if (position >= PATIENT_HANDSHAKES &&
             io_now(c->server->self.reactor) - c->handshake_ns >= STALLED_NS)
        state = STALLED;

    return (2 * share + !is_from_member(c)) * N_STATES + state;
}

/* Closes one pending connection to make room. Returns false if there is none. */
static bool evict_pending(struct server *s)
{
    struct caller *victim = NULL;
    unsigned highest = 0, position = 0;
    list_for_each(l, &s->pending) {
        struct caller *c = container_of(l, struct caller, pending_link);
        unsigned rank = eviction_rank(c, position++);
        /* Among equals, it is the oldest silent connection, or the newest handshake. */
        if (rank > highest || (rank == highest && c->handshake_ns)) {
            highest = rank;
            victim = c;
        }
    }

    if (victim)
        drop_pending(victim);
    return victim != NULL;
}

static void on_pending_timer(struct timer *t)
{
    struct server *s = container_of(t, struct server, pending_timer);
    while (s->n_pending && oldest_pending(s)->pending_until_ns <= io_now(s->self.reactor))
        drop_pending(oldest_pending(s));
    if (s->n_pending)
        timer_set(s->self.reactor, t, oldest_pending(s)->pending_until_ns);
}

/* Gives the connection HELLO_TIMEOUT_NS to greet or to read its refusal, and then closes it. */
static void begin_pending(struct caller *c)
{
    struct server *s = c->server;
    if (!list_empty(&c->pending_link))
        return;

    c->peer.pending_conn = true;
    c->pending_until_ns = io_now(s->self.reactor) + HELLO_TIMEOUT_NS;
    list_push_back(&s->pending, &c->pending_link);
    if (s->n_pending++ == 0)
        timer_set(s->self.reactor, &s->pending_timer, c->pending_until_ns);

    if (s->n_pending > SERVER_PENDING_MAX)
        evict_pending(s);
}

/* ---- callers and their links ---- */

/* Registers a connection or a link under a new id. */
static void add_caller(struct server *s, struct caller *c)
{
    c->server = s;
    do
        c->id = ++s->last_id;
    while (c->id == 0 || c->id == UINT32_MAX || server_find(s, c->id));

    /* Replies that another server is still preparing will not find this caller. */
    c->reserved_bytes = 0;
    list_init(&c->replies.waiting);
    list_push_back(c->number ? &c->connection->links : &s->callers, &c->link);
    hash_put(&s->callers_by_id, c->id, c);
    if (s->handler->on_enter)
        s->handler->on_enter(c);
}

static void remove_caller(struct caller *c)
{
    hash_remove(&c->server->callers_by_id, c->id);
    list_remove(&c->link);
    send_queue_drop(c);
    if (c->server->handler->on_leave)
        c->server->handler->on_leave(c);
}

static struct caller *caller_new(const struct server *s)
{
    return must_calloc(1, max_u64(sizeof(struct caller), s->handler->caller_bytes));
}

static struct caller *begin_link(struct caller *c, const struct msg *m)
{
    struct caller *link = caller_new(c->server);
    *link = (struct caller){
        .connection = c, .number = m->link, .group = m->group, .greeted = true, .role = c->role};
    TEXT_SET(link->name, c->name);
    TEXT_SET(link->address, c->address);

    hash_put(&c->links_by_number, link->number, link);
    c->server->n_links++;
    add_caller(c->server, link);
    return link;
}

static void end_link(struct caller *link)
{
    hash_remove(&link->connection->links_by_number, link->number);
    caller_release(link, link->reserved_bytes);
    link->server->n_links--;
    remove_caller(link);
    free(link);
}

/* ---- messages ---- */

void caller_reply(struct caller *c, const struct msg *request, struct msg reply)
{
    reply.cookie = request->cookie;
    reply.group = request->group;
    caller_send(c, &reply);
}

struct caller *server_reply(struct server *s, struct reply_to to, struct msg reply)
{
    struct caller *c = server_find(s, to.caller);
    if (c)
        caller_reply(c, &(struct msg){.cookie = to.cookie, .group = to.group}, reply);
    return c;
}

void caller_refuse(struct caller *c, const char *why)
{
    log_failure(c, "refused", why);

    if (c == c->connection) {
        wire_peer_refuse(&c->peer, "%s: %s", c->server->self.name, why);
        return;
    }

    /* Only the link ends, so that one group does not interrupt the others on its connection. */
    struct msg m = {.type = MSG_REFUSED, .group = c->group};
    snprintf(m.u.refused.reason, sizeof m.u.refused.reason, "refused: %.200s", why);
    caller_send(c, &m);
    c->is_refused = true;
    c->server->n_refused++;
}

/* `c` is a connection, and no link. */
static void refuse_removed_host(struct caller *c, const char *why)
{
    struct why reason;
    log_failure(c, "refused", why);
    why_set(&reason, "%s: %s", c->server->self.name, why);
    wire_peer_refuse_with(&c->peer, REFUSAL_HOST_REMOVED, reason.text);
}

static void refuse_at_closed_gate(struct caller *c)
{
    struct why reason;
    why_set(&reason, "it does not serve yet, because %s",
            book_gate_reason(book_gate(c->server->self.book)).text);
    wire_peer_refuse_with(&c->peer, REFUSAL_NOT_SERVING, reason.text);
}

static bool has_key_of_removed_host(const struct caller *c)
{
    const struct tls_identity *who = c->peer.conn->identity;
    struct node n;
    return who && principal_find(c->server->self.book, &who->key, &n) && (n.flags & NODE_REMOVED) &&
           n.host[0];
}

static bool daemon_admits(struct caller *c, const struct msg *m)
{
    return !c->server->handler->admits || c->server->handler->admits(c, m);
}

static bool accepts_offer(const struct caller *c)
{
    return c->offer != PLAIN_OFFER_NONE &&
           c->offer == plain_offer(c->server->self.book, c->peer.conn);
}

/* Answers an accepted HELLO. A data connection leaves TLS if both ends make the same offer. */
static void answer_hello(struct caller *c, const struct msg *m)
{
    if (c->server->handler->serves_blocks && (c->role == ROLE_FRONTEND || c->role == ROLE_REPLICA))
        c->offer = m->group;
    bool accepts = accepts_offer(c);
    hello_send(&c->server->self, &c->peer, m->cookie, accepts ? c->offer : PLAIN_OFFER_NONE);
    if (accepts)
        conn_end_tls(c->peer.conn);
}

static void on_hello(struct caller *c, const struct msg *m)
{
    const struct endpoint *self = &c->server->self;
    const char *wrong = hello_check(self->book, c->peer.conn->identity, m);

    /* Even a refused peer's name is kept, for the log. */
    if (m->type == MSG_HELLO) {
        TEXT_SET(c->name, m->u.hello.name);
        c->role = (enum node_role)m->u.hello.role;
        c->identity = m->u.hello.identity;
        c->foreign = !uuid_equal(&m->u.hello.cluster, book_cluster(self->book));
    }

    if (wrong && has_key_of_removed_host(c)) {
        refuse_removed_host(c, wrong);
    } else if (wrong) {
        caller_refuse(c, wrong);
    } else if (c->accept_error && c->role != ROLE_TOOL && c->role != ROLE_MANAGER) {
        /* The connection has the last descriptor, which is kept for tools and managers. */
        caller_refuse(c, error_text(c->accept_error));
    } else if (daemon_admits(c, m)) {
        c->greeted = true;
        c->server->sources[c->source % SERVER_SOURCES].member = c->source;
        end_pending(c);
        answer_hello(c, m);
    }
}

/* Without this check, a removed host would keep its leases and its access to all data. */
static bool host_was_removed(struct caller *c)
{
    return principal_recheck(c->server->self.book, c->peer.conn->identity, &c->book_digest);
}

/* The idle connections of a removed host end too, after the time for one more BOOK request. */
static void expire_removed_hosts(struct server *s)
{
    uint64_t digest = book_digest(s->self.book);
    if (digest == s->book_digest)
        return;

    s->book_digest = digest;
    list_for_each(l, &s->callers) {
        struct caller *c = container_of(l, struct caller, link);
        if (c->greeted && !c->peer.closing && host_was_removed(c))
            begin_pending(c);
    }
}

static void refuse_type(struct caller *c, const struct msg *m)
{
    static const char *const party[] = {[ROLE_FRONTEND] = "a front end",
                                        [ROLE_REPLICA] = "a replica",
                                        [ROLE_TOOL] = "the qbd command",
                                        [ROLE_MANAGER] = "a manager"};

    char why[128];
    snprintf(why, sizeof why, "%s does not accept %s from %s", party[c->server->self.role],
             wire_type_name(m->type), party[c->role]);
    caller_refuse(c, why);
}

static void dispatch(struct caller *c, const struct msg *m)
{
    const struct server_handler *h = c->server->handler;
    struct msg copy;
    h->routes[m->type].handle(c, h->key_of ? wire_msg_with_group(m, h->key_of(m), &copy) : m);
}

/* `link` is NULL if the connection has no link with the message's number. */
static void on_link_request(struct caller *c, struct caller *link, const struct msg *m)
{
    /* Each link begins with CHECK, which compares the stamps of its group (F2). */
    if (!link && m->type == MSG_CHECK && c->links_by_number.n < WIRE_LINKS_MAX)
        link = begin_link(c, m);
    if (!link || m->group != link->group)
        caller_refuse(c, "it sent a message on a link that it has not opened for that group");
    else if (!link->is_refused)
        dispatch(link, m);
}

static void on_reset(struct caller *c, struct caller *link)
{
    struct msg reply = {.type = MSG_RESET, .link = link->number, .group = link->group};
    end_link(link);
    wire_peer_send(&c->peer, &reply);
}

/* R1: a closed daemon only exchanges BOOK and reports its status. A manager gets the refusal as the
 * status, so that it does not take the daemon for a working one. */
static bool gate_refuses(const struct caller *c, const struct msg *m)
{
    return book_gate_is_closed(book_gate(c->server->self.book)) && m->type != MSG_BOOK &&
           (m->type != MSG_STATUS || c->role != ROLE_TOOL);
}

/* Handles a message after HELLO. The checks of the connection are repeated for each message,
 * because removals and settings may change while it is open. */
static void on_request(struct caller *c, const struct msg *m)
{
    const struct server_handler *h = c->server->handler;
    struct caller *link = hash_get(&c->links_by_number, m->link);

    /* A removed host may still ask for the book, from which it learns of its removal. */
    if (m->type != MSG_BOOK && host_was_removed(c))
        refuse_removed_host(c, "its host was removed from the cluster");
    else if (c->peer.conn->is_plain != accepts_offer(c))
        caller_refuse(c, PLAIN_SETTING_CHANGED);
    else if (c->peer.conn->is_plain && !plain_may_carry(m))
        caller_refuse(c, PLAIN_FORBIDDEN);
    else if (c->foreign && m->type != MSG_STATUS)
        caller_refuse(c, "it belongs to another cluster");
    else if (gate_refuses(c, m))
        refuse_at_closed_gate(c);
    else if (link && m->type == MSG_RESET)
        on_reset(c, link);
    else if (link && m->type == MSG_REFUSED)
        caller_refuse(link, m->u.refused.reason);
    else if (m->type >= h->n_routes || !(h->routes[m->type].roles & (1u << c->role)))
        (h->refuse ? h->refuse : refuse_type)(c, m);
    else if (!daemon_admits(c, m))
        return;
    else if (m->link != 0)
        on_link_request(c, link, m);
    else
        dispatch(c, m);
}

static void on_msg(struct wire_peer *p, const struct msg *m, struct buf *payload)
{
    struct caller *c = p->user;
    if (c->greeted)
        on_request(c, m);
    else
        on_hello(c, m);

    if (p->refusing) {
        c->server->n_refused++;
        begin_pending(c); /* The caller may never read the refusal. */
    }

    expire_removed_hosts(c->server);
    backpressure_check(c);
}

static bool on_header(struct wire_peer *p, const struct wire_header *header)
{
    struct caller *c = p->user;
    const struct server_handler *h = c->server->handler;
    c->progress.is_moving = false;
    return !h->on_header || !c->greeted || c->foreign || h->on_header(c, header);
}

/* ---- connections ---- */

bool caller_enter(struct caller *c, struct server *s)
{
    bool has_room = server_count_callers(s) < s->handler->callers_max || evict_pending(s);
    list_init(&c->progress.link);
    list_init(&c->pending_link);
    add_caller(s, c);

    if (s->closed)
        wire_peer_close(&c->peer);
    else if (!has_room)
        drop(c, "too many connections are open");
    return has_room && !s->closed;
}

static void leave(struct caller *c)
{
    struct server *s = c->server;

    list_for_each_safe(l, &c->links)
        end_link(container_of(l, struct caller, link));
    hash_free(&c->links_by_number);
    remove_caller(c);
    end_pending(c);
    list_remove(&c->progress.link);

    if (server_count_callers(s) == 0) {
        hash_free(&s->callers_by_id);
        timer_cancel(s->self.reactor, &s->monitor_timer);
    }
}

bool caller_leave(struct caller *c)
{
    assert(c->n_pauses == 0);

    if (!list_empty(&c->links)) {
        drop(c, "it sent a message for another shard on a connection with links");
        return false;
    }

    if (backpressure_delays_move(c))
        return false;
    leave(c);
    return true;
}

static void on_closed(struct wire_peer *p, int err, const char *reason)
{
    struct caller *c = p->user;
    if (reason)
        log_failure(c, "lost the connection from", reason);
    log_debug("the connection from %s has ended (%s)", c->address,
              err ? error_text(err) : "end of stream");

    leave(c);
    free(c);
}

static const struct wire_handler wire_handler = {
    .on_header = on_header, .on_msg = on_msg, .on_room = send_queue_run, .on_closed = on_closed};

/* TLS starts only now, so that a silent or an abandoned connection costs no handshake. */
static size_t on_first_bytes(struct conn *conn, const uint8_t *data, size_t len)
{
    struct caller *c = container_of(conn->user, struct caller, peer);
    struct server *s = c->server;
    c->handshake_ns = io_now(conn->reactor);
    wire_peer_accept(&c->peer, conn, &wire_handler, c);
    c->peer.pending_conn = true;

    /* Handshakes are expensive, so an address that has never passed HELLO gets a limited rate. */
    if (conn_has_ended(conn))
        wire_peer_close(&c->peer);
    else if (is_from_member(c) || take_token(&s->sources[c->source % SERVER_SOURCES].handshakes_ns,
                                             c->handshake_ns, HANDSHAKE_INTERVAL_NS))
        conn_start_tls(conn, s->self.tls);
    else
        drop(c, "too many of its handshakes have failed; check which program connects from there");
    return 0;
}

static void on_closed_silently(struct conn *conn, int err)
{
    struct wire_peer *p = conn->user;
    p->conn = NULL;
    on_closed(p, err, NULL);
}

static void on_accept(struct listener *l, struct conn *conn)
{
    static const struct conn_handler before_tls = {.on_data = on_first_bytes,
                                                   .on_closed = on_closed_silently};
    struct server *s = l->user;
    struct caller *c = caller_new(s);
    c->connection = c;
    list_init(&c->links);
    fair_init(&c->replies.queue);

    TEXT_SET(c->address, conn->peer);
    const char *port = strrchr(c->address, ':');
    c->source = crc32c(c->address, port ? (size_t)(port - c->address) : 0);

    c->accept_error = l->error;
    c->peer.verify_payload = true;
    wire_peer_accept(&c->peer, conn, &wire_handler, c);

    /* TLS starts with the first bytes, and the connection is pending until its HELLO. */
    if (s->self.tls)
        conn->handler = &before_tls;
    if (caller_enter(c, s))
        begin_pending(c);
}

void server_init(struct server *s, const struct endpoint *self, const struct server_handler *h)
{
    *s = (struct server){.self = *self, .handler = h, .pending_timer.fn = on_pending_timer};
    list_init(&s->callers);
    list_init(&s->pending);
    backpressure_init(s);
}

static void stop_listening(struct server *s)
{
    if (s->listener)
        listener_close(s->listener);
    if (s->local_listener)
        listener_close(s->local_listener);
    s->listener = s->local_listener = NULL;
}

/* The local socket comes first, because a daemon that misses it stays with the other address. */
int server_listen(struct server *s, const char *address)
{
    char local[ADDRESS_MAX_BYTES];
    int local_err = 0;

    plain_local_address(&s->self.identity, address, local);
    if (s->handler->serves_blocks)
        local_err = io_listen(s->self.reactor, local, on_accept, s, &s->local_listener);

    int err = io_listen(s->self.reactor, address, on_accept, s, &s->listener);
    if (err < 0)
        stop_listening(s);
    else if (local_err < 0)
        log_warning("cannot listen on %s: %s; reads on this host are slower until this daemon "
                    "restarts. `ss -xlp` shows which program has that socket",
                    local, error_text(local_err));
    return err;
}

void server_close(struct server *s)
{
    stop_listening(s);
    s->closed = true;
    list_for_each(l, &s->callers)
        wire_peer_close(&container_of(l, struct caller, link)->peer);
}
