/* SPDX-License-Identifier: Apache-2.0 */
/* A store with 4,096 groups, and the geometry of a disk of 64 TiB. The tests count I/O operations
 * and visited groups, so they do not depend on the machine's speed. */
#include "tests/lib/store/store_harness.h"

#define TIB (MIB << 20)

/* ---- many groups ---- */

static void create_idle_groups(struct store_test *t, unsigned n)
{
    for (uint64_t id = T_UNMODELLED_ID; id < T_UNMODELLED_ID + n; id++) {
        struct t_group g = {.id = id};
        struct entry *e = t_make_entry(
            t, &g,
            &(struct t_spec){.slot = 1, .e = 1, .id = id, .kind = ENTRY_WRITE, .nblocks = 1});
        assert_true(store_can_create(t->store, id) && store_has_room(t->store));
        store_create_group(
            t->store,
            &(struct wal_group){.group = id, .size_blocks = 256, .membership = t_membership(id)},
            1);
        store_append(t->store, e, 2);
        entry_unref(e);
        if (id % 64 == 0)
            t_run(t, 100 * NS_PER_MS);
    }
    t_run(t, 100 * NS_PER_MS);
    for (uint64_t id = T_UNMODELLED_ID; id < T_UNMODELLED_ID + n; id++)
        store_commit(t->store, id, 1);
    t_checkpoint(t);
}

static void begin_with_idle_groups(struct store_test *t, unsigned n)
{
    t_init(t, 1);
    t->wal_bytes = 64 * MIB;
    t->options = (struct store_options){0};
    t->geometry =
        (struct meta_geometry){.group_pages = GROUPS_MAX, .bitmap_pages = 16, .region_pages = 256};
    t_set_extents(t, 1, 128 * MIB);
    t_set_up(t, 1024);
    t_apply(t, 0, ENTRY_WRITE, 0, 1);
    create_idle_groups(t, n);
}

struct cost {
    uint64_t writes, flushes, reads, bytes;
};

static void count_bytes(void *user, struct sim_disk *d, uint64_t off, const uint8_t *data,
                        uint64_t len, unsigned flags)
{
    *(uint64_t *)user += len;
}

static struct cost cost_of(struct store_test *t, bool checkpoint)
{
    struct cost before = {t_count_io(t, SIM_WRITE), t_count_io(t, SIM_FLUSH),
                          t_count_io(t, SIM_READ), 0};
    sim_set_tap(t->world, &(struct sim_tap){.written = count_bytes, .user = &before.bytes});
    t_apply(t, 0, ENTRY_WRITE, 0, 1);
    if (checkpoint)
        t_checkpoint(t);
    sim_set_tap(t->world, &(struct sim_tap){0});
    return (struct cost){t_count_io(t, SIM_WRITE) - before.writes,
                         t_count_io(t, SIM_FLUSH) - before.flushes,
                         t_count_io(t, SIM_READ) - before.reads, before.bytes};
}

static unsigned count_active(const struct store_test *t)
{
    unsigned n = 0;
    list_for_each(link, &t->store->groups.active)
        n++;
    return n;
}

TEST(idle_groups_cost_nothing)
{
    struct store_test one, many;
    begin_with_idle_groups(&one, 0);
    begin_with_idle_groups(&many, GROUPS_MAX - 1);
    assert_false(store_can_create(many.store, 2));
    for (unsigned restart = 0; restart < 2; restart++) {
        cost_of(&one, true); /* It loads the map. */
        cost_of(&many, true);
        for (unsigned checkpoint = 0; checkpoint < 2; checkpoint++) {
            struct cost a = cost_of(&one, checkpoint), b = cost_of(&many, checkpoint);
            assert_true(a.writes > 0 && a.flushes == b.flushes && a.reads == b.reads);
            /* Only the layout of the map's two pages may differ. */
            assert_in_range(b.writes, a.writes - checkpoint, a.writes + checkpoint);
            assert_int_equal(b.bytes, a.bytes);
        }
        t_restart(&one, SIM_POWER);
        t_crash(&many, SIM_POWER);
        uint64_t reads = t_count_io(&many, SIM_READ);
        t_start_ok(&many);
        assert_int_equal(many.unmodelled_found, GROUPS_MAX - 1);
        assert_true(t_count_io(&many, SIM_READ) - reads < GROUPS_MAX / 8);
    }
    /* When the WAL's tail has passed their entries, checkpoints do not even visit them. */
    many.write_twice = true;
    for (unsigned i = 0; i < 64; i++)
        t_apply(&many, 0, ENTRY_WRITE, 0, 256);
    t_checkpoint(&many);
    assert_int_equal(count_active(&many), 1);
    t_end(&one);
    t_end(&many);
}

TEST(all_groups_are_dropped_at_once)
{
    struct store_test t;
    struct t_audit a;
    begin_with_idle_groups(&t, GROUPS_MAX - 1);
    for (uint64_t id = T_UNMODELLED_ID; id < T_UNMODELLED_ID + GROUPS_MAX - 1; id++) {
        assert_true(store_can_promise(t.store));
        store_drop_group(t.store, id, NULL, NULL);
    }
    t_checkpoint(&t);
    t_restart(&t, SIM_POWER);
    assert_int_equal(t.unmodelled_found, 0);
    t_run(&t, 60 * NS_PER_S);
    t_audit(&t, &a);
    assert_true(a.groups == 1 && a.dropped_groups == 0 && a.regions == 1 && a.used == 3);
    t_end(&t);
}

/* ---- a large disk ---- */

/* Pages of meta that were never written take no I/O, so an empty disk of any size starts at once.
 */
TEST(a_disk_of_64_tib_costs_only_its_used_pages)
{
    const uint64_t size = 64 * TIB / BLOCK_SIZE;
    struct store_test t;
    t_init(&t, 2);
    t.geometry = (struct meta_geometry){.group_pages = GROUPS_MAX,
                                        .bitmap_pages = size / ZONE_BLOCKS,
                                        .region_pages = 4 * size / REGION_BLOCKS / ROWS_PER_PAGE};
    t_set_extents(&t, 1, 1024 * MIB);
    t.capacity_bytes = 64 * TIB;
    t_format(&t);
    t_start_ok(&t);
    assert_int_equal(t_stats(&t).capacity_bytes, 64 * TIB);
    t_create(&t, size);
    for (unsigned i = 0; i < 64; i++)
        t_append(&t, 0, ENTRY_WRITE, (i + 1) * (size / 64) - 20, i % 2 ? 20 : 1);
    t_save(&t);
    assert_true(sim_disk_count(t.meta, SIM_WRITE) < 16);
    t_apply(&t, 0, ENTRY_TRIM, size - 10, 10);
    t_restart(&t, SIM_POWER);
    assert_true(sim_disk_count(t.meta, SIM_READ) < 32);
    assert_true(t_stats(&t).provisioned_bytes <= 256 * MIB);
    t_end(&t);
}
