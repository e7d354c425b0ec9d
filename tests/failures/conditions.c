/* SPDX-License-Identifier: Apache-2.0 */
/* The result of each command in each condition. Write it by hand, from what a user must get, and
 * never copy it from the output of the test. tests/lint/check_failure_table demands the cells of
 * each command and each condition.
 *
 *   .  The command succeeds.
 *   R  The condition refuses it, with its reason and its way forward.
 *   n  The answer is not_found, because the volume, a snapshot or another object does not exist.
 *   w  The command waits until its time is over.
 *   x  Another rule refuses it.
 *
 * The preparations of a command come after the condition has begun, and may be refused. */
#include "tests/failures/conditions.h"

/* clang-format off */
const struct connection connections[] = {
    {"nbd-write", ""},
    {"nbd-read", "+ro"},
    {"nbd-snapshot", "@old"},
    {0},
};

const struct expectation expectations[] = {
    /*                       creating
     *                       | in trash
     *                       | | hidden
     *                       | | | deleted
     *                       | | | | restoring
     *                       | | | | | mirrored
     *                       | | | | | | demoted
     *                       | | | | | | | receiving
     *                       | | | | | | | | complete
     *                       | | | | | | | | | rolling back
     *                       | | | | | | | | | | flattening, which needs a volume without snapshots
     *                       | | | | | | | | | | | attached
     *                       | | | | | | | | | | | | shared
     *                       | | | | | | | | | | | | | locked, by the machine of these clients
     *                       | | | | | | | | | | | | | | read-only
     *                       | | | | | | | | | | | | | | | deleted claim */
    {"nbd-write",           "x x x x x . x x x x . x . . . ."},
    {"nbd-read",            "x x x x x . x x x x . . . . . ."},
    {"nbd-snapshot",        "x x x x x . . . . . x . . . . ."},
    {"clone",               "n R R n R . . . . . n . . . . ."},
    /* The next command and `rollbacks` need a new snapshot. */
    {"clones",              "n n n n n . . n . n n . . . . n"},
    {"clones-live",         "n R R n R . . R . R R . . . . R"},
    {"grow",                "n R R n R . R R R R . . . . . R"},
    {"shrink",              "n R R n R . R R R R R . . R R R"},
    {"rename",              "n R R n . R . . . . . . . R . ."},
    {"read-only",           "n R R n R . R R R R . . . . . R"},
    {"sector-size",         "n R R n R R . . . R . R R R . R"},
    {"limit locality heal-any allow",
                            "n R R n . . . . . . . . . . . ."},
    {"replicas-1 replicas-2 replicas-3 move move-cancel",
                            "n . . n . . . . . . . . . . . ."},
    {"delete",              "n . x n . . . . . R . R R R . ."},
    {"delete-now",          "n . x n . . . . . . . R R R . ."},
    {"undelete",            "n . n n n . . . . . . . . . . ."},
    {"attach attach-shared",
                            "n R R n R . R R R R . . . . . R"},
    /* The next two commands need an attachment without force. */
    {"attach-beside",       "n R R n R . R R R R . . . x . R"},
    {"detach-host",         "n n n n n . n n n n . . . n . n"},
    {"detach",              "n . . n . . . . . . . . . . . ."},
    {"snapshot snapshots",  "n R R n R . . w . R R . . . . R"},
    {"snapshot-use backup-report open-share",
                            "n . . n . . . . . . . . . . . ."},
    {"snapshot-delete",     "n . x n . . . . . R n . . . . ."},
    {"rollback",            "n R R n R . R R R . R R R R R R"},
    {"rollbacks",           "n n n n n . R n R n n R R R R n"},
    {"flatten",             "n R R n R . R R R R . . . . . x"},
    {"rollback-cancel flatten-cancel",
                            "n . . n . . . . . . . . . . . ."},
    {"schedule",            "n R R n R . . . . . . . . . . R"},
    {"schedule-delete",     "n n n n n . . . . . . . . . . n"},
    {"mirror",              "x x x x R . . . . . . . . . . R"},
    {"mirror-remove",       "n n n n n . . . . . . . . . . n"},
    {"mirror-demote",       "x x x x x . . R R R R . . . R x"},
    {"mirror-promote",      "x x x x . . . . . . . . . . . ."},
    {"mirror-snapshot",     "n n n n n . x x x R R . . . . n"},
    {"mirror-commit",       "x x x x x x . . . x x x x x x x"},
    /* These commands need a failure. */
    {"lost rebuild-catalog",
                            "x x x x x x x x x x x x x x x x"},
    /* No condition of a volume may prevent the commands that concern other things. */
    {"create create-coded orphan-delete reserve backup-job backup-job-cancel job-cancel site "
     "site-set backup-pause backup-resume "
     "site-remove disk-class drain drain-cancel lost-cancel disk-remove host-remove maintenance "
     "host-report restart restart-end settings upgrade token token-revoke token-check join renew "
     "client client-remove user user-password user-delete log-in log-out create-scheduled "
     "template template-delete config",
                            ". . . . . . . . . . . . . . . ."},
    {0},
};

#define IS(condition) CONDITION(IS_##condition)
const uint32_t companions[N_VOLUME_CONDITIONS] = {
    [IS_RESTORING] = IS(DEMOTED) | IS(RECEIVING) | IS(COMPLETE) | IS(ROLLING_BACK) |
                     IS(FLATTENING) | IS(ATTACHED) | IS(READ_ONLY),
    [IS_MIRRORED] = IS(DEMOTED) | IS(RECEIVING) | IS(COMPLETE) | IS(ROLLING_BACK) |
                    IS(FLATTENING) | IS(ATTACHED) | IS(SHARED) | IS(LOCKED) | IS(READ_ONLY),
    [IS_DEMOTED] = IS(DELETED_CLAIM),
    [IS_RECEIVING] = IS(ROLLING_BACK) | IS(DELETED_CLAIM),
    [IS_COMPLETE] = IS(DELETED_CLAIM),
    [IS_ROLLING_BACK] = IS(DELETED_CLAIM),
    [IS_FLATTENING] = IS(ATTACHED) | IS(SHARED) | IS(LOCKED) | IS(READ_ONLY),
    [IS_ATTACHED] = IS(READ_ONLY) | IS(DELETED_CLAIM),
    [IS_SHARED] = IS(READ_ONLY) | IS(DELETED_CLAIM),
    [IS_LOCKED] = IS(READ_ONLY) | IS(DELETED_CLAIM),
    [IS_READ_ONLY] = IS(DELETED_CLAIM),
};
/* clang-format on */
