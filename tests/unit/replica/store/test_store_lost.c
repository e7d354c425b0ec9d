/* SPDX-License-Identifier: Apache-2.0 */
/* The store refuses to open if its files show that durable state is lost, and only then
 * (docs/internals/store.md, "Lost state"). */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

#include "replica/store/disk/superblock.h"

/* The writes are shorter than a slab, so their data goes to the WAL. */
static void write_some(struct store_test *t, unsigned n)
{
    for (unsigned i = 0; i < n; i++)
        t_apply(t, 0, ENTRY_WRITE, i % 8 * 100 + 1, 14);
}

/* Starts a store and writes one checkpoint. */
static void begin(struct store_test *t, uint64_t seed)
{
    t_begin(t, seed);
    t_create(t, 2048);
    write_some(t, 4);
    t_checkpoint(t);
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

TEST(a_wal_with_zeroes_before_the_checkpoint_is_refused)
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

TEST(an_older_wal_is_refused)
{
    struct store_test t;
    begin(&t, 2);
    struct sim_disk *older = t_copy_disk(&t, t.wal);
    write_some(&t, 1);
    t_stop(&t);
    sim_disk_copy(t.wal, older);
    assert_lost(&t, "are missing");
}

/* This includes the meta of a new store, which confirms no batch, with a WAL that has wrapped
 * around several times. */
TEST(an_older_meta_is_refused)
{
    for (unsigned writes = 1; writes <= 256; writes *= 16) {
        struct store_test t;
        t_begin(&t, 3);
        struct sim_disk *older = t_copy_disk(&t, t.meta);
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

TEST(an_older_superblock_is_refused)
{
    struct store_test t;
    t_init(&t, 4);
    t_set_extents(&t, 1, 4 * MIB);
    t.capacity_bytes = 8 * t.extent_bytes;
    t_format(&t);
    struct sim_disk *older = t_copy_disk(&t, t.superblock);
    t_start_ok(&t);
    t_create(&t, 4096);
    for (uint64_t block = 0; block < 2560; block += SLAB_BLOCKS)
        t_apply(&t, 0, ENTRY_WRITE, block, SLAB_BLOCKS);
    t_stop(&t);
    sim_disk_copy(t.superblock, older);
    assert_lost(&t, "the superblock is older");
}

/* The WAL has the same batches at the same places, but their checksums have another salt. */
TEST(the_wal_of_another_replica_is_refused)
{
    for (unsigned checkpoint = 0; checkpoint < 2; checkpoint++) {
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
}

/* The checkpoint header knows nothing of these batches, but a ring that has been written once has
 * no long run of zeroes. */
TEST(zeroes_in_a_used_ring_are_refused)
{
    struct store_test t;
    t_init(&t, 7);
    t.wal_bytes = 64u << 20;
    t_set_up(&t, 2048);
    while (wal_head_lsn(t.store->wal) < t.wal_bytes)
        write_some(&t, 1);
    t_checkpoint(&t);
    uint64_t cut = wal_head_lsn(t.store->wal);
    write_some(&t, 2);
    t_crash(&t, SIM_POWER);
    struct sim_disk *whole = t_copy_disk(&t, t.wal);
    t_start_ok(&t);
    t_crash(&t, SIM_POWER);
    sim_disk_copy(t.wal, whole);
    zero_wal(&t, cut, cut + (16u << 20));
    assert_lost(&t, "run of zeroes");
}

/* The checkpoint contains the effects of that batch, so one bad sector in it does not cost the
 * replica. */
TEST(bad_sector_in_the_last_batch_is_no_loss)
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
