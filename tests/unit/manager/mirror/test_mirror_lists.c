/* SPDX-License-Identifier: Apache-2.0 */
/* A mirror whose list of volumes changes over time (docs/internals/mirror.md). */
#include "base/api/claim.h"
#include "tests/lib/manager/mirror_steps.h"

EACH_TEST(WITH(mirror_setup, mirror_teardown));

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

/* Sets the clock of B, and tries a round. Returns true if the history then takes a snapshot of this
 * volume. */
static bool history_goes_on(const char *volume, int64_t hours)
{
    const json_t *before = json_array_get(snapshots_named(B, volume, "auto-"), 0);
    set_clock_ahead(B, hours * 3700);
    if (json_text_is(mirror_at(B), "role", "secondary"))
        (void)run_at(B);
    pass_s(10);
    const json_t *after = json_array_get(snapshots_named(B, volume, "auto-"), 0);
    assert_non_null(after);
    return !json_text_is(after, "id", json_text(before, "id"));
}

static void expect_interval(uint64_t every_s)
{
    for (unsigned site = A; site <= B; site++)
        assert_int_equal(json_count(mirror_at(site), "every_seconds"), every_s);
}

TEST(the_interval_can_be_changed_at_both_sites)
{
    assert_null(refusal_of(A, "POST /v1/mirrors {" LIST ",'to':'b','every_seconds':20}"));
    must_run_at(B);
    expect_interval(20);
    must_run_at(B);

    assert_null(refusal_of(A, "POST /v1/mirrors {" LIST ",'to':'b','every_seconds':10}"));
    must_run_at(B);
    must_run_at(B);
    expect_interval(10);

    /* A later change at the secondary replaces one that it has not taken over yet. */
    assert_null(refusal_of(A, "POST /v1/mirrors {" LIST ",'to':'b','every_seconds':30}"));
    assert_null(refusal_of(B, "POST /v1/mirrors {" LIST ",'from':'a','every_seconds':7}"));
    must_run_at(B);
    expect_interval(7);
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

TEST(a_volume_that_returns_at_the_secondary_first_waits_for_the_primary)
{
    assert_null(refusal_of(A, "POST /v1/mirrors {'volumes':['wal'],'to':'b'}"));
    must_run_at(B);
    assert_null(refusal_of(B, "POST /v1/mirrors {" LIST ",'from':'a'}"));
    must_run_at(B);
    assert_int_equal(count_paused(B), 1);
    expect_problem("mirror_paused", "db", "same list at the primary");

    write_both(A, 1);
    assert_null(refusal_of(A, "POST /v1/mirrors {" LIST ",'to':'b'}"));
    catch_up(B);
    assert_int_equal(count_paused(B), 0);

    /* After that round, it follows the primary's list again. */
    assert_null(refusal_of(A, "POST /v1/mirrors {'volumes':['wal'],'to':'b'}"));
    must_run_at(B);
    assert_int_equal(count_paused(B), 0);
    assert_string_equal(json_text(mirror_at(B), "name"), "wal");
}

TEST(a_volume_whose_schedules_leave_no_room_gets_no_history)
{
    ask("PUT " VOLUME "/schedule {'every':'1h','keep':240}", volume_id(A, "db"));
    must_order(A, "demote", false);
    must_order(B, "promote", false);
    must_run_at(A);
    assert_string_equal(json_text(mirror_at(A), "error"), "");

    const json_t *history = json_array_get(ask("GET /v1/schedules"), 1);
    assert_string_equal(json_text(history, "name"), "history");
    assert_string_equal(json_text(history, "volume"), "wal");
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
    pass_s(2);
    power_off(leader());
    while (!*leader())
        sim_run_for(cluster->world, NS_PER_MS);
    expect_words(refusal_of(B, "POST /v1/mirrors/promote {'volumes':['db'],'force':true}"),
                 "still reading");
    pass_s(10);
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
