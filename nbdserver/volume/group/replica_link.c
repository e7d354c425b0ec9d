/* SPDX-License-Identifier: Apache-2.0 */
/* The front end's connection to one replica: see replica_link.h. */
#include "nbdserver/volume/group/replica_link.h"

#include <errno.h>
#include <stdarg.h>
#include <stdio.h>

#include "base/rpc/hello.h"
#include "base/util/log.h"
#include "base/util/mark.h"
#include "base/util/text.h"

static void link_connect(struct replica_link *l);

/* Records why the link is down. A repeated reason is logged once, not at every attempt. */
PRINTF_LIKE(2, 3) static void link_problem(struct replica_link *l, const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(l->problem, sizeof l->problem, fmt, ap);
    va_end(ap);
    if (error_filter_admits(&l->log_filter, io_now(l->reactor), l->problem))
        log_warning("volume %s: %s (%s): %s", l->volume, l->name, l->address, l->problem);
}

static void link_retry_later(struct replica_link *l)
{
    uint64_t random;
    io_random(l->reactor, &random, sizeof random);
    uint64_t half = l->backoff_ns / 2;
    l->state = LINK_BACKOFF;
    timer_set(l->reactor, &l->timer, io_now(l->reactor) + half + random % (half + 1));
    l->backoff_ns =
        l->backoff_ns * 2 < LINK_BACKOFF_MAX_NS ? l->backoff_ns * 2 : LINK_BACKOFF_MAX_NS;
}

static void link_stopped(struct replica_link *l)
{
    timer_cancel(l->reactor, &l->timer);
    l->state = LINK_STOPPED;
    l->handler->stopped(l);
}

/* Closes the current connection. on_closed() ends the state LINK_CLOSING. */
static void link_close(struct replica_link *l)
{
    bool was_up = l->state == LINK_UP;
    assert(l->state == LINK_CONNECTING || l->state == LINK_HELLO || l->state == LINK_UP);
    timer_cancel(l->reactor, &l->timer);
    l->state = LINK_CLOSING;
    if (was_up && !l->stopping)
        l->handler->down(l);
    wire_peer_close(&l->peer);
}

static void on_open(struct wire_peer *p)
{
    struct replica_link *l = p->user;
    if (l->state != LINK_CONNECTING)
        return;
    l->state = LINK_HELLO;
    struct msg m = hello_make(l->book, ROLE_FRONTEND, &l->self, l->self_name);
    wire_peer_send(p, &m);
}

/* Returns true if the HELLO comes from the member's disk. */
static bool link_check_hello(struct replica_link *l, const struct msg *m)
{
    char have[37];
    const char *wrong = hello_check(l->book, l->peer.conn->identity, m);
    if (wrong)
        link_problem(l, "%s", wrong);
    else if (m->u.hello.role != ROLE_REPLICA)
        link_problem(l, "it is not a replica; another daemon has taken the disk's address");
    else if (!uuid_same_disk(&m->u.hello.identity, &l->member))
        link_problem(l,
                     "another disk answers at its address (identity %s); if the disk was replaced, "
                     "run qbd rebuild --lost %s",
                     uuid_format(&m->u.hello.identity, have), l->name);
    else
        return true;
    return false;
}

static void on_msg(struct wire_peer *p, const struct msg *m, struct buf *payload)
{
    struct replica_link *l = p->user;
    if (m->type == MSG_REFUSED && (l->state == LINK_HELLO || l->state == LINK_UP)) {
        MARK("link: refused by the replica");
        link_problem(l, "refused: %.*s", (int)sizeof m->u.refused.reason - 1, m->u.refused.reason);
        link_close(l);
    } else if (l->state == LINK_UP) {
        l->heard_ns = io_iteration_now(l->reactor);
        if (!l->stopping)
            l->handler->msg(l, m, payload);
    } else if (l->state == LINK_HELLO) {
        if (!link_check_hello(l, m)) {
            link_close(l);
            return;
        }
        timer_cancel(l->reactor, &l->timer);
        l->state = LINK_UP;
        l->backoff_ns = LINK_BACKOFF_MIN_NS;
        l->heard_ns = io_now(l->reactor);
        l->connects++;
        l->problem[0] = 0;
        l->log_filter = (struct error_filter){0};
        log_info("volume %s: connected to %s (%s)", l->volume, l->name, l->peer.conn->peer);
        l->handler->up(l);
    }
}

static struct buf *on_payload_buf(struct wire_peer *p, const struct msg *m, uint32_t len)
{
    struct replica_link *l = p->user;
    return l->state == LINK_UP && !l->stopping ? l->handler->payload_buf(l, m, len) : NULL;
}

static void on_closed(struct wire_peer *p, int err, const char *reason)
{
    struct replica_link *l = p->user;
    bool was_up = l->state == LINK_UP;
    timer_cancel(l->reactor, &l->timer);
    if (l->stopping) {
        link_stopped(l);
        return;
    }
    if (l->state != LINK_CLOSING) {
        if (reason)
            link_problem(l, l->peer.violation ? "protocol violation: %s" : "%s", reason);
        else if (was_up)
            link_problem(l, "connection lost: %s", err ? strerror(-err) : "closed by the replica");
        else if (l->state == LINK_HELLO)
            link_problem(
                l, "it closed the connection before sending HELLO (%s); see its log for the reason",
                err ? strerror(-err) : "end of stream");
        else
            link_problem(l, "cannot connect: %s", error_text_connect(err));
    }
    link_retry_later(l);
    if (was_up)
        l->handler->down(l);
}

static const struct wire_handler link_wire = {
    .on_open = on_open,
    .on_msg = on_msg,
    .payload_buf = on_payload_buf,
    .on_closed = on_closed,
};

/* Copies the disk's name and address from the book. Returns true if the address has changed. */
static bool link_look_up(struct replica_link *l)
{
    struct node disk;
    if (!book_find(l->book, &l->member, &disk))
        return false;
    const char *address = disk.flags & NODE_REMOVED ? "" : disk.address;
    bool changed = strcmp(l->address, address) != 0;
    TEXT_SET(l->name, disk.name);
    TEXT_SET(l->address, address);
    return changed;
}

static void link_connect(struct replica_link *l)
{
    link_look_up(l);
    if (!l->address[0]) {
        link_problem(l, "its disk was removed, or is not in the address book yet");
        link_retry_later(l);
        return;
    }
    memset(&l->peer, 0, sizeof l->peer);
    l->state = LINK_CONNECTING;
    int rc = wire_peer_connect(&l->peer, l->reactor, l->address, &link_wire, l);
    if (rc < 0) {
        link_problem(l, "cannot connect: %s", error_text_connect(rc));
        link_retry_later(l);
        return;
    }
    if (l->tls)
        conn_start_tls(l->peer.conn, l->tls);
    /*
     * The blocks of a read are verified where they are used, so that another replica can be asked
     * for a damaged block. A damaged entry (VALUE) closes the connection.
     */
    l->peer.verify_payload = true;
    timer_set(l->reactor, &l->timer, io_now(l->reactor) + LINK_HELLO_TIMEOUT_NS);
}

static void on_timer(struct timer *t)
{
    struct replica_link *l = container_of(t, struct replica_link, timer);
    switch (l->state) {
    case LINK_BACKOFF:
        link_connect(l);
        break;
    case LINK_CONNECTING:
    case LINK_HELLO:
        MARK("link: no answer in time");
        link_problem(l, "cannot connect: %s",
                     error_text_timeout(l->peer.conn, l->state == LINK_HELLO, l->tls));
        link_close(l);
        break;
    case LINK_UP: /* The link is stopping, and its time to send the rest is over. */
    case LINK_CLOSING:
        l->state = LINK_CLOSING;
        wire_peer_close(&l->peer);
        break;
    case LINK_STOPPED:
        break;
    }
}

void replica_link_init(struct replica_link *l, struct reactor *r, const struct book *book,
                       const struct uuid *member, const struct replica_link_handler *handler,
                       void *user, uint32_t index)
{
    memset(l, 0, sizeof *l);
    l->reactor = r;
    l->handler = handler;
    l->user = user;
    l->index = index;
    l->in_use = true;
    l->book = book;
    l->member = *member;
    uuid_format(member, l->name);
    l->volume = "?";
    l->timer.fn = on_timer;
    l->state = LINK_STOPPED;
    l->backoff_ns = LINK_BACKOFF_MIN_NS;
}

void replica_link_start(struct replica_link *l, const struct uuid *self, const char *self_name)
{
    assert(l->state == LINK_STOPPED);
    l->self = *self;
    snprintf(l->self_name, sizeof l->self_name, "%s", self_name);
    l->stopping = false;
    link_connect(l);
}

void replica_link_send(struct replica_link *l, const struct msg *m)
{
    if (l->state == LINK_UP)
        wire_peer_send(&l->peer, m);
}

void replica_link_drop(struct replica_link *l, const char *why)
{
    if (l->state != LINK_UP && l->state != LINK_HELLO && l->state != LINK_CONNECTING)
        return;
    if (why)
        link_problem(l, "%s", why);
    link_close(l);
}

void replica_link_reconnect(struct replica_link *l, const char *why)
{
    l->backoff_ns = LINK_BACKOFF_MIN_NS;
    if (l->state == LINK_BACKOFF)
        timer_set(l->reactor, &l->timer, io_now(l->reactor));
    else
        replica_link_drop(l, why);
}

void replica_link_follow_book(struct replica_link *l)
{
    if (!link_look_up(l))
        return;
    MARK("link: the disk has a new address");
    replica_link_reconnect(l, "its address has changed");
}

void replica_link_rename(struct replica_link *l, const struct uuid *self)
{
    l->self = *self;
    replica_link_reconnect(l, NULL);
}

void replica_link_stop(struct replica_link *l)
{
    if (l->state == LINK_STOPPED || l->state == LINK_BACKOFF) {
        link_stopped(l);
        return;
    }
    l->stopping = true;
    if (l->state == LINK_UP) {
        conn_finish(l->peer.conn);
        timer_set(l->reactor, &l->timer, io_now(l->reactor) + LINK_FINISH_TIMEOUT_NS);
    } else if (l->state != LINK_CLOSING) {
        link_close(l);
    }
}
