/* SPDX-License-Identifier: Apache-2.0 */
/* A mirror with failing links and disks (docs/internals/mirror.md). */
#include <stdlib.h>

#include "base/api/join_token.h"
#include "base/api/mirror_batch.h"
#include "base/tls/keyring.h"
#include "base/util/must.h"
#include "manager/control/control.h"
#include "manager/mirror/site_token.h"
#include "tests/lib/manager/mirror_steps.h"

EACH_TEST(WITH(mirror_setup, mirror_teardown));

static void delay_at_the_primary(const char *step)
{
    rig_select(A);
    pass_s(2);
}

/* Advice: mirror_behind */
TEST(both_sites_warn_when_the_link_is_down_and_the_primary_frees_its_snapshots)
{
    write_both(A, 1);
    die_at(B, "write", "db");
    run_faults.is_link_down = true;
    assert_false(run_at(B));
    expect_words(json_text(expect_problem("mirror_behind", "db", ""), "message"),
                 "connection is lost");
    rig_select(A);
    disconnect_client();
    expect_words(json_text(expect_problem("mirror_behind", "db", ""), "message"), "does not fetch");
    pass_s(3600);
    assert_int_equal(json_array_size(snapshots_named(A, "db", "mirror-")), 0);
    run_faults.before = delay_at_the_primary;
    catch_up(B);
    assert_int_equal(run_result.n_compared, 2);
    expect_healthy();
}

static void report_new_manager(const char *step, char **reply, size_t *bytes)
{
    struct join_token token = {
        .cluster = {{1}}, .n_managers = 1, .manager = {"192.0.2.2:1"}, .n_keys = 1};
    char text[JOIN_TOKEN_TEXT_MAX];
    json_t *json = json_loadb(*reply, *bytes, 0, NULL);
    join_token_format(&token, text);
    json_put_text(json, "managers", text);
    *reply = json_dumps(json, 0);
    *bytes = strlen(*reply);
}

TEST(a_primary_learns_the_managers_of_a_secondary_that_keeps_calling)
{
    for (unsigned i = 0; i < 2; i++) /* The first run has begun with the default interval. */
        must_run_at(A);
    catch_up(B);
    run_faults.edit_reply = report_new_manager;
    must_run_at(A);
    expect_words(json_dumps(ask("GET /v1/sites"), 0), "192.0.2.2:1");
    assert_in_range(json_count(mirror_at(A), "lag_seconds"), 0, 20);
}

static void fail_to_reach_secondary(void)
{
    run_faults.is_link_down = true;
    assert_false(run_at(A));
}

/* Advice: mirror_no_way_back */
TEST(a_primary_warns_if_it_could_not_follow_after_a_switch)
{
    struct join_token token = {
        .cluster = {{1}}, .n_managers = 1, .manager = {"192.0.2.2:1"}, .n_keys = 1};
    char text[JOIN_TOKEN_TEXT_MAX];
    join_token_format(&token, text);
    for (unsigned i = 0; i < 3; i++) /* The link is down in both directions. */
        fail_to_reach_secondary();
    assert_true(json_is_null(json_object_get(mirror_at(A), "way_back_error")));
    for (unsigned has_token = 2; has_token-- > 0;) {
        catch_up(B);
        if (has_token) {
            fail_to_reach_secondary();
            fail_to_reach_secondary();
        } else {
            assert_null(refusal_of(A, "DELETE /v1/sites/b"));
        }
        expect_words(
            json_text(expect_problem("mirror_no_way_back", "db", "qbd site add"), "message"),
            has_token ? "connection is lost" : "no token");
        ask("POST /v1/sites {'name':'b','token':'%s','addresses':['x:1','y:1']}", text);
        must_run_at(A);
        expect_healthy();
    }
    static const char *const invalid[] = {"'x:1'", "[1]",         "['']",
                                          "['x']", "['x:1,y:1']", "['a:1','b:1','c:1','d:1']"};
    for (size_t i = 0; i < ARRAY_LEN(invalid); i++)
        expect_words(refusal_of(A, "PATCH /v1/sites/b {'addresses':%s}", invalid[i]), "HOST:PORT");
}

static struct manager *leader_at(unsigned site)
{
    rig_select(site);
    return daemon_named(leader())->frontend->manager;
}

static const struct join_token token_with_secret = {.cluster = {{1}},
                                                    .secret = "a secret text",
                                                    .n_managers = 1,
                                                    .manager = {"192.0.2.2:1"},
                                                    .n_keys = 1};

static void add_site_a(void)
{
    char text[JOIN_TOKEN_TEXT_MAX];
    join_token_format(&token_with_secret, text);
    assert_null(refusal_of(B, "POST /v1/sites {'name':'a','token':'%s'}", text));
}

/* The leader must get the secret, whether the record shows it or not. */
static void expect_token(bool is_sealed)
{
    const struct manager *m = leader_at(B);
    struct site_record site = site_record_get(m->term.catalog, "a");
    struct join_token stored, whole;
    assert_null(join_token_parse(site.token, &stored));
    assert_string_equal((char *)stored.secret, is_sealed ? "" : "a secret text");
    assert_true(site_token_read(m, &site, &whole));
    assert_string_equal((char *)whole.secret, "a secret text");
}

TEST(a_sealed_token_outlasts_new_managers_at_the_other_site)
{
    add_site_a();
    expect_token(true);
    run_faults.edit_reply = report_new_manager;
    must_run_at(B);
    expect_token(true);
}

TEST(a_plain_token_is_sealed_when_the_cluster_reaches_the_level)
{
    rig_select(B);
    rig_teardown(NULL);
    rig_start(2, SEALED_TOKEN_LEVEL - 1, NULL);
    add_site_a();
    pass_s(5);
    expect_token(false);

    ask("POST /v1/upgrade {}");
    pass_s(5);
    expect_token(true);
}

static void lose_sealing_key(void)
{
    static const struct keyring other = {.n = 1, .key = {{2}}};
    leader_at(B)->keyring = &other;
    expect_problem("site_token_unreadable", "a", "qbd site add");
}

/* Advice: site_token_unreadable */
TEST(a_leader_without_the_sealing_key_asks_for_a_new_token)
{
    lose_sealing_key();
    expect_words(refusal_of(B, "POST /v1/mirrors/promote {'volumes':['db']}"), "qbd site add");
    add_site_a();
    catch_up(B);
    expect_healthy();
}

TEST(a_forced_promotion_needs_no_readable_token)
{
    lose_sealing_key();
    assert_true(order_at(B, "promote", true));
    expect_one_instant(B);
}

static void fill_secondary(double percent)
{
    rig_select(B);
    ask("POST /v1/volumes {'name':'ballast','size_bytes':67108864}");
    connect_client("fe1", "ballast");
    for (uint64_t at = 0;
         json_number_value(json_object_get(ask("GET /v1/disks/d1"), "fill_percent")) < percent;
         at += SIM_MIB, pass_s(2))
        assert_int_equal(write_bytes(at, SIM_MIB), 0);
}

static void set_history(unsigned keep)
{
    uint64_t id = volume_id(B, "db");
    ask("PUT " VOLUME "/schedule?name=history {'every':'1h','keep':%u,'volume_ids':['%" PRIu64
        "','%" PRIu64 "']}",
        id, keep, id, volume_id(B, "wal"));
    pass_s(5);
}

static size_t count_history(void)
{
    return json_array_size(snapshots_named(B, "wal", "auto-"));
}

/* The history takes its snapshot only after a round has shown that the mirror works. */
static void reach_hour(int64_t hour)
{
    set_clock_ahead(B, hour * 3600);
    catch_up(B);
    pass_s(5);
}

TEST(the_retention_of_the_history_does_not_wait_for_a_round)
{
    int64_t hours = 0;
    while (hours < 5)
        reach_hour(++hours);
    set_history(4);
    assert_int_equal(count_history(), 4);
    write_both(A, 1);
    die_at(B, "commit", "db");
    set_clock_ahead(B, ++hours * 3600);
    assert_int_equal(count_history(), 4);
    set_history(3);
    assert_int_equal(count_history(), 3);

    /* No round could use the space of these snapshots. */
    fill_secondary(86);
    for (unsigned i = 0; i < 3; i++) {
        set_clock_ahead(B, (hours += 100) * 3600);
        assert_int_equal(count_history(), 3);
    }

    disconnect_client();
    ask("DELETE " VOLUME, volume_id(B, "ballast"));
    pass_s(20);
    catch_up(B);
    pass_s(5);
    assert_int_equal(count_history(), 3);
    expect_consistent_snapshots(B);
}

TEST(a_dead_link_does_not_displace_the_history)
{
    set_history(3);
    reach_hour(1);
    write_both(A, 1);
    catch_up(B);
    json_t *before = snapshots_named(B, "wal", "auto-");
    for (int64_t hours = 2; hours < 7; hours++) {
        run_faults.is_link_down = true;
        assert_false(run_at(B));
        set_clock_ahead(B, hours * 3600);
    }
    json_t *after = snapshots_named(B, "wal", "auto-");
    assert_string_equal(json_text(json_array_get(after, 1), "id"),
                        json_text(json_array_get(before, 0), "id"));
    catch_up(B);
    pass_s(5);
    assert_string_equal(json_text(json_array_get(snapshots_named(B, "wal", "auto-"), 1), "id"),
                        json_text(json_array_get(after, 0), "id"));
    expect_healthy();
}

static void expect_history_to_stay_after(const char *removal)
{
    set_history(3);
    reach_hour(1);
    write_both(A, 1);
    catch_up(B);
    json_t *before = json_array_get(snapshots_named(B, "wal", "auto-"), 0);

    ask("DELETE %s", removal);
    for (int64_t hours = 2; hours < 7; hours++)
        set_clock_ahead(B, hours * 3600);

    /* The only newer snapshot shows the last round. */
    json_t *second_newest = json_array_get(snapshots_named(B, "wal", "auto-"), 1);
    assert_string_equal(json_text(second_newest, "id"), json_text(before, "id"));
}

TEST(the_removal_of_the_site_does_not_displace_the_history)
{
    expect_history_to_stay_after("/v1/sites/a");
}

TEST(the_removal_of_the_mirror_does_not_displace_the_history)
{
    char path[128];
    snprintf(path, sizeof path, "/v1/mirrors/%s", json_text(mirror_at(B), "id"));
    expect_history_to_stay_after(path);
}

TEST(rounds_stop_before_they_fill_the_secondary)
{
    fill_secondary(86);
    write_both(A, 1);
    assert_false(run_at(B));
    expect_words(json_text(mirror_at(A), "error"), "85 % full");
    force_promotion(B);
}

static void send_wrong_block(const char *step, char **reply, size_t *bytes)
{
    static uint8_t buffer[BATCH_BUFFER_BYTES] = {0xff, 0xff};
    if (strcmp(step, "blocks") == 0)
        *reply = mirror_batch_encode(buffer, 1, "", bytes);
}

static void report_lost_block(const char *step, char **reply, size_t *bytes)
{
    static uint8_t buffer[BATCH_BUFFER_BYTES];
    mirror_batch_lost_flags(buffer, 1)[0] = true;
    if (strcmp(step, "blocks") == 0)
        *reply = mirror_batch_encode(buffer, 1, "", bytes);
}

static void await_repair(void)
{
    for (unsigned day = 0; json_array_size(events("mirror_differs")) == 0; day++) {
        assert_true(day < 33);
        set_clock_ahead(B, (int64_t)day * 86400);
        ask("POST /v1/mirrors {" LIST ",'from':'a','every_seconds':86400}");
        must_run_at(B);
    }
    ask("POST /v1/mirrors {" LIST ",'from':'a','every_seconds':5}");
    catch_up(B);
}

TEST(a_silent_difference_is_repaired_within_thirty_days)
{
    write_cell(A, 1, 5);
    run_faults.edit_reply = send_wrong_block;
    must_run_at(B);
    await_repair();
    assert_int_equal(run_result.n_blocks, 1);
}

TEST(a_block_that_the_secondary_has_lost_is_fetched_again)
{
    uint8_t block[BLOCK_SIZE];
    rig_select(A);
    connect_client("fe1", "db");
    write_data(BLOCK_SIZE, BLOCK_SIZE);
    catch_up(B);
    rig_select(A);
    connect_client("fe1", "db");
    rig_select(B);
    corrupt("d1 d2 d3", BLOCK_SIZE);
    power_off("d1 d2 d3"); /* A page cache may still have the intact block. */
    start("d1 d2 d3");
    pass_s(20);
    await_repair();
    force_promotion(B);
    connect_client("fe1", "db");
    assert_int_equal(transfer(NBD_CMD_READ, BLOCK_SIZE, block, BLOCK_SIZE, 60), 0);
}

/* ---- Y16: blocks that the primary has lost ---- */

static int read_at(unsigned site, const char *export, uint64_t offset, uint32_t length)
{
    static uint8_t data[2 * BLOCK_SIZE];
    rig_select(site);
    connect_reader("fe1", export);
    return transfer(NBD_CMD_READ, offset, data, length, 60);
}

static void write_at_primary(uint64_t block, uint32_t n_blocks)
{
    rig_select(A);
    connect_client("fe1", "db");
    write_data(block * BLOCK_SIZE, n_blocks * BLOCK_SIZE);
}

static json_t *unreadable_at(unsigned site)
{
    json_t *ranges = json_object_get(mirror_at(site), "unreadable_ranges");
    return json_array_size(ranges) > 0 ? ranges : NULL;
}

static void expect_only_block_2_to_fail(unsigned site, const char *export)
{
    assert_int_equal(read_at(site, export, 0, 2 * BLOCK_SIZE), 0);
    assert_int_equal(read_at(site, export, BLOCK_SIZE, 2 * BLOCK_SIZE), EIO);
    assert_int_equal(read_at(site, export, 3 * BLOCK_SIZE - 100, 1), EIO);
    assert_int_equal(read_at(site, export, 3 * BLOCK_SIZE, BLOCK_SIZE), 0);
}

static void expect_block_2_of_newest(unsigned site, int error)
{
    struct why export;
    why_set(&export, "db@%s+ro", newest(site, "name"));
    assert_int_equal(read_at(site, export.text, 2 * BLOCK_SIZE, BLOCK_SIZE), error);
}

static void lose_block_2(void)
{
    write_at_primary(1, 3);
    corrupt("d1 d2 d3", 2 * BLOCK_SIZE);
    write_both(A, 1);
}

/* Advice: mirror_unreadable */
TEST(rounds_go_on_without_a_lost_block_until_it_is_overwritten)
{
    lose_block_2();
    for (unsigned cell = 2; cell < 4; cell++) {
        catch_up(B);
        expect_block_2_of_newest(B, EIO);
        expect_words(json_text(expect_problem("mirror_unreadable", "db", "overwrite"), "message"),
                     "4096 bytes at offset 8192,");
        write_both(A, cell);
    }
    catch_up(B);
    assert_int_equal(run_result.n_blocks, 2); /* The mark is written only once. */
    write_at_primary(2, 1);
    die_at(B, "commit", "wal");
    assert_non_null(unreadable_at(B)); /* A promotion would still return to the lost block. */
    catch_up(B);
    expect_block_2_of_newest(B, 0);
    expect_healthy();
}

TEST(a_lost_block_stays_unreadable_after_a_promotion_and_on_the_way_back)
{
    lose_block_2();
    catch_up(B);
    write_at_primary(2, 1);
    die_at(B, "commit", "wal"); /* The promotion rolls db back. */
    force_promotion(B);
    expect_only_block_2_to_fail(B, "db+ro");
    must_order(A, "demote", true);
    catch_up(A);
    expect_block_2_of_newest(A, EIO);
    assert_non_null(unreadable_at(A));
    rig_select(B);
    connect_client("fe1", "db");

    /* A write to a part of a sector would destroy its mark, and make the rest readable. */
    assert_int_equal(write_bytes(2 * BLOCK_SIZE, 100), NBD_EIO);
    assert_int_equal(write_bytes(2 * BLOCK_SIZE + 100, 412), NBD_EIO);
    assert_int_equal(write_bytes(2 * BLOCK_SIZE, 512), 0);

    write_data(2 * BLOCK_SIZE, BLOCK_SIZE);
    catch_up(A);
    expect_block_2_of_newest(A, 0);
}

TEST(a_promoted_volume_lists_its_lost_blocks_until_they_are_overwritten)
{
    write_at_primary(1, 4);
    corrupt("d1 d2 d3", 2 * BLOCK_SIZE);
    corrupt("d1 d2 d3", 3 * BLOCK_SIZE);
    catch_up(B);
    force_promotion(B);
    pass_s(130);
    expect_words(json_text(expect_problem("mirror_unreadable", "db", "Overwrite"), "message"),
                 "8192 bytes at offset 8192,");

    /* The list does not depend on the mirror. */
    ask("DELETE /v1/mirrors/%s", json_text(mirror_at(B), "id"));
    connect_client("fe1", "db");
    write_data(2 * BLOCK_SIZE, BLOCK_SIZE);
    pass_s(70);
    expect_words(json_text(expect_problem("mirror_unreadable", "db", "Overwrite"), "message"),
                 "4096 bytes at offset 12288,");
    expect_only("mirror_unreadable");

    write_data(3 * BLOCK_SIZE, BLOCK_SIZE);
    expect_healthy();
    pass_s(5);
    assert_null(mirror_at(B));
    assert_null(strstr(json_dumps(snapshots_of(B, "db"), 0), "partial"));
}

TEST(a_planned_switch_passes_a_lost_block)
{
    lose_block_2();
    catch_up(B);
    must_order(A, "demote", false);
    must_run_at(B);
    must_run_at(B); /* This round repeats the last snapshot. */
    must_order(B, "promote", false);
    expect_one_instant(B);
    expect_only_block_2_to_fail(B, "db+ro");
    connect_client("fe1", "db");
    write_data(2 * BLOCK_SIZE, BLOCK_SIZE);
    catch_up(A);
    expect_block_2_of_newest(A, 0);
    must_order(B, "demote", false);
    assert_null(unreadable_at(B)); /* The block was overwritten. */
    must_order(A, "promote", false);
    expect_one_instant(A);
    write_both(A, 3);
    catch_up(B);
    assert_null(unreadable_at(B));
}

TEST(a_block_that_becomes_readable_again_is_fetched_without_a_change)
{
    write_cell(A, 0, 1);
    run_faults.edit_reply = report_lost_block;
    must_run_at(B);
    assert_non_null(unreadable_at(B));
    catch_up(B);
    assert_null(unreadable_at(B));
}

TEST(a_repair_keeps_an_unchanged_block_that_only_the_primary_has_lost)
{
    write_at_primary(1, 3);
    catch_up(B);
    rig_select(A);
    connect_client("fe1", "db");
    corrupt("d1 d2 d3", 3 * BLOCK_SIZE);
    write_at_primary(2, 1);
    corrupt("d1 d2 d3", 2 * BLOCK_SIZE);
    assert_int_equal(read_at(A, "db+ro", 2 * BLOCK_SIZE, BLOCK_SIZE), EIO);
    const char *key = json_text(mirror_at(B), "id");
    struct catalog *c = daemon_named(leader())->frontend->manager->term.catalog;
    assert_int_equal(
        catalog_update(c, "mirror", key, json_pack("{s{sb}}", "memory", "repairs", true)), 0);
    catch_up(B);
    assert_true(run_result.n_compared > 2 * CELLS);
    assert_int_equal(json_count(json_array_get(unreadable_at(B), 0), "length"), BLOCK_SIZE);
    force_promotion(B);
    expect_only_block_2_to_fail(B, "db+ro");
}

TEST(the_ranges_beyond_a_full_list_are_named_later)
{
    const uint32_t n = MIRROR_LOST_RANGES_MAX;
    write_at_primary(1, 2 * n + 1);
    for (uint64_t i = 0; i <= n; i++)
        corrupt("d1 d2 d3", (2 * i + 1) * BLOCK_SIZE);
    catch_up(B);
    assert_int_equal(json_array_size(unreadable_at(B)), n);
    write_at_primary(1, 2 * n);
    catch_up(B);
    catch_up(B);
    assert_int_equal(json_array_size(unreadable_at(B)), 1);
    assert_int_equal(json_count(json_array_get(unreadable_at(B), 0), "offset"),
                     (2 * n + 1) * BLOCK_SIZE);
}

TEST(a_block_of_silent_replicas_is_not_lost)
{
    write_cell(A, 0, 1);
    drop("m1 m2 m3", "d1 d2 d3", MSG_READ);
    assert_false(run_at(B));
    expect_words(run_result.why.text, "no replica can read it");
    assert_null(unreadable_at(B));
    force_promotion(B);
}

/* ---- recoveries ---- */

static void ignore_reply(void *user, const struct rpc_result *result)
{
}

/* A part of db continues from a disk that has missed the last round. */
static void recover_from_stale_disk(unsigned site, unsigned part)
{
    struct msg m = {.type = MSG_RECOVER,
                    .group = volume_id(site, "db") + part,
                    .ballot.proposer = {{1}},
                    .u.recover.recoveries = 1};
    pass_s(5);
    power_off("d3");
    for (unsigned cell = 0; cell < CELLS; cell++)
        write_cell(A, 0, cell);
    catch_up(B);
    rig_select(site);
    disconnect_client();
    power_off("d1 d2 fe1 fe2 fe3");
    start("d3");
    pass_s(5);
    rpc_call(rig_rpc(), &daemon_named("d3")->node.identity, &m, NS_PER_S, ignore_reply, NULL);
    pass_s(5);
    start("d1 d2 fe1 fe2 fe3");
    pass_s(20);
    ask("DELETE /v1/orphans/%s", json_text(json_array_get(ask("GET /v1/orphans"), 0), "id"));
    pass_s(40);
}

TEST(the_secondary_keeps_the_writes_that_a_recovered_primary_has_lost)
{
    recover_from_stale_disk(A, 1);
    struct image complete = last_written[A];
    last_written[A] = read_image(A, "");
    assert_memory_not_equal(&complete, &last_written[A], sizeof complete);
    catch_up(B);
    expect_diverged(B, complete);
}

/* S7: a secondary needs no choice of an operator. */
TEST(a_recovered_secondary_trims_before_it_grows)
{
    uint64_t size_bytes = last_written[A].size_bytes[0];
    recover_from_stale_disk(B, 0);
    catch_up(B);
    resize_volume(A, 0, SIM_MIB);
    catch_up(B);
    resize_volume(A, 0, size_bytes);
    catch_up(B);

    rig_select(B);
    const struct manager *m = daemon_named(leader())->frontend->manager;
    assert_int_equal(managed_peek(m, volume_id(B, "db"))->record.trimmed_recoveries, 1);
}

TEST(a_recovered_secondary_catches_up)
{
    for (unsigned part = 2; part-- > 0;) {
        recover_from_stale_disk(B, part);
        catch_up(B);
    }
}
