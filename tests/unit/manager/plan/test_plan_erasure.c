/* SPDX-License-Identifier: Apache-2.0 */
/* The planner's work on coded groups (E13). The model checks the positions after each step. */
#include "tests/lib/test.h"
#include "tests/plan/model.h"

static struct model m;

static void start(uint64_t size_bytes)
{
    struct membership lead = {.label = {.n_replicas = 3, .n_data_fragments = STRIPE_BLOCKS}};
    model_free(&m);
    model_init(&m, 10, 200);
    for (uint32_t host = 0; host < 3; host++)
        model_add_disk(&m, host, PLAN_NONE);
    assert_int_equal(model_grow_volume(&m, &lead, size_bytes, 100), 0);
}

static unsigned position_on(uint32_t disk)
{
    for (unsigned i = 0; i < m.groups->n_voters; i++)
        if (m.groups->voter[i].disk == disk)
            return m.groups->voter[i].position;
    return 0;
}

TEST(full_disks_are_relieved_and_rebalanced)
{
    start(6 * TIB);
    assert_int_equal(m.disks->shard->used_bytes, 3 * TIB);
    m.in.rebalance = true;
    for (uint32_t host = 3; host < 6; host++)
        model_add_disk(&m, host, PLAN_NONE);
    model_settle(&m);
    assert_true(m.moved_bytes[PLAN_ROOM] > 0 && m.moved_bytes[PLAN_REBALANCE] > 0);
    assert_true(model_is_whole(&m, false) && m.disks->shard->used_bytes < 2 * TIB);
}

TEST(temporary_fragments_do_not_count_toward_the_limit_of_a_drain)
{
    start(GIB);
    struct membership other = {.label = {.n_replicas = 3, .n_data_fragments = STRIPE_BLOCKS}};
    m.disks[0].draining = true;
    model_add_disk(&m, 3, PLAN_NONE);
    assert_int_equal(model_grow_volume(&m, &other, GIB, 100), 0);
    m.disks[3].shard->used_bytes = MODEL_DISK_BYTES / 100 * 92;
    m.in.rebalance = false;
    assert_false(model_step(&m));
    m.groups[1].witness_bytes = MODEL_DISK_BYTES / 10;
    model_settle(&m);
    assert_int_equal(position_on(0), 0);
}

/* Two groups are on the disks 0, 1, 2 and 0, 1, 3. Each can heal only where the other one is. */
TEST(only_a_lost_voter_leaves_to_release_temporary_fragments)
{
    start(GIB);
    m.in.rebalance = false;
    m.groups[m.in.n_groups++] = m.groups[0];
    m.groups[1].id = m.groups[1].volume += 1024;
    for (struct plan_member *v = m.groups[1].voter; v < m.groups[1].voter + 3; v++)
        v->disk = v->disk == 2 ? model_add_disk(&m, 3, PLAN_NONE) : v->disk;
    for (uint32_t disk = 1; disk < 4; disk++)
        m.disks[disk].shard->used_bytes = MODEL_DISK_BYTES;
    m.groups[0].witness_bytes = m.groups[1].witness_bytes = GIB;
    model_set_state(&m, 0, PLAN_DISK_GONE);
    assert_false(model_step(&m));
    model_set_state(&m, 0, PLAN_DISK_LOST); /* Its file system may merely be unmounted. */
    assert_false(model_step(&m));
    model_set_state(&m, 0, PLAN_DISK_UP);
    m.disks[0].state = PLAN_DISK_LOST; /* The operator rebuilds a slow disk that still votes. */
    m.disks[0].declared_lost = true;
    m.groups[1].witness_bytes = MODEL_DISK_BYTES / 2;
    assert_false(model_step(&m));
    model_set_state(&m, 0, PLAN_DISK_LOST);
    m.groups[0].witness_bytes = m.groups[1].witness_bytes = BLOCK_SIZE;
    assert_false(model_step(&m));
    m.groups[0].witness_bytes = m.groups[1].witness_bytes = GIB;
    struct plan_output out;
    plan(&m.in, &out);
    assert_true(out.n_steps == 2 && out.n_unplaced == 0 && out.steps->n_add == 0);
    assert_int_equal(m.groups[out.steps->group].voter[__builtin_ctz(out.steps->retire)].disk, 0);
    plan_output_free(&out);
}

TEST(a_vacant_position_gets_a_voter_and_no_witness)
{
    start(GIB);
    uint32_t disk = m.groups->voter[0].disk;
    m.groups->voter[0] = m.groups->voter[--m.groups->n_voters];
    m.disks[disk].only_witnesses = true;
    model_settle(&m);
    assert_true(m.groups->n_voters == 2 && m.n_unplaced == 1);
    m.disks[disk].only_witnesses = false;
    model_settle(&m);
    assert_int_equal(position_on(disk), POSITION_FIRST_BLOCK);
}

/* Returns the position that the new disk 3 gets. Disk 0 is drained, and disk 1 is then lost. */
static unsigned lose_disk_during_drain(uint32_t host)
{
    model_add_disk(&m, host, PLAN_NONE);
    m.disks[0].draining = true;
    model_step(&m);
    assert_true(m.groups->n_learners == 1 && m.groups->learner->state != PLAN_MEMBER_COMPLETE);
    model_set_state(&m, 1, PLAN_DISK_LOST);
    model_settle(&m);
    return position_on(3);
}

TEST(a_drain_makes_way_for_a_repair_that_can_use_its_disk)
{
    start(16 * GIB);
    unsigned lost = position_on(1);
    assert_int_equal(lose_disk_during_drain(3), lost);
    start(16 * GIB);
    unsigned drained = position_on(0);
    assert_int_equal(lose_disk_during_drain(0), drained);
}

TEST(only_the_successor_of_a_working_voter_needs_room_for_temporary_fragments)
{
    start(16 * GIB);
    m.disks[model_add_disk(&m, 3, PLAN_NONE)].shard->capacity_bytes = 12 * GIB;
    m.groups->witness_bytes = 8 * GIB;
    model_set_state(&m, 1, PLAN_DISK_AWAY);
    m.disks[0].draining = true;
    model_settle(&m);
    assert_int_equal(position_on(3), 0);
    model_set_state(&m, 1, PLAN_DISK_LOST);
    model_settle(&m);
    assert_true(position_on(3) && !position_on(1));
}
