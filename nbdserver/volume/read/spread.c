/* SPDX-License-Identifier: Apache-2.0 */
/* See spread.h. */
#include "nbdserver/volume/read/spread.h"

#include "base/io/fair_queue.h"
#include "base/util/mark.h"

/* The minimum length of a period. Its first reads still wait in the queues of the previous one. */
#define PERIOD_NS (50 * NS_PER_MS)
#define PERIOD_READS 32u
#define PERIOD_LATENCIES 5u
#define GAIN_PERCENT 120u /* Spreading must reach this rate to be worth its CPU time. */
/* With more time than this for each read, CPU time does not matter, and no trial is needed. */
#define SLOW_READ_NS NS_PER_MS
#define CHANGE_PERIODS 4u /* The shortest interval of the trials that a changed load causes. */

/* The periods between trials. A new choice is checked soon, because noise may have caused it. */
static const uint32_t trial_interval[] = {1, 4, 16, 64};

static uint64_t mean_latency_ns(const struct spread_period *p)
{
    return p->latency_sum_ns / max_u64(p->n_reads, 1);
}

static uint64_t bytes_per_ms(const struct spread_period *p)
{
    return p->cost_bytes * NS_PER_MS / p->busy_ns;
}

static bool is_slow(const struct spread_period *p)
{
    return p->busy_ns > p->n_reads * SLOW_READ_NS;
}

static bool trial_is_due(const struct spread *s)
{
    uint64_t was_ns = mean_latency_ns(&s->reference), is_ns = mean_latency_ns(&s->period);
    bool load_has_changed = is_ns > 2 * was_ns || was_ns > 2 * is_ns;

    return s->n_periods >= trial_interval[s->n_confirmed] ||
           (s->n_periods >= CHANGE_PERIODS && load_has_changed);
}

/* Compares the trial with the period before it, and keeps the better choice. */
static void end_trial(struct spread *s)
{
    const struct spread_period *on = s->is_on ? &s->period : &s->reference;
    const struct spread_period *off = s->is_on ? &s->reference : &s->period;
    bool pays = bytes_per_ms(on) * 100 >= bytes_per_ms(off) * GAIN_PERCENT;
    MARK_IF(pays, "volume: reads are faster if they spread");

    /* A trial that has won becomes the reference. After one that has lost, the next comes later. */
    if (pays == s->is_on) {
        s->reference = s->period;
        s->n_confirmed = 0;
    } else if (s->n_confirmed + 1 < ARRAY_LEN(trial_interval)) {
        s->n_confirmed++;
    }

    s->is_on = pays;
    s->is_trial = false;
    s->n_periods = 0;
}

static void end_period(struct spread *s)
{
    s->n_periods++;

    if (s->is_trial) {
        end_trial(s);
    } else if (is_slow(&s->period)) {
        /* The disk is the limit, so reads spread without a trial. */
        if (!s->is_on)
            s->n_confirmed = 0;
        s->is_on = true;
    } else if (trial_is_due(s)) {
        s->reference = s->period;
        s->is_on = !s->is_on;
        s->is_trial = true;
    }

    s->period = (struct spread_period){0};
}

void spread_note_read(struct spread *s, uint32_t bytes, uint64_t began_ns, uint64_t now)
{
    struct spread_period *p = &s->period;
    p->n_reads++;
    p->cost_bytes += fair_cost(bytes);
    p->latency_sum_ns += now - began_ns;
    p->busy_ns += now - max_u64(began_ns, s->answered_ns);
    s->answered_ns = now;

    if (p->n_reads < PERIOD_READS || p->busy_ns < PERIOD_NS)
        return;

    /* A period must last several latencies to show the rate. Slow reads need no such proof. */
    if (p->busy_ns >= PERIOD_LATENCIES * mean_latency_ns(p) || (!s->is_on && is_slow(p)))
        end_period(s);
}
