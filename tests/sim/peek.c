/* SPDX-License-Identifier: Apache-2.0 */
/* See peek.h. */
#include "tests/sim/peek.h"

#include "manager/control/rules.h"
#include "nbdserver/volume/volume_internal.h"
#include "replica/group/group.h"
#include "tests/sim/checks/model.h"

struct replica *peek_replica(const struct sim_shard *shard)
{
    const struct machine *n = shard->node;
    return !n->replica || shard == main_shard(n) ? n->replica : n->shards.replica[shard->index];
}

struct store *peek_store(const struct sim_shard *shard)
{
    const struct replica *r = peek_replica(shard);
    return r ? r->store : NULL;
}

struct replica_group *peek_member(const struct machine *n, uint64_t group)
{
    struct replica *r = peek_replica(machine_shard_of(n, group));
    struct replica_group *g = r ? replica_find_foremost(r, group) : NULL;
    return g && g->life == GROUP_LIVE ? g : NULL;
}

uint64_t peek_key(const struct machine *n, uint64_t group)
{
    const struct replica_group *g = peek_member(n, group);
    return g ? g->id : group;
}

struct replica_group *peek_by_key(const struct machine *n, uint64_t key)
{
    struct replica *r = peek_replica(machine_shard_of(n, key));
    return r ? replica_find_group(r, key) : NULL;
}

const struct acceptor *peek_acceptor_by_key(const struct machine *n, uint64_t key)
{
    const struct replica_group *g = peek_by_key(n, key);
    return g ? &g->acceptor : NULL;
}

const struct acceptor *peek_acceptor(const struct machine *n, uint64_t group)
{
    const struct replica_group *g = peek_member(n, group);
    return g ? &g->acceptor : NULL;
}

bool peek_has_quarantined(const struct machine *n)
{
    for (unsigned i = 0; i < cluster_n_shards(n->cluster); i++)
        if (!list_empty(&peek_replica(&n->shard_at[i])->groups->quarantined))
            return true;
    return false;
}

struct volume *peek_volume(const struct frontend *f, uint64_t group)
{
    const struct model *m = f->cluster->models ? models_find(f->cluster->models, group) : NULL;
    group = m ? label_volume(&m->membership.label, group) : group;
    if (f->service)
        return group == SIM_GROUP && f->volume
                   ? f->volume
                   : service_find_group(thread_pool_service_of(f->service, group), group);
    struct volume *catalog = f->manager ? f->manager->term.volume : NULL;
    return catalog && catalog->lead->id == group ? catalog : NULL;
}

static const struct group_session *find_session(const struct volume *v, uint64_t group)
{
    if (!v || v->lead->id == group)
        return v ? v->lead : NULL;
    list_for_each(l, &v->further_groups.open) {
        const struct group_session *g = container_of(l, struct further_group, open_link)->session;
        if (g->id == group && session_has_begun(g))
            return g;
    }
    return NULL;
}

const struct proposer *peek_proposer(const struct frontend *f, uint64_t group)
{
    const struct group_session *g = find_session(peek_volume(f, group), group);
    return g ? g->proposer : NULL;
}

bool peek_is_assigning_slot(const struct frontend *f, uint64_t group, uint64_t slot)
{
    const struct volume *v = peek_volume(f, group);
    const struct group_session *g = find_session(v, group);
    if (!g || !v->pumping)
        return false;

    /* The pump also sends chained entries that got their slots earlier. */
    return list_empty(&g->writes.inflight) || write_of(g->writes.inflight.prev)->slot != slot;
}

bool peek_takes_for_lost(const struct frontend *manager, const struct uuid *disk)
{
    const struct manager *m = manager->manager;
    const struct inventory_node *n =
        m && m->term.leading ? inventory_find_node(m->inventory, disk) : NULL;
    return n && disk_judgment(m, n).plan == PLAN_DISK_LOST;
}
