/* SPDX-License-Identifier: Apache-2.0 */
/* The deltas and the rounds of a resync (docs/internals/resync.md#4-fetching-stale-blocks): which
 * blocks are stale, which replies may be installed, damage, and the limits on memory and space. */
#include "tests/lib/store/resync_harness.h"

#include <errno.h>

static struct resync_test test, *const x = &test;
static struct store_test *const source = &test.source, *const target = &test.target;
static struct fetch *const f = &test.fetch[0], *const other = &test.fetch[1];

static void ask_and_answer(struct fetch *fetch, uint64_t block)
{
    assert_true(x_ask(fetch, block));
    x_answer(fetch);
}

static void install(struct fetch *fetch)
{
    x_install(fetch);
    x_wait(fetch);
}

static void another_round(struct fetch *fetch)
{
    assert_true(x_ask_again(fetch));
    x_answer(fetch);
    install(fetch);
}

/* Begins a round that gets the previous reply again, like a delayed duplicate. */
static void repeat_reply(struct fetch *fetch)
{
    assert_int_equal(x_stale(x, fetch->c.block), 0);
    memcpy(fetch->c.want, x->stale.want, sizeof fetch->c.want);
    assert_true(x_ask_again(fetch));
    fetch->state = FETCH_ANSWERED;
    install(fetch);
}

static void rot(t_finder *find, uint64_t block)
{
    t_rot(target, find, block);
    x->damaged = true;
}

static void evict_pages(void)
{
    struct page_cache *cache = &target->store->map.cache;
    uint64_t n_max = cache->n_max;
    cache->n_max = 0;
    page_cache_unpin(page_cache_new(cache, &(struct page_id){0}));
    assert_int_equal(cache->n_pages, 0);
    cache->n_max = n_max;
}

static void finish(void)
{
    x_finish(x);
    x_end(x);
}

/* ---- stale blocks ---- */

TEST(a_trim_is_recorded_in_a_stale_chunk_without_a_leaf)
{
    x_begin_started(x, 90);
    x_both(x, ENTRY_TRIM, 3010, 10);
    x_both(x, ENTRY_ZERO, 3060, 2);
    for (unsigned step = 0; step < 3; step++) {
        assert_int_equal(x_bad(x, 3010, 10) + x_bad(x, 3060, 2), 0);
        assert_int_equal(x_bad(x, 2816, CHUNK_BLOCKS), CHUNK_BLOCKS - 12);
        if (step == 0)
            t_checkpoint(target);
        else
            x_restart(x, SIM_POWER);
    }
    finish();
}

TEST(a_chunk_that_entries_have_overwritten_needs_no_round)
{
    x_begin_started(x, 92);
    x_both(x, ENTRY_WRITE, 0, 100);
    x_both(x, ENTRY_TRIM, 100, 155);
    assert_true(x_stale(x, 0) == 0 && x->stale.block == 0);
    assert_true(bits_count(x->stale.want, CHUNK_BLOCKS) == 1 && bit_get(x->stale.want, 255));
    x_both(x, ENTRY_ZERO, 255, 1);
    assert_true(x_stale(x, 0) == 0 && x->stale.block == CHUNK_BLOCKS);
    assert_int_equal(x_state(x).stale_bytes, 7 * MIB);
    t_checkpoint(target);
    assert_int_equal(x_state(x).stale_chunks, 7);
    finish();
}

/* ---- deltas ---- */

TEST(deltas_settle_unchanged_chunks_unless_they_are_too_old)
{
    x_begin_started(x, 120);
    struct store_deltas d = x_get_deltas(source, 0);
    d.applied--;
    assert_int_equal(x_take_deltas(x, 0, &d), 0);
    assert_int_equal(x_bad(x, 1400, 30), 30);
    assert_int_equal(x_deltas(x, 0), 1);
    assert_int_equal(x_bad(x, 1400, 30), 0);
    assert_int_equal(x_deltas(x, 0) + x_deltas(x, 1) + x_deltas(x, 2) + x_deltas(x, 77), 0);
    finish();
}

/* The first resync has not fetched the chunk, so the second must compare with the first's slot. */
TEST(deltas_cover_all_unfinished_resyncs)
{
    x_begin_started(x, 122);
    x_source(x, ENTRY_WRITE, 5000, 1);
    x_start(x, false);
    x_restart(x, SIM_POWER);
    assert_int_equal(x_deltas(x, 0), 1);
    assert_int_equal(x_bad(x, 20, 30), 30);
    finish();
}

/* At the source the chunk came and went within the overlay. The target has written it back. */
TEST(a_delta_frees_a_chunk_that_is_empty_at_the_source)
{
    for (unsigned written_here = 0; written_here < 3; written_here++) {
        x_begin(x, 130 + 2 * written_here);
        x_both(x, ENTRY_WRITE, 2100, 10);
        t_checkpoint(target);
        x_source(x, ENTRY_TRIM, 2048, 512);
        t_checkpoint(source);
        t_restart(source, SIM_POWER);
        x_start(x, false);
        struct store_deltas d = x_get_deltas(source, 0);
        assert_true(bit_get(d.zero, 8) && d.changed_at[8] == 2);
        if (written_here > 0) /* The deltas do not know this entry, which must survive. */
            x_both(x, ENTRY_WRITE, 2050, 1);
        if (written_here > 1)
            t_checkpoint(target);
        assert_int_equal(x_take_deltas(x, 0, &d), written_here == 0);
        x_finish(x);
        assert_int_equal(store_used_bytes(target->store, 1), written_here ? BLOCK_SIZE : 0);
        x_end(x);
    }
}

TEST(deltas_do_not_settle_a_damaged_chunk)
{
    static t_finder *const damaged[] = {t_find_data, t_find_leaf};
    for (unsigned i = 0; i < ARRAY_LEN(damaged); i++) {
        x_begin(x, 110 + 2 * i);
        x_common_past(x);
        rot(damaged[i], 1400);
        evict_pages();
        assert_int_equal(x_bad(x, 1400, 30), i ? 30 : 1);
        x_source(x, ENTRY_WRITE, 20, 1);
        x_start(x, false);
        assert_int_equal(x_deltas(x, 0), 3); /* The chunks 1, 2 and 4. */
        assert_int_equal(x_bad(x, 1400, 30), 30);
        finish();
    }
}

TEST(deltas_do_not_settle_a_chunk_whose_page_has_rotted_since)
{
    for (unsigned heads = 0; heads < 2; heads++) {
        x_begin_started(x, 114 + 2 * heads);
        rot(heads ? t_find_heads : t_find_leaf, 1400);
        evict_pages();
        assert_int_equal(x_bad(x, 1400, 30), 30);
        assert_int_equal(x_deltas(x, 0), 0);
        x->asked = 1; /* Like a replica, ask for a region's deltas only once. */
        finish();
    }
}

static void compare_deltas_with_model(void)
{
    struct t_group *g = &source->group[0];
    t_model_move(g, g->last);
    x_list(x);
    for (uint32_t k = 0; k < g->chunks.cap; k++) {
        const struct t_chunk *c = g->chunks.slot[k].value;
        uint32_t region = (uint32_t)(g->chunks.slot[k].key / REGION_CHUNKS);
        uint32_t chunk = g->chunks.slot[k].key % REGION_CHUNKS;
        if (!c)
            continue;
        const struct listed_region *l = x->listing;
        while (l->region != region)
            assert_true(++l < x->listing + x->n_listed);
        struct store_deltas d = x_get_deltas(source, region);
        assert_true(bit_get(l->present, chunk) && d.applied == g->last);
        assert_true(d.changed_at[chunk] <= l->changed_at && l->changed_at <= g->last);
        for (unsigned i = 0; i < CHUNK_BLOCKS; i++)
            assert(c->block[i].birth <= d.changed_at[chunk] &&
                   !(c->block[i].content && bit_get(d.zero, chunk)));
    }
}

TEST(a_source_never_reports_a_change_as_too_old)
{
    static const enum entry_kind kinds[] = {ENTRY_WRITE, ENTRY_TRIM, ENTRY_ZERO};
    x_begin(x, 140);
    for (unsigned i = 0; i < 150; i++) {
        uint64_t r = sim_rand(source->world), block = r % 3 * R + r / 3 % 600;
        bool whole = i % 3 > 0 && r % 4 == 0;
        x_source(x, kinds[i % 3], whole ? block - block % CHUNK_BLOCKS : block,
                 whole ? CHUNK_BLOCKS : 1 + r % 61);
        if (i % 7 == 5)
            store_checkpoint(source->store);
        if (i % 17 == 9)
            t_restart(source, SIM_POWER);
        compare_deltas_with_model();
    }
    x_free(x);
}

/* ---- rounds ---- */

TEST(blocks_that_were_installed_before_a_crash_are_not_sent_again)
{
    x_begin_started(x, 102);
    x->most = 29;
    x_round(f, 0);
    t_checkpoint(target);
    x_restart(x, SIM_POWER);
    x_round(f, 0);
    /* The last block has the same birth as the others, so the source has omitted it too. */
    assert_true(f->c.installed == 0 && x_wanted(f) == 1 && !f->c.rejected);
    another_round(f);
    assert_true(f->c.installed == 1 && x_wanted(f) == 0);
    finish();
}

TEST(an_omitted_block_stays_only_with_the_same_birth_and_checksum)
{
    x_begin_started(x, 104);
    ask_and_answer(f, 0);
    assert_true(bit_get(f->c.omitted, 3) && bit_get(f->c.omitted, 4));
    f->c.crc[3] ^= 1;
    f->c.birth[4]++;
    install(f);
    assert_true(f->c.want[0] == (1 << 3 | 1 << 4) && x_wanted(f) == 2 && !f->c.rejected);
    finish();
}

TEST(invalid_blocks_are_rejected)
{
    x_begin_started(x, 106);
    ask_and_answer(f, 0);
    f->c.buf->data[f->c.buf_off] ^= 1; /* This is block 20. */
    f->c.birth[21] = f->c.blocks_slot + 1;
    f->c.birth[22] = 0;
    install(f);
    assert_true(f->c.rejected && f->c.want[0] == 7 << 20 && f->c.installed == 27);

    x->most = 2;
    assert_true(x_ask_again(f));
    f->c.most = 3; /* The source sends more than the store has reserved space for. */
    x_answer(f);
    install(f);
    assert_true(f->c.rejected && f->c.installed == 2);
    finish();
}

TEST(a_reply_from_before_the_beginning_is_refused)
{
    x_begin_started(x, 150);
    ask_and_answer(f, 0);
    assert_true(x_ask(other, 1024));
    x_source(x, ENTRY_WRITE, 2, 1);
    x_answer(other);
    x_install(other); /* It waits for that entry. */
    x_source(x, ENTRY_WRITE, 10, 30);
    x_start(x, false);
    assert_int_equal(x->cancelled_rounds, 2);
    assert_int_equal(target->store->resyncs.requested_bytes, 0);
    repeat_reply(f);
    assert_int_equal(f->c.err, -ERANGE);
    finish();
}

TEST(a_reply_waits_for_its_slot_and_yields_to_entries)
{
    x_begin_started(x, 160);
    x_source(x, ENTRY_WRITE, 8, 4);
    x_source(x, ENTRY_SESSION, 0, 0);
    ask_and_answer(f, 0);
    assert_int_equal(f->c.blocks_slot, 14);
    x_source(x, ENTRY_WRITE, 40, 4);
    x_feed(x);
    t_settle(target);
    t_commit(target, 0, 13);
    x_install(f);
    t_run(target, NS_PER_S);
    assert_int_equal(f->state, FETCH_INSTALLING);
    assert_int_equal(x_bad(x, 0, 64), 60);
    t_commit(target, 0, 15);
    x_wait(f);
    assert_true(f->c.installed == 26 && x_bad(x, 0, 64) == 0);

    /* Later entries are in the map and in the overlay. */
    ask_and_answer(f, 1024);
    x_both(x, ENTRY_TRIM, 1110, 2);
    t_checkpoint(target);
    x_both(x, ENTRY_WRITE, 1114, 20);
    install(f);
    assert_true(f->c.installed == 2 && x_bad(x, 1024, CHUNK_BLOCKS) == 0);
    finish();
}

/* ---- repairs ---- */

TEST(nothing_is_installed_after_a_drain)
{
    int repaired;
    x_begin_started(x, 165);
    rot(t_find_data, R + 10);
    assert_int_equal(x_bad(x, R + 10, 1), 1);
    ask_and_answer(f, 0);
    x_drain(x);
    x_install(f);
    t_repair(target, 0, R + 10, 12, &repaired);
    assert_int_equal(x_deltas(x, 0), 0);
    t_run(target, NS_PER_S);
    assert_true(f->state == FETCH_INSTALLING && repaired == 1);
    assert_int_equal(t_stats(target).overlay_bytes, 0);

    store_resync_start_cancel(target->store, 1);
    T_UNTIL(target, f->state == FETCH_IDLE && repaired == 0);
    assert_int_equal(x_bad(x, 0, 64) + x_bad(x, R + 10, 1), 0);
    assert_int_equal(x_deltas(x, 0), 1);
    finish();
}

/* The repair describes a state that the target never goes through. */
TEST(a_resync_cancels_a_waiting_repair)
{
    int early, late;
    x_begin(x, 170);
    x_common_past(x);
    rot(t_find_data, 1100);
    assert_int_equal(x_bad(x, 1100, 1), 1);
    x_source(x, ENTRY_SESSION, 0, 0);
    x_feed(x);
    t_settle(target);
    t_repair(target, 0, 1100, 7, &early);
    assert_int_equal(early, 1);
    x_source(x, ENTRY_WRITE, 1100, 1);
    x_start(x, false);
    assert_int_equal(early, -ECANCELED);
    t_repair(target, 0, 1100, 7, &late);
    T_UNTIL(target, late != 1);
    assert_int_equal(late, -ERANGE);
    assert_int_equal(x_bad(x, 1100, 1), 1);
    finish();
}

/* ---- damage ---- */

/* An entry after the reply wrote the blocks 3 to 7, and the page that knew this has rotted. In the
 * last variants the page is replaced, and a restart forgets when the damage was found. */
TEST(an_old_reply_does_not_undo_an_entry_in_a_rotten_page)
{
    for (unsigned variant = 0; variant < 4; variant++) {
        x_begin_started(x, 180 + 2 * variant);
        assert_true(x_ask(f, 0));
        f->since = 0;
        x_answer(f);
        x_abandon(f);
        x_both(x, ENTRY_WRITE, 3, 5);
        t_checkpoint(target);
        rot(variant % 2 ? t_find_heads : t_find_leaf, 0);
        evict_pages();
        assert_int_equal(x_bad(x, 3, 5), 5);
        if (variant >= 2) {
            x_both(x, ENTRY_WRITE, 200, 4);
            t_checkpoint(target);
            x_restart(x, SIM_POWER);
        }
        repeat_reply(f);
        assert_true(f->c.rejected && f->c.installed == 0);
        finish();
    }
}

static void mark_reply(uint64_t *bits, unsigned first, unsigned n)
{
    for (unsigned i = first; i < first + n; i++)
        bit_set(bits, i);
}

TEST(blocks_that_no_peer_has_do_not_delay_the_completion)
{
    struct store_read r;
    x_begin_started(x, 190);
    x->damaged = true;
    ask_and_answer(f, 1024);
    mark_reply(f->c.bad, 1112 - 1024, 3); /* These are the last data blocks of the reply. */
    install(f);
    assert_true(x_wanted(f) == 3 && !f->c.rejected && x_bad(x, 1110, 5) == 3);
    assert_true(x_ask_again(f));
    x_answer(f);
    mark_reply(f->c.unrecoverable, 1112 - 1024, 2);
    mark_reply(f->c.lost, 1114 - 1024, 1);
    install(f);
    x_resync(x, 1000);
    x_complete(x);
    for (unsigned boot = 0; boot < 2; boot++) {
        t_read_now(target, 0, 1110, 6, &r);
        assert_true(r.err == -EBADMSG && r.bad[0] == 3 << 2 && r.lost[0] == 1 << 4);
        buf_unref(r.buf);
        assert_int_equal(t_read_error(target, 0, 1114, 1), -EIO);
        x_crash(x, SIM_POWER);
        assert_int_equal(t_start(target), 0);
        assert_false(target->group[0].found_needs_resync);
    }
    x_free(x);
}

static void begin_with_unrecoverable_chunk(uint64_t seed)
{
    x_begin(x, seed);
    x->damaged = true;
    x_source(x, ENTRY_WRITE, 4096, CHUNK_BLOCKS);
    x_start(x, false);
    ask_and_answer(f, 4096);
    mark_reply(f->c.unrecoverable, 0, CHUNK_BLOCKS);
    install(f);
    assert_int_equal(x_bad(x, 4096, CHUNK_BLOCKS), CHUNK_BLOCKS);
}

/* A later target would take a chunk that never changed for zeroes. */
TEST(an_unrecoverable_chunk_is_reported_as_changed)
{
    begin_with_unrecoverable_chunk(195);
    x_resync(x, 1000);
    x_complete(x);
    struct store_deltas d = x_get_deltas(target, 0);
    assert_true(d.changed_at[16] == 1 && !bit_get(d.zero, 16));
    x_free(x);
}

TEST(another_resync_asks_for_unrecoverable_blocks)
{
    begin_with_unrecoverable_chunk(196);
    x_source(x, ENTRY_WRITE, 4100, 8);
    x_start(x, false);
    finish();
}

/* A disaster recovery has discarded entries that the target had applied, and their slots were used
 * again. Equal births therefore mean nothing, also after a restart. */
TEST(nothing_of_another_history_is_kept)
{
    x_begin(x, 197);
    target->next_id = 1000;
    t_append(target, 0, ENTRY_WRITE, 4096, 8);
    t_append(target, 0, ENTRY_WRITE, 5000, 4);
    t_apply(target, 0, ENTRY_WRITE, R, 4);
    x_source(x, ENTRY_WRITE, 4096, 8);
    x_source(x, ENTRY_WRITE, 2 * R, 1);
    x_source(x, ENTRY_WRITE, 9000, 1);
    x_source(x, ENTRY_WRITE, 9001, 1);
    x->anew = true;
    x_start(x, false);
    x_restart(x, SIM_POWER);
    x_finish(x);
    assert_int_equal(store_used_bytes(target->store, 1), 11 * BLOCK_SIZE);
    x_end(x);
}

/* ---- limits ---- */

static void write_chunks(bool both, uint64_t first, uint64_t n)
{
    for (uint64_t chunk = first; chunk < first + n; chunk++) {
        (both ? x_both : x_source)(x, ENTRY_WRITE, chunk * CHUNK_BLOCKS, CHUNK_BLOCKS);
        if (both)
            t_checkpoint(target);
    }
}

TEST(rounds_take_at_most_a_quarter_of_the_overlay)
{
    x_begin(x, 200);
    write_chunks(false, 0, 4);
    x_start(x, false);
    target->store->env.options.overlay_bytes = 8 * MIB;
    assert_true(x_ask(f, 0) && x_ask(other, 256));
    assert_int_equal(t_stats(target).reserved_bytes, 2 * (MIB + CHARGE_MAP_PAGES * BLOCK_SIZE));
    x->most = 1;
    assert_false(x_ask(&x->fetch[2], 512));
    x_answer(f);
    install(f);
    assert_false(x_ask_again(&x->fetch[2])); /* The data is in the overlay now. */
    t_run(target, 100 * NS_PER_MS);          /* The refusal has started a checkpoint. */
    assert_true(x_ask_again(&x->fetch[2]));
    x_abandon(&x->fetch[2]);
    x_abandon(other);
    assert_int_equal(t_stats(target).reserved_bytes, 0);
    x->most = CHUNK_BLOCKS;
    target->store->env.options.overlay_bytes = 2 * MIB; /* One round is always allowed. */
    finish();
}

/* The new data comes first in the order of addresses. The trims leave a block in each old chunk, so
 * that deltas cannot free it. */
TEST(a_full_target_frees_blocks_before_it_takes_more)
{
    x_begin(x, 202);
    write_chunks(true, 100, 24);
    for (uint64_t chunk = 100; chunk < 124; chunk++)
        x_source(x, ENTRY_TRIM, chunk * CHUNK_BLOCKS, CHUNK_BLOCKS - 1);
    write_chunks(false, 0, 20);
    x_start(x, false);
    x_finish(x);
    assert_true(x->freeing_rounds >= 20 - 4); /* Only 4 MiB were free. */
    x_end(x);
}

TEST(a_full_target_overwrites_blocks_that_have_a_place)
{
    x_begin(x, 204);
    write_chunks(true, 0, 27);
    assert_true(store_is_full(target->store));
    write_chunks(false, 0, 27);
    x_start(x, false);
    finish();
}

TEST(a_target_that_is_too_small_waits_for_a_trim)
{
    x_begin(x, 206);
    write_chunks(false, 0, 36);
    x_start(x, false);
    x_resync(x, 100);
    t_checkpoint(target);
    assert_in_range(x_state(x).stale_chunks, 9, 11);
    assert_true(t_fits(target, 0, ENTRY_TRIM, 0, 16 * CHUNK_BLOCKS));
    x_check(x);
    x_both(x, ENTRY_TRIM, 0, 16 * CHUNK_BLOCKS);
    finish();
}

/* A full target may be unable to append the entries up to the reply's slot. */
TEST(a_round_that_only_frees_does_not_wait_for_its_slot)
{
    x_begin(x, 208);
    write_chunks(true, 0, 27);
    x_source(x, ENTRY_TRIM, 0, 100);
    x_start(x, false);
    x_source(x, ENTRY_TRIM, 100, 100);
    x_round(f, 0);
    assert_true(f->c.most == 0 && x_wanted(f) == 100 && !f->c.in_place);
    assert_true(x_bad(x, 0, 100) == 0 && x_bad(x, 100, 100) == 100);
    x_check(x);
    x_both(x, ENTRY_SESSION, 0, 0);
    finish();
}

/* Returns false if the store has no room for the next 16 blocks. */
static bool fetch_piece(uint64_t block)
{
    if (!(block % CHUNK_BLOCKS ? x_ask_again(f) : x_ask(f, block)))
        return false;
    x_answer(f);
    install(f);
    return true;
}

static unsigned leave_no_turn(void *user, bool with_link)
{
    return CLIENTS_RECENT | CLIENTS_SEND | BACKGROUND_SENDS;
}

/* Clients arrive when a resync at full speed has just filled its part of the overlay. Write-back is
 * then throttled, but it must make room evenly and fast enough for the resync's floor. */
TEST(clients_do_not_stop_a_resync)
{
    const uint64_t end = 24 * CHUNK_BLOCKS, rate = 16 * MIB;
    uint64_t block = 0, most_bytes = 0;
    x_begin(x, 210);
    write_chunks(false, 0, end / CHUNK_BLOCKS);
    x_start(x, false);
    x->most = 16;
    background_set_clients(store_background(target->store),
                           &(struct background_clients){.activity = leave_no_turn});
    t_run(target, NS_PER_S / 10);
    while (fetch_piece(block))
        block += 16;
    assert_in_range(block, 8 * CHUNK_BLOCKS, end / 2);
    store_set_resync_share(target->store, false, rate);
    uint64_t began = sim_now(target->world), first = block;
    while (block < end) {
        uint64_t written = t_stats(target).write_back_bytes;
        store_note_client(target->store);
        if ((block - first) * BLOCK_SIZE <= (sim_now(target->world) - began) * rate / NS_PER_S &&
            fetch_piece(block))
            block += 16;
        t_run(target, NS_PER_MS);
        most_bytes = max_u64(most_bytes, t_stats(target).write_back_bytes - written);
    }
    uint64_t least_ns = (end - first) * BLOCK_SIZE * NS_PER_S / rate;
    assert_in_range(sim_now(target->world) - began, least_ns - least_ns / 8,
                    least_ns + NS_PER_S / 2);
    assert_in_range(most_bytes, 1, MIB);
    finish();
}
