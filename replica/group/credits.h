/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps the front ends' credits current. Credits tell a front end how much it may send without
 * overfilling this replica's log or disk (protocol.md P10). */
#ifndef QBD_REPLICA_GROUP_CREDITS_H
#define QBD_REPLICA_GROUP_CREDITS_H

#include "replica/shard/shard.h"

struct acceptor_event;
struct replica_group;

struct streams {
    struct replica *replica;
    uint32_t n;            /* The number of groups that have an open stream. */
    struct hash by_volume; /* The same count for each volume that has such groups. */
    uint32_t warned;       /* The volumes at the last warning that the WAL is too small. */
    struct list starved;   /* The groups whose front ends wait for credits. */
    uint8_t window_shift; /* For struct credits. The accept backlog sets this field and the next. */
    bool memory_is_short;
    uint64_t promised_until_ns; /* Until then, a manager will free space if that is necessary. */
    struct timer timer;
};

void credits_init(struct replica *r);
/* Call these two around each step of the group's acceptor. */
void credits_before_step(struct replica_group *g, const struct acceptor_event *ev);
void credits_after_step(struct replica_group *g);
/* Removes the group from the streams that share the credits. */
void credits_stop(struct replica_group *g);

#endif
