/* SPDX-License-Identifier: Apache-2.0 */
/* Resync, repair and scrub between two stores keep every snapshot and the sharing of its blocks. */
#include <errno.h>

#include "tests/lib/store/resync_harness.h"

static struct resync_test test, *const x = &test;
static struct store_test *const source = &test.source, *const target = &test.target;
static struct fetch *const f = &test.fetch[0];

/* ---- entries ---- */

static void follow(void)
{
    x_feed(x);
    t_commit_all(target);
}

/* These functions append and apply an entry at the source only. */
static void write_blocks(uint64_t block, uint32_t n)
{
    x_source(x, ENTRY_WRITE, block, n);
}

static uint64_t take(void)
{
    uint64_t slot = t_snapshot(source, 0);
    t_commit_all(source);
    return slot;
}

static void delete_snapshot(uint64_t slot)
{
    t_delete_snapshot(source, 0, slot);
    t_commit_all(source);
}

static uint64_t draw(uint64_t n)
{
    return sim_rand(source->world) % n;
}

static void random_entry(void)
{
    const struct views *views = t_store_group(source, 0)->snapshots.views;
    uint64_t what = draw(16), block = draw(3 * CHUNK_BLOCKS - 40);
    if (what < 8)
        write_blocks(block, 1 + (uint32_t)draw(draw(4) ? 8 : 40));
    else if (what < 10)
        x_source(x, what == 9 && source->seed % 3 == 0 ? ENTRY_ZERO : ENTRY_TRIM, block,
                 1 + (uint32_t)draw(40));
    else if (what == 10)
        x_source(x, ENTRY_TRIM, block - block % CHUNK_BLOCKS, CHUNK_BLOCKS);
    else if (what < 14 || !views)
        take();
    else
        delete_snapshot(views->slot[draw(views->n)]);
}

/* ---- checks ---- */

static void read_chunk(struct store_test *t, uint64_t view, uint64_t block, struct store_read *r)
{
    t_read_view(t, 0, view, block, CHUNK_BLOCKS, r);
    buf_unref(r->buf);
}

/* A read has checked the data against the CRCs. */
static void expect_same_view(uint64_t view)
{
    for (uint64_t block = 0; block < 4 * CHUNK_BLOCKS; block += CHUNK_BLOCKS) {
        struct store_read want, got;
        read_chunk(source, view, block, &want);
        read_chunk(target, view, block, &got);
        assert_int_equal(want.err, 0);
        if (got.err || memcmp(want.crc, got.crc, sizeof got.crc) != 0 ||
            memcmp(want.never, got.never, sizeof got.never) != 0)
            fail_msg("seed %llu: view %llu differs in the chunk at block %llu (error %d)",
                     (unsigned long long)source->seed, (unsigned long long)view,
                     (unsigned long long)block, got.err);
    }
}

static void expect_same_views(void)
{
    const struct group_table *t = store_table(source->store, 1);
    assert_int_equal(table_version(t), table_version(store_table(target->store, 1)));
    assert_int_equal(table_n_rows(t), table_n_rows(store_table(target->store, 1)));
    for (unsigned i = 0; i < table_n_rows(t); i++)
        if (snapshot_has_data(&t->row[i]))
            expect_same_view(t->row[i].ref.at.slot);
    expect_same_view(0);
}

/* Returns the blocks of data and of the map that a store uses when its reclaiming has ended. */
static struct t_audit audit(struct store_test *t)
{
    struct t_audit a;
    t_reclaim(t);
    t_audit(t, &a);
    return a;
}

/* A ZERO keeps a block's place if it has one, which may differ between members. */
static uint64_t zeroed_blocks(void)
{
    uint64_t n = 0;
    for (uint32_t i = 0; i < source->group[0].n_specs; i++)
        n += source->group[0].spec[i].kind == ENTRY_ZERO ? source->group[0].spec[i].nblocks : 0;
    return n;
}

static void finish(void)
{
    follow();
    x_finish(x);
    expect_same_views();
    assert_true(audit(target).mapped <= audit(source).mapped + zeroed_blocks());
    expect_same_views();
    x_end(x);
}

static void next_round(void)
{
    assert_true(x_ask_again(f));
    x_answer(f);
    x_install(f);
    follow();
    x_wait(f);
}

/* ---- resync ---- */

TEST(a_new_member_gets_and_stores_each_block_once)
{
    x_begin(x, 300);
    for (uint64_t block = 0; block < 4 * CHUNK_BLOCKS; block += 64)
        write_blocks(block, 64);
    for (unsigned n = 0; n < 50; n++) {
        take();
        for (unsigned k = 0; k < 4; k++)
            write_blocks(draw(4 * CHUNK_BLOCKS - 4), 1 + (uint32_t)draw(4));
    }
    x_start(x, false);
    x_finish(x);
    struct t_audit want = audit(source), got = audit(target);
    assert_int_equal(x->sent_blocks, want.mapped);
    assert_int_equal(got.mapped, want.mapped);
    assert_true(got.used <= want.used + want.used / 50);
    assert_int_equal(store_snapshot_bytes(target->store, 1),
                     store_snapshot_bytes(source->store, 1));
    finish();
}

TEST(snapshots_without_a_change_in_the_chunk_take_no_round)
{
    x_begin(x, 302);
    write_blocks(0, 8);
    uint64_t first = take();
    for (unsigned n = 0; n < 20; n++)
        take();
    write_blocks(0, 1);
    t_checkpoint(source);
    x_start(x, false);
    x_round(f, 0);
    assert_true(f->c.snapshot == first && f->c.new_view);
    next_round();
    assert_true(f->c.snapshot == 0 && x_wanted(f) == 0);
    finish();
}

TEST(missed_deletions_free_chunks_that_are_not_fetched)
{
    x_begin(x, 304);
    write_blocks(R, 32);
    uint64_t old = take();
    write_blocks(R, 32);
    follow();
    t_checkpoint(target);
    delete_snapshot(old);
    take();
    x_start(x, false);
    x_finish(x);
    assert_int_equal(audit(target).mapped, 32);
    finish();
}

/* The reclaim pass is held back, as on a full disk or in a large volume. */
TEST(a_chunk_that_is_only_settled_takes_no_page_for_its_history)
{
    x_begin(x, 305);
    uint64_t newest = 0;
    for (unsigned n = 0; n < 4; n++) {
        write_blocks(0, 1);
        newest = take();
    }
    write_blocks(0, 1);
    follow();
    t_checkpoint(target);
    delete_snapshot(newest);
    follow();
    struct group *g = t_store_group(target, 0);
    list_remove(&g->reclaim_link);
    blocks_change(&target->store->blocks, g, 0)->settled = true;
    t_checkpoint(target);
    assert_int_equal(target->store->write_back.batch.overdrawn_blocks, 0);
    list_push_back(&target->store->groups.reclaiming, &g->reclaim_link);
    assert_int_equal(audit(target).mapped, 4);
    x_free(x);
}

TEST(a_chunk_is_not_complete_because_entries_have_overwritten_it)
{
    x_begin(x, 306);
    write_blocks(0, 8);
    take();
    x_start(x, false);
    for (uint64_t block = 0; block < CHUNK_BLOCKS; block += 64)
        x_both(x, ENTRY_WRITE, block, 64);
    finish();
}

TEST(a_delta_does_not_empty_what_a_snapshot_holds)
{
    x_begin(x, 308);
    write_blocks(0, 8);
    take();
    x_source(x, ENTRY_TRIM, 0, CHUNK_BLOCKS);
    x_start(x, false);
    assert_int_equal(x_deltas(x, 0), 0);
    finish();
}

/* The first round is of the head. The block that it leaves wanted is then only in a snapshot. */
TEST(a_snapshot_between_two_rounds_gets_its_blocks)
{
    x_begin(x, 310);
    write_blocks(0, 2);
    x_start(x, false);
    x->most = 1;
    x_round(f, 0);
    assert_int_equal(x_wanted(f), 1);
    take();
    write_blocks(1, 1);
    next_round();
    assert_true(f->c.mismatched);
    while (x_wanted(f) > 0)
        next_round();
    finish();
}

TEST(blocks_of_a_deleted_snapshot_serve_the_later_views)
{
    x_begin(x, 312);
    write_blocks(0, 8);
    uint64_t first = take();
    write_blocks(0, 2);
    x_start(x, false);
    assert_true(x_ask(f, 0));
    x_answer(f);
    delete_snapshot(first);
    follow();
    x_install(f);
    x_wait(f);
    next_round();
    assert_int_equal(x_wanted(f), 0);
    assert_int_equal(x->sent_blocks, 10);
    finish();
}

/* The source passes over the snapshot that it has deleted. At the target, it is still live. */
TEST(a_full_disk_finishes_no_view_with_an_older_table)
{
    x_begin(x, 314);
    write_blocks(0, 8);
    follow();
    write_blocks(0, 8);
    uint64_t missed = take();
    x_source(x, ENTRY_TRIM, 0, CHUNK_BLOCKS);
    x_start(x, false);
    x_both(x, ENTRY_TRIM, 0, CHUNK_BLOCKS);
    delete_snapshot(missed);
    x->most = 0;
    x_round(f, 0);
    assert_true(x_wanted(f) > 0 && !f->c.new_view && !f->c.in_place);
    x->most = CHUNK_BLOCKS;
    finish();
}

/* Both logs have a snapshot in slot 2, with other data before it. */
TEST(no_snapshot_keeps_data_of_another_history)
{
    x_begin(x, 316);
    target->next_id += 1000;
    t_append(target, 0, ENTRY_WRITE, 0, 16);
    t_snapshot(target, 0);
    t_apply(target, 0, ENTRY_WRITE, 0, 32);
    write_blocks(4, 4);
    take();
    write_blocks(300, 1);
    write_blocks(6, 4);
    x->anew = true;
    x_start(x, false);
    x->anew = false;
    x_resync(x, 1000);
    x_complete(x);
    finish();
}

/* One round of chunk 0, with entries between its steps. */
static void interleaved_round(void)
{
    bool goes_on = x_wanted(f) > 0;
    if (!goes_on && (x_stale(x, 0) != 0 || x->stale.block != 0))
        return;
    if (!(goes_on ? x_ask_again(f) : x_ask(f, 0)))
        return;
    x_answer(f);
    for (uint64_t n = draw(3); n > 0; n--)
        random_entry();
    if (draw(2))
        follow();
    x_install(f);
    follow();
    x_wait(f);
}

static void random_run(uint64_t seed)
{
    (seed % 4 ? x_begin : x_begin_clone)(x, seed);
    for (uint64_t n = draw(20); n > 0; n--)
        random_entry();
    follow();
    for (unsigned step = 0; step < 40; step++) {
        uint64_t what = step == 0 ? 0 : draw(24);
        x->most = draw(2) ? CHUNK_BLOCKS : 1 + (uint32_t)draw(16);
        if (what < 2)
            memset(f->c.want, 0, sizeof f->c.want);
        if (what == 0) {
            for (uint64_t n = 1 + draw(20); n > 0; n--)
                random_entry();
            x_start(x, false);
        } else if (what == 1) {
            x_restart(x, draw(2) ? SIM_POWER : SIM_KILL);
            follow();
        } else if (what < 5) {
            t_checkpoint(what == 2 ? source : target);
        } else if (what < 7) {
            x->cursor = CHUNK_BLOCKS;
            x_resync(x, x_wanted(f) == 0);
        } else if (what < 12) {
            random_entry();
            follow();
        } else {
            interleaved_round();
        }
    }
    x->most = CHUNK_BLOCKS;
    finish();
}

TEST(random_resyncs_keep_every_view)
{
    const char *first = getenv("QBD_SEED"), *n = getenv("QBD_SEEDS");
    for (uint64_t i = 0; i < (n ? strtoull(n, NULL, 0) : 12); i++)
        random_run(2 * i + (first ? strtoull(first, NULL, 0) : 1000));
}

/* ---- repair and scrub ---- */

struct damaged_range {
    uint64_t view, block;
    uint32_t nblocks;
};
static struct damaged_range reports[64];
static unsigned n_reports;

static void on_bad_history(void *user, uint64_t group, uint64_t view, uint64_t block, uint32_t n)
{
    assert_true(n_reports < ARRAY_LEN(reports));
    reports[n_reports++] = (struct damaged_range){view, block, n};
}

static void on_bad(void *user, uint64_t group, uint64_t block, uint32_t nblocks)
{
    on_bad_history(user, group, 0, block, nblocks);
}

static void on_repaired(void *user, int err)
{
    assert_true(err == 0 || err == -ESTALE);
}

static void on_read(struct store_read *r)
{
    r->fn = NULL;
}

static void repair(const struct damaged_range *what)
{
    struct store_read_filter filter = {.most = CHUNK_BLOCKS};
    struct store_read r = {.group = 1,
                           .view = what->view,
                           .block = what->block,
                           .nblocks = what->nblocks,
                           .filter = &filter,
                           .fn = on_read};
    memset(filter.want, 0xff, sizeof filter.want);
    store_read(source->store, &r);
    while (r.fn)
        assert_true(sim_step(source->world));
    for (uint32_t i = 0; i < r.nblocks; i++) {
        const uint8_t *data = bit_get(r.zero, i) ? NULL : r.buf->data + (size_t)i * BLOCK_SIZE;
        store_repair(target->store, &(struct store_repair){.group = 1,
                                                           .block = r.block + i,
                                                           .blocks_slot = r.applied,
                                                           .snapshot = r.view,
                                                           .birth = filter.birth[i],
                                                           .data = data,
                                                           .crc = r.crc[i],
                                                           .done = on_repaired});
    }
    buf_unref(r.buf);
}

struct findings {
    uint64_t verified, found, rewritten;
};

static void on_step(struct store_scrub *c)
{
    c->user = NULL;
}

/* Scrubs the target's first region, and repairs what is reported. */
static struct findings scrub(void)
{
    static struct store_scrub c;
    struct findings sum = {0};
    target->store->blocks.on_bad = on_bad;
    target->store->blocks.on_bad_history = on_bad_history;
    for (c = (struct store_scrub){.group = 1, .fn = on_step}; c.err == 0;) {
        c.user = &c;
        store_scrub_next(target->store, &c);
        T_UNTIL(target, !c.user);
        sum.verified += c.verified_blocks;
        sum.found += bits_count(c.found, CHUNK_BLOCKS);
        sum.rewritten += c.page_rewritten;
        while (n_reports > 0)
            repair(&reports[--n_reports]);
    }
    assert_int_equal(c.err, -ENOENT);
    t_checkpoint(target);
    return sum;
}

enum page { OLD_DATA, SHARED_DATA, OLD_LEAF, HEAD_LEAF, HISTORY, HISTORIES, HEADS, N_PAGES };

/* Chunk 0 gets three frozen versions. Each of them alone holds two blocks, and all share block 9.
 */
static void begin_with_history(uint64_t seed, struct pointer page[N_PAGES])
{
    x_begin(x, seed);
    write_blocks(0, 10);
    for (unsigned n = 0; n < 3; n++) {
        take();
        take();
        write_blocks(0, 2);
    }
    take();
    follow();
    t_checkpoint(source);
    t_checkpoint(target);
    struct region_row row = t_first_row(target);
    page[HEADS] = row.heads;
    page[HISTORIES] = row.histories;
    page[HEAD_LEAF] = t_follow(target, row.heads, 0);
    page[HISTORY] = t_follow(target, row.histories, 0);
    page[OLD_LEAF] = t_follow(target, page[HISTORY], 1);
    page[OLD_DATA] = t_follow(target, page[OLD_LEAF], 0);
    page[SHARED_DATA] = t_follow(target, page[OLD_LEAF], 9);
}

/* Blocks that only a rotten page pointed to stay allocated, but the map has no more than before. */
static void expect_healed(void)
{
    t_reopen(target);
    struct findings second = scrub();
    assert_int_equal(second.found + second.rewritten, 0);
    assert_int_equal(second.verified, 16);
    expect_same_views();
    assert_int_equal(audit(target).mapped, 16);
    x_free(x);
}

TEST(a_scrub_repairs_rot_in_each_kind_of_page)
{
    for (enum page kind = 0; kind < N_PAGES; kind++) {
        struct pointer page[N_PAGES];
        begin_with_history(400, page);
        t_reopen(target);
        t_rot_place(target, page[kind].place);
        struct findings first = scrub();
        uint64_t repaired = target->store->repairs.repaired_blocks;
        assert_true(kind <= SHARED_DATA ? first.found == 1 && repaired == 1
                                        : repaired >= CHUNK_BLOCKS);
        expect_healed();
    }
}

TEST(a_scrub_rewrites_rotten_pages_that_are_in_memory)
{
    for (enum page kind = OLD_LEAF; kind < N_PAGES; kind++) {
        struct pointer page[N_PAGES];
        begin_with_history(402, page);
        target->store->map.cache.n_max = 64;
        expect_same_views();
        t_rot_place(target, page[kind].place);
        struct findings first = scrub();
        assert_true(first.found == 0 && first.rewritten == 1);
        expect_healed();
    }
}

/* All versions share the place of block 9, until the repair leaves a hole in the second one. */
TEST(a_zeroed_block_keeps_its_place_behind_a_repaired_leaf)
{
    uint64_t slot[3];
    x_begin(x, 405);
    write_blocks(0, 10);
    x_source(x, ENTRY_ZERO, 9, 1);
    for (unsigned n = 0; n < ARRAY_LEN(slot); n++) {
        slot[n] = take();
        write_blocks(0, 2);
    }
    follow();
    t_checkpoint(target);
    t_reopen(target);
    t_rot_place(target,
                t_follow(target, t_follow(target, t_first_row(target).histories, 0), 1).place);
    assert_true(scrub().found > 0);
    delete_snapshot(slot[0]);
    follow();
    assert_int_equal(audit(target).mapped, audit(source).mapped);
    expect_same_views();
    x_free(x);
}

/* No source has the block when the snapshot is fetched. A source has it for the head. */
TEST(a_later_view_brings_a_block_that_no_source_had)
{
    x_begin(x, 406);
    x->damaged = true;
    write_blocks(0, 2);
    uint64_t view = take();
    write_blocks(0, 1);
    x_start(x, false);
    x->most = 1;
    assert_true(x_ask(f, 0));
    x_answer(f);
    bit_clear(f->c.omitted, 1);
    bit_set(f->c.unrecoverable, 1);
    x_install(f);
    x_wait(f);
    bit_clear(f->c.unrecoverable, 1);
    while (x_wanted(f) > 0)
        next_round();
    x_finish(x);
    expect_same_view(view);
    finish();
}
