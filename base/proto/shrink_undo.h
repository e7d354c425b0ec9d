/* SPDX-License-Identifier: Apache-2.0 */
/* The snapshot that can undo a shrink (S8 in docs/internals/resize.md).
 *
 * One entry has both the smaller size and this snapshot. The snapshot must keep the former size, so
 * its change of the table has that size in the field `clone`, which other snapshots leave zero. */
#ifndef QBD_BASE_PROTO_SHRINK_UNDO_H
#define QBD_BASE_PROTO_SHRINK_UNDO_H

#include "base/proto/table.h"

/* The level of a label whose entry has such a snapshot. */
#define SHRINK_UNDO_LEVEL 4u

/* The low bits of the snapshot's owner are this tag, which no other owner has. The remaining bits
 * say for how many seconds the snapshot stays, so that this outlives the catalog. */
#define SHRINK_UNDO_TAG 10u
#define SHRINK_UNDO_TAG_BITS 4

static inline uint32_t shrink_undo_owner(uint32_t keep_s)
{
    assert(keep_s <= UINT32_MAX >> SHRINK_UNDO_TAG_BITS);
    return keep_s << SHRINK_UNDO_TAG_BITS | SHRINK_UNDO_TAG;
}

static inline bool shrink_undo_owns(const struct snapshot_row *row)
{
    return row->owner % (1u << SHRINK_UNDO_TAG_BITS) == SHRINK_UNDO_TAG;
}

static inline uint32_t shrink_undo_keep_s(const struct snapshot_row *row)
{
    return row->owner >> SHRINK_UNDO_TAG_BITS;
}

/* Returns the size before the shrink, or 0 if the change is no such snapshot. */
static inline uint64_t shrink_undo_former_blocks(const struct table_change *c)
{
    return c->verb == TABLE_SNAPSHOT ? c->clone : 0;
}

static inline void shrink_undo_set_former_blocks(struct table_change *c, uint64_t size_blocks)
{
    assert(c->verb == TABLE_SNAPSHOT);
    c->clone = size_blocks;
}

#endif
