/* SPDX-License-Identifier: Apache-2.0 */
/* The planner keeps a copy on the host that uses a volume, and always comes to rest. */
#include "tests/lib/test.h"
#include "tests/plan/model.h"

#define SEEDS 300u
#define PERCENT_BYTES (MODEL_DISK_BYTES / 100)

static struct model m;

static void add_hosts(uint32_t n_hosts, uint32_t disks_per_host)
{
    for (uint32_t i = 0, first = m.in.n_disks; i < n_hosts * disks_per_host; i++)
        model_add_disk(&m, first + i / disks_per_host, PLAN_NONE);
}

static void start(uint32_t n_hosts, uint32_t disks_per_host)
{
    model_free(&m);
    model_init(&m, 40, 2000);
    add_hosts(n_hosts, disks_per_host);
}

static void add_groups(unsigned n, unsigned n_copies, uint64_t bytes)
{
    while (n--)
        assert_int_equal(model_add_group(&m, n_copies, bytes), 0);
}

/* The groups are on the hosts 0 to 2 of five, and host 3 uses the first one. */
static struct plan_group *start_remote(unsigned n_groups, uint64_t bytes)
{
    start(3, 1);
    add_groups(n_groups, 3, bytes);
    add_hosts(2, 1);
    model_attach(&m, m.groups, 3);
    return m.groups;
}

static void expect_local_percent(unsigned percent)
{
    model_settle(&m);
    assert_int_equal(model_local_percent(&m), percent);
}

TEST(one_copy_moves_once_when_the_use_has_lasted)
{
    struct plan_group *g = start_remote(1, 40 * PERCENT_BYTES);
    g->locality = PLAN_LOCALITY_KEEP;
    expect_local_percent(0);
    g->locality = PLAN_LOCALITY_FOLLOW;
    expect_local_percent(100);
    assert_int_equal(m.moved_bytes[PLAN_LOCALITY], g->used_bytes);
    assert_int_equal(m.moved_bytes[PLAN_REBALANCE], 0);
}

TEST(an_unsuitable_disk_gets_no_copy)
{
    for (unsigned flaw = 0; flaw < 8; flaw++) {
        start_remote(1, 2 * PERCENT_BYTES)->class_id = 1;
        m.disks[3].draining = flaw == 0;
        m.disks[3].maintenance = flaw == 1;
        m.disks[3].state = flaw == 2 ? PLAN_DISK_AWAY : PLAN_DISK_UP;
        m.disks[3].condition = flaw == 3 ? PLAN_DISK_SUSPECT : PLAN_DISK_SOUND;
        m.disks[3].only_witnesses = flaw == 4;
        m.disks[3].class_id = flaw == 5 ? 3 : 1;
        m.in.rebalance = flaw != 6;
        for (uint32_t d = 0; flaw == 7 && d < m.in.n_disks; d++)
            m.disks[d].shard->used_bytes = 67 * PERCENT_BYTES;
        assert_false(model_step(&m));
    }
}

TEST(the_copy_in_the_same_rack_makes_way)
{
    start_remote(1, PERCENT_BYTES);
    for (uint32_t d = 0; d < m.in.n_disks; d++)
        m.disks[d].rack = d % 3;
    m.disks[1].shard->used_bytes += PERCENT_BYTES;
    expect_local_percent(100);
    assert_true(model_is_whole(&m, true));
}

TEST(no_move_starts_while_another_volume_is_degraded)
{
    start_remote(2, PERCENT_BYTES);
    m.groups[1].voter[0].state = PLAN_MEMBER_INCOMPLETE;
    assert_false(model_step(&m));
}

TEST(a_move_yields_to_a_repair)
{
    struct plan_group *g = start_remote(2, PERCENT_BYTES);
    model_step(&m);
    assert_int_equal(g->n_learners, 1);
    m.groups[1].voter[0].state = PLAN_MEMBER_FAILED;
    model_step(&m);
    assert_int_equal(g->n_learners, 0);
    assert_int_equal(m.groups[1].n_learners, 1);
    expect_local_percent(100);
}

TEST(a_move_becomes_the_repair_of_its_own_group)
{
    struct plan_group *g = start_remote(1, PERCENT_BYTES);
    model_step(&m);
    model_set_state(&m, (g->memory.freed_disk + 1) % 3, PLAN_DISK_LOST);
    expect_local_percent(100);
    assert_true(model_is_whole(&m, false));
    assert_int_equal(m.moved_bytes[PLAN_HEAL], 0);
}

TEST(a_move_ends_when_its_host_dies_or_is_left)
{
    for (unsigned dies = 0; dies < 2; dies++) {
        struct plan_group *g = start_remote(1, PERCENT_BYTES);
        model_step(&m);
        if (dies)
            model_set_state(&m, 3, PLAN_DISK_AWAY);
        else
            model_attach(&m, g, 0);
        model_step(&m);
        assert_int_equal(g->n_learners, 0);
    }
}

TEST(the_witness_and_a_copy_exchange_their_hosts)
{
    start(3, 1);
    add_groups(1, 2, PERCENT_BYTES);
    model_attach(&m, m.groups, m.groups->voter[2].disk);
    expect_local_percent(100);
    assert_true(model_is_whole(&m, false));
    assert_int_equal(m.n_steps_to_two_voters + m.n_local_copies_lost, 0);
}

TEST(a_volume_that_shrinks_keeps_its_local_copy)
{
    for (uint32_t host = 0; host < 5; host++) {
        start(5, 1);
        add_groups(1, 5, PERCENT_BYTES);
        model_attach(&m, m.groups, host);
        m.groups->n_wanted = 1;
        model_settle(&m);
        assert_int_equal(m.n_local_copies_lost, 0);
    }
}

TEST(a_wide_volume_stays_spread)
{
    static const struct {
        unsigned disks_per_host, most_on_disk, local_percent;
    } cases[] = {{1, 5, 62}, {2, 3, 75}, {4, 2, 100}, {8, 1, 100}};
    for (size_t i = 0; i < ARRAY_LEN(cases); i++) {
        start(5, cases[i].disks_per_host);
        assert_int_equal(model_add_volume(&m, 3, 128 * GIB, 100), 0);
        model_attach(&m, m.groups, 0);
        expect_local_percent(cases[i].local_percent);
        assert_int_equal(model_stripe_set_overlap(&m), cases[i].most_on_disk);
    }
}

/* Each of the six disks has a share of exactly four of the 24 copies. */
TEST(a_small_change_of_a_capacity_moves_nothing)
{
    start(6, 1);
    assert_int_equal(model_add_volume(&m, 3, 128 * GIB, 100), 0);
    model_attach(&m, m.groups, 0);
    expect_local_percent(50);

    m.disks[0].shard->capacity_bytes = MODEL_DISK_BYTES + PERCENT_BYTES;
    assert_false(model_step(&m));
    m.disks[0].shard->capacity_bytes = MODEL_DISK_BYTES - PERCENT_BYTES;
    assert_false(model_step(&m));
}

TEST(rebalancing_takes_the_other_copies)
{
    double mean;
    start(5, 1);
    add_groups(100, 3, PERCENT_BYTES);
    for (uint32_t i = 0; i < m.in.n_groups; i++)
        model_attach(&m, &m.groups[i], i % 5);
    expect_local_percent(100);
    for (uint32_t i = 0; i < m.in.n_groups; i++)
        model_write(&m, &m.groups[i], PERCENT_BYTES / 4);
    add_hosts(3, 1);
    model_settle(&m);
    assert_true(model_imbalance(&m, &mean) <= 3);
    assert_int_equal(m.n_local_copies_lost, 0);
}

TEST(a_host_takes_only_its_share_of_the_data_that_it_uses)
{
    double mean;
    start(10, 1);
    add_groups(150, 3, PERCENT_BYTES);
    for (uint32_t i = 0; i < m.in.n_groups; i++)
        model_attach(&m, &m.groups[i], 0);
    model_settle(&m);
    assert_true(model_imbalance(&m, &mean) <= 10);
    assert_in_range(model_local_percent(&m), 34, 36);
    assert_int_equal(m.n_local_copies_lost, 0);
    add_hosts(10, 1);
    model_settle(&m);
    assert_true(model_imbalance(&m, &mean) <= 10);
}

/* ---- random clusters ---- */

/* The model cannot store more than a disk's capacity. */
static bool each_disk_has_room(uint64_t bytes)
{
    for (const struct plan_disk *d = m.disks; d < m.disks + m.in.n_disks; d++)
        if (d->shard->used_bytes + bytes > d->shard->capacity_bytes)
            return false;
    return true;
}

static void draw_cluster(uint64_t seed)
{
    static const unsigned copies[] = {1, 2, 2, 3, 3, 3};
    start(0, 0);
    m.in.seed = seed * UINT64_C(0x9e3779b97f4a7c15);
    m.interval_s = 1800;
    add_hosts(3 + (uint32_t)model_random(&m, 5), 1 + seed % 3);
    for (struct plan_disk *d = m.disks; d < m.disks + m.in.n_disks; d++) {
        d->shard->capacity_bytes = TIB / 2 << (seed % 2 ? model_random(&m, 3) : 0);
        d->rack = seed % 5 ? PLAN_NONE : d->host % 3;
    }
    for (uint64_t n = 1 + model_random(&m, 5 * (uint64_t)m.in.n_disks); n > 0; n--) {
        unsigned n_copies = copies[model_random(&m, ARRAY_LEN(copies))];
        uint64_t bytes = (1 + model_random(&m, 70)) * GIB;
        if (!each_disk_has_room(bytes) ||
            (model_random(&m, 4) ? model_add_group(&m, n_copies, bytes)
                                 : model_add_volume(&m, n_copies, 2 * bytes, 50)))
            break;
    }
}

static void draw_users(void)
{
    uint64_t n_hosts = 1 + model_random(&m, m.disks[m.in.n_disks - 1].host + 1);
    for (struct plan_group *g = m.groups; g < m.groups + m.in.n_groups; g++)
        model_attach(&m, g, (uint32_t)model_random(&m, n_hosts));
}

/* A cycle would give a group its local copy for a second time. */
static void expect_rest(uint64_t seed)
{
    uint8_t n_arrivals[2000] = {0};
    bool was_moving[2000] = {0};
    for (unsigned n_idle = 0, n_plans = 0; n_idle < 5; n_plans++) {
        n_idle = model_step(&m) ? 0 : n_idle + 1;
        for (uint32_t i = 0; i < m.in.n_groups; i++) {
            bool is_moving = m.groups[i].n_learners > 0 && m.groups[i].memory.localizes;
            n_arrivals[i] += is_moving && !was_moving[i];
            was_moving[i] = is_moving;
            if (n_arrivals[i] > 1 || n_plans > 5000)
                fail_msg("seed %u: group %u still moves in plan %u", (unsigned)seed, i, n_plans);
        }
    }
}

TEST(locality_and_balance_never_undo_each_other)
{
    for (uint64_t seed = 1; seed <= SEEDS; seed++) {
        draw_cluster(seed);
        for (unsigned round = 0; round < 3; round++) {
            draw_users();
            expect_rest(seed);
        }
        m.in.rebalancing = true; /* It now acts on the smallest imbalance. */
        expect_rest(seed);
        assert_true(model_is_whole(&m, false));
    }
}
