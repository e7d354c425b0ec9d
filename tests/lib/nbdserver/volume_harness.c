/* SPDX-License-Identifier: Apache-2.0 */
/* Shared by tests of the volume session: see volume_harness.h. */
#include <stdio.h>
#include <stdlib.h>

#include "base/log/log.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "nbdserver/volume/rules.h"
#include "tests/lib/base/record.h"
#include "tests/lib/nbdserver/volume_harness.h"
#include "tests/lib/test.h"

static void quiet(void *user, enum log_level level, const char *text)
{
    if (getenv("QBD_TEST_LOG"))
        fprintf(stderr, "  %s\n", text);
}

static struct uuid id_of(unsigned n)
{
    struct uuid u = {{0}};
    u.b[0] = 0xa0;
    u.b[1] = (uint8_t)n;
    return u;
}

static unsigned host_number(const struct rig *rig, unsigned i)
{
    return REPLICAS * rig->depth + i + 1;
}

static void add_disks(struct rig *rig)
{
    rig->group = GROUP + rig->depth;
    rig->members = (struct membership){
        .n_voters = REPLICAS,
        .size_blocks = FAKE_BLOCKS,
        .label = {.name = "vol0", .token = 1, .n_replicas = REPLICAS, .level = 1}};
    for (unsigned i = 0; i < REPLICAS; i++) {
        struct node *rc = &rig->disk[i];
        snprintf(rc->name, sizeof rc->name, "replica-%u", host_number(rig, i));
        snprintf(rc->address, sizeof rc->address, "replica-%u:7000", host_number(rig, i));
        rc->identity = id_of(host_number(rig, i));
        rc->role = ROLE_REPLICA;
        memcpy(rc->host, rc->name, sizeof rc->host);
        book_publish(rig->book, rc);
        rig->members.voter[i] = rc->identity;
    }
}

static void open_replicas(struct rig *rig)
{
    for (unsigned i = 0; i < REPLICAS; i++)
        fake_replica_open(&rig->replica[i], rig->world, rig->disk[i].name, &rig->cluster,
                          &rig->disk[i].identity, &rig->members, rig->group, rig->replica,
                          REPLICAS);
}

struct rig *rig_bare(uint64_t seed)
{
    struct rig *rig = calloc(1, sizeof *rig);
    assert_non_null(rig);
    log_set_sink(quiet, NULL);
    rig->world = sim_world_new(seed);
    rig->cluster = id_of(99);
    rig->book = book_new(&rig->cluster);
    book_merge_settings(
        rig->book, &(struct cluster_settings){.version = 1, .level = LEVEL_MIN, .lease_ms = 1000});
    add_disks(rig);
    return rig;
}

struct rig *rig_new(uint64_t seed)
{
    static const struct record_rule answers[REPLICAS] = {{"replica-1:7000", true, 0, 1},
                                                         {"replica-2:7000", true, 1, 1},
                                                         {"replica-3:7000", true, 2, 1}};
    struct rig *rig = rig_bare(seed);
    record_frames(rig->world, "link", answers, REPLICAS);
    open_replicas(rig);
    return rig;
}

static void on_fenced(void *user, struct volume *v)
{
    struct rig_frontend *f = user;
    f->fenced++;
}

static bool allows_change(void *user, struct group_command *command, struct why *why)
{
    const struct rig_frontend *f = user;
    const struct label *from = &volume_membership(f->volume)->label,
                       *to = &command->membership.label;
    why_set(why, "a writer is connected");
    return !f->has_writers || (command->flags & COMMAND_FORCE) ||
           (from->token == to->token && !rules_ends_connections(from, to));
}

static void evict_clients(void *user, const struct group_command *command)
{
    struct rig_frontend *f = user;
    assert_false(volume_admits(f->volume));
    f->evictions++;
}

void rig_start_frontend(struct rig *rig, unsigned i, uint64_t fail_after_ns)
{
    struct rig_frontend *f = &rig->frontend[i];
    char host[32];
    snprintf(host, sizeof host, "frontend-%u", host_number(rig, i));
    *f = (struct rig_frontend){.rig = rig, .sim = sim_reactor_new(rig->world, host, 1u << 30)};
    f->reactor = sim_reactor_io(f->sim);
    f->rpc = rpc_new(f->reactor, rig->book, &(struct node){.role = ROLE_FRONTEND}, NULL);
    f->pool = connection_pool_new(f->reactor, rig->book, host, NULL);
    struct volume_options o = {.pool = f->pool,
                               .book = rig->book,
                               .rpc = f->rpc,
                               .group = rig->group,
                               .hint = &rig->members,
                               .budget = rig->budget,
                               .frontend_name = host,
                               .fail_after_ns = fail_after_ns};
    struct volume_callbacks cb = {.on_fenced = on_fenced,
                                  .evict_clients = evict_clients,
                                  .allows_change = allows_change,
                                  .user = f};
    assert_int_equal(volume_open(f->reactor, &o, &cb, &f->volume), 0);
    f->export = volume_export(f->volume);
}

static void on_closed(void *user)
{
    ((struct rig_frontend *)user)->closed = true;
}

static bool is_closed(void *user)
{
    return ((struct rig_frontend *)user)->closed;
}

void rig_stop_frontend(struct rig *rig, unsigned i)
{
    struct rig_frontend *f = &rig->frontend[i];
    if (!f->volume)
        return;
    volume_close(f->volume, on_closed, f);
    rpc_free(f->rpc);
    assert_true(sim_run_until(rig->world, is_closed, f, 5 * NS_PER_S));
    connection_pool_free(f->pool);
    sim_run_for(rig->world, NS_PER_MS);
    volume_free(f->volume);
    f->volume = NULL;
    sim_reactor_free(f->sim); /* asserts that no buffer is in use */
}

void rig_free(struct rig *rig)
{
    for (unsigned i = 0; i < FRONTENDS; i++)
        rig_stop_frontend(rig, i);
    for (unsigned i = 0; i < REPLICAS; i++)
        if (rig->replica[i].sim)
            fake_replica_close(&rig->replica[i]);
    for (struct request *q; (q = rig->requests);) {
        assert_true(q->done);
        rig->requests = q->next;
        free(q->data);
        free(q->extent);
        free(q);
    }
    if (rig->depth == 0) {
        sim_world_free(rig->world);
        book_free(rig->book);
        log_set_sink(NULL, NULL);
    }
    free(rig);
}

static bool is_attached(void *user)
{
    return ((struct rig_frontend *)user)->export->attached;
}

void rig_attach(struct rig *rig, unsigned i)
{
    if (!sim_run_until(rig->world, is_attached, &rig->frontend[i], 20 * NS_PER_S))
        fail_msg("not attached: %s", rig->frontend[i].export->state);
}

struct rig *rig_attached(uint64_t seed)
{
    struct rig *rig = rig_new(seed);
    rig_start_frontend(rig, 0, 0);
    rig_attach(rig, 0);
    return rig;
}

struct rig *rig_clone(struct rig *origin)
{
    struct snapshot_row row = take_snapshot(origin, "base");
    struct rig *rig = must_calloc(1, sizeof *rig);
    rig->world = origin->world;
    rig->cluster = origin->cluster;
    rig->book = origin->book;
    rig->depth = origin->depth + 1;
    add_disks(rig);
    assert_int_equal(change_table(origin, TABLE_PIN, "base", rig->group), 0);
    snprintf(rig->members.label.name, NAME_MAX_BYTES, "vol%u", rig->depth);
    rig->members.label.flags = LABEL_CLONE;
    rig->members.label.base = (struct clone_base){origin->group, row.ref, row.size_blocks};
    open_replicas(rig);
    rig_start_frontend(rig, 0, 0);
    rig_attach(rig, 0);
    return rig;
}

/* ---- commands ---- */

static void on_command_done(void *user, const struct command_reply *reply)
{
    struct rig_command *o = user;
    assert_int_equal(o->answers++, 0);
    o->reply = *reply;
}

void command_begin(struct rig *rig, const struct group_command *command, struct rig_command *ret)
{
    *ret = (struct rig_command){0};
    volume_command(rig->frontend[0].volume, command, on_command_done, ret);
    assert_int_equal(ret->answers, 0);
}

static bool command_is_answered(void *user)
{
    return ((struct rig_command *)user)->answers > 0;
}

int command_await(struct rig *rig, struct rig_command *o)
{
    assert_true(sim_run_until(rig->world, command_is_answered, o, 60 * NS_PER_S));
    return o->reply.error;
}

struct group_command command_draft(struct rig *rig)
{
    return (struct group_command){.verb = COMMAND_CHANGE,
                                  .membership = *volume_membership(rig->frontend[0].volume)};
}

int command_run(struct rig *rig, const struct group_command *command)
{
    struct rig_command o;
    command_begin(rig, command, &o);
    return command_await(rig, &o);
}

struct uuid snapshot_id(const char *name)
{
    struct uuid id = {{0}};
    memcpy(id.b, name, min_u64(strlen(name), sizeof id.b));
    return id;
}

struct group_command table_command(struct rig *rig, enum table_verb verb, const char *name,
                                   uint64_t clone)
{
    struct group_command o = command_draft(rig);
    o.table_change = (struct table_change){.verb = verb, .id = snapshot_id(name), .clone = clone};
    TEXT_SET(o.table_change.name, verb == TABLE_SNAPSHOT ? name : "");
    return o;
}

int change_table(struct rig *rig, enum table_verb verb, const char *name, uint64_t clone)
{
    struct group_command o = table_command(rig, verb, name, clone);
    return command_run(rig, &o);
}

struct snapshot_row take_snapshot(struct rig *rig, const char *name)
{
    assert_int_equal(change_table(rig, TABLE_SNAPSHOT, name, 0), 0);
    const struct snapshot_row *row = NULL;
    for (unsigned i = 0; i < REPLICAS && !row; i++)
        row = table_find_name(rig->replica[i].table, name);
    assert_non_null(row);
    return *row;
}

/* ---- clients ---- */

static void take_read(struct request *q)
{
    q->data = must_calloc(1, q->r.length);
    for (uint32_t i = 0, at = 0; i < q->r.n_pieces; at += q->r.data_len[i++])
        if (q->r.data[i])
            memcpy(q->data + at, q->r.data[i]->data + q->r.data_off[i], q->r.data_len[i]);
}

static void on_done(struct export_request *r)
{
    struct request *q = r->user;
    assert_false(q->done);
    q->done = true;
    q->error = r->error;
    q->answered_ns = sim_now(q->frontend->rig->world);
    q->frontend->rig->open--;
    if (r->op == EXPORT_READ && !r->error)
        take_read(q);
    if (r->op == EXPORT_BLOCK_STATUS && !r->error) {
        q->extent = malloc(r->n_status_extents * sizeof *q->extent);
        assert_non_null(q->extent);
        memcpy(q->extent, r->data[0]->data, r->n_status_extents * sizeof *q->extent);
    }
    for (uint32_t i = 0; i < r->n_pieces; i++) {
        if (r->op == EXPORT_WRITE && r->data[i]->refs == 1)
            memset(r->data[i]->data, 0xee, r->data[i]->cap); /* This exposes a later use. */
        buf_unref(r->data[i]);
    }
}

static struct request *request_new(struct rig_frontend *f, enum export_op op, uint64_t offset,
                                   uint64_t length, uint32_t flags)
{
    struct request *q = calloc(1, sizeof *q);
    assert_non_null(q);
    q->frontend = f;
    q->next = f->rig->requests;
    f->rig->requests = q;
    q->r.op = op;
    q->r.flags = flags;
    q->r.offset = offset;
    q->r.length = length;
    q->r.done = on_done;
    q->r.user = q;
    return q;
}

static struct request *hand_over(struct request *q)
{
    struct rig_frontend *f = q->frontend;
    q->submitted_ns = sim_now(f->rig->world);
    f->rig->open++;
    export_submit(f->export, &q->r);
    return q;
}

struct request *ask_block_status(struct rig_frontend *f, uint64_t offset, uint64_t length,
                                 uint32_t most)
{
    struct request *q = request_new(f, EXPORT_BLOCK_STATUS, offset, length, 0);
    q->r.most = most;
    q->r.n_pieces = 1;
    q->r.data[0] = buf_alloc_must(f->reactor->arena, most * sizeof(struct export_extent));
    return hand_over(q);
}

struct request *submit(struct rig_frontend *f, enum export_op op, uint64_t offset, uint32_t length,
                       const uint8_t *data, uint8_t value, uint32_t flags)
{
    struct request *q = request_new(f, op, offset, length, flags);
    if (op == EXPORT_WRITE) {
        q->r.n_pieces = export_cut(offset, length, q->r.data_off, q->r.data_len);
        for (uint32_t i = 0, at = 0; i < q->r.n_pieces; at += q->r.data_len[i++]) {
            size_t cap = (q->r.data_off[i] + (size_t)q->r.data_len[i] + BLOCK_SIZE - 1) /
                         BLOCK_SIZE * BLOCK_SIZE;
            q->r.data[i] = buf_alloc_must(f->reactor->arena, cap);
            uint8_t *to = q->r.data[i]->data + q->r.data_off[i];
            if (data)
                memcpy(to, data + at, q->r.data_len[i]);
            else
                memset(to, value, q->r.data_len[i]);
        }
    }
    return hand_over(q);
}

static bool is_done(void *user)
{
    return ((struct request *)user)->done;
}

int await(struct rig *rig, struct request *q)
{
    if (!sim_run_until(rig->world, is_done, q, 60 * NS_PER_S))
        fail_msg("no answer to request %u at %llu+%llu (%s)", q->r.op,
                 (unsigned long long)q->r.offset, (unsigned long long)q->r.length,
                 q->frontend->export->state);
    return q->error;
}

static bool none_open(void *user)
{
    return ((struct rig *)user)->open == 0;
}

void await_all(struct rig *rig)
{
    if (!sim_run_until(rig->world, none_open, rig, 60 * NS_PER_S))
        fail_msg("%u requests are not answered (%s)", rig->open, rig->frontend[0].export->state);
}

void write_value(struct rig *rig, uint64_t offset, uint32_t length, uint8_t value)
{
    assert_int_equal(
        await(rig, submit(&rig->frontend[0], EXPORT_WRITE, offset, length, NULL, value, 0)), 0);
}

void check_value(struct rig *rig, uint64_t offset, uint32_t length, uint8_t value)
{
    struct request *q = submit(&rig->frontend[0], EXPORT_READ, offset, length, NULL, 0, 0);
    assert_int_equal(await(rig, q), 0);
    for (uint32_t i = 0; i < length; i++)
        if (q->data[i] != value)
            fail_msg("byte %llu is %u, not %u", (unsigned long long)(offset + i), q->data[i],
                     value);
}

static void host(char to[32], const char *kind, unsigned number)
{
    snprintf(to, 32, "%s-%u", kind, number);
}

void cut(struct rig *rig, unsigned frontend, unsigned replica)
{
    char a[32], b[32];
    host(a, "frontend", host_number(rig, frontend));
    host(b, "replica", host_number(rig, replica));
    sim_cut(rig->world, a, b);
}

void heal(struct rig *rig, unsigned frontend, unsigned replica)
{
    char a[32], b[32];
    host(a, "frontend", host_number(rig, frontend));
    host(b, "replica", host_number(rig, replica));
    sim_heal(rig->world, a, b);
}

void compare_replicas(struct rig *rig)
{
    for (unsigned i = 0; i < REPLICAS; i++)
        heal(rig, 0, i);
    sim_run_for(rig->world, 10 * NS_PER_S);
    for (unsigned i = 1; i < REPLICAS; i++) {
        assert_int_equal(rig->replica[i].applied, rig->replica[0].applied);
        assert_memory_equal(rig->replica[i].head.block, rig->replica[0].head.block, VOLUME_BYTES);
        assert_memory_equal(rig->replica[i].head.crc, rig->replica[0].head.crc,
                            sizeof rig->replica[i].head.crc);
    }
}

size_t status_text(const struct volume *v, char *text, size_t cap)
{
    json_t *status = volume_status(v, cap);
    size_t len = json_dumpb(status, text, cap, JSON_COMPACT);
    json_decref(status);
    assert_in_range(len, 1, cap - 1);
    return len;
}

int resize(struct rig *rig, uint64_t size_blocks)
{
    struct group_command o = command_draft(rig);
    o.membership.size_blocks = size_blocks;
    return command_run(rig, &o);
}

void reopen(struct rig *rig)
{
    rig_stop_frontend(rig, 0);
    rig_start_frontend(rig, 0, 0);
    rig_attach(rig, 0);
}

void set_read_time(struct rig *rig, uint64_t ns)
{
    for (unsigned i = 0; i < REPLICAS; i++)
        rig->replica[i].read_ns = (struct sim_range){ns, ns};
}

void offer(struct rig *rig, uint64_t blocks, uint32_t emergency_blocks, bool growing)
{
    for (unsigned i = 0; i < REPLICAS; i++) {
        fake_replica_set_credits(&rig->replica[i], blocks, growing);
        rig->replica[i].acceptor->credits.emergency_blocks = emergency_blocks;
    }
    sim_run_for(rig->world, NS_PER_S);
}

void isolate(struct rig *rig, unsigned frontend, bool is_isolated)
{
    for (unsigned i = 0; i < REPLICAS; i++)
        (is_isolated ? cut : heal)(rig, frontend, i);
}
