/* SPDX-License-Identifier: Apache-2.0 */
/* The schedule of faults, and the faults of processes.
 *
 * A seed gives each kind a weight, which is often zero. Faults then occur at random times. The
 * kind, target, duration and delay of fault i depend only on the seed and on i. A fault can
 * therefore be skipped (run_options.skip) without changing the others. */
#include "tests/sim/faults/faults.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "tests/sim/faults/chain.h"
#include "tests/sim/faults/guests.h"
#include "tests/sim/faults/wide.h"
#include "tests/sim/faults/witness.h"
#include "tests/sim/workload/members.h"
#include "tests/sim/workload/resizes.h"
#include "tests/sim/workload/snapshot_work.h"

/* Leases are safe up to this drift. The holder relies on 63/64 of a lease (P8), and (1 + x) / (1 -
 * x) <= 64/63 for x <= 1/127. EXEMPT(broken_lease) */
#define DRIFT_MAX_PPM 7800

static const char *const names[FAULT_KINDS] = {
    [FAULT_KILL] = "kill",
    [FAULT_POWER] = "power cut",
    [FAULT_ALL_POWER] = "power cut of all",
    [FAULT_CRASH_AT_IO] = "crash at an I/O",
    [FAULT_CRASH_IN_RECOVERY] = "crash in recovery",
    [FAULT_CRASH_IN_CHECKPOINT] = "crash in a checkpoint",
    [FAULT_PAUSE_REPLICA] = "pause of a replica",
    [FAULT_DRIFT] = "clock drift",
    [FAULT_FRONTEND_KILL] = "front end killed",
    [FAULT_FRONTEND_POWER] = "front end's power cut",
    [FAULT_FRONTEND_RACE] = "front ends race",
    [FAULT_PAUSE_FRONTEND] = "pause of a front end",
    [FAULT_STORM] = "storm of takeovers",
    [FAULT_CUT] = "cut",
    [FAULT_ONE_WAY] = "one-way cut",
    [FAULT_ISOLATED_HOST] = "isolated host",
    [FAULT_ISOLATED_PAIR] = "isolated pair",
    [FAULT_RESET] = "reset",
    [FAULT_RESET_AT_BYTE] = "reset at a byte",
    [FAULT_OLD_CONNECTION] = "old connection speaks late",
    [FAULT_DELAY_TAIL] = "heavy-tailed delay",
    [FAULT_SLOW_LINK] = "slow link",
    [FAULT_SLOW_DISK] = "slow disk",
    [FAULT_STUCK_DISK] = "stuck disk",
    [FAULT_FULL_DISK] = "full disk",
    [FAULT_WRITE_ERROR] = "write error",
    [FAULT_FLUSH_ERROR] = "flush error",
    [FAULT_READ_ERROR] = "read error",
    [FAULT_LATENT_WAL] = "latent error in the WAL",
    [FAULT_LATENT_DATA] = "latent error in data",
    [FAULT_LATENT_MAP] = "latent error in the map",
    [FAULT_FLIP_WAL] = "flip in the WAL",
    [FAULT_FLIP_SUPERBLOCK] = "flip in the superblock",
    [FAULT_FLIP_META] = "flip in meta",
    [FAULT_FLIP_MAP] = "flip in the map",
    [FAULT_FLIP_DATA] = "flip in data",
    [FAULT_MISDIRECTED_WAL] = "misdirected WAL write",
    [FAULT_MISDIRECTED_DATA] = "misdirected write",
    [FAULT_DISK_LOST] = "disk lost",
    [FAULT_RESTART_AFTER_ERROR] = "restart after an error",
    [FAULT_REFUSED_START] = "refused start",
    [FAULT_ROT_STORM] = "storm of rot",
    [FAULT_STALE_STREAM] = "stale stream during a catch-up",
    [FAULT_LATE_ANSWERS] = "answers of another ballot",
    [FAULT_REPAIR_STORM] = "storm of repairs",
    [FAULT_TORN_LOG] = "torn log, time after time",
    [FAULT_RESTORED_DISK] = "disk restored from a backup",
    [FAULT_LASTING] = "lasting fault under the status checker",
    [FAULT_DAEMON_CRASH] = "crash of a daemon",
    [FAULT_DAEMON_PAUSE] = "pause of a daemon",
    [FAULT_DURING_COMMAND] = "fault during a command",
    [FAULT_NEW_ADDRESS] = "new address",
    [FAULT_EMPTY_CATALOG] = "catalog rebuilt",
    [FAULT_STALE_CATALOG] = "catalog recovered from a stale member",
    [FAULT_COPIED_DISK] = "disk copied",
    [FAULT_DELAYED_FLOW] = "delayed flow",
    [FAULT_GUEST_FRONTEND] = "outage of a guest's front end",
    [FAULT_DEPOSED_HOLDER] = "holder cut from the replicas",
    [FAULT_STALE_TICKET] = "admission at a deposed holder",
    [FAULT_STOPPED_CLOCK] = "holder's clock stopped",
    [FAULT_SLOW_GROUP] = "slow further group",
    [FAULT_RECOVERED_LEAD] = "lead group recovered",
    [FAULT_RECOVERED_FURTHER] = "further group recovered",
    [FAULT_TAILS] = "stream to a tail that was not heard",
    [FAULT_STORAGE_GONE] = "storage gone while running",
    [FAULT_BLANK_WAL] = "WAL of zeroes",
    [FAULT_ZEROED_RUN] = "run of zeroes in the WAL",
    [FAULT_OLDER_WAL] = "older WAL",
    [FAULT_OLDER_META] = "older meta",
    [FAULT_FOREIGN_WAL] = "another replica's WAL",
    [FAULT_FOREIGN_META] = "another replica's meta",
};

const char *fault_name(unsigned kind)
{
    return kind < FAULT_KINDS ? names[kind] : "?";
}

/* ---- drawing ---- */

static uint64_t mix(uint64_t x)
{
    x += UINT64_C(0x9e3779b97f4a7c15);
    x = (x ^ x >> 30) * UINT64_C(0xbf58476d1ce4e5b9);
    x = (x ^ x >> 27) * UINT64_C(0x94d049bb133111eb);
    return x ^ x >> 31;
}

struct fault_rng fault_stream(const struct faults *f, uint64_t index)
{
    return (struct fault_rng){mix(f->seed) ^ mix(index + UINT64_C(0x5fa17))};
}

uint64_t fault_draw(struct fault_rng *g, uint64_t min, uint64_t max)
{
    assert(min <= max && max - min < UINT64_MAX);
    g->state += UINT64_C(0x9e3779b97f4a7c15);
    return min + mix(g->state) % (max - min + 1);
}

bool fault_chance(struct fault_rng *g, uint32_t one_in)
{
    return fault_draw(g, 1, one_in) == 1;
}

uint64_t fault_draw_log(struct fault_rng *g, uint64_t min, uint64_t max)
{
    assert(min >= 1);
    unsigned octaves = 0;
    while (min << octaves < max)
        octaves++;
    uint64_t low = min << fault_draw(g, 0, octaves ? octaves - 1 : 0);
    return fault_draw(g, low, 2 * low < max ? 2 * low : max);
}

uint64_t fault_outage(struct fault_rng *g)
{
    uint64_t x = fault_draw(g, 0, 19);
    return x < 8    ? fault_draw(g, 0, 20 * NS_PER_MS)
           : x < 15 ? fault_draw(g, 0, 500 * NS_PER_MS)
                    : fault_draw(g, 0, x < 19 ? 4 * NS_PER_S : 30 * NS_PER_S);
}

void fault_count(struct faults *f, enum fault kind)
{
    f->count[kind]++;
}

void fault_say(struct faults *f, const char *fmt, ...)
{
    if (!f->run->options->say_faults)
        return;
    va_list ap;
    va_start(ap, fmt);
    printf("%12.6f fault %u: ", (double)sim_now(f->run->world) / 1e9, f->next);
    vprintf(fmt, ap);
    printf("\n");
    va_end(ap);
}

void fault_tell(struct trial *r, const char *fmt, ...)
{
    if (!r->options->say_faults && !r->options->trace)
        return;
    va_list ap;
    va_start(ap, fmt);
    printf("%12.6f ", (double)sim_now(r->world) / 1e9);
    vprintf(fmt, ap);
    printf("\n");
    va_end(ap);
}

static void run_action(void *user)
{
    struct fault_action *a = user;
    if (a->fn && (a->surely || !a->faults->run->faults_over) && !a->faults->run->cluster->broken)
        a->fn(a);
}

static void schedule(struct faults *f, uint64_t ns, struct fault_action action)
{
    struct fault_action *act = must_calloc(1, sizeof *act);
    *act = action;
    list_push_back(&f->actions, &act->link);
    sim_at(f->run->world, sim_now(f->run->world) + ns, run_action, act);
}

void fault_later(struct faults *f, uint64_t ns, void (*fn)(struct fault_action *a), unsigned a,
                 unsigned b, uint64_t x)
{
    schedule(f, ns, (struct fault_action){.faults = f, .fn = fn, .a = a, .b = b, .x = x});
}

void fault_later_always(struct faults *f, uint64_t ns, void (*fn)(struct fault_action *a),
                        unsigned a, unsigned b, uint64_t x)
{
    schedule(f, ns,
             (struct fault_action){.faults = f, .fn = fn, .a = a, .b = b, .x = x, .surely = true});
}

const char *fault_host(struct faults *f, unsigned i)
{
    struct cluster *c = f->run->cluster;
    return i < c->n_nodes ? c->node[i].host : c->frontend[i - c->n_nodes].host;
}

/* ---- processes ---- */

static void start_node(struct machine *n)
{
    if (!n->reactor && !n->refused && !n->absent && !n->cluster->broken)
        cluster_start_node(n);
}

static void start_frontend(struct frontend *f)
{
    if (!f->reactor && !f->cluster->broken)
        cluster_start_frontend(f);
}

static void resume_node(struct machine *n)
{
    if (n->paused && n->storage_gone_ns) /* a paused process notices nothing */
        n->storage_gone_ns = sim_now(n->cluster->world);
    if (n->reactor && n->paused)
        sim_resume(n->reactor);
    n->paused = false;
}

static void resume_frontend(struct frontend *f)
{
    struct cluster *c = f->cluster;
    if (f->stopped_clock_ns) {
        sim_set_clock(f->reactor, f->stopped_clock_ns);
        /* EXEMPT(broken_lease) */
        history_excuse_session(((struct trial *)c->user)->history, f->session);
        c->false_leases_until_ns = sim_now(c->world) + c->lease_ms * NS_PER_MS;
        f->stopped_clock_ns = 0;
    }
    if (f->reactor && f->paused)
        sim_resume(f->reactor);
    f->paused = false;
}

void faults_revive(struct faults *f, unsigned i)
{
    struct cluster *c = f->run->cluster;
    if (i < c->n_nodes) {
        resume_node(&c->node[i]);
        start_node(&c->node[i]);
    } else {
        resume_frontend(&c->frontend[i - c->n_nodes]);
        start_frontend(&c->frontend[i - c->n_nodes]);
    }
}

void fault_restart_node(struct fault_action *a)
{
    start_node(&a->faults->run->cluster->node[a->a]);
}

static void on_restart_frontend(struct fault_action *a)
{
    start_frontend(&a->faults->run->cluster->frontend[a->a]);
}

static void on_resume(struct fault_action *a)
{
    struct cluster *c = a->faults->run->cluster;
    if (a->a < c->n_nodes)
        resume_node(&c->node[a->a]);
    else
        resume_frontend(&c->frontend[a->a - c->n_nodes]);
}

bool faults_crash_node(struct faults *f, struct machine *n, enum sim_crash how, uint64_t outage_ns)
{
    if (!n->reactor || n->formatting)
        return false;
    cluster_crash_node(n, how);
    fault_later(f, outage_ns, fault_restart_node, n->index, 0, 0);
    return true;
}

static bool crash_node(struct faults *f, struct fault_rng *g, enum sim_crash how)
{
    struct machine *n = &f->run->cluster->node[fault_draw(g, 0, f->run->cluster->n_nodes - 1)];
    uint64_t ns = fault_outage(g);
    fault_say(f, "%s %s, back in %.3f s", n->host, how == SIM_POWER ? "loses power" : "is killed",
              (double)ns / 1e9);
    return faults_crash_node(f, n, how, ns);
}

static bool crash_all(struct faults *f, struct fault_rng *g)
{
    bool any = false;
    fault_say(f, "all replicas lose power");
    for (unsigned i = 0; i < f->run->cluster->n_nodes; i++)
        any |= faults_crash_node(f, &f->run->cluster->node[i], SIM_POWER, fault_outage(g));
    return any;
}

bool faults_crash_frontend(struct faults *f, struct frontend *fe, enum sim_crash how,
                           uint64_t outage_ns)
{
    if (!fe->reactor)
        return false;
    cluster_crash_frontend(fe, how);
    if (fe->index < f->run->cluster->n_services) /* A tool is not restarted. */
        fault_later(f, outage_ns, on_restart_frontend, fe->index, 0, 0);
    return true;
}

static bool crash_any_frontend(struct faults *f, struct fault_rng *g, enum sim_crash how)
{
    struct frontend *fe =
        &f->run->cluster->frontend[fault_draw(g, 0, f->run->cluster->n_services - 1)];
    uint64_t ns = fault_outage(g);
    fault_say(f, "%s %s, back in %.3f s", fe->host, how == SIM_POWER ? "loses power" : "is killed",
              (double)ns / 1e9);
    return faults_crash_frontend(f, fe, how, ns);
}

static bool race(struct faults *f, struct fault_rng *g)
{
    uint64_t ns = fault_outage(g);
    bool any = false;
    fault_say(f, "all front ends are killed, back together in %.3f s", (double)ns / 1e9);
    for (unsigned i = 0; i < f->run->cluster->n_services; i++)
        any |= faults_crash_frontend(f, &f->run->cluster->frontend[i], SIM_KILL,
                                     ns + fault_draw(g, 0, NS_PER_MS));
    return any;
}

bool faults_pause(struct faults *f, unsigned i, uint64_t ns)
{
    struct cluster *c = f->run->cluster;
    struct sim_reactor *r =
        i < c->n_nodes ? c->node[i].reactor : c->frontend[i - c->n_nodes].reactor;
    bool *paused = i < c->n_nodes ? &c->node[i].paused : &c->frontend[i - c->n_nodes].paused;
    fault_say(f, "%s is paused for %.3f s", fault_host(f, i), (double)ns / 1e9);
    if (!r || *paused)
        return false;
    *paused = true;
    sim_pause(r);
    fault_later(f, ns, on_resume, i, 0, 0);
    return true;
}

static bool pause_host(struct faults *f, struct fault_rng *g, unsigned first, unsigned n)
{
    unsigned i = first + (unsigned)fault_draw(g, 0, n - 1);
    return faults_pause(f, i, fault_outage(g));
}

/* Sets a lasting drift, at the bound or within it. */
static bool drift(struct faults *f, struct fault_rng *g)
{
    struct cluster *c = f->run->cluster;
    unsigned i = (unsigned)fault_draw(g, 0, f->n_hosts - 1);
    uint64_t ppm = fault_chance(g, 2) ? DRIFT_MAX_PPM : fault_draw(g, 0, DRIFT_MAX_PPM);
    int32_t signed_ppm = fault_chance(g, 2) ? -(int32_t)ppm : (int32_t)ppm;
    struct sim_reactor *r =
        i < c->n_nodes ? c->node[i].reactor : c->frontend[i - c->n_nodes].reactor;
    fault_say(f, "the clock of %s drifts by %d ppm", fault_host(f, i), signed_ppm);
    if (!r)
        return false;
    sim_set_drift(r, signed_ppm);
    return true;
}

/* ---- the schedule ---- */

static bool apply_to_process(struct faults *f, enum fault kind, struct fault_rng *g)
{
    switch (kind) {
    case FAULT_KILL:
        return crash_node(f, g, SIM_KILL);
    case FAULT_POWER:
        return crash_node(f, g, SIM_POWER);
    case FAULT_ALL_POWER:
        return crash_all(f, g);
    case FAULT_PAUSE_REPLICA:
        return pause_host(f, g, 0, f->run->cluster->n_nodes);
    case FAULT_PAUSE_FRONTEND:
        return pause_host(f, g, f->run->cluster->n_nodes, f->run->cluster->n_services);
    case FAULT_DRIFT:
        return drift(f, g);
    case FAULT_FRONTEND_KILL:
        return crash_any_frontend(f, g, SIM_KILL);
    case FAULT_FRONTEND_POWER:
        return crash_any_frontend(f, g, SIM_POWER);
    case FAULT_FRONTEND_RACE:
        return race(f, g);
    case FAULT_STORM:
        return faults_storm(f, g);
    case FAULT_ROT_STORM:
    case FAULT_STALE_STREAM:
    case FAULT_LATE_ANSWERS:
    case FAULT_REPAIR_STORM:
    case FAULT_TORN_LOG:
    case FAULT_TAILS:
        return faults_scene(f, kind, g);
    case FAULT_DELAYED_FLOW:
    case FAULT_GUEST_FRONTEND:
    case FAULT_DEPOSED_HOLDER:
    case FAULT_STALE_TICKET:
        return guests_apply_fault(f, kind, g);
    case FAULT_STOPPED_CLOCK:
        wide_stop_clock(f, g);
        return false; /* It is counted when the clock stops. */
    case FAULT_SLOW_GROUP:
        return wide_delay_group(f, g);
    default:
        return false;
    }
}

void faults_apply(struct faults *f, enum fault kind, struct fault_rng *g)
{
    if (!faults_net_apply(f, kind, g) && !faults_disk_apply(f, kind, g) &&
        apply_to_process(f, kind, g))
        fault_count(f, kind);
}

static enum fault choose(const struct faults *f, struct fault_rng *g)
{
    uint64_t x = fault_draw(g, 0, f->total - 1);
    for (unsigned k = 0; k < FAULT_KINDS; k++) {
        if (x < f->weight[k])
            return k;
        x -= f->weight[k];
    }
    assert(!"the weights' sum is their total");
    return FAULT_KINDS;
}

static void plan(struct faults *f);

static void fault_event(void *user)
{
    struct faults *f = user;
    struct trial *r = f->run;
    if (r->faults_over || r->cluster->broken)
        return;
    struct fault_rng g = fault_stream(f, f->next);
    fault_draw(&g, f->gap_ns.min, f->gap_ns.max); /* plan() drew it */
    enum fault kind = choose(f, &g);
    if (!run_skips(r->options, f->next)) {
        sim_fold(r->world, (uint64_t)kind << 32 | f->next);
        faults_apply(f, kind, &g);
    }
    f->next++;
    plan(f);
}

static void plan(struct faults *f)
{
    struct fault_rng g = fault_stream(f, f->next);
    uint64_t gap = fault_draw(&g, f->gap_ns.min, f->gap_ns.max);
    sim_at(f->run->world, sim_now(f->run->world) + gap, fault_event, f);
}

/* Some kinds are only consequences of other faults. */
static bool is_drawn(unsigned kind)
{
    return kind != FAULT_RESTART_AFTER_ERROR && kind != FAULT_REFUSED_START;
}

/* Makes the volume larger than the initial stores, so that they must grow and notice a full
 * disk. */
static void make_room_scarce(struct faults *f, struct fault_rng *g)
{
    if (f->weight[FAULT_FULL_DISK] == 0 || f->run->scale.large || fault_chance(g, 3))
        return;
    f->weight[FAULT_FULL_DISK] += 50;
    f->total += 50;
    f->run->scale.sizes.extent_bytes = 2 * SIM_MIB;
    f->run->scale.sizes.volume_bytes = fault_draw(g, 10, 20) * SIM_MIB;
    f->run->scale.scattered = f->run->scale.fills = true;
    if (f->run->scale.requests < 600)
        f->run->scale.requests = 600;
}

static void draw_weights(struct faults *f)
{
    struct fault_rng g = fault_stream(f, UINT64_MAX);
    uint64_t on_of_ten = fault_draw(&g, 1, 8);
    /* Such a run has no other faults. */
    bool storm = fault_chance(&g, 4) || f->run->options->storms;
    for (unsigned k = 0; k < FAULT_ROT_STORM; k++) { /* The later kinds belong to scenarios. */
        uint64_t on = fault_draw(&g, 0, 9), extreme = fault_draw(&g, 0, 9);
        uint64_t weight = extreme == 0 ? fault_draw(&g, 20, 100) : fault_draw(&g, 1, 10);
        f->weight[k] = on < on_of_ten && is_drawn(k) ? (uint32_t)weight : 0;
        if (storm)
            f->weight[k] = k == FAULT_STORM;
        f->total += f->weight[k];
    }
    if (storm) { /* Many sessions end with writes in flight. */
        f->run->scale.sizes.lease_ms = (uint32_t)fault_draw(&g, 20, 80);
        f->run->scale.requests *= 4;
    }
    make_room_scarce(f, &g);
    uint64_t mean = fault_draw_log(&g, 5 * NS_PER_MS, NS_PER_S);
    f->gap_ns = (struct sim_range){mean / 10, 2 * mean};
}

static void draw_timing(struct trial *r)
{
    struct sim_config *cfg = sim_config(r->world);
    uint64_t slow = draw(r, 0, 4) == 0 ? 20 : 1;
    cfg->write_ns = (struct sim_range){20000, 150000 * slow};
    cfg->durable_ns = (struct sim_range){20000, 200000 * slow};
    cfg->latency_ns = (struct sim_range){5000, 100000 * slow};
    /* A separate stream leaves the other runs unchanged. */
    struct fault_rng g = fault_stream(r->faults, UINT64_MAX - 8);
    cfg->cuts_spoil = fault_chance(&g, 8);
}

/* Moves the part of the volume that clients write, so that it begins within a chunk or lies in two
 * regions. The volume is thin, so the unused part before it costs nothing. */
static void draw_position(struct faults *f)
{
    struct fault_rng g = fault_stream(f, UINT64_MAX - 50);
    struct cluster_sizes *z = &f->run->scale.sizes;
    uint64_t shape = fault_draw(&g, 0, 2), blocks = z->volume_bytes / BLOCK_SIZE;
    if (f->scenario_kind == SCENARIO_GUESTS) /* It has chosen the position. */
        shape = 0;
    if (shape == 1)
        z->unused_bytes = fault_draw(&g, 1, CHUNK_BLOCKS - 1) * BLOCK_SIZE;
    if (shape == 2 && f->scenario_kind != SCENARIO_RESTORE)
        z->unused_bytes =
            (fault_draw(&g, 1, 3) * REGION_BLOCKS - fault_draw_log(&g, 1, blocks - 1)) * BLOCK_SIZE;
    if (z->codes_others) /* A region of a member has twice as many of the volume's blocks. */
        z->unused_bytes = (z->unused_bytes +
                           (z->unused_bytes > SIM_MIB && shape == 2) * REGION_BLOCKS * BLOCK_SIZE) &
                          ~(uint64_t)BLOCK_SIZE;
    z->volume_bytes += z->unused_bytes;
}

/* The limits are moderate, because the checks expect a lease of 20 ms to hold without faults. */
static void draw_capacities(struct trial *r)
{
    struct sim_config *cfg = sim_config(r->world);
    if (r->options->seed % 7 != 6)
        return;
    cfg->port.bytes_per_s = draw(r, 100, 1200) * SIM_MIB;
    cfg->port.queue_ns = draw(r, 0, NS_PER_MS);
    cfg->drive = sim_drive_draw(r->world, (enum sim_drive_kind)draw(r, SIM_SATA_SSD, SIM_NVME));
    cfg->cpu = SIM_CPU_TYPICAL;
    cfg->listen_backlog = 512;
}

void faults_draw(struct trial *r)
{
    struct faults *f = must_calloc(1, sizeof *f);
    r->faults = f;
    f->run = r;
    f->seed = r->options->seed;
    list_init(&f->actions);
    draw_timing(r);
    draw_capacities(r);
    if (r->managed) { /* managed/faults.c has its own schedule. */
        sim_config(r->world)->faults_spare_local = true;
        f->scenario_kind = SCENARIO_NONE;
        faults_storage_draw(f);
        return;
    }
    draw_weights(f);
    witness_draw(f);
    faults_draw_scenario(f);
    draw_position(f);
    members_draw(f);
    wide_draw(f);
    resizes_draw(f);
    faults_storage_draw(f);
    snapshot_work_draw(f);
    chain_draw(f);
    r->scale.sizes.has_local_copies = f->seed % 13 >= 9;
    /* The scripts of three scenarios cut a running replica off from all front ends. */
    sim_config(r->world)->faults_spare_local = f->scenario_kind != SCENARIO_STATUS &&
                                               f->scenario_kind != SCENARIO_RESTORE &&
                                               f->scenario_kind != SCENARIO_STAMPS;
}

void faults_start(struct trial *r)
{
    struct fault_rng g = fault_stream(r->faults, UINT64_MAX - 1);
    r->faults->n_hosts = r->cluster->n_nodes + r->cluster->n_services + r->scale.sizes.spares;
    faults_disk_start(r->faults, &g);
    /* EXEMPT(beyond_redundancy) */
    r->may_be_unreadable = r->options->beyond;
    if (r->faults->total > 0)
        plan(r->faults);
    members_start(r);
    resizes_start(r);
    faults_storage_start(r->faults);
    faults_lost_start(r->faults);
    witness_start(r->faults);
    wide_start(r->faults);
    chain_start(r->faults);
}

void faults_end_outages(struct trial *r)
{
    struct cluster *c = r->cluster;
    struct faults *f = r->faults;
    list_for_each(l, &f->actions) {
        struct fault_action *a = container_of(l, struct fault_action, link);
        if (!a->surely)
            a->fn = NULL;
    }
    f->storm = f->scene.on = false;
    faults_net_stop(f);
    faults_disk_stop(f);
    members_stop(r);
    resizes_stop(r);
    for (unsigned i = 0; i < c->n_nodes; i++)
        cluster_restore_storage(&c->node[i]);
    for (unsigned i = 0; i < c->n_nodes + c->n_services; i++)
        faults_revive(f, i);
}

void faults_stop(struct trial *r)
{
    r->faults_over = true;
    fault_say(r->faults, "the faults are over");
    faults_end_outages(r);
}

void faults_fill_result(const struct trial *r, struct run_result *ret)
{
    static_assert(sizeof ret->faults == sizeof r->faults->count, "one count for each kind");
    memcpy(ret->faults, r->faults->count, sizeof ret->faults);
    ret->n_planned = r->faults->next;
}

void faults_free(struct trial *r)
{
    members_free(r);
    resizes_free(r);
    for (struct list *l; (l = list_pop_front(&r->faults->actions));)
        free(container_of(l, struct fault_action, link));
    free(r->faults->disk);
    free(r->faults->lost);
    free(r->faults);
    r->faults = NULL;
}
