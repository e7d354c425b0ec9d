/* SPDX-License-Identifier: Apache-2.0 */
/* The memory that the ends of a local connection share (conn.shared in base/io/io.h). It lasts
 * until both ends have closed it, or until the world ends.
 *
 * The connection's number chooses its size and its faults, so it draws no random number. */
#include "tests/sim/world/net.h"

#include <errno.h>
#include <stdlib.h>

#include "base/io/shared_pool.h"
#include "base/util/must.h"

#define NO_MEMORY_ONE_IN 8u
#define FAILS_ONE_IN 16u

struct sim_shared {
    struct list node; /* In sim_world.shared. */
    struct sim_shared_end {
        struct shared_memory memory;
        struct sim_shared *whole;
    } end[2];
    unsigned n_open;
    bool has_faults;
    uint64_t n_allocations;
    uint8_t bytes[];
};

static struct sim_shared *shared_of(struct shared_memory *m)
{
    return container_of(m, struct sim_shared_end, memory)->whole;
}

static int shared_allocate(struct shared_memory *m, size_t off, size_t len)
{
    struct sim_shared *s = shared_of(m);
    assert(off + len <= m->size_bytes);
    return s->has_faults && ++s->n_allocations % FAILS_ONE_IN == 0 ? -ENOMEM : 0;
}

static void shared_discard(struct shared_memory *m, size_t off, size_t len)
{
    assert(off + len <= m->size_bytes);
    memset(m->data + off, 0, len);
}

static void shared_free(struct sim_shared *s)
{
    list_remove(&s->node);
    free(s);
}

static void shared_close(struct shared_memory *m)
{
    if (--shared_of(m)->n_open == 0)
        shared_free(shared_of(m));
}

void sim_shared_open(struct sim_wire *w)
{
    static const struct shared_memory_ops ops = {shared_allocate, shared_discard, shared_close};

    /* A measurement gets the real size. Other runs must also see the slots run out. */
    bool has_faults = !w->world->config.whole_chunks;
    uint64_t choice = sim_mix(w->id ^ w->world->now_ns);
    if (has_faults && choice % NO_MEMORY_ONE_IN == 0)
        return;
    size_t size_bytes =
        has_faults ? (2 + (choice >> 8) % 32) * SHARED_SLOT_BYTES : SHARED_MEMORY_MAX_BYTES;

    struct sim_shared *s = must_calloc(1, sizeof *s + BLOCK_SIZE + size_bytes);
    uint8_t *data = s->bytes + (BLOCK_SIZE - (uintptr_t)s->bytes % BLOCK_SIZE);
    s->has_faults = has_faults;
    list_push_back(&w->world->shared, &s->node);

    for (unsigned side = 0; side < 2; side++) {
        s->end[side] = (struct sim_shared_end){{&ops, data, size_bytes}, s};
        if (!w->end[side])
            continue;
        w->end[side]->c.shared = &s->end[side].memory;
        s->n_open++;
    }
}

void sim_shared_free_all(struct sim_world *w)
{
    list_for_each_safe(l, &w->shared)
        shared_free(container_of(l, struct sim_shared, node));
}
