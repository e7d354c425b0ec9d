/* SPDX-License-Identifier: Apache-2.0 */
/* Answers what the planner would do, without making a step. See plan.h. */
#include "manager/plan/planner.h"

/* Counts the voter in the outlook of its disk, by whether healing could replace it. */
static void foresee_voter(struct planner *p, const struct plan_group *g, unsigned voter,
                          struct plan_outlook *o)
{
    struct plan_step step = {.reason = PLAN_HEAL};
    struct plan_group settled;

    /* A learner at another position of a coded group cannot replace this voter. */
    if (g->n_learners > 0 && g->learner[0].position != g->voter[voter].position) {
        settled = *g;
        settled.n_learners = 0;
        g = &settled;
    }

    p->obstacle = NO_OBSTACLE;
    if (!planner_has_majority(g)) {
        o->n_without_majority++;
    } else if (g->n_learners > 0 || (g->is_catalog && g->n_voters > 3) ||
               planner_find_successor(p, g, voter, &step) >= FIT_BUSY) {
        o->n_placeable += !g->is_catalog;
    } else {
        o->n_unplaced++;
        bool loses_copy = !g->voter[voter].is_witness && !planner_is_up(p, g->voter[voter].disk);
        o->obstacle =
            planner_explain_obstacle(p, g, loses_copy ? 1u << voter : planner_copies_to_heal(p, g));
    }
}

enum plan_pause plan_foresee(const struct plan_input *in, struct plan_outlook *ret)
{
    struct planner p;
    planner_init(&p, in);
    p.only_checks = true;
    enum plan_pause heal_pause = p.out.heal_pause;

    for (const struct plan_group *g = in->groups; g < in->groups + in->n_groups; g++) {
        for (unsigned i = 0; i < g->n_voters; i++) {
            uint32_t disk = g->voter[i].disk;
            if (disk != PLAN_NONE && !planner_is_target(&p, disk))
                foresee_voter(&p, g, i, &ret[disk]);
        }
    }

    plan_output_free(&p.out);
    planner_free(&p);
    return heal_pause;
}

const char *plan_check_move(const struct plan_input *in, const struct plan_group *g)
{
    static const char no_host[] =
        "no other disk is on a suitable host or rack; add a disk or a host";
    static const struct {
        const char *of_target, *of_any;
    } reasons[FIT_OK + 1] = {
        [FIT_LEAVING] = {"the target disk is lost or draining, or takes only witnesses", no_host},
        [FIT_HAS_MEMBER] = {"the target disk already has a replica of the volume", no_host},
        [FIT_SAME_HOST] = {"two replicas would be on the same host", no_host},
        [FIT_OTHER_CLASS] = {"the target disk is not of the volume's class",
                             "no other host has a disk of the volume's class; add one, or change "
                             "the volume's property class or heal-on-any-class"},
        [FIT_SAME_RACK] = {"a majority of the replicas would be in the same rack", no_host},
        [FIT_DRAINING] =
            {"the target disk is draining",
             "the disks that could take it are drained; add a disk, or cancel a drain"},
        [FIT_DOWN] = {"the target disk is down", "the disks that could take it are down"},
        [FIT_SUSPECT] = {"the target disk is slow or unreliable",
                         "the disks that could take it are slow or unreliable"},
        [FIT_MAINTENANCE] = {"the target disk is under maintenance",
                             "the disks that could take it are under maintenance"},
        [FIT_NO_ROOM] = {"the target disk would be too full", "no other disk has enough room"},
    };

    struct plan_group settled = *g;
    struct planner p;
    unsigned voter = 0;
    while (voter < g->n_voters && g->voter[voter].disk != g->move_from)
        voter++;
    if (voter == g->n_voters)
        return "the volume has no replica on the source disk";

    settled.n_learners = 0;

    /* The planner only waits during a change of roles, so look at the time after the drop. */
    if (g->awaits_drop && planner_copies(g) == 2) {
        settled.awaits_drop = false;
        settled.n_leftovers = 0;
    }

    /* Healing may use the disk of a failed voter again, but a move has to leave that disk. */
    if (settled.voter[voter].state == PLAN_MEMBER_FAILED)
        settled.voter[voter].state = PLAN_MEMBER_INCOMPLETE;

    planner_init(&p, in);
    p.only_checks = true;
    enum fit fit =
        planner_find_successor(&p, &settled, voter, &(struct plan_step){.reason = PLAN_MOVE});

    plan_output_free(&p.out);
    planner_free(&p);
    return g->move_to == PLAN_NONE ? reasons[fit].of_any : reasons[fit].of_target;
}

/* Unlike foresee_voter(), it counts the successor as arriving, so all must fit together. */
static enum plan_fate foresee_healing(struct planner *p, const struct plan_group *g, unsigned voter,
                                      uint64_t *copy_bytes)
{
    struct plan_step step = {.reason = PLAN_HEAL};
    if (!planner_has_majority(g))
        return PLAN_FATE_STOPS;
    if (planner_find_successor(p, g, voter, &step) != FIT_OK)
        return PLAN_FATE_STAYS_DEGRADED;

    for (unsigned i = 0; i < step.n_add; i++) {
        struct shard_load *load = planner_load(p, g, step.add[i]);
        uint64_t bytes = planner_bytes(g, plan_adds_witness(&step, i));
        load->arriving_bytes += bytes;
        load->arriving_groups++;
        *copy_bytes += bytes;
    }
    return PLAN_FATE_HEALS;
}

uint64_t plan_foresee_host_loss(const struct plan_input *in, uint32_t host, enum plan_fate *ret)
{
    struct planner p;
    uint64_t copy_bytes = 0;
    planner_init(&p, in);
    p.only_checks = true;

    for (uint32_t i = 0; i < in->n_groups; i++) {
        const struct plan_group *g = &in->groups[i];
        ret[i] = PLAN_FATE_HEALS;
        for (unsigned k = 0; k < g->n_voters; k++)
            if (g->voter[k].disk != PLAN_NONE && in->disks[g->voter[k].disk].host == host)
                ret[i] = foresee_healing(&p, g, k, &copy_bytes);
    }

    plan_output_free(&p.out);
    planner_free(&p);
    return copy_bytes;
}
