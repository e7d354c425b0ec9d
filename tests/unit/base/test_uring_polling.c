/* SPDX-License-Identifier: Apache-2.0 */
/* Checks when a real reactor polls, by counting its calls of sched_yield(). A slow machine only
 * makes the waits longer, which cannot cause polling. */

#include <sched.h>

#include "tests/lib/base/uring_fixture.h"
#include "tests/lib/test.h"

#define SHORT_NS UINT64_C(50000)

static unsigned n_yields, n_events;
static unsigned burst; /* A pause of 20 ms follows each burst of this many events. */
static unsigned events_max;

/* Replaces the C library's function. */
int sched_yield(void)
{
    n_yields++;
    return 0;
}

static void on_event(struct timer *t)
{
    n_events++;
    reactor->stopping = n_yields > 0 || n_events == events_max;
    timer_set(reactor, t, io_now(reactor) + (n_events % burst ? SHORT_NS : 20 * NS_PER_MS));
}

/* Runs until the reactor polls or n events have occurred, and returns whether it polled. */
static bool polls(unsigned n, unsigned events_per_burst)
{
    struct timer t = {.fn = on_event};
    n_yields = n_events = 0;
    events_max = n;
    burst = events_per_burst;
    timer_set(reactor, &t, io_now(reactor));
    run();
    timer_cancel(reactor, &t);
    return n_yields > 0;
}

TEST(steady_events_are_polled)
{
    assert_true(polls(UINT32_MAX, UINT32_MAX));
}

TEST(heartbeats_are_not_polled)
{
    assert_false(polls(100, 4));
}

TEST(a_deep_queue_is_not_polled)
{
    reactor->queue_depth = 32;
    assert_false(polls(2000, UINT32_MAX));
}

TEST(polling_can_be_turned_off, WITH(setup_reactor, teardown_reactor))
{
    assert_false(polls(2000, UINT32_MAX));
}

static int setup_polling(void **state)
{
    polling = true;
    int err = setup_reactor(state);
    polling = false;
    return err;
}

EACH_TEST(WITH(setup_polling, teardown_reactor));
