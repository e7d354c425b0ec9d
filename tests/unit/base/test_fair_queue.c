/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the order and the shares of the fair queue. */

#include "base/io/fair_queue.h"
#include "tests/lib/test.h"

static const uint32_t bytes[] = {4u << 10, 64u << 10, 256u << 10};

/* Each flow has one item, which returns to the queue as soon as it was served, as a link does. */
static void serve(struct fair_queue *q, struct fair_item *item, uint64_t *served)
{
    fair_init(q);
    for (unsigned i = 0; i < ARRAY_LEN(bytes); i++)
        fair_push(q, &item[i], i + 1, fair_cost(bytes[i]));
    for (unsigned n = 0; n < 10000; n++) {
        struct fair_item *first = fair_first(q);
        fair_take(q, first);
        served[first - item] += first->cost;
        fair_push(q, first, (uint64_t)(first - item) + 1, first->cost);
    }
}

TEST(flows_get_equal_cost_and_a_new_flow_goes_first)
{
    struct fair_queue q;
    struct fair_item item[5] = {0}, *sparse = &item[3], *urgent = &item[4];
    uint64_t served[ARRAY_LEN(bytes)] = {0};
    serve(&q, item, served);
    assert_in_range(100 * served[1] / served[0], 99, 100);
    assert_in_range(100 * served[2] / served[0], 99, 100);

    fair_push(&q, sparse, 9, fair_cost(0));
    fair_push(&q, urgent, FAIR_URGENT, fair_cost(1u << 20));
    assert_ptr_equal(fair_first(&q), urgent);
    fair_take(&q, urgent);
    assert_ptr_equal(fair_first(&q), sparse);

    /* A flow cannot go first again by being empty for a moment. */
    fair_take(&q, sparse);
    struct fair_item *next = fair_first(&q);
    fair_push(&q, sparse, 9, fair_cost(0));
    assert_ptr_equal(fair_first(&q), next);

    for (unsigned i = 0; i < ARRAY_LEN(item); i++)
        fair_remove(&q, &item[i]);
    assert_true(fair_is_empty(&q) && fair_count_flows(&q) == 0);
}
