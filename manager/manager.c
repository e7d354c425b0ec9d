/* SPDX-License-Identifier: Apache-2.0 */
/* Assembles a manager from its parts, and takes it apart again. */
#include "manager/config/target_copies.h"
#include "manager/space/admission.h"
#include "manager/manager.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "manager/config/keeper.h"
#include "manager/jobs/rollback.h"
#include "manager/listener.h"
#include "manager/mirror/site_token.h"
#include "manager/routes/routes.h"
#include "manager/schedule/claims.h"
#include "manager/schedule/default_schedule.h"
#include "manager/schedule/scheduler.h"
#include "manager/schedule/target_test.h"
#include "nbdserver/volume/volume.h"

#define CLOSE_POLL_NS (2 * NS_PER_MS)

static const struct api_route routes[] = {
#include <route_table.h>
    {0},
};

static struct manager_timing with_defaults(struct manager_timing t)
{
    return (struct manager_timing){.poll_ns = t.poll_ns ? t.poll_ns : NS_PER_S,
                                   .command_ns = t.command_ns ? t.command_ns : 10 * NS_PER_S,
                                   .request_ns = t.request_ns ? t.request_ns : 20 * NS_PER_S,
                                   .reopen_ns = t.reopen_ns ? t.reopen_ns : 60 * NS_PER_S,
                                   .stamps_ns = t.stamps_ns ? t.stamps_ns : 600 * NS_PER_S};
}

static void on_tick(struct manager *m)
{
    outage_watch_tick(m->outages);
    target_tests_tick(m->target_tests);
    keeper_tick(m->keeper);
    if (!manager_leads(m))
        return;

    default_schedule_tick(m);
    scheduler_tick(m->scheduler);
    target_copies_tick(m);
    list_jobs_tick(m);
    rollback_announce_ends(m);
    claims_tick(m);
    site_token_tick(m);
    mirrors_tick(m->mirrors);
    admission_tick(m);
    restart_tick(m);
    leftovers_tick(m);
    observer_tick(m);
    trash_tick(m);
    user_tick(m);
}

static void on_term_end(struct manager *m)
{
    operations_abort(m);
    list_jobs_abort(m);
    target_copies_abort(m);
    scheduler_abort(m->scheduler);
    mirrors_abort(m->mirrors);
    observer_end(m);
    host_reports_clear(&m->host_reports);
    leftovers_clear(m);
}

int manager_open(struct reactor *r, const struct manager_options *o, struct manager **ret)
{
    struct manager *m = must_calloc(1, sizeof *m);
    *m = (struct manager){.reactor = r,
                          .book = o->book,
                          .tls = o->tls,
                          .authority = o->authority,
                          .keyring = o->keyring,
                          .routes = routes,
                          .self = o->self,
                          .timing = with_defaults(o->timing),
                          .span_bounds =
                              o->span_bounds.single_chunks ? o->span_bounds : SPAN_BOUNDS_DEFAULT,
                          .loopback_page = o->loopback_page,
                          .in_pod = o->in_pod,
                          .on_term_begin = observer_begin,
                          .submit = router_submit,
                          .on_tick = on_tick,
                          .needs_tombstone = default_schedule_exists,
                          .on_term_end = on_term_end};
    list_init(&m->operations);
    list_init(&m->list_jobs);

    int err = manager_listen(m, o->listen ? o->listen : o->self.address);
    if (err < 0) {
        free(m);
        return err;
    }

    m->rpc = rpc_new(r, m->book, &m->self, m->tls);
    m->connections = connection_pool_new(r, m->book, m->self.name, m->tls);
    m->connections->use = DIALER_CONTROL; /* They carry the catalog. */
    m->inventory = inventory_new(m->book);
    m->collector = collector_start(r, m->rpc, m->inventory);
    m->scheduler = schedules_open(m, o->launcher);
    m->target_tests = target_tests_new(m, o->launcher);
    m->mirrors = mirrors_new(m, o->launcher);
    m->outages = outage_watch_new(m);
    m->logins = logins_new();
    m->keeper = keeper_new(m, o->copy_store);
    m->client_changes = json_object();

    leader_start(m);
    *ret = m;
    return 0;
}

/* The connections of the RPC client need a further iteration to free themselves. */
static void on_close_timer(struct timer *timer)
{
    struct manager *m = container_of(timer, struct manager, close_timer);
    if (!m->rpc) {
        m->on_closed(m->user);
        return;
    }

    /* The parts are freed once the catalog is released and all callers have left. */
    if (!m->term.volume && server_count_callers(&m->server) == 0) {
        target_copies_abort(m);
        scheduler_free(m->scheduler);
        mirrors_free(m->mirrors);
        leader_free(m);
        collector_free(m->collector);
        connection_pool_free(m->connections);
        rpc_free(m->rpc);
        m->rpc = NULL;
    }

    timer_set(m->reactor, timer, manager_now(m) + CLOSE_POLL_NS);
}

void manager_close(struct manager *m, void (*done)(void *user), void *user)
{
    m->on_closed = done;
    m->user = user;

    operations_abort(m);
    leader_resign(m);
    server_close(&m->server);

    m->close_timer.fn = on_close_timer;
    timer_set(m->reactor, &m->close_timer, manager_now(m));
}

void manager_free(struct manager *m)
{
    if (!m)
        return;
    assert(!m->rpc);

    json_decref(m->client_changes);
    host_reports_clear(&m->host_reports);
    leftovers_clear(m);
    outage_watch_free(m->outages);
    target_tests_free(m->target_tests);
    logins_free(m->logins);
    keeper_free(m->keeper);
    inventory_free(m->inventory);
    free(m);
}
