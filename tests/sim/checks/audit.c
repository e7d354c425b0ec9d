/* SPDX-License-Identifier: Apache-2.0 */
/* The audit of a durable checkpoint header. It runs for every checkpoint header, and notes what the
 * checkpoint header uses each place for.
 *
 * It requires that:
 *  - all pages that the checkpoint header refers to are durable, and agree with their parents and
 *    rows;
 *  - the table, and each block of each view, are those that the chosen log gives (N1, N2);
 *  - the data matches its checksum, unless a newer entry may be overwriting it (N4);
 *  - consecutive versions of a chunk share their equal blocks, and nothing else is shared (N3);
 *  - the bitmap has exactly the used and the retired places (N5). */
#include "base/util/bits.h"
#include "base/util/crc32c.h"
#include "tests/sim/checks/internal.h"

#define AUDIT_FAIL(a, fmt, ...)                                                         \
    CK_FAIL((a)->disk->ck, "%s: audit of checkpoint %llu: " fmt, (a)->disk->node->host, \
            LLU((a)->header->checkpoint), __VA_ARGS__)

/* During a run, each checkpoint header reads another part of the data. */
#define DATA_SAMPLE 64u

struct audit {
    struct ck_disk *disk;
    const struct root *header;
    bool thorough;
    const struct region_row *row;
    const struct group_page *group; /* The owner of the current row, or NULL if it is damaged. */
    struct ck_view *member;         /* Of that group, or NULL. */
    const struct model *model; /* Of that group, or NULL if the checkers do not know its log. */
    /* The slots of the first and the last view that see the current version, or 0. */
    uint64_t first_view, last_view;
    bool has_written, has_stable; /* Of the current version's temporary fragments. */
    bool complete;                /* No damaged page hides a part of the map. */
    uint64_t n_places;
    /* The data of the heads and of the snapshots alone, in the leaves and according to the rows. */
    uint64_t data_places, head_places, counted_places, counted_heads;
    const struct bitmap_page *bitmap;
    uint32_t zone;                        /* Of `bitmap`. */
    uint64_t present[REGION_CHUNKS / 64]; /* The chunks that the current row's pages have. */
};

static const struct bitmap_page *bitmap_of(struct audit *a, uint32_t zone)
{
    const struct sim_shard *n = a->disk->shard;
    if (!a->bitmap || a->zone != zone)
        a->bitmap = image_meta_page(n, a->header, meta_bitmap_page0(&n->cluster->geometry) + zone);
    a->zone = zone;
    return a->bitmap;
}

static bool is_stale(const struct image_item *item)
{
    return bit_get(item->row->stale, item->block / CHUNK_BLOCKS % REGION_CHUNKS);
}

/* N3. A version that is unknown or damaged may lie between two versions with the same block. */
static bool may_share(const struct audit *a, const struct image_item *item,
                      const struct ck_owner *o)
{
    return item->level == IMAGE_BLOCK && o->use != CK_MAP && o->block == item->block &&
           pointer_equal(&o->pointer, item->pointer) &&
           ((item->older && pointer_equal(item->older, item->pointer)) || is_stale(item) ||
            a->disk->damaged || a->disk->node->io_failed);
}

static void take_place(struct audit *a, const struct image_item *item)
{
    uint64_t place = item->pointer->place;
    if (place / ZONE_BLOCKS >= a->disk->ck->cluster->geometry.bitmap_pages) {
        AUDIT_FAIL(a, "place %llu does not exist", LLU(place));
        return;
    }
    struct ck_owner *o = ck_owner(a->disk, place);
    const struct bitmap_page *bitmap = bitmap_of(a, (uint32_t)(place / ZONE_BLOCKS));
    a->head_places += item->level == IMAGE_BLOCK && item->until == IMAGE_HEAD;
    if (o->audit == a->disk->audits) {
        if (!may_share(a, item, o))
            AUDIT_FAIL(a, "place %llu is used twice", LLU(place));
        return;
    }
    if (bitmap && !(bitmap->slab[place % ZONE_BLOCKS / SLAB_BLOCKS] >> place % SLAB_BLOCKS & 1))
        AUDIT_FAIL(a, "place %llu is used, and the bitmap says that it is free", LLU(place));
    *o = (struct ck_owner){.audit = a->disk->audits,
                           .checkpoint = a->header->checkpoint,
                           .use = item->level != IMAGE_BLOCK ? CK_MAP : CK_DATA,
                           .member = a->member,
                           .block = item->block,
                           .pointer = *item->pointer};
    a->n_places++;
    a->data_places += item->level == IMAGE_BLOCK;
}

/* ---- blocks ---- */

/* A witness's blocks that were born at or before this slot mean nothing. */
static uint64_t omits_through(const struct group_page *g)
{
    return member_is_witness(&g->identity) ? g->stable : 0;
}

static struct model_fragment fragment_of(const struct audit *a, const struct image_item *item)
{
    return model_fragment(a->model, &a->group->identity, item->block);
}

/* E11: a complete member has the temporary fragments of all data above its stable slot. */
static bool needs_temporary(const struct group_page *g, const struct model_version *v)
{
    return v && v->has_data && v->slot > g->stable;
}

static void audit_in_view(struct audit *a, const struct image_item *item, uint64_t slot)
{
    const struct pointer *p = item->pointer;
    struct model_fragment f = fragment_of(a, item);
    const struct model_version *v = model_version_at(a->model, f.block, slot);
    if (f.is_temporary && !needs_temporary(a->group, v)) {
        if (p->state != POINTER_DATA)
            return;
        slot = p->birth; /* It may be outdated, but it must be what its birth says. */
        v = model_version_at(a->model, f.block, slot);
    }
    uint32_t crc = pointer_reads_zero(p) ? CRC32C_ZERO_BLOCK : p->crc,
             want = model_fragment_crc(a->model, f, slot);
    if (crc != want)
        AUDIT_FAIL(a,
                   "block %llu of %s has checksum %08x at slot %llu, and the front end's is %08x",
                   LLU(item->block), a->model->membership.label.name, crc, LLU(slot), want);
    if ((v || model_in_range(a->model, f.block)) &&
        (p->birth < (v ? v->lowest_birth : 0) || p->birth > (v ? v->slot : 0) ||
         (v && v->has_data) != (p->state == POINTER_DATA)))
        AUDIT_FAIL(a, "block %llu of %s has the birth %llu at slot %llu, and slot %llu has set it",
                   LLU(item->block), a->model->membership.label.name, LLU(p->birth), LLU(slot),
                   LLU(v ? v->slot : 0));
}

static void audit_data(struct audit *a, const struct image_item *item)
{
    const struct ck_disk *disk = a->disk;
    const struct model *m = a->model;
    uint64_t birth = item->pointer->birth, block = fragment_of(a, item).block;
    if (disk->damaged ||
        (!a->thorough && (item->block + a->header->checkpoint * 7) % DATA_SAMPLE != 0))
        return;
    /* The place may hold the data of a newer entry, or a torn write of it. */
    const struct model_version *newest = model_version_at(m, block, m->chosen);
    if (newest && newest->slot > a->group->applied.slot &&
        !model_version_is_held(m, block, birth, m->chosen))
        return;
    const void *data = image_block(disk->shard, item->pointer->place);
    if (!data || crc32c(data, BLOCK_SIZE) != item->pointer->crc)
        AUDIT_FAIL(a, "the durable data of block %llu of %s, born at %llu, does not match its CRC",
                   LLU(item->block), m->membership.label.name, LLU(birth));
}

/* E5: a chunk that entries have written since the last checkpoint keeps no stable fragments. A
 * snapshot may delay that, and a resync brings blocks without entries. */
static void audit_erasing(struct audit *a, const struct image_item *item)
{
    if (a->model->n_snapshots > 0 || a->group->resync_start > 0 || a->disk->damaged)
        return;
    a->has_written |= item->pointer->birth > a->member->checkpoint_applied;
    a->has_stable |= item->pointer->birth <= a->group->stable;
    if (a->has_written && a->has_stable)
        AUDIT_FAIL(a, "E5: the written chunk of block %llu keeps stable temporary fragments",
                   LLU(fragment_of(a, item).block));
}

/* A stale block is not checked. Once a resync has settled its chunk, it is like any other block. */
static void audit_block(struct audit *a, const struct image_item *item)
{
    const struct pointer *p = item->pointer, *older = item->older;
    if (!a->model || a->last_view == 0 || p->state == POINTER_LOST || p->state == POINTER_UNKNOWN ||
        (is_stale(item) && p->birth <= a->group->resync_start))
        return;
    uint64_t stable = omits_through(a->group);
    if (stable > 0 && p->birth <= stable &&
        model_lowest_birth(a->model, item->block, a->last_view) <= stable)
        return;
    audit_in_view(a, item, a->last_view);
    if (p->birth > a->first_view || fragment_of(a, item).is_temporary)
        audit_in_view(a, item, a->first_view);
    if (p->state != POINTER_DATA)
        return;
    if (older && older->state == POINTER_DATA && older->birth == p->birth && older->crc == p->crc &&
        older->place != p->place && !a->disk->damaged)
        AUDIT_FAIL(a, "block %llu with the birth %llu is stored twice", LLU(item->block),
                   LLU(p->birth));
    if (fragment_of(a, item).is_temporary)
        audit_erasing(a, item);
    audit_data(a, item);
}

static void find_views(struct audit *a, const struct image_item *item)
{
    const struct model *m = a->model;
    uint64_t applied = m ? a->group->applied.slot : 0;
    a->has_written = a->has_stable = false;
    a->first_view = a->last_view = item->until == IMAGE_HEAD ? applied : 0;
    for (unsigned i = m ? m->n_snapshots : 0; i-- > 0;) {
        const struct model_snapshot *s = &m->snapshot[i];
        if (s->slot > item->after && s->slot <= item->until && model_has_data(s, applied)) {
            a->first_view = s->slot;
            a->last_view = max_u64(a->last_view, s->slot);
        }
    }
    bit_set(a->present, item->block / CHUNK_BLOCKS % REGION_CHUNKS);
    if (item->until != IMAGE_HEAD && item->until <= item->after)
        AUDIT_FAIL(a, "the history of block %llu is out of order", LLU(item->block));
    if (m && item->until != IMAGE_HEAD && a->first_view == 0 && !a->group->reclaim.slot &&
        !a->group->reclaim.next_slot && !(a->group->flags & GROUP_FLAG_DROPPED))
        AUDIT_FAIL(a, "no snapshot sees a version of block %llu, and no pass will drop it",
                   LLU(item->block));
}

/* The walk leaves out the chunks that the map lacks. No chosen entry may have put data there. */
static void audit_absent_chunks(struct audit *a, const struct group_page *g,
                                const struct ck_view *v, bool temporary)
{
    const struct model *m = v->group->model;
    uint64_t n = CHUNK_BLOCKS << model_is_coded(m);
    for (uint64_t block = m->first_block; block < m->end_block; block++) {
        if (bit_get(v->audited_chunks[temporary], (uint32_t)(block / n - m->first_block / n)))
            block += n - 1 - block % n;
        else if (temporary ? needs_temporary(g, model_version_at(m, block, g->applied.slot))
                           : model_lowest_birth(m, block, g->applied.slot) > omits_through(g))
            AUDIT_FAIL(a, "block %llu of %s is set at slot %llu, and the map lacks its chunk",
                       LLU(block), m->membership.label.name, LLU(g->applied.slot));
    }
}

/* ---- rows and pages ---- */

static void note_chunks(struct audit *a, const struct region_row *row)
{
    const struct model *m = a->model;
    struct model_fragment f =
        model_fragment(m, &a->group->identity, (uint64_t)row->region * REGION_BLOCKS);
    uint64_t n = CHUNK_BLOCKS << model_is_coded(m), first = m->first_block / n;
    for (uint64_t chunk = first; chunk * n < m->end_block; chunk++) {
        unsigned i = chunk % REGION_CHUNKS;
        assert(chunk - first < REGION_CHUNKS);
        if (chunk - i == f.block / n && (bit_get(row->present, i) || bit_get(row->stale, i)))
            bit_set(a->member->audited_chunks[f.is_temporary], chunk - first);
    }
}

/* Call it when the walk has left the current row. */
static void end_row(struct audit *a)
{
    if (a->row && a->complete && memcmp(a->row->present, a->present, sizeof a->present) != 0)
        AUDIT_FAIL(a, "region %u and its row disagree about its chunks", a->row->region);
    memset(a->present, 0, sizeof a->present);
}

static void audit_row(struct audit *a, const struct image_item *item)
{
    const struct region_row *row = item->row;
    const struct group_page *g = image_meta_page(a->disk->shard, a->header, row->group_page);
    bool live = g && !(g->flags & GROUP_FLAG_DROPPED);
    end_row(a);
    a->row = row;
    a->group = g;
    a->model = NULL;
    a->counted_heads += row->used_blocks;
    a->counted_places += row->used_blocks + row->snapshot_blocks;
    a->member = live ? ck_view_of_page(a->disk, g) : NULL;
    if (a->member && !a->member->group->model->all->stale) {
        a->model = a->member->group->model;
        note_chunks(a, row);
    }
    if (g && g->group == 0)
        AUDIT_FAIL(a, "region %u belongs to the free page %u", row->region, row->group_page);
    if (live && bits_any(row->stale, REGION_CHUNKS) &&
        (!(g->flags & GROUP_FLAG_NEEDS_RESYNC) || g->since == GROUP_SINCE_NONE))
        AUDIT_FAIL(a, "region %u has stale chunks, and its group is complete", row->region);
    if (row->changed_at < row->heads.birth)
        AUDIT_FAIL(a, "region %u has changed at slot %llu, and its row says %llu", row->region,
                   LLU(row->heads.birth), LLU(row->changed_at));
}

static void audit_page(struct audit *a, const struct image_item *item)
{
    uint64_t birth = 0;
    for (unsigned i = 0; item->page && i < PAGE_POINTERS; i++)
        birth = birth > item->page->pointer[i].birth ? birth : item->page->pointer[i].birth;
    a->complete &= item->page != NULL;
    if (!item->page && !a->disk->damaged)
        AUDIT_FAIL(a, "the page of the map at place %llu is not durable",
                   LLU(item->pointer->place));
    bool is_bound = item->level == IMAGE_LEAF && item->until != IMAGE_HEAD;
    if (item->page && item->level != IMAGE_TABLE && !is_bound && birth != item->pointer->birth)
        AUDIT_FAIL(a, "the page of the map for block %llu has the birth %llu, and its parent %llu",
                   LLU(item->block), LLU(birth), LLU(item->pointer->birth));
}

static void on_item(void *user, const struct image_item *item)
{
    struct audit *a = user;
    if (item->level == IMAGE_HEADS)
        audit_row(a, item);
    ck_note_holding(&a->disk->audited, a->model ? a->member : NULL, item);
    if (item->level == IMAGE_LEAF)
        find_views(a, item);
    if (pointer_has_place(item->pointer) || pointer_has_page(item->pointer))
        take_place(a, item);
    if (item->level == IMAGE_BLOCK)
        audit_block(a, item);
    else if (pointer_has_page(item->pointer))
        audit_page(a, item);
}

/* The bitmap must have exactly the places that the checkpoint uses (N5). Each used place was found
 * in it, so it remains to compare the counts. The blocks below a replaced page are never freed. */
static void audit_totals(struct audit *a)
{
    uint64_t allocated = 0, known = a->n_places + a->header->retired_blocks;
    for (uint32_t zone = 0; zone < a->disk->ck->cluster->geometry.bitmap_pages; zone++)
        allocated += bits_count((const void *)bitmap_of(a, zone), ZONE_BLOCKS);
    bool leaks = a->header->replaced_pages > 0;
    if (leaks && !a->disk->damaged && !a->disk->node->io_failed)
        AUDIT_FAIL(a, "%u pages of the map were replaced on an intact disk",
                   a->header->replaced_pages);
    if (a->header->retired_blocks > 0 && !a->disk->node->io_failed)
        AUDIT_FAIL(a, "%llu blocks are retired, and no write has failed",
                   LLU(a->header->retired_blocks));
    if (leaks ? allocated < known : allocated != known)
        AUDIT_FAIL(a, "the bitmap has %llu blocks, the map uses %llu, and %llu are retired",
                   LLU(allocated), LLU(a->n_places), LLU(a->header->retired_blocks));
    if (!leaks && (a->counted_places != a->data_places || a->counted_heads != a->head_places))
        AUDIT_FAIL(a, "the rows count %llu blocks (%llu in heads), and the leaves have %llu (%llu)",
                   LLU(a->counted_places), LLU(a->counted_heads), LLU(a->data_places),
                   LLU(a->head_places));
}

static void audit_table(struct audit *a, const struct group_page *g, const struct model *m)
{
    const struct group_table *table;
    const char *wrong = image_table(a->disk->shard, g, &table)
                            ? model_compare_table(m, g->applied.slot, table)
                            : NULL;
    if (wrong)
        AUDIT_FAIL(a, "N1: at slot %llu of %s, %s", LLU(g->applied.slot), m->membership.label.name,
                   wrong);
}

static void audit_group(struct audit *a, const struct group_page *g, const struct ck_view *v)
{
    bool needs_resync = g->flags & GROUP_FLAG_NEEDS_RESYNC, begun = g->since != GROUP_SINCE_NONE;
    if (g->resync_start > g->applied.slot ||
        (begun && (!needs_resync || !g->resync_start || g->since > g->resync_start ||
                   (g->since == g->resync_start && g->since > omits_through(g)))))
        AUDIT_FAIL(a, "resync began at %llu since %llu, at slot %llu%s: impossible",
                   LLU(g->resync_start), LLU(g->since), LLU(g->applied.slot),
                   needs_resync ? "" : ", complete");
    if (v->group->model->all->stale)
        return;
    audit_absent_chunks(a, g, v, false);
    if (model_is_coded(v->group->model))
        audit_absent_chunks(a, g, v, true);
    audit_table(a, g, v->group->model);
}

void ck_audit_checkpoint(struct ck_disk *disk, const struct root *r, bool thorough)
{
    struct audit a = {.disk = disk, .header = r, .thorough = thorough, .complete = true};
    disk->audits++;
    ck_for_each_view(v, disk)
        memset(v->audited_chunks, 0, sizeof v->audited_chunks);
    image_walk(disk->shard, r, on_item, &a);
    end_row(&a);
    ck_check_deletions(disk);
    if (!image_is_whole(disk->shard, r)) {
        if (!disk->damaged)
            AUDIT_FAIL(&a, "%s", "a page of meta is not durable");
        return;
    }
    ck_for_each_view(v, disk) {
        const struct group_page *g = image_group(disk->shard, r, v->key);
        if (ck_view_of_page(disk, g))
            audit_group(&a, g, v);
        else if (ck_is_followed(v) && !v->dropped && !disk->damaged && r->tail_lsn > v->created_lsn)
            AUDIT_FAIL(&a, "group %llu has no page", LLU(v->group->id));
    }
    if (a.complete)
        audit_totals(&a);
}

void ck_audit_disk(struct ck_disk *disk)
{
    ck_look_at_checkpoint(disk);
    const struct root *r = image_header(disk->meta);
    if (r)
        ck_audit_checkpoint(disk, r, true);
    else if (!disk->damaged)
        CK_FAIL(disk->ck, "%s: audit: no checkpoint header is valid", disk->node->host);
}
