/* SPDX-License-Identifier: Apache-2.0 */
/* The invariants of a group session, its reads, writes and links, and of their connections. */
#include "nbdserver/volume/volume_internal.h"
#include "tests/sim/invariants/inspection.h"

/* ---- reads ---- */

static bool read_has_attempt(const struct group_read *r, const struct read_attempt *a)
{
    for (uint32_t i = 0; i < r->n_attempts; i++)
        if (r->attempt[i] == a)
            return true;
    return false;
}

static void inspect_read_engine(struct inspection *in, const struct read_engine *e)
{
    /* Only the timer retries a read, or hedges it if its replica hangs. */
    bool needs_timer = !list_empty(&e->retry) || !list_empty(&e->active);
    REQUIRE(in, IMPLIES(needs_timer, e->timer.heap_index != 0));

    const struct list *lists[] = {&e->waiting, &e->retry, &e->active};
    uint64_t n_of_reads = 0, n_of_replicas = 0;
    for (unsigned i = 0; i < ARRAY_LEN(lists); i++) {
        inspect_each(in, l, lists[i]) {
            const struct group_read *r = container_of(l, struct group_read, link);
            REQUIRE(in, r->active && r->engine == e);
            REQUIRE(in, (r->n_attempts > 0) == (lists[i] == &e->active));
            n_of_reads += r->n_attempts;
        }
    }

    /* A read and its attempts point to each other. */
    for (uint32_t i = 0; i < READ_REPLICAS_MAX; i++) {
        uint32_t n_outstanding = 0;
        inspect_each(in, l, &e->replica[i].outstanding) {
            const struct read_attempt *a = container_of(l, struct read_attempt, link);
            REQUIRE(in, a->replica == i && IMPLIES(a->read, read_has_attempt(a->read, a)));
            n_outstanding++;
            n_of_replicas += a->read != NULL;
        }
        REQUIRE(in, e->replica[i].n_outstanding == n_outstanding);
    }
    REQUIRE(in, n_of_reads == n_of_replicas);
}

/* ---- writes ---- */

static bool is_in_ring(const struct group_session *g, const struct session_write *w)
{
    const struct proposer_slot *s = &g->ring[w->slot & (g->ring_slots - 1)];
    return s->entry == w->entry || s->own == w->entry;
}

/* A write is in a list only while its op holds its lock. Its request is answered early only if the
 * write has had a slot, so that it has an entry. */
static void inspect_write(struct inspection *in, const struct group_session *g,
                          const struct session_write *w)
{
    const struct volume_op *op = container_of(w, struct volume_op, write);
    REQUIRE(in, w->group == g);
    REQUIRE(in, !list_empty(&op->lock.link) && block_lock_held(&op->lock));
    REQUIRE(in, IMPLIES(!op->request, w->entry));
}

static void inspect_writes(struct inspection *in, const struct group_session *g)
{
    const struct list *waiting[] = {&g->writes.unplaced, &g->writes.queue};
    for (unsigned i = 0; i < ARRAY_LEN(waiting); i++) {
        inspect_each(in, l, waiting[i]) {
            REQUIRE(in, write_of(l)->state == WRITE_QUEUED);
            inspect_write(in, g, write_of(l));
        }
    }

    uint64_t slot = 0, bytes = 0;
    inspect_each(in, l, &g->writes.inflight) {
        const struct session_write *w = write_of(l);
        REQUIRE(in, w->state == WRITE_INFLIGHT && w->slot > slot);
        inspect_write(in, g, w);

        /* Otherwise the proposer may have released the entry, and the pump ends the write. */
        bool is_undecided = w->slot > g->chosen && g->proposer->state != PROPOSER_FENCED;
        REQUIRE(in, IMPLIES(is_undecided, is_in_ring(g, w)));

        slot = w->slot;
        bytes += w->kind == ENTRY_WRITE ? (uint64_t)w->nblocks * BLOCK_SIZE : 0;
    }
    REQUIRE(in, g->writes.own.inflight_bytes == bytes);
}

/* ---- links ---- */

static void inspect_link(struct inspection *in, const struct replica_link *l)
{
    const struct shard_connection *c = l->connection;
    REQUIRE(in, IMPLIES(l->is_up, l->number != 0 && !l->stopping));
    REQUIRE(in, IMPLIES(l->item.flow, l->is_up));
    REQUIRE(in, IMPLIES(l->number != 0, hash_get(&c->links_by_number, l->number) == l));

    /* A link that is down opens again, or stops, by its timer or when the connection comes up. */
    REQUIRE(in, IMPLIES(!l->is_up && dialer_is_up(&c->dialer), l->timer.heap_index != 0));
}

static bool is_in_handshake(const struct shard_connection *c)
{
    return c->dialer.state == DIALER_CONNECTING || c->dialer.state == DIALER_GREETING;
}

static void inspect_shard_connection(struct inspection *in, const struct shard_connection *c)
{
    REQUIRE(in, !c->turn);
    inspect_each(in, l, &c->links) {
        const struct replica_link *link = container_of(l, struct replica_link, on_connection);
        REQUIRE(in, link->connection == c);
        inspect_link(in, link);
        in->cost += 2;
    }

    /* A connection with links reconnects by itself. */
    bool must_reconnect = c->dialer.state == DIALER_CLOSED && !list_empty(&c->links);
    REQUIRE(in, IMPLIES(must_reconnect, c->retry.heap_index != 0 || c->waits_for_handshake));
    if (!is_in_handshake(c))
        return;

    /* The thread has one handshake at a time with each daemon. */
    inspect_each(in, l, &c->pool->connections) {
        const struct shard_connection *other = container_of(l, struct shard_connection, link);
        bool is_sibling = other != c && uuid_same_disk(&other->disk.identity, &c->disk.identity);
        REQUIRE(in, IMPLIES(is_sibling, !is_in_handshake(other)));
    }
}

void inspect_connection_pool(struct inspection *in, const struct connection_pool *pool)
{
    inspect_each(in, l, &pool->connections)
        inspect_shard_connection(in, container_of(l, struct shard_connection, link));
}

/* ---- the session ---- */

void inspect_session(struct inspection *in, const struct group_session *g)
{
    REQUIRE(in, IMPLIES(g->is_closed || g->is_draining, g->closing));

    /* No answer arrives on a link that is down, so its reads must have gone elsewhere. */
    for (uint32_t i = 0; i < g->n_links && !g->closing; i++)
        REQUIRE(in, IMPLIES(g->reads.replica[i].n_outstanding > 0, g->link[i].is_up));

    inspect_read_engine(in, &g->reads);
    inspect_writes(in, g);
    in->cost += 24;
}
