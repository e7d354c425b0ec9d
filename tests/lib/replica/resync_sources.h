/* SPDX-License-Identifier: Apache-2.0 */
/* Scripted sources of a catch-up or a resync, and the model of their data. */
#ifndef QBD_TESTS_LIB_REPLICA_RESYNC_SOURCES_H
#define QBD_TESTS_LIB_REPLICA_RESYNC_SOURCES_H

#include "tests/lib/replica/replica_harness.h"

#define KNOWN 20u /* slots that the replica has before it is left behind */
#define BASE 150u /* where the sources' logs begin */
#define POS 200u  /* where they are */
#define CHUNKS (RR_BLOCKS / CHUNK_BLOCKS)
#define SCRIPT_SLOTS 300u

enum {
    GOOD,
    SILENT,
    DIES,
    CORRUPT,
    SAYS_BUSY,
    SAYS_INCOMPLETE,
    OTHER_RANGE,
    TOO_MUCH,
    TOO_OLD_BLOCKS,
    DAMAGED,
    AHEAD_OF_ALL_LOGS
};

struct change {
    uint64_t block;
    uint32_t nblocks;
    bool trim;
};

/* The sources' data and behavior. Sources 1 and 2 are those in the address book. */
struct resync_sources {
    uint64_t base, pos;
    unsigned log_requests;
    struct {
        int how;
        unsigned wrong;   /* this many replies are sent that way, then correct ones */
        unsigned answers; /* if not 0, it is silent after this many replies */
        unsigned block_requests, listings;
    } source[RR_REPLICAS];
    unsigned most_blocks, most_requests; /* the most blocks in a request, and requests in flight */
    bool grow;                           /* one more slot with each reply */
    bool ahead_if_full; /* replies without data are as of the next slot, which no log has */
    bool drop_member;   /* the sources' membership does not name the replica */
    bool list_in_two, list_two_positions;
    struct membership membership;
    struct change
        script[SCRIPT_SLOTS]; /* By slot. It replaces the usual entry if nblocks is set. */
    unsigned sent_blocks;     /* The blocks of data in all replies. */
};

extern struct resync_sources model;

uint8_t fill_at(uint64_t block, uint64_t slot);
struct log_pos pos_of(uint64_t slot);
struct entry *entry_of(struct rr *rr, uint64_t slot);
void serve(struct rr_probe *p, const struct msg *m);

#endif
