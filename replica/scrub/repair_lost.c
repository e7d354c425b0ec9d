/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Decides when a damaged block is lost (docs/internals/resync.md#lost-blocks). Every other voter of
 * every known membership must report several times that it lacks the intact block, as of a slot no
 * older than the discovery of the damage here. Weaker evidence is not enough, because an absent
 * voter may have the block.
 */
#include "base/util/mark.h"
#include "replica/scrub/repair.h"

/* A peer must report damage this often, so that a transient read error loses no block. */
#define REPAIR_DENIALS 3u

/* Records which blocks of this repair the peer's reply reports as bad or lost. */
void repair_denied(struct repair *rp, const struct peer *p, const struct msg *m)
{
    struct repair_denial *d = NULL;
    for (unsigned i = 0; i < rp->n_denials && !d; i++)
        if (uuid_equal(&rp->denial[i].who, &contact_of(rp->group, p)->member))
            d = &rp->denial[i];
    uint64_t now = io_now(rp->group->replica->reactor);
    if (!d && rp->n_denials == ARRAY_LEN(rp->denial))
        return;
    if (d && now - d->said_ns < REPAIR_RETRY_NS / 2)
        return; /* A reply that follows so soon does not count as a new report. */
    if (!d)
        d = &rp->denial[rp->n_denials++];
    d->said_ns = now;
    d->who = contact_of(rp->group, p)->member;
    d->at = m->u.blocks_reply.at.slot;
    for (uint32_t i = 0; i < rp->nblocks; i++) {
        bool bad = bit_get(m->u.blocks_reply.bad, i) || bit_get(m->u.blocks_reply.lost, i);
        if (!bad)
            d->times[i] = 0;
        else if (d->times[i] < REPAIR_DENIALS)
            d->times[i]++;
    }
}

static bool all_deny(const struct repair *rp, const struct membership *members, uint32_t i,
                     uint64_t *at)
{
    const struct uuid *self = &rp->group->acceptor.identity;
    unsigned others = 0;
    for (unsigned v = 0; v < members->n_voters; v++) {
        const struct repair_denial *d = NULL;
        if (uuid_equal(&members->voter[v], self))
            continue;
        others++;
        for (unsigned k = 0; k < rp->n_denials && !d; k++)
            if (uuid_equal(&rp->denial[k].who, &members->voter[v]))
                d = &rp->denial[k];
        if (!d || d->times[i] < REPAIR_DENIALS)
            return false;
        *at = d->at < *at ? d->at : *at;
    }
    return others > 0;
}

bool repair_is_lost(struct repair *rp, uint32_t i)
{
    assert(i < rp->nblocks && !bit_get(rp->done, i));
    struct replica_group *g = rp->group;
    uint64_t at = UINT64_MAX;
    if (!all_deny(rp, &g->acceptor.committed, i, &at) ||
        (g->acceptor.has_uncommitted && !all_deny(rp, &g->acceptor.uncommitted, i, &at)))
        return false;
    /* The snapshot's block keeps its place, because it may have been intact all along. */
    if (rp->view != 0) {
        MARK("repair: no peer has a snapshot's block");
        log_error("%s: block %llu of a snapshot is damaged on every other replica too; reads of it "
                  "fail; qbd scrub checks it again",
                  g->label, (unsigned long long)(rp->block + i));
        return true;
    }
    if (!store_lose(g->replica->store, g->id, rp->block + i, at))
        return false;
    g->replica->stats.lost_blocks++;
    log_error("%s: block %llu is unrecoverable, because it is damaged on every replica; reads of "
              "it fail until a client overwrites it; restore its data from a backup",
              g->label, (unsigned long long)(rp->block + i));
    return true;
}
