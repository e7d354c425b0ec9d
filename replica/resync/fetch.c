/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Fetches the stale blocks of one chunk (docs/internals/resync.md#blocks). The first exchange of
 * each view gets the birth and checksum of every stale block, and the data of those that have
 * probably changed. Further exchanges get the data that is still missing.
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

/* Begins an exchange for at most `most` blocks of data. rq->chunk.most is 0 if the disk is full. */
static bool begin_exchange(struct resync_request *rq, uint32_t max_blocks)
{
    rq->chunk.most = max_blocks;
    if (!store_resync_begin(rq->fill->group->replica->store, &rq->chunk)) {
        MARK("resync: no room for another block range");
        return false;
    }

    rq->has_space = rq->chunk.most > 0 && !rq->chunk.in_place;
    rq->fill->n_exchanges++;
    rq->asked_ns = io_now(rq->fill->group->replica->reactor);
    return true;
}

/* The births and checksums of a chunk count as one block. */
static uint64_t exchange_bytes(uint32_t data_blocks)
{
    return (uint64_t)(data_blocks + 1) * BLOCK_SIZE;
}

/* Call it when the store has ended the exchange, or has been told to abandon it. */
static void end_exchange(struct resync_request *rq)
{
    assert(rq->fill->n_exchanges > 0);
    if (rq->state == RESYNC_ASKED)
        resync_source(rq->fill, rq->request.peer)->asked_bytes -= exchange_bytes(rq->chunk.most);

    rq->fill->n_exchanges--;
    rq->state = RESYNC_TO_ASK;
    peer_request_end(&rq->request);
    pairing_cancel(&rq->pairing);
    rq->request.peer = NULL;
}

static void abandon_exchange(struct resync_request *rq)
{
    store_resync_abandon(rq->fill->group->replica->store, &rq->chunk);
    end_exchange(rq);
}

void resync_blocks_abandon(struct resync_request *rq)
{
    if (rq->state != RESYNC_TO_ASK)
        abandon_exchange(rq);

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
static const uint64_t *reported_bad(const struct resync_request *rq, const struct uuid *member)
{
    static const struct source_damage none;
    const struct source_damage *d = damage_at(rq, member);
    return d ? d->bad : none.bad;
}

static bool reported_all_bad(const struct resync_request *rq, const struct peer *p)
{
    const uint64_t *bad = reported_bad(rq, &contact_of(rq->fill->group, p)->member);
    for (unsigned i = 0; i < CHUNK_BLOCKS / 64; i++)
        if (rq->chunk.want[i] & ~bad[i])
            return false;
    return true;
}

static void on_reply(struct peer_request *q, const struct msg *m, struct buf *payload);

/* All resyncs of the shard share the connection, so a gentle pace limits their sum. */
static bool is_busy(const struct resync_fill *f, const struct peer *p, uint64_t now)
{
    unsigned n_exchanges = 0;
    if (pace_is_gentle(&f->group->replica->pace, now))
        list_for_each(l, &p->requests)
            n_exchanges += container_of(l, struct peer_request, link)->on_reply == on_reply;

    return n_exchanges >= RESYNC_GENTLE_EXCHANGES ||
           resync_source(f, p)->asked_bytes >= RESYNC_PER_SOURCE_BYTES;
}

/* Returns the peer to ask now, or NULL. Sets *ret_exhausted if no reachable peer has the blocks. */
static struct peer *choose_source(const struct resync_request *rq, bool *ret_exhausted)
{
    const struct resync_fill *f = rq->fill;
    struct replica_group *g = f->group;
    uint64_t now = io_now(g->replica->reactor);
    struct peer *best = NULL;
    bool may_still_help = false, has_damage_report = false;
    unsigned n = contacts_count_peers(g);

    for (unsigned i = 0; i < n; i++) {
        /* Rotate among equally good peers. */
        struct peer *p = contacts_peer(g, (unsigned)((i + g->replica->peers.next_cookie) % n));
        const struct contact *c = contact_of(g, p);

        /* A witness that has freed needed blocks is asked only for blocks that are damaged at other
         * sources. */
        if (contact_lacks_blocks(g, c) && rq->n_damage == 0)
            continue;

        peer_want(p);

        if (reported_all_bad(rq, p)) {
            obstacles_note_damage(g, p);
            has_damage_report = true;
            continue;
        }

        /* V6: a copy gives no block up before the witness has answered, because the witness erases
         * its own blocks once the copies are complete. */
        bool is_voting_witness = member_is_witness(&c->member) && contact_votes(g, c) && !c->absent;
        may_still_help |= is_voting_witness && !replica_is_witness(g);
        may_still_help |= pairing_awaits(g, c);
        may_still_help |= peer_is_up(p) && now >= resync_source(f, p)->unavailable_until_ns;

        if (!peer_is_up(p) || now < resync_source(f, p)->avoid_until_ns || is_busy(f, p, now))
            continue;

        /* Prefer the source with the fewest outstanding bytes. */
        if (!best || resync_source(f, p)->asked_bytes < resync_source(f, best)->asked_bytes)
            best = p;
    }

    *ret_exhausted = has_damage_report && !may_still_help;
    return best;
}

/*
 * Returns true if every other voter of every known membership has reported the block as damaged. A
 * voter that is missing from the address book cannot have reported it.
 */
static bool all_voters_reported_bad(const struct resync_request *rq, uint32_t block)
{
    const struct acceptor *a = &rq->fill->group->acceptor;
    for (unsigned k = 0; k < 1u + a->has_uncommitted; k++) {
        const struct membership *m = &a->memberships[k];
        for (unsigned v = 0; v < m->n_voters; v++) {
            if (!uuid_equal(&m->voter[v], &a->identity) &&
                !bit_get(reported_bad(rq, &m->voter[v]), block))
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
    struct store_resync *c = &rq->chunk;
    if (!begin_exchange(rq, 1))
        return;

    rq->state = RESYNC_INSTALLING;

    /* The disk is full. */
    if (c->most == 0) {
        note_skipped(rq->fill);
        resync_blocks_abandon(rq);
        return;
    }

    clear_reply(c);

    /* A block is lost only if all voters have reported it. Otherwise a later repair may succeed. */
    bits_for_each(i, c->want, CHUNK_BLOCKS) {
        bit_clear(c->bad, i);
        bit_set(all_voters_reported_bad(rq, i) ? c->lost : c->unrecoverable, i);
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
    c->blocks_slot = rq->needs_newer_reply && rq->damage_slot > st.resync_start ? rq->damage_slot
                                                                                : st.resync_start;
    store_resync_install(g->replica->store, c);
}

static bool all_are_lost(const struct resync_request *rq)
{
    bits_for_each(i, rq->chunk.want, CHUNK_BLOCKS)
        if (!all_voters_reported_bad(rq, i))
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
    if (pace_is_gentle(&r->pace, now) && f->n_exchanges >= RESYNC_GENTLE_EXCHANGES)
        return false;
    /* All resyncs of the shard share the memory for their exchanges. Beside an urgent resync, each
     * other resync has only one exchange in flight (F22). */
    if (!f->is_urgent && f->n_exchanges > 0 && resync_urgent_is_active(r, now))
        return false;
    return pace_allows(&r->pace, now);
}

/*
 * Sets the view, the range and the filter of a BLOCKS for the peer. After the comparison, every
 * wanted block needs data, so the range ends with the last block whose data fits into the exchange.
 */
static void choose_blocks(struct resync_request *rq, const struct peer *p, struct msg *m)
{
    const struct replica *r = rq->fill->group->replica;
    struct store_resync_state st;
    store_resync_state(r->store, rq->chunk.group, &st);

    bool compared = rq->chunk.compared_view != 0;
    uint32_t max_blocks = compared ? CHUNK_BLOCKS : rq->fill->expected_blocks;
    if (pace_is_gentle(&r->pace, io_now(r->reactor)))
        max_blocks = RESYNC_SMALL_BLOCKS;

    /* Leave out the blocks that this peer has reported as damaged. */
    uint32_t n = 0;
    const uint64_t *bad = reported_bad(rq, &contact_of(rq->fill->group, p)->member);
    bits_for_each(i, rq->chunk.want, CHUNK_BLOCKS) {
        if (bit_get(bad, i) || (compared && n == max_blocks))
            continue;
        if (n++ == 0)
            rq->first = i;
        rq->nblocks = i + 1 - rq->first;
        bit_set(m->u.blocks.want, i - rq->first);
    }

    assert(n > 0);

    m->u.blocks.block = rq->chunk.block + rq->first;
    m->u.blocks.nblocks = rq->nblocks;
    m->u.blocks.view = compared ? rq->chunk.compared_view : rq->chunk.from_view;
    m->u.blocks.skips = !compared;

    m->u.blocks.flags =
        BLOCKS_WITH_BOUNDS | BLOCKS_IN_BACKGROUND | (rq->fill->is_urgent ? BLOCKS_URGENT : 0);
    m->u.blocks.since = compared ? 0 : rq->since;
    m->u.blocks.until = compared ? 0 : st.resync_start; /* The stream brings the later blocks. */
    m->u.blocks.most = n < max_blocks ? n : max_blocks;
}

/* Begins an exchange, and sends its BLOCKS. Returns false if the store has no room for it now. */
static bool ask(struct resync_request *rq, struct peer *p)
{
    struct replica_group *g = rq->fill->group;
    struct msg m = {.type = MSG_BLOCKS, .group = g->id, .target = contact_of(g, p)->member};
    memset(&m.u.blocks, 0, sizeof m.u.blocks);
    choose_blocks(rq, p, &m);

    if (!begin_exchange(rq, m.u.blocks.most))
        return false;
    m.u.blocks.most = rq->chunk.most;

    rq->state = RESYNC_ASKED;
    resync_source(rq->fill, p)->asked_bytes += exchange_bytes(rq->chunk.most);
    pace_take(&g->replica->pace, exchange_bytes(rq->chunk.most));

    /* The position tells the source how far it must have applied the log. */
    MARK_IF(rq->needs_newer_reply, "resync: asks for a newer block range");
    if (!rq->needs_newer_reply || !replica_applied_pos(g, &m.u.blocks.at))
        resync_required_position(g, &m.u.blocks.at);

    pairing_prepare(&rq->pairing, g, &m);
    peer_request_send(&rq->request, p, &m);
    return true;
}

void resync_blocks_ask(struct resync_request *rq)
{
    struct resync_fill *f = rq->fill;
    uint64_t now = io_now(f->group->replica->reactor);
    bool exhausted;
    struct peer *p = choose_source(rq, &exhausted);

    if (!exhausted)
        rq->exhausted_ns = 0;
    else if (rq->exhausted_ns == 0)
        rq->exhausted_ns = now;

    if (exhausted) {
        /* Unless the blocks are lost for certain, wait a while for an absent peer to return. */
        if (all_are_lost(rq) || now - rq->exhausted_ns >= EXHAUSTED_NS)
            record_damage(rq);
    } else if (!p) {
        /* If some peer has reported damage, that peer can still serve other chunks. */
        f->blocked |= rq->damage_slot == 0;
    } else if (!may_ask(f, now) || !ask(rq, p)) {
        f->blocked = true;
    }
}

/* ---- replies ---- */

void resync_blocks_failed(struct resync_request *rq, uint64_t avoid_ns)
{
    resync_avoid(rq->fill, rq->request.peer, avoid_ns);
    abandon_exchange(rq);
}

/* Records which wanted blocks the source has reported as damaged, so that other sources are
 * asked. */
static void note_damage_at_source(struct resync_request *rq)
{
    const struct store_resync *c = &rq->chunk;
    for (uint32_t i = rq->first; i < rq->first + rq->nblocks; i++) {
        /* The source's fragment has no pair yet, so asking it again at once would not help. */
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
        if (rq->damage_slot == 0 || c->blocks_slot < rq->damage_slot)
            rq->damage_slot = c->blocks_slot;
    }
}

static void forget_damage(struct resync_request *rq)
{
    rq->n_damage = 0;
    rq->damage_slot = 0;
    rq->exhausted_ns = 0;
}

/* Some blocks were too old or failed their checksums. Do not ask the same source again at once. */
static void note_rejection(struct resync_request *rq)
{
    /* Reports as of older slots prove nothing about damage that was found later. */
    if (!rq->needs_newer_reply || !rq->request.peer) {
        MARK_IF(rq->damage_slot > 0, "resync: damaged at sources, as of before the damage here");
        forget_damage(rq);
    }

    rq->needs_newer_reply = true;
    if (rq->request.peer)
        resync_avoid(rq->fill, rq->request.peer, RESYNC_BEHIND_NS);
}

/* The blocks that were born before the new view's first slot have come with the earlier views. */
static void begin_view(struct resync_request *rq)
{
    MARK("resync: a chunk goes on with another view");

    forget_damage(rq);
    rq->needs_newer_reply |= rq->chunk.mismatched;
    if (!rq->chunk.mismatched)
        rq->since = max_u64(rq->since, rq->chunk.from_view - 1);
    end_exchange(rq);
    resync_fill_soon(rq->fill);
}

/* The store has ended the exchange. The request continues with the next view or another exchange,
 * or it ends. */
static void on_installed(struct store_resync *c)
{
    struct resync_request *rq = c->user;

    /* A small first exchange may fit although the chunk does not, so only progress ends the
     * wait. */
    if (rq->has_space && c->err == 0 && (c->installed > 0 || !bits_any(c->want, CHUNK_BLOCKS)))
        rq->fill->progress->waits_for_space = false;

    if (c->err == 0 && c->new_view) {
        begin_view(rq);
        return;
    }

    bool too_old = c->err == -ERANGE;
    bool unfinished = c->err == 0 && bits_any(c->want, CHUNK_BLOCKS);

    /* An exchange on a full disk has brought no data. Repeating it helps only if the remaining
     * blocks can be written in place. */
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

    end_exchange(rq);
    resync_fill_soon(rq->fill);
    if (!again)
        resync_blocks_abandon(rq);
}

/* The expectation rises at once and falls slowly, because a second exchange costs a round trip. */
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
    struct store_resync *c = &rq->chunk;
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

/* Accounts for a reply, which is paired if the group is coded, and passes it to the store. */
static void install_reply(struct pairing *p, const struct msg *m, struct buf *payload)
{
    struct resync_request *rq = container_of(p, struct resync_request, pairing);
    struct resync_fill *f = rq->fill;
    struct replica_group *g = f->group;
    struct replica *r = g->replica;

    if (f->is_urgent && m->u.blocks_reply.payload_len > 0)
        r->urgent_resync_ns = io_now(r->reactor);

    f->progress->source_ns = m->u.blocks_reply.wal_ns;
    r->stats.bytes_resynced += m->u.blocks_reply.payload_len;
    pace_refund(&r->pace, (uint64_t)rq->chunk.most * BLOCK_SIZE - m->u.blocks_reply.payload_len);
    resync_source(f, rq->request.peer)->asked_bytes -= exchange_bytes(rq->chunk.most);
    resync_source(f, rq->request.peer)->refuses_since_ns = 0;
    resync_fill_soon(f);

    rq->state = RESYNC_INSTALLING;
    copy_reply(rq, m, payload);
    store_resync_install(r->store, &rq->chunk); /* This may free rq. */

    if (m->u.blocks_reply.at.slot > g->acceptor.commit)
        resync_note_reply_ahead(f, &m->u.blocks_reply.at);
}

/* A source that needs a resync, or has refused for too long, no longer delays the decision that a
 * block is unrecoverable. */
static void note_refusal(struct resync_source *source, uint32_t status, uint64_t now)
{
    if (source->refuses_since_ns == 0)
        source->refuses_since_ns = now;

    bool is_stuck = now - source->refuses_since_ns >= BEHIND_MAX_NS;
    MARK_IF(is_stuck && status != SOURCE_INCOMPLETE, "resync: a source stays behind");
    if (status == SOURCE_INCOMPLETE || is_stuck)
        source->unavailable_until_ns = now + RESYNC_UNAVAILABLE_NS;
}

/* Returns true if the reply covers the requested range, and has no more data than was allowed. */
static bool matches_request(const struct resync_request *rq, const struct msg *m)
{
    uint64_t asked_block = pairing_peer_block(rq->fill->group, rq->chunk.block + rq->first);
    return m->u.blocks_reply.block == asked_block && m->u.blocks_reply.nblocks == rq->nblocks &&
           m->u.blocks_reply.payload_len <= rq->chunk.most * BLOCK_SIZE;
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
        rq->chunk.is_partial = contact_note_stable(f->group, q->peer, m->u.blocks_reply.stable);

    /* A witness that has freed needed blocks is no source, except for blocks that are damaged at
     * other sources (T6). */
    if (contact_lacks_blocks(f->group, contact_of(f->group, q->peer)) && rq->n_damage == 0)
        status = SOURCE_INCOMPLETE;

    if (status != SOURCE_OK) {
        MARK("resync: a source that can't give a block range");
        note_refusal(resync_source(f, q->peer), status, io_now(f->group->replica->reactor));
        resync_blocks_failed(rq, resync_avoid_ns(status));
    } else if (!matches_request(rq, m)) {
        dialer_close(&rq->request.peer->dialer); /* on_down() follows. */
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

void resync_blocks_want(struct resync_fill *f, const struct store_stale *stale)
{
    struct resync_request *rq = must_calloc(1, sizeof *rq);
    rq->fill = f;
    rq->request = (struct peer_request){.on_reply = on_reply, .on_down = on_down};
    rq->state = RESYNC_TO_ASK;
    rq->pairing.done = install_reply;
    rq->since = stale->since;

    rq->chunk.group = stale->group;
    rq->chunk.block = stale->block;
    rq->chunk.from_view = stale->from_view;
    rq->chunk.fn = on_installed;
    rq->chunk.user = rq;
    memcpy(rq->chunk.want, stale->want, sizeof rq->chunk.want);

    list_push_back(&f->requests, &rq->link);
    f->n_requests++;
    resync_blocks_ask(rq);
}
