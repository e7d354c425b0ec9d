/* SPDX-License-Identifier: Apache-2.0 */
/* The marks of a group that `qbd recover --zero-lost` has founded anew (W16). */
#ifndef QBD_BASE_RPC_SALVAGE_H
#define QBD_BASE_RPC_SALVAGE_H

#include "base/proto/table.h"

/* The handled_recoveries of a new root until it has adopted the snapshots of its followers. */
#define SALVAGE_UNHANDLED UINT32_MAX
/* The owner of an adopted snapshot, whose blocks the root lacks. The hashes of parties are odd. */
#define SALVAGE_OWNER 2u

static inline bool salvage_is_due(const struct label *root)
{
    return root->handled_recoveries == SALVAGE_UNHANDLED;
}

static inline bool snapshot_is_salvaged(const struct snapshot_row *row)
{
    return row && row->owner == SALVAGE_OWNER;
}

/* The rounds of a new log exceed those of the lost one. Its members can therefore tell a reader
 * that a position is gone, and do not wait for it. */
static inline uint64_t salvage_first_round(const struct label *founding)
{
    return (uint64_t)founding->recoveries << 20;
}

#endif
