/* SPDX-License-Identifier: Apache-2.0 */
/* The scenes in which one member of a coded volume is slow or hangs. */
#include "nbdserver/volume/volume_internal.h"
#include "tests/sim/load/load.h"

#define IMPORT_MIB 256u
#define HANG_NS (3 * NS_PER_S)
#define PAUSE_MAX_NS (100 * NS_PER_MS)

static struct load_volume *start_coded(struct load *l)
{
    l->is_coded = true;
    load_start(l);
    load_connect_from(load_add_volume(l, 0, DISKS(0, 1, 2)));
    return l->volume;
}

static bool all_stream(const struct load_volume *v)
{
    const struct proposer *p = load_find_open(v)->lead->proposer;
    unsigned n = 0;
    for (uint32_t i = 0; i < p->params.n_replicas; i++)
        n += p->replica[i].stream == STREAM_OPEN;
    return n == ERASURE_MEMBERS;
}

/* E6: the other two members would keep temporary fragments for a voter that is cut off. */
void load_play_coded_slow(struct load *l)
{
    struct load_volume *v = start_coded(l);
    struct sim_drive *slow = sim_dir_drive(l->disk[load_draw(l, 0, 2)].dirs.top);
    slow->bytes_per_s = min_u64(slow->bytes_per_s, 200 * MIB) / 2;
    load_watch(l, DISKS(0, 1, 2));
    load_reset_tallies(l);
    load_run_pattern(v, PATTERN_STREAM);
    if (!LOAD_AWAIT(l, v->tally.requests >= IMPORT_MIB || !all_stream(v), WAIT_MAX_NS) ||
        !all_stream(v))
        load_fail(l, "after %u MiB, the writes stop or the slow voter is cut off",
                  (unsigned)v->tally.requests);
    load_print(l, "writes take up to %.1f ms", (double)v->tally.latency_max_ns / 1e6);
    load_drain(l);
}

static struct load_tally observe(struct load_volume *v)
{
    load_reset_tallies(v->load);
    load_wait(v->load, 2 * PAUSE_MAX_NS);
    return v->tally;
}

/* E9: half of all reads have the hung member as their owner, which no budget of hedges covers. */
void load_play_coded_hang(struct load *l)
{
    static const struct load_pattern patterns[] = {{4 * KIB, 1, .read_percent = 100},
                                                   {4 * KIB, 32, .read_percent = 100},
                                                   {MIB, 4, .read_percent = 100}};
    sim_config(l->world)->drive = sim_drive_draw(l->world, SIM_NVME);
    struct load_volume *v = start_coded(l);
    load_run_pattern(v, (struct load_pattern){MIB, 4, .once = true});
    load_drain(l);
    load_settle(l);
    load_run_pattern(v, patterns[l->variant % ARRAY_LEN(patterns)]);
    uint64_t usual = max_u64(observe(v).requests, 1);
    struct sim_disk *hung = sim_dir_find(l->disk[l->variant % 2].dirs.top, "extents/00000");
    sim_disk_timing(hung)->read_ns = (struct sim_range){HANG_NS, HANG_NS};
    unsigned percent = (unsigned)(100 * observe(v).requests / usual);
    load_drain(l);
    sim_disk_timing(hung)->read_ns = sim_config(l->world)->read_ns;
    (percent >= 40 && v->tally.latency_max_ns <= PAUSE_MAX_NS ? load_print : load_fail)(
        l, "beside a hung member, reads keep %u %% of their rate and take up to %.1f ms", percent,
        (double)v->tally.latency_max_ns / 1e6);
}
