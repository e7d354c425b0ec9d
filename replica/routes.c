/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Handles incoming connections: which role may send which message, and which function answers it.
 *
 * Invariants:
 * - A message for another disk ends the connection (docs/internals/protocol.md#messages).
 * - A message for an unknown member gets a NACK with `unknown` set. It is never answered as if the
 *   log were empty.
 */
#include "replica/routes.h"

#include "base/discovery/discovery.h"
#include "base/rpc/plain.h"
#include "base/util/mark.h"
#include "base/util/text.h"
#include "replica/admin/all_shards.h"
#include "replica/admin/create.h"
#include "replica/admin/drop.h"
#include "replica/admin/inventory.h"
#include "replica/scrub/verify.h"
#include "replica/server/chain_source.h"
#include "replica/server/proof.h"
#include "replica/server/read.h"
#include "replica/server/snapshots.h"
#include "replica/server/source.h"
#include "replica/server/stamps.h"
#include "replica/server/vote.h"

/* This refusal is not logged: front ends retry all the time, and their lines would bury the error
 * that explains it. */
static void refuse_without_storage(struct connection *s)
{
    wire_peer_refuse(&s->caller.peer,
                     "%s has lost its storage and does not vote; see qbd status for what to do",
                     s->replica->superblock.name);
}

/* Returns true if the sender relies on this replica to remember the message after a restart. */
static bool needs_storage(const struct msg *m)
{
    return m->type == MSG_CREATE || m->type == MSG_RECOVER || m->type == MSG_RECOVER_PAIR ||
           m->type == MSG_PREPARE || m->type == MSG_OPEN || m->type == MSG_ACCEPT ||
           m->type == MSG_CHAINED || m->type == MSG_BEAT || m->type == MSG_FORCE ||
           m->type == MSG_MEMBER_COMMAND;
}

static void on_probe(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct msg ack = {.type = MSG_PROBE_ACK};
    caller_reply(&s->caller, m, ack);

    /* The probe also tests the disk, so that a hung disk is found while the volumes are idle. */
    store_probe_disk(s->replica->store);

    /* A front end sends a probe only after the answer to its previous one has arrived. */
    s->not_before_ns = s->probed_ns;
    s->probed_ns = io_now(s->replica->reactor);
}

static void on_report(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct replica_group *g = connection_find_member(s, m);
    struct report_sender from = {.name = s->caller.name,
                                 .identity = &m->ballot.proposer,
                                 .connection = s->caller.id,
                                 .not_before_ns =
                                     connection_of_caller(c->connection)->not_before_ns};

    if (g) {
        hash_put(&s->groups, g->id, s);
        changes_watch(g);
        reports_take(&g->reports, &from, m, io_now(s->replica->reactor));
    }
}

static void on_stamps(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct replica_group *g = connection_find_member(s, m);
    if (g)
        stamps_save(g, m);
}

static void on_check(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    stamps_on_check(s, connection_find_member(s, m), m);
}

static void on_history(struct caller *c, const struct msg *m)
{
    struct replica_group *g = connection_admit(connection_of_caller(c), m);
    if (g)
        divergence_on_history(c, g, m);
}

static void on_verify(struct caller *c, const struct msg *m)
{
    struct replica_group *g = connection_admit(connection_of_caller(c), m);
    struct verify_reply reply;
    if (g && verify_order(g, m->u.verify, &reply))
        caller_reply(c, m, (struct msg){.type = MSG_VERIFY_REPLY, .u.verify_reply = &reply});
    else if (g)
        caller_reply(c, m, (struct msg){.type = MSG_NACK});
}

static void on_book(struct caller *c, const struct msg *m)
{
    exchange_answer(connection_of_caller(c)->replica->book, &c->peer, m);
}

static bool is_for_us(struct connection *s, const struct msg *m)
{
    return uuid_same_disk(&m->target, &s->replica->superblock.identity);
}

/* A disk may have two members of a group, so the handlers know a member only by its key (T20). */
static uint64_t key_of(const struct msg *m)
{
    switch (m->type) {
    case MSG_PROBE:
    case MSG_RECOVER:
    case MSG_RECOVER_PAIR:
    case MSG_TRUST:
    case MSG_STATUS:
    case MSG_SCRUB:
    case MSG_INVENTORY:
    case MSG_BOOK:
    case MSG_FIND:
        return group_of_key(m->group); /* The target of these messages is a disk. */
    case MSG_MEMBER_COMMAND:
        return member_key(m->group, &m->u.member_command->identity);
    default:
        return member_key(m->group, &m->target);
    }
}

/* A quarantined member counts too, because it serves its blocks to a repair. */
static bool is_for_catalog(struct connection *s, const struct msg *m)
{
    const struct replica_group *g = replica_find_foremost(s->replica, key_of(m));
    return g && (g->acceptor.committed.label.flags & LABEL_CATALOG);
}

/* Is asked before each message. Returns false after it has refused the caller. */
static bool admits(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    if (stamps_have_failed(s->replica))
        caller_refuse(&s->caller, "this disk went back in time, and restarts under a new identity");
    else if (m->type != MSG_HELLO && m->type != MSG_STATUS && !is_for_us(s, m))
        caller_refuse(
            &s->caller,
            "a message was meant for another identity: this replica's disk is not the disk "
            "that the sender expects");
    else if (c->peer.conn->is_plain && is_for_catalog(s, m))
        caller_refuse(c, PLAIN_FORBIDDEN);
    else if (s->replica->storage_lost && (s->caller.role == ROLE_FRONTEND || needs_storage(m)))
        refuse_without_storage(s);
    else
        return true;
    return false;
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
    struct connection *s = connection_of_caller(c);
    struct replica *r = s->replica, *home = r;
    if (r->shards)
        home = r->shards->replica[shard_of_message(h->type, h->group, r->shards->n)];

    if (home == r)
        return true;

    if (!caller_leave(c))
        return false;
    MARK("connection: goes to another shard");

    /* Within one thread, the message can be handled at once. */
    if (home->reactor == r->reactor)
        return caller_enter(c, &home->server);

    /* Otherwise the other thread reads the header again, after on_moved(). */
    s->replica = home;
    atomic_fetch_add(&r->shards->moving, 1);
    wire_peer_move(&c->peer, home->reactor, on_moved);
    return false;
}

static const struct server_route routes[] = {
    [MSG_QUERY] = {FROM_HOLDER, vote_serve},
    [MSG_PREPARE] = {FROM_HOLDER, vote_serve},
    [MSG_FETCH] = {FROM_HOLDER, vote_serve_fetch},
    [MSG_OPEN] = {FROM_HOLDER, vote_serve},
    [MSG_ACCEPT] = {FROM_HOLDER, vote_serve},
    [MSG_CHAINED] = {FROM_HOLDER, vote_serve_chained},
    [MSG_BEAT] = {FROM_HOLDER, vote_serve},
    [MSG_RELEASE] = {FROM_HOLDER, vote_serve},
    [MSG_FORCE] = {FROM_HOLDER, vote_serve},
    [MSG_STAMPS] = {FROM_HOLDER, on_stamps},
    [MSG_CACHE] = {FROM_HOLDER, read_serve},
    [MSG_REPORT] = {FROM_HOLDER, on_report},
    [MSG_CHECK] = {FROM_HOLDER, on_check},
    [MSG_READ] = {FROM_HOLDER, read_serve},
    [MSG_BLOCK_STATUS] = {FROM_HOLDER, read_serve},
    [MSG_TABLE] = {FROM_HOLDER | FROM_TOOL, snapshot_table_serve},
    [MSG_PROBE] = {FROM_HOLDER | FROM_TOOL, on_probe},
    [MSG_CATCHUP] = {FROM_REPLICA, catchup_source_serve},
    [MSG_REGIONS] = {FROM_REPLICA, source_serve_regions},
    [MSG_CHUNKS] = {FROM_REPLICA, source_serve_chunks},
    [MSG_BLOCKS] = {FROM_REPLICA, source_serve_blocks},
    [MSG_DIGESTS] = {FROM_REPLICA, source_serve_digests},
    [MSG_CRCS] = {FROM_REPLICA, source_serve_crcs},
    [MSG_HISTORY] = {FROM_REPLICA, on_history},
    [MSG_PROOF] = {FROM_REPLICA, proof_serve},
    [MSG_PULL] = {FROM_REPLICA, chain_source_serve},
    [MSG_CREATE] = {FROM_MANAGER | FROM_TOOL, replica_create_group},
    [MSG_MEMBER_COMMAND] = {FROM_MANAGER, drop_on_request},
    [MSG_VERIFY] = {FROM_MANAGER, on_verify},
    [MSG_RECOVER] = {FROM_TOOL, replica_recover_group},
    [MSG_RECOVER_PAIR] = {FROM_TOOL, replica_recover_pair},
    [MSG_TRUST] = {FROM_TOOL, proof_serve_trust},
    [MSG_STATUS] = {FROM_MANAGER | FROM_TOOL, all_shards_serve_status},
    [MSG_SCRUB] = {FROM_MANAGER | FROM_TOOL, all_shards_serve_scrub},
    [MSG_INVENTORY] = {FROM_MANAGER | FROM_TOOL, inventory_serve},
    [MSG_BOOK] = {FROM_ANY, on_book},
    [MSG_FIND] = {FROM_ANY, all_shards_serve_find},
};

void routes_init(struct replica *r, struct tls *tls)
{
    static const struct server_handler handler = {.routes = routes,
                                                  .n_routes = ARRAY_LEN(routes),
                                                  .caller_bytes = sizeof(struct connection),
                                                  .callers_max = REPLICA_CONNECTIONS_MAX,
                                                  .serves_blocks = true,
                                                  .on_enter = connection_enter,
                                                  .on_leave = connection_leave,
                                                  .on_uncongested = reads_serve_parked,
                                                  .admits = admits,
                                                  .key_of = key_of,
                                                  .on_header = on_header};

    struct endpoint self = {.reactor = r->reactor,
                            .book = r->book,
                            .tls = tls,
                            .role = ROLE_REPLICA,
                            .identity = r->superblock.identity,
                            .n_shards = r->shards ? r->shards->n : 1};
    TEXT_SET(self.name, r->superblock.name);
    server_init(&r->server, &self, &handler);
}
