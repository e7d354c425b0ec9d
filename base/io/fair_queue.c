/* SPDX-License-Identifier: Apache-2.0 */
/* See fair_queue.h. A flow that has become empty stays until it has paid its debt and its next turn
 * has come. Otherwise a flow that sends one item at a time would always go first. */
#include "base/io/fair_queue.h"

#include <stdlib.h>

#include "base/util/must.h"

#define QUANTUM ((int64_t)fair_cost(FAIR_SMALL_BYTES))

struct fair_flow {
    struct list link; /* In `fresh` or `old`. */
    struct list items;
    uint64_t key;
    int64_t deficit;
};

void fair_init(struct fair_queue *q)
{
    *q = (struct fair_queue){.fresh = LIST_INIT(q->fresh), .old = LIST_INIT(q->old)};
}

void fair_push(struct fair_queue *q, struct fair_item *item, uint64_t flow, uint32_t cost)
{
    assert(!item->flow);
    struct fair_flow *f = hash_get(&q->flows, flow);

    if (!f) {
        f = must_realloc(NULL, sizeof *f);
        *f = (struct fair_flow){.items = LIST_INIT(f->items), .key = flow, .deficit = QUANTUM};
        list_push_back(&q->fresh, &f->link);
        hash_put(&q->flows, flow, f);
    }

    item->flow = f;
    item->cost = cost;
    list_push_back(&f->items, &item->link);
    q->n_items++;
}

static void forget_flows(struct fair_queue *q)
{
    for (struct list *l; (l = list_pop_front(&q->fresh)) || (l = list_pop_front(&q->old));)
        free(container_of(l, struct fair_flow, link));
    hash_free(&q->flows);
}

struct fair_item *fair_first(struct fair_queue *q)
{
    if (q->n_items == 0) {
        forget_flows(q);
        return NULL;
    }

    struct fair_flow *f = hash_get(&q->flows, FAIR_URGENT);
    if (f && !list_empty(&f->items))
        return container_of(f->items.next, struct fair_item, link);

    /* A flow's deficit is the cost that it may still spend in its turn. */
    for (;;) {
        bool is_fresh = !list_empty(&q->fresh);
        f = container_of(is_fresh ? q->fresh.next : q->old.next, struct fair_flow, link);
        if (f->deficit > 0 && !list_empty(&f->items))
            return container_of(f->items.next, struct fair_item, link);

        /* The flow's turn is over. An old flow without items and without debt is forgotten. */
        list_remove(&f->link);
        if (f->deficit > 0 && !is_fresh) {
            free(hash_remove(&q->flows, f->key));
            continue;
        }

        f->deficit += f->deficit <= 0 ? QUANTUM : 0;
        list_push_back(&q->old, &f->link);
    }
}

static void unlink_item(struct fair_queue *q, struct fair_item *item)
{
    list_remove(&item->link);
    item->flow = NULL;
    q->n_items--;
}

void fair_take(struct fair_queue *q, struct fair_item *item)
{
    item->flow->deficit -= item->cost;
    unlink_item(q, item);
}

void fair_remove(struct fair_queue *q, struct fair_item *item)
{
    if (!item->flow)
        return;
    unlink_item(q, item);
    if (q->n_items == 0)
        forget_flows(q);
}
