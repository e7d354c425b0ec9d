/* SPDX-License-Identifier: Apache-2.0 */
/* Checks that a coded group may lose any one disk (docs/internals/erasure.md). It shares no code
 * with the product's base/proto/erasure.c.
 *
 * The audit has compared each fragment with the model. This file counts the fragments that the
 * voters have durably, and does not rely on any stable slot. A set of positions is a bit mask. */
#include <string.h>

#include "base/util/mark.h"
#include "replica/store/disk/superblock.h"
#include "tests/sim/checks/internal.h"

void ck_resolve_split(const struct ck_view *v, struct ck_entry *e)
{
    const struct model *m = v->group->model;
    if (e->f.kind != ENTRY_WRITE || !model_is_coded(m))
        return;
    struct {
        struct entry_format f;
        uint32_t crc[ENTRY_MAX_BLOCKS];
    } joined = {.f = e->f};
    uint32_t stored[ENTRY_MAX_BLOCKS], n = e->f.nblocks / 2;
    memcpy(stored, e->data + sizeof e->f, e->f.nblocks * sizeof *stored);
    for (size_t s = 0; s < n; s++) {
        uint32_t third = model_xor_crc(stored[s], stored[n + s]), at[] = {0, third, third, third};
        at[model_fragment(m, &v->identity, 0).position] = stored[s];
        at[model_fragment(m, &v->identity, MODEL_TEMPORARY).position] = stored[n + s];
        joined.crc[2 * s] = at[POSITION_FIRST_BLOCK];
        joined.crc[2 * s + 1] = at[POSITION_SECOND_BLOCK];
    }
    struct ck_entry proposed;
    if (ck_entry_parse((const uint8_t *)&joined, sizeof joined, &proposed))
        e->hash = proposed.hash;
}

void ck_check_level(const struct ck_view *v)
{
    static uint8_t image[SUPERBLOCK_BYTES];
    struct superblock sb;
    if (!model_is_coded(v->group->model) || v->disk->damaged)
        return;
    sim_disk_peek_durable(sim_dir_find(v->node->dir, "superblock"), 0, image, sizeof image);
    if (!superblock_pick(image, &sb) && (format_features(ERASURE_LEVEL) & ~sb.features_incompat))
        VIEW_FAIL(v, "erasure: E2: it has a coded member below format level %u", ERASURE_LEVEL);
}

void ck_check_positions(struct ck_group *grp)
{
    const struct membership *m = ck_members(grp), *was = &grp->members[grp->n_members - 2].m;
    unsigned positions = 0;
    if (m->label.n_data_fragments != was->label.n_data_fragments)
        GROUP_FAIL(grp, "erasure: E1: slot %llu changes the code", LLU(m->slot));
    if (!model_is_coded(grp->model))
        return;
    for (unsigned i = 0; i < m->n_voters; i++)
        positions |= 1u << member_position(&m->voter[i]) % 32;
    /* E15: the checker of the managers demands that such a voter was lost. */
    bool has_shrunk = m->n_voters < (grp->cluster->sizes.managed ? STRIPE_BLOCKS : was->n_voters);
    if ((unsigned)__builtin_popcount(positions) != m->n_voters || has_shrunk)
        GROUP_FAIL(grp, "erasure: E1: slot %llu leaves a position without a voter", LLU(m->slot));
    grp->has_new_fragments = true;
}

/* ---- the loss of a disk ---- */

struct census {
    struct ck_group *group;
    const struct ck_view *voter[POSITION_PARITY + 1]; /* NULL if it does not exist or is lost. */
    unsigned lost;                                    /* The positions of the lost voters. */
    bool has_damage;                                  /* A voter is damaged, or lacks blocks. */
};

static bool is_intact(const struct ck_view *v)
{
    return !ck_is_gone(v) && !v->dropped && !v->disk->damaged && !v->node->io_failed;
}

static void count_fragments(const struct ck_view *v)
{
    for (uint32_t i = 0; i < v->disk->held.n; i++) {
        const struct ck_holding *h = &v->disk->held.at[i];
        struct model_version *version = h->member == v ? ck_version_of(h) : NULL;
        if (version && version->slot == h->data.birth)
            version->fragments_at[member_position(&v->identity)] |=
                (uint8_t)(1u << h->fragment.position);
    }
}

static void count_voter(struct census *c, const struct ck_view *v)
{
    unsigned own = member_position(&v->identity);
    ck_look_at_checkpoint(v->disk);
    if (!is_intact(v)) {
        c->has_damage |= !ck_is_gone(v) && v->disk->damaged;
        c->lost |= 1u << own;
        return;
    }

    /* Its resync has passed the damage on, and the damaged disk may be lost by now. */
    c->has_damage |= v->checkpoint_lacks_blocks;
    c->voter[own] = v;
    count_fragments(v);
}

static bool has_in_log(const struct ck_view *v, uint64_t slot)
{
    return v->checkpoint_applied < slot && ck_view_hash(v, slot) == v->group->slot[slot].chosen;
}

/* If a manager replaces a silent voter beside a damaged one, it must keep the former member.
 * EXEMPT(intact_copy_away) */
static bool counts_as_former(const struct census *c, const struct ck_view *v)
{
    return c->has_damage && c->group->cluster->sizes.managed &&
           !membership_lists(ck_members(c->group), &v->identity) && !ck_is_gone(v) && !v->dropped;
}

static bool has_pair_without(const struct census *c, const struct model_version *version,
                             unsigned lost)
{
    unsigned positions = 0;
    for (unsigned p = POSITION_FIRST_BLOCK; p <= POSITION_PARITY; p++) {
        const struct ck_view *v = p == lost ? NULL : c->voter[p];
        if (v && has_in_log(v, version->slot))
            return true;
        positions |= v ? version->fragments_at[p] : 0;
    }
    for (unsigned i = 0; i < c->group->n_views; i++) {
        const struct ck_view *v = c->group->view[i];
        unsigned own = member_position(&v->identity);
        if (own != lost && counts_as_former(c, v) && has_in_log(v, version->slot))
            positions |= 1u << own;
    }
    return __builtin_popcount(positions) >= 2;
}

/* If a voter is lost or damaged already, the others must do without that one. */
static void check_stripe(const struct census *c, uint64_t block, struct model_block *b)
{
    const struct model *m = c->group->model;
    for (uint32_t i = 0; i < b->n; i++) {
        struct model_version *v = &b->version[i];
        bool is_needed =
            v->has_data && (i + 1 == b->n || model_view_within(m, v->slot, v[1].slot, m->chosen));
        for (unsigned p = POSITION_FIRST_BLOCK; p <= POSITION_PARITY && is_needed; p++)
            if (!(c->lost & ~(1u << p)) && !has_pair_without(c, v, p))
                GROUP_FAIL(c->group,
                           "erasure: block %llu of slot %llu cannot be decoded without position %u",
                           LLU(block), LLU(v->slot), p);
        memset(v->fragments_at, 0, sizeof v->fragments_at);
    }
}

/* EXEMPT(beyond_redundancy) */
void ck_sample_fragments(struct ck_group *grp)
{
    struct model *m = grp->model;
    struct census c = {.group = grp};
    if (!model_is_coded(m) || !grp->has_new_fragments || grp->forked || m->all->stale ||
        model_is_deleted(m) || grp->cluster->beyond)
        return;
    for (unsigned p = POSITION_FIRST_BLOCK; p <= POSITION_PARITY; p++)
        c.lost |= (unsigned)!membership_voter_at(ck_members(grp), p) << p;
    for (unsigned i = 0; i < grp->n_views; i++)
        if (membership_has_voter(ck_members(grp), &grp->view[i]->identity))
            count_voter(&c, grp->view[i]);
    for (unsigned i = 0; i < grp->n_views; i++)
        if (counts_as_former(&c, grp->view[i]))
            count_fragments(grp->view[i]);
    grp->has_new_fragments = false;
    MARK_IF(c.lost == 0, "checker: a coded group may lose any disk");
    for (uint64_t block = m->first_block; block < m->end_block; block += 2)
        check_stripe(&c, block, model_block(m, block));
    for (struct model_chunk *chunk = m->chunks; chunk; chunk = chunk->next)
        for (unsigned i = 0; i < CHUNK_BLOCKS; i += 2)
            check_stripe(&c, chunk->first_block + i, &chunk->block[i]);
}
