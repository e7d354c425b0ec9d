/* SPDX-License-Identifier: Apache-2.0 */
/* Tests a replica through its connections: admission, refusals, groups, reads and the status. */
#include "tests/lib/replica/replica_harness.h"

#include <errno.h>
#include <jansson.h>
#include "base/util/crc32c.h"
#include "replica/server/read.h"

static json_t *parsed(char *text)
{
    json_t *o = json_loads(text, 0, NULL);
    if (!o)
        fail_msg("no JSON: %s", text);
    free(text);
    return o;
}

static const char *string_of(const json_t *o, const char *key)
{
    const char *s = json_string_value(json_object_get(o, key));
    if (!s)
        fail_msg("%s is missing", key);
    return s;
}

static int64_t number_of(const json_t *o, const char *key)
{
    const json_t *n = json_object_get(o, key);
    if (!json_is_integer(n))
        fail_msg("%s is missing", key);
    return json_integer_value(n);
}

/* The first group in the status. *ret_all is to be given back. */
static json_t *group_status(struct rr *rr, json_t **ret_all)
{
    *ret_all = parsed(rr_status(rr));
    json_t *g = json_array_get(json_object_get(*ret_all, "groups"), 0);
    assert_non_null(g);
    return g;
}

/* ---- admission ---- */

TEST(pending_connections_must_send_hello_first)
{
    struct rr *rr = rr_begin(1);
    static const enum msg_type types[] = {MSG_STATUS, MSG_QUERY, MSG_RELEASE};
    for (unsigned i = 0; i < ARRAY_LEN(types); i++) {
        struct rr_probe *p = rr_connect(rr);
        rr_say(p, (struct msg){.type = types[i]});
        rr_refused(p, "replica-1: the first message must be HELLO");
    }
    struct rr_probe *p = rr_connect(rr);
    rr_say(p, (struct msg){.type = MSG_HELLO,
                           .u.hello = {.version = WIRE_VERSION + 1,
                                       .role = ROLE_FRONTEND,
                                       .cluster = rr->cluster}});
    rr_refused(p, "the protocol versions differ");
    for (enum node_role role = ROLE_FRONTEND; role <= ROLE_REPLICA; role++) {
        p = rr_connect(rr);
        rr_say(p, (struct msg){.type = MSG_HELLO,
                               .ballot.counter = HELLO_CHAINS,
                               .u.hello = {.version = WIRE_VERSION,
                                           .level_max = LEVEL_MAX,
                                           .role = role,
                                           .cluster = {{9}}}});
        rr_refused(p, "it belongs to another cluster");
    }
    assert_int_equal(rr->replica->server.n_refused, 6);
    rr_free(rr);
}

/* An operator of another cluster sees what is there, and can change nothing. */
TEST(a_tool_of_another_cluster_gets_the_status_only)
{
    struct rr *rr = rr_begin(2);
    struct rr_probe *p = rr_connect(rr);
    rr_say(p, (struct msg){.type = MSG_HELLO,
                           .ballot.counter = HELLO_CHAINS,
                           .u.hello = {.version = WIRE_VERSION,
                                       .level_max = LEVEL_MAX,
                                       .role = ROLE_TOOL,
                                       .cluster = {{9}}}});
    assert_true(uuid_equal(&rr_take(p, MSG_HELLO)->m.u.hello.cluster, &rr->cluster));
    rr_say(p, (struct msg){.type = MSG_STATUS, .cookie = 7});
    json_t *o = parsed(rr_take(p, MSG_STATUS_REPLY)->json);
    p->got[p->next - 1].json = NULL;
    assert_string_equal(string_of(o, "name"), "replica-1");
    json_decref(o);
    struct membership members = {.n_voters = 1};
    struct msg create = {.type = MSG_CREATE,
                         .u.create = {.size_blocks = 8, .membership = &members}};
    members.voter[0] = rr->member[0];
    rr_say(p, create);
    rr_refused(p, "it belongs to another cluster");
    assert_null(rr_group(rr));
    rr_free(rr);
}

TEST(messages_for_another_disk_or_role_end_the_connection)
{
    struct rr *rr = rr_begin(3);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_say(p, (struct msg){.type = MSG_QUERY, .target = {{4}}});
    rr_refused(p, "meant for another identity");
    p = rr_greet(rr, ROLE_FRONTEND);
    rr_create(rr, p);
    rr_say(p, (struct msg){.type = MSG_CREATED});
    rr_refused(p, "a replica does not accept");

    /* A group that is not here is never answered as an empty log. */
    static const enum msg_type types[] = {MSG_QUERY, MSG_PREPARE, MSG_OPEN,
                                          MSG_BEAT,  MSG_FETCH,   MSG_CATCHUP};
    for (unsigned i = 0; i < ARRAY_LEN(types); i++) {
        p = rr_greet(rr, types[i] == MSG_CATCHUP ? ROLE_REPLICA : ROLE_FRONTEND);
        rr_say(p, (struct msg){
                      .type = types[i], .group = 77, .cookie = 100 + i, .ballot = rr_ballot(3)});
        struct rr_got *g = rr_take(p, MSG_NACK);
        assert_int_equal(g->m.cookie, 100 + i);
        assert_int_equal(g->m.group, 77);
        assert_int_equal(g->m.u.holder.unknown, 1);
    }
    rr_free(rr);
}

/* ---- groups ---- */

static int create_error(struct rr_probe *p, uint64_t group, uint64_t blocks,
                        const struct membership *m)
{
    rr_say(p, (struct msg){.type = MSG_CREATE,
                           .group = group,
                           .cookie = group,
                           .u.create = {.size_blocks = blocks, .membership = m}});
    struct rr_got *g = rr_take(p, MSG_CREATED);
    assert_int_equal(g->m.group, group);
    return g->m.u.created.error;
}

TEST(groups_are_created_once_and_stay)
{
    struct rr *rr = rr_begin(5);
    struct rr_probe *p = rr_greet(rr, ROLE_MANAGER);
    struct membership m = {.n_voters = RR_REPLICAS};
    for (unsigned i = 0; i < RR_REPLICAS; i++)
        m.voter[i] = rr->member[RR_REPLICAS - 1 - i]; /* in any order */
    assert_int_equal(create_error(p, RR_GROUP, RR_BLOCKS, &m), 0);
    assert_int_equal(create_error(p, RR_GROUP, RR_BLOCKS, &m),
                     0); /* the answer was lost, the tool asks again */
    assert_int_equal(create_error(p, RR_GROUP, RR_BLOCKS + 1, &m), EEXIST);
    struct membership two = m;
    two.n_voters = 2;
    memset(&two.voter[2], 0, sizeof two.voter[2]);
    assert_int_equal(create_error(p, RR_GROUP, RR_BLOCKS, &two), EEXIST);
    struct membership other = m;
    other.voter[0].b[3] ^= 1;
    assert_int_equal(create_error(p, RR_GROUP, RR_BLOCKS, &other), EEXIST);
    assert_int_equal(create_error(p, 6, GROUP_BLOCKS_MAX + 1, &m), EINVAL);
    struct membership without = {.n_voters = 1, .voter[0] = {{8}}};
    assert_int_equal(create_error(p, 6, RR_BLOCKS, &without), EPERM);

    /* The group is durable when the answer arrives. */
    rr_crash(rr, SIM_POWER);
    rr_start_ok(rr);
    assert_non_null(rr_group(rr));
    assert_int_equal(rr_group(rr)->acceptor.size_blocks, RR_BLOCKS);
    p = rr_greet(rr, ROLE_MANAGER);
    assert_int_equal(create_error(p, RR_GROUP, RR_BLOCKS, &m), 0);
    assert_int_equal(create_error(p, RR_GROUP, RR_BLOCKS + 1, &m), EEXIST);
    for (uint64_t group = 100; group < 100 + RR_GROUPS - 1; group++)
        assert_int_equal(create_error(p, group, RR_BLOCKS, &m), 0);
    assert_int_equal(create_error(p, 999, RR_BLOCKS, &m), ENOSPC);
    json_t *o = parsed(rr_status(rr)); /* all of them fit a status */
    assert_int_equal(json_array_size(json_object_get(o, "groups")), RR_GROUPS);
    json_decref(o);
    rr_free(rr);
}

/* It joins a group that was resized: the others were created with another size
 * (docs/internals/resize.md). */
TEST(a_learners_membership_says_the_size)
{
    struct rr *rr = rr_begin(5);
    struct rr_probe *p = rr_greet(rr, ROLE_MANAGER);
    struct membership m = {.slot = 70,
                           .n_voters = 1,
                           .n_learners = 1,
                           .voter = {rr->member[1]},
                           .learner = {rr->member[0]}};
    assert_int_equal(create_error(p, RR_GROUP, RR_BLOCKS, &m), 0);
    assert_int_equal(rr_group(rr)->acceptor.committed.size_blocks, RR_BLOCKS);
    rr_crash(rr, SIM_POWER);
    rr_start_ok(rr);
    assert_int_equal(rr_group(rr)->acceptor.committed.size_blocks, RR_BLOCKS);
    rr_free(rr);
}

/* ---- status ---- */

TEST(the_status_says_who_holds_the_volume_and_how_far_it_is)
{
    struct rr *rr = rr_begin(6);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_create(rr, p);
    json_t *all, *g = group_status(rr, &all);
    assert_string_equal(string_of(all, "role"), "replica");
    assert_string_equal(string_of(all, "state"), "up");
    assert_string_equal(string_of(all, "identity"), "d1d1d1d1-d1d1-d1d1-d1d1-d1d1d1d1d1d1");
    assert_string_equal(string_of(all, "cluster"), "c1c1c1c1-c1c1-c1c1-c1c1-c1c1c1c1c1c1");
    assert_int_equal(number_of(all, "pid"), 4711);
    assert_int_equal(number_of(g, "group"), RR_GROUP);
    assert_int_equal(number_of(g, "size_bytes"), RR_BLOCKS * BLOCK_SIZE);
    assert_string_equal(string_of(g, "state"), "up to date");
    assert_true(json_is_null(json_object_get(g, "holder")));
    assert_false(json_is_true(json_object_get(g, "in_stream")));
    json_t *voters = json_object_get(g, "voters");
    assert_int_equal(json_array_size(voters), 3);
    assert_string_equal(json_string_value(json_array_get(voters, 1)),
                        "d2d2d2d2-d2d2-d2d2-d2d2-d2d2d2d2d201");
    assert_int_equal(json_array_size(json_object_get(g, "learners")), 0);
    json_decref(all);

    rr_prepare(p, 3, 900 * NS_PER_MS);
    rr_open(p, 3, (struct log_pos){0});
    for (uint64_t slot = 1; slot <= 4; slot++)
        rr_accept(p, 3, rr_entry(rr, slot, 3, 10 * slot, 2, (uint8_t)slot), slot > 3 ? 2 : 0);
    rr_accepted(p, 4);
    rr_applied(rr, 2);
    g = group_status(rr, &all);
    json_t *holder = json_object_get(g, "holder");
    assert_string_equal(string_of(holder, "name"), "frontend-1");
    assert_true(number_of(holder, "remaining_ms") > 0 && number_of(holder, "remaining_ms") <= 900);
    assert_int_equal(number_of(g, "promised_round"), 3);
    assert_int_equal(number_of(g, "commit"), 2);
    assert_int_equal(number_of(g, "applied"), 2);
    assert_int_equal(number_of(g, "last"), 4);
    assert_int_equal(number_of(g, "durable"), 4);
    assert_true(json_is_true(json_object_get(g, "in_stream")));
    assert_int_equal(number_of(json_object_get(all, "counters"), "accepts"), 4);
    assert_true(number_of(json_object_get(json_object_get(all, "store"), "wal"), "bytes") >=
                8 * BLOCK_SIZE);
    json_decref(all);

    rr_run(rr, 2 * NS_PER_S); /* nobody renewed the lease */
    g = group_status(rr, &all);
    assert_true(json_is_null(json_object_get(g, "holder")));
    json_decref(all);

    /* The group has chosen more entries, and no peer can supply them. */
    wire_peer_close(&p->peer);
    rr_run(rr, NS_PER_S);
    struct rr_probe *q = rr_greet(rr, ROLE_FRONTEND);
    rr_beat(q, 3, 9);
    rr_take(q, MSG_BEAT_ACK);
    g = group_status(rr, &all);
    assert_string_equal(string_of(g, "state"), "behind");
    assert_int_equal(number_of(g, "behind_slots"), 5);
    json_decref(all);
    rr_free(rr);
}

/* ---- reads ---- */

static void say_read(struct rr_probe *p, uint64_t counter, uint64_t cookie, uint64_t block,
                     uint32_t n, uint64_t watermark)
{
    rr_say(p, (struct msg){.type = MSG_READ,
                           .cookie = cookie,
                           .ballot = rr_ballot(counter),
                           .u.read = {.block = block, .nblocks = n, .watermark = watermark}});
}

static struct rr_got *take_data(struct rr_probe *p, uint64_t cookie, enum data_status status)
{
    struct rr_got *g = rr_take(p, MSG_DATA);
    assert_int_equal(g->m.cookie, cookie);
    assert_int_equal(g->m.u.data.status, status);
    return g;
}

/* Three writes, all committed, under counter 3: blocks 10..11 are 1, 12..13 zero, 14 is 2, 15 is 3.
 */
static struct rr_probe *written(struct rr *rr)
{
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_create_stream(p, 3, 30 * NS_PER_S);
    rr_accept(p, 3, rr_entry(rr, 1, 3, 10, 2, 1), 0);
    rr_accept(p, 3, rr_entry(rr, 2, 3, 14, 1, 2), 1);
    rr_accept(p, 3, rr_entry(rr, 3, 3, 15, 1, 3), 2);
    rr_beat(p, 3, 3);
    rr_applied(rr, 3);
    return p;
}

/* The volume may have grown without this replica's knowledge. Only the sender of a request checks
 * the size (docs/internals/resize.md S1, S2). */
TEST(a_replica_accepts_blocks_beyond_the_volume_size)
{
    static const uint64_t block[] = {RR_BLOCKS - 1, 3 * RR_BLOCKS, GROUP_BLOCKS_MAX - 2};
    struct rr *rr = rr_begin(4);
    struct rr_probe *p = rr_greet(rr, ROLE_FRONTEND);
    rr_create(rr, p);
    p = rr_greet(rr, ROLE_FRONTEND);
    rr_prepare(p, 9, 0);
    rr_open(p, 9, (struct log_pos){0});
    for (unsigned i = 0; i < ARRAY_LEN(block); i++) {
        rr_accept(p, 9, rr_entry(rr, i + 1, 9, block[i], 2, (uint8_t)(i + 1)), i);
        assert_int_equal(rr_take(p, MSG_ACCEPTED)->m.u.accepted.through, i + 1);
    }
    for (unsigned i = 0; i < ARRAY_LEN(block); i++) {
        say_read(p, 9, 70 + i, block[i], 2, ARRAY_LEN(block));
        assert_int_equal(rr_take(p, MSG_DATA)->data[BLOCK_SIZE], i + 1);
    }
    rr_free(rr);
}

TEST(reads_return_the_blocks_with_their_checksums)
{
    struct rr *rr = rr_begin(7);
    struct rr_probe *p = written(rr);
    say_read(p, 3, 50, 10, 6, 3);
    struct rr_got *g = take_data(p, 50, DATA_OK);
    assert_int_equal(g->m.u.data.applied, 3);
    assert_int_equal(g->zero[0], 0xc); /* two zero blocks are not sent */
    assert_int_equal(g->data_len, 4 * BLOCK_SIZE);
    static const uint8_t fill[] = {1, 1, 2, 3};
    static const unsigned at[] = {0, 1, 4, 5};
    for (unsigned i = 0; i < 4; i++) {
        assert_int_equal(g->data[i * BLOCK_SIZE], fill[i]);
        assert_int_equal(g->data[(i + 1) * BLOCK_SIZE - 1], fill[i]);
        assert_int_equal(g->crc[at[i]], crc32c(g->data + (size_t)i * BLOCK_SIZE, BLOCK_SIZE));
    }
    rr_free(rr);
}

static void say_block_status(struct rr_probe *p, uint64_t counter, uint64_t cookie, uint64_t block,
                             uint32_t n, uint64_t watermark)
{
    rr_say(p, (struct msg){
                  .type = MSG_BLOCK_STATUS,
                  .cookie = cookie,
                  .ballot = rr_ballot(counter),
                  .u.read = {.block = block, .nblocks = n, .most = 5, .watermark = watermark}});
}

static struct rr_got *take_block_status(struct rr_probe *p, uint64_t cookie,
                                        enum data_status status)
{
    struct rr_got *g = rr_take(p, MSG_BLOCK_STATUS_REPLY);
    assert_int_equal(g->m.cookie, cookie);
    assert_int_equal(g->m.u.block_status.status, status);
    return g;
}

/* Under the same rules as a read: not below the watermark, not for a ballot that is over. */
TEST(block_status_follows_the_rules_of_reads)
{
    static const struct status_extent want[] = {
        {10, STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO},
        {2, 0},
        {2, STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO},
        {2, 0},
        {RR_BLOCKS - 16, STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO}};
    struct rr *rr = rr_begin(29);
    struct rr_probe *p = written(rr);
    say_block_status(p, 3, 60, 0, RR_BLOCKS, 3);
    struct rr_got *g = take_block_status(p, 60, DATA_OK);
    assert_int_equal(g->m.u.block_status.block, 0);
    assert_int_equal(g->m.u.block_status.applied, 3);
    assert_int_equal(g->m.u.block_status.n, ARRAY_LEN(want));
    assert_memory_equal(g->extent, want, sizeof want);
    say_block_status(p, 3, 61, 10, 1, 4); /* nobody matched that slot here */
    take_block_status(p, 61, DATA_BEHIND);
    rr_accept(p, 3, rr_entry(rr, 4, 3, 500, 1, 4), 3);
    say_block_status(p, 3, 62, 500, 1, 4); /* comes in before it is applied */
    g = take_block_status(p, 62, DATA_OK);
    assert_int_equal(g->extent[0].flags, 0);
    assert_true(g->m.u.block_status.applied >= 4);
    say_block_status(p, 2, 63, 10, 1, 1);
    rr_take(p, MSG_NACK);
    rr_free(rr);
}

TEST(caching_answers_without_data)
{
    struct rr *rr = rr_begin(30);
    struct rr_probe *p = written(rr);
    rr_say(p, (struct msg){.type = MSG_CACHE,
                           .cookie = 70,
                           .ballot = rr_ballot(3),
                           .u.read = {.block = 10, .nblocks = 200, .watermark = 3}});
    struct rr_got *g = take_data(p, 70, DATA_CACHED);
    assert_int_equal(g->m.u.data.nblocks, 200);
    assert_int_equal(g->data_len, 0);
    rr_free(rr);
}

static struct rr_got *take_blocks(struct rr_probe *p, uint64_t cookie, enum source_status status)
{
    struct rr_got *g = rr_take(p, MSG_BLOCKS_REPLY);
    assert_int_equal(g->m.cookie, cookie);
    assert_int_equal(g->m.u.blocks_reply.status, status);
    return g;
}

/*
 * Requests between replicas need no ballot and no lease, because blocks are used only as of the
 * slot that their reply names.
 */
TEST(blocks_are_given_to_other_replicas)
{
    struct rr *rr = rr_begin(27);
    struct rr_probe *p = written(rr);
    struct rr_probe *peer = rr_greet(rr, ROLE_REPLICA);
    rr_ask_blocks(peer, 51, 10, 6, (struct log_pos){.slot = 2, .e = rr_ballot(3)});
    struct rr_got *g = take_blocks(peer, 51, SOURCE_OK);
    assert_int_equal(g->m.u.blocks_reply.at.slot, 3);
    assert_true(ballot_equal(&g->m.u.blocks_reply.at.e,
                             &(struct ballot){.counter = 3, .proposer = rr_ballot(3).proposer}));
    assert_int_equal(g->zero[0], 0xc);
    assert_int_equal(g->bad[0] | g->lost[0], 0);
    assert_int_equal(g->data_len, 4 * BLOCK_SIZE);
    assert_int_equal(g->data[3 * BLOCK_SIZE], 3);
    rr_ask_blocks(peer, 52, 15, 1, (struct log_pos){.slot = 5, .e = rr_ballot(3)});
    take_blocks(peer, 52, SOURCE_BEHIND); /* it has heard of no such slot */

    /*
     * The replica has a slot in its log but does not know that it is chosen. A request that names
     * the same entry confirms that it is.
     */
    rr_accept(p, 3, rr_entry(rr, 4, 3, 15, 1, 4), 3);
    rr_accept(p, 3, rr_entry(rr, 5, 3, 15, 1, 5), 3);
    rr_take(p, MSG_ACCEPTED);
    rr_run(rr, NS_PER_S);
    rr_ask_blocks(peer, 53, 15, 1, (struct log_pos){.slot = 4, .e = rr_ballot(2)});
    take_blocks(peer, 53, SOURCE_BEHIND);
    assert_int_equal(rr_group(rr)->acceptor.commit, 3);
    rr_ask_blocks(peer, 54, 15, 1, (struct log_pos){.slot = 4, .e = rr_ballot(3)});
    assert_int_equal(take_blocks(peer, 54, SOURCE_OK)->data[0], 4);
    assert_int_equal(rr_group(rr)->acceptor.commit, 4);

    acceptor_set_needs_resync(&rr_group(rr)->acceptor, true);
    rr_ask_blocks(peer, 55, 15, 1, (struct log_pos){0});
    take_blocks(peer, 55, SOURCE_INCOMPLETE);
    rr_free(rr);
}

static bool is_reading(void *user)
{
    const struct rr *rr = user;
    list_for_each(n, &rr->replica->server.callers)
        if (container_of(n, struct connection, caller.link)->caller.reserved_bytes > 0)
            return true;
    return false;
}

TEST(a_source_that_becomes_incomplete_during_a_read_gives_no_blocks)
{
    struct rr *rr = rr_begin(27);
    written(rr);
    rr_run(rr, 60 * NS_PER_S); /* After the checkpoint, the blocks are only on the disk. */
    struct rr_probe *peer = rr_greet(rr, ROLE_REPLICA);
    rr_ask_blocks(peer, 51, 10, 6, (struct log_pos){0});
    assert_true(sim_run_until(rr->world, is_reading, rr, NS_PER_S));
    acceptor_set_needs_resync(&rr_group(rr)->acceptor, true);
    take_blocks(peer, 51, SOURCE_INCOMPLETE);
    rr_free(rr);
}

TEST(reads_wait_for_what_was_chosen_or_are_sent_elsewhere)
{
    struct rr *rr = rr_begin(8);
    struct rr_probe *p = written(rr);
    say_read(p, 3, 60, 10, 1, 4); /* slot 4 is not here */
    take_data(p, 60, DATA_BEHIND);
    say_read(p, 2, 61, 10, 1, 3);
    assert_int_equal(rr_take(p, MSG_NACK)->m.cookie, 61); /* a deposed front end's */
    say_read(p, 4, 62, 10, 1, 3); /* a ballot that this one has not heard of yet */
    take_data(p, 62, DATA_OK);

    /* Matched and known to be chosen, but its record is not durable: the read waits and then sees
     * it. */
    sim_disk_timing(rr->wal)->write_ns = (struct sim_range){50 * NS_PER_MS, 50 * NS_PER_MS};
    rr_accept(p, 3, rr_entry(rr, 4, 3, 10, 1, 9), 3);
    say_read(p, 3, 63, 10, 1, 4);
    rr_run(rr, 20 * NS_PER_MS);
    assert_int_equal(rr_group(rr)->waiting_reads->n, 1);
    assert_int_equal(take_data(p, 63, DATA_OK)->data[0], 9);

    /* A successor comes while it waits: the answer could mix its entries in. */
    rr_accept(p, 3, rr_entry(rr, 5, 3, 10, 1, 10), 4);
    say_read(p, 3, 64, 10, 1, 5);
    struct rr_probe *q = rr_greet(rr, ROLE_FRONTEND);
    rr_say(q, (struct msg){.type = MSG_OPEN,
                           .ballot = rr_ballot(7),
                           .u.open = {.at = {.slot = 5, .e = rr_ballot(3)}}});
    take_data(p, 64, DATA_BEHIND);
    rr_free(rr);
}

/* With a later position, a resync would skip the entries that the source has not applied yet. */
TEST(a_listing_names_the_applied_position)
{
    struct rr *rr = rr_begin(8);
    struct rr_probe *p = written(rr), *peer = rr_greet(rr, ROLE_REPLICA);
    sim_disk_timing(rr->wal)->write_ns = (struct sim_range){50 * NS_PER_MS, 50 * NS_PER_MS};
    rr_accept(p, 3, rr_entry(rr, 4, 3, 10, 1, 9), 4);
    rr_run(rr, 10 * NS_PER_MS);
    assert_int_equal(rr_group(rr)->acceptor.commit, 4);
    rr_say(peer, (struct msg){.type = MSG_REGIONS, .u.regions.at = {.slot = 3, .e = rr_ballot(3)}});
    assert_int_equal(rr_take(peer, MSG_REGIONS_REPLY)->m.u.regions_reply.at.slot, 3);
    rr_free(rr);
}

/* A lack of memory must not look like damage, or a client could get EIO for intact data. */
TEST(a_read_that_finds_no_memory_is_sent_elsewhere)
{
    struct rr *rr = rr_begin(31);
    struct rr_probe *p = written(rr);
    struct buf *taken[4096];
    unsigned n = 0;
    for (size_t bytes = BUF_MAX_BYTES; bytes >= BLOCK_SIZE; bytes /= 2)
        while (n < ARRAY_LEN(taken) && (taken[n] = buf_alloc(rr->r->arena, bytes)))
            n++;
    assert_true(n < ARRAY_LEN(taken));
    say_read(p, 3, 60, 10, 1, 3);
    take_data(p, 60, DATA_BEHIND);
    while (n > 0)
        buf_unref(taken[--n]);
    say_read(p, 3, 61, 10, 1, 3);
    take_data(p, 61, DATA_OK);
    rr_free(rr);
}

/* Returns a replica with a small WAL and an open stream. Each write of a checkpoint takes `ns`. */
static struct rr *with_slow_checkpoints(uint64_t seed, uint64_t ns, struct rr_probe **ret_p)
{
    struct rr *rr = rr_new(seed);
    rr->wal_bytes = 4u << 20;
    rr_start_ok(rr);
    *ret_p = rr_greet(rr, ROLE_FRONTEND);
    rr_create_stream(*ret_p, 3, NS_PER_S);
    sim_disk_timing(rr->meta)->write_ns = (struct sim_range){ns, ns};
    return rr;
}

/*
 * No checkpoint ends, so the log fills. Only entries wait in the backlog. Other messages on their
 * connection do not wait, and neither does a takeover with its entries from the previous session.
 */
TEST(a_full_log_delays_only_entries)
{
    struct rr_probe *p;
    struct rr *rr = with_slow_checkpoints(16, 1000 * NS_PER_S, &p);
    uint64_t slot = 0;
    struct rr_probe *other = rr_greet(rr, ROLE_FRONTEND); /* another volume's */
    other->group = RR_GROUP + 1;
    rr_create_stream(other, 3, 600 * NS_PER_S);
    rr_accept(other, 3, rr_entry(rr, 1, 3, 0, 1, 77), 0);
    while (rr->replica->backlogs->bytes < 256u << 10) {
        slot++;
        rr_accept(p, 3, rr_entry(rr, slot, 3, slot % 8 * 64, 4, (uint8_t)slot), slot - 1);
        rr_beat(p, 3, slot - 1);
        rr_run(rr, 10 * NS_PER_MS);
        assert_true(slot < 1000);
    }
    assert_true(!store_has_room(rr->replica->store));
    uint64_t applied = store_applied(rr->replica->store, RR_GROUP),
             backlogged = rr_group(rr)->acceptor.match + 1;
    assert_true(applied > 4 && backlogged < slot);
    say_read(p, 3, 70, applied % 8 * 64, 1, applied);
    assert_int_equal(take_data(p, 70, DATA_OK)->data[0], (uint8_t)applied);

    /*
     * The replica ends the stream of a front end that ignores its window. The other volume has its
     * lease and its reads.
     */
    for (uint64_t i = 1; rr_group(rr)->streaming; i++) {
        rr_accept(p, 3, rr_entry(rr, slot + i, 3, 0, 256, 1), slot);
        rr_run(rr, 10 * NS_PER_MS);
        assert_true(i < 100);
    }
    rr_beat(other, 3, 1);
    assert_true(rr_take(other, MSG_BEAT_ACK)->m.u.beat_ack.commit == 1);
    say_read(other, 3, 71, 0, 1, 1);
    assert_int_equal(take_data(other, 71, DATA_OK)->data[0], 77);
    rr_accept(other, 3, rr_entry(rr, 2, 3, 0, 1, 78), 1); /* in the backlog: */
    rr_beat(other, 3, 1);
    rr_take(other, MSG_BEAT_ACK);
    assert_in_range(rr->replica->backlogs->bytes, BLOCK_SIZE, 2 * BLOCK_SIZE);

    /* After a takeover, the backlog of the first front end is useless. */
    rr_run(rr, 2 * NS_PER_S);
    struct rr_probe *q = rr_greet(rr, ROLE_FRONTEND);
    rr_prepare(q, 5, NS_PER_S);
    rr_open(q, 5, (struct log_pos){.slot = backlogged - 1, .e = rr_ballot(3)});
    rr_accept(q, 5, rr_entry(rr, backlogged, 3, 0, 1, 77), backlogged - 1);
    backlogged++;
    rr_accept(q, 5, rr_bare_entry(rr, backlogged, 5, ENTRY_SESSION, 0), 0);
    rr_accepted(q, backlogged);
    assert_false(store_has_room(rr->replica->store));
    for (slot = backlogged + 1; slot < backlogged + 6; slot++)
        rr_accept(q, 5, rr_entry(rr, slot, 5, slot % 8 * 64, 4, (uint8_t)(100 + slot)), slot - 1);
    rr_run(rr, NS_PER_S);
    assert_int_equal(rr_group(rr)->acceptor.match, backlogged);
    rr_crash(rr, SIM_KILL); /* the disk would keep it for too long */
    rr_free(rr);
}

/* No checkpoint can free a log that is full of uncommitted entries. The successor's recovered
 * entries and its session entry are still accepted, and their commit makes room. */
TEST(a_successor_frees_the_log)
{
    struct rr_probe *p;
    struct rr *rr = with_slow_checkpoints(33, NS_PER_MS, &p);
    uint64_t slot = 0;
    while (rr->replica->backlogs->bytes == 0) {
        slot++;
        rr_accept(p, 3, rr_entry(rr, slot, 3, slot % 8 * 64, 4, (uint8_t)slot), 0);
        rr_run(rr, 10 * NS_PER_MS);
        if (rr->replica->backlogs->bytes > 0) /* A checkpoint may pack the entries more tightly. */
            rr_run(rr, 60 * NS_PER_S);
        assert_true(slot < 1000);
    }
    wire_peer_close(&p->peer);
    rr_run(rr, 60 * NS_PER_S);
    assert_false(store_has_room(rr->replica->store));
    struct rr_probe *q = rr_greet(rr, ROLE_FRONTEND);
    rr_prepare(q, 5, NS_PER_S);
    rr_open(q, 5, (struct log_pos){.slot = slot - 1, .e = rr_ballot(3)});
    rr_accept(q, 5, rr_entry(rr, slot, 3, 0, 4, 77), 0);
    rr_accept(q, 5, rr_bare_entry(rr, ++slot, 5, ENTRY_SESSION, 0), 0);
    rr_accepted(q, slot);
    for (unsigned i = 0; i < 100; i++) {
        rr_beat(q, 5, slot);
        slot++;
        rr_accept(q, 5, rr_entry(rr, slot, 5, slot % 8 * 64, 64, (uint8_t)slot), slot - 1);
        rr_accepted(q, slot);
    }
    rr_free(rr);
}

/* Repeated PREPAREs are refused before their promises use up the reserve of the WAL. */
TEST(starts_that_fail_do_not_fill_the_log)
{
    struct rr_probe *p;
    struct rr *rr = with_slow_checkpoints(32, 1000 * NS_PER_S, &p);
    uint64_t counter = 4;
    rr_run(rr, 2 * NS_PER_S); /* the lease */
    for (; rr->replica->server.n_refused == 0; counter++) {
        rr_say(p, (struct msg){.type = MSG_PREPARE, .ballot = rr_ballot(counter)});
        rr_run(rr, 10 * NS_PER_MS);
        assert_true(counter < 5000);
    }
    assert_true(counter > 500 && rr_take(p, MSG_NACK)->m.u.holder.full);
    assert_int_equal(rr_group(rr)->acceptor.promised.counter, counter - 2);
    rr_crash(rr, SIM_KILL);
    sim_disk_timing(rr->meta)->write_ns = (struct sim_range){NS_PER_MS, NS_PER_MS};
    rr_start_ok(rr);
    rr_run(rr, 20 * NS_PER_S);
    p = rr_greet(rr, ROLE_FRONTEND);
    rr_prepare(p, counter, NS_PER_S);
    rr_free(rr);
}

/* The log is full of chosen entries, and only entries in the backlog say that they are chosen. */
TEST(commit_numbers_in_the_backlog_make_room)
{
    struct rr_probe *p;
    struct rr *rr = with_slow_checkpoints(33, NS_PER_MS, &p);
    uint64_t slot = 0;
    while (rr->replica->backlogs->bytes == 0) {
        slot++;
        rr_accept(p, 3, rr_entry(rr, slot, 3, slot % 8 * 64, 64, (uint8_t)slot), 0);
        rr_run(rr, 10 * NS_PER_MS);
        assert_true(slot < 100);
    }
    rr_run(rr, 10 * NS_PER_S);
    assert_true(rr->replica->backlogs->bytes > 0);
    rr_accept(p, 3, rr_entry(rr, slot + 1, 3, 0, 1, 9), slot);
    while (rr_take(p, MSG_ACCEPTED)->m.u.accepted.through <= slot)
        ;
    assert_int_equal(rr->replica->backlogs->bytes, 0);
    rr_free(rr);
}

TEST(the_backlog_is_accepted_in_order_when_there_is_room)
{
    struct rr_probe *p;
    struct rr *rr = with_slow_checkpoints(17, 3 * NS_PER_S, &p);
    uint64_t slot = 0;
    for (bool backlogged = false; !backlogged || slot % 20;
         backlogged |= rr->replica->backlogs->bytes > 0) {
        slot++;
        rr_accept(p, 3, rr_entry(rr, slot, 3, slot % 8 * 64, 64, (uint8_t)slot), slot - 1);
        rr_run(rr, 10 * NS_PER_MS);
        assert_true(slot < 100);
    }
    rr_beat(p, 3, slot);
    for (unsigned i = 0; i < 100 && rr->replica->backlogs->bytes > 0; i++) {
        rr_run(rr, NS_PER_S);
        rr_beat(p, 3, slot);
    }
    assert_int_equal(rr->replica->backlogs->bytes, 0);
    rr_applied(rr, slot);
    for (uint64_t k = slot - 7; k <= slot; k++) {
        say_read(p, 3, 100 + k, k % 8 * 64, 1, slot);
        assert_int_equal(take_data(p, 100 + k, DATA_OK)->data[0], (uint8_t)k);
    }
    rr_free(rr);
}

/* Reads whose connection or replica goes before they are answered leave nothing behind (rr_free
 * looks). */
TEST(unanswered_reads_are_forgotten)
{
    struct rr *rr = rr_begin(9);
    struct rr_probe *p = written(rr);
    sim_disk_timing(rr->wal)->write_ns = (struct sim_range){500 * NS_PER_MS, 500 * NS_PER_MS};
    rr_accept(p, 3, rr_entry(rr, 4, 3, 10, 1, 9), 3);
    for (uint64_t i = 0; i < 5; i++)
        say_read(p, 3, 70 + i, 10, 1, 4);
    rr_run(rr, 20 * NS_PER_MS);
    assert_int_equal(rr_group(rr)->waiting_reads->n, 5);
    wire_peer_close(&p->peer);
    rr_run(rr, 2 * NS_PER_S);
    assert_int_equal(rr_group(rr)->waiting_reads->n, 0);
    p = rr_greet(rr, ROLE_FRONTEND);
    rr_open(p, 3, (struct log_pos){.slot = 4, .e = rr_ballot(3)});
    rr_accept(p, 3, rr_entry(rr, 5, 3, 10, 1, 9), 4);
    say_read(p, 3, 80, 10, 1, 5);
    rr_run(rr, 20 * NS_PER_MS);
    assert_int_equal(rr_group(rr)->waiting_reads->n, 1);
    rr_crash(rr, SIM_KILL);
    rr_start_ok(rr);
    rr_free(rr);
}

TEST(fetch_gives_the_entry_that_was_named_only)
{
    struct rr *rr = rr_begin(10);
    struct rr_probe *p = written(rr);
    static const struct {
        uint64_t slot, counter;
        bool found;
    } asked[] = {{2, 3, true}, {2, 2, false}, {4, 3, false}, {0, 0, false}};
    for (unsigned i = 0; i < ARRAY_LEN(asked); i++) {
        struct log_pos at = {.slot = asked[i].slot, .e = rr_ballot(asked[i].counter)};
        rr_say(p,
               (struct msg){
                   .type = MSG_FETCH, .cookie = i, .ballot = rr_ballot(3), .u.fetch = {.at = at}});
        struct rr_got *g = rr_take(p, MSG_VALUE);
        assert_int_equal(g->m.cookie, i);
        assert_int_equal(g->m.u.value.found, asked[i].found);
        assert_int_equal(g->entry != NULL, asked[i].found);
        if (g->entry)
            assert_int_equal(entry_block_data(g->entry, 0)[0], 2);
    }
    rr_free(rr);
}

/* ---- life ---- */

TEST(a_replica_that_cannot_start_reports_the_reason)
{
    struct rr *rr = rr_new(11);
    rr->listen = "no address";
    assert_int_equal(rr_start(rr), -EINVAL);
    assert_non_null(strstr(rr->why, "cannot listen on no address"));
    rr_crash(rr, SIM_KILL);
    rr_source(rr, 1, NULL);
    rr->listen = "r2:7000";
    assert_int_equal(rr_start(rr), -EADDRINUSE);
    assert_non_null(strstr(rr->why, "in use by another process"));
    rr_free(rr);
}

TEST(a_failed_log_ends_the_process_before_anything_is_answered)
{
    struct rr *rr = rr_begin(12);
    struct rr_probe *p = written(rr);
    sim_disk_fail(rr->wal, SIM_WRITE, 0, UINT32_MAX, EIO);
    unsigned answers = p->n_got;
    rr_accept(p, 3, rr_entry(rr, 4, 3, 10, 1, 9), 3);
    rr_run(rr, 5 * NS_PER_S);
    assert_int_equal(rr->fatal, -EIO);
    for (unsigned i = answers; i < p->n_got; i++)
        assert_false(p->got[i].m.type == MSG_ACCEPTED && p->got[i].m.u.accepted.through >= 4);
    rr_free(rr);
}

/* ---- a failed replica ---- */

TEST(a_failed_replica_only_reports_its_failure)
{
    struct rr *rr = rr_new(13);
    struct superblock sb = {
        .cluster = rr->cluster, .identity = rr->disk[0].identity, .name = "replica-1"};
    struct sim_reactor *sim = sim_reactor_new(rr->world, "r1", 16u << 20);
    struct replica_options options = {
        .book = rr->book, .superblock = &sb, .listen_address = "not an address", .pid = 4712};
    assert_int_equal(replica_open_failed(sim_reactor_io(sim), &options, true, "the disk is gone"),
                     -EINVAL);
    options.listen_address = rr->disk[0].address;
    assert_int_equal(
        replica_open_failed(sim_reactor_io(sim), &options, false, "writing the log failed"), 0);

    struct rr_probe *manager = rr_greet(rr, ROLE_MANAGER);
    rr_run(rr, 60 * NS_PER_S);
    rr_say(manager,
           (struct msg){.type = MSG_INVENTORY, .u.inventory = &(struct inventory_request){0}});
    assert_int_equal(rr_take(manager, MSG_INVENTORY_REPLY)->m.u.inventory_reply->shard.flags,
                     SHARD_HAS_PROBLEM | SHARD_STORAGE_LOST);

    json_t *o = parsed(rr_status(rr));
    assert_string_equal(string_of(o, "state"), "failed");
    assert_string_equal(string_of(o, "reason"), "writing the log failed");
    assert_true(json_is_false(json_object_get(o, "state_lost")));
    assert_string_equal(string_of(o, "name"), "replica-1");
    assert_string_equal(string_of(o, "role"), "replica");
    assert_string_equal(string_of(o, "identity"), "d1d1d1d1-d1d1-d1d1-d1d1-d1d1d1d1d1d1");
    assert_int_equal(number_of(o, "pid"), 4712);
    assert_int_equal(json_array_size(json_object_get(o, "groups")), 0);
    json_decref(o);

    struct rr_probe *pending = rr_connect(rr);
    rr_say(pending, (struct msg){.type = MSG_STATUS});
    rr_refused(pending, "the first message must be HELLO");
    /* A front end hears why, and is never answered as by an empty log. */
    for (enum node_role role = ROLE_FRONTEND; role <= ROLE_REPLICA; role++) {
        struct rr_probe *p = rr_connect(rr);
        rr_say(p, (struct msg){.type = MSG_HELLO,
                               .ballot.counter = HELLO_CHAINS,
                               .u.hello = {.version = WIRE_VERSION,
                                           .level_max = LEVEL_MAX,
                                           .role = role,
                                           .cluster = rr->cluster}});
        rr_refused(p, "replica-1 has failed: writing the log failed");
    }
    static const enum msg_type types[] = {MSG_QUERY, MSG_PREPARE, MSG_CREATE, MSG_READ,
                                          MSG_CATCHUP};
    for (unsigned i = 0; i < ARRAY_LEN(types); i++) {
        struct rr_probe *p = rr_greet(rr, ROLE_TOOL);
        struct msg m = {.type = types[i],
                        .ballot = rr_ballot(1),
                        .u.create.membership =
                            &(struct membership){.n_voters = 1, .voter[0] = {{1}}}};
        if (types[i] == MSG_CREATE)
            m.u.create.size_blocks = 8;
        else
            memset(&m.u, 0, sizeof m.u);
        if (types[i] == MSG_READ)
            m.u.read.nblocks = 1;
        rr_say(p, m);
        rr_refused(p, "has failed");
    }
    rr_free(rr);
}
