/* SPDX-License-Identifier: Apache-2.0 */
/* Snapshots in the store: sharing, space, reclaiming, damage, and a random test with crashes. */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

static struct store_test test, *const t = &test;

static uint64_t draw(uint64_t n)
{
    return sim_rand(t->world) % n;
}

static void write_blocks(uint64_t block, uint32_t n)
{
    t_append(t, 0, ENTRY_WRITE, block, n);
}

static void begin_with_chunks(uint64_t seed, uint32_t n)
{
    t_begin(t, seed);
    t_create(t, (uint64_t)n * CHUNK_BLOCKS);
    for (uint64_t chunk = 0; chunk < n; chunk++) {
        write_blocks(chunk * CHUNK_BLOCKS, CHUNK_BLOCKS);
        t_commit_all(t);
    }
    t_save(t);
}

static struct t_audit audit(void)
{
    struct t_audit a;
    t_audit(t, &a);
    return a;
}

static uint64_t snapshot_blocks(void)
{
    return store_snapshot_bytes(t->store, 1) / BLOCK_SIZE;
}

static int read_error(uint64_t view, uint64_t block)
{
    struct store_read r;
    t_read_view(t, 0, view, block, 1, &r);
    buf_unref(r.buf);
    return r.err;
}

/* ---- sharing and space ---- */

TEST(only_the_first_overwrite_after_a_snapshot_takes_space)
{
    begin_with_chunks(1, 4);
    uint64_t before = audit().used, slot = t_snapshot(t, 0);
    for (unsigned round = 0; round < 3; round++) {
        for (uint64_t block = 0; block < 4 * CHUNK_BLOCKS; block += 16)
            write_blocks(block, 1);
        t_commit_all(t);
        assert_int_equal(t_frees_blocks(t, 0, slot), 64);
        t_save(t);
        /* The blocks, four leaves, the page of histories and the two copies of the table. */
        assert_int_equal(audit().used, before + 64 + 4 + 1 + 2);
        assert_int_equal(snapshot_blocks(), 64);
        assert_int_equal(store_used_bytes(t->store, 1), 4 * MIB);
    }
    t_check_views(t, 0, 2);
    assert_int_equal(slot % 3, 2); /* It leaves no bookmark. */
    t_delete_snapshot(t, 0, slot);
    t_reclaim(t);
    assert_int_equal(read_error(slot, 0), -ESTALE);
    assert_int_equal(audit().used, before);
    assert_int_equal(snapshot_blocks(), 0);
    t_end(t);
}

TEST(the_head_costs_the_same_with_all_snapshots)
{
    begin_with_chunks(1, 1);
    for (unsigned i = 0; i < SNAPSHOTS_MAX; i++) {
        t_snapshot(t, 0);
        write_blocks(i, 1);
        t_commit_all(t);
    }
    t_stop(t);
    assert_int_equal(audit().versions, SNAPSHOTS_MAX);
    assert_int_equal(t_start(t), 0);
    uint64_t reads = t_count_io(t, SIM_READ);
    assert_int_equal(read_error(0, 7), 0);
    assert_int_equal(t_count_io(t, SIM_READ) - reads, 3); /* The heads, the leaf and the data. */
    /* A full history has room again as soon as a snapshot is deleted. */
    t_delete_snapshot(t, 0, store_table(t->store, 1)->row[100].ref.at.slot);
    t_snapshot(t, 0);
    write_blocks(0, 1);
    t_commit_all(t);
    reads = t_count_io(t, SIM_READ);
    t_reclaim(t);
    assert_in_range(t_count_io(t, SIM_READ) - reads, 1, 6);
    t_check_views(t, 0, 0);
    t_drop(t, 0);
    t_run(t, 20 * NS_PER_S);
    assert_int_equal(audit().used, 0);
    t_end(t);
}

TEST(a_pass_continues_after_a_restart)
{
    t_init(t, 1);
    t->options.overlay_bytes = 64u << 10; /* One checkpoint visits only a few chunks. */
    t_set_up(t, UINT64_C(1) << 30);
    uint64_t slot = 0;
    for (unsigned round = 0; round < 2; round++) {
        slot = round == 1 ? t_snapshot(t, 0) : 0;
        for (uint64_t chunk = 0; chunk < 700; chunk += 7) {
            write_blocks(chunk * CHUNK_BLOCKS, 1);
            t_commit_all(t);
        }
    }
    t_save(t);
    t_delete_snapshot(t, 0, slot);
    t_save(t);
    t_crash(t, SIM_POWER);
    assert_in_range(audit().versions, 1, 99);
    t_start_ok(t);
    t_run(t, 5 * NS_PER_S);
    assert_int_equal(audit().versions, 0);
    t_end(t);
}

TEST(deleting_a_snapshot_frees_a_full_disk)
{
    begin_with_chunks(1, 16);
    uint64_t slot = t_snapshot(t, 0), block = 0;
    for (t_save(t); t_fits(t, 0, ENTRY_WRITE, block, 64); block += 64) {
        write_blocks(block, 64);
        t_save(t);
    }
    assert_true(store_is_full(t->store));
    t_delete_snapshot(t, 0, slot);
    t_commit_all(t);
    assert_true(t_credits(t, 0).growing);
    t_run(t, NS_PER_S);
    assert_true(t_credits(t, 0).blocks >= block / 2);
    t_end(t);
}

/* ---- damage ---- */

TEST(one_copy_of_the_table_is_enough)
{
    begin_with_chunks(1, 1);
    for (unsigned i = 0; i < 40; i++)
        t_snapshot(t, 0);
    for (unsigned copy = 0; copy <= TABLE_COPIES; copy++) {
        t_save(t);
        struct table_pages pages = t_store_group(t, 0)->snapshots.stored;
        assert_int_equal(pages.n, 2);
        t_stop(t);
        t_rot_place(t, pages.place[1][copy % TABLE_COPIES]);
        t_rot_place(t, copy < TABLE_COPIES ? pages.place[0][!copy] : pages.place[1][1]);
        assert_int_equal(t_start(t), copy < TABLE_COPIES ? 0 : -EBADMSG);
        if (copy == TABLE_COPIES)
            break;
        assert_int_equal(table_n_rows(store_table(t->store, 1)), 40);
        t_run(t, 20 * NS_PER_S);
        t_audit_clean(t);
    }
    assert_non_null(strstr(t->why, "table of snapshots"));
    t_free(t);
}

/* Passes the model's blocks of one view to the store, as a peer would. */
static void put_view(uint64_t chunk, uint64_t view, const uint64_t *which)
{
    struct t_chunk want;
    t_model_chunk(&t->group[0], chunk, view, &want);
    bits_for_each(i, which, CHUNK_BLOCKS) {
        const struct t_block *b = &want.block[i];
        struct overlay_block to = {{.state = b->birth ? POINTER_HOLE : 0, .birth = b->birth}, NULL};
        if (b->content) {
            to.buf = buf_alloc_must(t->r->arena, BLOCK_SIZE);
            t_pattern(b->content, to.buf->data);
            to.pointer.state = POINTER_DATA;
            to.pointer.crc = crc32c(to.buf->data, BLOCK_SIZE);
        }
        blocks_put(&t->store->blocks, t_store_group(t, 0), chunk * CHUNK_BLOCKS + i, &to, view);
        buf_unref(to.buf);
    }
}

/* Repairs the bad blocks of all views, in a random order. Returns their number. */
static uint32_t heal(uint64_t chunk)
{
    uint64_t slot[SNAPSHOTS_MAX + 1], applied = store_applied(t->store, 1);
    uint32_t n = t_model_snapshots(&t->group[0], applied, slot), bad = 0;
    slot[n++] = 0;
    for (; n > 0; n--) {
        uint32_t k = (uint32_t)draw(n);
        struct store_read r;
        t_read_view(t, 0, slot[k], chunk * CHUNK_BLOCKS, CHUNK_BLOCKS, &r);
        buf_unref(r.buf);
        put_view(chunk, slot[k] ? slot[k] : applied, r.bad);
        bad += bits_count(r.bad, CHUNK_BLOCKS);
        slot[k] = slot[n - 1];
        if (draw(2))
            t_checkpoint(t);
    }
    return bad;
}

static void make_versions(uint64_t seed, uint64_t slot[4])
{
    begin_with_chunks(seed, 1);
    for (unsigned i = 0; i < 4; i++) {
        slot[i] = t_snapshot(t, 0);
        write_blocks(10 + i * 5, 10);
    }
    t_save(t);
}

TEST(a_shared_block_is_repaired_once_even_if_its_place_fails)
{
    uint64_t slot[4], off;
    for (unsigned fails = 0; fails < 2; fails++) {
        make_versions(1, slot);
        uint64_t before = audit().reachable,
                 place = t_follow(t, t_follow(t, t_first_row(t).heads, 0), 0).place;
        t_rot_place(t, place);
        assert_int_equal(read_error(slot[1], 0), -EBADMSG);
        struct sim_disk *d = t_find_place(t, place, &off);
        if (fails)
            sim_disk_refuse(d, off, BLOCK_SIZE);
        assert_int_equal(heal(0), 1);
        t_save(t);
        t_check_views(t, 0, 0);
        assert_int_equal(audit().reachable, before);
        assert_int_equal(audit().header.retired_blocks, fails);
        t_free(t);
    }
}

/* The oldest snapshot is deleted beside the rotten page, and the head is written. */
TEST(rotten_pages_never_give_wrong_data)
{
    for (uint64_t seed = 1; seed <= 20; seed++) {
        uint64_t slot[4];
        make_versions(seed, slot);
        struct region_row row = t_first_row(t);
        struct pointer history = t_follow(t, row.histories, 0);
        const struct pointer page[] = {t_follow(t, history, 1), history, row.histories, row.heads,
                                       t_follow(t, row.heads, 0)};
        t_snapshot(t, 0);
        t_commit_all(t);
        t_stop(t);
        t_rot_place(t, page[seed % ARRAY_LEN(page)].place);
        t->may_be_bad = true;
        t_start_ok(t);
        t_delete_snapshot(t, 0, slot[0]);
        write_blocks(12, 30);
        t_reclaim(t);
        t_check_views(t, 0, 0);
        assert_true(heal(0) > 0);
        t->may_be_bad = false;
        t_check_views(t, 0, 0);
        t_stop(t);
        struct t_audit a = audit();
        assert_true(a.bad_blocks == 0 && a.header.replaced_pages == 1);
        assert_int_equal(a.versions, 4);
        assert_int_equal(a.mapped, CHUNK_BLOCKS + 3 * 10 + 30); /* Each block is stored once. */
        t_free(t);
    }
}

/* ---- at random ---- */

#define CHUNKS 3u
/* The chunks lie on both sides of the end of a region. */
#define FIRST_CHUNK (REGION_CHUNKS - 1)

static void change_snapshots(unsigned g)
{
    uint64_t slot[SNAPSHOTS_MAX];
    uint32_t n = t_model_snapshots(&t->group[g], t->group[g].last, slot);
    if (n < draw(8))
        t_snapshot(t, g);
    else if (n > 0)
        t_delete_snapshot(t, g, slot[draw(n)]);
}

static void change_blocks(unsigned g)
{
    static const uint8_t kinds[] = {ENTRY_WRITE, ENTRY_WRITE, ENTRY_WRITE, ENTRY_TRIM, ENTRY_ZERO};
    uint8_t kind = kinds[draw(ARRAY_LEN(kinds))];
    uint64_t block = (FIRST_CHUNK + draw(CHUNKS - 1)) * CHUNK_BLOCKS;
    if (kind != ENTRY_WRITE && draw(4) == 0)
        t_append(t, g, kind, block, CHUNK_BLOCKS);
    else
        t_append(t, g, kind, block + CHUNK_BLOCKS - 1 - draw(40),
                 1 + (uint32_t)draw(draw(3) ? 4 : 50));
}

/* The checks wait for the store, so the crash must not come during them. */
static void check_a_chunk(unsigned g)
{
    uint64_t left = minus_u64(t->crash_at, t->events);
    if (left == 0) /* The crash is already scheduled. */
        return;
    t->crash_at = 0;
    t_check_views(t, g, FIRST_CHUNK + draw(CHUNKS));
    t->crash_at = t->events + left;
}

static void step_at_random(void)
{
    unsigned g = (unsigned)draw(2), what = (unsigned)draw(40);
    if (what < 6) {
        change_snapshots(g);
    } else if (what < 12) {
        t_commit_all(t);
    } else if (what < 14) {
        store_checkpoint(t->store);
    } else if (what < 18) {
        sim_wake(t->sim);
        t_run(t, draw(2 * NS_PER_MS));
    } else if (what == 18) {
        check_a_chunk(g);
    } else {
        change_blocks(g);
    }
}

/* Deletes the snapshots in a random order. Each frees what the store has announced. */
static void delete_all(unsigned g)
{
    uint64_t slot[SNAPSHOTS_MAX];
    for (uint32_t n; (n = t_model_snapshots(&t->group[g], t->group[g].last, slot)) > 0;) {
        uint64_t victim = slot[draw(n)];
        uint64_t left = audit().mapped - t_frees_blocks(t, g, victim);
        t_delete_snapshot(t, g, victim);
        t_reclaim(t);
        assert_int_equal(audit().mapped, left);
    }
    assert_int_equal(store_snapshot_bytes(t->store, t->group[g].id), 0);
}

TEST(snapshots_survive_crashes_at_any_event)
{
    const char *seeds = getenv("QBD_STORE_SEEDS");
    for (uint64_t seed = 1; seed <= (seeds ? strtoull(seeds, NULL, 10) : 12); seed++) {
        t_begin(t, seed);
        t_create(t, UINT64_C(1) << 30);
        t_create_clone(t, UINT64_C(1) << 30);
        t_settle(t);
        for (unsigned boot = 0; boot < 5; boot++) {
            t->crash_at = t->events + 1 + draw(500);
            t->crash_how = draw(2) ? SIM_POWER : SIM_KILL;
            t->write_twice = draw(4) == 0;
            while (!t->crashed && !t->fatal)
                step_at_random();
            assert_int_equal(t->fatal, 0);
            t_crash(t, t->crash_how);
            audit();
            t_start_ok(t);
            for (unsigned i = 0; i < 2 * CHUNKS; i++)
                t_check_views(t, i % 2, FIRST_CHUNK + i / 2);
        }
        t_reclaim(t);
        delete_all(0);
        if (seed % 2)
            delete_all(1);
        else
            t_drop(t, 1);
        t_run(t, 20 * NS_PER_S);
        assert_int_equal(audit().versions, 0);
        t_end(t);
    }
}
