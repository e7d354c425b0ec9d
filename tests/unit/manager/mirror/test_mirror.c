/* SPDX-License-Identifier: Apache-2.0 */
/* The rounds of a mirror between two simulated clusters (docs/internals/mirror.md). */
#include <stdio.h>

#include "base/api/mirror_batch.h"
#include "base/proto/nbd.h"
#include "base/util/must.h"
#include "tests/lib/manager/mirror_steps.h"

EACH_TEST(WITH(mirror_setup, mirror_teardown));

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

static bool has_default_schedule(unsigned site)
{
    json_t *all = ask("GET /v1/schedules?volume_id=%" PRIu64, volume_id(site, "db"));
    for (size_t i = 0; i < json_array_size(all); i++)
        if (json_flag(json_array_get(all, i), "by_default"))
            return true;
    return false;
}

TEST(the_default_schedule_runs_only_at_the_primary)
{
    for (unsigned site = A; site <= B; site++) {
        rig_select(site);
        ask("PUT /v1/schedule-templates/gold {'every':'10s','keep':100}");
        ask("PATCH /v1/settings {'default-schedule':'gold'}");
        pass_s(3);
        assert_int_equal(has_default_schedule(site), site == A);
    }

    must_order(A, "demote", false);
    must_order(B, "promote", false);
    pass_s(3);
    assert_true(has_default_schedule(B));
    assert_false(has_default_schedule(A));

    size_t n_snapshots = json_array_size(snapshots_named(A, "db", "auto-"));
    pass_s(40);
    assert_int_equal(json_array_size(snapshots_named(A, "db", "auto-")), n_snapshots);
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

TEST(a_new_leader_does_not_take_its_start_for_the_progress_of_a_round)
{
    rig_select(A);
    pass_s(100);
    power_off(leader());
    while (!*leader())
        pass_s(1);
    pass_s(5);
    assert_int_equal(step_as_site(A, "{'step':'list'," LIST ",'is_primary':false}"), 200);
    expect_words(json_text(mirror_at(A), "error"), "does not fetch");
    assert_int_equal(step_as_site(A, "{'step':'snapshot'," LIST "}"), 201);
    expect_words(json_text(mirror_at(A), "error"), "raise its interval");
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
    start_drawing();
    for (unsigned i = 0; i < 60; i++) {
        write_both(A, i);
        run_faults.edit_reply = lie;
        run_at(B);
        assert_string_equal(json_text(mirror_at(B), "role"), "secondary");
    }
    must_order(B, "promote", true);
    expect_image(B, suffix.text, before);
}
