/* SPDX-License-Identifier: Apache-2.0 */
/* The listeners of a front end, its status, and callers that misbehave. */
#include "tests/lib/nbdserver/nbd_harness.h"

#include <errno.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>

#include "nbdserver/service/service.h"
#include "tests/lib/base/record.h"
#include "tests/lib/nbdserver/volume_harness.h"

struct front {
    struct rig *rig;
    struct harness h; /* for clients: world and hosts only */
    struct sim_reactor *sim;
    struct service service;
    unsigned stopped;
};

static void on_stopped(void *user)
{
    ((struct front *)user)->stopped++;
}

static void make(struct front *f, uint64_t seed)
{
    memset(f, 0, sizeof *f);
    static const struct record_rule operators = {"frontend-1:9", false, 0, 4};
    f->rig = rig_new(seed);
    record_frames(f->rig->world, "operator", &operators, 1);
    f->h.w = f->rig->world;
    f->h.client_host = sim_reactor_new(f->rig->world, "client", UINT64_C(1) << 28);
    f->sim = sim_reactor_new(f->rig->world, "frontend-1", UINT64_C(1) << 30);
    struct service_options o = {.book = f->rig->book,
                                .identity = {{0xfe}},
                                .name = "frontend-1",
                                .pid = 4711,
                                .payload_limit_bytes = 64u << 20};
    struct service_callbacks cb = {.on_stopped = on_stopped, .user = f};
    service_init(&f->service, sim_reactor_io(f->sim), &o, &cb);
}

static bool is_attached(void *user)
{
    return volume_export(service_find_group(&((struct front *)user)->service, GROUP))->attached;
}

static void begin(struct front *f, uint64_t seed)
{
    make(f, seed);
    assert_non_null(service_keep_open(&f->service, GROUP, &f->rig->members));
    assert_int_equal(service_listen(&f->service, "unix:/nbd"), 0);
    assert_int_equal(service_listen_status(&f->service, "frontend-1:9"), 0);
    assert_true(sim_run_until(f->rig->world, is_attached, f, 20 * NS_PER_S));
}

static bool is_stopped(void *user)
{
    return ((struct front *)user)->service.stopped;
}

/* Everything in order; the service must stop within max_ns. */
static void end_within(struct front *f, uint64_t max_ns)
{
    if (!f->service.stopping)
        service_stop(&f->service);
    assert_true(sim_run_until(f->rig->world, is_stopped, f, max_ns));
    assert_int_equal(f->stopped, 1);
    if (f->service.server.listener)
        server_close(&f->service.server);
    sim_run_for(f->rig->world, 100 * NS_PER_MS);
    assert_true(service_free(&f->service));
    sim_reactor_free(f->sim);
    rig_free(f->rig);
}

/* ---- one that asks for the status ---- */

struct asker {
    struct wire_peer peer;
    bool open, closed;
    struct msg last;
    unsigned answers;
    char *json;
};

static void asker_open(struct wire_peer *p)
{
    ((struct asker *)p->user)->open = true;
}

static void asker_msg(struct wire_peer *p, const struct msg *m, struct buf *payload)
{
    struct asker *a = p->user;
    a->last = *m;
    a->answers++;
    if (m->type != MSG_STATUS_REPLY)
        return;
    free(a->json);
    a->json = strndup(m->u.status_reply.json, m->u.status_reply.len);
}

static void asker_closed(struct wire_peer *p, int err, const char *reason)
{
    ((struct asker *)p->user)->closed = true;
    assert_null(reason);
}

static const struct wire_handler asker_wire = {
    .on_open = asker_open, .on_msg = asker_msg, .on_closed = asker_closed};

static bool heard(void *user)
{
    struct asker *a = user;
    return a->last.type != 0 || a->closed;
}

static void asker_connect(struct front *f, struct asker *a)
{
    memset(a, 0, sizeof *a);
    assert_int_equal(wire_peer_connect(&a->peer, sim_reactor_io(f->h.client_host), "frontend-1:9",
                                       &asker_wire, a),
                     0);
}

static const struct msg *ask(struct front *f, struct asker *a, struct msg m)
{
    a->last.type = 0;
    wire_peer_send(&a->peer, &m);
    assert_true(sim_run_until(f->rig->world, heard, a, 10 * NS_PER_S));
    return &a->last;
}

static const struct msg *greet(struct front *f, struct asker *a)
{
    asker_connect(f, a);
    return ask(f, a,
               (struct msg){.type = MSG_HELLO,
                            .cookie = 3,
                            .ballot.counter = HELLO_CHAINS,
                            .u.hello = {.version = WIRE_VERSION,
                                        .level_max = LEVEL_MAX,
                                        .role = ROLE_TOOL,
                                        .cluster = *book_cluster(f->rig->book)}});
}

static void let_go(struct front *f, struct asker *a)
{
    wire_peer_close(&a->peer);
    sim_run_for(f->rig->world, 50 * NS_PER_MS);
    free(a->json);
}

static json_t *status(struct front *f)
{
    struct asker a;
    assert_int_equal(greet(f, &a)->type, MSG_HELLO);
    assert_int_equal(ask(f, &a, (struct msg){.type = MSG_STATUS, .cookie = 8})->type,
                     MSG_STATUS_REPLY);
    assert_int_equal(a.last.cookie, 8);
    json_t *o = json_loads(a.json, 0, NULL);
    if (!o)
        fail_msg("no JSON: %s", a.json);
    let_go(f, &a);
    return o;
}

static void check_string(const json_t *o, const char *key, const char *want)
{
    const char *s = json_string_value(json_object_get(o, key));
    if (!s || strcmp(s, want) != 0)
        fail_msg("%s: %s instead of %s", key, s ? s : "nothing", want);
}

TEST(the_status_lists_clients_volumes_and_replicas)
{
    struct front f;
    struct client c;
    begin(&f, 1);
    client_enter(&c, &f.h, "vol0", true);
    do_write(&c, true, 4096, pattern, 8192);
    sim_reset(f.rig->world, "frontend-1", "replica-3");
    sim_run_for(f.rig->world, 5 * NS_PER_MS);
    sim_cut(f.rig->world, "frontend-1", "replica-3");
    sim_run_for(f.rig->world, 5 * NS_PER_S);
    json_t *o = status(&f);
    check_string(o, "name", "frontend-1");
    check_string(o, "role", "nbdserver");
    check_string(o, "state", "up");
    assert_int_equal(json_integer_value(json_object_get(o, "pid")), 4711);
    assert_int_equal(json_integer_value(json_object_get(o, "clients")), 1);
    assert_true(json_integer_value(json_object_get(o, "requests")) >= 1);
    assert_true(json_integer_value(json_object_get(o, "uptime_ms")) >= 5000);
    json_t *v = json_array_get(json_object_get(o, "volumes"), 0);
    check_string(v, "name", "vol0");
    check_string(v, "state", "attached");
    check_string(v, "holder", "frontend-1");
    json_t *r = json_object_get(v, "replicas");
    assert_int_equal(json_array_size(r), REPLICAS);
    check_string(json_array_get(r, 0), "link", "up");
    check_string(json_array_get(r, 0), "stream", "open");
    check_string(json_array_get(r, 2), "stream", "down");
    assert_true(json_string_length(json_object_get(json_array_get(r, 2), "problem")) > 0); /* why */
    json_decref(o);
    sim_heal(f.rig->world, "frontend-1", "replica-3");
    client_close(&c);
    end_within(&f, 10 * NS_PER_S);
}

TEST(the_status_is_valid_with_any_text_from_replicas)
{
    struct front f;
    begin(&f, 10);
    f.rig->replica[2].refuses = "\xff \"gr\xc3\xbc\xc3\x9f dich\" \\ \xed\xa0\x80 \xe2\x82";
    fake_replica_drop_connections(&f.rig->replica[2]);
    sim_run_for(f.rig->world, 5 * NS_PER_S);
    json_t *o = status(&f), *v = json_array_get(json_object_get(o, "volumes"), 0);
    check_string(json_array_get(json_object_get(v, "replicas"), 2), "problem",
                 "refused: ? \"gr\xc3\xbc\xc3\x9f dich\" \\ ??? ??");
    json_decref(o);
    end_within(&f, 10 * NS_PER_S);
}

TEST(the_operators_socket_takes_nothing_else)
{
    struct front f;
    struct asker a;
    begin(&f, 2);
    const struct msg *m = greet(&f, &a);
    assert_int_equal(m->type, MSG_HELLO);
    assert_int_equal(m->cookie, 3);
    assert_int_equal(m->u.hello.role, ROLE_FRONTEND);
    assert_true(uuid_equal(&m->u.hello.cluster, book_cluster(f.rig->book)));
    assert_string_equal(m->u.hello.name, "frontend-1");
    assert_false(uuid_is_zero(&m->u.hello.identity));
    m = ask(&f, &a, (struct msg){.type = MSG_QUERY, .group = GROUP});
    assert_int_equal(m->type, MSG_REFUSED);
    assert_string_equal(m->u.refused.reason,
                        "frontend-1: a front end does not accept QUERY from the qbd command");
    let_go(&f, &a);

    asker_connect(&f, &a);
    m = ask(&f, &a, (struct msg){.type = MSG_STATUS});
    assert_int_equal(m->type, MSG_REFUSED);
    assert_string_equal(m->u.refused.reason, "frontend-1: the first message must be HELLO");
    let_go(&f, &a);

    asker_connect(&f, &a);
    m = ask(&f, &a,
            (struct msg){.type = MSG_HELLO,
                         .u.hello = {.version = WIRE_VERSION + 7, .role = ROLE_TOOL}});
    assert_int_equal(m->type, MSG_REFUSED);
    assert_non_null(strstr(m->u.refused.reason, "protocol version"));
    let_go(&f, &a);

    struct msg command = {
        .type = MSG_COMMAND,
        .group = GROUP,
        .u.command = &(struct group_command){.verb = COMMAND_OPEN, .membership = f.rig->members}};
    greet(&f, &a);
    m = ask(&f, &a, (struct msg){.type = MSG_BOOK, .u.book = &(struct book_request){.first = 0}});
    assert_int_equal(m->type, MSG_BOOK_REPLY);
    m = ask(&f, &a, command);
    assert_int_equal(m->type, MSG_REFUSED);
    assert_string_equal(m->u.refused.reason,
                        "frontend-1: a front end does not accept COMMAND from the qbd command");
    let_go(&f, &a);

    asker_connect(&f, &a); /* of another cluster: it may look, and change nothing */
    assert_int_equal(
        ask(&f, &a,
            (struct msg){
                .type = MSG_HELLO,
                .ballot.counter = HELLO_CHAINS,
                .u.hello = {.version = WIRE_VERSION, .level_max = LEVEL_MAX, .role = ROLE_TOOL}})
            ->type,
        MSG_HELLO);
    assert_int_equal(ask(&f, &a, (struct msg){.type = MSG_STATUS})->type, MSG_STATUS_REPLY);
    m = ask(&f, &a, command);
    assert_int_equal(m->type, MSG_REFUSED);
    assert_non_null(strstr(m->u.refused.reason, "another cluster"));
    let_go(&f, &a);
    assert_int_equal(server_count_callers(&f.service.server), 0);
    end_within(&f, 10 * NS_PER_S);
}

static bool is_closed(void *user)
{
    return ((struct asker *)user)->closed;
}

TEST(one_operator_too_many_is_dropped)
{
    struct front f;
    static struct asker a[SERVICE_CALLERS_MAX], more;
    begin(&f, 3);
    for (unsigned i = 0; i < SERVICE_CALLERS_MAX; i++)
        assert_int_equal(greet(&f, &a[i])->type, MSG_HELLO);
    asker_connect(&f, &more);
    assert_true(sim_run_until(f.rig->world, is_closed, &more, 10 * NS_PER_S));
    assert_int_equal(server_count_callers(&f.service.server), SERVICE_CALLERS_MAX);
    let_go(&f, &a[4]);
    json_decref(status(&f)); /* there is a place again */
    for (unsigned i = 0; i < SERVICE_CALLERS_MAX; i++)
        assert_int_equal(a[i].closed, i == 4);
    end_within(&f, 10 * NS_PER_S); /* with all of them open */
    for (unsigned i = 0; i < SERVICE_CALLERS_MAX; i++)
        assert_true(a[i].closed || i == 4);
}

/* Silent connections keep no operator out, and are closed after a while. */
TEST(silent_operators_make_room)
{
    struct front f;
    struct asker a[SERVER_PENDING_MAX];
    begin(&f, 8);
    for (unsigned i = 0; i < SERVER_PENDING_MAX; i++) {
        asker_connect(&f, &a[i]);
        sim_run_for(f.rig->world, 10 * NS_PER_MS);
    }
    json_decref(status(&f));
    assert_true(a[0].closed);
    assert_false(a[1].closed);
    sim_run_for(f.rig->world, HELLO_TIMEOUT_NS);
    for (unsigned i = 0; i < SERVER_PENDING_MAX; i++)
        assert_true(a[i].closed);
    assert_int_equal(server_count_callers(&f.service.server), 0);
    end_within(&f, 10 * NS_PER_S);
}

static bool has_answered_5000(void *user)
{
    return ((struct asker *)user)->answers == 1 + 5000;
}

/* A caller that does not read its replies is not read from, and gets all of them later. */
TEST(unread_replies_do_not_pile_up)
{
    struct front f;
    struct asker a;
    begin(&f, 9);
    greet(&f, &a);
    wire_peer_pause(&a.peer, true);
    for (unsigned i = 0; i < 5000; i++)
        wire_peer_send(&a.peer, &(struct msg){.type = MSG_STATUS, .cookie = i});
    sim_run_for(f.rig->world, 5 * NS_PER_S);
    const struct caller *c = container_of(f.service.server.callers.next, struct caller, link);
    assert_in_range(conn_unsent(c->peer.conn), WIRE_BODY_MAX, 3 * WIRE_BODY_MAX);
    wire_peer_pause(&a.peer, false);
    assert_true(sim_run_until(f.rig->world, has_answered_5000, &a, 60 * NS_PER_S));
    let_go(&f, &a);
    end_within(&f, 10 * NS_PER_S);
}

/* The client's request reaches no disk, and it is served when the network is back. */
TEST(the_status_shows_clients_that_wait_for_a_lookup)
{
    struct front f;
    struct client c;
    make(&f, 4);
    assert_int_equal(service_listen(&f.service, "unix:/nbd"), 0);
    assert_int_equal(service_listen_status(&f.service, "frontend-1:9"), 0);
    isolate(f.rig, 0, true);
    client_greet(&c, &f.h, 3);
    send_go(&c, NBD_OPT_GO, "vol0");
    sim_run_for(f.rig->world, 6 * NS_PER_S);
    json_t *o = status(&f), *lookup = json_array_get(json_object_get(o, "lookups"), 0);
    check_string(lookup, "volume", "vol0");
    check_string(lookup, "cause", "no manager leads, and only 0 of 3 disks answer");
    assert_true(json_integer_value(json_object_get(lookup, "waiting_ms")) >= 5000);
    json_decref(o);
    isolate(f.rig, 0, false);
    assert_int_equal(take_option_reply(&c, NBD_OPT_GO).type, NBD_REP_INFO);
    client_close(&c);
    end_within(&f, 10 * NS_PER_S);
}

/* ---- beginnings ---- */

TEST(a_failure_to_serve_is_an_error)
{
    struct front f;
    make(&f, 5);
    assert_null(service_keep_open(&f.service, GROUP, &(struct membership){0}));
    assert_int_equal(service_listen(&f.service, "nowhere"), -EINVAL);
    assert_int_equal(service_listen(&f.service, "unix:/nbd"), 0);
    assert_int_equal(service_listen(&f.service, "unix:/nbd"), -EADDRINUSE);
    assert_int_equal(service_listen(&f.service, "unix:/second"), 0);
    assert_int_equal(f.service.n_listeners, 2);
    assert_int_equal(service_listen_status(&f.service, "unix:/nbd"), -EADDRINUSE);
    assert_false(f.service.server.listener);
    end_within(&f, 10 * NS_PER_S);
}

ALL_TESTS(WITH(harness_buffers_make, harness_buffers_free));
