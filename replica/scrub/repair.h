/* SPDX-License-Identifier: Apache-2.0 */
/* Repairs damaged blocks from peers (docs/internals/store.md#errors). */
#ifndef QBD_REPLICA_SCRUB_REPAIR_H
#define QBD_REPLICA_SCRUB_REPAIR_H

#include "replica/group/group.h"
#include "replica/group/pairing.h"

/* The limit on open repairs. A group may use at most as many as it leaves free. */
#define REPAIRS_MAX 512u
#define REPAIR_RETRY_NS (500 * NS_PER_MS)

/* One peer's reports that it lacks intact copies of a repair's blocks. */
struct repair_denial {
    struct uuid member;
    uint64_t at; /* The slot as of which the peer read the blocks. */
    uint64_t reported_ns;
    /* For each block, the number of consecutive replies that reported it as bad or lost. */
    uint8_t times[ENTRY_MAX_BLOCKS];
};

struct repair {
    struct list link;
    struct replica_group *group;
    uint64_t view;     /* The slot of a snapshot, or 0 for the volume itself. */
    uint64_t found_at; /* The applied slot when the damage was found. */
    uint64_t block;
    uint32_t nblocks;
    uint64_t done[ENTRY_MAX_BLOCKS / 64]; /* The blocks that need no further attempt. */
    uint64_t overwritten[ENTRY_MAX_BLOCKS / 64];
    /* A snapshot's single block differs from the majority, whose checksum is right_crc. */
    bool divergent;
    uint32_t right_crc;
    uint64_t since_ns;
    struct peer_request request;
    struct pairing pairing;
    unsigned tries;
    uint32_t open;     /* The number of blocks passed to the store and not yet installed. */
    struct log_pos at; /* The position as of which the peer read those blocks. */
    bool unfinished;   /* The data for at least one block could not be used. */
    struct repair_denial denial[2 * MEMBERS_MAX];
    unsigned n_denials;
};

struct shard_repairs {
    struct replica *replica;
    struct list list;
    uint32_t n;
    struct timer timer;
};

/* Returns when the group's oldest open repair began, or UINT64_MAX. */
uint64_t repair_oldest_ns(const struct replica_group *g);
/* Returns true if a repair of the group still needs data from a peer. */
bool repair_awaits_peers(const struct replica_group *g);
void repair_stop(struct replica *r);
/* `view` is the slot of a snapshot, or 0 for the volume itself. */
void repair_wanted(struct replica_group *g, uint64_t view, uint64_t block, uint32_t nblocks);
/* Replaces a snapshot's block by one with this checksum. Returns false if too many repairs are
 * open. */
bool repair_divergent_snapshot(struct replica_group *g, uint64_t view, uint64_t block,
                               uint32_t crc);
void repair_init(struct replica *r);
/* Frees the group's repairs. The store must not be installing any of their blocks. */
void repair_forget_group(struct replica_group *g);
/* Frees all repairs at shutdown. */
void repair_forget_all(struct replica *r);

#endif
