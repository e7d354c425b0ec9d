/* SPDX-License-Identifier: Apache-2.0 */
/* The copies of a cluster's configuration in a target
 * (docs/internals/backup-format.md#saved-configurations). Each file holds one state of one cluster,
 * and never changes.
 *
 * The functions return 0, or a negative value with the reason in `why`. */
#ifndef QBD_TOOLS_BACKUP_SAVED_CONFIG_H
#define QBD_TOOLS_BACKUP_SAVED_CONFIG_H

#include "tools/backup/repo.h"
#include "tools/lib/admin/cluster.h"

/* The name of a file has these fields. */
struct saved_file {
    struct tag cluster;
    uint64_t sequence; /* The time in milliseconds since 1970, unless a clock has gone back. */
    struct digest digest;
};

/* The files of one cluster are neighbors, oldest first. The caller frees `file`. */
struct saved_files {
    struct saved_file *file;
    size_t n;
};

struct tag saved_config_tag(const struct repo *r, const char *cluster);
MUST_USE int saved_config_list(struct repo *r, struct saved_files *ret, struct why *why);
/* Returns the files of one cluster, as a part of `all`. */
struct saved_files saved_config_select(const struct saved_files *all, const struct tag *cluster);

/* Reads the newest of these files that is intact. *ret_index is its position. The caller owns
 * *ret_state, which has `cluster`, `sequence`, `config` and `identities`. All its texts are
 * printable, and its volumes have valid names. -ENOENT: none of the newest files is intact. */
MUST_USE int saved_config_load_newest(struct repo *r, const struct saved_files *files,
                                      size_t *ret_index, json_t **ret_state, struct why *why);

/* Stores the cluster's present configuration, unless the newest file has it. It does nothing if the
 * leader is too old to export it, or if this host may not read it. */
MUST_USE int saved_config_store(struct repo *r, struct cluster_handle *c, struct why *why);
/* Removes the states of a cluster, or with NULL of all clusters, that no backup needs any more. */
MUST_USE int saved_config_expire(struct repo *r, const struct tag *only, struct why *why);

#endif
