/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Compares a region with the peers: first the digests of its chunks, then the block checksums of
 * the chunks that differ (docs/internals/resync.md#comparison-with-peers). Each view is compared
 * separately.
 *
 * Invariants:
 * - The chunks of two replicas are compared only if both reports are valid at a common slot, that
 *   is, if their intervals from changed_at to applied overlap.
 * - The local side is read last, in the iteration that compares, so the conclusions are current.
 * - A block's content is correct if more than half of the committed membership's copies have it. A
 *   voter that does not answer counts as having different content.
 */
#include "base/util/mark.h"
#include "replica/scrub/repair.h"
#include "replica/scrub/scrub_internal.h"
#include "base/proto/erasure.h"

/* A chunk has the same contents at all slots from its changed_at to the applied slot. Two replicas
 * can compare it only if their intervals have a slot in common. */
static bool intervals_overlap(uint64_t changed_a, uint64_t applied_a, uint64_t changed_b,
                              uint64_t applied_b)
{
    return changed_a <= applied_b && changed_b <= applied_a;
}

/* ---- asking ---- */

static void ask(struct scrub *sc, struct scrub_answer *a)
{
    struct replica_group *g = scrub_group(sc);
    if (!g || !contact_of(g, a->request.peer))
        return;

    struct msg m = {.type = sc->state == SCRUB_DIGESTS ? MSG_DIGESTS : MSG_CRCS,
                    .group = sc->group,
                    .target = contact_of(g, a->request.peer)->member};
    if (sc->state == SCRUB_DIGESTS) {
        m.u.digests.region = sc->region;
        m.u.digests.view = sc->view;
    } else {
        m.u.crcs.block = (uint64_t)sc->region * REGION_BLOCKS + sc->chunk * CHUNK_BLOCKS;
        m.u.crcs.view = sc->view;
    }

    /* Data that differs because the logs differ must not be repaired (D2). */
    if (sc->state == SCRUB_CRCS && !replica_is_coded(g))
        divergence_ask(g, a->request.peer);

    peer_request_send(&a->request, a->request.peer, &m);
}

/* Connects to the peer. Within a pass, an absent peer is tried only every SCRUB_CONNECT_NS. */
static void connect_to_peer(struct scrub *sc, struct peer *p)
{
    uint64_t now = scrub_now_ns(sc);
    if (p->scrub_pass == sc->now.id && now < p->scrub_connect_ns)
        return;

    p->scrub_pass = sc->now.id;
    p->scrub_connect_ns = now + SCRUB_CONNECT_NS;
    peer_want(p);
}

static void on_up(struct peer_request *q)
{
    struct scrub_answer *a = container_of(q, struct scrub_answer, request);
    peer_request_end(q);
    ask(a->scrub, a);
    scrub_schedule(a->scrub, scrub_now_ns(a->scrub));
}

/* An idle connection outlives a power failure of its peer, and ends only with the next request. The
 * peer may long be back, and must not count as absent. */
static void on_down(struct peer_request *q)
{
    struct scrub_answer *a = container_of(q, struct scrub_answer, request);
    if (a->may_reconnect) {
        a->may_reconnect = false;
        peer_want_now(q->peer);
        if (peer_is_connecting(q->peer))
            peer_request_wait(q, q->peer, q->group);
    }

    scrub_schedule(a->scrub, scrub_now_ns(a->scrub));
}

static void on_reply(struct peer_request *q, const struct msg *m, struct buf *payload)
{
    struct scrub_answer *a = container_of(q, struct scrub_answer, request);
    struct scrub *sc = a->scrub;
    assert(sc->waiting && !a->has_arrived);
    peer_request_end(q);

    if (m->type == MSG_DIGESTS_REPLY && sc->state == SCRUB_DIGESTS &&
        m->u.digests_reply.status == SOURCE_OK && m->u.digests_reply.region == sc->region) {
        a->has_arrived = true;
        a->applied = m->u.digests_reply.applied;
        memcpy(a->comparable, m->u.digests_reply.comparable, sizeof a->comparable);
        memcpy(a->chunk, m->u.digests_reply.chunk, sizeof a->chunk);

        /* The pass also covers the regions that only a peer has. */
        if (m->u.digests_reply.next < sc->next_region)
            sc->next_region = m->u.digests_reply.next;
    } else if (m->type == MSG_CRCS_REPLY && sc->state == SCRUB_CRCS &&
               m->u.crcs_reply.status == SOURCE_OK) {
        a->has_arrived = true;
        a->applied = m->u.crcs_reply.applied;
        a->changed_at = m->u.crcs_reply.changed_at;
        a->nblocks = m->u.crcs_reply.nblocks;
        memcpy(a->crc, m->u.crcs_reply.crc, a->nblocks * sizeof a->crc[0]);
    }

    scrub_schedule(sc, scrub_now_ns(sc));
}

static bool is_comparable(const struct scrub *sc, const struct replica_group *g,
                          const struct contact *c)
{
    /* A coded member compares only its own fragments, with those of the two other positions. */
    if (replica_is_coded(g) &&
        (sc->region >= TEMPORARY_REGION ||
         member_position(&c->member) == member_position(&g->acceptor.identity)))
        return false;

    return contact_votes(g, c) && !replica_is_witness(g) && !member_is_witness(&c->member);
}

/* Asks all comparable peers for their digests or checksums, as sc->state says. */
static void ask_all(struct scrub *sc)
{
    struct replica_group *g = scrub_group(sc);
    uint64_t now = scrub_now_ns(sc);
    sc->n_answers = 0;
    sc->asks++;

    for (unsigned i = 0; g && i < contacts_count_peers(g) && sc->n_answers < MEMBERS_MAX; i++) {
        struct peer *p = contacts_peer(g, i);
        if (!is_comparable(sc, g, contact_of(g, p)))
            continue;

        struct scrub_answer *a = &sc->answer[sc->n_answers++];
        assert(!a->request.active);
        a->scrub = sc;
        a->request = (struct peer_request){
            .on_up = on_up, .on_reply = on_reply, .on_down = on_down, .peer = p};
        a->has_arrived = false;
        a->may_reconnect = peer_is_up(p);

        connect_to_peer(sc, p);
        if (peer_is_up(p))
            ask(sc, a);
        else if (peer_is_connecting(p))
            peer_request_wait(&a->request, p, g->id);
    }

    sc->waiting = true;
    sc->deadline_ns = now + SCRUB_ANSWER_NS;
}

void scrub_stop_waiting(struct scrub *sc)
{
    sc->waiting = false;
    for (unsigned i = 0; i < sc->n_answers; i++)
        peer_request_end(&sc->answer[i].request);
}

static void ask_later(struct scrub *sc)
{
    scrub_schedule(sc, scrub_now_ns(sc) + SCRUB_AGAIN_NS);
}

void scrub_compare_begin(struct scrub *sc)
{
    sc->state = SCRUB_DIGESTS;
    sc->asks = 0;
    memset(sc->todo, 0xff, sizeof sc->todo);
    memset(sc->differ, 0, sizeof sc->differ);
}

/* ---- digests ---- */

/* Continues with the checksums of the next chunk whose digests differ, or ends the view. */
static void next_chunk(struct scrub *sc)
{
    sc->chunk = bits_next(sc->differ, 0, REGION_CHUNKS);
    if (sc->chunk == REGION_CHUNKS) {
        scrub_view_over(sc);
        return;
    }

    bit_clear(sc->differ, sc->chunk);
    sc->state = SCRUB_CRCS;
    sc->asks = 0;
    scrub_schedule(sc, scrub_now_ns(sc));
}

/* Compares the digests of chunk c. Adds the chunk to `later` if it should be tried again. */
static void compare_chunk(struct scrub *sc, unsigned c, uint64_t *later)
{
    const struct store_digest *own = &sc->digest;
    bool compared = false, has_disjoint_interval = false;

    for (unsigned i = 0; i < sc->n_answers; i++) {
        const struct scrub_answer *a = &sc->answer[i];
        if (!a->has_arrived || !bit_get(a->comparable, c))
            continue;
        if (!intervals_overlap(own->chunk[c].changed_at, own->applied, a->chunk[c].changed_at,
                               a->applied)) {
            MARK("scrub: chunks of different slots");
            has_disjoint_interval = true;
            continue;
        }

        compared = true;
        if (own->chunk[c].digest != a->chunk[c].digest)
            bit_set(sc->differ, c);
    }

    /* Concurrent writes can keep the intervals apart, so try again a few times. */
    if (has_disjoint_interval && sc->asks < SCRUB_ASKS)
        bit_set(later, c);
    else if (compared)
        sc->now.compared_chunks++;
    else if (has_disjoint_interval)
        sc->now.skipped_chunks++;
}

static void on_own_digest(struct store_digest *d)
{
    struct scrub *sc = d->user;
    uint64_t later[REGION_CHUNKS / 64] = {0};
    if (!scrub_step_ended(sc))
        return;

    for (unsigned c = 0; c < REGION_CHUNKS && !d->err; c++)
        if (bit_get(sc->todo, c) && bit_get(d->comparable, c))
            compare_chunk(sc, c, later);

    memcpy(sc->todo, later, sizeof later);
    if (bits_any(later, REGION_CHUNKS))
        ask_later(sc);
    else
        next_chunk(sc);
}

/* ---- checksums ---- */

struct tally {
    unsigned votes, differing;
    uint32_t crc;
    bool decided;
};

/* Counts how many replicas have each checksum for block i, and finds the majority's checksum. */
static struct tally count_votes(const struct scrub *sc, const struct replica_group *g, uint32_t i)
{
    uint32_t value[MEMBERS_MAX + 1] = {0};
    unsigned n = 0, votes[MEMBERS_MAX + 1] = {0};
    struct tally v = {0};

    /* The first value is the local one. It has a vote only if this member is one of the copies. */
    value[n] = sc->crcs.crc[i];
    votes[n++] = membership_stores_data(&g->acceptor.committed, &g->acceptor.identity);
    for (unsigned k = 0; k < sc->n_answers; k++) {
        if (!sc->answer[k].has_arrived)
            continue;
        unsigned at = 0;
        while (at < n && value[at] != sc->answer[k].crc[i])
            at++;
        value[at] = sc->answer[k].crc[i];
        votes[at]++;
        n += at == n;
    }

    v.differing = n - 1;
    for (unsigned k = 0; k < n; k++)
        if (2 * votes[k] > membership_count_copies(&g->acceptor.committed))
            v = (struct tally){
                .votes = votes[k], .differing = n - 1, .crc = value[k], .decided = true};
    return v;
}

static bool begin_repair(struct scrub *sc, struct replica_group *g, uint64_t block, uint32_t crc)
{
    return sc->view ? repair_divergent_snapshot(g, sc->view, block, crc)
                    : store_mark_divergent(sc->replica->store, sc->group, block, crc);
}

/* Reports block i if the replicas differ, and repairs it if this replica is in the minority. */
static void check_block(struct scrub *sc, struct replica_group *g, uint32_t i)
{
    struct tally v = count_votes(sc, g, i);
    uint64_t block = sc->crcs.block + i;
    if (v.differing == 0)
        return;

    if (v.decided && v.crc == sc->crcs.crc[i]) {
        sc->now.divergent_peer_blocks++;
        log_warning("%s: block %llu on another replica differs from the majority; that replica's "
                    "scrub will repair it, no action needed",
                    g->label, group_volume_block(g, block));
        return;
    }

    if (v.decided && begin_repair(sc, g, block, v.crc)) {
        log_error("%s: block %llu has a valid checksum but differs from %u of %u replicas; "
                  "repairing it from them; check this host's disk and memory",
                  g->label, group_volume_block(g, block), v.votes,
                  membership_count_copies(&g->acceptor.committed));
        sc->now.divergent_blocks++;
        scrub_list_add(&sc->now.found, sc->group, sc->view, block, false);
        return;
    }

    MARK_IF(!v.decided, "scrub: replicas differ and nobody has a majority");
    log_error("%s: block %llu differs between replicas and was not repaired: %s", g->label,
              group_volume_block(g, block),
              v.decided
                  ? "it cannot be replaced now; the next scrub will repair it, no action needed"
                  : "no version has a majority; start all replicas and run qbd scrub, or overwrite "
                    "the block");
    scrub_list_add(&sc->now.undecided, sc->group, sc->view, block, false);
}

/* Checks the parity of a stripe by the checksums of its three fragments. A mismatch shows that one
 * fragment is wrong, but not which one, so it is only reported (E12). */
static void check_stripe(struct scrub *sc, struct replica_group *g, uint32_t i)
{
    const struct scrub_answer *a = sc->answer;
    bool has_all_fragments = sc->n_answers == STRIPE_BLOCKS && a[0].has_arrived && a[1].has_arrived;
    if (!has_all_fragments || erasure_third_crc(a[0].crc[i], a[1].crc[i]) == sc->crcs.crc[i])
        return;

    unsigned long long first =
        group_volume_block(g, sc->crcs.block + i) / STRIPE_BLOCKS * STRIPE_BLOCKS;
    log_error("%s: blocks %llu and %llu do not match their parity, so one of them may be wrong; "
              "overwrite both, and check the hosts' disks and memory",
              g->label, first, first + 1);
    scrub_list_add(&sc->now.undecided, sc->group, sc->view, sc->crcs.block + i, false);
}

static bool all_intervals_overlap(const struct scrub *sc)
{
    uint64_t from = sc->crcs.changed_at, to = sc->crcs.applied;
    for (unsigned i = 0; i < sc->n_answers; i++) {
        const struct scrub_answer *a = &sc->answer[i];
        if (!a->has_arrived)
            continue;
        from = a->changed_at > from ? a->changed_at : from;
        to = a->applied < to ? a->applied : to;
    }
    return from <= to;
}

static void on_own_crcs(struct store_crcs *c)
{
    struct scrub *sc = c->user;
    if (!scrub_step_ended(sc))
        return;

    struct replica_group *g = scrub_group(sc);
    for (unsigned i = 0; i < sc->n_answers; i++)
        sc->answer[i].has_arrived &= !c->err && sc->answer[i].nblocks == CHUNK_BLOCKS;

    if (g && !c->err && !all_intervals_overlap(sc)) {
        /* The chunk has changed between the replies. */
        if (sc->asks < SCRUB_ASKS) {
            ask_later(sc);
            return;
        }
        sc->now.skipped_chunks++;
    } else if (g && !c->err) {
        for (uint32_t i = 0; i < CHUNK_BLOCKS; i++)
            (replica_is_coded(g) ? check_stripe : check_block)(sc, g, i);
    }

    next_chunk(sc);
}

/* ---- the run ---- */

/* The local side is read last, so that the conclusions are current when they are acted on. */
static void read_local_side(struct scrub *sc)
{
    scrub_stop_waiting(sc);
    scrub_step_begins(sc);

    if (sc->state == SCRUB_DIGESTS) {
        sc->digest = (struct store_digest){.group = sc->group,
                                           .region = sc->region,
                                           .view = sc->view,
                                           .fn = on_own_digest,
                                           .user = sc};
        store_digest(sc->replica->store, &sc->digest);
    } else {
        sc->crcs = (struct store_crcs){.group = sc->group,
                                       .block = (uint64_t)sc->region * REGION_BLOCKS +
                                                sc->chunk * CHUNK_BLOCKS,
                                       .view = sc->view,
                                       .fn = on_own_crcs,
                                       .user = sc};
        store_crcs(sc->replica->store, &sc->crcs);
    }
}

void scrub_compare_run(struct scrub *sc)
{
    if (!sc->waiting)
        ask_all(sc);

    /* Wait until all peers have answered or the deadline passes. Arriving bytes extend the
     * deadline. */
    bool awaited = false;
    for (unsigned i = 0; i < sc->n_answers; i++) {
        const struct peer_request *q = &sc->answer[i].request;
        awaited |= q->active;
        if (q->active && peer_request_is_receiving(q))
            sc->deadline_ns = scrub_now_ns(sc) + SCRUB_ANSWER_NS;
    }

    if (awaited && scrub_now_ns(sc) < sc->deadline_ns)
        scrub_schedule(sc, sc->deadline_ns);
    else
        read_local_side(sc);
}
