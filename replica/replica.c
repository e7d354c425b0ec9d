/* SPDX-License-Identifier: Apache-2.0 */
/* Starts and stops the modules of a shard, and passes the store's callbacks to them. */
#include "replica/replica.h"

#include <errno.h>
#include <stdlib.h>

#include "replica/admin/member.h"
#include "replica/admin/status.h"
#include "replica/resync/catchup.h"
#include "replica/resync/behind.h"
#include "replica/routes.h"
#include "replica/scrub/repair.h"
#include "replica/scrub/scrub.h"
#include "replica/scrub/verify.h"
#include "replica/server/activity.h"
#include "replica/server/level.h"
#include "replica/server/proof.h"
#include "replica/server/read.h"
#include "replica/server/stamps.h"
#include "replica/server/storage_watch.h"
#include "replica/shards.h"

/* ---- store callbacks ---- */

/* The store reports each member that it has recovered from the disk. */
static void on_store_group(void *user, const struct store_group_state *st)
{
    struct replica *r = user;
    struct acceptor_state s = {
        .group = st->group,
        .identity = st->identity,
        .size_blocks = st->size_blocks,
        .promised = st->promised,
        .max_lease_ns = st->max_lease_ns,
        .log = st->log,
        .n_lost = st->n_lost,
        .lost = st->lost,
        .committed = st->committed,
        .uncommitted = st->uncommitted.n_voters ? &st->uncommitted : NULL,
        .commit = st->commit,
        .restarted = true,
        .needs_resync = st->needs_resync,
        .retired = st->retired,
    };
    struct replica_group *g = replica_add_group(r, &s);

    /* A disk that takes a new identity thereby quarantines the members of all its shards. */
    if (st->quarantined || !uuid_same_disk(&st->identity, &r->superblock.identity))
        group_set_quarantine(g, true);

    /* Thousands of lines about idle groups would bury all others. */
    if (r->groups->live_by_id.n + r->groups->quarantined_by_id.n > STATUS_GROUPS_MAX &&
        !st->n_lost && !st->needs_resync)
        return;

    struct log_pos last = paxos_log_last(st->log);
    log_info("%s: loaded from disk: committed and applied through slot %llu, log %llu..%llu%s%s",
             g->label, (unsigned long long)st->commit, (unsigned long long)st->log->base.slot + 1,
             (unsigned long long)last.slot,
             st->n_lost ? "; some entries are lost and will be fetched from peers" : "",
             g->life == GROUP_QUARANTINED ? "; quarantined"
             : st->needs_resync           ? "; needs resync"
                                          : "");
}

int replica_listen(struct replica *r, struct why *why)
{
    int err = server_listen(&r->server, r->listen_address);
    if (err)
        why_set(why, "cannot listen on %s: %s", r->listen_address, error_text_listen(err));
    return err;
}

const char *replica_bound_address(const struct replica *r)
{
    return r->server.listener->address;
}

static void on_store_ready(void *user, int err, const char *why)
{
    struct replica *r = user;
    struct why failure; /* Must stay valid while on_ready runs. */
    /* With several shards, the listener opens only when all of them have recovered. */
    if (r->shards) {
        shards_recovered(r, err, why);
        return;
    }

    if (!err) {
        err = replica_listen(r, &failure);
        why = err ? failure.text : NULL;
    }

    r->cb.on_ready(r->cb.user, err, why);
    if (!err)
        replica_begin(r);
}

void replica_begin(struct replica *r)
{
    if (r->closing)
        return;
    activity_start(r);
    stamps_start(r);
    proof_start(r);
    scrub_start(r);
    storage_watch_start(r);

    list_for_each(p, &r->groups->live) {
        struct replica_group *g = container_of(p, struct replica_group, link);
        divergence_start(g);
        verify_if_lacking(g);
        behind_tell(g, BEHIND_RESTARTED);
    }
}

/* The member's records through `seq` are durable, so the replies that depend on them may leave. */
static void on_store_durable(void *user, uint64_t group, uint64_t seq)
{
    struct replica *r = user;
    struct replica_group *g = replica_find_member(r, group);
    if (!g)
        return;

    uint64_t heard_ns = trace_waits(&g->trace) ? io_now(r->reactor) : 0;
    bool had_room = acceptor_has_room(&g->acceptor);
    g->acceptor.recorded = store_recorded(r->store, group);
    if (seq > g->acceptor.durable_seq || seq == 0) {
        struct acceptor_event ev = {.type = ACCEPTOR_DURABLE, .durable_seq = seq};
        replica_step(g, &ev);
    }
    replica_send_deferred(g, g->acceptor.durable_seq);

    if (heard_ns)
        trace_durable(g, heard_ns);

    /* An acceptor that had no room has made entries wait, which can now be tried again. */
    if (!had_room)
        backlog_release(r);
    else
        backlog_continue(r);
}

static void on_store_applied(void *user, uint64_t group, uint64_t slot)
{
    (void)slot;
    struct replica_group *g = replica_find_group(user, group);
    if (g)
        reads_serve_waiting(g);
}

static void on_store_trimmed(void *user, uint64_t group, uint64_t floor)
{
    struct replica_group *g = replica_find_member(user, group);
    if (!g)
        return;
    struct acceptor_event ev = {.type = ACCEPTOR_TRIM, .trim = floor};
    replica_step(g, &ev);
}

static void on_store_resync_room(void *user, uint64_t group)
{
    struct replica_group *g = replica_find_group(user, group);
    if (g && !g->replica->closing)
        behind_tell(g, BEHIND_HAS_ROOM);
}

static void on_store_room(void *user)
{
    struct replica *r = user;
    if (r->closing)
        return;
    catchups_continue(r);
    backlog_release(r);
}

/* The store has found damaged blocks in a view, which is a snapshot's slot or 0 for the volume. */
static void on_store_bad_view(void *user, uint64_t group, uint64_t view, uint64_t block,
                              uint32_t nblocks)
{
    struct replica_group *g = replica_find_group(user, group);
    if (!g)
        return;

    struct replica *r = g->replica;
    why_set(&r->stats.last_error, "%s: blocks %llu..%llu are damaged", g->label,
            (unsigned long long)block, (unsigned long long)(block + nblocks - 1));
    r->stats.last_error_ns = io_now(r->reactor);

    changes_watch(g);
    verify_note_damage(g, block);
    repair_wanted(g, view, block, nblocks);
}

static void on_store_bad(void *user, uint64_t group, uint64_t block, uint32_t nblocks)
{
    on_store_bad_view(user, group, 0, block, nblocks);
}

static bool awaits_peers(void *user, uint64_t group)
{
    const struct replica_group *g = replica_find_group(user, group);
    return g && repair_awaits_peers(g);
}

static void on_store_fatal(void *user, int err, const char *what)
{
    struct replica *r = user;
    r->cb.on_fatal(r->cb.user, err, what);
}

/* ---- lifecycle ---- */

int replica_open(struct reactor *reactor, const struct replica_options *o,
                 const struct replica_callbacks *cb, struct replica **ret)
{
    struct replica *r = calloc(1, sizeof *r);
    if (!r)
        return -ENOMEM;

    r->reactor = reactor;
    r->book = o->book;
    r->superblock = *o->superblock;
    r->shards = o->shards;
    r->shard = o->devices.shard;
    r->cb = *cb;
    r->pid = o->pid;
    r->drive = o->drive;
    r->volatility = o->volatility;
    r->save_class = o->save_class;
    r->started_ns = io_now(reactor);
    strncpy(r->listen_address, o->listen_address, sizeof r->listen_address - 1);

    routes_init(r, o->tls);
    catchup_source_init(r);
    credits_init(r);
    backlog_init(r, o->backlog_bytes ? o->backlog_bytes : arena_limit_bytes(reactor->arena) / 8);
    members_init(r);
    changes_init(r);
    catchups_init(r);
    repair_init(r);
    verify_init(r);
    scrub_init(r, o->scrub_bytes_per_s, o->scrub_interval_ns);
    storage_watch_init(r, o->devices.dir, o->devices.meta);
    stamps_init(r);
    proof_init(r);
    level_init(r);
    reads_init(r);
    replica_take_settings(r, book_settings(r->book));

    struct store_callbacks scb = {
        .on_group = on_store_group,
        .on_ready = on_store_ready,
        .on_durable = on_store_durable,
        .on_applied = on_store_applied,
        .on_trimmed = on_store_trimmed,
        .on_room = on_store_room,
        .on_resync_room = on_store_resync_room,
        .on_bad = on_store_bad,
        .on_bad_history = on_store_bad_view,
        .awaits_peers = awaits_peers,
        .on_fatal = on_store_fatal,
        .user = r,
    };

    *ret = r; /* Callbacks may run before store_open() returns. */
    int err = store_open(reactor, &o->devices, o->superblock, &o->store, &scb, &r->store);
    if (err) {
        *ret = NULL;
        replica_free(r);
    }
    return err;
}

static void on_store_closed(void *user)
{
    struct replica *r = user;
    r->store_closed = true;
    replica_end_operation(r);
}

void replica_close(struct replica *r, void (*done)(void *user), void *user)
{
    assert(!r->closing);
    r->closing = true;
    r->closed = done;
    r->closed_user = user;

    activity_stop(r);
    repair_stop(r);
    backlog_stop(r);
    reads_stop(r);
    catchup_source_stop(r);
    scrub_stop(r);
    verify_close(r);
    storage_watch_stop(r);
    stamps_stop(r);
    proof_stop(r);

    list_for_each(p, &r->groups->live)
        replica_stop_group(container_of(p, struct replica_group, link));
    peers_close(&r->peers);
    server_close(&r->server);

    replica_begin_operation(r);
    store_close(r->store, on_store_closed, r);
}

void replica_free(struct replica *r)
{
    peers_free(&r->peers);
    changes_free(r);
    group_lists_free(r);
    reads_free(r);

    if (r->store)
        store_free(r->store);

    repair_forget_all(r);
    storage_watch_free(r);
    free(r->scrub);
    verify_free(r);
    free(r->streams);
    free(r->catchups);
    free(r->backlogs);
    free(r->transfers);
    free(r->stamps);
    free(r->proof);
    level_free(r);
    free(r);
}
