/* SPDX-License-Identifier: Apache-2.0 */
/* Tests of large writes (docs/internals/large-writes.md): store_harness.h with a group that has
 * them, and where their slabs are. */
#ifndef QBD_TESTS_LIB_STORE_LARGE_HARNESS_H
#define QBD_TESTS_LIB_STORE_LARGE_HARNESS_H

#include "tests/lib/store/store_harness.h"

void large_begin(struct store_test *t, uint64_t seed);
/* Commits all, stops, audits the disk (nothing leaked, nothing bad), starts once more. */
void large_end(struct store_test *t);
/* The store's own word on a slot of group 1. */
const struct slot_info *large_slot(struct store_test *t, uint64_t n);
/* Where the first block of an entry's k-th slab stands. */
struct sim_disk *large_slab_at(struct store_test *t, uint64_t n, unsigned k, uint64_t *ret_off);
/* How long slabs take. */
void large_set_durable_ns(struct store_test *t, uint64_t ns);
/* What a peer that asks for the slot's value is told: 0, or store_value's error. */
int large_value_of(struct store_test *t, uint64_t n);

#endif
