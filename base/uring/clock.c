/* SPDX-License-Identifier: Apache-2.0 */
/* See clock.h. */
#include "base/uring/clock.h"

#include <stdlib.h>
#include <time.h>

#ifdef __x86_64__
#include <cpuid.h>
#endif

#define CALIBRATION_NS (2 * NS_PER_MS)
#define SAMPLE_TRIES 8u
#define STEPS_BACK_MAX 8u

struct sample {
    uint64_t system_ns, tick;
};

/* Reads both clocks at one moment. The thread may be interrupted, so the quickest try counts. */
static struct sample take_sample(const struct pause_clock *c)
{
    struct sample best = {0};
    uint64_t shortest = UINT64_MAX;
    for (unsigned i = 0; i < SAMPLE_TRIES; i++) {
        uint64_t before = c->counter(), system_ns = c->system_ns(), after = c->counter();
        if (after - before > shortest)
            continue;
        shortest = after - before;
        best = (struct sample){system_ns, after};
    }
    return best;
}

static int64_t lead_of(const struct pause_clock *c, struct sample s)
{
    return (int64_t)((double)s.tick * c->ns_per_tick) - (int64_t)s.system_ns;
}

void clock_calibrate(struct pause_clock *c)
{
    struct sample first = take_sample(c), last;
    do
        last = take_sample(c);
    while (last.system_ns - first.system_ns < CALIBRATION_NS);

    if (last.tick <= first.tick)
        return;

    pthread_mutex_init(&c->lock, NULL);
    c->ns_per_tick = (double)(last.system_ns - first.system_ns) / (double)(last.tick - first.tick);
    c->lead_ns = lead_of(c, last);
    c->adjusted_at_tick = last.tick;
    c->trusts_counter = true;
}

static void adjust(struct pause_clock *c)
{
    pthread_mutex_lock(&c->lock);
    struct sample now = take_sample(c);
    int64_t gained_ns = lead_of(c, now) - c->lead_ns;

    /* A suspension may reset the counter once. If the processors' counters differ, it goes back and
     * forth all the time, and this clock would race. */
    if (now.tick < c->adjusted_at_tick && ++c->n_steps_back >= STEPS_BACK_MAX)
        c->trusts_counter = false;

    /* The pause is added first, because a thread that sees the new lead does not wait for the lock.
     */
    if (gained_ns > 0)
        c->paused_ns += (uint64_t)gained_ns;
    c->lead_ns += gained_ns;
    c->adjusted_at_tick = now.tick;
    pthread_mutex_unlock(&c->lock);
}

uint64_t clock_read(struct pause_clock *c)
{
    uint64_t system_ns = c->system_ns();
    if (!c->trusts_counter)
        return system_ns + c->paused_ns;

    int64_t gained_ns = lead_of(c, (struct sample){system_ns, c->counter()}) - c->lead_ns;
    if ((uint64_t)llabs(gained_ns) >= PAUSE_MIN_NS)
        adjust(c);
    return system_ns + c->paused_ns;
}

/* ---- the clock of this process ---- */

static uint64_t boot_time_ns(void)
{
    struct timespec ts;
    clock_gettime(CLOCK_BOOTTIME, &ts);
    return (uint64_t)ts.tv_sec * NS_PER_S + (uint64_t)ts.tv_nsec;
}

static struct pause_clock process_clock = {.system_ns = boot_time_ns};

#ifdef __x86_64__
#define CPUID_HYPERVISOR (1u << 31)

static uint64_t read_counter(void)
{
    return __builtin_ia32_rdtsc();
}

/* The present clock source does not decide, because Linux can change it at any time. */
void clock_count_pauses(void)
{
    unsigned eax, ebx, ecx, edx;
    if (!__get_cpuid(1, &eax, &ebx, &ecx, &edx) || !(ecx & CPUID_HYPERVISOR))
        return;

    process_clock.counter = read_counter;
    clock_calibrate(&process_clock);
}
#else
/* The system's clock of other processors is their counter. */
void clock_count_pauses(void)
{
}
#endif

uint64_t clock_process_ns(void)
{
    return clock_read(&process_clock);
}
