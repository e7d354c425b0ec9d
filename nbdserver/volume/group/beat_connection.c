/* SPDX-License-Identifier: Apache-2.0 */
/* See beat_connection.h. */
#include "nbdserver/volume/group/beat_connection.h"

#include <stdlib.h>

#include "base/log/log.h"
#include "base/util/must.h"

#define RETRY_NS NS_PER_S

static struct beat_connection *beat_connection_of(struct dialer *d)
{
    return container_of(d, struct beat_connection, dialer);
}

static void on_up(struct dialer *d)
{
    beat_connection_of(d)->asked_ns = 0;
}

static void on_reply(struct dialer *d, const struct msg *m, struct buf *payload)
{
    struct beat_connection *b = beat_connection_of(d);
    b->asked_ns = 0;
    b->on_msg(b->user, m);
}

/* The data connection reports the faults of the peer. */
static void on_problem(struct dialer *d, const struct dialer_problem *problem)
{
    log_debug("a beat connection has a problem: %s", problem->text);
    beat_connection_of(d)->retry_ns = io_now(d->self->reactor) + RETRY_NS;
}

static void on_closed(struct dialer *d)
{
    if (!beat_connection_of(d)->user)
        free(beat_connection_of(d));
}

void beat_connection_poll(struct beat_connection *b, const struct endpoint *self,
                          const struct node *disk, uint64_t silent_ns)
{
    static const struct dialer_handler handler = {
        .on_up = on_up, .on_msg = on_reply, .on_problem = on_problem, .on_closed = on_closed};
    uint64_t now = io_now(self->reactor);

    /* A silent connection may be half open. A later call opens it again. */
    if (dialer_is_up(&b->dialer) && b->asked_ns != 0 && now > b->asked_ns + silent_ns)
        dialer_close(&b->dialer);
    else if (b->dialer.state == DIALER_CLOSED && now >= b->retry_ns &&
             !dialer_open(&b->dialer, self, disk, DIALER_CONTROL, &handler))
        b->retry_ns = now + RETRY_NS;
}

bool beat_connection_send(struct beat_connection *b, const struct msg *m)
{
    if (!b || !dialer_is_up(&b->dialer) || !wire_peer_has_room(&b->dialer.wire))
        return false;

    dialer_send(&b->dialer, m);
    if (m->type == MSG_BEAT && b->asked_ns == 0)
        b->asked_ns = io_now(b->dialer.self->reactor);
    return true;
}

struct beat_connection *beat_connection_new(void (*on_msg)(void *, const struct msg *), void *user)
{
    struct beat_connection *b = must_calloc(1, sizeof *b);
    b->on_msg = on_msg;
    b->user = user;
    return b;
}

void beat_connection_free(struct beat_connection *b)
{
    if (!b || b->dialer.state == DIALER_CLOSED) {
        free(b);
        return;
    }

    b->user = NULL;
    dialer_close(&b->dialer);
}
