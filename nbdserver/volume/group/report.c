/* SPDX-License-Identifier: Apache-2.0 */
/* The health report of a group session, which names stalled replicas (docs/reference/health.md).
 *
 * A replica makes progress if it acknowledges each entry, and answers each probe, within
 * REPORT_STALL_NS. Probes are large messages. They find a broken path while the volume is idle,
 * before a write depends on that path. Nothing here changes what the session does; it only
 * observes. */
#include "nbdserver/volume/group/session.h"

#include <stdio.h>

#include "base/util/mark.h"

#define PROBE_INTERVAL_NS (2 * NS_PER_S)

/* ---- probes ---- */

static void probe(struct group_session *g, uint32_t i, uint64_t now)
{
    struct link_progress *p = &g->health.link[i];
    struct msg m = {.type = MSG_PROBE, .group = g->id, .target = g->link[i].member};
    replica_link_send(&g->link[i], &m);
    p->probed_ns = now;
    p->connection_is_new = false;
    if (p->unanswered_since_ns == 0)
        p->unanswered_since_ns = now;
    p->probes_unanswered++;
}

void report_heard(struct group_session *g, uint32_t i, const struct msg *m)
{
    struct link_progress *p = &g->health.link[i];
    if (m->type == MSG_PROBE_ACK) {
        p->answered_ns = io_now(g->reactor);
        p->probes_unanswered = 0;
        p->unanswered_since_ns = 0;
    } else if (p->connection_is_new) {
        probe(g, i, io_now(g->reactor));
    }
}

/* ---- progress ---- */

/* Returns the newest slot that was proposed REPORT_STALL_NS ago or earlier. */
static uint64_t overdue_slot(struct session_health *h, const struct proposer *p, uint64_t now)
{
    if (!ballot_equal(&h->ballot, &p->ballot) || p->state != PROPOSER_SERVING) {
        h->ballot = p->ballot; /* acknowledgements are counted anew under each ballot */
        h->n_marks = 0;
    }
    if (h->n_marks == 0 || now - h->mark[0].at_ns >= REPORT_INTERVAL_NS) {
        memmove(h->mark + 1, h->mark, sizeof h->mark - sizeof h->mark[0]);
        h->mark[0] = (struct slot_mark){.at_ns = now, .slot = p->next - 1};
        h->n_marks += h->n_marks < ARRAY_LEN(h->mark);
    }
    for (unsigned k = 0; k < h->n_marks; k++)
        if (now - h->mark[k].at_ns >= REPORT_STALL_NS)
            return h->mark[k].slot;
    return 0;
}

static void watch_link(struct group_session *g, uint32_t i, uint64_t overdue, uint64_t now)
{
    struct link_progress *p = &g->health.link[i];
    bool up = replica_link_is_up(&g->link[i]);
    bool due = p->connection_is_new ||
               (p->probes_unanswered == 0 && now - p->probed_ns >= PROBE_INTERVAL_NS);
    if (p->unanswered_since_ns == 0 && !up)
        p->unanswered_since_ns = now;
    if (up && due)
        probe(g, i, now);
    /* A replica that catches up from its peers says so itself. */
    const struct proposer_replica *r = &g->proposer->replica[i];
    if (r->acked >= overdue || r->needs_resync || r->stream == STREAM_BEHIND)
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
    bool silent = p->unanswered_since_ns != 0 && now - p->unanswered_since_ns >= REPORT_STALL_NS;
    if (!silent && p->lagging_since_ns == 0)
        return false;
    const char *reason = "it does not acknowledge writes";
    if (silent &&
        p->probes_unanswered > 1) /* the HELLO of a new connection came through in between */
        reason = "small messages get through and large ones do not, which points to a wrong MTU";
    else if (!replica_link_is_up(l))
        reason = l->problem[0] ? l->problem : "it is not connected";
    else if (silent)
        reason = "it is connected but does not answer";
    ret->replica = l->member;
    ret->for_ns = now - (silent ? p->unanswered_since_ns : p->lagging_since_ns);
    snprintf(ret->reason, sizeof ret->reason, "%.*s", (int)sizeof ret->reason - 1, reason);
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
        uint64_t answered_ns = g->health.link[i].answered_ns;
        n += (voters >> i & 1) && replica_link_is_up(&g->link[i]) && answered_ns != 0 &&
             io_now(g->reactor) - answered_ns < 2 * PROBE_INTERVAL_NS;
    }
    return membership_has_quorum(&g->membership, n);
}

/* ---- sending ---- */

static void send_report(struct group_session *g, uint32_t i)
{
    struct msg m = {
        .type = MSG_REPORT,
        .group = g->id,
        .target = g->link[i].member,
        .ballot = g->proposer->ballot,
        .u.report = &g->health.report,
    };
    replica_link_send(&g->link[i], &m);
}

static void send_to_all(struct group_session *g)
{
    for (uint32_t i = 0; i < g->n_links; i++)
        if (members_has_link(g, i))
            send_report(g, i);
}

void report_link_up(struct group_session *g, uint32_t i)
{
    if (g->health.report.role == 0)
        return; /* the owner of this session does not report */
    /* The probe follows the replica's first answer. Sent now, it would share a large packet with
     * the report, and a path with a wrong MTU would drop both. Sent later, it would wait behind the
     * entries that the replica has missed. */
    send_report(g, i);
    g->health.link[i].connection_is_new = true;
}

void report_send(struct group_session *g, const struct report *report)
{
    struct report *r = &g->health.report;
    uint64_t now = report->t_ns, overdue = overdue_slot(&g->health, g->proposer, now);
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
}
