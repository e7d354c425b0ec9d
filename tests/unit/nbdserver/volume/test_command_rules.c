/* SPDX-License-Identifier: Apache-2.0 */
/* Rules for commands whose situations are too rare in the simulator. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "nbdserver/volume/rules.h"

/* Returns the label after a command that sets these flags during a rollback. */
static struct label during_rollback(uint8_t flags)
{
    const struct membership from = {.label = {.state = LABEL_LIVE,
                                              .job = LABEL_JOB_ROLLBACK,
                                              .rollback_state = ROLLBACK_COPYING,
                                              .rollback_to = 5,
                                              .rollback_from = 9}};
    struct group_command command = {.membership = from};
    command.membership.label.flags = flags;
    rules_complete(&from, &command);
    return command.membership.label;
}

static void hiding_a_volume_ends_its_job(void **state)
{
    struct label label = during_rollback(LABEL_HIDDEN);
    assert_int_equal(label.job, LABEL_JOB_NONE);
    assert_int_equal(label.rollback_state, ROLLBACK_PARTIAL);
}

static void another_command_keeps_the_job(void **state)
{
    struct label label = during_rollback(0);
    assert_int_equal(label.job, LABEL_JOB_ROLLBACK);
    assert_int_equal(label.rollback_to, 5);
    assert_int_equal(label.rollback_from, 9);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(hiding_a_volume_ends_its_job),
        cmocka_unit_test(another_command_keeps_the_job),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
