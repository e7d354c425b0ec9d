/* SPDX-License-Identifier: Apache-2.0 */
/* Tests both pools of a connection, on ordinary memory. The simulator's scene `shared` has the
 * timers and the daemons. */
#include "base/io/shared_pool.h"
#include "tests/lib/test.h"

#include <stdlib.h>

#define SLOTS 8u

static struct {
    struct reactor reactor;
    struct shared_memory memory;
    struct shared_pool *sender, *receiver;
    unsigned n_closed;
    int allocation_error;
} t;

static int allocate(struct shared_memory *m, size_t off, size_t len)
{
    return t.allocation_error;
}

static void count_close(struct shared_memory *m)
{
    t.n_closed++;
}

static void ignore_set(struct reactor *r, struct timer *timer, uint64_t at_ns)
{
}

static void ignore_cancel(struct reactor *r, struct timer *timer)
{
}

static struct shared_pool *open_end(enum shared_end end)
{
    return shared_pool_open(&(struct conn){.reactor = &t.reactor, .shared = &t.memory}, end);
}

static void begin(uint64_t arena_bytes)
{
    static const struct io_vtable io = {.timer_set = ignore_set, .timer_cancel = ignore_cancel};
    static const struct shared_memory_ops ops = {.allocate = allocate, .close = count_close};
    memset(&t, 0, sizeof t);
    t.reactor = (struct reactor){.io = &io, .arena = arena_new(arena_bytes), .iteration_ns = 1};
    t.memory = (struct shared_memory){&ops, calloc(SLOTS, SHARED_SLOT_BYTES),
                                      (size_t)SLOTS * SHARED_SLOT_BYTES};

    t.sender = open_end(SHARED_SENDER);
    assert_null(shared_pool_alloc(t.sender, BLOCK_SIZE)); /* The peer may be an older daemon. */
    t.receiver = open_end(SHARED_RECEIVER);
}

static void end(void)
{
    shared_pool_close(t.sender);
    shared_pool_close(t.receiver);
    assert_int_equal(t.n_closed, 2);
    assert_int_equal(t.reactor.shared_bytes, 0);
    free(t.memory.data);
    arena_free(t.reactor.arena);
}

/* Returns the slot, or 0 if the sender gets no buffer. */
static uint32_t send_slots(uint32_t n)
{
    struct buf *b = shared_pool_alloc(t.sender, n * SHARED_SLOT_BYTES);
    uint32_t slot = b ? shared_pool_send(t.sender, b) : 0;
    buf_unref(b);
    return slot;
}

TEST(slots_return_with_the_last_reference_of_the_receiver)
{
    begin(1u << 30);
    uint32_t slot = send_slots(SLOTS - 1);
    assert_int_equal(send_slots(1), 0);

    struct buf *b = shared_pool_receive(t.receiver, slot, (SLOTS - 1) * SHARED_SLOT_BYTES);
    buf_unref(buf_ref(b));
    assert_int_equal(send_slots(1), 0);
    buf_unref(b);
    assert_int_equal(send_slots(SLOTS - 1), slot);
    end();
}

TEST(a_buffer_keeps_the_memory_after_its_connection)
{
    begin(1u << 30);
    struct buf *b = shared_pool_receive(t.receiver, send_slots(1), BLOCK_SIZE);
    shared_pool_close(t.receiver);
    assert_int_equal(t.n_closed, 0);
    buf_unref(b);
    assert_int_equal(t.n_closed, 1);
    t.receiver = NULL;
    end();
}

TEST(a_message_can_name_only_slots_that_were_sent_once)
{
    begin(1u << 30);
    uint32_t slot = send_slots(2);
    assert_null(shared_pool_receive(t.receiver, 0, BLOCK_SIZE));
    assert_null(shared_pool_receive(t.receiver, slot, 0));
    assert_null(shared_pool_receive(t.receiver, slot, 3 * SHARED_SLOT_BYTES));
    assert_null(shared_pool_receive(t.receiver, SLOTS - 1, 2 * SHARED_SLOT_BYTES));
    assert_null(shared_pool_receive(t.receiver, UINT32_MAX, BLOCK_SIZE));
    assert_null(shared_pool_receive(t.sender, slot, BLOCK_SIZE));

    struct buf *b = shared_pool_receive(t.receiver, slot, 2 * SHARED_SLOT_BYTES);
    assert_null(shared_pool_receive(t.receiver, slot + 1, BLOCK_SIZE));
    buf_unref(b);
    end();
}

TEST(a_lack_of_memory_gives_no_buffer)
{
    begin(UINT64_C(16) * SHARED_SLOT_BYTES);
    t.allocation_error = -ENOMEM;
    assert_int_equal(send_slots(1), 0);

    t.allocation_error = 0;
    assert_int_equal(send_slots(3), 0);
    assert_int_equal(send_slots(2), 1);

    struct buf *ordinary = buf_alloc_must(t.reactor.arena, BLOCK_SIZE);
    assert_int_equal(shared_pool_send(t.sender, ordinary), 0);
    buf_unref(ordinary);
    end();
}
