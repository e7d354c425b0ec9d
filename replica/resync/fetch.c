/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Fetches the stale blocks of one chunk (docs/internals/resync.md#blocks). The first round of
 * each view gets the birth and checksum of every stale block, and the data of those that have
 * probably changed. Further rounds get the data that is still missing.
 *
 * Invariants:
 * - A request that waits for a source has no space reserved in the store.
 * - Bytes that are requested and not yet received are counted against their source.
 * - A block is declared unrecoverable only if every reachable peer has reported it as damaged at or
 *   after the resync's start slot.
 * - A block is marked as lost only if every other voter of every known membership has done so.
 */
#include <errno.h>
#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/group/obstacles.h"
#include "replica/resync/fill.h"

/* How long to wait for the return of a peer that may have the block. */
#define EXHAUSTED_NS (5 * NS_PER_S)
static_assert(RESYNC_UNAVAILABLE_NS >= EXHAUSTED_NS + PEER_ANSWER_NS,
              "a failed source must stay excluded until blocks are declared unrecoverable");
/* A source whose writes hang still answers, but it stays behind for ever. */
#define BEHIND_MAX_NS (30 * NS_PER_S)
/* A source is avoided for this long after it has sent fragments that have no pair yet. */
#define UNPAIRED_NS (500 * NS_PER_MS)

/* ---- beginning and ending ---- */

/* The disk has no space for a chunk. A later pass finds the chunk again. */
static void note_skipped(struct resync_fill *f)
{
    struct replica_group *g = f->group;
    MARK("resync: no space for a chunk");
    if (!f->progress->waits_for_space && !f->skipped && !f->freed)
        log_warning("%s: resync waits for space, because this disk is full; free space on its file "
                    "system or trim the volume, and the resync continues by itself",
                    g->label);
    f->progress->waits_for_space = f->skipped = true;
}

/* Begins a round for at most `most` blocks of data. rq->c.most is 0 if the disk is full. */
static bool begin_round(struct resync_request *rq, uint32_t most)
{
    rq->c.most = most;
    if (!store_resync_begin(rq->fill->group->replica->store, &rq->c)) {
        MARK("resync: no room for another block range");
        return false;
    }
    rq->has_space = rq->c.most > 0 && !rq->c.in_place;
    rq->fill->n_rounds++;
    rq->asked_ns = io_now(rq->fill->group->replica->reactor);
    return true;
}

/* The births and checksums of a chunk count as one block. */
static uint64_t round_bytes(uint32_t data_blocks)
{
    return (uint64_t)(data_blocks + 1) * BLOCK_SIZE;
}

/* Call it when the store has ended the round, or has been told to abandon it. */
static void end_round(struct resync_request *rq)
{
    assert(rq->fill->n_rounds > 0);
    if (rq->state == RESYNC_ASKED)
        resync_source(rq->fill, rq->request.peer)->asked_bytes -= round_bytes(rq->c.most);
    rq->fill->n_rounds--;
    rq->state = RESYNC_TO_ASK;
    peer_request_end(&rq->request);
    pairing_cancel(&rq->pairing);
    rq->request.peer = NULL;
}

static void abandon_round(struct resync_request *rq)
{
    store_resync_abandon(rq->fill->group->replica->store, &rq->c);
    end_round(rq);
}

void resync_blocks_abandon(struct resync_request *rq)
{
    if (rq->state != RESYNC_TO_ASK)
        abandon_round(rq);
    list_remove(&rq->link);
    rq->fill->n_requests--;
    free(rq->damage);
    free(rq);
}

/* ---- choosing a source ---- */

static struct source_damage *damage_at(const struct resync_request *rq, const struct uuid *member)
{
    for (unsigned i = 0; i < rq->n_damage; i++)
        if (uuid_equal(&rq->damage[i].member, member))
            return &rq->damage[i];
    return NULL;
}

/* Returns the bitmap of the blocks that the member has reported as damaged. */
static const uint64_t *said_bad(const struct resync_request *rq, const struct uuid *member)
{
    static const struct source_damage none;
    const struct source_damage *d = damage_at(rq, member);
    return d ? d->bad : none.bad;
}

static bool said_all_bad(const struct resync_request *rq, const struct peer *p)
{
    const uint64_t *bad = said_bad(rq, &contact_of(rq->fill->group, p)->member);
    for (unsigned i = 0; i < CHUNK_BLOCKS / 64; i++)
        if (rq->c.want[i] & ~bad[i])
            return false;
    return true;
}

static void on_reply(struct peer_request *q, const struct msg *m, struct buf *payload);

/* All resyncs of the shard share the connection, so a gentle pace limits their sum. */
static bool is_busy(const struct resync_fill *f, const struct peer *p, uint64_t now)
{
    unsigned n_rounds = 0;
    if (pace_is_gentle(&f->group->replica->pace, now))
        list_for_each(l, &p->requests)
            n_rounds += container_of(l, struct peer_request, link)->on_reply == on_reply;
    return n_rounds >= RESYNC_GENTLE_ROUNDS ||
           resync_source(f, p)->asked_bytes >= RESYNC_PER_SOURCE_BYTES;
}

/* Returns the peer to ask now, or NULL. Sets *ret_exhausted if no reachable peer has the blocks. */
static struct peer *choose(const struct resync_request *rq, bool *ret_exhausted)
{
    const struct resync_fill *f = rq->fill;
    struct replica_group *g = f->group;
    uint64_t now = io_now(g->replica->reactor);
    struct peer *best = NULL;
    bool available = false, asked = false;
    unsigned n = contacts_count_peers(g);
    for (unsigned i = 0; i < n; i++) {
        /* Rotate among equally good peers. */
        struct peer *p = contacts_peer(g, (unsigned)((i + g->replica->peers.next_cookie) % n));
        const struct contact *c = contact_of(g, p);
        if (contact_lacks_blocks(g, c) && rq->n_damage == 0)
            continue;
        peer_want(p);
        if (said_all_bad(rq, p)) {
            obstacles_note_damage(g, p);
            asked = true;
            continue;
        }
        /* V6: a copy gives no block up before the witness has answered, because the witness erases
         * its own blocks once the copies are complete. */
        available |= member_is_witness(&c->member) && contact_votes(g, c) &&
                     !replica_is_witness(g) && !c->absent;
        available |= pairing_awaits(g, c);
        available |= peer_is_up(p) && now >= resync_source(f, p)->unavailable_until_ns;
        if (!peer_is_up(p) || now < resync_source(f, p)->avoid_until_ns || is_busy(f, p, now))
            continue;
        if (!best || resync_source(f, p)->asked_bytes < resync_source(f, best)->asked_bytes)
            best = p;
    }
    *ret_exhausted = asked && !available;
    return best;
}

/*
 * Returns true if every other voter of every known membership has reported the block as damaged. A
 * voter that is missing from the address book cannot have reported it.
 */
static bool all_voters_said(const struct resync_request *rq, uint32_t block)
{
    const struct acceptor *a = &rq->fill->group->acceptor;
    for (unsigned k = 0; k < 1u + a->has_uncommitted; k++) {
        const struct membership *m = &a->memberships[k];
        for (unsigned v = 0; v < m->n_voters; v++) {
            if (!uuid_equal(&m->voter[v], &a->identity) &&
                !bit_get(said_bad(rq, &m->voter[v]), block))
                return false;
        }
    }
    return true;
}

/* Returns the lowest bound that a source has given for the birth of a damaged block, or 0. */
static uint64_t lowest_bound(const struct resync_request *rq, uint32_t block)
{
    uint64_t lowest = 0;
    for (unsigned i = 0; i < rq->n_damage; i++) {
        uint64_t bound = rq->damage[i].bound[block];
        if (bound != 0 && (lowest == 0 || bound < lowest))
            lowest = bound;
    }
    return lowest;
}

/* Makes the store's request say nothing about any block. */
static void clear_reply(struct store_resync *c)
{
    c->buf = NULL;
    c->buf_off = 0;
    memset(c->zero, 0, sizeof c->zero);
    memset(c->omitted, 0, sizeof c->omitted);
    memset(c->bad, 0xff, sizeof c->bad);
    memset(c->lost, 0, sizeof c->lost);
    memset(c->unrecoverable, 0, sizeof c->unrecoverable);
}

/* No source has the wanted blocks. Record each as damaged, so that the resync can finish. */
static void record_damage(struct resync_request *rq)
{
    struct replica_group *g = rq->fill->group;
    struct store_resync *c = &rq->c;
    if (!begin_round(rq, 1))
        return;
    rq->state = RESYNC_INSTALLING;
    if (c->most == 0) {
        note_skipped(rq->fill);
        resync_blocks_abandon(rq);
        return;
    }
    clear_reply(c);
    bits_for_each(i, c->want, CHUNK_BLOCKS) {
        bit_clear(c->bad, i);
        bit_set(all_voters_said(rq, i) ? c->lost : c->unrecoverable, i);
        c->birth[i] = lowest_bound(rq, i);
    }
    store_set_lacks_blocks(g->replica->store, g->id, !replica_is_witness(g));
    unsigned n = bits_count(c->want, CHUNK_BLOCKS), n_lost = bits_count(c->lost, CHUNK_BLOCKS);
    MARK_IF(n_lost > 0, "resync: blocks are lost, no voter has them");
    MARK_IF(n > n_lost, "resync: blocks are unrecoverable, nobody who can be asked has them");
    log_error("%s: cannot resync %u blocks, starting at block %llu: they are damaged on every "
              "reachable replica; %s",
              g->label, n, group_volume_block(g, c->block + bits_next(c->want, 0, CHUNK_BLOCKS)),
              n_lost ? "blocks that no voter has intact are unrecoverable, and reads of them fail "
                       "until a client overwrites them"
                     : "start the other replicas, so that the blocks can be repaired");
    struct store_resync_state st;
    store_resync_state(g->replica->store, g->id, &st);
    c->blocks_slot = rq->newer && rq->said_at > st.resync_start ? rq->said_at : st.resync_start;
    store_resync_install(g->replica->store, c);
}

static bool all_are_lost(const struct resync_request *rq)
{
    bits_for_each(i, rq->c.want, CHUNK_BLOCKS)
        if (!all_voters_said(rq, i))
            return false;
    return true;
}

/* ---- asking ---- */

static bool may_ask(const struct resync_fill *f, uint64_t now)
{
    const struct replica_group *g = f->group;
    struct replica *r = g->replica;
    if (!behind_may_fetch_blocks(g))
        return false;
    if (pace_is_gentle(&r->pace, now) && f->n_rounds >= RESYNC_GENTLE_ROUNDS)
        return false;
    /* All resyncs of the shard share the memory for their rounds. */
    if (!f->is_urgent && f->n_rounds > 0 && resync_urgent_is_active(r, now))
        return false;
    return pace_allows(&r->pace, now);
}

/*
 * Sets the view, the range and the filter of a BLOCKS for the peer. After the comparison, every
 * wanted block needs data, so the range ends with the last block whose data fits into the round.
 */
static void choose_blocks(struct resync_request *rq, const struct peer *p, struct msg *m)
{
    const struct replica *r = rq->fill->group->replica;
    struct store_resync_state st;
    store_resync_state(r->store, rq->c.group, &st);
    bool compared = rq->c.compared_view != 0;
    uint32_t most = pace_is_gentle(&r->pace, io_now(r->reactor)) ? RESYNC_SMALL_BLOCKS
                    : compared                                   ? CHUNK_BLOCKS
                                                                 : rq->fill->expected_blocks;
    uint32_t n = 0;
    const uint64_t *bad = said_bad(rq, &contact_of(rq->fill->group, p)->member);
    bits_for_each(i, rq->c.want, CHUNK_BLOCKS) {
        if (bit_get(bad, i) || (compared && n == most))
            continue;
        if (n++ == 0)
            rq->first = i;
        rq->nblocks = i + 1 - rq->first;
        bit_set(m->u.blocks.want, i - rq->first);
    }
    assert(n > 0);
    m->u.blocks.block = rq->c.block + rq->first;
    m->u.blocks.nblocks = rq->nblocks;
    m->u.blocks.view = compared ? rq->c.compared_view : rq->c.from_view;
    m->u.blocks.skips = !compared;
    if (node_verifies(&p->node))
        m->u.blocks.flags =
            BLOCKS_WITH_BOUNDS | BLOCKS_IN_BACKGROUND | (rq->fill->is_urgent ? BLOCKS_URGENT : 0);
    m->u.blocks.since = compared ? 0 : rq->since;
    m->u.blocks.until = compared ? 0 : st.resync_start; /* The stream brings the later blocks. */
    m->u.blocks.most = n < most ? n : most;
}

static bool ask(struct resync_request *rq, struct peer *p)
{
    struct replica_group *g = rq->fill->group;
    struct msg m = {.type = MSG_BLOCKS, .group = g->id, .target = contact_of(g, p)->member};
    memset(&m.u.blocks, 0, sizeof m.u.blocks);
    choose_blocks(rq, p, &m);
    if (!begin_round(rq, m.u.blocks.most))
        return false;
    m.u.blocks.most = rq->c.most;
    rq->state = RESYNC_ASKED;
    resync_source(rq->fill, p)->asked_bytes += round_bytes(rq->c.most);
    pace_take(&g->replica->pace, round_bytes(rq->c.most));
    MARK_IF(rq->newer, "resync: asks for a newer block range");
    if (!rq->newer || !replica_applied_pos(g, &m.u.blocks.at))
        resync_confirm(g, &m.u.blocks.at);
    pairing_prepare(&rq->pairing, g, &m);
    peer_request_send(&rq->request, p, &m);
    return true;
}

void resync_blocks_ask(struct resync_request *rq)
{
    struct resync_fill *f = rq->fill;
    uint64_t now = io_now(f->group->replica->reactor);
    bool exhausted;
    struct peer *p = choose(rq, &exhausted);
    if (!exhausted)
        rq->exhausted_ns = 0;
    else if (rq->exhausted_ns == 0)
        rq->exhausted_ns = now;
    if (exhausted) {
        if (all_are_lost(rq) || now - rq->exhausted_ns >= EXHAUSTED_NS)
            record_damage(rq);
    } else if (!p) {
        /* If some peer has reported damage, that peer can still serve other chunks. */
        f->blocked |= rq->said_at == 0;
    } else if (!may_ask(f, now) || !ask(rq, p)) {
        f->blocked = true;
    }
}

/* ---- replies ---- */

void resync_blocks_failed(struct resync_request *rq, uint64_t avoid_ns)
{
    resync_avoid(rq->fill, rq->request.peer, avoid_ns);
    abandon_round(rq);
}

static void note_damage_at_source(struct resync_request *rq)
{
    const struct store_resync *c = &rq->c;
    for (uint32_t i = rq->first; i < rq->first + rq->nblocks; i++) {
        if (bit_get(c->want, i) && bit_get(rq->pairing.postponed, i - rq->first))
            resync_avoid(rq->fill, rq->request.peer, UNPAIRED_NS);
        if (!bit_get(c->want, i) || !bit_get(c->bad, i))
            continue;
        const struct uuid *member = &contact_of(rq->fill->group, rq->request.peer)->member;
        if (!damage_at(rq, member)) {
            rq->damage = must_realloc(rq->damage, (rq->n_damage + 1) * sizeof *rq->damage);
            rq->damage[rq->n_damage++] = (struct source_damage){.member = *member};
        }
        bit_set(damage_at(rq, member)->bad, i);
        damage_at(rq, member)->bound[i] = c->birth[i];
        if (rq->said_at == 0 || c->blocks_slot < rq->said_at)
            rq->said_at = c->blocks_slot;
    }
}

static void forget_damage(struct resync_request *rq)
{
    rq->n_damage = 0;
    rq->said_at = 0;
    rq->exhausted_ns = 0;
}

/* Some blocks were too old or failed their checksums. Do not ask the same source again at once. */
static void note_rejection(struct resync_request *rq)
{
    /* Reports as of older slots prove nothing about damage that was found later. */
    if (!rq->newer || !rq->request.peer) {
        MARK_IF(rq->said_at > 0, "resync: damaged at sources, as of before the damage here");
        forget_damage(rq);
    }
    rq->newer = true;
    if (rq->request.peer)
        resync_avoid(rq->fill, rq->request.peer, RESYNC_BEHIND_NS);
}

/* The blocks that were born before the new view's first slot have come with the earlier views. */
static void begin_view(struct resync_request *rq)
{
    MARK("resync: a chunk goes on with another view");
    forget_damage(rq);
    rq->newer |= rq->c.mismatched;
    if (!rq->c.mismatched)
        rq->since = max_u64(rq->since, rq->c.from_view - 1);
    end_round(rq);
    resync_fill_soon(rq->fill);
}

/* The store has ended the round. */
static void on_installed(struct store_resync *c)
{
    struct resync_request *rq = c->user;
    /* A small first round may fit although the chunk does not, so only progress ends the wait. */
    if (rq->has_space && c->err == 0 && (c->installed > 0 || !bits_any(c->want, CHUNK_BLOCKS)))
        rq->fill->progress->waits_for_space = false;
    if (c->err == 0 && c->new_view) {
        begin_view(rq);
        return;
    }
    bool too_old = c->err == -ERANGE;
    bool unfinished = c->err == 0 && bits_any(c->want, CHUNK_BLOCKS);
    bool again = too_old || (unfinished && (c->most > 0 || c->in_place));
    if (unfinished && !again)
        note_skipped(rq->fill);
    MARK_IF(too_old, "resync: a block range from before the resync start");
    if (again && !too_old && rq->request.peer) {
        MARK("resync: a chunk needs another round");
        note_damage_at_source(rq);
    }
    MARK_IF(again && !too_old && c->rejected, "resync: blocks of a block range could not be used");
    if (again && (too_old || c->rejected))
        note_rejection(rq);
    end_round(rq);
    resync_fill_soon(rq->fill);
    if (!again)
        resync_blocks_abandon(rq);
}

/* The expectation rises at once and falls slowly, because a second round costs a round trip. */
static void expect_blocks(struct resync_fill *f, uint32_t n)
{
    f->expected_blocks -= f->expected_blocks / 4;
    if (f->expected_blocks < n)
        f->expected_blocks = n;
    if (f->expected_blocks < RESYNC_SMALL_BLOCKS)
        f->expected_blocks = RESYNC_SMALL_BLOCKS;
}

/* Copies a reply, which starts at block rq->first of the chunk, into the store's request. */
static void copy_reply(struct resync_request *rq, const struct msg *m, struct buf *payload)
{
    struct store_resync *c = &rq->c;
    const struct replica_group *g = rq->fill->group;
    /* Such a witness cannot tell whether a block that it lacks is unchanged here. */
    bool has_only_newer = contact_lacks_blocks(g, contact_of(g, rq->request.peer));
    uint32_t changed = 0;
    clear_reply(c);
    c->blocks_slot = m->u.blocks_reply.at.slot;
    c->snapshot = m->u.blocks_reply.snapshot;
    c->table_version = m->u.blocks_reply.table_version;
    c->buf = payload;
    for (uint32_t k = 0, i = rq->first; k < rq->nblocks; k++, i++) {
        bool zero = bit_get(m->u.blocks_reply.zero, k);
        /* A block that is lost at the source counts as bad. Other peers confirm that or have it. */
        bool bad = bit_get(m->u.blocks_reply.bad, k) || bit_get(m->u.blocks_reply.lost, k);
        MARK_IF(bad, "resync: damaged at a source");
        c->birth[i] = m->u.blocks_reply.birth[k];
        bad |= has_only_newer && c->birth[i] == 0;
        MARK_IF(has_only_newer && !bad,
                "resync: the witness supplies a block that no copy can read");
        c->crc[i] = m->u.blocks_reply.crc[k];
        bit_assign(c->zero, i, zero && !bad);
        bit_assign(c->bad, i, bad);
        bit_assign(c->omitted, i, bit_get(m->u.blocks_reply.omitted, k));
        changed += bit_get(c->want, i) && !zero && c->birth[i] > rq->since;
    }
    if (!c->compared_view)
        expect_blocks(rq->fill, changed);
}

static void take(struct pairing *p, const struct msg *m, struct buf *payload)
{
    struct resync_request *rq = container_of(p, struct resync_request, pairing);
    struct resync_fill *f = rq->fill;
    struct replica_group *g = f->group;
    struct replica *r = g->replica;
    /* A source of version 0.2 has no shares, so only small requests protect its clients. */
    if (m->u.blocks_reply.wal_ns > 0 && !(m->u.blocks_reply.flags & BLOCKS_IN_BACKGROUND))
        pace_give_way(&r->pace, io_now(r->reactor) + CLIENTS_NS);
    if (f->is_urgent && m->u.blocks_reply.payload_len > 0)
        r->urgent_resync_ns = io_now(r->reactor);
    f->progress->source_ns = m->u.blocks_reply.wal_ns;
    r->stats.bytes_resynced += m->u.blocks_reply.payload_len;
    pace_refund(&r->pace, (uint64_t)rq->c.most * BLOCK_SIZE - m->u.blocks_reply.payload_len);
    resync_source(f, rq->request.peer)->asked_bytes -= round_bytes(rq->c.most);
    resync_source(f, rq->request.peer)->refuses_since_ns = 0;
    resync_fill_soon(f);
    rq->state = RESYNC_INSTALLING;
    copy_reply(rq, m, payload);
    store_resync_install(r->store, &rq->c); /* This may free rq. */
    if (m->u.blocks_reply.at.slot > g->acceptor.commit)
        resync_is_ahead(f, &m->u.blocks_reply.at);
}

static void note_refusal(struct resync_source *source, uint32_t status, uint64_t now)
{
    if (source->refuses_since_ns == 0)
        source->refuses_since_ns = now;
    bool is_stuck = now - source->refuses_since_ns >= BEHIND_MAX_NS;
    MARK_IF(is_stuck && status != SOURCE_INCOMPLETE, "resync: a source stays behind");
    if (status == SOURCE_INCOMPLETE || is_stuck)
        source->unavailable_until_ns = now + RESYNC_UNAVAILABLE_NS;
}

static void on_reply(struct peer_request *q, const struct msg *m, struct buf *payload)
{
    struct resync_request *rq = container_of(q, struct resync_request, request);
    assert(rq->state == RESYNC_ASKED);
    resync_fill_soon(rq->fill);
    struct resync_fill *f = rq->fill;
    /* Any other message means that the peer does not have the volume. */
    uint32_t status = m->type == MSG_BLOCKS_REPLY ? m->u.blocks_reply.status : SOURCE_INCOMPLETE;
    if (status == SOURCE_OK)
        rq->c.is_partial = contact_note_stable(f->group, q->peer, m->u.blocks_reply.stable);
    if (contact_lacks_blocks(f->group, contact_of(f->group, q->peer)) && rq->n_damage == 0)
        status = SOURCE_INCOMPLETE;
    if (status != SOURCE_OK) {
        MARK("resync: a source that can't give a block range");
        note_refusal(resync_source(f, q->peer), status, io_now(f->group->replica->reactor));
        resync_blocks_failed(rq, resync_avoid_ns(status));
    } else if (m->u.blocks_reply.block != pairing_peer_block(f->group, rq->c.block + rq->first) ||
               m->u.blocks_reply.nblocks != rq->nblocks ||
               m->u.blocks_reply.payload_len > rq->c.most * BLOCK_SIZE) {
        dialer_close(&rq->request.peer->dialer); /* on_down() follows */
    } else {
        peer_request_end(q);
        pairing_start(&rq->pairing, q->peer, m, payload);
    }
}

static void on_down(struct peer_request *q)
{
    struct resync_request *rq = container_of(q, struct resync_request, request);
    assert(rq->state == RESYNC_ASKED);
    resync_fill_soon(rq->fill);
    resync_blocks_failed(rq, 0);
}

void resync_blocks_want(struct resync_fill *f, const struct store_stale *u)
{
    struct resync_request *rq = must_calloc(1, sizeof *rq);
    rq->fill = f;
    rq->request = (struct peer_request){.on_reply = on_reply, .on_down = on_down};
    rq->state = RESYNC_TO_ASK;
    rq->pairing.done = take;
    rq->since = u->since;
    rq->c.group = u->group;
    rq->c.block = u->block;
    rq->c.from_view = u->from_view;
    rq->c.fn = on_installed;
    rq->c.user = rq;
    memcpy(rq->c.want, u->want, sizeof rq->c.want);
    list_push_back(&f->requests, &rq->link);
    f->n_requests++;
    resync_blocks_ask(rq);
}
