/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The volume's part of a change: the rules for snapshots and rewrites, the eviction of clients, and
 * the wait before a shrink (docs/internals/resize.md). group/command.c commits the change.
 */
#include "nbdserver/volume/control_internal.h"

#include "base/proto/client_list.h"
#include "base/util/mark.h"
#include "base/wire/pause.h"
#include "nbdserver/volume/rules.h"

#define TABLE_WAIT_NS (10 * NS_PER_S)
#define OPEN_WAIT_NS (5 * NS_PER_S)
#define TRIM_WAIT_NS NS_PER_S

/* Returns 0 if all groups were opened, -EAGAIN to wait for that, or EAGAIN to fail the command.
 * W10: a former holder whose clock has stopped could still write to a group that is not opened. */
static int open_all_groups(struct volume *v, const char **why)
{
    uint64_t now = io_now(v->reactor);
    const struct further_group *f = further_groups_find_unopened(v);
    if (!f)
        return 0;

    MARK("wide: a command waits until all groups were opened");
    further_groups_open_all(v, now);
    bool is_lost = f->session && !f->session->state.attached;
    *why = is_lost ? f->session->state.text : "the parts of the volume are still being opened";

    /* The steps after a recovery are changes of the lead group, and must not wait for this one. */
    bool is_recovering = f->was_confirmed || label_is_newly_recovered(&v->lead->membership.label);
    return is_recovering || now - v->lead->change.since_ns > OPEN_WAIT_NS ? EAGAIN : -EAGAIN;
}

/* Returns 0, an errno and its explanation, or -EAGAIN while the command must wait. The explanation
 * may lie in `buffer`. */
static int check_rules(struct volume *v, struct why *buffer, const char **why)
{
    struct member_change *c = &v->lead->change;
    const struct membership *from = &v->lead->membership;
    int error = -rules_permit(from, &c->command, buffer);
    *why = buffer->text;
    if (error)
        return error;

    if (rules_need_table(from, &c->command) && !snapshot_table_fetch(v->lead)) {
        *why = "no replica has sent the volume's table of snapshots; see qbd status";
        return io_now(v->reactor) - c->since_ns > TABLE_WAIT_NS ? EAGAIN : -EAGAIN;
    }

    error = rules_check(from, v->lead->snapshot_table.copy, &c->command, why);
    if (error)
        return error;

    /* W10: a snapshot, a rollback or a shrink is ordered only after all groups were opened. */
    bool needs_all_groups = c->command.table_change.verb == TABLE_SNAPSHOT ||
                            rules_starts_rollback(&from->label, &c->command.membership.label) ||
                            c->command.membership.size_blocks < from->size_blocks;
    if (!v->change.is_own && needs_all_groups)
        error = open_all_groups(v, why);

    if (!error)
        rules_complete(from, &c->command);
    return error;
}

/* P13: no request that was admitted under the old token gets a slot after the new label. */
static void evict(struct volume *v)
{
    v->change.evicted = true;
    v->admitted = false; /* The owner is told when this ends, even if it ends at once. */
    if (v->cb.evict_clients)
        v->cb.evict_clients(v->cb.user, &v->lead->change.command);
    if (!v->closing)
        requests_fail_all(v, ESHUTDOWN);
}

/* Checks a received change and completes its label. The change then waits for its slot, unless it
 * has failed, has been answered, or must be checked again later. */
static void change_begin(struct volume *v)
{
    struct member_change *c = &v->lead->change;
    const struct membership *from = &v->lead->membership, *to = &c->command.membership;
    const char *why = NULL;
    struct why text;

    /* A positive error fails the command. After -EAGAIN, a later pump checks it again. */
    int error = v->change.from_rewrite ? 0 : check_rules(v, &text, &why);
    if (!error && shrink_delays(v, &c->command)) {
        MARK("volume: a command waits for the trim after a shrink");
        error = io_now(v->reactor) - c->since_ns > TRIM_WAIT_NS ? EAGAIN : -EAGAIN;
        why = "the range that its last shrink has removed is still being trimmed; try again later";
    }
    if (!error && v->cb.allows_change && !v->cb.allows_change(v->cb.user, &c->command, &text)) {
        error = EUSERS;
        why = text.text;
    }
    if (error > 0)
        commands_end_change(v->lead, error, why);
    if (error)
        return;

    /* These two verbs propose nothing. They serve a dry run, or prepare a snapshot of several
     * volumes. */
    if (v->change.verb == COMMAND_CHECK || v->change.verb == COMMAND_PAUSE) {
        pause_answer(v);
        return;
    }

    /* Only the holder maintains these fields, so the values in a manager's command are ignored. */
    if (!v->change.is_own) {
        struct label *label = &c->command.membership.label;
        label->change_number = from->label.change_number;
        label->unsettled_from = from->label.unsettled_from;
        label->handled_recoveries = from->label.handled_recoveries;
    }
    rules_raise_change_number(from, &c->command);

    bool evicts =
        to->label.token != from->label.token || rules_ends_connections(&from->label, &to->label);
    c->state = to->size_blocks < from->size_blocks ? CHANGE_DRAINING : CHANGE_WAITING;
    c->since_ns = io_now(v->reactor);
    c->starts_rollback = rules_starts_rollback(&from->label, &to->label);

    /* A change of the snapshot table or the end of a rewrite waits only for the entries in flight,
     * and so does every later write. */
    c->may_block_writes = evicts || c->command.table_change.verb != TABLE_KEEP || v->change.is_own;
    v->change.relabels = memcmp(&to->label, &from->label, sizeof to->label) != 0;
    shrink_complete(v, &c->command.membership);

    if (evicts)
        evict(v);
}

/* ---- shrinking ---- */

uint64_t change_size_bytes(const struct volume *v)
{
    const struct member_change *c = &v->lead->change;
    uint64_t size = proposer_size_blocks(v->lead->proposer);
    if (c->state > CHANGE_RECEIVED)
        size = min_u64(size, c->command.membership.size_blocks);
    return size * BLOCK_SIZE;
}

/* New requests beyond the new end are already refused. Earlier writes must finish first, because a
 * write that got its slot after the trim would remain. */
static void drain_beyond_end(struct volume *v)
{
    struct member_change *c = &v->lead->change;
    uint64_t end = (uint64_t)c->command.membership.size_blocks * BLOCK_SIZE;
    bool waits = v->export.size_bytes > end; /* The export does not enforce the new size yet. */
    list_for_each(l, &v->requests) {
        const struct export_request *r = container_of(l, struct export_request, link);
        bool is_beyond = r->offset + r->length > end && export_op_writes(r->op);
        MARK_IF(is_beyond, "volume: shrinking waits for requests beyond its new end");
        waits |= is_beyond;
    }

    if (!waits)
        c->state = CHANGE_WAITING;
    else if (io_now(v->reactor) - c->since_ns > CHANGE_TIMEOUT_NS)
        commands_end_change(v->lead, EAGAIN,
                            "writes beyond the new end are still waiting for replicas");
}

/* ---- the course of a change ---- */

static void on_proposed(struct volume *v)
{
    const struct label *from = &v->lead->membership.label,
                       *to = &v->lead->change.command.membership.label;
    /* C10: no write of a client that loses its token or its place in the list may get a slot after
     * this entry. */
    v->client_list_is_new |= !v->change.evicted && label_may_exclude(from, to);

    /* W7: after a fence, the further groups serve no reads until their writes in flight end. */
    if (v->client_list_is_new || v->change.evicted || from->rewrite != to->rewrite)
        further_groups_drain(v);
}

void change_pump(struct volume *v)
{
    struct group_session *g = v->lead;

    /* A change can pass through several of these states in one call. */
    if (g->change.state == CHANGE_RECEIVED && commands_check_change(g))
        change_begin(v);
    if (g->change.state == CHANGE_DRAINING)
        drain_beyond_end(v);
    if (g->change.state == CHANGE_WAITING && commands_propose_change(g))
        on_proposed(v);
    if (g->change.state == CHANGE_PROPOSED)
        commands_confirm_change(g);
}

bool change_has_evicted(const struct volume *v)
{
    return v->change.evicted && v->lead->change.state != CHANGE_NONE;
}

void change_submit_own(struct volume *v, struct group_command *command)
{
    assert(v->lead->change.state == CHANGE_NONE);
    command->verb = COMMAND_CHANGE;
    volume_command(v, command, NULL, NULL);
    v->change.is_own = true;
}

void change_advance_rewrite(struct volume *v, const struct membership *next)
{
    change_submit_own(v, &(struct group_command){.membership = *next});
    v->change.from_rewrite = true;
}

bool volume_admits(const struct volume *v)
{
    const struct proposer *p = v->lead->proposer;
    if (!v->export.attached || (v->lead->change.state != CHANGE_NONE && v->change.relabels))
        return false;

    /* A label whose command has timed out may still be committed. */
    return !p->has_uncommitted ||
           memcmp(&p->uncommitted.label, &v->lead->membership.label, sizeof(struct label)) == 0;
}

/* P17: a command that changes nothing is sent to end the earlier commands. */
static bool withdraws_change(const struct volume *v, const struct group_command *command)
{
    const struct group_session *g = v->lead;
    bool awaits_slot = g->change.state != CHANGE_NONE && g->change.state != CHANGE_PROPOSED;
    if (!awaits_slot || v->change.is_own)
        return false;

    return command->verb == COMMAND_CHANGE && command->table_change.verb == TABLE_KEEP &&
           memcmp(&command->membership, &g->membership, sizeof g->membership) == 0;
}

void volume_command(struct volume *v, const struct group_command *command, command_reply_fn *done,
                    void *user)
{
    if (withdraws_change(v, command))
        commands_end_change(v->lead, EAGAIN, "a later command has withdrawn it");

    /* The lead group knows only COMMAND_CHANGE. The volume remembers the verbs of a pause. */
    struct group_command plain = *command;
    if (command->verb >= COMMAND_CHECK && command->verb <= COMMAND_RESUME)
        plain.verb = COMMAND_CHANGE;

    /* G2: the snapshot is taken only during the pause that has issued its ticket. */
    if (command->verb == COMMAND_RESUME) {
        if (!pause_redeem(v, pause_take_command_ticket(&plain)) ||
            plain.table_change.verb != TABLE_SNAPSHOT) {
            commands_refuse(v->lead, ECANCELED, "its writes have continued before the snapshot",
                            done, user);
            return;
        }
    }

    if (commands_submit(v->lead, &plain, done, user))
        v->change = (struct volume_change){.verb = command->verb};
}

void volume_group_command(struct volume *v, uint64_t group, const struct group_command *command,
                          command_reply_fn *done, void *user)
{
    uint32_t index = layout_index(&v->layout, group);
    if (index == 0) {
        volume_command(v, command, done, user);
    } else if (!v->export.attached || v->env.fencing) {
        /* W15: only the holder of the volume may propose in a further group. */
        commands_refuse(v->lead, v->export.refused ? EREMOTE : ENOTCONN, v->export.state, done,
                        user);
    } else if (index == LAYOUT_NO_INDEX || command->membership.label.lead_group != v->lead->id) {
        commands_refuse(v->lead, ENOENT, "the volume has no such part", done, user);
    } else {
        struct group_session *g = volume_session(v, index, true);
        if (command->verb == COMMAND_OPEN)
            further_hint(g->owner, &command->membership);
        commands_submit(g, command, done, user);
    }
}

void volume_command_cancel(struct volume *v, void *user)
{
    list_for_each(l, &v->env.sessions)
        commands_cancel(session_at(l), user);
}
