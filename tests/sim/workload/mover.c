/* SPDX-License-Identifier: Apache-2.0 */
/* The scripted operator: see mover.h. */
#include "tests/sim/workload/mover.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/rpc/rpc.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "replica/group/group.h"

#define CALL_NS (10 * NS_PER_S)
#define RETRY_NS (100 * NS_PER_MS)

struct mover {
    struct trial *run;
    struct mover_goal goal;
    void (*done)(void *user);
    void *user;
    struct sim_reactor *reactor; /* NULL when the mover has ended. */
    struct rpc *rpc;
    struct timer timer;
    unsigned frontend; /* The index of the front end that gets the next command. */
    bool has_tried_lone_witness;
    char error[DONE_TEXT_BYTES];
};

/* ---- the front end for a volume without clients ---- */

static void stop_own_frontend(struct cluster *c)
{
    struct frontend *f = &c->frontend[SIM_PROPOSERS - 1];
    f->kept_down = true;
    if (f->paused)
        cluster_crash_frontend(f, SIM_KILL);
    else if (f->reactor && !f->draining)
        cluster_stop_frontend(f);
}

static void tend_own_frontend(void *user)
{
    struct mover *m = user;
    struct cluster *c = m->run->cluster;
    struct frontend *f = &c->frontend[SIM_PROPOSERS - 1];
    if (!m->reactor || c->broken)
        return;
    if (!c->frontend[0].kept_down) {
        stop_own_frontend(c);
    } else if (!f->reactor) {
        MARK("operator: a front end holds the volume only for commands");
        f->kept_down = false;
        cluster_start_frontend(f);
    }
}

/* ---- requests ---- */

static void step_after(struct mover *m, uint64_t ns)
{
    struct reactor *r = sim_reactor_io(m->reactor);
    timer_set(r, &m->timer, io_now(r) + ns);
}

static void retry(struct mover *m, const char *error)
{
    if (strcmp(m->error, error) != 0)
        fault_tell(m->run, "mover: %s", error);
    TEXT_SET(m->error, error);
    step_after(m, RETRY_NS);
}

static void next_step(struct mover *m, const struct membership *now);

static void on_command_reply(void *user, const struct rpc_result *result)
{
    struct mover *m = user;
    assert(result->error || result->reply->type == MSG_COMMAND_REPLY);
    const struct command_reply *reply = result->error ? NULL : result->reply->u.command_reply;
    if (!reply || reply->error == EREMOTE || reply->error == ENOTCONN)
        m->frontend = (m->frontend + 1) % SIM_PROPOSERS;
    if (!reply || reply->error) {
        retry(m, reply ? reply->text : result->why);
        return;
    }
    checks_voters_know(m->run->checks, SIM_GROUP, &reply->membership);
    next_step(m, &reply->membership);
}

static void give_command(struct mover *m, enum command_verb verb,
                         const struct membership *membership)
{
    struct group_command command = {.verb = verb, .membership = *membership};
    rpc_call(m->rpc, &m->run->cluster->frontend[m->frontend].identity,
             &(struct msg){.type = MSG_COMMAND, .group = SIM_GROUP, .u.command = &command}, CALL_NS,
             on_command_reply, m);
}

/* The next step looks at the disk itself, so the reply does not matter. */
static void on_disk_reply(void *user, const struct rpc_result *result)
{
    retry(user, result->error ? result->why : "the disk has answered");
}

static void drop(struct mover *m, const struct uuid *member)
{
    struct member_command command = {.verb = MEMBER_DROP, .identity = *member};
    MARK("operator: a former voter is dropped");
    rpc_call(
        m->rpc, member,
        &(struct msg){.type = MSG_MEMBER_COMMAND, .group = SIM_GROUP, .u.member_command = &command},
        CALL_NS, on_disk_reply, m);
}

static void create(struct mover *m, struct machine *n, const struct membership *now)
{
    struct msg create = {.type = MSG_CREATE,
                         .group = SIM_GROUP,
                         .u.create = {.size_blocks = now->size_blocks, .membership = now}};
    n->replaced = false;
    rpc_call(m->rpc, &n->member, &create, CALL_NS, on_disk_reply, m);
}

/* ---- steps ---- */

static void finish(void *user)
{
    struct mover *m = user;
    if (!m->reactor || m->run->cluster->broken)
        return;
    mover_kill(m);
    m->done(m->user);
}

/* Damage may hide the newest checkpoint or the record of the drop from the checkers. */
static bool has_freed_former(const struct mover *m, const struct machine *n)
{
    struct store_stats stats;
    if (!checks_is_damaged(m->run->checks, n->index))
        return checks_member_is_gone(m->run->checks, n->index);
    store_get_stats(n->replica->store, &stats);
    return stats.dropped_groups == 0;
}

/* The former member's space must become free before the disk gets a new member. */
static void replace_former(struct mover *m)
{
    struct machine *n = m->goal.target;
    if (!n->ready || replica_find_group(n->replica, SIM_GROUP)) {
        drop(m, &n->member);
    } else if (!has_freed_former(m, n)) {
        retry(m, "the former voter's space is not free yet");
    } else {
        MARK("operator: the disk of a former voter gets a new member");
        cluster_draw_member(n);
        step_after(m, 0);
    }
}

static struct membership wanted_voters(const struct mover *m, const struct membership *now)
{
    struct membership want = {
        .slot = now->slot, .size_blocks = now->size_blocks, .label = now->label};
    for (unsigned i = 0; i < now->n_voters; i++)
        if (!uuid_equal(&now->voter[i], &m->goal.leaving) &&
            cluster_node_of(m->run->cluster, &now->voter[i]))
            want.voter[want.n_voters++] = now->voter[i];
    if (m->goal.target && !membership_has_voter(&want, &m->goal.target->member))
        want.voter[want.n_voters++] = m->goal.target->member;
    if (m->goal.witness && !membership_has_voter(&want, &m->goal.witness->member))
        want.voter[want.n_voters++] = m->goal.witness->member;
    return want;
}

/* The first command keeps the witness beside the last copy, which the holder must refuse (T10). */
static void drop_lone_witness(struct mover *m, struct membership *want)
{
    if (want->n_voters != 2 || membership_count_witnesses(want) == 0)
        return;
    if (m->has_tried_lone_witness) {
        want->voter[0] = want->voter[member_is_witness(&want->voter[0])];
        want->voter[--want->n_voters] = (struct uuid){0};
    }
    m->has_tried_lone_witness = true;
}

static bool lacks_learner(const struct machine *n, const struct membership *now)
{
    return n && membership_has_learner(now, &n->member) && n->ready &&
           !replica_find_group(n->replica, SIM_GROUP);
}

static void next_step(struct mover *m, const struct membership *now)
{
    struct machine *n = m->goal.target, *witness = m->goal.witness;
    if (n && m->goal.as_witness && !uuid_equal(&n->member, &m->goal.former))
        n->member.b[MEMBER_POSITION_BYTE] = POSITION_WITNESS;
    if (witness)
        witness->member.b[MEMBER_POSITION_BYTE] = POSITION_WITNESS;
    if (n && label_is_coded(&now->label) && !uuid_equal(&n->member, &m->goal.former))
        n->member.b[MEMBER_POSITION_BYTE] = m->goal.leaving.b[MEMBER_POSITION_BYTE];
    struct membership want = wanted_voters(m, now);
    drop_lone_witness(m, &want);
    if (n && uuid_equal(&n->member, &m->goal.former)) {
        replace_former(m);
    } else if (n && !membership_lists(now, &n->member)) {
        MARK_IF(now->n_learners > 0, "operator: a learner is given up");
        want = *now;
        want.n_learners = 1;
        want.learner[0] = n->member;
        if (witness)
            want.learner[want.n_learners++] = witness->member;
        give_command(m, COMMAND_CHANGE, &want);
    } else if (lacks_learner(n, now) || lacks_learner(witness, now)) {
        create(m, lacks_learner(n, now) ? n : witness, now);
    } else if (!membership_same_voters(now, &want) || now->n_learners > 0) {
        if (membership_has_stable_slot(&want) &&
            !m->run->faults_over) /* The stable slot then moves. */
            workload_hurry(m->run, 0);
        give_command(m, COMMAND_CHANGE, &want);
    } else if (m->goal.drops && cluster_node_of(m->run->cluster, &m->goal.leaving)) {
        m->goal.drops = false;
        drop(m, &m->goal.leaving);
    } else {
        sim_at(m->run->world, sim_now(m->run->world), finish, m);
    }
}

static void on_timer(struct timer *t)
{
    struct mover *m = container_of(t, struct mover, timer);
    struct cluster *c = m->run->cluster;
    sim_at(c->world, sim_now(c->world), tend_own_frontend, m);
    for (unsigned i = 0; i < SIM_PROPOSERS && !c->frontend[m->frontend].reactor; i++)
        m->frontend = (m->frontend + 1) % SIM_PROPOSERS;
    if (c->frontend[m->frontend].reactor)
        give_command(m, COMMAND_OPEN, &c->hint);
    else
        retry(m, "no front end runs");
}

struct mover *mover_start(struct trial *r, const struct mover_goal *goal, void (*done)(void *user),
                          void *user)
{
    struct mover *m = must_calloc(1, sizeof *m);
    struct node self = {.identity = {{0x3a}}, .role = ROLE_MANAGER};
    sim_bury(m);
    snprintf(self.name, sizeof self.name, "mover%u", ++r->n_tools);
    *m = (struct mover){.run = r, .goal = *goal, .done = done, .user = user, .timer.fn = on_timer};
    m->reactor = sim_reactor_new(r->world, self.name, 4 * SIM_MIB);
    m->rpc = rpc_new(sim_reactor_io(m->reactor), r->cluster->book, &self, NULL);
    step_after(m, 0);
    sim_wake(m->reactor);
    return m;
}

void mover_kill(struct mover *m)
{
    sim_reactor_crash(m->reactor, SIM_KILL);
    m->reactor = NULL;
    stop_own_frontend(m->run->cluster);
}

const char *mover_describe(const struct mover *m)
{
    return m->error;
}
