/* SPDX-License-Identifier: Apache-2.0 */
/* See answer.h. */
#include "nbdserver/volume/read/answer.h"

#include "base/util/crc32c.h"

uint32_t answer_data_status(const struct msg *m)
{
    if (m->type == MSG_DATA)
        return m->u.data.status;
    return m->type == MSG_BLOCK_STATUS_REPLY ? m->u.block_status.status : DATA_BEHIND;
}

const char *answer_check(const struct msg *m, const struct group_read *r)
{
    struct block_range asked = group_read_member_range(r);
    uint32_t status = answer_data_status(m), ask = r->query.ask;
    if (status != DATA_OK && status != DATA_CACHED)
        return NULL;

    if (ask == MSG_BLOCK_STATUS) {
        uint64_t n = 0;
        for (uint32_t i = 0; m->type == MSG_BLOCK_STATUS_REPLY && i < m->u.block_status.n; i++)
            n += m->u.block_status.extent[i].nblocks;

        /* The extents may end before the range does. */
        bool fits_range = n > 0 && n <= asked.nblocks && m->u.block_status.block == asked.block;
        if (!fits_range || m->u.block_status.n > r->query.most)
            return "it sent block status for a range that was not requested";
        return NULL;
    }

    if (m->type != MSG_DATA || m->u.data.status != (ask == MSG_CACHE ? DATA_CACHED : DATA_OK))
        return "its reply does not match the type of the request";
    if (m->u.data.block != asked.block || m->u.data.nblocks != asked.nblocks)
        return "it sent DATA for a range that was not requested";
    return NULL;
}

int answer_verify(const struct msg *m, const struct buf *payload)
{
    /* The replica has verified the blocks in this very memory. */
    if (m->u.data.shared_slot)
        return -1;

    const uint8_t *p = payload ? payload->data : NULL;
    uint32_t n_left = m->u.data.payload_len / BLOCK_SIZE;

    for (uint32_t i = 0; i < m->u.data.nblocks; i++) {
        /* The payload leaves out the zero blocks. */
        if (bit_get(m->u.data.zero, i)) {
            if (m->u.data.crc[i] != CRC32C_ZERO_BLOCK)
                return (int)i;
            continue;
        }

        if (crc32c_block(p, --n_left) != m->u.data.crc[i])
            return (int)i;
        p += BLOCK_SIZE;
    }
    return -1;
}

/*
 * The payload holds the nonzero blocks in order. Moves each block to its position, starting with
 * the last, and fills the gaps with zeroes.
 */
struct buf *answer_expand(struct arena *arena, const struct msg *m, struct buf *payload)
{
    uint32_t n = m->u.data.nblocks, packed = m->u.data.payload_len / BLOCK_SIZE;
    if (packed == 0)
        return NULL;

    /* A shared buffer has its zeroes already. */
    if (m->u.data.shared_slot)
        return buf_ref(payload);

    /* The payload is expanded in place if it has room and no other user. */
    struct buf *to = payload;
    if (payload->cap < n * BLOCK_SIZE || payload->refs > 1)
        to = buf_alloc_must(arena, n * BLOCK_SIZE);
    else
        buf_ref(to);
    if (packed == n && to == payload)
        return to;

    for (uint32_t i = n; i-- > 0;) {
        uint8_t *at = to->data + (size_t)i * BLOCK_SIZE;
        if (bit_get(m->u.data.zero, i))
            memset(at, 0, BLOCK_SIZE);
        else
            memmove(at, payload->data + (size_t)--packed * BLOCK_SIZE, BLOCK_SIZE);
    }

    assert(packed == 0);
    return to;
}
