/* SPDX-License-Identifier: Apache-2.0 */
/* The part of the read engine that decodes a coded group (E9 in docs/internals/erasure.md).
 *
 * A single block comes from the member that has it as its own fragment. Any other read, and that
 * one too if its member fails, needs the answers of two members with different positions. */
#ifndef QBD_NBDSERVER_VOLUME_READ_CODED_H
#define QBD_NBDSERVER_VOLUME_READ_CODED_H

#include "nbdserver/volume/read/engine.h"

/* Returns true if the read needs the fragments of certain positions. Any member has the status. */
static inline bool coded_needs_fragments(const struct group_read *r)
{
    return r->engine->is_coded && (r->query.ask == MSG_READ || r->query.ask == MSG_CACHE);
}

/* Returns a bit for each position that has a voter, or 0 if the group is not coded. After a
 * recovery, a read must not wait for the third position. */
static inline unsigned coded_positions(const struct membership *m)
{
    unsigned set = 0;
    for (unsigned i = 0; label_is_coded(&m->label) && i < m->n_voters; i++)
        set |= 1u << member_position(&m->voter[i]);
    return set;
}

/* Returns the next replica to ask, or READ_REPLICAS_MAX if no other one can add a fragment. */
uint32_t coded_choose(const struct group_read *r, const struct read_targets *targets, uint64_t now);
/* Returns true if the read will have enough fragments once its attempts are answered. */
bool coded_has_asked_enough(const struct group_read *r);
/* Returns true if the positions that have not reported damage are too few. */
bool coded_is_unreadable(const struct group_read *r);

enum coded_result {
    CODED_COMPLETE,
    CODED_INCOMPLETE, /* The read keeps the answer, and needs another one. */
    CODED_OUTDATED,   /* A write has come between the two answers. */
    CODED_UNPAIRED,   /* They differ without such a write. Both replicas are added to r->bad. */
};

/* Takes a verified answer to a READ, and the reference to its blocks in *blocks. With
 * CODED_COMPLETE, *blocks and `never` then describe the blocks of group_read_range(). */
enum coded_result coded_take(struct group_read *r, uint32_t replica, const struct msg *m,
                             struct buf **blocks, uint64_t never[ENTRY_MAX_BLOCKS / 64]);
/* Drops the answer that the read has kept, if any. */
void coded_forget(struct group_read *r);

/* Converts the extents of a BLOCK_STATUS_REPLY from stripes to blocks. The caller frees them. */
struct status_extent *coded_extents(const struct group_read *r, const struct msg *m);

#endif
