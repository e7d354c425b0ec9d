/* SPDX-License-Identifier: Apache-2.0 */
/* A recovery writes its entry under a ballot of its own. The proposer's id in that ballot says that
 * it is a recovery, and names the count of recoveries that the survivor had before. A ballot
 * history thereby shows where each recovery has left the earlier log (M26). */
#ifndef QBD_CONSENSUS_RECOVERY_BALLOT_H
#define QBD_CONSENSUS_RECOVERY_BALLOT_H

#include "base/proto/msg.h"

struct recovery_proposer {
    uint8_t random[7];
    char magic[5];
    uint32_t former_recoveries;
};
static_assert(sizeof(struct recovery_proposer) == sizeof(struct uuid), "it is a proposer's id");

#define RECOVERY_MAGIC "recov"

static inline struct uuid recovery_ballot_proposer(struct uuid random, uint32_t former_recoveries)
{
    struct recovery_proposer p = {.former_recoveries = former_recoveries};
    memcpy(p.random, &random, sizeof p.random);
    memcpy(p.magic, RECOVERY_MAGIC, sizeof p.magic);
    memcpy(&random, &p, sizeof p);
    return random;
}

/* Returns the count of recoveries before the recovery with this ballot, or -1 for other ballots. */
static inline int64_t recovery_ballot_former_count(const struct ballot *e)
{
    struct recovery_proposer p;
    memcpy(&p, &e->proposer, sizeof p);
    return memcmp(p.magic, RECOVERY_MAGIC, sizeof p.magic) == 0 ? (int64_t)p.former_recoveries : -1;
}

#endif
