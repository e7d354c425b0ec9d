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
 */
#include "replica/replica_internal.h"

#include <stdlib.h>

#include "base/util/mark.h"

/* One and a half times the data that a front end may have in flight for one volume. */
#define CONNECTION_BACKLOG_MAX (UINT64_C(24) << 20)

struct backlog_entry {
    struct list link;
    struct msg msg; /* Holds a reference to its entry. */
};

static uint64_t bytes_of(const struct msg *m)
{
    return sizeof(struct backlog_entry) + entry_payload_bytes(m->u.accept.entry);
}

static void forget(struct connection *s, struct backlog_entry *h)
{
    uint64_t bytes = bytes_of(&h->msg);
    list_remove(&h->link);
    s->backlog_bytes -= bytes;
    s->replica->backlog_bytes -= bytes;
    entry_unref(h->msg.u.accept.entry);
    free(h);
}

/*
 * All backlogs share an eighth of the memory, and a connection may use as much as it leaves free.
 * Connections with little traffic can thus continue next to busy connections.
 */
bool backlog_is_full(const struct connection *s)
{
    uint64_t most = arena_limit_bytes(s->replica->reactor->arena) / 8;
    return s->backlog_bytes > 0 && (s->backlog_bytes >= CONNECTION_BACKLOG_MAX ||
                                    s->backlog_bytes + s->replica->backlog_bytes >= most);
}

/*
 * Returns true if the entry need not wait for a checkpoint to free space for data.
 *
 * Checkpoints may be waiting for a takeover. So the entries of a takeover use the log's reserve
 * while it lasts: the session start (or new voters), and before it the entries that an earlier
 * session proposed. Trims need no slabs, and they free slabs when the store cannot grow.
 */
static bool goes_on(const struct connection *s, const struct replica_group *g, const struct msg *m)
{
    const struct entry *e = m->u.accept.entry;
    const struct store *store = s->replica->store;
    bool of_a_start = e->nblocks == 0 || !ballot_equal(&e->e, &m->ballot);
    return acceptor_has_room(&g->acceptor) &&
           ((of_a_start && store_has_reserve(store, e)) ||
            (e->kind != ENTRY_WRITE && store_has_room_without_slabs(store)));
}

bool backlog_accept(struct connection *s, struct replica_group *g, const struct msg *m)
{
    struct entry *e = m->u.accept.entry;
    if (list_empty(&s->backlog) && (!s->replica->no_room || goes_on(s, g, m)))
        return false;
    if (store_is_full(s->replica->store))
        g->backlog_full = m->ballot;
    struct backlog_entry *h = malloc(sizeof *h);
    if (!h)
        error_out_of_memory();
    MARK("replica: an entry is in the backlog until there is room");
    h->msg = *m;
    entry_ref(e);
    s->backlog_bytes += bytes_of(m);
    s->replica->backlog_bytes += bytes_of(m);
    list_push_back(&s->backlog, &h->link);
    struct acceptor_event ev = {.type = ACCEPTOR_BACKLOGGED, .link = s->id, .msg = m};
    replica_step(g, &ev);
    return true;
}

void backlog_drop(struct connection *s, const struct replica_group *g)
{
    list_for_each_safe(l, &s->backlog) {
        struct backlog_entry *h = container_of(l, struct backlog_entry, link);
        if (!g || h->msg.group == g->id)
            forget(s, h);
    }
}

/* Processes one entry. Returns false if the backlog is empty or there is no space for the entry. */
static bool release_one(struct connection *s)
{
    struct replica *r = s->replica;
    if (list_empty(&s->backlog))
        return false;
    struct backlog_entry *h = container_of(s->backlog.next, struct backlog_entry, link);
    struct replica_group *g = replica_find_group(r, h->msg.group);
    if (!replica_has_room(r) && !(g && goes_on(s, g, &h->msg)))
        return false;
    struct acceptor_event ev = {.type = ACCEPTOR_MSG, .link = s->id, .msg = &h->msg};
    if (g)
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
    for (uint32_t idle = 0; r->backlog_bytes > 0 && idle < r->n_connections; idle++) {
        struct list *l = list_pop_front(&r->connections);
        list_push_back(&r->connections, l);
        if (release_one(container_of(l, struct connection, link)))
            idle = UINT32_MAX; /* Restart the count, so that all connections are tried again. */
    }
}
