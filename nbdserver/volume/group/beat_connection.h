/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The second connection of a thread to a shard. It carries no blocks, so its messages wait only in
 * the queues of the network (docs/internals/load.md#beats). It has no links, and it is idle while
 * the beats on the data connection are answered in time.
 *
 * Invariants:
 * - It exists only while the data connection is up and has had an answer to a probe.
 * - Its messages may be lost, and may pass those of the data connection.
 */
#ifndef QBD_NBDSERVER_VOLUME_GROUP_BEAT_CONNECTION_H
#define QBD_NBDSERVER_VOLUME_GROUP_BEAT_CONNECTION_H

#include "base/rpc/dialer.h"

struct beat_connection {
    struct dialer dialer;
    void (*on_msg)(void *user, const struct msg *m);
    void *user;        /* NULL while it waits to be freed. */
    uint64_t asked_ns; /* When the first beat after the peer's last message was sent, or 0. */
    uint64_t retry_ns; /* The earliest time for the next attempt to connect. */
};

/* Returns a closed connection. `user` must not be NULL. */
struct beat_connection *beat_connection_new(void (*on_msg)(void *, const struct msg *), void *user);
/* No callback follows. It accepts NULL. */
void beat_connection_free(struct beat_connection *b);
/* Connects if that is due, and closes a connection whose peer has been silent for silent_ns. */
void beat_connection_poll(struct beat_connection *b, const struct endpoint *self,
                          const struct node *disk, uint64_t silent_ns);
/* Returns false if b is NULL or cannot take the message. */
bool beat_connection_send(struct beat_connection *b, const struct msg *m);

#endif
