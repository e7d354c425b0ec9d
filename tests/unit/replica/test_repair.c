/* SPDX-License-Identifier: Apache-2.0 */
/* A read or a scrub finds damaged blocks on d3, which repairs them from its peers. */
#include "base/util/crc32c.h"
#include "replica/scrub/repair.h"
#include "tests/lib/replica/scenario.h"

#define VICTIM (10 * BLOCK_SIZE) /* The offset of the block that gets damaged. */
#define WRITTEN_BYTES (40 * BLOCK_SIZE)

static int set_up(void **state)
{
    scenario_setup(state);
    write_data(0, WRITTEN_BYTES);
    pass_s(3);
    return 0;
}

EACH_TEST(WITH(set_up, rig_teardown));

static int read_victim(const char *export)
{
    return read_copy("d3", export, VICTIM, BLOCK_SIZE);
}

static void find_damage(void)
{
    corrupt("d3", VICTIM);
    assert_int_equal(read_victim("db"), -EBADMSG);
}

static void expect_repair(const char *export)
{
    pass_s(15);
    assert_int_equal(read_victim(export), 0);
}

/* ---- repairs after a read ---- */

static void say_behind(struct msg *m)
{
    refuse_blocks(m, SOURCE_BEHIND);
}

static void send_old_block(struct msg *m)
{
    static const uint64_t never[ENTRY_MAX_BLOCKS];
    m->u.blocks_reply.at = (struct log_pos){0};
    m->u.blocks_reply.birth = never;
}

static void send_other_range(struct msg *m)
{
    m->u.blocks_reply.block++;
}

static void damage_payload(struct msg *m)
{
    static const uint8_t data[BLOCK_SIZE] = {1};
    replace_payload(data, sizeof data);
}

TEST(a_repair_outlasts_wrong_answers_and_is_durable)
{
    void (*const edits[])(struct msg * m) = {say_behind, say_unknown, send_old_block,
                                             send_other_range, damage_payload};
    for (unsigned i = 0; i < ARRAY_LEN(edits); i++) {
        const unsigned *answers = tamper(PEERS, "d3", MSG_BLOCKS_REPLY, edits[i]);
        find_damage();
        pass_s(2);
        assert_true(*answers >= 3);
        release_messages();
        expect_repair("db");
        power_off("d3");
        start("d3");
        expect_complete_copy();
    }
}

TEST(a_peer_that_hangs_or_dies_is_not_waited_for)
{
    for (unsigned dies = 0; dies < 2; dies++) {
        const unsigned *requests = drop("d3", PEERS, MSG_BLOCKS);
        find_damage();
        pass_s(2);
        assert_int_equal(*requests, 1);
        release_messages();
        if (dies) {
            sim_reset(cluster->world, "d3", "d1");
            sim_reset(cluster->world, "d3", "d2");
        }
        expect_repair("db");
    }
}

TEST(a_stalled_repair_names_each_peer_and_its_cause)
{
    tamper("d1", "d3", MSG_BLOCKS_REPLY, say_behind);
    cluster_crash_node(daemon_named("d2")->machine, SIM_KILL);
    find_damage();
    pass_s(5);
    assert_false(member_status_has("repair_stalled"));
    pass_s(10);
    assert_true(member_status_has("repair_stalled"));
    await_member_status("d1 (r1:7000): it is also behind");
    await_member_status("d2 (r2:7000): cannot connect: Connection refused");
    release_messages();
    expect_repair("db");
    assert_false(member_status_has("repair_stalled"));
}

/* No stream brings the entries that d3 needs in order to use the peers' blocks. */
TEST(blocks_from_a_later_slot_start_a_catch_up)
{
    cut("fe1", "d3");
    write_data(CHUNK, BLOCK_SIZE);
    find_damage();
    expect_repair("db");
}

TEST(a_late_answer_does_not_undo_an_overwrite)
{
    const unsigned *answers = hold(PEERS, "d3", MSG_BLOCKS_REPLY);
    find_damage();
    await_message(answers);
    write_data(VICTIM, BLOCK_SIZE);
    expect_complete_copy();
    release_messages();
    expect_repair("db");
    assert_int_equal(*answers, 1);
}

TEST(a_block_that_only_a_snapshot_holds_is_repaired)
{
    take_snapshot();
    corrupt("d3", VICTIM);
    write_data(VICTIM, BLOCK_SIZE);
    pass_s(1);
    assert_int_equal(read_victim("db@s"), -EBADMSG);
    expect_repair("db@s");
}

TEST(an_overwrite_does_not_end_the_repair_for_a_snapshot)
{
    for (unsigned is_found_first = 0; is_found_first < 2; is_found_first++, scenario_restart()) {
        write_data(VICTIM, BLOCK_SIZE);
        drop("d3", PEERS, MSG_BLOCKS);
        if (!is_found_first)
            take_snapshot();
        find_damage();
        if (is_found_first)
            take_snapshot();
        write_data(VICTIM, BLOCK_SIZE);
        release_messages();
        expect_repair("db@s");
    }
}

TEST(a_volume_that_no_peer_helps_does_not_take_all_repairs)
{
    uint64_t other = id_of(ask("POST /v1/volumes {'name':'other','size_bytes':67108864}"));
    select_messages_of(other);
    tamper(PEERS, "d3", MSG_BLOCKS_REPLY, say_behind);
    for (uint64_t block = 0; block < 2 * REPAIRS_MAX; block++)
        repair_wanted(peek_member(daemon_named("d3")->machine, other), 0, block, 1);
    find_damage();
    expect_repair("db");
}

/* ---- the scrub ---- */

static json_t *report; /* Of the last pass. */

#define expect_figure(object, name, value) \
    assert_int_equal(json_integer_value(json_object_get(object, name)), value)

static json_t *last_pass(void)
{
    return json_object_get(json_object_get(replica_status(), "scrub"), "last");
}

static void scrub_and_expect(unsigned bad, unsigned unrepaired)
{
    json_int_t before = json_integer_value(json_object_get(last_pass(), "pass"));
    scrub("d3");
    for (unsigned i = 0;
         json_integer_value(json_object_get(report = last_pass(), "pass")) == before;
         i++, pass_s(1))
        assert_true(i < 200);
    expect_figure(report, "bad_blocks", bad);
    expect_figure(report, "unrepaired_blocks", unrepaired);
}

static json_t *first_range(const char *list)
{
    return json_array_get(json_object_get(report, list), 0);
}

TEST(a_pass_verifies_and_compares_all_data)
{
    const unsigned *crcs = count_messages("d3", PEERS, MSG_CRCS);
    scrub_and_expect(0, 0);
    json_int_t bytes = json_integer_value(json_object_get(report, "verified_bytes"));
    write_data(CHUNK, WRITTEN_BYTES);
    pass_s(3);
    scrub_and_expect(0, 0);
    expect_figure(report, "verified_bytes", bytes + WRITTEN_BYTES);
    expect_figure(report, "compared_chunks", 2 * REGION_CHUNKS); /* Of db and the catalog. */
    expect_figure(report, "undecided_blocks", 0);
    expect_figure(report, "rewritten_pages", 0);
    assert_int_equal(*crcs, 0);
}

TEST(one_pass_repairs_more_ranges_than_can_be_open)
{
    enum { N = REPAIRS_MAX / 2 + 50 };
    write_data(0, 2 * N * BLOCK_SIZE);
    for (uint64_t i = 0; i < N; i++)
        corrupt("d3", 2 * i * BLOCK_SIZE);
    scrub_and_expect(N, 0);
    expect_figure(report, "repaired_blocks", N);
    scrub_and_expect(0, 0);
    expect_complete_copy();
}

TEST(an_unrepaired_block_is_listed_until_a_peer_returns)
{
    corrupt("d1 d3", VICTIM);
    power_off("d2");
    scrub_and_expect(1, 1);
    expect_figure(first_range("unrepaired"), "block", VICTIM / BLOCK_SIZE);
    expect_figure(first_range("unrepaired"), "blocks", 1);
    assert_true(json_is_false(json_object_get(first_range("unrepaired"), "lost")));
    start("d2");
    expect_repair("db");
    scrub_and_expect(0, 0);
}

static void say_damaged(struct msg *m)
{
    static const uint64_t first[ENTRY_MAX_BLOCKS / 64] = {1}, no_birth;
    static const uint32_t no_crc;
    m->u.blocks_reply.bad = first;
    m->u.blocks_reply.birth = &no_birth;
    m->u.blocks_reply.crc = &no_crc;
    m->u.blocks_reply.payload_len = 0;
    replace_payload(NULL, 0);
}

TEST(a_block_that_no_voter_has_is_lost_until_a_write_or_a_peer_brings_it)
{
    for (unsigned is_overwritten = 0; is_overwritten < 2; is_overwritten++) {
        tamper(PEERS, "d3", MSG_BLOCKS_REPLY, say_damaged);
        corrupt("d3", VICTIM);
        scrub_and_expect(1, 1);
        assert_true(json_is_true(json_object_get(first_range("unrepaired"), "lost")));
        assert_int_equal(read_victim("db"), -EIO);
        assert_int_equal(read_copy("d3", "db", 0, VICTIM), 0);
        if (is_overwritten)
            write_data(VICTIM, BLOCK_SIZE);
        else
            release_messages();
        pass_s(3);
        scrub_and_expect(0, 0);
        expect_complete_copy();
    }
}

/* ---- blocks that differ although their checksums are right ---- */

static uint8_t altered[BLOCK_SIZE];

static void alter_write(struct msg *m)
{
    altered[0]++;
    entry_crcs(m->u.accept.entry)[0] = crc32c(altered, BLOCK_SIZE);
    replace_payload(altered, BLOCK_SIZE);
}

/* Each of these disks gets its own wrong version of the block. */
static void write_differently(const char *disks)
{
    tamper("fe1", disks, MSG_ACCEPT, alter_write);
    write_data(VICTIM, BLOCK_SIZE);
    pass_s(3);
    release_messages();
}

TEST(a_block_that_differs_from_the_majority_is_replaced)
{
    write_differently("d3");
    scrub_and_expect(1, 0);
    expect_figure(report, "divergent_blocks", 1);
    expect_figure(report, "repaired_blocks", 1);
    expect_complete_copy();
}

TEST(a_block_stays_unless_a_majority_agrees_on_another)
{
    const unsigned *repairs = count_messages("d3", PEERS, MSG_BLOCKS);
    for (unsigned row = 0; row < 3; row++) {
        write_differently(row == 1 ? PEERS : "d1");
        if (row == 2)
            power_off("d2");
        scrub_and_expect(0, 0);
        expect_figure(report, "undecided_blocks", row > 0);
        expect_figure(first_range("undecided"), "block", row > 0 ? VICTIM / BLOCK_SIZE : 0);
        assert_int_equal(*repairs, 0);
        expect_complete_copy();
    }
}

static void send_altered_block_once(struct msg *m)
{
    static uint32_t crc;
    crc = crc32c(altered, BLOCK_SIZE);
    m->u.blocks_reply.crc = &crc;
    replace_payload(altered, BLOCK_SIZE);
    release_messages();
}

TEST(a_snapshot_gets_only_the_version_of_the_majority)
{
    write_differently("d3");
    take_snapshot();
    write_data(VICTIM, BLOCK_SIZE);
    pass_s(3);
    tamper(PEERS, "d3", MSG_BLOCKS_REPLY, send_altered_block_once);
    scrub("d3");
    expect_repair("db@s");
    expect_figure(last_pass(), "divergent_blocks", 1);
    expect_complete_copy();
}

static void refuse_digests(struct msg *m)
{
    m->u.digests_reply.status = SOURCE_INCOMPLETE;
}

TEST(chunks_at_unequal_slots_are_not_compared)
{
    const unsigned *crcs = count_messages("d3", PEERS, MSG_CRCS);
    for (unsigned d3_is_behind = 0; d3_is_behind < 2; d3_is_behind++) {
        drop("fe1", d3_is_behind ? "d3" : "d1", MSG_ACCEPT);
        drop(NULL, NULL, MSG_CATCHUP);
        tamper("d2", "d3", MSG_DIGESTS_REPLY, refuse_digests);
        write_data(VICTIM, BLOCK_SIZE);
        pass_s(3);
        scrub_and_expect(0, 0);
        expect_figure(report, "skipped_chunks", 1);
        expect_figure(report, "undecided_blocks", 0);
        assert_int_equal(*crcs, 0);
        release_messages();
        pass_s(30);
    }
}
