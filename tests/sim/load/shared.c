/* SPDX-License-Identifier: Apache-2.0 */
/* The scene in which large local reads arrive in shared buffers, while their places on the disk
 * change and the local replica fails (docs/internals/reads.md#shared-buffers).
 *
 * All blocks have the same checksum, so only the clients can notice old or foreign data. */
#include "replica/shard/shard.h"
#include "tests/sim/load/load.h"

#define VOLUMES 3u
#define ROUNDS 6u
/* It is longer than the replica keeps the memory of an idle slot. */
#define STALL_NS (12 * NS_PER_S)
#define BUSY_NS (30 * NS_PER_MS)
#define SHARED_MIN_PERCENT 90u
#define PIECE_BYTES (256 * KIB)

static struct sim_disk *local_extent(struct load *l)
{
    return sim_dir_find(l->disk[0].dirs.top, "extents/00000");
}

static void start_work(struct load *l)
{
    /* The first volume's replies exceed its socket, so the front end must keep some of them. */
    load_run_pattern(l->volume, (struct load_pattern){MIB / 2, 8, .read_percent = 100});
    for (struct load_volume *v = l->volume + 1; v < l->volume + VOLUMES; v++)
        load_run_pattern(v, (struct load_pattern){.bytes = load_draw(l, 8, 96) * BLOCK_SIZE,
                                                  .depth = load_draw(l, 1, 4),
                                                  .read_percent = 60,
                                                  .trim_percent = 10,
                                                  .places = 2});
}

/* ---- faults ---- */

static void hang_disk(struct load *l)
{
    sim_disk_timing(local_extent(l))->read_ns = (struct sim_range){NS_PER_MS, 3 * NS_PER_S};
    load_wait(l, BUSY_NS);
    sim_disk_timing(local_extent(l))->read_ns = sim_config(l->world)->read_ns;
}

static void restart_replica(struct load *l)
{
    load_kill_disk(&l->disk[0]);
    load_wait(l, BUSY_NS);
    load_start_disk(&l->disk[0]);
    load_await_pending(l);
}

static void pause_replica(struct load *l)
{
    sim_pause(l->disk[0].process);
    load_wait(l, BUSY_NS);
    sim_resume(l->disk[0].process);
}

/* Flips a bit in some blocks of the clients. The map's pages stay intact. */
static void damage_blocks(struct load *l)
{
    struct sim_disk *extent = local_extent(l);
    for (uint64_t off = 0; off < sim_disk_size(extent); off += BLOCK_SIZE) {
        const uint8_t *page = sim_disk_page(extent, off, false);
        bool is_data = page && memcmp(page + 64, l->payload + 64, 64) == 0;
        if (is_data && load_draw(l, 0, 99) == 0)
            sim_disk_flip(extent, off + 1000, 1);
    }
}

static void do_nothing(struct load *l)
{
}

/* ---- the scene ---- */

/* The first client stops reading its replies, while the others go on through a fault. */
static void play_round(struct load *l)
{
    static void (*const faults[])(struct load *) = {do_nothing, hang_disk, restart_replica,
                                                    pause_replica, damage_blocks};
    struct conn *stalled = l->volume->nbd.conn;
    start_work(l);
    load_wait(l, load_draw(l, 1, BUSY_NS));

    conn_recv_pause(stalled, true);
    load_wait(l, BUSY_NS);
    faults[load_draw(l, 0, ARRAY_LEN(faults) - 1)](l);
    load_wait(l, BUSY_NS);

    /* In the quiet time, checkpoints free places, and the replica gives up idle memory. */
    for_each_volume(v, l)
        v->is_stopping = true;
    load_wait(l, STALL_NS);
    if (l->result->failed)
        return;

    conn_recv_pause(stalled, false);
    load_drain(l);
}

static void expect_shared(struct load *l, const char *when)
{
    struct replica *r = l->disk[0].shards.replica[0];
    uint64_t large = r->stats.large_local_reads, shared = r->stats.shared_reads;
    load_run_pattern(l->volume, (struct load_pattern){MIB, 1, .read_percent = 100, .places = 4});
    if (!LOAD_AWAIT(l, r->stats.large_local_reads >= large + 40, WAIT_MAX_NS))
        load_fail(l, "%s, the local replica gets too few reads", when);
    load_drain(l);

    large = r->stats.large_local_reads - large;
    shared = r->stats.shared_reads - shared;
    (100 * shared > SHARED_MIN_PERCENT * large ? load_print : load_fail)(
        l, "%s, %u of %u large local reads are shared", when, (unsigned)shared, (unsigned)large);

    load_wait(l, STALL_NS);
    if (r->reactor->shared_bytes > 0)
        load_fail(l, "%s, the idle replica keeps shared memory", when);
}

void load_play_shared(struct load *l)
{
    sim_config(l->world)->drive = sim_drive_draw(l->world, SIM_NVME);
    l->has_equal_checksums = true;
    load_start_beside_disk(l);

    for (unsigned i = 0; i < VOLUMES; i++)
        load_add_volume(l, 0, DISKS(0, 1, 2));
    load_connect_from(l->volume);
    for_each_volume(v, l)
        load_run_pattern(v, (struct load_pattern){MIB, 4, .once = true});
    load_drain(l);
    load_settle(l);
    expect_shared(l, "at first");

    for (unsigned i = 0; i < ROUNDS && !l->result->failed; i++)
        play_round(l);
    if (!l->result->failed)
        expect_shared(l, "after the faults");
}

/* ---- a coded volume ---- */

static uint64_t count_replica_reads(const struct load *l)
{
    uint64_t n = 0;
    for (unsigned i = 0; i < ERASURE_MEMBERS; i++)
        n += l->disk[i].shards.replica[0]->stats.reads;
    return n;
}

/* One fragment of each read comes in a shared buffer, and the other one through a socket. If the
 * two described their holes differently, the front end would take them for damaged. */
void load_play_shared_coded(struct load *l)
{
    struct load_pattern pattern = {PIECE_BYTES, 1, .places = 32, .once = true};
    sim_config(l->world)->drive = sim_drive_draw(l->world, SIM_NVME);
    l->is_coded = true;
    load_start_beside_disk(l);
    load_connect_from(load_add_volume(l, 0, DISKS(0, 1, 2)));

    load_run_pattern(l->volume, pattern);
    load_drain(l);
    pattern.trim_percent = 100;
    load_run_pattern(l->volume, pattern);
    load_drain(l);
    load_settle(l);

    uint64_t before = count_replica_reads(l);
    pattern.trim_percent = 0;
    pattern.read_percent = 100;
    load_run_pattern(l->volume, pattern);
    load_drain(l);

    /* A read needs two answers. A few reads may also be hedged. */
    unsigned n_asked = (unsigned)(count_replica_reads(l) - before);
    unsigned n_shared = (unsigned)l->disk[0].shards.replica[0]->stats.shared_reads;
    bool is_right = n_asked <= 5 * pattern.places / 2 && n_shared >= pattern.places / 2;
    (is_right ? load_print : load_fail)(l, "%u reads with holes need %u answers, and %u are shared",
                                        pattern.places, n_asked, n_shared);
}
