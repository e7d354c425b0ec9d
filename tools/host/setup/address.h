/* SPDX-License-Identifier: Apache-2.0 */
/* Chooses the addresses of this host's daemons.
 * A result of type int is 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_HOST_SETUP_ADDRESS_H
#define QBD_TOOLS_HOST_SETUP_ADDRESS_H

#include "tools/host/setup/host.h"

#define ADDRESS_PORT_API 7400

#define PORT_SET_END 65536u
struct port_set {
    bool has[PORT_SET_END];
};

/* Checks h->ip. If it is empty, sets it to the address from which the host reaches `peer`
 * (HOST:PORT), or to any address of the host if `peer` is NULL. */
MUST_USE int address_choose_ip(struct host *h, const char *peer, struct why *why);
/* Gets the address that the host's daemons publish now. */
void address_current_ip(const struct host *h, const struct book *book, char ret[HOST_IP_MAX]);
/* Gives a node each address that it lacks, with a free port that no node of the book uses. In a
 * client address with port 0, it sets a random free port. */
MUST_USE int address_complete(const struct host *h, const struct book *book, struct node *n,
                              struct why *why);
/* Lists the TCP ports of this host that other machines must reach. It includes the ports that
 * `n_new_disks` further disks will get. Before the host has joined, it includes those of a manager
 * and a front end. A client host and a host on a loopback address have none. */
void address_list_ports(const struct host *h, unsigned n_new_disks, struct port_set *ret);
/* Returns true if another process keeps listening on the TCP address of a stopped daemon. */
bool address_is_taken(const char *address);

#endif
