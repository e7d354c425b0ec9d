/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The two requests that make a member without a vote of its group: CREATE from a manager, and
 * RECOVER from an operator (docs/internals/resync.md#10-recovery).
 *
 * Invariant: a disk has at most one copy and one witness of a group, whether live or quarantined.
 */
#include "replica/admin/create.h"

#include <errno.h>

#include "base/proto/layout.h"
#include "base/util/mark.h"
#include "replica/admin/member.h"
#include "replica/resync/behind.h"
#include "replica/server/connection.h"
#include "replica/server/level.h"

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
    if (member_is_second(&m->target) && !level_note(r, SECOND_MEMBER_LEVEL))
        return EAGAIN;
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
    if (!err && level_delays_create(s->replica, c, m, replica_create_group))
        return;
    struct msg answer = {
        .type = MSG_CREATED, .cookie = m->cookie, .group = m->group, .u.created = {.error = err}};
    if (err)
        caller_reply(c, m, answer);
    else
        replica_reply_when_durable(g ? g : create(s->replica, m), c, &answer);
}

/* ---- recovery by an operator ---- */

/* A quarantined member may have forgotten promises, so its identity must never vote again. A
 * witness that becomes a copy needs a new identity too, because the identity names the role. */
static struct uuid identity_after_recovery(const struct replica_group *g)
{
    struct uuid id = g->acceptor.identity;
    enum member_position position = id.b[MEMBER_POSITION_BYTE];
    if (group_can_become_copy(g))
        position = member_is_second(&id) ? POSITION_SECOND_COPY : POSITION_COPY;
    else if (g->life != GROUP_QUARANTINED)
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

static const char *refuse_recovery(const struct replica_group *g, const struct uuid *identity,
                                   const struct msg *m)
{
    struct acceptor renamed = g->acceptor;
    renamed.identity = *identity;
    const char *why = acceptor_may_recover(&renamed, io_now(g->replica->reactor));
    if (why)
        return why;
    why = behind_refuses_recovery(g);
    if (why)
        return why;
    if (m->u.recover.recoveries <= g->acceptor.committed.label.recoveries)
        return "it was recovered in the meantime";
    if (uuid_is_zero(&m->ballot.proposer))
        return "the request has no usable ballot";
    return store_has_room(g->replica->store) ? NULL : "its log is full; try again";
}

static void recover(struct replica_group *g, const struct msg *m)
{
    struct replica *r = g->replica;
    struct entry *e = entry_new(r->reactor->arena, ENTRY_MEMBER, 0, 0, NULL, 0);
    struct membership *alone = &e->u[0].membership;
    e->group = g->id;
    *alone = (struct membership){.n_voters = 1,
                                 .voter = {g->acceptor.identity},
                                 .label.recoveries = m->u.recover.recoveries};
    while (alone->label.token == 0)
        io_random(r->reactor, &alone->label.token, sizeof alone->label.token);
    uint64_t was = paxos_log_last(&g->acceptor.log).slot, lost = g->acceptor.n_lost;
    struct acceptor_event ev = {
        .type = ACCEPTOR_RECOVER, .entries = &e, .n_entries = 1, .proposer = m->ballot.proposer};
    replica_step(g, &ev);
    assert(acceptor_is_voter(&g->acceptor) || g->acceptor.has_uncommitted);
    /* A recovery uses slots again, so earlier announcements about them are void (T12). */
    g->chosen = g->stable = 0;
    log_warning("%s: RECOVERED by qbd recover: this replica is now the only voter, at slot %llu "
                "(its log ended at slot %llu and had %llu lost entries); writes that only other "
                "replicas had acknowledged are lost; check the data",
                g->label, (unsigned long long)e->slot, (unsigned long long)was,
                (unsigned long long)lost);
    entry_unref(e);
}

void replica_recover_group(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct replica_group *g = replica_find_member(s->replica, m->group);
    struct replica_group *second = replica_find_member(s->replica, member_sibling_key(m->group));
    if (!g || (second && replica_is_witness(g)))
        g = second;
    if (!g) {
        connection_send_done(s, m, ENOENT, "it has no data of this volume");
        return;
    }
    struct uuid identity = identity_after_recovery(g);
    const char *why = refuse_recovery(g, &identity, m);
    if (why) {
        connection_send_done(s, m, EPERM, why);
        return;
    }
    if (replica_is_witness(g) && g->life != GROUP_QUARANTINED)
        record_quarantine(g, true);
    g->acceptor.identity = identity;
    behind_tell(g, BEHIND_STOP);
    recover(g, m);
    /* This record comes last, so that an interrupted recovery leaves the member quarantined. */
    if (g->life == GROUP_QUARANTINED)
        record_quarantine(g, false);
    behind_tell(g, BEHIND_RECOVERED);
    replica_reply_when_durable(
        g, c, &(struct msg){.type = MSG_DONE, .cookie = m->cookie, .group = g->id});
}
