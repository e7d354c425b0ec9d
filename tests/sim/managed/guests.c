/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A local and a remote guest (workload/guest.h) on a volume of their own, and the faults of the
 * path from a client to the holder. Volumes open on demand in this mode, so the holder follows the
 * local guest (C8).
 */
#include <stdio.h>

#include "nbdserver/service/sockets.h"
#include "tests/sim/managed/managed.h"
#include "tests/sim/workload/client_host.h"
#include "tests/sim/workload/guest.h"

#define PROGRESS_S 60u
#define HANDOVER_S 20u

struct managed_guests {
    struct group *group;
    struct guest guest[2]; /* The first is local. */
    unsigned n;
    struct daemon *frontend[DAEMONS_MAX];
    unsigned n_frontends;
    struct client_host host; /* Its number is n_frontends. */
};

static struct managed_guests *all_of(const struct guest *g)
{
    const struct managed *s = g->user;
    return s->guests;
}

static const char *address_of(const struct guest *g, unsigned frontend)
{
    const struct daemon *d = all_of(g)->frontend[frontend];
    if (!d)
        return all_of(g)->host.address;
    return g->is_local ? d->guests_address : d->node.client_address;
}

static uint64_t epoch_of(const struct guest *g, unsigned frontend)
{
    const struct daemon *d = all_of(g)->frontend[frontend];
    if (!d)
        return all_of(g)->host.process ? all_of(g)->host.n_starts : 0;
    return g->is_local && d->process ? d->n_starts : 0;
}

static void on_tell(const struct guest *g, const char *text)
{
    managed_tell(g->user, "%s", text);
}

static void on_fail(const struct guest *g, const char *text)
{
    managed_fail(g->user, "%s", text);
}

void managed_guests_attach(struct daemon *d)
{
    struct attachment_socket *socket;
    snprintf(d->guests_address, sizeof d->guests_address, "unix:%s/guests", d->host);
    int err = attachment_socket_open(d->service, d->guests_address, &d->sim->guests->host.attached,
                                     &socket);
    assert(err == 0);
}

void managed_guests_start(struct managed *s)
{
    static const struct guest_handler handler = {address_of, epoch_of, on_tell, on_fail};
    struct user_volume *v = &s->volume[s->n_volumes++];
    v->has_guests = true;
    managed_wait(s, NULL, 2 * NS_PER_S); /* The manager must have heard of all disks. */
    if (!operator_ask(s,
                      json_pack("{ss si}", "name", "guests", "size_bytes",
                                (int)((256 + (v - s->volume)) * BLOCK_SIZE)),
                      "POST /v1/volumes")) {
        managed_fail(s, "the volume of the guests cannot be created");
        return;
    }
    struct managed_guests *all = s->guests = calloc_must(1, sizeof *all);
    all->group = v->group;
    for_each_daemon(d, s)
        if (d->node.role == ROLE_FRONTEND)
            all->frontend[all->n_frontends++] = d;
    client_host_start(&all->host, s->world, s->daemon->book, CLIENT_HOSTS);
    client_host_attach(&all->host,
                       &(struct export_name){.volume = "guests", .group = v->group->id});
    for (unsigned i = 0; i < all->n_frontends; i++)
        managed_guests_attach(all->frontend[i]);
    all->n = (unsigned)draw(s, 1, 2);
    for (unsigned i = 0; i < all->n; i++) {
        struct guest *g = &all->guest[i];
        *g = (struct guest){.handler = &handler,
                            .user = s,
                            .export_name = "guests",
                            .is_local = i == 0,
                            .n_frontends = all->n_frontends + (i == 0),
                            .first_block = WRITES_MAX + i * GUEST_BLOCKS,
                            .trim_bytes = BLOCK_SIZE,
                            .think_ns = 400 * NS_PER_MS,
                            .lease_ns = LEASE_DEFAULT_MS * NS_PER_MS,
                            .rng.state = sim_rand(s->world)};
        snprintf(g->host, sizeof g->host, "guest%u", i % 100);
        guest_start(g, s->world);
    }
}

/* ---- faults ---- */

struct delay {
    struct sim_world *world;
    uint32_t flow;
};

static void on_delay_over(void *user)
{
    const struct delay *d = user;
    sim_flow_release(d->world, d->flow, 100 * NS_PER_MS);
}

static void delay_flow(struct managed *s, uint32_t flow, const char *sender, uint64_t ns)
{
    struct delay *d = calloc_must(1, sizeof *d);
    *d = (struct delay){s->world, flow};
    s->result->faults[FAULT_DELAYED_FLOW]++;
    managed_tell(s, "the requests of %s on connection %u are delayed by %.3f s", sender, flow / 2,
                 (double)ns / 1e9);
    sim_flow_delay(s->world, flow);
    sim_at(s->world, sim_now(s->world) + ns, on_delay_over, d);
}

void managed_guests_fault(struct managed *s)
{
    struct managed_guests *all = s->guests;
    const struct guest *g = &all->guest[draw(s, 0, all->n - 1)];
    struct daemon *d = all->frontend[g->active->frontend];
    const char *host = d ? d->host : all->host.name;
    uint64_t ns = fault_draw_log(&s->rng, NS_PER_S / 2, 8 * NS_PER_S);
    s->delays_end_ns = max_u64(s->delays_end_ns, sim_now(s->world) + ns);
    if (chance(s, 4)) {
        s->result->faults[FAULT_GUEST_FRONTEND]++;
        if (d)
            daemon_pause(d, ns);
        else
            managed_tell(s, "%s %s", host, client_host_disturb(&all->host, &s->rng, ns));
        return;
    }
    if (!g->is_local && guest_flow(g) && chance(s, 2))
        delay_flow(s, guest_flow(g), g->host, ns);
    for (unsigned i = 0; i < all->n_frontends; i++) {
        const char *holder = all->frontend[i]->node.client_address;
        for (uint32_t flow = 0; (flow = sim_flow_next(s->world, host, holder, flow));)
            if (chance(s, 2))
                delay_flow(s, flow, host, ns);
    }
}

/* ---- the end ---- */

static void write_and_verify(struct managed *s, struct guest *g)
{
    guest_finish(g, 1);
    for (unsigned i = 0; i < 4 * PROGRESS_S && !guest_has_finished(g); i++)
        managed_wait(s, NULL, NS_PER_S / 4);
    if (!guest_has_finished(g))
        managed_fail(s, "%s at %s makes no progress after the last fault", g->host,
                     address_of(g, g->active->frontend));
}

static bool holds(const struct managed_guests *all, unsigned frontend)
{
    struct volume *v = service_find_group(all->frontend[frontend]->service, all->group->id);
    return v && volume_has_lease(v);
}

static void check_holder_follows(struct managed *s, struct guest *g)
{
    managed_keepalive(s);
    write_and_verify(s, g);
    unsigned target = holds(s->guests, 0);
    guest_finish(g, UINT32_MAX);
    guest_migrate(g, target);
    for (unsigned i = 0; i < HANDOVER_S && !holds(s->guests, target); i++)
        managed_wait(s, NULL, NS_PER_S);
    if (!holds(s->guests, target))
        managed_fail(s, "the holder does not follow %s to %s", g->host, address_of(g, target));
    write_and_verify(s, g);
}

void managed_guests_finish(struct managed *s)
{
    struct managed_guests *all = s->guests;
    for (unsigned i = all->n; i-- > 0;) {
        struct guest *g = &all->guest[i];
        write_and_verify(s, g);
        if (g->is_local && !s->result->failed)
            check_holder_follows(s, g);
        guest_stop(g);
        s->result->writes += g->n_writes;
        s->result->reads += g->n_reads;
    }
}
