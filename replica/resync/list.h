/* SPDX-License-Identifier: Apache-2.0 */
/* Fetches a source's snapshot table and its list of regions. It is a worker of behind.h. */
#ifndef QBD_REPLICA_RESYNC_LIST_H
#define QBD_REPLICA_RESYNC_LIST_H

#include "replica/resync/behind.h"

/* first_peer is an index for contacts_peer(). */
struct resync_listing *resync_list_new(struct replica_group *g, unsigned first_peer);
/* Ends with BEHIND_LISTED, BEHIND_NOT_LISTED or BEHIND_RETIRED, possibly at once. */
void resync_list_run(struct resync_listing *listing);
/* The result is valid from BEHIND_LISTED until the listing is freed. */
const struct store_resync_start *resync_list_result(const struct resync_listing *listing);
/* Also ends the request, if one is active. `listing` may be NULL. */
void resync_list_free(struct resync_listing *listing);

#endif
