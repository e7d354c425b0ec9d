/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps a daemon's address book up to date, tells the other daemons where it is, and decides when
 * the daemon may serve (docs/internals/trust.md).
 *
 * Until its gate is open, a daemon repeats book polls, which ask all storage hosts for their books.
 * It then works in regular cycles: it tells its address to every daemon, asks the managers often,
 * and asks each storage host regularly over a new connection. Daemons find each other without a
 * manager, as long as one of them keeps its address. */
#ifndef QBD_BASE_DISCOVERY_DISCOVERY_H
#define QBD_BASE_DISCOVERY_DISCOVERY_H

#include "base/discovery/exchange.h"
#include "base/rpc/rpc.h"

#define DISCOVERY_INTERVAL_NS (2 * NS_PER_S)       /* Between two requests to a manager. */
#define DISCOVERY_HOST_INTERVAL_NS (20 * NS_PER_S) /* Between two requests to a storage host. */
#define DISCOVERY_ISOLATION_NS (60 * NS_PER_S)     /* Without answers from half of the hosts. */

struct discovery;

/* Closes the book's gate, publishes `self` and starts. If the book has no other host, the gate is
 * open again on return. The book and the credentials must outlive the result. */
struct discovery *discovery_start(struct reactor *r, struct book *book, const struct node *self,
                                  struct tls *tls);
/* Publishes new addresses of this daemon. */
void discovery_update(struct discovery *d, const struct node *self);
/* Sends the next requests at once, because the daemon has news. */
void discovery_wake(struct discovery *d);
void discovery_free(struct discovery *d); /* Accepts NULL. */

/* Lets the daemon serve without answers from half of the hosts, on an operator's order (R7). This
 * lasts until half of them have answered again. */
void discovery_waive_half(struct discovery *d);
bool discovery_waives_half(const struct discovery *d);

#endif
