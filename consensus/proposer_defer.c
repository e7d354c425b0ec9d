/* SPDX-License-Identifier: Apache-2.0 */
/* Batches the entries for replicas that do not count towards a quorum.
 *
 * A learner or a replica that needs a resync receives every entry, but no write waits for it. It
 * therefore gets the entries of a few milliseconds together, at the cost of one wake-up, one log
 * write and one acknowledgement. Its disk, its sources and the links also carry the resync,
 * which should affect clients as little as possible.
 *
 * Invariants:
 * - A data voter that counts is sent an entry as soon as the entry has a slot, and the window
 *   and the link have room.
 * - No entry is deferred for longer than DEFER_NS, except for a witness
 *   (proposer_witness.c). */
#include "consensus/proposer_internal.h"

#include "base/util/mark.h"

#define DEFER_NS (2 * NS_PER_MS)
#define DEFER_BYTES (UINT64_C(256) << 10) /* a larger batch is sent at once */

static bool counts_for_quorum(const struct proposer *p, uint32_t i)
{
    return !p->replica[i].needs_resync && proposer_is_voter(p, i);
}

/* Returns the first slot that replica i may not be sent yet. */
static uint64_t send_end(const struct proposer *p, uint32_t i)
{
    if (p->state == PROPOSER_SERVING && proposer_is_witness(p, i))
        return p->witness.released + 1;
    return p->start_waits ? p->session_slot : p->next;
}

void proposer_send_rest(struct step *x, uint32_t i)
{
    struct proposer *p = x->p;
    struct proposer_replica *r = &p->replica[i];
    for (uint64_t end = send_end(p, i); r->next < end; r->next++) {
        struct entry *e = proposer_slot_of(p, r->next)->entry;
        struct entry empty = {.kind = ENTRY_EMPTY, .group = e->group, .slot = e->slot, .e = e->e};

        /* T2: a witness gets an entry with its contents unless the slot is stable. */
        if (e->slot <= p->stable && e->nblocks > 0 && proposer_is_witness(p, i))
            e = &empty;

        /* F12: the bytes in flight to a replica must stay below the window that its credits state.
         */
        uint64_t unacked = proposer_bytes_from(p, max_u64(r->received, r->empty_through) + 1) -
                           proposer_bytes_from(p, r->next);
        r->waits_for_window = unacked >= credits_window_bytes(&r->credits);
        MARK_IF(r->waits_for_window, "proposer: an entry waits for the window");
        if (r->waits_for_window || (x->sink->may_send && !x->sink->may_send(x->sink, i, e)))
            return;

        MARK_IF(e == &empty, "witness: an entry is sent without its contents");

        /* Empty entries must not count against the window, although the ring has their full size.
         */
        if (e != &empty)
            r->last_full = e->slot;
        else if (r->received >= r->last_full)
            r->empty_through = e->slot;
        proposer_send_accept(x, i, e);
    }
}

void proposer_resume(struct proposer *p, uint32_t link, struct proposer_sink *sink)
{
    if (p->replica[link].stream == STREAM_OPEN)
        proposer_send_rest(&(struct step){.p = p, .sink = sink}, link);
}

void proposer_send_deferred(struct step *x)
{
    struct proposer *p = x->p;
    if (p->waiting_slot == 0 || p->state != PROPOSER_SERVING)
        return;

    p->waiting_slot = 0;
    for (uint32_t i = 0; i < p->params.n_replicas; i++)
        if (p->replica[i].stream == STREAM_OPEN)
            proposer_send_rest(x, i);
}

/* Returns true if the batch must be sent now. With a larger batch, the retention limits would
 * mistake a waiting replica for a replica that is far behind. */
static bool batch_is_full(const struct proposer *p)
{
    uint64_t most =
        p->params.retain_bytes / 4 < DEFER_BYTES ? p->params.retain_bytes / 4 : DEFER_BYTES;
    return proposer_bytes_from(p, p->waiting_slot) > most ||
           p->next - p->waiting_slot > p->params.ring_slots / 8;
}

void proposer_send_newest(struct step *x)
{
    struct proposer *p = x->p;

    /* A witness has its own schedule (proposer_witness.c). */
    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        if (p->replica[i].stream != STREAM_OPEN || proposer_is_witness(p, i))
            continue;
        if (counts_for_quorum(p, i)) {
            proposer_send_rest(x, i);
        } else if (p->waiting_slot == 0) {
            p->waiting_slot = p->next - 1;
            p->waiting_ns = x->now_ns;
        }
    }

    if (p->waiting_slot != 0 && batch_is_full(p))
        proposer_send_deferred(x);
}

/* A replica that waited for a forgotten entry no longer has an open stream. */
void proposer_forget_deferred(struct proposer *p)
{
    for (uint32_t i = 0; i < p->params.n_replicas; i++)
        assert(p->replica[i].stream != STREAM_OPEN || p->replica[i].next > p->floor);
    if (p->waiting_slot != 0 && p->waiting_slot <= p->floor)
        p->waiting_slot = p->floor + 1 < p->next ? p->floor + 1 : 0;
}

uint64_t proposer_due_ns(const struct proposer *p)
{
    uint64_t due_ns = proposer_witness_due_ns(p);
    if (p->waiting_slot != 0)
        due_ns = min_u64(due_ns, p->waiting_ns + DEFER_NS);
    if (p->pace.is_awaited)
        due_ns = min_u64(due_ns, p->pace.next_write_ns);
    return due_ns != UINT64_MAX && p->state == PROPOSER_SERVING ? due_ns : 0;
}
