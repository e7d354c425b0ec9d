/* SPDX-License-Identifier: Apache-2.0 */
/* See guests.h. The front ends of the storage hosts have the first numbers, and those of the client
 * hosts follow. */
#include "tests/sim/faults/guests.h"

#include <stdio.h>

#include "base/io/error.h"
#include "base/util/text.h"
#include "tests/sim/checks/model.h"
#include "tests/sim/workload/client_host.h"
#include "tests/sim/workload/guest.h"

#define GUESTS_MAX 3u
#define CLIENT_HOSTS 2u
#define FRONTENDS (SIM_FRONTENDS + CLIENT_HOSTS)
#define RECONNECT_NS 20000u
#define PROGRESS_NS (60 * NS_PER_S)
/* The holder starts at most 4 GiB of a trim at a time, in aligned parts. */
#define LONG_TRIM_BYTES (4096 * SIM_MIB - BLOCK_SIZE)

struct guests {
    struct guest guest[GUESTS_MAX];
    unsigned n;
    struct client_host host[CLIENT_HOSTS];
    uint64_t outages_end_ns;
};

#define for_each_guest(g, r) \
    for (struct guest *g = (r)->guests->guest; g < (r)->guests->guest + (r)->guests->n; g++)

/* ---- the guests' view of the cluster ---- */

static struct client_host *client_host_of(const struct trial *r, unsigned frontend)
{
    return frontend < SIM_FRONTENDS ? NULL : &r->guests->host[frontend - SIM_FRONTENDS];
}

static const char *host_of(const struct trial *r, unsigned frontend)
{
    const struct client_host *h = client_host_of(r, frontend);
    return h ? h->name : r->cluster->frontend[frontend].host;
}

static const char *address_of(const struct guest *g, unsigned frontend)
{
    const struct trial *r = g->user;
    if (frontend >= SIM_FRONTENDS)
        return client_host_of(r, frontend)->address;
    const struct frontend *f = &r->cluster->frontend[frontend];
    return g->is_local ? f->local_address : f->nbd_address;
}

/* C6: a local client stays for the life of its front end, and a remote client for the session. */
static uint64_t epoch_of(const struct guest *g, unsigned frontend)
{
    const struct trial *r = g->user;
    const struct client_host *h = client_host_of(r, frontend);
    if (h)
        return h->process ? h->n_starts : 0;
    const struct frontend *f = &r->cluster->frontend[frontend];
    if (!f->reactor || f->draining)
        return 0;
    return g->is_local ? f->starts : f->session;
}

static void on_tell(const struct guest *g, const char *text)
{
    fault_tell(g->user, "%s", text);
}

static void on_fail(const struct guest *g, const char *text)
{
    const struct trial *r = g->user;
    cluster_fail(r->cluster, "%s", text);
}

static void on_version(void *user, uint64_t block, uint32_t crc)
{
    struct trial *r = user;
    for_each_guest(g, r)
        guest_note_effect(g, block, crc);
}

/* ---- faults ---- */

static uint32_t newest_relay_flow(const struct trial *r)
{
    uint32_t newest = 0;
    for (unsigned from = 0; from < FRONTENDS; from++)
        for (unsigned to = 0; to < SIM_FRONTENDS; to++) {
            const char *address = r->cluster->frontend[to].nbd_address;
            for (uint32_t flow;
                 (flow = sim_flow_next(r->world, host_of(r, from), address, newest));)
                newest = flow;
        }
    return newest;
}

static uint64_t draw_outage(struct faults *f, struct fault_rng *g)
{
    struct trial *r = f->run;
    uint64_t lease_ns = r->cluster->lease_ms * NS_PER_MS;
    uint64_t ns = fault_draw_log(g, lease_ns / 8, (fault_chance(g, 64) ? 128 : 8) * lease_ns);
    r->guests->outages_end_ns = max_u64(r->guests->outages_end_ns, sim_now(r->world) + ns);
    return ns;
}

static void release_flow(struct fault_action *a)
{
    fault_tell(a->faults->run, "the delay of connection %u ends", a->a / 2);
    sim_flow_release(a->faults->run->world, a->a, a->x);
}

static void delay_handshake(struct fault_action *a)
{
    struct trial *r = a->faults->run;
    uint32_t flow = newest_relay_flow(r);
    fault_tell(r, "connection %u is delayed by %.3f s", flow / 2, (double)a->x / 1e9);
    sim_flow_delay(r->world, flow);
    fault_surely(a->faults, a->x, release_flow, flow, 0, 0);
}

/* If x is not 0, the connection that replaces this one is delayed for so long. */
static void break_flow(struct fault_action *a)
{
    fault_tell(a->faults->run, "connection %u fails at its sender", a->a / 2);
    sim_flow_break(a->faults->run->world, a->a);
    if (a->x)
        fault_later(a->faults, RECONNECT_NS, delay_handshake, 0, 0, a->x);
}

/* Delays the requests, or sometimes the replies. The sender may lose the connection meanwhile. */
static void delay_flow(struct faults *f, struct fault_rng *g, uint32_t flow, const char *sender,
                       bool breaks)
{
    uint64_t ns = draw_outage(f, g);
    bool replies = fault_chance(g, 5);
    fault_say(f, "the %s %s on connection %u are delayed by %.3f s",
              replies ? "replies to" : "requests of", sender, flow / 2, (double)ns / 1e9);
    sim_flow_delay(f->run->world, flow ^ replies);
    fault_surely(f, ns, release_flow, flow ^ replies, 0, fault_draw(g, 0, 20 * NS_PER_MS));
    uint64_t next_ns = fault_chance(g, 2) ? ns / 2 : 0;
    if (breaks)
        fault_later(f, fault_draw(g, 0, ns / 2), break_flow, flow, 0, next_ns);
}

static bool delay_path(struct faults *f, struct fault_rng *g, const struct guest *guest)
{
    struct trial *r = f->run;
    const char *host = host_of(r, guest->active->frontend);
    bool any = false;
    for (unsigned i = 0; i < SIM_FRONTENDS; i++) {
        const char *holder = r->cluster->frontend[i].nbd_address;
        for (uint32_t flow = 0; (flow = sim_flow_next(r->world, host, holder, flow));) {
            if (fault_chance(g, 2))
                continue;
            delay_flow(f, g, flow, host, fault_chance(g, 2));
            any = true;
        }
    }
    if (any || guest->is_local || !guest_flow(guest))
        return any;
    delay_flow(f, g, guest_flow(guest), guest->host, false);
    return true;
}

static bool suspend(struct faults *f, struct fault_rng *g, unsigned frontend)
{
    struct client_host *h = client_host_of(f->run, frontend);
    uint64_t ns = draw_outage(f, g);
    if (!h)
        return faults_pause(f, f->run->cluster->n_nodes + frontend, ns);
    fault_say(f, "%s %s for %.3f s", h->name, client_host_disturb(h, g, ns), (double)ns / 1e9);
    return true;
}

/* The holder does not learn of its successor, so it goes on admitting clients. */
static bool depose(struct faults *f, struct fault_rng *g)
{
    struct cluster *c = f->run->cluster;
    const struct frontend *holder = cluster_serving(c, fault_draw(g, 0, SIM_FRONTENDS - 1));
    if (!holder)
        return false;
    uint64_t ns = c->lease_ms * NS_PER_MS + draw_outage(f, g);
    fault_say(f, "%s is cut from the replicas for %.3f s", holder->host, (double)ns / 1e9);
    for (unsigned i = 0; i < c->n_nodes; i++)
        faults_cut(f, c->n_nodes + holder->index, i, ns);
    return true;
}

bool guests_apply_fault(struct faults *f, enum fault kind, struct fault_rng *g)
{
    const struct guests *all = f->run->guests;
    const struct guest *guest = &all->guest[fault_draw(g, 0, all->n - 1)];
    if (kind == FAULT_DELAYED_FLOW)
        return delay_path(f, g, guest);
    return kind == FAULT_DEPOSED_HOLDER ? depose(f, g) : suspend(f, g, guest->active->frontend);
}

/* ---- the course of a run ---- */

void guests_draw(struct faults *f, struct fault_rng *g)
{
    static const struct {
        enum fault kind;
        unsigned weight;
    } kinds[] = {{FAULT_GUEST_FRONTEND, 16},
                 {FAULT_DEPOSED_HOLDER, 16},
                 {FAULT_FRONTEND_KILL, 3},
                 {FAULT_FRONTEND_POWER, 2},
                 {FAULT_PAUSE_FRONTEND, 2},
                 {FAULT_KILL, 2},
                 {FAULT_CUT, 4},
                 {FAULT_RESET, 4},
                 {FAULT_SLOW_DISK, 4}};
    struct scale *s = &f->run->scale;
    memset(f->weight, 0, sizeof f->weight);
    f->total = f->weight[FAULT_DELAYED_FLOW] = 60;
    for (unsigned i = 0; i < ARRAY_LEN(kinds); i++)
        f->total += f->weight[kinds[i].kind] = fault_chance(g, 3) ? 0 : kinds[i].weight;
    s->sizes.lease_ms = (uint32_t)fault_draw(g, 60, 250);
    s->sizes.forwards = true;
    s->sizes.volume_bytes = SIM_MIB;
    s->sizes.scrub_bytes_per_s = 0;
    s->sizes.unused_bytes = fault_chance(g, 4) ? LONG_TRIM_BYTES + BLOCK_SIZE : 0;
    s->fault_ns = 80 * NS_PER_MS * s->sizes.lease_ms;
    f->gap_ns = (struct sim_range){NS_PER_MS, s->sizes.lease_ms * NS_PER_MS << fault_draw(g, 0, 1)};
}

void guests_start(struct trial *r)
{
    static const struct guest_handler handler = {address_of, epoch_of, on_tell, on_fail};
    struct cluster *c = r->cluster;
    if (!c->sizes.forwards || c->broken)
        return;
    struct fault_rng rng = fault_stream(r->faults, UINT64_MAX - 80);
    struct guests *all = r->guests = calloc_must(1, sizeof *all);
    sim_bury(all);
    checks_models(r->checks)->on_version = on_version;
    for (unsigned i = 0; i < CLIENT_HOSTS; i++) {
        client_host_start(&all->host[i], r->world, c->book, i + 1);
        client_host_attach(&all->host[i],
                           &(struct export_name){.volume = "vol0", .group = SIM_GROUP});
    }
    /* The barriers of a second guest can hide a barrier that is missing. */
    all->n = fault_chance(&rng, 3) ? (unsigned)fault_draw(&rng, 2, GUESTS_MAX) : 1;
    for (unsigned i = 0; i < all->n; i++) {
        struct guest *g = &all->guest[i];
        *g = (struct guest){
            .handler = &handler,
            .user = r,
            .export_name = "vol0",
            .is_local = !fault_chance(&rng, 4),
            .first_block = c->sizes.unused_bytes / BLOCK_SIZE + (uint64_t)i * GUEST_BLOCKS,
            .trim_bytes = i == 0 && c->sizes.unused_bytes ? LONG_TRIM_BYTES : BLOCK_SIZE,
            .lease_ns = c->lease_ms * NS_PER_MS,
            .rng = fault_stream(r->faults, UINT64_MAX - 81 - i)};
        g->think_ns = g->lease_ns * all->n / 6;
        g->n_frontends = g->is_local ? FRONTENDS : SIM_FRONTENDS;
        snprintf(g->host, sizeof g->host, "guest%u", (i + 1) % 100);
        guest_start(g, r->world);
    }
}

static const struct guest *find_unfinished(const struct trial *r)
{
    for_each_guest(g, r)
        if (!guest_has_finished(g))
            return g;
    return NULL;
}

static bool have_finished(void *user)
{
    struct trial *r = user;
    trace_look(r->trace);
    return r->cluster->broken || !find_unfinished(r);
}

/* Returns true if all guests got their answers without a new relay connection. */
static bool write_and_verify(struct trial *r)
{
    uint32_t before = newest_relay_flow(r);
    for_each_guest(g, r)
        guest_finish(g, 2 * GUEST_BLOCKS);
    if (!sim_run_until(r->world, have_finished, r, PROGRESS_NS)) {
        const struct guest *g = find_unfinished(r);
        cluster_fail(r->cluster, "liveness: %s at %s makes no progress after the last fault",
                     g->host, address_of(g, g->active->frontend));
    }
    return newest_relay_flow(r) <= before;
}

void guests_finish(struct trial *r)
{
    if (!r->guests)
        return;
    write_and_verify(r);
    uint64_t calm_ns = max_u64(r->guests->outages_end_ns, sim_now(r->world));
    if (!r->cluster->broken)
        sim_run_for(r->world, calm_ns - sim_now(r->world));
    while (!r->cluster->broken && !write_and_verify(r))
        if (sim_now(r->world) > calm_ns + PROGRESS_NS)
            cluster_fail(r->cluster, "liveness: relay connections are replaced without a fault");
    for_each_guest(g, r)
        guest_stop(g);
}

void guests_fill_result(const struct trial *r, struct run_result *ret)
{
    if (!r->guests)
        return;
    for_each_guest(g, r) {
        ret->writes += g->n_writes;
        ret->reads += g->n_reads;
    }
}
