/* SPDX-License-Identifier: Apache-2.0 */
/* A catalog on an export in memory, in simulated time. */
#ifndef QBD_TESTS_LIB_MANAGER_CATALOG_RIG_H
#define QBD_TESTS_LIB_MANAGER_CATALOG_RIG_H

#include "manager/catalog/catalog.h"
#include "manager/catalog/record.h"
#include "tests/nbd/memory_export.h"
#include "tests/sim/world/simio.h"

#include "tests/lib/test.h"

extern struct catalog_rig {
    struct sim_world *world;
    struct reactor *reactor;
    struct memory_export volume;
    struct catalog *catalog;
    int n_invalid, error; /* From the catalog's callbacks. */
} t;

int rig_set_up(void **state);
int rig_tear_down(void **state);

/* Lets 10 seconds pass. */
void settle(void);
/* Writes all changes, and opens the catalog anew as another leader would. */
void reload(void);
/* A callback that stores `err` in the int at `user`. */
void store_result(void *user, int err);

#endif
