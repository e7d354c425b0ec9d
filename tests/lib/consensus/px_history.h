/* SPDX-License-Identifier: Apache-2.0 */
/* The steps from which the tests build histories of a px_cluster. */
#ifndef QBD_TESTS_LIB_CONSENSUS_PX_HISTORY_H
#define QBD_TESTS_LIB_CONSENSUS_PX_HISTORY_H

#include <stdlib.h>

#include <errno.h>

#include "tests/lib/consensus/px_cluster.h"
#include "tests/lib/test.h"

#define NODE(n) (1u << (n))
#define ALL 7u

static inline struct px_cluster *begin(void **state, unsigned n_fronts)
{
    struct px_cluster *c = px_new(1, 3, n_fronts);
    c->lease_ns = 0; /* histories of one ballot after the other; leases have their own */
    *state = c;
    return c;
}

static inline int teardown(void **state)
{
    px_free(*state);
    return 0;
}

static inline void connect_to(struct px_cluster *c, unsigned f, uint32_t mask)
{
    for (unsigned n = 0; n < c->n_nodes; n++)
        if (mask >> n & 1)
            px_connect(c, f, n);
}

/* Messages, beats and catch-up among the nodes of mask, until the front end serves. */
static inline void until_serving(struct px_cluster *c, unsigned f, uint32_t mask)
{
    px_settle(c, f, mask);
    for (int i = 0; i < 10 && c->front[f].p->state != PROPOSER_SERVING; i++) {
        c->now_ns += PX_BEAT_NS;
        px_tick(c, f);
        px_settle(c, f, mask);
        for (unsigned n = 0; n < c->n_nodes; n++)
            for (unsigned k = 0; k < c->n_nodes; k++)
                if ((mask >> n & 1) && (mask >> k & 1) && n != k && c->node[n].wants_catchup)
                    px_catch_up(c, n, k);
        px_settle(c, f, mask);
    }
    assert_int_equal(c->front[f].p->state, PROPOSER_SERVING);
}

/* A new front end that reaches the nodes of mask and serves. */
static inline void attach(struct px_cluster *c, unsigned f, uint32_t mask)
{
    px_front_start(c, f);
    connect_to(c, f, mask);
    until_serving(c, f, mask);
}

static inline void acked(const struct px_cluster *c, uint32_t op)
{
    assert_int_equal(c->op[op].state, PX_OP_ACKED);
}

/* Everything to node n that is under way from f, and durable; nothing back. */
static inline void push(struct px_cluster *c, unsigned f, unsigned n)
{
    while (px_to_node(c, f, n)) {
    }
    px_durable(c, n, UINT32_MAX);
}

/* The write's slot holds it at node n. */
static inline bool node_has(const struct px_cluster *c, unsigned n, uint32_t op)
{
    const struct entry *e = c->node[n].value[c->op[op].slot];
    return e && e->kind == ENTRY_WRITE && e->block == c->op[op].id;
}

static inline void all_equal(struct px_cluster *c, unsigned f)
{
    assert_true(px_converge(c, f, 100));
    char a[256], b[256];
    for (unsigned n = 1; n < c->n_nodes; n++)
        if (c->node[n].up && c->node[n].a.log.base.slot == c->node[0].a.log.base.slot)
            assert_string_equal(px_log_text(c, 0, a, sizeof a), px_log_text(c, n, b, sizeof b));
}

#endif
