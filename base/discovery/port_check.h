/* SPDX-License-Identifier: Apache-2.0 */
/* Regularly opens a TCP connection to each port of the other hosts that this host may need, and
 * publishes the failures as FINDING_PORTS (findings.h). The front end does this for its host. */
#ifndef QBD_BASE_DISCOVERY_PORT_CHECK_H
#define QBD_BASE_DISCOVERY_PORT_CHECK_H

#include "base/io/io.h"
#include "base/rpc/book.h"

/* Within this time after a daemon has started, the findings no longer name its ports. */
#define PORT_CHECK_SETTLE_NS (30 * NS_PER_S)

/* If `self` has no address, it is on a client host, which needs only the NBD and API ports. The
 * book must outlive the result. It aborts if there is no memory. */
struct port_check *port_check_start(struct reactor *r, const struct book *book,
                                    const struct node *self);
void port_check_free(struct port_check *c); /* Accepts NULL. */

#endif
