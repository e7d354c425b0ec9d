/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the ports of this host that firewalld or ufw does not open. qbd never changes a firewall.
 *
 * Only rules for ports are understood. Another rule, such as one for the addresses of the other
 * hosts, may still admit the connections, so a result is a reason for a warning and no more. */
#ifndef QBD_TOOLS_HOST_SETUP_FIREWALL_H
#define QBD_TOOLS_HOST_SETUP_FIREWALL_H

#include "tools/host/setup/address.h"

enum firewall_kind { FIREWALL_FIREWALLD, FIREWALL_UFW };

struct firewall {
    enum firewall_kind kind;
    char zone[64]; /* The zone of firewalld, or "" for its default zone. */
};

/* Removes the ports that a listing opens. `listing` is the output of firewall-cmd --list-all or of
 * ufw status verbose. */
void firewall_remove_open(const struct firewall *f, const char *listing, struct port_set *ports);
/* Returns the shell command that opens the ports for good. The set must not be empty. */
struct why firewall_command(const struct firewall *f, const struct port_set *ports);

/* Returns true if a firewall seems to close some of the ports. `ret_problem` then says so, and
 * `ret_advice` is a clause with the command. Only root can ask a firewall. */
bool firewall_closes(const struct host *h, const struct port_set *ports, struct why *ret_problem,
                     struct why *ret_advice);

#endif
