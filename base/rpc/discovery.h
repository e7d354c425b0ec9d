/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps a daemon's address book up to date, and tells the other daemons where it is.
 *
 * A BOOK request carries the sender's own entry, and the reply carries the receiver's book. A
 * daemon sends the request to every other daemon when it starts and when its address changes.
 * Otherwise it asks a manager regularly, and a random daemon now and then. Daemons therefore find
 * each other without a manager, as long as one of them keeps its address. */
#ifndef QBD_BASE_RPC_DISCOVERY_H
#define QBD_BASE_RPC_DISCOVERY_H

#include "base/rpc/rpc.h"

#define DISCOVERY_INTERVAL_NS (2 * NS_PER_S)

struct discovery;

/* Publishes `self` in the book and starts. The book and the credentials must outlive the result. */
struct discovery *discovery_start(struct reactor *r, struct book *book, const struct node *self,
                                  struct tls *tls);
/* Publishes new addresses of this daemon. */
void discovery_update(struct discovery *d, const struct node *self);
void discovery_free(struct discovery *d); /* Accepts NULL. */

/* Answers a BOOK request on a connection that has passed HELLO. Every daemon's listener calls it.
 */
void discovery_answer(struct book *book, struct wire_peer *peer, const struct msg *request);

#endif
