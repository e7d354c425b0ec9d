/* SPDX-License-Identifier: Apache-2.0 */
/* Tracks which rows of the shard's inventory have changed, or may have. */
#ifndef QBD_REPLICA_GROUP_CHANGES_H
#define QBD_REPLICA_GROUP_CHANGES_H

#include "replica/shard/shard.h"

/* After this many drops, the shard forgets them and begins a new epoch. */
#define INVENTORY_DROPS_MAX 1024u

struct replica_group;

/* The last change of a member's row, or a drop. */
struct inventory_change {
    struct list link; /* In inventory.changes. */
    uint64_t version;
    uint64_t dropped_group; /* 0 if this struct is a part of a member. */
};

struct inventory_entry {
    struct inventory_change change;
    struct list link; /* In inventory.watched or inventory.idle. */
    bool watched;
    uint32_t row_crc;
    /* Of the last examination that was not delayed (W18). The CRC leaves out the row's figures. */
    uint32_t state_crc;
    uint64_t noted_ns, noted_bytes;
    uint64_t abandoned_bytes; /* Its uncommitted data, while it has no holder. */
};

struct shard_inventory {
    uint64_t epoch, version; /* The epoch is 0 until the next request draws it. */
    struct list changes;     /* In the order of their versions. */
    struct list watched, idle;
    uint32_t n_drops;
    uint64_t abandoned_bytes;
};

void shard_inventory_init(struct replica *r);
/* Call it before the groups are freed. */
void shard_inventory_free(struct replica *r);
void inventory_add(struct replica_group *g);
void inventory_remove(struct replica_group *g);
/* Call it when the drop of a member is durable. */
void inventory_note_drop(struct replica *r, uint64_t group);
/* Call it when the member's row may have changed. It is cheap enough for the data path. */
void inventory_watch(struct replica_group *g);
/* Records the checksum of the member's current row. It stays watched only if `may_change`. */
void inventory_note_row(struct replica_group *g, uint32_t crc, bool may_change,
                        uint64_t abandoned_bytes);

#endif
