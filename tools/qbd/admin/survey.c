/* SPDX-License-Identifier: Apache-2.0 */
/* Runs the managers' collector for one refresh, in a reactor of its own: see survey.h. */
#include "tools/qbd/admin/survey.h"

#include "base/util/file.h"

#include "base/tls/tls.h"
#include "base/uring/uring.h"

#define ARENA_BYTES (UINT64_C(1) << 30)
/* The closed connections need a few iterations of the loop to free themselves. */
#define CLOSING_STEPS 5u
#define CLOSING_STEP_NS NS_PER_MS

struct survey_run {
    struct reactor *reactor;
    struct rpc *rpc;
    struct collector *collector;
    struct timer closing;
    unsigned n_steps;
};

static void on_closing(struct timer *t)
{
    struct survey_run *run = container_of(t, struct survey_run, closing);
    if (run->n_steps++ < CLOSING_STEPS)
        timer_set(run->reactor, t, io_now(run->reactor) + CLOSING_STEP_NS);
    else
        run->reactor->stopping = true;
}

static void stop_collecting(struct survey_run *run)
{
    collector_free(run->collector);
    rpc_free(run->rpc);
    run->collector = NULL;
    run->rpc = NULL;
}

static void on_refreshed(void *user)
{
    struct survey_run *run = user;
    stop_collecting(run);
    on_closing(&run->closing);
}

static int collect(struct cluster_survey *s, struct tls *tls, enum collector_depth depth,
                   struct why *why)
{
    struct survey_run run = {.closing.fn = on_closing};
    struct node self = {.role = ROLE_TOOL, .name = "qbd"};
    const char *text;
    if (uring_reactor_new(&(struct uring_options){.arena_limit_bytes = ARENA_BYTES}, &run.reactor,
                          &text) < 0)
        return because(why, "cannot ask the daemons: %s", text);
    io_random(run.reactor, &self.identity, sizeof self.identity);
    run.rpc = rpc_new(run.reactor, s->inventory->book, &self, tls);
    run.collector = collector_start(run.reactor, run.rpc, s->inventory);
    collector_refresh(run.collector, depth, on_refreshed, &run);
    int err = uring_reactor_run(run.reactor);
    stop_collecting(&run);
    s->health = (struct health_input){.inventory = s->inventory,
                                      .now_ns = io_now(run.reactor),
                                      .wall_clock_s = io_wall_clock(run.reactor) / NS_PER_S};
    uring_reactor_free(run.reactor);
    return err ? because(why, "cannot ask the daemons: %s", strerror(-err)) : 0;
}

int cluster_survey_take(struct cluster_survey *s, const struct book *book, const char *tls_dir,
                        enum collector_depth depth, struct why *why)
{
    struct tls_options options = {.certificates = tls_dir, .cluster = true, .connects_alone = true};
    struct tls *tls = NULL;
    struct why cause;
    *s = (struct cluster_survey){0};
    if (tls_new(&options, &tls, &cause) < 0)
        return because(why, "cannot read the credentials in %s: %s", tls_dir, cause.text);
    file_raise_limit(); /* Each shard of each disk takes a connection. */
    s->inventory = inventory_new(book);
    int err = collect(s, tls, depth, why);
    tls_free(tls);
    if (err)
        cluster_survey_free(s);
    return err;
}

void cluster_survey_free(struct cluster_survey *s)
{
    inventory_free(s->inventory);
    *s = (struct cluster_survey){0};
}
