/* SPDX-License-Identifier: Apache-2.0 */
/* After a shrink, the root's label says how far data may still lie beyond the volume's end
 * (docs/internals/resize.md).
 *
 * The label stores this end in MiB, in a field that otherwise only followers use. Version 0.2 keeps
 * that field of a root and ignores it, so it needs no new format level. */
#ifndef QBD_BASE_PROTO_SHRINK_H
#define QBD_BASE_PROTO_SHRINK_H

#include "base/proto/membership.h"

#define SHRINK_UNIT_BLOCKS UINT64_C(256)

/* Returns the block at which the untrimmed range ends, or 0 if there is no such range. */
static inline uint64_t shrink_untrimmed_end(const struct label *l)
{
    return label_is_follower(l) ? 0 : l->root_table_version * SHRINK_UNIT_BLOCKS;
}

/* The spans of a volume cover at most 2^28 MiB, so the end fits. */
static inline void shrink_set_untrimmed_end(struct label *root, uint64_t block)
{
    root->root_table_version = (uint32_t)((block + SHRINK_UNIT_BLOCKS - 1) / SHRINK_UNIT_BLOCKS);
}

#endif
