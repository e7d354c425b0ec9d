/* SPDX-License-Identifier: Apache-2.0 */
/* See large_harness.h. */
#include "tests/lib/store/large_harness.h"

void large_begin(struct store_test *t, uint64_t seed)
{
    t_init(t, seed);
    t_format(t);
    t_start_ok(t);
    t_create(t, 3000);
    t_settle(t);
}

void large_end(struct store_test *t)
{
    struct t_audit a;
    t_commit_all(t);
    t_check_image(t, 0);
    t_stop(t);
    assert_int_equal(t->fatal, 0);
    t_audit(t, &a);
    assert_int_equal(a.used, a.reachable);
    assert_int_equal(a.bad_blocks, 0);
    t_start_ok(t);
    t_check_image(t, 0);
    t_stop(t);
    t_free(t);
}

const struct slot_info *large_slot(struct store_test *t, uint64_t n)
{
    return log_slot(store_group(t->store, 1), n);
}

struct sim_disk *large_slab_at(struct store_test *t, uint64_t n, unsigned k, uint64_t *ret_off)
{
    assert_non_null(large_slot(t, n)->ref);
    return t_extent(t, large_slot(t, n)->ref->slab[k], ret_off);
}

void large_set_durable_ns(struct store_test *t, uint64_t ns)
{
    sim_disk_timing(sim_dir_find(t->dir, "extents/00000"))->durable_ns = (struct sim_range){ns, ns};
}

struct value {
    struct entry *e;
    int err;
    bool done;
};

static void on_value(void *user, struct entry *e, int err)
{
    *(struct value *)user = (struct value){.e = e, .err = err, .done = true};
}

static bool value_done(void *user)
{
    return ((struct value *)user)->done;
}

int large_value_of(struct store_test *t, uint64_t n)
{
    struct value v = {0};
    store_value(t->store, 1, n, on_value, &v);
    assert_true(v.done || sim_run_until(t->world, value_done, &v, NS_PER_S));
    entry_unref(v.e);
    return v.err;
}
