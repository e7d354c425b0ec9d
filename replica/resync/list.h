/* SPDX-License-Identifier: Apache-2.0 */
/* Fetches a source's snapshot table and its list of regions. */
#ifndef QBD_REPLICA_RESYNC_LIST_H
#define QBD_REPLICA_RESYNC_LIST_H

#include "replica/resync/resync.h"

/* A source's table and list of regions, as of position `at`. */
struct resync_listing {
    struct replica_group *group;
    struct peer_request request;
    unsigned sources_tried;
    struct listed_region *region;
    uint32_t n, cap;
    struct log_pos at;
    uint64_t stable;
    bool is_partial;
    struct membership membership;
    struct group_table *table;
};

void resync_list_begin(struct replica_group *g);
void resync_list_drop(struct replica_group *g);
void resync_list_timeout(struct replica_group *g);

#endif
