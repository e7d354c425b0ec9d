/* SPDX-License-Identifier: Apache-2.0 */
/* The planner's work on groups with two copies and a witness. The model checks the roles and the
 * number of complete copies after each step. */
#include <errno.h>

#include "tests/lib/test.h"
#include "tests/plan/model.h"

static struct model m;

/* Each letter is a disk, and names its host. A small letter is a small disk of the class witness.
 */
static void add_disks(const char *hosts)
{
    for (; *hosts; hosts++) {
        struct plan_disk *d = &m.disks[model_add_disk(&m, (*hosts & 31u) - 1, PLAN_NONE)];
        d->only_witnesses = *hosts >= 'a';
        d->shard->capacity_bytes /= d->only_witnesses ? 128 : 1;
    }
}

static void start(const char *hosts)
{
    model_free(&m);
    model_init(&m, 20, 200);
    add_disks(hosts);
}

/* The copies are on the disks 0 and 1, and the witness is on disk 2. */
static void start_with_group(const char *hosts)
{
    start("ABc");
    assert_int_equal(model_add_group(&m, 2, 100 * GIB), 0);
    if (hosts[2] == 'C') {
        m.disks[2].only_witnesses = false;
        m.disks[2].shard->capacity_bytes = MODEL_DISK_BYTES;
    }
    add_disks(hosts + 3);
}

/* Has a letter for each disk: c for a copy of the first group, and w for its witness. */
static void expect_roles(const char *expected)
{
    char roles[21] = "";
    model_settle(&m);
    memset(roles, '-', m.in.n_disks);
    for (unsigned i = 0; i < m.groups->n_voters; i++)
        roles[m.groups->voter[i].disk] = m.groups->voter[i].is_witness ? 'w' : 'c';
    assert_string_equal(roles, expected);
}

static void want(unsigned n_copies)
{
    for (uint32_t i = 0; i < m.in.n_groups; i++)
        m.groups[i].n_wanted = (uint8_t)n_copies;
}

static void fill_witness(void)
{
    model_set_state(&m, 1, PLAN_DISK_AWAY);
    m.groups->witness_bytes = m.disks[2].shard->used_bytes = m.disks[2].shard->capacity_bytes;
}

/* The disk of the witness then has room for a copy only if the witness leaves it first. */
static void leave_room_only_without_witness(void)
{
    struct plan_shard *shard = m.disks[2].shard;
    m.groups->witness_bytes = shard->used_bytes = m.groups->used_bytes;
    shard->capacity_bytes = 2 * m.groups->used_bytes;
    m.disks[3].shard->capacity_bytes = 4 * m.groups->used_bytes;
}

TEST(two_copies_need_a_third_host)
{
    start("ABb");
    assert_int_equal(model_add_group(&m, 2, GIB), -ENODEV);
    add_disks("c");
    assert_int_equal(plan_default_copies(&m.in, 0), 2);
    assert_int_equal(model_add_group(&m, 3, GIB), -ENODEV);
    model_set_state(&m, 1, PLAN_DISK_AWAY);
    assert_int_equal(model_add_group(&m, 2, GIB), 0);
    expect_roles("cc-w");
    model_set_state(&m, 3, PLAN_DISK_AWAY);
    assert_int_equal(model_add_group(&m, 2, GIB), -ENODEV);
    add_disks("D");
    assert_int_equal(plan_default_copies(&m.in, 0), 3);
}

TEST(only_healing_returns_to_a_disk_that_the_volume_is_leaving)
{
    start_with_group("ABCd");
    m.groups->volume_has_move = true;
    m.groups->move_from = 3;
    leave_room_only_without_witness();
    /* The third copy needs the disk of the witness, which would otherwise go to disk 3 first. */
    struct plan_output out;
    want(3);
    plan(&m.in, &out);
    assert_true(out.n_steps == 0 && out.n_unplaced == 1);
    plan_output_free(&out);
    want(2);
    model_set_state(&m, 2, PLAN_DISK_LOST);
    expect_roles("cc-w");
}

TEST(small_disks_take_the_witnesses_and_distort_nothing)
{
    start("ABCdddd");
    assert_int_equal(model_add_volume(&m, 2, 2 * TIB, 100), 0);
    assert_int_equal(m.in.n_groups, 32);
    for (uint32_t d = 3; d < 7; d++)
        assert_int_equal(m.disks[d].shard->groups, 8);
    model_settle(&m);
    assert_int_equal(m.moved_bytes[PLAN_REBALANCE], 0);
}

TEST(a_rack_for_witnesses_counts_only_for_two_copies)
{
    start("ABCd");
    for (uint32_t d = 0; d < 4; d++)
        m.disks[d].rack = d ? d : 1;
    assert_int_equal(model_add_volume(&m, 2, TIB, 0), 0);
    assert_true(model_is_whole(&m, true));
    assert_int_equal(model_add_group(&m, 3, GIB), 0);
}

TEST(a_member_is_replaced_by_one_of_its_role)
{
    start_with_group("ABcc");
    model_set_state(&m, 1, PLAN_DISK_LOST);
    expect_roles("ccw-");
    assert_int_equal(m.n_unplaced, 1);
    add_disks("B");
    expect_roles("c-w-c");
    model_set_state(&m, 2, PLAN_DISK_LOST);
    expect_roles("c--wc");
    assert_int_equal(m.moved_bytes[PLAN_HEAL], 100 * GIB);
    assert_int_equal(m.n_steps_to_two_voters, 0);
}

TEST(a_witness_makes_way_for_a_copy)
{
    start_with_group("ABCd");
    m.disks[1].draining = true;
    expect_roles("c-cw");
    assert_int_equal(m.n_steps_to_two_voters, 0);

    start_with_group("ABCd");
    want(3);
    leave_room_only_without_witness();
    expect_roles("ccc-");
    assert_int_equal(m.n_steps_to_two_voters, 0);

    start_with_group("ABCb");
    model_set_state(&m, 1, PLAN_DISK_LOST);
    expect_roles("c-cw");

    start_with_group("ABC");
    m.disks[1].only_witnesses = true;
    expect_roles("cwc");
    assert_int_equal(m.n_steps_to_two_voters, 0);
}

TEST(an_operators_move_never_leads_to_two_voters)
{
    start_with_group("ABC");
    m.groups->has_move = true;
    m.groups->move_to = PLAN_NONE;
    assert_non_null(plan_check_move(&m.in, m.groups));
    struct plan_group converted = *m.groups;
    converted.awaits_drop = true;
    assert_non_null(plan_check_move(&m.in, &converted));
    expect_roles("ccw");
    add_disks("d");
    assert_null(plan_check_move(&m.in, m.groups));
    expect_roles("-ccw");
}

TEST(two_hosts_keep_two_copies_but_never_one)
{
    start_with_group("ABC");
    model_set_state(&m, 1, PLAN_DISK_GONE);
    expect_roles("ccc"); /* The silent copy keeps its vote, because it may return. */
    model_set_state(&m, 1, PLAN_DISK_LOST);
    expect_roles("ccc"); /* So may a disk that reports the loss of its storage. */
    m.disks[1].declared_lost = true;
    expect_roles("c-c");
    add_disks("C");
    expect_roles("c-c-");
    assert_int_equal(m.n_unplaced, 1);
    add_disks("d");
    expect_roles("c-c-w");

    start_with_group("ABCC");
    m.disks[1].draining = true;
    expect_roles("ccw-");
}

TEST(a_full_witness_has_ways_out)
{
    start_with_group("ABcB");
    model_set_state(&m, 1, PLAN_DISK_AWAY);
    expect_roles("ccw-");
    fill_witness();
    expect_roles("c-wc");

    start_with_group("ABcc");
    m.disks[3].shard->capacity_bytes *= 2;
    fill_witness();
    expect_roles("cc-w");

    start_with_group("ABcB");
    fill_witness();
    model_step(&m);
    want(1);
    assert_int_equal(model_settle(&m), 2 * m.interval_s);
    expect_roles("c---");
}

TEST(every_conversion_ends_with_the_wanted_copies)
{
    static const unsigned copies[] = {1, 2, 3, 5};
    for (unsigned i = 0; i < 16; i++) {
        start("ABCDE");
        assert_int_equal(model_add_volume(&m, copies[i / 4], 128 * GIB, 50), 0);
        want(copies[i % 4]);
        model_settle(&m);
        assert_true(model_is_whole(&m, false) && m.n_steps_to_two_voters == 0);
    }
}

TEST(three_disks_convert_with_three_voters)
{
    start("ABC");
    assert_int_equal(model_add_volume(&m, 3, TIB, 50), 0);
    for (unsigned n_copies = 2; n_copies <= 3; n_copies++) {
        want(n_copies);
        model_settle(&m);
        assert_true(model_is_whole(&m, false) && m.n_steps_to_two_voters == 0);
    }
}

TEST(a_witness_does_not_replace_one_of_two_working_copies)
{
    start("ABCc");
    assert_int_equal(model_add_group(&m, 3, GIB), 0);
    want(2);
    model_step(&m);
    model_set_state(&m, 1, PLAN_DISK_AWAY);
    expect_roles("ccc-");
    model_set_state(&m, 1, PLAN_DISK_UP);
    expect_roles("cc-w");
}

static void disturb(void)
{
    uint32_t disk = (uint32_t)model_random(&m, m.in.n_disks);
    uint64_t choice = model_random(&m, 8);
    if (choice < 2)
        want(1 + (unsigned)model_random(&m, 3));
    else if (choice < 3)
        m.disks[disk].draining ^= 1;
    else
        model_set_state(&m, disk, choice < 4 ? PLAN_DISK_GONE : PLAN_DISK_UP);
    for (uint64_t n = model_random(&m, 4); n > 0; n--)
        model_step(&m);
    if (model_random(&m, 4) == 0)
        model_settle(&m);
}

TEST(random_events_leave_no_group_stuck)
{
    static const char *const clusters[] = {"ABC", "ABCd", "ABCC", "ABCabc", "ABCD", "ABCAb"};
    for (uint64_t seed = 1; seed <= 600; seed++) {
        start(clusters[seed % ARRAY_LEN(clusters)]);
        m.in.seed = seed * UINT64_C(0x9e3779b97f4a7c15);
        assert_int_equal(model_add_volume(&m, 2, 32 * GIB, 50), 0);
        for (unsigned i = 0; i < 20; i++)
            disturb();
        for (uint32_t d = 0; d < m.in.n_disks; d++) {
            m.disks[d].draining = false;
            model_set_state(&m, d, PLAN_DISK_UP);
        }
        model_settle(&m);
        assert_true(model_is_whole(&m, false) && m.n_steps_to_two_voters == 0);
    }
}
