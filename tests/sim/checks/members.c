/* SPDX-License-Identifier: Apache-2.0 */
/* Counts quorums from the observed messages and the chosen memberships, independently of the
 * proposers. A proposer whose log has an unchosen membership needs a majority of both the old
 * and the new voters (protocol.md "Quorum Q"). */
#include <stdlib.h>

#include "base/util/crc32c.h"
#include "consensus/paxos.h"
#include "tests/sim/checks/internal.h"

const struct membership *ck_members(const struct ck_group *grp)
{
    return &grp->members[grp->n_members - 1].m;
}

const struct membership *ck_members_open(const struct ck_group *grp, const struct ck_ballot *b)
{
    return b->member_slot > grp->chosen_through ? &b->member : NULL;
}

static bool is_majority(const struct ck_group *grp, const struct membership *m, uint64_t mask)
{
    unsigned n = 0;
    for (unsigned i = 0; i < grp->n_views; i++)
        n += (mask >> i & 1) && membership_has_voter(m, &grp->view[i]->identity);
    return n >= membership_quorum_size(m->n_voters);
}

/* Returns the newest membership chosen under this ballot or a lower one. The proposer need not know
 * the choices of higher ballots. */
static const struct ck_members *members_as_of(const struct ck_group *grp, const struct ballot *b,
                                              bool below)
{
    unsigned k = grp->n_members - 1;
    while (k > 0 && ballot_compare(&grp->ballot[grp->members[k].ballot]->b, b) > (below ? -1 : 0))
        k--;
    return &grp->members[k];
}

bool ck_is_quorum(const struct ck_group *grp, const struct ck_ballot *b, uint64_t mask)
{
    const struct membership *open = ck_members_open(grp, b);
    return is_majority(grp, &members_as_of(grp, &b->b, false)->m, mask) &&
           (!open || is_majority(grp, open, mask));
}

/* The highest that a majority of m's voters acknowledged. */
static uint64_t majority_acked(const struct ck_group *grp, const struct membership *m,
                               const struct ck_ballot *b)
{
    uint64_t sorted[MEMBERS_MAX + 1] = {0}; /* In descending order. */
    unsigned n = 0;
    for (unsigned i = 0; i < grp->n_views; i++) {
        if (!membership_has_voter(m, &grp->view[i]->identity))
            continue;
        unsigned k = n++;
        assert(n <= MEMBERS_MAX);
        for (; k > 0 && sorted[k - 1] < b->acked[i]; k--)
            sorted[k] = sorted[k - 1];
        sorted[k] = b->acked[i];
    }
    return sorted[membership_quorum_size(m->n_voters) - 1];
}

uint64_t ck_quorum_acked(const struct ck_group *grp, const struct ck_ballot *b)
{
    const struct membership *open = ck_members_open(grp, b);
    uint64_t n = majority_acked(grp, ck_members(grp), b),
             both = open ? majority_acked(grp, open, b) : n;
    return both < n ? both : n;
}

static void take_membership(const struct ck_entry *e, struct membership *ret)
{
    memcpy(ret, e->data + sizeof e->f, sizeof *ret);
    ret->slot = e->f.slot;
}

void ck_member_sent(struct ck_ballot *b, const struct ck_entry *e)
{
    if (e->f.slot <= b->member_slot)
        return;
    b->member_slot = e->f.slot;
    take_membership(e, &b->member);
}

/* P9: the pipeline is drained, no other change is open, and a majority of the new voters durably
 * holds all earlier entries. A new voter is complete (known mistake 7). */
void ck_member_proposed(struct ck_group *grp, const char *host, const struct ck_entry *e)
{
    struct membership m;
    unsigned hold = 0;
    take_membership(e, &m);
    if (grp == grp->checks->first && grp->cluster->on_voters_proposed && m.n_learners == 0)
        grp->cluster->on_voters_proposed(grp->cluster->user, host);
    /* The proposer was replaced, and does not know it yet. */
    if (e->f.slot <= grp->chosen_through && ballot_compare(&grp->serving, &e->e) > 0)
        return;
    if (e->f.slot != grp->chosen_through + 1) {
        GROUP_FAIL(grp, "membership: %s proposes new voters in slot %llu, and %llu are chosen",
                   host, LLU(e->f.slot), LLU(grp->chosen_through));
        return;
    }
    /* A resize is an ordinary entry, so a voter may just have been lost. */
    if (membership_same_voters(&m, ck_members(grp)))
        return;
    for (unsigned i = 0; i < grp->n_views; i++) {
        struct ck_view *v = grp->view[i];
        if (!membership_has_voter(&m, &v->identity))
            continue;
        if (ck_is_gone(v)) { /* The proposer cannot know of a loss after the acknowledgement. */
            hold += ck_ballot(grp, &e->e)->acked[i] + 1 >= e->f.slot;
            continue;
        }
        ck_advance(v->disk);
        bool incomplete = ck_is_incomplete(v);
        hold += v->disk->damaged || (!incomplete && v->last + 1 >= e->f.slot);
        if (incomplete && !v->disk->damaged && !membership_has_voter(ck_members(grp), &v->identity))
            GROUP_FAIL(
                grp,
                "membership: %s proposes in slot %llu that %s votes, and what is durable there "
                "says that it is not complete",
                host, LLU(e->f.slot), v->node->host);
    }
    if (hold < membership_quorum_size(m.n_voters))
        GROUP_FAIL(
            grp,
            "membership: %s proposes new voters in slot %llu, and only %u of %u durably hold "
            "everything below",
            host, LLU(e->f.slot), hold, m.n_voters);
}

static uint64_t size_blocks(const struct ck_group *grp, const struct membership *m)
{
    return membership_size(m, grp->members[0].m.size_blocks);
}

void ck_range_chosen(struct ck_group *grp, const struct entry_format *f)
{
    uint64_t size = size_blocks(grp, ck_members(grp));
    if (f->kind == ENTRY_TRIM)
        size = max_u64(size, label_untrimmed_end(&ck_members(grp)->label));
    if (f->block + f->nblocks > size)
        GROUP_FAIL(grp, "size: slot %llu is of blocks %llu+%u, and there are %llu", LLU(f->slot),
                   LLU(f->block), f->nblocks, LLU(size));
}

/* S4: data lies beyond the end only where the label says so, and a growth exposes none of it. */
static void check_beyond(struct ck_group *grp, uint64_t slot)
{
    const struct models *all = grp->model->all;
    const struct membership *is = ck_members(grp), *was = &grp->members[grp->n_members - 2].m;
    uint64_t size = size_blocks(grp, is) > size_blocks(grp, was)
                        ? size_blocks(grp, was)
                        : max_u64(size_blocks(grp, is), label_untrimmed_end(&is->label));
    if (all->stale || grp->model->index > 0)
        return;
    for (uint64_t b = max_u64(size, all->first_block); b < all->end_block; b++) {
        const struct model_version *v = model_version_by(grp->model, b, all->tick);
        if (v && v->crc != CRC32C_ZERO_BLOCK) {
            GROUP_FAIL(grp,
                       "size: the volume ends before block %llu from slot %llu on, and something "
                       "stands there",
                       LLU(b), LLU(slot));
            return;
        }
    }
}

void ck_member_chosen(struct ck_group *grp, uint64_t slot, const uint8_t *data, uint32_t bytes,
                      uint32_t ballot)
{
    struct ck_entry e;
    if (!ck_entry_parse(data, bytes, &e)) {
        GROUP_FAIL(grp, "the membership in slot %llu cannot be taken in", LLU(slot));
        return;
    }
    grp->members =
        store_reserve(grp->members, &grp->cap_members, grp->n_members + 1, sizeof *grp->members);
    struct ck_members *m = &grp->members[grp->n_members++];
    take_membership(&e, &m->m);
    m->ballot = ballot;
    if (m->m.n_voters == 0 || m->m.n_voters > MEMBERS_MAX)
        GROUP_FAIL(grp, "the membership in slot %llu has %u voters", LLU(slot), m->m.n_voters);
    for (unsigned i = 0; i < m->m.n_voters && i < MEMBERS_MAX; i++)
        if (!membership_lists(&m[-1].m, &m->m.voter[i]))
            GROUP_FAIL(grp, "membership: slot %llu adds a voter that was no listed learner",
                       LLU(slot));
    if (grp == grp->checks->first)
        grp->cluster->members = m->m;
    ck_check_roles(grp);
    ck_check_positions(grp);
    check_beyond(grp, slot);
}

/* P2: a majority has promised, both of the newest membership that a lower ballot has chosen and of
 * a later one in the proposer's log. The proposer need not know the choices of higher ballots. */
void ck_session_proposed(struct ck_group *grp, const char *host, const struct ck_ballot *b)
{
    const struct membership *m = &members_as_of(grp, &b->b, true)->m;
    if (!is_majority(grp, m, b->promised))
        GROUP_FAIL(
            grp,
            "membership: %s begins a session of ballot %llu without promises of a majority of "
            "the voters of slot %llu",
            host, LLU(b->b.counter), LLU(m->slot));
    const struct membership *open = ck_members_open(grp, b);
    if (open && !is_majority(grp, open, b->promised))
        GROUP_FAIL(
            grp,
            "membership: %s begins a session of ballot %llu without promises of a majority of "
            "the voters that its log proposes in slot %llu",
            host, LLU(b->b.counter), LLU(open->slot));
}

void ck_members_kept(struct ck_view *v, const struct group_page *g)
{
    const struct ck_group *grp = v->group;
    unsigned k = grp->n_members - 1;
    while (k > 0 && grp->members[k].m.slot > g->applied.slot)
        k--;
    const struct membership stored = membership_from_head(&g->committed);
    const struct membership *want = &grp->members[k].m, *is = &stored;
    if (k == 0 && is->slot == 0 && v->founded)
        want = v->founded;
    bool same = is->slot != want->slot ||
                (is->n_voters == want->n_voters && size_blocks(grp, is) == size_blocks(grp, want));
    for (unsigned i = 0; i < want->n_voters && same && is->slot == want->slot; i++)
        same = membership_has_voter(is, &want->voter[i]);
    if (is->slot < want->slot || !same)
        GROUP_FAIL(v->group,
                   "%s: a checkpoint holds slots through %llu, and the voters of slot %llu, where "
                   "those of slot %llu were chosen",
                   v->node->host, LLU(g->applied.slot), LLU(is->slot), LLU(want->slot));
}
