/* SPDX-License-Identifier: Apache-2.0 */
/* Codecs for the messages that fetch committed data: reads, block status, tables and catch-up.
 *
 * Invariant: as in base/wire/codec.c, a decoder checks every field. */
#include "base/util/crc32c.h"
#include "base/wire/codec.h"

/* ---- reads ---- */

static bool read_is_possible(uint16_t type, uint32_t nblocks, uint32_t most)
{
    if (nblocks == 0)
        return false;
    if (type == MSG_BLOCK_STATUS)
        return most >= 1 && most <= STATUS_EXTENTS_PER_MESSAGE;
    return nblocks <= ENTRY_MAX_BLOCKS && most == 0;
}

/* READ, CACHE and BLOCK_STATUS */
const char *wire_decode_read(const struct body *b, struct msg *m)
{
    const struct wire_read *w = (const void *)b->p;
    if (!read_is_possible(m->type, w->nblocks, w->most) || !wire_range_valid(w->block, w->nblocks))
        return "a READ, CACHE or BLOCK_STATUS with an invalid range";

    /* A read of a snapshot names its position, and has no watermark. */
    if (uuid_is_zero(&w->snapshot.id) ? !bytes_are_zero(&w->snapshot, sizeof w->snapshot)
                                      : w->snapshot.at.slot == 0 || w->watermark != 0)
        return "a READ, CACHE or BLOCK_STATUS with an invalid snapshot";

    if (w->born_after > w->born_through || (w->born_through && m->type != MSG_BLOCK_STATUS))
        return "a READ, CACHE or BLOCK_STATUS with an invalid range of births";
    return NULL;
}

/* Returns the payload's size in bytes. A frame has the blocks that are not in the zero map, and a
 * shared buffer has all blocks. Returns UINT32_MAX if the map marks a block outside the range, or a
 * block whose CRC is not that of zeroes. */
static uint32_t data_payload_bytes(const struct msg *m)
{
    uint32_t nblocks = m->u.data.nblocks, n = nblocks;
    for (uint32_t w = 0; w < WIRE_ZERO_WORDS; w++) {
        for (uint64_t left = m->u.data.zero[w]; left; left &= left - 1, n--) {
            uint32_t i = w * 64 + (uint32_t)__builtin_ctzll(left);
            if (i >= nblocks || m->u.data.crc[i] != CRC32C_ZERO_BLOCK)
                return UINT32_MAX;
        }
    }
    return (m->u.data.shared_slot ? nblocks : n) * BLOCK_SIZE;
}

/* This bit of wire_data.status announces the newest_birth of a DATA_OK. */
#define DATA_HAS_BIRTH (1u << 8)
/* The upper half of the status has the shared_slot of a DATA_OK. */
#define DATA_SLOT_SHIFT 16u

size_t wire_encode_data(const struct msg *m, uint8_t *to)
{
    struct wire_data *w = (void *)to;
    assert(w->status <= DATA_CACHED && w->nblocks <= ENTRY_MAX_BLOCKS);
    assert(w->status == DATA_OK ? w->nblocks >= 1 : m->u.data.payload_len == 0);
    if (w->status != DATA_OK)
        return sizeof *w;

    memcpy(w->zero, m->u.data.zero, sizeof w->zero);
    if (m->u.data.never)
        memcpy(w->never, m->u.data.never, sizeof w->never);
    assert(data_payload_bytes(m) == m->u.data.payload_len);
    size_t len = sizeof *w + wire_put(w + 1, m->u.data.crc, w->nblocks * sizeof(uint32_t));

    w->status |= (uint32_t)m->u.data.shared_slot << DATA_SLOT_SHIFT;

    /* Only a coded group sends a birth. A DATA without one keeps the format that all versions know.
     */
    if (m->u.data.newest_birth == 0)
        return len;
    w->status |= DATA_HAS_BIRTH;
    return len + wire_put(to + len, &m->u.data.newest_birth, sizeof(uint64_t));
}

const char *wire_decode_data(const struct body *b, struct msg *m)
{
    static const uint64_t no_zero[WIRE_ZERO_WORDS];
    const struct wire_data *w = (const void *)b->p;
    bool ok = ((uint16_t)w->status & ~DATA_HAS_BIRTH) == DATA_OK;
    bool has_birth = ok && (w->status & DATA_HAS_BIRTH);
    m->u.data.status = ok ? DATA_OK : w->status;
    m->u.data.shared_slot = (uint16_t)(w->status >> DATA_SLOT_SHIFT);

    bool range_is_valid = w->nblocks <= ENTRY_MAX_BLOCKS && wire_range_valid(w->block, w->nblocks);
    if (m->u.data.status > DATA_CACHED || !range_is_valid || (ok && w->nblocks == 0))
        return "a DATA with an invalid range or status";

    /* The checksums follow the fixed part, and then the birth, which is never 0 if it is announced.
     */
    size_t len = sizeof *w + (ok ? w->nblocks * sizeof(uint32_t) : 0);
    m->u.data.newest_birth = 0;
    if (has_birth && b->len == len + sizeof(uint64_t))
        memcpy(&m->u.data.newest_birth, b->p + len, sizeof(uint64_t));
    if (has_birth ? m->u.data.newest_birth == 0 : b->len != len)
        return "a DATA whose length does not match its checksums";

    if (m->u.data.shared_slot && b->payload_len > 0)
        return "a DATA with both a payload and a shared buffer";

    /* A shared buffer has all blocks. */
    m->u.data.payload_len = m->u.data.shared_slot ? w->nblocks * BLOCK_SIZE : b->payload_len;
    m->u.data.crc = ok ? (const void *)(b->p + sizeof *w) : NULL;
    m->u.data.zero = ok ? w->zero : NULL;
    m->u.data.never = ok ? w->never : NULL;

    /* A block that was never written must also be in the zero map. */
    for (unsigned i = 0; i < WIRE_ZERO_WORDS; i++)
        if (w->never[i] & ~w->zero[i])
            return "a DATA with data for a block that was never written";

    if (!ok)
        return b->payload_len == 0 && memcmp(w->zero, no_zero, sizeof no_zero) == 0
                   ? NULL
                   : "a DATA with unexpected content for its status";
    if (data_payload_bytes(m) != m->u.data.payload_len)
        return "a DATA whose payload length does not match its zero map";
    return NULL;
}

/* ---- block status ---- */

/* SHARED may accompany data, zeroes or a hole. NEVER needs a hole, and CHANGED stands alone. */
static bool flags_are_valid(uint32_t flags)
{
    const uint32_t hole = STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO;
    uint32_t contents = flags & ~(uint32_t)STATUS_EXTENT_SHARED;
    return contents == 0 || contents == STATUS_EXTENT_ZERO || contents == hole ||
           flags == (hole | STATUS_EXTENT_NEVER) || flags == STATUS_EXTENT_CHANGED;
}

/* Checks that no extent is empty, adjacent extents differ, and every hole reads as zeroes. */
static bool extents_are_valid(uint64_t block, const struct status_extent *extent, uint32_t n)
{
    uint64_t nblocks = 0;
    for (uint32_t i = 0; i < n; i++) {
        const struct status_extent *x = &extent[i];
        if (x->nblocks == 0 || !flags_are_valid(x->flags))
            return false;
        if (i > 0 && x->flags == extent[i - 1].flags)
            return false;
        nblocks += x->nblocks;
    }
    return wire_range_valid(block, nblocks);
}

size_t wire_encode_block_status_reply(const struct msg *m, uint8_t *to)
{
    struct wire_block_status_reply *w = (void *)to;
    const struct status_extent *extent = m->u.block_status.extent;
    assert(w->n <= STATUS_EXTENTS_PER_MESSAGE && (w->status == DATA_OK) == (w->n > 0));
    assert(extents_are_valid(w->block, extent, w->n));
    return sizeof *w + wire_put(w + 1, extent, w->n * sizeof *extent);
}

const char *wire_decode_block_status_reply(const struct body *b, struct msg *m)
{
    const struct wire_block_status_reply *w = (const void *)b->p;
    const struct status_extent *extent = (const void *)(b->p + sizeof *w);
    if (w->n > STATUS_EXTENTS_PER_MESSAGE || b->len != sizeof *w + w->n * sizeof *extent)
        return "a BLOCK_STATUS_REPLY whose length does not match its list";

    bool is_refusal = w->status == DATA_BEHIND || w->status == DATA_GONE;
    if (w->status == DATA_OK ? w->n == 0 : !is_refusal || w->n != 0)
        return "a BLOCK_STATUS_REPLY with an unknown status or without extents";
    if (!extents_are_valid(w->block, extent, w->n))
        return "a BLOCK_STATUS_REPLY with invalid extents";

    m->u.block_status.extent = w->n > 0 ? extent : NULL;
    return NULL;
}

/* ---- tables ---- */

const char *wire_decode_table(const struct body *b, struct msg *m)
{
    const struct wire_table *w = (const void *)b->p;
    if (w->wants_space > 1 || w->reserved != 0)
        return "a malformed TABLE";
    return NULL;
}

static size_t table_reply_bytes(const struct table_reply *r)
{
    if (r->status != SOURCE_OK)
        return sizeof *r;
    const struct group_table *t = table_reply_table(r);
    return sizeof *r + table_bytes(t) + (r->has_space ? t->n_rows * sizeof(uint64_t) : 0);
}

size_t wire_encode_table_reply(const struct msg *m, uint8_t *to)
{
    return wire_put(to, m->u.table_reply, table_reply_bytes(m->u.table_reply));
}

const char *wire_decode_table_reply(const struct body *b, struct msg *m)
{
    const struct table_reply *w = m->u.table_reply;
    const struct group_table *t = table_reply_table(w);
    bool ok = w->status == SOURCE_OK;
    if (w->status > SOURCE_BUSY || w->has_space > ok || !membership_is_valid(&w->membership))
        return "a malformed TABLE_REPLY";

    /* table_reply_bytes() reads the table's header, so the body must contain that first. */
    if ((ok && b->len < sizeof *w + sizeof *t) || b->len != table_reply_bytes(w))
        return "a malformed TABLE_REPLY";

    if (ok &&
        (!table_is_valid(t, table_bytes(t)) || t->version != w->membership.label.table_version))
        return "a TABLE_REPLY with an invalid table";
    return NULL;
}

/* ---- catch-up ---- */

size_t wire_encode_catchup_entry(const struct msg *m, uint8_t *to)
{
    return wire_encode_entry(to, m, m->u.catchup_entry.entry);
}

const char *wire_decode_catchup_entry(const struct body *b, struct msg *m)
{
    return wire_decode_entry(b, 0, &m->u.catchup_entry.entry);
}

const char *wire_decode_catchup_end(const struct body *b, struct msg *m)
{
    const struct wire_catchup_end *w = (const void *)b->p;
    if (w->status > CATCHUP_UNMATCHED || w->reserved != 0)
        return "a malformed CATCHUP_END";
    return NULL;
}
