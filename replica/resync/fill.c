/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Fetches the data of a resync: first the deltas of the marked regions, then the stale blocks, in
 * address order and from all complete peers in parallel
 * (docs/internals/resync.md#4-fetching-stale-blocks).
 *
 * There are two kinds of pass over the stale chunks. The first requests the deltas of each region,
 * which finish the chunks that did not change or are empty. The second requests blocks as space and
 * the throttle allow, and repeats until no chunk is stale. All durable progress is in the store.
 * After a restart, both passes begin again with less to do.
 *
 * On a full disk, one pass frees the blocks that are zero at the sources. After that, the resync
 * only tries its first stale chunk now and then. If the reply shows that the sources have moved on
 * and their entries do not fit, catch-up makes the resync begin again at the newer position.
 */
#include "replica/resync/fill.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"

#define TICK_NS (50 * NS_PER_MS)
/* How long to keep blocks that were read as of a slot beyond the local log. */
#define AHEAD_NS (10 * NS_PER_S)
#define FULL_RETRY_NS (2 * NS_PER_S)

static void walk(struct resync_fill *f);

void resync_avoid(struct resync_fill *f, const struct peer *p, uint64_t ns)
{
    resync_source(f, p)->avoid_until_ns = io_now(f->group->replica->reactor) + ns;
}

/*
 * Call it first in a callback of the store. Returns false if the fill was stopped in the meantime,
 * and frees it then.
 */
static bool end_store_call(struct resync_fill *f)
{
    assert(f->in_store);
    f->in_store = false;
    if (f->group)
        return true;
    free(f);
    return false;
}

/*
 * Returns in *ret the position that a source must have reached to help. It is known to be committed
 * and is no later than necessary. A source may have forgotten that it is committed.
 */
void resync_required_position(const struct replica_group *g, struct log_pos *ret)
{
    struct store_resync_state st;
    store_resync_state(g->replica->store, g->id, &st);
    struct log_pos at = {.slot = st.resync_start};
    if (paxos_log_at(&g->acceptor.log, at.slot, &at.e))
        *ret = at;
    else
        *ret = g->acceptor.log.base; /* The log's base has moved past the start slot. */
}

/*
 * A reply is as of a position that this replica has not reached. The stream or a catch-up must
 * deliver the missing entries.
 */
void resync_note_reply_ahead(struct resync_fill *f, const struct log_pos *at)
{
    struct replica_group *g = f->group;

    if (at->slot > f->ahead.slot)
        f->ahead = *at;
    if (f->ahead_ns == 0)
        f->ahead_ns = io_now(g->replica->reactor);

    if (g->acceptor.stream == ACCEPTOR_NO_LINK) {
        MARK("resync: catches up to a block range");
        behind_lacks(g, at);
    }
}

/* While received blocks wait for entries that the log lacks, it asks for a catch-up every
 * second. */
static void check_missing_entries(struct resync_fill *f, uint64_t now)
{
    if (f->ahead_ns == 0)
        return;

    if (f->ahead.slot <= f->group->acceptor.commit) {
        f->ahead_ns = 0;
        return;
    }

    if (now - f->ahead_ns >= NS_PER_S) {
        f->ahead_ns = now;
        behind_lacks(f->group, &f->ahead);
    }
}

/* ---- deltas ---- */

/* Returns the first peer that can supply deltas now, or NULL. It also connects to the other
 * peers. */
static struct peer *delta_source(struct resync_fill *f)
{
    struct replica_group *g = f->group;
    uint64_t now = io_now(g->replica->reactor);
    struct peer *found = NULL;

    for (unsigned i = 0; i < contacts_count_peers(g); i++) {
        struct peer *p = contacts_peer(g, i);
        peer_want(p);
        if (!found && peer_is_up(p) && !contact_lacks_blocks(g, contact_of(g, p)) &&
            now >= resync_source(f, p)->avoid_until_ns)
            found = p;
    }

    return found;
}

/* Returns the peer's number for the region, which differs for temporary fragments. */
static uint32_t delta_region_at_peer(const struct resync_fill *f)
{
    uint64_t first_block = (uint64_t)f->delta.chunks.region * REGION_BLOCKS;
    return (uint32_t)(pairing_peer_block(f->group, first_block) / REGION_BLOCKS);
}

static void ask_delta(struct resync_fill *f)
{
    struct replica_group *g = f->group;
    struct peer *p = delta_source(f);
    if (!p)
        return; /* The timer tries again. */

    f->delta.state = DELTA_ASKED;
    struct msg m = {.type = MSG_CHUNKS,
                    .group = g->id,
                    .target = contact_of(g, p)->member,
                    .u.chunks.region = delta_region_at_peer(f)};
    resync_required_position(g, &m.u.chunks.at);
    peer_request_send(&f->delta.request, p, &m);
}

static void delta_failed(struct resync_fill *f, uint64_t avoid_ns)
{
    peer_request_end(&f->delta.request);
    resync_avoid(f, f->delta.request.peer, avoid_ns);
    f->delta.state = DELTA_TO_ASK;
    ask_delta(f);
}

static void on_deltas_applied(struct store_chunks *c)
{
    struct resync_fill *f = c->user;

    if (!end_store_call(f))
        return;

    MARK_IF(c->settled != 0, "resync: chunks did not change");
    f->cursor = (uint64_t)(c->region + 1) * REGION_BLOCKS;
    resync_fill_soon(f);
}

static void on_delta_down(struct peer_request *q)
{
    struct resync_fill *f = container_of(q, struct resync_fill, delta.request);
    assert(f->delta.state == DELTA_ASKED);
    delta_failed(f, 0);
}

static void on_delta(struct peer_request *q, const struct msg *m, struct buf *payload)
{
    struct resync_fill *f = container_of(q, struct resync_fill, delta.request);
    assert(f->delta.state == DELTA_ASKED);

    peer_request_end(q);

    struct store_chunks *c = &f->delta.chunks;
    if (m->type != MSG_CHUNKS_REPLY || m->u.chunks_reply.region != delta_region_at_peer(f)) {
        delta_failed(f, RESYNC_INCOMPLETE_NS);
        return;
    }
    if (m->u.chunks_reply.status != SOURCE_OK) {
        delta_failed(f, resync_avoid_ns(m->u.chunks_reply.status));
        return;
    }

    /* A witness that has freed blocks which this member needs would report them as unchanged
     * (T6). */
    c->is_partial = contact_note_stable(f->group, q->peer, m->u.chunks_reply.stable);
    if (contact_lacks_blocks(f->group, contact_of(f->group, q->peer))) {
        delta_failed(f, 0);
        return;
    }

    f->delta.state = DELTA_NONE;
    c->deltas.applied = m->u.chunks_reply.at.slot;
    memcpy(c->deltas.zero, m->u.chunks_reply.zero, sizeof c->deltas.zero);
    memcpy(c->deltas.changed_at, m->u.chunks_reply.changed_at, sizeof c->deltas.changed_at);

    f->in_store = true;
    store_take_deltas(f->group->replica->store, c);
}

/* ---- passes ---- */

static void begin_pass(struct resync_fill *f)
{
    f->pass = PASS_BLOCKS;
    f->cursor = 0;
    f->skipped = false;
}

static void end_pass(struct resync_fill *f)
{
    struct store_stats st;
    store_get_stats(f->group->replica->store, &st);
    f->pass = PASS_OVER;
    f->checkpoints = st.checkpoints_done;
    f->retry_ns = 0;
    resync_fill_soon(f);
}

/* Processes the stale chunk that the store has found. -ENOENT means that no further chunk is
 * stale. */
static void take_stale(struct resync_fill *f)
{
    const struct store_stale *stale = &f->stale;
    if (stale->err == -ENOENT && f->pass == PASS_DELTAS) {
        begin_pass(f);
    } else if (stale->err == -ENOENT) {
        end_pass(f);
    } else if (stale->err) {
        f->blocked = true;
    } else if (f->pass == PASS_DELTAS) {
        f->delta.state = DELTA_TO_ASK;
        f->delta.chunks.region = (uint32_t)(stale->block / REGION_BLOCKS);
        ask_delta(f);
    } else {
        f->cursor = stale->block + CHUNK_BLOCKS;
        resync_blocks_want(f, stale);
    }
}

static void on_stale(struct store_stale *stale)
{
    struct resync_fill *f = stale->user;
    if (!end_store_call(f))
        return;

    take_stale(f);

    /* If the store has answered at once, the loop in walk() continues by itself. */
    if (f->in_walk)
        return;

    walk(f);
    if (f->blocked)
        resync_fill_soon(f); /* The tick sets the timer for the throttle. */
}

static bool may_walk(const struct resync_fill *f)
{
    /* A single chunk shows whether the disk is still full. */
    unsigned max_requests = f->freed && f->progress->waits_for_space ? 1 : RESYNC_REQUESTS_MAX;
    bool is_waiting = f->in_store || f->blocked || f->delta.state != DELTA_NONE;
    return !is_waiting && f->pass != PASS_OVER && f->n_requests < max_requests;
}

/* Advances the pass: it takes one stale chunk after another, until something has to wait. */
static void walk(struct resync_fill *f)
{
    f->in_walk = true;
    while (may_walk(f)) {
        if (f->freed && f->skipped) {
            end_pass(f); /* The disk is still full, and the other chunks have nothing to free. */
            break;
        }

        f->stale.from = f->cursor;
        f->stale.chunk_only = f->pass == PASS_DELTAS;
        f->in_store = true;
        store_stale_next(f->group->replica->store, &f->stale);
    }
    f->in_walk = false;
}

static void wait_for_space(struct resync_fill *f, uint64_t now)
{
    if (f->retry_ns == 0)
        f->retry_ns = now + FULL_RETRY_NS;
    if (now < f->retry_ns)
        return;

    f->freed = true; /* Only now, so that the resync begins again at most this often. */
    begin_pass(f);
}

/*
 * Runs after a pass. It waits until the requested blocks have arrived and are written back. Then it
 * returns true if no chunk is stale, or starts another pass.
 */
static bool finish_pass(struct resync_fill *f, uint64_t now)
{
    struct store *store = f->group->replica->store;
    struct store_resync_state st;
    struct store_stats stats;

    if (f->pass != PASS_OVER || f->n_requests > 0)
        return false;

    store_resync_state(store, f->group->id, &st);
    store_get_stats(store, &stats);
    if (st.stale_chunks == 0)
        return true;

    /* Only a checkpoint clears the stale marks of fetched chunks. Another pass before that would
     * find them again. */
    if (f->skipped)
        wait_for_space(f, now);
    else if (stats.checkpoints_done != f->checkpoints)
        begin_pass(f);
    else if (!stats.checkpointing)
        store_checkpoint(store);
    return false;
}

bool resync_fill_is_freeing(const struct resync_fill *f)
{
    if (!f || f->freed)
        return false;
    return f->pass == PASS_DELTAS ? store_is_full(f->group->replica->store)
                                  : f->progress->waits_for_space;
}

/* ---- events ---- */

void resync_fill_soon(struct resync_fill *f)
{
    timer_set(f->group->replica->reactor, &f->timer, io_now(f->group->replica->reactor));
}

static uint64_t smooth_rate(uint64_t rate, uint64_t bytes, uint64_t ns)
{
    uint64_t current = (uint64_t)((unsigned __int128)bytes * NS_PER_S / ns);
    return rate ? (3 * rate + current) / 4 : current;
}

static void update_rates(struct resync_fill *f, uint64_t now)
{
    struct resync_progress *p = f->progress;
    uint64_t ns = now - f->counted_ns;
    if (ns < NS_PER_S)
        return;

    struct store_resync_state st;
    store_resync_state(f->group->replica->store, f->group->id, &st);
    uint64_t data = st.resynced_bytes - f->counted.resynced_bytes;
    uint64_t unchanged = st.unchanged_bytes - f->counted.unchanged_bytes;

    p->data_rate = smooth_rate(p->data_rate, data, ns);
    p->finish_rate = smooth_rate(p->finish_rate, data + unchanged, ns);

    f->counted_ns = now;
    f->counted = st;
}

static void tick_request(struct resync_request *rq, uint64_t now)
{
    struct replica_group *g = rq->fill->group;
    if (pairing_is_running(&rq->pairing)) {
        pairing_tick(&rq->pairing); /* This may free rq. */
        return;
    }

    if (rq->state == RESYNC_ASKED && peer_request_is_overdue(&rq->request)) {
        MARK("resync: a source did not answer in time");
        peer_timed_out(rq->request.peer);
        resync_source(rq->fill, rq->request.peer)->unavailable_until_ns =
            now + RESYNC_UNAVAILABLE_NS;
        resync_blocks_failed(rq, RESYNC_INCOMPLETE_NS);
    }

    /*
     * The source may be gone, and no other replica may learn that the log is committed that far
     * until this replica counts again. The blocks of the other peers must then suffice. The next
     * pass finds the chunk again.
     */
    if (rq->state == RESYNC_INSTALLING && now - rq->asked_ns >= AHEAD_NS &&
        rq->chunk.blocks_slot > store_applied(g->replica->store, g->id)) {
        MARK("resync: a block range from too far ahead is discarded");
        resync_blocks_abandon(rq);
    } else if (rq->state == RESYNC_TO_ASK) {
        resync_blocks_ask(rq); /* This may free rq. */
    }
}

static uint64_t next_tick(const struct resync_fill *f, uint64_t now)
{
    uint64_t next = now + TICK_NS, paced = pace_next(&f->group->replica->pace, now);
    if (f->pass == PASS_OVER && f->retry_ns != 0)
        return f->retry_ns;
    /* Run again sooner if only the throttle delays the resync. */
    return f->blocked && paced > now && paced < next ? paced : next;
}

/* Returns true if the resync is urgent (F22): the member is a voter, or the group has too few
 * working voters. A learner beside a full set of working voters is only an optional move. The
 * member decides this by itself, so the share follows a failure at once, even without a manager. */
static bool lacks_redundancy(struct replica_group *g, uint64_t now)
{
    const struct membership *m = &g->acceptor.committed;
    unsigned n_working = 0;

    contacts_for_each(c, g) {
        const struct peer *p = peer_find(c->first, g->id);
        bool is_connected = contact_votes(g, c) && !c->absent && p && peer_is_up(p);
        n_working += is_connected && now >= c->source.unavailable_until_ns;
    }

    return acceptor_is_voter(&g->acceptor) || n_working < max_u64(m->n_voters, m->label.n_replicas);
}

static void on_tick(struct timer *t)
{
    struct resync_fill *f = container_of(t, struct resync_fill, timer);
    struct replica *r = f->group->replica;
    uint64_t now = io_now(r->reactor);

    check_missing_entries(f, now);
    if (finish_pass(f, now)) {
        behind_tell(f->group, BEHIND_FILLED);
        return;
    }

    replica_follow_book(r);
    f->is_urgent = lacks_redundancy(f->group, now);
    store_set_resync_share(r->store, resync_urgent_is_active(r, now), r->pace.floor);
    update_rates(f, now);

    /* Repeat the requests that wait or are overdue, and then continue the pass. */
    f->blocked = false;
    list_for_each_safe(l, &f->requests)
        tick_request(container_of(l, struct resync_request, link), now);

    if (f->delta.state == DELTA_ASKED && peer_request_is_overdue(&f->delta.request)) {
        peer_timed_out(f->delta.request.peer);
        delta_failed(f, RESYNC_INCOMPLETE_NS);
    } else if (f->delta.state == DELTA_TO_ASK) {
        ask_delta(f);
    }

    walk(f);

    /* A callback may have set the timer already, for an earlier time. */
    uint64_t next = next_tick(f, now);
    if (f->timer.heap_index == 0 || f->timer.at_ns > next)
        timer_set(r->reactor, &f->timer, next);
}

struct resync_fill *resync_fill_begin(struct replica_group *g, struct resync_progress *progress)
{
    struct resync_fill *f = must_calloc(1, sizeof *f);
    f->group = g;
    f->progress = progress;
    f->timer.fn = on_tick;
    f->pass = PASS_DELTAS;

    f->delta.request = (struct peer_request){.on_reply = on_delta, .on_down = on_delta_down};
    f->stale = (struct store_stale){.group = g->id, .fn = on_stale, .user = f};
    f->delta.chunks = (struct store_chunks){.group = g->id, .fn = on_deltas_applied, .user = f};
    f->expected_blocks = RESYNC_SMALL_BLOCKS;
    list_init(&f->requests);

    contacts_for_each(c, g)
        c->source = (struct resync_source){0};
    f->counted_ns = io_now(g->replica->reactor);
    store_resync_state(g->replica->store, g->id, &f->counted);

    resync_fill_soon(f);
    return f;
}

void resync_fill_stop(struct resync_fill *f)
{
    if (!f)
        return;

    list_for_each_safe(l, &f->requests)
        resync_blocks_abandon(container_of(l, struct resync_request, link));
    assert(f->n_requests == 0 && f->n_exchanges == 0);

    peer_request_end(&f->delta.request);
    timer_cancel(f->group->replica->reactor, &f->timer);

    f->group = NULL;

    /* Otherwise end_store_call() frees the fill. */
    if (!f->in_store)
        free(f);
}

void resync_fill_free(struct resync_fill *f)
{
    for (struct list *l; f && (l = list_pop_front(&f->requests));) {
        struct resync_request *rq = container_of(l, struct resync_request, link);
        pairing_cancel(&rq->pairing);
        free(rq->damage);
        free(rq);
    }
    free(f);
}
