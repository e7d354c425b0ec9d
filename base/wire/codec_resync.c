/* SPDX-License-Identifier: Apache-2.0 */
/* Codecs for the messages of resync, repair and scrub (docs/internals/resync.md): region listings,
 * chunk deltas, blocks, digests and log histories.
 *
 * Invariants:
 * - As in base/wire/codec.c, a decoder checks every field.
 * - A reply other than SOURCE_OK carries only its status and the fields that identify the
 *   request. */
#include "base/util/bits.h"
#include "base/util/crc32c.h"
#include "base/wire/codec.h"

/* ---- listings ---- */

static bool regions_are_valid(const struct listed_region *region, uint32_t n)
{
    for (uint32_t i = 0; i < n; i++)
        if (region[i].reserved != 0 || (i > 0 && region[i].region <= region[i - 1].region))
            return false;
    return true;
}

size_t wire_encode_regions_reply(const struct msg *m, uint8_t *to)
{
    struct wire_regions_reply *w = (void *)to;
    if (w->status != SOURCE_OK) {
        *w = (struct wire_regions_reply){.status = w->status};
        return sizeof *w;
    }

    const struct listed_region *region = m->u.regions_reply.region;
    assert(w->n <= REGIONS_PER_MESSAGE && regions_are_valid(region, w->n));
    w->stable = m->u.regions_reply.stable;
    wire_encode_membership((uint8_t *)&w->membership, m->u.regions_reply.membership);
    return sizeof *w + wire_put(w + 1, region, w->n * sizeof *region);
}

const char *wire_decode_regions_reply(const struct body *b, struct msg *m)
{
    const struct wire_regions_reply *w = (const void *)b->p;
    const struct listed_region *region = (const void *)(b->p + sizeof *w);
    if (w->status > SOURCE_BUSY || w->n > REGIONS_PER_MESSAGE || w->more > 1 || w->reserved != 0)
        return "a malformed REGIONS_REPLY";
    if (b->len != sizeof *w + w->n * sizeof *region)
        return "a REGIONS_REPLY whose length does not match its list";

    /* A reply without SOURCE_OK has nothing but its status. */
    if (w->status == SOURCE_OK
            ? !membership_is_valid(&w->membership) || !regions_are_valid(region, w->n)
            : !bytes_are_zero((const uint8_t *)w + sizeof w->status, sizeof *w - sizeof w->status))
        return "a REGIONS_REPLY with a malformed membership or list";

    m->u.regions_reply.stable = w->stable;
    m->u.regions_reply.membership = w->status == SOURCE_OK ? &w->membership : NULL;
    m->u.regions_reply.region = region;
    return NULL;
}

/* ---- deltas ---- */

const char *wire_decode_chunks(const struct body *b, struct msg *m)
{
    const struct wire_chunks *w = (const void *)b->p;
    if (w->reserved != 0)
        return "a malformed CHUNKS";
    return NULL;
}

size_t wire_encode_chunks_reply(const struct msg *m, uint8_t *to)
{
    struct wire_chunks_reply *w = (void *)to;
    if (w->status != SOURCE_OK) {
        *w = (struct wire_chunks_reply){.status = w->status, .region = w->region};
        return sizeof *w;
    }

    w->stable = m->u.chunks_reply.stable;
    memcpy(w->zero, m->u.chunks_reply.zero, sizeof w->zero);
    return sizeof *w +
           wire_put(w + 1, m->u.chunks_reply.changed_at, REGION_CHUNKS * sizeof(uint64_t));
}

const char *wire_decode_chunks_reply(const struct body *b, struct msg *m)
{
    const struct wire_chunks_reply *w = (const void *)b->p;
    bool ok = w->status == SOURCE_OK;
    if (w->status > SOURCE_BUSY ||
        b->len != sizeof *w + (ok ? REGION_CHUNKS * sizeof(uint64_t) : 0))
        return "a CHUNKS_REPLY with an unknown status or a wrong length";

    bool has_content =
        bits_any(w->zero, REGION_CHUNKS) || !bytes_are_zero(&w->at, sizeof w->at) || w->stable != 0;
    if (!ok && has_content)
        return "a CHUNKS_REPLY with unexpected content for its status";

    m->u.chunks_reply.stable = w->stable;
    m->u.chunks_reply.zero = ok ? w->zero : NULL;
    m->u.chunks_reply.changed_at = ok ? (const void *)(b->p + sizeof *w) : NULL;
    return NULL;
}

/* ---- blocks ---- */

static bool blocks_are_valid(const struct wire_blocks *w)
{
    if (w->nblocks < 1 || w->nblocks > ENTRY_MAX_BLOCKS || w->most > w->nblocks)
        return false;

    /* Passing over snapshots needs a view to start from, and a range within one chunk. */
    bool may_skip = w->view > 0 && w->block % ENTRY_MAX_BLOCKS + w->nblocks <= ENTRY_MAX_BLOCKS;
    if (w->skips > may_skip || w->flags > BLOCKS_FLAGS)
        return false;

    /* `want` has no bit beyond the range. */
    return bits_next(w->want, w->nblocks, ENTRY_MAX_BLOCKS) == ENTRY_MAX_BLOCKS;
}

const char *wire_decode_blocks(const struct body *b, struct msg *m)
{
    const struct wire_blocks *w = (const void *)b->p;
    if (!blocks_are_valid(w) || !wire_range_valid(w->block, w->nblocks))
        return "a BLOCKS with an invalid range or view";
    return NULL;
}

/* Returns the payload's size in bytes, which covers the blocks that are in no bitmap. Returns
 * UINT32_MAX if a bitmap marks a block outside the range, two bitmaps mark the same block, or a
 * marked block has the wrong birth or CRC for its bitmap. */
static uint32_t blocks_payload_bytes(const struct wire_blocks_reply *w, const uint64_t *birth,
                                     const uint32_t *crc)
{
    uint64_t highest_bound = w->flags & BLOCKS_WITH_BOUNDS ? w->at.slot : 0;
    uint32_t n = 0;
    for (uint32_t i = 0; i < ENTRY_MAX_BLOCKS; i++) {
        bool zero = bit_get(w->zero, i);
        unsigned damaged = bit_get(w->bad, i) + bit_get(w->lost, i);
        unsigned marks = zero + damaged + bit_get(w->omitted, i);
        /* A block of the range is in at most one bitmap, and any other block in none. */
        if (marks > (i < w->nblocks))
            return UINT32_MAX;

        if ((zero && crc[i] != CRC32C_ZERO_BLOCK) ||
            (damaged && (crc[i] != 0 || birth[i] > highest_bound)))
            return UINT32_MAX;
        n += i < w->nblocks && marks == 0;
    }
    return n * BLOCK_SIZE;
}

size_t wire_encode_blocks_reply(const struct msg *m, uint8_t *to)
{
    struct wire_blocks_reply *w = (void *)to;
    if (w->status != SOURCE_OK) {
        *w = (struct wire_blocks_reply){
            .status = w->status, .nblocks = w->nblocks, .block = w->block};
        return sizeof *w;
    }

    assert(w->nblocks >= 1 && w->nblocks <= ENTRY_MAX_BLOCKS);
    w->stable = m->u.blocks_reply.stable;
    memcpy(w->zero, m->u.blocks_reply.zero, sizeof w->zero);
    memcpy(w->bad, m->u.blocks_reply.bad, sizeof w->bad);
    memcpy(w->lost, m->u.blocks_reply.lost, sizeof w->lost);
    memcpy(w->omitted, m->u.blocks_reply.omitted, sizeof w->omitted);
    assert(blocks_payload_bytes(w, m->u.blocks_reply.birth, m->u.blocks_reply.crc) ==
           m->u.blocks_reply.payload_len);

    size_t len =
        sizeof *w + wire_put(w + 1, m->u.blocks_reply.birth, w->nblocks * sizeof(uint64_t));
    return len + wire_put(to + len, m->u.blocks_reply.crc, w->nblocks * sizeof(uint32_t));
}

const char *wire_decode_blocks_reply(const struct body *b, struct msg *m)
{
    const struct wire_blocks_reply *w = (const void *)b->p;
    bool ok = w->status == SOURCE_OK;
    bool count_is_valid = w->nblocks >= 1 && w->nblocks <= ENTRY_MAX_BLOCKS;
    if (w->status > SOURCE_BUSY || !count_is_valid || !wire_range_valid(w->block, w->nblocks))
        return "a BLOCKS_REPLY with an invalid range or status";
    if (b->len != WIRE_BLOCKS_REPLY_BYTES(ok ? w->nblocks : 0))
        return "a BLOCKS_REPLY whose length does not match its checksums";

    const uint64_t *birth = ok ? (const void *)(b->p + sizeof *w) : NULL;
    const uint32_t *crc = ok ? (const void *)(birth + w->nblocks) : NULL;
    if (!ok && (b->payload_len != 0 ||
                !bytes_are_zero(&w->at, sizeof *w - offsetof(struct wire_blocks_reply, at))))
        return "a BLOCKS_REPLY with unexpected content for its status";

    if (w->snapshot > w->at.slot || w->flags > BLOCKS_FLAGS)
        return "a BLOCKS_REPLY with an invalid snapshot";
    if (ok && blocks_payload_bytes(w, birth, crc) != b->payload_len)
        return "a BLOCKS_REPLY whose payload length does not match its bitmaps";

    m->u.blocks_reply.stable = w->stable;
    m->u.blocks_reply.birth = birth;
    m->u.blocks_reply.crc = crc;
    m->u.blocks_reply.zero = ok ? w->zero : NULL;
    m->u.blocks_reply.bad = ok ? w->bad : NULL;
    m->u.blocks_reply.lost = ok ? w->lost : NULL;
    m->u.blocks_reply.omitted = ok ? w->omitted : NULL;
    m->u.blocks_reply.payload_len = b->payload_len;
    return NULL;
}

/* ---- histories ---- */

size_t wire_encode_history(const struct msg *m, uint8_t *to)
{
    struct wire_history *w = (void *)to;
    w->log.n = m->u.history.log->n;
    assert(w->log.n <= HISTORY_RUNS);
    memcpy(w->log.run, m->u.history.log->run, w->log.n * sizeof w->log.run[0]);
    return sizeof *w;
}

const char *wire_decode_history(const struct body *b, struct msg *m)
{
    const struct wire_history *w = (const void *)b->p;
    if (w->outvoted > 1 || w->reserved != 0 || !log_history_is_valid(&w->log) ||
        !bytes_are_zero(w->log.run + w->log.n, (HISTORY_RUNS - w->log.n) * sizeof w->log.run[0]))
        return "a malformed HISTORY";
    m->u.history.log = &w->log;
    return NULL;
}

/* ---- scrub: a chunk that is not comparable has no digest ---- */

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

    /* The next region must be a later one, so that a scrub always advances. */
    bool next_is_later = w->next > w->region || w->next == UINT32_MAX;
    bool has_content = w->applied != 0 || bits_any(w->comparable, REGION_CHUNKS) || w->next != 0;
    if (ok ? !next_is_later : has_content)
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
    bool count_is_valid = w->nblocks <= ENTRY_MAX_BLOCKS && ok == (w->nblocks > 0);
    bool is_chunk =
        w->block % ENTRY_MAX_BLOCKS == 0 && wire_range_valid(w->block, ENTRY_MAX_BLOCKS);
    if (w->status > SOURCE_BUSY || !count_is_valid || !is_chunk)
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
