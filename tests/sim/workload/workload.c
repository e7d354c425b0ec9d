/* SPDX-License-Identifier: Apache-2.0 */
/* Manages the clients' connections and the timing of their requests. requests.c draws the
 * requests. */
#include "tests/sim/workload/workload_internal.h"

#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "tests/sim/workload/snapshot_work.h"

#define WATCH_NS NS_PER_S
#define SCRIPTED_NS (120 * NS_PER_S)
#define PROBE_NS (4 * NS_PER_S)

static void lane_event(void *user);

void lane_wrong(struct lane *l, const char *fmt, ...)
{
    char text[300];
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(text, sizeof text, fmt, ap);
    va_end(ap);
    cluster_fail(l->workload->run->cluster, "NBD client at %s of %s: %s", l->host->name,
                 l->frontend ? l->frontend->host : "nobody", text);
}

/* ---- what may be expected of a connection ---- */

/* A connection's session ends when its front end is fenced or exits. */
bool lane_session_is_over(const struct lane *l)
{
    const struct frontend *f = l->frontend;
    return f->starts != l->starts || !f->reactor || f->session != l->session;
}

bool lane_may_be_shut(const struct lane *l)
{
    return lane_session_is_over(l) || l->frontend->draining ||
           l->revision < l->workload->run->evicts_below;
}

/* ---- when ---- */

static void lane_plan(struct lane *l, uint64_t in_ns)
{
    struct sim_world *w = l->workload->run->world;
    uint64_t at = sim_now(w) + in_ns;
    if (l->planned && l->planned_ns <= at)
        return;
    l->planned = true;
    l->planned_ns = at;
    sim_at(w, at, lane_event, l);
}

/* Plans the next burst. A hurried client begins it with the next reply, and so finishes long before
 * the faults end. */
static void lane_rest(struct lane *l)
{
    struct trial *r = l->workload->run;
    l->burst = (uint32_t)draw(r, 1, 3 * l->depth);
    uint64_t ns = draw(r, 0, 2 * l->workload->pause_ns * l->burst);
    l->rest_until_ns = l->workload->hurried ? 0 : sim_now(r->world) + ns;
    lane_plan(l, ns);
}

static void lane_submit_some(struct lane *l)
{
    struct workload *w = l->workload;
    struct trial *r = w->run;
    while (l->nbd.state == NBD_CLIENT_READY && !l->nbd.disc_sent && l->nbd.n_pending < l->depth) {
        if (w->scripted.state == SCRIPTED_WANTED)
            request_make_scripted(l);
        if (r->reading_all) {
            if (!request_make_final(l))
                return;
            continue;
        }
        if (r->faults_over || w->left == 0)
            return;
        if (l->burst == 0) {
            lane_rest(l);
            return;
        }
        if (sim_now(r->world) < l->rest_until_ns) {
            lane_plan(l, l->rest_until_ns - sim_now(r->world));
            return;
        }
        if (!request_make(l))
            return;
        w->left--;
        if (--l->burst == 0) {
            lane_rest(l);
            return;
        }
    }
}

/* ---- connecting ---- */

static void add_option(struct nbd_client_options *o, uint32_t option)
{
    o->option[o->n_options++] = option;
}

static void choose_options(struct lane *l, struct nbd_client_options *o)
{
    static const uint32_t not_offered[] = {NBD_OPT_STARTTLS, NBD_OPT_PEEK_EXPORT, 77};
    struct trial *r = l->workload->run;
    *o = (struct nbd_client_options){
        .address = l->frontend->nbd_address,
        .export_name = "vol0",
        .size_bytes = r->resizes ? 0 : r->cluster->sizes.volume_bytes,
        .no_zeroes = l->no_zeroes,
    };
    if (draw(r, 0, 3) == 0 && !snapshot_work_add_volumes(r))
        o->export_name = ""; /* the default export */
    if (draw(r, 0, 7) == 0)
        add_option(o, NBD_OPT_LIST);
    if (draw(r, 0, 7) == 0)
        add_option(o, not_offered[draw(r, 0, ARRAY_LEN(not_offered) - 1)]);
    if (l->structured)
        add_option(o, l->export_name || draw(r, 0, 2) ? NBD_OPT_STRUCTURED_REPLY
                                                      : NBD_OPT_EXTENDED_HEADERS);
    if (draw(r, 0, 7) == 0)
        add_option(o, NBD_OPT_LIST_META_CONTEXT);
    if (draw(r, 0, 3))
        add_option(o, NBD_OPT_SET_META_CONTEXT);
    if (draw(r, 0, 7) == 0)
        add_option(o, NBD_OPT_INFO);
    add_option(o, l->export_name ? NBD_OPT_EXPORT_NAME : NBD_OPT_GO);
}

static void lane_connect(struct lane *l)
{
    struct trial *r = l->workload->run;
    struct cluster *c = r->cluster;
    struct frontend *f =
        draw(r, 0, 5) || r->faults_over ? cluster_serving(c, sim_rand(r->world)) : NULL;
    if (!f && draw(r, 0, 1))
        f = &c->frontend[draw(r, 0, SIM_FRONTENDS - 1)];
    if (!f) {
        lane_plan(l, draw(r, 1, 20) * NS_PER_MS);
        return;
    }
    struct nbd_client_options o;
    l->frontend = f;
    l->starts = f->starts;
    l->fenced = f->fenced;
    l->revision = f->volume ? volume_membership(f->volume)->slot : 0;
    l->serial++;
    l->since_ns = l->heard_ns = sim_now(r->world);
    l->seen_bytes = l->nbd.bytes_received;
    l->probed_ns = 0;
    choose_options(l, &o);
    nbd_client_connect(&l->nbd, &o);
}

/* Events cannot be canceled, so outdated ones are ignored. */
static void lane_event(void *user)
{
    struct lane *l = user;
    struct trial *r = l->workload->run;
    if (!l->planned || l->planned_ns > sim_now(r->world))
        return;
    l->planned = false;
    if (!l->up || r->cluster->broken)
        return;
    if (l->nbd.state == NBD_CLIENT_DOWN) {
        if (!r->faults_over || r->reading_all || l->workload->scripted.state != SCRIPTED_NONE)
            lane_connect(l);
    } else {
        lane_submit_some(l);
    }
}

/* ---- the client's callbacks ---- */

static void on_ready(struct nbd_client *c)
{
    struct lane *l = c->user;
    l->session = l->frontend->session;
    if (l->frontend->starts != l->starts || l->frontend->fenced != l->fenced || l->session == 0) {
        MARK("client: its session is over before it knows of it");
        nbd_client_abort(c);
        return;
    }
    lane_submit_some(l);
}

static void on_refused(struct nbd_client *c, uint32_t type)
{
    struct lane *l = c->user;
    const struct trial *r = l->workload->run;
    /* The front end's clock may run a little faster. */
    bool has_waited = !strstr(c->refusal, "shutting down") &&
                      sim_now(r->world) - l->since_ns >= r->cluster->limits.attach_wait_ns / 2;
    if (type == NBD_REP_ERR_SHUTDOWN && has_waited)
        MARK("client: refused, the volume is not attached in time");
    else if (type == NBD_REP_ERR_SHUTDOWN)
        MARK("client: refused, the server is shutting down");
    else if (type == NBD_REP_ERR_POLICY)
        MARK("client: refused, another front end has the volume");
    if (type == NBD_REP_ERR_SHUTDOWN && !has_waited && l->frontend->starts == l->starts &&
        l->frontend->reactor && !l->frontend->draining)
        lane_wrong(l, "refused because of a shutdown that was not requested");
}

static void resume_reading(void *user)
{
    struct lane *l = user;
    if (l->up && l->nbd.conn && l->paused_serial == l->serial && l->nbd.state != NBD_CLIENT_DOWN)
        conn_recv_pause(l->nbd.conn, false);
    l->paused_serial = 0;
}

/* Some clients close abruptly, send DISC, or stop reading for a while. */
static void misbehave(struct lane *l)
{
    struct trial *r = l->workload->run;
    if (r->faults_over || l->nbd.state != NBD_CLIENT_READY)
        return;
    if (l->drop_one_in && draw(r, 1, l->drop_one_in) == 1) {
        MARK("client: drops its connection");
        nbd_client_abort(&l->nbd);
    } else if (l->disc_one_in && draw(r, 1, l->disc_one_in) == 1) {
        if (l->nbd.n_pending > 0)
            MARK("client: DISC with requests under way");
        nbd_client_disconnect(&l->nbd);
    } else if (l->pause_one_in && !l->paused_serial && draw(r, 1, l->pause_one_in) == 1) {
        MARK("client: does not read for a while");
        l->paused_serial = l->serial;
        conn_recv_pause(l->nbd.conn, true);
        sim_at(r->world, sim_now(r->world) + draw(r, 1, 800) * NS_PER_MS, resume_reading, l);
    }
}

static void on_replied(struct nbd_client *c, struct nbd_io *io)
{
    struct lane *l = c->user;
    request_replied(container_of(io, struct request, io));
    misbehave(l);
    lane_submit_some(l);
}

static void on_lost(struct nbd_client *c, struct nbd_io *io)
{
    request_lost(container_of(io, struct request, io));
}

/* The server may close a connection only after DISC, a fence, a stop, a crash or a network fault.
 * After DISC, "the server MUST handle all outstanding requests". */
static void on_down(struct nbd_client *c, int err, uint32_t unanswered)
{
    struct lane *l = c->user;
    struct trial *r = l->workload->run;
    bool by_server = err == 0 || (err == -ECONNRESET && !l->workload->operators.may_reset);
    if (by_server && l->session != 0 && !lane_may_be_shut(l)) {
        if (!c->disc_sent)
            lane_wrong(l, "the server closed the connection for no reason");
        else if (unanswered > 0)
            lane_wrong(l, "after DISC the connection ended with %u requests unanswered",
                       unanswered);
    }
    l->session = 0;
    lane_plan(l, draw(r, 0, 3) ? draw(r, 0, 5 * NS_PER_MS) : draw(r, 0, 100 * NS_PER_MS));
}

static void on_wrong(struct nbd_client *c, const char *what)
{
    lane_wrong(c->user, "%s", what);
}

static const struct nbd_client_handler handler = {.ready = on_ready,
                                                  .refused = on_refused,
                                                  .replied = on_replied,
                                                  .lost = on_lost,
                                                  .down = on_down,
                                                  .wrong = on_wrong};

/* ---- watching ---- */

/* Acts like TCP keepalive. A peer that has lost power stays silent, but its next process answers a
 * probe with a reset. On a working connection, the client waits for replies without a limit. */
static void lane_watch(void *user)
{
    struct lane *l = user;
    struct trial *r = l->workload->run;
    uint64_t now = sim_now(r->world);
    if (r->cluster->broken)
        return;
    sim_at(r->world, now + WATCH_NS, lane_watch, l);
    enum nbd_client_state s = l->nbd.state;
    if (!l->up || s == NBD_CLIENT_DOWN || s == NBD_CLIENT_CLOSING)
        return;
    bool quiet = l->nbd.bytes_received == l->seen_bytes;
    l->seen_bytes = l->nbd.bytes_received;
    l->heard_ns = quiet ? l->heard_ns : now;
    if (s != NBD_CLIENT_READY) {
        if (now - l->since_ns > l->timeout_ns) {
            MARK("client: a handshake times out");
            nbd_client_abort(&l->nbd);
        }
    } else if (l->nbd.disc_sent) {
        if (now - l->heard_ns > l->timeout_ns) /* No probe may follow DISC. */
            nbd_client_abort(&l->nbd);
    } else if (quiet && l->nbd.n_pending > 0 && now - l->probed_ns > PROBE_NS &&
               l->paused_serial != l->serial) {
        /* Probes repeat, because the peer may lose power after receiving one. */
        l->probed_ns = now;
        request_make_probe(l);
    }
}

/* ---- hosts ---- */

void host_start(struct host *h)
{
    struct workload *w = h->workload;
    h->reactor = sim_reactor_new(w->run->world, h->name, 64 * SIM_MIB);
    for (uint32_t i = 0; i < w->n_lanes; i++) {
        struct lane *l = &w->lane[i];
        if (l->host != h)
            continue;
        uint64_t serial = l->nbd.serial, bytes = l->nbd.bytes_received;
        nbd_client_init(&l->nbd, sim_reactor_io(h->reactor), &handler, l);
        l->nbd.serial = serial;
        l->nbd.bytes_received = bytes;
        l->up = true;
        lane_plan(l, draw(w->run, 0, 10 * NS_PER_MS));
    }
}

void host_crash(struct host *h, enum sim_crash how)
{
    struct workload *w = h->workload;
    if (!h->reactor)
        return;
    sim_reactor_crash(h->reactor, how);
    h->reactor = NULL;
    for (uint32_t i = 0; i < w->n_lanes; i++) {
        struct lane *l = &w->lane[i];
        if (l->host != h)
            continue;
        l->up = false;
        l->session = 0;
        nbd_client_died(&l->nbd);
    }
}

/* ---- the run's calls ---- */

static uint32_t one_in(struct trial *r, uint32_t off_of_ten, uint32_t min, uint32_t max)
{
    return draw(r, 0, 9) < off_of_ten ? 0 : (uint32_t)draw(r, min, max);
}

static void draw_lane(struct workload *w, struct lane *l)
{
    struct trial *r = w->run;
    uint64_t depth = draw(r, 0, 9);
    l->workload = w;
    l->depth = (uint32_t)(depth < 3 ? 1 : depth < 8 ? draw(r, 2, 8) : draw(r, 8, DEPTH_MAX));
    if (r->scale.link_bytes_per_s > 0) /* Entries must wait for the link. */
        l->depth = (uint32_t)max_u64(l->depth, 8);
    l->drop_one_in = one_in(r, 5, 5, 100);
    l->disc_one_in = one_in(r, 5, 5, 100);
    l->pause_one_in = one_in(r, 7, 20, 200);
    l->structured = draw(r, 0, 1);
    l->export_name = draw(r, 0, 9) == 0;
    l->no_zeroes = draw(r, 0, 1);
    l->timeout_ns = draw(r, 0, 1) ? draw(r, 2, 8) * NS_PER_S : 40 * NS_PER_S;
}

void workload_draw(struct trial *r)
{
    struct workload *w = calloc(1, sizeof *w);
    struct fault_rng g = fault_stream(r->faults, UINT64_MAX - 9);
    assert(w);
    r->workload = w;
    w->run = r;
    w->hurried = fault_chance(&g, r->faults->scenario_kind == SCENARIO_WIDE ? 8 : 2);
    requests_draw(w);
    r->n_cells = w->cells.n;
    uint64_t shape = draw(r, 0, 9);
    r->n_clients = (uint32_t)(shape < 2 ? 1 : shape < 7 ? draw(r, 2, 4) : draw(r, 4, LANES_MAX));
    w->n_hosts = (uint32_t)draw(r, 1, r->n_clients < HOSTS_MAX ? r->n_clients : HOSTS_MAX);
    for (uint32_t i = 0; i < r->n_clients; i++)
        draw_lane(w, &w->lane[i]);
    operators_draw(w);
}

void workload_start(struct trial *r)
{
    struct workload *w = r->workload;
    w->n_lanes = r->n_clients < LANES_MAX ? r->n_clients : LANES_MAX;
    if (r->faults->scenario_kind == SCENARIO_GUESTS) { /* The guests replace the lanes. */
        w->n_lanes = 0;
        w->final_next = r->n_cells;
    }
    w->left = r->scale.requests;
    w->pause_ns = r->scale.fault_ns / r->scale.requests * w->n_lanes;
    for (uint32_t i = 0; i < w->n_lanes; i++)
        w->lane[i].host = &w->host[i % w->n_hosts];
    for (uint32_t i = 0; i < w->n_hosts; i++) {
        struct host *h = &w->host[i];
        h->workload = w;
        h->index = i;
        snprintf(h->name, sizeof h->name, "client%u", (i + 1) % 100);
        host_start(h);
    }
    for (uint32_t i = 0; i < w->n_lanes; i++)
        sim_at(r->world, sim_now(r->world) + draw(r, 1, WATCH_NS), lane_watch, &w->lane[i]);
    /* In that scenario, only the lasting fault may delay requests. */
    if (r->faults->scenario_kind != SCENARIO_STATUS)
        operators_start(w);
}

void workload_session_ended(struct trial *r, uint32_t session)
{
    struct workload *w = r->workload;
    if (session >= w->cap_sessions) {
        uint32_t cap = 2 * session + 16;
        w->session_over = must_realloc(w->session_over, cap * sizeof *w->session_over);
        for (uint32_t i = w->cap_sessions; i < cap; i++)
            w->session_over[i] = UINT64_MAX;
        w->cap_sessions = cap;
    }
    w->session_over[session] = sim_now(r->world);
}

void workload_add_requests(struct trial *r, uint32_t n)
{
    struct workload *w = r->workload;
    w->left += n;
    for (uint32_t i = 0; i < w->n_lanes; i++)
        lane_plan(&w->lane[i], 0);
}

void workload_hurry(struct trial *r, uint64_t ns)
{
    struct workload *w = r->workload;
    for (unsigned i = 0; i < 2 && w->n_lanes > 0; i++) {
        struct lane *l = &w->lane[draw(r, 0, w->n_lanes - 1)];
        l->rest_until_ns = 0;
        l->burst = 3;
        w->left += l->burst;
        lane_plan(l, draw(r, 0, ns));
    }
}

bool workload_is_idle(const struct trial *r)
{
    const struct workload *w = r->workload;
    for (uint32_t i = 0; i < w->n_lanes; i++)
        if (w->lane[i].nbd.n_pending > 0)
            return false;
    for (unsigned i = 0; i < SIM_FRONTENDS; i++)
        if (r->cluster->frontend[i].draining)
            return false;
    return true;
}

static bool has_scripted_answer(void *user)
{
    const struct trial *r = user;
    trace_look(r->trace);
    return r->cluster->broken || r->workload->scripted.state == SCRIPTED_NONE;
}

int workload_run_request(struct trial *r, uint16_t type, uint32_t first, uint32_t n)
{
    struct workload *w = r->workload;
    char how[300];
    w->scripted = (struct scripted_request){SCRIPTED_WANTED, type, first, n, 0};
    for (uint32_t i = 0; i < w->n_lanes; i++)
        lane_plan(&w->lane[i], 0);
    if (sim_run_until(r->world, has_scripted_answer, r, SCRIPTED_NS))
        return w->scripted.error;
    cluster_describe(r->cluster, how, sizeof how);
    cluster_fail(r->cluster, "liveness: command %u for %u blocks was not answered in %llu s: %s",
                 type, n, (unsigned long long)(SCRIPTED_NS / NS_PER_S), how);
    return 0;
}

void workload_read_all(struct trial *r)
{
    struct workload *w = r->workload;
    r->reading_all = true;
    for (uint32_t i = 0; i < w->n_lanes; i++)
        lane_plan(&w->lane[i], 0);
}

bool workload_all_read(const struct trial *r)
{
    return r->workload->final_next >= r->n_cells && workload_is_idle(r);
}

void workload_free(struct trial *r)
{
    struct workload *w = r->workload;
    for (uint32_t i = 0; i < w->n_hosts; i++)
        host_crash(&w->host[i], SIM_KILL);
    cells_free(&w->cells);
    free(w->session_over);
    free(w);
    r->workload = NULL;
}
