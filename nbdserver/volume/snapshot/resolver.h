/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Gets a volume's table of snapshots without opening a session
 * (docs/internals/snapshots.md#reading-a-snapshot).
 *
 * It asks the voters, and takes the latest table once a majority of them has sent one. A majority
 * durably knows every command that has succeeded (P14). So the result includes all commands that
 * were answered before resolver_start().
 */
#ifndef QBD_NBDSERVER_VOLUME_SNAPSHOT_RESOLVER_H
#define QBD_NBDSERVER_VOLUME_SNAPSHOT_RESOLVER_H

#include "base/rpc/rpc.h"

#define RESOLVER_TIMEOUT_NS (2 * NS_PER_S)

struct resolver_question {
    struct resolver *resolver;
    struct uuid member;
    enum { QUESTION_PENDING, QUESTION_AGAIN, QUESTION_ANSWERED, QUESTION_FAILED } state;
    uint32_t recoveries; /* Of its answer. */
};

struct resolver {
    /* The owner sets these fields before resolver_start(), and zeroes the others. */
    struct reactor *reactor;
    struct rpc *rpc;
    uint64_t group;
    struct membership hint;           /* Any committed membership. It is replaced by later ones. */
    void (*done)(struct resolver *r); /* Never called from inside resolver_start(). */
    void *user;
    /* The result. */
    bool is_done;
    bool was_misled; /* A disk has answered that it has no such member. */
    /* NULL if no majority has answered in time. The members may then have moved. */
    struct group_table *table;
    struct membership membership; /* The one that the table belongs to. */
    /* The remaining fields are private. */
    struct resolver_question question[3 * MEMBERS_MAX];
    uint32_t n_questions;
    uint64_t began_ns;
    struct timer timer;
};

void resolver_start(struct resolver *r);
/* Cancels the resolver, frees its table and zeroes it. Accepts a zeroed resolver. */
void resolver_end(struct resolver *r);

#endif
