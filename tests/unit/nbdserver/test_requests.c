/* SPDX-License-Identifier: Apache-2.0 */
/* The requests of a client at the holder, while replicas fail and return. */
#include <inttypes.h>

#include "tests/lib/nbdserver/client_rig.h"

EACH_TEST(WITH(clients_setup, clients_teardown));

TEST(writes_may_have_any_offset_and_length)
{
    static const struct {
        uint32_t offset, length;
    } cases[] = {{0, 1},       {4095, 1},     {4095, 2},           {4096, 4096},
                 {100, 4096},  {MIB - 1, 2},  {MIB - 5000, 10000}, {MIB, MIB},
                 {1, 3 * MIB}, {12293, 4091}, {DB_BYTES - 1, 1},   {DB_BYTES - 5000, 5000},
                 {512, 512},   {0, DB_BYTES}};
    static uint8_t model[DB_BYTES];
    struct nbd_client *c = enter("fe1", "db");
    expect_bytes(c, 0, DB_BYTES, 0);
    assert_true(c->bytes_received < BLOCK_SIZE); /* Unwritten ranges arrive as holes. */
    for (unsigned i = 0; i < ARRAY_LEN(cases); i++) {
        fill(c, cases[i].offset, cases[i].length, i + 1);
        memset(model + cases[i].offset, (int)i + 1, cases[i].length);
        struct request *q = send_request(c, NBD_CMD_READ, 0, DB_BYTES);
        assert_true(result_of(q) == 0 && memcmp(q->io.data, model, DB_BYTES) == 0);
    }
}

TEST(zeroing_is_exact_and_a_trim_keeps_partial_blocks)
{
    static const struct {
        struct nbd_io io;
        uint32_t first_zero, end;
    } cases[] = {
        {{NBD_CMD_WRITE_ZEROES, NBD_CMD_FLAG_NO_HOLE, 1000, .length = MIB}, 1000, MIB + 1000},
        {{NBD_CMD_WRITE_ZEROES, 0, 10, .length = 100}, 10, 110},
        {{NBD_CMD_TRIM, 0, 10, .length = 3 * BLOCK_SIZE}, BLOCK_SIZE, 3 * BLOCK_SIZE},
    };
    struct nbd_client *c = enter("fe1", "db");
    for (unsigned i = 0; i < ARRAY_LEN(cases); i++) {
        fill(c, 0, 2 * MIB, 7);
        assert_int_equal(result_of(send_io(c, cases[i].io)), 0);
        assert_int_equal(run_request(c, NBD_CMD_TRIM, 1, 4000), 0);
        expect_bytes(c, 0, cases[i].first_zero, 7);
        expect_bytes(c, cases[i].first_zero, cases[i].end - cases[i].first_zero, 0);
        expect_bytes(c, cases[i].end, 10000, 7);
    }
}

TEST(concurrent_writes_of_one_block_take_effect_in_their_order)
{
    struct nbd_client *c = enter("fe1", "db");
    send_write(c, 4000, 50, 99);
    send_write(c, 0, 3 * BLOCK_SIZE, 100);
    for (unsigned i = 0; i < 60; i++)
        send_write(c, i * 64, 64, i + 1);
    pass_s(2);
    for (unsigned i = 0; i < 64; i++)
        expect_bytes(c, i * 64, 64, i < 60 ? i + 1 : 100);
}

/* A flush covers only the writes that were answered, and those are durable. */
TEST(without_a_majority_only_a_flush_is_answered)
{
    struct nbd_client *c = enter("fe1", "db");
    cut("fe1", "d1 d2");
    pass_s(3);
    const unsigned *n_reads = count_messages("fe1", NULL, MSG_READ);
    struct request *write = send_write(c, 0, 4096, 2),
                   *read = send_request(c, NBD_CMD_READ, MIB, 1);
    assert_int_equal(run_request(c, NBD_CMD_FLUSH, 0, 0), 0);
    pass_s(5);
    assert_false(write->is_done || read->is_done || *n_reads > 0);
    repair_network();
    assert_true(result_of(write) == 0 && result_of(read) == 0);
}

TEST(the_failure_of_a_replica_delays_no_request_by_50_ms)
{
    struct nbd_client *c = enter("fe1", "db");
    for (unsigned round = 0; round < 6; round++) {
        const char disk[] = {'d', (char)('1' + round / 2), 0};
        for (unsigned i = 0; i < 100; i++) {
            struct request *write = send_write(c, i * 5000, 5000, round + 1);
            struct request *read = send_request(c, NBD_CMD_READ, i % 4 * MIB, 5000);
            sim_run_for(cluster->world, 200000);
            if (i == 20)
                (round % 2 ? power_off : suspend)(disk);
            assert_true(result_of(write) == 0 && result_of(read) == 0);
            assert_in_range(max_u64(write->took_ns, read->took_ns), 0, 50 * NS_PER_MS);
        }
        (round % 2 ? start : resume)(disk);
        pass_s(10);
    }
}

TEST(a_request_fails_after_its_own_time_limit)
{
    struct nbd_client *c = enter(local("fe1"), "db+fail-after=8"),
                      *patient = enter(local("fe1"), "db");
    cut("fe1", "d1 d2");
    struct request *waiting = send_write(patient, MIB, 4096, 1);
    struct request *whole = send_write(c, 0, 4096, 2);
    pass_s(4);
    struct request *part = send_write(c, 10, 10, 3); /* It waits for the lock of its block. */
    assert_true(result_of(whole) == NBD_EIO && result_of(part) == NBD_EIO);
    assert_in_range(part->took_ns, 8 * NS_PER_S, 9 * NS_PER_S);
    repair_network();
    assert_int_equal(result_of(waiting), 0);
    fill(c, 0, 100, 4);

    slow_writes("d1 d2", 12000); /* The replicas answer, but their disks hang. */
    whole = send_write(c, 0, 4096, 5);
    expect_bytes(c, MIB, 4096, 1);
    assert_int_equal(result_of(whole), NBD_EIO);
}

TEST(a_suspension_of_the_holder_does_not_count_against_a_time_limit)
{
    struct nbd_client *c = enter("fe1", "db+fail-after=2");
    power_off("fe2 fe3");
    struct request *write = send_write(c, 0, 4096, 2);
    await_message(count_messages("fe1", NULL, MSG_ACCEPT));
    suspend("fe1");
    pass_s(20);
    const unsigned *n_new_links = count_messages("fe1", ALL_DISKS, MSG_CHECK);
    resume("fe1");
    assert_true(result_of(write) == 0 && *n_new_links == 0);
}

TEST(the_write_of_a_client_that_has_hung_up_gets_no_slot)
{
    struct nbd_client *c = enter("fe1", "db"), *gone = enter("fe1", "db");
    send_write(gone, 5, 10, 3);
    await_message(hold("fe1", NULL, MSG_READ));
    hang_up(gone);
    pass_ms(5);
    release_messages();
    pass_s(1);
    expect_bytes(c, 0, BLOCK_SIZE, 0);
}

TEST(block_status_stays_within_the_request)
{
    struct nbd_client *c = enter("fe1", "db");
    fill(c, 2 * BLOCK_SIZE, 3 * BLOCK_SIZE, 5);
    drop("fe1", "d1 d2", MSG_BLOCK_STATUS);
    struct request *q = send_request(c, NBD_CMD_BLOCK_STATUS, BLOCK_SIZE + 10, BLOCK_SIZE - 3);
    assert_true(result_of(q) == 0 && q->io.n_extents == 2);
    assert_true(q->io.extents[0].length == BLOCK_SIZE - 10 &&
                (q->io.extents[0].status & NBD_STATE_ZERO));
    assert_true(q->io.extents[1].length == 7 && q->io.extents[1].status == 0);
}

TEST(block_status_sees_all_answered_writes)
{
    struct nbd_client *c = enter("fe1", "db");
    slow_writes("d2", 50);
    for (unsigned i = 0; i < 100; i++) {
        assert_int_equal(
            result_of(i % 2 ? send_write(c, 0, 4096, 1) : send_request(c, NBD_CMD_TRIM, 0, 4096)),
            0);
        struct request *q =
            send_io(c, (struct nbd_io){NBD_CMD_BLOCK_STATUS, NBD_CMD_FLAG_REQ_ONE, .length = MIB});
        assert_int_equal(result_of(q), 0);
        assert_int_equal(q->io.extents[0].status & NBD_STATE_ZERO, i % 2 ? 0 : NBD_STATE_ZERO);
    }
}

TEST(caching_goes_by_the_mib_and_ends_with_its_client)
{
    struct nbd_client *c = enter("fe1", "db");
    const unsigned *n_sent = count_messages("fe1", NULL, MSG_CACHE);
    assert_int_equal(run_request(c, NBD_CMD_CACHE, BLOCK_SIZE - 1, 3 * MIB), 0);
    assert_int_equal(*n_sent, 4);
    send_request(c, NBD_CMD_CACHE, 0, DB_BYTES);
    await_message(hold(NULL, "fe1", MSG_DATA));
    hang_up(c);
    pass_ms(5);
    unsigned n_before = *n_sent;
    release_messages();
    pass_s(1);
    assert_int_equal(*n_sent, n_before);
}

/* ---- damaged blocks ---- */

/* Writes the first 64 blocks of db, and takes the snapshot s. The replicas cannot repair them. */
static void write_irreparable_data(void)
{
    connect_client("fe1", "db");
    write_data(0, 64 * BLOCK_SIZE);
    assert_int_equal(transfer(NBD_CMD_TRIM, 20 * BLOCK_SIZE, NULL, BLOCK_SIZE, 3), 0);
    ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'s'}", db);
    copy_model("db", "db@s");
    cut("d1", "d2 d3");
    cut("d2", "d3");
}

TEST(each_block_comes_from_a_replica_that_has_it_intact)
{
    write_irreparable_data();
    corrupt("d1 d2", 10 * BLOCK_SIZE);
    corrupt("d2 d3", 11 * BLOCK_SIZE);
    corrupt("d1 d3", 30 * BLOCK_SIZE);
    expect_data("db");
    expect_data("db@s");
    disconnect_client();
}

TEST(a_block_that_is_damaged_everywhere_fails_until_it_is_overwritten)
{
    write_irreparable_data();
    corrupt(ALL_DISKS, BLOCK_SIZE);
    disconnect_client();
    struct nbd_client *c = enter("fe1", "db");
    assert_int_equal(run_request(c, NBD_CMD_READ, 0, MIB), NBD_EIO);
    assert_int_equal(run_request(c, NBD_CMD_CACHE, 0, MIB), NBD_EIO);
    assert_int_equal(run_request(c, NBD_CMD_READ, 0, BLOCK_SIZE), 0);
    assert_int_equal(result_of(send_write(c, BLOCK_SIZE, 100, 6)), NBD_EIO);
    fill(c, BLOCK_SIZE, BLOCK_SIZE, 6);
    assert_int_equal(run_request(c, NBD_CMD_READ, 0, MIB), 0);
    assert_int_equal(run_request(enter("fe2", "db@s"), NBD_CMD_READ, 0, MIB), NBD_EIO);
}

TEST(a_damaged_block_waits_for_the_replica_that_is_away)
{
    write_irreparable_data();
    corrupt("d1 d2", 0);
    disconnect_client();
    power_off("d3");
    struct nbd_client *c = enter("fe1", "db"), *gone = enter("fe1", "db");
    struct request *read = send_request(enter("fe2", "db@s"), NBD_CMD_READ, 0, MIB);
    for (unsigned i = 0; i < 2; i++) {
        struct request *q = send_request(enter("fe1", i ? "db+fail-after=3" : "db@s+fail-after=3"),
                                         NBD_CMD_READ, 0, MIB);
        assert_int_equal(result_of(q), NBD_EIO);
        assert_in_range(q->took_ns, 3 * NS_PER_S, 5 * NS_PER_S);
    }
    send_write(gone, 0, 100, 6);
    pass_s(1);
    struct request *whole = send_write(c, 0, BLOCK_SIZE, 7);
    pass_s(5);
    assert_false(read->is_done || whole->is_done);
    hang_up(gone); /* This releases the lock of the block. */
    assert_int_equal(result_of(whole), 0);
    start("d3");
    assert_int_equal(result_of(read), 0);
}

TEST(a_read_obeys_its_time_limit_while_all_disks_hang)
{
    struct nbd_client *c = enter("fe1", "db+fail-after=3"), *patient = enter("fe1", "db");
    fill(c, 0, BLOCK_SIZE, 1);
    hold(ALL_DISKS, "fe1", MSG_DATA); /* The replicas still renew the leases. */
    struct request *waiting = send_request(patient, NBD_CMD_READ, 0, BLOCK_SIZE);
    struct request *read = send_request(c, NBD_CMD_READ, 0, BLOCK_SIZE);
    assert_int_equal(result_of(read), NBD_EIO);
    assert_in_range(read->took_ns, 3 * NS_PER_S, 4 * NS_PER_S);
    release_messages();
    assert_int_equal(result_of(waiting), 0);
}

/* A reader that discarded each request before its answer came would never finish. */
TEST(a_snapshot_read_takes_a_slow_answer_of_a_further_group, WITH(rig_setup_wide, rig_teardown))
{
    static uint8_t block[BLOCK_SIZE];
    ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'s'}", db);
    connect_reader("fe2", "db@s");
    hold(ALL_DISKS, "fe2", MSG_DATA);
    assert_int_equal(transfer(NBD_CMD_READ, 3 * MIB, block, sizeof block, 1), -1);
    drop("fe2", ALL_DISKS, MSG_READ); /* Only the first requests are answered. */
    pass_s(3);
    release_messages();
    drop("fe2", ALL_DISKS, MSG_READ);
    assert_int_equal(await_reply(1), 0);
    release_messages();
}
