/* SPDX-License-Identifier: Apache-2.0 */
/* The session's state as JSON, for operators (qbd status). */
#include "base/util/json.h"
#include "base/util/uuid.h"
#include "nbdserver/volume/volume_internal.h"

#define TRACED_NS (15 * NS_PER_S)

/* The levels of detail. Each level includes the previous levels. */
enum detail { DETAIL_SESSION, DETAIL_REPLICAS, DETAIL_COUNTERS, DETAIL_TRACE, DETAIL_SAMPLES };

static const char *proposer_state_name(enum proposer_state s)
{
    static const char *const name[] = {"idle",     "querying", "preparing", "recovering",
                                       "starting", "serving",  "waiting",   "fenced"};
    return name[s];
}

static const char *stream_name(enum proposer_stream s)
{
    static const char *const name[] = {"down", "idle", "opening", "open", "behind"};
    return name[s];
}

static json_t *list_voters(const struct membership *m)
{
    char text[37];
    json_t *list = json_array();
    for (unsigned i = 0; i < m->n_voters; i++)
        json_array_append_new(list, json_string(uuid_format(&m->voter[i], text)));
    return list;
}

static void put_membership(json_t *j, const struct group_session *g, const struct proposer *p)
{
    static const char *const change[] = {"none", "received", "emptying", "waiting", "proposed"};

    if (p->has_membership) {
        json_put_count(j, "membership_slot", p->committed.slot);
        json_object_set_new(j, "voters", list_voters(&p->committed));
    }
    if (p->has_uncommitted)
        json_object_set_new(j, "uncommitted_voters", list_voters(&p->uncommitted));

    json_put_text(j, "change", change[g->change.state]);
    if (g->change.state == CHANGE_WAITING)
        json_put_text(j, "change_waits_for", g->change.why);
}

static json_t *us_between(uint64_t from_ns, uint64_t to_ns)
{
    return json_integer(to_ns > from_ns ? (json_int_t)((to_ns - from_ns) / 1000) : 0);
}

static void put_acks(json_t *j, const struct write_trace *t, uint32_t link)
{
    json_put_count(j, "traced_acks", t->ack[link].n);
    json_put_count(j, "traced_ack_us", t->ack[link].ns / 1000);
    json_put_count(j, "traced_decided", t->decided[link]);
}

/*
 * A sample is [slot, blocks, prepare, quorum, reply, {replica: time until its acknowledgement},
 * time of placement]. Times are in microseconds, and the last uses this machine's clock. null means
 * "not yet".
 */
static json_t *describe_sample(const struct group_session *g, const struct write_sample *s)
{
    json_t *acks = json_object();
    for (uint32_t k = 0; k < g->n_links; k++)
        if (g->link[k].in_use && s->acked_ns[k])
            json_object_set_new(acks, g->link[k].name, us_between(s->placed_ns, s->acked_ns[k]));
    return json_pack("[I i o o? o? o o]", (json_int_t)s->slot, (int)s->nblocks,
                     us_between(s->arrived_ns, s->placed_ns),
                     s->replied_ns ? us_between(s->placed_ns, s->chosen_ns) : NULL,
                     s->replied_ns ? us_between(s->chosen_ns, s->replied_ns) : NULL, acks,
                     us_between(0, s->placed_ns));
}

/* Returns the sums over all sampled writes, and the newest samples. */
static json_t *describe_trace(const struct group_session *g, uint64_t n_samples)
{
    const struct write_trace *t = &g->trace;
    json_t *j = json_object(), *samples = json_array();
    json_put_count(j, "every", TRACE_EVERY);
    json_put_count(j, "writes", t->quorum.n);
    json_put_count(j, "prepare_us", t->prepare.ns / 1000);
    json_put_count(j, "checksum_us", t->checksum.ns / 1000);
    json_put_count(j, "quorum_us", t->quorum.ns / 1000);
    json_put_count(j, "reply_us", t->reply.ns / 1000);

    for (uint64_t i = t->n - min_u64(t->n, n_samples); i < t->n; i++)
        json_array_append_new(samples, describe_sample(g, &t->sample[i % TRACE_KEPT]));
    json_object_set_new(j, "samples", samples);
    return j;
}

static void put_counters(json_t *j, const struct group_session *g, uint32_t i)
{
    const struct replica_link *l = &g->link[i];
    const struct proposer_replica *pr = &g->proposer->replica[i];
    const struct read_replica *rr = &g->reads.replica[i];
    bool current = pr->stream == STREAM_OPEN;

    json_put_count(j, "acked", pr->acked);
    json_put_count(j, "applied", pr->applied);
    json_put_count(
        j, "lag",
        current && g->proposer->chosen > pr->received ? g->proposer->chosen - pr->received : 0);
    json_put_count(j, "credit_bytes", pr->credits.blocks * BLOCK_SIZE);
    json_put_count(j, "unsent_bytes",
                   replica_link_is_up(l) ? conn_unsent(l->connection->dialer.wire.conn) : 0);
    json_put_count(j, "connects", l->connects);

    json_put_count(j, "reads", rr->answers);
    json_put_count(j, "reads_outstanding", rr->n_outstanding);
    json_put_count(j, "reads_bad", rr->bad);
    json_put_count(j, "reads_hedged", rr->hedged);
    json_put_count(j, "read_us", rr->latency[0].mean_ns / 1000);
}

static json_t *describe_replica(const struct group_session *g, uint32_t i, enum detail detail)
{
    const struct replica_link *l = &g->link[i];
    const struct proposer_replica *pr = &g->proposer->replica[i];
    const struct uuid *id = &l->member;
    bool voter = g->proposer->has_membership && membership_has_voter(&g->proposer->committed, id);
    char identity[37];

    json_t *j = json_object();
    json_put_text(j, "name", l->name);
    json_put_text(j, "address", l->connection ? l->connection->disk.address : "");
    json_put_text(j, "identity", uuid_format(&l->member, identity));
    json_put_text(j, "link", replica_link_state_name(l));
    json_put_text(j, "problem", l->problem);
    json_put_text(j, "stream", stream_name(pr->stream));

    json_put_flag(j, "needs_resync", pr->needs_resync);
    json_put_flag(j, "voter", voter);
    /* The proposer's flag `learner` may still be set just after a promotion. */
    json_put_flag(j, "learner", pr->learner && !voter);
    json_put_flag(j, "retired", pr->retired);

    if (pr->learner && !voter)
        json_put_text(j, "learner_state",
                      pr->stream == STREAM_DOWN   ? "away"
                      : pr->needs_resync          ? "resyncing"
                      : pr->stream != STREAM_OPEN ? "catching up"
                                                  : "complete");

    if (detail >= DETAIL_COUNTERS)
        put_counters(j, g, i);
    if (detail >= DETAIL_TRACE)
        put_acks(j, &g->trace, i);
    return j;
}

static json_t *list_replicas(const struct group_session *g, enum detail detail)
{
    json_t *list = json_array();
    for (uint32_t i = 0; i < g->n_links; i++)
        if (members_has_link(g, i))
            json_array_append_new(list, describe_replica(g, i, detail));
    return list;
}

static uint64_t count_in_flight(const struct proposer *p)
{
    return p->next > p->chosen ? p->next - 1 - p->chosen : 0;
}

/* Adds the traces of the further groups that are being written, as far as they fit into `room`
 * bytes. */
static void put_parts(json_t *j, const struct volume *v, size_t room)
{
    json_t *parts = json_array();
    list_for_each(l, &v->further_groups.open) {
        const struct group_session *g = container_of(l, struct further_group, open_link)->session;
        uint64_t in_flight = count_in_flight(g->proposer);
        if (in_flight == 0 && (g->trace.n == 0 || io_now(v->reactor) > g->chosen_ns + TRACED_NS))
            continue;

        json_t *part = json_pack("{ss sI sI so so}", "name", g->name.s, "group", (json_int_t)g->id,
                                 "in_flight", (json_int_t)in_flight, "trace", describe_trace(g, 0),
                                 "replicas", list_replicas(g, DETAIL_TRACE));
        /* A call without a buffer only measures the text. */
        room -= min_u64(room, json_dumpb(part, NULL, 0, JSON_COMPACT) + sizeof ",'parts':[]");
        if (room > 0)
            json_array_append(parts, part);
        json_decref(part);
        if (room == 0)
            break;
    }

    if (json_array_size(parts) > 0)
        json_object_set(j, "parts", parts);
    json_decref(parts);
}

static json_t *describe_volume(const struct volume *v, enum detail detail)
{
    const struct group_session *g = v->lead;
    const struct proposer *p = g->proposer;
    uint64_t now = io_now(v->reactor);
    bool leased = g->state.leased_since_ns != 0;
    char id[37];

    json_t *j = json_object();
    json_put_text(j, "name", v->env.name);
    json_put_count(j, "size_bytes", v->export.size_bytes);
    json_put_count(j, "group", g->id);
    json_put_text(j, "state",
                  v->export.attached  ? "attached"
                  : v->export.refused ? "held"
                                      : "waiting");
    json_put_text(j, "sentence", v->export.state);

    json_put_text(j, "proposer_state", proposer_state_name(p->state));
    json_put_text(j, "proposer", uuid_format(&g->proposer_id, id));
    json_put_count(j, "round", p->ballot.counter);

    const char *holder = leased ? g->state.holder_name : "";
    json_put_text(j, "holder", v->export.attached ? v->env.frontend_name : holder);
    json_put_count(j, "holder_ms",
                   leased && g->state.leased_until_ns > now
                       ? (g->state.leased_until_ns - now) / NS_PER_MS
                       : 0);

    json_put_count(j, "session_slot", p->session_slot);
    json_put_count(j, "chosen", p->chosen);
    uint64_t in_flight = 0;
    list_for_each(l, &v->env.sessions)
        in_flight += count_in_flight(session_at(l)->proposer);

    json_put_count(j, "in_flight", in_flight);
    json_put_count(j, "retained_bytes", v->budget.used_bytes);
    json_put_count(j, "requests", v->n_requests);
    json_put_count(j, "requests_failed", v->requests_failed);
    json_put_count(j, "sessions", g->sessions);
    json_put_count(j, "entries", v->env.n_entries);
    json_put_count(j, "chained_bytes", v->env.chained_bytes);
    json_put_count(j, "chain_breaks", v->env.n_chain_breaks);

    json_put_count(j, "reads", v->env.n_reads);
    json_put_count(j, "read_hedges", v->env.n_hedges);
    json_put_count(j, "read_retries", v->env.n_retries);
    json_put_flag(j, "no_space", v->env.space.n_full > 0);
    json_put_count(j, "groups", v->layout.n_groups);
    json_put_count(j, "groups_open", v->further_groups.n_open + 1);

    put_membership(j, g, p);
    if (detail >= DETAIL_TRACE)
        json_object_set_new(j, "trace",
                            describe_trace(g, detail >= DETAIL_SAMPLES ? TRACE_TOLD : 0));
    if (detail >= DETAIL_REPLICAS)
        json_object_set_new(j, "replicas", list_replicas(g, detail));
    return j;
}

json_t *volume_status(const struct volume *v, size_t cap)
{
    /* Take the most detailed level that fits. The further groups get the remaining room. */
    for (int detail = DETAIL_SAMPLES; detail >= DETAIL_SESSION; detail--) {
        json_t *j = describe_volume(v, (enum detail)detail);
        size_t bytes = json_dumpb(j, NULL, 0, JSON_COMPACT);
        if (bytes < cap) {
            put_parts(j, v, cap - bytes);
            return j;
        }
        json_decref(j);
    }
    return json_pack("{ss}", "error", "status does not fit");
}
