/* SPDX-License-Identifier: Apache-2.0 */
/* How new sizes, attachments and other changes of the label affect clients. */
#include "tests/lib/nbdserver/client_rig.h"

EACH_TEST(WITH(clients_setup, clients_teardown));

#define HALF (DB_BYTES / 2)

/* ---- sizes (docs/internals/resize.md) ---- */

static void begin_resize(uint64_t bytes)
{
    struct group_command change = draft_change();
    change.membership.size_blocks = bytes / BLOCK_SIZE;
    begin_change(&change);
}

static int resize(uint64_t bytes)
{
    pass_s(2); /* The end of an earlier trim is a change of its own. */
    begin_resize(bytes);
    return await_change();
}

TEST(a_removed_range_is_refused_and_is_zero_after_growth)
{
    struct nbd_client *c = enter("fe1", "db");
    enter("fe2", "db");
    fill(c, 0, DB_BYTES, 1);
    assert_int_equal(resize(HALF), 0);
    assert_int_equal(result_of(send_write(c, HALF, 4096, 2)), NBD_ENOSPC);
    assert_int_equal(run_request(c, NBD_CMD_READ, HALF, 4096), NBD_EINVAL);
    pass_s(3);
    assert_int_equal(volume_export(db_at("fe2"))->size_bytes, HALF);
    assert_int_equal(resize(DB_BYTES), 0);
    pass_s(3);
    assert_int_equal(volume_export(db_at("fe2"))->size_bytes, DB_BYTES);
    expect_bytes(c, 0, HALF, 1);
    expect_bytes(c, HALF, HALF, 0);
}

/* The second write waits for a lock below the new end, so the trim could get its slot first. */
TEST(a_shrink_waits_for_writes_beyond_the_new_end)
{
    const uint64_t end = HALF + 5 * BLOCK_SIZE;
    struct nbd_client *c = enter("fe1", "db");
    hold("fe1", NULL, MSG_READ);
    struct request *writes[] = {send_write(c, end - 512, 512, 6),
                                send_write(c, end - BLOCK_SIZE, 3 * BLOCK_SIZE, 7),
                                send_write(c, 3 * MIB, 100, 8)};
    pass_ms(10);
    begin_resize(end);
    pass_ms(200);
    assert_int_equal(draft_change().membership.size_blocks, DB_BYTES / BLOCK_SIZE);
    release_messages();
    for (unsigned i = 0; i < ARRAY_LEN(writes); i++)
        assert_int_equal(result_of(writes[i]), 0);
    assert_int_equal(await_change(), 0);
    assert_int_equal(resize(DB_BYTES), 0);
    expect_bytes(c, end - BLOCK_SIZE, BLOCK_SIZE, 7);
    expect_bytes(c, end, DB_BYTES - end, 0);
}

TEST(a_crash_during_a_shrink_leaves_one_size_or_the_other)
{
    uint64_t sizes_seen = 0;
    struct nbd_client *c = enter("fe1", "db");
    for (uint64_t us = 0; us < 50000; us += us / 2 + 100) {
        fill(c, HALF - 8192, 16384, 3);
        begin_resize(HALF);
        if (us > 0)
            sim_run_for(cluster->world, us * 1000);
        power_off("fe1");
        start("fe1");
        c = enter("fe1", "db+holder");
        sizes_seen |= c->size_bytes;
        expect_bytes(c, HALF - 8192, c->size_bytes == HALF ? 8192 : 16384, 3);
        assert_true(resize(HALF) == 0 && resize(DB_BYTES) == 0);
        expect_bytes(c, HALF, 8192, 0);
    }
    assert_int_equal(sizes_seen, HALF | DB_BYTES);
}

/* ---- attachments ---- */

static struct group_command attachment(const char *host, uint64_t token, uint32_t flags)
{
    struct group_command change = draft_change();
    TEXT_SET(change.membership.label.attached_to, host);
    change.membership.label.token = token;
    change.flags = flags;
    return change;
}

static void force_attachment(const char *host, uint64_t token)
{
    struct group_command change = attachment(host, token, COMMAND_FORCE);
    assert_int_equal(run_change(&change), 0);
}

TEST(an_exclusive_volume_admits_its_token_and_readers)
{
    enter("fe1", "db");
    force_attachment("host-7", 0xabc);
    fill(enter("fe1", "db+token=abc"), 0, 4096, 1);
    for (char fe[] = "fe1"; fe[2] <= '2'; fe[2]++) {
        expect_refusal(fe, "db", NBD_REP_ERR_POLICY, "attached exclusively to host-7; use db+ro");
        expect_refusal(fe, "db+token=abd", NBD_REP_ERR_POLICY, "stale token");
        struct nbd_client *reader = enter(fe, "db+ro");
        assert_int_equal(result_of(send_write(reader, 0, 4096, 2)), NBD_EPERM);
        expect_bytes(reader, 0, 4096, 1);
        fill(enter(fe, "db+token=0ABC"), 4096, 4096, 3);
    }
}

TEST(a_writer_prevents_an_attachment_and_a_reader_only_a_deletion)
{
    struct nbd_client *reader = enter("fe1", "db+ro"), *writer = enter("fe2", "db");
    struct group_command attach = attachment("host-7", 11, 0), delete = draft_change();
    delete.membership.label.state = LABEL_DELETED;
    const struct command_reply *reply = begin_change(&attach);
    assert_true(await_change() == EUSERS && strstr(reply->text, "1 connection from client"));
    fill(writer, 0, 4096, 1);
    hang_up(writer);
    pass_s(1);
    assert_int_equal(run_change(&delete), EUSERS);
    expect_bytes(reader, 0, 4096, 1);
    assert_int_equal(run_change(&attach), 0);
    expect_disconnected(reader);
}

/* In the second round, the standby becomes the holder and must check the token itself. */
TEST(a_client_stays_fenced_although_its_standby_has_missed_the_attachment)
{
    for (unsigned i = 0; i < 2; i++) {
        struct nbd_client *direct = enter("fe1", "db"), *relayed = enter("fe2", "db");
        cut("fe1", "fe2");
        pass_s(8);
        force_attachment("host-7", 11);
        force_attachment("", 20 + i);
        expect_disconnected(direct);
        fill(enter("fe1", "db"), 0, 4096, 1);
        struct request *write = send_write(relayed, 0, 4096, 2);
        if (i == 1)
            cluster_stop_frontend(daemon_named("fe1")->frontend);
        pass_s(3);
        repair_network();
        assert_int_equal(result_of(write), UNANSWERED);
        expect_bytes(enter("fe2", "db"), 0, 4096, 1);
    }
}

TEST(connected_clients_obey_a_new_label)
{
    struct nbd_client *direct = enter("fe1", "db"), *relayed = enter("fe2", "db");
    struct group_command change = draft_change();
    change.membership.label.flags |= LABEL_READ_ONLY;
    assert_int_equal(run_change(&change), 0);
    assert_int_equal(result_of(send_write(direct, 0, 4096, 1)), NBD_EPERM);
    assert_int_equal(result_of(send_write(relayed, 0, 4096, 1)), NBD_EPERM);
    change = draft_change();
    TEXT_SET(change.membership.label.clients, "another-host");
    assert_int_equal(run_change(&change), 0);
    expect_disconnected(direct);
    expect_disconnected(relayed);
    expect_refusal("fe3", "db+ro", NBD_REP_ERR_POLICY, "is denied");
}
