/* SPDX-License-Identifier: Apache-2.0 */
/* A replica for tests: see fake_replica.h. */
#include "tests/lib/nbdserver/fake_replica.h"

#include "tests/lib/nbdserver/fake_finder.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/stamp.h"
#include "base/util/crc32c.h"
#include "base/util/must.h"

/* An answer that waits for its record. */
struct held_send {
    struct list link;
    uint64_t after;
    uint32_t to;
    struct msg msg;
    struct run *runs;
    uint64_t *lost;
    struct membership *memberships;
};

struct fake_read {
    struct list link;
    uint32_t connection;
    uint64_t due_ns;
    struct msg msg;
};

static void send_to(struct fake_replica *f, uint32_t id, const struct msg *m)
{
    struct caller *s = server_find(&f->server, id);
    if (s)
        caller_send(s, m);
}

/* ---- answers that wait ---- */

static void *copy_of(const void *p, size_t n)
{
    void *c = malloc(n ? n : 1);
    assert(c);
    if (n)
        memcpy(c, p, n);
    return c;
}

static void hold(struct fake_replica *f, const struct acceptor_effect *e)
{
    struct held_send *h = calloc(1, sizeof *h);
    assert(h);
    h->after = e->after;
    h->to = e->link;
    h->msg = e->msg;
    if (e->msg.type == MSG_PROMISE) {
        h->msg.u.promise.runs = h->runs =
            copy_of(e->msg.u.promise.runs, e->msg.u.promise.n_runs * sizeof(struct run));
        h->msg.u.promise.lost = h->lost =
            copy_of(e->msg.u.promise.lost, e->msg.u.promise.n_lost * sizeof(uint64_t));
        h->msg.u.promise.memberships = h->memberships =
            copy_of(e->msg.u.promise.memberships,
                    e->msg.u.promise.n_memberships * sizeof(struct membership));
    } else if (e->msg.type == MSG_MISMATCH) {
        h->msg.u.mismatch.runs = h->runs =
            copy_of(e->msg.u.mismatch.runs, e->msg.u.mismatch.n_runs * sizeof(struct run));
        h->msg.u.mismatch.lost = h->lost =
            copy_of(e->msg.u.mismatch.lost, e->msg.u.mismatch.n_lost * sizeof(uint64_t));
    }
    list_push_back(&f->held, &h->link);
}

static void held_free(struct held_send *h)
{
    list_remove(&h->link);
    free(h->runs);
    free(h->lost);
    free(h->memberships);
    free(h);
}

static void release_held(struct fake_replica *f)
{
    list_for_each_safe(p, &f->held) {
        struct held_send *h = container_of(p, struct held_send, link);
        if (h->after > f->acceptor->durable_seq)
            continue;
        send_to(f, h->to, &h->msg);
        held_free(h);
    }
}

/* ---- the map ---- */

static void apply_member(struct fake_replica *f, const struct entry *e)
{
    const struct table_change *c = &e->u[0].table_change;
    const char *why;
    assert(table_check(f->table, c, &why) == 0);
    struct group_table *next =
        table_apply(f->table, c, &e->u[0].membership, &(struct log_pos){e->slot, e->e});
    free(f->table);
    f->table = next;
    if (c->verb != TABLE_SNAPSHOT)
        return;
    struct fake_view *view = copy_of(&f->head, sizeof f->head);
    view->id = c->id;
    view->block = copy_of(f->head.block, (size_t)FAKE_BLOCKS * BLOCK_SIZE);
    f->head.older = view;
}

/* Returns NULL if the snapshot is not in the table. */
static const struct fake_view *find_view(const struct fake_replica *f, const struct uuid *id)
{
    const struct snapshot_row *row = table_find_id(f->table, id);
    const struct fake_view *view = &f->head;
    while (view && !uuid_equal(&view->id, id))
        view = view->older;
    return uuid_is_zero(id) || (row && snapshot_has_data(row)) ? view : NULL;
}

static bool is_never(const struct fake_replica *f, const struct fake_view *view, uint64_t block)
{
    return (f->acceptor->committed.label.flags & LABEL_CLONE) && view->birth[block] == 0;
}

static uint32_t status_of(const struct fake_replica *f, const struct fake_view *view,
                          const struct msg *read, uint64_t block)
{
    uint64_t birth = view->birth[block];
    if (read->u.read.born_through != 0)
        return birth > read->u.read.born_after && birth <= read->u.read.born_through
                   ? STATUS_EXTENT_CHANGED
                   : 0;
    if (is_never(f, view, block))
        return STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO | STATUS_EXTENT_NEVER;
    if (view->zero[block])
        return STATUS_EXTENT_ZERO | (f->reports_holes ? STATUS_EXTENT_HOLE : 0);
    for (unsigned i = 0; view == &f->head && i < table_n_rows(f->table); i++)
        if (snapshot_has_data(&f->table->row[i]) && f->table->row[i].ref.at.slot > birth)
            return STATUS_EXTENT_SHARED;
    return 0;
}

static void apply(struct fake_replica *f, uint64_t through)
{
    while (f->applied < through) {
        struct entry *e = f->entry[++f->applied];
        assert(e && e->slot == f->applied);
        assert(e->kind == ENTRY_SESSION || e->kind == ENTRY_MEMBER ||
               e->block + e->nblocks <= FAKE_BLOCKS);
        if (e->kind == ENTRY_MEMBER)
            apply_member(f, e);
        if (f->applying_gives_credit)
            f->acceptor->credits.blocks += e->nblocks;
        for (uint32_t i = 0; i < e->nblocks; i++) {
            uint64_t b = e->block + i;
            f->head.birth[b] = e->slot;
            f->head.zero[b] = e->kind != ENTRY_WRITE;
            f->head.crc[b] = f->head.zero[b] ? CRC32C_ZERO_BLOCK : entry_crcs(e)[i];
            if (f->head.zero[b])
                memset(f->head.block[b], 0, BLOCK_SIZE);
            else
                memcpy(f->head.block[b], entry_block_data(e, i), BLOCK_SIZE);
        }
    }
}

static void put_entry(struct fake_replica *f, uint64_t slot, struct entry *e)
{
    assert(slot < FAKE_SLOTS);
    entry_unref(f->entry[slot]);
    f->entry[slot] = e ? entry_ref(e) : NULL;
}

static void serve_reads(struct fake_replica *f);

static void run_effects(struct fake_replica *f)
{
    for (uint32_t i = 0; i < f->effects.n; i++) {
        const struct acceptor_effect *e = &f->effects.effect[i];
        switch (e->type) {
        case ACCEPTOR_PROMISE:
            f->seq = e->seq;
            break;
        case ACCEPTOR_CUT:
            f->seq = e->seq;
            assert(e->slot > f->applied);
            for (uint64_t s = e->slot; s < FAKE_SLOTS && f->entry[s]; s++)
                put_entry(f, s, NULL);
            break;
        case ACCEPTOR_APPEND:
        case ACCEPTOR_REFILL:
            f->seq = e->seq;
            put_entry(f, e->entry->slot, e->entry);
            break;
        case ACCEPTOR_SEND:
            stamp_message(&f->effects.effect[i].msg, &f->stamp);
            if (e->after <= f->acceptor->durable_seq)
                send_to(f, e->link, &e->msg);
            else
                hold(f, e);
            break;
        case ACCEPTOR_COMMIT:
            apply(f, e->slot);
            break;
        case ACCEPTOR_BEHIND:
            f->catchup_target = e->target;
            if (!f->catchup_pending) {
                f->catchup_pending = true;
                timer_set(f->reactor, &f->catchup_timer, io_now(f->reactor) + NS_PER_MS);
            }
            break;
        case ACCEPTOR_MEMBERSHIP:
            break;
        }
    }
    f->effects.n = 0;
    if (f->seq > f->acceptor->durable_seq && !f->durable_pending) {
        f->durable_pending = true;
        f->durable_target = f->seq;
        timer_set(f->reactor, &f->durable_timer,
                  io_now(f->reactor) + sim_draw(f->world, f->durable_ns));
    }
    serve_reads(f);
}

static void step(struct fake_replica *f, struct acceptor_event ev)
{
    ev.now_ns = io_now(f->reactor);
    acceptor_step(f->acceptor, &ev, &f->effects);
    acceptor_check(f->acceptor);
    run_effects(f);
}

static void on_durable(struct timer *t)
{
    struct fake_replica *f = container_of(t, struct fake_replica, durable_timer);
    f->durable_pending = false;
    step(f, (struct acceptor_event){.type = ACCEPTOR_DURABLE, .durable_seq = f->durable_target});
    release_held(f);
}

/* ---- catch-up: straight from another fake's memory ---- */

static struct entry *clone(struct fake_replica *f, const struct entry *e)
{
    struct buf *payload = NULL;
    if (e->kind == ENTRY_WRITE) {
        payload = buf_alloc_must(f->reactor->arena, entry_payload_bytes(e));
        memcpy(payload->data, entry_block_data(e, 0), entry_payload_bytes(e));
    }
    struct entry *c = entry_new(f->reactor->arena, e->kind, e->block, e->nblocks, payload, 0);
    assert(c);
    c->group = e->group;
    c->slot = e->slot;
    c->e = e->e;
    if (e->kind == ENTRY_MEMBER)
        memcpy(c->u, e->u, MEMBER_ENTRY_TAIL_BYTES);
    if (e->kind == ENTRY_WRITE)
        memcpy(entry_crcs(c), e->u[0].crc, e->nblocks * sizeof(uint32_t));
    return c;
}

static void on_catchup(struct timer *t)
{
    struct fake_replica *f = container_of(t, struct fake_replica, catchup_timer);
    static struct entry *entries[FAKE_EFFECTS - 16];
    f->catchup_pending = false;
    for (unsigned i = 0; i < f->n_peers; i++) {
        struct fake_replica *d = &f->peer[i];
        if (d == f || d->applied <= f->acceptor->commit)
            continue;
        struct log_pos from = acceptor_commit_pos(f->acceptor);
        uint32_t n = 0;
        for (uint64_t s = from.slot + 1; s <= d->applied && n < ARRAY_LEN(entries); s++)
            entries[n++] = clone(f, d->entry[s]);
        step(f, (struct acceptor_event){
                    .type = ACCEPTOR_CAUGHT_UP,
                    .from = from,
                    .through = {.slot = entries[n - 1]->slot, .e = entries[n - 1]->e},
                    .entries = entries,
                    .n_entries = n});
        for (uint32_t k = 0; k < n; k++)
            entry_unref(entries[k]);
        break;
    }
    if (f->acceptor->commit < f->catchup_target.slot && !f->catchup_pending) {
        f->catchup_pending = true;
        timer_set(f->reactor, t, io_now(f->reactor) + 20 * NS_PER_MS);
    }
}

/* ---- reads ---- */

static void send_status(struct fake_replica *f, struct caller *s, const struct msg *read,
                        enum data_status status)
{
    if (read->type == MSG_BLOCK_STATUS) {
        struct msg behind = {
            .type = MSG_BLOCK_STATUS_REPLY, .cookie = read->cookie, .group = read->group};
        behind.u.block_status.status = status;
        behind.u.block_status.block = read->u.read.block;
        caller_send(s, &behind);
        return;
    }
    struct msg m = {.type = MSG_DATA, .cookie = read->cookie, .group = read->group};
    m.u.data.status = status;
    m.u.data.block = read->u.read.block;
    m.u.data.nblocks = read->u.read.nblocks;
    caller_send(s, &m);
}

/* Never more than three at a time, so that clients have to ask on. */
static void answer_block_status(struct fake_replica *f, struct caller *s,
                                const struct fake_view *view, const struct msg *read)
{
    struct status_extent extent[3];
    struct msg m = {.type = MSG_BLOCK_STATUS_REPLY, .cookie = read->cookie, .group = read->group};
    m.u.block_status.block = read->u.read.block;
    m.u.block_status.applied = f->applied;
    m.u.block_status.extent = extent;
    for (uint32_t i = 0; i < read->u.read.nblocks; i++) {
        uint32_t flags = status_of(f, view, read, read->u.read.block + i);
        if (m.u.block_status.n == 0 || extent[m.u.block_status.n - 1].flags != flags) {
            if (m.u.block_status.n == ARRAY_LEN(extent) || m.u.block_status.n == read->u.read.most)
                break;
            extent[m.u.block_status.n++] = (struct status_extent){.flags = flags};
        }
        extent[m.u.block_status.n - 1].nblocks++;
    }
    caller_send(s, &m);
    f->n_status_extents++;
}

static void answer_read(struct fake_replica *f, struct caller *s, const struct msg *read)
{
    const struct fake_view *view = find_view(f, &read->u.read.snapshot.id);
    if (!view) {
        send_status(f, s, read, DATA_GONE);
        return;
    }
    if (read->type == MSG_BLOCK_STATUS) {
        answer_block_status(f, s, view, read);
        return;
    }
    uint64_t block = read->u.read.block;
    uint32_t n = read->u.read.nblocks, packed = 0;
    uint64_t zero[ENTRY_MAX_BLOCKS / 64] = {0}, never[ENTRY_MAX_BLOCKS / 64] = {0};
    struct buf *b = buf_alloc_must(f->reactor->arena, n * BLOCK_SIZE);
    for (uint32_t i = 0; i < n; i++) {
        if (f->bad[block + i]) {
            buf_unref(b);
            send_status(f, s, read, DATA_BAD);
            return;
        }
        if (view->zero[block + i]) {
            zero[i / 64] |= UINT64_C(1) << (i % 64);
            never[i / 64] |= (uint64_t)is_never(f, view, block + i) << (i % 64);
            continue;
        }
        memcpy(b->data + (size_t)packed * BLOCK_SIZE, view->block[block + i], BLOCK_SIZE);
        if (f->corrupt[block + i])
            b->data[(size_t)packed * BLOCK_SIZE + 77] ^= 4;
        packed++;
    }
    if (read->type == MSG_CACHE) {
        buf_unref(b);
        send_status(f, s, read, DATA_CACHED);
        f->n_cached += n;
        return;
    }
    struct msg m = {.type = MSG_DATA, .cookie = read->cookie, .group = read->group};
    m.u.data.status = DATA_OK;
    m.u.data.block = block;
    m.u.data.nblocks = n;
    m.u.data.applied = f->applied;
    m.u.data.crc = &view->crc[block];
    m.u.data.zero = zero;
    m.u.data.never = never;
    m.u.data.payload_len = packed * BLOCK_SIZE;
    struct segment seg = {.buf = b, .ptr = b->data, .len = packed * BLOCK_SIZE};
    caller_send_blocks(s, &m, &seg, packed ? 1 : 0);
    buf_unref(b);
    f->n_data++;
}

static void serve_reads(struct fake_replica *f)
{
    uint64_t now = io_now(f->reactor), next = UINT64_MAX;
    list_for_each_safe(p, &f->reads) {
        struct fake_read *r = container_of(p, struct fake_read, link);
        if (r->due_ns > now || r->msg.u.read.watermark > f->applied) {
            if (r->due_ns > now && r->due_ns < next)
                next = r->due_ns;
            continue;
        }
        struct caller *s = server_find(&f->server, r->connection);
        if (s && uuid_is_zero(&r->msg.u.read.snapshot.id) &&
            ballot_compare(&r->msg.ballot, &f->acceptor->promised) < 0)
            send_status(f, s, &r->msg, DATA_BEHIND);
        else if (s)
            answer_read(f, s, &r->msg);
        list_remove(&r->link);
        free(r);
    }
    if (next != UINT64_MAX)
        timer_set(f->reactor, &f->read_timer, next);
}

static void on_read_timer(struct timer *t)
{
    serve_reads(container_of(t, struct fake_replica, read_timer));
}

static void on_read(struct fake_replica *f, struct caller *s, const struct msg *m)
{
    f->n_reads++;
    assert(m->u.read.block + m->u.read.nblocks <= FAKE_BLOCKS);
    if (f->mute_reads || f->hangs[m->u.read.block])
        return;
    uint32_t id = s->id;
    enum acceptor_read_decision v =
        m->u.read.snapshot.at.slot <= f->applied ? ACCEPTOR_READ_OK : ACCEPTOR_READ_BEHIND;
    if (uuid_is_zero(&m->u.read.snapshot.id))
        v = acceptor_read(f->acceptor, io_now(f->reactor), id, m, &f->effects);
    run_effects(f);
    if (v == ACCEPTOR_READ_NACK)
        return;
    if (v == ACCEPTOR_READ_BEHIND || f->behind > 0) {
        f->behind -= f->behind > 0;
        send_status(f, s, m, DATA_BEHIND);
        return;
    }
    struct fake_read *r = calloc(1, sizeof *r);
    assert(r);
    r->connection = id;
    r->msg = *m;
    r->due_ns = io_now(f->reactor) + sim_draw(f->world, f->read_ns);
    list_push_back(&f->reads, &r->link);
    serve_reads(f);
}

static void on_table(struct fake_replica *f, struct caller *s, const struct msg *m)
{
    f->n_tables++;
    if (f->mute_reads)
        return;
    struct table_reply *r = must_calloc(1, sizeof *r + TABLE_MAX_BYTES);
    r->membership = f->acceptor->committed;
    r->status = f->applied < r->membership.slot ? SOURCE_BEHIND : SOURCE_OK;
    if (f->table)
        memcpy(r + 1, f->table, table_bytes(f->table));
    caller_send(s, &(struct msg){.type = MSG_TABLE_REPLY,
                                 .cookie = m->cookie,
                                 .group = m->group,
                                 .u.table_reply = r});
    free(r);
}

/* ---- connections ---- */

static void on_fetch(struct fake_replica *f, struct caller *s, const struct msg *m)
{
    struct msg answer = {
        .type = MSG_VALUE, .cookie = m->cookie, .group = m->group, .ballot = m->ballot};
    struct entry *e = m->u.fetch.at.slot < FAKE_SLOTS ? f->entry[m->u.fetch.at.slot] : NULL;
    answer.u.value.at = m->u.fetch.at;
    answer.u.value.found = e && ballot_equal(&e->e, &m->u.fetch.at.e);
    answer.u.value.entry = answer.u.value.found ? e : NULL;
    caller_send(s, &answer);
}

static void on_check(struct fake_replica *f, struct caller *s, const struct msg *m)
{
    struct msg reply = {
        .type = MSG_CHECKED, .group = m->group, .u.checked = {m->u.check.stamp, f->stamp}};
    if (stamp_is_none(&m->u.check.stamp) || stamp_covers(&f->stamp, &m->u.check.stamp))
        caller_send(s, &reply);
    else
        wire_peer_refuse(&s->connection->peer, "it went back in time");
}

static struct fake_replica *fake_of(const struct caller *s)
{
    return container_of(s->server, struct fake_replica, server);
}

static bool admits(struct caller *s, const struct msg *m)
{
    s->server->self.identity = fake_of(s)->identity;
    if (m->type == MSG_HELLO && fake_of(s)->refuses)
        wire_peer_refuse(&s->peer, "%s", fake_of(s)->refuses);
    return !s->peer.refusing;
}

static void on_msg(struct caller *s, const struct msg *m)
{
    struct fake_replica *f = fake_of(s);
    if (f->is_deaf)
        return;
    if (m->type == MSG_FIND) {
        struct found_group known = {f->acceptor->group, f->acceptor->committed};
        fake_answer_find(&s->peer, m, &known, !f->absent);
        return;
    }
    assert(uuid_same_disk(&m->target, &f->identity));
    if (m->type != MSG_PROBE && (m->group != f->acceptor->group || f->absent)) {
        struct msg nack = {.type = MSG_NACK,
                           .cookie = m->cookie,
                           .group = m->group,
                           .ballot = m->ballot,
                           .u.holder.unknown = 1};
        caller_send(s, &nack);
        return;
    }
    switch (m->type) {
    case MSG_READ:
    case MSG_CACHE:
    case MSG_BLOCK_STATUS:
        on_read(f, s, m);
        break;
    case MSG_TABLE:
        on_table(f, s, m);
        break;
    case MSG_FETCH:
        on_fetch(f, s, m);
        break;
    case MSG_PROBE:
        caller_send(s, &(struct msg){.type = MSG_PROBE_ACK, .group = m->group});
        break;
    case MSG_CHECK:
        on_check(f, s, m);
        break;
    case MSG_STAMPS:
        f->saved = *m->u.stamps;
        break;
    case MSG_PREPARE:
        if (!stamp_is_none(&f->saved.peer[0].stamp))
            caller_send(
                s, &(struct msg){.type = MSG_STAMPS, .group = m->group, .u.stamps = &f->saved});
        step(f, (struct acceptor_event){.type = ACCEPTOR_MSG, .link = s->id, .msg = m});
        break;
    case MSG_REPORT:
        break;
    default:
        step(f, (struct acceptor_event){.type = ACCEPTOR_MSG, .link = s->id, .msg = m});
    }
}

static void on_leave(struct caller *s)
{
    assert(!s->peer.violation); /* The front end keeps to the protocol. */
    step(fake_of(s), (struct acceptor_event){.type = ACCEPTOR_LINK_DOWN, .link = s->id});
}

static const struct server_route routes[] = {[MSG_QUERY... MSG_FIND] = {FROM_ANY, on_msg}};
static const struct server_handler handler = {.routes = routes,
                                              .n_routes = ARRAY_LEN(routes),
                                              .callers_max = UINT32_MAX,
                                              .serves_blocks = true,
                                              .on_leave = on_leave,
                                              .admits = admits};

void fake_replica_open(struct fake_replica *f, struct sim_world *w, const char *host,
                       const struct uuid *cluster, const struct uuid *identity,
                       const struct membership *members, uint64_t group, struct fake_replica *peers,
                       unsigned n_peers)
{
    char address[ADDRESS_MAX_BYTES];
    static const struct paxos_log empty;
    memset(f, 0, sizeof *f);
    f->world = w;
    f->sim = sim_reactor_new(w, host, 1u << 30);
    f->reactor = sim_reactor_io(f->sim);
    f->identity = *identity;
    snprintf(f->name, sizeof f->name, "%s", host);
    f->acceptor = calloc(1, sizeof *f->acceptor);
    f->effects.effect = calloc(FAKE_EFFECTS, sizeof *f->effects.effect);
    f->effects.cap = FAKE_EFFECTS;
    f->head.block = calloc(FAKE_BLOCKS, BLOCK_SIZE);
    assert(f->acceptor && f->effects.effect && f->head.block);
    for (unsigned i = 0; i < FAKE_BLOCKS; i++) {
        f->head.zero[i] = true;
        f->head.crc[i] = CRC32C_ZERO_BLOCK;
    }
    list_init(&f->held);
    list_init(&f->reads);
    f->durable_timer.fn = on_durable;
    f->read_timer.fn = on_read_timer;
    f->catchup_timer.fn = on_catchup;
    f->durable_ns = (struct sim_range){50000, 1500000};
    f->read_ns = (struct sim_range){20000, 800000};
    f->peer = peers;
    f->n_peers = n_peers;
    struct acceptor_state st = {.group = group,
                                .identity = *identity,
                                .size_blocks = FAKE_BLOCKS,
                                .log = &empty,
                                .committed = *members};
    acceptor_init(f->acceptor, &st, must_realloc, io_now(f->reactor));
    fake_replica_set_credits(f, 1u << 20, false);
    snprintf(address, sizeof address, "%s:7000", host);
    f->book = book_new(cluster);
    struct endpoint self = {f->reactor, f->book, NULL, ROLE_REPLICA, *identity, "", 1};
    memcpy(self.name, f->name, sizeof self.name);
    server_init(&f->server, &self, &handler);
    int rc = server_listen(&f->server, address);
    assert(rc == 0);
}

void fake_replica_set_credits(struct fake_replica *f, uint64_t blocks, bool growing)
{
    f->acceptor->credits =
        (struct credits){.blocks = blocks, .slot_limit = UINT64_MAX / 2, .growing = growing};
}

void fake_replica_drop_connections(struct fake_replica *f)
{
    list_for_each(p, &f->server.callers)
        wire_peer_close(&container_of(p, struct caller, link)->peer);
}

static void free_callers(struct list *callers)
{
    for (struct list *l; (l = list_pop_front(callers));) {
        struct caller *c = container_of(l, struct caller, link);
        if (c->number == 0)
            free_callers(&c->links);
        hash_free(&c->links_by_number);
        free(c);
    }
}

void fake_replica_close(struct fake_replica *f)
{
    for (unsigned s = 0; s < FAKE_SLOTS; s++)
        entry_unref(f->entry[s]);
    while (!list_empty(&f->held))
        held_free(container_of(f->held.next, struct held_send, link));
    for (struct list *l; (l = list_pop_front(&f->reads));)
        free(container_of(l, struct fake_read, link));
    sim_reactor_crash(f->sim, SIM_KILL);
    free_callers(&f->server.callers);
    hash_free(&f->server.callers_by_id);
    book_free(f->book);
    acceptor_free(f->acceptor);
    free(f->acceptor);
    free(f->effects.effect);
    free(f->head.block);
    free(f->table);
    for (struct fake_view *view; (view = f->head.older); free(view)) {
        f->head.older = view->older;
        free(view->block);
    }
}
