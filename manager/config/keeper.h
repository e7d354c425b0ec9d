/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps a copy of the configuration (copy.h) on each manager's host, and gives it to a rebuilt
 * catalog (docs/internals/configuration.md#the-copies).
 *
 * The leader makes the copies and numbers them. Each manager shows the number of its copy in its
 * status, and fetches a newer one from any manager that has it.
 *
 * Invariant: a rebuilt catalog makes no copy before it has loaded the newest one that a manager
 * offers, or before all managers have said that they have none. */
#ifndef QBD_MANAGER_CONFIG_KEEPER_H
#define QBD_MANAGER_CONFIG_KEEPER_H

#include "manager/config/copy_store.h"
#include "manager/control/control.h"

/* The store must outlive the keeper. */
struct keeper *keeper_new(struct manager *m, struct copy_store *store);
/* The manager's requests to other daemons must be canceled, and its catalog closed. */
void keeper_free(struct keeper *k);
/* Call it about once a second, also on a standby. */
void keeper_tick(struct keeper *k);
/* Returns true if this manager has a copy that is older than a catalog of this generation. */
bool keeper_has_older_copy(const struct keeper *k, uint64_t generation);

/* Adds the number of the copy to the manager's status. */
void keeper_describe(const struct keeper *k, json_t *status);
/* Answers MSG_CONFIG. */
void keeper_serve(const struct keeper *k, struct caller *c, const struct msg *request);

#endif
