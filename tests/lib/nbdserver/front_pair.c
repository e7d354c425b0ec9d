/* SPDX-License-Identifier: Apache-2.0 */
/* See front_pair.h. */
#include "tests/lib/nbdserver/front_pair.h"

/* ---- front ends ---- */

static const char *const local_address[FRONTS] = {"unix:/frontend-1", "unix:/frontend-2"};

void start_front(struct pair *p, unsigned i)
{
    struct front *f = &p->front[i];
    const struct node *c = &p->node[i];
    struct service_options o = {.book = p->rig->book,
                                .name = c->name,
                                .pid = 1,
                                .payload_limit_bytes = 64u << 20,
                                .fail_after_ns = p->fail_after_ns};
    f->sim = sim_reactor_new(p->rig->world, c->name, UINT64_C(1) << 30);
    f->service = calloc(1, sizeof *f->service);
    assert_non_null(f->service);
    service_init(f->service, sim_reactor_io(f->sim), &o, NULL);
    if (p->in_flight_max)
        f->service->nbd.in_flight_max = p->in_flight_max;
    assert_non_null(service_keep_open(f->service, GROUP, &p->rig->members));
    f->served = hash_get(&f->service->by_group, GROUP);
    assert_int_equal(service_listen(f->service, c->client_address), 0);
    assert_int_equal(service_listen(f->service, local_address[i]), 0);
}

void kill_front(struct pair *p, unsigned i)
{
    sim_reactor_crash(p->front[i].sim, SIM_KILL);
    sim_bury(p->front[i].service);
    p->front[i] = (struct front){0};
}

bool holds(const struct pair *p, unsigned i)
{
    return p->front[i].service && volume_export(p->front[i].served->volume)->attached;
}

bool has_holder(void *user)
{
    return holds(user, 0) || holds(user, 1);
}

bool all_serve(void *user)
{
    struct pair *p = user;
    for (unsigned i = 0; i < FRONTS; i++)
        if (!p->front[i].service || !p->front[i].served->relay.export.attached)
            return false;
    return true;
}

struct pair *pair_new(uint64_t seed)
{
    struct pair *p = calloc(1, sizeof *p);
    assert_non_null(p);
    p->rig = rig_new(seed);
    p->export = "vol0";
    for (unsigned i = 0; i < FRONTS; i++) {
        struct node *c = &p->node[i];
        snprintf(c->name, sizeof c->name, "frontend-%u", i + 1);
        snprintf(c->client_address, sizeof c->client_address, "frontend-%u:10809", i + 1);
        c->role = ROLE_FRONTEND;
        c->identity = (struct uuid){{0xfe, (uint8_t)i}};
        book_publish(p->rig->book, c);
    }
    p->clients = sim_reactor_new(p->rig->world, "client", UINT64_C(1) << 28);
    start_front(p, 0);
    assert_true(sim_run_until(p->rig->world, has_holder, p, 20 * NS_PER_S)); /* the first one */
    start_front(p, 1);
    assert_true(sim_run_until(p->rig->world, all_serve, p, 20 * NS_PER_S));
    return p;
}

struct pair *pair_for_repeating(uint64_t seed, bool are_local)
{
    struct pair *p = pair_new(seed);
    p->clients_are_local = are_local;
    p->export = are_local ? "vol0" : "vol0+single";
    return p;
}

static bool is_stopped(void *user)
{
    return ((struct front *)user)->service->stopped;
}

void end_front(struct pair *p, unsigned i)
{
    struct front *f = &p->front[i];
    if (!f->service->stopping)
        service_stop(f->service);
    assert_true(sim_run_until(p->rig->world, is_stopped, f, 10 * NS_PER_S));
    sim_run_for(p->rig->world, 100 * NS_PER_MS);
    assert_true(service_free(f->service));
    sim_reactor_free(f->sim); /* asserts that no buffer is in use */
    free(f->service);
    *f = (struct front){0};
}

void pair_free(struct pair *p)
{
    sim_run_for(p->rig->world, 200 * NS_PER_MS);
    for (unsigned i = 0; i < FRONTS; i++)
        if (p->front[i].service)
            end_front(p, i);
    sim_reactor_free(p->clients);
    rig_free(p->rig);
    free(p);
}

/* ---- clients ---- */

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

void client_make(struct client *c, struct pair *p, unsigned front)
{
    *c = (struct client){.pair = p, .front = front};
    nbd_link_init(&c->link, sim_reactor_io(p->clients), &link_handler, c);
}

bool try_to_open(struct client *c, const char *name)
{
    return c->link.state == NBD_LINK_CLOSED &&
           nbd_link_open(&c->link,
                         c->pair->clients_are_local ? local_address[c->front]
                                                    : c->pair->node[c->front].client_address,
                         name);
}

bool is_settled(void *user)
{
    enum nbd_link_state s = ((struct client *)user)->link.state;
    return s == NBD_LINK_UP || s == NBD_LINK_CLOSED;
}

void client_open(struct client *c, struct pair *p, unsigned front)
{
    client_make(c, p, front);
    c->link.admission_ns = 20 * NS_PER_S;
    assert_true(try_to_open(c, p->export));
    assert_true(sim_run_until(p->rig->world, is_settled, c, 20 * NS_PER_S));
    if (c->link.state != NBD_LINK_UP)
        fail_msg("not connected: %s", c->link.problem);
}

void client_close(struct client *c)
{
    nbd_link_close(&c->link);
    assert_true(sim_run_until(c->pair->rig->world, is_settled, c, 20 * NS_PER_S));
}

void client_leave(struct client *c)
{
    struct nbd_request_header disc = {.magic = htobe32(NBD_REQUEST_MAGIC),
                                      .type = htobe16(NBD_CMD_DISC)};
    conn_send(c->link.conn, &(struct segment){NULL, &disc, sizeof disc}, 1);
    c->link.state = NBD_LINK_CLOSING;
    conn_finish(c->link.conn);
    assert_true(sim_run_until(c->pair->rig->world, is_settled, c, 20 * NS_PER_S));
}

static void on_done(struct export_request *r)
{
    struct asked *a = container_of(r, struct asked, r);
    uint32_t at = 0;
    a->done = true;
    a->end = ++a->client->pair->rig->points;
    for (uint32_t i = 0; i < r->n_pieces; i++) {
        if (r->op == EXPORT_READ && !r->data[i])
            memset(a->data + at, 0, r->data_len[i]);
        else if (r->op == EXPORT_READ)
            memcpy(a->data + at, r->data[i]->data + r->data_off[i], r->data_len[i]);
        at += r->data_len[i];
        buf_unref(r->data[i]);
    }
}

struct asked *ask(struct client *c, enum export_op op, uint64_t offset, uint32_t length,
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
    a->begin = ++c->pair->rig->points;
    nbd_link_send(&c->link, &a->r);
    return a;
}

bool is_done(void *user)
{
    return ((struct asked *)user)->done;
}

int await_answer(struct asked *a, uint8_t *ret)
{
    assert_true(sim_run_until(a->client->pair->rig->world, is_done, a, 30 * NS_PER_S));
    int error = a->r.error;
    if (ret)
        *ret = a->data[0];
    free(a);
    return error;
}

void put(struct client *c, uint8_t value)
{
    assert_int_equal(await_answer(ask(c, EXPORT_WRITE, 100, 9000, value), NULL), 0);
}

void expect(struct client *c, uint8_t value)
{
    uint8_t got;
    assert_int_equal(await_answer(ask(c, EXPORT_READ, 5000, 512, 0), &got), 0);
    assert_int_equal(got, value);
}
