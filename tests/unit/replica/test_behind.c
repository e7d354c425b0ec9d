/* SPDX-License-Identifier: Apache-2.0 */
/* The replica d3 is behind all logs, and gets the changed blocks from its peers. */
#include "replica/resync/fill.h"
#include "tests/lib/replica/scenario.h"

#define WRAP_BLOCKS 8u /* write_until_logs_wrap() changes so many. */
#define MISSED_BLOCKS (200u + WRAP_BLOCKS)

EACH_TEST(WITH(scenario_setup, rig_teardown));

static unsigned sent_blocks, most_blocks;

static void count_blocks(struct msg *m)
{
    sent_blocks += m->u.blocks_reply.payload_len / BLOCK_SIZE;
    most_blocks = (unsigned)max_u64(most_blocks, m->u.blocks_reply.payload_len / BLOCK_SIZE);
}

static void wrap_logs(void)
{
    write_until_logs_wrap("db");
    pass_s(5);
    sent_blocks = most_blocks = 0;
    tamper(PEERS, "d3", MSG_BLOCKS_REPLY, count_blocks);
}

/* d3 misses the first 100 blocks of chunks 1 and 3. Earlier blocks are written later. */
static void fall_behind(void)
{
    pass_s(3);
    power_off("d3");
    for (uint64_t block = 100; block > 0; block -= 10) {
        write_data(CHUNK + (block - 10) * BLOCK_SIZE, 10 * BLOCK_SIZE);
        write_data(3 * CHUNK + (block - 10) * BLOCK_SIZE, 10 * BLOCK_SIZE);
    }
    wrap_logs();
}

TEST(only_changed_blocks_are_fetched_and_they_are_durable)
{
    write_data(0, 5 * CHUNK);
    fall_behind();
    const unsigned *listings = count_messages("d3", PEERS, MSG_REGIONS);
    const unsigned *deltas = count_messages("d3", PEERS, MSG_CHUNKS);
    const unsigned *exchanges = count_messages("d3", PEERS, MSG_BLOCKS);
    power_off("fe1");
    start("d3");
    expect_complete_copy();
    assert_int_equal(sent_blocks, MISSED_BLOCKS);
    assert_true(*listings == 1 && *deltas == 1);
    assert_in_range(*exchanges, 3, 6); /* At most two for each chunk. */
    struct store_resync_state st;
    store_resync_state(daemon_named("d3")->machine->replica->store, db, &st);
    assert_int_equal(st.resynced_bytes, MISSED_BLOCKS * BLOCK_SIZE);
    assert_int_equal(st.unchanged_bytes, 5 * CHUNK - st.resynced_bytes);
    power_off("d1 d2 d3");
    start("d3");
    expect_complete_copy();
}

/* An exchange that reserved a whole chunk would let only one chunk into the overlay. */
TEST(sparse_chunks_are_fetched_in_parallel_from_both_peers)
{
    power_off("d3");
    for (uint64_t chunk = 1; chunk < 16; chunk++)
        write_data(chunk * CHUNK, BLOCK_SIZE);
    wrap_logs();
    power_off("fe1");
    const unsigned *of_d1 = hold("d3", "d1", MSG_BLOCKS), *of_d2 = hold("d3", "d2", MSG_BLOCKS);
    start("d3");
    pass_s(3);
    assert_true(*of_d1 >= 2 && *of_d2 >= 2);
    release_messages();
    expect_complete_copy();
    assert_int_equal(*of_d1 + *of_d2, 16);
}

TEST(a_gentle_pace_limits_the_requests_of_all_resyncs_together)
{
    static const char *const names[] = {"a", "b", "c", "d", "e", "f"};
    for (unsigned i = 0; i < ARRAY_LEN(names); i++)
        ask("POST /v1/volumes {'name':'%s','size_bytes':4194304}", names[i]);
    pass_s(3);
    power_off("d3");
    for (unsigned i = 0; i < ARRAY_LEN(names); i++) {
        connect_client("fe1", names[i]);
        write_data(0, 2 * CHUNK);
    }
    wrap_logs();
    power_off("fe1");
    select_messages_of(0);
    const unsigned *exchanges = hold("d3", "d1", MSG_BLOCKS);
    start("d3");
    pace_give_way(&daemon_named("d3")->machine->replica->pace, UINT64_MAX);
    cut("d3", "d2");
    await_message(exchanges);
    pass_s(3);
    assert_int_equal(*exchanges, RESYNC_GENTLE_EXCHANGES);
    release_messages();
    expect_complete_copy();
}

/* The replica restarts with a part of a chunk's new blocks. Their births are higher than those of
 * the missing blocks, so the source omits the missing blocks from its first reply. */
TEST(a_restart_neither_skips_nor_repeats_blocks)
{
    fall_behind();
    start("d3");
    await_message(count_messages(PEERS, "d3", MSG_BLOCKS_REPLY));
    drop("d3", PEERS, MSG_BLOCKS);
    pass_s(4);
    assert_in_range(sent_blocks, WRAP_BLOCKS + 1, MISSED_BLOCKS / 2);
    power_off("d3");
    release_messages();
    tamper(PEERS, "d3", MSG_BLOCKS_REPLY, count_blocks);
    start("d3");
    expect_complete_copy();
    assert_int_equal(sent_blocks, MISSED_BLOCKS);
}

TEST(the_resync_begins_again_if_the_logs_wrap_after_the_listing)
{
    fall_behind();
    start("d3");
    const unsigned *listings = hold(PEERS, "d3", MSG_REGIONS_REPLY);
    await_message(listings);
    write_until_logs_wrap("db");
    release_messages();
    expect_complete_copy();
    assert_int_equal(*listings, 2);
}

TEST(the_sources_may_advance_and_lose_their_connections)
{
    fall_behind();
    cut("fe1", "d3");
    start("d3");
    for (unsigned i = 0; i < 3; i++) {
        await_message(hold("d3", PEERS, MSG_BLOCKS));
        write_data(CHUNK + i * BLOCK_SIZE, BLOCK_SIZE);
        sim_reset(cluster->world, "d3", i % 2 ? "d1" : "d2");
        release_messages();
    }
    repair_network();
    expect_complete_copy();
}

TEST(a_damaged_block_is_taken_from_the_other_source)
{
    fall_behind();
    corrupt("d1", CHUNK);
    corrupt("d2", CHUNK + BLOCK_SIZE);
    cut("d1", "d2");
    start("d3");
    expect_complete_copy();
}

TEST(a_block_that_no_voter_has_is_lost_for_good)
{
    fall_behind();
    corrupt(PEERS, CHUNK);
    for (unsigned life = 0; life < 2; life++) {
        start("d3");
        await_complete();
        assert_int_equal(read_copy("d3", "db", CHUNK, BLOCK_SIZE), -EIO);
        assert_int_equal(read_copy("d3", "db", CHUNK + BLOCK_SIZE, 3 * CHUNK), 0);
        power_off("d3");
    }
}

static void say_incomplete(struct msg *m)
{
    refuse_blocks(m, SOURCE_INCOMPLETE);
}

/* d2 may have the block, so the damage is only recorded, and is repaired when d2 answers. */
TEST(an_unavailable_voter_neither_delays_the_resync_nor_loses_a_block)
{
    for (unsigned fault = 0; fault < 3; fault++, scenario_restart()) {
        fall_behind();
        corrupt("d1", CHUNK);
        cut("d2", fault == 0 ? "d1 d3" : "d1");
        if (fault == 1)
            drop("d3", "d2", MSG_BLOCKS);
        else
            tamper("d2", "d3", MSG_BLOCKS_REPLY, say_incomplete);
        start("d3");
        await_complete();
        assert_int_equal(read_copy("d3", "db", CHUNK, BLOCK_SIZE), -EBADMSG);
        repair_network();
        release_messages();
        pass_s(20);
        expect_complete_copy();
    }
}

TEST(one_source_is_enough_after_a_wait_for_the_other_log)
{
    fall_behind();
    power_off("d1");
    const unsigned *listings = count_messages("d3", PEERS, MSG_REGIONS);
    start("d3");
    pass_s(9);
    assert_int_equal(*listings, 0);
    expect_complete_copy();
    expect_data("db");
}
