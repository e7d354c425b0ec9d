/* SPDX-License-Identifier: Apache-2.0 */
/* The commands that create and remove members on disks. */
#include "manager/control/control.h"

uint64_t manager_draw_group_id(struct manager *m)
{
    return max_u64(manager_random(m) >> 11, 1) * GROUPS_PER_ALLOCATION;
}

/* M16: a token is random, so that it never returns, not even in another volume of the same name. */
uint64_t manager_draw_token(struct manager *m)
{
    return max_u64(manager_random(m), 1);
}

/* M5: an identity is random and never returns, so a delayed drop cannot hit a later member. */
struct uuid member_draw_identity(struct manager *m, const struct uuid *disk,
                                 enum member_position position)
{
    uint32_t random;
    io_random(m->reactor, &random, sizeof random);
    return member_identity(disk, random, position);
}

int member_result(const struct rpc_result *result)
{
    if (result->error)
        return result->error;
    if (result->reply->type == MSG_CREATED)
        return -result->reply->u.created.error;
    return result->reply->type == MSG_DONE ? -result->reply->u.done.error : -EPROTO;
}

void member_send_create(struct manager *m, uint64_t group, const struct membership *membership,
                        const struct uuid *member, rpc_done_fn *done, void *user)
{
    assert(membership_lists(membership, member));
    struct msg create = {
        .type = MSG_CREATE,
        .group = group,
        .u.create = {.size_blocks = membership->size_blocks, .membership = membership}};
    rpc_call(m->rpc, member, &create, m->timing.command_ns, done, user);
}

/* M7: a failed CREATE is not repeated, because a second one could erase promises. The planner
 * replaces a member that does not appear. */
static void on_created(void *user, const struct rpc_result *result)
{
    struct managed_group *g = user;
    struct manager *m = g->manager;
    int err = member_result(result);
    assert(g->n_creates > 0);
    g->n_creates--;
    g->settled_ns = manager_now(m);

    if (err < 0) {
        MARK("manager: a learner was not created");
        log_warning("volume %s: cannot create a new replica (%s); choosing a disk again",
                    group_name(g).s, error_text(err));
        g->retry_ns = g->settled_ns + m->timing.poll_ns;
    }

    group_wake(g, 0);
    moves_wake(m);
}

void member_create(struct managed_group *g, const struct membership *committed,
                   const struct uuid *member)
{
    const struct inventory_node *disk = inventory_find_node(g->manager->inventory, member);
    log_info("volume %s: adding a %s on %s", group_name(g).s,
             member_is_witness(member) ? "witness" : "replica", disk->node.name);
    g->n_creates++;
    g->manager->term.n_learners_created += g->id != g->manager->term.group;
    member_send_create(g->manager, g->id, committed, member, on_created, g);
}

/* M6: a learner is created only after a committed membership lists it. Before that, it would look
 * like a member that was voted out. */
void member_create_listed(struct managed_group *g)
{
    for (struct uuid *id = g->uncreated; id < g->uncreated + MEMBERS_MAX; id++) {
        if (uuid_is_zero(id) || !membership_has_learner(&g->membership, id))
            continue;
        if (managed_label(g->volume)->state != LABEL_DELETED)
            member_create(g, &g->membership, id);
        *id = (struct uuid){0};
    }
}

static void on_member_command_done(void *user, const struct rpc_result *result)
{
    struct managed_group *g = user;
    struct manager *m = g->manager;
    int err = member_result(result);
    assert(g->n_member_commands > 0 && m->term.n_member_commands >= g->n_member_commands);
    m->term.n_member_commands--;

    g->ordered_ns = max_u64(g->ordered_ns, manager_now(m) + (err < 0 ? m->timing.poll_ns : 0));
    if (err < 0)
        log_debug("volume %s: a command to a disk failed: %s", group_name(g).s, error_text(err));

    if (--g->n_member_commands > 0)
        return;

    /* New reports show the result of the commands. */
    for (const struct inventory_member *each = group_members(g); each; each = each->next)
        collector_poll(m->collector, &each->disk->node.identity);
    group_wake(g, m->timing.poll_ns);
    moves_wake(m);
}

void member_command(struct managed_group *g, const struct inventory_member *member,
                    enum member_verb verb)
{
    assert(member->group->id == g->id && g->manager->term.n_member_commands < MEMBER_COMMANDS_MAX);
    struct manager *m = g->manager;
    struct member_command command = {.verb = verb,
                                     .recoveries = member->row.membership.label.recoveries,
                                     .identity = member->row.identity};
    struct msg msg = {.type = MSG_MEMBER_COMMAND, .group = g->id, .u.member_command = &command};

    log_info("volume %s: %s its replica on %s", group_name(g).s,
             verb == MEMBER_QUARANTINE ? "quarantining" : "removing", member->disk->node.name);
    g->n_member_commands++;
    m->term.n_member_commands++;
    rpc_call(m->rpc, &member->disk->node.identity, &msg, m->timing.command_ns,
             on_member_command_done, g);
}
