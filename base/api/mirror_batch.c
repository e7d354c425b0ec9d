/* SPDX-License-Identifier: Apache-2.0 */
/* See mirror_batch.h. */
#include "base/api/mirror_batch.h"

#include <zstd.h>

#include "base/api/lost_sector.h"
#include "base/tls/pki.h"
#include "base/util/must.h"

#define ZSTD_LEVEL 1

uint32_t mirror_batch_run(const struct mirror_batch *b, uint32_t i)
{
    uint32_t n = 1;
    while (n < ENTRY_MAX_BLOCKS && i + n < b->n && b->block[i + n] == b->block[i] + n &&
           b->state[i + n] == b->state[i])
        n++;
    return n;
}

json_t *mirror_batch_to_json(const struct mirror_batch *b)
{
    json_t *ranges = json_array();
    for (uint32_t i = 0, n; i < b->n; i += n) {
        n = mirror_batch_run(b, i);
        json_array_append_new(ranges, json_pack("[Ii]", (json_int_t)b->block[i], (int)n));
    }
    return ranges;
}

bool mirror_batch_from_json(const json_t *json, struct mirror_batch *ret)
{
    json_int_t first, n, end = 0;
    *ret = (struct mirror_batch){0};
    for (size_t i = 0; i < json_array_size(json); i++) {
        if (json_unpack(json_array_get(json, i), "[II!]", &first, &n) < 0)
            return false;

        /* The ranges must ascend without overlaps, and fit into one batch. */
        bool is_valid_start = first >= end && first <= INT64_MAX / BLOCK_SIZE;
        if (!is_valid_start || n < 1 || n > BATCH_BLOCKS_MAX - ret->n)
            return false;

        for (end = first; end < first + n; end++)
            ret->block[ret->n++] = (uint64_t)end;
    }

    return ret->n > 0;
}

static const char *hash_block(const uint8_t *block, char text[PKI_DIGEST_TEXT_BYTES])
{
    struct pki_digest digest = pki_digest(block, BLOCK_SIZE);
    return pki_digest_text(&digest, text);
}

json_t *mirror_batch_hashes(uint8_t *buffer, uint32_t n)
{
    char all[BATCH_BLOCKS_MAX][BATCH_HASH_DIGITS], text[PKI_DIGEST_TEXT_BYTES];
    assert(n > 0 && n <= BATCH_BLOCKS_MAX);
    for (size_t i = 0; i < n; i++)
        if (mirror_batch_lost_flags(buffer, n)[i])
            memset(all[i], BATCH_LOST_DIGIT, sizeof *all);
        else
            memcpy(all[i], hash_block(buffer + i * BLOCK_SIZE, text), sizeof *all);
    return json_stringn((const char *)all, n * sizeof *all);
}

static enum batch_state state_of(const uint8_t *block, const char *hash)
{
    char text[PKI_DIGEST_TEXT_BYTES];
    if (hash && memcmp(hash, hash_block(block, text), BATCH_HASH_DIGITS) == 0)
        return BATCH_EQUAL;
    return block[0] == 0 && memcmp(block, block + 1, BLOCK_SIZE - 1) == 0 ? BATCH_ZERO : BATCH_DATA;
}

void *mirror_batch_encode(uint8_t *buffer, uint32_t n, const char *hashes, size_t *ret_bytes)
{
    uint8_t state[BATCH_BLOCKS_MAX];
    size_t len = 0;
    assert(n <= BATCH_BLOCKS_MAX && (!*hashes || strlen(hashes) == (size_t)n * BATCH_HASH_DIGITS));

    /* Move the blocks with data to the front of the buffer, and append the states. */
    for (size_t i = 0; i < n; i++) {
        const uint8_t *block = buffer + i * BLOCK_SIZE;
        state[i] = mirror_batch_lost_flags(buffer, n)[i]
                       ? BATCH_LOST
                       : state_of(block, *hashes ? hashes + i * BATCH_HASH_DIGITS : NULL);

        if (state[i] != BATCH_DATA)
            continue;
        memmove(buffer + len, block, BLOCK_SIZE);
        len += BLOCK_SIZE;
    }
    memcpy(buffer + len, state, n);

    size_t room = ZSTD_compressBound(len + n);
    void *reply = must_realloc(NULL, room);
    ZSTD_CCtx *zstd = ZSTD_createCCtx();
    assert(zstd);
    ZSTD_CCtx_setParameter(zstd, ZSTD_c_compressionLevel, ZSTD_LEVEL);
    ZSTD_CCtx_setParameter(zstd, ZSTD_c_checksumFlag, 1);
    *ret_bytes = ZSTD_compress2(zstd, reply, room, buffer, len + n);
    assert(!ZSTD_isError(*ret_bytes));
    ZSTD_freeCCtx(zstd);
    return reply;
}

bool mirror_batch_decode(struct mirror_batch *b, const void *reply, size_t reply_bytes,
                         uint8_t *buffer)
{
    size_t len = ZSTD_decompress(buffer, BATCH_BUFFER_BYTES, reply, reply_bytes), n_data = 0;
    if (ZSTD_isError(len) || len < b->n)
        return false;

    memcpy(b->state, buffer + len - b->n, b->n);
    for (uint32_t i = 0; i < b->n; i++) {
        if (b->state[i] > BATCH_LOST)
            return false;
        n_data += b->state[i] == BATCH_DATA;
    }
    return len == n_data * BLOCK_SIZE + b->n;
}

void mirror_batch_mark_lost(struct mirror_batch *b, uint8_t *buffer, const struct uuid *cluster)
{
    size_t from = 0, to = 0; /* The blocks with data, before and after the change. */
    for (uint32_t i = 0; i < b->n; i++) {
        from += b->state[i] == BATCH_DATA;
        to += b->state[i] == BATCH_DATA || b->state[i] == BATCH_LOST;
    }

    /* The data spreads out in place, so the last block moves first. */
    for (uint32_t i = b->n; from < to;) {
        if (b->state[--i] == BATCH_DATA) {
            memcpy(buffer + --to * BLOCK_SIZE, buffer + --from * BLOCK_SIZE, BLOCK_SIZE);
        } else if (b->state[i] == BATCH_LOST) {
            lost_sector_mark_block(buffer + --to * BLOCK_SIZE, cluster, b->block[i] * BLOCK_SIZE);
            b->state[i] = BATCH_DATA;
        }
    }
}
