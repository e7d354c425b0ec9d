/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The health report of a group session, which names stalled replicas (docs/reference/health.md).
 *
 * A replica makes progress if it acknowledges each entry, and answers each probe, within
 * REPORT_STALL_NS. This file only observes the session, and does not influence it.
 */
#include "nbdserver/volume/group/session.h"

#include <stdio.h>

#include "base/util/mark.h"
#include "base/util/text.h"

/* ---- progress ---- */

/* Records the state of the log once in each interval. Returns its state of REPORT_STALL_NS ago or
 * earlier, or zeroes if the records do not reach back that far. */
static struct slot_mark overdue_slots(struct session_health *h, const struct proposer *p,
                                      uint64_t now)
{
    if (!ballot_equal(&h->ballot, &p->ballot) || p->state != PROPOSER_SERVING) {
        h->ballot = p->ballot; /* Acknowledgements are counted anew under each ballot. */
        h->n_marks = 0;
    }

    if (h->n_marks == 0 || now - h->mark[0].at_ns >= REPORT_INTERVAL_NS) {
        memmove(h->mark + 1, h->mark, sizeof h->mark - sizeof h->mark[0]);
        h->mark[0] = (struct slot_mark){.at_ns = now, .slot = p->next - 1, .chosen = p->chosen};
        h->n_marks += h->n_marks < ARRAY_LEN(h->mark);
    }

    for (unsigned k = 0; k < h->n_marks; k++)
        if (now - h->mark[k].at_ns >= REPORT_STALL_NS)
            return h->mark[k];
    return (struct slot_mark){0};
}

/* A replica whose next entry has not left this host is not at fault, as long as it answers.
 * Neither is a replica whose entries or answers move slowly through the network. */
static void note_progress(struct group_session *g, uint32_t i, uint64_t now)
{
    struct link_progress *p = &g->health.link[i];
    const struct proposer_replica *r = &g->proposer->replica[i];
    bool awaits_turn = replica_link_waits_for_network(&g->link[i]) && r->received + 1 == r->next &&
                       g->link[i].n_beats == 0;

    if (r->received > p->received || awaits_turn)
        p->advanced_ns = now;
    if (replica_link_is_up(&g->link[i]) && shard_connection_delay_ns(g->link[i].connection) > 0)
        p->advanced_ns = now;

    p->received = r->received;
}

static bool is_advancing(const struct group_session *g, uint32_t i, uint64_t now)
{
    /* The limit is below REPORT_STALL_NS. When a volume that stands still is reported, its replicas
     * must no longer count as advancing. */
    return now < g->health.link[i].advanced_ns + REPORT_STALL_NS - 2 * REPORT_INTERVAL_NS;
}

/* Updates the times since which the link has been down, and since which its replica has lagged. */
static void watch_link(struct group_session *g, uint32_t i, struct slot_mark overdue, uint64_t now)
{
    struct link_progress *p = &g->health.link[i];
    const struct replica_link *l = &g->link[i];
    /* A link that is refused again and again is up for a moment each time. */
    if (replica_link_is_up(l) && now - l->up_ns >= REPORT_INTERVAL_NS / 2)
        p->down_since_ns = 0;
    else if (p->down_since_ns == 0)
        p->down_since_ns = now;

    note_progress(g, i, now);

    /* Under overload all replicas are late, so one that advances is compared with the majority. A
     * replica that catches up from its peers says so itself. */
    const struct proposer_replica *r = &g->proposer->replica[i];
    uint64_t due_slot = is_advancing(g, i, now) ? overdue.chosen : overdue.slot;
    if (r->acked >= due_slot || r->needs_resync || r->stream == STREAM_BEHIND)
        p->lagging_since_ns = 0;
    else if (p->lagging_since_ns == 0)
        p->lagging_since_ns = now - REPORT_STALL_NS;
}

/* Returns false if the link's replica makes progress. */
static bool describe_stall(const struct group_session *g, uint32_t i, uint64_t now,
                           struct report_stall *ret)
{
    const struct replica_link *l = &g->link[i];
    const struct link_progress *p = &g->health.link[i];
    const struct probes *probes = &l->connection->probes;

    /* The probes of a saturated connection are only late, so they show no silence. */
    uint64_t silent_ns = shard_connection_delay_ns(l->connection) ? 0 : probes->unanswered_since_ns;
    if (silent_ns == 0 && !replica_link_is_up(l))
        silent_ns = p->down_since_ns;
    bool silent = silent_ns != 0 && now >= silent_ns + REPORT_STALL_NS;
    if (!silent && p->lagging_since_ns == 0)
        return false;

    /* A second unanswered probe means that the small HELLO of a new connection has come through. */
    const char *reason = "it does not acknowledge writes";
    if (silent && probes->n_unanswered > 1)
        reason = "small messages get through and large ones do not, which points to a wrong MTU";
    else if (!replica_link_is_up(l))
        reason = l->problem[0] ? l->problem : "it is not connected";
    else if (silent)
        reason = "it is connected but does not answer";
    else if (is_advancing(g, i, now))
        reason = replica_link_waits_for_network(l) ? "the network to it is saturated"
                                                   : "its disk is slower than the writes";

    ret->replica = l->member;
    ret->for_ns = now - (silent ? silent_ns : p->lagging_since_ns);
    TEXT_SET_SENTENCE(ret->reason, reason);
    MARK("report: a replica makes no progress");
    return true;
}

static bool is_voter(const struct group_session *g, uint32_t i)
{
    const struct proposer *p = g->proposer;
    const struct uuid *id = &g->link[i].member;
    if (!p->has_membership)
        return membership_has_voter(&g->membership, id);
    return membership_has_voter(&p->committed, id) ||
           (p->has_uncommitted && membership_has_voter(&p->uncommitted, id));
}

bool report_reaches_majority(const struct group_session *g)
{
    uint32_t voters = members_voter_links(g) & ~g->unknown_at;
    unsigned n = 0;
    for (uint32_t i = 0; i < g->n_links; i++) {
        if (!(voters >> i & 1) || !replica_link_is_up(&g->link[i]) || !g->observer.link[i].greeted)
            continue;

        /* Probes are large messages, so a recent answer shows that blocks can pass too. */
        const struct shard_connection *c = g->link[i].connection;
        uint64_t answered_ns = max_u64(c->probes.answered_ns, c->saturated_ns);
        n += answered_ns != 0 && io_now(g->reactor) - answered_ns < 2 * PROBE_INTERVAL_NS;
    }

    return membership_has_quorum(&g->membership, n);
}

bool report_network_is_saturated(const struct group_session *g)
{
    for (const struct replica_link *l = g->link; l < g->link + g->n_links; l++)
        if (replica_link_is_up(l) && shard_connection_delay_ns(l->connection) > 0)
            return true;
    return false;
}

bool report_names_bottleneck(const struct group_session *g, char *text, size_t cap)
{
    const struct proposer *p = g->proposer;
    uint32_t voters = members_voter_links(g), n_working = 0, next = SESSION_LINKS_MAX;

    /* Count the voters that work. The next slot waits for `next`, which has come furthest among
     * those that have not acknowledged it. */
    for (uint32_t i = 0; i < g->n_links; i++) {
        bool is_ahead = p->replica[i].acked > p->chosen;
        if (!(voters >> i & 1) || !(is_ahead || is_advancing(g, i, io_now(g->reactor))))
            continue;
        n_working++;
        if (!is_ahead &&
            (next == SESSION_LINKS_MAX || p->replica[i].acked > p->replica[next].acked))
            next = i;
    }

    if (next == SESSION_LINKS_MAX || !membership_has_quorum(&g->membership, n_working))
        return false;

    /* A link that has just had its turn does not wait, although the network is the limit. */
    bool is_network = replica_link_waits_for_network(&g->link[next]) ||
                      (g->env->pool->network_is_limit && !p->replica[next].waits_for_window);
    snprintf(text, cap, "writes proceed, but the %s %s is saturated",
             is_network ? "network to" : "disk", g->link[next].name);
    return true;
}

/* ---- sending ---- */

/* Sends the newest report to one member, if its link is open. */
static void send_report(struct group_session *g, uint32_t i)
{
    struct link_progress *p = &g->health.link[i];
    if (g->link[i].number == 0)
        return;

    const struct conn *conn = g->link[i].connection->dialer.wire.conn;
    uint64_t now = io_now(g->reactor);
    struct msg m = {
        .type = MSG_REPORT,
        .group = g->id,
        .target = g->link[i].member,
        .ballot = {.counter = g->proposer->ballot.counter, .proposer = g->proposer_id},
        .u.report = &g->health.report,
    };

    /* A report that waits behind blocks would make this front end look silent, so the beat
     * connection gets a copy (F16). */
    const struct replica_link *l = &g->link[i];
    if (now < l->copies.sent_ns + REPORT_INTERVAL_NS ||
        shard_connection_delay_ns(l->connection) > 0)
        beat_connection_send(l->connection->beats, &m);

    /* A periodic report would only fill the queue while the previous one is unsent. A report that
     * follows another at once has news, and so does the last report. */
    bool previous_is_unsent =
        conn->queued_bytes < p->report_end + conn_unsent(conn) && p->report_end != 0;
    bool is_periodic =
        now - p->reported_ns > REPORT_INTERVAL_NS / 2 && g->health.report.role != REPORT_STOPPED;
    if (previous_is_unsent && is_periodic)
        return;

    replica_link_send(&g->link[i], &m);
    p->reported_ns = now;
    p->report_end = conn->queued_bytes;
}

static void send_to_all(struct group_session *g)
{
    for (uint32_t i = 0; i < g->n_links; i++)
        if (members_has_link(g, i))
            send_report(g, i);
}

void report_link_up(struct group_session *g, uint32_t i)
{
    g->health.link[i].report_end = 0;
    if (g->health.report.role != 0) /* Some owners do not report. */
        send_report(g, i);
}

void report_send(struct group_session *g, const struct report *report)
{
    struct report *r = &g->health.report;
    uint64_t now = report->t_ns;
    struct slot_mark overdue = overdue_slots(&g->health, g->proposer, now);
    *r = *report;

    for (uint32_t i = 0; i < g->n_links; i++) {
        if (!members_has_link(g, i))
            continue;
        watch_link(g, i, overdue, now);
        if (r->n_stalls < MEMBERS_MAX && is_voter(g, i))
            r->n_stalls += describe_stall(g, i, now, &r->stall[r->n_stalls]);
    }

    send_to_all(g);
}

void report_stopped(struct group_session *g)
{
    struct report *r = &g->health.report;
    if (r->role == 0)
        return;
    *r = (struct report){
        .t_ns = io_now(g->reactor), .role = REPORT_STOPPED, .n_clients = r->n_clients};
    send_to_all(g);
    r->role = 0;
}
