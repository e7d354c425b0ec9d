/* SPDX-License-Identifier: Apache-2.0 */
/* The store refuses to open if its files show that durable state is lost, and only then
 * (docs/internals/store.md, "Lost state"). */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

#include "replica/store/disk/superblock.h"

/* The writes are shorter than a slab, so their data goes to the WAL. */
static void write_some(struct store_test *t, unsigned n)
{
    for (unsigned i = 0; i < n; i++) {
        t_append(t, 0, ENTRY_WRITE, i % 8 * 100 + 1, 14);
        t_commit_all(t);
    }
}

/* Starts a store and writes one checkpoint. */
static void begin(struct store_test *t, uint64_t seed)
{
    t_begin(t, seed);
    t_create(t, 2048);
    write_some(t, 4);
    t_checkpoint(t);
}

static struct sim_disk *copy_of(struct store_test *t, struct sim_disk *d)
{
    struct sim_disk *copy = sim_disk_new(t->world, NULL, "copy", sim_disk_size(d));
    sim_disk_copy(copy, d);
    return copy;
}

static void zero_wal(struct store_test *t, uint64_t from_lsn, uint64_t to_lsn)
{
    static const uint8_t zeroes[BLOCK_SIZE];
    for (uint64_t lsn = from_lsn; lsn < to_lsn; lsn += BLOCK_SIZE)
        sim_disk_poke(t->wal, lsn % t->wal_bytes, zeroes, BLOCK_SIZE);
}

/* It starts the store twice, because a refusal must not destroy the evidence. */
static void assert_lost(struct store_test *t, const char *evidence)
{
    for (unsigned i = 0; i < 2; i++) {
        assert_int_equal(t_start(t), -EBADMSG);
        if (!strstr(t->why, evidence))
            fail_msg("expected \"%s\" in: %s", evidence, t->why);
        t_crash(t, SIM_KILL);
    }
    t_free(t);
}

TEST(test_wal_zeroed_from_any_page_before_the_checkpoint)
{
    for (uint64_t from = 0;; from += BLOCK_SIZE) {
        struct store_test t;
        begin(&t, 1);
        uint64_t last = wal_cut_position(t.store->wal).prev_lsn;
        write_some(&t, 2);
        t_crash(&t, SIM_POWER);
        zero_wal(&t, from, t.wal_bytes);
        assert_lost(&t, "were durable at the last checkpoint but are missing");
        if (from == last)
            break;
    }
}

TEST(test_older_wal)
{
    struct store_test t;
    begin(&t, 2);
    struct sim_disk *older = copy_of(&t, t.wal);
    write_some(&t, 1);
    t_stop(&t);
    sim_disk_copy(t.wal, older);
    assert_lost(&t, "are missing");
}

/* This includes the meta of a new store, which confirms no batch, with a WAL that has wrapped
 * around several times. */
TEST(test_older_meta)
{
    for (unsigned writes = 1; writes <= 256; writes *= 16) {
        struct store_test t;
        t_begin(&t, 3);
        struct sim_disk *older = copy_of(&t, t.meta);
        t_create(&t, 2048);
        write_some(&t, 1);
        t_checkpoint(&t);
        write_some(&t, writes);
        assert_true(writes < 256 || wal_head_lsn(t.store->wal) > 3 * t.wal_bytes);
        t_crash(&t, SIM_POWER);
        sim_disk_copy(t.meta, older);
        assert_lost(&t, "meta is an older copy");
    }
}

TEST(test_older_superblock)
{
    struct store_test t;
    t_init(&t, 4);
    t_set_extents(&t, 1, 4 * MIB);
    t.capacity_bytes = 8 * t.extent_bytes;
    t_format(&t);
    struct sim_disk *older = copy_of(&t, t.superblock);
    t_start_ok(&t);
    t_create(&t, 4096);
    for (uint64_t block = 0; block < 2560; block += SLAB_BLOCKS) {
        t_append(&t, 0, ENTRY_WRITE, block, SLAB_BLOCKS);
        t_commit_all(&t);
    }
    t_stop(&t);
    sim_disk_copy(t.superblock, older);
    assert_lost(&t, "the superblock is older");
}

TEST(test_foreign_meta)
{
    for (unsigned shard = 0; shard < 2; shard++) {
        struct store_test t;
        begin(&t, 5);
        struct root header = *t.store->meta.header;
        t_crash(&t, SIM_POWER);
        header.identity.b[0] ^= !shard;
        header.shard = shard;
        meta_seal_header(&header);
        sim_disk_poke(t.meta, (header.checkpoint & 1) * BLOCK_SIZE, &header, sizeof header);
        assert_lost(&t, shard ? "another shard" : "another replica");
    }
}

/* The WAL has the same batches at the same places, but their checksums have another salt. */
static void foreign_wal(bool checkpoint)
{
    struct store_test t, other;
    (checkpoint ? begin : t_begin)(&t, 6);
    t_crash(&t, SIM_POWER);
    t_init(&other, 6);
    t_format(&other);
    other.sb.salt[0] ^= 1;
    other.sb.complete = 1;
    other.sb.generation = 9;
    superblock_seal(&other.sb);
    sim_disk_poke(other.superblock, 0, &other.sb, sizeof other.sb);
    t_start_ok(&other);
    t_create(&other, 2048);
    write_some(&other, 4);
    t_stop(&other);
    sim_disk_copy(t.wal, other.wal);
    t_free(&other);
    assert_lost(&t, checkpoint ? "are missing" : "belongs to another replica");
}

TEST(test_foreign_wal)
{
    foreign_wal(true);
    foreign_wal(false);
}

TEST(test_shards_have_different_salts)
{
    struct superblock all = {.shard_count = 2}, first, second;
    superblock_of_shard(&all, 0, &first);
    superblock_of_shard(&all, 1, &second);
    assert_memory_not_equal(first.salt, second.salt, sizeof first.salt);
}

/* The checkpoint header knows nothing of these batches, but a ring that has been written once has
 * no long run of zeroes. */
TEST(test_zeroes_after_the_checkpoint_in_a_used_ring)
{
    struct store_test t;
    t_init(&t, 7);
    t.wal_bytes = 64u << 20;
    t_format(&t);
    t_start_ok(&t);
    t_create(&t, 2048);
    while (wal_head_lsn(t.store->wal) < t.wal_bytes)
        write_some(&t, 1);
    t_checkpoint(&t);
    uint64_t cut = wal_head_lsn(t.store->wal);
    write_some(&t, 2);
    t_crash(&t, SIM_POWER);
    struct sim_disk *whole = copy_of(&t, t.wal);
    t_start_ok(&t);
    t_crash(&t, SIM_POWER);
    sim_disk_copy(t.wal, whole);
    zero_wal(&t, cut, cut + (16u << 20));
    assert_lost(&t, "run of zeroes");
}

/* The checkpoint contains the effects of that batch, so one bad sector in it does not cost the
 * replica. */
TEST(test_bad_sector_in_the_last_batch_is_no_loss)
{
    for (unsigned unreadable = 0; unreadable < 2; unreadable++) {
        struct store_test t;
        begin(&t, 8);
        uint64_t last = wal_cut_position(t.store->wal).prev_lsn;
        t_crash(&t, SIM_POWER);
        if (unreadable)
            sim_disk_spoil(t.wal, last, BLOCK_SIZE);
        else
            sim_disk_flip(t.wal, last, 1);
        t_start_ok(&t);
        t_end(&t);
    }
}
