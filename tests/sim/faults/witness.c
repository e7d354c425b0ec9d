/* SPDX-License-Identifier: Apache-2.0 */
/* See witness.h. */
#include "tests/sim/faults/witness.h"

#include "base/util/mark.h"
#include "tests/sim/checks/views.h"
#include "tests/sim/workload/mover.h"

#define WATCH_NS (2 * NS_PER_MS)
#define LOOK_NS (100 * NS_PER_MS)
#define QUIET_NS (60 * NS_PER_S)

void witness_draw(struct faults *f)
{
    struct fault_rng g = fault_stream(f, UINT64_MAX - 110);
    const struct run_options *o = f->run->options;
    struct cluster_sizes *z = &f->run->scale.sizes;
    z->has_witness = fault_chance(&g, 4) || o->witness || o->scenario_kind == SCENARIO_WITNESS;
    z->witness = (unsigned)fault_draw(&g, 0, SIM_REPLICAS - 1);
    z->has_witness &= !o->erasure && !o->chained;
    z->codes_others = (fault_chance(&g, 6) && !z->has_witness && !o->chained) || o->erasure;
    /* These scenarios have many clones, which should also have a base with copies. */
    bool has_clones = o->scenario_kind == SCENARIO_SNAPSHOTS || o->scenario_kind == SCENARIO_WIDE;
    z->is_coded = z->codes_others && !(has_clones && fault_chance(&g, 4));
}

/* ---- the scene: the victim is away, and other[0] is destroyed ---- */

static struct machine *machine_at(const struct faults *f, unsigned i)
{
    return &f->run->cluster->node[i];
}

static void destroy(struct fault_action *a)
{
    struct faults *f = a->faults;
    struct cluster *c = f->run->cluster;
    struct machine *n = machine_at(f, f->scene.other[0]);
    fault_tell(f->run, "%s is destroyed", n->host);
    fault_count(f, FAULT_DISK_LOST);
    checks_damage(f->run->checks, n->index);
    cluster_lose_disk(n);
    cluster_new_disk(n);
    /* A front end may still have the entries and know their commit. */
    for (unsigned i = fault_chance(&f->scene.g, 2) ? 0 : c->n_services; i < c->n_services; i++)
        faults_crash_frontend(f, &c->frontend[i], SIM_KILL, NS_PER_MS);
    if (fault_chance(&f->scene.g, 3))
        faults_crash_node(f, machine_at(f, f->scene.other[1]), SIM_POWER, NS_PER_MS);
}

static bool log_has_passed(const struct machine *n, uint64_t slot)
{
    const struct acceptor *a = n->ready ? peek_acceptor(n, SIM_GROUP) : NULL;
    return a && a->log.base.slot > slot;
}

static void stall(struct fault_action *a);

/* a->x is the last slot that the victim may have. */
static void watch_logs(struct fault_action *a)
{
    struct faults *f = a->faults;
    struct scene *s = &f->scene;
    bool is_outrun = log_has_passed(machine_at(f, s->other[1]), a->x);
    if (!is_outrun && sim_now(f->run->world) < s->until_ns) {
        fault_later(f, WATCH_NS, watch_logs, 0, 0, a->x);
        return;
    }
    uint64_t back_ns = fault_draw_log(&s->g, NS_PER_MS, f->run->scale.fault_ns / 8);
    uint64_t next_ns = back_ns + fault_draw_log(&s->g, 4 * NS_PER_MS, f->run->scale.fault_ns / 8);
    fault_later(f, back_ns, fault_restart_node, s->victim, 0, 0);
    if (s->left-- > 0) {
        fault_later(f, next_ns, stall, 0, 0, 0);
        return;
    }
    MARK_IF(is_outrun && f->run->scale.sizes.is_coded,
            "operator: only one member has the stripes that another lacks");
    MARK_IF(is_outrun && f->run->scale.sizes.has_witness &&
                s->other[1] == f->run->scale.sizes.witness,
            "operator: only the witness has the blocks that a copy lacks");
    fault_later(f, fault_chance(&s->g, 3) ? next_ns : back_ns - 1, destroy, 0, 0, 0);
}

static void leave(struct fault_action *a)
{
    struct faults *f = a->faults;
    struct scene *s = &f->scene;
    unsigned step = (unsigned)fault_draw(&s->g, 1, 2), stays = f->run->scale.sizes.witness;
    if (s->left > 0 || fault_chance(&s->g, 4))
        stays = (unsigned)fault_draw(&s->g, 0, SIM_REPLICAS - 1);
    s->victim = (stays + step) % SIM_REPLICAS;
    s->other[0] = (stays + 2 * step) % SIM_REPLICAS;
    s->other[1] = stays;
    s->until_ns = sim_now(f->run->world) + f->run->scale.fault_ns / (s->left > 0 ? 6 : 3);
    fault_tell(f->run, "%s is away", machine_at(f, s->victim)->host);
    cluster_crash_node(machine_at(f, s->victim), fault_chance(&s->g, 2) ? SIM_KILL : SIM_POWER);
    workload_add_requests(f->run, 200);
    workload_hurry(f->run, NS_PER_MS);
    fault_later(f, 0, watch_logs, 0, 0, f->run->cluster->models->volume[0]->chosen);
}

/* Gives the witness some blocks, which empty entries then replace before it has erased them. */
static void stall(struct fault_action *a)
{
    struct faults *f = a->faults;
    uint64_t ns = fault_draw(&f->scene.g, 30, 100) * NS_PER_MS;
    if (fault_chance(&f->scene.g, 2))
        faults_pause(f, (f->run->scale.sizes.witness + 1) % SIM_REPLICAS, ns);
    workload_hurry(f->run, 0);
    fault_later(f, 3 * ns, leave, 0, 0, 0);
}

void witness_start(struct faults *f)
{
    if (f->scenario_kind != SCENARIO_WITNESS)
        return;
    struct scene *s = &f->scene;
    *s = (struct scene){.on = true, .g = fault_stream(f, UINT64_MAX - 111)};
    s->left = (unsigned)fault_draw(&s->g, 0, 2); /* Earlier absences, without a loss. */
    fault_later(f, fault_draw(&s->g, 0, f->run->scale.fault_ns / 6), stall, 0, 0, 0);
}

/* ---- in a coded group: a second member stops while the destroyed one is rebuilt ---- */

static bool is_fetching(void *user)
{
    const struct machine *n = user;
    struct store_resync_state st = {0};
    if (peek_member(n, SIM_GROUP))
        store_resync_state(n->replica->store, SIM_GROUP, &st);
    return st.resyncing;
}

static void note_rebuilt(void *user)
{
    *(bool *)user = true;
}

static void rebuild(struct faults *f)
{
    struct cluster *c = f->run->cluster;
    struct machine *n = machine_at(f, f->scene.other[0]), *peer = machine_at(f, f->scene.victim);
    struct mover_goal goal = {.leaving = c->founders.voter[n->index], .target = n};
    static bool done;
    done = false;
    struct mover *m = mover_start(f->run, &goal, note_rebuilt, &done);
    if (sim_run_until(c->world, is_fetching, n, 2 * NS_PER_S)) {
        MARK("operator: a second member stops during a rebuild");
        cluster_crash_node(peer, SIM_KILL);
        sim_run_for(c->world, QUIET_NS / 4);
        if (store_lacks_blocks(n->replica->store, SIM_GROUP))
            cluster_fail(c, "erasure: E12: %s gives up fragments while %s is away", n->host,
                         peer->host);
        cluster_start_node(peer);
    }
    for (uint64_t ns = 0; !c->broken && !(done && cluster_is_in_sync(c)); ns += LOOK_NS) {
        if (ns > QUIET_NS)
            cluster_fail(c, "liveness: a coded member is not rebuilt: %s", mover_describe(m));
        sim_run_for(c->world, LOOK_NS);
    }
}

void witness_finish(struct trial *r)
{
    struct cluster *c = r->cluster;
    if (c->models->stale || r->faults->scenario_kind == SCENARIO_STAMPS) /* It has no model. */
        return;
    if (c->sizes.is_coded && r->faults->scenario_kind == SCENARIO_WITNESS && !c->broken &&
        machine_at(r->faults, r->faults->scene.other[0])->replaced)
        rebuild(r->faults);
    for (uint64_t ns = 0; !c->broken && !views_witness_is_empty(c->models->volume[0]);
         ns += LOOK_NS) {
        if (ns > QUIET_NS)
            cluster_fail(c,
                         "space: a member keeps blocks for others a minute after the last write");
        sim_run_for(r->world, LOOK_NS);
    }
}
