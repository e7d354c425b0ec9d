/* SPDX-License-Identifier: Apache-2.0 */
/* The part of the catalog that must outlive it (docs/internals/configuration.md#the-copies).
 *
 * Unlike the document, a copy is only for this cluster. It has the operator's choices as their
 * records have them, with the ids of the volumes and the tags of the schedules. It has no secrets,
 * and nothing that a label stores. Only the leader may call these functions. */
#ifndef QBD_MANAGER_CONFIG_COPY_H
#define QBD_MANAGER_CONFIG_COPY_H

#include "manager/control/control.h"

/* Returns the contents of a copy of the present catalog. The caller owns them. */
json_t *copy_collect(const struct manager *m);

struct copy_outcome {
    unsigned n_templates, n_schedules, n_users;
    unsigned n_lost;            /* The records that the catalog could not take. */
    bool skips_default_clients; /* The settings have changed since the copy was made. */
};

/* Adds to the catalog what it lacks of these untrusted contents. It replaces nothing, so it can be
 * repeated after an interruption, and the operator's changes since the rebuild stay. */
struct copy_outcome copy_load(struct manager *m, json_t *contents);
/* Finishes copy_load() for the volumes that have appeared since, or that no disk can have. */
void copy_load_awaited(struct manager *m);

#endif
