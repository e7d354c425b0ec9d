/* SPDX-License-Identifier: Apache-2.0 */
/* Derives the planner's working state from its input: the load of each disk, and the pause of
 * healing after a mass failure. */
#include "manager/plan/planner.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "manager/plan/index.h"

#define MASS_FAILURE_PERCENT 10u

/* A linear congruential generator with Knuth's constants. Only its high bits are used. */
uint32_t planner_random(struct planner *p, uint32_t below)
{
    p->random = p->random * UINT64_C(6364136223846793005) + UINT64_C(1442695040888963407);
    return (uint32_t)((p->random >> 32) * below >> 32);
}

int planner_compare_u64(const void *a, const void *b)
{
    uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
    return (x > y) - (x < y);
}

bool planner_is_target(const struct planner *p, uint32_t disk)
{
    return planner_is_up(p, disk) && !p->in->disks[disk].draining &&
           !p->in->disks[disk].maintenance && p->in->disks[disk].condition == PLAN_DISK_SOUND;
}

bool planner_is_given_up(const struct planner *p, uint32_t disk)
{
    if (disk == PLAN_NONE)
        return true;

    const struct plan_disk *d = &p->in->disks[disk];
    return d->state == PLAN_DISK_LOST && (d->declared_lost || d->draining);
}

uint32_t planner_source(const struct planner *p, const struct plan_group *g)
{
    uint32_t best = PLAN_NONE, fewest = PLAN_MOVES_FROM_DISK;
    for (unsigned i = 0; i < g->n_voters; i++) {
        const struct plan_member *m = &g->voter[i];
        if (m->state == PLAN_MEMBER_COMPLETE && !m->is_witness && m->disk != PLAN_NONE &&
            p->load[m->disk].moves_from < fewest) {
            best = m->disk;
            fewest = p->load[best].moves_from;
        }
    }
    return best;
}

uint32_t planner_drop_busy(const struct planner *p, uint32_t *disks, uint32_t n)
{
    for (uint32_t i = n; i-- > 0;)
        if (p->load[disks[i]].moves_into >= PLAN_MOVES_INTO_DISK)
            disks[i] = disks[--n];
    return n;
}

bool planner_has_witness_on(const struct plan_group *g, uint32_t disk)
{
    return planner_witness_mask(g) && g->voter[__builtin_ctz(planner_witness_mask(g))].disk == disk;
}

void planner_count_leaving(struct planner *p, const struct plan_group *g, uint32_t disk)
{
    if (!planner_is_up(p, disk))
        return;

    struct shard_load *load = planner_load(p, g, disk);
    load->leaving_bytes += planner_bytes(g, planner_has_witness_on(g, disk));
    load->leaving_groups++;

    for (const struct plan_member *m = g->voter; m < g->voter + g->n_voters; m++) {
        if (m->disk != disk)
            continue;
        load->stored_bytes -= min_u64(load->stored_bytes, planner_bytes(g, m->is_witness));
        if (plan_is_local(p->in, g, m))
            load->local_bytes -= min_u64(load->local_bytes, g->used_bytes);
    }
}

void planner_count_member(struct planner *p, const struct plan_group *g, uint32_t disk,
                          bool is_witness)
{
    if (!planner_is_up(p, disk))
        return;

    struct shard_load *load = planner_load(p, g, disk);
    load->weight_bytes += is_witness ? g->witness_bytes : planner_weight(g);
    load->witnessed_bytes += is_witness ? planner_weight(g) : 0;
    load->stored_bytes += planner_bytes(g, is_witness);
    if (plan_is_local(p->in, g, &(struct plan_member){disk, .is_witness = is_witness}))
        load->local_bytes += g->used_bytes;
}

/* Counts a resync against the limits for moves, and its data as arriving on the disk. */
static void count_resync(struct planner *p, const struct plan_group *g, uint32_t disk,
                         bool is_witness)
{
    /* The data that a learner already has is counted twice, which errs on the safe side. */
    uint32_t source = planner_source(p, g);
    if (source != PLAN_NONE)
        p->load[source].moves_from++;

    p->load[disk].moves_into++;
    planner_load(p, g, disk)->arriving_bytes += planner_bytes(g, is_witness);
    planner_load(p, g, disk)->arriving_groups++;
}

bool planner_has_majority(const struct plan_group *g)
{
    unsigned n_complete = 0;
    for (unsigned i = 0; i < g->n_voters; i++)
        n_complete += g->voter[i].state == PLAN_MEMBER_COMPLETE;
    return membership_is_majority(g->n_voters, n_complete);
}

unsigned planner_lost_voters(const struct planner *p, const struct plan_group *g)
{
    unsigned mask = 0;
    for (unsigned i = 0; i < g->n_voters; i++) {
        const struct plan_member *m = &g->voter[i];
        bool is_given_up = m->disk == PLAN_NONE || p->in->disks[m->disk].declared_lost;
        mask |= (unsigned)(is_given_up && m->state != PLAN_MEMBER_COMPLETE) << i;
    }
    return mask;
}

bool planner_can_release(const struct planner *p, const struct plan_group *g)
{
    unsigned lost = planner_lost_voters(p, g), n_complete = 0;
    for (unsigned i = 0; i < g->n_voters; i++)
        n_complete += !(lost >> i & 1) && g->voter[i].state == PLAN_MEMBER_COMPLETE;
    return g->is_coded && n_complete == STRIPE_BLOCKS && g->n_voters == STRIPE_BLOCKS + (lost != 0);
}

void planner_count_position(struct planner *p, uint32_t disk, unsigned position)
{
    if (disk != PLAN_NONE)
        p->load[disk].parity_excess += position == POSITION_PARITY ? (int)STRIPE_BLOCKS : -1;
}

/* Adds the group's members and its present move to the loads of their disks. */
static void count_group(struct planner *p, const struct plan_group *g)
{
    for (unsigned i = 0; i < g->n_voters; i++) {
        const struct plan_member *m = &g->voter[i];
        planner_count_member(p, g, m->disk, m->is_witness);
        if (m->disk != PLAN_NONE)
            p->load[m->disk].has_voters = true;
        if (g->is_coded)
            planner_count_position(p, m->disk, m->position);

        /* Witnesses and coded members keep data for voters that are away. */
        bool keeps_temporary = (g->is_coded || m->is_witness) && m->state == PLAN_MEMBER_COMPLETE;
        if (keeps_temporary && planner_is_up(p, m->disk))
            planner_load(p, g, m->disk)->temporary_bytes += g->witness_bytes;
        if (g->witness_bytes && planner_is_up(p, m->disk) && planner_can_release(p, g))
            planner_load(p, g, m->disk)->releasable_bytes += g->witness_bytes;
    }

    p->makes_room |=
        g->memory.frees_disk && (g->n_learners > 0 || g->busy) && planner_has_majority(g);

    for (unsigned i = 0; i < g->n_learners; i++) {
        const struct plan_member *m = &g->learner[i];
        planner_count_member(p, g, m->disk, m->is_witness);
        /* A move that cannot make progress must not keep other groups from healing. */
        if (planner_is_up(p, m->disk) && m->state == PLAN_MEMBER_INCOMPLETE &&
            planner_has_majority(g))
            count_resync(p, g, m->disk, m->is_witness);
    }

    for (unsigned i = 0; i < g->n_leftovers; i++)
        planner_count_leaving(p, g, g->leftover[i]);
}

void planner_add_step(struct planner *p, const struct plan_group *g, struct plan_step step)
{
    if (p->out.n_steps == p->steps_cap) {
        p->steps_cap = 2 * p->steps_cap + 16;
        p->out.steps = must_realloc(p->out.steps, p->steps_cap * sizeof step);
    }

    step.group = (uint32_t)(g - p->in->groups);
    assert(!p->has_step[step.group]);
    assert(!g->is_coded || step.n_add == (step.position != 0));
    p->has_step[step.group] = true;
    p->out.steps[p->out.n_steps++] = step;

    for (unsigned i = 0; i < step.n_add; i++) {
        planner_count_member(p, g, step.add[i], plan_adds_witness(&step, i));
        count_resync(p, g, step.add[i], plan_adds_witness(&step, i));
    }

    if (step.n_add > 0 || step.reason == PLAN_SHRINK) {
        index_build(p);
        index_note_step(p, &step);
    }
}

static uint8_t position_on(const struct plan_group *g, uint32_t disk)
{
    for (unsigned i = 0; i < g->n_voters; i++)
        if (g->voter[i].disk == disk)
            return g->voter[i].position;
    return 0;
}

void planner_add_move(struct planner *p, const struct plan_group *g, enum plan_reason reason,
                      uint32_t from, uint32_t to)
{
    planner_add_step(p, g,
                     (struct plan_step){.reason = reason,
                                        .n_add = 1,
                                        .add = {to},
                                        .adds_witness = planner_has_witness_on(g, from),
                                        .position = position_on(g, from),
                                        .from = from});
    planner_count_leaving(p, g, from);
}

/* A dead disk whose replicas were all replaced is no part of a later failure. */
static bool is_unexpectedly_away(const struct planner *p, const struct plan_disk *d)
{
    bool has_voters = p->load[d - p->in->disks].has_voters;
    return (d->state == PLAN_DISK_AWAY || (d->state == PLAN_DISK_GONE && has_voters)) &&
           !d->maintenance;
}

/* Many silent disks point to a failed switch or power supply. Their data is most likely intact, and
 * copying it would fill and load the rest of the cluster. */
static bool many_disks_are_away(const struct planner *p)
{
    const struct plan_input *in = p->in;
    uint32_t n_away = 0, first_host = PLAN_NONE;
    bool several_hosts = false;
    for (const struct plan_disk *d = in->disks; d < in->disks + in->n_disks; d++) {
        if (!is_unexpectedly_away(p, d))
            continue;
        if (n_away++ == 0)
            first_host = d->host;
        several_hosts |= d->host != first_host;
    }

    return several_hosts && n_away * 100 > in->n_disks * MASS_FAILURE_PERCENT;
}

/* Counts the usable racks, and pauses healing if a whole rack is silent. */
static void count_racks(struct planner *p)
{
    const struct plan_input *in = p->in;
    struct {
        bool stays, takes_data, has_up, has_away;
    } *racks = must_calloc(in->n_disks, sizeof *racks);

    for (const struct plan_disk *d = in->disks; d < in->disks + in->n_disks; d++) {
        if (d->rack == PLAN_NONE)
            continue;
        bool stays = d->state != PLAN_DISK_LOST && !d->draining;
        racks[d->rack].stays |= stays;
        racks[d->rack].takes_data |= stays && !d->only_witnesses;
        racks[d->rack].has_up |= d->state == PLAN_DISK_UP;
        racks[d->rack].has_away |= is_unexpectedly_away(p, d);
    }

    for (uint32_t i = 0; i < in->n_disks; i++) {
        p->n_racks += racks[i].stays;
        p->n_data_racks += racks[i].takes_data;
        if (racks[i].has_away && !racks[i].has_up)
            p->out.heal_pause = PLAN_PAUSE_RACK_AWAY;
    }

    free(racks);
}

static bool has_several_classes(const struct plan_input *in)
{
    uint32_t first = 0;
    for (const struct plan_disk *d = in->disks; d < in->disks + in->n_disks; d++) {
        if (d->class_id == 0 || d->only_witnesses)
            continue;
        if (first != 0 && d->class_id != first)
            return true;
        first = d->class_id;
    }
    return false;
}

void planner_init(struct planner *p, const struct plan_input *in)
{
    *p = (struct planner){
        .in = in, .load = must_calloc(in->n_disks, sizeof *p->load), .random = in->seed};
    p->has_step = must_calloc(in->n_groups, sizeof *p->has_step);

    for (uint32_t i = 0; i < in->n_groups; i++)
        count_group(p, &in->groups[i]);

    if (many_disks_are_away(p))
        p->out.heal_pause = PLAN_PAUSE_MANY_DISKS;
    count_racks(p);
    p->has_classes = has_several_classes(in);

    p->shuffled = must_calloc(in->n_disks, sizeof *p->shuffled);
    p->targets_in_domain = must_calloc(in->n_disks, 2 * sizeof *p->targets_in_domain);
    for (uint32_t d = 0; d < in->n_disks; d++) {
        p->shuffled[d] = d;
        p->targets_in_domain[place_domain(p, d)] +=
            planner_is_target(p, d) && !in->disks[d].only_witnesses;
    }
}

void planner_free(struct planner *p)
{
    index_free(p);
    free(p->shuffled);
    free(p->targets_in_domain);
    free(p->load);
    free(p->has_step);
}
