/* SPDX-License-Identifier: Apache-2.0 */
/* The invariants of a service, its NBD server and that server's connections. */
#include "nbdserver/nbd/conn_internal.h"
#include "nbdserver/service/served.h"
#include "nbdserver/volume/volume_internal.h"
#include "tests/sim/invariants/inspection.h"

/* ---- NBD ---- */

/* The counters of an NBD server, as they are counted again. */
struct recount {
    uint64_t payload_bytes, space_waiters_bytes;
    uint32_t n_requests, n_connections, n_in_stage[NBD_STAGES];
};

static void count_request(struct recount *sum, const struct nbd_request *r)
{
    sum->n_requests++;
    sum->payload_bytes += r->charge;
    sum->space_waiters_bytes += r->waits_for_space ? r->charge : 0;
}

/* Each reason to wait has its state, and something that ends the wait. */
static void inspect_pauses(struct inspection *in, const struct nbd_conn *c)
{
    bool waits_for_memory = !list_empty(&c->memory_link);
    bool waits_for_limit = c->limit_waiter.limiter != NULL;
    REQUIRE(in, (c->state == NBD_ADMISSION) == (waits_for_memory || waits_for_limit));
    REQUIRE(in, IMPLIES(waits_for_memory, c->paused & NBD_PAUSE_MEMORY));
    REQUIRE(in, IMPLIES(waits_for_limit, (c->paused & NBD_PAUSE_LIMIT) && !c->payload));

    /* Only a reply gives a connection a part of its share back. */
    bool waits_for_share = (c->paused & NBD_PAUSE_IN_FLIGHT) && c->state < NBD_FINISHING;
    REQUIRE(in, IMPLIES(waits_for_share, c->in_flight > 0));

    REQUIRE(in, IMPLIES(c->space.n_waiting > 0, c->space.timer.heap_index != 0));
}

static void inspect_nbd_conn(struct inspection *in, const struct nbd_conn *c, struct recount *sum)
{
    REQUIRE(in, (c->party == NULL) == (c->state == NBD_CLOSED));
    REQUIRE(in, IMPLIES(c->state >= NBD_REQUEST && c->state <= NBD_DISC_SEEN, c->export));
    REQUIRE(in, IMPLIES(c->state == NBD_PAYLOAD, c->payload));
    REQUIRE(in, IMPLIES(c->state >= NBD_FINISHING, c->in_flight == 0));
    inspect_pauses(in, c);

    uint32_t n_requests = 0, n_waiting = 0;
    inspect_each(in, l, &c->requests) {
        const struct nbd_request *r = container_of(l, struct nbd_request, link);
        REQUIRE(in, r->conn == c && IMPLIES(r->is_held, r->waits_for_space));
        n_requests++;
        n_waiting += r->waits_for_space;
        count_request(sum, r);
    }
    REQUIRE(in, c->in_flight == n_requests && c->space.n_waiting == n_waiting);

    if (c->payload)
        count_request(sum, c->payload);
    if (c->party)
        sum->n_in_stage[c->stage]++;
    sum->n_connections++;
    sum->payload_bytes += c->unsent_charge;
    in->cost += 4;
}

static void inspect_nbd_server(struct inspection *in, const struct nbd_server *s)
{
    REQUIRE(in, s->space_waiters_bytes <= s->payload_bytes);
    REQUIRE(in, IMPLIES(!list_empty(&s->memory_waiters), s->stall_timer.heap_index != 0));
    if (!in->is_thorough)
        return;

    struct recount sum = {0};
    inspect_each(in, l, &s->connections) {
        const struct nbd_conn *c = container_of(l, struct nbd_conn, link);
        REQUIRE(in, c->server == s);
        inspect_nbd_conn(in, c, &sum);
    }

    /* A held write is dropped with its connection, so the export has all disowned requests. */
    inspect_each(in, l, &s->disowned) {
        const struct nbd_request *r = container_of(l, struct nbd_request, link);
        REQUIRE(in, !r->conn && !r->is_held && r->volume->n_disowned > 0);
        count_request(&sum, r);
    }

    REQUIRE(in, s->n_connections == sum.n_connections);
    for (unsigned stage = 0; stage < NBD_STAGES; stage++)
        REQUIRE(in, s->n_in_stage[stage] == sum.n_in_stage[stage]);
    REQUIRE(in, s->space_waiters_bytes == sum.space_waiters_bytes);

    /* The reads of a connection that has ended are in no list of the server. */
    REQUIRE(in, s->requests_out >= sum.n_requests && s->payload_bytes >= sum.payload_bytes);
    REQUIRE(in, IMPLIES(s->requests_out == sum.n_requests, s->payload_bytes == sum.payload_bytes));
}

/* ---- the service ---- */

static uint32_t count_starting(const struct volume *v)
{
    uint32_t n = 0;
    list_for_each(l, &v->env.sessions)
        n += session_at(l)->is_starting;
    return n;
}

void inspect_service(struct inspection *in, const struct service *s)
{
    inspect_nbd_server(in, &s->nbd);
    if (!in->is_thorough)
        return;

    const struct list *lists[] = {&s->volumes, &s->closing};
    uint32_t n_open = 0, n_starting = 0;
    for (unsigned i = 0; i < ARRAY_LEN(lists); i++) {
        inspect_each(in, l, lists[i]) {
            const struct served_volume *sv = container_of(l, struct served_volume, link);
            REQUIRE(in, sv->is_closing == (lists[i] == &s->closing));
            REQUIRE(in, sv->is_closing == (hash_get(&s->by_group, sv->group) != sv));
            inspect_volume(in, sv->volume);

            n_open += !sv->is_closing;
            n_starting += count_starting(sv->volume);
        }
    }
    REQUIRE(in, s->by_group.n == n_open);

    /* A service that has stopped has freed its pool. */
    if (!s->stopped) {
        REQUIRE(in, s->connections->n_starting == n_starting);
        inspect_connection_pool(in, s->connections);
    }
}
