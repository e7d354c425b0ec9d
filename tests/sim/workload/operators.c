/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Events that are not machine faults. Front ends are stopped and started cleanly, a volume is taken
 * over by force, and an operator asks for the status. Clients' machines crash or lose their network
 * for a while, and intruders send garbage to the NBD port.
 */
#include <stdio.h>
#include <stdlib.h>

#include "base/rpc/hello.h"
#include "base/util/mark.h"
#include "consensus/paxos.h"
#include "nbdserver/volume/volume_internal.h"
#include "tests/sim/tool.h"
#include "tests/sim/workload/workload_internal.h"

enum {
    OP_STOP,
    OP_FORCE,
    OP_STATUS,
    OP_CLIENT_CRASH,
    OP_CLIENT_CUT,
    OP_CLIENT_RESET,
    OP_INTRUDER,
    OP_KINDS
};
static_assert(OP_KINDS <= ARRAY_LEN(((struct operators *)0)->weight), "each has a weight");

static void again(struct workload *w);

static uint64_t outage(struct trial *r)
{
    return r->faults_over  ? 0
           : draw(r, 0, 2) ? draw(r, 0, 50 * NS_PER_MS)
                           : draw(r, 0, 3 * NS_PER_S);
}

/* ---- front ends that stop and return ---- */

static void start_frontend(void *user)
{
    struct frontend *f = user;
    if (!f->reactor && !f->cluster->broken)
        cluster_start_frontend(f);
}

static void on_stopped(void *user, struct frontend *f)
{
    struct trial *r = user;
    sim_at(r->world, sim_now(r->world) + outage(r), start_frontend, f);
}

static void stop_frontend(struct workload *w)
{
    struct cluster *c = w->run->cluster;
    struct frontend *f = &c->frontend[draw(w->run, 0, SIM_FRONTENDS - 1)];
    if (!f->reactor || f->paused || f->draining)
        return;
    MARK("operator: stops a front end");
    cluster_stop_frontend(f);
}

/* ---- a tool that talks to a daemon ---- */

static void on_tool_msg(struct tool *t, unsigned i, const struct msg *m)
{
    struct cluster *c = t->cluster;
    struct wire_peer *p = &t->peer[i];
    if (m->type == MSG_HELLO) {
        if (t->request.type == MSG_FORCE)
            t->request.target = c->node[i].member;
        wire_peer_send(p, &t->request);
    } else if (m->type == MSG_STATUS_REPLY) {
        const char *json = m->u.status_reply.json;
        uint32_t len = m->u.status_reply.len;
        if (len < 2 || json[0] != '{' || json[len - 1] != '}' || memchr(json, 0, len))
            cluster_fail(c, "a status is no JSON text: %.*s", len < 100 ? (int)len : 100, json);
        MARK("operator: reads a status");
        wire_peer_close(p);
    }
}

static struct tool *tool_new(struct workload *w, const struct msg *m)
{
    struct cluster *c = w->run->cluster;
    struct msg hello = hello_make(c->book, ROLE_TOOL, &(struct uuid){0}, "operator");
    char host[24];
    snprintf(host, sizeof host, "tool%u", ++w->operators.serial);
    struct tool *t = tool_start(&(struct tool){c, hello, on_tool_msg, .request = *m}, host);
    tool_exit_later(t);
    return t;
}

static void ask_status(struct workload *w)
{
    struct cluster *c = w->run->cluster;
    struct tool *t = tool_new(w, &(struct msg){.type = MSG_STATUS});
    uint64_t i = draw(w->run, 0, SIM_REPLICAS + SIM_FRONTENDS - 1);
    tool_connect(
        t, 0, i < SIM_REPLICAS ? c->node[i].address : c->frontend[i - SIM_REPLICAS].status_address);
}

/* Lets one front end take over before the lease of a dead holder ends. Reads depend on leases, so
 * this is safe only while no other front end runs. cluster.c keeps the others down until the force
 * expires. EXEMPT(broken_lease) */
static void force(struct workload *w)
{
    struct cluster *c = w->run->cluster;
    struct frontend *f = &c->frontend[draw(w->run, 0, SIM_FRONTENDS - 1)];
    for (unsigned i = 0; i < SIM_PROPOSERS; i++)
        if (&c->frontend[i] != f && c->frontend[i].reactor)
            return;
    for (unsigned i = 0; i < c->n_nodes; i++)
        if (c->node[i].paused)
            return;
    if (!f->reactor || f->draining)
        return;
    if (f->session)
        MARK("operator: forces a takeover for the one that serves");
    else
        MARK("operator: forces a takeover");
    struct msg m = {
        .type = MSG_FORCE,
        .group = SIM_GROUP,
        .ballot = {.counter = BALLOT_COUNTER_MAX, .proposer = f->volume->lead->proposer_id}};
    m.u.force.expiry_ns = draw(w->run, 1, 3000) * NS_PER_MS;
    c->forced = f;
    c->forced_until_ns = sim_now(c->world) + m.u.force.expiry_ns + TOOL_LIFETIME_NS;
    struct tool *t = tool_new(w, &m);
    for (unsigned i = 0; i < SIM_REPLICAS; i++)
        tool_connect(t, i, c->node[i].address);
}

/* ---- clients' machines ---- */

static void restart_host(void *user)
{
    struct host *h = user;
    if (!h->reactor && !h->workload->run->cluster->broken)
        host_start(h);
}

static void crash_client(struct workload *w, struct host *h)
{
    struct trial *r = w->run;
    if (!h->reactor)
        return;
    MARK("operator: a client's machine crashes");
    host_crash(h, draw(r, 0, 1) ? SIM_POWER : SIM_KILL);
    sim_at(r->world, sim_now(r->world) + outage(r), restart_host, h);
}

static void heal_client(void *user)
{
    struct host *h = user;
    struct cluster *c = h->workload->run->cluster;
    for (unsigned i = 0; i < SIM_FRONTENDS; i++)
        sim_heal(c->world, h->name, c->frontend[i].host);
}

static void cut_client(struct workload *w, struct host *h)
{
    struct cluster *c = w->run->cluster;
    uint64_t how = draw(w->run, 0, 2);
    MARK("operator: a client's network fails");
    for (unsigned i = 0; i < SIM_FRONTENDS; i++) {
        if (how != 1)
            sim_cut_one_way(c->world, h->name, c->frontend[i].host);
        if (how != 2)
            sim_cut_one_way(c->world, c->frontend[i].host, h->name);
    }
    sim_at(c->world, sim_now(c->world) + outage(w->run), heal_client, h);
}

static void reset_client(struct workload *w, struct host *h)
{
    struct cluster *c = w->run->cluster;
    const char *fe = c->frontend[draw(w->run, 0, SIM_FRONTENDS - 1)].host;
    MARK("operator: a client's connections are reset");
    if (draw(w->run, 0, 1))
        sim_reset(c->world, h->name, fe);
    else if (draw(w->run, 0, 1))
        sim_link(c->world, h->name, fe)->reset_after_bytes = draw(w->run, 1, 50000);
    else
        sim_link(c->world, fe, h->name)->reset_after_bytes = draw(w->run, 1, 50000);
}

/* ---- intruders ---- */

struct intruder {
    struct workload *workload;
    struct sim_reactor *reactor;
    uint64_t how;
};

static void send_random(struct intruder *s, struct conn *c, uint32_t max)
{
    uint8_t bytes[600];
    uint32_t n = (uint32_t)draw(s->workload->run, 1, max);
    for (uint32_t i = 0; i < n; i++)
        bytes[i] = (uint8_t)sim_rand(s->workload->run->world);
    conn_send(c, &(struct segment){NULL, bytes, n}, 1);
}

static void send_flags(struct conn *c, uint32_t flags)
{
    uint32_t be = htobe32(flags);
    conn_send(c, &(struct segment){NULL, &be, sizeof be}, 1);
}

static void send_option(struct conn *c, uint32_t option, uint32_t length)
{
    struct nbd_option_header h = {
        .magic = htobe64(NBD_OPTION_MAGIC), .option = htobe32(option), .length = htobe32(length)};
    conn_send(c, &(struct segment){NULL, &h, sizeof h}, 1);
}

/* Sends GO without waiting, and then garbage or a WRITE with an incomplete payload. */
static void send_go(struct intruder *s, struct conn *c)
{
    static const uint8_t nothing[6]; /* the default export, no information */
    send_flags(c, NBD_FLAG_C_FIXED_NEWSTYLE | NBD_FLAG_C_NO_ZEROES);
    send_option(c, NBD_OPT_GO, sizeof nothing);
    conn_send(c, &(struct segment){NULL, nothing, sizeof nothing}, 1);
    if (draw(s->workload->run, 0, 1)) {
        send_random(s, c, 600);
        return;
    }
    uint32_t length = (uint32_t)draw(s->workload->run, 601, 100000);
    struct nbd_request_header h = {.magic = htobe32(NBD_REQUEST_MAGIC),
                                   .type = htobe16(NBD_CMD_WRITE),
                                   .length = htobe32(length)};
    conn_send(c, &(struct segment){NULL, &h, sizeof h}, 1);
    send_random(s, c, 600);
}

static void intruder_open(struct conn *c)
{
    struct intruder *s = c->user;
    static const char http[] = "GET / HTTP/1.1\r\nHost: localhost\r\n\r\n";
    switch (s->how) {
    case 0:
        send_random(s, c, 600);
        break;
    case 1:
        conn_send(c, &(struct segment){NULL, http, sizeof http - 1}, 1);
        break;
    case 2: /* It stays silent. */
        break;
    case 3: /* an unknown client flag */
        send_flags(c, UINT32_C(1) << draw(s->workload->run, 2, 31));
        break;
    case 4: /* an option that never ends */
        send_flags(c, NBD_FLAG_C_FIXED_NEWSTYLE);
        send_option(c, (uint32_t)draw(s->workload->run, 0, 12),
                    (uint32_t)draw(s->workload->run, 1, UINT32_MAX));
        send_random(s, c, 600);
        break;
    case 5: /* options that make no sense, then ABORT */
        send_flags(c, NBD_FLAG_C_FIXED_NEWSTYLE);
        send_option(c, (uint32_t)draw(s->workload->run, 12, 1000), 0);
        send_option(c, NBD_OPT_ABORT, 0);
        break;
    case 6: /* It asks for an unknown export with EXPORT_NAME. */
        send_flags(c, 0);
        send_option(c, NBD_OPT_EXPORT_NAME, 3);
        conn_send(c, &(struct segment){NULL, "abc", 3}, 1);
        break;
    default:
        send_go(s, c);
    }
}

static size_t intruder_data(struct conn *c, const uint8_t *data, size_t len)
{
    return len;
}

static void intruder_closed(struct conn *c, int err)
{
}

static const struct conn_handler intruder_handler = {
    .on_open = intruder_open, .on_data = intruder_data, .on_closed = intruder_closed};

static void intruder_leaves(void *user)
{
    struct intruder *s = user;
    sim_reactor_crash(s->reactor, SIM_KILL);
}

static void intruder_comes(struct workload *w)
{
    struct trial *r = w->run;
    struct intruder *s = calloc(1, sizeof *s);
    char name[24];
    struct conn *c;
    assert(s);
    MARK("operator: an intruder connects");
    s->workload = w;
    s->how = draw(r, 0, 9);
    snprintf(name, sizeof name, "intruder%u", ++w->operators.serial);
    s->reactor = sim_reactor_new(r->world, name, 4 * SIM_MIB);
    sim_bury(s);
    int err = io_connect(sim_reactor_io(s->reactor),
                         r->cluster->frontend[draw(r, 0, SIM_FRONTENDS - 1)].nbd_address,
                         &intruder_handler, s, &c);
    assert(err == 0);
    sim_at(r->world, sim_now(r->world) + draw(r, 10, 3000) * NS_PER_MS, intruder_leaves, s);
}

/* ---- when ---- */

static void act(struct workload *w, unsigned kind)
{
    struct host *h = &w->host[draw(w->run, 0, w->n_hosts - 1)];
    switch (kind) {
    case OP_STOP:
        stop_frontend(w);
        break;
    case OP_FORCE:
        force(w);
        break;
    case OP_STATUS:
        ask_status(w);
        break;
    case OP_CLIENT_CRASH:
        crash_client(w, h);
        break;
    case OP_CLIENT_CUT:
        cut_client(w, h);
        break;
    case OP_CLIENT_RESET:
        reset_client(w, h);
        break;
    default:
        intruder_comes(w);
    }
}

static void operator_event(void *user)
{
    struct workload *w = user;
    struct operators *o = &w->operators;
    if (w->run->faults_over || w->run->cluster->broken)
        return;
    uint32_t x = (uint32_t)draw(w->run, 0, o->total - 1);
    unsigned kind = 0;
    while (x >= o->weight[kind])
        x -= o->weight[kind++];
    act(w, kind);
    again(w);
}

static void again(struct workload *w)
{
    sim_at(w->run->world, sim_now(w->run->world) + draw(w->run, 1, 2 * w->operators.gap_ns),
           operator_event, w);
}

void operators_draw(struct workload *w)
{
    struct operators *o = &w->operators;
    uint64_t off_of_ten = draw(w->run, 4, 10);
    for (unsigned k = 0; k < OP_KINDS; k++) {
        uint64_t off = draw(w->run, 0, 9), weight = draw(w->run, 1, 10);
        o->weight[k] = off < off_of_ten ? 0 : (uint32_t)weight;
        /* That scenario itself decides which front ends keep their stamps. */
        if (k == OP_STOP && w->run->options->scenario_kind == SCENARIO_STAMPS)
            o->weight[k] = 0;
        o->total += o->weight[k];
    }
    o->may_reset = o->weight[OP_CLIENT_RESET] > 0;
    o->gap_ns = w->run->scale.fault_ns / draw(w->run, 1, 12);
}

void operators_start(struct workload *w)
{
    w->run->cluster->on_frontend_stopped = on_stopped;
    if (w->operators.total > 0)
        again(w);
}
