/* SPDX-License-Identifier: Apache-2.0 */
/* The rules Y2 to Y12 of docs/internals/mirror.md, between two simulated clusters. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/nbd.h"
#include "base/api/claim.h"
#include "base/api/join_token.h"
#include "base/api/mirror_batch.h"
#include "base/util/must.h"
#include "tests/lib/manager/mirror_rig.h"

#define VOLUME "/v1/volumes/%" PRIu64
#define LIST "'volumes':['db','wal']"
#define LONG_LIST "'volumes':['new','db','wal']"

EACH_TEST(WITH(mirror_setup, mirror_teardown));

static void must_order(unsigned site, const char *order, bool force)
{
    if (!order_at(site, order, force))
        fail_msg("%s has failed: %s", order, run_result.why.text);
}

static void expect_words(const char *text, const char *words)
{
    if (!text || !strstr(text, words))
        fail_msg("'%s' lacks '%s'", text ? text : "(success)", words);
}

static void write_both(unsigned site, unsigned cell)
{
    write_cell(site, 0, cell % CELLS);
    write_cell(site, 1, cell % CELLS);
}

static void die_at(unsigned site, const char *step, const char *volume)
{
    run_faults = (struct run_faults){.dies_at_step = step, .dies_at_volume = volume};
    assert_false(run_at(site));
    assert_true(run_result.has_died);
}

static json_t *snapshots_named(unsigned site, const char *volume, const char *prefix)
{
    json_t *all = snapshots_of(site, volume), *found = json_array(), *s;
    size_t i;
    json_array_foreach(all, i, s)
        if (strstr(json_text(s, "name"), prefix) && !strstr(json_text(s, "name"), "partial"))
            json_array_insert(found, 0, s);
    return found;
}

static const char *newest(unsigned site, const char *key)
{
    return json_text(json_array_get(snapshots_named(site, "db", "mirror-"), 0), key);
}

/* Runs a round, after which the site must have the other one's last write. */
static void catch_up(unsigned site)
{
    struct why suffix;
    must_run_at(site);
    why_set(&suffix, "@%s", newest(site, "name"));
    expect_image(site, suffix.text, last_written[!site]);
}

static void force_promotion(unsigned site)
{
    run_faults.is_link_down = true;
    must_order(site, "promote", true);
    expect_one_instant(site);
}

/* The old primary has a write that the new one lacks, and both have changed cell 0. */
static void bring_back(unsigned site)
{
    write_both(site, 0);
    write_cell(site, 0, 1);
    write_both(!site, 0);
    must_order(site, "demote", true);
    catch_up(site);
    expect_diverged(site, last_written[site]);
}

static void set_clock_ahead(unsigned site, int64_t seconds)
{
    rig_select(site);
    for (unsigned i = 0; i < 6; i++)
        sim_set_wall_error(cluster->frontend[i].first_reactor, seconds * (int64_t)NS_PER_S);
    for (unsigned i = 0; i < 3; i++)
        sim_set_wall_error(cluster->node[i].first_reactor, seconds * (int64_t)NS_PER_S);
    pass_s(5);
}

static void offer_new_volume(void)
{
    assert_null(refusal_of(A, "POST /v1/volumes {'name':'new','size_bytes':4096}"));
    ask("POST /v1/mirrors {" LONG_LIST ",'to':'b'}");
}

/* ---- rounds ---- */

TEST(a_coded_secondary_follows_and_takes_over, WITH(mirror_setup_unmirrored, mirror_teardown))
{
    uint64_t size_bytes = last_written[A].size_bytes[0];
    assert_null(
        refusal_of(B, "POST /v1/mirrors {" LIST ",'from':'a','every_seconds':5,'erasure':'2+1'}"));
    for (unsigned i = 0; i < 2; i++) { /* At its creation, and at its growth. */
        resize_volume(A, 0, size_bytes += BLOCK_SIZE);
        assert_false(run_at(B));
        expect_words(run_result.why.text, "enlarge the primary by 4K");
        resize_volume(A, 0, size_bytes += BLOCK_SIZE);
        trim_cell(A, 1, i);
        catch_up(B);
    }
    assert_string_equal(json_text(ask("GET " VOLUME, volume_id(B, "db")), "erasure"), "2+1");
    for (int64_t hours = 1; hours < 5; hours++) { /* The compared slices begin within stripes. */
        set_clock_ahead(B, hours * 3600);
        write_both(A, 0);
        catch_up(B);
    }
    assert_int_equal(json_array_size(events("mirror_differs")), 0);
    force_promotion(B);
    bring_back(A);
}

TEST(a_round_sends_only_the_changed_blocks)
{
    assert_int_equal(run_result.n_blocks, 2 * CELLS);
    write_cell(A, 1, 3);
    trim_cell(A, 0, 5);
    size_t n_events = json_array_size(ask("GET /v1/events"));
    catch_up(B);
    assert_int_equal(run_result.n_blocks, 1);
    assert_int_equal(run_result.n_compared, 2);
    for (unsigned site = 2; site-- > 0;) {
        assert_int_equal(json_array_size(snapshots_named(site, "wal", "mirror-")), 1);
        assert_string_equal(json_text(mirror_at(site), "state"), "ok");
    }
    assert_int_equal(json_array_size(ask("GET /v1/events")), n_events);
}

TEST(an_idle_round_sends_no_command_to_a_volume)
{
    for (unsigned site = A; site <= B; site++) {
        rig_select(site);
        pass_s(100);
    }
    const unsigned *commands = count_messages(NULL, NULL, MSG_COMMAND);
    const char *before = newest(A, "id");
    must_run_at(B);
    assert_int_equal(*commands, 0);
    assert_string_equal(newest(A, "id"), before);
    assert_in_range(json_count(mirror_at(A), "lag_seconds"), 0, 5);
    assert_in_range(json_count(mirror_at(B), "lag_seconds"), 0, 5);
}

TEST(a_replica_that_has_missed_a_write_does_not_make_the_volume_idle)
{
    rig_select(A);
    pass_s(5);
    cut("d3", "fe1 fe2 fe3 d1 d2");
    write_cell(A, 0, 2);
    catch_up(B);
}

TEST(a_secondary_admits_no_client_and_no_change)
{
    uint64_t id = volume_id(B, "db");
    assert_false(try_client("fe1", "db"));
    assert_false(try_client("fe2", "db+ro"));
    expect_words(refusal_of(B, "POST " VOLUME "/attachment {'host':'h1','shared':true}", id),
                 "secondary");
    expect_words(refusal_of(B, "PATCH " VOLUME " {'size_bytes':4096,'shrink':true}", id),
                 "secondary");
    expect_words(refusal_of(B, "POST " VOLUME "/rollback {'snapshot':'%s'}", id, newest(B, "id")),
                 "secondary");
    expect_words(refusal_of(B, "DELETE " VOLUME "/snapshots/%s", id, newest(B, "id")), "promotion");
}

TEST(the_direction_must_fit_the_volumes)
{
    expect_words(refusal_of(B, "POST /v1/mirrors {" LIST ",'to':'a'}"), "is a secondary");
    expect_words(refusal_of(A, "POST /v1/mirrors {" LIST ",'from':'b'}"), "its own volume");
    expect_words(refusal_of(A, "POST /v1/mirrors {'volumes':['typo'],'to':'b'}"), "no volume typo");
    expect_words(refusal_of(A, "POST /v1/mirrors {" LIST "}"), "either");
    expect_words(refusal_of(A, "POST /v1/mirrors {" LIST ",'to':'b','from':'b'}"), "either");
}

TEST(a_volume_is_replaced_by_its_clone_only_outside_a_mirror)
{
    uint64_t old = volume_id(A, "db");
    ask("POST " VOLUME "/snapshots {'name':'good'}", old);
    for (unsigned site = A; site <= B; site++) {
        expect_words(refusal_of(site, "PATCH " VOLUME " {'name':'old'}", volume_id(site, "db")),
                     "mirror remove");
        ask("DELETE /v1/mirrors/%s", json_text(mirror_at(site), "id"));
    }
    assert_null(refusal_of(A, "PATCH " VOLUME " {'name':'old'}", old));
    ask("POST /v1/volumes {'name':'db','from':{'volume_id':'%" PRIu64 "','snapshot':'good'}}", old);
    ask("POST /v1/mirrors {" LIST ",'to':'b'}");
    assert_null(refusal_of(B, "POST /v1/mirrors {" LIST ",'from':'a','every_seconds':5}"));
    write_both(A, 1);
    catch_up(B);
}

TEST(a_resized_primary_stays_equal)
{
    resize_volume(A, 0, SIM_MIB);
    resize_volume(A, 1, 2 * SIM_MIB);
    resize_volume(A, 1, 8 * SIM_MIB);
    write_both(A, 6);
    catch_up(B);
    resize_volume(A, 0, 4 * SIM_MIB);
    catch_up(B);
    resize_volume(A, 0, 2 * SIM_MIB);
    die_at(B, "commit", "wal");
    force_promotion(B);
    assert_int_equal(last_written[B].size_bytes[0], 4 * SIM_MIB);
}

TEST(a_volume_that_has_shrunk_and_grown_again_is_not_idle)
{
    resize_volume(A, 0, SIM_MIB);
    resize_volume(A, 0, 4 * SIM_MIB);
    catch_up(B);
}

TEST(a_clone_is_mirrored_and_can_be_flattened, WITH(mirror_setup_unmirrored, mirror_teardown))
{
    uint64_t origin = volume_id(A, "db");
    ask("DELETE /v1/mirrors/%s", json_text(mirror_at(A), "id"));
    ask("PATCH " VOLUME " {'name':'origin'}", origin);
    ask("POST " VOLUME "/snapshots {'name':'s'}", origin);
    ask("POST /v1/volumes {'name':'db','from':{'volume_id':'%" PRIu64 "','snapshot':'s'}}", origin);
    ask("POST /v1/mirrors {" LIST ",'to':'b'}");
    assert_null(refusal_of(B, "POST /v1/mirrors {" LIST ",'from':'a','every_seconds':5}"));
    catch_up(B);
    trim_cell(A, 0, 4);
    ask("POST " VOLUME "/flatten {}", volume_id(A, "db"));
    pass_s(20);
    catch_up(B);
}

static void delete_newest_at_the_primary(const char *step)
{
    if (strcmp(step, "blocks") != 0)
        return;
    run_faults.before = NULL;
    ask("DELETE " VOLUME "/snapshots/%s", volume_id(A, "db"), newest(A, "id"));
}

TEST(few_blocks_are_sent_after_a_snapshot_of_the_primary_was_deleted)
{
    write_both(A, 1);
    run_faults.before = delete_newest_at_the_primary;
    assert_false(run_at(B));
    catch_up(B);
    assert_int_equal(run_result.n_compared, 2);
    struct image base = last_written[A];
    delete_newest_at_the_primary("blocks");
    write_both(A, 2);
    trim_cell(A, 0, 3);
    catch_up(B);
    assert_int_equal(run_result.n_blocks, 2);
    expect_diverged(B, base);
}

TEST(failed_rounds_keep_the_base_and_fill_no_table)
{
    for (unsigned i = 0; i < 4; i++) {
        write_both(A, 1);
        die_at(B, "commit", "wal");
        assert_int_equal(json_array_size(snapshots_named(A, "db", "mirror-")), 2);
        assert_int_equal(json_array_size(snapshots_named(B, "db", "mirror-")), 2);
    }
    catch_up(B);
    assert_int_equal(run_result.n_compared, 2);
    assert_int_equal(run_result.n_blocks, 0);
}

TEST(a_seeded_secondary_fetches_only_the_differences,
     WITH(mirror_setup_unmirrored, mirror_teardown))
{
    uint64_t block[BLOCK_SIZE / 8] = {0};
    rig_select(B);
    for (unsigned v = 0; v < 2; v++) {
        ask("POST /v1/volumes {'name':'%s','size_bytes':4194304}", v ? "wal" : "db");
        connect_client("fe1", v ? "wal" : "db");
        for (uint64_t i = 0; i < CELLS; i++) {
            block[0] = last_written[A].cell[v][i];
            assert_int_equal(transfer(NBD_CMD_WRITE, i << 19, block, BLOCK_SIZE, 60), 0);
        }
    }
    expect_words(refusal_of(B, "POST /v1/mirrors {" LIST ",'from':'a'}"), "its own volume db");
    assert_null(mirror_at(B));
    ask("POST /v1/mirrors {" LIST ",'to':'a'}");
    must_order(B, "demote", false);
    write_cell(A, 0, 0);
    catch_up(B);
    assert_int_equal(run_result.n_blocks, 1);
}

/* ---- other work at the secondary ---- */

TEST(other_snapshots_wait_for_the_end_of_a_round)
{
    uint64_t ids[] = {volume_id(B, "db"), volume_id(B, "wal")};
    write_cell(A, 1, 1);
    write_cell(A, 0, 1);
    die_at(B, "write", "wal");
    size_t n = json_array_size(snapshots_named(B, "wal", "auto-"));
    assert_non_null(refusal_of(B, "POST " VOLUME "/snapshots {'name':'s'}", ids[0]));
    assert_non_null(
        refusal_of(B, "POST /v1/snapshots {'name':'s','volume_ids':['%" PRIu64 "','%" PRIu64 "']}",
                   ids[0], ids[1]));
    set_clock_ahead(B, 3700);
    pass_s(30);
    expect_consistent_snapshots(B);
    catch_up(B);
    assert_int_equal(json_array_size(snapshots_named(B, "wal", "auto-")), n + 1);
    expect_consistent_snapshots(B);
}

TEST(rounds_continue_during_a_drill_and_during_healing)
{
    const char *snapshot = newest(B, "id");
    struct image instant = last_written[A];
    ask("PUT " VOLUME "/snapshots/%s/use", volume_id(B, "db"), snapshot);
    for (unsigned v = 0; v < 2; v++) {
        const char *name = v ? "wal" : "db";
        write_both(A, v);
        catch_up(B);
        ask("POST /v1/volumes {'name':'%s-test','from':{'volume_id':'%" PRIu64
            "','snapshot':'%s'}}",
            name, volume_id(B, name), snapshot);
    }
    add_disk("h3", RIG_DISK_BYTES);
    power_off("d3");
    ask("POST /v1/disks/d3/lost");
    for (unsigned i = 0; i < 12; i++) {
        write_both(A, i);
        catch_up(B);
    }
    ask("DELETE /v1/disks/d3");
    assert_int_equal(json_array_size(snapshots_named(B, "db", "mirror-")), 1);
    expect_image(B, "-test", instant);
}

TEST(the_old_list_stays_promotable_until_a_new_volume_has_a_round)
{
    offer_new_volume();
    catch_up(B);
    expect_words(json_text(mirror_at(A), "error"), "lacks volume new");
    assert_string_equal(json_text(mirror_at(A), "state"), "starting");
    assert_null(refusal_of(B, "POST /v1/mirrors {" LONG_LIST ",'from':'a'}"));
    write_both(A, 1);
    die_at(B, "commit", "wal");
    force_promotion(B);
    assert_string_equal(json_text(mirror_at(B), "name"), "db,wal");
    assert_false(try_client("fe1", "new"));
}

TEST(a_new_volume_joins_the_history_of_the_others)
{
    uint64_t id = volume_id(B, "db");
    ask("PUT " VOLUME "/schedule?name=history {'every':'2h','keep':7,'volume_ids':['%" PRIu64
        "','%" PRIu64 "']}",
        id, id, volume_id(B, "wal"));
    offer_new_volume();
    assert_null(refusal_of(B, "POST /v1/mirrors {" LONG_LIST ",'from':'a'}"));
    catch_up(B);
    json_t *schedule = ask("GET " VOLUME "/schedule?name=history", volume_id(B, "new"));
    assert_int_equal(json_array_size(json_object_get(schedule, "volume_ids")), 3);
    assert_int_equal(json_count(schedule, "keep"), 7);
}

TEST(a_volume_that_was_taken_out_can_return)
{
    offer_new_volume();
    assert_null(refusal_of(B, "POST /v1/mirrors {" LONG_LIST ",'from':'a'}"));
    catch_up(B);
    ask("DELETE /v1/mirrors/%s", json_text(mirror_at(B), "id"));
    ask("POST /v1/mirrors {" LIST ",'from':'a','every_seconds':5}");
    write_both(A, 1);
    catch_up(B);
    const char *common = newest(B, "name");
    ask("POST /v1/mirrors {" LONG_LIST ",'from':'a'}");
    for (unsigned i = 0; i < 2; i++) {
        write_both(A, 2);
        die_at(B, "commit", "wal");
    }
    assert_int_equal(json_array_size(snapshots_named(B, "db", common)), 1);
    assert_int_equal(json_array_size(snapshots_named(B, "db", "diverged-")), 0);
    catch_up(B);
    ask("POST /v1/mirrors/promote {" LONG_LIST ",'force':true}");
    must_run_at(B);
    expect_image(B, "", last_written[A]);
}

/* ---- the list over time ---- */

static const char *delete_volume(unsigned site, uint64_t id, const char *query)
{
    rig_select(site);
    disconnect_client();
    json_t *reply = ask("DELETE " VOLUME "%s", id, query);
    pass_s(3);
    return json_string_value(json_array_get(json_object_get(reply, "warnings"), 0));
}

static size_t count_paused(unsigned site)
{
    return json_array_size(json_object_get(mirror_at(site), "paused_volumes"));
}

/* Sets the clock of B, and returns true if its history then takes a snapshot of this volume. */
static bool history_goes_on(const char *volume, int64_t hours)
{
    const json_t *before = json_array_get(snapshots_named(B, volume, "auto-"), 0);
    set_clock_ahead(B, hours * 3700);
    pass_s(10);
    const json_t *after = json_array_get(snapshots_named(B, volume, "auto-"), 0);
    assert_non_null(after);
    return !json_text_is(after, "id", json_text(before, "id"));
}

TEST(the_options_and_the_history_follow_a_shorter_list)
{
    assert_true(history_goes_on("db", 1));
    assert_null(refusal_of(A, "POST /v1/mirrors {'volumes':['wal'],'to':'b'}"));
    write_cell(A, 1, 1);
    must_run_at(B);
    for (unsigned site = A; site <= B; site++) {
        assert_string_equal(json_text(mirror_at(site), "name"), "wal");
        assert_string_equal(json_text(mirror_at(site), "state"), "ok");
        assert_int_equal(json_count(mirror_at(site), "every_seconds"), 5);
    }
    expect_words(json_text(expect_problem("mirror_behind", "db", ""), "message"),
                 "without a mirror");
    assert_true(history_goes_on("wal", 2));
    assert_false(history_goes_on("db", 3));
    assert_null(json_object_get(json_array_get(ask("GET /v1/schedules"), 0), "paused_volumes"));

    /* Until its round has ended, the returning volume does not prevent a promotion. */
    assert_null(refusal_of(A, "POST /v1/mirrors {" LIST ",'to':'b'}"));
    assert_null(refusal_of(B, "POST /v1/mirrors {" LIST ",'from':'a'}"));
    assert_int_equal(count_paused(B), 1);
    catch_up(B);
    assert_true(history_goes_on("db", 4));
}

TEST(the_primary_warns_of_a_shorter_list_at_the_secondary)
{
    assert_null(refusal_of(B, "POST /v1/mirrors {'volumes':['db'],'from':'a'}"));
    must_run_at(B);
    assert_string_equal(json_text(mirror_at(B), "state"), "ok");
    expect_words(json_text(mirror_at(A), "error"), "lacks volume wal");
}

/* Advice: mirror_paused */
TEST(a_volume_in_the_trash_pauses_and_rejoins)
{
    for (unsigned site = A; site <= B; site++) {
        uint64_t id = volume_id(site, "wal");
        assert_true(history_goes_on("wal", 1 + 3 * site));
        write_both(A, 1);
        die_at(B, "commit", "wal");
        expect_words(delete_volume(site, id, ""), "pause for it");
        write_cell(A, 0, 2);
        must_run_at(B);
        assert_string_equal(json_text(mirror_at(B), "name"), "db");
        assert_string_equal(json_text(mirror_at(B), "state"), "ok");
        assert_int_equal(count_paused(B), 1);
        assert_true(history_goes_on("db", 2 + 3 * site));
        if (site == A) {
            assert_false(history_goes_on("wal", 3));
            expect_problem("mirror_paused", "wal", "qbd volume undelete");
            assert_string_equal(json_text(mirror_at(A), "error"), "");
        }
        assert_null(refusal_of(site, "POST " VOLUME "/undelete {}", id));
        write_both(A, 3);
        catch_up(B);
        assert_int_equal(count_paused(A) + count_paused(B), 0);
        assert_int_equal(json_array_size(snapshots_named(B, "wal", "diverged-")), 0);
        expect_consistent_snapshots(B);
    }
}

TEST(a_new_volume_with_the_name_of_a_deleted_one_is_not_mirrored)
{
    uint64_t id = volume_id(A, "wal");
    struct image before = last_written[A];
    delete_volume(A, id, "");
    expect_words(refusal_of(A, "POST /v1/mirrors {'volumes':['wal'],'to':'b'}"), "was deleted");
    ask("POST /v1/volumes {'name':'wal','size_bytes':4096}");
    expect_words(refusal_of(A, "POST /v1/mirrors {" LIST ",'to':'b'}"), "not mirrored");
    expect_words(refusal_of(A, "POST /v1/mirrors/demote {'volumes':['wal']}"), "not mirrored");
    assert_string_equal(json_text(mirror_at(A), "name"), "db");
    assert_false(json_has_text(json_object_get(mirror_at(A), "paused_volumes"), "wal"));
    must_run_at(B);
    rig_select(A);
    json_t *reply = ask("POST " VOLUME "/undelete {'name':'old'}", id);
    expect_words(json_string_value(json_array_get(json_object_get(reply, "warnings"), 0)),
                 "left its mirror");
    must_run_at(B);
    assert_int_equal(count_paused(A) + count_paused(B), 0);
    for (unsigned v = 0; v < 2; v++) {
        ask("POST /v1/mirrors/promote {'volumes':['%s'],'force':true}", v ? "db" : "wal");
        do
            run_at(B);
        while (json_flag(ask("GET " VOLUME, volume_id(B, v ? "db" : "wal")), "secondary"));
    }
    expect_image(B, "", before);
}

static void delete_claim(uint64_t id)
{
    rig_select(A);
    disconnect_client();
    ask("PATCH " VOLUME " {'name':'wal" CLAIM_DELETED_MARK "%" PRIu64 "'}", id, id);
    pass_s(3);
    write_cell(A, 0, 2);
    must_run_at(B);
    assert_int_equal(count_paused(A) + count_paused(B), 2);
}

TEST(a_deleted_claim_pauses_like_a_volume_in_the_trash)
{
    uint64_t id = volume_id(A, "wal");
    ask("POST " VOLUME "/snapshots {'name':'kept'}", id);
    for (unsigned via_trash = 0; via_trash < 2; via_trash++) {
        delete_claim(id);
        assert_string_equal(json_text(mirror_at(A), "error"), "");
        if (via_trash) {
            ask("DELETE " VOLUME "/snapshots/kept", id);
            pass_s(5);
            ask("POST " VOLUME "/undelete {}", id);
            ask("POST " VOLUME "/snapshots {'name':'kept'}", id);
        } else {
            ask("PATCH " VOLUME " {'name':'wal'}", id);
        }
        write_both(A, 1);
        catch_up(B);
        assert_int_equal(count_paused(A) + count_paused(B), 0);
    }
    delete_claim(id);
    assert_null(refusal_of(A, "PATCH " VOLUME " {'name':'saved'}", id));
    must_run_at(B);
    assert_int_equal(count_paused(A) + count_paused(B), 0);
    assert_string_equal(json_text(mirror_at(A), "name"), "db");
}

TEST(a_promotion_leaves_a_paused_volume_out)
{
    delete_volume(A, volume_id(A, "wal"), "");
    write_cell(A, 0, 2);
    must_run_at(B);
    ask("POST /v1/mirrors/promote {" LIST ",'force':true}");
    must_run_at(B);
    assert_string_equal(json_text(mirror_at(B), "role"), "primary");
    assert_int_equal(count_paused(B), 0);
    assert_true(try_client("fe1", "db"));
    assert_false(try_client("fe1", "wal"));
}

TEST(the_promotion_of_a_paused_volume_does_not_promote_the_others)
{
    static const char promote[] = "POST /v1/mirrors/promote {'volumes':['wal'],'force':true}";
    delete_volume(A, volume_id(A, "wal"), "");
    must_run_at(B);
    expect_words(refusal_of(B, "%s", promote), "take it out");
    ask("POST /v1/mirrors {'volumes':['db'],'from':'a'}");
    ask("%s", promote);
    do
        run_at(B);
    while (json_flag(ask("GET " VOLUME, volume_id(B, "wal")), "secondary"));
    assert_false(try_client("fe1", "db"));
}

TEST(a_planned_switch_takes_a_deleted_volume_out)
{
    uint64_t id = volume_id(A, "wal");
    write_cell(A, 0, 2);
    delete_volume(A, id, "");
    must_order(A, "demote", false);
    must_order(B, "promote", false);
    assert_null(refusal_of(A, "POST " VOLUME "/undelete {}", id));
    must_run_at(A);
    assert_string_equal(json_text(mirror_at(A), "role"), "secondary");
    assert_string_equal(json_text(mirror_at(B), "name"), "db");
}

TEST(the_secondary_keeps_its_copy_and_history_when_the_primary_destroys_all)
{
    assert_true(history_goes_on("db", 1));
    expect_words(delete_volume(A, volume_id(A, "db"), "?now=true"),
                 "mirror with site b end for it");
    assert_string_equal(json_text(mirror_at(A), "name"), "wal");
    uint64_t id = volume_id(A, "wal");
    delete_volume(A, id, "");
    assert_string_equal(json_text(mirror_at(A), "state"), "paused");
    assert_false(run_at(B));
    expect_words(run_result.why.text, "site a");
    delete_volume(A, id, "?now=true");
    assert_null(mirror_at(A));
    assert_false(run_at(B));
    assert_false(history_goes_on("db", 2));
    assert_string_equal(json_text(mirror_at(B), "state"), "behind");
    force_promotion(B);
    assert_true(history_goes_on("db", 3));
}

TEST(a_mirror_that_never_ends_a_round_is_behind)
{
    offer_new_volume();
    for (unsigned i = 0; i < 3; i++) {
        assert_string_equal(json_text(mirror_at(A), "state"), "starting");
        write_both(A, i);
        catch_up(B);
    }
    assert_string_equal(json_text(mirror_at(A), "state"), "behind");
    assert_null(refusal_of(B, "POST /v1/mirrors {" LONG_LIST ",'from':'a'}"));
    for (unsigned i = 0; i < 3; i++)
        die_at(B, "commit", "new");
    assert_string_equal(json_text(mirror_at(B), "state"), "behind");
    catch_up(B);
    for (unsigned site = A; site <= B; site++)
        assert_string_equal(json_text(mirror_at(site), "state"), "ok");
}

TEST(volumes_without_a_mirror_are_not_promoted_at_different_rounds)
{
    write_both(A, 1);
    die_at(B, "commit", "wal");
    ask("DELETE /v1/mirrors/%s", json_text(mirror_at(B), "id"));
    expect_words(refusal_of(B, "POST /v1/mirrors/promote {'volumes':['db'],'force':true}"), "wal");
    expect_words(refusal_of(B, "POST /v1/mirrors/promote {'volumes':['wal'],'force':true}"), "db");
    force_promotion(B);
}

TEST(a_secondary_survives_the_loss_of_its_catalog)
{
    write_both(A, 1);
    die_at(B, "commit", "wal");
    power_off("d2 d3");
    pass_s(10);
    ask_manager("m1", "POST /v1/catalog {'rebuild':true,'force':true}");
    start("d2 d3");
    expect_words(json_text(expect_problem("mirror_behind", "wal", "mirror list"), "message"),
                 "without a mirror");
    assert_false(try_client("fe1", "db"));
    force_promotion(B);
    assert_null(mirror_at(B));
}

/* ---- links and disks ---- */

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

TEST(the_history_expires_during_a_round_that_lacks_space)
{
    int64_t hours = 0;
    while (count_history() < 5)
        set_clock_ahead(B, ++hours * 3600);
    set_history(4);
    assert_int_equal(count_history(), 4);
    write_both(A, 1);
    die_at(B, "commit", "db");
    set_clock_ahead(B, ++hours * 3600);
    assert_int_equal(count_history(), 4);
    set_history(3);
    assert_int_equal(count_history(), 3);
    fill_secondary(86);
    for (size_t n = 3; n-- > 0;) { /* A jump of the clock counts as one run. */
        set_clock_ahead(B, (hours += 100) * 3600);
        assert_int_equal(count_history(), n);
    }
    disconnect_client();
    ask("DELETE " VOLUME, volume_id(B, "ballast"));
    pass_s(20);
    catch_up(B);
    pass_s(5);
    assert_int_equal(count_history(), 1);
    expect_consistent_snapshots(B);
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
    await_repair();
    force_promotion(B);
    connect_client("fe1", "db");
    assert_int_equal(transfer(NBD_CMD_READ, BLOCK_SIZE, block, BLOCK_SIZE, 60), 0);
}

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

TEST(a_recovered_secondary_catches_up)
{
    for (unsigned part = 2; part-- > 0;) {
        recover_from_stale_disk(B, part);
        catch_up(B);
    }
}

/* ---- switching ---- */

TEST(a_planned_switch_loses_no_write)
{
    write_both(A, 1);
    assert_false(order_at(B, "promote", false));
    expect_words(json_text(mirror_at(B), "order_error"), "not demoted");
    must_order(A, "demote", false);
    assert_false(try_client("fe1", "db"));
    assert_false(order_at(A, "promote", false));
    must_order(B, "promote", false);
    expect_image(B, "", last_written[A]);
    expect_one_instant(B);
    /* A has not followed B meanwhile, so both sites are demoted. */
    write_both(B, 2);
    must_order(B, "demote", false);
    assert_false(order_at(B, "promote", false));
    must_order(A, "promote", false);
    expect_image(A, "", last_written[B]);
    assert_int_equal(json_array_size(snapshots_named(A, "db", "diverged-")), 0);
}

/* The other site is a primary again in each listing but the first. */
static void call_off(const char *step, char **reply, size_t *bytes)
{
    static unsigned n_listings;
    if (strcmp(step, "list") != 0 || n_listings++ == 0)
        return;
    for (char *role; (role = memmem(*reply, *bytes, "demoted", strlen("demoted")));)
        memcpy(role, "primary", strlen("primary"));
}

TEST(a_switch_that_is_called_off_makes_no_second_primary)
{
    write_both(A, 1);
    must_order(A, "demote", false);
    run_faults.edit_reply = call_off;
    assert_false(order_at(B, "promote", false));
    expect_words(json_text(mirror_at(B), "order_error"), "called off");
    assert_string_equal(json_text(mirror_at(B), "role"), "secondary");
    must_order(A, "promote", true);
    write_both(A, 2);
    catch_up(B);
}

#define CANCEL "POST /v1/mirrors/promote {'volumes':['wal'],'cancel':true}"

TEST(a_switch_is_called_off_without_the_link)
{
    expect_words(refusal_of(A, CANCEL), "nothing to cancel");
    write_both(A, 1);
    must_order(A, "demote", false);
    assert_null(refusal_of(A, CANCEL));
    assert_false(order_at(B, "promote", false));
    expect_words(run_result.why.text, "calling the switch off");
    assert_null(refusal_of(A, CANCEL));
    run_faults.is_link_down = true;
    must_run_at(A);
    write_both(A, 2);
    catch_up(B);
}

TEST(a_switch_is_called_off_after_the_hand_over_only_if_the_other_site_confirms_it)
{
    must_order(A, "demote", false);
    run_faults.dies_at_step = "promote";
    assert_false(order_at(B, "promote", false));
    ask("POST /v1/mirrors/promote {" LIST "}");
    for (unsigned is_down = 0; is_down < 2; is_down++) {
        assert_null(refusal_of(A, CANCEL));
        run_faults.is_link_down = is_down;
        assert_false(run_at(A));
        expect_words(run_result.why.text, "may have been promoted");
    }
    assert_null(refusal_of(B, CANCEL));
    assert_null(refusal_of(A, CANCEL));
    must_run_at(A);
    deliver_late_action();
    write_both(A, 2);
    catch_up(B);
}

TEST(the_demotion_of_one_of_two_primaries_is_not_called_off_without_the_link)
{
    force_promotion(B);
    must_run_at(B);
    must_order(A, "demote", true);
    assert_null(refusal_of(A, CANCEL));
    run_faults.is_link_down = true;
    assert_false(run_at(A));
    expect_words(run_result.why.text, "may have been promoted");
}

TEST(a_finished_switch_cannot_be_called_off)
{
    must_order(A, "demote", false);
    assert_null(refusal_of(B, "POST /v1/mirrors/promote {" LIST "}"));
    die_at(B, "promote", "wal");
    expect_words(refusal_of(B, CANCEL), "has begun");
    must_run_at(B);
    assert_null(refusal_of(A, CANCEL));
    assert_false(run_at(A));
    expect_words(run_result.why.text, "is the primary now");
}

static unsigned count_partial_snapshots(void)
{
    json_t *all = snapshots_of(B, "db"), *s;
    unsigned n = 0;
    size_t i;
    json_array_foreach(all, i, s)
        n += json_text_is(s, "kind", "mirror_partial") && json_text_is(s, "state", "live");
    return n;
}

TEST(a_forced_promotion_frees_the_unfinished_round_before_its_rollback)
{
    write_both(A, 1);
    die_at(B, "commit", "db");
    die_at(B, "commit", "db");
    assert_int_equal(count_partial_snapshots(), 1);
    ask("POST /v1/mirrors/promote {" LIST ",'force':true}");
    die_at(B, "roll-back", "db");
    assert_int_equal(count_partial_snapshots(), 0);
    force_promotion(B);
}

/* It writes or trims the whole volume, and keeps the cells of the model valid. */
static void rewrite_volume(unsigned volume, bool trims)
{
    rig_select(A);
    connect_client("fe1", volume ? "wal" : "db");
    for (uint64_t at = 0; at < last_written[A].size_bytes[volume]; at += SIM_MIB / 2)
        assert_int_equal(
            trims ? transfer(NBD_CMD_TRIM, at + BLOCK_SIZE, NULL, SIM_MIB / 2 - BLOCK_SIZE, 60)
                  : write_bytes(at + BLOCK_SIZE, SIM_MIB / 2 - BLOCK_SIZE),
            0);
    write_cell(A, volume, 0);
}

static void delay_at_the_secondary(const char *step)
{
    rig_select(B);
    if (strcmp(step, "blocks") == 0)
        pass_s(2);
}

TEST(a_long_round_keeps_the_rate_of_its_site)
{
    assert_null(refusal_of(B, "PATCH /v1/sites/a {'rate_bytes':65536}"));
    rig_select(A);
    connect_client("fe1", "db");
    write_data(BLOCK_SIZE, 100 * BLOCK_SIZE);
    write_both(A, 1);
    run_faults.before = delay_at_the_secondary;
    catch_up(B);
    assert_int_equal(run_result.n_blocks, 102);
    uint64_t due_ms = json_count(mirror_at(B), "round_bytes") * 1000 / 65536;
    assert_in_range(run_result.slept_ms, max_u64(due_ms, 11) - 10, due_ms);
}

static void delay_and_expect_progress(const char *step)
{
    rig_select(B);
    if (strcmp(step, "blocks") == 0)
        pass_s(6);
    if (strcmp(step, "commit") == 0)
        expect_words(json_text(mirror_at(B), "error"), "is fetching data");
}

TEST(a_long_round_shows_that_the_error_is_from_the_run_before_it)
{
    rewrite_volume(0, false);
    write_both(A, 1);
    run_faults.is_link_down = true;
    assert_false(run_at(B));
    run_faults.before = delay_and_expect_progress;
    catch_up(B);
}

/* db has ended a round that wal has not, and the disks are full. */
static void interrupt_on_full_disks(bool trims)
{
    rewrite_volume(0, false);
    catch_up(B);
    rewrite_volume(0, trims);
    die_at(B, "commit", "wal");
    rig_select(B);
    uint64_t id = id_of(ask("POST /v1/volumes {'name':'ballast','size_bytes':16777216}"));
    connect_client("fe1", "ballast");
    for (unsigned i = 0;; i++, pass_s(2)) {
        const json_t *disk = ask("GET /v1/disks/d1");
        if (json_count(disk, "used_bytes") + 3 * SIM_MIB > json_count(disk, "capacity_bytes"))
            break;
        if (i % 16 == 0)
            ask("POST " VOLUME "/snapshots {'name':'s%u','force':true}", id, i);
        assert_int_equal(write_bytes(i % 16 * SIM_MIB, SIM_MIB), 0);
    }
    disconnect_client();
}

TEST(a_forced_promotion_uses_the_space_of_a_newer_snapshot)
{
    interrupt_on_full_disks(false);
    ask("POST /v1/mirrors/promote {" LIST ",'force':true}");
    die_at(B, "roll-back", "db");
    assert_int_equal(json_array_size(snapshots_named(B, "db", "mirror-")), 1);
    force_promotion(B);
    assert_int_not_equal(last_written[B].cell[0][0], last_written[A].cell[0][0]);
}

TEST(a_forced_promotion_that_lacks_room_to_undo_a_trim_says_so)
{
    interrupt_on_full_disks(true);
    assert_false(order_at(B, "promote", true));
    expect_words(json_text(mirror_at(B), "order_error"), "delete snapshots or volumes");
    ask("DELETE " VOLUME, volume_id(B, "ballast"));
    pass_s(20);
    force_promotion(B);
}

TEST(a_planned_switch_leaves_no_volume_behind)
{
    offer_new_volume();
    disconnect_client();
    ask("POST /v1/mirrors/demote {" LONG_LIST "}");
    must_run_at(A);
    assert_false(order_at(B, "promote", false));
    expect_words(run_result.why.text, "more volumes");
}

TEST(an_order_adds_no_volume_to_a_mirror)
{
    assert_null(refusal_of(A, "POST /v1/volumes {'name':'new','size_bytes':4096}"));
    expect_words(refusal_of(A, "POST /v1/mirrors/demote {" LONG_LIST "}"), "no volume new");
    expect_words(refusal_of(A, "POST /v1/mirrors/promote {" LONG_LIST "}"), "no volume new");
}

TEST(a_refused_demotion_changes_no_volume)
{
    write_cell(A, 1, 1);
    ask("POST /v1/mirrors/demote {" LIST "}");
    assert_false(run_at(A));
    expect_words(run_result.why.text, "in use");
    assert_string_equal(json_text(mirror_at(A), "role"), "primary");
    assert_string_equal(json_text(mirror_at(A), "order"), "");
}

static void write_while_admitted(const char *step)
{
    rig_select(A);
    if (try_client("fe1", "wal"))
        write_cell(A, 1, 1);
}

TEST(a_demotion_keeps_the_last_acknowledged_write)
{
    ask("POST " VOLUME "/attachment {'host':'h1'}", volume_id(A, "db"));
    expect_words(refusal_of(A, "POST /v1/mirrors/demote {" LIST "}"), "attached to h1");
    run_faults.before = write_while_admitted;
    must_order(A, "demote", true);
    must_order(B, "promote", false);
    expect_image(B, "", last_written[A]);
}

/* Advice: mirror_two_primaries, mirror_diverged */
TEST(the_old_primary_returns_with_writes)
{
    force_promotion(B);
    must_run_at(B);
    for (unsigned site = A; site <= B; site++) {
        rig_select(site);
        expect_problem("mirror_two_primaries", "db", "qbd mirror demote");
    }
    write_both(A, 1);
    write_cell(B, 0, 2);
    must_order(A, "demote", true);
    catch_up(A);
    assert_int_equal(run_result.n_compared, 3);
    expect_problem("mirror_diverged", "db", "qbd snapshot delete");
    expect_diverged(A, last_written[A]);
    expect_healthy();
    rig_select(B);
    expect_healthy();
}

TEST(the_old_primary_returns_without_writes)
{
    force_promotion(B);
    write_cell(B, 0, 2);
    must_order(A, "demote", true);
    catch_up(A);
    assert_int_equal(run_result.n_compared, 1);
    expect_healthy();
}

TEST(two_demoted_sites_with_their_own_writes_wait_for_an_operator)
{
    force_promotion(B);
    for (unsigned site = A; site <= B; site++) {
        write_both(site, site);
        must_order(site, "demote", false);
    }
    assert_false(run_at(A));
    assert_false(order_at(B, "promote", false));
    expect_words(run_result.why.text, "both sites are demoted");
    force_promotion(B);
    catch_up(A);
}

TEST(an_interrupted_promotion_continues_with_the_same_snapshot)
{
    for (unsigned site = B, i = 0; i < 3; i++, site = !site) {
        write_cell(!site, 1, 1);
        write_cell(!site, 0, 1);
        die_at(site, i == 1 ? "commit" : "write", "wal");
        /* The volume with the newer snapshot is promoted last. */
        ask("POST /v1/mirrors {'volumes':['wal','db'],'from':'%s'}", site == A ? "b" : "a");
        ask("POST /v1/mirrors/promote {'volumes':['db'],'force':true}");
        die_at(site, i < 2 ? "promote" : "roll-back", "db");
        if (i == 2)
            ask("POST /v1/mirrors/promote {" LIST ",'force':true}");
        must_run_at(site);
        expect_one_instant(site);
        ask("POST /v1/mirrors {" LIST ",'to':'%s'}", site == A ? "b" : "a");
        bring_back(!site);
    }
}

static void deliver_before_commit(const char *step)
{
    if (strcmp(step, "commit") == 0)
        deliver_late_action();
}

static void deliver_before_write(const char *step)
{
    if (strcmp(step, "write") == 0)
        deliver_late_action();
}

TEST(the_late_actions_of_a_dead_run_have_no_effect)
{
    for (unsigned i = 0; i < 2; i++) {
        write_both(A, 1);
        die_at(B, i ? "commit" : "write", "db");
        write_both(A, 1);
        run_faults.before = i ? deliver_before_write : deliver_before_commit;
        catch_up(B);
    }
}

/* ---- a death at each action ---- */

TEST(each_action_of_a_round_may_be_the_last_before_a_promotion)
{
    bool has_died = true;
    for (unsigned at = 1, site = B; has_died; at++, site = !site) {
        write_cell(!site, 1, at % CELLS);
        write_both(!site, at + 1);
        run_faults.dies_at = at;
        has_died = !run_at(site);
        assert_true(has_died == run_result.has_died);
        expect_consistent_snapshots(site);
        force_promotion(site);
        deliver_late_action();
        expect_image(site, "", last_written[site]);
        bring_back(!site);
    }
}

/* Repeats the order after its run has died. Returns false if the run had too few actions. */
static bool interrupt_order(unsigned site, const char *order, bool force, unsigned at)
{
    run_faults.dies_at = at;
    if (order_at(site, order, force))
        return false;
    assert_true(run_result.has_died);
    must_order(site, order, force);
    deliver_late_action();
    return true;
}

TEST(each_action_of_a_forced_promotion_and_of_the_way_back_may_fail)
{
    bool has_died = true;
    for (unsigned at = 1, site = B; has_died; at++, site = !site) {
        write_cell(!site, 1, 2);
        write_both(!site, 3);
        die_at(site, "write", "wal");
        has_died = interrupt_order(site, "promote", true, at);
        expect_one_instant(site);
        write_both(site, 4);
        must_order(!site, "demote", true);
        run_faults.dies_at = at;
        has_died |= !run_at(!site);
        catch_up(!site);
        expect_diverged(!site, last_written[!site]);
    }
}

TEST(each_action_of_a_planned_switch_may_fail)
{
    bool has_died = true;
    for (unsigned at = 1, site = B; has_died; at++, site = !site) {
        write_both(!site, at);
        interrupt_order(!site, "demote", false, 1 + at % 6);
        has_died = interrupt_order(site, "promote", false, at);
        expect_image(site, "", last_written[!site]);
        expect_one_instant(site);
        if (at % 3)
            catch_up(!site);
        assert_int_equal(json_array_size(snapshots_named(!site, "db", "diverged-")), 0);
    }
}

static unsigned seed, secondary;

static unsigned draw(unsigned n)
{
    return (unsigned)rand_r(&seed) % n;
}

static void disturb(const char *step)
{
    static const char *const daemons[] = {"d1", "d2", "d3", "fe1", "fe2",     "h1",
                                          "h2", "h3", "m1", "m2",  "h1 h2 h3"};
    unsigned choice = draw(40);
    if (choice < 8) {
        (choice < 6 ? write_cell : trim_cell)(!secondary, draw(2), draw(CELLS));
    } else if (choice == 8) {
        resize_volume(!secondary, draw(2), (1 + draw(5)) * SIM_MIB);
    } else if (choice == 9) {
        deliver_late_action();
    } else if (choice == 10) {
        const char *names = daemons[draw(ARRAY_LEN(daemons))];
        rig_select(draw(2));
        disconnect_client();
        power_off(names);
        pass_s(draw(5));
        start(names);
        pass_s(10);
    }
}

/* QBD_SEED selects other histories. */
TEST(each_promotion_shows_one_instant_while_daemons_crash)
{
    seed = getenv("QBD_SEED") ? (unsigned)strtoul(getenv("QBD_SEED"), NULL, 10) : 1;
    secondary = B;
    for (unsigned i = 0; i < 40; i++) {
        run_faults = (struct run_faults){.dies_at = draw(50), .before = disturb};
        run_at(secondary);
        expect_consistent_snapshots(secondary);
        if (draw(4) > 0)
            continue;
        force_promotion(secondary);
        secondary = !secondary;
        bring_back(secondary);
    }
}

/* ---- an intruder at the other site ---- */

TEST(a_batch_may_cross_into_another_part)
{
    assert_int_equal(step_as_site(A,
                                  "{'step':'blocks'," LIST
                                  ",'volume':'db','snapshot':'%s','blocks':[[%u,2]]}",
                                  newest(A, "id"), (unsigned)CHUNK_BLOCKS - 1),
                     200);
}

TEST(a_secondary_takes_snapshots_while_the_primary_takes_none)
{
    write_cell(A, 0, 0);
    run_faults.dies_at_step = "snapshot";
    assert_false(run_at(B));
    ask("POST " VOLUME "/snapshots {'name':'own'}", volume_id(B, "db"));
}

TEST(a_new_volume_does_not_hide_the_lag_of_the_others)
{
    rig_select(B);
    pass_s(60);
    ask("POST /v1/mirrors {'volumes':['db','wal','new'],'from':'a'}");
    assert_string_equal(json_text(mirror_at(B), "state"), "starting");
    pass_s(20);
    assert_string_equal(json_text(mirror_at(B), "state"), "behind");
}

TEST(a_site_changes_nothing_at_a_secondary)
{
    static const char *const steps[] = {"delete", "snapshot",  "demote", "promote", "begin",
                                        "commit", "roll-back", "resize", "create"};
    const char *id = newest(B, "id");
    for (size_t i = 0; i < ARRAY_LEN(steps); i++)
        assert_in_range(
            step_as_site(B, "{'step':'%s'," LIST ",'volume':'db','snapshot':'%s'}", steps[i], id),
            400, 403);
    pass_s(100);
    assert_int_equal(step_as_site(B, "{'step':'report'," LIST ",'synced_ms':9000000000000}"), 200);
    assert_string_equal(json_text(mirror_at(B), "state"), "behind");
    force_promotion(B);
}

TEST(a_site_reaches_only_the_snapshots_of_its_mirror)
{
    const char *own =
        json_text(ask("POST " VOLUME "/snapshots {'name':'mirror-own'}", volume_id(A, "db")), "id");
    assert_int_equal(
        step_as_site(A, "{'step':'delete'," LIST ",'volume':'db','snapshot':'%s'}", own), 403);
    assert_int_equal(
        step_as_site(A, "{'step':'blocks'," LIST ",'volume':'db','snapshot':'%s','blocks':[[0,1]]}",
                     own),
        404);
    assert_int_equal(step_as_site(A, "{'step':'demote'," LIST ",'volume':'db'}"), 400);
    ask("POST /v1/volumes {'name':'secret','size_bytes':4096}");
    assert_int_equal(step_as_site(A, "{'step':'snapshot','volumes':['db','secret']}"), 404);
    assert_int_equal(step_as_site(A, "{'step':'snapshot'," LIST "}"), 201);
    assert_int_equal(step_as_site(A, "{'step':'snapshot'," LIST "}"), 409);
}

static void falsify(json_t *json)
{
    static const char *const values[] = {
        "0",    "1",  "-1", "4096", "9223372036854775807", "null",
        "true", "[]", "{}", "\"\"", "\"demoted\"",         "\"11111111111111111111111111111111\"",
        "[{}]"};
    for (size_t i = 0; i < json_array_size(json); i++)
        falsify(json_array_get(json, i));
    for (void *i = json_object_iter(json); i; i = json_object_iter_next(json, i)) {
        falsify(json_object_iter_value(i));
        if (draw(40) == 0)
            json_object_iter_set_new(
                json, i, json_loads(values[draw(ARRAY_LEN(values))], JSON_DECODE_ANY, NULL));
    }
}

static void lie(const char *step, char **reply, size_t *bytes)
{
    json_t *json = json_loadb(*reply, *bytes, 0, NULL);
    if (json) {
        falsify(json);
        *reply = json_dumps(json, 0);
        *bytes = strlen(*reply);
    } else if (draw(4) == 0) {
        (*reply)[draw((unsigned)*bytes)] ^= 1;
    }
}

TEST(each_lie_of_the_primary_leaves_the_history_and_a_snapshot_to_promote)
{
    struct image before = last_written[A];
    struct why suffix;
    set_clock_ahead(B, 3700);
    pass_s(5);
    why_set(&suffix, "@%s",
            json_text(json_array_get(snapshots_named(B, "db", "auto-"), 0), "name"));
    seed = getenv("QBD_SEED") ? (unsigned)strtoul(getenv("QBD_SEED"), NULL, 10) : 1;
    for (unsigned i = 0; i < 60; i++) {
        write_both(A, i);
        run_faults.edit_reply = lie;
        run_at(B);
        assert_string_equal(json_text(mirror_at(B), "role"), "secondary");
    }
    must_order(B, "promote", true);
    expect_image(B, suffix.text, before);
}
