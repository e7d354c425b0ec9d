/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Detects committed logs that contradict each other (protocol.md D1 to D3). Paxos rules this out
 * unless a replica forgets entries that it has acknowledged, as it does when its directory is
 * restored from a backup. Each side may then have acknowledged writes that the other lacks, so only
 * an operator may choose.
 *
 * Invariants:
 * - Only committed positions are compared, so a contradiction is never reported without proof.
 * - No entry, listing, block or checksum passes between two voters that are known to contradict
 *   each other.
 * - A replica that can no longer be part of a majority stops voting until `qbd recover` makes it
 *   the only voter.
 */
#include "replica/group/divergence.h"

#include <stdio.h>

#include "base/process/shell.h"
#include "base/util/mark.h"
#include "base/util/uuid.h"
#include "replica/group/group.h"
#include "replica/shard/problem.h"

/* Most contradictions show in the first request between the two sides. The periodic comparison is
 * for replicas that have nothing to ask each other. Only a log that has grown or was loaded from
 * disk can show a new contradiction, so an idle group makes no comparisons. */
#define COMPARE_INTERVAL_NS (10 * NS_PER_S)
#define COMPARE_UNRESOLVED_NS NS_PER_S

/* ---- the record ---- */

static bool is_voter(const struct replica_group *g, const struct uuid *identity)
{
    return membership_has_voter(&g->acceptor.committed, identity);
}

/* Returns the index of the peer in the record, or d->n_peers if it is not there. */
static unsigned find_peer(const struct divergence_record *d, const struct uuid *identity)
{
    unsigned i = 0;
    while (i < d->n_peers && !uuid_equal(&d->peer[i], identity))
        i++;
    return i;
}

/* The stored record without `except` (may be NULL) and without replicas that no longer vote: a
 * rebuild or a recovery has settled those. */
static struct divergence_record current_record(const struct replica_group *g,
                                               const struct uuid *except)
{
    const struct divergence_record *stored = store_divergence(g->replica->store, g->id);
    struct divergence_record d = {0};

    for (unsigned i = 0; i < stored->n_peers && acceptor_is_voter(&g->acceptor); i++) {
        if (!is_voter(g, &stored->peer[i]) || (except && uuid_equal(except, &stored->peer[i])))
            continue;

        d.slot = stored->slot;
        d.outvoted = stored->outvoted;
        d.peer_outvoted[d.n_peers] = stored->peer_outvoted[i];
        d.peer[d.n_peers++] = stored->peer[i];
    }

    return d;
}

/* Returns true if the record has changed. */
static bool save_record(struct replica_group *g, const struct divergence_record *d)
{
    assert(d->n_peers <= MEMBERS_MAX && (d->n_peers > 0 || !d->outvoted));
    if (memcmp(d, store_divergence(g->replica->store, g->id), sizeof *d) == 0)
        return false;

    store_set_divergence(g->replica->store, g->id, d);
    changes_watch(g);
    g->replica->groups->handler->on_divergence_changed(g);
    return true;
}

bool divergence_is_outvoted(const struct replica_group *g)
{
    return store_divergence(g->replica->store, g->id)->outvoted && current_record(g, NULL).outvoted;
}

bool divergence_is_unresolved(const struct replica_group *g)
{
    struct divergence_record d = current_record(g, NULL);
    bool unresolved = d.outvoted;
    for (unsigned i = 0; i < d.n_peers; i++)
        unresolved |= !d.peer_outvoted[i];
    return unresolved;
}

bool divergence_excludes(const struct replica_group *g, const struct uuid *identity)
{
    if (store_divergence(g->replica->store, g->id)->n_peers == 0)
        return false;

    struct divergence_record d = current_record(g, NULL);
    return d.outvoted || find_peer(&d, identity) < d.n_peers;
}

/* ---- reporting ---- */

static const char *name_of(const struct replica *r, const struct uuid *identity,
                           struct node *buffer)
{
    return book_find(r->book, identity, buffer) ? buffer->name
                                                : uuid_format(identity, buffer->name);
}

#define DESCRIPTION_BYTES (MEMBERS_MAX * (NAME_MAX_BYTES + 2) + 400)

/* Writes the operator's message: which replicas contradict this one, and the consequence. */
static void describe(const struct replica_group *g, const struct divergence_record *d,
                     char text[DESCRIPTION_BYTES])
{
    char names[MEMBERS_MAX * (NAME_MAX_BYTES + 2)] = "";
    struct node disk;
    size_t used = 0;
    for (unsigned i = 0; i < d->n_peers; i++)
        used += (size_t)snprintf(names + used, sizeof names - used, "%s%s", i ? ", " : "",
                                 name_of(g->replica, &d->peer[i], &disk));

    const char *consequence =
        d->outvoted ? "this replica keeps its data unchanged, and no longer votes or serves"
        : divergence_is_unresolved(g) ? "no data is exchanged between the two sides"
                                      : "the other side no longer votes, and the volume lacks the "
                                        "writes that only that side holds";

    snprintf(text, DESCRIPTION_BYTES,
             "its committed log contradicts the log of %s at slot %llu, probably because a "
             "replica's directory was restored from an older copy; %s",
             names, (unsigned long long)d->slot, consequence);
}

/* Returns the name of a replica on the side that has no majority, or NULL if that is not known. */
static const char *outvoted_name(const struct replica_group *g, const struct divergence_record *d,
                                 struct node *buffer)
{
    if (d->outvoted)
        return g->replica->superblock.name;
    for (unsigned i = 0; i < d->n_peers; i++)
        if (d->peer_outvoted[i])
            return name_of(g->replica, &d->peer[i], buffer);
    return NULL;
}

#define ADVICE_BYTES 1536

/* Writes the operator's next steps. They depend on whether the outvoted side is known. */
static void advise(const struct replica_group *g, const struct divergence_record *d,
                   char text[ADVICE_BYTES])
{
    const struct label *label = &g->acceptor.committed.label;
    struct node disk;
    const char *name = outvoted_name(g, d, &disk);

    if (!name) {
        snprintf(text, ADVICE_BYTES,
                 "Acknowledged writes may be missing on each side. Start all replicas, so that "
                 "they can find the side that has the majority. Then follow the advice of `qbd "
                 "status` (docs/guide/recovery.md#choose-between-diverged-replicas).");
        return;
    }

    if (replica_is_coded(g)) {
        snprintf(text, ADVICE_BYTES,
                 "Acknowledged writes may be missing. The fragments on %s alone cannot restore "
                 "them, so check the data, and " DO_MOVE_REPLICA ".",
                 name, label->name, name);
        return;
    }

    snprintf(text, ADVICE_BYTES,
             "Acknowledged writes may be missing on each side. Decide which side to keep "
             "(docs/guide/recovery.md#choose-between-diverged-replicas). To discard the data of "
             "%s, " DO_MOVE_REPLICA ". To keep its data instead, stop the front ends "
             "and the other replicas, and run `%.256s`.",
             name, label->name, name,
             shell_command("qbd recover --volume %s --from %s", label->name, name).s);
}

static void log_record(const struct replica_group *g, const struct divergence_record *d)
{
    char text[DESCRIPTION_BYTES], advice[ADVICE_BYTES];
    describe(g, d, text);
    advise(g, d, advice);
    log_error("%s: DIVERGED: %s", g->label, text);
    log_error("%s: %s", g->label, remedy_long_commands(advice).s);
}

void divergence_report(const struct replica_group *g, json_t *problems)
{
    struct divergence_record d = current_record(g, NULL);
    char text[DESCRIPTION_BYTES], advice[ADVICE_BYTES];

    if (d.n_peers > 0) {
        describe(g, &d, text);
        advise(g, &d, advice);
        problem_add(problems, "log_diverged", advice, "%s", text);
    } else if (g->divergence.frontend_slot != 0) {
        advise(g, &d, advice);
        problem_add(problems, "log_diverged", advice,
                    "its committed log contradicts the front end's log at slot %llu; no other "
                    "replica has confirmed this yet",
                    (unsigned long long)g->divergence.frontend_slot);
    }
}

/* ---- comparing ---- */

/* The store has the history up to the applied slot. The acceptor may know of later commits. */
static void committed_history(const struct replica_group *g, struct log_history *ret)
{
    const struct acceptor *a = &g->acceptor;
    uint64_t applied = store_applied(g->replica->store, g->id);
    *ret = *store_history(g->replica->store, g->id);

    if (applied >= a->commit)
        return;

    for (uint32_t i = 0; i < a->log.n && a->log.run[i].first <= a->commit; i++) {
        const struct run *run = &a->log.run[i];
        uint64_t last_committed = min_u64(run->last, a->commit);
        log_history_add(ret, &(struct log_pos){.slot = run->first, .e = run->e});
        log_history_add(ret, &(struct log_pos){.slot = last_committed, .e = run->e});
    }
}

/* Returns the slot at which the local committed log contradicts the position, or 0. */
static uint64_t conflict_at(const struct replica_group *g, const struct log_pos *committed)
{
    struct log_history own;
    committed_history(g, &own);
    return log_history_conflict_at(&own, committed);
}

static void send_history(struct replica_group *g, struct wire_peer *to, const struct uuid *target)
{
    struct log_history own;
    committed_history(g, &own);

    struct msg m = {.type = MSG_HISTORY,
                    .group = g->id,
                    .target = *target,
                    .u.history = {.outvoted = divergence_is_outvoted(g), .log = &own}};
    wire_peer_send(to, &m);
}

void divergence_ask(struct replica_group *g, struct peer *p)
{
    send_history(g, &p->dialer.wire, &contact_of(g, p)->member);
}

void divergence_peer_is_up(struct replica_group *g, struct peer *p)
{
    const struct contact *c = contact_of(g, p);
    if (!c || !c->owes_history)
        return;

    struct peer *own = peer_at(c->first, g->id);
    if (own == p)
        divergence_ask(g, p);
    else
        peer_want(own); /* The peer has the group in another shard. */
}

static void on_timer(struct timer *t);

/* The time is rounded down to whole seconds, so that many groups need few wakeups. */
static void compare_in(struct replica_group *g, uint64_t ns)
{
    uint64_t at_ns = io_now(g->replica->reactor) + ns;
    g->divergence.timer.fn = on_timer;
    if (ns > NS_PER_S)
        at_ns -= at_ns % NS_PER_S;

    if (!g->replica->closing && g->life == GROUP_LIVE)
        timer_set(g->replica->reactor, &g->divergence.timer, at_ns);
}

void divergence_note_commit(struct replica_group *g)
{
    if (g->divergence.timer.heap_index == 0 && g->acceptor.commit != g->divergence.compared)
        compare_in(g, COMPARE_INTERVAL_NS);
}

/* Sends HISTORY to the other voters: to all of them, or only to those that have not answered
 * yet. Returns true if an answer is outstanding. */
static bool ask_voters(struct replica_group *g, bool ask_all)
{
    bool unanswered = false;
    contacts_update(g);

    contacts_for_each(c, g) {
        bool is_repeated = c->owes_history;
        bool is_wanted = ask_all || is_repeated;
        c->owes_history = is_wanted && acceptor_is_voter(&g->acceptor) && contact_votes(g, c);
        if (!c->owes_history)
            continue;

        struct peer *p = peer_at(c->first, g->id);
        unanswered = true;
        if (!peer_is_up(p))
            peer_want(p);
        else if (!is_repeated || !peer_is_congested(p))
            divergence_ask(g, p);
    }

    return unanswered;
}

/* The periodic comparison. It first forgets the contradictions that have been settled. */
static void on_timer(struct timer *t)
{
    struct replica_group *g = container_of(t, struct replica_group, divergence.timer);
    struct divergence_record d = current_record(g, NULL);
    if (g->acceptor.in_use_until_ns <= io_now(g->replica->reactor))
        g->divergence.frontend_slot = 0; /* That front end has gone. */

    if (save_record(g, &d) && d.n_peers == 0)
        log_info("%s: no voter contradicts this replica's log any more; no action needed",
                 g->label);

    bool suspect = d.n_peers > 0 || g->divergence.frontend_slot != 0;
    bool ask_all = suspect || g->acceptor.commit != g->divergence.compared;
    g->divergence.compared = g->acceptor.commit;
    bool unanswered = ask_voters(g, ask_all);

    if (divergence_is_unresolved(g) || g->divergence.frontend_slot != 0)
        compare_in(g, COMPARE_UNRESOLVED_NS);
    else if (suspect || unanswered)
        compare_in(g, COMPARE_INTERVAL_NS);
}

/*
 * Records that a peer's committed log contradicts the local log at `slot`.
 *
 * Only voters are recorded. A learner or a former voter may have a log that `qbd recover`
 * discarded, which is not a fault (docs/internals/resync.md#3-beginning-a-resync).
 */
static void note_conflict(struct replica_group *g, const struct uuid *identity, uint64_t slot,
                          bool peer_outvoted)
{
    const struct membership *voters = &g->acceptor.committed;
    if (!acceptor_is_voter(&g->acceptor) || !is_voter(g, identity) ||
        uuid_equal(identity, &g->acceptor.identity))
        return;

    struct divergence_record d = current_record(g, NULL);
    bool was_outvoted = d.outvoted;
    unsigned i = find_peer(&d, identity);
    if (i == d.n_peers)
        d.peer[d.n_peers++] = *identity;
    d.peer_outvoted[i] |= peer_outvoted;
    d.slot = d.slot != 0 && d.slot < slot ? d.slot : slot;
    /* This replica is outvoted if the voters that do not contradict it are no quorum. */
    d.outvoted |= !membership_has_quorum_without(voters, d.n_peers);

    if (!save_record(g, &d))
        return;

    MARK("divergence: a voter contradicts the own log");
    log_record(g, &d);

    if (d.outvoted && !was_outvoted)
        g->replica->groups->handler->on_outvoted(g);
    /* The other voters decide which side has a majority, and they need to know the result. */
    compare_in(g, 0);
}

/* Commits the last local entries if a peer's history shows that they are committed. A member
 * that was away may not know that. A resync would discard them, and only its sources would have
 * that data until it has finished. */
static void confirm_tail(struct replica_group *g, const struct log_history *h)
{
    struct acceptor *a = &g->acceptor;

    if (a->needs_resync || a->stream != ACCEPTOR_NO_LINK || divergence_is_unresolved(g))
        return;

    for (uint64_t i = 0; i < h->n && a->commit < paxos_log_last(&a->log).slot; i++)
        replica_step(g, &(struct acceptor_event){.type = ACCEPTOR_CAUGHT_UP,
                                                 .through = {h->run[i].last, h->run[i].e}});
}

static void compare_with(struct replica_group *g, const struct uuid *identity, const struct msg *m)
{
    struct log_history own;
    committed_history(g, &own);
    uint64_t slot = log_history_conflict(&own, m->u.history.log);

    if (slot != 0) {
        note_conflict(g, identity, slot, m->u.history.outvoted);
    } else if (!divergence_is_outvoted(g) && log_history_agree(&own, m->u.history.log)) {
        confirm_tail(g, m->u.history.log);

        /* The logs agree, so forget an earlier contradiction with this peer. */
        struct divergence_record d = current_record(g, identity);
        (void)save_record(g, &d);
    }
}

/* A connection names only a disk. Returns the voter on that disk, or else the disk. */
static const struct uuid *sender(const struct replica_group *g, const struct caller *from)
{
    const struct membership *m = &g->acceptor.committed;
    for (unsigned i = 0; i < m->n_voters; i++)
        if (uuid_same_disk(&m->voter[i], &from->identity))
            return &m->voter[i];
    return &from->identity;
}

void divergence_on_history(struct caller *from, struct replica_group *g, const struct msg *m)
{
    if (from->role == ROLE_REPLICA)
        compare_with(g, sender(g, from), m);

    send_history(g, &from->peer, &from->identity);
}

/* ---- other messages that name a committed position ---- */

/* Returns the committed position of the sender that the message names, or NULL. */
static const struct log_pos *committed_position(const struct msg *m)
{
    switch (m->type) {
    case MSG_CATCHUP:
        return &m->u.catchup.from;
    case MSG_CATCHUP_END:
        return &m->u.catchup_end.commit;
    case MSG_REGIONS:
        return &m->u.regions.at;
    case MSG_REGIONS_REPLY:
        return &m->u.regions_reply.at;
    case MSG_CHUNKS:
        return &m->u.chunks.at;
    case MSG_CHUNKS_REPLY:
        return &m->u.chunks_reply.at;
    case MSG_BLOCKS:
        return &m->u.blocks.at;
    case MSG_BLOCKS_REPLY:
        return &m->u.blocks_reply.at;
    default:
        return NULL;
    }
}

/*
 * A front end may have taken its position from either side, so its BEAT never stops a replica.
 * It only makes the replicas compare their logs.
 */
static void check_beat(struct replica_group *g, const struct msg *m)
{
    uint64_t slot = acceptor_is_voter(&g->acceptor) ? conflict_at(g, &m->u.beat.commit) : 0;
    if (slot != 0 && g->divergence.frontend_slot == 0) {
        MARK("divergence: a front end contradicts the own log");
        log_error("%s: DIVERGED: its committed log contradicts the front end's log at slot "
                  "%llu; comparing it with the other replicas",
                  g->label, (unsigned long long)slot);
        compare_in(g, 0);
    }

    g->divergence.frontend_slot = slot;
}

bool divergence_admits_request(struct caller *from, struct replica_group *g, const struct msg *m)
{
    if (m->type == MSG_HISTORY)
        return true;

    if (from->role != ROLE_REPLICA) {
        if (divergence_is_outvoted(g))
            return false;
        if (m->type == MSG_BEAT)
            check_beat(g, m);
        return true;
    }

    const struct log_pos *pos = committed_position(m);
    uint64_t slot = pos ? conflict_at(g, pos) : 0;
    if (slot != 0)
        note_conflict(g, sender(g, from), slot, false);

    if (!divergence_excludes(g, sender(g, from)))
        return true;
    send_history(g, &from->peer, &from->identity); /* The requester may not have the proof yet. */
    return false;
}

bool divergence_admits_answer(struct peer *p, struct replica_group *g, const struct msg *m)
{
    if (m->type == MSG_HISTORY || (m->type == MSG_NACK && m->u.holder.unknown))
        contact_of(g, p)->owes_history = false;

    if (m->type == MSG_HISTORY) {
        compare_with(g, &contact_of(g, p)->member, m);
        return true;
    }

    const struct log_pos *pos = committed_position(m);
    uint64_t slot = pos ? conflict_at(g, pos) : 0;
    if (slot != 0)
        note_conflict(g, &contact_of(g, p)->member, slot, false);

    return !divergence_excludes(g, &contact_of(g, p)->member);
}

/* ---- lifecycle ---- */

void divergence_start(struct replica_group *g)
{
    struct divergence_record d = current_record(g, NULL);
    divergence_note_commit(g);

    if (d.n_peers == 0)
        return;

    log_record(g, &d);
    compare_in(g, 0);
}

void divergence_stop(struct replica_group *g)
{
    timer_cancel(g->replica->reactor, &g->divergence.timer);
}
