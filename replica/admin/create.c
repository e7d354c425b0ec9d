/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The requests that make a member without a vote of its group: CREATE from a manager, and RECOVER
 * or RECOVER_PAIR from an operator (docs/internals/resync.md#10-recovery).
 *
 * Invariant: a disk has at most one copy and one witness of a group, whether live or quarantined.
 */
#include "replica/admin/create.h"

#include <errno.h>

#include "base/proto/layout.h"
#include "consensus/recovery_ballot.h"
#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "replica/admin/drop.h"
#include "replica/admin/member.h"
#include "replica/resync/behind.h"
#include "replica/server/connection.h"

static bool is_repeated(const struct replica_group *g, const struct msg *m)
{
    return g->life == GROUP_LIVE && uuid_equal(&g->acceptor.identity, &m->target) &&
           acceptor_size_blocks(&g->acceptor) == m->u.create.size_blocks &&
           membership_same_voters(&g->acceptor.committed, m->u.create.membership);
}

/* A tool may only replace a lost group of a wide volume, for `qbd recover --zero-lost`. */
static bool may_create(const struct connection *s, const struct label *label)
{
    return s->caller.role != ROLE_TOOL ||
           (label_is_newly_recovered(label) && layout_count_groups(label) > 1 &&
            !(label->flags & LABEL_CATALOG));
}

/* Returns the errno with which a CREATE is refused, or 0. `g` is the existing member, or NULL. */
static int refuse_create(const struct connection *s, const struct replica_group *g,
                         const struct msg *m)
{
    struct replica *r = s->replica;
    const struct replica_group *sibling = replica_find_member(r, member_sibling_key(m->group));
    const struct membership *want = m->u.create.membership;

    if (!may_create(s, &want->label))
        return EPERM;
    if (g)
        return is_repeated(g, m) ? 0 : EEXIST;

    /* T20: a disk may have two members of a group only as one copy and one witness. */
    if (sibling && replica_is_witness(sibling) == member_is_witness(&m->target))
        return EEXIST;

    if (group_of_key(m->group) == 0 || m->u.create.size_blocks > GROUP_BLOCKS_MAX)
        return EINVAL;
    if (want->label.level > LEVEL_MAX)
        return EPROTONOSUPPORT;

    /* A founding member votes from the start. A later member begins as a learner, because the data
     * is elsewhere. */
    if (membership_has_voter(want, &m->target) ? want->slot != 0
                                               : !membership_has_learner(want, &m->target))
        return EPERM;

    MARK_IF(sibling, "replica: a member is created beside another one");
    if (!store_can_create(r->store, m->group))
        return ENOSPC;
    return store_can_promise(r->store) ? 0 : EAGAIN;
}

static struct replica_group *create(struct replica *r, const struct msg *m)
{
    static const struct paxos_log empty;
    struct wal_group rec = {.group = m->group,
                            .size_blocks = m->u.create.size_blocks,
                            .membership = *m->u.create.membership,
                            .identity = m->target};
    bool learns = membership_has_learner(&rec.membership, &rec.identity);
    /* A membership without a size means the size at creation, which may differ between members. */
    if (learns)
        rec.membership.size_blocks = rec.size_blocks;

    /* The learner's log is empty, so it needs a resync. */
    struct acceptor_state st = {.group = m->group,
                                .identity = rec.identity,
                                .size_blocks = rec.size_blocks,
                                .log = &empty,
                                .committed = rec.membership,
                                .needs_resync = learns};

    struct replica_group *g = replica_add_group(r, &st);
    store_create_group(r->store, &rec, ++g->acceptor.seq);

    /* Without a checkpoint, a zeroed WAL looks like the WAL of a new disk. */
    store_checkpoint(r->store);
    divergence_start(g);
    log_info("%s: created%s: %llu bytes, %u voters", g->label, learns ? " as a learner" : "",
             (unsigned long long)rec.size_blocks * BLOCK_SIZE, rec.membership.n_voters);

    /* The learner starts its own catch-up, as after a restart. Otherwise a stream that begins at
     * slot 1 could deliver every entry, and no step would declare the learner complete. */
    MARK_IF(learns, "replica: a new learner starts its own catch-up");
    if (learns)
        behind_lacks(g, &(struct log_pos){0});
    return g;
}

/* No other request for the group is answered before CREATE, because those replies depend on later
 * records. */
void replica_create_group(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct replica_group *g = replica_find_member(s->replica, m->group);
    int err = refuse_create(s, g, m);

    struct msg answer = {
        .type = MSG_CREATED, .cookie = m->cookie, .group = m->group, .u.created = {.error = err}};
    if (err)
        caller_reply(c, m, answer);
    else
        replica_reply_when_durable(g ? g : create(s->replica, m), c, &answer);
}

/* ---- recovery by an operator ---- */

/* A quarantined member may have forgotten promises, so its identity must never vote again. A
 * witness that becomes a copy needs a new identity too, because the identity names the role. In a
 * coded group, a new identity keeps the partner from catching up before it has joined. */
static struct uuid identity_after_recovery(const struct replica_group *g)
{
    struct uuid id = g->acceptor.identity;
    enum member_position position = id.b[MEMBER_POSITION_BYTE];
    if (group_can_become_copy(g))
        position = member_is_second(&id) ? POSITION_SECOND_COPY : POSITION_COPY;
    else if (g->life != GROUP_QUARANTINED && !replica_is_coded(g))
        return id;

    while (uuid_equal(&id, &g->acceptor.identity) ||
           membership_lists(&g->acceptor.committed, &id)) {
        uint32_t random;
        io_random(g->replica->reactor, &random, sizeof random);
        id = member_identity(&g->replica->superblock.identity, random, position);
    }
    return id;
}

/* The record also saves the member's identity. */
static void record_quarantine(struct replica_group *g, bool on)
{
    struct wal_quarantine record = {.group = g->id, .on = on, .identity = g->acceptor.identity};
    store_quarantine(g->replica->store, &record, ++g->acceptor.seq);
    group_set_quarantine(g, on);
}

static uint32_t new_recoveries(const struct msg *m)
{
    return m->type == MSG_RECOVER ? m->u.recover.recoveries : m->u.recover_pair->recoveries;
}

/* Returns the reason why the member cannot be recovered under this identity, or NULL. */
static const char *refuse_recovery(const struct replica_group *g, const struct uuid *identity,
                                   const struct msg *m)
{
    if (replica_is_coded(g) && m->type == MSG_RECOVER)
        return "it has only one fragment of each stripe; recover two of its disks together";

    struct acceptor renamed = g->acceptor;
    renamed.identity = *identity;
    const char *why = acceptor_may_recover(&renamed, io_now(g->replica->reactor));
    if (why)
        return why;
    why = behind_refuses_recovery(g);
    if (why)
        return why;

    if (new_recoveries(m) <= g->acceptor.committed.label.recoveries)
        return "it was recovered in the meantime";
    if (uuid_is_zero(&m->ballot.proposer))
        return "the request has no usable ballot";
    return store_has_room(g->replica->store) ? NULL : "its log is full; try again";
}

/* Commits a membership in which this member is the only voter, or one of two in a coded group. */
static void recover(struct replica_group *g, const struct msg *m)
{
    struct replica *r = g->replica;
    struct entry *e = entry_new(r->reactor->arena, ENTRY_MEMBER, 0, 0, NULL, 0);
    struct membership *voters = &e->u[0].membership;

    e->group = g->id;
    *voters = (struct membership){
        .n_voters = 1, .voter = {g->acceptor.identity}, .label.recoveries = new_recoveries(m)};
    if (replica_is_coded(g))
        voters->voter[voters->n_voters++] = m->u.recover_pair->partner.identity;

    /* A new token disconnects the clients from before the recovery. */
    while (voters->label.token == 0)
        io_random(r->reactor, &voters->label.token, sizeof voters->label.token);

    uint64_t was = paxos_log_last(&g->acceptor.log).slot, lost = g->acceptor.n_lost;

    /* M26: a survivor in a resync lacks writes that its log has passed, so it names no fork. */
    struct uuid proposer = m->ballot.proposer;
    if (!g->acceptor.needs_resync)
        proposer = recovery_ballot_proposer(proposer, g->acceptor.committed.label.recoveries);

    struct acceptor_event ev = {
        .type = ACCEPTOR_RECOVER, .entries = &e, .n_entries = 1, .proposer = proposer};
    replica_step(g, &ev);
    assert(acceptor_is_voter(&g->acceptor) || g->acceptor.has_uncommitted);

    /* A recovery uses slots again, so earlier announcements about them are void (T12). */
    g->chosen = g->stable = 0;

    log_warning("%s: RECOVERED by qbd recover: this replica is now %s, at slot %llu "
                "(its log ended at slot %llu and had %llu lost entries); writes that only other "
                "replicas had acknowledged are lost; check the data",
                g->label, replica_is_coded(g) ? "one of two voters" : "the only voter",
                (unsigned long long)e->slot, (unsigned long long)was, (unsigned long long)lost);
    entry_unref(e);
}

/* Returns NULL, or the reason for a refusal. */
static const char *try_recovery(struct replica_group *g, const struct msg *m)
{
    struct uuid identity = identity_after_recovery(g);
    const char *why = refuse_recovery(g, &identity, m);
    if (why)
        return why;

    /* A member that gets a new identity is quarantined first, because the record that ends the
     * quarantine saves that identity. */
    if (replica_is_coded(g) && g->life == GROUP_LIVE)
        drop_into_quarantine(g);
    if (replica_is_witness(g) && g->life != GROUP_QUARANTINED)
        record_quarantine(g, true);

    g->acceptor.identity = identity;
    g->is_unproven = false; /* The operator has chosen this log. */
    behind_tell(g, BEHIND_STOP);
    recover(g, m);

    /* This record comes last, so that an interrupted recovery leaves the member quarantined. */
    if (g->life == GROUP_QUARANTINED)
        record_quarantine(g, false);

    behind_tell(g, BEHIND_RECOVERED);
    return NULL;
}

static void answer_recovery(struct caller *c, struct replica_group *g, const struct msg *m,
                            const char *refusal)
{
    if (refusal)
        connection_send_done(connection_of_caller(c), m, EPERM, refusal);
    else
        replica_reply_when_durable(
            g, c, &(struct msg){.type = MSG_DONE, .cookie = m->cookie, .group = g->id});
}

void replica_recover_group(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct replica_group *g = replica_find_member(s->replica, m->group);
    struct replica_group *second = replica_find_member(s->replica, member_sibling_key(m->group));

    /* Of two members on this disk, the copy is recovered and not the witness (T20). */
    if (!g || (second && replica_is_witness(g)))
        g = second;

    if (!g) {
        connection_send_done(s, m, ENOENT, "it has no data of this volume");
        return;
    }
    answer_recovery(c, g, m, try_recovery(g, m));
}

/* ---- recovery of a coded group from two members ---- */

/* The identity depends on the commit position. A membership that lists it therefore proves that the
 * survivor has checked exactly this position. */
struct recovery_partner replica_as_partner(const struct replica_group *g)
{
    const struct acceptor *a = &g->acceptor;
    struct recovery_partner p = {a->identity, acceptor_commit_pos(a),
                                 a->committed.label.recoveries};
    p.identity = member_identity(&g->replica->superblock.identity, crc32c(&p, sizeof p),
                                 member_position(&a->identity));
    return p;
}

const char *replica_refuses_join(const struct replica_group *g)
{
    const char *use = acceptor_describe_use(&g->acceptor, io_now(g->replica->reactor));
    return use ? use : behind_refuses_recovery(g);
}

struct log_history replica_history_through(const struct replica_group *g, uint64_t last)
{
    const struct acceptor *a = &g->acceptor;
    struct log_history h = *store_history(g->replica->store, g->id);
    for (uint32_t i = 0; i < a->log.n && a->log.run[i].first <= last; i++) {
        const struct run *run = &a->log.run[i];
        log_history_add(&h, &(struct log_pos){run->first, run->e});
        log_history_add(&h, &(struct log_pos){min_u64(run->last, last), run->e});
    }
    return h;
}

/* E14: equal births must mean the same entry, so the partner must have committed nothing but a part
 * of this log. The history is short. Like a resync, this check assumes agreement about older slots,
 * unless a recovery may have used them again. */
static bool log_contains_partner(const struct replica_group *g, const struct recovery_partner *p)
{
    const struct acceptor *a = &g->acceptor;
    /* The log that a recovery would commit ends before the first lost entry. */
    uint64_t last = a->n_lost > 0 ? a->lost[0] - 1 : paxos_log_last(&a->log).slot;
    struct log_history own = replica_history_through(g, last), theirs = {0};
    log_history_add(&theirs, &p->commit);

    if (p->commit.slot > last || log_history_conflict(&own, &theirs) != 0)
        return false;
    return p->recoveries == g->acceptor.committed.label.recoveries ||
           (p->commit.slot > 0 && log_history_agree(&own, &theirs));
}

/* Returns the reason why this member cannot be the survivor for that partner, or NULL. */
static const char *refuse_partner(const struct replica_group *g, const struct recovery_partner *p)
{
    unsigned position = member_position(&p->identity);
    if (g->acceptor.needs_resync)
        return "it has not finished its resync";
    if (g->acceptor.retired)
        return "it was voted out of the group";
    if (position < POSITION_FIRST_BLOCK || position > POSITION_PARITY ||
        position == member_position(&g->acceptor.identity))
        return "the other disk has no other fragments";
    return log_contains_partner(g, p) ? NULL
                                      : "its log may lack writes that the other disk has applied";
}

/* The first step of E14: checks the partner, and commits a membership with both members as voters.
 * Returns NULL, or the reason for a refusal. */
static const char *try_as_survivor(struct replica_group *g, const struct msg *m)
{
    const struct pair_recovery *p = m->u.recover_pair;
    const struct acceptor *a = &g->acceptor;

    bool is_one_of_two_voters =
        g->life == GROUP_LIVE && acceptor_is_voter(a) && a->committed.n_voters == STRIPE_BLOCKS;
    if (is_one_of_two_voters && membership_has_voter(&a->committed, &p->partner.identity)) {
        /* The request is repeated. After a restart, only a step applies the recovery's entry. */
        replica_step(g, &(struct acceptor_event){.type = ACCEPTOR_DURABLE});
        return NULL;
    }

    const char *why = refuse_partner(g, &p->partner);
    if (why || p->step == PAIR_CHECK)
        return why;
    return p->recoveries > p->partner.recoveries ? try_recovery(g, m)
                                                 : "the other disk was recovered in the meantime";
}

/* The second step of E14: the partner adopts the survivor's membership, keeps its blocks, and
 * catches up. Returns NULL, or the reason for a refusal. */
static const char *try_as_partner(struct replica_group *g, const struct membership *m)
{
    struct store *store = g->replica->store;
    struct recovery_partner own = replica_as_partner(g);

    /* The membership lists this identity only if the log is as the survivor has checked it. */
    if (!membership_has_voter(m, &own.identity) || m->label.recoveries <= own.recoveries ||
        m->slot <= own.commit.slot)
        return "its log has changed in the meantime";

    const char *why =
        store_has_room(store) ? replica_refuses_join(g) : "its log is full; try again";
    if (why)
        return why;

    if (g->life == GROUP_LIVE)
        drop_into_quarantine(g);
    behind_tell(g, BEHIND_STOP);
    g->acceptor.identity = own.identity;
    g->is_unproven = false;
    g->chosen = g->stable = 0; /* They may name slots that the recovery uses again. */
    replica_step(g, &(struct acceptor_event){.type = ACCEPTOR_JOIN, .membership = m});

    struct wal_group record = {.group = g->id,
                               .size_blocks = g->acceptor.size_blocks,
                               .membership = *m,
                               .identity = own.identity};
    store_join_group(store, &record, ++g->acceptor.seq);
    record_quarantine(g, false); /* In a damaged batch, the record above is replayed first. */
    store_checkpoint(store);

    log_warning("%s: RECOVERED by qbd recover: this replica is now one of two voters, and catches "
                "up from slot %llu; check the data",
                g->label, (unsigned long long)own.commit.slot);
    behind_tell(g, BEHIND_JOINED);
    return NULL;
}

void replica_recover_pair(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct replica_group *g = replica_find_member(s->replica, m->group);
    if (!g || !replica_is_coded(g))
        connection_send_done(s, m, ENOENT, "it has no fragments of this volume");
    else if (m->u.recover_pair->step == PAIR_JOIN)
        answer_recovery(c, g, m, try_as_partner(g, &m->u.recover_pair->membership));
    else
        answer_recovery(c, g, m, try_as_survivor(g, m));
}
