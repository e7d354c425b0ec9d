/* SPDX-License-Identifier: Apache-2.0 */
/* The state of a mirror, as the leader has judged it (manager/mirror/mirrors.h). */
#ifndef QBD_MANAGER_HEALTH_COMMON_MIRROR_STATUS_H
#define QBD_MANAGER_HEALTH_COMMON_MIRROR_STATUS_H

#include "base/proto/mirror.h"
#include "base/util/json.h"
#include "base/util/why.h"

enum mirror_condition {
    MIRROR_IS_OK,
    MIRROR_IS_STARTING,
    MIRROR_IS_BEHIND,
    MIRROR_IS_PAUSED,
    MIRROR_HAS_TWO_PRIMARIES
};

enum mirror_side { SIDE_UNKNOWN, SIDE_PRIMARY, SIDE_SECONDARY, SIDE_DEMOTED, SIDE_MIXED };

/* The largest round that a secondary can take, and the round to expect after a long outage. */
struct mirror_room {
    bool is_known;
    uint64_t room_bytes, outage_bytes;
};

struct mirror_member {
    const char *name;
    bool is_listed, is_paused, is_missing;
    const struct group_table *snapshots; /* Or NULL. */
    const json_t *lost_ranges;           /* As the volume's record has them, or NULL. */
    uint64_t first_lost_offset, first_lost_bytes;
};

/* Its pointers are valid until the catalog or the inventory changes. */
struct mirror_status {
    const char *id, *site; /* Both are "" for a volume that has no mirror. */
    struct mirror_member member[MIRROR_VOLUMES_MAX];
    unsigned n_members;
    enum mirror_side side;
    enum mirror_condition condition;
    struct why error, way_back_error;
    const char *order, *order_error;

    int64_t lag_s, age_s; /* Each is -1 if it is unknown. */
    uint64_t every_s, round_bytes, received_bytes, undo_need_bytes, undo_freed_bytes;
    struct mirror_room room;
};

struct mirror_statuses {
    struct mirror_status *at;
    size_t n;
};

struct mirror_name {
    char s[MIRROR_VOLUMES_MAX * NAME_MAX_BYTES + 1];
};
/* Returns the listed volumes, with commas between them. */
struct mirror_name mirror_status_name(const struct mirror_status *s);
const char *mirror_status_first_volume(const struct mirror_status *s);
/* Returns the name of a snapshot that keeps writes which the other site lacks, or NULL. */
const char *mirror_status_diverged(const struct mirror_status *s);

/* These functions return a Mirror (openapi.json), and an array of them. */
json_t *mirror_status_encode(const struct mirror_status *s);
json_t *mirror_statuses_encode(const struct mirror_statuses *all);

#endif
