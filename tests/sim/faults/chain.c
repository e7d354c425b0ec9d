/* SPDX-License-Identifier: Apache-2.0 */
/* See chain.h. */
#include "tests/sim/faults/chain.h"

#include "base/util/mark.h"
#include "nbdserver/volume/volume_internal.h"

void chain_draw(struct faults *f)
{
    struct fault_rng g = fault_stream(f, UINT64_MAX - 130);
    struct scale *s = &f->run->scale;
    struct cluster_sizes *z = &s->sizes;
    bool is_possible =
        f->scenario_kind == SCENARIO_NONE && !s->large && !z->has_witness && !z->is_coded;
    if (!f->run->options->chained && !(is_possible && fault_chance(&g, 4)))
        return;

    s->link_bytes_per_s = fault_draw(&g, 8, 24) * SIM_MIB;
    s->request_max_bytes = 256 * SIM_KIB;
    s->fault_ns = max_u64(s->fault_ns, 3 * NS_PER_S);
    /* A third of the requests are large writes, and the link carries each up to three times. */
    s->requests = (uint32_t)(s->link_bytes_per_s / (48 * SIM_KIB) * s->fault_ns / NS_PER_S);
    z->wal_bytes = max_u64(z->wal_bytes, 8 * SIM_MIB);
    z->inflight_bytes = z->wal_bytes >> fault_draw(&g, 2, 3);
    z->retain_bytes = SIM_MIB << fault_draw(&g, 0, 2);
    /* A beat waits behind the blocks in its socket. */
    z->lease_ms = (uint32_t)fault_draw(&g, 300, 600);
    sim_config(f->run->world)->notsent_lowat_bytes = 16 * SIM_KIB;
    /* The chain needs some time with all voters before it begins. */
    f->gap_ns = (struct sim_range){NS_PER_MS, s->fault_ns};
}

/* Returns NULL if the member's disk was replaced. */
static struct machine *machine_of(struct cluster *c, const struct uuid *member)
{
    for (struct machine *n = c->node; n < c->node + c->n_nodes; n++)
        if (uuid_same_disk(&n->identity, member))
            return n;
    return NULL;
}

/* The outages are short, so that further chains follow. */
static void disturb(struct faults *f, struct fault_rng *g, const struct frontend *holder,
                    const struct group_session *s)
{
    struct cluster *c = f->run->cluster;
    struct machine *passing = machine_of(c, &s->link[s->chain.passing].member);
    const struct machine *last = machine_of(c, &s->link[s->chain.last].member);
    uint64_t ns = fault_draw_log(g, NS_PER_MS, 600 * NS_PER_MS), kind = fault_draw(g, 0, 5);
    if (!passing || !last)
        return;

    MARK("operator: the passing voter is disturbed");
    fault_tell(f->run, "the passing voter %s has fault %u for %.3f s", passing->host,
               (unsigned)kind, (double)ns / 1e9);
    if (kind == 0)
        faults_pause(f, passing->index, ns);
    else if (kind <= 2)
        faults_crash_node(f, passing, kind == 1 ? SIM_KILL : SIM_POWER, ns);
    else if (kind == 3)
        sim_hold(c->world, holder->host, passing->host, ns);
    else if (kind == 4)
        sim_hold(c->world, passing->host, last->host, ns);
    else
        sim_reset(c->world, passing->host, last->host);
}

/* a->x counts the calls. Independent faults would seldom meet a chain. */
static void watch_chains(struct fault_action *a)
{
    struct faults *f = a->faults;
    struct cluster *c = f->run->cluster;
    struct fault_rng g = fault_stream(f, UINT64_MAX / 2 + a->x);
    for (const struct frontend *fe = c->frontend; fe < c->frontend + c->n_services; fe++) {
        const struct group_session *s = fe->reactor && fe->volume ? fe->volume->lead : NULL;
        if (s && s->chain.state == CHAIN_ON && s->chain.newest_slot > s->chosen)
            disturb(f, &g, fe, s);
    }
    fault_later(f, fault_draw(&g, 1, 800) * NS_PER_MS, watch_chains, 0, 0, a->x + 1);
}

void chain_start(struct faults *f)
{
    struct trial *r = f->run;
    if (r->scale.link_bytes_per_s == 0)
        return;
    for (unsigned i = 0; i < r->cluster->n_services; i++)
        *sim_port(r->world, r->cluster->frontend[i].host, SIM_OUT) =
            (struct sim_port){r->scale.link_bytes_per_s, NS_PER_MS};
    fault_later(f, NS_PER_MS, watch_chains, 0, 0, 0);
}
