/* SPDX-License-Identifier: Apache-2.0 */
/* What a replica may write to its extents, and what it may return to the host. audit.c notes what
 * the durable root uses each place for, and wal.c notes the slabs that the durable log refers to.
 */
#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "replica/group/group.h"
#include "replica/store/common/util.h"
#include "tests/sim/checks/internal.h"
#include "tests/sim/workload/side_groups.h"

#define VIEW_FAIL(v, fmt, ...) CK_FAIL((v)->ck, "%s: " fmt, (v)->node->host, __VA_ARGS__)

/* A block that is about to be written. */
struct written {
    uint64_t place;
    uint32_t crc;
    enum ck_use use;
    uint32_t slot;   /* For CK_DATA: the lowest slot with such a block, or 0 if there is none. */
    bool in_further; /* A further volume has such a block. */
    bool large;      /* It belongs to a large write, and not to write-back. */
};

struct ck_owner *ck_owner(struct ck_view *v, uint64_t place)
{
    v->owner = store_reserve(v->owner, &v->n_owners, (uint32_t)place + 1, sizeof *v->owner);
    return &v->owner[place];
}

void ck_refer(struct ck_view *v, uint32_t slab, uint64_t slot, uint64_t hash, uint64_t block)
{
    v->reference = store_reserve(v->reference, &v->n_references, slab + 1, sizeof *v->reference);
    v->reference[slab] = (struct ck_reference){.slot = slot, .hash = hash, .block = block};
}

void ck_refer_no_more(struct ck_view *v, uint64_t slot)
{
    for (uint32_t i = 0; i < v->n_references; i++)
        if (v->reference[i].slot == slot)
            v->reference[i].slot = 0;
}

/* A value that the disk would not give, time after time, is lost to this replica, and its slabs are
 * free. */
static bool is_unrecoverable(const struct ck_view *v, uint64_t slot)
{
    const struct replica_group *g = v->node->io_failed && v->node->replica
                                        ? replica_find_group(v->node->replica, SIM_GROUP)
                                        : NULL;
    for (uint32_t i = 0; g && i < g->acceptor.n_lost; i++)
        if (g->acceptor.lost[i] == slot)
            return true;
    return false;
}

/* Returns the reference if a restart would take the place for a part of an entry's value. */
static const struct ck_reference *reference_to(const struct ck_view *v, uint64_t place)
{
    const struct ck_reference *r =
        place / SLAB_BLOCKS < v->n_references ? &v->reference[place / SLAB_BLOCKS] : NULL;
    bool needed =
        r && !v->dropped && r->slot > v->root_applied && ck_view_hash(v, r->slot) == r->hash;
    return needed && !is_unrecoverable(v, r->slot) ? r : NULL;
}

/* Returns true if the written block may be a version of this block. */
static bool is_version_of(const struct checks *ck, uint64_t block, const struct written *w)
{
    const struct model_block *b = model_block(ck->model, block);
    if (w->use != CK_DATA || w->large || !b)
        return false;
    for (uint32_t i = b->n; i-- > 0;)
        if (b->version[i].crc == w->crc)
            return true;
    return ck->models.stale;
}

/* Returns what is wrong with the write, or NULL. Write-back may overwrite a block with another
 * version of it, because the WAL has that version. */
static const char *judge_write(struct ck_view *v, const struct written *w)
{
    const struct ck_owner *o = ck_owner(v, w->place);
    const struct ck_reference *r = reference_to(v, w->place);
    bool used = o->checkpoint == v->root_checkpoint && o->checkpoint != 0;
    if (used && o->use == CK_MAP)
        return "over a page of the map of the durable root";
    if (used && (o->use == CK_DATA ? !is_version_of(v->ck, o->block, w)
                                   : (w->use != CK_SIDE_DATA && !w->in_further) || w->large))
        return "over another block's data of the durable root";
    if (used && o->use == CK_DATA && o->pointer.state == POINTER_DATA && o->pointer.crc != w->crc &&
        !v->ck->models.stale &&
        model_version_is_held(v->ck->model, o->block, o->pointer.birth, v->commit))
        return "over a block that a snapshot holds (N4)";
    if (r && !is_version_of(v->ck, r->block + w->place % SLAB_BLOCKS, w))
        return "over a large write that its log refers to";
    if (!w->large && w->slot > v->commit)
        return "the data of an entry that is not durably committed";
    return NULL;
}

/* A run has so many blocks that a page of a map or of a table may have the checksum of one. */
static struct ck_crc find_proposed(const struct checks *ck, const uint8_t *block, uint32_t crc)
{
    struct ck_crc sent = ck_find_crc(ck, crc);
    bool is_another = sent.slot != 0 && !sent.like_page &&
                      (image_looks_like_map(block) || image_looks_like_table(block));
    MARK_IF(is_another, "checker: a page has the checksum of a proposed block");
    return is_another ? (struct ck_crc){0} : sent;
}

void ck_extent_written(struct ck_view *v, const struct sim_disk *d, uint64_t off,
                       const uint8_t *data, uint64_t len, unsigned flags)
{
    struct checks *ck = v->ck;
    struct written w = {.place = image_place(d, off), .large = flags & IO_DURABLE};
    ck_view_advance(v); /* The records that refer to the place are read before it changes. */
    for (const uint8_t *p = data; p < data + len && !ck->cluster->broken;
         p += BLOCK_SIZE, w.place++) {
        w.crc = crc32c(p, BLOCK_SIZE);
        struct ck_crc sent = find_proposed(ck, p, w.crc);
        w.slot = w.crc == CRC32C_ZERO_BLOCK ? 0 : sent.slot;
        w.in_further = sent.in_further;
        w.use = side_groups_wrote(p) ? CK_SIDE_DATA : image_looks_like_map(p) ? CK_MAP : CK_DATA;
        if (w.slot && w.use == CK_MAP && ck_owner(v, w.place)->use == CK_DATA)
            w.use = CK_DATA; /* A block with a few small bytes can look like pointers. */
        if (w.slot == 0 && !w.in_further && w.crc != CRC32C_ZERO_BLOCK &&
            ck->model->n_snapshots > 0 && image_looks_like_table(p))
            w.use = CK_MAP;
        ck->stats.extent_blocks++;
        if (w.use == CK_DATA && w.slot == 0 && !w.in_further && w.crc != CRC32C_ZERO_BLOCK)
            VIEW_FAIL(v, "writes a block that no front end ever sent (checksum %08x)", w.crc);
        if (w.use != CK_DATA || w.in_further)
            w.slot = 0;
        if (v->damaged || !judge_write(v, &w))
            continue;
        ck_look_at_root(v);
        const char *wrong = judge_write(v, &w);
        if (wrong)
            VIEW_FAIL(v, "writes at place %llu %s (checkpoint %llu, commit %llu)", LLU(w.place),
                      wrong, LLU(v->root_checkpoint), LLU(v->commit));
    }
}

/* Recovery uses the older root if the newer one has rotted, so neither may refer to the space. */
void ck_extent_discarded(struct ck_view *v, const struct sim_disk *d, uint64_t off, uint64_t len)
{
    uint64_t first = image_place(d, off);
    ck_look_at_root(v);
    for (uint64_t place = first; place < first + len / BLOCK_SIZE && !v->damaged; place++) {
        uint64_t checkpoint = ck_owner(v, place)->checkpoint;
        if (checkpoint != 0 && checkpoint + 1 >= v->root_checkpoint)
            VIEW_FAIL(v,
                      "returns place %llu to the host, although checkpoint %llu refers to it and "
                      "the newest is %llu",
                      LLU(place), LLU(checkpoint), LLU(v->root_checkpoint));
        if (reference_to(v, place))
            VIEW_FAIL(v, "returns place %llu to the host, although its log refers to it",
                      LLU(place));
    }
}
