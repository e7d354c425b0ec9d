/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the IP address at which other hosts reach this host. Addresses have the form "HOST:PORT" or
 * "[v6]:PORT". No function sends a packet or asks a name server. */
#ifndef QBD_BASE_DAEMON_HOST_ADDRESS_H
#define QBD_BASE_DAEMON_HOST_ADDRESS_H

#include "base/rpc/book.h"

/* Returns true for a numeric TCP address that no interface of this machine has. */
bool host_address_is_foreign(const char *address);
/* Replaces the host of a TCP address with the wildcard of its family. */
void host_address_to_wildcard(char address[ADDRESS_MAX_BYTES]);

/* Updates the addresses in *self, and keeps their ports. It takes the first of these that the host
 * has: the address in `configured`, the source address of the route to another host of the
 * book, the address in *self, and any address except a loopback or link-local one. It prefers
 * a stable IPv6 address to a temporary one, and never replaces a host name. It may block briefly.
 */
void host_address_follow(const struct book *book, const struct node *configured, struct node *self);
/* Replaces the host in the TCP addresses of a daemon, and keeps their ports. */
void host_address_set(struct node *n, const char *ip);
/* If the book has `self` at another IP address, this moves the host's other daemons from there too.
 * They could not find each other otherwise. Call it before `self` is published. */
void host_address_move_others(struct book *book, const struct node *self);

#endif
