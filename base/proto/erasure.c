/* SPDX-License-Identifier: Apache-2.0 */
/* See erasure.h. */
#include "base/proto/erasure.h"

static void xor_blocks(uint8_t *restrict to, const uint8_t *restrict a, const uint8_t *restrict b)
{
    for (size_t i = 0; i < BLOCK_SIZE; i += sizeof(uint64_t)) {
        uint64_t x, y;
        memcpy(&x, a + i, sizeof x);
        memcpy(&y, b + i, sizeof y);
        x ^= y;
        memcpy(to + i, &x, sizeof x);
    }
}

uint32_t erasure_make(unsigned position, struct stripe_fragment a, struct stripe_fragment b,
                      uint8_t *to)
{
    assert(a.position != b.position && position >= POSITION_FIRST_BLOCK &&
           position <= POSITION_PARITY);

    if (position == a.position || position == b.position) {
        const struct stripe_fragment *same = position == a.position ? &a : &b;
        memcpy(to, same->data, BLOCK_SIZE);
        return same->crc;
    }

    xor_blocks(to, a.data, b.data);
    return erasure_third_crc(a.crc, b.crc);
}

/* Fragment k of stripe s is the block s * step + k * distance of an entry. */
struct entry_form {
    unsigned position[2];
    uint32_t step, distance;
};

static const struct entry_form logged_form = {
    {POSITION_FIRST_BLOCK, POSITION_SECOND_BLOCK}, STRIPE_BLOCKS, 1};

static struct entry_form stored_form(const struct entry *e, unsigned position)
{
    return (struct entry_form){
        {position, erasure_temporary_position(position)}, 1, e->nblocks / STRIPE_BLOCKS};
}

static struct stripe_fragment fragment_of(struct entry *e, const struct entry_form *form,
                                          uint32_t stripe, unsigned k)
{
    uint32_t i = stripe * form->step + k * form->distance;
    return (struct stripe_fragment){form->position[k], entry_block_data(e, i), entry_crcs(e)[i]};
}

/* Returns a copy of a coded WRITE that has other fragments of the same stripes, or another order.
 */
static struct entry *convert_entry(struct arena *arena, struct entry *e, struct entry_form from,
                                   struct entry_form to)
{
    if (e->kind != ENTRY_WRITE || !(e->flags & ENTRY_CODED))
        return entry_ref(e);

    struct buf *meta =
        buf_alloc_must(arena, offsetof(struct entry, u) + e->nblocks * sizeof(uint32_t));
    struct entry *result = memcpy(meta->data, e, offsetof(struct entry, u));
    result->meta = meta;
    result->payload = buf_alloc_must(arena, entry_payload_bytes(e));
    result->payload_off = 0;

    /* Any two fragments of a stripe give each of its three fragments. */
    for (uint32_t s = 0; s < e->nblocks / STRIPE_BLOCKS; s++) {
        for (unsigned k = 0; k < ARRAY_LEN(to.position); k++) {
            size_t i = s * to.step + k * to.distance;
            entry_crcs(result)[i] =
                erasure_make(to.position[k], fragment_of(e, &from, s, 0),
                             fragment_of(e, &from, s, 1), result->payload->data + i * BLOCK_SIZE);
        }
    }

    return result;
}

struct entry *erasure_split(struct arena *arena, struct entry *e, unsigned position)
{
    return convert_entry(arena, e, logged_form, stored_form(e, position));
}

struct entry *erasure_join(struct arena *arena, struct entry *e, unsigned position)
{
    return convert_entry(arena, e, stored_form(e, position), logged_form);
}
