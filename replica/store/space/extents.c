/* SPDX-License-Identifier: Apache-2.0 */
/* See extents.h. */
#include "replica/store/space/extents.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/io/error.h"
#include "base/log/log.h"
#include "base/util/mark.h"
#include "base/util/must.h"

/* One allocation or discard covers at most this many units, because it locks the file. */
#define STEP_UNITS_MAX 32u
/* The least time for one discard, which limits their number when free space is scattered. */
#define DISCARD_MIN_NS (10 * NS_PER_MS)

static void add_extent(struct extents *x, struct dev *dev, enum unit_state state)
{
    x->extent = store_reserve(x->extent, &x->cap, x->n + 1, sizeof(struct extent *));
    x->extent[x->n] = must_calloc(1, sizeof(struct extent));
    *x->extent[x->n++] = (struct extent){.extents = x, .dev = dev};
    allocator_add_extent(x->allocator, state);
}

static void on_retry_timer(struct timer *t)
{
    env_kick(container_of(t, struct extents, retry_timer)->env);
}

static void on_timer(struct timer *t)
{
    env_kick(container_of(t, struct extents, timer)->env);
}

void extents_init(struct extents *x, struct store_env *env, struct allocator *allocator,
                  const struct extents_setup *setup)
{
    const struct superblock *sb = setup->sb;
    *x = (struct extents){.env = env,
                          .allocator = allocator,
                          .dir = setup->dir,
                          .superblock_writer = setup->superblock_writer,
                          .extent_blocks = sb->extent_bytes / BLOCK_SIZE,
                          .count.shard = setup->shard,
                          .step_units = STEP_UNITS_MAX,
                          .retry_timer.fn = on_retry_timer,
                          .timer.fn = on_timer};
    snprintf(x->folder, sizeof x->folder, "%s", setup->folder);

    /* The bitmap and the capacity limit the number of extents. Without a directory, none is added.
     */
    uint64_t most = (uint64_t)sb->meta.bitmap_pages * ZONE_BLOCKS / x->extent_blocks;
    assert(sb->n_extents <= most && allocator->n_units == 0);
    if (sb->capacity_bytes)
        most = min_u64(most, sb->capacity_bytes / sb->extent_bytes);
    x->n_max = (uint32_t)max_u64(x->dir ? most : 0, sb->n_extents);

    for (uint32_t i = 0; i < sb->n_extents; i++)
        add_extent(x, setup->devs[i], UNIT_UNCERTAIN);
}

void extents_free(struct extents *x)
{
    timer_cancel(x->env->reactor, &x->retry_timer);
    timer_cancel(x->env->reactor, &x->timer);
    for (uint32_t i = 0; i < x->n; i++)
        free(x->extent[i]);
    free(x->extent);
}

/* ---- writing ---- */

void extents_write(struct extents *x, uint64_t place, const struct iovec *iov, unsigned n,
                   struct io_op *op)
{
    assert(x->n_flushing == 0 && !x->env->dead);
    x->extent[place / x->extent_blocks]->dirty = true;
    dev_write(extents_dev(x, place), iov, n, extents_offset(x, place), 0, op);
}

static void on_allocation_durable(struct io_op *op);

static void on_flushed(struct io_op *op)
{
    struct extents *x = container_of(op, struct extent, flush)->extents;
    x->n_flushing--;
    if (op->result < 0)
        env_fail(x->env, (int)op->result, "cannot flush an extent file");
    env_kick(x->env);
}

bool extents_flush(struct extents *x)
{
    for (uint32_t i = 0; i < x->n && x->n_flushing < 16; i++) {
        struct extent *e = x->extent[i];
        if (!e->dirty)
            continue;
        e->dirty = false;
        e->flush.fn = on_flushed;
        x->n_flushing++;
        dev_flush(e->dev, &e->flush);
    }

    /* The flush of an allocation may be the one that reports a failed write. */
    return x->n_flushing == 0 && !(x->range.n > 0 && x->op.fn == on_allocation_durable);
}

/* ---- taking space from the host ---- */

static bool may_retry(const struct extents *x)
{
    return x->retry_timer.heap_index == 0;
}

/* Logs each change of the cause, and not each attempt. */
static void note_failure(struct extents *x, const char *text)
{
    if (strcmp(text, x->error) != 0)
        log_warning("%s; trying again every %u s", text, (unsigned)(EXTENTS_RETRY_NS / NS_PER_S));
    snprintf(x->error, sizeof x->error, "%s", text);
    timer_set(x->env->reactor, &x->retry_timer, io_now(x->env->reactor) + EXTENTS_RETRY_NS);
    env_note_room(x->env);
}

static void note_success(struct extents *x)
{
    if (x->error[0] && !x->create_failed && !x->allocate_failed) {
        log_info("the store can grow again; no action needed");
        x->error[0] = 0;
    }
    env_note_room(x->env);
}

/* The superblock durably counts the new extent, so it may be used now. */
static void on_counted(struct superblock_writer_request *q)
{
    struct extents *x = container_of(q, struct extents, count);
    x->creating = x->create_failed = false;
    env_kick(x->env);
    if (q->err) {
        env_fail(x->env, q->err, "cannot write the superblock");
        return;
    }

    MARK("extents: a file was added");
    add_extent(x, x->create.dev, UNIT_ABSENT);
    note_success(x);
}

static void on_created(struct io_op *op)
{
    struct extents *x = container_of(op, struct extents, create.op);
    if (op->result < 0) {
        char text[sizeof x->error];
        MARK("extents: a file cannot be created");
        x->creating = false;
        x->create_failed = true;
        snprintf(text, sizeof text, "cannot create the extent file %s/%05u: %s", x->folder, x->n,
                 x->create.why ? x->create.why : error_text((int)op->result));
        note_failure(x, text);
        return;
    }

    /* The file is used only after the superblock counts it. */
    x->count.op = SUPERBLOCK_WRITER_GROW;
    x->count.fn = on_counted;
    superblock_writer_submit(x->superblock_writer, x->env->reactor, &x->count);
}

static uint32_t unprovisioned_units(const struct extents *x)
{
    return x->allocator->units[UNIT_ABSENT] + x->allocator->units[UNIT_UNCERTAIN];
}

/* A sparse file costs no space, so the next extent is created long before a client needs it. */
static void create_if_needed(struct extents *x)
{
    bool needed = unprovisioned_units(x) <= x->allocator->units_per_extent / 2;
    if (!needed && x->create_failed) { /* Space was returned, so no retry would clear the error. */
        x->create_failed = false;
        note_success(x);
    }

    bool must_wait = x->allocate_failed || (x->create_failed && !may_retry(x));
    if (!needed || x->creating || x->n == x->n_max || must_wait)
        return;

    char name[32];
    snprintf(name, sizeof name, "%s/%05u", x->folder, x->n);
    x->creating = true;
    x->create.sparse = true;
    x->create.op.fn = on_created;
    dev_create(x->dir, name, x->extent_blocks * BLOCK_SIZE, &x->create);
}

/* Starts `call`, which allocates or discards the units. fn receives the result. */
static void submit_range(struct extents *x, struct unit_range range, void (*fn)(struct io_op *op),
                         void (*call)(struct dev *, uint64_t, uint64_t, struct io_op *))
{
    uint64_t place = (uint64_t)range.first * UNIT_BLOCKS;
    assert(x->range.n == 0 && range.n > 0);
    x->range = range;
    x->op.fn = fn;
    call(extents_dev(x, place), extents_offset(x, place), (uint64_t)range.n * UNIT_BYTES, &x->op);
}

static void on_unit_discarded(struct io_op *op)
{
    struct extents *x = container_of(op, struct extents, op);
    x->range.n = 0;
    env_kick(x->env);
}

/* A failed allocation may have allocated a part of its range. Smaller allocations follow, until
 * every uncertain unit has been tried on its own.
 *
 * A full XFS refuses even a range that it has allocated already. Discarding an uncertain unit that
 * was refused gives it enough free space to confirm the others, so a restart keeps the reserve. A
 * peer may be reading a kept slab there, however. */
static void on_allocate_failed(struct extents *x, struct unit_range range, int err)
{
    allocator_set_units(x->allocator, range, range.n > 1 ? UNIT_UNCERTAIN : UNIT_ABSENT);
    x->step_units = (uint32_t)max_u64(range.n / 2, 1);
    if (range.n == 1 && x->range_is_uncertain && x->allocator->pinned_blocks == 0) {
        submit_range(x, range, on_unit_discarded, dev_discard);
        return;
    }

    if (x->allocator->units[UNIT_UNCERTAIN] > 0)
        return;
    char text[sizeof x->error];
    MARK("extents: the host has no space");
    x->allocate_failed = true;
    snprintf(text, sizeof text, "cannot allocate space for the extent file %s/%05u: %s", x->folder,
             range.first / x->allocator->units_per_extent, error_text(err));
    note_failure(x, text);
}

static void on_allocation_durable(struct io_op *op)
{
    struct extents *x = container_of(op, struct extents, op);
    struct unit_range range = x->range;
    x->range.n = 0;

    /* A flush reports the failure of an earlier write only once, so it cannot be repeated. */
    if (op->result < 0) {
        env_fail(x->env, (int)op->result, "cannot flush an extent file");
        env_kick(x->env);
        return;
    }

    allocator_set_units(x->allocator, range, UNIT_PROVISIONED);
    x->step_units = (uint32_t)min_u64(2 * x->step_units, STEP_UNITS_MAX);
    x->allocate_failed = false;
    note_success(x);
}

/* After a restart, a unit counts as provisioned if one of its blocks is used. So the allocation of
 * the whole unit must be durable before any block is. */
static void on_allocated(struct io_op *op)
{
    struct extents *x = container_of(op, struct extents, op);
    struct unit_range range = x->range;
    if (op->result < 0) {
        x->range.n = 0;
        on_allocate_failed(x, range, (int)op->result);
        env_kick(x->env);
        return;
    }
    op->fn = on_allocation_durable;
    dev_flush(extents_dev(x, (uint64_t)range.first * UNIT_BLOCKS), op);
}

/* Uncertain units come first, because the host may have allocated them already. */
static void allocate(struct extents *x)
{
    if (x->allocate_failed && !may_retry(x))
        return;
    struct unit_range range = allocator_find_units(x->allocator, UNIT_UNCERTAIN, x->step_units);
    x->range_is_uncertain = range.n > 0;
    if (range.n == 0)
        range = allocator_find_units(x->allocator, UNIT_ABSENT, x->step_units);
    if (range.n > 0)
        submit_range(x, range, on_allocated, dev_allocate);
}

/* ---- returning space to the host ---- */

static void on_discarded(struct io_op *op)
{
    struct extents *x = container_of(op, struct extents, op);
    uint64_t bytes = (uint64_t)x->range.n * UNIT_BYTES;
    if (op->result < 0) {
        /* The host may have discarded a part of the range. No further discard is tried. */
        log_warning("cannot return free space to the file system: %s; the store keeps and reuses "
                    "that space, no action needed",
                    error_text((int)op->result));
        allocator_set_units(x->allocator, x->range, UNIT_UNCERTAIN);
        x->discard_failed = true;
    } else {
        MARK("extents: space was returned to the host");
        x->discarded_bytes += x->range_is_uncertain ? 0 : bytes;
    }

    x->range.n = 0;
    x->next_discard_ns = io_now(x->env->reactor) +
                         max_u64(bytes * NS_PER_S / EXTENTS_DISCARD_BYTES_PER_S, DISCARD_MIN_NS);
    env_kick(x->env);
}

/* Uncertain units come last. Most of them are holes already, and there can be terabytes of them. */
static struct unit_range choose_discard(struct extents *x, bool spare_kept)
{
    struct unit_range range = {0};
    uint32_t most = (uint32_t)min_u64((uint64_t)x->returnable / UNIT_BLOCKS, STEP_UNITS_MAX);
    if (most > 0)
        range = allocator_find_idle_units(x->allocator, most, spare_kept);

    x->returnable -= (int64_t)range.n * UNIT_BLOCKS;
    x->range_is_uncertain = range.n == 0;
    /* A peer may be reading a kept slab in an uncertain unit. */
    if (range.n == 0 && x->allocator->pinned_blocks == 0)
        range = allocator_find_units(x->allocator, UNIT_UNCERTAIN, STEP_UNITS_MAX);

    /* The older checkpoint header may still refer to a young unit. */
    if (range.n > 0 && allocator_is_young(x->allocator, range.first))
        range.n = 0;
    return range;
}

/* Units that the last checkpoint header freed must wait for another checkpoint header. */
static bool waits_for_checkpoint(const struct extents *x)
{
    const struct allocator *a = x->allocator;
    return (x->returnable > 0 || a->units[UNIT_UNCERTAIN] > 0) && a->with_young.n > 0;
}

/* The lowest surplus of one observation may be returned during the next. Space that a workload
 * needs between two checkpoints is therefore not returned and taken again all the time. */
static void observe_surplus(struct extents *x, int64_t surplus, uint64_t now)
{
    /* One step of allocation is not surplus, or it would be returned after each allocation. */
    surplus -= (int64_t)min_u64(STEP_UNITS_MAX * UNIT_BLOCKS, x->extent_blocks);

    /* An observation that has lasted long enough decides how much may be returned. */
    if (x->observed_ns != 0 && now >= x->observed_ns + EXTENTS_IDLE_NS) {
        x->returnable = x->lowest_surplus > 0 ? x->lowest_surplus : 0;
        x->observed_ns = 0;
        x->next_discard_ns = now;
        if (waits_for_checkpoint(x))
            env_request_checkpoint(x->env);
    }

    if (x->observed_ns == 0 || surplus < x->lowest_surplus)
        x->lowest_surplus = surplus;

    /* Space that is needed again is not returned. */
    if (x->returnable > surplus)
        x->returnable = surplus > 0 ? surplus : 0;

    /* A new observation begins only if something could be returned, so an idle store has no timer.
     */
    if (x->observed_ns == 0 && (surplus >= UNIT_BLOCKS || x->allocator->units[UNIT_UNCERTAIN] > 0))
        x->observed_ns = now;
}

static void discard(struct extents *x, bool spare_kept, uint64_t now)
{
    struct unit_range range = choose_discard(x, spare_kept);
    if (range.n == 0) {
        x->next_discard_ns = now + (waits_for_checkpoint(x) ? NS_PER_S : EXTENTS_IDLE_NS);
        return;
    }

    allocator_set_units(x->allocator, range, UNIT_ABSENT);
    submit_range(x, range, on_discarded, dev_discard);
}

/* Observes the surplus, starts a discard if one is due, and sets the timer for the next step. */
static void return_space(struct extents *x, int64_t surplus, bool spare_kept)
{
    uint64_t now = io_iteration_now(x->env->reactor);
    if (x->next_discard_ns == 0)
        x->next_discard_ns = now + EXTENTS_IDLE_NS;

    observe_surplus(x, surplus, now);

    /* Kept slabs become surplus when large writes have ceased, and no event reports that. */
    if (spare_kept && x->timer.heap_index == 0)
        timer_set(x->env->reactor, &x->timer, now + EXTENTS_IDLE_NS);

    if (x->observed_ns == 0 || x->range.n > 0 || surplus < 0)
        return;
    if (now >= x->next_discard_ns)
        discard(x, spare_kept, now);

    uint64_t at = min_u64(x->next_discard_ns, x->observed_ns + EXTENTS_IDLE_NS);
    if (x->range.n == 0 && (x->timer.heap_index == 0 || x->timer.at_ns > at))
        timer_set(x->env->reactor, &x->timer, at);
}

/* ---- the interface ---- */

void extents_adjust(struct extents *x, int64_t surplus, bool spare_kept)
{
    if (surplus >= 0 && x->allocate_failed) { /* The space is no longer needed. */
        x->allocate_failed = false;
        x->error[0] = x->create_failed ? x->error[0] : 0;
    }

    create_if_needed(x);
    if (surplus < 0 && x->range.n == 0)
        allocate(x);
    if (!x->env->options.keep_space && !x->discard_failed && !x->env->closing)
        return_space(x, surplus, spare_kept);
}

bool extents_can_grow(const struct extents *x)
{
    return !x->allocate_failed &&
           (unprovisioned_units(x) > 0 || (x->n < x->n_max && !x->create_failed));
}

bool extents_are_busy(const struct extents *x)
{
    return x->creating || x->range.n > 0;
}
