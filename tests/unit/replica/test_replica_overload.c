/* SPDX-License-Identifier: Apache-2.0 */
/* A replica must not add to the load of a peer that is slow. */
#include "tests/lib/replica/replica_harness.h"

static struct peer *peer_of_new_replica(struct rr *rr)
{
    rr_start_ok(rr);
    return peer_of_disk(&rr->replica->peers, &rr->disk[1].identity, false, DIALER_DATA);
}

static void on_reply(struct peer_request *q, const struct msg *m, struct buf *payload)
{
    peer_request_end(q);
}

static void answer(struct rr *rr, const struct peer_request *q)
{
    wire_peer_send(&rr->last_source->peer,
                   &(struct msg){.type = MSG_NACK, .group = RR_GROUP, .cookie = q->cookie});
    rr_run(rr, PEER_ANSWER_NS - NS_PER_S);
}

TEST(a_request_waits_while_the_peer_answers_earlier_ones)
{
    struct rr *rr = rr_new(1);
    struct peer *p = peer_of_new_replica(rr);
    struct peer_request q[5] = {0};
    rr_source(rr, 1, NULL);
    peer_want(p);
    rr_run(rr, NS_PER_S);
    for (unsigned i = 0; i < ARRAY_LEN(q); i++) {
        q[i].on_reply = on_reply;
        peer_request_send(
            &q[i], p,
            &(struct msg){.type = MSG_DIGESTS, .group = RR_GROUP, .target = rr->member[1]});
    }
    for (unsigned i = 0; i < 3; i++) {
        answer(rr, &q[i]);
        assert_false(peer_request_is_overdue(&q[3]));
    }
    answer(rr, &q[4]);
    assert_true(peer_request_is_overdue(&q[3]));

    /* Only the second timeout without a message closes the connection. */
    for (unsigned i = 0; i < 2; i++) {
        rr_run(rr, PEER_ANSWER_NS);
        peer_timed_out(p);
        assert_int_equal(peer_is_up(p), i == 0);
    }
    peer_request_end(&q[3]);
    rr_run(rr, NS_PER_S);
    rr_free(rr);
}

static void on_evicted(struct conn *c, int err)
{
    ++*(unsigned *)c->user;
}

static void evict(struct listener *l, struct conn *c)
{
    static const struct conn_handler handler = {.on_closed = on_evicted};
    c->handler = &handler;
    c->user = l->user;
    conn_close(c);
}

TEST(a_peer_that_ends_handshakes_gets_fewer)
{
    struct rr *rr = rr_new(2);
    struct peer *p = peer_of_new_replica(rr);
    struct listener *l;
    unsigned n = 0;
    assert_int_equal(io_listen(sim_reactor_io(rr->others), rr->disk[1].address, evict, &n, &l), 0);
    for (unsigned i = 0; i < 600; i++) {
        peer_want(p);
        rr_run(rr, NS_PER_S / 10);
    }
    assert_in_range(n, 10, 20);
    rr_free(rr);
}
