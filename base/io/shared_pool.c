/* SPDX-License-Identifier: Apache-2.0 */
/* See shared_pool.h. */
#include "base/io/shared_pool.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"

/* The sender returns a slot's memory to the system after one or two such periods without use. */
#define IDLE_NS (5 * NS_PER_S)
/* All pools of a sending thread together get this fraction of its arena's limit in addition. */
#define ARENA_SHARE 8u

/* The start of the shared memory. Daemons of different versions may share it. */
struct shared_flags {
    atomic_bool has_receiver;
    atomic_bool is_out[SHARED_SLOTS_MAX];
};
static_assert(sizeof(struct shared_flags) == 1 + SHARED_SLOTS_MAX, "each flag is one byte");

struct shared_buf {
    struct foreign_buf foreign;
    struct shared_pool *pool;
    uint32_t first, n; /* Its slots. */
};

struct slot {
    bool is_held;    /* It is part of a buffer of this process. */
    bool has_memory; /* This field and the next are only for the sender. */
    bool was_used;   /* Since the timer last fired. */
};

struct shared_pool {
    struct reactor *reactor;
    struct shared_memory *memory;
    struct shared_flags *flags;
    enum shared_end end;
    bool is_closed;
    uint32_t n_slots, n_bufs;
    uint32_t n_with_memory;
    struct timer idle;
    struct slot slot[];
};

static uint32_t slots_for(uint32_t len)
{
    return (len + SHARED_SLOT_BYTES - 1) / SHARED_SLOT_BYTES;
}

static size_t offset_of_slot(uint32_t i)
{
    return (size_t)i * SHARED_SLOT_BYTES;
}

static bool is_out(const struct shared_pool *p, uint32_t i)
{
    return atomic_load_explicit(&p->flags->is_out[i], memory_order_acquire);
}

/* The other end that sees the flag also sees that this end is done with the data. */
static void set_out(const struct shared_buf *b, bool value)
{
    for (uint32_t i = b->first; i < b->first + b->n; i++)
        atomic_store_explicit(&b->pool->flags->is_out[i], value, memory_order_release);
}

/* ---- buffers ---- */

static void free_if_unused(struct shared_pool *p)
{
    if (!p->is_closed || p->n_bufs > 0)
        return;

    p->reactor->shared_bytes -= offset_of_slot(p->n_with_memory);
    p->memory->ops->close(p->memory);
    free(p);
}

static void on_release(struct foreign_buf *foreign)
{
    struct shared_buf *b = container_of(foreign, struct shared_buf, foreign);
    struct shared_pool *p = b->pool;
    MARK_IF(p->is_closed, "shared: a buffer has outlived its connection");

    for (uint32_t i = b->first; i < b->first + b->n; i++)
        p->slot[i].is_held = false;
    if (p->end == SHARED_RECEIVER)
        set_out(b, false);

    free(b);
    p->n_bufs--;
    free_if_unused(p);
}

static struct buf *hold(struct shared_pool *p, uint32_t first, uint32_t n)
{
    for (uint32_t i = first; i < first + n; i++) {
        assert(!p->slot[i].is_held);
        p->slot[i].is_held = p->slot[i].was_used = true;
    }

    struct shared_buf *b = must_realloc(NULL, sizeof *b);
    struct buf buf = {
        .data = p->memory->data + offset_of_slot(first), .cap = n * SHARED_SLOT_BYTES, .refs = 1};
    *b = (struct shared_buf){.foreign = {buf, on_release}, .pool = p, .first = first, .n = n};
    p->n_bufs++;
    return &b->foreign.buf;
}

/* ---- the sender ---- */

static bool is_free(const struct shared_pool *p, uint32_t i)
{
    return !p->slot[i].is_held && !is_out(p, i);
}

/* Returns the first of n free slots, or 0. It is the lowest run, so that the others become idle. */
static uint32_t find_free(const struct shared_pool *p, uint32_t n)
{
    for (uint32_t i = 1, run = 0; i < p->n_slots; i++) {
        run = is_free(p, i) ? run + 1 : 0;
        if (run == n)
            return i + 1 - n;
    }
    return 0;
}

/* The memory is allocated in advance, because a lack of it would otherwise fail the disk's read. */
static bool give_memory(struct shared_pool *p, uint32_t i)
{
    struct reactor *r = p->reactor;
    if (p->slot[i].has_memory)
        return true;
    if (r->shared_bytes + SHARED_SLOT_BYTES > arena_limit_bytes(r->arena) / ARENA_SHARE ||
        p->memory->ops->allocate(p->memory, offset_of_slot(i), SHARED_SLOT_BYTES) < 0)
        return false;

    p->slot[i].has_memory = true;
    r->shared_bytes += SHARED_SLOT_BYTES;
    if (p->n_with_memory++ == 0)
        timer_set(r, &p->idle, io_iteration_now(r) + IDLE_NS);
    return true;
}

static void on_idle(struct timer *t)
{
    struct shared_pool *p = container_of(t, struct shared_pool, idle);
    for (uint32_t i = 1; i < p->n_slots; i++) {
        struct slot *s = &p->slot[i];
        bool is_idle = s->has_memory && !s->was_used;
        s->was_used = false;
        MARK_IF(is_idle && is_out(p, i), "shared: a slot stays out for long");
        if (!is_idle || !is_free(p, i))
            continue;

        p->memory->ops->discard(p->memory, offset_of_slot(i), SHARED_SLOT_BYTES);
        s->has_memory = false;
        p->n_with_memory--;
        p->reactor->shared_bytes -= SHARED_SLOT_BYTES;
    }

    if (p->n_with_memory > 0)
        timer_set(p->reactor, t, io_iteration_now(p->reactor) + IDLE_NS);
}

struct buf *shared_pool_alloc(struct shared_pool *p, uint32_t len)
{
    assert(p->end == SHARED_SENDER && !p->is_closed && len > 0);
    if (!atomic_load(&p->flags->has_receiver))
        return NULL;

    uint32_t n = slots_for(len), first = find_free(p, n);
    MARK_IF(first == 0, "shared: no slot is free");
    if (first == 0)
        return NULL;

    for (uint32_t i = first; i < first + n; i++)
        if (!give_memory(p, i))
            return NULL;
    return hold(p, first, n);
}

uint32_t shared_pool_send(struct shared_pool *p, const struct buf *b)
{
    assert(p->end == SHARED_SENDER);
    if ((uintptr_t)b->data - (uintptr_t)p->memory->data >= p->memory->size_bytes)
        return 0;

    const struct shared_buf *own = container_of((uintptr_t)b, struct shared_buf, foreign.buf);
    MARK("shared: a buffer is sent");
    set_out(own, true);
    return own->first;
}

/* ---- the receiver ---- */

struct buf *shared_pool_receive(struct shared_pool *p, uint32_t slot, uint32_t len)
{
    uint32_t n = slots_for(len);
    if (p->end != SHARED_RECEIVER || slot == 0 || n == 0 || (uint64_t)slot + n > p->n_slots)
        return NULL;

    for (uint32_t i = slot; i < slot + n; i++)
        if (p->slot[i].is_held || !is_out(p, i))
            return NULL;
    return hold(p, slot, n);
}

/* ---- both ends ---- */

struct shared_pool *shared_pool_open(struct conn *c, enum shared_end end)
{
    struct shared_memory *memory = c->shared;
    if (!memory)
        return NULL;

    c->shared = NULL;
    assert(memory->size_bytes >= SHARED_SLOT_BYTES);
    uint32_t n_slots = (uint32_t)min_u64(memory->size_bytes / SHARED_SLOT_BYTES, SHARED_SLOTS_MAX);
    struct shared_pool *p = must_calloc(1, sizeof *p + n_slots * sizeof *p->slot);
    *p = (struct shared_pool){.reactor = c->reactor,
                              .memory = memory,
                              .flags = (void *)memory->data,
                              .end = end,
                              .n_slots = n_slots,
                              .idle.fn = on_idle};

    if (end == SHARED_RECEIVER)
        atomic_store(&p->flags->has_receiver, true);
    return p;
}

void shared_pool_close(struct shared_pool *p)
{
    if (!p)
        return;

    p->is_closed = true;
    timer_cancel(p->reactor, &p->idle);
    free_if_unused(p);
}
