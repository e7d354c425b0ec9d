/* SPDX-License-Identifier: Apache-2.0 */
/* What the inventory concludes from the rows of several members. */
#include "tests/lib/manager/health_rig.h"

#include "base/util/text.h"

static const struct inventory_group *group(void)
{
    return inventory_find_group(rig.inventory, RIG_GROUP);
}

static void commit_name(unsigned disk, uint64_t slot, uint64_t durable_slot, const char *name)
{
    struct member_row row = rig_row(disk);
    row.membership.slot = slot;
    row.durable_slot = durable_slot;
    TEXT_SET(row.membership.label.name, name);
    rig_report(disk, &row);
}

TEST(a_membership_is_durable_when_a_majority_says_so)
{
    rig_start(3);
    commit_name(0, 5, 5, "vol7");
    commit_name(1, 5, 0, "vol7");
    assert_int_equal(group()->membership.slot, 5);
    assert_false(inventory_is_durable(group()));
    commit_name(1, 5, 5, "vol7");
    assert_true(inventory_is_durable(group()));
}

TEST(slots_from_before_a_recovery_do_not_count)
{
    rig_start(3);
    commit_name(0, 90, 90, "vol7");
    commit_name(1, 90, 90, "vol7");
    struct member_row row = rig_row(2);
    row.membership.slot = row.durable_slot = 5;
    row.membership.label.recoveries = 1;
    rig_report(2, &row);
    assert_int_equal(group()->membership.slot, 5);
    assert_false(inventory_is_durable(group()));
    assert_int_equal(inventory_working_voters(group()), 1);
}

TEST(a_diverged_member_does_not_decide_the_membership)
{
    rig_start(3);
    struct member_row row = rig_row(2);
    row.membership.slot = 5;
    row.flags |= MEMBER_DIVERGED;
    rig_report(2, &row);
    assert_int_equal(group()->membership.slot, 0);
}

TEST(names_follow_the_label)
{
    rig_start(3);
    rig_add_volume(8, 0);
    commit_name(0, 5, 5, "vol8");
    assert_null(inventory_find_name(rig.inventory, "vol7", NULL));
    const struct inventory_group *first = inventory_find_name(rig.inventory, "vol8", NULL);
    assert_int_equal(first->id + inventory_find_name(rig.inventory, "vol8", first)->id, 7 + 8);
    for (unsigned i = 0; i < 3; i++)
        rig_report(i, &(struct member_row){.group = 8, .flags = MEMBER_DROPPED});
    assert_ptr_equal(inventory_find_name(rig.inventory, "vol8", NULL), group());
    assert_null(inventory_find_name(rig.inventory, "vol8", group()));
    assert_int_equal(rig.inventory->n_groups, 1);
}

TEST(only_removal_forgets_the_rows_of_a_silent_disk)
{
    rig_start(3);
    const struct uuid *id = &rig_disk(1)->node.identity;
    rig_fail(1);
    assert_non_null(inventory_find_member(group(), id));
    book_remove(rig.book, id);
    inventory_take_book(rig.inventory, rig.in.now_ns);
    assert_null(inventory_find_member(group(), id));
}

TEST(a_disk_is_not_silent_while_a_holder_hears_it)
{
    rig_start(3);
    rig_fail(1);
    rig_fail(2);
    struct member_row row = rig_row(0);
    row.leased = 1;
    row.voters_heard = 1 << 0 | 1 << 1;
    rig_report(0, &row);
    inventory_take_holders(rig.inventory, 9 * NS_PER_S);
    assert_int_equal(inventory_silent_since_ns(rig_disk(1)), 9 * NS_PER_S);
    assert_int_equal(inventory_silent_since_ns(rig_disk(2)), NS_PER_S);
}

TEST(writes_do_not_raise_the_version)
{
    rig_start(3);
    uint64_t version = rig.inventory->version;
    struct member_row row = rig_row(0);
    row.commit = row.last = row.used_bytes = 4096;
    rig_report(0, &row);
    assert_int_equal(rig.inventory->version, version);
    assert_int_equal(inventory_stored_bytes(group()), 4096);
}

ALL_TESTS(WITH(NULL, rig_teardown));
