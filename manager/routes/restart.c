/* SPDX-License-Identifier: Apache-2.0 */
/* The routes that let hosts restart their daemons in turn (docs/guide/upgrade.md).
 *
 * Invariant: at most one host that is not removed has "restarting" in its record. The mark is
 * durable before the host stops a daemon, so it survives the restart of the leader. It expires
 * only if the host has asked for that. Otherwise a build that does not work on one host would reach
 * the others. */
#include "manager/routes/routes.h"

#include "base/util/text.h"
#include "manager/history/events.h"

/* Stores the mark, unless `obstacle` has a text. */
static void mark(struct api_request *rq, const struct overview *v, const char *obstacle,
                 bool restarting)
{
    const char *host = rq->argument;
    json_t *known = health_host(&v->in, host);
    struct host_record record = host_record_get(rq->manager->term.catalog, host);
    rq->without_event = restarting == record.restarting.is_set;

    struct party caller = request_party(rq);
    struct host_mark signed_mark = {true, caller.text, record_now_s(rq->manager->reactor)};
    record.restarting = restarting ? signed_mark : (struct host_mark){0};
    record.restarting_life_s = restarting ? json_count(rq->body, "life_seconds") : 0;

    if (!known)
        api_fail(rq, 404, "not_found", "there is no host %s; " SEE_HOSTS, host);
    else if (*obstacle)
        api_fail(rq, 409, "refused", "%s", obstacle);
    else if (request_check_stored(rq, host_record_save(rq->manager->term.catalog, host, &record)))
        api_reply_when_durable(rq, 200,
                               json_pack("{s:s, s:b}", "name", host, "restarting", restarting));
    json_decref(known);
}

/* A host under maintenance may still answer while it shuts down. Returns a message or "". */
static struct advice other_maintenance(const struct api_request *rq)
{
    struct host_record host;
    for (struct catalog_cursor at = {0}; host_record_next(rq->manager->term.catalog, &at, &host);)
        if (host.maintenance.is_set && !host.is_removed && strcmp(host.name, rq->argument) != 0)
            return advice_format(
                "host %s is under maintenance and may stop at any time; first " DO_END_MAINTENANCE,
                host.name, host.name);
    return (struct advice){""};
}

/* Gives the host the turn if it may stop. `force` overrides that check, but not the turn of another
 * host. */
static void begin(struct operation *op)
{
    struct api_request *rq = op->rq;
    struct overview v;
    overview_take(op->manager, &v);

    struct stop_verdict verdict = health_judge_stop(&v.in, rq->argument);
    bool force = json_flag(rq->body, "force");
    bool may_stop = verdict.ok || (force && !health_awaits_turn(&v.in, rq->argument));

    if (!may_stop)
        mark(rq, &v, verdict.message.s, true);
    else
        mark(rq, &v, force ? "" : other_maintenance(rq).s, true);
    overview_free(&v);
}

void route_begin_restart(struct api_request *rq)
{
    int force;
    json_int_t life_s = 0;
    if (!request_unpack(rq, "{s?b s?I}", "force", &force, "life_seconds", &life_s))
        return;
    if (life_s < 0) {
        api_fail(rq, 400, "invalid", "life_seconds must not be negative");
        return;
    }

    operation_refresh(
        operation_start(rq, sizeof(struct operation), "restart host %s", rq->argument),
        COLLECT_HEALTH, begin);
}

static void end(struct operation *op)
{
    struct overview v;
    overview_take(op->manager, &v);
    mark(op->rq, &v, health_host_lag(&v.in, op->rq->argument, json_text(op->rq->query, "down")).s,
         false);
    overview_free(&v);
}

void route_end_restart(struct api_request *rq)
{
    operation_refresh(
        operation_start(rq, sizeof(struct operation), "end the restart of host %s", rq->argument),
        COLLECT_HEALTH, end);
}

/* A container that takes a turn may never return, and the turn keeps its replicas from healing. */
void restart_tick(struct manager *m)
{
    struct catalog *c = m->term.catalog;
    const char *restarting = nodes_restarting_host(c);
    if (!restarting)
        return;

    char host[NAME_MAX_BYTES];
    TEXT_SET(host, restarting);
    struct host_record record = host_record_get(c, host);
    uint64_t life_s = record.restarting_life_s;
    uint64_t since_s = record.restarting.since_s, now_s = record_now_s(m->reactor);

    /* The turn also ends if the clock of an earlier leader was far ahead. */
    uint64_t age_s = max_u64(now_s, since_s) - min_u64(now_s, since_s);
    if (life_s == 0 || age_s < life_s)
        return;

    record.restarting = (struct host_mark){0};
    record.restarting_life_s = 0;
    if (host_record_save(c, host, &record) < 0)
        return;

    struct why message;
    why_set(&message, "ended the turn of host %s, which has not finished its restart in time",
            host);
    events_add(
        m->reactor, c,
        &(struct event){.severity = "warning", .code = "restart_expired", .message = message.text});
}
