/* SPDX-License-Identifier: Apache-2.0 */
/*
 * One request for stale blocks: the choice of the source and the handling of its reply
 * (docs/internals/resync.md#4-fetching-stale-blocks).
 *
 * Invariants:
 * - A request either has space reserved in the store (`begun`) or waits for that space.
 * - Bytes that are requested and not yet received are counted against their source.
 * - A block is declared unrecoverable only if every reachable peer has reported it as damaged at or
 *   after the resync's start slot.
 * - A block is marked as lost only if every other voter of every known membership has done so.
 */
#include "replica/replica_internal.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/mark.h"

/* How long to wait for the return of a peer that may have the block. */
#define EXHAUSTED_NS (5 * NS_PER_S)
static_assert(RESYNC_HOPELESS_NS >= EXHAUSTED_NS + RESYNC_ANSWER_NS,
              "a failed source must stay excluded until blocks are declared unrecoverable");

static bool any(const uint64_t *map)
{
    uint64_t all = 0;
    for (unsigned i = 0; i < CHUNK_BLOCKS / 64; i++)
        all |= map[i];
    return all != 0;
}

static bool get(const uint64_t *map, uint32_t i)
{
    return map[i / 64] >> (i % 64) & 1;
}

static void set(uint64_t *map, uint32_t i)
{
    map[i / 64] |= UINT64_C(1) << (i % 64);
}

/* ---- beginning and ending ---- */

static void on_installed(struct store_resync *c);

/* Narrows the range so that it runs from the first wanted block to the last. */
static void cut_to_wanted(struct resync_request *rq)
{
    uint32_t first = 0, end = CHUNK_BLOCKS;
    while (first < end && !get(rq->want, first))
        first++;
    while (end > first && !get(rq->want, end - 1))
        end--;
    assert(end > first);
    rq->c.block = rq->chunk + first;
    rq->c.nblocks = end - first;
}

static bool begin(struct resync_request *rq)
{
    struct replica_group *g = rq->group;
    cut_to_wanted(rq);
    rq->c.group = g->id;
    rq->c.fn = on_installed;
    rq->c.user = rq;
    rq->begun = store_resync_begin(g->replica->store, &rq->c);
    MARK_IF(!rq->begun, "resync: no room for another block range");
    return rq->begun;
}

static void no_more_asked(struct resync_request *rq)
{
    if (rq->state == RESYNC_ASKED)
        rq->group->resync.asked_bytes[rq->peer->index] -= (uint64_t)rq->c.nblocks * BLOCK_SIZE;
    rq->cookie = 0;
    rq->peer = NULL;
}

static void request_free(struct resync_request *rq)
{
    struct resync *c = &rq->group->resync;
    list_remove(&rq->link);
    c->n_requests--;
    free(rq);
}

/* Releases the space of a request that has no source. Another group's resync may need it. */
static void give_back(struct resync_request *rq)
{
    if (rq->begun)
        store_resync_abandon(rq->group->replica->store, &rq->c);
    rq->begun = false;
}

void resync_blocks_abandon(struct resync_request *rq)
{
    no_more_asked(rq);
    give_back(rq);
    request_free(rq);
}

bool resync_blocks_want(struct replica_group *g, uint64_t chunk, const uint64_t *want)
{
    struct resync_request *rq = calloc(1, sizeof *rq);
    if (!rq)
        return false;
    rq->group = g;
    rq->chunk = chunk;
    rq->state = RESYNC_TO_ASK;
    memcpy(rq->want, want, sizeof rq->want);
    if (!begin(rq)) {
        free(rq);
        return false;
    }
    list_push_back(&g->resync.requests, &rq->link);
    g->resync.n_requests++;
    resync_blocks_ask(rq);
    return true;
}

/* ---- choosing a source ---- */

static bool said_all_bad(const struct resync_request *rq, unsigned peer)
{
    for (unsigned i = 0; i < CHUNK_BLOCKS / 64; i++)
        if (rq->want[i] & ~rq->said_bad[peer][i])
            return false;
    return true;
}

/* Returns the peer to ask now, or NULL. Sets *ret_exhausted if no reachable peer has the blocks. */
static struct peer *choose(const struct resync_request *rq, bool *ret_exhausted)
{
    struct replica_group *g = rq->group;
    uint64_t now = io_now(g->replica->reactor);
    struct peer *best = NULL;
    bool hope = false, asked = false;
    unsigned n = peers_of_group(g);
    for (unsigned i = 0; i < n; i++) {
        /* Rotate among equally good peers. */
        struct peer *p = peer_of_group(g, (unsigned)((i + g->replica->next_cookie) % n));
        unsigned k = p->index;
        peer_want(p);
        if (said_all_bad(rq, k)) {
            asked = true;
            continue;
        }
        hope |= p->state == PEER_UP && now >= g->resync.hopeless_until_ns[k];
        if (p->state != PEER_UP || now < g->resync.avoid_until_ns[k] ||
            g->resync.asked_bytes[k] >= RESYNC_PER_SOURCE_BYTES)
            continue;
        if (!best || g->resync.asked_bytes[k] < g->resync.asked_bytes[best->index])
            best = p;
    }
    *ret_exhausted = asked && !hope;
    return best;
}

/*
 * Returns true if every other voter of every known membership has reported the block as damaged. A
 * voter that is missing from the configuration cannot have reported it.
 */
static bool all_voters_said(const struct resync_request *rq, uint32_t block)
{
    const struct acceptor *a = &rq->group->acceptor;
    const struct replica *r = rq->group->replica;
    for (unsigned k = 0; k < 1u + a->has_uncommitted; k++) {
        const struct membership *m = &a->memberships[k];
        for (unsigned v = 0; v < m->n_voters; v++) {
            bool said = uuid_equal(&m->voter[v], &a->identity);
            for (uint32_t i = 0; !said && i < r->n_peers; i++)
                said = uuid_equal(&m->voter[v], &r->peers[i].config.identity) &&
                       get(rq->said_bad[i], block);
            if (!said)
                return false;
        }
    }
    return true;
}

/* No source has the wanted blocks. Record each as damaged, so that the resync can finish. */
static void settle(struct resync_request *rq)
{
    struct replica_group *g = rq->group;
    struct store_resync *c = &rq->c;
    struct store_resync_state st;
    store_resync_state(g->replica->store, g->id, &st);
    unsigned n_lost = 0, n = 0;
    memset(c->zero, 0, sizeof c->zero);
    memset(c->bad, 0, sizeof c->bad);
    memset(c->lost, 0, sizeof c->lost);
    memset(c->unrecoverable, 0, sizeof c->unrecoverable);
    for (uint32_t i = 0; i < c->nblocks; i++) {
        uint32_t at = (uint32_t)(c->block - rq->chunk) + i;
        bool lost = get(rq->want, at) && all_voters_said(rq, at);
        if (!get(rq->want, at)) {
            set(c->bad, i);
            continue;
        }
        set(lost ? c->lost : c->unrecoverable, i);
        n_lost += lost;
        n++;
    }
    MARK_IF(n_lost > 0, "resync: blocks are lost, no voter has them");
    MARK_IF(n > n_lost, "resync: blocks are unrecoverable, nobody who can be asked has them");
    log_error("%s: cannot resync %u blocks, starting at block %llu: they are damaged on every "
              "reachable replica; %s",
              g->label, n, (unsigned long long)c->block,
              n_lost ? "blocks that no voter has intact are unrecoverable, and reads of them fail "
                       "until a client overwrites them"
                     : "start the other replicas, so that the blocks can be repaired");
    c->buf = NULL;
    c->buf_off = 0;
    c->blocks_slot = rq->newer && rq->said_at > st.resync_start ? rq->said_at : st.resync_start;
    c->changed_at = st.resync_start;
    rq->state = RESYNC_INSTALLING;
    store_resync_install(g->replica->store, c);
}

void resync_blocks_ask(struct resync_request *rq)
{
    struct replica_group *g = rq->group;
    struct replica *r = g->replica;
    uint64_t now = io_now(r->reactor);
    bool exhausted;
    if (rq->state != RESYNC_TO_ASK)
        return;
    struct peer *p = choose(rq, &exhausted);
    if (!exhausted)
        rq->exhausted_ns = 0;
    else if (rq->exhausted_ns == 0)
        rq->exhausted_ns = now;
    if (exhausted) {
        bool everybody = true;
        for (uint32_t i = 0; i < rq->c.nblocks; i++) {
            uint32_t at = (uint32_t)(rq->c.block - rq->chunk) + i;
            everybody = everybody && (!get(rq->want, at) || all_voters_said(rq, at));
        }
        if ((everybody || now - rq->exhausted_ns >= EXHAUSTED_NS) && (rq->begun || begin(rq)))
            settle(rq);
        return;
    }
    if (!p)
        give_back(rq);
    if (!p || (!rq->begun && !begin(rq)))
        return;
    rq->state = RESYNC_ASKED;
    rq->peer = p;
    rq->cookie = r->next_cookie++;
    rq->asked_ns = now;
    g->resync.asked_bytes[p->index] += (uint64_t)rq->c.nblocks * BLOCK_SIZE;
    struct msg m = {
        .type = MSG_BLOCKS,
        .cookie = rq->cookie,
        .group = g->id,
        .target = p->config.identity,
        .u.blocks = {.at = g->acceptor.log.base, .block = rq->c.block, .nblocks = rq->c.nblocks}};
    MARK_IF(rq->newer, "resync: asks for a newer block range");
    if (!rq->newer || !replica_applied_pos(g, &m.u.blocks.at))
        resync_confirm(g, &m.u.blocks.at);
    wire_peer_send(&p->wire, &m);
}

/* ---- replies ---- */

static void ask_again(struct resync_request *rq)
{
    no_more_asked(rq);
    rq->state = RESYNC_TO_ASK;
}

void resync_blocks_failed(struct resync_request *rq, uint64_t avoid_ns)
{
    struct replica_group *g = rq->group;
    resync_avoid(g, rq->peer, avoid_ns);
    ask_again(rq);
}

/* The store has finished with the request. */
static void on_installed(struct store_resync *c)
{
    struct resync_request *rq = c->user;
    struct replica_group *g = rq->group;
    /* The blocks are too old or fail their checksums. Do not ask the same source again at once. */
    bool wrong = c->err == -ERANGE;
    rq->begun = false;
    if (c->err == 0) {
        memset(rq->want, 0, sizeof rq->want);
        for (uint32_t i = 0; i < c->nblocks; i++) {
            uint32_t at = (uint32_t)(c->block - rq->chunk) + i;
            if (!get(c->left, i))
                continue;
            set(rq->want, at);
            wrong |= !get(c->bad, i);
            if (rq->peer && get(c->bad, i)) {
                set(rq->said_bad[rq->peer->index], at);
                rq->said_at =
                    rq->said_at == 0 || c->blocks_slot < rq->said_at ? c->blocks_slot : rq->said_at;
            }
        }
    }
    bool done = g->resync.phase != RESYNC_FILLING || g->replica->closing ||
                (c->err == 0 && !any(rq->want)) || (c->err && c->err != -ERANGE);
    if (done) {
        no_more_asked(rq);
        request_free(rq);
        if (g->resync.phase == RESYNC_FILLING)
            resync_fill_soon(g);
        return;
    }
    MARK_IF(c->err == 0, "resync: blocks of a block range could not be used");
    MARK_IF(c->err == -ERANGE, "resync: a block range from before the resync start");
    /* Reports as of older slots prove nothing about damage that was found later. */
    if (wrong && (!rq->newer || !rq->peer)) {
        MARK_IF(rq->said_at > 0, "resync: damaged at sources, as of before the damage here");
        memset(rq->said_bad, 0, sizeof rq->said_bad);
        rq->said_at = 0;
        rq->exhausted_ns = 0;
    }
    rq->newer |= wrong;
    if (rq->peer && wrong)
        resync_avoid(g, rq->peer, RESYNC_BEHIND_NS);
    ask_again(rq);
    resync_fill_soon(g);
}

static void take(struct resync_request *rq, const struct msg *m, struct buf *payload)
{
    struct replica_group *g = rq->group;
    struct store_resync *c = &rq->c;
    const struct log_pos *at = &m->u.blocks_reply.at;
    pace_observe(&g->replica->pace, m->u.blocks_reply.wal_ns, m->u.blocks_reply.wal_quiet_ns,
                 io_now(g->replica->reactor));
    if (m->u.blocks_reply.wal_ns > 0)
        /*
         * Clients are reading at the source, and this replica may share a disk or a network link
         * with them.
         */
        store_note_client(g->replica->store);
    g->resync.source_ns = m->u.blocks_reply.wal_ns;
    c->blocks_slot = at->slot;
    c->changed_at = m->u.blocks_reply.changed_at;
    c->buf = payload;
    c->buf_off = 0;
    memcpy(c->crc, m->u.blocks_reply.crc, c->nblocks * sizeof c->crc[0]);
    memcpy(c->zero, m->u.blocks_reply.zero, sizeof c->zero);
    memset(c->lost, 0, sizeof c->lost);
    memset(c->unrecoverable, 0, sizeof c->unrecoverable);
    /* A block that is lost at the source counts as bad. Other peers confirm that or have it. */
    for (unsigned i = 0; i < CHUNK_BLOCKS / 64; i++)
        c->bad[i] = m->u.blocks_reply.bad[i] | m->u.blocks_reply.lost[i];
    for (uint32_t i = 0; i < c->nblocks; i++)
        g->replica->n_bytes_resynced += get(c->bad, i) || get(c->zero, i) ? 0 : BLOCK_SIZE;
    MARK_IF(any(c->bad), "resync: damaged at a source");
    g->resync.asked_bytes[rq->peer->index] -= (uint64_t)c->nblocks * BLOCK_SIZE;
    rq->cookie = 0;
    rq->state = RESYNC_INSTALLING;
    if (at->slot > g->acceptor.commit)
        resync_is_ahead(g, at);
    store_resync_install(g->replica->store, c);
}

void resync_blocks_on_msg(struct resync_request *rq, const struct msg *m, struct buf *payload)
{
    static const uint64_t avoid_ns[] = {[SOURCE_BEHIND] = RESYNC_BEHIND_NS,
                                        [SOURCE_INCOMPLETE] = RESYNC_INCOMPLETE_NS,
                                        [SOURCE_BUSY] = RESYNC_BEHIND_NS};
    struct replica_group *g = rq->group;
    if (m->type != MSG_BLOCKS_REPLY) { /* The peer does not have the volume. */
        g->resync.hopeless_until_ns[rq->peer->index] =
            io_now(g->replica->reactor) + RESYNC_HOPELESS_NS;
        resync_blocks_failed(rq, RESYNC_INCOMPLETE_NS);
    } else if (m->u.blocks_reply.status != SOURCE_OK) {
        MARK("resync: a source that can't give a block range");
        if (m->u.blocks_reply.status == SOURCE_INCOMPLETE)
            g->resync.hopeless_until_ns[rq->peer->index] =
                io_now(g->replica->reactor) + RESYNC_HOPELESS_NS;
        resync_blocks_failed(rq, avoid_ns[m->u.blocks_reply.status]);
    } else if (m->u.blocks_reply.block != rq->c.block ||
               m->u.blocks_reply.nblocks != rq->c.nblocks) {
        wire_peer_close(&rq->peer->wire); /* resync_fill_peer_changed follows */
    } else {
        take(rq, m, payload);
    }
}
