/* SPDX-License-Identifier: Apache-2.0 */
/* Helpers for the tests of large writes (docs/internals/large-writes.md). They work on group 0 of
 * store_harness.h. */
#ifndef QBD_TESTS_LIB_STORE_LARGE_HARNESS_H
#define QBD_TESTS_LIB_STORE_LARGE_HARNESS_H

#include "tests/lib/store/store_harness.h"

/* Starts a new store and creates the group. */
void large_begin(struct store_test *t, uint64_t seed);
/* Commits all entries, stops and audits the store, and checks it once more after a restart. */
void large_end(struct store_test *t);
/* Returns the slabs of an entry, or NULL if its data is in the WAL. */
const struct large_value *large_slabs(struct store_test *t, uint64_t slot);
/* Returns the disk that has an entry's k-th slab, and stores the slab's byte offset. */
struct sim_disk *large_slab_at(struct store_test *t, uint64_t slot, unsigned k, uint64_t *ret_off);
/* Sets how long a write to the slabs of the first extent takes. */
void large_set_write_ns(struct store_test *t, uint64_t ns);

#endif
