/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Serves the read requests of front ends, at an applied slot at or above the watermark (P8).
 * - READ returns the blocks with the checksums that the front end gave them.
 * - CACHE reads the blocks in the same way but keeps them on this replica.
 * - BLOCK_STATUS reports which ranges are allocated and which are zero, or which have changed.
 *
 * A request for a snapshot has no ballot, and the snapshot's slot takes the place of the watermark.
 */
#include "replica/server/read.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/mark.h"
#include "replica/scrub/failed_reads.h"
#include "replica/server/snapshots.h"

#define READS_WAITING_MAX 4096u
#define SPARE_READS_MAX 64u
#define UNSENT_LITTLE (64u << 10)

/* A READ, CACHE or BLOCK_STATUS that waits for its watermark to be applied, or for the store. */
struct pending_read {
    struct list link;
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

static void answer_status(struct connection *s, const struct pending_read *p,
                          enum data_status status)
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
static unsigned keep_little(const struct connection *s, struct store_read *r, struct segment *segs,
                            unsigned n, uint32_t bytes)
{
    if (bytes == 0 || bytes > r->buf->cap / 2 || !s->caller.peer.conn ||
        conn_unsent(s->caller.peer.conn) < UNSENT_LITTLE)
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

unsigned serve_payload(const struct connection *s, struct store_read *r, const uint64_t *skip,
                       struct segment *segs, uint32_t *ret_bytes)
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
    return keep_little(s, r, segs, n, *ret_bytes);
}

static void answer_data(struct connection *s, struct pending_read *p)
{
    struct store_read *r = &p->read;
    struct segment segs[ENTRY_MAX_BLOCKS / 2 + 1];
    uint32_t bytes;
    unsigned n = serve_payload(s, r, r->zero, segs, &bytes);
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
                               .payload_len = bytes}};
    if (s->caller.peer.conn)
        wire_send(s->caller.peer.conn, &m, segs, n);
}

/*
 * A read is checked against the promised ballot when it arrives. A later, higher ballot does not
 * make the reply outdated. But the blocks could contain a successor's entries, which the clients of
 * the requesting front end must not see mixed with older entries (A8 "Reads with a ballot <
 * promised are refused"). So such reads are refused. A replica that has promised the successor
 * nothing may also have those entries, from its peers.
 */
static bool is_superseded(const struct pending_read *p)
{
    const struct acceptor *a = &p->group->acceptor;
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

/* Returns the buffer memory that the request needs, in blocks. BLOCK_STATUS needs none. */
static uint32_t cost(const struct pending_read *p)
{
    return p->type == MSG_BLOCK_STATUS ? 0 : p->read.nblocks;
}

/* Keeps some requests for reuse, because malloc is slow for objects of this size. */
static void pending_put(struct replica *r, struct pending_read *p)
{
    if (r->spare_reads->n == SPARE_READS_MAX) {
        free(p);
        return;
    }
    r->spare_reads->n++;
    list_push_front(&r->spare_reads->list, &p->link);
}

static void end_store_read(struct pending_read *p)
{
    struct replica_group *g = p->group;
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
        /* A front end reads block by block before it gives up. */
        if (damaged && r->nblocks == 1 && !p->group->acceptor.needs_resync)
            failed_reads_add(p->group, r->view, r->block);
        /* An error such as a lack of memory is not damage, even if all replicas have it. */
        if (is_superseded(p) || (r->err && !damaged))
            answer_status(s, p, status_of_failure(p, r->err));
        else if (damaged)
            answer_status(s, p, DATA_BAD);
        else if (p->type == MSG_CACHE)
            answer_status(s, p, DATA_CACHED);
        else
            answer_data(s, p);
    }
    if (!r->err)
        traffic_add(&p->group->replica->stats.traffic, false, (uint64_t)r->nblocks * BLOCK_SIZE,
                    io_iteration_now(p->group->replica->reactor) - p->started_ns);
    buf_unref(r->buf);
    end_store_read(p);
}

/* ---- block status ---- */

struct pending_block_status {
    struct store_block_status x;
    struct pending_read *pending;
    struct status_extent extent[];
};

static void answer_block_status(struct connection *s, const struct pending_read *p,
                                const struct store_block_status *x)
{
    struct msg m = {.type = MSG_BLOCK_STATUS_REPLY,
                    .u.block_status = {.status = DATA_OK,
                                       .n = x->n,
                                       .block = x->block,
                                       .applied = x->applied,
                                       .extent = x->extent}};
    server_reply(s->caller.server, p->to, m);
}

static void on_block_status(struct store_block_status *x)
{
    struct pending_block_status *e = container_of(x, struct pending_block_status, x);
    struct pending_read *p = e->pending;
    struct connection *s = replica_find_connection(p->group->replica, p->to.caller);
    if (s && (x->err || is_superseded(p)))
        answer_status(s, p, status_of_failure(p, x->err));
    else if (s)
        answer_block_status(s, p, x);
    free(e);
    end_store_read(p);
}

static void start_block_status(struct pending_read *p)
{
    struct pending_block_status *e = malloc(sizeof *e + p->most * sizeof *e->extent);
    if (!e) {
        struct connection *s = replica_find_connection(p->group->replica, p->to.caller);
        if (s)
            answer_status(s, p, DATA_BEHIND);
        end_store_read(p);
        return;
    }
    e->pending = p;
    e->x = (struct store_block_status){.group = p->group->id,
                                       .block = p->read.block,
                                       .nblocks = p->read.nblocks,
                                       .most = p->most,
                                       .view = p->read.view,
                                       .born_after = p->born_after,
                                       .born_through = p->born_through,
                                       .extent = e->extent,
                                       .fn = on_block_status};
    store_block_status(p->group->replica->store, &e->x);
}

/* ---- requests ---- */

static void refuse_pending(struct pending_read *p, enum data_status status)
{
    struct replica *r = p->group->replica;
    struct connection *s = replica_find_connection(r, p->to.caller);
    if (s) {
        caller_release(&s->caller, (uint64_t)cost(p) * BLOCK_SIZE);
        answer_status(s, p, status);
    }
    pending_put(r, p);
}

static void start(struct pending_read *p)
{
    enum data_status status = p->read.view ? snapshot_check_data(p->group, &p->snapshot) : DATA_OK;
    if (status != DATA_OK) {
        MARK("read: the snapshot is gone");
        refuse_pending(p, status);
        return;
    }
    store_note_client(p->group->replica->store);
    p->group->n_store_reads++;
    if (p->type == MSG_BLOCK_STATUS) {
        start_block_status(p);
        return;
    }
    p->read.fn = on_read;
    p->read.group = p->group->id;
    p->read.for_client = true;
    p->read.to_cache = p->type == MSG_CACHE;
    p->group->replica->stats.reads++;
    p->started_ns = io_iteration_now(p->group->replica->reactor);
    store_read(p->group->replica->store, &p->read);
}

static struct pending_read *pending_new(struct connection *s, struct replica_group *g,
                                        const struct msg *m)
{
    struct replica *r = g->replica;
    struct list *spare = list_pop_front(&r->spare_reads->list);
    struct pending_read *p =
        spare ? container_of(spare, struct pending_read, link) : malloc(sizeof *p);
    if (!p)
        return NULL;
    r->spare_reads->n -= spare != NULL;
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
    return p;
}

static void refuse_status(struct connection *s, struct replica_group *g, const struct msg *m,
                          enum data_status status)
{
    struct pending_read p = {.group = g,
                             .type = m->type,
                             .to = caller_defer(&s->caller, m),
                             .read = {.block = m->u.read.block, .nblocks = m->u.read.nblocks}};
    answer_status(s, &p, status);
}

/* Returns false if it has answered the request. */
static bool admit(struct connection *s, struct replica_group *g, const struct msg *m)
{
    struct replica *r = g->replica;
    enum data_status status;
    assert(r->groups->effects.n == 0);
    if (m->u.read.snapshot.at.slot) {
        status = snapshot_admit(g, &m->u.read.snapshot);
    } else {
        enum acceptor_read_decision v = acceptor_read(&g->acceptor, io_iteration_now(r->reactor),
                                                      s->caller.id, m, &r->groups->effects);
        replica_run_effects(g);
        if (v == ACCEPTOR_READ_NACK)
            return false;
        status = v == ACCEPTOR_READ_BEHIND ? DATA_BEHIND : DATA_OK;
    }
    if (status == DATA_OK && g->waiting_reads->n >= READS_WAITING_MAX)
        status = DATA_BEHIND;
    MARK_IF(status == DATA_BEHIND, "read: behind the watermark");
    if (status != DATA_OK)
        refuse_status(s, g, m, status);
    return status == DATA_OK;
}

void serve_read(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of(c);
    struct replica_group *g = connection_admit(s, m);
    if (!g)
        return;
    struct replica *r = g->replica;
    if (!admit(s, g, m))
        return;
    struct pending_read *p = pending_new(s, g, m);
    if (!p) {
        refuse_status(s, g, m, DATA_BEHIND);
        return;
    }
    caller_reserve(&s->caller, (uint64_t)cost(p) * BLOCK_SIZE);
    if (store_applied(r->store, g->id) >= p->watermark) {
        start(p);
        return;
    }
    MARK("read: waits until applied");
    list_push_back(&g->waiting_reads->list, &p->link);
    g->waiting_reads->n++;
}

void serve_refuse_reads(struct replica_group *g)
{
    for (struct list *l; (l = list_pop_front(&g->waiting_reads->list));)
        refuse_pending(container_of(l, struct pending_read, link), DATA_BEHIND);
    g->waiting_reads->n = 0;
}

void serve_waiting_reads(struct replica_group *g)
{
    uint64_t applied = store_applied(g->replica->store, g->id);
    list_for_each_safe(l, &g->waiting_reads->list) {
        struct pending_read *p = container_of(l, struct pending_read, link);
        if (p->watermark > applied)
            continue;
        list_remove(l);
        assert(g->waiting_reads->n > 0);
        g->waiting_reads->n--;
        if (!is_superseded(p)) {
            start(p);
            continue;
        }
        MARK("read: superseded while it waited");
        refuse_pending(p, DATA_BEHIND);
    }
}

struct read_list *read_list_new(void)
{
    struct read_list *reads = calloc_must(1, sizeof *reads);
    list_init(&reads->list);
    return reads;
}

void read_list_free(struct read_list *reads)
{
    for (struct list *l; (l = list_pop_front(&reads->list));)
        free(container_of(l, struct pending_read, link));
    free(reads);
}
