/* SPDX-License-Identifier: Apache-2.0 */
/* See replica_harness.h. */
#include "tests/lib/replica/replica_harness.h"

#include <errno.h>

#include "base/util/must.h"
#include "replica/store/disk/superblock.h"
#include "tests/lib/base/record.h"
#include "base/util/crc32c.h"
#include "replica/scrub/repair.h"

static void quiet(void *user, enum log_level level, const char *text)
{
    if (getenv("QBD_TEST_LOG"))
        fprintf(stderr, "  %s\n", text);
}

/* ---- life ---- */

static struct dev *open_disk(struct rr *rr, struct sim_reactor *r, const char *name)
{
    struct dev *dev;
    assert_int_equal(sim_dev_open(r, sim_dir_find(rr->dir, name), &dev), 0);
    return dev;
}

static const char *name_of(const struct rr *rr, const char *what, unsigned shard)
{
    static char name[4][32];
    static unsigned next;
    char *to = name[next++ % 4];
    snprintf(to, sizeof name[0], rr->sb.shard_count > 1 ? "%s.%u" : "%s", what, shard);
    return to;
}

static void open_devices(struct rr *rr, struct sim_reactor *r, unsigned shard,
                         struct store_devices *d)
{
    static struct dev *extents[64];
    struct superblock sb;
    superblock_of_shard(&rr->sb, shard, &sb);
    *d = (struct store_devices){.shard = shard,
                                .dir = sim_dir_open(r, rr->dir),
                                .superblock = shard == 0 ? open_disk(rr, r, "superblock") : NULL,
                                .wal = open_disk(rr, r, name_of(rr, "wal", shard)),
                                .meta = open_disk(rr, r, name_of(rr, "meta", shard)),
                                .extents = extents,
                                .n_extents = sb.n_extents};
    strcpy(d->folder, name_of(rr, "extents", shard));
    for (uint32_t i = 0; i < sb.n_extents; i++) {
        char name[40];
        snprintf(name, sizeof name, "%s/%05u", d->folder, i);
        extents[i] = open_disk(rr, r, name);
    }
}

static void boot(struct rr *rr)
{
    rr->sim = sim_reactor_new(rr->world, "r1", UINT64_C(256) << 20);
    rr->r = sim_reactor_io(rr->sim);
}

static void on_formatted(void *user, int err)
{
    assert_int_equal(err, 0);
    ((struct rr *)user)->formatted = true;
}

static bool is_formatted(void *user)
{
    return ((struct rr *)user)->formatted;
}

static void format(struct rr *rr)
{
    struct store_devices d;
    rr->sb = (struct superblock){
        .cluster = rr->cluster,
        .identity = rr->disk[0].identity,
        .name = "replica-1",
        .generation = 1,
        .shard_count = rr->n_shards ? rr->n_shards : 1,
        .wal_bytes = rr->wal_bytes,
        .extent_bytes = 16u << 20,
        .capacity_bytes = rr->capacity_bytes,
        .meta = {.group_pages = rr->group_pages, .bitmap_pages = 4, .region_pages = 16}};
    memset(rr->sb.salt, 3, sizeof rr->sb.salt);
    rr->dir = sim_dir_new(rr->world, "data", UINT64_C(1) << 40);
    rr->superblock = sim_disk_new(rr->world, rr->dir, "superblock", SUPERBLOCK_BYTES);
    for (unsigned i = rr->sb.shard_count; i-- > 0;) {
        char extent[40];
        snprintf(extent, sizeof extent, "%s/00000", name_of(rr, "extents", i));
        rr->wal = sim_disk_new(rr->world, rr->dir, name_of(rr, "wal", i), rr->wal_bytes);
        rr->meta =
            sim_disk_new(rr->world, rr->dir, name_of(rr, "meta", i), meta_file_bytes(&rr->sb.meta));
        sim_disk_new(rr->world, rr->dir, extent, rr->sb.extent_bytes);
        *superblock_extents(&rr->sb, i) = 1;
    }
    boot(rr);
    for (unsigned i = rr->sb.shard_count; i-- > 0;) {
        rr->formatted = false;
        open_devices(rr, rr->sim, i, &d);
        store_format(rr->r, &d, &rr->sb, on_formatted, rr);
        assert_true(sim_run_until(rr->world, is_formatted, rr, 60 * NS_PER_S));
    }
    sim_reactor_free(rr->sim);
    rr->sim = NULL;
}

struct rr *rr_new(uint64_t seed)
{
    struct rr *rr = calloc(1, sizeof *rr);
    assert_non_null(rr);
    log_set_sink(quiet, NULL);
    rr->world = sim_world_new(seed);
    memset(rr->cluster.b, 0xc1, 16);
    rr->book = book_new(&rr->cluster);
    for (unsigned i = 0; i < RR_REPLICAS; i++) {
        struct node *c = &rr->disk[i];
        snprintf(c->name, sizeof c->name, "replica-%u", i + 1);
        snprintf(c->address, sizeof c->address, "r%u:7000", i + 1);
        memset(c->identity.b, 0xd1 + (int)i, 16);
        c->role = ROLE_REPLICA;
        strcpy(c->host, c->name);
        book_publish(rr->book, c);
        rr->source_identity[i] = rr->member[i] = c->identity;
        rr->member[i].b[15] = 1;
    }
    rr->options = (struct store_options){.overlay_bytes = 8u << 20,
                                         .map_cache_bytes = 64u << 10,
                                         .checkpoint_idle_ns = 5 * NS_PER_S,
                                         .write_back_depth = 4};
    rr->wal_bytes = 8u << 20;
    rr->group_pages = RR_GROUPS;
    rr->capacity_bytes = 16u << 20;
    rr->others = sim_reactor_new(rr->world, "others", UINT64_C(256) << 20);
    static const struct record_rule rules[] = {
        {"r1:7000", false, 0, 2}, {"r2:7000", true, 2, 1}, {"r3:7000", true, 3, 1}};
    record_frames(rr->world, "replica", rules, ARRAY_LEN(rules));
    return rr;
}

static void on_ready(void *user, int err, const char *why)
{
    struct rr *rr = user;
    rr->ready = true;
    rr->ready_err = err;
    snprintf(rr->why, sizeof rr->why, "%s", why ? why : "");
}

static void on_fatal(void *user, int err, const char *what)
{
    struct rr *rr = user;
    rr->fatal = err;
    snprintf(rr->fatal_what, sizeof rr->fatal_what, "%s", what);
}

static bool is_ready(void *user)
{
    return ((struct rr *)user)->ready;
}

/* One thread after the other has a shard. */
static void start_shards(struct rr *rr, struct replica_options *o,
                         const struct replica_callbacks *cb)
{
    rr->thread[0] = rr->sim;
    for (unsigned i = 1; i < RR_THREADS; i++)
        rr->thread[i] = sim_reactor_another(rr->sim, UINT64_C(256) << 20);
    shards_init(&rr->shards, rr->n_shards, cb);
    for (unsigned i = 0; i < rr->n_shards; i++) {
        struct sim_reactor *r = rr->thread[i % RR_THREADS];
        open_devices(rr, r, i, &o->devices);
        assert_int_equal(shards_open_one(&rr->shards, sim_reactor_io(r), o), 0);
    }
    rr->replica = rr->shards.replica[0];
}

int rr_start(struct rr *rr)
{
    static uint8_t image[SUPERBLOCK_BYTES];
    if (!rr->dir)
        format(rr);
    sim_disk_peek(rr->superblock, 0, image, sizeof image);
    assert_null(superblock_pick(image, &rr->sb));
    boot(rr);
    struct replica_options o = {.book = rr->book,
                                .superblock = &rr->sb,
                                .listen_address = rr->listen ? rr->listen : rr->disk[0].address,
                                .pid = 4711,
                                .store = rr->options,
                                .scrub_bytes_per_s = rr->scrub_bytes_per_s,
                                .scrub_interval_ns = rr->scrub_interval_ns};
    struct replica_callbacks cb = {.on_ready = on_ready, .on_fatal = on_fatal, .user = rr};
    rr->ready = rr->closed = false;
    rr->fatal = 0;
    if (rr->n_shards > 1) {
        start_shards(rr, &o, &cb);
    } else {
        open_devices(rr, rr->sim, 0, &o.devices);
        assert_int_equal(replica_open(rr->r, &o, &cb, &rr->replica), 0);
    }
    assert_true(sim_run_until(rr->world, is_ready, rr, 60 * NS_PER_S));
    return rr->ready_err;
}

void rr_start_ok(struct rr *rr)
{
    if (rr_start(rr))
        fail_msg("it does not start: %s", rr->why);
}

static void on_closed(void *user)
{
    ((struct rr *)user)->closed = true;
}

static bool is_closed(void *user)
{
    return ((struct rr *)user)->closed;
}

void rr_stop(struct rr *rr)
{
    bool many = rr->n_shards > 1;
    if (many)
        shards_close(&rr->shards, on_closed, rr);
    else
        replica_close(rr->replica, on_closed, rr);
    assert_true(sim_run_until(rr->world, is_closed, rr, 60 * NS_PER_S));
    sim_run_for(rr->world, 10 * NS_PER_MS);
    if (many)
        assert_true(shards_free(&rr->shards));
    else
        replica_free(rr->replica);
    rr->replica = NULL;
    for (unsigned i = 1; many && i < RR_THREADS; i++)
        sim_reactor_free(rr->thread[i]);
    sim_reactor_free(rr->sim); /* asserts that nothing is left */
    rr->sim = NULL;
}

void rr_crash(struct rr *rr, enum sim_crash how)
{
    sim_reactor_crash(rr->sim, how);
    sim_bury(rr->replica);
    for (unsigned i = 1; i < rr->n_shards; i++)
        sim_bury(rr->shards.replica[i]);
    rr->replica = NULL;
    rr->sim = NULL;
}

static void probe_free(struct rr_probe *p)
{
    for (unsigned i = 0; i < p->n_got; i++) {
        entry_unref(p->got[i].entry);
        free(p->got[i].json);
        free(p->got[i].body);
        free(p->got[i].data);
    }
    free(p->got);
    free(p);
}

void rr_free(struct rr *rr)
{
    for (struct rr_probe *p = rr->probes; p; p = p->next_probe)
        wire_peer_close(&p->peer);
    for (unsigned i = 0; i < RR_REPLICAS; i++)
        if (rr->source[i])
            listener_close(rr->source[i]);
    sim_run_for(rr->world, NS_PER_MS);
    if (rr->sim && !rr->fatal)
        rr_stop(rr);
    else if (rr->sim)
        rr_crash(rr, SIM_KILL);
    for (struct rr_probe *p; (p = rr->probes);) {
        rr->probes = p->next_probe;
        probe_free(p);
    }
    sim_world_free(rr->world);
    log_set_sink(NULL, NULL);
    book_free(rr->book);
    free(rr);
}

void rr_run(struct rr *rr, uint64_t ns)
{
    sim_run_for(rr->world, ns);
}

struct replica_group *rr_group(struct rr *rr)
{
    struct replica_group *g = replica_find_group(rr->replica, RR_GROUP);
    for (unsigned i = 1; i < rr->n_shards && !g; i++)
        g = replica_find_group(rr->shards.replica[i], RR_GROUP);
    return g;
}

/* ---- probes ---- */

static void *copy_of(const void *from, size_t bytes)
{
    return memcpy(must_calloc(1, bytes), from, bytes);
}

static void keep(struct rr_probe *p, const struct msg *m, struct buf *payload)
{
    assert_true(p->n_got < RR_GOT_MAX);
    struct rr_got *g = &p->got[p->n_got++];
    *g = (struct rr_got){.m = *m};
    struct entry *e = wire_msg_entry(m);
    if (e)
        g->entry = entry_ref(e);
    if (m->type == MSG_INVENTORY_REPLY)
        g->m.u.inventory_reply = g->body =
            copy_of(m->u.inventory_reply, sizeof(struct inventory_reply) +
                                              m->u.inventory_reply->n * sizeof(struct member_row));
    if (m->type == MSG_FOUND)
        g->m.u.found = g->body = copy_of(
            m->u.found, sizeof(struct find_reply) + m->u.found->n * sizeof(struct found_group));
    if (m->type == MSG_TABLE_REPLY) {
        const struct table_reply *r = m->u.table_reply;
        const struct group_table *t = r->status == SOURCE_OK ? table_reply_table(r) : NULL;
        g->m.u.table_reply = g->body = copy_of(
            r, sizeof *r + table_bytes(t) + r->has_space * table_n_rows(t) * sizeof(uint64_t));
    }
    if (m->type == MSG_STATUS_REPLY) {
        g->json = strndup(m->u.status_reply.json, m->u.status_reply.len);
        assert_non_null(g->json);
    }
    for (uint32_t i = 0;
         m->type == MSG_BLOCK_STATUS_REPLY && i < m->u.block_status.n && i < ARRAY_LEN(g->extent);
         i++)
        g->extent[i] = m->u.block_status.extent[i];
    if (m->type == MSG_DATA && m->u.data.status == DATA_OK) {
        memcpy(g->crc, m->u.data.crc, m->u.data.nblocks * sizeof g->crc[0]);
        memcpy(g->zero, m->u.data.zero, sizeof g->zero);
        memcpy(g->never, m->u.data.never, sizeof g->never);
        g->data_len = m->u.data.payload_len;
    } else if (m->type == MSG_BLOCKS_REPLY && m->u.blocks_reply.status == SOURCE_OK) {
        memcpy(g->crc, m->u.blocks_reply.crc, m->u.blocks_reply.nblocks * sizeof g->crc[0]);
        memcpy(g->zero, m->u.blocks_reply.zero, sizeof g->zero);
        memcpy(g->bad, m->u.blocks_reply.bad, sizeof g->bad);
        memcpy(g->lost, m->u.blocks_reply.lost, sizeof g->lost);
        g->data_len = m->u.blocks_reply.payload_len;
    } else {
        return;
    }
    g->data = malloc(g->data_len + 1);
    assert_non_null(g->data);
    if (g->data_len)
        memcpy(g->data, payload->data, g->data_len);
}

static void probe_open(struct wire_peer *w)
{
    ((struct rr_probe *)w->user)->open = true;
}

static void probe_msg(struct wire_peer *w, const struct msg *m, struct buf *payload)
{
    struct rr_probe *p = w->user;
    keep(p, m, payload);
    if (p->serve)
        p->serve(p, m);
}

static void probe_closed(struct wire_peer *w, int err, const char *reason)
{
    struct rr_probe *p = w->user;
    p->closed = true;
    p->err = err;
    snprintf(p->reason, sizeof p->reason, "%s", reason ? reason : "");
}

static const struct wire_handler probe_handler = {
    .on_open = probe_open, .on_msg = probe_msg, .on_closed = probe_closed};

static struct rr_probe *probe_new(struct rr *rr)
{
    struct rr_probe *p = calloc(1, sizeof *p);
    assert_non_null(p);
    p->got = calloc(RR_GOT_MAX, sizeof *p->got);
    assert_non_null(p->got);
    p->rr = rr;
    p->peer.verify_payload = true;
    p->next_probe = rr->probes;
    rr->probes = p;
    return p;
}

static bool is_open(void *user)
{
    struct rr_probe *p = user;
    return p->open || p->closed;
}

struct rr_probe *rr_connect(struct rr *rr)
{
    struct rr_probe *p = probe_new(rr);
    assert_int_equal(wire_peer_connect(&p->peer, sim_reactor_io(rr->others), rr->disk[0].address,
                                       &probe_handler, p),
                     0);
    assert_true(sim_run_until(rr->world, is_open, p, 10 * NS_PER_S));
    assert_true(p->open);
    return p;
}

struct rr_probe *rr_greet(struct rr *rr, enum node_role role)
{
    struct rr_probe *p = rr_connect(rr);
    struct msg m = {
        .type = MSG_HELLO,
        .ballot.counter = HELLO_CHAINS,
        .u.hello = {
            .version = WIRE_VERSION, .level_max = LEVEL_MAX, .role = role, .cluster = rr->cluster}};
    memset(m.u.hello.identity.b, 0xfe, 16);
    p->role = role;
    strcpy(m.u.hello.name, "probe");
    rr_say(p, m);
    struct rr_got *g = rr_take(p, MSG_HELLO);
    assert_int_equal(g->m.u.hello.role, ROLE_REPLICA);
    assert_string_equal(g->m.u.hello.name, "replica-1");
    assert_true(uuid_equal(&g->m.u.hello.identity, &rr->disk[0].identity));
    return p;
}

void rr_say(struct rr_probe *p, struct msg m)
{
    if (uuid_is_zero(&m.target))
        m.target = p->rr->member[0];
    if (m.group == 0 && m.type != MSG_STATUS && m.type != MSG_INVENTORY)
        m.group = p->group ? p->group : RR_GROUP;
    m.link = p->link;
    wire_peer_send(&p->peer, &m);
}

void rr_ask_blocks(struct rr_probe *p, uint64_t cookie, uint64_t block, uint32_t nblocks,
                   struct log_pos at)
{
    struct msg m = {.type = MSG_BLOCKS,
                    .cookie = cookie,
                    .u.blocks = {.at = at, .block = block, .nblocks = nblocks, .most = nblocks}};
    for (uint32_t i = 0; i < nblocks; i++)
        bit_set(m.u.blocks.want, i);
    rr_say(p, m);
}

struct taking {
    struct rr_probe *p;
    enum msg_type type;
    struct rr_got *got;
};

static bool has_come(void *user)
{
    struct taking *t = user;
    while (!t->got && t->p->next < t->p->n_got) {
        struct rr_got *g = &t->p->got[t->p->next++];
        if (g->m.type == t->type)
            t->got = g;
    }
    return t->got || t->p->closed;
}

struct rr_got *rr_take(struct rr_probe *p, enum msg_type type)
{
    struct taking t = {.p = p, .type = type};
    sim_run_until(p->rr->world, has_come, &t, 30 * NS_PER_S);
    if (!t.got)
        fail_msg("no %s came (%s)", wire_type_name(type),
                 p->closed ? "the connection ended" : "in time");
    return t.got;
}

static bool is_gone(void *user)
{
    return ((struct rr_probe *)user)->closed;
}

void rr_refused(struct rr_probe *p, const char *text)
{
    assert_true(sim_run_until(p->rr->world, is_gone, p, 30 * NS_PER_S));
    assert_string_equal(p->reason, "");
    struct rr_got *g = rr_take(p, MSG_REFUSED);
    if (!strstr(g->m.u.refused.reason, text))
        fail_msg("\"%s\" instead of \"%s\"", g->m.u.refused.reason, text);
}

char *rr_status(struct rr *rr)
{
    struct rr_probe *p = rr_greet(rr, ROLE_TOOL);
    rr_say(p, (struct msg){.type = MSG_STATUS, .cookie = 99});
    struct rr_got *g = rr_take(p, MSG_STATUS_REPLY);
    assert_int_equal(g->m.cookie, 99);
    char *json = g->json;
    g->json = NULL;
    wire_peer_close(&p->peer);
    return json;
}

/* ---- as a proposer ---- */

struct membership rr_founders(const struct rr *rr)
{
    struct membership members = {.n_voters = RR_REPLICAS};
    memcpy(members.voter, rr->member, sizeof rr->member);
    return members;
}

void rr_create_with(struct rr_probe *p, const struct membership *members)
{
    struct rr_probe *manager = p->role == ROLE_MANAGER ? p : rr_greet(p->rr, ROLE_MANAGER);
    rr_say(manager, (struct msg){.type = MSG_CREATE,
                                 .cookie = 1,
                                 .group = p->group,
                                 .u.create = {.size_blocks = RR_BLOCKS, .membership = members}});
    assert_int_equal(rr_take(manager, MSG_CREATED)->m.u.created.error, 0);
    if (manager != p)
        wire_peer_close(&manager->peer);
}

void rr_create(struct rr *rr, struct rr_probe *p)
{
    struct membership members = rr_founders(rr);
    rr_create_with(p, &members);
}

struct ballot rr_ballot(uint64_t counter)
{
    struct ballot b = {.counter = counter};
    if (counter)
        memset(b.proposer.b, 0x70 + (int)(counter % 8), 16);
    return b;
}

void rr_prepare(struct rr_probe *p, uint64_t counter, uint64_t lease_ns)
{
    struct msg m = {
        .type = MSG_PREPARE, .ballot = rr_ballot(counter), .u.prepare = {.lease_ns = lease_ns}};
    strcpy(m.u.prepare.name, "frontend-1");
    rr_say(p, m);
    rr_take(p, MSG_PROMISE);
}

void rr_open(struct rr_probe *p, uint64_t counter, struct log_pos at)
{
    struct msg m = {.type = MSG_OPEN, .ballot = rr_ballot(counter), .u.open = {.at = at}};
    rr_say(p, m);
    assert_int_equal(rr_take(p, MSG_OPENED)->m.u.opened.m, at.slot);
}

struct entry *rr_entry(struct rr *rr, uint64_t slot, uint64_t counter, uint64_t block,
                       uint32_t nblocks, uint8_t fill)
{
    struct arena *a = sim_reactor_io(rr->others)->arena;
    struct buf *b = buf_alloc_must(a, nblocks * BLOCK_SIZE);
    memset(b->data, fill, nblocks * BLOCK_SIZE);
    struct entry *e = entry_new(a, ENTRY_WRITE, block, nblocks, b, 0);
    assert_non_null(e);
    for (uint32_t i = 0; i < nblocks; i++)
        entry_crcs(e)[i] = crc32c(b->data + (size_t)i * BLOCK_SIZE, BLOCK_SIZE);
    e->group = RR_GROUP;
    e->slot = slot;
    e->e = rr_ballot(counter);
    return e;
}

void rr_accept(struct rr_probe *p, uint64_t counter, struct entry *e, uint64_t commit)
{
    if (p->group)
        e->group = p->group;
    rr_say(p, (struct msg){.type = MSG_ACCEPT,
                           .ballot = rr_ballot(counter),
                           .u.accept = {.commit = commit, .entry = e}});
    entry_unref(e);
}

void rr_beat(struct rr_probe *p, uint64_t counter, uint64_t commit)
{
    rr_say(p, (struct msg){
                  .type = MSG_BEAT,
                  .ballot = rr_ballot(counter),
                  .u.beat = {.commit = {.slot = commit, .e = rr_ballot(commit ? counter : 0)}}});
}

struct applying {
    struct rr *rr;
    uint64_t slot;
};

static bool is_applied(void *user)
{
    struct applying *a = user;
    return store_applied(rr_group(a->rr)->replica->store, RR_GROUP) >= a->slot;
}

void rr_applied(struct rr *rr, uint64_t slot)
{
    struct applying a = {rr, slot};
    if (!sim_run_until(rr->world, is_applied, &a, 30 * NS_PER_S))
        fail_msg("applied %d, not %d", (int)store_applied(rr_group(rr)->replica->store, RR_GROUP),
                 (int)slot);
}

void rr_command(struct rr_probe *p, enum member_verb verb)
{
    struct member_command command = {.verb = verb, .identity = p->rr->member[0]};
    rr_say(p, (struct msg){.type = MSG_MEMBER_COMMAND, .u.member_command = &command});
}

void rr_drop(struct rr *rr)
{
    struct rr_probe *p = rr_greet(rr, ROLE_MANAGER);
    rr_command(p, MEMBER_DROP);
    assert_int_equal(rr_take(p, MSG_DONE)->m.u.done.error, 0);
    assert_null(rr_group(rr));
}

void rr_expect_nothing_left(struct rr *rr)
{
    const struct replica *r = rr->replica;
    struct store_stats st;
    rr_run(rr, 60 * NS_PER_S);
    assert_true(list_empty(&r->groups->live) && list_empty(&r->groups->dropped));
    assert_int_equal(r->peers.requests_by_cookie.n, 0);
    assert_int_equal(r->streams->n + r->repairs->n, 0);
    store_get_stats(r->store, &st);
    assert_int_equal(st.groups + st.dropped_groups + st.regions, 0);
    assert_int_equal(st.reserved_bytes, 0);
    assert_int_equal(st.free_bytes, st.provisioned_bytes);
}

/* ---- as other replicas ---- */

/* A source knows that the members on the three disks vote. */
static void source_find(struct rr_probe *p, const struct msg *m)
{
    struct find_reply *reply = must_calloc(1, sizeof *reply + sizeof reply->found[0]);
    reply->n = 1;
    reply->found[0] = (struct found_group){m->u.find->group, rr_founders(p->rr)};
    reply->found[0].membership.slot = 1;
    wire_peer_send(&p->peer, &(struct msg){.type = MSG_FOUND, .u.found = reply});
    free(reply);
}

static void source_serve(struct rr_probe *p, const struct msg *m)
{
    struct rr *rr = p->rr;
    if (m->type == MSG_FIND) {
        source_find(p, m);
        return;
    }
    if (m->type != MSG_HELLO) {
        assert_true(uuid_equal(&m->target, &rr->member[p->index]));
        if (rr->serve[p->index])
            rr->serve[p->index](p, m);
        return;
    }
    assert_int_equal(m->u.hello.role, ROLE_REPLICA);
    struct msg hello = {.type = MSG_HELLO,
                        .ballot.counter = HELLO_CHAINS,
                        .u.hello = {.version = WIRE_VERSION,
                                    .level_max = LEVEL_MAX,
                                    .role = ROLE_REPLICA,
                                    .cluster = rr->cluster,
                                    .identity = rr->source_identity[p->index],
                                    .n_shards = rr->source_shards[p->index]}};
    strcpy(hello.u.hello.name, rr->disk[p->index].name);
    wire_peer_send(&p->peer, &hello);
}

static void on_accept(struct listener *l, struct conn *c)
{
    struct rr *rr = l->user;
    struct rr_probe *p = probe_new(rr);
    for (unsigned i = 0; i < RR_REPLICAS; i++)
        if (rr->source[i] == l)
            p->index = i;
    p->serve = source_serve;
    p->open = true;
    rr->last_source = p;
    rr->n_source_connects++;
    wire_peer_accept(&p->peer, c, &probe_handler, p);
}

void rr_source(struct rr *rr, unsigned i, void (*serve)(struct rr_probe *p, const struct msg *m))
{
    rr->serve[i] = serve;
    if (!rr->source[i])
        assert_int_equal(io_listen(sim_reactor_io(rr->others), rr->disk[i].address, on_accept, rr,
                                   &rr->source[i]),
                         0);
}

static void rot(struct sim_disk *disk, uint8_t fill)
{
    uint8_t page[BLOCK_SIZE], want[BLOCK_SIZE];
    unsigned found = 0;
    memset(want, fill, sizeof want);
    for (uint64_t off = 0; off < sim_disk_size(disk); off += BLOCK_SIZE) {
        sim_disk_peek(disk, off, page, sizeof page);
        if (memcmp(page, want, sizeof want) != 0)
            continue;
        found++;
        sim_disk_flip(disk, off + 77, 3);
    }
    assert_int_equal(found, 2);
}

void rr_rot(struct rr *rr, uint8_t fill)
{
    rot(sim_dir_find(rr->dir, "extents/00000"), fill);
}

void rr_rot_log(struct rr *rr, uint8_t fill)
{
    rot(rr->wal, fill);
}

struct rr *rr_begin(uint64_t seed)
{
    struct rr *rr = rr_new(seed);
    rr_start_ok(rr);
    return rr;
}

bool rr_status_has(struct rr *rr, const char *text)
{
    char *json = rr_status(rr);
    bool has = strstr(json, text) != NULL;
    free(json);
    return has;
}

void rr_create_stream(struct rr_probe *p, uint64_t counter, uint64_t lease_ns)
{
    rr_create(p->rr, p);
    rr_prepare(p, counter, lease_ns);
    rr_open(p, counter, (struct log_pos){0});
}

struct entry *rr_bare_entry(struct rr *rr, uint64_t slot, uint64_t counter, enum entry_kind kind,
                            uint32_t nblocks)
{
    struct entry *e = entry_new(sim_reactor_io(rr->others)->arena, kind, 0, nblocks, NULL, 0);
    e->group = RR_GROUP;
    e->slot = slot;
    e->e = rr_ballot(counter);
    return e;
}

struct credits rr_accepted(struct rr_probe *p, uint64_t slot)
{
    const struct rr_got *g;
    do
        g = rr_take(p, MSG_ACCEPTED);
    while (g->m.u.accepted.through < slot);
    return g->m.u.accepted.credits;
}
