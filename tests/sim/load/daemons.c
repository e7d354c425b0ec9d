/* SPDX-License-Identifier: Apache-2.0 */
/* The disks and front ends of the load mode. Each has its own host and the daemon's default
 * options. They share one address book, and no manager runs. */
#include <stdio.h>

#include "base/util/must.h"
#include "nbdserver/service/sockets.h"
#include "replica/store/disk/superblock.h"
#include "tests/sim/load/load.h"

#define ARENA_BYTES (768 * MIB)
#define CREATIONS_MAX 96u

static struct node publish(struct load *l, enum node_role role, const char *prefix, unsigned index)
{
    struct node n = {.identity = {{(uint8_t)(index + 1), (uint8_t)role}},
                     .role = role,
                     .level_min = LEVEL_MIN,
                     .level_max = LEVEL_MAX};
    snprintf(n.name, sizeof n.name, "%s%u", prefix, index);
    snprintf(n.address, sizeof n.address, "%s%u:7000", prefix, index);
    TEXT_SET(n.host, n.name);
    book_publish(l->book, &n);
    return n;
}

void load_await_pending(struct load *l)
{
    if (!LOAD_AWAIT(l, l->n_pending == 0, WAIT_MAX_NS))
        load_fail(l, "a disk does not start, or does not create a volume");
}

/* ---- disks ---- */

static void on_fatal(void *user, int err, const char *what)
{
    struct load_disk *d = user;
    load_fail(d->load, "%s has failed: %s: %s", d->node.name, what, error_text(err));
}

static void on_ready(void *user, int err, const char *why)
{
    struct load_disk *d = user;
    d->load->n_pending--;
    if (err)
        on_fatal(d, err, why);
}

static void on_formatted(void *user, int err)
{
    on_ready(user, err, "it cannot be formatted");
}

static void on_went_back(void *user)
{
    struct load_disk *d = user;
    d->went_back = true;
    if (!d->is_restored)
        load_fail(d->load, "%s has lost nothing, but failed the check of a stamp", d->node.name);
}

static void format_disk(struct load *l, struct load_disk *d)
{
    uint64_t usual_extent_bytes = d->capacity_bytes ? 4 * MIB : 1024 * MIB;
    struct superblock sb = {
        .cluster = *book_cluster(l->book),
        .identity = d->node.identity,
        .generation = 1,
        .shard_count = l->n_shards,
        .n_extents = 1,
        .wal_bytes = l->wal_bytes,
        .extent_bytes = d->extent_bytes ? d->extent_bytes : usual_extent_bytes,
        .capacity_bytes = d->capacity_bytes,
        .meta = {.group_pages = 1024 / l->n_shards, .bitmap_pages = 64, .region_pages = 64}};
    TEXT_SET(sb.name, d->node.name);
    io_random(l->clients, sb.salt, sizeof sb.salt);
    for (unsigned i = 1; i < l->n_shards; i++)
        sb.more_extents[i - 1] = 1;
    d->process = sim_reactor_new(l->world, d->node.host, ARENA_BYTES);
    d->dirs.top = sim_dir_new(l->world, d->node.name, UINT64_MAX);
    sim_disk_new(l->world, d->dirs.top, "superblock", SUPERBLOCK_BYTES);
    for (unsigned i = 0; i < l->n_shards; i++) {
        d->dirs.shard[i] = i == 0 ? d->dirs.top : sim_dir_new(l->world, d->node.name, UINT64_MAX);
        sim_dir_share_drive(d->dirs.shard[i], d->dirs.top);
        daemon_create_shard(l->world, d->dirs.shard[i], &sb);
        l->n_pending++;
        daemon_format_shard(d->process, &d->dirs, i, &sb, on_formatted, d);
    }
}

void load_start_disk(struct load_disk *d)
{
    struct load *l = d->load;
    struct superblock sb;
    d->process = sim_reactor_new(l->world, d->node.host, ARENA_BYTES);
    const char *wrong = daemon_read_superblock(d->process, &d->dirs, &sb);
    assert(!wrong);
    struct replica_options o = {.book = l->book,
                                .superblock = &sb,
                                .listen_address = d->node.address,
                                .tls = sim_tls(l->world),
                                .store = {.overlay_bytes = l->overlay_bytes,
                                          .wal_small_in_flight = 2,
                                          .drive_bytes_per_us = STORE_DRIVE_BYTES_PER_US,
                                          .direct_reads = true}};
    struct replica_callbacks cb = {
        .on_ready = on_ready, .on_fatal = on_fatal, .on_went_back = on_went_back, .user = d};
    l->n_pending++;
    struct sim_reactor *r[SHARDS_MAX] = {d->process};
    for (unsigned i = 1; i < l->n_shards; i++)
        r[i] = sim_reactor_another(d->process, ARENA_BYTES);
    int err = daemon_open_shards(&d->shards, r, &d->dirs, o, &cb);
    assert(err == 0);
}

void load_kill_disk(struct load_disk *d)
{
    sim_reactor_crash(d->process, SIM_KILL);
    d->process = NULL;
}

/* ---- front ends ---- */

static void start_frontend(struct load *l, struct load_frontend *f)
{
    struct service_options o = {.book = l->book,
                                .identity = f->node.identity,
                                .name = f->node.name,
                                .host = f->node.host,
                                .connections_max = LOAD_VOLUMES_MAX,
                                .payload_limit_bytes = 128 * MIB / l->n_threads,
                                .retain_bytes = l->retain_bytes,
                                .retain_total_bytes = 4 * l->retain_bytes,
                                .cluster_tls = sim_tls(l->world)};
    f->process = sim_reactor_new(l->world, f->node.host, ARENA_BYTES);
    for (unsigned i = 0; i < l->n_threads; i++) {
        struct sim_reactor *r = i == 0 ? f->process : sim_reactor_another(f->process, ARENA_BYTES);
        f->service[i] = must_calloc(1, sizeof *f->service[i]);
        service_init(f->service[i], sim_reactor_io(r), &o, &(struct service_callbacks){0});
    }
    thread_pool_init(&f->pool, f->service, l->n_threads);
}

struct volume *load_find_open(const struct load_volume *v)
{
    return service_find_group(thread_pool_service_of(v->frontend->service[0], v->group), v->group);
}

void load_start(struct load *l)
{
    const struct sim_drive *drive = &sim_config(l->world)->drive;
    load_print(l,
               "front ends: %u with %u threads; disks: %u with %u shards, %u MiB/s, seek %.1f ms, "
               "flush %.2f ms",
               l->n_frontends, l->n_threads, l->n_disks, l->n_shards,
               (unsigned)(drive->bytes_per_s / MIB), (double)drive->seek_ns / 1e6,
               (double)drive->flush_ns / 1e6);
    struct sim_reactor *clients = sim_reactor_new(l->world, "clients", ARENA_BYTES);
    struct node creator = {.identity = {{1}}, .role = ROLE_MANAGER, .name = "creator"};
    *sim_cpu(clients) = (struct sim_cpu){0};
    l->clients = sim_reactor_io(clients);
    l->book = book_new(&(struct uuid){{0xc1}});
    l->rpc = rpc_new(l->clients, l->book, &creator, sim_tls(l->world));
    for (unsigned i = 0; i < l->n_disks; i++) {
        l->disk[i].load = l;
        l->disk[i].node = publish(l, ROLE_REPLICA, "disk", i);
        format_disk(l, &l->disk[i]);
    }
    load_await_pending(l);
    for (unsigned i = 0; i < l->n_disks; i++) {
        load_kill_disk(&l->disk[i]);
        load_start_disk(&l->disk[i]);
    }
    load_await_pending(l);
    for (unsigned i = 0; i < l->n_frontends; i++) {
        l->frontend[i].node = publish(l, ROLE_FRONTEND, "fe", i);
        start_frontend(l, &l->frontend[i]);
    }
}

/* ---- volumes ---- */

static void on_created(void *user, const struct rpc_result *r)
{
    struct load_volume *v = user;
    v->load->n_pending--;
    if (r->error || r->reply->u.created.error)
        load_fail(v->load, "%s cannot be created: %s", v->name,
                  r->error ? r->why : strerror((int)r->reply->u.created.error));
}

static struct membership membership_of(const struct load_volume *v)
{
    const struct load *l = v->load;
    struct membership m = {.size_blocks = l->volume_bytes / BLOCK_SIZE,
                           .label = {.token = 1, .level = LABEL_BASE_LEVEL}};
    TEXT_SET(m.label.name, v->name);
    for (unsigned i = 0; i < l->n_disks; i++) {
        if (v->disks >> i & 1)
            m.voter[m.n_voters++] = l->disk[i].node.identity;
        else if (l->learners >> i & 1)
            m.learner[m.n_learners++] = l->disk[i].node.identity;
    }
    m.label.n_replicas = (uint8_t)m.n_voters;
    if (l->is_coded) {
        m.label.n_data_fragments = STRIPE_BLOCKS;
        m.label.level = ERASURE_LEVEL;
        for (unsigned i = 0; i < m.n_voters; i++)
            m.voter[i].b[MEMBER_POSITION_BYTE] = (uint8_t)(POSITION_FIRST_BLOCK + i);
        for (unsigned i = 0; i < m.n_learners; i++)
            m.learner[i].b[MEMBER_POSITION_BYTE] = m.voter[m.n_voters - 1].b[MEMBER_POSITION_BYTE];
    }
    return m;
}

static void create_member(struct load_volume *v, const struct membership *m,
                          const struct uuid *member)
{
    struct msg create = {.type = MSG_CREATE,
                         .group = v->group,
                         .u.create = {.size_blocks = m->size_blocks, .membership = m}};
    v->load->n_pending++;
    rpc_call(v->load->rpc, member, &create, WAIT_MAX_NS, on_created, v);
}

static void create_voters(struct load_volume *v)
{
    struct membership m = membership_of(v);
    for (unsigned i = 0; i < m.n_voters; i++)
        create_member(v, &m, &m.voter[i]);
    if (v->load->n_pending >= CREATIONS_MAX)
        load_await_pending(v->load);
}

void load_create_learner(struct load_volume *v, unsigned disk)
{
    struct membership m = membership_of(v);
    for (unsigned i = 0; i < m.n_learners; i++)
        if (uuid_same_disk(&m.learner[i], &v->load->disk[disk].node.identity))
            create_member(v, &m, &m.learner[i]);
    load_await_pending(v->load);
}

struct load_volume *load_add_volume(struct load *l, unsigned frontend, uint32_t disks)
{
    assert(l->n_volumes < LOAD_VOLUMES_MAX);
    unsigned index = l->n_volumes++;
    struct load_volume *v = &l->volume[index];
    *v = (struct load_volume){.load = l,
                              .disks = disks,
                              .frontend = &l->frontend[frontend % l->n_frontends],
                              .group = (uint64_t)l->n_volumes * GROUPS_PER_ALLOCATION};
    snprintf(v->name, sizeof v->name, "v%u", index);
    snprintf(v->address, sizeof v->address, "unix:v%u", index);
    create_voters(v);
    struct attachment_socket *socket;
    struct export_name name = {.group = v->group};
    TEXT_SET(name.volume, v->name);
    int err = attachment_socket_open(v->frontend->service[0], v->address, &name, &socket);
    assert(err == 0);
    return v;
}

void load_start_beside_disk(struct load *l)
{
    load_start(l);
    struct node moved = l->frontend[0].node;
    TEXT_SET(moved.host, l->disk[0].node.host);
    book_publish(l->book, &moved);
}
