/* SPDX-License-Identifier: Apache-2.0 */
/*
 * See catchup.h. The replica requests the entries after its own commit, passes each piece to the
 * acceptor, and repeats until no more entries come. A piece ends at an entry that is committed at
 * the source, so the acceptor can commit each piece without a proposer (protocol.md A7).
 *
 * A running catch-up waits for one of three things: a peer, room in the store, or the throttle. The
 * throttle of resyncs applies to a new learner, because it may copy a small volume from the logs.
 */
#include "replica/resync/catchup.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/peer/inquiry.h"

/* A slower reply may be queued behind resync data, so resyncs then slow down. */
#define CATCHUP_SLOW_REPLY_NS (500 * NS_PER_MS)
/* Resyncs stay slow for this long, so that the next peer that is asked is also free to reply. */
#define CATCHUP_YIELD_NS (6 * NS_PER_S)
/* A new learner resyncs if the log has more entries than this. */
#define CATCHUP_LEARNER_ENTRIES 256u

struct catchups {
    struct list blocked; /* The catch-ups that wait for room in the store. */
};

struct catchup {
    struct replica_group *group;
    struct resync_progress *progress;
    struct inquiry inquiry;
    struct list blocked_link; /* In catchups.blocked, or linked to itself. */
    struct timer throttle_timer;
    unsigned next_peer;    /* The index of the peer to try next. */
    unsigned failed_peers; /* The number of consecutive peers that brought no progress. */
    uint64_t heard_ns;     /* When the request was sent or last made progress. */
    struct log_pos from;
    uint32_t n_entries;
    struct entry **entries; /* The piece that is arriving, or NULL while n_entries is 0. */
};

static struct catchup *catchup_of(struct inquiry *q)
{
    return container_of(q, struct catchup, inquiry);
}

void catchup_stop(struct catchup *c)
{
    for (uint32_t i = 0; i < c->n_entries; i++)
        entry_unref(c->entries[i]);
    free(c->entries);
    c->entries = NULL;
    c->n_entries = 0;

    inquiry_stop(&c->inquiry);
    timer_cancel(c->group->replica->reactor, &c->throttle_timer);
    list_remove(&c->blocked_link);
}

void catchup_forget_answers(struct catchup *c)
{
    c->failed_peers = 0;
    contacts_for_each(other, c->group)
        other->asked = other->too_old = other->behind = false;
}

struct catchup_tally catchup_tally(struct replica_group *g)
{
    struct catchup_tally t = {0};
    contacts_update(g);

    contacts_for_each(c, g) {
        bool votes = contact_votes(g, c) && !c->absent;
        t.asked += c->asked;
        t.too_old += c->too_old;
        t.sources += c->too_old && !contact_lacks_blocks(g, c);
        t.behind += c->behind;
        t.voters += votes;
        t.too_old_voters += votes && c->too_old;
    }

    return t;
}

/* ---- asking ---- */

/*
 * A piece must fit into the margin that wal_room() leaves, because space is not checked again while
 * the piece is appended.
 */
static uint64_t piece_bytes(const struct replica_group *g)
{
    uint64_t max_bytes = min_u64(g->replica->superblock.wal_bytes / 4, CATCHUP_PIECE_BYTES);
    if (!behind_is_new_learner(g))
        return max_bytes;

    /* The rate ceiling applies to a new learner, so it asks for about a quarter second of data. */
    return min_u64(max_bytes, g->replica->pace.ceiling / 4 + BLOCK_SIZE);
}

static void wait_for_answer(struct catchup *c)
{
    c->heard_ns = io_now(c->group->replica->reactor);
    inquiry_wait(&c->inquiry, CATCHUP_SLOW_REPLY_NS);
}

static void ask(struct inquiry *q)
{
    struct catchup *c = catchup_of(q);
    struct replica_group *g = c->group;
    struct replica *r = g->replica;
    uint64_t now = io_now(r->reactor);

    catchup_stop(c);
    /* The book has the ceiling for resyncs. */
    replica_follow_book(r);

    /* A new learner may copy its whole volume from the logs, so it obeys the ceiling for resyncs.
     * The pause is at most a second, so that a new ceiling applies soon. */
    if (behind_is_new_learner(g) && !pace_allows(&r->pace, now)) {
        timer_set(r->reactor, &c->throttle_timer,
                  min_u64(pace_next(&r->pace, now), now + NS_PER_S));
        return;
    }

    c->from = acceptor_commit_pos(&g->acceptor);
    struct msg m = {.type = MSG_CATCHUP,
                    .target = contact_of(g, q->request.peer)->member,
                    .u.catchup = {.from = c->from, .max_bytes = piece_bytes(g)}};
    inquiry_send(q, &m);
    wait_for_answer(c);
}

static void on_throttle_timer(struct timer *t)
{
    inquiry_repeat(&container_of(t, struct catchup, throttle_timer)->inquiry);
}

static struct peer *next_peer(struct inquiry *q)
{
    struct catchup *c = catchup_of(q);
    unsigned n = contacts_count_peers(c->group);
    catchup_stop(c);
    return c->failed_peers < n ? contacts_peer(c->group, c->next_peer++ % n) : NULL;
}

static void on_exhausted(struct inquiry *q)
{
    catchup_of(q)->failed_peers = 0;
    behind_tell(catchup_of(q)->group, BEHIND_NO_PEER_HELPED);
}

void catchup_run(struct catchup *c)
{
    inquiry_next(&c->inquiry);
}

void catchup_skip_peer(struct catchup *c)
{
    c->failed_peers++;
    inquiry_next(&c->inquiry);
}

/*
 * The peer may be gone permanently. Forget its reports about its log, or the remaining replicas
 * would wait for it.
 */
static void on_silent(struct inquiry *q)
{
    struct contact *peer = contact_of(catchup_of(q)->group, q->request.peer);
    MARK_IF(peer->too_old, "catchup: whose log does not reach back is gone");
    peer->too_old = peer->behind = false;
    catchup_of(q)->failed_peers++;
}

/*
 * A source uses one connection for all groups, and sends no log while much other data is queued on
 * it. A volume may be unable to serve until this replica has caught up, so resyncs must yield.
 */
static uint64_t extra_wait_ns(struct inquiry *q)
{
    struct catchup *c = catchup_of(q);
    uint64_t now = io_now(q->reactor), waited_ns = now - c->heard_ns;
    if (waited_ns < PEER_ANSWER_NS) {
        MARK("catchup: resyncs make way for a log");
        pace_give_way(&c->group->replica->pace, now + CATCHUP_YIELD_NS);
        return PEER_ANSWER_NS - waited_ns;
    }

    if (now - q->request.peer->gave_log_ns >= PEER_ANSWER_NS)
        return 0;

    MARK("catchup: a source gives another group's log first");
    return PEER_ANSWER_NS;
}

/* ---- receiving ---- */

static void take_entry(struct catchup *c, const struct msg *m)
{
    struct replica_group *g = c->group;
    struct entry *e = m->u.catchup_entry.entry;
    if (e->group != g->id || e->slot != c->from.slot + 1 + c->n_entries ||
        c->n_entries == CATCHUP_PIECE_ENTRIES) {
        log_warning("%s: %s sent an entry out of order; catch-up stops using this peer for now, no "
                    "action needed",
                    g->label, c->inquiry.request.peer->node.name);
        dialer_close(&c->inquiry.request.peer->dialer); /* on_silent() follows. */
        return;
    }

    if (!c->entries)
        c->entries = must_calloc(CATCHUP_PIECE_ENTRIES, sizeof(struct entry *));
    c->entries[c->n_entries++] = entry_ref(e);

    /* For a new learner, the entries count as resync traffic. */
    if (behind_is_new_learner(g)) {
        pace_take(&g->replica->pace, entry_payload_bytes(e));
        c->progress->learned_bytes += entry_payload_bytes(e);
        g->replica->stats.bytes_resynced += entry_payload_bytes(e);
    }

    wait_for_answer(c);
}

static void wait_for_room(struct catchup *c)
{
    catchup_stop(c);
    list_push_back(&c->group->replica->catchups->blocked, &c->blocked_link);
}

/* Returns true if the local log has entries above its commit. */
static bool has_tail(const struct replica_group *g)
{
    return paxos_log_last(&g->acceptor.log).slot > g->acceptor.commit;
}

/*
 * Returns how many entries of the piece fit now. The log may be full of entries that only this
 * piece proves to be chosen. Entries that the log already has need no space.
 */
static uint32_t count_fitting_entries(const struct catchup *c)
{
    const struct replica_group *g = c->group;
    struct store *store = g->replica->store;

    uint32_t n = 0;
    while (n < c->n_entries && acceptor_holds(&g->acceptor, c->entries[n]))
        n++;

    /* No sender has checked this replica's credits. Entries that do not fit are requested again. */
    if (store_has_room(store))
        return n + store_can_take(store, c->entries + n, c->n_entries - n);

    MARK_IF(n > 0, "catchup: without space, entries that the log already has");
    if (n > 0)
        return n;

    /* If the log has a tail that was not chosen, a single entry truncates that tail. */
    bool first_fits = has_tail(g) && store_has_reserve(store, c->entries[0]) &&
                      store_can_take(store, c->entries, 1);
    return first_fits ? 1 : 0;
}

/* All copies have the stable entries, so a witness need not store their contents (T2). */
static void empty_stable_entries(struct catchup *c)
{
    struct replica_group *g = c->group;
    for (uint32_t i = 0; i < c->n_entries && c->entries[i]->slot <= g->stable; i++) {
        struct entry *full = c->entries[i];
        if (full->nblocks == 0)
            continue;

        struct entry *e = c->entries[i] =
            entry_new(g->replica->reactor->arena, ENTRY_EMPTY, 0, 0, NULL, 0);
        e->group = full->group;
        e->slot = full->slot;
        e->e = full->e;

        entry_unref(full);
    }
}

/* Passes a complete piece to the acceptor, as far as it fits, and asks for the next piece. */
static void take_piece(struct catchup *c, const struct msg *m)
{
    struct replica_group *g = c->group;
    struct replica *r = g->replica;
    const struct entry *last = c->entries[c->n_entries - 1];

    /* CATCHUP_END must name the last entry that has arrived. Otherwise the peer is faulty. */
    if (m->u.catchup_end.through.slot != last->slot ||
        !ballot_equal(&m->u.catchup_end.through.e, &last->e)) {
        dialer_close(&c->inquiry.request.peer->dialer);
        return;
    }

    if (replica_is_witness(g))
        empty_stable_entries(c);
    uint32_t n = count_fitting_entries(c);
    /* There was space at the time of the request, but another group may have used it. */
    if (n == 0 && !store_has_room(r->store) && !has_tail(g)) {
        MARK("catchup: no room for the piece");
        wait_for_room(c);
        return;
    }

    if (n == 0) {
        MARK("catchup: no space for a single entry");
        bool is_full = store_is_full(r->store) && store_can_take(r->store, c->entries, 1) == 0;
        behind_step(g, &(struct behind_event){.type = BEHIND_NO_SPACE,
                                              .at = m->u.catchup_end.commit,
                                              .peer = c->inquiry.request.peer,
                                              .is_full = is_full});
        return;
    }

    MARK_IF(n < c->n_entries, "catchup: a piece cut to the space that there is");
    struct acceptor_event ev = {
        .type = ACCEPTOR_CAUGHT_UP,
        .from = c->from,
        .through = {.slot = c->entries[n - 1]->slot, .e = c->entries[n - 1]->e},
        .entries = c->entries,
        .n_entries = n,
    };

    uint64_t before = g->acceptor.commit;
    replica_step(g, &ev);
    if (g->acceptor.commit == before) {
        MARK("catchup: piece not usable");
        /* The piece is outdated or unusable. Do not keep requesting it from the same peer. */
        catchup_skip_peer(c);
        return;
    }

    r->stats.catchup_entries += n;
    behind_step(g, &(struct behind_event){.type = BEHIND_ADVANCED, .n_entries = n});

    if (store_has_room(r->store) || has_tail(g)) {
        ask(&c->inquiry);
        return;
    }

    MARK("catchup: blocked until there is room");
    wait_for_room(c);
}

/* Handles CATCHUP_TOO_OLD. Returns true if it is useful to ask the same peer again. */
static bool take_too_old(struct replica_group *g, struct peer *p,
                         const struct wire_catchup_end *end)
{
    MARK("catchup: a peer's log does not reach back");

    /* The reply names the position at which the peer's log begins. If the local log contains that
     * position, it is committed here too, and the catch-up can continue from there. */
    uint64_t before = g->acceptor.commit;
    replica_step(g, &(struct acceptor_event){.type = ACCEPTOR_CAUGHT_UP, .through = end->through});
    if (g->acceptor.commit > before) {
        behind_tell(g, BEHIND_ADVANCED);
        return true;
    }

    bool is_new = !contact_of(g, p)->too_old;
    contact_of(g, p)->too_old = true;
    behind_step(g,
                &(struct behind_event){.type = BEHIND_LOG_TOO_SHORT, .at = end->commit, .peer = p});

    if (!is_new || !has_tail(g) || g->acceptor.needs_resync)
        return false;

    /* The peer's history may confirm a tail of an earlier ballot, which a resync would discard. It
     * arrives before the answer to the repeated request. */
    MARK("catchup: asks for the history before a resync");
    divergence_ask(g, p);
    return true;
}

/*
 * A log stores only references to large writes, so it can cover many GiB. A resync copies that
 * data sooner, because it reads from all sources in address order. It also gives clients a share.
 */
static bool prefers_resync(const struct replica_group *g, const struct wire_catchup_end *end)
{
    bool is_long = end->status == CATCHUP_OK && end->commit.slot > CATCHUP_LEARNER_ENTRIES;
    bool prefers = is_long && behind_is_new_learner(g) && g->acceptor.commit == 0;
    MARK_IF(prefers, "catchup: a new learner prefers a resync to a long log");
    return prefers;
}

static void on_end(struct catchup *c, const struct msg *m)
{
    const struct wire_catchup_end *end = &m->u.catchup_end;
    struct replica_group *g = c->group;
    struct peer *p = c->inquiry.request.peer;
    uint32_t status = prefers_resync(g, end) ? CATCHUP_TOO_OLD : end->status;
    contact_note_stable(g, p, end->stable);

    if (status == CATCHUP_OK && c->n_entries > 0) {
        take_piece(c, m);
        return;
    }

    if (status == CATCHUP_TOO_OLD && take_too_old(g, p, end)) {
        ask(&c->inquiry);
        return;
    }

    struct contact *peer = contact_of(g, p);
    peer->asked = true;
    if (status != CATCHUP_TOO_OLD && end->commit.slot <= g->acceptor.commit &&
        contact_votes(g, peer))
        peer->behind = true;

    if (status == CATCHUP_OK)
        behind_step(g, &(struct behind_event){.type = BEHIND_LOG_ENDED, .at = end->commit});
    else
        catchup_skip_peer(c);
}

static void on_reply(struct inquiry *q, const struct msg *m, struct buf *payload)
{
    struct catchup *c = catchup_of(q);
    assert(behind_state(c->group)->catchup == CATCHUP_RUNNING);
    if (m->type == MSG_CATCHUP_ENTRY)
        take_entry(c, m);
    else if (m->type == MSG_CATCHUP_END)
        on_end(c, m);
    else if (m->type == MSG_NACK)
        catchup_skip_peer(c); /* The peer does not have the group. */
}

void catchups_continue(struct replica *r)
{
    while (!list_empty(&r->catchups->blocked) && store_has_room(r->store)) {
        struct catchup *c =
            container_of(list_pop_front(&r->catchups->blocked), struct catchup, blocked_link);
        if (peer_is_up(c->inquiry.request.peer))
            ask(&c->inquiry);
        else
            catchup_run(c);
    }
}

struct catchup *catchup_new(struct replica_group *g, struct resync_progress *progress)
{
    static const struct inquiry_handler handler = {.connect_ns = DIALER_CONNECT_TIMEOUT_NS,
                                                   .next_peer = next_peer,
                                                   .ask = ask,
                                                   .on_reply = on_reply,
                                                   .extra_wait_ns = extra_wait_ns,
                                                   .on_silent = on_silent,
                                                   .on_exhausted = on_exhausted};

    struct catchup *c = must_calloc(1, sizeof *c);
    *c = (struct catchup){.group = g, .progress = progress, .throttle_timer.fn = on_throttle_timer};
    inquiry_init(&c->inquiry, g->replica->reactor, g->id, &handler);
    list_init(&c->blocked_link);

    /* Keep the replicas from all asking the same peer first. */
    c->next_peer = g->replica->superblock.identity.b[0];
    return c;
}

void catchups_init(struct replica *r)
{
    r->catchups = must_calloc(1, sizeof *r->catchups);
    list_init(&r->catchups->blocked);
}
