/* SPDX-License-Identifier: Apache-2.0 */
/* The planner's rules, one small cluster for each. The model checks every step as well. */
#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "tests/plan/model.h"

static struct model m;

/* Each disk has its own host. */
static void start(uint32_t n_disks, uint32_t n_racks, uint32_t n_groups)
{
    model_init(&m, 32, 200);
    for (uint32_t i = 0; i < n_disks; i++)
        model_add_disk(&m, i, n_racks ? i % n_racks : PLAN_NONE);
    while (n_groups--)
        assert_int_equal(model_add_group(&m, 3, 20 * GIB), 0);
}

static int teardown(void **state)
{
    model_free(&m);
    return 0;
}

static void a_new_volume_needs_hosts_and_room(void **state)
{
    start(2, 0, 0);
    model_add_disk(&m, 0, PLAN_NONE);
    assert_int_equal(model_add_group(&m, 3, GIB), -ENODEV);
    struct plan_shard *third = m.disks[model_add_disk(&m, 2, PLAN_NONE)].shard;
    third->regions_max = 100;
    third->regions = 85;
    assert_int_equal(model_add_group(&m, 3, GIB), -ENOSPC);
    third->regions = 84;
    assert_int_equal(model_add_group(&m, 3, GIB), 0);
    assert_true(model_is_whole(&m, false));
}

static void a_thin_volume_counts_as_a_quarter_of_its_size(void **state)
{
    uint32_t disk[MEMBERS_MAX];
    start(2, 0, 0);
    assert_int_equal(model_add_group(&m, 1, 100 * GIB), 0);
    assert_int_equal(model_add_group(&m, 1, GIB), 0);
    for (unsigned larger = 0; larger < 2; larger++) {
        m.groups[1].size_bytes = (larger ? 404 : 396) * GIB;
        assert_int_equal(plan_place(&m.in, &(struct plan_group){.n_wanted = 1}, disk), 0);
        assert_int_equal(disk[0], m.groups[!larger].voter[0].disk);
    }
}

static void healing_waits_for_the_timeout_and_for_maintenance(void **state)
{
    start(5, 0, 20);
    model_set_state(&m, 0, PLAN_DISK_AWAY);
    assert_false(model_step(&m));
    model_set_state(&m, 0, PLAN_DISK_GONE);
    m.disks[0].maintenance = true;
    assert_false(model_step(&m));
    m.disks[0].maintenance = false;
    model_settle(&m);
    assert_true(model_is_whole(&m, false));
}

static void a_mass_failure_heals_only_disks_marked_as_lost(void **state)
{
    start(10, 0, 0);
    for (unsigned i = 0; i < 20; i++)
        assert_int_equal(model_add_group(&m, 5, GIB), 0);
    model_set_state(&m, 0, PLAN_DISK_GONE);
    model_set_state(&m, 1, PLAN_DISK_GONE);
    assert_false(model_step(&m));
    assert_int_equal(m.guard, PLAN_GUARD_MANY_DISKS);
    model_set_state(&m, 0, PLAN_DISK_LOST);
    model_settle(&m);
    assert_true(model_is_whole(&m, false));
}

static void a_group_without_a_place_stays_degraded(void **state)
{
    start(3, 0, 4);
    model_add_disk(&m, 1, PLAN_NONE);
    m.disks[model_add_disk(&m, 4, PLAN_NONE)].shard->used_bytes = MODEL_DISK_BYTES / 10 * 9;
    model_set_state(&m, 0, PLAN_DISK_LOST);
    assert_false(model_step(&m));
    assert_int_equal(m.n_unplaced, 4);
    model_add_disk(&m, 0, PLAN_NONE);
    model_settle(&m);
    assert_true(model_is_whole(&m, false));
}

static void a_group_without_a_majority_gets_no_step(void **state)
{
    start(6, 0, 1);
    model_set_state(&m, m.groups->voter[0].disk, PLAN_DISK_LOST);
    model_set_state(&m, m.groups->voter[1].disk, PLAN_DISK_AWAY);
    assert_false(model_step(&m));
}

static void a_lost_learner_is_replaced(void **state)
{
    start(5, 0, 1);
    model_set_state(&m, m.groups->voter[0].disk, PLAN_DISK_LOST);
    assert_true(model_step(&m));
    model_set_state(&m, m.groups->learner[0].disk, PLAN_DISK_GONE);
    model_settle(&m);
    assert_true(model_is_whole(&m, false));
}

static void the_catalog_follows_the_number_of_hosts(void **state)
{
    static const unsigned voters[] = {[2] = 1, 3, 3, 5, 5};
    start(1, 0, 0);
    assert_int_equal(model_add_group(&m, 1, GIB), 0);
    m.groups->is_catalog = true;
    for (unsigned hosts = 2; hosts <= 6; hosts++) {
        model_add_disk(&m, hosts - 1, PLAN_NONE);
        model_settle(&m);
        assert_int_equal(m.groups->n_voters, voters[hosts]);
    }
    for (unsigned hosts = 5; hosts >= 2; hosts--) {
        model_set_state(&m, m.groups->voter[0].disk, PLAN_DISK_LOST);
        model_settle(&m);
        assert_int_equal(m.groups->n_voters, hosts == 5 ? 5 : 3);
        assert_int_equal(m.n_unplaced, hosts == 2);
    }
}

static void the_catalog_heals_first_and_sources_are_limited(void **state)
{
    struct plan_output out;
    start(3, 0, 30);
    m.groups[17].is_catalog = true;
    for (uint32_t i = 3; i < 20; i++)
        model_add_disk(&m, i, PLAN_NONE);
    model_set_state(&m, 0, PLAN_DISK_LOST);
    plan(&m.in, &out);
    assert_int_equal(out.n_steps, 2 * PLAN_MOVES_FROM_DISK);
    assert_int_equal(out.steps[0].group, 17);
    plan_output_free(&out);
}

static void the_operator_changes_the_number_of_voters(void **state)
{
    start(5, 0, 1);
    m.groups->n_wanted = 5;
    model_settle(&m);
    assert_true(model_is_whole(&m, false));
    model_set_state(&m, m.groups->voter[4].disk, PLAN_DISK_AWAY);
    m.groups->n_wanted = 1;
    model_settle(&m);
    assert_true(model_is_whole(&m, false));
}

static void a_protected_voter_outlasts_a_lower_number_of_voters(void **state)
{
    start(5, 0, 0);
    assert_int_equal(model_add_group(&m, 5, GIB), 0);
    m.groups->voter[0].state = PLAN_MEMBER_PROTECTED;
    m.groups->n_wanted = 3;
    model_settle(&m);
    assert_int_equal(m.groups->n_voters, 3);
    assert_int_equal(m.groups->voter[0].state, PLAN_MEMBER_PROTECTED);
}

static void the_operator_moves_a_member(void **state)
{
    start(3, 0, 1);
    m.groups->has_move = true;
    m.groups->move_to = model_add_disk(&m, 1, PLAN_NONE);
    m.groups->move_from = 0;
    assert_string_equal(plan_check_move(&m.in, m.groups), "two replicas would be on the same host");
    m.groups->move_from = 1;
    assert_null(plan_check_move(&m.in, m.groups));
    model_settle(&m);
    assert_int_equal(m.disks[1].shard->groups, 0);
    assert_int_equal(m.disks[3].shard->groups, 1);
}

static void a_move_cannot_end_on_its_source(void **state)
{
    start(3, 0, 1);
    m.groups->has_move = true;
    m.groups->move_to = PLAN_NONE;
    m.groups->move_from = m.groups->voter[0].disk;
    m.groups->voter[0].state = PLAN_MEMBER_FAILED;
    assert_non_null(plan_check_move(&m.in, m.groups));
}

static void a_third_rack_takes_a_voter_of_every_group(void **state)
{
    start(6, 2, 30);
    model_add_disk(&m, 6, 2);
    assert_false(model_is_whole(&m, true));
    model_settle(&m);
    assert_true(model_is_whole(&m, true));
}

static void rebalancing_rests_although_the_hosts_prevent_an_even_fill(void **state)
{
    start(3, 0, 100);
    model_add_disk(&m, 0, PLAN_NONE);
    m.in.rebalance = false;
    assert_false(model_step(&m));
    m.in.rebalance = true;
    model_settle(&m);
    assert_in_range(m.disks[3].shard->groups, 25, 50);
    assert_int_equal(m.moved_bytes[PLAN_REBALANCE], m.disks[3].shard->used_bytes);
    assert_true(model_is_whole(&m, false));
}

#define TEST(f) cmocka_unit_test_teardown(f, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(a_new_volume_needs_hosts_and_room),
        TEST(a_thin_volume_counts_as_a_quarter_of_its_size),
        TEST(healing_waits_for_the_timeout_and_for_maintenance),
        TEST(a_mass_failure_heals_only_disks_marked_as_lost),
        TEST(a_group_without_a_place_stays_degraded),
        TEST(a_group_without_a_majority_gets_no_step),
        TEST(a_lost_learner_is_replaced),
        TEST(the_catalog_follows_the_number_of_hosts),
        TEST(the_catalog_heals_first_and_sources_are_limited),
        TEST(the_operator_changes_the_number_of_voters),
        TEST(a_protected_voter_outlasts_a_lower_number_of_voters),
        TEST(the_operator_moves_a_member),
        TEST(a_move_cannot_end_on_its_source),
        TEST(a_third_rack_takes_a_voter_of_every_group),
        TEST(rebalancing_rests_although_the_hosts_prevent_an_even_fill),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
