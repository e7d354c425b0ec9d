/* SPDX-License-Identifier: Apache-2.0 */
/* Runs the managers' collector for one refresh, in a reactor of its own: see cluster_scan.h. */
#include "tools/lib/admin/cluster_scan.h"

#include <errno.h>

#include "base/daemon/node_dir.h"
#include "base/tls/tls.h"
#include "base/uring/uring.h"
#include "base/util/file.h"

#define ARENA_BYTES (UINT64_C(1) << 30)
/* The closed connections need a few iterations of the loop to free themselves. */
#define CLOSING_STEPS 5u
#define CLOSING_STEP_NS NS_PER_MS
#define TICK_NS (10 * NS_PER_MS)
/* After a longer delay, the limits of the refresh and of the handshakes may have cut requests off.
 */
#define DELAY_MAX_NS (COLLECTOR_REFRESH_MAX_NS - 2 * COLLECTOR_TIMEOUT_NS)

struct scan_run {
    struct reactor *reactor;
    struct rpc *rpc;
    struct collector *collector;
    struct timer tick, closing;
    uint64_t delay_ns; /* The time in which this process could not look for answers. */
    unsigned n_steps;
};

/* The time in which this process is busy or does not run must not count against the daemons. */
static void on_tick(struct timer *t)
{
    struct scan_run *run = container_of(t, struct scan_run, tick);
    uint64_t now_ns = io_now(run->reactor), late_ns = now_ns - t->at_ns;
    if (late_ns >= TICK_NS) {
        run->delay_ns += late_ns;
        rpc_postpone(run->rpc, late_ns);
    }
    timer_set(run->reactor, t, now_ns + TICK_NS);
}

static bool all_have_answered(const struct inventory *inv)
{
    const struct inventory_nodes *roles[] = {&inv->disks, &inv->frontends, &inv->managers};
    for (size_t r = 0; r < ARRAY_LEN(roles); r++) {
        for (uint32_t i = 0; i < roles[r]->n; i++) {
            const struct inventory_node *n = roles[r]->at[i];
            bool has_refused = n->error == -ECONNREFUSED || n->error == -EBUSY;
            if (!n->up && !inventory_is_removed(n) && !has_refused)
                return false;
        }
    }
    return true;
}

static void on_closing(struct timer *t)
{
    struct scan_run *run = container_of(t, struct scan_run, closing);
    if (run->n_steps++ < CLOSING_STEPS)
        timer_set(run->reactor, t, io_now(run->reactor) + CLOSING_STEP_NS);
    else
        run->reactor->stopping = true;
}

static void stop_collecting(struct scan_run *run)
{
    timer_cancel(run->reactor, &run->tick);
    collector_free(run->collector);
    rpc_free(run->rpc);
    run->collector = NULL;
    run->rpc = NULL;
}

static void on_refreshed(void *user)
{
    struct scan_run *run = user;
    stop_collecting(run);
    on_closing(&run->closing);
}

static int collect(struct cluster_scan *s, struct tls *tls, enum collector_depth depth,
                   struct why *why)
{
    struct scan_run run = {.tick.fn = on_tick, .closing.fn = on_closing};
    struct node self = {.role = ROLE_TOOL, .name = "qbd"};
    const char *text;
    if (uring_reactor_new(&(struct uring_options){.arena_limit_bytes = ARENA_BYTES}, &run.reactor,
                          &text) < 0)
        return why_set(why, "cannot ask the daemons: %s", text);

    io_random(run.reactor, &self.identity, sizeof self.identity);
    run.rpc = rpc_new(run.reactor, s->inventory->book, &self, tls);
    timer_set(run.reactor, &run.tick, io_now(run.reactor));
    run.collector = collector_start(run.reactor, run.rpc, s->inventory);
    collector_refresh(run.collector, depth, on_refreshed, &run);

    int err = uring_reactor_run(run.reactor);
    stop_collecting(&run);

    s->health = (struct health_input){.inventory = s->inventory,
                                      .in_pods = node_runs_in_pod(),
                                      .now_ns = io_now(run.reactor),
                                      .wall_clock_s = io_wall_clock(run.reactor) / NS_PER_S};
    uring_reactor_free(run.reactor);

    /* A daemon must not be reported as silent only because this process was too slow to hear it. */
    if (run.delay_ns > DELAY_MAX_NS && !all_have_answered(s->inventory))
        return why_set(why,
                       "the state of the cluster is unknown, because this command got too little "
                       "CPU time to ask the daemons; repeat it, or run it on another host");
    return err ? why_set(why, "cannot ask the daemons: %s", strerror(-err)) : 0;
}

int cluster_scan_take(struct cluster_scan *s, const struct book *book, const char *tls_dir,
                      enum collector_depth depth, struct why *why)
{
    struct tls_options options = {.certificates = tls_dir, .cluster = true, .connects_alone = true};
    struct tls *tls = NULL;
    struct why cause;
    *s = (struct cluster_scan){0};
    if (tls_new(&options, &tls, &cause) < 0)
        return why_set(why, "cannot read the credentials in %s: %s", tls_dir, cause.text);

    file_raise_limit(); /* Each shard of each disk takes a connection. */
    s->inventory = inventory_new(book);
    int err = collect(s, tls, depth, why);

    tls_free(tls);
    if (err)
        cluster_scan_free(s);
    return err;
}

void cluster_scan_free(struct cluster_scan *s)
{
    inventory_free(s->inventory);
    *s = (struct cluster_scan){0};
}
