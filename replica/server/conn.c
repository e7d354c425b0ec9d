/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Handles incoming connections: which role may send which message, and who answers it.
 *
 * Invariants:
 * - A message for another disk ends the connection (docs/internals/protocol.md#messages).
 * - A message for an unknown member gets a NACK with `unknown` set. It is never answered as if the
 *   log were empty.
 */
#include "replica/replica_internal.h"

#include <errno.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/rpc/discovery.h"
#include "base/util/text.h"
#include "base/util/mark.h"
#include "replica/shards.h"

/* Removes the connection from this shard. Replies that become ready later are dropped. */
static void on_leave(struct caller *c)
{
    struct connection *s = container_of(c, struct connection, caller);
    struct replica *r = s->replica;
    uint32_t id = s->caller.id;
    backlog_drop(s, NULL);
    serve_log_leave(s);
    for (uint32_t i = 0; i < s->groups.cap && !r->closing; i++) {
        const struct hash_slot *slot = &s->groups.slot[i];
        struct replica_group *g = slot->value ? replica_find_group(r, slot->key) : NULL;
        if (!g)
            continue;
        reports_disconnected(&g->reports, id);
        replica_step(g, &(struct acceptor_event){.type = ACCEPTOR_LINK_DOWN, .link = id});
    }
    hash_free(&s->groups);
}

static void on_enter(struct caller *c)
{
    struct connection *s = container_of(c, struct connection, caller);
    s->replica = container_of(c->server, struct replica, server);
    s->takes_log = false;
    list_init(&s->backlog);
    list_init(&s->backlogged_link);
    list_init(&s->transfers);
    list_init(&s->transfers_link);
}

/* This refusal is not logged: front ends retry all the time, and their lines would bury the error
 * that explains it. */
static void refuse_without_storage(struct connection *s)
{
    wire_peer_refuse(&s->caller.peer,
                     "%s has lost its storage and does not vote; see qbd status for what to do",
                     s->replica->superblock.name);
}

/* Closing also discards the replies that are queued or wait for the disk. */
void connection_close_frontends(struct replica *r)
{
    list_for_each_safe(p, &r->server.callers) {
        struct connection *s = container_of(p, struct connection, caller.link);
        if (!s->caller.greeted || s->caller.role != ROLE_FRONTEND)
            continue;
        backlog_drop(s, NULL);
        wire_peer_close(&s->caller.peer);
    }
}

/* Whether the sender relies on this replica to remember the message after a restart. */
static bool needs_storage(const struct msg *m)
{
    return m->type == MSG_CREATE || m->type == MSG_RECOVER || m->type == MSG_PREPARE ||
           m->type == MSG_OPEN || m->type == MSG_ACCEPT || m->type == MSG_BEAT ||
           m->type == MSG_FORCE || m->type == MSG_MEMBER_ORDER;
}

void connection_send_unknown(struct connection *s, const struct msg *request)
{
    struct msg nack = {.type = MSG_NACK,
                       .cookie = request->cookie,
                       .group = request->group,
                       .ballot = request->ballot,
                       .u.holder = {.unknown = 1}};
    wire_peer_send(&s->caller.peer, &nack);
}

static void keep_codes_only(json_t *problems)
{
    size_t i;
    json_t *problem;
    json_array_foreach(problems, i, problem) {
        json_object_del(problem, "message");
        json_object_del(problem, "advice");
    }
}

static bool omit_half(json_t *status, json_t *groups)
{
    size_t n = json_array_size(groups);
    json_t *omitted = json_object_get(status, "groups_omitted");
    json_integer_set(omitted, json_integer_value(omitted) + (json_int_t)(n - n / 2));
    for (size_t i = n; i-- > n / 2;) {
        json_array_remove(groups, i);
        json_array_remove(json_object_get(json_object_get(status, "scrub"), "groups"), i);
    }
    return n > 0;
}

/*
 * Shortens a status that does not fit into one message. Each step removes more. The last steps
 * list fewer groups. Returns false if no step is left.
 */
static bool shorten(json_t *status, unsigned step)
{
    json_t *groups = json_object_get(status, "groups"), *scrub = json_object_get(status, "scrub"),
           *group;
    size_t i;
    if (step == 0) {
        json_array_foreach(groups, i, group)
            json_object_del(group, "trace");
    } else if (step == 1) {
        for (i = 0; i < 2; i++) {
            json_t *report = json_object_get(scrub, i ? "last" : "now");
            json_object_del(report, "unrepaired");
            json_object_del(report, "undecided");
        }
    } else if (step == 2) {
        json_array_foreach(groups, i, group)
            keep_codes_only(json_object_get(group, "problems"));
    } else if (step == 3) {
        json_array_foreach(groups, i, group)
            reports_drop_stalls_of_others(json_object_get(group, "frontends"));
    } else if (step == 4) {
        json_array_foreach(groups, i, group)
            reports_keep_essential(json_object_get(group, "frontends"));
    } else {
        return omit_half(status, groups);
    }
    return true;
}

void connection_send_status(struct connection *s, uint64_t cookie, json_t *status)
{
    char *json = json_dumps(status, JSON_COMPACT);
    for (unsigned step = 0; json && strlen(json) > WIRE_BODY_MAX && shorten(status, step); step++) {
        free(json);
        json = json_dumps(status, JSON_COMPACT);
    }
    if (!json)
        return;
    struct msg answer = {.type = MSG_STATUS_REPLY,
                         .cookie = cookie,
                         .u.status_reply = {.json = json, .len = (uint32_t)strlen(json)}};
    wire_peer_send(&s->caller.peer, &answer);
    free(json);
}

static void on_status(struct connection *s, const struct msg *m)
{
    if (s->replica->shards) {
        shards_status(s, m);
        return;
    }
    json_t *status = replica_status_of(s->replica, m->group);
    connection_send_status(s, m->cookie, status);
    json_decref(status);
}

struct fetch {
    struct replica *replica;
    uint32_t connection;
    struct msg answer;
};

static void on_fetched(void *user, struct entry *e, int err)
{
    struct fetch *f = user;
    struct connection *s = replica_find_connection(f->replica, f->connection);
    if (s) {
        /*
         * A value is identified by (slot, e). Another entry in that slot is not the requested
         * value.
         */
        bool found = e && e->slot == f->answer.u.value.at.slot &&
                     ballot_equal(&e->e, &f->answer.u.value.at.e);
        f->answer.u.value.found = found;
        f->answer.u.value.entry = found ? e : NULL;
        wire_peer_send(&s->caller.peer, &f->answer);
    }
    (void)err;
    entry_unref(e);
    free(f);
}

static void on_fetch(struct connection *s, struct replica_group *g, const struct msg *m)
{
    struct fetch *f = calloc(1, sizeof *f);
    if (!f)
        return; /* The proposer asks again. */
    f->replica = s->replica;
    f->connection = s->caller.id;
    f->answer = (struct msg){.type = MSG_VALUE,
                             .cookie = m->cookie,
                             .group = m->group,
                             .ballot = m->ballot,
                             .u.value.at = m->u.fetch.at};
    store_value(s->replica->store, g->id, m->u.fetch.at.slot, on_fetched, f);
}

/*
 * Refuses requests that a full store cannot take, and returns true if it did.
 *
 * A stream is refused while the next chosen entry does not fit, because it could only deliver that
 * entry again. In all other cases a full store takes a stream, because trims free space.
 *
 * Each higher ballot uses a page of the log, and failed session starts are retried. After
 * a refusal, the front end retries occasionally, and all other work continues.
 */
static bool refuse_full(struct connection *s, struct replica_group *g, const struct msg *m)
{
    const struct store *store = s->replica->store;
    int c = ballot_compare(&m->ballot, &g->acceptor.promised);
    bool no_space = m->type == MSG_OPEN && c >= 0 && catchup_waits_for_space(g);
    bool no_page = (m->type == MSG_PREPARE || m->type == MSG_OPEN || m->type == MSG_ACCEPT) &&
                   c > 0 && !store_can_promise(store);
    if (!no_space && !no_page)
        return false;
    MARK_IF(no_space, "connection: stream refused, the disk is full");
    MARK_IF(no_page, "connection: ballot refused, the log is full");
    s->replica->server.n_refused++;
    struct msg nack = {.type = MSG_NACK,
                       .cookie = m->cookie,
                       .group = m->group,
                       .target = m->ballot.proposer,
                       .ballot = m->ballot,
                       .u.holder = {.promised = g->acceptor.promised, .full = 1}};
    wire_peer_send(&s->caller.peer, &nack);
    return true;
}

static void on_consensus(struct connection *s, struct replica_group *g, const struct msg *m)
{
    if (!level_admits(g, m)) {
        caller_refuse(&s->caller,
                      "the volume needs a higher format level; upgrade qbd on this disk's host");
        return;
    }
    if (m->type == MSG_ACCEPT) {
        const struct entry *e = m->u.accept.entry;
        if (e->group != g->id) {
            caller_refuse(&s->caller, "it proposed an entry that belongs to another volume");
            return;
        }
        s->replica->n_accepts++;
        if (e->nblocks > 0)
            store_note_client(s->replica->store);
    }
    if (refuse_full(s, g, m))
        return;
    if (m->type == MSG_PREPARE)
        stamps_send(s, g);
    if (m->type == MSG_OPEN)
        hash_put(&s->groups, g->id, s);
    if (resync_defers_open(s, g, m))
        return;
    if (m->type == MSG_OPEN)
        backlog_drop(s, g);
    if (m->type == MSG_ACCEPT && backlog_accept(s, g, m))
        return;
    if (m->type == MSG_BEAT)
        g->chosen = max_u64(g->chosen, m->u.beat.commit.slot);
    struct acceptor_event ev = {.type = ACCEPTOR_MSG, .link = s->caller.id, .msg = m};
    replica_step(g, &ev);
    if (m->type == MSG_ACCEPT && m->u.accept.entry->slot % TRACE_EVERY == 0)
        trace_accept(g, m->u.accept.entry->slot);
}

void connection_send_done(struct connection *s, const struct msg *request, int err, const char *why)
{
    struct msg done = {
        .type = MSG_DONE, .cookie = request->cookie, .group = request->group, .u.done.error = err};
    snprintf(done.u.done.text, sizeof done.u.done.text, "%s", why);
    wire_peer_send(&s->caller.peer, &done);
}

/* Returns the live member that the message is meant for, or NULL. */
static struct replica_group *find_target(struct connection *s, const struct msg *m)
{
    struct replica_group *g = replica_find_group(s->replica, m->group);
    return g && uuid_equal(&m->target, &g->acceptor.identity) ? g : NULL;
}

static void on_probe(struct connection *s, const struct msg *m)
{
    struct msg ack = {.type = MSG_PROBE_ACK, .cookie = m->cookie, .group = m->group};
    wire_peer_send(&s->caller.peer, &ack);
    store_probe_disk(s->replica->store);
    /* A front end sends a probe only after the answer to its previous one has arrived. */
    s->not_before_ns = s->probed_ns;
    s->probed_ns = io_now(s->replica->reactor);
}

static void on_report(struct connection *s, const struct msg *m)
{
    struct replica_group *g = find_target(s, m);
    struct report_sender from = {.name = s->caller.name,
                                 .identity = &s->caller.identity,
                                 .connection = s->caller.id,
                                 .not_before_ns = s->not_before_ns};
    if (g) {
        hash_put(&s->groups, g->id, s);
        roster_watch(g);
        reports_take(&g->reports, &from, m, io_now(s->replica->reactor));
    }
}

static void on_stamps(struct connection *s, const struct msg *m)
{
    struct replica_group *g = find_target(s, m);
    if (g)
        stamps_save(g, m);
}

static bool is_for_us(struct connection *s, const struct msg *m)
{
    return uuid_same_disk(&m->target, &s->replica->superblock.identity);
}

/* Handles the messages that do not need an existing group. Returns false for all others. */
static bool dispatch_without_group(struct connection *s, const struct msg *m)
{
    switch (m->type) {
    case MSG_STATUS:
        on_status(s, m);
        return true;
    case MSG_BOOK:
        discovery_answer(s->replica->book, &s->caller.peer, m);
        return true;
    case MSG_FIND:
        serve_find(s, m);
        return true;
    case MSG_INVENTORY:
        serve_inventory(s, m);
        return true;
    case MSG_RECOVER:
        replica_recover_group(s, m);
        return true;
    case MSG_CHECK:
        stamps_on_check(s, find_target(s, m), m);
        return true;
    case MSG_STAMPS:
        on_stamps(s, m);
        return true;
    case MSG_PROBE:
        on_probe(s, m);
        return true;
    case MSG_REPORT:
        on_report(s, m);
        return true;
    case MSG_SCRUB:
        if (s->replica->shards)
            shards_scrub(s, m);
        else
            scrub_on_request(s, m);
        return true;
    case MSG_CREATE:
        replica_create_group(s, m);
        return true;
    case MSG_MEMBER_ORDER:
        drop_on_request(s, m);
        return true;
    default:
        return false;
    }
}

static bool admits(struct caller *c, const struct msg *m)
{
    struct connection *s = container_of(c, struct connection, caller);
    if (stamps_have_failed(s->replica))
        caller_refuse(&s->caller, "this disk went back in time, and restarts under a new identity");
    else if (m->type != MSG_HELLO && m->type != MSG_STATUS && !is_for_us(s, m))
        caller_refuse(
            &s->caller,
            "a message was meant for another identity: this replica's disk is not the disk "
            "that the sender expects");
    else if (s->replica->storage.lost && (s->caller.role == ROLE_FRONTEND || needs_storage(m)))
        refuse_without_storage(s);
    else
        return true;
    return false;
}

static void dispatch(struct caller *c, const struct msg *m)
{
    struct connection *s = container_of(c, struct connection, caller);
    if (dispatch_without_group(s, m))
        return;
    struct replica_group *g = find_target(s, m);
    if (!g) {
        connection_send_unknown(s, m);
        return;
    }
    if (!divergence_admits_request(s, g, m)) {
        wire_peer_send(&s->caller.peer, &(struct msg){.type = MSG_NACK,
                                                      .cookie = m->cookie,
                                                      .group = m->group,
                                                      .target = m->ballot.proposer,
                                                      .ballot = m->ballot});
        return;
    }
    switch (m->type) {
    case MSG_HISTORY:
        divergence_on_history(s, g, m);
        return;
    case MSG_QUERY:
    case MSG_PREPARE:
    case MSG_OPEN:
    case MSG_ACCEPT:
    case MSG_BEAT:
    case MSG_RELEASE:
    case MSG_FORCE:
        on_consensus(s, g, m);
        return;
    case MSG_FETCH:
        on_fetch(s, g, m);
        return;
    case MSG_READ:
    case MSG_CACHE:
    case MSG_BLOCK_STATUS:
        serve_read(s, g, m);
        return;
    case MSG_TABLE:
        serve_table(s, g, m);
        return;
    case MSG_CATCHUP:
        serve_log(s, g, m);
        return;
    case MSG_REGIONS:
        serve_regions(s, g, m);
        return;
    case MSG_CHUNKS:
        serve_chunks(s, g, m);
        return;
    case MSG_BLOCKS:
        serve_blocks(s, g, m);
        return;
    case MSG_DIGESTS:
        scrub_serve_digests(s, g, m);
        return;
    case MSG_CRCS:
        scrub_serve_crcs(s, g, m);
        return;
    default:
        assert(!"the message has a route");
    }
}

/* ---- between the shards of one replica ---- */

static void on_moved(struct wire_peer *p)
{
    struct connection *s = p->user;
    atomic_fetch_sub(&s->replica->shards->moving, 1);
    caller_enter(&s->caller, &s->replica->server);
}

/*
 * A connection belongs to the shard of the group of its last message. Front ends and replicas use a
 * connection for only one shard, so their connections move only once.
 */
static bool on_header(struct caller *c, const struct wire_header *h)
{
    struct connection *s = container_of(c, struct connection, caller);
    struct replica *r = s->replica, *home = r->shards ? shards_home(r, h) : r;
    if (home == r)
        return true;
    if (!caller_leave(c))
        return false;
    MARK("connection: goes to another shard");
    if (home->reactor == r->reactor)
        return caller_enter(c, &home->server);
    s->replica = home;
    atomic_fetch_add(&r->shards->moving, 1);
    wire_peer_move(&c->peer, home->reactor, on_moved);
    return false;
}

static const struct server_route routes[] = {
    [MSG_QUERY] = {FROM_HOLDER, dispatch},
    [MSG_PREPARE] = {FROM_HOLDER, dispatch},
    [MSG_FETCH] = {FROM_HOLDER, dispatch},
    [MSG_OPEN] = {FROM_HOLDER, dispatch},
    [MSG_ACCEPT] = {FROM_HOLDER, dispatch},
    [MSG_BEAT] = {FROM_HOLDER, dispatch},
    [MSG_RELEASE] = {FROM_HOLDER, dispatch},
    [MSG_FORCE] = {FROM_HOLDER, dispatch},
    [MSG_STAMPS] = {FROM_HOLDER, dispatch},
    [MSG_CACHE] = {FROM_HOLDER, dispatch},
    [MSG_REPORT] = {FROM_HOLDER, dispatch},
    [MSG_CHECK] = {FROM_HOLDER, dispatch},
    [MSG_READ] = {FROM_HOLDER, dispatch},
    [MSG_BLOCK_STATUS] = {FROM_HOLDER, dispatch},
    [MSG_TABLE] = {FROM_HOLDER, dispatch},
    [MSG_PROBE] = {FROM_HOLDER | FROM_TOOL, dispatch},
    [MSG_CATCHUP] = {FROM_REPLICA, dispatch},
    [MSG_REGIONS] = {FROM_REPLICA, dispatch},
    [MSG_CHUNKS] = {FROM_REPLICA, dispatch},
    [MSG_BLOCKS] = {FROM_REPLICA, dispatch},
    [MSG_DIGESTS] = {FROM_REPLICA, dispatch},
    [MSG_CRCS] = {FROM_REPLICA, dispatch},
    [MSG_HISTORY] = {FROM_REPLICA, dispatch},
    [MSG_CREATE] = {FROM_MANAGER, dispatch},
    [MSG_MEMBER_ORDER] = {FROM_MANAGER, dispatch},
    [MSG_RECOVER] = {FROM_TOOL, dispatch},
    [MSG_STATUS] = {FROM_MANAGER | FROM_TOOL, dispatch},
    [MSG_SCRUB] = {FROM_MANAGER | FROM_TOOL, dispatch},
    [MSG_INVENTORY] = {FROM_MANAGER | FROM_TOOL, dispatch},
    [MSG_BOOK] = {FROM_ANY, dispatch},
    [MSG_FIND] = {FROM_ANY, dispatch},
};

void connections_init(struct replica *r, struct tls *tls)
{
    static const struct server_handler handler = {.routes = routes,
                                                  .n_routes = ARRAY_LEN(routes),
                                                  .caller_bytes = sizeof(struct connection),
                                                  .callers_max = REPLICA_CONNECTIONS_MAX,
                                                  .serves_blocks = true,
                                                  .on_enter = on_enter,
                                                  .on_leave = on_leave,
                                                  .admits = admits,
                                                  .on_header = on_header};
    struct endpoint self = {r->reactor,
                            r->book,
                            tls,
                            ROLE_REPLICA,
                            r->superblock.identity,
                            "",
                            r->shards ? r->shards->n : 1};
    TEXT_SET(self.name, r->superblock.name);
    server_init(&r->server, &self, &handler);
}
