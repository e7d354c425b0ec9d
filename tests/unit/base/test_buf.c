/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the arena's size classes, its limit, and the reuse and release of memory. */
#include <malloc.h>
#include <stdlib.h>

#include "base/util/buf.h"
#include "tests/lib/test.h"

#define MIB (UINT64_C(1) << 20)

TEST(sizes_are_rounded_up_to_classes)
{
    static const struct {
        size_t len;
        uint32_t cap;
    } cases[] = {
        {0, 256},           {1, 256},
        {256, 256},         {257, 1024},
        {1024, 1024},       {1025, 4096},
        {4096, 4096},       {4097, 8192},
        {8192, 8192},       {8193, 16384},
        {65536, 65536},     {65537, 131072},
        {1 << 20, 1 << 20}, {(1 << 20) + 1, 2 << 20},
        {2 << 20, 2 << 20},
    };
    struct arena *a = arena_new(64 * MIB);
    for (size_t i = 0; i < ARRAY_LEN(cases); i++) {
        struct buf *b = buf_alloc(a, cases[i].len);
        assert_non_null(b);
        assert_int_equal(b->cap, cases[i].cap);
        assert_int_equal(b->refs, 1);
        assert_int_equal(arena_used_bytes(a), b->cap);
        if (b->cap >= BLOCK_SIZE)
            assert_int_equal((uintptr_t)b->data % BLOCK_SIZE, 0);
        memset(b->data, 0xaa, b->cap);
        buf_unref(b);
        assert_int_equal(arena_used_bytes(a), 0);
    }
    arena_free(a);
}

TEST(the_last_reference_frees_a_buffer)
{
    struct arena *a = arena_new(MIB);
    struct buf *b = buf_alloc(a, 4096);
    buf_ref(b);
    buf_unref(b);
    assert_int_equal(arena_used_bytes(a), 4096);
    memset(b->data, 1, b->cap);
    buf_unref(b);
    buf_unref(NULL);
    assert_int_equal(arena_used_bytes(a), 0);
    arena_free(a);
}

TEST(limit_counts_capacity)
{
    struct arena *a = arena_new(3 * 4096);
    struct buf *b[3];
    assert_int_equal(arena_limit_bytes(a), 3 * 4096);
    for (int i = 0; i < 3; i++)
        assert_non_null(b[i] = buf_alloc(a, 1025)); /* a slice of 1025 costs the whole 4096 */
    assert_null(buf_alloc(a, 1));
    assert_null(buf_alloc(a, BUF_MAX_BYTES));
    struct buf *must = buf_alloc_must(a, 2 * 4096);
    assert_int_equal(arena_used_bytes(a), 5 * 4096);
    buf_unref(b[0]);
    assert_null(buf_alloc(a, 1)); /* still above it */
    buf_unref(must);
    assert_non_null(b[0] = buf_alloc(a, 4096));
    assert_null(buf_alloc(a, 1));
    for (int i = 0; i < 3; i++)
        buf_unref(b[i]);
    arena_free(a);
}

/* Allocates and frees at random. Buffers in use must not overlap, and their total must be right. */
static void traffic(bool huge_pages)
{
    struct arena *a = arena_new(32 * MIB);
    if (huge_pages)
        arena_use_huge_pages(a);
    struct buf *live[512] = {0};
    uint32_t stamp[512] = {0};
    uint64_t used = 0;
    uint32_t x = 12345;
    for (uint32_t step = 1; step < 40000; step++) {
        x = x * 1664525u + 1013904223u;
        uint32_t i = x >> 23;
        if (live[i]) {
            struct buf *b = live[i];
            uint32_t first, last;
            memcpy(&first, b->data, sizeof first);
            memcpy(&last, b->data + b->cap - sizeof last, sizeof last);
            assert_int_equal(first, stamp[i]);
            assert_int_equal(last, stamp[i]);
            used -= b->cap;
            buf_unref(b);
            live[i] = NULL;
        } else {
            x = x * 1664525u + 1013904223u;
            struct buf *b = buf_alloc(a, (x >> 8) % (1u << (8 + (x >> 24) % 14)));
            if (b) {
                used += b->cap;
                memcpy(b->data, &step, sizeof step);
                memcpy(b->data + b->cap - sizeof step, &step, sizeof step);
            }
            live[i] = b;
            stamp[i] = step;
        }
        assert_int_equal(arena_used_bytes(a), used);
        assert_true(used <= 32 * MIB);
    }
    for (size_t i = 0; i < ARRAY_LEN(live); i++)
        buf_unref(live[i]);
    arena_free(a);
}

TEST(random_buffers_never_overlap)
{
    traffic(false);
}

TEST(random_buffers_in_huge_pages_never_overlap)
{
    traffic(true);
}

/* Fills four times 512 KiB with buffers of one size, and keeps one. The free parts must then serve
 * other sizes. */
TEST(free_parts_of_a_chunk_serve_other_sizes)
{
    struct arena *a = arena_new(64 * MIB);
    arena_use_huge_pages(a);
    static struct buf *b[512];
    for (size_t i = 0; i < ARRAY_LEN(b); i++)
        b[i] = buf_alloc(a, 4096);
    uint8_t *first = b[0]->data, *end = first + 2 * MIB;
    assert_int_equal((uintptr_t)first % (2 * MIB), 0);
    for (size_t i = 0; i < ARRAY_LEN(b); i++) {
        assert_true(b[i]->data >= first && b[i]->data < end);
        if (i != 7)
            buf_unref(b[i]);
    }
    struct buf *large = buf_alloc(a, MIB), *half = buf_alloc(a, MIB / 2),
               *whole = buf_alloc(a, 2 * MIB);
    assert_true(large->data > first && large->data < end && half->data > first && half->data < end);
    assert_true(whole->data + 2 * MIB <= first || whole->data >= end);
    assert_int_equal((uintptr_t)whole->data % (2 * MIB), 0);
    memset(large->data, 1, MIB);
    memset(half->data, 2, MIB / 2);
    memset(b[7]->data, 3, 4096);
    for (size_t i = 0; i < MIB; i++)
        assert_int_equal(large->data[i], 1);
    for (size_t i = 0; i < MIB / 2; i++)
        assert_int_equal(half->data[i], 2);
    buf_unref(b[7]);
    buf_unref(large);
    buf_unref(half);
    buf_unref(whole);
    arena_free(a);
}

/*
 * Allocates small buffers up to the limit, then larger ones, class after class. The reserved memory
 * must not grow to the sum over all classes.
 */
#if !defined(__SANITIZE_ADDRESS__) && !defined(__SANITIZE_THREAD__)
static uint64_t allocated(void)
{
    struct mallinfo2 m = mallinfo2();
    return (uint64_t)m.uordblks + (uint64_t)m.hblkhd;
}

TEST(freed_memory_is_released)
{
    uint64_t before = allocated();
    struct arena *a = arena_new(16 * MIB);
    static struct buf *b[16 * MIB / 4096];
    for (uint32_t size = 4096; size <= BUF_MAX_BYTES; size *= 2) {
        size_t n = 16 * MIB / size;
        for (size_t i = 0; i < n; i++)
            assert_non_null(b[i] = buf_alloc(a, size));
        assert_null(buf_alloc(a, 1));
        assert_true(allocated() - before < 18 * MIB);
        for (size_t i = 0; i < n; i++)
            buf_unref(b[i]);
    }
    arena_free(a);
    assert_true(allocated() - before < MIB / 4);
}

/* After a burst, the arena keeps only the memory that is still used regularly. */
TEST(idle_memory_is_released)
{
    uint64_t before = allocated(), reserved;
    struct arena *a = arena_new(256 * MIB);
    static struct buf *b[128 * MIB / 4096];
    for (size_t i = 0; i < ARRAY_LEN(b); i++)
        assert_non_null(b[i] = buf_alloc(a, 4096));
    for (size_t i = 0; i < ARRAY_LEN(b); i++)
        buf_unref(b[i]);
    for (unsigned s = 0; s < 600; s++) {
        for (size_t i = 0; i < 16 * MIB / 4096; i++)
            assert_non_null(b[i] = buf_alloc(a, 4096));
        for (size_t i = 0; i < 16 * MIB / 4096; i++)
            buf_unref(b[i]);
        reserved = allocated() - before;
        assert_true(reserved > (s < 10 ? 100 : 16) * MIB);
        arena_settle(a);
    }
    assert_true(reserved < 24 * MIB);
    arena_free(a);
}
#else
TEST(idle_memory_is_released)
{
    print_message("SKIP: a sanitizer's allocator does not say what is allocated\n");
    skip();
}

TEST(freed_memory_is_released)
{
    print_message("SKIP: a sanitizer's allocator does not say what is allocated\n");
    skip();
}
#endif

/* After a burst of large buffers, it uses up to 48 MiB of small ones like a replica's overlay. The
 * reserved memory must shrink, although the burst has scattered the remaining buffers. */
TEST(few_buffers_do_not_hold_much_memory)
{
    enum { N = 48 * MIB / 4096 };
    struct arena *a = arena_new(256 * MIB);
    arena_use_huge_pages(a);
    static struct buf *b[N], *large[96];
    uint32_t x = 1;
    for (size_t i = 0; i < ARRAY_LEN(large); i++)
        assert_non_null(large[i] = buf_alloc(a, MIB));
    for (unsigned second = 0; second < 400; second++) {
        for (size_t i = 0; i < N; i++) {
            if (!b[i])
                assert_non_null(b[i] = buf_alloc(a, 4096));
            if (second == 0 && i % (N / ARRAY_LEN(large)) == 0)
                buf_unref(large[i / (N / ARRAY_LEN(large))]);
        }
        for (size_t i = 0; i < N; i++) {
            x = x * 1664525u + 1013904223u;
            if (x >> 28) { /* 15 of 16 */
                buf_unref(b[i]);
                b[i] = NULL;
            }
        }
        arena_settle(a);
    }
    assert_true(arena_reserved_bytes(a) >= arena_used_bytes(a));
    assert_true(arena_reserved_bytes(a) < 54 * MIB);
    for (size_t i = 0; i < N; i++)
        buf_unref(b[i]);
    arena_free(a);
}

/* Small buffers of which each is replaced as soon as it is freed, at random, so that no slab ever
 * becomes idle by itself. */
struct churn {
    struct arena *arena;
    struct buf *buf[32 * MIB / 4096];
    uint32_t x;
};

static void churn_second(struct churn *c)
{
    for (size_t n = 0; n < ARRAY_LEN(c->buf); n++) {
        c->x = c->x * 1664525u + 1013904223u;
        struct buf **b = &c->buf[(c->x >> 8) % ARRAY_LEN(c->buf)];
        buf_unref(*b);
        assert_non_null(*b = buf_alloc(c->arena, 4096));
    }
    arena_settle(c->arena);
}

/* Large buffers take three quarters of each chunk for a moment, and leave the small ones one slab
 * in each. */
static void churn_burst(struct churn *c)
{
    enum { LARGE = 512 << 10, SMALL_IN_LARGE = LARGE / 4096 };
    static struct buf *large[3 * ARRAY_LEN(c->buf) / SMALL_IN_LARGE];
    size_t n = 0;
    for (size_t i = 0; i < ARRAY_LEN(c->buf); i++)
        buf_unref(c->buf[i]);
    for (size_t i = 0; i < ARRAY_LEN(c->buf); i++) {
        for (size_t k = 0; k < 3 && i % SMALL_IN_LARGE == 0; k++)
            assert_non_null(large[n++] = buf_alloc(c->arena, LARGE));
        assert_non_null(c->buf[i] = buf_alloc(c->arena, 4096));
    }
    while (n)
        buf_unref(large[--n]);
}

/* Memory use returns to normal soon after a burst. A new burst reuses the chunks that are
 * draining. */
TEST(chunks_drain)
{
    static struct churn c = {.x = 1};
    c.arena = arena_new(256 * MIB);
    arena_use_huge_pages(c.arena);
    churn_burst(&c);
    uint64_t most = arena_reserved_bytes(c.arena);
    assert_int_equal(most, 128 * MIB);
    for (unsigned second = 0; second < 63; second++)
        churn_second(&c);
    churn_burst(&c);
    assert_int_equal(arena_reserved_bytes(c.arena), most);
    for (unsigned second = 0; second < 80; second++)
        churn_second(&c);
    assert_in_range(arena_reserved_bytes(c.arena), 32 * MIB, 38 * MIB);
    for (size_t i = 0; i < ARRAY_LEN(c.buf); i++)
        buf_unref(c.buf[i]);
    arena_free(c.arena);
}

/* The arena of a crashed process is freed with its buffers in use. The leak sanitizer checks it. */
TEST(a_dropped_arena_frees_buffers_in_use)
{
    struct arena *a = arena_new(16 * MIB);
    for (int i = 0; i < 100; i++)
        assert_non_null(buf_alloc(a, 100u * (unsigned)i));
    assert_non_null(buf_alloc(a, BUF_MAX_BYTES));
    arena_drop(a);
    arena_drop(NULL);
    arena_free(NULL);
}
