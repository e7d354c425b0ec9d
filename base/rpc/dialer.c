/* SPDX-License-Identifier: Apache-2.0 */
/* See dialer.h. */
#include "base/rpc/dialer.h"

#include <stdio.h>

#include "base/io/error.h"
#include "base/process/shell.h"
#include "base/rpc/plain.h"
#include "base/rpc/principal.h"
#include "base/rpc/refusal.h"
#include "base/util/mark.h"
#include "base/util/uuid.h"

#define CANNOT_CONNECT "cannot connect: "
#define GATE_POLL_MIN_NS (5 * NS_PER_MS)
#define GATE_POLL_MAX_NS (200 * NS_PER_MS)

static void report(struct dialer *d, int error, const char *opening, const char *cause)
{
    char text[320];
    snprintf(text, sizeof text, "%s%s", opening, cause);
    d->handler->on_problem(d, &(struct dialer_problem){error, text, cause});
}

static void fail(struct dialer *d, int error, const char *opening, const char *cause)
{
    dialer_close(d);
    report(d, error, opening, cause);
}

static uint64_t present_offer(const struct dialer *d)
{
    return d->use == DIALER_DATA ? plain_offer(d->self->book, d->wire.conn) : PLAIN_OFFER_NONE;
}

static void on_open(struct wire_peer *p)
{
    struct dialer *d = p->user;
    assert(d->state == DIALER_CONNECTING);
    d->state = DIALER_GREETING;
    d->offer = present_offer(d);
    hello_send(d->self, p, 0, d->offer);
}

/* A wiped disk has a new identity, and must not vote in place of the old one. */
static void fail_for_identity(struct dialer *d, const struct msg *hello)
{
    char found[37], why[256] = "a daemon with another identity answers at its address";
    struct node expected;
    if (d->role == ROLE_REPLICA && hello->u.hello.role == ROLE_REPLICA &&
        book_find(d->self->book, &d->identity, &expected))
        snprintf(why, sizeof why,
                 "another disk answers at its address (identity %s); if the disk was replaced, run "
                 "%.80s",
                 uuid_format(&hello->u.hello.identity, found),
                 shell_command("qbd rebuild %s", expected.name).s);

    bool is_unknown_disk = hello->u.hello.role == ROLE_REPLICA &&
                           !book_find(d->self->book, &hello->u.hello.identity, &(struct node){0});
    fail(d, is_unknown_disk ? -EREMCHG : -EPROTO, "", why);
}

/* Brings the connection up after HELLO, as soon as the own gate is not closed. R1: a closed daemon
 * sends nothing to a peer, because the peer may have been removed. */
static void pass_gate(struct timer *t)
{
    struct dialer *d = container_of(t, struct dialer, timer);
    if (!d->handler->ignores_gate && book_gate_is_closed(book_gate(d->self->book))) {
        /* The gate sends no notice, so look again later, and less often as the wait grows. */
        uint64_t now = io_now(d->self->reactor);
        t->fn = pass_gate;
        timer_set(d->self->reactor, t,
                  now + min_u64(GATE_POLL_MIN_NS + (now - d->opened_ns) / 8, GATE_POLL_MAX_NS));
    } else if (principal_recheck(d->self->book, d->wire.conn->identity, &d->book_digest)) {
        fail(d, -EACCES, "", "its host was removed from the cluster");
    } else {
        d->state = DIALER_UP;
        d->wire.pending_conn = false;
        d->handler->on_up(d);
    }
}

static void on_hello(struct dialer *d, const struct msg *m)
{
    const char *wrong = hello_check(d->self->book, d->wire.conn->identity, m);
    if (wrong) {
        fail(d, -EPROTO, "", wrong);
    } else if (m->u.hello.role != d->role || !uuid_equal(&m->u.hello.identity, &d->identity)) {
        fail_for_identity(d, m);
    } else if (m->u.hello.n_shards > REACTORS_MAX) {
        fail(d, -EPROTO, "", "it has too many shards; run the same version of qbd on all hosts");
    } else {
        timer_cancel(d->self->reactor, &d->timer);
        d->n_shards = (uint32_t)max_u64(m->u.hello.n_shards, 1);
        d->level_max = m->u.hello.level_max;

        /* The peer agrees to leave TLS by repeating the offer (plain.h). */
        if (d->offer != PLAIN_OFFER_NONE && m->group == d->offer) {
            conn_end_tls(d->wire.conn);
            wire_peer_receive_shared(&d->wire);
        }
        pass_gate(&d->timer);
    }
}

/* Checks that the connection may still carry the message, and passes it to the owner.
 *
 * A member answers with its member_key() in place of the group. The owner gets the plain group,
 * because the link or the cookie already tells it which member answers. */
static void on_msg(struct wire_peer *p, const struct msg *m, struct buf *payload)
{
    struct msg copy;
    struct dialer *d = p->user;
    d->heard_ns = io_iteration_now(d->self->reactor);
    MARK_IF(m->type == MSG_REFUSED, "dialer: refused");

    if (m->type == MSG_REFUSED && m->link == 0)
        fail(d, refusal_code_of(m) == REFUSAL_NOT_SERVING ? -EBUSY : -EACCES,
             "refused: ", m->u.refused.reason);
    else if (p->conn->is_plain && !plain_may_carry(m))
        fail(d, -EPROTO, "", PLAIN_FORBIDDEN);
    else if (d->offer != present_offer(d))
        fail(d, -ECONNRESET, "", PLAIN_SETTING_CHANGED);
    else if (d->state != DIALER_UP)
        on_hello(d, m);
    else if (principal_recheck(d->self->book, p->conn->identity, &d->book_digest))
        fail(d, -EACCES, "", "its host was removed from the cluster");
    else
        d->handler->on_msg(d, wire_msg_with_group(m, group_of_key(m->group), &copy), payload);
}

static struct buf *payload_buf(struct wire_peer *p, const struct msg *m, uint32_t len)
{
    struct dialer *d = p->user;
    struct msg copy;
    m = wire_msg_with_group(m, group_of_key(m->group), &copy);
    return d->handler->payload_buf ? d->handler->payload_buf(d, m, len) : NULL;
}

static void on_room(struct wire_peer *p)
{
    struct dialer *d = p->user;
    if (d->handler->on_room)
        d->handler->on_room(d);
}

/* Reports why a connection has ended that the owner has not closed. */
static void explain_closing(struct dialer *d, int err, const char *reason)
{
    const char *how = err ? error_text(err) : "it closed the connection";
    int error = err ? err : -ECONNRESET;
    if (reason)
        fail(d, error, d->wire.violation ? "protocol violation: " : "", reason);
    else if (d->state == DIALER_UP)
        fail(d, error, "connection lost: ", how);
    else if (d->state == DIALER_GREETING)
        fail(d, error, "",
             "it closed the connection before sending HELLO; see its log for the reason");
    else
        fail(d, error, CANNOT_CONNECT, error_text_connect(err));
}

static void on_closed(struct wire_peer *p, int err, const char *reason)
{
    struct dialer *d = p->user;
    if (d->state != DIALER_CLOSING)
        explain_closing(d, err, reason);
    d->state = DIALER_CLOSED;
    d->handler->on_closed(d);
}

const char *dialer_describe_wait(const struct dialer *d)
{
    if (d->state == DIALER_UP)
        return "it does not answer";
    if (d->timer.fn == pass_gate)
        return "the caller does not serve yet";
    return error_text_timeout(d->wire.conn, d->state == DIALER_GREETING, d->self->tls);
}

static void on_timer(struct timer *t)
{
    struct dialer *d = container_of(t, struct dialer, timer);
    uint64_t deadline_ns = d->opened_ns + (d->wire.conn->identity ? 2 : 1) * HELLO_TIMEOUT_NS;
    MARK("dialer: no answer in time");

    /* A slow handshake is only reported, because a new one would add to the peer's load. */
    if (d->state == DIALER_GREETING && io_now(d->self->reactor) < deadline_ns) {
        timer_set(d->self->reactor, t, deadline_ns);
        report(d, -ETIMEDOUT, CANNOT_CONNECT, dialer_describe_wait(d));
    } else {
        fail(d, -ETIMEDOUT, CANNOT_CONNECT, dialer_describe_wait(d));
    }
}

static bool is_on_own_host(const struct endpoint *self, const struct node *to)
{
    struct node own;
    return to->host[0] && book_find_name(self->book, self->name, &own) &&
           strcmp(own.host, to->host) == 0;
}

/* Prefers the local socket of a replica on this host, and falls back to its address. A replica has
 * no local socket for this process if it runs as another user. */
static int connect_to(struct dialer *d, const struct node *to, const struct wire_handler *h)
{
    if (d->use == DIALER_DATA && is_on_own_host(d->self, to)) {
        char local[ADDRESS_MAX_BYTES];
        plain_local_address(&to->identity, to->address, local);
        if (wire_peer_connect(&d->wire, d->self->reactor, local, h, d) == 0)
            return 0;
    }
    return wire_peer_connect(&d->wire, d->self->reactor, to->address, h, d);
}

bool dialer_open(struct dialer *d, const struct endpoint *self, const struct node *to,
                 enum dialer_use use, const struct dialer_handler *handler)
{
    static const struct wire_handler wire_handler = {.on_open = on_open,
                                                     .on_msg = on_msg,
                                                     .payload_buf = payload_buf,
                                                     .on_room = on_room,
                                                     .on_closed = on_closed};

    assert(d->state == DIALER_CLOSED);
    *d = (struct dialer){.handler = handler,
                         .self = self,
                         .identity = to->identity,
                         .role = to->role,
                         .use = use,
                         .opened_ns = io_now(self->reactor),
                         .timer.fn = on_timer};

    int err = connect_to(d, to, &wire_handler);
    if (err < 0) {
        fail(d, err, CANNOT_CONNECT, error_text_connect(err));
        return false;
    }

    if (self->tls)
        conn_start_tls(d->wire.conn, self->tls);

    d->state = DIALER_CONNECTING;
    d->wire.verify_payload = d->wire.pending_conn = true;
    timer_set(self->reactor, &d->timer, d->opened_ns + DIALER_CONNECT_TIMEOUT_NS);
    return true;
}

void dialer_send(struct dialer *d, const struct msg *m)
{
    if (d->state == DIALER_UP)
        wire_peer_send(&d->wire, m);
}

void dialer_close(struct dialer *d)
{
    if (d->state == DIALER_CLOSED || d->state == DIALER_CLOSING)
        return;
    timer_cancel(d->self->reactor, &d->timer);
    d->state = DIALER_CLOSING;
    wire_peer_close(&d->wire);
}
