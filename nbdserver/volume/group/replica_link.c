/* SPDX-License-Identifier: Apache-2.0 */
/* The front end's connection to one replica: see replica_link.h. */
#include "nbdserver/volume/group/replica_link.h"

#include "base/util/log.h"
#include "base/util/mark.h"
#include "base/util/text.h"

/* Records why the link is down. A repeated reason is logged once, not at every attempt. */
static void link_problem(struct replica_link *l, const char *why)
{
    TEXT_SET(l->problem, why);
    if (error_filter_admits(&l->log_filter, io_now(l->self.reactor), l->problem))
        log_warning("volume %s: %s (%s): %s", l->volume, l->name, l->address, l->problem);
}

static void link_retry_later(struct replica_link *l)
{
    uint64_t random;
    io_random(l->self.reactor, &random, sizeof random);
    uint64_t half = l->backoff_ns / 2;
    timer_set(l->self.reactor, &l->timer, io_now(l->self.reactor) + half + random % (half + 1));
    l->backoff_ns = min_u64(2 * l->backoff_ns, LINK_BACKOFF_MAX_NS);
}

static void link_stopped(struct replica_link *l)
{
    timer_cancel(l->self.reactor, &l->timer);
    l->handler->stopped(l);
}

static void link_down(struct replica_link *l)
{
    bool was_up = l->is_up;
    l->is_up = false;
    if (was_up && !l->stopping)
        l->handler->down(l);
}

static void on_up(struct dialer *d)
{
    struct replica_link *l = container_of(d, struct replica_link, dialer);
    l->is_up = true;
    l->backoff_ns = LINK_BACKOFF_MIN_NS;
    l->connects++;
    l->problem[0] = 0;
    l->log_filter = (struct error_filter){0};
    log_info("volume %s: connected to %s (%s)", l->volume, l->name, d->wire.conn->peer);
    l->handler->up(l);
}

static void on_msg(struct dialer *d, const struct msg *m, struct buf *payload)
{
    struct replica_link *l = container_of(d, struct replica_link, dialer);
    if (!l->stopping)
        l->handler->msg(l, m, payload);
}

static struct buf *on_payload_buf(struct dialer *d, const struct msg *m, uint32_t len)
{
    struct replica_link *l = container_of(d, struct replica_link, dialer);
    return l->stopping ? NULL : l->handler->payload_buf(l, m, len);
}

static void on_problem(struct dialer *d, const struct dialer_problem *problem)
{
    struct replica_link *l = container_of(d, struct replica_link, dialer);
    if (!l->stopping)
        link_problem(l, problem->text);
    link_down(l);
}

static void on_closed(struct dialer *d)
{
    struct replica_link *l = container_of(d, struct replica_link, dialer);
    assert(!l->is_up);
    if (l->stopping)
        link_stopped(l);
    else
        link_retry_later(l);
}

/* Copies the disk's name and address from the book. Returns true if the address has changed. */
static bool link_look_up(struct replica_link *l, struct node *ret_disk)
{
    if (!book_find(l->self.book, &l->member, ret_disk))
        return false;
    const char *address = ret_disk->flags & NODE_REMOVED ? "" : ret_disk->address;
    bool changed = strcmp(l->address, address) != 0;
    TEXT_SET(l->name, ret_disk->name);
    TEXT_SET(l->address, address);
    return changed;
}

static void link_connect(struct replica_link *l)
{
    static const struct dialer_handler handler = {on_up, on_msg, on_payload_buf, on_problem,
                                                  on_closed};
    struct node disk = {0};
    link_look_up(l, &disk);
    if (!l->address[0] || disk.role != ROLE_REPLICA)
        link_problem(l, "its disk was removed, or is not in the address book yet");
    else if (dialer_open(&l->dialer, &l->self, &disk, &handler))
        return;
    link_retry_later(l);
}

static void on_timer(struct timer *t)
{
    struct replica_link *l = container_of(t, struct replica_link, timer);
    if (l->stopping)
        replica_link_drop(l, NULL);
    else
        link_connect(l);
}

void replica_link_init(struct replica_link *l, struct reactor *r, const struct book *book,
                       const struct uuid *member, const struct replica_link_handler *handler,
                       void *user, uint32_t index)
{
    memset(l, 0, sizeof *l);
    l->self = (struct endpoint){.reactor = r, .book = book, .role = ROLE_FRONTEND};
    l->handler = handler;
    l->user = user;
    l->index = index;
    l->in_use = true;
    l->member = *member;
    uuid_format(member, l->name);
    l->volume = "?";
    l->timer.fn = on_timer;
    l->backoff_ns = LINK_BACKOFF_MIN_NS;
}

void replica_link_start(struct replica_link *l, const struct uuid *self, const char *self_name)
{
    l->self.identity = *self;
    TEXT_SET(l->self.name, self_name);
    l->stopping = false;
    link_connect(l);
}

void replica_link_send(struct replica_link *l, const struct msg *m)
{
    dialer_send(&l->dialer, m);
}

void replica_link_drop(struct replica_link *l, const char *why)
{
    if (l->dialer.state == DIALER_CLOSED || l->dialer.state == DIALER_CLOSING)
        return;
    if (why)
        link_problem(l, why);
    dialer_close(&l->dialer);
    link_down(l);
}

void replica_link_reconnect(struct replica_link *l, const char *why)
{
    l->backoff_ns = LINK_BACKOFF_MIN_NS;
    if (l->dialer.state == DIALER_CLOSED && !l->stopping)
        timer_set(l->self.reactor, &l->timer, io_now(l->self.reactor));
    else
        replica_link_drop(l, why);
}

void replica_link_follow_book(struct replica_link *l)
{
    struct node disk;
    if (!link_look_up(l, &disk))
        return;
    MARK("link: the disk has a new address");
    replica_link_reconnect(l, "its address has changed");
}

void replica_link_rename(struct replica_link *l, const struct uuid *self)
{
    l->self.identity = *self;
    replica_link_reconnect(l, NULL);
}

void replica_link_stop(struct replica_link *l)
{
    l->stopping = true;
    if (l->dialer.state == DIALER_CLOSED) {
        link_stopped(l);
    } else if (l->is_up) {
        conn_finish(l->dialer.wire.conn);
        timer_set(l->self.reactor, &l->timer, io_now(l->self.reactor) + LINK_FINISH_TIMEOUT_NS);
    } else {
        dialer_close(&l->dialer);
    }
}

const char *replica_link_state_name(const struct replica_link *l)
{
    static const char *const name[] = {"waiting", "connecting", "hello", "up", "closing"};
    return l->stopping && l->dialer.state == DIALER_CLOSED ? "stopped" : name[l->dialer.state];
}
