/* SPDX-License-Identifier: Apache-2.0 */
/* Checks a replica's writes to its extents, and the space that it returns to the host. audit.c
 * records how the durable checkpoint header uses each place, and wal.c records the slabs that the
 * durable log refers to. */
#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "tests/sim/checks/internal.h"

/* A block that is about to be written. */
struct written {
    uint64_t place;
    uint32_t crc;
    enum ck_use use;
    struct ck_crc sent;
    bool large; /* It belongs to a large write, and not to write-back. */
};

/* ---- proposed blocks ---- */

static bool crc_is_noted(const struct ck_crc *c)
{
    return c->slot != 0;
}

/* Returns the checksum's element of the hash table, or the free element for it. */
static struct ck_crc *crc_place(const struct checks *ck, uint32_t crc)
{
    uint32_t i = (crc * 0x9e3779b1u) & (ck->cap_by_crc - 1);
    while (crc_is_noted(&ck->by_crc[i]) && ck->by_crc[i].crc != crc)
        i = (i + 1) & (ck->cap_by_crc - 1);
    return &ck->by_crc[i];
}

static void grow_crcs(struct checks *ck)
{
    struct ck_crc *old = ck->by_crc;
    uint32_t n = ck->cap_by_crc;
    ck->cap_by_crc = n ? 2 * n : 1u << 11;
    ck->by_crc = must_calloc(ck->cap_by_crc, sizeof *old);
    for (uint32_t i = 0; i < n; i++)
        if (crc_is_noted(&old[i]))
            *crc_place(ck, old[i].crc) = old[i];
    free(old);
}

static void note_crc(struct checks *ck, const struct ck_entry *e, uint32_t crc)
{
    if (2 * (ck->n_by_crc + 1) > ck->cap_by_crc)
        grow_crcs(ck);
    struct ck_crc *c = crc_place(ck, crc);
    ck->n_by_crc += !crc_is_noted(c);
    c->crc = crc;
    c->group = c->slot == 0 || c->group == e->f.group ? e->f.group : 0;
    if (c->slot == 0 || e->f.slot < c->slot)
        c->slot = e->f.slot & (INT32_MAX >> 1);
}

void ck_note_crcs(struct checks *ck, const struct ck_entry *e)
{
    uint32_t crc[2];
    for (uint32_t i = 0; e->f.kind == ENTRY_WRITE && i < e->f.nblocks; i++) {
        memcpy(&crc[i % 2], e->data + sizeof e->f + i * sizeof *crc, sizeof *crc);
        note_crc(ck, e, crc[i % 2]);
        if (i % 2 == 1 && (e->f.flags & ENTRY_CODED))
            note_crc(ck, e, model_xor_crc(crc[0], crc[1]));
    }
}

void ck_note_block(struct checks *ck, uint32_t crc, const uint8_t *data)
{
    struct ck_crc *c = ck->cap_by_crc ? crc_place(ck, crc) : NULL;
    if (c && crc_is_noted(c) && !c->like_page)
        c->like_page = image_looks_like_table(data) || image_looks_like_map(data);
}

static struct ck_crc find_crc(const struct checks *ck, uint32_t crc)
{
    return ck->cap_by_crc ? *crc_place(ck, crc) : (struct ck_crc){0};
}

/* ---- places ---- */

struct ck_owner *ck_owner(struct ck_disk *disk, uint64_t place)
{
    disk->owner =
        store_reserve(disk->owner, &disk->n_owners, (uint32_t)place + 1, sizeof *disk->owner);
    return &disk->owner[place];
}

void ck_refer(struct ck_view *v, uint32_t slab, const struct ck_entry *e, uint32_t index)
{
    v->disk->reference = store_reserve(v->disk->reference, &v->disk->n_references, slab + 1,
                                       sizeof *v->disk->reference);
    v->disk->reference[slab] =
        (struct ck_reference){v, e->f.slot, e->hash, {e->f.block, e->f.nblocks}, index};
}

void ck_refer_no_more(struct ck_view *v, uint64_t slot)
{
    for (uint32_t i = 0; i < v->disk->n_references; i++)
        if (v->disk->reference[i].slot == slot && v->disk->reference[i].member == v)
            v->disk->reference[i].slot = 0;
}

/* A value that the disk would not give, time after time, is lost to this replica, and its slabs are
 * free. */
static bool is_unrecoverable(const struct ck_view *v, uint64_t slot)
{
    const struct acceptor *a = v->node->io_failed ? peek_acceptor_by_key(v->node, v->key) : NULL;
    for (uint32_t i = 0; a && i < a->n_lost; i++)
        if (a->lost[i] == slot)
            return true;
    return false;
}

/* Returns the reference if a restart would take the place for a part of an entry's value. */
static const struct ck_reference *reference_to(const struct ck_disk *disk, uint64_t place)
{
    const struct ck_reference *r =
        place / SLAB_BLOCKS < disk->n_references ? &disk->reference[place / SLAB_BLOCKS] : NULL;
    const struct ck_view *v = r ? r->member : NULL;
    bool needed = ck_is_followed(v) && !v->dropped && r->slot > v->checkpoint_applied &&
                  ck_view_hash(v, r->slot) == r->hash;
    return needed && !is_unrecoverable(v, r->slot) ? r : NULL;
}

/* Returns true if the written block may be a version of this block of the member. */
static bool is_version_of(const struct ck_view *v, uint64_t block, const struct written *w)
{
    if (w->use != CK_DATA || w->large)
        return false;
    if (!ck_is_followed(v))
        return true;
    const struct model *m = v->group->model;
    struct model_fragment f = model_fragment(m, &v->identity, block);
    const struct model_block *b = model_block(m, f.block);
    for (uint32_t i = b ? b->n : 0; i-- > 0;)
        if (model_fragment_crc(m, f, b->version[i].slot) == w->crc)
            return true;
    return v->group->model->all->stale;
}

/* Returns the member's block that a large write has at this place. */
static uint64_t referred_block(const struct ck_reference *r, uint64_t place)
{
    uint64_t i = r->index + place % SLAB_BLOCKS, n = r->blocks.nblocks / 2;
    if (!model_is_coded(r->member->group->model))
        return r->blocks.block + i;
    return r->blocks.block / 2 + (i < n ? i : MODEL_TEMPORARY + i - n);
}

static bool is_held(const struct ck_owner *o)
{
    const struct model *m = o->member->group->model;
    return model_version_is_held(m, model_fragment(m, &o->member->identity, o->block).block,
                                 o->pointer.birth, o->member->commit);
}

/* Write-back may still be busy with a dropped predecessor of the member. v may be NULL. */
static bool may_write_back(const struct ck_view *v, uint64_t slot)
{
    return v && (!ck_is_followed(v) || slot <= v->commit ||
                 (v->earliest_lsn && v->disk->checkpoint_tail_lsn <= v->created_lsn));
}

/* Returns what is wrong with the write, or NULL. Write-back may overwrite a block with another
 * version of it, because the WAL has that version. */
static const char *check_write(struct ck_disk *disk, const struct written *w)
{
    const struct ck_owner *o = ck_owner(disk, w->place);
    const struct ck_reference *r = reference_to(disk, w->place);
    bool used = o->checkpoint == disk->durable_checkpoint && o->checkpoint != 0;
    if (used && o->use == CK_MAP)
        return "over a page of the map of the durable checkpoint header";
    if (used && !is_version_of(o->member, o->block, w))
        return "over another block's data of the durable checkpoint header";
    if (used && ck_is_followed(o->member) && o->pointer.state == POINTER_DATA &&
        o->pointer.crc != w->crc && !disk->ck->models.stale && is_held(o))
        return "over a block that a snapshot holds (N4)";
    if (r && !is_version_of(r->member, referred_block(r, w->place), w))
        return "over a large write that its log refers to";
    const struct ck_view *first = ck_view_on(disk, w->sent.group),
                         *second = ck_view_on(disk, member_sibling_key(w->sent.group));
    if (!w->large && w->use == CK_DATA && (first || second) &&
        !may_write_back(first, w->sent.slot) && !may_write_back(second, w->sent.slot))
        return "the data of an entry that is not durably committed";
    return NULL;
}

/* A run has so many blocks that a page of a map or of a table may have the checksum of one. */
static struct ck_crc find_proposed(const struct checks *ck, const uint8_t *block, uint32_t crc)
{
    struct ck_crc sent = find_crc(ck, crc);
    bool is_another = sent.slot != 0 && !sent.like_page &&
                      (image_looks_like_map(block) || image_looks_like_table(block));
    MARK_IF(is_another, "checker: a page has the checksum of a proposed block");
    return is_another ? (struct ck_crc){0} : sent;
}

void ck_extent_written(struct ck_disk *disk, const struct sim_disk *d, uint64_t off,
                       const uint8_t *data, uint64_t len, unsigned flags)
{
    struct checks *ck = disk->ck;
    struct written w = {.place = image_place(d, off),
                        .large = flags & (IO_DURABLE | IO_FLUSH_FOLLOWS)};
    ck_advance(disk); /* The records that refer to the place are read before it changes. */
    for (const uint8_t *p = data; p < data + len && !ck->cluster->broken;
         p += BLOCK_SIZE, w.place++) {
        w.crc = crc32c(p, BLOCK_SIZE);
        bool is_zero = w.crc == CRC32C_ZERO_BLOCK;
        w.sent = is_zero ? (struct ck_crc){0} : find_proposed(ck, p, w.crc);
        bool is_known = is_zero || w.sent.slot != 0;
        w.use = image_looks_like_map(p) ? CK_MAP : CK_DATA;
        if (is_known && ck_owner(disk, w.place)->use == CK_DATA)
            w.use = CK_DATA; /* A block with a few small bytes can look like pointers. */
        if (!is_known && ck_has_snapshots(ck) && image_looks_like_table(p))
            w.use = CK_MAP;
        if (!is_known && w.use == CK_DATA)
            DISK_FAIL(disk, "writes a block that no front end ever sent (checksum %08x)", w.crc);
        if (disk->damaged || !check_write(disk, &w))
            continue;
        ck_look_at_checkpoint(disk);
        const char *wrong = check_write(disk, &w);
        if (wrong)
            DISK_FAIL(disk, "writes at place %llu %s (checkpoint %llu)", LLU(w.place), wrong,
                      LLU(disk->durable_checkpoint));
    }
}

/* Recovery uses the older checkpoint header if the newer one has rotted, so neither may refer to
 * the space. */
void ck_extent_discarded(struct ck_disk *disk, const struct sim_disk *d, uint64_t off, uint64_t len)
{
    uint64_t first = image_place(d, off);
    ck_look_at_checkpoint(disk);
    for (uint64_t place = first; place < first + len / BLOCK_SIZE && !disk->damaged; place++) {
        uint64_t checkpoint = ck_owner(disk, place)->checkpoint;
        if (checkpoint != 0 && checkpoint + 1 >= disk->durable_checkpoint)
            DISK_FAIL(disk,
                      "returns place %llu to the host, although checkpoint %llu refers to it and "
                      "the newest is %llu",
                      LLU(place), LLU(checkpoint), LLU(disk->durable_checkpoint));
        if (reference_to(disk, place))
            DISK_FAIL(disk, "returns place %llu to the host, although its log refers to it",
                      LLU(place));
    }
}
