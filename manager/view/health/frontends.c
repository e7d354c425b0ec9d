/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the problems of front ends, from their own status and from the reports that they send to
 * the members of their volumes (base/proto/report.h). */
#include "manager/view/health/health_internal.h"

#include <errno.h>

#define STALL_MS ((int64_t)(REPORT_STALL_NS / NS_PER_MS))

static const char fix_others[] =
    "Fix the other problems first. If there are none, read the front end's log.";

/* ---- reports ---- */

bool report_has_role(json_t *report, const char *role)
{
    return strcmp(json_text_or(report, "role", ""), role) == 0;
}

static int64_t age_ms(json_t *report)
{
    return json_number_or(report, "age_ms", INT64_MAX);
}

static const char *name_of(json_t *report)
{
    return json_text_or(report, "name", "");
}

static bool is_live(json_t *report)
{
    return json_is_true(json_object_get(report, "connected")) &&
           age_ms(report) < (int64_t)(REPORT_FRESH_NS / NS_PER_MS) &&
           !report_has_role(report, "stopped");
}

json_t *report_stall(json_t *report, const struct copy *c)
{
    char id[37];
    size_t i;
    json_t *stall;
    json_array_foreach(json_object_get(report, "stalled"), i, stall)
        if (strcmp(json_text_or(stall, "replica", ""), uuid_format(c->identity, id)) == 0)
            return stall;
    return NULL;
}

/* Reports under one name come from one front end and its predecessors, unless two different
 * processes are both live. */
static bool is_same_frontend(json_t *a, json_t *b)
{
    return strcmp(name_of(a), name_of(b)) == 0 &&
           (!is_live(a) || !is_live(b) ||
            json_number_or(a, "process", 0) == json_number_or(b, "process", 0));
}

static bool is_better(json_t *a, json_t *b)
{
    return is_live(a) != is_live(b) ? is_live(a) : age_ms(a) < age_ms(b);
}

static bool is_later(json_t *a, json_t *b)
{
    return json_number_or(a, "round", 0) > json_number_or(b, "round", -1);
}

static void take_report(struct verdict *v, json_t *report)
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
    size_t k;
    json_t *report;
    for (unsigned i = 0; i < v->n_copies; i++)
        json_array_foreach(json_object_get(copy_detail(&v->copy[i]), "frontends"), k, report)
            take_report(v, report);
    for (unsigned i = 0; i < v->n_reports; i++)
        if (is_live(v->report[i]) && report_has_role(v->report[i], "serving") &&
            is_later(v->report[i], v->serving))
            v->serving = v->report[i];
}

/* ---- problems ---- */

static void judge_accepting(const char *name, json_t *status, struct problems *p)
{
    int error = (int)json_number_or(status, "accept_error", 0);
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

void judge_frontend(const struct inventory_node *n, struct problems *p)
{
    size_t i;
    json_t *lookup;
    if (!n->up) {
        problems_add(p, HEALTH_WARNING, "frontend_silent", n->node.name,
                     advice_format("Check qbd-nbdserver on %s, and the network.", n->node.host).s,
                     "this front end is unreachable: %s", n->why);
        return;
    }
    judge_accepting(n->node.name, n->status, p);
    problems_add_reported(p, n->node.name, json_object_get(n->status, "problems"));
    json_array_foreach(json_object_get(n->status, "lookups"), i, lookup)
        if (json_number_or(lookup, "waiting_ms", 0) >= STALL_MS)
            problems_add(p, HEALTH_ERROR, "requests_wait", n->node.name, fix_others,
                         "a client has waited for %s for %" PRId64 " s: %s",
                         json_text_or(lookup, "volume", "a volume"),
                         json_number_or(lookup, "waiting_ms", 0) / 1000,
                         json_text_or(lookup, "cause", ""));
}

static bool is_served(const struct verdict *v)
{
    return v->serving || membership_has_quorum(&v->group->membership, v->n_leases);
}

static void judge_live(const struct verdict *v, json_t *report, struct problems *p)
{
    const char *name = name_of(report), *cause = json_text_or(report, "cause", "");
    int64_t waiting_ms = json_number_or(report, "waiting_ms", 0);
    int error = (int)json_number_or(report, "error", 0);
    if (waiting_ms >= STALL_MS)
        problems_add(p, HEALTH_ERROR, "requests_wait", name, fix_others,
                     "requests have waited for %" PRId64 " s: %s", waiting_ms / 1000, cause);
    else if (error)
        problems_add(p, HEALTH_ERROR, "requests_fail", name, fix_others, "requests fail (%s): %s",
                     strerror(error), cause);
    else if (report_has_role(report, "waiting"))
        problems_add(p, v->serving ? HEALTH_WARNING : HEALTH_ERROR, "frontend_waiting", name,
                     fix_others, "it cannot serve: %s", cause);
    judge_accepting(name, report, p);
}

static const struct inventory_node *find_frontend(const struct health_input *in, const char *name)
{
    const struct inventory_nodes *all = &in->inventory->frontends;
    const struct inventory_node *found = NULL;
    for (uint32_t i = 0; i < all->n; i++)
        if (strcmp(all->at[i]->node.name, name) == 0 && (!found || inventory_is_removed(found)))
            found = all->at[i];
    return found;
}

/*
 * The report of a release can be lost. A front end that still wanted the volume after this long
 * would list an outage.
 */
static bool has_released(const struct inventory_node *n, json_t *report)
{
    json_t *outages = json_object_get(n->status, "outages");
    return json_number_or(n->status, "volumes_open", 1) == 0 ||
           (age_ms(report) > 4 * STALL_MS && outages && json_array_size(outages) == 0 &&
            json_array_size(json_object_get(n->status, "missing_threads")) == 0);
}

/* A front end that has restarted opens the volume again when a client returns. */
bool report_is_obsolete(const struct health_input *in, json_t *report)
{
    if (is_live(report))
        return false;
    const struct inventory_node *n = find_frontend(in, name_of(report));
    if (age_ms(report) > (int64_t)(REPORT_FORGET_NS / NS_PER_MS) || (n && inventory_is_removed(n)))
        return true;
    if (report_has_role(report, "stopped"))
        return json_number_or(report, "clients", 0) == 0 || (n && n->up);
    return n && n->up &&
           (json_number_or(n->status, "uptime_ms", INT64_MAX) <= age_ms(report) ||
            has_released(n, report));
}

/* Returns true if the last holder has left the volume while it was in use. */
static bool is_abandoned(const struct health_input *in, const struct verdict *v)
{
    json_t *last = NULL;
    for (unsigned i = 0; i < v->n_reports; i++)
        if (is_later(v->report[i], last))
            last = v->report[i];
    if (last)
        return !report_is_obsolete(in, last);
    const struct inventory_node *n = *v->holder ? find_frontend(in, v->holder) : NULL;
    return n && !n->up && !inventory_is_removed(n) && in->now_ns - n->heard_ns < REPORT_FORGET_NS;
}

/* judge_frontend() reports such a front end once. Its former volumes may well be healthy. */
static bool is_down(const struct health_input *in, const char *name)
{
    const struct inventory_node *n = find_frontend(in, name);
    return n && n->polled && !n->up;
}

/* Returns true if the front end has answered, and so would itself say that clients wait there. */
static bool lists_outages(const struct health_input *in, const char *name)
{
    const struct inventory_node *n = find_frontend(in, name);
    return n && json_object_get(n->status, "outages");
}

void judge_reports(const struct health_input *in, const struct verdict *v, struct problems *p)
{
    for (unsigned i = 0; i < v->n_reports; i++) {
        json_t *report = v->report[i];
        if (is_live(report))
            judge_live(v, report, p);
        else if (!report_has_role(report, "stopped") && !report_is_obsolete(in, report) &&
                 !is_down(in, name_of(report)) &&
                 !(is_served(v) && lists_outages(in, name_of(report))))
            problems_add(p, HEALTH_WARNING, "frontend_silent", name_of(report),
                         "Check its daemon and its network to the disks.",
                         "this front end has been silent or disconnected for %" PRId64
                         " s; the requests of clients that still use it wait or fail",
                         age_ms(report) / 1000);
    }
    if (!is_served(v) && p->volume_level < HEALTH_ERROR && is_abandoned(in, v))
        problems_add(p, HEALTH_ERROR, "no_frontend", "",
                     "Start the front end, or connect the clients to another front end.",
                     "no front end serves the volume, so clients' requests wait or fail");
}

/* ---- outages ---- */

/* A holder that answers would list its own outage if it did not serve. */
static bool is_held_by_another(const struct health_input *in, const struct inventory_node *n,
                               json_t *outage)
{
    const struct inventory_group *g =
        inventory_find_group(in->inventory, (uint64_t)json_number_or(outage, "group", 0));
    bool leased = false;
    const struct inventory_node *holder =
        g ? find_frontend(in, inventory_holder(g, &leased)) : NULL;
    return leased && holder && holder != n && holder->up;
}

static void judge_outage(const struct health_input *in, const struct inventory_node *n,
                         json_t *outage, struct problems *p)
{
    const char *name = n->node.name, *volume = json_text_or(outage, "volume", "a volume");
    const char *cause = json_text_or(outage, "cause", "");
    int64_t waiting_ms = json_number_or(outage, "waiting_ms", 0);
    int error = (int)json_number_or(outage, "error", 0);
    bool held = is_held_by_another(in, n, outage);
    if (waiting_ms >= STALL_MS)
        problems_add(p, HEALTH_ERROR, "requests_wait", name, fix_others,
                     "requests for %s have waited for %" PRId64 " s: %s", volume, waiting_ms / 1000,
                     cause);
    else if (error)
        problems_add(p, HEALTH_ERROR, "requests_fail", name, fix_others,
                     "requests for %s fail (%s): %s", volume, strerror(error), cause);
    else if (!held || !json_is_true(json_object_get(outage, "standby")))
        problems_add(p, held ? HEALTH_WARNING : HEALTH_ERROR, "frontend_waiting", name, fix_others,
                     "it has been unable to serve %s for %" PRId64 " s: %s", volume,
                     json_number_or(outage, "unserved_ms", 0) / 1000, cause);
}

void judge_outages(const struct health_input *in, struct problems *p)
{
    const struct inventory_nodes *all = &in->inventory->frontends;
    size_t k;
    json_t *outage;
    for (uint32_t i = 0; i < all->n; i++)
        json_array_foreach(json_object_get(all->at[i]->status, "outages"), k, outage)
            judge_outage(in, all->at[i], outage, p);
}
