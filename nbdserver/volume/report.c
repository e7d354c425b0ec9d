/* SPDX-License-Identifier: Apache-2.0 */
/* The health report of a volume session: which replicas make no progress, and why requests wait
 * (docs/reference/health.md).
 *
 * A replica makes progress if it acknowledges each entry, and answers each probe, within
 * REPORT_STALL_NS. Probes are large messages. They find a broken path while the volume is idle,
 * before a write depends on that path. Nothing here changes what the session does; it only
 * observes. */
#include "nbdserver/volume/volume_internal.h"

#include <stdio.h>

#include "base/util/mark.h"

#define PROBE_INTERVAL_NS (2 * NS_PER_S)

/* ---- probes ---- */

static void probe(struct volume *v, uint32_t i, uint64_t now)
{
    struct link_progress *p = &v->health.link[i];
    struct msg m = {.type = MSG_PROBE, .group = v->group[0].id, .target = v->link[i].member};
    replica_link_send(&v->link[i], &m);
    p->probed_ns = now;
    p->connection_is_new = false;
    if (p->unanswered_since_ns == 0)
        p->unanswered_since_ns = now;
    p->probes_unanswered++;
}

void report_heard(struct volume *v, uint32_t i, const struct msg *m)
{
    struct link_progress *p = &v->health.link[i];
    if (m->type == MSG_PROBE_ACK) {
        p->answered_ns = io_now(v->reactor);
        p->probes_unanswered = 0;
        p->unanswered_since_ns = 0;
    } else if (p->connection_is_new) {
        probe(v, i, io_now(v->reactor));
    }
}

/* ---- progress ---- */

/* Returns the newest slot that was proposed REPORT_STALL_NS ago or earlier. */
static uint64_t overdue_slot(struct volume_health *h, const struct proposer *p, uint64_t now)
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

static void watch_link(struct volume *v, uint32_t i, uint64_t overdue, uint64_t now)
{
    struct link_progress *p = &v->health.link[i];
    bool up = replica_link_is_up(&v->link[i]);
    bool due = p->connection_is_new ||
               (p->probes_unanswered == 0 && now - p->probed_ns >= PROBE_INTERVAL_NS);
    if (p->unanswered_since_ns == 0 && !up)
        p->unanswered_since_ns = now;
    if (up && due)
        probe(v, i, now);
    /* A replica that catches up from its peers says so itself. */
    const struct proposer_replica *r = &v->group[0].proposer->replica[i];
    if (r->acked >= overdue || r->needs_resync || r->stream == STREAM_BEHIND)
        p->lagging_since_ns = 0;
    else if (p->lagging_since_ns == 0)
        p->lagging_since_ns = now - REPORT_STALL_NS;
}

/* Returns false if the link's replica makes progress. */
static bool describe_stall(const struct volume *v, uint32_t i, uint64_t now,
                           struct report_stall *ret)
{
    const struct replica_link *l = &v->link[i];
    const struct link_progress *p = &v->health.link[i];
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

static bool is_voter(const struct volume *v, uint32_t i)
{
    const struct proposer *p = v->group[0].proposer;
    const struct uuid *id = &v->link[i].member;
    if (!p->has_membership)
        return membership_has_voter(&v->membership, id);
    return membership_has_voter(&p->committed, id) ||
           (p->has_uncommitted && membership_has_voter(&p->uncommitted, id));
}

bool volume_reaches_majority(const struct volume *v)
{
    uint32_t voters = members_voter_links(v) & ~v->unknown_at;
    unsigned n = 0;
    for (uint32_t i = 0; i < v->n_links; i++) {
        uint64_t answered_ns = v->health.link[i].answered_ns;
        n += (voters >> i & 1) && replica_link_is_up(&v->link[i]) && answered_ns != 0 &&
             io_now(v->reactor) - answered_ns < 2 * PROBE_INTERVAL_NS;
    }
    return membership_has_quorum(&v->membership, n);
}

/* ---- causes ---- */

static const char *failure_cause(int error)
{
    switch (error) {
    case ENOSPC:
        return "no majority of the replicas has free space";
    case EIO:
        return "no replica has an intact copy of a block, or the replicas did not answer within "
               "--fail-after";
    default:
        return "the front end is out of memory";
    }
}

static const char *wait_cause(const struct volume *v, const struct volume_clients *c)
{
    const struct volume_group *g = &v->group[0];
    if (list_empty(&v->requests))
        return c->waits_for_memory ? "other clients are using all of the front end's request memory"
                                   : "the front end is busy";
    struct export_request *oldest = container_of(v->requests.next, struct export_request, link);
    if (request_reads_in_vain(oldest))
        return "no reachable replica has an intact copy of a requested block";
    if (oldest->op == EXPORT_READ || oldest->op == EXPORT_BLOCK_STATUS ||
        oldest->op == EXPORT_CACHE)
        return "the replicas do not answer reads";
    if (!list_empty(&g->inflight))
        return "no majority of the replicas acknowledges writes";
    return list_empty(&g->queue) ? "the replicas do not answer reads"
                                 : "no majority of the replicas has room for new writes";
}

static enum report_role role_of(const struct volume *v)
{
    if (v->export.attached && v->has_majority)
        return REPORT_SERVING;
    return v->export.refused ? REPORT_STANDBY : REPORT_WAITING;
}

static void describe_clients(const struct volume *v, const struct volume_clients *c, uint64_t now,
                             struct report *ret)
{
    const char *cause = "";
    ret->n_clients = c->n_connected;
    ret->waiting_ns = c->oldest_ns != 0 && now > c->oldest_ns ? now - c->oldest_ns : 0;
    ret->error =
        c->failed_ns != 0 && now - c->failed_ns < REPORT_FAILURE_NS ? (uint32_t)c->error : 0;
    ret->accept_error = (uint32_t)c->accept_error;
    /* A relay does not update its copy of the state while the session stays attached, as it does
     * when it loses its majority. */
    if (ret->role != REPORT_SERVING)
        cause = v->export.attached ? v->export.state : c->export->state;
    else if (ret->waiting_ns >= REPORT_STALL_NS)
        cause = wait_cause(v, c);
    else if (ret->error)
        cause = failure_cause(c->error);
    snprintf(ret->cause, sizeof ret->cause, "%.*s", (int)sizeof ret->cause - 1, cause);
}

/* ---- sending ---- */

static void send_report(struct volume *v, uint32_t i)
{
    struct msg m = {
        .type = MSG_REPORT,
        .group = v->group[0].id,
        .target = v->link[i].member,
        .ballot = v->group[0].proposer->ballot,
        .u.report = &v->health.report,
    };
    replica_link_send(&v->link[i], &m);
}

static void send_to_all(struct volume *v)
{
    for (uint32_t i = 0; i < v->n_links; i++)
        if (volume_has_link(v, i))
            send_report(v, i);
}

void report_link_up(struct volume *v, uint32_t i)
{
    if (v->health.report.role == 0)
        return; /* the owner of this session does not report */
    /* The probe follows the replica's first answer. Sent now, it would share a large packet with
     * the report, and a path with a wrong MTU would drop both. Sent later, it would wait behind the
     * entries that the replica has missed. */
    send_report(v, i);
    v->health.link[i].connection_is_new = true;
}

void volume_report(struct volume *v, const struct volume_clients *clients)
{
    struct report *r = &v->health.report;
    uint64_t now = io_now(v->reactor),
             overdue = overdue_slot(&v->health, v->group[0].proposer, now);
    *r = (struct report){.t_ns = now, .role = role_of(v)};
    describe_clients(v, clients, now, r);
    for (uint32_t i = 0; i < v->n_links; i++) {
        if (!volume_has_link(v, i))
            continue;
        watch_link(v, i, overdue, now);
        if (r->n_stalls < MEMBERS_MAX && is_voter(v, i))
            r->n_stalls += describe_stall(v, i, now, &r->stall[r->n_stalls]);
    }
    send_to_all(v);
}

const struct report *volume_last_report(const struct volume *v)
{
    return &v->health.report;
}

void report_stopped(struct volume *v)
{
    struct report *r = &v->health.report;
    if (r->role == 0)
        return;
    *r = (struct report){
        .t_ns = io_now(v->reactor), .role = REPORT_STOPPED, .n_clients = r->n_clients};
    send_to_all(v);
}
