/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The volume's members: the latest known membership, and the links that follow from it
 * (docs/internals/resync.md#6-membership).
 *
 * Invariants:
 * - Link i of the volume is link i of the proposer. A link that is being removed is in `removing`
 *   until its connection is gone. The proposer does not know it during that time.
 * - A hint only adds links. The proposer learns its quorums from the members themselves.
 * - A session belongs to one count of recoveries. Its proposer sees no query reply and no promise
 *   with another count, because the slots of such logs are not comparable.
 */
#include "nbdserver/volume/volume_internal.h"

#include <stdio.h>

#include "base/util/mark.h"
#include "base/util/text.h"

/* ---- the latest membership ---- */

void members_adopt(struct volume *v, const struct membership *m)
{
    char cluster[37];
    uint64_t size_blocks = membership_size(m, v->membership.size_blocks);
    v->membership = *m;
    v->membership.size_blocks = size_blocks;

    TEXT_SET(v->name, m->label.name);
    v->export.read_only = m->label.flags & LABEL_READ_ONLY;
    v->export.sector_bytes = label_sector_bytes(&m->label);
    /* `qbd attach` recognizes the volume by this description. */
    snprintf(v->description, sizeof v->description, "qbd %s %s",
             uuid_format(book_cluster(v->options.book), cluster), v->name);
    v->membership_is_new = v->links_are_stale = true;
}

void members_follow_log(struct volume *v)
{
    const struct proposer *p = v->group[0].proposer;
    if (p->state != PROPOSER_SERVING ||
        (v->export.attached && p->committed.slot == v->membership.slot))
        return;
    struct membership m = p->committed;
    m.size_blocks = membership_size(&m, p->size_blocks);
    members_adopt(v, &m);
    if (!v->export.attached || !membership_is_later(&v->hint, &m))
        v->hint = m;
}

bool members_take_hint(struct volume *v, const struct membership *m)
{
    if (!membership_is_later(m, &v->hint) || !membership_is_valid(m))
        return false;
    v->hint = *m;
    v->links_are_stale = true;
    if (!v->export.attached)
        members_adopt(v, m);
    return true;
}

bool members_screen(struct volume *v, uint32_t link, const struct msg *m)
{
    const struct membership *told = NULL;
    if (m->type == MSG_QUERY_ACK)
        told = m->u.holder.membership;
    else if (m->type == MSG_PROMISE && m->u.promise.n_memberships > 0)
        told = &m->u.promise.memberships[0];
    if (!told)
        return true;
    members_take_hint(v, told);
    if (told->label.recoveries < v->recoveries) {
        MARK("volume: a member from before a recovery is ignored");
        v->unknown_at |= 1u << link;
    }
    return told->label.recoveries == v->recoveries;
}

/* ---- links ---- */

uint32_t volume_find_link(const struct volume *v, const struct uuid *identity)
{
    for (uint32_t i = 0; i < v->n_links; i++)
        if (volume_has_link(v, i) && uuid_equal(&v->link[i].member, identity))
            return i;
    return VOLUME_LINKS_MAX;
}

uint32_t members_voter_links(const struct volume *v)
{
    uint32_t mask = 0;
    for (uint32_t i = 0; i < v->n_links; i++)
        if (volume_has_link(v, i) && membership_has_voter(&v->membership, &v->link[i].member))
            mask |= 1u << i;
    return mask;
}

/* Starts a link to the member, unless it has one. Returns false if all links are in use. */
static bool make_link(struct volume *v, const struct uuid *member)
{
    if (volume_find_link(v, member) < VOLUME_LINKS_MAX)
        return true;
    uint32_t i = 0;
    while (i < v->n_links && v->link[i].in_use)
        i++;
    if (i == VOLUME_LINKS_MAX)
        return false;
    v->n_links += i == v->n_links;
    v->health.link[i] = (struct link_progress){0};
    read_forget_replica(&v->group[0], i);
    replica_link_init(&v->link[i], v->reactor, v->options.book, member, &volume_link_handler, v, i);
    v->link[i].volume = v->name;
    v->link[i].self.tls = v->options.tls;
    replica_link_start(&v->link[i], &v->proposer_id, v->frontend_name);
    return true;
}

static void remove_link(struct volume *v, uint32_t i)
{
    MARK("volume: the link to a former member is removed");
    v->removing |= 1u << i;
    volume_group_step(&v->group[0],
                      (struct proposer_event){.type = PROPOSER_REMOVE_LINK, .link = i});
    replica_link_stop(&v->link[i]);
    read_link_down(&v->group[0], i);
}

void volume_link_removed(struct volume *v, uint32_t i)
{
    v->removing &= ~(1u << i);
    v->unknown_at &= ~(1u << i);
    v->link[i].in_use = false;
    v->links_are_stale = true;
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

void members_wanted(struct volume *v, const struct uuid *identity)
{
    set_add(&v->wanted, identity, 1);
    v->links_are_stale = true;
}

/* Returns the members that need a link. If they are too many, the learners are left out. */
static struct member_set needed_members(const struct volume *v)
{
    const struct proposer *p = v->group[0].proposer;
    struct member_set set = {0};
    if (p->has_membership)
        set_add(&set, p->committed.voter, p->committed.n_voters);
    if (p->has_uncommitted)
        set_add(&set, p->uncommitted.voter, p->uncommitted.n_voters);
    set_add(&set, v->hint.voter, v->hint.n_voters);
    if (!p->has_membership)
        set_add(&set, v->wanted.member, v->wanted.n);
    set_add(&set, v->membership.learner, v->membership.n_learners);
    return set;
}

/*
 * A former member keeps its link until it knows that it has left. It can then send front ends with
 * an old hint to its successors. A promise also keeps a link, because the log may come from there.
 */
static bool link_lingers(const struct volume *v, uint32_t i)
{
    const struct proposer *p = v->group[0].proposer;
    const struct proposer_replica *r = &p->replica[i];
    if (p->state >= PROPOSER_PREPARING && p->state <= PROPOSER_STARTING)
        return r->has_promised;
    return r->stream == STREAM_OPEN && !r->needs_resync && !(v->unknown_at >> i & 1) &&
           r->beat_commit < p->committed.slot;
}

static void tell_links(struct volume *v)
{
    for (uint32_t i = 0; i < v->n_links; i++) {
        if (!volume_has_link(v, i))
            continue;
        struct proposer_event ev = {
            .type = PROPOSER_ADD_LINK, .link = i, .identity = v->link[i].member};
        ev.learner = membership_has_learner(&v->membership, &ev.identity);
        volume_group_step(&v->group[0], ev);
    }
}

void members_update_links(struct volume *v)
{
    struct member_set needed = needed_members(v);
    bool fit = true;
    for (uint32_t k = 0; k < needed.n; k++)
        fit &= make_link(v, &needed.member[k]);
    tell_links(v);
    bool crowded = !fit && v->group[0].proposer->state == PROPOSER_SERVING;
    v->links_are_stale = false;
    for (uint32_t i = 0; i < v->n_links && !v->closing; i++)
        if (volume_has_link(v, i) && !set_has(&needed, &v->link[i].member) &&
            (crowded || !link_lingers(v, i)))
            remove_link(v, i);
}

void members_begin(struct volume *v)
{
    members_adopt(v, &v->hint);
    v->recoveries = v->hint.label.recoveries;
    v->wanted.n = 0;
    for (uint32_t k = 0; k < v->hint.n_voters; k++)
        make_link(v, &v->hint.voter[k]);
}

/* ---- addresses ---- */

void members_follow_book(struct volume *v)
{
    struct node self;
    bool moved = false;
    if (book_find_name(v->options.book, v->frontend_name, &self)) {
        moved = v->own_address[0] && strcmp(v->own_address, self.address) != 0;
        TEXT_SET(v->own_address, self.address);
    }
    for (uint32_t i = 0; i < v->n_links && !v->closing; i++) {
        if (!volume_has_link(v, i))
            continue;
        /* A connection from the old address would only stay silent until its time limit. */
        if (moved)
            replica_link_reconnect(&v->link[i], "the address of this front end has changed");
        else
            replica_link_follow_book(&v->link[i]);
    }
}
