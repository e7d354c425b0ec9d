/* SPDX-License-Identifier: Apache-2.0 */
/* Which daemons each manager reaches. The managers tell each other in their status, and so can
 * distinguish a broken path from a daemon that is down. */
#ifndef QBD_MANAGER_INVENTORY_REACH_H
#define QBD_MANAGER_INVENTORY_REACH_H

#include "manager/inventory/inventory.h"

/* Within this time, all managers notice that a daemon has stopped or started, and hear that from
 * each other. A difference that lasts longer is a fault of the network. */
#define REACH_STEADY_NS (5 * NS_PER_S)

/* Returns true if n->up has not changed for that long. */
bool reach_is_steady(const struct inventory_node *n, uint64_t now_ns);
/* Adds what this inventory reaches to a manager's status. */
void reach_describe(const struct inventory *inv, uint64_t now_ns, json_t *status);
/* Returns true if the manager steadily fails to reach a daemon that is known to run. */
bool reach_is_broken(const struct inventory *inv, const struct inventory_node *manager,
                     const struct inventory_node *n, uint64_t now_ns);
/* Returns true if the daemon does not answer here, and the cause is a broken path. */
bool reach_is_cut_off(const struct inventory *inv, const struct inventory_node *n, uint64_t now_ns);
/* Returns true if the manager's wall clock is more than an hour from the median of the managers'
 * clocks. Of two clocks the earlier one counts, because a late date expires all certificates. */
bool reach_has_wrong_clock(const struct inventory *inv, const struct inventory_node *manager);
/* Returns a manager that can lead and is better than this one, or NULL. A right clock counts first,
 * and then the number of daemons that it steadily reaches. */
const struct inventory_node *reach_find_better(const struct inventory *inv,
                                               const struct uuid *manager);

#endif
