/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The options that select a cluster: --dir DIR for a local cluster, or --cluster FILE.
 *
 * A command uses which_cluster_children as the children of its argp, and its parser ends with
 * which_cluster_parse. After parsing, exactly one of `dir` and `file` is set.
 */
#ifndef QBD_TOOLS_ADMIN_CLUSTER_ARGS_H
#define QBD_TOOLS_ADMIN_CLUSTER_ARGS_H

#include "tools/admin/cluster_dir.h"

struct which_cluster {
    const char *dir, *file; /* as given on the command line */
};

extern const struct argp_child which_cluster_children[];

/*
 * Call this in the `default` case of a command's parser. It does the initialization that all
 * commands share, and exits with a usage error on an unexpected argument.
 */
error_t which_cluster_parse(int key, const char *arg, struct argp_state *state,
                            struct which_cluster *which);

/*
 * Loads the cluster's configuration into ret->conf. For a local cluster it also fills the rest of
 * *ret. For a configuration file, ret->dir stays empty. Changes nothing on disk. Returns 0 or -1.
 */
MUST_USE int which_cluster_load(const struct which_cluster *w, struct cluster_dir *ret,
                                struct why *why);

#endif
