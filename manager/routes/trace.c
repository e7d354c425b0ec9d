/* SPDX-License-Identifier: Apache-2.0 */
/* The route that shows where a volume's writes spend their time. It asks the holder and the
 * members for their status twice, and manager/view/metrics/trace.h compares the two rounds. */
#include <stdlib.h>

#include "manager/view/metrics/trace.h"
#include "manager/routes/routes.h"

#define SECONDS_DEFAULT 2u
#define SECONDS_MAX 10u

struct question {
    struct list link;
    struct tracing *tracing;
    json_t *replica; /* The element of `now` that the answer completes. */
};

struct tracing {
    struct operation op;
    uint64_t volume, interval_ns;
    struct node holder;
    struct list questions;
    /* The holder's descriptions of the lead group and of the secondary groups that are being
     * written. */
    json_t *before, *now;
};

static void reply(struct tracing *t)
{
    json_t *volumes = json_array(), *part;
    size_t i;
    json_array_foreach(t->now, i, part) {
        struct trace_report report;
        trace_compare(&report, t->holder.name, trace_find(t->before, field_text(part, "name")),
                      part, false);
        json_array_append_new(volumes, trace_to_json(&report));
    }
    api_reply(t->op.rq, 200,
              json_pack("{sI so}", "interval_ms", (json_int_t)(t->interval_ns / NS_PER_MS),
                        "volumes", volumes));
}

static operation_step_fn begin_round;

static void end_round_if_complete(struct tracing *t)
{
    if (!list_empty(&t->questions))
        return;
    if (t->before || !t->now) {
        reply(t);
    } else {
        t->before = t->now;
        t->now = NULL;
        operation_sleep(&t->op, t->interval_ns, begin_round);
    }
}

static void on_replica_status(void *user, const struct rpc_result *result)
{
    struct question *q = user;
    struct tracing *t = q->tracing;
    json_auto_t *status = collector_parse_status(result);
    trace_add_replica(q->replica, status);
    list_remove(&q->link);
    free(q);
    end_round_if_complete(t);
}

static void ask_replicas(struct tracing *t, json_t *part)
{
    struct manager *m = t->op.manager;
    struct msg ask = {.type = MSG_STATUS, .group = (uint64_t)json_number_or(part, "group", 0)};
    const struct inventory_group *g = inventory_find_group(m->inventory, ask.group);
    for (const struct inventory_member *k = g ? g->members : NULL; k; k = k->next) {
        json_t *replica = trace_find(json_object_get(part, "replicas"), k->disk->node.name);
        if (!replica || !k->shard->up)
            continue;
        struct question *q = calloc_must(1, sizeof *q);
        *q = (struct question){.tracing = t, .replica = replica};
        list_push_back(&t->questions, &q->link);
        rpc_call(m->rpc, &k->disk->node.identity, &ask, COLLECTOR_TIMEOUT_NS, on_replica_status, q);
    }
}

static void on_holder_status(void *op, const struct rpc_result *result)
{
    struct tracing *t = container_of(op, struct tracing, op);
    json_auto_t *status = collector_parse_status(result);
    json_t *lead = json_array_get(json_object_get(status, "volumes"), 0), *part;
    size_t i;
    if (lead) {
        t->now = json_pack("[O]", lead);
        json_array_extend(t->now, json_object_get(lead, "parts"));
    }
    json_array_foreach(t->now, i, part)
        ask_replicas(t, part);
    end_round_if_complete(t);
}

static void begin_round(struct operation *op)
{
    struct tracing *t = container_of(op, struct tracing, op);
    rpc_call(op->manager->rpc, &t->holder.identity,
             &(struct msg){.type = MSG_STATUS, .group = t->volume}, COLLECTOR_TIMEOUT_NS,
             on_holder_status, op);
}

static void end(struct operation *op)
{
    struct tracing *t = container_of(op, struct tracing, op);
    list_for_each_safe(l, &t->questions) {
        struct question *q = container_of(l, struct question, link);
        rpc_cancel(op->manager->rpc, q);
        free(q);
    }
    json_decref(t->before);
    json_decref(t->now);
}

void route_trace_volume(struct api_request *rq)
{
    const struct managed_volume *volume = request_volume(rq);
    uint64_t seconds = SECONDS_DEFAULT;
    if (!volume || !request_number(rq, "seconds", 1, SECONDS_MAX, &seconds))
        return;
    const struct inventory_group *g = group_reports(&volume->first);
    struct tracing *t = operation_start(rq, sizeof *t, "trace volume %s", managed_name(volume));
    t->op.on_end = end;
    t->volume = volume->id;
    list_init(&t->questions);
    t->interval_ns = seconds * NS_PER_S;
    because(&t->op.why, "its daemons have not answered in time");
    if (g && book_find_name(rq->manager->book, inventory_holder(g, NULL), &t->holder))
        begin_round(&t->op);
    else
        reply(t);
}
