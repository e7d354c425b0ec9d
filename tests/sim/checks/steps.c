/* SPDX-License-Identifier: Apache-2.0 */
/* After each step of the cluster, checks the invariants of the daemon that has made the step. */
#include "manager/control/control.h"
#include "replica/shard/shard.h"
#include "tests/sim/checks/internal.h"

/* The functions for one daemon return NULL if the reactor belongs to another process. */

static const char *check_replica(struct checks *ck, const struct machine *n,
                                 const struct reactor *r)
{
    if (!n->replica || r->index >= cluster_n_shards(ck->cluster))
        return NULL;

    const struct replica *shard = n->shards.replica[r->index];
    bool has_stepped = shard && shard->reactor == r && shard->store;
    return has_stepped ? invariants_of_store(&ck->invariants, shard->store) : NULL;
}

static const char *check_frontend(struct checks *ck, const struct frontend *f,
                                  const struct sim_reactor *r)
{
    if (!f->reactor || (r != f->reactor && r != f->first_reactor))
        return NULL;

    const struct service *s = r == f->reactor ? f->service : f->first_service;
    if (s)
        return invariants_of_service(&ck->invariants, s);

    const struct volume *catalog = f->manager ? f->manager->term.volume : NULL;
    return catalog ? invariants_of_volume(&ck->invariants, catalog) : NULL;
}

void ck_after_step(void *user, struct sim_reactor *r)
{
    struct checks *ck = user;
    const struct cluster *c = ck->cluster;
    const struct reactor *io = sim_reactor_io(r);

    for (unsigned i = 0; i < c->n_nodes && !c->broken; i++) {
        const char *broken = check_replica(ck, &c->node[i], io);
        if (broken)
            CK_FAIL(ck, "%s: %s", c->node[i].host, broken);
    }

    for (unsigned i = 0; i < c->n_frontends && !c->broken; i++) {
        const char *broken = check_frontend(ck, &c->frontend[i], r);
        if (broken)
            CK_FAIL(ck, "%s: %s", c->frontend[i].host, broken);
    }
}
