/* SPDX-License-Identifier: Apache-2.0 */
/* Two front ends of one volume (docs/internals/failover.md): clients of the one that stands by are
 * served through the holder, and see one disk, whatever happens to front ends and to the network
 * between them. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <errno.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/log.h"
#include "base/proto/nbd.h"
#include "nbdserver/service/served.h"
#include "tests/lib/nbdserver/byte_history.h"
#include "tests/lib/nbdserver/volume_harness.h"

#define FRONTS 2
#define CLIENTS 4
#define REGION (8 * BLOCK_SIZE)
#define OPS 160u /* of one history */

struct front {
    struct sim_reactor *sim;
    struct service *service;
    struct served_volume *served;
};

struct house {
    struct rig *rig;
    struct front front[FRONTS];
    struct node node[FRONTS];
    struct sim_reactor *clients;
    uint64_t fail_after_ns; /* of front ends that are started from now on */
    bool clients_are_local;
    const char *export;     /* The name that client_open() asks for. */
    uint32_t in_flight_max; /* For front ends that start from now on, or 0 for the default. */
};

/* ---- front ends ---- */

static const char *const local_address[FRONTS] = {"unix:/frontend-1", "unix:/frontend-2"};

static void start_front(struct house *h, unsigned i)
{
    struct front *f = &h->front[i];
    const struct node *c = &h->node[i];
    struct service_options o = {.book = h->rig->book,
                                .name = c->name,
                                .pid = 1,
                                .payload_limit_bytes = 64u << 20,
                                .fail_after_ns = h->fail_after_ns};
    f->sim = sim_reactor_new(h->rig->world, c->name, UINT64_C(1) << 30);
    f->service = calloc(1, sizeof *f->service);
    assert_non_null(f->service);
    service_init(f->service, sim_reactor_io(f->sim), &o, NULL);
    if (h->in_flight_max)
        f->service->nbd.in_flight_max = h->in_flight_max;
    assert_non_null(service_keep_open(f->service, GROUP, &h->rig->members));
    f->served = hash_get(&f->service->by_group, GROUP);
    assert_int_equal(service_listen(f->service, c->client_address), 0);
    assert_int_equal(service_listen(f->service, local_address[i]), 0);
}

static void kill_front(struct house *h, unsigned i)
{
    sim_reactor_crash(h->front[i].sim, SIM_KILL);
    sim_bury(h->front[i].service);
    h->front[i] = (struct front){0};
}

static bool holds(const struct house *h, unsigned i)
{
    return h->front[i].service && volume_export(h->front[i].served->volume)->attached;
}

static bool somebody_holds(void *user)
{
    return holds(user, 0) || holds(user, 1);
}

static bool all_serve(void *user)
{
    struct house *h = user;
    for (unsigned i = 0; i < FRONTS; i++)
        if (!h->front[i].service || !h->front[i].served->relay.export.attached)
            return false;
    return true;
}

static struct house *house_new(uint64_t seed)
{
    struct house *h = calloc(1, sizeof *h);
    assert_non_null(h);
    h->rig = rig_new(seed);
    h->export = "vol0";
    for (unsigned i = 0; i < FRONTS; i++) {
        struct node *c = &h->node[i];
        snprintf(c->name, sizeof c->name, "frontend-%u", i + 1);
        snprintf(c->client_address, sizeof c->client_address, "frontend-%u:10809", i + 1);
        c->role = ROLE_FRONTEND;
        c->identity = (struct uuid){{0xfe, (uint8_t)i}};
        book_publish(h->rig->book, c);
    }
    h->clients = sim_reactor_new(h->rig->world, "client", UINT64_C(1) << 28);
    start_front(h, 0);
    assert_true(sim_run_until(h->rig->world, somebody_holds, h, 20 * NS_PER_S)); /* the first one */
    start_front(h, 1);
    assert_true(sim_run_until(h->rig->world, all_serve, h, 20 * NS_PER_S));
    return h;
}

/* Its clients may repeat their writes: they are local, or they use +single. */
static struct house *house_for_repeating(uint64_t seed, bool are_local)
{
    struct house *h = house_new(seed);
    h->clients_are_local = are_local;
    h->export = are_local ? "vol0" : "vol0+single";
    return h;
}

static bool is_stopped(void *user)
{
    return ((struct front *)user)->service->stopped;
}

static void end_front(struct house *h, unsigned i)
{
    struct front *f = &h->front[i];
    if (!f->service->stopping)
        service_stop(f->service);
    assert_true(sim_run_until(h->rig->world, is_stopped, f, 10 * NS_PER_S));
    sim_run_for(h->rig->world, 100 * NS_PER_MS);
    assert_true(service_free(f->service));
    sim_reactor_free(f->sim); /* asserts that no buffer is in use */
    free(f->service);
    *f = (struct front){0};
}

static void house_free(struct house *h)
{
    sim_run_for(h->rig->world, 200 * NS_PER_MS);
    for (unsigned i = 0; i < FRONTS; i++)
        if (h->front[i].service)
            end_front(h, i);
    sim_reactor_free(h->clients);
    rig_free(h->rig);
    free(h);
}

/* ---- clients: the link that front ends use among themselves serves as one ---- */

struct client {
    struct house *house;
    struct nbd_link link;
    unsigned front; /* to which it connects */
    unsigned ended; /* how often its connection was */
};

struct asked {
    struct export_request r;
    struct client *client;
    bool done;
    uint8_t value; /* of a write */
    uint8_t data[REGION];
    uint64_t begin, end;
};

static void link_up(struct nbd_link *l)
{
}

static void link_closed(struct nbd_link *l)
{
    struct client *c = l->user;
    c->ended++;
    for (struct list *n; (n = list_pop_front(&l->sent));) {
        struct asked *a =
            container_of(container_of(n, struct export_request, link), struct asked, r);
        a->r.error = EXPORT_IN_DOUBT;
        a->r.done(&a->r);
    }
}

static const struct nbd_link_handler link_handler = {.up = link_up, .closed = link_closed};

static void client_make(struct client *c, struct house *h, unsigned front)
{
    *c = (struct client){.house = h, .front = front};
    nbd_link_init(&c->link, sim_reactor_io(h->clients), &link_handler, c);
}

static bool try_to_open(struct client *c, const char *name)
{
    return c->link.state == NBD_LINK_CLOSED &&
           nbd_link_open(&c->link,
                         c->house->clients_are_local ? local_address[c->front]
                                                     : c->house->node[c->front].client_address,
                         name);
}

static bool is_settled(void *user)
{
    enum nbd_link_state s = ((struct client *)user)->link.state;
    return s == NBD_LINK_UP || s == NBD_LINK_CLOSED;
}

static void client_open(struct client *c, struct house *h, unsigned front)
{
    client_make(c, h, front);
    c->link.admission_ns = 20 * NS_PER_S;
    assert_true(try_to_open(c, h->export));
    assert_true(sim_run_until(h->rig->world, is_settled, c, 20 * NS_PER_S));
    if (c->link.state != NBD_LINK_UP)
        fail_msg("not connected: %s", c->link.problem);
}

static void client_close(struct client *c)
{
    nbd_link_close(&c->link);
    assert_true(sim_run_until(c->house->rig->world, is_settled, c, 20 * NS_PER_S));
}

/* Says DISC with requests under way and hangs up, as the kernel does when its device is detached.
 */
static void client_leave(struct client *c)
{
    struct nbd_request_header disc = {.magic = htobe32(NBD_REQUEST_MAGIC),
                                      .type = htobe16(NBD_CMD_DISC)};
    conn_send(c->link.conn, &(struct segment){NULL, &disc, sizeof disc}, 1);
    c->link.state = NBD_LINK_CLOSING;
    conn_finish(c->link.conn);
    assert_true(sim_run_until(c->house->rig->world, is_settled, c, 20 * NS_PER_S));
}

static void on_done(struct export_request *r)
{
    struct asked *a = container_of(r, struct asked, r);
    uint32_t at = 0;
    a->done = true;
    a->end = ++a->client->house->rig->points;
    for (uint32_t i = 0; i < r->n_pieces; i++) {
        if (r->op == EXPORT_READ && !r->data[i])
            memset(a->data + at, 0, r->data_len[i]);
        else if (r->op == EXPORT_READ)
            memcpy(a->data + at, r->data[i]->data + r->data_off[i], r->data_len[i]);
        at += r->data_len[i];
        buf_unref(r->data[i]);
    }
}

static struct asked *ask(struct client *c, enum export_op op, uint64_t offset, uint32_t length,
                         uint8_t value)
{
    struct asked *a = calloc(1, sizeof *a);
    assert_non_null(a);
    a->client = c;
    a->value = value;
    a->r = (struct export_request){.op = op, .offset = offset, .length = length, .done = on_done};
    if (op == EXPORT_WRITE) {
        a->r.n_pieces = export_cut(offset, length, a->r.data_off, a->r.data_len);
        for (uint32_t i = 0; i < a->r.n_pieces; i++) {
            a->r.data[i] =
                buf_alloc_must(c->link.reactor->arena, a->r.data_off[i] + a->r.data_len[i]);
            memset(a->r.data[i]->data, value, a->r.data[i]->cap);
        }
    }
    a->begin = ++c->house->rig->points;
    nbd_link_send(&c->link, &a->r);
    return a;
}

static bool is_done(void *user)
{
    return ((struct asked *)user)->done;
}

/* Its error; the first byte read is *ret. */
static int await_answer(struct asked *a, uint8_t *ret)
{
    assert_true(sim_run_until(a->client->house->rig->world, is_done, a, 30 * NS_PER_S));
    int error = a->r.error;
    if (ret)
        *ret = a->data[0];
    free(a);
    return error;
}

static void put(struct client *c, uint8_t value)
{
    assert_int_equal(await_answer(ask(c, EXPORT_WRITE, 100, 9000, value), NULL), 0);
}

static void expect(struct client *c, uint8_t value)
{
    uint8_t got;
    assert_int_equal(await_answer(ask(c, EXPORT_READ, 5000, 512, 0), &got), 0);
    assert_int_equal(got, value);
}

/* ---- scenarios ---- */

static void a_standby_serves_through_the_holder(void **state)
{
    struct house *h = house_new(1);
    struct client a, b;
    client_open(&a, h, 0);
    client_open(&b, h, 1);
    assert_true(holds(h, 0) && !holds(h, 1));
    assert_int_equal(b.link.size_bytes, VOLUME_BYTES);
    put(&a, 1);
    expect(&b, 1);
    put(&b, 2);
    expect(&a, 2);
    assert_int_equal(await_answer(ask(&b, EXPORT_ZERO, 0, 16384, 0), NULL), 0);
    expect(&a, 0);
    assert_int_equal(await_answer(ask(&b, EXPORT_FLUSH, 0, 0, 0), NULL), 0);
    assert_int_equal(await_answer(ask(&b, EXPORT_TRIM, 0, 16384, 0), NULL), 0);
    client_close(&a);
    client_close(&b);
    house_free(h);
}

/* The end of a volume that has grown stays where it is while nobody holds it. */
static void a_standby_that_waits_knows_the_size(void **state)
{
    struct house *h = house_new(8);
    struct client c;
    uint8_t got;
    end_front(h, 1);
    h->rig->members.size_blocks = VOLUME_BYTES / 2 / BLOCK_SIZE; /* as it was once */
    start_front(h, 1);
    assert_true(sim_run_until(h->rig->world, all_serve, h, 20 * NS_PER_S));
    client_open(&c, h, 1);
    assert_int_equal(await_answer(ask(&c, EXPORT_WRITE, VOLUME_BYTES - 4096, 4096, 5), NULL), 0);
    kill_front(h, 0);
    sim_run_for(h->rig->world, 200 * NS_PER_MS);
    assert_false(holds(h, 1));
    assert_int_equal(await_answer(ask(&c, EXPORT_READ, VOLUME_BYTES - 4096, 4096, 0), &got), 0);
    assert_int_equal(got, 5);
    client_close(&c);
    house_free(h);
}

static void on_resized(void *user, const struct order_reply *reply)
{
    *(int *)user = -reply->error;
}

static bool has_ended(void *user)
{
    return *(int *)user != 1;
}

/* It asked the holder in the middle of a shrink, which came to nothing: the replicas have no news,
 * and the volume is as large as it was. */
static void a_standby_forgets_a_size_that_never_was(void **state)
{
    struct house *h = house_new(9);
    int err = 1;
    end_front(h, 1);
    end_front(h, 0);
    h->fail_after_ns = NS_PER_S;
    start_front(h, 0);
    assert_true(sim_run_until(h->rig->world, somebody_holds, h, 20 * NS_PER_S));
    for (unsigned i = 0; i < REPLICAS; i++)
        cut(h->rig, 0, i);
    struct volume *v = h->front[0].served->volume;
    struct order shrink = {.verb = ORDER_CHANGE, .membership = *volume_membership(v)};
    shrink.membership.size_blocks = VOLUME_BYTES / 2 / BLOCK_SIZE;
    volume_order(v, &shrink, on_resized, &err);
    start_front(h, 1);
    assert_true(sim_run_until(h->rig->world, all_serve, h, NS_PER_S));
    assert_int_equal(h->front[1].served->relay.export.size_bytes, VOLUME_BYTES / 2);
    for (unsigned i = 0; i < REPLICAS; i++)
        cut(h->rig, 1, i);
    assert_true(sim_run_until(h->rig->world, has_ended, &err, 20 * NS_PER_S));
    assert_int_equal(err, -EIO);
    for (unsigned i = 0; i < REPLICAS; i++)
        heal(h->rig, 0, i);
    sim_run_for(h->rig->world, 2 * NS_PER_S);
    for (unsigned i = 0; i < REPLICAS; i++)
        heal(h->rig, 1, i);
    sim_run_for(h->rig->world, 20 * NS_PER_S);
    assert_true(holds(h, 0) && !holds(h, 1));
    assert_int_equal(h->front[0].served->relay.export.size_bytes, VOLUME_BYTES);
    assert_int_equal(h->front[1].served->relay.export.size_bytes, VOLUME_BYTES);
    house_free(h);
}

/* The holder dies, and with it most replicas: nobody is left whom a standby could ask, and its
 * clients were promised an end. */
static void who_asks_a_standby_in_vain_is_told(void **state)
{
    struct house *h = house_new(11);
    struct client c;
    for (unsigned i = 0; i < 2; i++)
        end_front(h, 1 - i);
    h->fail_after_ns = 4 * NS_PER_S;
    for (unsigned i = 0; i < 2; i++) {
        start_front(h, i);
        assert_true(sim_run_until(h->rig->world, somebody_holds, h, 20 * NS_PER_S));
    }
    assert_true(sim_run_until(h->rig->world, all_serve, h, 20 * NS_PER_S));
    client_open(&c, h, 1);
    put(&c, 1);
    for (unsigned i = 0; i < REPLICAS; i++)
        cut(h->rig, 1, i);
    end_front(h, 0);
    struct asked *r = ask(&c, EXPORT_READ, 5000, 512, 0), *w = ask(&c, EXPORT_WRITE, 100, 9000, 2);
    sim_run_for(h->rig->world, 2 * NS_PER_S);
    assert_true(!r->done && !w->done);
    assert_int_equal(await_answer(r, NULL), EIO);
    assert_int_equal(await_answer(w, NULL), EIO);
    for (unsigned i = 0; i < REPLICAS; i++)
        heal(h->rig, 1, i);
    client_close(&c);
    house_free(h);
}

static void nobody_passes_on_what_was_passed_on(void **state)
{
    struct house *h = house_new(2);
    struct client c;
    client_make(&c, h, 1);
    assert_true(try_to_open(&c, "vol0+holder"));
    assert_true(sim_run_until(h->rig->world, is_settled, &c, 20 * NS_PER_S));
    assert_int_equal(c.link.state, NBD_LINK_CLOSED);
    assert_non_null(strstr(c.link.problem, "held by frontend-1"));
    client_open(&c, h, 0);
    client_close(&c);
    house_free(h);
}

static size_t count_outages(const struct house *h, unsigned i)
{
    json_t *status = status_peek(h->front[i].service);
    size_t n = json_array_size(json_object_get(status, "outages"));
    json_decref(status);
    return n;
}

static void a_standby_has_an_outage_only_while_the_holder_is_silent(void **state)
{
    struct house *h = house_new(3);
    sim_run_for(h->rig->world, 10 * NS_PER_S);
    assert_int_equal(count_outages(h, 1), 0);
    sim_cut(h->rig->world, "frontend-1", "frontend-2");
    sim_run_for(h->rig->world, REPORT_STALL_NS);
    assert_true(count_outages(h, 0) == 0 && count_outages(h, 1) == 1);
    sim_heal(h->rig->world, "frontend-1", "frontend-2");
    sim_run_for(h->rig->world, 10 * NS_PER_S);
    assert_int_equal(count_outages(h, 1), 0);
    house_free(h);
}

/* A remote client with an unanswered write is disconnected. The others notice only a pause. */
static void a_standby_takes_over_with_its_clients(void **state)
{
    struct house *h = house_new(3);
    struct client quiet, reader, writer;
    client_open(&quiet, h, 1);
    client_open(&reader, h, 1);
    client_open(&writer, h, 1);
    put(&quiet, 7);
    expect(&reader, 7);
    put(&writer, 8);
    for (unsigned i = 0; i < REPLICAS; i++)
        cut(h->rig, 0, i); /* the holder can answer nothing now */
    struct asked *write = ask(&writer, EXPORT_WRITE, 0, 4096, 9);
    sim_run_for(h->rig->world, 50 * NS_PER_MS);
    struct asked *read = ask(&reader, EXPORT_READ, 5000, 512, 0);
    kill_front(h, 0);
    assert_int_equal(await_answer(write, NULL), EXPORT_IN_DOUBT);
    assert_int_equal(writer.ended, 1);
    uint8_t got;
    assert_int_equal(await_answer(read, &got), 0);
    assert_int_equal(got, 8);
    assert_true(holds(h, 1));
    put(&quiet, 10);
    expect(&reader, 10);
    assert_int_equal(quiet.ended + reader.ended, 0);
    for (unsigned i = 0; i < REPLICAS; i++)
        heal(h->rig, 0, i);
    client_close(&quiet);
    client_close(&reader);
    house_free(h);
}

static void end_in_order(uint64_t seed)
{
    struct house *h = house_new(seed);
    struct client quiet, writer, direct;
    client_open(&quiet, h, 1);
    client_open(&writer, h, 1);
    client_make(&direct, h, 0);
    assert_true(try_to_open(&direct, "vol0+holder"));
    assert_true(sim_run_until(h->rig->world, is_settled, &direct, NS_PER_S));
    put(&quiet, 1);
    put(&writer, 2);
    for (unsigned i = 0; i < REPLICAS; i++)
        h->rig->replica[i].durable_ns = (struct sim_range){300 * NS_PER_MS, 300 * NS_PER_MS};
    struct asked *before[] = {ask(&writer, EXPORT_WRITE, 0, 4096, 3),
                              ask(&direct, EXPORT_WRITE, 4096, 4096, 3)};
    sim_run_for(h->rig->world, 100 * NS_PER_MS);
    service_stop(h->front[0].service);
    sim_run_for(h->rig->world, 50 * NS_PER_MS);
    struct asked *after[] = {ask(&writer, EXPORT_WRITE, 0, 4096, 4),
                             ask(&direct, EXPORT_WRITE, 4096, 4096, 4)};
    for (unsigned i = 0; i < 2; i++) {
        assert_int_equal(await_answer(before[i], NULL), 0);
        assert_int_equal(await_answer(after[i], NULL), EXPORT_IN_DOUBT);
    }
    end_front(h, 0);
    put(&quiet, 5);
    assert_int_equal(quiet.ended, 0);
    client_close(&quiet);
    house_free(h);
}

/* Nobody hears of an error: who knows of other front ends is not told "shutting down", but done
 * with and left. */
static void a_holder_ends_in_order(void **state)
{
    for (uint64_t seed = 1; seed <= 12; seed++)
        end_in_order(seed);
}

static void turned_away(struct conn *conn, int err)
{
}

static void turn_away(struct listener *l, struct conn *conn)
{
    static const struct conn_handler handler = {.on_closed = turned_away};
    ++*(unsigned *)l->user;
    conn->handler = &handler;
    conn_close(conn);
}

/* Whoever is at the holder's address has better things to do than to refuse a standby all the time.
 */
static void a_standby_that_is_turned_away_asks_now_and_then(void **state)
{
    struct house *h = house_new(10);
    struct listener *l;
    unsigned asked = 0;
    kill_front(h, 0);
    for (unsigned i = 0; i < REPLICAS; i++)
        cut(h->rig, 1, i);
    struct sim_reactor *impostor = sim_reactor_new(h->rig->world, "frontend-1", UINT64_C(1) << 20);
    assert_int_equal(
        io_listen(sim_reactor_io(impostor), h->node[0].client_address, turn_away, &asked, &l), 0);
    sim_run_for(h->rig->world, NS_PER_S);
    assert_in_range(asked, 8, 12);
    listener_close(l);
    sim_run_for(h->rig->world, 100 * NS_PER_MS);
    sim_reactor_free(impostor);
    for (unsigned i = 0; i < REPLICAS; i++)
        heal(h->rig, 1, i);
    house_free(h);
}

/* A holder that slept finds an old write in its socket, which must not reach its successor. */
static void a_holder_that_wakes_up_undoes_nothing(void **state)
{
    struct house *h = house_new(4);
    struct client old, new;
    client_open(&old, h, 0);
    client_open(&new, h, 1);
    put(&old, 1);
    sim_pause(h->front[0].sim);
    struct asked *late = ask(&old, EXPORT_WRITE, 100, 9000, 2);
    sim_run_for(h->rig->world, 5 * NS_PER_S);
    assert_true(holds(h, 1));
    put(&new, 3);
    sim_resume(h->front[0].sim);
    assert_int_equal(await_answer(late, NULL), EXPORT_IN_DOUBT);
    assert_true(sim_run_until(h->rig->world, all_serve, h, 20 * NS_PER_S)); /* it stands by */
    expect(&new, 3);
    client_open(&old, h, 0);
    expect(&old, 3);
    client_close(&old);
    client_close(&new);
    house_free(h);
}

/*
 * A client times out and repeats a request on a new connection. A stopped front end that finds the
 * old request when it resumes must not execute it.
 */
static void abandon_and_repeat(uint64_t seed, unsigned stopped, uint64_t ns)
{
    struct house *h = house_for_repeating(seed, seed & 4);
    struct client old, new;
    client_open(&old, h, stopped);
    put(&old, 1);
    h->front[stopped].service->nbd.in_flight_max =
        1; /* it does not get to the connection's end in one go */
    sim_pause(h->front[stopped].sim);
    struct asked *abandoned[2];
    for (unsigned i = 0; i < 2; i++)
        abandoned[i] = ask(&old, EXPORT_WRITE, 100, 9000, 3);
    sim_run_for(h->rig->world, ns);
    client_close(&old);
    for (unsigned i = 0; i < 2; i++)
        assert_int_equal(await_answer(abandoned[i], NULL), EXPORT_IN_DOUBT);
    if (stopped == 0)
        sim_resume(h->front[0].sim);
    client_open(&new, h, 0);
    put(&new, 4);
    if (stopped == 1)
        sim_resume(h->front[1].sim);
    sim_run_for(h->rig->world, NS_PER_S);
    expect(&new, 4);
    client_close(&new);
    house_free(h);
}

static void a_resumed_front_end_drops_abandoned_requests(void **state)
{
    for (uint64_t seed = 40; seed < 48; seed++) {
        abandon_and_repeat(seed, 1, 4 * NS_PER_S);    /* the standby */
        abandon_and_repeat(seed, 0, 700 * NS_PER_MS); /* the holder, whose lease has not ended */
    }
}

/* The same with slow front ends, which throttle the requests that exceed their capacity. */
static void abandon_while_throttled(uint64_t seed, unsigned at)
{
    struct house *h = house_for_repeating(seed, seed & 4);
    struct client old, new;
    client_open(&old, h, at);
    put(&old, 1);
    for (unsigned i = 0; i < REPLICAS; i++)
        h->rig->replica[i].durable_ns = (struct sim_range){2 * NS_PER_S, 2 * NS_PER_S};
    for (unsigned i = 0; i < FRONTS; i++)
        h->front[i].service->nbd.in_flight_max =
            1 + i; /* one waits in the holder's socket, one in the standby's */
    struct asked *abandoned[3];
    for (unsigned i = 0; i < 3; i++)
        abandoned[i] = ask(&old, EXPORT_WRITE, 4096, 8192, 2);
    sim_run_for(h->rig->world, NS_PER_S);
    client_close(&old);
    for (unsigned i = 0; i < 3; i++)
        assert_int_equal(await_answer(abandoned[i], NULL), EXPORT_IN_DOUBT);
    sim_run_for(h->rig->world, 300 * NS_PER_MS);
    client_open(&new, h, 0);
    put(&new, 3);
    sim_run_for(h->rig->world, 5 * NS_PER_S);
    expect(&new, 3);
    client_close(&new);
    house_free(h);
}

static void a_throttled_and_abandoned_write_undoes_nothing(void **state)
{
    for (uint64_t seed = 50; seed < 58; seed++) {
        abandon_while_throttled(seed, 0);
        abandon_while_throttled(seed, 1);
    }
}

/* What is more than it can do waits in its socket: for a share, or for memory. */
static void hold_back(struct house *h, uint64_t durable_ns, bool memory)
{
    for (unsigned i = 0; i < REPLICAS; i++)
        h->rig->replica[i].durable_ns = (struct sim_range){durable_ns, durable_ns};
    if (memory)
        h->front[0].service->nbd.payload_limit_bytes = 4096;
    else
        h->front[0].service->nbd.in_flight_max = 1;
}

/*
 * The holder finds an old write in its socket, and the standby that sent it cannot report that its
 * client has abandoned it.
 */
static void abandon_behind_a_stopped_standby(uint64_t seed, bool memory, bool lost)
{
    struct house *h = house_for_repeating(seed, seed & 4);
    struct client old, new;
    client_open(&old, h, 1);
    put(&old, 1);
    hold_back(h, 2 * NS_PER_S, memory);
    struct asked *abandoned[3];
    for (unsigned i = 0; i < 3; i++)
        abandoned[i] = ask(&old, EXPORT_WRITE, 4096, 8192, 2);
    sim_run_for(h->rig->world, NS_PER_S);
    if (lost)
        sim_cut(h->rig->world, "frontend-1", "frontend-2");
    sim_pause(h->front[1].sim);
    client_close(&old);
    for (unsigned i = 0; i < 3; i++)
        assert_int_equal(await_answer(abandoned[i], NULL), EXPORT_IN_DOUBT);
    client_open(&new, h, 0);
    put(&new, 3);
    sim_run_for(h->rig->world, 5 * NS_PER_S);
    expect(&new, 3);
    sim_resume(h->front[1].sim);
    sim_run_for(h->rig->world, 5 * NS_PER_S);
    expect(&new, 3);
    sim_heal(h->rig->world, "frontend-1", "frontend-2");
    client_close(&new);
    house_free(h);
}

static void a_standby_that_stopped_undoes_nothing(void **state)
{
    for (uint64_t seed = 60; seed < 68; seed++)
        abandon_behind_a_stopped_standby(seed, seed & 1, seed & 2);
}

/* A standby that is being stopped still waits for the holder's answers, but not for clients that
 * are gone meanwhile. */
static void a_standby_that_ends_undoes_nothing(void **state)
{
    struct house *h = house_for_repeating(69, false);
    struct client old, patient, new;
    client_open(&old, h, 1);
    h->export = "vol0";
    client_open(&patient, h, 1);
    h->export = "vol0+single";
    put(&old, 1);
    hold_back(h, NS_PER_S, false);
    struct asked *abandoned[2], *wanted[2];
    for (unsigned i = 0; i < 2; i++) {
        abandoned[i] = ask(&old, EXPORT_WRITE, 4096, 8192, 2);
        wanted[i] = ask(&patient, EXPORT_WRITE, 65536, 8192, 2);
    }
    sim_run_for(h->rig->world, 100 * NS_PER_MS);
    service_stop(h->front[1].service);
    client_close(&old);
    for (unsigned i = 0; i < 2; i++)
        assert_int_equal(await_answer(abandoned[i], NULL), EXPORT_IN_DOUBT);
    client_open(&new, h, 0);
    put(&new, 3);
    for (unsigned i = 0; i < 2; i++)
        assert_int_equal(await_answer(wanted[i], NULL), 0);
    sim_run_for(h->rig->world, 5 * NS_PER_S);
    expect(&new, 3);
    client_close(&new);
    house_free(h);
}

/* Whoever is merely slow costs nobody the connection. */
static void wait_behind_a_slow_holder(uint64_t seed, bool memory)
{
    struct house *h = house_new(seed);
    struct client c;
    struct asked *a[12];
    client_open(&c, h, 1);
    hold_back(h, 700 * NS_PER_MS, memory);
    for (unsigned i = 0; i < ARRAY_LEN(a); i++)
        a[i] = ask(&c, i % 4 == 3 ? EXPORT_ZERO : EXPORT_WRITE, i * 8192, 8192, (uint8_t)(i + 1));
    for (unsigned i = 0; i < ARRAY_LEN(a); i++)
        assert_int_equal(await_answer(a[i], NULL), 0);
    for (unsigned i = 0; i < ARRAY_LEN(a); i++) {
        uint8_t got;
        assert_int_equal(await_answer(ask(&c, EXPORT_READ, i * 8192, 8192, 0), &got), 0);
        assert_int_equal(got, i % 4 == 3 ? 0 : i + 1);
    }
    assert_int_equal(c.ended, 0);
    client_close(&c);
    house_free(h);
}

static void who_is_patient_behind_a_slow_holder_is_served(void **state)
{
    wait_behind_a_slow_holder(70, false);
    wait_behind_a_slow_holder(71, true);
}

/* A write that waits at a standby for a holder is forgotten with its client. */
static void who_is_gone_asks_for_nothing(void **state)
{
    struct house *h = house_new(5);
    struct client gone, other;
    client_open(&gone, h, 1);
    client_open(&other, h, 1);
    put(&gone, 1);
    kill_front(h, 0);
    sim_run_for(h->rig->world, 100 * NS_PER_MS);
    struct asked *write = ask(&gone, EXPORT_WRITE, 100, 9000, 2);
    sim_run_for(h->rig->world, 100 * NS_PER_MS);
    assert_false(holds(h, 1));
    client_close(&gone);
    assert_int_equal(await_answer(write, NULL), EXPORT_IN_DOUBT);
    expect(&other, 1);
    assert_true(holds(h, 1));
    client_close(&other);
    house_free(h);
}

enum leaving { LEAVES_IN_PEACE, LEAVES_WHILE_CUT, LEAVES_AFTER_TIMEOUT, LEAVES_WHILE_STOPPED };

/* A client of the standby leaves with writes under way, and goes to the holder. */
static void leave_a_standby(uint64_t seed, enum leaving how)
{
    struct house *h = house_for_repeating(seed, (seed & 4) || how == LEAVES_AFTER_TIMEOUT);
    struct client old, new;
    client_open(&old, h, 1);
    h->front[1].service->nbd.in_flight_max = 1 + seed % 4; /* some wait in its socket */
    for (unsigned i = 0; how == LEAVES_IN_PEACE && i < REPLICAS; i++)
        h->rig->replica[i].durable_ns = (struct sim_range){0, 900 * NS_PER_MS};
    if (how == LEAVES_WHILE_STOPPED)
        sim_pause(h->front[1].sim);
    else if (how != LEAVES_IN_PEACE)
        sim_cut(h->rig->world, "frontend-1", "frontend-2");
    if (how == LEAVES_AFTER_TIMEOUT)
        sim_run_for(h->rig->world, 7 * NS_PER_S);
    struct asked *left[3];
    for (unsigned i = 0; i < ARRAY_LEN(left); i++)
        left[i] = ask(&old, EXPORT_WRITE, 100, 9000, 2);
    client_leave(&old);
    for (unsigned i = 0; i < ARRAY_LEN(left); i++)
        await_answer(left[i], NULL);
    if (how == LEAVES_IN_PEACE)
        sim_run_for(h->rig->world, NS_PER_S);
    client_open(&new, h, 0);
    if (how != LEAVES_IN_PEACE)
        put(&new, 3);
    sim_run_for(h->rig->world, NS_PER_S);
    if (how == LEAVES_WHILE_STOPPED)
        sim_resume(h->front[1].sim);
    sim_heal(h->rig->world, "frontend-1", "frontend-2");
    sim_run_for(h->rig->world, 5 * NS_PER_S);
    expect(&new, how == LEAVES_IN_PEACE ? 2 : 3);
    client_close(&new);
    house_free(h);
}

/* The writes before a DISC are executed before those of the next connection, or never. */
static void who_left_a_standby_undoes_nothing(void **state)
{
    for (uint64_t seed = 80; seed < 88; seed++)
        for (enum leaving how = LEAVES_IN_PEACE; how <= LEAVES_WHILE_STOPPED; how++)
            leave_a_standby(seed, how);
}

/* ---- anything at once, against a model of what each byte may be ---- */

struct load {
    struct house *house;
    struct client client[CLIENTS];
    struct byte_history *history;
    struct asked *asked[OPS];
    unsigned n, values;
    uint64_t paused_until[FRONTS];
};

static uint64_t draw(struct load *l, uint64_t n)
{
    return sim_rand(l->house->rig->world) % n;
}

static void ask_something(struct load *l, struct client *c)
{
    bool write = draw(l, 2);
    uint32_t len = 1 + (uint32_t)draw(l, 3 * BLOCK_SIZE);
    uint64_t at = draw(l, REGION - len + 1);
    l->asked[l->n++] =
        ask(c, write ? EXPORT_WRITE : EXPORT_READ, at, len, write ? (uint8_t)++l->values : 0);
}

static void trouble(struct load *l)
{
    struct house *h = l->house;
    struct sim_world *w = h->rig->world;
    unsigned i = (unsigned)draw(l, FRONTS);
    struct front *f = &h->front[i];
    const char *a = h->node[i].name, *b = h->node[1 - i].name;
    uint64_t now = sim_now(w);
    for (unsigned k = 0; k < FRONTS; k++)
        if (l->paused_until[k] && now >= l->paused_until[k]) {
            sim_resume(h->front[k].sim);
            l->paused_until[k] = 0;
        }
    if (!f->service) {
        start_front(h, i);
        return;
    }
    switch (draw(l, 6)) {
    case 0:
        if (!l->paused_until[i])
            kill_front(h, i);
        break;
    case 1:
        if (!l->paused_until[i]) {
            sim_pause(f->sim);
            l->paused_until[i] = now + draw(l, 4 * NS_PER_S);
        }
        break;
    case 2:
        sim_reset(w, a, b);
        break;
    case 3:
        sim_cut(w, a, b);
        break;
    case 4:
        sim_hold(w, a, b, draw(l, 2 * NS_PER_S));
        break;
    default:
        sim_heal(w, a, b);
    }
}

static void calm(struct load *l)
{
    struct house *h = l->house;
    sim_heal(h->rig->world, "frontend-1", "frontend-2");
    for (unsigned i = 0; i < FRONTS; i++) {
        if (l->paused_until[i])
            sim_resume(h->front[i].sim);
        if (!h->front[i].service)
            start_front(h, i);
    }
    assert_true(sim_run_until(h->rig->world, all_serve, h, 60 * NS_PER_S));
}

static void judge(struct load *l, uint64_t seed)
{
    for (unsigned i = 0; i < l->n; i++) {
        struct asked *a = l->asked[i];
        assert_true(sim_run_until(l->house->rig->world, is_done, a, 60 * NS_PER_S));
        bool write = a->r.op == EXPORT_WRITE;
        if (write || a->r.error == 0) {
            struct history_op *o = byte_history_add(l->history);
            *o = (struct history_op){.write = write,
                                     .start = a->r.offset,
                                     .len = a->r.length,
                                     .begin = a->begin,
                                     .end = a->r.error ? HISTORY_NEVER : a->end};
            if (write)
                o->value = a->value;
            else
                o->data = memcpy(malloc(a->r.length), a->data, a->r.length);
        }
    }
    const char *why = byte_history_check(l->history);
    if (why)
        fail_msg("seed %llu: %s", (unsigned long long)seed, why);
}

static void run_load(uint64_t seed, unsigned trouble_one_in, bool slow)
{
    static const uint8_t zeroes[REGION];
    struct load *l = calloc(1, sizeof *l);
    assert_non_null(l);
    l->house = house_new(seed);
    l->history = byte_history_new(REGION, zeroes);
    for (unsigned i = 0; slow && i < REPLICAS; i++)
        l->house->rig->replica[i].durable_ns = (struct sim_range){0, 2 * NS_PER_S};
    for (unsigned i = 0; slow && i < FRONTS; i++)
        l->house->front[i].service->nbd.in_flight_max = l->house->in_flight_max = 2;
    for (unsigned i = 0; i < CLIENTS; i++)
        client_make(&l->client[i], l->house, i % FRONTS);
    while (l->n < OPS) {
        struct client *c = &l->client[draw(l, CLIENTS)];
        if (c->link.state == NBD_LINK_UP)
            ask_something(l, c);
        else
            (void)!try_to_open(c, "vol0");
        sim_run_for(l->house->rig->world, draw(l, 20 * NS_PER_MS));
        if (trouble_one_in && draw(l, trouble_one_in) == 0)
            trouble(l);
    }
    calm(l);
    judge(l, seed);
    for (unsigned i = 0; i < CLIENTS; i++)
        client_close(&l->client[i]);
    for (unsigned i = 0; i < l->n; i++)
        free(l->asked[i]);
    byte_history_free(l->history);
    house_free(l->house);
    free(l);
}

static void clients_of_both_see_one_disk(void **state)
{
    for (uint64_t seed = 100; seed < 110; seed++)
        run_load(seed, 0, false);
}

/* Holders throttle standbys. No write of a remote client is executed twice. */
static void clients_of_slow_front_ends_see_one_disk(void **state)
{
    for (uint64_t seed = 1300; seed < 1330; seed++)
        run_load(seed, seed % 2 ? 40 : 0, true);
}

static void whatever_happens_to_front_ends(void **state)
{
    for (uint64_t seed = 1200; seed < 1260; seed++)
        run_load(seed, 12, false);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_standby_serves_through_the_holder),
        cmocka_unit_test(a_standby_that_waits_knows_the_size),
        cmocka_unit_test(a_standby_forgets_a_size_that_never_was),
        cmocka_unit_test(who_asks_a_standby_in_vain_is_told),
        cmocka_unit_test(nobody_passes_on_what_was_passed_on),
        cmocka_unit_test(a_standby_has_an_outage_only_while_the_holder_is_silent),
        cmocka_unit_test(a_standby_takes_over_with_its_clients),
        cmocka_unit_test(a_holder_ends_in_order),
        cmocka_unit_test(a_standby_that_is_turned_away_asks_now_and_then),
        cmocka_unit_test(a_holder_that_wakes_up_undoes_nothing),
        cmocka_unit_test(a_resumed_front_end_drops_abandoned_requests),
        cmocka_unit_test(a_throttled_and_abandoned_write_undoes_nothing),
        cmocka_unit_test(a_standby_that_stopped_undoes_nothing),
        cmocka_unit_test(a_standby_that_ends_undoes_nothing),
        cmocka_unit_test(who_is_patient_behind_a_slow_holder_is_served),
        cmocka_unit_test(who_is_gone_asks_for_nothing),
        cmocka_unit_test(who_left_a_standby_undoes_nothing),
        cmocka_unit_test(clients_of_both_see_one_disk),
        cmocka_unit_test(clients_of_slow_front_ends_see_one_disk),
        cmocka_unit_test(whatever_happens_to_front_ends),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
