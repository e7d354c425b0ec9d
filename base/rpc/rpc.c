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

#include "base/rpc/hello.h"
#include "base/io/error.h"
#include "base/util/crc32c.h"
#include "base/util/hash.h"
#include "base/util/text.h"

#define IDLE_NS (5 * NS_PER_S) /* Longer than the intervals of all regular polls. */
#define HANDSHAKE_NS (10 * NS_PER_S)

struct rpc {
    struct reactor *reactor;
    const struct book *book;
    struct node self;
    struct tls *tls;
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
    struct channel *channel[REACTORS_MAX];
};

/* A connection to one shard. */
struct channel {
    struct wire_peer peer;
    struct remote *remote;
    struct node node; /* The book's entry at the time of connecting. */
    unsigned shard;
    bool established, greeted;
    uint64_t opened_ns, heard_ns;
    struct list calls;
    struct timer idle;
};

struct call {
    struct list link, channel_link;
    struct rpc *rpc;
    struct channel *channel; /* NULL once the call has failed. */
    struct timer timer;
    rpc_done_fn *done;
    void *user;
    uint64_t began_ns;
    struct rpc_result result;
    char why[300];
    size_t frame_len;
    struct wire_header frame[]; /* The header, followed by the body. */
};

/* ---- calls ---- */

static void call_unlink(struct call *c)
{
    timer_cancel(c->rpc->reactor, &c->timer);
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
    timer_set(c->rpc->reactor, &c->timer, io_now(c->rpc->reactor));
}

/* ---- channels ---- */

static void channel_close(struct channel *ch, int error, const char *why)
{
    list_for_each_safe(l, &ch->calls)
        call_fail(container_of(l, struct call, channel_link), error, why);
    timer_cancel(ch->remote->rpc->reactor, &ch->idle);
    ch->remote->channel[ch->shard] = NULL;
    ch->remote = NULL;
    wire_peer_close(&ch->peer);
}

static void channel_note_use(struct channel *ch)
{
    struct reactor *r = ch->remote->rpc->reactor;
    timer_set(r, &ch->idle, io_now(r) + IDLE_NS);
}

static void on_idle(struct timer *t)
{
    struct channel *ch = container_of(t, struct channel, idle);
    if (list_empty(&ch->calls))
        channel_close(ch, 0, "");
    else
        channel_note_use(ch);
}

static void on_open(struct wire_peer *p)
{
    struct channel *ch = p->user;
    const struct rpc *rpc = ch->remote->rpc;
    struct msg hello = hello_make(rpc->book, rpc->self.role, &rpc->self.identity, rpc->self.name);
    ch->established = true;
    wire_peer_send(p, &hello);
}

static const char *check_hello(const struct channel *ch, const struct msg *m)
{
    const char *wrong = hello_check(ch->remote->rpc->book, ch->peer.conn->identity, m);
    if (wrong)
        return wrong;
    if (m->u.hello.n_shards > REACTORS_MAX)
        return "it reports too many shards";
    if (!uuid_equal(&m->u.hello.identity, &ch->node.identity) || m->u.hello.role != ch->node.role)
        return "a daemon with another identity answers at its address";
    return NULL;
}

static void route(struct remote *remote, struct call *c);

static void on_hello(struct channel *ch, const struct msg *m)
{
    struct remote *remote = ch->remote;
    const char *wrong = check_hello(ch, m);
    if (wrong) {
        channel_close(ch, -EPROTO, wrong);
        return;
    }
    ch->greeted = true;
    remote->n_shards = (uint32_t)max_u64(m->u.hello.n_shards, 1);
    /* The calls were queued before the number of shards was known. */
    struct list waiting = LIST_INIT(waiting), *l;
    while ((l = list_pop_front(&ch->calls)))
        list_push_back(&waiting, l);
    while ((l = list_pop_front(&waiting)))
        route(remote, container_of(l, struct call, channel_link));
}

static void on_reply(struct channel *ch, const struct msg *m, struct buf *payload)
{
    list_for_each(l, &ch->calls) {
        struct call *c = container_of(l, struct call, channel_link);
        if (c->frame->cookie == m->cookie) {
            c->result.reply = m;
            c->result.payload = payload;
            call_finish(c);
            return;
        }
    }
}

static void on_msg(struct wire_peer *p, const struct msg *m, struct buf *payload)
{
    struct channel *ch = p->user;
    ch->heard_ns = io_now(p->conn->reactor);
    if (m->type == MSG_REFUSED)
        channel_close(ch, -EACCES, m->u.refused.reason);
    else if (!ch->greeted)
        on_hello(ch, m);
    else
        on_reply(ch, m, payload);
}

static void on_closed(struct wire_peer *p, int err, const char *reason)
{
    struct channel *ch = p->user;
    if (!reason && err == 0)
        reason = "it closed the connection";
    else if (!reason)
        reason = ch->established ? error_text(err) : error_text_connect(err);
    if (ch->remote)
        channel_close(ch, err ? err : -ECONNRESET, reason);
    free(ch);
}

static int channel_open(struct remote *remote, unsigned shard, const struct node *node)
{
    static const struct wire_handler handler = {
        .on_open = on_open, .on_msg = on_msg, .on_closed = on_closed};
    struct channel *ch = calloc_must(1, sizeof *ch);
    int err = wire_peer_connect(&ch->peer, remote->rpc->reactor, node->address, &handler, ch);
    if (err) {
        free(ch);
        return err;
    }
    if (remote->rpc->tls)
        conn_start_tls(ch->peer.conn, remote->rpc->tls);
    ch->remote = remote;
    ch->node = *node;
    ch->shard = shard;
    ch->opened_ns = io_now(remote->rpc->reactor);
    ch->idle.fn = on_idle;
    list_init(&ch->calls);
    remote->channel[shard] = ch;
    return 0;
}

/* Gives the call to the channel of its shard, and sends it if that channel is ready. */
static void route(struct remote *remote, struct call *c)
{
    struct node node;
    if (!book_find(remote->rpc->book, &remote->identity, &node) || !node.address[0]) {
        call_fail(c, -ENOENT, "its address is unknown");
        return;
    }
    unsigned shard = shard_of_message(c->frame->type, c->frame->group, remote->n_shards);
    struct channel *ch = remote->channel[shard];
    if (ch && strcmp(ch->node.address, node.address) != 0)
        channel_close(ch, -ECONNRESET, "its address has changed");
    int err = remote->channel[shard] ? 0 : channel_open(remote, shard, &node);
    if (err) {
        call_fail(c, err, error_text_connect(err));
        return;
    }
    c->channel = ch = remote->channel[shard];
    list_push_back(&ch->calls, &c->channel_link);
    channel_note_use(ch);
    if (ch->greeted && !ch->peer.closing) {
        struct segment frame = {.ptr = (const uint8_t *)c->frame, .len = (uint32_t)c->frame_len};
        conn_send(ch->peer.conn, &frame, 1);
        c->result.sent = true;
    }
}

/* On an overloaded host, a TLS handshake can take longer than a request may. If each timeout closed
 * the connection, the new handshakes would add to the load, and none of them would finish. */
static bool handshake_may_finish(const struct channel *ch)
{
    const struct rpc *rpc = ch->remote->rpc;
    return rpc->tls && ch->established && !ch->greeted &&
           io_now(rpc->reactor) - ch->opened_ns < HANDSHAKE_NS;
}

static void on_call_timer(struct timer *t)
{
    struct call *c = container_of(t, struct call, timer);
    struct channel *ch = c->channel;
    if (ch) {
        call_fail(c, -ETIMEDOUT,
                  ch->greeted ? "it does not answer"
                              : error_text_timeout(ch->peer.conn, ch->established, c->rpc->tls));
        /* The connection may be half-open after a power failure or a change of address. */
        if (ch->heard_ns <= c->began_ns && !handshake_may_finish(ch))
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
    remote = calloc_must(1, sizeof *remote);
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

    struct call *c = calloc_must(1, sizeof *c + len);
    *c = (struct call){.rpc = rpc,
                       .timer.fn = on_call_timer,
                       .done = done,
                       .user = user,
                       .began_ns = io_now(rpc->reactor),
                       .result.why = c->why,
                       .frame_len = len};
    memcpy(c->frame, frame, len);
    list_init(&c->channel_link);
    list_push_back(&rpc->calls, &c->link);
    timer_set(rpc->reactor, &c->timer, c->began_ns + timeout_ns);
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

struct rpc *rpc_new(struct reactor *r, const struct book *book, const struct node *self,
                    struct tls *tls)
{
    struct rpc *rpc = calloc_must(1, sizeof *rpc);
    *rpc = (struct rpc){.reactor = r, .book = book, .self = *self, .tls = tls};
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
        for (unsigned i = 0; i < REACTORS_MAX; i++)
            if (remote->channel[i])
                channel_close(remote->channel[i], 0, "");
        free(remote);
    }
    hash_free(&rpc->remotes_by_identity);
    free(rpc);
}
