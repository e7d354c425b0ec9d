/* SPDX-License-Identifier: Apache-2.0 */
/* Checks the preconditions of a resync (docs/internals/resync.md). An incomplete replica must
 * say so in every vote (Invariant V), and must not act as a source. A source serves data as of
 * an applied position, with the front ends' checksums. */
#include "base/util/crc32c.h"
#include "replica/group/group.h"
#include "tests/sim/checks/internal.h"

bool ck_is_incomplete(struct ck_view *v)
{
    /* A record counts only if it is above the checkpoint's applied slot, and the process knows that
     * it is durable. */
    bool record = v->record_slot > v->checkpoint_applied;
    return record ? v->record_incomplete && v->told : v->checkpoint_incomplete;
}

void ck_says_complete(struct ck_view *v, uint32_t needs_resync, const char *what)
{
    if (needs_resync) {
        v->told = true;
        return;
    }
    if (v->disk->damaged || !ck_is_incomplete(v))
        return;
    ck_look_at_checkpoint(v->disk);
    if (ck_is_incomplete(v) && !v->group->cluster->broken)
        VIEW_FAIL(v, "completeness: its %s counts, and what is durable says that it needs a resync",
                  what);
}

/* A listing must describe the applied position, and not a later commit. Only the store knows that
 * position, so this check reads its memory. */
static void lists(struct ck_view *v, const struct wire_regions_reply *r)
{
    uint64_t applied = store_applied(peek_store(v->disk->shard), v->key);
    ck_committed_is_chosen(v, r->at.slot, "REGIONS_REPLY");
    if (r->at.slot > applied)
        VIEW_FAIL(v, "resync: it lists its regions as of slot %llu, and has applied %llu",
                  LLU(r->at.slot), LLU(applied));
    if (r->membership.slot > r->at.slot)
        VIEW_FAIL(v, "resync: it lists as of slot %llu with the voters of slot %llu",
                  LLU(r->at.slot), LLU(r->membership.slot));
}

static bool is_of_former(const struct wire_blocks_reply *r)
{
    return r->flags & BLOCKS_OF_FORMER;
}

/* A peer uses a temporary fragment only for the entry that its birth names. */
static void gives_temporary(struct ck_view *v, const struct wire_blocks_reply *r, uint32_t i,
                            uint64_t birth, uint32_t crc)
{
    struct model_fragment f = model_fragment(v->group->model, &v->identity, r->block + i);
    uint32_t want;
    if (!((r->bad[i / 64] | r->lost[i / 64] | r->zero[i / 64]) >> (i % 64) & 1) && birth > 0 &&
        ck_block_at(v->group, f, birth, &want) == CK_KNOWN && crc != want)
        VIEW_FAIL(v, "resync: its temporary fragment of block %llu is not that of slot %llu",
                  LLU(f.block), LLU(birth));
}

static void gives_blocks(struct ck_view *v, const struct wire_header *h,
                         const struct wire_blocks_reply *r)
{
    struct ck_group *grp = v->group;
    const uint64_t *birth = (const void *)(r + 1);
    const uint32_t *crc = (const void *)(birth + r->nblocks);
    if (r->nblocks > ENTRY_MAX_BLOCKS || h->body_len < WIRE_BLOCKS_REPLY_BYTES(r->nblocks))
        return;
    ck_committed_is_chosen(v, r->at.slot, "BLOCKS_REPLY");
    if (!is_of_former(r))
        ck_note_stable(grp, &v->identity, r->stable, "a BLOCKS_REPLY");
    uint64_t slot = r->snapshot ? r->snapshot : r->at.slot;
    for (uint32_t i = 0; i < r->nblocks && !grp->cluster->broken; i++) {
        struct model_fragment f = model_fragment(grp->model, &v->identity, r->block + i);
        uint32_t want;
        if (f.is_temporary && !is_of_former(r)) {
            gives_temporary(v, r, i, birth[i], crc[i]);
            continue;
        }
        if ((r->bad[i / 64] | r->lost[i / 64]) >> (i % 64) & 1) {
            if (birth[i] && !grp->model->all->stale &&
                model_lowest_birth(grp->model, f.block, slot) > birth[i])
                VIEW_FAIL(v, "resync: the damaged block %llu has changed after its bound %llu",
                          LLU(r->block + i), LLU(birth[i]));
            continue;
        }
        if (is_of_former(r)) /* The field then says through which slot the blocks are exact. */
            slot = max_u64(r->stable, birth[i]);
        if (member_is_witness(&v->identity) && birth[i] == 0) {
            if (model_lowest_birth(grp->model, f.block, slot) > r->stable)
                VIEW_FAIL(v, "witness: it lacks block %llu at slot %llu, and %llu is stable",
                          LLU(r->block + i), LLU(slot), LLU(r->stable));
            continue;
        }
        uint32_t is = r->zero[i / 64] >> (i % 64) & 1 ? CRC32C_ZERO_BLOCK : crc[i];
        if (ck_block_at(grp, f, slot, &want) == CK_KNOWN && is != want)
            VIEW_FAIL(v,
                      "resync: its data of block %llu has checksum %08x at slot %llu, and the "
                      "chosen log makes it %08x",
                      LLU(r->block + i), is, LLU(slot), want);
    }
}

void ck_serves(struct ck_view *v, const struct wire_header *h, const uint8_t *body)
{
    static const uint32_t least[] = {sizeof(struct wire_regions_reply),
                                     sizeof(struct wire_chunks_reply),
                                     sizeof(struct wire_blocks_reply)};
    unsigned kind = h->type == MSG_REGIONS_REPLY  ? 0
                    : h->type == MSG_CHUNKS_REPLY ? 1
                    : h->type == MSG_BLOCKS_REPLY ? 2
                                                  : 3;
    uint32_t status;
    if (kind == 3 || h->body_len < least[kind] || v->group->cluster->broken)
        return;
    memcpy(&status, body, sizeof status);
    if (status != SOURCE_OK)
        return;
    if (kind != 2 || !is_of_former((const void *)body))
        ck_says_complete(v, 0, "a source's reply");
    if (kind == 0)
        lists(v, (const void *)body);
    else if (kind == 2)
        gives_blocks(v, h, (const void *)body);
}
