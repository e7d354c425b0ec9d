/* SPDX-License-Identifier: Apache-2.0 */
/* The clock of a holder counts the pauses of a virtual machine that the system's clock misses. */
#include "tests/lib/test.h"

#include "base/uring/clock.h"

#define TICKS_PER_NS 3u
#define READ_NS 20u

static uint64_t now_ns, tick;
static uint64_t interruption_ns; /* The thread is interrupted once, between the two clocks. */
static struct pause_clock holder;

static void pass(uint64_t ns)
{
    now_ns += ns;
    tick += TICKS_PER_NS * ns;
}

static uint64_t read_system(void)
{
    pass(READ_NS);
    return now_ns;
}

static uint64_t read_counter(void)
{
    pass(READ_NS + interruption_ns);
    interruption_ns = 0;
    return tick;
}

static void begin(void)
{
    now_ns = 1000 * NS_PER_S;
    tick = 77 * NS_PER_S;
    holder = (struct pause_clock){.system_ns = read_system, .counter = read_counter};
    clock_calibrate(&holder);
}

static uint64_t added_ms(void)
{
    uint64_t read_ns = clock_read(&holder);
    return (read_ns + NS_PER_MS / 2 - now_ns) / NS_PER_MS;
}

TEST(the_first_read_after_a_pause_includes_it)
{
    begin();
    pass(3600 * NS_PER_S);
    assert_int_equal(added_ms(), 0);

    tick += 10 * NS_PER_S * TICKS_PER_NS;
    assert_int_equal(added_ms(), 10000);
    pass(NS_PER_S);
    assert_int_equal(added_ms(), 10000);
}

TEST(short_pauses_add_up)
{
    begin();
    for (unsigned i = 0; i < 1000; i++) {
        tick += NS_PER_MS * TICKS_PER_NS;
        clock_read(&holder);
    }
    assert_in_range(added_ms(), 1000 - PAUSE_MIN_NS / NS_PER_MS, 1000);
}

TEST(an_interrupted_thread_is_no_pause)
{
    begin();
    interruption_ns = NS_PER_S;
    clock_read(&holder);
    assert_int_equal(added_ms(), 0);
}

TEST(a_counter_that_was_reset_finds_the_next_pause)
{
    begin();
    tick = 0;
    assert_int_equal(added_ms(), 0);
    tick += NS_PER_S * TICKS_PER_NS;
    assert_int_equal(added_ms(), 1000);
}

TEST(processors_with_different_counters_do_not_make_the_clock_race)
{
    begin();
    for (unsigned i = 0; i < 1000; i++) {
        tick += NS_PER_S * TICKS_PER_NS;
        clock_read(&holder);
        tick -= NS_PER_S * TICKS_PER_NS;
        clock_read(&holder);
    }
    assert_in_range(added_ms(), 0, 10000);
}

TEST(the_real_clock_never_goes_back)
{
    uint64_t before_ns = clock_process_ns();
    clock_count_pauses();
    for (unsigned i = 0; i < 100000; i++) {
        uint64_t read_ns = clock_process_ns();
        assert_true(read_ns >= before_ns);
        before_ns = read_ns;
    }
}
