/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The sessions of a volume's further groups: how they are found, opened, confirmed and closed
 * (docs/internals/wide.md#takeover-and-fencing).
 *
 * Invariants:
 * - A session that is not confirmed has done nothing but start.
 * - A session is closed only while no read, write or command needs it, unless the volume is fenced
 *   or closed. It is freed from the tick, never inside one of its own callbacks.
 */
#include <stdlib.h>

#include "base/proto/snapshot_recovery.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "nbdserver/volume/volume_internal.h"

#define IDLE_DEFAULT_NS (300 * NS_PER_S)
/* Beyond this number of open further groups, those whose data no client uses close at once. */
#define KEPT_OPEN_MAX 32u
#define WATCHED_NS (2 * NS_PER_S)
#define LOOKUP_INTERVAL_NS (500 * NS_PER_MS)
#define LOOKUPS_PER_S 32u /* For the repeated lookups of a volume. Each may ask every disk. */

/* Makes the pump visit the group. */
static void wake(struct further_group *f)
{
    if (list_empty(&f->work_link))
        list_push_back(&f->volume->further_groups.work, &f->work_link);
    f->volume->env.pump_again = true;
}

void further_wake(struct group_session *g)
{
    if (g->owner)
        wake(g->owner);
}

/* ---- opening ---- */

void further_hint(struct further_group *f, const struct membership *hint)
{
    struct group_session *g = f->session;
    if (hint->label.lead_group != f->volume->lead->id || !membership_is_valid(hint))
        return;

    /* A new session has waited for its first membership. An older one only needs a later one. */
    if (!session_has_begun(g)) {
        g->hint = *hint;
        session_begin(g);
        observer_restore(g, &f->stamps);
    } else if (members_take_hint(g, hint)) {
        session_retry(g);
    }
    session_pump_soon(g);
}

static void on_found(struct lookup *l)
{
    struct further_group *f = container_of(l, struct further_group, lookup);
    MARK_IF(l->n_candidates == 0, "wide: a further group is not found");
    if (l->n_candidates > 0)
        further_hint(f, &l->candidate[0].found.membership);
    f->asks_disks = !l->skips_managers; /* A manager may be out of date. */
    lookup_end(l);
}

void further_look_up(struct further_group *f, uint64_t now)
{
    struct volume *v = f->volume;
    if (f->lookup.reactor || now < f->next_lookup_ns)
        return;

    /* The interval grows with the number of lost groups, which limits the rate for the volume. */
    f->next_lookup_ns =
        now + LOOKUP_INTERVAL_NS + v->further_groups.n_lost * NS_PER_S / LOOKUPS_PER_S;
    f->lookup = (struct lookup){.reactor = v->reactor,
                                .rpc = v->options.rpc,
                                .book = v->options.book,
                                .request.group = f->group,
                                .skips_managers = f->asks_disks,
                                .done = on_found};
    lookup_start(&f->lookup);
}

static void further_free(struct further_group *f)
{
    if (f)
        free(f->hint);
    free(f);
}

struct further_group *further_at(struct volume *v, uint32_t index)
{
    struct further_groups *all = &v->further_groups;
    uint64_t group = layout_group(&v->layout, index);
    assert(index > 0);

    if (!all->by_index)
        all->by_index = must_calloc(LAYOUT_GROUPS_MAX, sizeof(struct further_group *));
    struct further_group *f = all->by_index[index];
    if (f && f->group == group)
        return f;

    /* Only a recovery of the lead group replaces a span, so that an index gets another group. */
    assert(!f || !f->session);
    further_free(f);

    f = all->by_index[index] = must_realloc(NULL, sizeof *f);
    *f = (struct further_group){.volume = v,
                                .index = index,
                                .group = group,
                                .work_link = LIST_INIT(f->work_link),
                                .unconfirmed_link = LIST_INIT(f->unconfirmed_link)};
    return f;
}

struct further_group *further_open(struct volume *v, uint32_t index)
{
    struct further_group *f = further_at(v, index);
    if (f->session)
        return f;

    MARK_IF(f->was_confirmed, "wide: a further group opens again");
    f->session = session_new(v->reactor, &v->env, &v->layout, index);
    f->session->owner = f;
    f->opened_ns = f->reached_ns = io_now(v->reactor);
    f->next_lookup_ns = 0;
    f->is_confirmed = f->drains = false;

    list_push_back(&v->further_groups.open, &f->open_link);
    v->further_groups.n_open++;

    /* Without a membership from an earlier session, the pump looks the members up. */
    if (f->hint)
        further_hint(f, f->hint);
    session_pump_soon(f->session);
    return f;
}

struct group_session *volume_session(struct volume *v, uint32_t index, bool uses_data)
{
    if (index == 0)
        return v->lead;
    struct further_group *f = further_open(v, index);
    if (uses_data)
        f->used_ns = io_iteration_now(v->reactor);
    return f->session;
}

/* ---- opening all groups ---- */

bool further_owes_table(const struct further_group *f)
{
    return snapshot_recovery_is_due(&f->volume->lead->membership.label) && !f->has_given_table;
}

bool further_awaits_fence(const struct further_group *f)
{
    return f->session && f->noticed_recoveries > f->session->membership.label.handled_recoveries;
}

bool further_is_needed(const struct further_group *f, uint64_t now)
{
    const struct label *lead = &f->volume->lead->membership.label;
    uint64_t open_all_ns = f->volume->further_groups.open_all_ns;
    bool must_settle = lead->unsettled_from != 0 && f->durable_change_number != lead->change_number;
    bool must_open_once = !f->was_confirmed && open_all_ns != 0 && now >= open_all_ns;

    return further_awaits_fence(f) || further_owes_table(f) || must_settle || must_open_once;
}

void further_groups_open_all(struct volume *v, uint64_t at_ns)
{
    if (v->further_groups.open_all_ns != 0 && v->further_groups.open_all_ns <= at_ns)
        return;
    v->further_groups.open_all_ns = at_ns;
    v->further_groups.settle_is_due = true;
}

struct further_group *further_groups_find_unopened(struct volume *v)
{
    for (uint32_t i = 1; i < v->layout.n_groups; i++)
        if (!further_at(v, i)->was_confirmed || further_awaits_fence(further_at(v, i)))
            return further_at(v, i);
    return NULL;
}

/* ---- confirming ---- */

static void on_confirm_timer(struct timer *t)
{
    struct volume *v = container_of(t, struct volume, further_groups.confirm_timer);
    session_step(v->lead, (struct proposer_event){.type = PROPOSER_BEAT});
}

/* Beats are told apart by their send times, so the confirming beat leaves a moment later. */
void further_ask_for_confirmation(struct further_group *f)
{
    struct volume *v = f->volume;
    f->started_ns = io_now(v->reactor);
    list_push_back(&v->further_groups.unconfirmed, &f->unconfirmed_link);
    timer_set(v->reactor, &v->further_groups.confirm_timer, f->started_ns + 1);
}

void further_groups_confirm(struct volume *v)
{
    /* The list is in the order of the starts, so no group after an unconfirmed one is confirmed. */
    list_for_each_safe(l, &v->further_groups.unconfirmed) {
        struct further_group *f = container_of(l, struct further_group, unconfirmed_link);
        if (!proposer_is_confirmed(v->lead->proposer, f->started_ns))
            return;
        list_remove(l);
        f->is_confirmed = f->was_confirmed = v->further_groups.settle_is_due = true;
        wake(f);
    }
}

/* ---- permissions ---- */

bool further_may(const struct group_session *g, enum session_act act)
{
    const struct further_group *f = g->owner;

    /* W6: without the lease of the lead group, a holder does nothing in a further group. */
    if (!f || !session_has_lease(f->volume->lead))
        return false;
    const struct label *lead = &f->volume->lead->membership.label;
    if (act == SESSION_LEASE)
        return true;

    /* W4: a new session is used only after the lead group has confirmed it. A recovered lead group
     * must finish its recovery first. */
    if (!f->is_confirmed || label_is_newly_recovered(lead))
        return false;
    if (act == SESSION_CHANGE)
        return true;

    /* Reads and writes wait for the writes of fenced clients (W7), and until the holder has
     * handled a recovery of this group (W16). */
    if (f->drains || label_is_newly_recovered(&g->membership.label))
        return false;

    /* A rollback reads the changes in the range of births that the further group notes when it
     * takes the rollback's change number. */
    return lead->rewrite != LABEL_REWRITE_ROLLBACK ||
           g->membership.label.change_number == lead->change_number;
}

void further_groups_drain(struct volume *v)
{
    list_for_each(l, &v->further_groups.open) {
        struct further_group *f = container_of(l, struct further_group, open_link);
        f->drains = !list_empty(&f->session->writes.inflight);
        MARK_IF(f->drains, "wide: reads wait for the entries of former clients");
    }
}

/* ---- further groups that this front end cannot reach ---- */

bool volume_reaches_part(struct volume *v, uint64_t index)
{
    if (v->closing || index == 0 || index >= v->layout.n_groups)
        return false;
    struct further_group *f = further_open(v, (uint32_t)index);
    f->watched_until_ns = io_now(v->reactor) + WATCHED_NS;
    return report_reaches_majority(f->session);
}

uint32_t volume_find_cut_off_part(struct volume *v, uint64_t for_ns)
{
    uint64_t now = io_now(v->reactor);
    uint32_t index = 0, n = 0;
    list_for_each(l, &v->further_groups.open) {
        const struct further_group *f = container_of(l, struct further_group, open_link);
        /* The time in which this process did not run does not count. */
        bool is_cut_off = now - max_u64(f->reached_ns, v->awake_ns) >= for_ns;
        if (!is_cut_off || (session_is_idle(f->session) && !further_is_needed(f, now)))
            continue;

        /* The n-th candidate wins with probability 1/n, so that all have the same chance. */
        if (session_random(v->lead) % ++n == 0)
            index = f->index;
    }
    return index;
}

/* ---- closing ---- */

static void further_close(struct further_group *f)
{
    struct group_session *g = f->session;

    /* W5: the next session needs the members, and their stamps, which expose a restored disk. */
    if (session_has_begun(g)) {
        f->hint = must_realloc(f->hint, sizeof *f->hint);
        *f->hint = g->hint;
        observer_save(g, &f->stamps);
    }

    lookup_end(&f->lookup);
    list_remove(&f->open_link);
    list_remove(&f->work_link);
    list_remove(&f->unconfirmed_link);
    f->volume->further_groups.n_open--;
    f->session = NULL;
    g->owner = NULL;

    session_stop(g);
    volume_share_budget(f->volume, g);
    session_close(g);
}

void further_groups_close(struct volume *v)
{
    struct further_groups *all = &v->further_groups;
    while (!list_empty(&all->open))
        further_close(container_of(all->open.next, struct further_group, open_link));

    /* These facts held only for the session of the lead group that now ends. */
    for (uint32_t i = 1; all->by_index && i < LAYOUT_GROUPS_MAX; i++) {
        struct further_group *f = all->by_index[i];
        if (f) {
            f->was_confirmed = f->has_given_table = false;
            f->durable_change_number = f->noticed_recoveries = 0;
        }
    }

    timer_cancel(v->reactor, &all->confirm_timer);
    all->open_all_ns = 0;
}

/* Returns true if the group's session should be closed. */
static bool is_idle(const struct further_group *f, uint64_t now)
{
    const struct volume *v = f->volume;
    const struct group_session *g = f->session;
    uint64_t idle_ns = v->options.further_idle_ns ? v->options.further_idle_ns : IDLE_DEFAULT_NS;

    /* A learner needs the beats, from which it learns which entries it lacks. */
    if (!session_is_idle(g) || g->membership.n_learners > 0 || further_is_needed(f, now))
        return false;

    bool is_watched = now < f->watched_until_ns;
    bool was_used_recently = f->used_ns != 0 && now - f->used_ns < idle_ns;
    if (is_watched || was_used_recently)
        return false;

    return v->further_groups.n_open > KEPT_OPEN_MAX || now - f->opened_ns >= idle_ns;
}

bool further_groups_tick(struct volume *v)
{
    uint64_t now = io_now(v->reactor);
    uint32_t n_lost = 0;
    bool is_starting = false;

    list_for_each_safe(l, &v->env.sessions) {
        struct group_session *g = session_at(l);
        struct further_group *f = g->owner;
        /* The lead group and the sessions that are closing have no owner. */
        if (g->is_closed && list_empty(&g->commands.answered)) {
            session_free(g);
        } else if (f && is_idle(f, now)) {
            MARK("wide: an idle further group closes");
            further_close(f);
        } else if (f) {
            is_starting |= !session_tick(g) && now - f->opened_ns < v->env.lease_ns;
            if (!g->owner) /* The reset of a link runs the pump, which may end the session. */
                continue;

            g->state_changed = g->links_are_stale = true;
            if (session_has_majority(g) || report_reaches_majority(g))
                f->reached_ns = now;

            n_lost += g->state.needs_hint;
            if (g->state.needs_hint)
                further_look_up(f, now);
            wake(f);
        }
    }

    v->further_groups.n_lost = n_lost;
    v->further_groups.settle_is_due = true;
    return is_starting;
}

void further_groups_init(struct volume *v)
{
    list_init(&v->further_groups.open);
    list_init(&v->further_groups.work);
    list_init(&v->further_groups.unconfirmed);
    v->further_groups.confirm_timer.fn = on_confirm_timer;
}

void further_groups_free(struct volume *v)
{
    for (uint32_t i = 1; v->further_groups.by_index && i < LAYOUT_GROUPS_MAX; i++)
        further_free(v->further_groups.by_index[i]);
    free(v->further_groups.by_index);
}
