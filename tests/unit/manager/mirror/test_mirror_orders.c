/* SPDX-License-Identifier: Apache-2.0 */
/* Promotions and demotions of a mirror (docs/internals/mirror.md). */
#include "base/proto/nbd.h"
#include "manager/mirror/mirrors.h"
#include "tests/lib/manager/mirror_steps.h"

EACH_TEST(WITH(mirror_setup, mirror_teardown));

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

TEST(an_order_of_a_later_version_gets_no_run)
{
    const char *key = json_text(mirror_at(B), "id");
    struct manager *m = daemon_named(leader())->frontend->manager;
    struct mirror_record record = mirror_record_get(m->term.catalog, key);
    struct mirror_state *runs = mirror_state(m->mirrors, &record);
    mirror_restart(m->mirrors, &record);
    assert_int_equal(
        catalog_update(m->term.catalog, "mirror", key, json_pack("{ss}", "order", "swap")), 0);

    pass_s(20);
    assert_string_equal(runs->run.text, "");
    assert_string_equal(json_text(mirror_at(B), "order"), "swap");
    expect_words(json_text(mirror_at(B), "error"), "a later version");
    expect_words(refusal_of(B, "POST /v1/mirrors/promote {" LIST "}"), "unfinished");
}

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

/* Leaves a little less than so many bytes free. */
static void fill_secondary(uint64_t free_bytes)
{
    rig_select(B);
    uint64_t id = id_of(ask("POST /v1/volumes {'name':'ballast','size_bytes':16777216}"));
    connect_client("fe1", "ballast");
    for (unsigned i = 0;; i++, pass_s(2)) {
        const json_t *disk = ask("GET /v1/disks/d1");
        if (json_count(disk, "used_bytes") + free_bytes > json_count(disk, "capacity_bytes"))
            break;
        if (i % 16 == 0)
            ask("POST " VOLUME "/snapshots {'name':'s%u','force':true}", id, i);
        assert_int_equal(write_bytes(i % 16 * SIM_MIB, SIM_MIB), 0);
    }
    disconnect_client();
}

/* The run has crashed after db has ended a round that wal has not, and the disks are full. */
static void interrupt_on_full_disks(bool trims)
{
    rewrite_volume(0, false);
    catch_up(B);
    rewrite_volume(0, trims);
    die_at(B, "commit", "wal");
    fill_secondary(3 * SIM_MIB);
}

static void lose_primary_after_db(const char *step)
{
    static bool has_written;
    run_faults.is_link_down |= has_written;
    has_written = strcmp(step, "write") == 0;
}

TEST(the_loss_of_the_primary_in_a_round_leaves_no_trim_to_undo)
{
    rewrite_volume(0, false);
    catch_up(B);
    rewrite_volume(0, true);
    resize_volume(A, 0, SIM_MIB / 2);
    write_cell(A, 1, 1);
    run_faults.before = lose_primary_after_db;
    assert_false(run_at(B));
    assert_int_equal(json_count(mirror_at(B), "undo_need_bytes"), 0);
    assert_int_equal(json_count(mirror_at(B), "undo_freed_bytes"), BLOCK_SIZE);

    fill_secondary(3 * SIM_MIB);
    force_promotion(B);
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

TEST(a_forced_promotion_may_use_all_space)
{
    rewrite_volume(0, false);
    catch_up(B);
    rewrite_volume(0, true);
    die_at(B, "commit", "wal");
    fill_secondary(6 * SIM_MIB); /* The rollback needs 4 MiB, and other jobs must leave 3 MiB. */
    force_promotion(B);
}

TEST(a_forced_promotion_that_lacks_room_to_undo_a_trim_says_so)
{
    interrupt_on_full_disks(true);
    assert_in_range(json_count(mirror_at(B), "undo_need_bytes"), 3 * SIM_MIB, 4 * SIM_MIB);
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
    /* The forced demotion would bar a writer that has the lock. */
    ask("PATCH " VOLUME " {'multi_writer':true}", volume_id(A, "wal"));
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
        if (i == 2) {
            assert_true(json_flag(ask("GET " VOLUME, volume_id(site, "wal")), "secondary"));
            ask("POST /v1/mirrors/promote {" LIST ",'force':true}");
        }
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

static unsigned secondary;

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
    start_drawing();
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
