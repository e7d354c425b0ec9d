/* SPDX-License-Identifier: Apache-2.0 */
/* A queue that gives each flow the same share of the cost. A flow is usually a volume.
 *
 * It is deficit round robin (Shreedhar and Varghese, 1995). As in FQ-CoDel (RFC 8290, section 4.2),
 * a flow that had nothing waiting goes first. The items of one flow keep their order. */
#ifndef QBD_BASE_IO_FAIR_QUEUE_H
#define QBD_BASE_IO_FAIR_QUEUE_H

#include "base/util/hash.h"
#include "base/util/list.h"

/* The items of this flow precede all others. */
#define FAIR_URGENT UINT64_C(0)
/* The most data in a request that counts as small. */
#define FAIR_SMALL_BYTES (64u << 10)

/* It is embedded in its owner. A zeroed item is in no queue. */
struct fair_item {
    struct list link;
    struct fair_flow *flow; /* NULL unless the item is in a queue. */
    uint32_t cost;
};

/* The fields are private. An empty queue owns no memory after fair_first() or fair_remove(). */
struct fair_queue {
    struct hash flows;
    struct list fresh, old;
    uint32_t n_items;
};

/* Returns the cost of a request with this much data. The constant stands for its fixed work. */
static inline uint32_t fair_cost(uint32_t bytes)
{
    return bytes + (16u << 10);
}

void fair_init(struct fair_queue *q);
/* Appends an item that is in no queue. */
void fair_push(struct fair_queue *q, struct fair_item *item, uint64_t flow, uint32_t cost);
/* Returns the item whose turn it is, or NULL. It stays in the queue. */
struct fair_item *fair_first(struct fair_queue *q);
/* Removes the item, and charges its cost to its flow. */
void fair_take(struct fair_queue *q, struct fair_item *item);
/* Removes the item without a charge. It does nothing if the item is in no queue. */
void fair_remove(struct fair_queue *q, struct fair_item *item);

static inline bool fair_is_empty(const struct fair_queue *q)
{
    return q->n_items == 0;
}

/* Returns the number of flows that have items, or had some in the present pass over the flows. */
static inline uint32_t fair_count_flows(const struct fair_queue *q)
{
    return q->flows.n;
}

#endif
