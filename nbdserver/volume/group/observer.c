/* SPDX-License-Identifier: Apache-2.0 */
/* See observer.h. */
#include "nbdserver/volume/group/observer.h"

#include "base/proto/stamp.h"
#include "base/util/mark.h"
#include "nbdserver/volume/group/session.h"

/* Returns NULL unless the member has a link that has been up. */
static struct observed_member *find(struct group_session *g, const struct uuid *member)
{
    for (uint32_t i = 0; i < g->n_links && !uuid_is_zero(member); i++)
        if (uuid_equal(&g->observer.link[i].member, member) &&
            uuid_equal(&g->link[i].member, member))
            return &g->observer.link[i];
    return NULL;
}

/* Returns true if the stamp i that `source` has saved is this member's, and is not checked yet. */
static bool awaits_check(const struct observed_member *source, unsigned i,
                         const struct uuid *member)
{
    return (source->unpassed >> i & 1) && uuid_equal(&source->saved.peer[i].member, member);
}

static bool is_unchecked(const struct group_session *g, const struct uuid *member)
{
    for (uint32_t k = 0; k < g->n_links; k++)
        for (unsigned i = 0; i < MEMBERS_MAX; i++)
            if (awaits_check(&g->observer.link[k], i, member))
                return true;
    return false;
}

/* Tells the proposer whose promises do not count yet, because their stamps await a check. */
static void tell_proposer(struct group_session *g)
{
    uint32_t unchecked = 0;
    for (uint32_t i = 0; i < g->n_links; i++)
        unchecked |= (uint32_t)is_unchecked(g, &g->link[i].member) << i;
    session_step(g, (struct proposer_event){.type = PROPOSER_UNCHECKED, .links = unchecked});
}

static void send_check(struct group_session *g, const struct observed_member *observed,
                       const struct stamp *stamp)
{
    struct msg m = {
        .type = MSG_CHECK, .group = g->id, .target = observed->member, .u.check = {*stamp}};
    replica_link_send(&g->link[observed - g->observer.link], &m);
}

void observer_link_up(struct group_session *g, uint32_t link)
{
    struct observed_member *observed = &g->observer.link[link];
    if (!uuid_equal(&observed->member, &g->link[link].member))
        *observed = (struct observed_member){.member = g->link[link].member};
    observed->greeted = false;
    observed->told = 0;

    /* Check the holder's own stamp of the member, and then those that other members have saved. */
    send_check(g, observed, &observed->newest);
    for (uint32_t k = 0; k < g->n_links; k++)
        for (unsigned i = 0; i < MEMBERS_MAX; i++)
            if (awaits_check(&g->observer.link[k], i, &observed->member))
                send_check(g, observed, &g->observer.link[k].saved.peer[i].stamp);
}

/* ---- what the members send ---- */

/* A member has sent the stamps that it keeps of the other members. Each new stamp must be checked
 * by its owner, unless the holder already has a stamp that covers it. */
static void on_saved(struct group_session *g, struct observed_member *source,
                     const struct peer_stamps *saved)
{
    for (unsigned i = 0; i < MEMBERS_MAX; i++) {
        const struct peer_stamp *p = &saved->peer[i];
        if (memcmp(p, &source->saved.peer[i], sizeof *p) == 0)
            continue;

        const struct observed_member *observed = find(g, &p->member);
        source->saved.peer[i] = *p;
        source->unpassed &= ~(1u << i);
        if (stamp_is_none(&p->stamp) || (observed && stamp_covers(&observed->newest, &p->stamp)))
            continue;

        MARK("stamps: another member's stamp needs a check");
        source->unpassed |= 1u << i;
        if (observed)
            send_check(g, observed, &p->stamp);
    }

    tell_proposer(g);
}

/* A member has passed a check. That also settles each saved stamp which the passed one covers. */
static void on_passed(struct group_session *g, struct observed_member *observed,
                      const struct stamp *passed)
{
    observed->greeted = true;
    for (uint32_t k = 0; k < g->n_links; k++) {
        struct observed_member *source = &g->observer.link[k];
        for (unsigned i = 0; i < MEMBERS_MAX; i++)
            if (awaits_check(source, i, &observed->member) &&
                stamp_covers(passed, &source->saved.peer[i].stamp))
                source->unpassed &= ~(1u << i);
    }
    tell_proposer(g);
}

bool observer_on_msg(struct group_session *g, uint32_t link, const struct msg *m)
{
    struct observed_member *observed = &g->observer.link[link];
    /* Several replies carry the member's stamp. The proposer needs these replies too, except for
     * STAMPS and CHECKED. */
    switch (m->type) {
    case MSG_STAMPS:
        on_saved(g, observed, m->u.stamps);
        return true;
    case MSG_CHECKED:
        observed->newest = m->u.checked.stamp;
        g->observer.news++;
        on_passed(g, observed, &m->u.checked.passed);
        return true;
    case MSG_PROMISE:
        observed->newest = m->u.promise.stamp;
        g->observer.news++;
        return false;
    case MSG_ACCEPTED:
        observed->newest = m->u.accepted.stamp;
        g->observer.news++;
        return false;
    case MSG_BEAT_ACK:
        observed->newest = m->u.beat_ack.stamp;
        /* The stamp of a shard also advances for other groups, which is no news for this one. */
        g->observer.news += observed->last != m->u.beat_ack.last;
        observed->last = m->u.beat_ack.last;
        return false;
    default:
        return false;
    }
}

/* ---- passing stamps on ---- */

void observer_before_send(struct group_session *g, uint32_t link, const struct msg *m)
{
    struct observed_member *to = &g->observer.link[link];

    /* The stamps of the other voters travel before one of these messages, if there is news. */
    bool is_occasion = m->type == MSG_OPEN || m->type == MSG_BEAT || m->type == MSG_RELEASE;
    if (!is_occasion || !to->greeted || to->told == g->observer.news)
        return;

    const struct membership *committed = &g->proposer->committed;
    struct peer_stamps stamps = {0};
    unsigned n = 0;
    for (unsigned i = 0; i < committed->n_voters; i++) {
        const struct observed_member *observed = find(g, &committed->voter[i]);
        /* A stamp replaces an older one only after its member has passed the older one. */
        if (observed && observed != to && !stamp_is_none(&observed->newest) &&
            !is_unchecked(g, &observed->member))
            stamps.peer[n++] = (struct peer_stamp){observed->member, observed->newest};
    }

    to->told = g->observer.news;
    if (n > 0)
        replica_link_send(&g->link[link], &(struct msg){.type = MSG_STAMPS,
                                                        .group = g->id,
                                                        .target = to->member,
                                                        .ballot = m->ballot,
                                                        .u.stamps = &stamps});
}

void observer_save(struct group_session *g, struct peer_stamps *ret)
{
    *ret = (struct peer_stamps){0};
    for (unsigned i = 0; i < g->hint.n_voters; i++) {
        const struct observed_member *observed = find(g, &g->hint.voter[i]);
        if (observed)
            ret->peer[i] = (struct peer_stamp){observed->member, observed->newest};
    }
}

void observer_restore(struct group_session *g, const struct peer_stamps *stamps)
{
    for (const struct peer_stamp *p = stamps->peer; p < stamps->peer + MEMBERS_MAX; p++) {
        uint32_t link = members_find_link(g, &p->member);
        if (link < SESSION_LINKS_MAX)
            g->observer.link[link] =
                (struct observed_member){.member = p->member, .newest = p->stamp};
    }
}
