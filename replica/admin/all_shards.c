/* SPDX-License-Identifier: Apache-2.0 */
/*
 * STATUS, FIND and SCRUB. The first shard answers for all shards
 * (docs/internals/threads.md#4-operator-requests). The requesting connection may have closed by the
 * time the reply is ready.
 */
#include "replica/admin/all_shards.h"

#include <errno.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "replica/admin/inventory.h"
#include "replica/admin/status.h"
#include "replica/scrub/scrub.h"
#include "replica/server/connection.h"

/* Each request uses memory and space in the queues of other threads, so its connection is paused
 * until this call. Returns NULL if the connection has closed. */
static struct connection *end_asking(struct shards *sh, uint32_t connection)
{
    struct connection *s = replica_find_connection(sh->replica[0], connection);
    if (s)
        caller_resume(&s->caller);
    return s;
}

/* ---- status ---- */

/* The status of one shard. */
struct part {
    struct reactor_call call;
    struct gathering *gathering;
    json_t *status; /* Belongs to the shard's thread until has_arrived is set. */
    bool has_arrived;
};

/* A STATUS request that waits for the shards. It stays until all have replied, even if the timeout
 * has answered it before. */
struct gathering {
    struct shards *shards;
    struct reply_to to;
    struct timer timeout;
    unsigned left; /* The number of parts that have not arrived. */
    bool answered;
    struct part part[SHARDS_MAX];
};

/* Adds the number of threads, and the list of threads that have not replied. */
static void add_threads(const struct gathering *g, json_t *to)
{
    bool missing[REACTORS_MAX] = {false};
    unsigned n = 0;
    json_t *list = json_array();
    for (unsigned i = 0; i < g->shards->n; i++) {
        unsigned thread = g->shards->replica[i]->reactor->index;
        n = thread >= n ? thread + 1 : n;
        missing[thread] |= !g->part[i].has_arrived;
    }

    for (unsigned i = 0; i < n; i++)
        if (missing[i])
            json_array_append_new(list, json_integer(i));

    /* The reader must not conclude that an unlisted group is absent. */
    if (json_array_size(list) > 0)
        json_object_set_new(to, "state", json_string("a thread hangs"));
    json_object_set_new(to, "threads", json_integer(n));
    json_object_set_new(to, "missing_threads", list);
}

/* Replies with the parts that have arrived. */
static void answer(struct gathering *g)
{
    struct replica *first = g->shards->replica[0];
    assert(!g->answered && g->part[0].has_arrived);
    end_asking(g->shards, g->to.caller);

    json_t *part[SHARDS_MAX];
    for (unsigned i = 0; i < g->shards->n; i++)
        part[i] = g->part[i].has_arrived ? g->part[i].status : NULL;
    g->answered = true;
    timer_cancel(first->reactor, &g->timeout);

    json_t *all = status_join(part, g->shards->n);
    add_threads(g, all);
    status_send(first, g->to, all);
    json_decref(all);
}

static void on_part(struct reactor_call *c)
{
    struct part *p = container_of(c, struct part, call);
    struct gathering *g = p->gathering;
    p->has_arrived = true;
    if (--g->left > 0)
        return;

    if (!g->answered)
        answer(g);
    for (unsigned i = 0; i < g->shards->n; i++)
        json_decref(g->part[i].status);
    free(g);
}

static void on_describe_shard(struct reactor_call *c)
{
    struct part *p = container_of(c, struct part, call);
    p->status = replica_status_of(c->callee, p->gathering->to.group);
    reactor_return(c);
}

static void on_timeout(struct timer *t)
{
    answer(container_of(t, struct gathering, timeout));
}

void all_shards_serve_status(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct replica *r = s->replica;
    /* A replica with one shard answers at once. */
    if (!r->shards) {
        json_t *status = replica_status_of(r, m->group);
        status_send(r, caller_defer(c, m), status);
        json_decref(status);
        return;
    }

    unsigned n = r->shards->n;
    struct gathering *g = must_calloc(1, sizeof *g);
    g->shards = r->shards;
    g->to = caller_defer(c, m);
    g->left = n;
    g->timeout.fn = on_timeout;
    timer_set(r->reactor, &g->timeout, io_now(r->reactor) + SHARDS_STATUS_WAIT_NS);
    for (unsigned i = 0; i < n; i++)
        g->part[i].gathering = g;

    caller_pause(&s->caller);
    /* Call the first shard last: it replies at once, which may free g. */
    for (unsigned i = n; i-- > 0;)
        shard_call(r->shards, &g->part[i].call, i, on_describe_shard, on_part);
}

/* ---- FIND, which visits one shard after the other ---- */

struct find_call {
    struct reactor_call call;
    struct reply_to to;
    struct find_request request;
    struct find_reply *reply;
};

static void on_search(struct reactor_call *c)
{
    struct find_call *f = container_of(c, struct find_call, call);
    inventory_find(c->callee, &f->request, f->reply);
    reactor_return(c);
}

static void on_searched(struct reactor_call *c)
{
    struct find_call *f = container_of(c, struct find_call, call);
    const struct replica *r = c->callee;

    /* A search by name visits all shards. A search by id needs only the shard of that group. */
    if (f->request.group == 0 && r->shard + 1 < r->shards->n) {
        shard_call(c->caller, c, r->shard + 1, on_search, on_searched);
        return;
    }

    struct connection *s = end_asking(c->caller, f->to.caller);
    if (s)
        server_reply(s->caller.server, f->to, (struct msg){.type = MSG_FOUND, .u.found = f->reply});
    free(f->reply);
    free(f);
}

void all_shards_serve_find(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct shards *sh = s->replica->shards;
    struct find_reply *reply = must_calloc(1, FIND_REPLY_BYTES);
    if (!sh) {
        inventory_find(s->replica, m->u.find, reply);
        caller_reply(c, m, (struct msg){.type = MSG_FOUND, .u.found = reply});
        free(reply);
        return;
    }

    struct find_call *f = must_calloc(1, sizeof *f);
    *f = (struct find_call){.to = caller_defer(c, m), .request = *m->u.find, .reply = reply};
    caller_pause(&s->caller);
    shard_call(sh, &f->call, shard_of_group(f->request.group, sh->n), on_search, on_searched);
}

/* ---- scrub ---- */

struct scrub_call {
    struct reactor_call call;
    uint32_t connection;
    struct msg request;
    uint64_t id;
    bool found; /* The disk has a group of the volume. */
};

/* Replies with the pass number `id`. An id of 0 means that the group does not exist. */
static void answer_scrub(struct connection *s, const struct msg *m, uint64_t id)
{
    char number[24];
    snprintf(number, sizeof number, "%llu", (unsigned long long)id);
    if (id)
        log_info("scrub: requested by %s", s->caller.name[0] ? s->caller.name : "a tool");
    connection_send_done(s, m, id ? 0 : ENOENT, id ? number : "it does not have this volume");
}

static void on_scrub(struct reactor_call *c)
{
    struct scrub_call *scrub = container_of(c, struct scrub_call, call);
    struct replica *r = c->callee;
    if (!r->closing)
        scrub_command(r, scrub->id, scrub->request.group,
                      scrub->request.u.scrub.flags & SCRUB_AT_FULL_RATE);
    reactor_return(c);
}

static void on_scrub_back(struct reactor_call *c)
{
    struct scrub_call *scrub = container_of(c, struct scrub_call, call);
    (void)end_asking(c->caller, scrub->connection);
    free(scrub);
}

/*
 * Every shard runs a pass with the same number, even a shard that does not have the group. All
 * shards can thus report the progress of the operator's request.
 */
static void start_scrub(struct connection *s, const struct msg *m)
{
    struct shards *sh = s->replica->shards;
    uint64_t id = shards_next_pass(sh);
    for (unsigned i = 0; i < sh->n; i++) {
        struct scrub_call *scrub = must_calloc(1, sizeof *scrub);
        *scrub = (struct scrub_call){.connection = s->caller.id, .request = *m, .id = id};
        caller_pause(&s->caller);
        shard_call(sh, &scrub->call, i, on_scrub, on_scrub_back);
    }

    answer_scrub(s, m, id);
}

/* Returns true if the shard has a group of the volume. The id 0 stands for all volumes. */
static bool has_volume(const struct replica *r, uint64_t volume)
{
    list_for_each(l, &r->groups->live)
        if (group_volume(container_of(l, struct replica_group, link)) == volume)
            return true;
    return volume == 0;
}

static void on_find(struct reactor_call *c)
{
    struct scrub_call *scrub = container_of(c, struct scrub_call, call);
    scrub->found = has_volume(c->callee, scrub->request.group);
    reactor_return(c);
}

/* Asks the shards in turn until one has the volume. Only then does the scrub start. */
static void on_found(struct reactor_call *c)
{
    struct scrub_call *scrub = container_of(c, struct scrub_call, call);
    const struct replica *r = c->callee;
    if (!scrub->found && r->shard + 1 < r->shards->n) {
        shard_call(c->caller, c, r->shard + 1, on_find, on_found);
        return;
    }

    struct connection *s = end_asking(c->caller, scrub->connection);
    if (s && scrub->found && !s->replica->closing)
        start_scrub(s, &scrub->request);
    else if (s)
        answer_scrub(s, &scrub->request, 0);
    free(scrub);
}

void all_shards_serve_scrub(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct shards *sh = s->replica->shards;
    if (!sh) {
        bool found = has_volume(s->replica, m->group);
        uint64_t id = found ? scrub_choose_id(s->replica) : 0;
        if (found)
            scrub_command(s->replica, id, m->group, m->u.scrub.flags & SCRUB_AT_FULL_RATE);
        answer_scrub(s, m, id);
        return;
    }

    struct scrub_call *scrub = must_calloc(1, sizeof *scrub);
    *scrub = (struct scrub_call){.connection = s->caller.id, .request = *m};
    caller_pause(&s->caller);
    shard_call(sh, &scrub->call, 0, on_find, on_found);
}
