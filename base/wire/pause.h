/* SPDX-License-Identifier: Apache-2.0 */
/* The ticket of a pause of writes (docs/internals/snapshots.md#several-volumes). The sizes of the
 * messages are fixed, so it lies in fields that these verbs do not otherwise use. Only the
 * functions of this header know which. */
#ifndef QBD_BASE_WIRE_PAUSE_H
#define QBD_BASE_WIRE_PAUSE_H

#include "base/proto/cluster.h"

/* The reply to a COMMAND_PAUSE that has succeeded. */
static inline uint64_t pause_reply_ticket(const struct command_reply *reply)
{
    return reply->job_total_bytes;
}

static inline void pause_set_reply_ticket(struct command_reply *reply, uint64_t ticket)
{
    reply->job_total_bytes = ticket;
}

/* A COMMAND_RESUME. */
static inline void pause_set_command_ticket(struct group_command *resume, uint64_t ticket)
{
    resume->table_change.clone = ticket;
}

/* Removes the ticket, so that a valid change of the table remains. */
static inline uint64_t pause_take_command_ticket(struct group_command *resume)
{
    uint64_t ticket = resume->table_change.clone;
    resume->table_change.clone = 0;
    return ticket;
}

#endif
