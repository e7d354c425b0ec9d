/* SPDX-License-Identifier: Apache-2.0 */
/* One run without managers. It sets up the cluster, injects faults while the clients work, waits
 * for all requests to complete, and runs the final checks. */
#include "tests/sim/run.h"

#include <stdio.h>

#include "base/log/log.h"
#include "tests/sim/checks/status.h"
#include "tests/sim/workload/members.h"
#include "tests/sim/workload/resizes.h"
#include "tests/sim/workload/side_groups.h"
#include "tests/sim/workload/snapshot_work.h"
#include "tests/sim/faults/full.h"
#include "tests/sim/faults/guests.h"
#include "tests/sim/faults/restore.h"
#include "tests/sim/faults/wide.h"
#include "tests/sim/faults/witness.h"

#define LIVENESS_NS (120 * NS_PER_S)
#define BEYOND_NS (20 * NS_PER_S)

struct goal {
    struct trial *run;
    bool (*is_reached)(const struct trial *r);
};

static bool may_stop(void *user)
{
    const struct goal *g = user;
    trace_look(g->run->trace);
    return g->run->cluster->broken || (g->is_reached && g->is_reached(g->run));
}

/* Runs until the goal, which may be NULL, is reached or the run fails. Returns false after `ns`. */
static bool run_until(struct trial *r, bool (*is_reached)(const struct trial *r), uint64_t ns)
{
    return sim_run_until(r->world, may_stop, &(struct goal){r, is_reached}, ns);
}

/* Fails the run unless it reaches the goal in time. Returns false if the run has failed. */
static bool require(struct trial *r, bool (*is_reached)(const struct trial *r),
                    const char *otherwise)
{
    char how[300];
    if (!run_until(r, is_reached, LIVENESS_NS)) {
        cluster_describe(r->cluster, how, sizeof how);
        cluster_fail(r->cluster, "liveness: %s %u s after the last fault: %s %s", otherwise,
                     (unsigned)(LIVENESS_NS / NS_PER_S),
                     members_are_idle(r) ? "" : members_describe(r), how);
    }
    return !r->cluster->broken;
}

static bool is_in_sync(const struct trial *r)
{
    return cluster_is_in_sync(r->cluster);
}

/* All answers must be correct, whatever the faults were. */
static void check_history(struct trial *r)
{
    struct cluster *c = r->cluster;
    checks_audit(r->checks);
    const char *wrong = c->broken ? NULL : history_check(r->history);
    if (wrong)
        cluster_fail(c, "not linearizable: %s", wrong);
}

static void check_liveness(struct trial *r)
{
    struct cluster *c = r->cluster;
    if (!require(r, workload_is_idle, "a request was not answered") ||
        !require(r, members_are_idle, "the voters are not changed") ||
        !require(r, resizes_are_idle, "the volume has not got its size"))
        return;
    snapshot_work_settle(r);
    full_play(r);
    guests_finish(r);
    workload_read_all(r);
    if (!require(r, workload_all_read, "the volume cannot be read") ||
        !require(r, is_in_sync, "the replicas are not in sync"))
        return;
    snapshot_work_finish(r);
    side_groups_finish(r);
    witness_finish(r);
    full_finish(r);
    status_finish(r);
    const char *wrong = c->broken ? NULL : cluster_compare_replicas(c);
    if (wrong)
        cluster_fail(c, "replicas differ: %s", wrong);
    checks_audit(r->checks);
    wrong = c->broken ? NULL : alter_and_scrub(r, &c->members);
    if (wrong)
        cluster_fail(c, "scrub: %s", wrong);
    recovery_play(r);
}

/* Requests may stay unanswered, but each reply must be correct. EXEMPT(beyond_redundancy) */
static void try_to_read_all(struct trial *r)
{
    run_until(r, workload_is_idle, BEYOND_NS);
    workload_read_all(r);
    run_until(r, workload_all_read, BEYOND_NS);
}

static void finish(struct trial *r)
{
    faults_stop(r);
    if (r->options->beyond)
        try_to_read_all(r);
    else
        check_liveness(r);
    check_history(r);
}

/* ---- the run ---- */

static void print_log(void *user, enum log_level level, const char *text)
{
    const struct trial *r = user;
    if (r->options->log)
        printf("%12.6f log %d: %s\n", (double)sim_now(r->world) / 1e9, (int)level, text);
}

static void on_session_ended(void *user, uint32_t session)
{
    workload_session_ended(user, session);
}

static void on_session(void *user, uint32_t session, const struct ballot *ballot)
{
    struct trial *r = user;
    history_session(r->history, sim_now(r->world), session, ballot);
}

static void fill_result(struct trial *r, struct run_result *ret)
{
    struct cluster *c = r->cluster;
    ret->hash = sim_hash(r->world);
    ret->simulated_ns = sim_now(r->world);
    ret->writes = history_writes(r->history);
    ret->reads = history_reads(r->history);
    ret->lost_requests = r->lost;
    ret->restarts = c->count.restarts;
    ret->fenced = c->count.fenced;
    ret->attached = c->count.attached;
    ret->longest_wait_ns = r->longest_wait_ns;
    faults_fill_result(r, ret);
    guests_fill_result(r, ret);
    if (c->broken) {
        ret->failed = true;
        strncpy(ret->why, c->broken, sizeof ret->why - 1);
    }
}

/*
 * The lower bounds of the sizes: an entry with its descriptor takes at most an eighth of the WAL.
 * The entries that two front ends have in flight must fit in addition to the WAL's reserves.
 * Otherwise a full WAL would delay the messages that announce commits.
 */
static void draw_small(struct trial *r, struct scale *s)
{
    struct cluster_sizes *z = &s->sizes;
    z->volume_bytes = draw(r, 1, 3) * SIM_MIB;
    z->wal_bytes = draw(r, 0, 7) == 0 ? 8 * SIM_MIB : SIM_MIB << draw(r, 1, 2);
    z->extent_bytes = SIM_MIB << draw(r, 1, 4);
    z->two_index_pages = draw(r, 0, 7) == 0;
    z->overlay_bytes = 128 * SIM_KIB << draw(r, 0, 4);
    z->map_cache_bytes = 4 * SIM_KIB << draw(r, 0, 5); /* from no page to all pages */
    z->checkpoint_idle_ns = draw(r, 100, 2000) * NS_PER_MS;
    z->retain_bytes = 64 * SIM_KIB << draw(r, 0, 5);
    z->inflight_bytes = z->wal_bytes >> draw(r, 2, 4);
    s->request_max_bytes = (uint32_t)(z->wal_bytes / 32);
    s->requests = (uint32_t)draw(r, 50, 600);
    s->fault_ns = draw(r, 500, 5000) * NS_PER_MS;
}

static void draw_large(struct trial *r, struct scale *s)
{
    struct cluster_sizes *z = &s->sizes;
    s->large = true;
    z->volume_bytes = 8 * SIM_MIB;
    /* A short WAL causes resyncs. */
    z->wal_bytes = draw(r, 0, 3) == 0 ? 128 * SIM_MIB : 24 * SIM_MIB;
    z->extent_bytes = 16 * SIM_MIB;
    z->overlay_bytes = 4 * SIM_MIB;
    z->map_cache_bytes = SIM_MIB;
    z->checkpoint_idle_ns = 3 * NS_PER_S;
    z->retain_bytes = 4 * SIM_MIB;
    s->request_max_bytes = (uint32_t)SIM_MIB;
    s->requests = (uint32_t)draw(r, 500, 10000);
    s->fault_ns = draw(r, 1, 20) * NS_PER_S;
}

static void draw_scale(struct trial *r)
{
    if (draw(r, 0, 99) < 3)
        draw_large(r, &r->scale);
    else
        draw_small(r, &r->scale);
}

void run_seed(const struct run_options *o, struct run_result *ret)
{
    memset(ret, 0, sizeof *ret);
    if (o->load) {
        run_load_seed(o, ret);
        return;
    }
    if (o->managers) {
        run_managed_seed(o, ret);
        return;
    }
    struct trial r = {.world = sim_world_new(o->seed), .options = o};
    log_set_sink(print_log, &r);
    r.trace = trace_new(&r, o);
    draw_scale(&r);
    faults_draw(&r);
    workload_draw(&r);
    if (o->clients && r.n_clients > o->clients)
        r.n_clients = o->clients;
    r.history = history_new(r.n_cells);
    r.scale.sizes.threads = o->threads;
    r.cluster = cluster_new(r.world, o->seed, &r.scale.sizes);
    r.cluster->user = &r;
    r.cluster->beyond = o->beyond;
    r.cluster->on_session_ended = on_session_ended;
    r.cluster->on_session = on_session;
    if (!r.cluster->broken)
        r.checks = checks_new(r.cluster);
    workload_start(&r);
    guests_start(&r, "vol0", r.scale.sizes.unused_bytes / BLOCK_SIZE);
    faults_start(&r);
    side_groups_start(&r);
    snapshot_work_start(&r);
    status_start(&r);
    uint64_t length = o->fault_ns ? o->fault_ns : r.scale.fault_ns;
    ret->fault_ns = length;
    if (!r.cluster->broken && o->scenario_kind == SCENARIO_RESTORE) {
        restore_play(&r);
    } else if (!r.cluster->broken && o->scenario_kind == SCENARIO_STAMPS) {
        if (restore_play_observed(&r))
            finish(&r);
    } else if (!r.cluster->broken) {
        run_until(&r, NULL, length);
        if (!r.cluster->broken)
            finish(&r);
    }
    fill_result(&r, ret);
    r.cluster->on_session_ended = NULL;
    snapshot_work_free(&r);
    workload_free(&r);
    side_groups_free(&r);
    sim_set_tap(r.world, NULL);
    sim_after_steps(r.world, NULL, NULL);
    cluster_free(r.cluster);
    sim_world_free(r.world);
    faults_free(&r);
    status_free(&r);
    history_free(r.history);
    trace_free(r.trace);
    log_set_sink(NULL, NULL);
}
