/* SPDX-License-Identifier: Apache-2.0 */
/* The rounds of a mirror whose secondary is short of space (docs/internals/mirror.md#space). */
#include <string.h>

#include "base/proto/nbd.h"
#include "manager/control/control.h"
#include "tests/lib/manager/mirror_steps.h"

EACH_TEST(WITH(mirror_setup, mirror_teardown));

/* The tests use the space of db behind the cells of the model. */
#define FIRST_MIB 4u
#define DATA_MIB 20u

static int64_t hour;

static double secondary_fill_percent(void)
{
    rig_select(B);
    return json_number_value(json_object_get(ask("GET /v1/disks/d1"), "fill_percent"));
}

/* Gives a range of the primary new contents, or trims it. */
static void change_primary(uint16_t command, unsigned first_mib, unsigned n_mib)
{
    static uint8_t data[128 * SIM_KIB], serial;
    memset(data, ++serial | 1, sizeof data);
    data[0] = serial;
    rig_select(A);
    connect_client("fe1", "db");
    for (uint64_t at = 0; at < n_mib * SIM_MIB; at += sizeof data)
        assert_int_equal(transfer(command, (FIRST_MIB + first_mib) * SIM_MIB + at,
                                  command == NBD_CMD_WRITE ? data : NULL, sizeof data, 60),
                         0);
    disconnect_client();
}

static void fill_secondary(double percent)
{
    rig_select(B);
    ask("POST /v1/volumes {'name':'ballast','size_bytes':67108864}");
    connect_client("fe1", "ballast");
    for (uint64_t at = 0; secondary_fill_percent() < percent; at += SIM_MIB / 2, pass_s(1))
        assert_int_equal(write_bytes(at, SIM_MIB / 2), 0);
    disconnect_client();
    pass_s(10);
}

/* The history then has a snapshot of the primary's present contents. */
static void end_hour(void)
{
    catch_up(B);
    set_clock_ahead(B, ++hour * 3600);
    catch_up(B);
    pass_s(10);
}

/* A shard also calls itself full if it lacks about 2 MiB for each open part. That is a fifth of
 * these tiny disks, and would hide the limits that apply to disks of a real size. */
static void ignore_credits_of_open_parts(struct msg *m)
{
    ((struct inventory_reply *)m->u.inventory_reply)->shard.flags &= ~(uint32_t)SHARD_FULL;
}

static void begin_with_data(void)
{
    /* Each open part takes a share of the credits, so the tests use few parts. */
    for (unsigned site = A; site <= B; site++) {
        rig_select(site);
        daemon_named(leader())->frontend->manager->span_bounds = SPAN_BOUNDS_DEFAULT;
        tamper(NULL, NULL, MSG_INVENTORY_REPLY, ignore_credits_of_open_parts);
    }

    hour = 0;
    resize_volume(A, 0, 64 * SIM_MIB);
    change_primary(NBD_CMD_WRITE, 0, DATA_MIB);
    end_hour();
}

static size_t count_history(void)
{
    return json_array_size(snapshots_named(B, "db", "auto-"));
}

/* Returns true if one of some runs succeeds. They take longer than a shortage must last. */
static bool resumes(void)
{
    for (unsigned i = 0; i < 12; i++)
        if (run_at(B))
            return true;
    return false;
}

TEST(a_round_may_exceed_the_limit_if_its_snapshots_free_the_space_later)
{
    begin_with_data();
    fill_secondary(70);
    size_t n_history = count_history();
    change_primary(NBD_CMD_WRITE, 0, 10);
    catch_up(B);
    assert_true(secondary_fill_percent() > 85);

    write_both(A, 1);
    catch_up(B);
    assert_int_equal(count_history(), n_history);
}

TEST(a_round_does_not_start_if_a_lasting_snapshot_keeps_the_space)
{
    begin_with_data();
    ask("POST " VOLUME "/snapshots {'name':'mine'}", volume_id(B, "db"));
    fill_secondary(70);
    change_primary(NBD_CMD_WRITE, 0, 10);
    assert_false(run_at(B));
    assert_int_equal(run_result.n_blocks, 0);
    expect_words(json_text(mirror_at(A), "error"), "MiB, because it would become at least 85 %");

    /* The volumes have stayed complete, so they allow this. */
    ask("POST " VOLUME "/snapshots {'name':'other'}", volume_id(B, "wal"));
    ask("DELETE " VOLUME "/snapshots/mine", volume_id(B, "db"));
    catch_up(B);
}

TEST(an_interrupted_round_needs_room_only_for_the_rest)
{
    begin_with_data();
    fill_secondary(70);
    change_primary(NBD_CMD_WRITE, 0, 10);
    die_at(B, "commit", "db");
    pass_s(10);
    assert_true(secondary_fill_percent() > 85);
    catch_up(B);
}

TEST(a_round_that_only_trims_is_always_admitted)
{
    begin_with_data();
    fill_secondary(96);
    change_primary(NBD_CMD_TRIM, 0, 10);
    must_run_at(B);
}

/* The two oldest snapshots of db with data each hold 5 MiB that no other one has. */
static void make_history(void)
{
    begin_with_data();
    for (unsigned i = 0; i < 2; i++) {
        change_primary(NBD_CMD_WRITE, 0, 5);
        end_hour();
    }
    fill_secondary(80);
}

TEST(only_the_history_that_the_round_needs_expires_early)
{
    make_history();
    const json_t *before = snapshots_named(B, "db", "auto-");
    change_primary(NBD_CMD_WRITE, 5, 10);

    /* The first snapshot is empty, so the round needs two. An intruder must not be able to wipe out
     * the history at once, so the second one is offered only after half an interval. */
    assert_false(resumes());
    assert_int_equal(count_history(), json_array_size(before));
    set_clock_ahead(B, hour * 3600 + 1800);

    /* The run that deletes history also finishes its round. */
    assert_true(run_at(B));

    /* The lists begin with the newest snapshot. */
    const json_t *after = snapshots_named(B, "db", "auto-");
    assert_int_equal(json_array_size(after), 2);
    assert_string_equal(json_text(json_array_get(after, 1), "id"),
                        json_text(json_array_get(before, 1), "id"));
    assert_int_equal(json_array_size(snapshots_named(B, "wal", "auto-")), 2);
}

TEST(history_stays_if_the_round_would_not_fit_without_it)
{
    make_history();
    set_clock_ahead(B, (hour + 48) * 3600);
    pass_s(10);
    size_t n_history = count_history();
    change_primary(NBD_CMD_WRITE, 0, DATA_MIB);
    assert_false(resumes());
    assert_int_equal(count_history(), n_history);

    ask("DELETE " VOLUME "?now=true", volume_id(B, "ballast"));
    assert_true(resumes());
    assert_int_equal(count_history(), n_history);
}

/* Advice: mirror_too_small */
TEST(the_status_warns_of_a_secondary_that_is_too_small_for_an_outage)
{
    make_history();
    expect_problem("mirror_too_small", "db", "free space");
    ask("DELETE " VOLUME "?now=true", volume_id(B, "ballast"));
    pass_s(20);
    catch_up(B);
    expect_healthy();
}

static unsigned n_lies;

/* The first list of each volume is the one from which the run counts. */
static void deny_changes(const char *step, char **reply, size_t *bytes)
{
    if (strcmp(step, "changes") != 0 || n_lies++ >= 2)
        return;
    *reply = strdup("{\"extents\":[],\"next_offset\":null}");
    *bytes = strlen(*reply);
}

TEST(a_primary_that_hides_the_size_of_a_round_cannot_fill_the_secondary)
{
    begin_with_data();
    fill_secondary(70);
    change_primary(NBD_CMD_WRITE, DATA_MIB, DATA_MIB);
    n_lies = 0;
    run_faults.edit_reply = deny_changes;
    assert_false(run_at(B));
    assert_true(run_result.n_blocks > 0);
    pass_s(10);
    assert_true(secondary_fill_percent() < 85);
}
