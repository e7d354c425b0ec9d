/* SPDX-License-Identifier: Apache-2.0 */
/* The reads of a group session. It is a transport of the read engine (read/engine.h). */
#ifndef QBD_NBDSERVER_VOLUME_GROUP_READ_H
#define QBD_NBDSERVER_VOLUME_GROUP_READ_H

#include "nbdserver/volume/read/engine.h"

#define SESSION_LINKS_MAX READ_REPLICAS_MAX
/* The most READs in flight to all replicas together, including attempts whose read has ended. */
#define READ_ATTEMPTS_MAX 4096u
#define READ_PER_LINK_MAX 1024u /* The most READs in flight to one replica. */
static_assert(READ_PER_LINK_MAX < READ_ATTEMPTS_MAX,
              "one replica that hangs does not use up all attempts");

struct group_session;

struct link_attempt {
    struct read_attempt attempt;
    struct link_attempt *next_free;
    /* Forms the cookie together with the index, so that an outdated answer matches no attempt. */
    uint32_t generation;
    bool in_use;
};

/* Freed attempts are used first, so that the rest of the zeroed array takes no memory. */
struct link_attempts {
    struct link_attempt *all, *free;
    uint32_t n_touched;
};

void session_reads_init(struct group_session *g);
/* See group_read_begin(). */
void session_read_begin(struct group_session *g, struct group_read *r, struct read_query query,
                        void (*done)(struct group_read *, int));
void session_reads_link_down(struct group_session *g, uint32_t replica);
/* Handles a DATA, a BLOCK_STATUS_REPLY or a NACK that answers a read. Returns NULL, or a static
 * description of the fault if the message violates the protocol. */
const char *session_read_answer(struct group_session *g, uint32_t replica, const struct msg *m,
                                struct buf *payload);
/* Returns a new buffer with room for all requested blocks, or NULL if no read wants the payload. */
struct buf *session_read_payload_buf(struct group_session *g, uint32_t replica, const struct msg *m,
                                     uint32_t len);

#endif
