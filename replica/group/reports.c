/* SPDX-License-Identifier: Apache-2.0 */
/* The newest health report of each front end of a volume: see reports.h. */
#include "replica/group/reports.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/proto/cluster.h"
#include "base/status/status.h"
#include "base/log/log.h"

#define FRONTENDS_KEPT 8u

struct frontend_report {
    struct list link;
    char name[NAME_MAX_BYTES];
    struct uuid identity;
    uint32_t connection;
    bool connected;
    uint64_t ballot_counter;
    uint64_t made_ns;       /* When the front end made the report, on this replica's clock. */
    uint64_t role_since_ns; /* Since when it has reported its role without a pause. */
    struct report report;
};

void reports_init(struct reports *all)
{
    list_init(&all->frontends);
    all->n = 0;
}

void reports_free(struct reports *all)
{
    for (struct list *l; (l = list_pop_front(&all->frontends));)
        free(container_of(l, struct frontend_report, link));
    all->n = 0;
}

/* Returns the entry that the sender's report replaces, or NULL. A restarted front end takes the
 * entry of its predecessor. But two running front ends may share a name, because the default is the
 * host's name. */
static struct frontend_report *find(struct reports *all, const struct report_sender *from,
                                    uint64_t now_ns)
{
    struct frontend_report *predecessor = NULL;
    list_for_each(l, &all->frontends) {
        struct frontend_report *f = container_of(l, struct frontend_report, link);
        if (strcmp(f->name, from->name) != 0)
            continue;
        if (uuid_equal(&f->identity, from->identity))
            return f;

        if (!f->connected || now_ns - f->made_ns >= REPORT_FRESH_NS)
            predecessor = f;
    }

    return predecessor;
}

static struct frontend_report *add(struct reports *all, const char *name)
{
    assert(all->n <= FRONTENDS_KEPT);
    struct frontend_report *f = calloc(1, sizeof *f);
    if (!f)
        return NULL;

    if (all->n == FRONTENDS_KEPT) {
        struct list *oldest = all->frontends.prev;
        list_remove(oldest);
        free(container_of(oldest, struct frontend_report, link));
        all->n--;
    }

    snprintf(f->name, sizeof f->name, "%s", name);
    list_push_front(&all->frontends, &f->link);
    all->n++;
    return f;
}

void reports_take(struct reports *all, const struct report_sender *from, const struct msg *m,
                  uint64_t now_ns)
{
    struct frontend_report *f = find(all, from, now_ns);
    if (!f)
        f = add(all, from->name);
    if (!f)
        return; /* The next report follows in a second. */

    /* Estimate when the report was made. */
    uint64_t made_ns = now_ns;
    if (f->made_ns != 0 && uuid_equal(&f->identity, from->identity)) {
        if (m->u.report->t_ns < f->report.t_ns)
            return; /* The report was delayed on an older connection. */

        /* A report that waited behind other messages is old when it arrives. The sender's clock
         * says how much later it was made than the previous one, and that clock runs at most 1/64
         * slower than this one. */
        uint64_t elapsed = m->u.report->t_ns - f->report.t_ns;
        if (elapsed < now_ns - f->made_ns && f->made_ns + elapsed + elapsed / 32 < now_ns)
            made_ns = f->made_ns + elapsed + elapsed / 32;

        /* The clock of a paused virtual machine stands still. Without this bound, its reports would
         * look old for 32 times the pause. */
        if (made_ns < from->not_before_ns)
            made_ns = from->not_before_ns;
    }

    /* The role counts as new after a disconnection, a change, or a pause in the reports. */
    if (!f->connected || f->report.role != m->u.report->role ||
        made_ns >= f->made_ns + REPORT_FRESH_NS)
        f->role_since_ns = made_ns;

    f->identity = *from->identity;
    f->connection = from->connection;
    f->connected = true;
    f->ballot_counter = m->ballot.counter;
    f->made_ns = made_ns;
    memcpy(&f->report, m->u.report, report_bytes(m->u.report));

    list_remove(&f->link);
    list_push_front(&all->frontends, &f->link);
}

void reports_disconnected(struct reports *all, uint32_t connection)
{
    list_for_each(l, &all->frontends) {
        struct frontend_report *f = container_of(l, struct frontend_report, link);
        if (f->connection == connection)
            f->connected = false;
    }
}

/* Returns a bit for each voter that answers this front end, if that is the holder. */
static uint32_t voters_heard(const struct frontend_report *f, const struct membership *m)
{
    uint32_t heard = (1u << m->n_voters) - 1;

    /* A holder names a silent voter only after REPORT_STALL_NS, so its first reports prove
     * nothing. */
    if (f->report.role != REPORT_SERVING || f->made_ns < f->role_since_ns + 2 * REPORT_STALL_NS)
        return 0;

    for (unsigned v = 0; v < m->n_voters; v++)
        for (uint32_t i = 0; i < f->report.n_stalls; i++)
            if (uuid_same_disk(&m->voter[v], &f->report.stall[i].replica))
                heard &= ~(1u << v);

    return heard;
}

/* A front end waits briefly whenever it opens a volume. That is a problem only if it lasts. */
static bool has_new_role(const struct frontend_report *f, uint64_t now_ns)
{
    return now_ns < f->role_since_ns + REPORT_STALL_NS;
}

struct reports_summary reports_summarize(const struct reports *all, const struct membership *m,
                                         uint64_t now_ns)
{
    struct reports_summary sum = {0};
    list_for_each(l, &all->frontends) {
        const struct frontend_report *f = container_of(l, struct frontend_report, link);
        const struct report *r = &f->report;

        bool is_silent =
            !f->connected || r->role == REPORT_STOPPED || now_ns - f->made_ns >= REPORT_FRESH_NS;
        if (is_silent) {
            /* A front end that is cut off may have got clients after its last report. */
            bool has_clients = r->n_clients > 0 || (f->connected && r->role == REPORT_SERVING);
            /* The clients may still wait there, even if another front end has taken over. */
            if (has_clients && now_ns - f->made_ns < REPORT_FORGET_NS) {
                sum.flags |= MEMBER_FRONTEND_SILENT;
                sum.is_fresh = true;
            }
            continue;
        }

        sum.is_fresh = true;
        sum.n_clients += r->n_clients;
        sum.voters_heard |= voters_heard(f, m);

        if (r->waiting_ns >= REPORT_STALL_NS || r->error)
            sum.flags |= MEMBER_HAS_PROBLEM | MEMBER_CLIENTS_WAIT;

        bool cannot_serve = r->role == REPORT_WAITING && !has_new_role(f, now_ns);
        if (cannot_serve || r->accept_error || r->n_stalls > 0)
            sum.flags |= MEMBER_HAS_PROBLEM;
    }
    return sum;
}

static json_t *report_json(const struct frontend_report *f, uint64_t now_ns)
{
    const struct report *r = &f->report;
    struct reported_stall stalls[MEMBERS_MAX];
    for (uint32_t i = 0; i < r->n_stalls; i++)
        stalls[i] = (struct reported_stall){
            r->stall[i].replica, (int64_t)(r->stall[i].for_ns / NS_PER_MS), r->stall[i].reason};

    /* This number tells front ends with the same name apart. The whole identity would take too much
     * space. */
    uint32_t process;
    memcpy(&process, f->identity.b, sizeof process);

    struct relayed_report relayed = {.name = f->name,
                                     .cause = r->cause,
                                     .role = r->role,
                                     .connected = f->connected,
                                     .role_is_new = has_new_role(f, now_ns),
                                     .error = (int)r->error,
                                     .accept_error = (int)r->accept_error,
                                     .process = process,
                                     .counter = (int64_t)f->ballot_counter,
                                     .age_ms = (int64_t)((now_ns - f->made_ns) / NS_PER_MS),
                                     .waiting_ms = (int64_t)(r->waiting_ns / NS_PER_MS),
                                     .n_clients = r->n_clients,
                                     .stalls = stalls,
                                     .n_stalls = r->n_stalls};
    return fields_encode(status_report_fields, &relayed);
}

json_t *reports_json(const struct reports *all, uint64_t now_ns)
{
    json_t *frontends = json_array();
    list_for_each(l, &all->frontends)
        json_array_append_new(frontends,
                              report_json(container_of(l, struct frontend_report, link), now_ns));
    return frontends;
}
