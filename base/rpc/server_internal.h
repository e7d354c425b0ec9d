/* SPDX-License-Identifier: Apache-2.0 */
/* The functions of backpressure.c and send_queue.c that server.c uses. */
#ifndef QBD_BASE_RPC_SERVER_INTERNAL_H
#define QBD_BASE_RPC_SERVER_INTERNAL_H

#include "base/rpc/server.h"

void backpressure_init(struct server *s);
/* Closes the connection if it stops reading its replies. */
void backpressure_monitor(struct caller *c);
/* Pauses the caller if it has too many unsent replies. Call it after each message. */
void backpressure_check(struct caller *c);
/* Pauses the caller and returns true if it has unsent replies. A move would restart their timeout,
 * and copy them to the other reactor. */
bool backpressure_delays_move(struct caller *c);

/* Sends waiting replies while the socket has room. */
void send_queue_run(struct wire_peer *peer);
/* Discards the caller's waiting replies. */
void send_queue_drop(struct caller *c);

#endif
