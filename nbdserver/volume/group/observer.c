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

static void tell_proposer(struct group_session *g)
{
    uint32_t unchecked = 0;
    for (uint32_t i = 0; i < g->n_links; i++)
        unchecked |= (uint32_t)is_unchecked(g, &g->link[i].member) << i;
    session_step(g, (struct proposer_event){.type = PROPOSER_UNCHECKED, .links = unchecked});
}

static void send_check(struct group_session *g, const struct observed_member *o,
                       const struct stamp *stamp)
{
    struct msg m = {.type = MSG_CHECK, .group = g->id, .target = o->member, .u.check = {*stamp}};
    replica_link_send(&g->link[o - g->observer.link], &m);
}

void observer_link_up(struct group_session *g, uint32_t link)
{
    struct observed_member *o = &g->observer.link[link];
    if (!uuid_equal(&o->member, &g->link[link].member))
        *o = (struct observed_member){.member = g->link[link].member};
    o->greeted = false;
    o->told = 0;
    send_check(g, o, &o->newest);
    for (uint32_t k = 0; k < g->n_links; k++)
        for (unsigned i = 0; i < MEMBERS_MAX; i++)
            if (awaits_check(&g->observer.link[k], i, &o->member))
                send_check(g, o, &g->observer.link[k].saved.peer[i].stamp);
}

/* ---- what the members send ---- */

static void on_saved(struct group_session *g, struct observed_member *source,
                     const struct peer_stamps *saved)
{
    for (unsigned i = 0; i < MEMBERS_MAX; i++) {
        const struct peer_stamp *p = &saved->peer[i];
        if (memcmp(p, &source->saved.peer[i], sizeof *p) == 0)
            continue;
        const struct observed_member *o = find(g, &p->member);
        source->saved.peer[i] = *p;
        source->unpassed &= ~(1u << i);
        if (stamp_is_none(&p->stamp) || (o && stamp_covers(&o->newest, &p->stamp)))
            continue;
        MARK("stamps: another member's stamp needs a check");
        source->unpassed |= 1u << i;
        if (o)
            send_check(g, o, &p->stamp);
    }
    tell_proposer(g);
}

static void on_passed(struct group_session *g, struct observed_member *o,
                      const struct stamp *passed)
{
    o->greeted = true;
    for (uint32_t k = 0; k < g->n_links; k++) {
        struct observed_member *source = &g->observer.link[k];
        for (unsigned i = 0; i < MEMBERS_MAX; i++)
            if (awaits_check(source, i, &o->member) &&
                stamp_covers(passed, &source->saved.peer[i].stamp))
                source->unpassed &= ~(1u << i);
    }
    tell_proposer(g);
}

bool observer_on_msg(struct group_session *g, uint32_t link, const struct msg *m)
{
    struct observed_member *o = &g->observer.link[link];
    switch (m->type) {
    case MSG_STAMPS:
        on_saved(g, o, m->u.stamps);
        return true;
    case MSG_CHECKED:
        o->newest = m->u.checked.stamp;
        g->observer.news++;
        on_passed(g, o, &m->u.checked.passed);
        return true;
    case MSG_PROMISE:
        o->newest = m->u.promise.stamp;
        g->observer.news++;
        return false;
    case MSG_ACCEPTED:
        o->newest = m->u.accepted.stamp;
        g->observer.news++;
        return false;
    case MSG_BEAT_ACK:
        o->newest = m->u.beat_ack.stamp;
        g->observer.news += o->last != m->u.beat_ack.last;
        o->last = m->u.beat_ack.last;
        return false;
    default:
        return false;
    }
}

/* ---- passing stamps on ---- */

void observer_before_send(struct group_session *g, uint32_t link, const struct msg *m)
{
    struct observed_member *to = &g->observer.link[link];
    bool is_occasion = m->type == MSG_OPEN || m->type == MSG_BEAT || m->type == MSG_RELEASE;
    if (!is_occasion || !to->greeted || to->told == g->observer.news)
        return;
    const struct membership *committed = &g->proposer->committed;
    struct peer_stamps stamps = {0};
    unsigned n = 0;
    for (unsigned i = 0; i < committed->n_voters; i++) {
        const struct observed_member *o = find(g, &committed->voter[i]);
        if (o && o != to && !stamp_is_none(&o->newest) && !is_unchecked(g, &o->member))
            stamps.peer[n++] = (struct peer_stamp){o->member, o->newest};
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
        const struct observed_member *o = find(g, &g->hint.voter[i]);
        if (o)
            ret->peer[i] = (struct peer_stamp){o->member, o->newest};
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
