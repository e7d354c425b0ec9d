/* SPDX-License-Identifier: Apache-2.0 */
/* The faults of a managed cluster. Outages are unlimited. A disk loses its data only after the
 * cluster has healed the previous loss, so every volume must survive. */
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
    s->result->faults[kind]++;
}

/* ---- outages ---- */

struct cut {
    struct daemon *a, *b;
};

static void on_cut_over(void *user)
{
    struct cut *c = user;
    sim_heal(c->a->sim->world, c->a->host, c->b->host);
}

static void cut_links(struct daemon *d, struct fault_rng *rng, uint64_t outage_ns)
{
    struct managed *s = d->sim;
    bool all = fault_chance(rng, 2);
    count(s, all ? FAULT_ISOLATED_HOST : FAULT_CUT);
    managed_tell(s, "%s is cut from %s daemons for %.3f s", d->host, all ? "all" : "some",
                 (double)outage_ns / 1e9);
    for_each_daemon(other, s) {
        if (other == d || (!all && fault_chance(rng, 2)))
            continue;
        struct cut *c = calloc_must(1, sizeof *c);
        *c = (struct cut){d, other};
        sim_cut(s->world, d->host, other->host);
        sim_at(s->world, sim_now(s->world) + outage_ns, on_cut_over, c);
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
        if (other == d || fault_chance(rng, 3))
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
        daemon_pause(d, outage_ns);
    } else if (choice < 5) {
        cut_links(d, rng, outage_ns);
    } else {
        delay_messages(d, rng, outage_ns);
        if (choice == 6)
            daemon_pause(d, draw_outage(rng));
    }
}

static void on_trap(void *user)
{
    struct managed *s = user;
    if (s->trap.sender)
        disturb(s->trap.sender, &s->trap.rng);
}

void managed_spring_trap(struct managed *s, const char *sender)
{
    s->trap.type = 0;
    for_each_daemon(d, s)
        if (strcmp(d->host, sender) == 0)
            s->trap.sender = d;
    count(s, FAULT_DURING_ORDER);
    sim_at(s->world, sim_now(s->world) + 1, on_trap, s);
}

static void set_trap(struct managed *s)
{
    static const uint16_t types[] = {MSG_CREATE, MSG_ORDER, MSG_ORDER, MSG_ORDER_REPLY,
                                     MSG_MEMBER_ORDER};
    s->trap.type = types[draw(s, 0, ARRAY_LEN(types) - 1)];
    s->trap.rng.state = draw(s, 0, UINT32_MAX);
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

static void power_failure(struct managed *s)
{
    bool only_managers = chance(s, 2);
    count(s, only_managers ? FAULT_DAEMON_CRASH : FAULT_ALL_POWER);
    for_each_daemon(d, s)
        if (d->manager || !only_managers)
            daemon_crash(d, SIM_POWER, draw_outage(&s->rng));
}

static void new_address(struct managed *s)
{
    struct daemon *d = draw_victim(s);
    count(s, FAULT_NEW_ADDRESS);
    managed_tell(s, "%s gets a new address", d->host);
    daemon_crash(d, SIM_POWER, draw_outage(&s->rng));
    daemon_new_address(d);
}

/* ---- disks ---- */

static bool has_room_for_a_daemon(const struct managed *s)
{
    return s->n_daemons < DAEMONS_MAX;
}

static void add_disk(struct managed *s)
{
    if (!has_room_for_a_daemon(s))
        return;
    struct daemon *d = daemon_add(s, ROLE_REPLICA, (unsigned)draw(s, 0, 5));
    managed_tell(s, "%s is added to %s", d->host, d->node.host);
    daemon_start(d);
}

/* A volume becomes live with a majority, so a listed voter may never have been created. */
static bool is_fully_replicated(struct managed *s, const struct group *g)
{
    const struct membership *m = &g->membership;
    if (m->n_voters < 3 || g->durable_slot < m->slot || checker_count_existing(s, g) < m->n_voters)
        return false;
    for (unsigned i = 0; i < m->n_voters + m->n_learners; i++)
        if (uuid_same_disk(i < m->n_voters ? &m->voter[i] : &m->learner[i - m->n_voters],
                           &s->lost_disk))
            return false;
    return true;
}

/* The label "live" may be committed although no message has shown that yet, and a forced deletion
 * may still be refused. */
static bool may_be_live(struct managed *s, const struct group *g)
{
    const struct user_volume *v = checker_volume_of(s, g);
    uint8_t state = g->membership.label.state;
    if (!v || v->deleted || checker_count_existing(s, g) == 0)
        return false;
    return state == LABEL_LIVE || (state == LABEL_CREATING && g->first_label_ordered);
}

static bool may_lose_a_disk(struct managed *s)
{
    for (const struct group *g = s->groups; g; g = g->next)
        if ((checker_must_survive(s, g) || may_be_live(s, g)) && !is_fully_replicated(s, g))
            return false;
    return has_room_for_a_daemon(s) && !s->catalog_in_doubt;
}

/* A new disk on the same host ensures that healing finds a place. */
void managed_destroy_disk(struct managed *s, struct daemon *d)
{
    if (!may_lose_a_disk(s))
        return;
    count(s, FAULT_DISK_LOST);
    managed_tell(s, "%s is destroyed", d->host);
    daemon_crash(d, SIM_POWER, 0);
    d->destroyed = true;
    s->lost_disk = s->destroyed_disk = d->node.identity;
    daemon_start(daemon_add(s, ROLE_REPLICA, d->host_number));
}

static void destroy_disk(struct managed *s)
{
    managed_destroy_disk(s, daemon_draw(s, ROLE_REPLICA));
}

/* A restore can be caught only if an observer reaches the disk, so no outage may overlap it. */
static void wait_for_calm(struct managed *s)
{
    daemons_end_outages(s);
    uint64_t now = sim_now(s->world);
    managed_wait(s, NULL, max_u64(s->delays_end_ns, now) - now + 8 * NS_PER_S);
}

static void copy_directory(struct managed *s, struct sim_dir *to, struct sim_dir *from)
{
    for (struct sim_disk *d; (d = sim_dir_next(to, NULL));)
        sim_disk_remove(d);
    for (struct sim_disk *d = NULL; (d = sim_dir_next(from, d));)
        sim_disk_copy(sim_disk_new_sparse(s->world, to, sim_disk_name(d), sim_disk_size(d)), d);
}

static void restore_or_copy_disk(struct managed *s)
{
    struct daemon *d = daemon_draw(s, ROLE_REPLICA), *target = d;
    struct sim_dir *image = sim_dir_new(s->world, "image", UINT64_MAX);
    struct uuid identity = d->node.identity;
    if (!may_lose_a_disk(s))
        return;
    managed_tell(s, "an image of %s is taken", d->host);
    copy_directory(s, image, d->dir);
    operator_act(s);
    wait_for_calm(s);
    if (!may_lose_a_disk(s) || !uuid_equal(&identity, &d->node.identity))
        return;
    if (chance(s, 3))
        target = daemon_add(s, ROLE_REPLICA, d->host_number);
    count(s, target == d ? FAULT_RESTORED_DISK : FAULT_COPIED_DISK);
    managed_tell(s, "%s starts from that image", target->host);
    daemon_crash(target, SIM_KILL, draw(s, 10, 1000) * NS_PER_MS);
    copy_directory(s, target->dir, image);
    s->lost_disk = identity;
    s->may_have_orphans = d->has_image = target->has_image = true;
    managed_wait(s, NULL, 8 * NS_PER_S);
}

/* ---- the catalog ---- */

/* The old catalog still exists, and its leader may go on for a while. */
void managed_rebuild_catalog(struct managed *s)
{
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

/* A member misses some changes, and `qbd recover` then makes it the catalog's only voter. */
static void recover_stale_catalog(struct managed *s)
{
    const struct group *g = checker_catalog(s);
    struct uuid member = g->membership.voter[draw(s, 0, g->membership.n_voters - 1u)];
    struct daemon *d = daemon_of_member(s, &member);
    if (!d || s->catalog_in_doubt || uuid_same_disk(&member, &s->lost_disk))
        return;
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
    s->may_have_orphans = s->catalog_in_doubt = true;
    rpc_call(rpc, &member, &recover, 10 * NS_PER_S, on_recovered, &done);
    managed_wait(s, &done, 11 * NS_PER_S);
    sim_reactor_crash(tool, SIM_KILL);
}

void managed_fault(struct managed *s)
{
    static const struct {
        void (*inject)(struct managed *s);
        unsigned percent;
    } faults[] = {{disturb_one, 42},
                  {set_trap, 30},
                  {power_failure, 3},
                  {new_address, 5},
                  {add_disk, 3},
                  {destroy_disk, 7},
                  {restore_or_copy_disk, 4},
                  {managed_rebuild_catalog, 3},
                  {recover_stale_catalog, 3}};
    unsigned i = 0;
    for (uint64_t x = draw(s, 0, 99); x >= faults[i].percent; i++)
        x -= faults[i].percent;
    faults[i].inject(s);
}
