/* SPDX-License-Identifier: Apache-2.0 */
/* Codecs for the scrub messages (docs/internals/resync.md#9-scrub): chunk digests, the checksums of
 * one chunk's blocks, and the operator's request for a pass.
 *
 * Invariants:
 * - As in base/proto/codec.c, a decoder checks every field.
 * - A reply other than SOURCE_OK carries only its status and the fields that identify the request.
 * - A chunk that is not comparable has no digest. */
#include "base/util/bits.h"
#include "base/proto/codec.h"

const char *wire_decode_digests(const struct body *b, struct msg *m)
{
    const struct wire_digests *w = (const void *)b->p;
    if (w->reserved != 0)
        return "a malformed DIGESTS";
    return NULL;
}

size_t wire_encode_digests_reply(const struct msg *m, uint8_t *to)
{
    struct wire_digests_reply *w = (void *)to;
    if (w->status != SOURCE_OK) {
        *w = (struct wire_digests_reply){.status = w->status, .region = w->region};
        return sizeof *w;
    }
    struct chunk_digest *chunk = (void *)(w + 1);
    assert(w->next > w->region || w->next == UINT32_MAX);
    for (unsigned i = 0; i < REGION_CHUNKS; i++)
        chunk[i] =
            bit_get(w->comparable, i) ? m->u.digests_reply.chunk[i] : (struct chunk_digest){0, 0};
    return sizeof *w + REGION_CHUNKS * sizeof *chunk;
}

const char *wire_decode_digests_reply(const struct body *b, struct msg *m)
{
    const struct wire_digests_reply *w = (const void *)b->p;
    const struct chunk_digest *chunk = (const void *)(b->p + sizeof *w);
    bool ok = w->status == SOURCE_OK;
    if (w->status > SOURCE_BUSY || w->reserved != 0)
        return "a malformed DIGESTS_REPLY";
    if (b->len != sizeof *w + (ok ? REGION_CHUNKS * sizeof *chunk : 0))
        return "a DIGESTS_REPLY whose length does not match its digests";
    if (ok ? w->next <= w->region && w->next != UINT32_MAX
           : w->applied != 0 || bits_any(w->comparable, REGION_CHUNKS) || w->next != 0)
        return "a DIGESTS_REPLY with an invalid next region, or unexpected content for its status";
    for (unsigned i = 0; ok && i < REGION_CHUNKS; i++)
        if (bit_get(w->comparable, i) ? chunk[i].changed_at > w->applied
                                      : chunk[i].changed_at != 0 || chunk[i].digest != 0)
            return "a DIGESTS_REPLY with an invalid chunk";
    m->u.digests_reply.chunk = ok ? chunk : NULL;
    return NULL;
}

const char *wire_decode_crcs(const struct body *b, struct msg *m)
{
    const struct wire_crcs *w = (const void *)b->p;
    if (w->block % ENTRY_MAX_BLOCKS != 0 || !wire_range_valid(w->block, 1))
        return "a CRCS whose block is not the start of a chunk";
    return NULL;
}

size_t wire_encode_crcs_reply(const struct msg *m, uint8_t *to)
{
    struct wire_crcs_reply *w = (void *)to;
    if (w->status != SOURCE_OK) {
        *w = (struct wire_crcs_reply){.status = w->status, .block = w->block};
        return sizeof *w;
    }
    assert(w->nblocks >= 1 && w->nblocks <= ENTRY_MAX_BLOCKS && w->changed_at <= w->applied);
    return sizeof *w + wire_put(w + 1, m->u.crcs_reply.crc, w->nblocks * sizeof(uint32_t));
}

const char *wire_decode_crcs_reply(const struct body *b, struct msg *m)
{
    const struct wire_crcs_reply *w = (const void *)b->p;
    bool ok = w->status == SOURCE_OK;
    if (w->status > SOURCE_BUSY || w->nblocks > ENTRY_MAX_BLOCKS || ok != (w->nblocks > 0) ||
        w->block % ENTRY_MAX_BLOCKS != 0 || !wire_range_valid(w->block, ENTRY_MAX_BLOCKS))
        return "a CRCS_REPLY with an invalid range or status";
    if (b->len != sizeof *w + w->nblocks * sizeof(uint32_t))
        return "a CRCS_REPLY whose length does not match its checksums";
    if (w->changed_at > w->applied || (!ok && w->applied != 0))
        return "a CRCS_REPLY with invalid slots";
    m->u.crcs_reply.crc = ok ? (const void *)(b->p + sizeof *w) : NULL;
    return NULL;
}

const char *wire_decode_scrub(const struct body *b, struct msg *m)
{
    const struct wire_scrub *w = (const void *)b->p;
    if ((w->flags & ~SCRUB_AT_FULL_RATE) != 0 || w->reserved != 0)
        return "a malformed SCRUB";
    return NULL;
}
