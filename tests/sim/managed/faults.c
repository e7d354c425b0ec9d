/* SPDX-License-Identifier: Apache-2.0 */
/* The faults of the control plane, and the choice among those of tests/sim/faults/. Outages are
 * unlimited. Only one disk at a time has damage or loses its data, and only while all groups are
 * fully replicated, so every volume must survive. */
#include "tests/sim/managed/managed.h"

#define DELAY_MAX_NS (12 * NS_PER_S)

/* Half of the outages last longer than a lease, and most of those longer than heal-after. */
static uint64_t draw_outage(struct fault_rng *rng)
{
    return fault_chance(rng, 2) ? fault_draw_log(rng, NS_PER_MS, 2 * NS_PER_S)
                                : fault_draw(rng, 2 * NS_PER_S, DELAY_MAX_NS);
}

static void count(struct managed *s, enum fault kind)
{
    fault_count(s->trial.faults, kind);
}

/* ---- outages ---- */

static void cut_links(struct daemon *d, struct fault_rng *rng, uint64_t outage_ns)
{
    struct managed *s = d->sim;
    bool all = fault_chance(rng, 2);
    count(s, all ? FAULT_ISOLATED_HOST : FAULT_CUT);
    managed_tell(s, "%s is cut from %s daemons for %.3f s", d->host, all ? "all" : "some",
                 (double)outage_ns / 1e9);
    for_each_daemon(other, s) {
        if (other == d || other->destroyed || (!all && fault_chance(rng, 2)))
            continue;
        faults_cut(s->trial.faults, d->index, other->index, outage_ns);
        faults_cut(s->trial.faults, other->index, d->index, outage_ns);
    }
}

/* The messages under way arrive long after the sender has made new connections. */
static void delay_messages(struct daemon *d, struct fault_rng *rng, uint64_t delay_ns)
{
    struct managed *s = d->sim;
    count(s, FAULT_OLD_CONNECTION);
    managed_tell(s, "messages of %s are delayed by %.3f s", d->host, (double)delay_ns / 1e9);
    s->delays_end_ns = max_u64(s->delays_end_ns, sim_now(s->world) + delay_ns);
    for_each_daemon(other, s) {
        if (other == d || other->destroyed || fault_chance(rng, 3))
            continue;
        sim_hold(s->world, d->host, other->host, delay_ns);
        sim_break(s->world, d->host, other->host);
    }
}

static void disturb(struct daemon *d, struct fault_rng *rng)
{
    uint64_t outage_ns = draw_outage(rng), choice = fault_draw(rng, 0, 6);
    if (choice < 2) {
        count(d->sim, FAULT_DAEMON_CRASH);
        daemon_crash(d, choice ? SIM_KILL : SIM_POWER, outage_ns);
    } else if (choice < 3) {
        count(d->sim, FAULT_DAEMON_PAUSE);
        faults_pause(d->sim->trial.faults, d->index, outage_ns);
    } else if (choice < 5) {
        cut_links(d, rng, outage_ns);
    } else {
        delay_messages(d, rng, outage_ns);
        if (choice == 6)
            faults_pause(d->sim->trial.faults, d->index, draw_outage(rng));
    }
}

static void on_trap(void *user)
{
    struct managed *s = user;
    if (s->trap.sender && !s->trap.sender->destroyed)
        disturb(s->trap.sender, &s->trap.rng);
}

void managed_spring_trap(struct managed *s, const char *sender)
{
    s->trap.type = 0;
    s->trap.sender = daemon_of_host(s, sender);
    count(s, FAULT_DURING_COMMAND);
    sim_at(s->world, sim_now(s->world) + 1, on_trap, s);
}

static void set_trap(struct managed *s)
{
    static const uint16_t types[] = {MSG_CREATE, MSG_COMMAND, MSG_COMMAND, MSG_COMMAND_REPLY,
                                     MSG_MEMBER_COMMAND};
    s->trap.type = types[pick(s, 0, ARRAY_LEN(types) - 1)];
    s->trap.rng.state = pick(s, 0, UINT32_MAX);
    operator_act(s);
}

static struct daemon *draw_victim(struct managed *s)
{
    return chance(s, 4) ? daemon_leader(s)
                        : daemon_draw(s, chance(s, 3) ? ROLE_FRONTEND : ROLE_REPLICA);
}

static void disturb_one(struct managed *s)
{
    disturb(draw_victim(s), &s->rng);
}

void managed_disturb(struct managed *s)
{
    s->trap.rng.state = pick(s, 0, UINT32_MAX);
    if (chance(s, 2))
        s->trap.type = chance(s, 2) ? MSG_COMMAND : MSG_COMMAND_REPLY;
    else
        disturb(chance(s, 2) ? daemon_draw(s, ROLE_FRONTEND) : draw_victim(s), &s->rng);
}

static void power_failure(struct managed *s)
{
    bool only_managers = chance(s, 2);
    count(s, only_managers ? FAULT_DAEMON_CRASH : FAULT_ALL_POWER);
    for_each_daemon(d, s)
        if (d->node.role == ROLE_MANAGER || !only_managers)
            daemon_crash(d, SIM_POWER, draw_outage(&s->rng));
}

/* EXEMPT(operator_decides) */
static void new_address(struct managed *s)
{
    struct daemon *d = draw_victim(s);
    struct node known;
    /* A daemon that has not joined yet could never find the cluster again. */
    for_each_daemon(other, s)
        if (d->node.role == ROLE_MANAGER && daemon_is_in_cluster(other) &&
            !book_find(d->book, &other->node.identity, &known))
            return;
    count(s, FAULT_NEW_ADDRESS);
    managed_tell(s, "%s gets a new address", d->host);
    daemon_crash(d, SIM_POWER, draw_outage(&s->rng));
    daemon_new_address(d);
}

/* ---- disks ---- */

static void add_disk(struct managed *s)
{
    daemon_add_disk(s, (unsigned)pick(s, 0, 5));
}

/* A volume becomes live with a majority, so a listed voter may never have been created. */
static bool has_all_voters(struct managed *s, const struct group *g)
{
    const struct membership *m = &g->membership;
    if (g->durable_slot < m->slot || checker_count_existing(s, g) < m->n_voters)
        return false;
    /* A hung disk reports a new member that a power failure would still erase. */
    for (unsigned i = 0; i < m->n_voters; i++)
        if (checks_lacks_group(s->trial.checks, daemon_of_member(s, &m->voter[i])->machine, g->id))
            return false;
    for (unsigned i = 0; i < m->n_voters + m->n_learners; i++)
        if (uuid_same_disk(i < m->n_voters ? &m->voter[i] : &m->learner[i - m->n_voters],
                           &s->lost_disk))
            return false;
    return true;
}

static bool is_fully_replicated(struct managed *s, const struct group *g)
{
    unsigned wanted = g->lead->membership.label.n_replicas;
    return g->membership.n_voters >= 3 && wanted > 1 && has_all_voters(s, g);
}

/* The label "live" may be committed although no message has shown that yet, and a forced deletion
 * may still be refused. A new further group may be listed without a further look at its disks. */
static bool may_be_live(struct managed *s, const struct group *g)
{
    const struct user_volume *v = checker_volume_of(s, g->lead);
    uint8_t state = g->lead->membership.label.state;
    if (g->lead != g)
        return !v->deleted && !g->abandoned && state != LABEL_DELETED &&
               (checker_count_existing(s, g) > 0 ||
                sim_now(s->world) - g->created_ns < DELAY_MAX_NS);
    if (!v || v->deleted || checker_count_existing(s, g) == 0)
        return false;
    return state == LABEL_LIVE || (state == LABEL_CREATING && g->first_label_ordered);
}

/* EXEMPT(one_loss_at_a_time), EXEMPT(single_copy) */
static bool may_damage(void *user)
{
    struct managed *s = ((struct trial *)user)->managed;
    for (const struct group *g = s->groups; g; g = g->next)
        if ((checker_must_survive(s, g) || may_be_live(s, g)) && !is_fully_replicated(s, g))
            return false;
    return !s->catalog_in_doubt && sim_now(s->world) >= s->converts_until_ns;
}

bool managed_is_undamaged(struct managed *s)
{
    for (const struct group *g = s->groups; g && !uuid_is_zero(&s->lost_disk); g = g->next)
        if (checker_must_survive(s, g) && !has_all_voters(s, g))
            return false;
    return !faults_damaged_node(s->trial.faults);
}

/* No disk may have damage, except for that of n, which may be NULL. EXEMPT(one_loss_at_a_time) */
static bool may_lose(struct managed *s, const struct machine *n)
{
    const struct machine *damaged = faults_damaged_node(s->trial.faults);
    return (!damaged || damaged == n) && may_damage(&s->trial);
}

void managed_destroy_disk(struct managed *s, struct daemon *d)
{
    if (!may_lose(s, d->machine))
        return;
    count(s, FAULT_DISK_LOST);
    daemon_replace_disk(d);
}

static void destroy_disk(struct managed *s)
{
    const struct machine *damaged = faults_damaged_node(s->trial.faults);
    managed_destroy_disk(s,
                         damaged ? daemon_of_host(s, damaged->host) : daemon_draw(s, ROLE_REPLICA));
}

/* A restore can be caught only if an observer reaches the disk, so no outage may overlap it.
 * EXEMPT(restored_disk) */
static void wait_for_calm(struct managed *s)
{
    daemons_end_outages(s);
    managed_wait(s, NULL, DELAY_MAX_NS + 8 * NS_PER_S);
}

static void restore_or_copy_disk(struct managed *s)
{
    struct daemon *d = daemon_draw(s, ROLE_REPLICA), *target = d;
    struct disk_backup image;
    struct uuid identity = d->node.identity;
    if (!may_lose(s, NULL))
        return;
    managed_tell(s, "an image of %s is taken", d->host);
    cluster_back_up(d->machine, &image);
    operator_act(s);
    wait_for_calm(s);
    if (!may_lose(s, NULL) || d->destroyed || !uuid_equal(&identity, &d->node.identity))
        return;
    if (chance(s, 3))
        target = daemon_add_disk(s, d->host_number);
    if (!target)
        return;
    count(s, target == d ? FAULT_RESTORED_DISK : FAULT_COPIED_DISK);
    managed_tell(s, "%s starts from that image", target->host);
    daemon_crash(target, SIM_KILL, pick(s, 10, 1000) * NS_PER_MS);
    checks_damage(s->trial.checks, target->index);
    cluster_restore(target->machine, &image);
    target->machine->disks++;
    target->machine->io_failed = d->machine->io_failed;
    checks_restored(s->trial.checks, target->index);
    s->lost_disk = identity;
    s->may_have_orphans = d->has_image = target->has_image = true;
    managed_wait(s, NULL, 8 * NS_PER_S);
}

/* ---- the catalog ---- */

/* The old catalog still exists, and its leader may go on for a while.
 * EXEMPT(one_loss_at_a_time) */
void managed_rebuild_catalog(struct managed *s)
{
    if (faults_damaged_node(s->trial.faults))
        return; /* The new catalog begins with one voter, which might be on that disk. */
    count(s, FAULT_EMPTY_CATALOG);
    s->may_have_orphans = true;
    s->catalog_in_doubt |=
        !operator_ask(s, json_pack("{sb sb}", "rebuild", true, "force", true), "POST /v1/catalog");
    operator_configure(s);
}

static void on_recovered(void *user, const struct rpc_result *result)
{
    *(bool *)user = true;
}

/* A member misses some changes, and `qbd recover` then makes it the catalog's only voter.
 * EXEMPT(one_loss_at_a_time) */
static void recover_stale_catalog(struct managed *s)
{
    const struct group *g = checker_catalog(s);
    struct uuid member = g->membership.voter[pick(s, 0, g->membership.n_voters - 1u)];
    struct daemon *d = daemon_of_member(s, &member);
    if (!d || faults_damaged_node(s->trial.faults) || s->catalog_in_doubt ||
        uuid_same_disk(&member, &s->lost_disk))
        return;
    s->catalog_in_doubt = true;
    daemon_crash(d, SIM_KILL, DELAY_MAX_NS);
    for (unsigned i = 0; i < 4; i++) {
        operator_act(s);
        managed_wait(s, NULL, 300 * NS_PER_MS);
    }
    for_each_daemon(other, s)
        if (other->node.role == ROLE_REPLICA)
            daemon_crash(other, SIM_KILL, other == d ? 0 : 4 * NS_PER_S + draw_outage(&s->rng) / 2);
    managed_wait(s, NULL, 3 * NS_PER_S);

    struct sim_reactor *tool = sim_reactor_new(s->world, "tool", 1 << 20);
    struct rpc *rpc =
        rpc_new(sim_reactor_io(tool), d->book,
                &(struct node){.identity = {{1}}, .role = ROLE_TOOL, .name = "qbd"}, NULL);
    struct msg recover = {.type = MSG_RECOVER,
                          .group = g->id,
                          .ballot.proposer = {{1}},
                          .u.recover.recoveries = g->membership.label.recoveries + 1};
    bool done = false;
    count(s, FAULT_STALE_CATALOG);
    managed_tell(s, "the catalog is recovered from %s", d->host);
    s->may_have_orphans = true;
    rpc_call(rpc, &member, &recover, 10 * NS_PER_S, on_recovered, &done);
    managed_wait(s, &done, 11 * NS_PER_S);
    sim_reactor_crash(tool, SIM_KILL);
}

/* ---- the faults of the data path ---- */

static void draw_focus(struct managed *s)
{
    uint32_t n_seen = 0;
    if (s->trial.faults->storm || s->trial.faults->scene.on)
        return;
    for (const struct group *g = s->groups; g; g = g->next) {
        unsigned replica[SIM_REPLICAS], n = 0;
        for (unsigned i = 0; i < g->membership.n_voters && n < SIM_REPLICAS; i++) {
            const struct daemon *d = daemon_of_member(s, &g->membership.voter[i]);
            if (d)
                replica[n++] = d->index;
        }
        if (n < SIM_REPLICAS || !checker_must_survive(s, g) || (s->guests && g != s->guests) ||
            !chance(s, ++n_seen))
            continue;
        s->cluster->focus.group = g->id;
        memcpy(s->cluster->focus.replica, replica, sizeof replica);
    }
}

/* A disk hangs or crawls, or its links pass only small packets, until all outages end. */
static void lasting_fault(struct managed *s)
{
    struct daemon *d = daemon_draw(s, ROLE_REPLICA);
    uint64_t shape = pick(s, 0, 2);
    count(s, FAULT_LASTING);
    managed_tell(s, "%s %s", d->host, shape == 0 ? "hangs" : "has a wrong MTU");
    if (shape == 0)
        faults_hang_disk(s->trial.faults, d->machine, chance(s, 2) ? DELAY_MAX_NS : NS_PER_S / 4);
    for_each_daemon(other, s)
        if (shape > 0 && other->frontend)
            faults_pass_only(s->trial.faults, (shape == 1 ? d : other)->index,
                             (shape == 1 ? other : d)->index, 1400);
}

/* EXEMPT(full_disk) */
void managed_data_faults(struct managed *s)
{
    draw_focus(s);
    clients_hurry(s, pick(s, 200, 1500) * NS_PER_MS);
    for (uint64_t n = pick(s, 1, 6); n > 0; n--) {
        enum fault kind = (enum fault)pick(s, 0, FAULT_TAILS);
        managed_wait(s, NULL, pick(s, 1, 150) * NS_PER_MS);
        if (s->cluster->broken)
            return;
        if (chance(s, 100))
            lasting_fault(s);
        else if (kind == FAULT_DISK_LOST)
            destroy_disk(s);
        else if (kind != FAULT_FULL_DISK || !s->guests) /* A guest accepts no ENOSPC. */
            faults_apply(s->trial.faults, kind, &s->rng);
    }
}

/* ---- the schedule ---- */

void managed_faults_start(struct managed *s)
{
    s->cluster->beyond = s->options->beyond;
    s->cluster->may_damage = s->options->beyond ? NULL : may_damage;
    faults_start(&s->trial);
}

void managed_fault(struct managed *s)
{
    static const struct {
        void (*inject)(struct managed *s);
        unsigned percent;
    } faults[] = {
        {disturb_one, 39},         {lasting_fault, 3},        {set_trap, 30},
        {power_failure, 3},        {new_address, 5},          {add_disk, 3},
        {destroy_disk, 7},         {restore_or_copy_disk, 4}, {managed_rebuild_catalog, 3},
        {recover_stale_catalog, 3}};
    unsigned i = 0;
    for (uint64_t x = pick(s, 0, 99); x >= faults[i].percent; i++)
        x -= faults[i].percent;
    faults[i].inject(s);
}
