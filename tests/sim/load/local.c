/* SPDX-License-Identifier: Apache-2.0 */
/* The scenes in which the first front end shares a machine with the first disk. */
#include "nbdserver/volume/read/engine.h"
#include "replica/shard/shard.h"
#include "tests/sim/load/load.h"

#define MOSTLY_PERCENT 90u
/* One of three disks would have 33 %. Reads do not spread for a gain of less than a fifth. */
#define RATE_KEPT_PERCENT 75u
#define SHALLOW_VOLUMES 16u
#define HANG_NS (3 * NS_PER_S)

struct reading {
    uint64_t per_s, longest_ns;
    unsigned local_percent;
};

static void start_machines(struct load *l)
{
    l->n_frontends = 2;
    load_start_beside_disk(l);
}

/* Returns the first of n volumes. Their data is in the extent files, so reads need the drives. */
static struct load_volume *add_filled(struct load *l, unsigned frontend, unsigned n, uint32_t mib)
{
    struct load_volume *first = &l->volume[l->n_volumes];
    for (unsigned i = 0; i < n; i++)
        load_add_volume(l, frontend, DISKS(0, 1, 2));
    load_connect_from(first);
    for (unsigned i = 0; i < n; i++)
        load_run_pattern(first + i, (struct load_pattern){MIB, mib, .once = true});
    load_drain(l);
    load_settle(l);
    return first;
}

static void start_readers(struct load_volume *first, unsigned n, uint32_t bytes, uint32_t depth)
{
    load_drain(first->load);
    for (unsigned i = 0; i < n; i++)
        load_run_pattern(first + i, (struct load_pattern){bytes, depth, .read_percent = 100});
}

static struct load_tally sum_tallies(const struct load *l)
{
    struct load_tally sum = {0};
    for_each_volume(v, l) {
        sum.requests += v->tally.requests;
        sum.latency_max_ns = max_u64(sum.latency_max_ns, v->tally.latency_max_ns);
    }
    return sum;
}

static uint64_t count_reads(const struct load *l, unsigned n_disks)
{
    uint64_t n = 0;
    for (unsigned i = 0; i < n_disks; i++)
        n += l->disk[i].shards.replica[0]->stats.reads;
    return n;
}

static struct reading observe(struct load *l, uint64_t min_ns)
{
    uint64_t local = count_reads(l, 1), all = count_reads(l, l->n_disks);
    load_reset_tallies(l);
    load_wait(l, min_ns);
    if (!LOAD_AWAIT(l, sum_tallies(l).requests >= 300, WAIT_MAX_NS) || l->result->failed) {
        load_fail(l, "the reads do not proceed");
        return (struct reading){.per_s = 1};
    }
    return (struct reading){
        .per_s = sum_tallies(l).requests * NS_PER_S / (sim_now(l->world) - l->tallies_began_ns),
        .longest_ns = sum_tallies(l).latency_max_ns,
        .local_percent =
            (unsigned)(100 * (count_reads(l, 1) - local) / (count_reads(l, l->n_disks) - all))};
}

static struct reading observe_steady(struct load *l)
{
    observe(l, 600 * NS_PER_MS);
    return observe(l, 800 * NS_PER_MS);
}

static void expect_local(struct load *l, bool is_local, const char *when)
{
    unsigned percent = observe_steady(l).local_percent;
    ((is_local ? percent : 100 - percent) >= MOSTLY_PERCENT ? load_print : load_fail)(
        l, "%s, %u %% of the reads are local", when, percent);
}

static struct sim_range *local_read_ns(struct load *l)
{
    return &sim_disk_timing(sim_dir_find(l->disk[0].dirs.top, "extents/00000"))->read_ns;
}

/* The next n volumes are on the second front end, which spreads its reads over the three disks. */
static void compare_rates(struct load_volume *near, unsigned n, uint32_t bytes, uint32_t depth)
{
    struct load *l = near->load;
    start_readers(near + n, n, bytes, depth);
    struct reading without = observe_steady(l);
    start_readers(near, n, bytes, depth);
    struct reading with = observe_steady(l);
    unsigned percent = (unsigned)(100 * with.per_s / without.per_s);
    (percent >= RATE_KEPT_PERCENT ? load_print
                                  : load_fail)(l,
                                               "%u volumes that read %u KiB at depth %u have %u %% "
                                               "of the rate without a local copy; %u %% are local",
                                               n, bytes >> 10, depth, percent, with.local_percent);
}

void load_play_local(struct load *l)
{
    uint32_t bytes = l->variant % 2 ? 256 * KIB : 16 * KIB;
    /* Every request seeks. Otherwise the rate would depend on the order in which the lanes start.
     */
    struct sim_drive *drive = &sim_config(l->world)->drive;
    drive->request_ns += drive->seek_ns;
    drive->seek_ns = 0;
    start_machines(l);
    struct load_volume *deep = add_filled(l, 0, 1, 8);
    add_filled(l, 1, 1, 8);
    /* These share a disk without knowing each other's queues. */
    struct load_volume *shallow = add_filled(l, 0, SHALLOW_VOLUMES, 1);
    add_filled(l, 1, SHALLOW_VOLUMES, 1);
    compare_rates(deep, 1, bytes, 8);
    compare_rates(deep, 1, bytes, 32);
    compare_rates(shallow, SHALLOW_VOLUMES, bytes, 1);

    start_readers(deep, 1, bytes, 1);
    expect_local(l, true, "at depth 1");
    uint64_t slow_ns = 5 * NS_PER_S / observe(l, 0).per_s;
    *local_read_ns(l) = (struct sim_range){slow_ns, slow_ns};
    expect_local(l, false, "while the local disk is slow");
    *local_read_ns(l) = sim_config(l->world)->read_ns;
    expect_local(l, true, "afterwards");

    for (unsigned i = 0; i < l->n_disks; i++)
        *sim_dir_drive(l->disk[i].dirs.top) = (struct sim_drive){0};
    start_readers(deep, 1, bytes, 32);
    expect_local(l, true, "while the front end is the bottleneck");
}

/* The hedge delay follows the usual latency. After it, the remote disks get all reads at once, and
 * need more CPU time for them. */
static void expect_hedges(struct load *l, uint64_t usual_ns)
{
    *local_read_ns(l) = (struct sim_range){HANG_NS, HANG_NS};
    uint64_t longest_ns = observe(l, 200 * NS_PER_MS).longest_ns;
    *local_read_ns(l) = sim_config(l->world)->read_ns;
    uint64_t hedge_ns = min_u64(max_u64(6 * usual_ns, READ_HEDGE_MIN_NS), READ_HEDGE_ALWAYS_NS);
    (longest_ns <= usual_ns + hedge_ns + READ_TIMER_GRAIN_NS + 2 * usual_ns
         ? load_print
         : load_fail)(l, "reads take up to %.1f ms, and up to %.1f ms when the local disk hangs",
                      (double)usual_ns / 1e6, (double)longest_ns / 1e6);
}

void load_play_local_hang(struct load *l)
{
    static const struct load_pattern patterns[] = {
        {.bytes = 4 * KIB, .depth = 1},    {.bytes = 4 * KIB, .depth = 200},
        {.bytes = 64 * KIB, .depth = 128}, {.bytes = 128 * KIB, .depth = 128},
        {.bytes = MIB, .depth = 1},        {.bytes = MIB, .depth = 16}};
    struct load_pattern p = patterns[l->variant % ARRAY_LEN(patterns)];
    sim_config(l->world)->drive = sim_drive_draw(l->world, SIM_NVME);
    /* A slower drive would limit large reads, and those would rightly spread to the other disks. */
    sim_config(l->world)->drive.bytes_per_s = UINT64_C(3000) * MIB;
    start_machines(l);
    start_readers(add_filled(l, 0, 1, 16), 1, p.bytes, p.depth);
    expect_local(l, true, "at first");
    expect_hedges(l, observe(l, 0).longest_ns);
    load_drain(l);
    load_wait(l, 3 * HANG_NS);
    start_readers(l->volume, 1, p.bytes, p.depth);
    expect_local(l, true, "after the hang");
}
