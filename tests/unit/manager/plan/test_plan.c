/* SPDX-License-Identifier: Apache-2.0 */
/* The planner's rules, one small cluster for each. The model checks every step as well. */
#include <errno.h>

#include "tests/lib/test.h"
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

static uint64_t percent_bytes(unsigned percent)
{
    return MODEL_DISK_BYTES / 100 * percent;
}

static int teardown(void **state)
{
    model_free(&m);
    return 0;
}

TEST(a_new_volume_needs_hosts_and_room)
{
    start(2, 0, 0);
    model_add_disk(&m, 0, PLAN_NONE);
    assert_int_equal(model_add_group(&m, 3, GIB), -ENODEV);
    struct plan_shard *third = m.disks[model_add_disk(&m, 2, PLAN_NONE)].shard;
    third->regions_max = 100;
    third->regions = 85;
    m.disks[1].shard->used_bytes = percent_bytes(86);
    assert_int_equal(model_add_group(&m, 3, GIB), -ENOSPC);
    third->regions = 84;
    assert_int_equal(model_add_group(&m, 3, GIB), 0);
    assert_true(model_is_whole(&m, false));
}

TEST(a_thin_volume_counts_as_a_quarter_of_its_size)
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

static void add_empty_volume(uint64_t size_bytes)
{
    assert_int_equal(model_add_volume(&m, 3, size_bytes, 0), 0);
    assert_false(model_step(&m));
}

TEST(new_volumes_on_an_empty_cluster_stay_where_they_are)
{
    for (unsigned n_volumes = 4; n_volumes <= 12; n_volumes += 4) {
        if (n_volumes > 4)
            model_free(&m);
        start(12, 0, 0);
        for (uint32_t d = 0; d < m.in.n_disks; d++)
            m.disks[d].shard->capacity_bytes = 6 * GIB;
        assert_int_equal(model_add_group(&m, 5, BLOCK_SIZE), 0);
        m.groups->is_catalog = true;
        m.groups->size_bytes = 2 * GIB;
        for (unsigned i = 0; i < n_volumes; i++)
            add_empty_volume(GIB);
        for (unsigned i = 1; i <= n_volumes; i++)
            model_write(&m, &m.groups[i], GIB);
        assert_false(model_step(&m));
    }
}

TEST(the_space_that_is_set_aside_for_writes_moves_no_member)
{
    start(12, 0, 0);
    assert_int_equal(model_add_group(&m, 3, percent_bytes(10)), 0);
    for (unsigned i = 0; i < 3; i++)
        m.disks[m.groups->voter[i].disk].shard->used_bytes += percent_bytes(25);
    assert_false(model_step(&m));
}

TEST(healing_waits_for_the_timeout_and_for_maintenance)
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

TEST(a_mass_failure_heals_only_disks_marked_as_lost)
{
    start(10, 0, 0);
    for (unsigned i = 0; i < 20; i++)
        assert_int_equal(model_add_group(&m, 5, GIB), 0);
    model_set_state(&m, 0, PLAN_DISK_GONE);
    model_set_state(&m, 1, PLAN_DISK_GONE);
    assert_false(model_step(&m));
    assert_int_equal(m.heal_pause, PLAN_PAUSE_MANY_DISKS);
    model_set_state(&m, 0, PLAN_DISK_LOST);
    model_settle(&m);
    assert_true(model_is_whole(&m, false));
}

TEST(a_group_without_a_place_stays_degraded)
{
    start(3, 0, 4);
    model_add_disk(&m, 1, PLAN_NONE);
    m.disks[model_add_disk(&m, 4, PLAN_NONE)].shard->used_bytes = MODEL_DISK_BYTES - 20 * GIB;
    model_set_state(&m, 0, PLAN_DISK_LOST);
    assert_false(model_step(&m));
    assert_int_equal(m.n_unplaced, 4);
    model_add_disk(&m, 0, PLAN_NONE);
    model_settle(&m);
    assert_true(model_is_whole(&m, false));
}

TEST(a_group_without_a_majority_gets_no_step)
{
    start(6, 0, 1);
    model_set_state(&m, m.groups->voter[0].disk, PLAN_DISK_LOST);
    model_set_state(&m, m.groups->voter[1].disk, PLAN_DISK_AWAY);
    assert_false(model_step(&m));
}

TEST(a_cut_off_voter_is_replaced)
{
    start(4, 0, 1);
    m.groups->voter[0].state = PLAN_MEMBER_CUT_OFF;
    model_settle(&m);
    assert_true(model_is_whole(&m, false));
}

TEST(a_lost_learner_is_replaced)
{
    start(5, 0, 1);
    model_set_state(&m, m.groups->voter[0].disk, PLAN_DISK_LOST);
    assert_true(model_step(&m));
    model_set_state(&m, m.groups->learner[0].disk, PLAN_DISK_GONE);
    model_settle(&m);
    assert_true(model_is_whole(&m, false));
}

TEST(the_catalog_follows_the_number_of_hosts)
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

static void expect_catalog(unsigned n_voters)
{
    model_settle(&m);
    assert_int_equal(m.groups->n_voters, n_voters);
}

TEST(the_catalog_returns_to_one_voter_only_after_the_volumes)
{
    start(3, 0, 2);
    m.groups->is_catalog = true;
    m.disks[2].draining = true;
    expect_catalog(3);
    m.in.lacks_volumes = true;
    m.groups[1].n_wanted = 1;
    expect_catalog(3);
    m.in.lacks_volumes = false;
    expect_catalog(1);
    m.disks[2].draining = false;
    expect_catalog(3);

    /* A third host that is only away keeps the catalog as it is. */
    model_set_state(&m, model_add_disk(&m, 3, PLAN_NONE), PLAN_DISK_AWAY);
    m.disks[2].draining = true;
    expect_catalog(3);
    m.disks[3].declared_lost = true;
    expect_catalog(1);
    m.disks[0].draining = true;
    expect_catalog(1);
    assert_int_equal(m.groups->voter[0].disk, 1);
}

TEST(the_catalog_heals_first_and_sources_are_limited)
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

TEST(the_operator_changes_the_number_of_voters)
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

TEST(a_protected_voter_outlasts_a_lower_number_of_voters)
{
    start(5, 0, 0);
    assert_int_equal(model_add_group(&m, 5, GIB), 0);
    m.groups->voter[0].state = PLAN_MEMBER_PROTECTED;
    m.groups->n_wanted = 3;
    model_settle(&m);
    assert_int_equal(m.groups->n_voters, 3);
    assert_int_equal(m.groups->voter[0].state, PLAN_MEMBER_PROTECTED);
}

TEST(the_operator_moves_a_member)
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

TEST(a_volume_stays_within_its_class)
{
    start(6, 0, 8);
    for (unsigned i = 0; i < 6; i++)
        m.disks[i].class_id = plan_class_id(i < 3 ? "hdd" : "ssd");
    for (unsigned i = 0; i < 8; i++)
        m.groups[i].class_id = plan_class_id("ssd");
    model_settle(&m);
    for (unsigned i = 0; i < 6; i++)
        assert_int_equal(m.disks[i].shard->groups, i < 3 ? 0 : 8);
    model_set_state(&m, 5, PLAN_DISK_LOST);
    assert_false(model_step(&m));
    assert_int_equal(m.n_unplaced, 8);
    m.disks[0].class_id = plan_class_id("ssd");
    model_settle(&m);
    assert_int_equal(m.disks[0].shard->groups, 8);
}

TEST(the_class_is_named_as_the_obstacle)
{
    start(3, 0, 1);
    for (unsigned i = 0; i < 3; i++)
        m.disks[i].class_id = plan_class_id(i == 0 ? "hdd" : "ssd");
    m.groups[0].class_id = plan_class_id("ssd");
    struct plan_output out;
    plan(&m.in, &out);
    assert_true(out.n_unplaced == 1 && out.unplaced[0].obstacle.fit == FIT_OTHER_CLASS);
    plan_output_free(&out);
}

TEST(a_move_cannot_end_on_its_source)
{
    start(3, 0, 1);
    m.groups->has_move = true;
    m.groups->move_to = PLAN_NONE;
    m.groups->move_from = m.groups->voter[0].disk;
    m.groups->voter[0].state = PLAN_MEMBER_FAILED;
    assert_non_null(plan_check_move(&m.in, m.groups));
}

TEST(a_third_rack_takes_a_voter_of_every_group)
{
    start(6, 2, 30);
    model_add_disk(&m, 6, 2);
    assert_false(model_is_whole(&m, true));
    model_settle(&m);
    assert_true(model_is_whole(&m, true));
}

TEST(rebalancing_rests_although_the_hosts_prevent_an_even_fill)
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

static void set_capacity(uint32_t disk, uint64_t gib)
{
    m.disks[disk].shard->capacity_bytes = gib * GIB;
}

TEST(a_full_disk_gives_its_only_volume_to_a_larger_disk)
{
    start(3, 0, 1);
    m.in.rebalance = false;
    for (uint32_t i = 0; i < 3; i++) {
        set_capacity(i, 20);
        set_capacity(model_add_disk(&m, i, PLAN_NONE), 200);
    }
    model_settle(&m);
    for (uint32_t i = 0; i < 3; i++)
        assert_int_equal(m.disks[i].shard->groups, 0);
}

TEST(other_volumes_make_room_for_a_degraded_one)
{
    start(1, 0, 0);
    for (unsigned i = 0; i < 6; i++)
        assert_int_equal(model_add_group(&m, 1, 10 * GIB), 0);
    set_capacity(0, 100);
    m.disks[0].maintenance = true;
    for (uint32_t i = 1; i <= 3; i++)
        set_capacity(model_add_disk(&m, i, PLAN_NONE), 100);
    assert_int_equal(model_add_group(&m, 3, 65 * GIB), 0);
    model_set_state(&m, 3, PLAN_DISK_LOST);
    m.in.rebalance = false;
    assert_false(model_step(&m));
    assert_true(m.obstacle.fit == FIT_MAINTENANCE && m.obstacle.disk == 0);
    m.disks[0].maintenance = false;
    set_capacity(1, 80);
    set_capacity(2, 80);
    assert_false(model_step(&m));
    assert_true(m.obstacle.fit == FIT_NO_ROOM && m.obstacle.disk == 0);
    set_capacity(1, 100);
    set_capacity(2, 100);
    model_settle(&m);
    assert_true(model_is_whole(&m, false));
}

/* Adds a group that wants three copies, with a voter on each disk of the mask. */
static void add_group_on(unsigned disks, uint64_t gib)
{
    struct plan_group *g = &m.groups[m.in.n_groups++];
    *g = (struct plan_group){.id = m.in.n_groups * UINT64_C(1024), .n_wanted = 3};
    for (; disks; disks &= disks - 1) {
        g->voter[g->n_voters++].disk = (uint32_t)__builtin_ctz(disks);
        m.disks[__builtin_ctz(disks)].shard->groups++;
    }
    model_write(&m, g, gib * GIB);
}

static void start_with_small_disks(uint32_t n_disks)
{
    start(n_disks, 0, 0);
    m.in.rebalance = false;
    for (uint32_t i = 0; i < n_disks; i++)
        set_capacity(i, 100);
}

TEST(room_for_a_second_new_copy_is_not_taken_from_the_first)
{
    start_with_small_disks(4);
    add_group_on(0x1, 50);
    add_group_on(0xe, 25);
    add_group_on(0x7, 35);
    assert_false(model_step(&m));
    assert_true(m.n_unplaced == 1 && m.obstacle.fit == FIT_NO_ROOM);
    set_capacity(3, 130);
    model_settle(&m);
    assert_true(model_is_whole(&m, false));
}

TEST(healing_waits_for_the_space_of_a_former_member)
{
    start_with_small_disks(5);
    add_group_on(0x13, 50);
    add_group_on(0xd, 25);
    add_group_on(0xd, 10);
    m.disks[2].shard->used_bytes += 20 * GIB;
    m.disks[3].shard->used_bytes += 20 * GIB;
    m.disks[3].shard->freeing_bytes = 20 * GIB;
    model_set_state(&m, 4, PLAN_DISK_LOST);
    assert_false(model_step(&m));
    assert_int_equal(m.n_unplaced, 0);
    m.disks[3].shard->freeing_bytes = 0;
    assert_true(model_step(&m) && m.moved_bytes[PLAN_ROOM] > 0);
}

TEST(no_member_moves_from_just_above_a_limit_to_just_below_it)
{
    start_with_small_disks(4);
    add_group_on(0x7, 10);
    m.disks[0].shard->used_bytes = 90 * GIB + GIB / 2;
    m.disks[3].shard->used_bytes = 79 * GIB + GIB / 2;
    assert_false(model_step(&m));

    m.disks[0].shard->used_bytes += GIB;
    assert_true(model_step(&m));
    assert_int_equal(m.moved_bytes[PLAN_ROOM], 10 * GIB);
}

TEST(a_shard_may_use_the_free_space_of_the_others)
{
    struct plan_shard s = {
        .capacity_bytes = 25, .used_bytes = 40, .limit_bytes = 100, .others_capacity_bytes = 75};
    start(0, 0, 0);
    assert_int_equal((int)plan_fill_percent(&s), 40);
    s.others_used_bytes = 50;
    assert_int_equal((int)plan_fill_percent(&s), 90);
}

TEST(a_failing_disk_is_emptied_and_a_suspect_one_gets_nothing)
{
    start(3, 0, 5);
    m.disks[0].condition = PLAN_DISK_FAILING;
    m.disks[model_add_disk(&m, 3, PLAN_NONE)].condition = PLAN_DISK_SUSPECT;
    assert_false(model_step(&m));
    assert_true(m.obstacle.fit == FIT_SUSPECT && m.obstacle.disk == 3);
    model_add_disk(&m, 4, PLAN_NONE);
    model_settle(&m);
    assert_int_equal(m.disks[4].shard->groups, 5);
    assert_int_equal(m.disks[0].shard->groups, 0);
}

TEST(a_stalled_move_tries_each_other_disk_in_turn)
{
    uint32_t tried[4];
    start(6, 0, 1);
    model_set_state(&m, m.groups->voter[0].disk, PLAN_DISK_LOST);
    for (size_t i = 0; i < ARRAY_LEN(tried); i++) {
        assert_true(model_step(&m) && m.groups->n_learners == 1);
        tried[i] = m.groups->learner[0].disk;
        m.groups->memory.is_stalled = true;
        assert_true(model_step(&m) && m.groups->n_learners == 0);
    }
    assert_true(tried[0] != tried[1] && tried[0] != tried[2] && tried[1] != tried[2]);
    assert_int_equal(tried[3], tried[0]);
}

TEST(stalled_moves_give_way_to_other_groups)
{
    unsigned tried = 0;
    start(3, 0, 6);
    model_add_disk(&m, 3, PLAN_NONE);
    model_set_state(&m, 0, PLAN_DISK_LOST);
    for (unsigned round = 0; round < 12; round++) {
        assert_true(model_step(&m));
        for (unsigned i = 0; i < 6; i++) {
            m.groups[i].memory.is_stalled = m.groups[i].n_learners > 0;
            tried |= (unsigned)m.groups[i].memory.is_stalled << i;
        }
    }
    assert_int_equal(__builtin_popcount(tried), 6);
}

TEST(a_healed_disk_does_not_count_toward_a_mass_failure)
{
    start(5, 0, 20);
    for (uint32_t disk = 0; disk < 2; disk++) {
        model_set_state(&m, disk, PLAN_DISK_GONE);
        model_settle(&m);
        assert_true(model_is_whole(&m, false));
    }
}

TEST(a_new_volume_needs_only_a_majority_of_its_disks)
{
    start(3, 0, 0);
    model_set_state(&m, 0, PLAN_DISK_AWAY);
    assert_int_equal(model_add_group(&m, 3, GIB), 0);
    m.disks[1].maintenance = true;
    assert_int_equal(model_add_group(&m, 3, GIB), -ENODEV);
}

TEST(a_full_or_lost_disk_blocks_no_more_than_an_absent_one)
{
    start(3, 0, 1);
    m.disks[0].shard->used_bytes = MODEL_DISK_BYTES;
    assert_int_equal(model_add_group(&m, 3, 0), 0);
    model_set_state(&m, 0, PLAN_DISK_LOST);
    assert_int_equal(model_add_group(&m, 3, 0), 0);
    assert_int_equal(plan_default_copies(&m.in, 0), 3);
    m.disks[model_add_disk(&m, 3, PLAN_NONE)].shard->used_bytes = percent_bytes(95);
    assert_int_equal(model_add_group(&m, 3, 0), 0);
    assert_int_equal(m.groups[3].voter[2].disk, 3);
    m.disks[0].is_removed = m.disks[3].draining = true;
    assert_int_equal(model_add_group(&m, 3, 0), -ENODEV);
    assert_int_equal(plan_default_copies(&m.in, 0), 2);
}

TEST(only_a_group_without_redundancy_heals_beyond_the_limit)
{
    for (unsigned n_copies = 3; n_copies <= 5; n_copies += 2) {
        if (n_copies > 3)
            model_free(&m);
        start(n_copies, 0, 0);
        assert_int_equal(model_add_group(&m, n_copies, percent_bytes(97)), 0);
        model_add_disk(&m, 0, PLAN_NONE);
        m.disks[0].draining = true;
        assert_false(model_step(&m));
        model_set_state(&m, 0, PLAN_DISK_LOST);
        model_settle(&m);
        assert_int_equal(model_is_whole(&m, false), n_copies == 3);
    }
}

TEST(a_resync_on_a_full_disk_goes_on_only_as_the_last_resort)
{
    start(3, 0, 1);
    m.interval_s = 1;
    model_add_disk(&m, 3, PLAN_NONE);
    model_set_state(&m, 0, PLAN_DISK_LOST);
    model_step(&m);
    m.disks[3].shard->used_bytes = MODEL_DISK_BYTES;
    model_step(&m);
    assert_int_equal(m.groups->n_learners, 1);
    model_add_disk(&m, 4, PLAN_NONE);
    model_step(&m);
    assert_int_equal(m.groups->n_learners, 0);
}

static bool asks_for_purge(void)
{
    struct plan_output out;
    plan(&m.in, &out);
    bool asks = out.purge.is_needed;
    plan_output_free(&out);
    return asks;
}

TEST(only_healing_that_then_fits_asks_for_a_purge)
{
    start(3, 0, 1);
    struct plan_shard *spare = m.disks[model_add_disk(&m, 3, PLAN_NONE)].shard;
    spare->used_bytes = MODEL_DISK_BYTES - GIB;
    spare->trash_bytes = percent_bytes(80);
    m.disks[0].shard->used_bytes = percent_bytes(95);
    assert_false(asks_for_purge());
    m.groups->has_move = m.groups->volume_has_move = true;
    m.groups->move_to = PLAN_NONE;
    assert_false(asks_for_purge());
    m.groups->has_move = m.groups->volume_has_move = false;
    m.groups->class_id = plan_class_id("ssd");
    for (unsigned i = 1; i < 4; i++)
        m.disks[i].class_id = m.groups->class_id;
    assert_false(asks_for_purge());
    m.disks[0].draining = true;
    assert_true(asks_for_purge());
    m.disks[0].draining = false;
    model_set_state(&m, 0, PLAN_DISK_LOST);
    assert_true(asks_for_purge());
    m.groups->is_deleted = true;
    assert_false(asks_for_purge());
    m.groups->is_deleted = false;
    spare->trash_bytes = 10 * GIB;
    assert_false(asks_for_purge());
}

TEST(the_trash_heals_last)
{
    start(3, 0, 2);
    m.disks[model_add_disk(&m, 3, PLAN_NONE)].shard->used_bytes = MODEL_DISK_BYTES - 30 * GIB;
    model_set_state(&m, 0, PLAN_DISK_LOST);
    m.groups[0].is_deleted = true;
    model_step(&m);
    assert_true(m.groups[0].n_learners == 0 && m.groups[1].n_learners == 1);
}

TEST(a_new_volume_avoids_a_dead_disk_without_replicas)
{
    start(4, 0, 4);
    for (uint32_t disk = 0; disk < 2; disk++) {
        model_set_state(&m, disk, PLAN_DISK_GONE);
        model_settle(&m);
    }
    for (m.in.seed = 0; m.in.seed < 20; m.in.seed++) {
        uint32_t disk[MEMBERS_MAX];
        assert_int_equal(plan_place(&m.in, &(struct plan_group){.n_wanted = 3}, disk), 0);
        assert_int_equal(disk[2], 1);
    }
}

/* Returns true if a disk could take so many bytes for this voter and stay below this fill. */
static bool has_place(const struct plan_group *g, unsigned voter, uint64_t bytes, unsigned percent)
{
    for (const struct plan_disk *d = m.disks; d < m.disks + m.in.n_disks; d++) {
        bool fits = d->state == PLAN_DISK_UP && d != &m.disks[g->voter[voter].disk] &&
                    100 * (d->shard->used_bytes + bytes) < percent * d->shard->capacity_bytes;
        for (unsigned i = 0; i < g->n_voters; i++)
            fits &= i == voter || m.disks[g->voter[i].disk].host != d->host;
        if (fits)
            return true;
    }
    return false;
}

static void start_crowded_cluster(uint64_t seed)
{
    start(0, 0, 0);
    m.in.seed = seed * UINT64_C(0x9e3779b97f4a7c15);
    m.in.rebalance = seed % 2;
    for (uint32_t i = 0, n = 4 + (uint32_t)model_random(&m, 6); i < n; i++)
        model_add_disk(&m, i < 3 ? i : (uint32_t)model_random(&m, i + 1), PLAN_NONE);
    for (uint64_t n = 1 + model_random(&m, 20); n > 0; n--)
        assert_int_equal(
            model_add_group(&m, model_random(&m, 3) ? 3 : 1, GIB << model_random(&m, 7)), 0);
    for (uint32_t i = 0; i < m.in.n_disks; i++)
        set_capacity(i, m.disks[i].shard->used_bytes / GIB + (1u << model_random(&m, 10)));
}

TEST(a_crowded_cluster_rests_only_when_no_move_would_help)
{
    for (uint64_t seed = 1; seed <= 5000; seed++) {
        if (seed > 1)
            model_free(&m);
        start_crowded_cluster(seed);
        model_set_state(&m, 0, PLAN_DISK_LOST);
        model_settle(&m);
        for (const struct plan_group *g = m.groups; g < m.groups + m.in.n_groups; g++) {
            for (unsigned i = 0; i < g->n_voters; i++) {
                const struct plan_shard *s = m.disks[g->voter[i].disk].shard;
                bool must_leave = g->voter[i].disk == 0
                                      ? g->n_voters > 1
                                      : 10 * s->used_bytes >= 9 * s->capacity_bytes;
                bool needs_margin =
                    g->voter[i].disk != 0 && 100 * s->used_bytes <= 91 * s->capacity_bytes;
                uint64_t bytes = g->used_bytes + needs_margin * s->capacity_bytes / 100;

                if (must_leave && has_place(g, i, bytes, g->voter[i].disk == 0 ? 99 : 90))
                    fail_msg("with the seed %u, a replica stays although it has a place",
                             (unsigned)seed);
            }
        }
    }
}

EACH_TEST(WITH(NULL, teardown));
