/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Checks the invariants that the headers of the store and of the front end state, in the memory of
 * a simulated daemon (tests/sim/README.md#invariants). The product does not contain this code.
 *
 * Call these functions between two iterations of the daemon's reactor. They change nothing in the
 * daemon. Each returns NULL, or a static text that names the first broken condition.
 */
#ifndef QBD_TESTS_SIM_INVARIANTS_INVARIANTS_H
#define QBD_TESTS_SIM_INVARIANTS_INVARIANTS_H

#include "base/util/types.h"

struct service;
struct store;
struct volume;

/* Counts the steps until the next thorough check, which walks all lists and tables. The checks in
 * between take constant time. Zero it at the start of a run. */
struct invariants {
    uint64_t store_steps, frontend_steps;
};

const char *invariants_of_store(struct invariants *all, const struct store *s);
const char *invariants_of_service(struct invariants *all, const struct service *s);
/* For a volume that no service has opened, which is the catalog of a manager. */
const char *invariants_of_volume(struct invariants *all, const struct volume *v);

#endif
