/* SPDX-License-Identifier: Apache-2.0 */
/* The WAL's recovery after a power cut: torn tails, subsets of the batches
 * in flight, crashes at random. */
#include "tests/lib/store/wal_recovery.h"

#include <errno.h>

/* ---- torn tails ---- */

/* Appends one batch (or a PAD and one) of a shape, not yet durable. */
static void append_shape(struct wal_test *t, enum shape shape)
{
    switch (shape) {
    case ONE_BLOCK:
        t_entry(t, 1, 1);
        break;
    case SMALL_RECORDS:
        t_promise(t, 1, t->e[1] += 1, 5);
        t_slot(t, WAL_COMMIT, 1, t->last[1]);
        t_slot(t, WAL_NEEDS_RESYNC, 1, 9);
        t_group(t, 3, 77);
        t_entry_kind(t, 3, ENTRY_MEMBER, 0, false, ++t->last[3], 4);
        break;
    case LARGE:
        t_entry(t, 1, 11);
        t_entry(t, 2, 2);
        break;
    case CUT_AND_APPEND:
        t_cut(t, 1, 2);
        t_entry(t, 1, 3);
        t_refill(t, t->n - 1);
        break;
    case THREE_DESC_PAGES:
        for (int i = 0; i < 140; i++)
            t_entry_kind(t, 1, ENTRY_TRIM, 3, false, ++t->last[1], t->e[1]);
        t_entry(t, 2, 1);
        break;
    case BEFORE_THE_END: /* as it stands at the ring's end: nothing, or a PAD */
    case WITH_PAD:
        t_entry(t, 1, 9);
        break;
    default:
        break;
    }
}

/* Sectors that the write of [from, to) would change. */
static uint32_t changed_sectors(const uint8_t *before, const uint8_t *after, uint32_t *ret)
{
    uint32_t n = 0;
    for (uint32_t s = 0; s < RING / SECTOR; s++)
        if (memcmp(before + s * SECTOR, after + s * SECTOR, SECTOR) != 0)
            ret[n++] = s;
    return n;
}

TEST(a_write_may_be_torn_at_every_sector)
{
    uint32_t *changed = must(malloc(RING / SECTOR * sizeof *changed));
    for (enum shape shape = 0; shape < SHAPES; shape++) {
        struct wal_test t, f;
        begin(&t, 20 + shape, shape);
        uint8_t *before = t_image(&t);
        uint32_t n_before = t.n;
        if (shape == START_ONLY)
            t_restart(&t, SIM_POWER);
        append_shape(&t, shape);
        t_settle(&t);
        uint8_t *after = t_image(&t);
        uint32_t n = changed_sectors(before, after, changed);
        assert_true(n > 0);
        t.durable = n_before; /* as if on_durable had not been called */
        for (uint32_t cut = 0; cut <= n; cut++) {
            for (unsigned way = 0; way < 3;
                 way++) { /* all before it landed; all from it on; all but it */
                if (THOROUGH == 1 && cut % 3 != way && cut < n)
                    continue;
                uint8_t *mix = image_copy(way == 0 ? before : after);
                for (uint32_t i = 0; i < n; i++)
                    if (way == 0 ? i < cut : way == 1 ? i < cut : i == cut)
                        memcpy(mix + changed[i] * SECTOR,
                               (way == 0 ? after : before) + changed[i] * SECTOR, SECTOR);
                bool whole = memcmp(mix, after, RING) == 0;
                t_fork(&f, &t, mix);
                t_start_ok(&f);
                /* A PAD without its batch adds no record. */
                assert_int_equal(f.n, whole ? t.n : n_before);
                assert_int_equal(t_stats(&f).rotten_batches, 0);
                assert_int_equal(t_stats(&f).lost_slots, 0);
                if (cut % 8 == 3)
                    append_and_recover(&f);
                t_free(&f);
                free(mix);
            }
        }
        free(before);
        free(after);
        t_free(&t);
    }
    free(changed);
}

/* ---- several in flight ---- */

TEST(any_subset_of_the_batches_in_flight_may_reach_the_disk)
{
    for (uint64_t seed = 1; seed <= 4; seed++) {
        struct flight x;
        flight_write(&x, seed);
        for (unsigned mask = 0; mask < 1u << WAL_IN_FLIGHT_MAX; mask++) {
            uint8_t *mix = image_copy(x.before);
            uint32_t want = x.n_before, behind = 0;
            bool torn = false;
            for (unsigned i = 0; i < WAL_IN_FLIGHT_MAX; i++) {
                if (!(mask >> i & 1)) {
                    torn = true;
                    continue;
                }
                copy_range(mix, x.after, x.b[i].lsn, x.b[i].bytes);
                if (torn)
                    behind++;
                else
                    want = x.n_at[i];
            }
            struct wal_test f;
            t_fork(&f, &x.t, mix);
            t_start_ok(&f);
            assert_int_equal(f.n, want);
            assert_int_equal(t_stats(&f).rotten_batches, 0);
            assert_int_equal(t_stats(&f).torn_batches, behind);
            append_and_recover(&f); /* over what is left behind the cut */
            t_free(&f);
            free(mix);
        }
        flight_free(&x);
    }
}

/* ---- crashes at random ---- */

static void append_at_random(struct wal_test *t)
{
    for (uint64_t i = sim_rand(t->world) % 25; i > 0; i--) {
        if (wal_room(t->wal) < 20 * BLOCK_SIZE) {
            uint32_t cut = t_cut_position(t);
            t_settle(t);
            t_trim(t, (uint32_t)(sim_rand(t->world) % (cut + 1)));
            continue;
        }
        t_random(t, wal_reserve(t->wal) < RING / 4 ? 4 : 6); /* An entry must fit into a batch. */
        switch (sim_rand(t->world) % 8) {
        case 0:
            t_settle(t);
            break;
        case 1:
            t_cut_position(t);
            break;
        case 2:
            for (uint32_t k = t->first; k < t->durable; k++)
                if (t->rec[k].type == WAL_ENTRY && sim_rand(t->world) % 8 == 0) {
                    t_read(t, k);
                    break;
                }
            break;
        case 3:
        case 4:
        case 5:
            sim_run_for(t->world, sim_rand(t->world) % 300000);
            break;
        default:
            break;
        }
    }
}

/* Everything reported durable is replayed, nothing that was cut comes back, promises never go down
 * (the list is exact). Crashes happen in recoveries too. */
TEST(crashes_at_random)
{
    for (uint64_t seed = 1; seed <= 100 * THOROUGH; seed++) {
        struct wal_test t;
        t_init(&t, seed, seed % 3 ? RING / 2 : RING);
        if (seed % 4 == 0)
            sim_disk_timing(t.disk)->write_ns = (struct sim_range){10000, 3 * NS_PER_MS};
        for (int boot = 0; boot < 5; boot++) {
            uint64_t nth = sim_rand(t.world) % 4 == 0 ? 1 + sim_rand(t.world) % 12 : 0;
            int err = t_start_crashing(&t, nth, sim_rand(t.world) & 1 ? SIM_POWER : SIM_KILL);
            if (err == -ECANCELED)
                continue;
            if (err)
                fail_msg("seed %lu boot %d: refused: %s", seed, boot, t.why);
            t_check(&t);
            append_at_random(&t);
            t_crash(&t, sim_rand(t.world) & 1 ? SIM_POWER : SIM_KILL);
        }
        t_free(&t);
    }
}

/* The same with a bit of rot in each recovery, in a batch that a later batch confirms as durable.
 * Only values may be lost. */
TEST(crashes_and_rot_at_random)
{
    uint32_t lost = 0, whole = 0;
    for (uint64_t seed = 1; seed <= 16 * THOROUGH; seed++) {
        struct wal_test t;
        t_begin(&t, 5000 + seed, RING);
        for (int boot = 0; boot < 4; boot++) {
            append_at_random(&t);
            /* Its START confirms all batches as durable. */
            t_restart(&t, sim_rand(t.world) & 1 ? SIM_POWER : SIM_KILL);
            uint8_t *image = t_image(&t);
            struct t_batch b[256];
            uint32_t n = t_batches(&t, image, t.checkpoint.tail_lsn, b, 256);
            if (n > 1 && n < 256) {
                struct rotten x = {.t = t, .model = model_of(t.rec + t.first, t.n - t.first)};
                struct wal_test f;
                t_fork(&f, &t, image);
                uint32_t i = (uint32_t)(sim_rand(t.world) % (n - 1));
                flip(&f, &b[i],
                     sim_rand(t.world) % (b[i].flags & WAL_PAD ? BLOCK_SIZE : b[i].bytes));
                uint32_t now = count_lost_values(&x, &f, 1);
                lost += now;
                whole += now == 0;
                t_free(&f);
                free(x.model);
            }
            free(image);
        }
        t_free(&t);
    }
    assert_true(lost > 10 && whole > 10);
}
