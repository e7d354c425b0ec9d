/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The pump decides the next steps of a volume after each event. It is the only place that sets the
 * order of changes, rewrites, writes and reads.
 */
#include "base/util/mark.h"
#include "nbdserver/volume/control_internal.h"

/* ---- the end of a session ---- */

void volume_fail_all(struct volume *v, int error)
{
    pause_end(v); /* G2: another holder may write before the next session. */
    rewrite_stop(v);
    requests_fail_all(v, error);
    list_for_each(l, &v->env.sessions)
        write_fail_all(session_at(l), error);

    assert(list_empty(&v->ops_granted) && block_locks_empty(&v->locks));
    assert(list_empty(&v->reads));
}

/* Forgets the state of the present session, and begins a new session under a new proposer ID. */
static void volume_restart(struct volume *v)
{
    further_groups_close(v);
    snapshot_recovery_end(v);

    v->has_successor = v->env.has_damaged_write = false;
    v->shrink.state = SHRINK_IDLE;
    v->layout = layout_of(v->lead->id, &v->lead->hint.label);
    v->env.space.emergency_used = 0;

    session_restart(v->lead);
    timer_set(v->reactor, &v->tick, io_now(v->reactor) + TICK_BUSY_NS);
}

/* Ends a session that is lost: fails its requests, tells the owner, and begins a new session. */
static void volume_fence(struct volume *v)
{
    MARK("volume: fenced");
    v->env.fencing = true;
    session_fence(v->lead);
    volume_copy_state(v);
    volume_fail_all(v, ESHUTDOWN);

    if (v->cb.on_fenced && !v->closing)
        v->cb.on_fenced(v->cb.user, v);

    /* Keep the requests that arrived meanwhile out of the next session. */
    volume_fail_all(v, ESHUTDOWN);
    if (!v->closing)
        volume_restart(v);
}

/* ---- further groups ---- */

/* Writes wait from the proposal of a change number until their group has it. A snapshot could
 * otherwise contain a write without an earlier one to another group (W9). */
static bool may_write(const struct further_group *f)
{
    const struct proposer *lead = f->volume->lead->proposer;
    const struct membership *latest = lead->has_uncommitted ? &lead->uncommitted : &lead->committed;
    bool has_followed = f->session->membership.label.change_number == latest->label.change_number;
    MARK_IF(!has_followed && !list_empty(&f->session->writes.queue),
            "wide: writes wait for a change number");

    if (!has_followed || !further_may(f->session, SESSION_READ))
        return false;

    return !f->volume->client_list_is_new && !commands_block_writes(f->session) &&
           !pause_blocks_writes(f->volume);
}

/* Returns false if the volume must be fenced. */
static bool pump_session(struct further_group *f)
{
    struct group_session *g = f->session;

    /* P15: a recovery ends all sessions. Only one that has not served may just begin again. */
    if (g->hint.label.recoveries > g->recoveries) {
        MARK("wide: a further group was recovered");
        if (g->state.served)
            return false;
        session_restart(g);
    }

    if (g->links_are_stale)
        members_update_links(g);
    if (!session_pump(g))
        return false;

    if (g->state_changed)
        session_update_state(g);
    g->state_changed = false;

    /* W4: a session that has just started needs the confirmation of the lead group. */
    if (g->state.attached && !f->is_confirmed && list_empty(&f->unconfirmed_link))
        further_ask_for_confirmation(f);

    return !session_is_fenced(g);
}

/* Acts on the recorded events of one further group. */
static void pump_further(struct further_group *f)
{
    struct group_session *g = f->session;
    struct volume *v = f->volume;
    if (!session_has_begun(g)) {
        further_look_up(f, io_now(v->reactor));
    } else if (!pump_session(f)) {
        /* W5: a holder that is fenced in any group gives up the whole volume. */
        MARK("wide: a further group fences the volume");
        v->has_successor = true;
        return;
    }

    /* Finishing a write calls its client, which may close the volume. */
    write_chosen(g);
    if (v->closing)
        return;

    /* W7: reads may continue when the writes of fenced clients have ended. */
    f->drains &= !list_empty(&g->writes.inflight);
    commands_answer_opens(g);
    snapshot_recovery_collect(f);
    settle_pump_further(f);

    if (may_write(f))
        write_pump(g);
    if (v->closing)
        return;

    read_engine_pump(&g->reads);
    volume_share_budget(v, g);
    session_set_due_timer(g);
    v->env.pump_again |= g->links_are_stale && session_has_begun(g);
}

/* Returns a number that changes whenever the lead group may allow its further groups more. */
static uint64_t lead_condition(const struct volume *v)
{
    const struct group_session *lead = v->lead;
    return (lead->membership.slot + table_version(lead->snapshot_table.copy)) << 5 |
           (uint64_t)pause_blocks_writes(v) << 4 | (uint64_t)session_has_lease(lead) << 3 |
           (uint64_t)lead->proposer->has_uncommitted << 2 |
           (uint64_t)(lead->change.state == CHANGE_NONE) << 1 | v->client_list_is_new;
}

static void further_groups_pump(struct volume *v)
{
    struct further_groups *all = &v->further_groups;
    if (v->layout.n_groups == 1 || v->closing)
        return;

    /* Any further group may have waited for the lead group, so all are visited after a change. */
    uint64_t condition = lead_condition(v);
    if (condition != all->lead_condition) {
        all->lead_condition = condition;
        all->settle_is_due = true;
        list_for_each(l, &all->open)
            further_wake(container_of(l, struct further_group, open_link)->session);
    }

    further_groups_confirm(v);

    /* env.pump_again is cleared for each group, to see whether that group has more work itself. */
    bool pump_again = v->env.pump_again;
    for (struct list *l; !v->has_successor && (l = list_pop_front(&all->work));) {
        struct further_group *f = container_of(l, struct further_group, work_link);
        v->env.pump_again = false;
        pump_further(f);
        if (v->closing)
            return;
        if (v->env.pump_again)
            further_wake(f->session);
        pump_again |= v->env.pump_again;
    }
    v->env.pump_again = pump_again;

    if (all->settle_is_due && !v->has_successor)
        settle_pump(v);
}

/* ---- the lead group ---- */

static void pump_lead(struct volume *v)
{
    struct group_session *g = v->lead;
    if (!session_pump(g))
        return;

    /* The base has changed, for example at the end of a flatten. Reads must start again. */
    if (g->membership.label.base.group != v->base.group && !v->closing) {
        rewrite_stop(v);
        volume_change_base(v, &g->membership.label.base);
    }

    if (g->state_changed || g->membership_is_new) {
        g->state_changed = false;
        volume_update_state(v);
    }

    /* Commands come before writes, so that a change can keep the writes from getting slots. */
    write_chosen(g);
    commands_answer_opens(g);
    change_pump(v);
    commands_answer_snapshots(g);
    if (shrink_pump(v))
        change_submit_own(v, &(struct group_command){.membership = g->membership});
    rewrite_pump(v);
    write_gate_pump(v);

    if (!v->client_list_is_new && !commands_block_writes(g) && !pause_blocks_writes(v)) {
        volume_write_granted(v);
        write_pump(g);
    }

    read_engine_pump(&g->reads);
    further_groups_pump(v);
}

static void pump_once(struct volume *v)
{
    /* P15: a recovery ends all sessions, so a session from before it takes no further step. */
    bool recovered = v->lead->hint.label.recoveries > v->lead->recoveries;
    if (v->lead->links_are_stale && !recovered)
        members_update_links(v->lead);
    if (!recovered)
        pump_lead(v);
    if (v->closing)
        return;

    MARK_IF(recovered, "volume: a recovery ends the session");
    bool is_lost = session_is_fenced(v->lead) || v->has_successor || v->env.has_damaged_write;
    bool was_in_use = v->lead->state.served || v->further_groups.n_open > 0;
    if (is_lost || (recovered && was_in_use))
        volume_fence(v);
    else if (recovered)
        volume_restart(v);

    volume_update_access(v);
    volume_share_budget(v, v->lead);
    v->env.pump_again |= v->lead->links_are_stale;
}

void volume_pump(struct volume *v)
{
    v->env.pump_again = true;
    if (v->pumping)
        return;

    v->pumping = true;
    while (v->env.pump_again && !v->closing) {
        v->env.pump_again = false;
        pump_once(v);
    }

    if (!v->closing)
        session_set_due_timer(v->lead);
    v->pumping = false;
}
