/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The rules across the groups of a volume (docs/internals/wide.md).
 *
 * The instant of a snapshot is the moment at which the lead group's entry is chosen. Every write in
 * the snapshot must have had its slot by then, and every other write is chosen later. No write in
 * the snapshot can then depend on a write outside of it, so the snapshot is one cut of the volume.
 */
#include "base/util/mark.h"
#include "tests/sim/checks/internal.h"

/* Returns NULL unless the group is a further group whose lead group the checkers know. */
static struct ck_group *lead_of(const struct ck_group *grp)
{
    uint64_t id = grp->model->membership.label.lead_group;
    struct ck_group *lead = id ? ck_find_volume(grp->checks, id) : NULL;
    return lead && !lead->forked && !grp->checks->models.stale ? lead : NULL;
}

/* ---- memory ---- */

/* Returns the bytes in flight, without those that each group may always have. */
static uint64_t shared_bytes_in_flight(const struct proposer *p)
{
    uint64_t bytes = 0, own = p->params.inflight_bytes / 64;
    for (uint64_t slot = p->chosen + 1; p->state == PROPOSER_SERVING && slot < p->next; slot++) {
        const struct entry *e = p->params.ring[slot & (p->params.ring_slots - 1)].entry;
        bytes += entry_payload_bytes(e);
        own = max_u64(own, entry_payload_bytes(e));
    }
    return bytes - min_u64(bytes, own);
}

static void check_in_flight(const struct ck_group *grp, const struct frontend *f)
{
    const struct layout *l = &grp->model->layout;
    uint64_t bytes = 0;
    for (uint32_t i = 0; i < l->n_groups; i++) {
        const struct proposer *p = peek_proposer(f, layout_group(l, i));
        bytes += p ? shared_bytes_in_flight(p) : 0;
        if (p && bytes > p->params.inflight_bytes)
            GROUP_FAIL(grp, "W21: %s has more than %llu bytes in flight", f->host, LLU(bytes));
    }
}

/* ---- holders ---- */

/* Returns the slot of the last session of the front end's proposer in the lead group, or 0. */
static uint64_t lead_session(const struct ck_group *lead, const struct frontend *f)
{
    const struct proposer *p = peek_proposer(f, lead->id);
    uint64_t slot = 0;
    for (uint32_t i = 0; p && i < lead->n_ballots; i++)
        if (lead->ballot[i]->session_chosen &&
            uuid_equal(&lead->ballot[i]->b.proposer, &p->params.id))
            slot = max_u64(slot, lead->ballot[i]->session_slot);
    return slot;
}

static bool is_replaced(const struct ck_group *lead, const struct frontend *f)
{
    const struct proposer *p = peek_proposer(f, lead->id);
    return p && !uuid_equal(&lead->serving.proposer, &p->params.id) && ck_leases_hold(lead);
}

void ck_wide_sent(struct ck_group *grp, const struct frontend *f, const struct wire_header *h,
                  const uint8_t *body)
{
    const struct ck_group *lead = f ? lead_of(grp) : NULL;
    const struct proposer *p = lead ? peek_proposer(f, grp->id) : NULL;
    struct ballot ballot = ck_ballot_of(h);
    if (!p || ballot.counter == 0 || !ballot_equal(&p->ballot, &ballot))
        return;
    struct ck_ballot *b = ck_ballot(grp, &ballot);
    if (h->type == MSG_OPEN)
        b->lead_session = lead_session(lead, f);
    b->has_read_since_token |= h->type == MSG_READ;
    if (h->type == MSG_ACCEPT && shared_bytes_in_flight(p) > 0)
        check_in_flight(lead, f);
    if (h->type == MSG_BLOCK_STATUS &&
        lead->model->membership.label.rewrite == LABEL_REWRITE_ROLLBACK &&
        grp->model->membership.label.change_number < grp->cut_change_number && ck_leases_hold(lead))
        GROUP_FAIL(grp, "W13: %s asks for changes before the group knows the rollback", f->host);
    bool renews = h->type == MSG_BEAT && ((const struct wire_beat *)body)->lease_ns > 0;
    if ((renews || h->type == MSG_READ) && is_replaced(lead, f))
        GROUP_FAIL(grp, "W6: %s %s, and another holder has the lead group", f->host,
                   renews ? "renews its lease" : "reads");
}

/* ---- entries of a further group ---- */

static void check_data(struct ck_group *grp, const struct model *lead, const struct ck_ballot *b,
                       const struct entry_format *f)
{
    const struct label *l = &lead->membership.label;
    bool is_early = f->slot < b->next_at_cut;
    bool is_in_snapshot = grp->model->membership.label.change_number < grp->cut_change_number;
    MARK_IF(is_in_snapshot, "checker: a further group chooses a write after the lead group's cut");
    if (is_in_snapshot && !is_early)
        GROUP_FAIL(
            grp,
            "not one cut: slot %llu was given to a write after the lead group's change number %llu",
            LLU(f->slot), LLU(grp->cut_change_number));
    if (l->rewrite == LABEL_REWRITE_ROLLBACK && l->rollback_state != ROLLBACK_COPYING && !is_early)
        GROUP_FAIL(grp, "slot %llu changes blocks during the check of a rollback", LLU(f->slot));
    if (b->next_at_takeover != 0 && f->slot >= b->next_at_takeover)
        GROUP_FAIL(grp, "W6: slot %llu was given to a write after a takeover", LLU(f->slot));
    if (f->slot < b->next_at_token && b->has_read_since_token)
        GROUP_FAIL(grp, "W7: the fenced write in slot %llu is chosen after a new client's read",
                   LLU(f->slot));
    /* The trim after a shrink opens the further group, which may choose a former holder's write
     * first. check_beyond() demands that the trim removes it. */
    uint64_t untrimmed = label_untrimmed_end(l);
    if (model_volume_block(grp->model, f->block + f->nblocks - 1) >=
        max_u64(lead->membership.size_blocks, untrimmed))
        GROUP_FAIL(grp, "size: slot %llu lies beyond the end of the volume", LLU(f->slot));
}

static void check_followed(struct ck_group *grp, struct model *lead)
{
    const struct model *m = grp->model;
    if (m->membership.label.change_number > lead->membership.label.change_number)
        GROUP_FAIL(grp, "W8: slot %llu has a change number that the lead group lacks",
                   LLU(m->chosen));
    for (const struct model_snapshot *s = m->snapshot; s < m->snapshot + m->n_snapshots; s++) {
        const struct model_snapshot *decided = model_find_id(lead, &s->id);
        if (!decided || (!model_has_data(s, m->chosen) && model_has_data(decided, lead->chosen)))
            GROUP_FAIL(grp, "W8: it takes or deletes snapshot %s before the lead group", s->name);
        else if (s->slot == m->chosen && decided->settled_at)
            GROUP_FAIL(grp, "not one cut: it takes the settled snapshot %s", s->name);
    }
}

static void on_further_entry(struct ck_group *grp, struct model *lead, const struct ck_ballot *b,
                             const struct entry_format *f)
{
    bool is_late = b->lead_session != 0 && b->lead_session < grp->lead_session;
    MARK_IF(is_late, "checker: a former holder starts a session in a further group");
    if (is_late && f->kind != ENTRY_SESSION)
        GROUP_FAIL(grp, "W4: slot %llu is from a former holder, and follows a later one's session",
                   LLU(f->slot));
    grp->lead_session = max_u64(grp->lead_session, b->lead_session);
    if (f->kind == ENTRY_MEMBER)
        check_followed(grp, lead);
    else if (f->nblocks > 0)
        check_data(grp, lead, b, f);
}

/* ---- entries of a lead group ---- */

/* An entry may wait for its connection, so only the proposer knows that it has a slot. */
static void note_cut(struct ck_group *grp, uint64_t change_number)
{
    grp->cut_change_number = change_number;
    for (uint32_t i = 0; i < grp->n_ballots; i++) {
        struct ck_ballot *b = grp->ballot[i];
        b->next_at_cut = b->first + b->n_sent;
    }
    for (unsigned i = 0; i < grp->cluster->n_frontends; i++) {
        const struct proposer *p = peek_proposer(&grp->cluster->frontend[i], grp->id);
        if (p && p->state == PROPOSER_SERVING)
            ck_ballot(grp, &p->ballot)->next_at_cut = p->next;
    }
}

static void note_token(struct ck_group *grp, const struct ck_group *lead)
{
    for (unsigned i = 0; i < grp->cluster->n_frontends; i++) {
        const struct frontend *f = &grp->cluster->frontend[i];
        const struct proposer *p = peek_proposer(f, grp->id);
        if (!p || p->state != PROPOSER_SERVING ||
            !ballot_equal(&peek_proposer(f, lead->id)->ballot, &lead->model->chosen_e))
            continue;
        struct ck_ballot *b = ck_ballot(grp, &p->ballot);
        b->next_at_token = p->next;
        b->has_read_since_token = false;
    }
}

static void note_takeover(const struct ck_group *lead, const struct frontend *f)
{
    const struct proposer *holder = peek_proposer(f, lead->id);
    const struct layout *l = &lead->model->layout;
    if (!holder || uuid_equal(&holder->params.id, &lead->model->chosen_e.proposer) ||
        f->stopped_clock_ns || !ck_leases_hold(lead))
        return;
    for (uint32_t i = 1; i < l->n_groups; i++) {
        struct ck_group *grp = ck_find_volume(lead->checks, layout_group(l, i));
        const struct proposer *p = grp ? peek_proposer(f, grp->id) : NULL;
        if (p && p->state == PROPOSER_SERVING)
            ck_ballot(grp, &p->ballot)->next_at_takeover = p->next;
    }
}

static void check_settled(struct ck_group *grp, const struct model *lead)
{
    struct model *m = grp->model;
    for (unsigned i = 0; i < lead->n_snapshots; i++) {
        const struct model_snapshot *s = &lead->snapshot[i], *own = model_find_id(m, &s->id);
        bool is_wanted = model_has_data(s, lead->chosen);
        if (own ? model_has_data(own, m->chosen) != is_wanted : is_wanted && m->index < s->n_groups)
            GROUP_FAIL(grp, "W11: the volume is settled, and this group %s snapshot %s",
                       is_wanted ? "lacks" : "keeps", s->name);
    }
}

/* The further groups may have changed in any phase of a rollback but its first check. */
static void check_outcome(const struct ck_group *lead, const struct label *a, const struct label *b)
{
    if (a->rewrite == LABEL_REWRITE_ROLLBACK && a->rollback_state != ROLLBACK_CHECKING &&
        (b->rollback_state == ROLLBACK_CHECKING || b->rollback_state >= ROLLBACK_CANCELED))
        GROUP_FAIL(lead, "a rollback has begun to copy, and slot %llu denies that",
                   LLU(lead->chosen_through));
}

static void on_lead_change(const struct ck_group *lead)
{
    const struct model *m = lead->model;
    const struct label *a = &lead->members[lead->n_members - 2].m.label, *b = &m->membership.label;
    bool cuts = (m->n_snapshots > 0 && m->snapshot[m->n_snapshots - 1].slot == m->chosen) ||
                (b->rewrite == LABEL_REWRITE_ROLLBACK && a->token != b->token);
    check_outcome(lead, a, b);
    for (uint32_t i = 1; i < m->layout.n_groups; i++) {
        struct ck_group *grp = ck_find_volume(lead->checks, layout_group(&m->layout, i));
        if (!grp || grp->forked)
            continue;
        if (cuts)
            note_cut(grp, b->change_number);
        if (a->token != b->token &&
            a->rewrite == LABEL_REWRITE_NONE) /* A rewrite's writes are not fenced. */
            note_token(grp, lead);
        if (b->unsettled_from == 0)
            check_settled(grp, m);
    }
}

void ck_wide_chosen(struct ck_group *grp, const struct ck_ballot *b, const struct entry_format *f)
{
    struct ck_group *lead = lead_of(grp);
    if (lead)
        on_further_entry(grp, lead->model, b, f);
    if (grp->model->index > 0 || grp->model->layout.n_groups == 1 || grp->checks->models.stale)
        return;
    if (f->kind == ENTRY_MEMBER)
        on_lead_change(grp);
    for (unsigned i = 0; f->kind == ENTRY_SESSION && i < grp->cluster->n_frontends; i++)
        note_takeover(grp, &grp->cluster->frontend[i]);
}
