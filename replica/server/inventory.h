/* SPDX-License-Identifier: Apache-2.0 */
/* Tells managers, front ends and tools which members a shard has (INVENTORY and FIND). */
#ifndef QBD_REPLICA_SERVER_INVENTORY_H
#define QBD_REPLICA_SERVER_INVENTORY_H

#include "base/proto/cluster.h"
#include "base/util/list.h"

/* After this many drops, the shard forgets them and begins a new epoch. */
#define ROSTER_DROPS_MAX 1024u

struct connection;
struct replica;
struct replica_group;

/* The last change of a member's row, or a drop. */
struct roster_change {
    struct list link; /* In roster.changes. */
    uint64_t version;
    uint64_t dropped_group; /* 0 if this struct is a part of a member. */
};

struct roster_member {
    struct roster_change change;
    struct list link; /* In roster.watched or roster.idle. */
    bool watched;
    uint32_t row_crc;
    uint64_t abandoned_bytes; /* Its uncommitted data, while it has no holder. */
};

struct roster {
    uint64_t epoch, version; /* The epoch is 0 until the next request draws it. */
    struct list changes;     /* In the order of their versions. */
    struct list watched, idle;
    uint32_t n_drops;
    uint64_t abandoned_bytes;
};

void roster_init(struct replica *r);
/* Call it before the groups are freed. */
void roster_free(struct replica *r);
void roster_add(struct replica_group *g);
void roster_remove(struct replica_group *g);
/* Call it when the drop of a member is durable. */
void roster_note_drop(struct replica *r, uint64_t group);
/* Call it when the member's row may have changed. It is cheap enough for the data path. */
void roster_watch(struct replica_group *g);

/* Returns the shard's summary and one group's row, as INVENTORY would report them now. */
struct shard_summary roster_peek(struct replica *r, uint64_t group, struct member_row *ret);
void serve_inventory(struct connection *s, const struct msg *m);

/* The size of a find_reply with all its rows. */
#define FIND_REPLY_BYTES (sizeof(struct find_reply) + ROWS_PER_MESSAGE * sizeof(struct found_group))
/* Appends the shard's matching groups to the reply, as far as they fit. */
void roster_find(struct replica *r, const struct find_request *request, struct find_reply *reply);
void serve_find(struct connection *s, const struct msg *m);

#endif
