/* SPDX-License-Identifier: Apache-2.0 */
/* A cluster rig whose managers run `qbd backup` against a model of one target. */
#ifndef QBD_TESTS_LIB_MANAGER_TARGET_RIG_H
#define QBD_TESTS_LIB_MANAGER_TARGET_RIG_H

#include "tests/lib/manager/cluster_rig.h"

extern struct target_rig {
    /* "CLUSTER/VOLUME_ID@SNAPSHOT" for each backup, oldest first. */
    json_t *backups;
    unsigned n_saves;         /* The commands that have saved the configuration. */
    const char *failing_verb; /* Commands with this verb fail. */
    const char
        *hanging_verb; /* Those with this one do nothing, and end only if they are stopped. */
    unsigned n_tests;  /* The commands `test` that have succeeded. */
    unsigned n_audits;
} bucket;

/* m1 leads, and db has no data. */
int target_setup(void **state);
int target_teardown(void **state);
size_t target_count_backups(uint64_t volume); /* Of this cluster. */

#endif
