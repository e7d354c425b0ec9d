/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Fetches the data of a resync: first the deltas of the marked regions, then the stale blocks, in
 * address order and from all complete peers in parallel
 * (docs/internals/resync.md#4-fetching-stale-blocks).
 *
 * There are two walks over the stale chunks. The first requests one delta for each region and keeps
 * the chunks that did not change. The second requests blocks as space and the throttle allow, and
 * repeats until no block is stale. All durable progress is in the store. After a restart, both
 * walks begin again with less to do.
 */
#include "replica/replica_internal.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/mark.h"

static void walk(struct replica_group *g);

void resync_avoid(struct replica_group *g, const struct peer *p, uint64_t ns)
{
    g->resync.avoid_until_ns[p->index] = io_now(g->replica->reactor) + ns;
}

/*
 * Returns in *ret the position that a source must have reached to help. It is known to be committed
 * and is no later than necessary. A source may have forgotten that it is committed.
 */
void resync_confirm(const struct replica_group *g, struct log_pos *ret)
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
void resync_is_ahead(struct replica_group *g, const struct log_pos *at)
{
    struct resync *c = &g->resync;
    if (at->slot > c->ahead.slot)
        c->ahead = *at;
    if (c->ahead_ns == 0)
        c->ahead_ns = io_now(g->replica->reactor);
    if (g->acceptor.stream == ACCEPTOR_NO_LINK) {
        MARK("resync: catches up to a block range");
        catchup_wanted(g, at);
    }
}

static void look_ahead(struct replica_group *g, uint64_t now)
{
    struct resync *c = &g->resync;
    if (c->ahead_ns == 0)
        return;
    if (c->ahead.slot <= g->acceptor.commit) {
        c->ahead_ns = 0;
        return;
    }
    if (now - c->ahead_ns >= NS_PER_S) {
        c->ahead_ns = now;
        catchup_wanted(g, &c->ahead);
    }
}

/* ---- deltas ---- */

static struct peer *delta_source(struct replica_group *g)
{
    uint64_t now = io_now(g->replica->reactor);
    struct peer *found = NULL;
    for (unsigned i = 0; i < peers_of_group(g); i++) {
        struct peer *p = peer_of_group(g, i);
        peer_want(p);
        if (!found && p->state == PEER_UP && now >= g->resync.avoid_until_ns[p->index])
            found = p;
    }
    return found;
}

static void ask_delta(struct replica_group *g)
{
    struct resync *c = &g->resync;
    struct store_resync_state st;
    struct peer *p = delta_source(g);
    if (!p)
        return; /* The timer tries again. */
    store_resync_state(g->replica->store, g->id, &st);
    c->delta.state = DELTA_ASKED;
    c->delta.peer = p;
    c->delta.cookie = g->replica->next_cookie++;
    c->delta.asked_ns = io_now(g->replica->reactor);
    struct msg m = {.type = MSG_CHUNKS,
                    .cookie = c->delta.cookie,
                    .group = g->id,
                    .target = p->config.identity,
                    .u.chunks = {.since = st.since, .region = c->delta.region}};
    resync_confirm(g, &m.u.chunks.at);
    wire_peer_send(&p->wire, &m);
}

static void delta_failed(struct replica_group *g, uint64_t avoid_ns)
{
    struct resync *c = &g->resync;
    resync_avoid(g, c->delta.peer, avoid_ns);
    c->delta.state = DELTA_TO_ASK;
    c->delta.cookie = 0;
    ask_delta(g);
}

static void on_taken(void *user, uint64_t accepted)
{
    struct replica_group *g = user;
    struct resync *c = &g->resync;
    if (c->delta.state != DELTA_TAKEN || c->phase != RESYNC_FILLING)
        return;
    MARK_IF(accepted != 0, "resync: chunks did not change");
    c->delta.state = DELTA_NONE;
    c->cursor = (uint64_t)(c->delta.region + 1) * REGION_BLOCKS;
    resync_fill_soon(g);
}

static void on_delta(struct replica_group *g, const struct msg *m)
{
    struct resync *c = &g->resync;
    static const uint64_t avoid_ns[] = {[SOURCE_BEHIND] = RESYNC_BEHIND_NS,
                                        [SOURCE_INCOMPLETE] = RESYNC_INCOMPLETE_NS,
                                        [SOURCE_BUSY] = RESYNC_BEHIND_NS};
    if (m->type != MSG_CHUNKS_REPLY || m->u.chunks_reply.status != SOURCE_OK ||
        m->u.chunks_reply.region != c->delta.region) {
        bool told = m->type == MSG_CHUNKS_REPLY && m->u.chunks_reply.status != SOURCE_OK;
        delta_failed(g, told ? avoid_ns[m->u.chunks_reply.status] : RESYNC_INCOMPLETE_NS);
        return;
    }
    struct store_resync_state st;
    store_resync_state(g->replica->store, g->id, &st);
    c->delta.state = DELTA_TAKEN;
    c->delta.cookie = 0;
    store_chunks_unchanged(g->replica->store, g->id, c->delta.region, ~m->u.chunks_reply.changed,
                           st.since, m->u.chunks_reply.at.slot, on_taken, g);
}

/* ---- the walk ---- */

static void on_stale(struct store_stale *u)
{
    struct replica_group *g = u->user;
    struct resync *c = &g->resync;
    c->walking = false;
    c->walked = !c->walk_abandoned;
    c->walk_abandoned = false;
    if (!c->in_walk && !g->replica->closing)
        walk(g);
}

static bool may_ask(struct replica_group *g)
{
    struct resync *c = &g->resync;
    struct replica *r = g->replica;
    /*
     * Do not request blocks while a catch-up is making progress. But do not wait for a catch-up
     * that no peer can serve: the chosen entries may be in logs that cannot learn that they are
     * chosen until this replica counts again.
     */
    bool waits = g->catchup.state == CATCHUP_IDLE || g->catchup.state == CATCHUP_PAUSING;
    MARK_IF(g->catchup.state == CATCHUP_PAUSING && g->catchup.target.slot > g->acceptor.commit,
            "resync: continues while catch-up is paused");
    bool behind = !waits && g->catchup.target.slot > g->acceptor.commit;
    unsigned most =
        pace_is_gentle(&r->pace, io_now(r->reactor)) ? RESYNC_GENTLE_REQUESTS : RESYNC_REQUESTS_MAX;
    return c->n_requests < most && !behind && pace_allows(&r->pace, io_now(r->reactor));
}

/*
 * Selects the next blocks to request from the current chunk, starting at the cursor: all stale
 * blocks, or only a few while clients are active. Sets next_cursor after them, and returns the
 * length of the range in blocks.
 */
static uint32_t choose_blocks(struct replica_group *g)
{
    struct resync *c = &g->resync;
    struct store_stale *u = &c->stale;
    uint32_t most = pace_is_gentle(&g->replica->pace, io_now(g->replica->reactor))
                        ? RESYNC_GENTLE_BLOCKS
                        : CHUNK_BLOCKS;
    uint32_t first = c->cursor > u->block ? (uint32_t)(c->cursor - u->block) : 0, end;
    while (first < u->nblocks && !(u->want[first / 64] >> (first % 64) & 1))
        first++;
    end = first + most < u->nblocks ? first + most : u->nblocks;
    for (uint32_t i = 0; i < CHUNK_BLOCKS; i++)
        if (i < first || i >= end)
            u->want[i / 64] &= ~(UINT64_C(1) << (i % 64));
    c->next_cursor = u->block + end;
    return end - first;
}

/*
 * The store accepts no more blocks until it has written back. Start a checkpoint, because there may
 * be no other trigger soon.
 */
static void write_back(struct replica_group *g)
{
    struct store_stats st;
    store_get_stats(g->replica->store, &st);
    if (!st.checkpointing && st.overlay_bytes > 0)
        store_checkpoint(g->replica->store);
}

/* Processes the result of a walk step. Returns false if the walk must pause. */
static bool took(struct replica_group *g)
{
    struct resync *c = &g->resync;
    struct store_stale *u = &c->stale;
    if (u->err == -ENOENT) {
        if (c->pass == RESYNC_DELTAS) {
            c->pass = RESYNC_BLOCKS;
            c->cursor = 0;
            return true;
        }
        struct store_stats st;
        store_get_stats(g->replica->store, &st);
        c->round_over = true;
        c->checkpoints = st.checkpoints_done;
        return false;
    }
    if (u->err)
        return false;
    if (c->pass == RESYNC_DELTAS) {
        if (!u->whole) {
            c->cursor = u->block + u->nblocks;
            return true;
        }
        c->delta.state = DELTA_TO_ASK;
        c->delta.region = (uint32_t)(u->block / REGION_BLOCKS);
        ask_delta(g);
        return false;
    }
    if (!may_ask(g))
        return false; /* The walk finds the chunk again. */
    uint32_t n = choose_blocks(g);
    if (n > 0 && !resync_blocks_want(g, u->block, u->want)) {
        write_back(g);
        return false;
    }
    pace_take(&g->replica->pace, (uint64_t)n * BLOCK_SIZE);
    c->cursor = c->next_cursor;
    return true;
}

/*
 * Runs after a round. It waits until the requested blocks have arrived and are written back. Then
 * it completes the resync if no block is stale, or starts another round.
 */
static void rest(struct replica_group *g)
{
    struct resync *c = &g->resync;
    struct store_resync_state st;
    struct store_stats stats;
    if (c->n_requests > 0)
        return;
    store_resync_state(g->replica->store, g->id, &st);
    if (st.stale_leaves == 0) {
        resync_filled(g);
        return;
    }
    store_get_stats(g->replica->store, &stats);
    if (stats.checkpoints_done == c->checkpoints) {
        if (!stats.checkpointing)
            store_checkpoint(g->replica->store);
        return;
    }
    c->round_over = false;
    c->cursor = 0;
}

static void walk(struct replica_group *g)
{
    struct resync *c = &g->resync;
    for (;;) {
        if (c->phase != RESYNC_FILLING || c->walking || c->delta.state != DELTA_NONE)
            return;
        bool walked = c->walked;
        c->walked = false;
        if (walked && !took(g))
            return;
        if (c->delta.state != DELTA_NONE || c->phase != RESYNC_FILLING)
            return;
        if (c->round_over || (c->pass == RESYNC_BLOCKS && !may_ask(g)))
            return;
        c->stale.group = g->id;
        c->stale.from = c->cursor;
        c->stale.fn = on_stale;
        c->stale.user = g;
        c->walking = c->in_walk = true;
        store_stale_next(g->replica->store, &c->stale);
        c->in_walk = false;
    }
}

/* ---- events ---- */

void resync_fill_soon(struct replica_group *g)
{
    resync_set_timer(g, 0);
}

static void count(struct replica_group *g, uint64_t now)
{
    struct resync *c = &g->resync;
    if (now - c->counted_ns < NS_PER_S)
        return;
    struct store_resync_state st;
    store_resync_state(g->replica->store, g->id, &st);
    uint64_t bytes =
        st.resynced_bytes > c->counted_bytes ? st.resynced_bytes - c->counted_bytes : 0;
    uint64_t rate = (uint64_t)((unsigned __int128)bytes * NS_PER_S / (now - c->counted_ns));
    c->rate = c->rate ? (3 * c->rate + rate) / 4 : rate;
    c->counted_ns = now;
    c->counted_bytes = st.resynced_bytes;
}

void resync_fill_tick(struct replica_group *g)
{
    struct resync *c = &g->resync;
    struct replica *r = g->replica;
    uint64_t now = io_now(r->reactor);
    uint64_t own = latency_of_clients(r);
    pace_observe(&r->pace, own, r->latency.quiet_ns, now);
    count(g, now);
    look_ahead(g, now);
    bool gentle = pace_is_gentle(&r->pace, now);
    store_set_resync_rate(r->store, gentle ? pace_rate(&r->pace, now) : 0);
    list_for_each_safe(l, &c->requests) {
        struct resync_request *rq = container_of(l, struct resync_request, link);
        if (rq->state == RESYNC_ASKED && now - rq->asked_ns >= RESYNC_ANSWER_NS) {
            MARK("resync: a source did not answer in time");
            peer_timed_out(rq->peer);
            c->hopeless_until_ns[rq->peer->index] = now + RESYNC_HOPELESS_NS;
            resync_blocks_failed(rq, RESYNC_INCOMPLETE_NS);
        }
        /*
         * The source may be gone, and no other replica may learn that the log is committed that far
         * until this replica counts again. The blocks of the other peers must then suffice. The
         * walk finds the range again.
         */
        if (rq->state == RESYNC_INSTALLING && rq->c.blocks_slot > store_applied(r->store, g->id) &&
            now - rq->asked_ns >= RESYNC_AHEAD_NS) {
            MARK("resync: a block range from too far ahead is discarded");
            resync_blocks_abandon(rq);
            continue;
        }
        if (rq->state == RESYNC_TO_ASK && !rq->begun && gentle &&
            rq->c.nblocks > RESYNC_GENTLE_BLOCKS) {
            MARK("resync: a large request makes way for clients");
            /* The walk finds the range again and requests it in small pieces. */
            resync_blocks_abandon(rq);
            continue;
        }
        if (rq->state == RESYNC_TO_ASK)
            resync_blocks_ask(rq); /* This may free rq. */
    }
    if (c->delta.state == DELTA_ASKED && now - c->delta.asked_ns >= RESYNC_ANSWER_NS) {
        peer_timed_out(c->delta.peer);
        delta_failed(g, RESYNC_INCOMPLETE_NS);
    } else if (c->delta.state == DELTA_TO_ASK) {
        ask_delta(g);
    }
    if (c->round_over)
        rest(g);
    walk(g);
    if (c->phase != RESYNC_FILLING)
        return;
    /* Run again sooner if only the throttle delays the resync. */
    uint64_t next = now + RESYNC_TICK_NS, paced = pace_next(&r->pace, now);
    if (c->pass == RESYNC_BLOCKS && !c->round_over && paced > now && paced < next)
        next = paced;
    if (c->timer.heap_index == 0 || c->timer.at_ns > next)
        timer_set(r->reactor, &c->timer, next);
}

void resync_fill_peer_changed(struct replica_group *g, struct peer *p)
{
    struct resync *c = &g->resync;
    if (p->state == PEER_DOWN) {
        list_for_each(l, &c->requests) {
            struct resync_request *rq = container_of(l, struct resync_request, link);
            if (rq->state == RESYNC_ASKED && rq->peer == p)
                resync_blocks_failed(rq, 0);
        }
        if (c->delta.state == DELTA_ASKED && c->delta.peer == p)
            delta_failed(g, 0);
    }
    resync_fill_soon(g);
}

void resync_fill_on_msg(struct replica_group *g, struct peer *p, const struct msg *m,
                        struct buf *payload)
{
    struct resync *c = &g->resync;
    if (c->delta.state == DELTA_ASKED && c->delta.peer == p && c->delta.cookie == m->cookie) {
        on_delta(g, m);
        return;
    }
    list_for_each(l, &c->requests) {
        struct resync_request *rq = container_of(l, struct resync_request, link);
        if (rq->state != RESYNC_ASKED || rq->peer != p || rq->cookie != m->cookie)
            continue;
        resync_blocks_on_msg(rq, m, payload); /* This may free rq. */
        resync_fill_soon(g);
        return;
    }
}

void resync_fill_begin(struct replica_group *g)
{
    struct resync *c = &g->resync;
    struct store_resync_state st;
    store_resync_state(g->replica->store, g->id, &st);
    assert(list_empty(&c->requests));
    c->phase = RESYNC_FILLING;
    c->pass = RESYNC_DELTAS;
    c->cursor = 0;
    c->walked = c->round_over = false;
    c->delta.state = DELTA_NONE;
    c->ahead_ns = 0;
    c->ahead = (struct log_pos){0};
    c->counted_ns = io_now(g->replica->reactor);
    c->counted_bytes = st.resynced_bytes;
    status_note_state(g);
    resync_fill_soon(g);
}

void resync_fill_stop(struct replica_group *g)
{
    struct resync *c = &g->resync;
    list_for_each_safe(l, &c->requests) {
        resync_blocks_abandon(container_of(l, struct resync_request, link));
    }
    c->walked = false;
    c->walk_abandoned = c->walking; /* The result of a running search is no longer useful. */
    c->delta.state = DELTA_NONE;
    c->delta.cookie = 0;
    timer_cancel(g->replica->reactor, &c->timer);
}
