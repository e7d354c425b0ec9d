/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Sends a peer the entries that its log lacks (protocol.md A7). This is the other end of catchup.c.
 *
 * Invariants:
 * - A connection carries one piece of one group at a time. Requests for other groups wait.
 * - Every request is answered, because the requester takes silence to mean that this replica cannot
 *   help.
 */
#include "replica/server/catchup_source.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/server/connection.h"

#define TRANSFER_LOOK_NS NS_PER_MS /* How often to check whether waiting transfers can start. */

/*
 * The number of values to read ahead from the store. The disk completes many parallel reads in the
 * time of one.
 */
#define TRANSFER_AHEAD 32u

struct transfers {
    struct replica *replica;
    struct list connections; /* Those on which a transfer waits to start. */
    struct timer timer;
};

struct served_value {
    struct transfer *transfer;
    struct entry *entry; /* If NULL while `here` is set, the read failed with `err`. */
    int err;
    bool here;
};

struct transfer {
    struct list link; /* In connection.transfers while the transfer waits. */
    struct replica *replica;
    struct reply_to to;
    struct log_pos sent; /* The last position sent. Initially, the end of the requester's log. */
    uint64_t asked;      /* The last slot requested from the store. */
    uint64_t through;    /* The commit when the transfer began. */
    uint64_t bytes, max_bytes;
    uint32_t n;
    /* The number of outstanding store reads. The transfer is freed after they complete. */
    unsigned reading;
    bool running; /* Prevents recursion, because the store may call back before it returns. */
    bool ended;
    /* Indexed by slot % TRANSFER_AHEAD, for sent < slot <= asked. */
    struct served_value value[TRANSFER_AHEAD];
};

static void transfer_end(struct transfer *d, struct replica_group *g, struct connection *s,
                         enum catchup_status status)
{
    d->ended = true;
    if (!s)
        return;
    struct msg m = {.type = MSG_CATCHUP_END,
                    .u.catchup_end = {.status = status,
                                      .through = d->sent,
                                      .stable = store_stable(d->replica->store, d->to.group)}};
    if (g)
        m.u.catchup_end.commit = acceptor_commit_pos(&g->acceptor);
    server_reply(s->caller.server, d->to, m);
    s->transfers.sending = false;
}

static void send_value(struct transfer *d, struct connection *s, struct served_value *v)
{
    struct entry *e = v->entry;
    struct msg m = {.type = MSG_CATCHUP_ENTRY, .u.catchup_entry.entry = e};
    server_reply(s->caller.server, d->to, m);
    d->sent = (struct log_pos){.slot = e->slot, .e = e->e};
    d->bytes += entry_payload_bytes(e) + BLOCK_SIZE / 8;
    d->n++;
    d->replica->stats.served_entries++;
    v->entry = NULL;
    entry_unref(e);
}

/*
 * Ends the transfer because the next value is lost or has been overwritten. The entries sent so far
 * form a piece of their own.
 */
static void cut_short(struct transfer *d, struct replica_group *g, struct connection *s, int err)
{
    struct log_pos due = {.slot = d->sent.slot + 1};
    /*
     * An applied entry that is corrupt in the log is still in the store, so treat it as
     * overwritten. Other errors are transient, or concern entries that are not applied yet.
     */
    bool rotten = err == -EIO && due.slot <= store_applied(d->replica->store, d->to.group);
    MARK("catchup: source can't give a value");
    MARK_IF(rotten, "catchup: source's next value rotted");
    if (d->n > 0 || (err != -ESTALE && !rotten) ||
        !paxos_log_at(&g->acceptor.log, due.slot, &due.e)) {
        transfer_end(d, g, s, CATCHUP_OK);
        return;
    }
    MARK_IF(!rotten, "catchup: source's next value is overwritten");
    /* If the requester has this entry, it needs no earlier entry, and the logs connect. */
    d->sent = due;
    transfer_end(d, g, s, CATCHUP_TOO_OLD);
}

static bool piece_is_whole(const struct transfer *d)
{
    return d->sent.slot >= d->through || d->bytes >= d->max_bytes || d->n >= CATCHUP_PIECE_ENTRIES;
}

/*
 * Assumes that the next values are as large as the previous ones. Few values are then read
 * needlessly, and they use no more memory than a piece.
 */
static bool may_ask(const struct transfer *d)
{
    uint64_t ahead = d->asked - d->sent.slot,
             most = d->n < TRANSFER_AHEAD ? d->n + 1 : TRANSFER_AHEAD;
    return d->asked < d->through && ahead < most && d->n + ahead < CATCHUP_PIECE_ENTRIES &&
           (ahead == 0 || d->bytes + ahead * (d->bytes / d->n) < d->max_bytes);
}

static void transfer_run(struct transfer *d);

static void on_value(void *user, struct entry *e, int err)
{
    struct served_value *v = user;
    struct transfer *d = v->transfer;
    v->entry = e;
    v->err = err;
    v->here = true;
    d->reading--;
    transfer_run(d);
}

static void ask_store(struct transfer *d)
{
    assert(d->asked - d->sent.slot < TRANSFER_AHEAD);
    struct served_value *v = &d->value[++d->asked % TRANSFER_AHEAD];
    *v = (struct served_value){.transfer = d};
    d->reading++;
    store_value(d->replica->store, d->to.group, d->asked, on_value, v);
}

static void transfer_run(struct transfer *d)
{
    if (d->running)
        return;
    d->running = true;
    while (!d->ended) {
        struct connection *s = replica_find_connection(d->replica, d->to.caller);
        struct replica_group *g = replica_find_group(d->replica, d->to.group);
        struct served_value *due = &d->value[(d->sent.slot + 1) % TRANSFER_AHEAD];
        bool here = d->asked > d->sent.slot && due->here;
        if (!s || !g || d->replica->closing || piece_is_whole(d))
            transfer_end(d, g, s, CATCHUP_OK);
        else if (here && due->entry)
            send_value(d, s, due);
        else if (here)
            cut_short(d, g, s, due->err);
        else if (may_ask(d))
            ask_store(d);
        else
            break;
    }
    d->running = false;
    if (!d->ended || d->reading > 0)
        return;
    for (unsigned i = 0; i < TRANSFER_AHEAD; i++)
        entry_unref(d->value[i].entry);
    free(d);
}

/*
 * Checks whether the local log continues from `from`. With CATCHUP_TOO_OLD, it starts only at the
 * later position *ret_base.
 */
static enum catchup_status can_follow(const struct replica_group *g, const struct log_pos *from,
                                      struct log_pos *ret_base)
{
    const struct paxos_log *log = &g->acceptor.log;
    if (g->acceptor.needs_resync || from->slot > g->acceptor.commit) {
        MARK("catchup: asked for more than the source has");
        return CATCHUP_UNMATCHED;
    }
    if (from->slot < log->base.slot) {
        MARK("catchup: source's log does not reach back");
        *ret_base = log->base; /* If the requester has this position, the logs connect. */
        return CATCHUP_TOO_OLD;
    }
    struct ballot e = log->base.e;
    bool known = from->slot == log->base.slot || paxos_log_at(log, from->slot, &e);
    return known && ballot_equal(&e, &from->e) ? CATCHUP_OK : CATCHUP_UNMATCHED;
}

static void begin(struct transfer *d, struct connection *s, struct replica_group *g)
{
    assert(!s->transfers.sending);
    s->transfers.sending = true;
    d->through = g ? g->acceptor.commit : 0;
    d->asked = d->sent.slot;
    enum catchup_status status = g ? can_follow(g, &d->sent, &d->sent) : CATCHUP_UNMATCHED;
    if (status != CATCHUP_OK)
        transfer_end(d, g, s, status);
    transfer_run(d);
}

static struct transfer *next_waiting(struct connection *s)
{
    struct transfer *d = container_of(list_pop_front(&s->transfers.waiting), struct transfer, link);
    hash_remove(&s->transfers.by_group, d->to.group);
    if (list_empty(&s->transfers.waiting))
        list_remove(&s->transfers.link);
    return d;
}

static void begin_waiting(struct connection *s)
{
    struct replica *r = s->replica;
    while (!list_empty(&s->transfers.waiting) && !s->transfers.sending &&
           !(s->caller.peer.conn && conn_unsent(s->caller.peer.conn) > CATCHUP_PIECE_BYTES)) {
        struct transfer *d = next_waiting(s);
        begin(d, s, replica_find_group(r, d->to.group));
    }
    if (!list_empty(&s->transfers.waiting) && r->transfers->timer.heap_index == 0)
        timer_set(r->reactor, &r->transfers->timer, io_now(r->reactor) + TRANSFER_LOOK_NS);
}

static void on_timer(struct timer *t)
{
    struct replica *r = container_of(t, struct transfers, timer)->replica;
    list_for_each_safe(l, &r->transfers->connections)
        begin_waiting(container_of(l, struct connection, transfers.link));
}

void catchup_source_serve(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct replica_group *g = connection_admit(s, m);
    if (!g)
        return;
    struct replica *r = g->replica;
    /* A new request replaces the requester's earlier request. */
    struct transfer *d = hash_get(&s->transfers.by_group, g->id);
    if (!d && !(d = calloc(1, sizeof *d)))
        return; /* The requester's timer asks again. */
    if (list_empty(&s->transfers.waiting))
        list_push_back(&r->transfers->connections, &s->transfers.link);
    if (!d->replica)
        list_push_back(&s->transfers.waiting, &d->link);
    hash_put(&s->transfers.by_group, g->id, d);
    d->replica = r;
    d->to = caller_defer(c, m);
    d->sent = m->u.catchup.from;
    d->max_bytes = min_u64(m->u.catchup.max_bytes, CATCHUP_PIECE_BYTES);
    begin_waiting(s);
}

void catchup_source_init(struct replica *r)
{
    r->transfers = must_calloc(1, sizeof *r->transfers);
    r->transfers->replica = r;
    list_init(&r->transfers->connections);
    r->transfers->timer.fn = on_timer;
}

void catchup_source_leave(struct connection *s)
{
    while (!list_empty(&s->transfers.waiting))
        free(next_waiting(s));
    hash_free(&s->transfers.by_group);
}

void catchup_source_stop(struct replica *r)
{
    timer_cancel(r->reactor, &r->transfers->timer);
}
