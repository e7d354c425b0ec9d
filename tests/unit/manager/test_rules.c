/* SPDX-License-Identifier: Apache-2.0 */
/* The rules by which a manager removes members (docs/internals/cluster.md). */
#include "manager/control/rules.h"
#include "tests/lib/manager/health_rig.h"
#include "tests/nbd/memory_export.h"
#include "tests/sim/world/simio.h"

#define KEEP 0
#define VERIFY 100 /* The member is dropped after a verification (test_last_copy.c). */

static struct sim_world *world;
static struct memory_export volume;
static struct manager manager;
static struct managed_volume managed;
static struct managed_group *const group = &managed.first;

static void on_loaded(void *user, uint32_t n_invalid)
{
}

static int set_up(void **state)
{
    rig_start(4);
    world = sim_world_new(1);
    struct reactor *r = sim_reactor_io(sim_reactor_new(world, "manager", 16 << 20));
    struct catalog_callbacks cb = {.on_loaded = on_loaded};
    memory_export_init(&volume, r, CATALOG_NAME, (uint64_t)CATALOG_BLOCKS * BLOCK_SIZE);
    manager =
        (struct manager){.reactor = r,
                         .inventory = rig.inventory,
                         .term = {.leading = true, .catalog = catalog_open(r, &volume.x, &cb)}};
    managed = (struct managed_volume){
        .manager = &manager, .id = RIG_GROUP, .record = volume_record_decode(NULL)};
    *group = (struct managed_group){.manager = &manager, .volume = &managed, .id = RIG_GROUP};
    return 0;
}

static int tear_down(void **state)
{
    catalog_free(manager.term.catalog);
    memory_export_free(&volume);
    sim_world_free(world);
    return rig_teardown(state);
}

static unsigned verdict(unsigned disk)
{
    const struct inventory_group *g = group_reports(group);
    group->membership = g->membership;
    const struct inventory_member *m = inventory_find_member(g, &rig_disk(disk)->node.identity);
    unsigned verb = rule_member_verdict(group, m);
    return verb == KEEP && rule_is_former_member(group, m) ? VERIFY : verb;
}

static void report(unsigned disk, struct membership m, uint64_t durable_slot, uint32_t flags)
{
    rig_report(disk, &(struct member_row){.group = RIG_GROUP,
                                          .identity = rig_disk(disk)->node.identity,
                                          .flags = flags,
                                          .durable_slot = durable_slot,
                                          .membership = m});
}

static void record_deletion(void)
{
    struct volume_record record = managed.record;
    record.state = RECORD_DELETED;
    assert_int_equal(managed_update_record(&managed, &record), 0);
}

TEST(a_voter_is_dropped_when_a_majority_durably_knows_its_successor)
{
    struct membership m = rig_row(0).membership;
    m.slot = 5;
    m.voter[0] = rig_disk(3)->node.identity;
    report(1, m, 5, MEMBER_COMPLETE);
    report(2, m, 0, MEMBER_COMPLETE);
    assert_int_equal(verdict(0), KEEP);
    report(3, m, 5, MEMBER_COMPLETE);
    assert_int_equal(verdict(0), VERIFY);
    assert_int_equal(verdict(2), KEEP);
    rig_fail(1);
    rig_fail(3);
    assert_int_equal(verdict(0), KEEP);
}

TEST(a_recovery_outranks_later_slots)
{
    struct membership old = rig_row(0).membership, recovered = old;
    old.slot = 900;
    old.voter[0] = rig_disk(3)->node.identity;
    recovered.slot = 5;
    recovered.n_voters = 1;
    recovered.label.recoveries = 1;
    report(0, recovered, 5, MEMBER_COMPLETE);
    report(1, old, 900, MEMBER_COMPLETE);
    report(2, old, 900, MEMBER_COMPLETE);
    assert_int_equal(verdict(0), KEEP);
    assert_int_equal(verdict(1), MEMBER_QUARANTINE);
    report(1, old, 900, MEMBER_QUARANTINED);
    assert_int_equal(verdict(1), KEEP);
    group->unplaced = true;
    assert_int_equal(verdict(1), VERIFY);
    rig_fail(2);
    rig_fail(3);
    assert_int_equal(verdict(1), KEEP);
}

TEST(quarantined_data_needs_a_complete_majority)
{
    struct membership m = rig_row(0).membership;
    report(0, m, 0, MEMBER_COMPLETE | MEMBER_QUARANTINED);
    report(1, m, 0, 0);
    assert_int_equal(verdict(0), KEEP);
    report(1, m, 0, MEMBER_COMPLETE);
    assert_int_equal(verdict(0), VERIFY);
    rig_fail(2);
    assert_int_equal(verdict(0), KEEP);
}

TEST(silence_does_not_prove_a_failed_creation)
{
    struct membership m = rig_row(0).membership;
    m.label.state = LABEL_CREATING;
    report(1, m, 0, MEMBER_DROPPED);
    report(2, m, 0, MEMBER_DROPPED);
    report(0, m, 0, MEMBER_UNUSED);
    group->settled_ns = rig.in.now_ns++;
    rig_report(1, NULL);
    assert_int_equal(verdict(0), KEEP);
    rig_report(2, NULL);
    assert_int_equal(verdict(0), MEMBER_DROP_UNUSED);
    report(0, m, 0, MEMBER_COMPLETE);
    assert_int_equal(verdict(0), KEEP);
}

TEST(a_volume_that_was_never_live_has_no_last_copy)
{
    struct membership m = rig_row(0).membership;
    m.label.state = LABEL_CREATING;
    report(1, m, 0, MEMBER_DROPPED);
    report(2, m, 0, MEMBER_DROPPED);
    report(0, m, 0, MEMBER_UNUSED);
    rig_fail(2);
    group->settled_ns = rig.in.now_ns++;
    managed.orphan = true;
    assert_int_equal(verdict(0), KEEP);
    assert_true(rule_may_have_last_copy(group, rig_disk(2)));
    rig_report(1, NULL);
    assert_false(rule_may_have_last_copy(group, rig_disk(2)));
    assert_int_equal(verdict(0), KEEP);
    /* This member and the silent one may have chosen the label live. */
    report(0, m, 0, MEMBER_CHANGING);
    assert_true(rule_may_have_last_copy(group, rig_disk(2)));
}

TEST(a_tombstone_counts_when_durable_and_waits_for_all_disks)
{
    sim_run_for(world, NS_PER_S);
    assert_int_equal(verdict(0), KEEP);
    record_deletion();
    assert_int_equal(verdict(0), KEEP);
    sim_run_for(world, NS_PER_S);
    assert_int_equal(verdict(0), MEMBER_DROP);
    group->settled_ns = rig.in.now_ns++;
    for (unsigned i = 0; i < 3; i++)
        report(i, group->membership, 0, MEMBER_DROPPED);
    assert_false(rule_volume_has_vanished(&managed));
    rig_report(3, NULL);
    assert_true(rule_volume_has_vanished(&managed));
}

TEST(a_row_without_a_record_is_outdated_unless_the_catalog_is_newer)
{
    const struct inventory_member *member = group_reports(group)->members;
    sim_run_for(world, NS_PER_S);
    assert_true(rule_row_may_be_outdated(&manager, member));
    manager.last_catalog.complete_since_ns = member->shard->listed_ns + 1;
    assert_false(rule_row_may_be_outdated(&manager, member));
    manager.last_catalog.complete_since_ns = 0;
    record_deletion();
    assert_false(rule_row_may_be_outdated(&manager, member));
    sim_run_for(world, NS_PER_S);
}

TEST(only_an_older_catalog_is_dropped)
{
    struct membership m = rig_row(0).membership;
    m.slot = 1;
    m.label.flags = LABEL_CATALOG;
    m.label.generation = 2;
    report(0, m, 1, MEMBER_COMPLETE);
    manager.term.group = RIG_GROUP + 1;
    manager.term.generation = 1;
    assert_int_equal(verdict(0), KEEP);
    manager.term.generation = 3;
    assert_int_equal(verdict(0), MEMBER_DROP);
}

/* The disks 0 and 1 have copies, and disk 2 has the witness. */
static struct membership report_witness(void)
{
    struct membership m = rig_row(0).membership;
    m.slot = 5;
    m.voter[2].b[MEMBER_POSITION_BYTE] = POSITION_WITNESS;
    rig_report(2, &(struct member_row){.group = RIG_GROUP,
                                       .identity = m.voter[2],
                                       .flags = MEMBER_COMPLETE,
                                       .durable_slot = 5,
                                       .membership = m});
    return m;
}

TEST(a_former_copy_stays_while_no_copy_is_complete)
{
    struct membership m = report_witness();
    report(3, m, 5, MEMBER_COMPLETE);
    report(1, m, 5, 0);
    rig_fail(0);
    assert_int_equal(verdict(3), KEEP);
    report(1, m, 5, MEMBER_COMPLETE);
    assert_int_equal(verdict(3), VERIFY);
}

TEST(a_quarantined_second_copy_goes_only_for_its_successor)
{
    report(0, report_witness(), 5, MEMBER_COMPLETE | MEMBER_QUARANTINED);
    assert_int_equal(verdict(0), KEEP);
    group->unplaced = true;
    assert_int_equal(verdict(0), VERIFY);
}

/* These rules do not look at the positions. */
static struct membership report_code(void)
{
    struct membership m = rig_row(0).membership;
    m.slot = 5;
    m.label.n_data_fragments = STRIPE_BLOCKS;
    for (unsigned i = 0; i < 3; i++)
        report(i, m, 5, MEMBER_COMPLETE);
    return m;
}

TEST(former_fragments_stay_while_only_one_voter_is_complete)
{
    struct membership m = report_code();
    managed.record.state = RECORD_LIVE;
    report(3, m, 5, MEMBER_COMPLETE);
    rig_fail(0);
    assert_int_equal(verdict(3), VERIFY);
    assert_false(rule_may_have_last_copy(group, rig_disk(3)));
    report(1, m, 5, 0);
    assert_int_equal(verdict(3), KEEP);
    assert_true(rule_may_have_last_copy(group, rig_disk(3)));
}

TEST(quarantined_fragments_go_only_for_their_successor)
{
    report(0, report_code(), 5, MEMBER_COMPLETE | MEMBER_QUARANTINED);
    assert_int_equal(verdict(0), KEEP);
    group->unplaced = true;
    assert_int_equal(verdict(0), VERIFY);
}

EACH_TEST(WITH(set_up, tear_down));
