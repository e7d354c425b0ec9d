/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The accept backlog keeps ACCEPTs in memory, in order, while there is no space for their entries.
 * Beats, reads and promises on the same connection can thus continue.
 *
 * Invariants:
 * - A connection's ACCEPTs are processed in order of arrival. Once an ACCEPT is in the backlog, all
 *   later ACCEPTs join it.
 * - A new OPEN drops the connection's backlog for that group, because the proposer resends every
 *   entry above the match.
 * - The commit in a queued ACCEPT takes effect at once, because the log may be full of the very
 *   entries that it commits.
 * - As a last resort, reading stops on a connection whose backlog is too large. An empty backlog
 *   never stops reading.
 * - An entry that the other replicas have chosen waits only FULL_WAIT_NS on a full disk. The trims
 *   that would free space are queued behind it, so the stream ends and catch-up takes over.
 */
#include "replica/server/accept_backlog.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "replica/resync/catchup.h"
#include "replica/server/connection.h"

/* One and a half times the data that a front end may have in flight for one volume. */
#define CONNECTION_BACKLOG_MAX (UINT64_C(24) << 20)
#define BACKLOG_POLL_NS NS_PER_S
#define PAUSED_SAY_NS (10 * NS_PER_S)

struct backlog_entry {
    struct list link;
    uint64_t since_ns;
    struct msg msg; /* Holds a reference to its entry. */
};

static uint64_t bytes_of(const struct msg *m)
{
    return sizeof(struct backlog_entry) + entry_payload_bytes(m->u.accept.entry);
}

static void forget(struct connection *s, struct backlog_entry *h)
{
    uint64_t bytes = bytes_of(&h->msg);
    assert(bytes <= s->backlog.bytes && s->backlog.bytes <= s->replica->backlogs->bytes);
    list_remove(&h->link);
    s->backlog.bytes -= bytes;
    s->replica->backlogs->bytes -= bytes;
    entry_unref(h->msg.u.accept.entry);
    free(h);
    if (list_empty(&s->backlog.entries))
        list_remove(&s->backlog.link);
}

/*
 * All backlogs share an eighth of the memory, and a connection may use as much as it leaves free.
 * Connections with little traffic can thus continue next to busy connections.
 */
static bool backlog_is_full(const struct connection *s)
{
    uint64_t most = arena_limit_bytes(s->replica->reactor->arena) / 8;
    return s->backlog.bytes > 0 && (s->backlog.bytes >= CONNECTION_BACKLOG_MAX ||
                                    s->backlog.bytes + s->replica->backlogs->bytes >= most);
}

static void update_pause(struct connection *s)
{
    bool pause = backlog_is_full(s);
    if (pause == s->backlog.paused)
        return;
    MARK_IF(pause, "replica: a front end is paused because its backlog is full");
    s->backlog.paused = pause;
    if (pause)
        caller_pause(&s->caller);
    else
        caller_resume(&s->caller);
}

/* The rate is limited, because a WAL that is slightly too small fills many times a second. */
static void log_waiting(struct replica *r)
{
    MARK("replica: streams are paused for lack of space");
    bool full = store_is_full(r->store);
    uint64_t now = io_now(r->reactor),
             *said = full ? &r->backlogs->said_full_ns : &r->backlogs->said_paused_ns;
    if (*said != 0 && now - *said < PAUSED_SAY_NS)
        return;
    *said = now;
    if (full && store_is_out_of_regions(r->store))
        log_error("the map's region table is full, so this replica falls behind; replace it with a "
                  "replica that has more --shards (each shard has its own map)");
    else if (full)
        log_error("no space is left for writes, so this replica falls behind: %s",
                  store_grow_error(r->store)
                      ? store_grow_error(r->store)
                      : "the store has reached its capacity (see --capacity of qbd disk add)");
    else if (store_has_room(r->store))
        log_info("no block is free: new writes wait until the store has grown or a checkpoint "
                 "frees space; no action needed");
    else
        log_info(
            "the log is full: new writes wait until a checkpoint frees space; no action needed");
}

/*
 * Returns true if the ACCEPT can be processed now. Otherwise backlog_release() is called when that
 * may have changed.
 *
 * Checkpoints may be waiting for a takeover. So the entries of a takeover use the log's reserve
 * while it lasts: the session start (or new voters), and before it the entries that an earlier
 * session proposed. The catalog's entries use it too, because the manager ends such a wait.
 */
static bool goes_on(const struct connection *s, const struct replica_group *g, const struct msg *m)
{
    struct entry *e = m->u.accept.entry;
    struct store *store = s->replica->store;
    /* The acceptor will refuse the entry or has it already, so the entry needs no space. */
    if (g->acceptor.stream != s->caller.id || acceptor_holds(&g->acceptor, e))
        return true;
    bool of_a_start = e->nblocks == 0 || !ballot_equal(&e->e, &m->ballot);
    bool urgent = of_a_start || (g->acceptor.committed.label.flags & LABEL_CATALOG);
    /* The volume can do without this replica if the entry is known to be chosen. */
    bool needed = of_a_start && e->slot > m->u.accept.commit;
    return acceptor_has_room(&g->acceptor) &&
           (needed ? store_can_take_recovered(store, e) : store_can_take(store, &e, 1) == 1) &&
           (store_has_room(store) || (urgent && store_has_reserve(store, e)));
}

bool backlog_accept(struct connection *s, struct replica_group *g, const struct msg *m)
{
    struct replica *r = s->replica;
    if (list_empty(&s->backlog.entries) && goes_on(s, g, m))
        return false;
    struct backlog_entry *h = calloc_must(1, sizeof *h);
    MARK("replica: an entry is in the backlog until there is room");
    h->since_ns = io_now(r->reactor);
    h->msg = *m;
    entry_ref(m->u.accept.entry);
    if (list_empty(&r->backlogs->connections))
        timer_set(r->reactor, &r->backlogs->timer, h->since_ns + BACKLOG_POLL_NS);
    if (list_empty(&s->backlog.entries))
        list_push_back(&r->backlogs->connections, &s->backlog.link);
    s->backlog.bytes += bytes_of(m);
    r->backlogs->bytes += bytes_of(m);
    list_push_back(&s->backlog.entries, &h->link);
    g->chosen = max_u64(g->chosen, m->u.accept.commit);
    struct acceptor_event ev = {.type = ACCEPTOR_BACKLOGGED, .link = s->caller.id, .msg = m};
    replica_step(g, &ev);
    log_waiting(r);
    update_pause(s);
    return true;
}

void backlog_drop(struct connection *s, const struct replica_group *g)
{
    list_for_each_safe(l, &s->backlog.entries) {
        struct backlog_entry *h = container_of(l, struct backlog_entry, link);
        if (!g || h->msg.group == g->id)
            forget(s, h);
    }
    update_pause(s);
}

void backlog_drop_group(const struct replica_group *g)
{
    list_for_each_safe(l, &g->replica->backlogs->connections)
        backlog_drop(container_of(l, struct connection, backlog.link), g);
}

static struct backlog_entry *oldest(const struct connection *s)
{
    assert(!list_empty(&s->backlog.entries));
    return container_of(s->backlog.entries.next, struct backlog_entry, link);
}

/* Processes one entry. Returns false if there is no space for it. */
static bool release_one(struct connection *s)
{
    struct backlog_entry *h = oldest(s);
    struct replica_group *g = replica_find_group(s->replica, h->msg.group);
    if (!goes_on(s, g, &h->msg))
        return false;
    struct acceptor_event ev = {.type = ACCEPTOR_MSG, .link = s->caller.id, .msg = &h->msg};
    replica_step(g, &ev);
    forget(s, h);
    return true;
}

/*
 * Admits entries round-robin. If replicas favored different volumes, each would wait for the
 * commits of the other's volume, and only commits free space.
 */
void backlog_release(struct replica *r)
{
    struct list refused;
    list_init(&refused);
    for (struct list *l; (l = list_pop_front(&r->backlogs->connections));) {
        struct connection *s = container_of(l, struct connection, backlog.link);
        if (!release_one(s))
            list_push_back(&refused, l);
        else if (!list_empty(&s->backlog.entries))
            list_push_back(&r->backlogs->connections, l);
        else
            update_pause(s);
    }
    for (struct list *l; (l = list_pop_front(&refused));) {
        list_push_back(&r->backlogs->connections, l);
        update_pause(container_of(l, struct connection, backlog.link));
    }
}

/* An entry that is not chosen keeps waiting: the volume may need this replica for its quorum. */
static void end_stream_if_disk_is_full(struct connection *s, uint64_t now_ns)
{
    const struct backlog_entry *h = oldest(s);
    struct entry *e = h->msg.u.accept.entry;
    struct replica_group *g = replica_find_group(s->replica, h->msg.group);
    struct log_pos pos = {.slot = e->slot, .e = e->e};
    uint64_t since_ns = h->since_ns;
    if (now_ns - since_ns < FULL_WAIT_NS || pos.slot > g->chosen ||
        store_can_take(s->replica->store, &e, 1) == 1)
        return;
    MARK("replica: a stream ends because the disk is full");
    backlog_drop(s, g);
    replica_step(g, &(struct acceptor_event){.type = ACCEPTOR_LINK_DOWN, .link = s->caller.id});
    catchup_disk_is_full(g, &pos, since_ns);
}

static void on_timer(struct timer *t)
{
    struct replica *r = container_of(t, struct backlogs, timer)->replica;
    uint64_t now = io_now(r->reactor);
    backlog_release(r); /* The store does not report memory that other users have freed. */
    if (list_empty(&r->backlogs->connections))
        return;
    timer_set(r->reactor, t, now + BACKLOG_POLL_NS);
    log_waiting(r);
    if (!store_is_full(r->store))
        return;
    list_for_each_safe(l, &r->backlogs->connections)
        end_stream_if_disk_is_full(container_of(l, struct connection, backlog.link), now);
}

void backlog_init(struct replica *r)
{
    r->backlogs = calloc_must(1, sizeof *r->backlogs);
    r->backlogs->replica = r;
    list_init(&r->backlogs->connections);
    r->backlogs->timer.fn = on_timer;
}

void backlog_stop(struct replica *r)
{
    timer_cancel(r->reactor, &r->backlogs->timer);
}
