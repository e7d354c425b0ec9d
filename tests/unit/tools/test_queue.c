/* SPDX-License-Identifier: Apache-2.0 */
/* The queue that qbd attach gives the device of a volume with a limit. */

#include "tests/lib/test.h"
#include "tools/device/driver/queue.h"

TEST(a_high_limit_keeps_the_whole_queue)
{
    const struct rate_limit limits[] = {{0, 0}, {512, 512 << 10}, {UINT32_MAX, UINT32_MAX}};
    for (size_t i = 0; i < ARRAY_LEN(limits); i++) {
        struct queue_shape q = queue_shape_for(limits[i]);
        assert_int_equal(q.depth, 128);
        assert_int_equal(q.request_kib, 1024);
        assert_int_equal(queue_read_ahead_kib(q), 8192);
    }
}

/* It begins at the lowest limits that a manager accepts. */
TEST(every_limit_passes_a_full_queue_before_the_timeout)
{
    const unsigned timeout_s = QUEUE_TIMER_MS / 1000;
    for (uint32_t iops = 10; iops < 2000; iops += iops / 3) {
        for (uint32_t kib = 1024; kib < 1u << 20; kib += kib / 3) {
            struct queue_shape q = queue_shape_for((struct rate_limit){iops, kib});
            assert_in_range(q.depth, 4, 128);
            assert_in_range(q.request_kib, 64, 1024);
            assert_true(q.depth < iops * timeout_s);
            assert_true(q.depth * q.request_kib < kib * timeout_s);
            assert_in_range(queue_read_ahead_kib(q), 128, q.depth * q.request_kib / 2);
        }
    }
}
