/* SPDX-License-Identifier: Apache-2.0 */
/* Tests a front end with two threads: the migration of clients, the status and the shutdown. */
#include "tests/lib/nbdserver/nbd_harness.h"

#include <errno.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/text.h"
#include "nbdserver/service/threads.h"
#include "tests/lib/base/record.h"
#include "tests/lib/nbdserver/fake_finder.h"
#include "tests/lib/nbdserver/volume_harness.h"

#define THREADS 2

/* Three volumes: 0 and 2 are the first thread's and never attach (no replica has their groups),
 * vol0 is the second's. */
struct front {
    struct rig *rig;
    struct harness h; /* for clients: world and hosts only */
    struct sim_reactor *sim[THREADS];
    struct service service[THREADS];
    struct thread_pool pool;
    struct fake_finder manager;
    unsigned stopped;
};

static void on_stopped(void *user)
{
    ((struct front *)user)->stopped++;
}

static bool is_attached(void *user)
{
    return volume_export(service_find_group(&((struct front *)user)->service[1], GROUP))->attached;
}

/* Those beyond the third have the longest names. */
static void add_volume(struct front *f, uint32_t i)
{
    static const char *const names[] = {"first", "vol0", "third"};
    uint64_t group = i == 1 ? GROUP : 90 + i;
    struct membership m = f->rig->members;
    snprintf(m.label.name, sizeof m.label.name, "%0*u", NAME_MAX_BYTES - 1, i);
    if (i < ARRAY_LEN(names))
        m = *fake_finder_add(&f->manager, group, names[i], &m);
    assert_non_null(service_keep_open(&f->service[thread_pool_index(group, THREADS)], group, &m));
}

static void begin_with(struct front *f, uint64_t seed, uint32_t n_volumes)
{
    static const struct record_rule operators = {"frontend-1:9", false, 0, 4};
    memset(f, 0, sizeof *f);
    f->rig = rig_new(seed);
    record_frames(f->rig->world, "operator", &operators, 1);
    fake_finder_open(&f->manager, f->rig->world, f->rig->book, ROLE_MANAGER, "manager");
    f->h.w = f->rig->world;
    f->h.client_host = sim_reactor_new(f->rig->world, "client", UINT64_C(1) << 28);
    struct service_options o = {
        .book = f->rig->book, .name = "frontend-1", .pid = 4711, .payload_limit_bytes = 64u << 20};
    struct service_callbacks cb = {.on_stopped = on_stopped, .user = f};
    struct service *services[THREADS];
    for (unsigned i = 0; i < THREADS; i++) {
        f->sim[i] = i ? sim_reactor_another(f->sim[0], UINT64_C(1) << 30)
                      : sim_reactor_new(f->rig->world, "frontend-1", UINT64_C(1) << 30);
        services[i] = &f->service[i];
        service_init(services[i], sim_reactor_io(f->sim[i]), &o, &cb);
        services[i]->nbd.attach_wait_ns = 2 * NS_PER_S;
    }
    for (uint32_t i = 0; i < n_volumes; i++)
        add_volume(f, i);
    thread_pool_init(&f->pool, services, THREADS);
    assert_int_equal(service_listen(services[0], "unix:/nbd"), 0);
    assert_int_equal(service_listen_status(services[0], "frontend-1:9"), 0);
    assert_true(sim_run_until(f->rig->world, is_attached, f, 20 * NS_PER_S));
}

static void begin(struct front *f, uint64_t seed)
{
    begin_with(f, seed, 3);
}

static bool is_stopped(void *user)
{
    return ((struct front *)user)->stopped > 0;
}

static void end(struct front *f)
{
    if (!f->service[0].stopping)
        thread_pool_stop(&f->pool);
    assert_true(sim_run_until(f->rig->world, is_stopped, f, 10 * NS_PER_S));
    assert_int_equal(f->stopped, 1);
    server_close(&f->service[0].server);
    sim_run_for(f->rig->world, 100 * NS_PER_MS);
    assert_true(thread_pool_free(&f->pool));
    for (unsigned i = 0; i < THREADS; i++)
        sim_reactor_free(f->sim[i]);
    rig_free(f->rig);
}

/* ---- clients ---- */

TEST(a_client_migrates_to_the_thread_of_its_volume)
{
    struct front f;
    struct client c;
    begin(&f, 1);
    client_enter(&c, &f.h, "vol0", true);
    assert_int_equal(f.service[0].nbd.n_connections, 0);
    assert_int_equal(f.service[1].nbd.n_connections, 1);
    do_write(&c, true, 4096, pattern, 8192);
    expect_read(&c, true, 0, 4096, 8192, pattern);
    expect_alive(&c, true);
    client_close(&c);
    sim_run_for(f.rig->world, 100 * NS_PER_MS);
    assert_int_equal(f.service[1].nbd.n_connections, 0);
    end(&f);
}

/* One thread negotiates the context, and another one uses it. */
TEST(a_selected_context_goes_with_its_client)
{
    struct front f;
    struct client c;
    begin(&f, 9);
    for (unsigned i = 0; i < 4; i++) {
        const char *name = i / 2 ? "vol0+holder" : "vol0";
        f.h.extended = i % 2;
        client_greet_structured(&c, &f.h);
        select_allocation(&c, name);
        client_go(&c, name);
        send_request(&c, NBD_CMD_BLOCK_STATUS, 0, 1, 4096, 8192);
        struct reply_seen s = take_reply(&c, true, NBD_CMD_BLOCK_STATUS, 0, 4096, 8192, NULL);
        assert_int_equal(s.n_extents, 1);
        assert_int_equal(s.extent[0].length, 8192);
        client_close(&c);
    }
    end(&f);
}

TEST(a_client_may_ask_for_one_volume_after_the_other)
{
    static const char *const names[] = {"first", "vol0", "third"};
    for (uint64_t seed = 2; seed < 12; seed++) {
        struct front f;
        struct client c;
        begin(&f, seed);
        if (seed % 2)
            sim_config(f.rig->world)->chunk_max = 1; /* byte by byte */
        client_greet(&c, &f.h, NBD_FLAG_C_FIXED_NEWSTYLE | NBD_FLAG_C_NO_ZEROES);
        for (unsigned round = 0; round < 2; round++) {
            send_option(&c, NBD_OPT_LIST, NULL, 0);
            for (unsigned i = 0; i < 3; i++) {
                struct option_answer a = take_option_reply(&c, NBD_OPT_LIST);
                assert_int_equal(a.type, NBD_REP_SERVER);
                assert_memory_equal(a.data + 4, names[i], strlen(names[i]));
            }
            assert_int_equal(take_option_reply(&c, NBD_OPT_LIST).type, NBD_REP_ACK);
            send_go(&c, NBD_OPT_INFO, "vol0");
            send_go(
                &c, NBD_OPT_INFO,
                "first"); /* at once: what the first thread gets goes along with the connection */
            send_go(&c, NBD_OPT_INFO, "nowhere");
            send_go(&c, NBD_OPT_INFO, "vol0");
            assert_int_equal(take_option_reply(&c, NBD_OPT_INFO).type, NBD_REP_INFO);
            assert_int_equal(take_option_reply(&c, NBD_OPT_INFO).type, NBD_REP_ACK);
            expect_option_error(&c, NBD_OPT_INFO, NBD_REP_ERR_SHUTDOWN,
                                NULL); /* it is not attached */
            expect_option_error(&c, NBD_OPT_INFO, NBD_REP_ERR_UNKNOWN, "no such export");
            assert_int_equal(take_option_reply(&c, NBD_OPT_INFO).type, NBD_REP_INFO);
            assert_int_equal(take_option_reply(&c, NBD_OPT_INFO).type, NBD_REP_ACK);
            send_go(&c, NBD_OPT_INFO, "");
            expect_option_error(&c, NBD_OPT_INFO, NBD_REP_ERR_UNKNOWN,
                                "there is no default export");
        }
        send_go(&c, NBD_OPT_GO, "vol0");
        assert_int_equal(take_option_reply(&c, NBD_OPT_GO).type, NBD_REP_INFO);
        assert_int_equal(take_option_reply(&c, NBD_OPT_GO).type, NBD_REP_ACK);
        sim_config(f.rig->world)->chunk_max = 64u << 10;
        do_write(&c, false, 0, pattern, 4096);
        client_close(&c);
        sim_run_for(f.rig->world, NS_PER_S);
        end(&f);
    }
}

static bool is_moving(void *user)
{
    return atomic_load(&((struct front *)user)->service[1].nbd.n_arriving) > 0;
}

TEST(a_client_may_disconnect_while_it_migrates)
{
    for (uint64_t seed = 20; seed < 40; seed++) {
        struct front f;
        struct client c;
        begin(&f, seed);
        client_greet(&c, &f.h, NBD_FLAG_C_FIXED_NEWSTYLE | NBD_FLAG_C_NO_ZEROES);
        send_go(&c, NBD_OPT_GO, "vol0");
        assert_true(sim_run_until(f.rig->world, is_moving, &f, NS_PER_S));
        assert_int_equal(f.service[0].nbd.n_connections, 0);
        client_close(&c);
        sim_run_for(f.rig->world, NS_PER_S);
        assert_int_equal(f.service[1].nbd.n_connections, 0);
        end(&f);
    }
}

TEST(a_stopping_thread_refuses_a_migrating_client)
{
    for (uint64_t seed = 40; seed < 60; seed++) {
        struct front f;
        struct client c;
        begin(&f, seed);
        client_greet(&c, &f.h, NBD_FLAG_C_FIXED_NEWSTYLE | NBD_FLAG_C_NO_ZEROES);
        send_go(&c, NBD_OPT_GO, "vol0");
        assert_true(sim_run_until(f.rig->world, is_moving, &f, NS_PER_S));
        thread_pool_stop(&f.pool);
        assert_true(sim_run_until(f.rig->world, is_stopped, &f, 10 * NS_PER_S));
        sim_run_for(f.rig->world, NS_PER_S);
        client_close(&c);
        end(&f);
    }
}

TEST(a_full_thread_refuses_a_migrating_client)
{
    struct front f;
    struct client c[3];
    begin(&f, 60);
    f.service[1].nbd.connections_max = 2;
    client_enter(&c[0], &f.h, "vol0", true);
    client_enter(&c[1], &f.h, "vol0", true);
    client_greet(&c[2], &f.h, NBD_FLAG_C_FIXED_NEWSTYLE | NBD_FLAG_C_NO_ZEROES);
    send_go(&c[2], NBD_OPT_GO, "vol0");
    expect_option_error(&c[2], NBD_OPT_GO, NBD_REP_ERR_POLICY, "too many connections");
    expect_alive(&c[0], true);
    for (unsigned i = 0; i < 3; i++)
        client_close(&c[i]);
    sim_run_for(f.rig->world, NS_PER_S);
    end(&f);
}

/* ---- operators ---- */

struct asker {
    struct wire_peer peer;
    struct msg last;
    struct command_reply reply;
    char *json;
    unsigned answers;
};

static void asker_msg(struct wire_peer *p, const struct msg *m, struct buf *payload)
{
    struct asker *a = p->user;
    a->last = *m;
    a->answers++;
    if (m->type == MSG_COMMAND_REPLY)
        a->reply = *m->u.command_reply;
    if (m->type != MSG_STATUS_REPLY)
        return;
    free(a->json);
    a->json = strndup(m->u.status_reply.json, m->u.status_reply.len);
}

static void asker_closed(struct wire_peer *p, int err, const char *reason)
{
}

static const struct wire_handler asker_wire = {.on_msg = asker_msg, .on_closed = asker_closed};

static bool heard(void *user)
{
    return ((struct asker *)user)->last.type != 0;
}

static const struct msg *ask(struct front *f, struct asker *a, struct msg m)
{
    a->last.type = 0;
    wire_peer_send(&a->peer, &m);
    assert_true(sim_run_until(f->rig->world, heard, a, 10 * NS_PER_S));
    return &a->last;
}

static void greet(struct front *f, struct asker *a)
{
    memset(a, 0, sizeof *a);
    assert_int_equal(wire_peer_connect(&a->peer, sim_reactor_io(f->h.client_host), "frontend-1:9",
                                       &asker_wire, a),
                     0);
    ask(f, a,
        (struct msg){.type = MSG_HELLO,
                     .ballot.counter = HELLO_CHAINS,
                     .u.hello = {.version = WIRE_VERSION,
                                 .level_max = LEVEL_MAX,
                                 .role = ROLE_MANAGER,
                                 .cluster = *book_cluster(f->rig->book)}});
}

static void let_go(struct front *f, struct asker *a)
{
    wire_peer_close(&a->peer);
    sim_run_for(f->rig->world, 50 * NS_PER_MS);
    free(a->json);
}

static int64_t number(const json_t *o, const char *key)
{
    return json_integer_value(json_object_get(o, key));
}

TEST(the_status_is_bounded_and_can_show_any_volume)
{
    struct front f;
    struct asker a;
    begin_with(&f, 71, 100);
    greet(&f, &a);
    ask(&f, &a, (struct msg){.type = MSG_STATUS});
    json_t *o = json_loads(a.json, 0, NULL), *volumes = json_object_get(o, "volumes");
    assert_int_equal(number(o, "volumes_open"), 100);
    assert_int_equal(json_array_size(volumes), 16);
    json_decref(o);
    for (unsigned group = 93; group < 190; group += 9) {
        ask(&f, &a, (struct msg){.type = MSG_STATUS, .group = group});
        o = json_loads(a.json, 0, NULL);
        volumes = json_object_get(o, "volumes");
        json_t *v = json_array_get(volumes, 0);
        assert_int_equal(json_array_size(volumes), 1);
        assert_int_equal(strtoul(json_string_value(json_object_get(v, "name")), NULL, 10),
                         group - 90);
        assert_int_equal(json_array_size(json_object_get(v, "replicas")), REPLICAS);
        json_decref(o);
    }
    let_go(&f, &a);
    end(&f);
}

TEST(the_status_covers_all_threads)
{
    static const char *const names[] = {"third", "first", "vol0"};
    struct front f;
    struct client c;
    struct asker a;
    begin(&f, 70);
    client_enter(&c, &f.h, "vol0", true);
    do_write(&c, true, 0, pattern, 8192);
    greet(&f, &a);
    assert_int_equal(ask(&f, &a, (struct msg){.type = MSG_STATUS, .cookie = 8})->type,
                     MSG_STATUS_REPLY);
    assert_int_equal(a.last.cookie, 8);
    json_t *o = json_loads(a.json, 0, NULL);
    if (!o)
        fail_msg("no JSON: %s", a.json);
    assert_int_equal(number(o, "threads"), 2);
    assert_int_equal(json_array_size(json_object_get(o, "missing_threads")), 0);
    assert_int_equal(number(o, "clients"), 1);
    assert_int_equal(number(json_object_get(o, "counters"), "written_bytes"), 8192);
    assert_true(number(o, "requests") >= 1);
    json_t *v = json_object_get(o, "volumes");
    assert_int_equal(json_array_size(v), 3);
    for (unsigned i = 0; i < 3; i++) {
        assert_string_equal(json_string_value(json_object_get(json_array_get(v, i), "name")),
                            names[i]);
        assert_string_equal(json_string_value(json_object_get(json_array_get(v, i), "state")),
                            i == 2 ? "attached" : "waiting");
    }
    json_decref(o);
    /* A caller may send many requests at once, and may leave before a reply. */
    struct msg m = {.type = MSG_STATUS};
    for (unsigned i = 0; i < 20; i++)
        wire_peer_send(&a.peer, &m);
    sim_run_for(f.rig->world, 100 * NS_PER_MS);
    assert_int_equal(a.answers, 22);
    wire_peer_send(&a.peer, &m);
    wire_peer_close(&a.peer);
    client_close(&c);
    sim_run_for(f.rig->world, NS_PER_S);
    free(a.json);
    end(&f);
}

/* A thread is stuck, as in a system call. Its late answer is dropped. */
TEST(a_thread_that_does_not_answer_is_named)
{
    struct front f;
    struct asker a;
    begin(&f, 71);
    greet(&f, &a);
    sim_stall(f.sim[1], 3 * NS_PER_S);
    uint64_t at = sim_now(f.rig->world);
    assert_int_equal(ask(&f, &a, (struct msg){.type = MSG_STATUS})->type, MSG_STATUS_REPLY);
    assert_true(sim_now(f.rig->world) - at < POOL_STATUS_WAIT_NS + 200 * NS_PER_MS);
    json_t *o = json_loads(a.json, 0, NULL);
    assert_non_null(o);
    assert_int_equal(json_integer_value(json_array_get(json_object_get(o, "missing_threads"), 0)),
                     1);
    assert_int_equal(json_array_size(json_object_get(o, "volumes")), 2);
    json_decref(o);
    sim_run_for(f.rig->world, 5 * NS_PER_S);
    assert_int_equal(a.answers, 2);
    assert_int_equal(f.pool.service[0]->n_calls, 0);
    /* Further requests of a caller wait for its first one. */
    sim_stall(f.sim[1], NS_PER_S / 2);
    for (unsigned i = 0; i < 20; i++)
        wire_peer_send(&a.peer, &(struct msg){.type = MSG_STATUS});
    sim_run_for(f.rig->world, NS_PER_S / 4);
    assert_int_equal(f.pool.service[0]->n_calls, 1);
    sim_run_for(f.rig->world, NS_PER_S);
    assert_int_equal(a.answers, 22);
    let_go(&f, &a);
    end(&f);
}

TEST(commands_go_to_the_thread_that_has_the_volume)
{
    struct front f;
    struct asker a;
    begin(&f, 72);
    greet(&f, &a);
    struct group_command command = {.verb = COMMAND_OPEN, .membership = f.rig->members};
    struct msg m = {.type = MSG_COMMAND, .cookie = 6, .group = GROUP, .u.command = &command};
    assert_int_equal(ask(&f, &a, m)->type, MSG_COMMAND_REPLY);
    assert_int_equal(a.last.cookie, 6);
    assert_int_equal(a.reply.error, 0);
    command = (struct group_command){.verb = COMMAND_CHANGE, .membership = a.reply.membership};
    TEXT_SET(command.membership.label.name, "renamed");
    ask(&f, &a, m);
    assert_int_equal(a.reply.error, 0);
    assert_string_equal(volume_export(service_find_group(&f.service[1], GROUP))->name, "renamed");
    m.group = 4445;
    ask(&f, &a, m);
    assert_int_equal(a.reply.error, ENOTCONN);
    let_go(&f, &a);
    end(&f);
}

ALL_TESTS(WITH(harness_buffers_make, harness_buffers_free));
