/* SPDX-License-Identifier: Apache-2.0 */
/* The WAL's recovery reports rot, loses as few values as possible, and never shortens the log. */
#include "tests/lib/store/wal_recovery.h"

#include <errno.h>

/* ---- rot ---- */

/* Entries that a batch appended or refilled, whose values it alone holds: the upper bound of what
 * its rot may cost. */
static uint32_t entries_in(const struct rotten *x, const struct t_batch *b)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < x->t.n; i++)
        n += x->t.rec[i].type == WAL_ENTRY && x->t.rec[i].place.desc_lsn >= b->lsn &&
             x->t.rec[i].place.desc_lsn < b->lsn + b->bytes;
    return n;
}

TEST(one_flipped_bit_in_every_sector)
{
    uint32_t lost = 0, told = 0;
    for (uint64_t seed = 1; seed <= 1 + THOROUGH / 8; seed++) {
        struct rotten x;
        make_rotten(&x, seed);
        for (uint32_t i = 0; i + 1 < x.n; i++) {
            for (uint64_t s = 0; s < x.b[i].bytes / SECTOR; s++) {
                if (s * SECTOR >= (uint64_t)x.b[i].desc_pages * BLOCK_SIZE && s % 3)
                    continue; /* payload: some */
                struct wal_test f;
                t_fork(&f, &x.t, x.image);
                flip(&f, &x.b[i], s * SECTOR + sim_rand(x.t.world) % SECTOR);
                uint32_t n = count_lost_values(&x, &f, 1);
                assert_true(n <= entries_in(&x, &x.b[i]));
                lost += n;
                told++;
                t_free(&f);
            }
        }
        rotten_free(&x);
    }
    assert_true(told > 100 && lost > 50); /* The damage had an effect. */
}

/* An entry was copied forward and its first record was trimmed. If the copy rots, the slot must be
 * LOST, and the log must keep its length.
 */
TEST(a_rotten_copy_does_not_shorten_the_log)
{
    struct wal_test t, f;
    t_begin(&t, 5, RING);
    for (int i = 0; i < 4; i++)
        t_entry(&t, 1, 1);
    t_settle(&t);
    uint32_t tail = t_cut_position(&t);
    uint64_t rotten = wal_head_lsn(t.wal);
    t_refill(&t, 2);
    t_refill(&t, 3);
    t_settle(&t);
    t_promise(&t, 1, 9, 90);
    t_settle(&t);
    t_trim(&t, tail);
    t_crash(&t, SIM_POWER);
    uint8_t *image = t_image(&t);
    t_fork(&f, &t, image);
    sim_disk_flip(f.disk, rotten, 0);
    assert_int_equal(t_start(&f), 0);
    struct model *m = model_of(f.got, f.n_got);
    assert_int_equal(m->g[1].last, 4);
    assert_true(m->g[1].slot[3].lost && m->g[1].slot[4].lost);
    free(m);
    t_free(&f);
    free(image);
    t_free(&t);
}

/* The records of a dropped group come before its DROP, and those of its successor after its GROUP,
 * whichever batch has rotted. Each record is reported with the LSN of the batch that held it. */
TEST(a_drop_keeps_its_order_and_its_lsn)
{
    struct wal_test t, f;
    struct t_batch b[5];
    t_begin(&t, 4, RING);
    t_group(&t, 1, 100);
    t_promise(&t, 1, 8, 80);
    t_entry(&t, 1, 1);
    t_drop(&t, 1);
    t_group(&t, 1, 200); /* This begins another batch. */
    t_promise(&t, 1, 2, 20);
    t_settle(&t);
    t_restart(&t, SIM_POWER);
    uint8_t *image = t_image(&t);
    assert_int_equal(t_batches(&t, image, 0, b, 5), 4);
    for (unsigned rotten = 0; rotten < 3; rotten++) {
        t_fork(&f, &t, image);
        flip(&f, &b[rotten], 30);
        assert_int_equal(t_start(&f), 0);
        assert_int_equal(f.n_got, 6);
        assert_true(f.got[0].type == WAL_GROUP && f.got[0].id == 100);
        assert_int_equal(f.got[3].type, WAL_DROP);
        assert_true(f.got[4].type == WAL_GROUP && f.got[4].id == 200);
        for (uint32_t i = 0; i < f.n_got; i++)
            assert_int_equal(f.got[i].batch_lsn, b[i < 4 ? 1 : 2].lsn);
        t_free(&f);
    }
    free(image);
    t_free(&t);
}

/* The next batch's front can describe only some groups, so a burst takes several batches. */
TEST(a_burst_of_all_groups_survives_rot_in_any_batch)
{
    static struct t_batch b[128];
    struct wal_test t;
    t_begin(&t, 5, 16 * RING);
    for (uint64_t g = 1; g <= GROUPS_MAX; g++) {
        t_promise(&t, g, g + 1, 1);
        t_entry_kind(&t, g, ENTRY_SESSION, 0, false, 1, g + 1);
        t_slot(&t, WAL_COMMIT, g, 1);
    }
    t_settle(&t);
    t_restart(&t, SIM_POWER);
    t_crash(&t, SIM_POWER);
    uint8_t *image = t_image(&t);
    uint32_t n = t_batches(&t, image, 0, b, ARRAY_LEN(b));
    assert_int_equal(n, 2 + (GROUPS_MAX + WAL_FRONT_SUMMARIES_MAX - 1) / WAL_FRONT_SUMMARIES_MAX);
    for (uint32_t i = 1; i + 1 < n; i += 2)
        sim_disk_flip(t.disk, b[i].lsn + 30, 0);
    assert_int_equal(t_start(&t), 0);
    assert_int_equal(t.n_got, 3 * GROUPS_MAX);
    for (uint32_t i = 0; i < t.n_got; i += 3) {
        const struct rec *r = &t.got[i];
        assert_true(r[0].group == i / 3 + 1 && r[1].group == r->group && r[2].group == r->group);
        assert_true(r[0].e == r->group + 1 && r[1].e == r->group + 1);
        assert_true(r[0].type == REC_LOST ? r[1].type == WAL_PROMISE
                                          : r[0].type == WAL_PROMISE && r[1].type == WAL_ENTRY);
        assert_true(r[2].type == WAL_COMMIT && r[2].slot == 1);
    }
    assert_int_equal(t_stats(&t).rotten_batches, (n - 1) / 2);
    free(image);
    t_free(&t);
}

TEST(only_two_adjacent_rotten_descriptors_are_refused)
{
    struct rotten x;
    make_rotten(&x, 6);
    unsigned refused = 0, told = 0;
    for (uint32_t i = 0; i + 2 < x.n; i++) {
        for (unsigned how = 0; how < 4; how++) {
            bool desc1 = how & 1, desc2 = how & 2;
            uint64_t at1 = desc1 ? 70 : (uint64_t)x.b[i].desc_pages * BLOCK_SIZE + 9;
            uint64_t at2 = desc2 ? 90 : (uint64_t)x.b[i + 1].desc_pages * BLOCK_SIZE + 9;
            if (at1 >= x.b[i].bytes || at2 >= x.b[i + 1].bytes)
                continue; /* no payload */
            struct wal_test f;
            t_fork(&f, &x.t, x.image);
            flip(&f, &x.b[i], at1);
            flip(&f, &x.b[i + 1], at2);
            if (desc1 && desc2) {
                /* Nothing names what the first one held. */
                assert_int_equal(t_start(&f), -EBADMSG);
                assert_non_null(strstr(f.why, "was durable but is damaged"));
                refused++;
            } else {
                count_lost_values(&x, &f, 2);
                told++;
            }
            t_free(&f);
        }
    }
    assert_true(refused > 5 && told > 5);
    /* Not neighbours: both are named. */
    for (uint32_t i = 0; i + 3 < x.n; i++) {
        struct wal_test f;
        t_fork(&f, &x.t, x.image);
        flip(&f, &x.b[i], 50);
        flip(&f, &x.b[i + 2], 50);
        count_lost_values(&x, &f, 2);
        t_free(&f);
    }
    rotten_free(&x);
}

/* Many batches gone at once are no torn tail either. */
TEST(a_rotten_stretch_is_refused)
{
    struct rotten x;
    make_rotten(&x, 7);
    for (uint32_t n = 3; n + 1 < x.n; n += 4) {
        struct wal_test f;
        t_fork(&f, &x.t, x.image);
        uint8_t zero[BLOCK_SIZE] = {0};
        uint64_t from = x.b[1].lsn;
        for (uint64_t at = from; at < x.b[1 + n].lsn; at += BLOCK_SIZE)
            sim_disk_poke(f.disk, at, zero, BLOCK_SIZE);
        if (1 + n < x.n) {
            assert_int_equal(t_start(&f), -EBADMSG);
            assert_true(f.why[0] != 0);
        }
        t_free(&f);
    }
    rotten_free(&x);
}

/* Rot in the last durable batch, and batches in flight behind it of which any may have landed. */
TEST(rot_and_a_torn_tail_at_once)
{
    struct wal_test t;
    t_begin(&t, 9, RING);
    t_persist(&t, 1);
    uint64_t rot = wal_head_lsn(t.wal);
    t_entry(&t, 1, 2);
    t_promise(&t, 1, 5, 1);
    t_settle(&t);
    uint32_t n_durable = t.n;
    uint8_t *before = t_image(&t);
    uint64_t head = wal_head_lsn(t.wal);
    sim_disk_timing(t.disk)->durable_ns = (struct sim_range){NS_PER_S, NS_PER_S};
    for (int i = 0; i < 3; i++) {
        t_entry(&t, 1, 1);
        sim_run_for(t.world, NS_PER_MS);
    }
    t_settle(&t);
    uint8_t *after = t_image(&t);
    struct t_batch b[3];
    assert_int_equal(t_batches(&t, after, head, b, 3), 3);
    for (unsigned mask = 0; mask < 8; mask++) {
        for (unsigned desc = 0; desc < 2; desc++) {
            uint8_t *mix = image_copy(before);
            for (unsigned i = 0; i < 3; i++)
                if (mask >> i & 1)
                    copy_range(mix, after, b[i].lsn, b[i].bytes);
            mix[rot + (desc ? 64 : BLOCK_SIZE + 64)] ^= 4;
            struct wal_test f;
            t_fork(&f, &t, mix);
            f.durable = 0;
            int err = t_start(&f);
            if (desc && mask && !(mask & 1)) {
                assert_int_equal(err, -EBADMSG); /* The only batch that describes it is torn. */
            } else {
                assert_int_equal(err, 0);
                struct model *m = model_of(f.got, f.n_got);
                unsigned whole = mask == 7 ? 3 : (mask & 3) == 3 ? 2 : mask & 1;
                assert_int_equal(m->g[1].last, mask ? 2 + whole : 1);
                assert_int_equal(m->g[1].promised, mask ? 5 : 0);
                if (mask)
                    assert_true(m->g[1].slot[2].lost);
                free(m);
            }
            t_free(&f);
            free(mix);
        }
    }
    assert_true(n_durable < t.n);
    free(before);
    free(after);
    t_free(&t);
}

/* The batch that describes a rotten batch is cut, because its payload is torn. The START batch in
 * its place must take over its front, which the next recovery needs. */
TEST(a_torn_confirming_batch_counts_and_is_replaced)
{
    struct wal_test t;
    t_begin(&t, 10, RING);
    t_group(&t, 1, 100);
    t_settle(&t);
    uint64_t rot = wal_head_lsn(t.wal);
    t_entry_kind(&t, 1, ENTRY_SESSION, 0, false, 1, 3);
    t_entry_kind(&t, 1, ENTRY_MEMBER, 0, false, 2, 3);
    t_promise(&t, 1, 6, 60);
    t.last[1] = 2;
    t.e[1] = 3;
    t_settle(&t);
    uint64_t confirming_lsn = wal_head_lsn(t.wal);
    t_persist(&t, 3);
    t_crash(&t, SIM_POWER);
    sim_disk_flip(t.disk, rot + 40, 1);
    sim_disk_flip(t.disk, confirming_lsn + 2 * BLOCK_SIZE, 1);
    for (int boot = 0; boot < 3; boot++) {
        assert_int_equal(t_start(&t), 0);
        struct model *m = model_of(t.got, t.n_got);
        assert_int_equal(m->g[1].last, 2);
        assert_true(m->g[1].slot[1].lost);
        assert_false(m->g[1].slot[2].lost);
        assert_int_equal(m->g[1].promised, 6);
        free(m);
        for (uint32_t i = 0; i < t.n_got; i++)
            if (t.got[i].type == WAL_ENTRY) {
                t.rec[0] = t.got[i];
                t_read(&t, 0);
            }
        t_crash(&t, SIM_POWER);
    }
    t_free(&t);
}

/* Rot of a PAD loses nothing; rot of the batch before it is named by the PAD. */
TEST(rot_around_a_pad)
{
    struct rotten x;
    memset(&x, 0, sizeof x);
    begin(&x.t, 11, WITH_PAD);
    t_cut(&x.t, 1, x.t.last[1]); /* would undo its own append if it were told twice */
    t_entry_kind(&x.t, 1, ENTRY_TRIM, 1, false, ++x.t.last[1], x.t.e[1]);
    t_settle(&x.t);
    t_persist(&x.t, 9);
    t_persist(&x.t, 1);
    t_crash(&x.t, SIM_POWER);
    x.image = t_image(&x.t);
    x.n = t_batches(&x.t, x.image, x.t.checkpoint.tail_lsn, x.b, 64);
    x.model = model_of(x.t.rec + x.t.first, x.t.n - x.t.first);
    uint32_t pad = 0;
    while (pad < x.n && !(x.b[pad].flags & WAL_PAD))
        pad++;
    assert_true(pad > 0 && pad + 2 < x.n);
    assert_true(x.b[pad + 1].flags & WAL_AFTER_PAD);
    for (uint32_t i = pad - 1; i <= pad + 1; i++) {
        struct wal_test f;
        t_fork(&f, &x.t, x.image);
        flip(&f, &x.b[i], 60);
        uint32_t lost = count_lost_values(&x, &f, 1);
        assert_int_equal(lost, i == pad ? 0 : 1);
        t_free(&f);
    }
    struct wal_test f;
    t_fork(&f, &x.t, x.image);
    flip(&f, &x.b[pad - 1], 60);
    flip(&f, &x.b[pad], 60);
    assert_int_equal(t_start(&f), -EBADMSG);
    t_free(&f);
    rotten_free(&x);
}

/* ---- sectors that can't be read ---- */

static void same_replay(const struct wal_test *a, const struct wal_test *b)
{
    assert_int_equal(a->n_got, b->n_got);
    for (uint32_t i = 0; i < a->n_got; i++) {
        const struct rec *x = &a->got[i], *y = &b->got[i];
        assert_int_equal(x->type, y->type);
        assert_int_equal(x->group, y->group);
        assert_int_equal(x->slot, y->slot);
        assert_int_equal(x->e, y->e);
        assert_int_equal(x->id, y->id);
        assert_int_equal(x->place.desc_lsn, y->place.desc_lsn);
    }
}

/* The test damages each page of the ring in both ways, and compares the two recoveries. */
TEST(an_unreadable_page_counts_as_rotten)
{
    unsigned lost = 0, cut = 0;
    for (uint64_t seed = 1; seed <= 3; seed++) {
        struct rotten x;
        make_rotten(&x, seed);
        for (unsigned i = 0; i < 2; i++)
            t_persist(&x.t, 3);
        t_crash(&x.t, SIM_POWER);
        uint8_t *image = t_image(&x.t);
        for (uint64_t at = 0; at < RING; at += BLOCK_SIZE) {
            struct wal_test f[2];
            for (unsigned i = 0; i < 2; i++)
                t_fork(&f[i], &x.t, image);
            for (uint64_t s = 0; s < BLOCK_SIZE; s += SECTOR)
                sim_disk_flip(f[0].disk, at + s, 1);
            sim_disk_spoil(f[1].disk, at, BLOCK_SIZE);
            for (unsigned boot = 0; boot < 2; boot++) {
                for (unsigned i = 0; i < 2; i++) {
                    assert_int_equal(t_start(&f[i]), 0);
                    t_crash(&f[i], SIM_POWER);
                }
                same_replay(&f[0], &f[1]);
                for (uint32_t i = 0; i < f[1].n_got; i++)
                    lost += f[1].got[i].type == REC_LOST;
                cut += f[1].n_got < x.t.n;
            }
            for (unsigned i = 0; i < 2; i++)
                t_free(&f[i]);
        }
        free(image);
        rotten_free(&x);
    }
    assert_true(lost > 50 && cut > 3);
}

/* If the disk fails for a while, recovery either finds all records or refuses to start. */
TEST(transient_errors_are_not_damage)
{
    struct wal_test t, f;
    unsigned found = 0, refused = 0;
    t_begin(&t, 12, RING);
    for (unsigned i = 0; i < 6; i++)
        t_persist(&t, 2);
    t_crash(&t, SIM_POWER);
    uint8_t *image = t_image(&t);
    for (unsigned spoiled = 0; spoiled < 2; spoiled++)
        for (uint32_t after = 0; after < 12; after++)
            for (uint32_t times = 1; times < 12; times++) {
                t_fork(&f, &t, image);
                if (spoiled)
                    sim_disk_spoil(f.disk, RING - BLOCK_SIZE, BLOCK_SIZE);
                sim_disk_fail(f.disk, SIM_READ, after, times, times % 2 ? EIO : ENODATA);
                int err = t_start(&f);
                if (err) {
                    assert_true(io_is_medium_error(err));
                    assert_non_null(strstr(f.why, "reading the WAL"));
                    t_crash(&f, SIM_KILL);
                    sim_disk_fail(f.disk, SIM_READ, 0, 0, EIO);
                    t_start_ok(&f);
                    refused++;
                } else {
                    t_check(&f);
                    found++;
                }
                t_free(&f);
            }
    assert_true(found > 20 && refused > 20);
    free(image);
    t_free(&t);
}

/* Many unreadable pages mean a failing disk. Recovery must not guess their contents. */
TEST(a_stretch_that_cannot_be_read_is_refused)
{
    struct wal_test t;
    t_begin(&t, 13, RING);
    t_persist(&t, 2);
    t_crash(&t, SIM_POWER);
    sim_disk_spoil(t.disk, RING / 4, RING * 3 / 4);
    assert_true(io_is_medium_error(t_start(&t)));
    assert_non_null(strstr(t.why, "reading the WAL"));
    t_free(&t);
}
