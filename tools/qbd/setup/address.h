/* SPDX-License-Identifier: Apache-2.0 */
/* Chooses the addresses of this host's daemons. */
#ifndef QBD_TOOLS_QBD_SETUP_ADDRESS_H
#define QBD_TOOLS_QBD_SETUP_ADDRESS_H

#include "tools/qbd/setup/host.h"

/* The first ports that are tried. */
enum { PORT_API = 7400, PORT_FRONTEND = 7402, PORT_DISK = 7410, PORT_NBD = 10809 };

/* Checks h->ip. If it is empty, sets it to the address from which the host reaches `peer`
 * (HOST:PORT), or to any address of the host if `peer` is NULL. */
MUST_USE int address_choose_ip(struct host *h, const char *peer, struct why *why);
/* Gets the address that the host's daemons publish now. */
void address_current_ip(const struct host *h, const struct book *book, char ret[HOST_IP_MAX]);
/* Finds a free port that no node of the book uses, from `first` on. Returns the port, or -1. */
MUST_USE int address_choose_port(const struct host *h, const struct book *book, int first,
                                 char ret[ADDRESS_MAX_BYTES], struct why *why);

#endif
