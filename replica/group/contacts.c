/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The other members that a group knows. Each has its own peer, even if two share a disk.
 *
 * A member that was away for long may know only voters that have been replaced. It then asks the
 * disks of the address book for a later membership. The answer only tells it which members to ask.
 *
 * Invariants:
 * - A contact is never removed, so each outstanding request finds the contact of its peer.
 * - No member with another count of recoveries is asked, because it may have a different log.
 */
#include "replica/group/contacts.h"

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/group/group.h"

#define SEARCH_DISKS 16u /* The number of disks that one step of a search asks. */
#define SEARCH_STEP_NS (400 * NS_PER_MS)

/* A disk has room for two members of a group: a first and a second member (T20). Returns true if
 * the identities name the same disk, and are both first or both second members. */
static bool have_same_disk_and_rank(const struct uuid *a, const struct uuid *b)
{
    return uuid_same_disk(a, b) && member_is_second(a) == member_is_second(b);
}

static struct contact *find_by_disk_and_rank(const struct replica_group *g,
                                             const struct uuid *identity)
{
    contacts_for_each(c, g) {
        if (have_same_disk_and_rank(&c->member, identity))
            return c;
    }
    return NULL;
}

struct contact *contact_of(const struct replica_group *g, const struct peer *p)
{
    contacts_for_each(c, g) {
        if (c->first == p->first)
            return c;
    }
    return NULL;
}

/* Adds or updates the contact for a member that the committed membership `m` lists. */
static void add_member(struct replica_group *g, const struct membership *m,
                       const struct uuid *member)
{
    struct contacts *all = &g->contacts;
    struct contact *c = find_by_disk_and_rank(g, member);

    bool is_self = have_same_disk_and_rank(member, &g->acceptor.identity);
    bool is_up_to_date = c && c->recoveries == m->label.recoveries && c->slot >= m->slot;
    if (is_self || is_up_to_date)
        return;

    if (!c) {
        all->contact = must_realloc(all->contact, (all->n + 1) * sizeof *c);
        c = &all->contact[all->n++];
        enum dialer_use use = m->label.flags & LABEL_CATALOG ? DIALER_CONTROL : DIALER_DATA;
        *c = (struct contact){
            .first = peer_of_disk(&g->replica->peers, member, member_is_second(member), use)};
    }

    /* A new member on that disk inherits only the connection and the state of the running
     * resync. */
    if (!uuid_equal(&c->member, member))
        *c = (struct contact){.first = c->first, .member = *member, .source = c->source};

    assert(uuid_same_disk(&c->first->node.identity, member));
    c->slot = m->slot;
    c->recoveries = m->label.recoveries;
}

/* The membership must be committed. */
static void add_members(struct replica_group *g, const struct membership *m)
{
    for (unsigned i = 0; i < m->n_voters; i++)
        add_member(g, m, &m->voter[i]);
    for (unsigned i = 0; i < m->n_learners; i++)
        add_member(g, m, &m->learner[i]);
}

void contacts_update(struct replica_group *g)
{
    replica_follow_book(g->replica);
    add_members(g, &g->acceptor.committed);
}

bool contact_votes(const struct replica_group *g, const struct contact *c)
{
    return c->first->node.address[0] && membership_has_voter(&g->acceptor.committed, &c->member);
}

bool contact_note_stable(struct replica_group *g, const struct peer *p, uint64_t stable)
{
    struct contact *c = contact_of(g, p);
    if (replica_is_coded(g)) /* E4: each position has its own stable slot. */
        return false;

    c->omits_through = member_is_witness(&c->member) ? stable : 0;
    g->stable = max_u64(g->stable, stable);
    store_raise_stable(g->replica->store, g->id, g->stable);
    return c->omits_through > 0;
}

bool contact_lacks_blocks(const struct replica_group *g, const struct contact *c)
{
    struct store_resync_state st;
    store_resync_state(g->replica->store, g->id, &st);
    MARK_IF(c->omits_through > st.exact_through, "witness: it has freed blocks that a peer needs");
    return c->omits_through > st.exact_through;
}

bool contact_may_help(const struct replica_group *g, const struct contact *c)
{
    bool has_address = c->first->node.address[0] != 0;
    /* A member with another count of recoveries may have a different log. */
    if (!has_address || c->recoveries != g->acceptor.committed.label.recoveries ||
        divergence_excludes(g, &c->member))
        return false;

    return g->contacts.asks_all || contact_votes(g, c);
}

unsigned contacts_count_peers(struct replica_group *g)
{
    unsigned n = 0;
    contacts_update(g);
    contacts_for_each(c, g)
        n += contact_may_help(g, c);
    return n;
}

struct peer *contacts_peer(struct replica_group *g, unsigned i)
{
    contacts_for_each(c, g) {
        if (contact_may_help(g, c) && i-- == 0)
            return peer_at(c->first, g->id);
    }
    return NULL;
}

/* ---- the search for a later membership ---- */

static void ask_disk(struct replica_group *g, const struct uuid *disk)
{
    struct peer *p = peer_of_disk(&g->replica->peers, disk, false, DIALER_CONTROL);
    struct find_request find = {.group = group_of_key(g->id)};
    if (!peer_is_up(p))
        peer_want(p);
    else if (!peer_is_congested(p))
        dialer_send(&p->dialer, &(struct msg){.type = MSG_FIND, .target = *disk, .u.find = &find});
}

/* Each step is made twice, because the first may only open the connections. */
void contacts_search(struct replica_group *g)
{
    struct contacts *all = &g->contacts;
    uint64_t now = io_now(g->replica->reactor);
    uint32_t cursor = all->search_cursor, n = 0;
    struct node disk;

    if (now < all->search_at_ns)
        return;
    all->search_at_ns = now + SEARCH_STEP_NS;

    for (; n < SEARCH_DISKS && book_next(g->replica->book, ROLE_REPLICA, &cursor, &disk); n++)
        if (!uuid_same_disk(&disk.identity, &g->acceptor.identity))
            ask_disk(g, &disk.identity);

    /* After the repetition, continue with the next disks, or begin again after the last disk. */
    all->search_repeats = !all->search_repeats;
    if (!all->search_repeats)
        all->search_cursor = n == SEARCH_DISKS ? cursor : 0;
}

static void take_found(struct replica_group *g, const struct membership *found)
{
    if (!g || found->label.recoveries != g->acceptor.committed.label.recoveries)
        return;

    add_members(g, found);
    if (found->slot > g->contacts.found_slot) {
        g->contacts.found_slot = found->slot;
        g->contacts.n_found_voters = found->n_voters;
    }
}

void contacts_on_found(struct replica *r, const struct find_reply *reply)
{
    if (reply->n != 1)
        return;

    const struct found_group *found = &reply->found[0];
    take_found(replica_find_group(r, found->group), &found->membership);

    /* This disk may also have a second member of the group, under the sibling key (T20). */
    take_found(replica_find_group(r, member_sibling_key(found->group)), &found->membership);
}

bool contacts_are_quorum(const struct replica_group *g, unsigned n)
{
    if (membership_has_quorum(&g->acceptor.committed, n))
        return true;

    bool found_is_later = g->contacts.found_slot > g->acceptor.committed.slot;
    return found_is_later && membership_is_majority(g->contacts.n_found_voters, n);
}
