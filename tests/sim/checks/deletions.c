/* SPDX-License-Identifier: Apache-2.0 */
/* Checks qbd's own deletions, under any number of faults.
 *
 * Each durable checkpoint header is compared with the disk's previous one, so it does not matter
 * which code has removed a block: a drop, a resync, a repair or the erasing of a witness. If the
 * block was readable there, and the volume or a snapshot still has that version, some disk must
 * still supply it. Two other fragments of a stripe also supply the third. */
#include <stdlib.h>

#include "base/util/mark.h"
#include "tests/sim/checks/internal.h"
#include "tests/sim/exemptions.h"

/* Returns true, and fills in *ret, if the item is a block with data. */
static bool follow_path(struct pointer *path, const struct image_item *item, struct ck_holding *ret)
{
    path[item->level] = *item->pointer;
    if (item->level == IMAGE_LEAF && item->until == IMAGE_HEAD)
        path[IMAGE_HISTORY] = (struct pointer){0};
    if (item->level != IMAGE_BLOCK || item->pointer->state != POINTER_DATA)
        return false;
    *ret = (struct ck_holding){

        .data = *item->pointer,
        .page = {path[item->until == IMAGE_HEAD ? IMAGE_HEADS : IMAGE_HISTORIES],
                 path[IMAGE_HISTORY], path[IMAGE_LEAF]}};
    return true;
}

static bool is_readable(const struct sim_shard *shard, const struct ck_holding *h)
{
    for (unsigned i = 0; i < ARRAY_LEN(h->page); i++)
        if (pointer_has_page(&h->page[i]) && !image_is_readable(shard, &h->page[i]))
            return false;
    return image_is_readable(shard, &h->data);
}

struct model_version *ck_version_of(const struct ck_holding *h)
{
    return (void *)model_version_at(h->member->group->model, h->fragment.block, h->data.birth);
}

static void note_map_damage(struct ck_group *grp, const struct image_item *item, bool is_bad_page)
{
    if (is_bad_page && (item->level == IMAGE_HEADS || item->level == IMAGE_HISTORIES))
        memset(grp->damaged_maps, 0xff, sizeof grp->damaged_maps);
    else if (is_bad_page || item->pointer->state == POINTER_UNKNOWN)
        bit_set(grp->damaged_maps, item->block / CHUNK_BLOCKS % REGION_CHUNKS);
}

static bool is_map_page(const struct image_item *item)
{
    return item->level != IMAGE_BLOCK && item->level != IMAGE_TABLE &&
           pointer_has_page(item->pointer);
}

void ck_note_holding(struct ck_holdings *all, struct ck_view *member, const struct image_item *item)
{
    struct ck_holding h;
    if (member)
        note_map_damage(member->group, item, is_map_page(item) && !item->page);
    if (!follow_path(all->path, item, &h) || !member)
        return;
    h.member = member;
    h.fragment = model_fragment(member->group->model, &member->identity, item->block);
    if (all->n == all->cap)
        all->at = store_reserve(all->at, &all->cap, all->n + 1, sizeof h);
    all->at[all->n++] = h;
    struct model_version *v = ck_version_of(&h);
    if (v)
        v->stored_by |= UINT64_C(1) << member->index;
}

void ck_note_verify(struct ck_group *grp, const struct verify_request *order)
{
    for (unsigned i = 0; i < grp->n_views; i++) {
        struct ck_view *v = grp->view[i];
        if (v->verify_id == order->id || v->drop.cookie)
            continue;
        for (unsigned k = 0; k < order->n_former; k++) {
            if (uuid_same_disk(&order->former[k], &v->node->identity)) {
                v->verify_id = order->id;
                v->evidence_ns = sim_now(grp->cluster->world);
            }
        }
    }
}

/* ---- the removed blocks ---- */

static bool is_dropped(const struct ck_view *v)
{
    return v->dropped || v->drop.cookie;
}

/* EXEMPT(user_deletion), EXEMPT(recovery) */
static bool is_needed(const struct ck_holding *h)
{
    const struct ck_group *grp = h->member->group;
    const struct cluster *c = grp->cluster;
    const struct model *m = grp->model;
    const struct model_version *newest = model_version_at(m, h->fragment.block, m->chosen);
    if (!newest || (newest->slot != h->data.birth &&
                    !model_version_is_held(m, h->fragment.block, h->data.birth, m->chosen)))
        return false;
    if (!ck_is_followed(h->member) || m->all->stale || model_is_deleted(m))
        return false;
    /* Without managers, a drop is an operator's own command. */
    return c->must_survive ? c->must_survive(c->user, grp->id) : !is_dropped(h->member);
}

static bool was_removed(struct ck_disk *disk, const struct ck_holding *h)
{
    const struct ck_owner *o = ck_owner(disk, h->data.place);
    return o->audit != disk->audits || o->member != h->member ||
           !pointer_equal(&o->pointer, &h->data);
}

/* ---- the search on all disks ---- */

struct search {
    struct checks *ck;
    struct ck_holdings *removed; /* Sorted by their blocks. */
    const struct sim_shard *shard;
    const struct root *header;
    const struct group_page *group;
    struct ck_group *known; /* The checkers' record of `group`, or NULL. */
};

static int compare_blocks(const void *a, const void *b)
{
    const struct ck_holding *x = a, *y = b;
    return (x->fragment.block > y->fragment.block) - (x->fragment.block < y->fragment.block);
}

static bool is_supplied(const struct ck_holding *h)
{
    return (h->supplied >> h->fragment.position & 1) || __builtin_popcount(h->supplied) >= 2;
}

static void on_item(void *user, const struct image_item *item)
{
    struct search *s = user;
    struct ck_holding found, *first = s->removed->at, *h;
    if (item->level == IMAGE_HEADS) {
        s->group = image_meta_page(s->shard, s->header, item->row->group_page);
        s->known = s->group ? ck_find_volume(s->ck, group_of_key(s->group->group)) : NULL;
    }
    if (s->known)
        note_map_damage(s->known, item,
                        is_map_page(item) && !image_is_readable(s->shard, item->pointer));
    if (!follow_path(s->removed->path, item, &found) || !s->group ||
        (s->group->flags & GROUP_FLAG_DROPPED))
        return;
    found.fragment = s->known ? model_fragment(s->known->model, &s->group->identity, item->block)
                              : (struct model_fragment){.block = item->block};
    h = bsearch(&found, first, s->removed->n, sizeof found, compare_blocks);
    while (h && h > first && h[-1].fragment.block == found.fragment.block)
        h--;
    for (; h && h < first + s->removed->n && h->fragment.block == found.fragment.block; h++)
        if (!is_supplied(h) && h->member->group->id == group_of_key(s->group->group) &&
            h->data.birth == found.data.birth &&
            (h->data.crc == found.data.crc || h->fragment.position != found.fragment.position) &&
            is_readable(s->shard, &found))
            h->supplied |= 1u << found.fragment.position;
}

/* Returns false if damage to some disk's meta hides what that disk has. */
static bool search_disks(struct checks *ck, struct ck_holdings *removed)
{
    bool is_whole = true;
    qsort(removed->at, removed->n, sizeof *removed->at, compare_blocks);
    for (const struct machine *n = ck->cluster->node; n < ck->cluster->node + ck->cluster->n_nodes;
         n++) {
        for (unsigned i = 0; i < cluster_n_shards(ck->cluster) && !n->absent && !n->formatting;
             i++) {
            const struct sim_disk *meta = sim_dir_find(n->shard_at[i].dir, "meta");
            const struct ck_disk *known = ck->disk[n->index][i];
            struct search s = {ck, removed, &n->shard_at[i],
                               .header = meta ? image_header(meta) : NULL};
            if (s.header)
                image_walk(s.shard, s.header, on_item, &s);
            is_whole &= s.header && image_is_whole(s.shard, s.header) &&
                        (!known || s.header->checkpoint >= known->durable_checkpoint);
        }
    }
    return is_whole;
}

/* A restart would replay the write from a copy's WAL. */
static bool is_in_a_log(const struct ck_holding *h)
{
    const struct ck_group *grp = h->member->group;
    for (unsigned i = 0; i < grp->n_views; i++) {
        const struct ck_view *v = grp->view[i];
        bool is_empty =
            member_is_witness(&v->identity) && h->data.birth <= grp->stable[POSITION_COPY];
        if (!ck_is_gone(v) && !v->dropped && !is_empty && v->checkpoint_applied < h->data.birth &&
            h->data.birth <= v->last)
            return true;
    }
    return false;
}

static bool all_copies_have_stored(const struct ck_holding *h)
{
    const struct ck_group *grp = h->member->group;
    unsigned n = 0;
    for (unsigned i = 0; i < grp->n_views; i++)
        n += grp->view[i] != h->member && !member_is_witness(&grp->view[i]->identity) &&
             ((ck_version_of(h)->stored_by >> i & 1) || ck_view_hash(grp->view[i], h->data.birth));
    return n >= 2;
}

static void judge_loss(struct checks *ck, const struct ck_holding *h)
{
    const struct ck_view *v = h->member;
    uint64_t damaged_ns = max_u64(ck->damaged_ns, sim_damaged_ns(ck->cluster->world));
    bool is_erased = (member_is_witness(&v->identity) || h->fragment.is_temporary) &&
                     h->data.birth <= v->group->stable[ck_position(v->group, &v->identity)];
    uint64_t chunk = h->fragment.block / (CHUNK_BLOCKS << model_is_coded(v->group->model));
    bool lacks_proof = bit_get(v->group->damaged_maps, chunk % REGION_CHUNKS);
    if (EXEMPT(damage_after_the_evidence, is_dropped(v) && damaged_ns >= v->evidence_ns) ||
        EXEMPT(damage_on_both_copies, is_erased && all_copies_have_stored(h)) ||
        EXEMPT(block_without_proof, !is_dropped(v) && lacks_proof))
        return;
    VIEW_FAIL(v, "deletion: %s the last readable copy of block %llu, which slot %llu has written",
              is_dropped(v) ? "its drop destroys"
              : is_erased   ? "this witness erases"
                            : "it discards",
              LLU(h->fragment.block), LLU(h->data.birth));
}

void ck_check_deletions(struct ck_disk *disk)
{
    struct ck_holdings removed = disk->held;
    removed.n = 0;
    for (uint32_t i = 0; i < disk->held.n; i++) {
        const struct ck_holding *h = &disk->held.at[i];
        if (was_removed(disk, h) && is_needed(h) && is_readable(disk->shard, h))
            removed.at[removed.n++] = *h;
    }
    if (removed.n > 0 && !EXEMPT(damaged_disk, !search_disks(disk->ck, &removed)))
        for (const struct ck_holding *h = removed.at; h < removed.at + removed.n; h++)
            if (!is_supplied(h) && !is_in_a_log(h))
                judge_loss(disk->ck, h);
    removed.n = 0;
    disk->held = disk->audited;
    disk->audited = removed;
}
