/* SPDX-License-Identifier: Apache-2.0 */
/* The budget: the levels of the reserve, the charges of entries, and the credits. */
#include "tests/lib/store/module_rig.h"

#include <stdio.h>

#include "replica/store/write/budget.h"

#define GROUPS 16u

static struct rig rig;
static struct overlay overlay;
static struct map map;
static struct large large;
static struct groups groups;
static struct budget budget;

static void on_stop(struct rig *r)
{
    groups_free(&groups);
    large_free(&large);
    overlay_free(&overlay);
    map_free(&map);
}

/* The store has 64 MiB, which are not provisioned yet. Its groups have the ids 1 to GROUPS. */
static int begin_growing(void **state)
{
    rig_init(&rig, &(struct rig_config){1, 64, 64, GROUPS, 1024});
    rig.on_stop = on_stop;
    overlay_init(&overlay);
    map_init(&map, &rig.env, &rig.extents, &rig.prober, &rig.sb.meta, &(struct map_callbacks){0});
    large_init(&large, &rig.env, NULL, 0, &rig.extents, &rig.prober, NULL, NULL);
    groups_init(&groups, &large, GROUPS);
    for (uint64_t id = 1; id <= GROUPS; id++)
        groups_create(&groups, &(struct wal_group){.group = id}, 0);
    budget = (struct budget){.env = &rig.env,
                             .extents = &rig.extents,
                             .overlay = &overlay,
                             .groups = &groups,
                             .map = &map,
                             .large = &large};
    return 0;
}

static int begin(void **state)
{
    begin_growing(state);
    rig_provision(&rig);
    return 0;
}

static int end(void **state)
{
    rig_free(&rig);
    return 0;
}

#define ENTRY(k, first, n) (&(struct entry){.group = 1, .kind = k, .block = first, .nblocks = n})

static bool admits(struct entry *e)
{
    return budget_admits(&budget, &e, 1) == 1;
}

static uint64_t eighths(unsigned n)
{
    return budget_reserve(&budget) * n / 8;
}

/* Reserves all blocks except these, in a way that no checkpoint undoes. */
static void leave(uint64_t blocks)
{
    budget.resync_reserved = 0;
    budget.resync_reserved = budget_spare(&budget, RESERVE_FREEING) - blocks;
}

static struct credits credits_of(uint64_t id)
{
    struct credits c = {0};
    budget_credits(&budget, groups_find(&groups, id), &c);
    return c;
}

/* ---- admission ---- */

TEST(each_kind_of_entry_stops_at_its_level)
{
    struct entry *overwrite = ENTRY(ENTRY_WRITE, 250, 10);
    overwrite->flags = ENTRY_FROM_RESERVE;
    const struct {
        struct entry *e;
        unsigned level, charge;
    } cases[] = {{ENTRY(ENTRY_WRITE, 0, 10), 6, 14},
                 {overwrite, 2, 18},
                 {ENTRY(ENTRY_TRIM, 1, 16384), 1, 3},
                 {ENTRY(ENTRY_ZERO, REGION_BLOCKS - 1, 16384), 1, 67}};
    for (unsigned i = 0; i < ARRAY_LEN(cases); i++) {
        leave(eighths(cases[i].level) + cases[i].charge);
        assert_true(admits(cases[i].e));
        leave(eighths(cases[i].level) + cases[i].charge - 1);
        assert_false(admits(cases[i].e));
    }
    leave(0);
    assert_true(admits(ENTRY(ENTRY_SESSION, 0, 0)));
}

TEST(a_recovered_write_leaves_space_for_overwrites)
{
    leave(eighths(3) + 14);
    assert_true(budget_admits_recovered(&budget, ENTRY(ENTRY_WRITE, 0, 10)));
    assert_false(budget_admits_recovered(&budget, ENTRY(ENTRY_WRITE, 0, 11)));
}

/* Such a trim takes a leaf even if the chunk has no data here, and no checkpoint header returns
 * that leaf. */
TEST(partial_trims_of_stale_chunks_leave_space_for_overwrites)
{
    bit_set(map_make_region(&map, 0, 0)->row.stale, 1);
    map.group[0].stale_chunks = 1;
    leave(eighths(3) + 2);
    assert_true(admits(ENTRY(ENTRY_TRIM, CHUNK_BLOCKS, 1)));
    leave(eighths(3));
    assert_false(admits(ENTRY(ENTRY_TRIM, CHUNK_BLOCKS, 1)));
    assert_false(admits(ENTRY(ENTRY_ZERO, CHUNK_BLOCKS + 1, CHUNK_BLOCKS)));
    assert_true(admits(ENTRY(ENTRY_TRIM, 1, 2 * CHUNK_BLOCKS)));
    assert_true(admits(ENTRY(ENTRY_TRIM, CHUNK_BLOCKS, CHUNK_BLOCKS)));
}

TEST(the_entries_of_one_call_share_the_space)
{
    struct entry *e[] = {ENTRY(ENTRY_WRITE, 0, 8), ENTRY(ENTRY_WRITE, 8, 8),
                         ENTRY(ENTRY_TRIM, 0, 8), ENTRY(ENTRY_WRITE, 0, 1),
                         ENTRY(ENTRY_SESSION, 0, 0)};
    leave(eighths(6) + 26);
    assert_int_equal(budget_admits(&budget, e, ARRAY_LEN(e)), 3);
    groups.reserved_blocks = 3;
    assert_int_equal(budget_admits(&budget, e, ARRAY_LEN(e)), 1);
}

static void take_snapshot(struct group *g, uint64_t slot)
{
    struct table_change change = {.verb = TABLE_SNAPSHOT};
    memcpy(change.id.b, &slot, sizeof slot);
    snprintf(change.name, sizeof change.name, "s%d", (int)slot);
    groups_set_table(
        &groups, g,
        table_apply(g->snapshots.table, &change, &g->committed, &(struct log_pos){.slot = slot}));
}

/* Such a trim may free nothing, and takes a leaf and a history for good. */
TEST(trims_beside_snapshots_leave_space_for_overwrites)
{
    take_snapshot(groups_find(&groups, 1), 1);
    leave(eighths(3) + entry_zeroing_charge(0, 1));
    assert_true(admits(ENTRY(ENTRY_TRIM, 0, 1)));
    leave(eighths(3) + entry_zeroing_charge(0, 1) - 1);
    assert_false(admits(ENTRY(ENTRY_TRIM, 0, 1)));
}

/* The overlay takes over an entry's reservation when the entry is applied. */
TEST(no_entry_needs_more_than_its_charge)
{
    static const uint8_t kinds[] = {ENTRY_WRITE, ENTRY_TRIM, ENTRY_ZERO};
    struct damage damage = {0};
    struct blocks blocks = {
        .env = &rig.env, .groups = &groups, .map = &map, .overlay = &overlay, .damage = &damage};
    struct buf *payload = buf_alloc_must(rig.env.reactor->arena, ENTRY_MAX_BYTES);
    for (unsigned number = 0; number < 2; number++)
        memset(map_make_region(&map, 0, number)->row.present, 0xff, REGION_CHUNKS / 8);
    for (uint64_t slot = 1; slot < 1000; slot++) {
        uint8_t kind = kinds[rig_random(&rig, ARRAY_LEN(kinds))];
        uint32_t n = 1 + (uint32_t)rig_random(&rig, kind == ENTRY_WRITE ? 256 : 2000);
        struct entry *e =
            entry_new(rig.env.reactor->arena, kind, REGION_BLOCKS - 1500 + rig_random(&rig, 2000),
                      n, kind == ENTRY_WRITE ? buf_ref(payload) : NULL, 0);
        struct group *g = groups_find(&groups, 1);
        e->slot = 2 * slot + 1;
        if (slot > 500 && rig_random(&rig, 4) == 0)
            take_snapshot(g, 2 * slot);
        uint64_t before = budget_reserved(&budget);
        blocks_apply(&blocks, g, e, NULL);
        assert_true(budget_reserved(&budget) <= before + budget_charge(g, e));
        entry_unref(e);
        if (rig_random(&rig, 2)) {
            overlay_free(&overlay);
            overlay_init(&overlay);
        }
    }
    buf_unref(payload);
}

/* ---- credits ---- */

TEST(all_credits_together_stay_above_the_reserve)
{
    budget.n_streams = GROUPS;
    for (unsigned step = 0; step < 2000; step++) {
        uint64_t spare = rig_random(&rig, 10000), sum = 0, id = 1 + rig_random(&rig, GROUPS);
        leave(eighths(8) + spare);
        rig_sleep(&rig, rig_random(&rig, rig_random(&rig, 10) ? NS_PER_S / 4 : 3 * NS_PER_S));
        bool writes = rig_random(&rig, 4) > 0;
        if (writes)
            budget_note_write(&budget, groups_find(&groups, id));
        for (uint64_t k = 1; k <= GROUPS; k++) {
            assert_true(credits_of(k).blocks >= spare / 2 / GROUPS);
            sum += credits_of(k).blocks;
        }
        assert_in_range(sum, writes ? minus_u64(spare, 2 * GROUPS + 1) : 0, spare);
    }
}

TEST(a_recent_writer_gets_half_of_the_space)
{
    leave(eighths(8) + 6400);
    assert_int_equal(credits_of(1).blocks, 6400);
    budget.n_streams = GROUPS;
    budget_note_write(&budget, groups_find(&groups, 1));
    rig_sleep(&rig, NS_PER_S * 9 / 10);
    assert_int_equal(credits_of(1).blocks, 3200 + 200);
    assert_int_equal(credits_of(2).blocks, 200);
    rig_sleep(&rig, 2 * NS_PER_S);
    assert_int_equal(credits_of(1).blocks, 200);
}

TEST(emergency_credits_end_at_their_level)
{
    leave(eighths(7));
    assert_int_equal(credits_of(1).blocks, 0);
    assert_int_equal(credits_of(1).emergency_blocks, eighths(1));
    leave(eighths(5) + 7);
    assert_int_equal(credits_of(1).emergency_blocks, 7);
}

/* ---- waiting for space ---- */

TEST(a_growing_store_is_never_low, WITH(begin_growing, end))
{
    struct credits c = credits_of(1);
    assert_true(c.blocks == 0 && c.growing && !budget_is_low(&budget));
    assert_true(budget_surplus(&budget) < 0);
}

/* Otherwise a write could wait for a store that has stopped growing. */
TEST(a_store_without_a_deficit_has_credit_for_every_stream)
{
    struct allocator *a = &rig.allocator;
    for (budget.n_streams = 0; budget.n_streams <= GROUPS_MAX;
         budget.n_streams += 1 + budget.n_streams) {
        for (uint64_t extent_mib = 1; extent_mib <= 65536; extent_mib *= 16) {
            rig.extents.extent_blocks = extent_mib * MIB_BLOCKS;
            /* The budget looks only at the counters. */
            a->units[UNIT_PROVISIONED] = 64u << 20;
            a->free_blocks[FREE_SLABS] = UINT64_C(1) << 28;
            a->free_blocks[FREE_SLABS] -= (uint64_t)budget_surplus(&budget);
            assert_int_equal(budget_surplus(&budget), 0);
            assert_true(credits_of(1).blocks >= CHARGE_MAX_BLOCKS);
        }
    }
}

TEST(trims_that_free_nothing_do_not_make_writes_wait_forever)
{
    leave(eighths(7));
    rig.env.read_phase = 5;
    overlay.active.frees_space = overlay.frozen.frees_space = true;
    unsigned waiting = 0;
    for (unsigned i = 0; i < 100; i++) {
        waiting += credits_of(1).growing;
        budget_on_checkpoint(&budget);
        rig_sleep(&rig, NS_PER_S / 10);
    }
    assert_in_range(waiting, 2, 10);

    /* The volume that has trimmed waits until that trim's checkpoint header. */
    budget_on_checkpoint(&budget);
    groups_find(&groups, 2)->trim_phase = 6;
    for (; rig.env.read_phase <= 7; rig.env.read_phase++)
        assert_true(credits_of(2).growing == (rig.env.read_phase < 7) && !credits_of(1).growing);
}

TEST(overwrites_on_a_full_disk_share_a_checkpoint)
{
    struct overlay_block b = {{.state = POINTER_DATA},
                              buf_alloc_must(rig.env.reactor->arena, BLOCK_SIZE)};
    unsigned n = 0;
    leave(eighths(8));
    for (; !budget_wants_checkpoint(&budget); n++)
        overlay_set(&overlay, overlay_change(&overlay, 0, n / 256), n % 256, &b);
    assert_in_range(n, eighths(1) - 4, eighths(1));
    budget.resync_reserved = 0;
    assert_false(budget_wants_checkpoint(&budget));
    buf_unref(b.buf);
}

TEST(overwrites_do_not_hide_the_last_emergency_space)
{
    leave(eighths(5) + eighths(1) / 2);
    assert_false(credits_of(1).growing);
    overlay.active.need = eighths(1) / 2;
    struct credits c = credits_of(1);
    overlay.active.need = 0;
    assert_true(c.emergency_blocks == 0 && c.growing);
}

EACH_TEST(WITH(begin, end));
