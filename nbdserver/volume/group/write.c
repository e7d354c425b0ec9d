/* SPDX-License-Identifier: Apache-2.0 */
/* Gives slots to a group's writes: see write.h. Each block's CRC is computed here, once. */
#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "nbdserver/volume/group/session.h"

/* With less credit, a large write that only partly needs new space could fail although it fits. */
#define AMPLE_CREDIT_BLOCKS (4 * CHARGE_MAX_BLOCKS)

static uint64_t payload_bytes(const struct session_write *w)
{
    return w->kind == ENTRY_WRITE ? (uint64_t)w->nblocks * BLOCK_SIZE : 0;
}

bool write_may_be_large(const struct group_session *g)
{
    const struct proposer *p = g->proposer;

    /* Where the network is the limit, chained writes need small entries to pass them on early. */
    if (p->state != PROPOSER_SERVING || g->env->pool->network_is_limit)
        return false;

    for (uint32_t i = 0; i < g->n_links; i++) {
        const struct proposer_replica *r = &p->replica[i];
        const struct replica_link *l = &g->link[i];
        bool gets_no_blocks = member_is_witness(&l->member) && proposer_witness_is_idle(p);
        if (r->stream != STREAM_OPEN || gets_no_blocks)
            continue;

        /* F12: a shard that other volumes use never states the full window. */
        bool is_shared = credits_window_bytes(&r->credits) < WINDOW_MAX_BYTES;
        bool is_fast = io_iteration_now(g->reactor) < l->connection->fast_until_ns;
        if (is_shared || !is_fast || r->credits.blocks < AMPLE_CREDIT_BLOCKS)
            return false;
    }
    return true;
}

/* W21: the groups of a volume share the bound on the bytes in flight. Each may always have a
 * little, so that a group without a majority does not stop the others. */
static bool exceeds_volume_bound(const struct group_session *g, const struct session_write *w)
{
    uint64_t bound = g->proposer->params.inflight_bytes;
    uint64_t own = g->writes.own.inflight_bytes, all = g->env->writes.inflight_bytes;
    bool shares_bound = own > 0 && own < all;
    bool exceeds_minimum = own + payload_bytes(w) > bound / 64;

    return shares_bound && exceeds_minimum && all + payload_bytes(w) > bound;
}

static void end_flight(struct session_write *w)
{
    w->group->writes.own.inflight_bytes -= payload_bytes(w);
    w->group->env->writes.inflight_bytes -= payload_bytes(w);
}

/* Builds the write's entry, with the checksums of its blocks. Returns false if memory is short. The
 * caller tries again later. */
static bool write_make_entry(struct session_write *w)
{
    struct entry *e = entry_new(w->group->reactor->arena, w->kind, w->block, w->nblocks, w->payload,
                                w->payload_off);
    if (!e)
        return false;

    w->payload = NULL; /* The entry owns it now. */
    e->group = w->group->id;
    e->flags = label_is_coded(&w->group->proposer->committed.label) ? ENTRY_CODED : 0;

    if (w->kind == ENTRY_WRITE) {
        uint32_t *crc = entry_crcs(e);
        uint64_t began_ns = trace_clock(w->group);
        for (uint32_t i = 0; i < w->nblocks; i++)
            crc[i] = crc32c(entry_block_data(e, i), BLOCK_SIZE);
        w->checksum_ns = trace_clock(w->group) - began_ns;
    }

    w->entry = e;
    return true;
}

/* Assigns a slot to the queue's first write, or drops the write. Returns false if the write must
 * wait. */
static bool write_place(struct group_session *g, struct session_write *w)
{
    if (!g->env->cb->keeps_write(w))
        return true;

    /* E9: a read of a coded group may delay writes of its stripes, to get matching fragments. */
    if (exceeds_volume_bound(g, w) ||
        read_engine_delays_write(&g->reads, (struct block_range){w->block, w->nblocks}))
        return false;
    if (!w->entry && !write_make_entry(w))
        return false;

    switch (space_propose(w)) {
    case 0:
        w->state = WRITE_INFLIGHT;
        w->slot = w->entry->slot;
        assert(list_empty(&g->writes.inflight) ||
               write_of(g->writes.inflight.prev)->slot < w->slot);
        list_remove(&w->link);
        list_push_back(&g->writes.inflight, &w->link);

        trace_placed(g, w);
        g->env->n_entries++;
        g->writes.own.inflight_bytes += payload_bytes(w);
        g->env->writes.inflight_bytes += payload_bytes(w);
        return true;
    case -ENOSPC: /* Only a write without a slot can still be refused (P10). */
        MARK("volume: no space");
        g->env->cb->on_written(w, ENOSPC);
        return true;
    default: /* EAGAIN, ENOTCONN: retry later, in order. ESTALE: fencing handles it. */
        return false;
    }
}

void write_pump(struct group_session *g)
{
    if (g->proposer->state != PROPOSER_SERVING)
        return;

    space_pump(g);

    /* P7: the writes that the new log lacks return to the front of the queue, in order. */
    while (!list_empty(&g->writes.unplaced)) {
        MARK("volume: unplaced write queued again");
        struct list *last = g->writes.unplaced.prev;
        list_remove(last);
        list_push_front(&g->writes.queue, last);
    }

    while (!list_empty(&g->writes.queue)) {
        if (!write_place(g, write_of(g->writes.queue.next)))
            break;
    }

    /* The replicas must keep chosen entries in their logs until they learn of the commit. A holder
     * that dies must not leave many such entries behind in the volume's groups. */
    uint64_t own = g->writes.own.unannounced_bytes;
    if (own > 0 &&
        g->env->writes.unannounced_bytes - own > g->proposer->params.inflight_bytes / 2) {
        MARK("wide: a commit is announced at once");
        session_step(g, (struct proposer_event){.type = PROPOSER_BEAT});
    }
}

void write_announced(struct group_session *g)
{
    g->env->writes.unannounced_bytes -= g->writes.own.unannounced_bytes;
    g->writes.own.unannounced_bytes = 0;
}

void write_chosen(struct group_session *g)
{
    while (!list_empty(&g->writes.inflight)) {
        struct session_write *w = write_of(g->writes.inflight.next);
        if (w->slot > g->chosen)
            break;

        struct write_sample *s = trace_chosen(g, w->slot);
        g->writes.own.unannounced_bytes += payload_bytes(w);
        g->env->writes.unannounced_bytes += payload_bytes(w);
        g->env->cb->on_written(w, 0);
        if (s)
            trace_replied(g, s);
    }
}

void write_unplaced(struct group_session *g, struct entry *e)
{
    list_for_each(p, &g->writes.inflight) {
        struct session_write *w = write_of(p);
        if (w->entry != e)
            continue;

        list_remove(&w->link);
        list_push_back(&g->writes.unplaced, &w->link);
        end_flight(w);
        w->state = WRITE_QUEUED;
        w->slot = 0;
        e->flags &= ~ENTRY_FROM_RESERVE; /* space_propose() decides again. */
        return;
    }

    entry_unref(e); /* The entry is a session start, which belongs to no write. */
}

void write_release(struct session_write *w)
{
    if (w->state != WRITE_NEW)
        list_remove(&w->link);
    group_read_cancel(&w->status);

    /* In flight, the entry belongs to the proposer. */
    if (w->state != WRITE_INFLIGHT)
        entry_unref(w->entry);
    else
        end_flight(w);

    buf_unref(w->payload);
}

void write_fail_all(struct group_session *g, int error)
{
    struct list *const lists[] = {&g->writes.inflight, &g->writes.unplaced, &g->writes.queue};
    for (unsigned i = 0; i < ARRAY_LEN(lists); i++)
        while (!list_empty(lists[i]))
            g->env->cb->on_written(write_of(lists[i]->next), error);
}
