/* SPDX-License-Identifier: Apache-2.0 */
/* The scenes without faults, in which volumes compete for a network, a drive or a CPU. */
#include "tests/sim/load/load.h"

#define ALL_DISKS DISKS(0, 1, 2)
#define SHARE_TOLERANCE_PERCENT 25u
/* An idle store has made a checkpoint after two of its periods of 5 s. */
#define IDLE_CHECKPOINT_NS (12 * NS_PER_S)
/* Beside each other, a writer and a stream must keep this much of their rates. */
#define WRITER_KEEPS_PERCENT 5u
#define STREAM_KEEPS_PERCENT 40u
/* A small request overtakes the queued blocks of a stream, so it has at most this much of the
 * stream's latency. */
#define LIGHT_WAITS_PERCENT 33u

/* A phase ends after an amount of work, so that a fast cluster takes no more real time than a slow
 * one. --fault-ms gives it a fixed length instead. */
static void run_phase(struct load *l, uint64_t cost_bytes)
{
    load_reset_tallies(l);
    if (l->options->fault_ns)
        load_wait(l, l->options->fault_ns);
    else if (!LOAD_AWAIT(l, l->cost_bytes >= cost_bytes, 2 * WAIT_MAX_NS))
        load_fail(l, "the volumes have nearly stopped");
}

static uint64_t per_second(const struct load *l, uint64_t amount)
{
    return amount * 1000 / max_u64((sim_now(l->world) - l->tallies_began_ns) / NS_PER_MS, 1);
}

/* Prints the volume's figures, and returns its cost per second. */
static uint64_t report(const struct load_volume *v, const char *when)
{
    const struct load_tally *t = &v->tally;
    uint64_t rate = per_second(v->load, t->cost_bytes);
    load_print(v->load,
               "%-8s %s on %s, %4u KiB at depth %3u: %6u requests/s, cost %6.1f MiB/s, latency "
               "%.2f ms, at most %.2f ms",
               when, v->name, v->frontend->node.name, v->pattern.bytes / 1024, v->pattern.depth,
               (unsigned)per_second(v->load, t->requests), (double)rate / MIB,
               (double)t->latency_sum_ns / 1e6 / (double)max_u64(t->requests, 1),
               (double)t->latency_max_ns / 1e6);
    return rate;
}

static unsigned percent(uint64_t part, uint64_t whole)
{
    return (unsigned)(100 * part / max_u64(whole, 1));
}

static void add_volumes(struct load *l, unsigned n, uint32_t disks)
{
    for (unsigned i = 0; i < n; i++)
        load_add_volume(l, i, disks);
    load_connect_from(l->volume);
    load_watch(l, disks);
}

void load_play_saturated(struct load *l)
{
    static const char *const limits[] = {"the front end sends", "the disks receive",
                                         "the front end receives"};
    unsigned limit = (unsigned)(l->variant / SIM_DRIVE_KINDS % ARRAY_LEN(limits));
    unsigned mbit = load_draw(l, 30, 100), n_streams = load_draw(l, 1, 3);
    struct sim_port slow = {mbit * UINT64_C(125000), load_draw(l, 5, 50) * NS_PER_MS};
    struct load_pattern stream = {.bytes = MIB, .depth = 32 / n_streams, .once = true};
    sim_config(l->world)->chunk_max = 16 * KIB;
    l->n_shards = load_draw(l, 1, 2);
    l->n_frontends = limit == 1 ? 2 : 1;
    load_start(l);
    add_volumes(l, n_streams + load_draw(l, 1, 20), ALL_DISKS);
    for (unsigned i = 0; limit == 2 && i < n_streams; i++)
        load_run_pattern(&l->volume[i], stream);
    load_drain(l);

    load_print(l, "%s at most %u Mbit/s", limits[limit], mbit);
    if (limit != 1)
        *sim_port(l->world, l->frontend[0].node.host, limit == 0 ? SIM_OUT : SIM_IN) = slow;
    for (unsigned i = 0; limit == 1 && i < l->n_disks; i++)
        *sim_port(l->world, l->disk[i].node.host, SIM_IN) = slow;
    stream.once = false;
    stream.read_percent = limit == 2 ? 100 : 0;
    for (unsigned i = 0; i < l->n_volumes; i++)
        load_run_pattern(&l->volume[i], i < n_streams ? stream : PATTERN_LIGHT(NS_PER_S));
    run_phase(l, 48 * MIB);
    for (unsigned i = 0; i <= n_streams; i++)
        report(&l->volume[i], "together");
    for (const struct load_volume *v = &l->volume[n_streams]; v < l->volume + l->n_volumes; v++) {
        unsigned wait = percent(v->tally.latency_max_ns, l->volume[0].tally.latency_max_ns);
        if (wait > LIGHT_WAITS_PERCENT)
            load_fail(l, "a small request of %s takes %u %% of a stream's latency", v->name, wait);
    }
}

/* Each pattern has at least 5 MiB of cost in flight, so that it always has requests waiting. */
static void compare_shares(struct load *l, uint32_t disks, uint32_t read_percent)
{
    static const struct load_pattern patterns[] = {{.bytes = MIB, .depth = 24},
                                                   {.bytes = 4 * KIB, .depth = 256},
                                                   {.bytes = 256 * KIB, .depth = 24},
                                                   {.bytes = 64 * KIB, .depth = 96}};
    struct sim_drive *drive = &sim_config(l->world)->drive;
    l->n_frontends = 1 + (unsigned)(l->variant / SIM_DRIVE_KINDS % 3);
    /* Different front ends share only the drives, so those must be the bottleneck. */
    if (l->n_frontends > 1)
        drive->bytes_per_s = min_u64(drive->bytes_per_s, 150 * MIB);
    load_start(l);
    add_volumes(l, load_draw(l, 3, ARRAY_LEN(patterns)), disks);
    if (read_percent) {
        for_each_volume(v, l)
            load_run_pattern(
                v, (struct load_pattern){MIB, .depth = v == l->volume ? 24 : 6, .once = true});
        load_drain(l);
        load_wait(l, IDLE_CHECKPOINT_NS); /* After a checkpoint, all reads need the drive. */
    }
    for (unsigned i = 0; i < l->n_volumes; i++) {
        struct load_pattern pattern = patterns[i];
        pattern.read_percent = read_percent;
        load_run_pattern(&l->volume[i], pattern);
    }
    run_phase(l, 80 * MIB);
    run_phase(l, 128 * MIB);
    for_each_volume(v, l)
        report(v, "together");
    for_each_volume(v, l) {
        unsigned share = percent(v->tally.cost_bytes, l->cost_bytes / l->n_volumes);
        if (share < 100 - SHARE_TOLERANCE_PERCENT || share > 100 + SHARE_TOLERANCE_PERCENT)
            load_fail(l, "%s gets %u %% of an equal share with %u KiB at depth %u", v->name, share,
                      v->pattern.bytes / 1024, v->pattern.depth);
    }
}

void load_play_shares(struct load *l)
{
    compare_shares(l, ALL_DISKS, 0);
}

/* With a single replica, all volumes read from the same shard. */
void load_play_read_shares(struct load *l)
{
    l->n_disks = 1;
    compare_shares(l, 1, 100);
}

void load_play_neighbor(struct load *l)
{
    struct load_volume *writer = &l->volume[0], *stream = &l->volume[1];
    l->n_frontends = 1 + (unsigned)(l->variant / SIM_DRIVE_KINDS % 2);
    load_start(l);
    add_volumes(l, 2, ALL_DISKS);
    load_run_pattern(writer, PATTERN_WRITER);
    run_phase(l, 4 * MIB);
    uint64_t writer_alone = report(writer, "alone");
    load_drain(l);
    load_wait(l, 2 * NS_PER_S);
    load_run_pattern(stream, PATTERN_STREAM);
    run_phase(l, 16 * MIB);
    run_phase(l, 64 * MIB);
    uint64_t stream_alone = report(stream, "alone");
    load_run_pattern(writer, PATTERN_WRITER);
    run_phase(l, 80 * MIB);
    run_phase(l, 64 * MIB);
    unsigned writer_keeps = percent(report(writer, "together"), writer_alone);
    unsigned stream_keeps = percent(report(stream, "together"), stream_alone);
    bool is_fair = writer_keeps >= WRITER_KEEPS_PERCENT && stream_keeps >= STREAM_KEEPS_PERCENT;
    (is_fair ? load_print : load_fail)(
        l, "the writer keeps %u %% of its rate, and the stream %u %%", writer_keeps, stream_keeps);
}

/* Returns the number of connections. Each two volumes cover the threads of one front end. */
static unsigned grow_to(struct load *l, unsigned n_volumes)
{
    struct load_volume *first = &l->volume[l->n_volumes];
    while (l->n_volumes < n_volumes)
        load_add_volume(l, l->n_volumes / 2, ALL_DISKS);
    load_connect_from(first);
    load_watch(l, ALL_DISKS);
    return load_count_connections(l);
}

void load_play_connections(struct load *l)
{
    bool is_single = l->variant / SIM_DRIVE_KINDS % 2 == 0;
    l->n_frontends = is_single ? 1 : load_draw(l, 2, LOAD_FRONTENDS_MAX);
    l->n_threads = is_single ? 1 : load_draw(l, 1, 2);
    l->n_shards = is_single ? 1 : load_draw(l, 1, 2);
    load_start(l);
    unsigned n_few = 2 * l->n_frontends, with_few = grow_to(l, n_few);
    load_run_pattern(l->volume, (struct load_pattern){.bytes = BLOCK_SIZE, .depth = 64});
    run_phase(l, 64 * MIB);
    uint64_t alone = report(l->volume, "alone");
    load_drain(l);
    unsigned with_many = grow_to(l, load_draw(l, 64, 200));
    for (unsigned i = 0; i < 64; i++)
        load_run_pattern(&l->volume[i], PATTERN_WRITER);
    run_phase(l, 64 * MIB);
    load_print(l, "64 volumes at depth 1 reach %u %% of that rate",
               percent(per_second(l, l->cost_bytes), alone));
    (with_many == with_few ? load_print
                           : load_fail)(l, "%u volumes have %u connections, and %u volumes have %u",
                                        n_few, with_few, l->n_volumes, with_many);
}
