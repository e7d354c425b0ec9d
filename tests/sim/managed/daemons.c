/* SPDX-License-Identifier: Apache-2.0 */
/* The daemons of a managed cluster. This file takes the place of their main() functions. */
#include <stdio.h>

#include "manager/manager.h"
#include "nbdserver/service/service.h"
#include "replica/replica.h"
#include "replica/store/disk/superblock.h"
#include "tests/sim/managed/managed.h"

#define MIB (UINT64_C(1) << 20)
#define ARENA_BYTES (256 * MIB)
#define WAL_BYTES (4 * MIB)
#define EXTENT_BYTES (256 * MIB)
#define EXTENTS_MAX 4u

/* ---- replicas ---- */

static struct dev *open_device(struct daemon *d, const char *name)
{
    struct dev *dev;
    int err = sim_dev_open(d->process, sim_dir_find(d->dir, name), &dev);
    assert(err == 0);
    return dev;
}

static struct store_devices open_devices(struct daemon *d, uint32_t n_extents)
{
    struct dev **extents = calloc_must(n_extents, sizeof(struct dev *));
    struct store_devices devices = {
        .dir = sim_dir_open(d->process, d->dir), .extents = extents, .n_extents = n_extents};
    devices.superblock = open_device(d, "superblock");
    devices.wal = open_device(d, "wal");
    devices.meta = open_device(d, "meta");
    for (uint32_t i = 0; i < n_extents; i++) {
        char name[32];
        snprintf(name, sizeof name, "extents/%05u", i);
        extents[i] = open_device(d, name);
    }
    return devices;
}

static void on_formatted(void *user, int err)
{
    assert(err == 0);
    *(bool *)user = true;
}

static void format_disk(struct daemon *d)
{
    struct sim_world *w = d->sim->world;
    struct superblock sb = {.cluster = d->sim->cluster,
                            .identity = d->node.identity,
                            .generation = 1,
                            .shard_count = 1,
                            .n_extents = 1,
                            .wal_bytes = WAL_BYTES,
                            .extent_bytes = EXTENT_BYTES,
                            .capacity_bytes = EXTENTS_MAX * EXTENT_BYTES,
                            .meta = {.group_pages = 2 * VOLUMES_MAX,
                                     .bitmap_pages = 2 * EXTENTS_MAX,
                                     .region_pages = 16}};
    bool done = false;
    TEXT_SET(sb.name, d->node.name);
    memcpy(sb.salt, sb.identity.b, sizeof sb.salt);
    d->dir = sim_dir_new(w, d->host, 2 * sb.capacity_bytes);
    sim_disk_new(w, d->dir, "superblock", SUPERBLOCK_BYTES);
    sim_disk_new(w, d->dir, "wal", WAL_BYTES);
    sim_disk_new(w, d->dir, "meta", meta_bytes(&sb.meta));
    sim_disk_new_sparse(w, d->dir, "extents/00000", EXTENT_BYTES);
    d->process = sim_reactor_new(w, d->host, ARENA_BYTES);
    struct store_devices devices = open_devices(d, 1);
    store_format(sim_reactor_io(d->process), &devices, &sb, on_formatted, &done);
    managed_wait(d->sim, &done, 60 * NS_PER_S);
    sim_reactor_crash(d->process, SIM_KILL);
    d->process = NULL;
}

static void on_ready(void *user, int err, const char *why)
{
    struct daemon *d = user;
    if (err)
        managed_fail(d->sim, "%s cannot start: %s (%s)", d->host, why, strerror(-err));
    else if (d->process)
        d->discovery = discovery_start(sim_reactor_io(d->process), d->book, &d->node, NULL);
}

static void on_fatal(void *user, int err, const char *what)
{
    struct daemon *d = user;
    managed_fail(d->sim, "%s has stopped: %s (%s)", d->host, what, strerror(-err));
}

static void restart(void *user)
{
    daemon_crash(user, SIM_KILL, NS_PER_MS);
}

static void on_went_back(void *user)
{
    struct daemon *d = user;
    if (!d->has_image)
        managed_fail(d->sim, "%s has forgotten nothing, but failed the check of a stamp", d->host);
    d->has_image = false;
    sim_at(d->sim->world, sim_now(d->sim->world), restart, d);
}

static int open_replica(struct daemon *d)
{
    static uint8_t image[SUPERBLOCK_BYTES];
    struct superblock sb;
    /* No write of the previous process lands after the lock is granted. */
    sim_dev_close(open_device(d, "superblock"));
    sim_disk_peek(sim_dir_find(d->dir, "superblock"), 0, image, sizeof image);
    if (superblock_pick(image, &sb))
        return -EBADMSG;
    d->node.identity = sb.identity;
    TEXT_SET(d->node.name, sb.name);
    struct replica_options o = {.book = d->book,
                                .superblock = &sb,
                                .listen_address = d->node.address,
                                .devices = open_devices(d, sb.n_extents),
                                .store = {.overlay_bytes = 2 * MIB,
                                          .map_cache_bytes = MIB,
                                          .checkpoint_idle_ns = 5 * NS_PER_S}};
    struct replica_callbacks cb = {
        .on_ready = on_ready, .on_fatal = on_fatal, .on_went_back = on_went_back, .user = d};
    return replica_open(sim_reactor_io(d->process), &o, &cb, &d->replica);
}

/* ---- front ends and managers ---- */

static int open_frontend(struct daemon *d)
{
    struct service_options o = {.book = d->book,
                                .name = d->node.name,
                                .identity = d->node.identity,
                                .payload_limit_bytes = 64 * MIB};
    d->service = calloc_must(1, sizeof *d->service);
    service_init(d->service, sim_reactor_io(d->process), &o, &(struct service_callbacks){0});
    int err = service_listen(d->service, d->node.client_address);
    if (d->sim->guests)
        managed_guests_attach(d);
    snprintf(d->local_address, sizeof d->local_address, "unix:%s", d->host);
    err = err ? err : service_listen(d->service, d->local_address);
    return err ? err : service_listen_status(d->service, d->node.address);
}

static int open_manager(struct daemon *d)
{
    struct manager_options o = {.book = d->book,
                                .self = d->node,
                                .timing = {.order_ns = 3 * NS_PER_S,
                                           .request_ns = 8 * NS_PER_S,
                                           .reopen_ns = 5 * NS_PER_S,
                                           .stamps_ns = 30 * NS_PER_S}};
    return manager_open(sim_reactor_io(d->process), &o, &d->manager);
}

/* ---- all daemons ---- */

void daemon_new_address(struct daemon *d)
{
    char name[sizeof d->host + 12];
    snprintf(name, sizeof name, "%s.%u", d->host, d->n_starts);
    snprintf(d->node.address, ADDRESS_MAX_BYTES, "%s:7000", name);
    if (d->node.role != ROLE_REPLICA)
        snprintf(d->node.client_address, ADDRESS_MAX_BYTES, "%s:10809", name);
}

struct daemon *daemon_add(struct managed *s, enum node_role role, unsigned host)
{
    struct daemon *d = &s->daemon[s->n_daemons];
    struct node known;
    assert(s->n_daemons < DAEMONS_MAX);
    *d = (struct daemon){.sim = s,
                         .host_number = host,
                         .book = book_new(&s->cluster),
                         .node = {.role = role, .level_min = LEVEL_MIN, .level_max = LEVEL_MIN}};
    snprintf(d->host, sizeof d->host, "%s%u",
             role == ROLE_REPLICA   ? "disk"
             : role == ROLE_MANAGER ? "mgr"
                                    : "fe",
             s->n_daemons % 100);
    snprintf(d->node.host, sizeof d->node.host, "host%u", host);
    TEXT_SET(d->node.name, d->host);
    for (unsigned i = 0; i < sizeof d->node.identity.b; i++)
        d->node.identity.b[i] = (uint8_t)sim_rand(s->world);
    daemon_new_address(d);
    /* A join gives the daemon a manager's book. */
    for (uint32_t i = 0; book_get(s->daemon[0].book, i, &known); i++)
        book_merge(d->book, &known);
    if (role == ROLE_REPLICA)
        format_disk(d);
    s->n_daemons++;
    return d;
}

void daemon_start(struct daemon *d)
{
    assert(!d->process && !d->destroyed);
    d->sim->result->restarts += d->n_starts++ > 0;
    d->process = sim_reactor_new(d->sim->world, d->host, ARENA_BYTES);
    int err = d->node.role == ROLE_REPLICA   ? open_replica(d)
              : d->node.role == ROLE_MANAGER ? open_manager(d)
                                             : open_frontend(d);
    if (err || d->node.role != ROLE_REPLICA)
        on_ready(d, err, "it cannot open");
    sim_wake(d->process);
}

static void on_return(void *user)
{
    struct daemon *d = user;
    if (d->destroyed || sim_now(d->sim->world) < d->returns_ns || (d->process && !d->paused))
        return;
    managed_tell(d->sim, "%s returns", d->host);
    if (d->paused)
        sim_resume(d->process);
    else
        daemon_start(d);
    d->paused = false;
}

static void return_after(struct daemon *d, uint64_t outage_ns)
{
    d->returns_ns = sim_now(d->sim->world) + outage_ns;
    sim_at(d->sim->world, d->returns_ns, on_return, d);
}

void daemon_crash(struct daemon *d, enum sim_crash how, uint64_t outage_ns)
{
    if (d->process) {
        managed_tell(d->sim, "%s %s", d->host, how == SIM_KILL ? "is killed" : "loses power");
        sim_reactor_crash(d->process, how);
    }
    d->process = NULL;
    d->discovery = NULL;
    d->paused = false;
    return_after(d, outage_ns);
}

void daemon_pause(struct daemon *d, uint64_t outage_ns)
{
    if (!d->process || d->paused)
        return;
    managed_tell(d->sim, "%s is paused", d->host);
    sim_pause(d->process);
    d->paused = true;
    return_after(d, outage_ns);
}

struct daemon *daemon_draw(struct managed *s, enum node_role role)
{
    for (;;) {
        struct daemon *d = &s->daemon[draw(s, 0, s->n_daemons - 1)];
        if (d->node.role == role && !d->destroyed)
            return d;
    }
}

struct daemon *daemon_leader(struct managed *s)
{
    for_each_daemon(d, s)
        if (d->manager && d->process && !d->paused && manager_leads(d->manager))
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

void daemons_end_outages(struct managed *s)
{
    managed_tell(s, "all outages end");
    s->trap = (struct trap){0};
    for_each_daemon(d, s) {
        return_after(d, 0);
        for (struct daemon *other = s->daemon; other < d; other++)
            sim_heal(s->world, d->host, other->host);
    }
}
