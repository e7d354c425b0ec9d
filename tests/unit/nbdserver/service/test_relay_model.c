/* SPDX-License-Identifier: Apache-2.0 */
/* Checks random requests at two front ends against a model of each byte, while faults occur. */
#include "tests/lib/nbdserver/byte_history.h"
#include "tests/lib/nbdserver/front_pair.h"

#define CLIENTS 4
#define OPS 160u /* The number of requests in one history. */

struct load {
    struct pair *pair;
    struct client client[CLIENTS];
    struct byte_history *history;
    struct asked *asked[OPS];
    unsigned n, values;
    uint64_t paused_until[FRONTS];
};

static uint64_t draw(struct load *l, uint64_t n)
{
    return sim_rand(l->pair->rig->world) % n;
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
    struct pair *p = l->pair;
    struct sim_world *w = p->rig->world;
    unsigned i = (unsigned)draw(l, FRONTS);
    struct front *f = &p->front[i];
    const char *a = p->node[i].name, *b = p->node[1 - i].name;
    uint64_t now = sim_now(w);
    for (unsigned k = 0; k < FRONTS; k++)
        if (l->paused_until[k] && now >= l->paused_until[k]) {
            sim_resume(p->front[k].sim);
            l->paused_until[k] = 0;
        }
    if (!f->service) {
        start_front(p, i);
        return;
    }
    switch (draw(l, 6)) {
    case 0:
        if (!l->paused_until[i])
            kill_front(p, i);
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
    struct pair *p = l->pair;
    sim_heal(p->rig->world, "frontend-1", "frontend-2");
    for (unsigned i = 0; i < FRONTS; i++) {
        if (l->paused_until[i])
            sim_resume(p->front[i].sim);
        if (!p->front[i].service)
            start_front(p, i);
    }
    assert_true(sim_run_until(p->rig->world, all_serve, p, 60 * NS_PER_S));
}

static void check_history(struct load *l, uint64_t seed)
{
    for (unsigned i = 0; i < l->n; i++) {
        struct asked *a = l->asked[i];
        assert_true(sim_run_until(l->pair->rig->world, is_done, a, 60 * NS_PER_S));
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
    l->pair = pair_new(seed);
    l->history = byte_history_new(REGION, zeroes);
    for (unsigned i = 0; slow && i < REPLICAS; i++)
        l->pair->rig->replica[i].durable_ns = (struct sim_range){0, 2 * NS_PER_S};
    for (unsigned i = 0; slow && i < FRONTS; i++)
        l->pair->front[i].service->nbd.in_flight_max = l->pair->in_flight_max = 2;
    for (unsigned i = 0; i < CLIENTS; i++)
        client_make(&l->client[i], l->pair, i % FRONTS);
    while (l->n < OPS) {
        struct client *c = &l->client[draw(l, CLIENTS)];
        if (c->link.state == NBD_LINK_UP)
            ask_something(l, c);
        else
            (void)!try_to_open(c, "vol0");
        sim_run_for(l->pair->rig->world, draw(l, 20 * NS_PER_MS));
        if (trouble_one_in && draw(l, trouble_one_in) == 0)
            trouble(l);
    }
    calm(l);
    check_history(l, seed);
    for (unsigned i = 0; i < CLIENTS; i++)
        client_close(&l->client[i]);
    for (unsigned i = 0; i < l->n; i++)
        free(l->asked[i]);
    byte_history_free(l->history);
    pair_free(l->pair);
    free(l);
}

TEST(clients_of_both_see_one_disk)
{
    for (uint64_t seed = 100; seed < 110; seed++)
        run_load(seed, 0, false);
}

/* Holders throttle standbys. No write of a remote client is executed twice. */
TEST(clients_of_slow_front_ends_see_one_disk)
{
    for (uint64_t seed = 1300; seed < 1330; seed++)
        run_load(seed, seed % 2 ? 40 : 0, true);
}

TEST(clients_see_one_disk_while_front_ends_fail)
{
    for (uint64_t seed = 1200; seed < 1260; seed++)
        run_load(seed, 12, false);
}
