/* SPDX-License-Identifier: Apache-2.0 */
/* The WAL at work: batches and their order, the ring, reading again, errors. */
#include "tests/lib/store/wal_harness.h"

#include <errno.h>

static struct wal_test test, *const t = &test;

#define KIB 1024u

TEST(an_entry_is_written_in_its_iteration)
{
    t_init(t, 2, 1024 * KIB);
    sim_config(t->world)->iteration_ns = (struct sim_range){1, 1};
    t_start_ok(t);
    uint64_t writes = sim_disk_count(t->disk, SIM_WRITE), batches = t_stats(t).batches;
    for (int i = 0; i < 20; i++) {
        t_entry(t, 1, 1);
        t_iteration(t);
        assert_int_equal(sim_disk_count(t->disk, SIM_WRITE), ++writes);
        t_settle(t);
    }
    assert_int_equal(t_stats(t).batches, batches + 20);
    assert_true(t_stats(t).write_ns_ewma > 0);
    t_free(t);
}

TEST(no_more_than_four_in_flight_and_the_rest_in_one_batch)
{
    t_init(t, 3, 4096 * KIB);
    *sim_disk_timing(t->disk) =
        (struct sim_disk_timing){.write_ns = {5 * NS_PER_MS, 5 * NS_PER_MS}};
    t_start_ok(t);
    uint64_t batches = t_stats(t).batches;
    for (unsigned i = 0; i < 20; i++) {
        t_entry(t, 1, 1);
        sim_run_for(t->world, 100000); /* longer than an iteration, shorter than a write */
        assert_int_equal(t_stats(t).in_flight, i < WAL_IN_FLIGHT_MAX ? i + 1 : WAL_IN_FLIGHT_MAX);
    }
    assert_int_equal(t_stats(t).batches, batches + WAL_IN_FLIGHT_MAX);
    t_settle(t);
    assert_int_equal(t_stats(t).batches, batches + WAL_IN_FLIGHT_MAX + 1);
    t_restart(t, SIM_POWER);
    t_free(t);
}

TEST(small_batches_wait_for_each_other_and_large_ones_do_not)
{
    t_init(t, 5, 16384 * KIB);
    *sim_disk_timing(t->disk) =
        (struct sim_disk_timing){.write_ns = {5 * NS_PER_MS, 5 * NS_PER_MS}};
    t_start_ok(t);
    wal_set_small_in_flight(t->wal, 2);
    uint64_t batches = t_stats(t).batches;
    for (unsigned i = 0; i < 20; i++) {
        t_entry(t, 1, 1);
        sim_run_for(t->world, 100000);
        assert_int_equal(t_stats(t).in_flight, i < 2 ? i + 1 : 2);
    }
    t_entry(t, 1, 64); /* with what waited it is 328 KiB */
    sim_run_for(t->world, 100000);
    assert_int_equal(t_stats(t).in_flight, 3);
    t_entry(t, 1, 1);
    sim_run_for(t->world, 100000);
    assert_int_equal(t_stats(t).in_flight, 3);
    t_settle(t);
    assert_int_equal(t_stats(t).batches, batches + 4);
    t_restart(t, SIM_POWER);
    t_free(t);
}

TEST(a_full_batch_is_closed_at_once_and_queues)
{
    t_init(t, 4, 32768 * KIB);
    *sim_disk_timing(t->disk) =
        (struct sim_disk_timing){.write_ns = {50 * NS_PER_MS, 50 * NS_PER_MS}};
    t_start_ok(t);
    uint64_t batches = t_stats(t).batches;
    for (int i = 0; i < 11; i++)
        t_entry(t, 1, 256); /* one to a batch: two do not fit in 2 MiB with their descriptors */
    assert_int_equal(t_stats(t).in_flight, WAL_IN_FLIGHT_MAX);
    assert_int_equal(t_stats(t).batches, batches + 10);
    t_settle(t);
    assert_int_equal(t_stats(t).batches, batches + 11);
    for (int i = 0; i < 2500; i++) /* more than one batch may hold */
        t_entry_kind(t, 1, ENTRY_TRIM, 7, false, ++t->last[1], 1);
    t_settle(t);
    struct t_batch b[32];
    uint8_t *image = t_image(t);
    assert_int_equal(t_batches(t, image, 0, b, 32), 1 + 11 + 3);
    free(image);
    t_restart(t, SIM_POWER);
    t_free(t);
}

static uint64_t closed_by(uint64_t before)
{
    uint64_t n = t_stats(t).batches - before;
    t_settle(t);
    return n;
}

/* A front never grows beyond two pages: a batch that would need more is closed. */
TEST(fronts_are_bounded)
{
    t_init(t, 7, 4096 * KIB);
    *sim_disk_timing(t->disk) = (struct sim_disk_timing){.write_ns = {NS_PER_MS, NS_PER_MS}};
    t_start_ok(t);
    uint64_t b = t_stats(t).batches;
    for (unsigned g = 1; g <= WAL_FRONT_SUMMARIES_MAX; g++)
        t_promise(t, g, 5, g);
    t_promise(t, 1, 6, 1); /* A full front still takes the groups that it has. */
    assert_int_equal(t_stats(t).batches, b);
    t_promise(t, GROUPS_MAX, 5, 1);
    assert_int_equal(closed_by(b), 1);
    b = t_stats(t).batches;
    for (unsigned g = 1; g <= GROUPS_MAX; g++)
        t_drop(t, g);
    assert_int_equal(closed_by(b), GROUPS_MAX / (WAL_FRONT_MAX_BYTES / 24));
    b = t_stats(t).batches;
    for (unsigned g = 1; g <= 64; g++)
        t_group(t, g, 100 + g);
    assert_true(closed_by(b) >= 2);
    for (uint64_t s = 1; s <= 400; s++)
        t_entry_kind(t, 1, ENTRY_TRIM, 1, false, s, 1);
    uint32_t first = t->n - 400;
    t_settle(t);
    b = t_stats(t).batches;
    for (uint32_t i = 0; i < 400; i += 2) /* no two in a row: a run each */
        t_refill(t, first + i);
    assert_true(closed_by(b) >= 2);
    t_restart(t, SIM_POWER);
    t_free(t);
}

/* A checkpoint appends a COMMIT for each active group, even if wal_room() is 0. */
TEST(the_reserve_takes_a_commit_of_every_group)
{
    t_begin(t, 7, WAL_MIN_BYTES);
    uint64_t left = wal_left(t->wal);
    for (unsigned g = 1; g <= GROUPS_MAX; g++)
        t_slot(t, WAL_COMMIT, g, 1);
    t_settle(t);
    assert_true(left - wal_left(t->wal) <= wal_reserve(t->wal) / 4);
    t_restart(t, SIM_POWER);
    t_free(t);
}

TEST(room_counts_and_keeps_a_reserve)
{
    t_begin(t, 8, 2048 * KIB);
    uint64_t room = wal_room(t->wal);
    t_entry(t, 1, 3);
    assert_true(wal_room(t->wal) <= room - 3 * BLOCK_SIZE);
    while (wal_room(t->wal) > 0) {
        uint64_t before = wal_room(t->wal);
        t_entry(t, 1, 1 + (uint32_t)(sim_rand(t->world) % 10));
        uint64_t cost = entry_payload_bytes(
            &(struct entry){.kind = ENTRY_WRITE, .nblocks = t->rec[t->n - 1].blocks});
        assert_true(before - wal_room(t->wal) <= cost + WAL_ENTRY_OVERHEAD);
        if (sim_rand(t->world) % 3 == 0)
            t_settle(t);
    }
    /* The reserve (1/4 of so small a ring) takes everything else, among it the START batches of
     * many restarts. */
    for (int i = 0; i < 10; i++) {
        t_promise(t, 1, 10 + (uint64_t)i, 1);
        t_slot(t, WAL_COMMIT, 1, 1);
        t_refill(t, t->first);
        t_settle(t);
        t_restart(t, SIM_POWER);
        assert_int_equal(wal_room(t->wal), 0);
    }
    uint32_t cut = t_cut_position(t);
    t_settle(t);
    t_trim(t, cut);
    assert_true(wal_room(t->wal) > t->wal_bytes / 2);
    t_restart(t, SIM_POWER);
    assert_int_equal(t->n_got, 0);
    t_free(t);
}

/* ---- reading again ---- */

struct answer {
    int err;
    unsigned n;
};

static void count_answer(void *user, struct entry *e, int err)
{
    struct answer *a = user;
    a->n++;
    a->err = err;
    entry_unref(e);
}

static int read_now(struct wal_place place)
{
    struct answer a = {0};
    wal_read_entry(t->wal, place, count_answer, &a);
    sim_run_for(t->world, NS_PER_S);
    assert_int_equal(a.n, 1);
    return a.err;
}

TEST(a_read_detects_damage_and_trimmed_entries)
{
    t_begin(t, 12, 1024 * KIB);
    for (int i = 0; i < 6; i++)
        t_persist(t, 2);
    struct wal_place p = t->rec[0].place;
    assert_int_equal(read_now(p), 0);
    assert_int_equal(read_now((struct wal_place){p.desc_lsn + 8, p.payload_lsn}), -EBADMSG);
    assert_int_equal(read_now((struct wal_place){p.desc_lsn, p.payload_lsn + BLOCK_SIZE}),
                     -EBADMSG);
    assert_int_equal(read_now((struct wal_place){p.desc_lsn, t->rec[1].place.payload_lsn}),
                     -EBADMSG);
    sim_disk_flip(t->disk, p.payload_lsn + BLOCK_SIZE + 77, 3);
    assert_int_equal(read_now(p), -EBADMSG);
    assert_int_equal(read_now(t->rec[1].place), 0);
    sim_disk_flip(t->disk, t->rec[1].place.desc_lsn + 2000,
                  3); /* not the record itself: but its descriptors' CRC says so */
    assert_int_equal(read_now(t->rec[1].place), -EBADMSG);
    sim_disk_spoil(t->disk, t->rec[2].place.payload_lsn, BLOCK_SIZE);
    assert_true(io_is_medium_error(read_now(t->rec[2].place)));

    uint32_t cut = t_cut_position(t);
    struct answer under_way = {0};
    wal_read_entry(t->wal, t->rec[4].place, count_answer, &under_way);
    t_trim(t, cut); /* while it is being read */
    sim_run_for(t->world, NS_PER_S);
    assert_int_equal(under_way.n, 1);
    assert_int_equal(under_way.err, -ESTALE);
    assert_int_equal(read_now(t->rec[4].place), -ESTALE);
    t_free(t);
}

TEST(reading_fails_when_memory_is_short)
{
    t_begin(t, 13, 1024 * KIB);
    t_persist(t, 4);
    struct buf *hog[1024];
    unsigned n = 0;
    while (n < 1024 && (hog[n] = buf_alloc(t->r->arena, 2u << 20)))
        n++;
    while (n < 1024 && (hog[n] = buf_alloc(t->r->arena, 256)))
        n++;
    if (n < 1024)
        assert_int_equal(read_now(t->rec[0].place), -ENOMEM);
    while (n > 0)
        buf_unref(hog[--n]);
    assert_int_equal(read_now(t->rec[0].place), 0);
    t_free(t);
}

/* The simulated disk asserts that no write overlaps a read: a slow reader makes the ring wait. */
TEST(writes_wait_for_slow_readers)
{
    t_begin(t, 14, 512 * KIB);
    sim_disk_timing(t->disk)->read_ns = (struct sim_range){500 * NS_PER_MS, 500 * NS_PER_MS};
    t_persist(t, 8);
    struct answer a = {0};
    wal_read_entry(t->wal, t->rec[0].place, count_answer, &a);
    t_iteration(t);
    for (int i = 0; i < 400 && t_stats(t).head_lsn < 3 * t->wal_bytes / 2; i++) {
        t_entry(t, 1, 4);
        if (wal_room(t->wal) < 20 * BLOCK_SIZE && a.n == 0) {
            uint32_t cut = t_cut_position(t);
            sim_run_for(t->world, 20 * NS_PER_MS);
            if (t->durable == t->n)
                t_trim(t, cut);
        } else if (wal_room(t->wal) < 20 * BLOCK_SIZE) {
            uint32_t cut = t_cut_position(t);
            t_settle(t);
            t_trim(t, cut);
        }
    }
    t_settle(t);
    assert_int_equal(a.n, 1);
    assert_int_equal(a.err, -ESTALE);
    assert_true(t_stats(t).head_lsn > t->wal_bytes);
    t_free(t);
}

/* ---- errors ---- */

TEST(a_write_error_is_reported_once_and_stops_the_wal)
{
    for (uint32_t nth = 0; nth < 4; nth++) {
        t_init(t, 15, 1024 * KIB);
        sim_config(t->world)->iteration_ns = (struct sim_range){1, 1};
        t_start_ok(t);
        t_persist(t, 1);
        uint64_t durable = t->durable;
        sim_disk_fail(t->disk, SIM_WRITE, nth, UINT32_MAX, EIO);
        for (int i = 0; i < 4; i++) {
            t_entry(t, 1, 1);
            t_iteration(t);
        }
        sim_run_for(t->world, NS_PER_S);
        assert_int_equal(t->errors, 1);
        assert_true(t->durable <= durable + nth);
        t_promise(t, 1, 100, 1); /* ignored */
        assert_int_equal(wal_room(t->wal), 0);
        sim_run_for(t->world, NS_PER_S);
        assert_int_equal(t->errors, 1);
        sim_disk_fail(t->disk, SIM_WRITE, 0, 0, EIO);
        t_restart(t, SIM_KILL);
        t_free(t);
    }
}

TEST(errors_in_recovery_are_explained)
{
    static const struct {
        enum sim_io kind;
        const char *says;
    } fault[] = {{SIM_READ, "reading the WAL"},
                 {SIM_FLUSH, "cannot flush the WAL"},
                 {SIM_WRITE, "START batch"}};
    for (unsigned i = 0; i < 3; i++) {
        t_begin(t, 16, 1024 * KIB);
        t_persist(t, 1);
        t_crash(t, SIM_KILL);
        sim_disk_fail(t->disk, fault[i].kind, 0, UINT32_MAX, EIO);
        assert_int_equal(t_start(t), -EIO);
        assert_non_null(strstr(t->why, fault[i].says));
        assert_int_equal(t->errors, 0);
        t_crash(t, SIM_KILL);
        sim_disk_fail(t->disk, fault[i].kind, 0, 0, EIO);
        t_start_ok(t);
        t_free(t);
    }
}
