/* SPDX-License-Identifier: Apache-2.0 */
/* See proof.h. */
#include "replica/server/proof.h"

#include <stdio.h>

#include "base/process/shell.h"
#include "base/proto/stamp.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/resync/behind.h"
#include "replica/server/stamps.h"
#include "replica/shard/problem.h"

#define ROUND_NS (500 * NS_PER_MS)
#define PROOF_LEVEL 3u /* A peer below this format level would close the connection. */

struct proof_rounds {
    struct replica *replica;
    struct timer timer; /* It runs while the shard is not proven. */
};

/* ---- the rule ---- */

static bool is_other_voter(const struct replica_group *g, const struct contact *c)
{
    return contact_votes(g, c) && contact_may_help(g, c);
}

static bool log_reaches(const struct replica_group *g, const struct log_pos *pos)
{
    struct log_pos last = paxos_log_last(&g->acceptor.log);
    return log_pos_compare(&last, pos) >= 0;
}

/* Returns true if the member cannot lack an entry that was chosen with its vote. */
static bool is_current(const struct replica_group *g)
{
    const struct acceptor *a = &g->acceptor;
    const struct membership *voters = &a->committed;

    /* With one or two voters, each quorum has all logs, so the member never replaces another. */
    if (acceptor_is_voter(a) && !a->has_uncommitted && !membership_has_quorum_without(voters, 1))
        return true;

    unsigned n_with_log = 0, n_with_commit = 0, n_waiting = 1;
    contacts_for_each(c, g) {
        if (!is_other_voter(g, c) || !c->proof.has_answered)
            continue;
        n_with_log += log_reaches(g, &c->proof.last);
        n_with_commit += log_reaches(g, &c->proof.commit);
        n_waiting += c->proof.is_unproven;
    }

    /* Only a holder delivers entries that are not committed, and it needs a quorum that does not
     * wait. Without one, the stamps and the committed entries must be enough. */
    bool can_have_holder = membership_has_quorum_without(voters, n_waiting);
    unsigned n_proofs = can_have_holder || !acceptor_is_voter(a) ? n_with_log : n_with_commit;

    /* Each quorum that the member was part of must include one of these voters. */
    return !membership_has_quorum_without(voters, n_proofs);
}

static void end_wait(struct replica_group *g)
{
    g->is_unproven = false;
    changes_watch(g);
}

/* ---- asking ---- */

static void ask_voters(struct replica_group *g)
{
    contacts_for_each(c, g) {
        if (!is_other_voter(g, c))
            continue;

        struct peer *p = peer_at(c->first, g->id);
        struct msg ask = {.type = MSG_PROOF, .group = g->id, .target = c->member};
        if (!peer_is_up(p))
            peer_want(p);
        else if (p->dialer.level_max >= PROOF_LEVEL && !peer_is_congested(p))
            dialer_send(&p->dialer, &ask);
    }
}

static void on_round(struct timer *t)
{
    struct replica *r = container_of(t, struct proof_rounds, timer)->replica;
    bool waits = false;
    if (stamps_have_failed(r))
        return;

    list_for_each(l, &r->groups->live) {
        struct replica_group *g = container_of(l, struct replica_group, link);
        if (!g->is_unproven)
            continue;

        contacts_update(g);
        if (is_current(g))
            end_wait(g);
        else
            ask_voters(g);
        waits |= g->is_unproven;
    }

    if (waits) {
        timer_set(r->reactor, t, io_now(r->reactor) + ROUND_NS);
        return;
    }

    log_info("shard %u no longer waits for proof that its files are current", r->shard);
    store_set_proven(r->store);
}

static void take_reply(struct replica_group *g, const struct peer *p,
                       const struct wire_proof_reply *reply)
{
    struct contact *c = g && g->is_unproven ? contact_of(g, p) : NULL;
    if (!c)
        return;

    /* The member has not voted since the first reply, so later entries do not matter. It could
     * never reach the end of a busy log. */
    if (!c->proof.has_answered)
        c->proof = (struct contact_proof){.last = reply->last, .commit = reply->commit};
    c->proof.has_answered = true;
    c->proof.is_unproven = reply->is_unproven;

    if (is_current(g)) {
        MARK("proof: the other voters have proven a copy");
        end_wait(g);
    } else if (is_other_voter(g, c) && !log_reaches(g, &reply->commit)) {
        MARK("proof: a copy catches up first");
        behind_lacks(g, &reply->commit);
    }
}

void proof_on_reply(struct replica *r, const struct peer *p, const struct msg *m)
{
    if (!stamps_check(r, p->node.name, &m->u.proof_reply.stamp))
        return;

    /* This disk may have two members of the group (T20). */
    take_reply(replica_find_group(r, m->group), p, &m->u.proof_reply);
    take_reply(replica_find_group(r, member_sibling_key(m->group)), p, &m->u.proof_reply);
}

/* ---- requests ---- */

void proof_serve(struct caller *c, const struct msg *m)
{
    const struct replica_group *g = connection_admit(connection_of_caller(c), m);
    if (!g)
        return;

    struct wire_proof_reply reply = {.last = paxos_log_last(&g->acceptor.log),
                                     .commit = acceptor_commit_pos(&g->acceptor),
                                     .is_unproven = g->is_unproven};

    const struct peer_stamps *saved = store_peer_stamps(g->replica->store, g->id);
    for (const struct peer_stamp *p = saved->peer; p < saved->peer + MEMBERS_MAX; p++)
        if (uuid_same_disk(&p->member, &c->identity) && stamp_is_newer(&p->stamp, &reply.stamp))
            reply.stamp = p->stamp;

    caller_reply(c, m, (struct msg){.type = MSG_PROOF_REPLY, .u.proof_reply = reply});
}

void proof_serve_trust(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct replica *r = s->replica;

    if (store_is_unproven(r->store)) {
        log_warning("an operator has declared the copied files of shard %u current", r->shard);
        list_for_each(l, &r->groups->live)
            end_wait(container_of(l, struct replica_group, link));
        timer_cancel(r->reactor, &r->proof->timer);
        store_set_proven(r->store);
    }

    connection_send_done(s, m, 0, "");
}

/* ---- reporting ---- */

/* Returns the disk of a voter that has not answered, or NULL. */
static const char *find_silent_voter(const struct replica_group *g)
{
    contacts_for_each(c, g) {
        if (is_other_voter(g, c) && !c->proof.has_answered)
            return c->first->node.name;
    }
    return NULL;
}

void proof_report(const struct replica *r, json_t *problems)
{
    const char *silent = NULL;
    unsigned n = 0;
    if (!store_is_unproven(r->store))
        return;

    list_for_each(l, &r->groups->live) {
        const struct replica_group *g = container_of(l, struct replica_group, link);
        n += g->is_unproven;
        if (g->is_unproven && !silent)
            silent = find_silent_voter(g);
    }
    if (n == 0)
        return;

    char advice[1024];
    snprintf(
        advice, sizeof advice,
        "Start the other disks of its volumes, with this version of qbd. If one is lost for "
        "good, and this disk was not copied or has not run since the copy, run `%.768s` on its "
        "host. With an older copy, that loses acknowledged writes.",
        shell_command("qbd disk adopt --trust-copy %s", r->drive.directory).s);
    problem_add(problems, "disk_copied", advice,
                "its files were copied or restored, or their owner, mode or label was changed, so "
                "its replicas do not vote until other disks have confirmed that they are current; "
                "it waits for %s",
                silent ? silent : "their newest writes");
}

/* ---- lifecycle ---- */

void proof_init(struct replica *r)
{
    r->proof = must_calloc(1, sizeof *r->proof);
    *r->proof = (struct proof_rounds){.replica = r, .timer.fn = on_round};
}

void proof_start(struct replica *r)
{
    if (!store_is_unproven(r->store))
        return;

    log_warning(
        "the files of shard %u were copied or restored, or their owner, mode or label was "
        "changed; its replicas vote when the other voters have confirmed that they are current",
        r->shard);
    list_for_each(l, &r->groups->live)
        container_of(l, struct replica_group, link)->is_unproven = true;
    timer_set(r->reactor, &r->proof->timer, io_now(r->reactor));
}

void proof_peer_is_up(struct replica *r)
{
    /* The short delay lets one round serve all connections that open together. */
    uint64_t soon_ns = io_now(r->reactor) + ROUND_NS / 16;
    if (r->proof->timer.heap_index != 0 && soon_ns < r->proof->timer.at_ns)
        timer_set(r->reactor, &r->proof->timer, soon_ns);
}

void proof_stop(struct replica *r)
{
    timer_cancel(r->reactor, &r->proof->timer);
}
