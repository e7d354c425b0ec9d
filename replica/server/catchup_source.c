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

#define TRANSFER_POLL_NS NS_PER_MS /* How often to check whether waiting transfers can start. */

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
    struct entry *entry; /* If NULL while `has_arrived` is set, the read failed with `err`. */
    int err;
    bool has_arrived;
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

/* Sends CATCHUP_END. `s` is NULL if the connection has ended, and `g` if the group is gone. */
static void transfer_end(struct transfer *transfer, struct replica_group *g, struct connection *s,
                         enum catchup_status status)
{
    transfer->ended = true;
    if (!s)
        return;

    struct msg m = {
        .type = MSG_CATCHUP_END,
        .u.catchup_end = {.status = status,
                          .through = transfer->sent,
                          .stable = store_stable(transfer->replica->store, transfer->to.group)}};
    if (g)
        m.u.catchup_end.commit = acceptor_commit_pos(&g->acceptor);
    server_reply(s->caller.server, transfer->to, m);

    s->transfers.sending = false;
}

static void send_value(struct transfer *transfer, struct connection *s, struct served_value *v)
{
    struct entry *e = v->entry;
    struct msg m = {.type = MSG_CATCHUP_ENTRY, .u.catchup_entry.entry = e};
    server_reply(s->caller.server, transfer->to, m);
    connection_note_background(s);

    transfer->sent = (struct log_pos){.slot = e->slot, .e = e->e};

    /* Each entry is also charged a fixed amount, so that entries without blocks count too. */
    transfer->bytes += entry_payload_bytes(e) + BLOCK_SIZE / 8;
    transfer->n++;
    transfer->replica->stats.served_entries++;

    v->entry = NULL;
    entry_unref(e);
}

/*
 * Ends the transfer because the next value is lost or has been overwritten. The entries sent so far
 * form a piece of their own.
 */
static void cut_short(struct transfer *transfer, struct replica_group *g, struct connection *s,
                      int err)
{
    struct log_pos due = {.slot = transfer->sent.slot + 1};

    /*
     * An applied entry that is corrupt in the log is still in the store, so treat it as
     * overwritten. Other errors are transient, or concern entries that are not applied yet.
     */
    bool rotten =
        err == -EIO && due.slot <= store_applied(transfer->replica->store, transfer->to.group);
    MARK("catchup: source can't give a value");
    MARK_IF(rotten, "catchup: source's next value rotted");

    /* CATCHUP_TOO_OLD is right only if the piece is empty, and the value is gone for good. */
    bool is_gone = err == -ESTALE || rotten;
    if (transfer->n > 0 || !is_gone || !paxos_log_at(&g->acceptor.log, due.slot, &due.e)) {
        transfer_end(transfer, g, s, CATCHUP_OK);
        return;
    }

    MARK_IF(!rotten, "catchup: source's next value is overwritten");
    /* If the requester has this entry, it needs no earlier entry, and the logs connect. */
    transfer->sent = due;
    transfer_end(transfer, g, s, CATCHUP_TOO_OLD);
}

static bool piece_is_complete(const struct transfer *transfer)
{
    return transfer->sent.slot >= transfer->through || transfer->bytes >= transfer->max_bytes ||
           transfer->n >= CATCHUP_PIECE_ENTRIES;
}

/* Returns true if another value may be read ahead from the store. */
static bool may_ask(const struct transfer *transfer)
{
    uint64_t n_ahead = transfer->asked - transfer->sent.slot;
    /* The read-ahead grows with each entry that has been sent. */
    uint64_t max_ahead = transfer->n < TRANSFER_AHEAD ? transfer->n + 1 : TRANSFER_AHEAD;
    if (transfer->asked >= transfer->through || n_ahead >= max_ahead ||
        transfer->n + n_ahead >= CATCHUP_PIECE_ENTRIES)
        return false;

    /* Assume that the next values are as large as the previous ones. Few values are then read
     * needlessly, and they use no more memory than a piece. */
    return n_ahead == 0 ||
           transfer->bytes + n_ahead * (transfer->bytes / transfer->n) < transfer->max_bytes;
}

static void transfer_run(struct transfer *transfer);

static void on_value(void *user, struct entry *e, int err)
{
    struct served_value *v = user;
    struct transfer *transfer = v->transfer;

    v->entry = e;
    v->err = err;
    v->has_arrived = true;
    transfer->reading--;
    transfer_run(transfer);
}

static void ask_store(struct transfer *transfer)
{
    assert(transfer->asked - transfer->sent.slot < TRANSFER_AHEAD);
    struct served_value *v = &transfer->value[++transfer->asked % TRANSFER_AHEAD];
    *v = (struct served_value){.transfer = transfer};
    transfer->reading++;
    store_value(transfer->replica->store, transfer->to.group, transfer->asked, on_value, v);
}

/* Sends the values that have arrived, in the order of their slots, and reads further ones. It frees
 * the transfer when that has ended. */
static void transfer_run(struct transfer *transfer)
{
    if (transfer->running)
        return;

    transfer->running = true;
    while (!transfer->ended) {
        struct connection *s = replica_find_connection(transfer->replica, transfer->to.caller);
        struct replica_group *g = replica_find_group(transfer->replica, transfer->to.group);
        struct served_value *due = &transfer->value[(transfer->sent.slot + 1) % TRANSFER_AHEAD];
        bool has_arrived = transfer->asked > transfer->sent.slot && due->has_arrived;

        if (!s || !g || transfer->replica->closing || piece_is_complete(transfer))
            transfer_end(transfer, g, s, CATCHUP_OK);
        else if (has_arrived && due->entry)
            send_value(transfer, s, due);
        else if (has_arrived)
            cut_short(transfer, g, s, due->err);
        else if (may_ask(transfer))
            ask_store(transfer);
        else
            break;
    }

    transfer->running = false;

    /* The store's callbacks refer to the transfer, so it must outlive its reads. */
    if (!transfer->ended || transfer->reading > 0)
        return;
    for (unsigned i = 0; i < TRANSFER_AHEAD; i++)
        entry_unref(transfer->value[i].entry);
    free(transfer);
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

static void begin(struct transfer *transfer, struct connection *s, struct replica_group *g)
{
    assert(!s->transfers.sending);
    s->transfers.sending = true;
    transfer->through = g ? g->acceptor.commit : 0;
    transfer->asked = transfer->sent.slot;

    enum catchup_status status =
        g ? can_follow(g, &transfer->sent, &transfer->sent) : CATCHUP_UNMATCHED;
    if (status != CATCHUP_OK)
        transfer_end(transfer, g, s, status);
    transfer_run(transfer);
}

static struct transfer *next_waiting(struct connection *s)
{
    struct transfer *transfer =
        container_of(list_pop_front(&s->transfers.waiting), struct transfer, link);
    hash_remove(&s->transfers.by_group, transfer->to.group);
    if (list_empty(&s->transfers.waiting))
        list_remove(&s->transfers.link);
    return transfer;
}

/* A transfer waits until the previous one has ended, and its data has mostly left the connection.
 * No event reports the latter, so a timer polls. */
static void begin_waiting(struct connection *s)
{
    struct replica *r = s->replica;
    while (!list_empty(&s->transfers.waiting) && !s->transfers.sending &&
           !(s->caller.peer.conn && conn_unsent(s->caller.peer.conn) > CATCHUP_PIECE_BYTES)) {
        struct transfer *transfer = next_waiting(s);
        begin(transfer, s, replica_find_group(r, transfer->to.group));
    }

    if (!list_empty(&s->transfers.waiting) && r->transfers->timer.heap_index == 0)
        timer_set(r->reactor, &r->transfers->timer, io_now(r->reactor) + TRANSFER_POLL_NS);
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
    struct transfer *transfer = hash_get(&s->transfers.by_group, g->id);
    if (!transfer && !(transfer = calloc(1, sizeof *transfer)))
        return; /* The requester's timer asks again. */

    if (list_empty(&s->transfers.waiting))
        list_push_back(&r->transfers->connections, &s->transfers.link);
    if (!transfer->replica) /* The transfer is new. */
        list_push_back(&s->transfers.waiting, &transfer->link);
    hash_put(&s->transfers.by_group, g->id, transfer);

    transfer->replica = r;
    transfer->to = caller_defer(c, m);
    transfer->sent = m->u.catchup.from;
    transfer->max_bytes = min_u64(m->u.catchup.max_bytes, CATCHUP_PIECE_BYTES);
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
