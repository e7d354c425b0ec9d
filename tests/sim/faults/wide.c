/* SPDX-License-Identifier: Apache-2.0 */
/* See wide.h. */
#include "tests/sim/faults/wide.h"

#include "base/util/mark.h"
#include "tests/sim/checks/model.h"
#include "tests/sim/workload/snapshot_work.h"

#define PART_CUT_NS (8 * NS_PER_S) /* A holder offers the volume after 5 s. */

/* ---- layouts ---- */

struct span_plan wide_draw_spans(const struct cluster_sizes *z, struct fault_rng *g, uint64_t lead,
                                 unsigned n_groups)
{
    struct span_plan plan = {0};
    uint64_t unused = z->unused_bytes / SIM_MIB, left = (z->volume_bytes + SIM_MIB - 1) / SIM_MIB;
    uint64_t each = max_u64((left - unused) / n_groups, 1), id = lead;
    for (struct span *s = plan.span; n_groups > 0 && left > 0; s++) {
        unsigned n = s == plan.span + SIM_SPANS - 1 || fault_chance(g, 3)
                         ? n_groups
                         : (unsigned)fault_draw(g, 1, n_groups);
        unsigned width = (unsigned)fault_draw(g, 1, n);
        while (n % width != 0)
            width++;
        width = width > LAYOUT_WIDTH_MAX ? 3 : width;
        n = unused > 0 ? width : n; /* Further rows would have no written blocks. */
        n_groups -= n;
        *s = (struct span){.first_group = id,
                           .group_chunks = n_groups > 0 ? unused / n + each : (left + n - 1) / n,
                           .n_rows = n / width,
                           .width = width};
        left -= min_u64(left, (uint64_t)n * s->group_chunks);
        unused = 0;
        id += n + 1;
    }
    return plan;
}

void wide_draw(struct faults *f)
{
    struct fault_rng g = fault_stream(f, UINT64_MAX - 100);
    struct cluster_sizes *z = &f->run->scale.sizes;
    enum scenario_kind k = f->scenario_kind;
    bool is_drawn = fault_chance(&g, 4);
    /* The operator needs the models, which end early in these two scenarios. */
    if (k == SCENARIO_RESTORE || k == SCENARIO_STAMPS ||
        !(is_drawn || k == SCENARIO_WIDE || f->run->options->wide))
        return;
    unsigned n_groups = (unsigned)fault_draw(&g, 2, fault_chance(&g, 2) ? 4 : SIM_GROUPS_MAX);
    uint64_t chunks = n_groups << (n_groups <= 4 && fault_chance(&g, 2));
    z->volume_bytes = max_u64(z->volume_bytes, z->unused_bytes + chunks * SIM_MIB);
    z->plan = wide_draw_spans(z, &g, SIM_GROUP, n_groups);
    z->scrub_interval_ns *= n_groups;
    if (!fault_chance(&g, 4))
        z->further_idle_ns =
            fault_draw_log(&g, 5 * NS_PER_MS, k == SCENARIO_WIDE ? 40 * NS_PER_MS : NS_PER_S);
    /* These scenarios count on three disks. */
    if (k != SCENARIO_FULL && k != SCENARIO_STATUS && k != SCENARIO_GUESTS && k != SCENARIO_WITNESS)
        z->spares |= fault_draw(&g, 0, 3) < (k == SCENARIO_WIDE ? 3u : 1u);
    if (k == SCENARIO_GUESTS && fault_chance(&g, 2)) { /* See cut_off_part(). */
        z->spares = true;
        f->run->scale.fault_ns = max_u64(f->run->scale.fault_ns, 2 * PART_CUT_NS);
        f->gap_ns.max = f->run->scale.fault_ns / 8;
    }
}

/* ---- faults ---- */

static bool has_voter_on(const struct membership *m, const struct machine *n)
{
    for (unsigned i = 0; i < m->n_voters; i++)
        if (!n->absent && uuid_same_disk(&m->voter[i], &n->identity))
            return true;
    return false;
}

/* Holds back a front end's messages to the disks of the first lead group, or to the other disks. */
static void cut_disks(struct faults *f, unsigned frontend, bool of_lead, uint64_t ns)
{
    struct cluster *c = f->run->cluster;
    for (unsigned i = 0; i < c->n_nodes; i++)
        if (has_voter_on(&c->members, &c->node[i]) == of_lead)
            faults_cut(f, c->n_nodes + frontend, i, ns);
}

/* W23: the holder keeps the lead group, so only a handover lets the guests reach the other parts.
 */
static void cut_off_part(struct fault_action *a)
{
    const struct frontend *fe = cluster_serving(a->faults->run->cluster, 0);
    if (fe) {
        fault_say(a->faults, "%s reaches only the disks of the lead group", fe->host);
        cut_disks(a->faults, fe->index, false, PART_CUT_NS);
    }
    fault_later(a->faults, fe ? PART_CUT_NS : NS_PER_S, cut_off_part, 0, 0, 0);
}

void wide_start(struct faults *f)
{
    if (f->scenario_kind == SCENARIO_GUESTS && f->run->scale.sizes.spares)
        fault_later(f, NS_PER_S, cut_off_part, 0, 0, 0);
}

/* When the holder runs again, it often reaches only disks that cannot tell it of its successor. */
static void suspend(struct fault_action *a)
{
    struct faults *f = a->faults;
    struct cluster *c = f->run->cluster;
    struct frontend *fe = &c->frontend[a->a];
    struct fault_rng g = {a->x};
    uint64_t lease_ns = c->lease_ms * NS_PER_MS, ns = fault_draw(&g, 2 * lease_ns, 5 * lease_ns);
    if (!fe->session || !faults_pause(f, c->n_nodes + fe->index, ns))
        return;
    if (!fault_chance(&g, 4)) {
        fault_say(f, "the clock of %s stops", fe->host);
        fault_count(f, FAULT_STOPPED_CLOCK);
        fe->stopped_clock_ns = io_now(sim_reactor_io(fe->reactor));
    }
    if (!fault_chance(&g, 6))
        cut_disks(f, fe->index, true, ns + lease_ns);
    if (a->b)
        cut_disks(f, fe->index, false, ns);
    else if (fault_chance(&g, 2))
        cut_disks(f, (fe->index + 1) % SIM_FRONTENDS, false, ns + lease_ns / 2);
    f->suspended_until_ns = sim_now(c->world) + ns + lease_ns;
    workload_hurry(f->run, ns);
    snapshot_work_hurry(f->run, lease_ns * 3 / 2);
}

void wide_stop_clock(struct faults *f, struct fault_rng *g)
{
    const struct frontend *fe = cluster_serving(f->run->cluster, 0);
    /* The holder may be in the middle of opening a further group, or of a snapshot. */
    bool is_busy = fault_chance(g, 3);
    uint64_t ns = is_busy ? f->run->cluster->lease_ms * NS_PER_MS / 3 : 0;
    if (!fe || sim_now(f->run->world) < f->suspended_until_ns)
        return;
    if (is_busy) {
        cut_disks(f, fe->index, false, ns + 1);
        workload_hurry(f->run, 0);
    }
    fault_later(f, ns, suspend, fe->index, is_busy, g->state);
}

static void kill_unsettled(struct fault_action *a)
{
    struct trial *r = a->faults->run;
    struct frontend *fe = cluster_serving(r->cluster, 0);
    if (!fe || r->cluster->members.label.unsettled_from == 0)
        return;
    MARK("operator: the holder of an unsettled volume is killed");
    faults_crash_frontend(a->faults, fe, SIM_KILL, 0);
    workload_hurry(r, 0);
}

/* A majority of one further group gets its entries late. If the disks allow it, the lead group
 * does not. */
bool wide_delay_group(struct faults *f, struct fault_rng *g)
{
    struct cluster *c = f->run->cluster;
    const struct model *slow = NULL;
    unsigned n = 0, n_late = 0;
    for (const struct model *m = c->models->further_groups; m; m = m->next_further)
        if (!model_is_deleted(m) && fault_chance(g, ++n))
            slow = m;
    if (!slow || sim_now(c->world) < f->suspended_until_ns)
        return false;
    const struct model *lead = models_find(c->models, slow->membership.label.lead_group);
    uint64_t lease_ns = c->lease_ms * NS_PER_MS;
    uint64_t late_ns = fault_draw_log(g, lease_ns / 8, 2 * lease_ns);
    fault_say(f, "group %llu is slow", (unsigned long long)slow->group);
    for (unsigned k = 0; k < 2 * c->n_nodes && n_late < 2; k++) {
        const struct machine *x = &c->node[k % c->n_nodes];
        if (!has_voter_on(&slow->membership, x) ||
            has_voter_on(&lead->membership, x) != (k >= c->n_nodes))
            continue;
        n_late++;
        for (unsigned i = 0; i < c->n_services; i++)
            faults_late(f, c->n_nodes + i, x->index, late_ns, 0, 3 * lease_ns);
    }
    uint64_t command_ns = fault_draw(g, 0, 2 * lease_ns);
    snapshot_work_hurry(f->run, command_ns);
    if (fault_chance(g, 2))
        fault_later(f, command_ns + late_ns / 2, kill_unsettled, 0, 0, 0);
    return true;
}
