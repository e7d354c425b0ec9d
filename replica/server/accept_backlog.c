/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The accept backlog keeps ACCEPTs in memory while the store is busy or has no space for them
 * (F10 to F12 in docs/internals/load.md). Beats, reads and promises pass them.
 *
 * Invariants:
 * - A link's ACCEPTs are processed in order of arrival. The volumes take turns by cost, and a link
 *   whose entry has no space is skipped.
 * - A chained entry counts with its full size at once. Its link has no turn until the entry's
 *   blocks have arrived, so the acceptor never sees an entry without them.
 * - A new OPEN drops the link's backlog, because the proposer resends every entry above the match.
 * - The commit in a queued ACCEPT takes effect at once, because the log may be full of the very
 *   entries that it commits.
 * - The backlog never stops the reading of a connection. Windows limit its size. If they do not
 *   suffice, the longest backlog is dropped, and its proposer sends the entries again later.
 * - An entry that the other replicas have chosen waits only FULL_WAIT_NS on a full disk. The trims
 *   that would free space are queued behind it, so the stream ends and catch-up takes over.
 */
#include "replica/server/accept_backlog.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/resync/behind.h"
#include "replica/server/connection.h"

#define WINDOW_MIN_BYTES (64u << 10)
/* The memory may belong to groups that are blocked for a long time, so a window opens anyway. */
#define WINDOW_CLOSED_NS (5 * NS_PER_S)
#define BACKLOG_POLL_NS NS_PER_S
#define LOG_INTERVAL_NS (10 * NS_PER_S)

struct backlog_entry {
    struct list link;
    uint64_t since_ns;
    struct msg msg; /* Holds a reference to its entry. */
};

static uint64_t bytes_of(const struct msg *m)
{
    return sizeof(struct backlog_entry) + entry_payload_bytes(m->u.accept.entry);
}

/* Divides half of the memory for backlogs among the links that have one (F12). The other half is
 * for links that have not learned their smaller window yet. */
static void update_window(struct replica *r)
{
    uint64_t share = r->backlogs->limit_bytes / 2 / max_u64(r->backlogs->n_connections, 1);
    uint8_t shift = 0;
    while (WINDOW_MAX_BYTES >> shift > max_u64(share, WINDOW_MIN_BYTES))
        shift++;

    r->streams->window_shift = shift;
    r->streams->memory_is_short = r->backlogs->bytes > r->backlogs->limit_bytes / 2;
}

static void remove_entry(struct connection *s, struct backlog_entry *h)
{
    uint64_t bytes = bytes_of(&h->msg);
    assert(bytes <= s->backlog.bytes && s->backlog.bytes <= s->replica->backlogs->bytes);

    list_remove(&h->link);
    s->backlog.bytes -= bytes;
    s->replica->backlogs->bytes -= bytes;
    entry_unref(h->msg.u.accept.entry);
    free(h);

    if (list_empty(&s->backlog.entries)) {
        list_remove(&s->backlog.link);
        fair_remove(&s->replica->backlogs->queue, &s->backlog.item);
        s->replica->backlogs->n_connections--;
    }

    update_window(s->replica);
}

static struct backlog_entry *oldest(const struct connection *s)
{
    assert(!list_empty(&s->backlog.entries));
    return container_of(s->backlog.entries.next, struct backlog_entry, link);
}

static bool first_is_complete(const struct connection *s)
{
    return !list_empty(&s->backlog.entries) && !entry_lacks_payload(oldest(s)->msg.u.accept.entry);
}

static struct replica_group *group_of(const struct connection *s)
{
    return replica_find_group(s->replica, oldest(s)->msg.group);
}

/* Returns true for the entries with which a session starts: those without blocks, such as the
 * session start or new voters, and those that an earlier session has proposed. */
static bool is_takeover_entry(const struct msg *m)
{
    const struct entry *e = m->u.accept.entry;
    return (e->nblocks == 0 && e->kind != ENTRY_EMPTY) || !ballot_equal(&e->e, &m->ballot);
}

static uint64_t flow_of(const struct replica_group *g, const struct msg *m)
{
    return is_takeover_entry(m) ? FAIR_URGENT : group_flow(g);
}

/* Returns true if the acceptor will refuse the entry or has it already. */
static bool needs_no_space(const struct connection *s, const struct replica_group *g,
                           const struct msg *m)
{
    return g->acceptor.stream != s->caller.id || acceptor_holds(&g->acceptor, m->u.accept.entry);
}

/* The rate is limited, because a WAL that is slightly too small fills many times a second. */
static void log_waiting(struct replica *r)
{
    MARK("replica: streams are paused for lack of space");

    bool full = store_is_full(r->store);
    uint64_t now = io_now(r->reactor),
             *logged_ns = full ? &r->backlogs->logged_full_ns : &r->backlogs->logged_paused_ns;
    if (*logged_ns != 0 && now - *logged_ns < LOG_INTERVAL_NS)
        return;
    *logged_ns = now;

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

/* Returns true if there is space for the ACCEPT. Otherwise backlog_release() is called when that
 * may have changed. */
static bool has_space_for(const struct connection *s, const struct replica_group *g,
                          const struct msg *m)
{
    struct entry *e = m->u.accept.entry;
    struct store *store = s->replica->store;
    if (needs_no_space(s, g, m))
        return true;
    if (!acceptor_has_room(&g->acceptor))
        return false;

    /* The volume can do without this replica if the entry is known to be chosen. */
    bool needed = is_takeover_entry(m) && e->slot > m->u.accept.commit;
    bool fits = needed ? store_can_take_recovered(store, e) : store_can_take(store, &e, 1) == 1;
    if (!fits)
        return false;

    /* Checkpoints may be waiting for a takeover, so the entries of a takeover use the log's reserve
     * while it lasts. The catalog's entries use it too, because the manager ends such a wait. */
    bool urgent = flow_of(g, m) == FAIR_URGENT;
    return store_has_room(store) || (urgent && store_has_reserve(store, e));
}

/* Returns true while entries must wait in the fair queue: background work has its turn (F21), or
 * volumes share the shard and the store has enough work (F11). */
static bool store_is_busy(const struct replica *r)
{
    const struct fair_queue *q = &r->backlogs->queue;
    return background_holds_clients(store_background(r->store)) ||
           (sharing_is_shared(r, q) && store_charged_bytes(r->store) >= sharing_limit_bytes(r, q));
}

/* Gives the ACCEPT to the acceptor. Entries that need not wait are not charged against the store's
 * limit. Otherwise many of them could starve the queue. */
static void process(struct connection *s, struct replica_group *g, const struct msg *m,
                    bool is_charged)
{
    const struct entry *e = m->u.accept.entry;
    assert(!entry_lacks_payload(e));
    replica_step(g, &(struct acceptor_event){.type = ACCEPTOR_MSG, .link = s->caller.id, .msg = m});

    if (is_charged)
        store_charge(s->replica->store, (uint32_t)max_u64(entry_payload_bytes(e), BLOCK_SIZE));
    if (e->slot % TRACE_EVERY == 0)
        trace_accept(g, e->slot);
}

/* Puts the link into the fair queue, unless it is there already or its first entry lacks blocks. */
static void enqueue(struct connection *s)
{
    if (!first_is_complete(s) || s->backlog.item.flow)
        return;

    const struct msg *m = &oldest(s)->msg;
    fair_push(&s->replica->backlogs->queue, &s->backlog.item, flow_of(group_of(s), m),
              fair_cost(entry_payload_bytes(m->u.accept.entry)));
}

void backlog_end_stream(struct connection *s, struct replica_group *g)
{
    backlog_drop(s, g);
    replica_step(g, &(struct acceptor_event){.type = ACCEPTOR_LINK_DOWN, .link = s->caller.id});
}

/* Frees memory by dropping the longest backlog, and closes its window for a while. The argument is
 * the first candidate. */
static void drop_longest(struct connection *longest)
{
    MARK("replica: the longest backlog is dropped");

    list_for_each(l, &longest->replica->backlogs->connections) {
        struct connection *s = container_of(l, struct connection, backlog.link);
        if (s->backlog.bytes > longest->backlog.bytes)
            longest = s;
    }

    struct replica_group *g = group_of(longest);
    g->window_opens_ns = io_now(g->replica->reactor) + WINDOW_CLOSED_NS;
    backlog_end_stream(longest, g);
}

static void add_to_backlog(struct connection *s, struct replica_group *g, const struct msg *m)
{
    struct replica *r = s->replica;
    struct backlog_entry *h = must_realloc(NULL, sizeof *h);
    MARK("replica: an entry is in the backlog until there is room");

    h->since_ns = io_iteration_now(r->reactor);
    h->msg = *m;
    entry_ref(m->u.accept.entry);

    if (!r->backlogs->timer.heap_index)
        timer_set(r->reactor, &r->backlogs->timer, h->since_ns + BACKLOG_POLL_NS);
    list_push_back(&s->backlog.entries, &h->link);
    if (s->backlog.bytes == 0) {
        list_push_back(&r->backlogs->connections, &s->backlog.link);
        r->backlogs->n_connections++;
        enqueue(s);
    }

    s->backlog.bytes += bytes_of(m);
    r->backlogs->bytes += bytes_of(m);
    update_window(r);

    /* The message's commit takes effect now, because the log may be full of the entries that it
     * commits. */
    g->chosen = max_u64(g->chosen, m->u.accept.commit);
    struct acceptor_event ev = {.type = ACCEPTOR_BACKLOGGED, .link = s->caller.id, .msg = m};
    replica_step(g, &ev);

    if (r->backlogs->bytes > r->backlogs->limit_bytes)
        drop_longest(s);
}

void backlog_accept(struct connection *s, struct replica_group *g, const struct msg *m)
{
    struct replica *r = s->replica;
    sharing_note(r, flow_of(g, m));

    /* A volume with nothing in the store may always start a small write. */
    bool is_exempt =
        needs_no_space(s, g, m) || flow_of(g, m) == FAIR_URGENT ||
        (g->acceptor.n_pending == 0 && entry_payload_bytes(m->u.accept.entry) <= FAIR_SMALL_BYTES);
    bool has_turn = is_exempt || (fair_is_empty(&r->backlogs->queue) && !store_is_busy(r));
    bool is_next = list_empty(&s->backlog.entries) && !entry_lacks_payload(m->u.accept.entry);

    if (is_next && has_turn && has_space_for(s, g, m)) {
        process(s, g, m, !is_exempt);
    } else {
        add_to_backlog(s, g, m);
        backlog_continue(r);
    }
}

void backlog_on_payload(struct connection *s)
{
    enqueue(s);
    backlog_continue(s->replica);
}

struct entry *backlog_find(const struct replica_group *g, const struct log_pos *at)
{
    const struct connection *s = replica_find_connection(g->replica, g->acceptor.stream);
    if (!s)
        return NULL;

    list_for_each(l, &s->backlog.entries) {
        struct entry *e = container_of(l, struct backlog_entry, link)->msg.u.accept.entry;
        if (e->group == g->id && entry_is_at(e, at) && !entry_lacks_payload(e))
            return e;
    }
    return NULL;
}

void backlog_drop(struct connection *s, const struct replica_group *g)
{
    chain_pull_cancel(s, g);
    list_for_each_safe(l, &s->backlog.entries) {
        struct backlog_entry *h = container_of(l, struct backlog_entry, link);
        if (!g || h->msg.group == g->id)
            remove_entry(s, h);
    }
}

void backlog_drop_group(const struct replica_group *g)
{
    list_for_each_safe(l, &g->replica->backlogs->connections)
        backlog_drop(container_of(l, struct connection, backlog.link), g);
}

/*
 * Equal turns also keep the log from filling for ever. If replicas favored different volumes, each
 * would wait for the commits of the other's volume, and only commits free space.
 */
void backlog_continue(struct replica *r)
{
    struct fair_queue *q = &r->backlogs->queue;
    for (struct fair_item *item; (item = fair_first(q));) {
        struct connection *s = container_of(item, struct connection, backlog.item);
        struct backlog_entry *h = oldest(s);
        struct replica_group *g = group_of(s);

        bool is_urgent = flow_of(g, &h->msg) == FAIR_URGENT;
        if (!is_urgent && store_is_busy(r))
            return;

        if (!has_space_for(s, g, &h->msg)) {
            log_waiting(r);
            /* A full log stops all links, and they keep their turns. */
            if (!is_urgent && !store_has_room(r->store))
                return;

            /* Only this link lacks space. It leaves the queue until backlog_release(). */
            fair_remove(q, item);
            continue;
        }

        fair_take(q, item);
        process(s, g, &h->msg, !is_urgent);
        remove_entry(s, h);
        enqueue(s);
    }
}

void backlog_release(struct replica *r)
{
    list_for_each_safe(l, &r->backlogs->connections) {
        struct connection *s = container_of(l, struct connection, backlog.link);

        /* Entries that need no space do not wait for a turn. */
        while (first_is_complete(s) && needs_no_space(s, group_of(s), &oldest(s)->msg)) {
            fair_remove(&r->backlogs->queue, &s->backlog.item);
            process(s, group_of(s), &oldest(s)->msg, false);
            remove_entry(s, oldest(s));
        }

        enqueue(s);
    }
    backlog_continue(r);
}

/* Ends a stream whose next entry has waited too long for space, so that catch-up takes over. */
static void end_stream_if_disk_is_full(struct connection *s, uint64_t now_ns)
{
    const struct backlog_entry *h = oldest(s);
    struct entry *e = h->msg.u.accept.entry;
    struct replica_group *g = replica_find_group(s->replica, h->msg.group);
    struct log_pos pos = {.slot = e->slot, .e = e->e};
    uint64_t since_ns = h->since_ns;

    if (now_ns - since_ns < FULL_WAIT_NS || entry_lacks_payload(e))
        return;
    /* An entry that is not chosen keeps waiting: the volume may need this replica for its
     * quorum. */
    if (pos.slot > g->chosen || store_can_take(s->replica->store, &e, 1) == 1)
        return;

    MARK("replica: a stream ends because the disk is full");
    backlog_end_stream(s, g);
    behind_step(
        g, &(struct behind_event){.type = BEHIND_STREAM_FULL, .at = pos, .since_ns = since_ns});
}

static void on_timer(struct timer *t)
{
    struct replica *r = container_of(t, struct backlogs, timer)->replica;
    uint64_t now = io_now(r->reactor);
    backlog_release(r); /* The store does not report memory that other users have freed. */
    if (list_empty(&r->backlogs->connections))
        return;

    timer_set(r->reactor, t, now + BACKLOG_POLL_NS);
    if (!store_is_full(r->store))
        return;

    list_for_each_safe(l, &r->backlogs->connections)
        end_stream_if_disk_is_full(container_of(l, struct connection, backlog.link), now);
}

void backlog_init(struct replica *r, uint64_t limit_bytes)
{
    r->backlogs = must_calloc(1, sizeof *r->backlogs);
    r->backlogs->replica = r;
    r->backlogs->limit_bytes = limit_bytes;
    list_init(&r->backlogs->connections);
    fair_init(&r->backlogs->queue);
    r->backlogs->timer.fn = on_timer;
    update_window(r);
}

void backlog_stop(struct replica *r)
{
    timer_cancel(r->reactor, &r->backlogs->timer);
    list_for_each_safe(l, &r->backlogs->connections)
        backlog_drop(container_of(l, struct connection, backlog.link), NULL);
}
