/* SPDX-License-Identifier: Apache-2.0 */
/* The route that shows where a volume's writes spend their time. It asks the holder and the
 * members for their status twice, and manager/view/metrics/trace.h compares the two rounds. */
#include "manager/view/metrics/trace.h"
#include "manager/routes/routes.h"

#define SECONDS_DEFAULT 2u
#define SECONDS_MAX 10u

struct question {
    struct tracing *tracing;
    struct node daemon;
    json_t *status; /* Its answer in this round, or NULL. */
};

struct tracing {
    struct api_job job;
    uint64_t group, interval_ns;
    struct question question[1 + 2 * MEMBERS_MAX]; /* The holder is first. */
    unsigned n_questions, n_pending;
    json_t *before;
};

/* Returns the holder's description of the volume with the traces of its replicas, or NULL. */
static json_t *finish_round(struct tracing *t)
{
    json_t *volume = json_array_get(json_object_get(t->question[0].status, "volumes"), 0);
    json_incref(volume);
    for (struct question *q = t->question; q < t->question + t->n_questions; q++) {
        if (q > t->question)
            trace_add_replica(trace_find(json_object_get(volume, "replicas"), q->daemon.name),
                              q->status);
        json_decref(q->status);
        q->status = NULL;
    }
    return volume;
}

/* Takes the reference to `now`, which may be NULL. */
static void reply(struct tracing *t, json_t *now)
{
    json_t *volumes = json_array();
    if (now) {
        struct trace_report report;
        trace_compare(&report, t->question[0].daemon.name, t->before, now, false);
        json_array_append_new(volumes, trace_to_json(&report));
        json_decref(now);
    }
    api_reply(t->job.rq, 200,
              json_pack("{sI so}", "interval_ms", (json_int_t)(t->interval_ns / NS_PER_MS),
                        "volumes", volumes));
}

static job_step_fn begin_round;

static void on_answer(void *user, const struct rpc_result *result)
{
    struct question *q = user;
    struct tracing *t = q->tracing;
    q->status = collector_parse_status(result);
    if (--t->n_pending > 0)
        return;
    json_t *volume = finish_round(t);
    if (t->before || !volume) {
        reply(t, volume);
    } else {
        t->before = volume;
        job_sleep(&t->job, t->interval_ns, begin_round);
    }
}

static void begin_round(struct api_job *job)
{
    struct tracing *t = container_of(job, struct tracing, job);
    t->n_pending = t->n_questions;
    for (struct question *q = t->question; q < t->question + t->n_questions; q++)
        rpc_call(job->manager->rpc, &q->daemon.identity,
                 &(struct msg){.type = MSG_STATUS, .group = t->group}, COLLECTOR_TIMEOUT_NS,
                 on_answer, q);
}

static void end(struct api_job *job)
{
    struct tracing *t = container_of(job, struct tracing, job);
    for (struct question *q = t->question; q < t->question + t->n_questions; q++) {
        rpc_cancel(job->manager->rpc, q);
        json_decref(q->status);
    }
    json_decref(t->before);
}

static void add_question(struct tracing *t, const struct node *daemon)
{
    if (t->n_questions < ARRAY_LEN(t->question))
        t->question[t->n_questions++] = (struct question){.tracing = t, .daemon = *daemon};
}

void route_get_trace(struct api_request *rq)
{
    const struct managed_volume *volume = request_volume(rq);
    uint64_t seconds = SECONDS_DEFAULT;
    struct node holder;
    if (!volume || !request_number(rq, "seconds", 1, SECONDS_MAX, &seconds))
        return;
    const struct inventory_group *g = group_reports(&volume->first);
    struct tracing *t = job_start(rq, sizeof *t, "trace volume %s", managed_name(volume));
    t->job.on_end = end;
    t->group = volume->id;
    t->interval_ns = seconds * NS_PER_S;
    because(&t->job.why, "its daemons have not answered in time");
    if (!g || !book_find_name(rq->manager->book, inventory_holder(g, NULL), &holder)) {
        reply(t, NULL);
        return;
    }
    add_question(t, &holder);
    for (const struct inventory_member *m = g->members; m; m = m->next)
        if (m->shard->up)
            add_question(t, &m->disk->node);
    begin_round(&t->job);
}
