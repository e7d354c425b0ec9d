/* SPDX-License-Identifier: Apache-2.0 */
/* See members.h. */
#include "tests/sim/workload/members.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/rpc/hello.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "nbdserver/volume/volume_internal.h"
#include "replica/group/group.h"
#include "tests/sim/exemptions.h"
#include "tests/sim/faults/atlas.h"
#include "tests/sim/tool.h"
#include "tests/sim/workload/mover.h"

#define WATCH_NS (20 * NS_PER_MS)
#define BEHIND_NS (NS_PER_MS / 50)
#define BEHIND_SLOTS 8 /* a disk may be retired while its peers lack less than 32 (atlas.c) */

enum member_move { MOVE_NONE, MOVE_REPLACE, MOVE_ADD, MOVE_REMOVE };

struct members {
    struct trial *run;
    struct fault_rng g;
    bool begun, over;
    unsigned moves; /* The number of changes that remain. */
    bool forgets;   /* Front ends keep starting with the founders as their hint. */
    enum member_move move;
    struct uuid leaving, former; /* See struct mover_goal. */
    struct machine *loses;       /* Its disk is destroyed as soon as the volume can survive that. */
    bool comes_back;             /* That machine gets a new disk under the old name. */
    struct machine *target;      /* The machine that joins, or NULL. */
    bool as_witness;             /* This field and the next are as in struct mover_goal. */
    struct machine *witness;
    bool detached;
    uint64_t wait_until_ns; /* The deadline for destroying that disk. */
    struct mover *tool;
    unsigned attempts;
    char proposer[16]; /* the front end that proposes new voters */
    struct frontend *frontend_dies;
    struct machine *behind; /* It has accepted the new voters, and receives no further messages. */
    uint64_t behind_until_ns; /* The deadline for that situation. */
};

static void move_step(struct fault_action *a);
static void lose(struct members *m);
static void try_again(struct members *m, uint64_t ns);

static struct members *members_of(const struct fault_action *a)
{
    return a->faults->run->members;
}

static uint64_t now(const struct members *m)
{
    return sim_now(m->run->world);
}

static void tell(struct members *m, const char *what, const struct machine *n)
{
    fault_tell(m->run, "voters: %s %s", what, n ? n->host : "");
}

/* ---- machines ---- */

static bool votes(const struct members *m, const struct machine *n)
{
    return cluster_votes(&m->run->cluster->members, n);
}

/* Returns a machine that has no disk, or the disk of a former voter. */
static struct machine *find_spare(struct members *m)
{
    struct cluster *c = m->run->cluster;
    struct machine *found[SIM_NODES];
    unsigned n = 0;
    for (unsigned i = 0; i < c->n_nodes; i++) {
        struct machine *x = &c->node[i];
        if (!votes(m, x) && x != m->witness && !x->formatting && !x->refused)
            found[n++] = x;
    }
    return n ? found[fault_draw(&m->g, 0, n - 1)] : NULL;
}

static struct machine *find_voter(struct members *m)
{
    struct cluster *c = m->run->cluster;
    struct machine *found[SIM_NODES];
    unsigned n = 0;
    for (unsigned i = 0; i < c->n_nodes; i++)
        if (votes(m, &c->node[i]))
            found[n++] = &c->node[i];
    return n ? found[fault_draw(&m->g, 0, n - 1)] : NULL;
}

/* Draws the role of the voter that joins while m->leaving leaves. It may convert the volume. */
static void draw_role(struct members *m)
{
    const struct cluster *c = m->run->cluster;
    unsigned n_copies =
        membership_count_copies(&c->members) - membership_stores_data(&c->members, &m->leaving);
    bool has_place = membership_count_witnesses(&c->members) == 0 || member_is_witness(&m->leaving);
    m->as_witness = c->sizes.has_witness && has_place && n_copies >= 2 && !fault_chance(&m->g, 3);
}

static void new_disk(struct members *m, struct machine *n)
{
    if (!n->absent) {
        checks_damage(m->run->checks, n->index);
        cluster_lose_disk(n);
    }
    faults_new_disk(m->run->faults, n);
    cluster_new_disk(n);
}

/* ---- a repeated creation ---- */

static void on_creation_msg(struct tool *t, unsigned i, const struct msg *m)
{
    if (m->type == MSG_HELLO)
        wire_peer_send(&t->peer[i], &t->request);
    else if (m->type == MSG_CREATED && m->u.created.error == 0)
        cluster_fail(t->cluster, "%s founds the group under the identity of a disk that is lost",
                     t->cluster->node[i].host);
    else
        MARK("operator: a creation is repeated on a new disk");
}

/* Repeats the CREATE for a machine's first disk. Its new disk must refuse it. */
static void repeat_creation(struct fault_action *a)
{
    struct trial *r = a->faults->run;
    struct cluster *c = r->cluster;
    struct machine *n = &c->node[a->a];
    char host[24];
    if (!n->ready || n->index >= SIM_REPLICAS ||
        uuid_same_disk(&n->identity, &c->founders.voter[n->index]))
        return;
    snprintf(host, sizeof host, "founder%u", ++r->n_tools);
    struct msg hello = hello_make(c->book, ROLE_MANAGER, &(struct uuid){{1}}, "founder");
    struct tool *t = tool_start(&(struct tool){c, hello, .on_msg = on_creation_msg}, host);
    t->request = cluster_create_message(c, n->index);
    tool_connect(t, n->index, n->address);
    tool_exit_later(t);
}

/* ---- the front ends of a volume that is detached meanwhile ---- */

static void start_frontends(struct members *m)
{
    struct cluster *c = m->run->cluster;
    for (unsigned i = 0; i < SIM_FRONTENDS; i++) {
        c->frontend[i].kept_down = false;
        if (m->detached && !c->frontend[i].reactor)
            cluster_start_frontend(&c->frontend[i]);
    }
    m->detached = false;
}

static void detach(struct members *m)
{
    struct cluster *c = m->run->cluster;
    tell(m, "detached for it", NULL);
    MARK("operator: voters change while the volume is detached");
    m->detached = true;
    for (unsigned i = 0; i < SIM_FRONTENDS; i++) {
        struct frontend *f = &c->frontend[i];
        f->kept_down = true;
        if (f->reactor && !f->paused && !f->draining && fault_chance(&m->g, 2))
            cluster_stop_frontend(f);
        else if (!f->draining)
            cluster_crash_frontend(f, SIM_KILL);
    }
}

/* ---- faults at the moment of the change ---- */

/* Disturbs the proposal of new voters. It delays links, or crashes replicas or the front end. */
static void at_the_change(void *user)
{
    struct members *m = user;
    struct cluster *c = m->run->cluster;
    struct faults *f = m->run->faults;
    struct frontend *fe = NULL;
    if (m->over || c->broken)
        return;
    for (unsigned i = 0; i < SIM_PROPOSERS; i++)
        if (strcmp(c->frontend[i].host, m->proposer) == 0)
            fe = &c->frontend[i];
    if (!fe || !fe->reactor)
        return;
    MARK("operator: trouble at the moment of a change");
    uint64_t ns = fault_draw_log(&m->g, NS_PER_MS, NS_PER_S), how = fault_draw(&m->g, 0, 7);
    unsigned mask = (unsigned)fault_draw(&m->g, 1, (1u << c->n_nodes) - 2);
    for (unsigned i = 0; i < c->n_nodes && how < 6; i++) {
        if (!(mask >> i & 1) || c->node[i].absent)
            continue;
        if (how < 4)
            faults_late(f, c->n_nodes + fe->index, i, ns, 0, ns);
        else
            faults_crash_node(f, &c->node[i], how == 4 ? SIM_KILL : SIM_POWER, ns);
    }
    tell(m,
         how < 4   ? "the change comes late to some"
         : how < 6 ? "some die at the change"
                   : "the front end dies at the change",
         NULL);
    if (how == 3 || how > 5)
        m->frontend_dies = fe;
}

static void frontend_dies(void *user)
{
    struct members *m = user;
    struct frontend *fe = m->frontend_dies;
    m->frontend_dies = NULL;
    if (fe && !m->over && !m->run->cluster->broken)
        faults_crash_frontend(m->run->faults, fe, fault_chance(&m->g, 2) ? SIM_KILL : SIM_POWER,
                              fault_draw_log(&m->g, NS_PER_MS, NS_PER_S));
}

/* Isolates a voter that has accepted the proposal, before it learns that the proposal is chosen. */
static void leave_behind(void *user)
{
    struct members *m = user;
    struct cluster *c = m->run->cluster;
    struct machine *n = m->behind;
    if (!n || m->over || c->broken)
        return;
    const struct replica_group *g = n->ready ? replica_find_group(n->replica, SIM_GROUP) : NULL;
    if (g && g->acceptor.has_uncommitted) {
        uint64_t ns = fault_draw_log(&m->g, 500 * NS_PER_MS, 5 * NS_PER_S);
        MARK("operator: a voter does not hear that the voters changed");
        tell(m, "the commit does not reach", n);
        for (unsigned i = 0; i < c->n_nodes + SIM_PROPOSERS; i++)
            if (i != n->index)
                faults_late(m->run->faults, i, n->index, ns, 0, ns);
    } else if (now(m) < m->behind_until_ns) {
        sim_at(m->run->world, now(m) + BEHIND_NS, leave_behind, m);
    } else {
        m->behind = NULL;
    }
}

/* T8: the new voter forgets the commits that it has not durably recorded. */
static void target_loses_power(struct fault_action *a)
{
    faults_crash_node(a->faults, &a->faults->run->cluster->node[a->a], SIM_POWER, a->x);
}

static bool copy_joins_witness(const struct members *m)
{
    return !m->over && m->target && !m->as_witness &&
           membership_has_stable_slot(&m->run->cluster->members);
}

static void on_voters_proposed(void *user, const char *host)
{
    struct trial *r = user;
    struct members *m = r->members;
    if (m && copy_joins_witness(m) && fault_chance(&m->g, 2))
        fault_later(r->faults, 0, target_loses_power, m->target->index, 0, fault_outage(&m->g));
    if (!m || m->over || m->behind || !fault_chance(&m->g, 2))
        return;
    if (fault_chance(&m->g, 3)) {
        m->behind = find_voter(m);
        m->behind_until_ns = now(m) + 20 * NS_PER_MS;
        leave_behind(m);
        return;
    }
    snprintf(m->proposer, sizeof m->proposer, "%.15s", host);
    sim_at(r->world, now(m), at_the_change, m);
    sim_at(r->world, now(m) + fault_draw_log(&m->g, 20000, 4 * NS_PER_MS), frontend_dies, m);
}

/* ---- one change ---- */

static void move_done(struct members *m)
{
    start_frontends(m);
    m->move = MOVE_NONE;
    m->tool = NULL;
    if (m->moves > 0)
        m->moves--;
    if (m->moves > 0 && !m->over)
        fault_later_always(m->run->faults, fault_draw_log(&m->g, 10 * NS_PER_MS, 2 * NS_PER_S),
                           move_step, 0, 0, 0);
}

/* Returns an old voter whose loss would leave no disk that durably knows the new voters. The others
 * may then be no majority of the old voters. No such voter may exist after a change has
 * succeeded. */
static struct machine *find_indispensable(struct members *m)
{
    struct cluster *c = m->run->cluster;
    struct machine *found = NULL, *knows = NULL;
    for (unsigned i = 0; i < c->n_nodes; i++) {
        struct machine *n = &c->node[i];
        if (!votes(m, n) || n->absent)
            continue;
        if (checks_durable_commit(m->run->checks, i) >= c->members.slot) {
            if (knows)
                return NULL;
            knows = n;
        }
        if (n != m->target)
            found = n;
    }
    return !knows ? found : knows != m->target ? knows : NULL;
}

/* Returns the only current voter that the isolated voter knows, or NULL. */
static struct machine *find_only_known_voter(struct members *m)
{
    struct cluster *c = m->run->cluster;
    const struct machine *behind = m->behind;
    const struct replica_group *g = behind && behind->ready && votes(m, behind)
                                        ? replica_find_group(behind->replica, SIM_GROUP)
                                        : NULL;
    struct machine *found = NULL;
    for (unsigned i = 0; i < c->n_nodes && g; i++) {
        struct machine *n = &c->node[i];
        if (n == behind || !votes(m, n) ||
            !membership_has_voter(&g->acceptor.committed, &n->member))
            continue;
        if (found)
            return NULL;
        found = n;
    }
    return found;
}

/* A disk may be lost as soon as the command has succeeded. At that moment all replicas lose power,
 * and one disk is destroyed. */
static bool lose_at_once(struct members *m)
{
    struct cluster *c = m->run->cluster;
    struct machine *n = find_voter(m), *worst = find_indispensable(m),
                   *only_known = find_only_known_voter(m);
    bool knows = worst;
    if (!worst)
        worst = only_known;
    if (worst)
        n = worst;
    if (!n || !faults_may_lose(m->run->faults, n))
        return false;
    MARK_IF(knows, "operator: the only disk that knows the voters is lost");
    MARK_IF(worst && !knows, "operator: an isolated voter loses the only voter that it knows");
    MARK("operator: power fails and a disk is lost as soon as voters are changed");
    for (unsigned i = 0; i < c->n_nodes; i++)
        if (&c->node[i] != n)
            faults_crash_node(m->run->faults, &c->node[i], SIM_POWER,
                              fault_draw_log(&m->g, NS_PER_MS, 200 * NS_PER_MS));
    /* The front ends know the new voters too. */
    for (unsigned i = 0; worst && i < SIM_PROPOSERS; i++)
        if (c->frontend[i].reactor)
            faults_crash_frontend(m->run->faults, &c->frontend[i], SIM_POWER,
                                  fault_draw_log(&m->g, NS_PER_MS, 200 * NS_PER_MS));
    start_frontends(m);
    m->leaving = n->member;
    m->move = MOVE_REPLACE;
    m->attempts = 0;
    m->comes_back = true;
    m->target = n;
    m->loses = n;
    draw_role(m);
    lose(m);
    try_again(m, fault_draw_log(&m->g, 10 * NS_PER_MS, NS_PER_S));
    return true;
}

/* Waits until the isolated voter lacks entries that only other replicas can supply. */
static void lose_only_known_voter(struct fault_action *a)
{
    struct members *m = members_of(a);
    const struct machine *last = find_only_known_voter(m);
    if (last && !m->over && now(m) < m->behind_until_ns) {
        uint64_t has =
            paxos_log_last(&replica_find_group(m->behind->replica, SIM_GROUP)->acceptor.log).slot;
        const struct replica_group *g =
            last->ready ? replica_find_group(last->replica, SIM_GROUP) : NULL;
        if (!g || g->acceptor.commit < has + BEHIND_SLOTS) {
            fault_later_always(m->run->faults, BEHIND_NS, lose_only_known_voter, 0, 0, 0);
            return;
        }
    }
    if (m->over || !lose_at_once(m))
        move_done(m);
    m->behind = NULL;
}

/* The disk that has just lost its vote may get a new member, while old hints still name it. */
static bool rejoin_at_once(struct members *m)
{
    struct machine *n = cluster_node_of(m->run->cluster, &m->leaving);
    if (!n || fault_chance(&m->g, 3) || m->run->cluster->members.n_voters == 1)
        return false;
    tell(m, "a new member follows on", n);
    m->move = MOVE_ADD;
    m->target = n;
    m->former = m->leaving;
    m->leaving = m->run->scale.sizes.is_coded ? find_voter(m)->member : (struct uuid){0};
    draw_role(m);
    try_again(m, NS_PER_MS);
    return true;
}

static void on_ended(void *user)
{
    struct members *m = user;
    m->tool = NULL;
    MARK_IF(m->witness, "operator: one copy becomes two copies and a witness");
    m->witness = NULL;
    tell(m, "changed", NULL);
    if (!m->forgets)
        m->run->cluster->hint = m->run->cluster->members;
    MARK("operator: voters changed");
    m->run->cluster->finished_move_slot = m->run->cluster->members.slot;
    if (!m->over && find_only_known_voter(m)) {
        m->behind_until_ns = now(m) + 500 * NS_PER_MS;
        fault_later_always(m->run->faults, 0, lose_only_known_voter, 0, 0, 0);
        return;
    }
    m->behind = NULL;
    bool loses_now = !m->over && (fault_chance(&m->g, 4) || find_indispensable(m));
    if ((!loses_now || !lose_at_once(m)) && !rejoin_at_once(m))
        move_done(m);
}

/* Returns true if new voters are proposed, and the outcome is unknown. */
static bool change_is_open(const struct members *m)
{
    const struct cluster *c = m->run->cluster;
    for (unsigned i = 0; i < c->n_nodes; i++) {
        const struct replica_group *g =
            c->node[i].ready ? replica_find_group(c->node[i].replica, SIM_GROUP) : NULL;
        if (g && g->acceptor.has_uncommitted)
            return true;
    }
    for (unsigned i = 0; i < SIM_PROPOSERS; i++)
        if (c->frontend[i].volume && c->frontend[i].volume->lead->proposer &&
            c->frontend[i].volume->lead->proposer->has_uncommitted)
            return true;
    return false;
}

/* Kills the command and sometimes destroys the learner's disk. The command is then repeated. */
static void disturb(struct fault_action *a)
{
    struct members *m = members_of(a);
    if (m->over || !m->tool || a->x != m->attempts)
        return;
    bool disk = m->target && !m->target->formatting && !m->target->absent && !votes(m, m->target) &&
                !change_is_open(m) && fault_chance(&m->g, 4);
    MARK("operator: the command that changes voters is killed");
    tell(m, "the command is killed", NULL);
    mover_kill(m->tool);
    m->tool = NULL;
    struct cluster *c = m->run->cluster;
    if (disk && !membership_has_voter(&c->members, &m->target->member) &&
        faults_may_lose(m->run->faults, m->target)) {
        MARK("operator: a learner's disk is lost");
        tell(m, "the disk is lost during the resync of", m->target);
        new_disk(m, m->target);
    }
    try_again(m, fault_draw_log(&m->g, NS_PER_MS, 3 * NS_PER_S));
}

/* Replaces the learner's disk if it is so damaged that the replica refuses it. Only an operator can
 * do that. */
static bool renew_target(struct members *m)
{
    struct machine *n = m->target;
    if (!n || !EXEMPT(damaged_disk, n->refused) || n->formatting)
        return false;
    MARK("operator: a learner's refused disk is replaced");
    tell(m, "replacing the refused disk of", n);
    new_disk(m, n);
    return true;
}

static void watch(struct fault_action *a)
{
    struct members *m = members_of(a);
    if (!m->tool || a->x != m->attempts || m->run->cluster->broken)
        return;
    if (renew_target(m)) {
        mover_kill(m->tool);
        m->tool = NULL;
        try_again(m, NS_PER_S);
        return;
    }
    fault_later_always(m->run->faults, NS_PER_S, watch, 0, 0, m->attempts);
}

static void run_tool(struct fault_action *a)
{
    struct members *m = members_of(a);
    if (m->tool || m->move == MOVE_NONE || m->run->cluster->broken)
        return;
    if (renew_target(m)) {
        try_again(m, NS_PER_S);
        return;
    }
    if (m->over || ++m->attempts > 6)
        start_frontends(m);
    struct mover_goal goal = {.leaving = m->leaving,
                              .target = m->target,
                              .as_witness = m->as_witness,
                              .witness = m->witness,
                              .former = m->former,
                              .drops = fault_chance(&m->g, 2)};
    struct machine *slow = m->target && !m->over && fault_chance(&m->g, 2) ? find_voter(m) : NULL;
    if (slow && !slow->formatting) { /* a source that learns of more commits than it has applied */
        MARK("operator: a source's disk is slow");
        faults_slow_disk(m->run->faults, slow, fault_draw(&m->g, 20, 100), 2 * NS_PER_S);
    }
    if (!slow && copy_joins_witness(m) && !m->target->formatting)
        faults_slow_disk(m->run->faults, m->target, fault_draw(&m->g, 50, 300), 4 * NS_PER_S);
    m->tool = mover_start(m->run, &goal, on_ended, m);
    fault_later_always(m->run->faults, NS_PER_S, watch, 0, 0, m->attempts);
    if (!m->over && fault_chance(&m->g, 2))
        fault_later(m->run->faults, fault_draw_log(&m->g, 5 * NS_PER_MS, 8 * NS_PER_S), disturb, 0,
                    0, m->attempts);
}

static void try_again(struct members *m, uint64_t ns)
{
    fault_later_always(m->run->faults, ns, run_tool, 0, 0, 0);
}

/* The target is a spare with a new disk, or has the disk of a former voter. */
static bool prepare_target(struct members *m, struct machine *n)
{
    if (!n)
        return false;
    m->target = n;
    bool knows =
        !n->absent && n->disks > 0 && n->ready && replica_find_group(n->replica, SIM_GROUP);
    if (n->absent || !knows || fault_chance(&m->g, 3)) {
        if (!n->absent && !faults_may_lose(m->run->faults, n))
            return false;
        new_disk(m, n);
    } else {
        m->former = n->member;
    }
    return true;
}

static bool begin_replace(struct members *m)
{
    struct machine *n = find_voter(m);
    uint64_t how = fault_draw(&m->g, 0, 9);
    if (!n)
        return false;
    m->leaving = n->member;
    m->target = NULL;
    m->loses = how < 8 ? n : NULL; /* Otherwise a working voter is replaced. */
    m->comes_back = how < 6;
    bool onto = how >= 4; /* another machine */
    if (onto && !prepare_target(m, find_spare(m)))
        return false;
    if (!onto)
        m->target = n;
    m->move = MOVE_REPLACE;
    m->wait_until_ns = now(m) + 10 * NS_PER_S;
    tell(m, onto ? "another machine replaces" : "a new disk replaces that of", n);
    return true;
}

static bool begin_add(struct members *m)
{
    if (!prepare_target(m, find_spare(m)))
        return false;
    m->move = MOVE_ADD;
    m->leaving = (struct uuid){0};
    m->loses = NULL;
    tell(m, "adding", m->target);
    return true;
}

static bool begin_remove(struct members *m)
{
    struct machine *n = find_voter(m);
    if (!n)
        return false;
    m->leaving = n->member;
    m->target = NULL;
    m->loses = NULL;
    m->move = MOVE_REMOVE;
    tell(m, "removing", n);
    return true;
}

static bool begin_add_two(struct members *m)
{
    if (!m->witness) {
        struct machine *n = find_spare(m);
        if (!n || (!n->absent && !faults_may_lose(m->run->faults, n)))
            return false;
        new_disk(m, n);
        m->witness = n;
    }
    return begin_add(m);
}

static bool begin(struct members *m)
{
    uint64_t x = fault_draw(&m->g, 0, 9);
    m->attempts = 0;
    if (m->run->scale.sizes.is_coded)
        return begin_replace(m);
    switch (m->run->cluster->members.n_voters) {
    case 1:
        return begin_add_two(m);
    case 2:
        return begin_add(m);
    case 3:
        /* Fewer voters do not survive damage, which only the runs without a scenario have.
         * EXEMPT(single_copy) */
        if (m->run->scale.sizes.has_witness && m->run->faults->scenario_kind != SCENARIO_NONE &&
            x >= 6 && x < 9)
            return begin_remove(m);
        return x < 6 ? begin_replace(m) : begin_add(m);
    case 4:
        return x < 5 ? begin_add(m) : x < 8 ? begin_remove(m) : begin_replace(m);
    default:
        return x < 6 ? begin_remove(m) : begin_replace(m);
    }
}

static void lose(struct members *m)
{
    struct machine *n = m->loses;
    m->loses = NULL;
    MARK("operator: a voter's disk is destroyed");
    tell(m, "destroying the disk of", n);
    fault_count(m->run->faults, FAULT_DISK_LOST);
    checks_damage(m->run->checks, n->index);
    cluster_lose_disk(n);
    faults_new_disk(m->run->faults, n);
    if (!m->comes_back && m->target != n)
        return;
    cluster_new_disk(n);
    if (fault_chance(&m->g, 2))
        fault_later(m->run->faults, fault_draw_log(&m->g, 10 * NS_PER_MS, NS_PER_S),
                    repeat_creation, n->index, 0, 0);
}

static void move_step(struct fault_action *a)
{
    struct members *m = members_of(a);
    if (m->move == MOVE_NONE) {
        if (m->over)
            return;
        if (!begin(m)) {
            m->move = MOVE_NONE;
            fault_later_always(m->run->faults, 5 * WATCH_NS, move_step, 0, 0, 0);
            return;
        }
        draw_role(m);
    }
    if (m->loses && !faults_may_lose(m->run->faults, m->loses)) {
        if (!m->over && now(m) < m->wait_until_ns) {
            fault_later_always(m->run->faults, WATCH_NS, move_step, 0, 0, 0);
            return;
        }
        m->loses = NULL; /* The disk survives. Only another machine can replace it. */
        if (uuid_equal(&m->target->member, &m->leaving)) {
            move_done(m);
            return;
        }
    }
    if (m->loses)
        lose(m);
    if (!m->over && fault_chance(&m->g, 4))
        detach(m);
    try_again(m, m->over ? 0 : fault_draw_log(&m->g, 10 * NS_PER_MS, 2 * NS_PER_S));
}

/* ---- the run ---- */

void members_draw(struct faults *f)
{
    struct trial *r = f->run;
    struct fault_rng g = fault_stream(f, UINT64_MAX - 4);
    const struct run_options *o = r->options;
    bool in_scenario = f->scenario_kind == SCENARIO_MEMBERS || r->scale.sizes.spares ||
                       (f->scenario_kind == SCENARIO_RESIZE && fault_chance(&g, 2));
    bool plain = o->storms || o->beyond || r->scale.large || r->scale.scattered ||
                 f->scenario_kind != SCENARIO_NONE || o->scenario_kind != SCENARIO_DRAWN;
    if (!in_scenario && (plain || !fault_chance(&g, 16)))
        return;
    struct members *m = must_calloc(1, sizeof *m);
    r->members = m;
    m->run = r;
    m->g = g;
    m->moves = (unsigned)(in_scenario ? fault_draw(&m->g, 1, 5) : fault_draw(&m->g, 1, 2));
    m->forgets = fault_chance(&m->g, 4);
    r->scale.sizes.spares = true;
    f->total -= f->weight[FAULT_DISK_LOST];
    f->weight[FAULT_DISK_LOST] = 0;
    if (f->total == 0)
        f->total = f->weight[FAULT_KILL] = 1;
}

void members_start(struct trial *r)
{
    struct members *m = r->members;
    if (!m || r->cluster->broken)
        return;
    m->begun = true;
    r->cluster->on_voters_proposed = on_voters_proposed;
    fault_later_always(r->faults, fault_draw_log(&m->g, 10 * NS_PER_MS, r->scale.fault_ns / 2),
                       move_step, 0, 0, 0);
}

void members_stop(struct trial *r)
{
    struct members *m = r->members;
    if (!m)
        return;
    m->over = true;
    m->moves = 0;
    start_frontends(m);
}

bool members_are_idle(const struct trial *r)
{
    const struct members *m = r->members;
    return !m || (m->move == MOVE_NONE && !r->cluster->frontend[SIM_PROPOSERS - 1].reactor);
}

const char *members_describe(const struct trial *r)
{
    return r->members->tool ? mover_describe(r->members->tool) : "no mover runs";
}

void members_free(struct trial *r)
{
    free(r->members);
    r->members = NULL;
}
