/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A process's end of a connection: base/io/io.h's conn.
 *
 * Invariants: a connection's callbacks come only from sock_iteration() and from a listener's
 * iteration. on_closed() is the last callback. Bytes are presented in order, and never again once
 * they are consumed.
 */
#include "tests/sim/world/net.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"

static struct sim_sock *sock_of(const struct conn *c)
{
    return container_of((uintptr_t)c, struct sim_sock, c);
}

static struct sim_pipe *pipe_in(const struct sim_sock *s)
{
    return &s->wire->pipe[1 - s->side];
}

static struct sim_pipe *pipe_out(const struct sim_sock *s)
{
    return &s->wire->pipe[s->side];
}

/* A local connection needs neither TCP nor encryption. */
static void charge_bytes(struct sim_sock *s, size_t bytes)
{
    sim_cpu_charge_bytes(s->reactor, s->c.is_local ? bytes / 4 : bytes);
}

static void out_drop(struct sim_sock *s)
{
    for (struct list *l; (l = list_pop_front(&s->out));) {
        struct sim_out *o = container_of(l, struct sim_out, node);
        buf_unref(o->buf);
        free(o);
    }
    s->unsent = 0;
}

static void sock_free(struct sim_sock *s)
{
    assert(!s->wire);
    out_drop(s);
    if (s->c.shared)
        s->c.shared->ops->close(s->c.shared);
    list_remove(&s->node);
    list_remove(&s->kick_node);
    list_remove(&s->backlog_node);
    list_remove(&s->ready.node);
    free(s);
}

void sim_sock_wake(struct sim_sock *s)
{
    sim_ready_add(s->reactor, &s->ready);
}

void sim_sock_fail(struct sim_sock *s, int err)
{
    s->failed = err;
    sim_sock_wake(s);
}

/* ---- the TLS handshake, in which each of the three flights is one byte ---- */

struct tls *sim_tls(struct sim_world *w)
{
    return (struct tls *)w;
}

uint64_t sim_handshakes(const struct sim_world *w)
{
    return w->net->n_handshakes;
}

void sim_net_start_tls(struct conn *c, struct tls *tls)
{
    struct sim_sock *s = sock_of(c);
    assert(tls == sim_tls(s->reactor->world) && c->queued_bytes == 0);
    s->handshake = s->outgoing ? TLS_SENDS_HELLO : TLS_AWAITS_HELLO;
}

/* The simulator has no records, so conn.is_plain is the only effect. */
void sim_net_end_tls(struct conn *c)
{
    assert(sock_of(c)->handshake == TLS_NOT_WAITING);
}

static void send_flight(struct sim_sock *s)
{
    struct sim_piece *piece = must_calloc(1, sizeof *piece + 1);
    piece->len = 1;
    piece->at_ns = sim_cpu_done_ns(s->reactor);
    sim_pipe_put(pipe_out(s), PIECE_DATA, piece);
}

static void sock_want_kick(struct sim_sock *s);

static void receive_flight(struct sim_sock *s)
{
    bool is_hello = s->handshake == TLS_AWAITS_HELLO;
    sim_pipe_consume(pipe_in(s), 1);
    if (is_hello) {
        s->reactor->world->net->n_handshakes += !s->outgoing;
        s->reactor->work_ns += sim_cpu(s->reactor)->handshake_ns;
        send_flight(s);
    }
    s->handshake = is_hello && !s->outgoing ? TLS_AWAITS_FINISHED : TLS_NOT_WAITING;
    s->fresh = true;
    sock_want_kick(s);
}

/* ---- sending ---- */

/* Draws a random length, so that parsers see every possible split. */
static uint32_t draw_piece(struct sim_world *w, size_t max)
{
    if (w->config.whole_chunks)
        return (uint32_t)min_u64(max, w->config.chunk_max);
    uint64_t mode = sim_rand(w) % 8;
    uint64_t limit = mode == 0 ? 16 : mode <= 2 ? 1500 : w->config.chunk_max;
    if (limit > w->config.chunk_max)
        limit = w->config.chunk_max;
    uint64_t n = 1 + sim_rand(w) % limit;
    return (uint32_t)(n < max ? n : max);
}

static void out_take(struct sim_sock *s, uint8_t *to, uint32_t len)
{
    s->unsent -= len;
    while (len > 0) {
        struct sim_out *o = container_of(s->out.next, struct sim_out, node);
        uint32_t part = len < o->len ? len : o->len;
        memcpy(to, o->ptr, part);
        to += part;
        len -= part;
        o->ptr += part;
        o->len -= part;
        if (o->len)
            continue;
        list_remove(&o->node);
        buf_unref(o->buf);
        free(o);
    }
}

/* Passes as many bytes to the kernel as fit. */
static void sock_pump(struct sim_sock *s)
{
    if (!s->wire || !s->established || s->failed || s->closed || s->moving)
        return;
    if (s->handshake == TLS_SENDS_HELLO) {
        send_flight(s);
        s->handshake = TLS_AWAITS_HELLO;
    }
    if (s->handshake != TLS_NOT_WAITING)
        return;
    struct sim_pipe *p = pipe_out(s);
    bool above = s->unsent >= s->low_water;
    if (s->unsent && sim_pipe_room(p))
        s->reactor->work_ns += sim_cpu(s->reactor)->send_ns;
    for (size_t room; s->unsent && (room = sim_pipe_room(p)) > 0;) {
        uint32_t len = draw_piece(s->reactor->world, room < s->unsent ? room : s->unsent);
        struct sim_piece *piece = malloc(sizeof *piece + len);
        assert(piece);
        charge_bytes(s, len);
        piece->at_ns = sim_cpu_done_ns(s->reactor);
        piece->len = len;
        piece->burst_bytes = s->unsent;
        out_take(s, piece->data, len);
        sim_pipe_put(p, PIECE_DATA, piece);
    }
    s->blocked = s->unsent > 0;
    if (above && s->unsent < s->low_water && s->c.handler && s->c.handler->on_drained) {
        s->drained_due = true;
        sim_sock_wake(s);
    }
    if (s->finishing && !s->unsent) {
        sim_pipe_put(p, PIECE_FIN, NULL);
        sim_wire_drop_end(s->wire, s->side, false);
        s->closed = true;
        sim_sock_wake(s);
    }
}

/* At the end of the current iteration, or in the next iteration if none is running. */
static void sock_want_kick(struct sim_sock *s)
{
    if (list_empty(&s->kick_node))
        list_push_back(&s->reactor->kick, &s->kick_node);
    if (!s->reactor->in_iteration)
        sim_wake(s->reactor);
}

void sim_net_kick(struct sim_reactor *r)
{
    for (struct list *l; (l = list_pop_front(&r->kick));)
        sock_pump(container_of(l, struct sim_sock, kick_node));
}

static void sock_send(struct sim_sock *s, const struct segment *segs, unsigned n)
{
    if (s->reactor->gone || s->closed || s->failed || s->finishing)
        return;
    const struct sim_tap *tap = &s->reactor->world->tap;
    if (tap->sent && s->wire)
        tap->sent(tap->user, s->reactor->host->name, 2 * s->wire->id + s->side, s->wire->address,
                  segs, n);
    const struct sim_trace *trace = &s->reactor->world->trace;
    if (trace->sent && s->wire)
        trace->sent(trace->user, s->reactor->host->name, s->wire->host[1 - s->side]->name, segs, n);
    for (unsigned i = 0; i < n; i++) {
        const struct segment *g = &segs[i];
        if (!g->len)
            continue;
        struct sim_out *o = malloc(sizeof *o + (g->buf ? 0 : g->len));
        assert(o);
        o->len = g->len;
        o->buf = g->buf;
        if (g->buf) {
            const uint8_t *ptr = g->ptr;
            assert(ptr >= g->buf->data && ptr + g->len <= g->buf->data + g->buf->cap &&
                   "a segment lies inside its buffer");
            o->ptr = ptr;
            buf_ref(g->buf);
        } else {
            o->ptr = memcpy(o->copy, g->ptr, g->len);
        }
        s->unsent += g->len;
        list_push_back(&s->out, &o->node);
    }
    sock_want_kick(s);
}

void sim_net_send(struct conn *c, const struct segment *segs, unsigned n)
{
    struct sim_sock *s = sock_of(c);
    const struct sim_config *config = &s->reactor->world->config;
    const struct sim_host *to = s->wire ? s->wire->host[1 - s->side] : NULL;
    if (config->filter && to && n > 0)
        config->filter(s->reactor->host->name, to->name, sim_flow_of(c), segs, n);
    else
        sock_send(s, segs, n);
}

void sim_flow_send(struct sim_world *w, uint32_t flow, const struct segment *bytes)
{
    list_for_each(l, &w->net->wires) {
        struct sim_wire *wire = container_of(l, struct sim_wire, node);
        if (wire->id == flow / 2 && wire->end[flow % 2])
            sock_send(wire->end[flow % 2], bytes, 1);
    }
}

size_t sim_net_unsent(const struct conn *c)
{
    return sock_of(c)->unsent;
}

struct conn_delivery sim_net_delivery(const struct conn *c)
{
    const struct sim_sock *s = sock_of(c);
    if (!s->wire || s->wire->is_unix)
        return (struct conn_delivery){0};
    const struct sim_pipe *p = &s->wire->pipe[s->side];
    uint64_t bytes_per_s = s->reactor->host->port[SIM_OUT].bytes_per_s;
    return (struct conn_delivery){p->arrived_bytes, p->held - p->rx_n,
                                  p->unsent_bytes > 0 ? bytes_per_s : 0};
}

/* The peer's kernel answers even while its process is suspended. */
uint64_t sim_net_probe(struct conn *c)
{
    struct sim_sock *s = sock_of(c);
    bool has_peer = s->wire && s->wire->end[1 - s->side];
    if (has_peer && (s->wire->is_unix || !(pipe_in(s)->link->down || pipe_out(s)->link->down)))
        s->answered_ns = io_now(c->reactor);
    return max_u64(s->answered_ns, c->received_ns);
}

bool sim_net_has_ended(const struct conn *c)
{
    const struct sim_sock *s = sock_of(c);
    if (!s->wire || s->failed || pipe_in(s)->fin)
        return true;
    return s->wire->is_unix && s->established && !s->wire->end[1 - s->side];
}

uint32_t sim_flow_of(const struct conn *c)
{
    const struct sim_sock *s = sock_of(c);
    return s->wire ? 2 * s->wire->id + s->side : 0;
}

void sim_net_set_low_water(struct conn *c, size_t bytes)
{
    sock_of(c)->low_water = bytes;
}

/* ---- receiving ---- */

static bool may_receive(const struct sim_sock *s)
{
    return s->wire && !s->paused && !s->finishing && !s->closed && !s->moving && !s->reactor->gone;
}

/* Passes an exact, temporary copy of the window, so that ASan detects reads beyond it or after the
 * call. */
static size_t present(struct sim_sock *s, const uint8_t *data, size_t len)
{
    if (s->reactor->world->config.whole_chunks)
        return s->c.handler->on_data(&s->c, data, len);
    uint8_t *copy = malloc(len);
    assert(copy);
    memcpy(copy, data, len);
    size_t used = s->c.handler->on_data(&s->c, copy, len);
    free(copy);
    return used;
}

static void fill(struct sim_sock *s)
{
    struct sim_pipe *p = pipe_in(s);
    size_t n = p->rx_n < s->into_left ? p->rx_n : s->into_left;
    if (n)
        memcpy(s->into, p->rx + p->rx_head, n);
    s->into += n;
    s->into_left -= n;
    charge_bytes(s, n);
    sim_pipe_consume(p, n);
}

static void sock_deliver(struct sim_sock *s)
{
    while (may_receive(s)) {
        struct sim_pipe *p = pipe_in(s);
        if (p->rx_n && s->fresh)
            s->c.received_ns = io_iteration_now(s->c.reactor);
        if (s->handshake != TLS_NOT_WAITING && p->rx_n) {
            receive_flight(s);
            continue;
        }
        if (s->into) {
            fill(s);
            if (s->into_left)
                return;
            s->into = NULL;
            s->fresh = true;
            s->c.handler->on_filled(&s->c);
            continue;
        }
        if (!p->rx_n || !s->fresh)
            return;
        size_t len = p->rx_n < CONN_WINDOW ? p->rx_n : CONN_WINDOW;
        s->fresh = p->rx_n > len;
        size_t used = present(s, p->rx + p->rx_head, len);
        assert(used <= len && "more was consumed than there is");
        if (!s->wire)
            return;
        charge_bytes(s, used);
        sim_pipe_consume(p, used);
        assert((used > 0 || len < CONN_WINDOW || !may_receive(s) || s->into) &&
               "what must be seen whole does not fit the window");
    }
}

void sim_net_recv_into(struct conn *c, void *ptr, size_t len)
{
    struct sim_sock *s = sock_of(c);
    if (s->reactor->gone || s->closed)
        return;
    assert(len > 0 && !s->into);
    s->into = ptr;
    s->into_left = len;
    memset(ptr, 0xE5, len);
    sim_sock_wake(s);
}

void sim_net_recv_pause(struct conn *c, bool on)
{
    struct sim_sock *s = sock_of(c);
    if (s->paused && !on) {
        s->fresh = true;
        sim_sock_wake(s);
    }
    s->paused = on;
}

/* ---- an iteration ---- */

static void sock_tell_closed(struct sim_sock *s, int err)
{
    struct sim_reactor *r = s->reactor;
    if (s->wire)
        sim_wire_drop_end(s->wire, s->side, false);
    out_drop(s);
    sim_note(r->world, r, 81, (uint64_t)(int64_t)err, "connection to %s closed: %d", s->c.peer,
             err);
    s->c.handler->on_closed(&s->c, err);
    sock_free(s);
}

static void sock_iteration(struct sim_ready *ready)
{
    struct sim_sock *s = container_of(ready, struct sim_sock, ready);
    struct sim_reactor *r = s->reactor;
    /* The callback of the accept or of conn_move() comes first. */
    if (s->moving || (!s->outgoing && !s->told))
        return;
    if (s->outgoing && s->established && !s->told && !s->closed) {
        s->told = true;
        sim_note(r->world, r, 82, s->id, "connected to %s", s->c.peer);
        s->c.handler->on_open(&s->c);
        if (r->gone)
            return;
        sock_want_kick(s);
    }
    if (s->blocked)
        sock_pump(s);
    if (s->established)
        sock_deliver(s);
    if (!r->gone && s->drained_due && !s->moving && !s->closed && !s->failed) {
        s->drained_due = false;
        s->c.handler->on_drained(&s->c);
    }
    if (r->gone || s->moving)
        return;
    if (s->closed) {
        /* Otherwise it was closed in this iteration, and on_closed() follows in the next. */
        if (s->ready.node.next == &s->ready.node)
            sock_tell_closed(s, -ECANCELED);
    } else if (s->failed) {
        sock_tell_closed(s, -s->failed);
    } else if (may_receive(s) && pipe_in(s)->fin && (!pipe_in(s)->rx_n || !s->fresh)) {
        sock_tell_closed(s, 0);
    }
}

/* ---- moving to another reactor ---- */

static void sock_arrives(struct reactor_msg *m)
{
    struct sim_sock *s = container_of(m, struct sim_sock, move);
    struct sim_reactor *to = s->move_to;
    list_remove(&s->node);
    list_remove(&s->kick_node);
    list_remove(&s->ready.node);
    list_push_back(&to->conns, &s->node);
    s->reactor = to;
    s->c.reactor = &to->r;
    s->c.handler = NULL;
    s->moving = false;
    s->fresh = true;
    sim_note(to->world, to, 86, s->id, "takes over the connection of %s", s->c.peer);
    s->moved(&s->c);
    if (to->gone)
        return;
    assert(s->c.handler && "it must set the handler");
    sock_want_kick(s);
    sim_sock_wake(s);
}

void sim_net_move(struct conn *c, struct reactor *to, void (*fn)(struct conn *c))
{
    struct sim_sock *s = sock_of(c);
    if (s->reactor->gone)
        return;
    assert(s->told && !s->closed && !s->finishing && !s->into && !s->moving);
    s->moving = true;
    s->paused = s->drained_due = false;
    s->low_water = 0;
    s->move.fn = sock_arrives;
    s->move_to = sim_reactor_of(to);
    s->moved = fn;
    /* Unsent data moves too, so it must leave this reactor's buffers. */
    list_for_each_safe(l, &s->out) {
        struct sim_out *o = container_of(l, struct sim_out, node);
        if (!o->buf)
            continue;
        struct sim_out *copy = malloc(sizeof *copy + o->len);
        assert(copy);
        *copy = (struct sim_out){.len = o->len};
        copy->ptr = memcpy(copy->copy, o->ptr, o->len);
        list_insert(&o->node, o->node.next, &copy->node);
        list_remove(&o->node);
        buf_unref(o->buf);
        free(o);
    }
    sim_msg_queue_post(&s->reactor->r, to, &s->move);
}

/* ---- beginning and end ---- */

struct sim_sock *sim_sock_new(struct sim_reactor *r, struct sim_wire *w, unsigned side)
{
    struct sim_sock *s = must_calloc(1, sizeof *s);
    s->c.reactor = &r->r;
    s->reactor = r;
    s->wire = w;
    s->side = side;
    s->id = ++r->world->net->n_socks;
    s->ready.fn = sock_iteration;
    list_init(&s->ready.node);
    list_init(&s->kick_node);
    list_init(&s->backlog_node);
    list_init(&s->out);
    list_push_back(&r->conns, &s->node);
    if (w)
        w->end[side] = s;
    return s;
}

int sim_net_connect(struct reactor *io, const char *address, const struct conn_handler *h,
                    void *user, struct conn **ret)
{
    struct sim_reactor *r = sim_reactor_of(io);
    int err = sim_address_check(address);
    if (err)
        return err;
    if (r->gone)
        return -ENETDOWN;
    bool is_local = io_is_local_address(address);
    if (is_local)
        address = sim_address_of_local(r->world, address);
    if (!address)
        return -ECONNREFUSED;
    struct sim_sock *s = sim_sock_new(r, NULL, 0);
    s->outgoing = true;
    s->c.is_local = is_local;
    s->c.handler = h;
    s->c.user = user;
    strcpy(s->c.peer, address);
    s->wire = sim_wire_new(s, address);
    s->c.local_id = s->wire->id + 1;
    sim_note(r->world, r, 83, s->id, "connects to %s", address);
    *ret = &s->c;
    return 0;
}

void sim_net_close(struct conn *c)
{
    struct sim_sock *s = sock_of(c);
    if (s->reactor->gone || s->closed)
        return;
    if (s->wire) {
        /* As on Linux, unread bytes turn the close into a reset. */
        bool rst = pipe_in(s)->rx_n > 0 || sim_chance(s->reactor->world, 4);
        /* Bytes that a broken link holds back are still in the sender's kernel. */
        if (c->abrupt && pipe_out(s)->link->down && !pipe_out(s)->delayed &&
            !pipe_out(s)->rst_queued) {
            sim_pipe_purge(pipe_out(s));
            rst = true;
        }
        if (s->established)
            sim_pipe_put(pipe_out(s), rst ? PIECE_RST : PIECE_FIN, NULL);
        sim_wire_drop_end(s->wire, s->side, false);
    }
    out_drop(s);
    s->closed = true;
    s->into = NULL;
    list_remove(
        &s->ready.node); /* it may be waiting in this iteration; on_closed() comes in a later one */
    sim_sock_wake(s);
}

void sim_net_finish(struct conn *c)
{
    struct sim_sock *s = sock_of(c);
    if (s->reactor->gone || s->closed || s->finishing)
        return;
    s->finishing = true;
    s->into = NULL;
    sock_want_kick(s);
}

void sim_shut_down(struct conn *c)
{
    sock_of(c)->deaf = true;
    sim_net_finish(c);
}

void sim_net_reap(struct sim_reactor *r)
{
    list_for_each_safe(l, &r->conns)
        sock_free(container_of(l, struct sim_sock, node));
    for (struct list *l; (l = list_pop_front(&r->listeners));) {
        struct sim_listener *s = container_of(l, struct sim_listener, node);
        list_remove(&s->ready.node);
        free(s);
    }
    list_init(&r->kick);
}
