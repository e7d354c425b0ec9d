/* SPDX-License-Identifier: Apache-2.0 */
/* Records the proposed and the chosen entries of a group. An entry's name is its slot and its
 * ballot.
 *
 * Each slot through chosen_through has exactly one chosen value, which the model has applied.
 * Names far below the position of every replica are forgotten, but the hashes of chosen values
 * remain. */
#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/must.h"
#include "tests/sim/checks/internal.h"

#define EMERGENCY_BLOCKS 16u /* The largest write that may use emergency space. */
#define NAMES_KEPT 4096u
#define WRITES_COMPARED 512u /* More than can be in flight. */

static void *grown(void *p, uint64_t *cap, uint64_t want, size_t size)
{
    uint64_t n = *cap ? *cap : 64;
    while (n <= want)
        n *= 2;
    p = must_realloc(p, n * size);
    memset((char *)p + *cap * size, 0, (n - *cap) * size);
    *cap = n;
    return p;
}

struct ck_slot *ck_slot(struct ck_group *grp, uint64_t slot)
{
    if (slot >= grp->cap_slots)
        grp->slot = grown(grp->slot, &grp->cap_slots, slot, sizeof *grp->slot);
    return &grp->slot[slot];
}

uint32_t ck_ballot_index(struct ck_group *grp, const struct ballot *b)
{
    if (grp->last_ballot < grp->n_ballots && ballot_equal(&grp->ballot[grp->last_ballot]->b, b))
        return grp->last_ballot;
    for (uint32_t i = grp->n_ballots; i-- > 0;)
        if (ballot_equal(&grp->ballot[i]->b, b))
            return grp->last_ballot = i;
    if (grp->n_ballots == grp->cap_ballots) {
        grp->cap_ballots = grp->cap_ballots ? 2 * grp->cap_ballots : 64;
        grp->ballot = must_realloc(grp->ballot, grp->cap_ballots * sizeof *grp->ballot);
    }
    grp->ballot[grp->n_ballots] = calloc(1, sizeof **grp->ballot);
    assert(grp->ballot[grp->n_ballots]);
    grp->ballot[grp->n_ballots]->b = *b;
    return grp->last_ballot = grp->n_ballots++;
}

struct ck_ballot *ck_ballot(struct ck_group *grp, const struct ballot *b)
{
    uint32_t i = ck_ballot_index(grp, b);
    return grp->ballot[i];
}

uint64_t ck_sent(const struct ck_ballot *b, uint64_t slot)
{
    return slot >= b->first && slot - b->first < b->n_sent ? b->sent[slot - b->first] : 0;
}

/* A ballot sends the same value for a slot to all replicas (protocol.md "Ballot"). Its streams may
 * begin at different slots. */
static void note_sent(struct ck_group *grp, struct ck_ballot *b, uint64_t slot, uint64_t hash)
{
    uint64_t was = ck_sent(b, slot);
    if (was && was != hash)
        GROUP_FAIL(grp, "ballot %llu sends two different values for slot %llu", LLU(b->b.counter),
                   LLU(slot));
    if (was)
        return;
    uint64_t first = b->n_sent == 0 || slot < b->first ? slot : b->first,
             end = b->n_sent == 0 ? slot + 1 : b->first + b->n_sent;
    uint64_t n = (slot + 1 > end ? slot + 1 : end) - first,
             shift = b->n_sent ? b->first - first : 0;
    if (n > b->cap_sent) {
        b->cap_sent = 2 * n + 64;
        b->sent = must_realloc(b->sent, b->cap_sent * sizeof *b->sent);
    }
    memmove(b->sent + shift, b->sent, b->n_sent * sizeof *b->sent);
    memset(b->sent, 0, shift * sizeof *b->sent);
    memset(b->sent + shift + b->n_sent, 0, (n - shift - b->n_sent) * sizeof *b->sent);
    b->first = first;
    b->n_sent = n;
    b->sent[slot - first] = hash;
}

/* ---- entries and their names ---- */

static uint64_t hash_bytes(const uint8_t *p, uint32_t bytes)
{
    uint64_t h = UINT64_C(0x9e3779b97f4a7c15);
    for (uint32_t i = 0; i < bytes; i += 4) {
        uint32_t w;
        memcpy(&w, p + i, 4);
        h = (h ^ w) * UINT64_C(0xff51afd7ed558ccd);
        h ^= h >> 32;
    }
    return h ? h : 1;
}

bool ck_entry_parse(const uint8_t *p, size_t len, struct ck_entry *ret)
{
    if (len < sizeof ret->f)
        return false;
    memcpy(&ret->f, p, sizeof ret->f);
    uint32_t bytes = sizeof ret->f;
    if (ret->f.kind == ENTRY_WRITE && ret->f.nblocks <= ENTRY_MAX_BLOCKS)
        bytes += ret->f.nblocks * 4;
    else if (ret->f.kind == ENTRY_MEMBER)
        bytes += MEMBER_ENTRY_TAIL_BYTES;
    if (len < bytes || ret->f.slot == 0 || ret->f.slot > UINT32_MAX)
        return false;
    ret->e.counter = ret->f.e_round;
    memcpy(ret->e.proposer.b, ret->f.e_proposer, 16);
    ret->data = p;
    ret->bytes = bytes;
    ret->key = ret->f.group;
    ret->f.group = group_of_key(ret->key);
    static_assert(offsetof(struct entry_format, group) == 0, "the hash leaves out the key");
    ret->hash = hash_bytes(p + sizeof ret->key, bytes - sizeof ret->key);
    return true;
}

struct ck_name *ck_name_find(struct ck_group *grp, const struct ck_entry *e)
{
    uint32_t b = ck_ballot_index(grp, &e->e);
    for (struct ck_name *n = ck_slot(grp, e->f.slot)->names; n; n = n->next)
        if (n->ballot == b)
            return n;
    return NULL;
}

static void name_new(struct ck_group *grp, const struct ck_entry *e)
{
    struct ck_name *n = malloc(sizeof *n + e->bytes);
    assert(n);
    struct ck_slot *s = ck_slot(grp, e->f.slot);
    uint32_t b = ck_ballot_index(grp, &e->e);
    *n = (struct ck_name){.next = s->names, .hash = e->hash, .ballot = b, .bytes = e->bytes};
    memcpy(n->data, e->data, e->bytes);
    s->names = n;
    if (e->f.kind == ENTRY_SESSION && !grp->ballot[b]->session_slot)
        grp->ballot[b]->session_slot = e->f.slot;
}

void ck_proposed(struct ck_group *grp, const struct ck_entry *e, const struct ballot *b)
{
    struct ck_name *n = ck_name_find(grp, e);
    note_sent(grp, ck_ballot(grp, b), e->f.slot, e->hash);
    if (e->f.kind == ENTRY_MEMBER)
        ck_member_sent(ck_ballot(grp, b), e);
    if (n && n->hash != e->hash) {
        GROUP_FAIL(grp, "slot %llu was proposed twice under ballot %llu, with different contents",
                   LLU(e->f.slot), LLU(e->e.counter));
        return;
    }
    if (n || e->f.slot <= grp->names_floor)
        return;
    if (!ballot_equal(&e->e, b))
        GROUP_FAIL(
            grp,
            "slot %llu is proposed again under ballot %llu as of ballot %llu, whose proposer "
            "never proposed it",
            LLU(e->f.slot), LLU(b->counter), LLU(e->e.counter));
    else if (e->f.slot <= grp->chosen_through &&
             ck_slot(grp, e->f.slot)->chosen_ballot != ck_ballot_index(grp, b) &&
             ballot_compare(&grp->ballot[ck_slot(grp, e->f.slot)->chosen_ballot]->b, b) < 0)
        GROUP_FAIL(grp,
                   "agreement: slot %llu is chosen, and ballot %llu proposes something new for it",
                   LLU(e->f.slot), LLU(b->counter));
    else
        name_new(grp, e);
}

struct ck_name *ck_seen(struct ck_group *grp, const struct ck_entry *e, const char *who,
                        const char *what)
{
    struct ck_name *n = ck_name_find(grp, e);
    if (!n && e->f.slot > grp->names_floor)
        GROUP_FAIL(grp, "%s %s slot %llu of ballot %llu, which was never proposed", who, what,
                   LLU(e->f.slot), LLU(e->e.counter));
    else if (n && n->hash != e->hash)
        GROUP_FAIL(grp,
                   "%s %s slot %llu of ballot %llu with other contents than it was proposed with",
                   who, what, LLU(e->f.slot), LLU(e->e.counter));
    return n;
}

/* ---- what is chosen ---- */

/* P10: only a small write, or an overwrite of data that no snapshot holds, may use the replicas'
 * reserve. A replica with a damaged map cannot tell which blocks hold data. */
static void check_reserve(struct ck_group *grp, const uint8_t *entry)
{
    const struct model *m = grp->model;
    struct entry_format f;
    memcpy(&f, entry, sizeof f);
    if (f.kind != ENTRY_WRITE || !(f.flags & ENTRY_FROM_RESERVE) || f.nblocks <= EMERGENCY_BLOCKS ||
        grp->model->all->stale)
        return;
    for (unsigned i = 0; i < grp->n_views; i++)
        if (grp->view[i]->disk->damaged || grp->view[i]->node->io_failed)
            return;
    for (uint64_t block = f.block; block < f.block + f.nblocks; block++) {
        const struct model_version *v = model_version_at(m, block, f.slot);
        if (!v || !v->has_data || model_version_is_held(m, block, v->slot, f.slot))
            GROUP_FAIL(grp,
                       "space: slot %llu uses the reserve, and its block %llu needs a new place",
                       LLU(f.slot), LLU(block));
    }
}

/* P7: a write that is in the log is not proposed again. The first volume's workload never repeats a
 * write of several blocks. Rollbacks and forwarding front ends do. */
static void check_written_once(struct ck_group *grp, const struct ck_name *n, uint64_t slot)
{
    struct entry_format f;
    memcpy(&f, n->data, sizeof f);
    if (f.kind != ENTRY_WRITE || f.nblocks <= label_unit_blocks(&grp->model->membership.label) ||
        !grp->checks->first || label_volume(&grp->model->membership.label, grp->id) != SIM_GROUP)
        return;
    uint64_t write = hash_bytes(n->data + sizeof f, f.nblocks * 4) ^
                     (f.block + 1) * UINT64_C(0x9e3779b97f4a7c15);
    ck_slot(grp, slot)->write = write;
    for (uint64_t s = slot - 1; s > 0 && slot - s <= WRITES_COMPARED; s--)
        if (ck_slot(grp, s)->write == write) {
            GROUP_FAIL(grp, "slots %llu and %llu hold the same write of blocks %llu+%u", LLU(s),
                       LLU(slot), LLU(f.block), f.nblocks);
            return;
        }
}

static void forget_names(struct ck_group *grp)
{
    uint64_t to = grp->chosen_through;
    for (unsigned i = 0; i < grp->n_views; i++)
        if (!ck_is_gone(grp->view[i]) && grp->view[i]->agreed < to)
            to = grp->view[i]->agreed;
    for (; grp->names_floor + NAMES_KEPT < to; grp->names_floor++) {
        struct ck_slot *s = ck_slot(grp, grp->names_floor + 1);
        for (struct ck_name *n; (n = s->names);) {
            s->names = n->next;
            free(n);
        }
    }
}

void ck_choose(struct ck_group *grp, uint64_t slot, uint64_t hash, uint32_t ballot)
{
    assert(slot == grp->chosen_through + 1);
    struct ck_slot *s = ck_slot(grp, slot);
    s->chosen = hash;
    s->chosen_ballot = ballot;
    grp->chosen_through = slot;
    const struct ck_name *n = s->names;
    /* No other value is possible. */
    if (hash == CK_UNSEEN && n && !n->next)
        s->chosen = hash = n->hash;
    while (n && n->hash != hash)
        n = n->next;
    if (!n && hash == CK_UNSEEN) {
        /* EXEMPT(damaged_disk) */
        grp->model->all->stale = true;
        return;
    }
    if (!n) {
        GROUP_FAIL(grp, "slot %llu was chosen, but its value was never proposed", LLU(slot));
        return;
    }
    struct entry_format f;
    memcpy(&f, n->data, sizeof f);
    if (f.kind == ENTRY_MEMBER)
        ck_member_chosen(grp, slot, n->data, n->bytes, ballot);
    ck_range_chosen(grp, &f);
    check_reserve(grp, n->data);
    model_apply(grp->model, n->data);
    ck_wide_chosen(grp, grp->ballot[n->ballot], &f);
    check_written_once(grp, n, slot);
    if (slot % 1024 == 0)
        forget_names(grp);
}

enum ck_known ck_block_at(const struct ck_group *grp, struct model_fragment f, uint64_t slot,
                          uint32_t *ret_crc)
{
    *ret_crc = model_fragment_crc(grp->model, f, slot);
    return grp->model->all->stale && model_block(grp->model, f.block) ? CK_UNKNOWN : CK_KNOWN;
}
