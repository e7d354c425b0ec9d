/* SPDX-License-Identifier: Apache-2.0 */
/* The scrub's part of the status. */
#ifndef QBD_REPLICA_SCRUB_STATUS_H
#define QBD_REPLICA_SCRUB_STATUS_H

#include <jansson.h>

#include "replica/replica_internal.h"

/* Returns the scrub's state and results as a JSON object. The caller owns the reference. */
json_t *scrub_json(const struct replica *r, struct replica_group *const *listed, unsigned n);

#endif
