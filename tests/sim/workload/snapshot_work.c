/* SPDX-License-Identifier: Apache-2.0 */
/* See snapshot_work.h. */
#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/group/group.h"
#include "replica/store/store_internal.h"
#include "tests/sim/checks/views.h"
#include "tests/sim/workload/snapshot_internal.h"
#include "tests/sim/workload/workload_internal.h"

#define LIVENESS_NS (120 * NS_PER_S)
#define LOOK_NS (20 * NS_PER_MS)

/* ---- for the clients ---- */

struct model_snapshot *snapshot_work_pick(struct snapshot_work *all, struct model *m)
{
    struct model_snapshot *picked = NULL;
    for (unsigned i = 0, n = 0; i < m->n_snapshots; i++)
        if (model_is_named(&m->snapshot[i], m->chosen) && fault_chance(&all->g, ++n))
            picked = &m->snapshot[i];
    return picked;
}

void snapshot_work_connect(struct snapshot_work *all, struct nbd_client *c, const char *name,
                           const char *context, bool read_only)
{
    struct frontend *f = &all->run->cluster->frontend[fault_draw(&all->g, 0, SIM_FRONTENDS - 1)];
    struct nbd_client_options o = {
        .address = f->nbd_address,
        .export_name = name,
        .context = context,
        .read_only = read_only,
        .option = {fault_chance(&all->g, 2) ? NBD_OPT_STRUCTURED_REPLY : NBD_OPT_EXTENDED_HEADERS,
                   NBD_OPT_SET_META_CONTEXT, NBD_OPT_GO},
        .n_options = 3};
    nbd_client_connect(c, &o);
}

/* Most requests go to the blocks that the clients of the first volume write most. */
void snapshot_work_draw_range(struct snapshot_work *all, uint64_t end, uint64_t most,
                              struct nbd_io *io)
{
    const struct workload *w = all->run->workload;
    const struct cell_area *a = &w->cells.area[0];
    uint64_t low = all->models->first_block, high = end - 1;
    if (a->block < end && !fault_chance(&all->g, 4)) {
        low = a->block;
        high = min_u64(high, low + w->hot / a->per_block);
    }
    uint64_t block = low + fault_draw(&all->g, 0, (high - low) >> fault_draw(&all->g, 0, 3));
    if (sizes_are_wide(&all->run->scale.sizes))
        block += fault_draw(&all->g, 0, (end - 1 - block) / CHUNK_BLOCKS) * CHUNK_BLOCKS;
    io->offset = block * BLOCK_SIZE;
    io->length = (uint32_t)fault_draw_log(&all->g, 1, min_u64(most, end - block)) * BLOCK_SIZE;
}

/* EXEMPT(waiting_and_retrying), EXEMPT(user_deletion) */
bool snapshot_work_excuse_error(const struct tended *t, uint32_t error)
{
    const struct trial *r = t->all->run;
    return error == NBD_ESHUTDOWN ||
           (error == NBD_EIO &&
            (r->cluster->fail_after_ns || r->may_be_unreadable || tended_is_deleted(t)));
}

/* ---- during the faults ---- */

void snapshot_work_draw(struct faults *f)
{
    struct trial *r = f->run;
    struct fault_rng g = fault_stream(f, UINT64_MAX - 70);
    enum scenario_kind k = f->scenario_kind;
    bool in_scenario = k == SCENARIO_SNAPSHOTS || k == SCENARIO_WIDE ||
                       (k == SCENARIO_WITNESS && fault_chance(&g, 2));
    bool one_volume = k == SCENARIO_STATUS; /* It checks the status by that volume alone. */
    bool ends_checks =
        k == SCENARIO_RESTORE || k == SCENARIO_STAMPS; /* The model ends with them. */
    bool drawn = fault_chance(&g, 3);
    bool takes_none =
        ends_checks || k == SCENARIO_GUESTS || !(drawn || in_scenario || r->options->snapshots);
    if (takes_none && !sizes_are_wide(&r->scale.sizes))
        return;
    struct snapshot_work *all = r->snapshots = must_calloc(1, sizeof *all);
    bool many = k == SCENARIO_SNAPSHOTS && fault_chance(&g, 10); /* The table has several pages. */
    all->run = r;
    all->wishes_left = (unsigned)fault_draw(&g, many ? 80 : 4, many ? 100 : in_scenario ? 80 : 30);
    all->n_kept = many ? 40 : (unsigned)fault_draw(&g, 1, 8);
    all->n_names = many ? 1000 : (unsigned)fault_draw(&g, all->n_kept, 3 * all->n_kept);
    all->n_volumes = many || takes_none || one_volume || fault_chance(&g, in_scenario ? 3 : 2)
                         ? 0
                         : (unsigned)fault_draw(&g, 1, in_scenario ? MODEL_VOLUMES_MAX - 2 : 3);
    if (k == SCENARIO_WIDE) /* Each of them then gets more rewrites. */
        all->n_volumes = (all->n_volumes + 2) / 3;
    all->requests_left = 4 * all->wishes_left;
    all->reply_one_in = 1 + 4 * r->scale.requests / all->wishes_left;
    all->gap_ns = 3 * r->scale.fault_ns / all->wishes_left;
    all->takes_none = takes_none;
    all->wishes_left *= !takes_none;
    all->g = g;
}

static void act(struct fault_action *a)
{
    struct snapshot_work *all = a->faults->run->snapshots;
    struct tended *t = &all->volume[fault_draw(&all->g, 0, all->models->n - 1)];
    const struct model_snapshot *s = snapshot_work_pick(all, t->model);
    operator_wish(all);
    if (s && !tended_is_deleted(t))
        reader_visit(all->reader, t, s);
    if (t->client)
        clone_client_add_requests(t->client, (unsigned)fault_draw(&all->g, 1, 12));
    for (t = all->volume; t; t = t->next)
        t->wants_move |= t != t->lead && fault_chance(&all->g, 40);
    fault_later(a->faults, fault_draw(&all->g, 1, 2 * all->gap_ns), act, 0, 0, 0);
}

static void act_now(struct fault_action *a)
{
    struct snapshot_work *all = a->faults->run->snapshots;
    all->wishes_left += all->n_ids + all->wishes_left < MODEL_SNAPSHOTS_MAX / 2;
    for (struct tended *t = all->volume; t < all->volume + all->models->n; t++)
        operator_wake(t, true);
}

void snapshot_work_hurry(struct trial *r, uint64_t ns)
{
    fault_later(r->faults, ns, act_now, 0, 0, 0);
}

bool snapshot_work_takes_any(const struct trial *r)
{
    return r->snapshots && !r->snapshots->takes_none;
}

void snapshot_work_start(struct trial *r)
{
    struct snapshot_work *all = r->snapshots;
    struct node self = {.identity = {{0x3b}}, .role = ROLE_MANAGER, .name = "snapshots"};
    if (!all || r->cluster->broken)
        return;
    all->models = checks_models(r->checks);
    all->reactor = sim_reactor_new(r->world, self.name, 4 * SIM_MIB);
    all->clients = sim_reactor_new(r->world, "readers", 64 * SIM_MIB);
    all->rpc = rpc_new(sim_reactor_io(all->reactor), r->cluster->book, &self, NULL);
    all->reader = reader_new(all);
    all->volume[0].plan = r->scale.sizes.plan;
    operator_tend(all, all->volume, all->models->volume[0]);
    fault_later(r->faults, fault_draw(&all->g, 1, 2 * all->gap_ns), act, 0, 0, 0);
}

void snapshot_work_note_reply(struct trial *r)
{
    struct snapshot_work *all = r->snapshots;
    if (all && !r->faults_over && fault_chance(&all->g, all->reply_one_in))
        operator_wish(all);
}

bool snapshot_work_add_volumes(const struct trial *r)
{
    return r->snapshots && r->snapshots->n_volumes > 0;
}

/* ---- after the faults ---- */

static bool goes_on(const struct snapshot_work *all)
{
    return all && !all->run->cluster->broken && !all->models->stale;
}

/* `pending` returns NULL when the volume is ready, and otherwise what it lacks. A member catches up
 * only while a front end holds its volume. */
static void await(struct snapshot_work *all, const char *(*pending)(struct tended *t))
{
    struct trial *r = all->run;
    char how[300];
    for (uint64_t ns = 0, step_ns = LOOK_NS; goes_on(all); ns += step_ns) {
        struct tended *t = all->volume;
        const char *what = NULL;
        while (t && !(what = pending(t)))
            t = t->next;
        if (!what)
            return;
        if (ns > LIVENESS_NS) {
            cluster_describe(r->cluster, how, sizeof how);
            cluster_fail(r->cluster, "liveness: %s: %s %llu s after the last fault: %s %s",
                         layout_part_name(t->model->membership.label.name, t->model->index).s, what,
                         LLU(ns / NS_PER_S), t->error, how);
        }
        if (t != all->volume)
            operator_wake(t, true);
        step_ns = min_u64(LOOK_NS + ns / 2, NS_PER_S);
        sim_run_for(r->world, step_ns);
        trace_look(r->trace);
    }
}

static const char *pending_command(struct tended *t)
{
    return operator_is_done(t) ? NULL : "the operator's work is not done";
}

static const char *pending_read(struct tended *t)
{
    if (!reader_is_done(t->all->reader))
        return "a snapshot cannot be read";
    return !t->client || clone_client_is_done(t->client) ? NULL : "it cannot be read";
}

static const char *pending_sync(struct tended *t)
{
    return views_are_level(t->model) && cluster_is_in_sync(t->all->run->cluster)
               ? NULL
               : "its members are not in sync";
}

static const char *pending_space(struct tended *t)
{
    return views_witness_is_empty(t->model) ? views_find_garbage(t->model)
                                            : "its witness keeps blocks";
}

void snapshot_work_settle(struct trial *r)
{
    struct snapshot_work *all = r->snapshots;
    if (!goes_on(all))
        return;
    /* EXEMPT(full_disk) */
    if (r->faults->scenario_kind != SCENARIO_FULL) /* There, a rewrite may wait for space. */
        await(all, pending_command);
    await(all, pending_read);
    for (struct tended *t = all->volume; t < all->volume + all->models->n && goes_on(all); t++) {
        const struct label *l = &t->model->membership.label;
        const struct model_snapshot *s = snapshot_work_pick(all, t->model);
        if (l->state != LABEL_LIVE || r->faults->scenario_kind == SCENARIO_FULL)
            continue;
        if (s)
            reader_read_all(all->reader, t, s);
        if (t->client)
            clone_client_read_all(t->client);
        await(all, pending_read);
    }
}

static void take_or_delete(struct snapshot_work *all, bool takes)
{
    if (!goes_on(all))
        return;
    all->takes_one = takes;
    all->deletes_all = !takes;
    for (unsigned i = 0; i < all->models->n; i++)
        operator_wake(&all->volume[i], false);
    await(all, pending_command);
}

void snapshot_work_take_one(struct trial *r)
{
    take_or_delete(r->snapshots, true);
}

void snapshot_work_delete_all(struct trial *r)
{
    take_or_delete(r->snapshots, false);
}

/* Returns a voter that the first volume can do without, or NULL. */
static struct machine *find_spare_voter(struct snapshot_work *all)
{
    struct cluster *c = all->run->cluster;
    for (unsigned i = 0; i < c->members.n_voters; i++) {
        const struct machine *n = cluster_node_of(c, &c->members.voter[i]);
        if (!n || !n->ready || c->members.n_voters < SIM_REPLICAS)
            return NULL;
    }
    return cluster_node_of(c, &c->members.voter[fault_draw(&all->g, 0, c->members.n_voters - 1)]);
}

static bool is_fetching(void *user)
{
    const struct machine *n = user;
    const struct group *g = n->ready ? groups_find(&n->replica->store->groups, SIM_GROUP) : NULL;
    return g && g->resync.needed && g->resync.since != GROUP_SINCE_NONE;
}

/* The sources delete the snapshot that the replica is about to fetch, and it learns that late. */
static void delete_during_resync(struct snapshot_work *all, struct machine *n)
{
    struct cluster *c = all->run->cluster;
    /* The stream must open first. Without it, a catch-up would bring the deletion at once. */
    for (const struct machine *peer = c->node; peer < c->node + c->n_nodes; peer++)
        if (peer != n)
            sim_hold(c->world, peer->host, n->host, NS_PER_S);
    if (sim_run_until(c->world, is_fetching, n, 5 * NS_PER_S)) {
        MARK("operator: deletes a snapshot that a resync is fetching");
        for (unsigned i = 0; i < SIM_FRONTENDS; i++)
            sim_hold(c->world, c->frontend[i].host, n->host, NS_PER_S);
    }
    snapshot_work_delete_all(all->run);
}

/* The replica misses the deletions and a new snapshot. It then needs a resync that leaves most
 * chunks alone. */
static void delete_without(struct snapshot_work *all, struct machine *n)
{
    struct trial *r = all->run;
    uint32_t nblocks = (uint32_t)min_u64(r->workload->cells.area[0].n_blocks, 8);
    MARK("operator: deletes all snapshots while a replica is down");
    cluster_crash_node(n, SIM_KILL);
    snapshot_work_delete_all(r);
    if (goes_on(all))
        workload_run_request(r, NBD_CMD_WRITE, 0, nblocks);
    snapshot_work_take_one(r);
    for (uint64_t bytes = 0; bytes < 2 * r->scale.sizes.wal_bytes && goes_on(all);
         bytes += (nblocks + 1) * BLOCK_SIZE)
        workload_run_request(r, NBD_CMD_WRITE, 0, nblocks);
    cluster_start_node(n);
    delete_during_resync(all, n);
}

void snapshot_work_finish(struct trial *r)
{
    struct snapshot_work *all = r->snapshots;
    if (!goes_on(all))
        return;
    await(all, pending_sync);
    for (const struct tended *t = all->volume; t && goes_on(all); t = t->next)
        views_read_all(t->model);
    await(all, pending_space);
    bool may_resync = r->scale.sizes.wal_bytes <= 2 * SIM_MIB && !all->volume->next;
    bool in_scenario = r->faults->scenario_kind == SCENARIO_SNAPSHOTS;
    if (!all->deletes_all && !all->takes_none &&
        ((may_resync && in_scenario) || fault_chance(&all->g, 4))) {
        checks_audit(r->checks);
        struct machine *n = may_resync ? find_spare_voter(all) : NULL;
        if (n)
            delete_without(all, n);
        else
            snapshot_work_delete_all(r);
        await(all, pending_sync);
        await(all, pending_space);
    }
    all->is_over = true;
}

void snapshot_work_free(struct trial *r)
{
    struct snapshot_work *all = r->snapshots;
    if (all && all->models) {
        sim_reactor_crash(all->reactor, SIM_KILL);
        sim_reactor_crash(all->clients, SIM_KILL);
        sim_bury(all->rpc);
        reader_free(all->reader);
        for (unsigned i = 1; i < all->models->n; i++)
            clone_client_free(all->volume[i].client);
    }
    free(all);
    r->snapshots = NULL;
}
