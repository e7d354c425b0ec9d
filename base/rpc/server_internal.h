/* SPDX-License-Identifier: Apache-2.0 */
/* What backpressure.c offers to server.c. */
#ifndef QBD_BASE_RPC_SERVER_INTERNAL_H
#define QBD_BASE_RPC_SERVER_INTERNAL_H

#include "base/rpc/server.h"

void backpressure_init(struct server *s);
/* Pauses the caller if it has too many unsent replies. Call it after each message. */
void backpressure_check(struct caller *c);
/* Pauses the caller and returns true if it has unsent replies. A move would restart their timeout,
 * and copy them to the other reactor. */
bool backpressure_delays_move(struct caller *c);

#endif
