/* SPDX-License-Identifier: Apache-2.0 */
/* See rpc.h.
 *
 * Invariants:
 * - A request is sent only after the peer's HELLO has been verified.
 * - A failure is delivered from the request's own timer. Every callback is therefore the last thing
 *   that its event does, and may free the client.
 * - A channel that is closing has no calls and does not refer to the client. */
#include "base/rpc/rpc.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/rpc/dialer.h"
#include "base/tls/tls.h"
#include "base/util/crc32c.h"
#include "base/util/hash.h"
#include "base/util/must.h"
#include "base/util/text.h"

#define IDLE_NS (5 * NS_PER_S) /* Longer than the intervals of all regular polls. */
/* A peer that is behind still gets a request this often, because it may never answer the late one.
 */
#define PROBE_INTERVAL_NS (250 * NS_PER_MS)

struct rpc {
    struct endpoint self;
    uint64_t last_cookie;
    struct list calls, remotes;
    struct hash remotes_by_identity;
};

/* A daemon that the client has called. */
struct remote {
    struct list link;
    struct rpc *rpc;
    struct uuid identity;
    uint32_t n_shards; /* 1 until its HELLO says more. */
    /* The control connections by shard, and then the data connections. */
    struct channel *channel[2 * REACTORS_MAX];
};

/* A connection to one shard. */
struct channel {
    struct dialer dialer;
    struct remote *remote;
    char address[ADDRESS_MAX_BYTES];
    unsigned index; /* In remote->channel. */
    struct list calls;
    /* The highest cookies that have got a reply, and that were sent and have timed out. */
    uint64_t answered_cookie, late_cookie;
    uint64_t sent_ns;
    uint64_t slow_reply_ns;   /* When a reply last came after more than half of its timeout. */
    uint64_t silent_since_ns; /* When the first request after the last reply was sent, or 0. */
    struct timer idle;
};

struct call {
    struct list link, channel_link;
    struct rpc *rpc;
    struct channel *channel; /* NULL once the call has failed. */
    struct timer timer;
    uint64_t began_ns, timeout_ns;
    rpc_done_fn *done;
    void *user;
    struct rpc_result result;
    char why[300];
    size_t frame_len;
    struct wire_header frame[]; /* The header, followed by the body. */
};

/* ---- calls ---- */

static void call_unlink(struct call *c)
{
    timer_cancel(c->rpc->self.reactor, &c->timer);
    list_remove(&c->link);
    list_remove(&c->channel_link);
}

static void call_finish(struct call *c)
{
    call_unlink(c);
    c->done(c->user, &c->result);
    free(c);
}

static void call_fail(struct call *c, int error, const char *why)
{
    list_remove(&c->channel_link);
    c->channel = NULL;
    c->result.error = error;
    TEXT_SET(c->why, why);
    timer_set(c->rpc->self.reactor, &c->timer, io_now(c->rpc->self.reactor));
}

/* ---- channels ---- */

static void channel_close(struct channel *ch, int error, const char *why)
{
    list_for_each_safe(l, &ch->calls)
        call_fail(container_of(l, struct call, channel_link), error, why);

    timer_cancel(ch->remote->rpc->self.reactor, &ch->idle);
    ch->remote->channel[ch->index] = NULL;
    ch->remote = NULL;
    dialer_close(&ch->dialer);
}

static void channel_note_use(struct channel *ch)
{
    struct reactor *r = ch->remote->rpc->self.reactor;
    timer_set(r, &ch->idle, io_now(r) + IDLE_NS);
}

static void on_idle(struct timer *t)
{
    struct channel *ch = container_of(t, struct channel, idle);

    /* A handshake has its own limit. On a slow host, it outlasts the calls that have started it,
     * and a new one would take just as long. */
    bool is_greeting = ch->dialer.state == DIALER_GREETING;
    if (list_empty(&ch->calls) && !is_greeting)
        channel_close(ch, 0, "");
    else
        channel_note_use(ch);
}

/* Returns true if a request has timed out, and the peer has answered neither it nor a later one. */
static bool is_behind(const struct channel *ch)
{
    return ch->answered_cookie < ch->late_cookie;
}

static void send_call(struct channel *ch, struct call *c)
{
    struct segment frame = {.ptr = (const uint8_t *)c->frame, .len = (uint32_t)c->frame_len};
    conn_send(ch->dialer.wire.conn, &frame, 1);
    c->result.sent = true;
    ch->sent_ns = io_now(c->rpc->self.reactor);
    if (ch->silent_since_ns == 0)
        ch->silent_since_ns = ch->sent_ns;
}

/* Sends the calls that were held back. A peer that is behind gets only one for each
 * PROBE_INTERVAL_NS, so that the requests do not add to its load. */
static void send_waiting(struct channel *ch)
{
    uint64_t now = io_now(ch->remote->rpc->self.reactor);
    list_for_each(l, &ch->calls) {
        struct call *c = container_of(l, struct call, channel_link);
        if (is_behind(ch) && now < ch->sent_ns + PROBE_INTERVAL_NS)
            return;
        if (!c->result.sent)
            send_call(ch, c);
    }
}

static void route(struct remote *remote, struct call *c);

static void on_up(struct dialer *d)
{
    struct channel *ch = container_of(d, struct channel, dialer);
    struct remote *remote = ch->remote;
    remote->n_shards = d->n_shards;
    channel_note_use(ch);

    /* The calls were queued before the number of shards was known. */
    struct list waiting = LIST_INIT(waiting), *l;
    while ((l = list_pop_front(&ch->calls)))
        list_push_back(&waiting, l);
    while ((l = list_pop_front(&waiting)))
        route(remote, container_of(l, struct call, channel_link));
}

static void on_reply(struct dialer *d, const struct msg *m, struct buf *payload)
{
    struct channel *ch = container_of(d, struct channel, dialer);
    bool was_behind = is_behind(ch);
    ch->answered_cookie = max_u64(ch->answered_cookie, m->cookie);
    ch->silent_since_ns = 0;

    /* A slow reply shows that the peer works through its queue, so it counts as progress for the
     * calls that it has overtaken (progress_ns()). */
    if (m->cookie <= ch->late_cookie)
        ch->slow_reply_ns = d->heard_ns;
    if (was_behind)
        send_waiting(ch);

    /* A reply to a call that has timed out or was canceled is dropped. */
    list_for_each(l, &ch->calls) {
        struct call *c = container_of(l, struct call, channel_link);
        if (c->frame->cookie == m->cookie) {
            if (d->heard_ns > c->began_ns + c->timeout_ns / 2)
                ch->slow_reply_ns = d->heard_ns;
            c->result.reply = m;
            c->result.is_local = d->wire.conn->is_local;
            c->result.payload = payload;
            call_finish(c);
            return;
        }
    }
}

static void on_problem(struct dialer *d, const struct dialer_problem *problem)
{
    /* A slow handshake is reported too, but goes on. */
    if (d->state != DIALER_GREETING)
        channel_close(container_of(d, struct channel, dialer), problem->error, problem->cause);
}

static void on_closed(struct dialer *d)
{
    free(container_of(d, struct channel, dialer));
}

static struct channel *channel_new(struct remote *remote, unsigned index, const char *address)
{
    struct channel *ch = must_calloc(1, sizeof *ch);
    *ch = (struct channel){.remote = remote, .index = index, .idle.fn = on_idle};
    TEXT_SET(ch->address, address);
    list_init(&ch->calls);
    return ch;
}

/* Only the requests with which a front end reads snapshots may use a data connection. */
static enum dialer_use use_of(const struct call *c)
{
    bool reads = c->frame->type >= MSG_READ && c->frame->type <= MSG_TABLE;
    return reads && c->rpc->self.role == ROLE_FRONTEND ? DIALER_DATA : DIALER_CONTROL;
}

/* Gives the call to the channel of its shard, and sends it if that channel is ready. */
static void route(struct remote *remote, struct call *c)
{
    static const struct dialer_handler handler = {
        .on_up = on_up, .on_msg = on_reply, .on_problem = on_problem, .on_closed = on_closed};
    struct node node;
    if (!book_find(remote->rpc->self.book, &remote->identity, &node) || !node.address[0]) {
        call_fail(c, -ENOENT, "its address is unknown");
        return;
    }

    unsigned index = use_of(c) * REACTORS_MAX +
                     shard_of_message(c->frame->type, c->frame->group, remote->n_shards);
    struct channel *ch = remote->channel[index];
    if (ch && strcmp(ch->address, node.address) != 0)
        channel_close(ch, -ECONNRESET, "its address has changed");
    if (!remote->channel[index])
        remote->channel[index] = channel_new(remote, index, node.address);

    c->channel = ch = remote->channel[index];
    list_push_back(&ch->calls, &c->channel_link);
    channel_note_use(ch);

    if (dialer_is_up(&ch->dialer) && !ch->dialer.wire.closing) {
        if (is_behind(ch))
            send_waiting(ch);
        else
            send_call(ch, c);
    } else if (ch->dialer.state == DIALER_CLOSED &&
               !dialer_open(&ch->dialer, &remote->rpc->self, &node, use_of(c), &handler)) {
        /* on_problem has failed the calls already, and no on_closed will free the channel. */
        free(ch);
    }
}

/* Returns when the call last came closer to its reply, or 0. */
static uint64_t progress_ns(const struct channel *ch, const struct call *c)
{
    if (!dialer_is_up(&ch->dialer))
        return 0; /* Any stranger can send the bytes of a handshake slowly. */
    bool is_overtaken = ch->answered_cookie > c->frame->cookie;
    return is_overtaken ? ch->slow_reply_ns : ch->dialer.wire.conn->received_ns;
}

/* Returns true if the peer has owed a reply, and has sent no byte, for RPC_SILENT_NS. */
static bool is_silent(const struct channel *ch, uint64_t now)
{
    return ch->silent_since_ns != 0 &&
           now >= max_u64(ch->silent_since_ns, ch->dialer.wire.conn->received_ns) + RPC_SILENT_NS;
}

/* Ends a call that has failed, or that has made no progress for its timeout. */
static void on_call_timer(struct timer *t)
{
    struct call *c = container_of(t, struct call, timer);
    struct channel *ch = c->channel;
    uint64_t now = io_now(c->rpc->self.reactor);

    if (ch && now < progress_ns(ch, c) + c->timeout_ns) {
        timer_set(c->rpc->self.reactor, t, progress_ns(ch, c) + c->timeout_ns);
        return;
    }

    if (ch) {
        call_fail(c, -ETIMEDOUT, dialer_describe_wait(&ch->dialer));
        if (c->result.sent)
            ch->late_cookie = max_u64(ch->late_cookie, c->frame->cookie);

        /* The connection may be half-open after a power failure or a change of address. A handshake
         * has its own timeout. */
        if (ch->dialer.state == DIALER_CONNECTING || is_silent(ch, now))
            channel_close(ch, -ETIMEDOUT, c->why);
    }

    call_finish(c);
}

/* ---- the client ---- */

static struct remote *remote_of(struct rpc *rpc, const struct uuid *identity)
{
    uint64_t key = crc32c(identity->b, MEMBER_DISK_BYTES);
    struct remote *remote;
    for (; (remote = hash_get(&rpc->remotes_by_identity, key)); key++)
        if (uuid_same_disk(&remote->identity, identity))
            return remote;

    remote = must_calloc(1, sizeof *remote);
    *remote = (struct remote){.rpc = rpc, .identity = *identity, .n_shards = 1};
    list_push_back(&rpc->remotes, &remote->link);
    hash_put(&rpc->remotes_by_identity, key, remote);
    return remote;
}

void rpc_call(struct rpc *rpc, const struct uuid *to, const struct msg *m, uint64_t timeout_ns,
              rpc_done_fn *done, void *user)
{
    _Alignas(8) uint8_t frame[sizeof(struct wire_header) + RPC_BODY_MAX];
    struct msg request = *m;
    request.cookie = ++rpc->last_cookie;
    request.target = *to;
    assert(wire_frame_bound(m) <= sizeof frame);
    size_t len = wire_encode(&request, 0, frame);

    struct call *c = must_calloc(1, sizeof *c + len);
    *c = (struct call){.rpc = rpc,
                       .timer.fn = on_call_timer,
                       .began_ns = io_now(rpc->self.reactor),
                       .timeout_ns = timeout_ns,
                       .done = done,
                       .user = user,
                       .result.why = c->why,
                       .frame_len = len};
    memcpy(c->frame, frame, len);
    list_init(&c->channel_link);
    list_push_back(&rpc->calls, &c->link);
    timer_set(rpc->self.reactor, &c->timer, c->began_ns + timeout_ns);
    route(remote_of(rpc, to), c);
}

void rpc_cancel(struct rpc *rpc, void *user)
{
    list_for_each_safe(l, &rpc->calls) {
        struct call *c = container_of(l, struct call, link);
        if (c->user == user) {
            call_unlink(c);
            free(c);
        }
    }
}

void rpc_postpone(struct rpc *rpc, uint64_t by_ns)
{
    list_for_each(l, &rpc->calls) {
        struct call *c = container_of(l, struct call, link);

        if (!c->channel)
            continue;
        timer_set(rpc->self.reactor, &c->timer, c->timer.at_ns + by_ns);

        struct dialer *d = &c->channel->dialer;
        if (d->state == DIALER_CONNECTING)
            timer_set(rpc->self.reactor, &d->timer, max_u64(d->timer.at_ns, c->timer.at_ns));
    }
}

struct rpc *rpc_new(struct reactor *r, const struct book *book, const struct node *self,
                    struct tls *tls)
{
    struct rpc *rpc = must_calloc(1, sizeof *rpc);
    *rpc = (struct rpc){.self = endpoint_of(r, book, self, tls)};
    list_init(&rpc->calls);
    list_init(&rpc->remotes);
    return rpc;
}

void rpc_free(struct rpc *rpc)
{
    if (!rpc)
        return;

    list_for_each_safe(l, &rpc->calls) {
        struct call *c = container_of(l, struct call, link);
        call_unlink(c);
        free(c);
    }

    list_for_each_safe(l, &rpc->remotes) {
        struct remote *remote = container_of(l, struct remote, link);
        for (unsigned i = 0; i < ARRAY_LEN(remote->channel); i++)
            if (remote->channel[i])
                channel_close(remote->channel[i], 0, "");
        free(remote);
    }

    hash_free(&rpc->remotes_by_identity);
    free(rpc);
}
