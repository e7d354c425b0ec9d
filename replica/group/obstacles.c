/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Explains in the status why other replicas do not help this replica.
 *
 * A connection fault is kept in struct peer. An unhelpful reply concerns one volume and is kept in
 * struct contact.
 */
#include "replica/group/obstacles.h"

#include <stdio.h>

#include "base/proto/erasure.h"
#include "base/util/bits.h"
#include "replica/shard/problem.h"

/* Longer than a peer takes to restart, and long enough to have tried each peer. */
#define STALLED_NS (10 * NS_PER_S)

static const char *source_obstacle(uint32_t status)
{
    switch (status) {
    case SOURCE_OK:
        return NULL;
    case SOURCE_BEHIND:
        return "it is also behind";
    case SOURCE_INCOMPLETE:
        return "it also needs a resync";
    default:
        return "it is busy, or cannot read its disk";
    }
}

static const char *catchup_obstacle(const struct replica_group *g, const struct msg *m)
{
    if (m->u.catchup_end.status == CATCHUP_TOO_OLD)
        return "its log does not reach back far enough";
    if (m->u.catchup_end.commit.slot <= g->acceptor.commit)
        return "it has no newer log entries";
    if (m->u.catchup_end.status != CATCHUP_OK)
        return "its log does not match the log of this replica";
    if (m->u.catchup_end.through.slot <= g->acceptor.commit)
        return "it cannot read the next log entry";

    return NULL;
}

/* Returns NULL if the reply has at least one useful block. A witness's blocks without a birth help
 * a resync, but no repair. */
static const char *blocks_obstacle(const struct msg *m, bool needs_births)
{
    if (m->u.blocks_reply.status != SOURCE_OK)
        return source_obstacle(m->u.blocks_reply.status);

    for (uint32_t i = 0; i < m->u.blocks_reply.nblocks; i++) {
        bool is_damaged = bit_get(m->u.blocks_reply.bad, i) || bit_get(m->u.blocks_reply.lost, i);
        if (!is_damaged && (!needs_births || m->u.blocks_reply.birth[i] > 0))
            return NULL;
    }

    return needs_births ? "it is a witness, and lacks these blocks"
                        : "the same blocks are damaged there";
}

/* An obstacle of NULL means that the reply was useful. */
static void note_obstacle(struct replica_group *g, const struct peer *p, const char *obstacle)
{
    contact_of(g, p)->obstacle = obstacle;
    if (!obstacle && !contact_lacks_blocks(g, contact_of(g, p)))
        g->peer_helped_ns = io_iteration_now(g->replica->reactor);
}

void obstacles_note_fragment(struct replica_group *g, const struct peer *p)
{
    note_obstacle(g, p, NULL);
}

void obstacles_note_damage(struct replica_group *g, const struct peer *p)
{
    note_obstacle(g, p, "it cannot read some of the blocks");
}

static void note_blocks(struct replica_group *g, const struct peer *p, const struct msg *m)
{
    bool is_repair_from_witness =
        member_is_witness(&contact_of(g, p)->member) && !g->acceptor.needs_resync;
    const char *obstacle = blocks_obstacle(m, is_repair_from_witness);

    /* A fragment is no progress by itself, because the second fragment may be out of reach. */
    bool is_about_fragments =
        m->u.blocks_reply.payload_len > 0 || m->u.blocks_reply.block >= TEMPORARY_BLOCK;
    if (!obstacle && replica_is_coded(g) && is_about_fragments)
        obstacle = "it has only half of the data";

    note_obstacle(g, p, obstacle);
}

void obstacles_note_reply(struct replica_group *g, const struct peer *p, const struct msg *m)
{
    contact_of(g, p)->absent = m->type == MSG_NACK && m->u.holder.unknown;

    switch (m->type) {
    case MSG_NACK:
        note_obstacle(
            g, p, m->u.holder.unknown ? "it does not have this volume" : "its log has diverged");
        break;
    case MSG_CATCHUP_ENTRY:
        note_obstacle(g, p, NULL);
        break;
    case MSG_CATCHUP_END:
        note_obstacle(g, p, catchup_obstacle(g, m));
        break;
    case MSG_REGIONS_REPLY:
        note_obstacle(g, p, source_obstacle(m->u.regions_reply.status));
        break;
    case MSG_CHUNKS_REPLY:
        note_obstacle(g, p, source_obstacle(m->u.chunks_reply.status));
        break;
    case MSG_BLOCKS_REPLY:
        contact_of(g, p)->incomplete = m->u.blocks_reply.status == SOURCE_INCOMPLETE;
        note_blocks(g, p, m);
        break;
    default:
        break;
    }
}

/* Returns the reason why the peer does not help, or NULL if none is known. */
static const char *obstacle_of(const struct replica_group *g, const struct contact *c)
{
    const struct peer *p = peer_find(c->first, g->id);
    if (p && p->problem[0])
        return p->problem;
    return contact_lacks_blocks(g, c) ? "it is a witness, and has only newer blocks" : c->obstacle;
}

/* Lists each other voter with the reason why it does not help. Returns false if some voter may
 * help, because then the peers are not the cause. */
static bool list_obstacles(const struct replica_group *g, char *text, size_t size)
{
    unsigned n_unlisted = g->acceptor.committed.n_voters - acceptor_is_voter(&g->acceptor);
    size_t n = 0;

    contacts_for_each(c, g) {
        if (n >= size || !contact_votes(g, c))
            continue;
        if (!obstacle_of(g, c))
            return false;

        assert(n_unlisted > 0);
        n_unlisted--;
        n += (size_t)snprintf(text + n, size - n, "%s%s (%s): %s", n ? "; " : "",
                              c->first->node.name, c->first->node.address, obstacle_of(g, c));
    }

    if (n_unlisted > 0 && n < size)
        n += (size_t)snprintf(text + n, size - n,
                              "%sits address book has no address for %u of the voters",
                              n ? "; " : "", n_unlisted);
    return n > 0;
}

void obstacles_report(const struct replica_group *g, uint64_t oldest_repair_ns, json_t *problems)
{
    static const char advice[] = "Start the named replicas, or remove the cause given for them. "
                                 "Replicas must be able to connect to each other. "
                                 "This replica then continues by itself.";
    char peers[MEMBERS_MAX * (sizeof(struct node) + PEER_PROBLEM_BYTES)];

    uint64_t now = io_now(g->replica->reactor);
    if (now < g->peer_helped_ns + STALLED_NS || g->state == GROUP_RETIRED ||
        !list_obstacles(g, peers, sizeof peers))
        return;

    bool lasting = now - g->state_since_ns >= STALLED_NS;
    if (lasting && g->state == GROUP_BEHIND)
        problem_add(problems, "catchup_stalled", advice, "cannot catch up from any peer: %s",
                    peers);
    if (lasting && (g->state == GROUP_NEEDS_RESYNC || g->state == GROUP_RESYNCING))
        problem_add(problems, "resync_stalled", advice,
                    "cannot resync the volume from any peer: %s", peers);
    if (now >= STALLED_NS && oldest_repair_ns <= now - STALLED_NS)
        problem_add(problems, "repair_stalled", advice,
                    "cannot repair damaged blocks from any peer: %s", peers);
}
