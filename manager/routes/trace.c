/* SPDX-License-Identifier: Apache-2.0 */
/* The route that shows where a volume's writes spend their time. It asks the holder and the
 * members for their status twice, and manager/metrics/trace.h compares the two passes. */
#include "manager/metrics/trace.h"
#include "manager/routes/routes.h"

#define SECONDS_DEFAULT 2u
#define SECONDS_MAX 10u

struct tracing {
    struct operation op;
    uint64_t interval_ns;
    struct trace_collector collector;
    json_t *before; /* The result of the first pass. */
};

static void reply(struct tracing *t)
{
    json_t *volumes = json_array(), *part;
    size_t i;
    json_array_foreach(t->collector.volumes, i, part) {
        struct trace_report report;
        trace_compare(&report, t->collector.frontend.name,
                      trace_find(t->before, json_text(part, "name")), part, false);
        json_array_append_new(volumes, trace_to_json(&report));
    }

    api_reply(t->op.rq, 200,
              json_pack("{sI so}", "interval_ms", (json_int_t)(t->interval_ns / NS_PER_MS),
                        "volumes", volumes));
}

static operation_step_fn ask_next;

static void on_status(void *op, const struct rpc_result *result)
{
    trace_take_answer(&container_of(op, struct tracing, op)->collector,
                      collector_parse_status(result));
    ask_next(op);
}

/* Asks the next daemon for its status. A replica that is down counts as silent at once. After the
 * first pass, it waits for the interval and begins the second. */
static void ask_next(struct operation *op)
{
    struct tracing *t = container_of(op, struct tracing, op);
    struct trace_collector *c = &t->collector;

    while (trace_next_question(c)) {
        const struct inventory_node *n =
            inventory_find_node(op->manager->inventory, &c->daemon.identity);
        if (c->daemon.role != ROLE_REPLICA || (n && n->up)) {
            rpc_call(op->manager->rpc, &c->daemon.identity,
                     &(struct msg){.type = MSG_STATUS, .group = c->group}, COLLECTOR_TIMEOUT_NS,
                     on_status, op);
            return;
        }
        trace_take_answer(c, NULL);
    }

    if (t->before || json_array_size(c->volumes) == 0) {
        reply(t);
        return;
    }

    t->before = c->volumes;
    c->volumes = NULL;
    c->index = 0;
    operation_sleep(op, t->interval_ns, ask_next);
}

static void end(struct operation *op)
{
    struct tracing *t = container_of(op, struct tracing, op);
    json_decref(t->before);
    json_decref(t->collector.volumes);
    json_decref(t->collector.silent);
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
    t->collector = (struct trace_collector){
        .book = rq->manager->book, .volume = volume->id, .silent = json_object()};
    t->interval_ns = seconds * NS_PER_S;
    why_set(&t->op.why, "its daemons have not answered in time");

    if (g && book_find_name(rq->manager->book, inventory_holder(g, NULL), &t->collector.frontend))
        ask_next(&t->op);
    else
        reply(t);
}
