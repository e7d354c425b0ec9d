/* SPDX-License-Identifier: Apache-2.0 */
/* See cluster.h. */
#include "tests/sim/cluster.h"

#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/layout.h"
#include "base/rpc/hello.h"
#include "base/tls/keyring.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "manager/manager.h"
#include "nbdserver/service/sockets.h"
#include "replica/store/disk/superblock.h"
#include "tests/sim/peek.h"
#include "tests/sim/tool.h"

#define ROOM_BYTES (1024 * SIM_MIB)
#define NODE_ARENA_BYTES (256 * SIM_MIB)

void cluster_fail(struct cluster *c, const char *fmt, ...)
{
    if (c->broken)
        return; /* The first failure is the cause. */
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(c->broken_text, sizeof c->broken_text, fmt, ap);
    va_end(ap);
    c->broken = c->broken_text;
}

static void make_uuid(struct uuid *u, uint64_t a, uint64_t b)
{
    memcpy(u->b, &a, 8);
    memcpy(u->b + 8, &b, 8);
}

/* ---- disks ---- */

static bool is_ready(void *user)
{
    return ((struct machine *)user)->ready;
}

static bool is_formatted(void *user)
{
    return !((struct machine *)user)->formatting;
}

/* The power cut shows that a finished format is durable. */
static void end_format(void *user)
{
    struct machine *n = user;
    sim_reactor_crash(n->reactor, SIM_POWER);
    n->reactor = NULL;
    n->formatting = n->paused = false;
    if (n->replaced)
        cluster_start_node(n);
}

static void on_formatted(void *user, int err)
{
    struct machine *n = user;
    if (err)
        cluster_fail(n->cluster, "%s: format failed: %s", n->host, strerror(-err));
    sim_at(n->cluster->world, sim_now(n->cluster->world), end_format, n);
}

/* Continues with the first shard, which writes the superblock. */
static void on_second_formatted(void *user, int err)
{
    struct machine *n = user;
    if (err)
        on_formatted(n, err);
    else
        daemon_format_shard(n->reactor, &n->dirs, 0, &n->formatted, on_formatted, n);
}

void cluster_draw_member(struct machine *n)
{
    n->member = n->identity;
    n->member.b[MEMBER_DISK_BYTES] ^= (uint8_t)++n->members;
}

static void publish(struct cluster *c, enum node_role role, const struct uuid *identity,
                    const char *name, const char *host, const char *address,
                    const char *client_address)
{
    struct node node = {
        .identity = *identity, .role = role, .level_min = LEVEL_MIN, .level_max = LEVEL_MAX};
    TEXT_SET(node.name, name);
    TEXT_SET(node.host, host);
    TEXT_SET(node.address, address);
    TEXT_SET(node.client_address, client_address);
    book_publish(c->book, &node);
}

/* Formats a disk in an empty directory. */
static void format_begin(struct machine *n, const struct uuid *identity)
{
    struct cluster *c = n->cluster;
    struct superblock sb = {.cluster = c->id,
                            .identity = *identity,
                            .generation = 1,
                            .shard_count = c->sizes.threads ? 2 : 1,
                            .n_extents = 1,
                            .more_extents = {c->sizes.threads ? 1 : 0},
                            .wal_bytes = c->sizes.wal_bytes,
                            .extent_bytes = c->sizes.extent_bytes,
                            .capacity_bytes = c->sizes.capacity_bytes[n->index] << c->sizes.threads,
                            .meta = c->geometry};
    TEXT_SET(sb.name, n->name);
    n->identity = *identity;
    cluster_draw_member(n);
    publish(c, ROLE_REPLICA, identity, n->name, c->sizes.has_local_copies ? n->host : n->name,
            n->address, "");
    n->disks++;
    for (unsigned i = 0; i < sizeof sb.salt; i++)
        sb.salt[i] = (uint8_t)sim_rand(c->world);
    sim_disk_new(c->world, n->dir, "superblock", SUPERBLOCK_BYTES);
    daemon_create_shard(c->world, n->dir, &sb);
    n->reactor = sim_reactor_new(c->world, n->host, NODE_ARENA_BYTES);
    n->formatting = true;
    n->formatted = sb;
    if (n->other_dir)
        daemon_create_shard(c->world, n->other_dir, &sb);
    daemon_format_shard(n->reactor, &n->dirs, sb.shard_count - 1, &sb,
                        n->other_dir ? on_second_formatted : on_formatted, n);
}

void cluster_reset_room(struct machine *n)
{
    const struct cluster *c = n->cluster;
    uint64_t extents = c->sizes.host_bytes[n->index];
    sim_dir_set_capacity(n->dir, extents ? SUPERBLOCK_BYTES + c->sizes.wal_bytes +
                                               meta_file_bytes(&c->geometry) + extents
                                         : ROOM_BYTES);
}

void cluster_lose_disk(struct machine *n)
{
    assert(!n->formatting && !n->absent);
    if (n->reactor)
        cluster_crash_node(n, SIM_POWER);
    for (struct sim_disk *d; (d = sim_dir_next(n->dir, NULL));)
        sim_disk_remove(d);
    for (struct sim_disk *d; n->other_dir && (d = sim_dir_next(n->other_dir, NULL));)
        sim_disk_remove(d);
    n->absent = true;
    n->refused = n->went_back = n->io_failed = false;
}

void cluster_new_disk(struct machine *n)
{
    struct uuid identity;
    assert(n->absent && !n->formatting && !n->reactor);
    n->absent = false;
    n->replaced = true;
    make_uuid(&identity, n->disks == 0 ? 0xd1 + n->index : 0xe1 + n->index + 0x100 * (n->disks - 1),
              n->cluster->seed);
    identity.b[MEMBER_POSITION_BYTE] = POSITION_COPY; /* Side groups use it as a member. */
    format_begin(n, &identity);
}

void cluster_back_up(const struct machine *n, struct disk_backup *ret)
{
    for (unsigned i = 0; i < cluster_n_shards(n->cluster); i++) {
        ret->shard[i] = sim_dir_new(n->cluster->world, "backup", UINT64_MAX);
        daemon_copy_dir(n->cluster->world, ret->shard[i], n->shard_at[i].dir);
    }
}

void cluster_restore(struct machine *n, const struct disk_backup *backup)
{
    for (unsigned i = 0; i < cluster_n_shards(n->cluster); i++)
        daemon_copy_dir(n->cluster->world, n->shard_at[i].dir, backup->shard[i]);
}

bool cluster_votes(const struct membership *m, const struct machine *n)
{
    return n->disks > 0 && !n->absent && membership_has_voter(m, &n->member);
}

struct machine *cluster_node_of(struct cluster *c, const struct uuid *identity)
{
    for (unsigned i = 0; i < c->n_nodes; i++)
        if (c->node[i].disks > 0 && !c->node[i].absent && uuid_equal(&c->node[i].member, identity))
            return &c->node[i];
    return NULL;
}

/* ---- replicas ---- */

static void failed(struct machine *n, bool refused, int err, const char *what)
{
    struct cluster *c = n->cluster;
    if (!c->on_node_failed || !c->on_node_failed(c->user, n, refused, err, what))
        cluster_fail(c, "%s: %s: %s: %s", n->host,
                     refused ? "cannot serve after its restart" : "fatal", what, strerror(-err));
}

static void on_ready(void *user, int err, const char *why)
{
    struct machine *n = user;
    struct cluster *c = n->cluster;
    if (!n->reactor)
        return; /* It has crashed in this iteration. */
    n->ready = !err;
    if (err)
        failed(n, true, err, why ? why : "?");
    else if (c->on_listening)
        c->on_listening(c->user, n->host, n->first_reactor);
}

static void on_fatal(void *user, int err, const char *what)
{
    struct machine *n = user;
    failed(n, false, err, what);
}

/* Without a manager, the disk gets no members under its new identity, so the machine stays down. */
static void on_went_back(void *user)
{
    struct machine *n = user;
    struct cluster *c = n->cluster;
    MARK("stamps: a disk takes a new identity");
    if (c->on_went_back) {
        c->on_went_back(c->user, n);
        return;
    }
    if (!c->may_have_forgotten || !c->may_have_forgotten(c->user, n))
        cluster_fail(c, "stamps: %s fails a check, although it has lost nothing", n->host);
    cluster_crash_node(n, SIM_KILL);
    n->went_back = n->refused = true;
}

void cluster_start_node(struct machine *n)
{
    struct cluster *c = n->cluster;
    assert(!n->reactor && !n->absent);
    n->starts++;
    c->count.restarts++;
    assert(!n->formatting);
    n->first_reactor = n->reactor = sim_reactor_new(c->world, n->host, NODE_ARENA_BYTES);
    struct superblock sb;
    const char *wrong = daemon_read_superblock(n->reactor, &n->dirs, &sb);
    if (wrong) {
        failed(n, true, -EBADMSG, wrong);
        return;
    }
    if (!uuid_is_zero(&sb.former_identity) && !c->sizes.managed) {
        on_went_back(n);
        return;
    }
    n->identity = sb.identity;
    TEXT_SET(n->name, sb.name);
    struct replica_options o = {
        .book = n->book,
        .superblock = &sb,
        .listen_address = n->address,
        .store = {.overlay_bytes = c->sizes.overlay_bytes,
                  .map_cache_bytes = c->sizes.map_cache_bytes,
                  .checkpoint_idle_ns = c->sizes.checkpoint_idle_ns,
                  .map_wait_ns = 30 * NS_PER_S,
                  .write_back_depth = 8,
                  .wal_small_in_flight = c->seed % 4 == 0 ? 0 : 2, /* The daemon uses 2. */
                  /* With 0, every large write goes to slabs. With the highest rate, few do. */
                  .drive_bytes_per_us =
                      (unsigned)minus_u64(c->seed % 17 / 2, 4) * STORE_DRIVE_BYTES_PER_US,
                  .direct_reads = c->seed % 8 == 5},
        /* The small limit makes windows close, and backlogs overflow. */
        .backlog_bytes = !c->sizes.managed && c->seed % 13 == 12 ? 96 * SIM_KIB : 0,
        .scrub_bytes_per_s = c->sizes.scrub_bytes_per_s,
        .scrub_interval_ns = c->sizes.scrub_interval_ns,
    };
    struct replica_callbacks cb = {
        .on_ready = on_ready, .on_fatal = on_fatal, .on_went_back = on_went_back, .user = n};
    struct sim_reactor *r[SIM_SHARDS] = {n->reactor};
    if (sb.shard_count > 1)
        r[1] = sim_reactor_another(r[0], NODE_ARENA_BYTES);
    n->reactor = r[n->shard];
    int err = daemon_open_shards(&n->shards, r, &n->dirs, o, &cb);
    if (n->reactor) /* Its first disk operation may have crashed it. */
        n->replica = n->shards.replica[n->shard];
    if (err)
        cluster_fail(c, "%s: cannot start: %s", n->host, strerror(-err));
}

void cluster_restore_storage(struct machine *n)
{
    if (!n->storage_gone_ns)
        return;
    n->storage_gone_ns = 0;
    sim_dir_set_fault(n->dir, DIR_INTACT, "");
    if (n->other_dir)
        sim_dir_set_fault(n->other_dir, DIR_INTACT, "");
}

void cluster_crash_node(struct machine *n, enum sim_crash how)
{
    struct cluster *c = n->cluster;
    cluster_restore_storage(n);
    if (!n->reactor)
        return;
    sim_reactor_crash(n->reactor, how);
    for (unsigned i = 0; i < cluster_n_shards(c); i++)
        sim_bury(n->shards.replica[i]);
    n->reactor = NULL;
    n->replica = NULL;
    n->ready = n->paused = false;
}

/* ---- front ends ---- */

static void on_state(void *user, struct volume *v)
{
    struct frontend *f = user;
    struct cluster *c = f->cluster;
    if (v != f->volume || !volume_export(v)->attached || f->session)
        return;
    f->session = ++c->n_sessions;
    c->count.attached++;
    if (c->on_session)
        c->on_session(c->user, f->session, &peek_proposer(f, SIM_GROUP)->ballot);
}

static void end_session(struct frontend *f)
{
    struct cluster *c = f->cluster;
    if (f->session && c->on_session_ended)
        c->on_session_ended(c->user, f->session);
    f->session = 0;
    f->fenced++;
}

static void on_fenced(void *user, struct volume *v)
{
    struct frontend *f = user;
    if (v != f->volume)
        return;
    f->cluster->count.fenced++;
    end_session(f);
}

static void bury_services(struct frontend *f)
{
    if (f->first_service != f->service)
        sim_bury(f->first_service);
    sim_bury(f->service);
}

static bool frontend_free(struct frontend *f)
{
    bool two = f->first_service != f->service;
    if (two ? !thread_pool_free(&f->pool) : !service_free(f->service))
        return false;
    if (two) {
        sim_reactor_free(f->first_reactor);
        free(f->first_service);
    }
    sim_reactor_free(f->reactor);
    free(f->service);
    return true;
}

/* The process exits. Memory that is still in use has leaked, unless the drain was cut short. */
static void frontend_exit(void *user)
{
    struct frontend *f = user;
    struct cluster *c = f->cluster;
    if (!f->reactor || !f->service->stopped)
        return; /* killed meanwhile */
    c->count.frontend_stops++;
    end_session(f);
    if (frontend_free(f)) {
        MARK("front end: stopped in order");
    } else {
        MARK("front end: stopped with clients left");
        sim_reactor_crash(f->reactor, SIM_KILL);
        bury_services(f);
    }
    f->reactor = NULL;
    f->service = f->first_service = NULL;
    f->volume = NULL;
    f->paused = f->draining = false;
    if (c->on_frontend_stopped)
        c->on_frontend_stopped(c->user, f);
}

static void on_stopped(void *user)
{
    struct frontend *f = user;
    sim_at(f->cluster->world, sim_now(f->cluster->world), frontend_exit, f);
}

void cluster_stop_frontend(struct frontend *f)
{
    assert(f->reactor && !f->paused && !f->draining);
    f->draining = true;
    if (f->first_service == f->service) {
        service_stop(f->service);
    } else {
        thread_pool_stop(&f->pool);
        sim_wake(f->first_reactor);
    }
    sim_wake(f->reactor);
}

static void start_forced_out(void *user)
{
    struct frontend *f = user;
    if (!f->reactor && !f->cluster->broken)
        cluster_start_frontend(f);
}

/* A forced takeover requires that no other front end runs. A paused replica may not have read the
 * FORCE yet. */
static bool is_forced_out(struct frontend *f)
{
    struct cluster *c = f->cluster;
    if (!c->forced || c->forced == f)
        return false;
    bool wait = sim_now(c->world) < c->forced_until_ns;
    for (unsigned i = 0; i < c->n_nodes; i++)
        wait |= c->node[i].paused;
    if (wait)
        sim_at(c->world, sim_now(c->world) + 100 * NS_PER_MS, start_forced_out, f);
    else
        c->forced = NULL;
    return wait;
}

static struct service *new_service(struct frontend *f, struct sim_reactor *r)
{
    struct cluster *c = f->cluster;
    struct service_options o = {.book = f->book,
                                .identity = f->identity,
                                .name = f->host,
                                .client_tls_is_cluster = true, /* See sim_set_identities(). */
                                .payload_limit_bytes = c->limits.payload_bytes,
                                .retain_bytes = c->sizes.retain_bytes,
                                .retain_total_bytes = c->sizes.retain_bytes,
                                .inflight_bytes = c->sizes.inflight_bytes,
                                .further_idle_ns = c->sizes.further_idle_ns,
                                .fail_after_ns = c->fail_after_ns};
    struct service_callbacks cb = {
        .on_state = on_state, .on_fenced = on_fenced, .on_stopped = on_stopped, .user = f};
    struct service *s = must_calloc(1, sizeof *s);
    service_init(s, sim_reactor_io(r), &o, &cb);
    s->nbd.unsent_max_bytes = c->limits.unsent_bytes;

    /* No client here is fast enough for large entries, so half of the front ends need no proof. */
    if (sim_chance(c->world, 2))
        s->connections->fast_bytes_per_s = 0;
    s->nbd.attach_wait_ns = c->limits.attach_wait_ns;
    s->nbd.in_flight_max = c->limits.in_flight;
    return s;
}

static int listen_locally(struct frontend *f)
{
    static const struct export_name name = {.volume = "vol0", .group = SIM_GROUP};
    struct attachment_socket *socket;
    if (f->cluster->sizes.managed || sim_chance(f->cluster->world, 3))
        return service_listen(f->first_service, f->local_address);
    return attachment_socket_open(f->first_service, f->local_address, &name, &socket);
}

/* Of two reactors, the first accepts connections and the second has the volume. */
static int open_service(struct frontend *f)
{
    struct cluster *c = f->cluster;
    if (c->sizes.threads)
        f->first_service = new_service(f, f->first_reactor);
    f->service = new_service(f, f->reactor);
    if (!c->sizes.managed)
        f->volume = service_keep_open(f->service, SIM_GROUP, &c->hint);
    int err = f->volume || c->sizes.managed ? 0 : -EINVAL;
    if (!c->sizes.threads)
        f->first_service = f->service;
    else if (!err)
        thread_pool_init(&f->pool, (struct service *[]){f->first_service, f->service}, 2);
    if (!err && f->index < c->n_services) /* A tool has no clients. */
        err = service_listen(f->first_service, f->nbd_address);
    if (!err && c->sizes.forwards)
        err = listen_locally(f);
    if (!err)
        err = service_listen_status(f->first_service, f->status_address);
    return err;
}

static void put_copy(struct copy_store *store, const char *text)
{
    free((char *)store->found);
    store->found = strdup(text);
}

static int open_manager(struct frontend *f)
{
    f->copy_store.put = put_copy;
    static const struct keyring keyring = {.n = 1, .key = {{1}}};
    struct manager_options o = {.book = f->book,
                                .keyring = &keyring,
                                .copy_store = &f->copy_store,
                                .self = *f->manager_node,
                                .launcher = f->cluster->launcher,
                                .timing = {.command_ns = 3 * NS_PER_S,
                                           .request_ns = 8 * NS_PER_S,
                                           .reopen_ns = 5 * NS_PER_S,
                                           .stamps_ns = 30 * NS_PER_S}};
    uint32_t chunks = f->cluster->sizes.managed_group_chunks;
    chunks = chunks ? chunks : 64 << 10;
    o.span_bounds = (struct span_bounds){chunks, chunks, chunks};
    return manager_open(sim_reactor_io(f->reactor), &o, &f->manager);
}

void cluster_start_frontend(struct frontend *f)
{
    struct cluster *c = f->cluster;
    assert(!f->reactor);
    if (f->kept_down || is_forced_out(f))
        return;
    f->starts++;
    f->first_reactor = f->reactor = sim_reactor_new(c->world, f->host, c->limits.arena_bytes);
    if (c->sizes.threads && !f->manager_node)
        f->reactor = sim_reactor_another(f->first_reactor, c->limits.arena_bytes);
    int err = f->manager_node ? open_manager(f) : open_service(f);
    if (err)
        cluster_fail(c, "%s: cannot start: %s", f->host, strerror(-err));
    else if (c->on_listening)
        c->on_listening(c->user, f->host, f->first_reactor);
}

void cluster_crash_frontend(struct frontend *f, enum sim_crash how)
{
    struct cluster *c = f->cluster;
    if (!f->reactor)
        return;
    c->count.frontend_kills++;
    sim_reactor_crash(f->reactor, how);
    bury_services(f);
    f->stopped_clock_ns = 0;
    f->manager = NULL;
    f->reactor = NULL;
    f->service = f->first_service = NULL;
    f->volume = NULL;
    f->paused = f->draining = false;
    end_session(f);
}

uint64_t cluster_created_bytes(const struct cluster *c)
{
    return c->sizes.created_bytes ? c->sizes.created_bytes : c->sizes.volume_bytes;
}

void span_plan_apply(const struct span_plan *plan, struct membership *m)
{
    m->label.span[0] = plan->span[0];
    for (unsigned i = 1; i < SIM_SPANS && layout_of(0, &m->label).n_blocks < m->size_blocks; i++)
        m->label.span[i] = plan->span[i];
}

struct frontend *cluster_serving(struct cluster *c, uint64_t random)
{
    for (unsigned i = 0; i < c->n_services; i++) {
        struct frontend *f = &c->frontend[(random + i) % c->n_services];
        struct volume *v = peek_volume(f, c->focus.group);
        if (v && (f->session || c->sizes.managed) && !f->draining && volume_export(v)->attached)
            return f;
    }
    return NULL;
}

/* Small limits make clients wait for memory and for each other. The arena is sized as in the
 * daemon. */
static void draw_limits(struct cluster *c)
{
    struct sim_world *w = c->world;
    bool small = sim_chance(w, 6) && !c->sizes.managed;
    c->limits.payload_bytes =
        small ? sim_draw(w, (struct sim_range){2 * SIM_MIB, 4 * SIM_MIB}) : 64 * SIM_MIB;
    c->limits.arena_bytes = 4 * c->limits.payload_bytes + c->sizes.retain_bytes;
    c->limits.unsent_bytes =
        sim_chance(w, 6) ? sim_draw(w, (struct sim_range){SIM_KIB, 100 * SIM_KIB}) : 64 * SIM_MIB;
    c->limits.in_flight = sim_chance(w, 6) ? (uint32_t)sim_draw(w, (struct sim_range){1, 8}) : 1024;
    if (c->sizes.forwards && sim_chance(w, 2)) /* The requests of a guest stay unread. */
        c->limits.in_flight = 1;
    c->limits.attach_wait_ns = sim_draw(w, (struct sim_range){1, 100}) * (NS_PER_S * 3 / 10);
    if (c->sizes.managed) /* The final reads expect to wait until the volume is open. */
        c->limits.attach_wait_ns = 30 * NS_PER_S;
    c->fail_after_ns = sim_chance(w, 12) && !c->sizes.forwards
                           ? sim_draw(w, (struct sim_range){50, 3000}) * NS_PER_MS
                           : 0;
}

/* ---- the cluster ---- */

/* Front ends take over from each other within a run only where leases are short against its faults,
 * and it is takeovers that make logs diverge. */
static uint32_t draw_lease_ms(struct cluster *c)
{
    uint64_t shape = sim_draw(c->world, (struct sim_range){0, 9});
    return (uint32_t)sim_draw(c->world, shape < 6   ? (struct sim_range){20, 150}
                                        : shape < 9 ? (struct sim_range){150, 1000}
                                                    : (struct sim_range){2000, 2000});
}

static void make_book(struct cluster *c)
{
    make_uuid(&c->id, 0xc1, c->seed);
    c->lease_ms = c->sizes.lease_ms ? c->sizes.lease_ms : draw_lease_ms(c);
    c->book = book_new(&c->id);
    struct cluster_settings settings = {
        .version = 1,
        .level = LEVEL_MAX,
        .lease_ms = c->lease_ms,
        .resync_ceiling_bytes_per_s = c->sizes.resync_ceiling_bytes_per_s,
        .resync_floor_bytes_per_s = c->sizes.resync_ceiling_bytes_per_s / 16};
    book_merge_settings(c->book, &settings);
}

struct msg cluster_create_message(const struct cluster *c, unsigned voter)
{
    return (struct msg){.type = MSG_CREATE,
                        .group = SIM_GROUP,
                        .target = c->founders.voter[voter],
                        .u.create = {.size_blocks = cluster_created_bytes(c) / BLOCK_SIZE,
                                     .membership = &c->founders}};
}

/* Gives the first shard a group that no client uses, with this replica as its only voter. */
static void create_idle(struct wire_peer *p, struct uuid identity)
{
    identity.b[MEMBER_POSITION_BYTE] = POSITION_COPY;
    struct msg m = {
        .type = MSG_CREATE,
        .group = SIM_GROUP + 13,
        .target = identity,
        .u.create = {.size_blocks = 1,
                     .membership = &(struct membership){
                         .n_voters = 1, .voter = {identity}, .label.state = LABEL_CREATING}}};
    wire_peer_send(p, &m);
}

static void creator_msg(struct tool *t, unsigned i, const struct msg *m)
{
    struct cluster *c = t->cluster;
    struct wire_peer *p = &t->peer[i];
    if (m->type == MSG_HELLO && c->sizes.threads) {
        create_idle(p, c->node[i].member);
    } else if (m->type == MSG_HELLO ||
               (m->type == MSG_CREATED && m->group != SIM_GROUP && m->u.created.error == 0)) {
        struct msg create = cluster_create_message(c, i);
        wire_peer_send(p, &create);
    } else if (m->type == MSG_CREATED && m->u.created.error == 0) {
        t->n_replies++;
    } else {
        cluster_fail(c, "creating the group on replica %u failed", i + 1);
    }
}

static bool all_created(void *user)
{
    return ((struct tool *)user)->n_replies == SIM_REPLICAS;
}

/* Sends CREATE to each initial voter, as a manager does. */
static void create_group(struct cluster *c)
{
    struct msg hello = hello_make(c->book, ROLE_MANAGER, &(struct uuid){{1}}, "creator");
    struct tool *t = tool_start(&(struct tool){c, hello, .on_msg = creator_msg}, "tool");
    for (unsigned i = 0; i < SIM_REPLICAS; i++)
        tool_connect(t, i, c->node[i].address);
    if (!sim_run_until(c->world, all_created, t, 60 * NS_PER_S))
        cluster_fail(c, "the group was not created within a minute");
    sim_reactor_crash(t->reactor, SIM_KILL);
}

static void init_machine(struct cluster *c, unsigned i)
{
    struct machine *n = &c->node[i];
    *n = (struct machine){
        .cluster = c,
        .index = i,
        .book = c->book,
        .absent = true,
        .shard = shard_of_group(c->sizes.managed ? c->seed / 8 : SIM_GROUP, cluster_n_shards(c))};
    snprintf(n->host, sizeof n->host, "r%u", i + 1);
    snprintf(n->name, sizeof n->name, "replica-%u", (uint8_t)(i + 1));
    snprintf(n->address, sizeof n->address, "r%u:7000", i + 1);
    n->dir = sim_dir_new(c->world, n->host, ROOM_BYTES);
    cluster_reset_room(n);
    if (c->sizes.threads) {
        char other[sizeof n->host + 8];
        snprintf(other, sizeof other, "%s.other", n->host);
        n->other_dir = sim_dir_new(c->world, other, ROOM_BYTES);
        sim_dir_share_drive(n->other_dir, n->dir);
    }
    for (unsigned k = 0; k < SIM_SHARDS; k++)
        n->shard_at[k] = (struct sim_shard){c, n, k, k == n->shard ? n->dir : n->other_dir};
    n->dirs =
        (struct daemon_dirs){.top = n->dir, .shard = {n->shard_at[0].dir, n->shard_at[1].dir}};
}

static void init_frontend(struct cluster *c, unsigned i)
{
    struct frontend *f = &c->frontend[i];
    *f = (struct frontend){.cluster = c, .index = i, .book = c->book};
    snprintf(f->host, sizeof f->host, "fe%u", i + 1);
    snprintf(f->nbd_address, sizeof f->nbd_address, "fe%u:10809", i + 1);
    snprintf(f->local_address, sizeof f->local_address, "unix:fe%u", i + 1);
    snprintf(f->guests_address, sizeof f->guests_address, "unix:fe%u%s", i + 1,
             c->sizes.managed ? "/guests" : "");
    snprintf(f->status_address, sizeof f->status_address, "fe%u:7001", i + 1);
    make_uuid(&f->identity, 0xfe00 + i, c->seed);
}

struct cluster *cluster_new_empty(struct sim_world *w, uint64_t seed,
                                  const struct cluster_sizes *sizes, unsigned n_nodes,
                                  unsigned n_frontends)
{
    struct cluster *c = calloc(1, sizeof *c);
    assert(c && n_nodes <= SIM_NODES_MAX && n_frontends <= SIM_PROPOSERS_MAX);
    *c = (struct cluster){
        .world = w,
        .seed = seed,
        .sizes = *sizes,
        .n_nodes = n_nodes,
        .n_frontends = n_frontends,
        .n_services = n_frontends,
        .focus = {SIM_GROUP, {0, 1, 2}},
        .geometry = {.group_pages = sizes->managed || sizes_are_wide(sizes) ? 64 : 8,
                     .bitmap_pages = sizes->managed ? 8 : 2,
                     .region_pages = 16}};
    if (sizes->two_index_pages)
        c->geometry.group_pages = INDEX_ENTRIES - 1;
    make_book(c);
    draw_limits(c);
    for (unsigned i = 0; i < n_nodes; i++)
        init_machine(c, i);
    for (unsigned i = 0; i < n_frontends; i++)
        init_frontend(c, i);
    return c;
}

struct cluster *cluster_new(struct sim_world *w, uint64_t seed, const struct cluster_sizes *sizes)
{
    struct cluster *c =
        cluster_new_empty(w, seed, sizes, sizes->spares ? SIM_NODES : SIM_REPLICAS, SIM_PROPOSERS);
    c->n_services = SIM_FRONTENDS;
    c->members =
        (struct membership){.size_blocks = cluster_created_bytes(c) / BLOCK_SIZE,
                            .label = {.name = "vol0",
                                      .token = 1,
                                      .n_replicas = SIM_REPLICAS - sizes->has_witness,
                                      .n_data_fragments = sizes->is_coded ? STRIPE_BLOCKS : 0,
                                      .flags = LABEL_MULTI_WRITER,
                                      .level = WRITER_LOCK_LEVEL}};
    span_plan_apply(&sizes->plan, &c->members);
    unsigned n_disks = sizes_are_wide(sizes) ? c->n_nodes : SIM_REPLICAS;
    for (struct machine *n = c->node; n < c->node + n_disks; n++) {
        cluster_new_disk(n);
        n->replaced = false;
        if (sizes->has_witness && n->index == sizes->witness)
            n->member.b[MEMBER_POSITION_BYTE] = POSITION_WITNESS;
        if (sizes->is_coded)
            n->member.b[MEMBER_POSITION_BYTE] = POSITION_FIRST_BLOCK + n->index % ERASURE_MEMBERS;
        if (n->index < SIM_REPLICAS)
            c->members.voter[c->members.n_voters++] = n->member;
        sim_run_until(w, is_formatted, n, 60 * NS_PER_S);
        cluster_start_node(n);
        if (!sim_run_until(w, is_ready, n, 60 * NS_PER_S))
            cluster_fail(c, "%s was not ready within a minute", n->host);
        if (c->broken)
            return c;
    }
    c->founders = c->hint = c->members;
    create_group(c);
    for (unsigned i = 0; i < SIM_PROPOSERS && !c->broken; i++) {
        struct frontend *f = &c->frontend[i];
        const char *host =
            c->sizes.has_local_copies ? c->node[f->index % SIM_REPLICAS].host : f->host;
        publish(c, ROLE_FRONTEND, &f->identity, f->host, host, f->status_address,
                sizes->forwards && i < SIM_FRONTENDS ? f->nbd_address : "");
        f->kept_down = i >= SIM_FRONTENDS;
        cluster_start_frontend(f);
    }
    return c;
}

void cluster_free(struct cluster *c)
{
    for (unsigned i = 0; i < c->n_nodes; i++)
        cluster_crash_node(&c->node[i], SIM_KILL);
    c->on_session_ended = NULL;
    c->on_frontend_stopped = NULL;
    for (unsigned i = 0; i < SIM_PROPOSERS; i++)
        cluster_crash_frontend(&c->frontend[i], SIM_KILL);
    for (size_t i = 0; i < ARRAY_LEN(c->frontend); i++)
        free((char *)c->frontend[i].copy_store.found);
    book_free(c->book);
    free(c);
}
