/* SPDX-License-Identifier: Apache-2.0 */
/* Makes the daemons of tests/sim/cluster.h the nodes of a managed cluster. Each gets a failure
 * domain, an address book of its own, and an address that may change. */
#include <stdio.h>

#include "base/proto/disk_class.h"
#include "base/rpc/principal.h"
#include "manager/manager.h"
#include "nbdserver/service/sockets.h"
#include "replica/shard/shard.h"
#include "tests/sim/managed/managed.h"

#define SPARE_MACHINES 2u

void daemon_attach_guests(struct daemon *d)
{
    struct attachment_socket *socket;
    struct export_name name = {.volume = "guests", .group = d->sim->guests->id};
    int err = attachment_socket_open(d->frontend->first_service, d->frontend->guests_address, &name,
                                     &socket);
    assert(err == 0);
}

static void on_listening(void *user, const char *host, struct sim_reactor *first)
{
    struct managed *s = ((struct trial *)user)->managed;
    struct daemon *d = daemon_of_host(s, host);
    if (d->machine) {
        d->machine->replaced = false;
        d->node.identity = d->machine->identity;
        TEXT_SET(d->node.name, d->machine->name);
        for (unsigned i = 0; witness_only(d) && i < cluster_n_shards(s->cluster); i++)
            TEXT_SET(peek_replica(&d->machine->shard_at[i])->drive.disk_class, DISK_CLASS_WITNESS);
    }
    if (s->guests && d->node.role == ROLE_FRONTEND)
        daemon_attach_guests(d);
    discovery_start(sim_reactor_io(first), d->book, &d->node, NULL);
    sim_wake(first);
}

static void on_went_back(void *user, struct machine *n)
{
    struct managed *s = ((struct trial *)user)->managed;
    struct daemon *d = daemon_of_host(s, n->host);
    if (!d->has_image && !s->cluster->may_have_forgotten(user, n))
        managed_fail(s, "%s has forgotten nothing, but failed the check of a stamp", d->host);
    if (!d->has_image)
        s->lost_disk = d->node.identity;
    s->lost_to_damage |= !d->has_image;
    s->may_have_orphans = true;
    d->has_image = false;
    daemon_crash(d, SIM_KILL, NS_PER_MS);
}

void daemon_new_address(struct daemon *d)
{
    unsigned number = ++d->sim->n_addresses;
    snprintf(d->node.address, ADDRESS_MAX_BYTES, "%s.%u:7000", d->host, number);
    if (d->machine) {
        TEXT_SET(d->machine->address, d->node.address);
        return;
    }
    snprintf(d->node.client_address, ADDRESS_MAX_BYTES, "%s.%u:10809", d->host, number);
    TEXT_SET(d->frontend->status_address, d->node.address);
    TEXT_SET(d->frontend->nbd_address, d->node.client_address);
}

/* With keys, a daemon serves only after half of the hosts have answered it (trust.md). */
static void record_host(struct managed *s, const struct daemon *d)
{
    struct node key = principal_make(
        d->node.host, d->node.role == ROLE_MANAGER ? PRINCIPAL_MANAGER : PRINCIPAL_STORAGE,
        &(struct pki_digest){{'k', (uint8_t)d->host_number}});
    TEXT_SET(key.host, key.name);
    key.principal.expires_s = PRINCIPAL_TIME_MAX_S - 1;
    book_take(s->daemon[0].book, &key, BOOK_VERIFIED);
}

static struct daemon *add(struct managed *s, enum node_role role, unsigned index, unsigned host)
{
    assert(s->n_daemons < DAEMONS_MAX);
    struct daemon *d = &s->daemon[s->n_daemons++];
    struct node known;
    *d = (struct daemon){.sim = s,
                         .index = index,
                         .host = fault_host(s->trial.faults, index),
                         .host_number = host,
                         .book = book_new(&s->cluster->id),
                         .node = {.role = role, .level_min = LEVEL_MIN, .level_max = LEVEL_MAX}};
    snprintf(d->node.host, sizeof d->node.host, "host%u", host);
    if (s->has_keys)
        record_host(s, d);
    /* A join gives the daemon a manager's book. */
    book_merge_settings(d->book,
                        &(struct cluster_settings){.level = book_settings(s->cluster->book).level});
    for (uint32_t i = 0; book_get(s->daemon[0].book, i, &known); i++)
        book_merge(d->book, &known);
    return d;
}

static void add_frontend(struct managed *s, struct frontend *f, enum node_role role, unsigned host)
{
    struct daemon *d = add(s, role, s->cluster->n_nodes + f->index, host);
    if (role == ROLE_MANAGER) {
        snprintf(f->host, sizeof f->host, "mgr%u", host + 1);
        f->manager_node = &d->node;
    }
    d->frontend = f;
    d->node.identity = f->identity;
    TEXT_SET(d->node.name, f->host);
    f->book = d->book;
    daemon_new_address(d);
    cluster_start_frontend(f);
}

struct daemon *daemon_add_disk(struct managed *s, unsigned host)
{
    struct machine *n = s->cluster->node;
    while (!n->absent)
        if (++n == s->cluster->node + s->cluster->n_nodes)
            return NULL;
    struct daemon *d = add(s, ROLE_REPLICA, n->index, host);
    d->machine = n;
    n->book = d->book;
    snprintf(d->node.name, sizeof d->node.name, "%s-disk%u", d->host, n->disks + 1);
    TEXT_SET(n->name, d->node.name);
    managed_tell(s, "%s is added to %s", n->name, d->node.host);
    daemon_new_address(d);
    cluster_reset_room(n);
    cluster_new_disk(n);
    d->node.identity = n->identity;
    while (n->formatting && !s->cluster->broken)
        sim_step(s->world);
    return d;
}

/* EXEMPT(no_place) */
void daemon_replace_disk(struct daemon *d)
{
    struct managed *s = d->sim;
    managed_tell(s, "%s is destroyed", d->node.name);
    s->lost_to_damage |= d->machine->refused;
    checks_damage(s->trial.checks, d->index);
    cluster_lose_disk(d->machine);
    faults_new_disk(s->trial.faults, d->machine);
    d->machine = NULL;
    d->destroyed = true;
    s->lost_disk = s->destroyed_disk = d->node.identity;
    daemon_add_disk(s, d->host_number);
}

void daemons_start(struct managed *s, bool for_guests)
{
    unsigned n_managers = (unsigned)pick(s, 1, 3),
             n_disks = (unsigned)pick(s, 3, s->has_witnesses ? 4 : 6);
    if (s->tight)
        n_disks = s->tight == TIGHT_EQUAL_DISK ? 3 : 4;
    unsigned n_frontends = for_guests ? SIM_FRONTENDS : (unsigned)pick(s, 2, 3);
    /* Every real host has a front end, so a lasting cut between two hosts leaves a third (C11). */
    if (s->has_lasting_faults)
        n_frontends = 3;
    struct cluster *c = cluster_new_empty(s->world, s->options->seed, &s->trial.scale.sizes,
                                          n_disks + SPARE_MACHINES, n_frontends + n_managers);
    s->cluster = s->trial.cluster = c;
    c->user = &s->trial;
    c->on_listening = on_listening;
    c->on_went_back = on_went_back;
    /* With keys and a single manager, the status would always advise a second one. */
    s->has_keys = n_managers > 1;
    checker_start(s);
    for (unsigned i = 0; i < n_managers; i++)
        add_frontend(s, &c->frontend[n_frontends + i], ROLE_MANAGER, i);
    for (unsigned i = 0; i < n_frontends; i++)
        add_frontend(s, &c->frontend[i], ROLE_FRONTEND, i);
    for (unsigned i = 0; i < n_disks; i++)
        daemon_add_disk(s, i);
}

static void on_return(void *user)
{
    struct daemon *d = user;
    if (!d->destroyed && sim_now(d->sim->world) >= d->returns_ns)
        faults_revive(d->sim->trial.faults, d->index);
}

void daemon_crash(struct daemon *d, enum sim_crash how, uint64_t outage_ns)
{
    if (d->destroyed)
        return;
    managed_tell(d->sim, "%s %s, back in %.3f s", d->host,
                 how == SIM_KILL ? "is killed" : "loses power", (double)outage_ns / 1e9);
    if (d->machine)
        cluster_crash_node(d->machine, how);
    else
        cluster_crash_frontend(d->frontend, how);
    d->returns_ns = sim_now(d->sim->world) + outage_ns;
    sim_at(d->sim->world, d->returns_ns, on_return, d);
}

struct daemon *daemon_draw(struct managed *s, enum node_role role)
{
    for (;;) {
        struct daemon *d = &s->daemon[pick(s, 0, s->n_daemons - 1)];
        if (d->node.role == role && !d->destroyed)
            return d;
    }
}

struct daemon *daemon_leader(struct managed *s)
{
    for_each_daemon(d, s)
        if (d->frontend && d->frontend->manager && !d->frontend->paused &&
            manager_leads(d->frontend->manager))
            return d;
    return daemon_draw(s, ROLE_MANAGER);
}

struct daemon *daemon_of_member(struct managed *s, const struct uuid *member)
{
    for_each_daemon(d, s)
        if (!d->destroyed && uuid_same_disk(&d->node.identity, member))
            return d;
    return NULL;
}

struct daemon *daemon_of_host(struct managed *s, const char *host)
{
    for_each_daemon(d, s)
        if (!d->destroyed && strcmp(d->host, host) == 0)
            return d;
    return NULL;
}

bool daemon_is_in_cluster(const struct daemon *d)
{
    struct node n;
    return !d->destroyed &&
           !(book_find(d->sim->daemon->book, &d->node.identity, &n) && (n.flags & NODE_REMOVED));
}

void daemons_end_outages(struct managed *s)
{
    managed_tell(s, "all outages end");
    s->trap = (struct trap){0};
    faults_end_outages(&s->trial);
}
