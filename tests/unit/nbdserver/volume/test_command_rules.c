/* SPDX-License-Identifier: Apache-2.0 */
/* Rules for commands whose situations are too rare in the simulator. */

#include <errno.h>

#include "base/proto/permit.h"
#include "nbdserver/volume/rules.h"
#include "tests/lib/test.h"

/* Returns the label after a command that sets these flags during a rollback. */
static struct label during_rollback(uint8_t flags)
{
    const struct membership from = {.label = {.state = LABEL_LIVE,
                                              .rewrite = LABEL_REWRITE_ROLLBACK,
                                              .rollback_state = ROLLBACK_COPYING,
                                              .rollback_to = 5,
                                              .rollback_from = 9}};
    struct group_command command = {.membership = from};
    command.membership.label.flags = flags;
    rules_complete(&from, &command);
    return command.membership.label;
}

TEST(hiding_a_volume_ends_its_rewrite)
{
    struct label label = during_rollback(LABEL_HIDDEN);
    assert_int_equal(label.rewrite, LABEL_REWRITE_NONE);
    assert_int_equal(label.rollback_state, ROLLBACK_PARTIAL);
}

TEST(another_command_keeps_the_rewrite)
{
    struct label label = during_rollback(0);
    assert_int_equal(label.rewrite, LABEL_REWRITE_ROLLBACK);
    assert_int_equal(label.rollback_to, 5);
    assert_int_equal(label.rollback_from, 9);
}

static int take_snapshot(struct label label)
{
    const char *why;
    label.span[0] = (struct span){.first_group = 8, .group_chunks = 1, .n_rows = 1, .width = 2};
    const struct group_command command = {
        .membership.label = label,
        .table_change = {.verb = TABLE_SNAPSHOT, .id = {{1}}, .name = "s"}};
    return rules_check(&command.membership, NULL, &command, &why);
}

TEST(a_snapshot_waits_while_a_further_group_may_have_its_id)
{
    assert_int_equal(take_snapshot((struct label){.unsettled_from = 5}), EAGAIN);
    assert_int_equal(take_snapshot((struct label){.recoveries = 1}), EAGAIN);
    assert_int_equal(take_snapshot((struct label){.recoveries = 1, .handled_recoveries = 1}), 0);
}

static int ask_table(struct membership from, struct membership to)
{
    struct why why;
    return rules_permit(&from, &(struct group_command){.membership = to}, &why);
}

TEST(each_condition_must_allow_a_command)
{
    struct membership from = {.size_blocks = 2, .label = {.attached_to = "h1"}}, to = from;
    to.size_blocks = 1;
    assert_int_equal(ask_table(from, to), 0);
    from.label.flags = to.label.flags = LABEL_READ_ONLY;
    assert_int_equal(ask_table(from, to), -EINVAL);
}

TEST(a_difference_without_a_name_is_refused)
{
    const struct membership from = {0};
    assert_int_equal(ask_table(from, (struct membership){.label.n_data_fragments = 2}), -EINVAL);
    assert_int_equal(ask_table(from, (struct membership){.label.flags = LABEL_CLONE}), -EINVAL);
}

TEST(only_the_name_that_a_restore_generates_marks_a_draft)
{
    assert_true(label_is(&(struct label){.name = "incomplete-restore-0123abcd-db"}, IS_RESTORING));
    assert_false(label_is(&(struct label){.name = "incomplete-restore-notes"}, IS_RESTORING));
    assert_false(label_is(&(struct label){.name = "incomplete-restore-20270101"}, IS_RESTORING));
}
