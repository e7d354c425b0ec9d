/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Operator requests to a replica with several shards. The first shard answers for all of them
 * (docs/internals/threads.md#4-operator-requests). The requesting connection may have closed by the
 * time the reply is ready.
 */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "replica/replica_internal.h"
#include "replica/shards_internal.h"

/*
 * Each request uses memory and space in the queues of other threads. So stop reading from the
 * connection until the request is answered.
 */
static void begin_asking(struct connection *s)
{
    caller_pause(&s->caller);
}

/* Returns NULL if the connection has closed. */
static struct connection *end_asking(struct shards *sh, uint32_t connection)
{
    struct connection *s = replica_find_connection(sh->replica[0], connection);
    if (s)
        caller_resume(&s->caller);
    return s;
}

/* ---- status ---- */

struct part {
    struct reactor_call call;
    struct gathering *gathering;
    json_t *status; /* Belongs to the shard's thread until `here` is set. */
    bool here;
};

struct gathering {
    struct shards *shards;
    uint32_t connection;
    uint64_t cookie, only;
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
        missing[thread] |= !g->part[i].here;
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

static void answer(struct gathering *g)
{
    struct replica *first = g->shards->replica[0];
    struct connection *s = end_asking(g->shards, g->connection);
    json_t *part[SHARDS_MAX];
    for (unsigned i = 0; i < g->shards->n; i++)
        part[i] = g->part[i].here ? g->part[i].status : NULL;
    g->answered = true;
    timer_cancel(first->reactor, &g->timeout);
    json_t *all = status_join(part, g->shards->n);
    add_threads(g, all);
    if (s)
        connection_send_status(s, g->cookie, all);
    json_decref(all);
}

static void on_part(struct reactor_call *c)
{
    struct part *p = container_of(c, struct part, call);
    struct gathering *g = p->gathering;
    p->here = true;
    if (--g->left > 0)
        return;
    if (!g->answered)
        answer(g);
    for (unsigned i = 0; i < g->shards->n; i++)
        json_decref(g->part[i].status);
    free(g);
}

static void on_say(struct reactor_call *c)
{
    struct part *p = container_of(c, struct part, call);
    p->status = replica_status_of(c->callee, p->gathering->only);
    reactor_return(c);
}

static void on_timeout(struct timer *t)
{
    answer(container_of(t, struct gathering, timeout));
}

void shards_status(struct connection *s, const struct msg *m)
{
    struct replica *r = s->replica;
    unsigned n = r->shards->n;
    struct gathering *g = calloc_must(1, sizeof *g);
    g->shards = r->shards;
    g->connection = s->caller.id;
    g->cookie = m->cookie;
    g->only = m->group;
    g->left = n;
    g->timeout.fn = on_timeout;
    timer_set(r->reactor, &g->timeout, io_now(r->reactor) + SHARDS_STATUS_WAIT_NS);
    for (unsigned i = 0; i < n; i++)
        g->part[i].gathering = g;
    begin_asking(s);
    /* Call the first shard last: it replies at once, which may free g. */
    for (unsigned i = n; i-- > 0;)
        shard_call(r->shards, &g->part[i].call, i, on_say, on_part);
}

/* ---- FIND, which visits one shard after the other ---- */

struct find_call {
    struct reactor_call call;
    uint32_t connection;
    uint64_t cookie;
    struct find_request request;
    struct find_reply *reply;
};

static void on_search(struct reactor_call *c)
{
    struct find_call *f = container_of(c, struct find_call, call);
    roster_find(c->callee, &f->request, f->reply);
    reactor_return(c);
}

static void on_searched(struct reactor_call *c)
{
    struct find_call *f = container_of(c, struct find_call, call);
    const struct replica *r = c->callee;
    if (f->request.group == 0 && r->shard + 1 < r->shards->n) {
        shard_call(c->caller, c, r->shard + 1, on_search, on_searched);
        return;
    }
    struct connection *s = end_asking(c->caller, f->connection);
    if (s)
        wire_peer_send(&s->caller.peer,
                       &(struct msg){.type = MSG_FOUND, .cookie = f->cookie, .u.found = f->reply});
    free(f->reply);
    free(f);
}

void shards_find(struct connection *s, const struct msg *m)
{
    struct shards *sh = s->replica->shards;
    struct find_call *f = calloc_must(1, sizeof *f);
    *f = (struct find_call){.connection = s->caller.id,
                            .cookie = m->cookie,
                            .request = *m->u.find,
                            .reply = calloc_must(1, FIND_REPLY_BYTES)};
    begin_asking(s);
    shard_call(sh, &f->call, shard_of_group(f->request.group, sh->n), on_search, on_searched);
}

/* ---- scrub ---- */

struct scrub_call {
    struct reactor_call call;
    uint32_t connection;
    struct msg request;
    uint64_t id;
    bool found; /* The group exists. */
};

static void on_scrub(struct reactor_call *c)
{
    struct scrub_call *o = container_of(c, struct scrub_call, call);
    struct replica *r = c->callee;
    if (!r->closing)
        scrub_command(r, o->id, o->request.group, o->request.u.scrub.flags & SCRUB_AT_FULL_RATE);
    reactor_return(c);
}

static void on_scrub_back(struct reactor_call *c)
{
    struct scrub_call *o = container_of(c, struct scrub_call, call);
    (void)end_asking(c->caller, o->connection);
    free(o);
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
        struct scrub_call *o = calloc_must(1, sizeof *o);
        *o = (struct scrub_call){.connection = s->caller.id, .request = *m, .id = id};
        begin_asking(s);
        shard_call(sh, &o->call, i, on_scrub, on_scrub_back);
    }
    scrub_answer_request(s, m, id);
}

static void on_find(struct reactor_call *c)
{
    struct scrub_call *o = container_of(c, struct scrub_call, call);
    o->found = o->request.group == 0 || replica_find_group(c->callee, o->request.group);
    reactor_return(c);
}

static void on_found(struct reactor_call *c)
{
    struct scrub_call *o = container_of(c, struct scrub_call, call);
    struct connection *s = end_asking(c->caller, o->connection);
    if (s && o->found && !s->replica->closing)
        start_scrub(s, &o->request);
    else if (s)
        scrub_answer_request(s, &o->request, 0);
    free(o);
}

void shards_scrub(struct connection *s, const struct msg *m)
{
    struct shards *sh = s->replica->shards;
    struct scrub_call *o = calloc_must(1, sizeof *o);
    *o = (struct scrub_call){.connection = s->caller.id, .request = *m};
    begin_asking(s);
    shard_call(sh, &o->call, shard_of_group(m->group, sh->n), on_find, on_found);
}
