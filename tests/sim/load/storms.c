/* SPDX-License-Identifier: Apache-2.0 */
/* The scenes in which daemons that are short of CPU pause. Their peers then connect again, and the
 * load that was served before must be served again. */
#include "tests/sim/load/load.h"

#define THINK_NS (2 * NS_PER_S)
#define SERVED_NS (10 * NS_PER_S)

static void start_light_load(struct load *l, unsigned n_volumes)
{
    l->wal_bytes = 64 * MIB;
    load_start(l);
    for (unsigned i = 0; i < n_volumes; i++)
        load_add_volume(l, i, DISKS(0, 1, 2));
    load_connect_from(l->volume);
    struct load_pattern pattern = PATTERN_LIGHT(THINK_NS);
    if (sim_config(l->world)->drive.seek_ns) /* So many reads would overload a hard disk. */
        pattern.read_percent = 5;
    for_each_volume(v, l)
        load_run_pattern(v, pattern);
}

static void pause_processes(struct load *l, struct sim_reactor *const *process, unsigned n,
                            uint64_t ns)
{
    for (unsigned i = 0; i < n; i++)
        sim_pause(process[i]);
    load_wait(l, ns);
    for (unsigned i = 0; i < n; i++)
        sim_resume(process[i]);
}

static void pause_under_quota(struct load *l, struct sim_reactor *const *process, unsigned n,
                              uint32_t permille, uint32_t ms)
{
    load_print(l, "%u volumes; %u daemons get %.1f %% of a core, and will pause for %u ms",
               l->n_volumes, n, permille / 10.0, ms);
    for (unsigned i = 0; i < n; i++)
        sim_cpu(process[i])->quota_permille = permille;
    load_expect_served(l, SERVED_NS, "before the pause");
    pause_processes(l, process, n, ms * NS_PER_MS);
    load_expect_served(l, WAIT_MAX_NS, "after the pause");
    load_expect_served(l, SERVED_NS, "after the recovery");
}

void load_play_pause(struct load *l)
{
    l->n_frontends = load_draw(l, 1, 3);
    l->n_threads = load_draw(l, 1, 2);
    l->n_shards = load_draw(l, 1, 2);
    start_light_load(l, load_draw(l, 20, 200));
    struct sim_reactor *process[] = {l->disk[0].process, l->disk[1].process, l->disk[2].process,
                                     l->frontend[0].process};
    unsigned first = load_draw(l, 0, 3), n = load_draw(l, 1, 4 - first);
    /* A front end sends each message three times. */
    uint32_t permille = load_draw(l, 20, 100) * (first + n == 4 ? 3 : 1);
    pause_under_quota(l, process + first, n, permille, load_draw(l, 500, 30000));
}

void load_play_storm(struct load *l)
{
    l->n_frontends = 3;
    start_light_load(l, LOAD_VOLUMES_MAX);
    struct sim_reactor *process[] = {l->disk[1].process, l->disk[2].process};
    pause_under_quota(l, process, 2, load_draw(l, 40, 60), 20000);
}

static unsigned count_peer_connections(struct load *l)
{
    unsigned n = 0;
    for (const struct load_disk *a = l->disk; a < l->disk + l->n_disks; a++)
        for (const struct load_disk *b = l->disk; b < l->disk + l->n_disks; b++)
            for (uint32_t flow = 0;
                 (flow = sim_flow_next(l->world, a->node.host, b->node.address, flow));)
                n++;
    return n;
}

/* Each volume has the disks 0 and 1, and a third disk that misses writes. All shards of those disks
 * then catch up at once. The volumes finally depend on them, because disk 1 fails. */
void load_play_peer_storm(struct load *l)
{
    struct load_pattern pattern = {.bytes = BLOCK_SIZE, .depth = 1, .think_ns = THINK_NS};
    l->n_disks = LOAD_DISKS_MAX;
    l->n_shards = SHARDS_MAX;
    l->wal_bytes = 8 * MIB;
    sim_config(l->world)->drive = sim_drive_draw(l->world, SIM_NVME);
    load_start(l);
    for (unsigned i = 0; i < (l->n_disks - 2) * l->n_shards; i++)
        load_add_volume(l, 0, DISKS(0, 1, 2 + i / l->n_shards));
    load_connect_from(l->volume);
    for (unsigned i = 2; i < l->n_disks; i++)
        load_kill_disk(&l->disk[i]);
    for_each_volume(v, l)
        load_run_pattern(v, pattern);
    load_expect_served(l, SERVED_NS, "with two disks");
    load_drain(l);
    /* The front end forgets the entries when it closes the volumes. */
    for_each_volume(v, l)
        load_disconnect(v);
    load_settle(l);
    load_connect_from(l->volume);
    for_each_volume(v, l)
        load_run_pattern(v, pattern);

    struct sim_reactor *process[] = {l->disk[0].process, l->disk[1].process};
    sim_cpu(process[0])->quota_permille = sim_cpu(process[1])->quota_permille =
        load_draw(l, 50, 100);
    load_expect_served(l, SERVED_NS, "before the pause");
    for (unsigned i = 2; i < l->n_disks; i++)
        load_start_disk(&l->disk[i]);
    pause_processes(l, process, 2, 20 * NS_PER_S);
    load_expect_served(l, WAIT_MAX_NS, "after the pause");
    load_print(l, "the disks have %u connections to each other", count_peer_connections(l));
    load_kill_disk(&l->disk[1]);
    load_expect_served(l, WAIT_MAX_NS, "with the disks that had to catch up");
}
