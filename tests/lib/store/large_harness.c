/* SPDX-License-Identifier: Apache-2.0 */
/* See large_harness.h. */
#include "tests/lib/store/large_harness.h"

void large_begin(struct store_test *t, uint64_t seed)
{
    t_begin(t, seed);
    t_create(t, 3000);
    t_settle(t);
}

void large_end(struct store_test *t)
{
    t_commit_all(t);
    t_end(t);
}

const struct large_value *large_slabs(struct store_test *t, uint64_t slot)
{
    return t_slot(t, 0, slot)->large;
}

struct sim_disk *large_slab_at(struct store_test *t, uint64_t slot, unsigned k, uint64_t *ret_off)
{
    assert_non_null(large_slabs(t, slot));
    return t_find_place(t, large_place(large_slabs(t, slot), k * SLAB_BLOCKS), ret_off);
}

void large_set_write_ns(struct store_test *t, uint64_t ns)
{
    sim_disk_timing(t_extent(t, 0))->write_ns = (struct sim_range){ns, ns};
}
