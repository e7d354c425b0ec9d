/* SPDX-License-Identifier: Apache-2.0 */
/* See trace.h. */
#include "manager/metrics/trace.h"

#include "base/util/uuid.h"

static const char *const stage_key[TRACE_STAGES] = {"receive_us", "wait_us", "disk_us",
                                                    "answer_us"};

json_t *trace_find(json_t *array, const char *name)
{
    size_t i;
    json_t *o;
    json_array_foreach(array, i, o)
        if (strcmp(json_text_or(o, "name", ""), name) == 0)
            return o;
    return NULL;
}

/* ---- collecting ---- */

static json_t *replica_to_ask(const struct trace_collector *c)
{
    return json_array_get(json_object_get(json_array_get(c->volumes, c->index), "replicas"),
                          c->step - 1);
}

bool trace_next_question(struct trace_collector *c)
{
    c->daemon = c->frontend;
    c->group = c->volume;

    for (json_t *volume; (volume = json_array_get(c->volumes, c->index)); c->index++, c->step = 0) {
        struct uuid id;
        c->daemon = c->frontend;
        c->group = (uint64_t)json_number_or(volume, "group", 0);

        /* The list of all volumes has little room for traces, so ask for this volume alone. */
        bool may_ask_frontend =
            c->step == 0 && !c->volume && !json_object_get(c->silent, c->daemon.name);
        if (may_ask_frontend &&
            (!json_object_get(volume, "trace") || json_number_or(volume, "groups_open", 1) > 1))
            return true;

        /* The steps from 1 on ask the replicas that are in the book and have not failed. */
        for (c->step += c->step == 0; replica_to_ask(c); c->step++) {
            bool is_known = uuid_parse(json_text_or(replica_to_ask(c), "identity", ""), &id) == 0 &&
                            book_find(c->book, &id, &c->daemon) &&
                            !(c->daemon.flags & NODE_REMOVED);
            if (is_known && !json_object_get(c->silent, c->daemon.name))
                return true;
        }

        /* The parts of a wide volume are then visited like volumes. */
        json_array_extend(c->volumes, json_object_get(volume, "parts"));
    }

    /* The first question asks the front end for its volumes. */
    return !c->volumes;
}

void trace_take_answer(struct trace_collector *c, json_t *status)
{
    json_t *listed = json_object_get(status, "volumes");
    json_t *member = json_array_get(json_object_get(status, "groups"), 0);

    if (!status)
        json_put_flag(c->silent, c->daemon.name, true);

    if (!c->volumes) {
        c->volumes = listed ? json_incref(listed) : json_array();
    } else {
        if (c->step == 0)
            json_object_update(json_array_get(c->volumes, c->index), json_array_get(listed, 0));
        else
            json_object_set(replica_to_ask(c), "trace", json_object_get(member, "trace"));
        c->step++;
    }

    json_decref(status);
}

/* ---- differences ---- */

/* Returns the increase of the counter `key` from `before` to `now`. Returns -1 if the counter is
 * missing, or if it decreased because the daemon restarted. */
static int64_t increase(json_t *before, json_t *now, const char *key)
{
    int64_t a = json_number_or(before, key, -1), b = json_number_or(now, key, -1);
    return a < 0 || b < a ? -1 : b - a;
}

/* Returns the increase of the counter `sum` for each increase of the counter `n`, or -1. */
static double mean(json_t *before, json_t *now, const char *sum, const char *n)
{
    int64_t count = increase(before, now, n), total = increase(before, now, sum);
    return count > 0 && total >= 0 ? (double)total / (double)count : -1;
}

int64_t trace_field(json_t *sample, size_t i)
{
    json_t *v = json_array_get(sample, i);
    return json_is_integer(v) ? json_integer_value(v) : -1;
}

static json_t *sample_of(json_t *samples, int64_t slot)
{
    size_t i;
    json_t *s;
    json_array_foreach(samples, i, s)
        if (trace_field(s, SAMPLE_SLOT) == slot)
            return s;
    return NULL;
}

/* Computes the mean transit time in each direction from the samples that both the front end and the
 * replica report completely. Both daemons must use the same clock. */
static void report_transit(struct trace_replica *p, json_t *front_samples, json_t *replica_samples)
{
    int64_t n = 0, there = 0, back = 0;
    size_t i;
    json_t *front;

    json_array_foreach(front_samples, i, front) {
        json_t *replica = sample_of(replica_samples, trace_field(front, SAMPLE_SLOT));
        int64_t placed = trace_field(front, FRONT_PLACED_AT),
                ack = json_number_or(json_array_get(front, FRONT_ACKS), p->name, -1);
        int64_t received = trace_field(replica, REPLICA_RECEIVED_AT),
                answered = trace_field(replica, REPLICA_ANSWERED_AT);
        if (placed < 0 || ack < 0 || answered < 0)
            continue;

        n++;
        /* The replica's iteration may have begun before the write was placed. */
        there += received > placed ? received - placed : 0;
        back += placed + ack > answered ? placed + ack - answered : 0;
    }

    if (n == 0)
        return;
    p->fan_out_us = (double)there / (double)n;
    p->way_back_us = (double)back / (double)n;
}

static void report_replica(struct trace_replica *p, json_t *samples, json_t *before, json_t *now,
                           bool same_clock)
{
    struct uuid id;
    p->is_witness =
        uuid_parse(json_text_or(now, "identity", ""), &id) == 0 && member_is_witness(&id);
    p->name = json_text_or(now, "name", "?");
    p->acks = increase(before, now, "traced_acks");
    p->decided = increase(before, now, "traced_decided");
    p->ack_us = mean(before, now, "traced_ack_us", "traced_acks");

    json_t *old_trace = json_object_get(before, "trace"),
           *new_trace = json_object_get(now, "trace");
    double replica_us = 0;
    for (unsigned k = 0; k < TRACE_STAGES; k++) {
        p->stage_us[k] = mean(old_trace, new_trace, stage_key[k], "writes");
        replica_us = p->stage_us[k] < 0 ? -1 : replica_us + p->stage_us[k];
    }

    /* The transit is the part of the wait for an acknowledgement that the replica has not spent
     * itself. */
    p->transit_us = p->ack_us < 0 || p->stage_us[TRACE_STAGES - 1] < 0 ? -1
                    : p->ack_us > replica_us                           ? p->ack_us - replica_us
                                                                       : 0;

    p->fan_out_us = p->way_back_us = -1;
    if (same_clock && p->acks > 0)
        report_transit(p, samples, json_object_get(new_trace, "samples"));
}

void trace_compare(struct trace_report *v, const char *frontend, json_t *before, json_t *now,
                   bool same_clock)
{
    json_t *old_trace = json_object_get(before, "trace"),
           *new_trace = json_object_get(now, "trace"), *replica;
    size_t i;

    *v = (struct trace_report){.frontend = frontend,
                               .volume = json_text_or(now, "name", "?"),
                               .samples = json_object_get(new_trace, "samples")};
    v->left_out = !new_trace;
    v->writes = increase(old_trace, new_trace, "writes");
    v->waiting = json_number_or(now, "in_flight", 0);

    /* The front end's preparation includes the checksums. */
    double prepare_us = mean(old_trace, new_trace, "prepare_us", "writes");
    v->checksum_us = mean(old_trace, new_trace, "checksum_us", "writes");
    v->receive_us = prepare_us < 0 || v->checksum_us < 0 ? prepare_us
                    : prepare_us > v->checksum_us        ? prepare_us - v->checksum_us
                                                         : 0;
    v->quorum_us = mean(old_trace, new_trace, "quorum_us", "writes");
    v->reply_us = mean(old_trace, new_trace, "reply_us", "writes");

    json_array_foreach(json_object_get(now, "replicas"), i, replica) {
        if (v->n_replicas == ARRAY_LEN(v->replica))
            break;
        report_replica(
            &v->replica[v->n_replicas++], v->samples,
            trace_find(json_object_get(before, "replicas"), json_text_or(replica, "name", "")),
            replica, same_clock);
    }
}

/* ---- JSON output ---- */

static void set_real(json_t *o, const char *key, double us)
{
    json_object_set_new(o, key, us < 0 ? json_null() : json_real(us));
}

json_t *trace_to_json(const struct trace_report *v)
{
    json_t *replicas = json_array();
    json_t *o =
        json_pack("{s:s, s:s, s:I, s:o}", "name", v->volume, "frontend", v->frontend, "writes",
                  (json_int_t)(v->writes < 0 ? 0 : v->writes), "replicas", replicas);
    json_put_flag(o, "left_out", v->left_out);
    json_object_set_new(o, "waiting", json_integer(v->waiting));
    set_real(o, "receive_us", v->receive_us);
    set_real(o, "checksum_us", v->checksum_us);
    set_real(o, "quorum_us", v->quorum_us);
    set_real(o, "reply_us", v->reply_us);

    for (uint32_t i = 0; i < v->n_replicas; i++) {
        const struct trace_replica *p = &v->replica[i];
        json_t *r = json_pack("{s:s, s:I, s:I}", "name", p->name, "acks",
                              (json_int_t)(p->acks < 0 ? 0 : p->acks), "decided",
                              (json_int_t)(p->decided < 0 ? 0 : p->decided));
        json_put_flag(r, "witness", p->is_witness);
        set_real(r, "ack_us", p->ack_us);
        for (unsigned k = 0; k < TRACE_STAGES; k++)
            set_real(r, stage_key[k], p->stage_us[k]);
        set_real(r, "transit_us", p->transit_us);
        set_real(r, "fan_out_us", p->fan_out_us);
        set_real(r, "way_back_us", p->way_back_us);
        json_array_append_new(replicas, r);
    }

    if (v->samples)
        json_object_set(o, "samples", v->samples);
    return o;
}
