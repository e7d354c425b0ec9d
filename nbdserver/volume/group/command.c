/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Commands: changes of the voters, the learners, the size, the label and the table (P12 to P16 in
 * docs/internals/protocol.md#commands).
 *
 * Invariants:
 * - At most one change is under way. It is checked against the committed membership, under a lease.
 *   Only this change or a fence can alter that membership afterwards.
 * - While a change waits for the entries in flight to be chosen, no write gets a slot.
 *   CHANGE_BLOCKS_WRITES_NS limits this wait, unless the owner sets may_block_writes.
 * - A change that has a slot fails only with ETIMEDOUT, unless it can never be chosen (P7).
 * - Replies are delivered from the timer, or when the session closes.
 */
#include "nbdserver/volume/group/session.h"

#include <stdlib.h>

#include "base/proto/client_list.h"
#include "base/proto/shrink_undo.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "base/util/version.h"
#include "base/wire/pause.h"

#define CHANGE_BLOCKS_WRITES_NS (1000 * NS_PER_MS)
/* A command waits this long for a session, in addition to two lease periods. */
#define SESSION_WAIT_NS (4 * NS_PER_S)
/* A command waits this long for connections to a majority. */
#define MAJORITY_WAIT_NS DIALER_CONNECT_TIMEOUT_NS
#define ASK_INTERVAL_MIN_NS NS_PER_MS
#define LEARNER_INTERVAL_MIN_NS (5 * NS_PER_MS)
#define LEARNER_INTERVAL_MAX_NS (500 * NS_PER_MS)

struct pending_command {
    struct list link; /* In one of the lists, unless it is the change under way. */
    uint64_t since_ns;
    uint64_t slot;          /* In `settling`: that of its snapshot. */
    command_reply_fn *done; /* NULL after commands_cancel(). */
    void *user;
    struct command_reply reply;
};

static struct pending_command *command_of(struct list *link)
{
    return container_of(link, struct pending_command, link);
}

/* ---- replies ---- */

/* Completes a command's reply. The timer delivers it, so that the caller sees no callback. */
static void answer(struct group_session *g, struct pending_command *pending, int error,
                   const char *text)
{
    /* Only the holder of the volume has sessions with its further groups. */
    const char *holder = "";
    if (g->state.attached || g->index > 0)
        holder = g->env->frontend_name;
    else if (g->state.refused)
        holder = g->state.holder_name;

    pending->reply.error = error;
    TEXT_SET(pending->reply.text, text);
    TEXT_SET(pending->reply.holder, holder);
    if (g->state.attached) {
        pending->reply.membership = g->membership;
        g->env->cb->complete_reply(g, &pending->reply);
    }

    list_remove(&pending->link);
    list_push_back(&g->commands.answered, &pending->link);
    timer_set(g->reactor, &g->commands.timer, io_now(g->reactor));
}

void commands_deliver(struct group_session *g)
{
    while (!list_empty(&g->commands.answered)) {
        struct pending_command *pending = command_of(list_pop_front(&g->commands.answered));
        if (pending->done)
            pending->done(pending->user, &pending->reply);
        free(pending);
    }
}

void commands_end_change(struct group_session *g, int error, const char *text)
{
    struct member_change *c = &g->change;
    assert(c->state != CHANGE_NONE);
    if (error && c->state != CHANGE_RECEIVED) /* A refused command has had no effect. */
        log_info("volume %s: a command has failed: %s", g->name.s, text);

    c->state = CHANGE_NONE;
    answer(g, c->pending, error, text);
    c->pending = NULL;

    if (!error && g->membership.n_learners > 0) {
        g->commands.learner_interval_ns = LEARNER_INTERVAL_MIN_NS;
        timer_set(g->reactor, &g->commands.learner_timer, io_now(g->reactor));
    }

    g->env->pump_again = true;
}

void commands_end_check(struct group_session *g, uint64_t ticket)
{
    struct command_reply *reply = &g->change.pending->reply;
    commands_end_change(g, 0, "the change is allowed");
    reply->job_done_bytes = 0;
    pause_set_reply_ticket(reply, ticket);
}

/* ---- waiting for a session and for durable knowledge ---- */

/* Returns an errno if the command should no longer wait for the session to serve, and otherwise 0.
 */
static int session_error(const struct group_session *g, const struct pending_command *pending)
{
    uint64_t waited_ns = io_now(g->reactor) - pending->since_ns;
    bool has_holder = g->state.refused && g->index == 0;

    /* Another front end has the lease, and the proposer has stopped asking for now. */
    if (has_holder && g->proposer->state == PROPOSER_WAITING)
        return EREMOTE;

    /* A majority of the voters lacks the group, or is unreachable. */
    if (g->state.absent || (g->state.needs_hint && waited_ns > MAJORITY_WAIT_NS))
        return ENOTCONN;

    /* The proposer is asking about the other holder again, and has had time for an answer. */
    if (has_holder && waited_ns > g->env->beat_ns)
        return EREMOTE;

    return waited_ns > SESSION_WAIT_NS + 2 * g->env->lease_ns ? ENOTCONN : 0;
}

/* Sends additional beats at growing intervals, so that no command waits for a regular beat. */
static void ask_voters(struct group_session *g)
{
    struct session_commands *commands = &g->commands;
    uint64_t now = io_now(g->reactor);

    /* The schedule begins again for each new membership. */
    if (commands->asked_slot != g->membership.slot) {
        commands->asked_slot = g->membership.slot;
        commands->ask_interval_ns = ASK_INTERVAL_MIN_NS;
        commands->ask_at_ns = now;
    }

    if (now >= commands->ask_at_ns) {
        session_step(g, (struct proposer_event){.type = PROPOSER_BEAT});
        commands->ask_at_ns = now + commands->ask_interval_ns;
        commands->ask_interval_ns = min_u64(commands->ask_interval_ns * 3 / 2, g->env->beat_ns);
    }

    if (!commands->timer.heap_index)
        timer_set(g->reactor, &commands->timer, commands->ask_at_ns);
}

/* A learner may have been created, or have caught up, since it last answered. */
static void ask_learners(struct group_session *g)
{
    if (!g->state.attached)
        return;
    session_step(g, (struct proposer_event){.type = PROPOSER_RETRY});
    session_step(g, (struct proposer_event){.type = PROPOSER_BEAT});
}

/* A learner is created just after it is listed. The regular retries would delay every move. */
static void on_learner_timer(struct timer *t)
{
    struct group_session *g = container_of(t, struct group_session, commands.learner_timer);
    if (g->membership.n_learners == 0 || g->commands.learner_interval_ns > LEARNER_INTERVAL_MAX_NS)
        return;

    ask_learners(g);
    timer_set(g->reactor, t, io_now(g->reactor) + g->commands.learner_interval_ns);
    g->commands.learner_interval_ns += g->commands.learner_interval_ns / 2;
}

/*
 * P14: returns true if a majority of the voters durably knows that the membership is committed.
 * Until then, the old voters may be needed to find that out. Without a lease, this front end may
 * have been replaced, and the membership may have changed again.
 */
bool commands_confirm_membership(struct group_session *g)
{
    const struct proposer *p = g->proposer;
    if (!session_has_lease(g) || p->has_uncommitted)
        return false;

    unsigned n = 0;
    for (unsigned i = 0; i < p->committed.n_voters; i++) {
        uint32_t link = members_find_link(g, &p->committed.voter[i]);
        n += link < SESSION_LINKS_MAX && p->replica[link].beat_commit >= p->committed.slot;
    }

    if (membership_has_quorum(&p->committed, n))
        return true;
    ask_voters(g);
    return false;
}

void commands_answer_opens(struct group_session *g)
{
    bool confirmed = !list_empty(&g->commands.opening) && commands_confirm_membership(g);
    list_for_each_safe(l, &g->commands.opening) {
        int error = confirmed ? 0 : session_error(g, command_of(l));
        if (error && session_has_lease(g))
            answer(g, command_of(l), EAGAIN, "the voters have not recorded the last change yet");
        else if (error || confirmed)
            answer(g, command_of(l), error, g->state.text);
    }
}

void commands_answer_snapshots(struct group_session *g)
{
    list_for_each_safe(l, &g->commands.settling) {
        struct pending_command *pending = command_of(l);
        bool has_table = session_has_lease(g) && snapshot_table_fetch(g);
        const struct snapshot_row *row = table_find_slot(g->snapshot_table.copy, pending->slot);

        if (has_table && (!row || !snapshot_has_data(row)))
            answer(g, pending, ETIMEDOUT, "the snapshot was deleted before it was complete");
        else if (has_table && !label_snapshot_is_pending(&g->membership.label, pending->slot) &&
                 commands_confirm_membership(g))
            answer(g, pending, 0, "the change is committed");
        else if (io_now(g->reactor) - pending->since_ns > CHANGE_TIMEOUT_NS)
            answer(g, pending, ETIMEDOUT,
                   "the snapshot is complete only when all parts of the volume have a majority "
                   "again; see qbd status");
    }
}

/* ---- checking ---- */

/* Returns the reason why `to` may not follow `from`, or NULL. */
static const char *illegal_step(const struct membership *from, const struct membership *to)
{
    const struct label *a = &from->label, *b = &to->label;
    if (!membership_is_valid(to))
        return "the requested membership is invalid";

    /* P12: a member is first a learner, then a voter, and never a learner again. */
    for (unsigned i = 0; i < to->n_voters; i++)
        if (!membership_lists(from, &to->voter[i]))
            return "only a listed learner can become a voter";
    for (unsigned i = 0; i < to->n_learners; i++)
        if (membership_has_voter(from, &to->learner[i]))
            return "a voter cannot become a learner";

    if (membership_count_witnesses(to) > (membership_count_copies(to) >= 2))
        return "a group can have only one witness, and only beside two copies";
    if (a->n_data_fragments != b->n_data_fragments)
        return "the erasure code of a volume cannot change";
    if (to->size_blocks < from->size_blocks && !membership_same_voters(from, to))
        return "one command cannot both shrink the volume and change its voters";

    if (a->state != LABEL_CREATING && b->state == LABEL_CREATING)
        return "the creation of the volume has already finished";
    if (a->generation != b->generation || ((a->flags ^ b->flags) & LABEL_CATALOG))
        return "the kind and the generation of a volume never change";
    if (b->level < a->level || b->level > LEVEL_MAX)
        return "the format level cannot fall, or exceed the level that this front end supports";
    if (membership_revives_token(from, b))
        return "a change of the attachment needs a new token";
    return NULL;
}

/* Returns 0, or an errno and its explanation. */
static int check_step(const struct group_session *g, const struct membership *to, const char **why)
{
    const struct membership *from = &g->membership;
    const struct proposer *p = g->proposer;
    *why = "another change is proposed and not yet committed";
    if (p->has_uncommitted)
        return EBUSY;

    *why = "the volume has changed since the command was made; try again";
    if (to->slot != from->slot || to->label.recoveries != from->label.recoveries) {
        MARK("volume: a command names an outdated membership");
        return ESTALE;
    }

    *why = "the volume is deleted";
    if (from->label.state == LABEL_DELETED)
        return EIDRM;

    *why = illegal_step(from, to);
    if (*why)
        return EINVAL;

    /* -EAGAIN only means that the change must wait, so it does not fail the command. */
    int rc = proposer_may_change(p, to, why);
    return rc == 0 || rc == -EAGAIN ? 0 : EAGAIN;
}

bool commands_check_change(struct group_session *g)
{
    struct membership *to = &g->change.command.membership;
    const char *why = g->state.text;
    bool serves = session_has_lease(g);

    /* P12: the command is compared with the committed membership only under the leases. */
    if (serves)
        to->size_blocks = membership_size(to, g->membership.size_blocks);
    int error = serves ? check_step(g, to, &why) : session_error(g, g->change.pending);

    /* A new voter may be ready by the time that the manager repeats the command. */
    if (error == EAGAIN)
        ask_learners(g);
    if (error)
        commands_end_change(g, error, why);
    return serves && !error;
}

/* ---- proposing ---- */

/* Returns a word for the log that says what the change concerns. */
static const char *subject_of(const struct membership *from, const struct membership *to)
{
    if (!membership_same_voters(from, to))
        return "voters";
    if (memcmp(from->learner, to->learner, sizeof to->learner) != 0)
        return "learners";
    if (from->label.table_version != to->label.table_version)
        return "snapshots";
    return from->size_blocks != to->size_blocks ? "size" : "label";
}

/* Gives the change its slot. Otherwise returns a negative errno, and sets the reason in c->why. */
static int propose(struct group_session *g)
{
    struct member_change *c = &g->change;
    c->why = "the volume is not being served";
    if (!session_may(g, SESSION_CHANGE))
        return -ENOTCONN;
    int rc = proposer_may_change(g->proposer, &c->command.membership, &c->why);
    if (rc != 0)
        return rc;

    struct entry *e = entry_new(g->reactor->arena, ENTRY_MEMBER, 0, 0, NULL, 0);
    if (c->starts_rollback)
        c->command.membership.label.rollback_from = g->proposer->next - 1;
    e->u[0].membership = c->command.membership;
    e->u[0].table_change = c->command.table_change;

    if (session_propose(g, e) != 0) {
        entry_unref(e);
        c->why = "no majority of the replicas has room in its log";
        return -EAGAIN;
    }

    c->state = CHANGE_PROPOSED;
    c->at = (struct log_pos){e->slot, e->e};
    /* From now on, reads also need the leases of the new voters. */
    if (!membership_same_voters(&g->membership, &c->command.membership))
        session_step(g, (struct proposer_event){.type = PROPOSER_BEAT});

    if (g->index == 0 || !c->may_block_writes)
        log_info("volume %s: a change of its %s is proposed (slot %llu)", g->name.s,
                 subject_of(&g->membership, &c->command.membership), (unsigned long long)e->slot);
    return 0;
}

bool commands_propose_change(struct group_session *g)
{
    struct member_change *c = &g->change;
    uint64_t now = io_now(g->reactor);
    int rc = propose(g);
    if (rc == 0)
        return true;

    /* T8: a voter joins beside a witness when beats have made it record the last commit. */
    bool needs_beats = rc == -EAGAIN && membership_has_stable_slot(&g->membership) &&
                       !membership_same_voters(&g->membership, &c->command.membership);
    if (needs_beats && c->blocking_since_ns == 0)
        g->commands.asked_slot = UINT64_MAX;
    if (needs_beats)
        ask_voters(g);

    /* On a slow link, the writes in flight need seconds. Each of them restarts the time limit. */
    if (c->blocking_since_ns == 0 || g->proposer->chosen > c->chosen) {
        c->blocking_since_ns = now;
        c->chosen = g->proposer->chosen;
    }
    MARK_IF(rc == -EAGAIN, "volume: writes wait for a change of the voters");

    /* The short limit protects clients. It does not apply while they could not write anyway. */
    bool delays_clients = rc == -EAGAIN && !c->may_block_writes && g->proposer->blocked_slot == 0;
    uint64_t limit_ns = delays_clients ? CHANGE_BLOCKS_WRITES_NS : CHANGE_TIMEOUT_NS;
    bool may_succeed_later = rc == -EAGAIN || rc == -ENOTCONN;
    if (!may_succeed_later || now - c->blocking_since_ns > limit_ns)
        commands_end_change(g, EAGAIN, c->why);
    return false;
}

/* W11: the reply waits until all groups have the snapshot. Other changes may proceed meanwhile. */
static void await_further_groups(struct group_session *g)
{
    struct member_change *c = &g->change;
    c->pending->slot = c->at.slot;
    list_push_back(&g->commands.settling, &c->pending->link);
    c->pending = NULL;
    c->state = CHANGE_NONE;
    g->env->pump_again = true;
}

void commands_confirm_change(struct group_session *g)
{
    snapshot_table_apply(g, &g->change.command.table_change, &g->change.at);

    bool is_pending_snapshot = g->change.command.table_change.verb == TABLE_SNAPSHOT &&
                               g->membership.slot == g->change.at.slot &&
                               g->membership.label.unsettled_from != 0;

    /* S8: a shrink succeeds with its commit. No group trims before it has the snapshot. */
    if (is_pending_snapshot && !shrink_undo_former_blocks(&g->change.command.table_change))
        await_further_groups(g);
    else if (commands_confirm_membership(g))
        commands_end_change(g, 0, "the change is committed");
    else if (io_now(g->reactor) - g->change.since_ns > CHANGE_TIMEOUT_NS)
        commands_end_change(
            g, ETIMEDOUT,
            "the change is not yet committed, because no majority of the old or of the new "
            "voters answers; it may still take effect");
}

/* ---- the list of commands ---- */

bool commands_block_writes(const struct group_session *g)
{
    return g->change.state == CHANGE_WAITING && g->change.blocking_since_ns != 0;
}

void commands_unplaced(struct group_session *g)
{
    if (g->change.state == CHANGE_PROPOSED)
        commands_end_change(
            g, EAGAIN,
            "the front end had to start a new session, which cancelled the change; nothing "
            "was changed");
}

void commands_fail(struct group_session *g, const char *text)
{
    /* P14: ETIMEDOUT says that the outcome is unknown, as it is for a change that has a slot. */
    if (g->change.state != CHANGE_NONE)
        commands_end_change(g, g->change.state == CHANGE_PROPOSED ? ETIMEDOUT : ENOTCONN, text);
    while (!list_empty(&g->commands.settling))
        answer(g, command_of(g->commands.settling.next), ETIMEDOUT, text);

    /* A COMMAND_OPEN may still succeed in the next session. */
    while (g->closing && !list_empty(&g->commands.opening))
        answer(g, command_of(g->commands.opening.next), ENOTCONN, text);
}

static void on_timer(struct timer *t)
{
    struct group_session *g = container_of(t, struct group_session, commands.timer);
    g->env->cb->pump(g);
    commands_deliver(g);
}

void commands_init(struct group_session *g)
{
    list_init(&g->commands.opening);
    list_init(&g->commands.settling);
    list_init(&g->commands.answered);
    g->commands.timer.fn = on_timer;
    g->commands.learner_timer.fn = on_learner_timer;
}

void commands_free(struct group_session *g)
{
    timer_cancel(g->reactor, &g->commands.timer);
    timer_cancel(g->reactor, &g->commands.learner_timer);
    free(g->change.pending);
    while (!list_empty(&g->commands.settling))
        free(command_of(list_pop_front(&g->commands.settling)));
    while (!list_empty(&g->commands.opening))
        free(command_of(list_pop_front(&g->commands.opening)));
    while (!list_empty(&g->commands.answered))
        free(command_of(list_pop_front(&g->commands.answered)));
}

static struct pending_command *command_new(struct group_session *g, command_reply_fn *done,
                                           void *user)
{
    struct pending_command *pending = must_calloc(1, sizeof *pending);
    *pending = (struct pending_command){.since_ns = io_now(g->reactor), .done = done, .user = user};
    list_init(&pending->link);
    return pending;
}

void commands_refuse(struct group_session *g, int error, const char *text, command_reply_fn *done,
                     void *user)
{
    struct pending_command *pending = command_new(g, done, user);
    answer(g, pending, error, text);
    pending->reply.membership = (struct membership){0};
}

bool commands_submit(struct group_session *g, const struct group_command *command,
                     command_reply_fn *done, void *user)
{
    struct pending_command *pending = command_new(g, done, user);

    if (g->closing) {
        answer(g, pending, ENOTCONN, g->state.text);
    } else if (command->verb == COMMAND_OPEN) {
        list_push_back(&g->commands.opening, &pending->link);
        members_take_hint(g, &command->membership);
        session_retry(g);
    } else if (command->verb != COMMAND_CHANGE) {
        answer(g, pending, EINVAL, "this front end does not know the command");
    } else if (g->change.state != CHANGE_NONE || g->env->fencing) {
        answer(g, pending, EBUSY, "another change is in progress");
    } else {
        g->change = (struct member_change){.state = CHANGE_RECEIVED,
                                           .command = *command,
                                           .pending = pending,
                                           .since_ns = pending->since_ns,
                                           .why = ""};
    }

    session_pump_soon(g);
    return g->change.pending == pending;
}

void commands_cancel(struct group_session *g, void *user)
{
    struct list *const lists[] = {&g->commands.opening, &g->commands.settling,
                                  &g->commands.answered};
    for (unsigned i = 0; i < ARRAY_LEN(lists); i++)
        list_for_each(l, lists[i])
            if (command_of(l)->user == user)
                command_of(l)->done = NULL;

    if (g->change.pending && g->change.pending->user == user)
        g->change.pending->done = NULL;
}
