/* SPDX-License-Identifier: Apache-2.0 */
/* One run of the load mode, and the checks that its scenes share. */
#include <stdarg.h>
#include <stdio.h>

#include "base/log/log.h"
#include "base/util/must.h"
#include "replica/shard/shard.h"
#include "tests/sim/load/load.h"

#define STEP_NS (10 * NS_PER_MS)
#define NAMED_SCENES 20u /* The last scenes run only on request. */

static const struct scene_entry {
    const char *name;
    void (*play)(struct load *l);
} scenes[] = {
    {"saturated", load_play_saturated},
    {"shares", load_play_shares},
    {"read-shares", load_play_read_shares},
    {"neighbor", load_play_neighbor},
    {"connections", load_play_connections},
    {"no-majority", load_play_no_majority},
    {"no-space", load_play_no_space},
    {"lagging", load_play_lagging},
    {"damaged", load_play_damaged},
    {"reopen", load_play_reopen},
    {"restored", load_play_restored},
    {"pause", load_play_pause},
    {"storm", load_play_storm},
    {"peer-storm", load_play_peer_storm},
    {"slow-link", load_play_slow_link},
    {"local", load_play_local},
    {"local-hang", load_play_local_hang},
    {"shared", load_play_shared},
    {"shared-coded", load_play_shared_coded},
    {"coded-slow", load_play_coded_slow},
    {"coded-hang", load_play_coded_hang},
    {"rebuild", load_play_rebuild},
    {"coded-rebuild", load_play_coded_rebuild},
    {"move", load_play_move},
    {"scrub", load_play_scrub},
    {"chain", load_play_chain},
    {"chain-shared", load_play_chain_shared},
    {"chain-faults", load_play_chain_faults},
    {"chain-slow", load_play_chain_slow},
    {"returning", load_play_returning},
    {"hopeless", load_play_hopeless},
    {"entries", load_play_entries},
    {"entries-full", load_play_entries_full},
};

static const struct scene_entry *find_scene(const char *name)
{
    for (unsigned i = 0; i < ARRAY_LEN(scenes); i++)
        if (strcmp(scenes[i].name, name) == 0)
            return &scenes[i];
    return NULL;
}

bool load_has_scene(const char *name)
{
    return find_scene(name) != NULL;
}

void load_fail(struct load *l, const char *format, ...)
{
    struct run_result *r = l->result;
    if (r->failed)
        return;
    r->failed = true;
    size_t n = (size_t)snprintf(r->why, sizeof r->why, "%s: ", l->scene);
    va_list ap;
    va_start(ap, format);
    vsnprintf(r->why + n, sizeof r->why - n, format, ap);
    va_end(ap);
}

void load_print(struct load *l, const char *format, ...)
{
    if (!l->options->figures || l->result->failed)
        return;
    printf("%12.6f %s: ", (double)sim_now(l->world) / 1e9, l->scene);
    va_list ap;
    va_start(ap, format);
    vprintf(format, ap);
    va_end(ap);
    putchar('\n');
}

static void print_log(void *user, enum log_level level, const char *text)
{
    const struct load *l = user;
    if (l->options->log)
        printf("%12.6f     %s: %s\n", (double)sim_now(l->world) / 1e9, sim_running_host(l->world),
               text);
}

/* ---- leases and connections ---- */

struct flows {
    unsigned n;
    uint32_t last;
};

static struct flows count_flows(struct load *l, uint32_t disks, uint32_t up_to)
{
    struct flows found = {0};
    for (unsigned f = 0; f < l->n_frontends; f++) {
        for (unsigned d = 0; d < l->n_disks; d++) {
            const char *host = l->frontend[f].node.host, *address = l->disk[d].node.address;
            uint32_t flow = 0;
            while (disks >> d & 1 && (flow = sim_flow_next(l->world, host, address, flow)) &&
                   flow <= up_to)
                found = (struct flows){found.n + 1, (uint32_t)max_u64(found.last, flow)};
        }
    }
    return found;
}

unsigned load_count_connections(struct load *l)
{
    return count_flows(l, UINT32_MAX, UINT32_MAX).n;
}

void load_settle(struct load *l)
{
    load_wait(l, 6 * NS_PER_S);
}

void load_watch(struct load *l, uint32_t disks)
{
    load_settle(l);
    struct flows flows = count_flows(l, disks, UINT32_MAX);
    l->watch.disks = disks;
    l->watch.last_flow = flows.last;
    l->watch.n_connections = flows.n;
}

static void check_connections(struct load *l)
{
    unsigned n = count_flows(l, l->watch.disks, l->watch.last_flow).n;
    if (n < l->watch.n_connections)
        load_fail(l, "%u of %u connections between front ends and working disks have ended",
                  l->watch.n_connections - n, l->watch.n_connections);
}

static void check_leases(struct load *l)
{
    for_each_volume(v, l) {
        const struct volume *open = load_find_open(v);
        if (v->was_ready && !v->is_blocked && !(open && volume_has_lease(open)))
            load_fail(l, "%s has lost its lease, although a majority of its disks works", v->name);
    }
}

/* ---- invariants ---- */

/* Checks the daemon that has made a step. */
static void check_invariants(void *user, struct sim_reactor *stepped)
{
    struct load *l = user;
    const struct reactor *r = sim_reactor_io(stepped);

    for (unsigned i = 0; i < l->n_disks && r->index < l->n_shards; i++) {
        const struct load_disk *d = &l->disk[i];
        const struct replica *shard = d->process ? d->shards.replica[r->index] : NULL;
        if (!shard || shard->reactor != r || !shard->store)
            continue;

        const char *broken = invariants_of_store(&l->invariants, shard->store);
        if (broken)
            load_fail(l, "%s: %s", d->node.name, broken);
    }

    for (unsigned i = 0; i < l->n_frontends && r->index < l->n_threads; i++) {
        const struct service *s = l->frontend[i].service[r->index];
        if (!s || s->reactor != r)
            continue;

        const char *broken = invariants_of_service(&l->invariants, s);
        if (broken)
            load_fail(l, "%s: %s", l->frontend[i].node.name, broken);
    }
}

/* ---- time ---- */

static void set_flag(void *flag)
{
    *(bool *)flag = true;
}

/* sim_run_for() would wake all reactors. That would use their quotas, and hide a missing timer. */
bool load_step(struct load *l, uint64_t deadline_ns)
{
    bool is_over = false;
    if (l->result->failed || sim_now(l->world) >= deadline_ns)
        return false;
    sim_at(l->world, min_u64(deadline_ns, sim_now(l->world) + STEP_NS), set_flag, &is_over);
    while (!is_over)
        sim_step(l->world);
    if (l->watch.disks)
        check_leases(l);
    return true;
}

void load_wait(struct load *l, uint64_t ns)
{
    (void)LOAD_AWAIT(l, false, ns);
}

/* ---- the run ---- */

static void set_defaults(struct load *l)
{
    struct sim_config *c = sim_config(l->world);
    c->whole_chunks = c->faults_spare_local = true;
    c->pipe_bytes = 2 * MIB;
    c->listen_backlog = 512;
    c->create_ns = (struct sim_range){NS_PER_MS, 10 * NS_PER_MS};
    c->port = (struct sim_port){.bytes_per_s = 1250000000, .queue_ns = NS_PER_MS};
    c->drive = sim_drive_draw(l->world, (enum sim_drive_kind)(l->variant % SIM_DRIVE_KINDS));
    c->cpu = SIM_CPU_TYPICAL;
    l->n_disks = 3;
    l->n_shards = l->n_frontends = l->n_threads = 1;
    l->wal_bytes = 256 * MIB;
    l->volume_bytes = LOAD_VOLUME_BYTES;
    l->retain_bytes = 64 * MIB;
}

void run_load_seed(const struct run_options *o, struct run_result *ret)
{
    unsigned n_drawn = ARRAY_LEN(scenes) - NAMED_SCENES;
    const struct scene_entry *scene = o->load[0] ? find_scene(o->load) : &scenes[o->seed % n_drawn];
    struct load *l = must_calloc(1, sizeof *l);
    l->world = sim_world_new(o->seed);
    l->options = o;
    l->result = ret;
    l->scene = scene->name;
    l->variant = o->load[0] ? o->seed : o->seed / n_drawn;
    l->volume = must_calloc(LOAD_VOLUMES_MAX, sizeof *l->volume);
    l->payload = memset(must_calloc(1, MIB), 0x5a, MIB);
    log_set_sink(print_log, l);
    sim_after_steps(l->world, check_invariants, l);
    set_defaults(l);
    scene->play(l);
    load_verify(l);
    check_connections(l);
    ret->hash = sim_hash(l->world);
    ret->simulated_ns = sim_now(l->world);
    sim_world_free(l->world);
    log_set_sink(NULL, NULL);
}
