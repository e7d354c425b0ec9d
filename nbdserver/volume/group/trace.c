/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Measures where writes spend their time in the front end. One in TRACE_EVERY writes is sampled,
 * selected by its slot.
 *
 * Both ends of a stream sample the same slots, so `qbd trace` can combine the front end's and the
 * replicas' data for a write. The clock is read only for sampled writes, so tracing is cheap enough
 * to be always on.
 *
 * Invariants:
 * - The samples are sorted by ascending slot.
 * - Each event of a sample is recorded once, or never if the ring has overwritten the sample.
 */
#include "nbdserver/volume/group/session.h"

static void part_add(struct trace_part *p, uint64_t from_ns, uint64_t to_ns)
{
    p->n++;
    p->ns += to_ns > from_ns ? to_ns - from_ns : 0;
}

static struct write_sample *sample_at(struct write_trace *t, uint64_t i)
{
    return &t->sample[i % TRACE_KEPT];
}

/* Stops waiting for the events of the samples in flight. */
void trace_forget(struct write_trace *t)
{
    t->chosen = t->n;
    for (uint32_t i = 0; i < SESSION_LINKS_MAX; i++)
        t->acked[i] = t->n;
}

uint64_t trace_clock(const struct group_session *g)
{
    return g->proposer->next % TRACE_EVERY == 0 ? io_now(g->reactor) : 0;
}

void trace_placed(struct group_session *g, const struct session_write *w)
{
    struct write_trace *t = &g->trace;
    if (w->slot % TRACE_EVERY != 0)
        return;

    if (t->n > 0 && sample_at(t, t->n - 1)->slot >= w->slot)
        trace_forget(t); /* Slots are being reused. Their earlier entries were not chosen. */

    struct write_sample *s = sample_at(t, t->n++);
    memset(s, 0, sizeof *s);
    s->slot = w->slot;
    s->nblocks = w->nblocks;
    s->arrived_ns = w->arrived_ns;
    s->placed_ns = io_now(g->reactor);

    part_add(&t->prepare, s->arrived_ns, s->placed_ns);
    part_add(&t->checksum, 0, w->checksum_ns);
}

void trace_acked(struct group_session *g, uint32_t link, uint64_t through)
{
    struct write_trace *t = &g->trace;
    uint64_t i = t->acked[link], now = 0;
    t->by = link;
    if (i == t->n)
        return;

    /* Skip the samples that the ring has overwritten. */
    if (t->n - i > TRACE_KEPT)
        i = t->n - TRACE_KEPT;
    for (; i < t->n && sample_at(t, i)->slot <= through; i++) {
        struct write_sample *s = sample_at(t, i);
        if (now == 0)
            now = io_now(g->reactor);
        s->acked_ns[link] = now;
        part_add(&t->ack[link], s->placed_ns, now);
    }

    t->acked[link] = i;
}

struct write_sample *trace_chosen(struct group_session *g, uint64_t slot)
{
    struct write_trace *t = &g->trace;
    if (slot % TRACE_EVERY != 0)
        return NULL;

    /* Skip the samples that the ring has overwritten, and those of earlier slots. */
    if (t->n - t->chosen > TRACE_KEPT)
        t->chosen = t->n - TRACE_KEPT;
    while (t->chosen < t->n && sample_at(t, t->chosen)->slot < slot)
        t->chosen++;
    if (t->chosen == t->n || sample_at(t, t->chosen)->slot != slot)
        return NULL;

    struct write_sample *s = sample_at(t, t->chosen++);
    s->chosen_ns = io_now(g->reactor);
    part_add(&t->quorum, s->placed_ns, s->chosen_ns);
    t->decided[t->by]++;
    return s;
}

void trace_replied(struct group_session *g, struct write_sample *s)
{
    s->replied_ns = io_now(g->reactor);
    part_add(&g->trace.reply, s->chosen_ns, s->replied_ns);
}
