/* SPDX-License-Identifier: Apache-2.0 */
/* The 2+1 erasure code, and the addresses of its fragments (docs/internals/erasure.md).
 *
 * A stripe is two adjacent blocks of a coded group. Its three fragments are the first block, the
 * second block and their XOR, so each fragment is the XOR of the other two. The member at position
 * p keeps fragment p of stripe s as its block s. Until the write is stable, it keeps another one as
 * its block TEMPORARY_BLOCK + s.
 *
 * Entries have the group's addresses. All other messages have the addresses of the member. */
#ifndef QBD_BASE_PROTO_ERASURE_H
#define QBD_BASE_PROTO_ERASURE_H

#include "base/proto/entry.h"
#include "base/util/crc32c.h"

#define TEMPORARY_BLOCK (GROUP_BLOCKS_MAX / STRIPE_BLOCKS)
#define TEMPORARY_REGION ((uint32_t)(TEMPORARY_BLOCK / REGION_BLOCKS))

/* Returns the position whose fragments a member at this position keeps as its temporary ones. */
static inline unsigned erasure_temporary_position(unsigned position)
{
    return position == POSITION_FIRST_BLOCK ? POSITION_SECOND_BLOCK : POSITION_FIRST_BLOCK;
}

/* Returns the checksum of a stripe's third fragment. CRC32C is affine, so it needs no data, and a
 * fragment that is computed wrongly never gets a valid checksum. */
static inline uint32_t erasure_third_crc(uint32_t a, uint32_t b)
{
    return a ^ b ^ CRC32C_ZERO_BLOCK;
}

/* One fragment of a stripe. */
struct stripe_fragment {
    unsigned position;
    const uint8_t *data; /* BLOCK_SIZE bytes. */
    uint32_t crc;
};

/* Writes the fragment of a position to `to`, and returns its checksum. `a` and `b` must have
 * different positions and the same birth, and must not overlap `to`. */
uint32_t erasure_make(unsigned position, struct stripe_fragment a, struct stripe_fragment b,
                      uint8_t *to);

/* Convert a WRITE with ENTRY_CODED to the form that a member stores, and back. That form has the
 * own fragments of all stripes, and then the temporary ones. Both functions return a new reference,
 * for any other entry to the entry itself. They ignore the arena's limit. */
struct entry *erasure_split(struct arena *arena, struct entry *e, unsigned position);
struct entry *erasure_join(struct arena *arena, struct entry *e, unsigned position);

/* The blocks of a member that an entry changes. They are one range, or two of equal length. */
struct entry_ranges {
    unsigned n;
    uint32_t nblocks;
    uint64_t block[2];
};

static inline struct entry_ranges entry_ranges_of(const struct entry *e)
{
    uint64_t stripe = e->block / STRIPE_BLOCKS;
    if (e->flags & ENTRY_CODED)
        return (struct entry_ranges){
            2, e->nblocks / STRIPE_BLOCKS, {stripe, TEMPORARY_BLOCK + stripe}};
    return (struct entry_ranges){e->nblocks > 0, e->nblocks, {e->block}};
}

#define ERASURE_NAME "2+1" /* In the API and on the command line. */

#endif
