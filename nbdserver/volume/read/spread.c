/* SPDX-License-Identifier: Apache-2.0 */
/* See spread.h. */
#include "nbdserver/volume/read/spread.h"

#include "base/io/fair_queue.h"
#include "base/util/mark.h"

/* The length of a round. Its first reads still wait in the queues of the previous round. */
#define ROUND_NS (50 * NS_PER_MS)
#define ROUND_READS 32u
#define ROUND_LATENCIES 5u
#define GAIN_PERCENT 120u /* Spreading must reach this rate to be worth its CPU time. */
/* With more time than this for each read, CPU time does not matter, and no trial is needed. */
#define SLOW_READ_NS NS_PER_MS
#define CHANGE_ROUNDS 4u /* The shortest interval of the trials that a changed load causes. */

/* The rounds between trials. A new choice is checked soon, because noise may have caused it. */
static const uint32_t trial_interval[] = {1, 4, 16, 64};

static uint64_t mean_latency_ns(const struct spread_round *r)
{
    return r->latency_sum_ns / max_u64(r->n_reads, 1);
}

static uint64_t bytes_per_ms(const struct spread_round *r)
{
    return r->cost_bytes * NS_PER_MS / r->busy_ns;
}

static bool is_slow(const struct spread_round *r)
{
    return r->busy_ns > r->n_reads * SLOW_READ_NS;
}

static bool trial_is_due(const struct spread *s)
{
    uint64_t was_ns = mean_latency_ns(&s->reference), is_ns = mean_latency_ns(&s->round);
    return s->n_rounds >= trial_interval[s->n_confirmed] ||
           (s->n_rounds >= CHANGE_ROUNDS && (is_ns > 2 * was_ns || was_ns > 2 * is_ns));
}

static void end_trial(struct spread *s)
{
    const struct spread_round *on = s->is_on ? &s->round : &s->reference;
    const struct spread_round *off = s->is_on ? &s->reference : &s->round;
    bool pays = bytes_per_ms(on) * 100 >= bytes_per_ms(off) * GAIN_PERCENT;
    MARK_IF(pays, "volume: reads are faster if they spread");
    if (pays == s->is_on) {
        s->reference = s->round;
        s->n_confirmed = 0;
    } else if (s->n_confirmed + 1 < ARRAY_LEN(trial_interval)) {
        s->n_confirmed++;
    }
    s->is_on = pays;
    s->is_trial = false;
    s->n_rounds = 0;
}

static void end_round(struct spread *s)
{
    s->n_rounds++;
    if (s->is_trial) {
        end_trial(s);
    } else if (is_slow(&s->round)) {
        if (!s->is_on)
            s->n_confirmed = 0;
        s->is_on = true;
    } else if (trial_is_due(s)) {
        s->reference = s->round;
        s->is_on = !s->is_on;
        s->is_trial = true;
    }
    s->round = (struct spread_round){0};
}

void spread_note_read(struct spread *s, uint32_t bytes, uint64_t began_ns, uint64_t now)
{
    struct spread_round *r = &s->round;
    r->n_reads++;
    r->cost_bytes += fair_cost(bytes);
    r->latency_sum_ns += now - began_ns;
    r->busy_ns += now - max_u64(began_ns, s->answered_ns);
    s->answered_ns = now;
    if (r->n_reads >= ROUND_READS && r->busy_ns >= ROUND_NS &&
        (r->busy_ns >= ROUND_LATENCIES * mean_latency_ns(r) || (!s->is_on && is_slow(r))))
        end_round(s);
}
