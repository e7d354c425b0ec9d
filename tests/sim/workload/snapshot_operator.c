/* SPDX-License-Identifier: Apache-2.0 */
/* The scripted operator of snapshots and further volumes. It sends a manager's messages.
 *
 * Each step compares the committed state of a volume, which it takes from the model, with its
 * duties. If there is none, it tries a random change. Some of those are forbidden, and the model
 * fails the run if the holder accepts one. A command that has timed out may still take effect. */
#include <errno.h>
#include <stdio.h>

#include "base/proto/shrink_undo.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "replica/group/group.h"
#include "tests/sim/faults/wide.h"
#include "tests/sim/workload/snapshot_internal.h"

#define CALL_NS (10 * NS_PER_S)
#define NO_CLONE UINT32_MAX /* The id of a group that never exists. */
#define VOLUMES_AT_ONCE 3u  /* Further volumes. A shard has few group pages. */

static struct cluster *cluster_of(const struct tended *t)
{
    return t->all->run->cluster;
}

/* members.c changes the members of the first lead group. */
static bool owns_members(const struct tended *t)
{
    return t->model->group != SIM_GROUP;
}

static bool is_listed(const struct tended *t)
{
    return t->model->index < t->lead->model->layout.n_groups;
}

static bool chance(struct tended *t, uint32_t one_in)
{
    return fault_chance(&t->all->g, one_in);
}

static void step_after(struct tended *t, uint64_t ns)
{
    struct reactor *r = sim_reactor_io(t->all->reactor);
    timer_set(r, &t->timer, io_now(r) + ns);
    sim_wake(t->all->reactor);
}

void operator_wake(struct tended *t, bool reopen)
{
    t->is_open &= !reopen;
    t->n_wishes = reopen ? 1 : t->n_wishes;
    if (!t->is_waiting)
        step_after(t, 0);
}

static struct tended *find_tended(struct snapshot_work *all, uint64_t group)
{
    struct tended *t = all->volume;
    while (t && t->model->group != group)
        t = t->next;
    return t;
}

/* ---- commands ---- */

static void check_snapshot(struct tended *t, int error)
{
    const struct model_snapshot *s = model_find_id(t->model, &t->command.table_change.id);
    bool may_be_pending = t->command.table_change.owner == shrink_undo_owner(1); /* S8 */
    bool is_taken = s && (s->settled_at || may_be_pending) && s->slot > t->ordered_after;
    if (error ? s && error != ETIMEDOUT : !is_taken)
        cluster_fail(cluster_of(t), "snapshot %s: the reply with error %d contradicts the log",
                     t->command.table_change.name, error);
    else if (!error && t->client && s->settled_at)
        clone_client_check_snapshot(t->client, s);
}

static void after_change(struct tended *t)
{
    const struct table_change *c = &t->command.table_change;
    const struct model_snapshot *s = model_find_id(t->model, &c->id);
    if (c->verb == TABLE_UNPIN && c->clone != NO_CLONE)
        find_tended(t->all, c->clone)->is_unpinned = true;
    if (s && !t->all->run->faults_over && chance(t, 2))
        reader_visit(t->all->reader, t, s);
    if (t->all->run->faults->scenario_kind == SCENARIO_WIDE && t == t->all->volume &&
        c->verb == TABLE_KEEP)
        workload_hurry(t->all->run, NS_PER_MS);
    if (t->client && (c->verb == TABLE_SNAPSHOT || c->verb == TABLE_KEEP))
        clone_client_add_requests(t->client, (unsigned)fault_draw(&t->all->g, 0, 12));
    for (unsigned i = 0; i < t->all->models->n; i++)
        operator_wake(&t->all->volume[i], false);
}

static void on_reply(void *user, const struct rpc_result *result)
{
    struct tended *t = user;
    const struct command_reply *reply = result->error ? NULL : result->reply->u.command_reply;
    int error = reply ? reply->error : ETIMEDOUT;
    const char *text = reply ? reply->text : result->why;
    t->is_waiting = false;
    t->is_open = error == 0;
    t->is_needed &= !t->is_open;
    if (error == ETIMEDOUT && t->command.verb == COMMAND_CHANGE)
        t->doubt_below = t->command.membership.slot + 1;
    if (t->command.table_change.verb == TABLE_SNAPSHOT && !t->all->models->stale)
        check_snapshot(t, error);
    if (!reply || error == EREMOTE || error == ENOTCONN)
        t->frontend = (t->frontend + 1) % SIM_FRONTENDS;
    if (error && t != t->lead) { /* Only the holder of the lead group takes this command. */
        t->lead->is_open = false;
        t->lead->is_needed = true;
        operator_wake(t->lead, false);
    }
    if (error && strcmp(t->error, text) != 0)
        fault_tell(t->all->run, "operator: %s: %s", t->model->membership.label.name, text);
    TEXT_SET(t->error, error ? text : "");
    if (error) {
        step_after(t, fault_draw_log(&t->all->g, 2 * NS_PER_MS, 200 * NS_PER_MS));
        return;
    }
    t->confirmed = max_u64(t->confirmed, reply->membership.slot);
    step_after(t, 0);
    if (t->command.verb == COMMAND_CHANGE)
        after_change(t);
}

static void give_command(struct tended *t, const struct group_command *command)
{
    const struct table_change *c = &command->table_change;
    struct trial *r = t->all->run;
    uint64_t ns = r->faults_over ? CALL_NS : fault_draw_log(&t->all->g, 50 * NS_PER_MS, CALL_NS);
    if (command->verb == COMMAND_CHANGE)
        fault_tell(r, "operator: %s at slot %llu: verb %u, snapshot %u %s, state %u, rewrite %u",
                   command->membership.label.name, LLU(command->membership.slot), c->verb,
                   c->id.b[0], c->name, command->membership.label.state,
                   command->membership.label.rewrite);
    /* The successor of a suspended holder should get commands at once. */
    if (r->faults->scenario_kind == SCENARIO_WIDE && cluster_of(t)->frontend[t->frontend].paused)
        t->frontend = (t->frontend + 1) % SIM_FRONTENDS;
    if (r->faults->scenario_kind == SCENARIO_WIDE && t == t->all->volume &&
        command->verb == COMMAND_CHANGE)
        workload_hurry(r, NS_PER_MS / 2);
    t->command = *command;
    t->ordered_after = t->model->chosen;
    t->is_waiting = true;
    if (c->verb == TABLE_SNAPSHOT && t->client)
        clone_client_note_command(t->client);
    rpc_call(t->all->rpc, &cluster_of(t)->frontend[t->frontend].identity,
             &(struct msg){.type = MSG_COMMAND, .group = t->model->group, .u.command = command}, ns,
             on_reply, t);
}

/* ---- the members of a further volume or a further group ---- */

static struct uuid member_on(const struct tended *t, const struct machine *n)
{
    struct uuid member = n->identity;
    member.b[MEMBER_DISK_BYTES + 1] ^= (uint8_t)t->model->group;
    member.b[MEMBER_POSITION_BYTE] = t->position[n->index];
    return member;
}

/* Returns NULL if the member's disk is lost, or is refused by its replica. */
static struct machine *machine_of(const struct tended *t, const struct uuid *member)
{
    struct cluster *c = cluster_of(t);
    for (struct machine *n = c->node; n < c->node + c->n_nodes; n++)
        if (!n->absent && !n->refused && uuid_same_disk(&n->identity, member))
            return n;
    return NULL;
}

/* A disk gets at most one member of a volume. */
static struct machine *find_free_disk(const struct tended *t)
{
    struct cluster *c = cluster_of(t);
    for (struct machine *n = c->node; n < c->node + c->n_nodes; n++)
        if (n->ready && t->disks[n->index] != n->disks)
            return n;
    return NULL;
}

static struct uuid place_member(struct tended *t, const struct machine *n)
{
    t->disks[n->index] = n->disks;
    return member_on(t, n);
}

static void ignore_reply(void *user, const struct rpc_result *result)
{
}

/* Creates the members that the volume lists, and drops the others. Returns true if that is done.
 * With `looks_only`, it sends nothing. */
static bool tend_members(struct tended *t, bool looks_only)
{
    struct cluster *c = cluster_of(t);
    const struct membership *m = &t->model->membership;
    bool done = true;
    for (struct machine *n = c->node; n < c->node + c->n_nodes && owns_members(t); n++) {
        struct uuid member = member_on(t, n);
        if (n->absent || n->refused || t->disks[n->index] != n->disks)
            continue;
        bool exists = n->ready && peek_member(n, t->model->group);
        bool wanted = !tended_is_deleted(t) && membership_lists(m, &member);
        struct member_command drop = {.verb = MEMBER_DROP, .identity = member};
        struct msg msg = {.type = MSG_MEMBER_COMMAND, .u.member_command = &drop};
        if (n->ready && exists == wanted)
            continue;
        if (wanted && membership_has_voter(m, &member))
            msg = (struct msg){.type = MSG_CREATE, .u.create = {.membership = &t->founders}};
        else if (wanted)
            msg = (struct msg){.type = MSG_CREATE, .u.create = {.membership = m}};
        if (wanted)
            msg.u.create.size_blocks = msg.u.create.membership->size_blocks;
        msg.group = t->model->group;
        done = false;
        if (n->ready && !looks_only &&
            (wanted || t->confirmed >= t->model->moved_at || tended_is_deleted(t)))
            rpc_call(t->all->rpc, &member, &msg, CALL_NS, ignore_reply, t->all);
    }
    return done;
}

/* Replaces a voter whose disk is lost, or any voter if the operator wants a move. In a run with
 * witnesses, such a move may convert between two and three copies. */
static bool plan_move(struct tended *t, struct membership *m)
{
    unsigned leaves = m->n_voters;
    for (unsigned i = 0; i < m->n_voters; i++)
        leaves = machine_of(t, &m->voter[i]) ? leaves : i;
    if (m->n_learners > 0) {
        unsigned position = member_position(&m->learner[0]);
        for (unsigned i = 0; i < m->n_voters && position != POSITION_COPY; i++)
            leaves = member_position(&m->voter[i]) == position ? i : leaves;
        if (machine_of(t, &m->learner[0]))
            m->voter[leaves < m->n_voters ? leaves : 0] = m->learner[0];
        m->learner[0] = (struct uuid){0};
        m->n_learners = 0;
        t->wants_move = false;
        return true;
    }
    const struct machine *n = leaves < m->n_voters || t->wants_move ? find_free_disk(t) : NULL;
    if (!n)
        return false;
    bool converts =
        cluster_of(t)->sizes.has_witness && m->n_voters == SIM_REPLICAS && m->slot % 2 == 0;
    if (leaves == m->n_voters && label_is_coded(&m->label))
        leaves = (unsigned)(m->slot % m->n_voters);
    t->position[n->index] = leaves < m->n_voters ? m->voter[leaves].b[MEMBER_POSITION_BYTE]
                            : converts           ? POSITION_WITNESS
                                                 : POSITION_COPY;
    m->learner[m->n_learners++] = member_on(t, n);
    return true;
}

/* The scenario `full` needs all witnesses on one disk. */
static void choose_witness(struct tended *t)
{
    struct uuid *voter = t->founders.voter;
    uint64_t k = fault_draw(&t->all->g, 0, SIM_REPLICAS - 1);
    bool follows_lead = t->all->run->faults->scenario_kind == SCENARIO_FULL || chance(t, 2);
    for (unsigned i = 0; i < SIM_REPLICAS && follows_lead; i++)
        k = machine_of(t, &voter[i])->index == cluster_of(t)->sizes.witness ? i : k;
    const struct machine *n = machine_of(t, &voter[k]);
    t->position[n->index] = POSITION_WITNESS;
    voter[k] = member_on(t, n);
    t->founders.label.n_replicas = SIM_REPLICAS - 1;
}

/* Chooses the founders of a group. Returns false if there are too few disks. */
static bool place_founders(struct tended *t, unsigned first)
{
    struct cluster *c = cluster_of(t);
    struct membership *m = &t->founders;
    for (unsigned i = 0; i < c->n_nodes && m->n_voters < SIM_REPLICAS; i++) {
        const struct machine *x = &c->node[(first + i) % c->n_nodes];
        if (label_is_coded(&m->label))
            t->position[x->index] = (uint8_t)(POSITION_FIRST_BLOCK + m->n_voters);
        if (!x->absent && !x->formatting && !x->refused)
            m->voter[m->n_voters++] = place_member(t, x);
    }
    if (m->n_voters == SIM_REPLICAS && c->sizes.has_witness)
        choose_witness(t);
    return m->n_voters == SIM_REPLICAS;
}

/* ---- further groups ---- */

static void add_further(struct tended *lead, const struct label *label, uint32_t index,
                        uint64_t group)
{
    struct snapshot_work *all = lead->all;
    struct tended *t = must_calloc(1, sizeof *t);
    sim_bury(t);
    *t = (struct tended){.all = all,
                         .model = &(struct model){.group = group},
                         .founders = layout_found_further(label, index)};
    /* Most further groups have a majority on the disks that the first lead group does not use. */
    uint64_t first = chance(t, 3) ? fault_draw(&all->g, 0, SIM_NODES - 1)
                                  : fault_draw(&all->g, SIM_REPLICAS - 1, SIM_REPLICAS);
    /* A volume must be able to grow even after the loss of a disk. */
    if (place_founders(t, (unsigned)first) || (all->run->faults_over && t->founders.n_voters > 0))
        operator_tend(all, t, models_add(all->models, group, &t->founders, lead->model->base));
}

/* See snapshot_work_cover(). */
static bool cover(struct tended *lead, struct membership *m)
{
    span_plan_apply(&lead->plan, m);
    struct layout l = layout_of(lead->model->group, &m->label);
    bool all_exist = true;
    for (uint32_t i = 1; i < l.n_groups; i++) {
        struct tended *t = find_tended(lead->all, layout_group(&l, i));
        if (!t)
            add_further(lead, &m->label, i, layout_group(&l, i));
        all_exist &= t && (is_listed(t) || tend_members(t, true));
    }
    return all_exist;
}

bool snapshot_work_cover(struct trial *r, struct membership *m)
{
    return !r->snapshots || cover(r->snapshots->volume, m);
}

/* ---- duties ---- */

static bool plan_pins(struct tended *t, struct table_change *c)
{
    for (unsigned i = 1; i < t->all->models->n; i++) {
        const struct tended *clone = &t->all->volume[i];
        const struct model *m = clone->model;
        if (!m->base || m->base->volume != t->model || clone->is_unpinned)
            continue;
        if (tended_is_deleted(clone) || m->membership.label.base.group == 0)
            *c = (struct table_change){.verb = TABLE_UNPIN, .clone = m->group};
        else if (m->pinned_at == MODEL_NOT_YET && m->base->unnamed_at == MODEL_NOT_YET)
            *c = (struct table_change){.verb = TABLE_PIN, .id = m->base->id, .clone = m->group};
    }
    return c->verb != TABLE_KEEP;
}

static bool has_pins(const struct model *m)
{
    for (unsigned i = 0; i < m->n_snapshots; i++)
        if (model_count_pins(&m->snapshot[i], m->chosen) > 0)
            return true;
    return false;
}

static bool plan_creation(struct tended *t, struct label *l)
{
    const struct model *m = t->model;
    if (l->state != LABEL_CREATING)
        return false;
    if (!m->base || m->pinned_at != MODEL_NOT_YET)
        l->state = LABEL_LIVE;
    else if (m->base->unnamed_at != MODEL_NOT_YET ||
             m->base->volume->membership.label.state == LABEL_DELETED)
        l->state = LABEL_DELETED;
    return l->state != LABEL_CREATING;
}

/* Deletes the snapshots that are in the way of the operator's plans. */
static bool plan_clearing(struct tended *t, struct group_command *o)
{
    const struct model *m = t->model;
    struct label *l = &o->membership.label;
    if (t->client && t->all->deletes_all) {
        l->state = LABEL_DELETED;
        return !has_pins(m);
    }
    bool flattens = t->wants_flatten && l->base.group != 0 && l->rewrite == LABEL_REWRITE_NONE;
    for (unsigned i = 0; i < m->n_snapshots && (flattens || t->all->deletes_all); i++) {
        if (model_is_named(&m->snapshot[i], m->chosen)) {
            o->table_change = (struct table_change){.verb = TABLE_HIDE, .id = m->snapshot[i].id};
            return true;
        }
    }
    if (!flattens || has_pins(m))
        return false;
    l->rewrite = LABEL_REWRITE_FLATTEN;
    return true;
}

static struct table_change new_snapshot(struct snapshot_work *all)
{
    struct table_change c = {.verb = TABLE_SNAPSHOT, .created_at = 1};
    snprintf(c.name, sizeof c.name, "s%u", (unsigned)fault_draw(&all->g, 1, all->n_names));
    c.id = (struct uuid){{(uint8_t)++all->n_ids, 0x5a, 0xa5, 0x5a}};
    return c;
}

static bool plan_duty(struct tended *t, struct group_command *o)
{
    const struct group_command none = {
        .verb = COMMAND_CHANGE, .flags = COMMAND_FORCE, .membership = t->model->membership};
    *o = none;
    if (t != t->lead)
        return is_listed(t) && plan_move(t, &o->membership);
    if (plan_creation(t, &o->membership.label) || plan_pins(t, &o->table_change) ||
        plan_clearing(t, o))
        return true;
    *o = none;
    /* The final checks need a table that stays. Any newer membership makes a late command fail. */
    if (t->all->run->faults_over && o->membership.slot < t->doubt_below) {
        o->table_change = (struct table_change){.verb = TABLE_UNPIN, .clone = NO_CLONE};
        return true;
    }
    if (t->all->takes_one && !t->client &&
        !model_view_within(t->model, 0, MODEL_NOT_YET, t->model->chosen)) {
        o->table_change = new_snapshot(t->all);
        return true;
    }
    return t->client && !t->all->deletes_all && plan_move(t, &o->membership);
}

/* ---- wishes ---- */

static unsigned clone_depth(const struct model *m)
{
    return m->base ? 1 + clone_depth(m->base->volume) : 0;
}

/* The volume is a clone of `base` unless that is NULL. */
static void add_volume(struct snapshot_work *all, struct model_snapshot *base)
{
    struct cluster *c = all->run->cluster;
    unsigned n = all->models->n, n_live = 0,
             first = (unsigned)fault_draw(&all->g, 0, SIM_NODES - 1);
    for (unsigned i = 1; i < n; i++)
        n_live += !tended_is_deleted(&all->volume[i]);
    if (n > all->n_volumes || n_live == VOLUMES_AT_ONCE)
        return;
    uint64_t group = SIM_GROUP + 16 * n; /* With two shards, it is in the first volume's. */
    struct tended t = {.all = all, .model = &(struct model){.group = group}};
    struct membership *m = &t.founders;
    *m = (struct membership){.size_blocks = all->models->end_block,
                             .label = {.token = 1,
                                       .state = LABEL_CREATING,
                                       .n_replicas = SIM_REPLICAS,
                                       .flags = LABEL_MULTI_WRITER,
                                       .level = WRITER_LOCK_LEVEL}};
    snprintf(m->label.name, sizeof m->label.name, "vol%u", n);
    if (c->sizes.codes_others && !fault_chance(&all->g, 3))
        m->label.n_data_fragments = STRIPE_BLOCKS;
    if (!place_founders(&t, first))
        return;
    if (base) {
        m->label.flags |= LABEL_CLONE;
        m->label.base = (struct clone_base){
            base->volume->group, {base->id, {base->slot, base->e}}, base->size_blocks};
        if (base->size_blocks > all->models->first_block && fault_chance(&all->g, 2))
            m->size_blocks = base->size_blocks;
        MARK_IF(clone_depth(base->volume) > 0, "operator: a clone is cloned");
        MARK_IF(label_is_coded(&m->label) && !model_is_coded(base->volume),
                "operator: a coded clone has a base with copies");
        MARK_IF(!label_is_coded(&m->label) && model_is_coded(base->volume),
                "operator: a clone with copies has a coded base");
    }
    if (sizes_are_wide(&c->sizes)) {
        t.plan = wide_draw_spans(&c->sizes, &all->g, group, (unsigned)fault_draw(&all->g, 1, 5));
        if (!base)
            m->size_blocks = all->models->first_block + fault_draw(&all->g, 1, 2 * CHUNK_BLOCKS);
        span_plan_apply(&t.plan, m);
    }
    m->size_blocks += m->size_blocks % label_unit_blocks(&m->label);
    fault_tell(all->run, "operator: %s (group %llu) is created, with the base %s at slot %llu",
               m->label.name, LLU(group), base ? base->volume->membership.label.name : "none",
               LLU(base ? base->slot : 0));
    all->volume[n] = t;
    operator_tend(all, &all->volume[n], models_add(all->models, group, m, base));
}

static void wish_snapshot(struct tended *t, struct table_change *c)
{
    const struct model *m = t->model;
    *c = new_snapshot(t->all);
    for (unsigned i = 0; i < m->n_snapshots; i++)
        if (model_is_named(&m->snapshot[i], m->chosen) && !strcmp(m->snapshot[i].name, c->name) &&
            !chance(t, 8)) {
            *c = (struct table_change){.verb = TABLE_HIDE, .id = m->snapshot[i].id};
            return;
        }
}

/* Makes the command's snapshot that of a shrink. The next wishes may undo it during its trim. */
static void wish_shrink(struct tended *t, struct group_command *o)
{
    struct membership *m = &o->membership;
    uint64_t unit = label_unit_blocks(&m->label), least = t->all->models->first_block / unit + 1;
    if (m->size_blocks / unit <= least)
        return;

    m->size_blocks = fault_draw(&t->all->g, least, m->size_blocks / unit - 1) * unit;
    m->label.level = SHRINK_UNDO_LEVEL;
    m->label.token++; /* The client learns the size when it connects again. */
    o->table_change.owner = shrink_undo_owner(1);
    t->may_have_shrunk = true;
    t->n_wishes += 2;
}

/* Returns the snapshot of the shrink whose range is being trimmed, or NULL. */
static const struct model_snapshot *find_recent_shrink(const struct model *m)
{
    const struct model_snapshot *s = m->n_snapshots ? &m->snapshot[m->n_snapshots - 1] : NULL;
    bool is_trimming = label_untrimmed_end(&m->membership.label) != 0;
    return s && is_trimming && model_is_named(s, m->chosen) ? s : NULL;
}

static void wish_rollback(struct tended *t, const struct model_snapshot *s, struct group_command *o)
{
    struct label *l = &o->membership.label;
    o->flags = chance(t, 4) ? 0 : COMMAND_FORCE;
    l->rewrite = LABEL_REWRITE_ROLLBACK;
    l->rollback_to = s->slot;
    /* A rollback that replaces another one would wait for more room forever. EXEMPT(full_disk) */
    l->rollback_room_bytes =
        t->model->membership.label.rewrite == LABEL_REWRITE_NONE && chance(t, 4) ? BLOCK_SIZE : 0;
    l->token++;
    t->n_wishes += chance(t, 2) ? 3 : 0; /* Further wishes may interrupt the rollback. */
}

/* Returns true if the wish needs a command. */
static bool wish_for_further(struct tended *t, const struct model_snapshot *s,
                             struct group_command *o)
{
    struct label *l = &o->membership.label;
    uint64_t x = fault_draw(&t->all->g, 0, 9);
    if (has_pins(t->model) && chance(t, 2)) {
        l->state = LABEL_DELETED; /* This is forbidden. */
    } else if (x < 5 && s) {
        wish_rollback(t, s, o);
    } else if (x < 5 || (x < 7 && l->rewrite == LABEL_REWRITE_NONE && !chance(t, 4))) {
        t->wants_flatten = x >= 4;
        return false;
    } else if (x < 7) { /* This cancels a rewrite, or asks for a flatten that may be forbidden. */
        t->wants_flatten = false;
        l->rewrite = l->rewrite == LABEL_REWRITE_NONE && l->base.group ? LABEL_REWRITE_FLATTEN
                                                                       : LABEL_REWRITE_NONE;
    } else if (x < 9) {
        t->wants_move = true;
        return false;
    } else {
        l->state = LABEL_DELETED;
    }
    return true;
}

static bool wish_growth_or_token(struct tended *t, struct membership *m)
{
    bool may_grow = t->client && t->model->n_snapshots > 0 && !t->may_have_shrunk;
    if (may_grow && m->size_blocks < t->all->models->end_block) {
        m->size_blocks = t->all->models->end_block;
        m->label.token++; /* The client learns the size when it connects again. */
        return cover(t, m) && m->label.rewrite != LABEL_REWRITE_ROLLBACK;
    }
    if (!t->client)
        t->all->run->evicts_below = m->slot + 1;
    m->label.token++;
    return m->label.rewrite != LABEL_REWRITE_ROLLBACK;
}

static bool plan_wish(struct tended *t, struct group_command *o)
{
    static const uint32_t deletions[] = {TABLE_DELETE, TABLE_DELETE, TABLE_BOOKMARK, TABLE_HIDE};
    struct snapshot_work *all = t->all;
    struct model_snapshot *s = snapshot_work_pick(all, t->model);
    unsigned n = 0;
    for (unsigned i = 0; i < t->model->n_snapshots; i++)
        n += model_is_named(&t->model->snapshot[i], t->model->chosen);
    *o = (struct group_command){
        .verb = COMMAND_CHANGE, .flags = COMMAND_FORCE, .membership = t->model->membership};
    if (o->membership.label.rewrite == LABEL_REWRITE_ROLLBACK && !chance(t, 3)) {
        if (s && chance(t, 2))
            wish_rollback(t, s, o);
        else
            o->membership.label.rewrite = LABEL_REWRITE_NONE;
        return true;
    }
    if (t->client && find_recent_shrink(t->model) && !chance(t, 4)) {
        wish_rollback(t, find_recent_shrink(t->model), o);
        return true;
    }
    bool is_wide = sizes_are_wide(&all->run->scale.sizes);
    if (t->client && s && s->n_groups < t->model->layout.n_groups && chance(t, 2)) {
        MARK("operator: rolls back to a snapshot that is older than a group");
        wish_rollback(t, s, o);
        return true;
    }
    if (is_wide && chance(t, 4))
        return wish_growth_or_token(t, &o->membership);
    if (s && all->models->n <= all->n_volumes && chance(t, all->models->n == 1 ? 2 : 5)) {
        add_volume(all, chance(t, is_wide ? 2 : 6) ? NULL : s);
        return false;
    }
    if (t->client && chance(t, is_wide ? 2 : 3))
        return wish_for_further(t, s, o);
    if (s && fault_draw(&all->g, 0, 9) < (n < all->n_kept ? 1u : 7u))
        o->table_change = (struct table_change){
            .verb = deletions[fault_draw(&all->g, 0, ARRAY_LEN(deletions) - 1)], .id = s->id};
    else
        wish_snapshot(t, &o->table_change);
    if (t->client && o->table_change.verb == TABLE_SNAPSHOT && all->n_ids % 3 == 0)
        wish_shrink(t, o);
    return true;
}

void operator_wish(struct snapshot_work *all)
{
    unsigned i =
        fault_chance(&all->g, 3) ? 0 : (unsigned)fault_draw(&all->g, 0, all->models->n - 1);
    struct tended *t = &all->volume[tended_is_deleted(&all->volume[i]) ? 0 : i];
    if (all->wishes_left > 0) {
        t->n_wishes = fault_chance(&all->g, 3) ? (unsigned)fault_draw(&all->g, 2, 12) : 1;
        operator_wake(t, false);
    }
}

/* ---- steps ---- */

static bool may_wish(const struct tended *t)
{
    return t == t->lead && t->n_wishes > 0 && t->all->wishes_left > 0 && !t->all->run->faults_over;
}

/* Without this wait, nearly all wishes would interrupt a rollback during its check. */
static bool awaits_copy(struct tended *t)
{
    const struct label *l = &t->model->membership.label;
    return l->rewrite == LABEL_REWRITE_ROLLBACK && l->rollback_state != ROLLBACK_COPYING &&
           l->rollback_from % 4 != 0 && !chance(t, 500);
}

static void on_timer(struct timer *timer)
{
    struct tended *t = container_of(timer, struct tended, timer);
    struct group_command o;
    if (cluster_of(t)->broken || t->all->is_over || t->all->models->stale)
        return;
    bool members_done = tend_members(t, false), has_command = plan_duty(t, &o);
    bool has_rewrite = t->model->membership.label.rewrite != LABEL_REWRITE_NONE ||
                       t->model->membership.label.unsettled_from != 0;
    /* Only the holder should open a new further group. */
    bool is_new = t != t->lead && t->model->chosen == 0 && !members_done && !has_command;
    if (tended_is_deleted(t) || !is_listed(t) || is_new) {
        has_command = has_rewrite = false;
    } else if (!t->is_open &&
               (has_command || has_rewrite || !members_done || t->n_wishes > 0 || t->is_needed)) {
        o = (struct group_command){.verb = COMMAND_OPEN, .membership = t->model->membership};
        has_command = true;
    } else if (!has_command && may_wish(t) && awaits_copy(t)) {
        step_after(t, NS_PER_MS / 2);
        return;
    } else if (!has_command && may_wish(t)) {
        t->all->wishes_left--;
        t->n_wishes--;
        has_command = plan_wish(t, &o);
    }
    if (has_command && o.verb == COMMAND_CHANGE && o.membership.n_learners > 0 && owns_members(t))
        place_member(t, machine_of(t, &o.membership.learner[0]));
    if (has_command) {
        give_command(t, &o);
    } else if (may_wish(t) && !tended_is_deleted(t)) {
        step_after(t, 0);
    } else {
        t->n_wishes = 0;
        t->is_open &= !has_rewrite && members_done;
        step_after(t, (has_rewrite || !members_done ? 50 : 500) * NS_PER_MS);
    }
}

bool operator_is_done(struct tended *t)
{
    struct group_command o;
    const struct label *l = &t->model->membership.label;
    return tend_members(t, true) &&
           (tended_is_deleted(t) ||
            (l->state == LABEL_LIVE && l->rewrite == LABEL_REWRITE_NONE && l->unsettled_from == 0 &&
             !plan_duty(t, &o) && (!t->is_waiting || t->command.verb == COMMAND_OPEN)));
}

void operator_tend(struct snapshot_work *all, struct tended *t, struct model *m)
{
    struct membership first = m->membership;
    t->all = all;
    t->model = m;
    t->timer.fn = on_timer;
    if (all->last)
        all->last->next = t;
    all->last = t;
    t->lead = find_tended(all, label_volume(&first.label, m->group));
    if (t == t->lead && m->group != SIM_GROUP)
        t->client = clone_client_new(t);
    if (m->base)
        operator_wake(find_tended(all, m->base->volume->group), false);
    step_after(t, 0);
    if (t == t->lead)
        cover(t, &first);
}

/* ---- the loss of a disk ---- */

static bool survives(struct tended *t, const struct machine *lost)
{
    const struct membership *m = &t->model->membership;
    struct uuid member = member_on(t, lost);
    if (tended_is_deleted(t) || !membership_lists(m, &member))
        return true;
    for (unsigned i = 0; i < m->n_voters; i++) {
        const struct machine *n = machine_of(t, &m->voter[i]);
        const struct replica_group *g = n && n->ready ? peek_member(n, t->model->group) : NULL;
        if (n != lost && (!g || g->acceptor.needs_resync || g->acceptor.n_lost > 0 ||
                          g->acceptor.commit + 32 < t->model->chosen))
            return false;
    }
    return is_listed(t) && m->n_learners == 0 && t->confirmed >= t->model->moved_at;
}

/* EXEMPT(one_loss_at_a_time) */
bool snapshot_work_allow_loss(const struct trial *r, const struct machine *n)
{
    for (struct tended *t = r->snapshots ? r->snapshots->volume->next : NULL; t; t = t->next)
        if (!survives(t, n))
            return false;
    return true;
}
