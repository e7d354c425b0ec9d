/* SPDX-License-Identifier: Apache-2.0 */
/* Tracks which rows of the shard's inventory have changed, or may have. */
#ifndef QBD_REPLICA_GROUP_CHANGES_H
#define QBD_REPLICA_GROUP_CHANGES_H

#include "replica/shard/shard.h"

/* After this many drops, the shard forgets them and begins a new listing. */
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
    /* A routine poll may delay a change of the figures alone (W18). These fields are from the last
     * examination that was not delayed. The CRC leaves out the figures. */
    uint32_t state_crc;
    uint64_t noted_ns, noted_bytes;
    uint64_t abandoned_bytes; /* Its uncommitted data, while it has no holder. */
};

struct shard_inventory {
    /* A cursor is valid only with this random id. It is 0 until the next request draws it. */
    uint64_t listing_id;
    uint64_t version;
    struct list changes; /* In the order of their versions. */
    struct list watched, idle;
    uint32_t n_drops;
    uint64_t abandoned_bytes;
};

void changes_init(struct replica *r);
/* Call it before the groups are freed. */
void changes_free(struct replica *r);
/* Call these two when a member appears on the shard, and when it leaves. */
void changes_add_member(struct replica_group *g);
void changes_remove_member(struct replica_group *g);
/* Call it when the drop of a member is durable. */
void changes_note_drop(struct replica *r, uint64_t group);
/* Call it when the member's row may have changed. It is cheap enough for the data path. */
void changes_watch(struct replica_group *g);
/* Records the checksum of the member's current row. It stays watched only if `may_change`. */
void changes_note_row(struct replica_group *g, uint32_t crc, bool may_change,
                      uint64_t abandoned_bytes);

#endif
