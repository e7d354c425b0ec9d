/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Serves the local store to peers for resync, repair and scrub (docs/internals/resync.md): the list
 * of regions, their deltas, and blocks. Each reply is as of the applied slot.
 *
 * Invariants, except for the blocks that a copy requests from a former member:
 * - No data is served while this replica needs a resync itself.
 * - No reply is as of an earlier position than the request names.
 */
#include "replica/server/source.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/resync/behind.h"
#include "replica/server/read.h"
#include "replica/server/snapshots.h"

/* A request starts within this time, so that its sender does not take this replica for hung. */
#define TURN_WAIT_MAX_NS (PEER_ANSWER_NS / 2)

/*
 * Returns SOURCE_OK if this member is complete and has applied the position `at`.
 *
 * That position is committed, because the requester has applied it or has learned it from a source.
 * If the local log has it, advance the commit to it: after a power cut, there may be no other
 * announcement. Otherwise catch up from the peers.
 */
static enum source_status source_reach(struct replica_group *g, const struct log_pos *at)
{
    struct replica *r = g->replica;
    if (g->acceptor.needs_resync) {
        MARK("source: asked while it needs a resync itself");
        return SOURCE_INCOMPLETE;
    }

    if (at->slot > g->acceptor.commit) {
        struct acceptor_event ev = {.type = ACCEPTOR_CAUGHT_UP, .through = *at};
        replica_step(g, &ev);
        MARK_IF(at->slot <= g->acceptor.commit, "source: the requester confirms the own log");
        if (at->slot > g->acceptor.commit)
            behind_lacks(g, at);
    }

    if (store_applied(r->store, g->id) >= at->slot)
        return SOURCE_OK;

    MARK("source: asked for more than was applied");
    return SOURCE_BEHIND;
}

/* ---- listings ---- */

/* Sends all pages in this iteration, so that they describe a single position. */
static void send_listing(struct connection *s, struct replica_group *g, const struct msg *m,
                         const struct log_pos *at)
{
    assert(!g->acceptor.needs_resync && at->slot >= m->u.regions.at.slot);
    struct buf *b = buf_alloc_must(g->replica->reactor->arena,
                                   REGIONS_PER_MESSAGE * sizeof(struct listed_region));
    struct listed_region *page = (void *)b->data;
    uint32_t from = 0, n;

    if (g->acceptor.committed.label.table_version != 0)
        snapshot_table_send(g, caller_defer(&s->caller, m), SOURCE_OK, NULL);

    do {
        n = store_list_regions(g->replica->store, g->id, from, page, REGIONS_PER_MESSAGE);
        struct msg reply = {.type = MSG_REGIONS_REPLY,
                            .u.regions_reply = {.n = n,
                                                .more = n == REGIONS_PER_MESSAGE,
                                                .at = *at,
                                                .stable = store_stable(g->replica->store, g->id),
                                                .membership = &g->acceptor.committed,
                                                .region = page}};
        caller_reply(&s->caller, m, reply);
        from = n > 0 ? page[n - 1].region + 1 : 0;
    } while (n == REGIONS_PER_MESSAGE);

    buf_unref(b);
}

void source_serve_regions(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct replica_group *g = connection_admit(s, m);
    if (!g)
        return;

    struct log_pos at;
    enum source_status status = source_reach(g, &m->u.regions.at);

    /* The listing is of the applied slot, and needs that slot's membership. If that is no longer
     * known, the requester must retry. The current membership will be applied soon. */
    if (status == SOURCE_OK && (!replica_applied_pos(g, &at) || !snapshot_table_is_current(g)))
        status = SOURCE_BUSY;

    if (status != SOURCE_OK)
        caller_reply(c, m,
                     (struct msg){.type = MSG_REGIONS_REPLY, .u.regions_reply.status = status});
    else
        send_listing(s, g, m, &at);
}

/* ---- deltas ---- */

struct served_chunks {
    struct replica *replica;
    struct reply_to to;
    struct store_chunks chunks;
};

static void on_chunks(struct store_chunks *c)
{
    struct served_chunks *served = container_of(c, struct served_chunks, chunks);
    struct replica_group *g = replica_find_group(served->replica, c->group);
    struct msg m = {.type = MSG_CHUNKS_REPLY,
                    .u.chunks_reply = {.region = c->region,
                                       .at.slot = c->deltas.applied,
                                       .stable = store_stable(served->replica->store, c->group),
                                       .changed_at = c->deltas.changed_at,
                                       .zero = c->deltas.zero}};

    bool ok =
        g && !c->err && paxos_log_at(&g->acceptor.log, c->deltas.applied, &m.u.chunks_reply.at.e);
    if (!ok)
        m.u.chunks_reply.status = c->err == -EAGAIN ? SOURCE_INCOMPLETE : SOURCE_BUSY;

    server_reply(&served->replica->server, served->to, m);
    free(served);
}

void source_serve_chunks(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct replica_group *g = connection_admit(s, m);
    if (!g)
        return;

    enum source_status status = source_reach(g, &m->u.chunks.at);
    struct served_chunks *served = status == SOURCE_OK ? calloc(1, sizeof *served) : NULL;
    if (!served) {
        struct msg refusal = {
            .type = MSG_CHUNKS_REPLY,
            .u.chunks_reply = {.status = status == SOURCE_OK ? SOURCE_BUSY : status,
                               .region = m->u.chunks.region}};
        caller_reply(&s->caller, m, refusal);
        return;
    }

    *served = (struct served_chunks){
        .replica = g->replica,
        .to = caller_defer(c, m),
        .chunks = {.group = g->id, .region = m->u.chunks.region, .fn = on_chunks}};
    store_get_deltas(g->replica->store, &served->chunks);
}

/* ---- blocks ---- */

struct served_blocks {
    struct replica *replica;
    struct reply_to to;
    struct msg request;
    struct background_piece piece;
    struct connection *connection; /* Valid only while the piece waits. */
    struct list link;              /* In its connection's waiting_blocks, or linked to itself. */
    uint32_t table_version;
    uint32_t flags; /* enum blocks_flag */
    struct store_find_view find;
    struct store_read read;
    struct store_read_filter filter;
};

static void refuse_blocks(struct connection *s, struct reply_to to, uint64_t block,
                          uint32_t nblocks, enum source_status status)
{
    struct msg m = {.type = MSG_BLOCKS_REPLY,
                    .u.blocks_reply = {.status = status, .nblocks = nblocks, .block = block}};
    server_reply(s->caller.server, to, m);
}

/* Prepares the entries of the damaged blocks for the reply. */
static void describe_damage(const struct replica_group *g, struct served_blocks *served)
{
    struct store_read *r = &served->read;
    bool is_partial = (served->flags & BLOCKS_OF_FORMER) && replica_is_witness(g);
    for (uint32_t i = 0; i < r->nblocks; i++) {
        /* A former witness reports a block that it lacks as bad, because the requester does not
         * know its role. */
        if (is_partial && bit_get(r->zero, i) && served->filter.birth[i] == 0) {
            bit_clear(r->zero, i);
            bit_set(r->bad, i);
        }

        if (!bit_get(r->bad, i) && !bit_get(r->lost, i))
            continue;

        /* A damaged block has no checksum. Its birth is only a bound, which the requester must ask
         * for. */
        r->crc[i] = 0;
        if (!(served->flags & BLOCKS_WITH_BOUNDS))
            served->filter.birth[i] = 0;
    }
}

static void send_blocks(struct connection *s, struct replica_group *g, struct served_blocks *served)
{
    assert(!g->acceptor.needs_resync || (served->flags & BLOCKS_OF_FORMER));
    struct store_read *r = &served->read;
    struct segment segs[ENTRY_MAX_BLOCKS / 2 + 1];
    uint64_t skip[ENTRY_MAX_BLOCKS / 64];
    uint32_t bytes;

    for (unsigned i = 0; i < ENTRY_MAX_BLOCKS / 64; i++)
        skip[i] = r->zero[i] | r->bad[i] | r->lost[i] | served->filter.omitted[i];
    describe_damage(g, served);
    unsigned n = read_payload_segments(s, r, skip, segs, &bytes);

    struct log_pos at = {.slot = r->applied};
    /* The log was emptied during the read, so the blocks do not belong to the current log. */
    if (!paxos_log_at(&g->acceptor.log, at.slot, &at.e)) {
        refuse_blocks(s, served->to, r->block, r->nblocks, SOURCE_BUSY);
        return;
    }

    /* The WAL latency is 0 unless clients use this replica, which tells the requester whether it
     * competes with them. */
    struct store_stats stats;
    store_get_stats(served->replica->store, &stats);
    uint64_t wal_ns =
        store_has_clients(served->replica->store) ? max_u64(stats.wal.write_ns_ewma, 1) : 0;

    struct msg m = {.type = MSG_BLOCKS_REPLY,
                    .cookie = served->to.cookie,
                    .group = served->to.group,
                    .u.blocks_reply = {.status = SOURCE_OK,
                                       .nblocks = r->nblocks,
                                       .block = r->block,
                                       .at = at,
                                       .stable = store_stable(served->replica->store, g->id),
                                       .snapshot = r->view,
                                       .table_version = served->table_version,
                                       .flags = served->flags,
                                       .wal_ns = wal_ns,
                                       .wal_quiet_ns = stats.wal.flush_ns,
                                       .birth = served->filter.birth,
                                       .crc = r->crc,
                                       .zero = r->zero,
                                       .bad = r->bad,
                                       .lost = r->lost,
                                       .omitted = served->filter.omitted,
                                       .payload_len = bytes}};

    if (served->flags & BLOCKS_OF_FORMER)
        m.u.blocks_reply.exact_through = served->filter.exact_through;
    served->replica->stats.blocks_served++;
    if (s->caller.peer.conn)
        wire_send(s->caller.peer.conn, &m, segs, n);
    connection_note_background(s);
}

static void end_blocks(struct served_blocks *served)
{
    background_end(store_background(served->replica->store), &served->piece);
    list_remove(&served->link);
    free(served);
}

static void on_blocks_read(struct store_read *r)
{
    struct served_blocks *served = container_of(r, struct served_blocks, read);
    struct connection *s = replica_find_connection(served->replica, served->to.caller);
    bool is_former = served->flags & BLOCKS_OF_FORMER;
    struct replica_group *g =
        (is_former ? replica_find_member : replica_find_group)(served->replica, served->to.group);

    if (s)
        caller_release(&s->caller, (uint64_t)r->nblocks * BLOCK_SIZE);

    /* A snapshot that was taken since the view was chosen must not be skipped. */
    bool same_table = table_version(store_table(served->replica->store, served->to.group)) ==
                      served->table_version;
    MARK_IF(!same_table, "source: the table has changed during a read");

    bool incomplete = g && g->acceptor.needs_resync && !is_former;
    MARK_IF(s && incomplete, "source: it has become incomplete during a read");

    /* The table does not matter to a request for the volume itself. */
    bool is_usable = g && r->buf && (same_table || served->find.from == 0);
    if (s && incomplete)
        refuse_blocks(s, served->to, r->block, r->nblocks, SOURCE_INCOMPLETE);
    else if (s && is_usable)
        send_blocks(s, g, served);
    else if (s)
        refuse_blocks(s, served->to, r->block, r->nblocks, SOURCE_BUSY);

    buf_unref(r->buf);
    end_blocks(served);
}

static void on_view_found(struct store_find_view *q)
{
    struct served_blocks *served = container_of(q, struct served_blocks, find);
    served->read.view = q->view;
    if (q->err)
        on_blocks_read(&served->read);
    else
        store_read(served->replica->store, &served->read);
}

/* Like source_reach(), for a request to a former member, which answers in any state.
 *
 * The last writes before a crash are in the log, but the member may never have learned that they
 * are committed. It must not answer with the older blocks while it may have the wanted entry. */
static enum source_status former_reach(struct replica_group *g, const struct log_pos *at)
{
    const struct paxos_log *log = &g->acceptor.log;
    enum resync_phase phase = behind_state(g)->phase;

    bool holds = paxos_log_holds(log, at);
    bool may_commit = g->life == GROUP_LIVE && !divergence_is_outvoted(g) &&
                      (phase == RESYNC_NONE || phase == RESYNC_WAITING || phase == RESYNC_FILLING);

    if (holds && may_commit && at->slot > g->acceptor.commit) {
        MARK("source: a former member applies the tail of its log");
        replica_step(g, &(struct acceptor_event){.type = ACCEPTOR_CAUGHT_UP, .through = *at});
    }

    /* The requester may not know the ballot. Any entry in that slot may then be the wanted one. */
    bool may_hold = holds || (at->e.counter == 0 && at->slot <= paxos_log_last(log).slot);
    return may_hold && store_applied(g->replica->store, g->id) < at->slot ? SOURCE_BEHIND
                                                                          : SOURCE_OK;
}

/* Returns the member that can serve the request. Otherwise it refuses it, and returns NULL. */
static struct replica_group *admit_blocks(struct connection *s, const struct msg *m)
{
    bool is_former = m->u.blocks.flags & BLOCKS_OF_FORMER;
    struct replica_group *g = is_former ? replica_find_member(s->replica, m->group) : NULL;

    /* A former member answers under any identity. But a later coded member on this disk may have
     * other fragments than the requester expects. */
    if (!g || (replica_is_coded(g) &&
               member_position(&g->acceptor.identity) != member_position(&m->target)))
        g = connection_admit(s, m);
    if (!g)
        return NULL;

    enum source_status status = (is_former ? former_reach : source_reach)(g, &m->u.blocks.at);
    if (status == SOURCE_OK)
        return g;

    refuse_blocks(s, caller_defer(&s->caller, m), m->u.blocks.block, m->u.blocks.nblocks, status);
    return NULL;
}

/* Finds the view that the request means, and then reads its blocks. */
static void read_blocks(struct served_blocks *served, const struct replica_group *g)
{
    const struct msg *m = &served->request;
    served->table_version = table_version(store_table(served->replica->store, g->id));

    served->find = (struct store_find_view){.group = g->id,
                                            .block = m->u.blocks.block,
                                            .from = m->u.blocks.view,
                                            .skips = m->u.blocks.skips,
                                            .fn = on_view_found};
    served->read = (struct store_read){.group = g->id,
                                       .block = m->u.blocks.block,
                                       .nblocks = m->u.blocks.nblocks,
                                       .filter = &served->filter,
                                       .fn = on_blocks_read};
    served->filter = (struct store_read_filter){.since = m->u.blocks.since,
                                                .until = m->u.blocks.until,
                                                .most = m->u.blocks.most,
                                                .takes_stale = served->flags & BLOCKS_OF_FORMER};

    memcpy(served->filter.want, m->u.blocks.want, sizeof served->filter.want);
    store_find_view(served->replica->store, &served->find);
}

static void drop_waiting(struct connection *s, struct served_blocks *served)
{
    caller_release(&s->caller, (uint64_t)served->request.u.blocks.nblocks * BLOCK_SIZE);
    end_blocks(served);
}

/* The member may have changed during the wait, so the request is checked again. */
static void on_turn(struct background_piece *p)
{
    struct served_blocks *served = container_of(p, struct served_blocks, piece);
    struct connection *s = served->connection;
    list_remove(&served->link);
    const struct replica_group *g =
        served->replica->closing ? NULL : admit_blocks(s, &served->request);
    if (g)
        read_blocks(served, g);
    else
        drop_waiting(s, served);
}

/* Queues the request as background work, with a deadline (F23). It waits no longer than the peer's
 * waiting requests would take at the rate `resync-floor`. The requests of one peer keep their
 * order, which its timeouts need. */
static void wait_for_turn(struct connection *s, struct served_blocks *served)
{
    struct replica *r = s->replica;
    uint64_t bytes = 0, earlier_ns = 0;
    served->connection = s;
    served->piece = (struct background_piece){.start = on_turn,
                                              .flow = (uint64_t)FLOW_PEERS + s->caller.id,
                                              .bytes = served->request.u.blocks.most * BLOCK_SIZE,
                                              .is_urgent = served->flags & BLOCKS_URGENT};

    list_push_back(&s->waiting_blocks, &served->link);
    list_for_each(l, &s->waiting_blocks) {
        const struct background_piece *p = &container_of(l, struct served_blocks, link)->piece;
        bytes += p->bytes;
        earlier_ns = max_u64(earlier_ns, p->deadline_ns);
    }

    replica_follow_book(r);
    uint64_t wait_ns = min_u64(bytes * NS_PER_S / r->pace.floor, TURN_WAIT_MAX_NS);
    served->piece.deadline_ns = max_u64(io_now(r->reactor) + wait_ns, earlier_ns);
    background_submit(store_background(r->store), &served->piece);
}

void source_serve_blocks(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    const struct replica_group *g = admit_blocks(s, m);
    if (!g)
        return;

    struct served_blocks *served = calloc(1, sizeof *served);
    if (!served) {
        refuse_blocks(s, caller_defer(c, m), m->u.blocks.block, m->u.blocks.nblocks, SOURCE_BUSY);
        return;
    }

    served->replica = s->replica;
    served->to = caller_defer(c, m);
    served->request = *m;
    served->flags = m->u.blocks.flags;
    list_init(&served->link);
    caller_reserve(c, (uint64_t)m->u.blocks.nblocks * BLOCK_SIZE);

    if (served->flags & BLOCKS_IN_BACKGROUND)
        wait_for_turn(s, served);
    else
        read_blocks(served, g);
}

void source_leave(struct caller *c)
{
    list_for_each_safe(l, &connection_of_caller(c)->waiting_blocks)
        end_blocks(container_of(l, struct served_blocks, link));
}

/* ---- digests and checksums for a scrub ---- */

struct digest_request {
    struct server *server;
    struct reply_to to;
    struct store_digest digest;
    struct store_crcs crcs;
};

static enum source_status source_status_of(int err)
{
    return err == 0 ? SOURCE_OK : err == -EAGAIN ? SOURCE_INCOMPLETE : SOURCE_BUSY;
}

static void on_asked_digest(struct store_digest *digest)
{
    struct digest_request *q = digest->user;
    struct msg m = {.type = MSG_DIGESTS_REPLY,
                    .u.digests_reply = {.status = source_status_of(digest->err),
                                        .region = digest->region,
                                        .applied = digest->applied,
                                        .next = digest->next,
                                        .chunk = digest->chunk}};
    memcpy(m.u.digests_reply.comparable, digest->comparable, sizeof digest->comparable);
    server_reply(q->server, q->to, m);
    free(q);
}

void source_serve_digests(struct caller *c, const struct msg *m)
{
    struct replica_group *g = connection_admit(connection_of_caller(c), m);
    if (!g)
        return;

    struct digest_request *q = must_calloc(1, sizeof *q);
    *q = (struct digest_request){.server = c->server, .to = caller_defer(c, m)};
    q->digest = (struct store_digest){.group = g->id,
                                      .region = m->u.digests.region,
                                      .view = m->u.digests.view,
                                      .fn = on_asked_digest,
                                      .user = q};
    store_digest(g->replica->store, &q->digest);
}

static void on_asked_crcs(struct store_crcs *c)
{
    struct digest_request *q = c->user;
    struct msg m = {.type = MSG_CRCS_REPLY,
                    .u.crcs_reply = {.status = source_status_of(c->err),
                                     .nblocks = CHUNK_BLOCKS,
                                     .block = c->block,
                                     .applied = c->applied,
                                     .changed_at = c->changed_at,
                                     .crc = c->crc}};
    server_reply(q->server, q->to, m);
    free(q);
}

void source_serve_crcs(struct caller *c, const struct msg *m)
{
    struct replica_group *g = connection_admit(connection_of_caller(c), m);
    if (!g)
        return;

    struct digest_request *q = must_calloc(1, sizeof *q);
    *q = (struct digest_request){.server = c->server, .to = caller_defer(c, m)};
    q->crcs = (struct store_crcs){.group = g->id,
                                  .block = m->u.crcs.block,
                                  .view = m->u.crcs.view,
                                  .fn = on_asked_crcs,
                                  .user = q};
    store_crcs(g->replica->store, &q->crcs);
}
