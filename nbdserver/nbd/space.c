/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The writes of a guest that wait for space (docs/internals/full-volume.md#writes-that-wait).
 *
 * The holder refuses such a write like any other. The server of the guest's socket keeps the write,
 * and submits it again from time to time. A write *waits* from then until its answer. It is *held*
 * while the server has it, and not the export.
 *
 * Invariants:
 * - A request that changes data is not submitted while an earlier write that it overlaps waits.
 * - A held write is dropped with its connection.
 */
#include "base/util/mark.h"
#include "nbdserver/nbd/conn_internal.h"

/* A connection repeats only a large and a small write in this time, to waste little traffic. */
#define RETRY_NS (500 * NS_PER_MS)
/* A write that ends lets this many others try, so the rate doubles while there is space. */
#define TRIES_PER_ANSWER 2u

static struct nbd_request *request_of(struct list *link)
{
    return container_of(link, struct nbd_request, link);
}

static bool is_overdue(const struct nbd_request *r)
{
    uint64_t limit_ns = r->x.fail_after_ns ? r->x.fail_after_ns : r->server->fail_after_ns;
    return limit_ns != 0 && io_now(r->server->reactor) - r->submitted_ns >= limit_ns;
}

/* ENOSPC is also the answer to a write beyond the end of a volume that has shrunk. */
static bool may_wait(const struct nbd_conn *c, const struct nbd_request *r)
{
    return !c->said_disc && !is_overdue(r) && r->x.offset + r->x.length <= c->export->size_bytes;
}

static bool follows_waiting_write(struct nbd_conn *c, const struct nbd_request *r)
{
    for (struct list *n = c->requests.next; n != &r->link; n = n->next) {
        const struct nbd_request *earlier = request_of(n);
        if (earlier->waits_for_space && earlier->x.offset < r->x.offset + r->x.length &&
            r->x.offset < earlier->x.offset + earlier->x.length)
            return true;
    }
    return false;
}

/*
 * Submits the held write whose last refusal is the oldest. The writes take turns, because they may
 * be for different disks. Returns false if no write of at most this length may be submitted.
 */
static bool try_next(struct nbd_conn *c, uint64_t length_max)
{
    struct nbd_request *next = NULL;
    list_for_each(n, &c->requests) {
        struct nbd_request *r = request_of(n);
        bool is_candidate = r->is_held && r->x.length <= length_max;
        bool is_older = !next || r->refused_ns < next->refused_ns;

        if (is_candidate && is_older && !follows_waiting_write(c, r))
            next = r;
    }
    if (!next)
        return false;

    next->is_held = false;
    next->x.error = 0;
    export_submit(c->export, &next->x);
    return true;
}

static struct nbd_request *next_to_fail(struct nbd_conn *c)
{
    list_for_each(n, &c->requests)
        if (request_of(n)->is_held && !may_wait(c, request_of(n)))
            return request_of(n);
    return NULL;
}

static bool is_repeating(struct nbd_conn *c)
{
    list_for_each(n, &c->requests)
        if (request_of(n)->waits_for_space && !request_of(n)->is_held)
            return true;
    return false;
}

/*
 * Fails the held writes that may not wait any longer, and submits some others again. Each answer
 * may close the connection, which empties its list of requests.
 */
static void on_retry(struct timer *t)
{
    struct nbd_conn *c = container_of(t, struct nbd_conn, space.timer);
    struct nbd_request *r;

    if (c->server->shutting_down) { /* The client repeats its writes at the next front end. */
        nbd_abandon(c, "the front end stops while writes wait for space");
        return;
    }

    uint32_t n_tries = c->space.n_tries;
    c->space.n_tries = 0;
    timer_set(c->server->reactor, t, io_now(c->server->reactor) + RETRY_NS);

    while ((r = next_to_fail(c))) {
        r->is_held = false;
        export_complete(&r->x, ENOSPC);
    }

    /* On a slow network, the repetitions would otherwise add up until they take all of it. */
    if (n_tries == 0 && is_repeating(c))
        return;

    /* Submit n_tries writes of any size, but at least one. */
    for (uint32_t i = 0; try_next(c, UINT64_MAX) && ++i < n_tries;)
        ;

    /* A pause in the small writes would renew the volume's allowance of emergency space again and
     * again, until none is left for other volumes. */
    try_next(c, EXPORT_EMERGENCY_MAX_BYTES);
}

static void hold(struct nbd_conn *c, struct nbd_request *r)
{
    r->is_held = true;
    if (r->waits_for_space)
        return;

    r->waits_for_space = true;
    c->server->space_waiters_bytes += r->charge;
    c->space.timer.fn = on_retry;
    if (c->space.n_waiting++ == 0)
        timer_set(c->server->reactor, &c->space.timer, io_now(c->server->reactor) + RETRY_NS);
}

bool nbd_space_delays(struct nbd_conn *c, struct nbd_request *r)
{
    if (c->space.n_waiting == 0 || !export_op_writes(r->x.op) || !follows_waiting_write(c, r))
        return false;

    MARK("nbd: a request stays behind a write that waits for space");
    r->refused_ns = 0;
    hold(c, r);
    return true;
}

bool nbd_space_keeps(struct nbd_conn *c, struct nbd_request *r)
{
    /* A TRIM is only a hint, and its failure lets fstrim continue to the ranges that free space. */
    bool lacks_space = r->x.error == ENOSPC && r->x.op != EXPORT_TRIM;
    const struct nbd_binding *binding = c->client.binding;

    if (lacks_space && binding && binding->waits_for_space && may_wait(c, r)) {
        MARK("nbd: a write waits for space");
        r->refused_ns = io_now(c->server->reactor);
        if (r->waits_for_space && c->space.n_tries == 0)
            timer_set(c->server->reactor, &c->space.timer, r->refused_ns + RETRY_NS);
        hold(c, r);
        return true;
    }

    /* A write has stopped waiting, so there may be space again. Let other writes try at once. */
    if (r->waits_for_space) {
        c->space.n_tries += TRIES_PER_ANSWER;
        timer_set(c->server->reactor, &c->space.timer, io_now(c->server->reactor));
        nbd_space_forget(c, r);
    }
    return false;
}

void nbd_space_forget(struct nbd_conn *c, struct nbd_request *r)
{
    if (!r->waits_for_space)
        return;

    r->waits_for_space = false;
    c->server->space_waiters_bytes -= r->charge;

    if (--c->space.n_waiting > 0)
        return;
    c->space.n_tries = 0;
    timer_cancel(c->server->reactor, &c->space.timer);
}
