/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Serves the read requests of front ends, at an applied slot at or above the watermark (P8).
 * - READ returns the blocks with the checksums that the front end gave them.
 * - CACHE reads the blocks in the same way but keeps them on this replica.
 * - BLOCK_STATUS reports which ranges are allocated and which are zero, or which have changed.
 *
 * A request for a snapshot has no ballot, and the snapshot's slot takes the place of the watermark.
 *
 * A request waits for its watermark, and then in the shard's fair queue (F10 in
 * docs/internals/load.md). It is parked while earlier replies to its caller wait for the socket.
 */
#include "replica/server/read.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/scrub/failed_reads.h"
#include "replica/server/snapshots.h"

#define READS_WAITING_MAX 4096u
#define SPARE_READS_MAX 64u
/* A connection with this many unsent bytes counts as slow. */
#define SLOW_CONNECTION_BYTES (64u << 10)
/* A smaller read costs more in a shared buffer than its two copies cost. */
#define SHARED_MIN_BLOCKS 8u
#define ALONE_COST_MAX (8u << 20) /* In the store, for a volume that has the shard to itself. */

struct shard_reads {
    struct replica *replica;
    struct fair_queue queue;
    uint64_t cost_in_store;
    uint32_t n_in_store;
    struct timer timer; /* Serves the queue, so that no store callback starts a read. */
    struct list spare;
    uint32_t n_spare;
};

/* A READ, CACHE or BLOCK_STATUS that waits for its watermark to be applied, or for the store. */
struct pending_read {
    struct list link;
    struct fair_item item;
    struct list parked; /* In its connection's parked_reads, or linked to itself. */
    uint32_t charge;    /* Its part of cost_in_store. */
    struct replica_group *group;
    struct reply_to to;
    uint16_t type;
    uint32_t most; /* For BLOCK_STATUS: the maximum number of extents in the reply. */
    uint64_t watermark;
    struct ballot ballot;
    struct snapshot_ref snapshot; /* All zero for the volume itself. */
    uint64_t born_after, born_through;
    uint64_t started_ns;
    struct store_read read;
};

/* Sends a reply that has only a status, and no data. */
static void send_status(struct connection *s, const struct pending_read *p, enum data_status status)
{
    if (p->type == MSG_BLOCK_STATUS) {
        struct msg m = {.type = MSG_BLOCK_STATUS_REPLY,
                        .u.block_status = {.status = status, .block = p->read.block}};
        server_reply(s->caller.server, p->to, m);
        return;
    }

    struct msg m = {
        .type = MSG_DATA,
        .u.data = {.status = status, .nblocks = p->read.nblocks, .block = p->read.block}};
    server_reply(s->caller.server, p->to, m);
}

/*
 * A buffer stays allocated until its last byte is sent. If the connection is slow and the buffer is
 * mostly zeroes, copy the data into a smaller buffer.
 */
static unsigned shrink_buffer(const struct connection *s, struct store_read *r,
                              struct segment *segs, unsigned n, uint32_t bytes)
{
    const struct conn *conn = s->caller.connection->peer.conn;
    bool is_mostly_zeroes = bytes > 0 && bytes <= r->buf->cap / 2;
    if (!is_mostly_zeroes || !conn || conn_unsent(conn) < SLOW_CONNECTION_BYTES)
        return n;

    struct buf *b = buf_alloc_must(s->replica->reactor->arena, bytes);
    uint32_t at = 0;
    for (unsigned i = 0; i < n; at += segs[i++].len)
        memcpy(b->data + at, segs[i].ptr, segs[i].len);

    buf_unref(r->buf);
    r->buf = b;
    segs[0] = (struct segment){.buf = b, .ptr = b->data, .len = bytes};
    return 1;
}

unsigned read_payload_segments(const struct connection *s, struct store_read *r,
                               const uint64_t *skip, struct segment *segs, uint32_t *ret_bytes)
{
    unsigned n = 0;
    *ret_bytes = 0;

    for (uint32_t i = 0; i < r->nblocks; i++) {
        if (bit_get(skip, i))
            continue;
        if (i > 0 && n > 0 && !bit_get(skip, i - 1))
            segs[n - 1].len += BLOCK_SIZE;
        else
            segs[n++] = (struct segment){
                .buf = r->buf, .ptr = r->buf->data + (size_t)i * BLOCK_SIZE, .len = BLOCK_SIZE};
        *ret_bytes += BLOCK_SIZE;
    }

    return shrink_buffer(s, r, segs, n, *ret_bytes);
}

static bool is_large_and_local(const struct connection *s, const struct pending_read *p)
{
    const struct conn *conn = s->caller.connection->peer.conn;
    return p->type == MSG_READ && p->read.nblocks >= SHARED_MIN_BLOCKS && conn && conn->is_local;
}

/* Hands the read's buffer to the front end. Returns its shared_slot, or 0 if the blocks must go
 * through the socket. A shared buffer has all blocks, but the zero map must still name the holes:
 * the front end compares it with that of another member before it combines two fragments. */
static uint16_t share_buffer(struct connection *s, struct pending_read *p)
{
    struct store_read *r = &p->read;
    bool has_data = bits_count(r->zero, ENTRY_MAX_BLOCKS) < r->nblocks;
    if (!is_large_and_local(s, p) || !has_data)
        return 0;

    s->replica->stats.large_local_reads++;
    if (!r->into)
        return 0;

    bits_for_each(i, r->zero, ENTRY_MAX_BLOCKS)
        memset(r->buf->data + (size_t)i * BLOCK_SIZE, 0, BLOCK_SIZE);

    uint16_t slot = wire_peer_share(&s->caller.connection->peer, r->buf);
    s->replica->stats.shared_reads += slot != 0;
    return slot;
}

static void answer_data(struct connection *s, struct pending_read *p)
{
    struct store_read *r = &p->read;
    struct segment segs[ENTRY_MAX_BLOCKS / 2 + 1];
    uint32_t bytes = r->nblocks * BLOCK_SIZE;
    uint16_t slot = share_buffer(s, p);
    unsigned n = slot ? 0 : read_payload_segments(s, r, r->zero, segs, &bytes);

    struct msg m = {.type = MSG_DATA,
                    .cookie = p->to.cookie,
                    .group = p->group->id,
                    .u.data = {.status = DATA_OK,
                               .nblocks = r->nblocks,
                               .block = r->block,
                               .applied = r->applied,
                               .crc = r->crc,
                               .zero = r->zero,
                               .never = r->never,
                               .payload_len = bytes,
                               .newest_birth = replica_is_coded(p->group) ? r->newest_birth : 0,
                               .shared_slot = slot}};
    caller_send_blocks(&s->caller, &m, segs, n);
}

/*
 * Returns true if the read must be refused after all, because another front end has taken over.
 *
 * A read is checked against the promised ballot when it arrives. A later, higher ballot does not
 * make the reply outdated. But the blocks could contain a successor's entries, which the clients of
 * the requesting front end must not see mixed with older entries (A8 "Reads with a ballot <
 * promised are refused"). So such reads are refused. A replica that has promised the successor
 * nothing may also have those entries, from its peers.
 */
static bool is_superseded(const struct pending_read *p)
{
    const struct acceptor *a = &p->group->acceptor;

    /* A snapshot never changes, so its reads need no ballot. */
    if (p->read.view)
        return !snapshots_are_served(p->group);

    struct log_pos last = paxos_log_last(&a->log);
    return p->group->life != GROUP_LIVE || ballot_compare(&p->ballot, &a->promised) < 0 ||
           ballot_compare(&p->ballot, &last.e) < 0;
}

/* -ESTALE means that the snapshot was deleted while the store worked on the request. */
static enum data_status status_of_failure(const struct pending_read *p, int err)
{
    return err == -ESTALE && !is_superseded(p) ? DATA_GONE : DATA_BEHIND;
}

/* Returns the buffer memory that the request needs. BLOCK_STATUS needs none. */
static uint32_t bytes_of(const struct pending_read *p)
{
    return p->type == MSG_BLOCK_STATUS ? 0 : p->read.nblocks * BLOCK_SIZE;
}

/* A volume's snapshots have their own share, so that a backup does not delay its clients. */
static uint64_t flow_of(const struct pending_read *p)
{
    return p->read.view ? ~p->group->id : group_flow(p->group);
}

void reads_continue(struct replica *r)
{
    if (!fair_is_empty(&r->reads->queue) && !r->reads->timer.heap_index)
        timer_set(r->reactor, &r->reads->timer, io_iteration_now(r->reactor));
}

/* Keeps some requests for reuse, because malloc is slow for objects of this size. */
static void pending_put(struct replica *r, struct pending_read *p)
{
    if (r->reads->n_spare == SPARE_READS_MAX) {
        free(p);
        return;
    }

    r->reads->n_spare++;
    list_push_front(&r->reads->spare, &p->link);
}

static void end_store_read(struct pending_read *p)
{
    struct replica_group *g = p->group;
    g->replica->reads->cost_in_store -= p->charge;
    g->replica->reads->n_in_store--;
    reads_continue(g->replica);

    pending_put(g->replica, p);
    assert(g->n_store_reads > 0);
    g->n_store_reads--;
    group_release_if_dropped(g);
}

static void on_read(struct store_read *r)
{
    struct pending_read *p = container_of(r, struct pending_read, read);
    struct connection *s = replica_find_connection(p->group->replica, p->to.caller);
    if (s) {
        caller_release(&s->caller, (uint64_t)r->nblocks * BLOCK_SIZE);

        bool damaged = bits_any(r->bad, ENTRY_MAX_BLOCKS) || bits_any(r->lost, ENTRY_MAX_BLOCKS);
        MARK_IF(damaged, "read: damaged here");
        MARK_IF(r->err && !damaged, "read: not possible now");

        /* Record the first damaged block for the status. While another copy is away, the front end
         * repeats the whole read and waits. */
        if (damaged && !p->group->acceptor.needs_resync)
            failed_reads_add(p->group, r->view,
                             r->block + min_u64(bits_next(r->bad, 0, r->nblocks),
                                                bits_next(r->lost, 0, r->nblocks)));

        /* An error such as a lack of memory is not damage, even if all replicas have it. */
        if (is_superseded(p) || (r->err && !damaged))
            send_status(s, p, status_of_failure(p, r->err));
        else if (damaged)
            send_status(s, p, DATA_BAD);
        else if (p->type == MSG_CACHE)
            send_status(s, p, DATA_CACHED);
        else
            answer_data(s, p);
    }

    if (!r->err)
        traffic_add(&p->group->replica->stats.traffic, false, (uint64_t)r->nblocks * BLOCK_SIZE,
                    io_iteration_now(p->group->replica->reactor) - p->started_ns);

    buf_unref(r->buf);
    buf_unref(r->into);
    end_store_read(p);
}

/* ---- block status ---- */

struct pending_block_status {
    struct store_block_status query;
    struct pending_read *pending;
    struct status_extent extent[];
};

static void answer_block_status(struct connection *s, const struct pending_read *p,
                                const struct store_block_status *query)
{
    struct msg m = {.type = MSG_BLOCK_STATUS_REPLY,
                    .u.block_status = {.status = DATA_OK,
                                       .n = query->n,
                                       .block = query->block,
                                       .applied = query->applied,
                                       .extent = query->extent}};
    server_reply(s->caller.server, p->to, m);
}

static void on_block_status(struct store_block_status *query)
{
    struct pending_block_status *e = container_of(query, struct pending_block_status, query);
    struct pending_read *p = e->pending;
    struct connection *s = replica_find_connection(p->group->replica, p->to.caller);

    if (s && (query->err || is_superseded(p)))
        send_status(s, p, status_of_failure(p, query->err));
    else if (s)
        answer_block_status(s, p, query);

    free(e);
    end_store_read(p);
}

static void start_block_status(struct pending_read *p)
{
    struct pending_block_status *e = malloc(sizeof *e + p->most * sizeof *e->extent);
    if (!e) {
        struct connection *s = replica_find_connection(p->group->replica, p->to.caller);
        if (s)
            send_status(s, p, DATA_BEHIND);
        end_store_read(p);
        return;
    }

    e->pending = p;
    e->query = (struct store_block_status){.group = p->group->id,
                                           .block = p->read.block,
                                           .nblocks = p->read.nblocks,
                                           .most = p->most,
                                           .view = p->read.view,
                                           .born_after = p->born_after,
                                           .born_through = p->born_through,
                                           .extent = e->extent,
                                           .fn = on_block_status};
    store_block_status(p->group->replica->store, &e->query);
}

/* ---- requests ---- */

static void refuse_pending(struct pending_read *p, enum data_status status)
{
    struct replica *r = p->group->replica;
    struct connection *s = replica_find_connection(r, p->to.caller);
    if (s)
        send_status(s, p, status);
    pending_put(r, p);
}

/* Passes the request to the store. If it is charged, it counts against the limit of
 * store_is_busy().
 */
static void start(struct connection *s, struct pending_read *p, bool is_charged)
{
    enum data_status status = p->read.view ? snapshot_check_data(p->group, &p->snapshot) : DATA_OK;
    if (status != DATA_OK) {
        MARK("read: the snapshot is gone");
        refuse_pending(p, status);
        return;
    }

    store_note_client(p->group->replica->store);
    caller_reserve(&s->caller, bytes_of(p));
    p->charge = is_charged ? fair_cost(bytes_of(p)) : 0;
    s->replica->reads->cost_in_store += p->charge;
    s->replica->reads->n_in_store++;
    p->group->n_store_reads++;

    if (p->type == MSG_BLOCK_STATUS) {
        start_block_status(p);
        return;
    }

    p->read.fn = on_read;
    p->read.group = p->group->id;
    p->read.for_client = true;
    p->read.to_cache = p->type == MSG_CACHE;
    if (is_large_and_local(s, p))
        p->read.into = wire_peer_alloc_shared(&s->caller.connection->peer, bytes_of(p));
    p->group->replica->stats.reads++;
    p->started_ns = io_iteration_now(p->group->replica->reactor);
    store_read(p->group->replica->store, &p->read);
}

/* ---- the fair queue ---- */

/* Each read is a request to the disk, so the limit applies to the cost and not to the bytes. */
static bool store_is_busy(const struct replica *r)
{
    const struct fair_queue *q = &r->reads->queue;
    return background_holds_clients(store_background(r->store)) ||
           r->reads->cost_in_store >=
               (sharing_is_shared(r, q) ? 2 * sharing_limit_bytes(r, q) : ALONE_COST_MAX);
}

static void enqueue(struct pending_read *p)
{
    struct replica *r = p->group->replica;
    fair_push(&r->reads->queue, &p->item, flow_of(p), fair_cost(bytes_of(p)));
    reads_continue(r);
}

static void stop_waiting(struct pending_read *p)
{
    assert(p->group->waiting_reads->n > 0);
    p->group->waiting_reads->n--;
    list_remove(&p->link);
    list_remove(&p->parked);
    fair_remove(&p->group->replica->reads->queue, &p->item);
}

/* Call it when the request's watermark is applied. */
static void start_in_turn(struct connection *s, struct pending_read *p)
{
    struct replica *r = s->replica;
    struct read_list *waiting = p->group->waiting_reads;
    sharing_note(r, flow_of(p));

    /* A volume with nothing in the store may always start a small read. It is not charged, because
     * many of them could then starve the queue. */
    bool is_exempt = p->group->n_store_reads == 0 && list_empty(&waiting->queued) &&
                     bytes_of(p) <= FAIR_SMALL_BYTES;
    bool can_reply = !caller_is_congested(&s->caller) && list_empty(&s->parked_reads);
    if (can_reply && (is_exempt || (fair_is_empty(&r->reads->queue) && !store_is_busy(r)))) {
        start(s, p, !is_exempt);
        return;
    }

    MARK("read: waits for its turn");
    list_push_back(&waiting->queued, &p->link);
    waiting->n++;
    enqueue(p);
}

static void serve_queue(struct timer *t)
{
    struct replica *r = container_of(t, struct shard_reads, timer)->replica;
    struct fair_queue *q = &r->reads->queue;

    for (struct fair_item *item; (item = fair_first(q)) && !store_is_busy(r);) {
        struct pending_read *p = container_of(item, struct pending_read, item);
        struct connection *s = replica_find_connection(r, p->to.caller);

        /* Park the read while its caller does not take replies, so that other callers are
         * served. */
        if (s && (caller_is_congested(&s->caller) || !list_empty(&s->parked_reads))) {
            fair_remove(q, item);
            list_push_back(&s->parked_reads, &p->parked);
            continue;
        }

        fair_take(q, item);
        stop_waiting(p);

        /* The checks at its arrival may be outdated by now. */
        if (!s || is_superseded(p) || p->group->acceptor.needs_resync)
            refuse_pending(p, DATA_BEHIND);
        else
            start(s, p, true);
    }
}

void reads_serve_parked(struct caller *c)
{
    for (struct list *l; (l = list_pop_front(&connection_of_caller(c)->parked_reads));)
        enqueue(container_of(l, struct pending_read, parked));
}

unsigned reads_activity(const struct replica *r)
{
    bool wait = r->reads->n_in_store > 0 || !fair_is_empty(&r->reads->queue);
    return (wait ? CLIENTS_WAIT : 0) | (r->reads->cost_in_store > 0 ? CLIENTS_CHARGED : 0);
}

/* ---- new requests ---- */

static struct pending_read *pending_new(struct connection *s, struct replica_group *g,
                                        const struct msg *m)
{
    struct replica *r = g->replica;
    struct list *spare = list_pop_front(&r->reads->spare);
    struct pending_read *p =
        spare ? container_of(spare, struct pending_read, link) : malloc(sizeof *p);
    if (!p)
        return NULL;

    r->reads->n_spare -= spare != NULL;
    /* The store fills the remaining fields. */
    memset(p, 0, offsetof(struct pending_read, read.crc));

    p->group = g;
    p->to = caller_defer(&s->caller, m);
    p->type = m->type;
    p->most = m->u.read.most;
    p->ballot = m->ballot;
    p->snapshot = m->u.read.snapshot;
    p->read.view = p->snapshot.at.slot;
    p->watermark = p->read.view ? p->read.view : m->u.read.watermark;
    p->born_after = m->u.read.born_after;
    p->born_through = m->u.read.born_through;
    p->read.block = m->u.read.block;
    p->read.nblocks = m->u.read.nblocks;

    list_init(&p->link);
    list_init(&p->parked);
    return p;
}

static void refuse_request(struct connection *s, struct replica_group *g, const struct msg *m,
                           enum data_status status)
{
    struct pending_read p = {.group = g,
                             .type = m->type,
                             .to = caller_defer(&s->caller, m),
                             .read = {.block = m->u.read.block, .nblocks = m->u.read.nblocks}};
    send_status(s, &p, status);
}

/* Checks the request against the acceptor, or against the log for a snapshot. Returns false if it
 * has refused the request. */
static bool admit(struct connection *s, struct replica_group *g, const struct msg *m)
{
    struct replica *r = g->replica;
    enum data_status status;
    assert(r->groups->effects.n == 0);

    if (m->u.read.snapshot.at.slot) {
        status = snapshot_admit(g, &m->u.read.snapshot);
    } else {
        enum acceptor_read_decision decision = acceptor_read(
            &g->acceptor, io_iteration_now(r->reactor), s->caller.id, m, &r->groups->effects);
        replica_run_effects(g);
        if (decision == ACCEPTOR_READ_NACK)
            return false;
        status = decision == ACCEPTOR_READ_BEHIND ? DATA_BEHIND : DATA_OK;
    }

    if (status == DATA_OK && g->waiting_reads->n >= READS_WAITING_MAX)
        status = DATA_BEHIND;

    MARK_IF(status == DATA_BEHIND, "read: behind the watermark");
    if (status != DATA_OK)
        refuse_request(s, g, m, status);
    return status == DATA_OK;
}

void read_serve(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct replica_group *g = connection_admit(s, m);
    if (!g)
        return;

    struct replica *r = g->replica;
    if (replica_is_witness(g)) { /* A witness lacks most blocks, so it serves no reads (T5). */
        refuse_request(s, g, m, DATA_BEHIND);
        return;
    }

    if (!admit(s, g, m))
        return;

    struct pending_read *p = pending_new(s, g, m);
    if (!p) {
        refuse_request(s, g, m, DATA_BEHIND);
        return;
    }

    if (store_applied(r->store, g->id) >= p->watermark) {
        start_in_turn(s, p);
        return;
    }

    MARK("read: waits until applied");
    list_push_back(&g->waiting_reads->list, &p->link);
    g->waiting_reads->n++;
}

static void refuse_all(struct list *reads)
{
    list_for_each_safe(l, reads) {
        struct pending_read *p = container_of(l, struct pending_read, link);
        stop_waiting(p);
        refuse_pending(p, DATA_BEHIND);
    }
}

void reads_refuse_waiting(struct replica_group *g)
{
    refuse_all(&g->waiting_reads->list);
    refuse_all(&g->waiting_reads->queued);
}

void reads_serve_waiting(struct replica_group *g)
{
    uint64_t applied = store_applied(g->replica->store, g->id);
    list_for_each_safe(l, &g->waiting_reads->list) {
        struct pending_read *p = container_of(l, struct pending_read, link);
        if (p->watermark > applied)
            continue;

        struct connection *s = replica_find_connection(g->replica, p->to.caller);
        stop_waiting(p);
        if (s && !is_superseded(p)) {
            start_in_turn(s, p);
            continue;
        }

        MARK("read: superseded while it waited");
        refuse_pending(p, DATA_BEHIND);
    }
}

struct read_list *read_list_new(void)
{
    struct read_list *reads = must_calloc(1, sizeof *reads);
    list_init(&reads->list);
    list_init(&reads->queued);
    return reads;
}

static void free_all(struct list *reads)
{
    for (struct list *l; (l = list_pop_front(reads));)
        free(container_of(l, struct pending_read, link));
}

void read_list_free(struct read_list *reads)
{
    free_all(&reads->list);
    free_all(&reads->queued);
    free(reads);
}

void reads_init(struct replica *r)
{
    r->reads = must_calloc(1, sizeof *r->reads);
    r->reads->replica = r;
    r->reads->timer.fn = serve_queue;
    fair_init(&r->reads->queue);
    list_init(&r->reads->spare);
}

void reads_stop(struct replica *r)
{
    list_for_each(l, &r->groups->live)
        reads_refuse_waiting(container_of(l, struct replica_group, link));
    timer_cancel(r->reactor, &r->reads->timer);
}

void reads_free(struct replica *r)
{
    free_all(&r->reads->spare);
    free(r->reads);
}
