/* SPDX-License-Identifier: Apache-2.0 */
/* Checks each message of a replica when it is sent. The state behind it must be durable, and it
 * must not contradict earlier messages.
 *
 * A slot is chosen when a quorum has acknowledged it under one ballot, together with that
 * ballot's session start (P5). */
#include <stdio.h>

#include "base/util/mark.h"
#include "replica/resync/behind.h"
#include "tests/sim/checks/internal.h"

/* ---- what is chosen ---- */

/* When a session begins, no other front end may still be able to read under a lease (P8, A8). */
static void session_begins(struct ck_group *grp, struct ck_ballot *b)
{
    struct cluster *c = grp->cluster;
    b->session_chosen = true;
    if (ballot_compare(&b->b, &grp->serving) > 0)
        grp->serving = b->b;
    if (!ck_leases_hold(grp))
        return;
    for (unsigned i = 0; i < c->n_frontends; i++) {
        const struct frontend *f = &c->frontend[i];
        const struct proposer *p = peek_proposer(f, grp->id);
        uint64_t watermark;
        if (p && p->state == PROPOSER_SERVING && !uuid_equal(&p->ballot.proposer, &b->b.proposer) &&
            ballot_compare(&p->ballot, &b->b) <
                0 && /* A lower ballot that is chosen late deposes no holder. */
            proposer_can_read(p, io_now(sim_reactor_io(f->reactor)), &watermark))
            GROUP_FAIL(grp,
                       "leases: the session of ballot %llu begins while %s can still read under "
                       "ballot %llu",
                       LLU(b->b.counter), f->host, LLU(p->ballot.counter));
    }
}

bool ck_any_damaged(const struct ck_group *grp)
{
    bool any = false;
    for (unsigned i = 0; i < grp->n_views; i++)
        any = any || grp->view[i]->disk->damaged;
    return any;
}

/* Returns the hash of the value that the replicas have acknowledged, or 0 if it is lost. */
static uint64_t acknowledged_value(struct ck_group *grp, const struct ck_ballot *b, uint64_t n,
                                   uint64_t slot)
{
    uint64_t hash = 0;
    for (unsigned i = 0; i < grp->n_views; i++) {
        /* A replica that has since answered a higher ballot may have another entry. */
        const struct ck_view *v = grp->view[i];
        uint64_t h = b->acked[i] >= n && ballot_equal(&v->ack, &b->b) ? ck_view_hash(v, slot) : 0;
        if (h && hash && h != hash)
            GROUP_FAIL(
                grp,
                "agreement: a quorum acknowledged slot %llu under ballot %llu with different "
                "values",
                LLU(slot), LLU(b->b.counter));
        hash = h ? h : hash;
    }
    return hash ? hash : ck_sent(b, slot); /* every replica that had it is damaged */
}

/* Through n. */
static void choose_through(struct ck_group *grp, uint32_t index, uint64_t n)
{
    const struct ck_ballot *b = grp->ballot[index];
    for (unsigned i = 0; i < grp->n_views; i++) {
        struct ck_view *v = grp->view[i];
        uint64_t to = n < grp->chosen_through ? n : grp->chosen_through;
        if (b->acked[i] >= n && ballot_equal(&v->ack, &b->b) && v->agreed < to &&
            !ck_view_agree(v, to, "a quorum acknowledged with it"))
            return;
    }
    while (grp->chosen_through < n && !grp->cluster->broken) {
        uint64_t slot = grp->chosen_through + 1, hash = acknowledged_value(grp, b, n, slot);
        if (!hash && !ck_any_damaged(grp)) {
            GROUP_FAIL(grp, "slot %llu is chosen and stands nowhere", LLU(slot));
            return;
        }
        ck_choose(grp, slot, hash ? hash : CK_UNSEEN, index);
    }
}

/* A chosen membership sets the quorum of later slots, so these are examined again. */
static void became_chosen(struct ck_group *grp, const struct ballot *ballot)
{
    uint32_t index = ck_ballot_index(grp, ballot);
    struct ck_ballot *b = grp->ballot[index];
    unsigned members;
    do {
        uint64_t n = ck_quorum_acked(grp, b);
        if (!b->session_slot || n < b->session_slot)
            return;
        members = grp->n_members;
        choose_through(grp, index, n);
        if (grp->cluster->broken)
            return;
        if (!b->session_chosen)
            session_begins(grp, b);
    } while (members != grp->n_members);
}

/* ---- what a replica says ---- */

/* Checks that the replica's promise of this ballot is durable, and is its highest. */
static bool bound(struct ck_view *v, const struct ballot *b, const char *what)
{
    if (ballot_compare(b, &v->answered) < 0) {
        VIEW_FAIL(
            v, "promises regress: it sends %s under ballot %llu after an answer under ballot %llu",
            what, LLU(b->counter), LLU(v->answered.counter));
        return false;
    }
    v->answered = *b;
    if (ballot_compare(&v->promised, b) < 0 && !v->disk->damaged) {
        VIEW_FAIL(
            v, "durability: it sends %s under ballot %llu, and the promise that is durable is %llu",
            what, LLU(b->counter), LLU(v->promised.counter));
        return false;
    }
    return true;
}

static void lease_is_durable(struct ck_view *v, uint64_t lease_ns, const char *what)
{
    if (lease_ns > v->max_lease_ns && !v->disk->damaged)
        VIEW_FAIL(v,
                  "durability: its %s grants a lease of %llu ns, and the largest one that is "
                  "durable is %llu",
                  what, LLU(lease_ns), LLU(v->max_lease_ns));
}

void ck_committed_is_chosen(struct ck_view *v, uint64_t slot, const char *what)
{
    if (slot > v->group->chosen_through)
        VIEW_FAIL(v, "agreement: its %s says that slot %llu is committed, and %llu are chosen",
                  what, LLU(slot), LLU(v->group->chosen_through));
}

/* Every run of the log that it lists was durable in its log at some time (A1). */
static void on_promise(struct ck_view *v, const struct wire_header *h, const uint8_t *body)
{
    struct ck_group *grp = v->group;
    struct ballot b = ck_ballot_of(h);
    const struct wire_promise *p = (const void *)body;
    if (h->body_len < sizeof *p || !bound(v, &b, "PROMISE"))
        return;
    ck_says_complete(v, p->needs_resync, "PROMISE");
    if (!p->needs_resync)
        ck_ballot(grp, &b)->promised |= UINT64_C(1) << v->index;
    lease_is_durable(v, p->lease_ns, "PROMISE");
    ck_committed_is_chosen(v, p->commit.slot, "PROMISE");
    const struct run *run = (const void *)(p + 1);
    for (uint32_t i = 0;
         i < p->n_runs && (uint64_t)(i + 1) * sizeof *run <= h->body_len - sizeof *p; i++) {
        if (run[i].last <= grp->names_floor)
            continue;
        uint32_t e = ck_ballot_index(grp, &run[i].e);
        const struct ck_name *n = ck_slot(grp, run[i].last)->names;
        while (n && n->ballot != e)
            n = n->next;
        if (!v->disk->damaged && (!n || !(n->durable >> v->index & 1))) {
            VIEW_FAIL(v,
                      "durability: its PROMISE of ballot %llu lists slot %llu of ballot %llu, "
                      "which was never durable there",
                      LLU(b.counter), LLU(run[i].last), LLU(run[i].e.counter));
            return;
        }
    }
}

/* Returns true if another connection has an unanswered OPEN of this ballot. That OPEN may have
 * arrived late and taken the stream over, before its connection ended. */
static bool may_have_moved(const struct ck_group *grp, uint32_t conn, const struct ballot *b)
{
    bool found = false;
    for (unsigned i = 0; i < grp->n_open && !found; i++)
        found = grp->open[i].conn && grp->open[i].conn != conn && !grp->open[i].answered &&
                ballot_equal(&grp->open[i].b, b);
    return found;
}

/* An entry with a slot is never refused for lack of space (known mistake 17). The next entry of an
 * open stream is refused only if catch-up has changed the log, or a table of the acceptor is full.
 */
static void on_nack(struct ck_view *v, uint32_t conn, const struct wire_header *h,
                    const uint8_t *body)
{
    struct ballot b = ck_ballot_of(h), promised;
    const struct wire_holder *n = (const void *)body;
    if (h->body_len < sizeof *n || n->unknown || conn != v->stream_conn ||
        !ballot_equal(&b, &v->opened_ballot))
        return;
    v->stream_conn = 0;
    promised = n->promised;
    const struct replica_group *g = peek_by_key(v->node, v->key);
    if (!g || !ballot_equal(&promised, &b) || v->catchups != v->catchups_at_open ||
        g->acceptor.needs_resync || ck_ballot(v->group, &b)->released)
        return;
    struct log_pos last = paxos_log_last(&g->acceptor.log);
    /* The replica has caught up with a higher ballot, so b's proposer can no longer win. */
    if (ballot_compare(&last.e, &b) > 0)
        return;
    /* A late OPEN has moved the stream to an older connection, which has ended. */
    if (g->acceptor.match_valid ||
        (g->acceptor.stream == ACCEPTOR_NO_LINK && may_have_moved(v->group, conn, &b)))
        return;
    if (g->acceptor.n_pending + 1 < ACCEPTOR_PENDING_MAX && g->acceptor.log.n < RUNS_MAX)
        VIEW_FAIL(
            v, "space: it refuses an entry of ballot %llu that follows slot %llu in an open stream",
            LLU(b.counter), LLU(paxos_log_last(&g->acceptor.log).slot));
}

/* A stream begins where both logs have an entry of the same ballot (A3). The next acknowledgement
 * checks the entries up to there. */
static void on_opened(struct ck_view *v, uint32_t conn, const struct wire_header *h,
                      const uint8_t *body)
{
    struct ballot b = ck_ballot_of(h);
    struct ck_open *o = ck_open_of(v->group, conn);
    if (h->body_len < sizeof(struct wire_opened) || !bound(v, &b, "OPENED") || o->conn != conn ||
        !ballot_equal(&o->b, &b))
        return;
    o->answered = true;
    ck_says_complete(v, ((const struct wire_opened *)body)->needs_resync, "OPENED");
    v->opened = o->at;
    v->opened_ballot = b;
    const struct replica_group *g = peek_by_key(v->node, v->key);
    v->stream_conn = g && behind_state(g)->catchup == CATCHUP_IDLE ? conn : 0;
    v->catchups_at_open = v->catchups;
    /* The reply may have waited for a durable promise, while the replica caught up from its
     * peers. */
    bool may_be_of_before = v->caught_up_at > o->sent_at;
    /* A reader of a snapshot raises the commit in the same way, to exactly that snapshot's slot. */
    bool by_reader = o->at.slot < v->commit && ck_reader_came(v, v->commit, o->sent_at);
    MARK_IF(by_reader && !may_be_of_before, "checker: a reader commits while a stream opens");
    may_be_of_before |= by_reader;
    if (o->at.slot < v->commit && !v->disk->damaged && !may_be_of_before)
        VIEW_FAIL(v,
                  "its stream of ballot %llu is opened at slot %llu, and %llu are committed there",
                  LLU(b.counter), LLU(o->at.slot), LLU(v->commit));
}

/* The acknowledged log must equal the proposer's, in each slot that was sent and at the start of
 * the stream. */
static void matches_proposer(struct ck_view *v, const struct ballot *b, uint64_t through)
{
    struct ck_group *grp = v->group;
    const struct ck_ballot *p = ck_ballot(grp, b);
    uint64_t s = v->ack_checked + 1 > p->first ? v->ack_checked + 1 : p->first;
    for (; s <= through && s - p->first < p->n_sent; s++) {
        uint64_t own = ck_view_hash(v, s), sent = p->sent[s - p->first];
        if (sent && own && own != sent) {
            VIEW_FAIL(v,
                      "matching: it acknowledges slot %llu under ballot %llu, and holds in slot "
                      "%llu something else "
                      "than that ballot's proposer",
                      LLU(through), LLU(b->counter), LLU(s));
            return;
        }
    }
    v->ack_checked = through;
    uint64_t m = v->opened.slot;
    if (!ballot_equal(&v->opened_ballot, b) || m == 0 || m > through || m <= grp->names_floor ||
        m <= v->agreed)
        return;
    v->opened.slot = 0; /* It has been checked. */
    uint32_t e = ck_ballot_index(grp, &v->opened.e);
    for (const struct ck_name *n = ck_slot(grp, m)->names; n; n = n->next)
        if (n->hash == ck_view_hash(v, m) && n->ballot != e)
            VIEW_FAIL(v,
                      "matching: its stream of ballot %llu was opened at slot %llu, where its log "
                      "holds an entry of "
                      "another ballot than was asked for",
                      LLU(b->counter), LLU(m));
}

static void on_accepted(struct ck_view *v, const struct wire_header *h, const uint8_t *body)
{
    struct ck_group *grp = v->group;
    struct ballot b = ck_ballot_of(h);
    const struct wire_accepted *a = (const void *)body;
    if (h->body_len < sizeof *a || !bound(v, &b, "ACCEPTED"))
        return;
    ck_says_complete(v, a->needs_resync, "ACCEPTED");
    /* The start of a resync must be durable by now. */
    if (a->through > v->last)
        ck_look_at_checkpoint(v->disk);
    if (a->through > v->last && !v->disk->damaged) {
        VIEW_FAIL(v,
                  "durability: it acknowledges slot %llu under ballot %llu, and its durable log "
                  "ends at %llu",
                  LLU(a->through), LLU(b.counter), LLU(v->last));
        return;
    }
    /* The proposer's log has every entry that its ballot or a lower one has chosen. */
    uint64_t to = a->through < grp->chosen_through ? a->through : grp->chosen_through;
    while (v->agreed < to &&
           ballot_compare(&grp->ballot[grp->slot[v->agreed + 1].chosen_ballot]->b, &b) <= 0)
        if (!ck_view_agree(v, v->agreed + 1, "it acknowledges"))
            return;
    if (!ballot_equal(&v->ack, &b))
        v->ack_through = v->ack_checked = 0;
    v->ack = b;
    matches_proposer(v, &b, a->through);
    /* Of a replica that is not complete nothing counts (docs/internals/resync.md "Counting"). */
    if (a->needs_resync == 0 && a->through > v->ack_through) {
        v->ack_through = a->through;
        uint64_t *acked = &ck_ballot(grp, &b)->acked[v->index];
        if (a->through > *acked)
            *acked = a->through;
        became_chosen(grp, &b);
    }
}

static void on_beat_ack(struct ck_view *v, const struct wire_header *h, const uint8_t *body)
{
    struct ballot b = ck_ballot_of(h);
    const struct wire_beat_ack *a = (const void *)body;
    if (h->body_len < sizeof *a || !bound(v, &b, "BEAT_ACK"))
        return;
    ck_says_complete(v, a->needs_resync, "BEAT_ACK");
    lease_is_durable(v, a->lease_ns, "BEAT_ACK");
    ck_committed_is_chosen(v, a->commit, "BEAT_ACK");
}

static void on_handed_out(struct ck_view *v, const struct wire_header *h, const uint8_t *body,
                          bool committed)
{
    struct ck_group *grp = v->group;
    struct ck_entry e;
    size_t at = h->type == MSG_VALUE ? sizeof(struct wire_value) : 0;
    if (h->body_len <= at || !ck_entry_parse(body + at, h->body_len - at, &e))
        return;
    ck_seen(grp, &e, v->node->host, "hands out");
    if (!committed)
        return;
    ck_committed_is_chosen(v, e.f.slot, "CATCHUP_ENTRY");
    if (e.f.slot <= grp->chosen_through && grp->slot[e.f.slot].chosen != e.hash &&
        grp->slot[e.f.slot].chosen != CK_UNSEEN)
        VIEW_FAIL(v, "agreement: it hands out slot %llu as committed, and another value was chosen",
                  LLU(e.f.slot));
}

static void from_member(struct ck_view *v, uint32_t conn, const struct wire_header *h,
                        const uint8_t *body)
{
    struct ballot b = ck_ballot_of(h);
    ck_answers_read(v, conn, h, body);
    switch (h->type) {
    case MSG_PROMISE:
        on_promise(v, h, body);
        break;
    case MSG_OPENED:
        on_opened(v, conn, h, body);
        break;
    case MSG_NACK:
        on_nack(v, conn, h, body);
        break;
    case MSG_CATCHUP:
        v->catchups++;
        v->caught_up_at = v->group->checks->n_messages;
        break;
    case MSG_MISMATCH:
        v->stream_conn = 0;
        bound(v, &b, wire_type_name(h->type));
        break;
    case MSG_ACCEPTED:
        on_accepted(v, h, body);
        break;
    case MSG_BEAT_ACK:
        on_beat_ack(v, h, body);
        break;
    case MSG_VALUE:
    case MSG_PULLED:
        on_handed_out(v, h, body, false);
        break;
    case MSG_CATCHUP_ENTRY:
        on_handed_out(v, h, body, true);
        break;
    case MSG_DONE:
        if (v->drop.conn == conn && v->drop.cookie == h->cookie &&
            ((const struct wire_done *)body)->error == 0 && !v->dropped && !v->disk->damaged)
            VIEW_FAIL(v, "durability: it answers a %s that is not durable", "DROP");
        break;
    default:
        ck_serves(v, h, body);
        break;
    }
}

/* A disk votes only for a member that a restart would find. */
static void check_vote(struct ck_disk *disk, const struct ck_view *v, const struct wire_header *h,
                       const uint8_t *body)
{
    uint64_t since = disk->node->storage_gone_ns, now = sim_now(disk->ck->cluster->world);
    bool votes = h->type == MSG_PROMISE || h->type == MSG_OPENED || h->type == MSG_ACCEPTED ||
                 h->type == MSG_BEAT_ACK;
    bool created = h->type == MSG_CREATED && ((const struct wire_created *)body)->error == 0;
    if ((votes || created) && (!v || v->dropped) && !disk->damaged)
        DISK_FAIL(disk, "durability: it sends %s, and group %llu is not durable there",
                  wire_type_name(h->type), LLU(h->group));
    if (votes && since && now - since > STORAGE_NOTICED_NS)
        DISK_FAIL(disk, "durability: it sends %s %llu ms after its storage has gone",
                  wire_type_name(h->type), LLU((now - since) / NS_PER_MS));
}

static void from_replica(struct ck_disk *disk, uint32_t conn, const struct wire_header *h,
                         const uint8_t *body)
{
    bool is_handshake = h->type == MSG_HELLO || h->type == MSG_REFUSED || h->type == MSG_RESET;
    ck_note_process(disk);
    ck_advance(disk);
    if (disk->lost && !is_handshake)
        DISK_FAIL(disk, "lost state: it sends %s after a loss that its files show: %s",
                  wire_type_name(h->type), disk->lost);
    if (disk->ck->cluster->broken || disk->gone)
        return;
    if (h->type == MSG_HELLO &&
        !uuid_equal(&((const struct wire_hello *)body)->identity, &disk->node->identity))
        DISK_FAIL(disk, "identity: its %s does not name its disk (known mistake 18)", "HELLO");
    if (is_handshake)
        return;
    ck_require_start(disk, wire_type_name(h->type));
    struct ck_view *v = ck_view_of_sender(disk, h->group);
    check_vote(disk, v, h, body);
    if (ck_is_followed(v))
        from_member(v, conn, h, body);
}

/* To the checkers, each link is a connection of its own. */
static uint32_t conn_of(const struct ck_stream *s, const struct wire_header *h)
{
    return s->conn + ((uint32_t)h->link << 18);
}

static void to_replica(struct checks *ck, const char *host, const struct ck_stream *s,
                       const struct wire_header *h, const uint8_t *body)
{
    const struct wire_create *create = (const void *)body;
    struct ck_entry e;
    if (h->type == MSG_CREATE)
        ck_note_volume(ck, h->group, &create->membership, create->size_blocks);
    if (ck_parse_proposal(h, body, &e))
        ck_note_crcs(ck, &e);
    const struct ck_disk *disk =
        ck->disk[s->node->index][machine_shard_of(s->node, h->group)->index];
    const struct uuid *member = h->type == MSG_MEMBER_COMMAND
                                    ? &((const struct member_command *)body)->identity
                                    : (const struct uuid *)h->target;
    struct ck_view *to = disk ? ck_view_on(disk, member_key(h->group, member)) : NULL;
    struct ck_group *grp = to ? to->group : ck_find_volume(ck, h->group);
    if (to ? ck_is_followed(to) : grp && !grp->forked)
        ck_from_frontend(grp, to, host, conn_of(s, h), h, body);
}

void ck_message(struct checks *ck, const char *host, const struct ck_stream *s,
                const struct wire_header *h, const uint8_t *body)
{
    if (ck->cluster->broken)
        return;
    ck->n_messages++;
    if (s->sender)
        from_replica(ck_disk_of(ck, machine_shard_of(s->sender, h->group)), conn_of(s, h), h, body);
    else
        to_replica(ck, host, s, h, body);
}
