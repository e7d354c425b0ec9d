/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the links of a connection, as a front end with faults may use them. */
#include "tests/lib/replica/replica_harness.h"

static void open_link(struct rr_probe *p, uint16_t link)
{
    p->link = link;
    rr_say(p, (struct msg){.type = MSG_CHECK});
    assert_int_equal(rr_take(p, MSG_CHECKED)->m.link, link);
}

/* Returns a front end with an open stream on link 1. */
static struct rr_probe *begin(uint64_t seed, unsigned n_shards)
{
    struct rr *rr = rr_new(seed);
    rr->n_shards = n_shards;
    rr_start_ok(rr);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_create(rr, p);
    open_link(p, 1);
    rr_prepare(p, 3, NS_PER_S);
    rr_open(p, 3, (struct log_pos){0});
    return p;
}

TEST(a_reset_ends_the_stream_and_drops_the_late_replies)
{
    struct rr_probe *p = begin(1, 1);
    rr_say(p, (struct msg){.type = MSG_PREPARE, .ballot = rr_ballot(4)});
    rr_say(p, (struct msg){.type = MSG_RESET});
    assert_int_equal(rr_take(p, MSG_RESET)->m.link, 1);
    unsigned n_got = p->n_got;
    open_link(p, 1);
    rr_run(p->rr, NS_PER_S);
    assert_int_equal(p->n_got, n_got + 1);
    rr_open(p, 4, (struct log_pos){0});
    rr_say(p, (struct msg){.type = MSG_RESET});
    rr_take(p, MSG_RESET);
    assert_false(rr_group(p->rr)->streaming);
    rr_free(p->rr);
}

TEST(a_link_with_a_damaged_entry_is_ignored_and_the_others_go_on)
{
    struct rr_probe *p = begin(2, 1);
    struct entry *damaged = rr_entry(p->rr, 1, 3, 0, 1, 7);
    entry_crcs(damaged)[0] ^= 1;
    rr_accept(p, 3, damaged, 0);
    rr_accept(p, 3, rr_entry(p->rr, 1, 3, 0, 1, 7), 0);
    assert_int_equal(rr_take(p, MSG_REFUSED)->m.link, 1);
    open_link(p, 2);
    assert_int_equal(rr_group(p->rr)->acceptor.match, 0);
    rr_free(p->rr);
}

TEST(a_link_needs_its_check_and_keeps_its_group)
{
    for (unsigned other_group = 0; other_group < 2; other_group++) {
        struct rr_probe *p = begin(3, 1);
        p->link = other_group ? 1 : 2;
        rr_say(p, (struct msg){.type = MSG_QUERY, .group = RR_GROUP + other_group});
        rr_refused(p, "a link that it has not opened");
        rr_free(p->rr);
    }
}

TEST(a_connection_with_links_does_not_move_to_another_shard)
{
    struct rr_probe *p = begin(4, 2);
    p->link = 0;
    rr_say(p, (struct msg){.type = MSG_PROBE, .group = RR_GROUP + 1});
    rr_run(p->rr, NS_PER_S);
    assert_true(p->closed);
    rr_free(p->rr);
}
