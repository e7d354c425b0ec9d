/* SPDX-License-Identifier: Apache-2.0 */
/*
 * One group of the first volume, which may be the lead group, is recovered from a member that has
 * missed writes and snapshots (W16). The usual checkers cannot hold then, so this scene ends the
 * run.
 *
 * A coded group needs a second member, the keeper, which has missed nothing (E14).
 *
 * A client writes ascending values to the first block of each group. It requires that:
 * - the other groups serve while a further group has no majority, and lose nothing;
 * - the recovered group serves only under a new token;
 * - a pending snapshot is deleted, and a settled one has its old contents or reads as EIO;
 * - a diff shows the blocks that went back, and a rollback refuses a snapshot that lacks a group;
 * - the volume settles, and snapshots and rollbacks work again.
 */
#include <stdlib.h>

#include "base/proto/nbd.h"
#include "base/util/mark.h"
#include "base/util/text.h"
#include "replica/admin/create.h"
#include "tests/sim/checks/model.h"
#include "tests/sim/faults/wide.h"
#include "tests/sim/workload/nbd_client.h"

#define STEP_NS (2 * NS_PER_MS)
#define ATTEMPT_NS (3 * NS_PER_S)
#define TIMEOUT_NS (120 * NS_PER_S)
#define FAILED (-1)

struct recovery {
    struct trial *run;
    struct cluster *cluster;
    struct fault_rng g;
    const struct layout *layout;
    uint32_t n_groups; /* Those with a block in the volume. */
    uint32_t victim;
    struct machine *survivor, *keeper;
    struct uuid member; /* The survivor's. */
    uint64_t deadline_ns;
    struct sim_reactor *reactor;
    struct rpc *rpc, *tool; /* A manager may not recover a group. */
    struct nbd_client nbd;
    bool waits, succeeded;  /* Of the last request. */
    struct membership lead; /* This field and the next are from the last replies. */
    struct group_table *table;
    struct nbd_io io;
    uint8_t data[BLOCK_SIZE];
};

static void require(struct recovery *s, bool condition, const char *otherwise)
{
    if (!condition)
        cluster_fail(s->cluster, "recovery of part %u: %s", s->victim, otherwise);
}

/* Lets some time pass. Returns false if the run has failed. */
static bool goes_on(struct recovery *s, const char *after_timeout)
{
    sim_run_for(s->run->world, STEP_NS);
    require(s, sim_now(s->run->world) < s->deadline_ns, after_timeout);
    return !s->cluster->broken;
}

static bool has_reply(void *user)
{
    return !((struct recovery *)user)->waits;
}

static bool await_reply(struct recovery *s)
{
    s->waits = true;
    s->succeeded = false;
    sim_wake(s->reactor);
    sim_run_until(s->run->world, has_reply, s, 2 * ATTEMPT_NS);
    return s->succeeded;
}

/* ---- the client ---- */

static void on_replied(struct nbd_client *c, struct nbd_io *io)
{
    ((struct recovery *)c->user)->succeeded = true;
    nbd_client_abort(c);
}

static void on_down(struct nbd_client *c, int err, uint32_t unanswered)
{
    ((struct recovery *)c->user)->waits = false;
}

static void on_wrong(struct nbd_client *c, const char *what)
{
    require(c->user, false, what);
}

static uint64_t first_block(const struct recovery *s, uint32_t index)
{
    struct stripe_set set = layout_stripe_set_of(s->layout, index);
    return stripe_set_volume_block(&set, index, 0);
}

/* Returns the block's value or its bit in the diff. Returns FAILED if "vol0@lost" gives EIO. */
static int request(struct recovery *s, const char *name, uint16_t type, uint32_t index)
{
    struct nbd_client_options o = {
        .export_name = name,
        .first_request = &s->io,
        .context = type == NBD_CMD_BLOCK_STATUS ? "qemu:dirty-bitmap:lost" : NULL,
        .read_only = strchr(name, '@'),
        .option = {NBD_OPT_STRUCTURED_REPLY, NBD_OPT_SET_META_CONTEXT, NBD_OPT_GO},
        .n_options = 3};
    while (goes_on(s, "a request is not answered")) {
        const struct frontend *f = cluster_serving(s->cluster, sim_rand(s->run->world));
        if (!f || s->nbd.state != NBD_CLIENT_DOWN)
            continue;
        free(s->io.extents);
        s->io = (struct nbd_io){.type = type,
                                .offset = first_block(s, index) * BLOCK_SIZE,
                                .length = BLOCK_SIZE,
                                .data = s->data};
        o.address = f->nbd_address;
        nbd_client_connect(&s->nbd, &o);
        if (await_reply(s) && s->io.error == 0)
            return s->io.extents ? (int)s->io.extents->status : s->data[0];
        if (s->io.error == NBD_EIO && strcmp(name, "vol0@lost") == 0)
            break;
    }
    return FAILED;
}

static void write_all(struct recovery *s, uint8_t value, bool with_victim)
{
    memset(s->data, value, BLOCK_SIZE);
    for (uint32_t i = 0; i < s->n_groups; i++)
        if (with_victim || i != s->victim)
            request(s, "vol0", NBD_CMD_WRITE, i);
}

/* Requires this value of the other groups, and returns the victim's value. */
static int read_all(struct recovery *s, const char *name, int value)
{
    for (uint32_t i = 0; i < s->n_groups; i++)
        if (i != s->victim && request(s, name, NBD_CMD_READ, i) != value)
            cluster_fail(s->cluster, "recovery: part %u of %s has lost its data", i, name);
    return request(s, name, NBD_CMD_READ, s->victim);
}

/* ---- the operator ---- */

static void on_result(void *user, const struct rpc_result *result)
{
    struct recovery *s = user;
    const struct msg *m = result->reply;
    s->waits = false;
    if (result->error)
        return;
    s->succeeded = m->type == MSG_DONE && m->u.done.error == 0;
    if (m->type == MSG_COMMAND_REPLY && m->u.command_reply->error == 0) {
        s->lead = m->u.command_reply->membership;
        s->succeeded = true;
    } else if (m->type == MSG_TABLE_REPLY && m->u.table_reply->status == SOURCE_OK) {
        free(s->table);
        s->table = table_copy(table_reply_table(m->u.table_reply));
        s->succeeded = m->u.table_reply->membership.slot >= s->lead.slot;
    }
}

static bool call(struct recovery *s, const struct uuid *to, struct msg m, uint64_t ns)
{
    rpc_call(m.type == MSG_RECOVER || m.type == MSG_RECOVER_PAIR ? s->tool : s->rpc, to, &m, ns,
             on_result, s);
    return await_reply(s);
}

static bool command(struct recovery *s, struct group_command c, uint64_t ns)
{
    const struct frontend *f = cluster_serving(s->cluster, sim_rand(s->run->world));
    c.membership = s->lead;
    c.flags = COMMAND_FORCE;
    return f && call(s, &f->identity,
                     (struct msg){.type = MSG_COMMAND, .group = SIM_GROUP, .u.command = &c}, ns);
}

/* Waits until the volume has no work left, and updates s->lead group and s->table. */
static void await_rest(struct recovery *s)
{
    const struct label *l = &s->lead.label;
    for (unsigned i = 0; goes_on(s, "the volume does not settle"); i++)
        if (command(s, (struct group_command){.verb = COMMAND_OPEN}, ATTEMPT_NS) &&
            l->unsettled_from == 0 && l->rewrite == LABEL_REWRITE_NONE &&
            !label_is_newly_recovered(l) &&
            call(s, &s->lead.voter[i % s->lead.n_voters],
                 (struct msg){.type = MSG_TABLE, .group = SIM_GROUP}, 50 * NS_PER_MS))
            return;
}

/* Waits for the reply for at most `ns`. */
static void order_snapshot(struct recovery *s, const char *name, uint64_t ns)
{
    struct group_command c = {
        .verb = COMMAND_CHANGE,
        .table_change = {.verb = TABLE_SNAPSHOT, .created_at = 1, .id = {{(uint8_t)name[0]}}}};
    TEXT_SET(c.table_change.name, name);
    command(s, c, ns);
}

static void take_snapshot(struct recovery *s, const char *name)
{
    for (await_rest(s); !s->cluster->broken && !table_find_name(s->table, name); await_rest(s))
        order_snapshot(s, name, ATTEMPT_NS);
}

static enum rollback_state roll_back(struct recovery *s, const char *name)
{
    struct label *l = &s->lead.label;
    for (uint64_t token = l->token + 1; !s->cluster->broken && l->token != token; await_rest(s)) {
        l->rewrite = LABEL_REWRITE_ROLLBACK;
        l->rollback_to = table_find_name(s->table, name)->ref.at.slot;
        l->rollback_room_bytes = 0;
        l->token = token;
        command(s, (struct group_command){.verb = COMMAND_CHANGE}, ATTEMPT_NS);
    }
    return l->rollback_state;
}

/* ---- the scene ---- */

static void drop_other_members(struct recovery *s, uint64_t group)
{
    for (struct machine *n = s->cluster->node; n < s->cluster->node + s->cluster->n_nodes; n++) {
        while (n->ready && n != s->keeper && peek_member(n, group) &&
               goes_on(s, "a member is not dropped")) {
            const struct acceptor *a = peek_acceptor(n, group);
            struct member_command c = {.verb = MEMBER_DROP, .identity = a->identity};
            call(s, &c.identity,
                 (struct msg){.type = MSG_MEMBER_COMMAND, .group = group, .u.member_command = &c},
                 ATTEMPT_NS);
        }
    }
}

/* Returns the last value of the other groups, or 0 if the survivor is too far behind. */
static int lose_group(struct recovery *s, uint64_t group)
{
    write_all(s, 1, true);
    take_snapshot(s, "before");
    sim_run_for(s->run->world, s->cluster->lease_ms * NS_PER_MS);
    const struct acceptor *a = peek_acceptor(s->survivor, group);
    if (a->committed.label.change_number != s->lead.label.change_number ||
        a->committed.label.unsettled_from != 0 || a->needs_resync)
        return 0;
    if (fault_chance(&s->g, 2))
        cluster_crash_node(s->survivor, SIM_KILL);
    write_all(s, 2, true);
    order_snapshot(s, "lost", fault_draw_log(&s->g, NS_PER_MS / 4, 8 * NS_PER_MS));
    cluster_crash_node(s->survivor, SIM_KILL);
    take_snapshot(s, "lost");
    write_all(s, 3, true);
    drop_other_members(s, group);
    if (s->victim == 0)
        return 3;
    if (fault_chance(&s->g, 2))
        order_snapshot(s, "pending", 50 * NS_PER_MS);
    write_all(s, 4, false);
    return 4;
}

/* The keeper's log becomes the group's log. Both members may then lose power at once. */
static bool recover_pair(struct recovery *s, struct msg m)
{
    if (!s->survivor->ready)
        return false;
    struct pair_recovery p = {.step = PAIR_COMMIT,
                              .recoveries =
                                  peek_acceptor(s->keeper, m.group)->committed.label.recoveries + 1,
                              .partner = replica_as_partner(peek_member(s->survivor, m.group))};
    m.type = MSG_RECOVER_PAIR;
    m.u.recover_pair = &p;
    if (!call(s, &s->keeper->identity, m, ATTEMPT_NS))
        return false;
    p.step = PAIR_JOIN;
    p.membership = peek_acceptor(s->keeper, m.group)->committed;
    if (!call(s, &s->survivor->identity, m, ATTEMPT_NS))
        return false;
    MARK("operator: a coded group is recovered from two members");
    while (fault_chance(&s->g, 2)) {
        struct machine *n = fault_chance(&s->g, 2) ? s->keeper : s->survivor;
        cluster_crash_node(n, SIM_POWER);
        cluster_start_node(n);
        sim_run_for(s->run->world, fault_draw_log(&s->g, NS_PER_MS, NS_PER_S));
    }
    return true;
}

/* Returns false if the survivor is a witness, which must refuse (T12). */
static bool recover_group(struct recovery *s, uint64_t group)
{
    struct cluster *c = s->cluster;
    struct msg m = {
        .type = MSG_RECOVER, .group = group, .ballot = {1, {{0x7e}}}, .u.recover.recoveries = 1};
    for (unsigned i = 0; i < SIM_FRONTENDS; i++) { /* A lease would prevent the recovery. */
        sim_cut(c->world, c->frontend[i].host, s->survivor->host);
        if (s->keeper)
            sim_cut(c->world, c->frontend[i].host, s->keeper->host);
        if (c->sizes.has_local_copies && c->frontend[i].reactor)
            sim_pause(c->frontend[i].reactor);
    }
    cluster_start_node(s->survivor);
    if (member_is_witness(&s->member)) {
        sim_run_for(c->world, NS_PER_S + 2 * NS_PER_MS * c->lease_ms);
        require(s, !call(s, &s->member, m, ATTEMPT_NS), "a witness becomes the only voter");
        return false;
    }
    while (goes_on(s, "the survivor refuses it") &&
           !(s->keeper ? recover_pair(s, m) : call(s, &s->member, m, ATTEMPT_NS)))
        sim_run_for(c->world, c->lease_ms * NS_PER_MS / 2);
    fault_tell(s->run, "group %llu is recovered on %s", (unsigned long long)group,
               s->survivor->host);
    fault_count(s->run->faults, s->victim == 0 ? FAULT_RECOVERED_LEAD : FAULT_RECOVERED_FURTHER);
    for (unsigned i = 0; i < SIM_FRONTENDS; i++) {
        sim_heal(c->world, c->frontend[i].host, s->survivor->host);
        if (s->keeper)
            sim_heal(c->world, c->frontend[i].host, s->keeper->host);
        if (c->sizes.has_local_copies && c->frontend[i].reactor)
            sim_resume(c->frontend[i].reactor);
    }
    while (fault_chance(&s->g, 2)) { /* Any holder must be able to continue. */
        struct frontend *f = &c->frontend[fault_draw(&s->g, 0, SIM_FRONTENDS - 1)];
        sim_run_for(c->world, fault_draw_log(&s->g, NS_PER_MS, 4 * NS_PER_MS * c->lease_ms));
        cluster_crash_frontend(f, SIM_KILL);
        cluster_start_frontend(f);
    }
    return true;
}

static void check_lost_snapshot(struct recovery *s)
{
    int value = read_all(s, "vol0@lost", 2);
    require(s, value == 2 || (value == FAILED && !s->keeper),
            "a snapshot has other contents than before");
    if (value != FAILED)
        return;
    MARK("operator: a recovered group has lost a snapshot");
    require(s, request(s, "vol0@after", NBD_CMD_BLOCK_STATUS, s->victim) == 1,
            "a diff omits a group that has lost the older snapshot");
    require(s, roll_back(s, "lost") == ROLLBACK_UNREADABLE,
            "a rollback accepts a snapshot that a group has lost");
}

static void check_recovered(struct recovery *s, int newest)
{
    uint64_t token = s->lead.label.token;
    int value = read_all(s, "vol0", newest);
    require(s, s->keeper ? value == 3 : value == 1 || value == 2, "the survivor has lost its data");
    bool has_new_token = false;
    for (const struct frontend *f = s->cluster->frontend; f->index < SIM_FRONTENDS; f++)
        has_new_token |= f->volume && volume_membership(f->volume)->label.token != token;
    require(s, has_new_token, "the group went back in time, and serves under the old token");
    take_snapshot(s, "after");
    write_all(s, 5, true);
    require(s, !table_find_name(s->table, "pending"), "a pending snapshot was finished");
    require(s, table_find_name(s->table, "before"), "a settled snapshot was deleted");
    require(s, read_all(s, "vol0@after", newest) == value, "a new snapshot is wrong");
    if (s->victim > 0 || table_find_name(s->table, "lost"))
        check_lost_snapshot(s);
    require(s, roll_back(s, "before") == ROLLBACK_DONE && read_all(s, "vol0", 1) == 1,
            "a rollback to an intact snapshot fails");
}

/* EXEMPT(recovery) */
static struct machine *find_intact_disk(const struct trial *r, const struct uuid *member)
{
    for (struct machine *n = r->cluster->node; n < r->cluster->node + r->cluster->n_nodes; n++)
        if (n->ready && uuid_same_disk(&n->identity, member))
            return n->io_failed || checks_is_damaged(r->checks, n->index) ? NULL : n;
    return NULL;
}

/* Returns false unless every group has all its voters. */
static bool choose_survivor(struct recovery *s)
{
    while (s->n_groups < s->layout->n_groups && first_block(s, s->n_groups) < s->lead.size_blocks)
        s->n_groups++;
    s->victim = (uint32_t)fault_draw(&s->g, 0, s->n_groups - 1);
    for (uint32_t i = 0; i < s->layout->n_groups; i++) {
        const struct membership *m =
            &models_find(s->cluster->models, layout_group(s->layout, i))->membership;
        for (unsigned k = 0; k < m->n_voters; k++)
            if (!find_intact_disk(s->run, &m->voter[k]))
                return false;
        if (m->n_voters < SIM_REPLICAS)
            return false;
        if (i != s->victim)
            continue;
        uint64_t k = fault_draw(&s->g, 0, m->n_voters - 1);
        s->member = m->voter[k];
        if (label_is_coded(&m->label))
            s->keeper =
                find_intact_disk(s->run, &m->voter[(k + fault_draw(&s->g, 1, 2)) % m->n_voters]);
    }
    s->survivor = find_intact_disk(s->run, &s->member);
    return true;
}

void recovery_play(struct trial *r)
{
    static const struct nbd_client_handler handler = {
        .replied = on_replied, .down = on_down, .wrong = on_wrong};
    static const struct node self = {.identity = {{0x3c}}, .role = ROLE_MANAGER, .name = "recover"};
    struct cluster *c = r->cluster;
    struct recovery s = {.run = r,
                         .cluster = c,
                         .g = fault_stream(r->faults, UINT64_MAX - 101),
                         .layout = &c->models->volume[0]->layout,
                         .deadline_ns = sim_now(r->world) + TIMEOUT_NS,
                         .lead = c->members};
    if (c->broken || s.layout->n_groups == 1 || r->guests || r->may_be_full ||
        !fault_chance(&s.g, r->faults->scenario_kind == SCENARIO_WIDE ? 2 : 6) ||
        !choose_survivor(&s))
        return;
    /* EXEMPT(recovery) */
    checks_end(r->checks);
    r->evicts_below = UINT64_MAX;
    s.reactor = sim_reactor_new(r->world, self.name, 4 * SIM_MIB);
    s.rpc = rpc_new(sim_reactor_io(s.reactor), c->book, &self, NULL);
    s.tool = rpc_new(sim_reactor_io(s.reactor), c->book,
                     &(struct node){.role = ROLE_TOOL, .name = "recover"}, NULL);
    nbd_client_init(&s.nbd, sim_reactor_io(s.reactor), &handler, &s);
    int newest = lose_group(&s, layout_group(s.layout, s.victim));
    if (newest != 0 && !c->broken && recover_group(&s, layout_group(s.layout, s.victim)))
        check_recovered(&s, newest);
    sim_reactor_crash(s.reactor, SIM_KILL);
    sim_bury(s.rpc);
    sim_bury(s.tool);
    free(s.io.extents);
    free(s.table);
}
