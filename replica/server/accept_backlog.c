/* SPDX-License-Identifier: Apache-2.0 */
/* ACCEPTs that come while there is no room for their entries: kept in memory, in order, so that
 * beats, reads and promises on the same connection go on.
 *
 * What always holds:
 *  - what a session brought is stepped in the order in which it came: once one of its ACCEPTs is
 * held, so are all that follow;
 *  - a new OPEN of a group drops what the session held of it: the proposer sends everything above
 * the match again;
 *  - what a held ACCEPT says is committed counts at once: the log may be full of just that;
 *  - a session that holds too much is not read from at all, as the last resort. One that holds
 * nothing always is. */
#include "replica/replica_internal.h"

#include <stdlib.h>

#include "base/util/mark.h"

#define CONNECTION_BACKLOG_MAX                                                                   \
    (UINT64_C(24) << 20) /* what the front end of one volume may have in flight, and a half more \
                          */

struct backlog_entry {
    struct list link;
    struct msg msg; /* with a reference to its entry */
};

static uint64_t bytes_of(const struct msg *m)
{
    return sizeof(struct backlog_entry) + entry_payload_bytes(m->u.accept.entry);
}

static void forget(struct connection *s, struct backlog_entry *h)
{
    uint64_t bytes = bytes_of(&h->msg);
    list_remove(&h->link);
    s->held_bytes -= bytes;
    s->replica->held_bytes -= bytes;
    entry_unref(h->msg.u.accept.entry);
    free(h);
}

/* Of an eighth of the memory a session may hold as much as it leaves free: those that bring little
 * go on beside those that bring much. */
bool backlog_is_full(const struct connection *s)
{
    uint64_t most = arena_limit_bytes(s->replica->reactor->arena) / 8;
    return s->held_bytes > 0 && (s->held_bytes >= CONNECTION_BACKLOG_MAX ||
                                 s->held_bytes + s->replica->held_bytes >= most);
}

/* What need not wait until a checkpoint has made room for data. A take-over may be what the
 * checkpoints wait for: what it brings until it is complete, its session start (or new voters) and
 * before that what an earlier session proposed, uses the log's reserve, as far as that goes. And
 * trims take no slabs: where no more can be made, they give some back. */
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
    s->held_bytes += bytes_of(m);
    s->replica->held_bytes += bytes_of(m);
    list_push_back(&s->backlog, &h->link);
    struct acceptor_event ev = {.type = ACCEPTOR_HELD, .link = s->id, .msg = m};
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

/* One entry. False: there is none, or no room for it. */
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

/* In turn: of replicas that let in different volumes each would wait for the other's, whose commits
 * alone make room. */
void backlog_release(struct replica *r)
{
    for (uint32_t idle = 0; r->held_bytes > 0 && idle < r->n_connections; idle++) {
        struct list *l = list_pop_front(&r->connections);
        list_push_back(&r->connections, l);
        if (release_one(container_of(l, struct connection, link)))
            idle = UINT32_MAX; /* all are asked again */
    }
}
