/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Lends the connections of the kernel's devices to other processes, which end them when the front
 * end stops serving them or dies (docs/internals/attach.md#ending-a-connection).
 *
 * Any thread may call these functions. `binding` only identifies a socket, and is never read.
 * `mark` selects one of its devices, as in struct nbd_observer.
 */
#ifndef QBD_NBDSERVER_LENDER_H
#define QBD_NBDSERVER_LENDER_H

#include "nbdserver/nbd/conn.h"

struct lender;

/* The lender lasts as long as the process. */
struct lender *lender_new(void);
struct nbd_observer *lender_observer(struct lender *l);
/* Returns true if the device has a connection that no living process has borrowed. */
bool lender_has_unlent(struct lender *l, const struct nbd_binding *binding, uint64_t mark);
/* Sends the descriptor of such a connection, if there is one, over the unix socket `borrower`. It
 * then keeps a duplicate of `borrower` for as long as the front end serves that connection. */
void lender_lend(struct lender *l, const struct nbd_binding *binding, uint64_t mark, int borrower);

#endif
