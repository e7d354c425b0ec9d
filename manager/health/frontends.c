/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the problems of front ends, from their own status and from the reports that they send to
 * the members of their volumes (base/proto/report.h). */
#include "manager/health/health_internal.h"

#include <errno.h>

#include "base/proto/client_list.h"

#define STALL_MS ((int64_t)(REPORT_STALL_NS / NS_PER_MS))

static const char fix_others[] =
    "Fix the other problems first. If there are none, read the front end's log.";
static const char fix_or_limit[] =
    "Fix the other problems first. If a network or a disk is saturated, see `qbd top`, "
    "and " DO_LIMIT_BANDWIDTH " to limit a volume. Otherwise read the front end's log.";

/* ---- reports ---- */

static bool is_live(const struct relayed_report *report)
{
    return report->connected && report->age_ms < (int64_t)(REPORT_FRESH_NS / NS_PER_MS) &&
           report->role != REPORT_STOPPED;
}

const struct reported_stall *health_report_stall(const struct relayed_report *report,
                                                 const struct copy *c)
{
    for (size_t i = 0; report && i < report->n_stalls; i++)
        if (uuid_equal(&report->stalls[i].replica, c->identity))
            return &report->stalls[i];
    return NULL;
}

/* Reports under one name come from one front end and its predecessors, unless two different
 * processes are both live. */
static bool is_same_frontend(const struct relayed_report *a, const struct relayed_report *b)
{
    return strcmp(a->name, b->name) == 0 &&
           (!is_live(a) || !is_live(b) || a->process == b->process);
}

static bool is_waiting(const struct relayed_report *report)
{
    return is_live(report) && report->role == REPORT_WAITING;
}

/* Returns true if the front end has only just begun to wait, as it does when it opens a volume. A
 * member restarts its timer after each reconnection, so the reports of all members must agree. */
static bool is_opening(const struct verdict *v, const struct relayed_report *report)
{
    for (const struct copy *c = v->copy; c < v->copy + v->n_copies; c++)
        for (size_t k = 0; k < c->detail->n_reports; k++) {
            const struct relayed_report *seen = &c->detail->reports[k];

            /* A stall can be older than the opening, because volumes share their connections. */
            unsigned n_answering = v->n_voters - (unsigned)min_u64(seen->n_stalls, v->n_voters);
            bool lacks_majority = !membership_is_majority(v->n_voters, n_answering);
            bool has_lasted = !seen->role_is_new || lacks_majority;
            if (is_same_frontend(seen, report) && is_waiting(seen) && has_lasted)
                return false;
        }

    return is_waiting(report);
}

static bool is_better(const struct relayed_report *a, const struct relayed_report *b)
{
    return is_live(a) != is_live(b) ? is_live(a) : a->age_ms < b->age_ms;
}

static bool is_later(const struct relayed_report *a, const struct relayed_report *b)
{
    return !b || a->counter > b->counter;
}

/* Keeps the best report of each front end: a live report, or else the newest. */
static void take_report(struct verdict *v, const struct relayed_report *report)
{
    unsigned k = 0;
    while (k < v->n_reports && !is_same_frontend(v->report[k], report))
        k++;

    if (k < v->n_reports && is_better(report, v->report[k]))
        v->report[k] = report;
    else if (k == v->n_reports && k < VERDICT_REPORTS_MAX)
        v->report[v->n_reports++] = report;
}

void verdict_take_reports(struct verdict *v)
{
    for (const struct copy *c = v->copy; c < v->copy + v->n_copies; c++)
        for (size_t k = 0; k < c->detail->n_reports; k++)
            take_report(v, &c->detail->reports[k]);

    /* If several front ends say that they serve, the highest ballot counter wins. */
    for (unsigned i = 0; i < v->n_reports; i++)
        if (is_live(v->report[i]) && v->report[i]->role == REPORT_SERVING &&
            is_later(v->report[i], v->serving))
            v->serving = v->report[i];
}

/* Returns a mask of the voters that answer the holder. The rows of the leased members have it,
 * which matters because the reports are only fetched if there is a problem. */
static uint32_t voters_heard(const struct verdict *v)
{
    uint32_t heard = 0;
    for (const struct copy *c = v->copy; c < v->copy + v->n_voters; c++)
        if (inventory_member_works(c->member) && c->member->row.leased &&
            c->member->row.membership.slot == v->group->membership.slot)
            heard |= c->member->row.voters_heard;
    return heard;
}

bool verdict_holder_hears(const struct verdict *v, const struct copy *c, uint64_t now_ns)
{
    if (v->serving)
        return !health_report_stall(v->serving, c);

    if (v->index == 0 || voters_heard(v))
        return voters_heard(v) >> (c - v->copy) & 1;

    /* A further group may be closed while its volume is served. Other groups may then show that a
     * holder hears the disk. */
    return c->disk->holder_heard_ns != 0 && now_ns - c->disk->holder_heard_ns < REPORT_FRESH_NS;
}

/* ---- problems ---- */

static void check_accepting(const char *name, int error, struct problems *p)
{
    if (error == EUSERS)
        problems_add(p, HEALTH_ERROR, "clients_refused", name,
                     "Close connections that are not needed, or move clients to another front end.",
                     "it refuses new clients: it has too many connections");
    else if (error)
        problems_add(
            p, HEALTH_ERROR, "clients_refused", name,
            "Raise the limit that its log names, or close connections that are not needed.",
            "it cannot accept connections, so new clients wait or fail: %s", strerror(error));
}

void health_check_frontend(const struct inventory_node *n, struct problems *p)
{
    const struct reported_outage *lookups = n->status.lookups;
    check_accepting(n->node.name, n->status.accept_error, p);
    problems_add_bad_key(p, n->node.name, n->status.bad_key);

    for (size_t i = 0; i < n->status.n_lookups; i++)
        if (lookups[i].waiting_ms >= STALL_MS)
            problems_add(p, HEALTH_ERROR, "requests_wait", n->node.name, fix_others,
                         "a client has waited for %s for %" PRId64 " s: %s", lookups[i].volume,
                         lookups[i].waiting_ms / 1000, lookups[i].cause);
}

static bool is_served(const struct verdict *v)
{
    return v->serving || voters_heard(v) ||
           membership_has_quorum(&v->group->membership, v->n_leases);
}

/* Adds the problems that a live front end reports about this volume. */
static void check_live(const struct verdict *v, const struct relayed_report *report,
                       struct problems *p)
{
    const char *name = report->name, *cause = report->cause;
    enum health_level level = p->volume_level;
    if (report->waiting_ms >= STALL_MS)
        problems_add(p, HEALTH_ERROR, "requests_wait", name, fix_or_limit,
                     "requests have waited for %" PRId64 " s: %s", report->waiting_ms / 1000,
                     cause);
    else if (report->error)
        problems_add(p, HEALTH_ERROR, "requests_fail", name, fix_others, "requests fail (%s): %s",
                     strerror(report->error), cause);
    else if (report->role == REPORT_WAITING && !is_opening(v, report))
        problems_add(p, v->serving || voters_heard(v) ? HEALTH_WARNING : HEALTH_ERROR,
                     "frontend_waiting", name, fix_others, "it cannot serve: %s", cause);

    if (report->error == ENOSPC && report->waiting_ms < STALL_MS)
        problems_keep_available(p, level);

    check_accepting(name, report->accept_error, p);
}

const struct inventory_node *health_find_frontend(const struct health_input *in, const char *name)
{
    const struct inventory_nodes *all = &in->inventory->frontends;
    const struct inventory_node *found = NULL;
    for (uint32_t i = 0; i < all->n; i++)
        if (strcmp(all->at[i]->node.name, name) == 0 && (!found || inventory_is_removed(found)))
            found = all->at[i];
    return found;
}

/* Returns true if the front end has answered, and so would itself say that clients wait there. */
static bool has_status(const struct inventory_node *n)
{
    return n && n->status.json && !n->status.bad_key;
}

/*
 * The report of a release can be lost. A front end that still wanted the volume after this long
 * would list an outage.
 */
static bool has_released(const struct inventory_node *n, const struct relayed_report *report)
{
    return n->status.n_volumes_open == 0 ||
           (report->age_ms > 4 * STALL_MS && n->status.n_outages == 0 &&
            n->status.n_missing_threads == 0);
}

static bool is_forgotten(const struct relayed_report *report)
{
    return report->age_ms > (int64_t)(REPORT_FORGET_NS / NS_PER_MS);
}

/* A holder keeps a volume open for a while after its last client. If it is still connected, it may
 * only be paused, and may have got a client just after its last report. The connections of a dead
 * host stay open for minutes, so they show nothing. */
static bool has_left_idle(const struct health_input *in, const struct relayed_report *report)
{
    if (report->role != REPORT_SERVING || report->n_clients > 0 || report->waiting_ms > 0)
        return false;

    const struct inventory_node *n = health_find_frontend(in, report->name);
    return !report->connected || is_forgotten(report) ||
           (n && health_host_is_down(in, n->node.host));
}

bool health_report_is_obsolete(const struct health_input *in, const struct relayed_report *report)
{
    if (is_live(report))
        return false;

    const struct inventory_node *n = health_find_frontend(in, report->name);
    if (is_forgotten(report) || has_left_idle(in, report) || (n && inventory_is_removed(n)))
        return true;

    if (report->role == REPORT_STOPPED)
        return report->n_clients == 0 || (n && n->up);

    /* A front end that has restarted since the report opens the volume again when a client
     * returns. */
    return has_status(n) && n->up &&
           (n->status.uptime_ms <= report->age_ms || has_released(n, report));
}

/* Returns true if the last holder has left the volume while it was in use. */
static bool is_abandoned(const struct health_input *in, const struct verdict *v)
{
    const struct relayed_report *last_holder = NULL;
    unsigned n_unseen = 0; /* This inventory cannot reach them, but they may grant a lease. */
    for (const struct copy *c = v->copy; c < v->copy + v->n_voters; c++)
        n_unseen += c->disk && reach_is_cut_off(in->inventory, c->disk, in->now_ns);
    if (membership_has_quorum(&v->group->membership, v->n_leases + n_unseen))
        return false;

    for (unsigned i = 0; i < v->n_reports; i++) {
        if (is_opening(v, v->report[i]))
            return false;
        if (is_later(v->report[i], last_holder))
            last_holder = v->report[i];
    }

    if (last_holder && (!is_forgotten(last_holder) || has_left_idle(in, last_holder)))
        return !health_report_is_obsolete(in, last_holder);

    /* The rows name a holder until it releases the volume. Its clients may wait without limit. */
    const struct inventory_node *n = *v->holder ? health_find_frontend(in, v->holder) : NULL;
    return n && !n->up && !inventory_is_removed(n);
}

/* health_check_silence() reports such a front end once. Its former volumes may well be healthy. */
static bool is_down(const struct health_input *in, const char *name)
{
    const struct inventory_node *n = health_find_frontend(in, name);
    return n && n->polled && !n->up;
}

/* The problem may cover several front ends, so the advice also names the volume. */
static struct advice advice_for_abandoned(const struct health_input *in, const struct verdict *v)
{
    const struct label *label = &v->lead->membership.label;
    const struct inventory_node *n = *v->holder ? health_find_frontend(in, v->holder) : NULL;
    struct advice last_holder = {""}, fence = {""};

    if (n)
        last_holder = advice_format("%s on %s was the last to serve %s. ", n->node.name,
                                    n->node.host, label->name);

    if (n && label_find_attachment(label, n->node.host, NULL) &&
        health_host_is_down(in, n->node.host))
        fence = advice_format("To continue without that host, " DO_FENCE_HOST ". ", label->name,
                              n->node.host, v->lead->id);

    return advice_format("%sStart the front end, or connect the clients to another front end. %sIf "
                         "its host is gone for good, remove that host.",
                         last_holder.s, fence.s);
}

/* Returns true if the front end has stopped reporting, and may still have clients of the volume. */
static bool has_fallen_silent(const struct health_input *in, const struct verdict *v,
                              const struct relayed_report *report)
{
    if (report->role == REPORT_STOPPED || health_report_is_obsolete(in, report) ||
        is_down(in, report->name))
        return false;

    /* If the volume is served, a front end that answers polls would list its own outage. */
    return !(is_served(v) && has_status(health_find_frontend(in, report->name)));
}

void health_check_reports(const struct health_input *in, const struct verdict *v,
                          struct problems *p)
{
    for (unsigned i = 0; i < v->n_reports; i++) {
        const struct relayed_report *report = v->report[i];
        if (is_live(report))
            check_live(v, report, p);
        else if (has_fallen_silent(in, v, report))
            problems_add(p, HEALTH_WARNING, "frontend_silent", report->name,
                         "Check its daemon and its network to the disks.",
                         "this front end has been silent or disconnected for %" PRId64
                         " s; the requests of clients that still use it wait or fail",
                         report->age_ms / 1000);
    }

    /* If the host of an exclusive volume is down, so is its writer, and no request waits. */
    bool is_unexplained = !is_served(v) && p->volume_level < HEALTH_ERROR;
    if (is_unexplained && is_abandoned(in, v) &&
        !health_owner_is_down(in, &v->lead->membership.label))
        problems_add(p, HEALTH_ERROR, "no_frontend", "", advice_for_abandoned(in, v).s,
                     "no front end serves the volume, so clients' requests wait or fail");
}

/* ---- outages ---- */

/* Returns true if another front end that runs has the lease. That holder would list its own outage
 * if it did not serve. */
static bool is_held_by_another(const struct health_input *in, const struct inventory_node *n,
                               const struct reported_outage *outage)
{
    const struct inventory_group *g = inventory_find_group(in->inventory, outage->group);
    bool leased = false;
    const struct inventory_node *holder =
        g ? health_find_frontend(in, inventory_holder(g, &leased)) : NULL;
    return leased && holder && holder != n &&
           (holder->up || reach_is_cut_off(in->inventory, holder, in->now_ns));
}

static void check_outage(const struct health_input *in, const struct inventory_node *n,
                         const struct reported_outage *outage, struct problems *p)
{
    const char *name = n->node.name, *volume = outage->volume;
    const char *cause = outage->cause;
    bool held = is_held_by_another(in, n, outage);

    if (outage->waiting_ms >= STALL_MS)
        problems_add(p, HEALTH_ERROR, "requests_wait", name, fix_or_limit,
                     "requests for %s have waited for %" PRId64 " s: %s", volume,
                     outage->waiting_ms / 1000, cause);
    else if (outage->error)
        problems_add(p, HEALTH_ERROR, "requests_fail", name, fix_others,
                     "requests for %s fail (%s): %s", volume, strerror(outage->error), cause);
    else if (!held || !outage->standby)
        problems_add(p, held ? HEALTH_WARNING : HEALTH_ERROR, "frontend_waiting", name, fix_others,
                     "it has been unable to serve %s for %" PRId64 " s: %s", volume,
                     outage->unserved_ms / 1000, cause);
}

void health_check_outages(const struct health_input *in, struct problems *p)
{
    const struct inventory_nodes *all = &in->inventory->frontends;
    for (uint32_t i = 0; i < all->n; i++)
        for (size_t k = 0; k < all->at[i]->status.n_outages; k++)
            check_outage(in, all->at[i], &all->at[i]->status.outages[k], p);
}
