/* SPDX-License-Identifier: Apache-2.0 */
/* Makes a member's fragments from those of its peers (E10 in docs/internals/erasure.md).
 *
 * A resync or a repair sends BLOCKS for the own fragments of one peer. That first reply fixes the
 * view, the births and the holes. A pairing then gets a second fragment with the same birth for
 * each block of data. Its result looks like the reply of a peer that has the wanted fragments. */
#ifndef QBD_REPLICA_GROUP_PAIRING_H
#define QBD_REPLICA_GROUP_PAIRING_H

#include "base/proto/erasure.h"
#include "replica/group/group.h"

/* The owner embeds it, zeroed. All bitmaps and arrays are indexed as in the first reply. */
struct pairing {
    /* The message and the payload are valid during the call, which may free the pairing. A block
     * without a pair is bad, unless it is postponed. */
    void (*done)(struct pairing *p, const struct msg *m, struct buf *payload);
    /* A later attempt may find their pairs. The result calls them omitted. */
    uint64_t postponed[ENTRY_MAX_BLOCKS / 64];

    /* The remaining fields are private. */
    struct replica_group *group;
    uint64_t block;       /* The first wanted block, in the addresses of this member. */
    uint32_t share_flags; /* The further requests get the same share as the first. */
    struct log_pos at;
    unsigned first_position;     /* The disk may have another member when the reply arrives. */
    struct pairing_state *state; /* NULL unless second fragments are being fetched. */
};

/* Returns the block of a peer that corresponds to a block of this member. */
static inline uint64_t pairing_peer_block(const struct replica_group *g, uint64_t block)
{
    return replica_is_coded(g) ? block % TEMPORARY_BLOCK : block;
}

/* Notes the first request, and changes it to the addresses of the peer. */
void pairing_prepare(struct pairing *p, struct replica_group *g, struct msg *request);
/* Takes the successful first reply. `done` may be called at once. It gets that reply unchanged
 * unless the group is coded. `source` is NULL for a former member. */
void pairing_start(struct pairing *p, struct peer *source, const struct msg *m,
                   struct buf *payload);
/* Skips a peer whose answer is overdue. Call it periodically. It may call `done`. */
void pairing_tick(struct pairing *p);
/* `done` is not called. It accepts an idle pairing. */
void pairing_cancel(struct pairing *p);

static inline bool pairing_is_running(const struct pairing *p)
{
    return p->state != NULL;
}

/* Returns true if no fragment may be given up before this contact has answered. A voter frees its
 * temporary fragments once the others are complete, so it could not help later. */
bool pairing_awaits(const struct replica_group *g, const struct contact *c);

#endif
