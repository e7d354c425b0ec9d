/* SPDX-License-Identifier: Apache-2.0 */
/* Checks the messages of proposers. An announced slot must be chosen, a proposed entry must have
 * credit, and a read must have a lease. */
#include <stdio.h>

#include "tests/sim/checks/internal.h"

/* A front end announces only slots that are known to be chosen (P5). */
static void announced_is_chosen(struct ck_group *grp, const char *host, uint64_t slot,
                                const char *what)
{
    if (slot > grp->chosen_through)
        GROUP_FAIL(grp,
                   "agreement: %s announces in %s that slot %llu is committed, and %llu are chosen",
                   host, what, LLU(slot), LLU(grp->chosen_through));
}

/* The blocks that a write may need: its own, and the pages of the map for each chunk. */
static uint64_t charge_of(const struct entry_format *f)
{
    if (f->kind != ENTRY_WRITE || f->nblocks == 0)
        return 0;
    uint64_t chunks = (f->block + f->nblocks - 1) / CHUNK_BLOCKS - f->block / CHUNK_BLOCKS + 1;
    return f->nblocks + CHARGE_MAP_PAGES * (f->flags & ENTRY_CODED ? 2 : chunks);
}

/* Returns the charge of the entry that ballot b has sent for this slot. */
static uint64_t charge_sent(struct ck_group *grp, const struct ck_ballot *b, uint64_t slot)
{
    uint64_t hash = ck_sent(b, slot);
    const struct ck_name *n = hash ? ck_slot(grp, slot)->names : NULL;
    while (n && n->hash != hash)
        n = n->next;
    struct entry_format f;
    if (!n)
        return 0;
    memcpy(&f, n->data, sizeof f);
    return charge_of(&f);
}

static const struct frontend *frontend_at(const struct ck_group *grp, const char *host)
{
    for (unsigned i = 0; i < grp->cluster->n_frontends; i++)
        if (strcmp(grp->cluster->frontend[i].host, host) == 0)
            return &grp->cluster->frontend[i];
    return NULL;
}

static const struct proposer *proposer_at(const struct ck_group *grp, const char *host)
{
    const struct frontend *f = frontend_at(grp, host);
    return f ? peek_proposer(f, grp->id) : NULL;
}

/* P10: a slot is assigned only within the credits of a quorum. Unacknowledged entries count against
 * those credits. The check uses the front end's knowledge when it first sends the entry. The
 * catalog's blocks are reserved, so only its slots need credit. */
static void within_credits(struct ck_group *grp, const char *host, const struct ballot *ballot,
                           const struct ck_entry *e)
{
    const struct proposer *p = proposer_at(grp, host);
    if (!p || p->state != PROPOSER_SERVING || !ballot_equal(&p->ballot, ballot) ||
        p->next != e->f.slot + 1)
        return;
    if (!peek_is_assigning_slot(frontend_at(grp, host), grp->id, e->f.slot))
        return; /* The entry has waited for the socket, and the credits have changed. */
    const struct ck_ballot *b = ck_ballot(grp, ballot);
    if (e->f.slot < b->next_at_open)
        return;        /* The first transmission was lost with a connection. */
    uint64_t have = 0; /* One bit for each disk. */
    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        const struct proposer_replica *r = &p->replica[i];
        uint64_t need = p->committed.label.flags & LABEL_CATALOG ? 0 : charge_of(&e->f);
        for (uint64_t s = (r->acked > p->floor ? r->acked : p->floor) + 1;
             need > 0 && s < e->f.slot; s++)
            need += charge_sent(grp, b, s);
        /* A witness has no reserve for overwrites (T9). */
        bool has_reserve = !member_is_witness(&p->params.identity[i]);
        uint64_t limit = has_reserve && e->f.flags & ENTRY_FROM_RESERVE ? PROPOSER_RESERVE_BLOCKS
                                                                        : r->credits.blocks;
        bool fits = r->stream == STREAM_OPEN && !r->needs_resync && limit >= need &&
                    r->credits.slot_limit >= e->f.slot;
        for (unsigned k = 0; k < grp->n_views && fits; k++)
            have |= (uint64_t)uuid_equal(&grp->view[k]->identity, &p->params.identity[i]) << k;
    }
    if (!ck_is_quorum(grp, b, have))
        GROUP_FAIL(
            grp,
            "space: %s assigns slot %llu under ballot %llu, and no quorum has given credit for it",
            host, LLU(e->f.slot), LLU(ballot->counter));
}

static void on_open(struct ck_group *grp, const char *host, uint32_t conn,
                    const struct wire_header *h, const uint8_t *body)
{
    struct ballot b = ck_ballot_of(h);
    const struct proposer *p = proposer_at(grp, host);
    if (h->body_len < sizeof(struct wire_open))
        return;
    struct log_pos at = ((const struct wire_open *)body)->at;
    *ck_open_of(grp, conn ^ 1) =
        (struct ck_open){.conn = conn ^ 1, .b = b, .at = at, .sent_at = grp->checks->n_messages};
    if (p && ballot_equal(&p->ballot, &b))
        ck_ballot(grp, &b)->next_at_open = p->next;
}

/* Both bodies begin with the commit. */
bool ck_parse_proposal(const struct wire_header *h, const uint8_t *body, struct ck_entry *ret)
{
    size_t at = h->type == MSG_CHAINED ? sizeof(struct wire_chained) : sizeof(struct wire_accept);
    return (h->type == MSG_ACCEPT || h->type == MSG_CHAINED) && h->body_len >= at &&
           ck_entry_parse(body + at, h->body_len - at, ret);
}

static void on_accept(struct ck_group *grp, const char *host, const struct wire_header *h,
                      const uint8_t *body)
{
    struct ballot b = ck_ballot_of(h);
    struct ck_entry e;
    if (!ck_parse_proposal(h, body, &e))
        return;
    struct uuid target;
    memcpy(target.b, h->target, sizeof target.b);
    ck_resolve_empty(grp, &target, &e);
    if (ballot_equal(&e.e, &b) && e.f.kind != ENTRY_SESSION &&
        ck_sent(ck_ballot(grp, &b), e.f.slot) == 0)
        within_credits(grp, host, &b, &e);
    if (ballot_equal(&e.e, &b) && ck_sent(ck_ballot(grp, &b), e.f.slot) == 0) {
        if (e.f.kind == ENTRY_SESSION)
            ck_session_proposed(grp, host, ck_ballot(grp, &b));
        if (e.f.kind == ENTRY_MEMBER)
            ck_member_proposed(grp, host, &e);
    }
    announced_is_chosen(grp, host, ((const struct wire_accept *)body)->commit, "ACCEPT");
    ck_proposed(grp, &e, &b);
}

/* A read needs the leases of a quorum, so that no other session can have begun. Its watermark must
 * cover all writes that its own session has acknowledged (P8). */
static void on_read(struct ck_group *grp, struct ck_view *to, const char *host, uint32_t conn,
                    const struct wire_header *h, const uint8_t *body)
{
    const struct wire_read *r = (const void *)body;
    struct ballot b = ck_ballot_of(h);
    if (!uuid_is_zero(&r->snapshot.id)) {
        ck_note_reader(to, conn, h, r->snapshot.at.slot);
        return; /* A snapshot never changes, so it is read without a lease. */
    }
    announced_is_chosen(grp, host, r->watermark, "READ");
    const struct ck_ballot *own = ck_ballot(grp, &b);
    if (!own->session_chosen || r->watermark < own->session_slot)
        GROUP_FAIL(
            grp,
            "reads: %s reads at watermark %llu under ballot %llu, whose session start %llu is "
            "not chosen below it",
            host, LLU(r->watermark), LLU(b.counter), LLU(own->session_slot));
    if (ballot_compare(&grp->serving, &b) > 0 && !uuid_equal(&grp->serving.proposer, &b.proposer) &&
        ck_leases_hold(grp))
        GROUP_FAIL(grp,
                   "leases: %s reads under ballot %llu, and a session of ballot %llu has begun",
                   host, LLU(b.counter), LLU(grp->serving.counter));
}

void ck_from_frontend(struct ck_group *grp, struct ck_view *to, const char *host, uint32_t conn,
                      const struct wire_header *h, const uint8_t *body)
{
    ck_wide_sent(grp, frontend_at(grp, host), h, body);
    switch (h->type) {
    case MSG_ACCEPT:
    case MSG_CHAINED:
        on_accept(grp, host, h, body);
        break;
    case MSG_BEAT:
        if (h->body_len < sizeof(struct wire_beat))
            break;
        ck_note_stable(grp, (const struct uuid *)h->target,
                       ((const struct wire_beat *)body)->stable, "a BEAT");
        announced_is_chosen(grp, host, ((const struct wire_beat *)body)->commit.slot, "BEAT");
        break;
    case MSG_OPEN:
        on_open(grp, host, conn, h, body);
        break;
    case MSG_RELEASE: {
        struct ballot b = ck_ballot_of(h);
        ck_ballot(grp, &b)->released = true;
        break;
    }
    case MSG_READ:
    case MSG_CACHE:
    case MSG_BLOCK_STATUS:
        ck_note_read(grp, conn, h, (const void *)body);
        on_read(grp, to, host, conn, h, body);
        break;
    case MSG_MEMBER_COMMAND: {
        const struct member_command *command = (const void *)body;
        if (to && command->verb == MEMBER_DROP && uuid_equal(&command->identity, &to->identity)) {
            to->drop = (struct ck_request){.conn = conn ^ 1, .cookie = h->cookie};
            to->evidence_ns = to->evidence_ns ? to->evidence_ns : sim_now(grp->cluster->world);
        }
        break;
    }
    case MSG_VERIFY:
        ck_note_verify(grp, (const void *)body);
        break;
    case MSG_RECOVER:
        grp->forked = true;
        break;
    case MSG_TABLE:
        ck_note_reader(to, conn, h, ((const struct wire_table *)body)->at.slot);
        break;
    case MSG_FORCE: { /* a FORCE asserts that the holder is gone, but the holder may disagree until
                         its leases end */
        uint64_t ns = h->body_len >= sizeof(struct wire_force)
                          ? ((const struct wire_force *)body)->expiry_ns
                          : 0;
        uint64_t until = sim_now(grp->cluster->world) + ns + 3 * NS_PER_MS * grp->cluster->lease_ms;
        if (until > grp->forced_until_ns)
            grp->forced_until_ns = until;
        break;
    }
    default:
        break;
    }
}
