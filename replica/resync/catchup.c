/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Catch-up from a peer's log (protocol.md A7). The replica requests the entries after its own
 * commit, passes each piece to the acceptor, and repeats until no more entries come. A piece ends
 * at an entry that is committed at the source, so A7 applies to each piece separately.
 *
 * States:
 * - IDLE: no catch-up is running.
 * - CONNECTING: the connection to a peer is being opened.
 * - RECEIVING: a request is outstanding.
 * - BLOCKED: the store has no space. catchup_continue() resumes.
 * - THROTTLED: a learner waits until the resync's rate allows the next piece.
 * - PAUSING: no peer could help. The timer tries again.
 * - SUSPENDED: a resync is beginning.
 *
 * The replica needs a resync (resync.c) if every other voter reports that its log no longer reaches
 * back, or if the reachable voters do and the wait for the others has timed out.
 *
 * It also needs a resync if its next entry does not fit on a full disk. Later entries may trim the
 * data that fills the disk, and only a resync gets past the entry and frees that data.
 */
#include "replica/resync/catchup.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "replica/resync/fill.h"

/* For this long, only the group's own voters are asked. */
#define CATCHUP_VOTERS_NS (2 * NS_PER_S)
#define CATCHUP_TIMEOUT_NS (5 * NS_PER_S)
/* A slower reply may be queued behind resync data, so resyncs then slow down. */
#define CATCHUP_LINE_NS (500 * NS_PER_MS)
/* Resyncs stay slow for this long, so that the next peer that is asked is also free to reply. */
#define CATCHUP_WAY_NS (6 * NS_PER_S)
/* The same during a resync, which needs time to free the blocks that were trimmed. */
#define FULL_RESYNC_WAIT_NS (10 * NS_PER_S)

struct catchups {
    struct list blocked; /* The catch-ups that wait for room in the store. */
};

static void set_timer(struct replica_group *g, uint64_t in_ns)
{
    timer_set(g->replica->reactor, &g->catchup->timer, io_now(g->replica->reactor) + in_ns);
}

static void wait_for_answer(struct replica_group *g)
{
    g->catchup->heard_ns = io_now(g->replica->reactor);
    set_timer(g, CATCHUP_LINE_NS);
}

static void end_request(struct catchup *c)
{
    for (uint32_t i = 0; i < c->n_entries; i++)
        entry_unref(c->entries[i]);
    free(c->entries);
    c->entries = NULL;
    c->n_entries = 0;
    peer_request_end(&c->request);
}

static void become_idle(struct replica_group *g)
{
    struct catchup *c = g->catchup;
    end_request(c);
    timer_cancel(g->replica->reactor, &c->timer);
    list_remove(&c->blocked_link);
    c->full_since_ns = 0;
    c->state = CATCHUP_IDLE;
    group_note_state(g);
}

static void forget_round(struct replica_group *g)
{
    struct catchup *c = g->catchup;
    c->failed_peers = 0;
    contacts_for_each(other, g)
        other->asked = other->too_old = other->behind = false;
    c->too_old_ns = c->stalled_ns = 0;
    c->best_commit = 0;
}

/* The number of contacts that have each property. */
struct tally {
    unsigned asked, too_old, behind, voters, too_old_voters, sources;
};

static struct tally count_contacts(struct replica_group *g)
{
    struct tally t = {0};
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

/* A new learner may copy a whole volume from the logs, so the bounds of a resync apply. */
static bool is_paced(const struct replica_group *g)
{
    return g->resync->phase == RESYNC_WAITING && !acceptor_is_voter(&g->acceptor);
}

/*
 * A piece must fit into the margin that wal_room() leaves, because space is not checked again while
 * the piece is appended.
 */
static uint64_t piece_bytes(const struct replica_group *g)
{
    uint64_t most = min_u64(g->replica->superblock.wal_bytes / 4, CATCHUP_PIECE_BYTES);
    return is_paced(g) ? min_u64(most, g->replica->pace.rate / 4 + BLOCK_SIZE) : most;
}

static void ask(struct replica_group *g)
{
    struct catchup *c = g->catchup;
    end_request(c);
    uint64_t now = io_now(g->replica->reactor);
    replica_follow_book(g->replica);
    if (is_paced(g) && !pace_allows(&g->replica->pace, now)) {
        c->state = CATCHUP_THROTTLED;
        set_timer(g, min_u64(pace_next(&g->replica->pace, now) - now, NS_PER_S));
        return;
    }
    c->state = CATCHUP_RECEIVING;
    c->from = acceptor_commit_pos(&g->acceptor);
    struct msg m = {.type = MSG_CATCHUP,
                    .group = g->id,
                    .target = contact_of(g, c->request.peer)->member,
                    .u.catchup = {.from = c->from, .max_bytes = piece_bytes(g)}};
    peer_request_send(&c->request, c->request.peer, &m);
    wait_for_answer(g);
}

/*
 * Returns true if no other voter's log reaches back. It also returns true if that holds for the
 * reachable voters, they form a majority with this replica, and the wait for the others is over.
 */
static bool must_resync(struct replica_group *g)
{
    const struct catchup *c = g->catchup;
    struct tally t = count_contacts(g);
    if (t.sources == 0 || divergence_is_unresolved(g))
        return false;
    if (t.too_old_voters == t.voters && t.voters + 1 >= g->acceptor.committed.n_voters)
        return true;
    /*
     * A replica that already needs a resync does not wait. Otherwise a replica that restarts
     * repeatedly would never begin its next resync.
     */
    bool decided = g->resync->phase == RESYNC_WAITING || g->resync->phase == RESYNC_FILLING ||
                   io_now(g->replica->reactor) - c->too_old_ns >= CATCHUP_DECIDE_NS;
    return decided && contacts_are_quorum(g, t.asked + 1);
}

/*
 * Returns true if most of the voters that this replica knows have been replaced. It must then find
 * the current voters, or they lack its vote.
 */
static bool is_cut_off(struct replica_group *g)
{
    unsigned known = acceptor_is_voter(&g->acceptor) + count_contacts(g).voters;
    return !membership_has_quorum(&g->acceptor.committed, known);
}

static bool looks_around(struct replica_group *g)
{
    return count_contacts(g).asked == 0 && is_cut_off(g);
}

/* A voter that restarts must not make all its groups ask the whole cluster. */
static void widen_search(struct replica_group *g)
{
    struct catchup *c = g->catchup;
    uint64_t now = io_now(g->replica->reactor);
    if (c->stalled_ns == 0)
        c->stalled_ns = now;
    if (now - c->stalled_ns < CATCHUP_VOTERS_NS && !is_cut_off(g))
        return;
    MARK_IF(!g->contacts.asks_all, "catchup: no voter that it knows of could help");
    g->contacts.asks_all = true;
    contacts_search(g);
}

static void pause_or_finish(struct replica_group *g)
{
    struct catchup *c = g->catchup;
    struct tally t = count_contacts(g);
    /*
     * A peer that is not ahead of this replica has a log that reaches back far enough. It just
     * cannot confirm that for a slot that it does not know to be committed.
     */
    bool ahead =
        g->resync->phase == RESYNC_WAITING && t.behind != 0 && t.too_old == 0 && !is_cut_off(g);
    MARK_IF(ahead, "catchup: needs a resync, and is ahead of who answers");
    bool met = (c->target.slot > 0 || ahead) && c->target.slot <= g->acceptor.commit;
    if (met || ahead) {
        /*
         * Any further entries arrive through the stream, or the other peers report them when they
         * return.
         */
        resync_log_suffices(g);
        c->too_old_ns = 0;
    }
    /* The stream has delivered the entries in the meantime, or none were missing. */
    if (met || (c->target.slot == 0 && g->resync->phase != RESYNC_WAITING && !looks_around(g))) {
        MARK("catchup: the stream brought it meanwhile");
        g->contacts.asks_all = false;
        become_idle(g);
        return;
    }
    end_request(c);
    c->failed_peers = 0;
    if (must_resync(g)) {
        /* A learner is expected to be behind, and a lack of space is logged once. */
        if (!is_paced(g) && !g->resync->waits_for_space && !resync_fill_is_freeing(g))
            log_error("%s: too far behind for log catch-up (slot %llu); starting resync, no action "
                      "needed",
                      g->label, (unsigned long long)g->acceptor.commit);
        resync_wanted(g);
        if (c->state == CATCHUP_SUSPENDED)
            return;
    }
    widen_search(g);
    c->state = CATCHUP_PAUSING;
    group_note_state(g);
    set_timer(g, g->resync->phase == RESYNC_WAITING ? 10 * CATCHUP_RETRY_NS : CATCHUP_RETRY_NS);
}

static void try_next_peer(struct replica_group *g);

/*
 * The peer may be gone permanently. Forget its reports about its log, or the remaining replicas
 * would wait for it.
 */
static void forget_peer(struct contact *c)
{
    MARK_IF(c->too_old, "catchup: whose log does not reach back is gone");
    c->too_old = c->behind = false;
}

static void try_peer(struct replica_group *g, struct peer *p)
{
    struct catchup *c = g->catchup;
    assert(!c->request.active);
    c->request.peer = p;
    if (peer_is_up(p)) {
        ask(g);
        return;
    }
    peer_want(p);
    if (!peer_is_connecting(p)) {
        forget_peer(contact_of(g, p));
        c->failed_peers++;
        try_next_peer(g);
        return;
    }
    c->state = CATCHUP_CONNECTING;
    peer_request_wait(&c->request, p, g->id);
    set_timer(g, DIALER_CONNECT_TIMEOUT_NS);
}

static void try_next_peer(struct replica_group *g)
{
    struct catchup *c = g->catchup;
    unsigned n = peers_of_group(g);
    end_request(c);
    if (n == 0 || c->failed_peers >= n) {
        pause_or_finish(g);
        return;
    }
    try_peer(g, peer_of_group(g, c->next_peer++ % n));
}

static void peer_failed(struct replica_group *g)
{
    g->catchup->failed_peers++;
    try_next_peer(g);
}

static void peer_is_silent(struct replica_group *g)
{
    forget_peer(contact_of(g, g->catchup->request.peer));
    peer_failed(g);
}

/*
 * A source uses one connection for all groups, and sends no log while much other data is queued on
 * it. A volume may be unable to serve until this replica has caught up, so resyncs must yield.
 */
static void make_resyncs_yield(struct replica_group *g, uint64_t waited_ns)
{
    MARK("catchup: resyncs make way for a log");
    pace_give_way(&g->replica->pace, io_now(g->replica->reactor) + CATCHUP_WAY_NS);
    set_timer(g, CATCHUP_TIMEOUT_NS - waited_ns);
}

/* A front end may have announced a position of the other side of diverged logs. Ballots never fall
 * along a log, so this log cannot reach that position any more. */
static void forget_foreign_target(struct replica_group *g)
{
    struct log_pos own = acceptor_commit_pos(&g->acceptor), *target = &g->catchup->target;
    /* The other side may have been dropped already. A stream shows that this log is in use. */
    bool is_explained = store_divergence(g->replica->store, g->id)->n_peers > 0 ||
                        g->acceptor.stream != ACCEPTOR_NO_LINK;
    if (target->slot <= own.slot || !is_explained || ballot_compare(&target->e, &own.e) >= 0)
        return;
    MARK("catchup: its target belongs to a diverged log");
    *target = own;
    g->chosen = own.slot;
}

static void on_timer(struct timer *t)
{
    struct replica_group *g = container_of(t, struct catchup, timer)->group;
    struct catchup *c = g->catchup;
    uint64_t waited_ns = io_now(g->replica->reactor) - c->heard_ns;
    forget_foreign_target(g);
    if (c->state == CATCHUP_PAUSING && c->target.slot <= g->acceptor.commit &&
        g->resync->phase == RESYNC_NONE && !looks_around(g))
        become_idle(g); /* The replica has rejoined the stream by itself. */
    else if (c->state == CATCHUP_THROTTLED)
        try_peer(g, c->request.peer);
    else if (c->state == CATCHUP_PAUSING)
        try_next_peer(g);
    else if (c->state == CATCHUP_RECEIVING && waited_ns < CATCHUP_TIMEOUT_NS)
        make_resyncs_yield(g, waited_ns);
    else if (c->state == CATCHUP_RECEIVING &&
             io_now(g->replica->reactor) - c->request.peer->gave_log_ns < CATCHUP_TIMEOUT_NS) {
        MARK("catchup: a source gives another group's log first");
        set_timer(g, CATCHUP_TIMEOUT_NS);
    } else if (c->state == CATCHUP_RECEIVING && !peer_request_is_overdue(&c->request)) {
        set_timer(g, NS_PER_S);
    } else if (c->state == CATCHUP_CONNECTING || c->state == CATCHUP_RECEIVING) {
        MARK("catchup: a peer did not answer in time");
        peer_timed_out(c->request.peer);
        peer_is_silent(g);
    }
}

void catchup_wanted(struct replica_group *g, const struct log_pos *target)
{
    struct catchup *c = g->catchup;
    inventory_watch(g);
    if (target->slot > c->target.slot)
        c->target = *target;
    if (c->state != CATCHUP_IDLE || g->replica->closing || g->life != GROUP_LIVE ||
        divergence_is_outvoted(g))
        return;
    forget_round(g);
    try_next_peer(g);
}

void catchup_disk_is_full(struct replica_group *g, const struct log_pos *target, uint64_t since_ns)
{
    catchup_wanted(g, target);
    if (g->catchup->state != CATCHUP_IDLE && g->catchup->state != CATCHUP_SUSPENDED)
        g->catchup->full_since_ns = since_ns;
}

bool catchup_waits_for_space(const struct replica_group *g)
{
    return g->catchup->full_since_ns != 0 && store_is_full(g->replica->store);
}

static void on_up(struct peer_request *q)
{
    struct replica_group *g = container_of(q, struct catchup, request)->group;
    assert(g->catchup->state == CATCHUP_CONNECTING);
    ask(g);
}

static void on_down(struct peer_request *q)
{
    struct replica_group *g = container_of(q, struct catchup, request)->group;
    assert(g->catchup->state == CATCHUP_CONNECTING || g->catchup->state == CATCHUP_RECEIVING);
    peer_is_silent(g);
}

/* ---- receiving ---- */

static void take_entry(struct replica_group *g, const struct msg *m)
{
    struct catchup *c = g->catchup;
    struct entry *e = m->u.catchup_entry.entry;
    if (e->group != g->id || e->slot != c->from.slot + 1 + c->n_entries ||
        c->n_entries == CATCHUP_PIECE_ENTRIES) {
        log_warning("%s: %s sent an entry out of order; catch-up stops using this peer for now, no "
                    "action needed",
                    g->label, c->request.peer->node.name);
        dialer_close(&c->request.peer->dialer); /* peer_failed follows */
        return;
    }
    if (!c->entries)
        c->entries = calloc_must(CATCHUP_PIECE_ENTRIES, sizeof(struct entry *));
    c->entries[c->n_entries++] = entry_ref(e);
    if (is_paced(g)) {
        pace_take(&g->replica->pace, entry_payload_bytes(e));
        c->learned_bytes += entry_payload_bytes(e);
        g->replica->stats.bytes_resynced += entry_payload_bytes(e);
    }
    wait_for_answer(g);
}

static void block(struct replica_group *g)
{
    end_request(g->catchup);
    g->catchup->state = CATCHUP_BLOCKED;
    list_push_back(&g->replica->catchups->blocked, &g->catchup->blocked_link);
    timer_cancel(g->replica->reactor, &g->catchup->timer);
}

static bool has_tail(const struct replica_group *g)
{
    return paxos_log_last(&g->acceptor.log).slot > g->acceptor.commit;
}

/*
 * Returns how many entries of the piece fit now. The log may be full of entries that only this
 * piece proves to be chosen. Entries that the log already has need no space. If the log has a tail
 * that was not chosen, a single entry truncates that tail.
 */
static uint32_t fitting(const struct replica_group *g)
{
    const struct catchup *c = g->catchup;
    struct store *store = g->replica->store;
    uint32_t n = 0;
    while (n < c->n_entries && acceptor_holds(&g->acceptor, c->entries[n]))
        n++;
    /* No sender has checked this replica's credits. Entries that do not fit are requested again. */
    if (store_has_room(store))
        return n + store_can_take(store, c->entries + n, c->n_entries - n);
    MARK_IF(n > 0, "catchup: without space, entries that the log already has");
    return n > 0 ? n
                 : has_tail(g) && store_has_reserve(store, c->entries[0]) &&
                       store_can_take(store, c->entries, 1);
}

/* Makes the current peer the first source of a resync, unless another peer is further ahead. */
static void note_source(struct replica_group *g, const struct log_pos *commit)
{
    struct catchup *c = g->catchup;
    if (commit->slot > c->target.slot)
        c->target = *commit;
    if (commit->slot <= c->best_commit)
        return;
    c->best_commit = commit->slot;
    for (unsigned i = 0; i < peers_of_group(g); i++)
        if (peer_of_group(g, i) == c->request.peer)
            c->best_peer = i;
}

/*
 * Retries by timer, because the local tail may be filling the log, and only catch-up truncates it.
 * The entry is chosen, so a majority has it, and the volume can do without this replica's vote
 * during a resync.
 */
static void wait_for_space(struct replica_group *g, const struct log_pos *source_commit)
{
    struct catchup *c = g->catchup;
    struct replica *r = g->replica;
    uint64_t now = io_now(r->reactor);
    bool full = store_is_full(r->store) && store_can_take(r->store, c->entries, 1) == 0;
    bool resyncing = g->resync->phase != RESYNC_NONE;
    MARK("catchup: no space for a single entry");
    end_request(c);
    note_source(g, source_commit);
    c->state = CATCHUP_PAUSING;
    set_timer(g, full ? 5 * CATCHUP_RETRY_NS : CATCHUP_RETRY_NS);
    if (full && c->full_since_ns == 0)
        c->full_since_ns = now;
    if (!full || now - c->full_since_ns < (resyncing ? FULL_RESYNC_WAIT_NS : FULL_WAIT_NS) ||
        divergence_is_unresolved(g))
        return;
    MARK("catchup: a resync skips the entries that do not fit");
    if (!resyncing)
        log_error("%s: the disk is too full for log catch-up (slot %llu); starting a resync, which "
                  "completes once the volume's data fits; free space or trim the volume",
                  g->label, (unsigned long long)g->acceptor.commit);
    resync_wanted(g);
}

/* T2: a witness needs no space for the contents of stable entries. */
static void empty_stable_entries(struct replica_group *g)
{
    struct catchup *c = g->catchup;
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

static void take_piece(struct replica_group *g, const struct msg *m)
{
    struct catchup *c = g->catchup;
    struct replica *r = g->replica;
    const struct entry *last = c->entries[c->n_entries - 1];
    if (m->u.catchup_end.through.slot != last->slot ||
        !ballot_equal(&m->u.catchup_end.through.e, &last->e)) {
        dialer_close(&c->request.peer->dialer);
        return;
    }
    if (replica_is_witness(g))
        empty_stable_entries(g);
    uint32_t n = fitting(g);
    /* There was space at the time of the request, but another group may have used it. */
    if (n == 0 && !store_has_room(r->store) && !has_tail(g)) {
        MARK("catchup: no room for the piece");
        block(g);
        return;
    }
    if (n == 0) {
        wait_for_space(g, &m->u.catchup_end.commit);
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
        peer_failed(g);
        return;
    }
    r->stats.catchup_entries += n;
    c->total_entries += n;
    c->full_since_ns = 0;
    forget_round(g);
    if (store_has_room(r->store) || has_tail(g)) {
        ask(g);
        return;
    }
    MARK("catchup: blocked until there is room");
    block(g);
}

static void note_too_old(struct replica_group *g, const struct msg *m)
{
    struct catchup *c = g->catchup;
    if (c->too_old_ns == 0)
        c->too_old_ns = io_now(g->replica->reactor);
    contact_of(g, c->request.peer)->too_old = true;
    note_source(g, &m->u.catchup_end.commit);
}

static void on_end(struct replica_group *g, const struct msg *m)
{
    struct catchup *c = g->catchup;
    contact_note_stable(g, c->request.peer, m->u.catchup_end.stable);
    if (m->u.catchup_end.status == CATCHUP_OK && c->n_entries > 0) {
        take_piece(g, m);
        return;
    }
    if (m->u.catchup_end.status == CATCHUP_TOO_OLD) {
        MARK("catchup: a peer's log does not reach back");
        struct acceptor_event ev = {.type = ACCEPTOR_CAUGHT_UP,
                                    .through = m->u.catchup_end.through};
        uint64_t before = g->acceptor.commit;
        replica_step(g, &ev);
        if (g->acceptor.commit > before) {
            forget_round(g);
            ask(g);
            return;
        }
        bool is_new = !contact_of(g, c->request.peer)->too_old;
        note_too_old(g, m);
        /* The peer's history may confirm a tail of an earlier ballot, which a resync would discard.
         * It arrives before the answer to the repeated request. */
        if (is_new && has_tail(g) && !g->acceptor.needs_resync) {
            MARK("catchup: asks for the history before a resync");
            divergence_ask(g, c->request.peer);
            ask(g);
            return;
        }
    }
    contact_of(g, c->request.peer)->asked = true;
    if (m->u.catchup_end.status != CATCHUP_TOO_OLD &&
        m->u.catchup_end.commit.slot <= g->acceptor.commit &&
        contact_votes(g, contact_of(g, c->request.peer)))
        contact_of(g, c->request.peer)->behind = true;
    if (m->u.catchup_end.status == CATCHUP_OK && m->u.catchup_end.commit.slot > c->target.slot)
        /* The peer has more entries but could not send them now. */
        c->target = m->u.catchup_end.commit;
    if (m->u.catchup_end.status == CATCHUP_OK && g->acceptor.commit >= c->target.slot &&
        !is_cut_off(g)) {
        MARK_IF(c->total_entries, "catchup: caught up from peers");
        if (c->total_entries)
            log_info("%s: caught up through slot %llu (%llu entries from peers)", g->label,
                     (unsigned long long)g->acceptor.commit, (unsigned long long)c->total_entries);
        c->total_entries = 0;
        g->contacts.asks_all = false;
        become_idle(g);
        resync_log_suffices(g);
        return;
    }
    peer_failed(g); /* The peer has no more entries than this replica, or cannot help. */
}

static void on_reply(struct peer_request *q, const struct msg *m, struct buf *payload)
{
    struct replica_group *g = container_of(q, struct catchup, request)->group;
    assert(g->catchup->state == CATCHUP_RECEIVING);
    if (m->type == MSG_CATCHUP_ENTRY)
        take_entry(g, m);
    else if (m->type == MSG_CATCHUP_END)
        on_end(g, m);
    else if (m->type == MSG_NACK)
        peer_failed(g); /* The peer does not have the group. */
}

void catchup_continue(struct replica *r)
{
    while (!list_empty(&r->catchups->blocked) && store_has_room(r->store)) {
        struct replica_group *g =
            container_of(list_pop_front(&r->catchups->blocked), struct catchup, blocked_link)
                ->group;
        assert(g->catchup->state == CATCHUP_BLOCKED);
        if (peer_is_up(g->catchup->request.peer))
            ask(g);
        else
            try_next_peer(g);
    }
}

void catchup_stop(struct replica_group *g)
{
    become_idle(g);
}

void catchup_suspend(struct replica_group *g)
{
    become_idle(g);
    g->catchup->state = CATCHUP_SUSPENDED;
}

void catchup_release(struct replica_group *g, uint64_t in_ns)
{
    struct catchup *c = g->catchup;
    if (c->state != CATCHUP_SUSPENDED || g->replica->closing)
        return;
    forget_round(g);
    c->state = CATCHUP_PAUSING;
    set_timer(g, in_ns);
}

void catchup_init(struct replica_group *g)
{
    g->catchup = calloc_must(1, sizeof *g->catchup);
    *g->catchup =
        (struct catchup){.group = g,
                         .request = {.on_up = on_up, .on_reply = on_reply, .on_down = on_down},
                         .timer.fn = on_timer};
    list_init(&g->catchup->blocked_link);
    /* Keep the replicas from all asking the same peer first. */
    g->catchup->next_peer = g->replica->superblock.identity.b[0];
}

void catchups_init(struct replica *r)
{
    r->catchups = calloc_must(1, sizeof *r->catchups);
    list_init(&r->catchups->blocked);
}
