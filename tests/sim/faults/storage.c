/* SPDX-License-Identifier: Apache-2.0 */
/* A running replica's directory, or one file in it, is no longer where a restart would look for it.
 * Its open devices keep working.
 *
 * The operator brings the files back after a while, or before the replica's next start.
 * tests/sim/checks/messages.c demands that the replica stops voting meanwhile, and the liveness
 * checks demand that it votes again afterwards. A share of the ordinary runs has this fault. */
#include "tests/sim/faults/internal.h"

#define STREAM (UINT64_MAX - 20)
#define RUN_NS (6 * NS_PER_S) /* long enough for the checker's limit to pass */
/* Each fault may cost a group a member, and the checkers follow only CK_MEMBERS of them. */
#define FAULTS_MAX 40u

static void lose_storage(struct fault_action *a);

static void plan(struct faults *f)
{
    if (f->count[FAULT_STORAGE_GONE] >= FAULTS_MAX)
        return;
    fault_later(f, fault_draw_log(&f->storage_rng, NS_PER_MS, 2 * NS_PER_S), lose_storage, 0, 0, 0);
}

static void bring_back(struct fault_action *a)
{
    struct faults *f = a->faults;
    struct machine *n = &f->run->cluster->node[a->a];
    if (n->storage_gone_ns &&
        a->b == DIR_DELETED) /* the rescue: a copy of the open files, kill -9, and a restart */
        faults_crash_node(f, n, SIM_KILL, fault_outage(&f->storage_rng));
    cluster_restore_storage(n);
    plan(f);
}

static void lose_storage(struct fault_action *a)
{
    static const char *const names[] = {"", "wal", "meta", "extents/00000", "superblock"};
    struct faults *f = a->faults;
    struct fault_rng *g = &f->storage_rng;
    struct cluster *c = f->run->cluster;
    struct machine *n = &c->node[fault_draw(g, 0, c->n_nodes - 1)];
    enum dir_fault fault = (enum dir_fault)fault_draw(g, DIR_MOVED, DIR_DELETED);
    const char *name = names[fault_draw(g, 0, ARRAY_LEN(names) - 1)];
    uint64_t ns = fault_chance(g, 3) ? fault_outage(g) : fault_draw(g, STORAGE_NOTICED_NS, RUN_NS);
    if (!n->ready) {
        plan(f);
        return;
    }
    /* Of two shards, the first has the superblock open. Losing a file of the other shard must stop
     * the other shard too. */
    bool other_shard =
        c->sizes.threads && (strcmp(name, "superblock") == 0 ? n->shard != 0 : fault_chance(g, 2));
    fault_tell(f->run, "%s: storage fault %d at \"%s\"%s for %.3f s", n->host, (int)fault, name,
               other_shard ? " of the other shard" : "", (double)ns / 1e9);
    sim_dir_set_fault(other_shard ? n->other_dir : n->dir, fault, name);
    n->storage_gone_ns = sim_now(c->world);
    fault_count(f, FAULT_STORAGE_GONE);
    fault_later(f, ns, bring_back, n->index, fault, 0);
}

void faults_storage_draw(struct faults *f)
{
    const struct run_options *o = f->run->options;
    f->storage_rng = fault_stream(f, STREAM);
    f->loses_storage = !o->storms && f->scenario_kind == SCENARIO_NONE &&
                       o->scenario_kind == SCENARIO_DRAWN && fault_chance(&f->storage_rng, 12);
    if (f->loses_storage && f->run->scale.fault_ns < RUN_NS)
        f->run->scale.fault_ns = RUN_NS;
}

void faults_storage_start(struct faults *f)
{
    if (f->loses_storage)
        plan(f);
}
