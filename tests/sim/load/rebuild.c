/* SPDX-License-Identifier: Apache-2.0 */
/* The scenes in which background work runs beside clients (docs/internals/load.md#background-work).
 *
 * Disks 0 to 2 have the volume. Each measurement copies it to a fresh learner on a further disk. */
#include "replica/scrub/scrub_internal.h"
#include "tests/sim/load/load.h"

#define VOLUME_MIB 64u
/* A small overlay and a small log keep the runs short. */
#define OVERLAY_BYTES (64 * MIB)
#define WAL_BYTES (32 * MIB)
/* A measurement begins when the target's memory is full, and covers whole checkpoints. */
#define FIRST_BYTES (20 * MIB)
#define MEASURED_BYTES (32 * MIB)
#define FIRST_TARGET 3u
#define TARGETS 3u
#define GIGABIT_BYTES_PER_S 125000000u

enum hardware { HARD_DISK, SATA_SSD, NVME, FULL_LINK, HARDWARE_KINDS };

static const struct {
    const char *name;
    struct load_pattern pattern;
} saturating[] = {
    {"small writes at depth 1", {.bytes = 4 * KIB, .depth = 1}},
    {"a stream of writes", {.bytes = MIB, .depth = 8}},
    {"small reads at depth 32", {.bytes = 4 * KIB, .depth = 32, .read_percent = 100}},
    {"a stream of reads", {.bytes = MIB, .depth = 8, .read_percent = 100}},
    {"small writes at depth 32", {.bytes = 4 * KIB, .depth = 32}},
};

struct figures {
    double background_mib_per_s, requests_per_s;
    uint64_t latency_max_ns;
};

static enum hardware hardware_of(const struct load *l)
{
    return (enum hardware)(l->variant % HARDWARE_KINDS);
}

static struct load_volume *start_filled(struct load *l, bool is_disk_lost)
{
    struct sim_config *c = sim_config(l->world);
    bool has_slow_link = hardware_of(l) == FULL_LINK;
    c->drive =
        sim_drive_draw(l->world, has_slow_link ? SIM_NVME : (enum sim_drive_kind)hardware_of(l));
    l->n_disks = FIRST_TARGET + TARGETS;
    l->wal_bytes = WAL_BYTES;
    l->overlay_bytes = OVERLAY_BYTES;
    l->learners = DISKS(3, 4, 5);
    l->volume_bytes = VOLUME_MIB * MIB * (l->is_coded ? STRIPE_BLOCKS : 1);
    load_start(l);
    /* The disks and their links must be the bottleneck, because the rebuild uses only those. */
    *sim_cpu(l->frontend[0].process) = (struct sim_cpu){0};
    for (unsigned i = 0; i < l->n_disks && has_slow_link; i++)
        *sim_port(l->world, l->disk[i].node.host, SIM_IN) =
            *sim_port(l->world, l->disk[i].node.host, SIM_OUT) =
                (struct sim_port){GIGABIT_BYTES_PER_S, 5 * NS_PER_MS};
    struct load_volume *v = load_add_volume(l, 0, DISKS(0, 1, 2));
    load_connect_from(v);
    uint32_t places = (uint32_t)(l->volume_bytes / MIB / 4);
    load_run_pattern(v, (struct load_pattern){MIB, 4, .once = true, .places = places});
    load_drain(l);
    load_settle(l);
    if (is_disk_lost)
        load_kill_disk(&l->disk[2]);
    load_watch(l, DISKS(0, 1, 1));
    return v;
}

static struct figures figures_of(const struct load_volume *v, uint64_t background_bytes)
{
    double s = (double)max_u64(sim_now(v->load->world) - v->load->tallies_began_ns, 1) / 1e9;
    return (struct figures){(double)background_bytes / MIB / s, (double)v->tally.requests / s,
                            v->tally.latency_max_ns};
}

static struct figures measure_client(struct load_volume *v, struct load_pattern pattern)
{
    struct load *l = v->load;
    uint64_t n = pattern.think_ns || pattern.bytes == MIB ? 32 : 32 * pattern.depth + 200;
    load_run_pattern(v, pattern);
    load_reset_tallies(l);
    (void)LOAD_AWAIT(l, v->tally.requests >= pattern.depth, WAIT_MAX_NS);
    load_reset_tallies(l);
    (void)LOAD_AWAIT(l, v->tally.requests >= n, WAIT_MAX_NS);
    return figures_of(v, 0);
}

static struct replica *shard_of(const struct load_volume *v, unsigned disk)
{
    const struct shards *sh = &v->load->disk[disk].shards;
    return sh->replica[shard_of_group(v->group, sh->n)];
}

static uint64_t resynced_bytes(const struct load_volume *v, unsigned target)
{
    return shard_of(v, target)->stats.bytes_resynced;
}

static void set_ceiling(struct load *l, uint64_t bytes_per_s)
{
    struct cluster_settings s = book_settings(l->book);
    s.version++;
    s.resync_ceiling_bytes_per_s = bytes_per_s;
    book_merge_settings(l->book, &s);
}

/* The learner joins the stream, but copies almost nothing before measure_resync(). */
static void add_learner(struct load_volume *v, unsigned target)
{
    set_ceiling(v->load, 4 * KIB);
    load_create_learner(v, target);
    load_settle(v->load);
}

/* The steps are short, because a fast disk needs only milliseconds. */
static void await_resynced(struct load_volume *v, unsigned target, uint64_t bytes)
{
    struct load *l = v->load;
    uint64_t deadline_ns = sim_now(l->world) + WAIT_MAX_NS / 2;
    while (resynced_bytes(v, target) < bytes)
        if (!load_step(l, min_u64(deadline_ns, sim_now(l->world) + NS_PER_MS / 2)))
            break;
    if (resynced_bytes(v, target) < bytes)
        load_fail(l, "the resync has copied only %u MiB",
                  (unsigned)(resynced_bytes(v, target) / MIB));
}

static struct figures measure_resync(struct load_volume *v, unsigned target)
{
    struct load *l = v->load;
    set_ceiling(l, 0);
    await_resynced(v, target, FIRST_BYTES);
    uint64_t first = resynced_bytes(v, target);
    load_reset_tallies(l);
    await_resynced(v, target, FIRST_BYTES + MEASURED_BYTES);
    struct figures f = figures_of(v, resynced_bytes(v, target) - first);
    load_kill_disk(&l->disk[target]);
    load_drain(l);
    return f;
}

static void expect_ratio(struct load *l, const char *what, const char *beside, double is,
                         double was, double least)
{
    (is >= least * was ? load_print : load_fail)(
        l, "%s keeps %.2f of its rate beside %s (%.0f of %.0f)", what, is / was, beside, is, was);
}

static void expect_little_harm_to_light_client(struct load_volume *v, struct figures idle)
{
    struct load *l = v->load;
    bool is_slow = hardware_of(l) == HARD_DISK;
    struct load_pattern light = {4 * KIB, 1, .think_ns = (is_slow ? 200 : 20) * NS_PER_MS};
    add_learner(v, FIRST_TARGET + 1);
    struct figures alone = measure_client(v, light), both = measure_resync(v, FIRST_TARGET + 1);
    expect_ratio(l, "the rebuild", "a light client", both.background_mib_per_s,
                 idle.background_mib_per_s, 0.6);
    uint64_t rise_ns = minus_u64(both.latency_max_ns, alone.latency_max_ns);
    (rise_ns <= (is_slow ? 100 : 10) * NS_PER_MS ? load_print : load_fail)(
        l, "the light client's longest request rises by %.1f ms", (double)rise_ns / 1e6);
}

static void play_rebuild(struct load *l)
{
    struct load_volume *v = start_filled(l, true);
    add_learner(v, FIRST_TARGET);
    struct figures idle = measure_resync(v, FIRST_TARGET);
    if (l->variant / HARDWARE_KINDS % ARRAY_LEN(saturating) == 0)
        expect_little_harm_to_light_client(v, idle);
    unsigned kind = l->variant / HARDWARE_KINDS % ARRAY_LEN(saturating);
    add_learner(v, FIRST_TARGET + 2);
    struct figures alone = measure_client(v, saturating[kind].pattern);
    struct figures both = measure_resync(v, FIRST_TARGET + 2);
    expect_ratio(l, saturating[kind].name, "the rebuild", both.requests_per_s, alone.requests_per_s,
                 0.5);
    expect_ratio(l, "the rebuild", saturating[kind].name, both.background_mib_per_s,
                 idle.background_mib_per_s, 0.2);
}

/* The same learners are optional while all voters work, and urgent after one has failed. */
void load_play_move(struct load *l)
{
    struct load_pattern reader = {.bytes = 4 * KIB, .depth = 64, .read_percent = 100};
    struct load_volume *v = start_filled(l, false);
    add_learner(v, FIRST_TARGET);
    struct figures alone = measure_client(v, reader), move = measure_resync(v, FIRST_TARGET);
    expect_ratio(l, "the reader", "a move", move.requests_per_s, alone.requests_per_s, 0.75);
    load_kill_disk(&l->disk[2]);
    add_learner(v, FIRST_TARGET + 1);
    measure_client(v, reader);
    struct figures rebuild = measure_resync(v, FIRST_TARGET + 1);
    expect_ratio(l, "the rebuild, compared with the move,", "the reader",
                 rebuild.background_mib_per_s, move.background_mib_per_s, 1.5);
}

static struct figures measure_scrub(struct load_volume *v, const struct load_volume *client)
{
    struct load *l = v->load;
    struct replica *r = shard_of(v, 0);
    uint64_t id = scrub_choose_id(r);
    scrub_command(r, id, 0, true);
    load_reset_tallies(l);
    if (!LOAD_AWAIT(l, r->scrub->last.id == id, 4 * WAIT_MAX_NS))
        load_fail(l, "the scrub does not end");
    struct figures f = figures_of(client, r->scrub->last.done_bytes);
    load_drain(l);
    return f;
}

/* The client is in another shard of the same drive. It needs disk 0 for its majority. */
void load_play_scrub(struct load *l)
{
    l->n_shards = 2;
    struct load_volume *v = start_filled(l, true), *other = load_add_volume(l, 0, DISKS(0, 1, 1));
    load_connect_from(other);
    load_settle(l);
    struct figures idle = measure_scrub(v, other);
    struct figures alone = measure_client(other, PATTERN_WRITER), both = measure_scrub(v, other);
    expect_ratio(l, "the writer", "a scrub", both.requests_per_s, alone.requests_per_s, 0.75);
    expect_ratio(l, "the scrub", "the writer", both.background_mib_per_s, idle.background_mib_per_s,
                 0.03);
}

void load_play_rebuild(struct load *l)
{
    play_rebuild(l);
}

void load_play_coded_rebuild(struct load *l)
{
    l->is_coded = true;
    play_rebuild(l);
}
