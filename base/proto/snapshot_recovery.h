/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The marks of a group that `qbd recover --zero-lost` has founded anew. Such a lead group has lost
 * its table, and adopts the snapshots that its further groups still have (W16).
 */
#ifndef QBD_BASE_PROTO_SNAPSHOT_RECOVERY_H
#define QBD_BASE_PROTO_SNAPSHOT_RECOVERY_H

#include "base/proto/table.h"

/* The handled_recoveries of a new lead group until it has adopted the snapshots of its further
 * groups. */
#define SNAPSHOT_RECOVERY_DUE UINT32_MAX
/* The owner of an adopted snapshot, whose blocks the lead group lacks. The hashes of parties are
 * odd. */
#define SNAPSHOT_RECOVERY_OWNER 2u

static inline bool snapshot_recovery_is_due(const struct label *lead)
{
    return lead->handled_recoveries == SNAPSHOT_RECOVERY_DUE;
}

static inline bool snapshot_recovery_has_adopted(const struct snapshot_row *row)
{
    return row && row->owner == SNAPSHOT_RECOVERY_OWNER;
}

/* The counters of a new log exceed those of the lost one. Its members can therefore tell a reader
 * that a position is gone, and do not wait for it. */
static inline uint64_t snapshot_recovery_first_counter(const struct label *founding)
{
    return (uint64_t)founding->recoveries << 20;
}

#endif
