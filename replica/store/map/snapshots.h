/* SPDX-License-Identifier: Apache-2.0 */
/* A group's table of snapshots in memory (docs/internals/snapshots.md#the-table-on-disk).
 *
 * Invariants:
 *  - Write-back uses the table as it was at the freeze, because only its commit is durable.
 *  - Whenever a snapshot loses its data, a reclaim pass is recorded together with that table. */
#ifndef QBD_REPLICA_STORE_MAP_SNAPSHOTS_H
#define QBD_REPLICA_STORE_MAP_SNAPSHOTS_H

#include "replica/store/map/table_pages.h"
#include "replica/store/map/views.h"

/* A zeroed struct has the empty table. */
struct snapshots {
    struct group_table *table; /* As of the applied slot. */
    struct views *views;
    bool dirty; /* The next checkpoint must store the table. */
    struct reclaim_record reclaim;
    struct views *frozen_views; /* As of the last freeze. */
    struct table_pages stored;
};

void snapshots_free(struct snapshots *s);
/* Sets the table that is on disk, and takes ownership of it. */
void snapshots_load(struct snapshots *s, struct group_table *table);
/* Replaces the table, and takes ownership of the new one, which may be NULL. */
void snapshots_replace(struct snapshots *s, struct group_table *table);
/* Requests a reclaim pass over the versions that a snapshot at this slot or a later slot saw. */
void snapshots_request_reclaim(struct snapshots *s, uint64_t slot);
/* Call it when the overlay is frozen. Returns true if write-back must store s->stored.next. */
bool snapshots_freeze(struct snapshots *s);

static inline bool snapshots_are_reclaiming(const struct snapshots *s)
{
    return s->reclaim.slot > 0 || s->reclaim.next_slot > 0;
}

/* Returns false if no chunk has a history, and none gets one before the table changes. */
static inline bool snapshots_have_histories(const struct snapshots *s)
{
    return s->views || s->frozen_views || snapshots_are_reclaiming(s);
}

#endif
