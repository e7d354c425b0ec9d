/* SPDX-License-Identifier: Apache-2.0 */
/* The scrub of a store. It finds rot at the right address, and rewrites pages that memory still
 * has. Digests show whether two replicas have the same contents. Divergent and unrecoverable blocks
 * are not served. */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

#include "replica/store/disk/superblock.h"

static struct store_test test, *const t = &test;

#define BLOCKS (2 * REGION_BLOCKS + 7232) /* The last region ends within a chunk. */

static void begin(uint64_t seed)
{
    t_begin(t, seed);
    t_create(t, BLOCKS);
}

/* ---- one pass ---- */

/* The findings of the last pass. */
static struct pass {
    struct store_scrub step;
    struct store_scrub_meta meta;
    bool stepped;
    uint64_t read_bytes, verified;
    uint32_t meta_bad, pages_rewritten, pages_rotten;
    uint64_t n_found, n_lost, first_found;
} p;

static void on_step(struct store_scrub *c)
{
    p.stepped = true;
    assert_true(c->read_bytes <= 128 << 10);
    p.read_bytes += c->read_bytes;
    p.verified += c->verified_blocks;
    p.pages_rewritten += c->page_rewritten;
    p.pages_rotten += c->page_rotten;
    for (unsigned i = 0; i < CHUNK_BLOCKS && !c->err; i++) {
        if (!bit_get(c->found, i))
            continue;
        if (p.n_found++ == 0)
            p.first_found = c->chunk_block + i;
        p.n_lost += bit_get(c->lost, i);
    }
}

static void on_meta(struct store_scrub_meta *m)
{
    p.stepped = true;
    p.meta_bad += m->n_bad;
}

static void pass(void)
{
    p = (struct pass){0};
    p.meta = (struct store_scrub_meta){.fn = on_meta};
    do {
        p.stepped = false;
        store_scrub_meta_next(t->store, &p.meta);
        T_UNTIL(t, p.stepped);
        if (p.meta.err == -EAGAIN)
            t_run(t, NS_PER_MS);
    } while (p.meta.err == 0 || p.meta.err == -EAGAIN);
    assert_int_equal(p.meta.err, -ENOENT);
    for (uint32_t r = 0; (r = store_next_region(t->store, 1, r)) != UINT32_MAX; r++) {
        p.step =
            (struct store_scrub){.group = 1, .block = (uint64_t)r * REGION_BLOCKS, .fn = on_step};
        do {
            p.stepped = false;
            store_scrub_next(t->store, &p.step);
            T_UNTIL(t, p.stepped);
        } while (p.step.err == 0);
        assert_int_equal(p.step.err, -ENOENT);
    }
}

/* Writes data in all regions, across a boundary and at the end, and stops the store. */
static void with_data(uint64_t seed)
{
    begin(seed);
    t_append(t, 0, ENTRY_WRITE, 100, 5);
    t_append(t, 0, ENTRY_WRITE, 1000, 60);
    t_append(t, 0, ENTRY_WRITE, REGION_BLOCKS - 7, 20);
    t_append(t, 0, ENTRY_WRITE, BLOCKS - 3, 3);
    t_apply(t, 0, ENTRY_TRIM, 1010, 2);
    t_stop(t);
}

TEST(a_pass_reads_exactly_the_stored_blocks)
{
    with_data(1);
    t_start_ok(t);
    pass();
    assert_int_equal(p.verified, 5 + 60 - 2 + 20 + 3);
    assert_int_equal(p.n_found + p.meta_bad + p.pages_rewritten, 0);
    assert_true(p.read_bytes <= store_used_bytes(t->store, 1) + 16 * BLOCK_SIZE);
    /* A checkpoint saves the progress. */
    struct store_scrub_place place = {.next = 2, .passes = 7, .done_at = 1234567};
    store_scrub_set_place(t->store, 1, &place, true);
    t_stop(t);
    t_start_ok(t);
    memset(&place, 0, sizeof place);
    store_scrub_place(t->store, 1, &place);
    assert_int_equal(place.next, 2);
    assert_int_equal(place.passes, 7);
    assert_int_equal(place.done_at, 1234567);
    t_end(t);
}

static int repair(uint64_t block)
{
    int result;
    t_repair(t, 0, block, store_applied(t->store, 1), &result);
    return result;
}

static int repair_with(uint64_t block, uint64_t birth, const uint8_t *data)
{
    int result = 1;
    store_repair(t->store, &(struct store_repair){.group = 1,
                                                  .block = block,
                                                  .blocks_slot = store_applied(t->store, 1),
                                                  .birth = birth,
                                                  .data = data,
                                                  .crc = crc32c(data, BLOCK_SIZE),
                                                  .done = t_note_error,
                                                  .user = &result});
    return result;
}

/* Returns true if exactly one chunk is not comparable, or none for REGION_CHUNKS. */
static bool compares_all_but(const struct store_digest *d, unsigned chunk)
{
    for (unsigned i = 0; i < REGION_CHUNKS; i++)
        if (bit_get(d->comparable, i) != (i != chunk))
            return false;
    return true;
}

TEST(rotten_data_is_found_by_its_address)
{
    static const uint64_t where[] = {100,           104,       1000, 1059, REGION_BLOCKS - 7,
                                     REGION_BLOCKS, BLOCKS - 1};
    for (unsigned i = 0; i < 2 * ARRAY_LEN(where); i++) {
        uint64_t block = where[i / 2];
        with_data(2);
        (i % 2 ? t_rot : t_spoil)(t, t_find_data, block);
        assert_int_equal(t_start(t), 0);
        pass();
        assert_int_equal(p.n_found, 1);
        assert_int_equal(p.first_found, block);
        assert_int_equal(t->bad_reported, 1);
        assert_int_equal(repair(block), 0);
        pass();
        assert_int_equal(p.n_found, 0);
        t_end(t);
    }
}

TEST(a_rotten_map_page_is_rewritten_if_memory_has_it)
{
    for (unsigned i = 0; i < 4; i++) {
        bool cached = i % 2, heads = i / 2;
        uint64_t n_bad = (heads ? 4 : 1) * CHUNK_BLOCKS; /* The region has four chunks. */
        with_data(3);
        assert_int_equal(t_start(t), 0);
        if (cached)
            assert_int_equal(t_read_error(t, 0, 100, 5), 0);
        t_rot(t, heads ? t_find_heads : t_find_leaf, 100);
        pass();
        assert_int_equal(p.pages_rewritten, cached);
        assert_int_equal(p.pages_rotten, !cached);
        assert_int_equal(p.n_found, cached ? 0 : n_bad);
        if (cached) {
            t_checkpoint(t);
            pass();
            assert_int_equal(p.pages_rewritten + p.n_found, 0);
            t_stop(t);
            t_start_ok(t);
        } else { /* The damage is found again until it is repaired, also after a checkpoint and a
                    restart. */
            t_checkpoint(t);
            pass();
            assert_int_equal(p.n_found, n_bad);
            t_reopen(t);
            pass();
            assert_int_equal(p.n_found, n_bad);
            for (uint64_t b = 0; b < REGION_BLOCKS; b++)
                n_bad -= repair(b) == 0;
            assert_int_equal(n_bad, 0);
            pass();
            assert_int_equal(p.n_found, 0);
            t_check_image(t, 0);
        }
        t_stop(t);
        t_audit(t, &(struct t_audit){0});
        t_free(t);
    }
}

TEST(rotten_meta_is_rewritten)
{
    for (unsigned how = 0; how < 7; how++) {
        with_data(4);
        t_start_ok(t);
        const struct root *r = t->store->meta.header;
        uint32_t page[] = {0, meta_bitmap_page0(&t->geometry), meta_regions_page0(&t->geometry)};
        struct sim_disk *d = how < 5 ? t->meta : t->superblock;
        uint64_t off = how < 3    ? t_find_meta_page(t, page[how])
                       : how == 3 ? meta_index_offset(0, bit_get(r->index.place, 0))
                       : how == 4 ? (r->checkpoint & 1) * BLOCK_SIZE
                       : how == 5 ? 0
                                  : 2 * SUPERBLOCK_STRIDE;
        if (how % 2)
            sim_disk_flip(d, off + 444, 1);
        else
            sim_disk_poke(d, off, (uint8_t[BLOCK_SIZE]){0}, BLOCK_SIZE);
        pass();
        assert_int_equal(p.meta_bad, 1);
        assert_int_equal(p.n_found, 0);
        t_run(t, NS_PER_S);
        pass();
        assert_int_equal(p.meta_bad, 0);
        t_restart(t, SIM_POWER);
        t_end(t);
    }
}

/* A crash during a write of the superblock leaves older copies. The scrub rewrites them without
 * reporting damage. */
TEST(an_older_superblock_is_no_damage)
{
    with_data(4);
    t_start_ok(t);
    struct superblock older = t->sb;
    older.generation--;
    superblock_seal(&older);
    sim_disk_poke(t->superblock, SUPERBLOCK_STRIDE, (const uint8_t *)&older, sizeof older);
    pass();
    assert_int_equal(p.meta_bad, 0);
    t_run(t, NS_PER_S);
    struct superblock now;
    sim_disk_peek(t->superblock, SUPERBLOCK_STRIDE, (uint8_t *)&now, sizeof now);
    assert_memory_equal(&now, &t->sb, sizeof now);
    t_end(t);
}

/* The scrub reports no damage while checkpoints change the blocks that it reads. */
TEST(a_busy_store_gives_no_false_alarm)
{
    for (uint64_t seed = 10; seed < 16; seed++) {
        p = (struct pass){0};
        with_data(seed);
        t->options.map_cache_bytes = seed % 2 ? 4 * BLOCK_SIZE : 64 * BLOCK_SIZE;
        t_start_ok(t);
        for (unsigned i = 0; i < 300; i++) {
            for (unsigned k = 0; k < 3; k++)
                t_append(t, 0, k < 2 ? ENTRY_WRITE : ENTRY_TRIM,
                         REGION_BLOCKS - 1500 + sim_rand(t->world) % 3000,
                         1 + (uint32_t)(sim_rand(t->world) % 64));
            t_commit_all(t);
            if (i % 5 == 0)
                store_checkpoint(t->store); /* It runs while the scrub reads. */
            if (i % 20 == 0) {
                pass();
                assert_int_equal(p.n_found + p.meta_bad + p.pages_rewritten + p.pages_rotten, 0);
            }
        }
        assert_true(p.verified > 1000);
        assert_int_equal(t->bad_reported, 0);
        t_end(t);
    }
}

/* A read must not overlap a write to the same place, which the simulated disks assert. A read that
 * takes longer than two checkpoints must therefore delay the reuse of its place. */
TEST(checkpoints_wait_for_slow_reads)
{
    p = (struct pass){0};
    with_data(20);
    t->options.map_cache_bytes = 4 * BLOCK_SIZE;
    t_start_ok(t);
    struct sim_range slow = {40 * NS_PER_MS, 40 * NS_PER_MS};
    uint64_t off;
    sim_disk_timing(t->meta)->read_ns = slow;
    sim_disk_timing(t_find_leaf(t, 0, 1000, &off))->read_ns = slow;
    for (p.meta = (struct store_scrub_meta){.fn = on_meta}; p.meta.err == 0;) {
        p.stepped = false;
        store_scrub_meta_next(t->store, &p.meta);
        for (unsigned i = 0; i < 4; i++) {
            t_append(t, 0, ENTRY_WRITE, 1000, 1);
            t_save(t);
        }
        T_UNTIL(t, p.stepped);
    }
    uint64_t before = t_stats(t).checkpoints_done;
    p.stepped = false;
    p.step = (struct store_scrub){.group = 1, .fn = on_step};
    store_scrub_next(t->store, &p.step);
    for (unsigned i = 0; i < 4; i++) {
        t_append(t, 0, ENTRY_WRITE, 1000, 1);
        t_save(t);
    }
    assert_true(t_stats(t).checkpoints_done >= before + 4);
    T_UNTIL(t, p.stepped);
    assert_int_equal(p.n_found + p.meta_bad + p.pages_rewritten + p.pages_rotten, 0);
    t_end(t);
}

/* ---- digests ---- */

static void on_digest(struct store_digest *d)
{
    d->fn = NULL;
}

static void digest(uint64_t group, uint32_t region, struct store_digest *ret)
{
    *ret = (struct store_digest){.group = group, .region = region, .fn = on_digest};
    store_digest(t->store, ret);
    T_UNTIL(t, !ret->fn);
    assert_int_equal(ret->err, 0);
}

static void assert_equal_digests(const struct store_digest *a, const struct store_digest *b)
{
    assert_memory_equal(a->comparable, b->comparable, sizeof a->comparable);
    for (unsigned i = 0; i < REGION_CHUNKS; i++)
        assert_true(a->chunk[i].digest == b->chunk[i].digest);
}

static void on_crcs(struct store_crcs *c)
{
    c->fn = NULL;
}

static struct store_crcs crcs(uint64_t block)
{
    struct store_crcs c = {.group = 1, .block = block, .fn = on_crcs};
    store_crcs(t->store, &c);
    T_UNTIL(t, !c.fn);
    return c;
}

/* Tells the store that the majority has the model's version of the block. */
static bool mark_divergent(uint64_t block)
{
    uint8_t data[BLOCK_SIZE];
    t_content(t, 0, block, store_applied(t->store, 1), data);
    return store_mark_divergent(t->store, 1, block, crc32c(data, sizeof data));
}

/* The digest does not depend on whether the blocks are in the overlay or on disk, or on how zeroes
 * are stored. */
TEST(equal_contents_have_equal_digests)
{
    struct store_digest now, then, other;
    with_data(20);
    t_start_ok(t);
    t_append(t, 0, ENTRY_WRITE, 103, 9);
    t_apply(t, 0, ENTRY_ZERO, 1100, 1);
    digest(1, 0, &then);
    assert_true(compares_all_but(&then, REGION_CHUNKS));
    assert_int_equal(then.next, 1);
    assert_int_equal(then.applied, 7);
    assert_int_equal(then.chunk[0].changed_at, 6);
    t_checkpoint(t);
    digest(1, 0, &now);
    assert_equal_digests(&now, &then);
    t_restart(t, SIM_POWER);
    digest(1, 0, &now);
    assert_equal_digests(&now, &then);
    /* A repair can store block 1100 as a page of zeroes. */
    assert_true(mark_divergent(1100));
    digest(1, 0, &now);
    assert_true(compares_all_but(&now, 4));
    assert_int_equal(crcs(1024).err, -EBADMSG);
    assert_int_equal(repair_with(1100, 7, (uint8_t[BLOCK_SIZE]){0}), 0);
    for (unsigned i = 0; i < 2; i++) {
        digest(1, 0, &now);
        assert_equal_digests(&now, &then);
        t_checkpoint(t);
    }
    t_check_image(t, 0);
    /* A trimmed region equals a region that does not exist. */
    for (uint64_t block = 0; block < 2 * REGION_BLOCKS; block += ENTRY_MAX_RANGE_BLOCKS)
        t_append(t, 0, ENTRY_TRIM, block, ENTRY_MAX_RANGE_BLOCKS);
    t_commit_all(t);
    t_create(t, BLOCKS);
    t_settle(t);
    digest(2, 0, &other);
    assert_int_equal(other.next, UINT32_MAX);
    for (unsigned i = 0; i < 2; i++) {
        digest(1, i, &now);
        assert_equal_digests(&now, &other);
        t_checkpoint(t);
    }
    digest(1, 2, &now); /* Blocks beyond the end count as zeroes, because another replica may
                               know a larger size. */
    assert_true(compares_all_but(&now, REGION_CHUNKS));
    assert_true(now.chunk[REGION_CHUNKS - 1].digest == other.chunk[0].digest);
    t_end(t);
}

/* One bit of a block differs, and its checksum matches. Only the digest shows it. */
TEST(one_bit_under_a_good_checksum_is_seen)
{
    struct store_digest one, other;
    begin(21);
    t_append(t, 0, ENTRY_WRITE, 300, 60);
    t_save(t);
    digest(1, 0, &one);
    uint64_t off;
    struct sim_disk *d = t_find_data(t, 0, 333, &off);
    uint8_t data[BLOCK_SIZE];
    sim_disk_peek(d, off, data, sizeof data);
    data[1000] ^= 1;
    sim_disk_poke(d, off, data, sizeof data);
    t_stop(t);
    struct map_page leaf;
    d = t_find_leaf(t, 0, 333, &off);
    sim_disk_peek(d, off, &leaf, sizeof leaf);
    leaf.pointer[333 % CHUNK_BLOCKS].crc = crc32c(data, sizeof data);
    t_forge_leaf(t, 333, &leaf);
    assert_int_equal(t_start(t), 0);
    pass();
    assert_int_equal(p.n_found, 0);
    digest(1, 0, &other);
    for (unsigned i = 0; i < REGION_CHUNKS; i++)
        assert_int_equal(one.chunk[i].digest == other.chunk[i].digest, i != 1);
    struct store_crcs c = crcs(256);
    assert_true(c.err == 0 && c.changed_at == 1);
    assert_true(c.crc[0] == CRC32C_ZERO_BLOCK && c.crc[333 - 256] == crc32c(data, sizeof data));
    t_free(t);
}

/* The digests of one store at many slots stand for replicas that have applied different slots.
 * Whenever their intervals of slots overlap, the digests must be equal. */
TEST(only_equal_slots_are_compared)
{
    enum { TIMES = 60 };
    static struct store_digest at[TIMES];
    uint64_t met = 0, apart = 0;
    begin(22);
    for (unsigned i = 0; i < TIMES; i++) {
        for (unsigned k = 0; k < 4; k++) {
            uint64_t block = sim_rand(t->world) % 4000;
            enum entry_kind kind = sim_rand(t->world) % 3   ? ENTRY_WRITE
                                   : sim_rand(t->world) % 2 ? ENTRY_TRIM
                                                            : ENTRY_ZERO;
            t_append(t, 0, kind, block, 1 + (uint32_t)(sim_rand(t->world) % 60));
        }
        t_commit_all(t);
        if (i % 7 == 3)
            t_checkpoint(t);
        if (i % 20 == 9)
            t_restart(t, SIM_POWER);
        digest(1, 0, &at[i]);
        for (unsigned k = 0; k < i; k++) {
            const struct store_digest *a = &at[k], *b = &at[i];
            for (unsigned c = 0; c < REGION_CHUNKS; c++) {
                uint64_t from = max_u64(a->chunk[c].changed_at, b->chunk[c].changed_at);
                bool meet = from <= min_u64(a->applied, b->applied);
                bool equal = a->chunk[c].digest == b->chunk[c].digest;
                assert_true(!meet || equal);
                met += meet;
                apart += !equal;
            }
        }
    }
    assert_true(met > 1000 && apart > 1000);
    t_end(t);
}

/* ---- divergent and unrecoverable blocks ---- */

/* A peer may have the same wrong data. */
TEST(a_divergent_block_is_repaired_only_with_the_data_of_the_majority)
{

    uint8_t wrong[BLOCK_SIZE] = {1};
    with_data(31);
    t_start_ok(t);
    assert_true(mark_divergent(102));
    assert_int_equal(repair_with(102, 1, wrong), -EBADMSG);
    assert_int_equal(repair(102), 0);

    t_end(t);
}

TEST(a_divergent_block_is_not_served)
{
    with_data(30);
    t_start_ok(t);
    assert_true(mark_divergent(102));
    assert_true(mark_divergent(5000)); /* Its chunk has no leaf. */
    assert_int_equal(t->bad_reported, 2);
    assert_int_equal(t_bad_blocks(t, 100, 5), 4);
    assert_int_equal(t_bad_blocks(t, 4999, 3), 2);
    assert_int_equal(repair(102), 0);
    assert_int_equal(repair(5000), 0);
    assert_int_equal(t_bad_blocks(t, 100, 5), 0);
    assert_int_equal(t_bad_blocks(t, 4999, 3), 0);
    t_apply(t, 0, ENTRY_WRITE, 102, 1);
    assert_false(mark_divergent(102)); /* The block is in the overlay. */
    t_checkpoint(t);
    assert_true(mark_divergent(102));
    t_apply(t, 0, ENTRY_WRITE, 102, 1); /* An overwrite repairs it. */
    assert_int_equal(t_bad_blocks(t, 100, 5), 0);
    t_end(t);
}

static uint32_t place_after_restart(uint32_t place)
{
    struct store_scrub_place saved;
    store_scrub_place(t->store, 1, &saved);
    saved.next = place;
    store_scrub_set_place(t->store, 1, &saved, true);
    t_checkpoint(t);
    t_stop(t);
    t_start_ok(t);
    store_scrub_place(t->store, 1, &saved);
    return saved.next;
}

/* Only memory knows that a block is divergent. A restart before the repair must therefore begin the
 * scrub again. */
TEST(a_divergent_block_is_found_again_after_a_restart)
{
    with_data(32);
    t_start_ok(t);
    assert_int_equal(place_after_restart(3), 3);
    assert_true(mark_divergent(102));
    assert_true(mark_divergent(103));
    assert_int_equal(place_after_restart(4), 0);
    assert_true(mark_divergent(102));
    assert_int_equal(repair(102), 0);
    assert_int_equal(place_after_restart(4), 4); /* The same checkpoint has the repair. */
    t_end(t);
}

TEST(an_unrecoverable_block_affects_no_other)
{
    with_data(31);
    t_rot(t, t_find_data, 102);
    assert_int_equal(t_start(t), 0);
    assert_false(store_lose(t->store, 1, 102, 5)); /* No read has found the damage yet. */
    assert_int_equal(t_bad_blocks(t, 100, 5), 4);
    assert_false(store_lose(t->store, 1, 102, 4)); /* The peers' replies are too old. */
    assert_false(store_lose(t->store, 1, 101, 5));
    assert_true(store_lose(t->store, 1, 102, 5));
    for (unsigned i = 0; i < 3; i++) {
        assert_int_equal(t_read_error(t, 0, 102, 1), -EIO);
        assert_int_equal(t_bad_blocks(t, 100, 2), 0);
        assert_int_equal(t_bad_blocks(t, 103, 2), 0);
        if (i == 0)
            t_checkpoint(t);
        if (i == 1) {
            t_reopen(t);
            /* After a restart, the peers are asked again. */
            assert_int_equal(t_read_error(t, 0, 102, 1), -EBADMSG);
            assert_true(store_lose(t->store, 1, 102, 5));
        }
    }
    /* Each pass reports the block again, because a replica that has come back may have it. */
    t->bad_reported = 0;
    pass();
    assert_int_equal(p.n_found, 1);
    assert_int_equal(p.n_lost, 1);
    assert_int_equal(p.first_found, 102);
    assert_int_equal(t->bad_reported, 1);
    assert_true(store_lose(t->store, 1, 102, 5));
    t_checkpoint(t);
    pass();
    assert_int_equal(p.n_lost, 1);
    assert_int_equal(repair(102), 0);
    pass();
    assert_int_equal(p.n_found, 0);
    t_end(t);
}

TEST(a_lost_block_returns_when_the_disk_delivers_it_again)
{
    with_data(32);
    t_rot(t, t_find_data, 102);
    assert_int_equal(t_start(t), 0);
    assert_int_equal(t_bad_blocks(t, 102, 1), 1);
    assert_true(store_lose(t->store, 1, 102, 5));
    t_checkpoint(t);
    t_rot(t, t_find_data, 102);
    t_end(t);
}

/* The other replicas had data where this replica has none, and have lost it. The block must not
 * read as zeroes. */
TEST(an_unwritten_block_can_be_unrecoverable)
{
    with_data(33);
    t_start_ok(t);
    assert_true(mark_divergent(5000));
    assert_true(store_lose(t->store, 1, 5000, 5));
    for (unsigned i = 0; i < 3; i++) {
        assert_int_equal(t_read_error(t, 0, 5000, 1), -EIO);
        assert_int_equal(t_bad_blocks(t, 5001, 1), 0);
        struct store_digest a;
        digest(1, 0, &a);
        assert_true(compares_all_but(&a, 5000 / CHUNK_BLOCKS));
        if (i == 0)
            t_checkpoint(t);
        t_reopen(t);
    }
    t_free(t);
}
