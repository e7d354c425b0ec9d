/* SPDX-License-Identifier: Apache-2.0 */
/* Scripted peers that serve log entries and blocks. */
#ifndef QBD_TESTS_LIB_REPLICA_SCRIPTED_PEERS_H
#define QBD_TESTS_LIB_REPLICA_SCRIPTED_PEERS_H

#include "tests/lib/replica/replica_harness.h"

#define BEHIND 20u /* slots that the peers have */

/* The sources' behavior, which each test sets. */
struct scripted_peers {
    unsigned asked;
    enum {
        GIVE,
        GIVE_WRONG_SLOT,
        GIVE_OTHER_GROUP,
        END_ELSEWHERE,
        SAY_TOO_OLD,
        SAY_UNMATCHED,
        SAY_UNKNOWN,
        SAY_NOTHING
    } how;
    unsigned wrong_asks; /* so many requests are answered wrongly, then rightly */
    uint64_t per_piece;
    uint32_t blocks; /* in each entry */
    enum {
        BLOCKS_GOOD,
        BLOCKS_ROTTEN,
        BLOCKS_OLD,
        BLOCKS_AHEAD,
        BLOCKS_BEHIND,
        BLOCKS_BAD,
        BLOCKS_OTHER_RANGE,
        BLOCKS_NACK,
        BLOCKS_NONE
    } blocks_reply;
    unsigned wrong_blocks, blocks_asked;
    uint8_t fill;
    bool zero;
};

extern struct scripted_peers source;

uint8_t fill_of(uint64_t slot);
struct entry *served(struct rr *rr, uint64_t slot);
void serve(struct rr_probe *p, const struct msg *m);

#endif
