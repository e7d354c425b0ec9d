/* SPDX-License-Identifier: Apache-2.0 */
/* The holder as an observer of disks that go back in time (docs/internals/stamps.md).
 *
 * Invariants:
 * - The first requests on a connection check all stamps that are known of its member. A disk that
 *   fails a check answers nothing more, so every reply comes from a disk that has passed them.
 * - A promise does not count while its member has not passed a stamp that another member has saved.
 * - A member gets a newer stamp of another member only after that one has passed the older. */
#ifndef QBD_NBDSERVER_VOLUME_GROUP_OBSERVER_H
#define QBD_NBDSERVER_VOLUME_GROUP_OBSERVER_H

#include "consensus/proposer.h"

struct group_session;

struct observed_member {
    struct uuid member;
    struct stamp newest;
    uint64_t last;            /* The end of its log in its last BEAT_ACK. */
    struct peer_stamps saved; /* What it has saved of the other members. */
    uint32_t unpassed;        /* Bit i is set until saved.peer[i] has passed its check. */
    bool greeted;             /* It has sent `saved` on the current connection. */
    uint64_t told;            /* observer.news when it was last sent the stamps. */
};

/* All zero at first. It outlives the group's proposers. */
struct stamp_observer {
    struct observed_member link[PROPOSER_REPLICAS_MAX];
    /* Counts the stamps that cover something new of this group. Passing on the others too would
     * make every idle group of a busy shard rewrite its page. */
    uint64_t news;
};

/* Call it before anything else is sent on the new connection. */
void observer_link_up(struct group_session *g, uint32_t link);
/* Call it before the proposer gets a message. Returns true if it is only for the observer. */
bool observer_on_msg(struct group_session *g, uint32_t link, const struct msg *m);
/* Call it before a message of the proposer is sent. It does not step the proposer. */
void observer_before_send(struct group_session *g, uint32_t link, const struct msg *m);

/* These functions carry the newest stamps of the voters over to a session that has just begun. */
void observer_save(struct group_session *g, struct peer_stamps *ret);
void observer_restore(struct group_session *g, const struct peer_stamps *stamps);

#endif
