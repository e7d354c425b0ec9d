/* SPDX-License-Identifier: Apache-2.0 */
/*
 * See verify.h. A verification consists of passes, and a shard runs one pass at a time:
 *
 *   SAVING -> QUEUED -> (its pass) -> PAUSING -> SAVING ...    while blocks are unreadable
 *                                  -> CONCLUDING -> RESTING    with a result
 *
 * The first pass reads all regions, and the later ones those with unreadable blocks.
 *
 * Invariants:
 * - A checkpoint precedes each pass, because a pass reads only the extents.
 * - A result is published only when the repairs that it counts on are durable.
 * - A result belongs to one state of the data: a resync ends the verification.
 */
#include "replica/scrub/verify.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/bits.h"
#include "base/util/mark.h"
#include "replica/scrub/failed_reads.h"
#include "replica/scrub/former.h"
#include "replica/scrub/repair.h"

/* So many passes must fail alike, so that a transient error of either disk proves nothing. */
#define FAILED_PASSES 3u
#define PASS_PAUSE_NS (2 * REPAIR_RETRY_NS)
#define ORDER_LIFE_NS (30 * NS_PER_S) /* An order ends when no manager repeats it. */
#define RETRY_MIN_NS (2 * NS_PER_S)
#define RETRY_MAX_NS (300 * NS_PER_S)
#define RETRY_PER_BUSY_TIME \
    20u                        /* Attempts that keep failing take at most 5 % of the disk's time. */
#define PAUSE_PER_STEP_TIME 3u /* Beside clients, a pass takes at most a quarter of that time. */

struct verification {
    struct replica_group *group;
    enum { SAVING, QUEUED, PAUSING, CONCLUDING, RESTING } state;
    struct timer timer;          /* It is set in all states but QUEUED. */
    struct list link;            /* In verifier.queue, or linked to itself. */
    struct verify_request order; /* Its id is 0 if the member verifies for itself. */
    struct verify_reply result;
    uint64_t created_ns, ordered_ns, saving_ns, retry_ns;
    uint64_t resync_start;
    uint64_t checkpoints;     /* The count of checkpoints that it waits for. */
    uint64_t repaired_blocks; /* The store's count when that wait began. */
    /* The current attempt. */
    uint32_t first_region, last_region;
    uint64_t fewest_unreadable, busy_ns;
    uint32_t needed, n_failed_passes;
};

struct verifier {
    struct replica *replica;
    struct list queue;
    struct timer timer; /* Starts the next step. */
    bool in_store;
    uint64_t n_steps, step_ns;
    struct store_scrub step;
    struct former_repair repair;
    struct pass {
        struct verification *of; /* NULL between passes. */
        uint32_t region, last_region;
        uint64_t unreadable;
        bool rewrites_pages;
    } pass;
};

static void set_timer(struct replica *r, struct timer *t, uint64_t in_ns)
{
    if (!r->closing)
        timer_set(r->reactor, t, io_now(r->reactor) + in_ns);
}

static struct store_stats stats_of(const struct replica *r)
{
    struct store_stats stats;
    store_get_stats(r->store, &stats);
    return stats;
}

static uint64_t resync_start_of(const struct replica_group *g)
{
    struct store_resync_state state;
    store_resync_state(g->replica->store, g->id, &state);
    return state.resync_start;
}

static bool is_complete_copy(const struct replica_group *g)
{
    return !g->acceptor.needs_resync && !replica_is_witness(g) && !g->replica->storage_lost;
}

static bool is_wanted(const struct verification *v)
{
    const struct replica_group *g = v->group;
    bool is_ordered = v->order.id && io_now(g->replica->reactor) - v->ordered_ns < ORDER_LIFE_NS;
    return is_complete_copy(g) && v->resync_start == resync_start_of(g) &&
           (is_ordered || store_lacks_blocks(g->replica->store, g->id));
}

/* ---- between the passes ---- */

/* A checkpoint that is running may have begun before the last change. */
static void await_checkpoint(struct verification *v, bool concludes)
{
    struct replica *r = v->group->replica;
    struct store_stats stats = stats_of(r);
    v->state = concludes ? CONCLUDING : SAVING;
    v->checkpoints = stats.checkpoints_done + 1 + stats.checkpointing;
    v->repaired_blocks = stats.repaired_blocks;
    v->saving_ns = io_now(r->reactor);
    store_checkpoint(r->store);
    set_timer(r, &v->timer, NS_PER_MS);
}

static void begin_attempt(struct verification *v)
{
    v->first_region = 0;
    v->last_region = UINT32_MAX - 1;
    v->fewest_unreadable = UINT64_MAX;
    v->busy_ns = 0;
    await_checkpoint(v, false);
}

static void publish(struct verification *v)
{
    struct replica_group *g = v->group;
    struct replica *r = g->replica;
    uint64_t now_ns = io_now(r->reactor);
    uint64_t backoff_ns = min_u64((now_ns - v->created_ns) / 4, RETRY_MAX_NS);
    MARK_IF(v->fewest_unreadable > 0, "verify: blocks stay unreadable");
    v->result = (struct verify_reply){
        .unreadable_blocks = v->fewest_unreadable, .needed = v->needed, .has_result = 1};
    store_set_lacks_blocks(r->store, g->id, v->fewest_unreadable > 0);
    failed_reads_retry(g);
    inventory_watch(g);
    v->state = RESTING;
    v->retry_ns = now_ns + max_u64(backoff_ns, RETRY_PER_BUSY_TIME * v->busy_ns);
    set_timer(r, &v->timer, RETRY_MIN_NS);
}

static void on_timer(struct timer *t)
{
    struct verification *v = container_of(t, struct verification, timer);
    struct replica *r = v->group->replica;
    uint64_t now_ns = io_now(r->reactor);
    if (!is_wanted(v)) {
        verify_stop(v->group);
    } else if (v->state == RESTING && (v->result.unreadable_blocks == 0 || now_ns < v->retry_ns)) {
        set_timer(r, t, RETRY_MIN_NS);
    } else if (v->state == RESTING) {
        begin_attempt(v);
    } else if (v->state == PAUSING) {
        await_checkpoint(v, false);
    } else if (stats_of(r).checkpoints_done < v->checkpoints) {
        set_timer(r, t, min_u64(NS_PER_MS + (now_ns - v->saving_ns) / 2, NS_PER_S));
    } else if (v->state == CONCLUDING) {
        publish(v);
    } else {
        v->state = QUEUED;
        list_push_back(&r->verifier->queue, &v->link);
        if (!r->verifier->pass.of)
            set_timer(r, &r->verifier->timer, 0);
    }
}

/* ---- a pass ---- */

static void end_pass(struct verifier *all)
{
    struct pass *p = &all->pass;
    struct verification *v = p->of;
    p->of = NULL;
    if (p->unreadable < v->fewest_unreadable) {
        v->fewest_unreadable = p->unreadable;
        v->needed = v->n_failed_passes = 0;
    }
    v->needed |= all->repair.needed;
    if (p->unreadable > 0 && ++v->n_failed_passes < FAILED_PASSES) {
        v->state = PAUSING;
        set_timer(all->replica, &v->timer, PASS_PAUSE_NS);
    } else if (p->rewrites_pages || stats_of(all->replica).repaired_blocks != v->repaired_blocks) {
        await_checkpoint(v, true); /* The pass may have read a block that is only in memory. */
    } else {
        publish(v);
    }
    set_timer(all->replica, &all->timer, 0);
}

static void begin_region(struct verifier *all, uint32_t from)
{
    uint64_t group = all->pass.of->group->id;
    all->pass.region = store_next_region(all->replica->store, group, from);
    all->step =
        (struct store_scrub){.group = group, .block = (uint64_t)all->pass.region * REGION_BLOCKS};
}

static void on_repaired(struct former_repair *f)
{
    set_timer(f->replica, &f->replica->verifier->timer, 0);
}

static void repair_found_blocks(struct verifier *all)
{
    struct pass *p = &all->pass;
    if (p->unreadable == 0)
        p->of->first_region = p->region;
    p->of->last_region = p->region;
    p->unreadable += bits_count(all->step.found, CHUNK_BLOCKS);
    former_repair_start(&all->repair); /* The store has started the repair from the voters. */
}

static void on_step(struct store_scrub *c)
{
    struct verifier *all = container_of(c, struct verifier, step);
    struct replica *r = all->replica;
    struct verification *v = all->pass.of;
    uint64_t took_ns = io_now(r->reactor) - all->step_ns;
    all->in_store = false;
    all->n_steps++;
    all->pass.rewrites_pages |= c->page_rewritten;
    if (v)
        v->busy_ns += took_ns;
    if (!v) {
        set_timer(r, &all->timer, 0);
    } else if (c->err == -ENOENT) {
        begin_region(all, all->pass.region + 1);
        set_timer(r, &all->timer, 0);
    } else if (c->err) {
        verify_stop(v->group);
    } else if (bits_any(c->found, CHUNK_BLOCKS)) {
        repair_found_blocks(all);
    } else {
        uint64_t pause_ns = min_u64(PAUSE_PER_STEP_TIME * took_ns, NS_PER_S / 10);
        set_timer(r, &all->timer, store_has_clients(r->store) ? pause_ns : 0);
    }
    replica_end_operation(r);
}

static void begin_pass(struct verifier *all, struct verification *v)
{
    list_remove(&v->link);
    all->pass = (struct pass){.of = v, .last_region = v->last_region};
    all->repair = (struct former_repair){all->replica, &v->order, &all->step, .done = on_repaired};
    begin_region(all, v->first_region);
}

static void run_step(struct timer *t)
{
    struct verifier *all = container_of(t, struct verifier, timer);
    if (all->in_store || (!all->pass.of && list_empty(&all->queue)))
        return;
    if (!all->pass.of)
        begin_pass(all, container_of(all->queue.next, struct verification, link));
    if (!is_wanted(all->pass.of)) {
        verify_stop(all->pass.of->group);
    } else if (all->pass.region > all->pass.last_region) {
        end_pass(all);
    } else {
        all->in_store = true;
        all->step_ns = io_now(all->replica->reactor);
        all->step.fn = on_step;
        replica_begin_operation(all->replica);
        store_scrub_next(all->replica->store, &all->step);
    }
}

/* ---- the interface ---- */

static void start(struct replica_group *g, const struct verify_request *order)
{
    verify_stop(g);
    struct verification *v = g->verification = calloc_must(1, sizeof *v);
    *v = (struct verification){.group = g,
                               .timer.fn = on_timer,
                               .order = *order,
                               .created_ns = io_now(g->replica->reactor),
                               .resync_start = resync_start_of(g)};
    list_init(&v->link);
    begin_attempt(v);
}

bool verify_order(struct replica_group *g, const struct verify_request *order,
                  struct verify_reply *ret)
{
    if (!is_complete_copy(g) || g->acceptor.committed.label.recoveries != order->recoveries ||
        store_applied(g->replica->store, g->id) < order->slot)
        return false;
    if (!g->verification || g->verification->order.id != order->id || !is_wanted(g->verification))
        start(g, order);
    g->verification->ordered_ns = io_now(g->replica->reactor);
    *ret = g->verification->result;
    ret->n_steps = g->replica->verifier->n_steps;
    return true;
}

void verify_if_lacking(struct replica_group *g)
{
    if (!store_lacks_blocks(g->replica->store, g->id) || !is_complete_copy(g))
        return;
    if (!g->verification || !is_wanted(g->verification))
        start(g, &(struct verify_request){0});
    else if (g->verification->state == RESTING)
        begin_attempt(g->verification);
}

void verify_stop(struct replica_group *g)
{
    struct verification *v = g->verification;
    struct verifier *all = g->replica->verifier;
    if (!v)
        return;
    if (all->pass.of == v) {
        all->pass.of = NULL;
        former_repair_cancel(&all->repair);
        set_timer(g->replica, &all->timer, 0);
    }
    timer_cancel(g->replica->reactor, &v->timer);
    list_remove(&v->link);
    free(v);
    g->verification = NULL;
}

void verify_init(struct replica *r)
{
    r->verifier = calloc_must(1, sizeof *r->verifier);
    r->verifier->replica = r;
    r->verifier->timer.fn = run_step;
    list_init(&r->verifier->queue);
}

void verify_close(struct replica *r)
{
    timer_cancel(r->reactor, &r->verifier->timer);
}
