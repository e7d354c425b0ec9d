/* SPDX-License-Identifier: Apache-2.0 */
/*
 * See verify.h. A verification consists of passes, and a shard runs one pass at a time:
 *
 *   SAVING -> QUEUED -> (its pass) -> PAUSING -> SAVING ...    while blocks are unreadable
 *                                  -> CONCLUDING -> RESTING    with a result
 *
 * The first pass reads all regions, and the later ones those in which any read has found damage.
 * The shard cannot start without its meta pages and the superblock, so they are read as well.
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
#include "base/util/must.h"
#include "replica/scrub/failed_reads.h"
#include "replica/scrub/former.h"
#include "replica/scrub/repair.h"
#include "replica/scrub/scrub_internal.h"

/* This many passes must fail without improvement, because a transient error of either disk proves
 * nothing. */
#define FAILED_PASSES 3u
#define PASS_PAUSE_NS (2 * REPAIR_RETRY_NS)
#define META_RETRY_NS (10 * NS_PER_MS)
#define ORDER_LIFE_NS (30 * NS_PER_S) /* An order ends when no manager repeats it. */
#define RETRY_MIN_NS (2 * NS_PER_S)
#define RETRY_MAX_NS (300 * NS_PER_S)
/* Attempts that keep failing take at most 5 % of the disk's time. */
#define RETRY_PER_BUSY_TIME 20u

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
    uint32_t first_region, last_region; /* Of the next pass. Without any, the first is higher. */
    uint64_t fewest_unreadable, busy_ns;
    uint32_t needed, n_failed_passes;
};

struct verifier {
    struct replica *replica;
    struct list queue;
    struct timer timer; /* Starts the next step. */
    bool in_store;      /* A step waits for its turn, or runs. */
    bool is_urgent; /* An urgent verification runs or waits, so all passes get the larger share. */
    struct background_piece piece;
    uint64_t n_steps, step_ns;
    uint64_t meta_sound_ns; /* The start of the last pass that has found all meta pages intact. */
    struct store_scrub_meta meta;
    struct store_scrub step;
    struct former_repair repair;
    struct pass {
        struct verification *of; /* NULL between passes. */
        uint32_t region, last_region;
        uint64_t started_ns, unreadable;
        bool reads_meta, rewrites_pages;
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

/* Returns true while the verification should continue: no resync has begun since its start, and a
 * manager keeps ordering it or the member lacks blocks. */
static bool is_wanted(const struct verification *v)
{
    const struct replica_group *g = v->group;
    bool is_ordered = v->order.id && io_now(g->replica->reactor) - v->ordered_ns < ORDER_LIFE_NS;
    return is_complete_copy(g) && v->resync_start == resync_start_of(g) &&
           (is_ordered || store_lacks_blocks(g->replica->store, g->id));
}

/* ---- between the passes ---- */

/* Starts a checkpoint, and polls until it is durable. */
static void await_checkpoint(struct verification *v, bool concludes)
{
    struct replica *r = v->group->replica;
    struct store_stats stats = stats_of(r);
    v->state = concludes ? CONCLUDING : SAVING;

    /* A checkpoint that is already running may have begun before the last change, so it does not
     * count. */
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

static void pause_before_pass(struct verification *v)
{
    v->state = PAUSING;
    set_timer(v->group->replica, &v->timer, PASS_PAUSE_NS);
}

/* Returns true if another read has found damage after a pass without findings. That pass is then no
 * evidence (V2). */
static bool is_outdated(const struct verification *v)
{
    return v->fewest_unreadable == 0 && v->first_region <= v->last_region;
}

static void withdraw_result(struct verification *v)
{
    MARK("verify: a read finds damage after the pass");
    v->result.has_result = 0;
    v->fewest_unreadable = UINT64_MAX;
    pause_before_pass(v);
}

static void publish(struct verification *v)
{
    if (is_outdated(v)) {
        withdraw_result(v);
        return;
    }

    struct replica_group *g = v->group;
    struct replica *r = g->replica;
    uint64_t now_ns = io_now(r->reactor);
    uint64_t backoff_ns = min_u64((now_ns - v->created_ns) / 4, RETRY_MAX_NS);

    MARK_IF(v->fewest_unreadable > 0, "verify: blocks stay unreadable");
    v->result = (struct verify_reply){
        .unreadable_blocks = v->fewest_unreadable, .needed = v->needed, .has_result = 1};

    store_set_lacks_blocks(r->store, g->id, v->fewest_unreadable > 0);
    failed_reads_retry(g);
    changes_watch(g);

    /* If blocks stay unreadable, another attempt follows after a pause that grows with the age of
     * the verification. */
    v->state = RESTING;
    v->retry_ns = now_ns + max_u64(backoff_ns, RETRY_PER_BUSY_TIME * v->busy_ns);
    set_timer(r, &v->timer, RETRY_MIN_NS);
}

/* Advances a verification between its passes. See the diagram at the top. */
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
        /* The checkpoint is not durable yet. The polls become rarer the longer it takes. */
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

    /* Progress begins the count of failed passes again, and makes the earlier needs obsolete. */
    if (p->unreadable < v->fewest_unreadable) {
        v->fewest_unreadable = p->unreadable;
        v->needed = v->n_failed_passes = 0;
    }
    v->needed |= all->repair.needed;

    if (p->unreadable > 0 && ++v->n_failed_passes < FAILED_PASSES) {
        pause_before_pass(v);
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
    verify_note_damage(p->of->group, all->step.chunk_block);
    p->unreadable += bits_count(all->step.found, CHUNK_BLOCKS);
    former_repair_start(&all->repair); /* The store has started the repair from the voters. */
}

static void end_step(struct verifier *all)
{
    all->in_store = false;
    background_end(store_background(all->replica->store), &all->piece);
}

static void on_meta_step(struct store_scrub_meta *m)
{
    struct verifier *all = container_of(m, struct verifier, meta);
    struct pass *p = &all->pass;

    end_step(all);
    all->n_steps += m->err == 0;
    p->rewrites_pages |= m->n_bad > 0;

    /* -ENOENT means that all meta pages have been read. Other errors are retried. */
    p->reads_meta = m->err != -ENOENT;

    if (m->n_bad > 0)
        log_warning("a superblock copy or a checkpoint page is damaged on this disk; rewriting it "
                    "from memory; replace the disk if this happens often");

    if (!p->reads_meta && !p->rewrites_pages)
        all->meta_sound_ns = p->started_ns;
    set_timer(all->replica, &all->timer, m->err && p->reads_meta ? META_RETRY_NS : 0);

    replica_end_operation(all->replica);
}

static void on_step(struct store_scrub *c)
{
    struct verifier *all = container_of(c, struct verifier, step);
    struct replica *r = all->replica;
    struct verification *v = all->pass.of;
    uint64_t took_ns = io_now(r->reactor) - all->step_ns;

    end_step(all);
    all->n_steps++;
    all->pass.rewrites_pages |= c->page_rewritten;
    if (v)
        v->busy_ns += took_ns;

    if (!v) {
        /* The verification was stopped during the step. */
        set_timer(r, &all->timer, 0);
    } else if (c->err == -ENOENT) { /* The region has been read. */
        begin_region(all, all->pass.region + 1);
        set_timer(r, &all->timer, 0);
    } else if (c->err) {
        verify_stop(v->group);
    } else if (bits_any(c->found, CHUNK_BLOCKS)) {
        repair_found_blocks(all);
    } else {
        set_timer(r, &all->timer, 0);
    }

    replica_end_operation(r);
}

/* Returns the first urgent verification of the queue, or else its oldest one. */
static struct verification *choose_next(const struct verifier *all)
{
    list_for_each(l, &all->queue) {
        struct verification *v = container_of(l, struct verification, link);
        if (v->order.is_urgent)
            return v;
    }
    return container_of(all->queue.next, struct verification, link);
}

/* One reading of the meta pages serves all verifications that were waiting at its start. */
static void begin_pass(struct verifier *all, struct verification *v)
{
    all->is_urgent = v->order.is_urgent;
    list_remove(&v->link);

    all->pass = (struct pass){.of = v,
                              .last_region = v->last_region,
                              .started_ns = io_now(all->replica->reactor),
                              .reads_meta = v->order.id && all->meta_sound_ns <= v->created_ns};
    all->meta = (struct store_scrub_meta){.needs_superblock = true, .fn = on_meta_step};
    all->repair = (struct former_repair){all->replica, &v->order, &all->step, .done = on_repaired};

    begin_region(all, v->first_region);

    /* Damage that is found from now on selects the regions of the next pass. */
    v->first_region = UINT32_MAX;
    v->last_region = 0;
}

static void run_step(struct timer *t)
{
    struct verifier *all = container_of(t, struct verifier, timer);
    if (all->in_store || (!all->pass.of && list_empty(&all->queue)))
        return;

    if (!all->pass.of)
        begin_pass(all, choose_next(all));

    if (!is_wanted(all->pass.of)) {
        verify_stop(all->pass.of->group);
    } else if (!all->pass.reads_meta && all->pass.region > all->pass.last_region) {
        end_pass(all);
    } else {
        all->in_store = true;
        all->piece.is_urgent = all->is_urgent;
        all->piece.deadline_ns = io_now(all->replica->reactor) + SCRUB_TURN_NS;
        background_submit(store_background(all->replica->store), &all->piece);
    }
}

static void on_turn(struct background_piece *p)
{
    struct verifier *all = container_of(p, struct verifier, piece);
    if (!all->pass.of || all->replica->closing) {
        end_step(all);
        set_timer(all->replica, &all->timer, 0);
        return;
    }

    all->step_ns = io_now(all->replica->reactor);
    all->step.fn = on_step;
    replica_begin_operation(all->replica);
    if (all->pass.reads_meta)
        store_scrub_meta_next(all->replica->store, &all->meta);
    else
        store_scrub_next(all->replica->store, &all->step);
}

/* ---- the interface ---- */

static void start(struct replica_group *g, const struct verify_request *order)
{
    verify_stop(g);

    struct verification *v = g->verification = must_calloc(1, sizeof *v);
    *v = (struct verification){.group = g,
                               .timer.fn = on_timer,
                               .order = *order,
                               .created_ns = io_now(g->replica->reactor),
                               .resync_start = resync_start_of(g)};
    list_init(&v->link);

    /* V2: the disk must be able to restart, so an ordered verification also rewrites the table of
     * snapshots. */
    if (order->id)
        store_rewrite_table(g->replica->store, g->id);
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
    g->verification->order.is_urgent = order->is_urgent;
    g->replica->verifier->is_urgent |= order->is_urgent && g->verification->state == QUEUED;

    *ret = g->verification->result;
    ret->n_steps = g->replica->verifier->n_steps;
    return true;
}

void verify_note_damage(struct replica_group *g, uint64_t block)
{
    struct verification *v = g->verification;
    if (!v)
        return;

    v->first_region = (uint32_t)min_u64(v->first_region, block / REGION_BLOCKS);
    v->last_region = (uint32_t)max_u64(v->last_region, block / REGION_BLOCKS);

    if (v->state == RESTING && is_outdated(v))
        withdraw_result(v);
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
    r->verifier = must_calloc(1, sizeof *r->verifier);
    r->verifier->replica = r;
    r->verifier->timer.fn = run_step;
    r->verifier->piece =
        (struct background_piece){.start = on_turn, .flow = FLOW_VERIFY, .bytes = SCRUB_STEP_BYTES};
    list_init(&r->verifier->queue);
}

void verify_close(struct replica *r)
{
    timer_cancel(r->reactor, &r->verifier->timer);
}

void verify_free(struct replica *r)
{
    pairing_cancel(&r->verifier->repair.pairing);
    free(r->verifier);
}
