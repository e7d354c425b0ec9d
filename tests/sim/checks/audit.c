/* SPDX-License-Identifier: Apache-2.0 */
/* The audit of a durable root. It runs for every root, and notes what the root uses each place for.
 *
 * It requires that:
 *  - all pages that the root refers to are durable, and agree with their parents and rows;
 *  - each block has the checksum and the birth that the chosen log gives it (N2);
 *  - the data matches its checksum, unless a newer entry may be overwriting it;
 *  - no place is used twice, and the bitmap has exactly the used and the retired places (N5). */
#include "base/util/bits.h"
#include "base/util/crc32c.h"
#include "tests/sim/checks/internal.h"

#define AUDIT_FAIL(a, fmt, ...)                                                         \
    CK_FAIL((a)->view->ck, "%s: audit of checkpoint %llu: " fmt, (a)->view->node->host, \
            LLU((a)->root->checkpoint), __VA_ARGS__)

/* During a run, each root reads another part of the data. */
#define DATA_SAMPLE 64u

struct audit {
    struct ck_view *view;
    const struct root *root;
    bool thorough;
    const struct group_page *group; /* The owner of the current row, or NULL if it is damaged. */
    bool modelled;                  /* The checkers know the chosen log of that group. */
    bool complete;                  /* No damaged page hides a part of the map. */
    uint64_t n_places;
    uint64_t data_places, counted_places; /* Found in the leaves, and according to the rows. */
    const struct bitmap_page *bitmap;
    uint32_t zone;                     /* Of `bitmap`. */
    uint64_t seen[REGION_CHUNKS / 64]; /* The modelled chunks that are present or stale. */
};

static const struct bitmap_page *bitmap_of(struct audit *a, uint32_t zone)
{
    const struct machine *n = a->view->node;
    if (!a->bitmap || a->zone != zone)
        a->bitmap = image_meta_page(n, a->root, meta_bitmap_page0(&n->cluster->geometry) + zone);
    a->zone = zone;
    return a->bitmap;
}

static void take_place(struct audit *a, const struct image_item *item)
{
    uint64_t place = item->pointer->place;
    if (place / ZONE_BLOCKS >= a->view->ck->cluster->geometry.bitmap_pages) {
        AUDIT_FAIL(a, "place %llu does not exist", LLU(place));
        return;
    }
    struct ck_owner *o = ck_owner(a->view, place);
    const struct bitmap_page *bitmap = bitmap_of(a, (uint32_t)(place / ZONE_BLOCKS));
    if (o->audit == a->view->audits)
        AUDIT_FAIL(a, "place %llu is used twice", LLU(place));
    if (bitmap && !(bitmap->slab[place % ZONE_BLOCKS / SLAB_BLOCKS] >> place % SLAB_BLOCKS & 1))
        AUDIT_FAIL(a, "place %llu is used, and the bitmap says that it is free", LLU(place));
    *o = (struct ck_owner){.audit = a->view->audits,
                           .checkpoint = a->root->checkpoint,
                           .use = item->level != IMAGE_BLOCK ? CK_MAP
                                  : a->modelled              ? CK_DATA
                                                             : CK_SIDE_DATA,
                           .block = item->block};
    a->n_places++;
    a->data_places += item->level == IMAGE_BLOCK;
}

/* ---- blocks ---- */

/* N2. A TRIM or ZERO of a block that reads as zeroes already may leave its birth as it is. */
static void audit_birth(struct audit *a, const struct image_item *item, const struct ck_block *b)
{
    uint64_t birth = item->pointer->birth, newest = 0;
    uint32_t i = b->n;
    for (; i > 0; i--) {
        const struct ck_version *v = &b->version[i - 1];
        if (v->slot > a->group->applied.slot)
            continue;
        if (v->slot == birth && v->has_data == (item->pointer->state == POINTER_DATA))
            return;
        newest = newest ? newest : v->slot;
        if (v->has_data || !pointer_reads_zero(item->pointer))
            break;
    }
    if (i > 0 || (birth != 0 && !b->trimmed))
        AUDIT_FAIL(a, "block %llu has the birth %llu, and slot %llu has set it last",
                   LLU(item->block), LLU(birth), LLU(newest));
}

static void audit_data(struct audit *a, const struct image_item *item, const struct ck_block *b)
{
    const struct ck_view *v = a->view;
    /* The place may hold the data of a newer entry, or a torn write of it. */
    if (v->damaged || (b->n > 0 && b->version[b->n - 1].slot > a->group->applied.slot) ||
        (!a->thorough && (item->block + a->root->checkpoint * 7) % DATA_SAMPLE != 0))
        return;
    const void *data = image_block(v->node, item->pointer->place);
    if (!data || crc32c(data, BLOCK_SIZE) != item->pointer->crc)
        AUDIT_FAIL(a, "the durable data of block %llu does not match its checksum",
                   LLU(item->block));
}

/* A stale block is not checked. Once a resync has settled its chunk, it is like any other block. */
static void audit_block(struct audit *a, const struct image_item *item)
{
    struct checks *ck = a->view->ck;
    const struct pointer *p = item->pointer;
    const struct ck_block *b = ck_block(ck, item->block);
    if (!a->modelled || ck->blocks_stale || p->state == POINTER_LOST ||
        p->state == POINTER_UNKNOWN ||
        (bit_get(item->row->stale, item->block / CHUNK_BLOCKS % REGION_CHUNKS) &&
         p->birth <= a->group->resync_start))
        return;
    uint32_t crc = pointer_reads_zero(p) ? CRC32C_ZERO_BLOCK : p->crc, want;
    ck->stats.audited_blocks++;
    if (ck_block_at(ck, item->block, a->group->applied.slot, &want) == CK_KNOWN && crc != want)
        AUDIT_FAIL(a, "block %llu has checksum %08x at slot %llu, and the front end's is %08x",
                   LLU(item->block), crc, LLU(a->group->applied.slot), want);
    if (b)
        audit_birth(a, item, b);
    if (b && p->state == POINTER_DATA)
        audit_data(a, item, b);
}

/* The walk leaves out the chunks that the map lacks. No chosen entry may have put data there. */
static void audit_absent_chunks(struct audit *a, const struct group_page *g)
{
    struct checks *ck = a->view->ck;
    for (uint64_t block = ck->first_block; block < ck->end_block && !ck->blocks_stale; block++) {
        uint32_t crc;
        if (bit_get(a->seen, block / CHUNK_BLOCKS - ck->first_block / CHUNK_BLOCKS))
            block += CHUNK_BLOCKS - 1 - block % CHUNK_BLOCKS;
        else if (ck_block_at(ck, block, g->applied.slot, &crc) == CK_KNOWN &&
                 crc != CRC32C_ZERO_BLOCK)
            AUDIT_FAIL(a, "block %llu has data at slot %llu, and the map lacks its chunk",
                       LLU(block), LLU(g->applied.slot));
    }
}

/* ---- rows and pages ---- */

static void note_chunks(struct audit *a, const struct region_row *row)
{
    const struct checks *ck = a->view->ck;
    uint64_t first = ck->first_block / CHUNK_BLOCKS;
    for (uint64_t chunk = first; chunk * CHUNK_BLOCKS < ck->end_block; chunk++) {
        unsigned i = chunk % REGION_CHUNKS;
        assert(chunk - first < REGION_CHUNKS);
        if (chunk / REGION_CHUNKS == row->region &&
            (bit_get(row->present, i) || bit_get(row->stale, i)))
            bit_set(a->seen, chunk - first);
    }
}

static void audit_row(struct audit *a, const struct image_item *item)
{
    const struct region_row *row = item->row;
    const struct group_page *g = a->group =
        image_meta_page(a->view->node, a->root, row->group_page);
    bool live = g && !(g->flags & GROUP_FLAG_DROPPED);
    a->modelled = live && g->group == SIM_GROUP;
    a->counted_places += row->used_blocks;
    if (a->modelled)
        note_chunks(a, row);
    if (g && g->group == 0)
        AUDIT_FAIL(a, "region %u belongs to the free page %u", row->region, row->group_page);
    if (live && bits_any(row->stale, REGION_CHUNKS) &&
        (!(g->flags & GROUP_FLAG_NEEDS_RESYNC) || g->since == GROUP_SINCE_NONE))
        AUDIT_FAIL(a, "region %u has stale chunks, and its group is complete", row->region);
    if (row->changed_at < row->heads.birth)
        AUDIT_FAIL(a, "region %u has changed at slot %llu, and its row says %llu", row->region,
                   LLU(row->heads.birth), LLU(row->changed_at));
    for (unsigned i = 0; i < REGION_CHUNKS && (item->page || row->heads.state != POINTER_DATA); i++)
        if (bit_get(row->present, i) !=
            (item->page && item->page->pointer[i].state != POINTER_NEVER))
            AUDIT_FAIL(a, "region %u and its row disagree about chunk %u", row->region, i);
}

static void audit_page(struct audit *a, const struct image_item *item)
{
    uint64_t birth = 0;
    for (unsigned i = 0; item->page && i < PAGE_POINTERS; i++)
        birth = birth > item->page->pointer[i].birth ? birth : item->page->pointer[i].birth;
    a->complete &= item->page != NULL;
    if (!item->page && !a->view->damaged)
        AUDIT_FAIL(a, "the page of the map at place %llu is not durable",
                   LLU(item->pointer->place));
    if (item->page && birth != item->pointer->birth)
        AUDIT_FAIL(a, "the page of the map for block %llu has the birth %llu, and its parent %llu",
                   LLU(item->block), LLU(birth), LLU(item->pointer->birth));
}

static void on_item(void *user, const struct image_item *item)
{
    struct audit *a = user;
    if (item->level == IMAGE_HEADS)
        audit_row(a, item);
    if (pointer_has_place(item->pointer))
        take_place(a, item);
    if (item->level == IMAGE_BLOCK)
        audit_block(a, item);
    else if (item->pointer->state == POINTER_DATA)
        audit_page(a, item);
}

/* N5. Each used place was found in the bitmap, so it remains to compare the numbers. The blocks
 * below a replaced page stay allocated for good. */
static void audit_totals(struct audit *a)
{
    uint64_t allocated = 0, known = a->n_places + a->root->retired_blocks;
    for (uint32_t zone = 0; zone < a->view->ck->cluster->geometry.bitmap_pages; zone++)
        allocated += bits_count((const void *)bitmap_of(a, zone), ZONE_BLOCKS);
    bool leaks = a->root->replaced_pages > 0;
    if (leaks && !a->view->damaged && !a->view->node->io_failed)
        AUDIT_FAIL(a, "%u pages of the map were replaced on an intact disk",
                   a->root->replaced_pages);
    if (a->root->retired_blocks > 0 && !a->view->node->io_failed)
        AUDIT_FAIL(a, "%llu blocks are retired, and no write has failed",
                   LLU(a->root->retired_blocks));
    if (leaks ? allocated < known : allocated != known)
        AUDIT_FAIL(a, "the bitmap has %llu blocks, the map uses %llu, and %llu are retired",
                   LLU(allocated), LLU(a->n_places), LLU(a->root->retired_blocks));
    if (!leaks && a->counted_places != a->data_places)
        AUDIT_FAIL(a, "the rows count %llu blocks, and the leaves have %llu",
                   LLU(a->counted_places), LLU(a->data_places));
}

static void audit_group(struct audit *a, const struct group_page *g)
{
    bool needs_resync = g->flags & GROUP_FLAG_NEEDS_RESYNC, begun = g->since != GROUP_SINCE_NONE;
    if (g->resync_start > g->applied.slot ||
        (begun && (!needs_resync || !g->resync_start || g->since >= g->resync_start)))
        AUDIT_FAIL(a, "resync began at %llu since %llu, at slot %llu%s: impossible",
                   LLU(g->resync_start), LLU(g->since), LLU(g->applied.slot),
                   needs_resync ? "" : ", complete");
    audit_absent_chunks(a, g);
}

void ck_audit_root(struct ck_view *v, const struct root *r, bool thorough)
{
    struct audit a = {.view = v, .root = r, .thorough = thorough, .complete = true};
    v->audits++;
    image_walk(v->node, r, on_item, &a);
    if (!image_is_whole(v->node, r)) {
        if (!v->damaged)
            AUDIT_FAIL(&a, "%s", "a page of meta is not durable");
        return;
    }
    const struct group_page *g = image_group(v->node, r, SIM_GROUP);
    if (g)
        audit_group(&a, g);
    else if (v->created && !v->damaged && r->tail_lsn > v->created_lsn)
        AUDIT_FAIL(&a, "%s", "the group has no page");
    if (a.complete)
        audit_totals(&a);
}

void ck_audit_view(struct ck_view *v)
{
    ck_look_at_root(v);
    const struct root *r = image_root(v->meta);
    if (r)
        ck_audit_root(v, r, true);
    else if (!v->damaged)
        CK_FAIL(v->ck, "%s: audit: no root is valid", v->node->host);
}
