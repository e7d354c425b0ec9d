/* SPDX-License-Identifier: Apache-2.0 */
/* The shares of background work, with scripted clients and pieces of a fixed duration. The scenes
 * of tests/sim/load/rebuild.c measure them on drives and links. */
#include "replica/store/common/background.h"
#include "tests/lib/test.h"
#include "tests/sim/world/simio.h"

#define PIECE_NS (2 * NS_PER_MS)
#define BUSY (CLIENTS_RECENT | CLIENTS_WAIT)

/* It submits one piece after the other. With a duration of 0, its piece hangs. */
struct worker {
    struct background_piece piece;
    struct timer timer;
    uint64_t duration_ns, patience_ns;
    unsigned n_started;
};

static struct sim_world *world;
static struct reactor *reactor;
static struct background background;
static unsigned flags, n_releases;
static struct worker workers[2];

static unsigned activity(void *user, bool with_link)
{
    return flags;
}

static void on_released(void *user)
{
    n_releases++;
}

static void submit_next(struct timer *t)
{
    struct worker *w = container_of(t, struct worker, timer);
    background_end(&background, &w->piece);
    w->piece.deadline_ns = w->patience_ns ? io_now(reactor) + w->patience_ns : 0;
    background_submit(&background, &w->piece);
}

static void on_turn(struct background_piece *p)
{
    struct worker *w = container_of(p, struct worker, piece);
    w->n_started++;
    if (w->duration_ns)
        timer_set(reactor, &w->timer, io_now(reactor) + w->duration_ns);
}

static struct worker *start_worker(unsigned i, bool is_urgent, uint64_t duration_ns)
{
    workers[i] =
        (struct worker){.piece = {on_turn, FLOW_PEERS + i, BACKGROUND_PIECE_BYTES, is_urgent},
                        .timer.fn = submit_next,
                        .duration_ns = duration_ns};
    timer_set(reactor, &workers[i].timer, io_now(reactor));
    return &workers[i];
}

/* Returns the part of ten seconds in which the worker's pieces run. */
static unsigned measure_percent(struct worker *w)
{
    sim_run_for(world, NS_PER_S);
    w->n_started = 0;
    sim_run_for(world, 10 * NS_PER_S);
    return (unsigned)(w->n_started * w->duration_ns * 10 / NS_PER_S);
}

static int setup(void **state)
{
    world = sim_world_new(1);
    reactor = sim_reactor_io(sim_reactor_new(world, "host", 1 << 20));
    flags = n_releases = 0;
    background_init(&background, reactor);
    background_set_clients(&background, &(struct background_clients){.activity = activity,
                                                                     .on_released = on_released});
    return 0;
}

static int teardown(void **state)
{
    background_free(&background);
    sim_world_free(world);
    return 0;
}

EACH_TEST(WITH(setup, teardown));

TEST(the_share_depends_on_the_clients_and_the_urgency)
{
    struct worker *w = start_worker(0, false, PIECE_NS);
    flags = CLIENTS_RECENT;
    assert_in_range(measure_percent(w), 90, 100);
    flags = BUSY;
    assert_in_range(measure_percent(w), 8, 11);
    w->piece.is_urgent = true;
    assert_in_range(measure_percent(w), 26, 31);
}

TEST(a_full_link_uses_up_the_share)
{
    flags = CLIENTS_RECENT | CLIENTS_SEND | BACKGROUND_SENDS;
    assert_int_equal(measure_percent(start_worker(0, true, PIECE_NS)), 0);
}

TEST(a_deadline_overrides_the_share)
{
    flags = BUSY;
    struct worker *w = start_worker(0, false, PIECE_NS);
    w->patience_ns = PIECE_NS;
    assert_in_range(measure_percent(w), 38, 51);
}

TEST(a_hung_piece_stops_neither_clients_nor_other_pieces)
{
    flags = BUSY | CLIENTS_CHARGED;
    start_worker(0, true, 0);
    sim_run_for(world, NS_PER_S / 2);
    assert_true(background_holds_clients(&background));
    sim_run_for(world, NS_PER_S);
    assert_true(!background_holds_clients(&background) && n_releases == 1);
    flags = BUSY;
    assert_in_range(measure_percent(start_worker(1, true, PIECE_NS)), 26, 31);
}
