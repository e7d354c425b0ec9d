/* SPDX-License-Identifier: Apache-2.0 */
/* Describes the cluster to the planner, and carries out its steps. */
#include <stdlib.h>

#include "base/util/must.h"
#include "manager/control/rules.h"

/* Changes of the disks' fill cause no event, so the planner also runs after this many polls. */
#define PLAN_IDLE_POLLS 10u
#define MOVE_DEADLINE_POLLS 180u /* For a move that copies nothing. */
#define REOPEN_NS (10 * NS_PER_S)
#define FREEING_POLLS 60u /* For a disk to free the blocks of a dropped member. */
#define DESCRIPTION_REUSE_POLLS 60u

/* Gives equal names equal numbers, counting from 0. */
static uint32_t number_of(json_t *numbers, const char *name)
{
    if (!json_object_get(numbers, name))
        json_put_count(numbers, name, json_object_size(numbers));
    return (uint32_t)json_count(numbers, name);
}

/* Returns true if the shard has a limit of this kind. */
static bool apply_limit(const struct manager *m, uint32_t disk, uint32_t shard, bool is_brief,
                        struct plan_shard *space)
{
    const struct hidden_limit *limit =
        disk < m->term.n_disks ? &m->term.disks[disk].limit[shard] : NULL;
    if (!limit || limit->is_brief != is_brief || manager_now(m) >= limit->until_ns)
        return false;
    space->capacity_bytes = space->limit_bytes = min_u64(space->capacity_bytes, limit->bytes);
    return true;
}

struct plan_shard moves_shard_space(const struct manager *m, const struct inventory_node *disk,
                                    uint32_t shard)
{
    struct plan_shard space = health_shard_space(disk, &disk->shard[shard]);
    apply_limit(m, disk->index, shard, false, &space);
    return space;
}

/* The catalog is always open, but spends no credits. */
static uint32_t count_open_groups(const struct inventory_shard *shard)
{
    uint32_t n = 0;
    list_for_each(l, &shard->members) {
        const struct member_row *row = &container_of(l, struct inventory_member, shard_link)->row;
        n += row->leased && !(row->membership.label.flags & LABEL_CATALOG);
    }
    return n;
}

static void describe_disks(struct manager *m, struct moves_state *s)
{
    json_t *racks = json_object();
    s->hosts = json_object();
    for (uint32_t i = 0; i < s->input.n_disks; i++) {
        const struct inventory_node *disk = m->inventory->disks.at[i];
        struct health_disk facts = disk_facts(m, disk);
        struct plan_disk *d = &s->disks[i];

        d->host = number_of(s->hosts, disk->node.host);
        d->rack = facts.rack ? number_of(racks, facts.rack) : PLAN_NONE;
        struct judgment judgment =
            judgment_of_disk(m->inventory, disk, facts, record_now_s(m->reactor));

        d->class_id = plan_class_id(facts.disk_class);
        d->only_witnesses = class_is_witness(facts.disk_class);
        d->state = judgment.plan;
        d->condition = judgment.condition;
        d->draining = facts.draining;
        d->is_removed = inventory_is_removed(disk);
        d->declared_lost = facts.lost || d->is_removed;
        d->maintenance = facts.maintenance;

        d->n_shards = disk->n_shards;
        for (uint32_t k = 0; k < disk->n_shards; k++) {
            d->shard[k] = moves_shard_space(m, disk, k);
            d->shard[k].open_groups = count_open_groups(&disk->shard[k]);
        }
    }

    json_decref(racks);
}

static uint32_t disk_index(const struct manager *m, struct uuid identity)
{
    const struct inventory_node *n = inventory_find_node(m->inventory, &identity);
    return n && n->node.role == ROLE_REPLICA && !inventory_is_removed(n) ? n->index : PLAN_NONE;
}

/* M15: a diverged voter may have the only copy of acknowledged writes. */
static bool awaits_operator(const struct managed_group *g, const struct inventory_member *voter)
{
    struct uuid from = g->volume->record.move.from;
    return (voter->row.flags & MEMBER_DIVERGED) && !uuid_same_disk(&from, &voter->row.identity) &&
           !disk_facts(g->manager, voter->disk).draining;
}

static struct plan_member describe_member(struct moves_state *s, const struct managed_group *g,
                                          const struct inventory_group *reports,
                                          const struct uuid *id)
{
    const struct inventory_member *member = reports ? inventory_find_member(reports, id) : NULL;
    struct plan_member p = {disk_index(g->manager, *id), PLAN_MEMBER_INCOMPLETE,
                            member_is_witness(id),
                            label_is_coded(&g->membership.label) ? member_position(id) : 0};

    bool votes = membership_has_voter(&g->membership, id);
    bool up = p.disk != PLAN_NONE && s->disks[p.disk].state == PLAN_DISK_UP;

    if (inventory_member_works(member)) {
        /* A learner is complete only when it also receives the new entries. */
        uint32_t needed = MEMBER_COMPLETE | (votes ? 0 : MEMBER_IN_STREAM);
        if ((member->row.flags & needed) == needed && inventory_member_answers(member) &&
            !inventory_disk_hangs(member->disk))
            p.state = PLAN_MEMBER_COMPLETE;
    } else if (up && votes && member && awaits_operator(g, member)) {
        MARK("manager: a diverged voter is kept");
        p.state = PLAN_MEMBER_PROTECTED;
    } else if (up && (member || (rule_member_is_absent(g, id) && !founder_is_due(g, id)))) {
        /* The member exists and does not work, or it is absent and will not be created. */
        p.state = PLAN_MEMBER_FAILED;
    } else if (up) {
        /* The disk has yet to report whether it has the member. */
        s->incomplete = true;
    }

    return p;
}

/* M15: a move needs fresh reports from a majority. */
static bool may_move(const struct managed_group *g)
{
    return !group_is_busy(g) && !g->retry_ns && managed_label(g->volume)->state == LABEL_LIVE &&
           rule_knows_format(g) && rule_has_majority(g, 0);
}

static void describe_group(struct moves_state *s, const struct managed_group *g,
                           struct plan_group *p)
{
    const struct membership *ms = &g->membership;
    const struct inventory_group *reports = group_reports(g);
    const struct label *label = managed_label(g->volume);
    struct requested_move move = g->volume->record.move;
    *p = (struct plan_group){
        .used_bytes = reports ? inventory_stored_bytes(reports) : 0,
        .witness_bytes = reports ? inventory_witness_bytes(reports) : 0,
        .was_moved = move.exists || g->volume->record.disks_at_move >= s->input.n_disks,
        .is_catalog = label->flags & LABEL_CATALOG,
        .busy = !may_move(g),
        .n_wanted = label->n_replicas,
        .n_voters = ms->n_voters,
        .n_learners = ms->n_learners,
    };

    plan_describe(p, g->id, ms);

    for (unsigned i = 0; i < ms->n_voters; i++)
        p->voter[i] = describe_member(s, g, reports, &ms->voter[i]);
    for (unsigned i = 0; i < ms->n_learners; i++)
        p->learner[i] = describe_member(s, g, reports, &ms->learner[i]);

    /* A leftover is a member that is no longer listed or does not work, but still takes space. */
    for (const struct inventory_member *m = group_members(g); m; m = m->next) {
        bool is_leftover = !membership_lists(ms, &m->row.identity) || !inventory_member_works(m);
        if (m->shard->up && p->n_leftovers < MEMBERS_MAX && is_leftover) {
            if (inventory_member_works(m))
                *(member_is_witness(&m->row.identity) ? &p->former_witnesses : &p->former_copies) |=
                    (uint8_t)(1u << p->n_leftovers);
            p->leftover[p->n_leftovers++] = m->disk->index;
            p->awaits_drop |= !evidence_obstacle(g, m) && inventory_member_works(m) &&
                              s->disks[m->disk->index].state == PLAN_DISK_UP;
        }
    }

    /* Without the lead group, a further group has no holder. Its moves must not delay other
     * volumes. */
    if (g->index > 0 && !rule_has_majority(&g->volume->first, 0))
        for (unsigned i = 0; i < ms->n_voters; i++)
            p->voter[i].state = PLAN_MEMBER_INCOMPLETE;

    if (move.exists) {
        p->move_from = disk_index(g->manager, move.from);
        p->move_to = disk_index(g->manager, move.to);
        p->has_move = p->move_from != PLAN_NONE && group_votes_on(g, &move.from);
        p->volume_has_move = true;
    }
}

/* Marks the voters that answer the leader, but that the holder does not reach. Each beat renews a
 * lease, so a voter without one misses the writes of the holder. It is replaced after heal-after.
 */
static void find_cut_off_voters(const struct moves_state *s, struct managed_group *g,
                                uint64_t now_ns)
{
    const struct inventory_group *reports = group_reports(g);
    struct plan_group *p = &g->described;
    unsigned n_leases = 0, cut_off = 0;

    for (unsigned i = 0; reports && i < p->n_voters; i++) {
        const struct inventory_member *m = inventory_find_member(reports, &g->membership.voter[i]);
        if (!inventory_member_works(m) || p->voter[i].disk == PLAN_NONE)
            continue;
        n_leases += m->row.leased;
        cut_off |= (unsigned)(!m->row.leased && s->disks[p->voter[i].disk].state == PLAN_DISK_UP)
                   << i;
    }

    if (!membership_has_quorum(&g->membership, n_leases)) {
        g->unheld_ns = g->unheld_ns ? g->unheld_ns : now_ns;
        return;
    }

    /* A holder keeps releasing an idle volume, and the manager opens it again for a voter that is
     * behind. Such a short pause does not restart heal-after. */
    if (!cut_off || (g->unheld_ns && now_ns - g->unheld_ns > REOPEN_NS))
        g->cut_off_ns = 0;
    g->unheld_ns = 0;

    if (!cut_off)
        return;

    g->cut_off_ns = g->cut_off_ns ? g->cut_off_ns : now_ns;
    bool is_overdue =
        now_ns - g->cut_off_ns >= HELLO_TIMEOUT_NS + settings_heal_after_ns(g->manager);
    MARK_IF(is_overdue, "manager: a voter is cut off from its holder");

    for (unsigned i = 0; i < p->n_voters; i++)
        if (cut_off >> i & 1)
            p->voter[i].state = is_overdue ? PLAN_MEMBER_CUT_OFF : PLAN_MEMBER_INCOMPLETE;
}

/* Returns true for a closed and healthy group without pending work. */
static bool is_at_rest(const struct managed_group *g, const struct plan_group *p)
{
    bool has_timer = g->timer.heap_index || g->volume->first.timer.heap_index;
    bool at_rest = g->unleased_ns && !has_timer && !p->busy && !p->n_learners;
    for (unsigned i = 0; i < p->n_voters; i++)
        at_rest &= p->voter[i].state == PLAN_MEMBER_COMPLETE;
    return at_rest;
}

/* A move's time runs only while its disks, a holder and a majority are up. heal-after covers the
 * other cases. */
static void check_deadline(const struct moves_state *s, struct managed_group *g, uint64_t now_ns)
{
    const struct manager *m = g->manager;
    const struct inventory_group *reports = group_reports(g);
    bool runs = reports && !g->unleased_ns && rule_has_majority(g, MEMBER_COMPLETE);
    uint64_t bytes = 0;

    for (unsigned i = 0; runs && i < g->described.n_learners; i++) {
        const struct inventory_member *learner =
            inventory_find_member(reports, &g->membership.learner[i]);
        uint32_t disk = g->described.learner[i].disk;
        runs = disk != PLAN_NONE && s->disks[disk].state == PLAN_DISK_UP;
        bytes += learner ? member_row_resynced_bytes(&learner->row) : 0;
    }

    if (!runs || !g->copied_ns || bytes != g->copied_bytes)
        g->copied_ns = now_ns;
    g->copied_bytes = bytes;
    g->memory.is_stalled = now_ns - g->copied_ns > MOVE_DEADLINE_POLLS * m->timing.poll_ns;
    MARK_IF(g->memory.is_stalled, "manager: a move has passed its deadline");
}

/* A disk reports the space of a dropped member as used until it has freed the blocks. The planner
 * must wait for that space, or it would move further members, and later move them back. */
static void count_freeing(struct moves_state *s, struct managed_group *g, uint64_t now_ns)
{
    const struct plan_group *p = &g->described;
    struct freeing *f = &g->freeing;
    bool awaits_drop = p->awaits_drop && p->former_copies && rule_has_majority(g, 0);
    if (awaits_drop)
        *f = (struct freeing){.disk = p->leftover[__builtin_ctz(p->former_copies)],
                              .until_ns = now_ns + FREEING_POLLS * g->manager->timing.poll_ns};

    if (now_ns >= f->until_ns || f->disk >= s->input.n_disks || s->disks[f->disk].n_shards == 0)
        return;

    struct plan_disk *d = &s->disks[f->disk];
    struct plan_shard *shard = &d->shard[shard_of_group(g->id, d->n_shards)];
    if (awaits_drop)
        f->used_after_bytes = minus_u64(shard->used_bytes, p->used_bytes);
    uint64_t left = min_u64(minus_u64(shard->used_bytes, f->used_after_bytes), p->used_bytes);
    shard->freeing_bytes += left;
    f->until_ns = left > 0 ? f->until_ns : 0;
}

static void add_group(struct moves_state *s, struct managed_group *g, uint64_t now_ns)
{
    /* Describe the group again, unless it is at rest and nothing has changed. */
    if (now_ns >= g->described_until_ns || g->manager->term.nodes_changed ||
        g->volume->first.timer.heap_index || group_is_busy(g)) {
        g->described_until_ns = 0;
        s->input.lacks_volumes |= managed_is_missing(g->volume) && !group_is_wanted(g);
        if (!group_is_wanted(g))
            return;
        describe_group(s, g, &g->described);
        find_cut_off_voters(s, g, now_ns);
        if (is_at_rest(g, &g->described))
            g->described_until_ns = now_ns + DESCRIPTION_REUSE_POLLS * g->manager->timing.poll_ns;
    }

    if (g->described.n_learners > 0)
        check_deadline(s, g, now_ns);
    else
        g->copied_ns = 0;

    count_freeing(s, g, now_ns);

    /* The reason for a move is remembered only while that move runs. */
    g->memory.frees_disk &= g->described.n_learners > 0 || group_is_busy(g);
    g->memory.rebalances &= g->described.n_learners > 0 || group_is_busy(g);
    g->memory.localizes &= g->memory.rebalances;
    g->described.memory = g->memory;
    g->described.class_id = plan_class_id(classes_of_volume(g->volume));
    g->described.heals_on_any_class = g->volume->record.heals_on_any_class;
    g->described.is_deleted = managed_is_hidden(g->volume) && trash_can_free(g->volume);

    const struct volume_user *user = &g->volume->user;
    json_t *host = user->locality ? json_object_get(s->hosts, user->host.s) : NULL;
    g->described.locality = host ? user->locality : PLAN_LOCALITY_NONE;
    g->described.user_host = (uint32_t)json_integer_value(host);

    s->managed[s->input.n_groups] = g;
    s->groups[s->input.n_groups++] = g->described;
}

void moves_collect_state(struct manager *m, struct moves_state *s)
{
    assert(m->term.leading);
    *s = (struct moves_state){.disks = must_calloc(m->inventory->disks.n, sizeof *s->disks),
                              .groups = must_calloc(groups_count(m), sizeof *s->groups),
                              .managed =
                                  must_calloc(groups_count(m), sizeof(struct managed_group *))};
    s->input = (struct plan_input){.disks = s->disks,
                                   .groups = s->groups,
                                   .n_disks = m->inventory->disks.n,
                                   .rebalance = settings_rebalance(m),
                                   .rebalancing = m->term.rebalancing,
                                   .seed = manager_random(m)};

    describe_disks(m, s);
    shortage_count_trash(m, s->disks);
    classes_review(m);

    uint64_t now_ns = manager_now(m);
    struct managed_group *g;
    for (uint32_t i = 0; (g = groups_next(m, &i));)
        add_group(s, g, now_ns);
}

void moves_free_state(struct moves_state *s)
{
    free(s->disks);
    free(s->groups);
    free(s->managed);
    json_decref(s->hosts);
}

struct plan_group *moves_find_group(const struct moves_state *s, uint64_t id)
{
    for (uint32_t i = 0; i < s->input.n_groups; i++)
        if (s->groups[i].id == id)
            return &s->groups[i];
    return NULL;
}

uint8_t moves_default_copies(struct manager *m, const char *disk_class)
{
    struct moves_state s = {.input.n_disks = m->inventory->disks.n};
    s.input.disks = s.disks = must_calloc(s.input.n_disks, sizeof *s.disks);
    describe_disks(m, &s);
    unsigned n = plan_default_copies(&s.input, plan_class_id(disk_class));
    moves_free_state(&s);
    return (uint8_t)n;
}

static void append(struct uuid list[MEMBERS_MAX], uint8_t *n, struct uuid member)
{
    assert(*n < MEMBERS_MAX);
    list[(*n)++] = member;
}

/* T20: a disk may have two members of a group while one replaces the other. It tells them apart by
 * the position in their identity, so the learner gets the position that is free. */
static struct uuid draw_learner(const struct managed_group *g, const struct inventory_node *disk,
                                bool is_witness)
{
    struct uuid id = member_draw_identity(g->manager, &disk->node.identity,
                                          is_witness ? POSITION_WITNESS : POSITION_COPY);
    for (const struct inventory_member *m = group_members(g); m; m = m->next)
        if (m->disk == disk && !member_is_second(&m->row.identity))
            id.b[MEMBER_POSITION_BYTE] =
                is_witness ? POSITION_SECOND_WITNESS : POSITION_SECOND_COPY;
    return id;
}

/* M15: all promotions of a step are one entry, so a group that grows never has two voters. */
static struct membership apply_step(const struct managed_group *g, const struct plan_step *step)
{
    const struct membership *old = &g->membership;
    struct membership m = {.slot = old->slot, .size_blocks = old->size_blocks, .label = old->label};

    for (unsigned i = 0; i < old->n_voters; i++)
        if (!(step->retire >> i & 1))
            append(m.voter, &m.n_voters, old->voter[i]);
    for (unsigned i = 0; i < old->n_learners; i++)
        if (step->promote >> i & 1)
            append(m.voter, &m.n_voters, old->learner[i]);
        else if (!(step->unlist >> i & 1))
            append(m.learner, &m.n_learners, old->learner[i]);

    for (unsigned i = 0; i < step->n_add; i++) {
        const struct inventory_node *disk = g->manager->inventory->disks.at[step->add[i]];
        append(m.learner, &m.n_learners,
               step->position
                   ? member_draw_identity(g->manager, &disk->node.identity, step->position)
                   : draw_learner(g, disk, plan_adds_witness(step, i)));
    }

    m.label.n_replicas =
        m.label.flags & LABEL_CATALOG ? m.n_voters : managed_label(g->volume)->n_replicas;
    return m;
}

/* Keeps moves away from the shards that were briefly full. Returns an array, which the caller
 * frees, that is true for each disk with such a shard that is no longer full. */
static bool *delay_moves(const struct manager *m, struct moves_state *s)
{
    bool *has_room_soon = must_calloc(s->input.n_disks, sizeof *has_room_soon);
    for (uint32_t i = 0; i < s->input.n_disks; i++) {
        const struct inventory_node *disk = m->inventory->disks.at[i];
        for (uint32_t k = 0; k < disk->n_shards; k++)
            has_room_soon[i] |= apply_limit(m, i, k, true, &s->disks[i].shard[k]) &&
                                !(disk->shard[k].summary.flags & SHARD_FULL);
    }
    return has_room_soon;
}

void moves_on_timer(struct timer *timer)
{
    struct manager *m = container_of(timer, struct manager, plan_timer);
    struct moves_state s;
    struct plan_output out;

    user_tick(m);
    moves_collect_state(m, &s);

    bool *has_room_soon = delay_moves(m, &s);
    plan(&s.input, &out);
    m->term.heal_pause = out.heal_pause;
    m->term.purge = out.purge;
    m->term.rebalancing = out.rebalancing;
    m->term.localizing = out.localizing;

    /* A group does not count as unplaced if it only waits for a shard that was briefly full. */
    struct managed_group *g;
    for (uint32_t i = 0; (g = groups_next(m, &i));)
        g->unplaced = false;
    for (uint32_t i = 0; i < out.n_unplaced; i++) {
        g = s.managed[out.unplaced[i].group];
        g->obstacle = out.unplaced[i].obstacle;
        g->unplaced = g->obstacle.fit != FIT_NO_ROOM || !has_room_soon[g->obstacle.disk];
        if (s.groups[out.unplaced[i].group].n_leftovers)
            group_wake(g, 0);
    }

    free(has_room_soon);
    for (uint32_t i = 0; i < out.n_steps; i++) {
        g = s.managed[out.steps[i].group];
        MARK_IF(g->described.is_coded && out.steps[i].reason == PLAN_SHRINK,
                "manager: a lost voter leaves a coded group early");
        user_note_step(g->volume, &s.input, &out.steps[i]);
        g->memory = plan_remember(&g->described, &out.steps[i]);
        struct membership wanted = apply_step(g, &out.steps[i]);
        change_in_background(g, &wanted);
    }

    m->term.planned_ns = manager_now(m);
    manager_wake(m, timer,
                 m->term.planned_ns + m->timing.poll_ns * (s.incomplete ? 1 : PLAN_IDLE_POLLS));

    plan_output_free(&out);
    moves_free_state(&s);
}
