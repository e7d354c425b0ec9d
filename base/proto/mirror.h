/* SPDX-License-Identifier: Apache-2.0 */
/* What a volume's label and table say about its mirror (docs/internals/mirror.md). */
#ifndef QBD_BASE_PROTO_MIRROR_H
#define QBD_BASE_PROTO_MIRROR_H

#include "base/proto/table.h"

#define MIRROR_LEVEL 2u /* The level of a mirrored volume's label. */
#define MIRROR_VOLUMES_MAX SNAPSHOT_VOLUMES_MAX

/* A volume without a mirror is a primary too. The other roles admit no client. */
enum mirror_role {
    MIRROR_PRIMARY = 0,
    MIRROR_DEMOTED = 1,   /* It was a primary, and its newest snapshot has its last write. */
    MIRROR_RECEIVING = 2, /* Its blocks may be of different instants. */
    MIRROR_COMPLETE = 3,  /* It has the contents of its newest snapshot. */
};

/* Values of snapshot_row.owner. Those of hosts and users are odd. */
enum mirror_owner {
    MIRROR_OWNER_ROUND = 4, /* Its id stands for the same contents at both sites. */
    /* It shows an unfinished round, and serves only to find the blocks that this has changed. */
    MIRROR_OWNER_PARTIAL = 6,
    MIRROR_OWNER_DIVERGED = 8, /* It keeps contents that the other site never had. */
};

static inline const char *mirror_role_name(unsigned role)
{
    static const char *const names[] = {"primary", "demoted", "receiving", "complete"};
    return role < ARRAY_LEN(names) ? names[role] : "unknown";
}

/* Returns true for a snapshot or a bookmark of a round or of a demotion, unless it was deleted. */
static inline bool mirror_owns(const struct snapshot_row *row)
{
    return row && row->owner == MIRROR_OWNER_ROUND && row->state != SNAPSHOT_HIDDEN;
}

/* Returns the newest such row, or NULL. */
static inline const struct snapshot_row *mirror_newest_row(const struct group_table *t)
{
    for (unsigned i = table_n_rows(t); i-- > 0;)
        if (mirror_owns(&t->row[i]))
            return &t->row[i];
    return NULL;
}

#endif
