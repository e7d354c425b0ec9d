/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A group's members: the latest known membership, and the links that follow from it
 * (docs/internals/resync.md#6-membership).
 *
 * Invariants:
 * - Link i of the session is link i of the proposer. A link that is being removed is in `removing`
 *   until it has stopped. The proposer does not know it during that time.
 * - A hint only adds links. The proposer learns its quorums from the members themselves.
 * - A session belongs to one count of recoveries. Its proposer sees no query reply and no promise
 *   with another count, because the slots of such logs are not comparable.
 */
#include "nbdserver/volume/group/session.h"

#include "base/util/mark.h"

/* ---- the latest membership ---- */

void members_adopt(struct group_session *g, const struct membership *m)
{
    uint64_t size_blocks = membership_size(m, g->membership.size_blocks);
    g->membership = *m;
    g->membership.size_blocks = size_blocks;
    g->membership_is_new = g->links_are_stale = true;
    g->env->cb->on_membership(g);
}

void members_follow_log(struct group_session *g)
{
    const struct proposer *p = g->proposer;
    if (p->state != PROPOSER_SERVING ||
        (g->state.attached && p->committed.slot == g->membership.slot))
        return;

    struct membership m = p->committed;
    m.size_blocks = membership_size(&m, p->size_blocks);
    members_adopt(g, &m);

    /* A later hint is kept, because it shows that the session may have been replaced. */
    if (!g->state.attached || !membership_is_later(&g->hint, &m))
        g->hint = m;
}

bool members_take_hint(struct group_session *g, const struct membership *m)
{
    if (!membership_is_later(m, &g->hint) || !membership_is_valid(m))
        return false;

    g->hint = *m;
    g->links_are_stale = true;

    /* A session that serves follows only its own log. */
    if (!g->state.attached)
        members_adopt(g, m);
    return true;
}

bool members_screen(struct group_session *g, uint32_t link, const struct msg *m)
{
    const struct membership *told = NULL;
    if (m->type == MSG_QUERY_ACK)
        told = m->u.holder.membership;
    else if (m->type == MSG_PROMISE && m->u.promise.n_memberships > 0)
        told = &m->u.promise.memberships[0];

    if (!told)
        return true;

    members_take_hint(g, told);

    /* P15: the logs from before and after a recovery are not comparable. */
    if (told->label.recoveries < g->recoveries) {
        MARK("volume: a member from before a recovery is ignored");
        g->unknown_at |= 1u << link;
    }
    return told->label.recoveries == g->recoveries;
}

/* ---- links ---- */

uint32_t members_find_link(const struct group_session *g, const struct uuid *identity)
{
    for (uint32_t i = 0; i < g->n_links; i++)
        if (members_has_link(g, i) && uuid_equal(&g->link[i].member, identity))
            return i;
    return SESSION_LINKS_MAX;
}

uint32_t members_voter_links(const struct group_session *g)
{
    uint32_t mask = 0;
    for (uint32_t i = 0; i < g->n_links; i++)
        if (members_has_link(g, i) && membership_has_voter(&g->membership, &g->link[i].member))
            mask |= 1u << i;
    return mask;
}

/* Starts a link to the member, unless it has one. Returns false if all links are in use. */
static bool make_link(struct group_session *g, const struct uuid *member)
{
    if (members_find_link(g, member) < SESSION_LINKS_MAX)
        return true;

    /* Take the first unused index. */
    uint32_t i = 0;
    while (i < g->n_links && g->link[i].in_use)
        i++;
    if (i == SESSION_LINKS_MAX)
        return false;

    g->n_links += i == g->n_links;
    g->health.link[i] = (struct link_progress){0};
    read_engine_forget(&g->reads, i);
    g->link[i] = (struct replica_link){.handler = &session_link_handler,
                                       .user = g,
                                       .index = i,
                                       .in_use = true,
                                       .group = g->id,
                                       .member = *member,
                                       .volume = g->name.s};

    replica_link_start(&g->link[i], g->env->pool);
    return true;
}

static void remove_link(struct group_session *g, uint32_t i)
{
    MARK("volume: the link to a former member is removed");
    g->removing |= 1u << i;
    session_step(g, (struct proposer_event){.type = PROPOSER_REMOVE_LINK, .link = i});
    replica_link_stop(&g->link[i]);
    session_reads_link_down(g, i);
}

void members_link_removed(struct group_session *g, uint32_t i)
{
    g->removing &= ~(1u << i);
    g->unknown_at &= ~(1u << i);
    g->link[i].in_use = false;
    g->links_are_stale = true;
}

static bool set_has(const struct member_set *set, const struct uuid *member)
{
    for (uint32_t i = 0; i < set->n; i++)
        if (uuid_equal(&set->member[i], member))
            return true;
    return false;
}

static void set_add(struct member_set *set, const struct uuid *members, uint32_t n)
{
    for (uint32_t i = 0; i < n && set->n < ARRAY_LEN(set->member); i++)
        if (!set_has(set, &members[i]))
            set->member[set->n++] = members[i];
}

void members_wanted(struct group_session *g, const struct uuid *identity)
{
    set_add(&g->wanted, identity, 1);
    g->links_are_stale = true;
}

/* Returns the members that need a link. If they are too many, the learners are left out. */
static struct member_set needed_members(const struct group_session *g)
{
    const struct proposer *p = g->proposer;
    struct member_set set = {0};
    if (p->has_membership)
        set_add(&set, p->committed.voter, p->committed.n_voters);
    if (p->has_uncommitted)
        set_add(&set, p->uncommitted.voter, p->uncommitted.n_voters);

    set_add(&set, g->hint.voter, g->hint.n_voters);
    if (!p->has_membership)
        set_add(&set, g->wanted.member, g->wanted.n);
    set_add(&set, g->membership.learner, g->membership.n_learners);
    return set;
}

/*
 * Returns true if a link that no membership needs should stay. A former member keeps its link until
 * it knows that it has left. It can then send front ends with an old hint to its successors. A
 * promise also keeps a link, because the log may come from there.
 */
static bool link_lingers(const struct group_session *g, uint32_t i)
{
    const struct proposer *p = g->proposer;
    const struct proposer_replica *r = &p->replica[i];
    if (p->state >= PROPOSER_PREPARING && p->state <= PROPOSER_STARTING)
        return r->has_promised;

    bool follows_log = r->stream == STREAM_OPEN && !r->needs_resync && !(g->unknown_at >> i & 1);
    return follows_log && r->beat_commit < p->committed.slot;
}

/* Tells the proposer of all links, and which of them lead to learners. */
static void tell_links(struct group_session *g)
{
    for (uint32_t i = 0; i < g->n_links; i++) {
        if (!members_has_link(g, i))
            continue;
        struct proposer_event ev = {
            .type = PROPOSER_ADD_LINK, .link = i, .identity = g->link[i].member};
        ev.learner = membership_has_learner(&g->membership, &ev.identity);
        session_step(g, ev);
    }
}

void members_update_links(struct group_session *g)
{
    struct member_set needed = needed_members(g);
    bool all_fit = true;
    for (uint32_t k = 0; k < needed.n; k++)
        all_fit &= make_link(g, &needed.member[k]);
    tell_links(g);

    /* If a needed member has found no free link, the links of former members go at once. */
    bool crowded = !all_fit && g->proposer->state == PROPOSER_SERVING;
    g->links_are_stale = false;
    for (uint32_t i = 0; i < g->n_links && !g->closing; i++)
        if (members_has_link(g, i) && !set_has(&needed, &g->link[i].member) &&
            (crowded || !link_lingers(g, i)))
            remove_link(g, i);
}

void members_begin(struct group_session *g)
{
    members_adopt(g, &g->hint);
    g->recoveries = g->hint.label.recoveries;
    g->wanted.n = 0;
    for (uint32_t k = 0; k < g->hint.n_voters; k++)
        make_link(g, &g->hint.voter[k]);
}
