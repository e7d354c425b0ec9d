/* SPDX-License-Identifier: Apache-2.0 */
/* A quarter of the small runs have a scenario, which aims at a coincidence that independent
 * faults rarely produce. It replaces the weights of the faults, and adjusts the timing, the
 * sizes and the requests. It uses a separate random stream, so it does not affect other runs. */
#include "tests/sim/checks/status.h"
#include "tests/sim/faults/full.h"
#include "tests/sim/faults/guests.h"

static const char *const names[SCENARIO_KINDS] = {
    [SCENARIO_NONE] = "none",           [SCENARIO_ROT] = "rot",
    [SCENARIO_STALE] = "stale",         [SCENARIO_ANSWERS] = "answers",
    [SCENARIO_CROWD] = "crowd",         [SCENARIO_REPAIR] = "repair",
    [SCENARIO_TORN] = "torn",           [SCENARIO_SLOW_READS] = "slow-reads",
    [SCENARIO_TAILS] = "tails",         [SCENARIO_SCRUB] = "scrub",
    [SCENARIO_RESYNC] = "resync",       [SCENARIO_MEMBERS] = "members",
    [SCENARIO_RESIZE] = "resize",       [SCENARIO_LOST] = "lost",
    [SCENARIO_RESTORE] = "restore",     [SCENARIO_STATUS] = "status",
    [SCENARIO_FULL] = "full",           [SCENARIO_STAMPS] = "stamps",
    [SCENARIO_SNAPSHOTS] = "snapshots", [SCENARIO_GUESTS] = "guests",
    [SCENARIO_WIDE] = "wide",           [SCENARIO_WITNESS] = "witness",
};

const char *scenario_name(unsigned scenario_kind)
{
    return scenario_kind < SCENARIO_KINDS && names[scenario_kind] ? names[scenario_kind] : "?";
}

/* EXEMPT(one_loss_at_a_time) */
static enum scenario_kind choose(const struct trial *r, struct fault_rng *g)
{
    bool any = fault_chance(g, 4);
    enum scenario_kind drawn =
        (enum scenario_kind)fault_draw(g, SCENARIO_NONE + 1, SCENARIO_SCRUB - 1);
    if (r->options->scenario_kind != SCENARIO_DRAWN)
        return r->options->scenario_kind;
    bool plain = r->options->storms || r->options->chained || r->options->beyond ||
                 r->scale.large || r->scale.scattered;
    struct fault_rng own = fault_stream(r->faults, UINT64_MAX - 40);
    if (!plain && !any && fault_chance(&own, 16))
        return SCENARIO_STATUS;
    if (!plain && !any && fault_chance(&own, 24))
        return SCENARIO_FULL;
    if (!plain && !any && fault_chance(&own, 6))
        return SCENARIO_GUESTS;
    if (!plain && !any && fault_chance(&own, 8))
        return SCENARIO_WIDE;
    if (!plain && !any && (r->scale.sizes.has_witness || r->scale.sizes.is_coded) &&
        fault_chance(&own, 5))
        return SCENARIO_WITNESS;
    return any && !plain ? drawn : SCENARIO_NONE;
}

static void only(struct faults *f, enum fault kind, uint64_t gap_ns)
{
    memset(f->weight, 0, sizeof f->weight);
    f->weight[kind] = f->total = 1;
    f->gap_ns = (struct sim_range){gap_ns / 4, gap_ns};
}

/* Written data soon reaches the extents, and is read from there. */
static void small_overlay(struct faults *f, struct fault_rng *g)
{
    struct cluster_sizes *z = &f->run->scale.sizes;
    z->overlay_bytes = 128 * SIM_KIB;
    z->checkpoint_idle_ns = fault_draw(g, 5, 50) * NS_PER_MS;
}

static void crowd(struct faults *f, struct fault_rng *g)
{
    f->run->scale.crowded = (uint32_t)fault_draw(g, 1, 4);
}

static void slow_down_reads(struct faults *f, struct fault_rng *g)
{
    struct sim_config *cfg = sim_config(f->run->world);
    uint64_t most = fault_draw_log(g, 2 * NS_PER_MS, 40 * NS_PER_MS);
    cfg->read_ns = (struct sim_range){most / 8, most};
}

/* In an eighth of the small runs, replicas scrub continuously. A separate random stream leaves the
 * other runs unchanged. */
static void draw_scrub(struct faults *f)
{
    struct fault_rng g = fault_stream(f, UINT64_MAX - 3);
    struct cluster_sizes *z = &f->run->scale.sizes;
    bool scrubs = fault_chance(&g, 8);
    if (f->run->scale.large || !(scrubs || f->run->options->scenario_kind == SCENARIO_SCRUB))
        return;
    z->scrub_bytes_per_s = SIM_MIB << fault_draw(&g, 0, 6);
    z->scrub_interval_ns = fault_draw(&g, 1, 500) * NS_PER_MS;
}

/* Things rot in every place where a scrub looks. */
static void rot_everywhere(struct faults *f)
{
    static const enum fault kinds[] = {FAULT_FLIP_DATA, FAULT_LATENT_DATA, FAULT_FLIP_MAP,
                                       FAULT_FLIP_META, FAULT_FLIP_SUPERBLOCK};
    only(f, FAULT_FLIP_DATA, 100 * NS_PER_MS);
    f->total = 0;
    for (unsigned i = 0; i < ARRAY_LEN(kinds); i++)
        f->total += f->weight[kinds[i]] = i < 2 ? 3 : 1;
}

static void draw_resync(struct faults *f, struct fault_rng *g)
{
    static const enum fault kinds[] = {FAULT_KILL,
                                       FAULT_POWER,
                                       FAULT_ALL_POWER,
                                       FAULT_CRASH_AT_IO,
                                       FAULT_CRASH_IN_RECOVERY,
                                       FAULT_CRASH_IN_CHECKPOINT,
                                       FAULT_PAUSE_REPLICA,
                                       FAULT_FRONTEND_KILL,
                                       FAULT_ISOLATED_HOST,
                                       FAULT_ONE_WAY,
                                       FAULT_RESET,
                                       FAULT_SLOW_LINK,
                                       FAULT_SLOW_DISK,
                                       FAULT_LATENT_MAP,
                                       FAULT_FLIP_DATA,
                                       FAULT_FLIP_MAP,
                                       FAULT_FLIP_WAL};
    struct scale *s = &f->run->scale;
    memset(f->weight, 0, sizeof f->weight);
    f->total = 0;
    for (unsigned i = 0; i < ARRAY_LEN(kinds); i++) {
        uint32_t weight = fault_chance(g, 3) ? 0 : (uint32_t)fault_draw(g, 1, 10);
        f->weight[kinds[i]] = weight;
        f->total += weight;
    }
    if (f->total == 0)
        f->weight[FAULT_KILL] = f->total = 1;
    uint64_t mean = fault_draw_log(g, 20 * NS_PER_MS, 500 * NS_PER_MS);
    f->gap_ns = (struct sim_range){mean / 10, 2 * mean};
    s->scattered = true;
    s->sizes.volume_bytes = fault_draw(g, 3, 12) * SIM_MIB;
    s->sizes.wal_bytes = SIM_MIB << fault_draw(g, 0, 1);
    s->sizes.inflight_bytes = s->sizes.wal_bytes >> fault_draw(g, 3, 4);
    s->sizes.retain_bytes = 16 * SIM_KIB << fault_draw(g, 0, 3);
    s->sizes.overlay_bytes = 256 * SIM_KIB << fault_draw(g, 0, 6);
    s->sizes.resync_ceiling_bytes_per_s =
        2 * SIM_MIB << fault_draw(g, 0, 6); /* so that the next fault arrives during a resync */
    s->request_max_bytes = (uint32_t)(s->sizes.wal_bytes / 32);
    s->requests = (uint32_t)fault_draw(g, 800, 3000);
    s->fault_ns = fault_draw(g, 1500, 6000) * NS_PER_MS;
}

/* Processes and links fail all the time, and disks are slow. No data rots. */
static void draw_outages(struct faults *f, struct fault_rng *g)
{
    static const enum fault kinds[] = {FAULT_KILL,
                                       FAULT_POWER,
                                       FAULT_ALL_POWER,
                                       FAULT_CRASH_AT_IO,
                                       FAULT_CRASH_IN_RECOVERY,
                                       FAULT_CRASH_IN_CHECKPOINT,
                                       FAULT_PAUSE_REPLICA,
                                       FAULT_FRONTEND_KILL,
                                       FAULT_FRONTEND_POWER,
                                       FAULT_FRONTEND_RACE,
                                       FAULT_PAUSE_FRONTEND,
                                       FAULT_CUT,
                                       FAULT_ONE_WAY,
                                       FAULT_ISOLATED_HOST,
                                       FAULT_ISOLATED_PAIR,
                                       FAULT_RESET,
                                       FAULT_OLD_CONNECTION,
                                       FAULT_SLOW_LINK,
                                       FAULT_SLOW_DISK,
                                       FAULT_DRIFT};
    memset(f->weight, 0, sizeof f->weight);
    f->total = 0;
    for (unsigned i = 0; i < ARRAY_LEN(kinds); i++)
        f->total += f->weight[kinds[i]] = fault_chance(g, 3) ? 0 : (uint32_t)fault_draw(g, 1, 10);
    if (f->total == 0)
        f->weight[FAULT_KILL] = f->total = 1;
    uint64_t mean = fault_draw_log(g, 50 * NS_PER_MS, 2 * NS_PER_S);
    f->gap_ns = (struct sim_range){mean / 10, 2 * mean};
}

/* Without rot, disks can be retired repeatedly. */
static void draw_members(struct faults *f, struct fault_rng *g)
{
    struct scale *s = &f->run->scale;
    draw_outages(f, g);
    if (fault_chance(g, 2)) { /* logs that reach back to the beginning cause no resync */
        s->sizes.wal_bytes = SIM_MIB;
        s->sizes.inflight_bytes = s->sizes.wal_bytes >> fault_draw(g, 3, 4);
        s->sizes.retain_bytes = 16 * SIM_KIB << fault_draw(g, 0, 3);
        s->sizes.resync_ceiling_bytes_per_s = SIM_MIB << fault_draw(g, 0, 6);
        s->request_max_bytes = (uint32_t)(s->sizes.wal_bytes / 32);
    }
    s->requests = (uint32_t)fault_draw(g, 300, 1500);
    s->fault_ns = fault_draw(g, 3000, 12000) * NS_PER_MS;
}

/* A small volume, so that many versions of each chunk meet the resyncs, the rot or the moves. */
static void draw_snapshots(struct faults *f, struct fault_rng *g)
{
    struct scale *s = &f->run->scale;
    uint64_t shape = fault_draw(g, 0, 5);
    if (shape < 3) {
        draw_resync(f, g);
        s->scattered = shape == 0;
        s->sizes.volume_bytes = fault_draw(g, 1, 4) * SIM_MIB;
        s->requests /= 2;
    } else if (shape == 3) {
        rot_everywhere(f);
    } else {
        draw_members(f, g);
        s->sizes.spares = shape == 4;
        s->fault_ns /= 2;
    }
    if (shape == 3 || fault_chance(g, 3))
        small_overlay(f, g);
}

static void draw_wide(struct faults *f, struct fault_rng *g)
{
    struct scale *s = &f->run->scale;
    draw_outages(f, g);
    f->total += f->weight[FAULT_STOPPED_CLOCK] = fault_chance(g, 2) ? 0 : 300;
    f->total += f->weight[FAULT_SLOW_GROUP] = (uint32_t)fault_draw(g, 50, 300);
    s->sizes.lease_ms *= 2;
    s->sizes.inflight_bytes = s->sizes.wal_bytes >> fault_draw(g, 3, 5);
    if (s->sizes.inflight_bytes <=
        128 * SIM_KIB) { /* A few groups then reach the bound together. */
        s->sizes.inflight_bytes = 32 * SIM_KIB;
        s->request_max_bytes = 16 * SIM_KIB;
    }
    s->fault_ns = 30 * NS_PER_MS * s->sizes.lease_ms;
    s->requests = (uint32_t)fault_draw(g, 150, 500);
    f->gap_ns = (struct sim_range){s->fault_ns / 30, s->fault_ns / 5};
}

/* The logs are short. Outages are rare, because each one stops the writes while a member is away.
 */
static void draw_witness(struct faults *f, struct fault_rng *g)
{
    struct scale *s = &f->run->scale;
    draw_resync(f, g);
    draw_outages(f, g);
    f->gap_ns = (struct sim_range){s->fault_ns / 20, s->fault_ns * 3 / 2};
    s->scattered = fault_chance(g, 2);
    s->sizes.volume_bytes = fault_draw(g, 1, 5) * SIM_MIB;
    s->sizes.retain_bytes <<= fault_draw(g, 0, 4);
    s->requests /= 3;
    if (fault_chance(g, 3))
        small_overlay(f, g);
}

/* Side groups would change what the other scenarios concentrate on. */
static void draw_side_groups(struct faults *f)
{
    struct fault_rng g = fault_stream(f, UINT64_MAX - 51);
    enum scenario_kind k = f->scenario_kind;
    f->run->scale.side_groups =
        (k == SCENARIO_NONE || k == SCENARIO_TORN || k == SCENARIO_RESYNC) && fault_chance(&g, 4);
}

void faults_draw_scenario(struct faults *f)
{
    draw_scrub(f);
    struct fault_rng g = fault_stream(f, UINT64_MAX - 2);
    struct scale *s = &f->run->scale;
    f->scenario_kind = choose(f->run, &g);
    draw_side_groups(f);
    if (f->scenario_kind == SCENARIO_NONE)
        return;
    s->scattered = s->fills = false;
    s->sizes.volume_bytes =
        s->sizes.volume_bytes < 2 * SIM_MIB ? s->sizes.volume_bytes : 2 * SIM_MIB;
    s->sizes.lease_ms = (uint32_t)fault_draw(&g, 20, 80);
    s->requests = (uint32_t)fault_draw(&g, 300, 1000);
    s->fault_ns = fault_draw(&g, 700, 2500) * NS_PER_MS;
    switch (f->scenario_kind) {
    case SCENARIO_ROT:
        only(f, FAULT_ROT_STORM, 200 * NS_PER_MS);
        break;
    case SCENARIO_STALE:
        only(f, FAULT_STALE_STREAM, 100 * NS_PER_MS);
        s->sizes.retain_bytes = 16 * SIM_KIB << fault_draw(&g, 0, 2);
        if (fault_chance(&g, 3)) { /* Write-back meets the values that catch-up reads. */
            small_overlay(f, &g);
            slow_down_reads(f, &g);
        }
        break;
    case SCENARIO_ANSWERS:
        only(f, FAULT_LATE_ANSWERS, 100 * NS_PER_MS);
        crowd(f, &g);
        s->requests *= 3; /* Several are then in flight whenever a front end is cut off. */
        break;
    case SCENARIO_CROWD:
        only(f, FAULT_STORM, 100 * NS_PER_MS);
        crowd(f, &g);
        break;
    case SCENARIO_REPAIR:
        only(f, FAULT_REPAIR_STORM, 100 * NS_PER_MS);
        small_overlay(f, &g);
        s->crowded = (uint32_t)fault_draw(
            &g, 3, 24); /* a block is written now and then, and rots in between */
        break;
    case SCENARIO_TORN:
        only(f, FAULT_TORN_LOG, 50 * NS_PER_MS);
        break;
    case SCENARIO_TAILS:
        only(f, FAULT_TAILS, 100 * NS_PER_MS);
        break;
    case SCENARIO_SLOW_READS:
        small_overlay(f, &g);
        crowd(f, &g);
        slow_down_reads(f, &g);
        memset(f->weight, 0, sizeof f->weight);
        f->total = 0;
        break;
    case SCENARIO_SCRUB:
        rot_everywhere(f);
        small_overlay(f, &g);
        break;
    case SCENARIO_STATUS:
        status_draw_scenario(f, &g);
        break;
    case SCENARIO_RESYNC:
        draw_resync(f, &g);
        break;
    case SCENARIO_MEMBERS:
    case SCENARIO_RESIZE:
        draw_members(f, &g);
        break;
    case SCENARIO_FULL:
        draw_outages(f, &g);
        full_draw(f, &g);
        break;
    case SCENARIO_SNAPSHOTS:
        draw_snapshots(f, &g);
        break;
    case SCENARIO_GUESTS:
        guests_draw(f, &g);
        break;
    case SCENARIO_WIDE:
        draw_wide(f, &g);
        break;
    case SCENARIO_WITNESS:
        draw_witness(f, &g);
        break;
    case SCENARIO_LOST:
        only(f, FAULT_FRONTEND_KILL, 500 * NS_PER_MS);
        small_overlay(f, &g);
        break;
    case SCENARIO_RESTORE:
    case SCENARIO_STAMPS:
        draw_resync(f, &g); /* for its short logs */
        memset(f->weight, 0, sizeof f->weight);
        f->total = 0;
        s->sizes.scrub_interval_ns *= 20; /* These runs last long. */
        break;
    default:
        assert(!"a scenario of no known name");
    }
}
