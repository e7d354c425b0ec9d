/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Measures where entries spend their time in a replica. One slot in TRACE_EVERY is sampled, the
 * same slots that front ends sample (nbdserver/volume/group/trace.c). The stages are:
 * - receive: from the start of the iteration that read the entry from its connection. This covers
 *   the checksums, the acceptor's step and the append to the open WAL batch.
 * - wait: until the write of its batch starts. Other batches are being written, or the iteration
 *   continues with other work.
 * - disk: until the write is durable.
 * - answer: until the acknowledgement is queued.
 *
 * Invariants:
 * - Samples are in ascending order of slots.
 * - The four stages of a sample are consecutive.
 */
#include "replica/group/trace.h"

#include <stdlib.h>

#include "replica/group/group.h"

static struct accept_sample *sample_at(struct accept_trace *t, uint64_t i)
{
    return &t->sample[i % TRACE_KEPT];
}

void trace_accept(struct replica_group *g, uint64_t slot)
{
    struct accept_trace *t = &g->trace;
    if (!g->acceptor.match_valid || g->acceptor.match != slot || g->acceptor.durable >= slot)
        return; /* The entry was refused or was already in the log. */

    if (!t->sample && !(t->sample = calloc(TRACE_KEPT, sizeof *t->sample)))
        return;
    if (t->n > 0 && sample_at(t, t->n - 1)->slot >= slot)
        t->durable = t->n; /* The log was truncated, and the earlier entry for this slot is gone. */

    struct accept_sample *s = sample_at(t, t->n++);
    *s = (struct accept_sample){.slot = slot, .appended_ns = io_now(g->replica->reactor)};
    s->received_ns = io_iteration_now(g->replica->reactor);
    if (s->received_ns > s->appended_ns)
        s->received_ns = s->appended_ns;
}

static uint64_t clamp(uint64_t x, uint64_t low, uint64_t high)
{
    return x < low ? low : x > high ? high : x;
}

void trace_durable(struct replica_group *g, uint64_t durable_ns)
{
    struct accept_trace *t = &g->trace;
    uint64_t now = 0;
    struct store_stats st;
    assert(t->durable <= t->n);

    /* Skip the samples that the ring has already overwritten. */
    if (t->n - t->durable > TRACE_KEPT)
        t->durable = t->n - TRACE_KEPT;

    /* Complete the samples whose entries have become durable. */
    for (; t->durable < t->n && sample_at(t, t->durable)->slot <= g->acceptor.durable;
         t->durable++) {
        struct accept_sample *s = sample_at(t, t->durable);

        if (now == 0) {
            store_get_stats(g->replica->store, &st);
            now = io_now(g->replica->reactor);
        }

        /* The times are clamped, so that no stage is negative. */
        s->durable_ns = clamp(durable_ns, s->appended_ns, now);
        s->submitted_ns = clamp(st.wal.durable_submitted_ns, s->appended_ns, s->durable_ns);
        s->answered_ns = now;

        t->finished++;
        t->receive_ns += s->appended_ns - s->received_ns;
        t->wait_ns += s->submitted_ns - s->appended_ns;
        t->disk_ns += s->durable_ns - s->submitted_ns;
        t->answer_ns += s->answered_ns - s->durable_ns;
    }
}
