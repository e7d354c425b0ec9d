/* SPDX-License-Identifier: Apache-2.0 */
/* See guests.h. The front ends of the storage hosts have the first numbers, and those of the client
 * hosts follow. */
#include "tests/sim/faults/guests.h"

#include <stdio.h>

#include "base/util/must.h"
#include "base/util/text.h"
#include "tests/sim/checks/model.h"
#include "tests/sim/workload/client_host.h"
#include "tests/sim/workload/guest.h"

#define GUESTS_MAX 3u
#define CLIENT_HOSTS 2u
#define FRONTENDS (SIM_FRONTENDS + CLIENT_HOSTS)
#define POLL_NS (5 * NS_PER_MS)
#define STAGE_NS (2 * NS_PER_S)
#define HANDOVER_S 20u
#define RECONNECT_NS 20000u
#define PROGRESS_NS (60 * NS_PER_S)
/* The holder starts at most 4 GiB of a trim at a time, in aligned parts. */
#define LONG_TRIM_BYTES (4096 * SIM_MIB - BLOCK_SIZE)

enum stage {
    NO_SCENE,
    AT_OLD_HOLDER,
    AT_NEW_HOLDER,
    WRITES_DELAYED,
    BACK_AT_OLD_HOLDER,
    FORWARDED
};

/* See advance_scene(). */
struct ticket_scene {
    enum stage stage;
    uint64_t since_ns, n_writes; /* At the start of the stage. */
    unsigned old_holder;
};

struct guests {
    struct ticket_scene scene;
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
    return g->is_local ? f->guests_address : f->nbd_address;
}

/* C6: a local client stays for the life of its front end, and a remote client for the session. */
static uint64_t generation_of(const struct guest *g, unsigned frontend)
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

/* Returns the next open relay connection between two front ends, as sim_flow_next() does. */
static uint32_t next_relay_flow(const struct trial *r, unsigned from, unsigned to, uint32_t after)
{
    return sim_flow_next(r->world, host_of(r, from), r->cluster->frontend[to].nbd_address, after);
}

static uint32_t newest_relay_flow(const struct trial *r)
{
    uint32_t newest = 0;
    for (unsigned from = 0; from < FRONTENDS; from++)
        for (unsigned to = 0; to < SIM_FRONTENDS; to++)
            for (uint32_t flow; (flow = next_relay_flow(r, from, to, newest));)
                newest = flow;
    return newest;
}

static uint64_t draw_outage(struct faults *f, struct fault_rng *g)
{
    struct trial *r = f->run;
    uint64_t lease_ns = r->cluster->lease_ms * NS_PER_MS;
    uint64_t ns =
        fault_draw_log(g, lease_ns / 8, fault_chance(g, 64) ? 30 * NS_PER_S : 8 * lease_ns);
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
    fault_later_always(a->faults, a->x, release_flow, flow, 0, 0);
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
    fault_later_always(f, ns, release_flow, flow ^ replies, 0, fault_draw(g, 0, 20 * NS_PER_MS));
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
        for (uint32_t flow = 0; (flow = next_relay_flow(r, guest->active->frontend, i, flow));) {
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
    bool runs = h->process && !h->is_suspended;
    const char *what = client_host_disturb(h, runs && fault_chance(g, 4), ns);
    fault_say(f, "%s %s for %.3f s", h->name, what, (double)ns / 1e9);
    return true;
}

/* Releases flow a when front end b has a later session than x. */
static void release_in_next_session(struct fault_action *a)
{
    struct trial *r = a->faults->run;
    if (r->faults_over || r->cluster->frontend[a->b].session > a->x)
        fault_later_always(a->faults, 0, release_flow, a->a, 0, POLL_NS);
    else
        fault_later_always(a->faults, POLL_NS, release_in_next_session, a->a, a->b, a->x);
}

static void cut_from_replicas(struct faults *f, unsigned frontend, uint64_t ns)
{
    const struct cluster *c = f->run->cluster;
    fault_say(f, "%s is cut from the replicas for %.3f s", host_of(f->run, frontend),
              (double)ns / 1e9);
    for (unsigned i = 0; i < c->n_nodes; i++)
        faults_cut(f, c->n_nodes + frontend, i, ns);
}

/* A short cut only stalls the writes. After a longer one, the holder does not learn of its
 * successor, and the requests of its relay connections may arrive when it has the volume again. */
static bool depose(struct faults *f, struct fault_rng *g, unsigned forwarder)
{
    struct trial *r = f->run;
    const struct frontend *holder =
        cluster_serving(r->cluster, fault_draw(g, 0, SIM_FRONTENDS - 1));
    if (!holder || holder->index >= SIM_FRONTENDS) /* The guests know only the first ones. */
        return false;
    uint64_t ns = draw_outage(f, g);
    cut_from_replicas(f, holder->index, ns);
    if (ns < 2 * NS_PER_MS * r->cluster->lease_ms)
        return true;
    for (uint32_t flow = 0; (flow = next_relay_flow(r, forwarder, holder->index, flow));) {
        sim_flow_delay(r->world, flow);
        fault_later_always(f, POLL_NS, release_in_next_session, flow, holder->index,
                           holder->session);
    }
    return true;
}

/* ---- the ticket of a deposed holder (C4) ---- */

static void release_after_stage(struct fault_action *a)
{
    enum stage stage = a->faults->run->guests->scene.stage;
    if (stage == NO_SCENE || stage > a->b)
        release_flow(a);
    else
        fault_later_always(a->faults, POLL_NS, release_after_stage, a->a, a->b, a->x);
}

static void delay_through_stage(struct faults *f, unsigned from, unsigned to, bool replies,
                                enum stage last)
{
    for (uint32_t flow = 0; (flow = next_relay_flow(f->run, from, to, flow));) {
        sim_flow_delay(f->run->world, flow ^ replies);
        fault_later_always(f, POLL_NS, release_after_stage, flow ^ replies, last, POLL_NS);
    }
}

/*
 * One client host has found the new holder, and the guest leaves delayed writes there. It then
 * connects through the other client host, which still uses the old holder, so the barrier runs at
 * the wrong front end. Returns true when the present stage is complete.
 */
static bool advance_scene(struct faults *f, struct ticket_scene *s, struct guest *g)
{
    const unsigned stale = SIM_FRONTENDS, informed = stale + 1;
    struct trial *r = f->run;
    const struct frontend *holder = cluster_serving(r->cluster, 0);
    bool has_written = g->n_writes > s->n_writes;
    switch (s->stage) {
    case AT_OLD_HOLDER:
        if (!has_written || !holder || holder->index >= SIM_FRONTENDS)
            return false;
        s->old_holder = holder->index;
        cut_from_replicas(f, s->old_holder, 4 * g->lease_ns + NS_PER_S / 2);
        delay_through_stage(f, stale, s->old_holder, true, BACK_AT_OLD_HOLDER);
        guest_pin(g, informed);
        return true;
    case AT_NEW_HOLDER:
        sim_break(r->world, host_of(r, informed), host_of(r, s->old_holder));
        if (has_written)
            delay_through_stage(f, informed, 1 - s->old_holder, false, FORWARDED);
        return has_written;
    case WRITES_DELAYED:
        if (sim_now(r->world) - s->since_ns < 2 * g->think_ns)
            return false;
        guest_pin(g, stale);
        return true;
    case BACK_AT_OLD_HOLDER:
        return g->active->nbd.state == NBD_CLIENT_READY;
    default:
        return has_written;
    }
}

static void enter_stage(struct trial *r, enum stage stage)
{
    r->guests->scene.stage = stage;
    r->guests->scene.since_ns = sim_now(r->world);
    r->guests->scene.n_writes = r->guests->guest->n_writes;
}

static void poll_scene(struct fault_action *a)
{
    struct trial *r = a->faults->run;
    struct ticket_scene *s = &r->guests->scene;
    if (r->faults_over || sim_now(r->world) - s->since_ns > (r->managed ? 4 * STAGE_NS : STAGE_NS))
        s->stage = NO_SCENE;
    else if (advance_scene(a->faults, s, r->guests->guest))
        enter_stage(r, s->stage == FORWARDED ? NO_SCENE : s->stage + 1);
    if (s->stage == NO_SCENE)
        guest_unpin(r->guests->guest);
    else
        fault_later_always(a->faults, POLL_NS, poll_scene, 0, 0, 0);
}

static bool begin_scene(struct faults *f)
{
    struct guest *g = f->run->guests->guest;
    if (!g->is_local)
        return false;
    fault_say(f, "%s is led to a deposed holder", g->host);
    guest_pin(g, SIM_FRONTENDS);
    enter_stage(f->run, AT_OLD_HOLDER);
    fault_later_always(f, POLL_NS, poll_scene, 0, 0, 0);
    return true;
}

/* ---- the course of a run ---- */

bool guests_apply_fault(struct faults *f, enum fault kind, struct fault_rng *g)
{
    const struct guests *all = f->run->guests;
    const struct guest *guest = &all->guest[fault_draw(g, 0, all->n - 1)];
    if (all->scene.stage != NO_SCENE)
        return false;
    if (kind == FAULT_STALE_TICKET)
        return begin_scene(f);
    if (kind == FAULT_DELAYED_FLOW)
        return delay_path(f, g, guest);
    return kind == FAULT_DEPOSED_HOLDER ? depose(f, g, guest->active->frontend)
                                        : suspend(f, g, guest->active->frontend);
}

void guests_draw(struct faults *f, struct fault_rng *g)
{
    static const struct {
        enum fault kind;
        unsigned weight;
    } kinds[] = {{FAULT_GUEST_FRONTEND, 16},
                 {FAULT_DEPOSED_HOLDER, 30},
                 {FAULT_FRONTEND_KILL, 3},
                 {FAULT_FRONTEND_POWER, 2},
                 {FAULT_PAUSE_FRONTEND, 2},
                 {FAULT_KILL, 2},
                 {FAULT_CUT, 4},
                 {FAULT_RESET, 4},
                 {FAULT_SLOW_DISK, 4},
                 {FAULT_STALE_TICKET, 2}};
    struct scale *s = &f->run->scale;
    memset(f->weight, 0, sizeof f->weight);
    f->total = f->weight[FAULT_DELAYED_FLOW] = 60;
    for (unsigned i = 0; i < ARRAY_LEN(kinds); i++)
        f->total += f->weight[kinds[i].kind] = fault_chance(g, 3) ? 0 : kinds[i].weight;
    s->sizes.lease_ms = fault_chance(g, 8) ? LEASE_DEFAULT_MS : (uint32_t)fault_draw(g, 60, 250);
    s->sizes.forwards = true;
    s->sizes.volume_bytes = SIM_MIB;
    s->sizes.scrub_bytes_per_s = 0;
    s->sizes.unused_bytes = fault_chance(g, 3) ? LONG_TRIM_BYTES + BLOCK_SIZE : 0;
    s->fault_ns = min_u64(80 * NS_PER_MS * s->sizes.lease_ms, 60 * NS_PER_S);
    f->gap_ns = (struct sim_range){NS_PER_MS, s->sizes.lease_ms * NS_PER_MS << fault_draw(g, 0, 1)};
}

void guests_start(struct trial *r, const char *name, uint64_t first_block)
{
    static const struct guest_handler handler = {address_of, generation_of, on_tell, on_fail};
    struct cluster *c = r->cluster;
    if (!c->sizes.forwards || c->broken)
        return;
    struct fault_rng rng = fault_stream(r->faults, UINT64_MAX - 80);
    struct guests *all = r->guests = must_calloc(1, sizeof *all);
    sim_bury(all);
    models_find(checks_models(r->checks), c->focus.group)->on_version = on_version;
    struct export_name attached = {.group = c->focus.group};
    TEXT_SET(attached.volume, name);
    for (unsigned i = 0; i < CLIENT_HOSTS; i++) {
        client_host_start(&all->host[i], r->world, c->frontend->book, i + (r->managed ? 11 : 1));
        client_host_attach(&all->host[i], &attached);
    }
    if (sizes_are_wide(&c->sizes) && !r->managed) /* The first guest then writes to two groups. */
        first_block += CHUNK_BLOCKS - GUEST_BLOCKS / 2;
    /* The barriers of a second guest can hide a barrier that is missing. */
    all->n = fault_chance(&rng, 3) ? (unsigned)fault_draw(&rng, 2, GUESTS_MAX) : 1;
    for (unsigned i = 0; i < all->n; i++) {
        struct guest *g = &all->guest[i];
        *g = (struct guest){.handler = &handler,
                            .user = r,

                            .is_local = !fault_chance(&rng, 4),
                            .first_block = first_block + (uint64_t)i * GUEST_BLOCKS,
                            .trim_bytes =
                                i == 0 && c->sizes.unused_bytes ? LONG_TRIM_BYTES : BLOCK_SIZE,
                            .may_be_coded = c->sizes.codes_others,
                            .lease_ns = c->lease_ms * NS_PER_MS,
                            .rng = fault_stream(r->faults, UINT64_MAX - 81 - i)};
        TEXT_SET(g->export_name, name);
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
        guest_finish(g, r->managed ? 1 : 2 * GUEST_BLOCKS);
    if (!sim_run_until(r->world, have_finished, r, PROGRESS_NS)) {
        const struct guest *g = find_unfinished(r);
        cluster_fail(r->cluster, "liveness: %s at %s makes no progress after the last fault",
                     g->host, address_of(g, g->active->frontend));
    }
    return newest_relay_flow(r) <= before;
}

static bool holds(const struct cluster *c, unsigned frontend)
{
    struct volume *v = peek_volume(&c->frontend[frontend], c->focus.group);
    return v && volume_has_lease(v);
}

static void check_holder_follows(struct trial *r, struct guest *g)
{
    struct cluster *c = r->cluster;
    /* The simulated network has no TCP keepalive to end the connections of a dead standby. */
    sim_reset(r->world, c->frontend[0].host, c->frontend[1].host);
    write_and_verify(r);
    unsigned target = holds(c, 0);
    guest_finish(g, UINT32_MAX);
    guest_migrate(g, target);
    for (unsigned i = 0; i < HANDOVER_S && !holds(c, target); i++)
        sim_run_for(r->world, NS_PER_S);
    if (!holds(c, target))
        cluster_fail(c, "the holder does not follow %s to %s", g->host, address_of(g, target));
    write_and_verify(r);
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
    if (r->managed && r->guests->n == 1 && r->guests->guest->is_local && !r->cluster->broken)
        check_holder_follows(r, r->guests->guest);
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
