/* SPDX-License-Identifier: Apache-2.0 */
/* The scrub of a store. It finds rot at the right address, and rewrites pages that memory still
 * has. Digests show whether two replicas have the same contents. Divergent and unrecoverable blocks
 * are not served. */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

#include "replica/store/disk/superblock.h"

#define BLOCKS (2 * REGION_BLOCKS + 7232) /* The last region ends within a chunk. */

static void begin(struct store_test *t, uint64_t seed)
{
    t_init(t, seed);
    t_format(t);
    t_start_ok(t);
    t_create(t, BLOCKS);
}

/* ---- one pass ---- */

struct pass {
    struct store_test *t;
    struct store_scrub step;
    struct store_scrub_meta meta;
    bool stepped;
    uint64_t read_bytes, verified, n_steps;
    uint32_t meta_bad, pages_rewritten, pages_rotten;
    uint64_t n_found, n_lost, first_found;
};

static bool has_stepped(void *user)
{
    return ((struct pass *)user)->stepped;
}

static void on_step(struct store_scrub *c)
{
    struct pass *p = c->user;
    p->stepped = true;
    assert_true(c->read_bytes <= 128 << 10);
    p->n_steps++;
    p->read_bytes += c->read_bytes;
    p->verified += c->verified_blocks;
    p->pages_rewritten += c->page_rewritten;
    p->pages_rotten += c->page_rotten;
    for (unsigned i = 0; i < CHUNK_BLOCKS && !c->err; i++) {
        if (!bit_get(c->found, i))
            continue;
        if (p->n_found++ == 0)
            p->first_found = c->chunk_block + i;
        p->n_lost += bit_get(c->lost, i);
    }
}

static void on_meta(struct store_scrub_meta *m)
{
    struct pass *p = m->user;
    p->stepped = true;
    p->meta_bad += m->n_bad;
}

static void pass(struct store_test *t, struct pass *p)
{
    memset(p, 0, sizeof *p);
    p->t = t;
    p->meta = (struct store_scrub_meta){.fn = on_meta, .user = p};
    do {
        p->stepped = false;
        store_scrub_meta_next(t->store, &p->meta);
        assert_true(sim_run_until(t->world, has_stepped, p, NS_PER_S));
        if (p->meta.err == -EAGAIN)
            t_run(t, NS_PER_MS);
    } while (p->meta.err == 0 || p->meta.err == -EAGAIN);
    assert_int_equal(p->meta.err, -ENOENT);
    for (uint32_t r = 0; (r = store_next_region(t->store, 1, r)) != UINT32_MAX; r++) {
        p->step = (struct store_scrub){
            .group = 1, .block = (uint64_t)r * REGION_BLOCKS, .fn = on_step, .user = p};
        do {
            p->stepped = false;
            store_scrub_next(t->store, &p->step);
            assert_true(sim_run_until(t->world, has_stepped, p, NS_PER_S));
        } while (p->step.err == 0);
        assert_int_equal(p->step.err, -ENOENT);
    }
}

/* Writes data in all regions, across a boundary and at the end, and stops the store. */
static void with_data(struct store_test *t, uint64_t seed)
{
    begin(t, seed);
    t_append(t, 0, ENTRY_WRITE, 100, 5);
    t_append(t, 0, ENTRY_WRITE, 1000, 60);
    t_append(t, 0, ENTRY_WRITE, REGION_BLOCKS - 7, 20);
    t_append(t, 0, ENTRY_WRITE, BLOCKS - 3, 3);
    t_append(t, 0, ENTRY_TRIM, 1010, 2);
    t_commit_all(t);
    t_stop(t);
}

TEST(a_pass_reads_exactly_the_stored_blocks)
{
    struct store_test t;
    struct pass p;
    with_data(&t, 1);
    t_start_ok(&t);
    pass(&t, &p);
    assert_int_equal(p.verified, 5 + 60 - 2 + 20 + 3);
    assert_int_equal(p.n_found + p.meta_bad + p.pages_rewritten, 0);
    assert_true(p.read_bytes <= store_used_bytes(t.store, 1) + 16 * BLOCK_SIZE);
    /* A checkpoint saves the progress. */
    struct store_scrub_place place = {.next = 2, .passes = 7, .done_at = 1234567};
    store_scrub_set_place(t.store, 1, &place, true);
    t_stop(&t);
    t_start_ok(&t);
    memset(&place, 0, sizeof place);
    store_scrub_place(t.store, 1, &place);
    assert_int_equal(place.next, 2);
    assert_int_equal(place.passes, 7);
    assert_int_equal(place.done_at, 1234567);
    t_end(&t);
}

static void on_repaired(void *user, int err)
{
    *(int *)user = err;
}

static int repair(struct store_test *t, uint64_t block)
{
    int result;
    t_repair(t, 0, block, store_applied(t->store, 1), &result);
    return result;
}

static int repair_with(struct store_test *t, uint64_t block, uint64_t birth, const uint8_t *data)
{
    int result = 1;
    store_repair(t->store, &(struct store_repair){.group = 1,
                                                  .block = block,
                                                  .blocks_slot = store_applied(t->store, 1),
                                                  .birth = birth,
                                                  .data = data,
                                                  .crc = crc32c(data, BLOCK_SIZE),
                                                  .done = on_repaired,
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
        struct store_test t;
        struct pass p;
        uint64_t off, block = where[i / 2];
        with_data(&t, 2);
        struct sim_disk *d = t_find_data(&t, 0, block, &off);
        if (i % 2)
            sim_disk_flip(d, off + 77, 3);
        else
            sim_disk_spoil(d, off, BLOCK_SIZE);
        assert_int_equal(t_start(&t), 0);
        pass(&t, &p);
        assert_int_equal(p.n_found, 1);
        assert_int_equal(p.first_found, block);
        assert_int_equal(t.bad_reported, 1);
        assert_int_equal(repair(&t, block), 0);
        pass(&t, &p);
        assert_int_equal(p.n_found, 0);
        t_stop(&t);
        t_start_ok(&t);
        t_end(&t);
    }
}

TEST(a_rotten_map_page_is_rewritten_if_memory_has_it)
{
    for (unsigned i = 0; i < 4; i++) {
        bool cached = i % 2, heads = i / 2;
        uint64_t n_bad = (heads ? 4 : 1) * CHUNK_BLOCKS; /* The region has four chunks. */
        struct store_test t;
        struct store_read r;
        struct pass p;
        uint64_t off;
        with_data(&t, 3);
        assert_int_equal(t_start(&t), 0);
        if (cached) {
            t_read_now(&t, 0, 100, 5, &r);
            buf_unref(r.buf);
        }
        struct sim_disk *d = (heads ? t_find_heads : t_find_leaf)(&t, 0, 100, &off);
        sim_disk_flip(d, off + 2000, 3);
        pass(&t, &p);
        assert_int_equal(p.pages_rewritten, cached);
        assert_int_equal(p.pages_rotten, !cached);
        assert_int_equal(p.n_found, cached ? 0 : n_bad);
        if (cached) {
            t_checkpoint(&t);
            pass(&t, &p);
            assert_int_equal(p.pages_rewritten + p.n_found, 0);
            t_stop(&t);
            t_start_ok(&t);
        } else { /* The damage is found again until it is repaired, also after a checkpoint and a
                    restart. */
            t_checkpoint(&t);
            pass(&t, &p);
            assert_int_equal(p.n_found, n_bad);
            t_stop(&t);
            assert_int_equal(t_start(&t), 0);
            pass(&t, &p);
            assert_int_equal(p.n_found, n_bad);
            for (uint64_t b = 0; b < REGION_BLOCKS; b++)
                n_bad -= repair(&t, b) == 0;
            assert_int_equal(n_bad, 0);
            pass(&t, &p);
            assert_int_equal(p.n_found, 0);
            t_check_image(&t, 0);
        }
        t_stop(&t);
        t_audit(&t, &(struct t_audit){0});
        t_free(&t);
    }
}

TEST(rotten_meta_is_rewritten)
{
    for (unsigned how = 0; how < 7; how++) {
        struct store_test t;
        struct pass p;
        with_data(&t, 4);
        t_start_ok(&t);
        const struct root *r = t.store->meta.header;
        uint32_t page[] = {0, meta_bitmap_page0(&t.geometry), meta_regions_page0(&t.geometry)};
        struct sim_disk *d = how < 5 ? t.meta : t.superblock;
        uint64_t off = how < 3    ? t_find_meta_page(&t, page[how])
                       : how == 3 ? meta_index_offset(0, bit_get(r->index.place, 0))
                       : how == 4 ? (r->checkpoint & 1) * BLOCK_SIZE
                       : how == 5 ? 0
                                  : 2 * SUPERBLOCK_STRIDE;
        if (how % 2)
            sim_disk_flip(d, off + 444, 1);
        else
            sim_disk_poke(d, off, (uint8_t[BLOCK_SIZE]){0}, BLOCK_SIZE);
        pass(&t, &p);
        assert_int_equal(p.meta_bad, 1);
        assert_int_equal(p.n_found, 0);
        t_run(&t, NS_PER_S);
        pass(&t, &p);
        assert_int_equal(p.meta_bad, 0);
        t_crash(&t, SIM_POWER);
        t_start_ok(&t);
        t_end(&t);
    }
}

/* A crash during a write of the superblock leaves older copies. The scrub rewrites them without
 * reporting damage. */
TEST(an_older_superblock_is_no_damage)
{
    struct store_test t;
    struct pass p;
    with_data(&t, 4);
    t_start_ok(&t);
    struct superblock older = t.sb;
    older.generation--;
    superblock_seal(&older);
    sim_disk_poke(t.superblock, SUPERBLOCK_STRIDE, (const uint8_t *)&older, sizeof older);
    pass(&t, &p);
    assert_int_equal(p.meta_bad, 0);
    t_run(&t, NS_PER_S);
    struct superblock now;
    sim_disk_peek(t.superblock, SUPERBLOCK_STRIDE, (uint8_t *)&now, sizeof now);
    assert_memory_equal(&now, &t.sb, sizeof now);
    t_end(&t);
}

/* The scrub reports no damage while checkpoints change the blocks that it reads. */
TEST(a_busy_store_gives_no_false_alarm)
{
    for (uint64_t seed = 10; seed < 16; seed++) {
        struct store_test t;
        struct pass p = {0};
        with_data(&t, seed);
        t.options.map_cache_bytes = seed % 2 ? 4 * BLOCK_SIZE : 64 * BLOCK_SIZE;
        t_start_ok(&t);
        for (unsigned i = 0; i < 300; i++) {
            for (unsigned k = 0; k < 3; k++)
                t_append(&t, 0, k < 2 ? ENTRY_WRITE : ENTRY_TRIM,
                         REGION_BLOCKS - 1500 + sim_rand(t.world) % 3000,
                         1 + (uint32_t)(sim_rand(t.world) % 64));
            t_commit_all(&t);
            if (i % 5 == 0)
                store_checkpoint(t.store); /* It runs while the scrub reads. */
            if (i % 20 == 0) {
                pass(&t, &p);
                assert_int_equal(p.n_found + p.meta_bad + p.pages_rewritten + p.pages_rotten, 0);
            }
        }
        assert_true(p.verified > 1000);
        assert_int_equal(t.bad_reported, 0);
        t_end(&t);
    }
}

/* A read must not overlap a write to the same place, which the simulated disks assert. A read that
 * takes longer than two checkpoints must therefore delay the reuse of its place. */
TEST(checkpoints_wait_for_slow_reads)
{
    struct store_test t;
    struct pass p = {0};
    with_data(&t, 20);
    t.options.map_cache_bytes = 4 * BLOCK_SIZE;
    t_start_ok(&t);
    struct sim_range slow = {40 * NS_PER_MS, 40 * NS_PER_MS};
    uint64_t off;
    sim_disk_timing(t.meta)->read_ns = slow;
    sim_disk_timing(t_find_leaf(&t, 0, 1000, &off))->read_ns = slow;
    for (p.meta = (struct store_scrub_meta){.fn = on_meta, .user = &p}; p.meta.err == 0;) {
        p.stepped = false;
        store_scrub_meta_next(t.store, &p.meta);
        for (unsigned i = 0; i < 4; i++) {
            t_append(&t, 0, ENTRY_WRITE, 1000, 1);
            t_commit_all(&t);
            t_checkpoint(&t);
        }
        assert_true(sim_run_until(t.world, has_stepped, &p, NS_PER_S));
    }
    uint64_t before = t_stats(&t).checkpoints_done;
    p.stepped = false;
    p.step = (struct store_scrub){.group = 1, .fn = on_step, .user = &p};
    store_scrub_next(t.store, &p.step);
    for (unsigned i = 0; i < 4; i++) {
        t_append(&t, 0, ENTRY_WRITE, 1000, 1);
        t_commit_all(&t);
        t_checkpoint(&t);
    }
    assert_true(t_stats(&t).checkpoints_done >= before + 4);
    assert_true(sim_run_until(t.world, has_stepped, &p, NS_PER_S));
    assert_int_equal(p.n_found + p.meta_bad + p.pages_rewritten + p.pages_rotten, 0);
    t_end(&t);
}

/* ---- digests ---- */

struct asked {
    struct store_digest d;
    struct store_crcs c;
    bool done;
};

static void on_digest(struct store_digest *d)
{
    ((struct asked *)d->user)->done = true;
}

static bool is_done(void *user)
{
    return ((struct asked *)user)->done;
}

static void digest(struct store_test *t, uint64_t group, uint32_t region, struct asked *a)
{
    memset(a, 0, sizeof *a);
    a->d = (struct store_digest){.group = group, .region = region, .fn = on_digest, .user = a};
    store_digest(t->store, &a->d);
    assert_true(sim_run_until(t->world, is_done, a, NS_PER_S));
}

static void on_crcs(struct store_crcs *c)
{
    ((struct asked *)c->user)->done = true;
}

static void crcs(struct store_test *t, uint64_t group, uint64_t block, struct asked *a)
{
    memset(a, 0, sizeof *a);
    a->c = (struct store_crcs){.group = group, .block = block, .fn = on_crcs, .user = a};
    store_crcs(t->store, &a->c);
    assert_true(sim_run_until(t->world, is_done, a, NS_PER_S));
}

static void assert_equal_digests(const struct asked *a, const struct asked *b)
{
    assert_int_equal(a->d.err, 0);
    assert_int_equal(b->d.err, 0);
    assert_memory_equal(a->d.comparable, b->d.comparable, sizeof a->d.comparable);
    for (unsigned i = 0; i < REGION_CHUNKS; i++)
        assert_true(a->d.chunk[i].digest == b->d.chunk[i].digest);
}

static struct store_test *diverging;
static void mark_divergent_block_1100(struct store_crcs *c)
{
    assert_true(store_mark_divergent(diverging->store, 1, 1100, CRC32C_ZERO_BLOCK));
    ((struct asked *)c->user)->done = true;
}

/* The digest does not depend on whether the blocks are in the overlay or on disk, or on how zeroes
 * are stored. */
TEST(equal_contents_have_equal_digests)
{
    struct store_test t;
    struct asked now, then, other;
    with_data(&t, 20);
    t_start_ok(&t);
    t_append(&t, 0, ENTRY_WRITE, 103, 9);
    t_append(&t, 0, ENTRY_ZERO, 1100, 1);
    t_commit_all(&t);
    digest(&t, 1, 0, &then);
    assert_true(compares_all_but(&then.d, REGION_CHUNKS));
    assert_int_equal(then.d.next, 1);
    assert_int_equal(then.d.applied, 7);
    assert_int_equal(then.d.chunk[0].changed_at, 6);
    t_checkpoint(&t);
    digest(&t, 1, 0, &now);
    assert_equal_digests(&now, &then);
    t_crash(&t, SIM_POWER);
    t_start_ok(&t);
    digest(&t, 1, 0, &now);
    assert_equal_digests(&now, &then);
    /* A repair can store block 1100 as a page of zeroes. */
    diverging = &t;
    memset(&other, 0, sizeof other);
    other.c = (struct store_crcs){
        .group = 1, .block = 1024, .fn = mark_divergent_block_1100, .user = &other};
    store_crcs(t.store, &other.c);
    assert_true(sim_run_until(t.world, is_done, &other, NS_PER_S));
    digest(&t, 1, 0, &now);
    assert_true(compares_all_but(&now.d, 4));
    crcs(&t, 1, 1024, &other);
    assert_int_equal(other.c.err, -EBADMSG);
    assert_int_equal(repair_with(&t, 1100, 7, (uint8_t[BLOCK_SIZE]){0}), 0);
    for (unsigned i = 0; i < 2; i++) {
        digest(&t, 1, 0, &now);
        assert_equal_digests(&now, &then);
        t_checkpoint(&t);
    }
    t_check_image(&t, 0);
    /* A trimmed region equals a region that does not exist. */
    for (uint64_t block = 0; block < 2 * REGION_BLOCKS; block += ENTRY_MAX_RANGE_BLOCKS)
        t_append(&t, 0, ENTRY_TRIM, block, ENTRY_MAX_RANGE_BLOCKS);
    t_commit_all(&t);
    t_create(&t, BLOCKS);
    t_settle(&t);
    digest(&t, 2, 0, &other);
    assert_int_equal(other.d.next, UINT32_MAX);
    for (unsigned i = 0; i < 2; i++) {
        digest(&t, 1, i, &now);
        assert_equal_digests(&now, &other);
        t_checkpoint(&t);
    }
    digest(&t, 1, 2, &now); /* Blocks beyond the end count as zeroes, because another replica may
                               know a larger size. */
    assert_true(compares_all_but(&now.d, REGION_CHUNKS));
    assert_true(now.d.chunk[REGION_CHUNKS - 1].digest == other.d.chunk[0].digest);
    t_end(&t);
}

/* One bit of a block differs, and its checksum matches. Only the digest shows it. */
TEST(one_bit_under_a_good_checksum_is_seen)
{
    struct store_test t;
    struct asked one, other;
    begin(&t, 21);
    t_append(&t, 0, ENTRY_WRITE, 300, 60);
    t_commit_all(&t);
    t_checkpoint(&t);
    digest(&t, 1, 0, &one);
    uint64_t off;
    struct sim_disk *d = t_find_data(&t, 0, 333, &off);
    uint8_t data[BLOCK_SIZE];
    sim_disk_peek(d, off, data, sizeof data);
    data[1000] ^= 1;
    sim_disk_poke(d, off, data, sizeof data);
    t_stop(&t);
    struct map_page leaf;
    d = t_find_leaf(&t, 0, 333, &off);
    sim_disk_peek(d, off, &leaf, sizeof leaf);
    leaf.pointer[333 % CHUNK_BLOCKS].crc = crc32c(data, sizeof data);
    t_forge_leaf(&t, 333, &leaf);
    assert_int_equal(t_start(&t), 0);
    struct pass p;
    pass(&t, &p);
    assert_int_equal(p.n_found, 0);
    digest(&t, 1, 0, &other);
    for (unsigned i = 0; i < REGION_CHUNKS; i++)
        assert_int_equal(one.d.chunk[i].digest == other.d.chunk[i].digest, i != 1);
    t_crash(&t, SIM_POWER);
    t_free(&t);

    begin(&t, 21);
    t_append(&t, 0, ENTRY_WRITE, 300, 60);
    t_append(&t, 0, ENTRY_WRITE, 333, 1);
    t_commit_all(&t);
    digest(&t, 1, 0, &other);
    for (unsigned i = 0; i < REGION_CHUNKS; i++)
        assert_int_equal(one.d.chunk[i].digest == other.d.chunk[i].digest, i != 1);
    struct asked c;
    crcs(&t, 1, 256, &c);
    assert_int_equal(c.c.err, 0);
    assert_int_equal(c.c.changed_at, 2);
    assert_true(c.c.crc[0] == CRC32C_ZERO_BLOCK && c.c.crc[333 - 256] != CRC32C_ZERO_BLOCK);
    t_end(&t);
}

/* The digests of one store at many slots stand for replicas that have applied different slots.
 * Whenever their intervals of slots overlap, the digests must be equal. */
TEST(only_equal_slots_are_compared)
{
    enum { TIMES = 60 };
    static struct asked at[TIMES];
    struct store_test t;
    uint64_t met = 0, apart = 0;
    begin(&t, 22);
    for (unsigned i = 0; i < TIMES; i++) {
        for (unsigned k = 0; k < 4; k++) {
            uint64_t block = sim_rand(t.world) % 4000;
            enum entry_kind kind = sim_rand(t.world) % 3   ? ENTRY_WRITE
                                   : sim_rand(t.world) % 2 ? ENTRY_TRIM
                                                           : ENTRY_ZERO;
            t_append(&t, 0, kind, block, 1 + (uint32_t)(sim_rand(t.world) % 60));
        }
        t_commit_all(&t);
        if (i % 7 == 3)
            t_checkpoint(&t);
        if (i % 20 == 9) {
            t_crash(&t, SIM_POWER);
            t_start_ok(&t);
        }
        digest(&t, 1, 0, &at[i]);
        for (unsigned k = 0; k < i; k++) {
            const struct store_digest *a = &at[k].d, *b = &at[i].d;
            for (unsigned c = 0; c < REGION_CHUNKS; c++) {
                uint64_t from = a->chunk[c].changed_at > b->chunk[c].changed_at
                                    ? a->chunk[c].changed_at
                                    : b->chunk[c].changed_at;
                bool meet = from <= (a->applied < b->applied ? a->applied : b->applied);
                bool equal = a->chunk[c].digest == b->chunk[c].digest;
                assert_true(!meet || equal);
                met += meet;
                apart += !equal;
            }
        }
    }
    assert_true(met > 1000 && apart > 1000);
    t_end(&t);
}

/* ---- divergent and unrecoverable blocks ---- */

static struct store_test *t_of;
static uint64_t the_block;
static uint32_t right_crc;
static bool divergent;
static void mark_divergent_it(struct store_crcs *c)
{
    divergent = store_mark_divergent(t_of->store, 1, the_block, right_crc);
    ((struct asked *)c->user)->done = true;
}

static bool mark_divergent(struct store_test *t, uint64_t block)
{
    struct asked a = {0};
    uint8_t data[BLOCK_SIZE];
    t_content(t, 0, block, store_applied(t->store, 1), data);
    t_of = t;
    the_block = block;
    right_crc = crc32c(data, sizeof data);
    a.c = (struct store_crcs){.group = 1,
                              .block = block / CHUNK_BLOCKS * CHUNK_BLOCKS,
                              .fn = mark_divergent_it,
                              .user = &a};
    store_crcs(t->store, &a.c);
    assert_true(sim_run_until(t->world, is_done, &a, NS_PER_S));
    return divergent;
}

static uint64_t bad_of(struct store_test *t, uint64_t block, uint32_t n, int *ret_err)
{
    struct store_read r;
    t_read_now(t, 0, block, n, &r);
    *ret_err = r.err;
    uint64_t bad = r.bad[0] | r.lost[0];
    buf_unref(r.buf);
    return bad;
}

/* A peer may have the same wrong data. */
TEST(a_divergent_block_is_repaired_only_with_the_data_of_the_majority)
{
    struct store_test t;

    uint8_t wrong[BLOCK_SIZE] = {1};
    with_data(&t, 31);
    t_start_ok(&t);
    assert_true(mark_divergent(&t, 102));
    assert_int_equal(repair_with(&t, 102, 1, wrong), -EBADMSG);
    assert_int_equal(repair(&t, 102), 0);

    t_check_image(&t, 0);
    t_end(&t);
}

TEST(a_divergent_block_is_not_served)
{
    int err;
    struct store_test t;
    with_data(&t, 30);
    t_start_ok(&t);
    assert_true(mark_divergent(&t, 102));
    assert_true(mark_divergent(&t, 5000)); /* Its chunk has no leaf. */
    assert_int_equal(t.bad_reported, 2);
    assert_int_equal(bad_of(&t, 100, 5, &err), 4);
    assert_int_equal(err, -EBADMSG);
    assert_int_equal(bad_of(&t, 4999, 3, &err), 2);
    assert_int_equal(repair(&t, 102), 0);
    assert_int_equal(repair(&t, 5000), 0);
    assert_int_equal(bad_of(&t, 100, 5, &err), 0);
    assert_int_equal(bad_of(&t, 4999, 3, &err), 0);
    t_append(&t, 0, ENTRY_WRITE, 102, 1);
    t_commit_all(&t);
    assert_false(mark_divergent(&t, 102)); /* The block is in the overlay. */
    t_checkpoint(&t);
    assert_true(mark_divergent(&t, 102));
    t_append(&t, 0, ENTRY_WRITE, 102, 1); /* An overwrite repairs it. */
    t_commit_all(&t);
    assert_int_equal(bad_of(&t, 100, 5, &err), 0);
    t_check_image(&t, 0);
    t_stop(&t);
    t_start_ok(&t);
    t_end(&t);
}

static uint32_t place_after_restart(struct store_test *t, uint32_t place)
{
    struct store_scrub_place p;
    store_scrub_place(t->store, 1, &p);
    p.next = place;
    store_scrub_set_place(t->store, 1, &p, true);
    t_checkpoint(t);
    t_stop(t);
    t_start_ok(t);
    store_scrub_place(t->store, 1, &p);
    return p.next;
}

/* Only memory knows that a block is divergent. A restart before the repair must therefore begin the
 * scrub again. */
TEST(a_divergent_block_is_found_again_after_a_restart)
{
    struct store_test t;
    with_data(&t, 32);
    t_start_ok(&t);
    assert_int_equal(place_after_restart(&t, 3), 3);
    assert_true(mark_divergent(&t, 102));
    assert_true(mark_divergent(&t, 103));
    assert_int_equal(place_after_restart(&t, 4), 0);
    assert_true(mark_divergent(&t, 102));
    assert_int_equal(repair(&t, 102), 0);
    assert_int_equal(place_after_restart(&t, 4), 4); /* The same checkpoint has the repair. */
    t_check_image(&t, 0);
    t_end(&t);
}

TEST(an_unrecoverable_block_affects_no_other)
{
    int err;
    uint64_t off;
    struct store_test t;
    struct pass p;
    with_data(&t, 31);
    struct sim_disk *d = t_find_data(&t, 0, 102, &off);
    sim_disk_flip(d, off + 77, 3);
    assert_int_equal(t_start(&t), 0);
    assert_false(store_lose(t.store, 1, 102, 5)); /* No read has found the damage yet. */
    assert_int_equal(bad_of(&t, 100, 5, &err), 4);
    assert_false(store_lose(t.store, 1, 102, 4)); /* The peers' replies are too old. */
    assert_false(store_lose(t.store, 1, 101, 5));
    assert_true(store_lose(t.store, 1, 102, 5));
    for (unsigned i = 0; i < 3; i++) {
        assert_int_equal(bad_of(&t, 102, 1, &err), 1);
        assert_int_equal(err, -EIO);
        assert_int_equal(bad_of(&t, 100, 2, &err), 0);
        assert_int_equal(err, 0);
        assert_int_equal(bad_of(&t, 103, 2, &err), 0);
        if (i == 0)
            t_checkpoint(&t);
        if (i == 1) {
            t_stop(&t);
            assert_int_equal(t_start(&t), 0);
            assert_int_equal(bad_of(&t, 102, 1, &err), 1);
            assert_int_equal(err, -EBADMSG); /* After a restart, the peers are asked again. */
            assert_true(store_lose(t.store, 1, 102, 5));
        }
    }
    /* Each pass reports the block again, because a replica that has come back may have it. */
    t.bad_reported = 0;
    pass(&t, &p);
    assert_int_equal(p.n_found, 1);
    assert_int_equal(p.n_lost, 1);
    assert_int_equal(p.first_found, 102);
    assert_int_equal(t.bad_reported, 1);
    assert_true(store_lose(t.store, 1, 102, 5));
    t_checkpoint(&t);
    pass(&t, &p);
    assert_int_equal(p.n_lost, 1);
    assert_int_equal(repair(&t, 102), 0);
    pass(&t, &p);
    assert_int_equal(p.n_found, 0);
    t_check_image(&t, 0);
    t_stop(&t);
    t_start_ok(&t);
    t_end(&t);
}

TEST(a_lost_block_returns_when_the_disk_delivers_it_again)
{
    int err;
    uint64_t off;
    struct store_test t;
    with_data(&t, 32);
    struct sim_disk *d = t_find_data(&t, 0, 102, &off);
    sim_disk_flip(d, off + 77, 3);
    assert_int_equal(t_start(&t), 0);
    assert_int_equal(bad_of(&t, 102, 1, &err), 1);
    assert_true(store_lose(t.store, 1, 102, 5));
    t_checkpoint(&t);
    sim_disk_flip(d, off + 77, 3);
    t_check_image(&t, 0);
    t_end(&t);
}

/* The other replicas had data where this replica has none, and have lost it. The block must not
 * read as zeroes. */
TEST(an_unwritten_block_can_be_unrecoverable)
{
    int err;
    struct store_test t;
    with_data(&t, 33);
    t_start_ok(&t);
    assert_true(mark_divergent(&t, 5000));
    assert_true(store_lose(t.store, 1, 5000, 5));
    for (unsigned i = 0; i < 3; i++) {
        assert_int_equal(bad_of(&t, 5000, 1, &err), 1);
        assert_int_equal(err, -EIO);
        assert_int_equal(bad_of(&t, 5001, 1, &err), 0);
        struct asked a;
        digest(&t, 1, 0, &a);
        assert_true(compares_all_but(&a.d, 5000 / CHUNK_BLOCKS));
        if (i == 0)
            t_checkpoint(&t);
        t_stop(&t);
        assert_int_equal(t_start(&t), 0);
    }
    t_free(&t);
}
