/* SPDX-License-Identifier: Apache-2.0 */
/* The links between hosts, and the bytes in transit. In each direction, bytes arrive once and in
 * order unless the connection ends. A link that is down only delays them, because TCP
 * retransmits. */
#include "tests/sim/world/net.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/must.h"

#define RX_MIN_BYTES 4096u
#define RETRY_MIN_NS (50 * NS_PER_MS)
#define RETRY_MAX_NS (2 * NS_PER_S)

static uint64_t next_retry(uint64_t *retry_ns)
{
    uint64_t now = *retry_ns ? *retry_ns : RETRY_MIN_NS;
    *retry_ns = 2 * now < RETRY_MAX_NS ? 2 * now : RETRY_MAX_NS;
    return now;
}

void sim_set_identities(struct sim_world *w, sim_identify_fn *identify)
{
    w->net->identify = identify;
}

/* ---- links ---- */

static struct sim_link *link_get(struct sim_world *w, struct sim_host *from, struct sim_host *to)
{
    list_for_each(l, &from->links) {
        struct sim_link_node *n = container_of(l, struct sim_link_node, node);
        if (n->to == to)
            return &n->link;
    }
    struct sim_link_node *n = must_calloc(1, sizeof *n);
    *n = (struct sim_link_node){.to = to, .link.latency_ns = w->config.latency_ns};
    list_push_back(&from->links, &n->node);
    return &n->link;
}

struct sim_link *sim_link(struct sim_world *w, const char *from, const char *to)
{
    return link_get(w, sim_host_get(w, from), sim_host_get(w, to));
}

/* How long until len bytes that are sent now arrive. */
static uint64_t link_delay(struct sim_world *w, struct sim_link *l, uint32_t len)
{
    uint64_t ns = sim_draw(w, l->latency_ns);
    if (l->ns_per_kib && len) {
        uint64_t start = l->busy_until_ns > w->now_ns ? l->busy_until_ns : w->now_ns;
        l->busy_until_ns = start + (uint64_t)l->ns_per_kib * len / 1024;
        ns += l->busy_until_ns - w->now_ns;
    }
    if (sim_chance(w, l->tail_one_in))
        ns += sim_draw(w, l->tail_ns);
    return ns;
}

static uint64_t host_pair(struct sim_world *w, const char *a, const char *b)
{
    return (uint64_t)sim_host_get(w, a)->id << 32 | sim_host_get(w, b)->id;
}

void sim_cut_one_way(struct sim_world *w, const char *from, const char *to)
{
    sim_note(w, NULL, 70, host_pair(w, from, to), "link %s -> %s is cut", from, to);
    sim_link(w, from, to)->down = true;
}

void sim_cut(struct sim_world *w, const char *a, const char *b)
{
    sim_cut_one_way(w, a, b);
    sim_cut_one_way(w, b, a);
}

void sim_heal(struct sim_world *w, const char *a, const char *b)
{
    sim_note(w, NULL, 71, host_pair(w, a, b), "links between %s and %s are healed", a, b);
    struct sim_link *link[2] = {sim_link(w, a, b), sim_link(w, b, a)};
    link[0]->down = link[1]->down = false;
    list_for_each(l, &w->net->wires) {
        struct sim_wire *wire = container_of(l, struct sim_wire, node);
        for (unsigned i = 0; i < 2; i++) {
            struct sim_pipe *p = &wire->pipe[i];
            if ((p->link == link[0] || p->link == link[1]) && p->retry_ns && p->arrival.index)
                sim_event_set(w, &p->arrival, w->now_ns + link_delay(w, p->link, 0));
        }
    }
}

/* ---- pipes ---- */

static void pipe_arm(struct sim_pipe *p)
{
    struct sim_world *w = p->wire->world;
    if (list_empty(&p->pieces) || p->delayed)
        sim_event_cancel(w, &p->arrival);
    else if (!p->arrival.index)
        sim_event_set(w, &p->arrival, container_of(p->pieces.next, struct sim_piece, node)->at_ns);
}

/* Sends unsent pieces until a turn ends at a full queue. */
static void pipe_transmit(struct sim_pipe *p)
{
    struct sim_wire *wire = p->wire;
    struct sim_world *w = wire->world;
    struct sim_host *from = wire->host[p - wire->pipe], *to = wire->host[1 - (p - wire->pipe)];
    for (struct list *l; !p->next_turn.index && (l = list_pop_front(&p->unsent));) {
        struct sim_piece *piece = container_of(l, struct sim_piece, node);
        struct sim_passage passage = {.done_ns = w->now_ns};
        if (!wire->is_unix && !wire->is_local && from != to)
            passage = sim_ports_enqueue(w, from, to, piece->len);
        uint64_t at = max_u64(passage.done_ns, piece->at_ns) + link_delay(w, p->link, piece->len);
        piece->at_ns = p->last_at_ns = max_u64(at, p->last_at_ns);
        list_push_back(&p->pieces, l);
        p->unsent_bytes -= piece->len;
        p->turn_bytes += piece->len;
        if (p->turn_bytes < w->config.chunk_max)
            continue;
        p->turn_bytes -= w->config.chunk_max;
        if (passage.room_ns > w->now_ns)
            sim_event_set(w, &p->next_turn, passage.room_ns);
    }
    pipe_arm(p);
}

/* Linux wakes the sender at half of TCP_NOTSENT_LOWAT. */
static void pipe_next_turn(struct sim_event *e)
{
    struct sim_pipe *p = container_of(e, struct sim_pipe, next_turn);
    struct sim_sock *sender = p->wire->end[p - p->wire->pipe];
    pipe_transmit(p);
    if (sender && sender->blocked &&
        p->unsent_bytes <= p->wire->world->config.notsent_lowat_bytes / 2)
        sim_sock_wake(sender);
}

void sim_pipe_put(struct sim_pipe *p, enum piece_kind kind, struct sim_piece *piece)
{
    if (p->rst_queued) {
        free(piece); /* nothing follows a reset */
        return;
    }
    p->rst_queued = kind == PIECE_RST;
    if (!piece) {
        piece = must_calloc(1, sizeof *piece);
    }
    piece->kind = kind;
    p->held += piece->len;
    p->unsent_bytes += piece->len;
    list_push_back(&p->unsent, &piece->node);
    pipe_transmit(p);
}

size_t sim_pipe_room(const struct sim_pipe *p)
{
    size_t cap = p->wire->world->config.pipe_bytes;
    if (p->unsent_bytes >= p->wire->world->config.notsent_lowat_bytes)
        return 0;
    return p->held < cap ? cap - p->held : 0;
}

static void pipe_space(struct sim_event *e)
{
    struct sim_pipe *p = container_of(e, struct sim_pipe, space);
    struct sim_sock *sender = p->wire->end[p - p->wire->pipe];
    if (sender)
        sim_sock_wake(sender);
}

void sim_pipe_consume(struct sim_pipe *p, size_t n)
{
    struct sim_wire *wire = p->wire;
    struct sim_sock *sender = wire->end[p - wire->pipe];
    assert(n <= p->rx_n && n <= p->held);
    p->rx_head += n;
    p->rx_n -= n;
    p->held -= n;
    if (n && sender && sender->blocked && !p->space.index)
        sim_event_set(wire->world, &p->space,
                      wire->world->now_ns + link_delay(wire->world, p->link, 0));
}

void sim_pipe_purge(struct sim_pipe *p)
{
    p->unsent_bytes = 0;
    for (struct list *l; (l = list_pop_front(&p->pieces)) || (l = list_pop_front(&p->unsent));) {
        struct sim_piece *piece = container_of(l, struct sim_piece, node);
        p->held -= piece->len;
        free(piece);
    }
    pipe_arm(p);
}

/* Returns room at the end of rx, which holds at most pipe_bytes. Most connections have few unread
 * bytes, and so keep using the same cache lines. */
static uint8_t *pipe_rx_tail(struct sim_pipe *p, uint32_t len)
{
    size_t need = p->rx_n + len;
    assert(need <= p->wire->world->config.pipe_bytes);
    if (p->rx_n == 0)
        p->rx_head = 0;
    if (need > p->rx_cap) {
        size_t cap = p->rx_cap ? p->rx_cap : RX_MIN_BYTES;
        while (cap < need)
            cap *= 2;
        uint8_t *rx = malloc(cap);
        assert(rx);
        if (p->rx_n)
            memcpy(rx, p->rx + p->rx_head, p->rx_n);
        free(p->rx);
        p->rx = rx;
        p->rx_cap = cap;
        p->rx_head = 0;
    } else if (p->rx_head + need > p->rx_cap) {
        memmove(p->rx, p->rx + p->rx_head, p->rx_n);
        p->rx_head = 0;
    }
    return p->rx + p->rx_head + p->rx_n;
}

static void wire_reset(struct sim_wire *wire)
{
    sim_note(wire->world, NULL, 72, wire->id, "connection %u is reset", wire->id);
    for (unsigned i = 0; i < 2; i++) {
        /* The piece in flight is the last, and must not be lost. */
        if (wire->pipe[i].rst_queued)
            continue;
        sim_pipe_purge(&wire->pipe[i]);
        sim_pipe_put(&wire->pipe[i], PIECE_RST, NULL);
    }
}

static void data_arrives(struct sim_pipe *p, struct sim_piece *piece, struct sim_sock *to)
{
    struct sim_link *link = p->link;
    uint32_t len = piece->len;
    /* Spare a connection whose reset is already in flight. More bytes may arrive before it, and a
     * stream must have no gap. */
    bool reset = link->reset_after_bytes && len >= link->reset_after_bytes && !p->rst_queued;
    if (reset)
        len = (uint32_t)link->reset_after_bytes;
    if (link->reset_after_bytes && !p->rst_queued)
        link->reset_after_bytes -= len;
    link->carried_bytes += len;
    sim_fold(p->wire->world, crc32c(piece->data, len));
    memcpy(pipe_rx_tail(p, len), piece->data, len);
    p->rx_n += len;
    p->arrived_bytes += len;
    p->held -= piece->len - len;
    to->fresh = true;
    sim_sock_wake(to);
    if (reset)
        wire_reset(p->wire);
}

static void piece_arrives(struct sim_pipe *p, struct sim_piece *piece, struct sim_sock *to)
{
    switch (piece->kind) {
    case PIECE_DATA:
        if (to->deaf) {
            p->held -= piece->len;
            wire_reset(p->wire);
        } else {
            data_arrives(p, piece, to);
        }
        break;
    case PIECE_OPEN:
        to->established = true;
        sim_sock_wake(to);
        break;
    case PIECE_FIN:
        p->fin = true;
        sim_sock_wake(to);
        break;
    case PIECE_RST:
        /* The bytes that have arrived may stay readable. */
        if (to->established && sim_chance(p->wire->world, 2)) {
            p->held -= p->rx_n;
            p->rx_n = 0;
        }
        sim_sock_fail(to, to->established ? ECONNRESET : ECONNREFUSED);
        break;
    }
}

static void pipe_arrival(struct sim_event *e)
{
    static const char *const names[] = {"data", "open", "fin", "rst"};
    struct sim_pipe *p = container_of(e, struct sim_pipe, arrival);
    struct sim_wire *wire = p->wire;
    struct sim_world *w = wire->world;
    unsigned to_side = 1 - (unsigned)(p - wire->pipe);
    struct sim_sock *to = wire->end[to_side];
    struct sim_piece *piece = container_of(p->pieces.next, struct sim_piece, node);

    bool nobody = !to && wire->silent[to_side] && wire->host[to_side]->silent;
    bool too_large = p->link->burst_max_bytes && piece->burst_bytes > p->link->burst_max_bytes;
    if (p->link->down || nobody || too_large) {
        sim_event_set(w, &p->arrival, w->now_ns + next_retry(&p->retry_ns));
        return;
    }
    p->retry_ns = 0;
    list_remove(&piece->node);
    sim_note(w, to ? to->reactor : NULL, 73 + piece->kind, (uint64_t)wire->id << 32 | piece->len,
             "connection %u: %s arrives from %s, %u bytes", wire->id, names[piece->kind],
             wire->host[1 - to_side]->name, piece->len);
    pipe_arm(p);
    if (to) {
        piece_arrives(p, piece, to);
    } else {
        p->held -= piece->len;
        if (piece->kind == PIECE_DATA ||
            piece->kind == PIECE_OPEN) /* "there is no such connection" */
            sim_pipe_put(&wire->pipe[to_side], PIECE_RST, NULL);
    }
    free(piece);
}

/* ---- wires ---- */

static void wire_free(struct sim_wire *w)
{
    sim_event_cancel(w->world, &w->syn);
    for (unsigned i = 0; i < 2; i++) {
        sim_pipe_purge(&w->pipe[i]);
        sim_event_cancel(w->world, &w->pipe[i].space);
        sim_event_cancel(w->world, &w->pipe[i].next_turn);
        free(w->pipe[i].rx);
    }
    list_remove(&w->node);
    free(w);
}

void sim_wire_drop_end(struct sim_wire *w, unsigned side, bool silent)
{
    struct sim_pipe *in = &w->pipe[1 - side];
    w->end[side]->wire = NULL;
    w->end[side] = NULL;
    w->silent[side] = silent;
    in->held -= in->rx_n;
    in->rx_n = 0;
    /* A peer that waited for room now sends, and finds the connection closed. */
    struct sim_sock *peer = w->end[1 - side];
    if (peer && peer->blocked && !silent && !in->space.index)
        sim_event_set(w->world, &in->space, w->world->now_ns + link_delay(w->world, in->link, 0));
    if (!w->end[0] && !w->end[1])
        wire_free(w);
}

/* The side of a TCP connection between the two hosts that is `from`'s, or -1. */
static int side_of(const struct sim_wire *wire, const struct sim_host *from,
                   const struct sim_host *to)
{
    for (int side = 0; side < 2 && !wire->is_unix; side++)
        if (wire->host[side] == from && wire->host[1 - side] == to)
            return side;
    return -1;
}

void sim_reset(struct sim_world *w, const char *a, const char *b)
{
    struct sim_host *ha = sim_host_get(w, a), *hb = sim_host_get(w, b);
    list_for_each(l, &w->net->wires) {
        struct sim_wire *wire = container_of(l, struct sim_wire, node);
        if (side_of(wire, ha, hb) >= 0)
            wire_reset(wire);
    }
}

void sim_hold(struct sim_world *w, const char *from, const char *to, uint64_t ns)
{
    struct sim_host *hf = sim_host_get(w, from), *ht = sim_host_get(w, to);
    uint64_t at = w->now_ns + ns;
    sim_note(w, NULL, 84, host_pair(w, from, to), "connections %s -> %s are held for %llu ns", from,
             to, (unsigned long long)ns);
    list_for_each(l, &w->net->wires) {
        struct sim_wire *wire = container_of(l, struct sim_wire, node);
        int side = side_of(wire, hf, ht);
        if (side < 0)
            continue;
        struct sim_pipe *p = &wire->pipe[side];
        list_for_each(n, &p->pieces) {
            struct sim_piece *piece = container_of(n, struct sim_piece, node);
            piece->at_ns = piece->at_ns > at ? piece->at_ns : at;
        }
        p->last_at_ns = p->last_at_ns > at ? p->last_at_ns : at;
        sim_event_cancel(w, &p->arrival);
        pipe_arm(p);
    }
}

unsigned sim_break(struct sim_world *w, const char *from, const char *to)
{
    struct sim_host *hf = sim_host_get(w, from), *ht = sim_host_get(w, to);
    unsigned n = 0;
    sim_note(w, NULL, 85, host_pair(w, from, to), "%s loses its connections to %s", from, to);
    list_for_each(l, &w->net->wires) {
        struct sim_wire *wire = container_of(l, struct sim_wire, node);
        int side = side_of(wire, hf, ht);
        struct sim_sock *s = side < 0 ? NULL : wire->end[side];
        if (!s || !s->established || s->failed)
            continue;
        n += !list_empty(&wire->pipe[side].pieces);
        sim_sock_fail(s, ECONNRESET);
    }
    return n;
}

/* ---- single flows ---- */

static struct sim_pipe *flow_find(struct sim_world *w, uint32_t flow)
{
    list_for_each(l, &w->net->wires) {
        struct sim_wire *wire = container_of(l, struct sim_wire, node);
        if (wire->id == flow / 2 && !wire->is_unix)
            return &wire->pipe[flow % 2];
    }
    return NULL;
}

bool sim_flow_is_plain(struct sim_world *w, uint32_t flow)
{
    const struct sim_pipe *p = flow_find(w, flow);
    const struct sim_sock *sender = p ? p->wire->end[flow % 2] : NULL;
    return sender && sender->c.is_plain;
}

uint32_t sim_flow_next(struct sim_world *w, const char *from, const char *address, uint32_t after)
{
    list_for_each(l, &w->net->wires) {
        struct sim_wire *wire = container_of(l, struct sim_wire, node);
        if (2 * wire->id > after && wire->end[0] && strcmp(wire->host[0]->name, from) == 0 &&
            strcmp(wire->address, address) == 0)
            return 2 * wire->id;
    }
    return 0;
}

void sim_flow_delay(struct sim_world *w, uint32_t flow)
{
    struct sim_pipe *p = flow_find(w, flow);
    if (!p)
        return;
    sim_note(w, NULL, 84, flow, "connection %u: the bytes from %s are delayed", flow / 2,
             p->wire->host[flow % 2]->name);
    p->delayed = true;
    pipe_arm(p);
}

void sim_flow_release(struct sim_world *w, uint32_t flow, uint64_t close_after_ns)
{
    struct sim_pipe *p = flow_find(w, flow);
    if (!p || !p->delayed)
        return;
    sim_note(w, NULL, 84, flow, "connection %u: the bytes from %s are released", flow / 2,
             p->wire->host[flow % 2]->name);
    p->delayed = false;
    list_for_each(l, &p->pieces) {
        struct sim_piece *piece = container_of(l, struct sim_piece, node);
        if (piece->kind == PIECE_FIN || piece->kind == PIECE_RST)
            piece->at_ns = w->now_ns + close_after_ns;
    }
    pipe_arm(p);
}

void sim_flow_break(struct sim_world *w, uint32_t flow)
{
    const struct sim_pipe *p = flow_find(w, flow);
    struct sim_sock *sender = p ? p->wire->end[flow % 2] : NULL;
    if (sender && sender->established && !sender->failed)
        sim_sock_fail(sender, ECONNRESET);
}

/* ---- connecting ---- */

static struct sim_listener *listener_find(struct sim_net *n, const char *address)
{
    list_for_each(l, &n->listeners) {
        struct sim_listener *s = container_of(l, struct sim_listener, net_node);
        if (strcmp(s->l.address, address) == 0)
            return s;
    }
    return NULL;
}

const char *sim_address_of_local(struct sim_world *w, const char *address)
{
    const struct sim_listener *local = listener_find(w->net, address);
    list_for_each(l, &w->net->listeners) {
        const struct sim_listener *s = container_of(l, struct sim_listener, net_node);
        if (local && s != local && s->l.user == local->l.user)
            return s->l.address;
    }
    return NULL;
}

static struct sim_host *place_find(struct sim_net *n, const char *address)
{
    list_for_each(l, &n->places) {
        struct sim_place *p = container_of(l, struct sim_place, node);
        if (strcmp(p->address, address) == 0)
            return p->host;
    }
    return NULL;
}

static void wire_set_target(struct sim_wire *w, struct sim_host *to)
{
    w->host[1] = to;
    if (w->is_unix) {
        w->pipe[0].link = w->pipe[1].link = &w->world->net->unix_link;
        return;
    }
    w->pipe[0].link = link_get(w->world, w->host[0], to);
    w->pipe[1].link = link_get(w->world, to, w->host[0]);
}

/* The other host's kernel answers a SYN, whatever its process is doing. */
static void syn_arrives(struct sim_event *e)
{
    struct sim_wire *w = container_of(e, struct sim_wire, syn);
    struct sim_world *world = w->world;
    struct sim_listener *listener = listener_find(world->net, w->address);
    if (listener)
        wire_set_target(w, listener->reactor->host);
    bool is_full = listener && world->config.listen_backlog &&
                   listener->n_backlog >= world->config.listen_backlog;
    bool is_blocked = w->pipe[0].link->blocked && strcmp(w->pipe[0].link->blocked, w->address) == 0;
    if (is_full || is_blocked || w->pipe[0].link->down || w->pipe[1].link->down ||
        (w->host[1]->silent && !w->is_unix)) {
        if (world->now_ns >= w->syn_deadline_ns) {
            sim_sock_fail(w->end[0], ETIMEDOUT);
            return;
        }
        sim_event_set(world, &w->syn, world->now_ns + next_retry(&w->syn_retry_ns));
        return;
    }
    sim_note(world, NULL, 78, w->id, "connection %u to %s: %s", w->id, w->address,
             listener ? "made" : "refused");
    if (!listener) {
        sim_pipe_put(&w->pipe[1], PIECE_RST, NULL);
        return;
    }
    struct sim_sock *s = sim_sock_new(listener->reactor, w, 1);
    s->established = true;
    s->c.is_local = w->is_local;
    s->c.local_id = w->id + 1;
    if (w->is_local)
        sim_shared_open(w);
    snprintf(s->c.peer, sizeof s->c.peer, "%s:%u", w->host[0]->name, w->id);
    if (world->net->identify)
        s->c.identity = world->net->identify(w->host[0]->name, w->address);
    list_push_back(&listener->backlog, &s->backlog_node);
    listener->n_backlog++;
    sim_ready_add(listener->reactor, &listener->ready);
    sim_pipe_put(&w->pipe[1], PIECE_OPEN, NULL);
}

struct sim_wire *sim_wire_new(struct sim_sock *from, const char *address)
{
    struct sim_world *world = from->reactor->world;
    struct sim_wire *w = must_calloc(1, sizeof *w);
    w->world = world;
    w->id = ++world->net->n_wires;
    w->host[0] = from->reactor->host;
    w->end[0] = from;
    for (unsigned i = 0; i < 2; i++) {
        list_init(&w->pipe[i].pieces);
        list_init(&w->pipe[i].unsent);
        w->pipe[i].next_turn.fn = pipe_next_turn;
        w->pipe[i].wire = w;
        w->pipe[i].arrival.fn = pipe_arrival;
        w->pipe[i].space.fn = pipe_space;
    }
    strcpy(w->address, address);
    w->is_local = from->c.is_local;
    w->is_unix =
        (w->is_local && world->config.faults_spare_local) || strncmp(address, "unix:", 5) == 0;
    /* The sender's own host refuses an address that never had a listener. */
    struct sim_host *to = place_find(world->net, address);
    wire_set_target(w, to ? to : w->host[0]);
    list_push_back(&world->net->wires, &w->node);
    w->syn.fn = syn_arrives;
    w->syn_deadline_ns = world->now_ns + world->config.connect_timeout_ns;
    sim_event_set(world, &w->syn, world->now_ns + link_delay(world, w->pipe[0].link, 0));
    return w;
}

/* ---- listening ---- */

/* "unix:/path", "HOST:PORT" or "[v6]:PORT". Sets *ret_port, not 0 for unix. Returns the length
 * before the port, -EINVAL. */
static int address_parse(const char *address, unsigned *ret_port)
{
    size_t len = strlen(address);
    if (len >= sizeof((struct listener *)0)->address)
        return -EINVAL;
    if (strncmp(address, "unix:", 5) == 0 || io_is_local_address(address)) {
        *ret_port = 1;
        return address[5] ? (int)len : -EINVAL;
    }
    const char *colon = strrchr(address, ':');
    if (!colon || colon == address || !colon[1] || strlen(colon + 1) > 5)
        return -EINVAL;
    if ((address[0] == '[') != (colon[-1] == ']') ||
        (address[0] != '[' && memchr(address, ':', (size_t)(colon - address))))
        return -EINVAL;
    unsigned port = 0;
    for (const char *p = colon + 1; *p; p++) {
        if (*p < '0' || *p > '9')
            return -EINVAL;
        port = port * 10 + (unsigned)(*p - '0');
    }
    if (port > 65535)
        return -EINVAL;
    *ret_port = port;
    return (int)(colon + 1 - address);
}

int sim_address_check(const char *address)
{
    unsigned port;
    int err = address_parse(address, &port);
    return err < 0 ? err : 0;
}

static void backlog_accept(struct sim_ready *ready)
{
    struct sim_listener *l = container_of(ready, struct sim_listener, ready);
    struct sim_reactor *r = l->reactor;
    if (l->closed) {
        list_remove(&l->node);
        free(l);
        return;
    }
    for (struct list *n; !r->gone && !l->closed && (n = list_pop_front(&l->backlog));) {
        struct sim_sock *s = container_of(n, struct sim_sock, backlog_node);
        l->n_backlog--;
        s->told = true;
        sim_note(r->world, r, 80, s->id, "accepts %s", s->c.peer);
        l->l.on_accept(&l->l, &s->c);
        assert((r->gone || s->c.handler) && "on_accept must set the handler");
        sim_sock_wake(s);
        if (r->world->config.listen_backlog && l->n_backlog > 0) {
            sim_ready_add(r, ready);
            return;
        }
    }
}

int sim_net_listen(struct reactor *io, const char *address,
                   void (*on_accept)(struct listener *, struct conn *), void *user,
                   struct listener **ret)
{
    struct sim_reactor *r = sim_reactor_of(io);
    struct sim_net *net = r->world->net;
    unsigned port;
    int prefix = address_parse(address, &port);
    if (prefix < 0)
        return prefix;
    if (r->gone)
        return -ENETDOWN;
    if (listener_find(net, address))
        return -EADDRINUSE;
    struct sim_listener *l = must_calloc(1, sizeof *l);
    l->l = (struct listener){.reactor = io, .on_accept = on_accept, .user = user};
    if (port)
        strcpy(l->l.address, address);
    else
        snprintf(l->l.address, sizeof l->l.address, "%.*s%u", prefix, address, net->next_port++);
    l->reactor = r;
    l->ready.fn = backlog_accept;
    list_init(&l->ready.node);
    list_init(&l->backlog);
    list_push_back(&r->listeners, &l->node);
    list_push_back(&net->listeners, &l->net_node);
    struct sim_place *place = must_calloc(1, sizeof *place);
    place->host = r->host;
    strcpy(place->address, l->l.address);
    list_push_front(&net->places, &place->node);
    *ret = &l->l;
    return 0;
}

static void listener_leave(struct sim_listener *l, bool power_cut)
{
    l->closed = true;
    list_remove(&l->net_node);
    for (struct list *n; (n = list_pop_front(&l->backlog));) {
        struct sim_sock *s = container_of(n, struct sim_sock, backlog_node);
        if (!s->wire)
            continue;
        bool silent = power_cut && !s->wire->is_unix;
        if (!silent)
            sim_pipe_put(&s->wire->pipe[s->side], PIECE_RST, NULL);
        sim_wire_drop_end(s->wire, s->side, silent);
    }
}

void sim_net_listener_close(struct listener *listener)
{
    struct sim_listener *l = container_of(listener, struct sim_listener, l);
    if (l->reactor->gone)
        return;
    listener_leave(l, false);
    sim_ready_add(l->reactor, &l->ready);
}

/* ---- beginning and end ---- */

struct sim_net *sim_net_new(struct sim_world *w)
{
    struct sim_net *n = must_calloc(1, sizeof *n);
    list_init(&n->wires);
    list_init(&n->listeners);
    list_init(&n->places);
    n->next_port = 30000;
    n->unix_link.latency_ns = (struct sim_range){1000, 20000};
    return n;
}

void sim_net_free(struct sim_world *w)
{
    struct sim_net *n = w->net;
    assert(list_empty(&n->wires) && list_empty(&n->listeners));
    list_for_each(h, &w->hosts)
        for (struct list *l; (l = list_pop_front(&container_of(h, struct sim_host, node)->links));)
            free(container_of(l, struct sim_link_node, node));
    for (struct list *l; (l = list_pop_front(&n->places));)
        free(container_of(l, struct sim_place, node));
    free(n);
}

void sim_net_crash(struct sim_reactor *r, enum sim_crash how)
{
    list_for_each(l, &r->listeners)
        listener_leave(container_of(l, struct sim_listener, node), how == SIM_POWER);
    list_for_each(l, &r->conns) {
        struct sim_sock *s = container_of(l, struct sim_sock, node);
        if (!s->wire)
            continue;
        bool silent = how == SIM_POWER && !s->wire->is_unix;
        if (!silent)
            sim_pipe_put(&s->wire->pipe[s->side], sim_chance(r->world, 3) ? PIECE_RST : PIECE_FIN,
                         NULL);
        sim_wire_drop_end(s->wire, s->side, silent);
    }
}
