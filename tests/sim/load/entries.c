/* SPDX-License-Identifier: Apache-2.0 */
/* The scenes that check when a write of 1 MiB is one entry (F8 in docs/internals/load.md). */
#include "nbdserver/volume/volume_internal.h"
#include "tests/sim/load/load.h"

#define MEASURED_REQUESTS 32u
#define SMALL_ENTRIES 4u

enum neighbor { NO_NEIGHBOR, LOCAL_WRITER, REMOTE_WRITER, REMOTE_READER };

static void expect_entries(struct load_volume *v, unsigned n_expected, const char *when)
{
    struct load *l = v->load;
    const struct session_env *env = &load_find_open(v)->env;
    uint64_t before = env->n_entries;
    load_reset_tallies(l);
    (void)LOAD_AWAIT(l, v->tally.requests >= MEASURED_REQUESTS, WAIT_MAX_NS);

    uint64_t n_requests = max_u64(v->tally.requests, 1);
    unsigned n = (unsigned)((env->n_entries - before + n_requests / 2) / n_requests);
    (n == n_expected ? load_print : load_fail)(l, "%s, a write of 1 MiB has %u entries", when, n);
}

void load_play_entries(struct load *l)
{
    static const struct {
        unsigned mbit, depth, n_entries;
        enum neighbor neighbor;
        bool is_coded;
    } variants[] = {
        {25000, 1, 1, NO_NEIGHBOR, false},
        {25000, 2, 1, NO_NEIGHBOR, true},
        {25000, 2, 1, LOCAL_WRITER, false},
        {25000, 2, 1, REMOTE_WRITER, false},
        {25000, 2, 1, REMOTE_READER, false},
        {1000, 1, SMALL_ENTRIES, NO_NEIGHBOR, false},
        {1000, 2, SMALL_ENTRIES, NO_NEIGHBOR, false},
    };
    __auto_type x = variants[l->variant % ARRAY_LEN(variants)];
    sim_config(l->world)->drive = sim_drive_draw(l->world, SIM_NVME);
    sim_config(l->world)->port.bytes_per_s = x.mbit * UINT64_C(125000);
    l->n_frontends = 2;
    l->is_coded = x.is_coded;
    load_start(l);

    struct load_volume *stream = load_add_volume(l, 0, DISKS(0, 1, 2));
    struct load_volume *other = load_add_volume(l, x.neighbor != LOCAL_WRITER, DISKS(0, 1, 2));
    load_connect_from(stream);
    load_settle(l);
    load_run_pattern(stream, (struct load_pattern){.bytes = MIB, .depth = x.depth});
    load_wait(l, 450 * NS_PER_MS);
    expect_entries(stream, x.n_entries, "alone");
    if (x.neighbor == NO_NEIGHBOR)
        return;

    uint32_t read_percent = x.neighbor == REMOTE_READER ? 100 : 0;
    load_run_pattern(other, (struct load_pattern){BLOCK_SIZE, 1, read_percent, .once = true});
    load_wait(l, 20 * NS_PER_MS);
    expect_entries(stream, SMALL_ENTRIES, "after one request of a neighbor");
}

/* The size of an entry is chosen when its request arrives. If the disks stall meanwhile, they can
 * be full before a large entry gets its slot. */
void load_play_entries_full(struct load *l)
{
    const uint32_t depth = 32, written_mib = 8;
    const uint32_t first_written = (depth - written_mib) * (MIB / BLOCK_SIZE);
    sim_config(l->world)->drive = sim_drive_draw(l->world, SIM_NVME);
    sim_config(l->world)->drive.bytes_per_s = 200 * MIB; /* The writes queue up at the disks. */
    sim_config(l->world)->port.bytes_per_s = 25000 * UINT64_C(125000);
    l->is_coded = l->variant % 2;

    /* Small extents never give enough credit for large entries, so each disk has only one. */
    for (struct load_disk *d = l->disk; d < l->disk + l->n_disks; d++)
        d->capacity_bytes = d->extent_bytes = l->is_coded ? 16 * MIB : 24 * MIB;
    load_start(l);

    struct load_volume *v = load_add_volume(l, 0, DISKS(0, 1, 2));
    l->frontend[0].service[0]->connections->fast_bytes_per_s = 0;
    load_connect_from(v);

    /* A shard invites large entries only after a load that was too large for its WAL. */
    struct load_pattern burst = {MIB, written_mib, .once = true, .first_block = first_written};
    load_run_pattern(v, burst);
    load_settle(l);

    const struct session_env *env = &load_find_open(v)->env;
    uint64_t before = env->n_entries;
    load_reset_tallies(l);

    /* The first lanes fill the disks, and the overwrites of the last ones wait behind them. */
    v->is_blocked = true;
    v->assured_from = (uint64_t)first_written * BLOCK_SIZE;
    load_run_pattern(v, (struct load_pattern){.bytes = MIB, .depth = depth});
    for (unsigned i = 0; i < l->n_disks; i++)
        sim_pause(l->disk[i].process);
    load_wait(l, 100 * NS_PER_MS);
    for (unsigned i = 0; i < l->n_disks; i++)
        sim_resume(l->disk[i].process);

    if (!LOAD_AWAIT(l, v->n_errors > 0, WAIT_MAX_NS))
        load_fail(l, "%s does not report that its disks are full", v->name);

    uint64_t n_saved = minus_u64(v->tally.requests * SMALL_ENTRIES, env->n_entries - before);
    unsigned n_whole = (unsigned)(n_saved / (SMALL_ENTRIES - 1));
    (n_whole > 0 ? load_print : load_fail)(l, "%u writes were single entries", n_whole);

    load_reset_tallies(l);
    if (!LOAD_AWAIT(l, v->tally.requests >= 4 * written_mib, WAIT_MAX_NS))
        load_fail(l, "the overwrites of %s do not continue on full disks", v->name);

    v->is_stopping = true;
    if (!LOAD_AWAIT(l, v->n_active_lanes == 0, WAIT_MAX_NS))
        load_fail(l, "a write to %s gets no reply on full disks", v->name);
    v->is_blocked = false;
}
